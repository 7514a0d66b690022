//! Accepts job outcomes as a stream and summarizes the differences.

use std::{
    collections::{BTreeMap, HashMap},
    fs::File,
    io::{self, Read, Seek, Write},
};

use crate::{
    Class, Distribution, Job, JobDifference, Jobs, Measure, Outcome, Rules,
    coverage::Coverage,
    differences::{Difference, Differences, Location},
    distribution::Sketch,
    excerpt::error_excerpt,
    limits::{EXAMPLE_COUNT_MAX, EXAMPLE_PATH_COUNT_MAX, PATH_COUNT_MAX, SUMMARY_PATH_COUNT_MAX},
    parsed::Parsed,
    payload,
    record::Record,
    store::{Span, Store},
    summary::{Counts, Examples, JobExample, Noise, NoisyPath, PathDifference, Summary},
    worst::Worst,
};

/// Add all outcomes of the new version first, and those of the baseline (a second run of the old version) if there is
/// one. Then add the old version's outcomes, which are compared immediately. The order within each of the three sets
/// does not affect the summary.
///
/// Memory holds 100 to 200 bytes per job, statistics for at most 1,000 paths, and the payloads being compared. All other
/// payloads are spooled to the file.
#[derive(Debug)]
pub struct Comparison<F = File> {
    rules: Rules,
    coverage: Coverage,
    store: Store<F>,
    jobs: HashMap<Job, JobState>,
    counts: Counts,
    examples: BTreeMap<Class, ExampleJobs>,
    differences: Differences,
    noise: Differences,
    noisy_jobs: Noise,
}

#[derive(Debug)]
enum JobState {
    /// The old outcome has not been added.
    Waiting(Outcomes),
    /// The job's [`Record`], unless there is no difference at all.
    Compared(Option<Span>),
}

#[derive(Clone, Copy, Debug, Default)]
struct Outcomes {
    new: Option<Span>,
    baseline: Option<Span>,
}

/// What the records of all jobs add up to.
#[derive(Debug, Default)]
struct Findings {
    worst: Worst,
    /// By the digest of a path: the number of jobs with a change there that noise does not explain, and the worst.
    paths: HashMap<u64, (u64, Option<JobDifference>)>,
    /// By schema, path and measure; the first [`PATH_COUNT_MAX`] that occur.
    sketches: BTreeMap<(String, String, Measure), Sketch>,
}

impl Findings {
    fn add(&mut self, job: Job, record: &Record) {
        self.worst.add(record.largest(job));
        for found in record.changes() {
            let Some((count, worst)) = self.paths.get_mut(&found.digest) else { continue };
            *count += 1;
            let (measure, value) = found.change.size();
            if worst.as_ref().is_none_or(|worst| (Some(measure), value) > (worst.measure, worst.value)) {
                *worst = Some(record.at(job, found));
            }
        }
        for (path, measure, value, is_change) in record.magnitudes() {
            let key = (record.schema.clone(), path.to_owned(), measure);
            if self.sketches.len() < PATH_COUNT_MAX || self.sketches.contains_key(&key) {
                self.sketches.entry(key).or_default().add(value, is_change);
            }
        }
    }
}

/// Examples from the jobs with the lowest partition and offset.
type ExampleJobs = BTreeMap<Job, JobExample>;

/// An outcome was rejected. The comparison is left unchanged.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("duplicate outcome for job {0}")]
    Duplicate(Job),
    #[error("cannot add job {0}: new and baseline results must be added before the old results")]
    OutOfOrder(Job),
    #[error("cannot use the comparison's temporary file: {0}")]
    File(#[from] io::Error),
}

impl Comparison {
    /// Creates a comparison that spools to an unnamed temporary file.
    ///
    /// # Errors
    /// The file cannot be created.
    pub fn new(rules: Rules) -> io::Result<Self> {
        Ok(Self::with_file(rules, tempfile::tempfile()?))
    }
}

impl<F: Read + Write + Seek> Comparison<F> {
    /// Creates a comparison that spools to `file`, overwriting it from the start.
    pub fn with_file(rules: Rules, file: F) -> Self {
        Self {
            coverage: Coverage::new(&rules),
            rules,
            store: Store::new(file),
            jobs: HashMap::new(),
            counts: Counts::default(),
            examples: BTreeMap::new(),
            differences: Differences::default(),
            noise: Differences::default(),
            noisy_jobs: Noise::default(),
        }
    }

