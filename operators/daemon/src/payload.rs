//! Jobs and results as JSON.

use arqon_operators::{JobError, job_id};
use arqon_sdk::{Event, NewEvent};
use serde::{Serialize, de::DeserializeOwned};

use crate::Kind;

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Parses a job. It may state the daemon's job schema, or none.
///
/// # Errors
/// The job has another schema or does not fit `T`. The message names the field.
pub fn parse_job<T: DeserializeOwned>(kind: Kind, job: &Event) -> Result<T, JobError> {
    let expected = kind.job_schema();
    if !job.schema.is_empty() && *job.schema != *expected {
        return Err(JobError::failed(format!("schema: is {:?}, expected {expected}", job.schema)));
    }
    let text = job.payload.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&job.payload);
    if text.trim_ascii_start().first() != Some(&b'{') {
        return Err(JobError::failed("payload: must be a JSON object in UTF-8"));
    }
    let mut reader = serde_json::Deserializer::from_slice(text);
    let parsed = serde_path_to_error::deserialize(&mut reader).map_err(|error| {
        // After a syntax error between two fields, the path ends in `?`.
        let path = error.path().to_string();
        let field = path.trim_end_matches(['.', '?']);
        JobError::failed(format!("{}: {}", if field.is_empty() { "payload" } else { field }, error.inner()))
    })?;
    reader.end().map_err(|error| JobError::failed(format!("payload: {error}")))?;
    Ok(parsed)
}

/// The result of `job`: its `job_id`, followed by the fields of `fields`, which is a struct.
///
/// # Errors
/// `fields` cannot be serialized.
pub fn json_result(job: &Event, fields: &impl Serialize) -> Result<NewEvent, JobError> {
    #[derive(Serialize)]
    struct Identified<'a, T> {
        job_id: Box<serde_json::value::RawValue>,
        #[serde(flatten)]
        fields: &'a T,
    }
    serde_json::value::RawValue::from_string(job_id(job))
        .and_then(|job_id| serde_json::to_vec(&Identified { job_id, fields }))
        .map(NewEvent::new)
        .map_err(|error| JobError::failed(format!("cannot encode the result: {error}")))
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    const KIND: Kind = Kind { operator_type: "lamp", hardware_profile: "cpu" };

    #[derive(Debug, PartialEq, Deserialize, Serialize)]
    #[serde(deny_unknown_fields)]
    struct Flash {
        count: u8,
        #[serde(default)]
        then: Vec<Flash>,
    }

    fn job(payload: impl AsRef<[u8]>) -> Event {
        Event { payload: payload.as_ref().to_vec().into(), ..Event::default() }
    }

    fn error(job: &Event) -> String {
        parse_job::<Flash>(KIND, job).unwrap_err().to_string()
    }

    #[test]
    fn a_byte_order_mark_and_crlf_are_accepted() {
        for text in ["{\"count\":2}", "\u{feff}{\"count\":2}", "\u{feff}\r\n{\r\n\t\"count\": 2\r\n}\r\n"] {
            assert_eq!(parse_job(KIND, &job(text)), Ok(Flash { count: 2, then: Vec::new() }), "{text:?}");
        }
    }

    #[test]
    fn utf_16_is_refused() {
        for bytes_of in [u16::to_le_bytes, u16::to_be_bytes] {
            let payload: Vec<u8> = "\u{feff}{\"count\":2}".encode_utf16().flat_map(bytes_of).collect();
            assert_eq!(error(&job(payload)), "payload: must be a JSON object in UTF-8");
        }
    }

    #[test]
    fn errors_name_the_field() {
        for (payload, expected) in [
            ("", "payload: must be a JSON object"),
            ("[2]", "payload: must be a JSON object"),
            ("{}", "payload: missing field `count`"),
            (r#"{"cuont":2}"#, "cuont: unknown field `cuont`, expected `count` or `then`"),
            (r#"{"count":"2"}"#, r#"count: invalid type: string "2""#),
            (r#"{"count":256}"#, "count: invalid value: integer `256`"),
            (r#"{"count":2,"count":3}"#, "payload: duplicate field `count`"),
            (r#"{"count":2,"then":[{"count":1},{"count":1.5}]}"#, "then[1].count: invalid type: floating point `1.5`"),
            (r#"{"count":2,"then":[{"count":1,}]}"#, "then[0]: trailing comma"),
            ("{\r\n\"count\":2,\r\n}", "payload: trailing comma at line 3"),
            ("{'count':2}", "payload: key must be a string"),
            (r#"{"count":2"#, "payload: EOF"),
            (r#"{"count":2}{"count":3}"#, "payload: trailing characters"),
        ] {
            let error = error(&job(payload));
            assert!(error.starts_with(expected), "{payload}: {error}");
        }
    }

    #[test]
    fn another_schema_is_refused() {
        let with = |schema: &str| Event { schema: schema.into(), ..job(r#"{"count":2}"#) };
        assert!(parse_job::<Flash>(KIND, &with("arqonbus.lamp.job.v1")).is_ok());
        assert_eq!(error(&with("a.job.v2")), r#"schema: is "a.job.v2", expected arqonbus.lamp.job.v1"#);
    }

    #[test]
    fn a_result_starts_with_the_job_id_even_after_a_byte_order_mark() {
        for text in [r#"{"job_id": "a"}"#, "\u{feff}{\"job_id\": \"a\"}\r\n"] {
            let result = json_result(&job(text), &Flash { count: 2, then: Vec::new() }).unwrap();
            assert_eq!(result.payload, r#"{"job_id":"a","count":2,"then":[]}"#, "{text:?}");
        }
    }
}
