//! Builds the components of a node, and starts their background tasks.

use std::{sync::Arc, time::Duration};

use arqon_proto::{Verifier, wire};
use arqon_raft::Host;
use arqon_spine_api::{Api, Dependencies};
use arqon_spine_cluster::{
    backup::Backups,
    cluster::{
        Balancer, Health, HealthMonitor, JoinHandler, Membership, Readiness, Reports, TokenKeys, Trust,
        restore_preferred_leaders, run_key_spreads, run_queue_growth, run_upkeep, track_lost_quorums,
        track_remote_leaders, watch_disk,
    },
    identity::{Identity, KeyFetcher},
    policies::Policies,
    quotas::{QuotaMetrics, Quotas},
    replicas::Replicas,
    routing::{Router, statuses::PartitionStatuses},
    stops::Stops,
};
use arqon_spine_core::{
    archive::NodeArchive,
    capacity::Capacity,
    clock::Clock,
    config::{Config, certificates::Certificates, keys::Origin},
    extensions::{Extensions, Providers},
    operators::Operators,
    traces::Tracer,
};
use arqon_spine_metadata::MetadataGroup;
use arqon_spine_partition::{Alarms, PartitionMetrics, ReadAhead};
use arqon_storage::Store;
use tokio::{sync::watch, task::JoinHandle, time::sleep};

use super::{operator_tracker::OperatorTracker, services::NodeServices};
use crate::ports::{
    admin::MetricSources,
    client::{ClientPort, metrics::Metrics},
    peer::PeerPort,
};

/// How often the certificate files are checked.
const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(1);

/// What a node has opened by the time it has joined the cluster.
pub(super) struct Resources {
    pub config: Config,
    pub settings: wire::NodeSettings,
    /// The nodes listed in the configuration, ordered by id.
    pub configured: Vec<wire::NodeInfo>,
    pub host: Host,
    pub store: Store,
    pub metadata: MetadataGroup,
    pub stops: Arc<Stops>,
    pub capacity: Arc<Capacity>,
    pub archive: Option<Arc<NodeArchive>>,
    pub certificates: Option<Arc<Certificates>>,
    pub stopping: watch::Receiver<bool>,
}

/// The components of a running node. Only start-up and shutdown see all of them; each holds just those that it needs.
pub(super) struct Components {
    pub resources: Resources,
    pub router: Arc<Router>,
    pub readiness: Arc<Readiness>,
    pub reports: Arc<Reports>,
    pub identity: Arc<Identity>,
    pub api: Arc<Api>,
    pub peer_port: Arc<PeerPort>,
    pub tracer: Arc<Tracer>,
    health: Arc<Health>,
    operators: Arc<Operators>,
    policies: Arc<Policies>,
    quotas: Arc<Quotas>,
    backups: Option<Arc<Backups>>,
    providers: Option<Arc<dyn Providers>>,
    client_metrics: Arc<Metrics>,
    partition_metrics: Arc<PartitionMetrics>,
}

