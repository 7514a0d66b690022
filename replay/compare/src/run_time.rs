//! How long jobs ran in each version. That also depends on the workers' hardware and load, so it never decides a verdict.

use serde::{Deserialize, Serialize};

use crate::display::{counted, number};

/// The run times of the jobs that succeeded in both versions. The old ones are `None` if no job has one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RunTime {
    pub jobs: u64,
    pub old_median_ms: Option<f64>,
    pub new_median_ms: f64,
    pub old_p95_ms: Option<f64>,
    pub new_p95_ms: f64,
    /// The new median divided by the old one.
    pub ratio: Option<f64>,
    /// The same for the sums, which also show a few jobs that became much slower.
    pub total_ratio: Option<f64>,
}

/// In microseconds.
#[derive(Debug, Default)]
pub(crate) struct RunTimes {
    old: Vec<u64>,
    new: Vec<u64>,
    only_new: Vec<u64>,
}

impl RunTimes {
    pub(crate) fn add(&mut self, old_us: Option<u64>, new_us: Option<u64>) {
        self.old.extend(new_us.and(old_us));
        if old_us.is_some() { &mut self.new } else { &mut self.only_new }.extend(new_us);
    }

    pub(crate) fn finish(self) -> Option<RunTime> {
        let new = if self.new.is_empty() { self.only_new } else { self.new };
        let jobs = new.len() as u64;
        let [new_median_ms, new_p95_ms, new_total_ms] = median_p95_total(new)?;
        let [old_median_ms, old_p95_ms, old_total_ms] =
            median_p95_total(self.old).map_or([None; 3], |old| old.map(Some));
        let ratio = old_median_ms.map(|old| new_median_ms / old);
        let total_ratio = old_total_ms.map(|old| new_total_ms / old);
        Some(RunTime { jobs, old_median_ms, new_median_ms, old_p95_ms, new_p95_ms, ratio, total_ratio })
    }
}

/// In milliseconds, and never zero.
fn median_p95_total(mut times_us: Vec<u64>) -> Option<[f64; 3]> {
    times_us.sort_unstable();
    let total = times_us.iter().copied().reduce(u64::saturating_add)?;
    let [median, p95] = [50, 95].map(|percent| times_us[(times_us.len() * percent).div_ceil(100) - 1]);
    Some([median, p95, total].map(|time_us| time_us.max(1) as f64 / 1e3))
}

/// A sentence for the reports.
pub(crate) fn describe(run_time: Option<&RunTime>) -> String {
    let Some(time) = run_time else { return "Run time: unknown.".to_owned() };
    let change =
        |old: Option<f64>, new| format!("{} → {} ms", old.map_or_else(|| "unknown".to_owned(), number), number(new));
    let median = change(time.old_median_ms, time.new_median_ms);
    let p95 = change(time.old_p95_ms, time.new_p95_ms);
    let ratio = time.ratio.map(|ratio| format!(" ({ratio:.2}×)")).unwrap_or_default();
    let total = time.total_ratio.map(|ratio| format!(", total {ratio:.2}×")).unwrap_or_default();
    format!("Run time of {}: median {median}{ratio}, p95 {p95}{total}.", counted(time.jobs, "job"))
}
