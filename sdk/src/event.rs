//! Events to write, and events as they are read.

use std::{collections::HashMap, sync::Arc};

use arqon_proto::{
    Batch, DecodeError, EventType, JOB_ID_HEADER, LARGE_PAYLOAD_HEADER, RETRY_OF_HEADER, RecordCursor, RecordLimit,
    RecordParts, StampIndex, StampView, TOMBSTONE_EXTENSION, headers::WIDE_EXTENSION, may_have_causes, wire,
};
use bytes::Bytes;
use uuid::Builder;
use xxhash_rust::xxh3::Xxh3;

use crate::{error::Error, limits::LARGE_PAYLOAD_SIZE_MAX};

/// Checks the size of a payload that travels as an artifact.
pub(crate) fn check_large_size(size: u64) -> Result<(), Error> {
    if size <= LARGE_PAYLOAD_SIZE_MAX {
        return Ok(());
    }
    let reason = format!("has {size} bytes, the limit is {LARGE_PAYLOAD_SIZE_MAX}; attach it as an artifact");
    Err(Error::invalid("payload", reason))
}

/// A consumed event, assembled from the batch header, broker metadata and the record. Fields common to a topic or
/// batch are shared, and the payload and key point into the receive buffer.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Event {
    /// UUIDv7.
    pub id: [u8; 16],
    /// Topic.
    pub topic: Arc<str>,
    /// Append time in ms since the Unix epoch, set by the Spine (the broker cluster).
    pub time_ms: u64,
    /// Schema name with a version, or empty.
    pub schema: Arc<str>,
    /// The payload.
    pub payload: Bytes,
    /// Partitioning key or empty.
    pub key: Bytes,
    /// The event type.
    pub r#type: EventType,
    /// The tenant that owns the event, taken from the consumer's token.
    pub tenant_id: Arc<str>,
    /// UUID of the producer, empty when there is none.
    pub producer_id: Bytes,
    /// The producer's sequence number.
    pub sequence: u64,
    /// W3C trace context, or empty.
    pub traceparent: String,
    /// Names and values.
    pub headers: HashMap<String, String>,
    /// The event that caused this one, recorded by the broker.
    pub cause: Option<Box<wire::Cause>>,
    /// Partition.
    pub partition: u32,
    /// Offset in the partition.
    pub offset: u64,
}

impl Event {
    /// The id of this job's result for `group`. It is the same for every attempt, so a rerun produces the same event.
    /// A UUIDv8 derived from the XXH3-128 hash of the job's location and the group.
    #[must_use]
    pub fn result_id(&self, group: &str) -> [u8; 16] {
        let mut hash = Xxh3::new();
        for part in [self.tenant_id.as_bytes(), self.topic.as_bytes(), group.as_bytes()] {
            hash.update(&(part.len() as u64).to_le_bytes());
            hash.update(part);
        }
        hash.update(&self.partition.to_le_bytes());
        hash.update(&self.offset.to_le_bytes());
        Builder::from_custom_bytes(hash.digest128().to_be_bytes()).into_uuid().into_bytes()
    }

    /// The id that the job was submitted with ([`NewEvent::job_id`]), if any.
    #[must_use]
    pub fn job_id(&self) -> Option<&str> {
        self.headers
            .get(JOB_ID_HEADER)
            .map(String::as_str)
            .filter(|id| !id.starts_with(arqon_proto::RESTORED_ID_PREFIX))
    }

    /// The name of the artifact that holds the payload, if the payload is large and was not loaded. See
    /// [`crate::Consumer::with_payload_references`].
    #[must_use]
    #[inline]
    pub fn payload_reference(&self) -> Option<&str> {
        if self.payload.is_empty() { self.headers.get(LARGE_PAYLOAD_HEADER).map(String::as_str) } else { None }
    }

    /// Whether the payload is null, which in a compacted topic deletes the key. An empty payload is a value.
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        has_tombstone_form(&self.payload, self.headers.iter())
    }

    /// The version of the operator that produced this result, if a registered operator did.
    #[must_use]
    pub fn operator_version(&self) -> Option<&str> {
        self.cause.as_ref().map(|cause| &*cause.operator_version).filter(|version| !version.is_empty())
    }
}

