//! Broker errors. Wire error codes are used only at the network boundary; [`codes`] converts to and from them.

#[expect(clippy::disallowed_types, reason = "the only place that converts between errors and wire codes")]
mod codes;
mod kafka;
mod start;

use std::fmt::Display;

use arqon_proto::{
    DecodeError, NameError, NodeId, QuotaKind,
    wire::{BlockedRecord, Duplicate},
};

pub use self::{codes::job_ids_refused, start::StartError};

/// Retry delay returned to clients while a node is starting, in milliseconds.
const STARTING_RETRY_MS: u32 = 200;
/// Retry delay for a partition halted by panics, in milliseconds.
const HALTED_RETRY_MS: u32 = 1_000;

/// A request that failed, or whose outcome is unknown.
#[derive(Clone, Debug, PartialEq)]
pub struct Error {
    pub kind: ErrorKind,
    /// A one-line, human-readable message.
    pub message: String,
    /// The offending field or name; empty if there is none.
    pub field: String,
    /// Suggested retry delay; 0 if there is none.
    pub retry_after_ms: u32,
}

/// The error kind that callers match on. Nothing was written unless the variant says otherwise.
#[derive(Clone, Debug, PartialEq)]
pub enum ErrorKind {
    /// The request is invalid.
    Invalid,
    /// The token does not allow it.
    Denied,
    /// A policy blocked these events of the batch, or their schemas or job ids are refused. An empty list means all of them.
    Blocked(Vec<BlockedRecord>),
    NotFound,
    AlreadyExists,
    /// The topic was deleted and re-created under the same name.
    TopicRecreated,
    /// The client chose the partition using an outdated partition count.
    PartitionsAdded,
    /// Carries the leader's client address, if known.
    NotLeader(Option<String>),
    /// Temporary: the same request can be retried.
    Overloaded,
    /// The write may or may not have been committed.
    UnknownOutcome,
    /// A tenant is at a quota. The tenant is empty if the error came from another node.
    QuotaExceeded {
        quota: QuotaKind,
        tenant: Box<str>,
    },
    TopicFull,
    StorageFull,
    /// These records are written already.
    Duplicate(Vec<Duplicate>),
    /// A producer's sequence leaves a gap.
    OutOfOrder,
    UnknownProducer,
    /// The producer has a newer epoch.
    ProducerFenced,
    /// The log does not have the offset.
    OutOfRange {
        log_start: u64,
    },
    LeaseLost,
    /// A pulse does not fit in the budget.
    BudgetExceeded,
    OperatorStopped,
    /// The cluster requires approval, and the worker or version has none.
    NotApproved,
    /// A version cannot be promoted or tried as a canary, for a reason that clients act on.
    Unready(Unready),
    /// The job may have fired already.
    EffectUnknown,
    /// Some node may not support the requested feature yet.
    UpgradeUnfinished,
    /// Stored data does not match its checksum.
    Damaged,
    Internal,
    /// Panics have stopped the partition until an administrator acts.
    Halted {
        /// No other partition of its topic runs either.
        is_whole_topic: bool,
    },
    /// An unrecognized error from another, possibly newer, node. It is passed to the client unchanged.
    Foreign(codes::Foreign),
}

/// Why a version cannot get live jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unready {
    /// Its verdict is a refusal.
    Refused,
    /// Its canary has run too few jobs.
    CanaryJobs,
    /// Workers that its canary needs have not asked for jobs.
    Workers,
}

impl Error {
    /// Sets the offending field or name.
    pub fn about(self, field: impl Into<String>) -> Self {
        Self { field: field.into(), ..self }
    }

    /// Sets the suggested retry delay.
    pub fn retry_after(self, retry_after_ms: u32) -> Self {
        Self { retry_after_ms, ..self }
    }

    /// Turns [`ErrorKind::Halted`] into an error that the caller retries. For writes that must wait rather than fail: results, dead
    /// letters and the outputs of circuits.
    pub fn retryable(self) -> Self {
        match self.kind {
            ErrorKind::Halted { .. } => {
                Self { kind: ErrorKind::NotLeader(None), retry_after_ms: HALTED_RETRY_MS, ..self }
            }
            _ => self,
        }
    }

    /// As [`Self::retryable`] while the topic has partitions that run, so that a worker or consumer keeps polling those.
    pub fn for_poll(self) -> Self {
        if self.kind == (ErrorKind::Halted { is_whole_topic: false }) { self.retryable() } else { self }
    }

    /// The events that a policy blocked; empty for every other error.
    pub fn blocked(&self) -> &[BlockedRecord] {
        match &self.kind {
            ErrorKind::Blocked(blocked) => blocked,
            _ => &[],
        }
    }
}

impl From<NameError> for Error {
    fn from(cause: NameError) -> Self {
        invalid(cause.field, cause)
    }
}

/// An error with a one-line `message`.
pub fn error(kind: ErrorKind, message: impl Display) -> Error {
    Error { kind, message: message.to_string(), field: String::new(), retry_after_ms: 0 }
}

/// A validation error for `field`.
pub fn invalid(field: &str, problem: impl Display) -> Error {
    error(ErrorKind::Invalid, problem).about(field)
}

/// `tenant` is at a quota. `used` is its use, in words.
pub fn quota_exceeded(tenant: &str, quota: QuotaKind, used: impl Display, limit: u64) -> Error {
    let remedy = match quota {
        QuotaKind::Partitions => "delete unused topics",
        QuotaKind::StoredBytes => "trim or delete topics, publish tombstones to compacted ones",
        QuotaKind::PublishEvents | QuotaKind::PublishBytes => "publish more slowly",
        QuotaKind::Connections => "close other clients",
        QuotaKind::RunningJobs => "wait for jobs to finish",
        QuotaKind::Circuits => "delete unused circuits",
        QuotaKind::Policies => "remove unused policies",
    };
    let name = quota.name();
    let limit = quota.show(limit);
    let flag = quota.flag();
    let message = format!(
        "tenant {tenant:?} is at its {name} quota: it uses {used}, the limit is {limit}; {remedy}, or have the quota \
         raised (arqon quota set {flag})"
    );
    error(ErrorKind::QuotaExceeded { quota, tenant: tenant.into() }, message).about(name)
}

/// The request's batch is malformed.
pub fn bad_batch(cause: &DecodeError) -> Error {
    invalid("batch", cause)
}

/// There is no `kind` of that `name`.
pub fn not_found(kind: &str, name: &str) -> Error {
    let shown: String = name.chars().take(200).collect();
    error(ErrorKind::NotFound, format!("{kind} {shown:?} does not exist")).about(shown)
}

/// `node` sent a malformed response.
pub fn malformed(node: NodeId) -> Error {
    error(ErrorKind::UnknownOutcome, format_args!("node {node} sent a malformed response"))
}

/// `node` is starting and has not caught up with the metadata.
pub fn starting(node: NodeId) -> Error {
    let message = format_args!("node {node} is starting: it does not know the cluster's topics yet");
    error(ErrorKind::Overloaded, message).retry_after(STARTING_RETRY_MS)
}

/// A NOT_LEADER error, with the leader's client address if known.
pub fn not_leader(leader_address: Option<String>) -> Error {
    error(ErrorKind::NotLeader(leader_address), "this node does not lead the partition")
}
