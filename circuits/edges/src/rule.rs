//! Applies one edge definition to one event. Deterministic on every node: it uses no clocks or randomness.

use arqon_expressions::{CompileError, Expression, ResultType, Value};
use arqon_proto::limits::HOP_COUNT_MAX;
use arqon_proto::provenance::HANDOVER_SCHEMA;
use arqon_proto::{
    ARRAY_HEADERS, ARTIFACTS_HEADER, EventType, JOB_ID_HEADER, LARGE_PAYLOAD_HEADER, Outcome, Record, RecordLimit,
    TopicClass, is_job_header, is_tombstone, retried_run,
    wire::{EdgeDefinition, EdgeTarget, RecordExtension},
};
use bytes::Bytes;
use prost::Message;
use ring::digest::{Context, SHA256};

use crate::{job_options::JobOptions, source::SourceEvent};

/// The newest version of edge definitions, written from format 20 on. Version 2, from format 7, ignores job ids when it
/// chooses a partition, and takes a handover's reference for a good result. Version 1 also rounds the numbers that it
/// copies, keeps `ARRAY_HEADERS` on a new payload and has no job options.
pub const LANGUAGE: u32 = 3;
/// Events without a key move to the next partition after this many source offsets.
const ROUND_ROBIN_LENGTH: u64 = 16;
/// The header of a failed event that names its circuit and edge.
pub const FAILED_EDGE_HEADER: &str = "arqonbus-failed-edge";
/// The header of a failed event that says why it failed.
pub const FAILED_REASON_HEADER: &str = "arqonbus-failed-reason";

/// A compiled edge definition.
pub struct Rule {
    pub definition: EdgeDefinition,
    when: Option<Expression>,
    map: Option<Expression>,
    key: Option<Expression>,
    job: Option<JobOptions>,
    results: Results,
    event_type: EventType,
}

/// Which results an edge takes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Results {
    Good,
    Failed,
    All,
}

/// The output of an edge for one event.
#[derive(Debug, PartialEq)]
pub enum Transformed {
    Nothing,
    Event {
        partition: u32,
        record: Record,
    },
    /// For the topic of failed events.
    Failure {
        partition: u32,
        record: Record,
    },
}

impl Rule {
    /// # Errors
    /// An expression is not supported by this version, because a newer version wrote it.
    pub fn compile(definition: &EdgeDefinition) -> Result<Self, CompileError> {
        let compile = |source: &str, wants| match source {
            "" => Ok(None),
            source if definition.language < 2 => {
                Expression::compile(source, wants).map(|expression| Some(expression.with_rounded_numbers()))
            }
            source => Expression::compile(source, wants).map(Some),
        };
        if definition.language > LANGUAGE {
            let reason = format!("version {} of expressions is newer than this program", definition.language);
            return Err(CompileError { line: 1, column: 1, reason });
        }
        let target = definition.target.as_ref();
        let is_queue =
            target.is_some_and(|it| !it.is_class_overridden && TopicClass::of(&it.topic) == TopicClass::Jobs);
        let job = definition.job.as_ref().map(JobOptions::compile).transpose();
        let job =
            job.map_err(|(field, problem)| CompileError { line: 1, column: 1, reason: format!("{field}: {problem}") })?;
        Ok(Self {
            job,
            when: compile(&definition.when, ResultType::Bool)?,
            map: compile(&definition.map, ResultType::Any)?,
            key: compile(&definition.key, ResultType::Key)?,
            results: match definition.results.as_str() {
                "all" => Results::All,
                "failed" => Results::Failed,
                _ => Results::Good,
            },
            event_type: if is_queue { EventType::Job } else { EventType::Event },
            definition: definition.clone(),
        })
    }

