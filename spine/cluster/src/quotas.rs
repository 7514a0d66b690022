//! Enforces the quotas whose use is spread over the nodes. The metadata enforces the others.
//!
//! While any tenant has a quota, each node fetches the other nodes' use in *rounds*, a few times a second. It enforces
//! its own use plus their last reports. `arqon_spine_core::tenants` counts and limits the use on this node.

mod metrics;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::{GroupId, NodeId, Session, wire};
use arqon_spine_core::{
    error::Error,
    peer::{
        call_all,
        requests::GetUsage,
        usage::{NodeUsage, UsageReport, UsageRequest},
    },
    tenants::{ClientQuota, Tenant},
};
use arqon_spine_metadata::{MetadataGroup, MetadataState};
use futures_util::future::join;
use tokio::{
    sync::{Notify, watch},
    time::{Instant, sleep, timeout},
};

pub use self::metrics::QuotaMetrics;

/// Time between rounds, and between measurements of the stored bytes.
const ROUND_INTERVAL: Duration = Duration::from_millis(200);
/// The same while jobs wait for a slot, and while no tenant has a quota.
const CONTENDED_INTERVAL: Duration = Duration::from_millis(50);
const IDLE_INTERVAL: Duration = Duration::from_secs(2);
/// Minimum time between rounds that are started early.
const ROUND_PAUSE: Duration = Duration::from_millis(2);
const ROUND_TIMEOUT: Duration = Duration::from_millis(250);
const LISTING_TIMEOUT: Duration = Duration::from_secs(2);

/// The size of a partition's log if this node leads it, otherwise 0.
pub(crate) type LedSize = Box<dyn Fn(GroupId) -> u64 + Send + Sync>;

/// The use of all tenants, as this node knows it.
pub struct Quotas {
    node: NodeId,
    metadata: MetadataGroup,
    led_size: LedSize,
    /// The tenants that have a quota, a client, a queue or recent writes here.
    tenants: Mutex<BTreeMap<String, Arc<Tenant>>>,
    round_request: Arc<Notify>,
    started_rounds: AtomicU64,
    finished_rounds: watch::Sender<u64>,
}

impl Quotas {
    pub fn new(node: NodeId, metadata: MetadataGroup, led_size: LedSize) -> Self {
        Self {
            node,
            metadata,
            led_size,
            tenants: Mutex::default(),
            round_request: Arc::default(),
            started_rounds: AtomicU64::new(0),
            finished_rounds: watch::Sender::default(),
        }
    }

    pub fn tenant(&self, name: &str) -> Arc<Tenant> {
        let mut tenants = self.tenants.lock();
        if let Some(tenant) = tenants.get(name) {
            return tenant.clone();
        }
        let tenant = Arc::new(Tenant::new(name, self.round_request.clone()));
        self.configure(&tenant, &self.metadata.published().state);
        tenants.insert(name.to_owned(), tenant.clone());
        tenant
    }

    /// Counts a new connection. A Shield's own connections belong to no tenant.
    ///
    /// # Errors
    /// QUOTA_EXCEEDED.
    pub async fn connect(&self, session: &Session, client_id: u64) -> Result<ClientQuota, Error> {
        let tenant = self.tenant(&session.tenant);
        if session.is_shield() {
            return Ok(ClientQuota::uncounted(tenant));
        }
        if tenant.connections.lock().is_near_limit(client_id) {
            self.next_round().await;
        }
        ClientQuota::connect(tenant, self.node, client_id)
    }

    /// Starts a round early, and waits for it.
    async fn next_round(&self) {
        let round = self.started_rounds.load(SeqCst) + 1;
        let mut finished = self.finished_rounds.subscribe();
        self.round_request.notify_one();
        // Otherwise the last reports are used.
        let _ = timeout(3 * ROUND_TIMEOUT, finished.wait_for(|finished| *finished >= round)).await;
    }

    /// Follows the quotas in the metadata and runs the rounds. Never returns.
    pub async fn run(self: Arc<Self>) {
        join(self.follow(), self.run_rounds()).await;
    }

