//! The queue leader's event loop: takes requests, builds one control entry from all pending work, proposes it and
//! handles its outcome.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use arqon_proto::{Batch, Offset, wire, wire::queue_command::Command};
use arqon_raft::{Applied, ProposeError};
use futures_util::{FutureExt, future::BoxFuture};
use prost::Message;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, timeout},
};

use super::{
    admin::AdminRequests,
    cancel::Cancelling,
    entry::{Entry, Flight, Part, Served, each, ranges_in, without},
    finalizer::Burials,
    grants::{self, Grants},
    notices::Notices,
    parked::ParkedSkipper,
    polling_groups::PollingGroups,
    receipts::{Handed, Returns},
    replays::Replaying,
    requests::{Request, leased},
    resent::Unheard,
    settle::Settlements,
    timers::{Clock, Timers},
    waiting::Lines,
};
use crate::{
    error::Error,
    partition::{
        Replica,
        error::{overloaded, unknown_outcome},
        term::Leading,
    },
    state::QueueOutcome,
};

/// Workers that may wait for jobs at once.
const WAITING_COUNT_MAX: usize = 10_000;
/// Extra time that a poll may wait if the in-flight entry kept it from checking the queue.
const POLL_GRACE: Duration = Duration::from_secs(1);
/// How long to wait for the outcome of the last entry after the term ends.
const LAST_PATIENCE: Duration = Duration::from_secs(1);
/// Delay after a control entry was rejected by backpressure.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Why [`QueueLeader::run`] returned.
pub(super) enum Exit {
    Closed,
    NotLeader,
    /// The outcome of the last entry is unknown.
    Unknown,
}

/// The queue leader's state for one term.
pub(super) struct QueueLeader<'a> {
    replica: &'a Arc<Replica>,
    leading: Leading,
    timers: Timers<'a>,
    lines: Lines,
    polling_groups: PollingGroups,
    settlements: Settlements<'a>,
    admin: AdminRequests<'a>,
    cancelling: Cancelling<'a>,
    notices: Notices,
    replaying: Replaying<'a>,
    parked: ParkedSkipper<'a>,
    burials: Burials,
    unheard: Unheard,
    returns: Returns,
    flight: Option<Flight>,
    /// Earliest time for the next entry after backpressure.
    retry_at: Option<Instant>,
    /// This partition's share of the gauge of leased jobs.
    leased_count: i64,
    /// Set when the node is shutting down: no more jobs are granted.
    is_withheld: bool,
    /// Callers waiting until no entry is in flight.
    until_quiet: Vec<oneshot::Sender<()>>,
}

// The event loop.
impl<'a> QueueLeader<'a> {
    pub(super) fn new(replica: &'a Arc<Replica>, leading: Leading) -> Self {
        Self {
            replica,
            leading,
            timers: Timers::new(replica),
            lines: Lines::default(),
            polling_groups: PollingGroups::default(),
            settlements: Settlements::new(replica),
            admin: AdminRequests::new(replica),
            cancelling: Cancelling::new(replica),
            notices: Notices::default(),
            replaying: Replaying::new(replica),
            parked: ParkedSkipper::new(replica),
            burials: Burials::default(),
            unheard: Unheard::default(),
            returns: Returns::default(),
            flight: None,
            retry_at: None,
            leased_count: 0,
            is_withheld: false,
            until_quiet: Vec::new(),
        }
    }

