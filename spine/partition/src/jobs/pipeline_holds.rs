//! Finds the first handover in a results partition whose pipeline is open, so that strict retention keeps it (ADR 58).
//!
//! The leader follows a handover only when it or its job is about to expire, and stops at the first that is held.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use arqon_proto::{Batch, DecodeError, decode_stamps, records, wire::PipelineState};
use arqon_spine_core::error::{Error, ErrorKind, error};
use roaring::RoaringTreemap;
use tokio::{sync::watch, task::yield_now, time::timeout};

use crate::log::scan::Scanner;
use crate::{Follower, Replica, Trail};

/// How long a caller waits for a new round. It then gets the progress so far, which only keeps more.
const ROUND_TIMEOUT: Duration = Duration::from_secs(1);
const FOLLOW_TIME: Duration = Duration::from_secs(2);
const STEP_SIZE: usize = 256 << 10;
/// A client that polls has this long after a pipeline's end to follow it, unless the retention is shorter.
const GRACE_MS: u64 = 60_000;
/// Failed pipelines that are checked for a retry until their handovers have expired.
const FAILED_COUNT_MAX: usize = 1_000;

/// The hold of open pipelines on one results partition, and on its jobs.
pub(crate) struct PipelineHolds {
    replica: Arc<Replica>,
    /// Each change asks for a round, which covers the handovers before this time.
    until_ms: watch::Sender<u64>,
    progress: watch::Sender<Progress>,
}

#[derive(Default)]
struct Progress {
    /// When the last complete round began.
    round_ms: u64,
    /// No handover before this time is held.
    free_ms: u64,
}

struct Handover {
    offset: u64,
    time_ms: u64,
    trail: Trail,
}

/// What the leader remembers during its term.
#[derive(Default)]
struct Scan {
    next: u64,
    /// The time of the batch before `next`.
    time_ms: u64,
    /// The handovers before `next` that are held, or may be again after a retry.
    watched: Vec<Handover>,
    /// By queue, the offsets of results that an earlier handover leads to. Its hold covers them.
    covered: BTreeMap<String, RoaringTreemap>,
}

