//! Unsafe recovery: continues with the surviving data after a majority of nodes is permanently lost. It runs offline,
//! on a stopped node. The *keeper* is the survivor whose metadata is kept.
//!
//! ```text
//!   metadata group                        the keeper becomes its only member
//!   partition that still has a quorum     nothing: its leader replaces the lost replicas later
//!   partition that lost its quorum        one survivor becomes its only member
//!   partition with no replica left        re-created empty on the keeper
//! ```
//!
//! The recovery is recorded as a command in the keeper's metadata log and state. All survivors choose the same node to
//! continue each partition: the keeper if it has a replica, or else the survivor with the lowest id. The other
//! survivors' replicas are dropped and re-created when the nodes restart.

use std::{collections::BTreeSet, io, path::PathBuf};

use arqon_proto::{Batch, BatchKind, GroupId, NodeId, Offset, ReplicaId, wire};
use arqon_raft::OfflineReplica;
use arqon_spine_core::{clock, config::Config, state::PartitionMachine};
use arqon_spine_metadata::{MetadataReader, MetadataState, replica_on, wanted_replicas};
use arqon_storage::{Identity, OpenError, Options, Store};
use futures_util::future::BoxFuture;
use prost::Message;
use wire::metadata_command::Command;

/// Whether most voters of a group are on lost nodes.
fn is_lost(replica: &OfflineReplica, lost: &BTreeSet<u64>) -> bool {
    let left = replica.voters().values().filter(|node| !lost.contains(&node.0)).count();
    left <= replica.voters().len() / 2
}

/// Why a recovery failed, in one line.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    /// An argument is invalid.
    #[error("{flag}: {problem}")]
    Argument {
        /// The command-line flag.
        flag: &'static str,
        /// What is wrong with it.
        problem: String,
    },
    /// The data directory cannot be opened, for example because a node is running on it.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// A disk error. Groups recovered so far remain recovered; run the recovery again.
    #[error("{}: {source}", path.display())]
    Io {
        /// The data directory.
        path: PathBuf,
        /// The failure.
        source: io::Error,
    },
}

/// The recovery plan for one partition that has lost its quorum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostPartition {
    /// Its tenant.
    pub tenant: String,
    /// Its topic.
    pub topic: String,
    /// The partition index.
    pub partition: u32,
    /// Its Raft group.
    pub group: GroupId,
    /// The node that continues the partition.
    pub keeper: NodeId,
    /// Its replica there, if the keeper is this node.
    pub replica: Option<ReplicaId>,
    /// What its replica here has, if the keeper is this node.
    pub kept: Option<Kept>,
    /// No replica is left: all its events are lost.
    pub is_empty: bool,
}

/// The offsets that a survivor has of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kept {
    /// First offset.
    pub start: Offset,
    /// Every record below is known to be committed; those from here to the end are kept, acknowledged or not.
    pub certain: Offset,
    /// Offset after the last record: what was acknowledged at or beyond it is lost.
    pub end: Offset,
    /// Offset after the last record in the log here. It is beyond `end` where a damaged record ends what can be kept.
    pub log_end: Offset,
}

/// A recovery that is planned but not yet executed. It keeps the data directory locked.
pub struct UnsafeRecovery {
    path: PathBuf,
    store: Store,
    node: NodeId,
    keeper: NodeId,
    lost: BTreeSet<u64>,
    metadata: OfflineReplica,
    partitions: Vec<LostPartition>,
    local: Vec<(LostPartition, OfflineReplica)>,
}

