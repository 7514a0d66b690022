//! A broker node: starts and stops all components in the right order.

mod components;
mod listeners;
mod operator_tracker;
mod services;
mod settings;

pub use listeners::Listeners;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use arqon_proto::GroupId;
use arqon_raft::{Host, HostOptions};
use arqon_spine_cluster::{
    cluster::{hand_over, keep_handing_over, open_metadata},
    routing::Router,
    stops::Stops,
};
use arqon_spine_core::{
    archive::NodeArchive,
    capacity::{Capacity, gate::GatedListener},
    clock::Clock,
    config::{Config, ListenAddresses, keys::Keys},
    error::StartError,
    extensions::{Extensions, SpanExporter},
};
use arqon_spine_partition::ReadAhead;
use arqon_storage::{Identity, Store};
use futures_util::future::BoxFuture;
use tokio::{
    sync::watch,
    task::{JoinHandle, JoinSet},
    time::{interval, timeout},
};

use self::components::{Components, Resources};
use crate::ports::{
    admin::{self, AdminState},
    client, kafka,
};

/// How long each step of a shutdown may take.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
const FAILURE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A running node.
pub struct Node {
    components: Components,
    stopping: watch::Sender<bool>,
    addresses: ListenAddresses,
    kafka_address: Option<SocketAddr>,
    ports: Vec<JoinHandle<()>>,
    tasks: Vec<JoinHandle<()>>,
}

impl Node {
    /// Starts a node. It listens when this returns; it serves as soon as the cluster has
    /// leaders (`/readyz`).
    ///
    /// # Errors
    /// [`StartError`]; nothing is left running.
    pub async fn start(config: Config) -> Result<Self, StartError> {
        Self::start_extended(config, Extensions::default()).await
    }

