//! Runs the jobs of all open cases on workers, in bounded memory.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use antidote::Mutex;
use arqon_admin::{Connector, Control, Error};
use arqon_proto::provenance::{REPLAY_MEMBERS_HEADER, REPLAY_STEP_HEADER, STEP_OF_HEADER};
use arqon_proto::wire::StepRecording;
use arqon_sdk::{Artifact, Client, Event};
use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::{Notify, OnceCell, Semaphore, SemaphorePermit, SetOnce};

use super::budget::{Budget, Purse};
use super::digests::{JSON_DIGEST_HEADER, JsonDigests};
use super::feeder::Feeder;
use super::plan::{Operator, Side};
use super::{Edges, Plan, Step};
use crate::{Replay, StepUses, waiting_reason};

/// Above this many bytes of open traces, no case starts and only one continues.
const OPEN_SIZE_MAX: usize = 256 << 20;
/// Jobs that await their result, over all queues.
const OPEN_JOB_COUNT_MAX: usize = 1_024;
/// How long a release waits for workers of the live version that have stopped. It then does without them.
const LIVE_WORKER_TIMEOUT: Duration = Duration::from_secs(15);

/// What the cases of one driver share.
pub(super) struct Runner {
    pub client: Client,
    pub plan: Plan,
    pub edges: Edges,
    pub budget: Budget,
    feeders: BTreeMap<(String, Operator), LazyFeeder>,
    open_jobs: Semaphore,
    open_size: AtomicUsize,
    /// Held by the one case that may continue above [`OPEN_SIZE_MAX`].
    overdraft: Semaphore,
}

/// Started at its first job, so that a queue which no case reaches needs neither a permission nor a worker.
#[derive(Default)]
struct LazyFeeder {
    wanted: Notify,
    started: SetOnce<Feeder>,
    /// Since when its open jobs have had no worker.
    unserved_since: Mutex<Option<Instant>>,
    /// Set once a release no longer waits for this old version.
    abandoned: SetOnce<()>,
}

impl Runner {
    pub(super) fn new(client: Client, plan: &Plan) -> Result<Self, Error> {
        Ok(Self {
            client,
            plan: plan.clone(),
            edges: Edges::compile(&plan.shape)?,
            budget: Budget::new(plan),
            feeders: plan.runs().into_iter().map(|run| (run, LazyFeeder::default())).collect(),
            open_jobs: Semaphore::new(OPEN_JOB_COUNT_MAX),
            open_size: AtomicUsize::new(0),
            overdraft: Semaphore::new(1),
        })
    }

    /// Feeds the jobs to their queues until a feeder fails. It must be polled while cases run.
    pub(super) async fn feed(&self, connect: &dyn Connector, parent: &Replay, driver: u64) -> Error {
        let mut feeding = FuturesUnordered::new();
        for (index, ((topic, operator), lazy)) in self.feeders.iter().enumerate() {
            feeding.push(async move {
                lazy.wanted.notified().await;
                match Feeder::start(connect, self.client.clone(), parent, driver, index, topic, operator).await {
                    Ok((feeder, control, results)) => {
                        _ = lazy.started.set(feeder);
                        lazy.started.wait().await.serve(connect, control, results).await.at(topic)
                    }
                    Err(error) => error.at(topic),
                }
            });
        }
        feeding.next().await.unwrap_or_else(|| Error::failed("the plan runs no task"))
    }

    /// The missing workers that open jobs wait for. Empty if there are none.
    pub(super) async fn waits_for(&self, control: &mut Control) -> String {
        let mut reasons = Vec::new();
        for ((topic, operator), lazy) in self.feeders.iter().filter(|(_, lazy)| !lazy.abandoned.initialized()) {
            let waiting = match lazy.started.get() {
                Some(feeder) => feeder.waiting(control).await,
                None => None,
            };
            let is_unserved =
                matches!(&waiting, Some(Ok(child)) if !child.has_workers() || child.waits_for().is_some());
            let mut since = lazy.unserved_since.lock();
            *since = is_unserved.then(|| since.unwrap_or_else(Instant::now));
            let is_optional =
                self.plan.live.is_some() && self.plan.operator_at(topic, Side::New).as_ref() != Some(operator);
            if is_optional && since.is_some_and(|since| since.elapsed() >= LIVE_WORKER_TIMEOUT) {
                _ = lazy.abandoned.set(());
            }
            reasons.extend(waiting.and_then(|waiting| match waiting {
                Ok(child) => waiting_reason(&child, &[]),
                Err(error) => Some(format!("{topic} takes no jobs: {error}")),
            }));
        }
        reasons.join("; ")
    }

