//! The `wait`, `process` and `step` spans of live jobs. A `process` span is open from a job's grant until its lease ends.

use std::{collections::BTreeMap, sync::Arc};

use arqon_proto::{
    Batch, limits,
    wire::{JobEndKind, OffsetRange, StepRecord, StepSource, StepState, queue_command::Command},
};
use arqon_spine_core::{
    state::{LeaseOwner, REPLAY_GROUP},
    traces::{JobTrace, Operation, Span, TraceContext, Tracer, now_ns, with_traceparents},
};

use crate::{
    Replica,
    log::records::{read_batch_containing, without_waiting},
    queue::delivery::grants::Granted,
    spans::{position, visit_records},
};

/// Maximum number of open spans per group.
const OPEN_COUNT_MAX: usize = 10_000;
/// A new leader reads at most this many batches per group to find the traces of the running jobs.
const RESUMED_BATCH_COUNT_MAX: usize = 256;

/// One lease of a job.
#[derive(Clone)]
struct Attempt {
    /// Counts deliveries, and identifies the lease.
    delivery: u32,
    /// Counts the attempts that were started.
    number: u32,
    owner: Arc<LeaseOwner>,
}

struct OpenSpan {
    job: JobTrace,
    attempt: Attempt,
    start_ns: u64,
}

/// The sampled attempts that are running, for one term.
pub(crate) struct AttemptSpans<'a> {
    replica: &'a Replica,
    /// `None` if tracing is off.
    tracer: Option<&'a Tracer>,
    /// By group and offset.
    open: BTreeMap<String, BTreeMap<u64, OpenSpan>>,
}

impl<'a> AttemptSpans<'a> {
    pub(crate) fn new(replica: &'a Replica) -> Self {
        Self { replica, tracer: replica.services.tracer(), open: BTreeMap::new() }
    }

    /// Takes over the spans of the leases that an earlier leader granted. They keep their ids, but start now.
    pub(crate) fn resume(&mut self) {
        let Some(tracer) = self.tracer else { return };
        let mut by_group = BTreeMap::<String, BTreeMap<u64, Attempt>>::new();
        for (group, queue) in self.replica.machine.lock().state.queues() {
            if !group.starts_with(REPLAY_GROUP) {
                let leases = queue.leases().iter().flat_map(|(first, end, lease)| {
                    let attempt =
                        Attempt { delivery: lease.attempt, number: lease.attempt, owner: lease.owner.clone() };
                    (first..end).map(move |offset| (offset, attempt.clone()))
                });
                by_group.insert(group.to_owned(), leases.take(OPEN_COUNT_MAX).collect());
            }
        }
        for (group, mut leases) in by_group {
            for _ in 0..RESUMED_BATCH_COUNT_MAX {
                let Some(offset) = leases.keys().next() else { break };
                let Ok(batch) = without_waiting(self.replica, read_batch_containing(self.replica, *offset)) else {
                    break;
                };
                self.open_spans(tracer, &group, &batch, &mut leases);
            }
        }
    }

    /// Opens the spans of granted jobs, and names each in the `traceparent` of the copy that its worker gets. The
    /// operator's own spans and the result then descend from the attempt.
    pub(crate) fn on_granted(&mut self, group: &str, owner: &Arc<LeaseOwner>, granted: &mut Granted) {
        let Some(tracer) = self.tracer.filter(|_| granted.replay.is_none()) else { return };
        let leases = granted.leases.iter().map(|lease| {
            let number = if lease.begun > 0 { lease.begun } else { lease.attempt };
            (lease.offset, Attempt { delivery: lease.attempt, number, owner: owner.clone() })
        });
        let mut leases = leases.collect();
        let mut size: usize = granted.batches.iter().map(|batch| batch.header.batch_size()).sum();
        for batch in &mut granted.batches {
            let mut headers = BTreeMap::new();
            for offset in self.open_spans(tracer, group, batch, &mut leases) {
                let span = &self.open[group][&offset];
                if span.attempt.delivery == 1 {
                    let ready_ns = batch.header.time_ms.saturating_mul(1_000_000);
                    tracer.record(|| span.finish(self.replica, Operation::Wait, (group, offset), Some(ready_ns)));
                }
                let header = span.job.header(span.id(self.replica, Operation::Process, (group, offset)));
                headers.insert((offset - batch.header.base_offset.0) as u32, header);
            }
            let Some(traced) = with_traceparents(batch, headers) else { continue };
            let grown_size = size - batch.header.batch_size() + traced.header.batch_size();
            // The response must still fit in a frame.
            if grown_size <= limits::FETCH_SIZE_MAX + limits::BATCH_SIZE_MAX {
                (size, *batch) = (grown_size, traced);
            }
        }
    }

