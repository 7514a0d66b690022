//! Keeps key order in an edge whose source got more partitions. See docs/internals/adr/0050-key-order.md.
//!
//! A key can move between any two partitions. The edge therefore stops at each of this partition's marks until all
//! partitions have committed their cursors up to theirs.

use arqon_proto::wire;
use arqon_spine_core::state::layouts::{mark_above, partition_count_at};

/// How far one edge may read in this partition.
#[derive(Default)]
pub(super) struct Gate {
    /// As `passed_count`, but from the metadata. It falls when the cluster finishes its upgrade.
    pub ungated_count: u32,
    /// Events that were written with up to this many partitions may be processed.
    passed_count: u32,
    /// The offset of the first event that may not.
    limit: u64,
    /// The partition count of the event at the edge's position.
    next_count: u32,
    /// A partition that has not reached `next_count`.
    awaited: Option<u32>,
}

impl Gate {
    /// Lets events through that were written with up to `count` partitions.
    pub(super) fn pass(&mut self, count: u32) {
        self.passed_count = self.passed_count.max(count);
    }

    /// Finds the next mark. `layouts` must cover all events that the edge is about to get.
    pub(super) fn update(&mut self, layouts: &[wire::Layout], position: u64) {
        self.limit = mark_above(layouts, self.passed_count.max(self.ungated_count)).unwrap_or(u64::MAX);
        self.next_count = partition_count_at(layouts, position);
    }

    pub(super) fn is_open_at(&self, offset: u64) -> bool {
        offset < self.limit
    }

    /// Passes the mark if all other partitions have reached theirs. `own` identifies the edge and its current target.
    pub(super) fn observe(&mut self, partition: u32, own: &wire::EdgeProgress, leaders: &[wire::PartitionStatus]) {
        let count = self.next_count;
        if count <= self.passed_count {
            return;
        }
        let has_reached = |other: &wire::EdgeProgress| {
            // A partition that already uses more target partitions waits for this one, so waiting would deadlock.
            let is_ahead = other.target_partition_count > own.target_partition_count;
            other.edge_id == own.edge_id
                && other.resumes >= own.resumes
                && (other.source_partition_count >= count || is_ahead)
        };
        self.awaited = (0..count).filter(|other| *other != partition).find(|other| {
            !leaders.iter().any(|leader| leader.partition == *other && leader.edges.iter().any(has_reached))
        });
        if self.awaited.is_none() {
            self.pass(count);
        }
    }

    /// What the edge waits for, if anything.
    pub(super) fn problem(&self, topic: &str) -> Option<String> {
        let awaited = self.awaited?;
        let count = self.next_count;
        Some(format!(
            "waiting to keep key order, until {topic}/{awaited} is committed up to the change to {count} partitions"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_partition_waits_at_its_mark_for_a_report_from_every_other() {
        let layouts = [(2, 0), (3, 10)].map(|(partition_count, offset)| wire::Layout { partition_count, offset });
        let own = wire::EdgeProgress { edge_id: 7, resumes: 1, ..Default::default() };
        let report = |partition, source_partition_count, resumes| {
            let edges = vec![wire::EdgeProgress { source_partition_count, resumes, ..own.clone() }];
            wire::PartitionStatus { partition, edges, ..Default::default() }
        };
        let mut gate = Gate::default();
        gate.pass(2);
        gate.update(&layouts, 10);
        assert!(gate.is_open_at(9));
        // Partition 1 is silent, behind, has not applied the latest resume, and has reached its mark.
        for (other, is_open) in [(None, false), (Some((2, 1)), false), (Some((3, 0)), false), (Some((3, 1)), true)] {
            let mut leaders = vec![report(2, 3, 1)];
            leaders.extend(other.map(|(count, resumes)| report(1, count, resumes)));
            gate.observe(0, &own, &leaders);
            gate.update(&layouts, 10);
            assert_eq!((gate.is_open_at(10), gate.problem("a").is_none()), (is_open, is_open));
        }
    }
}
