//! Accepts job outcomes as a stream and summarizes the differences.

use std::{
    collections::{BTreeMap, HashMap},
    fs::File,
    io::{self, Read, Seek, Write},
};

use crate::{
    Class, Job, Outcome, Rules,
    coverage::Coverage,
    differences::{Change, Difference, Differences, Kinds, Location},
    excerpt::excerpt,
    limits::{EXAMPLE_COUNT_MAX, EXAMPLE_PATH_COUNT_MAX, SUMMARY_PATH_COUNT_MAX},
    noise,
    parsed::Parsed,
    payload::{self, Compared},
    store::{Span, Store},
    summary::{Counts, Examples, JobExample, Noise, NoisyPath, PathDifference, Summary},
};

/// Add all outcomes of the new version first, and those of the baseline (a second run of the old version) if there is
/// one. Then add the old version's outcomes, which are compared immediately. The order within each of the three sets
/// does not affect the summary.
///
/// Memory holds about 100 bytes per job, statistics for at most 1,000 paths, and the payloads being compared. All other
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
    /// Jobs with differences. They are classified once the whole baseline is known.
    differing: Vec<DifferingJob>,
}

/// The outcomes received for a job.
#[derive(Debug, Default)]
struct JobState {
    new: Option<Span>,
    baseline: Option<Span>,
    has_old: bool,
}

