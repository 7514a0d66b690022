//! The partition's Raft state machine, around the pure state of `arqon_state`. The leader shares it to validate proposals.

use std::sync::{Arc, Mutex, MutexGuard};

use arqon_proto::planted::{self, Bug};
use arqon_proto::{Batch, DecodeError, FORMAT_MIN, Feature, wire};
use arqon_raft::{StateMachine, unwind_poisoned};
use bytes::Bytes;
use tokio::sync::watch;

pub use arqon_state::*;

use crate::job_id_memory::{JobIdMemory, JobIdShare};

/// Applied and in-flight state under one lock, so that an entry is in exactly one of the two.
#[derive(Debug, Default)]
pub struct Shared {
    /// The result of the applied entries.
    pub state: PartitionState,
    /// What the leader here has proposed.
    pub in_flight: InFlight,
}

/// The handle that Raft drives; the partition keeps a clone.
#[derive(Clone, Debug, Default)]
pub struct PartitionMachine {
    shared: Arc<Mutex<Shared>>,
    log_start: watch::Sender<Option<wire::LogStart>>,
    archive_index: watch::Sender<Option<Arc<wire::ArchiveIndex>>>,
    /// Incremented when the circuits that read from this partition change.
    edges: watch::Sender<u64>,
    /// How many jobs are scheduled, and the time of the first.
    scheduled: watch::Sender<(usize, u64)>,
    job_id_share: Option<Arc<JobIdShare>>,
}

impl PartitionMachine {
    /// An empty state, whose job ids count towards `job_id_memory`.
    pub fn new(job_id_memory: Option<Arc<JobIdMemory>>) -> Self {
        Self { job_id_share: job_id_memory.map(|node| Arc::new(JobIdShare::new(node))), ..Self::default() }
    }

    /// Locks the state. Never hold the guard across an await.
    ///
    /// # Panics
    /// Unwinds if the lock is poisoned, since the state may be half updated. The replica's tasks and request
    /// handlers catch that.
    pub fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(|_| unwind_poisoned())
    }
}

impl PartitionMachine {
    /// What the archive holds, if the partition is archived. It does not lock the state.
    pub fn archive_index(&self) -> Option<Arc<wire::ArchiveIndex>> {
        self.archive_index.borrow().clone()
    }

    /// Watches [`Self::archive_index`].
    pub fn watch_archive_index(&self) -> watch::Receiver<Option<Arc<wire::ArchiveIndex>>> {
        self.archive_index.subscribe()
    }

    /// Must precede the publication of the log start, because an archived log is not trimmed to that.
    fn publish_archive_index(&self, state: &PartitionState) {
        let index = state.archived().map(|archived| &archived.index);
        if self.archive_index.borrow().as_ref().map(Arc::as_ptr) != index.map(Arc::as_ptr) {
            self.archive_index.send_replace(index.cloned());
        }
    }

    /// Watches the position up to which the log is no longer retained.
    pub fn log_start(&self) -> watch::Receiver<Option<wire::LogStart>> {
        self.log_start.subscribe()
    }

    /// Watches for changes to the circuits that read from this partition.
    pub fn edges(&self) -> watch::Receiver<u64> {
        self.edges.subscribe()
    }

    /// Watches the number of scheduled jobs and the earliest due time.
    pub fn scheduled(&self) -> watch::Receiver<(usize, u64)> {
        self.scheduled.subscribe()
    }

    fn publish_scheduled(&self, scheduled: (usize, u64)) {
        self.scheduled.send_if_modified(|known| std::mem::replace(known, scheduled) != scheduled);
    }

    fn publish_job_id_size(&self, state: &PartitionState) {
        self.job_id_share.iter().for_each(|share| share.set(state.jobs().ids().size() as u64));
    }

    fn publish_edges(&self, version: u64) {
        self.edges.send_if_modified(|known| std::mem::replace(known, version) != version);
    }

    fn publish_log_start(&self, start: Option<wire::LogStart>) {
        self.log_start.send_if_modified(|known| std::mem::replace(known, start) != start);
    }
}

impl StateMachine for PartitionMachine {
    fn apply(&mut self, batch: &Batch) -> Result<Bytes, DecodeError> {
        let mut shared = self.lock();
        let outcome = shared.state.apply(batch)?;
        assert!(!(planted::has(Bug::ApplyPanics) && has_panic_trigger(batch)), "planted bug");
        shared.in_flight.applied(batch);
        self.publish_job_id_size(&shared.state);
        let log_start = shared.state.log_start();
        let edges = shared.state.edges().version();
        let scheduled = scheduled(&shared.state);
        if batch.header.kind == arqon_proto::BatchKind::Control {
            self.publish_archive_index(&shared.state);
        }
        drop(shared);
        self.publish_log_start(log_start);
        self.publish_edges(edges);
        self.publish_scheduled(scheduled);
        Ok(outcome)
    }

    fn format(&self) -> u32 {
        self.lock().state.format()
    }

    fn may_serve(&self) -> bool {
        self.format() >= FORMAT_MIN
    }

    fn may_keep_checkpoint(&self) -> bool {
        // An older binary would never remove the file, and a job's messages must not outlive the job.
        let state = &self.lock().state;
        state.format() >= Feature::SegmentCheckpoints.format() && !state.has_job_messages()
    }

    fn checkpoint(&self) -> Bytes {
        self.lock().state.checkpoint()
    }

    fn restore(&mut self, state: &[u8]) -> Result<(), DecodeError> {
        let state = PartitionState::restore(state)?;
        self.publish_archive_index(&state);
        self.publish_log_start(state.log_start());
        self.publish_scheduled(scheduled(&state));
        self.publish_job_id_size(&state);
        *self.lock() = Shared { state, in_flight: InFlight::default() };
        self.edges.send_modify(|_| {});
        Ok(())
    }

    fn fresh(&self) -> Box<dyn StateMachine> {
        Box::new(Self::default())
    }
}

fn scheduled(state: &PartitionState) -> (usize, u64) {
    (state.jobs().scheduled_count(), state.jobs().first_due_ms().unwrap_or(0))
}

fn has_panic_trigger(batch: &Batch) -> bool {
    let mut is_found = false;
    let walked = arqon_proto::records(batch, |_, record| {
        is_found |= record.payload == planted::PANIC_TRIGGER.as_bytes();
        Ok::<_, DecodeError>(())
    });
    walked.is_ok() && is_found
}
