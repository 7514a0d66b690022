//! Streams of numbered chunks, and how readers are notified of gaps.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::time::Duration;

use arqon_sdk::{Client, From, Options, StreamItem, StreamOptions, StreamReaderOptions, TopicOptions, wire::ErrorCode};
use arqon_test_cluster::{Cluster, until};

const TOPIC: &str = "lab.streams";

async fn client(cluster: &Cluster) -> Client {
    let servers: Vec<String> = cluster.addresses.iter().map(|node| node.client.to_string()).collect();
    Client::connect(Options::new(servers, cluster.admin())).await.unwrap()
}

fn sound() -> StreamOptions {
    let headers = vec![("sample-rate".to_owned(), "48000".to_owned())];
    StreamOptions { schema: "lab.audio.v1".to_owned(), headers }
}

/// Reads a stream up to its current end, as one short string per item.
async fn read_items(client: &Client, stream: Option<&str>, from: From) -> Vec<String> {
    let options = StreamReaderOptions { stream: stream.map(ToOwned::to_owned), from, stop_at_end: true };
    let mut reader = client.stream_reader(TOPIC, options).await.unwrap();
    let mut out = Vec::new();
    while let Some(item) = reader.next().await.unwrap() {
        out.push(match item {
            StreamItem::Start { schema, headers, .. } => format!("{schema} at {}", headers["sample-rate"]),
            StreamItem::Chunk { number, payload, .. } => format!("{number}:{}", String::from_utf8_lossy(&payload[..1])),
            StreamItem::Gap { from, to, .. } => format!("lost {from}..{to}"),
            StreamItem::End { count, error, .. } => format!("end {count} {error:?}"),
            other => panic!("{other:?}"),
        });
    }
    out
}

/// The leader stops during a recording. Then the writer is presumed dead and a new one resumes the stream, which fences
/// the old one.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_survives_a_leader_change_and_a_writer_restart() {
    let mut cluster = Cluster::start(3).await;
    let recorder = client(&cluster).await;
    recorder.create_topic(TOPIC, TopicOptions { partitions: 3, ..Default::default() }).await.unwrap();
    let mut first = recorder.begin_stream(TOPIC, "microphone-1", sound()).await.unwrap();
    let mut other = recorder.begin_stream(TOPIC, "microphone-2", sound()).await.unwrap();
    other.write("x").await.unwrap();
    for number in 0..100 {
        assert_eq!(first.write("a").await.unwrap(), number);
        if number == 50 {
            let partition = arqon_sdk::wire::Partitioner::Murmur2.partition_of(b"microphone-1", 3);
            let leader = cluster.leader_of(0, TOPIC, partition as usize).await;
            cluster.stop(leader).await;
            cluster.restart(leader).await;
        }
    }
    first.flush().await.unwrap();

    let again = client(&cluster).await;
    // A writer that dies before its first chunk does not change the count.
    drop(again.resume_stream(TOPIC, "microphone-1", sound()).await.unwrap());
    let mut second = again.resume_stream(TOPIC, "microphone-1", sound()).await.unwrap();
    assert_eq!(second.next_number(), 100);
    second.write("b").await.unwrap();
    second.flush().await.unwrap();
    // The first writer is still alive, and is fenced.
    first.write("a").await.unwrap();
    assert_eq!(first.flush().await.unwrap_err().code(), Some(ErrorCode::ProducerFenced));
    assert_eq!(first.write("a").await.unwrap_err().code(), Some(ErrorCode::ProducerFenced));
    second.skip_to(110).unwrap();
    assert!(second.skip_to(5).is_err());
    second.write("c").await.unwrap();
    second.abort("the microphone fell").await.unwrap();
    assert!(second.write("c").await.is_err());

    let mut expected = vec!["lab.audio.v1 at 48000".to_owned()];
    expected.extend((0..100).map(|number| format!("{number}:a")));
    expected.extend(["100:b", "lost 101..110", "110:c", "end 111 Some(\"the microphone fell\")"].map(str::to_owned));
    assert_eq!(read_items(&again, Some("microphone-1"), From::Earliest).await, expected);
    assert_eq!(read_items(&again, Some("microphone-2"), From::Earliest).await, ["lab.audio.v1 at 48000", "0:x"]);
    assert_eq!(read_items(&again, None, From::Earliest).await.len(), expected.len() + 2);

    let error = again.resume_stream(TOPIC, "microphone-1", sound()).await.unwrap_err().to_string();
    assert!(error.contains("has ended"), "{error}");
    let error = again.resume_stream(TOPIC, "microphone-3", sound()).await.unwrap_err().to_string();
    assert!(error.contains("begin_stream"), "{error}");

    again.begin_stream(TOPIC, "microphone-1", sound()).await.unwrap().end().await.unwrap();
    let newest = read_items(&again, Some("microphone-1"), From::Earliest).await;
    assert_eq!(newest, ["lab.audio.v1 at 48000", "end 0 None"]);
    assert_eq!(read_items(&again, Some("microphone-1"), From::Time(0)).await, expected);
    cluster.shutdown().await;
}

