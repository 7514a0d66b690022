//! The client, which opens all other objects.

use std::time::Duration;

use arqon_sdk::{
    Compression, ConsumerOptions, Credentials, GroupOptions, Options, Position, ProducerOptions, QueueOptions, Replays,
    Start, TopicOptions, WorkerOptions,
    wire::{OperatorRegistration, ResourceLimits},
};
use pyo3::prelude::*;
use tokio::time::{Instant, sleep};

use crate::{
    consumer::Consumer,
    error,
    event::NewEvent,
    gateway::Gateway,
    group::GroupConsumer,
    handle::JobHandle,
    log,
    pending::{Pending, seconds_of},
    presence::Presence,
    process::ProcessLocal,
    producer::Producer,
    receipt::Receipt,
    silence::Silence,
    token::TokenCalls,
    topic::Topic,
    worker::Worker,
};

/// Delay between attempts to connect while waiting for a server.
const CONNECT_RETRY_DELAY: Duration = Duration::from_millis(250);

#[pyclass(frozen, module = "arqonbus._core")]
pub struct Client(ProcessLocal<arqon_sdk::Client>);

#[pyfunction]
#[pyo3(signature = (
    servers, *, token = None, token_file = None, token_calls = None, ca = None, ca_file = None, client_name = None,
    request_timeout = None, wait = 0.0, compression = None
))]
#[expect(clippy::too_many_arguments, reason = "Python passes them as keyword arguments")]
pub fn connect(
    servers: String,
    token: Option<String>,
    token_file: Option<String>,
    token_calls: Option<&TokenCalls>,
    ca: Option<Vec<u8>>,
    ca_file: Option<String>,
    client_name: Option<String>,
    request_timeout: Option<f64>,
    wait: f64,
    compression: Option<String>,
) -> PyResult<Pending> {
    let compression = compression_of(compression)?;
    log::listen();
    #[cfg(unix)]
    arqon_sdk::Client::observe_sockets(crate::sockets::record);
    let mut options = Options::new([servers], "");
    options.ca = ca;
    options.client_name = client_name.unwrap_or_else(|| concat!("arqonbus-python/", env!("CARGO_PKG_VERSION")).into());
    if let Some(seconds) = request_timeout {
        options.request_timeout = seconds_of("request_timeout", seconds)?;
    }
    let mut credentials = match (token, token_file, token_calls.and_then(TokenCalls::credentials)) {
        (Some(token), None, None) => Credentials::token(token.trim()),
        (None, Some(file), None) => Credentials::token_file(file),
        (None, None, Some(credentials)) => credentials,
        _ => return Err(error::invalid("token", "must be set in exactly one way")),
    };
    if let Some(file) = ca_file {
        credentials = credentials.ca_file(file);
    }
    let wait = seconds_of("wait", wait)?;
    Ok(Pending::new(async move {
        let end = Instant::now() + wait;
        loop {
            match arqon_sdk::Client::connect_with(options.clone(), credentials.clone()).await {
                Ok(mut client) => {
                    if let Some(compression) = compression {
                        client = client.with_compression(compression);
                    }
                    client.keep_payloads_packed();
                    return Ok(Client(ProcessLocal::new(client)));
                }
                Err(error) if error.is_transient() && Instant::now() + CONNECT_RETRY_DELAY < end => {
                    sleep(CONNECT_RETRY_DELAY).await
                }
                Err(error) => return Err(error),
            }
        }
    }))
}

fn compression_of(name: Option<String>) -> PyResult<Option<Compression>> {
    name.map(|name| name.parse::<Compression>().map_err(|reason| error::invalid("compression", &reason))).transpose()
}

/// Where to read from.
enum From {
    Start(Start),
    Position(Position),
}

impl From {
    fn of(topic: &str, start: &Bound<'_, PyAny>) -> PyResult<Self> {
        if let Ok(offset) = start.extract::<u64>() {
            return Ok(Self::Start(Start::Offset(offset)));
        }
        let invalid_start =
            || error::invalid("start", "must be \"earliest\", \"latest\", an offset, a time or a position");
        let text: String = start.extract().map_err(|_| invalid_start())?;
        let start = match &*text {
            "earliest" => Start::Earliest,
            "latest" => Start::Latest,
            text => match text.strip_prefix('@') {
                Some(time_ms) => Start::Time(time_ms.parse().map_err(|_| invalid_start())?),
                None => {
                    let position: Position = text.parse().map_err(|_| invalid_start())?;
                    if position.topic() != topic {
                        let reason = format!("is a position in {}, not in {topic}", position.topic());
                        return Err(error::invalid("start", &reason));
                    }
                    return Ok(Self::Position(position));
                }
            },
        };
        Ok(Self::Start(start))
    }

    fn without_position(topic: &str, start: &Bound<'_, PyAny>) -> PyResult<Start> {
        match Self::of(topic, start)? {
            Self::Start(start) => Ok(start),
            Self::Position(_) => Err(error::invalid("start", "cannot be a position here")),
        }
    }
}

