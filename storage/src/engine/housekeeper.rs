//! The housekeeper thread: background tasks that are kept off the write path.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use super::Engine;
use crate::checkpoint::{self, CheckpointWrite};
use crate::index;
use crate::metrics;
use crate::segment::Segment;
use crate::space::{self, SpaceState};
use crate::state::queue::Op;
use crate::state::{LogCore, State};

/// Maximum queued zero-fill requests. Further ones are dropped, since the next flush asks again.
const FILL_QUEUE_MAX: usize = 1_024;

/// After syncing a busy log's mark, pause for this multiple of the sync's duration.
const MARK_PAUSE: u32 = 8;

/// Pending background tasks, by kind.
#[derive(Default)]
pub(super) struct Tasks {
    /// Segments to zero-fill. Weak for the same reason as `indexes`.
    fills: VecDeque<(Arc<LogCore>, Weak<Segment>)>,
    checkpoints: VecDeque<(Arc<LogCore>, CheckpointWrite)>,
    /// Full segments whose index needs saving. Weak, so that a queued task does not prevent a purged segment's file
    /// from being recycled.
    indexes: VecDeque<(Arc<LogCore>, Weak<Segment>)>,
    marks: VecDeque<(Instant, Weak<LogCore>)>,
}

impl Engine {
    /// Schedules a sync of the durable mark for when the log goes idle.
    pub fn watch_mark(&self, core: &Arc<LogCore>, state: &mut State) {
        if !state.mark.watch() {
            return;
        }
        let due = Instant::now() + Duration::from_millis(self.options.mark_delay_ms);
        self.tasks.lock().marks.push_back((due, Arc::downgrade(core)));
        self.tasks_ready.notify_one();
        self.announce_step();
    }

    pub fn request_checkpoint(&self, core: &Arc<LogCore>, write: CheckpointWrite) {
        self.tasks.lock().checkpoints.push_back((Arc::clone(core), write));
        self.tasks_ready.notify_one();
        self.announce_step();
    }

    pub fn request_index(&self, core: &Arc<LogCore>, segment: &Arc<Segment>) {
        self.tasks.lock().indexes.push_back((Arc::clone(core), Arc::downgrade(segment)));
        self.tasks_ready.notify_one();
        self.announce_step();
    }

    pub fn request_fill(&self, core: &Arc<LogCore>, segment: &Arc<Segment>) {
        let mut tasks = self.tasks.lock();
        let is_queued = tasks.fills.iter().any(|(_, other)| other.as_ptr() == Arc::as_ptr(segment));
        if !is_queued && tasks.fills.len() < FILL_QUEUE_MAX {
            tasks.fills.push_back((Arc::clone(core), Arc::downgrade(segment)));
            self.tasks_ready.notify_one();
            self.announce_step();
        }
    }

    /// Runs background tasks until the store stops.
    pub(super) fn run_housekeeper(&self) {
        let mut rate_limits = RateLimits::new();
        let mut space_at = Instant::now();
        loop {
            if space_at.elapsed() >= self.space_interval() {
                self.files.expire(self.disk.as_ref(), Instant::now());
                self.refresh_space();
                space_at = Instant::now();
            }
            let task = {
                let mut tasks = self.tasks.lock();
                loop {
                    let stopped = self.stopped.load(Ordering::SeqCst);
                    if let Some(task) = tasks.take(Instant::now(), rate_limits.next_mark_at, stopped) {
                        self.begin();
                        break Some(task);
                    }
                    if self.may_exit() {
                        return;
                    }
                    let until_space_check = self.space_interval().saturating_sub(space_at.elapsed());
                    if until_space_check.is_zero() {
                        break None;
                    }
                    let next = tasks.marks.front().filter(|_| !stopped);
                    let due = next
                        .map(|(due, _)| (*due).max(rate_limits.next_mark_at).saturating_duration_since(Instant::now()));
                    let wait = due.map_or(until_space_check, |due| due.min(until_space_check));
                    tasks = self.tasks_ready.wait_timeout(tasks, wait).0;
                }
            };
            if let Some(task) = task {
                self.perform_task(task, &mut rate_limits);
            }
        }
    }

