//! The jobs of one partition whose results a client awaits, and which results to fetch next. No I/O.
//!
//! While few jobs are awaited, each is listed in a long poll. A new waiter gets a poll of its own, and pending polls
//! go on. When a poll times out, the next one lists all jobs, so that slow jobs end up sharing one poll.
//!
//! With many jobs, one unfiltered poll follows the tail of the log:
//!
//! ```text
//!   results log   ────────┬────────────────┬──────────────┬──►
//!                       start of         cursor          end
//!                       a new job
//!                         └── catch-up ────┴──── tail ────┘
//! ```
//!
//! A new job is then listed only until catch-up fetches have searched up to the cursor for it. So the work per job
//! depends neither on the number of waiters nor on the length of the log.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    task::{Poll, Waker},
    time::Duration,
};

use arqon_proto::wire;
use slab::Slab;

use crate::{error::Error, event::Event, limits};

/// The longest wait of a poll in ms, by the number of fetches that are already pending. A poll cannot be cancelled, so
/// their number is limited, and the last ones are short: a new waiter may have to wait for one of them to end.
const WAITS_MS_MAX: [u64; 6] = [10_000, 1_000, 250, 100, 25, 5];
/// The wait of a poll for new jobs. It doubles with each timeout.
const WAIT_FIRST: Duration = Duration::from_secs(1);
/// The memory of more slots is freed when the last waiter leaves.
const SLOT_COUNT_KEPT: usize = 4_096;

/// A job's original offset, and a number that tells apart the waiters of one offset.
type Key = (u64, u64);

/// Identifies a waiter until its reply is taken or it is removed.
#[derive(Clone, Copy)]
pub(super) struct Ticket {
    key: Key,
    slot: usize,
}

enum Slot {
    Waiting(Option<Waker>),
    Found(Box<Event>),
    Failed(Arc<Error>),
}

/// One slot for each ticket, so that a wait allocates nothing.
#[derive(Default)]
struct Replies {
    slots: Slab<Slot>,
    /// The tasks whose slots have been filled.
    wakers: Vec<Waker>,
}

impl Replies {
    fn fill(&mut self, slot: usize, reply: Slot) {
        if let Slot::Waiting(Some(waker)) = std::mem::replace(&mut self.slots[slot], reply) {
            self.wakers.push(waker);
        }
    }

    fn free(&mut self, slot: usize) -> Slot {
        let freed = self.slots.remove(slot);
        if self.slots.is_empty() && self.slots.capacity() > SLOT_COUNT_KEPT {
            self.slots = Slab::new();
        }
        freed
    }
}

#[derive(Default)]
pub(super) struct Waiters {
    all: BTreeMap<Key, Waiter>,
    replies: Replies,
    /// The waiters with [`Coverage::None`].
    uncovered: BTreeSet<Key>,
    /// Whether the tail is read unfiltered. Only that read then moves the cursor.
    follows_tail: bool,
    cursor: u64,
    /// The fetches in flight, by number.
    pending: Vec<(u64, Kind)>,
    /// The wait of a poll that has just ended without a result for its waiters.
    timed_out: Option<Duration>,
    /// Numbers both waiters and rounds.
    next_number: u64,
}

struct Waiter {
    /// The topic of its job.
    jobs: Arc<wire::TopicDescription>,
    slot: usize,
    /// Its result is not before this offset.
    from: u64,
    coverage: Coverage,
}

/// Which fetch will find a waiter's result.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Coverage {
    None,
    /// The round with this number.
    Round(u64),
    /// That of the tail: the result is not before the cursor.
    Tail,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Poll,
    Tail,
    CatchUp,
}

/// One fetch. It must be passed to [`Waiters::finish_round`], even if it fails.
pub(super) struct Round {
    pub from: u64,
    pub wait: Duration,
    number: u64,
    kind: Kind,
    listed: Vec<Key>,
    /// The cursor when it began.
    cursor: u64,
}

impl Round {
    /// The job filter, sorted. Empty: all results.
    pub(super) fn jobs(&self) -> Vec<u64> {
        let mut jobs: Vec<u64> = self.listed.iter().map(|(offset, _)| *offset).collect();
        jobs.dedup();
        jobs
    }
}

