//! Accepts job outcomes as a stream and summarizes the differences.

use std::{
    collections::{BTreeMap, HashMap},
    fs::File,
    io::{self, Read, Seek, Write},
};

use crate::{
    Change, Class, Distribution, FAILURE_PATH, Job, JobDifference, Jobs, Measure, Outcome, PathStatus, ReasonKind,
    Rules, Subject, Verdict,
    calls::is_call_path,
    coverage::Coverage,
    differences::{Difference, Differences, Location},
    distribution::Sketch,
    errors::Errors,
    excerpt::error_excerpt,
    groups::Inputs,
    limits::{EXAMPLE_COUNT_MAX, PATH_COUNT_MAX, REASON_LENGTH_MAX, SUMMARY_PATH_COUNT_MAX, UNJUDGED_REASON_COUNT_MAX},
    noise::{Baseline, Observations},
    order::Rankings,
    parsed::Parsed,
    payload,
    record::Record,
    run_time::RunTimes,
    store::{Span, Store},
    summary::{Counts, Noise, NoisyPath, PathDifference, Summary},
    worst::Worst,
};

/// Add all outcomes of the new version first, and those of the baseline (a second run of the old version) if there is
/// one. Then add the old version's outcomes, which are compared immediately. The order within each of the three sets
/// does not affect the summary.
///
/// Memory holds a few hundred bytes per job, statistics for at most 1,000 paths, and the payloads being compared. All
/// other payloads are spooled to the file.
#[derive(Debug)]
pub struct Comparison<F = File> {
    rules: Rules,
    coverage: Coverage,
    store: Store<F>,
    pairs: Option<crate::Pairs>,
    jobs: HashMap<Job, JobState>,
    counts: Counts,
    differences: Differences,
    noise: Differences,
    noisy_jobs: Noise,
    /// Where a rerun of the old version differs from its recorded result.
    unreproduced: Differences,
    baseline: Baseline,
    inputs: Inputs,
    errors: Errors,
    run_times: RunTimes,
    rankings: Rankings,
    /// Job counts for the first [`UNJUDGED_REASON_COUNT_MAX`] reasons in alphabetical order.
    unjudged: BTreeMap<String, u64>,
}

#[derive(Debug)]
enum JobState {
    /// The old outcome has not been added.
    Waiting(Outcomes),
    /// The job's [`Record`], unless there is no difference at all.
    Compared(Option<Span>),
    /// Unreadable or unjudged.
    Excluded,
}

#[derive(Clone, Copy, Debug, Default)]
struct Outcomes {
    new: Option<Span>,
    baseline: Option<Span>,
    /// Its index in [`Inputs`].
    input: Option<u32>,
}

/// What the records of all jobs add up to.
#[derive(Debug, Default)]
struct Findings {
    worst: Worst,
    changed_content: Worst,
    both_failed: Vec<JobDifference>,
    /// By the digest of a path.
    paths: BTreeMap<u64, PathFindings>,
    /// By schema, path and measure; the first [`PATH_COUNT_MAX`] that occur.
    sketches: BTreeMap<(String, String, Measure), Sketch>,
}

/// The changes at one path that noise does not explain.
#[derive(Debug, Default)]
struct PathFindings {
    job_count: u64,
    is_certain: bool,
    worst: Option<JobDifference>,
}

