//! Open dead letters outlive the retention of their topic. The others do not.

use std::{sync::atomic::Ordering, time::Duration};

use arqon_proto::{decode_stamps, wire};
use tokio::time::{sleep, timeout};

use super::{
    cluster::*,
    jobs::{job, put, take_one},
    queue::{nack, work},
};
use crate::{Partition, PartitionSpec};

const HOUR_MS: u64 = 3_600_000;

async fn dead_letter(jobs: &Partition, dead: &Partition, payload: &str) {
    let before = dead.status().committed;
    put(jobs, [job(payload, "", &[])]).await;
    let fail = async {
        while dead.status().committed == before {
            let leases = jobs.work(work(1, 50), None).await.unwrap().0.leases;
            if !leases.is_empty() {
                jobs.nack(nack(&leases, 0)).await.unwrap();
            }
        }
    };
    timeout(TIMEOUT, fail).await.unwrap();
}

async fn starts_at(dead: &Partition, offset: u64) {
    let moved = async {
        while dead.status().log_start < offset {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TIMEOUT, moved).await.expect("the log start moves in time");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_dead_letter_is_kept_and_the_handled_ones_around_it_expire() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let dead = cluster.leader(DEAD).await;
    let config = wire::TopicConfig { retention_ms: HOUR_MS, ..topic(DEAD) };
    dead.configure(&PartitionSpec { strict_retention: true, ..facts(config) });
    for payload in ["dropped", "forgotten", "dropped later", "second"] {
        dead_letter(&jobs, &dead, payload).await;
    }
    dead.retry_or_drop_dead_letters(&[0, 2], None).await.unwrap();
    cluster.shared.now_ms.fetch_add(2 * HOUR_MS, Ordering::Relaxed);
    starts_at(&dead, 4).await;

    let (_, batches) = dead.fetch(wire::Fetch { offset: 4, ..Default::default() }).await.unwrap();
    assert_eq!(payloads(&batches), [(4, "forgotten".to_owned()), (5, "second".to_owned())]);
    let stamps = decode_stamps(&batches[0].stamps, 1).unwrap().unwrap();
    let cause = stamps.at(0).unwrap().cause();
    assert_eq!((cause.topic.as_str(), cause.offset), (JOBS, 1));
    assert_eq!(dead.backlog().await.open_dead_letter_count, Some(2));
    // Its earlier number still names it.
    assert_eq!(dead.retry_or_drop_dead_letters(&[1, 4], Some(JOBS)).await.unwrap().0.count, 1);
    assert_eq!(take_one(&jobs).await.0, "forgotten");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_dead_letters_beyond_the_size_limit_stay_and_do_not_block_the_queue() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let dead = cluster.leader(DEAD).await;
    jobs.configure(&facts(wire::TopicConfig { retention_bytes: 0, ..topic(JOBS) }));
    dead.configure(&facts(wire::TopicConfig { retention_bytes: 1 << 20, ..topic(DEAD) }));
    let payload = "x".repeat(500_000);
    for _ in 0..12 {
        dead_letter(&jobs, &dead, &payload).await;
    }
    let status = dead.full_status();
    assert_eq!((status.log_start, status.refuses.as_str(), status.holders[0].kind.as_str()), (0, "", "dead-letters"));
    dead.retry_or_drop_dead_letters(&Vec::from_iter(1..12), None).await.unwrap();
    starts_at(&dead, 1).await;
    assert_eq!(dead.backlog().await.open_dead_letter_count, Some(1));
}
