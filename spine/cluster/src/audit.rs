//! The audit log: who changed what. The ports run every changing request through [`AuditLog::perform`].
//!
//! ```text
//!   classify ──> run the request ──> queue its record ──> wait until stored ──> respond
//!   change.rs    in a task of its    rejections within    writer.rs; with a
//!                own                 budget.rs            timeout
//! ```
//!
//! A record that is not stored in time goes to the node's log and stays queued. While the queue is full, only repairs and
//! stops are served.

mod budget;
mod change;
pub mod read;
mod record;
mod writer;

use std::{sync::Arc, time::Duration};

use antidote::{Mutex, MutexGuard};
use arqon_proto::{
    Session,
    wire::{Canary, EndDrainCommand, frame::Body},
};
use arqon_spine_core::{
    error::{Error, ErrorKind, error},
    panics::catch_panic,
};
use futures_util::future::{BoxFuture, join, join_all};
use prometheus_client::registry::Registry;
use prost::Message;
use tokio::{
    sync::{Semaphore, oneshot, watch},
    time::{Instant, sleep, timeout},
};

pub(crate) use self::record::restore_record;
use self::{
    budget::Budgets,
    change::{Class, Classifier},
    record::{AuditRecord, Outcome},
    writer::Writer,
};
pub use self::{change::Change, record::Origin};
use crate::{cluster::Health, routing::Router};

/// Maximum number of changes in progress. Their records outlive the connections that requested them.
const RUNNING_COUNT_MAX: u32 = 32_768;
/// How long a response waits for its record.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);
/// The same for an operator stop, whose caller must learn at once whether it worked.
const STOP_STORE_TIMEOUT: Duration = Duration::from_millis(250);
/// How often the attempts beyond a budget are summed up.
const SUMMARY_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_AFTER_MS: u32 = 1_000;

/// Records the changes that this node serves.
pub struct AuditLog {
    router: Arc<Router>,
    health: Arc<Health>,
    classifier: Classifier,
    budgets: Mutex<Budgets>,
    writer: Writer,
    running: Arc<Semaphore>,
    is_closing: watch::Sender<bool>,
}

/// The result of a change.
pub struct Performed<T> {
    pub result: Result<T, Error>,
    /// Whether its record is not in the audit topic yet.
    pub is_pending: bool,
}

impl AuditLog {
    pub fn new(router: Arc<Router>, health: Arc<Health>) -> Self {
        Self {
            writer: Writer::new(router.clone()),
            router,
            health,
            classifier: Classifier::default(),
            budgets: Mutex::default(),
            running: Arc::new(Semaphore::new(RUNNING_COUNT_MAX as usize)),
            is_closing: watch::Sender::new(false),
        }
    }

    /// The change that a control call asks for, if any. `message` is the name of the request's type.
    pub fn change_in_call(&self, message: &'static str, request: &impl Message) -> Option<Change> {
        self.classifier.of_message(message, &|| request.encode_to_vec())
    }

    /// The change that a frame asks for, if any.
    pub fn change_in_frame(&self, session: &Session, request: &Body) -> Option<Change> {
        // Clients send this frame at every start, to make sure that a topic exists.
        if let Body::CreateTopic(create) = request
            && create.config.as_ref().is_some_and(|config| self.router.topic(session, &config.name).is_ok())
        {
            return None;
        }
        self.classifier.of_frame(request)
    }

