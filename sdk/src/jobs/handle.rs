//! The submitter's handle to a job: inspect it, await its result or cancel it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    future::{Future, poll_fn},
    ops::ControlFlow,
    sync::Arc,
    time::Duration,
};

use arqon_proto::{LARGE_PAYLOAD_HEADER, RESTORED_ENDED_MS, wire};
use tokio::{sync::OnceCell, task::unconstrained, time::sleep};
use wire::{ErrorCode, JobDescription, JobState, frame::Body};

use super::{
    handover::is_handover,
    log::JobLog,
    queue::describe_queue,
    results::{Results, ResultsPartition, Wait, recoveries},
    step_list::can_have_steps,
    steps::JobSteps,
    waiters::{is_result_of, job_of},
};
use crate::{
    error::Error,
    event::Event,
    job_scope::JobScope,
    limits,
    transport::{
        fetch::fetch_raw,
        retry::Backoff,
        router::{Router, Target},
    },
};

/// Initial interval for polling the status of a job, which may finish without a result. Doubles after each poll.
const STATUS_POLL_INTERVAL_MIN: Duration = Duration::from_secs(1);
const STATUS_POLL_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// A handle to a published job. Cheap to clone.
///
/// Describing or cancelling the job requires permission to publish to its topic. Awaiting the result requires
/// permission to subscribe to the results topic.
///
/// ```no_run
/// # async fn example(client: arqon_sdk::Client) -> Result<(), arqon_sdk::Error> {
/// use arqon_sdk::{JobOutcome, NewEvent, ProducerOptions};
/// let producer = client.producer("demo.jobs", ProducerOptions::default()).await?;
/// let job = producer.submit(NewEvent::new("ada")).await?;
/// match job.result().await? {
///     JobOutcome::Result(result) => println!("{:?}, failed: {:?}", result.payload, result.job_error()),
///     JobOutcome::Settled => println!("done, without a result"),
///     JobOutcome::Gone => println!("no longer kept"),
/// }
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct JobHandle {
    pub(super) router: Arc<Router>,
    pub(super) results: Arc<Results>,
    topic: Arc<str>,
    partition: u32,
    offset: u64,
    /// Append time. 0 if unknown, in which case the job may also be a duplicate of another with the same id.
    time_ms: u64,
    description: Description,
}

/// Topic metadata from the first lookup, kept because the topic may be re-created under the same name.
#[derive(Clone)]
enum Description {
    Known(Arc<wire::TopicDescription>),
    Pending(Arc<OnceCell<Arc<wire::TopicDescription>>>),
}

/// What a scan of a results partition has found.
#[derive(Default)]
pub(super) struct Scan {
    /// The first result of each job, by the job's original offset.
    pub(super) results: BTreeMap<u64, Box<Event>>,
    /// The offset at which the scan stopped.
    pub(super) next: u64,
    pub(super) log_start: u64,
}

/// How a job ended.
#[derive(Clone, Debug, PartialEq)]
pub enum JobOutcome {
    /// The job has a result. Use [`Event::job_error`] to check whether it failed.
    Result(Box<Event>),
    /// A worker acknowledged the job without a result.
    Settled,
    /// The job is no longer retained, or finished so long ago that its result may have been deleted.
    Gone,
}

impl JobOutcome {
    /// The result, if there is one.
    #[must_use]
    pub fn result(&self) -> Option<&Event> {
        match self {
            Self::Result(result) => Some(result),
            Self::Settled | Self::Gone => None,
        }
    }
}

impl fmt::Debug for JobHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "JobHandle({}/{}/{})", self.topic, self.partition, self.offset)
    }
}

impl JobHandle {
    pub(crate) fn new(
        router: Arc<Router>,
        results: Arc<Results>,
        topic: Arc<str>,
        partition: u32,
        offset: u64,
        time_ms: u64,
    ) -> Self {
        let description =
            router.cached_topic(&topic).map_or_else(|| Description::Pending(Arc::default()), Description::Known);
        Self { router, results, topic, partition, offset, time_ms, description }
    }