    pub fn apply(&self, edge_id: u64, event: &SourceEvent<'_>) -> Transformed {
        if event.is_result && !self.takes_result(event) {
            return Transformed::Nothing;
        }
        // The target queue has this job from its first run, and retries it by itself.
        if self.event_type == EventType::Job && retried_run(event.input.topic, event.record.headers()).is_some() {
            return Transformed::Nothing;
        }
        if event.hops >= HOP_COUNT_MAX {
            let reason = format!("it is the last of {HOP_COUNT_MAX} events that were derived from each other");
            return self.fail(edge_id, event, &reason);
        }
        match self.derive(edge_id, event) {
            Ok(Some((partition, record))) => Transformed::Event { partition, record },
            Ok(None) => Transformed::Nothing,
            Err(reason) => self.fail(edge_id, event, &reason),
        }
    }

    fn takes_result(&self, event: &SourceEvent<'_>) -> bool {
        let is_handover = self.definition.language >= 3 && event.record.schema == HANDOVER_SCHEMA;
        match self.results {
            Results::Good => !is_failed(event) && !is_handover,
            Results::Failed => is_failed(event),
            Results::All => true,
        }
    }

    fn derive(&self, edge_id: u64, event: &SourceEvent<'_>) -> Result<Option<(u32, Record)>, String> {
        let named = |field: &'static str| move |failure: arqon_expressions::EvalError| format!("{field}: {failure}");
        let input = &event.input;
        let compacted = self.definition.target.as_ref().filter(|target| target.is_compacted);
        let is_deletion = compacted.is_some() && input.is_tombstone;
        let is_wanted = match &self.when {
            // The value that it deletes may have passed the filter.
            Some(when) if is_deletion => !when.is_false_for_any_payload(input),
            Some(when) => when.run(input).and_then(|value| value.to_bool()).map_err(named("when"))?,
            None => true,
        };
        if !is_wanted {
            return Ok(None);
        }
        let map = self.map.as_ref().filter(|_| !is_deletion);
        let (payload, is_null) = match map.map(|map| map.run(input)).transpose().map_err(named("map"))? {
            Some(Value::Null) if compacted.is_some() => (Bytes::new(), true),
            Some(value) => (value.to_payload().map_err(named("map"))?, false),
            None => (event.payload.clone(), input.is_tombstone),
        };
        let key_field = if is_deletion { "key of a tombstone" } else { "key" };
        let key = match &self.key {
            Some(key) => key.run(input).and_then(|value| value.to_key()).map_err(named(key_field))?,
            None => Bytes::copy_from_slice(event.record.key),
        };
        let schema = match self.definition.schema.as_str() {
            "" if self.map.is_none() => event.record.schema,
            schema => schema,
        };
        let replaced_artifact = self.map.as_ref().and_then(|_| event.record.header(LARGE_PAYLOAD_HEADER));
        let is_replaced = replaced_artifact.is_some()
            || (self.map.is_some() && self.definition.language >= 2 && payload != event.payload);
        let is_dropped = |name: &str| is_job_header(name) || (is_replaced && ARRAY_HEADERS.contains(&name));
        let headers = event.record.headers().filter(|(name, _)| !is_dropped(name));
        let mut headers: Vec<_> = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        if let Some(artifact) = replaced_artifact {
            for (_, listed) in headers.iter_mut().filter(|(name, _)| name == ARTIFACTS_HEADER) {
                *listed = listed.replacen(artifact, "", 1).trim().to_owned();
            }
            headers.retain(|(name, value)| {
                name != LARGE_PAYLOAD_HEADER && (name != ARTIFACTS_HEADER || !value.is_empty())
            });
        }
        if let Some(job) = &self.job {
            headers.extend(job.headers(event, &key)?);
        }
        let mut record = Record {
            id: derived_id(edge_id, event, b"event"),
            event_type: self.event_type as u8,
            schema: schema.to_owned(),
            key,
            headers,
            extension: Bytes::copy_from_slice(event.record.extension),
            payload,
        };
        // The copied extension describes the source's payload.
        if is_tombstone(&record.extension, b"") != is_null {
            let copied = RecordExtension::decode(event.record.extension).unwrap_or_default();
            record.extension = RecordExtension { null_payload: is_null, ..copied }.encode_to_vec().into();
        }
        let partition = match compacted {
            Some(target) => {
                self.check_for_compaction(&record, event)?;
                target.partitioner().partition_of(&record.key, target.partition_count)
            }
            None => partition_for(self.partition_key(&record), event.offset, self.definition.target.as_ref()),
        };
        // A source with the same setting may have accepted the event because it was compressed.
        let limit = RecordLimit::stored(self.definition.target.as_ref().map_or(0, |target| target.message_size_max));
        record.parts().check_within(limit).map_err(|cause| format!("the event that it makes is refused: {cause}"))?;
        Ok(Some((partition, record)))
    }

