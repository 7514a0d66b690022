//! One call of a step, in any language.
//!
//! ```text
//!   Steps::call ─► has a stored outcome that the language can decode? ─ yes ─► reuse
//!                       └─ no ─► start ─► run the function ─► end
//! ```

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use arqon_proto::{
    ArtifactName,
    limits::STEP_NAME_SIZE_MAX,
    wire::{CallSite, StepRecord, StepSource, StepState},
};
use bytes::Bytes;
use tokio::time::{Instant, timeout_at};
use uuid::Builder;
use xxhash_rust::xxh3::Xxh3;

use super::{
    Steps,
    ledger::{Ledger, Match, varying_arguments},
};
use crate::{
    error::Error,
    event::{Event, NewEvent},
};

/// How long a call waits for a concurrent one beyond twice the time that this took to be made in its own attempt.
const CONCURRENT_CALL_TIMEOUT: Duration = Duration::from_secs(5);
const RERUN_ADVICE: &str = "to run it again, use `arqon job retry --rerun-steps all`";

/// What a language knows about a call.
#[derive(Clone, Debug, Default)]
pub struct CallSpec {
    /// Of the step.
    pub name: String,
    /// Whether a replay may run it.
    pub replay_safe: bool,
    /// Changes when its code does. If it is empty, a replay always runs a safe step.
    pub code: String,
    /// Whether a replay can go on without its result.
    pub returns_nothing: bool,
    /// A JSON object, which is the same text for the same arguments.
    pub arguments: Bytes,
    /// The [`StepCall::scope`] of the step that makes the call, if any.
    pub parent: Bytes,
    /// That of the previous call in its thread or coroutine, if known. It tells equal calls of concurrent branches apart.
    pub after: Bytes,
    /// Where the call is made, if that is known.
    pub site: Option<CallSite>,
}

/// A call of a step. If it is dropped before its end, it counts as interrupted.
pub struct StepCall {
    steps: Steps,
    /// Without its arguments and value.
    record: StepRecord,
    /// Until they are stored.
    arguments: Option<Bytes>,
    returns_nothing: bool,
    matched: Option<Match>,
    stored: Option<Event>,
    running_since: Option<Instant>,
    has_returned: bool,
}

fn digest(parts: &[&[u8]]) -> [u8; 16] {
    let mut hash = Xxh3::new();
    for part in parts {
        hash.update(&(part.len() as u64).to_le_bytes());
        hash.update(part);
    }
    hash.digest128().to_be_bytes()
}

impl Steps {
    /// Begins a call, and looks up what is recorded about it.
    ///
    /// # Errors
    /// [`Error::LeaseLost`], or the job cannot go on.
    #[doc(hidden)]
    pub async fn call(&self, spec: CallSpec) -> Result<StepCall, Error> {
        let CallSpec { name, replay_safe, code, returns_nothing, arguments, parent, after, site } = spec;
        if name.is_empty() || name.len() > STEP_NAME_SIZE_MAX {
            return Err(self.fail(format!("the name of a step must have 1 to {STEP_NAME_SIZE_MAX} bytes")));
        }
        self.0.has_calls.store(true, Relaxed);
        let lease = &self.0.lease;
        let loaded = self.loaded().await?;
        // An artifact that is uploaded again, or to another bus, is the same argument.
        let text = String::from_utf8_lossy(&arguments);
        let id = digest(&[&parent, name.as_bytes(), ArtifactName::without_positions(&text).as_bytes()]);
        let mut record = StepRecord {
            attempt_id: self.0.id,
            id: Bytes::copy_from_slice(&id),
            called_us: self.0.started.elapsed().as_micros() as u64,
            name,
            parent,
            after,
            replay_safe,
            code,
            site,
            ..Default::default()
        };
        let matched = {
            let mut ledger = loaded.ledger.lock();
            ledger.claim(&mut record);
            ledger.returned(&record).or_else(|| ledger.recorded(&record))
        };
        self.0.changed.notify_waiters();
        let mut call = StepCall {
            steps: self.clone(),
            record,
            arguments: Some(arguments),
            returns_nothing,
            matched,
            stored: None,
            running_since: None,
            has_returned: false,
        };
        if call.record.idempotency_key.is_empty() {
            call.record.idempotency_key = call.new_idempotency_key();
        }
        // A replay only compares, so what a policy has left of a value is good enough for it.
        if let Some(known) = call.matched.as_ref().filter(|it| !it.record.is_altered || !lease.has_effects()) {
            let stored = lease.load_value(&known.record).await;
            call.stored = stored.map_err(|error| call.fail_of("has a result that cannot be read", error))?;
        }
        Ok(call)
    }
}

impl StepCall {
    /// The same for this call in every attempt and retry of its job.
    #[must_use]
    pub fn idempotency_key(&self) -> &str {
        &self.record.idempotency_key
    }