    /// Topic, partition and offset, by which [`crate::Client::job_at`] finds the job again.
    #[must_use]
    pub fn location(&self) -> (&str, u32, u64) {
        (&self.topic, self.partition, self.offset)
    }

    /// Returns the job's status: what it needs, why it is waiting, which worker has it, its latest progress, and why
    /// attempts failed.
    ///
    /// # Errors
    /// `OFFSET_OUT_OF_RANGE` if nothing was published at this offset, `TOPIC_RECREATED`, missing permission or timeout.
    pub async fn describe(&self) -> Result<JobDescription, Error> {
        let (topic_id, recoveries) = self.topic_identity().await?;
        let topic = self.topic.to_string();
        let partition = self.partition;
        let offset = self.offset;
        let request = wire::DescribeJob { topic, partition, offset, topic_id, recoveries, ..Default::default() };
        self.request_job(Body::DescribeJob(request), "describe").await
    }

    /// The latest runs of up to 1,000 jobs of this job's partition, by job.
    pub(super) async fn latest_runs(&self, jobs: &BTreeSet<u64>) -> Result<BTreeMap<u64, u64>, Error> {
        let topic = self.topic.to_string();
        let partition = self.partition;
        let offset = self.offset;
        let request = wire::DescribeJob {
            topic,
            partition,
            offset,
            latest_runs_of: jobs.iter().copied().collect(),
            ..Default::default()
        };
        Ok(jobs
            .iter()
            .copied()
            .zip(self.request_job(Body::DescribeJob(request), "describe").await?.latest_runs)
            .collect())
    }

    /// Reads the log output and progress reports of the job's attempts. With `follow`, waits for more until the job ends.
    ///
    /// # Errors
    /// Same as [`JobHandle::describe`].
    pub async fn log(&self, follow: bool) -> Result<JobLog, Error> {
        describe_queue(&self.router, &self.topic).await?;
        let offset = self.describe().await?.offset;
        Ok(JobLog::new(self.router.clone(), self.topic.to_string(), self.partition, offset, follow))
    }

    /// Reads the steps and the checkpoint that the job has recorded. Their values need permission to read the queue.
    ///
    /// # Errors
    /// Same as [`JobHandle::describe`].
    pub async fn steps(&self, with_values: bool) -> Result<JobSteps, Error> {
        let (topic, partition, offset) = self.location();
        if !can_have_steps(&self.router, topic).await? {
            return Ok(JobSteps::default());
        }
        let request = wire::ReadSteps { topic: topic.to_owned(), partition, offset, ..Default::default() };
        JobSteps::read(&self.router, wire::ReadSteps { omits_values: !with_values, ..request }).await
    }

    /// Cancels the job. It is not delivered again, any lease is revoked, and its result is an error that starts with
    /// `CANCELLED` and includes `reason`. Returns `true` if this or an earlier call cancelled it, and `false` if it had
    /// already finished.
    ///
    /// # Errors
    /// Same as [`JobHandle::describe`].
    pub async fn cancel(&self, reason: impl Into<String>) -> Result<bool, Error> {
        JobScope::require_effects("cancel a job")?;
        let (topic_id, recoveries) = self.topic_identity().await?;
        let topic = self.topic.to_string();
        let partition = self.partition;
        let offset = self.offset;
        let reason = reason.into();
        let request = wire::CancelJob { topic, partition, offset, reason, topic_id, recoveries };
        Ok(self.request_job(Body::CancelJob(request), "cancel").await?.cancelled)
    }

