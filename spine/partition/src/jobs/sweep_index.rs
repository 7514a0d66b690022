//! An index from the name of a sweep or map to the offsets of its jobs, so that listing them does not scan the queue.
//!
//! The log is divided into zones of equal length, each with the range of offsets of every name in it. A listing by name
//! indexes the zones that it passes, so each job's headers are read once. The index is a cache of committed data, and
//! is neither replicated nor stored. It only rules offsets out: the listing still applies its filter to the rest.

use std::{collections::BTreeMap, ops::Range};

use antidote::{Mutex, MutexGuard};
use arqon_proto::{Batch, DecodeError, RecordCursor};
use arqon_spine_core::error::{Error, ErrorKind, error};
use xxhash_rust::xxh3::xxh3_64;

use crate::Replica;
use crate::log::scan::Scanner;

const SWEEP_HEADER: &str = "arqonbus-sweep";
/// The filter with which the Python SDK and the console select a sweep, up to its name as a JSON string.
const FILTER_PREFIX: &str = r#""arqonbus-sweep" in event.headers && event.headers["arqonbus-sweep"] == "#;
const ZONE_RECORD_COUNT: u64 = 8_192;
/// Beyond this many zones and names in them, the oldest zones are dropped.
const ENTRY_COUNT_MAX: usize = 65_536;
const READ_SIZE: usize = 256 << 10;

/// The hash of a sweep's name. A collision only widens a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SweepName(u64);

impl SweepName {
    fn new(name: &str) -> Self {
        Self(xxh3_64(name.as_bytes()))
    }

    /// The name, if `filter` selects the jobs of one sweep.
    pub(crate) fn in_filter(filter: &str) -> Option<Self> {
        Some(Self::new(&serde_json::from_str::<String>(filter.strip_prefix(FILTER_PREFIX)?).ok()?))
    }
}

#[derive(Default)]
pub(crate) struct SweepIndex(Mutex<Zones>);

#[derive(Default)]
struct Zones {
    by_start: BTreeMap<u64, Zone>,
    entry_count: usize,
    /// The zones before this offset were dropped, and are not indexed again.
    floor: u64,
}

#[derive(Default)]
struct Zone {
    /// The zone's retained jobs before this offset are indexed.
    end: u64,
    names: BTreeMap<SweepName, Range<u64>>,
}

#[derive(Debug, PartialEq, Eq)]
enum Lookup {
    /// The last offsets that may hold jobs of the name.
    Candidates(Range<u64>),
    /// These offsets of one zone must be indexed first. No later offset holds a job of the name.
    Unindexed(Range<u64>),
}

impl SweepIndex {
    fn zones(&self) -> MutexGuard<'_, Zones> {
        self.0.lock()
    }

    /// The next part of `offsets` for a listing that goes backwards: no job of the name comes after it. A call reads
    /// the log at most once, so the part may be empty although earlier offsets remain.
    pub(crate) async fn narrow(
        &self,
        replica: &Replica,
        name: SweepName,
        offsets: Range<u64>,
    ) -> Result<Range<u64>, Error> {
        let log_start = replica.log_start().0;
        let lookup = self.zones().look_up(name, offsets.clone(), log_start);
        let missing = match lookup {
            Lookup::Candidates(candidates) => return Ok(candidates),
            Lookup::Unindexed(missing) => missing,
        };
        let batches = Scanner::new(replica, 1).read_from(missing.start, READ_SIZE).await?;
        if batches.is_empty() {
            return Ok(offsets.start..missing.end);
        }
        let part = Zone::of(&batches, &missing).map_err(|cause| error(ErrorKind::Internal, cause))?;
        self.zones().add(zone_start(missing.start), part, log_start);
        Ok(missing.end..missing.end)
    }
}

fn zone_start(offset: u64) -> u64 {
    offset - offset % ZONE_RECORD_COUNT
}

impl Zones {
    fn look_up(&self, name: SweepName, offsets: Range<u64>, log_start: u64) -> Lookup {
        let Range { start, mut end } = offsets;
        while end > start.max(self.floor) {
            let first = zone_start(end - 1);
            let zone = self.by_start.get(&first);
            let indexed_to = zone.map_or(first, |zone| zone.end).max(log_start);
            if indexed_to < end {
                return Lookup::Unindexed(indexed_to..end);
            }
            if let Some(jobs) = zone.and_then(|zone| zone.names.get(&name))
                && jobs.start < end
                && jobs.end > start
            {
                return Lookup::Candidates(jobs.start.max(start)..jobs.end.min(end));
            }
            end = first.max(start);
        }
        Lookup::Candidates(start..end)
    }