    pub(super) async fn run(
        &mut self,
        needs_barrier: bool,
        status: &mut watch::Receiver<arqon_raft::Status>,
        requests: &mut mpsc::Receiver<Request>,
    ) -> Exit {
        if needs_barrier && self.leading.see_past().await.is_err() {
            tokio::time::sleep(RETRY_PAUSE).await;
            return Exit::Unknown;
        }
        self.timers.start(Instant::now());
        self.count_leased();
        let mut readable = self.replica.group.readable();
        let mut replays = self.replica.replays.subscribe();
        loop {
            if self.leading.is_over() {
                self.hear_last().await;
                return Exit::NotLeader;
            }
            readable.borrow_and_update();
            replays.borrow_and_update();
            let now = Instant::now();
            self.timers.expire_delays(now);
            self.burials.start(self.replica, &self.timers, now);
            if self.flight.is_none() {
                if self.retry_at.is_none_or(|at| at <= now) {
                    self.build(now).await;
                }
                // Runs after the entry is built, so that a poll with no wait still checks the queue once.
                self.end_polls(now);
                if self.flight.is_none() {
                    self.until_quiet.drain(..).for_each(|waiting| _ = waiting.send(()));
                }
            } else if let Some(overdue) = now.checked_sub(POLL_GRACE) {
                self.end_polls(overdue);
            }
            let wake = self.next_wake(now);
            let is_idle = self.flight.is_none();
            tokio::select! {
                outcome = next(self.flight.as_mut().map(|flight| &mut flight.outcome)) => {
                    if let Some(end) = self.landed(outcome) {
                        return end;
                    }
                }
                request = requests.recv() => match request {
                    Some(request) => {
                        self.take(request);
                        while let Ok(more) = requests.try_recv() {
                            self.take(more);
                        }
                    }
                    None => return Exit::Closed,
                },
                results = next(self.burials.running.as_mut()) => {
                    self.cancelling.on_finalized(&results);
                    self.burials.ended(results);
                }
                Some(handed) = self.returns.came.recv() => self.timers.revoke_undelivered(&handed, Instant::now()),
                changed = status.changed() => {
                    if changed.is_err() {
                        return Exit::Closed;
                    }
                    status.borrow_and_update();
                }
                // New jobs matter only if workers are waiting and an entry can be built.
                _ = readable.changed(), if is_idle && self.lines.count() > 0 => {}
                _ = replays.changed(), if is_idle => {}
                () = self.replaying.read(), if is_idle => {}
                () = tokio::time::sleep_until(wake.unwrap_or(now)), if wake.is_some() => {}
            }
        }
    }

    /// The last entry may commit even though the term has ended. If so, this node still delivers its jobs.
    async fn hear_last(&mut self) {
        self.refuse_workers(&self.replica.not_leader());
        if let Some(flight) = &mut self.flight
            && let Ok(outcome) = timeout(LAST_PATIENCE, &mut flight.outcome).await
        {
            self.landed(outcome);
        }
    }

    fn refuse_workers(&mut self, cause: &Error) {
        self.lines.take_all().for_each(|waiting| waiting.refuse(cause.clone()));
    }

    pub(super) fn take(&mut self, request: Request) {
        match request {
            Request::Work { waiting, .. } if self.is_withheld => waiting.refuse(self.replica.is_stopping()),
            Request::Work { waiting, .. } if self.lines.count() >= WAITING_COUNT_MAX => {
                waiting.refuse(overloaded(format_args!("too many workers wait for {}", self.replica.name())));
            }
            Request::Work { group, mut waiting } => {
                self.unheard.add(&waiting.holder);
                if waiting.job_count_max == 0 {
                    waiting.give_none(self.replica);
                } else {
                    waiting.other_groups = self.polling_groups.record(self.replica, &group, &waiting);
                    self.lines.join(group, waiting);
                }
            }
            Request::Settle(settle) => {
                let in_flight = self.flight.as_ref().map(|flight| &flight.record);
                self.settlements.push(settle, in_flight, &self.leading, &mut self.timers);
            }
            Request::DeleteGroup(delete) => self.admin.push_delete(delete),
            Request::Pause(pause) => self.admin.push_pause(pause),
            Request::Cancel(cancel) => self.cancelling.push(cancel),
            Request::PollNotices(recipient, reply) => self.notices.poll(recipient, reply, Instant::now()),
            Request::ExpireOperator(gone) => self.timers.revoke_operator(&gone),
            Request::Disconnected(connection) => self.timers.revoke_connection(connection),
            Request::Withhold(reply) => {
                self.is_withheld = true;
                self.refuse_workers(&self.replica.is_stopping());
                while let Ok(handed) = self.returns.came.try_recv() {
                    self.timers.revoke_undelivered(&handed, Instant::now());
                }
                self.until_quiet.push(reply);
            }
        }
    }

