//! The steps that one source event caused, and when two of them count as the same.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use arqon_admin::Error;
use arqon_compare::{Job, canonical_json};
use arqon_proto::limits::PAYLOAD_SIZE_MAX;
use arqon_proto::wire::StepRecord;
use arqon_proto::{ARRAY_HEADERS, ArtifactName, CONTENT_HEADER, DTYPE_HEADER};
use arqon_sdk::{Client, Event};
use futures_util::stream::BoxStream;
use prost::Message;
use serde::{Deserialize, Serialize};

use super::referenced_digest;
use crate::calls::sha256;

/// A case with more steps is unjudged.
pub(super) const STEP_COUNT_MAX: usize = 250_000;
/// A case whose steps have more bytes is unjudged.
pub(super) const TRACE_SIZE_MAX: usize = 256 << 20;

const TRACING_HEADERS: [&str; 3] = ["traceparent", "tracestate", "baggage"];

/// On the result of a step that is not run, if no result was recorded for its input.
pub(super) const ASSUMED_HEADER: &str = "arqonbus-assumed";

/// How a step follows from its parent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Via {
    #[default]
    Source,
    /// The next step, or the follow-up of a join.
    Handover,
    /// A member of the join that the parent hands over to. Its final result ends its chain of handovers.
    Member(u32),
    /// The output of this edge for the parent's input or result.
    Edge(String),
    /// The record of that edge's failure.
    FailedEdge(String),
}

/// A job and its result, or an event. Large payloads stay references.
#[derive(Clone, Debug, Default)]
pub struct Step {
    /// An earlier index. `None` only for the first step.
    pub parent: Option<usize>,
    /// Unique among the parent's children.
    pub via: Via,
    /// Its `topic` is the step's topic.
    pub input: Event,
    /// For a follow-up: its members' final results, in order. Their `topic` is the members' queue.
    pub members: Option<Vec<Event>>,
    /// `None` outside a queue, and at a step that makes its trace unjudged.
    pub result: Option<Event>,
    /// Whether a worker ran it in this replay.
    pub has_run: bool,
    /// The calls of recorded steps that the job has made inside its task.
    pub recording: Vec<StepRecord>,
}

/// One run of a pipeline, as a tree.
#[derive(Clone, Debug, Default)]
pub struct Trace {
    /// The first is the source event.
    pub steps: Vec<Step>,
    /// Why the trace is incomplete, if it is.
    pub unjudged: Option<String>,
}

/// A source event with all that it caused.
#[derive(Clone, Debug)]
pub struct Case {
    /// The position in the source. An imported case has partition 0, and its line as the offset.
    pub job: Job,
    pub recorded: Trace,
    /// Only the first step's input is known.
    pub is_imported: bool,
    /// An object, like a row of `--expected`.
    pub expected: Option<serde_json::Value>,
}

/// The cases of a replay.
pub type Cases = BoxStream<'static, Result<Case, Error>>;

impl Trace {
    /// About how many bytes of memory it takes.
    pub(super) fn size(&self) -> usize {
        self.steps.iter().map(Step::size).sum()
    }
}

impl Case {
    /// Reads the arguments of the recorded side calls and the recordings, so that the case no longer depends on their topics.
    pub(crate) async fn complete(&mut self, client: &Client) -> Result<(), Error> {
        let Trace { steps, unjudged } = &mut self.recorded;
        let mut size = 0;
        for step in steps {
            let Some(result) = step.result.as_mut().filter(|_| unjudged.is_none()) else { continue };
            crate::calls::copy_arguments(client, result).await?;
            let stored = crate::steps::read(client, &step.input.topic, result).await?;
            if stored.is_gone {
                *unjudged = Some(format!("retention has removed the recorded steps of a job of {}", step.input.topic));
            }
            step.recording = stored.into_recording();
            size += step.size();
            if size > TRACE_SIZE_MAX {
                *unjudged = Some(format!("the pipeline's jobs have more than {} MiB", TRACE_SIZE_MAX >> 20));
            }
        }
        Ok(())
    }
}

/// What stands for the unknown result of a job that is not run: that of a task which returns nothing.
pub(super) fn empty_result(job: &Event) -> Event {
    Event {
        schema: format!("arqonbus.{}.result.v1", job.topic.trim_end_matches(".jobs")).into(),
        payload: "null".into(),
        headers: [(ASSUMED_HEADER.to_owned(), "1".to_owned())].into(),
        time_ms: job.time_ms,
        ..Event::default()
    }
}

impl Step {
    /// Whether both steps ask the same of the same topic: by [`is_same`], the application's headers, and the members.
    #[must_use]
    pub fn has_input_of(&self, other: &Step) -> bool {
        let members = self.members.iter().flatten();
        self.input.topic == other.input.topic
            && is_same(&self.input, &other.input)
            && application_headers(&self.input) == application_headers(&other.input)
            && self.members.as_ref().map(Vec::len) == other.members.as_ref().map(Vec::len)
            && members.zip(other.members.iter().flatten()).all(|(one, other)| is_same(one, other))
    }

    /// Whether its result is a success without a value.
    pub(super) fn returns_nothing(&self) -> bool {
        self.result.as_ref().is_some_and(|result| {
            matches!(&result.payload[..], b"" | b"null")
                && result.artifacts().is_empty()
                && result.outcome().is_success()
        })
    }

    pub(super) fn has_assumed_result(&self) -> bool {
        self.result.as_ref().is_some_and(|result| result.headers.contains_key(ASSUMED_HEADER))
    }

    /// Equal for steps that have the same input.
    pub(super) fn input_hash(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        (&self.input.topic, &self.input.key, content(&self.input)).hash(&mut hasher);
        self.members.iter().flatten().for_each(|member| content(member).hash(&mut hasher));
        hasher.finish()
    }

