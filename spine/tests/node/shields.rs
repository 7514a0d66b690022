//! A node treats clients multiplexed on a Shield's connection like clients with their own connections.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use arqon_proto::{Claims, limits, wire};
use arqon_sdk::{ConsumerOptions, Credentials, From, NewEvent, Options, ProducerOptions, SharedConnections};
use arqon_test_cluster::{Answer, Client, Cluster, TIMEOUT, batch, fetch_from, now_seconds, payloads, until};
use tokio::time::timeout;
use wire::{ErrorCode, frame::Body};

fn attach(client: u64, token: String) -> Body {
    Body::Attach(wire::Attach { client, token, ..Default::default() })
}

fn produce() -> Body {
    Body::Produce(wire::Produce { topic: "events".into(), ..Default::default() })
}

fn fetch(wait_ms: u32) -> Body {
    Body::Fetch(wire::Fetch { wait_ms, ..fetch_from("events", 0) })
}

/// A node with the topic `events`, and the connection of a Shield to it.
async fn start() -> (Cluster, Client) {
    let cluster = Cluster::start(1).await;
    cluster.create(0, "events", 1).await.unwrap();
    let shield = cluster.connect(0, &cluster.token("system-shield", &["shield:cluster"])).await;
    (cluster, shield)
}

fn code(response: Answer) -> ErrorCode {
    response.unwrap_err().code()
}

