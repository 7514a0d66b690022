//! A data directory written by an earlier version must always open: its votes and metadata, its records and queues, and
//! the checkpoint at the start of a trimmed log.
//!
//! A new format gets its own directory next to `node-v1`. `ARQON_WRITE_FIXTURES=1` writes a missing directory and never
//! changes an existing one.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

mod archive;

use std::{
    fs,
    ops::Range,
    path::{Path, PathBuf},
};

use arqon_proto::{Batch, NodeId, ProducerStamp, wire};
use arqon_spine::{Clock, Listeners, Node};
use arqon_storage::{Identity, Options, Store};
use arqon_test_cluster::{Client, Cluster, authorized, batch, batch_of, fetch_from, until};
use prost::Message;
use wire::{ErrorCode, frame::Body, trim_topic_request::Before};

const EVENTS: &str = "kept.events";
const JOBS: &str = "a.jobs";
const RESULTS: &str = "a.results";
const GROUP: &str = "g";
const PRODUCER: [u8; 16] = [9; 16];
/// Jobs written; those below `ACKED` are settled, those from there up to `LEASED` are leased.
const COUNT: u64 = 44;
const ACKED: u64 = 29;
const LEASED: u64 = 34;
/// Number of jobs that were settled when the jobs at the log start were written.
const ACKED_FIRST: u64 = 4;
const TRIM_BEFORE: u64 = 24;

fn identity() -> Identity {
    Identity { cluster: "test".into(), node: NodeId(1) }
}

/// A job's payload: one kilobyte, different for each job.
fn job(number: u64) -> String {
    let mut word = number;
    let words = (0..64).map(|_| {
        word = word.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        format!("{word:016x}")
    });
    words.collect()
}

fn stamped(text: String, sequence: u64) -> Batch {
    let producer = ProducerStamp { id: PRODUCER, epoch: 0, base_sequence: sequence };
    batch_of("", [text.into()], Some(producer))
}

/// Leases the next `count` jobs.
async fn take(client: &mut Client, count: u64) -> Vec<wire::Lease> {
    let mut leases: Vec<wire::Lease> = Vec::new();
    while (leases.len() as u64) < count {
        let work = wire::Work {
            topic: JOBS.into(),
            group: GROUP.into(),
            worker: "w".into(),
            jobs_max: count as u32 - leases.len() as u32,
            wait_ms: 10_000,
            lease_ms: 600_000,
            ..Default::default()
        };
        let (leased, payloads) = client.work(work).await.unwrap();
        let expected: Vec<_> = leased.leases.iter().map(|lease| job(lease.offset)).collect();
        assert_eq!(payloads, expected);
        leases.extend(leased.leases);
    }
    leases
}

/// Acks jobs and returns those whose lease was lost.
async fn ack(client: &mut Client, jobs: Range<u64>) -> Vec<wire::LeaseRef> {
    let leases = jobs.map(|offset| wire::LeaseRef { offset, attempt: 1 }).collect();
    let ack = wire::Ack { topic: JOBS.into(), group: GROUP.into(), leases, ..Default::default() };
    match client.request(Body::Ack(ack), &[]).await.unwrap().0 {
        Body::Settled(settled) => settled.lost,
        other => panic!("{other:?}"),
    }
}

/// Copies a data directory, except its lock and its pool of recycled files.
fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let path = entry.path();
        let name = entry.file_name();
        if name == "lock" || name == "pool" {
            continue;
        }
        if path.is_dir() {
            copy(&path, &to.join(name));
        } else {
            fs::copy(&path, to.join(name)).unwrap();
        }
    }
}

