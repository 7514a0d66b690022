//! Runs the edges that read this partition, for one term of its leader.
//!
//! All edges share one reader. It starts at the lowest position of the edges with buffer space, and the others skip the
//! events they have already seen. An edge whose target rejects writes falls behind without blocking the others.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use antidote::Mutex;
use arqon_proto::{
    Batch, DecodeError, Offset, RaftIndex, RecordCursor, TopicClass, decode_stamps, planted,
    wire::{self, edge_command::Command},
};
use arqon_raft::{Applied, ProposeError, Readable};
use arqon_spine_core::{
    error::Error,
    state::{OutOfSequence, layouts::partition_count_at},
};
use futures_util::{
    FutureExt, StreamExt,
    future::{BoxFuture, OptionFuture},
    stream::FuturesUnordered,
};
use tokio::time::{Instant, sleep_until};

use super::{
    Derived, Source,
    edge::{Counters, Edge, OutletKey},
};
use crate::{
    Replica,
    log::read_ahead::{PendingRead, read_jobs},
    queue::duplicate_of,
    term::Leading,
};

/// How long the committed cursor may lag behind the outputs.
const CURSOR_DELAY: Duration = Duration::from_secs(1);
/// The cursor is committed immediately once it lags by more events than this.
const CURSOR_LAG_MAX: u64 = 20_000;
/// Minimum interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// Read at a time, in bytes.
const READ_SIZE: usize = 2 << 20;
/// Output buffer limits in bytes: the total for all edges, and the minimum and maximum per edge.
const WAITING_TOTAL_MAX: usize = 64 << 20;
const WAITING_SIZE_MAX: (usize, usize) = (1 << 20, 16 << 20);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How often an edge that waits at its gate asks for the progress of the other partitions.
const GATE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Yield the CPU after this long, since an expression can take milliseconds per event.
const YIELD_INTERVAL: Duration = Duration::from_millis(1);

/// Identifies the batch that a response is for: edge id, run, outlet and batch number.
type BatchId = (u64, u64, (OutletKey, u64));

/// Reads source events, passes them to the edges and commits the edges' cursors.
pub(super) struct Runner {
    source: Source,
    replica: Arc<Replica>,
    leading: Leading,
    readable: Readable,
    edges: BTreeMap<u64, Edge>,
    /// Each edge's counters when it last stopped or was restarted.
    counters: BTreeMap<u64, Counters>,
    /// Incremented whenever an edge starts.
    next_run: u64,
    sent: FuturesUnordered<BoxFuture<'static, (BatchId, Result<Derived, Error>)>>,
    /// Read-ahead of old events and its start offset. It runs while the preceding events are processed.
    ahead: Option<(Offset, PendingRead)>,
    /// The in-flight control entry.
    entry: Option<BoxFuture<'static, Result<Applied, ProposeError>>>,
    entry_due: Option<Instant>,
    /// The request for the statuses of the source's partitions, and the earliest time for the next one.
    statuses: Option<BoxFuture<'static, Vec<wire::PartitionStatus>>>,
    statuses_due: Instant,
    progress_due: Option<Instant>,
    progress: Arc<Mutex<Vec<wire::EdgeProgress>>>,
}

impl Runner {
    pub(super) fn new(replica: Arc<Replica>, leading: Leading, progress: Arc<Mutex<Vec<wire::EdgeProgress>>>) -> Self {
        Self {
            source: Source::new(&replica),
            readable: *replica.group.readable().borrow(),
            replica,
            leading,
            edges: BTreeMap::new(),
            counters: BTreeMap::new(),
            next_run: 0,
            sent: FuturesUnordered::new(),
            ahead: None,
            entry: None,
            entry_due: None,
            statuses: None,
            statuses_due: Instant::now(),
            progress_due: None,
            progress,
        }
    }

