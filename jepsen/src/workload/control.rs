//! Control plane calls. Each goes to one node and is never retried, so that its outcome is unambiguous.

use std::time::Duration;

use arqon_proto::wire::{self, control_client::ControlClient};
use tokio::time::{Instant, sleep, timeout};
use tonic::{Code, Request, Status};

use super::{EXPIRY_TOPIC, Error, JOBS_TOPIC, RESULTS_TOPIC, Setup};
use crate::{cluster::endpoint, history::Kind};

/// Timeout for one call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for connecting to a node.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for creating a topic before the faults start.
const CREATE_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay between attempts to create it.
const CREATE_PAUSE: Duration = Duration::from_millis(200);
/// Retention of data topics: longer than any run.
pub(super) const RETENTION_MS: u64 = 7 * 24 * 3_600_000;
/// Retention for [`Kind::Expiry`](super::Kind::Expiry): shorter than a clock jump, and longer than a run.
pub(super) const EXPIRY_RETENTION_MS: u64 = 30 * 60_000;
/// Attempts before a job is dead-lettered: more than any run needs.
const ATTEMPT_COUNT_MAX: u32 = 1_000;

/// The retention of a topic created here, in ms.
pub(super) fn retention_ms(topic: &str) -> u64 {
    if topic == EXPIRY_TOPIC { EXPIRY_RETENTION_MS } else { RETENTION_MS }
}

/// A failed call.
#[derive(Clone, Debug)]
pub(super) struct CallError {
    /// The error as `CODE: message`.
    pub(super) error: String,
    /// The call definitely had no effect.
    pub(super) is_definite: bool,
    /// The request was rejected as invalid in the current state.
    is_invalid: bool,
}

impl CallError {
    /// The outcome to record in the history.
    pub(super) fn kind(&self) -> Kind {
        if self.is_definite { Kind::Fail } else { Kind::Info }
    }
}

/// The control planes of all nodes.
#[derive(Clone)]
pub(super) struct Control {
    addresses: Vec<String>,
    ca: Option<Vec<u8>>,
    token: String,
    replication: u32,
    partition_count: u32,
}

impl Control {
    pub(super) fn new(setup: &Setup) -> Self {
        Self {
            addresses: setup.controls.clone(),
            ca: setup.ca.clone(),
            token: setup.token.clone(),
            replication: setup.replication,
            partition_count: setup.partition_count,
        }
    }

    /// As [`Control::new`], with another token.
    pub(super) fn with_token(setup: &Setup, token: &str) -> Self {
        Self { token: token.to_owned(), ..Self::new(setup) }
    }

    /// Creates a topic before the faults start. It may already exist.
    pub(super) async fn create_at_start(&self, topic: &str) -> Result<(), Error> {
        let deadline = Instant::now() + CREATE_TIMEOUT;
        for node in (0..self.addresses.len()).cycle() {
            let failure = match self.create(node, topic, self.partition_count).await {
                Ok(()) => return Ok(()),
                Err(failure) if failure.error.starts_with("ALREADY_EXISTS") => return Ok(()),
                Err(failure) => failure,
            };
            if Instant::now() > deadline {
                return Err(Error(format!("cannot create topic {topic}: {}", failure.error)));
            }
            sleep(CREATE_PAUSE).await;
        }
        Err(Error("no control plane address was given".to_owned()))
    }

    /// Applies a circuit before the faults start.
    pub(super) async fn apply_at_start(&self, request: wire::ApplyCircuitRequest) -> Result<(), Error> {
        let deadline = Instant::now() + CREATE_TIMEOUT;
        for node in (0..self.addresses.len()).cycle() {
            match self.apply(node, request.clone()).await {
                Ok(()) => return Ok(()),
                Err(failure) if failure.is_invalid || Instant::now() > deadline => {
                    return Err(Error(format!("cannot apply circuit {}: {}", request.name, failure.error)));
                }
                Err(_) => sleep(CREATE_PAUSE).await,
            }
        }
        Err(Error("no control plane address was given".to_owned()))
    }

    pub(super) async fn apply(&self, node: usize, request: wire::ApplyCircuitRequest) -> Result<(), CallError> {
        self.call(node, request, |mut client, request| async move { client.apply_circuit(request).await }).await?;
        Ok(())
    }

    pub(super) async fn create(&self, node: usize, topic: &str, partitions: u32) -> Result<(), CallError> {
        let is_jobs = topic == JOBS_TOPIC;
        let config = wire::TopicConfig {
            name: topic.to_owned(),
            // The class follows from the name.
            class: String::new(),
            partitions,
            replication: self.replication,
            retention_ms: retention_ms(topic),
            attempts_max: if is_jobs { ATTEMPT_COUNT_MAX } else { 0 },
            results_topic: if is_jobs { RESULTS_TOPIC.to_owned() } else { String::new() },
            ..Default::default()
        };
        let request = wire::CreateTopicRequest { config: Some(config) };
        self.call(node, request, |mut client, request| async move { client.create_topic(request).await }).await?;
        Ok(())
    }

    pub(super) async fn alter(&self, node: usize, topic: &str, retention_ms: u64) -> Result<(), CallError> {
        let request =
            wire::AlterTopicRequest { topic: topic.to_owned(), retention_ms: Some(retention_ms), ..Default::default() };
        self.call(node, request, |mut client, request| async move { client.alter_topic(request).await }).await?;
        Ok(())
    }

