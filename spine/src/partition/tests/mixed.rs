//! All that jobs may want, in any mixture, with two groups that go at their own pace. `MIXED_SEEDS=1000` tries more.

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
use crate::partition::Partition;

#[derive(Default)]
struct Group {
    name: &'static str,
    leases: Vec<wire::Lease>,
    had: BTreeSet<String>,
}

impl Group {
    async fn take(&mut self, jobs: &Partition, count: u32, wait_ms: u32, barred: &BTreeSet<String>) {
        let request = wire::Work { group: self.name.into(), lease_ms: 600_000, ..work(count, wait_ms) };
        let (leased, batches) = jobs.work(request, None).await.unwrap();
        for lease in leased.leases {
            let (_, name) = payloads(&batches).into_iter().find(|(offset, _)| *offset == lease.offset).unwrap();
            assert!(!barred.contains(&name), "{} gets job {name}, which is cancelled or no job", self.name);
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
    let mut chance = StdRng::seed_from_u64(seed);
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    let mut groups = ["a", "b"].map(|name| Group { name, ..Default::default() });
    let (mut published, mut owed, mut barred) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    put(&jobs, [job("first", "", &[])]).await;
    for group in &mut groups {
        group.take(&jobs, 1, 20_000, &barred).await;
    }
    for step in 0..150 {
        let group = &mut groups[usize::from(chance.random_ratio(1, 3))];
        match chance.random_range(0..12) {
            0..4 => {
                // With every second seed no job comes in the ordinary row.
                let priority = ["5", "-5", "0"][chance.random_range(0..2 + seed as usize % 2)];
                let wishes =
                    [(DELAY_HEADER, "1000"), (TTL_HEADER, "2000"), (IN_ORDER_HEADER, "key"), (JOB_ID_HEADER, "x")];
                let mut headers: Vec<_> = wishes.into_iter().filter(|_| chance.random_ratio(1, 4)).collect();
                headers.push((PRIORITY_HEADER, priority));
                let name = format!("{seed}.{step}");
                let produced = put(&jobs, [job(&name, "k", &headers)]).await;
                if !produced.known.is_empty() {
                    barred.insert(name);
                    continue;
                }
                owed.extend(headers.iter().all(|(name, _)| *name != TTL_HEADER).then(|| name.clone()));
                published.push((produced.base_offset, name));
            }
            4..7 => group.take(&jobs, chance.random_range(1..4), 0, &barred).await,
            7..10 if !group.leases.is_empty() => group.finish(&jobs, chance.random_range(0..group.leases.len())).await,
            10 => {
                let Some((offset, name)) = published[published.len().saturating_sub(5)..].choose(&mut chance) else {
                    continue;
                };
                let request = wire::CancelJob { offset: *offset, ..Default::default() };
                if jobs.cancel_job(&request).await.unwrap().cancelled {
                    owed.remove(name);
                    barred.insert(name.clone());
                }
            }
            _ => _ = cluster.shared.now_ms.fetch_add(1_000, Ordering::Relaxed),
        }
    }
    cluster.shared.now_ms.fetch_add(1_000, Ordering::Relaxed);
    let holds_nothing = |status: wire::PartitionStatus| {
        status.scheduled == 0 && status.queues.iter().all(|queue| queue.floor == status.log_end)
    };
    let work_off = async {
        while !holds_nothing(jobs.status()) {
            for group in &mut groups {
                group.take(&jobs, 100, 10, &barred).await;
                while !group.leases.is_empty() {
                    group.finish(&jobs, 0).await;
                }
            }
        }
    };
    assert!(timeout(PATIENCE, work_off).await.is_ok(), "seed {seed}: {:?}", jobs.status());
    for group in groups {
        assert_eq!(owed.difference(&group.had).next(), None, "{} has missed a job", group.name);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_group_gets_what_is_owed_once_and_holds_nothing_in_the_end() {
    let count = std::env::var("MIXED_SEEDS").map_or(12, |count| count.parse().unwrap());
    stream::iter(0..count).for_each_concurrent(12, |seed| async move { tokio::spawn(run(seed)).await.unwrap() }).await;
}
