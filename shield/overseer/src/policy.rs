//! A policy is compiled once and can then be evaluated from many threads.

use std::borrow::Cow;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

use antidote::Mutex;
use arqon_proto::PolicyError;
use arqon_proto::limits::{LARGE_RECORD_PAYLOAD_SIZE_MAX, PAYLOAD_SIZE_MAX};
use ring::digest::{SHA256, digest};
use serde_json::value::RawValue;
use wasmtime::Module;

use crate::engine::{Limits, MemoryLimiter, classify, engine};
use crate::{Evaluation, Event, Verdict, bundle::Bundle, data_use, decision, opa, transform};

/// Compilation takes a few seconds per megabyte.
const MODULE_SIZE_MAX: usize = 4 << 20;
/// Maximum idle instances kept for reuse. Each is reused only by the same tenant.
const IDLE_COUNT_MAX: usize = 32;
/// An instance whose memory has grown by more than this many bytes is not reused.
const IDLE_GROWTH_MAX: usize = 8 << 20;

/// The `input` document of an OPA policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Input {
    /// The whole event, with `payload` as JSON.
    #[default]
    Event,
    /// The payload.
    Payload,
}

/// How a module is evaluated, and its resource limits.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The OPA rule to evaluate, such as `rig/pulse/deny`. Optional if the module has only one.
    pub entrypoint: Option<String>,
    /// The `input` document of an OPA policy.
    pub input: Input,
    /// Fuel per event, roughly in instructions. Each of its bytes adds to it.
    pub fuel: u64,
    /// CPU time per event. Fuel is usually the stricter limit.
    pub time_ms: u32,
    /// Memory of one instance, in bytes.
    pub memory_size: usize,
}

impl Default for Settings {
    /// The limits used in a cluster: a few hundred times what typical policies need.
    fn default() -> Self {
        Self { entrypoint: None, input: Input::Event, fuel: 50_000_000, time_ms: 1_000, memory_size: 64 << 20 }
    }
}

/// The reason a module cannot be used as a policy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct LoadError(pub(crate) PolicyError);

impl LoadError {
    /// Whether the policy engine failed, so that the module may be fine.
    #[must_use]
    pub fn is_engine_failure(&self) -> bool {
        matches!(self.0, PolicyError::Engine(_))
    }
}

/// The policy engine or its host failed during an evaluation, for example because it ran out of address space.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the policy engine failed: {0}")]
pub struct EngineFailure(pub(crate) String);

/// A compiled policy. Clones share the same module.
#[derive(Clone)]
pub struct Policy(Arc<Inner>);

struct Inner {
    hash: String,
    input: Input,
    limits: Limits,
    guest: Guest,
    /// A rule that reads `data`, although the module came without its bundle.
    rule_without_data: Option<String>,
}

/// The module's ABI.
enum Guest {
    Opa { program: Box<opa::Program>, is_reusable: bool, idle_pool: Mutex<Vec<(String, opa::Guest)>> },
    Transform(transform::Program),
}

impl Policy {
    /// Compiles a module or bundle and checks that it can be evaluated. Takes seconds for a large module.
    ///
    /// # Errors
    /// The reason the module is unusable.
    pub fn new(module: &[u8], settings: &Settings) -> Result<Self, LoadError> {
        contain_panic(|| Inner::new(module, settings)).map(|inner| Self(Arc::new(inner))).map_err(LoadError)
    }

    /// Checks that a new policy has the `data` that its rules read. A `deny` would match nothing without it.
    ///
    /// # Errors
    /// It is a bare module that needs its bundle.
    pub fn require_data(&self) -> Result<(), LoadError> {
        let Some(rule) = &self.0.rule_without_data else { return Ok(()) };
        let reason = format!(
            "rule {rule} reads `data`, which a bare module does not have; use the bundle (.tar.gz) that opa build wrote"
        );
        Err(LoadError(reason.into()))
    }

    /// SHA-256 of the module or the bundle, in hex.
    #[must_use]
    pub fn hash(&self) -> &str {
        &self.0.hash
    }

