//! The entry point for queue requests: validates them and passes them to the queue task.

use std::{pin::pin, sync::Arc, time::Duration};

use arqon_proto::limits::SETTLE_COUNT_MAX;
use arqon_proto::{
    TopicClass, WorkRequestId, check_tenant, key_hash, limits,
    wire::{self, JobDescription, JobState, JobWait, WaitReason, WorkReplays},
};
use arqon_spine_core::{
    error::{Error, invalid},
    operators::DeadInstance,
    state::{LeaseOwner, REASON_SIZE_MAX, REPLAY_GROUP, iter_from, truncated},
};
use roaring::RoaringTreemap;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, timeout},
};

use super::{
    JobQuery,
    composition::{joins::Joins, step_gate, step_holds::StepHolds},
    delivery::{
        new_groups::{self, NewGroups},
        spread_gate::SpreadGate,
        withholding::Unsent,
        working_groups::OpenPoll,
    },
    ending::notices::Recipient,
    inspection::{
        describe::{describe, unfired},
        ends,
        explain::WaitingJob,
        job_log, recorded_steps,
        reports::withhold_items,
        step_writes::StepWrite,
        steps,
    },
    requests::{
        AddGroup, Cancel, DeleteGroup, Labels, Pause, PollKind, Presence, Request, Settle, SettleKind, WorkReply,
        WorkRequest,
    },
    rig::{Clearance, RigRequest, await_lost_pulse},
};
use crate::{
    JobsWait, Replica,
    error::{overloaded, unknown_outcome},
    jobs::{job_stamps::read_job_stamp, step_values::CheckedSteps},
    live_jobs::WorkerVersion,
    log::records::read_record,
    metrics::add,
};

/// Maximum number of worker requests queued for the queue task.
const REQUEST_COUNT_MAX: usize = 4_096;
/// Cancelled jobs listed in one response.
const CANCELLED_PAGE_COUNT: usize = 4_096;

/// An operator (a worker service), as registered or as its token names it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Operator {
    /// Its id; empty if it is not registered.
    pub id: String,
    /// Its version, stamped into the results.
    pub version: String,
    /// Its type: the kind of work it does.
    pub operator_type: String,
    /// Whether it may get live jobs and replays with effects.
    pub is_approved: bool,
    /// The app that it belongs to; empty if none.
    pub app: String,
}

impl Operator {
    pub(crate) fn as_worker<'a>(&'a self, request: &'a wire::Work) -> WorkerVersion<'a> {
        let Self { id, version, operator_type, app, .. } = self;
        let waits = request.replays() == WorkReplays::Only;
        WorkerVersion { group: &request.group, operator_type, operator_id: id, version, app, waits }
    }
}

/// Sends requests to the partition's queue task and awaits the responses.
#[derive(Clone)]
pub(crate) struct QueueHandle {
    replica: Arc<Replica>,
    requests: mpsc::Sender<Request>,
    joins: Arc<Joins>,
    holds: Arc<StepHolds>,
    spread_gate: Arc<SpreadGate>,
    new_groups: Arc<NewGroups>,
}

impl QueueHandle {
    /// Creates the handle, and the receiver for the queue task.
    pub(crate) fn new(replica: Arc<Replica>, joins: Arc<Joins>) -> (Self, mpsc::Receiver<Request>) {
        let (requests, receiver) = mpsc::channel(REQUEST_COUNT_MAX);
        (
            Self {
                replica,
                requests,
                joins,
                holds: Arc::default(),
                spread_gate: Arc::default(),
                new_groups: Arc::default(),
            },
            receiver,
        )
    }

