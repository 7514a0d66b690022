//! Starts the servers of all sides and runs each case on them in turn.

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use arqon_sdk::ProducerOptions;

use super::{
    Plan, Report,
    arqon::{self, ArqonBus},
    cases::{Case, Setting, Work},
    client::Transport,
    measure::{self, LogRoot, SideRound, UsageMeter},
    publish, read,
    report::{Figures, Trial},
    server::{NatsBinary, Servers, Sync},
};
use crate::{
    load::{self, Measured, Pace},
    payload::Payloads,
};

/// Buffer size of the ArqonBus producer, large enough that the window is the limit.
const BUFFER_SIZE: usize = 256 << 20;
/// Durability of an ArqonBus acknowledgement. Every receipt is checked.
const ARQON_DURABILITY: &str = "fsync on a majority";
/// Window of the producer that pre-fills topics.
const PREPARE_WINDOW: usize = 4_096;

/// Runs blocking `work` on another thread.
///
/// # Errors
/// `work` fails or panics.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    tokio::task::spawn_blocking(work).await.map_err(|error| error.to_string())?
}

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

/// The servers of all sides, for one cluster size.
pub struct Testbed {
    load: Load,
    dir: PathBuf,
    ours: Vec<ArqonBus>,
    nats: Vec<Arc<Servers>>,
    serial: AtomicU64,
}

/// A system under test.
#[derive(Clone)]
pub enum Side<'a> {
    /// ArqonBus.
    ArqonBus(&'a ArqonBus),
    /// NATS in one sync mode.
    Nats(Arc<Servers>),
}

impl Side<'_> {
    fn name(&self) -> String {
        match self {
            Self::ArqonBus(ours) => ours.name().to_owned(),
            Self::Nats(servers) => format!("nats {}", servers.sync.name()),
        }
    }

    fn pids(&self) -> Vec<u32> {
        match self {
            Self::ArqonBus(ours) => ours.pids(),
            Self::Nats(servers) => servers.pids(),
        }
    }

    fn log_roots(&self) -> Vec<LogRoot> {
        let roots = match self {
            Self::ArqonBus(ours) => ours.logs(),
            Self::Nats(servers) => servers.streams(),
        };
        roots.into_iter().map(LogRoot::new).collect()
    }

    fn settings(&self, case: &Case) -> Vec<Setting> {
        match self {
            Self::ArqonBus(_) => case.arqon_settings(),
            Self::Nats(_) => case.nats_settings(),
        }
    }

    fn durability(&self) -> &'static str {
        match self {
            Self::ArqonBus(ours) if ours.logs().len() == 1 => "fsync",
            Self::ArqonBus(_) => ARQON_DURABILITY,
            Self::Nats(servers) => servers.sync.durability(servers.count()),
        }
    }

    fn client(&self, case: &Case, setting: &Setting) -> String {
        match (self, case.work) {
            (Self::ArqonBus(_), _) => setting.text(),
            (Self::Nats(_), Work::PublishWebSocket) => format!("raw client over WebSocket, {}", setting.text()),
            (Self::Nats(_), _) => format!("raw client, {}", setting.text()),
        }
    }

    async fn create(&self, topic: &str, method: &'static str) -> Result<String, String> {
        match self {
            Self::ArqonBus(ours) => ours.create_topic(topic).await.map(|()| String::new()),
            Self::Nats(servers) => {
                let (servers, topic) = (servers.clone(), topic.to_owned());
                blocking(move || servers.connect("", Transport::Tcp)?.create_stream(&topic, servers.count(), method))
                    .await
            }
        }
    }

    async fn delete(&self, topic: &str) -> Result<(), String> {
        match self {
            Self::ArqonBus(ours) => ours.delete_topic(topic).await,
            Self::Nats(servers) => {
                let (servers, topic) = (servers.clone(), topic.to_owned());
                blocking(move || servers.connect("", Transport::Tcp)?.delete_stream(&topic)).await
            }
        }
    }
}

/// A pre-filled topic that all rounds of a case read.
struct Prepared {
    topic: String,
    count: u64,
}

/// One side's results for a case.
pub struct Outcome {
    /// The medians.
    pub figures: Figures,
    /// The individual rounds. Rounds with the same index ran back to back on all sides.
    pub rounds: Vec<SideRound>,
}