impl Waiter {
    fn searched_to(&self, cursor: u64) -> u64 {
        if self.coverage == Coverage::Tail { self.from.max(cursor) } else { self.from }
    }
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

impl Waiters {
    /// Adds a waiter for the job at `offset` of the topic `jobs`. Its result is not before the offset `from`.
    pub(super) fn add(&mut self, jobs: Arc<wire::TopicDescription>, offset: u64, from: u64) -> Ticket {
        let key = (offset, self.next_number);
        self.next_number += 1;
        if !self.follows_tail {
            self.cursor = self.cursor.max(from);
        }
        let slot = self.replies.slots.insert(Slot::Waiting(None));
        self.all.insert(key, Waiter { jobs, slot, from, coverage: Coverage::None });
        self.uncovered.insert(key);
        Ticket { key, slot }
    }

    /// Takes a waiter's reply, which ends its ticket, or registers `waker` for it.
    pub(super) fn poll(&mut self, ticket: Ticket, waker: &Waker) -> Poll<Result<Box<Event>, Error>> {
        if let Slot::Waiting(known) = &mut self.replies.slots[ticket.slot] {
            known.get_or_insert_with(|| waker.clone()).clone_from(waker);
            return Poll::Pending;
        }
        match self.replies.free(ticket.slot) {
            Slot::Found(result) => Poll::Ready(Ok(result)),
            Slot::Failed(error) => Poll::Ready(Err(Arc::unwrap_or_clone(error))),
            Slot::Waiting(_) => unreachable!("the slot was filled"),
        }
    }

    /// The tasks that have got replies. The caller wakes them once it has released its lock.
    pub(super) fn take_wakers(&mut self) -> Vec<Waker> {
        std::mem::take(&mut self.replies.wakers)
    }

    /// Ends a ticket without taking its reply.
    pub(super) fn remove(&mut self, ticket: Ticket) {
        self.all.remove(&ticket.key);
        self.uncovered.remove(&ticket.key);
        self.replies.free(ticket.slot);
    }

    /// The offset up to which results were searched for a waiter; `None` once it has its result.
    pub(super) fn searched_to(&self, ticket: Ticket) -> Option<u64> {
        self.all.get(&ticket.key).map(|waiter| waiter.searched_to(self.cursor))
    }

    /// Whether a job with this original offset is awaited.
    pub(super) fn awaits(&self, job: u64) -> bool {
        self.all.range((job, 0)..).next().is_some_and(|((offset, _), _)| *offset == job)
    }

    /// Whether some waiter still needs a fetch to be started.
    pub(super) fn has_uncovered(&self) -> bool {
        !self.uncovered.is_empty()
    }

    fn is_pending(&self, kind: Kind) -> bool {
        self.pending.iter().any(|(_, pending)| *pending == kind)
    }

    /// A fetch to start now. If there is none and none is pending, no waiter is left.
    pub(super) fn next_round(&mut self) -> Option<Round> {
        let wait_max = Duration::from_millis(*WAITS_MS_MAX.get(self.pending.len())?);
        let timed_out = self.timed_out.take();
        let wait = (timed_out.unwrap_or_default() * 2).max(WAIT_FIRST).min(wait_max);
        if self.is_pending(Kind::Tail) {
            return if self.is_pending(Kind::CatchUp) { None } else { self.list(Kind::CatchUp, Duration::ZERO) };
        }
        if self.all.len() > limits::FILTERED_JOB_COUNT_MAX {
            self.follows_tail = true;
            return Some(self.begin(Kind::Tail, wait));
        }
        if std::mem::take(&mut self.follows_tail) || timed_out.is_some() {
            for waiter in self.all.values_mut() {
                waiter.from = waiter.searched_to(self.cursor);
                waiter.coverage = Coverage::None;
            }
            self.uncovered = self.all.keys().copied().collect();
        }
        self.list(Kind::Poll, wait)
    }

    fn begin(&mut self, kind: Kind, wait: Duration) -> Round {
        let number = self.next_number;
        self.next_number += 1;
        self.pending.push((number, kind));
        Round { from: self.cursor, wait, number, kind, listed: Vec::new(), cursor: self.cursor }
    }

    /// Begins a round for the uncovered waiters, if there are any.
    fn list(&mut self, kind: Kind, wait: Duration) -> Option<Round> {
        if self.uncovered.is_empty() {
            return None;
        }
        let mut round = Round { from: u64::MAX, ..self.begin(kind, wait) };
        while round.listed.len() < limits::FILTERED_JOB_COUNT_MAX
            && let Some(key) = self.uncovered.pop_first()
        {
            let waiter = self.all.get_mut(&key).expect("a waiter leaves both collections together");
            waiter.coverage = Coverage::Round(round.number);
            round.from = round.from.min(waiter.from);
            round.listed.push(key);
        }
        Some(round)
    }