    /// Leases jobs to a worker, waiting up to `wait_ms` for some. The returned batches may also contain other jobs.
    /// Dropping the receipt without confirming it revokes the leases immediately.
    ///
    /// # Errors
    /// NOT_LEADER; VALIDATION_ERROR if this is not a jobs topic or a name is invalid; OVERLOADED; DAMAGED if the next
    /// job cannot be read.
    pub(crate) async fn lease(
        &self,
        request: wire::Work,
        operator: Option<Operator>,
        poll_kind: PollKind,
    ) -> WorkReply {
        self.require_queue()?;
        if poll_kind != PollKind::Lease {
            self.require_shared()?;
        }
        check_tenant("group", &request.group).map_err(|cause| invalid("group", cause))?;
        check_tenant("worker", &request.worker).map_err(|cause| invalid("worker", cause))?;
        let name = WorkRequestId(request.request);
        if request.jobs_max == 0 && !name.is_retry() {
            return Err(invalid("jobs_max", "request at least one job"));
        }
        let lease_ms = match request.lease_ms {
            0 => limits::LEASE_MS_DEFAULT,
            lease_ms => lease_ms.clamp(limits::LEASE_MS_MIN, limits::LEASE_MS_MAX),
        };
        let replays = WorkReplays::try_from(request.replays).map_err(|_| invalid("replays", "unknown replay mode"))?;
        let kind = operator.as_ref().map(|operator| (operator.operator_type.clone(), operator.version.clone()));
        let is_approved = operator.as_ref().is_none_or(|operator| operator.is_approved);
        let named = kind.as_ref().filter(|(kind, _)| !kind.is_empty());
        let named = named.map(|(kind, version)| format!("{kind}@{version}").into()).unwrap_or_default();
        let Operator { id: operator_id, version: operator_version, app, .. } = operator.unwrap_or_default();
        let owner = Arc::new(LeaseOwner {
            worker: request.worker,
            operator_id,
            operator_version,
            operator: named,
            lease_ms,
            request: name,
        });
        let since = Instant::now();
        let wait_ms = request.wait_ms.min(limits::POLL_WAIT_MS_MAX);
        let (reply, response) = oneshot::channel();
        let job_count_max = request.jobs_max.min(limits::WORK_JOB_COUNT_MAX) as usize;
        let deadline = since + Duration::from_millis(u64::from(wait_ms));
        let (presence, _guard) = Presence::new(poll_kind, deadline);
        let mut waiting = WorkRequest {
            kind: poll_kind,
            presence,
            group_wait: None,
            owner,
            job_count_max,
            since,
            deadline,
            operator: kind,
            app,
            is_approved,
            replays,
            isolates: request.isolates,
            reports_isolated_starts: request.reports_isolated_starts,
            marks_steps: request.marks_steps,
            labels: Labels::new(request.labels),
            not_ready: truncated(&request.not_ready, REASON_SIZE_MAX).replace(char::is_control, " "),
            reply,
        };
        let _poll = self.join_group(&request.group, &mut waiting).await?;
        self.send(Request::Work { group: request.group, waiting })?;
        let (mut leased, mut batches, receipt) = tokio::select! {
            biased;
            leased = response => leased.unwrap_or_else(|_| Err(self.replica.not_leader())),
            () = self.replica.quorum_lost() => Err(self.replica.not_leader()),
        }?;
        if let Some(granted) = receipt.to_check() {
            let leases = &mut leased.leases;
            let unsent = Unsent { replica: &self.replica, queue: self, granted, leases, batches: &mut batches };
            Box::pin(self.withhold_early_jobs(unsent)).await?;
        }
        Ok((leased, batches, receipt))
    }

