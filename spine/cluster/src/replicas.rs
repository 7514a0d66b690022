//! Reconciles this node's replicas with the placement in the metadata.
//!
//! ```text
//!   assigned here, log exists             -> open it
//!   assigned here, no log
//!     id below `placed`                   -> quarantine: the log existed and was lost
//!     id at or above `placed`             -> create it; for a restored topic, once its seed is downloaded
//!   open, but no longer assigned here     -> stop it and remove its data
//!   log exists, not assigned here         -> remove it
//!   the survivor of a recovered partition -> stop it, make it the only voter, and open it again
//! ```
//!
//! Logs are created and removed only after this node has caught up with the metadata, because until then its view of
//! the placement may be stale. The `placed` watermark is persisted once every replica is open or quarantined.

mod circuits;
mod replays;
mod seed;
mod survivors;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    panic::AssertUnwindSafe,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use antidote::{Mutex, MutexGuard, RwLock};
use arqon_proto::{GroupId, NodeId, OPERATOR_TOPIC, PartitionId, ReplicaId, wire};
use arqon_raft::{DamageSummary, GroupSpec, Host, OpenError, Seeding, panic_message};
use arqon_spine_core::{capacity::Capacity, peer::status::LostReplica};
use arqon_spine_metadata::{Follower, MetadataGroup, MetadataState, Published, replica_on};
use arqon_spine_partition::{Edges, Partition, PartitionMetrics, PartitionSpec, Replays, Services};
use arqon_storage::Store;
use bytes::Bytes;
use futures_util::{
    FutureExt, StreamExt,
    future::{BoxFuture, OptionFuture, join_all},
    stream,
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use self::{circuits::edges_by_topic, replays::replays_by_topic, seed::Seeds};

/// Replicas opened at the same time.
const OPEN_COUNT_MAX: usize = 8;
/// How long shutdown waits for queues to finish delivering in-flight jobs.
const WITHHOLD_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a replaced log that cannot be removed keeps all replicas from voting.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);
/// After this time a replica that did not open is tried again.
const OPEN_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The state of a replica assigned to this node.
#[derive(Clone)]
pub(crate) enum LocalReplicaState {
    /// The replica is open.
    Open(Partition),
    /// The replica cannot be opened.
    Failed {
        /// The replica.
        replica: ReplicaId,
        /// A one-line reason.
        reason: String,
        /// Whether the replica is permanently untrusted. If not, a retry may succeed.
        quarantined: bool,
    },
    /// Opening it panicked. It is not tried again until the process restarts.
    Halted { replica: ReplicaId, reason: String },
    /// It stays closed, because the limits of the process allow no more.
    OverLimit { replica: ReplicaId },
    /// It waits for its restored state. The node stays ready, or an outage of the archive would take all nodes out.
    Seeding { replica: ReplicaId, problem: Option<String> },
}

impl LocalReplicaState {
    fn replica(&self) -> ReplicaId {
        match self {
            Self::Open(partition) => partition.group().replica(),
            Self::Failed { replica, .. }
            | Self::Halted { replica, .. }
            | Self::OverLimit { replica }
            | Self::Seeding { replica, .. } => *replica,
        }
    }

    /// Why a panic has stopped it, while it was opened or later.
    fn halted(&self) -> Option<String> {
        match self {
            Self::Open(partition) => partition.group().halted(),
            Self::Halted { reason, .. } => Some(reason.clone()),
            Self::Failed { .. } | Self::OverLimit { .. } | Self::Seeding { .. } => None,
        }
    }

    /// The partition, unless it is closed or halted.
    fn running(&self) -> Option<&Partition> {
        match self {
            Self::Open(partition) if partition.group().halted().is_none() => Some(partition),
            _ => None,
        }
    }
}

/// The replicas on this node, by group.
pub struct Replicas {
    node: NodeId,
    host: Host,
    store: Store,
    metrics: Arc<PartitionMetrics>,
    capacity: Arc<Capacity>,
    local: RwLock<HashMap<GroupId, LocalReplicaState>>,
    /// Held while replicas are closed and opened, when `local` can lack one that is being replaced.
    reconciling: tokio::sync::Mutex<()>,
    /// The metadata whose settings the open replicas have.
    pub configured: Follower,
    /// Watermark: every replica assigned here with a lower id has had a log. `None` if its file was corrupt.
    placed: Mutex<Option<ReplicaId>>,
    /// Whether the data directory may have a log that `local` lacks. Listing it is too slow for every change.
    may_have_stray_logs: AtomicBool,
}