    /// Whether the evaluation of `event`, which lasted `elapsed`, ran out of fuel, time or memory.
    pub(crate) fn hit_limit(&self, event: &Event<'_>, evaluation: &Evaluation, elapsed: Duration) -> bool {
        let Limits { fuel, time_ms, memory_size } = self.0.limits.with_size(event.size());
        evaluation.verdict == Verdict::Block
            && (evaluation.fuel >= fuel
                || elapsed >= Duration::from_millis(time_ms.into())
                || evaluation.reasons.contains(&MemoryLimiter(memory_size).reason()))
    }

    /// Evaluates an event of `tenant`. Blocks the thread for a bounded time, typically a few microseconds.
    ///
    /// An engine failure blocks the event. Callers that report verdicts use [`Policy::try_evaluate`].
    #[must_use]
    pub fn evaluate(&self, tenant: &str, event: &Event<'_>) -> Evaluation {
        self.try_evaluate(tenant, event).unwrap_or_else(|failure| Evaluation::block(failure.to_string()))
    }

    /// As [`Policy::evaluate`].
    ///
    /// # Errors
    /// The engine failed and there is no verdict. The event must not be written, and a retry may succeed.
    pub fn try_evaluate(&self, tenant: &str, event: &Event<'_>) -> Result<Evaluation, EngineFailure> {
        let mut evaluation = contain_panic(|| self.run(tenant, event)).or_else(|error| match error {
            PolicyError::Module(reason) => Ok(Evaluation::block(reason)),
            PolicyError::Engine(reason) => Err(EngineFailure(reason)),
        })?;
        // A tombstone has nothing to redact, and must not become a value.
        if event.is_tombstone && matches!(evaluation.verdict, Verdict::Redact(_)) {
            evaluation.verdict = Verdict::Allow;
        }
        if let Verdict::Redact(payload) = &evaluation.verdict {
            // Only a large original shows that the topic takes large records.
            let limit =
                if event.payload.len() > PAYLOAD_SIZE_MAX { LARGE_RECORD_PAYLOAD_SIZE_MAX } else { PAYLOAD_SIZE_MAX };
            if payload.len() > limit {
                let reason = format!("the redacted payload is {} bytes, the limit is {limit}", payload.len());
                return Ok(Evaluation { fuel: evaluation.fuel, ..Evaluation::block(reason) });
            }
        }
        Ok(evaluation)
    }

    /// Frees the instances that are kept for later events.
    pub(crate) fn drop_idle_instances(&self) {
        if let Guest::Opa { idle_pool, .. } = &self.0.guest {
            idle_pool.lock().clear();
        }
    }

    fn run(&self, tenant: &str, event: &Event<'_>) -> Result<Evaluation, PolicyError> {
        if event.headers.iter().any(|(name, _)| *name == arqon_proto::LARGE_PAYLOAD_HEADER) {
            return Ok(Evaluation::block("a policy cannot read a large payload, which is stored as an artifact"));
        }
        let limits = &self.0.limits.with_size(event.size());
        match &self.0.guest {
            Guest::Transform(program) => program.evaluate(event, limits),
            Guest::Opa { program, is_reusable, idle_pool } => {
                let payload = if event.is_tombstone { b"null".as_slice() } else { event.payload };
                // OPA returns the same empty result for "undefined" and for input that it cannot parse.
                let Ok(payload) = serde_json::from_slice::<&RawValue>(payload) else {
                    return Ok(Evaluation::block("the payload is not valid JSON, which OPA policies require"));
                };
                let input = match self.0.input {
                    Input::Event => Cow::Owned(event.document(tenant, payload)),
                    Input::Payload => Cow::Borrowed(payload.get()),
                };
                let mut guest = acquire(idle_pool, tenant).map_or_else(|| program.start(limits), Ok)?;
                let (result, fuel) = guest.query(program, input.as_bytes(), limits);
                let evaluation = match result {
                    Ok(results) => decision::read(results, program.rule()),
                    Err(PolicyError::Module(reason)) => return Ok(Evaluation { fuel, ..Evaluation::block(reason) }),
                    Err(failure) => return Err(failure),
                };
                if *is_reusable && guest.growth() <= IDLE_GROWTH_MAX {
                    release(idle_pool, tenant, guest);
                }
                Ok(Evaluation { fuel, ..evaluation })
            }
        }
    }
}

