//! The contents of results: their defaults, and the result of a failed job. No I/O.

use std::{collections::BTreeMap, io::Write};

use arqon_proto::{
    EventType, Outcome,
    limits::{HEADER_COUNT_MAX, PAYLOAD_SIZE_MAX, RECORD_SIZE_MAX},
    provenance::{CALLS_HEADER, COMMIT_HEADER},
    wire,
};
use serde_json::{Value, value::RawValue};
use uuid::Uuid;

use super::QueueSettings;
use crate::{
    event::{Event, NewEvent},
    worker::job::Job,
};

/// Longest error text in a result, in characters.
const ERROR_TEXT_LENGTH_MAX: usize = 1_000;
/// Longest `job_id` that is copied from a payload, in bytes.
const JOB_ID_SIZE_MAX: usize = 1_000;
/// The headers and bytes of a result that are left for what the SDK and the bus add.
const RESERVED_HEADER_COUNT: usize = 4;
const RESERVED_SIZE: usize = 8 << 10;

/// The job's id as JSON: [`given_job_id`], or else the id of its event.
#[must_use]
pub fn job_id(job: &Event) -> String {
    given_job_id(job).unwrap_or_else(|| format!("\"{}\"", Uuid::from_bytes(job.id)))
}

/// As JSON: the payload's `job_id` if that is a string or a number, or else the id that the job was submitted with.
#[must_use]
pub fn given_job_id(job: &Event) -> Option<String> {
    // Handlers use the id in file names, and generated ids contain slashes.
    let submitted = || job.job_id().filter(|id| !id.is_empty() && !is_generated(id));
    let outline = job.packed_payload().and_then(|packed| packed.text_with(|_, text| text.write_all(b"0").ok()));
    id_in(outline.as_deref().unwrap_or(&job.payload))
        .map(str::to_owned)
        .or_else(|| submitted().map(|id| Value::from(id).to_string()))
}

/// The member `job_id` as it is written, so that a long number keeps its precision. Any client must be able to parse it.
fn id_in(payload: &[u8]) -> Option<&str> {
    let payload = payload.strip_prefix("\u{feff}".as_bytes()).unwrap_or(payload);
    let mut members: BTreeMap<String, &RawValue> = serde_json::from_slice(payload).ok()?;
    let written = members.remove("job_id")?.get();
    let size = match written.parse::<f64>() {
        Ok(number) => number.is_finite().then_some(written.len())?,
        Err(_) => serde_json::from_str::<String>(written).ok()?.len(),
    };
    (size <= JOB_ID_SIZE_MAX).then_some(written)
}

/// Whether a named sweep (`NAME/HASH/N/N`) or a join in a handler (`join-HASH-N/...`) has generated the id.
fn is_generated(id: &str) -> bool {
    let is_hash = |text: &str| text.len() == 32 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let parts: Vec<_> = id.split('/').collect();
    let join = parts[0].strip_prefix("join-").and_then(|rest| rest.split_once('-')).filter(|_| parts.len() > 1);
    join.is_some_and(|(hash, number)| is_hash(hash) && is_number(number))
        || matches!(parts[..], [_, .., hash, point, run] if is_hash(hash) && is_number(point) && is_number(run))
}

/// Builds the result of a failed job: `{"job_id": ..., "error": "..."}`. The message is reduced to one line of at most
/// 1,000 characters.
#[must_use]
pub fn failed_result(job: &Event, message: &str) -> NewEvent {
    let mut characters = message.chars().map(|character| if character.is_control() { ' ' } else { character });
    let mut line: String = characters.by_ref().take(ERROR_TEXT_LENGTH_MAX).collect();
    if characters.next().is_some() {
        line.push_str("...");
    }
    NewEvent::new(format!("{{\"job_id\":{},\"error\":{}}}", job_id(job), Value::String(line)))
}

/// The outcome that readers of `result` will see.
#[must_use]
pub fn outcome_of(result: &NewEvent) -> Outcome {
    let stated = result.stated_outcome().map_or(wire::Outcome::Unspecified, Into::into);
    Outcome::of(stated, &result.schema, &result.payload)
}

