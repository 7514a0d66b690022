//! Stamps: what the Spine knows of each record of a data batch (its cause).

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use prost::{
    Message,
    encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field},
};

use crate::{
    DecodeError,
    wire::{Cause, JobStamp, Stamp, StampSource, Stamps, TopicDescription},
};

/// Number of the field `stamps` of [`Stamps`].
const STAMPS_TAG: u32 = 2;
const MALFORMED: DecodeError = DecodeError::Protobuf { what: "batch stamps" };

/// One record's stamp with its source.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct StampView<'a> {
    /// What the record shares with others of its batch.
    pub source: &'a StampSource,
    /// Offset of the cause; also the record's sequence in the job-result scope.
    pub offset: u64,
    /// Attempt of the lease under which the record was made.
    pub attempt: u32,
    /// Of a result: where its job was published, if it was handed out elsewhere.
    pub first: Option<u64>,
    /// Of a job: what its author wants of its queue, if that is anything.
    pub job: Option<&'a JobStamp>,
}

impl StampView<'_> {
    /// Whether the record has a cause at all.
    #[must_use]
    pub fn has_cause(&self) -> bool {
        !self.source.topic.is_empty()
    }

    /// The cause as clients see it.
    #[must_use]
    pub fn cause(&self) -> Cause {
        Cause {
            topic: self.source.topic.clone(),
            partition: self.source.partition,
            offset: self.offset,
            operator_id: self.source.operator_id.clone(),
            operator_version: self.source.operator_version.clone(),
            circuit_revision: self.source.circuit_revision,
            attempt: self.attempt,
            group: self.source.group.clone(),
            replay_id: self.source.replay_id.clone(),
            topic_id: self.source.topic_id.clone(),
            circuit: self.source.circuit.clone(),
            edge: self.source.edge.clone(),
            hops: self.source.hops,
            first_offset: self.first,
        }
    }
}

impl TopicDescription {
    /// Whether a cause that names `topic` and `topic_id` stands in this topic, and not in another that had its name.
    #[must_use]
    pub fn is_named_by(&self, topic: &str, topic_id: &[u8]) -> bool {
        self.topic == topic && if topic_id.is_empty() { !self.identified } else { self.topic_id == topic_id }
    }
}

/// Encodes one (source, offset, attempt) per record; equal sources are stored once.
#[must_use]
pub fn encode_stamps(stamps: impl IntoIterator<Item = (StampSource, u64, u32)>) -> Bytes {
    let mut out = Stamps::default();
    for (source, offset, attempt) in stamps {
        // Records of one batch come from few leases' groups: the last source nearly always fits.
        let index = match out.sources.iter().rposition(|known| *known == source) {
            Some(index) => index,
            None => {
                out.sources.push(source);
                out.sources.len() - 1
            }
        };
        out.stamps.push(Stamp { source: index as u32, offset, attempt, ..Default::default() });
    }
    out.encode_to_vec().into()
}

/// Encodes the stamps of jobs without a cause, one a record: `None` for those that go their ordinary way.
#[must_use]
pub fn encode_job_stamps(jobs: impl IntoIterator<Item = Option<JobStamp>>) -> Bytes {
    let stamps = jobs.into_iter().map(|job| Stamp { job, ..Default::default() }).collect();
    Stamps { sources: vec![StampSource::default()], stamps }.encode_to_vec().into()
}

/// Decodes the stamps of a batch with `record_count` records; `None` when it has none.
///
/// # Errors
/// Malformed protobuf, a number of stamps other than `record_count`, or an unknown source.
pub fn decode_stamps(bytes: &Bytes, record_count: u32) -> Result<Option<Stamps>, DecodeError> {
    if bytes.is_empty() {
        return Ok(None);
    }
    let mut stamps = Stamps { sources: Vec::new(), stamps: Vec::with_capacity(count_within(bytes, record_count)) };
    stamps.merge(&bytes[..]).map_err(|_| MALFORMED)?;
    if stamps.stamps.len() != record_count as usize {
        return Err(DecodeError::Value { field: "stamp count", value: stamps.stamps.len() as u64 });
    }
    if let Some(bad) = stamps.stamps.iter().find(|stamp| stamp.source as usize >= stamps.sources.len()) {
        return Err(DecodeError::Value { field: "stamp source", value: u64::from(bad.source) });
    }
    Ok(Some(stamps))
}

/// Room for `record_count` stamps, or for as many as `bytes` can hold: the count is not to be trusted yet.
fn count_within(bytes: &[u8], record_count: u32) -> usize {
    (record_count as usize).min(bytes.len() / 2)
}