    /// Delivers the `results` of `round`, which has searched up to the offset `next`. Returns how many were awaited.
    ///
    /// `results` must include those of every waiter that an earlier call of [`Self::next_round`] has seen.
    pub(super) fn finish_round(
        &mut self,
        round: &Round,
        results: impl IntoIterator<Item = Box<Event>>,
        next: u64,
    ) -> usize {
        self.pending.retain(|(number, _)| *number != round.number);
        let count = results.into_iter().map(|result| self.deliver(result)).filter(|was_awaited| *was_awaited).count();
        if round.kind == Kind::Tail || !self.follows_tail {
            self.cursor = self.cursor.max(next);
        }
        let mut needs_successor = round.kind == Kind::Tail;
        for key in &round.listed {
            let Some(waiter) = self.all.get_mut(key) else { continue };
            waiter.from = waiter.from.max(next);
            if waiter.coverage != Coverage::Round(round.number) {
                continue;
            }
            // Since this round began, the tail has been searched for the waiter too.
            if round.kind == Kind::CatchUp && waiter.from >= round.cursor {
                waiter.coverage = Coverage::Tail;
            } else {
                waiter.coverage = Coverage::None;
                self.uncovered.insert(*key);
                needs_successor = true;
            }
        }
        if needs_successor && count == 0 {
            self.timed_out = Some(round.wait);
        }
        count
    }

    fn deliver(&mut self, result: Box<Event>) -> bool {
        let Some(offset) = job_of(&result) else { return false };
        let keys = (offset, 0)..=(offset, u64::MAX);
        let mut last = None;
        for (key, waiter) in self.all.extract_if(keys, |_, waiter| is_result_of(&result, &waiter.jobs, offset)) {
            if waiter.coverage == Coverage::None {
                self.uncovered.remove(&key);
            }
            if let Some(slot) = last.replace(waiter.slot) {
                self.replies.fill(slot, Slot::Found(result.clone()));
            }
        }
        let Some(last) = last else { return false };
        self.replies.fill(last, Slot::Found(result));
        true
    }

    /// Gives up on the results before `log_start`, which retention has deleted.
    pub(super) fn skip_to(&mut self, log_start: u64) {
        self.cursor = self.cursor.max(log_start);
        self.all.values_mut().for_each(|waiter| waiter.from = log_start.max(waiter.from));
    }

