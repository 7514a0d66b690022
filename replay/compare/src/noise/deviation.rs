//! How one run of a job deviates from the old result, by path. The elements of an array are not independent, so they
//! add up to one deviation.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    Column, properties,
    shape::{Maps, PathId},
    volatile::{self, Time},
};
use crate::{
    FAILURE_PATH, Outcome,
    json::Value,
    limits::{PATH_COUNT_MAX, POSITION_COUNT_MAX},
    path::{self, Step},
};

/// Numbers are clamped to this, so that sums of their products stay finite.
const NUMBER_MAX: f64 = 1e140;

/// Each aspect of a path is tested on its own: noise in a number does not explain a null.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Aspect {
    Failure,
    /// A number or a time.
    Number,
    /// Any other value.
    Label,
    Uuid,
    /// Elements of an array, or dynamic keys of an object, that only one result has.
    Length,
    /// A change between two types, in either direction.
    Type(Type, Type),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Type {
    Absent,
    Null,
    Empty,
    Bool,
    Number,
    String,
    Array,
    Object,
}

impl Type {
    fn of(value: Option<&Value<'_>>) -> Self {
        match value {
            None => Self::Absent,
            Some(Value::Null) => Self::Null,
            Some(Value::Bool(_)) => Self::Bool,
            Some(Value::Number(_)) => Self::Number,
            Some(Value::String(text)) if text.is_empty() => Self::Empty,
            Some(Value::String(_)) => Self::String,
            Some(Value::Array(_)) => Self::Array,
            Some(Value::Object(_)) => Self::Object,
        }
    }

    fn of_bytes(bytes: &[u8]) -> Self {
        match bytes {
            [] => Self::Empty,
            b"null" | b"NaN" => Self::Null,
            _ => Self::String,
        }
    }
}

/// An aspect of a path. Shallow paths sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Key {
    depth: usize,
    pub(super) path: PathId,
    pub(super) aspect: Aspect,
}

/// An old value and another one.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Values<'a> {
    Json(Option<&'a Value<'a>>, Option<&'a Value<'a>>),
    Bytes(&'a [u8], &'a [u8]),
    /// Elements of raw arrays.
    Numbers(f64, f64),
    /// The payloads have different formats.
    Formats,
}

/// All zero if the run has the old values.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Deviation {
    /// The number of values that differ.
    pub(super) count: u32,
    /// The sum of the distances. Two labels have a distance of 1.
    pub(super) size: f64,
    /// The largest distance.
    pub(super) peak: f64,
    /// The largest distance relative to its old number. It is at most 1, so noise near zero is no outlier.
    pub(super) relative_peak: f64,
    /// The sum of the old magnitudes.
    pub(super) scale: f64,
    /// The sum of the signed differences; for labels, of their lengths.
    pub(super) shift: f64,
    /// The sum of each signed difference times the old number.
    pub(super) stretch: f64,
    /// The first value that differs, in the old result and in this run: the bits of a number, or a [`label`].
    #[serde(with = "postcard::fixint::le")]
    pub(super) old: u64,
    #[serde(with = "postcard::fixint::le")]
    pub(super) value: u64,
    /// Each value could be a later reading of a clock.
    pub(super) is_time: bool,
    /// Set if each value is a time, and it is known when both results were appended.
    pub(super) time: Option<Time>,
    /// The [`properties`] of the old values and of this run's.
    pub(super) properties: [u64; 2],
}

impl Deviation {
    pub(super) fn is_changed(&self) -> bool {
        self.count > 0
    }

    pub(super) fn relative(&self) -> f64 {
        self.size / self.scale.max(1.0 / NUMBER_MAX)
    }

    pub(super) fn of_numbers(old: f64, new: f64, distance: Option<f64>) -> Self {
        let size = distance.unwrap_or((new - old).abs()).clamp(f64::MIN_POSITIVE, NUMBER_MAX);
        let shift = size.copysign(new - old);
        let bounded = old.clamp(-NUMBER_MAX, NUMBER_MAX);
        let scale = bounded.abs();
        let stretch = shift * bounded;
        let is_time = volatile::is_later_time(old, new);
        let relative_peak = size / (scale + size);
        let properties = [old, new].map(properties::of_number);
        let old = bounded.to_bits();
        let value = new.to_bits();
        Self {
            count: 1,
            size,
            peak: size,
            relative_peak,
            scale,
            shift,
            stretch,
            old,
            value,
            is_time,
            time: None,
            properties,
        }
    }

    fn of_labels(old: &[u8], new: &[u8]) -> Self {
        let shift = new.len() as f64 - old.len() as f64;
        Self { count: 1, size: 1.0, peak: 1.0, shift, old: label(old), value: label(new), ..Self::default() }
    }

