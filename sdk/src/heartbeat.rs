//! Keeps all operators of a client registered, with one heartbeat.
//!
//! Their registrations name a roster (see [`arqon_proto::operator`]). If the broker refuses the roster's heartbeat, they
//! register again under a new name. That repairs every disagreement: a broker that has forgotten an operator, an
//! operator that was dropped without leaving, and a token that has lost a permission.

mod member;
#[cfg(test)]
mod tests;

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use antidote::{Mutex, MutexGuard};
use arqon_proto::{
    BatchBuilder, Compression, ProducerStamp, Record,
    operator::OPERATOR_TOPIC,
    wire::{self, ErrorCode},
};
use bytes::BytesMut;
use futures_util::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use tokio::{
    task::AbortHandle,
    time::{Instant, MissedTickBehavior, interval_at},
};
use uuid::Uuid;

pub use self::member::OperatorState;
use self::member::{Member, Message};
use crate::{error::Error, job_scope::JobScope, limits, session::Session};

/// Every nth heartbeat repeats the registrations, because retention deletes old records.
const REGISTRATION_EVERY: u64 = 12;
/// After a longer silence, some nodes may have removed the operators.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Resolves when a queued batch is written.
pub type Written = BoxFuture<'static, Result<(), Error>>;

/// Where registrations and heartbeats are written.
pub trait OperatorTopic: Send + Sync {
    /// Queues `records` as one batch, behind all earlier ones.
    fn append(&self, records: Vec<Record>) -> BoxFuture<'_, Result<Written, Error>>;
}

impl OperatorTopic for Session {
    fn append(&self, records: Vec<Record>) -> BoxFuture<'_, Result<Written, Error>> {
        Box::pin(async move {
            let mut builder = BatchBuilder::new();
            for record in &records {
                builder.push(record).map_err(|error| Error::invalid("registration", error.to_string()))?;
            }
            // The broker discards the stamp. It tells the lane, and a Shield's, that the batch is safe to retry.
            let stamp = ProducerStamp { id: Uuid::new_v4().into_bytes(), epoch: 0, base_sequence: 0 };
            let mut batch = BytesMut::new();
            builder.build(Compression::None, Some(stamp)).encode_into(&mut batch);
            let produce = wire::Produce { topic: OPERATOR_TOPIC.to_owned(), ..Default::default() };
            let submitted = self.submit(produce, batch.freeze()).await?;
            Ok(submitted.outcome().map(|outcome| outcome.map(drop)).boxed())
        })
    }
}

/// The heartbeat of a client. Its task runs while it has operators.
pub struct Heartbeat {
    topic: Box<dyn OperatorTopic>,
    interval: Duration,
    operators: Mutex<Operators>,
    /// The roster's name. Locked while a batch is built and queued, so that nothing follows an operator's departure.
    roster: tokio::sync::Mutex<String>,
}

#[derive(Default)]
struct Operators {
    members: Vec<Arc<Member>>,
    task: Option<AbortHandle>,
}

fn roster_name() -> String {
    Uuid::new_v4().simple().to_string()
}

impl Heartbeat {
    /// A heartbeat without operators.
    pub fn new(topic: impl OperatorTopic + 'static, interval: Duration) -> Arc<Self> {
        Arc::new(Self { topic: Box::new(topic), interval, operators: Mutex::default(), roster: roster_name().into() })
    }

    /// Registers an operator and includes it in the following heartbeats.
    ///
    /// # Errors
    /// The bus is unreachable or rejects the registration.
    pub async fn join(
        self: Arc<Self>,
        registration: wire::OperatorRegistration,
        state: Arc<dyn OperatorState>,
    ) -> Result<Registered, Error> {
        JobScope::require_effects("register an operator")?;
        let registered = Registered { heartbeat: self.clone(), member: Arc::new(Member::new(registration, state)) };
        registered.register().await?;
        self.add(registered.member.clone());
        Ok(registered)
    }

    /// The operator with this instance name.
    pub(crate) fn registration_of(&self, instance: &str) -> Option<wire::OperatorRegistration> {
        self.lock().members.iter().map(|it| &it.registration).find(|it| it.instance == instance).cloned()
    }