/// The cluster is down until a chunk times out, and comes back before later chunks do.
#[tokio::test(flavor = "multi_thread")]
async fn no_chunks_are_written_after_one_times_out() {
    let mut cluster = Cluster::start(1).await;
    let servers = [cluster.addresses[0].client.to_string()];
    let request_timeout = Duration::from_secs(3);
    let backoff_max = Duration::from_millis(50);
    let impatient = Options { request_timeout, backoff_max, ..Options::new(servers, cluster.admin()) };
    let impatient = Client::connect(impatient).await.unwrap();
    impatient.create_topic(TOPIC, TopicOptions::default()).await.unwrap();
    let mut writer = impatient.begin_stream(TOPIC, "microphone-1", sound()).await.unwrap();
    writer.write("a").await.unwrap();
    writer.flush().await.unwrap();
    cluster.stop(0).await;
    // At the pace of a microphone.
    while writer.write("a").await.is_ok() {
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    cluster.restart(0).await;
    // By the time this returns, any chunk that can still be written has been.
    impatient.create_topic("later.streams", TopicOptions::default()).await.unwrap();
    let patient = client(&cluster).await;
    let mut writer = patient.resume_stream(TOPIC, "microphone-1", sound()).await.unwrap();
    writer.write("b").await.unwrap();
    writer.end().await.unwrap();
    let items = read_items(&patient, Some("microphone-1"), From::Earliest).await;
    assert!(!items.iter().any(|item| item.starts_with("lost")), "{items:?}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_reader_gets_a_gap_for_chunks_dropped_by_retention() {
    let cluster = Cluster::start(1).await;
    let client = client(&cluster).await;
    let small = TopicOptions { retention: None, retention_size: Some(1 << 20), ..Default::default() };
    client.create_topic(TOPIC, small).await.unwrap();
    let mut writer = client.begin_stream(TOPIC, "camera", sound()).await.unwrap();
    for _ in 0..16 {
        writer.write(vec![b'a'; 500_000]).await.unwrap();
        // A batch of several chunks would not fit into the first segment, which is the only one that is dropped.
        writer.flush().await.unwrap();
    }
    until("the first chunks are gone", async || client.list_offsets(TOPIC, 0, From::Earliest).await.unwrap() > 0).await;
    // A reader that has seen the first event finds the following ones dropped.
    let items = read_items(&client, Some("camera"), From::Offset(0)).await;
    assert_eq!(items[0], "lab.audio.v1 at 48000");
    let lost: u64 = items[1].strip_prefix("lost 0..").unwrap().parse().unwrap();
    assert!(items[2..].iter().eq(&(lost..16).map(|number| format!("{number}:a")).collect::<Vec<_>>()), "{items:?}");
    let error = writer.write(vec![0; 2 << 20]).await.unwrap_err().to_string();
    assert!(error.starts_with("payload has"), "{error}");
    writer.end().await.unwrap();
    cluster.shutdown().await;
}
