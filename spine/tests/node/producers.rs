//! Producers with a fixed producer id.

use arqon_proto::wire;
use arqon_sdk::{NewEvent, Options, ProducerOptions};
use arqon_test_cluster::{Cluster, fetch_from};
use wire::{ErrorCode, frame::Body};

const TOPIC: &str = "events";
const ID: [u8; 16] = [7; 16];

/// A service restarts with the same producer id while its partition changes leader. It must not get receipts for events
/// that were never written.
#[tokio::test(flavor = "multi_thread")]
async fn receipts_are_correct_across_producer_restarts_and_leader_changes() {
    let mut cluster = Cluster::start(3).await;
    cluster.create(0, TOPIC, 1).await.unwrap();
    let servers: Vec<String> = cluster.addresses.iter().map(|node| node.client.to_string()).collect();
    let mut receipts = Vec::new();
    for run in 0..3 {
        let client = arqon_sdk::Client::connect(Options::new(servers.clone(), cluster.admin())).await.unwrap();
        let options = ProducerOptions { producer_id: Some(ID), ..Default::default() };
        let producer = client.producer(TOPIC, options).await.unwrap();
        let leader = cluster.leader_of(0, TOPIC, 0).await;
        let mut deliveries = Vec::new();
        for number in 0..200 {
            let payload = format!("{run} {number}");
            deliveries.push((payload.clone(), producer.send(NewEvent::new(payload)).await.unwrap()));
            if number == 100 {
                cluster.stop(leader).await;
            }
        }
        for (payload, delivery) in deliveries {
            receipts.push((payload, delivery.await.unwrap().offset));
        }
        cluster.restart(leader).await;
        cluster.wait_ready().await;
    }
    let leader = cluster.leader_of(0, TOPIC, 0).await;
    let written = cluster.connect(leader, &cluster.admin()).await.fetch(fetch_from(TOPIC, 0)).await.unwrap();
    assert_eq!(written.len(), receipts.len());
    for (payload, offset) in receipts {
        assert_eq!(written[offset as usize], payload);
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_producer_epoch_requires_the_publish_permission() {
    let cluster = Cluster::start(1).await;
    cluster.create(0, TOPIC, 1).await.unwrap();
    let open =
        || Body::Produce(wire::Produce { topic: TOPIC.into(), producer_id: ID.to_vec().into(), ..Default::default() });
    let mut reader = cluster.connect(0, &cluster.token("acme", &["subscribe:*"])).await;
    assert_eq!(reader.request(open(), &[]).await.unwrap_err().code(), ErrorCode::AuthorizationDenied);
    let mut writer = cluster.connect(0, &cluster.token("acme", &["publish:events"])).await;
    let mut epochs = Vec::new();
    for _ in 0..3 {
        match writer.request(open(), &[]).await.unwrap() {
            (Body::Produced(opened), _) => epochs.push(opened.producer_epoch),
            (other, _) => panic!("{other:?}"),
        }
    }
    assert!(epochs[0] > 0 && epochs.is_sorted_by(|one, next| one < next), "{epochs:?}");
    cluster.shutdown().await;
}
