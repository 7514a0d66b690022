//! The local part of recovering a partition from its surviving replica.

use std::io;

use arqon_proto::{GroupId, ReplicaId, wire};
use arqon_raft::{OfflineReplica, run_blocking};
use arqon_spine_core::{peer::status::ReplicaLog, state::PartitionMachine};
use arqon_spine_metadata::MetadataState;
use arqon_spine_partition::Partition;

use super::Replicas;

impl Replicas {
    /// What the replica of `group` here has.
    ///
    /// # Errors
    /// That is unknown, because the replica is neither open nor known to be lost.
    pub async fn log_of(&self, group: GroupId) -> Result<ReplicaLog, String> {
        let _guard = self.reconciling.lock().await;
        if self.quarantined().iter().any(|lost| lost.group == group.0) {
            return Ok(ReplicaLog::default());
        }
        // A node that has lost its disk creates no replicas until it has caught up with the metadata.
        if self.store.logs().is_ok_and(|logs| logs.iter().all(|(stored, _)| *stored != group)) {
            return Ok(ReplicaLog::default());
        }
        let partition = self.get(group).filter(|partition| partition.group().stopped().is_none());
        let partition = partition.ok_or("its replica is not running")?;
        let log = partition.group().log();
        let voters = partition.group().voters();
        let sets = partition.group().voter_nodes();
        Ok(ReplicaLog {
            replica: log.replica().0,
            last: log.last().map(|last| wire::LogId { term: last.term.0, index: last.index.0 }),
            log_start: partition.status().log_start,
            log_end: log.next_offset().0,
            voters: voters.keys().map(|replica| replica.0).collect(),
            is_in_every_quorum: voters.contains_key(&log.replica())
                && sets.iter().all(|nodes| nodes.len() <= 2 && nodes.contains(&self.node)),
            is_joint: sets.len() > 1,
            damaged_from: log.damaged().iter().map(|damage| damage.first_offset.0).min(),
        })
    }

    /// The survivors here that still wait for the votes of lost replicas. Those ids never return, so none is forced twice.
    pub(super) fn unforced_survivors(&self, state: &MetadataState) -> impl Iterator<Item = Partition> {
        state.topics().flat_map(|topic| &topic.partitions).filter_map(|at| {
            let survivor = at.survivor.as_ref()?;
            let partition = self.get(GroupId(at.group)).filter(|it| it.group().replica().0 == survivor.replica)?;
            let voters = partition.group().voters();
            survivor.lost.iter().any(|lost| voters.contains_key(&ReplicaId(*lost))).then_some(partition)
        })
    }

    /// Closes those survivors, and makes each the only member of its group.
    pub(super) async fn force_survivors(&self, state: &MetadataState) {
        for partition in Vec::from_iter(self.unforced_survivors(state)) {
            let group = partition.group_id();
            self.local.write().remove(&group);
            match self.force(partition).await {
                Ok(()) => tracing::warn!(group = group.0, "a partition continues from the replica on this node alone"),
                Err(error) => tracing::error!(group = group.0, %error, "cannot recover a partition; will retry"),
            }
        }
    }

    async fn force(&self, partition: Partition) -> io::Result<()> {
        let log = partition.group().log().clone();
        partition.shutdown().await;
        self.host.close(log.group()).await;
        let read = move || OfflineReplica::of(log, Box::new(PartitionMachine::default()));
        let replica = run_blocking(self.store.has_threads(), read).await?.map_err(io::Error::other)?;
        replica.become_only_member(self.node, Vec::new()).await
    }
}