    pub(super) async fn run(mut self) {
        let mut readable = self.replica.group.readable();
        let mut changes = self.replica.machine.edges();
        let mut wanted = self.replica.edges.subscribe();
        self.sync();
        let mut retry_at = None;
        loop {
            // Futures that are always ready must not starve other work in this task.
            tokio::task::coop::consume_budget().await;
            let now = Instant::now();
            self.readable = *readable.borrow_and_update();
            if changes.has_changed().unwrap_or(true) | wanted.has_changed().unwrap_or(true) {
                changes.borrow_and_update();
                wanted.borrow_and_update();
                self.sync();
            }
            while let Some(Some((batch_id, response))) = self.sent.next().now_or_never() {
                self.on_response(batch_id, response);
            }
            // A busy runner never reaches the `select!` below, and other partitions may be waiting for its cursors.
            if let Some(outcome) = self.entry.as_mut().and_then(FutureExt::now_or_never) {
                self.on_entry_outcome(outcome.is_ok());
            }
            if let Some(leaders) = self.statuses.as_mut().and_then(FutureExt::now_or_never) {
                self.on_statuses(&leaders);
            }
            self.update_gates();
            let mut is_busy = false;
            if retry_at.is_none_or(|at| at <= now) {
                match self.read().await {
                    Ok(has_read) => (is_busy, retry_at) = (has_read, None),
                    Err(cause) => {
                        tracing::warn!(
                            partition = self.replica.name(),
                            error = cause,
                            "cannot read events for circuits"
                        );
                        retry_at = Some(now + RETRY_DELAY);
                    }
                }
            }
            self.send(now);
            self.propose_changes(now);
            self.publish_progress(now);
            if is_busy {
                // Let other tasks run.
                tokio::task::yield_now().await;
                continue;
            }
            let due = self.edges.values().filter_map(Edge::retry_at).chain(retry_at);
            let due = due.chain(self.entry_due.filter(|_| self.entry.is_none())).chain(self.progress_due).min();
            tokio::select! {
                Some((batch_id, response)) = self.sent.next() => self.on_response(batch_id, response),
                Some(outcome) = OptionFuture::from(self.entry.as_mut()) => self.on_entry_outcome(outcome.is_ok()),
                Some(leaders) = OptionFuture::from(self.statuses.as_mut()) => self.on_statuses(&leaders),
                changed = readable.changed() => if changed.is_err() { return },
                changed = changes.changed() => if changed.is_err() { return } else { changes.mark_changed() },
                changed = wanted.changed() => if changed.is_err() { return } else { wanted.mark_changed() },
                () = sleep_until(due.unwrap_or(now)), if due.is_some() => {}
            }
        }
    }

    /// Applies changes from the state and the metadata.
    fn sync(&mut self) {
        let log_start = self.replica.first_offset().0;
        let shared = self.replica.machine.lock();
        let known = shared.state.edges();
        self.counters.extend(self.edges.iter().map(|(id, edge)| (*id, edge.counters())));
        self.counters.retain(|id, _| known.get(*id).is_some());
        self.edges.retain(|id, _| known.get(*id).is_some_and(|known| known.stopped().is_none()));
        for (id, known) in known.iter().filter(|(_, known)| known.stopped().is_none()) {
            let continues = self.edges.get_mut(&id).is_some_and(|edge| edge.sync(known));
            if !continues {
                self.next_run += 1;
                let counters = self.counters.get(&id).copied().unwrap_or_default();
                let mut edge = Edge::new(id, known, self.next_run, self.source.stamp(), counters);
                // The event before the cursor has passed the gate, unless the edge only starts where the log does, or
                // the event precedes the first mark of an added partition.
                if shared.state.layouts().first().is_some_and(|first| known.cursor() > log_start.max(first.offset)) {
                    edge.gate.pass(partition_count_at(shared.state.layouts(), known.cursor() - 1));
                }
                self.edges.insert(id, edge);
            }
        }
        let wanted = self.replica.edges.borrow();
        let buffer_size = (WAITING_TOTAL_MAX / self.edges.len().max(1)).clamp(WAITING_SIZE_MAX.0, WAITING_SIZE_MAX.1);
        for (id, edge) in &mut self.edges {
            edge.set_buffer_size(buffer_size);
            let facts = wanted.edges.iter().find(|facts| facts.id == *id);
            let (losses, resumes) = known.get(*id).map_or((0, 0), |known| (known.losses(), known.resumes()));
            edge.gate.ungated_count = facts.map_or(0, |facts| facts.ungated_partition_count);
            // Pause an edge that the metadata has deleted (it ends soon) or resumed (it may restart at another offset).
            edge.is_paused = facts.is_none_or(|facts| facts.is_paused || facts.resumes > resumes);
            if facts.is_some_and(|facts| facts.losses > losses) {
                let reason = "the source or the target was recovered from a lost quorum or a stale backup: events may \
                              be missing or repeated";
                edge.stop(edge.done(), reason.to_owned());
            }
        }
    }

