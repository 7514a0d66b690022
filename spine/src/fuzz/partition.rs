//! The partition state machine.
//!
//! Data batches are arbitrary, and pass the leader's admission as real ones do, with several in flight and changes of leader.
//! Control records are arbitrary too, and mostly stale. The exception is the first grant or hold of a job, which the state takes
//! on trust: the leader proposes one queue entry at a time, and only for jobs that wait.

use std::collections::{BTreeSet, HashSet, VecDeque};

use arqon_archive::extents;
use arqon_proto::{Batch, BatchKind, FORMAT_NEWEST, Feature, Header, Offset, RaftIndex, Term, limits, wire};
use arqon_raft::StateMachine;
use arqon_spine_core::state::{PartitionMachine, PartitionState, Predecessor, Queue, REPLAY_GROUP, ranges_of};
use bytes::Bytes;
use prost::Message;
use wire::{archive_command::Command as ArchiveCommand, queue_command::Command};

use super::{
    for_each_seed,
    random::{Random, Value},
};

const STEP_COUNT: usize = 400;
/// Random offsets lie within this distance of the end of the log, so that commands meet the same jobs.
const WINDOW_SIZE: u64 = 12;

struct Case {
    random: Random,
    leader: PartitionMachine,
    /// Restarts from its checkpoint now and then.
    follower: Box<dyn StateMachine>,
    proposed: VecDeque<Batch>,
    term: Term,
    index: RaftIndex,
    /// After the last proposed record, and after the last applied one.
    next_offset: u64,
    applied_offset: u64,
    now_ms: u64,
}

fn hint(random: &mut Random, end: u64, message: &str, field: &str) -> Option<Value> {
    Some(match (message, field) {
        ("ControlRecord", "queue") => return None,
        // A queue is never compacted.
        ("ControlRecord", "compaction") => Value::Absent,
        ("ControlRecord", "log_start") if !random.one_in(20) => Value::Absent,
        ("ControlRecord" | "JobsCommand", _) | ("JobStamp", _) if !random.one_in(4) => Value::Absent,
        ("RaiseFormatCommand", "format") => Value::Number(random.below(u64::from(FORMAT_NEWEST) + 1)),
        ("StampSource", "edge_id") if !random.one_in(4) => Value::Absent,
        ("StampSource", "partition" | "recoveries" | "replay_id" | "topic_id") if !random.one_in(8) => Value::Absent,
        ("ConsumerGroupKey", "tenant" | "topic" | "topic_id") if !random.one_in(8) => Value::Absent,
        (_, "queue_id") if !random.one_in(8) => Value::Absent,
        (_, "attempt") => Value::Number(random.pick(&[1, 1, 1, 2, 2, 3, 0])),
        (
            _,
            "due_ms" | "expires_ms" | "artifacts_ms" | "delay_ms" | "lease_ms" | "hold_ms" | "session_ms" | "sequence",
        ) if random.one_in(20) => Value::Number(u64::MAX),
        ("StepRecord", "arguments" | "value" | "site") => Value::Absent,
        ("StepRecord" | "StepEntries", "group") if random.one_in(4) => Value::Text(format!("{REPLAY_GROUP}r")),
        ("StepRecord" | "StepEntries", "job") if random.one_in(8) => Value::Number(random.pick(&[300, u64::MAX])),
        ("QueuePass", "end")
        | ("JobsCommand", "ended" | "cancelled")
        | (_, "first" | "offset" | "start" | "acked_floor") => {
            Value::Number(end.saturating_sub(random.below(WINDOW_SIZE)))
        }
        _ => return None,
    })
}

/// Reduces first grants and holds to one command per group, of waiting jobs before `end`, in order.
fn keep_grants_of_waiting_jobs(record: &mut wire::ControlRecord, state: &PartitionState, end: u64) {
    let mut seen_groups = HashSet::new();
    for wire::QueueCommand { group, command } in &mut record.queue {
        let queue = state.queue(group);
        let jobs = state.jobs();
        let end = if seen_groups.insert(group.clone()) { end } else { 0 };
        let waits = |offset: u64| {
            let row = jobs.by_priority().iter().find(|(_, row)| row.contains(offset));
            let is_fresh = |queue: &Queue| {
                let next = row.map_or(queue.next(), |(priority, _)| queue.next_of(*priority));
                let is_granted = queue.leases().get(offset).is_some() || queue.pending().contains_key(&offset);
                (offset >= next || queue.order().is_held(offset)) && !queue.is_settled(offset) && !is_granted
            };
            offset < end && !jobs.is_parked(offset) && queue.is_none_or(is_fresh)
        };
        match command {
            Some(Command::Grant(grant)) => {
                grant.any_order |= queue.is_some_and(|queue| queue.any_order_end() > queue.floor());
                let (first, again): (Vec<_>, Vec<_>) = grant.ranges.iter().partition(|range| range.attempt <= 1);
                let offsets = first
                    .iter()
                    .flat_map(|range: &wire::OffsetRange| range.first..range.first + u64::from(range.count));
                let offsets: BTreeSet<u64> = offsets.filter(|offset| waits(*offset)).collect();
                let mut unnamed = offsets.clone();
                grant.ordered.retain(|job| unnamed.remove(&job.offset));
                grant.start = Some(grant.start.into_iter().chain(offsets.first().copied()).fold(end, u64::min));
                grant.ranges = [again, ranges_of(offsets.into_iter().map(|offset| (offset, 1)))].concat();
            }
            Some(Command::Hold(hold)) => hold.jobs.retain(|job| waits(job.offset)),
            Some(Command::Pass(pass)) => (pass.start, pass.end) = (pass.start.min(end), pass.end.min(end)),
            _ => {}
        }
    }
}

