//! Finds rules that matched nothing or could not be applied. Equal results count too, so a mistake in the rules shows
//! before the versions differ.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    Job, Rules,
    array::View,
    calls,
    display::number,
    json::{self, Value},
    limits::SCHEMA_COUNT_MAX,
    parsed::Parsed,
    path::{ARTIFACTS_FIELD, OPTIONS_FIELD, Step},
    payload::{Field, Rescaled, decoded, key, vector},
    rules::{Entry, Rule, Setting, matches_schema},
    summary::{RuleProblem, RuleWarning},
    tagged::{element_step, field_step, wraps_list},
};

/// How the rules were used, over all jobs that succeeded in both versions.
#[derive(Debug)]
pub(crate) struct Coverage {
    /// By rule, then by entry. `None`: no result had the rule's schema.
    rules: Vec<Option<Vec<Usage>>>,
    /// The first schemas of the old results, by name.
    schemas: BTreeSet<String>,
}

#[derive(Clone, Debug, Default)]
struct Usage {
    is_applied: bool,
    /// Where the entry could not be applied.
    failures: Tally,
    /// Where it accepted a vector of another length.
    rescaled: Tally,
}

/// The jobs in which an entry had a problem.
#[derive(Clone, Debug, Default)]
struct Tally {
    job_count: u64,
    /// The lowest of them, and its details.
    lowest: Option<(Job, String)>,
}

impl Tally {
    fn add(&mut self, job: Job, details: String) {
        self.job_count += 1;
        if self.lowest.as_ref().is_none_or(|(lowest, _)| job < *lowest) {
            self.lowest = Some((job, details));
        }
    }
}

impl Coverage {
    pub(crate) fn new(rules: &Rules) -> Self {
        Self { rules: vec![None; rules.all().len()], schemas: BTreeSet::new() }
    }

