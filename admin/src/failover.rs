//! Sends each call of the control plane to a node that responds.
//!
//! A read is also sent to another node if the first fails or stops responding. A change is sent once, to a node that
//! has just responded, and fails with `UNKNOWN_OUTCOME` if that node fails. Even an idempotent change is not safe to
//! repeat: a frozen node may apply its copy when it resumes, and so undo the caller's next change.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::task::{Context, Poll};
use std::time::Duration;

use arqon_proto::FORMAT_MIN;
use arqon_proto::wire::{self, control_client::ControlClient};
use bytes::Bytes;
use futures_util::future::{BoxFuture, poll_fn};
use futures_util::stream::{FuturesUnordered, StreamExt};
use http_body_util::{BodyExt, Full};
use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tonic::codegen::{Service, StdError, http};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Channel, Endpoint};

use crate::{cluster_format, confirmation};

/// The time for a node to connect and check the token. It may wait 3 s for a new key from an identity provider.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// If a node has not responded to a probe within this time, the next one is probed in parallel.
const PROBE_NEXT_DELAY: Duration = Duration::from_millis(300);
/// How often a node is probed while a call waits for it.
const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// A change is abandoned if its node takes longer to respond to a probe, and another node responds.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(1_600);
/// Extends that timeout, because on a slow link a probe queues behind the request.
const UPLOAD_BYTES_PER_MS_MIN: u64 = 32;

/// The control planes of a cluster's nodes. Each is connected when it is first needed.
#[derive(Debug)]
pub struct ControlNodes {
    channels: Vec<(String, Channel)>,
    /// The index of the node that responded last.
    current: AtomicUsize,
    /// Whether the cluster has reported [`FORMAT_MIN`] or newer. A format is never lowered, so it is not asked again.
    has_format_min: AtomicBool,
}

/// The outcome of [`ControlNodes::search`].
#[derive(Debug, Default)]
pub struct NodeSearch {
    /// The index of the node that was chosen.
    pub found: Option<usize>,
    /// The addresses that rejected the token.
    pub rejections: Vec<(String, tonic::Status)>,
    /// The addresses that could not be reached, each as `address (reason)`.
    pub problems: Vec<String>,
}

enum Probed {
    Ready,
    /// It responds, but does not hear from a majority of the nodes.
    Isolated,
    Rejected(tonic::Status),
    Unreachable(String),
}

impl ControlNodes {
    /// Must be called inside a Tokio runtime.
    #[must_use]
    pub fn new(endpoints: &[Endpoint]) -> Arc<Self> {
        let address = |endpoint: &Endpoint| endpoint.uri().authority().map(ToString::to_string).unwrap_or_default();
        Self::of_channels(endpoints.iter().map(|endpoint| (address(endpoint), endpoint.connect_lazy())).collect())
    }

    pub(crate) fn of_channels(channels: Vec<(String, Channel)>) -> Arc<Self> {
        Arc::new(Self { channels, current: AtomicUsize::new(0), has_format_min: AtomicBool::new(false) })
    }

    /// Switches to the first node, from the current one on, that responds and accepts the token. An isolated node is
    /// the last choice.
    pub async fn search(&self, authorization: &MetadataValue<Ascii>) -> NodeSearch {
        let count = self.channels.len();
        let first = self.current.load(Relaxed);
        let mut untried = first..first + count;
        let mut probes = FuturesUnordered::new();
        let mut search = NodeSearch::default();
        loop {
            if let Some(index) = untried.next().map(|index| index % count) {
                let probed = probe(self.channels[index].1.clone(), authorization.clone());
                probes.push(async move { (index, probed.await) });
            }
            let probed = tokio::select! {
                biased;
                probed = probes.next() => probed,
                () = sleep(PROBE_NEXT_DELAY), if !untried.is_empty() => continue,
                () = sleep(PROBE_INTERVAL), if search.found.is_some() => None,
            };
            let Some((index, probed)) = probed else { break };
            let address = &self.channels[index].0;
            match probed {
                Probed::Ready => {
                    search.found = Some(index);
                    break;
                }
                Probed::Isolated => search.found = search.found.or(Some(index)),
                // Any node that accepts this token has missed the revocation.
                Probed::Rejected(status)
                    if status.metadata().get("arqonbus-code").is_some_and(|code| code == "TOKEN_REVOKED") =>
                {
                    self.current.store(index, Relaxed);
                    return NodeSearch { rejections: vec![(address.clone(), status)], ..NodeSearch::default() };
                }
                Probed::Rejected(status) => search.rejections.push((address.clone(), status)),
                Probed::Unreachable(reason) => search.problems.push(format!("{address} ({reason})")),
            }
        }
        if let Some(index) = search.found {
            self.current.store(index, Relaxed);
        }
        search
    }

