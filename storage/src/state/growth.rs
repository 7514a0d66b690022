//! The capacities of a log's segments.
//!
//! ```text
//!   1 MiB ──> 8 MiB ──> 8 to 64 MiB, by group ──> 64 MiB ──> 64 MiB ...
//! ```
//!
//! The partitions of a topic fill at the same rate. The one segment of uneven size keeps them from rolling, and from
//! needing spare files, all at once. It depends only on the group, so that replicas have the same boundaries.

use arqon_proto::GroupId;

use crate::disk::blocks;
use crate::options::Options;

/// A new segment holds up its log for four syncs, so a busy log should need few.
const GROWTH: u64 = 8;
/// 2^16 divided by the golden ratio, whose multiples are spread evenly for any run of consecutive groups.
const SPREAD: u64 = 40_503;

/// Chooses the capacity of each new segment.
#[derive(Default)]
pub(crate) struct Growth {
    pub last_capacity: Option<u64>,
    /// See [`Log::limit_segment_size`](crate::Log::limit_segment_size).
    pub limit: Option<u64>,
}

impl Growth {
    /// The capacity at which the segments stop growing. There are few of these, so that logs can share spare files.
    pub fn full_capacity(&self, options: &Options) -> u64 {
        let max = options.segment_size_max;
        let min = (max / GROWTH).max(options.segment_size_first);
        blocks::round_up(self.limit.and_then(u64::checked_ilog2).map_or(max, |bits| (1 << bits).max(min).min(max)))
    }

    /// The capacity of the next segment, which needs at least `size_min` bytes.
    pub fn take(&mut self, options: &Options, group: GroupId, size_min: u64) -> u64 {
        let full = self.full_capacity(options);
        let phase = group.0.wrapping_mul(SPREAD) & 0xffff;
        let span = if options.segment_size_first * GROWTH <= full { full - full / GROWTH } else { 0 };
        let uneven = full - ((span * phase) >> 16);
        let capacity = match self.last_capacity {
            None => options.segment_size_first.min(full),
            Some(last) if last < uneven => (last * GROWTH).min(uneven),
            Some(_) => full,
        };
        *self.last_capacity.insert(blocks::round_up(capacity.max(size_min)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equally_busy_logs_roll_at_different_times() {
        for (limit, full) in [(None, 64 << 20), (Some(20 << 20), 16 << 20), (Some(1), 8 << 20)] {
            let mut rolls_by_eighth = [0; 8];
            for group in 10..110 {
                let mut growth = Growth { last_capacity: None, limit };
                let capacities = [0; 5].map(|size| growth.take(&Options::default(), GroupId(group), size));
                assert_eq!([capacities[0], capacities[3], capacities[4]], [1 << 20, full, full]);
                rolls_by_eighth[usize::try_from(capacities.iter().sum::<u64>() % full * 8 / full).unwrap()] += 1;
            }
            assert!(rolls_by_eighth.iter().all(|count| *count <= 33), "{limit:?}: {rolls_by_eighth:?}");
        }
    }
}