impl From<Event> for wire::Event {
    fn from(event: Event) -> Self {
        Self {
            id: Bytes::copy_from_slice(&event.id),
            topic: event.topic.to_string(),
            time_ms: event.time_ms,
            schema: event.schema.to_string(),
            payload: event.payload,
            key: event.key,
            r#type: event.r#type.into(),
            tenant_id: event.tenant_id.to_string(),
            producer_id: event.producer_id,
            sequence: event.sequence,
            traceparent: event.traceparent,
            headers: event.headers,
            cause: event.cause.map(|cause| *cause),
            partition: event.partition,
            offset: event.offset,
        }
    }
}

impl From<wire::Event> for Event {
    /// An id that does not have 16 bytes becomes zero.
    fn from(event: wire::Event) -> Self {
        Self {
            id: <[u8; 16]>::try_from(&event.id[..]).unwrap_or_default(),
            r#type: event.r#type(),
            topic: event.topic.into(),
            time_ms: event.time_ms,
            schema: event.schema.into(),
            payload: event.payload,
            key: event.key,
            tenant_id: event.tenant_id.into(),
            producer_id: event.producer_id,
            sequence: event.sequence,
            traceparent: event.traceparent,
            headers: event.headers,
            cause: event.cause.map(Box::new),
            partition: event.partition,
            offset: event.offset,
        }
    }
}

const TRACEPARENT: &str = "traceparent";

/// With the value `true` and an empty payload, marks an [`Event`] or [`NewEvent`] as a tombstone, so a copy with the same
/// headers is one too. That form is stored as a null payload. In any other event this is an ordinary header.
pub const TOMBSTONE_HEADER: &str = "arqonbus-tombstone";

fn has_tombstone_form<'a>(payload: &[u8], mut headers: impl Iterator<Item = (&'a String, &'a String)> + Clone) -> bool {
    payload.is_empty()
        && headers.clone().any(|(name, value)| name == TOMBSTONE_HEADER && value == "true")
        // A large payload is empty only in the record.
        && headers.all(|(name, _)| name != LARGE_PAYLOAD_HEADER)
}

/// An event to be published.
///
/// ```
/// use arqon_sdk::NewEvent;
/// let event = NewEvent::new("hello").schema("example.greeting.v1").key("greetings").header("lang", "en");
/// assert_eq!(&event.payload[..], b"hello");
/// ```
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NewEvent {
    /// A UUIDv7; generated on send if `None`.
    ///
    /// A producer remembers its last 16,384 ids. Sending one of them again writes nothing and returns the original
    /// receipt. Without an id, an identical event is deduplicated only after an `UNKNOWN_OUTCOME`: while the producer
    /// is still resolving the outcome, and for one minute afterwards. In a compacted topic it never is, because it
    /// may set a key back to an earlier value.
    pub id: Option<[u8; 16]>,
    /// Schema name with a version, as in `arqonbus.nvm.job.v1`, or empty.
    pub schema: String,
    /// Events with the same key go to the same partition, in order. Empty: any partition.
    pub key: Bytes,
    /// The payload, opaque to the bus; 1 MiB at most, unless the topic has another maximum message size.
    pub payload: Bytes,
    /// Names and values.
    pub headers: Vec<(String, String)>,
    /// The event type.
    pub event_type: EventType,
    /// W3C trace context, or empty.
    pub traceparent: String,
}

impl NewEvent {
    /// An event with `payload` and nothing else.
    pub fn new(payload: impl Into<Bytes>) -> Self {
        Self { payload: payload.into(), ..Self::default() }
    }

    /// An event with a null payload, which deletes `key` from a compacted topic.
    pub fn tombstone(key: impl Into<Bytes>) -> Self {
        Self::default().key(key).header(TOMBSTONE_HEADER, "true")
    }

