//! Artifacts: uploading, referencing from jobs and results, and downloading, across failures.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use arqon_proto::wire;
use arqon_sdk::{
    Artifact, Client, From, NewEvent, Options, ProducerOptions, TopicOptions, WorkerOptions, wire::ErrorCode,
};
use arqon_test_cluster::{Cluster, authorized, now_seconds, until};

const JOBS: &str = "a.jobs";
const DAY: Duration = Duration::from_secs(24 * 3_600);

async fn client(cluster: &Cluster) -> Client {
    let servers: Vec<String> = cluster.addresses.iter().map(|node| node.client.to_string()).collect();
    Client::connect(Options::new(servers, cluster.admin())).await.unwrap()
}

/// Pseudo-random bytes.
fn content(size: usize) -> Vec<u8> {
    let mut state = 1u64;
    let mut next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 56) as u8
    };
    (0..size).map(|_| next()).collect()
}

async fn get(client: &Client, artifact: &Artifact) -> Result<Vec<u8>, arqon_sdk::Error> {
    let mut reader = client.artifact_reader(artifact).await?;
    let mut out = Vec::new();
    while let Some(bytes) = reader.next().await? {
        out.extend_from_slice(&bytes);
    }
    assert_eq!(out.len() as u64, reader.size());
    Ok(out)
}

/// A leader stops during an upload, all nodes restart while the job is queued, and the worker returns another artifact
/// as its result.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn artifacts_survive_a_leader_change_and_a_full_restart() {
    let mut cluster = Cluster::start(3).await;
    let author = client(&cluster).await;
    author.create_topic(JOBS, TopicOptions::default()).await.unwrap();
    let content = content((20 << 20) + 7);
    let mut writer = author.artifact_writer(JOBS).await.unwrap();
    let leader = cluster.leader_of(0, "a.artifacts", 0).await;
    for (number, piece) in content.chunks(300_000).enumerate() {
        writer.write(piece).await.unwrap();
        if number == 30 {
            cluster.stop(leader).await;
        }
    }
    let artifact = writer.finish().await.unwrap();
    cluster.restart(leader).await;
    assert_eq!(artifact.topic, "a.artifacts");
    let empty = author.artifact_writer(JOBS).await.unwrap().finish().await.unwrap();
    let jobs = author.producer(JOBS, ProducerOptions::default()).await.unwrap();
    jobs.publish(NewEvent::new("sum").artifact(&artifact).artifact(&empty)).await.unwrap();
    for node in 0..3 {
        cluster.stop(node).await;
    }
    for node in 0..3 {
        cluster.restart(node).await;
    }
    cluster.wait_ready().await;

    let service = client(&cluster).await;
    let mut worker = service.worker(JOBS, WorkerOptions::default()).await.unwrap();
    let job = worker.next().await.unwrap().unwrap();
    let named = job.event.artifacts();
    assert_eq!(named, [artifact.clone(), empty]);
    assert!(get(&service, &named[0]).await.unwrap() == content);
    assert!(get(&service, &named[1]).await.unwrap().is_empty());
    let mut writer = service.artifact_writer(&job.event.topic).await.unwrap();
    writer.write(b"a long answer").await.unwrap();
    let response = writer.finish().await.unwrap();
    job.complete("a.results", NewEvent::new("see there").artifact(&response)).await.unwrap();
    let result = service.fetch_raw(arqon_test_cluster::fetch_from("a.results", 0)).await.unwrap();
    assert_eq!(result.batches.len(), 1);
    assert_eq!(get(&author, &response).await.unwrap(), b"a long answer");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn uploads_are_deduplicated_and_bad_artifact_references_are_reported() {
    let cluster = Cluster::start(1).await;
    let client = client(&cluster).await;
    let folder = tempfile::tempdir().unwrap();
    let source = folder.path().join("source");
    let target = folder.path().join("target");
    let content = content(3 << 20);
    std::fs::write(&source, &content).unwrap();
    // An unrelated topic already has the default name, and is left alone.
    client.create_topic("a.artifacts", TopicOptions::default()).await.unwrap();
    client.create_topic(JOBS, TopicOptions { partitions: 2, ..Default::default() }).await.unwrap();
    let sent = AtomicU64::new(0);
    let count = |size| sent.store(size, Ordering::Relaxed);
    let first = client.put_artifact(JOBS, &source, &count).await.unwrap();
    assert_eq!((&*first.topic, sent.swap(0, Ordering::Relaxed)), ("a.jobs.artifacts", 3 << 20));
    assert_eq!(client.put_artifact(JOBS, &source, &count).await.unwrap(), first);
    assert_eq!(sent.load(Ordering::Relaxed), 0, "the file is not uploaded again");
    // A streaming upload, whose digest is not known in advance, yields the same artifact.
    let mut writer = client.artifact_writer(JOBS).await.unwrap();
    writer.write(&content).await.unwrap();
    assert_eq!(writer.finish().await.unwrap(), first);

    client.get_artifact(&first, &target, &|_, _| {}).await.unwrap();
    assert!(std::fs::read(&target).unwrap() == content);
    // An interrupted upload yields no artifact, and a failed download leaves the target file unchanged.
    let mut writer = client.artifact_writer(JOBS).await.unwrap();
    writer.write(&vec![7; 2 << 20]).await.unwrap();
    drop(writer);
    let mut digest = first.digest;
    digest[0] ^= 1;
    for (wrong, code) in [
        (Artifact { digest, ..first.clone() }, ErrorCode::Damaged),
        (Artifact { offset: first.offset + 1, ..first.clone() }, ErrorCode::Damaged),
        (Artifact { offset: first.offset + 100, ..first.clone() }, ErrorCode::TargetNotFound),
        (Artifact { topic: "b.artifacts".into(), ..first.clone() }, ErrorCode::TargetNotFound),
    ] {
        let error = client.get_artifact(&wrong, &target, &|_, _| {}).await.unwrap_err();
        assert_eq!(error.code(), Some(code), "{error}");
    }
    assert!(std::fs::read(&target).unwrap() == content);
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 2);
    let error = client.put_artifact(JOBS, &folder.path().join("none"), &count).await.unwrap_err().to_string();
    assert!(error.contains("none"), "{error}");
    let error = client.artifact_writer("a.artifacts").await.unwrap_err().to_string();
    assert!(error.contains("need a jobs topic"), "{error}");
    cluster.shutdown().await;
}

