//! Converts a job to a request body, and a response to a result payload.
//!
//! ```text
//!   job payload      {"job_id": "7", "imageData": "...", "width": 96, ...}     posted unchanged
//!   response         {"seed": {...}, "error_rms": 2.5}    or    {"cell_px": 7, ...}
//!   result payload   {"job_id": "7", "seed": {...}, "error_rms": 2.5}
//!                                     or    {"job_id": "7", "seed": {"cell_px": 7, ...}}
//! ```
//!
//! If the response is an object that has the operator's result field (here `seed`), it becomes the result, with the job
//! id added. Any other response becomes the value of that field. JSON is copied byte for byte, so numbers never change.

use std::collections::HashSet;

use arqon_sdk::{Event, NewEvent};
use bytes::Bytes;

use crate::{
    JobError,
    framework::outcome_of,
    job_id,
    json::{self, Document},
};

/// Checks that `job` matches the worker's `schema`. An empty schema matches any.
pub(crate) fn check_schema(job: &Event, schema: &str) -> Result<(), JobError> {
    if schema.is_empty() || job.schema.is_empty() || *job.schema == *schema {
        return Ok(());
    }
    Err(JobError::failed(format!("the job has schema {}, but this operator expects {schema}", job.schema)))
}

/// The job's payload as JSON. An empty one, the default of follow-ups and schedules, becomes an empty object.
pub(crate) fn json_payload(job: &Event) -> &Bytes {
    static EMPTY: Bytes = Bytes::from_static(b"{}");
    if job.payload.is_empty() { &EMPTY } else { &job.payload }
}

/// The members of the job's payload, which is a JSON object.
pub(crate) fn members(job: &Event) -> Result<Vec<(String, &str)>, JobError> {
    match json::parse(json_payload(job)) {
        Ok(Document::Object(members)) => Ok(members),
        Ok(Document::Other(_)) => Err(JobError::failed("the job's payload is not a JSON object")),
        Err(error) => Err(JobError::failed(format!("the job's payload is not JSON: {error}"))),
    }
}

/// Builds the result payload from the worker's response.
fn result_payload(job: &Event, field: &str, response: &[u8]) -> Result<String, JobError> {
    let document = json::parse(response)
        .map_err(|error| JobError::failed(format!("the worker's response is not JSON: {error}")))?;
    let mut out = format!("{{\"job_id\":{}", job_id(job));
    let mut push = |name: &str, raw: &str| {
        out.push(',');
        out.push_str(&serde_json::Value::from(name).to_string());
        out.push(':');
        out.push_str(raw);
    };
    match document {
        Document::Object(members) if members.iter().any(|(name, _)| name == field) => {
            let mut seen = HashSet::from(["job_id"]);
            // For duplicate names keep the last member, as JSON parsers do.
            let mut kept: Vec<_> = members.iter().rev().filter(|(name, _)| seen.insert(name)).collect();
            kept.reverse();
            kept.iter().for_each(|(name, raw)| push(name, raw));
        }
        _ => push(field, std::str::from_utf8(response).unwrap_or_default().trim_ascii()),
    }
    out.push('}');
    Ok(out)
}

/// Builds the result from the worker's JSON response, with an explicit outcome.
pub(crate) fn json_result(job: &Event, field: &str, response: &[u8]) -> Result<NewEvent, JobError> {
    let result = NewEvent::new(result_payload(job, field, response)?);
    let outcome = outcome_of(&result);
    Ok(result.outcome(outcome))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(payload: &str) -> Event {
        Event { payload: payload.to_owned().into(), schema: "arqonbus.genesis.job.v1".into(), ..Event::default() }
    }

    fn result(response: &str) -> Result<String, String> {
        result_payload(&job(r#"{"job_id":"7"}"#), "seed", response.as_bytes()).map_err(|error| error.to_string())
    }

    #[test]
    fn a_response_becomes_a_result() {
        for (response, expected) in [
            (r#"{"cell_px":7}"#, r#"{"job_id":"7","seed":{"cell_px":7}}"#),
            (r#"{"seed":{"a":1},"error_rms":2.5}"#, r#"{"job_id":"7","seed":{"a":1},"error_rms":2.5}"#),
            (r#" {"job_id":"x","seed":null} "#, r#"{"job_id":"7","seed":null}"#),
            (r#"{"error":"odd"}"#, r#"{"job_id":"7","seed":{"error":"odd"}}"#),
            (r#"[1,2]"#, r#"{"job_id":"7","seed":[1,2]}"#),
            (r#""{""#, r#"{"job_id":"7","seed":"{"}"#),
            (
                "340282366920938463463374607431768211455.50",
                r#"{"job_id":"7","seed":340282366920938463463374607431768211455.50}"#,
            ),
            (r#"{"seed":1,"x":0,"seed":2}"#, r#"{"job_id":"7","x":0,"seed":2}"#),
            (r#"{"a\"b":1,"seed":2}"#, r#"{"job_id":"7","a\"b":1,"seed":2}"#),
        ] {
            assert_eq!(result(response).unwrap(), expected);
        }
    }

    #[test]
    fn junk_is_an_error() {
        for response in ["", "<html>", "{\"seed\":", "{\"seed\":1} x", "NaN", "\u{0}"] {
            assert!(result(response).unwrap_err().starts_with("the worker's response is not JSON: "), "{response}");
        }
        assert!(result_payload(&job("{}"), "seed", b"\"\xff\"").is_err());
        let deep = format!("{{\"seed\":{}{}}}", "[".repeat(100_000), "]".repeat(100_000));
        // Deep nesting must not overflow the stack. It may be accepted or rejected.
        let _ = result(&deep);
    }

    #[test]
    fn jobs_with_another_schema_or_a_non_object_payload_fail() {
        let schema = "arqonbus.genesis.job.v1";
        check_schema(&job("{}"), schema).unwrap();
        check_schema(&Event { schema: "".into(), ..job("{}") }, schema).unwrap();
        check_schema(&Event { schema: "a.b.v1".into(), ..job("{}") }, "").unwrap();
        let other = check_schema(&Event { schema: "a.b.v1".into(), ..job("{}") }, schema).unwrap_err().to_string();
        assert!(other.contains("a.b.v1") && other.contains(schema), "{other}");
        assert!(members(&job("{}")).unwrap().is_empty());
        assert!(members(&job("[]")).unwrap_err().to_string().contains("not a JSON object"));
        assert!(members(&job("{")).unwrap_err().to_string().contains("not JSON"));
    }

    #[test]
    fn the_outcome_follows_the_shared_rule() {
        use arqon_sdk::Outcome::{Failed, Succeeded};
        for (error, outcome) in [("0.03", Succeeded), ("null", Succeeded), ("\"\"", Succeeded), ("\"no\"", Failed)] {
            let response = format!(r#"{{"seed":1,"error":{error}}}"#);
            assert_eq!(json_result(&job("{}"), "seed", response.as_bytes()).unwrap().stated_outcome(), Some(outcome));
        }
    }
}
