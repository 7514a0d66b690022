//! What differences alone do not show, from a sample of baseline results: which objects have dynamic keys, how many
//! jobs have a path, and which labels occur there.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::deviation::label;
use crate::{
    Outcome,
    calls::prefix,
    json::{self, Value},
    limits::{LABEL_COUNT_MAX, OPTIONAL_FIELD_COUNT_MAX},
    parsed::Parsed,
    path::{self, ARTIFACTS_FIELD, OPTIONS_FIELD, Step},
    rules::{ARTIFACTS_PATH, DTYPE_PATH, SCHEMA_PATH, SHAPE_PATH},
    tagged::{FRAME_FIELD, column_name, element_step, field_step},
};

/// A hash of a schema and a path. All dynamic keys of an object have the same one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct PathId(#[serde(with = "postcard::fixint::le")] u64);

// The marker bytes do not occur in UTF-8, so they cannot collide with a field name.
impl PathId {
    pub(super) fn root(schema: &str) -> Self {
        Self(xxh3_64(schema.as_bytes()))
    }

    pub(super) fn metadata(self, path: &str) -> Self {
        self.below(&[0xfd]).below(path.as_bytes())
    }

    fn dynamic_key(self) -> Self {
        self.below(&[0xfe])
    }

    fn element(self) -> Self {
        self.below(&[0xff])
    }

    fn below(self, name: &[u8]) -> Self {
        Self(xxh3_64_with_seed(name, self.0))
    }
}

/// The objects with dynamic keys, each with its fixed fields: those that at least half of its instances have.
#[derive(Debug, Default)]
pub(super) struct Maps(BTreeMap<PathId, BTreeSet<PathId>>);

impl Maps {
    pub(super) fn find(sample: &[Outcome]) -> Self {
        let mut by_schema = BTreeMap::<_, Vec<_>>::new();
        for outcome in sample {
            by_schema.entry(&outcome.schema).or_default().extend(json::read(&outcome.payload));
        }
        let mut maps = Self::default();
        for (schema, values) in by_schema {
            maps.visit(PathId::root(schema), values.iter().collect(), false);
        }
        maps
    }

    /// `are_columns`: each value is the list of a DataFrame's columns, which count as its fields.
    fn visit(&mut self, path: PathId, values: Vec<&Value<'_>>, are_columns: bool) {
        let mut children = BTreeMap::<_, Vec<_>>::new();
        let mut elements = Vec::new();
        let mut object_count = 0;
        for value in values {
            match value {
                Value::Array(all) if are_columns => {
                    object_count += 1;
                    for column in all {
                        children
                            .entry(path.below(column_name(column).unwrap_or_default().as_bytes()))
                            .or_default()
                            .push(column);
                    }
                }
                Value::Array(all) => elements.extend(all.iter().filter(|element| element.is_container())),
                Value::Object(fields) => {
                    object_count += 1;
                    for (name, value) in fields {
                        children.entry(path.below(name.as_bytes())).or_default().push(value);
                    }
                }
                _ => {}
            }
        }
        let is_rare = |values: &[_]| 2 * values.len() < object_count;
        if children.values().filter(|values| is_rare(values)).count() > OPTIONAL_FIELD_COUNT_MAX {
            let dynamic = children.values().filter(|values| is_rare(values)).flatten().copied().collect();
            children.retain(|_, values| !is_rare(values));
            self.0.insert(path, children.keys().copied().collect());
            children.insert(path.dynamic_key(), dynamic);
        }
        children.insert(path.element(), elements);
        for (child, values) in children.into_iter().filter(|(_, values)| !values.is_empty()) {
            self.visit(child, values, child == path.below(FRAME_FIELD.as_bytes()));
        }
    }

    /// The path one step down, and whether the step is to an element or a dynamic key.
    pub(super) fn child(&self, path: PathId, step: Step<'_>) -> (PathId, bool) {
        match step {
            Step::Element | Step::Index(_) => (path.element(), true),
            Step::Field(name) | Step::Encoding(name) | Step::Column(_, name) => {
                let field = path.below(name.as_bytes());
                let is_dynamic =
                    name != ARTIFACTS_FIELD && self.0.get(&path).is_some_and(|fixed| !fixed.contains(&field));
                (if is_dynamic { path.dynamic_key() } else { field }, is_dynamic)
            }
        }
    }

