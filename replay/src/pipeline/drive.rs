//! Runs the cases of a pipeline replay, under a lease in the metadata.
//!
//! A client that finds the lease taken waits, and takes over if its owner dies. It skips the cases in the journal, and
//! repeats the unfinished ones.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use arqon_admin::{Connector, Control, Error, Progress, ProgressFn};
use arqon_proto::wire::{self, ReplayDriver};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep, timeout};
use tonic::Code;
use uuid::Uuid;

use super::feeder::is_transient;
use super::journal::{Journal, step_uses};
use super::runner::{OpenCase, Runner};
use super::trial::Trial;
use super::walk::walk;
use super::{Case, Cases, Plan, Trace, history};
use crate::{Replay, waiting_reason};

const CLAIM_INTERVAL: Duration = Duration::from_secs(1);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often to report what a replay waits for.
const NOTICE_INTERVAL: Duration = Duration::from_secs(10);
const OPEN_CASE_COUNT_MAX: usize = 256;

/// Runs a replay until it is done or cancelled, and returns its final state.
///
/// Without `cases`, they are read from the history that the plan selects. A client that cannot run them only waits,
/// as it does for the replay of one queue, which the broker runs.
///
/// # Errors
/// The replay is deleted, a case cannot be read, or the cluster rejects a request.
pub async fn drive(
    connect: &dyn Connector,
    replay: &Replay,
    mut cases: Option<Cases>,
    progress: ProgressFn<'_>,
) -> Result<Replay, Error> {
    let name = &replay.spec.name;
    let notice_at = Instant::now() + NOTICE_INTERVAL;
    let mut lease = Lease { connect, replay, progress, control: connect.control().await?, id: 0, notice_at };
    let can_run = |plan: &Plan| !replay.has_ended() && (cases.is_some() || plan.selection.is_some());
    let Some(plan) = Plan::of(replay)?.filter(can_run) else { return lease.watch().await };
    loop {
        match lease.claim().await {
            Ok(now) if now.has_ended() => return Ok(now),
            Ok(_) => {}
            Err(error) if error.code() == "AUTHORIZATION_DENIED" && cases.is_none() => {
                progress(Progress::Notice(format!("waiting for another client to run replay {name}: {error}")));
                return lease.watch().await;
            }
            Err(error) => return Err(error),
        }
        let count = AtomicU64::new(0);
        let outcome = run(&mut lease, &plan, cases.take(), &count).await;
        let report = ReplayDriver { jobs: count.load(Relaxed), done: outcome.is_ok(), ..Default::default() };
        // After an error, the response shows whether a cancellation or another driver has caused it.
        let now = lease.poll(Some(report)).await?;
        match outcome {
            _ if now.has_ended() => return Ok(now),
            Err(error) if plan.selection.is_none() => return Err(error),
            Err(error) if is_transient(&error) => progress(Progress::Notice(format!("{error}; retrying"))),
            Err(error) if lease.is_held(&now) => {
                return Err(error.with_advice(&format!("to continue, run `arqon replay status {name} --wait`")));
            }
            _ => {}
        }
    }
}

/// Runs the remaining cases while the lease is held. `count` follows the number of cases in the journal.
fn run<'a>(
    lease: &'a mut Lease<'_>,
    plan: &'a Plan,
    cases: Option<Cases>,
    count: &'a AtomicU64,
) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        let Lease { connect, replay, id, .. } = *lease;
        let client = connect.client().await?;
        let cases = match (cases, &plan.selection) {
            (Some(cases), _) => cases,
            (None, Some(selection)) => history(client.clone(), plan.traced_shape(), selection.clone()),
            (None, None) => return Err(lease.lost()),
        };
        let runner = Runner::new(client, plan)?;
        tokio::select! {
            biased;
            error = lease.keep(&runner, count) => Err(error),
            error = runner.feed(connect, replay, id) => Err(error),
            outcome = run_cases(&runner, replay, id, cases, count) => outcome,
        }
    })
}