/// The stamps of a batch for those who want a few of them: each is decoded when it is asked for.
#[derive(Clone, Debug)]
pub struct StampIndex {
    bytes: Bytes,
    /// All fields but the stamps, decoded and as they stood.
    shared: Stamps,
    shared_bytes: Vec<u8>,
    /// Where each stamp stands in `bytes`, with its key and its length.
    fields: Vec<Range<u32>>,
}

impl StampIndex {
    /// Of a batch with `record_count` records; `None` when it has no stamps.
    ///
    /// # Errors
    /// Malformed protobuf, or a number of stamps other than `record_count`.
    pub fn new(bytes: &Bytes, record_count: u32) -> Result<Option<Self>, DecodeError> {
        if bytes.is_empty() {
            return Ok(None);
        }
        let (mut fields, mut shared_bytes) = (Vec::with_capacity(count_within(bytes, record_count)), Vec::new());
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let begin = bytes.len() - rest.len();
            let (tag, kind) = decode_key(&mut rest).map_err(|_| MALFORMED)?;
            if (tag, kind) == (STAMPS_TAG, WireType::LengthDelimited) {
                let size = decode_varint(&mut rest).ok().and_then(|size| usize::try_from(size).ok());
                rest = size.and_then(|size| rest.get(size..)).ok_or(MALFORMED)?;
                fields.push(begin as u32..(bytes.len() - rest.len()) as u32);
            } else {
                skip_field(kind, tag, &mut rest, DecodeContext::default()).map_err(|_| MALFORMED)?;
                shared_bytes.extend_from_slice(&bytes[begin..bytes.len() - rest.len()]);
            }
        }
        if fields.len() != record_count as usize {
            return Err(DecodeError::Value { field: "stamp count", value: fields.len() as u64 });
        }
        let shared = Stamps::decode(&shared_bytes[..]).map_err(|_| MALFORMED)?;
        Ok(Some(Self { bytes: bytes.clone(), shared, shared_bytes, fields }))
    }

    /// Whether any record has a cause.
    #[must_use]
    pub fn has_causes(&self) -> bool {
        self.shared.sources.iter().any(|source| !source.topic.is_empty())
    }

    /// What `read` makes of the stamp of the record with that index in its batch.
    ///
    /// # Errors
    /// There is no such record, or its stamp is malformed or of an unknown source.
    pub fn read<T>(&self, index: u64, read: impl FnOnce(StampView<'_>) -> T) -> Result<T, DecodeError> {
        let field = self.fields.get(index as usize).ok_or(DecodeError::Value { field: "stamp", value: index })?;
        let mut field = self.bytes_of(field);
        let stamp =
            decode_key(&mut field).and_then(|_| Stamp::decode_length_delimited(field)).map_err(|_| MALFORMED)?;
        if stamp.source as usize >= self.shared.sources.len() {
            return Err(DecodeError::Value { field: "stamp source", value: u64::from(stamp.source) });
        }
        Ok(read(self.shared.view(&stamp)))
    }

    /// Appends the stamps of a batch that has the records with these indexes.
    pub(crate) fn encode_part(&self, records: Range<usize>, out: &mut BytesMut) {
        out.extend_from_slice(&self.shared_bytes);
        self.fields[records].iter().for_each(|field| out.extend_from_slice(self.bytes_of(field)));
    }

    /// What each part has besides the stamps of its records, in bytes.
    pub(crate) fn shared_size(&self) -> usize {
        self.shared_bytes.len()
    }

    fn bytes_of(&self, field: &Range<u32>) -> &[u8] {
        &self.bytes[field.start as usize..field.end as usize]
    }
}

impl Stamps {
    /// The stamp of each record, in order. Only for stamps from [`decode_stamps`].
    pub fn iter(&self) -> impl Iterator<Item = StampView<'_>> {
        self.stamps.iter().map(|stamp| self.view(stamp))
    }

    /// The stamp of the record with that index in its batch. Only for stamps from [`decode_stamps`].
    #[must_use]
    pub fn at(&self, index: u64) -> Option<StampView<'_>> {
        self.stamps.get(usize::try_from(index).ok()?).map(|stamp| self.view(stamp))
    }

    fn view<'a>(&'a self, stamp: &'a Stamp) -> StampView<'a> {
        StampView {
            source: &self.sources[stamp.source as usize],
            offset: stamp.offset,
            attempt: stamp.attempt,
            first: stamp.first,
            job: stamp.job.as_ref(),
        }
    }
}
