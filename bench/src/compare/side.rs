//! A system under test, and how it runs each workload.

use std::{
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
};

use arqon_jepsen::{Cluster, ClusterOptions};
use arqon_sdk::Compression;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::{
    arqon::{ArqonBus, Build},
    cases::{Case, PUBLISH, Work},
    report::{ARQON_KAFKA, CONTROL},
    text,
};
use crate::{
    kafka::{Jars, Kafka},
    load::{Flow, Schedule, Timeline},
    nats::{self, NatsBinary, Transport, publish, read},
    payload::{EVENT_COUNT, Payloads},
    process::blocking,
    sync::Sync,
};

/// The topic on NATS and Kafka, and the stream of results on NATS.
const TOPIC: &str = "bench";
const RESULTS: &str = "results";
/// The linger in ms and batch size in KiB that the Kafka producer tries, starting with its defaults.
const KAFKA_BATCHING: [(u32, usize); 4] = [(5, 16), (1, 64), (5, 256), (20, 256)];
/// Several, because the first group makes the cluster create its topic for offsets.
const NEW_GROUP_COUNT: usize = 3;

/// What a side runs.
#[derive(Clone)]
pub enum System {
    ArqonBus(Build),
    Nats(NatsBinary, Sync),
    Kafka(Jars, Sync),
    /// Kafka's client on this `arqon` binary.
    ArqonKafka(Jars, PathBuf),
}

impl System {
    /// Its name in reports.
    pub fn name(&self) -> &'static str {
        match self {
            Self::ArqonBus(build) => build.name,
            Self::Nats(_, Sync::Default) => "nats",
            Self::Nats(_, Sync::Always) => "nats_fsync",
            Self::Kafka(_, Sync::Default) => "kafka",
            Self::Kafka(_, Sync::Always) => "kafka_fsync",
            Self::ArqonKafka(..) => ARQON_KAFKA,
        }
    }

    /// Whether its client is Kafka's. The others are part of this binary.
    pub fn has_java_client(&self) -> bool {
        matches!(self, Self::Kafka(..) | Self::ArqonKafka(..))
    }

    /// The product, and what its acknowledgement guarantees.
    pub fn description(&self) -> String {
        let source = |sync: &Sync| if *sync == Sync::Always { "after an fsync" } else { "from the page cache" };
        match self {
            Self::ArqonBus(build) if build.name == CONTROL => "the same ArqonBus binary, measured again".to_owned(),
            Self::ArqonBus(_) => "ArqonBus, which acknowledges after an fsync on a quorum".to_owned(),
            Self::Nats(binary, sync) => format!("NATS {}, which acknowledges {}", binary.version, source(sync)),
            Self::Kafka(jars, sync) => format!("Kafka {}, which acknowledges {}", jars.version, source(sync)),
            Self::ArqonKafka(jars, _) => format!(
                "ArqonBus with the Java client of Kafka {}; it acknowledges after an fsync on a quorum",
                jars.version
            ),
        }
    }

    /// Whether it takes part in `case`. Beside other systems, the control runs only one case.
    pub fn runs(&self, case: &Case, has_peers: bool) -> bool {
        match self {
            Self::ArqonBus(build) => build.name != CONTROL || !has_peers || case.name == PUBLISH.name,
            Self::Nats(..) => case.on_nats,
            Self::Kafka(..) | Self::ArqonKafka(..) => case.on_kafka,
        }
    }

    /// The client settings to try; at least one.
    pub fn settings(&self, case: &Case) -> Vec<Setting> {
        match (self, case.work) {
            (Self::ArqonBus(_), _) => vec![Setting::Sdk],
            (Self::Nats(..), Work::Publish) => publish::METHODS.map(Setting::Nats).to_vec(),
            (Self::Nats(..), _) => vec![Setting::Nats("windowed")],
            (Self::Kafka(..) | Self::ArqonKafka(..), Work::Publish) => {
                KAFKA_BATCHING.map(|(ms, kib)| Setting::Kafka(ms, kib)).to_vec()
            }
            (Self::Kafka(..) | Self::ArqonKafka(..), _) => vec![Setting::Kafka(0, 16)],
        }
    }
}