impl Findings {
    /// The changed paths of all schemas.
    fn changes(&self, differences: &Differences, unreproduced: &Differences) -> Vec<Change> {
        let mut changes = BTreeMap::<Subject, Change>::new();
        for (location, difference) in differences.iter() {
            let Some(found) = self.paths.get(&location.digest()).filter(|found| found.job_count > 0) else { continue };
            let change = changes.entry(Subject::at(&location.path)).or_insert_with_key(|subject| Change {
                subject: subject.clone(),
                jobs: 0,
                is_certain: false,
                is_over_limit: false,
                needs_baseline: true,
            });
            change.jobs += found.job_count;
            change.is_certain |= found.is_certain;
            change.is_over_limit |= difference.change.is_over_limit();
            // Noise sets the recorded result apart about as often as the new one, and never excuses breaking a rule.
            let unreproduced_count = unreproduced.get(location).map_or(0, |it| it.job_count);
            change.needs_baseline &= 4 * unreproduced_count >= found.job_count && !change.is_over_limit;
        }
        let mut changes = Vec::from_iter(changes.into_values());
        changes.sort_by_key(|change| std::cmp::Reverse(change.jobs));
        changes
    }

    fn add(&mut self, job: Job, record: &Record) {
        match record.class() {
            Class::Equal => {}
            Class::BothFailed if self.both_failed.len() < EXAMPLE_COUNT_MAX => {
                self.both_failed.push(record.largest(job))
            }
            _ => self.worst.add(record.largest(job)),
        }
        if let Some(found) = record.changes().find(|found| found.change.size().0 == Measure::Content) {
            self.changed_content.add(record.at(job, found));
        }
        for found in record.changes() {
            let Some(PathFindings { job_count, is_certain, worst }) = self.paths.get_mut(&found.digest) else {
                continue;
            };
            *job_count += 1;
            *is_certain |= found.has_failed();
            let (measure, value) = found.change.size();
            if worst.as_ref().is_none_or(|worst| (Some(measure), value) > (worst.measure, worst.value)) {
                *worst = Some(record.at(job, found));
            }
        }
        for (path, measure, value, is_change) in record.magnitudes() {
            let key = (record.schema.to_owned(), path.to_owned(), measure);
            if self.sketches.len() < PATH_COUNT_MAX || self.sketches.contains_key(&key) {
                self.sketches.entry(key).or_default().add(value, is_change);
            }
        }
    }
}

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
            pairs: None,
            jobs: HashMap::new(),
            counts: Counts::default(),
            differences: Differences::default(),
            noise: Differences::default(),
            noisy_jobs: Noise::default(),
            unreproduced: Differences::default(),
            baseline: Baseline::default(),
            inputs: Inputs::default(),
            errors: Errors::default(),
            run_times: RunTimes::default(),
            rankings: Rankings::default(),
            unjudged: BTreeMap::new(),
        }
    }

    /// Keeps both results of the jobs that succeed in both versions, for [`Self::take_pairs`].
    ///
    /// # Errors
    /// Their file cannot be created.
    pub fn keep_pairs(&mut self) -> io::Result<()> {
        self.pairs = Some(crate::Pairs::new()?);
        Ok(())
    }

    /// The results to score, after all outcomes have been added.
    pub fn take_pairs(&mut self) -> Option<crate::Pairs> {
        self.pairs.take()
    }

    /// Adds a job's input, so that noisy paths are also tested within groups of similar jobs. `named` is one more field
    /// to group by, with the job's value. It has no effect the second time, or after the job's old outcome.
    pub fn put_input(&mut self, job: Job, input: &Outcome, named: Option<(&str, &str)>) {
        if let JobState::Waiting(outcomes) = self.jobs.entry(job).or_insert(JobState::Waiting(Outcomes::default())) {
            outcomes.input.get_or_insert_with(|| self.inputs.add(Some(input), named));
        }
    }

    /// Adds an outcome of the new version.
    ///
    /// # Errors
    /// The job already has one, old outcomes have already been added, or the write failed.
    pub fn put_new(&mut self, job: Job, outcome: &Outcome) -> Result<(), Error> {
        self.put(job, outcome, |state| &mut state.new).map(drop)
    }

    /// Adds a baseline outcome, from a second run of the old version. The baseline may be any sample of the jobs.
    ///
    /// # Errors
    /// The job already has one, old outcomes have already been added, or the write failed.
    pub fn put_baseline(&mut self, job: Job, outcome: &Outcome) -> Result<(), Error> {
        if let Some(span) = self.put(job, outcome, |state| &mut state.baseline)? {
            self.baseline.add_to_sample(job, span);
        }
        Ok(())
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
            JobState::Compared(_) | JobState::Excluded => None,
        }
    }

    /// Counts jobs that the new version received but has no result for, when their identities are unknown. Call it
    /// after adding all new outcomes.
    pub fn add_missing(&mut self, count: u64) {
        self.counts.jobs += count;
        self.counts.missing += count;
    }

    /// Counts jobs that were not replayed because the filter could not be evaluated on them.
    pub fn add_skipped(&mut self, count: u64) {
        self.counts.skipped += count;
    }

    /// Counts a job whose old or new result cannot be read. Call it instead of adding that outcome. The job's other
    /// outcomes are discarded, unless it was compared already.
    pub fn put_unreadable(&mut self, job: Job) {
        self.counts.unreadable += u64::from(self.exclude(job));
    }

    /// As [`Self::put_unreadable`], for a job that could not be run to its end. The verdict quotes the most common reasons.
    pub fn put_unjudged(&mut self, job: Job, reason: &str) {
        if self.exclude(job) {
            self.counts.unjudged += 1;
            *self.unjudged.entry(reason.chars().take(REASON_LENGTH_MAX).collect()).or_default() += 1;
            if self.unjudged.len() > UNJUDGED_REASON_COUNT_MAX {
                self.unjudged.pop_last();
            }
        }
    }

    /// Returns false if the job was compared or excluded already.
    fn exclude(&mut self, job: Job) -> bool {
        let is_open = matches!(self.jobs.get(&job), None | Some(JobState::Waiting(_)));
        if is_open {
            self.jobs.insert(job, JobState::Excluded);
        }
        is_open
    }

    fn put(
        &mut self,
        job: Job,
        outcome: &Outcome,
        slot: fn(&mut Outcomes) -> &mut Option<Span>,
    ) -> Result<Option<Span>, Error> {
        if self.counts.jobs > 0 {
            return Err(Error::OutOfOrder(job));
        }
        let state = self.jobs.entry(job).or_insert(JobState::Waiting(Outcomes::default()));
        let JobState::Waiting(outcomes) = state else { return Ok(None) };
        if slot(outcomes).is_some() {
            return Err(Error::Duplicate(job));
        }
        *slot(outcomes) = Some(self.store.put(outcome)?);
        Ok(*slot(outcomes))
    }

    /// Adds an outcome of the old version and compares it. Returns the job's class, unless it is not compared. All jobs
    /// that succeeded in both versions are [`Class::Equal`] here, because the noise is not known yet.
    ///
    /// # Errors
    /// The job already has one, or the file cannot be read or written.
    pub fn put_old(&mut self, job: Job, old: &Outcome) -> Result<Option<Class>, Error> {
        let Outcomes { new, baseline, input } = match self.jobs.get(&job) {
            Some(JobState::Compared(_)) => return Err(Error::Duplicate(job)),
            Some(JobState::Excluded) => return Ok(None),
            Some(JobState::Waiting(outcomes)) => *outcomes,
            None => Outcomes::default(),
        };
        let new = new.map(|span| self.store.outcome(span)).transpose()?;
        if let Some(reason) = new.as_ref().and_then(|new| call_problem(old, new)) {
            self.put_unjudged(job, reason);
            return Ok(None);
        }
        let baseline = baseline.map(|span| self.store.outcome(span)).transpose()?;
        let baseline = baseline.filter(|run| run.calls.problem.is_none());
        self.baseline.prepare(&mut self.store)?;
        self.baseline.spool(&mut self.store)?;
        let failure = |outcome: &Outcome| outcome.failure.clone();
        let mut results = None;
        let (class, record) = match (old.failure.is_some(), &new) {
            (_, None) => (Class::Missing, self.count(Class::Missing, None)?),
            (true, Some(new)) if new.failure.is_some() => (Class::BothFailed, self.compare_failures(job, old, new)?),
            (true, Some(_)) => (Class::NewlyFixed, self.count(Class::NewlyFixed, failure(old))?),
            (false, Some(new)) if new.failure.is_some() => {
                (Class::NewlyFailing, self.count(Class::NewlyFailing, failure(new))?)
            }
            (false, Some(new)) => {
                let payloads = Parsed::pair(old, new);
                let (record, observations) = self.compare(job, &payloads)?;
                results = Some((payloads, observations));
                (Class::Equal, record)
            }
        };
        let (payloads, observations) = results.unzip();
        let rerun = baseline.as_ref().and_then(|baseline| self.record_noise(job, old, baseline, payloads));
        let index = input.unwrap_or_else(|| self.inputs.add(None, None));
        if let Some(observations) = observations {
            let rerun_us = baseline.as_ref().filter(|run| run.failure.is_none()).and_then(|run| run.run_us);
            self.run_times.add(old.run_us.or(rerun_us), new.as_ref().and_then(|new| new.run_us));
            self.baseline.add_results(index, &old.schema, observations, rerun);
        }
        if let Some(new) = &new {
            let has_failed = |outcome: &Outcome| outcome.failure.is_some();
            self.errors.add(job, old, new, baseline.as_ref());
            self.baseline.add_failures(index, has_failed(old), has_failed(new), baseline.as_ref().map(has_failed));
        }
        self.jobs.insert(job, JobState::Compared(record));
        Ok(Some(class))
    }

    /// As [`Self::put_old`], for a job that the old version has run again although it had `recorded` a success. That
    /// success still counts if the new version repeats it, or if only the rerun fails.
    ///
    /// # Errors
    /// As [`Self::put_old`].
    pub fn put_rerun(&mut self, job: Job, rerun: &Outcome, recorded: &Outcome) -> Result<Option<Class>, Error> {
        let span = self.waiting(job).and_then(|outcomes| outcomes.new);
        let new = span.map(|span| self.store.outcome(span)).transpose()?;
        let Some(new) = new.filter(|new| new.failure.is_none()) else { return self.put_old(job, rerun) };
        let differences = |old, new| payload::compare(&self.rules, job, &Parsed::pair(old, new), None).differences;
        if rerun.failure.is_some() || differences(recorded, &new).is_empty() {
            return self.put_old(job, recorded);
        }
        let unreproduced = differences(rerun, recorded);
        self.unreproduced.merge(unreproduced);
        self.put_old(job, rerun)
    }

    /// Adds the comparable parts of a job whose new run could not reach its end. The job has changed if they differ.
    /// Otherwise it is unjudged for this `reason`, and `None` is returned.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn put_partial(&mut self, job: Job, [old, new]: [&Outcome; 2], reason: &str) -> Result<Option<Class>, Error> {
        let record = self.compare_parts(job, old, new)?;
        match record {
            Some(_) => drop(self.jobs.insert(job, JobState::Compared(record))),
            None => self.put_unjudged(job, reason),
        }
        Ok(record.map(|_| Class::Changed))
    }

    fn count(&mut self, class: Class, failure: Option<String>) -> io::Result<Option<Span>> {
        let failure = failure.as_deref().map(error_excerpt);
        let record = self.store.put(&Record::of_class(class, failure.as_deref()))?;
        self.counts.add(class);
        Ok(Some(record))
    }

    fn compare(&mut self, job: Job, payloads: &[Parsed<'_>; 2]) -> io::Result<(Option<Span>, Observations)> {
        let old = payloads[0].outcome;
        let new = payloads[1].outcome;
        let compared = payload::compare(&self.rules, job, payloads, self.baseline.observer(old, new));
        if let Some(pairs) = &mut self.pairs {
            pairs.add(job, old, new)?;
        }
        self.counts.unchecked_calls += u64::from(compared.has_unlisted_calls);
        self.counts.unlisted_calls += u64::from(!new.calls.unlisted.is_empty());
        compared.orders.iter().for_each(|(path, order)| self.rankings.add(job, path.clone(), *order));
        let mut record = None;
        if compared.differences.is_empty() && compared.tolerated.is_empty() {
            self.counts.add(Class::Equal);
            self.counts.unchecked += u64::from(!compared.is_confirmed);
        } else {
            record = Some(self.store.put(&Record::of_results(&old.schema, &compared))?);
            self.counts.jobs += 1;
            self.differences.merge(compared.differences);
        }
        self.coverage.add(&self.rules, job, payloads, &compared.rescaled);
        Ok((record, compared.observations))
    }

    /// A job that fails in both versions has changed if it makes other calls before that.
    fn compare_failures(&mut self, job: Job, old: &Outcome, new: &Outcome) -> io::Result<Option<Span>> {
        let [one, other] = [old, new].map(|outcome| Outcome { calls: outcome.calls.clone(), ..Outcome::default() });
        match self.compare_parts(job, &one, &other)? {
            None => self.count(Class::BothFailed, new.failure.clone()),
            changed => Ok(changed),
        }
    }

    /// Counts the job and returns its record, if the outcomes differ. No noise excuses that.
    fn compare_parts(&mut self, job: Job, old: &Outcome, new: &Outcome) -> io::Result<Option<Span>> {
        let compared = payload::compare(&self.rules, job, &Parsed::pair(old, new), None);
        if compared.differences.is_empty() || old.calls.obstacle(&new.calls).is_some() {
            return Ok(None);
        }
        let record = self.store.put(&Record::of_results(&old.schema, &compared))?;
        self.counts.jobs += 1;
        self.differences.merge(compared.differences);
        Ok(Some(record))
    }

    /// Records the differences between two runs of the old version, and returns them if both succeeded. `parsed` has
    /// the old and the new result, if they were compared.
    fn record_noise<'a>(
        &mut self,
        job: Job,
        old: &'a Outcome,
        baseline: &'a Outcome,
        parsed: Option<[Parsed<'a>; 2]>,
    ) -> Option<Observations> {
        self.noisy_jobs.jobs += 1;
        self.noisy_jobs.failing_once += u64::from(old.failure.is_some() != baseline.failure.is_some());
        if old.failure.is_some() || baseline.failure.is_some() {
            return None;
        }
        let mut payloads = Parsed::pair(old, baseline);
        if let Some([old, _]) = parsed.filter(|[_, new]| new.outcome.layout.is_none() && baseline.layout.is_none()) {
            payloads[0] = old;
        }
        let compared = payload::compare(&self.rules, job, &payloads, self.baseline.observer(old, baseline));
        self.baseline.is_truncated |= compared.differences.is_truncated;
        self.baseline.add_repeated_uuids(&payloads);
        self.noise.merge(compared.differences);
        Some(compared.observations)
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
        let (mut tested, statuses, groups) = self.baseline.finish(&mut self.store, self.inputs)?;
        let (new_errors, error_reason) = self.errors.finish(tested.iter_mut().find(|one| one.path == FAILURE_PATH));
        let Self { rules, coverage, mut store, mut counts, differences, noise, mut noisy_jobs, .. } = self;
        let paths = differences.iter().map(|(location, _)| (location.digest(), PathFindings::default())).collect();
        let mut findings = Findings { paths, ..Findings::default() };
        // Jobs with differences can only be classified now that the noise is known.
        for (job, span) in records.iter().filter_map(|(job, span)| Some((*job, (*span)?))) {
            let bytes = store.read(span)?;
            let record = Record::read(&bytes, &statuses)?;
            findings.add(job, &record);
            match (record.class, record.class()) {
                (Some(_), _) => {}
                (None, Class::Equal) => {
                    counts.equal += 1;
                    counts.unchecked += u64::from(!record.is_confirmed());
                    noisy_jobs.jobs_excused += u64::from(!record.differences.is_empty());
                }
                (None, _) => {
                    counts.changed += 1;
                    let failed = record.changes().filter(|found| found.has_failed());
                    let (calls, results): (Vec<_>, Vec<_>) = failed.partition(|found| is_call_path(found.path));
                    counts.changed_calls += u64::from(!calls.is_empty());
                    counts.changed_calls_only += u64::from(!calls.is_empty() && results.is_empty());
                    counts.undecided += u64::from(record.status != Some(PathStatus::Fail));
                    counts.over_limit += u64::from(record.changes().any(|found| found.change.is_over_limit()));
                }
            }
        }
        let mut verdict = Verdict::new(&counts, tested);
        verdict.explain_unjudged(self.unjudged);
        let mut changes = findings.changes(&differences, &self.unreproduced);
        verdict.add_changes(&counts, &changes);
        self.rankings.lost().take(3).for_each(|(_, message)| verdict.add(ReasonKind::Reordered, message));
        changes.extend(self.rankings.lost().map(|(change, _)| change));
        error_reason.into_iter().for_each(|message| verdict.add(ReasonKind::NewError, message));
        if statuses.is_truncated && counts.changed > 0 {
            let message =
                format!("over {PATH_COUNT_MAX} paths differ, too many to test; add rules for them, or a score");
            verdict.add(ReasonKind::TooManyPaths, message);
            verdict.could_have_missed = None;
        }
        let (paths, paths_left_out) = changed_paths(&differences, &noise, findings.paths);
        let mut summary = Summary {
            verdict,
            counts,
            paths,
            paths_left_out,
            paths_are_cut: differences.is_truncated,
            changes,
            noise: with_noisy_paths(noisy_jobs, &noise, &differences),
            rule_warnings: coverage.warnings(&rules),
            worst: findings.worst.into_sorted(),
            both_failed: findings.both_failed,
            changed_content: findings.changed_content.into_sorted(),
            distributions: distributions(findings.sketches),
            new_errors,
            run_time: self.run_times.finish(),
            ..Summary::default()
        };
        summary.set_failed_groups(groups.all, groups.decisive);
        summary.worst_group = summary.worst_group.or(groups.doubtful);
        Ok((summary, Jobs { store, remaining: records.into_iter(), statuses }))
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
                    records.push((job, self.count(Class::OnlyNew, failure)?));
                }
                JobState::Waiting(_) | JobState::Excluded => {}
            }
        }
        records.sort_unstable_by_key(|(job, _)| *job);
        Ok(records)
    }
}

/// Why the calls of the two outcomes cannot be compared, unless a failure decides on the job anyway.
fn call_problem<'a>(old: &'a Outcome, new: &'a Outcome) -> Option<&'a str> {
    let have_succeeded = old.failure.is_none() && new.failure.is_none();
    new.calls.problem.as_deref().or_else(|| old.calls.obstacle(&new.calls).filter(|_| have_succeeded))
}

/// The paths with changes that noise does not explain, and the number of those omitted.
fn changed_paths(
    differences: &Differences,
    noise: &Differences,
    mut changes: BTreeMap<u64, PathFindings>,
) -> (Vec<PathDifference>, u64) {
    let paths = differences.iter().filter_map(|(location, found)| {
        let PathFindings { job_count: jobs, worst, .. } = changes.remove(&location.digest())?;
        let mut path = to_path_difference(location, found);
        let mut worst = worst?;
        if noise.get(location).is_some() {
            let note = if found.change.is_over_limit() {
                "the baseline also varies here, but the limit set by a rule takes precedence over noise"
            } else {
                "the baseline also varies here, but that does not show that these differences are noise"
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