impl Case {
    fn message<M: Message + Default>(&mut self, name: &str) -> M {
        let end = self.applied_offset.saturating_sub(1);
        self.random.message(name, &|random, message, field| hint(random, end, message, field))
    }

    fn propose(&mut self, mut batch: Batch, time_ms: u64) {
        self.index = self.index.next();
        let header = &mut batch.header;
        (header.term, header.index, header.time_ms) = (self.term, self.index, time_ms);
        header.base_offset = Offset(self.next_offset);
        if header.kind == BatchKind::Data {
            self.next_offset += u64::from(header.record_count);
        }
        self.proposed.push_back(batch);
    }

    fn propose_control(&mut self, mut record: wire::ControlRecord) {
        let is_current = self.proposed.iter().all(|batch| batch.header.kind != BatchKind::Control);
        let time_ms = {
            let shared = &mut *self.leader.lock();
            keep_grants_of_waiting_jobs(&mut record, &shared.state, if is_current { self.applied_offset } else { 0 });
            // Older formats trust the leader to propose only extents of real entries.
            if shared.state.format() < Feature::StrictRetention.format()
                && let Some(wire::ArchiveCommand { command: Some(ArchiveCommand::Append(tail)) }) = &mut record.archive
            {
                tail.extents.retain(extents::is_well_formed);
            }
            shared.in_flight.time_ms(&shared.state, self.now_ms)
        };
        self.propose(Batch::internal(BatchKind::Control, record.encode_to_vec().into()), time_ms);
    }

    /// Stamps of results or circuit outputs with distinct causes, or of jobs with options.
    fn stamps(&mut self, record_count: u32) -> wire::Stamps {
        let has_causes = self.random.one_in(2);
        let source = if has_causes { self.message("StampSource") } else { wire::StampSource::default() };
        let first = self.random.below(self.next_offset + 1);
        let stamp = |index: u32| wire::Stamp {
            offset: if has_causes { first + u64::from(index) } else { 0 },
            job: (!has_causes || self.random.one_in(3)).then(|| self.message("JobStamp")),
            ..Default::default()
        };
        wire::Stamps { sources: vec![source], stamps: (0..record_count).map(stamp).collect() }
    }

    fn offer_data(&mut self) {
        let mut header = Header::new(BatchKind::Data);
        header.record_count = 1 + self.random.below(3) as u32;
        let stamps = self.random.one_in(2).then(|| self.stamps(header.record_count));
        let source = stamps.as_ref().map(|stamps| &stamps.sources[0]).filter(|source| **source != Default::default());
        if source.is_none() && !self.random.one_in(3) {
            header.producer_id = [1 + self.random.below(3) as u8; 16];
            header.producer_epoch = self.random.pick(&[0, 0, 0, 0, 1, 2, u32::MAX]);
            header.base_sequence = self.random.pick(&[0, 0, 1, 2, 3, 4, 5, u64::MAX]);
        }
        let before = Predecessor { previous: self.random.below(self.next_offset + 1), is_first: self.random.one_in(2) };
        let is_derived = source.is_some_and(|source| source.edge_id > 0);
        let admitted = {
            let shared = &mut *self.leader.lock();
            let state = &shared.state;
            let in_flight = &mut shared.in_flight;
            match &stamps {
                Some(stamps) if is_derived => in_flight.admit_derived(state, &header, stamps, before, self.now_ms),
                stamps => in_flight.admit(state, &header, stamps.as_ref(), self.now_ms),
            }
        };
        let Ok(admission) = admitted else { return };
        assert_eq!(admission.base_offset.0, self.next_offset);
        if self.random.one_in(10) {
            // Raft rejected the proposal.
            return self.leader.lock().in_flight.withdraw(&header, stamps.as_ref(), admission);
        }
        let stamps = stamps.map(|stamps| stamps.encode_to_vec().into()).unwrap_or_default();
        self.propose(Batch { header, stamps, records: Bytes::new() }, admission.time_ms);
    }

    /// Leases the next jobs of a queue, so that the random commands have leases to meet.
    fn grant_next(&mut self) {
        while !self.proposed.is_empty() {
            self.apply_next();
        }
        let next = self.leader.lock().state.queue("a").map_or(0, |queue| queue.next());
        let count = self.applied_offset.saturating_sub(next) as u32;
        let ranges = vec![wire::OffsetRange { first: next, count, attempt: 1 }];
        let command = Command::Grant(wire::QueueGrant { ranges, ..self.message("QueueGrant") });
        let queue = vec![wire::QueueCommand { group: "a".into(), command: Some(command) }];
        self.propose_control(wire::ControlRecord { queue, ..Default::default() });
    }

