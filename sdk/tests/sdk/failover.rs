//! A client leaves a node that the other nodes report as failed, and only such a node.

use std::time::Duration;

use arqon_sdk::{Client, NewEvent, Options, Producer, ProducerOptions};
use arqon_test_support::fake::{Bus, Fault, Kind};
use tokio::time::{sleep, timeout};

const DEADLINE: Duration = Duration::from_secs(120);

/// Three nodes, of which node 0 leads the topic.
async fn cluster() -> Bus {
    let bus = Bus::start(3).await;
    bus.state().names_peers = true;
    bus.state().create("t", 1);
    bus
}

/// None of its timeouts can expire during a test.
async fn producer(servers: Vec<String>) -> Producer {
    let hour = Duration::from_secs(3_600);
    let options = Options {
        request_timeout: hour,
        connect_timeout: hour,
        attempt_timeout: hour,
        keepalive: hour,
        ..Options::new(servers, "token")
    };
    let client = timeout(DEADLINE, Client::connect(options)).await.unwrap().unwrap();
    client.producer("t", ProducerOptions::default()).await.unwrap()
}

async fn seen(bus: &Bus, request: &str, count: u32) {
    let polling = async {
        while bus.state().seen.get(request).is_none_or(|seen| *seen < count) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(DEADLINE, polling).await.unwrap();
}

#[tokio::test]
async fn frozen_node_is_left_only_once_another_node_reports_it() {
    let bus = cluster().await;
    let producer = producer(vec![bus.address(0)]).await;
    bus.faults(Kind::Produce, [Some(Fault::NoResponse)]);
    drop(producer.send(NewEvent::new("written")).await.unwrap());
    seen(&bus, "produce", 1).await;
    bus.state().frozen.insert(0);
    bus.lead("t", 0, 1);
    drop(producer.send(NewEvent::new("ignored")).await.unwrap());
    seen(&bus, "inquiry", 3).await;
    assert_eq!(bus.state().seen["produce"], 1);

    bus.state().silent.insert(0);
    timeout(DEADLINE, producer.close()).await.unwrap().unwrap();
    assert_eq!(bus.state().payloads("t", 0), ["written", "ignored"]);
}

#[tokio::test]
async fn isolated_node_is_left_although_it_responds_and_claims_to_lead() {
    let bus = cluster().await;
    let producer = producer(vec![bus.address(0)]).await;
    bus.faults(Kind::Produce, [Some(Fault::NoResponse)]);
    drop(producer.send(NewEvent::new("once")).await.unwrap());
    seen(&bus, "produce", 1).await;
    bus.state().partitioned.insert(0, Some(0));
    bus.lead("t", 0, 1);
    bus.state().silent.insert(0);
    timeout(DEADLINE, producer.close()).await.unwrap().unwrap();
    assert_eq!(bus.state().payloads("t", 0), ["once"]);
}

/// No request ever times out, and the isolated node is the only one that is configured.
#[tokio::test]
async fn isolated_node_is_left_although_it_refuses_every_request_at_once() {
    let bus = cluster().await;
    let producer = producer(vec![bus.address(0)]).await;
    bus.state().names_leader = false;
    bus.state().partitioned.insert(0, Some(0));
    bus.state().silent.insert(0);
    bus.lead("t", 0, 1);
    timeout(DEADLINE, producer.publish(NewEvent::new("once"))).await.unwrap().unwrap();
    assert_eq!(bus.state().payloads("t", 0), ["once"]);
}

#[tokio::test]
async fn isolated_node_is_left_again_after_a_stale_redirect() {
    let bus = cluster().await;
    let producer = producer(bus.servers()).await;
    bus.faults(Kind::Produce, [Some(Fault::NoResponse), Some(Fault::NoResponse)]);
    drop(producer.send(NewEvent::new("once")).await.unwrap());
    seen(&bus, "produce", 1).await;
    bus.state().partitioned.insert(0, Some(0));
    bus.state().silent.insert(0);
    seen(&bus, "produce", 2).await;
    bus.lead("t", 0, 1);
    timeout(DEADLINE, producer.close()).await.unwrap().unwrap();
    assert_eq!(bus.state().payloads("t", 0), ["once"]);
}

#[tokio::test]
async fn new_client_waits_neither_for_a_frozen_address_nor_for_a_frozen_former_leader() {
    let bus = cluster().await;
    bus.state().frozen.extend([0, 1]);
    let producer = producer(bus.servers()).await;
    bus.lead("t", 0, 2);
    timeout(DEADLINE, producer.publish(NewEvent::new("x"))).await.unwrap().unwrap();
    assert_eq!(bus.state().payloads("t", 0), ["x"]);
}