    /// Responds to polls that have timed out.
    fn end_polls(&mut self, now: Instant) {
        for waiting in self.lines.leave_due(now) {
            waiting.give_none(self.replica);
        }
    }

    fn next_wake(&self, now: Instant) -> Option<Instant> {
        let dead_retry = self.burials.retry_at(now);
        if self.flight.is_some() {
            let overdue = self.lines.first_deadline().map(|at| at + POLL_GRACE);
            return [dead_retry, overdue].into_iter().flatten().min();
        }
        let retry = self.retry_at.filter(|at| *at > now);
        // Ignore timers during backpressure, since no entry can be proposed.
        let due = if retry.is_none() { self.timers.first_deadline() } else { None };
        let replay = if self.lines.count() > 0 { self.replaying.next_wake(now) } else { None };
        let pass = self.parked.next_wake(now);
        [dead_retry, retry, due, replay, pass, self.lines.first_deadline()].into_iter().flatten().min()
    }

    /// Leadership has ended: redirects all pending requests to the next leader.
    pub(super) fn give_up(&mut self) {
        self.set_leased_count(0);
        let error = self.replica.not_leader();
        for part in self.flight.take().into_iter().flat_map(|flight| flight.parts) {
            part.refuse(unknown_outcome("another leader took over"));
        }
        self.settlements.fail_all(&error);
        self.admin.fail_all(&error);
        self.cancelling.fail_all(&unknown_outcome("another leader took over"));
        self.refuse_workers(&error);
    }
}

