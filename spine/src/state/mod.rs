//! What a partition derives from its log: who has written what, and which job is where.
//!
//! ```text
//!   producers.rs   contiguous sequences per producer          (de-duplication)
//!   results.rs     one result a job, by the job's offset      (de-duplication)
//!   queue.rs       next, floor, leases and pending per group  (work queues)
//!   edges.rs       how far circuits have derived from here     derived.rs  what they have derived into here
//!   consumers.rs   consumer groups: members, whose each partition is, how far they are
//!   jobs.rs        jobs with a time, a priority or an id, and those that nobody gets any more
//!   artifacts.rs   how old the artifacts are that jobs and results name
//!   order.rs       jobs that wait for earlier ones of their keys
//!   past.rs        how a job's earlier deliveries ended
//!   ranges.rs      values of ranges of offsets, offsets.rs  a set of them
//!   in_flight.rs   what the leader has proposed and not yet seen applied
//!   machine.rs     all together, as Raft's state machine
//! ```
//!
//! Nothing here has a clock, randomness or I/O: replicas that applied the same entries have
//! byte-equal checkpoints. Whatever depends on time (expiry of producers) goes by batch times.

mod artifacts;
mod beside;
mod consumers;
mod derived;
mod edges;
#[cfg(test)]
pub(crate) mod fixtures;
mod in_flight;
mod jobs;
mod machine;
mod offsets;
mod order;
mod past;
mod producers;
mod queue;
mod ranges;
mod results;
mod scopes;
#[cfg(test)]
mod tests;

use arqon_proto::planted::{self, Bug};
use arqon_proto::{
    Batch, BatchKind, DecodeError, FORMAT_NEWEST, decode_job_stamps, decode_stamps, may_have_causes, wire,
    wire::queue_command::Command,
};
use bytes::Bytes;
use prost::Message;

pub(crate) use consumers::{ConsumerGroup, Consumers, GroupKey, MemberId};
pub(crate) use derived::{Before, Derived, Misplaced};
pub(crate) use edges::{Edge, Edges, is_newer};
pub(crate) use in_flight::{Admission, InFlight};
pub(crate) use jobs::{Jobs, from_on};
pub(crate) use machine::PartitionMachine;
pub(crate) use past::{REASON_SIZE_MAX, shortened};
pub(crate) use queue::{Holder, Pending, Queue, REPLAY_GROUP, push_range, ranges_of};
pub(crate) use ranges::Ranges;

use artifacts::Artifacts;
use derived::Origin;
use producers::Producers;
use queue::Queues;
use results::Results;

/// Why the leader refuses a batch.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Refused {
    /// Some sequences are in the log already; the list names them all.
    Duplicate(Vec<wire::Duplicate>),
    /// Some sequences are proposed and not yet committed: the caller waits for that.
    InFlight,
    /// The scope is not known (any more) and the sequence is above 0.
    UnknownProducer,
    /// A newer epoch has written.
    Fenced {
        /// The newest epoch.
        epoch: u32,
    },
    /// The first sequence leaves a gap.
    OutOfOrder {
        /// The sequence that would fit.
        expected: u64,
    },
    /// The sequences run over the largest number.
    SequenceOverflow,
    /// The partition remembers as many job scopes as it may.
    TooManyScopes,
    /// What an edge has made does not come next.
    Misplaced(Misplaced),
}

/// What became of the commands of one control entry.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct QueueOutcome {
    /// One per command, in order.
    #[prost(message, repeated, tag = "1")]
    pub commands: Vec<CommandOutcome>,
    /// Of the commits of consumer groups, in order: whether it had no effect.
    #[prost(bool, repeated, tag = "2")]
    pub refused_commits: Vec<bool>,
    /// Jobs that nobody gets any more since this entry.
    #[prost(uint64, repeated, tag = "3")]
    pub withdrawn: Vec<u64>,
}

/// What became of the jobs of one data entry.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct JobsOutcome {
    /// Those whose id another job has.
    #[prost(message, repeated, tag = "1")]
    pub known: Vec<wire::KnownJob>,
}

/// The part of one command that had no effect.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct CommandOutcome {
    /// Leases that were not (or no longer) as the command said.
    #[prost(message, repeated, tag = "1")]
    pub lost: Vec<wire::OffsetRange>,
}

/// Number of the field `producers` of `wire::PartitionState`.
const PRODUCERS_TAG: u32 = 1;

