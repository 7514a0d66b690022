//! Turns the final results of a run into the one outcome that is compared.

use std::collections::BTreeMap;

use arqon_admin::Error;
use arqon_compare::Outcome;
use arqon_proto::DTYPE_HEADER;
use arqon_sdk::{Client, Event};
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use super::digests::JSON_DIGEST_HEADER;
use super::trial::{Final, Run, Trial};
use crate::contents::load;
use crate::manifest::digest_text;

/// The schema of an object that has several final results, by the name of their last edge.
const SCHEMA: &str = "arqonbus.pipeline.v1";

/// Whether the schema only repeats the name of the last step, which a new version may rename or split.
fn is_default_schema(schema: &str) -> bool {
    schema.starts_with("arqonbus.") && schema.ends_with(".result.v1")
}

impl Final {
    pub(super) fn to_event(&self) -> Event {
        let mut event = Event::from(self.event.clone().unwrap_or_default());
        event.headers.remove(JSON_DIGEST_HEADER);
        event
    }

    /// Its schema and dtype, which its JSON form does not show.
    fn format(&self) -> Vec<&str> {
        let Some(event) = &self.event else { return Vec::new() };
        let schema = if is_default_schema(&event.schema) { "" } else { &event.schema };
        [schema].into_iter().chain(event.headers.get(DTYPE_HEADER).map(String::as_str)).collect()
    }

