//! The distribution of the differences at a path, from counts in logarithmic buckets as in DDSketch (Masson et al.,
//! 2019).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    Measure,
    limits::{BIN_COUNT_MAX, BUCKET_COUNT_MAX},
};

/// Buckets per doubling of the value. Each is 1.1% wide.
const BUCKETS_PER_OCTAVE: f64 = 64.0;

/// The differences at a path, one per job: its largest there. Includes those that a rule or noise allows, but not jobs
/// with identical values.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Distribution {
    pub schema: String,
    pub path: String,
    pub measure: Measure,
    pub jobs: u64,
    /// Jobs whose difference counts as a change.
    pub changed: u64,
    pub min: f64,
    /// Percentiles are values that occurred, and are at most 1.1% too high.
    pub p50: f64,
    pub p90: f64,
    pub p99: f64,
    pub max: f64,
    /// At most 20 adjacent bins from `min` to `max`, on a logarithmic scale.
    pub histogram: Vec<Bin>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Bin {
    pub from: f64,
    pub to: f64,
    pub jobs: u64,
    pub changed: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Bucket {
    jobs: u64,
    changed: u64,
    max: f64,
}

impl Bucket {
    fn join(&mut self, other: Self) {
        *self =
            Self { jobs: self.jobs + other.jobs, changed: self.changed + other.changed, max: self.max.max(other.max) };
    }
}

/// Beyond [`BUCKET_COUNT_MAX`] buckets, the lowest are merged, which costs the smallest values their precision.
#[derive(Debug, Default)]
pub(crate) struct Sketch {
    buckets: BTreeMap<i32, Bucket>,
    min: Option<f64>,
}

impl Sketch {
    pub(crate) fn add(&mut self, value: f64, is_change: bool) {
        self.min = Some(self.min.map_or(value, |min| min.min(value)));
        let index = (value.max(f64::MIN_POSITIVE).log2() * BUCKETS_PER_OCTAVE).floor() as i32;
        self.buckets.entry(index).or_default().join(Bucket { jobs: 1, changed: is_change.into(), max: value });
        if self.buckets.len() > BUCKET_COUNT_MAX
            && let Some((_, lowest)) = self.buckets.pop_first()
            && let Some(mut next) = self.buckets.first_entry()
        {
            next.get_mut().join(lowest);
        }
    }

    /// `None` if nothing was added.
    pub(crate) fn finish(self, schema: String, path: String, measure: Measure) -> Option<Distribution> {
        let min = self.min?;
        let first = *self.buckets.first_key_value()?.0;
        let last = *self.buckets.last_key_value()?.0;
        let mut all = Bucket::default();
        self.buckets.values().for_each(|bucket| all.join(*bucket));
        let Bucket { jobs, changed, max } = all;
        let [p50, p90, p99] = [50, 90, 99].map(|percent| {
            let mut seen = 0;
            let reached = self.buckets.values().find(|bucket| {
                seen += bucket.jobs;
                100 * seen >= percent * jobs
            });
            reached.map_or(max, |bucket| bucket.max)
        });
        // A bin consists of whole buckets, so its counts are exact. The lowest bin takes the remainder, because a
        // narrower last bin would understate the tail.
        let width = (last - first) / BIN_COUNT_MAX + 1;
        let first = last + 1 - ((last - first) / width + 1) * width;
        let edge = |index: i32| (f64::from(index) / BUCKETS_PER_OCTAVE).exp2().clamp(min, max);
        let histogram = (first..=last).step_by(width as usize).map(|start| {
            let mut bin = Bucket::default();
            self.buckets.range(start..start + width).for_each(|(_, bucket)| bin.join(*bucket));
            let from = if start == first { min } else { edge(start) };
            let to = if start + width > last { max } else { edge(start + width) };
            Bin { from, to, jobs: bin.jobs, changed: bin.changed }
        });
        let histogram = histogram.collect();
        Some(Distribution { schema, path, measure, jobs, changed, min, p50, p90, p99, max, histogram })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_of_any_magnitude_fit_in_a_bounded_sketch() {
        let mut sketch = Sketch::default();
        (-30_000..30_000).map(|exponent| 1.02f64.powi(exponent)).chain([0.0, f64::MAX]).for_each(|value| {
            sketch.add(value, false);
        });
        assert_eq!(sketch.buckets.len(), BUCKET_COUNT_MAX);
        let found = sketch.finish(String::new(), String::new(), Measure::Absolute).unwrap();
        assert_eq!((found.min, found.max), (0.0, f64::MAX));
        assert_eq!(found.histogram.iter().map(|bin| bin.jobs).sum::<u64>(), 60_002);
    }
}