/// Parameters of one round on one side.
struct RoundSpec<'a> {
    case: &'a Case,
    setting: Setting,
    payloads: Arc<Payloads>,
    time: Duration,
    prepared: Option<&'a Prepared>,
}

impl Testbed {
    /// Starts a cluster for each of `programs` (label and binary) and, if `nats` is given, the NATS servers that
    /// `cases` need.
    ///
    /// # Errors
    /// A server fails to start.
    pub async fn start(
        load: Load,
        programs: &[(&'static str, PathBuf)],
        nats: Option<&NatsBinary>,
        dir: &Path,
        cases: &[&Case],
    ) -> Result<Self, String> {
        let nodes = cases[0].nodes;
        eprintln!("starting {nodes} nodes per side");
        let with_shield = cases.iter().any(|case| case.work == Work::PublishWebSocket);
        let mut ours = Vec::new();
        for (name, program) in programs {
            let arqon_dir = dir.join(name);
            std::fs::create_dir_all(&arqon_dir).map_err(|error| format!("{}: {error}", arqon_dir.display()))?;
            ours.push(ArqonBus::start(name, program.clone(), &arqon_dir, nodes, with_shield).await?);
        }
        let mut servers = Vec::new();
        for sync in [Sync::Default, Sync::Always] {
            let is_asked = cases.iter().any(|case| case.against.iter().any(|(other, _)| *other == sync));
            if let Some(program) = nats.filter(|_| is_asked) {
                let (program, dir) = (program.clone(), dir.join(sync.name()));
                servers.push(Arc::new(blocking(move || Servers::start(&program, &dir, nodes, sync)).await?));
            }
        }
        Ok(Self { load, dir: dir.to_owned(), ours, nats: servers, serial: AtomicU64::new(0) })
    }

    /// Returns the sides of a case, ArqonBus first.
    pub fn sides(&self, case: &Case) -> Vec<Side<'_>> {
        let is_needed = |servers: &&Arc<Servers>| case.against.iter().any(|(sync, _)| *sync == servers.sync);
        let nats = self.nats.iter().filter(is_needed).cloned().map(Side::Nats);
        self.ours.iter().map(Side::ArqonBus).chain(nats).collect()
    }

    fn fresh_topic(&self, work: Work) -> String {
        let serial = self.serial.fetch_add(1, Ordering::Relaxed);
        // A stream name cannot contain dots, and a queue's topic name needs one.
        if work == Work::Queue { format!("bench{serial}.jobs") } else { format!("bench{serial}") }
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
        let payloads = Arc::new(Payloads::new(self.load.seed, case.size));
        let (mut prepared, mut best) = (Vec::new(), Vec::new());
        for side in sides {
            prepared.push(self.prepare(side, case, &payloads).await?);
            let prepared = prepared.last().and_then(Option::as_ref);
            let chosen = match best.first() {
                Some(first) if is_same_setting => *first,
                _ => self.best_setting(side, case, &payloads, prepared, report).await?,
            };
            best.push(chosen);
        }
        let mut rounds: Vec<Vec<SideRound>> = vec![Vec::new(); sides.len()];
        for round in 0..self.load.plan.rounds {
            for turn in 0..sides.len() {
                let index = (round as usize + turn) % sides.len();
                let side = &sides[index];
                let spec = RoundSpec {
                    case,
                    setting: best[index],
                    payloads: payloads.clone(),
                    time: self.load.plan.round_time,
                    prepared: prepared[index].as_ref(),
                };
                let side_round = self.run_round(side, &spec).await?;
                let rate = side_round.measured.messages as f64 / side_round.measured.seconds;
                let (p50, p99) = (side_round.measured.p50_us, side_round.measured.p99_us);
                let (number, of, name) = (round + 1, self.load.plan.rounds, side.name());
                eprintln!(
                    "{} round {number}/{of} {name}: {rate:.0} msg/s, p50 {p50:.0} us, p99 {p99:.0} us",
                    case.name
                );
                report.idle_cpu = report.idle_cpu.max(side_round.idle_seconds / side_round.measured.seconds);
                rounds[index].push(side_round);
            }
        }
        for (side, prepared) in sides.iter().zip(&prepared) {
            if let Some(prepared) = prepared {
                side.delete(&prepared.topic).await?;
            }
        }
        measure::settle(&self.dir).await?;
        let outcomes = sides.iter().zip(&best).zip(rounds).map(|((side, setting), rounds)| {
            let figures = Figures::new(case, side.durability(), side.client(case, setting), &rounds);
            Outcome { figures, rounds }
        });
        Ok(outcomes.collect())
    }

    /// Pre-fills the topic for a fetch or queue case.
    async fn prepare(
        &self,
        side: &Side<'_>,
        case: &Case,
        payloads: &Arc<Payloads>,
    ) -> Result<Option<Prepared>, String> {
        if !matches!(case.work, Work::Fetch | Work::Queue) {
            return Ok(None);
        }
        let topic = match side {
            Side::ArqonBus(_) => self.fresh_topic(case.work),
            Side::Nats(_) => self.fresh_topic(Work::Fetch),
        };
        let count = self.load.plan.prepared_size / case.size as u64;
        eprintln!("{} {}: pre-filling {count} messages", case.name, side.name());
        let spec = RoundSpec {
            case: &Case { work: Work::Publish, ..*case },
            setting: match side {
                Side::ArqonBus(_) => Setting { method: "sdk", window: PREPARE_WINDOW, batch_size: 256 << 10 },
                Side::Nats(_) => Setting { method: "windowed", window: PREPARE_WINDOW, batch_size: 0 },
            },
            payloads: payloads.clone(),
            time: Duration::MAX,
            prepared: None,
        };
        let log_roots = side.log_roots();
        let leader = side.create(&topic, spec.setting.method).await?;
        let written = self.publish(side, &spec, &topic, &leader, count).await?;
        measure::check_disk(&log_roots, count * case.size as u64).await?;
        measure::settle(&self.dir).await?;
        Ok(Some(Prepared { topic, count: written.messages }))
    }

    /// Runs a short trial of each setting and returns the fastest.
    async fn best_setting(
        &self,
        side: &Side<'_>,
        case: &Case,
        payloads: &Arc<Payloads>,
        prepared: Option<&Prepared>,
        report: &mut Report,
    ) -> Result<Setting, String> {
        let mut best: Option<(f64, Setting)> = None;
        let settings = side.settings(case);
        for setting in &settings {
            if settings.len() > 1 {
                let (payloads, time) = (payloads.clone(), self.load.plan.trial_time);
                let spec = RoundSpec { case, setting: *setting, payloads, time, prepared };
                let measured = self.run_round(side, &spec).await?.measured;
                let found = Trial::new(case, &side.name(), setting, &measured);
                eprintln!(
                    "{} trial {}, {}: {:.0} msg/s, p50 {:.0} us, p99 {:.0} us",
                    case.name, found.side, found.setting, found.msgs_per_s, found.p50_us, found.p99_us
                );
                let score = if case.is_latency_case() { -found.p50_us } else { found.msgs_per_s };
                report.tries.push(found);
                if best.is_none_or(|(other, _)| score > other) {
                    best = Some((score, *setting));
                }
            } else {
                best = Some((0.0, *setting));
            }
        }
        best.map(|(_, setting)| setting).ok_or_else(|| "the case has no client settings".to_owned())
    }

    /// Runs one round on one side, on a new topic or the pre-filled one.
    async fn run_round(&self, side: &Side<'_>, spec: &RoundSpec<'_>) -> Result<SideRound, String> {
        let busy = side.pids();
        let all = self.ours.iter().flat_map(ArqonBus::pids).chain(self.nats.iter().flat_map(|servers| servers.pids()));
        let idle: Vec<u32> = all.filter(|pid| !busy.contains(pid)).collect();
        if let Some(prepared) = spec.prepared {
            let before = UsageMeter::new(&busy, &idle)?;
            return before.after(self.read(side, spec, prepared).await?);
        }
        let topic = self.fresh_topic(spec.case.work);
        let log_roots = side.log_roots();
        let leader = side.create(&topic, spec.setting.method).await?;
        let before = UsageMeter::new(&busy, &idle)?;
        let count_max = self.load.plan.size_max / spec.case.size as u64;
        let measured = match spec.case.work {
            Work::Consume => self.consume(side, spec, &topic, &leader).await?,
            _ => self.publish(side, spec, &topic, &leader, count_max).await?,
        };
        let mut side_round = before.after(measured)?;
        side_round.disk_size = measure::check_disk(&log_roots, measured.messages * spec.case.size as u64).await?;
        side.delete(&topic).await?;
        measure::settle(&self.dir).await?;
        Ok(side_round)
    }

    async fn publish(
        &self,
        side: &Side<'_>,
        spec: &RoundSpec<'_>,
        topic: &str,
        leader: &str,
        count_max: u64,
    ) -> Result<Measured, String> {
        let (case, setting, time) = (spec.case, spec.setting, spec.time);
        let over_websocket = case.work == Work::PublishWebSocket;
        match side {
            Side::ArqonBus(ours) if case.work == Work::OneAtATime => {
                load::publish_one_at_a_time(ours.client(false), topic, &spec.payloads, time).await
            }
            Side::ArqonBus(ours) => {
                let options = ProducerOptions {
                    linger: self.load.linger,
                    batch_size: setting.batch_size,
                    buffer_size: BUFFER_SIZE,
                    ..ProducerOptions::default()
                };
                let work = load::Publish { payloads: &spec.payloads, options, window: setting.window, time, count_max };
                load::publish(ours.client(over_websocket), topic, &work).await
            }
            Side::Nats(servers) => {
                let (servers, payloads) = (servers.clone(), spec.payloads.clone());
                let (subject, leader) = (topic.to_owned(), leader.to_owned());
                let transport = if over_websocket { Transport::WebSocket } else { Transport::Tcp };
                blocking(move || {
                    let mut connection = servers.connect(&leader, transport)?;
                    let window = setting.window as u64;
                    let job = publish::Job { subject: &subject, payloads: &payloads, window, time, count_max };
                    let measured = publish::publish(&mut connection, setting.method, &job)?;
                    let stored = servers.connect(&leader, Transport::Tcp)?.stream_messages(&subject)?;
                    if stored != measured.messages {
                        return Err(format!("NATS has {stored} of {} acknowledged messages", measured.messages));
                    }
                    Ok(measured)
                })
                .await
            }
        }
    }

    async fn consume(
        &self,
        side: &Side<'_>,
        spec: &RoundSpec<'_>,
        topic: &str,
        leader: &str,
    ) -> Result<Measured, String> {
        let (rate, time) = (self.load.rate, spec.time);
        match side {
            Side::ArqonBus(ours) => {
                let pace = Pace { window: PREPARE_WINDOW, linger: self.load.linger, time };
                load::publish_to_consume(ours.client(false), (topic, topic), &spec.payloads, rate, pace).await
            }
            Side::Nats(servers) => {
                let (servers, payloads) = (servers.clone(), spec.payloads.clone());
                let (stream, leader) = (topic.to_owned(), leader.to_owned());
                blocking(move || {
                    let (stream, leader) = (&stream, &leader);
                    let work = read::Consume { stream, leader, payloads: &payloads, rate, time };
                    read::consume(&servers, &work)
                })
                .await
            }
        }
    }

    async fn read(&self, side: &Side<'_>, spec: &RoundSpec<'_>, prepared: &Prepared) -> Result<Measured, String> {
        let (time, setting, count) = (spec.time, spec.setting, prepared.count);
        let is_queue = spec.case.work == Work::Queue;
        match side {
            Side::ArqonBus(ours) if is_queue => {
                arqon::queue(ours.client(false), &prepared.topic, &spec.payloads, count, setting, time).await
            }
            Side::ArqonBus(ours) => {
                arqon::fetch(ours.client(false), &prepared.topic, &spec.payloads, count, setting, time).await
            }
            Side::Nats(servers) => {
                let (servers, payloads) = (servers.clone(), spec.payloads.clone());
                let (stream, window) = (prepared.topic.clone(), setting.window as u64);
                blocking(move || match is_queue {
                    true => read::queue(&servers, &stream, None, &payloads, count, window, time),
                    false => read::fetch(&servers, &stream, &payloads, count, window, time),
                })
                .await
            }
        }
    }
}
