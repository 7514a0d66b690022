//! A consumer delivers every event once and in order, or fails with an error that says what is missing.

use std::time::Duration;

use arqon_proto::Offset;
use arqon_sdk::{Client, ConsumerOptions, Error, From, NewEvent, Options, ProducerOptions, wire::ErrorCode};
use arqon_test_support::fake::{Bus, Fault, Kind, refuse};

async fn bus_with(events: u32, node_count: usize) -> (Bus, Client) {
    let bus = Bus::start(node_count).await;
    bus.state().create("t", 1);
    let mut options = Options::new(bus.servers(), "token");
    options.backoff_min = Duration::from_millis(1);
    options.backoff_max = Duration::from_millis(20);
    let client = Client::connect(options).await.unwrap();
    let producer = client.producer("t", ProducerOptions { batch_size: 200, ..Default::default() }).await.unwrap();
    for number in 0..events {
        drop(producer.send(NewEvent::new(number.to_string())).await.unwrap());
    }
    producer.close().await.unwrap();
    (bus, client)
}

async fn read_all(client: &Client, options: ConsumerOptions) -> Result<Vec<u64>, Error> {
    let options = ConsumerOptions { stop_at_end: true, bytes_max: 1_000, ..options };
    let mut consumer = client.consumer("t", options).await?;
    let mut offsets = Vec::new();
    while let Some(event) = consumer.next().await? {
        assert_eq!(event.payload, event.offset.to_string());
        offsets.push(event.offset);
    }
    Ok(offsets)
}

#[tokio::test]
async fn consumer_reads_from_the_start_position_to_the_end() {
    let (_bus, client) = bus_with(100, 1).await;
    let start = async |from| read_all(&client, ConsumerOptions { from, ..Default::default() }).await.unwrap();
    assert_eq!(start(From::Earliest).await, (0..100).collect::<Vec<_>>());
    assert_eq!(start(From::Offset(37)).await, (37..100).collect::<Vec<_>>());
    assert_eq!(start(From::Latest).await, Vec::<u64>::new());
    let by_time = start(From::Time(1_050)).await;
    assert!(by_time[0] >= 50 && by_time.last() == Some(&99), "{by_time:?}");
}

#[tokio::test]
async fn lost_connections_and_new_leaders_neither_skip_nor_repeat() {
    let (bus, client) = bus_with(300, 3).await;
    bus.faults(
        Kind::Fetch,
        [
            None,
            Some(Fault::Lost),
            Some(Fault::AppliedThenLost),
            None,
            refuse(ErrorCode::NotLeader),
            refuse(ErrorCode::Overloaded),
            Some(Fault::Garbage(b"\xff\xff\xff\xff\xff\xff\xff\xff")),
            Some(Fault::Garbage(b"\x08\x00\x00\x00\x04\x00\x00\x00junk")),
        ],
    );
    assert_eq!(read_all(&client, ConsumerOptions::default()).await.unwrap(), (0..300).collect::<Vec<_>>());
}

#[tokio::test]
async fn consumer_follows_the_tail() {
    let (_bus, client) = bus_with(1, 1).await;
    let mut consumer = client.consumer("t", ConsumerOptions::default()).await.unwrap();
    assert_eq!(consumer.next().await.unwrap().unwrap().offset, 0);
    let producer = client.producer("t", ProducerOptions::default()).await.unwrap();
    for offset in 1..5 {
        // A cancelled wait loses no event.
        assert!(tokio::time::timeout(Duration::from_millis(1), consumer.next()).await.is_err());
        producer.publish(NewEvent::new("x")).await.unwrap();
        assert_eq!(consumer.next().await.unwrap().unwrap().offset, offset);
    }
}

#[tokio::test]
async fn each_replica_can_be_read_by_its_node() {
    let (bus, client) = bus_with(20, 3).await;
    for node in 1..=3 {
        let options = ConsumerOptions { any_replica_of: Some(node), ..Default::default() };
        assert_eq!(read_all(&client, options).await.unwrap().len(), 20);
    }
    let options = ConsumerOptions { any_replica_of: Some(9), ..Default::default() };
    let error = read_all(&client, options.clone()).await.unwrap_err().to_string();
    assert_eq!(error, "any_replica_of 9 has no replica of t/0");
    let shield = Options::new([format!("ws://{}", bus.address(0))], "token");
    let error = read_all(&Client::connect(shield).await.unwrap(), options).await.unwrap_err().to_string();
    assert!(error.starts_with("any_replica_of needs TCP"), "{error}");
}

