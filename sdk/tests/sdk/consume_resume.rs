//! Consumers across topic changes: re-creation, added partitions, and resuming from a saved position.

use std::{collections::BTreeMap, time::Duration};

use arqon_sdk::{Client, Consumer, ConsumerOptions, Error, From, NewEvent, Options, Position, ProducerOptions};
use arqon_test_support::fake::Bus;

async fn client(bus: &Bus) -> Client {
    let mut options = Options::new(bus.servers(), "token");
    options.backoff_min = Duration::from_millis(1);
    options.backoff_max = Duration::from_millis(20);
    Client::connect(options).await.unwrap()
}

/// Publishes them one by one, each to the partition of its key.
async fn publish(client: &Client, key: &str, payloads: impl IntoIterator<Item = u32>) {
    // Refresh the metadata, so that the new producer knows all partitions.
    client.describe_topic("t").await.unwrap();
    let producer = client.producer("t", ProducerOptions::default()).await.unwrap();
    for payload in payloads {
        producer.publish(NewEvent::new(payload.to_string()).key(key.to_owned())).await.unwrap();
    }
    producer.close().await.unwrap();
}

async fn next(consumer: &mut Consumer) -> u32 {
    let event = consumer.next().await.unwrap().unwrap();
    std::str::from_utf8(&event.payload).unwrap().parse().unwrap()
}

async fn rest(consumer: &mut Consumer) -> Vec<u32> {
    let mut payloads = Vec::new();
    while let Some(event) = consumer.next().await.unwrap() {
        payloads.push(std::str::from_utf8(&event.payload).unwrap().parse().unwrap());
    }
    payloads
}

/// Uses a short long poll, so that changes are noticed quickly.
fn options(from: From) -> ConsumerOptions {
    ConsumerOptions { from, wait: Duration::from_millis(20), ..Default::default() }
}

fn to_the_end() -> ConsumerOptions {
    ConsumerOptions { stop_at_end: true, ..Default::default() }
}

fn assert_recreated(error: &Error) {
    assert_eq!(error.code_name(), "TOPIC_RECREATED", "{error}");
    assert!(!error.is_transient() && error.to_string().contains("\"t\""), "{error}");
}

/// A consumer has read 5 events when the topic is deleted and re-created. The new topic has 20 events by the time of
/// the next fetch.
#[tokio::test]
async fn recreated_topic_fails_the_consumer() {
    let bus = Bus::start(1).await;
    bus.state().create("t", 1);
    let client = client(&bus).await;
    publish(&client, "k", 0..5).await;
    let mut consumer = client.consumer("t", options(From::Earliest)).await.unwrap();
    for number in 0..5 {
        assert_eq!(next(&mut consumer).await, number);
    }
    bus.state().create("t", 1);
    publish(&client, "k", 100..120).await;
    for _ in 0..2 {
        assert_recreated(&consumer.next().await.unwrap_err());
    }
    assert_recreated(&client.consumer_from(consumer.position(), to_the_end()).await.unwrap_err());
    // A new consumer of the same client reads the new topic.
    let mut fresh = client.consumer("t", to_the_end()).await.unwrap();
    assert_eq!(rest(&mut fresh).await, (100..120).collect::<Vec<_>>());
}

#[tokio::test]
async fn recovered_partition_invalidates_a_position() {
    let bus = Bus::start(1).await;
    bus.state().create("t", 2);
    let client = client(&bus).await;
    let consumer = client.consumer("t", options(From::Earliest)).await.unwrap();
    bus.state().partition("t", 1).recoveries += 1;
    let mut resumed = client.consumer_from(consumer.position(), options(From::Earliest)).await.unwrap();
    assert_recreated(&resumed.next().await.unwrap_err());
    client.consumer("t", to_the_end()).await.unwrap();
}

/// A nightly job reads the new events of a topic that occasionally gains partitions.
#[tokio::test]
async fn saved_position_resumes_all_partitions() {
    let bus = Bus::start(2).await;
    bus.state().create("t", 3);
    let client = client(&bus).await;
    let mut stored: Option<String> = None;
    let mut seen = Vec::new();
    for night in 0..4 {
        for key in 0..20 {
            publish(&client, &format!("key {key}"), [night * 100 + key]).await;
        }
        let mut consumer = match &stored {
            Some(text) => {
                let position: Position = text.parse().unwrap();
                client.consumer_from(&position, to_the_end()).await.unwrap()
            }
            None => client.consumer("t", to_the_end()).await.unwrap(),
        };
        // A consumer that is interrupted resumes after its last event.
        for _ in 0..7 {
            seen.push(next(&mut consumer).await);
        }
        let position = consumer.position().clone();
        drop(consumer);
        let mut consumer = client.consumer_from(&position, to_the_end()).await.unwrap();
        seen.extend(rest(&mut consumer).await);
        stored = Some(consumer.position().to_string());
        if night == 1 {
            bus.state().grow("t", 5);
        }
    }
    seen.sort_unstable();
    let all: Vec<u32> = (0..4).flat_map(|night| (0..20).map(move |key| night * 100 + key)).collect();
    assert_eq!(seen, all);
}

