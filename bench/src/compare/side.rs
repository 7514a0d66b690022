//! A system under test, and how it runs each workload.

use std::{sync::Arc, time::Duration};

use arqon_sdk::ProducerOptions;

use super::{
    arqon::{self, ArqonBus},
    cases::{Case, Setting, Work},
    measure::LogRoot,
    testbed::Load,
};
use crate::{
    kafka::Kafka,
    load::{self, Measured, Pace},
    nats::{self, Servers, Transport, publish, read},
    payload::Payloads,
    process::blocking,
    scale::publish::{self as keyed, Partitioning},
    sync::Sync,
};

/// Buffer size of the ArqonBus producer, large enough that the window is the limit.
const BUFFER_SIZE: usize = 256 << 20;
/// Unacknowledged messages in publish-to-consume.
const CONSUME_WINDOW: usize = 4_096;

/// A system under test.
#[derive(Clone)]
pub enum Side<'a> {
    /// ArqonBus.
    ArqonBus(&'a ArqonBus),
    /// NATS in one sync mode.
    Nats(Arc<Servers>),
    /// Kafka, with topics in one sync mode.
    Kafka(Arc<Kafka>, Sync),
}

/// Parameters of one round on one side.
pub struct RoundSpec<'a> {
    pub case: &'a Case,
    pub setting: Setting,
    pub payloads: Arc<Payloads>,
    pub time: Duration,
    pub load: Load,
}

/// A topic or stream.
#[derive(Clone)]
pub struct Topic {
    name: String,
    /// For NATS: the stream's leader.
    leader: String,
    /// For NATS: the stream of results, if any.
    results: Option<String>,
}

impl Side<'_> {
    pub fn name(&self) -> String {
        match self {
            Self::ArqonBus(ours) => ours.name().to_owned(),
            Self::Nats(servers) => format!("nats {}", servers.sync.name()),
            Self::Kafka(_, sync) => format!("kafka {}", sync.name()),
        }
    }

    /// The sync mode of another system.
    pub fn sync(&self) -> Option<Sync> {
        match self {
            Self::ArqonBus(_) => None,
            Self::Nats(servers) => Some(servers.sync),
            Self::Kafka(_, sync) => Some(*sync),
        }
    }

    /// Process ids of the servers.
    pub fn pids(&self) -> Vec<u32> {
        match self {
            Self::ArqonBus(ours) => ours.pids(),
            Self::Nats(servers) => servers.pids(),
            Self::Kafka(kafka, _) => kafka.pids(),
        }
    }

    /// Process ids of the clients.
    pub fn client_pids(&self) -> Vec<u32> {
        match self {
            Self::Kafka(kafka, _) => vec![kafka.client_pid()],
            _ => vec![std::process::id()],
        }
    }

    pub fn log_roots(&self) -> Vec<LogRoot> {
        let roots = match self {
            Self::ArqonBus(ours) => ours.logs(),
            Self::Nats(servers) => servers.streams(),
            Self::Kafka(kafka, _) => kafka.logs(),
        };
        roots.into_iter().map(LogRoot::new).collect()
    }

    /// The client settings to try; at least one.
    pub fn settings(&self, case: &Case) -> Vec<Setting> {
        match self {
            Self::ArqonBus(_) => case.arqon_settings(),
            Self::Nats(_) => case.nats_settings(),
            Self::Kafka(..) => case.kafka_settings(),
        }
    }

    /// Durability guarantee of an acknowledgement. For ArqonBus, every receipt is checked.
    pub fn durability(&self) -> &'static str {
        match self {
            Self::ArqonBus(ours) if ours.logs().len() == 1 => "fsync",
            Self::ArqonBus(_) => "fsync on a majority",
            Self::Nats(servers) => servers.durability(),
            Self::Kafka(_, Sync::Default) => "page cache of all in-sync replicas",
            Self::Kafka(_, Sync::Always) => "fsync on all in-sync replicas",
        }
    }

    /// Describes the client for reports.
    pub fn client(&self, case: &Case, setting: &Setting) -> String {
        match (self, case.work) {
            (Self::Nats(_), Work::PublishWebSocket) => format!("raw client over WebSocket, {}", setting.text()),
            (Self::Nats(_), _) => format!("raw client, {}", setting.text()),
            _ => setting.text(),
        }
    }

    /// Creates the topic for a round, with a name that starts with `name`.
    ///
    /// # Errors
    /// The servers refuse.
    pub async fn create(&self, name: String, spec: &RoundSpec<'_>) -> Result<Topic, String> {
        let (case, method) = (spec.case, spec.setting.method);
        let mut topic = Topic { name, leader: String::new(), results: None };
        match self {
            Self::ArqonBus(ours) => {
                if matches!(case.work, Work::Queue | Work::SubmitAndAwait) {
                    topic.name.push_str(".jobs");
                }
                ours.topics().create(&topic.name, case.partitions).await.map(|()| topic)
            }
            Self::Nats(servers) => {
                let servers = servers.clone();
                topic.results = (case.work == Work::SubmitAndAwait).then(|| format!("{}results", topic.name));
                blocking(move || {
                    let mut connection = servers.connect("", Transport::Tcp)?;
                    if let Some(results) = &topic.results {
                        connection.create_stream(results, servers.count(), method)?;
                    }
                    Ok(Topic { leader: connection.create_stream(&topic.name, servers.count(), method)?, ..topic })
                })
                .await
            }
            Self::Kafka(kafka, sync) => {
                let command = format!("create {} {} {}", topic.name, case.partitions, *sync == Sync::Always);
                request(kafka, command).await.map(|_| topic)
            }
        }
    }

    /// Deletes a topic and its data.
    ///
    /// # Errors
    /// The servers refuse.
    pub async fn delete(&self, topic: &Topic) -> Result<(), String> {
        match self {
            Self::ArqonBus(ours) => ours.topics().delete(&topic.name).await,
            Self::Nats(servers) => {
                let (servers, topic) = (servers.clone(), topic.clone());
                blocking(move || {
                    let mut connection = servers.connect("", Transport::Tcp)?;
                    topic.results.iter().chain([&topic.name]).try_for_each(|stream| connection.delete_stream(stream))
                })
                .await
            }
            Self::Kafka(kafka, _) => request(kafka, format!("delete {}", topic.name)).await.map(drop),
        }
    }

    /// Runs one round. It writes at most `count` messages, or reads the `count` messages of the topic.
    ///
    /// # Errors
    /// The round fails, which includes failed verification.
    pub async fn run(&self, spec: &RoundSpec<'_>, topic: &Topic, count: u64) -> Result<Measured, String> {
        match self {
            Self::ArqonBus(ours) => run_arqon(ours, spec, &topic.name, count).await,
            Self::Nats(servers) => {
                let (servers, topic, payloads) = (servers.clone(), topic.clone(), spec.payloads.clone());
                let (case, setting, time, load) = (*spec.case, spec.setting, spec.time, spec.load);
                blocking(move || {
                    run_nats(&servers, &RoundSpec { case: &case, setting, payloads, time, load }, &topic, count)
                })
                .await
            }
            Self::Kafka(kafka, _) => {
                let (Setting { window, batch_size, linger_ms, .. }, case) = (spec.setting, spec.case);
                let (linger_ms, time_ms) = (linger_ms.unwrap_or_default(), spec.time.as_millis());
                let round = format!("{} {} {linger_ms} {batch_size} {time_ms}", topic.name, case.size);
                let command = match case.work {
                    Work::Consume => format!("consume {round} {}", spec.load.rate),
                    work => format!("publish {round} {window} {count} {}", matches!(work, Work::Keyed(_))),
                };
                request(kafka, command).await
            }
        }
    }
}

