//! TLS from clients to the Shield, and from the Shield to the nodes.

use std::time::Duration;

use arqon_sdk::{Client, ConsumerOptions, From, NewEvent, Options, ProducerOptions};
use arqon_shield::{Auth, AuthKey, Config, Limits, Shield, Spine, Tls};
use arqon_test_cluster::{Certificates, Cluster};

/// A timeout that no test reaches.
const LONG_MS: u64 = arqon_test_cluster::TIMEOUT.as_millis() as u64;

async fn shield(cluster: &Cluster, brokers_ca: bool, request_ms: u64) -> Shield {
    let node = &cluster.configs[0];
    let files = node.tls.clone().unwrap();
    let key = &node.auth.keys[0];
    let key = AuthKey { kid: None, algorithm: key.algorithm, public_key_file: key.public_key_file.clone() };
    let token_file = cluster.data(0).with_extension("shield");
    std::fs::write(&token_file, cluster.token("system-shield", &["shield:cluster"])).unwrap();
    let config = Config {
        listen: "127.0.0.1:0".into(),
        admin: "127.0.0.1:0".into(),
        admin_token_file: None,
        admin_tls: None,
        servers: vec![cluster.addresses[0].client.to_string()],
        dev: false,
        auth: Auth { keys: vec![key], ..Auth::default() },
        tls: Tls {
            certificate_file: Some(files.certificate_file),
            key_file: Some(files.key_file),
            ca_file: brokers_ca.then_some(files.ca_file),
        },
        spine: Spine { token_file: Some(token_file) },
        limits: Limits { handshake_ms: LONG_MS, ping_ms: LONG_MS, write_ms: LONG_MS, request_ms, ..Limits::default() },
    };
    Shield::start(config).await.unwrap()
}

fn options(cluster: &Cluster, shield: &Shield, scheme: &str, ca: Option<&str>) -> Options {
    let mut options = Options::new([format!("{scheme}://{}", shield.address())], cluster.admin());
    options.ca = ca.map(|ca| ca.as_bytes().to_vec());
    (options.request_timeout, options.connect_timeout) = (arqon_test_cluster::TIMEOUT, arqon_test_cluster::TIMEOUT);
    options
}

async fn refused(cluster: &Cluster, shield: &Shield, scheme: &str, ca: Option<&str>) -> String {
    let refusal = Client::connect(options(cluster, shield, scheme, ca)).await.err();
    let error = refusal.expect("the client is refused").to_string();
    assert!(!error.contains('\n'), "{error}");
    error
}

#[tokio::test(flavor = "multi_thread")]
async fn events_flow_with_tls_on_both_sides_of_the_shield() {
    let ours = Certificates::generate();
    let theirs = Certificates::generate();
    let cluster = Cluster::start_with(1, Some(&ours)).await;
    cluster.create(0, "events", 1).await.unwrap();
    let shield = shield(&cluster, true, LONG_MS).await;
    assert!(shield.is_secure());
    assert!(refused(&cluster, &shield, "wss", None).await.contains("TLS needs a CA certificate"));
    let error = refused(&cluster, &shield, "wss", Some(&theirs.ca)).await;
    assert!(error.contains("TLS handshake: invalid peer certificate"), "{error}");
    let error = refused(&cluster, &shield, "ws", Some(&ours.ca)).await;
    assert!(error.contains("wss://"), "{error}");

    let options = options(&cluster, &shield, "wss", Some(&ours.ca));
    let client = Client::connect(options).await.expect("a client that trusts the CA is accepted");
    let producer = client.producer("events", ProducerOptions::default()).await.unwrap();
    let payload = vec![7; 300_000];
    for _ in 0..10 {
        producer.publish(NewEvent::new(payload.clone())).await.unwrap();
    }
    let options = ConsumerOptions { from: From::Earliest, stop_at_end: true, ..Default::default() };
    let mut consumer = client.consumer("events", options).await.unwrap();
    let mut count = 0;
    while let Some(event) = consumer.next().await.unwrap() {
        assert_eq!(event.payload, payload);
        count += 1;
    }
    assert_eq!(count, 10);
    assert_eq!(cluster.metric(0, "arqon_attached_clients").await, 1, "the client uses a shared connection");
    shield.shutdown().await;
    cluster.shutdown().await;
}

/// The Shield authenticates clients itself, so the missing CA shows only on a request. The client sees just a timeout.
#[tokio::test(flavor = "multi_thread")]
async fn requests_time_out_if_the_shield_lacks_the_nodes_ca() {
    let ours = Certificates::generate();
    let cluster = Cluster::start_with(1, Some(&ours)).await;
    cluster.create(0, "events", 1).await.unwrap();
    // The request can never succeed, so a short timeout is enough.
    let shield = shield(&cluster, false, 200).await;
    let options = options(&cluster, &shield, "wss", Some(&ours.ca));
    let options = Options { request_timeout: Duration::from_secs(2), ..options };
    let client = Client::connect(options).await.expect("the Shield authenticates the client itself");
    let error = client.describe_topic("events").await.err().unwrap().to_string();
    assert!(error.contains("timed out"), "{error}");
    shield.shutdown().await;
    cluster.shutdown().await;
}
