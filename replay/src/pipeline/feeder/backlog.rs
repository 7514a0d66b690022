//! The jobs of a child replay in one partition, and what its leader has reported about them.

use std::collections::{BTreeMap, VecDeque};

use arqon_admin::Error;
use arqon_proto::wire;
use arqon_sdk::Event;
use prost::Message;
use tokio::sync::oneshot;

/// The jobs of one request, unless it has only one.
const REQUEST_SIZE_MAX: usize = 256 << 10;
/// A deposed leader may report an old floor for a while. If that lasts, the partition has lost entries.
const STALE_COUNT_MAX: usize = 60;

#[derive(Default)]
pub(super) struct Backlog {
    /// The offset of the first of `jobs`. Earlier ones are settled.
    floor: u64,
    jobs: VecDeque<wire::Event>,
    /// How many of `jobs` the leader has.
    sent_count: usize,
    stale_count: usize,
    /// By the offset of the job. A sender is dropped if the job gets no result.
    awaited: BTreeMap<u64, oneshot::Sender<Event>>,
    /// The next offset to read in the results partition.
    results_next: u64,
    /// A floor, and the offset before which all results of the jobs below it are.
    settled: Option<(u64, u64)>,
    /// Why the last request failed.
    pub(super) last_error: Option<Error>,
}

impl Backlog {
    pub(super) fn new(floor: u64, results_next: u64) -> Self {
        Self { floor, results_next, ..Self::default() }
    }

    pub(super) fn push(&mut self, job: wire::Event) -> oneshot::Receiver<Event> {
        let (sender, result) = oneshot::channel();
        self.awaited.insert(self.floor + self.jobs.len() as u64, sender);
        self.jobs.push_back(job);
        result
    }

    pub(super) fn awaits_results(&self) -> bool {
        !self.awaited.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty() && self.awaited.is_empty()
    }

    pub(super) fn has_unsent(&self) -> bool {
        self.sent_count < self.jobs.len()
    }

    /// The jobs for the next request, and the offset of the first.
    pub(super) fn unsent(&self, count_max: usize) -> (u64, Vec<wire::Event>) {
        let mut jobs = Vec::new();
        let mut size = 0;
        for job in self.jobs.range(self.sent_count..).take(count_max) {
            size += job.encoded_len();
            if size > REQUEST_SIZE_MAX && !jobs.is_empty() {
                break;
            }
            jobs.push(job.clone());
        }
        (self.floor + self.sent_count as u64, jobs)
    }

    /// # Errors
    /// The leader needs jobs that are not here, or has some that did not come from here.
    pub(super) fn on_window(&mut self, window: wire::FeedReplayResponse) -> Result<(), Error> {
        self.stale_count = if window.end < self.floor { self.stale_count + 1 } else { 0 };
        if self.stale_count > STALE_COUNT_MAX || window.end.max(window.floor) > self.floor + self.jobs.len() as u64 {
            return Err(Error::failed(
                "the queue's state no longer matches this client's, as after an unsafe recovery; continue with `arqon \
                 replay status NAME --wait`",
            ));
        }
        self.jobs.drain(..window.floor.saturating_sub(self.floor) as usize);
        self.floor = self.floor.max(window.floor);
        self.sent_count = window.end.saturating_sub(self.floor) as usize;
        Ok(())
    }

    /// `job` is `None` for the result of another replay.
    pub(super) fn on_result(&mut self, job: Option<u64>, result: Event) {
        self.results_next = result.offset + 1;
        if let Some(sender) = job.and_then(|job| self.awaited.remove(&job)) {
            // The caller may have stopped waiting.
            _ = sender.send(result);
        }
        self.end_jobs_without_results();
    }

    /// Whether a settled job has no result so far, and it is unknown how far to read for it.
    pub(super) fn needs_results_end(&self) -> bool {
        self.settled.is_none() && self.awaited.range(..self.floor).next().is_some()
    }

    /// `end` must have been requested after the last [`Self::on_window`].
    pub(super) fn on_results_end(&mut self, end: u64) {
        self.settled = Some((self.floor, end));
        self.end_jobs_without_results();
    }

    fn end_jobs_without_results(&mut self) {
        if let Some((floor, _)) = self.settled.take_if(|(_, end)| *end <= self.results_next) {
            self.awaited = self.awaited.split_off(&floor);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot::error::TryRecvError;

    use super::*;

    fn window(floor: u64, end: u64) -> wire::FeedReplayResponse {
        wire::FeedReplayResponse { floor, end }
    }

    #[test]
    fn a_new_leader_gets_the_unsettled_jobs_again() {
        let mut backlog = Backlog::new(100, 0);
        let jobs =
            [1, REQUEST_SIZE_MAX, 3].map(|size| wire::Event { payload: vec![0; size].into(), ..Default::default() });
        let _results = jobs.clone().map(|job| backlog.push(job));
        assert_eq!(backlog.unsent(9), (100, jobs[..1].to_vec()));
        backlog.on_window(window(101, 103)).unwrap();
        assert!(!backlog.has_unsent());
        // A deposed leader, and the new one.
        for floor in [100, 101] {
            backlog.on_window(window(floor, floor)).unwrap();
            assert_eq!(backlog.unsent(9), (101, jobs[1..2].to_vec()));
        }
        backlog.on_window(window(101, 104)).unwrap_err();
        (0..=STALE_COUNT_MAX).try_for_each(|_| backlog.on_window(window(100, 100))).unwrap_err();
    }

    #[test]
    fn a_settled_job_lacks_a_result_only_once_the_results_are_read() {
        let mut backlog = Backlog::new(100, 5);
        let [mut acknowledged, mut completed, mut later] = [(); 3].map(|()| backlog.push(wire::Event::default()));
        backlog.on_window(window(102, 103)).unwrap();
        assert!(backlog.needs_results_end());
        backlog.on_results_end(7);
        backlog.on_window(window(103, 103)).unwrap();
        backlog.on_result(None, Event { offset: 5, ..Default::default() });
        assert_eq!(acknowledged.try_recv(), Err(TryRecvError::Empty));
        backlog.on_result(Some(101), Event { offset: 6, ..Default::default() });
        assert_eq!(acknowledged.try_recv(), Err(TryRecvError::Closed));
        assert_eq!(completed.try_recv().unwrap().offset, 6);
        assert_eq!(later.try_recv(), Err(TryRecvError::Empty));
    }
}
