//! Evaluates one aspect of one path over all jobs.
//!
//! If the version is unchanged, its run and the baseline are interchangeable. A series fails if a test rejects that. It
//! passes only if the data also rule out a clear regression.

use serde::{Deserialize, Serialize};

use super::{
    Totals,
    cap::Cap,
    deviation::{Aspect, Deviation, Key},
    labels::Labels,
    properties::DIFFERENT_PROPERTIES,
    shape::{Census, Occurrences},
    statistics::{Proportion, Ranks, Signs, Z, is_smaller, lowest},
};
use crate::{
    PathStatus, PathVerdict,
    display::{count, counted},
    limits::{DOUBT_RATE, ERROR_RATE, NEARLY_ALL, PATH_ERROR_RATE, WRONG_RATE},
    verdict::percent_above,
};

/// Lower estimates of `z / √jobs` for twice the spread, under light and under heavy tails, and for a shift of one
/// standard deviation. The calibration test checks them.
const SPREAD_EFFECT: f64 = 0.33;
const HEAVY_SPREAD_EFFECT: f64 = 0.22;
const SHIFT_EFFECT: f64 = 0.45;

/// A job in which at least one run deviates.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Row {
    /// The index of its input.
    pub(super) job: u32,
    pub(super) is_paired: bool,
    pub(super) new: Deviation,
    pub(super) baseline: Deviation,
}

impl Row {
    /// An old value, chosen so that exchanging the runs does not change it.
    pub(super) fn old(&self) -> u64 {
        self.new.old.max(self.baseline.old)
    }
}

/// Which run has the greater size, and the greater shift, at one index of an array.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Position([Signs; 2]);

impl Position {
    pub(super) fn add(all: &mut Vec<Self>, new: &[[f64; 2]], baseline: &[[f64; 2]]) {
        let count = new.len().max(baseline.len());
        all.resize(all.len().max(count), Self::default());
        for (index, Self([size, shift])) in all[..count].iter_mut().enumerate() {
            let [new, baseline] = [new, baseline].map(|run| run.get(index).copied().unwrap_or_default());
            size.add(new[0], baseline[0]);
            shift.add(new[1], baseline[1]);
        }
    }
}

/// The result for a series, before the correction for the other series.
pub(super) struct Finding {
    /// The status and message that apply if the test does not fail.
    status: (PathStatus, String),
    /// The p-value, and what it is evidence of.
    test: Option<(f64, String)>,
    /// The one-sided p-value for larger changes, if they are larger.
    larger: Option<f64>,
    missed_rate: Option<f64>,
    baseline_changed: u64,
    new_changed: u64,
}

impl Finding {
    pub(super) fn is_tested(&self) -> bool {
        self.test.is_some()
    }

    /// Whether the values were compared, although there may be too few differences for a test.
    pub(super) fn is_measured(&self) -> bool {
        self.missed_rate.is_some()
    }

    pub(super) fn into_verdict(self, schema: &str, path: &str, tested_count: usize) -> PathVerdict {
        let Self { mut status, test, larger, missed_rate, baseline_changed, new_changed } = self;
        // Nearly every regression makes changes larger, so evidence that the correction hides still prevents a pass.
        if status.0 == PathStatus::Pass && larger.is_some_and(|p_value| p_value * tested_count as f64 <= ERROR_RATE) {
            status = (PathStatus::Inconclusive, "may change by more than in the baseline; replay more jobs".to_owned());
        }
        let p_value = test.as_ref().map(|(p_value, _)| p_value * tested_count as f64);
        if status.0 == PathStatus::Pass && p_value.is_some_and(|p_value| p_value <= ERROR_RATE) {
            status = (PathStatus::Inconclusive, "may differ from the baseline; replay more jobs".to_owned());
        }
        let p_value = p_value.map(|p_value| (p_value * ERROR_RATE / PATH_ERROR_RATE).min(1.0));
        let failed = test.filter(|_| p_value <= Some(ERROR_RATE));
        let (status, message) = failed.map_or(status, |(_, message)| (PathStatus::Fail, message));
        let schema = schema.to_owned();
        let path = path.to_owned();
        PathVerdict { schema, path, status, message, baseline_changed, new_changed, p_value, missed_rate }
    }
}