    /// Adds an outcome of the new version.
    ///
    /// # Errors
    /// The job already has one, old outcomes have already been added, or the write failed.
    pub fn put_new(&mut self, job: Job, outcome: &Outcome) -> Result<(), Error> {
        self.put(job, outcome, |state| &mut state.new)
    }

    /// Adds a baseline outcome, from a second run of the old version. The baseline may be any sample of the jobs.
    ///
    /// # Errors
    /// The job already has one, old outcomes have already been added, or the write failed.
    pub fn put_baseline(&mut self, job: Job, outcome: &Outcome) -> Result<(), Error> {
        self.put(job, outcome, |state| &mut state.baseline)
    }

    /// Discards the job's baseline outcome, and returns whether it had one. Use it when the old outcome came from
    /// another version than the baseline, because differences between those two are not noise.
    pub fn forget_baseline(&mut self, job: Job) -> bool {
        self.waiting(job).and_then(|state| state.baseline.take()).is_some()
    }

    /// Leaves a job out of the comparison, unless its old outcome was put already. Returns whether it had a new outcome.
    pub fn forget(&mut self, job: Job) -> bool {
        self.waiting(job).and_then(|state| std::mem::take(state).new).is_some()
    }

    fn waiting(&mut self, job: Job) -> Option<&mut Outcomes> {
        match self.jobs.get_mut(&job)? {
            JobState::Waiting(outcomes) => Some(outcomes),
            JobState::Compared(_) => None,
        }
    }

    /// Counts jobs that the new version received but has no result for, when their identities are unknown. Call it
    /// after adding all new outcomes.
    pub fn add_missing(&mut self, count: u64) {
        self.counts.jobs += count;
        self.counts.missing += count;
    }

    fn put(&mut self, job: Job, outcome: &Outcome, slot: fn(&mut Outcomes) -> &mut Option<Span>) -> Result<(), Error> {
        if self.counts.jobs > 0 {
            return Err(Error::OutOfOrder(job));
        }
        let mut outcomes = self.waiting(job).copied().unwrap_or_default();
        if slot(&mut outcomes).is_some() {
            return Err(Error::Duplicate(job));
        }
        *slot(&mut outcomes) = Some(self.store.append_outcome(outcome)?);
        self.jobs.insert(job, JobState::Waiting(outcomes));
        Ok(())
    }

    /// Adds an outcome of the old version and compares it.
    ///
    /// # Errors
    /// The job already has one, or the file cannot be read or written.
    pub fn put_old(&mut self, job: Job, old: &Outcome) -> Result<(), Error> {
        let Outcomes { new, baseline } = match self.jobs.get(&job) {
            Some(JobState::Compared(_)) => return Err(Error::Duplicate(job)),
            Some(JobState::Waiting(outcomes)) => *outcomes,
            None => Outcomes::default(),
        };
        let new = new.map(|span| self.store.outcome(span)).transpose()?;
        let baseline = baseline.map(|span| self.store.outcome(span)).transpose()?;
        let failure = |outcome: &Outcome| outcome.failure.clone();
        let record = match (old.failure.is_some(), new) {
            (_, None) => self.count(Class::Missing, job, None),
            (true, Some(new)) if new.failure.is_some() => self.count(Class::BothFailed, job, failure(&new)),
            (true, Some(_)) => self.count(Class::NewlyFixed, job, failure(old)),
            (false, Some(new)) if new.failure.is_some() => self.count(Class::NewlyFailing, job, failure(&new)),
            (false, Some(new)) => self.compare(job, old, &new),
        }?;
        if let Some(baseline) = baseline {
            self.record_noise(job, old, &baseline);
        }
        self.jobs.insert(job, JobState::Compared(record));
        Ok(())
    }

    fn spool(&mut self, record: &Record) -> io::Result<Span> {
        self.store.append(&[&serde_json::to_vec(record)?])
    }