    /// Answers this job, which is a question, with JSON text. Returns the token's subject, which the result has as its
    /// operator id. Needs the permission `answer`.
    ///
    /// # Errors
    /// `ALREADY_EXISTS`, naming who has answered first. `VALIDATION_ERROR` if the question has expired or was cancelled,
    /// or the answer does not fit the queue's schema. Otherwise as [`JobHandle::describe`].
    pub async fn answer(&self, json: impl Into<bytes::Bytes>) -> Result<String, Error> {
        let (topic_id, recoveries) = self.topic_identity().await?;
        let request = wire::AnswerJob {
            topic: self.topic.to_string(),
            partition: self.partition,
            offset: self.offset,
            answer: json.into(),
            id: uuid::Uuid::now_v7().as_bytes().to_vec().into(),
            topic_id,
            recoveries,
        };
        match self.router.dispatch(Body::AnswerJob(Box::new(request)), &[]).await? {
            (Body::JobAnswered(answered), _) => Ok(answered.subject),
            _ => Err(Error::unexpected(&self.topic)),
        }
    }

    /// Waits for the job to finish, without a timeout and across reconnects and leader changes. If several groups
    /// process the topic, returns the first result. If the job hands over, returns the outcome of the last step.
    ///
    /// A large result that was sent as an artifact is downloaded. All waiters of one client share one reader per
    /// partition.
    ///
    /// # Errors
    /// Only permanent errors: `TOPIC_RECREATED`, no permission to read the results, or `OFFSET_OUT_OF_RANGE` if nothing
    /// was published at this offset. After a handover, also those of [`JobHandle::final_result`].
    pub async fn result(&self) -> Result<JobOutcome, Error> {
        let own = self.own_result().await?;
        if !own.result().is_some_and(is_handover) {
            return Ok(own);
        }
        Ok(Box::pin(self.follow_to_end(own)).await?.1)
    }

    /// Like [`JobHandle::result`], for this step alone. The result may be a [reference](Event::handover) to the next.
    ///
    /// # Errors
    /// Same as [`JobHandle::result`].
    pub async fn own_result(&self) -> Result<JobOutcome, Error> {
        match self.stored_result().await? {
            JobOutcome::Result(result) if result.headers.contains_key(LARGE_PAYLOAD_HEADER) => {
                Box::pin(self.download(&result)).await
            }
            outcome => Ok(outcome),
        }
    }

    /// The result with its large payload.
    pub(super) async fn download(&self, result: &Event) -> Result<JobOutcome, Error> {
        let resolved = self.with_retries(|| self.results.resolve(&self.router, result)).await?;
        Ok(resolved.map_or(JobOutcome::Gone, JobOutcome::Result))
    }

    /// Like [`JobHandle::own_result`], but a large payload stays a reference.
    ///
    /// # Errors
    /// Same as [`JobHandle::result`].
    pub async fn stored_result(&self) -> Result<JobOutcome, Error> {
        // A client may hold a million of these futures, so each step that needs much memory is boxed.
        let waiting = match self.try_wait() {
            Some(wait) => ControlFlow::Continue(wait),
            None => Box::pin(self.begin_wait()).await?,
        };
        match waiting {
            ControlFlow::Break(outcome) => Ok(outcome),
            // A task that has used up its budget would poll each of its waits in vain, for every 128 that make progress.
            ControlFlow::Continue(wait) => unconstrained(self.finish_wait(wait)).await,
        }
    }

    async fn finish_wait(&self, mut wait: Wait) -> Result<JobOutcome, Error> {
        tokio::select! {
            biased;
            result = poll_fn(|context| wait.poll_result(context)) => result.map(JobOutcome::Result),
            () = sleep(STATUS_POLL_INTERVAL_MIN) => Box::pin(self.poll_status(wait)).await,
        }
    }

