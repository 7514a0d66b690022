//! Artifacts are kept for as long as something names them, and for a day at least.

use std::sync::atomic::Ordering;

use arqon_proto::{
    ARTIFACTS_HEADER, ArtifactName, Batch, BatchBuilder, Compression, DELAY_HEADER, wire, wire::ErrorCode,
};
use tokio::time::timeout;

use super::{
    circuits::{configure, derived, edge},
    cluster::*,
    jobs::{job, put, take_one},
    queue::{ack, take, work},
    retention::{fill, trimmed, try_fill},
};
use crate::{error::Error, partition::Partition};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

fn artifact(topic: &str, time_ms: u64) -> String {
    ArtifactName { topic: topic.into(), partition: 0, offset: 0, time_ms, digest: [1; 32] }.to_string()
}

fn naming(artifact: &str) -> Batch {
    let mut builder = BatchBuilder::new();
    builder.push(&job("x", "", &[(ARTIFACTS_HEADER, artifact)])).unwrap();
    builder.build(Compression::None, None)
}

/// Fills the topic up to its limit, and gives the refusal.
async fn fill_up(artifacts: &Partition) -> Error {
    loop {
        if let Err(refused) = try_fill(artifacts, ARTIFACTS, 1).await {
            return refused;
        }
    }
}

/// Asks as often as it takes to drop something, and drops what may go.
async fn drop_unneeded(cluster: &Cluster, artifacts: &Partition) {
    for asked in [JOBS, RESULTS, DEAD] {
        cluster.leader(asked).await;
    }
    let needed = [
        artifacts.parts.holds.artifacts.needed_from_ms().await,
        artifacts.parts.holds.artifacts.needed_from_ms().await,
    ];
    artifacts.parts.holds.artifacts.keep_from(needed.into_iter().flatten().min().expect("all leaders answer"));
    artifacts.parts.retention.propose_log_start(&artifacts.parts.submissions.downgrade()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_nobody_names_goes_after_a_day_and_until_then_the_topic_is_full() {
    let cluster = Cluster::start(1).await;
    let (jobs, artifacts) = (cluster.leader(JOBS).await, cluster.leader(ARTIFACTS).await);
    let put_ms = cluster.shared.now_ms.load(Ordering::Relaxed);
    let refused = fill_up(&artifacts).await;
    assert_eq!(refused.code(), ErrorCode::TopicFull);
    assert!(refused.message.contains("jobs of \"a.jobs\" or their results may name"), "{refused:?}");
    let now = |after_ms| cluster.shared.now_ms.store(put_ms + after_ms, Ordering::Relaxed);
    let name = async |topic, time_ms| jobs.produce(produce_to(JOBS), naming(&artifact(topic, time_ms))).await;
    now(DAY_MS + HOUR_MS / 2);
    drop_unneeded(&cluster, &artifacts).await;
    assert_eq!(artifacts.status().log_start, 0, "a job that names it may be on its way");
    let refused = name(ARTIFACTS, put_ms).await.unwrap_err();
    assert_eq!((refused.code(), &*refused.field), (ErrorCode::ValidationError, ARTIFACTS_HEADER));
    assert!(refused.message.contains("24 hours ago") && refused.message.contains("put it again"), "{refused:?}");
    let refused = name(EVENTS, put_ms + DAY_MS).await.unwrap_err();
    assert!(refused.message.contains("\"a.events\" keeps no artifacts"), "{refused:?}");
    now(2 * DAY_MS);
    drop_unneeded(&cluster, &artifacts).await;
    assert!(trimmed(&artifacts).await > 0);
    fill(&artifacts, ARTIFACTS, 1).await;
}

/// The story: a job for next month names an artifact. The log around it goes meanwhile; when its time has come it fails until it is a
/// dead letter, and is tried again from there.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_artifact_stays_for_the_job_that_names_it_wherever_that_goes() {
    let mut cluster = Cluster::start(1).await;
    let (mut jobs, mut artifacts) = (cluster.leader(JOBS).await, cluster.leader(ARTIFACTS).await);
    let put_ms = cluster.shared.now_ms.load(Ordering::Relaxed);
    fill_up(&artifacts).await;
    let name = artifact(ARTIFACTS, put_ms);
    let delay = (30 * DAY_MS).to_string();
    put(&jobs, [job("next month", "", &[(DELAY_HEADER, &delay), (ARTIFACTS_HEADER, &name)])]).await;
    cluster.shared.now_ms.store(put_ms + 29 * DAY_MS, Ordering::Relaxed);
    let around = async {
        while jobs.status().log_start == 0 {
            match try_fill(&jobs, JOBS, 1).await {
                Ok(()) => {
                    let leases = take(&jobs, 1).await;
                    assert!(jobs.ack(ack(&leases)).await.unwrap().lost.is_empty());
                }
                Err(refused) => assert_eq!(refused.code(), ErrorCode::TopicFull),
            }
        }
    };
    timeout(PATIENCE, around).await.expect("the job holds up no trimming");
    drop_unneeded(&cluster, &artifacts).await;
    assert_eq!(artifacts.status().log_start, 0);
    drop((jobs, artifacts));
    cluster.restart().await;
    (jobs, artifacts) = (cluster.leader(JOBS).await, cluster.leader(ARTIFACTS).await);
    drop_unneeded(&cluster, &artifacts).await;
    assert_eq!(artifacts.status().log_start, 0, "a checkpoint remembers it");

    cluster.shared.now_ms.store(put_ms + 30 * DAY_MS, Ordering::Relaxed);
    let dead = cluster.leader(DEAD).await;
    let given_up = async {
        while dead.status().committed == 0 {
            let leased = jobs.work(work(1, 100), None).await.unwrap().0.leases;
            if !leased.is_empty() {
                let wire::Ack { topic, group, leases, .. } = ack(&leased);
                jobs.nack(wire::Nack { topic, group, leases, ..Default::default() }).await.unwrap();
            }
        }
    };
    timeout(PATIENCE, given_up).await.unwrap();
    assert!(dead.status().artifacts_ms > 0, "a dead letter names it too");
    assert_eq!(dead.handle_letters(&[0], Some(JOBS)).await.unwrap().count, 1);
    assert_eq!(take_one(&jobs).await.0, "next month");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_that_a_circuit_makes_keeps_the_artifact_that_its_event_names() {
    let cluster = Cluster::start(1).await;
    configure(&cluster, vec![edge()]);
    let put_ms = cluster.shared.now_ms.load(Ordering::Relaxed);
    let events = cluster.leader(EVENTS).await;
    events.produce(produce_to(EVENTS), naming(&artifact(ARTIFACTS, put_ms))).await.unwrap();
    assert_eq!(derived(&cluster, 1).await, [(0, "x".to_owned())]);
    assert!(cluster.leader(JOBS).await.status().artifacts_ms > 0);
}
