//! A sparse index from jobs to their results, so that waiting for a result does not scan the results log.
//!
//! A client knows only roughly where a job's result can start, and asks again whenever it awaits more jobs. The index
//! divides the offsets that fetches have scanned into zones, each with the lowest and highest job that has a result in
//! it. Results are written nearly in job order, so a later fetch skips almost every zone. The index is a cache of
//! committed data, and is neither replicated nor stored.

use std::{collections::BTreeMap, ops::RangeInclusive};

use antidote::{Mutex, MutexGuard};
use arqon_proto::{Batch, cause_offsets};

/// A zone takes no more batches once it has this many records or batches.
const ZONE_RECORD_COUNT: u64 = 512;
const ZONE_BATCH_COUNT: u32 = 16;
/// Beyond this many zones, the oldest is merged into the next, or dropped if there is a gap between them.
const ZONE_COUNT_MAX: usize = 4_096;

/// The zones of one partition, by first offset. They do not overlap.
#[derive(Default)]
pub(crate) struct ResultIndex(Mutex<BTreeMap<u64, Zone>>);

struct Zone {
    end: u64,
    batch_count: u32,
    /// Includes every job with a result in the zone.
    jobs: RangeInclusive<u64>,
    run: Run,
}

/// A zone together with the adjacent ones before it.
#[derive(Clone, Copy)]
struct Run {
    start: u64,
    /// No higher job has a result in these zones.
    highest_job: u64,
}

impl ResultIndex {
    fn zones(&self) -> MutexGuard<'_, BTreeMap<u64, Zone>> {
        self.0.lock()
    }

    /// Advances `offset`, at most to `end`, past results that are known not to belong to `jobs`, which is sorted.
    pub(crate) fn skip(&self, mut offset: u64, end: u64, jobs: &[u64]) -> u64 {
        let zones = self.zones();
        // Most searches are for new jobs, which only the newest zones can have.
        let mut later = zones.values().rev().take_while(|zone| zone.end > offset);
        let is_older = |zone: &&Zone| jobs.first().is_some_and(|lowest| zone.run.highest_job < *lowest);
        if let Some(zone) = later.find(|zone| zone.end <= end && is_older(zone)).filter(|zone| zone.run.start <= offset)
        {
            offset = zone.end;
        }
        let Some((first, _)) = zones.range(..=offset).next_back() else { return offset };
        for (start, zone) in zones.range(first..) {
            let lowest = jobs.get(jobs.partition_point(|job| job < zone.jobs.start()));
            if *start > offset || zone.end > end || lowest.is_some_and(|job| zone.jobs.contains(job)) {
                break;
            }
            offset = offset.max(zone.end);
        }
        offset
    }

    /// Indexes `batches`, and returns those with a result of one of `jobs`, which is sorted.
    pub(crate) fn filter(&self, mut batches: Vec<Batch>, jobs: &[u64]) -> Vec<Batch> {
        batches.retain(|batch| {
            let mut lowest = u64::MAX;
            let mut highest = 0;
            let mut is_wanted = false;
            for job in cause_offsets(&batch.stamps) {
                (lowest, highest) = (lowest.min(job), highest.max(job));
                is_wanted = is_wanted || jobs.binary_search(&job).is_ok();
            }
            self.add(batch.header.base_offset.0, batch.header.next_offset().0, lowest..=highest);
            is_wanted
        });
        batches
    }

    fn add(&self, start: u64, end: u64, jobs: RangeInclusive<u64>) {
        let mut zones = self.zones();
        let before = zones.range_mut(..=start).next_back();
        let run = match &before {
            Some((_, zone)) if zone.end == start => {
                Run { highest_job: zone.run.highest_job.max(*jobs.end()), ..zone.run }
            }
            _ => Run { start, highest_job: *jobs.end() },
        };
        match before {
            Some((_, zone)) if zone.end > start => {}
            Some((first, zone))
                if zone.end == start && start - first < ZONE_RECORD_COUNT && zone.batch_count < ZONE_BATCH_COUNT =>
            {
                let jobs = spanning(&zone.jobs, &jobs);
                *zone = Zone { end, batch_count: zone.batch_count + 1, jobs, run };
            }
            _ => {
                zones.insert(start, Zone { end, batch_count: 1, jobs, run });
                if zones.len() > ZONE_COUNT_MAX
                    && let Some((first, oldest)) = zones.pop_first()
                    && let Some(next) = zones.remove(&oldest.end)
                {
                    zones.insert(first, Zone { jobs: spanning(&oldest.jobs, &next.jobs), ..next });
                }
            }
        }
    }
}