    /// Goes on waiting for the result, and checks at growing intervals whether the job has ended without one.
    async fn poll_status(&self, mut wait: Wait) -> Result<JobOutcome, Error> {
        let source = wait.source().clone();
        let mut pause = Duration::ZERO;
        loop {
            let poll_due = async {
                sleep(pause).await;
                Box::pin(self.results.status_permit(&source)).await
            };
            let status_permit = tokio::select! {
                biased;
                result = poll_fn(|context| wait.poll_result(context)) => return result.map(JobOutcome::Result),
                status_permit = poll_due => status_permit,
            };
            pause = (pause.max(STATUS_POLL_INTERVAL_MIN) * 2).min(STATUS_POLL_INTERVAL_MAX);
            let known = Box::pin(self.with_retries(|| self.describe())).await?;
            drop(status_permit);
            if ended_before_restore(&known) {
                return Ok(JobOutcome::Gone);
            }
            if has_ended(&known)
                && let Some(searched_to) = wait.searched_to()
            {
                return Box::pin(self.ended(&source, wait.job, wait.start, searched_to)).await;
            }
        }
    }

    /// Registers a wait for the result if that needs no request, as for all but the first of many jobs.
    fn try_wait(&self) -> Option<Wait> {
        let Description::Known(jobs) = &self.description else { return None };
        let source =
            ResultsPartition::new(self.router.cached_results(jobs).filter(|_| self.time_ms > 0)?, self.partition);
        self.results.try_wait(&self.router, &source, jobs, self.offset, search_start_ms(self.time_ms))
    }

    /// Registers a wait for the result, or returns the outcome if there is nothing to wait for in a results topic.
    async fn begin_wait(&self) -> Result<ControlFlow<JobOutcome, Wait>, Error> {
        let mut offset = self.offset;
        let mut is_finished = false;
        if self.time_ms == 0 {
            let known = Box::pin(self.with_retries(|| self.describe())).await?;
            if ended_before_restore(&known) {
                return Ok(ControlFlow::Break(JobOutcome::Gone));
            }
            offset = known.offset;
            is_finished = has_ended(&known);
        }
        let Some(source) = self.with_retries(|| self.results_partition()).await? else {
            while !is_finished {
                sleep(STATUS_POLL_INTERVAL_MIN).await;
                is_finished = has_ended(&Box::pin(self.with_retries(|| self.describe())).await?);
            }
            return Ok(ControlFlow::Break(JobOutcome::Settled));
        };
        let start = self.with_retries(|| self.start(&source, offset)).await?;
        if is_finished {
            return Box::pin(self.ended(&source, offset, start, start)).await.map(ControlFlow::Break);
        }
        Ok(ControlFlow::Continue(self.results.wait(&self.router, &source, self.described().await?, offset, start)))
    }

    /// The outcome of the finished job with the original offset `job`. The search for its result began at `start`, and
    /// has found none before `searched_to`.
    async fn ended(
        &self,
        source: &ResultsPartition,
        job: u64,
        start: u64,
        searched_to: u64,
    ) -> Result<JobOutcome, Error> {
        let mut scan = self.with_retries(|| self.find(source, [job].into(), searched_to)).await?;
        Ok(scan.results.remove(&job).map_or(without_result(start, scan.log_start), JobOutcome::Result))
    }

    /// Scans the results from `from` to the current end for those of the `wanted` jobs of this job's partition.
    pub(super) async fn find(
        &self,
        source: &ResultsPartition,
        mut wanted: BTreeSet<u64>,
        from: u64,
    ) -> Result<Scan, Error> {
        let jobs = self.described().await?;
        let mut scan = Scan { next: from, ..Default::default() };
        let mut end = None;
        while !wanted.is_empty() {
            // The first fetch is linearizable, so it covers every write that was acknowledged before it.
            let next = scan.next;
            let listed = wanted.iter().copied().collect();
            let select = |jobs: &[u64]| jobs.iter().map(|job| wanted.contains(job)).collect();
            let found = match source.fetch(&self.router, next, listed, Duration::ZERO, end.is_none(), select).await {
                Err(Error::Server { code: ErrorCode::OffsetOutOfRange, details, .. }) if details.log_start > next => {
                    scan.next = details.log_start;
                    continue;
                }
                found => found?,
            };
            for result in found.results {
                let job = job_of(&result).filter(|job| is_result_of(&result, jobs, *job) && wanted.remove(job));
                scan.results.extend(job.map(|job| (job, result)));
            }
            (scan.next, scan.log_start) = (found.next, found.log_start);
            if found.next >= *end.get_or_insert(found.end) || found.next <= next {
                break;
            }
        }
        Ok(scan)
    }