    /// Runs `operation` and records its outcome. If the caller gives up, the operation is cancelled and recorded with an
    /// unknown outcome: otherwise its retries could undo a change that the caller makes next.
    pub async fn perform<T: Send + 'static>(
        self: &Arc<Self>,
        (session, origin): (Arc<Session>, Origin),
        change: Change,
        operation: BoxFuture<'static, Result<T, Error>>,
    ) -> Performed<T> {
        let (mut reply, mut result) = oneshot::channel();
        let operation = Box::pin(async move {
            let result = tokio::select! {
                biased;
                result = catch_panic(operation) => result,
                () = reply.closed() => Err(error(ErrorKind::UnknownOutcome, "the caller stopped waiting")),
            };
            let status = result.as_ref().map(drop).map_err(Error::clone);
            // The caller may have stopped waiting.
            let _ = reply.send(result);
            status
        });
        match self.clone().spawn(session, origin, change, operation).await {
            Ok(is_pending) => {
                Performed { result: result.try_recv().unwrap_or_else(|_| Err(interrupted())), is_pending }
            }
            Err(refusal) => Performed { result: Err(refusal), is_pending: false },
        }
    }

    /// Returns whether the record is pending. The future is boxed so that it is compiled once for all operations.
    fn spawn(
        self: Arc<Self>,
        session: Arc<Session>,
        origin: Origin,
        change: Change,
        operation: BoxFuture<'static, Result<(), Error>>,
    ) -> BoxFuture<'static, Result<bool, Error>> {
        Box::pin(async move {
            let permit = self.running.clone().try_acquire_owned();
            let class = change.class;
            if !matches!(class, Class::Repair | Class::Stop) && (permit.is_err() || self.writer.is_full()) {
                let message =
                    "too many changes wait for the audit topic, so this one was not made; see `arqon cluster status`";
                return Err(error(ErrorKind::Overloaded, message).retry_after(RETRY_AFTER_MS));
            }
            let task = tokio::spawn(async move {
                let mut is_closing = self.is_closing.subscribe();
                let status = tokio::select! {
                    biased;
                    status = operation => status,
                    _ = is_closing.wait_for(|is_closing| *is_closing) => Err(interrupted()),
                };
                let outcome = Outcome::of(&status);
                if !self.budgets().admit(&session, class, outcome, Instant::now()) {
                    return false;
                }
                let record = AuditRecord::of_change(&session, origin, change, status);
                let is_stored =
                    self.store(record, if class == Class::Stop { STOP_STORE_TIMEOUT } else { STORE_TIMEOUT }).await;
                drop(permit);
                !is_stored
            });
            task.await.map_err(|_| interrupted())
        })
    }

    fn budgets(&self) -> MutexGuard<'_, Budgets> {
        self.budgets.lock()
    }

    /// Returns whether the record was stored within `wait`.
    async fn store(&self, record: AuditRecord, wait: Duration) -> bool {
        let record = record.encode(self.router.node, self.health.clock.now_ms());
        let payload = record.payload.clone();
        let is_stored = self.writer.write(record, wait).await;
        if !is_stored {
            let record = String::from_utf8_lossy(&payload);
            tracing::warn!(%record, "an audit record is not stored yet; this is its only copy if the node stops first");
        }
        is_stored
    }

    /// Records that the cluster itself has rolled back a canary.
    pub(crate) async fn record_rollback(&self, canary: &Canary, reason: &str) {
        self.store(AuditRecord::of_rollback(canary, reason), STORE_TIMEOUT).await;
    }

    /// Records that the cluster itself has retired a draining version of an app.
    pub(crate) async fn record_drain_end(&self, end: &EndDrainCommand) {
        self.store(AuditRecord::of_drain_end(end), STORE_TIMEOUT).await;
    }

    async fn store_summaries(&self) {
        let summaries = self.budgets().take_summaries();
        join_all(summaries.into_iter().map(|summary| self.store(AuditRecord::of_summary(summary), STORE_TIMEOUT)))
            .await;
    }

    /// Writes records until the node stops.
    pub async fn run(self: Arc<Self>) {
        let summaries = async {
            loop {
                sleep(SUMMARY_INTERVAL).await;
                self.store_summaries().await;
            }
        };
        tokio::select! {
            () = self.writer.run() => {}
            () = summaries => {}
        }
    }

    /// Interrupts the changes that are still running, and stores the last records.
    pub async fn close(&self) {
        self.is_closing.send_replace(true);
        let idle = timeout(2 * STORE_TIMEOUT, self.running.acquire_many(RUNNING_COUNT_MAX));
        drop(join(idle, self.store_summaries()).await);
    }

    pub fn register(&self, registry: &mut Registry) {
        self.writer.register(registry);
    }
}

fn interrupted() -> Error {
    error(ErrorKind::UnknownOutcome, "the node stopped before the change was finished")
}