    /// The [`CallSpec::parent`] of the calls that this step makes.
    #[must_use]
    pub fn scope(&self) -> Bytes {
        [&self.record.id[..], &self.record.occurrence.to_le_bytes()].concat().into()
    }

    /// The outcome that the call gets instead of running, and whether that is a failure.
    #[must_use]
    pub fn stored(&self) -> Option<(&Event, bool)> {
        Some((self.stored.as_ref()?, self.matched.as_ref()?.record.state() == StepState::Raised))
    }

    /// Ends the call with its [stored](Self::stored) outcome.
    ///
    /// # Errors
    /// [`Error::LeaseLost`], or the job cannot go on.
    pub async fn reuse(&mut self) -> Result<(), Error> {
        let Some(Match { record: known, source }) = self.matched.take() else { return Ok(()) };
        self.has_returned = known.state() == StepState::Returned;
        let Some(mut source) = source else { return Ok(()) };
        if source == StepSource::Assumed && self.returns_nothing && self.has_returned {
            source = StepSource::Skipped;
        }
        self.record.set_source(source);
        // A copy makes the job's own record complete, so that it outlasts the run that it retries.
        let copy = self
            .stored
            .take()
            .filter(|_| source == StepSource::Inherited)
            .map(|value| NewEvent { headers: value.headers.into_iter().collect(), ..NewEvent::new(value.payload) });
        self.store(known.state(), copy).await.map_err(|error| self.fail_of("cannot be stored", error))
    }

    /// For a call without a usable outcome. Returns false if the function must not run, and the call returns nothing.
    ///
    /// # Errors
    /// [`Error::LeaseLost`], or the job cannot go on.
    pub async fn start(&mut self) -> Result<bool, Error> {
        if let Some(limit) = self.with_ledger(|ledger, _| ledger.exceeded_limit()) {
            return Err(self.fail(&format!("exceeds the job's limit of {limit}; split the job")));
        }
        match (self.steps.0.lease.has_effects(), self.record.replay_safe) {
            (true, true) => {}
            (true, false) if self.matched.is_some() && self.returns_nothing => {
                return self.reuse().await.map(|()| false);
            }
            (true, false) => self.check_is_new().await?,
            (false, true) if self.with_ledger(|ledger, call| ledger.take_allowance(&call.name)) => {}
            (false, true) => return self.refuse("has reached the limit of its calls in this replay").await,
            (false, false) if self.returns_nothing => {
                self.has_returned = true;
                self.record.set_source(StepSource::Skipped);
                let stored = self.store(StepState::Returned, None).await;
                return stored.map(|()| false).map_err(|error| self.fail_of("cannot be stored", error));
            }
            (false, false) => return self.refuse("is not replay_safe, and has no recorded result for this call").await,
        }
        let is_counted = self.is_counted();
        if !self.with_ledger(|ledger, call| ledger.start_running(call, is_counted)) {
            return Err(Error::LeaseLost);
        }
        self.running_since = Some(Instant::now());
        if is_counted {
            // This also keeps a worker that has lost its lease from causing the effect.
            self.store(StepState::Started, None).await.map_err(|error| self.fail_of("cannot be stored", error))?;
            self.running_since = Some(Instant::now());
        }
        Ok(true)
    }

    /// Stores what the function has returned, or raised. `value` is an error if the language cannot encode it.
    ///
    /// # Errors
    /// [`Error::LeaseLost`], or the job cannot go on.
    pub async fn end(&mut self, is_failure: bool, value: Result<NewEvent, String>) -> Result<(), Error> {
        let state = if is_failure { StepState::Raised } else { StepState::Returned };
        self.has_returned = !is_failure;
        self.record.run_us = self.running_since.map_or(0, |since| since.elapsed().as_micros() as u64);
        let error = match value {
            Ok(value) => self.store(state, Some(value)).await.err(),
            Err(problem) => Some(Error::invalid("result", format!("is invalid: {problem}"))),
        };
        let ended = match error {
            None => Ok(()),
            Some(error @ (Error::LeaseLost | Error::Closed)) => Err(error),
            Some(error) => {
                // The step has run, and a retry of the job must know that.
                self.record.is_altered = true;
                let stored = self.store(state, None).await;
                let outcome = if is_failure { stored } else { Err(error) };
                outcome.map_err(|error| self.fail_of("has run, but cannot be stored", error))
            }
        };
        self.stop_running();
        ended
    }

    /// Whether each run matters, even one that is interrupted: it has effects, or a replay reports and caps it.
    fn is_counted(&self) -> bool {
        !self.record.replay_safe || !self.steps.0.lease.has_effects()
    }

