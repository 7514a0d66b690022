//! The calls that a replayed step hands over to. Its worker describes them in the result, and submits nothing.

use std::collections::HashMap;

use arqon_sdk::{Event, EventType};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;

/// The next job of a pipeline.
#[derive(Debug)]
pub(super) struct Handover {
    pub job: Event,
    /// The jobs that it joins, if it is a follow-up.
    pub members: Option<Vec<Event>>,
}

#[derive(Deserialize)]
struct Described {
    call: Call,
    members: Option<Vec<Call>>,
}

#[derive(Deserialize)]
struct Call {
    topic: String,
    payload: String,
    #[serde(default)]
    schema: String,
    /// In base64.
    #[serde(default)]
    key: String,
    #[serde(default)]
    headers: HashMap<String, String>,
}

impl Handover {
    /// Reads the payload of a result. The error says why the handover cannot be followed.
    pub(super) fn parse(payload: &[u8]) -> Result<Self, String> {
        let described: Described = serde_json::from_slice(payload).map_err(|_| "it is malformed".to_owned())?;
        let members =
            described.members.map(|calls| calls.into_iter().map(Call::into_job).collect::<Result<Vec<_>, _>>());
        Ok(Self { job: described.call.into_job()?, members: members.transpose()? })
    }
}

impl Call {
    fn into_job(self) -> Result<Event, String> {
        Ok(Event {
            topic: self.topic.into(),
            schema: self.schema.into(),
            key: STANDARD.decode(&self.key).map_err(|_| "its key is not base64".to_owned())?.into(),
            payload: self.payload.into(),
            headers: self.headers,
            r#type: EventType::Job,
            ..Event::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_join_differs_from_a_call() {
        let call = r#""call": {"topic": "a.jobs", "payload": "{\"n\": 1.0}", "key": "aw=="}"#;
        let plain = Handover::parse(format!("{{{call}}}").as_bytes()).unwrap();
        assert_eq!(plain.job.payload, r#"{"n": 1.0}"#);
        assert_eq!(plain.job.key, "k");
        assert!(plain.members.is_none());
        let join = Handover::parse(format!(r#"{{{call}, "members": []}}"#).as_bytes()).unwrap();
        assert_eq!(join.members, Some(Vec::new()));
    }
}
