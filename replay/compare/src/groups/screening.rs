//! Tests hundreds of groups without spreading the error rate evenly over them.
//!
//! If two runs are exchangeable, the sign of each job's difference is a fair coin, whatever its magnitude. Groups are
//! therefore ranked by how unusual their magnitudes are, and the first few get most of the error rate for a test of
//! their signs. The ranking never sees a sign, so this weighted Bonferroni correction is valid.

const LEVEL_COUNT: usize = 12;
/// With more differences, the normal approximation replaces the exact test.
const EXACT_COUNT_MAX: u32 = 64;
/// The share of the error rate that is spread evenly.
const EVEN_SHARE: f64 = 0.1;

/// Minus the logarithm of Chernoff's bound on the chance of `count` or more events in `total` jobs at `rate`.
pub(crate) fn surprise(count: u32, total: u32, rate: f64) -> f64 {
    let [count, total] = [count, total].map(f64::from);
    let term = |found: f64, expected: f64| if found > 0.0 { found * libm::log(found / expected) } else { 0.0 };
    if count > total * rate { term(count, total * rate) + term(total - count, total * (1.0 - rate)) } else { 0.0 }
}

/// Each job's difference as a signed level: 0 for none, at least 2 in the largest half, 3 in the largest quarter, and
/// so on.
pub(crate) struct Levels {
    by_job: Vec<i8>,
    pub(crate) all: Tally,
}

impl Levels {
    /// `differences` belong to `total` jobs, and may omit zeros. All indexes are below `index_end`.
    pub(crate) fn new(differences: impl Iterator<Item = (u32, f64)>, total: u32, index_end: usize) -> Self {
        let mut sorted: Vec<_> = differences.filter(|(_, difference)| *difference != 0.0).collect();
        sorted.sort_unstable_by_key(|(_, difference)| std::cmp::Reverse(difference.abs().to_bits()));
        let mut levels = Self { by_job: vec![0; index_end], all: Tally { total, ..Tally::default() } };
        let mut rank = 0;
        for tied in sorted.chunk_by(|one, other| one.1.abs() == other.1.abs()) {
            rank += tied.len() as u32;
            let level = ((total / rank).max(1).ilog2() as i8 + 1).min(LEVEL_COUNT as i8 - 1);
            for (job, difference) in tied {
                let level = if *difference > 0.0 { level } else { -level };
                levels.by_job[*job as usize] = level;
                levels.all.add(level);
            }
        }
        levels
    }

    /// The [`surprise`] of this many large positive differences in a random group.
    pub(crate) fn positive_concentration(&self, jobs: &[u32], total: u32) -> f64 {
        self.tally(jobs, total).only_positive().concentration(&self.all.only_positive())
    }

    /// `total` is the number of `jobs` that could have a difference.
    pub(crate) fn tally(&self, jobs: &[u32], total: u32) -> Tally {
        let mut tally = Tally { total, ..Tally::default() };
        jobs.iter().for_each(|job| tally.add(self.by_job[*job as usize]));
        tally
    }
}

/// The positive and the negative differences of some jobs, by level.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tally {
    counts: [[u32; 2]; LEVEL_COUNT],
    total: u32,
}

impl Tally {
    fn add(&mut self, level: i8) {
        self.counts[usize::from(level.unsigned_abs())][usize::from(level < 0)] += u32::from(level != 0);
    }

    fn only_positive(self) -> Self {
        Self { counts: self.counts.map(|[positive, _]| [positive, 0]), ..self }
    }

    /// The [`surprise`] of this many large differences in a random group of `all` jobs. It ignores their signs.
    pub(crate) fn concentration(&self, all: &Self) -> f64 {
        let mut count = 0;
        let mut overall = 0;
        let by_level = self.counts.iter().zip(&all.counts).rev().map(|(own, others)| {
            count += own[0] + own[1];
            overall += others[0] + others[1];
            surprise(count, self.total, f64::from(overall) / f64::from(all.total))
        });
        by_level.fold(0.0, f64::max)
    }

    /// The chance that random signs give at least this sum of levels. A chance above about 10% is returned as 1.
    pub(crate) fn p_value(&self) -> f64 {
        let levels = || self.counts.iter().enumerate().filter(|(_, counts)| **counts != [0; 2]);
        let [positive, negative] =
            [0, 1].map(|sign| levels().map(|(level, of)| level * of[sign] as usize).sum::<usize>());
        let variance: f64 = levels().map(|(level, of)| (level * level) as f64 * f64::from(of[0] + of[1])).sum();
        let sum = positive as f64 - negative as f64;
        if sum <= 1.3 * variance.sqrt() {
            return 1.0;
        }
        if self.counts.iter().flatten().sum::<u32>() > EXACT_COUNT_MAX {
            let continuity = levels().next().map_or(0.0, |(level, _)| level as f64);
            return libm::erfc((sum - continuity) / (2.0 * variance).sqrt()) / 2.0;
        }
        // The distribution of the sum of the negative levels, up to the observed one.
        let mut chances = vec![0.0; negative + 1];
        chances[0] = 1.0;
        for level in levels().flat_map(|(level, of)| std::iter::repeat_n(level, (of[0] + of[1]) as usize)) {
            for sum in (0..=negative).rev() {
                chances[sum] = (chances[sum] + sum.checked_sub(level).map_or(0.0, |rest| chances[rest])) / 2.0;
            }
        }
        chances.iter().sum()
    }
}

/// The concentrations of all tested groups, the highest first.
pub(crate) struct Ranking(Vec<f64>);

impl Ranking {
    pub(crate) fn new(mut concentrations: Vec<f64>) -> Self {
        concentrations.sort_unstable_by(|one, other| other.total_cmp(one));
        Self(concentrations)
    }

    /// Corrects a group's p-value for all groups. The weights 1/2, 1/6, 1/12, … add up to 1.
    pub(crate) fn adjusted(&self, p_value: f64, concentration: f64) -> f64 {
        let rank = self.0.partition_point(|other| *other >= concentration) as f64;
        p_value / ((1.0 - EVEN_SHARE) / (rank * (rank + 1.0)) + EVEN_SHARE / self.0.len() as f64)
    }

    /// The number of higher concentrations that are [rare](Self::is_rare).
    pub(crate) fn rare_count_above(&self, concentration: f64, rate: f64) -> usize {
        self.0.partition_point(|other| *other > concentration && self.is_rare(*other, rate))
    }

    /// Whether chance gives any of the groups this [`surprise`] at most at `rate`.
    pub(crate) fn is_rare(&self, surprise: f64, rate: f64) -> bool {
        libm::exp(-surprise) * self.0.len() as f64 <= rate
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p_values_match_all_sign_flips_and_the_ranking_ignores_signs() {
        let jobs: Vec<_> = (0..10).collect();
        let flips = (0..1024).map(|signs| {
            let signed = |job: &u32| (*job, f64::from(1 + job) * if signs >> job & 1 == 1 { -1.0 } else { 1.0 });
            let levels = Levels::new(jobs.iter().map(signed), 40, 40);
            let tally = levels.tally(&jobs, 10);
            (tally.p_value(), tally.concentration(&levels.all))
        });
        let flips: Vec<_> = flips.collect();
        assert_eq!(flips[0].0, 1.0 / 1024.0);
        for (p_value, concentration) in &flips {
            assert_eq!(flips.iter().filter(|(other, _)| other <= p_value).count() as f64, 1024.0 * p_value);
            assert_eq!(*concentration, flips[0].1);
        }
    }
}
