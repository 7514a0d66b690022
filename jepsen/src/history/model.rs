//! A parsed history: operations grouped by key.

use std::collections::{BTreeMap, BTreeSet};

/// The outcome of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Acknowledged at this offset.
    Ok {
        /// Offset of the acknowledgement.
        offset: u64,
        /// When the acknowledgement arrived, in nanoseconds.
        time: u64,
    },
    /// Definitely not written.
    Fail,
    /// Unknown, or still outstanding at the end.
    Unknown,
}

/// One append or, on a results topic, one attempt to write a job's result.
#[derive(Clone, Debug)]
pub struct Append {
    pub process: u64,
    pub producer: u64,
    pub sequence: u64,
    pub value: u64,
    pub invoked: u64,
    pub outcome: Outcome,
}

impl Append {
    /// Offset and time of the acknowledgement, if there was one.
    #[must_use]
    pub fn acked(&self) -> Option<(u64, u64)> {
        match self.outcome {
            Outcome::Ok { offset, time } => Some((offset, time)),
            Outcome::Fail | Outcome::Unknown => None,
        }
    }
}

/// The offsets and values of a read, at 16 bytes each. A corrupt payload has the value `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Values(Box<[(u64, u64)]>);

/// Represents a corrupt payload. Workloads count their values up from 1.
const NO_VALUE: u64 = u64::MAX;

impl Values {
    /// The offsets and values, in response order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (u64, Option<u64>)> + Clone + '_ {
        self.0.iter().map(|(offset, value)| (*offset, (*value != NO_VALUE).then_some(*value)))
    }

    /// Number of values.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl FromIterator<(u64, Option<u64>)> for Values {
    fn from_iter<I: IntoIterator<Item = (u64, Option<u64>)>>(values: I) -> Self {
        Self(values.into_iter().map(|(offset, value)| (offset, value.unwrap_or(NO_VALUE))).collect())
    }
}

/// One successful read.
#[derive(Clone, Debug, Default)]
pub struct Read {
    pub process: u64,
    /// The node whose replica answered; `None` for the leader.
    pub node: Option<u64>,
    /// Whether it is part of the final read.
    pub last: bool,
    /// Whether it contains everything up to `hw`.
    pub tail: bool,
    pub invoked: u64,
    pub time: u64,
    /// The requested start offset.
    pub offset: Option<u64>,
    /// The end of the log according to the response.
    pub hw: Option<u64>,
    pub log_start: Option<u64>,
    pub values: Values,
}

/// One read that ended with an error.
#[derive(Clone, Debug)]
pub struct FailedRead {
    pub process: u64,
    pub node: Option<u64>,
    /// Whether it is part of the final read.
    pub last: bool,
    pub offset: Option<u64>,
    /// The error's code, a colon, and its text.
    pub error: String,
}

/// A job that a worker received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Take {
    pub process: u64,
    pub value: Option<u64>,
    pub offset: u64,
    pub attempt: u64,
    pub time: u64,
}

/// A worker's acknowledgement of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ack {
    pub process: u64,
    pub offset: u64,
    pub attempt: u64,
    /// When the ack was confirmed, if it was.
    pub confirmed: Option<u64>,
}

/// A worker's lease on a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lease {
    pub process: u64,
    pub offset: u64,
    pub attempt: u64,
    /// When the job was requested. The lease cannot start earlier.
    pub invoked: u64,
    pub time: u64,
    pub lease_ms: u64,
}

/// A nack that a worker sent, whether or not it was confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Nack {
    pub offset: u64,
    pub attempt: u64,
    pub invoked: u64,
}

/// An action of a consumer group member on a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupAction {
    /// It was assigned the partition, starting at this offset.
    Begins,
    /// It was assigned the partition again in the same epoch, starting at this offset.
    Restarts,
    /// It has read everything before this offset.
    Reads,
    /// Its commit of this offset was confirmed.
    Commits,
}

/// One member action in one epoch of the partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupEvent {
    pub epoch: u64,
    pub member: u64,
    pub action: GroupAction,
    pub offset: u64,
}

/// The history of one key (one partition).
#[derive(Debug, Default)]
pub struct KeyHistory {
    pub appends: Vec<Append>,
    pub reads: Vec<Read>,
    pub failed_reads: Vec<FailedRead>,
    pub takes: Vec<Take>,
    pub acks: Vec<Ack>,
    pub leases: Vec<Lease>,
    pub nacks: Vec<Nack>,
    pub group_events: Vec<GroupEvent>,
    /// The nodes that must hold it at the end; `None` means all.
    pub replicas: Option<Vec<u64>>,
    /// The minimum retention, if recorded.
    pub retention_ms: Option<u64>,
}

/// A kind of topic change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    Create,
    /// Sets the retention to this time, in ms.
    Alter(u64),
    /// Moves the replica on one node to another.
    Move {
        from: u64,
        to: u64,
    },
    Delete,
}

/// One change of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    pub process: u64,
    pub kind: ChangeKind,
    pub invoked: u64,
    /// When the response arrived; `None` if the outcome is unknown.
    pub answered: Option<u64>,
    pub outcome: Outcome,
}

/// The changes of one topic, in invocation order.
#[derive(Debug, Default)]
pub struct TopicHistory {
    pub changes: Vec<Change>,
}

/// One node's topic listing.
#[derive(Clone, Debug)]
pub struct Listing {
    pub process: u64,
    pub node: Option<u64>,
    pub last: bool,
    pub invoked: u64,
    pub time: u64,
    /// Retention in ms, by topic.
    pub topics: BTreeMap<String, u64>,
    /// Replica nodes, by topic.
    pub replicas: BTreeMap<String, BTreeSet<u64>>,
}

/// A request made to test a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Access {
    pub process: u64,
    pub key: String,
    /// The token's defect, or `good`.
    pub token: String,
    /// The attempted action.
    pub verb: String,
    pub accepted: bool,
    pub time: u64,
}

/// One nemesis operation.
#[derive(Clone, Debug, Default)]
pub struct Fault {
    pub f: String,
    pub node: Option<u64>,
    /// The affected nodes, in the order that the fault uses them.
    pub nodes: Vec<u64>,
    pub leads: Vec<String>,
    pub keys: Vec<String>,
    pub detail: Option<String>,
    pub proven: bool,
    /// Whether the line with its proof is still missing.
    pub open: bool,
    pub time: u64,
    /// When it ended, if recorded.
    pub ended: Option<u64>,
}

/// A sample of a node's memory use, excluding mapped files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    pub node: u64,
    pub bytes: u64,
    pub time: u64,
}

/// A whole history, by key.
#[derive(Debug, Default)]
pub struct History {
    pub keys: BTreeMap<String, KeyHistory>,
    pub topics: BTreeMap<String, TopicHistory>,
    pub listings: Vec<Listing>,
    pub accesses: Vec<Access>,
    /// The actions and observations of queue clients, by topic.
    pub queues: BTreeMap<String, Vec<arqon_queue_checks::Event>>,
    pub faults: Vec<Fault>,
    /// Requested faults that this machine cannot inject.
    pub not_run: Vec<String>,
    /// In time order.
    pub memory: Vec<Memory>,
    pub nodes: Vec<u64>,
    /// The nodes that were no longer members at the heal.
    pub left: Vec<u64>,
    pub seed: Option<u64>,
    pub workloads: Vec<String>,
    /// Operations invoked.
    pub ops: u64,
    /// Time of the last line.
    pub end: u64,
}