async fn run_cases(
    runner: &Runner,
    replay: &Replay,
    driver: u64,
    mut cases: Cases,
    count: &AtomicU64,
) -> Result<(), Error> {
    let (mut journal, finished) = Journal::open(&runner.client, replay, driver).await?;
    count.store(finished.len() as u64, Relaxed);
    if !finished.is_empty() && runner.plan.call_caps().next().is_some() {
        runner.budget.resume(&step_uses(&runner.client, replay).await?);
    }
    let mut open = FuturesUnordered::<BoxFuture<'_, Result<Trial, Error>>>::new();
    let mut has_more = true;
    let mut is_reading = false;
    while has_more || !open.is_empty() {
        // Cases that need no worker never wait, and must not hold up the renewals.
        consume_budget().await;
        // A read that has begun is polled to its end, or its requests would time out.
        is_reading |= has_more && open.len() < OPEN_CASE_COUNT_MAX && !runner.is_full();
        tokio::select! {
            biased;
            Some(trial) = open.next() => {
                journal.append(trial?).await?;
                count.fetch_add(1, Relaxed);
            }
            case = cases.next(), if is_reading => {
                is_reading = false;
                has_more = case.is_some();
                if let Some(case) = case.transpose()?.filter(|case| !finished.contains(&case.job)) {
                    let share = runner.open_case();
                    share.charge(case.recorded.size());
                    open.push(Box::pin(run_case(share, case)));
                }
            }
        }
    }
    journal.flush().await
}

async fn run_case(open: OpenCase<'_>, mut case: Case) -> Result<Trial, Error> {
    let Runner { client, plan, edges, .. } = open.runner;
    // The cases of a set are complete.
    if plan.selection.is_some() {
        let size = case.recorded.size();
        Box::pin(case.complete(client)).await?;
        open.charge(case.recorded.size().saturating_sub(size));
    }
    for step in &mut case.recorded.steps {
        open.digests.add_to(client, step).await?;
        open.uses.lock().add_recorded(&step.recording);
    }
    let mut new = walk(&open, &case.recorded, None).await?;
    let mut trial = Trial::new(plan, &case, &new, None, None);
    let has_new_data = new.unjudged.is_none() && open.uses.lock().has_new_calls();
    let needs_live = plan.live.is_some() && (has_new_data || trial.needs_live_run(plan, &case.recorded));
    let mut unplanned = unplanned_queue(plan, &new);
    let mut old = [None, None];
    for (trace, is_needed) in old.iter_mut().zip([needs_live, plan.has_baseline && new.unjudged.is_none()]) {
        if is_needed {
            let again = walk(&open, &case.recorded, Some(&new)).await?;
            new.unjudged = new.unjudged.or_else(|| cap_reached_by(&again));
            unplanned = unplanned.or(unplanned_queue(plan, &again));
            *trace = Some(again).filter(|again| plan.live.is_none() || is_live_run(plan, again));
        }
    }
    if let [live, baseline] = &old
        && (live.is_some() || baseline.is_some() || new.unjudged.is_some())
    {
        trial = Trial::new(plan, &case, &new, live.as_ref(), baseline.as_ref());
    }
    let step_uses = Some(std::mem::take(&mut *open.uses.lock()));
    Ok(Trial { edited_edges: edges.edited_since(&case.recorded, &plan.shape), unplanned, step_uses, ..trial })
}

/// If a cap stops the old version, the recorded run is no substitute: the new one has seen other data.
fn cap_reached_by(trace: &Trace) -> Option<String> {
    let mut calls = trace.steps.iter().flat_map(|step| &step.recording);
    trace.unjudged.clone().filter(|_| calls.any(|call| call.replay_safe && call.state() == wire::StepState::Refused))
}

/// Whether the trace shows what the live version does. A step that it could not run has a recorded result, which counts
/// only if it is its own.
fn is_live_run(plan: &Plan, trace: &Trace) -> bool {
    trace.unjudged.is_none()
        && trace.steps.iter().any(|step| step.has_run)
        && trace.steps.iter().all(|step| step.has_run || plan.is_old_result(step))
}

fn unplanned_queue(plan: &Plan, trace: &Trace) -> Option<String> {
    let topics = trace.steps.iter().filter(|_| trace.unjudged.is_some()).map(|step| &*step.input.topic);
    topics.filter(|topic| !plan.steps.contains_key(*topic)).map(str::to_owned).next()
}

/// The right to drive a replay.
struct Lease<'a> {
    connect: &'a dyn Connector,
    replay: &'a Replay,
    progress: ProgressFn<'a>,
    control: Control,
    id: u64,
    notice_at: Instant,
}