/// Parses a start argument that must not be a saved position.
///
/// # Errors
/// `Invalid`.
pub fn start_of(topic: &str, start: &Bound<'_, PyAny>) -> PyResult<Start> {
    From::without_position(topic, start)
}

impl Client {
    /// # Errors
    /// `Forked`.
    pub fn inner(&self) -> PyResult<&arqon_sdk::Client> {
        self.0.get()
    }
}

/// # Errors
/// `Invalid`.
pub fn replays_of(name: &str) -> PyResult<Replays> {
    match name {
        "no" => Ok(Replays::No),
        "also" => Ok(Replays::Also),
        "only" => Ok(Replays::Only),
        _ => Err(error::invalid("replays", "must be \"no\", \"also\" or \"only\"")),
    }
}

#[pymethods]
impl Client {
    fn describe_topic(&self, topic: String) -> PyResult<Pending> {
        let client = self.0.get()?.clone();
        Ok(Pending::new(async move { client.describe_topic(&topic).await.map(Topic::from) }))
    }

    #[expect(clippy::too_many_arguments, reason = "the settings of a topic")]
    fn create_topic(
        &self,
        topic: String,
        partitions: u32,
        replication: Option<u32>,
        retention: Option<f64>,
        retention_size: Option<u64>,
        attempts_max: Option<u32>,
        exclusive: bool,
        results_topic: Option<String>,
        local_retention: Option<f64>,
        local_retention_size: Option<u64>,
        keep_key_order: bool,
        compression: Option<String>,
        partitioner: Option<String>,
        compaction: Option<[Option<f64>; 3]>,
        max_message_size: Option<u32>,
        states_retention: bool,
    ) -> PyResult<Pending> {
        let client = self.0.get()?.clone();
        let retention = retention.map(|seconds| seconds_of("retention", seconds)).transpose()?;
        let options = TopicOptions { partitions, replication, retention, retention_size, attempts_max };
        let queue = QueueOptions { exclusive, results_topic };
        let local_retention = local_retention.map(|seconds| seconds_of("local_retention", seconds)).transpose()?;
        let local = crate::topic::LocalRetention { time: local_retention, size: local_retention_size };
        let time = |field, seconds: Option<f64>| seconds.map(|seconds| seconds_of(field, seconds)).transpose();
        let compacted = match compaction {
            Some([delay, lag, tombstones]) => Some(arqon_sdk::CompactedTopicOptions {
                partitions,
                replication,
                retention,
                retention_size,
                compaction_delay: time("compaction_delay", delay)?,
                compaction_lag: time("compaction_lag", lag)?.unwrap_or_default(),
                tombstone_retention: time("tombstone_retention", tombstones)?,
            }),
            None => None,
        };
        Ok(Pending::new(Topic::create(
            client,
            topic,
            options,
            queue,
            local,
            keep_key_order,
            compression_of(compression)?,
            partitioner,
            compacted,
            max_message_size,
            states_retention,
        )))
    }

    fn offset_at(&self, topic: String, partition: u32, start: &Bound<'_, PyAny>) -> PyResult<Pending> {
        let client = self.0.get()?.clone();
        let start = From::without_position(&topic, start)?;
        Ok(Pending::new(async move { client.list_offsets(&topic, partition, start).await }))
    }

    fn delete_key(&self, topic: String, tombstone: &NewEvent) -> PyResult<Pending> {
        let client = self.0.get()?.clone();
        let tombstone = tombstone.event().clone();
        Ok(Pending::new(async move {
            let receipts = client.delete_key(&topic, tombstone).await;
            receipts.map(|all| all.into_iter().map(Receipt::from).collect::<Vec<_>>())
        }))
    }

    fn renew_token(&self, token: String) -> PyResult<Pending> {
        let client = self.0.get()?.clone();
        Ok(Pending::new(async move { client.renew_token(token).await }))
    }

    fn producer(&self, topic: String) -> PyResult<Pending> {
        let client = self.0.get()?.clone();
        Ok(Pending::new(async move { client.producer(&topic, ProducerOptions::default()).await.map(Producer::new) }))
    }

    #[pyo3(signature = (topic, start, *, partitions = None, stop_at_end = false, references = false))]
    fn consumer(
        &self,
        topic: String,
        start: &Bound<'_, PyAny>,
        partitions: Option<Vec<u32>>,
        stop_at_end: bool,
        references: bool,
    ) -> PyResult<Pending> {
        let client = self.0.get()?.clone();
        let start = From::of(&topic, start)?;
        let options = ConsumerOptions { partitions, stop_at_end, ..Default::default() };
        Ok(Pending::new(async move {
            let opened = match start {
                From::Start(from) => client.consumer(&topic, ConsumerOptions { from, ..options }).await,
                From::Position(position) => client.consumer_from(&position, options).await,
            };
            Ok(Consumer::new(opened?, references))
        }))
    }