impl Components {
    pub(super) fn new(resources: Resources, verifier: Verifier, clock: Clock, extensions: Extensions) -> Self {
        let Resources { config, host, store, metadata, capacity, certificates, stopping, .. } = &resources;
        let node = config.node_id();
        let partition_metrics = Arc::<PartitionMetrics>::default();
        let replicas = Replicas::new(node, host.clone(), store.clone(), partition_metrics.clone(), capacity.clone());
        let router = Arc::new(Router::new(node, host.clone(), metadata.clone(), Arc::new(replicas)));
        let health = Arc::new(Health::new(node, clock, store.clone(), TokenKeys::new(verifier.fingerprints())));
        let identity = Arc::new(Identity::new(verifier, health.clone()));
        let operators = Arc::<Operators>::default();
        let policies = Arc::new(Policies::new(extensions.policy_engine));
        let statuses = PartitionStatuses { router: router.clone(), operators: operators.clone() };
        let origin = Origin { config: config.clone(), certificates: certificates.clone() };
        let readiness = Arc::new(Readiness::new(router.clone(), capacity.clone(), origin, stopping.clone()));
        let backups = resources.archive.clone();
        let backups =
            backups.map(|node| Arc::new(Backups::new(statuses.clone(), health.clone(), config.cluster.clone(), node)));
        let reported_backups = backups.clone();
        let reports = Arc::new(Reports {
            archive_problems: Box::new(move || reported_backups.iter().flat_map(|it| it.problems()).collect()),
            router: router.clone(),
            health: health.clone(),
            capacity: capacity.clone(),
            readiness: readiness.clone(),
            membership: Arc::new(Membership::new(router.clone())),
            trust: Arc::new(Trust::new(router.clone(), certificates.is_some())),
            program: config.program.clone(),
            settings: resources.settings.clone(),
        });
        let stops = resources.stops.clone();
        // Weak, because the partitions hold the quotas.
        let replicas = Arc::downgrade(&router.replicas);
        let led_size =
            move |group| replicas.upgrade().and_then(|replicas| replicas.get(group)?.led_size()).unwrap_or(0);
        let quotas = Arc::new(Quotas::new(node, metadata.clone(), Box::new(led_size)));
        let api = Arc::new(Api::new(Dependencies {
            backups: backups.clone(),
            quotas: quotas.clone(),
            router: router.clone(),
            statuses: statuses.clone(),
            reports: reports.clone(),
            operators: operators.clone(),
            stops: stops.clone(),
            health: health.clone(),
            policies: policies.clone(),
            identity: identity.clone(),
            cluster: config.cluster.clone(),
            strict_permissions: config.auth.strict_permissions,
            require_approval: config.auth.require_approval,
        }));
        let peer_port = Arc::new(PeerPort {
            router: router.clone(),
            statuses,
            identity: identity.clone(),
            operators: operators.clone(),
            stops,
            quotas: quotas.clone(),
            archive: api.archive.clone(),
            canaries: api.operators.canaries.clone(),
            joins: JoinHandler { metadata: metadata.clone() },
            reports: reports.clone(),
            monitor: Arc::new(HealthMonitor {
                router: router.clone(),
                health: health.clone(),
                capacity: capacity.clone(),
            }),
            balancer: Arc::new(Balancer { router: router.clone(), health: health.clone() }),
        });
        let providers = extensions.providers;
        let client_metrics = Arc::default();
        Self {
            tracer: Arc::new(Tracer::new(config)),
            resources,
            router,
            readiness,
            reports,
            identity,
            api,
            peer_port,
            health,
            operators,
            policies,
            quotas,
            backups,
            providers,
            client_metrics,
            partition_metrics,
        }
    }

    pub(super) fn client_port(&self) -> ClientPort {
        ClientPort {
            router: self.router.clone(),
            cluster: self.resources.config.cluster.clone(),
            api: self.api.clone(),
            identity: self.identity.clone(),
            health: self.health.clone(),
            capacity: self.resources.capacity.clone(),
            quotas: self.quotas.clone(),
            metrics: self.client_metrics.clone(),
            budget: Arc::default(),
            slots: Default::default(),
            stopping: self.resources.stopping.clone(),
        }
    }

    pub(super) fn metric_sources(&self) -> MetricSources {
        MetricSources {
            program: self.resources.config.program.clone(),
            router: self.router.clone(),
            store: self.resources.store.clone(),
            health: self.health.clone(),
            reports: self.reports.clone(),
            capacity: self.resources.capacity.clone(),
            certificates: self.resources.certificates.clone(),
            operators: self.operators.clone(),
            stops: self.resources.stops.clone(),
            clients: self.client_metrics.clone(),
            partitions: self.partition_metrics.clone(),
            quotas: QuotaMetrics(self.quotas.clone()),
            tracer: self.tracer.clone(),
            audit: self.api.audit.log.clone(),
            backups: self.backups.clone(),
        }
    }

