//! Renders a tree of events as text, JSON or DOT.

use std::time::{Duration, UNIX_EPOCH};

use arqon_admin::trace::{Event, Tree};
use arqon_proto::{Outcome, TopicClass, wire::Cause};
use serde_json::{Value, json};

use crate::command::job::steps;
use crate::time::format_duration;

pub(super) fn time(time_ms: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(time_ms)).to_string()
}

/// Names the circuit edge, operator or group that produced an event.
pub(super) fn producer_name(cause: &Cause) -> String {
    if !cause.circuit.is_empty() {
        return format!("circuit {}, edge {}, revision {}", cause.circuit, cause.edge, cause.circuit_revision);
    }
    let operator = match (&*cause.operator_id, &*cause.operator_version) {
        ("", _) if TopicClass::of(&cause.topic) == TopicClass::Dead => "dead retry".to_owned(),
        ("", _) => format!("group {}", cause.group),
        (id, "") => format!("operator {id}"),
        (id, version) => format!("operator {id}@{version}"),
    };
    let operator =
        if cause.replay_id.is_empty() { operator } else { format!("{operator}, replay {}", cause.replay_id) };
    if cause.attempt > 1 { format!("{operator}, attempt {}", cause.attempt) } else { operator }
}

fn writer_of(event: &Event) -> Option<String> {
    event.cause.as_ref().map(producer_name).or_else(|| event.parent.as_ref().map(|_| "child job".to_owned()))
}

/// The producer and schema of an event, and its [`result_details`].
pub(super) fn details(event: &Event) -> Vec<String> {
    let schema = (!event.schema.is_empty()).then(|| event.schema.clone());
    writer_of(event).into_iter().chain(schema).chain(result_details(event)).collect()
}

/// How the job failed, if it did, and the calibration, instrument and commit that the result states.
pub(super) fn result_details(event: &Event) -> Vec<String> {
    let effect = if event.is_effect_unknown { ", effect unknown" } else { "" };
    let failure = event.failure().map(|outcome| format!("{outcome}{effect}"));
    let stated = event.provenance.fields().into_iter();
    let stated = stated.filter_map(|(name, value)| Some(format!("{name} {}", value?.escape_debug())));
    failure.into_iter().chain(stated).collect()
}

/// How long after its cause an event was written.
fn since(tree: &Tree, cause_ms: u64) -> String {
    let passed = Duration::from_millis(tree.event.time_ms.saturating_sub(cause_ms));
    format!("+{}", format_duration(passed))
}

/// One line per event, followed by its recorded steps.
pub(super) fn text(tree: &Tree) -> Vec<String> {
    let mut out = Vec::new();
    lines(tree, None, "", "", &mut out);
    out
}

fn lines(tree: &Tree, cause_ms: Option<u64>, head: &str, rest: &str, out: &mut Vec<String>) {
    let event = &tree.event;
    let mut parts = vec![format!("{head}{}{}", event.position, if tree.is_requested { " *" } else { "" })];
    parts.push(cause_ms.map_or_else(|| time(event.time_ms), |cause_ms| since(tree, cause_ms)));
    parts.extend(details(event));
    out.push(parts.join("  "));
    let count = tree.effects.len();
    let step_lines = steps::cut(&tree.steps, |step| {
        let since = format_duration(Duration::from_millis(step.time_ms.saturating_sub(event.time_ms)));
        let attempt = if step.attempt > 1 { format!(", attempt {}", step.attempt) } else { String::new() };
        format!("step {}  +{since}  {}{attempt}", steps::short(&step.name), steps::state_text(step))
    });
    out.extend(step_lines.iter().map(|line| format!("{rest}{}{line}", if count > 0 { "│  " } else { "   " })));
    for (index, effect) in tree.effects.iter().enumerate() {
        let (branch, below) = if index + 1 == count { ("└─ ", "   ") } else { ("├─ ", "│  ") };
        lines(effect, Some(event.time_ms), &format!("{rest}{branch}"), &format!("{rest}{below}"), out);
    }
}

/// One JSON document, with the derived events nested in it.
pub(super) fn document(tree: &Tree) -> Value {
    let mut fields = event_document(&tree.event);
    fields["asked"] = json!(tree.is_requested);
    fields["steps"] = tree.steps.iter().map(steps::document).collect();
    fields["effects"] = tree.effects.iter().map(document).collect();
    fields
}