/// A replica that the metadata places on this node, with the settings needed to open it.
struct AssignedReplica {
    spec: GroupSpec,
    partition_spec: PartitionSpec,
    partition: PartitionId,
}

impl Replicas {
    /// Creates an empty replica set.
    pub fn new(
        node: NodeId,
        host: Host,
        store: Store,
        metrics: Arc<PartitionMetrics>,
        capacity: Arc<Capacity>,
    ) -> Self {
        let placed = store
            .placed()
            .inspect_err(
                |error| tracing::warn!(%error, "cannot read the placement watermark; missing logs are treated as lost"),
            )
            .ok();
        Self {
            node,
            host,
            store,
            metrics,
            capacity,
            configured: Follower::default(),
            local: RwLock::new(Default::default()),
            reconciling: tokio::sync::Mutex::default(),
            placed: Mutex::new(placed),
            may_have_stray_logs: AtomicBool::new(true),
        }
    }

    /// The local replicas that are quarantined.
    pub fn quarantined(&self) -> Vec<LostReplica> {
        let local = self.local.read();
        // An open replica may have been quarantined since it was opened.
        let untrusted: HashSet<GroupId> = self.host.quarantined().into_iter().map(|(group, _)| group).collect();
        let lost = local.iter().filter(|(group, local)| match local {
            LocalReplicaState::Failed { quarantined, .. } => *quarantined,
            LocalReplicaState::Open(_) => untrusted.contains(group),
            LocalReplicaState::Halted { .. }
            | LocalReplicaState::OverLimit { .. }
            | LocalReplicaState::Seeding { .. } => false,
        });
        lost.map(|(group, local)| LostReplica { group: group.0, replica: local.replica().0 }).collect()
    }

    /// Replicas here that a panic has stopped, each with the reason.
    pub(crate) fn halted(&self) -> BTreeMap<GroupId, String> {
        let local = self.local.read();
        local.iter().filter_map(|(group, local)| Some((*group, local.halted()?))).collect()
    }

    /// Whether some replica here is closed or halted.
    pub(crate) fn has_idle(&self) -> bool {
        self.local.read().values().any(|local| local.running().is_none())
    }

    /// Whether a disk failure has stopped some replica here.
    pub(crate) fn has_stopped(&self) -> bool {
        let local = self.local.read();
        let mut groups = local.values().filter_map(LocalReplicaState::running).map(Partition::group);
        groups.any(|group| group.stopped().is_some())
    }

    /// Whether the limits of the process keep some replica closed.
    pub(crate) fn is_over_limit(&self) -> bool {
        let local = self.local.read();
        local.values().any(|local| matches!(local, LocalReplicaState::OverLimit { .. }))
    }

    /// The replica of `group` here, if it is open and not halted.
    pub fn get(&self, group: GroupId) -> Option<Partition> {
        self.local.read().get(&group)?.running().cloned()
    }

    /// All that are open and not halted.
    pub fn open(&self) -> Vec<Partition> {
        let local = self.local.read();
        let mut open: Vec<_> = local.values().filter_map(LocalReplicaState::running).cloned().collect();
        open.sort_by_cached_key(|partition| partition.group_id().0);
        open
    }

    /// Stops leasing jobs on this node. Returns once in-flight jobs have been delivered or returned to their queues.
    pub async fn stop_leasing(&self) {
        let open = self.open();
        let _ = timeout(WITHHOLD_TIMEOUT, join_all(open.iter().map(Partition::stop_leasing))).await;
    }

    /// The groups whose replica here is closed or has stopped.
    pub(crate) fn stopped(&self) -> impl Iterator<Item = u64> + use<> {
        let local = self.local.read();
        let works = |local: &LocalReplicaState| local.running().is_some_and(|it| it.group().stopped().is_none());
        let stopped = Vec::from_iter(local.iter().filter(|(_, local)| !works(local)).map(|(group, _)| group.0));
        stopped.into_iter().chain(self.host.quarantined().into_iter().map(|(group, _)| group.0))
    }

