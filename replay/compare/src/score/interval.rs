//! The confidence interval of a mean paired difference.
//!
//! The paired t interval is too narrow when few jobs differ, and has no width when none does. As in Wilson's interval
//! (JASA 22, 1927), each end therefore uses the variance that the differences would have if that end were the true
//! mean. Moving a share of the jobs to the most extreme difference, `reach` away from the mean, moves the mean by
//! `gap`, and raises the variance by at most `gap * (reach - gap)`. Each end solves
//!
//! ```text
//! gap² = z² * (variance + gap * (reach - gap)) / jobs
//! ```
//!
//! For true and false without a discordant pair, this is Tango's interval (Statistics in Medicine 17, 1998). With many
//! jobs, it approaches the t interval.

use serde::{Deserialize, Serialize};

/// The normal quantile of a two-sided 95% interval.
const Z: f64 = 1.959_964;

/// The mean scores of some jobs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Estimate {
    pub jobs: u64,
    pub old_mean: f64,
    pub new_mean: f64,
    /// New minus old.
    pub difference: f64,
    /// The ends of the difference's 95% confidence interval.
    pub low: f64,
    pub high: f64,
}

impl Estimate {
    /// `pairs` are old and new scores, and `width` is the most that a score can change. `None` without a pair.
    pub(super) fn of(pairs: impl ExactSizeIterator<Item = [f64; 2]> + Clone, width: f64) -> Option<Self> {
        let jobs = pairs.len() as u64;
        if jobs == 0 {
            return None;
        }
        let count = jobs as f64;
        let [old_mean, new_mean] = [0, 1].map(|side| pairs.clone().map(|pair| pair[side]).sum::<f64>() / count);
        let differences = pairs.map(|[old, new]| new - old);
        let difference = differences.clone().sum::<f64>() / count;
        let variance = differences.map(|one| (one - difference).powi(2)).sum::<f64>() / (count - 1.0).max(1.0);
        let weight = 1.0 + count / (Z * Z);
        let gap = |reach: f64| ((reach + (reach * reach + 4.0 * weight * variance).sqrt()) / (2.0 * weight)).min(reach);
        let low = difference - gap(width + difference);
        let high = difference + gap(width - difference);
        Some(Self { jobs, old_mean, new_mean, difference, low, high })
    }
}