// Building an entry.
impl QueueLeader<'_> {
    /// Collects all pending work, if any, into one entry and proposes it.
    async fn build(&mut self, now: Instant) {
        let mut entry = Entry::default();
        self.admin.add_deletes(&mut entry, &self.lines);
        if !entry.parts.is_empty() {
            // Other pending requests may concern the deleted groups, so they wait for the next entry.
            return self.fly(entry);
        }
        self.unheard.revoke_abandoned(self.replica, &mut self.lines, &mut self.timers, now);
        let mut at_hand = Vec::new();
        for offset in self.next_jobs() {
            at_hand.extend(grants::preload(self.replica, offset).await);
        }
        self.settlements.add_to(&mut entry, &mut self.timers, now);
        self.timers.add_expired(&mut entry, now);
        self.burials.add_to(&mut entry, &self.timers);
        self.admin.add_pauses(&mut entry);
        self.cancelling.add_to(&mut entry, &self.timers, &self.burials, now);
        self.replaying.sync_with_metadata(&mut entry, now);
        self.replaying.drop_trimmed(&mut entry);
        self.parked.add_to(&mut entry, now);
        self.put_grants(at_hand, &mut entry);
        if !entry.is_empty() {
            self.fly(entry);
        }
    }

    fn fly(&mut self, Entry { record, parts, pauses, .. }: Entry) {
        let outcome = self.leading.propose(record.clone()).boxed();
        self.flight = Some(Flight { record, parts, pauses, outcome });
    }

    fn put_grants(&mut self, at_hand: Vec<Batch>, entry: &mut Entry) {
        if self.lines.count() == 0 || !entry.has_room() {
            return;
        }
        let withdrawn = entry.record.jobs.iter().flat_map(|jobs| {
            let handled = jobs.handled.iter().flat_map(|range| range.first..range.first + u64::from(range.count));
            jobs.withdrawn.iter().map(|job| job.offset).chain(handled)
        });
        let withdrawn = withdrawn.collect();
        let mut grants = Grants::new(self.replica, at_hand, withdrawn, &entry.record.queue);
        let mut served = Vec::new();
        let Lines { by_group, polls, group_of, .. } = &mut self.lines;
        for (group, line) in by_group.iter_mut() {
            let mut no_clock = Clock::default();
            let clock = self.timers.by_group.get_mut(group).unwrap_or(&mut no_clock);
            for (ticket, waiting, granted) in grants.of_group(group, line, clock) {
                polls.remove(ticket);
                group_of.remove(&ticket);
                match granted {
                    Ok(granted) => served.push(Served { group: group.clone(), line: group.clone(), waiting, granted }),
                    Err(cause) => waiting.refuse(cause),
                }
            }
        }
        let serves_live = !served.is_empty();
        for (ticket, replayed) in self.replaying.serve(&mut grants, by_group, &mut self.timers, serves_live) {
            polls.remove(ticket);
            group_of.remove(&ticket);
            served.push(replayed);
        }
        by_group.retain(|_, line| !line.is_empty());
        // Grants advance past skipped jobs, so those are recorded first.
        let mut passed = grants.take_passed_over();
        grants.read_ahead();
        let passes = std::mem::take(&mut passed.passed);
        // A group's first grant may be the command that creates its queue.
        let is_served = |group: &String| served.iter().any(|served| served.group == *group);
        let held = std::mem::take(&mut passed.held);
        let (mut held, others): (BTreeMap<_, _>, _) = held.into_iter().partition(|(group, _)| is_served(group));
        passed.held = others;
        entry.add_skipped(passed);
        for served in served {
            let (group, mut command) = (served.group.clone(), served.granted.command(&served.waiting.holder));
            command.ordered.extend(held.remove(&group).unwrap_or_default());
            entry.put(&group, Command::Grant(command), Part::Grant(Box::new(served)));
        }
        for (group, pass) in passes {
            entry.put_own(&group, Command::Pass(pass));
        }
    }

    /// The next offset of each group that has waiting workers.
    fn next_jobs(&mut self) -> BTreeSet<Offset> {
        let log_start = self.replica.group.log().log_start();
        let shared = self.replica.machine.lock();
        let mut next_of = |group: &String| {
            let clock = self.timers.by_group.get_mut(group);
            let (ahead, scanned) = clock.map_or((None, 0), |clock| (clock.read_ahead.take(), clock.scanned));
            let ordinary = shared.state.queue(group).map(|queue| Offset(queue.next().max(scanned)));
            ahead.or(ordinary).unwrap_or(log_start)
        };
        self.lines.by_group.keys().map(|group| next_of(group).max(log_start)).collect()
    }
}