    /// Extends the zone at `start`. Concurrent listings may add the same part.
    fn add(&mut self, start: u64, part: Zone, log_start: u64) {
        if start < self.floor {
            return;
        }
        self.entry_count -= self.by_start.get(&start).map_or(0, Zone::entry_count);
        let zone = self.by_start.entry(start).or_default();
        zone.end = zone.end.max(part.end);
        part.names.into_iter().for_each(|(name, offsets)| zone.include(name, offsets));
        self.entry_count += zone.entry_count();
        while let Some(oldest) = self.by_start.first_entry()
            && (self.entry_count > ENTRY_COUNT_MAX || *oldest.key() < zone_start(log_start))
        {
            self.floor = *oldest.key() + ZONE_RECORD_COUNT;
            self.entry_count -= oldest.remove().entry_count();
        }
    }
}

impl Zone {
    /// Indexes `offsets`, as far as `batches` reach.
    fn of(batches: &[Batch], offsets: &Range<u64>) -> Result<Self, DecodeError> {
        let mut zone = Self::default();
        for batch in batches {
            zone.end = batch.header.next_offset().0.min(offsets.end);
            let mut records = RecordCursor::new(batch)?;
            for offset in batch.header.base_offset.0..zone.end {
                if offset < offsets.start {
                    records.skip()?;
                } else if let Some((record, _)) = records.read()? {
                    for (_, name) in record.headers().filter(|(header, _)| *header == SWEEP_HEADER) {
                        zone.include(SweepName::new(name), offset..offset + 1);
                    }
                }
            }
            if zone.end == offsets.end {
                break;
            }
        }
        Ok(zone)
    }

    fn include(&mut self, name: SweepName, offsets: Range<u64>) {
        let known = self.names.entry(name).or_insert(offsets.start..offsets.end);
        *known = known.start.min(offsets.start)..known.end.max(offsets.end);
    }

    fn entry_count(&self) -> usize {
        1 + self.names.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lists `0..end` backwards. Returns the candidates' bounds, and how many jobs had to be indexed.
    fn list(zones: &mut Zones, name: u64, mut end: u64, name_at: fn(u64) -> u64) -> (Vec<(u64, u64)>, u64) {
        let mut found = Vec::new();
        let mut indexed_count = 0;
        while end > 0 {
            match zones.look_up(SweepName(name), 0..end, 0) {
                Lookup::Candidates(offsets) => {
                    found.extend((!offsets.is_empty()).then_some((offsets.start, offsets.end)));
                    end = offsets.start;
                }
                Lookup::Unindexed(offsets) => {
                    let mut part = Zone { end: offsets.end.min(offsets.start + 3_000), ..Default::default() };
                    for offset in offsets.start..part.end {
                        part.include(SweepName(name_at(offset)), offset..offset + 1);
                        indexed_count += 1;
                    }
                    zones.add(zone_start(offsets.start), part, 0);
                    end = offsets.end;
                }
            }
        }
        (found, indexed_count)
    }

    #[test]
    fn each_job_is_indexed_once_and_only_the_jobs_of_the_name_are_candidates() {
        let mut zones = Zones::default();
        let name_at: fn(u64) -> u64 = |offset| u64::from(matches!(offset, 8_190..8_195 | 50_001));
        assert_eq!(list(&mut zones, 2, 50_000, name_at), (vec![], 50_000));
        assert_eq!(list(&mut zones, 3, 50_000, name_at), (vec![], 0));
        assert_eq!(list(&mut zones, 1, 50_003, name_at), (vec![(50_001, 50_002), (8_192, 8_195), (8_190, 8_192)], 3));
    }

    #[test]
    fn all_jobs_of_dropped_zones_are_candidates() {
        let mut zones = Zones::default();
        let (found, _) = list(&mut zones, 5, 100_000, |offset| offset);
        assert!(zones.floor > 5 && zones.entry_count <= ENTRY_COUNT_MAX);
        assert_eq!(found, [(0, zones.floor)]);
        assert_eq!(list(&mut zones, 5, 100_000, |offset| offset), (found, 0));
    }

    #[test]
    fn only_a_filter_for_one_name_uses_the_index() {
        let name = |rest: &str| SweepName::in_filter(&format!("{FILTER_PREFIX}{rest}"));
        assert_eq!(name(r#""a \"b\" é""#), Some(SweepName::new("a \"b\" é")));
        assert_eq!(name(r#""a" || event.key == "b""#), None);
        assert_eq!(SweepName::in_filter("true"), None);
    }
}
