//! A single event, as read from its topic.

use std::fmt;
use std::str::FromStr;

use arqon_proto::provenance::{CALIBRATION_HEADER, COMMIT_HEADER, INSTRUMENT_HEADER, JobLink, PARENT_HEADER};
use arqon_proto::{
    Batch, DecodeError, LARGE_PAYLOAD_HEADER, Outcome, RecordRef, StampView, TopicClass, decode_stamps, payload_error,
    wire,
};
use arqon_sdk::{Client, ConsumerOptions, From, wire::ErrorCode};
use uuid::Uuid;

use crate::Error;
use crate::compaction::is_compacted_away;

/// The position of an event. It is written as `TOPIC/PARTITION/OFFSET`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventPosition {
    pub topic: String,
    pub partition: u32,
    pub offset: u64,
}

impl EventPosition {
    /// Why there is no event here, as the end of a sentence: compaction, or else `otherwise`.
    pub async fn why_missing(&self, client: &Client, otherwise: &'static str) -> &'static str {
        match is_compacted_away(client, &self.topic, self.partition, self.offset).await {
            true => "was removed by compaction",
            false => otherwise,
        }
    }
}

impl FromStr for EventPosition {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str = "expected TOPIC/PARTITION/OFFSET, such as nvm.results/2/1041";
        let mut parts = text.trim().rsplitn(3, '/');
        let offset = parts.next();
        let partition = parts.next();
        let topic = parts.next();
        let (Some(offset), Some(partition), Some(topic)) = (offset, partition, topic) else { return Err(EXPECTED) };
        let (Ok(offset), Ok(partition)) = (offset.parse(), partition.parse()) else { return Err(EXPECTED) };
        Ok(Self { topic: topic.to_owned(), partition, offset })
    }
}

impl fmt::Display for EventPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.topic, self.partition, self.offset)
    }
}

/// What an operator has stated that a result was measured or computed with.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Provenance {
    pub calibration: Option<String>,
    pub instrument: Option<String>,
    pub commit: Option<String>,
}

impl Provenance {
    pub(super) fn of(record: &RecordRef<'_>) -> Self {
        let header = |wanted| record.headers().filter(|(name, _)| *name == wanted).last().map(|(_, it)| it.to_owned());
        Self {
            calibration: header(CALIBRATION_HEADER),
            instrument: header(INSTRUMENT_HEADER),
            commit: header(COMMIT_HEADER),
        }
    }

    /// The name and value of each field.
    pub fn fields(&self) -> [(&'static str, Option<&str>); 3] {
        [("calibration", &self.calibration), ("instrument", &self.instrument), ("commit", &self.commit)]
            .map(|(name, value)| (name, value.as_deref()))
    }
}

/// The job whose handler submitted another, as the submitter states it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parent {
    /// Where it was delivered from.
    pub position: EventPosition,
    pub id: Uuid,
}

impl Parent {
    /// A record with a cause has none: an edge or a dead letter has copied the header.
    pub(super) fn of(record: &RecordRef<'_>, stamp: Option<StampView<'_>>) -> Option<Self> {
        let header = record.header(PARENT_HEADER).filter(|_| !stamp.is_some_and(|stamp| stamp.has_cause()))?;
        let JobLink { topic, partition, offset, id } = JobLink::parse(header)?;
        Some(Self { position: EventPosition { topic: topic.to_owned(), partition, offset }, id: id.parse().ok()? })
    }
}

/// For the copy of a scheduled job that became due: the offset at which the job was submitted.
pub(super) fn original_offset(stamp: Option<StampView<'_>>) -> Option<u64> {
    Some(stamp?.job?.origin?.first)
}

/// Whether a result says that its job may have fired hardware, and was therefore not retried.
pub fn is_effect_unknown(outcome: Outcome, payload: &[u8]) -> bool {
    outcome == Outcome::Failed && payload_error(payload).is_some_and(|error| error.starts_with("EFFECT_UNKNOWN"))
}

/// An event without its payload.
#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    pub position: EventPosition,
    pub id: String,
    pub time_ms: u64,
    pub schema: String,
    pub key: String,
    /// The stored size of the payload, in bytes. `None` for a large payload whose artifact was not read.
    pub size: Option<u64>,
    pub cause: Option<wire::Cause>,
    pub parent: Option<Parent>,
    /// Set only for a result.
    pub outcome: Option<Outcome>,
    /// Whether it is a scheduled job. Groups skip such a job at first, and receive it when it is due.
    pub is_scheduled: bool,
    /// For the copy of a job, such as a scheduled one that became due: the offset at which it was submitted.
    pub original_offset: Option<u64>,
    /// See [`is_effect_unknown`].
    pub is_effect_unknown: bool,
    pub provenance: Provenance,
}