/// A client configuration.
#[derive(Clone, Copy, Debug)]
pub enum Setting {
    Sdk,
    /// The publish method.
    Nats(&'static str),
    /// The linger in ms, and the batch size in KiB.
    Kafka(u32, usize),
}

impl Setting {
    /// The closest setting that does not hold messages back to fill a batch.
    pub fn for_latency(self) -> Self {
        match self {
            Self::Nats("atomic") => Self::Nats("fast-ingest"),
            Self::Kafka(_, batch_kib) => Self::Kafka(1, batch_kib),
            other => other,
        }
    }
}

impl fmt::Display for Setting {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sdk => out.write_str("defaults"),
            Self::Nats(method) => out.write_str(method),
            Self::Kafka(linger_ms, batch_kib) => write!(out, "linger {linger_ms} ms, {batch_kib} KiB"),
        }
    }
}

/// Running servers with one topic.
pub struct Side {
    servers: Servers,
    payloads: Arc<Payloads>,
}

enum Servers {
    ArqonBus(Box<ArqonBus>),
    /// With the stream's leader.
    Nats(Arc<nats::Servers>, String),
    Kafka(Arc<Kafka>),
}

impl Side {
    /// Starts the servers, and creates a topic that retains `retention_size` bytes over all its partitions.
    ///
    /// # Errors
    /// A server fails to start, or refuses the topic.
    pub async fn start(system: System, case: Case, dir: &Path, retention_size: u64, seed: u64) -> Result<Self, String> {
        let payloads = Arc::new(if let Some(shape) = case.shape {
            Payloads::jobs(seed, case.size, shape)
        } else if case.json.is_some() {
            Payloads::events(seed, case.size)
        } else {
            Payloads::new(seed, case.size)
        });
        let dir = dir.to_owned();
        let retention_size = retention_size / u64::from(case.partitions);
        let prepare_kafka = |kafka: Kafka, sync: Sync| {
            let file = dir.join("payloads");
            let mut samples = Vec::new();
            (0..EVENT_COUNT).for_each(|index| payloads.append(index, &mut samples));
            std::fs::write(&file, samples).map_err(text)?;
            kafka.request::<u64>(&format!("payloads {} {}", case.size, file.display()))?;
            let fsyncs = sync == Sync::Always;
            kafka.request::<u64>(&format!("create {TOPIC} {} {fsyncs} {retention_size}", case.partitions))?;
            Ok::<_, String>(Servers::Kafka(Arc::new(kafka)))
        };
        // Nothing else runs on this thread, so the other systems may block it.
        let servers = match system {
            System::ArqonBus(build) => {
                let mut ours = ArqonBus::start(build, &dir, case.nodes, case.is_websocket).await?;
                ours.prepare(case, retention_size).await?;
                Servers::ArqonBus(Box::new(ours))
            }
            System::Nats(binary, sync) => {
                let servers = nats::Servers::start(&binary, &dir, case.nodes, sync)?;
                let compression = if case.compression() == Compression::None { "none" } else { "s2" };
                let settings = json!({
                    "max_bytes": retention_size, "compression": compression,
                    "allow_atomic": !case.is_queue(), "allow_batched": !case.is_queue(),
                });
                let mut connection = servers.connect("", Transport::Tcp)?;
                if case.is_queue() {
                    connection.create_stream_with(RESULTS, case.nodes, &settings)?;
                }
                Servers::Nats(Arc::new(servers), connection.create_stream_with(TOPIC, case.nodes, &settings)?)
            }
            System::Kafka(jars, sync) => prepare_kafka(Kafka::start(&jars, &dir, case.nodes)?, sync)?,
            System::ArqonKafka(jars, arqon) => {
                let options = ClusterOptions { kafka: true, ..ClusterOptions::local(arqon, &dir, case.nodes as u32) };
                let cluster = Cluster::start_on(&options).await.map_err(text)?;
                prepare_kafka(Kafka::on_arqon(&jars, &dir, cluster)?, Sync::Default)?
            }
        };
        Ok(Self { servers, payloads })
    }

    /// Process ids of the servers.
    pub fn pids(&self) -> Vec<u32> {
        match &self.servers {
            Servers::ArqonBus(ours) => ours.pids(),
            Servers::Nats(servers, _) => servers.pids(),
            Servers::Kafka(kafka) => kafka.pids(),
        }
    }