    pub(super) async fn delete(&self, node: usize, topic: &str) -> Result<(), CallError> {
        let request = wire::DeleteTopicRequest { topic: topic.to_owned() };
        self.call(node, request, |mut client, request| async move { client.delete_topic(request).await }).await?;
        Ok(())
    }

    /// Moves the replica of a topic's first partition from one node to another. The cluster may retry internally, and
    /// the retry is invalid if the first attempt succeeded, so an invalid-argument error is an unknown outcome.
    pub(super) async fn move_replica(&self, node: usize, topic: &str, from: u64, to: u64) -> Result<(), CallError> {
        let request = wire::MovePartitionRequest { topic: topic.to_owned(), from, to, ..Default::default() };
        let call = |mut client: Client, request| async move { client.move_partition(request).await };
        let answer = self.call(node, request, call).await;
        let unsure =
            |failure: CallError| CallError { is_definite: failure.is_definite && !failure.is_invalid, ..failure };
        answer.map(drop).map_err(unsure)
    }

    /// Lists all topics from one node.
    pub(super) async fn list(&self, node: usize) -> Result<Vec<wire::TopicDescription>, CallError> {
        let request = wire::ListTopicsRequest {};
        let call = |mut client: Client, request| async move { client.list_topics(request).await };
        Ok(self.call(node, request, call).await?.topics)
    }

    /// The archive status of each topic, from one node.
    pub(super) async fn archived(&self, node: usize) -> Result<Vec<wire::TopicArchiveStatus>, CallError> {
        let call = |mut client: Client, request| async move { client.archive_status(request).await };
        Ok(self.call(node, wire::ArchiveStatusRequest {}, call).await?.topics)
    }

    /// The cluster status from the first node that responds; empty if none does.
    pub(super) async fn status(&self) -> wire::ClusterStatusResponse {
        for node in 0..self.addresses.len() {
            let call = |mut client: Client, request| async move { client.cluster_status(request).await };
            if let Ok(status) = self.call(node, wire::ClusterStatusRequest {}, call).await {
                return status;
            }
        }
        wire::ClusterStatusResponse::default()
    }

    async fn call<Q, A, F>(
        &self,
        node: usize,
        message: Q,
        call: impl FnOnce(Client, Request<Q>) -> F,
    ) -> Result<A, CallError>
    where
        F: Future<Output = Result<tonic::Response<A>, Status>>,
    {
        let before =
            |error: String| CallError { error: format!("UNREACHABLE: {error}"), is_definite: true, is_invalid: false };
        let endpoint = endpoint(&self.addresses[node], self.ca.as_deref());
        let endpoint = endpoint.map_err(|error| before(error.to_string()))?;
        let channel = match timeout(CONNECT_TIMEOUT, endpoint.connect()).await {
            Ok(Ok(channel)) => channel,
            Ok(Err(error)) => return Err(before(error.to_string())),
            Err(_) => return Err(timed_out("no connection")),
        };
        let mut request = Request::new(message);
        let bearer = format!("Bearer {}", self.token).parse();
        request
            .metadata_mut()
            .insert("authorization", bearer.map_err(|_| before("the token is not a valid header value".to_owned()))?);
        match timeout(CALL_TIMEOUT, call(ControlClient::new(channel), request)).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            Ok(Err(status)) => Err(failure(&status)),
            Err(_) => Err(timed_out("no answer")),
        }
    }
}

type Client = ControlClient<tonic::transport::Channel>;

fn timed_out(what: &str) -> CallError {
    CallError { error: format!("TIMED_OUT: {what}"), is_definite: false, is_invalid: false }
}

/// Classifies an error as definite only if its code guarantees that nothing changed. "Not found" does not: it can come
/// from an internally retried deletion, or from a creation that is not yet visible.
fn failure(status: &Status) -> CallError {
    let error = match status.message().split_once(':') {
        Some((code, _)) if code.chars().all(|letter| letter.is_ascii_uppercase() || letter == '_') => {
            status.message().to_owned()
        }
        _ => format!("{:?}: {}", status.code(), status.message()),
    };
    let is_definite = matches!(
        status.code(),
        Code::AlreadyExists | Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated
    );
    CallError { error, is_definite, is_invalid: status.code() == Code::InvalidArgument }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_is_an_unknown_outcome() {
        assert_eq!(timed_out("no answer").kind(), Kind::Info);
        assert_eq!(failure(&Status::deadline_exceeded("late")).kind(), Kind::Info);
        assert_eq!(failure(&Status::permission_denied("AUTHORIZATION_DENIED: no")).kind(), Kind::Fail);
    }

    #[test]
    fn only_unambiguous_errors_are_definite_failures() {
        assert!(failure(&Status::already_exists("ALREADY_EXISTS: topic t exists")).is_definite);
        for (unclear, text) in [
            (Code::Unavailable, "NOT_LEADER: no leader"),
            (Code::NotFound, "TARGET_NOT_FOUND: no topic"),
            (Code::Unknown, "transport"),
            (Code::Internal, ""),
        ] {
            assert!(!failure(&Status::new(unclear, text)).is_definite, "{unclear}");
        }
        assert_eq!(failure(&Status::not_found("TARGET_NOT_FOUND: no")).error, "TARGET_NOT_FOUND: no");
        assert_eq!(failure(&Status::unavailable("connection reset")).error, "Unavailable: connection reset");
    }
}
