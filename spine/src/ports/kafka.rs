//! The Kafka listener. See docs/internals/adr/0053-kafka.md.
//!
//! ```text
//!   connection.rs  reads requests, and responds in order     produce.rs   events and jobs    results.rs  results
//!   frames.rs      framing within the memory budget          fetch.rs     records and offsets
//!   sasl.rs        authentication                            groups.rs    classic groups     offsets.rs  their offsets
//!   client.rs      an authenticated client, and dispatch     share.rs     share group members
//!   errors.rs      native errors as Kafka's codes            work.rs      their jobs
//!   cluster.rs     brokers, leaders and coordinators         topics.rs    administration     settings.rs topic settings
//!   gaps.rs        when a gap in sequences is reported       topology.rs  which brokers and leaders are live
//!   mirroring.rs   the retention of mirrored topics
//!   batches.rs     converts and submits one batch            order.rs     order without idempotence
//!   reports.rs     what other nodes lead, and which replicas lag
//! ```

mod batches;
mod client;
mod cluster;
mod connection;
mod errors;
mod fetch;
mod frames;
mod gaps;
mod groups;
mod message_size;
mod mirroring;
mod offsets;
mod order;
mod produce;
mod reports;
mod results;
mod sasl;
mod settings;
mod share;
mod topics;
mod topology;
mod work;

use std::{net::SocketAddr, sync::Arc};

use antidote::Mutex;
use arqon_spine_cluster::cluster::Reports;
use arqon_spine_core::config::{ConfigError, Kafka, certificates::Certificates};
use arqon_spine_partition::SearchPermits;
use tokio::{net::TcpListener, time::Instant};

use super::client::{ClientPort, admission::accept};

/// What all Kafka connections share.
struct KafkaPort {
    clients: Arc<ClientPort>,
    config: Kafka,
    anonymous_token: Option<String>,
    reports: reports::ReportCache,
    search_permits: SearchPermits,
    share_members: Mutex<share::Members>,
    /// When a connection last saw this node reach a majority.
    connected_at: Mutex<Option<Instant>>,
}

/// The bound listener of a node that is starting.
pub(crate) struct Listener {
    pub address: SocketAddr,
    socket: TcpListener,
    config: Kafka,
    anonymous_token: Option<String>,
}

impl Listener {
    pub(crate) fn bind(config: &Kafka) -> Result<Self, ConfigError> {
        let wanted = config.address()?;
        let anonymous_token = config.anonymous_token()?;
        let bound = std::net::TcpListener::bind(wanted).and_then(|socket| {
            socket.set_nonblocking(true)?;
            let address = socket.local_addr()?;
            Ok(Self { address, socket: TcpListener::from_std(socket)?, config: config.clone(), anonymous_token })
        });
        bound.map_err(|cause| ConfigError {
            key: "kafka.listen".to_owned(),
            problem: format!("cannot listen on {wanted}: {cause}"),
        })
    }

    /// Accepts clients until the node stops.
    pub(crate) async fn serve(
        self,
        clients: Arc<ClientPort>,
        reports: Arc<Reports>,
        certificates: Option<Arc<Certificates>>,
    ) {
        let Self { socket, config, anonymous_token, .. } = self;
        let port = Arc::new(KafkaPort {
            clients: clients.clone(),
            config,
            anonymous_token,
            reports: reports::ReportCache::new(reports),
            search_permits: SearchPermits::default(),
            share_members: Mutex::default(),
            connected_at: Mutex::default(),
        });
        accept(&clients, socket, certificates, move |accepted| connection::run(port.clone(), accepted)).await;
    }
}

#[expect(clippy::disallowed_methods, reason = "the ids of producers, members and events must be unique")]
fn random_id() -> u128 {
    rand::random()
}

/// A hash that is the same on all nodes, and whose collisions a client cannot choose.
fn fingerprint(parts: &[&str]) -> u128 {
    let hash = ring::digest::digest(&ring::digest::SHA256, parts.join("\0").as_bytes());
    u128::from_be_bytes(*hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

/// Removes repeated items from a request, each of which would add to the response.
fn deduplicate<T, K: Ord>(items: &mut Vec<T>, key: impl Fn(&T) -> K) {
    let mut seen = std::collections::BTreeSet::new();
    items.retain(|item| seen.insert(key(item)));
}
