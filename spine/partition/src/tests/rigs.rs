//! The state of an exclusive queue's rig.

use arqon_proto::{Feature, JOB_ID_HEADER, wire};
use tokio::time::timeout;

use super::{
    cluster::*,
    jobs::{batch, job, put},
};
use crate::PartitionSpec;

fn older(topic: wire::TopicConfig) -> PartitionSpec {
    PartitionSpec {
        format: Feature::Rigs.format(),
        ..facts(wire::TopicConfig { exclusive: topic.name == JOBS, ..topic })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_queue_from_an_older_backup_has_an_open_pulse_at_the_first_read() {
    let cluster = Cluster::start_with(1, older).await;
    let jobs = cluster.leader(JOBS).await;
    let has_rig = || jobs.replica().machine.lock().state.format() == Feature::Rigs.format();
    timeout(TIMEOUT, jobs.group().readable().wait_for(|_| has_rig())).await.expect("in time").unwrap();
    assert_eq!(jobs.change_budget(None).await.unwrap().open, []);

    jobs.configure(&PartitionSpec { format: Feature::OpenPulses.format(), recoveries: 1, ..older(topic(JOBS)) });
    assert_eq!(jobs.status().rig.unwrap().open.len(), 1);
    assert_eq!(jobs.change_budget(None).await.unwrap().open.len(), 1);
    assert_eq!(jobs.status().rig.unwrap().open.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_a_retry_would_repeat_is_counted_or_refused() {
    let cluster = Cluster::start_with(1, older).await;
    let jobs = cluster.leader(JOBS).await;
    // This waits until the log has the format for job ids.
    put(&jobs, [job("job", "", &[(JOB_ID_HEADER, "first")])]).await;
    let produce = async |batch| jobs.submit(None, produce_to(JOBS), batch)?.outcome().await;
    let plain = |producer| batch_of(["job".to_owned()], producer);
    produce(plain(None)).await.unwrap();

    let queue = wire::QueueSettings { require_idempotence: true, ..Default::default() };
    jobs.configure(&PartitionSpec { queue, ..older(topic(JOBS)) });
    assert!(produce(plain(None)).await.unwrap_err().message.contains("enable.idempotence=true"));
    produce(plain(Some((1, 0)))).await.unwrap();
    produce(batch([job("job", "", &[(JOB_ID_HEADER, "second")])])).await.unwrap();
    assert_eq!(jobs.non_idempotent_count(), 1);
}