    /// The key, or else the job id, because only one partition can recognise a duplicate.
    fn partition_key<'a>(&self, record: &'a Record) -> &'a [u8] {
        match record.headers.iter().find(|(name, _)| name == JOB_ID_HEADER) {
            Some((_, id)) if record.key.is_empty() && self.definition.language >= 3 => id.as_bytes(),
            _ => &record.key,
        }
    }

    /// Checks an output for a compacted target.
    fn check_for_compaction(&self, record: &Record, event: &SourceEvent<'_>) -> Result<(), String> {
        // Kafka's empty key can be copied, but not computed.
        if record.key.is_empty() && (self.key.is_some() || !event.record.has_key()) {
            return Err("the output has no key, which a compacted topic requires".to_owned());
        }
        if record.headers.iter().any(|(name, _)| name == LARGE_PAYLOAD_HEADER) {
            return Err("a compacted topic cannot keep a large payload, which is stored as an artifact".to_owned());
        }
        Ok(())
    }

    /// The original event, with the failure added as headers if they fit.
    fn fail(&self, edge_id: u64, event: &SourceEvent<'_>, reason: &str) -> Transformed {
        let plain = Record {
            id: derived_id(edge_id, event, b"failure"),
            event_type: EventType::Event as u8,
            ..event.record.to_record()
        };
        let mut marked = plain.clone();
        let edge = format!("{}/{}", self.definition.circuit, self.definition.edge);
        marked.headers.push((FAILED_EDGE_HEADER.to_owned(), edge));
        marked.headers.push((FAILED_REASON_HEADER.to_owned(), reason.to_owned()));
        let fits = marked.parts().check_within(RecordLimit::of_stored(&plain.parts())).is_ok();
        let record = if fits { marked } else { plain };
        let partition = partition_for(&record.key, event.offset, self.definition.failed.as_ref());
        Transformed::Failure { partition, record }
    }
}

/// A UUIDv8 derived from the event and the edge, so that recomputing produces the same event.
fn derived_id(edge_id: u64, event: &SourceEvent<'_>, kind: &[u8]) -> [u8; 16] {
    let mut hash = Context::new(&SHA256);
    hash.update(event.identity);
    hash.update(&event.offset.to_le_bytes());
    hash.update(&edge_id.to_le_bytes());
    hash.update(kind);
    let mut id = [0; 16];
    id.copy_from_slice(&hash.finish().as_ref()[..16]);
    uuid::Uuid::new_v8(id).into_bytes()
}

/// Whether a result has any outcome other than succeeded.
fn is_failed(event: &SourceEvent<'_>) -> bool {
    !Outcome::of(event.stated_outcome, event.record.schema, event.record.payload).is_success()
}

/// Partitions keyed events as a producer would. Others go round-robin, a few at a time.
fn partition_for(key: &[u8], offset: u64, target: Option<&EdgeTarget>) -> u32 {
    let Some(target) = target else { return 0 };
    if key.is_empty() {
        (offset / ROUND_ROBIN_LENGTH % u64::from(target.partition_count.max(1))) as u32
    } else {
        target.partitioner().partition_of(key, target.partition_count)
    }
}