impl Lease<'_> {
    fn is_held(&self, now: &Replay) -> bool {
        !now.has_ended() && now.state.driver.as_ref().is_some_and(|driver| driver.id == self.id)
    }

    fn lost(&self) -> Error {
        Error::failed(format!("another client has taken over replay {}", self.replay.spec.name))
    }

    fn notify(&self, text: &str) {
        (self.progress)(Progress::Notice(format!("replay {} {text}", self.replay.spec.name)));
    }

    /// Waits until the lease is held, or the replay has ended. The new id removes the earlier driver's open jobs.
    async fn claim(&mut self) -> Result<Replay, Error> {
        let mut is_reported = self.id != 0;
        self.id = Uuid::new_v4().as_u64_pair().1;
        let mut jobs = self.replay.state.driver.as_ref().map_or(0, |driver| driver.jobs);
        loop {
            let now = self.poll(Some(ReplayDriver { jobs, ..Default::default() })).await?;
            if now.has_ended() || self.is_held(&now) {
                return Ok(now);
            }
            if !std::mem::replace(&mut is_reported, true) {
                self.notify("is run by another client; this one takes over if that one stops");
            }
            let other = now.state.driver.unwrap_or_default();
            jobs = other.jobs;
            self.report_waiting(&other.waits_for);
            sleep(CLAIM_INTERVAL).await;
        }
    }

    /// Renews the lease until it is lost.
    async fn keep(&mut self, runner: &Runner, count: &AtomicU64) -> Error {
        loop {
            sleep(RENEWAL_INTERVAL).await;
            let waits_for = timeout(RENEWAL_INTERVAL, runner.waits_for(&mut self.control)).await.unwrap_or_default();
            self.report_waiting(&waits_for);
            match self.poll(Some(ReplayDriver { jobs: count.load(Relaxed), waits_for, ..Default::default() })).await {
                Ok(now) if self.is_held(&now) => {}
                Ok(_) => return self.lost(),
                Err(error) => return error,
            }
        }
    }

    /// Waits without the lease until the replay has ended.
    async fn watch(&mut self) -> Result<Replay, Error> {
        loop {
            let now = self.poll(None).await?;
            if now.has_ended() {
                return Ok(now);
            }
            self.report_waiting(&waiting_reason(&now, &[]).unwrap_or_default());
            sleep(POLL_INTERVAL).await;
        }
    }

    fn report_waiting(&mut self, waits_for: &str) {
        if !waits_for.is_empty() && self.notice_at <= Instant::now() {
            self.notify(&format!("is waiting: {waits_for}"));
            self.notice_at = Instant::now() + NOTICE_INTERVAL;
        }
    }

    /// The replay's state. With a `report`, it claims or renews the lease. It retries through outages.
    async fn poll(&mut self, report: Option<ReplayDriver>) -> Result<Replay, Error> {
        let driver = report.map(|report| ReplayDriver { id: self.id, ..report });
        let number = self.replay.state.number;
        let mut is_new_connection = false;
        loop {
            let name = self.replay.spec.name.clone();
            let response = if driver.is_some() {
                let request = self.control.request(wire::DriveReplayRequest { name, number, driver: driver.clone() });
                self.control.client().drive_replay(request).await
            } else {
                let request = self.control.request(wire::DescribeReplayRequest { name, ..Default::default() });
                self.control.client().describe_replay(request).await
            };
            let status = match response.map(|response| Replay::from(response.into_inner())) {
                Ok(now) if now.state.number == number => return Ok(now),
                Ok(now) => {
                    return Err(Error::failed("it was deleted, and another replay has its name").at(now.spec.name));
                }
                Err(status) => status,
            };
            let code = status.code();
            let error = Error::from(status);
            match code {
                Code::NotFound | Code::PermissionDenied | Code::InvalidArgument => return Err(error),
                // A new connection rereads the token file.
                Code::Unauthenticated if is_new_connection => return Err(error),
                _ => self.report_waiting(&error.to_string()),
            }
            sleep(POLL_INTERVAL).await;
            is_new_connection = match self.connect.control().await {
                Ok(control) => {
                    self.control = control;
                    true
                }
                Err(error) if code == Code::Unauthenticated => return Err(error),
                Err(_) => false,
            };
        }
    }
}
