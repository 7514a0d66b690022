//! Outcomes in the stamps of results, and the warning about additional groups.

use std::sync::{Arc, atomic::Ordering};

use arqon_proto::{
    TTL_HEADER, decode_stamps,
    wire::{self, ErrorCode, Outcome},
};
use arqon_spine_core::error::Error;
use tokio::time::timeout;

use super::{
    circuits::edge,
    cluster::*,
    jobs::{job, put, take_one},
    queue::work,
};
use crate::{Edges, Partition, PartitionSpec};

/// Publishes a job and writes its result as a client does.
async fn answer(cluster: &Cluster, payload: &str, outcomes: &[i32]) -> Result<wire::Produced, Error> {
    let jobs = cluster.leader(JOBS).await;
    let results = cluster.leader(RESULTS).await;
    put(&jobs, [job("job", "", &[])]).await;
    let (_, lease) = take_one(&jobs).await;
    let request = wire::Produce { outcomes: outcomes.to_vec(), ..with_tokens(RESULTS, [lease.token]) };
    results.submit(None, request, batch_of([payload.to_owned()], None))?.outcome().await
}

async fn start() -> Cluster {
    let cluster = Cluster::start(1).await;
    cluster.leader(RESULTS).await;
    cluster
}

async fn wait_for_records(partition: &Partition, count: u64) {
    let mut readable = partition.group().readable();
    timeout(TIMEOUT, readable.wait_for(|readable| readable.next_offset.0 >= count)).await.expect("in time").unwrap();
}

/// The job offset and the stamped outcome of each result, sorted by job.
async fn stamped(cluster: &Cluster) -> Vec<(u64, Outcome)> {
    let mut outcomes = Vec::new();
    for batch in drain(&cluster.leader(RESULTS).await).await {
        let stamps = decode_stamps(&batch.stamps, batch.header.record_count).unwrap().unwrap();
        outcomes.extend(stamps.iter().map(|stamp| (stamp.offset, stamp.cause().outcome())));
    }
    outcomes.sort_unstable();
    outcomes
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_can_state_only_succeeded_or_failed() {
    let cluster = start().await;
    for outcomes in [&[][..], &[1], &[2]] {
        answer(&cluster, "result", outcomes).await.unwrap();
    }
    for outcomes in [&[3][..], &[4], &[5], &[99], &[1, 1]] {
        let failure = answer(&cluster, "result", outcomes).await.unwrap_err().to_wire();
        assert_eq!((failure.code(), &*failure.field), (ErrorCode::ValidationError, "outcomes"), "{outcomes:?}");
    }
    assert_eq!(stamped(&cluster).await, [(0, Outcome::Unspecified), (1, Outcome::Succeeded), (2, Outcome::Failed)]);

    let request = wire::Produce { outcomes: vec![1], ..produce_to(EVENTS) };
    let failure = cluster.leader(EVENTS).await.produce(request, batch_of(["event".to_owned()], None)).await;
    assert_eq!(failure.unwrap_err().to_wire().field, "outcomes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_spine_stamps_cancelled_expired_and_dead_lettered_jobs() {
    let cluster = start().await;
    let jobs = cluster.leader(JOBS).await;
    put(&jobs, [job("cancelled", "", &[]), job("expired", "", &[(TTL_HEADER, "5000")]), job("dead", "", &[])]).await;
    jobs.cancel_job(&wire::CancelJob::default()).await.unwrap();
    cluster.shared.now_ms.fetch_add(5_000, Ordering::Relaxed);
    for _ in 0..2 {
        let (_, lease) = take_one(&jobs).await;
        let leases = vec![wire::LeaseRef { offset: lease.offset, attempt: lease.attempt }];
        jobs.nack(wire::Nack { group: work(1, 0).group, leases, ..Default::default() }).await.unwrap();
    }
    wait_for_records(&cluster.leader(RESULTS).await, 3).await;
    assert_eq!(stamped(&cluster).await, [(0, Outcome::Cancelled), (1, Outcome::Expired), (2, Outcome::DeadLettered)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_circuit_passes_exactly_the_results_that_succeeded() {
    let cluster = start().await;
    let results = [
        (r#"{"error":null}"#, 0, true),
        (r#"{"error":0.03}"#, 0, true),
        (r#"{"error":"no file"}"#, 0, false),
        (r#"{"loss":NaN,"error":"diverged"}"#, 0, false),
        ("stated as failed", 2, false),
        (r#"{"error":"missing comma"}"#, 1, true),
    ];
    for (payload, outcome, _) in results {
        answer(&cluster, payload, &[outcome]).await.unwrap();
    }
    let mut edge = edge();
    edge.definition.target = Some(wire::EdgeTarget { topic: EVENTS.into(), partition_count: 1, ..Default::default() });
    let edges = Arc::new(Edges { next_id: edge.id + 1, edges: vec![edge] });
    cluster.leader(RESULTS).await.configure(&PartitionSpec { edges, ..facts(topic(RESULTS)) });

    let events = cluster.leader(EVENTS).await;
    wait_for_records(&events, 3).await;
    let passed: Vec<_> = payloads(&drain(&events).await).into_iter().map(|(_, payload)| payload).collect();
    let good: Vec<_> = results.iter().filter(|(.., is_good)| *is_good).map(|(payload, ..)| *payload).collect();
    assert_eq!(passed, good);
}