async fn request(kafka: &Arc<Kafka>, command: String) -> Result<Measured, String> {
    let kafka = kafka.clone();
    blocking(move || kafka.request(&command)).await
}

async fn run_arqon(ours: &ArqonBus, spec: &RoundSpec<'_>, topic: &str, count: u64) -> Result<Measured, String> {
    let RoundSpec { case, setting, ref payloads, time, load } = *spec;
    let (client, window) = (ours.client(case.work == Work::PublishWebSocket), setting.window);
    let linger = setting.linger_ms.map_or(load.linger, |linger| Duration::from_millis(linger.into()));
    match case.work {
        Work::Publish | Work::PublishWebSocket => {
            let batch_size = setting.batch_size;
            let options = ProducerOptions { linger, batch_size, buffer_size: BUFFER_SIZE, ..Default::default() };
            load::publish(client, topic, &load::Publish { payloads, options, window, time, count_max: count }).await
        }
        Work::Keyed(_) => {
            let load = keyed::Load { spread: Partitioning::Keyed, window, linger, time, count_max: count };
            keyed::windowed(client, topic, payloads, load).await?.require_all_acked()
        }
        Work::OneAtATime => load::publish_one_at_a_time(client, topic, case.partitions, payloads, time).await,
        Work::Consume => {
            let pace = Pace { window: CONSUME_WINDOW, linger, time };
            load::publish_to_consume(client, (topic, topic), payloads, load.rate, pace).await
        }
        Work::Fetch => arqon::fetch(client, topic, payloads, count, setting, time).await,
        Work::Queue => arqon::queue(client, topic, payloads, count, setting, time).await,
        Work::SubmitAndAwait => {
            load::submit_and_await(client, topic, payloads, Pace { window, linger, time }, count).await
        }
    }
}

fn run_nats(servers: &Servers, spec: &RoundSpec<'_>, topic: &Topic, count: u64) -> Result<Measured, String> {
    let RoundSpec { case, setting, ref payloads, time, load } = *spec;
    let (stream, leader, window) = (topic.name.as_str(), topic.leader.as_str(), setting.window as u64);
    match (case.work, &topic.results) {
        (Work::Consume, _) => {
            read::consume(servers, &read::Consume { stream, leader, payloads, rate: load.rate, time })
        }
        (Work::Fetch, _) => read::fetch(servers, stream, payloads, count, window, time),
        (Work::Queue, _) => read::queue(servers, stream, None, payloads, count, window, time),
        (_, Some(results)) => {
            let streams = (stream, results.as_str());
            nats::round_trip(servers, &nats::RoundTrip { streams, leader, payloads, window, time, count_max: count })
        }
        (work, None) => {
            let transport = if work == Work::PublishWebSocket { Transport::WebSocket } else { Transport::Tcp };
            let job = publish::Job { subject: stream, payloads, window, time, count_max: count };
            let measured = publish::publish(&mut servers.connect(leader, transport)?, setting.method, &job)?;
            match servers.connect(leader, Transport::Tcp)?.stream_messages(stream)? {
                stored if stored == measured.messages => Ok(measured),
                stored => Err(format!("NATS has {stored} of {} acknowledged messages", measured.messages)),
            }
        }
    }
}