pub(super) fn event_document(event: &Event) -> Value {
    let cause = event.cause.as_ref().map(|cause| {
        json!({
            "topic": cause.topic,
            "partition": cause.partition,
            "offset": cause.offset,
            "circuit": cause.circuit,
            "edge": cause.edge,
            "circuit_revision": cause.circuit_revision,
            "group": cause.group,
            "operator_id": cause.operator_id,
            "operator_version": cause.operator_version,
            "attempt": cause.attempt,
            "replay_id": cause.replay_id,
        })
    });
    json!({
        "topic": event.position.topic,
        "partition": event.position.partition,
        "offset": event.position.offset,
        "id": event.id,
        "time_ms": event.time_ms,
        "schema": event.schema,
        "key": event.key,
        "payload_size": event.size,
        "outcome": event.outcome.map(Outcome::as_str),
        "effect_unknown": event.is_effect_unknown,
        "calibration": event.provenance.calibration,
        "instrument": event.provenance.instrument,
        "commit": event.provenance.commit,
        "cause": cause,
        "parent": event.parent.as_ref().map(|parent| parent.position.to_string()),
    })
}

/// A graph for Graphviz.
pub(super) fn dot(tree: &Tree) -> Vec<String> {
    let mut out = vec!["digraph trace {".to_owned(), "  node [shape=box];".to_owned()];
    nodes(tree, None, &mut out);
    out.push("}".to_owned());
    out
}

fn nodes(tree: &Tree, cause: Option<(String, u64)>, out: &mut Vec<String>) {
    let event = &tree.event;
    let name = quoted(&event.position.to_string());
    let style = if tree.is_requested { ", style=bold" } else { "" };
    let label =
        quoted(&[vec![event.position.to_string(), time(event.time_ms)], result_details(event)].concat().join("\n"));
    out.push(format!("  {name} [label={label}{style}];"));
    if let Some((cause, cause_ms)) = cause {
        let producer = writer_of(event).unwrap_or_default();
        out.push(format!("  {cause} -> {name} [label={}];", quoted(&format!("{producer}\n{}", since(tree, cause_ms)))));
    }
    for effect in &tree.effects {
        nodes(effect, Some((name.clone(), event.time_ms)), out);
    }
}

/// Quotes and escapes a DOT string.
fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
}

#[cfg(test)]
mod tests {
    use arqon_admin::trace::{EventPosition, Provenance};

    use super::*;

    fn event(topic: &str, time_ms: u64, cause: Option<Cause>) -> Event {
        let position = EventPosition { topic: topic.into(), partition: 0, offset: 7 };
        Event {
            position,
            id: String::new(),
            time_ms,
            schema: String::new(),
            key: String::new(),
            size: Some(0),
            cause,
            parent: None,
            outcome: None,
            is_scheduled: false,
            original_offset: None,
            is_effect_unknown: false,
            provenance: Provenance::default(),
        }
    }

    fn tree() -> Tree {
        let derived = Cause { circuit: "c".into(), edge: "a \"b\"".into(), circuit_revision: 2, ..Default::default() };
        let result =
            Cause { operator_id: "nvm-1".into(), operator_version: "1.3.0".into(), attempt: 2, ..Default::default() };
        let mut root = Tree::new(event("in", 1_700_000_000_000, None));
        let mut job = Tree::new(event("x.jobs", 1_700_000_000_003, Some(derived)));
        job.is_requested = false;
        let mut result_event = Tree::new(event("x.results", 1_700_000_001_003, Some(result)));
        result_event.is_requested = false;
        job.effects.push(result_event);
        root.effects.push(job);
        root
    }

    #[test]
    fn each_event_is_shown_with_its_producer_and_time() {
        let wanted = [
            "in/0/7 *  2023-11-14T22:13:20.000Z",
            "└─ x.jobs/0/7  +3ms  circuit c, edge a \"b\", revision 2",
            "   └─ x.results/0/7  +1s  operator nvm-1@1.3.0, attempt 2",
        ];
        assert_eq!(text(&tree()), wanted);
    }

    #[test]
    fn a_result_is_shown_with_its_unknown_effect_and_provenance_on_one_line() {
        let provenance = Provenance { calibration: Some("a\nb".into()), instrument: None, commit: Some("9ca6".into()) };
        let outcome = Some(Outcome::Failed);
        let result = Event { outcome, is_effect_unknown: true, provenance, ..event("x.results", 0, None) };
        assert_eq!(details(&result), ["failed, effect unknown", "calibration a\\nb", "commit 9ca6"]);
    }

    #[test]
    fn names_are_escaped_in_dot() {
        let dot = dot(&tree()).join("\n");
        assert!(
            dot.contains(r#""in/0/7" -> "x.jobs/0/7" [label="circuit c, edge a \"b\", revision 2\n+3ms"];"#),
            "{dot}"
        );
    }
}
