//! Programs written against the first release (947deac) still compile unchanged and behave the same.

use std::{sync::Arc, time::Duration};

use arqon_sdk::{
    Client, Completed, Compression, Consumer, ConsumerOptions, Delivery, Durability, Error, Event, EventType, Fetched,
    From, Job, NewEvent, Options, Producer, ProducerOptions, Receipt, SendError, Submitted, Worker, WorkerOptions,
    frame, partition_of, wire,
};
use arqon_test_support::fake::Bus;
use bytes::Bytes;

fn all_options(servers: Vec<String>) -> Options {
    Options {
        servers,
        token: "token".to_owned(),
        ca: None,
        client_name: "service/1".to_owned(),
        request_timeout: Duration::from_secs(30),
        connect_timeout: Duration::from_secs(5),
        attempt_timeout: Duration::from_secs(10),
        backoff_min: Duration::from_millis(50),
        backoff_max: Duration::from_millis(300),
        keepalive: Duration::from_secs(3),
    }
}

fn all_producer_options() -> ProducerOptions {
    ProducerOptions {
        linger: Duration::from_millis(1),
        batch_size: 1 << 20,
        compression: Compression::Zstd,
        durability: Durability::MajorityFsync,
        in_flight_max: 5,
        buffer_size: 32 << 20,
        partition: None,
        producer_id: Some([7; 16]),
        producer_epoch: 0,
    }
}

fn all_consumer_options() -> ConsumerOptions {
    ConsumerOptions {
        from: From::Earliest,
        partitions: None,
        any_replica_of: None,
        stop_at_end: true,
        bytes_max: 1 << 20,
        wait: Duration::from_secs(5),
    }
}

fn all_worker_options() -> WorkerOptions {
    WorkerOptions {
        group: "default".to_owned(),
        worker: "worker-1".to_owned(),
        operator_id: None,
        parallelism: 4,
        lease: Duration::from_secs(30),
        wait: Duration::from_secs(1),
    }
}

#[tokio::test]
async fn first_release_produce_consume_and_work_apis_are_unchanged() {
    let bus = Bus::start(1).await;
    for topic in ["x.jobs", "x.results"] {
        bus.state().create(topic, 2);
    }
    let client = Client::connect(all_options(bus.servers())).await.unwrap();
    let producer: Producer = client.producer("x.jobs", all_producer_options()).await.unwrap();
    let sent: Result<Delivery, SendError> = producer.send(NewEvent::new("a").key("k")).await;
    let receipt: Receipt = sent.unwrap().await.unwrap();
    assert_eq!((receipt.partition, receipt.offset), (partition_of(b"k", 2), 0));
    let Receipt { topic, time_ms: _, durability: Durability::MajorityFsync, .. } = receipt else { panic!("majority") };
    assert_eq!(*topic, *"x.jobs");
    let event = NewEvent {
        id: Some([1; 16]),
        schema: "x.job.v1".to_owned(),
        key: Bytes::from("k"),
        payload: Bytes::from("b"),
        headers: vec![("lang".to_owned(), "en".to_owned())],
        event_type: EventType::Job,
        traceparent: String::new(),
    };
    producer.publish(event).await.unwrap();
    producer.flush().await.unwrap();
    producer.close().await.unwrap();

    let mut worker: Worker = client.worker("x.jobs", all_worker_options()).await.unwrap();
    let first: Job = worker.next().await.unwrap().unwrap();
    let second = worker.next_many(1).await.unwrap().unwrap();
    let result = NewEvent::new(first.event.payload.to_ascii_uppercase());
    let Completed { offset, duplicate } = first.complete("x.results", result).await.unwrap();
    assert_eq!((offset, duplicate, first.attempt), (Some(0), false, 1));
    drop(first);
    assert!(Job::ack_all(second).await.is_empty());
    assert_eq!(worker.stop(Duration::from_secs(60)).await, 0);

    let mut consumer: Consumer = client.consumer("x.results", all_consumer_options()).await.unwrap();
    let mut payloads = Vec::new();
    while let Some(event) = consumer.next().await.unwrap() {
        let Event { payload, partition: _, offset: _, .. } = event;
        payloads.push(payload);
    }
    assert_eq!(payloads, ["A"]);
}

#[tokio::test]
async fn first_release_wire_apis_are_unchanged() {
    let bus = Bus::start(1).await;
    bus.state().create("t", 1);
    let client = Client::lazy(all_options(bus.servers())).unwrap();
    let welcome: wire::Welcome = client.welcome().await.unwrap();
    assert_eq!(welcome.version, 1);
    let description: wire::TopicDescription = client.describe_topic("t").await.unwrap();
    assert_eq!(description.partitions.len(), 1);
    let end = client.list_offsets("t", 0, From::Latest).await.unwrap();
    let fetch = wire::Fetch { topic: "t".to_owned(), offset: end, ..Default::default() };
    let Fetched { committed, log_start, batches } = client.fetch_raw(fetch.clone()).await.unwrap();
    assert_eq!((committed, log_start, batches.len()), (0, 0, 0));
    let (answer, _) = client.request(frame::Body::Fetch(fetch), Vec::new()).await.unwrap();
    assert!(matches!(answer, frame::Body::Fetched(_)));
    let rejected: Result<Submitted, Error> = client.submit(wire::Produce::default(), Bytes::new()).await;
    let rejected = rejected.map(|_| ()).unwrap_err();
    assert_eq!((rejected.code(), rejected.is_transient(), rejected.retry_after()), (None, false, None));
    assert_eq!(rejected.code_name(), "INVALID");
}

/// Programs used the control plane through the SDK, so its types must be available with the default features.
#[expect(dead_code, reason = "it only has to compile")]
fn control_plane(control: wire::control_client::ControlClient<()>) -> (Arc<[u8]>, wire::CreateTopicRequest) {
    drop(control);
    let config = wire::TopicConfig { name: "t".to_owned(), partitions: 1, ..Default::default() };
    (wire::DESCRIPTORS.into(), wire::CreateTopicRequest { config: Some(config) })
}