/// The baseline's deviations by one measure.
struct Sizes {
    measure: fn(&Deviation) -> f64,
    /// Of the jobs that deviate, the largest first. Never empty.
    sorted: Vec<f64>,
}

impl Sizes {
    /// The size that `share` of `job_count` jobs exceed.
    fn exceeded_by(&self, share: f64, job_count: usize) -> f64 {
        self.sorted.get((share * job_count as f64) as usize).copied().unwrap_or(0.0)
    }

    fn median(&self) -> f64 {
        self.sorted[self.sorted.len() / 2]
    }

    /// About 3 for normal noise, and 13 for Cauchy noise.
    fn tail_ratio(&self) -> f64 {
        self.exceeded_by(0.05, self.sorted.len()) / self.median()
    }

    /// A size that noise exceeds in about [`DOUBT_RATE`] of all runs, from Hill's estimate of the tail.
    fn outlier_threshold(&self, jobs_per_pair: f64) -> f64 {
        let count = (self.sorted.len() - 1).min(30);
        let excess: f64 = self.sorted[..count].iter().map(|size| libm::log(size / self.sorted[count])).sum();
        let factor = libm::exp(excess * (libm::pow(jobs_per_pair / DOUBT_RATE, 1.0 / count.max(1) as f64) - 1.0));
        self.sorted[0] * factor.clamp(if count < 10 { 10.0 } else { 3.0 }, 100.0 * jobs_per_pair)
    }
}

/// How often a wrong number stands out from the noise, estimated by giving each job the number of another. Where that
/// is rare, such a number is not clearly wrong, and no realistic sample could rule it out.
fn visible_share(percentiles: &[f64; 100], is_wrong: impl Fn(&Deviation) -> bool) -> f64 {
    let swaps =
        percentiles.iter().flat_map(|old| percentiles.iter().map(|new| Deviation::of_numbers(*old, *new, None)));
    let share = swaps.filter(is_wrong).count() as f64 / 1e4;
    if share < 0.2 { 1.0 } else { share.max(0.6) }
}

pub(super) struct Series<'a> {
    pub(super) aspect: Aspect,
    /// At least one of them deviates in the baseline.
    pub(super) paired: &'a [Row],
    pub(super) outside: &'a [Row],
    positions: &'a [Position],
    pub(super) occurrences: &'a Occurrences,
    /// The jobs that have the path, estimated from the census.
    pub(super) having: Totals,
    /// All compared jobs.
    job_count: f64,
}

impl<'a> Series<'a> {
    pub(super) fn new(
        Key { path, aspect, .. }: Key,
        rows: &'a mut [Row],
        positions: &'a [Position],
        totals: Totals,
        census: &'a Census<'_>,
    ) -> Self {
        rows.sort_unstable_by_key(|row| row.is_paired);
        let (outside, paired) = rows.split_at(rows.partition_point(|row| !row.is_paired));
        let occurrences = &census.paths[&path];
        let having = |total: usize, rows: &[Row]| match aspect {
            Aspect::Failure | Aspect::Length | Aspect::Type(..) => total,
            _ => rows.len().max(total * occurrences.job_count / census.job_count.max(1)),
        };
        let having = Totals { paired: having(totals.paired, paired), outside: having(totals.outside, outside) };
        let job_count = (totals.paired + totals.outside) as f64;
        Self { aspect, paired, outside, positions, occurrences, having, job_count }
    }

    pub(super) fn baseline_changes(&self) -> impl Iterator<Item = &Deviation> {
        self.paired.iter().map(|row| &row.baseline).filter(|run| run.is_changed())
    }

    pub(super) fn new_changes(&self) -> impl Iterator<Item = &Deviation> {
        self.paired.iter().chain(self.outside).map(|row| &row.new).filter(|run| run.is_changed())
    }

