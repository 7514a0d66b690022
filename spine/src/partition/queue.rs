//! The job queues of a partition, on the leader. Worker requests are batched into control entries, with at most one
//! entry in flight.
//!
//! ```text
//!   requests --> waiting, settling, deleting ---build---> one entry --commit--> responses, timers
//!   timers: lease expiry, retry delays ---------^                      (then the next entry)
//!
//!   requests.rs  worker requests                   entry.rs    builds the next control entry
//!   lines.rs     waiting workers, by group         outcome.rs  handles an entry's outcome
//!   clock.rs     lease and delay timers            grants.rs   assigns jobs to workers
//!   deadlines.rs deadline maps                     burials.rs  jobs that end without a worker's result
//!   begun.rs     started and unstarted leases      dead.rs     writes their dead letters and results
//!   cancel.rs    job cancellation                  rows.rs     undelivered jobs, in priority order
//!   receipts.rs  undelivered responses             unheard.rs  requests retried after a lost response
//!   replaying.rs replay jobs, after live ones      known.rs    batches read for grants
//!   look.rs      scan budget of replays            notices.rs  cancellation notices for workers
//! ```
//!
//! Only this task proposes queue commands during its term. The state that it reads between two entries is therefore
//! up to date, and no job can be granted twice.

mod begun;
mod burials;
mod cancel;
mod clock;
mod dead;
mod deadlines;
mod entry;
mod grants;
mod known;
mod lines;
mod look;
mod notices;
mod outcome;
mod parked;
mod polling_groups;
mod receipts;
mod replaying;
mod requests;
mod rows;
mod unheard;

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use arqon_proto::wire;

use futures_util::future::BoxFuture;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, timeout},
};

use self::{
    burials::Burials,
    cancel::Cancelling,
    clock::Clock,
    entry::Flight,
    lines::Lines,
    notices::Notices,
    receipts::Returns,
    replaying::Replaying,
    requests::{DeleteGroup, Pause, Settle},
    unheard::Unheard,
};
use super::{
    Replica,
    error::{overloaded, unknown_outcome},
    submit::Submission,
    term::Leading,
};
use crate::error::Error;

pub(super) use dead::REASON_HEADER;
pub use receipts::Receipt;
pub(super) use requests::Request;

/// Workers that may wait for jobs at once.
const WAITING_COUNT_MAX: usize = 10_000;
/// Extra time that a poll may wait if the in-flight entry kept it from checking the queue.
const POLL_GRACE: Duration = Duration::from_secs(1);
/// How long to wait for the outcome of the last entry after the term ends.
const LAST_PATIENCE: Duration = Duration::from_secs(1);
/// Delay after a control entry was rejected by backpressure.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Runs until `closing` turns true or the partition is dropped.
pub(super) async fn run(
    replica: Arc<Replica>,
    submissions: mpsc::WeakSender<Submission>,
    mut requests: mpsc::Receiver<Request>,
    mut closing: watch::Receiver<bool>,
) {
    let mut status = replica.group.watch();
    let mut needs_barrier = None;
    let mut early = None;
    loop {
        status.borrow_and_update();
        if let Some(leading) = Leading::now(&replica, &submissions) {
            let term = leading.term();
            let mut lead = Lead::new(&replica, leading);
            early.take().into_iter().for_each(|request| lead.take(request));
            let needs_barrier_now = needs_barrier == Some(term);
            let end = tokio::select! {
                biased;
                _ = closing.wait_for(|is_closing| *is_closing) => End::Closed,
                end = lead.run(needs_barrier_now, &mut status, &mut requests) => end,
            };
            lead.give_up();
            match end {
                End::Closed => return,
                End::NotLeader => {}
                // The lost entry may still be applied, so commit a barrier before reading the state.
                End::Unknown => needs_barrier = Some(term),
            }
            continue;
        }
        if let Some(request) = early.take() {
            request.refuse(replica.not_leader());
        }
        tokio::select! {
            biased;
            _ = closing.wait_for(|is_closing| *is_closing) => return,
            changed = status.changed() => if changed.is_err() { return },
            request = requests.recv() => match request {
                // Leadership may show here before its change wakes this task.
                Some(request) if replica.leading_term().is_some() => early = Some(request),
                Some(request) => request.refuse(replica.not_leader()),
                None => return,
            },
        }
    }
}

enum End {
    Closed,
    NotLeader,
    Unknown,
}

/// The queue leader's state for one term.
struct Lead<'a> {
    replica: &'a Arc<Replica>,
    leading: Leading,
    clocks: BTreeMap<String, Clock>,
    lines: Lines,
    polling_groups: polling_groups::PollingGroups,
    settling: VecDeque<Settle>,
    deleting: VecDeque<DeleteGroup>,
    pausing: Vec<Pause>,
    cancelling: Cancelling,
    notices: Notices,
    replaying: Replaying,
    flight: Option<Flight>,
    retry_at: Option<Instant>,
    /// Earliest time for an entry whose only purpose is to skip parked offsets.
    pass_at: Option<Instant>,
    burials: Burials,
    leased_count: i64,
    unheard: Unheard,
    returns: Returns,
    /// Set when the node is shutting down: no more jobs are granted.
    is_withheld: bool,
    /// Callers waiting until no entry is in flight.
    until_quiet: Vec<oneshot::Sender<()>>,
}