/// Creates the topics and publishes three events.
async fn create_topics(cluster: &Cluster) -> Client {
    for name in [EVENTS, JOBS] {
        // No time-based retention, which would depend on when the fixture is opened.
        let config =
            wire::TopicConfig { name: name.into(), partitions: 1, retention_bytes: 1 << 30, ..Default::default() };
        let request = wire::CreateTopicRequest { config: Some(config) };
        cluster.control(0).await.create_topic(authorized(request, &cluster.admin())).await.unwrap();
    }
    let mut client = cluster.connect(0, &cluster.admin()).await;
    for (sequence, text) in (0..).zip(["a", "b", "c"]) {
        client.produce(EVENTS, 0, stamped(text.into(), sequence)).await.unwrap();
    }
    client
}

/// Writes the fixture.
async fn write(folder: &Path) {
    let mut cluster = Cluster::start(1).await;
    cluster.stop(0).await;
    fs::remove_dir_all(cluster.data(0)).unwrap();
    let config = cluster.configs[0].clone();
    // Small segments, so that some are purged.
    let options = Options {
        segment_size_first: 16 << 10,
        segment_size_max: 32 << 10,
        fill_size: 4 << 10,
        ..config.storage.options()
    };
    let store = Store::open(&config.data, identity(), options).unwrap();
    let listeners = Listeners::bind(&cluster.addresses[0]).unwrap();
    cluster.nodes[0] =
        Some(Node::start_with_store(config, listeners, Clock::default(), store, Default::default()).await.unwrap());
    cluster.wait_ready().await;
    let mut client = create_topics(&cluster).await;
    let mut written = 0;
    let mut leased = 0;
    let mut acked = 0;
    for (write_to, lease_to, ack_to) in
        [(ACKED_FIRST, ACKED_FIRST, ACKED_FIRST), (TRIM_BEFORE, TRIM_BEFORE, TRIM_BEFORE), (COUNT, LEASED, ACKED)]
    {
        for number in written..write_to {
            client.produce(JOBS, 0, stamped(job(number), number)).await.unwrap();
        }
        let leases = take(&mut client, lease_to - leased).await;
        if leased == 0 {
            let lease_tokens = vec![leases[0].token.clone()];
            let produce = wire::Produce { topic: RESULTS.into(), lease_tokens, ..Default::default() };
            client.request(Body::Produce(produce), &[batch(&["result 0"])]).await.unwrap();
        }
        assert_eq!(ack(&mut client, acked..ack_to).await, []);
        (written, leased, acked) = (write_to, lease_to, ack_to);
    }
    let before = Some(Before::BeforeOffset(TRIM_BEFORE));
    let request = wire::TrimTopicRequest { topic: JOBS.into(), partition: Some(0), before };
    let trimmed = cluster.control(0).await.trim_topic(authorized(request, &cluster.admin())).await.unwrap();
    let log_start = trimmed.into_inner().partitions[0].log_start;
    assert!(log_start > ACKED_FIRST, "the log starts at {log_start}, before anything was settled");
    drop(client);
    cluster.stop(0).await;
    copy(&cluster.data(0), folder);
}