    /// Reads the whole response, because a node may also fail in the middle of it.
    fn send(&self, index: usize, request: http::Request<Bytes>) -> BoxFuture<'static, Response> {
        let mut channel = self.channels[index].1.clone();
        Box::pin(async move {
            poll_fn(|context| channel.poll_ready(context)).await?;
            let (head, body) = channel.call(request.map(|body| Body::new(Full::new(body)))).await?.into_parts();
            Ok(http::Response::from_parts(head, Body::new(body.collect().await?)))
        })
    }
}

/// The request names no topic and fails, but the node checks the token first.
async fn probe(channel: Channel, authorization: MetadataValue<Ascii>) -> Probed {
    let mut request = tonic::Request::new(wire::DescribeTopic::default());
    request.metadata_mut().insert("authorization", authorization);
    let status = match timeout(PROBE_TIMEOUT, ControlClient::new(channel).describe_topic(request)).await {
        Ok(Ok(_)) => return Probed::Ready,
        Ok(Err(status)) => status,
        Err(_) => return Probed::Unreachable("no response".to_owned()),
    };
    match status.code() {
        tonic::Code::Unauthenticated => Probed::Rejected(status),
        // Only transport errors have a source.
        _ if std::error::Error::source(&status).is_some() => Probed::Unreachable(explain(&status)),
        _ if status.metadata().contains_key("arqonbus-isolated") => Probed::Isolated,
        _ => Probed::Ready,
    }
}

/// Whether the request was never sent.
fn is_connect_error(error: &dyn std::error::Error) -> bool {
    std::iter::successors(error.source(), |&error| error.source()).any(|cause| cause.is::<tonic::ConnectError>())
}

fn explain(status: &tonic::Status) -> String {
    match is_connect_error(status) {
        true => root_cause(status),
        false => {
            format!("connected, but no gRPC response; it may be another port, or need --ca: {}", root_cause(status))
        }
    }
}

/// The root cause of an error. tonic only says "transport error", and keeps the reason in the source chain.
pub fn root_cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    cause.to_string()
}

type Response = Result<http::Response<Body>, StdError>;

/// The transport of a [`crate::Control`].
#[derive(Clone, Debug)]
pub struct FailoverChannel {
    pub(crate) nodes: Arc<ControlNodes>,
    pub(crate) authorization: MetadataValue<Ascii>,
}

impl FailoverChannel {
    async fn forward(self, request: http::Request<Body>) -> Response {
        let (head, body) = request.into_parts();
        let request = http::Request::from_parts(head, body.collect().await?.to_bytes());
        if cluster_format::is_required(request.uri().path()) {
            self.check_format().await?;
        }
        let mut node = self.nodes.current.load(Relaxed);
        if self.nodes.channels.len() > 1 {
            if is_read(request.uri().path()) {
                return self.read(node, request).await;
            }
            node =
                self.nodes.search(&self.authorization).await.found.unwrap_or_else(|| self.nodes.current.load(Relaxed));
        }
        if is_read(request.uri().path()) || is_download(request.uri().path()) {
            return self.nodes.send(node, request).await;
        }
        let response = self.change(node, request).await?;
        confirmation::log(response.headers());
        Ok(response)
    }

    /// Every token may read the cluster's status, and a node serves it without a quorum.
    async fn check_format(&self) -> Result<(), tonic::Status> {
        if self.nodes.has_format_min.load(Relaxed) {
            return Ok(());
        }
        let mut request = tonic::Request::new(wire::ClusterStatusRequest {});
        request.metadata_mut().insert("authorization", self.authorization.clone());
        let status = ControlClient::new(self.clone()).cluster_status(request).await?.into_inner();
        self.nodes.has_format_min.fetch_or(status.format >= FORMAT_MIN, Relaxed);
        cluster_format::check(&status)
    }