    /// Calls `visit` with `value`, to which `step` led, and with each value inside it.
    pub(super) fn descend(
        &self,
        path: PathId,
        step: Option<Step<'_>>,
        value: &Value<'_>,
        visit: &mut impl FnMut(PathId, &Value<'_>),
    ) {
        visit(path, value);
        let steps = step.as_slice();
        let mut below = |step, value| self.descend(self.child(path, step).0, Some(step), value, visit);
        match value {
            Value::Array(elements) => elements.iter().for_each(|one| below(element_step(steps, None, one), one)),
            Value::Object(fields) => fields.iter().for_each(|(name, one)| below(field_step(steps, fields, name), one)),
            _ => {}
        }
    }

    /// Formats a path, with `*` for dynamic keys.
    pub(super) fn text(&self, mut path: PathId, steps: &[Step<'_>]) -> String {
        let steps = steps.iter().map(|step| {
            let is_member;
            (path, is_member) = self.child(path, *step);
            if is_member && matches!(step, Step::Field(_) | Step::Column(..)) { Step::Field("*") } else { *step }
        });
        path::text(&steps.collect::<Vec<_>>()).replace("\"*\"", "*")
    }
}

/// The values at one path in the sample, apart from nulls and empty strings.
#[derive(Debug, Default)]
pub(super) struct Occurrences {
    pub(super) job_count: usize,
    pub(super) value_count: usize,
    /// How often each of the first [`LABEL_COUNT_MAX`] labels or integers occurs.
    pub(super) labels: HashMap<u64, usize>,
    /// A UUID here is in both runs of a job. This covers all baseline jobs, not only the sample.
    pub(super) repeats_uuid: bool,
    last_job: usize,
}

pub(super) struct Census<'a> {
    maps: &'a Maps,
    pub(super) job_count: usize,
    pub(super) paths: BTreeMap<PathId, Occurrences>,
}

impl<'a> Census<'a> {
    pub(super) fn new(maps: &'a Maps, paths: impl Iterator<Item = PathId>) -> Self {
        Self { maps, job_count: 0, paths: paths.map(|path| (path, Occurrences::default())).collect() }
    }

    pub(super) fn add(&mut self, outcome: &Outcome) {
        if outcome.failure.is_some() {
            return;
        }
        self.job_count += 1;
        let root = PathId::root(&outcome.schema);
        self.outcome(root, outcome);
        for call in &outcome.calls.made {
            let root = root.metadata(&prefix(&call.target));
            self.outcome(root, &call.arguments);
            if let Ok(options) = json::read(call.options_text().as_bytes()) {
                let path = self.maps.child(root, Step::Field(OPTIONS_FIELD)).0;
                self.maps.descend(path, None, &options, &mut |path, value| self.value(path, value));
            }
        }
    }

    fn outcome(&mut self, root: PathId, outcome: &Outcome) {
        let layout = outcome.layout.iter().flat_map(|one| [(DTYPE_PATH, &one.dtype), (SHAPE_PATH, &one.shape)]);
        for (path, text) in layout.chain([(SCHEMA_PATH, &outcome.schema), (ARTIFACTS_PATH, &outcome.artifacts)]) {
            self.bytes(root.metadata(path), text.as_bytes());
        }
        let [result, _] = Parsed::pair(outcome, outcome);
        self.payload(root, &result);
        let artifact = self.maps.child(root, Step::Field(ARTIFACTS_FIELD)).0.element();
        result.contents.iter().for_each(|content| self.payload(artifact, content));
    }

    fn payload(&mut self, mut path: PathId, payload: &Parsed<'_>) {
        if let Some(Ok(array)) = payload.array() {
            let mut view = array.view();
            while view.row_count() > 0 {
                self.count(path, 1, || None);
                (view, path) = (view.row(0), path.element());
            }
            return self.count(path, array.view().element_count(), || None);
        }
        match payload.json() {
            Ok(value) => self.maps.descend(path, None, value, &mut |path, value| self.value(path, value)),
            Err(_) => self.bytes(path, &payload.outcome.payload),
        }
    }

    fn value(&mut self, path: PathId, value: &Value<'_>) {
        match value {
            Value::Null => {}
            Value::Bool(value) => self.bytes(path, if *value { b"true" } else { b"false" }),
            Value::String(text) => self.bytes(path, text.as_bytes()),
            Value::Number(number) => {
                self.count(path, 1, || number.as_str().parse().ok().map(|integer: i64| (integer as f64).to_bits()));
            }
            Value::Array(_) | Value::Object(_) => self.count(path, 1, || None),
        }
    }

    fn bytes(&mut self, path: PathId, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.count(path, 1, || Some(label(bytes)));
        }
    }

    fn count(&mut self, path: PathId, value_count: usize, label: impl FnOnce() -> Option<u64>) {
        let Some(found) = self.paths.get_mut(&path) else { return };
        found.job_count += usize::from(found.last_job != self.job_count);
        found.last_job = self.job_count;
        found.value_count += value_count;
        if let Some(label) = label()
            && (found.labels.len() < LABEL_COUNT_MAX || found.labels.contains_key(&label))
        {
            *found.labels.entry(label).or_default() += 1;
        }
    }
}
