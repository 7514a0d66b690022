//! Applies a circuit's edges to events, with the broker's own rules.

use std::collections::{BTreeSet, HashMap};

use arqon_admin::{Error, expression_input, stored_headers};
use arqon_edges::{LANGUAGE, Rule, SourceEvent, Transformed};
use arqon_proto::provenance::HANDOVER_SCHEMA;
use arqon_proto::{
    BatchBuilder, Compression, DecodeError, EventType, Record, RecordLimit, TOMBSTONE_EXTENSION, is_tombstone, records,
    wire,
};
use arqon_sdk::{Event, TOMBSTONE_HEADER};
use bytes::Bytes;
use serde_json::{Value, json};

use super::{Edge, Shape, Trace, Via, is_same};

const TRACEPARENT: &str = "traceparent";

/// The edges of a circuit that derive events.
pub struct Edges {
    by_source: HashMap<String, Vec<Rule>>,
    results_topics: BTreeSet<String>,
    /// Gets the events on which an expression fails.
    pub(super) failed_topic: String,
}

impl Edges {
    /// Skips the edges that only declare an operator.
    ///
    /// # Errors
    /// An expression or job option is invalid, or needs a newer client.
    pub fn compile(shape: &Shape) -> Result<Self, Error> {
        let mut by_source = HashMap::<String, Vec<Rule>>::new();
        for edge in shape.edges.iter().filter(|edge| edge.operator.is_empty()) {
            let rule = definition(&shape.circuit, edge).and_then(|it| Rule::compile(&it).map_err(Error::failed));
            let rule = rule.map_err(|error| error.at(format!("edge {}/{}", shape.circuit, edge.name)))?;
            by_source.entry(edge.from.clone()).or_default().push(rule);
        }
        let results_topics = shape.queues.values().map(|queue| queue.results_topic.clone()).collect();
        Ok(Self { by_source, results_topics, failed_topic: format!("{}.failed", shape.circuit) })
    }

    /// What the edges that read `topic` derive from `event`. The `topic` of an output is where it would be written.
    #[must_use]
    pub fn apply(&self, topic: &str, event: &Event) -> Vec<(Via, Event)> {
        let Some(rules) = self.by_source.get(topic) else { return Vec::new() };
        self.derive(rules, topic, event).unwrap_or_else(|_| {
            // The event exceeds a limit of the log, so the live pipeline would not get past it either.
            let failed = Event { topic: self.failed_topic.as_str().into(), ..event.clone() };
            rules.iter().map(|rule| (Via::FailedEdge(rule.definition.edge.clone()), failed.clone())).collect()
        })
    }

    /// The edges that no longer derive their recorded output from their recorded input.
    pub(super) fn edited_since(&self, recorded: &Trace, shape: &Shape) -> Vec<String> {
        let mut edited = BTreeSet::new();
        for step in &recorded.steps {
            let (Via::Edge(name) | Via::FailedEdge(name)) = &step.via else { continue };
            let Some(parent) = step.parent.and_then(|index| recorded.steps.get(index)) else { continue };
            let Some(edge) = shape.edges.iter().find(|edge| edge.name == *name) else { continue };
            let source = parent.result.as_ref().filter(|_| *edge.from != *parent.input.topic).unwrap_or(&parent.input);
            let has_failed = matches!(step.via, Via::FailedEdge(_));
            let outputs = self.apply(&edge.from, source);
            if !outputs.iter().any(|(via, output)| *via == step.via && (has_failed || is_same(output, &step.input))) {
                edited.insert(name.clone());
            }
        }
        Vec::from_iter(edited)
    }

