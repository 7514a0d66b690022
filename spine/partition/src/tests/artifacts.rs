//! Artifacts are kept for at least a day, and for as long as a record references them.

use std::sync::atomic::Ordering;

use arqon_proto::{
    ARTIFACTS_HEADER, ArtifactName, Batch, BatchBuilder, Compression, DELAY_HEADER, wire, wire::ErrorCode,
};
use arqon_spine_core::error::Error;
use tokio::time::timeout;

use super::{
    circuits::{configure, derived, edge},
    cluster::*,
    jobs::{job, put, take_one},
    queue::{ack, take, work},
    retention::{fill, trimmed, try_fill},
};
use crate::Partition;

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: u64 = 24 * HOUR_MS;

fn artifact(topic: &str, time_ms: u64) -> String {
    ArtifactName { topic: topic.into(), partition: 0, offset: 0, time_ms, digest: [1; 32] }.to_string()
}

fn referencing(artifact: &str) -> Batch {
    let mut builder = BatchBuilder::new();
    builder.push(&job("x", "", &[(ARTIFACTS_HEADER, artifact)])).unwrap();
    builder.build(Compression::None, None)
}

/// Fills the topic to its size limit and returns the error.
async fn fill_up(artifacts: &Partition) -> Error {
    loop {
        if let Err(failure) = try_fill(artifacts, ARTIFACTS, 1).await {
            return failure;
        }
    }
}

/// Polls twice, as artifact retention requires, then deletes the artifacts that are no longer needed.
async fn drop_unneeded(cluster: &Cluster, artifacts: &Partition) {
    for asked in [JOBS, RESULTS, DEAD] {
        cluster.leader(asked).await;
    }
    let needed = [
        artifacts.parts.holds.artifacts.needed_from_ms().await,
        artifacts.parts.holds.artifacts.needed_from_ms().await,
    ];
    artifacts.parts.holds.artifacts.keep_from(needed.into_iter().flatten().min().expect("all leaders answer")).await;
    artifacts.parts.retention.propose_log_start(&artifacts.parts.submissions.downgrade()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unreferenced_artifacts_fill_the_topic_until_they_are_deleted_after_a_day() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let artifacts = cluster.leader(ARTIFACTS).await;
    let put_ms = cluster.shared.now_ms.load(Ordering::Relaxed);
    let failure = fill_up(&artifacts).await;
    assert_eq!(failure.code(), ErrorCode::TopicFull);
    assert!(failure.message.contains("jobs in \"a.jobs\" or their results may reference"), "{failure:?}");
    let now = |after_ms| cluster.shared.now_ms.store(put_ms + after_ms, Ordering::Relaxed);
    let name = async |topic, time_ms| jobs.produce(produce_to(JOBS), referencing(&artifact(topic, time_ms))).await;
    now(DAY_MS + HOUR_MS / 2);
    drop_unneeded(&cluster, &artifacts).await;
    assert_eq!(artifacts.status().log_start, 0, "a job that references it may still be in flight");
    let failure = name(ARTIFACTS, put_ms).await.unwrap_err();
    assert_eq!((failure.code(), &*failure.field), (ErrorCode::ValidationError, ARTIFACTS_HEADER));
    assert!(failure.message.contains("24 hours ago") && failure.message.contains("upload it again"), "{failure:?}");
    let failure = name(EVENTS, put_ms + DAY_MS).await.unwrap_err();
    assert!(failure.message.contains("\"a.events\" is not the artifact topic"), "{failure:?}");
    now(2 * DAY_MS);
    drop_unneeded(&cluster, &artifacts).await;
    assert!(trimmed(&artifacts).await > 0);
    fill(&artifacts, ARTIFACTS, 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_job_retains_an_artifact_that_only_its_payload_names() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let artifacts = cluster.leader(ARTIFACTS).await;
    let put_ms = cluster.shared.now_ms.load(Ordering::Relaxed);
    fill_up(&artifacts).await;
    put(&jobs, [job(&format!(r#"{{"base":"{}"}}"#, artifact(ARTIFACTS, put_ms)), "", &[])]).await;
    cluster.shared.now_ms.store(put_ms + 2 * DAY_MS, Ordering::Relaxed);
    drop_unneeded(&cluster, &artifacts).await;
    assert_eq!(fill_up(&artifacts).await.code(), ErrorCode::TopicFull);
    assert_eq!(artifacts.status().log_start, 0);
    assert!(jobs.status().artifacts_ms > 0);
}

/// A job scheduled for next month references an artifact, and the log around the job is trimmed meanwhile. When the job
/// is due, it fails until it is dead-lettered, and is then retried.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_artifact_is_kept_while_its_job_is_scheduled_dead_lettered_and_retried() {
    let mut cluster = Cluster::start(1).await;
    let mut jobs = cluster.leader(JOBS).await;
    let mut artifacts = cluster.leader(ARTIFACTS).await;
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
                Err(failure) => assert_eq!(failure.code(), ErrorCode::TopicFull),
            }
        }
    };
    timeout(TIMEOUT, around).await.expect("the scheduled job does not block retention");
    drop_unneeded(&cluster, &artifacts).await;
    assert_eq!(artifacts.status().log_start, 0);
    drop((jobs, artifacts));
    cluster.restart().await;
    (jobs, artifacts) = (cluster.leader(JOBS).await, cluster.leader(ARTIFACTS).await);
    drop_unneeded(&cluster, &artifacts).await;
    assert_eq!(artifacts.status().log_start, 0, "the reference survives a restart");

    cluster.shared.now_ms.store(put_ms + 30 * DAY_MS, Ordering::Relaxed);
    let dead = cluster.leader(DEAD).await;
    let dead_lettered = async {
        while dead.status().committed == 0 {
            let leased = jobs.work(work(1, 100), None).await.unwrap().0.leases;
            if !leased.is_empty() {
                let wire::Ack { topic, group, leases, .. } = ack(&leased);
                jobs.nack(wire::Nack { topic, group, leases, ..Default::default() }).await.unwrap();
            }
        }
    };
    timeout(TIMEOUT, dead_lettered).await.unwrap();
    assert!(dead.status().artifacts_ms > 0, "the dead letter references the artifact too");
    assert_eq!(dead.retry_or_drop_dead_letters(&[0], Some(JOBS)).await.unwrap().0.count, 1);
    assert_eq!(take_one(&jobs).await.0, "next month");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_derived_job_retains_the_artifact_that_its_event_references() {
    let cluster = Cluster::start(1).await;
    configure(&cluster, vec![edge()]);
    let put_ms = cluster.shared.now_ms.load(Ordering::Relaxed);
    let events = cluster.leader(EVENTS).await;
    events.produce(produce_to(EVENTS), referencing(&artifact(ARTIFACTS, put_ms))).await.unwrap();
    assert_eq!(derived(&cluster, 1).await, [(0, "x".to_owned())]);
    assert!(cluster.leader(JOBS).await.status().artifacts_ms > 0);
}