/// A job is queued for ten days. Its artifact is retained, and an unreferenced one is dropped.
#[tokio::test(flavor = "multi_thread")]
async fn an_artifact_is_kept_for_as_long_as_its_job() {
    let mut cluster = Cluster::start(1).await;
    let early = client(&cluster).await;
    // Several segments, because the last one is never dropped.
    let content = content(8 << 20);
    let mut artifacts = Vec::new();
    for topic in [JOBS, "b.jobs"] {
        early.create_topic(topic, TopicOptions { retention: Some(30 * DAY), ..Default::default() }).await.unwrap();
        let mut writer = early.artifact_writer(topic).await.unwrap();
        writer.write(&content).await.unwrap();
        artifacts.push(writer.finish().await.unwrap());
    }
    let jobs = early.producer(JOBS, ProducerOptions::default()).await.unwrap();
    jobs.publish(NewEvent::new("x").artifact(&artifacts[0])).await.unwrap();
    cluster.reboot_with_clocks_ahead(10 * DAY.as_millis() as i64).await;
    let token = cluster.lasting_token();
    let clock_ms = (now_seconds() + 10 * DAY.as_secs()) * 1_000;
    cluster.control(0).await.accept_time(authorized(wire::AcceptTimeRequest { clock_ms }, &token)).await.unwrap();
    // A node looks for unreferenced artifacts soon after it starts, and then rarely.
    cluster.reboot_with_clocks_ahead(10 * DAY.as_millis() as i64).await;

    let options = Options::new([cluster.addresses[0].client.to_string()], token);
    let late = Client::connect(options).await.unwrap();
    until("the unreferenced artifact is dropped", async || {
        late.list_offsets("b.artifacts", 0, From::Earliest).await.unwrap() > 0
    })
    .await;
    assert_eq!(get(&late, &artifacts[1]).await.unwrap_err().code(), Some(ErrorCode::TargetNotFound));
    assert!(get(&late, &artifacts[0]).await.unwrap() == content);
    let jobs = late.producer(JOBS, ProducerOptions::default()).await.unwrap();
    let error = jobs.publish(NewEvent::new("y").artifact(&artifacts[0])).await.unwrap_err();
    assert_eq!(error.code(), Some(ErrorCode::ValidationError));
    assert!(error.to_string().contains("upload it again"), "{error}");
    cluster.shutdown().await;
}