    fn count(&mut self, class: Class, job: Job, failure: Option<String>) -> io::Result<Option<Span>> {
        let failure = failure.as_deref().map(error_excerpt);
        let record = self.spool(&Record::of_class(class, failure.clone()))?;
        self.counts.add(class);
        keep_example(self.examples.entry(class).or_default(), JobExample { job, failure, paths: Vec::new() });
        Ok(Some(record))
    }

    fn compare(&mut self, job: Job, old: &Outcome, new: &Outcome) -> io::Result<Option<Span>> {
        let payloads = Parsed::pair(old, new);
        let compared = payload::compare(&self.rules, job, &payloads);
        let mut record = None;
        if compared.differences.is_empty() && compared.tolerated.is_empty() {
            self.counts.add(Class::Equal);
            self.counts.unchecked += u64::from(!compared.is_confirmed);
        } else {
            record = Some(self.spool(&Record::of_results(&old.schema, &compared))?);
            self.counts.jobs += 1;
            self.differences.merge(compared.differences);
        }
        self.coverage.add(&self.rules, job, &payloads);
        Ok(record)
    }

    /// Records the differences between two runs of the old version.
    fn record_noise(&mut self, job: Job, old: &Outcome, baseline: &Outcome) {
        self.noisy_jobs.jobs += 1;
        match (&old.failure, &baseline.failure) {
            (None, None) => {
                self.noise.merge(payload::compare(&self.rules, job, &Parsed::pair(old, baseline)).differences)
            }
            (Some(_), Some(_)) => {}
            _ => self.noisy_jobs.failing_once += 1,
        }
    }

    /// Summarizes all outcomes.
    ///
    /// # Errors
    /// The file cannot be read or written.
    pub fn finish(self) -> Result<Summary, Error> {
        Ok(self.finish_with_jobs()?.0)
    }

    /// As [`Self::finish`], and also returns each job's largest difference. Jobs from [`Self::add_missing`] are absent.
    ///
    /// # Errors
    /// The file cannot be read or written.
    pub fn finish_with_jobs(mut self) -> Result<(Summary, Jobs<F>), Error> {
        let records = self.sorted_records()?;
        let Self { rules, coverage, store, mut counts, mut examples, differences, noise, mut noisy_jobs, .. } = self;
        let mut jobs = Jobs {
            store,
            remaining: Vec::new().into_iter(),
            noise: noise.iter().map(|(location, found)| (location.digest(), found.change)).collect(),
            baseline_job_count: noisy_jobs.jobs,
        };
        let paths = differences.iter().map(|(location, _)| (location.digest(), (0, None))).collect();
        let mut findings = Findings { paths, ..Findings::default() };
        // Jobs with differences can only be classified now that the noise is known.
        for (job, span) in records.iter().filter_map(|(job, span)| Some((*job, (*span)?))) {
            let record = jobs.read(span)?;
            findings.add(job, &record);
            match (record.class, record.class()) {
                (Some(_), _) => {}
                (None, Class::Equal) => {
                    counts.equal += 1;
                    counts.unchecked += u64::from(!record.is_confirmed());
                    noisy_jobs.jobs_excused += u64::from(!record.differences.is_empty());
                }
                (None, class) => {
                    counts.changed += 1;
                    let counted = record.changes().filter(|found| findings.paths.contains_key(&found.digest));
                    let paths = counted.take(EXAMPLE_PATH_COUNT_MAX).map(|found| found.path.clone()).collect();
                    keep_example(examples.entry(class).or_default(), JobExample { job, failure: None, paths });
                }
            }
        }
        jobs.remaining = records.into_iter();
        let mut examples = |class: Class| examples.remove(&class).unwrap_or_default().into_values().collect();
        let (paths, paths_left_out) = changed_paths(&differences, &noise, findings.paths);
        let summary = Summary {
            counts,
            paths,
            paths_left_out,
            paths_are_cut: differences.is_truncated,
            noise: with_noisy_paths(noisy_jobs, &noise, &differences),
            examples: Examples {
                both_failed: examples(Class::BothFailed),
                changed: examples(Class::Changed),
                newly_failing: examples(Class::NewlyFailing),
                newly_fixed: examples(Class::NewlyFixed),
                missing: examples(Class::Missing),
                only_new: examples(Class::OnlyNew),
            },
            rule_warnings: coverage.warnings(&rules),
            worst: findings.worst.into_sorted(),
            distributions: distributions(findings.sketches),
        };
        Ok((summary, jobs))
    }