    /// Counts a request for live jobs as a worker of `group`, and starts the group if it is new and may start.
    async fn join_group(&self, group: &str, waiting: &mut WorkRequest) -> Result<Option<OpenPoll<'_>>, Error> {
        let replica = &*self.replica;
        let accepts_live_jobs = waiting.accepts_live_jobs(group, &replica.replays.borrow());
        let only_withdraws = waiting.job_count_max == 0 && waiting.not_ready.is_empty();
        if !accepts_live_jobs || only_withdraws {
            return Ok(None);
        }
        let has_queue = replica.machine.lock().state.queue(group).is_some();
        let poll = replica.working_groups.open_poll(replica, group, has_queue);
        if !has_queue && waiting.job_count_max > 0 && !new_groups::has_started(replica, group) {
            waiting.group_wait = Box::pin(self.new_groups.start(replica, self, group)).await?;
        }
        if waiting.group_wait.is_some() {
            waiting.deadline = waiting.deadline.min(waiting.since + new_groups::RECHECK_INTERVAL);
        }
        Ok(Some(poll))
    }

    async fn withhold_early_jobs(&self, mut unsent: Unsent<'_>) -> Result<(), Error> {
        if !unsent.granted.steps.is_empty() {
            step_gate::filter(&mut unsent).await?;
        }
        self.spread_gate.filter(&mut unsent, &self.replica).await
    }

    /// See [`wire::FindStepsRequest`].
    pub(crate) async fn find_steps(&self, request: &wire::FindStepsRequest) -> Result<wire::FoundSteps, Error> {
        let mut found = steps::find_steps(&self.replica, &self.holds, request).await?;
        for step in found.steps.iter_mut().filter_map(|found| found.step.as_mut()) {
            let offset = self.replica.machine.lock().state.jobs().current_offset(step.offset);
            let is_question = self.replica.topic.has_questions() && step.state() == JobState::Waiting;
            step.awaits_answer = is_question || self.joins.awaits_answer(offset);
        }
        Ok(found)
    }

    /// The workers and running jobs of the version that `promotion` promotes, and of the others.
    ///
    /// # Errors
    /// NOT_LEADER; OVERLOADED.
    pub(crate) async fn observe_canary(&self, promotion: wire::Promotion) -> Result<wire::CanaryObservation, Error> {
        let (reply, response) = oneshot::channel();
        self.send(Request::ObserveCanary(Box::new(promotion), reply))?;
        response.await.map_err(|_| self.replica.not_leader())
    }

    /// The jobs of an app's version, as of some moment after this call began.
    ///
    /// # Errors
    /// NOT_LEADER; OVERLOADED.
    pub(crate) async fn observe_app(&self, queue: wire::Promotion) -> Result<wire::AppObservation, Error> {
        self.require_queue()?;
        self.replica.confirm_leader().await?;
        let (reply, response) = oneshot::channel();
        self.send(Request::ObserveApp(Box::new(queue), self.joins.awaiting_answers(), reply))?;
        response.await.map_err(|_| self.replica.not_leader())
    }

    /// For each retired `APP@VERSION`, the original offsets of its steps that no worker will get. Empty if unknown.
    pub(crate) async fn stranded_jobs(&self) -> Vec<(String, RoaringTreemap)> {
        let (reply, response) = oneshot::channel();
        let _ = self.send(Request::FindStranded(reply));
        response.await.unwrap_or_default()
    }

    /// Settles jobs; the answer names the leases that were lost.
    ///
    /// # Errors
    /// NOT_LEADER; VALIDATION_ERROR; OVERLOADED; UNKNOWN_OUTCOME.
    pub(crate) async fn ack(&self, request: wire::Ack) -> Result<wire::Settled, Error> {
        self.settle(SettleKind::Ack, request.group, request.leases, request.queue_id, 0, None).await
    }

    /// Like [`Self::ack`], for the ack of a `Complete` request. With `may_linger` it can share the next job's entry.
    pub(crate) async fn ack_completed(&self, request: wire::Ack, may_linger: bool) -> Result<wire::Settled, Error> {
        self.require_shared()?;
        let since = may_linger.then(Instant::now);
        self.settle(SettleKind::Ack, request.group, request.leases, request.queue_id, 0, since).await
    }

    /// The worker of a rig takes each step itself.
    fn require_shared(&self) -> Result<(), Error> {
        if self.replica.topic.exclusive {
            return Err(invalid("topic", format_args!("{} is exclusive; use Work and Ack", self.replica.topic.name)));
        }
        Ok(())
    }

    /// Returns jobs to the queue for redelivery after `delay_ms`. Uses up an attempt unless the jobs were not started.
    ///
    /// # Errors
    /// As [`Self::ack`].
    pub(crate) async fn nack(&self, request: wire::Nack) -> Result<wire::Settled, Error> {
        if request.delay_ms > limits::NACK_DELAY_MS_MAX {
            let message =
                format_args!("the delay is {} ms, the limit is {} ms", request.delay_ms, limits::NACK_DELAY_MS_MAX);
            return Err(invalid("delay_ms", message));
        }
        let wire::Nack { group, leases, queue_id, delay_ms, unstarted, reason, .. } = request;
        let reason = truncated(&reason, REASON_SIZE_MAX).to_owned();
        self.settle(SettleKind::Nack { delay_ms, unstarted, reason }, group, leases, queue_id, 0, None).await
    }

    /// Renews leases for their full length and records which jobs are unstarted. A request that only reports this, as
    /// workers do before starting each prefetched job, is answered immediately. Unstarted jobs are requeued when
    /// `connection` closes; 0 means no connection. With `wait_ms` and no leases, this long-polls for cancellations.
    ///
    /// # Errors
    /// As [`Self::ack`].
    pub(crate) async fn renew(&self, request: wire::Renew, connection: u64) -> Result<wire::Settled, Error> {
        if request.wait_ms > 0 && request.leases.is_empty() {
            return self.poll_cancellations(request).await;
        }
        if request.unstarted.len() > request.leases.len() {
            return Err(invalid("unstarted", "unstarted leases must be a subset of the renewed leases"));
        }
        let kind = SettleKind::Renew { unstarted: request.unstarted, only_tells: request.only_tells };
        self.settle(kind, request.group, request.leases, request.queue_id, connection, None).await
    }

    async fn poll_cancellations(&self, request: wire::Renew) -> Result<wire::Settled, Error> {
        self.require_queue()?;
        let wire::Renew { queue_id, group, worker, wait_ms, .. } = request;
        check_tenant("group", &group).map_err(|cause| invalid("group", cause))?;
        check_tenant("worker", &worker).map_err(|cause| invalid("worker", cause))?;
        let (reply, response) = oneshot::channel();
        self.send(Request::PollNotices(Recipient { queue_id, group, worker }, reply))?;
        let wait = Duration::from_millis(u64::from(wait_ms.min(limits::POLL_WAIT_MS_MAX)));
        let lost = timeout(wait, response).await.unwrap_or(Ok(Vec::new())).map_err(|_| self.replica.not_leader())?;
        Ok(wire::Settled { lost })
    }

    /// Records that the holder of a lease is about to fire. See [`wire::Fire`].
    ///
    /// # Errors
    /// LEASE_LOST, EFFECT_UNKNOWN, OPERATOR_STOPPED, BUDGET_EXCEEDED; VALIDATION_ERROR if the queue is not exclusive or
    /// the job's replay has no effects; otherwise as [`Self::ack`].
    pub(crate) async fn fire(&self, request: wire::Fire, clearance: Clearance) -> Result<wire::RigState, Error> {
        if request.pulse.is_none_or(|pulse| pulse.number == 0) {
            return Err(invalid("pulse", "a pulse needs a number, from 1"));
        }
        self.call_rig(RigRequest::Fire(request, clearance)).await
    }

    /// See [`wire::SilenceRig`] and [`RigRequest::Silence`].
    ///
    /// # Errors
    /// `refusal`, or as [`Self::report_pulse`].
    pub(crate) async fn silence(
        &self,
        request: wire::SilenceRig,
        refusal: Option<Error>,
    ) -> Result<wire::RigState, Error> {
        check_tenant("worker", &request.worker)?;
        if request.claim == 0 {
            return Err(invalid("claim", "a claim needs an id"));
        }
        self.call_rig(RigRequest::Silence(request, refusal)).await
    }

    /// Closes the open pulses up to the id `through`.
    ///
    /// # Errors
    /// As [`Self::report_pulse`].
    pub(crate) async fn acknowledge_pulses(&self, through: u64) -> Result<wire::RigState, Error> {
        self.call_rig(RigRequest::Acknowledge(through)).await
    }

    /// Ends a pulse. See [`wire::ReportPulse`].
    ///
    /// # Errors
    /// VALIDATION_ERROR if the queue is not exclusive; otherwise as [`Self::ack`].
    pub(crate) async fn report_pulse(&self, request: wire::ReportPulse) -> Result<wire::RigState, Error> {
        self.call_rig(RigRequest::Report(request)).await
    }

    /// Changes the budget, if a change is given, and returns the state of the rig.
    ///
    /// # Errors
    /// As [`Self::report_pulse`].
    pub(crate) async fn change_budget(&self, change: Option<wire::BudgetChange>) -> Result<wire::RigState, Error> {
        if let Some(change) = change {
            return self.call_rig(RigRequest::Budget(change)).await;
        }
        self.require_exclusive()?;
        self.replica.confirm_leader().await?;
        await_lost_pulse(&self.replica).await?;
        Ok(self.replica.machine.lock().state.rig().status().clone())
    }

    async fn call_rig(&self, request: RigRequest) -> Result<wire::RigState, Error> {
        self.require_exclusive()?;
        let (reply, response) = oneshot::channel();
        self.send(Request::Rig(Box::new(request), reply))?;
        self.outcome(response).await
    }

    fn require_exclusive(&self) -> Result<(), Error> {
        if !self.replica.topic.exclusive {
            let name = &self.replica.topic.name;
            let message =
                format_args!("{name} is not an exclusive queue; create one with `arqon topic create --exclusive`");
            return Err(invalid("topic", message));
        }
        self.require_queue()
    }

    /// Returns the status of the job published at an offset.
    ///
    /// # Errors
    /// NOT_LEADER; VALIDATION_ERROR if this is not a jobs topic; OFFSET_OUT_OF_RANGE beyond the last job.
    pub(crate) async fn describe_job(&self, request: &wire::DescribeJob) -> Result<JobDescription, Error> {
        self.require_queue()?;
        if request.list_cancelled {
            self.replica.confirm_leader().await?;
            let shared = self.replica.machine.lock();
            // A restored topic runs neither kind, or a job would run once more for each of its retries.
            let retried: RoaringTreemap =
                shared.state.jobs().retried(request.offset).take(CANCELLED_PAGE_COUNT).collect();
            let offsets = iter_from(&(retried | shared.state.jobs().cancelled()), request.offset)
                .take(CANCELLED_PAGE_COUNT)
                .collect();
            return Ok(JobDescription { cancelled_jobs: Some(wire::CancelledJobs { offsets }), ..Default::default() });
        }
        if !request.unfired_of.is_empty() {
            return Ok(JobDescription {
                unfired: unfired(&self.replica, &request.unfired_of).await?,
                ..Default::default()
            });
        }
        if !request.known_id.is_empty() {
            self.replica.confirm_leader().await?;
            let id = arqon_proto::job_id_stamp(&request.known_id);
            let is_id_known = self.replica.machine.lock().state.jobs().offset_of_id(&id).is_some();
            return Ok(JobDescription { is_id_known, ..Default::default() });
        }
        if !request.latest_runs_of.is_empty() {
            self.replica.confirm_leader().await?;
            let state = &self.replica.machine.lock().state;
            let asked = request.latest_runs_of.iter().take(limits::JOB_LIST_COUNT_MAX as usize);
            return Ok(JobDescription {
                latest_runs: asked.map(|job| state.jobs().latest_run(*job)).collect(),
                ..Default::default()
            });
        }
        let mut job = describe(&self.replica, request.offset).await?;
        self.explain(&mut job).await;
        let offset = self.replica.machine.lock().state.jobs().current_offset(job.offset);
        let is_open = matches!(job.state(), JobState::Waiting | JobState::Running | JobState::Retrying);
        if is_open && !ends::known_results(&self.replica, vec![offset]).await.is_empty() {
            (job.state, job.wait) = (JobState::Done.into(), None);
        }
        Ok(job)
    }

    /// Adds why the job is not running, unless the queue task cannot answer now.
    async fn explain(&self, job: &mut JobDescription) {
        let (offset, is_join) = {
            let shared = self.replica.machine.lock();
            let offset = shared.state.jobs().current_offset(job.offset);
            (offset, shared.state.jobs().joins().contains(offset))
        };
        let wait = |reason: WaitReason, message: String| Some(JobWait { reason: reason.into(), message });
        match job.state() {
            JobState::Scheduled if is_join => {
                let counts = self.joins.counts(offset).map(|(open, all)| format!("{open} of the {all} jobs"));
                job.wait = wait(
                    WaitReason::Join,
                    format!("{} that it follows have not ended", counts.as_deref().unwrap_or("the jobs")),
                );
            }
            JobState::Scheduled => job.wait = wait(WaitReason::Delay, "it is not due yet".to_owned()),
            JobState::Waiting if self.replica.topic.has_questions() => {
                job.wait = wait(WaitReason::Answer, "it is a question that has no answer yet".to_owned());
            }
            JobState::Waiting | JobState::Retrying => {
                let record = read_record(&self.replica, offset).await.ok();
                let key = record.as_ref().and_then(|record| key_hash(&record.key));
                let schema = record.map(|record| record.schema).unwrap_or_default();
                let (reply, response) = oneshot::channel();
                let _ =
                    self.send(Request::Explain(WaitingJob { offset, needs: job.needs.join(","), schema, key }, reply));
                for (name, mut wait) in response.await.unwrap_or_default() {
                    if wait.reason() == WaitReason::RetryDelay
                        && let Some((partition, earlier)) = key.and_then(|key| self.spread_gate.earlier_job(&name, key))
                    {
                        let topic = &self.replica.topic.name;
                        let message = format!("job {topic}/{partition}/{earlier} has the same key, and has not ended");
                        wait = JobWait { reason: WaitReason::KeyOrder.into(), message };
                    }
                    match job.groups.iter_mut().find(|group| group.group == name) {
                        Some(group) if !matches!(group.state(), JobState::Waiting | JobState::Retrying) => continue,
                        Some(group) => group.wait = Some(wait.clone()),
                        None => {}
                    }
                    job.wait.get_or_insert(wait);
                }
            }
            _ => {}
        }
    }

    /// Stores the progress or log output of a running job. See [`wire::ReportJob`].
    ///
    /// # Errors
    /// LEASE_LOST; otherwise as [`Self::ack`].
    pub(crate) async fn report(&self, mut request: Box<wire::ReportJob>) -> Result<wire::JobReported, Error> {
        self.require_queue()?;
        let size = request.log.len();
        let size_max = limits::JOB_LOG_PART_SIZE_MAX;
        if size > size_max {
            return Err(invalid("log", format_args!("log has {size} bytes, the limit for one request is {size_max}")));
        }
        let items_withheld = withhold_items(&self.replica, &mut request)?;
        let first = self.original_offset(&request.group, request.lease.unwrap_or_default().offset).await?;
        let (reply, response) = oneshot::channel();
        self.send(Request::Report(request, first, reply))?;
        Ok(wire::JobReported { items_withheld, ..self.outcome(response).await? })
    }

    /// Where the job that `group` has leased at `offset` was published.
    async fn original_offset(&self, group: &str, offset: u64) -> Result<u64, Error> {
        // The state forgets that once the job's live run has ended.
        if group.starts_with(REPLAY_GROUP) && offset < self.replica.group.readable().borrow().next_offset.0 {
            return Ok(read_job_stamp(&self.replica, offset).await?.origin.map_or(offset, |origin| origin.first));
        }
        Ok(self.replica.machine.lock().state.jobs().original_offset(offset).unwrap_or(offset))
    }

    /// See [`wire::StoreSteps`].
    ///
    /// # Errors
    /// LEASE_LOST; otherwise as [`Self::ack`].
    pub(crate) async fn store_steps(&self, request: wire::StoreSteps, checked: CheckedSteps) -> Result<(), Error> {
        self.require_queue()?;
        let job = self.original_offset(&request.group, request.lease.unwrap_or_default().offset).await?;
        let (reply, response) = oneshot::channel();
        self.send(Request::StoreSteps(Box::new(StepWrite { request, checked, job, reply })))?;
        self.outcome(response).await
    }

    /// See [`wire::ReadSteps`].
    ///
    /// # Errors
    /// As [`Self::describe_job`].
    pub(crate) async fn read_steps(&self, request: &wire::ReadSteps) -> Result<wire::StepPage, Error> {
        self.require_queue()?;
        recorded_steps::read(&self.replica, request).await
    }

    /// Reads the reports of a job. See [`wire::ReadJobLog`].
    ///
    /// # Errors
    /// As [`Self::describe_job`].
    pub(crate) async fn read_log(&self, request: &wire::ReadJobLog) -> Result<wire::JobLog, Error> {
        self.require_queue()?;
        let offset = match self.replica.recent_reports.is_followed(request.offset) {
            true => request.offset,
            false => describe(&self.replica, request.offset).await?.offset,
        };
        job_log::read(&self.replica, &wire::ReadJobLog { offset, ..request.clone() }).await
    }

    /// Validates a request for a page of jobs.
    ///
    /// # Errors
    /// NOT_LEADER; VALIDATION_ERROR naming the field.
    pub(crate) fn query<'a>(&'a self, request: &'a wire::ListJobs) -> Result<JobQuery<'a>, Error> {
        self.require_queue()?;
        JobQuery::new(&self.replica, request)
    }

    /// Those of these jobs that have not ended. An offset that holds no job counts as ended.
    ///
    /// # Errors
    /// NOT_LEADER.
    pub(crate) async fn open_jobs(&self, mut offsets: RoaringTreemap, wait: JobsWait) -> Result<RoaringTreemap, Error> {
        self.replica.require_leader()?;
        let end = || self.replica.group.readable().borrow().next_offset.0;
        if offsets.max().is_some_and(|last| last >= end()) {
            // A deposed leader may not know these jobs. Otherwise its stale state only reports too many as open.
            self.replica.confirm_leader().await?;
        }
        offsets.remove_range(if self.replica.class == TopicClass::Jobs { end() } else { 0 }..);
        match wait {
            JobsWait { settlement_ms: 0, results_ms } => {
                Ok(ends::open_jobs_after(&self.replica, offsets, results_ms).await)
            }
            _ => ends::await_settlement(&self.replica, offsets, Duration::from_millis(wait.settlement_ms.into())).await,
        }
    }

    /// Creates the queue of a worker group, and returns whether it is new. It skips the jobs that have ended, unless
    /// `all_jobs` is set. No new group replaces one that `is_named`.
    ///
    /// # Errors
    /// NOT_LEADER; VALIDATION_ERROR if this is not a jobs topic or has too many groups; OVERLOADED; UNKNOWN_OUTCOME.
    pub(crate) async fn add_group(&self, group: &str, all_jobs: bool, is_named: bool) -> Result<bool, Error> {
        self.require_queue()?;
        let replica = &*self.replica;
        replica.topic.require_workers().map_err(|problem| invalid("topic", problem))?;
        let has_had_groups = replica.machine.lock().state.has_had_groups();
        let existed = replica.machine.lock().state.queue(group).is_some();
        let is_named = is_named && replica.guards_new_groups();
        let ended = match has_had_groups && !all_jobs && replica.guards_new_groups() {
            true => Some(ends::ended_jobs(replica).await?.to_message()),
            false => None,
        };
        let (reply, response) = oneshot::channel();
        self.send(Request::AddGroup(AddGroup { group: group.to_owned(), ended, is_named, reply }))?;
        let is_new = self.outcome(response).await? && !existed;
        if is_new {
            replica.working_groups.record_creation(replica, group);
        }
        Ok(is_new)
    }

    /// Cancels a job. See [`wire::CancelJob`].
    ///
    /// # Errors
    /// As [`Self::describe_job`]; OVERLOADED and UNKNOWN_OUTCOME.
    pub(crate) async fn cancel_job(&self, request: &wire::CancelJob) -> Result<JobDescription, Error> {
        // A duplicate submission of a job id refers to the original job.
        self.require_queue()?;
        let first = describe(&self.replica, request.offset).await?.offset;
        let reason = truncated(&request.reason, REASON_SIZE_MAX).to_owned();
        let cancelled = self.end_job(first, wire::JobEnd { kind: wire::JobEndKind::Cancelled.into(), reason }).await?;
        let known = describe(&self.replica, first).await?;
        // The entry that settles the job may still be in flight.
        Ok(JobDescription { cancelled, state: JobState::Done.into(), ..known })
    }

    /// Ends a job: stops its delivery, revokes its lease and writes its result. Returns `true` if this or an
    /// earlier request cancelled it, and `false` if it has another result or finished without one.
    ///
    /// # Errors
    /// NOT_LEADER; VALIDATION_ERROR if this is not a jobs topic; OFFSET_OUT_OF_RANGE if the job was trimmed or does not
    /// exist yet; OVERLOADED; UNKNOWN_OUTCOME.
    pub(crate) async fn end_job(&self, first: u64, end: wire::JobEnd) -> Result<bool, Error> {
        self.require_queue()?;
        let (reply, response) = oneshot::channel();
        self.send(Request::Cancel(Cancel { first, end, reply }))?;
        self.outcome(response).await
    }

    /// Deletes a group's settled, leased and pending state, and returns whether the group existed. Without `force`, it
    /// fails while a worker holds a lease or waits for jobs. `only_check` makes this a dry run.
    ///
    /// # Errors
    /// NOT_LEADER; VALIDATION_ERROR if this is not a jobs topic, or naming `group` if it is in use; OVERLOADED;
    /// UNKNOWN_OUTCOME.
    pub(crate) async fn delete_group(&self, group: &str, force: bool, only_check: bool) -> Result<bool, Error> {
        self.require_queue()?;
        let (reply, response) = oneshot::channel();
        let delete = DeleteGroup { group: group.to_owned(), force, only_check, reply };
        self.send(Request::DeleteGroup(delete))?;
        self.outcome(response).await
    }

    /// Pauses or resumes job delivery to a group.
    ///
    /// # Errors
    /// NOT_LEADER; VALIDATION_ERROR if this is not a jobs topic; OVERLOADED; UNKNOWN_OUTCOME.
    pub(crate) async fn pause(&self, pause: &wire::QueuePause) -> Result<(), Error> {
        self.require_queue()?;
        let (reply, response) = oneshot::channel();
        self.send(Request::Pause(Pause { pause: pause.clone(), reply }))?;
        self.outcome(response).await
    }

    /// Revokes all leases of an expired operator instance. Does nothing on a follower, because the leader's node sees
    /// the expiry itself.
    pub(crate) async fn expire_operator(&self, dead: &DeadInstance) {
        if self.replica.leading_term().is_some() {
            let request = Request::ExpireOperator(dead.clone());
            // The task is gone only when the partition shuts down; the next leader knows the operator too.
            let _ = self.requests.send(request).await;
        }
    }

    /// Reports that a connection with prefetched jobs has closed. See [`Self::renew`].
    pub(crate) fn disconnected(&self, connection: u64) {
        // If the request queue is full or there is no leader, the leases expire normally.
        let _ = self.send(Request::Disconnected(connection));
    }

    /// Stops granting jobs because the node is shutting down. Returns once in-flight grants are delivered or revoked.
    pub(crate) async fn drain(&self) {
        let (reply, drained) = oneshot::channel();
        if self.replica.class == TopicClass::Jobs && self.requests.send(Request::Drain(reply)).await.is_ok() {
            // An error means that this replica does not lead.
            let _ = drained.await;
        }
    }

    async fn settle(
        &self,
        kind: SettleKind,
        group: String,
        leases: Vec<wire::LeaseRef>,
        queue_id: u64,
        connection: u64,
        lingers_since: Option<Instant>,
    ) -> Result<wire::Settled, Error> {
        self.require_queue()?;
        if leases.is_empty() || leases.len() > SETTLE_COUNT_MAX {
            return Err(invalid("leases", format_args!("send between 1 and {SETTLE_COUNT_MAX} leases")));
        }
        let (reply, response) = oneshot::channel();
        self.send(Request::Settle(Settle { kind, group, leases, queue_id, connection, lingers_since, reply }))?;
        self.outcome(response).await
    }

    pub(crate) fn require_queue(&self) -> Result<(), Error> {
        if self.replica.class != TopicClass::Jobs {
            return Err(invalid("topic", format_args!("{} is not a jobs topic", self.replica.topic.name)));
        }
        self.replica.require_leader_with_quorum().map(|_| ())
    }

    /// Waits for the response to a request that writes to the log.
    async fn outcome<T>(&self, response: oneshot::Receiver<Result<T, Error>>) -> Result<T, Error> {
        let outcome =
            async { response.await.unwrap_or_else(|_| Err(unknown_outcome("the partition is shutting down"))) };
        self.replica.while_quorum_lasts(pin!(outcome)).await
    }

    fn send(&self, request: Request) -> Result<(), Error> {
        self.requests.try_send(request).map_err(|_| {
            add(&self.replica.metrics.overloaded_count, 1);
            overloaded(format_args!("{} has too many worker requests queued", self.replica.name()))
        })
    }
}
