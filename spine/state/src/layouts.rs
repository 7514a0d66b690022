//! Which events a reader must wait with after partitions were added. See docs/internals/adr/0050-key-order.md.
//!
//! Each partition logs the topic's new partition count. The offset of that entry is the partition's mark:
//!
//! ```text
//!   partition 0   [ count 1: "created" ] 40 [ count 2 ...
//!   partition 1                           0 [ count 2: "deleted" ...     waits until partition 0 is read up to 40
//! ```

use arqon_proto::wire::{Layout, PartitionStatus};

/// The partition count with which the event at `offset` was written, or 0 if none is known. The first layout applies
/// from the start.
pub fn partition_count_at(layouts: &[Layout], offset: u64) -> u32 {
    let layout = layouts.iter().rfind(|layout| layout.offset <= offset).or(layouts.first());
    layout.map_or(0, |layout| layout.partition_count)
}

/// The offset from which events were written with more than `count` partitions.
pub fn mark_above(layouts: &[Layout], count: u32) -> Option<u64> {
    let index = layouts.iter().position(|layout| layout.partition_count > count)?;
    Some(if index == 0 { 0 } else { layouts[index].offset })
}

/// The partition count before the change to `count`: the highest that these leaders have logged, or `known_count`.
pub fn earlier_partition_count(leaders: &[PartitionStatus], known_count: u32, count: u32) -> u32 {
    let counts = leaders.iter().flat_map(|leader| &leader.layouts).map(|layout| layout.partition_count);
    counts.filter(|earlier| *earlier < count).fold(known_count, u32::max)
}

/// How many of `count` partitions a consumer group may read. Those from `first_ordered` on wait until all lower ones
/// are committed up to the change that added them. `reached` is the partition count at a partition's committed offset.
pub fn readable_partition_count(count: u32, first_ordered: u32, reached: impl Fn(u32) -> u32) -> u32 {
    (0..count).map(|partition| reached(partition).max(partition + 1).max(first_ordered)).fold(count, u32::min)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_increases_are_released_one_after_the_other() {
        let layout = |partition_count, offset| Layout { partition_count, offset };
        let newest = [layout(4, 0)];
        let all: [&[Layout]; 4] =
            [&[layout(1, 0), layout(2, 10), layout(4, 20)], &[layout(2, 0), layout(4, 5)], &newest, &newest];
        let readable = |committed: [u64; 4]| {
            readable_partition_count(4, 1, |at| partition_count_at(all[at as usize], committed[at as usize]))
        };
        assert_eq!([[9, 5, 0, 0], [10, 5, 0, 0], [20, 4, 0, 0], [20, 5, 0, 0]].map(readable), [1, 2, 2, 4]);
        assert_eq!([1, 2, 4].map(|count| mark_above(all[1], count)), [Some(0), Some(5), None]);
        assert_eq!(readable_partition_count(4, 2, |_| 0), 2, "unknown marks release nothing");
    }
}
