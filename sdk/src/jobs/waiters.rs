//! The jobs of one partition whose results a client awaits, and which results to fetch next. No I/O.
//!
//! ```text
//!   results log   ────────┬────────────────┬──────────────┬──►
//!                       start of         cursor          end
//!                       a new job
//!                         └── catch-up ────┴──── tail ────┘
//! ```
//!
//! No awaited job has a result before the cursor, except jobs that are *behind*: they were added later, and the results
//! from their own start on are still to be searched. While few jobs are awaited, one fetch lists them all. With more,
//! unfiltered fetches of the tail alternate with catch-up fetches for some of the jobs that are behind. So the work per
//! job depends neither on the number of waiters nor on the length of the log.

use std::{collections::BTreeMap, sync::Arc};

use arqon_proto::wire;
use bytes::Bytes;
use tokio::sync::oneshot;

use crate::{error::Error, event::Event, limits};

/// A job's original offset, and a number that tells apart the waiters of one offset.
pub(super) type Key = (u64, u64);
pub(super) type Reply = oneshot::Sender<Result<Box<Event>, Error>>;

#[derive(Default)]
pub(super) struct Waiters {
    /// Each with the topic of its job.
    all: BTreeMap<Key, (Arc<wire::TopicDescription>, Reply)>,
    /// The waiters that are behind, each with the offset up to which results were searched for it.
    behind: BTreeMap<Key, u64>,
    cursor: u64,
    next_number: u64,
    was_catch_up: bool,
}

/// One fetch.
pub(super) struct Round {
    pub from: u64,
    /// The waiters that are behind and whose results it searches.
    behind: Vec<Key>,
    /// The job filter, sorted. Empty: all results.
    pub jobs: Vec<u64>,
    /// Whether it also searches for all waiters that are not behind.
    moves_cursor: bool,
    /// Whether it searches for every waiter, so that it may be a long poll.
    pub is_complete: bool,
    /// Waiters from this number on were added after it began.
    next_number: u64,
}

/// The original offset of a result's job; `None` for the result of a replay.
pub(super) fn job_of(result: &Event) -> Option<u64> {
    let cause = result.cause.as_ref().filter(|cause| cause.replay_id.is_empty())?;
    Some(cause.first_offset.unwrap_or(cause.offset))
}

/// Whether `result` belongs to that job. Results outlive their queue, and a re-created queue reuses offsets.
pub(super) fn is_result_of(result: &Event, jobs: &wire::TopicDescription, offset: u64) -> bool {
    job_of(result) == Some(offset)
        && result.cause.as_ref().is_some_and(|cause| jobs.is_named_by(&cause.topic, &cause.topic_id))
}

/// Copies a result out of the receive buffer, which a caller who keeps the result would otherwise keep too.
pub(super) fn detached(result: Event) -> Box<Event> {
    let (payload, key) = (Bytes::copy_from_slice(&result.payload), Bytes::copy_from_slice(&result.key));
    Box::new(Event { payload, key, ..result })
}

impl Waiters {
    /// Adds a waiter for the job at `offset` of the topic `jobs`. Its result is not before the offset `from`.
    pub(super) fn add(&mut self, jobs: Arc<wire::TopicDescription>, offset: u64, from: u64, reply: Reply) -> Key {
        let key = (offset, self.next_number);
        self.next_number += 1;
        if self.all.is_empty() {
            self.cursor = self.cursor.max(from);
        }
        self.all.insert(key, (jobs, reply));
        self.behind.insert(key, from);
        key
    }

    pub(super) fn remove(&mut self, key: Key) {
        self.all.remove(&key);
        self.behind.remove(&key);
    }

    /// The offset up to which results were searched for a waiter; `None` once it has its result.
    pub(super) fn searched_to(&self, key: Key) -> Option<u64> {
        self.all.contains_key(&key).then(|| self.behind.get(&key).copied().unwrap_or(self.cursor))
    }

    /// Whether a job with this original offset is awaited.
    pub(super) fn awaits(&self, job: u64) -> bool {
        self.all.range((job, 0)..).next().is_some_and(|((offset, _), _)| *offset == job)
    }

    /// Whether a waiter was added after `round` began.
    pub(super) fn has_grown_since(&self, round: &Round) -> bool {
        self.next_number > round.next_number
    }

    /// The next fetch; `None` if no waiter is left.
    pub(super) fn next_round(&mut self) -> Option<Round> {
        let lists_all = self.all.len() <= limits::FILTERED_JOB_COUNT_MAX;
        self.was_catch_up = !lists_all && !self.was_catch_up && !self.behind.is_empty();
        let count = if lists_all || self.was_catch_up { limits::FILTERED_JOB_COUNT_MAX } else { 0 };
        let behind = self.behind.iter().take(count);
        let moves_cursor = !self.was_catch_up;
        let needs_cursor = moves_cursor && (!lists_all || self.all.len() > self.behind.len());
        let from = behind.clone().map(|(_, from)| *from).chain(needs_cursor.then_some(self.cursor)).min()?;
        let behind: Vec<Key> = behind.map(|(key, _)| *key).collect();
        let mut jobs: Vec<u64> = match lists_all {
            true => self.all.keys().map(|(offset, _)| *offset).collect(),
            false => behind.iter().map(|(offset, _)| *offset).collect(),
        };
        jobs.dedup();
        let is_complete = moves_cursor && behind.len() == self.behind.len();
        Some(Round { from, behind, jobs, moves_cursor, is_complete, next_number: self.next_number })
    }

