//! Compares two results of a job.

mod arrays;
mod artifacts;
mod calls;

use std::{cmp::Ordering, collections::BTreeMap, sync::Arc};

use base64::{
    Engine,
    alphabet::{STANDARD, URL_SAFE},
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};

use crate::{
    ChangedCall, Job, Measure, Rules,
    differences::{Change, Differences, Kinds, Location},
    excerpt::{excerpt, excerpts, hexadecimal},
    json::{self, Value},
    limits::{EXCERPT_LENGTH_MAX, LENGTH_CHANGE_MAX, PATH_COUNT_MAX, TRIAL_DEPTH_MAX},
    noise::{Observations, Observer, Values},
    number::{Distance, Number},
    order::Reordered,
    parsed::Parsed,
    path::{self, Step},
    rules::{DTYPE_PATH, NO_RULE, Rule, SCHEMA_PATH, SHAPE_PATH, Setting, Tolerance},
    similarity::{bit_error_rate, cosine, length},
    summary::{Example, Extremes},
    tagged::{element_step, field_step},
};

/// The comparison of one job's results.
#[derive(Default)]
pub(crate) struct Compared {
    pub(crate) differences: Differences,
    /// The largest difference within a rule's limit, for each path that is not in `differences`.
    pub(crate) tolerated: BTreeMap<String, (Measure, f64)>,
    pub(crate) rescaled: Rescaled,
    /// Some value or artifact was compared and found equal, exactly or within a limit.
    pub(crate) is_confirmed: bool,
    /// Empty without an observer.
    pub(crate) observations: Observations,
    /// By path.
    pub(crate) orders: Vec<(String, Reordered)>,
    pub(crate) changed_calls: Vec<ChangedCall>,
    /// A recorded call was not compared, because the new run may make it without listing it.
    pub(crate) has_unlisted_calls: bool,
}

/// By the index of a `cosine` entry: the old and new length of a vector that it accepted although they differ.
pub(crate) type Rescaled = BTreeMap<usize, [f64; 2]>;

