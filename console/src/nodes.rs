//! The connections to the nodes: one control channel for each node, and one SDK client for each token in use.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use arqon_admin::{Control, ControlNodes};
use arqon_sdk::{Client, Options, Producer, ProducerOptions};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tonic::metadata::{Ascii, MetadataValue};

use crate::config::{Cluster, StartError};
use crate::error::Error;

/// A client is closed after this long without a request, since it counts against its tenant's connections.
pub(crate) const CLIENT_IDLE_TIME: Duration = Duration::from_secs(60);
/// Beyond this many, the least recently used client is closed.
const CLIENT_COUNT_MAX: usize = 256;
const PRODUCER_COUNT_MAX: usize = 32;
/// Long enough for a leader election, and short enough for a person who is waiting.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Comparisons of replays that run at once. Each needs memory and temporary files in proportion to its jobs.
const COMPARISON_COUNT_MAX: usize = 2;

pub(crate) struct Nodes {
    options: Options,
    control: Arc<ControlNodes>,
    connections: Mutex<HashMap<String, (Arc<Connection>, Instant)>>,
    pub comparisons: Semaphore,
}

/// The SDK client of one token.
pub(crate) struct Connection {
    pub client: Client,
    /// By topic. They are reused, because each new producer takes a slot in the partition's deduplication state.
    producers: Mutex<HashMap<String, Producer>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Nodes {
    pub(crate) fn new(Cluster { servers, control, ca }: Cluster) -> Result<Self, StartError> {
        let mut options = Options::new([servers], "");
        options.client_name = concat!("arqon-console/", env!("CARGO_PKG_VERSION")).to_owned();
        (options.ca, options.request_timeout) = (ca, REQUEST_TIMEOUT);
        let trial = Client::lazy(Options { token: "-".to_owned(), ..options.clone() });
        trial.map_err(|error| StartError::Config(format!("--server: {error}")))?;
        Ok(Self {
            options,
            control: ControlNodes::new(&control),
            connections: Mutex::default(),
            comparisons: Semaphore::new(COMPARISON_COUNT_MAX),
        })
    }

    /// Finds a node that responds and accepts `token`. Every request starts with this, so a revocation applies at once.
    pub(crate) async fn authenticate(&self, token: &str) -> Result<Control, Error> {
        let authorization = format!("Bearer {token}").parse::<MetadataValue<Ascii>>();
        let authorization = authorization
            .map_err(|_| Error::with_code("AUTHENTICATION_FAILED", "the token must be one line of ASCII"))?;
        let mut search = self.control.search(&authorization).await;
        match (search.found, search.rejections.pop()) {
            (Some(_), _) => Ok(Control::with_failover(self.control.clone(), authorization)),
            (None, Some((_, rejection))) => Err(rejection.into()),
            (None, None) => {
                Err(Error::with_code("UNREACHABLE", format!("cannot reach any node: {}", search.problems.join(", "))))
            }
        }
    }

    /// The client of a token that has been authenticated. It connects with its first request.
    pub(crate) fn connection(&self, token: &str) -> Result<Arc<Connection>, Error> {
        let mut connections = lock(&self.connections);
        if let Some((connection, used)) = connections.get_mut(token) {
            *used = Instant::now();
            return Ok(connection.clone());
        }
        if connections.len() >= CLIENT_COUNT_MAX {
            let oldest = connections.values().map(|(_, used)| *used).min();
            connections.retain(|_, (_, used)| Some(*used) != oldest);
        }
        let client = Client::lazy(Options { token: token.to_owned(), ..self.options.clone() })?;
        let connection = Arc::new(Connection { client, producers: Mutex::default() });
        connections.insert(token.to_owned(), (connection.clone(), Instant::now()));
        Ok(connection)
    }

    pub(crate) fn close_idle_clients(&self) {
        lock(&self.connections).retain(|_, (_, used)| used.elapsed() < CLIENT_IDLE_TIME);
    }
}

impl Connection {
    pub(crate) async fn producer(&self, topic: &str) -> Result<Producer, Error> {
        if let Some(producer) = lock(&self.producers).get(topic) {
            return Ok(producer.clone());
        }
        let producer = self.client.producer(topic, ProducerOptions::default()).await?;
        let mut producers = lock(&self.producers);
        if producers.len() >= PRODUCER_COUNT_MAX {
            producers.clear();
        }
        Ok(producers.entry(topic.to_owned()).or_insert(producer).clone())
    }

    /// A producer stays failed after some errors, such as the deletion of its topic.
    pub(crate) fn forget_producer(&self, topic: &str) {
        lock(&self.producers).remove(topic);
    }
}
