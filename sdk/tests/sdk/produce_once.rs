//! Each event is written once and gets the right receipt, across restarts, application retries and added partitions.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex},
    time::Duration,
};

use arqon_sdk::{
    Client, Delivery, Error, NewEvent, Options, Producer, ProducerOptions, Receipt, partition_of, wire::ErrorCode,
};
use arqon_test_support::fake::{Bus, Fault, Kind, refuse};
use bytes::Bytes;
use tokio::task::JoinSet;

const ID: [u8; 16] = [7; 16];

async fn bus(partition_count: usize) -> (Bus, Client) {
    let bus = Bus::start(1).await;
    bus.state().create("t", partition_count);
    let client = connect(&bus, Duration::from_secs(30)).await;
    (bus, client)
}

async fn connect(bus: &Bus, request_timeout: Duration) -> Client {
    let mut options = Options::new(bus.servers(), "token");
    options.backoff_min = Duration::from_millis(1);
    options.backoff_max = Duration::from_millis(20);
    options.request_timeout = request_timeout;
    options.attempt_timeout = request_timeout / 2;
    Client::connect(options).await.unwrap()
}

fn with_id() -> ProducerOptions {
    ProducerOptions { producer_id: Some(ID), ..Default::default() }
}

fn at(bus: &Bus, receipt: &Receipt) -> Bytes {
    bus.state().payloads("t", receipt.partition)[receipt.offset as usize].clone()
}

/// Retries transient errors, as an application would. Returns the receipt and the number of failures.
async fn publish_until_written(producer: &Producer, event: &NewEvent) -> (Receipt, u32) {
    let mut failure_count = 0;
    loop {
        match producer.publish(event.clone()).await {
            Ok(receipt) => return (receipt, failure_count),
            Err(error) if error.is_transient() => failure_count += 1,
            Err(error) => panic!("{error}"),
        }
    }
}

/// The service restarts its sequence numbers, and then a leader freezes.
#[tokio::test]
async fn restarted_producer_with_a_fixed_id_gets_correct_receipts() {
    let (bus, client) = bus(1).await;
    for run in 0..4 {
        let producer = client.producer("t", with_id()).await.unwrap();
        bus.faults(
            Kind::Produce,
            [Some(Fault::Lost), Some(Fault::AppliedThenLost), None, Some(Fault::AppliedThenLost)],
        );
        for number in 0..3 {
            let payload = format!("life {run}, event {number}");
            let receipt = producer.publish(NewEvent::new(payload.clone())).await.unwrap();
            assert_eq!(at(&bus, &receipt), payload);
        }
    }
    assert_eq!(bus.state().payloads("t", 0).len(), 12);
}

#[tokio::test]
async fn concurrent_producers_with_one_id_write_each_event_once() {
    let (bus, client) = bus(1).await;
    let mut copies = JoinSet::new();
    // The first producer generates the id.
    let first = client.producer("t", ProducerOptions::default()).await.unwrap();
    let with_its_id = ProducerOptions { producer_id: Some(first.producer_id()), ..Default::default() };
    let second = client.producer("t", with_its_id).await.unwrap();
    for (copy, producer) in [first, second].into_iter().enumerate() {
        copies.spawn(async move {
            let mut receipts = Vec::new();
            for number in 0..100 {
                let payload = format!("copy {copy}, event {number}");
                receipts.push((producer.publish(NewEvent::new(payload.clone())).await.unwrap(), payload));
            }
            receipts
        });
    }
    for (receipt, payload) in copies.join_all().await.into_iter().flatten() {
        assert_eq!(at(&bus, &receipt), payload);
    }
    assert_eq!(bus.state().payloads("t", 0).len(), 200);
}

