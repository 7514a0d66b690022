//! What differs between two good results of a job.

use std::{cmp::Ordering, sync::Arc};

use base64::{
    Engine,
    alphabet::{STANDARD, URL_SAFE},
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};

use crate::{
    Job, Outcome, Rules,
    differences::{Differences, Place},
    excerpt::{excerpt, excerpts},
    json::{self, Value},
    limits::TRIAL_COUNT_MAX,
    number::Number,
    path::Step,
    rules::{ARTIFACTS_PATH, Elements, NO_RULE, Rule, SCHEMA_PATH},
    signal::{bit_error_rate, cosine},
    summary::{Example, Extremes},
};

/// The rules are those of the old schema.
pub(crate) fn differences(rules: &Rules, job: Job, old: &Outcome, new: &Outcome) -> Differences {
    let given = rules.of(&old.schema);
    let rule = given.unwrap_or(&NO_RULE);
    let schema = old.schema.as_str().into();
    let mut found = Differences::default();
    if old.schema != new.schema && !rule.ignores_schema {
        found.add(Place::beside(SCHEMA_PATH, &schema), Extremes::default(), || {
            example(job, &old.schema, &new.schema, None)
        });
    }
    if old.artifacts != new.artifacts && !rule.ignores_artifacts {
        let example = || example(job, &old.artifacts, &new.artifacts, None);
        found.add(Place::beside(ARTIFACTS_PATH, &schema), Extremes::default(), example);
    }
    if old.payload == new.payload || rule.ignores(&[]) {
        return found;
    }
    // What the walk borrows.
    let (old_json, new_json);
    let mut walk = Walk { rule, job, schema, steps: Vec::new(), trial_count: 0, found };
    if let Some(most) = rule.payload_bit_errors() {
        walk.bytes_by_bits(&old.payload, &new.payload, most);
        return walk.found;
    }
    if rule.is_exact {
        walk.bytes(&old.payload, &new.payload, None);
        return walk.found;
    }
    (old_json, new_json) = (json::read(&old.payload), json::read(&new.payload));
    match (&old_json, &new_json) {
        (Ok(old), Ok(new)) if given.is_some() || old.is_container() && new.is_container() => walk.values(old, new),
        _ => {
            // Of what was never meant to be JSON nothing has to be said.
            let problem = |name, outcome: &Outcome, json: &Result<_, json::Error>| {
                let is_meant = given.is_some() || matches!(outcome.payload.trim_ascii_start(), [b'{' | b'[', ..]);
                json.as_ref().err().filter(|_| is_meant).map(|error| format!("the {name} payload {error}"))
            };
            let note = problem("old", old, &old_json).or_else(|| problem("new", new, &new_json));
            walk.bytes(&old.payload, &new.payload, note.map(|note| format!("compared byte by byte: {note}")));
        }
    }
    walk.found
}

fn example(job: Job, old: &str, new: &str, note: Option<String>) -> Example {
    let [old, new] = excerpts(old, new);
    Example { job, old: Some(old), new: Some(new), note }
}

/// Goes through both payloads side by side. What is written of paths in the rules is asked where something differs,
/// and at arrays and objects.
struct Walk<'r, 'v> {
    rule: &'r Rule,
    job: Job,
    schema: Arc<str>,
    steps: Vec<Step<'v>>,
    /// Of how many trials it is a part, each within the other.
    trial_count: usize,
    found: Differences,
}