/// The position was saved before the cluster was upgraded to a version that reports topic ids.
#[tokio::test]
async fn position_without_a_topic_id_adopts_the_current_one() {
    let bus = Bus::start(1).await;
    bus.state().create("t", 1);
    bus.state().partition("t", 0).recoveries = 1;
    let client = client(&bus).await;
    publish(&client, "k", 0..5).await;
    let stored: Position = "v1:t::3".parse().unwrap();
    let mut consumer = client.consumer_from(&stored, to_the_end()).await.unwrap();
    assert_eq!(rest(&mut consumer).await, [3, 4]);
    bus.state().create("t", 1);
    assert_recreated(&client.consumer_from(consumer.position(), to_the_end()).await.unwrap_err());
}

#[tokio::test]
async fn initial_position_is_the_start_offset() {
    let bus = Bus::start(1).await;
    bus.state().create("t", 2);
    let client = client(&bus).await;
    publish(&client, "k", 0..5).await;
    let latest = client.consumer("t", options(From::Latest)).await.unwrap();
    publish(&client, "k", 5..9).await;
    let mut resumed = client.consumer_from(latest.position(), to_the_end()).await.unwrap();
    assert_eq!(rest(&mut resumed).await, [5, 6, 7, 8]);
    // A position that covers only some partitions resumes the others from the beginning.
    let partition = arqon_sdk::partition_of(b"k", 2);
    let some = ConsumerOptions { partitions: Some(vec![1 - partition]), ..options(From::Latest) };
    let position = client.consumer("t", some).await.unwrap().position().clone();
    assert_eq!((position.offset(1 - partition), position.offset(partition)), (Some(0), None));
    let mut resumed = client.consumer_from(&position, to_the_end()).await.unwrap();
    assert_eq!(rest(&mut resumed).await.len(), 9);
}

/// A topic gains partitions while it is read, so most keys move. Although partitions are read at different speeds, each
/// key stays in order, both for a live consumer and for those that start later.
#[tokio::test]
async fn added_partitions_are_read_and_every_key_stays_in_order() {
    let bus = Bus::start(3).await;
    bus.state().create("t", 1);
    let client = client(&bus).await;
    let mut live = client.consumer("t", options(From::Earliest)).await.unwrap();
    let keys = ["a", "b", "c", "d", "e", "f", "g", "h"];
    for (round, partition_count) in (0..).zip([1, 2, 5, 7]) {
        if round > 0 {
            bus.state().grow("t", partition_count);
        }
        for key in keys {
            publish(&client, key, round * 10..round * 10 + 10).await;
        }
    }
    let count = keys.len() * 40;
    // Small fetches let one partition get far ahead of another unless ordering holds it back.
    let small = ConsumerOptions { bytes_max: 1, ..options(From::Earliest) };
    let mut later = client.consumer("t", small.clone()).await.unwrap();
    let mut ends = client.consumer("t", ConsumerOptions { stop_at_end: true, ..small }).await.unwrap();
    for consumer in [&mut live, &mut later, &mut ends] {
        let mut seen: BTreeMap<Vec<u8>, Vec<u32>> = BTreeMap::new();
        for _ in 0..count {
            let event = consumer.next().await.unwrap().unwrap();
            let number = std::str::from_utf8(&event.payload).unwrap().parse().unwrap();
            seen.entry(event.key.to_vec()).or_default().push(number);
        }
        assert_eq!(seen.len(), keys.len());
        seen.values().for_each(|numbers| assert_eq!(*numbers, (0..40).collect::<Vec<_>>()));
    }
    assert_eq!(ends.next().await.unwrap(), None);
}

/// No partition reports a new layout, so the consumer has to poll the topic metadata.
#[tokio::test]
async fn added_partitions_are_discovered_without_layouts() {
    let bus = Bus::start(1).await;
    bus.state().create("t", 1);
    let client = client(&bus).await;
    let mut consumer = client.consumer("t", options(From::Latest)).await.unwrap();
    {
        let mut state = bus.state();
        let topic = state.topic("t");
        topic.partitions.push(Default::default());
        topic.leaders.push(0);
    }
    let key =
        (0..).map(|number| number.to_string()).find(|key| arqon_sdk::partition_of(key.as_bytes(), 2) == 1).unwrap();
    publish(&client, &key, 0..3).await;
    for number in 0..3 {
        assert_eq!(next(&mut consumer).await, number);
    }
}
