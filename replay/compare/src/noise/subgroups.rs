//! Tests each noisy path within each group of jobs.

use super::{
    deviation::{Aspect, Deviation, label},
    series::Row,
    statistics::binomial_tail,
};
use crate::{
    GroupFinding, PathStatus, PathVerdict,
    groups::{
        Field, Group,
        screening::{Levels, Ranking, surprise},
    },
    limits::{DOUBT_RATE, ERROR_RATE, GROUP_ERROR_RATE, GROUP_JOB_COUNT_MIN},
};

/// For the new run being the odd one of three this often, in a group that changes nearly always.
const SATURATED_P_VALUE_MAX: f64 = 0.15;

type Measure = fn(&Deviation) -> f64;

/// The measures that a regression raises, with their descriptions.
fn directions(aspect: Aspect, rows: &[Row]) -> &'static [(Measure, &'static str)] {
    const SIZE: (Measure, &str) = (|run| run.size, "changes more");
    match aspect {
        Aspect::Failure => &[(|run| if run.value == label(&[1]) { run.size } else { -run.size }, "is more frequent")],
        Aspect::Number if is_proportional(rows) => {
            &[(relative_shift, "is higher"), (|run| -relative_shift(run), "is lower"), (Deviation::relative, SIZE.1)]
        }
        Aspect::Number => &[(|run| run.shift, "is higher"), (|run| -run.shift, "is lower"), SIZE],
        Aspect::Length => &[(|run| run.shift, "is longer"), (|run| -run.shift, "is shorter"), SIZE],
        _ => &[SIZE],
    }
}

/// One measure of one path in all jobs.
struct Direction {
    description: &'static str,
    /// Of the new run minus the baseline.
    levels: Levels,
    /// Of the new run minus the mean of the other two, which is less noisy but has no exact test.
    residuals: Levels,
    /// By job: whether the new run, and the baseline, exceed nine in ten baseline jobs.
    is_large: Vec<[bool; 2]>,
    large_rate: f64,
}

/// Whether noise is more uniform in relative terms, because it grows with the value. Both runs count alike.
fn is_proportional(rows: &[Row]) -> bool {
    let tail_ratio = |measure: Measure| {
        let runs = rows.iter().filter(|row| row.is_paired).flat_map(|row| [&row.new, &row.baseline]);
        let mut sizes: Vec<_> = runs.filter(|run| run.is_changed()).map(measure).collect();
        sizes.sort_unstable_by(f64::total_cmp);
        sizes[sizes.len() * 95 / 100] / sizes[sizes.len() / 2]
    };
    1.2 * tail_ratio(Deviation::relative) < tail_ratio(|run| run.size)
}

fn relative_shift(run: &Deviation) -> f64 {
    Deviation { size: run.shift, ..*run }.relative()
}

