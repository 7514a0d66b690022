//! Keeps key order for a group that starts after a queue has spread its keys (ADR 50).
//!
//! Such a group gets the retained jobs from before the change, and a key's later jobs may be in another partition. An
//! ordered job therefore waits until the group has settled the jobs that its key has left in the lower partitions. It waits
//! for no others, because one of those may be waiting for it as its parent.
//!
//! Higher partitions are left out, so that the waits form no cycle: a withheld job holds its key and uses rate limits, which
//! can block the earlier jobs of its own partition. A spread multiplies the count, so no key moves to a lower partition.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    sync::Arc,
    time::Duration,
};

use antidote::{Mutex, MutexGuard};
use arqon_proto::{DecodeError, key_hash, records, wire};
use arqon_spine_core::{
    error::{Error, ErrorKind, error},
    state::layouts::{earlier_partition_count, mark_above, partition_count_at},
};
use tokio::time::timeout;

use super::withholding::Unsent;
use crate::Replica;

/// The longest delay of a withheld job, and so the longest wait after the earlier jobs have ended.
const DELAY_MS_MAX: u64 = 4_000;
/// With more moved keys that have unsettled jobs, all ordered jobs wait.
const KEY_COUNT_MAX: usize = 1_000_000;

/// By key hash: the partition and offset of the first job that the group must still settle. Keys only ever leave it, so
/// a stale one is safe to use.
type EarlierJobs = BTreeMap<u64, (u32, u64)>;

/// By group.
#[derive(Default)]
pub(crate) struct SpreadGate(Mutex<BTreeMap<String, Arc<GroupGate>>>);

#[derive(Default)]
struct GroupGate {
    queue_id: u64,
    /// By partition count: what the keys that moved with it have left behind, if that is known.
    earlier: Mutex<BTreeMap<u32, EarlierJobs>>,
    /// Held by the one look-up that may run.
    lookup: Arc<tokio::sync::Mutex<()>>,
}

impl SpreadGate {
    /// Removes from a grant the ordered jobs that could overtake a job of their key in another partition.
    ///
    /// # Errors
    /// None of the grant may be delivered.
    pub(crate) async fn filter(&self, unsent: &mut Unsent<'_>, replica: &Arc<Replica>) -> Result<(), Error> {
        let mut counts = later_jobs(unsent);
        if counts.is_empty() {
            return Ok(());
        }
        let gate = self.gate_of(unsent);
        counts.retain(|_, count| !gate.lock().get(count).is_some_and(EarlierJobs::is_empty));
        if counts.is_empty() {
            return Ok(());
        }
        let keys = keys_of(unsent, &counts)?;
        let must_wait = |offset: u64| {
            let Some(count) = counts.get(&offset) else { return false };
            gate.lock().get(count).zip(keys.get(&offset)).is_none_or(|(earlier, key)| earlier.contains_key(key))
        };
        let wanted = BTreeSet::from_iter(counts.iter().filter(|(job, _)| must_wait(**job)).map(|(_, count)| *count));
        if wanted.is_empty() {
            return Ok(());
        }
        let look_up = async {
            let guard = gate.lookup.clone().lock_owned().await;
            let lookup = gate.clone().look_up(replica.clone(), unsent.granted.group.clone(), wanted);
            // It outlives this request, because an unreachable node or a long backlog can delay it beyond a short lease.
            let _ = tokio::spawn(async move {
                lookup.await;
                drop(guard);
            })
            .await;
        };
        let _ = timeout(Duration::from_millis(u64::from(unsent.lease_ms() / 3)), look_up).await;
        unsent.withhold(must_wait, DELAY_MS_MAX).await
    }

