//! The jobs that a group can be granted next, in delivery order: redeliveries first, then undelivered jobs by priority.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use arqon_proto::wire::{QueueCommand, queue_command::Command};
use arqon_spine_core::state::{Jobs, Queue, iter_from};
use roaring::RoaringTreemap;

use super::job_batch::JobBatch;
use crate::queue::requests::Labels;

/// A job to be handed out.
#[derive(Clone, Copy)]
pub(crate) struct Candidate {
    pub offset: u64,
    /// Number of deliveries, including this one.
    pub attempt: u32,
    /// Number of started attempts, including this one.
    pub started: u32,
    /// It was held back for its key, and is now unblocked.
    pub is_unblocked: bool,
    /// Its latest attempt ended with the death of its worker.
    pub is_suspect: bool,
}

impl Candidate {
    pub(crate) fn first_attempt(offset: u64, is_unblocked: bool) -> Self {
        Self { offset, attempt: 1, started: 1, is_unblocked, is_suspect: false }
    }

    /// Whether the job was never delivered or held, so that the queue's state does not know it.
    pub(crate) fn is_fresh(self) -> bool {
        self.attempt == 1 && !self.is_unblocked
    }

    /// The next attempt of a pending job.
    pub(crate) fn retry(queue: &Queue, offset: u64) -> Option<Self> {
        let pending = queue.pending().get(&offset)?;
        let attempt = pending.attempt + 1;
        let started = pending.started() + 1;
        Some(Self { offset, attempt, started, is_unblocked: false, is_suspect: pending.history.crashes() > 0 })
    }
}

/// The queue that a grant is for.
#[derive(Clone, Copy)]
pub(crate) struct Target {
    /// 0 if queues have no ids.
    pub queue_id: u64,
    /// Start offset of the queue, if it does not exist yet.
    pub start: Option<u64>,
    pub floor: u64,
}

/// Whether the limit of its key lets a job be granted.
pub(crate) enum Admission {
    Now,
    /// It is no longer the first job, and will be offered again later.
    Skipped,
    /// Neither it nor any later job can be granted now.
    Stop,
}

/// Whether a job is for the worker that is being served.
#[derive(PartialEq, Eq)]
pub(crate) enum Route {
    Here,
    /// It is for another, and the selector has moved on.
    Elsewhere,
    /// It is for another, and must be held so that no later job of its key overtakes it.
    Hold,
    /// It is for another, and the selector cannot move on.
    Stop,
}

/// Offers jobs to a grant, in delivery order.
pub(crate) trait Selector {
    /// Whether the jobs depend on the worker, and may overtake undelivered ones.
    const ANY_ORDER: bool = false;
    /// Chooses for a worker with these labels from now on.
    fn set_worker(&mut self, _labels: &Labels) {}
    /// The next job. It stays the same until it is taken or skipped.
    fn first(&mut self) -> Option<Candidate>;
    /// Decides whether the first job, which is in `batch`, is for this worker. `is_ordered` says that later jobs of
    /// its key must wait for it, and that the queue's state does not know this yet.
    fn route_first(&mut self, _batch: &JobBatch, _is_ordered: bool) -> Route {
        Route::Here
    }
    /// Checks the first job, for which `key` returns the hash of its key.
    fn admit_first(&mut self, key: impl FnOnce() -> Option<u64>) -> Admission;
    fn take_first(&mut self);
    /// Like `take_first`, for a job that is not granted.
    fn skip_first(&mut self);
}

/// A group's jobs that are still available for this entry.
pub(crate) struct Candidates {
    pub target: Target,
    /// Jobs that were delivered or held back before.
    pub redeliveries: VecDeque<Candidate>,
    /// Ranges of jobs never delivered, in delivery order.
    pub fresh: VecDeque<(u64, u64)>,
    /// How many more first deliveries are allowed.
    pub free_count: usize,
    /// For a replay: the end offset of its loaded jobs.
    pub end: u64,
}

impl Selector for Candidates {
    /// Redeliveries come first.
    fn first(&mut self) -> Option<Candidate> {
        let fresh = |(offset, _): &(u64, u64)| Candidate::first_attempt(*offset, false);
        let fresh = self.fresh.front().filter(|_| self.free_count > 0).map(fresh);
        // A redelivered job is already outstanding, so it needs no free slot.
        self.redeliveries.front().copied().or(fresh)
    }