    fn derive(&self, rules: &[Rule], topic: &str, event: &Event) -> Result<Vec<(Via, Event)>, DecodeError> {
        let stored = record_of(event).widened();
        let mut builder = BatchBuilder::new();
        let is_result = self.results_topics.contains(topic) || event.is_result();
        builder.push_within(&stored, if is_result { RecordLimit::DEFAULT } else { RecordLimit::LARGEST })?;
        let mut outputs = Vec::new();
        records(&builder.build(Compression::None, None), |_, record| {
            let mut input = expression_input(event);
            input.topic = topic;
            input.headers = stored.headers.iter().map(|(name, value)| (&**name, &**value)).collect();
            input.payload = &stored.payload;
            let source = SourceEvent {
                identity: &event.id,
                offset: event.offset,
                hops: 0,
                is_result,
                stated_outcome: event.outcome().into(),
                record,
                payload: stored.payload.clone(),
                input,
            };
            for (index, rule) in rules.iter().enumerate() {
                let edge = rule.definition.edge.clone();
                let target = rule.definition.target.as_ref().map_or("", |target| target.topic.as_str());
                match rule.apply(index as u64, &source) {
                    Transformed::Nothing => {}
                    Transformed::Event { record, .. } => {
                        outputs.push((Via::Edge(edge), event_of(record, target, event)))
                    }
                    Transformed::Failure { record, .. } => {
                        outputs.push((Via::FailedEdge(edge), event_of(record, &self.failed_topic, event)));
                    }
                }
            }
            Ok::<_, DecodeError>(())
        })?;
        Ok(outputs)
    }
}

fn definition(circuit: &str, edge: &Edge) -> Result<wire::EdgeDefinition, Error> {
    let mut job = wire::EdgeJobOptions::default();
    for (name, value) in &edge.job {
        let known = job_fields(&mut job).into_iter().find(|(known, _)| *known == name.as_str());
        let (_, field) = known.ok_or_else(|| Error::failed(format!("{name:?} is not a job option")))?;
        field.clone_from(value);
    }
    Ok(wire::EdgeDefinition {
        circuit: circuit.to_owned(),
        edge: edge.name.clone(),
        target: Some(wire::EdgeTarget {
            topic: edge.to.clone(),
            partition_count: 1,
            is_compacted: edge.is_compacted,
            message_size_max: edge.message_size_max,
            ..Default::default()
        }),
        language: LANGUAGE,
        when: edge.when.clone(),
        map: edge.map.clone(),
        key: edge.key.clone(),
        schema: edge.schema.clone(),
        results: edge.results.clone(),
        job: (!edge.job.is_empty()).then_some(job),
        ..Default::default()
    })
}

