//! The shared Wasmtime engine, and the fuel, time and memory limits of each guest.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{LazyLock, OnceLock};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use antidote::Mutex;
use arqon_proto::PolicyError;
use rustix::process::{Resource, getrlimit};
use rustix::time::{ClockId, clock_gettime};
use wasmtime::{Config, Engine, OptLevel, OutOfMemory, ResourceLimiter, Store, Strategy, Trap, UpdateDeadline};

/// Resolution of the time limit.
const TICK: Duration = Duration::from_millis(10);
/// The clock thread parks after this many ticks without an evaluation.
const IDLE_TICK_COUNT: u32 = 100;
/// Maximum entries in a guest's function table.
const TABLE_SIZE_MAX: usize = 100_000;
/// Extra fuel per byte of an event: enough to parse it and search it a few times.
const FUEL_PER_BYTE: u64 = 1_000;
/// Under an address-space limit an instance reserves this much, and as much again whenever it outgrows its reservation.
const SMALL_RESERVATION_SIZE: u64 = 8 << 20;
const SMALL_GUARD_SIZE: u64 = 64 << 10;
/// How long an evaluation may be kept off the processor before it counts as a failure of the host.
const STARVED_MAX: Duration = Duration::from_secs(2);

static ENGINE: LazyLock<Result<Engine, String>> = LazyLock::new(|| {
    let mut config = Config::new();
    config.strategy(Strategy::Cranelift).consume_fuel(true).epoch_interruption(true);
    // An unoptimised Cranelift spends seconds on optimising a policy. Fuel is counted before that, so limits are the same.
    if cfg!(debug_assertions) {
        config.cranelift_opt_level(OptLevel::None);
    }
    // Disable features that no policy compiler needs. They have often been the source of sandbox escapes.
    config.wasm_relaxed_simd(false).wasm_simd(false);
    config.wasm_tail_call(false).wasm_memory64(false).wasm_multi_memory(false);
    // Errors are reported as text. A backtrace would cost more than the trap.
    config.wasm_backtrace_max_frames(None);
    // By default each instance reserves 4 GiB of address space, which saves a bounds check on every memory access.
    if getrlimit(Resource::As).current.is_some() {
        config.memory_reservation(SMALL_RESERVATION_SIZE).memory_reservation_for_growth(SMALL_RESERVATION_SIZE);
        config.memory_guard_size(SMALL_GUARD_SIZE);
    }
    Engine::new(&config).map_err(|error| format!("cannot start the WebAssembly engine: {error:#}"))
});

pub(crate) fn engine() -> Result<&'static Engine, PolicyError> {
    ENGINE.as_ref().map_err(|reason| PolicyError::Engine(reason.clone()))
}

/// A failure in host code that a guest has called, for which the guest is not to blame.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct HostFailure(pub(crate) String);

/// Guests make no system calls, so an error of the operating system is always the host's.
fn is_host_failure(error: &wasmtime::Error) -> bool {
    error.is::<HostFailure>()
        || error.is::<OutOfMemory>()
        || error.chain().any(|cause| cause.is::<rustix::io::Errno>() || cause.is::<std::io::Error>())
}

/// Blames the host for `error` if it is the host's, and otherwise the module, with the text that `reason` returns.
pub(crate) fn classify(error: &wasmtime::Error, reason: impl FnOnce() -> String) -> PolicyError {
    if is_host_failure(error) { PolicyError::Engine(format!("{error:#}")) } else { PolicyError::Module(reason()) }
}

/// Resource limits for one evaluation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    pub(crate) fuel: u64,
    pub(crate) time_ms: u32,
    pub(crate) memory_size: usize,
}

impl Limits {
    /// For an event of `size` bytes.
    pub(crate) fn with_size(self, size: usize) -> Self {
        Self { fuel: self.fuel.saturating_add(FUEL_PER_BYTE * size as u64), ..self }
    }