/// The commands of a control entry, all of which this program knows.
fn control_record(batch: &Batch) -> Result<wire::ControlRecord, DecodeError> {
    let record = wire::ControlRecord::decode(&batch.records[..])
        .expect("a leader encoded the control record and the log checked its bytes");
    for command in &record.queue {
        match &command.command {
            None => return Err(DecodeError::Unknown { what: "queue command" }),
            Some(Command::RaiseFormat(raise)) if raise.format > FORMAT_NEWEST => {
                return Err(DecodeError::Unknown { what: "format of the cluster" });
            }
            Some(_) => {}
        }
    }
    Ok(record)
}

/// The derived state of one partition.
#[derive(Debug, Default)]
pub(crate) struct PartitionState {
    producers: Producers,
    results: Results,
    queues: Queues,
    last_time_ms: u64,
    log_start: Option<wire::LogStart>,
    layouts: Vec<wire::Layout>,
    edges: Edges,
    derived: Derived,
    consumers: Consumers,
    jobs: Jobs,
    artifacts: Artifacts,
    /// 0 until one is raised.
    format: u32,
}

impl PartitionState {
    /// Applies one committed entry.
    ///
    /// # Errors
    /// A command for a queue that only a newer program knows; nothing has changed.
    ///
    /// # Panics
    /// On a record that is known already, or on an entry that no leader wrote: the log checked
    /// the bytes, so that is a broken rule of the program.
    pub(crate) fn apply(&mut self, batch: &Batch) -> Result<Bytes, DecodeError> {
        let record = match batch.header.kind {
            BatchKind::Control => Some(control_record(batch)?),
            BatchKind::Data | BatchKind::Raft => None,
        };
        self.last_time_ms = self.last_time_ms.max(batch.header.time_ms);
        Ok(match (batch.header.kind, record) {
            (BatchKind::Data, _) => self.apply_data(batch),
            (_, Some(mut record)) => {
                // The log start never goes back, whatever a leader of an older state asks for.
                if let Some(start) = record.log_start
                    && self.log_start.is_none_or(|known| known.index < start.index)
                {
                    self.log_start = Some(start);
                    self.jobs.trim(start.offset);
                    self.artifacts.trim(start.offset);
                }
                for command in &record.queue {
                    if let Some(Command::RaiseFormat(raise)) = &command.command {
                        self.format = self.format.max(raise.format);
                    }
                }
                record.forgotten.iter().for_each(|queue| self.results.forget(queue));
                if record.partition_count > self.partition_count() {
                    let offset = batch.header.base_offset.0;
                    self.layouts.push(wire::Layout { partition_count: record.partition_count, offset });
                }
                let kept = self.log_start.map_or(0, |start| start.offset);
                self.edges.apply(&record, kept, batch.header.base_offset.0);
                self.derived.close(&record.closed_edges);
                let command = record.jobs.take().unwrap_or_default();
                let handled =
                    command.handled.iter().flat_map(|range| range.first..range.first + u64::from(range.count));
                self.queues.withdraw(handled);
                let withdrawn = self.jobs.apply(command);
                self.queues.withdraw(withdrawn.iter().copied());
                let mut outcome = self.queues.apply(&record, &self.jobs);
                self.jobs.settled(self.queues.floor());
                outcome.withdrawn = withdrawn;
                outcome.refused_commits = self.consumers.apply(&record.consumers, self.last_time_ms);
                outcome.encode_to_vec().into()
            }
            (_, None) => Bytes::new(),
        })
    }

    fn apply_data(&mut self, batch: &Batch) -> Bytes {
        let header = &batch.header;
        if header.has_producer() {
            self.producers.record(header);
        }
        self.producers.expire(header.time_ms);
        if batch.stamps.is_empty() {
            return Bytes::new();
        }
        let jobs = self.record_causes(batch).expect("a leader encoded the stamps and the log checked their bytes");
        self.artifacts.record(header.base_offset.0, &jobs);
        let known = self.jobs.record(header.base_offset.0, header.time_ms, &jobs);
        if known.is_empty() { Bytes::new() } else { JobsOutcome { known }.encode_to_vec().into() }
    }

    /// Remembers what the records were made of; gives what else their stamps say.
    fn record_causes(&mut self, batch: &Batch) -> Result<Vec<(u64, wire::JobStamp)>, DecodeError> {
        if !may_have_causes(&batch.stamps) {
            return decode_job_stamps(&batch.stamps);
        }
        let stamps = decode_stamps(&batch.stamps, batch.header.record_count)?.unwrap_or_default();
        if Origin::of(&stamps).is_some() {
            self.derived.record(&stamps);
        } else {
            self.results.record(&stamps);
        }
        Ok(stamps.jobs())
    }