/// Applies the rule for the old result's schema.
pub(crate) fn compare(rules: &Rules, job: Job, payloads: &[Parsed<'_>; 2], observer: Option<Observer<'_>>) -> Compared {
    let old = payloads[0].outcome;
    let new = payloads[1].outcome;
    let given = rules.of(&old.schema);
    let mut walk = Walk::new(given.unwrap_or(&NO_RULE), job, old.schema.as_str().into());
    walk.observer = observer;
    walk.outcomes(payloads, given.is_some());
    walk.calls(rules, &old.calls, &new.calls);
    let mut found = walk.found;
    for (location, _) in found.differences.iter() {
        found.tolerated.remove(&location.path);
    }
    Compared { observations: walk.observer.map(|observer| observer.observations).unwrap_or_default(), ..found }
}

/// An empty value in place of another one is a change of structure: noise in its content does not explain it.
fn kind_of_change(old: &[u8], new: &[u8]) -> Kinds {
    if old.is_empty() || new.is_empty() { Kinds::STRUCTURE } else { Kinds::VALUE }
}

fn example(job: Job, old: &str, new: &str, note: Option<String>) -> Example {
    let [old, new] = excerpts(old, new);
    Example { job, old: Some(old), new: Some(new), note }
}

/// Traverses both payloads in parallel. Rule entries are looked up only at differences, arrays and objects.
struct Walk<'r, 'v> {
    rule: &'r Rule,
    job: Job,
    schema: Arc<str>,
    /// Starts the paths inside a call.
    prefix: String,
    steps: Vec<Step<'v>>,
    /// Nesting depth of trial comparisons, which match the elements of unordered arrays.
    trial_depth: usize,
    found: Compared,
    observer: Option<Observer<'r>>,
    /// The steps and the value that were last added to `tolerated`.
    last_tolerated: (Vec<Step<'v>>, f64),
}

impl<'r, 'v> Walk<'r, 'v> {
    fn new(rule: &'r Rule, job: Job, schema: Arc<str>) -> Self {
        Self {
            rule,
            job,
            schema,
            prefix: String::new(),
            steps: Vec::new(),
            trial_depth: 0,
            found: Compared::default(),
            observer: None,
            last_tolerated: (Vec::new(), 0.0),
        }
    }

    fn path(&self) -> String {
        path::below(&self.prefix, path::text(&self.steps))
    }

    /// Compares two results, or the arguments of two calls.
    fn outcomes(&mut self, payloads: &'v [Parsed<'_>; 2], has_rule: bool) {
        let old = payloads[0].outcome;
        let new = payloads[1].outcome;
        let rule = self.rule;
        // A call without arguments says nothing about a result that is ignored.
        let has_content = self.prefix.is_empty() || !old.payload.is_empty();
        self.found.is_confirmed |= has_content && old.payload == new.payload;
        self.found.is_confirmed |= !old.artifacts.is_empty() && old.artifacts == new.artifacts;
        self.metadata(SCHEMA_PATH, rule.ignores_schema, &old.schema, &new.schema);
        self.artifacts(payloads);
        let layouts = old.layout.as_ref().zip(new.layout.as_ref());
        if let Some((old, new)) = layouts {
            self.metadata(DTYPE_PATH, rule.ignores_dtype, &old.dtype, &new.dtype);
            self.metadata(SHAPE_PATH, rule.ignores_shape, &old.shape, &new.shape);
        }
        // Identical bytes encode different numbers under a different dtype.
        let is_same = old.payload == new.payload && layouts.is_none_or(|(old, new)| old.dtype == new.dtype);
        if !is_same && !rule.ignores(&[]) {
            self.payloads(payloads, has_rule);
        }
    }

    /// Records a difference that is within the limit of a rule.
    fn tolerate(&mut self, measure: Measure, value: f64) {
        // Most elements of an array differ less than an earlier one, and formatting their path would be the main cost.
        let (steps, last) = &self.last_tolerated;
        let is_alike = |pair| matches!(pair, (&Step::Index(_), &Step::Index(_))) || pair.0 == pair.1;
        let is_same_path = steps.len() == self.steps.len() && steps.iter().zip(&self.steps).all(is_alike);
        if value == 0.0 || (is_same_path && value <= *last) || self.rule.ignores(&self.steps) {
            return;
        }
        self.last_tolerated = (self.steps.clone(), value);
        let largest = self.found.tolerated.entry(self.path()).or_insert((measure, value));
        if (measure, value) > *largest {
            *largest = (measure, value);
        }
        if self.found.tolerated.len() > PATH_COUNT_MAX {
            self.found.tolerated.pop_last();
        }
    }

    /// Records a difference at the current path. One that breaks a rule is never noise.
    fn add(&mut self, mut change: Change, values: Values<'_>, example: impl FnOnce(Job) -> Example) {
        if self.rule.is_exact {
            change.kinds.0 |= Kinds::OVER_LIMIT.0;
        }
        let observer = self.observer.as_mut().filter(|_| !change.is_over_limit());
        let key = observer.map(|observer| observer.add(&self.steps, values, change.extremes.absolute_max));
        self.found
            .differences
            .add(Location::new(&self.prefix, &self.steps, &self.schema), change, key, || example(self.job));
    }

    /// Records that the values at the current path are equal.
    fn confirm(&mut self) {
        self.found.is_confirmed = self.found.is_confirmed || !self.rule.ignores(&self.steps);
    }

    /// Compares a property of the results that is not in their payloads.
    fn metadata(&mut self, path: &str, is_ignored: bool, old: &str, new: &str) {
        if old != new && !is_ignored {
            let kinds = kind_of_change(old.as_bytes(), new.as_bytes());
            let kinds = if self.rule.is_exact { Kinds(kinds.0 | Kinds::OVER_LIMIT.0) } else { kinds };
            let observer = self.observer.as_mut().filter(|_| !self.rule.is_exact);
            let key = observer.map(|observer| observer.add_metadata(path, old, new));
            let location = Location::metadata(&path::below(&self.prefix, path), &self.schema);
            self.found.differences.add(location, kinds.into(), key, || example(self.job, old, new, None));
        }
    }

    fn payloads(&mut self, [old, new]: &'v [Parsed<'_>; 2], has_rule: bool) {
        let old_bytes = &old.outcome.payload[..];
        let new_bytes = &new.outcome.payload[..];
        if let Some(max) = self.rule.payload_bit_errors() {
            return self.bytes_by_bits(old_bytes, new_bytes, max);
        }
        let value = kind_of_change(old_bytes, new_bytes);
        let (kinds, problem) = match (old.array(), new.array()) {
            _ if self.rule.is_exact => (value, None),
            (Some(Ok(old)), Some(Ok(new))) => {
                let old = old.view();
                let new = new.view();
                if let Some(new) = new.shaped_like(old) {
                    return self.arrays(old, new);
                }
                let note = format!("arrays of {} and {} elements", old.element_count(), new.element_count());
                let values = Values::Bytes(old_bytes, new_bytes);
                return self.add(Kinds::STRUCTURE.into(), values, |job| {
                    example(job, &old.excerpt(), &new.excerpt(), Some(note))
                });
            }
            (Some(Err(error)), _) => (value, Some(format!("the old payload {error}"))),
            (_, Some(Err(error))) => (value, Some(format!("the new payload {error}"))),
            (Some(_), None) | (None, Some(_)) => (Kinds::STRUCTURE, Some("only one payload is an array".to_owned())),
            (None, None) => {
                if let (Ok(old), Ok(new)) = (old.json(), new.json())
                    && (has_rule || old.is_container() && new.is_container())
                {
                    return self.values(old, new);
                }
                // Report a parse error only if the payload was expected to be JSON.
                let problem = |name, payload: &Parsed<'_>| {
                    let error = payload.json().as_ref().err()?;
                    let looks_like_json = matches!(payload.outcome.payload.trim_ascii_start(), [b'{' | b'[', ..]);
                    (has_rule || looks_like_json).then(|| format!("the {name} payload {error}"))
                };
                let is_container = |payload: &Parsed<'_>| payload.json().as_ref().is_ok_and(Value::is_container);
                let kinds = if is_container(old) == is_container(new) { value } else { Kinds::STRUCTURE };
                (kinds, problem("old", old).or_else(|| problem("new", new)))
            }
        };
        if old_bytes != new_bytes {
            self.bytes(old_bytes, new_bytes, kinds, problem.map(|problem| format!("compared byte by byte: {problem}")));
        }
    }

    /// Records a difference between two payloads that are compared as bytes.
    fn bytes(&mut self, old: &[u8], new: &[u8], kinds: Kinds, note: Option<String>) {
        let values = if kinds == kind_of_change(old, new) { Values::Bytes(old, new) } else { Values::Formats };
        self.add(kinds.into(), values, |job| match (std::str::from_utf8(old), std::str::from_utf8(new)) {
            (Ok(old), Ok(new)) => example(job, old, new, note),
            _ => {
                let start = old.iter().zip(new).take_while(|(old, new)| old == new).count();
                let position = format!("in hexadecimal from byte {start}");
                let note = note.map_or_else(|| position.clone(), |note| format!("{note}; {position}"));
                let [old, new] = [old, new].map(|bytes| Some(hexadecimal(&bytes[start..], 32)));
                Example { job, old, new, note: Some(note) }
            }
        });
    }

    fn bytes_by_bits(&mut self, old: &[u8], new: &[u8], max: f64) {
        if let Some((change, note)) = self.check_bits(old, new, max) {
            let sizes = [old, new].map(|bytes| format!("{} bytes", bytes.len()));
            self.add(change, Values::Bytes(old, new), |job| example(job, &sizes[0], &sizes[1], Some(note)));
        }
    }

    /// The difference and its note, if the bit-error rate is too high.
    fn check_bits(&mut self, old: &[u8], new: &[u8], max: f64) -> Option<(Change, String)> {
        let rate = bit_error_rate(old, new);
        if rate > max {
            let change = Change::over_limit(Extremes { bit_error_rate_max: Some(rate), ..Default::default() });
            return Some((change, format!("bit-error rate {rate:.6}, the maximum is {max}")));
        }
        self.tolerate(Measure::BitErrorRate, rate);
        if max < 1.0 {
            self.confirm();
        }
        None
    }

    /// Records a difference at the current path. At least one value must be present.
    fn add_difference(
        &mut self,
        old: Option<&'v Value<'v>>,
        new: Option<&'v Value<'v>>,
        change: Change,
        note: Option<String>,
    ) {
        if self.rule.ignores(&self.steps) {
            return;
        }
        self.add(change, Values::Json(old, new), |job| match (old.map(Value::text), new.map(Value::text)) {
            (Some(old), Some(new)) if old.len().max(new.len()) > EXCERPT_LENGTH_MAX => example(job, &old, &new, note),
            (old @ Some(_), new @ Some(_)) => Example { job, old, new, note },
            (old, new) => Example { job, old: old.as_deref().map(excerpt), new: new.as_deref().map(excerpt), note },
        });
    }

    /// Records a difference without a magnitude. At least one value must be present.
    fn mismatch(&mut self, old: Option<&'v Value<'v>>, new: Option<&'v Value<'v>>, note: Option<String>) {
        let kinds = match (old, new) {
            (Some(Value::String(old)), Some(Value::String(new))) => kind_of_change(old.as_bytes(), new.as_bytes()),
            (Some(old), Some(new)) if old.type_name() == new.type_name() => Kinds::VALUE,
            _ => Kinds::STRUCTURE,
        };
        self.add_difference(old, new, kinds.into(), note);
    }

    fn values(&mut self, old: &'v Value<'v>, new: &'v Value<'v>) {
        match (old, new) {
            (Value::Number(one), Value::Number(other)) => self.numbers(old, new, *one, *other),
            (Value::Object(_), Value::Object(_)) | (Value::Array(_), Value::Array(_))
                if self.rule.ignores(&self.steps) => {}
            (Value::Object(old), Value::Object(new)) if !old.is_empty() || !new.is_empty() => self.objects(old, new),
            (Value::Array(one), Value::Array(other)) if !one.is_empty() || !other.is_empty() => {
                if let Some(min) = self.rule.cosine(&self.steps) {
                    match (vector(old), vector(new)) {
                        (Some(one), Some(other)) => return self.vectors(old, new, [&one, &other], min),
                        // The entry does not apply here, which the coverage reports.
                        (None, None) => {}
                        _ => {
                            let note = Some("only one value is an array of numbers".to_owned());
                            return self.add_difference(Some(old), Some(new), Kinds::STRUCTURE.into(), note);
                        }
                    }
                }
                let reordering = self.rule.reordering(&self.steps);
                match reordering {
                    None => self.lists(one, other),
                    Some(Setting::Keyed(names)) => self.keyed(one, other, names),
                    Some(_) => self.unordered(one, other),
                }
                if let Some(observer) = &mut self.observer {
                    observer.add_lists(&self.steps, [one, other], reordering.is_none());
                }
            }
            (Value::String(one), Value::String(other)) if one != other => self.texts(old, new, [one, other]),
            (old, new) if old == new => self.confirm(),
            (old, new) => self.mismatch(Some(old), Some(new), None),
        }
    }

    fn is_tolerated(&mut self, distance: Option<Distance>, tolerance: Option<Tolerance>) -> bool {
        let (Some(distance), Some(tolerance)) = (distance, tolerance) else { return false };
        let is_within = distance.absolute <= tolerance.absolute || distance.relative <= tolerance.relative;
        if is_within {
            self.tolerate(Measure::Absolute, distance.absolute);
        }
        if is_within && !tolerance.accepts_everything() {
            self.confirm();
        }
        is_within
    }

    fn numbers(&mut self, old: &'v Value<'v>, new: &'v Value<'v>, one: Number<'v>, other: Number<'v>) {
        if one.is_equal(other) {
            return self.confirm();
        }
        if self.rule.ignores(&self.steps) {
            return;
        }
        let distance = one.distance(other);
        let tolerance = self.rule.tolerance(&self.steps);
        if !self.is_tolerated(distance, tolerance) {
            let change = distance.map_or(Kinds::VALUE.into(), |distance| Change::of_numbers(distance, tolerance));
            self.add_difference(Some(old), Some(new), change, None);
        }
    }

    fn texts(&mut self, old: &'v Value<'v>, new: &'v Value<'v>, texts: [&str; 2]) {
        let Some(max) = self.rule.bit_errors(&self.steps) else {
            return self.mismatch(Some(old), Some(new), None);
        };
        let [Some(one), Some(other)] = texts.map(decoded) else {
            return self.mismatch(Some(old), Some(new), Some("at least one value is not base64".to_owned()));
        };
        if let Some((change, note)) = self.check_bits(&one, &other, max) {
            self.add_difference(Some(old), Some(new), change, Some(note));
        }
    }

    fn vectors(&mut self, old: &'v Value<'v>, new: &'v Value<'v>, [one, other]: [&[f64]; 2], min: f64) {
        let found = if one.len() == other.len() {
            self.check_cosine(one.iter().copied(), other.iter().copied(), min)
        } else {
            let kinds = Kinds(Kinds::STRUCTURE.0 | Kinds::OVER_LIMIT.0);
            Some((kinds.into(), format!("vectors of {} and {} numbers", one.len(), other.len())))
        };
        if let Some((change, note)) = found {
            self.add_difference(Some(old), Some(new), change, Some(note));
        }
    }

    /// The difference and its note, if the similarity is too low.
    fn check_cosine<I: Iterator<Item = f64> + Clone>(&mut self, old: I, new: I, min: f64) -> Option<(Change, String)> {
        let similarity = cosine(old.clone(), new.clone());
        if similarity < min {
            let extremes = Extremes { cosine_min: Some(similarity), ..Default::default() };
            return Some((
                Change::over_limit(extremes),
                format!("cosine similarity {similarity:.6}, the minimum is {min}"),
            ));
        }
        self.tolerate(Measure::CosineDistance, 1.0 - similarity);
        let lengths = [old, new].map(length);
        if (lengths[1] - lengths[0]).abs() > LENGTH_CHANGE_MAX * lengths[0]
            && let Some((entry, _)) = self.rule.first(Setting::is_cosine, &self.steps)
        {
            self.found.rescaled.entry(entry).or_insert(lengths);
        }
        if min > -1.0 {
            self.confirm();
        }
        None
    }

    fn objects(&mut self, old_fields: &'v [Field<'v>], new_fields: &'v [Field<'v>]) {
        if let Some(reordered) = Reordered::of(old_fields, new_fields)
            && self.rule.reordering(&self.steps).is_none()
        {
            self.found.orders.push((self.path(), reordered));
        }
        let order = |old: &&Field<'_>, new: &&Field<'_>| json::compare_names(&old.0, &new.0);
        for (old, new) in merge_join(old_fields.iter(), new_fields.iter(), order) {
            let Some((name, _)) = old.or(new) else { continue };
            self.steps.push(field_step(&self.steps, old_fields, name));
            self.pair(old.map(|(_, value)| value), new.map(|(_, value)| value));
            self.steps.pop();
        }
    }

    fn pair(&mut self, old: Option<&'v Value<'v>>, new: Option<&'v Value<'v>>) {
        match (old, new) {
            (Some(old), Some(new)) => self.values(old, new),
            (old, new) => self.mismatch(old, new, None),
        }
    }

    fn lists(&mut self, old: &'v [Value<'v>], new: &'v [Value<'v>]) {
        for index in 0..old.len().max(new.len()) {
            self.pair_elements(Some(index), old.get(index), new.get(index));
        }
    }

    fn pair_elements(&mut self, index: Option<usize>, old: Option<&'v Value<'v>>, new: Option<&'v Value<'v>>) {
        let Some(element) = old.or(new) else { return };
        self.steps.push(element_step(&self.steps, index, element));
        self.pair(old, new);
        self.steps.pop();
    }

    /// Pairs elements by key. Elements with the same key, or with none, are paired in their original order.
    fn keyed(&mut self, old: &'v [Value<'v>], new: &'v [Value<'v>], names: &[String]) {
        let [old, new] = [old, new].map(|elements| {
            let mut elements: Vec<_> = elements.iter().map(|element| (key(element, names), element)).collect();
            elements.sort_by(|one, other| one.0.cmp(&other.0));
            elements
        });
        for (old, new) in merge_join(old.into_iter(), new.into_iter(), |old, new| old.0.cmp(&new.0)) {
            self.pair_elements(None, old.map(|(_, value)| value), new.map(|(_, value)| value));
        }
    }

    /// Pairs equal elements first, then, in sort order, those that are within the tolerances.
    fn unordered(&mut self, old: &'v [Value<'v>], new: &'v [Value<'v>]) {
        self.steps.push(Step::Element);
        let old_count = old.len();
        let [old, new] = [old, new].map(|elements| {
            let mut elements: Vec<_> = elements.iter().map(|element| (self.sort_key(element), element)).collect();
            elements.sort_by(|one, other| compare_sort_keys(&one.0, &other.0));
            elements
        });
        // Sort keys omit ignored parts, so a key with nothing but brackets confirms nothing.
        let has_values = old.iter().any(|((_, text), _)| text.contains(|character| !"[]{},".contains(character)));
        let pairs = merge_join(old.into_iter(), new.into_iter(), |old, new| compare_sort_keys(&old.0, &new.0));
        let unmatched = pairs.filter(|(old, new)| old.is_none() || new.is_none());
        let (old, new): (Vec<_>, Vec<_>) = unmatched.unzip();
        let [old, new] = [old, new].map(|elements| elements.into_iter().flatten());
        let pairs = merge_join(old, new, |old, new| match self.is_equal(old.1, new.1) {
            true => Ordering::Equal,
            // The lower element can no longer be matched.
            false => compare_sort_keys(&old.0, &new.0),
        });
        let unmatched: Vec<_> = pairs.filter(|(old, new)| old.is_none() || new.is_none()).collect();
        self.found.is_confirmed |= has_values && unmatched.iter().filter(|(old, _)| old.is_some()).count() < old_count;
        let mut old = unmatched.iter().filter_map(|(old, _)| Some(old.as_ref()?.1));
        let mut new = unmatched.iter().filter_map(|(_, new)| Some(new.as_ref()?.1));
        loop {
            match (old.next(), new.next()) {
                (None, None) => break,
                (Some(old), Some(new)) if self.exceeds_limit(old, new) => {
                    let kinds = Kinds(Kinds::VALUE.0 | Kinds::OVER_LIMIT.0);
                    self.add_difference(Some(old), Some(new), kinds.into(), None);
                }
                (old, new) => self.mismatch(old, new, None),
            }
        }
        self.steps.pop();
    }

    /// Whether two elements are equal within the tolerances.
    fn is_equal(&self, old: &'v Value<'v>, new: &'v Value<'v>) -> bool {
        self.trial(old, new).is_some_and(|found| found.is_empty())
    }

    /// Whether two elements differ by more than a rule's limit allows, at any depth.
    fn exceeds_limit(&self, old: &'v Value<'v>, new: &'v Value<'v>) -> bool {
        self.rule.has_limits()
            && self.trial(old, new).is_some_and(|found| found.iter().any(|(_, found)| found.change.is_over_limit()))
    }

    /// Compares two elements without recording the differences. Returns `None` beyond [`TRIAL_DEPTH_MAX`] levels, where
    /// elements must match exactly, because each level of unordered arrays would multiply the work.
    fn trial(&self, old: &'v Value<'v>, new: &'v Value<'v>) -> Option<Differences> {
        if self.trial_depth == TRIAL_DEPTH_MAX {
            return None;
        }
        let steps = self.steps.clone();
        let trial_depth = self.trial_depth + 1;
        let mut walk = Walk { steps, trial_depth, ..Walk::new(self.rule, self.job, self.schema.clone()) };
        // A trial confirms nothing, so it need not look up rules for equal values.
        walk.found.is_confirmed = true;
        walk.values(old, new);
        Some(walk.found.differences)
    }

    /// Equal elements have the same sort key, and numbers sort numerically.
    fn sort_key(&self, element: &'v Value<'v>) -> SortKey {
        let mut text = String::new();
        write_canonical(element, &mut self.steps.clone(), self.rule, &mut text);
        (element.to_double().unwrap_or(f64::INFINITY), text)
    }
}

