//! Sends every request with every kind of invalid token to the node, the Shield and the control plane.

use std::time::{SystemTime, UNIX_EPOCH};

use arqon_proto::{Claims, TokenAlgorithm, TokenKeyPair, TokenSigner, wire};
use arqon_sdk::{Client, Options};
use tonic::{Request, client::Grpc, transport::Endpoint};
use tonic_prost::ProstCodec;
use wire::{ErrorCode, frame::Body};

use super::{
    cluster::EdgeCluster,
    text,
    websocket::{BINARY, RawSocket, Received, frame, message},
    witness::TOPIC,
};

const CONTROL: &str = include_str!("../../../proto/proto/arqonbus/v1/control.proto");
/// `{"alg":"none","typ":"JWT"}` in base64url.
const UNSIGNED_HEADER: &str = "eyJhbGciOiJub25lIiwidHlwIjoiSldUIn0";

/// The id of the token that is revoked.
const REVOKED_ID: &str = "edge-revoked";

/// Returns the number of rejected requests.
///
/// # Errors
/// A request was not rejected.
pub(super) async fn try_all(cluster: &EdgeCluster) -> Result<u64, String> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).map_err(text)?.as_secs();
    let good = cluster.claims(now);
    let mint = |claims: Claims| cluster.signer.mint(&claims).map_err(text);
    let whole = mint(good.clone())?;
    let pair = TokenKeyPair::generate().map_err(text)?;
    let forger = TokenSigner::from_pem(TokenAlgorithm::EdDSA, None, pair.private_key_pem.as_bytes()).map_err(text)?;
    let unauthenticated = [
        ("missing", String::new()),
        ("expired", mint(Claims { exp: now - 60, ..good.clone() })?),
        ("for another audience", mint(Claims { aud: "elsewhere".to_owned(), ..good.clone() })?),
        ("forged", forger.mint(&good).map_err(text)?),
        ("unsigned", format!("{UNSIGNED_HEADER}.{}.", whole.split('.').nth(1).unwrap_or_default())),
        ("truncated", whole[..whole.len() - 8].to_owned()),
        ("revoked", revoked(cluster, &good).await?),
    ];
    let client = Claims { role: "client".to_owned(), ..good };
    let all = ["publish:*", "subscribe:*", "execute:*"].map(str::to_owned).to_vec();
    let unauthorized = [
        ("for another tenant", mint(Claims { tenant_id: "other".to_owned(), permissions: all, ..client.clone() })?),
        ("without permissions", mint(client)?),
    ];
    let mut count = 0;
    for (what, token) in &unauthenticated {
        count += try_frames(cluster, what, token, &[ErrorCode::AuthenticationFailed]).await?;
        count += try_control(cluster, what, token).await? + try_later(cluster, what, token).await?;
    }
    for (what, token) in &unauthorized {
        count += try_frames(cluster, what, token, &[ErrorCode::AuthorizationDenied, ErrorCode::TargetNotFound]).await?;
    }
    Ok(count)
}

/// Returns a revoked token, after checking that revoking it closed its Shield connection.
async fn revoked(cluster: &EdgeCluster, claims: &Claims) -> Result<String, String> {
    let token = cluster.signer.mint_with_id(claims, REVOKED_ID).map_err(text)?;
    let mut raw = RawSocket::open(cluster.shield(), &token)
        .await?
        .map_err(|status| format!("a valid token was rejected with HTTP status {status}"))?;
    cluster.revoke(REVOKED_ID).await?;
    match raw.next().await? {
        Received::Closed(4402) => Ok(token),
        other => Err(format!("expected close code 4402 after the token was revoked, got {other:?}")),
    }
}

/// Sends every client request to the node and through the Shield. Each must fail with one of `codes`.
async fn try_frames(cluster: &EdgeCluster, what: &str, token: &str, codes: &[ErrorCode]) -> Result<u64, String> {
    let mut count = 0;
    for server in [&cluster.addresses.server, &cluster.addresses.shield] {
        for request in requests() {
            let client = Client::lazy(Options::new([server.as_str()], token)).map_err(text)?;
            let name = format!("{request:?}");
            match client.request(request, Vec::new()).await {
                Err(error) if error.code().is_some_and(|code| codes.contains(&code)) => count += 1,
                answer => {
                    return Err(format!("{server} did not reject a token that is {what}: got {answer:?} for {name}"));
                }
            }
        }
    }
    Ok(count)
}

/// Presents the token on a connection that was opened with a valid one.
async fn try_later(cluster: &EdgeCluster, what: &str, token: &str) -> Result<u64, String> {
    let opened = RawSocket::open(cluster.shield(), &cluster.addresses.token).await?;
    let mut raw = opened.map_err(|status| format!("a valid token was rejected with HTTP status {status}"))?;
    let hello = wire::Hello { token: token.to_owned(), ..Default::default() };
    raw.write(&message(BINARY, &frame(1, Some(Body::Hello(hello)))?)).await?;
    match raw.next().await? {
        Received::Answer(answer) if matches!(answer.body, Some(Body::Error(_))) => Ok(1),
        other => Err(format!("an open connection did not reject a token that is {what}: got {other:?}")),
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

/// Calls every control plane method with an empty request.
async fn try_control(cluster: &EdgeCluster, what: &str, token: &str) -> Result<u64, String> {
    let channel = Endpoint::from_shared(cluster.control()?).map_err(text)?.connect().await.map_err(text)?;
    let mut count = 0;
    for call in CONTROL.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next()) {
        let mut grpc = Grpc::new(channel.clone());
        grpc.ready().await.map_err(text)?;
        let mut request = Request::new(());
        let shown = format!("Bearer {token}").parse().map_err(text)?;
        request.metadata_mut().insert("authorization", shown);
        let path = format!("/arqonbus.v1.Control/{call}").parse().map_err(text)?;
        match grpc.unary(request, path, ProstCodec::<(), ()>::default()).await {
            Err(error) if error.code() == tonic::Code::Unauthenticated => count += 1,
            answer => return Err(format!("{call} did not reject a token that is {what}: got {answer:?}")),
        }
    }
    Ok(count)
}
