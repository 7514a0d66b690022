//! Finds the results that state a calibration, instrument or commit, and everything derived from them.
//!
//! All topics are read once, merged by timestamp, so causes come before their effects even around a cycle such as job,
//! dead letter, retried job. Only provenance stamps link events, so circuits that were changed or deleted are covered.
//! Topics that cannot contain a match are read only from the first match on.

use std::collections::{BTreeSet, HashMap};
use std::ops::ControlFlow;

use arqon_proto::{Batch, DecodeError, RecordRef, StampView, TopicClass, decode_stamps, records, wire};
use arqon_sdk::Client;

use super::event::{self, Event, EventPosition, Provenance};
use super::lineage::{EventRef, Lineage};
use super::merged::{MergedReader, Trimmed, Unsearched};
use crate::{CLOCK_SKEW_MS, Control, Error, STALE_WARNING, is_stale};

/// A token has a permission on this name only if it has one on every topic. The topic need not exist.
const ANY_TOPIC: &str = "arqonbus-any-topic";

/// Which results to find.
#[derive(Clone, Debug, Default)]
pub struct ProvenanceQuery {
    /// A result matches if it states all the values that are set here.
    pub provenance: Provenance,
    /// The topics in which to look for matches. By default, all results topics. Derived events may be in any topic.
    pub topics: Vec<String>,
    /// The earliest time of a match, in Unix milliseconds.
    pub since_ms: u64,
}

/// A matching result, or an event derived from one.
#[derive(Clone, Debug)]
pub struct Found {
    pub event: Event,
    /// The matching result that it descends from; `None` if it matches itself.
    pub origin: Option<EventPosition>,
}

/// What a search has covered.
#[derive(Clone, Debug, Default)]
pub struct Coverage {
    /// The topics that were read without an error.
    pub searched: Vec<String>,
    pub unsearched: Vec<Unsearched>,
    pub trimmed: Vec<Trimmed>,
    /// The compacted topics that were read. Their removed events, and what was derived from those, are not found.
    pub compacted: Vec<String>,
    /// Whether the token is limited to some topics. Others may exist, and are in none of these lists.
    pub is_token_limited: bool,
}

/// Calls `visit` for each match and each derived event, oldest first and causes before their effects, until it breaks.
/// Memory grows by two positions for each event found.
///
/// # Errors
/// The topics or circuits cannot be listed, a topic of the query cannot be described, or a batch is malformed. A topic
/// that cannot be read is reported in the [`Coverage`] instead.
pub async fn find_by_provenance(
    client: &Client,
    control: &mut Control,
    query: &ProvenanceQuery,
    mut visit: impl FnMut(Found) -> ControlFlow<()>,
) -> Result<Coverage, Error> {
    let (topics, hidden) = list_topics(control, &query.topics).await?;
    let overridden = topics.iter().filter(|topic| TopicClass::is_overridden(&topic.topic, &topic.class));
    let overridden: BTreeSet<&str> = overridden.map(|topic| &*topic.topic).collect();
    let may_match = |topic: &str| match query.topics.as_slice() {
        [] => TopicClass::of(topic) == TopicClass::Results && !overridden.contains(topic),
        named => named.iter().any(|name| name == topic),
    };
    let (mut opened, mut later): (Vec<u32>, Vec<u32>) =
        (0..topics.len() as u32).partition(|index| may_match(&topics[*index as usize].topic));
    let indexes = topics.iter().map(|topic| &*topic.topic).zip(0..).collect();
    let mut search = Search { client, query, topics: &topics, indexes, lineage: Lineage::default() };
    let mut reader = MergedReader::new(client, &topics);
    reader.open(&opened, query.since_ms.saturating_sub(CLOCK_SKEW_MS)).await;
    let mut has_match = false;
    while let Some((topic, partition, batch)) = reader.next().await {
        let time_ms = batch.header.time_ms;
        let may_match = time_ms >= query.since_ms && may_match(&topics[topic as usize].topic);
        let found = search.inspect((topic, partition), &batch, may_match).await?;
        let is_first_match = !has_match && !found.is_empty();
        has_match |= is_first_match;
        if found.into_iter().try_for_each(&mut visit).is_break() {
            break;
        }
        if is_first_match {
            reader.open(&later, time_ms.saturating_sub(CLOCK_SKEW_MS)).await;
            opened.append(&mut later);
        }
    }
    let MergedReader { mut unsearched, trimmed, .. } = reader;
    unsearched.extend(hidden.into_iter().filter(|hidden| has_match || may_match(&hidden.topic)));
    opened.sort_unstable();
    let compacted = opened.iter().map(|index| &topics[*index as usize]).filter(|topic| topic.compaction.is_some());
    let compacted = compacted.map(|topic| topic.topic.clone()).collect();
    let opened = opened.into_iter().map(|index| topics[index as usize].topic.clone());
    let searched = opened.filter(|topic| unsearched.iter().all(|other| other.topic != *topic)).collect();
    let is_token_limited = describe(control, ANY_TOPIC).await.is_err_and(|status| is_denial(&status));
    Ok(Coverage { searched, unsearched, trimmed, compacted, is_token_limited })
}