impl<'v> Walk<'_, 'v> {
    fn add(&mut self, extremes: Extremes, example: impl FnOnce() -> Example) {
        self.found.add(Place::new(&self.steps, &self.schema), extremes, example);
    }

    /// Payloads that are not the same.
    fn bytes(&mut self, old: &[u8], new: &[u8], note: Option<String>) {
        let job = self.job;
        self.add(Extremes::default(), || match (std::str::from_utf8(old), std::str::from_utf8(new)) {
            (Ok(old), Ok(new)) => example(job, old, new, note),
            _ => {
                let start = old.iter().zip(new).take_while(|(old, new)| old == new).count();
                let place = format!("in hexadecimal from byte {start}");
                let note = note.map_or_else(|| place.clone(), |note| format!("{note}; {place}"));
                let [old, new] = [old, new].map(|bytes| Some(hexadecimal(&bytes[start..])));
                Example { job, old, new, note: Some(note) }
            }
        });
    }

    fn bytes_by_bits(&mut self, old: &[u8], new: &[u8], most: f64) {
        let rate = bit_error_rate(old, new);
        if rate > most {
            let extremes = Extremes { bit_error_rate_max: Some(rate), ..Default::default() };
            let size = |bytes: &[u8]| Some(format!("{} bytes", bytes.len()));
            let note = Some(format!("bit-error rate {rate:.6}, at most {most}"));
            let job = self.job;
            self.add(extremes, || Example { job, old: size(old), new: size(new), note });
        }
    }

    /// At least one is there.
    fn differ(
        &mut self,
        old: Option<&'v Value<'v>>,
        new: Option<&'v Value<'v>>,
        extremes: Extremes,
        note: Option<String>,
    ) {
        if self.rule.ignores(&self.steps) {
            return;
        }
        let job = self.job;
        self.add(extremes, || {
            let [old, new] = [old, new].map(|value| {
                let mut text = String::new();
                value.map(|value| value.write(&mut text)).map(|()| text)
            });
            match (old, new) {
                (Some(old), Some(new)) => example(job, &old, &new, note),
                (old, new) => Example { job, old: old.as_deref().map(excerpt), new: new.as_deref().map(excerpt), note },
            }
        });
    }

    fn values(&mut self, old: &'v Value<'v>, new: &'v Value<'v>) {
        match (old, new) {
            (Value::Number(one), Value::Number(other)) => self.numbers(old, new, *one, *other),
            (Value::Object(old), Value::Object(new)) if !self.rule.ignores(&self.steps) => self.objects(old, new),
            (Value::Array(one), Value::Array(other)) if !self.rule.ignores(&self.steps) => {
                if let Some(least) = self.rule.cosine(&self.steps) {
                    return self.vectors(old, new, least);
                }
                match self.rule.elements(&self.steps) {
                    None => self.lists(one, other),
                    Some(Elements::Unordered) => self.unordered(one, other),
                    Some(Elements::Keyed(names)) => self.keyed(one, other, names),
                }
            }
            (Value::Object(_), Value::Object(_)) | (Value::Array(_), Value::Array(_)) => {}
            (Value::String(one), Value::String(other)) if one != other => self.texts(old, new, [one, other]),
            (old, new) if old == new => {}
            (old, new) => self.differ(Some(old), Some(new), Extremes::default(), None),
        }
    }

    fn numbers(&mut self, old: &'v Value<'v>, new: &'v Value<'v>, one: Number<'v>, other: Number<'v>) {
        if one.is_equal(other) {
            return;
        }
        let distance = one.distance(other);
        let tolerance = self.rule.tolerance(&self.steps);
        if let (Some(distance), Some(tolerance)) = (distance, tolerance)
            && (distance.absolute <= tolerance.absolute || distance.relative <= tolerance.relative)
        {
            return;
        }
        let extremes = Extremes {
            absolute_max: distance.map(|distance| distance.absolute),
            relative_max: distance.map(|distance| distance.relative),
            ..Default::default()
        };
        self.differ(Some(old), Some(new), extremes, None);
    }

    fn texts(&mut self, old: &'v Value<'v>, new: &'v Value<'v>, texts: [&str; 2]) {
        let Some(most) = self.rule.bit_errors(&self.steps) else {
            return self.differ(Some(old), Some(new), Extremes::default(), None);
        };
        let [Some(one), Some(other)] = texts.map(decoded) else {
            return self.differ(Some(old), Some(new), Extremes::default(), Some("not both are base64".to_owned()));
        };
        let rate = bit_error_rate(&one, &other);
        if rate > most {
            let extremes = Extremes { bit_error_rate_max: Some(rate), ..Default::default() };
            self.differ(Some(old), Some(new), extremes, Some(format!("bit-error rate {rate:.6}, at most {most}")));
        }
    }

    fn vectors(&mut self, old: &'v Value<'v>, new: &'v Value<'v>, least: f64) {
        let (similarity, note) = match (vector(old), vector(new)) {
            (Some(one), Some(other)) if one.len() != other.len() => {
                (None, format!("vectors of {} and {} numbers", one.len(), other.len()))
            }
            (Some(one), Some(other)) => match cosine(&one, &other) {
                similarity if similarity >= least => return,
                similarity => (Some(similarity), format!("cosine similarity {similarity:.6}, at least {least}")),
            },
            _ => (None, "not both are arrays of numbers".to_owned()),
        };
        self.differ(Some(old), Some(new), Extremes { cosine_min: similarity, ..Default::default() }, Some(note));
    }

    fn objects(&mut self, old: &'v [Field<'v>], new: &'v [Field<'v>]) {
        let order = |old: &&Field<'_>, new: &&Field<'_>| old.0.cmp(&new.0);
        for (old, new) in joined(old.iter(), new.iter(), order) {
            let Some((name, _)) = old.or(new) else { continue };
            self.steps.push(Step::Field(name));
            self.pair(old.map(|(_, value)| value), new.map(|(_, value)| value));
            self.steps.pop();
        }
    }

    fn pair(&mut self, old: Option<&'v Value<'v>>, new: Option<&'v Value<'v>>) {
        match (old, new) {
            (Some(old), Some(new)) => self.values(old, new),
            (old, new) => self.differ(old, new, Extremes::default(), None),
        }
    }

    fn lists(&mut self, old: &'v [Value<'v>], new: &'v [Value<'v>]) {
        self.steps.push(Step::Element);
        for index in 0..old.len().max(new.len()) {
            self.pair(old.get(index), new.get(index));
        }
        self.steps.pop();
    }

    /// Elements with the same key, or without one, belong together in the order in which they stand.
    fn keyed(&mut self, old: &'v [Value<'v>], new: &'v [Value<'v>], names: &[String]) {
        self.steps.push(Step::Element);
        let [old, new] = [old, new].map(|elements| {
            let mut elements: Vec<_> = elements.iter().map(|element| (key(element, names), element)).collect();
            elements.sort_by(|one, other| one.0.cmp(&other.0));
            elements
        });
        for (old, new) in joined(old.into_iter(), new.into_iter(), |old, new| old.0.cmp(&new.0)) {
            self.pair(old.map(|(_, value)| value), new.map(|(_, value)| value));
        }
        self.steps.pop();
    }

    /// First those find each other that are equal, then, in their order, those that are within the tolerances.
    fn unordered(&mut self, old: &'v [Value<'v>], new: &'v [Value<'v>]) {
        self.steps.push(Step::Element);
        let [old, new] = [old, new].map(|elements| {
            let mut elements: Vec<_> = elements.iter().map(|element| (self.rank(element), element)).collect();
            elements.sort_by(|one, other| compare_ranks(&one.0, &other.0));
            elements
        });
        let pairs = joined(old.into_iter(), new.into_iter(), |old, new| compare_ranks(&old.0, &new.0));
        let lonely = pairs.filter(|(old, new)| old.is_none() || new.is_none());
        let (old, new): (Vec<_>, Vec<_>) = lonely.unzip();
        let [old, new] = [old, new].map(|elements| elements.into_iter().flatten());
        let pairs = joined(old, new, |old, new| match self.is_equal(old.1, new.1) {
            true => Ordering::Equal,
            // Whichever comes first finds nobody any more.
            false => compare_ranks(&old.0, &new.0),
        });
        let lonely: Vec<_> = pairs.filter(|(old, new)| old.is_none() || new.is_none()).collect();
        let mut old = lonely.iter().filter_map(|(old, _)| Some(old.as_ref()?.1));
        let mut new = lonely.iter().filter_map(|(_, new)| Some(new.as_ref()?.1));
        loop {
            match (old.next(), new.next()) {
                (None, None) => break,
                (old, new) => self.differ(old, new, Extremes::default(), None),
            }
        }
        self.steps.pop();
    }

    /// Tries whether two elements are equal within the tolerances. Deep down they have to be the same: each level of such
    /// arrays would double the work.
    fn is_equal(&self, old: &'v Value<'v>, new: &'v Value<'v>) -> bool {
        if self.trial_count == TRIAL_COUNT_MAX {
            return false;
        }
        let (schema, steps, trial_count) = (self.schema.clone(), self.steps.clone(), self.trial_count + 1);
        let found = Differences::default();
        let mut walk = Walk { rule: self.rule, job: self.job, schema, steps, trial_count, found };
        walk.values(old, new);
        walk.found.is_empty()
    }

    /// Equal elements have the same one, and numbers stand in their order.
    fn rank(&self, element: &'v Value<'v>) -> Rank {
        let mut text = String::new();
        write_canonical(element, &mut self.steps.clone(), self.rule, &mut text);
        let number = if let Value::Number(number) = element { number.to_double() } else { None };
        (number.unwrap_or(f64::INFINITY), text)
    }
}

