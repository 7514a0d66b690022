//! Starts the servers of all sides and runs each case on them in turn.

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use super::{
    Plan, Report,
    arqon::{ArqonBus, Build},
    cases::{Case, Peer, Setting, Work},
    measure::{self, LogRoot, SideRound, UsageMeter},
    report::{Figures, Trial},
    side::{RoundSpec, Side, Topic},
};
use crate::{
    kafka::{Jars, Kafka},
    nats::{NatsBinary, Servers},
    payload::Payloads,
    process::blocking,
    sync::Sync,
};

/// Window of the producer that pre-fills topics.
const PREPARE_WINDOW: usize = 4_096;

/// Workload parameters common to all sides.
#[derive(Clone, Copy, Debug)]
pub struct Load {
    /// Durations, sizes and number of rounds.
    pub plan: Plan,
    /// The ArqonBus producer's linger.
    pub linger: Duration,
    /// Publish rate for publish-to-consume, in messages per second.
    pub rate: u32,
    /// Seed for the random payloads.
    pub seed: u64,
}

/// The system to compare with.
pub enum PeerProgram {
    /// nats-server.
    Nats(NatsBinary),
    /// Kafka.
    Kafka(Jars),
}

/// The servers of all sides, for one cluster size.
pub struct Testbed {
    load: Load,
    dir: PathBuf,
    ours: Vec<ArqonBus>,
    nats: Vec<Arc<Servers>>,
    kafka: Option<Arc<Kafka>>,
    serial: AtomicU64,
}

/// A topic that all rounds of a case use.
struct Shared {
    topic: Topic,
    log_roots: Vec<LogRoot>,
    /// Messages in it.
    count: u64,
}

/// One side's results for a case.
pub struct Outcome {
    /// The medians.
    pub figures: Figures,
    /// The individual rounds. Rounds with the same index ran back to back on all sides.
    pub rounds: Vec<SideRound>,
}

impl Testbed {
    /// Starts a cluster for each of `builds`, and the servers of `peer` that `cases` need.
    ///
    /// # Errors
    /// A server fails to start.
    pub async fn start(
        load: Load,
        builds: &[Build],
        peer: Option<&PeerProgram>,
        dir: &Path,
        cases: &[&Case],
    ) -> Result<Self, String> {
        let nodes = cases[0].nodes;
        eprintln!("starting {nodes} nodes per side");
        let with_shield = cases.iter().any(|case| case.work == Work::PublishWebSocket);
        let (mut ours, mut nats, mut kafka) = (Vec::new(), Vec::new(), None);
        for build in builds {
            let arqon_dir = dir.join(build.name);
            std::fs::create_dir_all(&arqon_dir).map_err(|error| format!("{}: {error}", arqon_dir.display()))?;
            ours.push(ArqonBus::start(build.clone(), &arqon_dir, nodes, with_shield).await?);
        }
        match peer {
            Some(PeerProgram::Nats(program)) => {
                let is_needed = |sync: &Sync| cases.iter().any(|case| syncs(case, Peer::Nats).any(|it| it == *sync));
                for sync in [Sync::Default, Sync::Always].into_iter().filter(is_needed) {
                    let (program, dir) = (program.clone(), dir.join(sync.name()));
                    nats.push(Arc::new(blocking(move || Servers::start(&program, &dir, nodes, sync)).await?));
                }
            }
            Some(PeerProgram::Kafka(jars)) => {
                let (jars, dir) = (jars.clone(), dir.join("kafka"));
                kafka = Some(Arc::new(blocking(move || Kafka::start(&jars, &dir, nodes)).await?));
            }
            None => {}
        }
        Ok(Self { load, dir: dir.to_owned(), ours, nats, kafka, serial: AtomicU64::new(0) })
    }

