//! The scheduler: simulated machines, each with its own runtime, on one thread and one clock.
//!
//! ```text
//!   advance time to the next packet arrival or timer
//!   └─► deliver packets ─► run every woken machine until it is idle ─► repeat
//! ```
//!
//! Crashing a machine drops its runtime and all its tasks.

use std::{
    collections::{BTreeMap, BTreeSet},
    future::{Future, pending, poll_fn},
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    task::Poll,
};

use tokio::runtime::{Builder, Runtime};

use crate::{
    network::HostState,
    system::{self, HostId, now_ns},
    trace,
};

/// This many rounds without time advancing count as a livelock.
const ROUND_COUNT_MAX: usize = 100_000;

struct Machine {
    runtime: Runtime,
    /// Time of its next timer.
    wake_ns: Option<u64>,
    /// It is paused until this time.
    paused_until_ns: u64,
}

type Program = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Restarts a machine's process when it dies.
struct Supervisor {
    start: Box<dyn FnMut() -> Program>,
    has_died: Arc<AtomicBool>,
}

/// All running machines.
#[derive(Default)]
pub struct World {
    machines: BTreeMap<HostId, Machine>,
    woken: BTreeSet<HostId>,
    supervisors: BTreeMap<HostId, Supervisor>,
}

impl World {
    /// Starts a machine with one task.
    ///
    /// # Panics
    /// The machine is already running, or its runtime cannot be created.
    pub fn boot(&mut self, host: HostId, program: impl Future<Output = ()> + Send + 'static) {
        system::with_network(|network| network.set_host(host, HostState::Up));
        system::set_host(host);
        let runtime = Builder::new_current_thread().enable_all().build().expect("cannot create a runtime");
        runtime.spawn(program);
        system::set_host(HostId(0));
        let before = self.machines.insert(host, Machine { runtime, wake_ns: None, paused_until_ns: 0 });
        assert!(before.is_none(), "the machine is already running");
        self.woken.insert(host);
    }

    /// Starts a machine with the process that `start` returns. When that resolves, the machine crashes and starts the
    /// next one. The output is dropped only in the crash, so its destructor cannot send anything.
    pub fn supervise<F>(&mut self, host: HostId, mut start: impl FnMut() -> F + 'static)
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let has_died = Arc::new(AtomicBool::new(false));
        let flag = has_died.clone();
        let mut start = move || -> Program {
            let process = start();
            let flag = flag.clone();
            Box::pin(async move {
                let _output = process.await;
                flag.store(true, Relaxed);
                pending().await
            })
        };
        self.boot(host, start());
        self.supervisors.insert(host, Supervisor { start: Box::new(start), has_died });
    }

    /// Stops a machine, and no longer restarts its process.
    pub fn destroy(&mut self, host: HostId) {
        self.supervisors.remove(&host);
        self.stop(host, HostState::Dead);
    }

    fn restart_if_dead(&mut self, host: HostId) {
        let Some(supervisor) = self.supervisors.get_mut(&host) else { return };
        if supervisor.has_died.swap(false, Relaxed) {
            let program = (supervisor.start)();
            self.stop(host, HostState::Dead);
            self.boot(host, program);
        }
    }

    /// Spawns another task on a running machine.
    pub fn spawn(&mut self, host: HostId, program: impl Future<Output = ()> + Send + 'static) {
        if let Some(machine) = self.machines.get(&host) {
            machine.runtime.spawn(program);
            self.woken.insert(host);
        }
    }

    /// Whether a machine is running.
    #[must_use]
    pub fn is_up(&self, host: HostId) -> bool {
        self.machines.contains_key(&host)
    }

    /// Stops all tasks of a machine at once. Detach its disk first, so that destructors cannot write to it.
    pub fn stop(&mut self, host: HostId, state: HostState) {
        system::with_network(|network| network.set_host(host, state));
        self.woken.remove(&host);
        if let Some(machine) = self.machines.remove(&host) {
            system::set_host(host);
            drop(machine.runtime);
            system::set_host(HostId(0));
        }
    }

    /// Pauses a machine, like SIGSTOP. Its clock keeps running.
    pub fn pause(&mut self, host: HostId, until_ns: u64) {
        if let Some(machine) = self.machines.get_mut(&host) {
            machine.paused_until_ns = until_ns;
        }
    }

    /// Schedules a machine to run after its state was changed from outside.
    pub fn wake(&mut self, host: HostId) {
        self.woken.insert(host);
    }

    /// Time of the next event, in ns.
    fn next_ns(&mut self) -> Option<u64> {
        self.woken.extend(system::with_network(|network| network.take_woken()));
        let machines = self.machines.iter().filter_map(|(host, machine)| {
            let wake_ns = if self.woken.contains(host) { Some(now_ns()) } else { machine.wake_ns };
            wake_ns.map(|at_ns| at_ns.max(machine.paused_until_ns))
        });
        machines.chain(system::with_network(|network| network.next_ns())).min().map(|at_ns| at_ns.max(now_ns()))
    }

    /// Advances time to `until_ns`. Calls `after_run` with the host after each machine runs, and stops early if it
    /// returns true.
    pub fn run_until(&mut self, until_ns: u64, after_run: &mut dyn FnMut(&mut Self, HostId) -> bool) {
        let mut round_count = 0;
        while let Some(at_ns) = self.next_ns().filter(|at_ns| *at_ns <= until_ns) {
            round_count = if at_ns > now_ns() { 0 } else { round_count + 1 };
            assert!(round_count < ROUND_COUNT_MAX, "livelock: machines keep running but time does not advance");
            system::set_now_ns(at_ns);
            system::with_network(|network| network.deliver_due());
            self.woken.extend(system::with_network(|network| network.take_woken()));
            let due: Vec<HostId> = self
                .machines
                .iter()
                .filter(|(host, machine)| {
                    let wants = self.woken.contains(host) || machine.wake_ns.is_some_and(|wake_ns| wake_ns <= at_ns);
                    wants && machine.paused_until_ns <= at_ns
                })
                .map(|(host, _)| *host)
                .collect();
            for host in due {
                self.run(host);
                self.restart_if_dead(host);
                if after_run(self, host) {
                    return;
                }
            }
        }
        system::set_now_ns(until_ns.max(now_ns()));
    }

    /// Runs a machine until it is idle.
    fn run(&mut self, host: HostId) {
        self.woken.remove(&host);
        let Some(machine) = self.machines.get_mut(&host) else { return };
        system::set_host(host);
        let parked = machine.runtime.block_on(poll_fn(|context| match system::await_park(context.waker()) {
            Some(parked) => Poll::Ready(parked),
            None => Poll::Pending,
        }));
        system::set_host(HostId(0));
        machine.wake_ns = parked;
        trace::detail("sleeps", &[u64::from(host.0), parked.unwrap_or(0)]);
    }
}