/// The topics to search, and those that a visible queue or circuit writes to but that the token cannot see.
async fn list_topics(
    control: &mut Control,
    named: &[String],
) -> Result<(Vec<wire::TopicDescription>, Vec<Unsearched>), Error> {
    let request = control.request(wire::ListTopicsRequest {});
    let response = control.client().list_topics(request).await?;
    if is_stale(&response) {
        return Err(Error::failed(STALE_WARNING).at("cannot list the topics to search"));
    }
    let mut topics = response.into_inner().topics;
    let is_listed = |name: &String| topics.iter().any(|topic| topic.topic == *name);
    for name in named.iter().filter(|name| !is_listed(name)) {
        describe(control, name).await?;
    }
    let request = control.request(wire::ListCircuitsRequest {});
    let mut targets = BTreeSet::new();
    for circuit in control.client().list_circuits(request).await?.into_inner().circuits {
        targets.insert(format!("{}.failed", circuit.name));
        targets.extend(circuit.edges.into_iter().map(|edge| edge.to));
    }
    for jobs in topics.iter().filter(|topic| topic.class == TopicClass::Jobs.name()) {
        targets.extend([jobs.results_topic.clone(), format!("{}.dead", jobs.topic)]);
    }
    let mut hidden = Vec::new();
    for topic in targets.into_iter().filter(|name| !name.is_empty() && !is_listed(name)) {
        if let Some(status) = describe(control, &topic).await.err().filter(is_denial) {
            hidden.push(Unsearched { topic, partition: None, error: Error::from(status).to_string() });
        }
    }
    topics.retain(|topic| topic.class != TopicClass::System.name() && topic.artifacts_of.is_empty());
    Ok((topics, hidden))
}

async fn describe(control: &mut Control, topic: &str) -> Result<(), tonic::Status> {
    let request = control.request(wire::DescribeTopic { topic: topic.to_owned() });
    control.client().describe_topic(request).await.map(drop)
}

fn is_denial(status: &tonic::Status) -> bool {
    status.code() == tonic::Code::PermissionDenied
}

struct Search<'a> {
    client: &'a Client,
    query: &'a ProvenanceQuery,
    topics: &'a [wire::TopicDescription],
    indexes: HashMap<&'a str, u32>,
    lineage: Lineage,
}

