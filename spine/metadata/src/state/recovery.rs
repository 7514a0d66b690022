//! Recovery of one partition from its surviving replica.

use arqon_proto::{Feature, wire};
use arqon_spine_core::error::{Error, ErrorKind, error, invalid};

use super::MetadataState;

/// Every replica that a placement names, including those of an unfinished move.
pub fn all_replicas(placement: &wire::PartitionPlacement) -> impl Iterator<Item = &wire::ReplicaNode> {
    placement.replicas.iter().chain(&placement.target).chain(&placement.extra)
}

impl MetadataState {
    /// Reduces the partition to its survivor, whose node then forces that membership. The other replicas are added again
    /// as for any partition that has too few.
    pub(super) fn recover_partition(&mut self, command: wire::RecoverPartitionCommand) -> Result<(), Error> {
        self.require_feature(Feature::PartitionRecovery)?;
        let kept = command.kept.ok_or_else(|| invalid("kept", "the surviving replica is missing"))?;
        let placement = self.placement(kept.group)?;
        let is_unchanged = all_replicas(placement).map(|at| at.replica).eq(command.replicas.iter().copied());
        let survivor = all_replicas(placement).find(|at| at.replica == kept.replica).filter(|_| is_unchanged).cloned();
        let Some(survivor) = survivor else {
            return Err(error(ErrorKind::AlreadyExists, "the partition's replicas have changed in the meantime"));
        };
        placement.replicas = vec![survivor];
        placement.target.clear();
        placement.extra.clear();
        placement.changed = true;
        placement.pinned = false;
        placement.survivor = Some(wire::Survivor { replica: kept.replica, lost: command.lost_voters });
        if !command.is_complete {
            // Offsets that the lost quorum assigned may be reused.
            placement.recoveries += 1;
            placement.restores = 0;
            let recovery =
                wire::UnsafeRecoveryCommand { lost: Vec::new(), time_ms: command.time_ms, groups: vec![kept] };
            self.unsafe_recoveries.push(recovery);
        }
        Ok(())
    }
}