    fn lock(&self) -> MutexGuard<'_, Operators> {
        self.operators.lock()
    }

    fn add(self: &Arc<Self>, member: Arc<Member>) {
        let mut operators = self.lock();
        operators.members.push(member);
        if operators.task.as_ref().is_none_or(AbortHandle::is_finished) {
            operators.task = Some(tokio::spawn(self.clone().run()).abort_handle());
        }
    }

    fn remove(&self, member: &Arc<Member>) {
        member.end();
        let mut operators = self.lock();
        operators.members.retain(|other| !Arc::ptr_eq(other, member));
        if operators.members.is_empty()
            && let Some(task) = operators.task.take()
        {
            task.abort();
        }
    }

    /// The operators whose last message was written, and the others.
    fn members(&self) -> (Vec<Arc<Member>>, Vec<Arc<Member>>) {
        self.lock().members.iter().cloned().partition(|member| member.is_registered())
    }

    async fn run(self: Arc<Self>) {
        let mut ticks = interval_at(Instant::now() + self.interval, self.interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        for count in 1u64.. {
            // Use the wall clock, because the monotonic clock stops while the machine is suspended.
            let silent_since = SystemTime::now();
            ticks.tick().await;
            let was_suspended = silent_since.elapsed().is_ok_and(|time| time > SILENCE_MAX);
            let (registered, failed) = self.members();
            if was_suspended || count % REGISTRATION_EVERY == 0 {
                self.replace_roster(&registered).await;
            } else {
                match self.renew(&registered).await {
                    // The lane reports the refusal of a retried batch as an unknown outcome.
                    Err(error) if !error.is_transient() || error.code() == Some(ErrorCode::UnknownOutcome) => {
                        self.replace_roster(&registered).await
                    }
                    written => report(&registered, &written),
                }
            }
            self.register(&failed).await;
        }
    }

    /// Sends one heartbeat for `members`.
    async fn renew(&self, members: &[Arc<Member>]) -> Result<(), Error> {
        let message = if members.len() > 1 { Message::Roster } else { Message::Heartbeat };
        self.send(members, message).await
    }

    async fn replace_roster(&self, members: &[Arc<Member>]) {
        *self.roster.lock().await = roster_name();
        self.register(members).await;
    }

    /// Registers `members` in as few batches as possible. A refused batch is halved until the refused operators are alone.
    async fn register(&self, members: &[Arc<Member>]) {
        let mut batches = vec![members];
        while !batches.is_empty() {
            let mut sends = Vec::new();
            for batch in &batches {
                sends.push(self.register_or_split(batch));
            }
            let halves = join_all(sends).await;
            batches = halves.concat();
        }
    }

    /// Returns the batches to try instead, if any.
    async fn register_or_split<'a>(&self, members: &'a [Arc<Member>]) -> Vec<&'a [Arc<Member>]> {
        let size: usize = members.iter().map(|member| member.size()).sum();
        let can_split = members.len() > 1;
        if size <= limits::BATCH_SIZE || !can_split {
            let written = self.send(members, Message::Registration).await;
            let code = written.as_ref().err().and_then(Error::code);
            if !can_split || !matches!(code, Some(ErrorCode::AuthorizationDenied | ErrorCode::ValidationError)) {
                report(members, &written);
                return Vec::new();
            }
        }
        members.chunks(members.len().div_ceil(2)).collect()
    }

    async fn send(&self, members: &[Arc<Member>], message: Message) -> Result<(), Error> {
        let roster = self.roster.lock().await;
        let records = message.records(members, &roster);
        if records.is_empty() {
            return Ok(());
        }
        let queued = self.topic.append(records).await;
        drop(roster);
        let written = async { queued?.await }.await;
        if written.is_err() {
            members.iter().for_each(|member| member.repeat_running_jobs());
        }
        written
    }
}

/// Failures are only logged: if they matter, leasing fails.
fn report(members: &[Arc<Member>], written: &Result<(), Error>) {
    members.iter().for_each(|member| member.announced(written.is_ok()));
    if let (Err(error), [first, others @ ..]) = (written, members) {
        tracing::warn!(operator = first.registration.operator_id, others = others.len(), %error, "heartbeat failed");
    }
}

/// A registered operator. If it is dropped without [`Self::leave`], the operator expires.
pub struct Registered {
    heartbeat: Arc<Heartbeat>,
    member: Arc<Member>,
}

impl Registered {
    /// The name of this instance of the operator.
    #[must_use]
    pub fn instance(&self) -> &str {
        &self.member.registration.instance
    }

    /// Repeats the registration, for a bus that no longer knows the operator.
    ///
    /// # Errors
    /// As [`Heartbeat::join`].
    pub async fn register(&self) -> Result<(), Error> {
        self.announce(Message::Registration).await
    }

    /// Deregisters the operator, which ends its leases.
    ///
    /// # Errors
    /// The bus is unreachable or does not know the operator.
    pub async fn leave(&self) -> Result<(), Error> {
        self.heartbeat.remove(&self.member);
        self.announce(Message::Departure).await
    }

    async fn announce(&self, message: Message) -> Result<(), Error> {
        let written = self.heartbeat.send(std::slice::from_ref(&self.member), message).await;
        self.member.announced(written.is_ok());
        written
    }
}

impl Drop for Registered {
    fn drop(&mut self) {
        self.heartbeat.remove(&self.member);
    }
}
