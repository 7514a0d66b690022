//! The calls of a job: the side calls in its result's header, its recorded steps with side effects, and the steps of its
//! pipeline.

use std::collections::{BTreeMap, HashMap};

use arqon_admin::Error;
use arqon_compare::{Call, Calls, Outcome};
use arqon_proto::provenance::{CALLS_HEADER, HANDOVER_SCHEMA};
use arqon_proto::wire::{StepRecord, StepSource};
use arqon_proto::{
    ArtifactName, DELAY_HEADER, DUE_HEADER, EXPIRES_HEADER, FAIRNESS_KEY_HEADER, IN_ORDER_HEADER, JOB_ID_HEADER,
    LARGE_PAYLOAD_LABEL, NEEDS_HEADER, PRIORITY_HEADER, TTL_HEADER, is_derived_id, parse_retry_id, wire,
};
use arqon_sdk::{Client, Event, TOMBSTONE_HEADER};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::contents::load;
use crate::pipeline::{application_headers, json_text, referenced_digest};

/// The names of the options in reports and rules.
const OPTION_HEADERS: [(&str, &str); 8] = [
    ("delay_ms", DELAY_HEADER),
    ("due_ms", DUE_HEADER),
    ("ttl_ms", TTL_HEADER),
    ("expires_ms", EXPIRES_HEADER),
    ("priority", PRIORITY_HEADER),
    ("in_order", IN_ORDER_HEADER),
    ("fairness_key", FAIRNESS_KEY_HEADER),
    ("tombstone", TOMBSTONE_HEADER),
];

