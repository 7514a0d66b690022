//! The run queue of logs waiting for an I/O thread, and the threads' main loop.

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::round::{self, Writer};
use super::{Engine, ROUND_LOG_COUNT_MAX};
use crate::state::LogCore;
use crate::state::queue::Next;

/// Maximum logs per round without io_uring, where writes are sequential.
pub(super) const PLAIN_ROUND_LOG_COUNT_MAX: usize = 16;

/// The run queue. A log appears at most once. A thread takes either the groups of many logs or one log's operation.
#[derive(Default)]
pub(super) struct RunQueue {
    rounds: VecDeque<Arc<LogCore>>,
    operations: VecDeque<Arc<LogCore>>,
    /// Operations in progress.
    running_count: usize,
    /// Limit on those, so that slow operations leave threads for flush rounds.
    running_count_max: usize,
    /// Inline flushes are disabled until this time.
    inline_flush_paused_until: Option<Instant>,
    /// Free writers: one for each round that can start now.
    #[expect(clippy::vec_box, reason = "writers are moved between threads, and a box is cheaper to move")]
    writers: Vec<Box<Writer>>,
    /// Total number of writers.
    writer_count: usize,
    /// Idle threads.
    idle_count: usize,
    /// Threads that were notified and are not running yet.
    waking_count: usize,
}

/// A unit of work for a thread.
pub(super) enum Work {
    Round(Vec<Arc<LogCore>>, Box<Writer>),
    Operation(Arc<LogCore>),
}

impl RunQueue {
    /// Takes one writer per concurrent flush round.
    pub fn new(writers: impl Iterator<Item = Writer>, thread_count: usize) -> Self {
        let writers: Vec<_> = writers.map(Box::new).collect();
        let running_count_max = (thread_count - thread_count / 3).max(1);
        Self { writer_count: writers.len(), writers, running_count_max, ..Self::default() }
    }

    fn can_start_operation(&self) -> bool {
        !self.operations.is_empty() && self.running_count < self.running_count_max
    }

    pub fn take(&mut self, round_log_count_max: usize) -> Option<Work> {
        if !self.rounds.is_empty()
            && let Some(writer) = self.writers.pop()
        {
            let count = self.rounds.len().min(round_log_count_max);
            return Some(Work::Round(self.rounds.drain(..count).collect(), writer));
        }
        if !self.can_start_operation() {
            return None;
        }
        let core = self.operations.pop_front()?;
        self.running_count += 1;
        Some(Work::Operation(core))
    }

    fn push(&mut self, core: Arc<LogCore>, next: Next) {
        match next {
            Next::Round => self.rounds.push_back(core),
            Next::Operation => self.operations.push_back(core),
        }
    }

    /// Takes a writer for an inline flush, if nothing is queued and no thread is writing.
    fn take_idle_writer(&mut self) -> Option<Box<Writer>> {
        let is_idle = self.rounds.is_empty()
            && self.writers.len() == self.writer_count
            && self.operations.is_empty()
            && self.running_count == 0;
        if !is_idle || self.inline_flush_paused_until.is_some_and(|until| Instant::now() < until) {
            return None;
        }
        self.writers.pop()
    }

    /// Whether to wake a thread: there is work, and no wakeup is already pending.
    fn should_wake(&mut self) -> bool {
        let work = self.can_start_operation() || !self.rounds.is_empty() && !self.writers.is_empty();
        let should_wake = work && self.waking_count == 0 && self.idle_count > 0;
        self.waking_count += usize::from(should_wake);
        should_wake
    }
}

impl Engine {
    /// Queues a log that was not scheduled and now has pending operations.
    pub fn schedule(&self, core: Arc<LogCore>, next: Next) {
        self.begin();
        let should_wake = {
            let mut run_queue = self.run_queue.lock();
            run_queue.push(core, next);
            run_queue.should_wake()
        };
        self.announce_step();
        if should_wake {
            self.run_queue_ready.notify_one();
        }
    }

    /// Runs work from the front of the queue until the store stops.
    pub(super) fn run_io_thread(&self) {
        let round_log_count_max = if self.uring { ROUND_LOG_COUNT_MAX } else { PLAIN_ROUND_LOG_COUNT_MAX };
        loop {
            let (work, should_wake) = {
                let mut run_queue = self.run_queue.lock();
                loop {
                    if let Some(work) = run_queue.take(round_log_count_max) {
                        break (work, run_queue.should_wake());
                    }
                    if self.may_exit() {
                        return;
                    }
                    run_queue.idle_count += 1;
                    run_queue = self.run_queue_ready.wait(run_queue);
                    run_queue.idle_count -= 1;
                    run_queue.waking_count = run_queue.waking_count.saturating_sub(1);
                }
            };
            if should_wake {
                self.run_queue_ready.notify_one();
            }
            self.perform(work);
        }
    }

    pub(super) fn perform(&self, work: Work) {
        match work {
            Work::Round(cores, writer) => {
                self.run_round(cores, writer);
                self.trim();
            }
            Work::Operation(core) => {
                let op = core.lock().queue.take();
                if let Some(op) = op
                    && catch_unwind(AssertUnwindSafe(|| core.run(op))).is_err()
                {
                    // A violated invariant in one log must not stop writes to the others.
                    core.poison("a log operation panicked");
                }
                self.run_queue.lock().running_count -= 1;
                self.release(core);
            }
        }
    }

    /// Takes a writer for an inline flush of one log, which then counts as scheduled. `None` while any other write
    /// is in progress.
    pub fn begin_inline_flush(&self) -> Option<Box<Writer>> {
        if self.steps.is_some() {
            return None;
        }
        let mut run_queue = self.run_queue.lock();
        let writer = run_queue.take_idle_writer();
        if writer.is_some() {
            self.begin();
        }
        writer
    }

    pub fn run_inline_flush(&self, core: Arc<LogCore>, writer: Box<Writer>) {
        self.run_round(vec![core], writer);
        self.wake_one();
        self.trim();
    }

    pub fn cancel_inline_flush(&self, core: Arc<LogCore>, writer: Box<Writer>) {
        {
            let mut run_queue = self.run_queue.lock();
            run_queue.writers.push(writer);
            run_queue.rounds.push_back(core);
        }
        self.wake_one();
    }

    pub fn pause_inline_flushes(&self, pause: Duration) {
        self.run_queue.lock().inline_flush_paused_until = Some(Instant::now() + pause);
    }

    // For a caller that will not look for work itself.
    fn wake_one(&self) {
        let should_wake = self.run_queue.lock().should_wake();
        if should_wake {
            self.run_queue_ready.notify_one();
        }
    }

    fn run_round(&self, cores: Vec<Arc<LogCore>>, mut writer: Box<Writer>) {
        if catch_unwind(AssertUnwindSafe(|| round::run(self, &cores, &mut writer))).is_err() {
            cores.iter().for_each(|core| core.poison("a flush round panicked"));
            writer.reset();
        }
        self.run_queue.lock().writers.push(writer);
        cores.into_iter().for_each(|core| self.release(core));
    }

    /// Requeues a log at the back after one operation, for fairness. Wakes no thread, since the caller looks for
    /// work next.
    fn release(&self, core: Arc<LogCore>) {
        let next = core.lock().queue.reschedule();
        match next {
            Some(next) => self.run_queue.lock().push(core, next),
            None => self.end(),
        }
    }
}
