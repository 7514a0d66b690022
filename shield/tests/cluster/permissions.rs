//! Checks every frame type against every permission, through a Shield.

use arqon_proto::{decode_frame, encode_frame, wire};
use arqon_shield::{Auth, Config, Limits, Shield, Spine, Tls};
use arqon_test_cluster::{
    Cluster, TIMEOUT,
    operations::{TOKENS, frames, mint, prepare},
    until,
};
use futures_util::{SinkExt, StreamExt};
use tokio::time::timeout;
use tokio_tungstenite::{
    connect_async,
    tungstenite::{Message, client::IntoClientRequest},
};
use wire::{ErrorCode, frame::Body};

/// Frames that only nodes accept.
const NODES_ONLY: [&str; 8] = [
    "ConfigureQueue",
    "ChangeSchedule",
    "ListSchedules",
    "CreateTopic",
    "PauseQueueRequest",
    "ListDeadLettersRequest",
    "HandleDeadLettersRequest",
    "AcknowledgePulses",
];

pub async fn start_shield(cluster: &Cluster, folder: &std::path::Path) -> Shield {
    let token_file = folder.join("shield.token");
    std::fs::write(&token_file, cluster.token("ops", &["shield:cluster"])).unwrap();
    Shield::start(Config {
        listen: "127.0.0.1:0".into(),
        admin: "127.0.0.1:0".into(),
        admin_token_file: None,
        admin_tls: None,
        servers: vec![cluster.addresses[0].client.to_string()],
        dev: false,
        auth: Auth::default(),
        tls: Tls::default(),
        spine: Spine { token_file: Some(token_file) },
        limits: Limits { handshake_ms: TIMEOUT.as_millis() as u64, ..Limits::default() },
    })
    .await
    .unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_frame_is_allowed_to_exactly_the_expected_tokens() {
    let cluster = Cluster::start_tuned(1, |config| config.auth.strict_permissions = true).await;
    prepare(&cluster).await;
    let folder = tempfile::tempdir().unwrap();
    let shield = start_shield(&cluster, folder.path()).await;
    let connect = async |token: &str| {
        let url = format!("ws://{}/v1/ws?access_token={}", shield.address(), mint(&cluster, token));
        let mut request = url.into_client_request().unwrap();
        request.headers_mut().insert("sec-websocket-protocol", "arqonbus.v1".parse().unwrap());
        connect_async(request).await.ok()
    };
    until("the Shield knows the keys", async || connect("").await.is_some()).await;

    let mut wrong = Vec::new();
    for name in TOKENS {
        let (mut socket, _) = connect(name).await.unwrap();
        let mut is_allowed = async |body: Body| {
            let frame = encode_frame(&wire::Frame { request_id: 1, body: Some(body) }, 0).unwrap();
            socket.send(Message::Binary(frame)).await.unwrap();
            loop {
                if let Message::Binary(answer) = timeout(TIMEOUT, socket.next()).await.unwrap().unwrap().unwrap() {
                    let answer = decode_frame::<wire::Frame>(answer).unwrap().0.body;
                    return !matches!(answer, Some(Body::Error(error)) if error.code() == ErrorCode::AuthorizationDenied);
                }
            }
        };
        assert!(is_allowed(Body::Hello(wire::Hello { version: 1, ..Default::default() })).await);
        for frame in frames(true) {
            let changes_budget = matches!(&frame.body, Body::ChangeBudget(request) if request.change.is_some());
            let expected = frame.allowed.contains(name) && !changes_budget && !NODES_ONLY.contains(&frame.message);
            if is_allowed(frame.body.clone()).await != expected {
                wrong.push(format!("{name:?} should be allowed {expected}: {:?}", frame.body));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
    shield.shutdown().await;
    cluster.shutdown().await;
}