    /// About how many bytes of memory it takes. The members' payloads count at their own steps.
    pub(super) fn size(&self) -> usize {
        let recording: usize = self.recording.iter().map(|call| size_of_val(call) + call.encoded_len()).sum();
        memory_size(&self.input) + self.result.as_ref().map_or(0, memory_size) + recording
    }
}

/// About how many bytes of memory an event takes.
pub(super) fn memory_size(event: &Event) -> usize {
    let headers: usize = event.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
    size_of::<Event>() + headers + event.key.len() + event.payload.len()
}

/// Whether two events have the same schema, key, success, payload and artifacts.
///
/// JSON may differ in spacing and key order, but not in the digits of a number. Artifacts count by their digest.
#[must_use]
pub fn is_same(one: &Event, other: &Event) -> bool {
    let is_identical = one.payload == other.payload && one.payload_reference() == other.payload_reference();
    one.schema == other.schema
        && one.key == other.key
        && ARRAY_HEADERS
            .into_iter()
            .chain([CONTENT_HEADER])
            .all(|name| one.headers.get(name) == other.headers.get(name))
        && (is_identical || content(one) == content(other))
        && attached_digests(one) == attached_digests(other)
        && one.outcome().is_success() == other.outcome().is_success()
}

#[derive(PartialEq, Hash)]
enum Content<'a> {
    /// Of a large payload, whether or not it is stored yet.
    Digest(Cow<'a, str>),
    Text(Cow<'a, str>),
    Binary(&'a [u8]),
}

fn content(event: &Event) -> Content<'_> {
    if let Some(digest) = referenced_digest(event) {
        return Content::Digest(digest.into());
    }
    if event.payload.len() > PAYLOAD_SIZE_MAX {
        return Content::Digest(sha256(&event.payload).into());
    }
    match str::from_utf8(&event.payload) {
        Ok(text) if !event.headers.contains_key(DTYPE_HEADER) => {
            let text = ArtifactName::without_positions(text);
            Content::Text(canonical_json(text.as_bytes()).map_or(text, Cow::Owned))
        }
        _ => Content::Binary(&event.payload),
    }
}

fn attached_digests(event: &Event) -> Vec<[u8; 32]> {
    let payload = event.payload_reference().and_then(|name| name.parse::<ArtifactName>().ok());
    event.artifacts().into_iter().filter(|name| Some(name) != payload.as_ref()).map(|name| name.digest).collect()
}

pub(crate) fn application_headers(event: &Event) -> BTreeMap<&str, &str> {
    let headers = event.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
    headers.filter(|(name, _)| !name.starts_with("arqonbus-") && !TRACING_HEADERS.contains(name)).collect()
}

#[cfg(test)]
mod tests {
    use arqon_proto::{ARTIFACTS_HEADER, LARGE_PAYLOAD_HEADER};
    use ring::digest::{SHA256, digest};

    use super::*;

    fn event(payload: &str, headers: &[(&str, &str)]) -> Event {
        let headers = headers.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        Event { payload: payload.to_owned().into(), headers, ..Event::default() }
    }

    fn artifact(offset: u64, content: &str) -> String {
        let digest = digest(&SHA256, content.as_bytes()).as_ref().try_into().unwrap();
        ArtifactName { topic: "a.artifacts".into(), partition: 0, offset, time_ms: offset, digest }.to_string()
    }

    #[test]
    fn json_is_the_same_in_any_layout_but_only_with_the_same_digits() {
        let same = |one: &str, other: &str| is_same(&event(one, &[]), &event(other, &[]));
        assert!(same(r#"{"a": 1, "b": [2]}"#, r#"{"b":[2],"a":1}"#));
        assert!(!same("[123456789012345678901234567890]", "[123456789012345678901234567891]"));
        assert!(!same("a b", "a  b"));
    }

    #[test]
    fn artifacts_count_by_digest() {
        let named = |offset: u64, content: &str| event(&format!(r#"{{"wav":"{}"}}"#, artifact(offset, content)), &[]);
        assert!(is_same(&named(1, "x"), &named(20, "x")));
        assert!(!is_same(&named(1, "x"), &named(1, "y")));
        let attached =
            |offset: u64, content: &str| event("", &[(ARTIFACTS_HEADER, artifact(offset, content).as_str())]);
        assert!(is_same(&attached(1, "x"), &attached(20, "x")));
        assert!(!is_same(&attached(1, "x"), &attached(1, "y")));
    }

    #[test]
    fn a_large_payload_is_the_same_as_its_reference() {
        let large = "x".repeat(PAYLOAD_SIZE_MAX + 1);
        let stored = |name: &str| event("", &[(LARGE_PAYLOAD_HEADER, name), (ARTIFACTS_HEADER, name)]);
        assert!(is_same(&event(&large, &[]), &stored(&artifact(1, &large))));
        assert!(!is_same(&stored(&artifact(1, "y")), &stored(&artifact(1, &large))));
    }

    #[test]
    fn a_step_with_other_members_or_application_headers_has_another_input() {
        let step = |header: &str, member: &str| Step {
            input: event("{}", &[(header, "1")]),
            members: Some(vec![event(member, &[])]),
            ..Step::default()
        };
        let recorded = step("arqonbus-parent", "[1]");
        assert!(recorded.has_input_of(&step("tracestate", "[ 1 ]")));
        assert_eq!(recorded.input_hash(), step("tracestate", "[ 1 ]").input_hash());
        assert!(!recorded.has_input_of(&step("gain", "[1]")));
        assert!(!recorded.has_input_of(&step("arqonbus-parent", "[2]")));
    }
}