    /// The nodes, if this side is ArqonBus with its own SDK.
    pub fn cluster(&self) -> Option<&Cluster> {
        match &self.servers {
            Servers::ArqonBus(ours) => Some(ours.cluster()),
            _ => None,
        }
    }

    pub fn client_pid(&self) -> u32 {
        match &self.servers {
            Servers::Kafka(kafka) => kafka.client_pid(),
            _ => std::process::id(),
        }
    }

    /// For several new Kafka groups, the time from subscribing to the first record. Empty for other clients.
    ///
    /// # Errors
    /// A group receives nothing.
    pub async fn first_record_ms(&self) -> Result<Vec<u64>, String> {
        let Servers::Kafka(kafka) = &self.servers else { return Ok(Vec::new()) };
        let kafka = kafka.clone();
        blocking(move || (0..NEW_GROUP_COUNT).map(|_| kafka.request::<u64>(&format!("subscribe {TOPIC}"))).collect())
            .await
    }

    /// Runs one load, from the end of the topic.
    ///
    /// # Errors
    /// The load fails, which includes failed verification.
    pub async fn run(&self, case: Case, setting: Setting, schedule: Schedule) -> Result<Timeline, String> {
        let flow = Arc::new(Flow::start(schedule, case.lag_max()));
        let payloads = self.payloads.clone();
        match (&self.servers, setting) {
            (Servers::ArqonBus(ours), _) => ours.run(case, &payloads, &flow).await.map(|()| flow.timeline()),
            (Servers::Nats(servers, leader), Setting::Nats(method)) => {
                let servers = servers.clone();
                let leader = leader.clone();
                blocking(move || run_nats(&servers, &leader, case, method, &payloads, &flow).map(|()| flow.timeline()))
                    .await
            }
            (Servers::Kafka(kafka), Setting::Kafka(linger_ms, batch_kib)) => {
                let command = format!(
                    "publish {TOPIC} {linger_ms} {} {} {} {} {} {} {}",
                    batch_kib << 10,
                    format!("{:?}", case.compression()).to_lowercase(),
                    case.window,
                    schedule.warm_up.as_millis(),
                    schedule.seconds,
                    schedule.rate.unwrap_or(0),
                    case.lag_max().unwrap_or(0),
                );
                let kafka = kafka.clone();
                blocking(move || kafka.request(&command)).await
            }
            _ => unreachable!("a side runs only its own settings"),
        }
    }
}

impl Drop for Side {
    /// Makes a cancelled load fail at once. Its thread would otherwise keep the servers until its time is up.
    fn drop(&mut self) {
        let children = match &self.servers {
            Servers::ArqonBus(_) => Vec::new(),
            Servers::Nats(servers, _) => servers.pids(),
            Servers::Kafka(kafka) => vec![kafka.client_pid()],
        };
        for pid in children.into_iter().filter_map(|pid| Pid::from_raw(pid.try_into().ok()?)) {
            // It may have exited, but has not been reaped, so the id is still its own.
            let _ = kill_process(pid, Signal::KILL);
        }
    }
}

fn run_nats(
    servers: &nats::Servers,
    leader: &str,
    case: Case,
    method: &str,
    payloads: &Payloads,
    flow: &Arc<Flow>,
) -> Result<(), String> {
    let window = case.window as u64;
    let time = flow.schedule.time();
    if case.is_queue() {
        return nats::round_trip(
            servers,
            &nats::RoundTrip { streams: (TOPIC, RESULTS), leader, payloads, window, flow },
        );
    }
    let transport = if case.is_websocket { Transport::WebSocket } else { Transport::Tcp };
    let mut connection = servers.connect(leader, transport)?;
    let job = publish::Job { subject: TOPIC, payloads, window, time, count_max: u64::MAX, flow: Some(flow) };
    if case.lag_max().is_none() {
        return publish::publish(&mut connection, method, &job).map(drop);
    }
    let after = connection.last_sequence(TOPIC)?;
    std::thread::scope(|scope| {
        let reading =
            scope.spawn(|| read::follow(servers, transport, &job, after, flow).inspect_err(|_| flow.end_at(0)));
        let published = publish::publish(&mut connection, method, &job);
        flow.end_at(published.as_ref().map_or(0, |measured| measured.messages));
        reading.join().unwrap_or_else(|_| Err("the consumer panicked".into())).and(published).map(drop)
    })
}