/// A response is lost, and another instance writes before the connection closes and the batch is resent.
#[tokio::test]
async fn unknown_outcome_is_resolved_after_another_producer_takes_over() {
    for fault in [Fault::NoResponse, Fault::Ignored] {
        let (mut bus, client) = bus(1).await;
        let first = client.producer("t", with_id()).await.unwrap();
        first.publish(NewEvent::new("a")).await.unwrap();
        bus.faults(Kind::Produce, [Some(fault)]);
        let unanswered = first.send(NewEvent::new("b")).await.unwrap();
        let second = client.producer("t", with_id()).await.unwrap();
        let other = second.publish(NewEvent::new("other")).await.unwrap();
        bus.kill(0).await;
        bus.restart(0).await;
        let receipt = unanswered.await.unwrap();
        assert_eq!((at(&bus, &receipt), at(&bus, &other)), ("b".into(), "other".into()));
        assert_eq!(bus.state().payloads("t", 0).len(), 3);
    }
}

/// The application retries whenever `is_transient` says so.
#[tokio::test]
async fn retry_after_an_unknown_outcome_writes_once() {
    let bus = Bus::start(1).await;
    bus.state().create("t", 3);
    let client = connect(&bus, Duration::from_secs(1)).await;
    let producer = client.producer("t", ProducerOptions::default()).await.unwrap();
    for (number, event) in
        [NewEvent::new("0"), NewEvent::new("1").id([1; 16]), NewEvent::new("2").key("k")].into_iter().enumerate()
    {
        // The event is written immediately, but no response arrives within the request timeout.
        bus.faults(Kind::Produce, std::iter::repeat_n(Some(Fault::NoResponse), 3));
        let (receipt, failure_count) = publish_until_written(&producer, &event).await;
        assert_eq!(at(&bus, &receipt), event.payload);
        assert!(failure_count > 0, "the faults ended before the request timed out");
        let written: usize = (0..3).map(|partition| bus.state().payloads("t", partition).len()).sum();
        assert_eq!(written, number + 1);
    }
    // A later identical event is a new event, unless it has the same id.
    producer.publish(NewEvent::new("0")).await.unwrap();
    producer.publish(NewEvent::new("other").id([1; 16])).await.unwrap();
    let written: usize = (0..3).map(|partition| bus.state().payloads("t", partition).len()).sum();
    assert_eq!(written, 4);
}

#[tokio::test]
async fn retry_resolves_a_rejection_after_a_lost_response() {
    let (bus, client) = bus(1).await;
    let producer = client.producer("t", ProducerOptions::default()).await.unwrap();
    bus.faults(Kind::Produce, [Some(Fault::AppliedThenLost), refuse(ErrorCode::PolicyBlocked)]);
    let (receipt, failure_count) = publish_until_written(&producer, &NewEvent::new("x")).await;
    assert_eq!((receipt.offset, failure_count), (0, 1));
    assert_eq!(producer.publish(NewEvent::new("y")).await.unwrap().offset, 1);
    assert_eq!(bus.state().payloads("t", 0), ["x", "y"]);
}

#[tokio::test]
async fn events_with_one_id_are_written_once_unless_the_first_was_rejected() {
    let (bus, client) = bus(3).await;
    let producer = client.producer("t", ProducerOptions::default()).await.unwrap();
    let mut deliveries = Vec::new();
    for _ in 0..5 {
        deliveries.push(producer.send(NewEvent::new("x").id(ID)).await.unwrap());
        // Advance the round-robin partition.
        producer.publish(NewEvent::new("between")).await.unwrap();
    }
    let mut receipts = Vec::new();
    for delivery in deliveries {
        receipts.push(delivery.await.unwrap());
    }
    assert!(receipts.iter().all(|receipt| *receipt == receipts[0]), "{receipts:?}");
    assert_eq!(at(&bus, &receipts[0]), "x");

    let rejected = producer.publish(NewEvent::new("poison").id([8; 16])).await.unwrap_err();
    assert_eq!(rejected.code(), Some(ErrorCode::PolicyBlocked));
    let receipt = producer.publish(NewEvent::new("good").id([8; 16])).await.unwrap();
    assert_eq!(at(&bus, &receipt), "good");
}