    pub(super) fn perform_task(&self, task: Task, rate_limits: &mut RateLimits) {
        match task {
            Task::Checkpoint(core, write) => checkpoint::perform(&core, write),
            Task::Index(core, segment) => index::save(&core, &segment),
            Task::Fill(core, segment) => self.fill(&core, &segment, &mut rate_limits.next_fill_at),
            Task::Mark(core) => self.sync_mark(&core, &mut rate_limits.next_mark_at),
        }
        self.end();
    }

    pub(super) fn space_interval(&self) -> Duration {
        let busy = self.space.is_stale() || self.space().state != SpaceState::Enough;
        if busy { space::BUSY_INTERVAL } else { space::IDLE_INTERVAL }
    }

    fn fill(&self, core: &LogCore, segment: &Segment, next_fill_at: &mut Instant) {
        let now = Instant::now();
        if now < *next_fill_at || core.lock().gate.poisoned().is_some() || self.space().state != SpaceState::Enough {
            return;
        }
        let write_size = core.lock().history.fill_write_size();
        match segment.fill(self.options.fill_size, write_size) {
            Ok(size) => {
                let pause = Duration::from_secs_f64(size as f64 / self.options.fill_rate_max.max(1) as f64);
                *next_fill_at = now + pause;
                metrics::add(&self.metrics.filled_size, usize::try_from(size).unwrap_or(usize::MAX));
            }
            // Zero-fill is optional; if the disk is full, appends will report it.
            Err(error) => tracing::warn!("zero-filling {} failed: {error}", segment.path()),
        }
    }

    /// Syncs a log's mark: through its queue if it is idle, concurrently with its appends if it is busy. With many
    /// busy logs, marks are delayed so that they do not starve flushes.
    fn sync_mark(&self, core: &Arc<LogCore>, next_mark_at: &mut Instant) {
        let delay = Duration::from_millis(self.options.mark_delay_ms);
        let mut state = core.lock();
        state.mark.end_watch();
        if state.gate.check().is_err() {
            return;
        }
        if state.history.is_idle(delay) {
            if state.mark.is_due() {
                core.enqueue(&mut state, Op::Mark(None));
            }
            return;
        }
        // Check again later, since this flush may have been the last one.
        self.watch_mark(core, &mut state);
        drop(state);
        let begin = Instant::now();
        core.sync_old_mark(delay);
        *next_mark_at = begin + begin.elapsed() * MARK_PAUSE;
    }
}

/// Rate limiting: the earliest time for the next task of each kind.
pub(super) struct RateLimits {
    next_fill_at: Instant,
    pub next_mark_at: Instant,
}

impl RateLimits {
    pub fn new() -> Self {
        Self { next_fill_at: Instant::now(), next_mark_at: Instant::now() }
    }
}

pub(super) enum Task {
    Checkpoint(Arc<LogCore>, CheckpointWrite),
    Index(Arc<LogCore>, Arc<Segment>),
    Fill(Arc<LogCore>, Arc<Segment>),
    Mark(Arc<LogCore>),
}

impl Tasks {
    pub fn take(&mut self, now: Instant, next_mark_at: Instant, stopped: bool) -> Option<Task> {
        while let Some((core, segment)) = self.fills.pop_front() {
            if let Some(segment) = segment.upgrade() {
                return Some(Task::Fill(core, segment));
            }
        }
        if let Some((core, write)) = self.checkpoints.pop_front() {
            return Some(Task::Checkpoint(core, write));
        }
        while let Some((core, segment)) = self.indexes.pop_front() {
            if let Some(segment) = segment.upgrade() {
                return Some(Task::Index(core, segment));
            }
        }
        while !stopped && next_mark_at <= now && self.marks.front().is_some_and(|(due, _)| *due <= now) {
            if let Some(core) = self.marks.pop_front().and_then(|(_, core)| core.upgrade()) {
                return Some(Task::Mark(core));
            }
        }
        None
    }
}
