//! Differences by schema and path, for one job or aggregated over all jobs.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{
    limits::PATH_COUNT_MAX,
    noise::Key,
    number::Distance,
    path::{self, Step},
    rules::Tolerance,
    summary::{Example, Extremes},
    worst::{Measure, Size},
};

/// A path in the results of one schema. When there are too many paths, the lowest in this order are kept.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Location {
    depth: usize,
    pub(crate) path: String,
    pub(crate) schema: Arc<str>,
}

impl Location {
    pub(crate) fn new(prefix: &str, steps: &[Step<'_>], schema: &Arc<str>) -> Self {
        Self { depth: steps.len(), path: path::below(prefix, path::text(steps)), schema: schema.clone() }
    }

    /// The location of a result property outside the payload.
    pub(crate) fn metadata(path: &str, schema: &Arc<str>) -> Self {
        Self { depth: 0, path: path.to_owned(), schema: schema.clone() }
    }

    /// A hash that identifies the location in the spool file.
    pub(crate) fn digest(&self) -> u64 {
        xxh3_64_with_seed(self.path.as_bytes(), xxh3_64(self.schema.as_bytes()))
    }
}

/// Flags that describe how two values differ, apart from the magnitude.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Kinds(pub(crate) u8);

impl Kinds {
    /// A different value of the same type, such as a different string.
    pub(crate) const VALUE: Self = Self(1);
    /// A value is missing or empty, or has another type or length.
    pub(crate) const STRUCTURE: Self = Self(2);
    /// The difference exceeds a tolerance, cosine or bit-error limit that a rule sets for the path, or breaks `exact`.
    pub(crate) const OVER_LIMIT: Self = Self(4);

    pub(crate) fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

/// How the values at a path differ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Change {
    pub(crate) kinds: Kinds,
    #[serde(with = "SpooledExtremes")]
    pub(crate) extremes: Extremes,
}

/// The spool format has no field names, so it cannot omit fields as the JSON does.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Extremes")]
struct SpooledExtremes {
    absolute_max: Option<f64>,
    relative_max: Option<f64>,
    cosine_min: Option<f64>,
    bit_error_rate_max: Option<f64>,
}

impl Change {
    /// A difference that exceeds the limit of a rule.
    pub(crate) fn over_limit(extremes: Extremes) -> Self {
        Self { kinds: Kinds::OVER_LIMIT, extremes }
    }

    /// A difference between two numbers that `tolerance`, if a rule sets one, does not allow.
    pub(crate) fn of_numbers(distance: Distance, tolerance: Option<Tolerance>) -> Self {
        let Distance { absolute, relative } = distance;
        let extremes = Extremes { absolute_max: Some(absolute), relative_max: Some(relative), ..Extremes::default() };
        if tolerance.is_some() { Self::over_limit(extremes) } else { Self { extremes, ..Self::default() } }
    }

    pub(crate) fn is_over_limit(&self) -> bool {
        self.kinds.contains(Kinds::OVER_LIMIT)
    }

    pub(crate) fn magnitude(&self) -> Option<(Measure, f64)> {
        let Extremes { absolute_max, cosine_min, bit_error_rate_max, .. } = self.extremes;
        let cosine = cosine_min.map(|similarity| (Measure::CosineDistance, 1.0 - similarity));
        let bits = bit_error_rate_max.map(|rate| (Measure::BitErrorRate, rate));
        cosine.or(bits).or(absolute_max.map(|absolute| (Measure::Absolute, absolute)))
    }

    /// What the change is ranked by.
    pub(crate) fn size(&self) -> Size {
        match self.magnitude() {
            _ if self.kinds.contains(Kinds::STRUCTURE) => (Measure::Structure, None),
            Some((measure, value)) => (measure, Some(value)),
            None => (Measure::Content, None),
        }
    }

    fn join(&mut self, other: &Self) {
        self.kinds.0 |= other.kinds.0;
        self.extremes.join(&other.extremes);
    }
}

impl From<Kinds> for Change {
    fn from(kinds: Kinds) -> Self {
        Self { kinds, ..Self::default() }
    }
}

/// The aggregated differences at one location.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Difference {
    /// How many jobs differ there.
    pub(crate) job_count: u64,
    pub(crate) change: Change,
    /// From the lowest job.
    pub(crate) example: Example,
    /// Within one job: the element of an array that differs most, unless that is `example`.
    pub(crate) largest: Option<Example>,
    /// Within one job: the tests that decide whether this is noise. `None` for a difference that cannot be.
    pub(crate) keys: Vec<Option<Key>>,
}

/// The lowest [`PATH_COUNT_MAX`] locations. A location that is among the lowest overall is also among the lowest of
/// every job that has it, so its counts are complete regardless of job order.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Differences {
    locations: BTreeMap<Location, Difference>,
    /// Some locations were omitted.
    pub(crate) is_truncated: bool,
    /// Counts each call of [`Self::add`], also at a known location.
    pub(crate) add_count: u64,
}

impl Differences {
    /// Adds a difference of the same job.
    pub(crate) fn add(
        &mut self,
        location: Location,
        change: Change,
        key: Option<Key>,
        example: impl FnOnce() -> Example,
    ) {
        self.add_count += 1;
        if self.locations.len() == PATH_COUNT_MAX && self.locations.keys().next_back() < Some(&location) {
            self.is_truncated = true;
            return;
        }
        match self.locations.entry(location) {
            Entry::Occupied(mut state) => {
                let state = state.get_mut();
                if change.size() > state.change.size() {
                    state.largest = Some(example());
                }
                state.change.join(&change);
                if !state.keys.contains(&key) {
                    state.keys.push(key);
                }
            }
            Entry::Vacant(vacant) => {
                vacant.insert(Difference { job_count: 1, change, example: example(), largest: None, keys: vec![key] });
            }
        }
        self.truncate();
    }

    /// Merges the differences of other jobs.
    pub(crate) fn merge(&mut self, others: Differences) {
        self.is_truncated |= others.is_truncated;
        for (location, other) in others.locations {
            match self.locations.entry(location) {
                Entry::Occupied(mut state) => {
                    let state = state.get_mut();
                    state.job_count += other.job_count;
                    state.change.join(&other.change);
                    if other.example.job < state.example.job {
                        state.example = other.example;
                    }
                }
                Entry::Vacant(vacant) => {
                    vacant.insert(other);
                }
            }
            self.truncate();
        }
    }

    fn truncate(&mut self) {
        if self.locations.len() > PATH_COUNT_MAX {
            self.locations.pop_last();
            self.is_truncated = true;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.locations.is_empty()
    }

    pub(crate) fn get(&self, location: &Location) -> Option<&Difference> {
        self.locations.get(location)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Location, &Difference)> {
        self.locations.iter()
    }
}