#[tokio::test]
async fn events_of_a_key_stay_in_order_when_partitions_are_added() {
    let (bus, client) = bus(2).await;
    let producer = client.producer("t", ProducerOptions { batch_size: 200, ..Default::default() }).await.unwrap();
    let keys: Vec<String> = (0..20).map(|key| format!("key-{key}")).collect();
    let (mut deliveries, mut receipts): (VecDeque<(NewEvent, Delivery)>, Vec<_>) = Default::default();
    for number in 0..300 {
        if let Some(partition_count) =
            [(100, 5), (200, 7)].into_iter().find_map(|(at, to)| (at == number).then_some(to))
        {
            // Some events are written, and others are still in flight.
            for (event, delivery) in deliveries.drain(..1_000) {
                receipts.push((event, delivery.await.unwrap()));
            }
            bus.state().grow("t", partition_count);
        }
        if number % 50 == 10 {
            bus.faults(Kind::Produce, [Some(Fault::Lost), None, Some(Fault::AppliedThenLost)]);
        }
        for key in &keys {
            let event = NewEvent::new(format!("{key} {number}")).key(key.clone());
            deliveries.push_back((event.clone(), producer.send(event).await.unwrap()));
        }
    }
    for (event, delivery) in deliveries {
        receipts.push((event, delivery.await.unwrap()));
    }
    let written: Vec<_> = (0..7).map(|partition| bus.state().payloads("t", partition)).collect();
    for (event, receipt) in receipts {
        assert_eq!(written[receipt.partition as usize][receipt.offset as usize], event.payload);
    }
    assert_eq!(written.iter().map(Vec::len).sum::<usize>(), 300 * keys.len());
    let mut numbers: BTreeMap<String, Vec<u32>> = BTreeMap::new();
    // Visit each key's partitions in the order in which it was mapped to them.
    for key in &keys {
        let mut partitions: Vec<u32> = [2, 5, 7].iter().map(|count| partition_of(key.as_bytes(), *count)).collect();
        partitions.dedup();
        if partitions.len() == 3 && partitions[0] == partitions[2] {
            // The key returned to its first partition, so its order cannot be reconstructed from the logs.
            continue;
        }
        for partition in partitions {
            let texts = written[partition as usize].iter().map(|payload| String::from_utf8(payload.to_vec()).unwrap());
            let own = texts.filter_map(|text| text.strip_prefix(&format!("{key} "))?.parse::<u32>().ok());
            numbers.entry(key.clone()).or_default().extend(own);
        }
    }
    assert!(numbers.len() > 10, "most keys can be checked");
    for (key, numbers) in numbers {
        assert_eq!(numbers, (0..300).collect::<Vec<_>>(), "{key}");
    }
    let newest = producer.publish(NewEvent::new("last").key("key-3")).await.unwrap();
    assert_eq!(newest.partition, partition_of(b"key-3", 7));
}

#[tokio::test]
async fn flush_and_close_report_the_failures_that_no_sender_has_read() {
    let (bus, client) = bus(1).await;
    let producer = client.producer("t", ProducerOptions::default()).await.unwrap();
    let refuse_next = || bus.faults(Kind::Produce, [refuse(ErrorCode::ValidationError)]);
    refuse_next();
    producer.publish(NewEvent::new("read")).await.unwrap_err();
    producer.flush().await.unwrap();

    refuse_next();
    let unread = producer.send(NewEvent::new("unread")).await.unwrap();
    let error = producer.flush().await.unwrap_err();
    assert!(error.to_string().contains("1 events that were sent to t were refused"), "{error}");
    producer.flush().await.unwrap();
    unread.await.unwrap_err();

    refuse_next();
    drop(producer.send(NewEvent::new("dropped")).await.unwrap());
    assert_eq!(producer.close().await.unwrap_err().code(), Some(ErrorCode::ValidationError));
}