    async fn change(&self, node: usize, request: http::Request<Bytes>) -> Response {
        let upload_time = Duration::from_millis(request.body().len() as u64 / UPLOAD_BYTES_PER_MS_MIN);
        let reason = tokio::select! {
            biased;
            response = self.nodes.send(node, request) => match response {
                Err(error) if !is_connect_error(&*error) => format!("no response from the node ({})", root_cause(&*error)),
                response => return response,
            },
            () = self.silence(node, SILENCE_TIMEOUT + upload_time), if self.nodes.channels.len() > 1 => {
                format!("{} stopped responding", self.nodes.channels[node].0)
            }
        };
        let message =
            format!("UNKNOWN_OUTCOME: {reason}; the change may or may not take effect, so check before you repeat it");
        Err(tonic::Status::unavailable(message).into())
    }

    /// Returns once `node` has not responded for `limit` and another node does. A refused connection does not count,
    /// because a stopping node completes its calls.
    async fn silence(&self, node: usize, limit: Duration) {
        loop {
            sleep(PROBE_INTERVAL).await;
            let probed = probe(self.nodes.channels[node].1.clone(), self.authorization.clone());
            let is_silent = timeout(limit, probed).await.is_err();
            if is_silent && self.nodes.search(&self.authorization).await.found.is_some_and(|found| found != node) {
                return;
            }
        }
    }

    async fn read(&self, mut node: usize, request: http::Request<Bytes>) -> Response {
        let mut tried = Vec::new();
        let mut calls = FuturesUnordered::new();
        loop {
            if !tried.contains(&node) {
                tried.push(node);
                calls.push(self.nodes.send(node, request.clone()));
            }
            let searched = async {
                sleep(PROBE_INTERVAL).await;
                self.nodes.search(&self.authorization).await
            };
            tokio::select! {
                biased;
                Some(response) = calls.next() => match response {
                    Ok(response) if !response.headers().contains_key("arqonbus-isolated") => return Ok(response),
                    Ok(refusal) => match self.nodes.search(&self.authorization).await.found {
                        Some(other) if !tried.contains(&other) => node = other,
                        _ => return Ok(refusal),
                    },
                    Err(_) if !calls.is_empty() => {}
                    Err(error) => match self.nodes.search(&self.authorization).await.found {
                        Some(other) if !tried.contains(&other) => node = other,
                        _ => return Err(error),
                    },
                },
                search = searched => node = search.found.unwrap_or(node),
            }
        }
    }
}

impl Service<http::Request<Body>> for FailoverChannel {
    type Response = http::Response<Body>;
    type Error = tonic::Status;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let channel = self.clone();
        Box::pin(async move { channel.forward(request).await.map_err(tonic::Status::from_error) })
    }
}

/// Whether the gRPC method at `path` changes nothing, or only fills a cache.
fn is_read(path: &str) -> bool {
    let method = path.rsplit('/').next().unwrap_or_default();
    ["List", "Describe", "Get", "Plan"].iter().any(|verb| method.starts_with(verb))
        || ["ClusterStatus", "ArchiveStatus", "ReadAudit", "FeedReplay"].contains(&method)
}

/// Whether the response is so large that a probe would queue behind it, and a healthy node would seem silent.
fn is_download(path: &str) -> bool {
    path.ends_with("/ReadBackup") || path.ends_with("/BackUpMetadata")
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;
    use tonic::service::Routes;
    use tonic::transport::{Server, server::TcpIncoming};

    use super::*;

    /// The endpoints have no timeout or keepalive that could end the call.
    #[tokio::test]
    async fn a_change_at_a_frozen_node_has_an_unknown_outcome_and_is_not_repeated() {
        let frozen = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let healthy = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoints = [&frozen, &healthy]
            .map(|listener| Endpoint::from_shared(format!("http://{}", listener.local_addr().unwrap())).unwrap());
        tokio::spawn(Server::builder().add_routes(Routes::default()).serve_with_incoming(TcpIncoming::from(healthy)));
        let authorization = MetadataValue::from_static("Bearer token");
        let channel = FailoverChannel { nodes: ControlNodes::new(&endpoints), authorization };

        let request = http::Request::post("/Control/DeleteTopic").body(Bytes::new()).unwrap();
        let error = timeout(Duration::from_secs(120), channel.change(0, request)).await.unwrap().unwrap_err();
        assert_eq!(crate::Error::from(tonic::Status::from_error(error)).code(), "UNKNOWN_OUTCOME");
        assert_eq!(channel.nodes.current.load(Relaxed), 1);
    }
}
