//! Every acknowledged event is stored once and in order, whatever fails.

use std::{collections::HashMap, time::Duration};

use arqon_sdk::{
    Client, Compression, ConsumerOptions, Error, From, NewEvent, Options, ProducerOptions, wire::ErrorCode,
};
use arqon_test_support::fake::{Bus, Fault, Kind, error, refuse};
use bytes::Bytes;

fn options(servers: Vec<String>) -> Options {
    let mut options = Options::new(servers, "token");
    options.backoff_min = Duration::from_millis(1);
    options.backoff_max = Duration::from_millis(20);
    options
}

async fn bus(topic: &str, partition_count: usize, node_count: usize) -> (Bus, Client) {
    let bus = Bus::start(node_count).await;
    bus.state().create(topic, partition_count);
    let client = Client::connect(options(bus.servers())).await.unwrap();
    (bus, client)
}

/// Publishes numbered events to one partition and checks the offset in each receipt.
async fn publish_numbered(bus: &Bus, client: &Client, count: usize, batch_size: usize) {
    let options = ProducerOptions { batch_size, ..Default::default() };
    let producer = client.producer("t", options).await.unwrap();
    let mut deliveries = Vec::new();
    for number in 0..count {
        deliveries.push(producer.send(NewEvent::new(number.to_string())).await.unwrap());
    }
    for (number, delivery) in deliveries.into_iter().enumerate() {
        assert_eq!(delivery.await.unwrap().offset, number as u64);
    }
    let expected: Vec<String> = (0..count).map(|number| number.to_string()).collect();
    assert_eq!(bus.state().payloads("t", 0), expected);
}

#[tokio::test]
async fn events_round_trip_over_tcp_and_websocket() {
    let bus = Bus::start(3).await;
    bus.state().create("t", 4);
    let shield = vec![format!("ws://{}", bus.address(0))];
    for (round, servers) in [bus.servers(), shield].into_iter().enumerate() {
        let client = Client::connect(options(servers)).await.unwrap();
        let producer_options = ProducerOptions { compression: Compression::Lz4, ..Default::default() };
        let producer = client.producer("t", producer_options).await.unwrap();
        for number in 0..500u32 {
            let event = NewEvent::new(format!("{round} {number}")).key(format!("key-{}", number % 7)).header("n", "1");
            drop(producer.send(event).await.unwrap());
        }
        producer.close().await.unwrap();
        assert!(matches!(producer.publish(NewEvent::new("late")).await, Err(Error::Closed)));

        let stop = ConsumerOptions { stop_at_end: true, bytes_max: 2_000, ..Default::default() };
        let mut consumer = client.consumer("t", stop).await.unwrap();
        let mut by_key: HashMap<Vec<u8>, Vec<u32>> = HashMap::new();
        while let Some(event) = consumer.next().await.unwrap() {
            assert_eq!((&*event.tenant_id, event.headers["n"].as_str()), ("acme", "1"));
            assert_eq!(event.partition, arqon_sdk::partition_of(&event.key, 4));
            let text = String::from_utf8(event.payload.to_vec()).unwrap();
            let (in_round, number) = text.split_once(' ').unwrap();
            if in_round == round.to_string() {
                by_key.entry(event.key.to_vec()).or_default().push(number.parse().unwrap());
            }
        }
        assert_eq!(by_key.values().map(Vec::len).sum::<usize>(), 500);
        assert!(by_key.values().all(|numbers| numbers.is_sorted()), "the order of a key is kept");
    }
}

#[tokio::test]
async fn deliveries_resolve_in_any_order_after_the_producer_is_dropped() {
    let (bus, client) = bus("t", 1, 1).await;
    bus.faults(Kind::Produce, [None, Some(Fault::Lost)]);
    let options = ProducerOptions { buffer_size: 2 << 20, batch_size: 3_000, ..Default::default() };
    let producer = client.producer("t", options).await.unwrap();
    let mut deliveries = Vec::new();
    for number in 0..2_000u64 {
        deliveries.push((number, producer.send(NewEvent::new(number.to_string())).await.unwrap()));
    }
    drop(producer);
    let odd: Vec<_> = deliveries.extract_if(.., |(number, _)| *number % 2 == 1).collect();
    let odd = tokio::spawn(async move {
        for (number, delivery) in odd {
            assert_eq!(delivery.await.unwrap().offset, number);
        }
    });
    for (number, delivery) in deliveries.into_iter().rev() {
        assert_eq!(delivery.await.unwrap().offset, number);
    }
    odd.await.unwrap();

    let stop = ConsumerOptions { stop_at_end: true, ..Default::default() };
    let mut consumer = client.consumer("t", stop).await.unwrap();
    let mut ids = std::collections::HashSet::new();
    while let Some(event) = consumer.next().await.unwrap() {
        assert_eq!((event.id[6] >> 4, event.id[8] >> 6), (7, 0b10), "the generated id is a UUIDv7");
        ids.insert(event.id);
    }
    assert_eq!(ids.len(), 2_000);
}

