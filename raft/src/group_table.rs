//! The group table: the replicas that are running or quarantined on this node.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
};

use antidote::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use arqon_proto::{GroupId, NodeId, ReplicaId, wire};

use crate::group::Group;

pub(crate) enum Replica {
    Running(Group),
    Quarantined { replica: ReplicaId, reason: String },
}

/// The local replica of each group. A replica that is still opening is not listed.
pub(crate) struct GroupTable {
    node: NodeId,
    groups: RwLock<HashMap<GroupId, Replica>>,
    is_changed: AtomicBool,
}

impl GroupTable {
    pub(crate) fn new(node: NodeId) -> Self {
        Self { node, groups: RwLock::new(Default::default()), is_changed: AtomicBool::default() }
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, HashMap<GroupId, Replica>> {
        self.groups.read()
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, HashMap<GroupId, Replica>> {
        let groups = self.groups.write();
        self.is_changed.store(true, SeqCst);
        groups
    }

    /// Whether the table may have changed since the last call. Only the heartbeat task calls it.
    pub(crate) fn take_changed(&self) -> bool {
        self.is_changed.swap(false, SeqCst)
    }

    /// A local replica, or the error to return to the peer.
    pub(crate) fn get(&self, group: GroupId, replica: u64) -> Result<Group, wire::PeerError> {
        use wire::peer_error::Code;
        let error = |code: Code, message: String| wire::PeerError { code: code.into(), message };
        let groups = self.read();
        match groups.get(&group) {
            Some(Replica::Running(running)) if running.replica().0 == replica => Ok(running.clone()),
            Some(Replica::Quarantined { replica: id, reason }) if id.0 == replica => {
                Err(error(Code::Quarantined, reason.clone()))
            }
            _ => {
                Err(error(Code::NoReplica, format!("replica {replica} of group {group} is not on node {}", self.node)))
            }
        }
    }

    /// The replicas that are not quarantined.
    pub(crate) fn running(&self) -> Vec<Group> {
        let groups = self.read();
        groups
            .values()
            .filter_map(|replica| match replica {
                Replica::Running(group) => Some(group.clone()),
                Replica::Quarantined { .. } => None,
            })
            .collect()
    }

    /// The quarantined replicas and the reasons, sorted by group.
    pub(crate) fn quarantined(&self) -> Vec<(GroupId, String)> {
        let groups = self.read();
        let mut out: Vec<_> = groups
            .iter()
            .filter_map(|(group, replica)| match replica {
                Replica::Quarantined { reason, .. } => Some((*group, reason.clone())),
                Replica::Running(_) => None,
            })
            .collect();
        out.sort();
        out
    }
}
