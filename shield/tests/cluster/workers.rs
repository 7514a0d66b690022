//! `WatchWork` and `Complete` through a Shield.

use arqon_proto::wire::{self, frame::Body};
use arqon_sdk::{Client, NewEvent, Options, ProducerOptions};
use arqon_test_cluster::{Cluster, batch, until};
use bytes::BytesMut;

use crate::permissions::start_shield;

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_is_woken_and_completes_a_job_in_one_request() {
    let cluster = Cluster::start(1).await;
    cluster.create(0, "a.jobs", 1).await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let shield = start_shield(&cluster, folder.path()).await;
    let connect = |token| Client::connect(Options::new([format!("ws://{}/v1/ws", shield.address())], token));
    until("the Shield knows the keys", async || connect(cluster.admin()).await.is_ok()).await;
    let client = connect(cluster.admin()).await.unwrap();
    let producer = client.producer("a.jobs", ProducerOptions::default()).await.unwrap();
    let work = wire::Work { worker: "w".into(), jobs_max: 1, ..wire::Work::permission_check("a.jobs", "g") };
    let (is_ready, first) = tokio::join!(client.watch_work(work.clone(), 1), producer.submit(NewEvent::new("first")));
    assert!(is_ready);
    let reader = connect(cluster.token("acme", &["read:a.jobs"])).await.unwrap();
    assert!(!reader.watch_work(work.clone(), 1).await);

    producer.submit(NewEvent::new("second")).await.unwrap();
    let (Body::Leased(leased), _) = client.request(Body::Work(work.clone()), vec![]).await.unwrap() else { panic!() };
    let wire::Lease { offset, attempt, token, .. } = leased.leases[0].clone();
    let leases = vec![wire::LeaseRef { offset, attempt }];
    let request = Body::Complete(Box::new(wire::Complete {
        produce: Some(wire::Produce { topic: "a.results".into(), lease_tokens: vec![token], ..Default::default() }),
        ack: Some(wire::Ack { topic: "a.jobs".into(), group: "g".into(), leases, ..Default::default() }),
        next: Some(work),
    }));
    let mut body = BytesMut::new();
    batch(&["result"]).encode_into(&mut body);
    let (Body::Completed(completed), _) = client.request(request, vec![body.freeze()]).await.unwrap() else { panic!() };
    assert_eq!((completed.settled.unwrap().lost, completed.leased.unwrap().leases[0].offset), (vec![], 1));
    assert_eq!(first.unwrap().result().await.unwrap().result().unwrap().payload, "result");
}
