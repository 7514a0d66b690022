//! The periodic checks of an idle partition sleep, and still act when something becomes due.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use arqon_proto::wire;
use tokio::time::{sleep, timeout};

use super::{
    cluster::{Cluster, EVENTS, TIMEOUT, facts, topic},
    retention::{fill, trimmed},
};
use crate::PartitionSpec;

/// Retention in seven partitions, job expiry, follow-ups, artifacts, dead letters, and the two loops of compaction.
const CHECK_COUNT: usize = 7 + 6;

/// Waits until `count` checks sleep without a timer.
async fn asleep(cluster: &Cluster, count: usize) {
    let alarms = &cluster.shared.alarms;
    let reached = async {
        while alarms.sleeper_count() != count {
            sleep(Duration::from_millis(20)).await;
        }
    };
    assert!(timeout(TIMEOUT, reached).await.is_ok(), "{} checks sleep instead of {count}", alarms.sleeper_count());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_checks_sleep_until_entries_arrive() {
    let cluster = Cluster::start(1).await;
    let events = cluster.leader(EVENTS).await;
    asleep(&cluster, CHECK_COUNT).await;
    fill(&events, EVENTS, 30).await;
    trimmed(&events).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_clock_jump_wakes_retention_which_retries_until_it_may_delete() {
    let cluster = Cluster::start(1).await;
    let events = cluster.leader(EVENTS).await;
    let by_age = wire::TopicConfig { retention_ms: 3_600_000, retention_bytes: 0, ..topic(EVENTS) };
    events.configure(&PartitionSpec { strict_retention: true, ..facts(by_age) });
    fill(&events, EVENTS, 1).await;
    // Strict retention is a second check of this partition.
    asleep(&cluster, CHECK_COUNT + 1).await;
    cluster.shared.is_unconfirmed.store(true, Relaxed);
    cluster.shared.now_ms.fetch_add(7_200_000, Relaxed);
    asleep(&cluster, CHECK_COUNT - 1).await;
    assert_eq!(events.status().log_start, 0);
    cluster.shared.is_unconfirmed.store(false, Relaxed);
    assert_eq!(trimmed(&events).await, 1);
}