    /// The rule for `schema`, which is now known to match something, and the usage of its entries if it has any.
    fn select<'a>(&'a mut self, rules: &'a Rules, schema: &str) -> Option<(&'a Rule, &'a mut [Usage])> {
        if !self.schemas.contains(schema) {
            self.schemas.insert(schema.to_owned());
            if self.schemas.len() > SCHEMA_COUNT_MAX {
                self.schemas.pop_last();
            }
        }
        let index = rules.position(schema)?;
        let rule = &rules.all()[index];
        let usages = self.rules[index].get_or_insert_with(|| vec![Usage::default(); rule.entries.len()]);
        (!usages.is_empty()).then_some((rule, usages))
    }

    fn add_calls(&mut self, rules: &Rules, job: Job, payloads: &[Parsed<'_>; 2]) {
        let mut failures = BTreeMap::new();
        for call in payloads.iter().flat_map(|payload| &payload.outcome.calls.made) {
            let schema = calls::schema(&call.target);
            let Some((rule, usages)) = self.select(rules, &schema) else { continue };
            let [arguments, _] = Parsed::pair(&call.arguments, &call.arguments);
            let text = call.options_text();
            let options = json::read(text.as_bytes());
            let mut survey = CoverageWalk { rule, steps: Vec::new(), usages, failures: BTreeMap::new() };
            survey.payload(&arguments);
            options.iter().for_each(|options| survey.below(Step::Field(OPTIONS_FIELD), options));
            // A rule for all schemas was probably written for the results.
            if rule.schema.starts_with(calls::SCHEMA_PREFIX) {
                let position = rules.position(&schema).unwrap_or_default();
                failures.extend(survey.failures.into_iter().map(|(index, reason)| ((position, index), reason)));
            }
        }
        for ((position, index), reason) in failures {
            self.rules[position].iter_mut().for_each(|usages| usages[index].failures.add(job, reason.clone()));
        }
    }

    /// Records how the rules fit the results and the calls of a job.
    pub(crate) fn add(&mut self, rules: &Rules, job: Job, payloads: &[Parsed<'_>; 2], rescaled: &Rescaled) {
        let old = payloads[0].outcome;
        let new = payloads[1].outcome;
        self.add_calls(rules, job, payloads);
        let Some((rule, usages)) = self.select(rules, &old.schema) else { return };
        let mut survey = CoverageWalk { rule, steps: Vec::new(), usages, failures: BTreeMap::new() };
        survey.payload(&payloads[0]);
        if old != new {
            survey.payload(&payloads[1]);
        }
        for (index, reason) in survey.failures {
            usages[index].failures.add(job, reason);
        }
        for (index, [old, new]) in rescaled {
            let remark = if (old - 1.0).abs() < 1e-3 { ", so it is no longer normalized" } else { "" };
            usages[*index].rescaled.add(job, format!("from {} to {}{remark}", number(*old), number(*new)));
        }
    }

    /// In the order of the rules.
    pub(crate) fn warnings(&self, rules: &Rules) -> Vec<RuleWarning> {
        let mut warnings = Vec::new();
        for (rule, usages) in rules.all().iter().zip(&self.rules) {
            let warning = |entry: Option<&Entry>, problem, jobs, reason| RuleWarning {
                schema: rule.schema.clone(),
                key: entry.map_or_else(|| "schema".to_owned(), |entry| entry.setting.to_string()),
                path: entry.map(|entry| entry.path.clone()),
                problem,
                jobs,
                reason,
            };
            let Some(usages) = usages else {
                warnings.push(warning(None, RuleProblem::MatchedNothing, 0, self.unused_reason(rule)));
                continue;
            };
            for (entry, usage) in rule.entries.iter().zip(usages) {
                if let Some((job, change)) = &usage.rescaled.lowest {
                    let reason = format!("in job {job}, the length changes {change}");
                    warnings.push(warning(Some(entry), RuleProblem::LengthChanged, usage.rescaled.job_count, reason));
                }
                let (problem, reason) = match &usage.failures.lowest {
                    // A wildcard is expected to match values of other types as well.
                    Some((job, reason)) if !(usage.is_applied && entry.pattern.ends_in_wildcard()) => {
                        (RuleProblem::NotApplicable, format!("in job {job}, {reason}"))
                    }
                    _ if !usage.is_applied && entry.setting == Setting::IgnoreArtifacts => {
                        (RuleProblem::MatchedNothing, "no result has artifacts".to_owned())
                    }
                    _ if !usage.is_applied => {
                        let reason = "no result has this path, or an earlier entry, or an ignore or cosine above it, takes precedence";
                        (RuleProblem::MatchedNothing, reason.to_owned())
                    }
                    _ if entry.accepts_everything() => {
                        (RuleProblem::AcceptsEverything, "no value is compared there".to_owned())
                    }
                    _ => continue,
                };
                let jobs = if problem == RuleProblem::NotApplicable { usage.failures.job_count } else { 0 };
                warnings.push(warning(Some(entry), problem, jobs, reason));
            }
        }
        warnings
    }

    fn unused_reason(&self, rule: &Rule) -> String {
        if self.schemas.is_empty() {
            return "no job succeeded in both versions".to_owned();
        }
        if self.schemas.iter().any(|schema| matches_schema(&rule.schema, schema)) {
            return "an earlier rule takes precedence".to_owned();
        }
        let schemas: Vec<_> = self.schemas.iter().map(|schema| format!("{schema:?}")).collect();
        format!("the results have the schema {}", schemas.join(" or "))
    }
}

/// Visits one job's payloads as the comparison would, and notes which entries apply.
struct CoverageWalk<'r, 'v> {
    rule: &'r Rule,
    steps: Vec<Step<'v>>,
    usages: &'r mut [Usage],
    /// The first reason for each entry that could not be applied.
    failures: BTreeMap<usize, String>,
}

impl<'v> CoverageWalk<'_, 'v> {
    fn payload(&mut self, payload: &'v Parsed<'_>) {
        for (entry, usage) in self.rule.entries.iter().zip(self.usages.iter_mut()) {
            usage.is_applied |= entry.setting == Setting::IgnoreArtifacts && !payload.outcome.artifacts.is_empty();
        }
        self.artifacts(payload);
        if self.is_ignored() {
            return;
        }
        if let Some(index) = self.rule.entries.iter().position(Entry::is_payload_bits) {
            self.usages[index].is_applied = true;
            return;
        }
        let reason = match payload.array() {
            Some(Ok(array)) => return self.array(array.view()),
            Some(Err(error)) => format!("the payload {error}"),
            None => match payload.json() {
                Ok(value) => return self.value(value),
                Err(error) => format!("the payload {error}, and has no array dtype"),
            },
        };
        for (index, entry) in self.rule.entries.iter().enumerate() {
            if entry.setting != Setting::IgnoreArtifacts && !entry.pattern.is_outside_payload() {
                self.failures.entry(index).or_insert_with(|| reason.clone());
            }
        }
    }

    fn artifacts(&mut self, result: &'v Parsed<'_>) {
        for (index, content) in result.contents.iter().enumerate() {
            self.steps = vec![Step::Field(ARTIFACTS_FIELD), Step::Index(index)];
            match content.array() {
                _ if self.rule.ignores_artifacts() || self.is_ignored() || content.outcome.failure.is_some() => {}
                Some(array) => array.iter().for_each(|array| self.array(array.view())),
                None => content.json().iter().for_each(|value| self.value(value)),
            }
        }
        self.steps.clear();
    }

    fn is_ignored(&mut self) -> bool {
        let mut is_ignored = false;
        for (entry, usage) in self.rule.entries.iter().zip(self.usages.iter_mut()) {
            if entry.setting == Setting::Ignore && entry.pattern.matches(&self.steps) {
                (is_ignored, usage.is_applied) = (true, true);
            }
        }
        is_ignored
    }

    /// Tries the first entry of a kind that matches here; returns whether it applies.
    fn attempt(&mut self, kind: fn(&Setting) -> bool, check: impl FnOnce(&Setting) -> Result<(), String>) -> bool {
        let Some((index, entry)) = self.rule.first(kind, &self.steps) else { return false };
        let checked = check(&entry.setting);
        let applies = checked.is_ok();
        self.usages[index].is_applied |= applies;
        if let Err(reason) = checked {
            self.failures.entry(index).or_insert(reason);
        }
        applies
    }

    fn value(&mut self, value: &'v Value<'v>) {
        if self.is_ignored() {
            return;
        }
        if let Value::Object(fields) = value
            && wraps_list(&self.steps, fields)
        {
            return self.fields(fields);
        }
        let is_not = |expected: &str| Err(format!("the value is {}, not {expected}", value.type_name()));
        let is_vector = self.attempt(Setting::is_cosine, |_| match value {
            Value::Array(_) if vector(value).is_some() => Ok(()),
            Value::Array(_) => Err("the array has elements that are not numbers".to_owned()),
            _ => is_not("an array of numbers"),
        });
        if is_vector {
            return;
        }
        self.attempt(Setting::is_tolerance, |_| match value {
            Value::Number(_) => Ok(()),
            Value::Array(_) => Err("the value is an array; append [*] to the path for its elements".to_owned()),
            _ => is_not("a number"),
        });
        self.attempt(Setting::is_bits, |_| match value {
            Value::String(text) => decoded(text).map(drop).ok_or_else(|| "the string is not base64".to_owned()),
            _ => is_not("a base64 string"),
        });
        let is_reordered = self.attempt(Setting::is_reordering, |setting| match (value, setting) {
            (Value::Array(elements), Setting::Keyed(names)) if elements.iter().any(|one| key(one, names).is_none()) => {
                Err(format!("an element has no field {:?}", names.join(".")))
            }
            (Value::Array(_), _) => Ok(()),
            (Value::Object(fields), Setting::Unordered) if fields.iter().all(|it| matches!(it.1, Value::Number(_))) => {
                Ok(())
            }
            _ => is_not("an array"),
        });
        match value {
            Value::Array(elements) => {
                for (index, element) in elements.iter().enumerate() {
                    self.below(element_step(&self.steps, (!is_reordered).then_some(index), element), element);
                }
            }
            Value::Object(fields) => self.fields(fields),
            _ => {}
        }
    }

    fn fields(&mut self, fields: &'v [Field<'v>]) {
        for (name, value) in fields {
            self.below(field_step(&self.steps, fields, name), value);
        }
    }

    fn below(&mut self, step: Step<'v>, value: &'v Value<'v>) {
        self.steps.push(step);
        if self.rule.entries.iter().any(|entry| entry.pattern.may_match_below(&self.steps)) {
            self.value(value);
        }
        self.steps.pop();
    }

    fn array(&mut self, array: View<'_>) {
        if self.is_ignored() {
            return;
        }
        let is_scalar = array.scalar().is_some();
        let has_axis = || if is_scalar { Err("the value is a number, not an array".to_owned()) } else { Ok(()) };
        let is_finite = || array.is_vector().then_some(()).ok_or_else(|| "the array has NaN or infinity".to_owned());
        if self.attempt(Setting::is_bits, |_| has_axis())
            || self.attempt(Setting::is_cosine, |_| has_axis().and_then(|()| is_finite()))
        {
            return;
        }
        self.attempt(Setting::is_reordering, |_| Err("an array with a dtype is always compared in order".to_owned()));
        if let Some((index, _)) = self.rule.array_tolerance_entry(&self.steps).filter(|_| is_scalar) {
            self.usages[index].is_applied = true;
        }
        // Rows that no path names by index all match the same rules, so checking one is enough.
        let mut rows: BTreeSet<usize> = self.rule.entries.iter().flat_map(|entry| entry.pattern.indexes()).collect();
        rows.extend((0..array.row_count()).find(|index| !rows.contains(index)));
        for index in rows.into_iter().take_while(|index| *index < array.row_count()) {
            self.steps.push(Step::Index(index));
            self.array(array.row(index));
            self.steps.pop();
        }
    }
}
