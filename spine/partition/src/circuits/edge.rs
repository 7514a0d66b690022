//! Leader-side state of one edge: its read position and its unwritten outputs.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use arqon_edges::{Rule, SourceEvent, Transformed};
use arqon_proto::limits::EDGE_FAILURE_COUNT_MAX;
use arqon_proto::{
    Batch,
    planted::{self, Bug},
    wire::{self, StampSource},
};
use arqon_spine_core::{
    error::Error,
    state::{self, OutOfSequence, Predecessor},
};
use tokio::time::Instant;

use super::{
    gate::Gate,
    outlet::{Next, Outlet, Output},
};
use crate::Derived;

/// The edge stops reading when this many outputs are buffered. The byte limit depends on the number of edges.
const WAITING_COUNT_MAX: usize = 32_768;
/// Window over which the rate is measured.
const RATE_SPAN: Duration = Duration::from_secs(5);

/// Identifies an outlet: whether it is for failed events, and its partition.
pub(super) type OutletKey = (bool, u32);

/// A running circuit edge on one source partition.
pub(super) struct Edge {
    id: u64,
    /// Rules with the offset from which each applies, in ascending order.
    rules: Vec<(u64, Arc<Rule>)>,
    /// Offsets at which a target gained partitions. Later outputs wait until all earlier ones are written, which keeps
    /// each key in order even though it may now map to another partition.
    barriers: Vec<u64>,
    /// See [`state::Edge::fenced_from`].
    fenced_from: Option<u64>,
    pub gate: Gate,
    /// What the stamps of all its events share.
    stamp: StampSource,
    resumes: u64,
    cursor: u64,
    /// The next event to look at.
    position: u64,
    /// The end of the last gap that the edge has crossed in a compacted source.
    gaps_end: u64,
    outlets: BTreeMap<OutletKey, Outlet>,
    /// Generation number. Responses to batches sent before a restart are ignored.
    pub run: u64,
    failures: u32,
    /// The offending offset and the reason for a stop, to be recorded in the state.
    stopping: Option<(u64, String)>,
    /// The stop waits until all earlier outputs are written, and the offending event is not processed again.
    stops_after_flush: bool,
    pub is_paused: bool,
    is_ended: bool,
    /// Output buffer limit in bytes.
    buffer_size: usize,
    /// Whether the output buffer is full.
    is_full: bool,
    counters: Counters,
    rate: Rate,
}

/// An edge's counters on this leader. They survive a stop, a resume and a restart from the cursor.
#[derive(Clone, Copy, Default)]
pub(super) struct Counters {
    pub passed: u64,
    pub failed: u64,
    pub derived: u64,
    /// Events before this offset are not counted again.
    counted_to: u64,
}

impl Edge {
    /// Creates the edge from its stored state. `source` is the provenance of its outputs.
    pub(super) fn new(id: u64, known: &state::Edge, run: u64, source: &StampSource, counters: Counters) -> Self {
        let circuit = known.definition().circuit.clone();
        let edge = known.definition().edge.clone();
        let mut edge = Self {
            id,
            stamp: StampSource { edge_id: id, circuit, edge, ..source.clone() },
            rules: Vec::new(),
            barriers: Vec::new(),
            fenced_from: None,
            gate: Gate::default(),
            resumes: known.resumes(),
            cursor: known.cursor(),
            position: known.cursor(),
            gaps_end: 0,
            outlets: BTreeMap::new(),
            run,
            failures: 0,
            stopping: None,
            stops_after_flush: false,
            is_paused: false,
            is_ended: false,
            buffer_size: 0,
            is_full: false,
            counters,
            rate: Rate::default(),
        };
        edge.compile(known);
        edge
    }

    /// Applies the stored state. Returns `false` if the edge must restart.
    pub(super) fn sync(&mut self, known: &state::Edge) -> bool {
        if known.resumes() != self.resumes {
            return false;
        }
        self.cursor = self.cursor.max(known.cursor());
        self.stamp.edge.clone_from(&known.definition().edge);
        self.compile(known);
        true
    }

    fn compile(&mut self, known: &state::Edge) {
        let mut rules = Vec::new();
        for boundary in known.boundaries() {
            let Some(definition) = &boundary.definition else { continue };
            let same =
                self.rules.iter().find(|(offset, rule)| *offset == boundary.offset && rule.definition == *definition);
            match same.map_or_else(|| Rule::compile(definition).map(Arc::new), |(_, rule)| Ok(rule.clone())) {
                Ok(rule) => rules.push((boundary.offset, rule)),
                Err(refusal) => {
                    self.stopping = Some((boundary.offset, format!("this node does not run it: {refusal}")))
                }
            }
        }
        let count = |rule: &Rule| rule.definition.target.as_ref().map_or(0, |target| target.partition_count);
        let grown = rules.windows(2).filter(|pair| count(&pair[0].1) != count(&pair[1].1));
        self.barriers = grown.map(|pair| pair[1].0).collect();
        self.fenced_from = known.fenced_from();
        self.rules = rules;
    }

