//! Token expiry and renewal.
#![expect(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::{
    convert::Infallible,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};

use arqon_proto::{Claims, TokenAlgorithm, TokenKeyPair, TokenSigner, wire};
use arqon_sdk::{
    Client as Sdk, ConsumerOptions, Credentials, Error, From, NewEvent, Options, ProducerOptions, WorkerOptions,
};
use arqon_test_cluster::{Client, Cluster, TIMEOUT, batch, fetch_from, now_seconds, payloads, until};
use tokio::time::timeout;
use wire::{ErrorCode, frame::Body};

/// Long enough for a slow machine to connect with it, in seconds.
const SHORT: u64 = 5;

fn hello(token: String) -> Body {
    Body::Hello(wire::Hello { version: 1, token, ..Default::default() })
}

fn short_token(cluster: &Cluster, permissions: &[&str]) -> String {
    let claims = Claims { exp: now_seconds() + SHORT, ..cluster.claims("acme", permissions) };
    cluster.signer.mint(&claims).unwrap()
}

fn options(cluster: &Cluster) -> Options {
    let mut options = Options::new([cluster.addresses[0].client.to_string()], "");
    options.request_timeout = TIMEOUT;
    options
}

/// Returns when the node has ended the session of `witness`, as its token has expired.
async fn expired(mut witness: Client) {
    let (id, last) = witness.receive().await.unwrap();
    let last = last.unwrap_err();
    assert_eq!((id, last.code(), last.exact()), (0, ErrorCode::AuthenticationFailed, ErrorCode::TokenExpired));
    assert!(witness.receive().await.is_none(), "closed");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_continues_with_a_renewed_token() {
    let cluster = Cluster::start(1).await;
    cluster.create(0, "events", 1).await.unwrap();
    let first = short_token(&cluster, &["subscribe:events"]);
    let witness = cluster.connect(0, &first).await;
    let mut client = cluster.connect(0, &first).await;
    assert!((1..=SHORT * 1_000).contains(&client.welcome.token_ms), "{}", client.welcome.token_ms);
    let wait_ms = 30_000;
    let waiting = client.send(Body::Fetch(wire::Fetch { wait_ms, ..fetch_from("events", 0) }), &[]).await;
    // A rejected renewal changes nothing.
    let theirs = client.request(hello(cluster.token("other", &["publish:*"])), &[]).await.unwrap_err();
    assert_eq!((theirs.code(), theirs.field.as_str()), (ErrorCode::AuthenticationFailed, "token"));
    let eve = Claims { sub: "eve".into(), ..cluster.claims("acme", &["publish:*"]) };
    let eve = client.request(hello(cluster.signer.mint(&eve).unwrap()), &[]).await.unwrap_err();
    assert_eq!((eve.code(), eve.field.as_str()), (ErrorCode::AuthenticationFailed, "token"));
    assert!(eve.message.contains("different subject"), "{}", eve.message);
    let broken = client.request(hello("a.b.c".into()), &[]).await.unwrap_err();
    assert_eq!((broken.code(), broken.exact()), (ErrorCode::AuthenticationFailed, ErrorCode::TokenMalformed));
    let denied = client.produce("events", 0, batch(&["x"])).await.unwrap_err();
    assert_eq!(denied.code(), ErrorCode::AuthorizationDenied);

    let next = hello(cluster.token("acme", &["subscribe:events", "publish:events"]));
    let Ok((Body::Welcome(welcome), _)) = client.request(next, &[]).await else { panic!() };
    assert!(welcome.token_ms > 500_000, "{}", welcome.token_ms);
    expired(witness).await;
    let produce = wire::Produce { topic: "events".into(), ..Default::default() };
    let written = client.send(Body::Produce(produce), &[batch(&["late"])]).await;
    let mut is_written = false;
    let mut is_read = false;
    while !(is_written && is_read) {
        match client.receive().await.unwrap() {
            (id, Ok((Body::Produced(_), _))) if id == written => is_written = true,
            (id, Ok((Body::Fetched(_), body))) if id == waiting => is_read = payloads(body) == ["late"],
            other => panic!("{other:?}"),
        }
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_client_keeps_working_across_token_renewals() {
    let cluster = Cluster::start(1).await;
    for topic in ["events", "quiet", "x.jobs"] {
        cluster.create(0, topic, 1).await.unwrap();
    }
    let signer = cluster.signer.clone();
    let claims = cluster.claims("acme", &["publish:*", "subscribe:*"]);
    let given = Arc::new(AtomicUsize::new(0));
    let credentials = Credentials::token_from({
        let given = given.clone();
        move || {
            given.fetch_add(1, Ordering::Relaxed);
            Ok::<_, Infallible>(signer.mint(&Claims { exp: now_seconds() + SHORT, ..claims.clone() }).unwrap())
        }
    });
    let client = Sdk::connect_with(options(&cluster), credentials).await.unwrap();
    let producer = client.producer("events", ProducerOptions::default()).await.unwrap();
    let mut waits = client.consumer("quiet", ConsumerOptions::default()).await.unwrap();
    let options = WorkerOptions { group: "g".into(), ..WorkerOptions::default() };
    let mut works = client.worker("x.jobs", options).await.unwrap();
    // Both requests start before the first token expires, and are answered long after.
    let waits = tokio::spawn(async move { waits.next().await.unwrap().unwrap().payload });
    let works = tokio::spawn(async move {
        let job = works.next().await.unwrap().unwrap();
        job.ack().await.unwrap();
        (job.attempt, job.delivery())
    });
    let mut count = 0u32;
    while given.load(Ordering::Relaxed) < 4 {
        producer.publish(NewEvent::new(count.to_string())).await.unwrap();
        count += 1;
    }
    for topic in ["quiet", "x.jobs"] {
        let producer = client.producer(topic, ProducerOptions::default()).await.unwrap();
        producer.publish(NewEvent::new("late")).await.unwrap();
    }
    assert_eq!(timeout(TIMEOUT, waits).await.unwrap().unwrap(), "late");
    assert_eq!(timeout(TIMEOUT, works).await.unwrap().unwrap(), (1, 1));
    let options = ConsumerOptions { from: From::Earliest, stop_at_end: true, ..Default::default() };
    let mut reader = client.consumer("events", options).await.unwrap();
    for number in 0..count {
        assert_eq!(reader.next().await.unwrap().unwrap().payload, number.to_string());
    }
    assert!(reader.next().await.unwrap().is_none(), "each event is stored once");
    cluster.shutdown().await;
}

fn write(path: &Path, token: &str) {
    std::fs::write(path, format!("{token}\n")).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_waits_for_a_late_token_renewal() {
    let cluster = Cluster::start(1).await;
    cluster.create(0, "events", 1).await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("token");
    let first = short_token(&cluster, &["publish:*"]);
    write(&path, &first);
    let ends = now_seconds() + SHORT;
    let client = Sdk::connect_with(options(&cluster), Credentials::token_file(&path)).await.unwrap();
    let fixed = Sdk::connect(Options { token: first, ..options(&cluster) }).await.unwrap();
    let producer = client.producer("events", ProducerOptions::default()).await.unwrap();
    producer.publish(NewEvent::new("in time")).await.unwrap();
    // A half-written or invalid token file must not stop the client either.
    write(&path, "junk");
    // Nodes count whole seconds.
    until("the token has expired on every connection", async || now_seconds() > ends + 1).await;
    let publish = producer.publish(NewEvent::new("late"));
    tokio::pin!(publish);
    // A client with a fixed token gets TOKEN_EXPIRED.
    let ended = async {
        loop {
            match fixed.describe_topic("events").await {
                Err(error) if error.exact_code() == Some(ErrorCode::TokenExpired) => return error,
                _ => tokio::task::yield_now().await,
            }
        }
    };
    tokio::select! {
        published = &mut publish => panic!("{published:?}"),
        error = ended => assert_eq!(error.code(), Some(ErrorCode::AuthenticationFailed)),
    }
    write(&path, &cluster.token("acme", &["publish:*"]));
    assert_eq!(timeout(TIMEOUT, publish).await.unwrap().unwrap().offset, 1);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_tokens_get_distinct_error_codes_on_connect() {
    let cluster = Cluster::start(1).await;
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("token");
    let connect_error = async |token: &str| {
        write(&path, token);
        Sdk::connect_with(options(&cluster), Credentials::token_file(&path)).await.err().unwrap()
    };
    let ended = Claims { exp: now_seconds() - 1, ..cluster.claims("acme", &[]) };
    let error = connect_error(&cluster.signer.mint(&ended).unwrap()).await;
    assert_eq!(error.exact_code(), Some(ErrorCode::TokenExpired));
    assert_eq!(error.to_string(), "AUTHENTICATION_FAILED: the token has expired (TOKEN_EXPIRED)");
    assert_eq!(connect_error("a.b.c").await.exact_code(), Some(ErrorCode::TokenMalformed));
    let error = Sdk::connect(options(&cluster)).await.err().unwrap();
    assert_eq!(error.exact_code(), Some(ErrorCode::TokenMissing));
    let other = TokenKeyPair::generate().unwrap();
    let other = TokenSigner::from_pem(TokenAlgorithm::EdDSA, None, other.private_key_pem.as_bytes());
    let error = connect_error(&other.unwrap().mint(&cluster.claims("acme", &[])).unwrap()).await;
    assert_eq!(error.exact_code(), Some(ErrorCode::AuthenticationFailed), "a token signed with another key");
    assert!(matches!(connect_error("").await, Error::Invalid { field, .. } if field == "token_file"));
    cluster.shutdown().await;
}