    async fn load(&self, client: &Client) -> Result<Option<Outcome>, Error> {
        if self.failure.is_some() {
            return Ok(Some(Outcome::of_payload(r#""(failed)""#.into(), None)));
        }
        // An `error` field in a result that is known to have succeeded is data.
        Ok(load(client, &self.to_event()).await?.map(|outcome| Outcome { failure: None, ..outcome }))
    }
}

impl Trial {
    /// The recorded outcome, or the expected one of an imported case. `None` if it is unreadable.
    pub(super) async fn old_outcome(&self, client: &Client) -> Result<Option<Outcome>, Error> {
        if self.old.is_some() {
            return self.outcome(client, self.old.as_ref()).await;
        }
        let row = self.expected().unwrap_or_default();
        let only = row.as_object().filter(|fields| fields.len() == 1).and_then(|fields| fields.get("expected"));
        let mut expected = only.unwrap_or(&row).clone();
        let Some(new) = self.outcome(client, self.new.as_ref()).await? else { return Ok(None) };
        encode_like(&mut expected, &serde_json::from_slice::<Value>(&new.payload).unwrap_or_default());
        Ok(Some(Outcome { payload: expected.to_string().into(), failure: None, run_us: None, ..new }))
    }

    /// The outcome of one of its runs. `None` if that is absent or unreadable.
    pub(super) async fn outcome(&self, client: &Client, run: Option<&Run>) -> Result<Option<Outcome>, Error> {
        let Some(run) = run else { return Ok(None) };
        let calls = run.calls.clone().unwrap_or_default().load(client).await?;
        if let Some(failure) = self.failure(run) {
            let failure = Some(failure.clone());
            return Ok(Some(Outcome { failure, run_us: run.run_us, calls, ..Outcome::default() }));
        }
        let mut loaded = Vec::new();
        for one in &run.finals {
            let Some(outcome) = one.load(client).await? else { return Ok(None) };
            loaded.push(outcome);
        }
        let mut outcome = if self.has_one_final(run) { loaded.remove(0) } else { self.combine(run, loaded) };
        let recorded = self.successes().find_map(|one| one.event.as_ref());
        if let Some(old) = recorded.filter(|old| is_default_schema(&old.schema) && is_default_schema(&outcome.schema)) {
            outcome.schema.clone_from(&old.schema);
        }
        if self.old.is_none() {
            // Expected values are JSON, also for text and arrays.
            outcome.payload = json_text(&outcome).into();
            outcome.layout = None;
        }
        Ok(Some(Outcome { run_us: run.run_us, calls, ..outcome }))
    }

    /// The final results of the reference that are no failures, and then the recorded ones.
    fn successes(&self) -> impl Iterator<Item = &Final> {
        self.live.iter().chain(&self.old).flat_map(|run| &run.finals).filter(|one| one.failure.is_none())
    }

    /// The first failure. A branch that fails in both versions must not hide the other branches, so it does not count.
    fn failure<'a>(&self, run: &'a Run) -> Option<&'a String> {
        let old = self.reference();
        let has_success = old.iter().flat_map(|old| &old.finals).any(|one| one.failure.is_none());
        let count = |run: Option<&Run>, edge: &str| {
            run.iter().flat_map(|run| &run.finals).filter(|one| one.edge == edge && one.failure.is_some()).count()
        };
        let is_known = |edge: &str| has_success && (1..=count(old, edge)).contains(&count(self.new.as_ref(), edge));
        run.finals.iter().find(|one| one.failure.is_some() && !is_known(&one.edge))?.failure.as_ref()
    }

    /// Whether all successful runs end as `run` does, in one place.
    fn has_one_final(&self, run: &Run) -> bool {
        let [own] = &run.finals[..] else { return false };
        let mut runs = [&self.old, &self.live, &self.new, &self.baseline].into_iter().flatten();
        runs.all(|run| matches!(&run.finals[..], [one] if one.edge == own.edge) || self.failure(run).is_some())
    }

    /// One JSON object. The payloads are copied as text, which keeps their numbers exact.
    fn combine(&self, run: &Run, loaded: Vec<Outcome>) -> Outcome {
        let mut all = Outcome { schema: SCHEMA.to_owned(), ..Outcome::default() };
        let mut fields: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (one, outcome) in run.finals.iter().zip(loaded) {
            let name = if one.edge.is_empty() { "source" } else { one.edge.as_str() };
            fields.entry(name.to_owned()).or_default().push(json_text(&outcome));
            let old = self.successes().find(|old| old.edge == one.edge);
            if old.is_some_and(|old| one.failure.is_none() && old.format() != one.format()) {
                fields.entry(format!("{name} (schema)")).or_default().push(json!(one.format()).to_string());
            }
            all.artifacts = format!("{} {}", all.artifacts, outcome.artifacts).trim().to_owned();
            all.appended_ms = all.appended_ms.max(outcome.appended_ms);
            all.contents.extend(outcome.contents);
        }
        let fields = fields.iter().map(|(name, values)| match &values[..] {
            [value] => format!("{}:{value}", json!(name)),
            _ => format!("{}:[{}]", json!(name), values.join(",")),
        });
        Outcome { payload: format!("{{{}}}", Vec::from_iter(fields).join(",")).into(), ..all }
    }
}

/// Encodes each expected list like the array or Series at its path in `result`, so that only their values can differ.
fn encode_like(expected: &mut Value, result: &Value) {
    match expected {
        Value::Object(fields) => fields.iter_mut().for_each(|(name, field)| encode_like(field, &result[name.as_str()])),
        Value::Array(items) if result.is_array() => {
            items.iter_mut().enumerate().for_each(|(index, item)| encode_like(item, &result[index]));
        }
        Value::Array(_) => {
            let path = if result.get("$array").is_some() { "/data" } else { "/$series/data" };
            let mut encoded = result.clone();
            if let Some(data) = encoded.pointer_mut(path) {
                *data = expected.take();
                *expected = encoded;
            }
        }
        _ => {}
    }
}

pub(crate) fn json_text(outcome: &Outcome) -> String {
    let text = str::from_utf8(&outcome.payload).ok().filter(|_| outcome.layout.is_none());
    match text.filter(|text| serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()) {
        Some(text) => text.to_owned(),
        None => outcome
            .to_json()
            .unwrap_or_else(|_| Value::from(digest_text(digest(&SHA256, &outcome.payload))))
            .to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expected_list_equals_an_encoded_array_with_the_same_values() {
        let array = json!({ "$array": "int8", "shape": [2], "data": [1, 2] });
        for (mut expected, result, is_equal) in [
            (json!({ "v": [[1, 2]] }), json!({ "v": [array] }), true),
            (json!([1, 2]), json!({ "$series": { "data": [1, 2] }, "index": {} }), true),
            (array.clone(), array.clone(), true),
            (json!([1, 3]), array.clone(), false),
            (json!([1]), array, false),
            (json!([1, 2]), json!({ "data": [1, 2] }), false),
        ] {
            encode_like(&mut expected, &result);
            assert_eq!(expected == result, is_equal, "{expected} {result}");
        }
    }

    #[test]
    fn a_branch_that_fails_in_both_versions_does_not_hide_the_others() {
        let run = |failing: &str| {
            let end = |edge: &str| Final {
                edge: edge.into(),
                event: None,
                failure: failing.contains(edge).then(|| edge.into()),
            };
            Run { finals: vec![end("a"), end("b")], ..Run::default() }
        };
        for (old, new, expected) in
            [("a", "a", None), ("a", "ab", Some("b")), ("", "a", Some("a")), ("ab", "ab", Some("a"))]
        {
            let trial = Trial { old: Some(run(old)), new: Some(run(new)), ..Trial::default() };
            assert_eq!(trial.failure(&run(new)).map(String::as_str), expected, "{old} {new}");
        }
    }
}