    async fn follow(&self) {
        let mut changes = self.metadata.watch();
        loop {
            let published = changes.borrow_and_update().clone();
            published.state.quotas().for_each(|quota| drop(self.tenant(&quota.tenant)));
            self.known_tenants().iter().for_each(|tenant| self.configure(tenant, &published.state));
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    fn configure(&self, tenant: &Tenant, state: &MetadataState) {
        if tenant.set_quota(state.quota(&tenant.name)) {
            tenant.writes.measure_stored(|| self.stored_bytes(state, &tenant.name));
            self.round_request.notify_one();
        }
    }

    fn known_tenants(&self) -> Vec<Arc<Tenant>> {
        self.tenants.lock().values().cloned().collect()
    }

    fn limited_tenants(&self) -> Vec<Arc<Tenant>> {
        self.tenants.lock().values().filter(|tenant| tenant.has_quota()).cloned().collect()
    }

    fn stored_bytes(&self, state: &MetadataState, tenant: &str) -> u64 {
        let partitions = state.topics_of(tenant).flat_map(|topic| &topic.partitions);
        partitions.map(|placement| (self.led_size)(GroupId(placement.group))).sum()
    }

    fn other_nodes(&self) -> Vec<NodeId> {
        let published = self.metadata.published();
        published.nodes.iter().map(|info| NodeId(info.node)).filter(|node| *node != self.node).collect()
    }

    async fn run_rounds(&self) {
        let mut measure_at = Instant::now();
        loop {
            let round = self.started_rounds.fetch_add(1, SeqCst) + 1;
            if measure_at <= Instant::now() {
                measure_at = Instant::now() + ROUND_INTERVAL;
                self.measure();
            }
            let interval = self.round().await;
            self.finished_rounds.send_replace(round);
            sleep(ROUND_PAUSE).await;
            // A timeout starts the next round too.
            let _ = timeout(interval, self.round_request.notified()).await;
        }
    }

    /// Measures what is not counted as it happens, and forgets idle tenants.
    fn measure(&self) {
        let published = self.metadata.published();
        for tenant in self.known_tenants() {
            tenant.writes.advance_window();
            if tenant.has_quota() {
                tenant.writes.measure_stored(|| self.stored_bytes(&published.state, &tenant.name));
                tenant.jobs.advance_window();
            }
        }
        let is_active = |tenant: &Arc<Tenant>| Arc::strong_count(tenant) > 1 || tenant.writes.rates() != [0; 2];
        self.tenants.lock().retain(|_, tenant| tenant.has_quota() || is_active(tenant));
    }

    /// Runs one round, and returns the time until the next.
    async fn round(&self) -> Duration {
        let tenants = self.limited_tenants();
        if tenants.is_empty() {
            return IDLE_INTERVAL;
        }
        tenants.iter().for_each(|tenant| tenant.propose_job_slots(self.node));
        let started = Instant::now();
        let reports = self.fetch(ROUND_TIMEOUT, &UsageRequest::default()).await;
        let mut by_tenant = BTreeMap::<String, Vec<_>>::new();
        for (node, usage) in reports.into_iter().flat_map(|(node, report)| report.by(node)) {
            by_tenant.entry(usage.tenant.clone()).or_default().push((node, usage));
        }
        let mut is_contended = false;
        for tenant in tenants {
            is_contended |= tenant.learn(self.node, by_tenant.remove(&tenant.name).unwrap_or_default(), started);
        }
        if is_contended { CONTENDED_INTERVAL } else { ROUND_INTERVAL }
    }

    async fn fetch(&self, duration: Duration, request: &UsageRequest) -> Vec<(NodeId, UsageReport)> {
        call_all::<GetUsage>(duration, self.metadata.host(), self.other_nodes(), request).await
    }

    /// This node's part of the use.
    pub fn report(&self, request: &UsageRequest) -> UsageReport {
        if *request == UsageRequest::default() {
            return UsageReport { tenants: self.limited_tenants().iter().map(|tenant| tenant.own_usage()).collect() };
        }
        let published = self.metadata.published();
        let usage = |name: String| {
            let known = self.tenants.lock().get(&name).cloned();
            let own = known.map(|tenant| tenant.own_usage()).unwrap_or_default();
            NodeUsage { stored_bytes: self.stored_bytes(&published.state, &name), tenant: name, ..own }
        };
        let names = if request.all {
            let connected = self.known_tenants().into_iter().filter(|tenant| !tenant.connections.lock().is_empty());
            published.state.tenants().into_iter().chain(connected.map(|tenant| tenant.name.clone())).collect()
        } else {
            BTreeSet::from([request.tenant.clone()])
        };
        UsageReport { tenants: names.into_iter().map(usage).collect() }
    }

    /// The quota and the current use of one tenant, or of all. Asks every node.
    pub async fn list(&self, request: &UsageRequest) -> wire::ListTenantsResponse {
        let mut reports = self.fetch(LISTING_TIMEOUT, request).await;
        let is_silent = |node: &NodeId| reports.iter().all(|(reporter, _)| reporter != node);
        let silent_nodes = self.other_nodes().into_iter().filter(is_silent).map(|node| node.0).collect();
        reports.push((self.node, self.report(request)));
        let mut by_tenant = BTreeMap::<String, Vec<NodeUsage>>::new();
        for usage in reports.into_iter().flat_map(|(_, report)| report.tenants) {
            by_tenant.entry(usage.tenant.clone()).or_default().push(usage);
        }
        let state = &self.metadata.published().state;
        let status = |(tenant, parts): (String, Vec<NodeUsage>)| wire::TenantStatus {
            usage: Some(total_usage(state, &tenant, &parts)),
            quota: Some(state.quota(&tenant).cloned().unwrap_or(wire::Quota { tenant, ..Default::default() })),
        };
        wire::ListTenantsResponse { tenants: by_tenant.into_iter().map(status).collect(), silent_nodes }
    }
}

/// Adds up the nodes' parts of a tenant's use.
fn total_usage(state: &MetadataState, tenant: &str, parts: &[NodeUsage]) -> wire::TenantUsage {
    let sum = |field: fn(&NodeUsage) -> u64| parts.iter().map(field).sum();
    wire::TenantUsage {
        stored_bytes: sum(|part| part.stored_bytes),
        publish_events_per_second: sum(|part| part.events_per_second),
        publish_bytes_per_second: sum(|part| part.bytes_per_second),
        connections: parts.iter().flat_map(|part| &part.clients).collect::<BTreeSet<_>>().len() as u64,
        running_jobs: sum(|part| part.running_jobs),
        ..state.counted_usage(tenant)
    }
}