    /// Spawns the background tasks. If one of them panics, the supervisor fails the node.
    pub(super) fn start_tasks(&self, read_ahead: ReadAhead) -> Vec<JoinHandle<()>> {
        let Self { resources, router, reports, health, operators, policies, identity, .. } = self;
        let Resources { config, configured, host, store, metadata, certificates, stopping, .. } = resources;
        let PeerPort { monitor, balancer, canaries, .. } = &*self.peer_port;
        let services = Arc::new(NodeServices {
            router: Arc::downgrade(router),
            tracer: self.tracer.clone(),
            operators: operators.clone(),
            policies: policies.clone(),
            health: health.clone(),
            quotas: self.quotas.clone(),
            archive: resources.archive.clone(),
            alarms: Alarms::default(),
            read_ahead,
            compaction: Default::default(),
            fed_size: Default::default(),
        });
        let key_fetcher = KeyFetcher {
            node: router.node,
            identity: identity.clone(),
            metadata: metadata.clone(),
            health: health.clone(),
            providers: self.providers.clone(),
        };
        let tracker = OperatorTracker { router: router.clone(), operators: operators.clone(), health: health.clone() };
        let verdict_log = {
            let policies = policies.clone();
            let router = router.clone();
            async move { policies.verdicts.run(&router).await }
        };
        let policy_loader = {
            let policies = policies.clone();
            let router = router.clone();
            async move { policies.preload_bound(&router).await }
        };
        let supervisor = host.supervisor();
        let mut tasks = vec![
            supervisor.spawn("policy loader", policy_loader),
            supervisor.spawn(
                "metadata duties",
                metadata.clone().run_duties(configured.clone(), config.storage.metadata_entries_max),
            ),
            supervisor.spawn("alarms", Alarms::run(services.clone())),
            supervisor.spawn("replicas", router.replicas.clone().run(metadata.clone(), services, stopping.clone())),
            supervisor.spawn("metadata freshness", metadata.clone().track_freshness()),
            supervisor.spawn("first votes", router.replicas.clone().end_abstention(metadata.clone())),
            supervisor.spawn("leader watch", track_remote_leaders(reports.clone(), stopping.clone())),
            supervisor.spawn("quorum watch", track_lost_quorums(router.clone())),
            supervisor
                .spawn("leader balancing", restore_preferred_leaders(router.clone(), health.clone(), stopping.clone())),
            supervisor.spawn("node settings", metadata.clone().record_settings(resources.settings.clone())),
            supervisor.spawn("membership", reports.membership.clone().run(stopping.clone())),
            supervisor.spawn("replica upkeep", run_upkeep(reports.clone(), balancer.clone(), stopping.clone())),
            supervisor.spawn("disk watch", watch_disk(monitor.clone(), store.clone(), stopping.clone())),
            supervisor.spawn("node addresses", follow_nodes(router.clone(), configured.as_slice().into())),
            supervisor.spawn("health checks", monitor.clone().run(stopping.clone())),
            supervisor.spawn("held time", monitor.clone().save_time()),
            supervisor.spawn("trust checks", reports.trust.clone().run()),
            supervisor.spawn("readiness", self.readiness.clone().run(reports.clone())),
            supervisor.spawn("verdict log", verdict_log),
            supervisor.spawn("operator stops", resources.stops.clone().run()),
            supervisor.spawn("quotas", self.quotas.clone().run()),
            supervisor.spawn("audit log", self.api.audit.log.clone().run()),
            supervisor.spawn(
                "certificates",
                watch_certificates(certificates.clone(), host.clone(), health.clone(), stopping.clone()),
            ),
            supervisor.spawn("identity", identity.clone().follow(metadata.clone())),
            supervisor.spawn("identity providers", key_fetcher.run()),
            supervisor.spawn("operator registry", tracker.clone().follow()),
            supervisor.spawn("canary monitor", canaries.clone().run()),
            supervisor.spawn("drain monitor", self.api.operators.drains.clone().run()),
            supervisor.spawn(
                "queue growth",
                run_queue_growth(PartitionStatuses { router: router.clone(), operators: operators.clone() }),
            ),
            supervisor.spawn(
                "key spreads",
                run_key_spreads(PartitionStatuses { router: router.clone(), operators: operators.clone() }),
            ),
            supervisor.spawn("operator expiry", tracker.expire()),
        ];
        tasks.extend(self.backups.clone().map(|backups| supervisor.spawn("backups", backups.run())));
        tasks
    }
}

/// Gives the transport the addresses of nodes added to the cluster.
async fn follow_nodes(router: Arc<Router>, mut known: Arc<[wire::NodeInfo]>) {
    let mut published = router.metadata.watch();

    loop {
        let nodes = published.borrow_and_update().nodes.clone();
        if nodes != known {
            router.host.set_peers(nodes.iter().map(|info| (info.node.into(), info.peer_address.clone())));
            known = nodes;
        }
        if published.changed().await.is_err() {
            return;
        }
    }
}

/// Watches the certificate files and warns before the certificates expire, until stopped.
async fn watch_certificates(
    certificates: Option<Arc<Certificates>>,
    host: Host,
    health: Arc<Health>,
    mut stopping: watch::Receiver<bool>,
) {
    let Some(certificates) = certificates else { return };

    loop {
        if let Some(peer) = certificates.reload() {
            host.set_tls(peer);
        }
        certificates.warn_of_expiry(health.clock.now_seconds());
        tokio::select! {
            () = sleep(CERTIFICATE_INTERVAL) => {}
            _ = stopping.wait_for(|stopping| *stopping) => return,
        }
    }
}
