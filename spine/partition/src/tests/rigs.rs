//! The state of an exclusive queue's rig.

use arqon_proto::{Feature, JOB_ID_HEADER, wire};
use tokio::time::timeout;

use super::{
    cluster::*,
    jobs::{batch, job, put},
};
use crate::PartitionSpec;

fn exclusive(topic: wire::TopicConfig) -> PartitionSpec {
    facts(wire::TopicConfig { exclusive: topic.name == JOBS, ..topic })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_without_open_pulses_takes_no_job_until_its_raise_has_opened_one() {
    const OLD_FORMAT: u32 = Feature::OpenPulses.format() - 1;
    let mut cluster = Cluster::start_with(1, |topic| PartitionSpec { format: OLD_FORMAT, ..exclusive(topic) }).await;
    let [jobs] = &cluster.replicas(JOBS)[..] else { panic!("the cluster has one node") };
    let mut readable = jobs.group().readable();
    while jobs.replica().machine.lock().state.format() < OLD_FORMAT {
        timeout(TIMEOUT, readable.changed()).await.expect("the old format in time").unwrap();
    }
    assert!(jobs.group().status().is_leader && !jobs.group().is_ready());
    assert!(jobs.submit(None, produce_to(JOBS), batch_of(["job".to_owned()], None)).is_err());
    assert!(jobs.change_budget(None).await.is_err());

    jobs.configure(&exclusive(topic(JOBS)));
    let open = cluster.leader(JOBS).await.change_budget(None).await.unwrap().open;
    assert!(matches!(&open[..], [pulse] if pulse.reason.contains("upgraded")), "{open:?}");

    cluster.restart().await;
    cluster.replicas(JOBS)[0].configure(&exclusive(topic(JOBS)));
    assert_eq!(cluster.leader(JOBS).await.change_budget(None).await.unwrap().open, open);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_restored_queue_has_an_open_pulse_at_the_first_read() {
    let cluster = Cluster::start_with(1, exclusive).await;
    let jobs = cluster.leader(JOBS).await;
    assert_eq!(jobs.change_budget(None).await.unwrap().open, []);

    jobs.configure(&PartitionSpec { recoveries: 1, ..exclusive(topic(JOBS)) });
    assert_eq!(jobs.status().rig.unwrap().open.len(), 1);
    assert_eq!(jobs.change_budget(None).await.unwrap().open.len(), 1);
    assert_eq!(jobs.status().rig.unwrap().open.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_a_retry_would_repeat_is_counted_or_refused() {
    let cluster = Cluster::start_with(1, exclusive).await;
    let jobs = cluster.leader(JOBS).await;
    put(&jobs, [job("job", "", &[(JOB_ID_HEADER, "first")])]).await;
    let produce = async |batch| jobs.submit(None, produce_to(JOBS), batch)?.outcome().await;
    let plain = |producer| batch_of(["job".to_owned()], producer);
    produce(plain(None)).await.unwrap();

    let queue = wire::QueueSettings { require_idempotence: true, ..Default::default() };
    jobs.configure(&PartitionSpec { queue, ..exclusive(topic(JOBS)) });
    assert!(produce(plain(None)).await.unwrap_err().message.contains("enable.idempotence=true"));
    produce(plain(Some((1, 0)))).await.unwrap();
    produce(batch([job("job", "", &[(JOB_ID_HEADER, "second")])])).await.unwrap();
    assert_eq!(jobs.non_idempotent_count(), 1);
}
