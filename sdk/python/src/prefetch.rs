//! Adaptive prefetch: a worker leases as many extra jobs as its handlers can finish in a short time.
//!
//! A single job costs a request and two log entries. Prefetched jobs share them. If no handler takes the
//! prefetched jobs, they are returned as unstarted.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use arqon_sdk::Slots;
use tokio::time::{Instant, sleep};

use crate::{process::Process, worker::Shared};

/// How much handler time to prefetch.
const PREFETCH_TIME: Duration = Duration::from_millis(20);
const PREFETCH_COUNT_MAX: usize = 1_000;
/// Limits the prefetched payloads, in bytes, assuming that they resemble recent ones.
const PREFETCH_SIZE_MAX: usize = 32 << 20;
/// Prefetched jobs are returned if no handler takes a job for this long.
const IDLE_TIMEOUT: Duration = Duration::from_millis(25);
/// The same while a handler waits for a job: a slow commit is no reason to lease fewer jobs per commit.
const AWAITED_TIMEOUT: Duration = Duration::from_millis(250);

/// Adjusts a worker's slot count to the run time of its handlers.
pub struct Prefetch {
    slots: Slots,
    /// The number of concurrent handlers.
    handler_count: usize,
    /// The moving average of a handler's run time, in microseconds. It shows quickly that the handlers have slowed down.
    handler_us: AtomicU64,
    /// The same in nanoseconds, over about as many jobs as are prefetched. It sets their number, which would otherwise
    /// collapse whenever one short job waits milliseconds for the interpreter lock.
    steady_ns: AtomicU64,
    /// The largest recent payload in bytes. It decays with each smaller one.
    payload_size: AtomicUsize,
    taken_count: AtomicU64,
    is_watched: AtomicBool,
}

impl Prefetch {
    pub fn new(slots: Slots) -> Self {
        let handler_us = AtomicU64::new(PREFETCH_TIME.as_micros() as u64);
        let taken_count = AtomicU64::new(0);
        let is_watched = AtomicBool::new(false);
        let steady_ns = AtomicU64::new(PREFETCH_TIME.as_nanos() as u64);
        Self {
            handler_count: slots.count(),
            slots,
            handler_us,
            steady_ns,
            payload_size: 0.into(),
            taken_count,
            is_watched,
        }
    }

    pub fn handler_count(&self) -> usize {
        self.handler_count
    }

    /// Prefetches a fixed number of jobs, unless the queue has limits or is fair.
    pub fn set_count(&self, count: usize) {
        self.slots.set(self.handler_count + count);
    }

    /// Records that a handler took a job with a payload of `size` bytes.
    pub fn took(&self, size: usize) {
        let before = self.payload_size.load(Ordering::Relaxed);
        self.payload_size.store(size.max(before - before / 64), Ordering::Relaxed);
        self.taken_count.fetch_add(1, Ordering::Relaxed);
    }

    /// How many jobs the worker holds beyond one for each handler.
    pub fn depth(&self) -> usize {
        self.slots.count().saturating_sub(self.handler_count)
    }

    fn prefetch_count(&self) -> usize {
        let time = PREFETCH_TIME.as_nanos() as u64 * self.handler_count as u64;
        let by_time = (time / self.steady_ns.load(Ordering::Relaxed).max(1)) as usize;
        let by_size = PREFETCH_SIZE_MAX / self.payload_size.load(Ordering::Relaxed).max(1);
        by_time.saturating_sub(self.handler_count).min(by_size).min(PREFETCH_COUNT_MAX)
    }

    /// Records a handler's run time, and adjusts the number of slots.
    pub fn ended(&self, worker: &Arc<Shared>, time: Duration) {
        let before = self.handler_us.load(Ordering::Relaxed);
        let time_us = time.min(Duration::from_secs(1)).as_micros() as u64;
        // Concurrent updates may overwrite each other, which is harmless.
        self.handler_us.store((before * 7 + time_us) / 8, Ordering::Relaxed);
        let weight = (self.prefetch_count() as u64).max(8);
        let steady_ns = self.steady_ns.load(Ordering::Relaxed);
        self.steady_ns.store((steady_ns * (weight - 1) + time_us * 1_000) / weight, Ordering::Relaxed);
        let count = self.handler_count + self.prefetch_count();
        if count == self.handler_count && self.slots.count() == count {
            return;
        }
        self.slots.set(count);
        // The slots do not grow on a queue with limits or fairness.
        if self.slots.count() > self.handler_count && !self.is_watched.swap(true, Ordering::AcqRel) {
            Process::current().runtime.spawn(watch(worker.clone()));
        }
    }
}

/// Returns prefetched jobs when the handlers stall or slow down. Runs until the extra slots are gone or the worker is
/// closed.
async fn watch(worker: Arc<Shared>) {
    let prefetch = &worker.prefetch;
    let mut taken_count = prefetch.taken_count.load(Ordering::Relaxed);
    let mut taken_at = Instant::now();
    loop {
        sleep(IDLE_TIMEOUT).await;
        let before = std::mem::replace(&mut taken_count, prefetch.taken_count.load(Ordering::Relaxed));
        if before != taken_count {
            taken_at = Instant::now();
        }
        let is_active = before != taken_count || (taken_at.elapsed() < AWAITED_TIMEOUT && worker.is_awaited());
        if is_active && prefetch.handler_us.load(Ordering::Relaxed) <= PREFETCH_TIME.as_micros() as u64 {
            continue;
        }
        prefetch.handler_us.store(PREFETCH_TIME.as_micros() as u64, Ordering::Relaxed);
        prefetch.steady_ns.store(PREFETCH_TIME.as_nanos() as u64, Ordering::Relaxed);
        prefetch.slots.set(prefetch.handler_count);
        worker.put_back_unseen().await;
        // Cleared before the check, so that slots added after it get a new watcher.
        prefetch.is_watched.store(false, Ordering::SeqCst);
        let is_done = prefetch.slots.count() == prefetch.handler_count || worker.is_closed();
        if is_done || prefetch.is_watched.swap(true, Ordering::SeqCst) {
            return;
        }
    }
}