impl Event {
    pub(super) fn new(
        position: EventPosition,
        time_ms: u64,
        stamp: Option<StampView<'_>>,
        record: &RecordRef<'_>,
    ) -> Self {
        let stated = stamp.map(|stamp| stamp.outcome).unwrap_or_default();
        // An events topic may have such a name too, but its events have no cause other than a circuit.
        let is_result = TopicClass::of(&position.topic) == TopicClass::Results
            && stamp.is_some_and(|stamp| stamp.has_cause() && stamp.source.circuit.is_empty());
        let outcome = is_result.then(|| Outcome::of(stated, record.schema, record.payload));
        Self {
            position,
            id: Uuid::from_bytes(record.id).to_string(),
            time_ms,
            schema: record.schema.to_owned(),
            key: String::from_utf8_lossy(record.key).into_owned(),
            size: record.header(LARGE_PAYLOAD_HEADER).is_none().then_some(record.payload.len() as u64),
            cause: stamp.filter(StampView::has_cause).map(|stamp| stamp.cause()),
            parent: Parent::of(record, stamp),
            outcome,
            is_scheduled: stamp.and_then(|stamp| stamp.job).is_some_and(|job| job.due_ms > 0),
            original_offset: original_offset(stamp),
            is_effect_unknown: outcome.is_some_and(|outcome| is_effect_unknown(outcome, record.payload)),
            provenance: Provenance::of(record),
        }
    }

    /// The outcome of a result, unless its job succeeded.
    pub fn failure(&self) -> Option<Outcome> {
        self.outcome.filter(|outcome| !outcome.is_success())
    }

    /// The position of its cause or parent.
    pub fn cause_position(&self) -> Option<EventPosition> {
        let Some(cause) = &self.cause else { return Some(self.parent.as_ref()?.position.clone()) };
        Some(EventPosition { topic: cause.topic.clone(), partition: cause.partition, offset: cause.offset })
    }
}

/// The event at `offset` of a batch that holds it.
pub(super) async fn from_batch(
    client: &Client,
    topic: &str,
    partition: u32,
    batch: &Batch,
    offset: u64,
) -> Result<Option<Event>, Error> {
    let bad = |cause: DecodeError| Error::failed(format!("{topic}/{partition}: {cause}"));
    let stamps = decode_stamps(&batch.stamps, batch.header.record_count).map_err(bad)?;
    let Some(wanted) = offset.checked_sub(batch.header.base_offset.0) else { return Ok(None) };
    let stamp = stamps.as_ref().and_then(|stamps| stamps.at(wanted));
    let mut found = None;
    let mut artifact = None;
    arqon_proto::records::<DecodeError>(batch, |index, record| {
        if u64::from(index) == wanted {
            let position = EventPosition { topic: topic.to_owned(), partition, offset };
            found = Some(Event::new(position, batch.header.time_ms, stamp, &record));
            artifact = record.header(LARGE_PAYLOAD_HEADER).and_then(|name| name.parse().ok());
        }
        Ok(())
    })
    .map_err(bad)?;
    if let (Some(event), Some(artifact)) = (&mut found, artifact) {
        event.size = client.artifact_reader(&artifact).await.ok().map(|reader| reader.size());
    }
    Ok(found)
}

/// Reads the event at a position. Returns `None` if it is not written yet or no longer retained.
pub(super) async fn read(client: &Client, position: &EventPosition) -> Result<Option<Event>, Error> {
    let EventPosition { topic, partition, offset } = position;
    let fetch = wire::Fetch {
        topic: topic.clone(),
        partition: *partition,
        offset: *offset,
        bytes_max: 1,
        accepts_gaps: true,
        ..Default::default()
    };
    match client.fetch_raw(fetch).await {
        Ok(fetched) => match fetched.batches.first() {
            Some(batch) => from_batch(client, topic, *partition, batch, *offset).await,
            None => Ok(None),
        },
        Err(arqon_sdk::Error::Server { code: ErrorCode::OffsetOutOfRange, .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Reads the cause of `effect`. Returns `None` if it is no longer retained, or its topic was re-created.
pub(super) async fn read_cause(client: &Client, effect: &Event) -> Result<Option<Event>, Error> {
    if let Some(Parent { position, id }) = &effect.parent {
        return Ok(read(client, position).await?.filter(|job| job.id == id.to_string()));
    }
    let Some((cause, position)) = effect.cause.as_ref().zip(effect.cause_position()) else { return Ok(None) };
    let topic = client.describe_topic(&cause.topic).await?;
    if topic.is_named_by(&cause.topic, &cause.topic_id) { read(client, &position).await } else { Ok(None) }
}

/// Reads the payload of the event `TOPIC/PARTITION/OFFSET`.
///
/// # Errors
/// The text is not an event position, or the event does not exist.
pub async fn read_payload(client: &Client, text: &str) -> Result<Vec<u8>, Error> {
    let position: EventPosition = text.parse().map_err(Error::failed)?;
    let from = From::Offset(position.offset);
    let partitions = Some(vec![position.partition]);
    let options = ConsumerOptions { from, partitions, stop_at_end: true, ..Default::default() };
    let event = client.consumer(&position.topic, options).await?.next().await?;
    // If the event is no longer retained, the consumer returns a later one.
    if let Some(event) = event.filter(|event| event.offset == position.offset) {
        return Ok(event.payload.to_vec());
    }
    let reason = position.why_missing(client, "does not exist").await;
    Err(Error::failed(format!("event {position} {reason}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_prints_event_positions() {
        let position: EventPosition = "nvm.results/2/1041".parse().unwrap();
        assert_eq!((&*position.topic, position.partition, position.offset), ("nvm.results", 2, 1041));
        assert_eq!(position.to_string(), "nvm.results/2/1041");
        for invalid in ["", "nvm.results", "nvm.results/2", "nvm.results/a/1", "nvm.results/2/-1"] {
            assert!(invalid.parse::<EventPosition>().is_err(), "{invalid}");
        }
    }
}