#[tokio::test]
async fn full_buffer_applies_backpressure_without_losing_events() {
    let (bus, client) = bus("t", 2, 1).await;
    let options = ProducerOptions { buffer_size: 1_179_648, ..Default::default() };
    let producer = client.producer("t", options).await.unwrap();
    let mut senders = tokio::task::JoinSet::new();
    for _ in 0..8 {
        let producer = producer.clone();
        senders.spawn(async move {
            for _ in 0..20 {
                drop(producer.send(NewEvent::new(vec![b'x'; 200_000])).await.unwrap());
            }
        });
    }
    senders.join_all().await;
    producer.flush().await.unwrap();
    let written: usize = (0..2).map(|partition| bus.state().payloads("t", partition).len()).sum();
    assert_eq!(written, 160);
}

#[tokio::test]
async fn batch_with_a_lost_response_is_stored_once_with_correct_receipts() {
    let (bus, client) = bus("t", 1, 1).await;
    bus.faults(
        Kind::Produce,
        [None, Some(Fault::AppliedThenLost), Some(Fault::Lost), None, Some(Fault::AppliedThenLost)],
    );
    publish_numbered(&bus, &client, 200, 300).await;
}

#[tokio::test]
async fn pipelined_batches_keep_their_order_through_any_mix_of_failures() {
    let (bus, client) = bus("t", 1, 1).await;
    let mut choice = 12_345u32;
    let faults = (0..120).map(|_| {
        choice = choice.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        match (choice >> 16) % 8 {
            0 => Some(Fault::AppliedThenLost),
            1 => Some(Fault::Lost),
            2 => refuse(ErrorCode::Overloaded),
            3 => refuse(ErrorCode::NotLeader),
            4 => refuse(ErrorCode::UnknownOutcome),
            _ => None,
        }
    });
    bus.faults(Kind::Produce, faults);
    publish_numbered(&bus, &client, 2_000, 500).await;
}

#[tokio::test]
async fn new_leader_is_found_by_redirect_or_metadata() {
    for names_leader in [true, false] {
        let (bus, client) = bus("t", 1, 3).await;
        bus.state().names_leader = names_leader;
        let producer = client.producer("t", ProducerOptions::default()).await.unwrap();
        for leader in [0, 2, 1, 2] {
            bus.lead("t", 0, leader);
            producer.publish(NewEvent::new("x")).await.unwrap();
        }
        assert_eq!(bus.state().payloads("t", 0).len(), 4);
    }
}

#[tokio::test]
async fn publish_waits_for_a_new_leader() {
    let (mut bus, client) = bus("t", 1, 3).await;
    let producer = client.producer("t", ProducerOptions::default()).await.unwrap();
    producer.publish(NewEvent::new("0")).await.unwrap();
    bus.kill(0).await;
    let waiting = tokio::spawn(async move { producer.publish(NewEvent::new("1")).await });
    // Wait until the client has asked the other nodes, which still report the dead node as leader.
    let asked = bus.state().seen["describe"];
    while bus.state().seen["describe"] < asked + 2 {
        tokio::task::yield_now().await;
    }
    assert!(!waiting.is_finished());
    bus.lead("t", 0, 1);
    assert_eq!(waiting.await.unwrap().unwrap().offset, 1);
}

