//! A Shield with its own token fetches authentication settings from the nodes.

use std::path::Path;

use arqon_proto::wire;
use arqon_sdk::{Client, Options};
use arqon_shield::{Auth, Config, Limits, Shield, Spine, Tls};
use arqon_test_cluster::{Cluster, TIMEOUT, authorized, get, until};
use futures_util::StreamExt;
use tokio::time::timeout;
use tokio_tungstenite::{
    connect_async,
    tungstenite::{Message, client::IntoClientRequest},
};

async fn start_without_keys(cluster: &Cluster, token_file: &Path) -> Shield {
    Shield::start(Config {
        listen: "127.0.0.1:0".into(),
        admin: "127.0.0.1:0".into(),
        admin_token_file: None,
        admin_tls: None,
        servers: vec![cluster.addresses[0].client.to_string()],
        dev: false,
        auth: Auth::default(),
        tls: Tls::default(),
        spine: Spine { token_file: Some(token_file.to_owned()) },
        limits: Limits { handshake_ms: TIMEOUT.as_millis() as u64, ..Limits::default() },
    })
    .await
    .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shield_without_keys_is_not_ready_until_the_nodes_accept_its_token() {
    let cluster = Cluster::start(1).await;
    let folder = tempfile::tempdir().unwrap();
    let token_file = folder.path().join("shield.token");
    std::fs::write(&token_file, "not.a.token").unwrap();
    let shield = start_without_keys(&cluster, &token_file).await;
    let (status, text) = get(shield.admin_address(), "/readyz").await;
    assert_eq!(status, 503);
    assert!(text.contains("spine.token_file"), "{text}");

    std::fs::write(&token_file, cluster.token("ops", &["shield:cluster"])).unwrap();
    until("the Shield is ready", async || get(shield.admin_address(), "/readyz").await.0 == 200).await;
    let url = format!("ws://{}/v1/ws", shield.address());
    Client::connect(Options::new([url], cluster.token("acme", &["subscribe:*"]))).await.unwrap();
    shield.shutdown().await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shield_needs_no_keys_and_ends_connections_whose_token_is_revoked() {
    let cluster = Cluster::start(1).await;
    cluster.create(0, "events", 1).await.unwrap();
    let folder = tempfile::tempdir().unwrap();
    let token_file = folder.path().join("shield.token");
    std::fs::write(&token_file, cluster.token("ops", &["shield:cluster"])).unwrap();
    let shield = start_without_keys(&cluster, &token_file).await;
    let url = format!("ws://{}/v1/ws", shield.address());
    let token = cluster.signer.mint_with_id(&cluster.claims("acme", &["subscribe:*"]), "7").unwrap();
    until("the Shield has the authentication settings", async || {
        match Client::connect(Options::new([url.clone()], &*token)).await {
            Ok(client) => client.describe_topic("events").await.is_ok(),
            Err(_) => false,
        }
    })
    .await;

    let connect = async || {
        let mut request = url.as_str().into_client_request().unwrap();
        let offered = format!("arqonbus.v1, arqonbus.bearer.{token}");
        request.headers_mut().insert("sec-websocket-protocol", offered.parse().unwrap());
        connect_async(request).await.unwrap().0
    };
    let mut page = connect().await;
    let revoke = wire::RevokeTokensRequest { id: "7".into(), ..Default::default() };
    cluster.control(0).await.revoke_tokens(authorized(revoke, &cluster.admin())).await.unwrap();
    for socket in [&mut page, &mut connect().await] {
        let Message::Close(Some(close)) = timeout(TIMEOUT, socket.next()).await.unwrap().unwrap().unwrap() else {
            panic!("the token is revoked")
        };
        assert_eq!((u16::from(close.code), close.reason.as_str()), (4402, "the token was revoked"));
    }
    shield.shutdown().await;
    cluster.shutdown().await;
}
