//! The connections to the nodes: one control channel for each node, and one SDK client for each token in use.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use antidote::Mutex;
use arqon_admin::{Control, ControlNodes, endpoint};
use arqon_proto::tls_client;
use arqon_sdk::{Client, Credentials, Options, Producer, ProducerOptions};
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
/// Versions of apps whose replays the console runs at once.
const RELEASE_COUNT_MAX: usize = 8;

pub(crate) struct Nodes {
    options: Options,
    cluster: Cluster,
    /// With the CA certificates that they trust.
    control: Mutex<(Option<Vec<u8>>, Arc<ControlNodes>)>,
    connections: Mutex<HashMap<String, (Arc<Connection>, Instant)>>,
    pub comparisons: Semaphore,
    pub releases: Semaphore,
}

/// The SDK client of one token.
pub(crate) struct Connection {
    pub client: Client,
    /// By topic. They are reused, because each new producer takes a slot in the partition's deduplication state.
    producers: Mutex<HashMap<String, Producer>>,
}

impl Cluster {
    fn ca(&self) -> std::io::Result<Option<Vec<u8>>> {
        self.ca_file.as_ref().map(std::fs::read).transpose()
    }

    fn control_nodes(&self, ca: Option<&[u8]>) -> Result<Arc<ControlNodes>, arqon_admin::Error> {
        let endpoints = self.control.split(',').map(|address| endpoint(address.trim(), ca));
        Ok(ControlNodes::new(&endpoints.collect::<Result<Vec<_>, _>>()?))
    }

    fn client(&self, options: &Options, token: &str) -> Result<Client, arqon_sdk::Error> {
        let credentials = self.ca_file.iter().fold(Credentials::token(token), Credentials::ca_file);
        Client::lazy_with(options.clone(), credentials)
    }
}

impl Nodes {
    pub(crate) fn new(cluster: Cluster) -> Result<Self, StartError> {
        let mut options = Options::new([&cluster.servers], "");
        options.client_name = concat!("arqon-console/", env!("CARGO_PKG_VERSION")).to_owned();
        options.request_timeout = REQUEST_TIMEOUT;
        let trial = cluster.client(&options, "-");
        trial.map_err(|error| StartError::Config(format!("--server: {error}")))?;
        let ca = cluster.ca().map_err(|error| StartError::Config(format!("--ca: {error}")))?;
        let control = cluster.control_nodes(ca.as_deref()).map_err(|error| StartError::Config(error.to_string()))?;
        Ok(Self {
            options,
            cluster,
            control: Mutex::new((ca, control)),
            connections: Mutex::default(),
            comparisons: Semaphore::new(COMPARISON_COUNT_MAX),
            releases: Semaphore::new(RELEASE_COUNT_MAX),
        })
    }

    /// The control planes, connected again if the CA file has changed. A missing or invalid file changes nothing.
    fn control(&self) -> Arc<ControlNodes> {
        let mut control = self.control.lock();
        if let Ok(Some(ca)) = self.cluster.ca()
            && control.0.as_ref() != Some(&ca)
            && tls_client(&ca, None).is_ok()
            && let Ok(nodes) = self.cluster.control_nodes(Some(&ca))
        {
            *control = (Some(ca), nodes);
        }
        control.1.clone()
    }

    /// Finds a node that responds and accepts `token`. Every request starts with this, so a revocation applies at once.
    pub(crate) async fn authenticate(&self, token: &str) -> Result<Control, Error> {
        let authorization = format!("Bearer {token}").parse::<MetadataValue<Ascii>>();
        let authorization = authorization
            .map_err(|_| Error::with_code("AUTHENTICATION_FAILED", "the token must be one line of ASCII"))?;
        let nodes = self.control();
        let mut search = nodes.search(&authorization).await;
        match (search.found, search.rejections.pop()) {
            (Some(_), _) => Ok(Control::with_failover(nodes, authorization)),
            (None, Some((_, rejection))) => Err(rejection.into()),
            (None, None) => {
                Err(Error::with_code("UNREACHABLE", format!("cannot reach any node: {}", search.problems.join(", "))))
            }
        }
    }

    /// The client of a token that has been authenticated. It connects with its first request.
    pub(crate) fn connection(&self, token: &str) -> Result<Arc<Connection>, Error> {
        let mut connections = self.connections.lock();
        if let Some((connection, used)) = connections.get_mut(token) {
            *used = Instant::now();
            return Ok(connection.clone());
        }
        if connections.len() >= CLIENT_COUNT_MAX {
            let oldest = connections.values().map(|(_, used)| *used).min();
            connections.retain(|_, (_, used)| Some(*used) != oldest);
        }
        let client = self.cluster.client(&self.options, token)?;
        let connection = Arc::new(Connection { client, producers: Mutex::default() });
        connections.insert(token.to_owned(), (connection.clone(), Instant::now()));
        Ok(connection)
    }

    pub(crate) fn close_idle_clients(&self) {
        self.connections.lock().retain(|_, (_, used)| used.elapsed() < CLIENT_IDLE_TIME);
    }
}

impl Connection {
    pub(crate) async fn producer(&self, topic: &str) -> Result<Producer, Error> {
        if let Some(producer) = self.producers.lock().get(topic) {
            return Ok(producer.clone());
        }
        let producer = self.client.producer(topic, ProducerOptions::default()).await?;
        let mut producers = self.producers.lock();
        if producers.len() >= PRODUCER_COUNT_MAX {
            producers.clear();
        }
        Ok(producers.entry(topic.to_owned()).or_insert(producer).clone())
    }

    /// A producer stays failed after some errors, such as the deletion of its topic.
    pub(crate) fn forget_producer(&self, topic: &str) {
        self.producers.lock().remove(topic);
    }
}
