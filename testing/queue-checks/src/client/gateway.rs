//! Gateways: workers of an exclusive queue that drive a simulated rig through the SDK, and sometimes die in mid-pulse.
//!
//! The rig is a signal source behind switched outputs. The signal, which uses the budget, ends with its gateway. The
//! output stays on until something switches it off. The checker derives both from the history.

use std::{
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_sdk::{Client, Cost, Error, Job, NewEvent, Pulse, Replays, SilenceHook, WorkerOptions};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::time::{Instant, sleep};

use super::{GROUP, RETRY_DELAY, Setup};
use crate::{Fact, PulseEnd, payload};

pub(super) const OPERATOR_TYPE: &str = "rig";
/// The operator id and client id of each gateway.
pub(super) const GATEWAYS: [(&str, u64); 3] = [("gateway-0", 1_000), ("gateway-1", 1_001), ("gateway-2", 1_002)];
/// The group of the last gateway, if [`Setup::has_second_group`].
pub(super) const SECOND_GROUP: &str = "second";
const LEASE: Duration = Duration::from_secs(2);
/// How often a gateway checks whether its pulse may continue.
const CHECK_INTERVAL: Duration = Duration::from_millis(25);
/// The signal ends this long after the last check, as a sound card does when its buffer runs out. Otherwise a busy
/// test machine could cause an overlap.
const BUFFER_TIME: Duration = Duration::from_millis(100);
/// A gateway dies in one of this many pulses.
const DEATH_EVERY: u64 = 8;
const REPEATABLE_EVERY: u64 = 3;
const TWO_PULSES_EVERY: u64 = 5;
const ABANDONED_PERCENT: u32 = 6;
const DISCONNECTED_PERCENT: u32 = 5;
const HOOK_FAILURE_PERCENT: u32 = 20;
/// A slow hook outlasts a lease period.
const SLOW_HOOK_PERCENT: u32 = 5;

/// A gateway that is restarted whenever its process dies.
pub struct Gateway {
    setup: Setup,
    index: usize,
    random: StdRng,
    start_count: u64,
    pulse_count: Arc<AtomicU64>,
}

impl Gateway {
    /// The gateways of a [`Kind::Rig`](super::Kind::Rig) workload; none for the other kinds.
    #[must_use]
    pub fn all(setup: &Setup) -> Vec<Self> {
        let mut random = StdRng::seed_from_u64(!setup.seed);
        let count = if setup.kind == super::Kind::Rig { GATEWAYS.len() } else { 0 };
        let gateway = |index| Self {
            setup: setup.clone(),
            index,
            random: StdRng::seed_from_u64(random.random()),
            start_count: 0,
            // Stagger the deaths.
            pulse_count: Arc::new(AtomicU64::new(3 * index as u64)),
        };
        (0..count).map(gateway).collect()
    }

    /// Returns the gateway's next process, which needs a runtime of its own. It resolves when the process dies. The
    /// caller must then stop that runtime before the output's destructor can report the pulse or return the job.
    pub fn start(&mut self) -> impl Future<Output = Option<(Job, Pulse)>> + Send + use<> {
        self.start_count += 1;
        let (operator, client) = GATEWAYS[self.index];
        let is_second = self.setup.has_second_group() && self.index == GATEWAYS.len() - 1;
        let group = if is_second { SECOND_GROUP } else { GROUP };
        let options = WorkerOptions {
            group: group.to_owned(),
            worker: format!("{operator}-{}", self.start_count),
            operator_id: Some(operator.to_owned()),
            parallelism: self.random.random_range(1..=2),
            lease: LEASE,
            ..WorkerOptions::default()
        };
        let random = StdRng::seed_from_u64(self.random.random());
        let has_hook = self.index < self.setup.hook_count();
        let mut process = Process {
            setup: self.setup.clone(),
            client,
            group,
            has_hook,
            random,
            pulse_count: self.pulse_count.clone(),
        };
        async move {
            sleep(RETRY_DELAY).await;
            process.run(options).await.inspect_err(|error| tracing::debug!("{operator} exits: {error}")).ok()?
        }
    }
}

struct Process {
    setup: Setup,
    client: u64,
    group: &'static str,
    has_hook: bool,
    random: StdRng,
    pulse_count: Arc<AtomicU64>,
}

/// The rig draws 1 W.
fn cost(time: Duration) -> Cost {
    Cost { runs: 1, joules: time.as_micros() as f64 / 1e6, time }
}

impl Process {
    fn note(&self, fact: Fact) {
        (self.setup.note)(self.client, 0, fact);
    }

    /// A hook that sometimes fails or is slow. It does nothing once the process has died, which drops `random`.
    fn hook(&self, random: Weak<Mutex<StdRng>>) -> SilenceHook {
        let note = self.setup.note.clone();
        let client = self.client;
        SilenceHook::new(move || {
            let note = note.clone();
            let percentile = random.upgrade().map(|random| random.lock().random_range(0..100));
            async move {
                let Some(percentile) = percentile else { return std::future::pending().await };
                if percentile < HOOK_FAILURE_PERCENT {
                    return Err("the rig does not respond".to_owned());
                }
                note(client, 0, Fact::HookSilences);
                sleep(if percentile >= 100 - SLOW_HOOK_PERCENT { LEASE * 3 / 2 } else { CHECK_INTERVAL }).await;
                Ok(())
            }
        })
    }

    /// Processes jobs until it dies, and returns the job and pulse that it held.
    async fn run(&mut self, options: WorkerOptions) -> Result<Option<(Job, Pulse)>, Error> {
        let connection = Client::lazy(self.setup.options.clone())?;
        let topic = format!("{}.jobs", self.setup.name);
        let hook_random = Arc::new(Mutex::new(StdRng::seed_from_u64(self.random.random())));
        let hook = self.hook(Arc::downgrade(&hook_random));
        let _guard = match self.has_hook {
            true => Some(connection.set_silence_hook(&topic, &options, Replays::No, hook).await?),
            false => None,
        };
        let mut worker = connection.worker(&topic, options).await?;
        while let Some(job) = worker.next().await? {
            match self.process(&job).await {
                Ok(Some(orphan)) => return Ok(Some((job, orphan))),
                Ok(None) => {}
                Err(error) => tracing::debug!("cannot settle {job:?}: {error}"),
            }
        }
        Ok(None)
    }

    /// Fires and settles a job. Returns the pulse in progress if the process dies.
    async fn process(&mut self, job: &Job) -> Result<Option<Pulse>, Error> {
        let value = payload::job_of(&job.event.payload).unwrap_or_default();
        let repeatable = value.is_multiple_of(REPEATABLE_EVERY);
        let lease = format!("group {}, delivery {}", self.group, job.delivery());
        for _ in 0..=u8::from(value.is_multiple_of(TWO_PULSES_EVERY)) {
            let length = self.draw_length();
            self.note(Fact::Fires { job: value, lease: lease.clone(), repeatable });
            let pulse = match job.fire(cost(length + length / 4 + BUFFER_TIME), repeatable).await {
                Ok(pulse) => pulse,
                Err(refusal) => {
                    return match refusal.retry_in {
                        Some(delay) => job.postpone(delay).await.map(|()| None),
                        None => job.fail(refusal.to_string()).await.map(|()| None),
                    };
                }
            };
            if self.random.random_range(0..100) < ABANDONED_PERCENT {
                pulse.abandon();
                return job.postpone(RETRY_DELAY).await.map(|()| None);
            }
            match self.drive(&pulse, length).await {
                (PulseEnd::Orphaned, _) => return Ok(Some(pulse)),
                (PulseEnd::Completed, time) => pulse.finish(cost(time)),
                (PulseEnd::Disconnected, _) => {
                    pulse.leave_open("the connection to the rig was lost");
                    return job.retry(RETRY_DELAY, "the pulse was left open").await.map(|()| None);
                }
                (PulseEnd::Interrupted, time) => {
                    pulse.finish(cost(time));
                    return job.retry(RETRY_DELAY, "the pulse was interrupted").await.map(|()| None);
                }
            }
        }
        job.finish(NewEvent::new(payload::of_job(value))).await.map(|_| None)
    }

    /// Most pulses are short, and some outlast a lease period.
    fn draw_length(&mut self) -> Duration {
        let range = match self.random.random_range(0..100) {
            0..7 => LEASE..2 * LEASE,
            7..20 => LEASE / 8..LEASE / 2,
            _ => CHECK_INTERVAL..LEASE / 8,
        };
        self.random.random_range(range)
    }

    /// Runs the rig for at most `length`. Returns how the pulse ended, and how long the rig was on.
    async fn drive(&mut self, pulse: &Pulse, length: Duration) -> (PulseEnd, Duration) {
        let (length, mut end) = match self.pulse_count.fetch_add(1, Relaxed) % DEATH_EVERY {
            0 => (self.random.random_range(length / 4..length), PulseEnd::Orphaned),
            _ if self.random.random_range(0..100) < DISCONNECTED_PERCENT => (length, PulseEnd::Disconnected),
            _ => (length, PulseEnd::Completed),
        };
        self.note(Fact::PulseStarts);
        let start = Instant::now();
        let mut buffered = Duration::ZERO;
        while start.elapsed() < length {
            let checked = start.elapsed();
            if pulse.interruption().is_some() {
                end = PulseEnd::Interrupted;
                break;
            }
            buffered = checked + BUFFER_TIME;
            sleep(CHECK_INTERVAL.min(length.saturating_sub(checked))).await;
        }
        let time = start.elapsed().min(buffered).min(length);
        self.note(Fact::PulseEnds { microseconds: time.as_micros() as u64, end });
        (end, time)
    }
}
