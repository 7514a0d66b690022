//! One side's turn at a case. It has its own servers, files, cgroups and client runtime, which are gone before
//! the next turn starts. A server that stayed up would free deleted files during another side's measurement.

use std::{fs::File, path::Path, time::Duration};

use serde::Serialize;
use tokio::{sync::oneshot, time::Instant};

use super::{
    RunArgs,
    cases::{Case, PUBLISH, Work},
    delay::Delay,
    measure::{Usage, usage},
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
const STEP: Schedule = Schedule { warm_up: Duration::ZERO, seconds: 2, rate: None };
/// A slow side is measured before its topic is full.
const FILL_TIME_MAX: Duration = Duration::from_secs(30);
/// Small, because jobs fill a queue slowly. Two segments, so that the jobs in flight never block retention.
const QUEUE_RETENTION_SIZE: u64 = 128 << 20;
/// A device may still be discarding blocks after the file system has been synced.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// What one side measured in one round of a case.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Round {
    #[serde(flatten)]
    pub timeline: Timeline,
    #[serde(flatten)]
    pub usage: Usage,
    /// The client's setting.
    pub client: String,
    /// The topic had not reached its retention size, so the round did not begin in a steady state.
    pub is_underfilled: bool,
}

/// Creates the cgroup of one server.
pub fn cgroup(args: &RunArgs, server: usize) -> Result<Cgroup, String> {
    Cgroup::create(&format!("arqon-bench-{}-{server}", std::process::id()), args.memory_mib << 20)
}

pub struct Turn {
    pub args: RunArgs,
    pub system: System,
    /// A case, and the loads that follow it.
    pub cases: Vec<Case>,
    pub limits_memory: bool,
}

impl Turn {
    /// Returns one round for each case. Dropping the future stops the servers.
    ///
    /// # Errors
    /// A server or a load fails, which includes failed verification.
    pub async fn run(self) -> Result<Vec<Round>, String> {
        let (_cancel, cancelled) = oneshot::channel();
        // A new thread, because the turn may change its network namespace.
        let thread = std::thread::spawn(move || self.isolated(cancelled));
        blocking(move || thread.join().map_err(|_| "the load panicked")?).await
    }

    fn isolated(&self, cancelled: oneshot::Receiver<()>) -> Result<Vec<Round>, String> {
        let case = self.cases[0];
        let count = if self.limits_memory { case.nodes + usize::from(case.is_websocket) } else { 0 };
        let cgroups = (0..count).map(|server| cgroup(&self.args, server)).collect::<Result<Vec<_>, _>>()?;
        let dir = temporary_directory(self.args.dir.as_deref())?;
        let file_system = File::open(dir.path()).map_err(text)?;
        let _delay = case.round_trip.map(Delay::enter).transpose()?;
        let rounds = tokio::runtime::Runtime::new().map_err(text)?.block_on(async {
            tokio::select! {
                rounds = self.measure(dir.path(), &cgroups) => rounds,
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

    async fn measure(&self, dir: &Path, cgroups: &[Cgroup]) -> Result<Vec<Round>, String> {
        let (args, first) = (&self.args, self.cases[0]);
        let retention_size = if first.is_queue() { QUEUE_RETENTION_SIZE } else { args.memory_mib << 20 };
        let side = Side::start(self.system.clone(), first, dir, retention_size).await?;
        let pids = side.pids();
        for (cgroup, pid) in cgroups.iter().zip(&pids) {
            cgroup.add(*pid)?;
        }
        let (setting, timed_out) = self.prepare(&side, first, if args.quick { 0 } else { retention_size }).await?;
        let is_underfilled = args.quick || timed_out;
        // The JVMs compile their code meanwhile.
        let warm_up = args.warm_up * if matches!(self.system, System::Kafka(..)) { 3 } else { 1 };
        let mut rounds: Vec<Round> = Vec::new();
        for case in &self.cases {
            let (setting, schedule) = match case.work {
                Work::Load(percent) => {
                    let rate = Some((rounds[0].timeline.msgs_per_s() as u64 * percent / 100).max(1));
                    (
                        setting.for_latency(),
                        Schedule { warm_up: args.warm_up / 2, seconds: args.time.div_ceil(3), rate },
                    )
                }
                _ => (setting, Schedule { warm_up, seconds: args.time, rate: None }),
            };
            eprintln!("{} on {}: running, server pids {pids:?}", case.name, self.system.name());
            let (timeline, usage) =
                tokio::try_join!(side.run(*case, setting, schedule), usage(&pids, side.client_pid(), schedule))?;
            if timeline.messages() == 0 {
                return Err(format!("nothing was completed in {} s", schedule.seconds));
            }
            eprintln!("  {:.0} msg/s; by second: {:?}", timeline.msgs_per_s(), timeline.msgs_by_second);
            rounds.push(Round { timeline, usage, client: setting.to_string(), is_underfilled });
        }
        Ok(rounds)
    }

    /// Writes `fill_size` bytes while trying the client's settings in rotation, and returns the fastest setting and
    /// whether time ran out first.
    async fn prepare(&self, side: &Side, case: Case, fill_size: u64) -> Result<(Setting, bool), String> {
        let is_tuned = case.work == Work::Publish;
        let filling = match case.work {
            Work::Publish => case,
            _ if case.is_queue() => Case { window: case.window.max(1_000), ..case },
            _ => Case { work: Work::Publish, window: PUBLISH.window, ..case },
        };
        let settings = self.system.settings(&filling);
        // The first pass runs on cold servers.
        let trial_count = if is_tuned && settings.len() > 1 { 2 * settings.len() } else { 0 };
        let (begin, mut step, mut size, mut counts) = (Instant::now(), 0, 0, vec![0; settings.len()]);
        // Retention counts compressed bytes.
        let fill_size = fill_size * if case.compression() == arqon_sdk::Compression::None { 1 } else { 4 };
        while step < trial_count || (size < fill_size && begin.elapsed() < FILL_TIME_MAX) {
            let index = step % settings.len();
            counts[index] = side.run(filling, settings[index], STEP).await?.messages();
            size += counts[index] * case.size as u64;
            step += 1;
        }
        let best = settings.into_iter().zip(counts).max_by_key(|(_, count)| *count).filter(|_| is_tuned);
        Ok((best.map_or(self.system.settings(&case)[0], |(setting, _)| setting), size < fill_size))
    }
}
