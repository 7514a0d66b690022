//! Tokens that a server rejects when the client connects.

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use arqon_sdk::{Client, Credentials, NewEvent, Options, ProducerOptions, wire::ErrorCode};
use arqon_test_support::fake::Bus;

/// A bus with the topic `t`, and a callback that returns the tokens `token-0`, `token-1` and so on.
async fn bus() -> (Bus, Credentials) {
    let bus = Bus::start(1).await;
    bus.state().create("t", 1);
    let given = Arc::new(AtomicUsize::new(0));
    let credentials = Credentials::token_from(move || match given.fetch_add(1, Ordering::Relaxed) {
        // The first refresh fails.
        1 => Err("not now"),
        number => Ok(format!("token-{number}")),
    });
    (bus, credentials)
}

#[tokio::test]
async fn rejected_token_is_refreshed_transparently() {
    let (mut bus, credentials) = bus().await;
    let client = Client::connect_with(Options::new(bus.servers(), ""), credentials).await.unwrap();
    let producer = client.producer("t", ProducerOptions::default()).await.unwrap();
    producer.publish(NewEvent::new("a")).await.unwrap();
    bus.state().expired_tokens.insert("token-0".into());
    bus.kill(0).await;
    bus.restart(0).await;
    producer.publish(NewEvent::new("b")).await.unwrap();
    assert_eq!(bus.state().payloads("t", 0), ["a", "b"]);
}

#[tokio::test]
async fn rejected_first_token_fails_connect() {
    let (bus, credentials) = bus().await;
    bus.state().expired_tokens.insert("token-0".into());
    let rejected = Client::connect_with(Options::new(bus.servers(), ""), credentials).await.err().unwrap();
    assert_eq!(rejected.code(), Some(ErrorCode::AuthenticationFailed));
}

#[tokio::test]
async fn an_accepted_client_waits_while_the_clocks_are_behind_its_token() {
    let mut bus = Bus::start(1).await;
    bus.state().create("t", 1);
    let options = Options::new(bus.servers(), "token");
    let client = Client::connect(options.clone()).await.unwrap();
    let producer = client.producer("t", ProducerOptions::default()).await.unwrap();
    bus.state().clocks_behind = true;
    bus.kill(0).await;
    bus.restart(0).await;

    let rejected = Client::connect(options).await.err().unwrap();
    assert_eq!(rejected.exact_code(), Some(ErrorCode::TokenNotYetValid), "a new client fails at once");

    let refused_count = || bus.state().seen["refused"];
    let before = refused_count();
    let mut published = pin!(producer.publish(NewEvent::new("a")));
    let retried = async {
        while refused_count() < before + 3 {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        result = &mut published => panic!("the publish ended with {result:?}"),
        () = retried => bus.state().clocks_behind = false,
    }
    assert_eq!(published.await.unwrap().offset, 0);
}

/// One node is configured with a different token key.
#[tokio::test]
async fn single_rejecting_server_is_skipped() {
    let bus = Bus::start(3).await;
    bus.state().create("t", 1);
    bus.lead("t", 0, 1);
    bus.state().rejecting.insert(1);
    let options = Options::new(bus.servers(), "token");
    // Repeat, because a client picks its first server at random.
    for _ in 0..8 {
        Client::connect(options.clone()).await.unwrap();
    }
    let client = Client::connect(options.clone()).await.unwrap();
    let producer = client.producer("t", ProducerOptions::default()).await.unwrap();
    let refused_count = bus.state().seen.get("refused").copied().unwrap_or_default();
    let published = producer.publish(NewEvent::new("a"));
    let another_leads = async {
        while bus.state().seen.get("refused").copied().unwrap_or_default() == refused_count {
            tokio::task::yield_now().await;
        }
        bus.lead("t", 0, 2);
    };
    let (published, ()) = tokio::join!(published, another_leads);
    published.expect("the publish waits for a leader that accepts the token");

    bus.state().rejecting.extend([0, 2]);
    let rejected = Client::connect(options).await.err().unwrap();
    assert_eq!(rejected.code(), Some(ErrorCode::AuthenticationFailed), "all nodes reject the token");
}

/// Node 0 has missed the revocation.
#[tokio::test]
async fn a_revoked_token_is_not_tried_on_other_nodes_and_works_once_restored() {
    let bus = Bus::start(2).await;
    bus.state().create("t", 1);
    bus.lead("t", 0, 1);
    bus.state().revoking.insert(1);
    let client = Client::connect(Options::new([bus.address(0)], "token")).await.unwrap();
    let publish = async || client.producer("t", ProducerOptions::default()).await?.publish(NewEvent::new("a")).await;
    assert_eq!(publish().await.unwrap_err().exact_code(), Some(ErrorCode::TokenRevoked));

    bus.lead("t", 0, 0);
    assert_eq!(publish().await.unwrap_err().exact_code(), Some(ErrorCode::TokenRevoked));
    assert!(bus.state().payloads("t", 0).is_empty());

    bus.state().revoking.clear();
    assert_eq!(publish().await.unwrap().offset, 0);
}

/// The refusal comes before the name is resolved.
#[tokio::test]
async fn the_token_is_not_sent_to_another_machine_without_tls() {
    let error = Client::connect(Options::new(["bus1.invalid:7700"], "token")).await.map(drop).unwrap_err();
    assert!(error.to_string().contains("write tcp://bus1.invalid:7700"), "{error}");

    let bus = Bus::start(1).await;
    Client::connect(Options::new([format!("tcp://{}", bus.address(0))], "token")).await.unwrap();
}