impl PipelineHolds {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        Self { replica, until_ms: watch::Sender::default(), progress: watch::Sender::default() }
    }

    /// The time of the first handover before `until_ms` whose pipeline is not known to have ended.
    pub(crate) async fn held_ms(&self, until_ms: u64) -> Result<Option<u64>, Error> {
        self.replica.require_leader_with_quorum()?;
        if self.end().is_none() {
            return Ok(None);
        }
        let now_ms = self.replica.services.held_time_ms();
        let end_ms = self.end_ms(now_ms);
        let mut progress = self.progress.subscribe();
        self.until_ms.send_replace(until_ms);
        let _ = timeout(ROUND_TIMEOUT, progress.wait_for(|progress| progress.round_ms >= now_ms)).await;
        let free_ms = progress.borrow().free_ms;
        Ok((free_ms < until_ms.min(end_ms)).then_some(free_ms))
    }

    /// The time before which a complete scan has seen all handovers.
    fn end_ms(&self, now_ms: u64) -> u64 {
        match self.replica.has_future_timestamps() {
            true => self.replica.machine.lock().state.last_time_ms() + 1,
            false => now_ms,
        }
    }

    fn end(&self) -> Option<u64> {
        self.replica.machine.lock().state.handover_targets().end()
    }

    /// Runs for as long as this replica leads.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut asked = self.until_ms.subscribe();
        let mut scan = Scan::default();
        self.progress.send_replace(Progress::default());
        while asked.changed().await.is_ok() {
            let until_ms = *asked.borrow_and_update();
            let now_ms = self.replica.services.held_time_ms();
            if let Err(cause) = Box::pin(self.round(&mut scan, until_ms, now_ms)).await {
                tracing::debug!(
                    partition = self.replica.name(),
                    error = cause.message,
                    "cannot read handovers; keeping them"
                );
            }
            self.progress.send_modify(|progress| progress.round_ms = now_ms);
        }
    }

    async fn round(&self, scan: &mut Scan, until_ms: u64, now_ms: u64) -> Result<(), Error> {
        let log_start = self.replica.log_start().0;
        let end_ms = self.end_ms(now_ms);
        let end = self.end().unwrap_or(0);
        scan.next = scan.next.max(log_start);
        let mut handovers = std::mem::take(&mut scan.watched);
        handovers.retain(|handover| handover.offset >= log_start);
        loop {
            let held_ms = self.follow(scan, handovers, now_ms).await;
            let free_ms = held_ms.unwrap_or(if scan.next >= end { end_ms } else { scan.time_ms });
            self.progress.send_modify(|progress| progress.free_ms = free_ms);
            if held_ms.is_some() || scan.next >= end || scan.time_ms >= until_ms {
                return Ok(());
            }
            let batches = Scanner::new(&self.replica, 1).read_from(scan.next, STEP_SIZE).await?;
            if batches.is_empty() {
                return Ok(());
            }
            handovers = scan.pass(&batches).map_err(|cause| error(ErrorKind::Internal, cause))?;
            yield_now().await;
        }
    }

    /// Returns the time of the first of these handovers that is held.
    async fn follow(&self, scan: &mut Scan, mut handovers: Vec<Handover>, now_ms: u64) -> Option<u64> {
        let replica = &self.replica;
        let trails: Vec<_> = handovers.iter_mut().map(|handover| &mut handover.trail).collect();
        let visited = Follower::new(&*replica.services, &replica.topic.tenant).advance(trails, FOLLOW_TIME).await;
        // Only the queues that this partition has results of have an entry.
        for step in visited.steps().filter(|step| step.partition == replica.partition.0) {
            if let Some(covered) = scan.covered.get_mut(&step.topic) {
                covered.extend(step.result.as_ref().map(|result| result.offset));
            }
        }
        let recent_ms = now_ms.saturating_sub(GRACE_MS.min(replica.settings().retention_ms));
        let mut held_ms = None;
        for handover in handovers {
            let trail = &handover.trail;
            let ended_ms = trail.last().and_then(|step| step.result.as_ref()).map_or(0, |result| result.time_ms);
            let is_held = !trail.has_ended() || ended_ms > recent_ms;
            held_ms = held_ms.or(is_held.then_some(handover.time_ms));
            if is_held || (trail.state() == Some(PipelineState::Failed) && scan.watched.len() < FAILED_COUNT_MAX) {
                scan.watched.push(handover);
            }
        }
        held_ms
    }
}

impl Scan {
    /// Moves past the batches, and returns their live handovers.
    fn pass(&mut self, batches: &[Batch]) -> Result<Vec<Handover>, DecodeError> {
        let mut handovers = Vec::new();
        for batch in batches {
            let stamps = decode_stamps(&batch.stamps, batch.header.record_count)?.unwrap_or_default();
            records(batch, |index, record| {
                let offset = batch.header.base_offset.0 + u64::from(index);
                if let Some(stamp) = stamps.at(u64::from(index)).filter(|stamp| stamp.source.replay_id.is_empty())
                    && let Some(link) = Trail::link_in(stamp.source, &record)
                    && !self.covered.entry(stamp.source.topic.clone()).or_default().contains(offset)
                {
                    let trail = Trail::from_link(&stamp.source.topic, &link);
                    handovers.push(Handover { offset, time_ms: batch.header.time_ms, trail });
                }
                Ok::<_, DecodeError>(())
            })?;
        }
        if let Some(last) = batches.last() {
            self.next = last.header.next_offset().0;
            self.time_ms = last.header.time_ms;
        }
        for covered in self.covered.values_mut() {
            covered.remove_range(..self.next);
        }
        Ok(handovers)
    }
}
