//! Tests the gateway as clients see it: authentication, session close and limits.

#![expect(clippy::unwrap_used, reason = "a test may panic")]

#[path = "gateway/failover.rs"]
mod failover;

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use arqon_proto::{
    BatchBuilder, Claims, Compression, Record, TokenAlgorithm, TokenKeyPair, TokenSigner, decode_frame, encode_frame,
    wire,
};
use arqon_sdk::{Client, ConsumerOptions, NewEvent, Options, ProducerOptions, WorkerOptions};
use arqon_shield::{Auth, AuthKey, Config, Limits, Shield, Spine, Tls};
use arqon_test_support::fake::{Bus, Fault, Kind};
use bytes::{Bytes, BytesMut};
use futures_util::{SinkExt, StreamExt};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tokio_tungstenite::{
    MaybeTlsStream, WebSocketStream, connect_async,
    tungstenite::{
        Error, Message,
        client::IntoClientRequest,
        http::HeaderValue,
        protocol::frame::{
            Frame,
            coding::{Data, OpCode},
        },
    },
};
use wire::{ErrorCode, frame::Body};

type Socket = WebSocketStream<MaybeTlsStream<TcpStream>>;

/// Generous timeout for operations that should succeed.
const TIMEOUT: Duration = Duration::from_secs(60);

struct Gateway {
    bus: Bus,
    shield: Shield,
    signer: TokenSigner,
    config: Config,
    _folder: tempfile::TempDir,
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

impl Gateway {
    /// Starts three fake nodes with the topics `t`, `x.jobs` and `x.results`, and a Shield in front of them.
    async fn start(limit: impl FnOnce(&mut Limits)) -> Self {
        let bus = Bus::start(3).await;
        for topic in ["t", "x.jobs", "x.results"] {
            bus.state().create(topic, 1);
        }
        let folder = tempfile::tempdir().unwrap();
        let pair = TokenKeyPair::generate().unwrap();
        let public_key_file = folder.path().join("token.pub.pem");
        std::fs::write(&public_key_file, &pair.public_key_pem).unwrap();
        // Tests of a particular timeout override it.
        let long = TIMEOUT.as_millis() as u64;
        let mut limits =
            Limits { handshake_ms: long, ping_ms: long, write_ms: long, request_ms: long, ..Limits::default() };
        limit(&mut limits);
        let key = AuthKey { kid: None, algorithm: TokenAlgorithm::EdDSA, public_key_file };
        let config = Config {
            listen: "127.0.0.1:0".into(),
            admin: "127.0.0.1:0".into(),
            admin_token_file: None,
            admin_tls: None,
            servers: bus.servers(),
            dev: false,
            auth: Auth { keys: vec![key], ..Auth::default() },
            tls: Tls::default(),
            spine: Spine::default(),
            limits,
        };
        let signer = TokenSigner::from_pem(TokenAlgorithm::EdDSA, None, pair.private_key_pem.as_bytes()).unwrap();
        Self { bus, shield: Shield::start(config.clone()).await.unwrap(), signer, config, _folder: folder }
    }

    fn token_for(&self, tenant: &str, permissions: &[&str], lifetime_s: i64) -> String {
        self.token_of("ada", tenant, permissions, lifetime_s)
    }

    fn token_of(&self, subject: &str, tenant: &str, permissions: &[&str], lifetime_s: i64) -> String {
        let exp = now().saturating_add_signed(lifetime_s);
        let permissions = permissions.iter().map(ToString::to_string).collect();
        let claims = Claims {
            sub: subject.into(),
            tenant_id: tenant.into(),
            aud: "arqonbus".into(),
            exp,
            iat: now(),
            role: String::new(),
            permissions,
        };
        self.signer.mint(&claims).unwrap()
    }

    fn token(&self) -> String {
        self.token_for("acme", &["publish:*", "subscribe:*"], 600)
    }

    fn url(&self) -> String {
        format!("ws://{}/v1/ws", self.shield.address())
    }

    async fn open(&self) -> Socket {
        self.open_with(&self.token(), 0).await
    }

    /// Opens a session and completes the `Hello` exchange.
    async fn open_with(&self, token: &str, credit_bytes: u64) -> Socket {
        let mut socket = handshake(&self.url(), Some(token), "arqonbus.v1").await.unwrap();
        let hello = wire::Hello { version: 1, client: "test".into(), credit_bytes, ..Default::default() };
        send(&mut socket, 0, Body::Hello(hello)).await;
        let (_, Body::Welcome(welcome), _) = response(&mut socket).await else { panic!() };
        assert_eq!((welcome.version, welcome.node), (1, 0));
        socket
    }