    /// Fails all waiters.
    pub(super) fn fail(&mut self, error: Error) {
        let error = Arc::new(error);
        self.uncovered.clear();
        for waiter in std::mem::take(&mut self.all).into_values() {
            self.replies.fill(waiter.slot, Slot::Failed(error.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};

    use super::*;

    const TOPIC: &str = "a.jobs";
    /// Results that one fetch scans.
    const FETCH_COUNT: usize = 700;

    fn wait(waiters: &mut Waiters, job: u64, from: u64) -> Ticket {
        waiters.add(Arc::new(wire::TopicDescription { topic: TOPIC.into(), ..Default::default() }), job, from)
    }

    /// The offset of a waiter's result, if it has one.
    fn result(waiters: &mut Waiters, ticket: Ticket) -> Option<u64> {
        let Poll::Ready(reply) = waiters.poll(ticket, Waker::noop()) else { return None };
        Some(reply.unwrap().offset)
    }

    /// Serves a round from `log`, which lists the job of each result. Returns the number of results sent.
    fn serve(waiters: &mut Waiters, round: &Round, log: &[u64]) -> usize {
        let jobs = round.jobs();
        let is_listed = |job: &u64| jobs.is_empty() || jobs.binary_search(job).is_ok();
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
        waiters.finish_round(round, results.into_iter().map(Box::new), next as u64);
        count
    }

    fn rounds(waiters: &mut Waiters) -> Vec<Round> {
        std::iter::from_fn(|| waiters.next_round()).collect()
    }

    #[test]
    fn a_result_costs_one_fetch_that_starts_at_once_beside_an_open_wait() {
        let mut waiters = Waiters::default();
        let mut log = Vec::new();
        let _open = wait(&mut waiters, 0, 0);
        assert_eq!(rounds(&mut waiters).len(), 1);
        for job in 1..100 {
            let ticket = wait(&mut waiters, job, 0);
            let round = waiters.next_round().unwrap();
            assert_eq!((round.jobs(), round.wait), (vec![job], WAIT_FIRST));
            log.push(job);
            serve(&mut waiters, &round, &log);
            assert_eq!(result(&mut waiters, ticket), Some(job - 1));
            assert!(waiters.next_round().is_none());
        }
    }

    #[test]
    fn pending_polls_are_bounded_and_slow_jobs_come_to_share_one() {
        let mut waiters = Waiters::default();
        let mut tickets = Vec::new();
        let mut pending: Vec<(Duration, Round)> = Vec::new();
        for now_ms in 0..30_000 {
            let now = Duration::from_millis(now_ms);
            if now_ms < 400 {
                tickets.push(wait(&mut waiters, now_ms, 0));
            }
            for (_, round) in pending.extract_if(.., |(deadline, _)| *deadline <= now) {
                serve(&mut waiters, &round, &[]);
            }
            pending.extend(rounds(&mut waiters).into_iter().map(|round| (now + round.wait, round)));
            assert!(pending.len() <= WAITS_MS_MAX.len());
            assert!(waiters.uncovered.iter().all(|(added_ms, _)| now_ms - added_ms < 5));
        }
        let left: Vec<_> = pending.iter().map(|(_, round)| (round.jobs().len(), round.wait.as_secs())).collect();
        assert_eq!(left, [(400, 10)]);
    }

    #[test]
    fn every_waiter_gets_its_result_whenever_it_is_added() {
        for seed in 0..20 {
            let mut random = StdRng::seed_from_u64(seed);
            let mut order: Vec<u64> = (0..4_000).collect();
            let mut results = order.clone();
            order.chunks_mut(random.random_range(1..4_000)).for_each(|part| part.shuffle(&mut random));
            results.chunks_mut(random.random_range(1..4_000)).for_each(|part| part.shuffle(&mut random));
            let mut waiters = Waiters::default();
            let mut tickets = Vec::new();
            let mut written = 0;
            let add_max = random.random_range(50..900);
            let write_max = random.random_range(50..900);
            let mut pending: Vec<(Round, usize)> = Vec::new();
            for round_count in 0.. {
                assert!(round_count < 1_000, "seed {seed}: the search makes no progress");
                pending.extend(rounds(&mut waiters).into_iter().map(|round| (round, written)));
                if pending.is_empty() && tickets.len() == order.len() {
                    break;
                }
                // Jobs are added and finish while the fetch is in flight.
                for job in order.iter().skip(tickets.len()).take(random.random_range(0..add_max)) {
                    let at = results.iter().position(|other| other == job).unwrap();
                    let from = random.random_range(0..=at.min(written)) as u64;
                    tickets.push((at as u64, wait(&mut waiters, *job, from)));
                }
                written = (written + random.random_range(0..write_max)).min(results.len());
                // Responses arrive in any order, and some fetches fail.
                pending.shuffle(&mut random);
                if let Some((round, written_before)) = pending.pop() {
                    if random.random_range(0..10) == 0 {
                        waiters.finish_round(&round, Vec::new(), round.from);
                    } else {
                        serve(&mut waiters, &round, &results[..random.random_range(written_before..=written)]);
                    }
                }
            }
            for (at, ticket) in tickets {
                assert_eq!(result(&mut waiters, ticket), Some(at), "seed {seed}");
            }
        }
    }

    #[test]
    fn new_waiters_do_not_make_the_client_read_old_results_again() {
        let mut waiters = Waiters::default();
        let mut log = Vec::new();
        let mut sent_count = 0;
        // One job never finishes, and every search starts at offset 0.
        let mut tickets: Vec<_> = (0..2_000).map(|job| wait(&mut waiters, job, 0)).collect();
        for step in 0..200 {
            tickets.extend((0..100).map(|job| wait(&mut waiters, 2_000 + step * 100 + job, 0)));
            log.extend((1..=100).map(|job| step * 100 + job));
            for round in rounds(&mut waiters) {
                sent_count += serve(&mut waiters, &round, &log);
            }
        }
        assert!(result(&mut waiters, tickets[19_000]).is_some());
        assert!(sent_count <= 2 * log.len(), "{sent_count} results were sent for {}", log.len());
    }
}