    #[pyo3(signature = (topic, group, start, *, session = None, commit_interval = Some(5.0), references = false))]
    fn group_consumer(
        &self,
        topic: String,
        group: String,
        start: &Bound<'_, PyAny>,
        session: Option<f64>,
        commit_interval: Option<f64>,
        references: bool,
    ) -> PyResult<Pending> {
        let client = self.0.get()?.clone();
        let from = From::without_position(&topic, start)?;
        let commit_interval = commit_interval.map(|seconds| seconds_of("commit_interval", seconds)).transpose()?;
        let mut options = GroupOptions { from, commit_interval, ..Default::default() };
        if let Some(seconds) = session {
            options.session = seconds_of("session", seconds)?;
        }
        Ok(Pending::new(async move {
            let opened = client.group_consumer(&topic, &group, options).await?;
            Ok(GroupConsumer::new(opened, references))
        }))
    }

    #[pyo3(signature = (
        topic, *, group = None, name = None, operator_id = None, parallelism = 4, lease = None,
        replays = "no", replay_safe = false, instance = None, labels = Vec::new(), silence = None,
        operator_limits = (0, 0.0)
    ))]
    #[expect(clippy::too_many_arguments, reason = "Python passes them as keyword arguments")]
    fn worker(
        &self,
        topic: String,
        group: Option<String>,
        name: Option<String>,
        operator_id: Option<String>,
        parallelism: usize,
        lease: Option<f64>,
        replays: &str,
        replay_safe: bool,
        instance: Option<String>,
        labels: Vec<String>,
        silence: Option<&Silence>,
        operator_limits: (u64, f64),
    ) -> PyResult<Pending> {
        let client = self.0.get()?.clone();
        let hook = silence.and_then(Silence::take);
        let replays = replays_of(replays)?;
        let mut options = WorkerOptions { operator_id, parallelism, replay_safe, ..Default::default() };
        options.group = group.unwrap_or(options.group);
        if let Some(seconds) = lease {
            options.lease = seconds_of("lease", seconds)?;
        }
        Ok(Pending::new(async move {
            let queue = client.describe_topic(&topic).await?;
            // The bus expects the confirmation of a stop under the registered name.
            options.worker = name.or(instance.filter(|_| queue.exclusive)).unwrap_or(options.worker);
            let gateway = match queue.exclusive || hook.is_some() {
                true => Some(Gateway::open(client.clone(), &topic, &options, replays, hook).await?),
                false => None,
            };
            let mut worker = client.replay_worker(&topic, options, replays).await?;
            worker.set_labels(labels)?;
            let (max_runs, max_energy_joules) = operator_limits;
            worker.check_operator_limits(max_runs, max_energy_joules);
            Ok(Worker::new(worker, &queue, gateway))
        }))
    }

    fn check_worker(&self, topic: String, group: String) -> PyResult<Pending> {
        let client = self.0.get()?.clone();
        Ok(Pending::new(async move { client.check_worker(&topic, &group).await }))
    }

    #[pyo3(signature = (topic, partition, offset, time_ms = 0))]
    fn job(&self, topic: &str, partition: u32, offset: u64, time_ms: u64) -> PyResult<JobHandle> {
        JobHandle::new(self.0.get()?, topic, partition, offset, time_ms)
    }

    fn require_steps(&self, topic: String) -> PyResult<Pending> {
        let client = self.0.get()?.clone();
        Ok(Pending::new(async move { client.require_steps(&topic).await }))
    }

    #[pyo3(signature = (
        operator_id, operator_type, *, version, stage, hardware_profile, supported_schemas = Vec::new(),
        capabilities = Vec::new(), max_parallel_jobs = 4, max_energy_joules = 0.0, max_runs = 0, instance = String::new(),
        host = String::new(), app = String::new(), app_queues = Vec::new(), app_topics = String::new(),
        task_options = Vec::new(), steps = Vec::new()
    ))]
    #[expect(clippy::too_many_arguments, reason = "Python passes them as keyword arguments")]
    fn register_operator(
        &self,
        operator_id: String,
        operator_type: String,
        version: String,
        stage: String,
        hardware_profile: String,
        supported_schemas: Vec<String>,
        capabilities: Vec<String>,
        max_parallel_jobs: u32,
        max_energy_joules: f64,
        max_runs: u64,
        instance: String,
        host: String,
        app: String,
        app_queues: Vec<(String, String)>,
        app_topics: String,
        task_options: Vec<String>,
        steps: Vec<(String, String, bool)>,
    ) -> PyResult<Pending> {
        let client = self.0.get()?.clone();
        let registration = OperatorRegistration {
            operator_id,
            operator_type,
            version,
            supported_schemas,
            resource_limits: Some(ResourceLimits { max_parallel_jobs, max_energy_joules, max_runs }),
            hardware_profile,
            stage,
            capabilities,
            instance,
            host,
            pid: std::process::id(),
            app,
            app_topics,
            task_options,
            steps: steps
                .into_iter()
                .map(|(name, code, replay_safe)| arqon_sdk::wire::StepDeclaration { name, code, replay_safe })
                .collect(),
            app_queues: app_queues
                .into_iter()
                .map(|(topic, group)| arqon_sdk::wire::AppQueue { topic, group })
                .collect(),
        };
        Ok(Pending::new(Presence::begin(client, registration)))
    }
}
