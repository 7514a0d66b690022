//! Policy evaluator: caches compiled modules, evaluates batches concurrently and keeps any tenant from using all CPUs.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use antidote::Mutex;
use arqon_proto::{
    Batch, BatchVerdict, PolicyError, policy_fingerprint, unpack_module,
    wire::{PolicyInput, PolicyState},
};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::{OnceCell, OwnedSemaphorePermit},
    task::{block_in_place, spawn_blocking},
    time::{sleep_until, timeout},
};

use crate::{Input, Policy, Settings, batches::evaluate_batch, cpu_shares::CpuShares};

/// Maximum number of cached policies. Above it, those not used recently are evicted.
const CACHED_COUNT_MAX: usize = 200;
/// A policy that exceeds a limit is paused for this multiple of the time it took, to free the CPU for others.
const PAUSE_FACTOR: u32 = 9;
/// How long a batch waits for a permit. After 10 s without a response the producer would drop the connection, along
/// with all other requests on it.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// Batches up to this size are evaluated on the calling thread, whose other tasks move to another thread meanwhile.
/// Handing the batch off would take longer than evaluating it.
const INLINE_COUNT_MAX: u32 = 32;
/// A policy that failed to load is not compiled again for this long.
const RELOAD_DELAY: Duration = Duration::from_secs(1);
/// Failures of the engine are logged at most once in this time for each policy.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Evaluates batches against the policies of all tenants.
#[derive(Default)]
pub struct Evaluator {
    cache: Mutex<HashMap<String, Arc<CachedPolicy>>>,
    cpus: CpuShares,
}

/// A cached policy, compiled or still compiling.
#[derive(Default)]
struct CachedPolicy {
    policy: OnceCell<Policy>,
    load_failure: Mutex<Option<(Instant, PolicyError)>>,
    logged_at: Mutex<Option<Instant>>,
    paused_until: Mutex<Option<Instant>>,
    requested_at: Mutex<Option<Instant>>,
}

impl CachedPolicy {
    async fn policy(self: &Arc<Self>, state: &Arc<PolicyState>) -> Result<Policy, PolicyError> {
        if let Some(policy) = self.policy.get() {
            return Ok(policy.clone());
        }
        // The task outlives a caller that times out. Otherwise each retry would start to compile again, and a module that
        // takes longer than one attempt would never be ready.
        let cached = self.clone();
        let state = state.clone();
        let loaded = tokio::spawn(async move { cached.load(&state).await }).await;
        loaded.unwrap_or_else(|error| Err(PolicyError::Engine(error.to_string())))
    }

    async fn load(&self, state: &Arc<PolicyState>) -> Result<Policy, PolicyError> {
        let failure = || self.load_failure.lock();
        let loaded = self.policy.get_or_try_init(|| async {
            let recent = failure().clone().filter(|(at, _)| at.elapsed() < RELOAD_DELAY);
            if let Some((_, error)) = recent {
                return Err(error);
            }
            let state = state.clone();
            let compiled = spawn_blocking(move || compile(&state)).await;
            let compiled = compiled.unwrap_or_else(|error| Err(PolicyError::Engine(error.to_string())));
            compiled.inspect_err(|error| *failure() = Some((Instant::now(), error.clone())))
        });
        loaded.await.cloned()
    }

    fn has_been_paused(&self) -> bool {
        self.paused_until.lock().is_some()
    }

    /// The end of the policy's latest pause, if that is after `moment`.
    fn paused_after(&self, moment: Instant) -> Option<Instant> {
        let until = *self.paused_until.lock();
        until.filter(|until| *until > moment)
    }
}

fn input_of(state: &PolicyState) -> Input {
    match state.input() {
        PolicyInput::Event => Input::Event,
        PolicyInput::Payload => Input::Payload,
    }
}

fn compile(state: &PolicyState) -> Result<Policy, PolicyError> {
    let module = unpack_module(&state.module).ok_or_else(|| "the stored module is corrupt".to_owned())?;
    let entrypoint = Some(state.entrypoint.clone()).filter(|name| !name.is_empty());
    let settings = Settings { entrypoint, input: input_of(state), ..Settings::default() };
    Policy::new(&module, &settings).map_err(|error| error.0)
}

impl Evaluator {
    /// Checks that the policy can be loaded, and has the data that it reads.
    ///
    /// # Errors
    /// A one-line reason, and whether the module or the engine is at fault.
    pub async fn check(&self, state: Arc<PolicyState>) -> Result<(), PolicyError> {
        let cached = self.cached(&state);
        let loaded = cached.policy(&state).await;
        if let Err(PolicyError::Engine(reason)) = &loaded {
            self.handle_failure(&cached, &state, reason);
        }
        loaded?.require_data().map_err(|error| error.0)
    }