#[tokio::test]
async fn rejected_event_fails_alone_and_later_events_stay_in_order() {
    let (bus, client) = bus("t", 1, 1).await;
    let options = ProducerOptions { batch_size: 1, ..Default::default() };
    let producer = client.producer("t", options).await.unwrap();
    let mut deliveries = Vec::new();
    for number in 0..30 {
        let payload = if number % 10 == 4 { "poison".to_owned() } else { number.to_string() };
        deliveries.push(producer.send(NewEvent::new(payload)).await.unwrap());
    }
    let mut written = Vec::new();
    for (number, delivery) in deliveries.into_iter().enumerate() {
        match delivery.await {
            Ok(receipt) => written.push((number.to_string(), receipt.offset)),
            Err(error) => assert_eq!((error.code_name(), number % 10), ("POLICY_BLOCKED", 4), "{error}"),
        }
    }
    assert_eq!(written.len(), 27);
    let stored = bus.state().payloads("t", 0);
    let expected: Vec<_> = written.iter().map(|(payload, _)| payload.clone()).collect();
    assert_eq!(stored, expected);
    assert!(written.iter().enumerate().all(|(index, (_, offset))| *offset == index as u64));
}

#[tokio::test]
async fn an_event_behind_one_that_a_limit_refuses_is_written_once_that_one_has_timed_out() {
    let (bus, _) = bus("t", 1, 1).await;
    let mut options = options(bus.servers());
    options.request_timeout = Duration::from_secs(2);
    let client = Client::connect(options).await.unwrap();
    let producer = client.producer("t", ProducerOptions { batch_size: 1, ..Default::default() }).await.unwrap();
    let refused = producer.send(NewEvent::new("over the limit")).await.unwrap();
    let plain = producer.send(NewEvent::new("plain")).await.unwrap();
    let refusal = refused.await.unwrap_err().to_string();
    assert!(refusal.contains("too many scheduled jobs"), "{refusal}");
    assert_eq!(plain.await.unwrap().offset, 0);
    assert_eq!(bus.state().payloads("t", 0), ["plain"]);
}

#[tokio::test]
async fn events_that_a_policy_blocks_fail_and_the_rest_of_their_batches_is_written_in_order() {
    some_are_blocked(Vec::new()).await;
}

#[tokio::test]
async fn the_rest_of_a_blocked_batch_is_written_though_a_connection_is_lost() {
    for fault_free_count in 0..6 {
        some_are_blocked((0..fault_free_count).map(|_| None).chain([Some(Fault::Lost)]).collect()).await;
    }
}

#[tokio::test]
async fn batch_written_before_a_policy_blocks_it_is_not_duplicated() {
    let (bus, client) = bus("t", 1, 1).await;
    let producer = client.producer("t", ProducerOptions { in_flight_max: 1, ..Default::default() }).await.unwrap();
    let blocked = vec![arqon_sdk::wire::BlockedRecord::default()];
    let rejection = arqon_sdk::wire::Error { code: ErrorCode::PolicyBlocked.into(), blocked, ..Default::default() };
    bus.faults(Kind::Produce, [None, Some(Fault::AppliedThenLost), Some(Fault::Refuse(rejection))]);
    let mut deliveries = Vec::new();
    // The first event is sent in a batch of its own.
    for payload in ["a", "b", "c"] {
        deliveries.push(producer.send(NewEvent::new(payload)).await.unwrap());
    }
    for delivery in deliveries.drain(1..) {
        assert_eq!(delivery.await.unwrap_err().code_name(), "UNKNOWN_OUTCOME");
    }
    producer.publish(NewEvent::new("d")).await.unwrap();
    assert_eq!(bus.state().payloads("t", 0), ["a", "b", "c", "d"]);
}

async fn some_are_blocked(faults: Vec<Option<Fault>>) {
    let (bus, client) = bus("t", 1, 1).await;
    let options = ProducerOptions { batch_size: 2_048, ..ProducerOptions::default() };
    let producer = client.producer("t", options).await.unwrap();
    bus.faults(Kind::Produce, faults);
    let mut deliveries = Vec::new();
    for number in 0..500 {
        let payload = if number % 50 == 7 { "blocked".to_owned() } else { number.to_string() };
        deliveries.push(producer.send(NewEvent::new(payload)).await.unwrap());
    }
    let mut expected = Vec::new();
    for (number, delivery) in deliveries.into_iter().enumerate() {
        match delivery.await {
            Ok(receipt) => {
                assert_eq!(receipt.offset, expected.len() as u64);
                expected.push(number.to_string());
            }
            Err(error) => {
                assert_eq!(number % 50, 7, "{error}");
                assert_eq!(error.to_string(), "POLICY_BLOCKED: a policy blocked the event: it says so");
            }
        }
    }
    assert_eq!((expected.len(), bus.state().payloads("t", 0)), (490, expected.into_iter().map(Bytes::from).collect()));
    let alone = producer.publish(NewEvent::new("blocked")).await.unwrap_err();
    assert_eq!(alone.code_name(), "POLICY_BLOCKED");
    producer.publish(NewEvent::new("next")).await.unwrap();
}