impl Search<'_> {
    /// The matches and derived events in a batch, each followed by those of its effects that were read before it.
    async fn inspect(
        &mut self,
        (topic, partition): (u32, u32),
        batch: &Batch,
        may_match: bool,
    ) -> Result<Vec<Found>, Error> {
        let header = &batch.header;
        let name = &self.topics[topic as usize].topic;
        let malformed = |error: DecodeError| Error::failed(error).at(format_args!("{name}/{partition}"));
        let at = |index: u32| EventRef { topic, partition, offset: header.base_offset.0 + u64::from(index) };
        let stamps = decode_stamps(&batch.stamps, header.record_count).map_err(malformed)?;
        let mut origins = HashMap::new();
        let mut copies = Vec::new();
        for (index, stamp) in (0..).zip(stamps.iter().flat_map(|stamps| stamps.iter())) {
            let Some(cause) = self.cause_of(&stamp) else { continue };
            match self.lineage.origin_of(cause) {
                Some(origin) => _ = origins.insert(index, origin),
                None => self.lineage.remember(cause, at(index), header.time_ms),
            }
        }
        if self.topics[topic as usize].class == TopicClass::Jobs.name() {
            records::<DecodeError>(batch, |index, record| {
                let stamp = stamps.as_ref().and_then(|stamps| stamps.at(index.into()));
                let parent = event::Parent::of(&record, stamp).and_then(|parent| self.event_at(&parent.position));
                // Children name the copy of a scheduled job, so that descends from the job too.
                let original = event::original_offset(stamp).map(|offset| EventRef { topic, partition, offset });
                let Some(cause) = original.or(parent) else { return Ok(()) };
                match self.lineage.origin_of(cause) {
                    Some(origin) if original.is_some() => copies.push((at(index), origin)),
                    Some(origin) => _ = origins.insert(index, origin),
                    None => self.lineage.remember(cause, at(index), header.time_ms),
                }
                Ok(())
            })
            .map_err(malformed)?;
        }
        if origins.is_empty() && copies.is_empty() && !may_match {
            return Ok(Vec::new());
        }
        let mut events = Vec::from_iter(copies.into_iter().map(|(at, origin)| (at, origin, None)));
        records::<DecodeError>(batch, |index, record| {
            let origin = if may_match && self.matches(&record) { Some(at(index)) } else { origins.remove(&index) };
            if let Some(origin) = origin {
                let stamp = stamps.as_ref().and_then(|stamps| stamps.at(index.into()));
                let event = Event::new(self.position(at(index)), header.time_ms, stamp, &record);
                events.push((at(index), origin, Some(event)));
            }
            Ok(())
        })
        .map_err(malformed)?;
        let mut found = Vec::new();
        for (at, origin, event) in events {
            found.extend(event.map(|event| Found { event, origin: (origin != at).then(|| self.position(origin)) }));
            for effect in self.lineage.add(at, origin) {
                let event = event::read(self.client, &self.position(effect)).await?;
                found.extend(event.map(|event| Found { event, origin: Some(self.position(origin)) }));
            }
        }
        Ok(found)
    }

    fn matches(&self, record: &RecordRef<'_>) -> bool {
        let stated = Provenance::of(record);
        let mut pairs = self.query.provenance.fields().into_iter().zip(stated.fields());
        pairs.all(|((_, wanted), (_, stated))| wanted.is_none() || wanted == stated)
    }

    /// `None` if the cause is not in a searched topic. A scheduled job is identified by its original offset.
    fn cause_of(&self, stamp: &StampView<'_>) -> Option<EventRef> {
        let wire::StampSource { topic: name, topic_id, partition, .. } = stamp.source;
        let topic = *self.indexes.get(name.as_str())?;
        let cause = EventRef { topic, partition: *partition, offset: stamp.first.unwrap_or(stamp.offset) };
        self.topics[topic as usize].is_named_by(name, topic_id).then_some(cause)
    }

    fn event_at(&self, &EventPosition { ref topic, partition, offset }: &EventPosition) -> Option<EventRef> {
        Some(EventRef { topic: *self.indexes.get(topic.as_str())?, partition, offset })
    }

    fn position(&self, EventRef { topic, partition, offset }: EventRef) -> EventPosition {
        EventPosition { topic: self.topics[topic as usize].topic.clone(), partition, offset }
    }
}
