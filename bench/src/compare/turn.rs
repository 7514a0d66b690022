//! One side's turn at a case. It has its own servers, files, cgroups and client runtime, which are gone before
//! the next turn starts. A server that stayed up would free deleted files during another side's measurement.

use std::{fs::File, path::Path, sync::mpsc, time::Duration};

use serde::Serialize;
use tokio::{sync::oneshot, time::Instant};

use super::{
    RunArgs,
    cases::{Case, PUBLISH, Work},
    delay::Delay,
    measure::{Counts, Usage, counts, usage},
    side::{Setting, Side, System},
    text,
};
use crate::{
    load::{Schedule, Timeline},
    local::temporary_directory,
    process::blocking,
    scale::cgroup::Cgroup,
};

/// One trial of a client setting, or one step of filling the topic.
const STEP: Schedule = Schedule { warm_up: Duration::ZERO, seconds: 3, rate: None };
/// A slow side is measured before its topic is full.
const FILL_TIME_MAX: Duration = Duration::from_secs(180);
/// With Kafka's client, a topic is filled for at least this many warm-up times, while the JVMs compile their code.
const JVM_WARM_UP_COUNT: u32 = 8;
/// Small, because jobs fill a queue slowly. Two segments, so that the jobs in flight never block retention.
const QUEUE_RETENTION_SIZE: u64 = 128 << 20;
/// A device may still be discarding blocks after the file system has been synced.
const SETTLE_TIME: Duration = Duration::from_secs(2);
/// Assumed for estimates: the time to start and stop the servers, and to fill a topic.
const START_TIME: Duration = Duration::from_secs(6);
const FILL_TIME: Duration = Duration::from_secs(25);

/// What one side measured in one round of a case.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Round {
    #[serde(flatten)]
    pub timeline: Timeline,
    #[serde(flatten)]
    pub usage: Usage,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub counts: Option<Counts>,
    /// The client's setting.
    pub client: String,
    /// The topic had not reached its retention size, so the round did not begin in a steady state.
    pub is_underfilled: bool,
    /// For each new Kafka group, the time from subscribing to its first record.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub first_record_ms: Vec<u64>,
}

/// Creates the cgroup of one server.
pub fn cgroup(args: &RunArgs, server: usize) -> Result<Cgroup, String> {
    Cgroup::create(&format!("arqon-bench-{}-{server}", std::process::id()), args.memory_mib << 20)
}

pub struct Turn {
    pub args: RunArgs,
    pub system: System,
    /// They run in order, on the same servers and topic.
    pub cases: Vec<Case>,
    pub limits_memory: bool,
}

impl Turn {
    /// Roughly how long the turn takes if no case is repeated.
    pub fn estimate(&self) -> Duration {
        let fill_time = if self.args.quick { Duration::ZERO } else { FILL_TIME.max(self.fill_time_min()) };
        let loads = self.cases.iter().map(|case| {
            let setting_count = self.system.settings(case).len() as u32;
            self.schedule(case, 0).time() + STEP.time() * if setting_count > 1 { setting_count } else { 0 }
        });
        START_TIME + fill_time + loads.sum::<Duration>()
    }

    /// Returns one round for each case, and sends each to `finished` at once. Dropping the future stops the servers.
    ///
    /// # Errors
    /// A server or a load fails, which includes failed verification.
    pub async fn run(self, finished: mpsc::Sender<Round>) -> Result<Vec<Round>, String> {
        let (_cancel, cancelled) = oneshot::channel();
        // A new thread, because the turn may change its network namespace.
        let thread = std::thread::spawn(move || self.isolated(cancelled, &finished));
        blocking(move || thread.join().map_err(|_| "the load panicked")?).await
    }

    fn isolated(&self, cancelled: oneshot::Receiver<()>, finished: &mpsc::Sender<Round>) -> Result<Vec<Round>, String> {
        let case = self.cases[0];
        let count = if self.limits_memory { case.nodes + usize::from(case.is_websocket) } else { 0 };
        let cgroups = (0..count).map(|server| cgroup(&self.args, server)).collect::<Result<Vec<_>, _>>()?;
        let dir = temporary_directory(self.args.dir.as_deref())?;
        let file_system = File::open(dir.path()).map_err(text)?;
        let _delay = case.round_trip.map(Delay::enter).transpose()?;
        let rounds = tokio::runtime::Runtime::new().map_err(text)?.block_on(async {
            tokio::select! {
                rounds = self.measure(dir.path(), &cgroups, finished) => rounds,
                _ = cancelled => Err("cancelled".to_owned()),
            }
        });
        drop(dir);
        rustix::fs::syncfs(&file_system).map_err(text)?;
        std::thread::sleep(SETTLE_TIME);
        if cgroups.iter().any(|cgroup| cgroup.oom_kill_count().is_ok_and(|count| count > 0)) {
            return Err(format!(
                "a server was killed at its limit of {} MiB; raise --memory-mib",
                self.args.memory_mib
            ));
        }
        rounds
    }