    /// Counts the jobs that have only a new outcome, and returns the records of all jobs.
    fn sorted_records(&mut self) -> io::Result<Vec<(Job, Option<Span>)>> {
        let mut records = Vec::with_capacity(self.jobs.len());
        for (job, state) in std::mem::take(&mut self.jobs) {
            match state {
                JobState::Compared(record) => records.push((job, record)),
                JobState::Waiting(Outcomes { new: Some(new), .. }) => {
                    let failure = self.store.outcome(new)?.failure;
                    self.counts.only_new_failing += u64::from(failure.is_some());
                    records.push((job, self.count(Class::OnlyNew, job, failure)?));
                }
                JobState::Waiting(_) => {}
            }
        }
        records.sort_unstable_by_key(|(job, _)| *job);
        Ok(records)
    }
}

/// The paths with changes that noise does not explain, and the number of those omitted.
fn changed_paths(
    differences: &Differences,
    noise: &Differences,
    mut changes: HashMap<u64, (u64, Option<JobDifference>)>,
) -> (Vec<PathDifference>, u64) {
    let paths = differences.iter().filter_map(|(location, found)| {
        let (jobs, worst) = changes.remove(&location.digest())?;
        let (mut path, mut worst) = (to_path_difference(location, found), worst?);
        if noise.get(location).is_some() {
            let note = if found.change.is_over_limit() {
                "the baseline also varies here, but the limit set by a rule takes precedence over noise"
            } else {
                "the baseline also varies here, but this difference is larger or of another kind"
            };
            path.example.note = Some(note.to_owned());
            worst.note = Some(note.to_owned());
        }
        Some((noise.get(location).is_some(), PathDifference { jobs, worst: Some(worst), ..path }))
    });
    let mut paths: Vec<_> = paths.collect();
    paths.sort_by_key(|(is_noisy, _)| *is_noisy);
    ranked(paths.into_iter().map(|(_, path)| path), |path| path.jobs)
}

fn with_noisy_paths(counts: Noise, noise: &Differences, differences: &Differences) -> Noise {
    let paths = noise.iter().map(|(location, noise)| {
        let new = differences.get(location);
        NoisyPath {
            noise: to_path_difference(location, noise),
            new_jobs: new.map_or(0, |new| new.job_count),
            new_extremes: new.map(|new| new.change.extremes).unwrap_or_default(),
        }
    });
    let (paths, paths_left_out) = ranked(paths, |path| path.noise.jobs);
    Noise { paths, paths_left_out, paths_are_cut: noise.is_truncated, ..counts }
}

fn distributions(sketches: BTreeMap<(String, String, Measure), Sketch>) -> Vec<Distribution> {
    let all = sketches.into_iter().filter_map(|((schema, path, measure), sketch)| sketch.finish(schema, path, measure));
    ranked(all, |distribution| distribution.changed).0
}

fn keep_example(lowest: &mut ExampleJobs, example: JobExample) {
    lowest.insert(example.job, example);
    if lowest.len() > EXAMPLE_COUNT_MAX {
        lowest.pop_last();
    }
}

/// Sorts by job count, highest first, and truncates to the summary's limit. Also returns the number of paths omitted.
fn ranked<T>(paths: impl Iterator<Item = T>, job_count: fn(&T) -> u64) -> (Vec<T>, u64) {
    let mut paths: Vec<_> = paths.collect();
    // The sort is stable, so paths with equal counts keep their order.
    paths.sort_by_key(|path| std::cmp::Reverse(job_count(path)));
    let left_out = paths.len().saturating_sub(SUMMARY_PATH_COUNT_MAX) as u64;
    paths.truncate(SUMMARY_PATH_COUNT_MAX);
    (paths, left_out)
}

fn to_path_difference(location: &Location, difference: &Difference) -> PathDifference {
    PathDifference {
        schema: location.schema.to_string(),
        path: location.path.clone(),
        jobs: difference.job_count,
        extremes: difference.change.extremes,
        example: difference.example.clone(),
        worst: None,
    }
}
