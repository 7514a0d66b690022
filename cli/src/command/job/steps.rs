//! How `arqon job show` and `arqon trace` print the recorded steps of a job.

use std::time::Duration;

use arqon_sdk::{Event, ListedStep, StepList};
use serde_json::{Value, json};

use super::escaped;
use crate::command::consume::printable_payload;
use crate::time::{format_duration, format_time};
use crate::{Failure, output};

/// Text shows this many entries from each end of a longer list.
const END_COUNT: usize = 10;
/// Text shows this many characters of a name or value.
const TEXT_SIZE_MAX: usize = 80;

/// One line for each item, except in the middle of a long list.
pub(in crate::command) fn cut<T>(items: &[T], line: impl Fn(&T) -> String) -> Vec<String> {
    if items.len() <= 2 * END_COUNT + 1 {
        return items.iter().map(line).collect();
    }
    let gap = format!("... {} more; --json lists all", items.len() - 2 * END_COUNT);
    let last = items[items.len() - END_COUNT..].iter().map(&line);
    items[..END_COUNT].iter().map(&line).chain([gap]).chain(last).collect()
}

/// The start of a user's text, on one line.
pub(in crate::command) fn short(text: &str) -> String {
    match text.char_indices().nth(TEXT_SIZE_MAX) {
        Some((end, _)) => format!("{}...", escaped(&text[..end])),
        None => escaped(text),
    }
}

/// Such as `returned in 12ms`.
pub(in crate::command) fn state_text(step: &ListedStep) -> String {
    match step.run_us {
        Some(..1_000) => format!("{} in <1ms", step.state),
        Some(run_us) => format!("{} in {}", step.state, format_duration(Duration::from_micros(run_us))),
        None => step.state.to_owned(),
    }
}

fn value_text(value: &Event) -> String {
    match printable_payload(value) {
        ("payload", text) => short(&text),
        ("payload_artifact", name) => escaped(&name),
        _ => output::counted(value.payload.len(), "byte"),
    }
}

fn call_text(call: &ListedStep) -> String {
    let mut parts = vec![format_time(call.time_ms), short(&call.name), state_text(call)];
    parts.extend(call.arguments.as_ref().map(value_text));
    let outcome = call.error.as_deref().map(short).or_else(|| call.value.as_ref().map(value_text));
    parts.extend(outcome.map(|outcome| format!("-> {outcome}")));
    parts.join("  ")
}

pub(super) fn print(steps: &StepList) -> Result<(), Failure> {
    let attempt = |step: &ListedStep| format!("attempt {} in group {}", step.attempt, escaped(&step.group));
    let attempts = Vec::from_iter(steps.calls.chunk_by(|one, other| attempt(one) == attempt(other)));
    let paragraphs = cut(&attempts, |calls| {
        format!("recorded steps of {}:\n  {}", attempt(&calls[0]), cut(calls, call_text).join("\n  "))
    });
    paragraphs.iter().try_for_each(output::line)?;
    if let Some(checkpoint) = &steps.checkpoint {
        let value = checkpoint.value.as_ref().map(|value| format!(": {}", value_text(value))).unwrap_or_default();
        output::line(format_args!(
            "checkpoint of {}, at {}{value}",
            attempt(checkpoint),
            format_time(checkpoint.time_ms)
        ))?;
    }
    if !steps.has_values && (!steps.calls.is_empty() || steps.checkpoint.is_some()) {
        eprintln!("arqon: the values of steps and checkpoints need permission to read the queue");
    }
    Ok(())
}

pub(in crate::command) fn document(step: &ListedStep) -> Value {
    let value_document = |value: &Event| {
        let (field, payload) = printable_payload(value);
        json!({ field: payload, "headers": value.headers })
    };
    json!({
        "name": step.name,
        "state": step.state,
        "replay_safe": step.replay_safe,
        "group": step.group,
        "attempt": step.attempt,
        "worker": step.worker,
        "time_ms": step.time_ms,
        "run_us": step.run_us,
        "arguments": step.arguments.as_ref().map(value_document),
        "value": step.value.as_ref().map(value_document),
        "error": step.error,
    })
}