    /// The offset at which the search for the result starts: shortly before the job was written, if that time is known.
    pub(super) async fn start(&self, source: &ResultsPartition, offset: u64) -> Result<u64, Error> {
        let written_ms = match self.time_ms {
            0 => Box::pin(self.written_ms(offset)).await,
            written_ms => written_ms,
        };
        self.results.offset_at(&self.router, source, search_start_ms(written_ms)).await
    }

    /// The job's append time; 0 if its record is deleted or the token may not read it.
    pub(super) async fn written_ms(&self, offset: u64) -> u64 {
        let fetch = wire::Fetch {
            topic: self.topic.to_string(),
            partition: self.partition,
            offset,
            bytes_max: 1,
            ..Default::default()
        };
        let fetched = fetch_raw(&self.router, fetch, None).await;
        fetched.ok().and_then(|fetched| Some(fetched.batches.first()?.header.time_ms)).unwrap_or_default()
    }

    async fn described(&self) -> Result<&Arc<wire::TopicDescription>, Error> {
        match &self.description {
            Description::Known(known) => Ok(known),
            Description::Pending(cell) => {
                cell.get_or_try_init(|| Box::pin(self.router.describe_with_retries(&self.topic))).await
            }
        }
    }

    /// The expected topic id and the partition's recovery count.
    pub(super) async fn topic_identity(&self) -> Result<(bytes::Bytes, u32), Error> {
        let topic = self.described().await?;
        Ok((topic.topic_id.clone(), recoveries(topic, self.partition)))
    }

    /// Where the result will be stored; `None` if the topic has no results topic.
    pub(super) async fn results_partition(&self) -> Result<Option<ResultsPartition>, Error> {
        let jobs = self.described().await?;
        if jobs.results_topic.is_empty() {
            return Ok(None);
        }
        Ok(Some(ResultsPartition::new(self.router.describe_results(jobs).await?, self.partition)))
    }

    async fn request_job(&self, request: Body, verb: &str) -> Result<JobDescription, Error> {
        let target = Target::Leader { topic: self.topic.to_string(), partition: self.partition };
        let what = format!("{verb} job {}/{}/{}", self.topic, self.partition, self.offset);
        match self.router.request(&target, &request, &[], 0, &what).await? {
            (Body::JobDescription(known), _) => Ok(known),
            _ => Err(Error::unexpected(&what)),
        }
    }

    /// Retries until success or a permanent error.
    pub(crate) async fn with_retries<T, F: Future<Output = Result<T, Error>>>(
        &self,
        request_job: impl Fn() -> F,
    ) -> Result<T, Error> {
        let mut backoff = Backoff::new(&self.router.options);
        loop {
            match request_job().await {
                Err(error) if error.is_transient() => sleep(backoff.after(&error)).await,
                answer => return answer,
            }
        }
    }
}

/// The outcome of a finished job whose result would be at or after `start`, but was not found.
pub(super) fn without_result(start: u64, log_start: u64) -> JobOutcome {
    // If the log now starts at or after `start`, retention may have deleted the result.
    if log_start == 0 || start > log_start { JobOutcome::Settled } else { JobOutcome::Gone }
}

pub(super) fn has_ended(known: &JobDescription) -> bool {
    matches!(known.state(), JobState::Done | JobState::Gone)
}

/// Whether the job was restored from a topic backup as ended. A backup has no results, so its outcome is unknown.
fn ended_before_restore(known: &JobDescription) -> bool {
    has_ended(known) && known.expires_ms == RESTORED_ENDED_MS
}

/// The earliest time that the result of a job can have, by the clock of another leader.
fn search_start_ms(written_ms: u64) -> u64 {
    written_ms.saturating_sub(limits::CLOCK_SKEW_MAX.as_millis() as u64)
}
