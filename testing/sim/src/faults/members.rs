//! Membership changes under load.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use super::{Faults, Kind, SECOND_NS, Step};
use crate::{cluster::Cluster, invariants::REPLICA_COUNT, trace, workload::members, world::World};

pub(super) const MEMBERS_POLL_NS: std::ops::Range<u64> = SECOND_NS / 10..SECOND_NS / 5;

/// A membership change in progress.
pub(super) struct Change {
    index: usize,
    joins: bool,
    is_done: Arc<AtomicBool>,
}

impl Faults {
    /// Schedules two more membership changes. The first is early, so that three nodes soon become four.
    pub fn plan_member_changes(&mut self, length_ns: u64) {
        self.later(0..length_ns / 10 + 1, Step::Begin(Kind::Members));
        self.later(length_ns / 2..length_ns + 1, Step::Begin(Kind::Members));
    }

    /// Starts adding or removing a node, unless another change is in progress.
    pub(super) fn change_members(&mut self, world: &mut World, cluster: &mut Cluster) {
        if self.change.is_some() {
            return;
        }
        let spares: Vec<usize> = (0..cluster.machines.len()).filter(|index| !cluster.members.contains(index)).collect();
        let may_leave = cluster.members.len() > REPLICA_COUNT;
        let joins = !spares.is_empty() && (!may_leave || self.random.percent(50));
        if !joins && !may_leave {
            return;
        }
        let index = if joins { *self.random.pick(&spares) } else { self.machine(cluster) };
        let is_done = Arc::<AtomicBool>::default();
        let access = cluster.access.clone();
        let random = self.random.fork();
        let flag = is_done.clone();
        trace::event(&format!("node {} will {} the cluster", index + 1, if joins { "join" } else { "leave" }));
        if joins {
            cluster.members.insert(index);
            cluster.machines[index].boot(world);
            let info = cluster.machines[index].info();
            world.spawn(cluster.clients(), async move {
                members::add(access, info, random).await;
                flag.store(true, Relaxed);
            });
        } else {
            let node = u64::from(cluster.machines[index].number);
            world.spawn(cluster.clients(), async move {
                members::remove(access, node, random).await;
                flag.store(true, Relaxed);
            });
        }
        self.change = Some(Change { index, joins, is_done });
        self.later(MEMBERS_POLL_NS, Step::Members);
    }

    /// Finishes a change that the cluster has completed; a removed node is powered off and wiped. Returns true if no
    /// change is in progress afterwards.
    pub fn finish_member_change(&mut self, world: &mut World, cluster: &mut Cluster) -> bool {
        let Some(change) = self.change.take_if(|change| change.is_done.load(Relaxed)) else {
            return self.change.is_none();
        };
        let index = change.index;
        let what = if change.joins { "joined" } else { "left" };
        trace::event(&format!("node {} has {what} the cluster", index + 1));
        if !change.joins {
            cluster.members.remove(&index);
            cluster.machines[index].wipe(world);
            self.pending_crashes[index] = None;
            self.corrupted.remove(&index);
        }
        self.injected.push(Kind::Members);
        true
    }

    /// The node that is joining, if any.
    #[must_use]
    pub fn joining(&self) -> Option<usize> {
        self.change.as_ref().filter(|change| change.joins).map(|change| change.index)
    }

    /// Describes the change in progress.
    #[must_use]
    pub fn change_in_progress(&self) -> Option<String> {
        let change = self.change.as_ref()?;
        Some(format!(
            "node {} {} the cluster",
            change.index + 1,
            if change.joins { "is joining" } else { "is leaving" }
        ))
    }
}
