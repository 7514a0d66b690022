//! The long polls that wait at the end of a results partition, by job.
//!
//! One of the polls is the *scanner*: it reads each new batch, and wakes the polls that list one of the batch's jobs.
//! When the scanner's own request ends, the next poll takes over. So there is no task, and no work while no poll waits.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use antidote::Mutex;
use arqon_proto::{Batch, cause_offsets};
use tokio::sync::Notify;

#[derive(Default)]
pub(crate) struct ResultWaiters {
    state: Mutex<State>,
    /// Held by the scanner.
    scanning: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    /// By a job's original offset and the number of the poll. The scanner is not listed.
    by_job: BTreeMap<(u64, u64), Arc<Waiter>>,
    next_number: u64,
    /// A listed poll that has not been woken has no result between its own offset and this one.
    scanned_to: u64,
}

#[derive(Default)]
struct Waiter {
    /// Where the poll must go on reading.
    woken_at: OnceLock<u64>,
    woken: Notify,
}

impl Waiter {
    fn wake(&self, offset: u64) {
        if self.woken_at.set(offset).is_ok() {
            self.woken.notify_one();
        }
    }
}

/// A poll's entries in the map. Dropping it removes them, and advances the poll's offset.
struct Registration<'a> {
    waiters: &'a ResultWaiters,
    waiter: Arc<Waiter>,
    number: u64,
    jobs: &'a [u64],
    offset: &'a mut u64,
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let mut state = self.waiters.state.lock();
        for job in self.jobs {
            state.by_job.remove(&(*job, self.number));
        }
        *self.offset = self.waiter.woken_at.get().copied().unwrap_or(state.scanned_to).max(*self.offset);
    }
}

/// The duty to read new batches for all polls.
pub(crate) struct ScanPermit<'a> {
    waiters: &'a ResultWaiters,
    _scanning: tokio::sync::MutexGuard<'a, ()>,
}

impl ResultWaiters {
    /// Waits until the caller becomes the scanner, or must read from `offset` itself (`None`). `offset` must not be
    /// beyond the end of the log. It advances past the results of other jobs, even if the wait is cancelled.
    pub(crate) async fn wait(&self, jobs: &[u64], offset: &mut u64) -> Option<ScanPermit<'_>> {
        let registration = {
            let mut state = self.state.lock();
            if state.scanned_to > *offset {
                return None;
            }
            if state.by_job.is_empty()
                && let Ok(scanning) = self.scanning.try_lock()
            {
                state.scanned_to = *offset;
                return Some(ScanPermit { waiters: self, _scanning: scanning });
            }
            let waiter = Arc::new(Waiter::default());
            let number = state.next_number;
            state.next_number += 1;
            state.by_job.extend(jobs.iter().map(|job| ((*job, number), waiter.clone())));
            Registration { waiters: self, waiter, number, jobs, offset }
        };
        let scanning = tokio::select! {
            biased;
            () = registration.waiter.woken.notified() => return None,
            scanning = self.scanning.lock() => scanning,
        };
        // The previous scanner may have woken this poll just before it left.
        let is_woken = registration.waiter.woken_at.get().is_some();
        (!is_woken).then_some(ScanPermit { waiters: self, _scanning: scanning })
    }
}

impl ScanPermit<'_> {
    /// Where the scan goes on.
    pub(crate) fn offset(&self) -> u64 {
        self.waiters.state.lock().scanned_to
    }

    /// Wakes the polls that have a result in `batches`, which were read from [`Self::offset`].
    pub(crate) fn wake(&self, batches: &[Batch]) {
        let mut state = self.waiters.state.lock();
        for batch in batches {
            if !state.by_job.is_empty() {
                for job in cause_offsets(&batch.stamps) {
                    let waiters = state.by_job.range((job, 0)..=(job, u64::MAX));
                    waiters.for_each(|(_, waiter)| waiter.wake(batch.header.base_offset.0));
                }
            }
            state.scanned_to = batch.header.next_offset().0;
        }
    }

    /// Leaves the offsets before `end`, which the scanner could not read, to the polls themselves.
    pub(crate) fn wake_all(&self, end: u64) {
        let mut state = self.waiters.state.lock();
        state.by_job.values().for_each(|waiter| waiter.wake(state.scanned_to));
        state.scanned_to = end;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::{super::result_index::tests::log, *};

    fn scanner(waiters: &ResultWaiters) -> ScanPermit<'_> {
        waiters.wait(&[0], &mut 0).now_or_never().flatten().unwrap()
    }

    #[test]
    fn a_result_wakes_only_the_polls_that_list_its_job() {
        let waiters = ResultWaiters::default();
        let scanner = scanner(&waiters);
        let jobs: Vec<[u64; 1]> = (0..100).map(|poll| [poll % 50]).collect();
        let mut offsets = [0; 100];
        let mut polls: Vec<_> =
            jobs.iter().zip(&mut offsets).map(|(jobs, offset)| Box::pin(waiters.wait(jobs, offset))).collect();
        assert!(polls.iter_mut().all(|poll| poll.now_or_never().is_none()));
        scanner.wake(&log(&[vec![900], vec![901, 7], vec![7]]));
        let woken: Vec<usize> = (0..100).filter(|poll| polls[*poll].as_mut().now_or_never().is_some()).collect();
        assert_eq!(woken, [7, 57]);
        drop(polls);
        assert_eq!((offsets[7], offsets[8]), (1, 4), "at the first result, and past those of other jobs");
        assert!(waiters.state.lock().by_job.is_empty());
    }

    #[test]
    fn the_next_poll_goes_on_where_the_scanner_stopped() {
        let waiters = ResultWaiters::default();
        let first = scanner(&waiters);
        let mut offset = 0;
        let mut poll = Box::pin(waiters.wait(&[5], &mut offset));
        assert!(poll.as_mut().now_or_never().is_none());
        first.wake(&log(&[vec![0, 1]]));
        assert!(waiters.wait(&[1], &mut 0).now_or_never().unwrap().is_none(), "a late poll reads for itself");
        drop(first);
        assert_eq!(poll.now_or_never().flatten().unwrap().offset(), 2);
    }

    #[test]
    fn no_poll_skips_what_the_scanner_could_not_read() {
        let waiters = ResultWaiters::default();
        let scanner = scanner(&waiters);
        let mut offset = 0;
        let mut poll = Box::pin(waiters.wait(&[5], &mut offset));
        assert!(poll.as_mut().now_or_never().is_none());
        scanner.wake_all(9);
        assert!(poll.now_or_never().unwrap().is_none());
        assert_eq!(offset, 0);
    }
}
