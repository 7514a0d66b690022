//! Finds numbers that the new version caps or floors. That moves few of them, and hardly further than noise does.

use super::{
    deviation::{Aspect, Deviation},
    series::{Row, Series},
    statistics::binomial_tail,
};
use crate::{display::counted, limits::DOUBT_RATE};

/// The end of the new version's range that the baseline passes more clearly.
pub(super) struct Cap {
    /// Exact: in each of the jobs with the most extreme numbers, either run could have had that number.
    pub(super) p_value: f64,
    /// An estimate that also uses the old results, and the pile of equal numbers that a cap leaves.
    chance: f64,
    pub(super) message: String,
}

impl Cap {
    pub(super) fn of(series: &Series<'_>) -> Option<Self> {
        let ends = [(1.0, "high"), (-1.0, "low")].into_iter().filter(|_| series.aspect == Aspect::Number);
        ends.map(|(sign, side)| Self::at(series.paired, sign, side))
            .min_by(|one, other| one.chance.total_cmp(&other.chance))
    }

    fn at(rows: &[Row], sign: f64, side: &str) -> Self {
        let numbers = rows.iter().map(|row| {
            let value = |run: &Deviation| if run.is_changed() { run.value } else { row.old() };
            [value(&row.new), value(&row.baseline), row.old()].map(|bits| sign * f64::from_bits(bits))
        });
        let end = numbers.clone().map(|[new, ..]| new).fold(f64::MIN, f64::max);
        let [baseline, old] = [1, 2].map(|run| numbers.clone().filter(|runs| runs[run] > end).count());
        let tied = [0, 1, 2].map(|run| numbers.clone().filter(|runs| runs[run] == end).count());
        // The old results may differ from both runs, so they only ever confirm the baseline.
        let beyond = libm::pow(2.0 / 3.0, (baseline + old.min(baseline)) as f64);
        let pile = binomial_tail(tied[0].saturating_sub(1), tied[1] + tied[2].max(tied[1]), 1.0 / 3.0);
        let jobs = counted(baseline as u64, "job");
        Self {
            p_value: libm::exp2(1.0 - baseline as f64).min(1.0),
            chance: if baseline > 0 { beyond * pile } else { 1.0 },
            message: format!("seems to be clipped: it is never as {side} as in {jobs} of the baseline"),
        }
    }

    pub(super) fn doubt(self) -> Option<String> {
        (2.0 * self.chance < DOUBT_RATE).then_some(self.message)
    }
}