/// The queue's result for a failed job, with the outcome stated.
pub(super) fn failure(settings: &QueueSettings, job: &Event, message: &str) -> NewEvent {
    let result = (settings.failure)(job, message);
    // A binary payload cannot carry the error text that a failed result needs, so it would be refused.
    if std::str::from_utf8(&result.payload).is_ok() { result.outcome(Outcome::Failed) } else { result }
}

/// Fills in the fields that user code did not set.
pub(super) fn with_defaults(mut result: NewEvent, job: &Job, settings: &QueueSettings) -> NewEvent {
    result.id = Some(job.event.result_id(&settings.worker.group));
    result.event_type = EventType::JobResult;
    if result.schema.is_empty() {
        result.schema.clone_from(&settings.handler_of(&job.event).result_schema);
    }
    if result.key.is_empty() {
        result.key = job.event.key.clone();
    }
    if result.stated_outcome() != Some(Outcome::Failed) {
        for (header, value) in &settings.provenance {
            // A simulation used neither the instrument nor its calibration.
            let applies = job.has_effects() || *header == COMMIT_HEADER;
            if applies && result.headers.iter().all(|(name, _)| name != header) {
                result = result.header(*header, value.clone());
            }
        }
    }
    result
}

/// Records the side calls of an attempt, unless that would make the result invalid.
pub(super) fn with_calls(mut result: NewEvent, calls: Option<&str>) -> NewEvent {
    result.headers.retain(|(name, _)| name != CALLS_HEADER);
    let headers: usize = result.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    let size = headers + result.key.len() + result.payload.len().min(PAYLOAD_SIZE_MAX) + RESERVED_SIZE;
    if result.headers.len() + RESERVED_HEADER_COUNT >= HEADER_COUNT_MAX || size > RECORD_SIZE_MAX {
        return result;
    }
    let calls = match calls {
        None => "{}",
        Some(calls) if size + calls.len() <= RECORD_SIZE_MAX => calls,
        Some(_) => r#"{"problem":"the result has no space for its side calls"}"#,
    };
    result.header(CALLS_HEADER, calls)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(payload: &str) -> Event {
        Event { id: [7; 16], payload: payload.to_owned().into(), ..Event::default() }
    }

    #[test]
    fn the_job_id_is_copied_verbatim() {
        let own = "\"07070707-0707-0707-0707-070707070707\"";
        let long = format!("{{\"job_id\":\"{}\"}}", "x".repeat(2_000));
        for (payload, expected) in [
            (r#"{"job_id":"a\"b"}"#, r#""a\"b""#),
            (r#"{"x":1,"job_id": 340282366920938463463374607431768211455}"#, "340282366920938463463374607431768211455"),
            (r#"{"job_id":-1}"#, "-1"),
            (r#"{"job_id":1e999}"#, own),
            (r#"{"job_id":"\ud800"}"#, own),
            (r#"{"job_id":null}"#, own),
            (r#"{"job_id":{"a":1}}"#, own),
            ("[1]", own),
            ("not json", own),
            (long.as_str(), own),
        ] {
            assert_eq!(job_id(&job(payload)), expected, "{payload}");
        }
    }

    #[test]
    fn the_ids_of_sweeps_and_joins_count_as_generated() {
        let hash = "0123456789abcdef".repeat(2);
        assert!(is_generated(&format!("nightly/{hash}/0/1")) && is_generated(&format!("join-{hash}-0/3")));
        assert!(!is_generated("orders/17/0/1") && !is_generated(&format!("join-{hash}-0")));
    }

    #[test]
    fn a_failure_is_one_bounded_line_of_json() {
        let message = format!("first \"line\"\nsecond {}", "ä".repeat(2_000));
        let result = failed_result(&job(r#"{"job_id":"j1"}"#), &message);
        let json: Value = serde_json::from_slice(&result.payload).unwrap();
        assert_eq!(json["job_id"], "j1");
        let error = json["error"].as_str().unwrap();
        assert!(error.starts_with("first \"line\" second ää") && error.chars().count() == 1_003, "{error}");
    }
}
