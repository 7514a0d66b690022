//! Tests whether the new version differs from the old results as a second run of the old version does (ADR 44).
//!
//! ```text
//! old, new      -> deviation -+
//!                             +-> one row per job, by path and aspect -> series -> p-value, power -> status
//! old, baseline -> deviation -+
//! ```

mod cap;
mod deviation;
mod labels;
mod properties;
mod series;
mod shape;
mod statistics;
mod subgroups;
mod volatile;

use std::{
    collections::BTreeMap,
    io::{self, Read, Seek, Write},
};

use deviation::Observed;
pub(crate) use deviation::{Key, Observations, Observer, Values};
use series::{Position, Row, Series};
use shape::{Census, Maps};
pub use statistics::binomial_tail;
use subgroups::{FailedGroups, Subgroups};

use crate::{
    FAILURE_PATH, Job, Outcome, PathStatus, PathVerdict,
    groups::Inputs,
    limits::{CHUNK_SIZE_MAX, MAP_SAMPLE_SIZE_MAX, PATH_COUNT_MAX, SAMPLE_COUNT_MAX},
    parsed::Parsed,
    store::{Span, Store},
};

/// Collects the deviations of all jobs.
#[derive(Debug, Default)]
pub(crate) struct Baseline {
    /// The baseline results with the lowest [`sample_rank`].
    sample: BTreeMap<u64, Span>,
    /// Set by [`Self::prepare`].
    maps: Option<Maps>,
    /// The lowest [`PATH_COUNT_MAX`] keys, so that the order of jobs does not matter.
    columns: BTreeMap<Key, Column>,
    repeated_uuids: volatile::RepeatedUuids,
    /// Some paths were omitted.
    pub(crate) is_truncated: bool,
    /// Jobs that succeeded in both versions.
    results: Coverage,
    /// Jobs that succeeded or failed in both versions.
    outcomes: Coverage,
}

#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    /// Jobs with a baseline.
    paired: usize,
    /// Jobs without one.
    outside: usize,
}

/// Which jobs were compared, and which of them have a baseline.
#[derive(Debug, Default)]
struct Coverage {
    totals: Totals,
    /// By the index of a job's input; `None` if the job was not compared.
    is_paired: Vec<Option<bool>>,
}

impl Coverage {
    fn add(&mut self, job: u32, is_paired: bool) {
        *if is_paired { &mut self.totals.paired } else { &mut self.totals.outside } += 1;
        self.is_paired.resize(self.is_paired.len().max(job as usize + 1), None);
        self.is_paired[job as usize] = Some(is_paired);
    }
}

/// The rows of one key. They are spooled, so that only one column at a time needs memory.
#[derive(Debug, Default)]
struct Column {
    schema: String,
    path: String,
    is_noisy: bool,
    chunks: Vec<Span>,
    buffer: Vec<u8>,
    positions: Vec<Position>,
}

impl Column {
    fn rows<F: Read + Write + Seek>(&self, store: &mut Store<F>) -> io::Result<Vec<Row>> {
        let mut rows = Vec::new();
        for chunk in self.chunks.iter().map(|span| store.read(*span)).chain([Ok(self.buffer.clone())]) {
            let chunk = chunk?;
            let mut rest = &chunk[..];
            while !rest.is_empty() {
                let (row, after) = postcard::take_from_bytes(rest).map_err(io::Error::other)?;
                rows.push(row);
                rest = after;
            }
        }
        Ok(rows)
    }
}

/// What the tests make of a job's differences.
#[derive(Debug, Default)]
pub(crate) struct Statuses {
    by_key: BTreeMap<Key, PathStatus>,
    /// There was noise in more paths than were tracked.
    pub(crate) is_truncated: bool,
}

impl Statuses {
    pub(crate) fn of(&self, key: Option<Key>) -> PathStatus {
        key.map_or(PathStatus::Fail, |key| self.by_key.get(&key).copied().unwrap_or(self.untracked()))
    }

    pub(crate) fn untracked(&self) -> PathStatus {
        if self.is_truncated { PathStatus::Inconclusive } else { PathStatus::Fail }
    }
}

fn sample_rank(job: Job) -> u64 {
    xxhash_rust::xxh3::xxh3_64_with_seed(&job.offset.to_le_bytes(), job.partition.into())
}

impl Baseline {
    pub(crate) fn add_to_sample(&mut self, job: Job, baseline: Span) {
        self.sample.insert(sample_rank(job), baseline);
        if self.sample.len() > SAMPLE_COUNT_MAX {
            self.sample.pop_last();
        }
    }

    /// Finds the objects with dynamic keys. Call it when the sample is complete; further calls do nothing.
    pub(crate) fn prepare<F: Read + Write + Seek>(&mut self, store: &mut Store<F>) -> io::Result<()> {
        if self.maps.is_some() || self.sample.is_empty() {
            return Ok(());
        }
        let mut outcomes = Vec::new();
        let mut size = 0;
        for span in self.sample.values() {
            let Outcome { schema, payload, .. } = store.outcome(*span)?;
            size += payload.len();
            if size > MAP_SAMPLE_SIZE_MAX {
                break;
            }
            outcomes.push(Outcome { schema, payload, ..Outcome::default() });
        }
        self.maps = Some(Maps::find(&outcomes));
        Ok(())
    }