type Field<'v> = (std::borrow::Cow<'v, str>, Value<'v>);
type Rank = (f64, String);

fn compare_ranks(one: &Rank, other: &Rank) -> Ordering {
    // -0 is 0.
    (one.0 + 0.0).total_cmp(&(other.0 + 0.0)).then_with(|| one.1.cmp(&other.1))
}

/// Two sorted lists side by side; what has no equal in the other one stands alone.
fn joined<T>(
    old: impl Iterator<Item = T>,
    new: impl Iterator<Item = T>,
    order: impl Fn(&T, &T) -> Ordering,
) -> impl Iterator<Item = (Option<T>, Option<T>)> {
    let (mut old, mut new) = (old.peekable(), new.peekable());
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

fn key(element: &Value<'_>, names: &[String]) -> Option<String> {
    let value = names.iter().try_fold(element, |value, name| {
        let Value::Object(fields) = value else { return None };
        let index = fields.binary_search_by(|field| (*field.0).cmp(name)).ok()?;
        Some(&fields[index].1)
    })?;
    let mut text = String::new();
    write_canonical(value, &mut Vec::new(), &NO_RULE, &mut text);
    Some(text)
}

/// The same text for equal values. What the rule ignores is left out.
fn write_canonical<'v>(value: &'v Value<'v>, steps: &mut Vec<Step<'v>>, rule: &Rule, out: &mut String) {
    if rule.ignores(steps) {
        return;
    }
    match value {
        Value::Number(number) => number.write_canonical(out),
        Value::Array(elements) => {
            let is_unordered = rule.elements(steps) == Some(&Elements::Unordered);
            steps.push(Step::Element);
            let mut texts: Vec<_> = elements
                .iter()
                .map(|element| {
                    let mut text = String::new();
                    write_canonical(element, steps, rule, &mut text);
                    text
                })
                .collect();
            steps.pop();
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
                steps.push(Step::Field(name));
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
        other => other.write(out),
    }
}

fn vector(value: &Value<'_>) -> Option<Vec<f64>> {
    let Value::Array(elements) = value else { return None };
    let numbers = elements.iter().map(|element| match element {
        Value::Number(number) => number.to_double(),
        _ => None,
    });
    numbers.collect()
}

/// With the standard alphabet or that of URLs, with or without padding.
fn decoded(text: &str) -> Option<Vec<u8>> {
    let config = GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
    let decode = |alphabet| GeneralPurpose::new(alphabet, config).decode(text).ok();
    decode(&STANDARD).or_else(|| decode(&URL_SAFE))
}

fn hexadecimal(bytes: &[u8]) -> String {
    const SHOWN_SIZE: usize = 32;
    let shown: Vec<_> = bytes.iter().take(SHOWN_SIZE).map(|byte| format!("{byte:02x}")).collect();
    shown.join(" ") + if bytes.len() > SHOWN_SIZE { " …" } else { "" }
}
