//! What follows from the settings of a replay.

use crate::wire::ReplaySpec;

impl ReplaySpec {
    /// The share that a partition has of the limit of jobs, if there is a limit. The shares of those with jobs add up to it.
    #[must_use]
    pub fn job_count_max_of(&self, partition: u32) -> Option<u64> {
        let with_jobs = || self.ranges.iter().filter(|range| range.first < range.end);
        let (count, rank) =
            (with_jobs().count().max(1), with_jobs().filter(|range| range.partition < partition).count());
        let (each, rest) = (self.job_count_max / count as u64, self.job_count_max % count as u64);
        (self.job_count_max > 0).then(|| each + u64::from((rank as u64) < rest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::ReplayRange;

    #[test]
    fn a_limit_is_divided_and_never_rounded_up() {
        let ranges = [(0, 9), (1, 0), (2, 9), (3, 9)].map(|(partition, end)| ReplayRange { partition, first: 0, end });
        let shares = |job_count_max| {
            let spec = ReplaySpec { ranges: ranges.to_vec(), job_count_max, ..Default::default() };
            [0, 2, 3].map(|partition| spec.job_count_max_of(partition))
        };
        assert_eq!([shares(1), shares(8)], [[1, 0, 0].map(Some), [3, 3, 2].map(Some)]);
        assert_eq!(shares(0), [None; 3]);
    }
}