    /// How many reads of the local logs have failed.
    pub(crate) fn read_failure_count(&self) -> u64 {
        self.metrics.read_failure_count.load(Relaxed)
    }

    /// One line for each replica here that has damaged entries, and one for each that had some since its start.
    pub(crate) fn damage(&self) -> (Vec<String>, Vec<String>) {
        let name = |group: GroupId| match self.get(group) {
            Some(partition) => format!("{}/{}", partition.topic().name, partition.partition()),
            None => format!("group {group}"),
        };
        let line = |damage: DamageSummary| {
            let name = name(damage.group);
            let Some(first) = damage.damaged.first() else {
                let count = damage.repaired_count;
                return (count > 0).then(|| format!("{name}: {count} damaged ranges were repaired from other nodes"));
            };
            let tried = damage.failed_count;
            let describe = |problem: String| format!("; {tried} repair attempts failed: {problem}");
            let problem = damage.problem.map(describe).unwrap_or_default();
            let count = damage.damaged.len();
            let from = first.first_offset;
            let to = first.next_offset;
            let place = &first.location;
            Some(format!("{name}: {count} damaged ranges, the first at offsets {from} to {to} in {place}{problem}"))
        };
        let (repaired, damaged) = self.host.damage_summary().into_iter().partition(|it| it.damaged.is_empty());
        let lines = |summaries: Vec<DamageSummary>| summaries.into_iter().filter_map(line).collect();
        (lines(damaged), lines(repaired))
    }

    /// One line for each replica here that does not work, except those that are halted or over the limit.
    pub(crate) fn problems(&self) -> Vec<String> {
        [self.problems_except(&[]), self.seed_problems()].concat()
    }

    /// As [`Self::problems`], without the replicas of `groups` and those that wait for a seed.
    pub(crate) fn problems_except(&self, groups: &[GroupId]) -> Vec<String> {
        let local = self.local.read();
        let untrusted: HashMap<GroupId, String> = self.host.quarantined().into_iter().collect();
        let mut problems: Vec<_> = local
            .iter()
            .filter(|(group, _)| !groups.contains(group))
            .filter_map(|(group, local)| match local {
                LocalReplicaState::Failed { reason, .. } => Some(reason.clone()),
                local => {
                    let partition = local.running()?;
                    let reason = untrusted.get(group).cloned().or_else(|| partition.group().stopped());
                    reason.map(|reason| has_stopped(partition, &reason))
                }
            })
            .collect();
        problems.sort();
        problems
    }

    /// One line about the first replica here whose log is closed for writing.
    pub fn closed(&self) -> Option<String> {
        self.open().iter().find_map(|partition| Some(has_stopped(partition, &partition.group().closed()?)))
    }

    /// Whether every replica that `state` places here is open or halted.
    pub(crate) fn complete(&self, state: &MetadataState) -> bool {
        self.all_placed(state, |local| {
            matches!(local, Some(LocalReplicaState::Open(_) | LocalReplicaState::Halted { .. }))
        })
    }

    /// Whether every replica that `state` assigns here is open, seeding or known to have lost its log. A lost
    /// replica is never re-created under the same id, regardless of the `placed` watermark.
    pub(crate) fn settled(&self, state: &MetadataState) -> bool {
        self.all_placed(state, |local| match local {
            Some(LocalReplicaState::Open(_) | LocalReplicaState::Halted { .. } | LocalReplicaState::Seeding { .. }) => {
                true
            }
            Some(LocalReplicaState::Failed { quarantined, .. }) => *quarantined,
            Some(LocalReplicaState::OverLimit { .. }) | None => false,
        })
    }

    fn all_placed(&self, state: &MetadataState, predicate: impl Fn(Option<&LocalReplicaState>) -> bool) -> bool {
        let local = self.local.read();
        let mut placements = state.topics().flat_map(|topic| &topic.partitions);
        placements.all(|at| replica_on(at, self.node.0).is_none() || predicate(local.get(&GroupId(at.group))))
    }