    fn join(&mut self, other: Self) {
        if !self.is_changed() {
            *self = other;
            return;
        }
        self.count += 1;
        self.size += other.size;
        self.peak = self.peak.max(other.peak);
        self.relative_peak = self.relative_peak.max(other.relative_peak);
        self.scale += other.scale;
        self.shift += other.shift;
        self.stretch += other.stretch;
        self.is_time &= other.is_time;
        self.time = self.time.zip(other.time).map(|(one, other)| one.join(other));
        self.add_properties(other.properties);
    }

    fn add_properties(&mut self, [old, new]: [u64; 2]) {
        self.properties = [self.properties[0] | old, self.properties[1] | new];
    }
}

/// A hash that is the same for a string and for a payload that consists of that string in quotes.
pub(super) fn label(bytes: &[u8]) -> u64 {
    xxh3_64(if let [b'"', text @ .., b'"'] = bytes { text } else { bytes })
}

fn of_types(old: Type, new: Type) -> (Aspect, Deviation) {
    (Aspect::Type(old.min(new), old.max(new)), Deviation::of_labels(&[old as u8], &[new as u8]))
}

/// Digits alone are more often an id than a number, unless they are the whole payload.
fn of_texts(old: &[u8], new: &[u8], is_payload: bool) -> (Aspect, Deviation) {
    if let (Ok(one), Ok(other)) = (str::from_utf8(old), str::from_utf8(new)) {
        let one = one.trim().trim_matches('"');
        let other = other.trim().trim_matches('"');
        if volatile::are_uuids(one, other) {
            return (Aspect::Uuid, Deviation::of_labels(old, new));
        }
        let number = |text: &str| {
            let number = text.parse().ok().filter(|number: &f64| number.is_finite());
            number.filter(|number| is_payload || text.contains('.') || volatile::epoch_unit(*number).is_some())
        };
        let times = || Some((volatile::parse_time(one)?, volatile::parse_time(other)?));
        if let Some((old, new)) = number(one).zip(number(other)).or_else(times) {
            return (Aspect::Number, Deviation::of_numbers(old, new, None));
        }
    }
    (Aspect::Label, Deviation::of_labels(old, new))
}

/// `is_member`: the values are elements of an array, or have a dynamic key.
fn measure(values: Values<'_>, distance: Option<f64>, is_member: bool) -> (Aspect, Deviation) {
    let length =
        |added: f64| (Aspect::Length, Deviation { properties: [0; 2], ..Deviation::of_numbers(0.0, added, None) });
    match values {
        Values::Json(None, _) if is_member => length(1.0),
        Values::Json(_, None) if is_member => length(-1.0),
        Values::Json(old, new) if Type::of(old) != Type::of(new) => of_types(Type::of(old), Type::of(new)),
        Values::Json(Some(Value::Number(old)), Some(Value::Number(new))) => {
            let [old, new] = [old, new].map(|number| number.to_double().unwrap_or(f64::NAN));
            measure(Values::Numbers(old, new), distance, is_member)
        }
        Values::Json(Some(Value::String(old)), Some(Value::String(new))) => {
            of_texts(old.as_bytes(), new.as_bytes(), false)
        }
        Values::Json(old, new) => {
            let [old, new] = [old, new].map(|value| value.map(Value::text).unwrap_or_default());
            (Aspect::Label, Deviation::of_labels(old.as_bytes(), new.as_bytes()))
        }
        Values::Numbers(old, new) => match (old.is_finite(), new.is_finite()) {
            (true, true) => (Aspect::Number, Deviation::of_numbers(old, new, distance)),
            (true, false) => of_types(Type::Number, Type::Null),
            (false, _) => of_types(Type::Null, Type::Number),
        },
        Values::Bytes(old, new) => match (Type::of_bytes(old), Type::of_bytes(new)) {
            (Type::String, Type::String) => of_texts(old, new, true),
            (old, new) => of_types(old, new),
        },
        Values::Formats => of_types(Type::Object, Type::String),
    }
}

#[derive(Debug, Default)]
pub(super) struct Observed {
    /// Empty if the key has a column already.
    pub(super) path: String,
    pub(super) deviation: Deviation,
    /// The size and the shift, by index in the innermost array.
    pub(super) positions: Vec<[f64; 2]>,
}

/// The deviations of one run of one job.
#[derive(Debug, Default)]
pub(crate) struct Observations {
    /// Sorted by key.
    pub(super) all: Vec<(Key, Observed)>,
    pub(super) is_truncated: bool,
}

impl Observations {
    pub(super) fn of_failure(old: bool, new: bool) -> Self {
        if old == new {
            return Self::default();
        }
        let key = Key { depth: 0, path: PathId::default(), aspect: Aspect::Failure };
        let deviation = Deviation::of_labels(&[old.into()], &[new.into()]);
        let observed = Observed { path: FAILURE_PATH.to_owned(), deviation, positions: Vec::new() };
        Self { all: vec![(key, observed)], is_truncated: false }
    }
}