    /// Delivers the `results` of `round`, which has searched up to the offset `next`. Returns how many were awaited.
    pub(super) fn finish_round(&mut self, round: &Round, results: Vec<Event>, next: u64) -> usize {
        let count = results.into_iter().map(|result| self.deliver(result)).filter(|was_awaited| *was_awaited).count();
        if round.moves_cursor {
            self.cursor = self.cursor.max(next);
        }
        for key in &round.behind {
            match self.behind.get_mut(key) {
                Some(from) if next.max(*from) < self.cursor => *from = next.max(*from),
                _ => drop(self.behind.remove(key)),
            }
        }
        count
    }

    fn deliver(&mut self, result: Event) -> bool {
        let Some(offset) = job_of(&result) else { return false };
        let keys = (offset, 0)..=(offset, u64::MAX);
        let answered = self.all.extract_if(keys, |_, (jobs, _)| is_result_of(&result, jobs, offset));
        let mut replies: Vec<Reply> = answered
            .map(|(key, (_, reply))| {
                self.behind.remove(&key);
                reply
            })
            .collect();
        let Some(last) = replies.pop() else { return false };
        let result = detached(result);
        // A waiter may be in the middle of being dropped.
        replies.into_iter().for_each(|reply| drop(reply.send(Ok(result.clone()))));
        drop(last.send(Ok(result)));
        true
    }

    /// Gives up on the results before `log_start`, which retention has deleted.
    pub(super) fn skip_to(&mut self, log_start: u64) {
        self.cursor = self.cursor.max(log_start);
        self.behind.values_mut().for_each(|from| *from = log_start.max(*from));
    }

    /// Fails all waiters.
    pub(super) fn fail(&mut self, error: &Error) {
        self.behind.clear();
        std::mem::take(&mut self.all).into_values().for_each(|(_, reply)| drop(reply.send(Err(error.clone()))));
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};

    use super::*;

    const TOPIC: &str = "a.jobs";
    /// Results that one fetch scans.
    const FETCH_COUNT: usize = 700;

    type Receiver = oneshot::Receiver<Result<Box<Event>, Error>>;

    fn wait(waiters: &mut Waiters, job: u64, from: u64) -> Receiver {
        let (reply, receiver) = oneshot::channel();
        waiters.add(Arc::new(wire::TopicDescription { topic: TOPIC.into(), ..Default::default() }), job, from, reply);
        receiver
    }

    /// Serves a round from `log`, which lists the job of each result. Returns the number of results sent.
    fn serve(waiters: &mut Waiters, round: &Round, log: &[u64]) -> usize {
        let is_listed = |job: &u64| round.jobs.is_empty() || round.jobs.binary_search(job).is_ok();
        // As with the server's index, the scan starts at the first result that is listed.
        let rest = log.iter().enumerate().skip(round.from as usize).skip_while(|(_, job)| !is_listed(job));
        let scanned: Vec<_> = rest.take(FETCH_COUNT).collect();
        let next = scanned.last().map_or(log.len(), |(offset, _)| offset + 1);
        let result = |(offset, job): (usize, &u64)| Event {
            offset: offset as u64,
            cause: Some(Box::new(wire::Cause { topic: TOPIC.into(), offset: *job, ..Default::default() })),
            ..Default::default()
        };
        let results: Vec<Event> = scanned.into_iter().filter(|(_, job)| is_listed(job)).map(result).collect();
        let count = results.len();
        waiters.finish_round(round, results, next as u64);
        count
    }

    #[test]
    fn every_waiter_gets_its_result_whenever_it_is_added() {
        for seed in 0..20 {
            let mut random = StdRng::seed_from_u64(seed);
            let mut order: Vec<u64> = (0..4_000).collect();
            let mut results = order.clone();
            order.chunks_mut(random.random_range(1..4_000)).for_each(|part| part.shuffle(&mut random));
            results.chunks_mut(random.random_range(1..4_000)).for_each(|part| part.shuffle(&mut random));
            let (mut waiters, mut receivers, mut written) = (Waiters::default(), Vec::new(), 0);
            let (add_max, write_max) = (random.random_range(50..900), random.random_range(50..900));
            for round_count in 0.. {
                assert!(round_count < 1_000, "seed {seed}: the search makes no progress");
                let round = waiters.next_round();
                if round.is_none() && receivers.len() == order.len() {
                    break;
                }
                // Jobs are added and finish while the fetch is in flight.
                for job in order.iter().skip(receivers.len()).take(random.random_range(0..add_max)) {
                    let at = results.iter().position(|other| other == job).unwrap();
                    let from = random.random_range(0..=at.min(written)) as u64;
                    receivers.push((at as u64, wait(&mut waiters, *job, from)));
                }
                written = (written + random.random_range(0..write_max)).min(results.len());
                if let Some(round) = round {
                    serve(&mut waiters, &round, &results[..written]);
                }
            }
            for (at, mut receiver) in receivers {
                assert_eq!(receiver.try_recv().unwrap().unwrap().offset, at, "seed {seed}");
            }
        }
    }

    #[test]
    fn new_waiters_do_not_make_the_client_read_old_results_again() {
        let (mut waiters, mut log, mut sent_count) = (Waiters::default(), Vec::new(), 0);
        // One job never finishes, and every search starts at offset 0.
        let mut receivers: Vec<_> = (0..2_000).map(|job| wait(&mut waiters, job, 0)).collect();
        for step in 0..200 {
            receivers.extend((0..100).map(|job| wait(&mut waiters, 2_000 + step * 100 + job, 0)));
            log.extend((1..=100).map(|job| step * 100 + job));
            let round = waiters.next_round().unwrap();
            sent_count += serve(&mut waiters, &round, &log);
        }
        assert!(receivers[19_000].try_recv().is_ok());
        assert!(sent_count <= 2 * log.len(), "{sent_count} results were sent for {}", log.len());
    }
}