/// The rejection applies to the retry. The first attempt may have been written, and here it was.
#[tokio::test]
async fn rejection_after_a_lost_response_is_an_unknown_outcome() {
    let (bus, client) = bus("t", 1, 1).await;
    let producer = client.producer("t", ProducerOptions::default()).await.unwrap();
    bus.faults(Kind::Produce, [Some(Fault::AppliedThenLost), refuse(ErrorCode::PolicyBlocked)]);
    let error = producer.publish(NewEvent::new("x")).await.unwrap_err();
    assert_eq!(error.code_name(), "UNKNOWN_OUTCOME", "{error}");
    assert!(error.to_string().contains("POLICY_BLOCKED"), "{error}");
    assert_eq!(bus.state().payloads("t", 0), ["x"]);
}

#[tokio::test]
async fn producer_recovers_from_unknown_producer() {
    let (bus, client) = bus("t", 1, 1).await;
    let producer = client.producer("t", ProducerOptions::default()).await.unwrap();
    producer.publish(NewEvent::new("0")).await.unwrap();
    bus.faults(Kind::Produce, [refuse(ErrorCode::UnknownProducer)]);
    assert_eq!(producer.publish(NewEvent::new("1")).await.unwrap().offset, 1);
    assert_eq!(bus.state().payloads("t", 0), ["0", "1"]);
}

#[tokio::test]
async fn producer_with_an_epoch_is_fenced_by_a_later_one() {
    let (bus, client) = bus("t", 1, 1).await;
    bus.state().create("t", 2);
    let with_epoch =
        |producer_epoch| ProducerOptions { producer_id: Some([7; 16]), producer_epoch, ..Default::default() };
    let keys = ["a", "b", "c", "d"].map(|key| (arqon_sdk::partition_of(key.as_bytes(), 2), key));
    let key_of = |partition| keys.iter().find(|(of, _)| *of == partition).unwrap().1;
    let event = |payload: &'static str, partition| NewEvent::new(payload).key(key_of(partition));
    let old = client.producer("t", with_epoch(1)).await.unwrap();
    old.publish(event("old", 0)).await.unwrap();
    while bus.state().seen["open"] < 2 {
        tokio::task::yield_now().await;
    }
    let new = client.producer("t", with_epoch(2)).await.unwrap();
    for partition in 0..2 {
        new.publish(event("new", partition)).await.unwrap();
        // The old producer is fenced on the second partition too, although it never wrote there.
        for _ in 0..2 {
            let error = old.publish(event("too late", partition)).await.unwrap_err();
            assert_eq!(error.code_name(), "PRODUCER_FENCED");
        }
        new.publish(event("new", partition)).await.unwrap();
    }
    assert_eq!(bus.state().payloads("t", 0), ["old", "new", "new"]);
    assert_eq!(bus.state().payloads("t", 1), ["new", "new"]);
}

#[tokio::test]
async fn unresponsive_server_gives_an_unknown_outcome_at_the_timeout() {
    let bus = Bus::start(1).await;
    bus.state().create("t", 1);
    let mut options = options(bus.servers());
    options.request_timeout = Duration::from_secs(2);
    options.attempt_timeout = Duration::from_millis(100);
    let client = Client::connect(options).await.unwrap();
    let producer = client.producer("t", ProducerOptions::default()).await.unwrap();
    bus.faults(Kind::Produce, std::iter::repeat_n(Some(Fault::NoResponse), 1_000));
    let error = producer.publish(NewEvent::new("x")).await.unwrap_err();
    assert_eq!(error.code_name(), "UNKNOWN_OUTCOME", "{error}");
    assert!(error.to_string().contains("produce to t/0"), "{error}");
}

#[tokio::test]
async fn invalid_event_is_returned_with_its_error() {
    let (_bus, client) = bus("t", 1, 1).await;
    let producer = client.producer("t", ProducerOptions::default()).await.unwrap();
    let event = NewEvent::new("kept").schema("no version");
    let rejected = producer.send(event).await.unwrap_err();
    assert!(rejected.error.to_string().starts_with("schema"), "{rejected}");
    assert_eq!(&rejected.event.payload[..], b"kept");
}

