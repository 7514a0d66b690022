//! Keeps key order for a group that starts after a queue has spread its keys (ADR 50).
//!
//! Such a group gets the retained jobs from before the change, and a key's later jobs may be in another partition.
//! Ordered jobs therefore wait until the group has settled the jobs from before the change in the lower partitions.
//!
//! Higher partitions are left out, so that the waits form no cycle: a withheld job holds its key and uses rate limits, which
//! can block the earlier jobs of its own partition. A spread multiplies the count, so no key moves to a lower partition.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use arqon_proto::{
    DecodeError, Feature,
    provenance::{JobLink, PARENT_HEADER},
    records, wire,
};
use arqon_spine_core::{
    error::{Error, ErrorKind, error},
    state::layouts::{earlier_partition_count, mark_above, partition_count_at},
};
use tokio::time::timeout;

use super::withholding::Unsent;

/// The longest delay of a withheld job, and so the longest wait after the earlier jobs have ended.
const DELAY_MS_MAX: u64 = 4_000;

/// By group: the id of its queue, and the highest partition count whose earlier jobs it is known to have settled.
#[derive(Default)]
pub(crate) struct SpreadGate(Mutex<BTreeMap<String, (u64, u32)>>);

impl SpreadGate {
    /// Removes from a grant the ordered jobs that could overtake a job of their key in another partition.
    ///
    /// # Errors
    /// None of the grant may be delivered.
    pub(crate) async fn filter(self: &Arc<Self>, unsent: &mut Unsent<'_>) -> Result<(), Error> {
        let counts = self.unconfirmed_jobs(unsent)?;
        let Some(&count_max) = counts.values().max() else { return Ok(()) };
        // The look-up outlives this request, because an unreachable node can delay it beyond a short lease.
        let lookup = tokio::spawn(self.clone().look_up(unsent, count_max));
        let _ = timeout(Duration::from_millis(u64::from(unsent.lease_ms() / 3)), lookup).await;
        let reached_count = self.reached_count(unsent);
        unsent.withhold(|offset| counts.get(&offset).is_some_and(|count| *count > reached_count), DELAY_MS_MAX).await
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, (u64, u32)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The highest partition count whose jobs the group may start.
    fn reached_count(&self, unsent: &Unsent<'_>) -> u32 {
        let known = self.lock().get(&unsent.granted.group).copied();
        let count = known.filter(|(queue_id, _)| *queue_id == unsent.granted.queue_id).map_or(0, |(_, count)| count);
        count.max(unsent.replica.settings().first_partition_count)
    }

    /// The ordered jobs that were written with a higher partition count than the group has reached, each with that count.
    fn unconfirmed_jobs(&self, unsent: &Unsent<'_>) -> Result<BTreeMap<u64, u32>, Error> {
        let reached_count = self.reached_count(unsent);
        let mut counts = BTreeMap::new();
        {
            let state = &unsent.replica.machine.lock().state;
            if state.format() >= Feature::QueueGrowth.format() {
                let all = unsent.granted.in_order.iter().map(|job| (*job, partition_count_at(state.layouts(), *job)));
                counts.extend(all.filter(|(_, count)| *count > reached_count));
            }
        }
        if counts.is_empty() {
            return Ok(counts);
        }
        // An earlier job may be waiting for its own child.
        for batch in unsent.batches.iter() {
            let read = records::<DecodeError>(batch, |index, job| {
                let parent = job.header(PARENT_HEADER).and_then(JobLink::parse);
                if parent.is_some_and(|parent| parent.topic == unsent.replica.topic.name) {
                    counts.remove(&(batch.header.base_offset.0 + u64::from(index)));
                }
                Ok(())
            });
            read.map_err(|cause| error(ErrorKind::Internal, cause))?;
        }
        Ok(counts)
    }

    /// Asks the leaders how far the group is, and records the highest count up to `count_max` that it has reached.
    fn look_up(self: Arc<Self>, unsent: &Unsent<'_>, count_max: u32) -> impl Future<Output = ()> + use<> {
        let replica = unsent.replica;
        let leaders = replica.services.leader_statuses(&replica.topic.tenant, &replica.topic.name);
        let progress = Progress {
            group: unsent.granted.group.clone(),
            partition: replica.partition.0,
            first_count: replica.settings().first_partition_count,
        };
        let queue_id = unsent.granted.queue_id;
        let mut counts = Vec::new();
        {
            let mut known = self.lock();
            let state = &replica.machine.lock().state;
            known.retain(|group, (id, _)| state.queue(group).is_some_and(|queue| queue.id() == *id));
            counts.extend(state.layouts().iter().map(|it| it.partition_count).filter(|count| *count <= count_max));
        }
        async move {
            let leaders = leaders.await;
            let Some(count) = counts.into_iter().rfind(|count| progress.has_reached(&leaders, *count)) else { return };
            let mut known = self.lock();
            let entry = known.entry(progress.group).or_default();
            // A later queue of the group has a higher id.
            *entry = (*entry).max((queue_id, count));
        }
    }
}

/// A group, as seen from one partition of its queue.
struct Progress {
    group: String,
    partition: u32,
    first_count: u32,
}

impl Progress {
    /// Whether the group has settled the jobs that the lower partitions got before the change to `count` partitions.
    fn has_reached(&self, leaders: &[wire::PartitionStatus], count: u32) -> bool {
        let is_done = |leader: &wire::PartitionStatus| {
            let floor = leader.queues.iter().find(|queue| queue.group == self.group).map_or(0, |queue| queue.floor);
            let fenced_end = (leader.partition_count_min >= count).then_some(leader.log_end);
            mark_above(&leader.layouts, count - 1)
                .or(fenced_end)
                .is_some_and(|mark| floor.max(leader.log_start) >= mark)
        };
        let earlier_count = earlier_partition_count(leaders, self.first_count, count);
        let mut lower = 0..earlier_count.min(self.partition);
        lower.all(|other| leaders.iter().any(|leader| leader.partition == other && is_done(leader)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The leader of a partition that changed from 2 to 3 partitions at offset 10.
    fn leader(partition: u32, group: &str, floor: u64) -> wire::PartitionStatus {
        let layouts = [(2, 0), (3, 10)].map(|(partition_count, offset)| wire::Layout { partition_count, offset });
        let queues = vec![wire::QueueStatus { group: group.into(), floor, ..Default::default() }];
        wire::PartitionStatus { partition, layouts: layouts.to_vec(), queues, log_end: 20, ..Default::default() }
    }

    fn has_reached(partition: u32, leaders: &[wire::PartitionStatus]) -> bool {
        Progress { group: "late".into(), partition, first_count: 2 }.has_reached(leaders, 3)
    }

    #[test]
    fn a_group_needs_evidence_from_every_lower_earlier_partition() {
        assert!(has_reached(2, &[leader(0, "late", 10), leader(1, "late", 10)]));
        assert!(!has_reached(2, &[leader(0, "late", 10), leader(1, "late", 9)]));
        assert!(!has_reached(2, &[leader(0, "late", 10), leader(1, "other", 20)]), "it has not started there");
        assert!(!has_reached(2, &[leader(0, "late", 10)]), "partition 1 is silent");
    }

    #[test]
    fn two_partitions_never_wait_for_each_other() {
        let leaders = [leader(0, "late", 0), leader(1, "late", 0)];
        assert_eq!([has_reached(0, &leaders), has_reached(1, &leaders)], [true, false]);
    }

    #[test]
    fn trimmed_jobs_hold_nothing_back() {
        assert!(has_reached(1, &[wire::PartitionStatus { log_start: 10, ..leader(0, "other", 20) }]));
    }

    #[test]
    fn a_partition_without_a_mark_needs_a_fence_and_no_open_job() {
        let unmarked = |floor, partition_count_min| {
            let mut leader = wire::PartitionStatus { partition_count_min, ..leader(0, "late", floor) };
            leader.layouts.truncate(1);
            has_reached(1, &[leader])
        };
        assert_eq!([unmarked(20, 3), unmarked(19, 3), unmarked(20, 2)], [true, false, false]);
    }
}