impl Direction {
    fn new((measure, description): (Measure, &'static str), rows: &[Row], paired_count: u32, index_end: usize) -> Self {
        let mut sizes: Vec<_> = rows.iter().map(|row| measure(&row.baseline)).filter(|size| *size > 0.0).collect();
        sizes.sort_unstable_by(|one, other| other.total_cmp(one));
        // Changed labels all have the same size, and are all large.
        let threshold = sizes.get(paired_count as usize / 10).copied().unwrap_or(f64::MIN_POSITIVE);
        let mut is_large = vec![[false; 2]; index_end];
        for row in rows {
            is_large[row.job as usize] = [&row.new, &row.baseline].map(|run| measure(run) >= threshold);
        }
        let large_rate = (sizes.partition_point(|size| *size >= threshold) + 1) as f64 / f64::from(paired_count + 1);
        let [levels, residuals] = [1.0, 0.5].map(|weight| {
            let difference = |row: &Row| (row.job, measure(&row.new) - weight * measure(&row.baseline));
            Levels::new(rows.iter().filter(|row| row.is_paired).map(difference), paired_count, index_end)
        });
        Self { description, levels, residuals, is_large, large_rate }
    }

    /// The surprise of the group's large changes if it is as noisy as other jobs, or 0 if its baseline suggests that it
    /// is noisier. Unlike the test, this needs few jobs and no pairs.
    fn excess(&self, jobs: &[u32], compared_count: u32, paired_count: u32, is_label: bool) -> f64 {
        let mut counts = [[0; 2]; 2];
        for [new, baseline] in jobs.iter().map(|job| self.is_large[*job as usize].map(usize::from)) {
            counts[new][baseline] += 1;
        }
        let [[_, only_baseline], [only_new, both]] = counts;
        let new = only_new + both;
        let is_tripled = new * paired_count as usize >= 3 * (only_baseline + both) * compared_count as usize;
        // Labels that often change anyway cannot change three times as often.
        let is_saturated = is_label
            && paired_count == compared_count
            && 4 * new >= 3 * compared_count as usize
            && binomial_tail(only_new, 2 * only_baseline, 1.0 / 3.0) <= SATURATED_P_VALUE_MAX;
        let is_unexplained = new >= GROUP_JOB_COUNT_MIN && (is_tripled || is_saturated);
        if is_unexplained { surprise(new as u32, compared_count, self.large_rate) } else { 0.0 }
    }
}

/// A group that may be worse at a path, before the correction for all groups and paths.
struct Candidate {
    path_index: usize,
    finding: GroupFinding,
    concentration: f64,
    p_value: f64,
    excess: f64,
    /// Each job has a pair of numbers, so the p-value says much even about a small group.
    is_dense: bool,
}

/// The groups in which the new version is worse.
#[derive(Debug, Default)]
pub(crate) struct FailedGroups {
    /// The worst first.
    pub(crate) all: Vec<GroupFinding>,
    /// The worst one at a path that did not fail over all jobs.
    pub(crate) decisive: Option<GroupFinding>,
    /// The worst one that prevents a pass without failing its test.
    pub(crate) doubtful: Option<GroupFinding>,
}

#[derive(Default)]
pub(super) struct Subgroups {
    concentrations: Vec<f64>,
    candidates: Vec<Candidate>,
}

impl Subgroups {
    /// `is_paired` has an entry for each job, which is `None` if the job was not compared.
    pub(super) fn add_path(
        &mut self,
        (path_index, path, aspect): (usize, &str, Aspect),
        rows: &[Row],
        is_paired: &[Option<bool>],
        fields: &[Field],
    ) {
        let total = is_paired.iter().filter(|is| **is == Some(true)).count() as u32;
        let is_number = aspect == Aspect::Number;
        // Numbers that usually repeat may be class ids.
        let is_label = !is_number || 2 * rows.len() < total as usize;
        let directions: Vec<_> =
            directions(aspect, rows).iter().map(|one| Direction::new(*one, rows, total, is_paired.len())).collect();
        // Only the jobs that deviate have a row with their old number.
        let by_old = (is_number && 4 * rows.len() >= 3 * is_paired.iter().flatten().count()).then(|| {
            let numbers = rows.iter().map(|row| (f64::from_bits(row.old()), row.job));
            Field::of_numbers(format!("old {path}"), numbers.collect())
        });
        for group @ Group { jobs, .. } in fields.iter().chain(&by_old).flat_map(Field::groups) {
            let compared = || jobs.iter().filter_map(|job| is_paired[*job as usize]);
            let compared_count = compared().count() as u32;
            let paired_count = compared().filter(|is_paired| *is_paired).count() as u32;
            let mut concentration = 0.0_f64;
            let mut lowest = (1.0, "");
            let mut highest = (0.0, "");
            for direction in &directions {
                let tally = direction.levels.tally(jobs, paired_count);
                concentration = concentration.max(tally.concentration(&direction.levels.all));
                let p_value = tally.p_value() * directions.len() as f64;
                let mut excess = 0.0;
                // Both runs move away from an extreme old number, so large changes are no surprise there.
                if by_old.as_ref().is_none_or(|by_old| by_old.name != group.field) {
                    excess = direction.excess(jobs, compared_count, paired_count, is_label);
                    if p_value <= ERROR_RATE {
                        excess = excess.max(direction.residuals.positive_concentration(jobs, paired_count));
                    }
                }
                lowest = if p_value < lowest.0 { (p_value, direction.description) } else { lowest };
                highest = if excess > highest.0 { (excess, direction.description) } else { highest };
            }
            self.concentrations.push(concentration);
            if lowest.0 <= ERROR_RATE || libm::exp(-highest.0) <= ERROR_RATE {
                let description = if lowest.0 <= ERROR_RATE { lowest.1 } else { highest.1 };
                let problem = format!("{description} than in the baseline");
                let finding = GroupFinding::new(group, compared_count.into(), path, &problem);
                self.candidates.push(Candidate {
                    path_index,
                    finding,
                    concentration,
                    p_value: lowest.0,
                    is_dense: !is_label && 10 * paired_count >= 9 * compared_count,
                    excess: highest.0,
                });
            }
        }
    }

    /// Lowers the status of the paths at which a group is worse, or may be.
    pub(super) fn finish(mut self, paths: &mut [PathVerdict]) -> FailedGroups {
        let ranking = Ranking::new(self.concentrations);
        let strength = |candidate: &Candidate| candidate.concentration.max(candidate.excess);
        self.candidates.sort_by(|one, other| strength(other).total_cmp(&strength(one)));
        let overall: Vec<_> = paths.iter().map(|path| path.status).collect();
        let mut has_doubt = vec![false; paths.len()];
        let mut failed = FailedGroups::default();
        for Candidate { path_index, finding, concentration, p_value, excess, is_dense } in self.candidates {
            let path = &mut paths[path_index];
            // Where many groups are noisier than the rest, one of them has an excess by chance.
            let noisier_count = ranking.rare_count_above(concentration, ERROR_RATE) as f64;
            let is_chance = is_dense && p_value * noisier_count > ERROR_RATE;
            let p_value = ranking.adjusted(p_value, concentration);
            let group = format!("a group of jobs by {}", finding.field);
            if overall[path_index] == PathStatus::Fail {
                // A change of all jobs shows in every group, and says nothing about it.
                let stands_out = p_value <= GROUP_ERROR_RATE && ranking.is_rare(concentration, DOUBT_RATE);
                failed.all.extend(stands_out.then_some(finding));
            } else if p_value <= GROUP_ERROR_RATE {
                if path.status != PathStatus::Fail {
                    path.status = PathStatus::Fail;
                    path.message = format!("differs from the baseline in {group}");
                    path.p_value = Some(p_value * ERROR_RATE / GROUP_ERROR_RATE);
                }
                failed.decisive.get_or_insert_with(|| finding.clone());
                failed.all.push(finding);
            } else if (p_value <= ERROR_RATE || !is_chance && ranking.is_rare(excess, ERROR_RATE / 2.0))
                && path.status != PathStatus::Fail
                && !std::mem::replace(&mut has_doubt[path_index], true)
            {
                path.status = PathStatus::Inconclusive;
                path.message = format!("may differ from the baseline in {group}; replay more of them with a baseline");
                failed.doubtful.get_or_insert(finding);
            }
        }
        failed
    }
}