pub(crate) type Field<'v> = (std::borrow::Cow<'v, str>, Value<'v>);
type SortKey = (f64, String);

fn compare_sort_keys(one: &SortKey, other: &SortKey) -> Ordering {
    // -0 is 0.
    (one.0 + 0.0).total_cmp(&(other.0 + 0.0)).then_with(|| one.1.cmp(&other.1))
}

/// Merge-joins two sorted lists. An item without a match is paired with `None`.
pub(crate) fn merge_join<T>(
    old: impl Iterator<Item = T>,
    new: impl Iterator<Item = T>,
    order: impl Fn(&T, &T) -> Ordering,
) -> impl Iterator<Item = (Option<T>, Option<T>)> {
    let mut old = old.peekable();
    let mut new = new.peekable();
    std::iter::from_fn(move || {
        let order = match (old.peek(), new.peek()) {
            (None, None) => return None,
            (Some(old), Some(new)) => order(old, new),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
        };
        Some((old.next_if(|_| order.is_le()), new.next_if(|_| order.is_ge())))
    })
}

pub(crate) fn key(element: &Value<'_>, names: &[String]) -> Option<String> {
    let value = names.iter().try_fold(element, |value, name| value.field(name))?;
    let mut text = String::new();
    write_canonical(value, &mut Vec::new(), &NO_RULE, &mut text);
    Some(text)
}