    /// Finds how far each edge may read. If one waits, asks for the progress of the other partitions.
    fn update_gates(&mut self) {
        let shared = self.replica.machine.lock();
        let mut is_waiting = false;
        for edge in self.edges.values_mut() {
            edge.update_gate(shared.state.layouts());
            is_waiting |= edge.is_held_back(self.readable.next_offset.0);
        }
        drop(shared);
        if is_waiting && self.statuses.is_none() {
            let replica = self.replica.clone();
            let due = self.statuses_due;
            self.statuses = Some(Box::pin(async move {
                sleep_until(due).await;
                replica.services.leader_statuses(&replica.topic.tenant, &replica.topic.name).await
            }));
        }
    }

    fn on_statuses(&mut self, leaders: &[wire::PartitionStatus]) {
        (self.statuses, self.statuses_due) = (None, Instant::now() + GATE_POLL_INTERVAL);
        let end = self.readable.next_offset.0;
        self.edges.values_mut().filter(|edge| edge.is_held_back(end)).for_each(|edge| edge.observe(leaders));
    }

    /// Processes some events. Returns whether there were any.
    async fn read(&mut self) -> Result<bool, String> {
        let end = self.readable.next_offset;
        let Some(from) = self.edges.values().filter_map(Edge::wants).min().map(Offset) else { return Ok(false) };
        let Some(through) = self.readable.index.filter(|_| from < end) else { return Ok(false) };
        let log_start = self.replica.first_offset();
        if from < log_start {
            self.edges.values_mut().for_each(|edge| edge.skip_to(log_start.0));
            return Ok(true);
        }
        let batches = self.read_events(from, through).await?;
        if batches.is_empty() {
            return Ok(false);
        }
        for batch in &batches {
            let processed = self.process(batch).await;
            processed.map_err(|cause| format!("offset {}: {cause}", batch.header.base_offset))?;
        }
        Ok(true)
    }

    /// Batches from `from` on, from memory or the disk.
    async fn read_events(&mut self, from: Offset, through: RaftIndex) -> Result<Vec<Batch>, String> {
        let log = self.replica.group.log();
        let ahead = self.ahead.take().filter(|(offset, _)| *offset == from);
        if let Some(view) = self.replica.compacted().filter(|view| from.0 < view.end()) {
            return self.replica.read_base(&view, from.0, READ_SIZE).await.map_err(|cause| cause.message);
        }
        if log.is_recent(from) {
            return log.read_data(from, through, READ_SIZE).map_err(|cause| self.replica.read_error(cause).message);
        }
        if self.replica.is_remote(from) {
            return self.replica.read_remote(from, READ_SIZE).await.map_err(|cause| cause.message);
        }
        let reading = ahead.map_or_else(|| read_jobs(log, from, through, READ_SIZE), |(_, reading)| reading);
        let read = reading.await.map_err(|_| "the node is shutting down".to_owned())?;
        let batches = read.map_err(|cause| self.replica.read_error(cause).message)?;
        let next = batches.last().map(|batch| batch.header.next_offset());
        let next = next.filter(|next| *next < self.readable.next_offset && !log.is_recent(*next));
        self.ahead = next.map(|next| (next, read_jobs(log, next, through, READ_SIZE)));
        Ok(batches)
    }