    /// Returns the sides of a case, ArqonBus first.
    pub fn sides(&self, case: &Case) -> Vec<Side<'_>> {
        let nats = self.nats.iter().filter(|servers| syncs(case, Peer::Nats).any(|sync| sync == servers.sync));
        let kafka = self.kafka.iter().flat_map(|it| syncs(case, Peer::Kafka).map(|sync| Side::Kafka(it.clone(), sync)));
        self.ours.iter().map(Side::ArqonBus).chain(nats.cloned().map(Side::Nats)).chain(kafka).collect()
    }

    /// Runs `cases` on Kafka, if it takes part, for `time` in all. Nothing is reported.
    ///
    /// # Errors
    /// A round fails.
    pub async fn warm_up(&self, cases: &[&Case], time: Duration) -> Result<(), String> {
        let Some(kafka) = &self.kafka else { return Ok(()) };
        eprintln!("warming up Kafka for {} s", time.as_secs());
        let side = Side::Kafka(kafka.clone(), Sync::Default);
        for case in cases {
            let (payloads, begin) = (Arc::new(Payloads::new(self.load.seed, case.size)), Instant::now());
            for setting in side.settings(case).into_iter().cycle() {
                let Some(left) = (time / cases.len() as u32).checked_sub(begin.elapsed()) else { break };
                let time = left.clamp(self.load.plan.trial_time, self.load.plan.trial_time * 5);
                let spec = RoundSpec { case, setting, payloads: payloads.clone(), time, load: self.load };
                self.run_round(&side, &spec, None).await?;
            }
        }
        Ok(())
    }

    /// Runs all rounds of a case and returns one outcome per side, in order. Each round starts with a different side,
    /// so that no side always inherits the disk state of the previous round. With `is_same_setting`, all sides use the
    /// first side's best setting.
    ///
    /// # Errors
    /// A round fails, which includes failed verification.
    pub async fn case(
        &self,
        case: &Case,
        sides: &[Side<'_>],
        is_same_setting: bool,
        report: &mut Report,
    ) -> Result<Vec<Outcome>, String> {
        let (payloads, load) = (Arc::new(Payloads::new(self.load.seed, case.size)), self.load);
        let spec = |setting, time| RoundSpec { case, setting, payloads: payloads.clone(), time, load };
        let (mut shared, mut best) = (Vec::new(), Vec::new());
        for side in sides {
            let trials: Vec<_> = side.settings(case).into_iter().map(|it| spec(it, load.plan.trial_time)).collect();
            let mut topic = self.prepare(side, &trials[0]).await?;
            best.push(match best.first() {
                Some(first) if is_same_setting => *first,
                _ => self.best_setting(side, &trials, topic.as_mut(), report).await?,
            });
            shared.push(topic);
        }
        let mut rounds: Vec<Vec<SideRound>> = vec![Vec::new(); sides.len()];
        for round in 0..load.plan.rounds {
            for turn in 0..sides.len() {
                let index = (round as usize + turn) % sides.len();
                let (side, spec) = (&sides[index], spec(best[index], load.plan.round_time));
                let side_round = self.run_round(side, &spec, shared[index].as_mut()).await?;
                let rate = side_round.measured.messages as f64 / side_round.measured.seconds;
                let (p50, p99) = (side_round.measured.p50_us, side_round.measured.p99_us);
                let (number, of, name) = (round + 1, load.plan.rounds, side.name());
                eprintln!(
                    "{} round {number}/{of} {name}: {rate:.0} msg/s, p50 {p50:.0} us, p99 {p99:.0} us",
                    case.name
                );
                report.idle_cpu = report.idle_cpu.max(side_round.idle_seconds / side_round.measured.seconds);
                rounds[index].push(side_round);
            }
        }
        for (side, shared) in sides.iter().zip(&shared) {
            if let Some(shared) = shared {
                measure::check_disk(&shared.log_roots, shared.count * case.size as u64).await?;
                side.delete(&shared.topic).await?;
            }
        }
        measure::settle(&self.dir).await?;
        let outcomes = sides.iter().zip(&best).zip(rounds).map(|((side, setting), rounds)| {
            let figures = Figures::new(case, side.durability(), side.client(case, setting), &rounds);
            Outcome { figures, rounds }
        });
        Ok(outcomes.collect())
    }

    async fn create(&self, side: &Side<'_>, spec: &RoundSpec<'_>) -> Result<Topic, String> {
        side.create(format!("bench{}", self.serial.fetch_add(1, Ordering::Relaxed)), spec).await
    }

    /// Creates the topic of a case whose rounds share one, and writes to it. Fetch and queue cases read that data. With
    /// many partitions, it keeps the creation of their files and connections out of the measurement.
    async fn prepare(&self, side: &Side<'_>, spec: &RoundSpec<'_>) -> Result<Option<Shared>, String> {
        let case = spec.case;
        if !is_reading(case) && case.partitions == 1 {
            return Ok(None);
        }
        eprintln!("{} {}: preparing the topic", case.name, side.name());
        let (log_roots, topic) = (side.log_roots(), self.create(side, spec).await?);
        let written = if is_reading(case) {
            let setting = match side {
                Side::ArqonBus(_) => Setting::new("sdk", PREPARE_WINDOW, 256 << 10),
                _ => Setting::new("windowed", PREPARE_WINDOW, 0),
            };
            let (case, payloads) = (&case.with_work(Work::Publish), spec.payloads.clone());
            let spec = RoundSpec { case, setting, payloads, time: Duration::MAX, load: self.load };
            side.run(&spec, &topic, self.load.plan.prepared_size / case.size as u64).await?
        } else {
            side.run(spec, &topic, self.count_max(case)).await?
        };
        measure::check_disk(&log_roots, written.messages * case.size as u64).await?;
        measure::settle(&self.dir).await?;
        Ok(Some(Shared { topic, log_roots, count: written.messages }))
    }

    fn count_max(&self, case: &Case) -> u64 {
        self.load.plan.size_max / case.size as u64
    }

    /// Runs each of `trials` and returns the fastest setting.
    async fn best_setting(
        &self,
        side: &Side<'_>,
        trials: &[RoundSpec<'_>],
        mut shared: Option<&mut Shared>,
        report: &mut Report,
    ) -> Result<Setting, String> {
        let mut best = (f64::MIN, trials[0].setting);
        for spec in trials.iter().filter(|_| trials.len() > 1) {
            let measured = self.run_round(side, spec, shared.as_deref_mut()).await?.measured;
            let found = Trial::new(spec.case, &side.name(), &spec.setting, &measured);
            eprintln!(
                "{} trial {}, {}: {:.0} msg/s, p50 {:.0} us, p99 {:.0} us",
                found.case, found.side, found.setting, found.msgs_per_s, found.p50_us, found.p99_us
            );
            let score = if spec.case.is_latency_case() { -found.p50_us } else { found.msgs_per_s };
            report.tries.push(found);
            if score > best.0 {
                best = (score, spec.setting);
            }
        }
        Ok(best.1)
    }

    /// Runs one round on one side, on the case's topic or else a new one.
    async fn run_round(
        &self,
        side: &Side<'_>,
        spec: &RoundSpec<'_>,
        shared: Option<&mut Shared>,
    ) -> Result<SideRound, String> {
        let (case, busy, clients) = (spec.case, side.pids(), side.client_pids());
        let ours = self.ours.iter().flat_map(ArqonBus::pids);
        let others = self.nats.iter().flat_map(|nats| nats.pids()).chain(self.kafka.iter().flat_map(|it| it.pids()));
        let idle: Vec<u32> = ours.chain(others).filter(|pid| !busy.contains(pid)).collect();
        let measured = async |topic: &Topic, count| {
            let before = UsageMeter::new(&busy, &clients, &idle)?;
            before.after(side.run(spec, topic, count).await?)
        };
        let side_round = match shared {
            Some(shared) if is_reading(case) => return measured(&shared.topic, shared.count).await,
            Some(shared) => {
                let side_round = measured(&shared.topic, self.count_max(case)).await?;
                shared.count += side_round.measured.messages;
                side_round
            }
            None => {
                let (log_roots, topic) = (side.log_roots(), self.create(side, spec).await?);
                let side_round = measured(&topic, self.count_max(case)).await?;
                let disk_size =
                    measure::check_disk(&log_roots, side_round.measured.messages * case.size as u64).await?;
                side.delete(&topic).await?;
                SideRound { disk_size, ..side_round }
            }
        };
        measure::settle(&self.dir).await?;
        Ok(side_round)
    }
}

fn is_reading(case: &Case) -> bool {
    matches!(case.work, Work::Fetch | Work::Queue)
}

fn syncs(case: &Case, peer: Peer) -> impl Iterator<Item = Sync> + use<> {
    case.against(peer).iter().map(|(sync, _)| *sync)
}