    fn admit_first(&mut self, _: impl FnOnce() -> Option<u64>) -> Admission {
        Admission::Now
    }

    fn take_first(&mut self) {
        if self.redeliveries.pop_front().is_none() {
            self.skip_first();
            self.free_count -= 1;
        }
    }

    fn skip_first(&mut self) {
        if self.redeliveries.pop_front().is_some() {
            return;
        }
        if let Some((first, end)) = self.fresh.front_mut() {
            *first += 1;
            if first == end {
                self.fresh.pop_front();
            }
        }
    }
}

/// Returns ranges of undelivered jobs in `from..end`, covering at least `wanted_count` jobs if available, and the
/// offset before which there is no undelivered default-priority job.
pub(crate) fn fresh(
    jobs: &Jobs,
    by_priority: &BTreeMap<i32, RoaringTreemap>,
    queue: Option<&Queue>,
    (from, end): (u64, u64),
    wanted_count: usize,
) -> (VecDeque<(u64, u64)>, u64) {
    let next = queue.map_or(from, |queue| queue.next().max(queue.floor()).max(from));
    let is_held = |offset: &u64| queue.is_some_and(|queue| queue.order().is_held(*offset));
    let mut left = wanted_count;
    let mut out = VecDeque::new();
    let take = |out: &mut VecDeque<(u64, u64)>, left: &mut usize, is_above_default: bool| {
        for (priority, offsets) in by_priority.iter().rev().filter(|(priority, _)| (**priority > 0) == is_above_default)
        {
            let first = queue.map_or(0, |queue| queue.next_of(*priority).max(queue.floor()));
            let waiting = iter_from(offsets, first).take_while(|offset| *offset < end);
            // A job cancelled while a group holds it stays in its priority queue.
            let waiting = waiting.filter(|offset| !is_held(offset) && !jobs.is_parked(*offset));
            for offset in waiting.take(*left) {
                out.push_back((offset, offset + 1));
                *left -= 1;
            }
        }
    };
    take(&mut out, &mut left, true);
    let mut first = None;
    // Default-priority jobs are all offsets from `next` to the end, except these.
    let held = queue.map(|queue| queue.order().held().each_within(next, end).map(|(offset, ())| offset));
    let mut others: Vec<Others<'_>> =
        by_priority.values().chain([jobs.parked()]).map(|set| boxed(iter_from(set, next))).collect();
    others.extend(held.map(boxed));
    let mut at = next;
    while at < end && left > 0 {
        let other = others.iter_mut().filter_map(|others| {
            while others.next_if(|other| *other < at).is_some() {}
            others.peek().copied()
        });
        let other = other.min().unwrap_or(end).min(end);
        if at < other {
            first.get_or_insert(at);
            out.push_back((at, other));
            left = left.saturating_sub((other - at) as usize);
        }
        at = other + 1;
    }
    take(&mut out, &mut left, false);
    (out, first.unwrap_or(at.min(end)))
}

/// Held-back jobs that are unblocked by the acks in `commands`, which refer to leases of `queue`. The same entry can
/// grant them, so an ordered job takes one commit instead of two.
pub(crate) fn freed(queue: &Queue, group: &str, commands: &[QueueCommand]) -> BTreeSet<u64> {
    if queue.order().held().is_empty() {
        return BTreeSet::new();
    }
    let own = commands.iter().filter(|command| command.group == group);
    let acknowledged = own.map_while(|command| match &command.command {
        Some(Command::Ack(ack)) => Some(&ack.ranges[..]),
        Some(Command::Renew(_)) => Some(&[]),
        // This command may end a lease, which would make its ack a no-op.
        _ => None,
    });
    let ranges = acknowledged.flatten();
    ranges.flat_map(|range| queue.order().unblocked_by(range.first, range.first + u64::from(range.count))).collect()
}

type Others<'a> = std::iter::Peekable<Box<dyn Iterator<Item = u64> + 'a>>;

fn boxed<'a>(offsets: impl Iterator<Item = u64> + 'a) -> Others<'a> {
    (Box::new(offsets) as Box<dyn Iterator<Item = u64>>).peekable()
}