    async fn process(&mut self, batch: &Batch) -> Result<(), DecodeError> {
        let mut last_yield = Instant::now();
        let next = batch.header.next_offset().0;
        let stamps = decode_stamps(&batch.stamps, batch.header.record_count)?;
        let mut stamps = stamps.iter().flat_map(|stamps| stamps.iter());
        let mut records = RecordCursor::new(batch)?;
        for offset in batch.header.base_offset.0..next {
            let stamp = stamps.next();
            let hops = stamp.map_or(0, |stamp| stamp.source.hops);
            let is_wanted = self.edges.values().any(|edge| edge.wants().is_some_and(|position| position <= offset));
            if !is_wanted || self.is_skipped(offset, stamp.and_then(|stamp| stamp.job)) {
                // Edges step over it, so that their cursors reach a mark or a new definition that follows it.
                let here = self.edges.values_mut().filter(|edge| edge.wants() == Some(offset));
                here.for_each(|edge| edge.skip_to(offset + 1));
                records.skip()?;
                continue;
            }
            let Some((record, section)) = records.read()? else { break };
            let mut event = self.source.event(offset, batch.header.time_ms, hops, record, section);
            event.stated_outcome = stamp.map(|stamp| stamp.outcome).unwrap_or_default();
            self.edges.values_mut().for_each(|edge| edge.process(&event));
            if last_yield.elapsed() >= YIELD_INTERVAL {
                tokio::task::yield_now().await;
                last_yield = Instant::now();
            }
        }
        Ok(())
    }

    /// Whether edges skip a record of a queue: a rewritten job, a submission that was dropped, or a cancelled job.
    fn is_skipped(&self, offset: u64, job: Option<&wire::JobStamp>) -> bool {
        if job.is_some_and(|job| job.origin.is_some()) {
            return true;
        }
        if self.replica.class != TopicClass::Jobs {
            return false;
        }
        let shared = self.replica.machine.lock();
        let jobs = shared.state.jobs();
        // A duplicate from before format 20 is known only by its id.
        let repeats_id = || job.is_some_and(|job| duplicate_of(jobs, offset, job).is_some());
        let is_duplicate = jobs.is_parked(offset) && (jobs.is_duplicate(offset) || repeats_id());
        // A restore cancels the runs that have a retry, and an edge into a queue takes only the first run.
        is_duplicate || (jobs.is_cancelled(offset) && jobs.retry_of(offset).is_none())
    }

    fn send(&mut self, now: Instant) {
        let services = &self.replica.services;
        let tenant = &self.replica.topic.tenant;
        for (id, edge) in &mut self.edges {
            let run = edge.run;
            edge.send(now, |batch_of, outlet, before, batch| {
                let sent = services.derive(tenant.clone(), outlet.target.clone(), outlet.partition, before, batch);
                let batch_id = (*id, run, batch_of);
                self.sent.push(Box::pin(async move { (batch_id, sent.await) }));
            });
            edge.send_references(now, |batch_of, topic, batch| {
                let request = wire::Produce { topic: topic.to_owned(), ..Default::default() };
                let sent = services.produce_routed(tenant.clone(), request, batch);
                let written = |produced: wire::Produced| Derived::Written(Offset(produced.base_offset));
                let batch_id = (*id, run, batch_of);
                self.sent.push(Box::pin(async move { (batch_id, sent.await.map(written)) }));
            });
        }
    }