impl UnsafeRecovery {
    /// Plans the recovery of the node in `config` after the permanent loss of the nodes `lost`. `keeper` is the
    /// survivor whose metadata is kept. It defaults to this node and must be the same on all survivors.
    ///
    /// # Errors
    /// [`RecoverError`]; nothing was changed.
    pub fn plan(config: &Config, lost: BTreeSet<u64>, keeper: Option<u64>) -> Result<Self, RecoverError> {
        let argument_error = |flag, problem: String| RecoverError::Argument { flag, problem };
        let node = config.node_id();
        let path = config.data.clone();
        let keeper = NodeId(keeper.unwrap_or(node.0));
        let identity = Identity { cluster: config.cluster.clone(), node };
        let store = Store::open(&config.data, identity, Options::default())?;
        let logs = store.logs().map_err(|source| RecoverError::Io { path: path.clone(), source })?;
        let replica = logs.iter().rfind(|(group, _)| *group == GroupId::METADATA).map(|(_, replica)| *replica);
        let Some(replica) = replica else {
            return Err(argument_error("--config", "the data directory has no metadata".to_owned()));
        };
        let (reader, state) = MetadataReader::new();
        let metadata = OfflineReplica::open(&store, GroupId::METADATA, replica, Box::new(reader))?;
        // Without the entries after the damage, topics would be missing, and so would their logs.
        if let Some(damage) = metadata.damage() {
            let problem = format!(
                "the metadata is damaged ({}: {}); recover from another survivor, or restore the data directory \
                 from a backup",
                damage.location, damage.reason
            );
            return Err(argument_error("--config", problem));
        }
        let state = state.borrow().clone();
        let known: BTreeSet<u64> = state.nodes().iter().map(|info| info.node).collect();
        if let Some(unknown) = lost.iter().find(|node| !known.contains(node)) {
            return Err(argument_error(
                "--lost",
                format!("node {unknown} is not in the cluster, whose nodes are {known:?}"),
            ));
        }
        if lost.contains(&node.0) {
            return Err(argument_error("--lost", format!("node {node} is this node and cannot be listed as lost")));
        }
        if lost.contains(&keeper.0) || !known.contains(&keeper.0) {
            return Err(argument_error("--keep", format!("node {keeper} is not a survivor")));
        }
        if !is_lost(&metadata, &lost) {
            let problem = "a quorum has survived; start the remaining nodes, and replace the lost ones with `arqon cluster \
             decommission`; for a partition without a quorum, use `arqon cluster recover-partition`";
            return Err(argument_error("--lost", problem.to_owned()));
        }
        let mut recovery =
            Self { path, store, node, keeper, lost, metadata, partitions: Vec::new(), local: Vec::new() };
        recovery.plan_partitions(&state)?;
        Ok(recovery)
    }

    fn plan_partitions(&mut self, state: &MetadataState) -> Result<(), RecoverError> {
        for topic in state.topics() {
            for (index, placement) in topic.partitions.iter().enumerate() {
                let survives = |at: &&wire::ReplicaNode| !self.lost.contains(&at.node);
                let is_majority = |list: &[wire::ReplicaNode]| list.iter().filter(survives).count() > list.len() / 2;
                let local = self.open_local(placement)?;
                // The local log is authoritative for the voters; without one, fall back to the metadata.
                let has_quorum = match &local {
                    Some(replica) => !is_lost(replica, &self.lost),
                    None => is_majority(&placement.replicas) && is_majority(wanted_replicas(placement)),
                };
                if has_quorum {
                    continue;
                }
                let known = placement.replicas.iter().chain(&placement.target).chain(&placement.extra);
                let mut left: BTreeSet<u64> = known.filter(survives).map(|at| at.node).collect();
                if local.is_none() {
                    left.remove(&self.node.0);
                }
                let keeper = if left.contains(&self.keeper.0) { Some(self.keeper.0) } else { left.first().copied() };
                let mut lost = LostPartition {
                    tenant: topic.config.tenant.clone(),
                    topic: topic.config.name.clone(),
                    partition: index as u32,
                    group: GroupId(placement.group),
                    keeper: NodeId(keeper.unwrap_or(self.keeper.0)),
                    replica: None,
                    kept: None,
                    is_empty: keeper.is_none(),
                };
                if keeper == Some(self.node.0)
                    && let Some(replica) = local
                {
                    let others: Vec<u64> = left.into_iter().filter(|node| *node != self.node.0).collect();
                    if let (Some(damage), [other, ..]) = (replica.damage(), others.as_slice()) {
                        let problem = format!(
                            "{}/{index} is damaged on this node from offset {}, and node {other} has another \
                             replica; start all surviving nodes to repair it and try again, or keep that node",
                            topic.config.name, damage.first_offset
                        );
                        return Err(RecoverError::Argument { flag: "--keep", problem });
                    }
                    lost.replica = Some(replica.replica());
                    let (start, end) = replica.offsets();
                    let certain = replica.committed_offset().map_err(|source| self.failed(source))?;
                    lost.kept = Some(Kept { start, certain, end, log_end: replica.log_end() });
                    self.local.push((lost.clone(), replica));
                }
                self.partitions.push(lost);
            }
        }
        Ok(())
    }