    /// `None` if there is no baseline.
    pub(crate) fn observer<'a>(&'a self, old: &'a Outcome, run: &'a Outcome) -> Option<Observer<'a>> {
        Some(Observer::new(self.maps.as_ref()?, &self.columns, [old, run]))
    }

    /// Adds the UUIDs that a job's old result and its baseline have in common.
    pub(crate) fn add_repeated_uuids(&mut self, results: &[Parsed<'_>; 2]) {
        if let Some(maps) = &self.maps {
            self.repeated_uuids.add(maps, results);
        }
    }

    /// Adds whether a job failed in each run.
    pub(crate) fn add_failures(&mut self, job: u32, old: bool, new: bool, baseline: Option<bool>) {
        if self.maps.is_some() {
            self.outcomes.add(job, baseline.is_some());
            let observe = |run| Observations::of_failure(old, run);
            self.add(job, "", observe(new), baseline.map(observe));
        }
    }

    /// Adds a job that succeeded in both versions.
    pub(crate) fn add_results(&mut self, job: u32, schema: &str, new: Observations, baseline: Option<Observations>) {
        self.results.add(job, baseline.is_some());
        self.add(job, schema, new, baseline);
    }

    fn add(&mut self, job: u32, schema: &str, new: Observations, baseline: Option<Observations>) {
        let is_paired = baseline.is_some();
        let baseline = baseline.unwrap_or_default();
        self.is_truncated |= new.is_truncated || baseline.is_truncated;
        let unchanged = Observed::default();
        let pairs = crate::payload::merge_join(new.all.iter(), baseline.all.iter(), |one, other| one.0.cmp(&other.0));
        for (new, baseline) in pairs {
            let Some((key, Observed { path, .. })) = new.or(baseline) else { continue };
            let create = || Column { schema: schema.to_owned(), path: path.clone(), ..Column::default() };
            let column = self.columns.entry(*key).or_insert_with(create);
            column.is_noisy |= baseline.is_some();
            let [new, baseline] = [new, baseline].map(|run| run.map_or(&unchanged, |(_, observed)| observed));
            if is_paired {
                Position::add(&mut column.positions, &new.positions, &baseline.positions);
            }
            let row = Row { job, is_paired, new: new.deviation, baseline: baseline.deviation };
            postcard::to_io(&row, &mut column.buffer).expect("writing numbers to a Vec cannot fail");
            if self.columns.len() > PATH_COUNT_MAX {
                self.columns.pop_last();
                self.is_truncated = true;
            }
        }
    }

    /// Moves full buffers to the file.
    pub(crate) fn spool<F: Read + Write + Seek>(&mut self, store: &mut Store<F>) -> io::Result<()> {
        for column in self.columns.values_mut().filter(|column| column.buffer.len() >= CHUNK_SIZE_MAX) {
            column.chunks.push(store.append(&column.buffer)?);
            column.buffer.clear();
        }
        Ok(())
    }

    /// Tests each column that varies in the baseline.
    pub(crate) fn finish<F: Read + Write + Seek>(
        mut self,
        store: &mut Store<F>,
        inputs: Inputs,
    ) -> io::Result<(Vec<PathVerdict>, Statuses, FailedGroups)> {
        let noisy: Vec<_> = self.columns.iter().filter(|(_, column)| column.is_noisy).collect();
        let Some(maps) = self.maps.as_ref().filter(|_| !noisy.is_empty()) else { return Ok(Default::default()) };
        let mut census = Census::new(maps, noisy.iter().map(|(key, _)| key.path));
        for span in self.sample.values() {
            census.add(&store.outcome(*span)?);
        }
        self.repeated_uuids.mark(&mut census);
        self.results.is_paired.resize(inputs.job_count(), None);
        self.outcomes.is_paired.resize(inputs.job_count(), None);
        let fields = inputs.into_fields();
        let mut subgroups = Subgroups::default();
        let mut findings = Vec::new();
        for (key, column) in &noisy {
            let coverage = if column.path == FAILURE_PATH { &self.outcomes } else { &self.results };
            let totals = coverage.totals;
            let mut rows = column.rows(store)?;
            let series = Series::new(**key, &mut rows, &column.positions, totals, &census);
            let finding = if series.is_computed_time() {
                rows.iter_mut().for_each(Row::subtract_run_times);
                Series::new(**key, &mut rows, &[], totals, &census).evaluate()
            } else {
                series.evaluate()
            };
            if finding.is_measured() {
                subgroups.add_path((findings.len(), &column.path, key.aspect), &rows, &coverage.is_paired, &fields);
            }
            findings.push(finding);
        }
        let tested_count = findings.iter().filter(|finding| finding.is_tested()).count();
        let mut by_key: BTreeMap<_, _> = self.columns.keys().map(|key| (*key, PathStatus::Fail)).collect();
        let paths = noisy.iter().zip(findings);
        let mut paths: Vec<_> = paths
            .map(|((_, column), finding)| finding.into_verdict(&column.schema, &column.path, tested_count))
            .collect();
        let groups = subgroups.finish(&mut paths);
        by_key.extend(noisy.iter().zip(&paths).map(|((key, _), path)| (**key, path.status)));
        Ok((paths, Statuses { by_key, is_truncated: self.is_truncated }, groups))
    }
}