    /// The offending offset and the reason, if the edge should be stopped now.
    pub(super) fn stopping(&self) -> Option<&(u64, String)> {
        self.stopping.as_ref().filter(|_| !self.stops_after_flush || self.is_idle())
    }

    pub(super) fn counters(&self) -> Counters {
        self.counters
    }

    /// The resume count at the time this run started.
    pub(super) fn resumes(&self) -> u64 {
        self.resumes
    }

    /// Whether nothing waits to be written.
    fn is_idle(&self) -> bool {
        self.outlets.values().all(|outlet| outlet.first_offset().is_none())
    }

    /// Whether buffered outputs must no longer be written: the edge has ended, or stopped for an administrator.
    fn is_over(&self) -> bool {
        self.is_ended || (self.stopping.is_some() && !self.stops_after_flush)
    }

    pub(super) fn stop(&mut self, offset: u64, reason: String) {
        self.stopping.get_or_insert((offset, reason));
    }

    /// Offset of the next event to process, if the edge can accept one.
    pub(super) fn wants(&self) -> Option<u64> {
        let is_closed = self.is_paused || self.is_ended || self.is_full || self.stopping.is_some();
        let is_fenced = self.fenced_from.is_some_and(|from| from <= self.position);
        let may_process = !is_closed && !is_fenced && !self.rules.is_empty() && self.gate.is_open_at(self.position);
        (may_process && (!self.barriers.contains(&self.position) || self.is_idle())).then_some(self.position)
    }

    pub(super) fn update_gate(&mut self, layouts: &[wire::Layout]) {
        self.gate.update(layouts, self.position);
    }

    /// Whether the gate holds back events before `end`.
    pub(super) fn is_held_back(&self, end: u64) -> bool {
        !self.is_paused && self.position < end && !self.gate.is_open_at(self.position)
    }

    /// Passes the statuses of the source's partitions to the gate.
    pub(super) fn observe(&mut self, leaders: &[wire::PartitionStatus]) {
        let target = self.rule_at(self.position).and_then(|rule| rule.definition.target.as_ref());
        let target_partition_count = target.map_or(0, |target| target.partition_count);
        let own = wire::EdgeProgress {
            edge_id: self.id,
            resumes: self.resumes,
            target_partition_count,
            ..Default::default()
        };
        self.gate.observe(self.stamp.partition, &own, leaders);
    }

    fn rule_at(&self, offset: u64) -> Option<&Arc<Rule>> {
        self.rules.iter().rfind(|(from, _)| *from <= offset).or(self.rules.first()).map(|(_, rule)| rule)
    }

    /// Processes an event, unless it is before the edge's position. The source must have none between the two.
    pub(super) fn process(&mut self, event: &SourceEvent<'_>) {
        if self.position < event.offset && self.wants().is_some() {
            self.gaps_end = event.offset;
            self.skip_to(event.offset);
        }
        if self.wants() != Some(event.offset) {
            return;
        }
        let Some(rule) = self.rule_at(event.offset).cloned() else { return };
        self.position = event.offset + 1;
        let (is_failure, partition, record) = match rule.apply(self.id, event) {
            Transformed::Nothing => (false, 0, None),
            Transformed::Event { partition, record } => (false, partition, Some(record)),
            Transformed::Failure { partition, record } => (true, partition, Some(record)),
        };
        self.failures = if is_failure { self.failures + 1 } else { 0 };
        if event.offset >= self.counters.counted_to {
            self.counters.counted_to = self.position;
            self.counters.passed += 1;
            self.counters.failed += u64::from(is_failure);
        }
        if let Some(record) = record {
            let target = if is_failure { &rule.definition.failed } else { &rule.definition.target };
            let outlet = self.outlets.entry((is_failure, partition));
            let new = || Outlet::new(target.clone().unwrap_or_default(), partition, self.cursor);
            let outlet = outlet.or_insert_with(new);
            outlet.target.partition_count = target.as_ref().map_or(0, |target| target.partition_count);
            let offset = event.offset;
            let revision = rule.definition.revision;
            outlet.push(Output { offset, revision, hops: event.hops + 1, record });
            self.update_is_full();
        }
        if self.failures >= EDGE_FAILURE_COUNT_MAX {
            let reason = format!(
                "it failed on {EDGE_FAILURE_COUNT_MAX} events in a row; the last ones say why in their headers"
            );
            self.stops_after_flush = true;
            self.stop(event.offset, reason);
        }
    }

    /// Sets the output buffer limit in bytes.
    pub(super) fn set_buffer_size(&mut self, buffer_size: usize) {
        self.buffer_size = buffer_size;
        self.update_is_full();
    }