// Handling an entry's outcome.
impl QueueLeader<'_> {
    /// Handles the outcome of the in-flight entry.
    fn landed(&mut self, outcome: Result<Applied, ProposeError>) -> Option<Exit> {
        let flight = self.flight.take()?;
        let applied = match outcome {
            Ok(applied) => applied,
            Err(cause) => return self.failed(flight, &cause),
        };
        self.retry_at = None;
        let outcome = QueueOutcome::decode(applied.outcome).expect("the state machine of this process encoded it");
        assert_eq!(outcome.commands.len(), flight.parts.len(), "each command has its outcome");
        let now = Instant::now();
        if let Some(jobs) = flight.record.jobs {
            self.burials.forget("", &jobs.ended.into_iter().collect());
            self.cancelling.on_withdrawn(&jobs.withdrawn, &outcome.withdrawn);
        }
        for pause in flight.pauses {
            let _ = pause.reply.send(Ok(()));
        }
        let commands = flight.record.queue.into_iter().zip(flight.parts).zip(outcome.commands);
        for ((command, part), outcome) in commands {
            let lost: BTreeSet<_> = each(&outcome.lost).collect();
            if let Some(inner) = command.command {
                let ranges = without(ranges_in(&inner), &lost);
                if !ranges.is_empty() {
                    self.timers.update(&command.group, &inner, &ranges, now);
                }
                match inner {
                    Command::End(_) if !lost.is_empty() => self.cancelling.retry_lost(&command.group, &lost),
                    Command::Bury(bury) => {
                        self.burials.forget(&command.group, &each(&bury.ranges).map(|(offset, _)| offset).collect());
                    }
                    Command::Delete(_) => {
                        self.timers.by_group.remove(&command.group);
                        self.burials.forget_group(&command.group);
                    }
                    _ => {}
                }
            }
            self.answer(part, lost);
        }
        self.count_leased();
        None
    }

    /// Handles a failed proposal of the in-flight entry.
    fn failed(&mut self, flight: Flight, cause: &ProposeError) -> Option<Exit> {
        let still_leads = !self.leading.is_over();
        // A leader that has not heard from a quorum recently rejects entries for a short time.
        let is_pushed_back = match cause {
            ProposeError::Overloaded => true,
            ProposeError::NotLeader { .. } => still_leads,
            ProposeError::UnknownOutcome(_) | ProposeError::Stopped(_) => false,
        };
        let error = self.replica.propose_error(cause, true);
        for pause in flight.pauses {
            let _ = pause.reply.send(Err(error.clone()));
        }
        self.cancelling.fail_all(&error);
        for part in flight.parts {
            match part {
                // Nothing was granted, so the worker keeps waiting.
                Part::Grant(served) if is_pushed_back => self.lines.join(served.line, served.waiting),
                part => part.refuse(error.clone()),
            }
        }
        if is_pushed_back {
            self.replaying.rewind(&mut self.timers);
            self.retry_at = Some(Instant::now() + RETRY_PAUSE);
            return None;
        }
        Some(if still_leads { Exit::Unknown } else { Exit::NotLeader })
    }

    fn answer(&mut self, part: Part, lost: BTreeSet<(u64, u32)>) {
        match part {
            Part::Cancel(notice) if lost.is_empty() => self.notices.post(*notice, Instant::now()),
            Part::Own | Part::Cancel(_) => {}
            Part::Delete(delete) => drop(delete.reply.send(Ok(true))),
            Part::Settle { settle, lost: mut all } => {
                all.extend(lost.into_iter().map(|(offset, attempt)| wire::LeaseRef { offset, attempt }));
                let _ = settle.reply.send(Ok(wire::Settled { lost: all }));
            }
            Part::Grant(served) => {
                let Served { group, waiting, mut granted, .. } = *served;
                if !lost.is_empty() {
                    granted.leases.retain(|lease| !lost.contains(&(lease.offset, lease.attempt)));
                }
                let (queue_id, ranges) = (granted.queue_id, without(&granted.ranges, &lost));
                let receipt = self.returns.receipt(Handed { group, queue_id, ranges });
                let leased = leased(self.replica, granted.leases, queue_id);
                let leased = wire::Leased { replay: granted.replay, other_groups: waiting.other_groups, ..leased };
                self.replica.metrics.work_latency.record(waiting.since.elapsed());
                // If the worker is gone, dropping the receipt requeues the jobs.
                let _ = waiting.reply.send(Ok((leased, granted.batches, receipt)));
            }
        }
    }

    fn count_leased(&mut self) {
        let shared = self.replica.machine.lock();
        let count: usize = shared.state.queues().map(|(_, queue)| queue.leases().len()).sum();
        drop(shared);
        self.set_leased_count(count as i64);
    }

    fn set_leased_count(&mut self, count: i64) {
        let change = count - self.leased_count;
        self.leased_count = count;
        self.replica.metrics.leased_count.fetch_add(change, Relaxed);
    }
}

/// Awaits `future`, or stays pending forever if there is none.
async fn next<T>(future: Option<&mut BoxFuture<'static, T>>) -> T {
    match future {
        Some(future) => future.await,
        None => std::future::pending().await,
    }
}
