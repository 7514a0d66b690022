//! Random combinations of job options, with two groups at different speeds. `MIXED_SEEDS=1000` runs more seeds.

use std::{collections::BTreeSet, sync::atomic::Ordering};

use arqon_proto::{DELAY_HEADER, IN_ORDER_HEADER, JOB_ID_HEADER, PRIORITY_HEADER, TTL_HEADER, wire};
use futures_util::{StreamExt, stream};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use tokio::time::timeout;

use super::{
    cluster::*,
    jobs::{job, put},
    queue::{ack, work},
};
use crate::Partition;

#[derive(Default)]
struct Group {
    name: &'static str,
    leases: Vec<wire::Lease>,
    had: BTreeSet<String>,
}

impl Group {
    async fn take(&mut self, jobs: &Partition, count: u32, wait_ms: u32, forbidden: &BTreeSet<String>) {
        let request = wire::Work { group: self.name.into(), lease_ms: 600_000, ..work(count, wait_ms) };
        let (leased, batches) = jobs.work(request, None).await.unwrap();
        for lease in leased.leases {
            let (_, name) = payloads(&batches).into_iter().find(|(offset, _)| *offset == lease.offset).unwrap();
            assert!(!forbidden.contains(&name), "{} got job {name}, which is cancelled or a duplicate", self.name);
            assert!(self.had.insert(name.clone()), "{} gets job {name} twice", self.name);
            self.leases.push(lease);
        }
    }

    async fn finish(&mut self, jobs: &Partition, index: usize) {
        let lease = self.leases.swap_remove(index);
        jobs.ack(wire::Ack { group: self.name.into(), ..ack(&[lease]) }).await.unwrap();
    }
}

async fn run(seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let mut groups = ["a", "b"].map(|name| Group { name, ..Default::default() });
    let mut published = Vec::new();
    let mut expected = BTreeSet::new();
    let mut forbidden = BTreeSet::new();
    put(&jobs, [job("first", "", &[])]).await;
    for group in &mut groups {
        jobs.add_group(group.name, false).await.unwrap();
        group.take(&jobs, 1, 20_000, &forbidden).await;
    }
    for step in 0..150 {
        let group = &mut groups[usize::from(random.random_ratio(1, 3))];
        match random.random_range(0..12) {
            0..4 => {
                // With every second seed, no job has the default priority.
                let priority = ["5", "-5", "0"][random.random_range(0..2 + seed as usize % 2)];
                let options =
                    [(DELAY_HEADER, "1000"), (TTL_HEADER, "2000"), (IN_ORDER_HEADER, "key"), (JOB_ID_HEADER, "x")];
                let mut headers: Vec<_> = options.into_iter().filter(|_| random.random_ratio(1, 4)).collect();
                headers.push((PRIORITY_HEADER, priority));
                let name = format!("{seed}.{step}");
                let produced = put(&jobs, [job(&name, "k", &headers)]).await;
                if !produced.known.is_empty() {
                    forbidden.insert(name);
                    continue;
                }
                expected.extend(headers.iter().all(|(name, _)| *name != TTL_HEADER).then(|| name.clone()));
                published.push((produced.base_offset, name));
            }
            4..7 => group.take(&jobs, random.random_range(1..4), 0, &forbidden).await,
            7..10 if !group.leases.is_empty() => group.finish(&jobs, random.random_range(0..group.leases.len())).await,
            10 => {
                let Some((offset, name)) = published[published.len().saturating_sub(5)..].choose(&mut random) else {
                    continue;
                };
                let request = wire::CancelJob { offset: *offset, ..Default::default() };
                if jobs.cancel_job(&request).await.unwrap().cancelled {
                    expected.remove(name);
                    forbidden.insert(name.clone());
                }
            }
            _ => _ = cluster.shared.now_ms.fetch_add(1_000, Ordering::Relaxed),
        }
    }
    cluster.shared.now_ms.fetch_add(1_000, Ordering::Relaxed);
    let holds_nothing = |status: wire::PartitionStatus| {
        status.scheduled == 0 && status.queues.iter().all(|queue| queue.floor == status.log_end)
    };
    let finish_all = async {
        while !holds_nothing(jobs.status()) {
            for group in &mut groups {
                group.take(&jobs, 100, 10, &forbidden).await;
                while !group.leases.is_empty() {
                    group.finish(&jobs, 0).await;
                }
            }
        }
    };
    assert!(timeout(TIMEOUT, finish_all).await.is_ok(), "seed {seed}: {:?}", jobs.status());
    for group in groups {
        assert_eq!(expected.difference(&group.had).next(), None, "{} has missed a job", group.name);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_group_gets_every_job_once_and_releases_its_hold() {
    let count = std::env::var("MIXED_SEEDS").map_or(12, |count| count.parse().unwrap());
    stream::iter(0..count).for_each_concurrent(12, |seed| async move { tokio::spawn(run(seed)).await.unwrap() }).await;
}