    /// Compiles a policy before its first batch, unless that would evict another.
    pub async fn preload(&self, state: Arc<PolicyState>) {
        if self.cache.lock().len() < CACHED_COUNT_MAX {
            // The first evaluation tries again, and reports a failure to its producer.
            let _loaded = self.check(state).await;
        }
    }

    /// Evaluates a policy on the events of `batch`, which are being published to `topic`.
    pub async fn evaluate(&self, state: Arc<PolicyState>, topic: &str, batch: Batch) -> BatchVerdict {
        let cached = self.cached(&state);
        let outcome = self.schedule(cached.clone(), state.clone(), topic, batch).await;
        if let Some(reason) = outcome.unevaluated.as_ref().filter(|_| outcome.is_engine_failure()) {
            self.handle_failure(&cached, &state, reason);
        }
        outcome
    }

    /// Logs a failure of the engine, and frees what memory it can for the retry.
    fn handle_failure(&self, cached: &CachedPolicy, state: &PolicyState, reason: &str) {
        {
            let mut logged_at = cached.logged_at.lock();
            if logged_at.is_some_and(|at| at.elapsed() < LOG_INTERVAL) {
                return;
            }
            *logged_at = Some(Instant::now());
        }
        tracing::error!(tenant = state.tenant, policy = state.name, reason, "the policy engine failed");
        let policies: Vec<_> = self.cache.lock().values().cloned().collect();
        policies.iter().filter_map(|cached| cached.policy.get()).for_each(Policy::drop_idle_instances);
    }

    async fn schedule(
        &self,
        cached: Arc<CachedPolicy>,
        state: Arc<PolicyState>,
        topic: &str,
        batch: Batch,
    ) -> BatchVerdict {
        let count = batch.header.record_count;
        let policy = match cached.policy(&state).await {
            Ok(policy) => policy,
            // The module loaded when it was added, so a failure now says nothing about the events.
            Err(PolicyError::Module(reason) | PolicyError::Engine(reason)) => {
                return BatchVerdict::engine_failed(reason);
            }
        };
        let requested_at = Instant::now();
        let Ok(permit) = timeout(WAIT_MAX, self.permit(&cached, &state.tenant)).await else {
            // High load is no reason to block the events.
            return match cached.paused_after(requested_at) {
                Some(_) => BatchVerdict::unevaluated(
                    &state,
                    count,
                    "the policy is suspended, because it exceeded its step, time or memory limit",
                ),
                None => BatchVerdict::deferred(),
            };
        };
        let topic = topic.to_owned();
        // The closure holds the permit and sets the pause, because it keeps running if the caller is cancelled.
        let evaluate = move || {
            let (outcome, wasted) = evaluate_batch(&policy, &state, &topic, &batch);
            if !wasted.is_zero() {
                let until = Instant::now() + wasted * PAUSE_FACTOR;
                *cached.paused_until.lock() = Some(until);
            }
            drop(permit);
            outcome
        };
        if count <= INLINE_COUNT_MAX && Handle::current().runtime_flavor() == RuntimeFlavor::MultiThread {
            return block_in_place(evaluate);
        }
        spawn_blocking(evaluate).await.unwrap_or_else(|error| BatchVerdict::engine_failed(error.to_string()))
    }

    fn cached(&self, state: &PolicyState) -> Arc<CachedPolicy> {
        // Tenants that use the same module must not share instances.
        let key = format!("{}/{}", state.tenant, policy_fingerprint(state));
        let mut cache = self.cache.lock();
        if cache.len() >= CACHED_COUNT_MAX && !cache.contains_key(&key) {
            let requested_at = |cached: &Arc<CachedPolicy>| *cached.requested_at.lock();
            if let Some(oldest) =
                cache.iter().min_by_key(|(_, cached)| requested_at(cached)).map(|(key, _)| key.clone())
            {
                cache.remove(&oldest);
            }
        }
        let cached = cache.entry(key).or_default().clone();
        *cached.requested_at.lock() = Some(Instant::now());
        cached
    }

    /// Waits for the policy's pause to end and for a tenant permit. The pause does not delay the tenant's other
    /// policies.
    async fn permit(&self, cached: &CachedPolicy, tenant: &str) -> OwnedSemaphorePermit {
        loop {
            if let Some(until) = cached.paused_after(Instant::now()) {
                sleep_until(until.into()).await;
            }
            let permit = self.cpus.acquire(tenant, cached.has_been_paused()).await;
            if cached.paused_after(Instant::now()).is_none() {
                return permit;
            }
        }
    }
}