    /// Whether the event will be stored with a null payload. See [`TOMBSTONE_HEADER`].
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        has_tombstone_form(&self.payload, self.headers.iter().map(|(name, value)| (name, value)))
    }

    /// Sets the schema's name.
    #[must_use]
    pub fn schema(mut self, schema: impl Into<String>) -> Self {
        self.schema = schema.into();
        self
    }

    /// Sets the partitioning key.
    #[must_use]
    pub fn key(mut self, key: impl Into<Bytes>) -> Self {
        self.key = key.into();
        self
    }

    /// Adds a header.
    #[must_use]
    pub fn header(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    /// States the calibration that a result was measured with, in the header [`crate::CALIBRATION_HEADER`].
    #[must_use]
    pub fn calibration(self, calibration: impl Into<String>) -> Self {
        self.header(arqon_proto::provenance::CALIBRATION_HEADER, calibration)
    }

    /// States the serial number of the instrument, in the header [`crate::INSTRUMENT_HEADER`].
    #[must_use]
    pub fn instrument(self, instrument: impl Into<String>) -> Self {
        self.header(arqon_proto::provenance::INSTRUMENT_HEADER, instrument)
    }

    /// States the commit of the operator's code, in the header [`crate::COMMIT_HEADER`].
    #[must_use]
    pub fn commit(self, commit: impl Into<String>) -> Self {
        self.header(arqon_proto::provenance::COMMIT_HEADER, commit)
    }

    /// Sets the event type.
    #[must_use]
    pub fn event_type(mut self, event_type: EventType) -> Self {
        self.event_type = event_type;
        self
    }

    /// Sets the trace context.
    #[must_use]
    pub fn traceparent(mut self, traceparent: impl Into<String>) -> Self {
        self.traceparent = traceparent.into();
        self
    }

    /// Sets the id, a UUIDv7.
    #[must_use]
    pub fn id(mut self, id: [u8; 16]) -> Self {
        self.id = Some(id);
        self
    }

    /// Calls `with` with the record to write; its id is zero when the event has none.
    ///
    /// # Errors
    /// [`Error::Invalid`] naming the field over its limit.
    pub(crate) fn checked<T>(&self, with: impl FnOnce(RecordParts<'_>) -> T) -> Result<T, Error> {
        self.checked_within(RecordLimit::DEFAULT, with)
    }

    /// Like [`Self::checked`], with a topic's own size limit.
    pub(crate) fn checked_within<T>(
        &self,
        limit: RecordLimit,
        with: impl FnOnce(RecordParts<'_>) -> T,
    ) -> Result<T, Error> {
        let mut record = RecordParts {
            id: self.id.unwrap_or_default(),
            event_type: self.event_type as u8,
            schema: &self.schema,
            key: &self.key,
            headers: &self.headers,
            extension: &[],
            payload: &self.payload,
        };
        let traced: Vec<_>;
        if !self.traceparent.is_empty() {
            let others = self.headers.iter().filter(|(name, _)| name != TRACEPARENT).cloned();
            traced = others.chain([(TRACEPARENT.to_owned(), self.traceparent.clone())]).collect();
            record.headers = &traced;
        }
        let stored: Vec<_>;
        if self.is_tombstone() {
            stored = record.headers.iter().filter(|(name, _)| name != TOMBSTONE_HEADER).cloned().collect();
            record.headers = &stored;
            record.extension = TOMBSTONE_EXTENSION;
        }
        // A retry keeps the headers of its job, which may come from a Kafka producer.
        let widened: Vec<u8>;
        if record.exceeds_native_limits() && self.headers.iter().any(|(name, _)| name == RETRY_OF_HEADER) {
            widened = [record.extension, WIDE_EXTENSION].concat();
            record.extension = &widened;
        }
        record.check_within(limit).map_err(|error| invalid_event(error, record.headers))?;
        Ok(with(record))
    }
}

/// Converts a validation error into an [`Error::Invalid`] that names the offending field.
fn invalid_event(error: DecodeError, headers: &[(String, String)]) -> Error {
    let text = error.to_string();
    match error {
        DecodeError::TooLarge { field: field @ "header value", size, limit } => {
            let name = headers.iter().find(|(_, value)| value.len() == size).map_or("", |(name, _)| name);
            Error::invalid(field, format!("of {name:?} has {size} bytes, the limit is {limit}"))
        }
        DecodeError::TooLarge { field, .. } | DecodeError::Text { field } => {
            Error::invalid(field, text.strip_prefix(field).unwrap_or(&text).trim_start())
        }
        _ => Error::invalid("event", text),
    }
}

/// Where events come from.
#[derive(Clone, Debug)]
pub(crate) struct Origin {
    pub(crate) topic: Arc<str>,
    pub(crate) tenant: Arc<str>,
    pub(crate) partition: u32,
}

/// The events of one data batch, decoded lazily.
#[derive(Debug)]
pub(crate) struct Events {
    origin: Origin,
    records: RecordCursor,
    /// Offset of the next record.
    next: u64,
    end: u64,
    base: u64,
    time_ms: u64,
    producer_id: Bytes,
    base_sequence: u64,
    /// Present only if an event of the batch has a cause.
    causes: Option<Box<StampIndex>>,
    /// The previous event's schema, reused because events of one batch usually share it.
    schema: Arc<str>,
    copies: bool,
}

impl Events {
    /// # Errors
    /// The broker metadata is malformed, or the records do not decompress.
    pub(crate) fn new(origin: Origin, batch: &Batch) -> Result<Self, DecodeError> {
        let header = &batch.header;
        let causes = match may_have_causes(&batch.stamps) {
            true => StampIndex::new(&batch.stamps, header.record_count)?.map(Box::new),
            false => None,
        };
        Ok(Self {
            origin,
            records: RecordCursor::new(batch)?,
            next: header.base_offset.0,
            end: header.next_offset().0,
            base: header.base_offset.0,
            time_ms: header.time_ms,
            producer_id: match header.has_producer() {
                true => Bytes::copy_from_slice(&header.producer_id),
                false => Bytes::new(),
            },
            base_sequence: header.base_sequence,
            causes,
            schema: Arc::default(),
            copies: false,
        })
    }

    /// Copies each payload and key out of the receive buffer, which a caller who keeps one event would otherwise keep too.
    pub(crate) fn copying(self) -> Self {
        Self { copies: true, ..self }
    }

    pub(crate) fn origin(&self) -> &Origin {
        &self.origin
    }

    /// Takes only events below `offset`.
    pub(crate) fn end_at(&mut self, offset: u64) {
        self.end = self.end.min(offset);
    }

    /// The next event whose offset satisfies `wants`; `None` after the last.
    ///
    /// # Errors
    /// A record is malformed.
    #[inline]
    pub(crate) fn next(&mut self, mut wants: impl FnMut(u64) -> bool) -> Result<Option<Event>, DecodeError> {
        while self.next < self.end {
            let offset = self.next;
            self.next += 1;
            if wants(offset) {
                return self.event(offset).map(Some);
            }
            self.records.skip()?;
        }
        Ok(None)
    }

    fn event(&mut self, offset: u64) -> Result<Event, DecodeError> {
        let missing = DecodeError::Truncated { what: "record", need: 1, have: 0 };
        let (record, bytes) = self.records.read()?.ok_or(missing)?;
        let slice = |part: &[u8]| match part {
            [] => Bytes::new(),
            _ if self.copies => Bytes::copy_from_slice(part),
            _ => bytes.slice_ref(part),
        };
        if *self.schema != *record.schema {
            self.schema = record.schema.into();
        }
        let index = offset - self.base;
        let cause = |stamp: StampView<'_>| stamp.has_cause().then(|| Box::new(stamp.cause()));
        let cause = self.causes.as_ref().map_or(Ok(None), |stamps| stamps.read(index, cause))?;
        let has_producer = !self.producer_id.is_empty();
        let mut event = Event {
            id: record.id,
            topic: self.origin.topic.clone(),
            time_ms: self.time_ms,
            schema: self.schema.clone(),
            payload: slice(record.payload),
            key: slice(record.key),
            r#type: EventType::try_from(i32::from(record.event_type))
                .map_err(|_| DecodeError::Value { field: "event type", value: u64::from(record.event_type) })?,
            tenant_id: self.origin.tenant.clone(),
            producer_id: self.producer_id.clone(),
            sequence: if has_producer { self.base_sequence + index } else { 0 },
            traceparent: String::new(),
            headers: HashMap::new(),
            cause,
            partition: self.origin.partition,
            offset,
        };
        for (name, value) in record.headers() {
            if name == TRACEPARENT {
                event.traceparent = value.to_owned();
            } else {
                event.headers.insert(name.to_owned(), value.to_owned());
            }
        }
        if !record.extension.is_empty() {
            event.headers.extend(record.excess_headers());
        }
        if record.is_tombstone() {
            event.headers.insert(TOMBSTONE_HEADER.to_owned(), "true".to_owned());
        } else if event.is_tombstone() {
            // Another client stored this header with an empty value. A copy of the event must not delete its key.
            event.headers.remove(TOMBSTONE_HEADER);
        }
        Ok(event)
    }
}

#[cfg(test)]
mod tests {
    use arqon_proto::{BatchBuilder, Compression, Offset, ProducerStamp, encode_stamps};

    use super::*;

    #[test]
    fn event_round_trips() {
        for compression in [Compression::None, Compression::Lz4] {
            let payload = vec![7u8; 500];
            let new = NewEvent::new(payload.clone())
                .id([5; 16])
                .schema("a.b.v1")
                .key("k")
                .header("x", "y")
                .event_type(EventType::Job)
                .traceparent("00-aa-bb-01");
            let mut builder = BatchBuilder::new();
            NewEvent::new("first").checked(|record| assert!(builder.append(&record))).unwrap();
            new.checked(|record| assert!(builder.append(&record))).unwrap();
            let stamp = ProducerStamp { id: [9; 16], epoch: 1, base_sequence: 40 };
            let mut batch = builder.build(compression, Some(stamp));
            let source = wire::StampSource { topic: "g.jobs".into(), operator_id: "op".into(), ..Default::default() };
            batch.set_stamps(encode_stamps([(source.clone(), 1, 1), (source, 2, 3)]));
            batch.header.base_offset = Offset(100);
            batch.header.time_ms = 5;
            let origin = Origin { topic: "t".into(), tenant: "acme".into(), partition: 3 };
            let mut events = Events::new(origin, &batch).unwrap();
            let event = events.next(|offset| offset >= 101).unwrap().unwrap();
            assert!(events.next(|_| true).unwrap().is_none());
            assert_eq!((event.offset, event.partition, event.time_ms, event.sequence), (101, 3, 5, 41));
            assert_eq!((&event.payload[..], &event.key[..]), (&payload[..], &b"k"[..]));
            assert_eq!((&*event.schema, &*event.topic, &*event.tenant_id), ("a.b.v1", "t", "acme"));
            assert_eq!(event.headers.get("x").map(String::as_str), Some("y"));
            assert_eq!(event.traceparent, "00-aa-bb-01");
            assert_eq!(event.r#type, EventType::Job);
            let cause = event.cause.as_ref().unwrap();
            assert_eq!((cause.topic.as_str(), cause.offset, cause.attempt), ("g.jobs", 2, 3));
            assert_eq!(event.id, new.id.unwrap());
            assert_eq!(Event::from(wire::Event::from(event.clone())), event);
        }
    }

    #[test]
    fn invalid_event_error_names_the_field() {
        let error = NewEvent::new(vec![0; 2 << 20]).checked(|_| ()).unwrap_err().to_string();
        assert_eq!(
            error,
            "payload has 2097152 bytes, the limit is 1048576; store large data as an artifact (arqon artifact put)"
        );
        let error = NewEvent::new("x").schema("nope").checked(|_| ()).unwrap_err().to_string();
        assert!(error.starts_with("schema"), "{error}");
    }
}