/// Turns a panic into a failure of the engine. Wasmtime panics, for example, when it cannot map a thread's signal
/// stack.
fn contain_panic<T>(work: impl FnOnce() -> Result<T, PolicyError>) -> Result<T, PolicyError> {
    // The instance in use is dropped while unwinding, and nothing else is left half changed.
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err(PolicyError::Engine("internal panic".to_owned())))
}

impl std::fmt::Debug for Policy {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_tuple("Policy").field(&self.hash()).finish()
    }
}

fn acquire(idle_pool: &Mutex<Vec<(String, opa::Guest)>>, tenant: &str) -> Option<opa::Guest> {
    let mut idle_pool = idle_pool.lock();
    let index = idle_pool.iter().rposition(|(owner, _)| owner == tenant)?;
    Some(idle_pool.remove(index).1)
}

/// Returns an instance to the idle pool, evicting the oldest if the pool is full.
fn release(idle_pool: &Mutex<Vec<(String, opa::Guest)>>, tenant: &str, guest: opa::Guest) {
    let mut idle_pool = idle_pool.lock();
    let oldest = (idle_pool.len() >= IDLE_COUNT_MAX).then(|| idle_pool.remove(0));
    idle_pool.push((tenant.to_owned(), guest));
    drop(idle_pool);
    drop(oldest);
}

impl Inner {
    fn new(bytes: &[u8], settings: &Settings) -> Result<Self, PolicyError> {
        let Bundle { module, data } = Bundle::open(bytes)?;
        if module.len() > MODULE_SIZE_MAX {
            return Err(format!("the module is {} bytes, the limit is {MODULE_SIZE_MAX}", module.len()).into());
        }
        if let Some(hint) = wrong_file_hint(&module) {
            return Err(hint.to_owned().into());
        }
        let is_reusable = opa::is_reusable(&module);
        let rule_without_data = (module == bytes).then(|| data_use::rule_that_reads_data(&module)).flatten();
        let module = Module::new(engine()?, &module)
            .map_err(|error| classify(&error, || format!("the module is invalid: {error:#}")))?;
        let Settings { entrypoint, input, fuel, time_ms, memory_size } = settings.clone();
        let limits = Limits { fuel, time_ms, memory_size };
        let guest = if opa::is_compatible(&module) {
            let program = opa::Program::new(module, data, entrypoint.as_deref(), &limits)?;
            Guest::Opa { program: Box::new(program), is_reusable, idle_pool: Mutex::default() }
        } else if transform::is_compatible(&module) {
            if let Some(entrypoint) = entrypoint {
                return Err(format!("entrypoint {entrypoint:?} was given, but a transform has no entrypoints").into());
            }
            Guest::Transform(transform::Program::new(&module, &limits)?)
        } else {
            return Err("the module is neither an OPA policy (opa build -t wasm) nor a Redpanda transform"
                .to_owned()
                .into());
        };
        let hash = hex::encode(digest(&SHA256, bytes));
        Ok(Self { hash, input, limits, guest, rule_without_data })
    }
}

/// Recognizes files commonly passed in place of a module, and returns a hint.
fn wrong_file_hint(bytes: &[u8]) -> Option<&'static str> {
    if bytes.starts_with(b"\0asm") {
        return None;
    }
    Some(if bytes.is_empty() {
        "the module is empty"
    } else if bytes.windows(8).take(1 << 16).any(|text| text == b"package ") {
        "this is Rego source; compile it to a bundle with opa build -t wasm -e PACKAGE/RULE"
    } else {
        "this is not a WebAssembly module"
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn running_out_of_memory_counts_as_a_limit_but_a_trap_does_not() {
        let pointers = "(i32.const 0)".repeat(10);
        for (body, is_limit) in [("(drop (memory.grow (i32.const 2000)))", true), ("unreachable", false)] {
            let module = format!(
                r#"(module
                (import "redpanda_transform" "read_batch_header"
                    (func $header (param i32 i32 i32 i32 i32 i32 i32 i32 i32 i32) (result i32)))
                (memory (export "memory") 1)
                (func (export "_start") (drop (call $header {pointers})) {body}))"#
            );
            let policy = Policy::new(&wat::parse_str(module).unwrap(), &Settings::default()).unwrap();
            let evaluation = policy.evaluate("lab", &Event::default());
            assert_eq!(policy.hit_limit(&Event::default(), &evaluation, Duration::ZERO), is_limit, "{evaluation:?}");
        }
    }
}