    /// Starts a node with hooks supplied by the embedding binary.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub async fn start_extended(config: Config, extensions: Extensions) -> Result<Self, StartError> {
        config.check()?;
        let listeners = Listeners::bind(&config.listen_addresses()?)?;
        let (keys, store) = open(&config)?;
        Self::start_with(config, keys, listeners, Clock::default(), store, extensions).await
    }

    /// Starts a node on ports that are bound already.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub async fn start_on(config: Config, listeners: Listeners) -> Result<Self, StartError> {
        Self::start_with_clock(config, listeners, Clock::default()).await
    }

    /// Starts a node on pre-bound ports, using `clock` as its wall clock.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub async fn start_with_clock(config: Config, listeners: Listeners, clock: Clock) -> Result<Self, StartError> {
        let (keys, store) = open(&config)?;
        Self::start_with(config, keys, listeners, clock, store, Extensions::default()).await
    }

    /// Starts a node on an open store and pre-bound ports. If the store uses no threads, the node spawns none either.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub async fn start_with_store(
        config: Config,
        listeners: Listeners,
        clock: Clock,
        store: Store,
        extensions: Extensions,
    ) -> Result<Self, StartError> {
        let keys = Keys::read(&config)?;
        Self::start_with(config, keys, listeners, clock, store, extensions).await
    }

    fn start_with(
        config: Config,
        Keys { secret, alternate_secret, verifier, certificates, admin_access }: Keys,
        listeners: Listeners,
        clock: Clock,
        store: Store,
        extensions: Extensions,
    ) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            let open_archive = |archive| NodeArchive::open(archive, extensions.object_stores.clone()).map(Arc::new);
            let archive = config.archive.as_ref().map(open_archive).transpose()?;
            let kafka = config.kafka.as_ref().map(kafka::Listener::bind).transpose()?;
            let kafka_address = kafka.as_ref().map(|listener| listener.address);
            let settings = settings::of(&config, &verifier, &secret, alternate_secret.as_deref(), kafka_address);
            let certificates = certificates.map(Arc::new);
            certificates.iter().for_each(|certificates| certificates.warn());

            let listen = config.listen_addresses()?;
            let listen_error = |source| StartError::Listen { key: "client", address: listen.client, source };
            let addresses = listeners.addresses().map_err(listen_error)?;
            let [client, peer, control_port, admin_port] =
                [listeners.client, listeners.peer, listeners.control, listeners.admin]
                    .map(tokio::net::TcpListener::from_std);
            let client = client.map_err(listen_error)?;
            let peer = peer.map_err(listen_error)?;
            let control_port = control_port.map_err(listen_error)?;
            let admin_port = admin_port.map_err(listen_error)?;

            let read_ahead = ReadAhead::start(store.has_threads()).map_err(StartError::Thread)?;
            let node = config.node_id();
            tracing::info!(node = node.0, cluster = config.cluster, backend = store.backend_name(), "node starting");

            let nodes = config.nodes(&addresses);
            let cluster = config.cluster.clone();
            let options = HostOptions {
                node,
                cluster,
                secret: secret.clone(),
                alternate_secret: alternate_secret.clone(),
                tls: certificates.as_ref().map(|certificates| certificates.peer()),
                peer_listener: peer,
            };
            let capacity = Arc::new(Capacity::new(store.descriptors()));
            let limit = capacity.replica_limit();
            tracing::info!("this node can hold {} partition replicas under {}", limit.count, limit.cause);
            let host = Host::start(options, store.clone());
            host.set_abstaining(true);
            host.limit_incoming(capacity.peer_count_max());
            host.set_peers(nodes.iter().map(|info| (info.node.into(), info.peer_address.clone())));
            // The admin port also reports status while the node waits for its peers.
            let (admin_state, progress) = AdminState::new();
            let stopping = watch::Sender::new(false);
            let count_max = capacity.admin_count_max();
            let admin = admin::serve(admin_state.clone(), admin_port, admin_access, count_max, stopping.subscribe());
            let mut admin = serve_port(&host, &stopping, "admin port", admin);
            let metadata = match open_metadata(&host, &store, node, &nodes, config.bootstrap, &progress).await {
                Ok(metadata) => metadata,
                Err(error) => {
                    // Its port is free when this returns.
                    admin.abort();
                    (&mut admin).await.ok();
                    host.shutdown().await;
                    return Err(error);
                }
            };
            let control_port = GatedListener { gate: capacity.control.clone(), listener: control_port };
            let resources = Resources {
                stops: Arc::new(Stops::new(metadata.clone(), store.clone(), &secret, alternate_secret.as_deref())),
                settings,
                config,
                configured: nodes,
                host: host.clone(),
                store,
                metadata,
                capacity,
                archive,
                certificates: certificates.clone(),
                stopping: stopping.subscribe(),
            };
            let components = Components::new(resources, verifier, clock, extensions);
            components.peer_port.listen();
            admin_state.open(components.reports.clone(), components.metric_sources());
            let tasks = components.start_tasks(read_ahead);
            let clients = Arc::new(components.client_port());
            let kafka =
                kafka.map(|listener| listener.serve(clients.clone(), components.reports.clone(), certificates.clone()));
            let client = client::serve(clients, client, certificates.clone());
            let api = components.api.clone();
            let identity = components.identity.clone();
            let control = arqon_spine_control::serve(api, identity, control_port, certificates, stopping.subscribe());
            let mut ports = vec![
                serve_port(&host, &stopping, "client port", client),
                serve_port(&host, &stopping, "control port", control),
                admin,
            ];
            ports.extend(kafka.map(|kafka| serve_port(&host, &stopping, "Kafka port", kafka)));
            Ok(Self { components, stopping, addresses, kafka_address, ports, tasks })
        })
    }

    /// Starts sending the spans that the `[tracing]` section enables. Until then they are buffered. Only the first call has
    /// an effect.
    pub fn export_spans(&self, exporter: Arc<dyn SpanExporter>) {
        self.components.tracer.start(exporter);
    }

    /// Where the node listens, with the real ports.
    #[must_use]
    pub fn addresses(&self) -> ListenAddresses {
        self.addresses
    }

    /// Where the Kafka listener is bound, if the node has one.
    #[must_use]
    pub fn kafka_address(&self) -> Option<SocketAddr> {
        self.kafka_address
    }

    /// Why the node should get no clients now; `None` when it is ready.
    #[must_use]
    pub fn not_ready(&self) -> Option<String> {
        self.components.readiness.not_ready()
    }

    /// Waits for a failure that only a restart fixes, and describes it in one line: a log closed by a failed write or
    /// fsync, or a quarantined metadata replica. The rest of the node keeps running.
    pub async fn closed(&self) -> String {
        let mut ticks = interval(FAILURE_POLL_INTERVAL);
        loop {
            ticks.tick().await;
            if let Some(reason) = closed(&self.components.router) {
                return reason;
            }
        }
    }

    /// Waits until a task or thread that the whole node depends on has died, and says which. The caller should then exit without
    /// calling [`Node::shutdown`], which may wait for it. Acknowledged events are safe, as after any crash.
    pub async fn failed(&self) -> String {
        let storage = async {
            let mut ticks = interval(FAILURE_POLL_INTERVAL);
            loop {
                ticks.tick().await;
                if let Some(thread) = self.components.resources.store.panicked_thread() {
                    return format!("storage thread {thread:?} panicked");
                }
            }
        };
        tokio::select! {
            reason = self.components.router.host.supervisor().failed() => reason,
            reason = storage => reason,
        }
    }

    /// Hands leadership over, stops accepting, lets sessions drain, flushes and closes the
    /// data directory.
    pub fn shutdown(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let Self { components, stopping, ports, tasks, .. } = self;
            let router = &components.router;
            let health = &components.reports.health;
            // Clients continue at the new leaders, however long the remaining steps take.
            hand_over(router, health).await;
            let mut handing_over = JoinSet::new();
            handing_over.spawn(keep_handing_over(router.clone(), health.clone()));
            stopping.send_replace(true);
            join(ports, "clients").await;
            // By now, jobs in responses that never reached their workers have been returned to their queues.
            router.replicas.stop_leasing().await;
            components.api.audit.log.close().await;
            for task in &tasks {
                task.abort();
            }
            join(tasks, "tasks").await;
            if timeout(SHUTDOWN_TIMEOUT, router.replicas.shutdown()).await.is_err() {
                tracing::warn!("partitions did not stop in time");
            }
            if timeout(SHUTDOWN_TIMEOUT, router.host.shutdown()).await.is_err() {
                tracing::warn!("Raft groups did not stop in time");
            }
            handing_over.shutdown().await;
            components.tracer.flush().await;
            tracing::info!(node = router.node.0, "node stopped");
        })
    }
}