    pub(super) fn baseline_rate(&self) -> f64 {
        self.baseline_changes().count() as f64 / self.having.paired as f64
    }

    pub(super) fn jobs_per_pair(&self) -> f64 {
        1.0 + self.having.outside as f64 / self.having.paired as f64
    }

    /// The mean number of values in a job: 1, unless the path is in an array.
    fn element_count(&self) -> f64 {
        (self.occurrences.value_count as f64 / self.occurrences.job_count.max(1) as f64).max(1.0)
    }

    /// A list in which more labels than this change is wholly different.
    pub(super) fn most_elements(&self) -> f64 {
        0.75 * self.element_count()
    }

    fn has_distance(&self) -> bool {
        matches!(self.aspect, Aspect::Number | Aspect::Length)
    }

    fn sizes(&self, measure: fn(&Deviation) -> f64) -> Sizes {
        let mut sorted: Vec<_> = self.baseline_changes().map(measure).collect();
        sorted.sort_unstable_by_key(|size| std::cmp::Reverse(size.to_bits()));
        Sizes { measure, sorted }
    }

    fn ranks(&self, measure: impl Fn(&Deviation) -> f64) -> Ranks {
        Ranks::of(self.paired.iter().map(|row| measure(&row.new) - measure(&row.baseline)))
    }

    fn signs(&self, event: impl Fn(&Deviation) -> bool) -> Signs {
        Signs::of(self.paired.iter().map(|row| (event(&row.new), event(&row.baseline))))
    }

    /// How often an event occurs in the new results outside the baseline, and in the baseline.
    fn proportions(&self, event: impl Fn(&Deviation) -> bool) -> [Proportion; 2] {
        [
            Proportion { count: self.outside.iter().filter(|row| event(&row.new)).count(), total: self.having.outside },
            Proportion { count: self.baseline_changes().filter(|run| event(run)).count(), total: self.having.paired },
        ]
    }

    /// The percentiles 0 to 99 of the old numbers.
    fn old_percentiles(&self) -> [f64; 100] {
        let mut old: Vec<_> = self.paired.iter().map(|row| f64::from_bits(row.old())).collect();
        old.sort_unstable_by(f64::total_cmp);
        std::array::from_fn(|percent| old[old.len() * percent / 100])
    }

    /// Whether the baseline leaves too few values in place to compare anything.
    fn is_always_replaced(&self) -> bool {
        let sum = |count: fn(&Deviation) -> f64| self.baseline_changes().map(count).sum::<f64>() / self.element_count();
        match self.aspect {
            Aspect::Number => false,
            // Values are compared only under keys that both runs have.
            Aspect::Length => {
                sum(|run| (run.size - run.shift.abs()) / 2.0) >= NEARLY_ALL * self.paired.len() as f64
                    && self.baseline_rate() >= WRONG_RATE
            }
            _ => sum(|run| run.size) >= NEARLY_ALL * self.having.paired as f64,
        }
    }

    fn untested(&self, status: PathStatus, message: impl Into<String>) -> Finding {
        let baseline_changed = self.baseline_changes().count() as u64;
        let new_changed = self.new_changes().count() as u64;
        Finding {
            status: (status, message.into()),
            test: None,
            larger: None,
            missed_rate: None,
            baseline_changed,
            new_changed,
        }
    }

    fn unjudgeable(&self) -> Finding {
        let changed = self.baseline_changes().count() as u64;
        let all = self.having.paired as u64;
        let jobs = format!("{} of {}", count(changed), counted(all, "baseline job"));
        let remedy = match self.aspect {
            Aspect::Failure => "; check why the old version fails in a replay",
            _ => " and has no distance; add a rule that ignores it, or a score",
        };
        self.untested(PathStatus::Unjudgeable, format!("cannot be judged: it changes in {jobs}{remedy}"))
    }