#[tokio::test]
async fn offset_gap_is_a_fatal_error() {
    let (bus, client) = bus_with(50, 1).await;
    let missing = {
        let mut state = bus.state();
        let batch = state.partition("t", 0).batches.remove(2);
        (batch.header.base_offset, batch.header.next_offset())
    };
    let options = ConsumerOptions { stop_at_end: true, ..Default::default() };
    let mut consumer = client.consumer("t", options).await.unwrap();
    for _ in 0..2 {
        let error = loop {
            match consumer.next().await {
                Ok(event) => assert!(event.is_some(), "reached the end without an error"),
                Err(error) => break error,
            }
        };
        let Error::Gap { expected, found, .. } = error else { panic!("{error}") };
        assert_eq!((Offset(expected), Offset(found)), missing);
    }
}

/// Strict retention moves the log start every second.
#[tokio::test]
async fn a_new_consumer_follows_a_log_start_that_moves_before_its_first_fetch() {
    for from in [From::Earliest, From::Time(1)] {
        let (bus, client) = bus_with(50, 1).await;
        // On this single thread, the consumer cannot fetch before the next `await`.
        let mut consumer = client.consumer("t", ConsumerOptions { from, ..Default::default() }).await.unwrap();
        let position = consumer.position().clone();
        bus.state().partition("t", 0).log_start = 30;
        assert_eq!(consumer.next().await.unwrap().unwrap().offset, 30);

        let mut resumed = client.consumer_from(&position, ConsumerOptions::default()).await.unwrap();
        assert_eq!(resumed.next().await.unwrap_err().code_name(), "OFFSET_OUT_OF_RANGE");
    }
}

#[tokio::test]
async fn a_new_consumer_whose_events_all_expire_has_a_position_that_resumes() {
    let (bus, client) = bus_with(50, 1).await;
    let options = ConsumerOptions { stop_at_end: true, ..Default::default() };
    let mut consumer = client.consumer("t", options.clone()).await.unwrap();
    bus.state().partition("t", 0).log_start = 50;
    assert!(consumer.next().await.unwrap().is_none());

    let mut resumed = client.consumer_from(consumer.position(), options).await.unwrap();
    assert!(resumed.next().await.unwrap().is_none());
}

#[tokio::test]
async fn deleted_and_corrupt_records_are_reported() {
    let (bus, client) = bus_with(50, 1).await;
    bus.state().partition("t", 0).log_start = 30;
    let options = ConsumerOptions { from: From::Offset(3), ..Default::default() };
    let error = read_all(&client, options).await.unwrap_err();
    assert_eq!(error.code_name(), "OFFSET_OUT_OF_RANGE");
    let Error::Server { details, .. } = error else { panic!() };
    assert_eq!(details.log_start, 30);

    bus.state().partition("t", 0).log_start = 0;
    bus.state().partition("t", 0).batches[1].header.records_crc ^= 1;
    let error = read_all(&client, ConsumerOptions::default()).await.unwrap_err();
    assert_eq!(error.code_name(), "BAD_DATA", "{error}");
    assert!(error.to_string().contains("t/0") && error.to_string().contains("checksum"), "{error}");
}

/// All servers are down for longer than the request timeout. A consumer that tails the topic continues when they are
/// back; one with `stop_at_end` gets a transient error.
#[tokio::test]
async fn outage_is_retried_when_tailing_and_reported_with_stop_at_end() {
    let (mut bus, client) = bus_with(3_000, 1).await;
    // The short timeout reports the outage quickly. On a busy machine any request may exceed it, so opening is retried.
    let mut options = Options::new(bus.servers(), "token");
    options.request_timeout = Duration::from_millis(500);
    options.backoff_max = Duration::from_millis(10);
    let short_timeout = Client::connect(options).await.expect("the bus is running");
    let open = async |options: ConsumerOptions| loop {
        match short_timeout.consumer("t", options.clone()).await {
            Ok(consumer) => break consumer,
            Err(error) => assert!(error.is_transient(), "{error}"),
        }
    };
    let wait = Duration::from_millis(10);
    let mut follows = open(ConsumerOptions { from: From::Latest, wait, ..Default::default() }).await;
    let mut ends = open(ConsumerOptions { stop_at_end: true, bytes_max: 1, ..Default::default() }).await;
    bus.kill(0).await;
    let reported = async {
        loop {
            match ends.next().await {
                Ok(event) => assert!(event.is_some(), "reached the end before the last event"),
                Err(error) => break error,
            }
        }
    };
    let error = tokio::select! {
        event = follows.next() => panic!("{event:?}"),
        error = reported => error,
    };
    assert!(error.is_transient() && error.to_string().starts_with("fetch from t/0 timed out: "), "{error}");
    bus.restart(0).await;
    let producer = client.producer("t", ProducerOptions::default()).await.unwrap();
    producer.publish(NewEvent::new("back")).await.unwrap();
    assert_eq!(follows.next().await.unwrap().unwrap().payload, "back");
}