fn open(config: &Config) -> Result<(Keys, Store), StartError> {
    let keys = Keys::read(config)?;
    let identity = Identity { cluster: config.cluster.clone(), node: config.node_id() };
    let store = Store::open(&config.data, identity, config.storage.options())?;
    if let Ok(Some(warning)) = arqon_storage::barrier_warning(&config.data) {
        tracing::warn!("{warning}");
    }
    Ok((keys, store))
}

/// Spawns the server of a port. The node has failed if it ends before `stopping`.
fn serve_port(
    host: &Host,
    stopping: &watch::Sender<bool>,
    name: &'static str,
    server: impl Future<Output = ()> + Send + 'static,
) -> JoinHandle<()> {
    let supervisor = host.supervisor().clone();
    let stopping = stopping.subscribe();
    host.supervisor().spawn(name, async move {
        server.await;
        if !*stopping.borrow() {
            supervisor.fail(format_args!("the {name} has stopped serving"));
        }
    })
}

async fn join(tasks: Vec<JoinHandle<()>>, what: &str) {
    for mut task in tasks {
        match timeout(SHUTDOWN_TIMEOUT, &mut task).await {
            Ok(Err(error)) if error.is_panic() => tracing::error!(%error, what, "a task has panicked"),
            Ok(_) => {}
            Err(_) => {
                tracing::warn!(what, "a task did not stop in time");
                task.abort();
            }
        }
    }
}

/// Describes, in one line, a failure that a restart can fix: a log closed by a failed write or fsync, or a
/// quarantined metadata replica, which a restart copies again. Other replica failures would recur after a restart.
fn closed(router: &Router) -> Option<String> {
    let quarantine_reason = || {
        let mut quarantined = router.host.quarantined().into_iter();
        quarantined.find(|(group, _)| *group == GroupId::METADATA).map(|(_, reason)| reason)
    };
    let metadata = router.metadata.group().closed().or_else(quarantine_reason);
    metadata.map(|reason| format!("the metadata group: {reason}")).or_else(|| router.replicas.closed())
}