    fn wanted(&self, state: &MetadataState) -> HashMap<GroupId, AssignedReplica> {
        let mut wanted = HashMap::new();
        let archive_id = state.archive().filter(|archive| archive.claimed).map_or(0, |archive| archive.id);
        let edges = edges_by_topic(state);
        let replays = replays_by_topic(state);
        let no_replays = Arc::new(Replays { next_number: state.next_replay(), ..Default::default() });
        let no_edges = Arc::new(Edges { next_id: state.next_edge(), edges: Vec::new() });
        for topic in state.topics() {
            for (index, placement) in topic.partitions.iter().enumerate() {
                let Some(replica) = replica_on(placement, self.node.0) else { continue };
                let group = GroupId(placement.group);
                // A replica added later never bootstraps the Raft group.
                let is_first = !placement.changed && placement.replicas.iter().any(|at| at.replica == replica);
                let initial = placement.replicas.iter().filter(|_| is_first);
                let has_seed = placement.seed.iter().flat_map(|seed| &seed.voters).any(|at| at.replica == replica);
                let spec = GroupSpec {
                    group,
                    replica: ReplicaId(replica),
                    initial: initial.map(|at| (ReplicaId(at.replica), NodeId(at.node))).collect(),
                    nodes: placement.replicas.iter().map(|at| NodeId(at.node)).collect(),
                    may_create: false,
                    seed: if has_seed { Seeding::Required } else { Seeding::None },
                    first: placement.replicas.first().is_some_and(|at| at.node == self.node.0),
                    followers_act: false,
                    owner: topic.config.tenant.clone(),
                };
                let partition = PartitionId(index as u32);
                let partition_spec = PartitionSpec {
                    topic: topic.config.clone(),
                    topic_id: if topic.is_identified { topic.uuid() } else { Bytes::new() },
                    partition_count: topic.partitions.len() as u32,
                    first_partition_count: topic.first_partition_count.max(1),
                    growth: topic.growth,
                    recoveries: placement.recoveries,
                    keeps_unworked: topic.keeps_unworked,
                    strict_retention: topic.strict_retention,
                    is_held_by_restore: state.is_held_by_restore(topic),
                    restored_end: placement.restored_end.filter(|_| placement.restores > 0).unwrap_or(0),
                    format: state.format(),
                    archive_id: if topic.config.name == OPERATOR_TOPIC { 0 } else { archive_id },
                    queue: topic.queue,
                    schedules: if index == 0 { topic.schedules.clone() } else { Arc::default() },
                    edges: edges.get(&topic.id).unwrap_or(&no_edges).clone(),
                    replays: replays.get(&topic.id).unwrap_or(&no_replays).clone(),
                };
                wanted.insert(group, AssignedReplica { spec, partition_spec, partition });
            }
        }
        wanted
    }

    /// Follows the metadata until `stopping`.
    pub async fn run(
        self: Arc<Self>,
        metadata: MetadataGroup,
        services: Arc<dyn Services>,
        mut stopping: watch::Receiver<bool>,
    ) {
        let mut published = metadata.watch();
        let mut download: Option<BoxFuture<'_, Seeds>> = None;
        let mut seeds = Seeds::new();
        loop {
            let is_starting = metadata.is_starting();
            let current = published.borrow_and_update().clone();
            // Until the cluster has seen this node, a lost disk could not be distinguished from a new one.
            let is_seen = |info: &wire::NodeInfo| info.node == self.node.0 && info.seen;
            let caught_up = !is_starting && current.state.nodes().iter().any(is_seen);
            self.reconcile(&current, caught_up, &services, std::mem::take(&mut seeds)).await;
            if caught_up && download.is_none() {
                download = self.download_seeds(&current.state, &services);
            }
            let failed = self.retry_wanted() || self.unforced_survivors(&current.state).next().is_some();
            tokio::select! {
                changed = published.changed() => if changed.is_err() { return },
                () = metadata.caught_up(), if is_starting => {}
                () = sleep(OPEN_RETRY_DELAY), if failed => {}
                Some(downloaded) = OptionFuture::from(download.as_mut()) => {
                    download = None;
                    seeds = downloaded;
                }
                _ = stopping.wait_for(|stopping| *stopping) => return,
            }
        }
    }