#[tokio::test]
async fn connection_errors_are_one_line_and_name_the_cause() {
    // The port is below the ephemeral range, so nothing listens on it.
    let unused = "127.0.0.1:9".to_owned();
    let error = Client::connect(options(vec![unused.clone()])).await.unwrap_err().to_string();
    assert!(error.starts_with(&format!("cannot reach {unused}: ")) && !error.contains('\n'), "{error}");

    let bus = Bus::start(1).await;
    for servers in [bus.servers(), vec![format!("ws://{}", bus.address(0))]] {
        let mut options = options(servers);
        options.token = "wrong".to_owned();
        let error = Client::connect(options).await.unwrap_err();
        assert_eq!(error.to_string(), "AUTHENTICATION_FAILED: token is wrong");
    }
    let client = Client::connect(options(bus.servers())).await.unwrap();
    let error = client.describe_topic("nope").await.unwrap_err();
    assert_eq!(error.to_string(), "TARGET_NOT_FOUND: topic nope does not exist");
    let error = client.list_offsets("bad name", 0, From::Latest).await.unwrap_err();
    assert_eq!(error.code_name(), "TARGET_NOT_FOUND");
}

/// Nodes that have just started do not know the topics yet.
#[tokio::test]
async fn starting_node_is_skipped_or_retried_for_metadata() {
    let starting = |retry_after_ms| {
        let rejection = error(ErrorCode::Overloaded, "node 1 is starting", "");
        Some(Fault::Refuse(arqon_sdk::wire::Error { retry_after_ms, ..rejection }))
    };
    let (bus, client) = bus("t", 1, 3).await;
    // Another node knows the topic, so the first node's retry delay is ignored.
    bus.faults(Kind::Describe, [starting(3_600_000)]);
    assert_eq!(client.describe_topic("t").await.unwrap().partitions.len(), 1);
    // No node knows the topic yet, so the request is retried.
    let client = Client::connect(options(bus.servers())).await.unwrap();
    bus.faults(Kind::Describe, [starting(1), starting(1), starting(1), None]);
    assert_eq!(client.describe_topic("t").await.unwrap().partitions.len(), 1);
    // A running node's "not found" takes precedence over nodes that are starting.
    bus.faults(Kind::Describe, [None, starting(1), starting(1)]);
    assert_eq!(client.describe_topic("nope").await.unwrap_err().code(), Some(ErrorCode::TargetNotFound));
}

/// Clients can still reach the node, and its metadata names no leader or a dead one.
#[tokio::test]
async fn stale_metadata_of_a_partitioned_node_does_not_hide_the_leader() {
    let (mut bus, _) = bus("t", 1, 3).await;
    bus.lead("t", 0, 1);
    bus.kill(2).await;
    for (round, believed) in [None, Some(2)].into_iter().enumerate() {
        bus.state().partitioned.insert(0, believed);
        // Repeat, because a client picks its first server at random.
        for client in 0..8 {
            let connected = Client::connect(options(bus.servers())).await.expect("two nodes are running");
            let producer = connected.producer("t", ProducerOptions::default()).await.unwrap();
            let published = producer.publish(NewEvent::new("x")).await.unwrap();
            assert_eq!(published.offset, round as u64 * 8 + client);
        }
    }
}

#[tokio::test]
async fn produce_without_a_producer_id_is_not_retried_after_an_unknown_outcome() {
    let (bus, client) = bus("t", 1, 1).await;
    let mut builder = arqon_proto::BatchBuilder::new();
    builder.push(&arqon_proto::Record { payload: "x".into(), ..Default::default() }).unwrap();
    let mut bytes = bytes::BytesMut::new();
    builder.build(Compression::None, None).encode_into(&mut bytes);
    let produce = arqon_sdk::wire::Produce { topic: "t".into(), ..Default::default() };
    bus.faults(Kind::Produce, [Some(Fault::AppliedThenLost)]);
    let body = arqon_sdk::frame::Body::Produce(produce);
    let error = client.request(body.clone(), vec![bytes.clone().freeze()]).await.unwrap_err();
    assert_eq!(error.code_name(), "UNKNOWN_OUTCOME");
    assert_eq!(bus.state().payloads("t", 0).len(), 1);
    bus.faults(Kind::Produce, [refuse(ErrorCode::Overloaded)]);
    client.request(body, vec![bytes.freeze()]).await.unwrap();
    assert_eq!(bus.state().payloads("t", 0).len(), 2, "a request that had no effect is retried");
}