    pub(super) fn evaluate(&self) -> Finding {
        if let Some((status, message)) = self.as_volatile() {
            return self.untested(status, message);
        }
        if self.new_changes().next().is_none() {
            return self.untested(PathStatus::Pass, "varies only in the baseline");
        }
        let rate = self.baseline_rate();
        let is_number = self.aspect == Aspect::Number;
        if self.is_always_replaced() {
            return self.unjudgeable();
        }
        let mut sizes = self.sizes(|run| run.size);
        let old = if is_number { self.old_percentiles() } else { [0.0; 100] };
        let centre = old[50];
        let range = old[90] - old[10];
        // Numbers that usually repeat, and otherwise jump across their range, are labels such as class ids.
        let is_class = is_number && rate < 0.5 && 6.0 * sizes.median() >= range * self.element_count();
        let labels = (is_class || !self.has_distance()).then(|| Labels::of(self));
        if !is_number && labels.as_ref().is_some_and(Labels::is_free_text) {
            return self.unjudgeable();
        }
        // Noise that grows with the value is more uniform in relative terms.
        let relative = is_number.then(|| self.sizes(Deviation::relative));
        if let Some(relative) = relative.filter(|relative| 1.2 * relative.tail_ratio() < sizes.tail_ratio()) {
            sizes = relative;
        }
        let threshold = if is_class || rate <= WRONG_RATE { 0.0 } else { self.wrong_threshold(&sizes) };
        let is_wrong = |run: &Deviation| (sizes.measure)(run) > threshold;
        let size = self.ranks(sizes.measure);
        let shift = self.ranks(|run| run.shift);
        let test = self.test([size, shift], centre, labels.as_ref(), self.outside_p_value(&sizes, threshold));
        let is_scalar = is_number && threshold > 0.0 && self.element_count() <= 1.0;
        let wrong_count = self.wrong_count_bound(is_wrong, if is_scalar { visible_share(&old, is_wrong) } else { 1.0 });
        let is_sparse = is_number && !is_class && rate < 0.5;
        let wrong_count = wrong_count.max(if is_sparse { self.possibly_doubled_count(&sizes) } else { 0.0 });
        let doubt = self.outliers(&sizes).or_else(|| labels?.doubt()).or_else(|| self.property_doubt());
        let doubt = doubt.or_else(|| Cap::of(self)?.doubt()).or_else(|| self.hidden_wrong_jobs(wrong_count));
        let doubt = doubt.or_else(|| self.hidden_shift(&sizes, [size, shift]).filter(|_| !is_class));
        let finding = match doubt {
            Some(doubt) => {
                let jobs = count(self.jobs_needed(self.proportions(is_wrong)[1].rate()));
                let remedy = if self.aspect == Aspect::Failure { "" } else { ", or add a rule or a score" };
                self.untested(
                    PathStatus::Inconclusive,
                    format!("{doubt}; replay about {jobs} jobs with a baseline{remedy}"),
                )
            }
            None => self.untested(PathStatus::Pass, format!("{} as in the baseline", self.verb())),
        };
        let larger = size.p_value().filter(|_| size.z > 0.0).map(|p_value| p_value / 2.0);
        Finding { test, larger, missed_rate: Some(wrong_count / self.job_count), ..finding }
    }