/// The value of [`CALLS_HEADER`].
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Header {
    calls: Vec<Entry>,
    /// The replayed job has tested whether it has effects, so it may skip calls.
    is_partial: bool,
    /// The job has tested that, live or replayed.
    tests_effects: bool,
    problem: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_steps: bool,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Entry {
    topic: String,
    /// In base64.
    key: String,
    schema: String,
    headers: BTreeMap<String, String>,
    time_ms: u64,
    sha256: String,
    /// Where a live call is stored: its partition and offset.
    position: Option<(u32, u64)>,
    /// The payload of a captured call, or one that was read from its position.
    text: Option<String>,
    base64: Option<String>,
    /// It has only the options of the job that the result hands over to.
    is_handover: bool,
}

/// The calls of one run. The tags are a stored format, in the journal of a pipeline replay.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct MadeCalls {
    #[prost(message, repeated, tag = "1")]
    pub calls: Vec<MadeCall>,
    /// This and the others: as in [`Calls`].
    #[prost(string, repeated, tag = "2")]
    pub unlisted: Vec<String>,
    #[prost(string, optional, tag = "3")]
    pub problem: Option<String>,
    #[prost(bool, tag = "4")]
    pub is_result_assumed: bool,
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct MadeCall {
    /// Its time is that of the call.
    #[prost(message, optional, tag = "1")]
    pub event: Option<wire::Event>,
    /// For a side call: the queue of the step that made it.
    #[prost(string, optional, tag = "2")]
    pub caller: Option<String>,
    /// Set if the event lacks its payload.
    #[prost(string, optional, tag = "3")]
    pub digest: Option<String>,
    /// For the follow-up of a join: the results of its members.
    #[prost(message, repeated, tag = "4")]
    pub members: Vec<wire::Event>,
    /// The delays of the steps before it.
    #[prost(uint64, tag = "5")]
    pub earlier_delay_ms: u64,
    #[prost(bool, tag = "6")]
    pub are_options_unknown: bool,
    /// As in [`Call`].
    #[prost(bool, tag = "7")]
    pub is_guarded: bool,
}

pub(crate) fn sha256(payload: &[u8]) -> String {
    hex::encode(digest(&SHA256, payload))
}

impl Header {
    /// `None` if the worker records no calls.
    fn of(result: &Event) -> Option<Self> {
        let malformed =
            |error| Self { problem: Some(format!("{CALLS_HEADER} is malformed: {error}")), ..Self::default() };
        Some(serde_json::from_str(result.headers.get(CALLS_HEADER)?).unwrap_or_else(malformed))
    }
}

/// Whether the job of this result has recorded steps. `None` if the result does not say.
pub(crate) fn has_steps(result: &Event) -> Option<bool> {
    Header::of(result).map(|header| header.has_steps)
}

impl Entry {
    fn into_call(self, caller: Option<String>) -> MadeCall {
        let payload = self.text.map(String::into_bytes).or_else(|| STANDARD.decode(self.base64?).ok());
        let digest = (payload.is_none() && !self.is_handover).then_some(self.sha256);
        let event = Event {
            topic: self.topic.into(),
            key: STANDARD.decode(self.key).unwrap_or_default().into(),
            schema: self.schema.into(),
            headers: self.headers.into_iter().collect(),
            time_ms: self.time_ms,
            payload: payload.unwrap_or_default().into(),
            ..Event::default()
        };
        MadeCall { event: Some(event.into()), caller, digest, ..MadeCall::default() }
    }

    /// Leaves the payload unknown if it is not retained, may not be read, or belongs to an earlier job with the same id.
    async fn read_payload(&mut self, client: &Client) -> Result<(), Error> {
        let Some((partition, offset)) = self.position.take() else { return Ok(()) };
        let fetch = wire::Fetch {
            topic: self.topic.clone(),
            partition,
            offset,
            bytes_max: 1,
            accepts_gaps: true,
            ..Default::default()
        };
        let batches = match client.fetch_raw(fetch).await {
            Err(error) if error.code().is_some() && !error.is_transient() => return Ok(()),
            fetched => fetched?.batches,
        };
        let events =
            batches.first().and_then(|it| client.decode_batch(&self.topic, partition, it, offset..offset + 1).ok());
        if let Some(event) = events.into_iter().flatten().find(|event| sha256(&event.payload) == self.sha256) {
            self.text = str::from_utf8(&event.payload).ok().map(str::to_owned);
            self.base64 = self.text.is_none().then(|| STANDARD.encode(&event.payload));
        }
        Ok(())
    }
}

/// Copies the arguments of a live result's side calls from their topics into its header.
pub(crate) async fn copy_arguments(client: &Client, result: &mut Event) -> Result<(), Error> {
    let Some(mut header) = Header::of(result).filter(|header| !header.calls.is_empty()) else { return Ok(()) };
    for entry in &mut header.calls {
        Box::pin(entry.read_payload(client)).await?;
    }
    result.headers.insert(CALLS_HEADER.to_owned(), serde_json::to_string(&header).map_err(Error::failed)?);
    Ok(())
}

/// The calls of a job that is replayed by itself. The arguments of its handover are part of its result.
pub(crate) async fn of_result(client: &Client, result: &Event, recording: &[StepRecord]) -> Result<Calls, Error> {
    let mut made = MadeCalls::default();
    made.add_steps(recording, |call| call.replay_safe);
    if result.headers.get(CALLS_HEADER).is_some_and(|header| header != "{}") {
        let mut result = result.clone();
        copy_arguments(client, &mut result).await?;
        made.add_side_calls("", &result);
    } else {
        made.add_side_calls("", result);
    }
    if &*result.schema == HANDOVER_SCHEMA {
        let header = Header::of(result);
        let are_options_unknown = header.is_none();
        let entry = header.into_iter().flat_map(|header| header.calls).find(|entry| entry.is_handover);
        let reference: Value = serde_json::from_slice(&result.payload).unwrap_or_default();
        let topic = reference["handover"]["topic"].as_str().unwrap_or_default().to_owned();
        let entry = Entry { topic, is_handover: true, ..entry.unwrap_or_default() };
        made.calls.push(MadeCall { are_options_unknown, ..entry.into_call(None) });
    }
    made.load(client).await
}

pub(crate) fn explicit_id(job: &Event) -> Option<&str> {
    job.headers.get(JOB_ID_HEADER).map(String::as_str).filter(|id| !is_derived_id(id))
}

/// Whether the job is a manual retry, which lacks the options of its first run.
pub(crate) fn is_retry(job: &Event) -> bool {
    job.headers.get(JOB_ID_HEADER).is_some_and(|id| parse_retry_id(id).is_some())
}

pub(crate) fn delay_ms_of(job: &Event) -> u64 {
    job.headers.get(DELAY_HEADER).and_then(|delay| delay.parse().ok()).unwrap_or(0)
}

fn options_of(event: &Event, earlier_delay_ms: u64) -> BTreeMap<String, Value> {
    let mut options = BTreeMap::new();
    for (name, header) in OPTION_HEADERS {
        let value = event
            .headers
            .get(header)
            .map(|text| text.parse::<i64>().map_or_else(|_| text.as_str().into(), Value::from));
        options.extend(value.map(|value| (name.to_owned(), value)));
    }
    options.insert("delay_ms".to_owned(), delay_ms_of(event).saturating_add(earlier_delay_ms).into());
    options.entry("priority".to_owned()).or_insert(0.into());
    let needs = event.headers.get(NEEDS_HEADER).into_iter().flat_map(|labels| labels.split(','));
    let mut needs = Vec::from_iter(needs.filter(|label| *label != LARGE_PAYLOAD_LABEL));
    needs.sort_unstable();
    let texts = [
        ("job_id", explicit_id(event).unwrap_or_default().to_owned()),
        ("key", str::from_utf8(&event.key).map_or_else(|_| STANDARD.encode(&event.key), str::to_owned)),
        ("needs", needs.join(",")),
        ("schema", event.schema.to_string()),
    ];
    options.extend(
        texts.into_iter().filter(|(_, text)| !text.is_empty()).map(|(name, text)| (name.to_owned(), text.into())),
    );
    options.insert("headers".to_owned(), Value::from_iter(application_headers(event)));
    options
}

impl MadeCalls {
    /// Adds what the worker of the step `caller` has recorded in its result.
    pub(crate) fn add_side_calls(&mut self, caller: &str, result: &Event) {
        let header = Header::of(result).unwrap_or(Header { is_partial: true, ..Header::default() });
        if header.is_partial && self.unlisted.iter().all(|known| known != caller) {
            self.unlisted.push(caller.to_owned());
        }
        self.problem = self.problem.take().or(header.problem);
        let entries = header.calls.into_iter().filter(|entry| !entry.is_handover);
        let calls = entries.map(|entry| entry.into_call(Some(caller.to_owned())));
        self.calls.extend(calls.map(|call| MadeCall { is_guarded: header.tests_effects, ..call }));
    }

    /// Adds the task's own calls of steps with side effects. A replay does not get to those inside them.
    pub(crate) fn add_steps(&mut self, recording: &[StepRecord], is_safe: impl Fn(&StepRecord) -> bool) {
        self.problem = self.problem.take().or_else(|| crate::steps::refusal(recording));
        for call in recording.iter().filter(|call| call.parent.is_empty() && !is_safe(call)) {
            self.is_result_assumed |= call.source() == StepSource::Assumed;
            let arguments = call.arguments.clone().unwrap_or_default();
            let event = Event { topic: call.name.as_str().into(), time_ms: call.time_ms, ..Event::from(*arguments) };
            let event = Some(Event { schema: "".into(), ..event }.into());
            self.calls.push(MadeCall { event, are_options_unknown: true, ..MadeCall::default() });
        }
    }

    /// Converts them for comparison, with their large payloads and artifacts.
    pub(crate) async fn load(self, client: &Client) -> Result<Calls, Error> {
        let mut made = Vec::new();
        let mut key_counts = HashMap::<_, u64>::new();
        for call in self.calls {
            let event = Event::from(call.event.unwrap_or_default());
            let mut options = options_of(&event, call.earlier_delay_ms);
            // The events of one key arrive in their order, so that is part of the call.
            if call.caller.is_some() && !event.key.is_empty() {
                let count = key_counts.entry((event.topic.clone(), event.key.clone())).or_default();
                options.insert("position".to_owned(), (*count).into());
                *count += 1;
            }
            let arguments = match call.digest {
                Some(_) => None,
                None => Box::pin(arguments_of(client, &event, call.members)).await?,
            };
            let stored = || referenced_digest(&event).filter(|_| arguments.is_none()).map(str::to_owned);
            let payload = arguments.as_ref().map_or(&event.payload, |arguments| &arguments.payload);
            made.push(Call {
                target: crate::task_of(&event.topic).to_owned(),
                caller: call.caller,
                is_guarded: call.is_guarded,
                options: (!call.are_options_unknown).then_some(options),
                time_ms: event.time_ms,
                digest: call.digest.or_else(stored).unwrap_or_else(|| sha256(payload)),
                arguments: arguments.unwrap_or_else(|| Outcome {
                    failure: Some("only the digest of the arguments is known".to_owned()),
                    ..Outcome::default()
                }),
            });
        }
        Ok(Calls { made, unlisted: self.unlisted, problem: self.problem, is_result_assumed: self.is_result_assumed })
    }
}

/// The payload, which for a follow-up also has the field `$members`. `None` if a part is unreadable.
async fn arguments_of(client: &Client, call: &Event, members: Vec<wire::Event>) -> Result<Option<Outcome>, Error> {
    let Some(loaded) = load(client, call).await? else { return Ok(None) };
    let mut arguments = Outcome { schema: String::new(), failure: None, ..loaded };
    let mut text = match str::from_utf8(&arguments.payload) {
        Ok(text) if arguments.layout.is_none() => text.to_owned(),
        _ => return Ok(Some(arguments)),
    };
    let mut results = Vec::new();
    for member in members {
        let Some(result) = load(client, &member.into()).await? else { return Ok(None) };
        results.push(json_text(&result));
    }
    if !results.is_empty() {
        let fields = text
            .trim()
            .strip_prefix('{')
            .map_or_else(|| format!("\"$payload\":{}}}", json_text(&arguments)), str::to_owned);
        let comma = if fields.trim_start().starts_with('}') { "" } else { "," };
        text = format!("{{\"$members\":[{}]{comma}{fields}", results.join(","));
    }
    arguments.payload = ArtifactName::without_positions(&text).into_owned().into();
    Ok(Some(arguments))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_without_a_readable_header_lists_no_calls() {
        let made = |header: Option<&str>| {
            let headers = header.map(|text| (CALLS_HEADER.to_owned(), text.to_owned())).into_iter().collect();
            let mut made = MadeCalls::default();
            made.add_side_calls("a.jobs", &Event { headers, ..Event::default() });
            made
        };
        assert_eq!(made(Some("{}")), MadeCalls::default());
        assert_eq!(made(None).unlisted, ["a.jobs"]);
        assert!(made(Some("{\"calls\": 3}")).problem.unwrap().contains("malformed"));
    }
}