    /// Jobs that do not go their ordinary way.
    pub(crate) fn jobs(&self) -> &Jobs {
        &self.jobs
    }

    /// How old the artifacts are that records here name.
    pub(crate) fn artifacts(&self) -> &Artifacts {
        &self.artifacts
    }

    /// Time of the newest batch in ms since 1970.
    pub(crate) fn last_time_ms(&self) -> u64 {
        self.last_time_ms
    }

    /// Up to where the log is to be trimmed, once retention has said so.
    pub(crate) fn log_start(&self) -> Option<wire::LogStart> {
        self.log_start
    }

    /// What the entries from here on may need of a program.
    pub(crate) fn format(&self) -> u32 {
        self.format.max(1)
    }

    /// The queues whose jobs have results here, if there are more than `count`.
    pub(crate) fn job_queues_over(&self, count: usize) -> Vec<wire::StampSource> {
        let queues = self.results.queues();
        if queues.len() > count { queues.collect() } else { Vec::new() }
    }

    /// How many partitions the topic had, from which offset on; none while the log does not tell.
    pub(crate) fn layouts(&self) -> &[wire::Layout] {
        &self.layouts
    }

    /// By how many partitions whoever writes now has chosen this one; 0 while the log does not tell.
    pub(crate) fn partition_count(&self) -> u32 {
        self.layouts.last().map_or(0, |layout| layout.partition_count)
    }

    /// The edges that derive from here.
    pub(crate) fn edges(&self) -> &Edges {
        &self.edges
    }

    /// What edges have derived into here.
    pub(crate) fn derived(&self) -> &Derived {
        &self.derived
    }

    /// The consumer groups that this partition looks after.
    pub(crate) fn consumers(&self) -> &Consumers {
        &self.consumers
    }

    /// The queue of `group`, once it had its first grant.
    pub(crate) fn queue(&self, group: &str) -> Option<&Queue> {
        self.queues.get(group)
    }

    /// All queues by group name, in order.
    pub(crate) fn queues(&self) -> impl Iterator<Item = (&str, &Queue)> {
        self.queues.iter()
    }

    /// As [`Self::queues`], without those of replays.
    pub(crate) fn live_queues(&self) -> impl Iterator<Item = (&str, &Queue)> {
        self.queues().filter(|(group, _)| !group.starts_with(REPLAY_GROUP))
    }

    /// The state as bytes, equal on every replica at the same position.
    pub(crate) fn checkpoint(&self) -> Bytes {
        let (derived, closed_edges) = self.derived.encode();
        let state = wire::PartitionState {
            producers: Vec::new(),
            job_scopes: self.results.encode(),
            queues: self.queues.encode(),
            last_time_ms: self.last_time_ms,
            log_start: self.log_start,
            layouts: self.layouts.clone(),
            format: self.format,
            edges: self.edges.encode(),
            derived,
            closed_edges: closed_edges.into(),
            consumers: self.consumers.encode(),
            jobs: self.jobs.encode(),
            artifacts: self.artifacts.encode(),
        };
        let mut out = state.encode_to_vec();
        if !planted::has(Bug::SequencesNotInCheckpoint) {
            self.producers.encode(PRODUCERS_TAG, &mut out);
        }
        out.into()
    }

    /// The state that `checkpoint` wrote; no bytes stand for an empty log.
    ///
    /// # Errors
    /// Bytes that no `checkpoint` made.
    pub(crate) fn restore(bytes: &[u8]) -> Result<Self, DecodeError> {
        let state =
            wire::PartitionState::decode(bytes).map_err(|_| DecodeError::Protobuf { what: "partition state" })?;
        Ok(Self {
            producers: Producers::decode(state.producers)?,
            results: Results::decode(state.job_scopes)?,
            queues: Queues::decode(state.queues)?,
            last_time_ms: state.last_time_ms,
            log_start: state.log_start,
            layouts: state.layouts,
            edges: Edges::decode(state.edges)?,
            derived: Derived::decode(state.derived, &state.closed_edges)?,
            consumers: Consumers::decode(state.consumers)?,
            jobs: state.jobs.map_or_else(|| Ok(Jobs::default()), Jobs::decode)?,
            artifacts: Artifacts::decode(state.artifacts),
            format: state.format,
        })
    }
}