#[tokio::test(flavor = "multi_thread")]
async fn each_client_has_the_permissions_and_expiry_of_its_own_token() {
    let (cluster, mut shield) = start().await;
    let short = Claims { exp: now_seconds() + 5, ..cluster.claims("acme", &["publish:events"]) };
    let short = cluster.signer.mint(&short).unwrap();
    let tokens = [short, cluster.token("acme", &["subscribe:events"]), cluster.token("other", &["publish:*"])];
    for (client, token) in (1..).zip(tokens) {
        let Ok((Body::Welcome(welcome), _)) = shield.request(attach(client, token), &[]).await else { panic!() };
        assert_eq!(welcome.tenant, if client == 3 { "other" } else { "acme" });
    }
    assert_eq!(code(shield.request(attach(4, "a.b.c".into()), &[]).await), ErrorCode::AuthenticationFailed);
    assert_eq!(cluster.metric(0, "arqon_attached_clients").await, 3);

    let event = batch(&["first"]);
    assert!(shield.request_of(1, produce(), std::slice::from_ref(&event)).await.is_ok());
    assert_eq!(code(shield.request_of(1, fetch(0), &[]).await), ErrorCode::AuthorizationDenied);
    assert_eq!(
        code(shield.request_of(2, produce(), std::slice::from_ref(&event)).await),
        ErrorCode::AuthorizationDenied
    );
    assert_eq!(code(shield.request_of(3, produce(), std::slice::from_ref(&event)).await), ErrorCode::TargetNotFound);
    assert_eq!(code(shield.request(produce(), &[event]).await), ErrorCode::AuthorizationDenied, "the Shield itself");

    // The first token expires, which detaches only its client.
    let (id, last) = shield.receive().await.unwrap();
    assert_eq!((shield.answered, id, last.unwrap_err().exact()), (1, 0, ErrorCode::TokenExpired));
    assert!(matches!(shield.receive().await.unwrap(), (0, Ok((Body::Detach(_), _)))));
    assert_eq!(shield.answered, 1);
    let hello = |token| Body::Hello(wire::Hello { version: 1, token, ..Default::default() });
    let theirs = cluster.token("other", &["subscribe:events"]);
    assert_eq!(code(shield.request_of(2, hello(theirs), &[]).await), ErrorCode::AuthenticationFailed);
    let next = cluster.token("acme", &["subscribe:events", "publish:events"]);
    assert!(matches!(shield.request_of(2, hello(next), &[]).await, Ok((Body::Welcome(_), _))));
    assert!(shield.request_of(2, produce(), &[batch(&["second"])]).await.is_ok());
    let (_, read) = shield.request_of(2, fetch(0), &[]).await.unwrap();
    assert_eq!(payloads(read), ["first", "second"]);
    // This client id is no longer attached.
    shield.send_of(1, fetch(0), &[]).await;
    assert!(matches!(shield.receive().await.unwrap(), (0, Ok((Body::Detach(_), _)))));
    drop(shield);
    until("all clients have disconnected", async || cluster.metric(0, "arqon_attached_clients").await == 0).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_shield_can_attach_clients() {
    let (cluster, mut shield) = start().await;
    let mut other = cluster.connect(0, &cluster.admin()).await;
    assert_eq!(code(other.request(attach(1, cluster.admin()), &[]).await), ErrorCode::AuthorizationDenied);
    // The client id is ignored.
    let id = other.send_of(1, Body::Ping(wire::Ping {}), &[]).await;
    assert!(matches!(other.receive().await.unwrap(), (answered, Ok((Body::Pong(_), _))) if answered == id));
    assert_eq!(other.answered, 0);
    let hello = Body::Hello(wire::Hello { token: cluster.token("system-shield", &[]), ..Default::default() });
    assert_eq!(
        code(shield.request(hello, &[]).await),
        ErrorCode::AuthorizationDenied,
        "a Shield must renew with a Shield token"
    );
    assert!(shield.request(attach(1, cluster.admin()), &[]).await.is_ok());
    assert_eq!(code(shield.request(attach(1, cluster.admin()), &[]).await), ErrorCode::ValidationError, "taken");
    drop((shield, other));
    cluster.shutdown().await;
}

/// One client reaches its limit of outstanding requests and another stops reading. A third is still served.
#[tokio::test(flavor = "multi_thread")]
async fn a_greedy_client_does_not_block_the_others() {
    let (cluster, mut shield) = start().await;
    let token = cluster.token("acme", &["publish:events", "subscribe:events"]);
    for client in 1..=3 {
        let credit_bytes = if client == 2 { 1 } else { 0 };
        let attach = wire::Attach { client, token: token.clone(), credit_bytes, ..Default::default() };
        shield.request(Body::Attach(attach), &[]).await.unwrap();
    }
    shield.request_of(3, produce(), &[batch(&["x"])]).await.unwrap();
    // The first response uses up the credit.
    for _ in 0..100 {
        shield.send_of(2, fetch(0), &[]).await;
    }
    assert!(shield.receive().await.unwrap().1.is_ok());
    let end = Body::Fetch(wire::Fetch { wait_ms: limits::POLL_WAIT_MS_MAX, ..fetch_from("events", 1) });
    for _ in 0..limits::CONNECTION_REQUEST_COUNT_MAX {
        shield.send_of(1, end.clone(), &[]).await;
    }
    let sent = shield.send_of(3, fetch(0), &[]).await;
    let answered = async {
        loop {
            match shield.receive().await.unwrap() {
                (id, Ok((Body::Fetched(_), body))) if id == sent => break payloads(body),
                (_, error) => assert_eq!((shield.answered, code(error)), (1, ErrorCode::Overloaded)),
            }
        }
    };
    assert_eq!(timeout(TIMEOUT / 4, answered).await.expect("other clients are not blocked"), ["x"]);
    drop(shield);
    cluster.shutdown().await;
}

/// A worker's prefetched jobs are released when it detaches, although the connection stays open.
#[tokio::test(flavor = "multi_thread")]
async fn unstarted_jobs_of_a_detached_client_are_redelivered() {
    let (cluster, mut shield) = start().await;
    let config = wire::TopicConfig {
        name: "x.jobs".into(),
        class: "jobs".into(),
        partitions: 1,
        retention_ms: 3_600_000,
        ..Default::default()
    };
    let request = arqon_test_cluster::authorized(wire::CreateTopicRequest { config: Some(config) }, &cluster.admin());
    cluster.control(0).await.create_topic(request).await.unwrap();
    let token = cluster.token("acme", &["publish:x.*", "subscribe:x.*"]);
    for client in 1..=2 {
        shield.request(attach(client, token.clone()), &[]).await.unwrap();
    }
    let topic = || "x.jobs".to_owned();
    let produce = Body::Produce(wire::Produce { topic: topic(), ..Default::default() });
    shield.request_of(1, produce, &[batch(&["job"])]).await.unwrap();
    let work = |worker: &str, request| {
        let jobs_max = 1;
        let wait_ms = limits::POLL_WAIT_MS_MAX;
        let lease_ms = limits::LEASE_MS_MAX;
        let group = "g".into();
        let worker = worker.into();
        Body::Work(wire::Work {
            topic: topic(),
            group,
            worker,
            jobs_max,
            wait_ms,
            lease_ms,
            request,
            ..Default::default()
        })
    };
    let Ok((Body::Leased(leased), _)) = shield.request_of(1, work("one", 1 << 24), &[]).await else { panic!() };
    let unstarted = leased.leases.iter().map(|lease| wire::LeaseRef { offset: lease.offset, attempt: lease.attempt });
    let held = unstarted.collect::<Vec<_>>();
    let group = "g".into();
    let queue_id = leased.queue_id;
    let renew =
        wire::Renew { topic: topic(), group, leases: held.clone(), unstarted: held, queue_id, ..Default::default() };
    shield.request_of(1, Body::Renew(renew), &[]).await.unwrap();
    shield.send_of(1, Body::Detach(wire::Detach {}), &[]).await;
    let Ok((Body::Leased(leased), _)) = shield.request_of(2, work("two", 2 << 24), &[]).await else { panic!() };
    assert_eq!(leased.leases.len(), 1, "the job is redelivered long before its lease expires");
    drop(shield);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn sdk_clients_share_connections_if_the_node_allows_it() {
    let (cluster, shield) = start().await;
    drop(shield);
    let token = cluster.token("acme", &["publish:events", "subscribe:events"]);
    let options = || Options::new([cluster.addresses[0].client.to_string()], "");
    let connect = |own: String| {
        let shared = SharedConnections::new(&options(), &Credentials::token(own)).unwrap();
        (0..20).map(|_| shared.client(options(), Credentials::token(token.clone())).unwrap()).collect::<Vec<_>>()
    };
    let read_all = ConsumerOptions { from: From::Earliest, stop_at_end: true, ..Default::default() };
    for (own, connections) in [("shield:cluster", 4), ("publish:nothing", 24)] {
        let clients = connect(cluster.token("system-shield", &[own]));
        for client in &clients {
            let producer = client.producer("events", ProducerOptions::default()).await.unwrap();
            let receipt = producer.publish(NewEvent::new("x")).await.unwrap();
            let mut consumer = client.consumer("events", read_all.clone()).await.unwrap();
            let mut count = 0;
            while consumer.next().await.unwrap().is_some() {
                count += 1;
            }
            assert_eq!(count, receipt.offset + 1);
        }
        assert_eq!(cluster.metric(0, "arqon_connections").await, connections, "{own}");
        drop(clients);
        until("all clients have disconnected", async || cluster.metric(0, "arqon_connections").await == 0).await;
    }
    cluster.shutdown().await;
}
