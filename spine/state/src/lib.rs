//! The replicated state of a partition, derived from its log: producer sequences, job states and consumer offsets.
//!
//! ```text
//!   producers.rs   contiguous sequences per producer          (deduplication; stored in producer_table.rs)
//!   results.rs     one result per job, keyed by job offset    (deduplication)
//!   handovers.rs   the queues that results hand over to
//!   queue.rs       next, floor, leases and pending per group  (work queues)
//!   edges.rs       cursors of the circuit edges that read from this partition
//!   derived.rs     progress of the circuit edges that write to this partition
//!   consumers.rs   consumer groups: members, partition assignments and offsets
//!   jobs.rs        scheduled, prioritized and withdrawn jobs, and job ids
//!   lanes.rs       jobs by their needs and fairness key
//!   pins.rs        jobs by the app version that they are pinned to
//!   firings.rs     the last firing of each schedule
//!   report_zones.rs  the entries that hold the progress and logs of jobs
//!   step_index.rs  the entries that hold their recorded steps
//!   artifacts.rs   age of the artifacts that jobs and results reference
//!   archive.rs     the entries that are in the object store
//!   compaction.rs  the entries that hold the surviving records of a compacted topic
//!   time_index.rs  bounds on the Kafka timestamps in ranges of offsets
//!   rig.rs         exclusive queues: who has the hardware, fired jobs, the budget
//!   rig_history.rs exclusive queues: which jobs have had a pulse, and which no group gets again
//!   order.rs       jobs that wait for earlier jobs with the same key
//!   history.rs     delivery history of a job
//!   priorities.rs  cached priority lookups
//!   ranges.rs      a map from offset ranges to values
//!   offsets.rs     a set of offsets
//!   in_flight.rs   entries that the leader has proposed but not yet applied
//!   in_flight_ids.rs  their job ids, and which jobs the leader refuses for their ids
//! ```
//!
//! This code is deterministic, with no clock, randomness or I/O: replicas that applied the same entries have
//! byte-identical checkpoints. Producers and job ids expire by batch timestamps, or by the held time that the leader
//! logs while those are ahead of it.

mod archive;
mod artifacts;
mod compaction;
mod consumers;
mod derived;
mod edges;
mod firings;
#[cfg(test)]
mod fixtures;
mod handovers;
mod history;
mod in_flight;
mod in_flight_ids;
mod jobs;
mod lanes;
pub mod layouts;
mod offsets;
mod order;
mod pins;
mod priorities;
mod producer_table;
mod producers;
mod queue;
mod ranges;
mod report_zones;
mod results;
mod rig;
mod rig_history;
mod step_index;
#[cfg(test)]
mod tests;
mod time_index;

use arqon_proto::planted::{self, Bug};
use arqon_proto::{
    Batch, BatchKind, DecodeError, FORMAT_NEWEST, Feature, decode_job_stamps, decode_stamps, may_have_causes, wire,
    wire::queue_command::Command,
};
use arqon_proto::{Header, wire::archive_command::Command as ArchiveCommand};
use bytes::Bytes;
use prost::Message;

pub use archive::Archived;
pub use compaction::CompactedView;
pub use consumers::{ConsumerGroup, Consumers, GroupKey, MemberId};
pub use derived::{Derived, Inherited, OutOfSequence, Predecessor, surviving_end};
pub use edges::{Edge, Edges, is_newer};
pub use history::{REASON_SIZE_MAX, truncated};
pub use in_flight::{Admission, InFlight};
pub use in_flight_ids::IdRefusal;
pub use jobs::{DueIds, Ids, Jobs, Parents, iter_from};
pub use lanes::LaneKey;
pub use offsets::{Offsets, to_bytes, to_offsets};
pub use queue::{Lease, LeaseOwner, Pending, Queue, REPLAY_GROUP, push_range, ranges_of};
pub use ranges::Ranges;
use report_zones::ReportZones;
pub use rig::Rig;
pub use step_index::StepIndex;
pub use time_index::TimeIndex;