#[derive(Debug)]
struct DifferingJob {
    job: Job,
    /// One [`noise::encode`] record per differing path.
    locations: Span,
    /// The job differs in more paths than were recorded.
    is_truncated: bool,
    /// Some other value was compared and found equal.
    is_confirmed: bool,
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
            differing: Vec::new(),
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
        self.jobs.get_mut(&job).filter(|state| !state.has_old).and_then(|state| state.baseline.take()).is_some()
    }

    /// Leaves a job out of the comparison, unless its old outcome was put already. Returns whether it had a new outcome.
    pub fn forget(&mut self, job: Job) -> bool {
        self.jobs.get_mut(&job).filter(|state| !state.has_old).and_then(|state| std::mem::take(state).new).is_some()
    }

    /// Counts jobs that the new version received but has no result for, when their identities are unknown. Call it
    /// after adding all new outcomes.
    pub fn add_missing(&mut self, count: u64) {
        self.counts.jobs += count;
        self.counts.missing += count;
    }

    fn put(&mut self, job: Job, outcome: &Outcome, slot: fn(&mut JobState) -> &mut Option<Span>) -> Result<(), Error> {
        if self.counts.jobs > 0 {
            return Err(Error::OutOfOrder(job));
        }
        if self.jobs.get_mut(&job).is_some_and(|state| slot(state).is_some()) {
            return Err(Error::Duplicate(job));
        }
        let span = self.store.append_outcome(outcome)?;
        *slot(self.jobs.entry(job).or_default()) = Some(span);
        Ok(())
    }

    /// Adds an outcome of the old version and compares it.
    ///
    /// # Errors
    /// The job already has one, or the file cannot be read or written.
    pub fn put_old(&mut self, job: Job, old: &Outcome) -> Result<(), Error> {
        let state = self.jobs.get(&job);
        if state.is_some_and(|state| state.has_old) {
            return Err(Error::Duplicate(job));
        }
        let (new, baseline) = state.map_or((None, None), |state| (state.new, state.baseline));
        let new = new.map(|span| self.store.outcome(span)).transpose()?;
        let baseline = baseline.map(|span| self.store.outcome(span)).transpose()?;
        let failure = |outcome: &Outcome| outcome.failure.clone();
        match (old.failure.is_some(), new) {
            (_, None) => self.count(Class::Missing, job, None),
            (true, Some(new)) if new.failure.is_some() => self.count(Class::BothFailed, job, failure(&new)),
            (true, Some(_)) => self.count(Class::NewlyFixed, job, failure(old)),
            (false, Some(new)) if new.failure.is_some() => self.count(Class::NewlyFailing, job, failure(&new)),
            (false, Some(new)) => self.compare(job, old, &new)?,
        }
        if let Some(baseline) = baseline {
            self.record_noise(job, old, &baseline);
        }
        self.jobs.entry(job).or_default().has_old = true;
        Ok(())
    }

    fn count(&mut self, class: Class, job: Job, failure: Option<String>) {
        self.counts.add(class);
        let failure = failure.as_deref().map(excerpt);
        keep_example(self.examples.entry(class).or_default(), JobExample { job, failure, paths: Vec::new() });
    }

    fn compare(&mut self, job: Job, old: &Outcome, new: &Outcome) -> io::Result<()> {
        let payloads = Parsed::pair(old, new);
        let Compared { differences: found, is_confirmed } = payload::compare(&self.rules, job, &payloads);
        if found.is_empty() {
            self.counts.add(Class::Equal);
            self.counts.unchecked += u64::from(!is_confirmed);
        } else {
            let records =
                found.iter().flat_map(|(location, difference)| noise::encode(location.digest(), &difference.change));
            let locations = self.store.append(&[&records.collect::<Vec<_>>()])?;
            self.differing.push(DifferingJob { job, locations, is_truncated: found.is_truncated, is_confirmed });
            self.counts.jobs += 1;
            self.differences.merge(found);
        }
        self.coverage.add(&self.rules, job, &payloads);
        Ok(())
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
    pub fn finish(mut self) -> Result<Summary, Error> {
        let only_new = self.jobs.iter().filter_map(|(job, state)| Some((*job, state.new.filter(|_| !state.has_old)?)));
        for (job, span) in only_new.collect::<Vec<_>>() {
            let failure = self.store.outcome(span)?.failure;
            self.counts.only_new_failing += u64::from(failure.is_some());
            self.count(Class::OnlyNew, job, failure);
        }
        let unexplained = self.classify_differing()?;
        let mut examples = |class: Class| {
            let lowest = self.examples.remove(&class).unwrap_or_default();
            lowest.into_values().collect()
        };
        let examples = Examples {
            both_failed: examples(Class::BothFailed),
            changed: examples(Class::Changed),
            newly_failing: examples(Class::NewlyFailing),
            newly_fixed: examples(Class::NewlyFixed),
            missing: examples(Class::Missing),
            only_new: examples(Class::OnlyNew),
        };
        let is_noise = |location: &Location| self.noise.get(location).is_some();
        let beyond_noise =
            self.differences.iter().filter(|(location, _)| is_noise(location)).filter_map(|(location, found)| {
                let mut found = Difference { job_count: *unexplained.get(&location.digest())?, ..found.clone() };
                let note = if found.change.is_over_limit() {
                    "the baseline also varies here, but the limit set by a rule takes precedence over noise"
                } else {
                    "the baseline also varies here, but this difference is larger or of another kind"
                };
                found.example.note = Some(note.to_owned());
                Some((location, found))
            });
        let beyond_noise: Vec<_> = beyond_noise.collect();
        let noise_free = self.differences.iter().filter(|(location, _)| !is_noise(location));
        let (paths, paths_left_out) =
            ranked(noise_free.chain(beyond_noise.iter().map(|(location, found)| (*location, found))));
        let (noisy_paths, noisy_paths_left_out) = ranked(self.noise.iter());
        let noisy_paths = noisy_paths.into_iter().map(|(location, noise)| {
            let new = self.differences.get(location);
            NoisyPath {
                noise: to_path_difference((location, noise)),
                new_jobs: new.map_or(0, |new| new.job_count),
                new_extremes: new.map(|new| new.change.extremes).unwrap_or_default(),
            }
        });
        Ok(Summary {
            counts: self.counts,
            paths: paths.into_iter().map(to_path_difference).collect(),
            paths_left_out,
            paths_are_cut: self.differences.is_truncated,
            noise: Noise {
                paths: noisy_paths.collect(),
                paths_left_out: noisy_paths_left_out,
                paths_are_cut: self.noise.is_truncated,
                ..self.noisy_jobs
            },
            examples,
            rule_warnings: self.coverage.warnings(&self.rules),
        })
    }

    /// Classifies the differing jobs, now that the noise is known. Returns, for the digest of each noisy path, the
    /// number of jobs with a difference there that noise does not explain.
    fn classify_differing(&mut self) -> io::Result<HashMap<u64, u64>> {
        let noise: HashMap<u64, Change> =
            self.noise.iter().map(|(location, found)| (location.digest(), found.change)).collect();
        let names: HashMap<u64, &Location> =
            self.differences.iter().map(|(location, _)| (location.digest(), location)).collect();
        let changed = self.examples.entry(Class::Changed).or_default();
        let mut unexplained = HashMap::new();
        for DifferingJob { job, locations, is_truncated, mut is_confirmed } in self.differing.drain(..) {
            let records = self.store.read(locations)?;
            let mut real_changes = Vec::new();
            for (digest, change) in records.as_chunks::<{ noise::RECORD_SIZE }>().0.iter().map(noise::decode) {
                match noise.get(&digest) {
                    // A numeric difference within the noise still counts as a compared value.
                    Some(noise) if noise::explains(noise, &change, self.noisy_jobs.jobs) => {
                        is_confirmed |= change.kinds == Kinds::default()
                    }
                    Some(_) => {
                        *unexplained.entry(digest).or_default() += 1;
                        real_changes.push(digest);
                    }
                    None => real_changes.push(digest),
                }
            }
            if real_changes.is_empty() && !is_truncated {
                self.counts.equal += 1;
                self.counts.unchecked += u64::from(!is_confirmed);
                self.noisy_jobs.jobs_excused += 1;
                continue;
            }
            self.counts.changed += 1;
            let paths = real_changes.iter().filter_map(|digest| Some(names.get(digest)?.path.clone()));
            keep_example(
                changed,
                JobExample { job, failure: None, paths: paths.take(EXAMPLE_PATH_COUNT_MAX).collect() },
            );
        }
        Ok(unexplained)
    }
}

fn keep_example(lowest: &mut ExampleJobs, example: JobExample) {
    lowest.insert(example.job, example);
    if lowest.len() > EXAMPLE_COUNT_MAX {
        lowest.pop_last();
    }
}

type Found<'a> = (&'a Location, &'a Difference);

/// Sorts by job count, highest first, and truncates to the summary's limit. Also returns the number of paths omitted.
fn ranked<'a>(found: impl Iterator<Item = Found<'a>>) -> (Vec<Found<'a>>, u64) {
    let mut found: Vec<_> = found.collect();
    // The sort is stable, so paths with equal counts keep their order.
    found.sort_by_key(|(_, difference)| std::cmp::Reverse(difference.job_count));
    let left_out = found.len().saturating_sub(SUMMARY_PATH_COUNT_MAX) as u64;
    found.truncate(SUMMARY_PATH_COUNT_MAX);
    (found, left_out)
}

fn to_path_difference((location, difference): Found<'_>) -> PathDifference {
    PathDifference {
        schema: location.schema.to_string(),
        path: location.path.clone(),
        jobs: difference.job_count,
        extremes: difference.change.extremes,
        example: difference.example.clone(),
    }
}