    fn verb(&self) -> &'static str {
        match self.aspect {
            Aspect::Length => "changes length",
            Aspect::Type(..) => "changes type or presence",
            _ => "changes",
        }
    }

    /// The lowest p-value of all tests, corrected for their number, and what it is evidence of.
    fn test(
        &self,
        [size, shift]: [Ranks; 2],
        centre: f64,
        labels: Option<&Labels<'_>>,
        outside: Option<f64>,
    ) -> Option<(f64, String)> {
        let verb = self.verb();
        let is_number = self.aspect == Aspect::Number;
        let is_list = self.element_count() > 1.0;
        let changed = self.paired.iter().filter(|row| row.new.is_changed()).count() as u64;
        let jobs = counted(changed, "job");
        let baseline = count(self.baseline_changes().count() as u64);
        let often = format!("{verb} in {jobs}, against {baseline} in the baseline");
        let much = format!("{verb} by {} than in the baseline", if size.z > 0.0 { "more" } else { "less" });
        let words = if is_number { ["lower", "higher"] } else { ["shorter", "longer"] };
        let direction = format!("is {} than in the baseline", words[usize::from(shift.z > 0.0)]);
        let size = Some(size).filter(|_| self.has_distance() || is_list);
        let peak = is_number.then(|| self.ranks(|run| run.peak));
        let relative = is_number.then(|| self.ranks(|run| run.relative_peak));
        let stretch = is_number.then(|| self.ranks(|run| run.stretch - centre * run.shift));
        let tail = lowest([size, peak, relative].map(|ranks| ranks?.tail_p_value));
        let positions = lowest(self.positions.iter().flat_map(|position| position.0.map(Signs::p_value)));
        let property = self.property_doubt().unwrap_or_else(|| DIFFERENT_PROPERTIES.to_owned());
        let cap = Cap::of(self).filter(|_| shift.p_value().is_some());
        let tests = [
            (self.signs(Deviation::is_changed).p_value(), &*often),
            (size.and_then(Ranks::p_value), &*much),
            (shift.p_value(), &*direction),
            (tail, "differs from the baseline in its largest changes"),
            (stretch.and_then(Ranks::p_value), "has another scale than in the baseline"),
            cap.as_ref().map_or((None, ""), |cap| (Some(cap.p_value), &*cap.message)),
            (positions, "differs from the baseline at one index"),
            (labels.and_then(Labels::p_value), "has one value more or less often than in the baseline"),
            (self.properties_p_value(), &*property),
            (outside, "changes differently in the jobs that the baseline did not run"),
        ];
        let p_value = lowest(tests.map(|(p_value, _)| p_value))?;
        // Earlier tests are easier to understand, so the first with strong evidence explains the result.
        let (_, message) = tests.iter().find(|(found, _)| found.is_some_and(|found| found <= p_value.max(1e-9)))?;
        Some((p_value, (*message).to_owned()))
    }

    /// Jobs outside the baseline have no pair, so they are compared with the baseline as a whole.
    fn outside_p_value(&self, sizes: &Sizes, wrong: f64) -> Option<f64> {
        if self.having.outside == 0 {
            return None;
        }
        let thresholds = [0.0, sizes.median(), sizes.exceeded_by(0.15, self.having.paired), wrong];
        let larger = thresholds.map(|threshold| self.proportions(|run| (sizes.measure)(run) > threshold));
        let all = larger.into_iter().chain([self.proportions(|run| run.shift > 0.0)]);
        lowest(all.map(|[outside, baseline]| outside.p_value(baseline)))
    }

    /// A job counts as wholly wrong beyond this size, which numeric noise exceeds in at most 2% of jobs.
    fn wrong_threshold(&self, sizes: &Sizes) -> f64 {
        let [p90, p98, max] = [0.1, 0.02, 0.0].map(|share| sizes.exceeded_by(share, self.having.paired));
        let threshold = (2.0 * p90).clamp(p98, 1.25 * max);
        match self.aspect {
            Aspect::Number => threshold,
            // A replaced key counts as one removed and one added.
            Aspect::Length => threshold.min(2.0 * self.most_elements()),
            _ => threshold.min(self.most_elements()),
        }
    }

    /// The upper 99% bound of the number of jobs that are wrong because of the new version. The margins of the jobs in
    /// and outside the baseline are combined as by Newcombe (1998).
    fn wrong_count_bound(&self, is_wrong: impl Fn(&Deviation) -> bool + Copy, visible: f64) -> f64 {
        let signs = self.signs(is_wrong);
        let [outside, baseline] = self.proportions(is_wrong);
        let paired_count = baseline.total as f64;
        let outside_count = outside.total as f64;
        let excess = f64::from(signs.new) - f64::from(signs.baseline);
        let margin = signs.excess_bound(paired_count) * paired_count - excess;
        let outside_excess = (outside.rate() - baseline.rate()) * outside_count;
        let outside_margin = libm::hypot(outside.margin(Z), baseline.margin(-Z)) * outside_count;
        // A wrong result does not show in a job that noise has changed as much.
        let visible = (visible - baseline.rate()).max(f64::EPSILON);
        let bound = (excess + outside_excess + libm::hypot(margin, outside_margin)) / visible;
        bound.clamp(0.0, paired_count + outside_count)
    }

    /// Noise in few jobs rarely affects both runs of one job, so pairs say little about its size. Returns the number of
    /// jobs that only the new run changes, unless those changes are shown to be less than twice the baseline's.
    fn possibly_doubled_count(&self, sizes: &Sizes) -> f64 {
        let rows = || self.paired.iter();
        let new: Vec<_> =
            rows().filter(|row| !row.baseline.is_changed()).map(|row| (sizes.measure)(&row.new)).collect();
        let doubled = rows().filter(|row| !row.new.is_changed()).map(|row| 2.0 * (sizes.measure)(&row.baseline));
        if is_smaller(&new, doubled.collect()) { 0.0 } else { new.len() as f64 * self.jobs_per_pair() }
    }

    /// A clear regression, as a share of the jobs that have the path: 5% of all jobs, or 10% of these.
    fn wrong_rate_max(&self) -> f64 {
        WRONG_RATE * (self.job_count / (self.having.paired + self.having.outside) as f64).min(2.0)
    }

    fn hidden_wrong_jobs(&self, wrong_count: f64) -> Option<String> {
        let having = self.having.paired + self.having.outside;
        let rate = wrong_count / having as f64;
        (rate >= self.wrong_rate_max()).then(|| {
            let share = percent_above(rate);
            let jobs = counted(having as u64, "job");
            format!("has too few jobs for its noise, which could hide a regression in {share} of {jobs}")
        })
    }

    fn hidden_shift(&self, sizes: &Sizes, [size, shift]: [Ranks; 2]) -> Option<String> {
        let root = (shift.count.max(size.count) as f64).sqrt();
        let effect = if sizes.tail_ratio() > 4.0 { HEAVY_SPREAD_EFFECT } else { SPREAD_EFFECT };
        let is_possible = size.z + Z > effect * root || shift.z.abs() + Z > SHIFT_EFFECT * root;
        // The standard deviation of rare noise is small, and a shift by it changes every job.
        (self.aspect == Aspect::Number && 4 * shift.count >= self.having.paired && is_possible)
            .then(|| "has too few jobs for its noise, which could hide a shift or twice the spread".to_owned())
    }

    /// Ranks cannot show that a few jobs changed, however large the changes are.
    fn outliers(&self, sizes: &Sizes) -> Option<String> {
        let is_number = self.aspect == Aspect::Number;
        let peaks = is_number.then(|| [self.sizes(|run| run.peak), self.sizes(|run| run.relative_peak)]);
        let counts = peaks.iter().flatten().chain([sizes]).map(|sizes| {
            let threshold = sizes.outlier_threshold(self.jobs_per_pair());
            self.new_changes().filter(|run| (sizes.measure)(run) > threshold).count() as u64
        });
        let jobs = counted(counts.max().filter(|count| *count > 0)?, "job");
        Some(format!("{} far more in {jobs} than in any baseline job, too rarely for a test", self.verb()))
    }

    /// With this many jobs, an unchanged version passes about 95% of the time.
    fn jobs_needed(&self, noise_rate: f64) -> u64 {
        let margin = self.wrong_rate_max() * (1.0 - noise_rate.min(NEARLY_ALL));
        let needed = ((Z * (noise_rate + margin).sqrt() + 1.65 * noise_rate.sqrt()) / margin).powi(2);
        let share = (self.having.paired + self.having.outside) as f64 / self.job_count;
        ((needed.max(400.0).max(2.0 * self.having.paired as f64) / share) as u64).next_multiple_of(100)
    }
}