use artifacts::Artifacts;
use compaction::Compacted;
use derived::Origin;
use handovers::HandoverTargets;
use producers::Producers;
use queue::Queues;
use results::Results;
use rig_history::RigHistory;

/// Why the leader rejects a batch.
#[derive(Clone, Debug, PartialEq)]
pub enum Rejection {
    /// Some sequences are already in the log; all of them are listed.
    Duplicate(Vec<wire::Duplicate>),
    /// Some sequences are proposed but not yet committed; the caller waits for the commit.
    InFlight,
    /// The producer is unknown or has expired, and the sequence is above 0.
    UnknownProducer,
    /// A newer epoch has written.
    Fenced {
        /// The newest epoch.
        epoch: u32,
    },
    /// The first sequence leaves a gap.
    OutOfOrder {
        /// The next expected sequence.
        expected: u64,
    },
    /// The sequence numbers would overflow.
    SequenceOverflow,
    /// The partition has reached its limit of deduplication scopes for job results.
    TooManyScopes,
    /// The outputs of a circuit edge are out of sequence.
    OutOfSequence(OutOfSequence),
}

/// The outcome of the commands in one control entry.
#[derive(Clone, PartialEq, Message)]
pub struct QueueOutcome {
    /// One per command, in order.
    #[prost(message, repeated, tag = "1")]
    pub commands: Vec<CommandOutcome>,
    /// For each consumer offset commit, in order: whether it was rejected.
    #[prost(bool, repeated, tag = "2")]
    pub refused_commits: Vec<bool>,
    /// Jobs that this entry withdrew; they will not be delivered.
    #[prost(uint64, repeated, tag = "3")]
    pub withdrawn: Vec<u64>,
    /// For each change of a Kafka group, in order: whether it was accepted.
    #[prost(bool, repeated, tag = "4")]
    pub accepted_kafka_changes: Vec<bool>,
}

/// The outcome for the jobs in one data entry.
#[derive(Clone, PartialEq, Message)]
pub struct JobsOutcome {
    /// Jobs whose id already belongs to another job.
    #[prost(message, repeated, tag = "1")]
    pub known: Vec<wire::KnownJob>,
}

/// The part of one command that had no effect.
#[derive(Clone, PartialEq, Message)]
pub struct CommandOutcome {
    /// Leases that did not match the command, or no longer did.
    #[prost(message, repeated, tag = "1")]
    pub lost: Vec<wire::OffsetRange>,
}

/// Number of the field `producers` of `wire::PartitionState`.
const PRODUCERS_TAG: u32 = 1;

