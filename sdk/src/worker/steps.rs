//! The recorded steps and checkpoints of one attempt (ADR 66).
//!
//! ```text
//!   history.rs   loads what earlier attempts, retried runs and the replayed run have recorded
//!   ledger.rs    matches calls with those records; no I/O
//!   call.rs      one call: reuses its outcome, or runs it and stores that
//!   typed.rs     the same for Rust functions
//!   storage.rs   the requests, fenced by the lease
//! ```

mod call;
mod history;
mod ledger;
mod storage;
mod typed;

use std::{
    fmt,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use antidote::Mutex;
use arqon_proto::{
    limits::HEADER_COUNT_MAX,
    provenance::CALLS_HEADER,
    wire::{StepRecord, StepState},
};
use serde_json::{Map, Value};
use tokio::{
    sync::{Mutex as AsyncMutex, Notify, OnceCell},
    time::Instant,
};

pub(super) use self::storage::Lease;
pub use self::{
    call::{CallSpec, StepCall},
    typed::Step,
};
use self::{history::History, ledger::Ledger};
use crate::{
    error::Error,
    event::{Event, NewEvent},
};

/// The steps and checkpoints of one attempt of a job. Cheap to clone.
///
/// If a method fails, the job cannot go on safely. An operator's job then fails with that error, whatever it returns.
#[derive(Clone)]
pub struct Steps(Arc<Attempt>);

struct Attempt {
    lease: Lease,
    /// Tells its records from those of other attempts.
    id: u64,
    started: Instant,
    loaded: OnceCell<Loaded>,
    /// Notified when a call claims a record or ends.
    changed: Notify,
    has_calls: AtomicBool,
    /// Why the job cannot go on.
    failure: OnceLock<String>,
    /// Keeps checkpoints in order.
    checkpointing: AsyncMutex<()>,
}

struct Loaded {
    ledger: Mutex<Ledger>,
    checkpoint: Option<StepRecord>,
}

impl fmt::Debug for Steps {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Steps").finish_non_exhaustive()
    }
}

impl Steps {
    pub(super) fn new(lease: Lease, started: Instant) -> Self {
        Self(Arc::new(Attempt {
            lease,
            id: rand::random(),
            started,
            loaded: OnceCell::new(),
            changed: Notify::new(),
            has_calls: false.into(),
            failure: OnceLock::new(),
            checkpointing: AsyncMutex::default(),
        }))
    }

    /// Stores the state of a long job, and returns once it is fsynced on a quorum. A replay stores none.
    ///
    /// # Errors
    /// [`Error::LeaseLost`], or a limit or policy refuses the value.
    pub async fn checkpoint(&self, value: NewEvent) -> Result<(), Error> {
        let loaded = self.loaded().await?;
        if !self.0.lease.has_effects() {
            return Ok(());
        }
        let _in_order = self.0.checkpointing.lock().await;
        let checkpoint_count = loaded.ledger.lock().next_checkpoint();
        let stored = async {
            let value = Some(self.0.lease.stored_value(value).await?);
            let state = StepState::Checkpoint.into();
            let record = StepRecord { attempt_id: self.0.id, state, checkpoint_count, value, ..Default::default() };
            self.0.lease.store(record).await
        };
        stored.await.map_err(|error| self.fail_of("its checkpoint cannot be stored", error))
    }

    /// The last checkpoint of an earlier attempt.
    ///
    /// # Errors
    /// [`Error::LeaseLost`], or the checkpoint is unreadable or was changed by a policy.
    pub async fn restored(&self) -> Result<Option<Event>, Error> {
        let loaded = self.loaded().await?;
        let Some(checkpoint) = &loaded.checkpoint else { return Ok(None) };
        if checkpoint.is_altered {
            return Err(self.fail("a policy has changed its checkpoint, so the job cannot resume from it".to_owned()));
        }
        loaded.ledger.lock().resume_from(checkpoint.checkpoint_count);
        self.0.changed.notify_waiters();
        let value = self.0.lease.load_value(checkpoint).await;
        value.map_err(|error| self.fail_of("its checkpoint cannot be read", error))
    }

    /// # Errors
    /// An earlier call has found that the job cannot go on.
    pub fn check(&self) -> Result<(), Error> {
        self.failure().map_or(Ok(()), |failure| Err(refusal(failure)))
    }

    /// Why the job must fail, whatever its code has returned.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.0.failure.get().map(String::as_str)
    }

    /// Resolves once no step with side effects, or of a replay, is running. Ending the attempt earlier would repeat it.
    pub(crate) async fn effects_stored(&self) {
        let Some(loaded) = self.0.loaded.get() else { return };
        loop {
            let changed = self.0.changed.notified();
            if loaded.ledger.lock().close() {
                return;
            }
            changed.await;
        }
    }

    /// Says in a result that its job has steps, and why a replay cannot be evaluated.
    pub(super) fn mark(&self, result: &mut NewEvent) {
        let own = result.headers.iter().position(|(name, _)| name == CALLS_HEADER);
        if !self.0.has_calls.load(Relaxed) || (own.is_none() && result.headers.len() + 2 >= HEADER_COUNT_MAX) {
            return;
        }
        let listed = own.and_then(|index| serde_json::from_str(&result.headers.remove(index).1).ok());
        // Without the header, the worker does not record side calls.
        let mut header = listed.unwrap_or_else(|| Map::from_iter([("is_partial".to_owned(), true.into())]));
        header.insert("has_steps".to_owned(), true.into());
        if let Some(problem) = self.failure().filter(|_| !self.0.lease.has_effects()) {
            header.insert("problem".to_owned(), problem.into());
        }
        result.headers.push((CALLS_HEADER.to_owned(), Value::Object(header).to_string()));
    }

    /// What was recorded before this attempt, unless the attempt is over.
    async fn loaded(&self) -> Result<&Loaded, Error> {
        self.check()?;
        self.0.lease.require()?;
        let load = || async {
            let history = Box::pin(History::load(&self.0.lease)).await?;
            Ok(Loaded { checkpoint: history.checkpoint.clone(), ledger: Mutex::new(Ledger::new(history)) })
        };
        self.0.loaded.get_or_try_init(load).await.map_err(|error| self.fail_of("its steps cannot be read", error))
    }

    /// Makes the job fail, even if its code catches the returned error.
    fn fail(&self, reason: String) -> Error {
        refusal(self.0.failure.get_or_init(|| reason))
    }

    /// Like [`Self::fail`], unless another attempt may do better.
    fn fail_of(&self, what: &str, error: Error) -> Error {
        match error {
            Error::LeaseLost | Error::Closed => error,
            _ => self.fail(format!("{what}: {error}")),
        }
    }
}

fn refusal(reason: &str) -> Error {
    Error::invalid("job", format!("cannot go on: {reason}"))
}