    /// The partition and offset of the job for which `group` last withheld the jobs with this key hash.
    pub(crate) fn earlier_job(&self, group: &str, key: u64) -> Option<(u32, u64)> {
        let gate = self.lock().get(group)?.clone();
        gate.lock().values().rev().find_map(|earlier| earlier.get(&key).copied())
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Arc<GroupGate>>> {
        self.0.lock()
    }

    /// A group that was deleted and created again has a queue with another id, and starts without knowledge.
    fn gate_of(&self, unsent: &Unsent<'_>) -> Arc<GroupGate> {
        let queue_id = unsent.granted.queue_id;
        let mut gates = self.lock();
        if let Some(gate) = gates.get(&unsent.granted.group).filter(|gate| gate.queue_id == queue_id) {
            return gate.clone();
        }
        let state = &unsent.replica.machine.lock().state;
        gates.retain(|group, gate| state.queue(group).is_some_and(|queue| queue.id() == gate.queue_id));
        let gate = Arc::new(GroupGate { queue_id, ..Default::default() });
        gates.entry(unsent.granted.group.clone()).or_insert_with(|| gate.clone());
        gate
    }
}

/// The ordered jobs of a grant that were written after a spread, each with the partition count of that time.
fn later_jobs(unsent: &Unsent<'_>) -> BTreeMap<u64, u32> {
    let first_count = unsent.replica.settings().first_partition_count;
    let state = &unsent.replica.machine.lock().state;
    let all = unsent.granted.in_order.iter().map(|job| (*job, partition_count_at(state.layouts(), *job)));
    all.filter(|(_, count)| *count > first_count).collect()
}

/// The key hashes of `jobs`, by offset.
fn keys_of(unsent: &Unsent<'_>, jobs: &BTreeMap<u64, u32>) -> Result<BTreeMap<u64, u64>, Error> {
    let mut keys = BTreeMap::new();
    for batch in unsent.batches.iter() {
        let read = records::<DecodeError>(batch, |index, job| {
            let offset = batch.header.base_offset.0 + u64::from(index);
            if jobs.contains_key(&offset) {
                keys.insert(offset, key_hash(job.key).unwrap_or_default());
            }
            Ok(())
        });
        read.map_err(|cause| error(ErrorKind::Internal, cause))?;
    }
    Ok(keys)
}

impl GroupGate {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, EarlierJobs>> {
        self.earlier.lock()
    }

    /// Asks the leaders which jobs from before each of these `counts` the group has yet to settle.
    async fn look_up(self: Arc<Self>, replica: Arc<Replica>, group: String, counts: BTreeSet<u32>) {
        let leaders = replica.services.leader_statuses(&replica.topic.tenant, &replica.topic.name).await;
        let first_count = replica.settings().first_partition_count;
        let progress = Progress { group, partition: replica.partition.0, first_count };
        for count in counts {
            if let Some(ranges) = progress.unsettled_ranges(&leaders, count)
                && let Some(earlier) = progress.search(&replica, ranges, count).await
            {
                self.lock().insert(count, earlier);
            }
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
    /// Where the lower partitions may have jobs from before the change to `count` partitions that the group has not
    /// settled. `None` if that is unknown.
    fn unsettled_ranges(&self, leaders: &[wire::PartitionStatus], count: u32) -> Option<Vec<(u32, Range<u64>)>> {
        let earlier_count = earlier_partition_count(leaders, self.first_count, count);
        let mut ranges = Vec::new();
        for other in 0..earlier_count.min(self.partition) {
            let leader = leaders.iter().find(|leader| leader.partition == other)?;
            let floor = leader.queues.iter().find(|queue| queue.group == self.group).map_or(0, |queue| queue.floor);
            let fenced_end = (leader.partition_count_min >= count).then_some(leader.log_end);
            let range = floor.max(leader.log_start)..mark_above(&leader.layouts, count - 1).or(fenced_end)?;
            if !range.is_empty() {
                ranges.push((other, range));
            }
        }
        Some(ranges)
    }

    /// `None` if a leader fails to respond, or there are too many keys.
    async fn search(&self, replica: &Replica, ranges: Vec<(u32, Range<u64>)>, count: u32) -> Option<EarlierJobs> {
        let mut earlier = EarlierJobs::new();
        for (other, mut range) in ranges {
            while !range.is_empty() {
                let request = wire::MovedKeysRequest {
                    group: 0,
                    worker_group: self.group.clone(),
                    partition: self.partition,
                    partition_count: count,
                    start: range.start,
                    end: range.end,
                };
                let found = replica.services.moved_keys(replica.topic.clone(), other, request).await.ok()?;
                for (key, offset) in found.keys.into_iter().zip(found.offsets) {
                    earlier.entry(key).or_insert((other, offset));
                }
                if earlier.len() > KEY_COUNT_MAX || found.searched_end <= range.start {
                    return None;
                }
                range.start = found.searched_end;
            }
        }
        Some(earlier)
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
        let progress = Progress { group: "late".into(), partition, first_count: 2 };
        progress.unsettled_ranges(leaders, 3).is_some_and(|ranges| ranges.is_empty())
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