impl<'a> Lead<'a> {
    fn new(replica: &'a Arc<Replica>, leading: Leading) -> Self {
        Self {
            replica,
            leading,
            clocks: BTreeMap::new(),
            lines: Lines::default(),
            polling_groups: polling_groups::PollingGroups::default(),
            settling: VecDeque::new(),
            deleting: VecDeque::new(),
            pausing: Vec::new(),
            cancelling: Cancelling::default(),
            notices: Notices::default(),
            replaying: Replaying::default(),
            flight: None,
            retry_at: None,
            pass_at: None,
            burials: Burials::default(),
            leased_count: 0,
            unheard: Unheard::default(),
            returns: Returns::default(),
            is_withheld: false,
            until_quiet: Vec::new(),
        }
    }

    async fn run(
        &mut self,
        needs_barrier: bool,
        status: &mut watch::Receiver<arqon_raft::Status>,
        requests: &mut mpsc::Receiver<Request>,
    ) -> End {
        if needs_barrier && self.leading.see_past().await.is_err() {
            tokio::time::sleep(RETRY_PAUSE).await;
            return End::Unknown;
        }
        self.start_clocks(Instant::now());
        let mut readable = self.replica.group.readable();
        let mut replays = self.replica.replays.subscribe();
        loop {
            if self.leading.is_over() {
                self.hear_last().await;
                return End::NotLeader;
            }
            readable.borrow_and_update();
            replays.borrow_and_update();
            let now = Instant::now();
            self.end_delays(now);
            self.burials.start(self.replica, &self.clocks, now);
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
                    None => return End::Closed,
                },
                results = next(self.burials.running.as_mut()) => {
                    self.have_ended(&results);
                    self.burials.ended(results);
                }
                Some(handed) = self.returns.came.recv() => self.take_returned(&handed, Instant::now()),
                changed = status.changed() => {
                    if changed.is_err() {
                        return End::Closed;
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

    fn take(&mut self, request: Request) {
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
                let settle = self.settle_at_once(settle);
                self.settling.extend(settle);
            }
            Request::DeleteGroup(delete) => self.deleting.push_back(delete),
            Request::Pause(pause) => self.pausing.push(pause),
            Request::Cancel(cancel) => self.cancelling.asked.push(cancel),
            Request::PollNotices(recipient, reply) => self.notices.poll(recipient, reply, Instant::now()),
            Request::ExpireOperator(gone) => self.end_leases_of(&gone),
            Request::Disconnected(connection) => self.take_back_of(connection),
            Request::Withhold(reply) => {
                self.is_withheld = true;
                self.refuse_workers(&self.replica.is_stopping());
                while let Ok(handed) = self.returns.came.try_recv() {
                    self.take_returned(&handed, Instant::now());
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
        let clocks = self.clocks.values().filter(|_| retry.is_none());
        let due =
            clocks.flat_map(|clock| [clock.leases.first(), clock.delays.first(), clock.holds.first()]).flatten().min();
        let replay = if self.lines.count() > 0 { self.replay_due(now) } else { None };
        let pass = self.pass_at.filter(|at| *at > now);
        [dead_retry, retry, due, replay, pass, self.lines.first_deadline()].into_iter().flatten().min()
    }

    /// Leadership has ended: redirects all pending requests to the next leader.
    fn give_up(&mut self) {
        self.set_leased_count(0);
        let error = self.replica.not_leader();
        for part in self.flight.take().into_iter().flat_map(|flight| flight.parts) {
            part.refuse(unknown_outcome("another leader took over"));
        }
        for settle in self.settling.drain(..) {
            let _ = settle.reply.send(Err(error.clone()));
        }
        for delete in self.deleting.drain(..) {
            let _ = delete.reply.send(Err(error.clone()));
        }
        for pause in self.pausing.drain(..) {
            let _ = pause.reply.send(Err(error.clone()));
        }
        self.give_up_cancelling(&unknown_outcome("another leader took over"));
        self.refuse_workers(&error);
    }
}

impl Replica {
    pub(super) fn leased(&self, leases: Vec<wire::Lease>, queue_id: u64) -> wire::Leased {
        wire::Leased {
            leases,
            topic: self.topic.name.clone(),
            partition: self.partition.0,
            queue_id,
            ..Default::default()
        }
    }
}

/// Awaits `future`, or stays pending forever if there is none.
async fn next<T>(future: Option<&mut BoxFuture<'static, T>>) -> T {
    match future {
        Some(future) => future.await,
        None => std::future::pending().await,
    }
}