pub(crate) struct Observer<'a> {
    maps: &'a Maps,
    columns: &'a BTreeMap<Key, Column>,
    root: PathId,
    /// Starts the paths inside a call.
    prefix: String,
    /// The old result and this run's.
    outcomes: [&'a Outcome; 2],
    pub(crate) observations: Observations,
}

impl<'a> Observer<'a> {
    pub(super) fn new(maps: &'a Maps, columns: &'a BTreeMap<Key, Column>, outcomes: [&'a Outcome; 2]) -> Self {
        let root = PathId::root(&outcomes[0].schema);
        Self { maps, columns, root, prefix: String::new(), outcomes, observations: Observations::default() }
    }

    /// The differences that follow are inside the call with this prefix.
    pub(crate) fn enter_call(&mut self, prefix: &str) {
        self.root = PathId::root(&self.outcomes[0].schema).metadata(prefix);
        prefix.clone_into(&mut self.prefix);
    }

    /// Adds a difference in the payload. `distance` is that of two numbers, if it is known exactly.
    pub(crate) fn add(&mut self, steps: &[Step<'_>], values: Values<'_>, distance: Option<f64>) -> Key {
        let maps = self.maps;
        let root = self.root;
        let (path, is_member) = steps.iter().fold((root, false), |(path, _), step| maps.child(path, *step));
        let (aspect, mut deviation) = measure(values, distance, is_member);
        if aspect == Aspect::Number {
            deviation.time = Time::of([deviation.old, deviation.value].map(f64::from_bits), self.outcomes);
        }
        let key = Key { depth: steps.len(), path, aspect };
        let index = steps.iter().rev().find_map(|step| if let Step::Index(index) = step { Some(index) } else { None });
        if let Some(observed) = self.join(key, deviation, || maps.text(root, steps))
            && let Some(position) = index.map(|index| index % POSITION_COUNT_MAX)
        {
            observed.positions.resize(observed.positions.len().max(position + 1), [0.0; 2]);
            observed.positions[position][0] += deviation.size;
            observed.positions[position][1] += deviation.shift;
        }
        key
    }

    /// Adds the properties of two lists, after their differences. Each field of a list of objects is a list too.
    pub(crate) fn add_lists(&mut self, steps: &[Step<'_>], lists: [&[Value<'_>]; 2], is_ordered: bool) {
        let names = match lists[0].first() {
            Some(Value::Object(fields)) => {
                fields.iter().take(POSITION_COUNT_MAX).map(|field| Some(&*field.0)).collect()
            }
            _ => vec![None],
        };
        for name in names {
            let items = || lists.map(|list| list.iter().filter_map(|one| properties::item(one, name)).collect());
            self.add_items(steps, name, is_ordered, items);
        }
    }

    /// As [`Self::add_lists`], for the elements of two lists or for their field `name`.
    pub(crate) fn add_items(
        &mut self,
        steps: &[Step<'_>],
        name: Option<&str>,
        is_ordered: bool,
        items: impl Fn() -> [Vec<f64>; 2],
    ) {
        let child = |path, step: Step<'_>| self.maps.child(path, step).0;
        let element = child(steps.iter().copied().fold(self.root, child), Step::Element);
        let paths = [element, name.map_or(element, |name| child(element, Step::Field(name)))];
        for (_, observed) in self.observations.all.iter_mut().filter(|(key, _)| paths.contains(&key.path)) {
            observed.deviation.add_properties(items().map(|list| properties::of_list(list, is_ordered)));
        }
    }

    /// Adds a difference at a pseudo-path, such as `(schema)`.
    pub(crate) fn add_metadata(&mut self, path: &str, old: &str, new: &str) -> Key {
        let (aspect, deviation) = measure(Values::Bytes(old.as_bytes(), new.as_bytes()), None, false);
        let key = Key { depth: 0, path: self.root.metadata(path), aspect };
        self.join(key, deviation, || path.to_owned());
        key
    }

    fn join(&mut self, key: Key, deviation: Deviation, path: impl FnOnce() -> String) -> Option<&mut Observed> {
        let Observations { all, is_truncated } = &mut self.observations;
        let index = all.binary_search_by_key(&key, |(key, _)| *key).unwrap_or_else(|index| {
            let path = if self.columns.contains_key(&key) { String::new() } else { path::below(&self.prefix, path()) };
            all.insert(index, (key, Observed { path, ..Observed::default() }));
            *is_truncated |= all.len() > PATH_COUNT_MAX;
            all.truncate(PATH_COUNT_MAX);
            index
        });
        let (_, observed) = all.get_mut(index)?;
        observed.deviation.join(deviation);
        Some(observed)
    }
}