#[tokio::test]
async fn close_within_returns_the_unconfirmed_count() {
    let (bus, client) = bus(1).await;
    let producer = client.producer("t", ProducerOptions::default()).await.unwrap();
    producer.publish(NewEvent::new("written")).await.unwrap();
    bus.faults(Kind::Produce, std::iter::repeat_n(Some(Fault::NoResponse), 1_000));
    let mut deliveries = Vec::new();
    for _ in 0..30 {
        deliveries.push(producer.send(NewEvent::new("x")).await.unwrap());
    }
    assert_eq!(producer.close_within(Duration::from_millis(50)).await, 30);
    assert!(matches!(producer.publish(NewEvent::new("late")).await, Err(Error::Closed)));

    let producer = client.producer("t", ProducerOptions { partition: Some(0), ..Default::default() }).await.unwrap();
    assert_eq!(producer.close_within(Duration::from_secs(30)).await, 0);
}

#[test]
fn events_lost_at_shutdown_are_counted_in_a_warning() {
    let log = Log::default();
    tracing::subscriber::with_default(log.clone(), || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let (bus, client) = bus(2).await;
            bus.faults(Kind::Produce, std::iter::repeat_n(Some(Fault::NoResponse), 1_000));
            let producer = client.producer("t", ProducerOptions::default()).await.unwrap();
            for number in 0..100 {
                drop(producer.send(NewEvent::new("x").key(number.to_string())).await.unwrap());
            }
        });
    });
    let lines = log.0.lock().unwrap().clone();
    let lost: Vec<_> = lines.iter().filter(|line| line.contains("before they were written")).collect();
    assert!(lost.len() == 1 && lost[0].contains("count=100"), "{lines:?}");
}

/// The warnings of this thread.
#[derive(Clone, Default)]
struct Log(Arc<Mutex<Vec<String>>>);

impl tracing::Subscriber for Log {
    fn enabled(&self, metadata: &tracing::Metadata<'_>) -> bool {
        *metadata.level() <= tracing::Level::WARN
    }
    fn new_span(&self, _: &tracing::span::Attributes<'_>) -> tracing::span::Id {
        tracing::span::Id::from_u64(1)
    }
    fn record(&self, _: &tracing::span::Id, _: &tracing::span::Record<'_>) {}
    fn record_follows_from(&self, _: &tracing::span::Id, _: &tracing::span::Id) {}
    fn event(&self, event: &tracing::Event<'_>) {
        struct Line(String);
        impl tracing::field::Visit for Line {
            fn record_debug(&mut self, field: &tracing::field::Field, value: &dyn std::fmt::Debug) {
                self.0 += &format!("{field}={value:?} ");
            }
        }
        let mut line = Line(String::new());
        event.record(&mut line);
        self.0.lock().unwrap().push(line.0);
    }
    fn enter(&self, _: &tracing::span::Id) {}
    fn exit(&self, _: &tracing::span::Id) {}
}

#[tokio::test]
async fn events_behind_an_unknown_outcome_time_out_for_the_whole_outage() {
    let bus = Bus::start(1).await;
    bus.state().create("t", 1);
    let client = connect(&bus, Duration::from_secs(2)).await;
    let producer = client.producer("t", ProducerOptions { in_flight_max: 1, ..Default::default() }).await.unwrap();
    let outage = std::iter::repeat_n(refuse(ErrorCode::Overloaded), 10_000);
    bus.faults(Kind::Produce, std::iter::once(Some(Fault::AppliedThenLost)).chain(outage));
    assert_eq!(producer.publish(NewEvent::new("first")).await.unwrap_err().code_name(), "UNKNOWN_OUTCOME");
    for payload in ["second", "third", "fourth"] {
        let error = producer.publish(NewEvent::new(payload)).await.unwrap_err();
        assert!(matches!(error, Error::TimedOut { .. }), "{error}");
    }
    assert_eq!(bus.state().payloads("t", 0), ["first"]);
}