    /// Lets the replicas vote once this node has checked its metadata, and has removed those that were replaced while it
    /// was down. Such a replica may have lost acknowledged entries, on a disk that could not record that.
    pub async fn end_abstention(self: Arc<Self>, metadata: MetadataGroup) {
        metadata.checked().await;
        let has_no_replaced_log = || {
            let wanted = self.wanted(&metadata.published().state);
            let mut logs = self.store.logs().into_iter().flatten();
            logs.all(|(group, replica)| wanted.get(&group).is_none_or(|wanted| wanted.spec.replica == replica))
        };
        timeout(REMOVAL_TIMEOUT, self.configured.wait_until(has_no_replaced_log)).await.ok();
        self.host.set_abstaining(false);
    }

    /// Whether the local replica of `group` is quarantined.
    pub(crate) fn is_quarantined(&self, group: GroupId) -> bool {
        let local = self.local.read();
        matches!(local.get(&group), Some(LocalReplicaState::Failed { quarantined: true, .. }))
    }

    fn retry_wanted(&self) -> bool {
        let local = self.local.read();
        local.values().any(|local| matches!(local, LocalReplicaState::Failed { quarantined: false, .. }))
    }

    async fn reconcile(
        &self,
        published: &Arc<Published>,
        caught_up: bool,
        services: &Arc<dyn Services>,
        mut seeds: Seeds,
    ) {
        let _guard = self.reconciling.lock().await;
        let state = &published.state;
        // A leader would raise its log while the cluster may still have to run an older version.
        let mut wanted = if state.may_serve() { self.wanted(state) } else { HashMap::new() };
        let next_replica = ReplicaId(state.next_replica());
        if caught_up {
            self.remove_unwanted(state, &wanted).await;
            self.force_survivors(state).await;
        }
        self.capacity.set_replica_count(wanted.len() as u64);
        {
            let local = self.local.read();
            wanted.retain(|group, wanted| match local.get(group) {
                Some(LocalReplicaState::Open(partition)) => {
                    partition.configure(&wanted.partition_spec);
                    false
                }
                Some(LocalReplicaState::Failed { quarantined, .. }) => !quarantined,
                Some(LocalReplicaState::Halted { .. }) => false,
                Some(LocalReplicaState::Seeding { .. }) => {
                    let Some(seed) = seeds.remove(group) else { return false };
                    wanted.spec.seed = Seeding::Ready(seed);
                    true
                }
                Some(LocalReplicaState::OverLimit { .. }) | None => true,
            });
        }
        self.configured.record(published);
        if caught_up {
            // What was placed before the file was damaged may have had a log.
            let placed = *self.lock_placed().get_or_insert(next_replica);
            wanted.values_mut().for_each(|wanted| wanted.spec.may_create = wanted.spec.replica >= placed);
        } else {
            wanted.retain(|group, wanted| self.store.has_log(*group, wanted.spec.replica).unwrap_or(true));
        }
        // Open in the same order on all nodes: a group can elect a leader once a quorum has opened it.
        let mut wanted: Vec<_> = wanted.into_values().collect();
        wanted.sort_unstable_by_key(|wanted| wanted.spec.group);
        self.hold_back_surplus(&mut wanted);
        stream::iter(wanted)
            .for_each_concurrent(OPEN_COUNT_MAX, |wanted| self.open_one(wanted, caught_up, services.clone()))
            .await;
        if caught_up && *self.lock_placed() < Some(next_replica) && self.settled(state) && !self.is_seeding() {
            match self.store.set_placed(next_replica) {
                Ok(()) => *self.lock_placed() = Some(next_replica),
                Err(error) => tracing::warn!(%error, "cannot persist the placement watermark"),
            }
        }
    }

    /// Takes the newest replicas off `wanted` if opening all would exhaust the process's files or address space.
    fn hold_back_surplus(&self, wanted: &mut Vec<AssignedReplica>) {
        if wanted.is_empty() {
            return;
        }
        let mut local = self.local.write();
        let open_count = local.values().filter(|local| matches!(local, LocalReplicaState::Open(_))).count();
        let fitting_count = self.capacity.open_count_max().saturating_sub(open_count).min(wanted.len());
        for AssignedReplica { spec, .. } in wanted.drain(fitting_count..) {
            local.insert(spec.group, LocalReplicaState::OverLimit { replica: spec.replica });
        }
    }

