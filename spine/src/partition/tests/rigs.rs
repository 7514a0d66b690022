//! The state of an exclusive queue's rig.

use arqon_proto::{Feature, wire};
use tokio::time::timeout;

use super::cluster::*;
use crate::partition::PartitionSpec;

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