    async fn client(&self) -> Client {
        Client::connect(Options::new([self.url()], self.token())).await.unwrap()
    }

    /// The status line and the body of an admin page.
    async fn admin(&self, path: &str) -> String {
        get(self.shield.admin_address(), path).await
    }

    async fn wait_for_metric(&self, line: &str) {
        let seen = async {
            while !self.admin("/metrics").await.lines().any(|known| known == line) {
                tokio::task::yield_now().await;
            }
        };
        timeout(TIMEOUT, seen).await.expect(line);
    }
}

async fn get(address: std::net::SocketAddr, path: &str) -> String {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut page = String::new();
    stream.read_to_string(&mut page).await.unwrap();
    page
}

async fn handshake(url: &str, token: Option<&str>, subprotocol: &str) -> Result<Socket, Error> {
    let mut request = url.into_client_request().unwrap();
    if let Some(token) = token {
        request.headers_mut().insert("authorization", format!("Bearer {token}").parse().unwrap());
    }
    if !subprotocol.is_empty() {
        request.headers_mut().insert("sec-websocket-protocol", HeaderValue::from_str(subprotocol).unwrap());
    }
    connect_async(request).await.map(|(socket, _)| socket)
}

fn encoded(id: u64, body: Body) -> Bytes {
    encode_frame(&wire::Frame { request_id: id, body: Some(body) }, 0).unwrap()
}

async fn send(socket: &mut Socket, id: u64, body: Body) {
    socket.send(Message::Binary(encoded(id, body))).await.unwrap();
}

/// The next frame, or the code with which the session was closed.
async fn next(socket: &mut Socket) -> Result<(u64, Body, Bytes), u16> {
    loop {
        match timeout(TIMEOUT, socket.next()).await.expect("an answer") {
            Some(Ok(Message::Binary(frame))) => {
                let (frame, payload) = decode_frame::<wire::Frame>(frame).unwrap();
                return Ok((frame.request_id, frame.body.unwrap(), payload));
            }
            Some(Ok(Message::Close(Some(close)))) => return Err(close.code.into()),
            Some(Ok(_)) => {}
            other => panic!("{other:?}"),
        }
    }
}

async fn response(socket: &mut Socket) -> (u64, Body, Bytes) {
    next(socket).await.expect("a frame")
}

async fn error_response(socket: &mut Socket) -> wire::Error {
    match response(socket).await {
        (_, Body::Error(error), _) => error,
        other => panic!("{other:?}"),
    }
}

fn describe() -> Body {
    Body::DescribeTopic(wire::DescribeTopic { topic: "t".into() })
}

fn fetch() -> Body {
    Body::Fetch(wire::Fetch { topic: "t".into(), ..Default::default() })
}

#[tokio::test]
async fn each_rejected_handshake_has_the_right_status() {
    let gateway = Gateway::start(|_| {}).await;
    let url = gateway.url();
    let good = gateway.token();
    let expired = gateway.token_for("acme", &[], -10);
    let other = Gateway::start(|_| {}).await.token();
    for (url, token, subprotocol, expected) in [
        (url.replace("/v1/ws", "/v2"), Some(&good), "arqonbus.v1", (404, "/v1/ws")),
        (url.clone(), Some(&good), "", (426, "arqonbus.v1")),
        (url.clone(), Some(&good), "other", (426, "arqonbus.v1")),
        (url.clone(), None, "arqonbus.v1", (401, "missing")),
        (url.clone(), Some(&expired), "arqonbus.v1", (401, "expired")),
        (url.clone(), Some(&other), "arqonbus.v1", (401, "signature")),
        (url.clone(), Some(&"junk".to_owned()), "arqonbus.v1", (401, "malformed")),
    ] {
        let Err(Error::Http(response)) = handshake(&url, token.map(String::as_str), subprotocol).await else {
            panic!()
        };
        let text = String::from_utf8(response.body().clone().unwrap_or_default()).unwrap();
        assert_eq!(response.status().as_u16(), expected.0, "{text}");
        assert!(text.contains(expected.1), "{text}");
    }
    let plain = get(gateway.shield.address(), "/v1/ws").await;
    assert!(
        plain.starts_with("HTTP/1.1 426") && plain.ends_with("\n\r\nthis port serves only WebSocket at /v1/ws\n"),
        "{plain}"
    );
    handshake(&format!("{url}?a=b&access_token={good}"), None, "arqonbus.v1").await.expect("browsers set no headers");
    gateway.wait_for_metric("arqon_shield_refused_handshakes_total{reason=\"token\"} 4").await;
}

/// A browser exposes neither the status nor the body of a rejected handshake.
#[tokio::test]
async fn browsers_send_the_token_as_a_subprotocol_and_get_close_reasons() {
    let gateway = Gateway::start(|_| {}).await;
    let good = gateway.token();
    let expired = gateway.token_for("acme", &[], -10);
    let bearer = |token: &str| format!("arqonbus.v1, arqonbus.bearer.{token}");
    let mut browser = handshake(&gateway.url(), None, &bearer(&good)).await.unwrap();
    send(&mut browser, 0, Body::Hello(wire::Hello { version: 1, ..Default::default() })).await;
    assert!(matches!(response(&mut browser).await, (_, Body::Welcome(_), _)));

    // Behind a proxy with Basic authentication the browser sends those credentials too.
    let mut request = gateway.url().into_client_request().unwrap();
    request.headers_mut().insert("authorization", "Basic YWRhOnNlY3JldA==".parse().unwrap());
    request.headers_mut().insert("sec-websocket-protocol", bearer(&good).parse().unwrap());
    let (mut browser, _) = connect_async(request).await.unwrap();
    send(&mut browser, 0, Body::Hello(wire::Hello { version: 1, ..Default::default() })).await;
    assert!(matches!(response(&mut browser).await, (_, Body::Welcome(_), _)));

    let mut config = gateway.config.clone();
    config.auth.allowed_origins = vec!["https://app.example".into()];
    let strict = Shield::start(config).await.unwrap();
    let refused = async |origin: Option<&str>, token: &str| {
        let mut request = format!("ws://{}/v1/ws", strict.address()).into_client_request().unwrap();
        let headers = request.headers_mut();
        headers.insert("sec-websocket-protocol", bearer(token).parse().unwrap());
        if let Some(origin) = origin {
            headers.insert("origin", origin.parse().unwrap());
        }
        let (mut socket, response) = connect_async(request).await.unwrap();
        assert_eq!(response.headers()["sec-websocket-protocol"], "arqonbus.v1", "the token is not echoed");
        // Browser clients send their first frame as soon as they are connected.
        send(&mut socket, 0, Body::Hello(wire::Hello { version: 1, ..Default::default() })).await;
        match timeout(TIMEOUT, socket.next()).await.unwrap().unwrap().unwrap() {
            Message::Close(Some(close)) => (u16::from(close.code), close.reason.to_string()),
            _ => (0, String::new()),
        }
    };
    let app = Some("https://app.example");
    assert_eq!(refused(app, &good).await.0, 0);
    assert_eq!(refused(None, &good).await.0, 0, "clients without an origin are not checked");
    assert_eq!(refused(app, &expired).await, (4401, "the token has expired".into()));
    assert_eq!(refused(app, "").await, (4401, "the token is missing".into()));
    let foreign = refused(Some("https://app.example.org"), &good).await;
    assert_eq!(foreign, (4403, "origin https://app.example.org is not allowed".into()));
}

#[tokio::test]
async fn an_invalid_frame_closes_only_its_own_session() {
    let gateway = Gateway::start(|limits| limits.message_size = 4_096).await;
    let mut bystander = gateway.open().await;
    let bad_header = Bytes::from_static(b"\x08\x00\x00\x00\x04\x00\x00\x00\xff\xff\xff\xff");
    for (message, code) in [
        (Message::text("hello"), 1003),
        (Message::binary(vec![0; 5_000]), 1009),
        (Message::binary("junk"), 1002),
        (Message::binary(Bytes::new()), 1002),
        (Message::binary(b"\xff\xff\xff\xff\xff\xff\xff\xff".as_slice()), 1002),
        (Message::Binary(bad_header), 1007),
    ] {
        let mut socket = gateway.open().await;
        socket.send(message).await.unwrap();
        assert_eq!(next(&mut socket).await.unwrap_err(), code);
    }
    let mut without_hello = handshake(&gateway.url(), Some(&gateway.token()), "arqonbus.v1").await.unwrap();
    send(&mut without_hello, 1, describe()).await;
    assert_eq!(next(&mut without_hello).await.unwrap_err(), 1002);
    send(&mut bystander, 1, describe()).await;
    assert!(matches!(response(&mut bystander).await, (1, Body::TopicDescription(_), _)));
}

/// A client that pipelines requests still gets the responses to the valid ones.
#[tokio::test]
async fn earlier_requests_are_answered_before_a_protocol_error_closes_the_session() {
    let gateway = Gateway::start(|_| {}).await;
    let sized = |size: u32, header_size: u32| {
        let mut message = BytesMut::new();
        message.extend_from_slice(&size.to_le_bytes());
        message.extend_from_slice(&header_size.to_le_bytes());
        message.freeze()
    };
    for (message, named) in [
        (Bytes::from_static(b"junk"), "the size"),
        (sized(400, 0), "the size"),
        (sized(4, 40), "ends within its header"),
        (sized(4, u32::MAX), "over 4 MiB"),
    ] {
        let mut socket = gateway.open().await;
        send(&mut socket, 1, describe()).await;
        socket.send(Message::Binary(message)).await.unwrap();
        assert!(matches!(response(&mut socket).await, (1, Body::TopicDescription(_), _)), "{named}");
        let Some(Ok(Message::Close(Some(close)))) = socket.next().await else { panic!("{named}") };
        assert!(close.reason.contains(named), "{named:?}: {}", close.reason);
    }
    let mut socket = handshake(&gateway.url(), Some(&gateway.token()), "arqonbus.v1").await.unwrap();
    send(&mut socket, 1, describe()).await;
    let Some(Ok(Message::Close(Some(close)))) = socket.next().await else { panic!() };
    assert_eq!(close.reason, "the first frame must be Hello");
}

#[tokio::test]
async fn an_unknown_request_is_rejected_without_closing_the_session() {
    let gateway = Gateway::start(|_| {}).await;
    let mut socket = gateway.open().await;
    // A request id and the unknown frame field 1,000.
    let unknown = b"\x09\x00\x00\x00\x05\x00\x00\x00\x08\x07\xc2\x3e\x00";
    socket.send(Message::Binary(Bytes::from_static(unknown))).await.unwrap();
    let (7, Body::Error(error), _) = response(&mut socket).await else { panic!() };
    assert_eq!((error.code(), error.field.as_str()), (wire::ErrorCode::ValidationError, "body"));
    send(&mut socket, 8, describe()).await;
    assert!(matches!(response(&mut socket).await, (8, Body::TopicDescription(_), _)));
}

/// A browser polls more topics than its in-flight limit allows, and also publishes.
#[tokio::test]
async fn long_polls_block_neither_writes_nor_pings() {
    let gateway = Gateway::start(|limits| limits.requests = 2).await;
    let mut socket = gateway.open().await;
    for id in 1..=6 {
        let fetch = wire::Fetch { topic: "t".into(), wait_ms: 30_000, ..Default::default() };
        send(&mut socket, id, Body::Fetch(fetch)).await;
    }
    send(&mut socket, 7, Body::Ping(wire::Ping {})).await;
    assert_eq!(response(&mut socket).await.0, 7);
    // The event completes the first two polls, which frees permits for the others.
    let mut batch = BatchBuilder::new();
    batch.push(&Record { payload: "event".into(), ..Default::default() }).unwrap();
    let batch = batch.build(Compression::None, None);
    let produce = Body::Produce(wire::Produce { topic: "t".into(), ..Default::default() });
    let produce = wire::Frame { request_id: 8, body: Some(produce) };
    let mut message = BytesMut::from(&encode_frame(&produce, batch.header.batch_size()).unwrap()[..]);
    batch.encode_into(&mut message);
    socket.send(Message::Binary(message.freeze())).await.unwrap();
    let mut answered = Vec::new();
    for _ in 0..7 {
        let (id, body, _) = response(&mut socket).await;
        assert!(matches!((id, &body), (8, Body::Produced(_)) | (1..=6, Body::Fetched(_))), "{body:?}");
        answered.push(id);
    }
    answered.sort_unstable();
    assert_eq!(answered, [1, 2, 3, 4, 5, 6, 8]);
}

#[tokio::test]
async fn sessions_survive_a_node_failure() {
    let mut gateway = Gateway::start(|_| {}).await;
    let client = gateway.client().await;
    let producer = client.producer("t", ProducerOptions::default()).await.unwrap();
    producer.publish(NewEvent::new("0")).await.unwrap();
    gateway.bus.kill(0).await;
    let waiting = tokio::spawn(async move { producer.publish(NewEvent::new("1")).await.unwrap().offset });
    gateway.bus.lead("t", 0, 1);
    assert_eq!(waiting.await.unwrap(), 1);
    let options = ConsumerOptions { stop_at_end: true, ..Default::default() };
    let mut consumer = client.consumer("t", options).await.unwrap();
    for expected in ["0", "1"] {
        assert_eq!(consumer.next().await.unwrap().unwrap().payload, expected);
    }
    gateway.wait_for_metric("arqon_shield_connections 1").await;
    assert!(!gateway.admin("/metrics").await.contains("arqon_shield_closed_total{"));
}

/// A hung broker accepts connections but never responds, so a session that used it would wait for seconds.
#[tokio::test]
async fn new_sessions_skip_a_hung_broker() {
    let mut gateway = Gateway::start(|_| {}).await;
    let hanging = TcpListener::bind("127.0.0.1:0").await.unwrap();
    gateway.config.servers.push(hanging.local_addr().unwrap().to_string());
    gateway.shield = Shield::start(gateway.config.clone()).await.unwrap();
    let first = gateway.open().await;
    gateway.wait_for_metric("arqon_shield_silent_brokers 1").await;
    let others = async {
        for _ in 0..20 {
            let mut socket = gateway.open().await;
            send(&mut socket, 1, describe()).await;
            assert!(matches!(response(&mut socket).await, (1, Body::TopicDescription(_), _)));
        }
    };
    timeout(Duration::from_secs(4), others).await.expect("no session waits for the hung broker");
    drop(first);
}

#[tokio::test]
async fn a_lease_token_authorizes_its_result_through_the_gateway() {
    let gateway = Gateway::start(|_| {}).await;
    let producer = gateway.client().await.producer("x.jobs", ProducerOptions::default()).await.unwrap();
    producer.publish(NewEvent::new("job")).await.unwrap();
    // This token may lease jobs, and publish only the results of its own leases.
    let token = gateway.token_for("acme", &["subscribe:x.jobs", "execute:x"], 600);
    let client = Client::connect(Options::new([gateway.url()], token)).await.unwrap();
    let mut worker = client.worker("x.jobs", WorkerOptions::default()).await.unwrap();
    let job = worker.next().await.unwrap().unwrap();
    job.complete("x.results", NewEvent::new("result")).await.unwrap();
    assert_eq!(gateway.bus.state().payloads("x.results", 0), ["result"]);
    let results = client.producer("x.results", ProducerOptions::default()).await.unwrap();
    let error = results.publish(NewEvent::new("forged")).await.unwrap_err();
    assert_eq!(error.to_string(), "AUTHORIZATION_DENIED: the token does not allow publish:x.results");
}

#[tokio::test]
async fn a_rate_limited_client_gets_a_retry_delay() {
    // At one message per second, some requests are limited unless each takes a second.
    let gateway = Gateway::start(|limits| (limits.connection_rate, limits.connection_burst) = (1, 10)).await;
    let mut socket = gateway.open().await;
    for id in 1..=100 {
        send(&mut socket, id, describe()).await;
    }
    let mut limited = Vec::new();
    for _ in 1..=100 {
        if let (id, Body::Error(error), _) = response(&mut socket).await {
            assert_eq!(error.code(), wire::ErrorCode::RateLimitExceeded);
            assert!((1..=1_001).contains(&error.retry_after_ms), "{}", error.retry_after_ms);
            limited.push(id);
        }
    }
    assert!(!limited.is_empty() && limited.iter().all(|id| *id > 10), "{limited:?}");
    gateway.wait_for_metric(&format!("arqon_shield_rate_limited_total {}", limited.len())).await;
}

#[tokio::test]
async fn one_tenant_s_flood_does_not_affect_another() {
    // The quiet tenant stays within its burst. The flooding one gains one request per second of test time.
    let gateway = Gateway::start(|limits| (limits.tenant_rate, limits.tenant_burst) = (1, 20)).await;
    let mut flooding = gateway.open_with(&gateway.token_for("a", &["subscribe:*"], 600), 0).await;
    let mut quiet = gateway.open_with(&gateway.token_for("b", &["subscribe:*"], 600), 0).await;
    let mut refused = 0;
    for round in 1..=10 {
        for id in 1..=50 {
            send(&mut flooding, id, describe()).await;
        }
        send(&mut quiet, round, describe()).await;
        assert!(matches!(response(&mut quiet).await, (_, Body::TopicDescription(_), _)));
        for _ in 1..=50 {
            refused += usize::from(matches!(response(&mut flooding).await, (_, Body::Error(_), _)));
        }
    }
    assert!(refused > 400, "{refused} of 500");
}

#[tokio::test]
async fn responses_wait_for_credit() {
    let gateway = Gateway::start(|_| {}).await;
    let producer = gateway.client().await.producer("t", ProducerOptions::default()).await.unwrap();
    producer.publish(NewEvent::new(vec![7; 10_000])).await.unwrap();
    let mut socket = gateway.open_with(&gateway.token(), 20_000).await;
    send(&mut socket, 1, fetch()).await;
    let (1, Body::Fetched(_), payload) = response(&mut socket).await else { panic!() };
    assert!(payload.len() > 10_000);
    // A second batch exceeds the remaining credit. Responses without a body need none.
    send(&mut socket, 2, fetch()).await;
    send(&mut socket, 3, describe()).await;
    assert_eq!(response(&mut socket).await.0, 3);
    assert!(timeout(Duration::from_millis(200), socket.next()).await.is_err(), "no credit, no answer");
    send(&mut socket, 0, Body::Credit(wire::Credit { bytes: 20_000 })).await;
    assert_eq!(response(&mut socket).await.0, 2);
}

#[tokio::test]
async fn a_client_that_does_not_read_is_dropped() {
    let gateway = Gateway::start(|limits| {
        limits.write_ms = 2_000;
        limits.requests = 64;
        (limits.send_size, limits.total_send_size) = (4 << 20, 4 << 20);
    })
    .await;
    let producer = gateway.client().await.producer("t", ProducerOptions::default()).await.unwrap();
    producer.publish(NewEvent::new(vec![7; 900_000])).await.unwrap();
    let mut socket = gateway.open().await;
    for id in 1..=60 {
        send(&mut socket, id, fetch()).await;
    }
    gateway.wait_for_metric("arqon_shield_slow_clients_total 1").await;
    let close_code = loop {
        if let Err(code) = next(&mut socket).await {
            break code;
        }
    };
    assert_eq!(close_code, 4413, "the client sees the close code when it resumes reading");
    let mut other = gateway.open().await;
    send(&mut other, 1, fetch()).await;
    assert!(matches!(response(&mut other).await, (1, Body::Fetched(_), _)), "the memory is released");
}

/// Each client's message would fit on its own.
#[tokio::test]
async fn clients_are_disconnected_when_receive_memory_is_exhausted() {
    let gateway = Gateway::start(|limits| (limits.message_size, limits.total_receive_size) = (1 << 20, 16 << 20)).await;
    let part = || Message::Frame(Frame::message(vec![0; 800_000], OpCode::Data(Data::Binary), false));
    let mut unfinished = Vec::new();
    let close_code = loop {
        let mut socket = gateway.open().await;
        // The connection may be closed before everything is sent.
        let _ = socket.send(part()).await;
        let _ = socket.send(Message::Ping(Bytes::new())).await;
        match timeout(TIMEOUT, socket.next()).await.unwrap().unwrap().unwrap() {
            Message::Pong(_) => unfinished.push(socket),
            Message::Close(Some(close)) => break u16::from(close.code),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(close_code, 1013);
    assert!((2..20).contains(&unfinished.len()), "{} were accepted", unfinished.len());
    let mut small = gateway.open().await;
    send(&mut small, 1, describe()).await;
    assert!(
        matches!(response(&mut small).await, (1, Body::TopicDescription(_), _)),
        "small messages are still accepted"
    );
    drop((unfinished, small));
    gateway.wait_for_metric("arqon_shield_connections 0").await;
    let producer = gateway.client().await.producer("t", ProducerOptions::default()).await.unwrap();
    for _ in 0..3 {
        producer.publish(NewEvent::new(vec![7; 900_000])).await.expect("the memory is released");
    }
    let metrics = gateway.admin("/metrics").await;
    let memory = metrics.lines().find_map(|line| line.strip_prefix("arqon_shield_memory_bytes ")).unwrap();
    assert!(memory.parse::<u64>().unwrap() > 1 << 20, "{memory}");
}

#[tokio::test]
async fn a_session_closes_when_its_token_expires() {
    let gateway = Gateway::start(|_| {}).await;
    // Long enough for a slow machine to open the session and get a response.
    let mut socket = gateway.open_with(&gateway.token_for("acme", &["subscribe:*"], 5), 0).await;
    send(&mut socket, 1, describe()).await;
    assert_eq!(response(&mut socket).await.0, 1);
    assert_eq!(next(&mut socket).await.unwrap_err(), 4401);
}

/// The session expires at the same moment, and the client then reconnects with its renewed token.
#[tokio::test]
async fn token_expiry_at_a_broker_is_reported_as_retryable() {
    let gateway = Gateway::start(|_| {}).await;
    let mut socket = gateway.open().await;
    let expired = wire::Error {
        code: ErrorCode::AuthenticationFailed.into(),
        exact: ErrorCode::TokenExpired.into(),
        ..Default::default()
    };
    gateway.bus.faults(Kind::Describe, [Some(Fault::Refuse(expired))]);
    send(&mut socket, 1, describe()).await;
    let refused = error_response(&mut socket).await;
    assert_eq!(refused.code(), ErrorCode::Overloaded);
    assert!(refused.retry_after_ms > 0);
}

#[tokio::test]
async fn a_session_continues_with_a_renewed_token() {
    let gateway = Gateway::start(|_| {}).await;
    let ends = now() + 5;
    let mut socket = gateway.open_with(&gateway.token_for("acme", &[], 5), 0).await;
    let hello = |token| Body::Hello(wire::Hello { version: 1, token, ..Default::default() });
    let others =
        [gateway.token_for("other", &["subscribe:*"], 600), gateway.token_of("eve", "acme", &["subscribe:*"], 600)];
    for (token, whose) in others.into_iter().zip(["different tenant", "different subject"]) {
        send(&mut socket, 1, hello(token)).await;
        let refused = error_response(&mut socket).await;
        assert_eq!((refused.code(), refused.field.as_str()), (ErrorCode::AuthenticationFailed, "token"));
        assert!(refused.message.contains(whose), "{}", refused.message);
    }
    send(&mut socket, 2, hello(gateway.token())).await;
    let (2, Body::Welcome(welcome), _) = response(&mut socket).await else { panic!() };
    assert!(welcome.token_ms > 500_000, "{}", welcome.token_ms);
    // Token expiry has a resolution of one second.
    while now() <= ends + 1 {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    send(&mut socket, 3, describe()).await;
    assert!(matches!(response(&mut socket).await, (3, Body::TopicDescription(_), _)), "the renewed token allows it");

    let late = gateway.token_for("acme", &[], -10);
    let Err(Error::Http(response)) = handshake(&gateway.url(), Some(&late), "arqonbus.v1").await else { panic!() };
    assert_eq!(response.headers()["arqonbus-code"], "TOKEN_EXPIRED");
    let refused = Client::connect(Options::new([gateway.url()], late)).await.err().unwrap();
    assert_eq!(
        (refused.code(), refused.exact_code()),
        (Some(ErrorCode::AuthenticationFailed), Some(ErrorCode::TokenExpired))
    );
}

#[tokio::test]
async fn a_silent_client_is_pinged_and_then_closed() {
    let gateway = Gateway::start(|limits| limits.ping_ms = 2_000).await;
    let mut awake = gateway.open().await;
    let mut asleep = gateway.open().await;
    let MaybeTlsStream::Plain(stream) = asleep.get_mut() else { panic!() };
    let mut bytes = Vec::new();
    timeout(TIMEOUT, stream.read_to_end(&mut bytes)).await.unwrap().unwrap();
    assert!(bytes.windows(2).any(|pair| pair == 4408u16.to_be_bytes()), "{bytes:?}");
    let pings = async { while !matches!(awake.next().await, Some(Ok(Message::Ping(_)))) {} };
    timeout(TIMEOUT, pings).await.expect("the responsive client is pinged too");
}

#[tokio::test]
async fn an_incomplete_handshake_times_out() {
    let gateway = Gateway::start(|limits| limits.handshake_ms = 2_000).await;
    let mut stream = TcpStream::connect(gateway.shield.address()).await.unwrap();
    stream.write_all(b"GET /v1/ws HTTP/1.1\r\nhost:").await.unwrap();
    let ended = timeout(TIMEOUT, stream.read_to_end(&mut Vec::new())).await.expect("in time");
    assert!(matches!(ended, Ok(0) | Err(_)), "closed without a response");
    let mut silent = handshake(&gateway.url(), Some(&gateway.token()), "arqonbus.v1").await.unwrap();
    assert_eq!(next(&mut silent).await.unwrap_err(), 4408, "the timeout also covers the first frame");
}

#[tokio::test]
async fn the_number_of_connections_is_bounded() {
    let gateway = Gateway::start(|limits| limits.connections = 1).await;
    let first = gateway.open().await;
    let Err(Error::Http(response)) = handshake(&gateway.url(), Some(&gateway.token()), "arqonbus.v1").await else {
        panic!()
    };
    assert_eq!(response.status().as_u16(), 503);
    drop(first);
    gateway.wait_for_metric("arqon_shield_connections 0").await;
    gateway.open().await;
}

#[tokio::test]
async fn connections_are_limited_per_tenant() {
    let gateway = Gateway::start(|limits| limits.tenant_connections = Some(1)).await;
    let first = gateway.open().await;
    let Err(Error::Http(response)) = handshake(&gateway.url(), Some(&gateway.token()), "arqonbus.v1").await else {
        panic!()
    };
    assert_eq!(response.status().as_u16(), 503);
    // A browser cannot see the HTTP status.
    let mut request = gateway.url().into_client_request().unwrap();
    request.headers_mut().insert("origin", HeaderValue::from_static("https://app.example"));
    let protocols = format!("arqonbus.v1, arqonbus.bearer.{}", gateway.token());
    request.headers_mut().insert("sec-websocket-protocol", HeaderValue::from_str(&protocols).unwrap());
    let (mut browser, _) = connect_async(request).await.unwrap();
    assert_eq!(next(&mut browser).await.unwrap_err(), 4429);
    gateway.open_with(&gateway.token_for("other", &[], 600), 0).await;
    drop((first, browser));
    gateway.wait_for_metric("arqon_shield_connections 0").await;
    gateway.open().await;
}

/// A proxy that closes a connection after three idle seconds.
async fn idle_timeout_proxy(to: std::net::SocketAddr) -> std::net::SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        let (mut client, _) = listener.accept().await.unwrap();
        let mut server = TcpStream::connect(to).await.unwrap();
        let mut from_client = [0; 4_096];
        let mut from_server = [0; 4_096];
        loop {
            let moved = async {
                tokio::select! {
                    size = client.read(&mut from_client) => server.write_all(&from_client[..size?]).await,
                    size = server.read(&mut from_server) => client.write_all(&from_server[..size?]).await,
                }
            };
            match timeout(Duration::from_secs(3), moved).await {
                Ok(Ok(())) => {}
                _ => return,
            }
        }
    });
    address
}

#[tokio::test]
async fn pings_keep_an_idle_connection_through_a_proxy() {
    let gateway = Gateway::start(|limits| limits.ping_ms = 1_000).await;
    let url = format!("ws://{}/v1/ws", idle_timeout_proxy(gateway.shield.address()).await);
    let mut socket = handshake(&url, Some(&gateway.token()), "arqonbus.v1").await.unwrap();
    send(&mut socket, 0, Body::Hello(wire::Hello::default())).await;
    assert!(matches!(response(&mut socket).await, (0, Body::Welcome(_), _)));
    // Four seconds without a frame.
    for _ in 0..4 {
        assert!(matches!(timeout(TIMEOUT, socket.next()).await, Ok(Some(Ok(Message::Ping(_))))));
    }
    send(&mut socket, 1, describe()).await;
    assert!(matches!(response(&mut socket).await, (1, Body::TopicDescription(_), _)));
}

#[tokio::test]
async fn shutdown_closes_sessions_one_at_a_time() {
    let gateway = Gateway::start(|_| {}).await;
    let mut sockets = Vec::new();
    for _ in 0..50 {
        sockets.push(gateway.open().await);
    }
    let begin = Instant::now();
    let stopped = tokio::spawn(gateway.shield.shutdown());
    for socket in &mut sockets {
        assert_eq!(next(socket).await.unwrap_err(), 1001);
    }
    assert!(begin.elapsed() >= Duration::from_millis(49), "closes are staggered");
    stopped.await.unwrap();
}

#[tokio::test]
async fn readiness_follows_the_brokers() {
    let mut gateway = Gateway::start(|_| {}).await;
    assert!(gateway.admin("/healthz").await.starts_with("HTTP/1.1 200"));
    assert!(gateway.admin("/readyz").await.starts_with("HTTP/1.1 200"));
    for node in 0..3 {
        gateway.bus.kill(node).await;
    }
    assert!(gateway.admin("/readyz").await.starts_with("HTTP/1.1 503"));
    let mut socket = gateway.open().await;
    let produce = wire::Produce { topic: "t".into(), ..Default::default() };
    let mut junk = BytesMut::from(
        &encode_frame(&wire::Frame { request_id: 1, body: Some(Body::Produce(produce)) }, 4).unwrap()[..],
    );
    junk.extend_from_slice(b"junk");
    socket.send(Message::Binary(junk.freeze())).await.unwrap();
    assert_eq!(error_response(&mut socket).await.code(), wire::ErrorCode::ValidationError);
}

#[tokio::test]
async fn startup_errors_name_the_key() {
    let gateway = Gateway::start(|_| {}).await;
    let taken = gateway.shield.address().to_string();
    let error =
        Shield::start(Config { listen: taken.clone(), ..gateway.config.clone() }).await.unwrap_err().to_string();
    assert!(error.starts_with(&format!("listen: cannot listen on {taken}")), "{error}");
    let mut config = gateway.config.clone();
    std::fs::write(&config.auth.keys[0].public_key_file, "junk").unwrap();
    let error = Shield::start(config.clone()).await.unwrap_err().to_string();
    assert!(error.starts_with("auth.keys: "), "{error}");
    config.auth.keys[0].public_key_file = "/nowhere/key.pem".into();
    let error = Shield::start(config).await.unwrap_err().to_string();
    assert!(error.starts_with("auth.keys[0].public_key_file: /nowhere/key.pem: "), "{error}");
}
