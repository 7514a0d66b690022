//! Upgrade from the data directory that release 947deac left when it was killed. The node raises the format by itself, and
//! all data is served and stays correct when topics are re-created.
//!
//! That release wrote `fixtures/node-947deac`: `kept.events` with 30 events of three keys, `twice.events`, which was
//! deleted and re-created, and 40 jobs in `a.jobs`. Group `g` has settled 11 of them (job 2 as a dead letter) and holds
//! a one-hour lease on the next. The segments are stored without their trailing zeros.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{
    collections::BTreeMap,
    fs::{self, File},
    path::{Path, PathBuf},
};

use arqon_proto::{FORMAT_MIN, wire};
use arqon_test_cluster::{Client, Cluster, authorized, batch, batch_of, fetch_from, until};
use wire::{ErrorCode, frame::Body};

const JOBS: &str = "a.jobs";
const RESULTS: &str = "a.results";
const GROUP: &str = "g";
const SEGMENT_SIZE: u64 = 536_576;

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let path = entry.path();
        let at = to.join(entry.file_name());
        if path.is_dir() {
            copy(&path, &at);
            continue;
        }
        fs::copy(&path, &at).unwrap();
        if at.extension().is_some_and(|extension| extension == "seg") {
            File::options().write(true).open(&at).unwrap().set_len(SEGMENT_SIZE).unwrap();
        }
    }
}

async fn read(client: &mut Client, topic: &str, partition: u32) -> Vec<String> {
    let mut found = None;
    until("the topic is served", async || {
        match client.fetch(wire::Fetch { partition, ..fetch_from(topic, 0) }).await {
            Ok(payloads) => found = Some(payloads),
            Err(error) => assert_eq!(error.code(), ErrorCode::NotLeader, "{error:?}"),
        }
        found.is_some()
    })
    .await;
    found.unwrap()
}

async fn take(client: &mut Client, count: u32) -> Vec<wire::Lease> {
    let work = wire::Work {
        topic: JOBS.into(),
        group: GROUP.into(),
        worker: "w".into(),
        jobs_max: count,
        wait_ms: 10_000,
        lease_ms: 600_000,
        ..Default::default()
    };
    client.work(work).await.unwrap().0.leases
}

async fn write_result(client: &mut Client, lease: &wire::Lease, text: &str) -> Result<(), wire::Error> {
    let lease_tokens = vec![lease.token.clone()];
    let produce = wire::Produce { topic: RESULTS.into(), lease_tokens, ..Default::default() };
    client.request(Body::Produce(produce), &[batch(&[text])]).await.map(drop)
}

/// A cluster whose only node is stopped, and has the data of the release.
async fn stopped_cluster() -> Cluster {
    let mut cluster = Cluster::start(1).await;
    cluster.stop(0).await;
    fs::remove_dir_all(cluster.data(0)).unwrap();
    copy(&PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("fixtures/node-947deac"), &cluster.data(0));
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn the_format_is_raised_on_a_full_disk_so_that_its_data_can_be_read_and_deleted() {
    let mut cluster = stopped_cluster().await;
    let storage = &mut cluster.configs[0].storage;
    storage.reserve_bytes = u64::MAX >> 1;
    storage.reserve_percent_max = 100;
    cluster.restart(0).await;
    let token = cluster.token("local", &["admin:*", "publish:*", "subscribe:*"]);
    let mut client = cluster.connect(0, &token).await;
    until("the disk is known to be full", async || {
        client.produce("kept.events", 0, batch(&["new"])).await.is_err_and(|it| it.code() == ErrorCode::StorageFull)
    })
    .await;

    assert_eq!(client.describe(JOBS).await.unwrap().format, FORMAT_MIN);
    assert_eq!(read(&mut client, "twice.events", 0).await.len(), 5);
    let delete = wire::DeleteTopicRequest { topic: "twice.events".into() };
    cluster.control(0).await.delete_topic(authorized(delete, &token)).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_an_earlier_release_is_served_at_the_lowest_current_format() {
    let mut cluster = stopped_cluster().await;
    cluster.restart(0).await;
    cluster.wait_ready().await;
    assert_eq!(cluster.status(0).await.format, FORMAT_MIN);
    let token = cluster.token("local", &["admin:*", "publish:*", "subscribe:*", "admin:cluster"]);
    let mut client = cluster.connect(0, &token).await;

    let mut by_key: BTreeMap<char, Vec<String>> = BTreeMap::new();
    for partition in [0, 1] {
        for text in read(&mut client, "kept.events", partition).await {
            by_key.entry(text.chars().next().unwrap()).or_default().push(text);
        }
    }
    for key in ['a', 'b', 'c'] {
        assert_eq!(by_key[&key], (1..=10).map(|number| format!("{key} {number}")).collect::<Vec<_>>());
    }
    assert_eq!(
        read(&mut client, "twice.events", 0).await,
        ["second 1", "second 2", "second 3", "second 4", "second 5"]
    );
    assert_eq!(read(&mut client, RESULTS, 0).await.len(), 11);

    // Settled and leased jobs stay so; the rest are delivered.
    let leases = take(&mut client, 5).await;
    assert_eq!(leases.iter().map(|lease| lease.offset).collect::<Vec<_>>(), [12, 13, 14, 15, 16]);

    // A newer setting needs no `finish-upgrade`.
    let alter = wire::AlterTopicRequest { topic: JOBS.into(), keeps_unworked: Some(true), ..Default::default() };
    cluster.control(0).await.alter_topic(authorized(alter, &token)).await.unwrap();

    // Jobs in flight still get exactly one result.
    write_result(&mut client, &leases[0], "12 is done").await.unwrap();
    let again = write_result(&mut client, &leases[0], "12 is done again").await.unwrap_err();
    assert_eq!(again.code(), ErrorCode::Duplicate);

    // A re-created topic has different jobs, and so different results.
    let delete = wire::DeleteTopicRequest { topic: JOBS.into() };
    cluster.control(0).await.delete_topic(authorized(delete, &token)).await.unwrap();
    let config = wire::TopicConfig { name: JOBS.into(), partitions: 1, retention_bytes: 1 << 30, ..Default::default() };
    let create = wire::CreateTopicRequest { config: Some(config) };
    cluster.control(0).await.create_topic(authorized(create, &token)).await.unwrap();
    client.produce(JOBS, 0, batch_of("", (0..14).map(|job| format!("new {job}").into()), None)).await.unwrap();
    let of_the_old = write_result(&mut client, &leases[1], "13 of the old topic").await.unwrap_err();
    assert_eq!(of_the_old.code(), ErrorCode::LeaseLost, "{of_the_old:?}");
    let leases = take(&mut client, 14).await;
    assert_eq!(leases.len(), 14);
    for lease in &leases {
        write_result(&mut client, lease, &format!("new {} is done", lease.offset)).await.unwrap();
    }
    let results = read(&mut client, RESULTS, 0).await;
    assert_eq!(results.len(), 11 + 1 + 14);

    // The next start reads what the new format has written.
    cluster.stop(0).await;
    cluster.restart(0).await;
    cluster.wait_ready().await;
    let mut client = cluster.connect(0, &token).await;
    assert_eq!(read(&mut client, RESULTS, 0).await, results);
    cluster.shutdown().await;
}