    async fn measure(
        &self,
        dir: &Path,
        cgroups: &[Cgroup],
        finished: &mpsc::Sender<Round>,
    ) -> Result<Vec<Round>, String> {
        let args = &self.args;
        let first = self.cases[0];
        let retention_size = if first.is_queue() { QUEUE_RETENTION_SIZE } else { (args.memory_mib << 20) / 2 };
        let side = Side::start(self.system.clone(), first, dir, retention_size, self.args.seed).await?;
        let pids = side.pids();
        for (cgroup, pid) in cgroups.iter().zip(&pids) {
            cgroup.add(*pid)?;
        }
        let is_underfilled = args.quick || !self.fill(&side, first, retention_size).await?;
        let mut rounds = Vec::<Round>::new();
        let mut setting = Setting::Sdk;
        for case in &self.cases {
            if !case.is_load() {
                setting = self.fastest_setting(&side, *case).await?;
            }
            let setting = if case.is_load() { setting.for_latency() } else { setting };
            let mut schedule =
                self.schedule(case, rounds.first().map_or(0, |round| round.timeline.msgs_per_s() as u64));
            eprintln!("{} on {}: running, server pids {pids:?}", case.name, self.system.name());
            let mut round = run_load(&side, *case, setting, schedule).await?;
            // A slow start can be level for seconds, so only the later rate shows that it was not the steady state.
            if let Some(start) = round.timeline.unsteady_start().filter(|_| !args.quick) {
                schedule.warm_up += start * 2;
                eprintln!("  not steady; repeating once, with a warm-up of {:?}", schedule.warm_up);
                round = run_load(&side, *case, setting, schedule).await?;
            }
            round.is_underfilled = is_underfilled;
            finished.send(round.clone()).map_err(text)?;
            rounds.push(round);
        }
        // Last, so that the groups cannot affect a load.
        if first.name == PUBLISH.name {
            rounds[0].first_record_ms = side.first_record_ms().await?;
        }
        Ok(rounds)
    }

    /// `capacity` is the rate of the turn's first case.
    fn schedule(&self, case: &Case, capacity: u64) -> Schedule {
        let args = &self.args;
        match case.work {
            Work::Load(percent) => {
                let rate = Some((capacity * percent / 100).max(1));
                Schedule { warm_up: args.warm_up / 2, seconds: args.time.div_ceil(3), rate }
            }
            _ => Schedule { warm_up: args.warm_up, seconds: args.time, rate: None },
        }
    }

    fn fill_time_min(&self) -> Duration {
        self.args.warm_up * if self.system.has_java_client() { JVM_WARM_UP_COUNT } else { 0 }
    }

    /// Writes `fill_size` bytes as fast as possible. Returns `false` if time ran out first.
    async fn fill(&self, side: &Side, case: Case, fill_size: u64) -> Result<bool, String> {
        let filling = match case.is_queue() {
            true => Case { window: case.window.max(1_000), ..case },
            // Uncompressed, because retention counts compressed bytes.
            false => Case { work: Work::Publish, window: case.window.max(PUBLISH.window), json: None, ..case },
        };
        // The last setting has the largest batches.
        let setting = *self.system.settings(&filling).last().expect("there is at least one setting");
        let begin = Instant::now();
        let mut size = 0;
        while begin.elapsed() < if size < fill_size { FILL_TIME_MAX } else { self.fill_time_min() } {
            size += side.run(filling, setting, STEP).await?.messages() * case.size as u64;
        }
        Ok(size >= fill_size)
    }

    async fn fastest_setting(&self, side: &Side, case: Case) -> Result<Setting, String> {
        let settings = self.system.settings(&case);
        let mut best = (settings[0], 0);
        for &setting in settings.iter().filter(|_| settings.len() > 1) {
            let count = side.run(case, setting, STEP).await?.messages();
            best = if count > best.1 { (setting, count) } else { best };
        }
        Ok(best.0)
    }
}

async fn run_load(side: &Side, case: Case, setting: Setting, schedule: Schedule) -> Result<Round, String> {
    let pids = side.pids();
    let counting = async { Ok::<_, String>(counts(side.cluster(), schedule).await) };
    let (timeline, usage, counts) =
        tokio::try_join!(side.run(case, setting, schedule), usage(&pids, side.client_pid(), schedule), counting)?;
    if timeline.messages() == 0 {
        return Err(format!("nothing was completed in {} s", schedule.seconds));
    }
    eprintln!("  {:.0} msg/s; by second: {:?}", timeline.msgs_per_s(), timeline.msgs_by_second);
    Ok(Round { timeline, usage, counts, client: setting.to_string(), ..Round::default() })
}
