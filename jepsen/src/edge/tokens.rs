//! Every request with every token that must open nothing: at the node, at the Shield, at the control plane.

use std::time::{SystemTime, UNIX_EPOCH};

use arqon_proto::{Claims, TokenAlgorithm, TokenKeyPair, TokenSigner, wire};
use arqon_sdk::{Client, Options};
use tonic::{Request, client::Grpc, transport::Endpoint};
use tonic_prost::ProstCodec;
use wire::{ErrorCode, frame::Body};

use super::{
    bus::Bus,
    raw::{BINARY, Heard, Raw, frame, message},
    text,
    witness::TOPIC,
};

const CONTROL: &str = include_str!("../../../proto/proto/arqonbus/v1/control.proto");
/// `{"alg":"none","typ":"JWT"}` in the alphabet of URLs.
const UNSIGNED_HEADER: &str = "eyJhbGciOiJub25lIiwidHlwIjoiSldUIn0";

/// The id of the token that is revoked.
const REVOKED_ID: &str = "edge-revoked";

/// Gives how many tries were refused.
///
/// # Errors
/// One that was not.
pub(super) async fn try_all(bus: &Bus) -> Result<u64, String> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_err(text)?.as_secs();
    let good = bus.claims(now);
    let mint = |claims: Claims| bus.signer.mint(&claims).map_err(text);
    let whole = mint(good.clone())?;
    let pair = TokenKeyPair::generate().map_err(text)?;
    let forger = TokenSigner::from_pem(TokenAlgorithm::EdDSA, None, pair.private_key_pem.as_bytes()).map_err(text)?;
    let strangers = [
        ("missing", String::new()),
        ("expired", mint(Claims { exp: now - 60, ..good.clone() })?),
        ("of another audience", mint(Claims { aud: "elsewhere".to_owned(), ..good.clone() })?),
        ("forged", forger.mint(&good).map_err(text)?),
        ("without a signature", format!("{UNSIGNED_HEADER}.{}.", whole.split('.').nth(1).unwrap_or_default())),
        ("cut off", whole[..whole.len() - 8].to_owned()),
        ("revoked", revoked(bus, &good).await?),
    ];
    let client = Claims { role: "client".to_owned(), ..good };
    let all = ["publish:*", "subscribe:*", "execute:*"].map(str::to_owned).to_vec();
    let guests = [
        ("of another tenant", mint(Claims { tenant_id: "other".to_owned(), permissions: all, ..client.clone() })?),
        ("without permissions", mint(client)?),
    ];
    let mut count = 0;
    for (what, token) in &strangers {
        count += try_frames(bus, what, token, &[ErrorCode::AuthenticationFailed]).await?;
        count += try_control(bus, what, token).await? + try_later(bus, what, token).await?;
    }
    for (what, token) in &guests {
        count += try_frames(bus, what, token, &[ErrorCode::AuthorizationDenied, ErrorCode::TargetNotFound]).await?;
    }
    Ok(count)
}

/// A token that was good until it was revoked, which ended its connection to the Shield.
async fn revoked(bus: &Bus, claims: &Claims) -> Result<String, String> {
    let token = bus.signer.mint_with_id(claims, REVOKED_ID).map_err(text)?;
    let mut raw = Raw::open(bus.shield(), &token).await?.map_err(|status| format!("a good token gets {status}"))?;
    bus.revoke(REVOKED_ID).await?;
    match raw.next().await? {
        Heard::Closed(4402) => Ok(token),
        other => Err(format!("the connection of a revoked token hears {other:?}")),
    }
}

/// All requests of clients, at the node and through the Shield. They are refused with one of these codes.
async fn try_frames(bus: &Bus, what: &str, token: &str, codes: &[ErrorCode]) -> Result<u64, String> {
    let mut count = 0;
    for server in [&bus.addresses.server, &bus.addresses.shield] {
        for request in requests() {
            let client = Client::lazy(Options::new([server.as_str()], token)).map_err(text)?;
            let name = format!("{request:?}");
            match client.request(request, Vec::new()).await {
                Err(refused) if refused.code().is_some_and(|code| codes.contains(&code)) => count += 1,
                answer => return Err(format!("{server} has for a token that is {what}: {answer:?}, to {name}")),
            }
        }
    }
    Ok(count)
}