    /// Sets the guest's fuel and time limits. They are enforced until the [`ClockGuard`] is dropped.
    pub(crate) fn arm<T: 'static>(&self, store: &mut Store<T>) -> Result<ClockGuard, PolicyError> {
        store.set_fuel(self.fuel).expect("fuel metering is enabled");
        store.set_epoch_deadline(1);
        // The limit is CPU time, so that a busy host does not block good events. Counting starts at the first tick:
        // most evaluations end before it and never read a clock.
        let limit = Duration::from_millis(self.time_ms.into());
        let mut start = None;
        store.epoch_deadline_callback(move |_| {
            let cpu = Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
            let (cpu_start, wall_start) = *start.get_or_insert_with(|| (cpu, Instant::now()));
            let used = cpu.saturating_sub(cpu_start);
            if used >= limit {
                return Ok(UpdateDeadline::Interrupt);
            }
            if wall_start.elapsed() > used + STARVED_MAX {
                return Err(HostFailure(format!("the evaluation waited over {STARVED_MAX:?} for a CPU")).into());
            }
            Ok(UpdateDeadline::Continue(1))
        });
        ClockGuard::begin()
    }

    /// Converts a guest error to a readable `PolicyError`.
    pub(crate) fn explain(&self, error: &wasmtime::Error) -> PolicyError {
        classify(error, || match error.downcast_ref() {
            Some(Trap::OutOfFuel) => format!("the policy exceeded the limit of {} steps", self.fuel),
            Some(Trap::Interrupt) => format!("the policy exceeded the limit of {} ms of CPU time", self.time_ms),
            Some(trap) => format!("the policy failed: {}", trap.to_string().trim_start_matches("wasm trap: ")),
            None => error.root_cause().to_string(),
        })
    }
}

/// Charges the guest for work done in host functions, which would otherwise consume no fuel.
pub(crate) fn charge(caller: &mut wasmtime::Caller<'_, impl Sized + 'static>, fuel: u64) -> wasmtime::Result<()> {
    let left = caller.get_fuel()?.checked_sub(fuel).ok_or(Trap::OutOfFuel)?;
    caller.set_fuel(left)
}

/// Limits a guest's memory and tables.
#[derive(Debug)]
pub(crate) struct MemoryLimiter(pub(crate) usize);

impl MemoryLimiter {
    /// Why an event is blocked when the guest exceeds the limit.
    pub(crate) fn reason(&self) -> String {
        format!("the policy exceeded the limit of {} MiB of memory", self.0 >> 20)
    }
}

impl ResourceLimiter for MemoryLimiter {
    fn memory_growing(&mut self, _current: usize, requested: usize, _maximum: Option<usize>) -> wasmtime::Result<bool> {
        if requested <= self.0 { Ok(true) } else { Err(wasmtime::format_err!("{}", self.reason())) }
    }

    /// Otherwise the guest would see `memory.grow` fail and abort, which looks like its own fault.
    fn memory_grow_failed(&mut self, error: wasmtime::Error) -> wasmtime::Result<()> {
        if is_host_failure(&error) { Err(error) } else { Ok(()) }
    }

    fn table_growing(&mut self, _current: usize, requested: usize, _maximum: Option<usize>) -> wasmtime::Result<bool> {
        Ok(requested <= TABLE_SIZE_MAX)
    }

    fn memories(&self) -> usize {
        1
    }
}

/// Number of running guests.
static RUNNING: AtomicUsize = AtomicUsize::new(0);
static STOPPED: AtomicBool = AtomicBool::new(false);

/// A guard that keeps the engine's clock ticking.
pub(crate) struct ClockGuard(());

impl ClockGuard {
    fn begin() -> Result<Self, PolicyError> {
        let clock = clock()?;
        RUNNING.fetch_add(1, Ordering::SeqCst);
        if STOPPED.load(Ordering::SeqCst) && STOPPED.swap(false, Ordering::SeqCst) {
            clock.unpark();
        }
        Ok(Self(()))
    }
}

/// The thread that enforces time limits. If it cannot be started, no guest runs and the next call tries again.
fn clock() -> Result<&'static Thread, PolicyError> {
    static CLOCK: OnceLock<Thread> = OnceLock::new();
    static STARTING: Mutex<()> = Mutex::new(());
    if let Some(clock) = CLOCK.get() {
        return Ok(clock);
    }
    let _starting = STARTING.lock();
    if let Some(clock) = CLOCK.get() {
        return Ok(clock);
    }
    let started = thread::Builder::new().name("overseer-clock".to_owned()).spawn(run_clock);
    let started = started.map_err(|error| PolicyError::Engine(format!("cannot start the timer thread: {error}")))?;
    Ok(CLOCK.get_or_init(|| started.thread().clone()))
}

impl Drop for ClockGuard {
    fn drop(&mut self) {
        RUNNING.fetch_sub(1, Ordering::SeqCst);
    }
}

fn run_clock() {
    let mut idle = 0;
    loop {
        thread::sleep(TICK);
        if let Ok(engine) = engine() {
            engine.increment_epoch();
        }
        idle = if RUNNING.load(Ordering::SeqCst) == 0 { idle + 1 } else { 0 };
        if idle >= IDLE_TICK_COUNT {
            STOPPED.store(true, Ordering::SeqCst);
            // An evaluation that started before this point did not see that the clock is stopping.
            while RUNNING.load(Ordering::SeqCst) == 0 && STOPPED.load(Ordering::SeqCst) {
                thread::park();
            }
            STOPPED.store(false, Ordering::SeqCst);
            idle = 0;
        }
    }
}
