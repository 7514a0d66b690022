//! Where in the log the reports of a job are. They are stored in control entries, which have no offsets.
//!
//! Neighbouring jobs mostly run at about the same time, so one range of entries serves a whole zone of jobs.

use std::{collections::BTreeMap, ops::RangeInclusive};

use arqon_proto::wire::ReportZone;

/// Jobs per zone. Part of the checkpoint format.
const ZONE_JOB_COUNT: u64 = 256;

/// The first and last entry with a report, by zone.
#[derive(Debug, Default, PartialEq)]
pub struct ReportZones(BTreeMap<u64, (u64, u64)>);

impl ReportZones {
    /// Records that the entry at `index` reports on the job that was published at `job`.
    pub(crate) fn record(&mut self, job: u64, index: u64) {
        self.0.entry(job / ZONE_JOB_COUNT).or_insert((index, index)).1 = index;
    }

    /// Drops the entries through `index`.
    pub(crate) fn trim(&mut self, index: u64) {
        self.0.retain(|_, (first, last)| {
            *first = index.saturating_add(1).max(*first);
            first <= last
        });
    }

    /// The entries that may report on the job that was published at `job`.
    pub fn entries_of(&self, job: u64) -> Option<RangeInclusive<u64>> {
        self.0.get(&(job / ZONE_JOB_COUNT)).map(|(first, last)| *first..=*last)
    }

    pub(crate) fn encode(&self) -> Vec<ReportZone> {
        self.0.iter().map(|(zone, (first, last))| ReportZone { zone: *zone, first: *first, last: *last }).collect()
    }

    pub(crate) fn decode(zones: Vec<ReportZone>) -> Self {
        Self(zones.into_iter().map(|zone| (zone.zone, (zone.first, zone.last))).collect())
    }
}