    /// Removes the leases of the jobs in `batch`, and opens a span for each sampled one. Returns their offsets.
    fn open_spans(
        &mut self,
        tracer: &Tracer,
        group: &str,
        batch: &Batch,
        leases: &mut BTreeMap<u64, Attempt>,
    ) -> Vec<u64> {
        let replica = self.replica;
        let open = self.open.entry(group.to_owned()).or_default();
        let start_ns = now_ns();
        let mut opened = Vec::new();
        visit_records(batch, |index, record, stamp| {
            let offset = batch.header.base_offset.0 + u64::from(index);
            let Some(attempt) = leases.remove(&offset) else { return };
            let first_offset = stamp.and_then(|stamp| stamp.job?.origin).map_or(offset, |origin| origin.first);
            let position = position(replica, first_offset);
            let Some(context) = TraceContext::of(record, stamp, position, tracer.sample_ratio()) else { return };
            if open.len() >= OPEN_COUNT_MAX {
                return tracer.count_dropped();
            }
            let context = TraceContext { parent: Some(position.send_id()), ..context };
            let job = JobTrace { context, event_id: record.id, first_offset };
            open.insert(offset, OpenSpan { job, attempt, start_ns });
            opened.push(offset);
        });
        opened
    }

    /// Records a span for each of these committed steps that has run to its end in a sampled attempt.
    pub(crate) fn on_steps(&self, steps: &[StepRecord]) {
        let Some(tracer) = self.tracer else { return };
        for step in steps.iter().filter(|step| step.source() == StepSource::Ran) {
            let (outcome, is_error) = match step.state() {
                StepState::Returned => ("returned", false),
                StepState::Raised => ("raised", true),
                _ => continue,
            };
            let Some(open) = self.open.get(&step.group) else { continue };
            let current = self.replica.machine.lock().state.jobs().current_offset(step.job);
            if let Some((offset, span)) = open.get_key_value(&current).or_else(|| open.get_key_value(&step.job)) {
                tracer.record(|| span.of_step(self.replica, *offset, step).outcome(outcome, is_error));
            }
        }
    }

    /// Ends the spans of the leases that a committed command has ended.
    pub(crate) fn on_command(&mut self, group: &str, command: &Command, ranges: &[OffsetRange]) {
        let Some(tracer) = self.tracer else { return };
        let (outcome, is_error) = match command {
            Command::Ack(_) => ("acked", false),
            Command::Nack(nack) if nack.unstarted => ("returned", false),
            Command::Expire(expire) if expire.unstarted => ("returned", false),
            Command::Nack(_) => ("nacked", true),
            Command::Expire(_) => ("lease-expired", true),
            Command::End(end) if end.end.as_ref().is_some_and(|end| end.kind() == JobEndKind::Cancelled) => {
                ("cancelled", false)
            }
            Command::End(_) | Command::Bury(_) => ("ended", true),
            Command::Delete(_) => return drop(self.open.remove(group)),
            _ => return,
        };
        let Some(open) = self.open.get_mut(group) else { return };
        for range in ranges {
            let offsets = range.first..range.first + u64::from(range.count);
            for (offset, span) in open.extract_if(offsets, |_, _| true) {
                let finish = || span.finish(self.replica, Operation::Process, (group, offset), None);
                tracer.record(|| finish().outcome(outcome, is_error));
            }
        }
    }
}

impl OpenSpan {
    fn id(&self, replica: &Replica, operation: Operation, (group, offset): (&str, u64)) -> [u8; 8] {
        position(replica, self.job.first_offset).attempt_id(operation.name(), group, (offset, self.attempt.delivery))
    }

    /// The span of a step, which ends when the step was stored.
    fn of_step(&self, replica: &Replica, offset: u64, step: &StepRecord) -> Span {
        let position = position(replica, self.job.first_offset);
        let parent = Some(self.id(replica, Operation::Process, (&step.group, offset)));
        let id = position.attempt_id(Operation::Step.name(), &step.group, (step.attempt_id, step.number));
        let end_ns = step.time_ms.saturating_mul(1_000_000).min(now_ns()).max(self.start_ns);
        let start_ns = end_ns.saturating_sub(step.run_us.saturating_mul(1_000)).max(self.start_ns);
        let ids = (TraceContext { parent, ..self.job.context }, id);
        Span::new(Operation::Step, ids, (position, self.job.event_id), start_ns..end_ns)
            .named(format!("step {}", step.name))
            .text("arqonbus.step", &step.name)
            .number("arqonbus.attempt", self.attempt.number.into())
    }

    /// The span of the attempt until now or, with `ready_ns`, of the wait before it.
    fn finish(&self, replica: &Replica, operation: Operation, job: (&str, u64), ready_ns: Option<u64>) -> Span {
        let time_ns = ready_ns.map_or_else(|| self.start_ns..now_ns(), |ready_ns| ready_ns..self.start_ns);
        let ids = (self.job.context, self.id(replica, operation, job));
        let event = (position(replica, self.job.first_offset), self.job.event_id);
        let LeaseOwner { worker, operator_id, operator_version, .. } = &*self.attempt.owner;
        Span::new(operation, ids, event, time_ns)
            .text("messaging.consumer.group.name", job.0)
            .text("messaging.client.id", worker)
            .text("arqonbus.operator.id", operator_id)
            .text("arqonbus.operator.version", operator_version)
            .number("arqonbus.attempt", self.attempt.number.into())
    }
}