    fn update_is_full(&mut self) {
        let loads = self.outlets.values().map(Outlet::load);
        let (count, size) = loads.fold((0, 0), |(count, size), load| (count + load.0, size + load.1));
        self.is_full = count >= WAITING_COUNT_MAX || size >= self.buffer_size;
    }

    /// Skips to `offset`, because there are no relevant events before it. Stops at a barrier that has to wait.
    pub(super) fn skip_to(&mut self, offset: u64) {
        if self.wants().is_some() {
            let barrier = self.barriers.iter().find(|barrier| **barrier > self.position && !self.is_idle());
            self.position = self.position.max(barrier.map_or(offset, |barrier| offset.min(*barrier)));
        }
    }

    /// The offset before which all outputs are written.
    pub(super) fn done(&self) -> u64 {
        if planted::has(Bug::OffsetBeforeOutput) {
            return self.position;
        }
        let waiting = self.outlets.values().filter_map(Outlet::first_offset);
        waiting.min().unwrap_or(self.position).min(self.position)
    }

    pub(super) fn cursor(&self) -> u64 {
        self.cursor
    }

    /// Records that the cursor was committed.
    pub(super) fn advanced(&mut self, cursor: u64) {
        self.cursor = self.cursor.max(cursor);
    }

    /// Hands out all batches that are due, each with its outlet and its number.
    pub(super) fn send(&mut self, now: Instant, mut send: impl FnMut((OutletKey, u64), &Outlet, Predecessor, Batch)) {
        if self.is_over() {
            return;
        }
        for (outlet_key, outlet) in &mut self.outlets {
            while let Some((number, before, batch)) = outlet.next_batch(&self.stamp, now) {
                send((*outlet_key, number), outlet, before, batch);
            }
        }
    }

    /// Hands out the references to refused outputs that are due, each batch with its outlet, its number and its topic.
    pub(super) fn send_references(&mut self, now: Instant, mut send: impl FnMut((OutletKey, u64), &str, Batch)) {
        let failed = self.rules.last().and_then(|(_, rule)| rule.definition.failed.as_ref());
        let Some(failed) = failed.filter(|_| !self.is_over()) else { return };
        for (outlet_key, outlet) in &mut self.outlets {
            if let Some((number, batch)) = outlet.next_references(&self.stamp, now) {
                send((*outlet_key, number), &failed.topic, batch);
            }
        }
    }

    /// Handles the response to a batch. Returns `false` if the edge must restart.
    pub(super) fn on_response(
        &mut self,
        (outlet_key, number): (OutletKey, u64),
        response: Result<Derived, Error>,
    ) -> bool {
        let Some(outlet) = self.outlets.get_mut(&outlet_key) else { return true };
        let response = match response {
            // The edge was rewound, and compaction has removed the event from which the target has its last output.
            Ok(Derived::Rejected(OutOfSequence::Differs(next))) if next <= self.gaps_end => {
                Ok(Derived::Rejected(OutOfSequence::Known(next)))
            }
            response => response,
        };
        let written = outlet.written_count;
        let blocked = outlet.blocked_count;
        let next = outlet.on_response(number, response, Instant::now());
        let written = outlet.written_count - written;
        self.counters.failed += outlet.blocked_count - blocked;
        self.update_is_full();
        if !outlet_key.0 {
            self.counters.derived += written;
        }
        match next {
            Next::Continue => {}
            Next::Restart => return false,
            Next::Stop(reason) => {
                self.stops_after_flush = false;
                self.stop(self.done(), reason);
            }
            Next::End => self.is_ended = true,
        }
        true
    }

    pub(super) fn retry_at(&self) -> Option<Instant> {
        if self.is_over() {
            return None;
        }
        self.outlets.values().filter_map(Outlet::retry_at).min()
    }

    pub(super) fn progress(&mut self) -> wire::EdgeProgress {
        wire::EdgeProgress {
            edge_id: self.id,
            next: self.done(),
            derived: self.counters.derived,
            passed: self.counters.passed,
            failed: self.counters.failed,
            per_second: self.rate.per_second(self.counters.passed),
            problems: self
                .outlets
                .values()
                .filter_map(Outlet::problem)
                .chain(self.gate.problem(&self.stamp.topic))
                .collect(),
            ..Default::default()
        }
    }
}

/// Events per second over the last seconds.
#[derive(Default)]
struct Rate {
    /// Time and event count at the start of the previous window and of the current one.
    marks: Option<[(Instant, u64); 2]>,
}

impl Rate {
    fn per_second(&mut self, count: u64) -> f64 {
        let now = Instant::now();
        let marks = self.marks.get_or_insert([(now, count); 2]);
        if now.duration_since(marks[1].0) >= RATE_SPAN {
            *marks = [marks[1], (now, count)];
        }
        let (since, before) = marks[0];
        let seconds = now.duration_since(since).as_secs_f64();
        if seconds > 0.0 { (count - before) as f64 / seconds } else { 0.0 }
    }
}