    fn lock_placed(&self) -> MutexGuard<'_, Option<ReplicaId>> {
        self.placed.lock()
    }

    async fn open_one(&self, wanted: AssignedReplica, caught_up: bool, services: Arc<dyn Services>) {
        let AssignedReplica { spec, partition_spec, partition } = wanted;
        let group = spec.group;
        let replica = spec.replica;
        let name = format!("{}/{partition}", partition_spec.topic.name);
        let may_create = spec.may_create;
        let seeding = LocalReplicaState::Seeding { replica, problem: None };
        if may_create && matches!(spec.seed, Seeding::Required) && !self.store.has_log(group, replica).unwrap_or(true) {
            self.local.write().insert(group, seeding);
            return;
        }
        let opened = Partition::open(&self.host, spec, partition_spec, partition, services, self.metrics.clone());
        let opened = AssertUnwindSafe(opened).catch_unwind().await.unwrap_or_else(|payload| {
            let reason = "panic while opening the replica".to_owned();
            tracing::error!(group = group.0, panic = panic_message(&*payload), "replica stopped: {reason}");
            Err(OpenError::Halted { group, replica, reason })
        });
        let local = match opened {
            Ok(partition) => {
                tracing::debug!(partition = name, group = group.0, "replica open");
                LocalReplicaState::Open(partition)
            }
            // A crash has interrupted the seeding.
            Err(OpenError::Unseeded(_)) if may_create || !caught_up => seeding,
            Err(OpenError::Halted { reason, .. }) => LocalReplicaState::Halted { replica, reason },
            Err(error) => {
                let reason = format!("{name}: {error}");
                let quarantined = matches!(error, OpenError::Quarantined { .. } | OpenError::Unseeded(_));
                tracing::error!(error = reason, quarantined, "replica does not open");
                LocalReplicaState::Failed { replica, reason, quarantined }
            }
        };
        self.local.write().insert(group, local);
    }

    async fn remove_unwanted(&self, state: &MetadataState, wanted: &HashMap<GroupId, AssignedReplica>) {
        let is_placed =
            |group: GroupId, replica| wanted.get(&group).is_some_and(|wanted| wanted.spec.replica == replica);
        let gone: Vec<(GroupId, LocalReplicaState)> = {
            let mut local = self.local.write();
            local
                .extract_if(|group, local| group.0 < state.next_group() && !is_placed(*group, local.replica()))
                .collect()
        };
        if gone.is_empty() && !self.may_have_stray_logs.load(Relaxed) {
            return;
        }
        self.may_have_stray_logs.store(true, Relaxed);
        for (group, local) in gone {
            let replica = local.replica();
            if let LocalReplicaState::Open(partition) = local {
                partition.shutdown().await;
            }
            if let Err(error) = self.host.delete(group, replica).await {
                tracing::warn!(group = group.0, %error, "cannot delete the data of a removed replica");
            }
        }
        let on_disk = match self.store.logs() {
            Ok(logs) => logs,
            Err(error) => {
                tracing::warn!(%error, "cannot list the data directory");
                return;
            }
        };
        let is_stray = |(group, replica): &(GroupId, ReplicaId)| {
            *group != GroupId::METADATA && self.local.read().get(group).is_none_or(|local| local.replica() != *replica)
        };
        self.may_have_stray_logs.store(on_disk.iter().any(is_stray), Relaxed);
        for (group, replica) in on_disk {
            if group == GroupId::METADATA || group.0 >= state.next_group() || is_placed(group, replica) {
                continue;
            }
            if let Err(error) = self.store.delete_log(group, replica) {
                tracing::warn!(group = group.0, %error, "cannot delete the data of a removed replica");
            }
        }
    }

    /// Stops the tasks of all partitions; their groups stop with the host.
    pub async fn shutdown(&self) {
        let mut open = Vec::new();
        for local in self.local.read().values() {
            if let LocalReplicaState::Open(partition) = local {
                open.push(partition.clone());
            }
        }
        open.sort_by_key(Partition::group_id);
        stream::iter(open)
            .for_each_concurrent(OPEN_COUNT_MAX, |partition| async move { partition.shutdown().await })
            .await;
        self.local.write().clear();
    }
}

fn has_stopped(partition: &Partition, reason: &str) -> String {
    format!("{}/{} has stopped: {reason}", partition.topic().name, partition.partition())
}