    pub(super) fn is_full(&self) -> bool {
        self.open_size.load(Relaxed) > OPEN_SIZE_MAX
    }

    pub(super) fn open_case(&self) -> OpenCase<'_> {
        OpenCase {
            runner: self,
            purse: self.budget.purse(),
            uses: Mutex::default(),
            digests: JsonDigests::default(),
            size: AtomicUsize::new(0),
            overdraft: OnceCell::new(),
        }
    }
}

/// One case's share of the runner's memory. Dropping it returns that share.
pub(super) struct OpenCase<'a> {
    pub runner: &'a Runner,
    pub purse: Purse<'a>,
    pub uses: Mutex<StepUses>,
    pub digests: JsonDigests,
    size: AtomicUsize,
    overdraft: OnceCell<()>,
}

impl OpenCase<'_> {
    pub(super) fn charge(&self, size: usize) {
        self.size.fetch_add(size, Relaxed);
        self.runner.open_size.fetch_add(size, Relaxed);
    }

    /// Waits until the case may take more memory.
    async fn permit(&self) -> Result<SemaphorePermit<'_>, Error> {
        loop {
            let permit = self.runner.open_jobs.acquire().await.map_err(Error::failed)?;
            if !self.runner.is_full() || self.overdraft.initialized() {
                return Ok(permit);
            }
            // The case that has the overdraft needs permits to finish.
            drop(permit);
            self.overdraft.get_or_try_init(|| self.take_overdraft()).await?;
        }
    }

    async fn take_overdraft(&self) -> Result<(), Error> {
        self.runner.overdraft.acquire().await.map_err(Error::failed)?.forget();
        Ok(())
    }

    /// Downloads the large payload of a result.
    pub(super) async fn load(&self, result: &Event) -> Result<Bytes, Error> {
        let client = &self.runner.client;
        if let Ok(name) = result.payload_reference().unwrap_or_default().parse::<Artifact>() {
            // First, so that all cases cannot start their downloads at once.
            self.charge(Box::pin(client.artifact_reader(&name)).await?.size() as usize);
        }
        let _permit = self.permit().await?;
        Ok(Box::pin(client.resolve_payload(result.clone())).await?.payload)
    }

    /// Runs a step on a worker, and returns its result. `None` if that version was abandoned.
    pub(super) async fn run(
        &self,
        step: &Step,
        operator: &Operator,
        recording: &StepRecording,
    ) -> Result<Option<Event>, Error> {
        let run = (step.input.topic.to_string(), operator.clone());
        let lazy = self.runner.feeders.get(&run).ok_or_else(|| Error::failed("the plan does not run it").at(&run.0))?;
        lazy.wanted.notify_one();
        let feeder = lazy.started.wait().await;
        let _permit = self.permit().await?;
        let mut job = step.input.clone();
        job.headers.remove(STEP_OF_HEADER);
        job.headers.remove(JSON_DIGEST_HEADER);
        job.headers.remove(REPLAY_MEMBERS_HEADER);
        job.headers.insert(REPLAY_STEP_HEADER.to_owned(), "1".to_owned());
        if let Some(members) = &step.members {
            job = Box::pin(self.runner.client.with_replayed_members(job, members)).await?;
        }
        let job = Box::pin(self.runner.client.with_recording(job, recording)).await?;
        tokio::select! {
            biased;
            _ = lazy.abandoned.wait() => Ok(None),
            result = Box::pin(feeder.run(job)) => result.map(Some),
        }
    }
}

impl Drop for OpenCase<'_> {
    fn drop(&mut self) {
        self.runner.open_size.fetch_sub(*self.size.get_mut(), Relaxed);
        self.runner.overdraft.add_permits(usize::from(self.overdraft.initialized()));
    }
}