fn job_fields(options: &mut wire::EdgeJobOptions) -> [(&'static str, &mut String); 8] {
    let wire::EdgeJobOptions { others, order, priority, delay, ttl, id, needs, fairness_key } = options;
    [
        ("others", others),
        ("order", order),
        ("priority", priority),
        ("delay", delay),
        ("ttl", ttl),
        ("id", id),
        ("needs", needs),
        ("fairness_key", fairness_key),
    ]
}

impl From<&wire::EdgeSpec> for Edge {
    fn from(spec: &wire::EdgeSpec) -> Self {
        let wire::EdgeSpec { name, from, to, when, map, key, schema, results, earliest: _, operator, job } =
            spec.clone();
        let mut options = job.unwrap_or_default();
        let stated = job_fields(&mut options).into_iter().filter(|(_, value)| !value.is_empty());
        let job = stated.map(|(name, value)| (name.to_owned(), std::mem::take(value))).collect();
        Self { name, from, to, when, map, key, schema, results, operator, job, ..Self::default() }
    }
}

/// The event as a live topic would store it. Its headers are sorted, because an [`Event`] has lost their order.
fn record_of(event: &Event) -> Record {
    let trace = (!event.traceparent.is_empty()).then_some((TRACEPARENT, event.traceparent.as_str()));
    let headers = stored_headers(event).chain(trace);
    let mut headers: Vec<_> = headers.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    headers.sort_unstable();
    Record {
        id: event.id,
        event_type: event.r#type as u8,
        schema: event.schema.to_string(),
        key: event.key.clone(),
        headers,
        extension: if event.is_tombstone() { Bytes::from_static(TOMBSTONE_EXTENSION) } else { Bytes::new() },
        payload: live_handover(event).unwrap_or_else(|| event.payload.clone()),
    }
}

/// The payload of a replayed handover, without the calls that it has for the driver.
fn live_handover(result: &Event) -> Option<Bytes> {
    if &*result.schema != HANDOVER_SCHEMA {
        return None;
    }
    let document: Value = serde_json::from_slice(&result.payload).ok()?;
    document.get("call").map(|_| json!({ "handover": document["handover"] }).to_string().into())
}

fn event_of(record: Record, topic: &str, source: &Event) -> Event {
    let mut headers: HashMap<_, _> = record.headers.into_iter().collect();
    if is_tombstone(&record.extension, &record.payload) {
        headers.insert(TOMBSTONE_HEADER.to_owned(), "true".to_owned());
    }
    Event {
        id: record.id,
        topic: topic.into(),
        time_ms: source.time_ms,
        schema: record.schema.into(),
        payload: record.payload,
        key: record.key,
        r#type: EventType::try_from(i32::from(record.event_type)).unwrap_or_default(),
        tenant_id: source.tenant_id.clone(),
        traceparent: headers.remove(TRACEPARENT).unwrap_or_default(),
        headers,
        ..Event::default()
    }
}

#[cfg(test)]
mod tests {
    use arqon_proto::NEEDS_HEADER;

    use super::*;

    fn edge(name: &str, map: &str) -> Edge {
        Edge { name: name.into(), from: "a.results".into(), to: "b.jobs".into(), map: map.into(), ..Edge::default() }
    }

    fn outputs(edges: &[Edge], schema: &str, payload: &'static str) -> Vec<(Via, Event)> {
        let shape = Shape { circuit: "c".into(), edges: edges.to_vec(), ..Shape::default() };
        let result = Event {
            topic: "a.replays.results".into(),
            schema: schema.into(),
            payload: payload.into(),
            ..Event::default()
        };
        Edges::compile(&shape).unwrap().apply("a.results", &result)
    }

    #[test]
    fn a_result_takes_the_edges_for_its_outcome() {
        let edges = [
            edge("good", "data.n + 1"),
            Edge { results: "failed".into(), ..edge("bad", "event.topic") },
            Edge { operator: "b".into(), ..edge("declared", "") },
        ];
        let routes = |payload| {
            let outputs = outputs(&edges, "", payload);
            Vec::from_iter(
                outputs.iter().map(|(via, it)| format!("{via:?} {} {}", it.topic, it.payload.escape_ascii())),
            )
        };
        assert_eq!(routes(r#"{"n":1}"#), [r#"Edge("good") b.jobs 2"#]);
        assert_eq!(routes(r#"{"error":"no"}"#), [r#"Edge("bad") b.jobs a.results"#]);
        assert_eq!(routes("{}"), [r#"FailedEdge("good") c.failed {}"#]);
    }

    #[test]
    fn job_options_and_compaction_apply_as_in_the_broker() {
        let job = Some(wire::EdgeJobOptions { needs: "gpu".into(), ..Default::default() });
        let routed = Edge::from(&wire::EdgeSpec { from: "a.results".into(), job, ..Default::default() });
        assert_eq!(outputs(&[routed], "", "1")[0].1.headers[NEEDS_HEADER], "gpu");
        let deleting = Edge { key: "'k'".into(), is_compacted: true, ..edge("state", "null") };
        assert!(outputs(&[deleting], "", "1")[0].1.is_tombstone());
    }

    #[test]
    fn a_handover_is_neither_a_good_nor_a_failed_result() {
        let edges = [edge("good", ""), Edge { results: "failed".into(), ..edge("bad", "") }];
        assert!(outputs(&edges, HANDOVER_SCHEMA, r#"{"handover":{"topic":"b.jobs"}}"#).is_empty());
    }

    #[test]
    fn an_edge_does_not_see_the_calls_of_a_replayed_handover() {
        let all = Edge { results: "all".into(), ..edge("copy", "") };
        let copied = outputs(&[all], HANDOVER_SCHEMA, r#"{"handover":{"topic":"b.jobs"},"call":{}}"#);
        assert_eq!(copied[0].1.payload, r#"{"handover":{"topic":"b.jobs"}}"#);
    }
}
