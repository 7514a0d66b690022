//! Runs the jobs of any number of queues, for every kind of worker (ADR 65).
//!
//! The executor decides when a job starts and how its attempt ends. A kind of worker only calls user code and stops it.
//!
//! ```text
//!   Worker ──► Queue ──► Lane ──► Call ──► user code ──► Attempt::end ──► Worker
//!   leases     slots     FIFO     timeout                result, retry
//! ```
//!
//! ```no_run
//! # async fn example(client: arqon_sdk::Client) -> Result<(), arqon_sdk::Error> {
//! use arqon_sdk::executor::{End, Executor, QueueSettings};
//! use arqon_sdk::{NewEvent, WorkerOptions};
//! let executor = Executor::new(&client);
//! executor.serve(QueueSettings::new("shout.jobs", WorkerOptions::default()), None).await?;
//! while let Some(call) = executor.next().await {
//!     for attempt in call.attempts() {
//!         let loud = attempt.job().event.payload.to_ascii_uppercase();
//!         attempt.end(End::Result(NewEvent::new(loud))).await;
//!     }
//! }
//! executor.finish().await
//! # }
//! ```

mod attempt;
mod background;
mod backoff;
mod call;
mod drain;
mod intake;
mod lane;
mod prefetch;
mod presence;
mod queue;
mod results;
mod settings;
mod timeouts;

use std::sync::{Arc, OnceLock};

use antidote::Mutex;
use arqon_proto::wire::{self, ErrorCode};
use futures_util::future::join_all;
use tokio::sync::watch;

pub use self::{
    attempt::{Attempt, End, Ended},
    backoff::Backoff,
    call::{Call, Interrupt, Singles},
    drain::{RequeueHold, Stage},
    lane::Lane,
    presence::Presence,
    queue::Queue,
    results::{failed_result, given_job_id, job_id, outcome_of},
    settings::{Failure, HandlerSettings, QueueSettings},
};
use crate::{client::Client, error::Error};

/// Serves queues until it is stopped. Dropping it stops them without a drain.
pub struct Executor {
    client: Client,
    lane: Lane,
    shared: Arc<Shared>,
}

/// What the queues and lanes know of their executor.
#[derive(Default)]
struct Shared {
    queues: Mutex<Vec<Queue>>,
    stage: watch::Sender<Stage>,
    error: OnceLock<Error>,
    /// The queue of the latest call that has outlasted its timeout.
    stuck: watch::Sender<Option<Queue>>,
}

impl Shared {
    fn queues(&self) -> Vec<Queue> {
        self.queues.lock().clone()
    }

    fn advance(&self, stage: Stage) {
        drain::advance(&self.stage, stage);
        self.queues().iter().for_each(|queue| queue.advance(stage));
    }

    fn fail(&self, error: Error) {
        self.error.get_or_init(|| error);
        self.advance(Stage::Draining);
    }
}

impl Executor {
    /// An executor without queues.
    #[must_use]
    pub fn new(client: &Client) -> Self {
        let shared = Arc::<Shared>::default();
        Self { client: client.clone(), lane: Lane::new(shared.stage.subscribe()), shared }
    }

    /// Starts to lease the jobs of a queue, as the operator of `presence` if there is one.
    ///
    /// # Errors
    /// As [`Client::worker`] and [`Client::set_silence_hook`].
    pub async fn serve(&self, settings: QueueSettings, presence: Option<Arc<Presence>>) -> Result<Queue, Error> {
        let queue = Queue::open(self, settings, presence).await?;
        self.shared.queues.lock().push(queue.clone());
        queue.advance(self.stage());
        Ok(queue)
    }

    /// Checks the queue, registers an operator for it, and serves it.
    ///
    /// # Errors
    /// As [`QueueSettings::check`], [`Presence::start`] and [`Executor::serve`].
    pub async fn serve_as(
        &self,
        mut registration: wire::OperatorRegistration,
        settings: QueueSettings,
    ) -> Result<Queue, Error> {
        settings.check(&self.client).await?;
        if !registration.app.is_empty() {
            let group = settings.worker.group.clone();
            registration.app_queues = vec![wire::AppQueue { topic: settings.topic.clone(), group }];
        }
        registration.resource_limits.get_or_insert_default().max_parallel_jobs = settings.job_count() as u32;
        let presence = Presence::start(&self.client, registration).await?;
        let served = self.serve(settings, Some(presence.clone())).await;
        if served.is_err() {
            presence.leave().await;
        }
        served
    }

    /// [`Lane::next`] for the queues without a lane of their own.
    pub async fn next(&self) -> Option<Call> {
        self.lane.next().await
    }

    /// A lane for [`QueueSettings::lane`].
    #[must_use]
    pub fn lane(&self) -> Lane {
        Lane::new(self.shared.stage.subscribe())
    }

    /// How far the stop of the whole executor has come. A queue may be further.
    #[must_use]
    pub fn stage(&self) -> Stage {
        *self.shared.stage.borrow()
    }

    /// Resolves once it has been asked to stop, or has failed.
    pub async fn stopping(&self) {
        drain::reached(&self.shared.stage, Stage::Draining).await;
    }

    /// Stops leasing. Running calls have the drain time of their queue.
    pub fn stop(&self) {
        self.advance(Stage::Draining);
    }

    /// [`Queue::advance`] for all queues.
    pub fn advance(&self, stage: Stage) {
        self.shared.advance(stage);
    }

    /// Stops because no later job can succeed.
    pub fn fail(&self, error: Error) {
        self.shared.fail(error);
    }

    /// The first fatal error.
    #[must_use]
    pub fn error(&self) -> Option<Error> {
        self.shared.error.get().cloned()
    }

    /// Changes whenever an [abandoned](QueueSettings::abandons_calls) call still runs well after its timeout.
    #[must_use]
    pub fn stuck_queues(&self) -> watch::Receiver<Option<Queue>> {
        self.shared.stuck.subscribe()
    }

    /// Resolves once it has stopped, and holds no more jobs.
    pub async fn closed(&self) {
        self.stopping().await;
        for queue in self.shared.queues() {
            queue.reached(Stage::Closed).await;
        }
    }

    /// Stops, waits for the drain and for the reports of pulses, and deregisters the operators.
    ///
    /// # Errors
    /// The first fatal error.
    pub async fn finish(&self) -> Result<(), Error> {
        self.stop();
        // Deregistering counts open leases as failed attempts, so the jobs must be returned first.
        self.closed().await;
        self.client.wait_for_pulses().await;
        let queues = self.shared.queues();
        join_all(queues.iter().filter_map(Queue::presence).map(|presence| presence.leave())).await;
        self.error().map_or(Ok(()), Err)
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        self.advance(Stage::Overdue);
    }
}

/// Whether the bus permanently rejects this worker.
fn is_fatal(error: &Error) -> bool {
    use ErrorCode::{AuthenticationFailed, AuthorizationDenied, TargetNotFound, UnsupportedVersion};
    matches!(error, Error::Closed)
        || matches!(
            error.code(),
            Some(AuthenticationFailed | AuthorizationDenied | TargetNotFound | UnsupportedVersion)
        )
}

/// Whether the bus rejects the content of a request, so that a different one may be accepted.
fn is_rejection(error: &Error) -> bool {
    matches!(error, Error::Invalid { .. })
        || matches!(error.code(), Some(ErrorCode::ValidationError | ErrorCode::PolicyBlocked))
}