/// Decodes the commands of an entry; fails if this binary does not know one of them.
fn control_record(bytes: &[u8]) -> Result<wire::ControlRecord, DecodeError> {
    let record =
        wire::ControlRecord::decode(bytes).expect("a leader encoded the control record and the log checked its bytes");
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
pub struct PartitionState {
    producers: Producers,
    results: Results,
    handover_targets: HandoverTargets,
    queues: Queues,
    last_time_ms: u64,
    log_start: Option<wire::LogStart>,
    layouts: Vec<wire::Layout>,
    partition_count_min: u32,
    write_fence: u64,
    edges: Edges,
    derived: Derived,
    consumers: Consumers,
    jobs: Jobs,
    artifacts: Artifacts,
    rig: Rig,
    /// Present from format 13 on, once the rig has been used.
    rig_history: Option<RigHistory>,
    report_zones: ReportZones,
    step_index: StepIndex,
    archived: Option<Archived>,
    compacted: Option<Compacted>,
    time_index: TimeIndex,
    time_hold: Option<wire::TimeHold>,
    /// 0 until the format is first raised.
    format: u32,
}

impl PartitionState {
    /// Applies one committed entry.
    ///
    /// # Errors
    /// The entry has a queue command that only a newer version knows. The state is unchanged.
    ///
    /// # Panics
    /// On a duplicate record, or on an entry that no leader could have written. The log has verified the bytes, so
    /// either is a bug.
    pub fn apply(&mut self, batch: &Batch) -> Result<Bytes, DecodeError> {
        let record = batch.control().map(control_record).transpose()?;
        self.last_time_ms = self.last_time_ms.max(batch.header.time_ms);
        if let Some(archived) = self.archived.as_mut().filter(|_| record.as_ref().is_none_or(|it| it.archive.is_none()))
        {
            archived.record_change(&batch.header);
        }
        let outcome = if batch.header.kind == BatchKind::Data { self.apply_data(batch) } else { Bytes::new() };
        // Jobs with embedded commands are never duplicates, and so have no outcome of their own.
        let Some(mut record) = record else { return Ok(outcome) };
        if self.format >= Feature::StrictRetention.format() {
            self.keep_open_jobs_retained(&mut record);
        }
        Ok(self.apply_control(record, &batch.header))
    }

    /// A group's first grant and a new log start can be in flight together. The one that is applied second gives way.
    fn keep_open_jobs_retained(&self, record: &mut wire::ControlRecord) {
        let kept = self.log_start.map_or(0, |start| start.offset);
        record.log_start.take_if(|start| self.live_queues().any(|(_, queue)| queue.floor().max(kept) < start.offset));
        for command in record.queue.iter_mut().filter(|command| !command.group.starts_with(REPLAY_GROUP)) {
            match &mut command.command {
                Some(Command::Grant(grant)) => {
                    grant.start = grant.start.map(|start| start.max(kept));
                    grant.ordered.retain(|job| job.offset >= kept);
                }
                Some(Command::Hold(hold)) => hold.jobs.retain(|job| job.offset >= kept),
                Some(Command::Pass(pass)) => (pass.start, pass.end) = (pass.start.max(kept), pass.end.max(kept)),
                _ => {}
            }
        }
    }

    /// Applies the record of the control entry with this header.
    pub fn apply_control(&mut self, mut record: wire::ControlRecord, header: &Header) -> Bytes {
        if let Some(wire::CompactionCommand { command }) = record.compaction.take() {
            let floor = self.edges.iter().map(|(_, edge)| edge.cursor()).min().unwrap_or(u64::MAX);
            let compacted = self.compacted.get_or_insert_with(|| Compacted::begin(header));
            command.into_iter().for_each(|command| compacted.apply(command, header, floor));
            if compacted.view().base.index == header.index.0 {
                self.time_index.resize(&compacted.view().base.parts);
            }
        }
        self.advance_log_start(record.log_start);
        if let Some(command) = record.archive.take().and_then(|archive| archive.command) {
            self.apply_to_archive(command, header);
        }
        for command in &record.queue {
            if let Some(Command::RaiseFormat(raise)) = &command.command {
                if self.format < Feature::OpenPulses.format()
                    && raise.format >= Feature::OpenPulses.format()
                    && self.rig.encode().is_some()
                {
                    self.rig_history = Some(RigHistory::after_upgrade(&self.queues, header.base_offset.0));
                }
                if self.format < Feature::Pipelines.format() && raise.format >= Feature::Pipelines.format() {
                    self.results.assume_handovers();
                    self.queues.assume_unmarked(header.base_offset.0);
                }
                self.format = self.format.max(raise.format);
            }
        }
        record.held_time_ms.into_iter().for_each(|time_ms| self.hold_time(time_ms, header));
        if self.format >= Feature::JobIdPayloads.format() {
            self.jobs.ids_mut().set_secret(&record.job_id_secret);
            record.job_id_release.iter().for_each(|release| self.jobs.ids_mut().release(release));
        }
        record.forgotten.iter().for_each(|queue| self.results.forget(queue));
        self.partition_count_min = self.partition_count_min.max(record.partition_count_min);
        self.write_fence = self.write_fence.max(record.write_fence);
        if record.partition_count > self.partition_count() {
            let offset = header.base_offset.0;
            self.layouts.push(wire::Layout { partition_count: record.partition_count, offset });
        }
        let kept = self.compacted().map_or(self.log_start.map_or(0, |start| start.offset), |view| view.start);
        self.time_index.trim(kept);
        self.edges.apply(&record, kept, header.base_offset.0, self.format);
        self.derived.close(&record.closed_edges, self.format);
        let mut command = record.jobs.take().unwrap_or_default();
        for report in command.reports.drain(..) {
            self.report_zones.record(report.first, header.index.0);
            self.queues.record_report(report);
        }
        self.record_steps(&mut command, header);
        let handled = command.handled.iter().flat_map(|range| range.first..range.first + u64::from(range.count));
        self.queues.withdraw(handled);
        let withdrawn = self.jobs.apply(command);
        self.queues.withdraw(withdrawn.iter().copied());
        for command in record.rig.drain(..).filter_map(|rig| rig.command) {
            if self.format >= Feature::OpenPulses.format() {
                self.rig_history.get_or_insert_default().observe(&self.rig, &command, header.base_offset.0);
            }
            self.rig.apply(command);
        }
        let mut outcome = self.queues.apply(&record, &self.jobs, self.format);
        if self.rig.has_fired_jobs() {
            self.end_fired_jobs(&record.queue);
        }
        if let Some(history) = &mut self.rig_history {
            history.share_finished(&self.rig, &self.jobs, &mut self.queues);
        }
        self.jobs.settled(self.queues.floor(), self.format);
        outcome.withdrawn = withdrawn;
        outcome.refused_commits = self.consumers.apply(&record.consumers, self.last_time_ms);
        let apply = |change| self.consumers.apply_kafka(change, self.last_time_ms);
        outcome.accepted_kafka_changes = record.kafka_groups.into_iter().map(apply).collect();
        outcome.encode_to_vec().into()
    }

    fn record_steps(&mut self, command: &mut wire::JobsCommand, header: &Header) {
        self.step_index.record_flush(std::mem::take(&mut command.step_index), header.index.0);
        command.steps.iter().for_each(|step| self.step_index.record(step, header.index.0));
        if let Some(artifacts_ms) = command.step_holds.iter().map(|hold| hold.time_ms.max(1)).min() {
            // The newest job is retained for at least as long as those that have these steps.
            let stamp = wire::JobStamp { artifacts_ms, holds: command.step_holds.clone(), ..Default::default() };
            self.artifacts.record(header.base_offset.0.saturating_sub(1), &[(0, stamp)]);
        }
    }

    /// Starts, advances or ends the hold. At its end the time may leap ahead, and must not take recent job ids with it.
    fn hold_time(&mut self, time_ms: u64, header: &Header) {
        let offset = self.time_hold.take().map_or(header.base_offset.0, |hold| hold.offset);
        match time_ms {
            0 => self.jobs.ids_mut().renew(offset, header.time_ms),
            _ => self.time_hold = Some(wire::TimeHold { time_ms, offset }),
        }
    }

    /// The log start never moves back, even if a leader with older state requests it.
    fn advance_log_start(&mut self, start: Option<wire::LogStart>) {
        let Some(start) = start.filter(|start| self.log_start.is_none_or(|known| known.index < start.index)) else {
            return;
        };
        if self.compacted.as_ref().is_some_and(|compacted| !compacted.allows(start)) {
            return;
        }
        self.log_start = Some(start);
        self.jobs.trim(start.offset);
        self.handover_targets.trim(start.offset);
        self.artifacts.trim(start.offset);
        self.rig.trim(start.offset);
        self.rig_history.iter_mut().for_each(|history| history.trim(start.offset));
        self.report_zones.trim(start.index);
        self.step_index.trim(start.index);
        self.archived.iter_mut().for_each(|archived| archived.trim(Some(start)));
    }

    fn apply_to_archive(&mut self, command: ArchiveCommand, header: &Header) {
        match (command, &mut self.archived) {
            (ArchiveCommand::Begin(begin), None) => {
                self.archived = Some(Archived::begin(begin, self.log_start, header))
            }
            (ArchiveCommand::Append(tail), Some(archived)) => {
                archived.append(tail.extents, self.format);
                archived.trim(self.log_start);
            }
            (ArchiveCommand::LocalStart(start), Some(archived)) => archived.set_local_start(start),
            (ArchiveCommand::End(_), archived) => {
                let local_start = archived.take().and_then(|archived| archived.index.local_start);
                self.advance_log_start(local_start);
            }
            _ => {}
        }
    }

    /// A job that may have fired is not retried: when its lease ends without an ack, only its result remains to be written.
    fn end_fired_jobs(&mut self, commands: &[wire::QueueCommand]) {
        for wire::QueueCommand { group, command } in commands {
            match command {
                Some(
                    Command::Nack(wire::QueueNack { ranges, .. }) | Command::Expire(wire::QueueExpire { ranges, .. }),
                ) => {
                    self.queues.end_effect_unknown(group, ranges, |offset| self.rig.has_fired(group, offset));
                }
                Some(Command::Delete(_)) => self.rig.forget_group(group),
                _ => {}
            }
        }
    }

    fn apply_data(&mut self, batch: &Batch) -> Bytes {
        let header = &batch.header;
        if header.has_producer() {
            self.producers.record(header);
        }
        let time_ms = self.held_time_ms().unwrap_or(header.time_ms);
        self.producers.expire(time_ms);
        self.compacted.iter_mut().for_each(|compacted| compacted.record_data(header));
        if let Some(highest_ms) = header.highest_timestamp_ms() {
            self.time_index.insert(
                header.base_offset.0..header.next_offset().0,
                highest_ms,
                header.batch_size() as u64,
            );
        }
        if !batch.has_stamps() {
            return Bytes::new();
        }
        let jobs = self.record_causes(batch).expect("a leader encoded the stamps and the log checked their bytes");
        self.artifacts.record(header.base_offset.0, &jobs);
        if let Some(previous) = self.moved_dead_letter(&jobs, header) {
            self.jobs.move_dead_letter(previous, header.base_offset.0);
            return Bytes::new();
        }
        if self.format >= Feature::ExpiryIndex.format() {
            self.jobs.record_expiring(header.base_offset.0, time_ms, &jobs);
        }
        for (index, _) in jobs.iter().filter(|(_, job)| job.ended) {
            self.queues.settle_restored(header.base_offset.0 + index);
        }
        let outcome = self.jobs.record(header.base_offset.0, time_ms, &jobs);
        if self.format >= Feature::DuplicateJobs.format() {
            self.jobs.record_duplicates(&outcome);
        }
        outcome.encode_to_vec().into()
    }

    /// Records the provenance of the records and returns their job stamps.
    fn record_causes(&mut self, batch: &Batch) -> Result<Vec<(u64, wire::JobStamp)>, DecodeError> {
        if !may_have_causes(&batch.stamps) {
            return decode_job_stamps(&batch.stamps);
        }
        let stamps = decode_stamps(&batch.stamps, batch.header.record_count)?.unwrap_or_default();
        let jobs = stamps.jobs();
        if Origin::of(&stamps).is_some() {
            self.derived.record(&stamps);
        } else if self.moved_dead_letter(&jobs, &batch.header).is_none() {
            self.results.record(&stamps);
            self.handover_targets.record(&stamps, batch.header.next_offset().0);
        }
        Ok(jobs)
    }

    /// The previous offset of the dead letter that a batch appends again. Its cause was recorded there.
    fn moved_dead_letter(&self, jobs: &[(u64, wire::JobStamp)], header: &Header) -> Option<u64> {
        let origin = jobs.first()?.1.origin.filter(|origin| origin.due_ms == 0 && header.record_count == 1)?;
        (self.format >= Feature::MovedDeadLetters.format() && origin.offset < header.base_offset.0)
            .then_some(origin.offset)
    }

    /// Whether a batch of jobs with these stamps, applied next, is delivered in log order like one without stamps.
    pub fn delivers_in_log_order(&self, stamps: &[u8]) -> bool {
        stamps.is_empty()
            || (self.format >= Feature::StampedGrants.format()
                && !may_have_causes(stamps)
                && decode_job_stamps(stamps).is_ok_and(|jobs| self.jobs.are_new_and_plain(&jobs)))
    }

    /// State of the jobs that need special handling, such as scheduled, prioritized and withdrawn ones.
    pub fn jobs(&self) -> &Jobs {
        &self.jobs
    }

    /// Whether the job that was published at `first` is settled by all groups, of which there is at least one, or is
    /// delivered to none. If it gets a result, that is stored.
    pub fn is_settled(&self, first: u64) -> bool {
        let offset = self.jobs.current_offset(first);
        if self.jobs.is_scheduled(offset) || self.jobs.withdrawn().contains_key(&offset) {
            return false;
        }
        if self.jobs.is_parked(offset) {
            // Other groups pass over a job that is cancelled while one has it, before its result is written.
            return self.live_queues().all(|(_, queue)| !queue.is_outstanding(offset));
        }
        self.log_start.is_some_and(|start| offset < start.offset) || self.is_settled_by_groups(offset)
    }

    /// Whether all groups have settled the job at this current offset. Without any group: whether the deleted ones had.
    pub fn is_settled_by_groups(&self, offset: u64) -> bool {
        let by_live_groups = self.live_queues().map(|(_, queue)| queue.is_settled(offset)).min();
        by_live_groups.unwrap_or_else(|| self.queues.ended.as_ref().is_some_and(|ended| ended.contains(offset)))
    }

    /// Whether a live group has a queue here, or had one before it was deleted or the queue was restored.
    pub fn has_had_groups(&self) -> bool {
        self.queues.ended.is_some() || self.live_queues().next().is_some()
    }

    /// The jobs that have ended because all groups have settled them. Others may have ended with a result.
    pub fn settled_jobs(&self) -> Offsets {
        self.queues.settled_by_all()
    }

    /// In a results partition: see [`wire::FoundResults::answered`].
    pub fn answered_jobs(&self, request: &wire::FindResultsRequest) -> Offsets {
        self.results.answered(request)
    }

    /// In a results partition: an offset from which on no job of `topic` has a result.
    pub fn answered_end(&self, topic: &str) -> u64 {
        self.results.live(topic).map(|jobs| jobs.above().max().map_or(jobs.floor(), |last| last + 1)).max().unwrap_or(0)
    }

    /// In a results partition: an offset from which on no job of `topic` has handed over.
    pub fn handover_end(&self, topic: &str) -> u64 {
        self.results.handover_end(topic)
    }

    /// In a results partition: where its results hand over to.
    pub fn handover_targets(&self) -> &HandoverTargets {
        &self.handover_targets
    }

    /// In a results partition: for each of these jobs, how many groups may have a result for it.
    pub fn possible_result_counts(&self, topic: &str, jobs: &[u64]) -> Vec<usize> {
        let groups: Vec<_> = self.results.live(topic).collect();
        jobs.iter().map(|job| groups.iter().filter(|known| known.contains(*job)).count()).collect()
    }

    /// Whether the state may hold a job's progress, or why it failed or was cancelled.
    pub fn has_job_messages(&self) -> bool {
        self.rig_history.is_some()
            || !self.jobs.withdrawn().is_empty()
            || self.queues().any(|(_, queue)| queue.has_messages())
    }

    /// Where the progress and logs of jobs are stored.
    pub fn report_zones(&self) -> &ReportZones {
        &self.report_zones
    }

    /// Where the recorded steps of jobs are stored.
    pub fn step_index(&self) -> &StepIndex {
        &self.step_index
    }

    /// Upload time of the oldest artifact that this partition needs from the selected topics, rounded down to the hour.
    /// References from before format 12 have an empty topic.
    pub fn oldest_artifact_ms(&self, is_selected: impl Fn(&str) -> bool) -> Option<u64> {
        let underived = self.edges.iter().map(|(_, edge)| edge.cursor()).min();
        self.artifacts.first_ms(is_selected, underived.unwrap_or(u64::MAX))
    }

    /// The hardware behind an exclusive queue.
    pub fn rig(&self) -> &Rig {
        &self.rig
    }

    /// In an exclusive queue: whether the log lacks evidence that the job at this current offset never had a pulse.
    pub fn may_have_fired(&self, offset: u64) -> bool {
        self.format < Feature::OpenPulses.format()
            || self.rig_history.as_ref().is_some_and(|history| history.may_have_fired(&self.rig, offset))
    }

    /// In an exclusive queue: whether a gateway has finished the live job at this offset, so that no other may fire it.
    pub fn is_finished_by_gateway(&self, offset: u64) -> bool {
        self.rig_history.as_ref().is_some_and(|history| history.is_finished(offset))
    }

    /// Time of the newest batch in ms since 1970.
    pub fn last_time_ms(&self) -> u64 {
        self.last_time_ms
    }

    /// The time by which producers and job ids expire, while it is not that of the batches.
    pub fn held_time_ms(&self) -> Option<u64> {
        self.time_hold.map(|hold| hold.time_ms)
    }

    /// Bounds on the Kafka timestamps of the records that were stored from format 18 on.
    pub fn time_index(&self) -> &TimeIndex {
        &self.time_index
    }

    /// What the archive holds, if the partition is archived.
    pub fn archived(&self) -> Option<&Archived> {
        self.archived.as_ref()
    }

    /// The base and the first readable offset, once the log is marked as compacted.
    pub fn compacted(&self) -> Option<&CompactedView> {
        self.compacted.as_ref().map(Compacted::view)
    }

    /// The parts that an unfinished compaction pass has written.
    pub fn pending_parts(&self) -> &[wire::BasePartRef] {
        self.compacted.as_ref().map_or(&[], |compacted| compacted.pending())
    }

    /// The position up to which the log is no longer retained, once retention has set one.
    pub fn log_start(&self) -> Option<wire::LogStart> {
        self.log_start
    }

    /// The format version that a binary must support to apply later entries.
    pub fn format(&self) -> u32 {
        self.format.max(1)
    }

    /// The queues whose jobs have results here, if there are more than `count`.
    pub fn result_queues_if_over(&self, count: usize) -> Vec<wire::StampSource> {
        let queues = self.results.queues();
        if queues.len() > count { queues.collect() } else { Vec::new() }
    }

    /// History of the topic's partition count, by starting offset. Empty until the log records one.
    pub fn layouts(&self) -> &[wire::Layout] {
        &self.layouts
    }

    /// The partition count that producers currently partition by; 0 until the log records one.
    pub fn partition_count(&self) -> u32 {
        self.layouts.last().map_or(0, |layout| layout.partition_count)
    }

    /// The latest [`wire::QueueGrowth::write_fence`] in the log.
    pub fn write_fence(&self) -> u64 {
        self.write_fence
    }

    /// The lowest count that producers may partition by. It is ahead of the partition count during an increase.
    pub fn partition_count_min(&self) -> u32 {
        self.partition_count_min.max(self.partition_count())
    }

    /// The circuit edges that read from this partition.
    pub fn edges(&self) -> &Edges {
        &self.edges
    }

    /// Progress of the circuit edges that write to this partition.
    pub fn derived(&self) -> &Derived {
        &self.derived
    }

    /// The consumer groups that this partition coordinates.
    pub fn consumers(&self) -> &Consumers {
        &self.consumers
    }

    /// The queue of `group`, once it had its first grant.
    pub fn queue(&self, group: &str) -> Option<&Queue> {
        self.queues.get(group)
    }

    /// All queues by group name, in order.
    pub fn queues(&self) -> impl Iterator<Item = (&str, &Queue)> {
        self.queues.iter()
    }

    /// As [`Self::queues`], without those of replays.
    pub fn live_queues(&self) -> impl Iterator<Item = (&str, &Queue)> {
        self.queues().filter(|(group, _)| !group.starts_with(REPLAY_GROUP))
    }

    /// Serializes the state. The bytes are identical on every replica at the same log position.
    pub fn checkpoint(&self) -> Bytes {
        let (derived, closed_edges) = self.derived.encode();
        let ended = self.queues.ended.as_ref();
        let (step_entries, step_zones) = self.step_index.encode();
        let state = wire::PartitionState {
            producers: Vec::new(),
            job_scopes: self.results.encode(),
            handover_targets: self.handover_targets.encode(),
            queues: self.queues.encode(),
            ended_jobs: ended.map(|ended| wire::OffsetSet { floor: ended.floor(), above: ended.encode_above() }),
            last_time_ms: self.last_time_ms,
            log_start: self.log_start,
            layouts: self.layouts.clone(),
            partition_count_min: self.partition_count_min,
            write_fence: self.write_fence,
            format: self.format,
            edges: self.edges.encode(),
            derived,
            closed_edges: closed_edges.into(),
            consumers: self.consumers.encode(),
            kafka_groups: self.consumers.kafka_groups().cloned().collect(),
            jobs: self.jobs.encode(),
            artifacts: self.artifacts.encode(),
            rig: self.rig.encode(),
            rig_history: self.rig_history.as_ref().map(RigHistory::encode),
            report_zones: self.report_zones.encode(),
            step_entries,
            step_zones,
            archive: self.archived.as_ref().map(Archived::encode),
            compaction: self.compacted.as_ref().map(Compacted::encode),
            time_index: self.time_index.0.clone(),
            time_hold: self.time_hold,
        };
        let mut out = state.encode_to_vec();
        if !planted::has(Bug::SequencesNotInCheckpoint) {
            self.producers.encode(PRODUCERS_TAG, &mut out);
        }
        out.into()
    }

    /// Restores the state from the output of `checkpoint`. Empty input means an empty log.
    ///
    /// # Errors
    /// The bytes are not a valid checkpoint.
    pub fn restore(bytes: &[u8]) -> Result<Self, DecodeError> {
        let state =
            wire::PartitionState::decode(bytes).map_err(|_| DecodeError::Protobuf { what: "partition state" })?;
        Ok(Self {
            producers: Producers::decode(state.producers)?,
            results: Results::decode(state.job_scopes)?,
            handover_targets: HandoverTargets::decode(state.handover_targets),
            queues: Queues::decode(state.queues, state.ended_jobs.as_ref())?,
            last_time_ms: state.last_time_ms,
            log_start: state.log_start,
            layouts: state.layouts,
            partition_count_min: state.partition_count_min,
            write_fence: state.write_fence,
            edges: Edges::decode(state.edges)?,
            derived: Derived::decode(state.derived, &state.closed_edges)?,
            consumers: Consumers::decode(state.consumers, state.kafka_groups)?,
            jobs: state.jobs.map_or_else(|| Ok(Jobs::default()), Jobs::decode)?,
            report_zones: ReportZones::decode(state.report_zones),
            step_index: StepIndex::decode(state.step_entries, state.step_zones),
            artifacts: Artifacts::decode(state.artifacts),
            rig: Rig::decode(state.rig.unwrap_or_default())?,
            rig_history: state.rig_history.map(RigHistory::decode).transpose()?,
            archived: state.archive.map(Archived::decode),
            compacted: state.compaction.map(Compacted::decode),
            time_index: TimeIndex(state.time_index),
            time_hold: state.time_hold,
            format: state.format,
        })
    }
}