    /// Records an upload that continues the archive, which random extents would hardly ever do.
    fn upload_next(&mut self) {
        let Some(index) = self.leader.lock().state.archived().map(|archived| archived.index.clone()) else { return };
        let first_index = index.next_index;
        let first_offset = index.next_offset;
        let last_index = first_index + self.random.below(3);
        let next_offset = first_offset + self.random.below(3);
        let extent = wire::Extent { first_index, last_index, first_offset, next_offset, ..self.message("Extent") };
        let command = Some(ArchiveCommand::Append(wire::ExtentPage { extents: vec![extent] }));
        let archive = Some(wire::ArchiveCommand { command });
        self.propose_control(wire::ControlRecord { archive, ..Default::default() });
    }

    /// Flushes the step index as of the applied entries, which a random one would hardly ever match.
    fn flush_steps(&mut self) {
        let step_index = self.leader.lock().state.step_index().recent(0..u64::MAX).cloned().collect();
        let steps = vec![self.message("StepRecord"), self.message("StepRecord")];
        let jobs = Some(wire::JobsCommand { step_index, steps, ..Default::default() });
        self.propose_control(wire::ControlRecord { jobs, ..Default::default() });
    }

    fn apply_next(&mut self) {
        let Some(batch) = self.proposed.pop_front() else { return };
        let shown =
            || format!("entry {}: {:?}", batch.header.index, wire::ControlRecord::decode(batch.records.clone()));
        if std::env::var_os("STATE_TRACE").is_some() {
            eprintln!("{} {:?}", shown(), wire::Stamps::decode(batch.stamps.clone()));
        }
        assert_eq!(self.leader.apply(&batch).unwrap(), self.follower.apply(&batch).unwrap(), "{}", shown());
        if let Some(index) = self.leader.lock().state.archived().map(|archived| &archived.index) {
            let is_contiguous = index.extents.windows(2).all(|pair| pair[0].last_index + 1 == pair[1].first_index);
            assert!(index.extents.iter().all(extents::is_well_formed), "{:?} after {}", index.extents, shown());
            assert!(is_contiguous, "a gap in {:?} after {}", index.extents, shown());
            assert!(extents::first_index(index.local_start) <= index.next_index, "trimmed before upload: {}", shown());
        }
        if batch.header.kind == BatchKind::Data {
            self.applied_offset = batch.header.next_offset().0;
        }
    }

    /// Some of the proposed entries are committed and the rest is lost.
    fn change_leader(&mut self) {
        (0..self.random.below(3)).for_each(|_| self.apply_next());
        self.proposed.clear();
        (self.term, self.next_offset) = (Term(self.term.0 + 1), self.applied_offset);
        self.leader.lock().in_flight.begin(self.term, Offset(self.next_offset));
    }

    fn restart_follower(&mut self) {
        let checkpoint = self.follower.checkpoint();
        let decoded = |bytes: &Bytes| wire::PartitionState::decode(bytes.clone()).unwrap();
        assert_eq!(decoded(&checkpoint), decoded(&self.leader.checkpoint()), "the replicas differ");
        self.follower = self.follower.fresh();
        self.follower.restore(&checkpoint).unwrap();
        assert_eq!(decoded(&self.follower.checkpoint()), decoded(&checkpoint), "the round trip changes the state");
    }
}

#[test]
fn random_entries_leave_partition_replicas_equal() {
    for_each_seed(100, |seed| {
        let leader = PartitionMachine::default();
        let mut case = Case {
            random: Random::new(seed),
            follower: leader.fresh(),
            leader,
            proposed: VecDeque::new(),
            term: Term(0),
            index: RaftIndex(0),
            next_offset: 0,
            applied_offset: 0,
            now_ms: 1,
        };
        case.change_leader();
        if !case.random.one_in(4) {
            let raise = Command::RaiseFormat(wire::RaiseFormatCommand { format: FORMAT_NEWEST });
            let queue = vec![wire::QueueCommand { command: Some(raise), ..Default::default() }];
            case.propose_control(wire::ControlRecord { queue, ..Default::default() });
        }
        for _ in 0..STEP_COUNT {
            match case.random.below(100) {
                0..15 => case.offer_data(),
                15..38 => {
                    let record = case.message("ControlRecord");
                    case.propose_control(record);
                }
                38..43 => case.grant_next(),
                43..45 => case.upload_next(),
                45..47 => case.flush_steps(),
                47..89 => case.apply_next(),
                89..97 => case.restart_follower(),
                97 => case.change_leader(),
                _ => {
                    case.now_ms += case.random.pick(&[1, 60_000, limits::PRODUCER_EXPIRY_MS, limits::JOB_ID_EXPIRY_MS])
                }
            }
        }
        case.restart_follower();
    });
}