/// Checks the stored votes and the checkpoint.
async fn check_logs(dir: &Path) {
    let store = Store::open(dir, identity(), Options::default()).unwrap();
    let logs = store.logs().unwrap();
    assert_eq!(logs.len(), 6, "metadata, operators, events, jobs, results, dead letters");
    let mut states = Vec::new();
    for (group, replica) in logs {
        let (log, recovery) = store.open_log(group, replica).unwrap();
        assert_eq!((recovery.created, recovery.damaged, recovery.cut), (false, Vec::new(), None));
        let vote = wire::Vote::decode(log.vote().unwrap()).unwrap();
        assert_eq!(vote.voted_for, Some(replica.0));
        assert!(vote.term > 0);
        for (kind, at) in log.checkpoints() {
            let checkpoint = wire::Checkpoint::decode(log.load_checkpoint(kind, at).unwrap()).unwrap();
            assert_eq!(checkpoint.applied, Some(wire::LogId { term: at.term.0, index: at.index.0 }));
            states.push(wire::PartitionState::decode(checkpoint.state).unwrap());
        }
    }
    store.close().await;
    let [state] = &states[..] else { panic!("only the log of the jobs was trimmed: {states:?}") };
    let queues: Vec<_> = state.queues.iter().map(|queue| (queue.group.as_str(), queue.floor)).collect();
    assert_eq!(queues, [(GROUP, ACKED_FIRST)]);
    let producers: Vec<_> = state.producers.iter().map(|producer| &producer.producer_id[..]).collect();
    assert_eq!(producers, [&PRODUCER[..]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_1_data_directory_still_opens() {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("fixtures/node-v1");
    if !folder.exists() && std::env::var_os("ARQON_WRITE_FIXTURES").is_some() {
        write(&folder).await;
    }
    let scratch = tempfile::tempdir().unwrap();
    copy(&folder, scratch.path());
    check_logs(scratch.path()).await;

    let mut cluster = Cluster::start(1).await;
    cluster.stop(0).await;
    fs::remove_dir_all(cluster.data(0)).unwrap();
    copy(&folder, &cluster.data(0));
    cluster.restart(0).await;
    cluster.wait_ready().await;
    let mut client = cluster.connect(0, &cluster.admin()).await;
    until("the events are served", async || match client.fetch(fetch_from(EVENTS, 0)).await {
        Ok(payloads) => payloads == ["a", "b", "c"],
        Err(error) => {
            assert_eq!(error.code(), ErrorCode::NotLeader, "{error:?}");
            false
        }
    })
    .await;
    let sent = client.sent(EVENTS, 2).await;
    let again = client.produce(EVENTS, 0, sent).await.unwrap_err();
    assert_eq!((again.code(), again.duplicates.last().unwrap().offset), (ErrorCode::Duplicate, Some(2)));
    assert_eq!(client.produce(EVENTS, 0, stamped("d".into(), 3)).await.unwrap().base_offset, 3);

    let mut status = None;
    until("the jobs have a leader", async || {
        let request = authorized(wire::DescribeTopic { topic: JOBS.into() }, &cluster.admin());
        let response = cluster.control(0).await.describe_topic(request).await.unwrap().into_inner();
        status = response.leaders.into_iter().next();
        status.is_some()
    })
    .await;
    let status = status.unwrap();
    let start = status.log_start;
    assert!(start > ACKED_FIRST && start <= TRIM_BEFORE && status.committed == COUNT, "{status:?}");
    let queues: Vec<_> = status.queues.iter().map(|at| (at.group.as_str(), at.floor, at.next, at.leased)).collect();
    assert_eq!(queues, [(GROUP, ACKED, LEASED, LEASED - ACKED)]);
    let mut jobs = Vec::new();
    while (jobs.len() as u64) < COUNT - start {
        let part = client.fetch(fetch_from(JOBS, start + jobs.len() as u64)).await.unwrap();
        assert!(!part.is_empty(), "{} jobs are served", jobs.len());
        jobs.extend(part);
    }
    assert_eq!(jobs, (start..COUNT).map(job).collect::<Vec<_>>());
    let gone = client.fetch(fetch_from(JOBS, start - 1)).await.unwrap_err();
    assert_eq!((gone.code(), gone.log_start), (ErrorCode::OffsetOutOfRange, start));
    // Jobs that were never leased come next, and the leased ones are still leased.
    let next: Vec<_> =
        take(&mut client, COUNT - LEASED).await.iter().map(|lease| (lease.offset, lease.attempt)).collect();
    assert_eq!(next, (LEASED..COUNT).map(|offset| (offset, 1)).collect::<Vec<_>>());
    assert_eq!(ack(&mut client, ACKED..COUNT).await, []);
    until("the result is served", async || match client.fetch(fetch_from(RESULTS, 0)).await {
        Ok(results) => results == ["result 0"],
        Err(error) => {
            assert_eq!(error.code(), ErrorCode::NotLeader, "{error:?}");
            false
        }
    })
    .await;
    cluster.shutdown().await;
}
