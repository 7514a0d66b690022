//! The stored form of a set's header and cases.
//!
//! A case's digest covers its steps as compact JSON with sorted keys, so that reformatting a line does not damage it.
//! The fields of steps and events must therefore stay in alphabetical order.

use std::collections::{BTreeMap, HashSet};

use arqon_compare::Job;
use arqon_proto::wire::{self, StepRecord, StepState};
use arqon_proto::{EventType, Outcome};
use arqon_sdk::Event;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};
use uuid::Uuid;

use super::json::{parse, problem_of};
use crate::pipeline::{Case, Selection, Shape, Step, Trace, Via};

pub(super) const FORMAT: &str = "arqonbus.eval";
pub(super) const VERSION: u64 = 2;
pub(super) const HEADER_FILE: &str = "set.json";
pub(super) const CASES_FILE: &str = "cases.jsonl";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Header {
    format: String,
    version: u64,
    pub shape: Shape,
    /// `None` for an imported set.
    pub selection: Option<Selection>,
    /// By queue.
    #[serde(default)]
    pub attempts_max: BTreeMap<String, u32>,
}

impl Header {
    pub(super) fn new(shape: Shape, selection: Option<Selection>) -> Self {
        Self { format: FORMAT.to_owned(), version: VERSION, shape, selection, attempts_max: BTreeMap::new() }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the fields job, steps and sha256")]
struct StoredCase<Steps = Vec<StoredStep>> {
    job: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    expected: Option<Box<RawValue>>,
    steps: Steps,
    sha256: String,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredStep {
    input: StoredEvent,
    #[serde(skip_serializing_if = "Option::is_none")]
    members: Option<Vec<StoredEvent>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    parent: Option<usize>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    recording: Vec<StoredCall>,
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<StoredEvent>,
    via: Via,
}

/// A call of a recorded step. `after`, `id` and `parent` are in hex.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredCall {
    #[serde(default, skip_serializing_if = "is_default")]
    after: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    arguments: Option<StoredValue>,
    code: String,
    has_raised: bool,
    id: String,
    name: String,
    occurrence: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    parent: String,
    replay_safe: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<StoredValue>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredValue {
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    headers: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredEvent {
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<StoredCause>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    headers: BTreeMap<String, String>,
    id: String,
    #[serde(default, skip_serializing_if = "is_default")]
    key: String,
    offset: u64,
    partition: u32,
    #[serde(default, skip_serializing_if = "is_default")]
    schema: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    text: Option<String>,
    time_ms: u64,
    topic: String,
    #[serde(default, skip_serializing_if = "is_default")]
    r#type: i32,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredCause {
    operator_id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    run_us: Option<u64>,
    version: String,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

fn digest_of(steps: &[StoredStep]) -> Result<String, serde_json::Error> {
    Ok(crate::calls::sha256(&serde_json::to_vec(steps)?))
}

/// One line, without its line ending.
pub(super) fn encode(case: &Case) -> Result<String, serde_json::Error> {
    let steps = to_raw_value(&Vec::from_iter(case.recorded.steps.iter().map(StoredStep::new)))?;
    let sha256 = crate::calls::sha256(steps.get().as_bytes());
    let expected = case.expected.as_ref().map(to_raw_value).transpose()?;
    serde_json::to_string(&StoredCase { job: case.job.to_string(), expected, sha256, steps })
}

pub(super) fn decode(line: &str, header: &Header) -> Result<Case, String> {
    let stored: StoredCase = serde_json::from_str(line).map_err(problem_of)?;
    if digest_of(&stored.steps).map_err(problem_of)? != stored.sha256 {
        return Err("\"steps\" does not match its sha256; restore the line, and edit only \"expected\"".to_owned());
    }
    let expected = stored.expected.map(|raw| parse::<Value>(raw.get())).transpose().map_err(problem_of)?;
    if expected.as_ref().is_some_and(|expected| !expected.is_object()) {
        return Err("\"expected\" must be an object, such as {\"label\": \"spam\"}".to_owned());
    }
    let steps = stored.steps.into_iter().map(StoredStep::decode).collect::<Result<Vec<_>, _>>()?;
    let source = check_tree(&steps)?;
    let job = Job { partition: source.input.partition, offset: source.input.offset };
    if job.to_string() != stored.job || *source.input.topic != *header.shape.source {
        let expected = format!("{}/{}", header.shape.source, stored.job);
        return Err(format!("steps[0] is {}/{job}, expected {expected}", source.input.topic));
    }
    let is_imported = header.selection.is_none();
    if is_imported && (steps.len() > 1 || source.result.is_some()) {
        return Err(format!("the job has recorded steps, but {HEADER_FILE} has no selection, as for imported jobs"));
    }
    Ok(Case { job, recorded: Trace { steps, unjudged: None }, is_imported, expected })
}

/// Returns the root.
fn check_tree(steps: &[Step]) -> Result<&Step, String> {
    let mut links = HashSet::new();
    for (index, step) in steps.iter().enumerate() {
        let is_linked = match step.parent {
            None => index == 0 && step.via == Via::Source,
            Some(parent) => parent < index && step.via != Via::Source,
        };
        if !is_linked {
            return Err(format!(
                "steps[{index}] has an invalid parent: each element but the source follows an earlier one"
            ));
        }
        if !links.insert((step.parent, &step.via)) {
            return Err(format!("steps[{index}] has the same parent and via as an earlier element"));
        }
    }
    steps.first().ok_or_else(|| "\"steps\" is empty".to_owned())
}

impl StoredStep {
    fn new(step: &Step) -> Self {
        Self {
            input: StoredEvent::new(&step.input),
            members: step.members.as_ref().map(|members| members.iter().map(StoredEvent::new).collect()),
            parent: step.parent,
            recording: step.recording.iter().filter_map(StoredCall::new).collect(),
            result: step.result.as_ref().map(StoredEvent::new),
            via: step.via.clone(),
        }
    }

    fn decode(self) -> Result<Step, String> {
        let members = self.members.map(|all| all.into_iter().map(StoredEvent::decode).collect::<Result<Vec<_>, _>>());
        Ok(Step {
            parent: self.parent,
            via: self.via,
            input: self.input.decode()?,
            members: members.transpose()?,
            result: self.result.map(StoredEvent::decode).transpose()?,
            has_run: false,
            recording: self.recording.into_iter().map(StoredCall::decode).collect::<Result<_, _>>()?,
        })
    }
}

fn decode_base64(field: &str, text: &str) -> Result<Bytes, String> {
    STANDARD.decode(text).map(Bytes::from).map_err(|error| format!("{field:?} is not base64: {error}"))
}

impl StoredCall {
    /// `None` if the call was interrupted.
    fn new(call: &StepRecord) -> Option<Self> {
        let value = |value: &Option<Box<wire::Event>>| value.clone().map(|value| StoredValue::new(&(*value).into()));
        (call.state() != StepState::Started).then(|| Self {
            after: hex::encode(&call.after),
            arguments: value(&call.arguments),
            code: call.code.clone(),
            has_raised: call.state() == StepState::Raised,
            id: hex::encode(&call.id),
            name: call.name.clone(),
            occurrence: call.occurrence,
            parent: hex::encode(&call.parent),
            replay_safe: call.replay_safe,
            value: value(&call.value),
        })
    }

    fn decode(self) -> Result<StepRecord, String> {
        let id = |text: &str| hex::decode(text).map(Bytes::from).map_err(|_| format!("the id {text:?} is not hex"));
        let value = |value: StoredValue| value.decode().map(|event| Box::new(event.into()));
        Ok(StepRecord {
            after: id(&self.after)?,
            arguments: self.arguments.map(value).transpose()?,
            code: self.code,
            state: if self.has_raised { StepState::Raised } else { StepState::Returned }.into(),
            id: id(&self.id)?,
            name: self.name,
            occurrence: self.occurrence,
            parent: id(&self.parent)?,
            replay_safe: self.replay_safe,
            value: self.value.map(value).transpose()?,
            ..StepRecord::default()
        })
    }
}

impl StoredValue {
    fn new(event: &Event) -> Self {
        let text = str::from_utf8(&event.payload).ok().filter(|text| !text.contains('\0'));
        Self {
            base64: text.is_none().then(|| STANDARD.encode(&event.payload)),
            headers: event.headers.clone().into_iter().collect(),
            text: text.map(str::to_owned),
        }
    }

    fn decode(self) -> Result<Event, String> {
        let payload = match (self.text, self.base64) {
            (Some(text), None) => Bytes::from(text),
            (None, Some(text)) => decode_base64("base64", &text)?,
            _ => return Err("an event needs exactly one of \"text\" and \"base64\"".to_owned()),
        };
        Ok(Event { payload, headers: self.headers.into_iter().collect(), ..Event::default() })
    }
}

impl StoredEvent {
    fn new(event: &Event) -> Self {
        let StoredValue { base64, headers, text } = StoredValue::new(event);
        Self {
            base64,
            cause: event.cause.as_deref().map(StoredCause::new),
            headers,
            id: Uuid::from_bytes(event.id).to_string(),
            key: STANDARD.encode(&event.key),
            offset: event.offset,
            partition: event.partition,
            schema: event.schema.to_string(),
            text,
            time_ms: event.time_ms,
            topic: event.topic.to_string(),
            r#type: event.r#type.into(),
        }
    }

    fn decode(self) -> Result<Event, String> {
        let value = StoredValue { base64: self.base64, headers: self.headers, text: self.text }.decode()?;
        Ok(Event {
            id: Uuid::try_parse(&self.id).map_err(|_| format!("the id {:?} is not a UUID", self.id))?.into_bytes(),
            topic: self.topic.into(),
            time_ms: self.time_ms,
            schema: self.schema.into(),
            key: decode_base64("key", &self.key)?,
            r#type: EventType::try_from(self.r#type).map_err(|_| format!("unknown event type {}", self.r#type))?,
            cause: self.cause.map(StoredCause::decode).transpose()?.map(Box::new),
            partition: self.partition,
            offset: self.offset,
            ..value
        })
    }
}

impl StoredCause {
    fn new(cause: &wire::Cause) -> Self {
        let is_stated = cause.outcome() != wire::Outcome::Unspecified;
        Self {
            operator_id: cause.operator_id.clone(),
            outcome: is_stated.then(|| Outcome::of(cause.outcome(), "", &[]).to_string()),
            run_us: cause.run_us,
            version: cause.operator_version.clone(),
        }
    }

    fn decode(self) -> Result<wire::Cause, String> {
        let outcome: wire::Outcome = match self.outcome {
            Some(name) => Outcome::from_name(&name).ok_or_else(|| format!("unknown outcome {name:?}"))?.into(),
            None => wire::Outcome::Unspecified,
        };
        Ok(wire::Cause {
            operator_id: self.operator_id,
            operator_version: self.version,
            outcome: outcome.into(),
            run_us: self.run_us,
            ..Default::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_round_trips_with_any_payload() {
        for payload in [&b""[..], b"{\"a\": 1.10}\r\n", b"\xff\0"] {
            let cause = wire::Cause { outcome: wire::Outcome::Failed.into(), run_us: Some(0), ..Default::default() };
            let event = Event {
                payload: Bytes::from_static(payload),
                key: Bytes::from_static(b"\xfe"),
                r#type: EventType::JobResult,
                cause: Some(Box::new(cause)),
                ..Event::default()
            };
            let text = serde_json::to_string(&StoredEvent::new(&event)).unwrap();
            assert_eq!(serde_json::from_str::<StoredEvent>(&text).unwrap().decode(), Ok(event));
        }
    }
}
