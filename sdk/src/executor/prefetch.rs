//! Adaptive prefetch: a worker leases as many extra jobs as its calls can finish in a short time.
//!
//! A single job costs a request and two log entries. Prefetched jobs share them. If no call takes the prefetched jobs,
//! they are returned as unstarted.

use std::{
    sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    time::Duration,
};

use antidote::Mutex;
use tokio::{
    runtime::Handle,
    time::{Instant, sleep},
};

use super::{Queue, QueueSettings, Stage};
use crate::worker::{Worker, slots::Slots};

/// How much run time to prefetch.
const PREFETCH_TIME: Duration = Duration::from_millis(20);
const PREFETCH_COUNT_MAX: usize = 1_000;
/// Limits the prefetched payloads, in bytes, assuming that they resemble recent ones.
const PREFETCH_SIZE_MAX: usize = 32 << 20;
/// Prefetched jobs are returned if no call starts for this long.
const IDLE_TIMEOUT: Duration = Duration::from_millis(25);
/// The same while a slot waits for a job: a slow commit is no reason to lease fewer jobs per commit.
const AWAITED_TIMEOUT: Duration = Duration::from_millis(250);

#[derive(Clone, Copy, PartialEq)]
enum Mode {
    Off,
    /// The next batch is leased while the calls run and their results are written.
    NextBatch(usize),
    Adaptive,
}

/// Adjusts a worker's slot count to the run time of its calls.
pub(super) struct Prefetch {
    mode: Mode,
    slots: Mutex<Slots>,
    /// The number of jobs that run at once.
    job_count: usize,
    /// The moving average of a call's run time, in microseconds. It shows quickly that the calls have slowed down.
    call_us: AtomicU64,
    /// The same in nanoseconds, over about as many jobs as are prefetched. It sets their number, which would otherwise
    /// collapse whenever one short job waits milliseconds for an interpreter lock.
    steady_ns: AtomicU64,
    /// The largest recent payload in bytes. It decays with each smaller one.
    payload_size: AtomicUsize,
    taken_count: AtomicU64,
    is_watched: AtomicBool,
    runtime: Handle,
}

impl Prefetch {
    pub(super) fn new(settings: &QueueSettings, worker: &Worker) -> Self {
        // A crash could cost prefetched jobs their only attempt.
        let may_prefetch = settings.prefetches && !settings.in_turns && !worker.runs_at_most_once();
        let mode = match settings.batch_size {
            _ if !may_prefetch => Mode::Off,
            1 => Mode::Adaptive,
            size => Mode::NextBatch(size),
        };
        let prefetch = Self {
            mode,
            slots: Mutex::new(worker.slots().clone()),
            job_count: worker.slots().count(),
            call_us: AtomicU64::new(PREFETCH_TIME.as_micros() as u64),
            steady_ns: AtomicU64::new(PREFETCH_TIME.as_nanos() as u64),
            payload_size: 0.into(),
            taken_count: 0.into(),
            is_watched: false.into(),
            runtime: Handle::current(),
        };
        prefetch.attach(worker);
        prefetch
    }

    /// Takes over the slots of a new worker.
    pub(super) fn attach(&self, worker: &Worker) {
        *self.slots.lock() = worker.slots().clone();
        if let Mode::NextBatch(size) = self.mode {
            self.set_depth(size);
        }
    }

    /// Records that a call took a job with a payload of `size` bytes.
    pub(super) fn took(&self, size: usize) {
        let before = self.payload_size.load(Ordering::Relaxed);
        self.payload_size.store(size.max(before - before / 64), Ordering::Relaxed);
        self.taken_count.fetch_add(1, Ordering::Relaxed);
    }

    /// How many jobs the worker holds beyond those that run.
    pub(super) fn depth(&self) -> usize {
        self.slots.lock().count().saturating_sub(self.job_count)
    }

    /// It has no effect on a queue with limits or fairness.
    fn set_depth(&self, depth: usize) {
        self.slots.lock().set(self.job_count + depth);
    }

    fn wanted_depth(&self) -> usize {
        let time = PREFETCH_TIME.as_nanos() as u64 * self.job_count as u64;
        let by_time = (time / self.steady_ns.load(Ordering::Relaxed).max(1)) as usize;
        let by_size = PREFETCH_SIZE_MAX / self.payload_size.load(Ordering::Relaxed).max(1);
        by_time.saturating_sub(self.job_count).min(by_size).min(PREFETCH_COUNT_MAX)
    }

    /// Records a call's run time, and adjusts the number of slots.
    pub(super) fn ended(&self, queue: &Queue, time: Duration) {
        if self.mode != Mode::Adaptive {
            return;
        }
        let before = self.call_us.load(Ordering::Relaxed);
        let time_us = time.min(Duration::from_secs(1)).as_micros() as u64;
        // Concurrent updates may overwrite each other, which is harmless.
        self.call_us.store((before * 7 + time_us) / 8, Ordering::Relaxed);
        let weight = (self.wanted_depth() as u64).max(8);
        let steady_ns = self.steady_ns.load(Ordering::Relaxed);
        self.steady_ns.store((steady_ns * (weight - 1) + time_us * 1_000) / weight, Ordering::Relaxed);
        self.set_depth(self.wanted_depth());
        if self.depth() > 0 && !self.is_watched.swap(true, Ordering::AcqRel) {
            self.runtime.spawn(watch(queue.clone()));
        }
    }
}

/// Returns prefetched jobs when the calls stall or slow down. Runs until the extra slots are gone or the queue stops.
async fn watch(queue: Queue) {
    let prefetch = &queue.0.prefetch;
    let mut taken_count = prefetch.taken_count.load(Ordering::Relaxed);
    let mut taken_at = Instant::now();
    while queue.stage() == Stage::Running {
        sleep(IDLE_TIMEOUT).await;
        let before = std::mem::replace(&mut taken_count, prefetch.taken_count.load(Ordering::Relaxed));
        if before != taken_count {
            taken_at = Instant::now();
        }
        // It is locked while a slot waits for a job.
        let mut intake = queue.0.intake.try_lock().ok();
        let is_active = before != taken_count || (taken_at.elapsed() < AWAITED_TIMEOUT && intake.is_none());
        if is_active && prefetch.call_us.load(Ordering::Relaxed) <= PREFETCH_TIME.as_micros() as u64 {
            continue;
        }
        prefetch.call_us.store(PREFETCH_TIME.as_micros() as u64, Ordering::Relaxed);
        prefetch.steady_ns.store(PREFETCH_TIME.as_nanos() as u64, Ordering::Relaxed);
        prefetch.set_depth(0);
        if let Some(worker) = intake.as_mut().and_then(|intake| intake.worker.as_mut()) {
            worker.put_back_unseen();
        }
        // Cleared before the check, so that slots added after it get a new watcher.
        prefetch.is_watched.store(false, Ordering::SeqCst);
        if prefetch.depth() == 0 || prefetch.is_watched.swap(true, Ordering::SeqCst) {
            return;
        }
    }
}
