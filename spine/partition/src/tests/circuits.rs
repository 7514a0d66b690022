//! Circuit edges write exactly one output per event, across leader changes.

use std::{sync::Arc, time::Duration};

use arqon_proto::{decode_stamps, wire};
use tokio::time::timeout;

use super::{
    cluster::*,
    failover::{move_leader, send},
    jobs::{cancel, job, put},
};
use crate::{EdgeSettings, Edges, Partition, PartitionSpec};

const EDGE: u64 = 1;

fn target(topic: &str) -> Option<wire::EdgeTarget> {
    Some(wire::EdgeTarget { topic: topic.into(), partition_count: 1, ..Default::default() })
}

/// An edge that turns each event into a job.
pub fn edge() -> EdgeSettings {
    EdgeSettings {
        id: EDGE,
        definition: wire::EdgeDefinition {
            revision: 1,
            circuit: "work".into(),
            edge: "all".into(),
            target: target(JOBS),
            failed: target(DEAD),
            ..Default::default()
        },
        is_earliest: true,
        first_partition_count: 1,
        ungated_partition_count: u32::MAX,
        starts: Vec::new(),
        starts_stopped: false,
        is_paused: false,
        resumes: 0,
        resume_from: wire::EdgeStart::Cursor,
        losses: 0,
    }
}

/// Sets the edges on all replicas of the source.
pub fn configure(cluster: &Cluster, edges: Vec<EdgeSettings>) {
    let facts = PartitionSpec { edges: Arc::new(Edges { next_id: EDGE + 1, edges }), ..facts(topic(EVENTS)) };
    for replica in cluster.replicas(EVENTS) {
        replica.configure(&facts);
    }
}

/// Waits for `count` outputs and returns their source offsets and payloads.
pub async fn derived(cluster: &Cluster, count: u64) -> Vec<(u64, String)> {
    let leader = cluster.leader(JOBS).await;
    let mut readable = leader.group().readable();
    timeout(TIMEOUT, readable.wait_for(|readable| readable.next_offset.0 >= count)).await.expect("in time").unwrap();
    let batches = drain(&leader).await;
    let mut causes = Vec::new();
    for batch in &batches {
        let stamps = decode_stamps(&batch.stamps, batch.header.record_count).unwrap().expect("they are derived");
        for stamp in stamps.iter() {
            let source = stamp.source;
            assert_eq!((&*source.topic, &*source.circuit, &*source.edge, source.hops), (EVENTS, "work", "all", 1));
            causes.push(stamp.offset);
        }
    }
    causes.into_iter().zip(payloads(&batches).into_iter().map(|(_, payload)| payload)).collect()
}

fn events(range: std::ops::Range<u64>) -> Vec<(u64, String)> {
    range.map(|at| (at, format!("event {at}"))).collect()
}

async fn cursor(source: &Partition, offset: u64) {
    let mut readable = source.group().readable();
    let reaches =
        || source.replica().machine.lock().state.edges().get(EDGE).is_some_and(|edge| edge.cursor() == offset);
    timeout(TIMEOUT, readable.wait_for(|_| reaches())).await.expect("in time").unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_event_has_one_output_through_changes_of_both_leaders_and_a_restart() {
    let mut cluster = Cluster::start(3).await;
    send(&cluster.shared, 0).await;
    configure(&cluster, vec![edge()]);
    let shared = cluster.shared.clone();
    let sender = tokio::spawn(async move {
        for at in 1..200 {
            send(&shared, at).await;
        }
    });
    for _ in 0..3 {
        move_leader(&cluster, EVENTS).await;
        move_leader(&cluster, JOBS).await;
    }
    sender.await.unwrap();
    assert_eq!(derived(&cluster, 400).await, events(0..400));
    cursor(&cluster.leader(EVENTS).await, 400).await;
    cluster.restart().await;
    configure(&cluster, vec![edge()]);
    send(&cluster.shared, 200).await;
    assert_eq!(derived(&cluster, 402).await, events(0..402));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_latest_edge_definition_applies_when_no_event_separates_the_changes() {
    let cluster = Cluster::start(1).await;
    let source = cluster.leader(EVENTS).await;
    for (revision, when) in (1..).zip(["false", "event.offset < 0", "true"]) {
        let mut edge = edge();
        (edge.definition.revision, edge.definition.when) = (revision, when.to_owned());
        configure(&cluster, vec![edge]);
        let knows = || source.parts.circuits.statuses().iter().any(|edge| edge.revision == revision);
        let mut changes = source.replica().machine.edges();
        timeout(TIMEOUT, changes.wait_for(|_| knows())).await.expect("in time").unwrap();
    }
    send(&cluster.shared, 0).await;
    assert_eq!(derived(&cluster, 2).await, events(0..2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resumed_edge_processes_the_events_written_while_it_was_paused() {
    let cluster = Cluster::start(1).await;
    configure(&cluster, vec![edge()]);
    send(&cluster.shared, 0).await;
    derived(&cluster, 2).await;
    configure(&cluster, vec![EdgeSettings { is_paused: true, ..edge() }]);
    send(&cluster.shared, 1).await;
    cursor(&cluster.leader(EVENTS).await, 2).await;
    assert_eq!(derived(&cluster, 2).await, events(0..2));
    configure(&cluster, vec![edge()]);
    assert_eq!(derived(&cluster, 4).await, events(0..4));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_edge_stops_writing_and_releases_its_hold() {
    let cluster = Cluster::start(1).await;
    configure(&cluster, vec![edge()]);
    send(&cluster.shared, 0).await;
    derived(&cluster, 2).await;
    cluster.shared.closed_edges.lock().unwrap().push(EDGE);
    // The target rejects the output before the source learns that the edge is closed.
    send(&cluster.shared, 1).await;
    configure(&cluster, Vec::new());
    let source = cluster.leader(EVENTS).await;
    let mut changes = source.replica().machine.edges();
    let is_gone = || source.replica().machine.lock().state.edges().get(EDGE).is_none();
    timeout(Duration::from_secs(20), changes.wait_for(|_| is_gone())).await.expect("in time").unwrap();
    assert_eq!(derived(&cluster, 2).await, events(0..2));
    assert!(source.status().holders.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edge_skips_cancelled_jobs_and_continues_after_one_that_it_has_forwarded() {
    let cluster = Cluster::start(1).await;
    let source = cluster.leader(JOBS).await;
    let run = |resumes, is_paused| {
        let mut edge =
            EdgeSettings { resumes, losses: resumes, is_paused, resume_from: wire::EdgeStart::Earliest, ..edge() };
        edge.definition.target = target(EVENTS);
        let edges = Arc::new(Edges { next_id: EDGE + 1, edges: vec![edge] });
        source.configure(&PartitionSpec { edges, ..facts(topic(JOBS)) });
    };
    put(&source, ["first", "cancelled early", "cancelled late"].map(|payload| job(payload, "", &[]))).await;
    cancel(&source, 1).await.unwrap();
    run(0, false);
    cursor(&source, 3).await;
    cancel(&source, 2).await.unwrap();

    // The rewound edge reads the jobs again, as a new leader would, and its first batch has the new job.
    run(0, true);
    put(&source, [job("last", "", &[])]).await;
    run(1, false);
    cursor(&source, 4).await;
    let outputs = payloads(&drain(&cluster.leader(EVENTS).await).await);
    assert_eq!(Vec::from_iter(outputs.into_iter().map(|(_, payload)| payload)), ["first", "cancelled late", "last"]);
}
