//! Routing by the schemas that workers declare.

use std::collections::{BTreeMap, BTreeSet};

use arqon_proto::{
    IN_ORDER_HEADER, PRIORITY_HEADER, Record, SCHEMA_LABEL_PREFIX,
    wire::{self, Lease},
};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::timeout;

use super::{
    cluster::*,
    failover::move_leader,
    jobs::{job, put, take_one},
    queue::{ack, nack, work},
};
use crate::Partition;

const SCHEMAS: [&str; 2] = ["a.v1", "a.v2"];

fn of_schema(schema: &str, record: Record) -> Record {
    Record { schema: schema.into(), ..record }
}

async fn lease(jobs: &Partition, schema: &str, count_max: u32, wait_ms: u32) -> Vec<Lease> {
    let labels = vec![format!("{SCHEMA_LABEL_PREFIX}{schema}")];
    let request = wire::Work { worker: schema.into(), labels, lease_ms: 600_000, ..work(count_max, wait_ms) };
    timeout(TIMEOUT, jobs.work(request, None)).await.unwrap().unwrap().0.leases
}

/// Gives the worker of each schema a job that it never finishes, so that it counts as present however slow the test is.
async fn occupy_workers(jobs: &Partition) {
    for schema in SCHEMAS {
        // A job with an option is accepted only once the log has the newest format.
        put(jobs, [of_schema(schema, job("", schema, &[(IN_ORDER_HEADER, "key")]))]).await;
        assert_eq!(lease(jobs, schema, 1, 20_000).await.len(), 1);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_job_waits_for_the_busy_worker_of_its_schema_unless_none_declares_it() {
    let cluster = Cluster::start(1).await;
    let jobs = cluster.leader(JOBS).await;
    occupy_workers(&jobs).await;
    put(&jobs, ["a.v2", "a.v1", "a.v2", "b.v1"].map(|schema| of_schema(schema, job("", "", &[])))).await;
    for (schema, offset) in [("a.v1", 3), ("a.v1", 5), ("a.v2", 2), ("a.v2", 4)] {
        assert_eq!(lease(&jobs, schema, 1, 20_000).await[0].offset, offset);
    }
}

/// A plain grant settles the undelivered jobs before it, and a new leader does not know which were set aside.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_grant_of_a_held_job_does_not_pass_over_one_that_was_set_aside() {
    let cluster = Cluster::start(3).await;
    let jobs = cluster.leader(JOBS).await;
    occupy_workers(&jobs).await;
    let records = [job("aside", "", &[]), job("held", "k", &[(IN_ORDER_HEADER, "key")])];
    put(&jobs, records.map(|record| of_schema("a.v2", record))).await;
    while !jobs.replica().machine.lock().state.queue("g").unwrap().order().is_held(3) {
        assert_eq!(lease(&jobs, "a.v1", 1, 50).await, []);
    }
    let next = move_leader(&cluster, JOBS).await;
    assert_eq!([take_one(&next).await.0, take_one(&next).await.0], ["held", "aside"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mixed_schemas_keep_key_order_through_retries_and_a_change_of_leader() {
    const JOB_COUNT: usize = 120;
    let cluster = Cluster::start(3).await;
    let mut jobs = cluster.leader(JOBS).await;
    let mut random = StdRng::seed_from_u64(1);
    occupy_workers(&jobs).await;
    let draw = |_| {
        let record = match random.random_range(0..6) {
            key @ 0..3 => job("", &key.to_string(), &[(IN_ORDER_HEADER, "key")]),
            3 => job("", "", &[(PRIORITY_HEADER, "1")]),
            _ => job("", "", &[]),
        };
        of_schema(SCHEMAS[random.random_range(0..2)], record)
    };
    let records: Vec<_> = (0..JOB_COUNT).map(draw).collect();
    put(&jobs, records.clone()).await;
    let mut open: BTreeMap<u64, _> = (2..).zip(records).collect();
    let mut failed = BTreeSet::new();
    let drain = async {
        for round in 0.. {
            if open.is_empty() {
                break;
            }
            if round == 12 {
                jobs = move_leader(&cluster, JOBS).await;
            }
            let schema = SCHEMAS[random.random_range(0..2)];
            for lease in lease(&jobs, schema, random.random_range(1..5), 5).await {
                let record = &open[&lease.offset];
                assert_eq!(record.schema, schema);
                assert!(
                    record.key.is_empty() || open.range(..lease.offset).all(|(_, earlier)| earlier.key != record.key)
                );
                if random.random_bool(0.2) && failed.insert(lease.offset) {
                    jobs.nack(nack(&[lease], 0)).await.unwrap();
                } else {
                    open.remove(&lease.offset);
                    jobs.ack(ack(&[lease])).await.unwrap();
                }
            }
        }
    };
    timeout(4 * TIMEOUT, drain).await.expect("every job is delivered");
}