/// Writes a form that is identical for equal values, omitting what the rule ignores.
fn write_canonical<'v>(value: &'v Value<'v>, steps: &mut Vec<Step<'v>>, rule: &Rule, out: &mut String) {
    if rule.ignores(steps) {
        return;
    }
    match value {
        Value::Number(number) => number.write_canonical(out),
        Value::Array(elements) => {
            let is_unordered = rule.reordering(steps) == Some(&Setting::Unordered);
            let text_of = |(index, element)| {
                let mut text = String::new();
                steps.push(element_step(steps, (!is_unordered).then_some(index), element));
                write_canonical(element, steps, rule, &mut text);
                steps.pop();
                text
            };
            let mut texts: Vec<_> = elements.iter().enumerate().map(text_of).collect();
            if is_unordered {
                texts.sort_unstable();
            }
            out.push('[');
            out.extend(texts.iter().flat_map(|text| [text, ","]));
            out.push(']');
        }
        Value::Object(fields) => {
            out.push('{');
            for (name, value) in fields {
                steps.push(field_step(steps, fields, name));
                if !rule.ignores(steps) {
                    json::write_text(name, out);
                    out.push(':');
                    write_canonical(value, steps, rule, out);
                    out.push(',');
                }
                steps.pop();
            }
            out.push('}');
        }
        other => out.push_str(&other.text()),
    }
}

pub(crate) fn vector(value: &Value<'_>) -> Option<Vec<f64>> {
    let Value::Array(elements) = value else { return None };
    elements.iter().map(Value::to_double).collect()
}

/// Decodes standard or URL-safe base64, with or without padding.
pub(crate) fn decoded(text: &str) -> Option<Vec<u8>> {
    let config = GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
    let decode = |alphabet| GeneralPurpose::new(alphabet, config).decode(text).ok();
    decode(&STANDARD).or_else(|| decode(&URL_SAFE))
}