fn spanning(one: &RangeInclusive<u64>, other: &RangeInclusive<u64>) -> RangeInclusive<u64> {
    *one.start().min(other.start())..=*one.end().max(other.end())
}

#[cfg(test)]
pub(crate) mod tests {
    use arqon_proto::{BatchBuilder, Compression, Offset, Record, encode_stamps, wire::StampSource};
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    /// One batch for each list of jobs, from offset 0.
    pub(crate) fn log(batches: &[Vec<u64>]) -> Vec<Batch> {
        let source = StampSource { topic: "a.jobs".into(), ..Default::default() };
        let mut offset = Offset(0);
        let batch = |jobs: &Vec<u64>| {
            let mut builder = BatchBuilder::new();
            jobs.iter().for_each(|_| builder.push(&Record::default()).unwrap());
            let mut batch = builder.build(Compression::None, None);
            batch.set_stamps(encode_stamps(jobs.iter().map(|job| (source.clone(), *job, 1))));
            batch.header.base_offset = offset;
            offset = batch.header.next_offset();
            batch
        };
        batches.iter().map(batch).collect()
    }

    #[test]
    fn a_second_search_skips_to_the_zone_of_the_result() {
        let log = log(&(0..1_000).map(|job| vec![job]).collect::<Vec<_>>());
        let index = ResultIndex::default();
        assert_eq!(index.skip(0, 1_000, &[900]), 0);
        let found = index.filter(log, &[900]);
        assert_eq!(found.iter().map(|batch| batch.header.base_offset.0).collect::<Vec<_>>(), [900]);
        assert_eq!(index.skip(3, 1_000, &[900]), 896);
        assert_eq!(index.skip(3, 1_000, &[5_000]), 1_000);
        assert_eq!(index.skip(3, 500, &[5_000]), 496, "a reader sees only what it knows to be committed");
    }

    #[test]
    fn a_full_index_still_skips_its_oldest_results() {
        let index = ResultIndex::default();
        (0..5_000).for_each(|job| index.add(job * 1_000, (job + 1) * 1_000, job..=job));
        assert_eq!(index.zones().len(), ZONE_COUNT_MAX);
        assert_eq!(index.skip(0, 5_000_000, &[4_999]), 4_999_000);
        assert_eq!(index.skip(0, 5_000_000, &[3]), 0);
    }

    #[test]
    fn no_result_is_skipped_whatever_was_scanned() {
        let mut random = StdRng::seed_from_u64(33);
        let jobs: Vec<Vec<u64>> = (0..400)
            .map(|batch| (0..random.random_range(1..4)).map(|_| batch * 3 + random.random_range(0..40)).collect())
            .collect();
        let log = log(&jobs);
        let results = jobs.concat();
        let index = ResultIndex::default();
        let mut skipped_count = 0;
        for _ in 0..300 {
            let from = random.random_range(0..log.len());
            index.filter(log[from..].iter().take(random.random_range(1..20)).cloned().collect(), &[0]);
            let mut wanted = [random.random_range(0..1_300), random.random_range(0..1_300)];
            wanted.sort_unstable();
            let offset = random.random_range(0..results.len());
            let skipped = &results[offset..index.skip(offset as u64, results.len() as u64, &wanted) as usize];
            assert!(skipped.iter().all(|job| !wanted.contains(job)), "{wanted:?} from {offset}");
            skipped_count += skipped.len();
        }
        assert!(skipped_count > 10_000, "{skipped_count}");
    }
}