    /// Opens the local replica of a partition; `None` if its log is missing or quarantined.
    fn open_local(&self, placement: &wire::PartitionPlacement) -> Result<Option<OfflineReplica>, RecoverError> {
        let group = GroupId(placement.group);
        let Some(replica) = replica_on(placement, self.node.0).map(ReplicaId) else { return Ok(None) };
        if !self.store.has_log(group, replica).map_err(|source| self.failed(source))? {
            return Ok(None);
        }
        match OfflineReplica::open(&self.store, group, replica, Box::new(PartitionMachine::default())) {
            Ok(replica) if replica.voters().is_empty() => Ok(None),
            Ok(replica) => Ok(Some(replica)),
            Err(OpenError::Quarantined { reason, .. }) => {
                tracing::warn!(group = group.0, reason, "ignoring a quarantined replica");
                Ok(None)
            }
            Err(error) => Err(error.into()),
        }
    }

    fn failed(&self, source: io::Error) -> RecoverError {
        RecoverError::Io { path: self.path.clone(), source }
    }

    /// The partitions that have lost their quorum.
    #[must_use]
    pub fn partitions(&self) -> &[LostPartition] {
        &self.partitions
    }

    /// Whether this node's metadata is the one kept. Other survivors copy it when they start.
    #[must_use]
    pub fn is_keeper(&self) -> bool {
        self.keeper == self.node
    }

    /// Executes the recovery.
    ///
    /// # Errors
    /// A disk error; the recovery can be run again.
    pub fn execute(self) -> BoxFuture<'static, Result<(), RecoverError>> {
        Box::pin(async move {
            let path = self.path.clone();
            let failed = |source| RecoverError::Io { path: path.clone(), source };
            for (_, replica) in &self.local {
                replica.become_only_member(self.node, Vec::new()).await.map_err(failed)?;
            }
            if self.is_keeper() {
                let group = |lost: &LostPartition| wire::UnsafeGroup {
                    group: lost.group.0,
                    kept_offset: lost.kept.map_or(0, |kept| kept.end.0),
                    empty: lost.is_empty,
                    node: lost.keeper.0,
                    replica: lost.replica.map_or(0, |replica| replica.0),
                };
                let command = wire::UnsafeRecoveryCommand {
                    lost: self.lost.iter().copied().collect(),
                    time_ms: clock::now_ms(),
                    groups: self.partitions.iter().map(group).collect(),
                };
                let command = wire::MetadataCommand { command: Some(Command::UnsafeRecovery(command)) };
                let mut batch = Batch::internal(BatchKind::Control, command.encode_to_vec().into());
                batch.header.time_ms = clock::now_ms();
                self.metadata.become_only_member(self.node, vec![batch]).await.map_err(failed)?;
            } else {
                let replica = self.metadata.replica();
                drop(self.metadata);
                self.store.delete_log(GroupId::METADATA, replica).map_err(failed)?;
            }
            drop(self.local);
            self.store.close().await;
            Ok(())
        })
    }
}