    /// Fails unless a step with effects is known not to have finished before.
    async fn check_is_new(&self) -> Result<(), Error> {
        if self.matched.is_some() {
            let cause = "a policy has changed it, it was not stored, or the step's type has changed";
            return Err(self.fail(&format!("has run before, but its result is unusable: {cause}; {RERUN_ADVICE}")));
        }
        if self.with_ledger(|ledger, call| ledger.is_in_gap(call)) {
            return Err(
                self.fail(&format!("may have run in an earlier run that is no longer retained; {RERUN_ADVICE}"))
            );
        }
        let mut quiet_since = Instant::now();
        loop {
            let changed = self.steps.0.changed.notified();
            let Some(deadline) = self.with_ledger(|ledger, _| self.deadline_of_suspects(ledger, quiet_since)) else {
                return Ok(());
            };
            if deadline <= Instant::now() {
                return Err(self.fail(&self.variation()));
            }
            if timeout_at(deadline, changed).await.is_ok() {
                quiet_since = Instant::now();
            }
            self.steps.0.lease.require()?;
        }
    }

    /// Until when a concurrent branch of the task may still repeat the calls that this one resembles. `None` if there are none.
    fn deadline_of_suspects(&self, ledger: &Ledger, quiet_since: Instant) -> Option<Instant> {
        let is_sequential = |call: &StepRecord| call.site.as_ref().is_some_and(|site| site.is_sequential);
        let started = self.steps.0.started;
        let earlier = ledger.suspects(&self.record).next()?;
        if is_sequential(earlier) && is_sequential(&self.record) {
            return Some(started);
        }
        let quiet_since = if ledger.has_running_sibling(&self.record) { Instant::now() } else { quiet_since };
        Some(quiet_since.max(started + 2 * Duration::from_micros(earlier.called_us)) + CONCURRENT_CALL_TIMEOUT)
    }

    fn variation(&self) -> String {
        let arguments = self.arguments.clone().unwrap_or_default();
        let names = self.with_ledger(|ledger, call| varying_arguments(&arguments, ledger.suspects(call)));
        let varying = if names.is_empty() { "arguments".to_owned() } else { format!("`{}`", names.join("`, `")) };
        let advice = if self.with_ledger(|ledger, call| ledger.suspects(call).any(|it| ledger.is_inherited(it))) {
            "a retry runs the replay_safe steps again. To finish the job with their earlier results, use `arqon job retry \
             --rerun-steps none`; to repeat the effects with the new ones, `--rerun-steps all`"
        } else {
            "get a value that varies from a replay_safe step. To repeat the effects, use `arqon job retry --rerun-steps all`"
        };
        format!("was called before with another value of {varying}, and would repeat its effect; {advice}")
    }

    async fn refuse(&mut self, problem: &str) -> Result<bool, Error> {
        let failure = self.fail(problem);
        self.store(StepState::Refused, None).await?;
        Err(failure)
    }

    async fn store(&mut self, state: StepState, value: Option<NewEvent>) -> Result<(), Error> {
        let lease = &self.steps.0.lease;
        let mut record = StepRecord { state: state.into(), ..self.record.clone() };
        if let Some(arguments) = self.arguments.clone() {
            record.arguments = Some(lease.stored_value(NewEvent::new(arguments)).await?);
        }
        if let Some(value) = value {
            record.value = Some(lease.stored_value(value).await?);
        }
        self.with_ledger(|ledger, _| ledger.charge(&record));
        lease.store(record).await?;
        self.arguments = None;
        Ok(())
    }

    /// Differs between jobs, and between a job and each of its replays.
    fn new_idempotency_key(&self) -> String {
        let super::Lease { job, grant, .. } = &self.steps.0.lease;
        let position = job.result_id(&grant.queue_partition.group);
        let key = digest(&[&job.id, &position, &job.time_ms.to_le_bytes(), &self.scope()]);
        Builder::from_custom_bytes(key).into_uuid().to_string()
    }

    fn with_ledger<T>(&self, with: impl FnOnce(&mut Ledger, &StepRecord) -> T) -> T {
        let loaded = self.steps.0.loaded.get().expect("a call is created only after the history is loaded");
        with(&mut loaded.ledger.lock(), &self.record)
    }

    fn stop_running(&mut self) {
        if self.running_since.take().is_some() {
            self.with_ledger(|ledger, call| ledger.stop_running(call, self.is_counted()));
            self.steps.0.changed.notify_waiters();
        }
    }

    fn fail(&self, problem: &str) -> Error {
        self.steps.fail(format!("step `{}` {problem}", self.record.name))
    }

    fn fail_of(&self, problem: &str, error: Error) -> Error {
        self.steps.fail_of(&format!("step `{}` {problem}", self.record.name), error)
    }
}

impl Drop for StepCall {
    fn drop(&mut self) {
        if !self.has_returned {
            self.with_ledger(Ledger::release);
        }
        self.stop_running();
    }
}
