//! How an executor serves one queue.
//!
//! The kinds of worker differ only in these settings:
//!
//! | setting | operators, shims, `arqon work` | Python |
//! |---|---|---|
//! | [`QueueSettings::prefetches`] | no | yes |
//! | [`QueueSettings::abandons_calls`] | no | yes |
//! | [`QueueSettings::retries_alone`] | no | yes |
//! | [`QueueSettings::records_calls`] | no | yes |

use std::{sync::Arc, time::Duration};

use tokio::sync::Semaphore;

use super::{Backoff, Lane, failed_result};
use crate::{
    client::Client,
    error::Error,
    event::{Event, NewEvent},
    limits,
    silence::SilenceHook,
    worker::options::{Replays, WorkerOptions},
};

/// Builds the result of a failed job from an error message.
pub type Failure = Arc<dyn Fn(&Event, &str) -> NewEvent + Send + Sync>;

/// The settings that may depend on a job's schema.
#[derive(Clone, Debug, Default)]
pub struct HandlerSettings {
    /// How long one call may take.
    pub timeout: Option<Duration>,
    /// For a retry without a delay of its own. By default as [`crate::Job::pause_after`].
    pub backoff: Option<Backoff>,
    /// The schema of results that set none.
    pub result_schema: String,
}

/// Start from [`QueueSettings::new`].
#[derive(Clone)]
pub struct QueueSettings {
    /// The jobs topic.
    pub topic: String,
    /// Its `parallelism` counts calls. A [`super::Presence`] replaces its `worker` and `operator_id`.
    pub worker: WorkerOptions,
    /// Whether to take replayed jobs.
    pub replays: Replays,
    /// See [`Client::schema_worker`].
    pub schemas: Vec<String>,
    /// See [`crate::Worker::set_labels`].
    pub labels: Vec<String>,
    /// By default that of the queue. If it is empty, jobs are acknowledged without a result.
    pub results_topic: Option<String>,
    /// For the jobs that no entry of `handlers_by_schema` matches.
    pub handler: HandlerSettings,
    /// The jobs of one call all have the same handler.
    pub handlers_by_schema: Vec<(String, HandlerSettings)>,
    /// The most jobs in one call.
    pub batch_size: usize,
    /// How long the first job of a batch waits for more.
    pub linger: Duration,
    /// How long running calls may take after a stop.
    pub drain: Duration,
    /// See [`Client::set_silence_hook`].
    pub silence: Option<SilenceHook>,
    /// Default headers of successful results.
    pub provenance: Vec<(&'static str, String)>,
    /// By default [`failed_result`].
    pub failure: Failure,
    /// Leases as many further jobs as short calls will soon need, unless jobs run at most once.
    pub prefetches: bool,
    /// User code cannot be stopped, so the executor itself ends the attempts of a call at its timeout and after the drain.
    pub abandons_calls: bool,
    /// A job with a failed attempt joins no batch, so that it cannot use up the attempts of other jobs.
    pub retries_alone: bool,
    /// Results list the side calls of their attempt. See [`super::Attempt::set_calls`].
    pub records_calls: bool,
    /// Limits the calls of several queues together.
    pub shared_slots: Option<Arc<Semaphore>>,
    /// Leases only during [`super::Queue::take`], which then returns `None` if the queue has no job (ADR 64).
    pub in_turns: bool,
    /// Where its calls wait, instead of [`super::Executor::next`].
    pub lane: Option<Lane>,
}

impl QueueSettings {
    /// Single jobs, no timeout, and 20 s to drain.
    pub fn new(topic: impl Into<String>, worker: WorkerOptions) -> Self {
        Self {
            topic: topic.into(),
            worker,
            replays: Replays::No,
            schemas: Vec::new(),
            labels: Vec::new(),
            results_topic: None,
            handler: HandlerSettings::default(),
            handlers_by_schema: Vec::new(),
            batch_size: 1,
            linger: Duration::ZERO,
            drain: Duration::from_secs(20),
            silence: None,
            provenance: Vec::new(),
            failure: Arc::new(failed_result),
            prefetches: false,
            abandons_calls: false,
            retries_alone: false,
            records_calls: false,
            shared_slots: None,
            in_turns: false,
            lane: None,
        }
    }

    /// Checks the topics and permissions without taking a job.
    ///
    /// # Errors
    /// As [`Client::check_worker`].
    pub async fn check(&self, client: &Client) -> Result<(), Error> {
        client.check_worker(&self.topic, &self.worker.group).await?;
        match self.results_topic.as_deref() {
            None | Some("") => Ok(()),
            Some(topic) => client.describe_topic(topic).await.map(drop),
        }
    }

    /// The most jobs that run at once.
    pub(super) fn job_count(&self) -> usize {
        self.worker.parallelism.saturating_mul(self.batch_size)
    }

    /// The options of the worker, which counts jobs.
    pub(super) fn worker_options(&self) -> WorkerOptions {
        // Turns limit such a worker. Its extra slots are for jobs whose results are being stored.
        let held_count = self.job_count().saturating_mul(if self.in_turns { 2 } else { 1 });
        WorkerOptions { parallelism: held_count.min(limits::PARALLELISM_MAX), ..self.worker.clone() }
    }

    /// The index of a job's handler in `handlers_by_schema`, if it is there.
    pub(super) fn route(&self, job: &Event) -> Option<usize> {
        self.handlers_by_schema.iter().position(|(schema, _)| schema.as_str() == &*job.schema)
    }

    pub(super) fn handler_of(&self, job: &Event) -> &HandlerSettings {
        self.route(job).map_or(&self.handler, |index| &self.handlers_by_schema[index].1)
    }
}