/// On a connection that a good token has opened.
async fn try_later(bus: &Bus, what: &str, token: &str) -> Result<u64, String> {
    let opened = Raw::open(bus.shield(), &bus.addresses.token).await?;
    let mut raw = opened.map_err(|status| format!("a good token gets {status}"))?;
    let hello = wire::Hello { token: token.to_owned(), ..Default::default() };
    raw.write(&message(BINARY, &frame(1, Some(Body::Hello(hello)))?)).await?;
    match raw.next().await? {
        Heard::Answer(answer) if matches!(answer.body, Some(Body::Error(_))) => Ok(1),
        other => Err(format!("a good connection is shown a token that is {what}, and says {other:?}")),
    }
}

fn requests() -> Vec<Body> {
    let topic = || TOPIC.to_owned();
    let group = || "edge".to_owned();
    let producer_id = vec![7; 16].into();
    let config =
        wire::TopicConfig { name: "edge.new".into(), partitions: 1, retention_ms: 60_000, ..Default::default() };
    vec![
        Body::Produce(wire::Produce { topic: topic(), producer_id, ..Default::default() }),
        Body::Fetch(wire::Fetch { topic: topic(), ..Default::default() }),
        Body::ListOffsets(wire::ListOffsets { topic: topic(), ..Default::default() }),
        Body::Work(wire::Work { topic: topic(), group: group(), worker: group(), jobs_max: 1, ..Default::default() }),
        Body::Ack(wire::Ack { topic: topic(), group: group(), ..Default::default() }),
        Body::Nack(wire::Nack { topic: topic(), group: group(), ..Default::default() }),
        Body::Renew(wire::Renew { topic: topic(), group: group(), ..Default::default() }),
        Body::ConsumerSync(Box::new(wire::ConsumerSync { topic: topic(), group: group(), ..Default::default() })),
        Body::DescribeJob(wire::DescribeJob { topic: topic(), ..Default::default() }),
        Body::CancelJob(wire::CancelJob { topic: topic(), ..Default::default() }),
        Body::DescribeTopic(wire::DescribeTopic { topic: topic() }),
        Body::CreateTopic(wire::CreateTopic { config: Some(config) }),
        Body::PauseQueue(wire::PauseQueueRequest { topic: topic(), ..Default::default() }),
        Body::ListDeadLetters(wire::ListDeadLettersRequest { topic: topic() }),
        Body::HandleDeadLetters(wire::HandleDeadLettersRequest { topic: topic(), ..Default::default() }),
        Body::WatchPolicies(wire::WatchPolicies::default()),
        Body::FetchPolicy(wire::FetchPolicy::default()),
        Body::ReportVerdicts(wire::ReportVerdicts::default()),
        Body::WatchIdentity(wire::WatchIdentity::default()),
    ]
}

/// All calls of the control plane, whatever they ask for.
async fn try_control(bus: &Bus, what: &str, token: &str) -> Result<u64, String> {
    let channel = Endpoint::from_shared(bus.control()?).map_err(text)?.connect().await.map_err(text)?;
    let mut count = 0;
    for call in CONTROL.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next()) {
        let mut grpc = Grpc::new(channel.clone());
        grpc.ready().await.map_err(text)?;
        let mut request = Request::new(());
        let shown = format!("Bearer {token}").parse().map_err(text)?;
        request.metadata_mut().insert("authorization", shown);
        let path = format!("/arqonbus.v1.Control/{call}").parse().map_err(text)?;
        match grpc.unary(request, path, ProstCodec::<(), ()>::default()).await {
            Err(refused) if refused.code() == tonic::Code::Unauthenticated => count += 1,
            answer => return Err(format!("{call} with a token that is {what}: {answer:?}")),
        }
    }
    Ok(count)
}