    fn on_response(&mut self, (id, run, batch): BatchId, response: Result<Derived, Error>) {
        // A job may be cancelled after it was forwarded. Earlier releases also forwarded a queue's duplicates, and those of
        // language 1 sorted a few results into good and failed differently. The stored outputs are kept, and the edge
        // continues after them.
        let may_differ = |offset: u64| {
            let shared = self.replica.machine.lock();
            let at_cursor = shared.state.edges().get(id).and_then(|edge| edge.boundaries()[0].definition.as_ref());
            match self.replica.class {
                TopicClass::Jobs => shared.state.jobs().is_parked(offset) || shared.state.jobs().is_cancelled(offset),
                TopicClass::Results => at_cursor.is_some_and(|definition| definition.language < 2),
                _ => false,
            }
        };
        let response = match response {
            Ok(Derived::Rejected(OutOfSequence::Differs(next))) if may_differ(next.saturating_sub(1)) => {
                Ok(Derived::Rejected(OutOfSequence::Known(next)))
            }
            response => response,
        };
        let Some(edge) = self.edges.get_mut(&id).filter(|edge| edge.run == run) else { return };
        if edge.on_response(batch, response) {
            return;
        }
        self.counters.insert(id, edge.counters());
        self.edges.remove(&id);
        self.sync();
    }

    /// Proposes one entry with all cursors that have moved, and with the edges that stop.
    fn propose_changes(&mut self, now: Instant) {
        if self.entry.is_some() {
            return;
        }
        let lag = self.edges.values().map(|edge| edge.done().saturating_sub(edge.cursor())).max().unwrap_or(0);
        let is_stopping = self.edges.values().any(|edge| edge.stopping().is_some());
        if lag == 0 && !is_stopping {
            self.entry_due = None;
            return;
        }
        let due = *self.entry_due.get_or_insert(if is_stopping { now } else { now + CURSOR_DELAY });
        if due > now && lag < CURSOR_LAG_MAX {
            return;
        }
        planted::crash_point("outputs-written");
        let moved = self.edges.iter().filter(|(_, edge)| edge.done() > edge.cursor());
        let cursors = moved.map(|(id, edge)| wire::Cursor { edge_id: *id, offset: edge.done() }).collect();
        let stops = self.edges.iter().filter_map(|(id, edge)| {
            let (offset, reason) = edge.stopping()?;
            let stop = wire::EdgeStop { resumes: edge.resumes(), offset: *offset, reason: reason.clone() };
            Some(wire::EdgeCommand { edge_id: *id, command: Some(Command::Stop(stop)) })
        });
        let record = wire::ControlRecord { cursors, edges: stops.collect(), ..Default::default() };
        self.entry = Some(Box::pin(self.leading.propose(record)));
    }

    fn on_entry_outcome(&mut self, is_written: bool) {
        planted::crash_point("cursor-written");
        self.entry = None;
        self.entry_due = if is_written { None } else { Some(Instant::now() + CURSOR_DELAY) };
        let shared = self.replica.machine.lock();
        for (id, edge) in &mut self.edges {
            edge.advanced(shared.state.edges().get(*id).map_or(0, |known| known.cursor()));
        }
    }

    /// Publishes edge progress for status requests.
    fn publish_progress(&mut self, now: Instant) {
        if self.progress_due.is_some_and(|due| due > now) {
            return;
        }
        let mut progress: Vec<_> = self.edges.values_mut().map(Edge::progress).collect();
        let stopped = self.counters.iter().filter(|(id, _)| !self.edges.contains_key(id));
        progress.extend(stopped.map(|(&edge_id, &Counters { passed, failed, derived, .. })| wire::EdgeProgress {
            edge_id,
            passed,
            failed,
            derived,
            ..Default::default()
        }));
        let mut published = self.progress.lock();
        // Do not schedule a wakeup if nothing has changed.
        self.progress_due = (*published != progress).then_some(now + PROGRESS_INTERVAL);
        *published = progress;
    }
}
