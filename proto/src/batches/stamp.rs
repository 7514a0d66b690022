//! Stamps: broker metadata for each record of a data batch, such as its provenance (cause).

use std::ops::Range;

use bytes::{Bytes, BytesMut};
use prost::{
    Message,
    encoding::{DecodeContext, WireType, decode_key, decode_varint, message, skip_field},
};

use crate::{
    DecodeError,
    batches::embedded_control::stamps_in,
    wire::{self, Cause, JobStamp, Stamp, StampSource, Stamps, TopicDescription},
};

/// Numbers of the fields of [`Stamps`].
const SOURCES_TAG: u32 = 1;
const STAMPS_TAG: u32 = 2;
/// The stamp of a job without options in a batch where others have some: the field key and a length of 0.
const EMPTY_STAMP: [u8; 2] = [(STAMPS_TAG as u8) << 3 | WireType::LengthDelimited as u8, 0];
const MALFORMED: DecodeError = DecodeError::Protobuf { what: "batch stamps" };

/// One record's stamp with its source.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct StampView<'a> {
    /// What the record shares with others of its batch.
    pub source: &'a StampSource,
    /// Offset of the cause. Also the record's sequence number when deduplicating job results.
    pub offset: u64,
    /// Attempt of the lease under which the record was made.
    pub attempt: u32,
    /// For a result: the job's original offset, if it was delivered from another one.
    pub first: Option<u64>,
    /// For a job: its options, if any.
    pub job: Option<&'a JobStamp>,
    /// For a result: the stated outcome. [`crate::Outcome::of`] also covers results without one.
    pub outcome: wire::Outcome,
    /// For a worker's result: the duration of the attempt that produced it.
    pub run_us: Option<u64>,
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
            outcome: self.outcome.into(),
            run_us: self.run_us,
        }
    }
}

impl TopicDescription {
    /// Whether a cause with `topic` and `topic_id` refers to this topic rather than another that had the same name.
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
        out.push(source, Stamp { offset, attempt, ..Default::default() });
    }
    out.encode_to_vec().into()
}

/// Encodes one stamp per record for jobs without a cause. `None` stands for a job without options.
#[must_use]
pub fn encode_job_stamps(jobs: impl IntoIterator<Item = Option<JobStamp>>) -> Bytes {
    let mut out = Vec::new();
    message::encode(SOURCES_TAG, &StampSource::default(), &mut out);
    for job in jobs {
        match job {
            None => out.extend_from_slice(&EMPTY_STAMP),
            job => message::encode(STAMPS_TAG, &Stamp { job, ..Default::default() }, &mut out),
        }
    }
    out.into()
}

/// Decodes the job options of a batch, each with its record index. Jobs without options are omitted.
///
/// # Errors
/// Malformed protobuf.
pub fn decode_job_stamps(mut bytes: &[u8]) -> Result<Vec<(u64, JobStamp)>, DecodeError> {
    let mut jobs = Vec::new();
    let mut index = 0;
    while !bytes.is_empty() {
        let Field::Stamp(stamp) = Field::take(&mut bytes).ok_or(MALFORMED)? else { continue };
        if !stamp.is_empty()
            && let Some(job) = Stamp::decode(stamp).map_err(|_| MALFORMED)?.job
        {
            jobs.push((index, job));
        }
        index += 1;
    }
    Ok(jobs)
}

/// Whether a caller looking for causes must decode these stamps: they have a non-empty source or are malformed.
#[must_use]
pub fn may_have_causes(mut bytes: &[u8]) -> bool {
    while !bytes.is_empty() {
        if matches!(Field::take(&mut bytes), None | Some(Field::Source([_, ..]))) {
            return true;
        }
    }
    false
}

/// The original offset of each record's cause, without decoding the sources. Ends at the first malformed field.
pub fn cause_offsets(mut bytes: &[u8]) -> impl Iterator<Item = u64> {
    std::iter::from_fn(move || {
        loop {
            if let Field::Stamp(stamp) = Field::take(&mut bytes)? {
                let stamp = CauseOffsets::decode(stamp).ok()?;
                return Some(stamp.first.unwrap_or(stamp.offset));
            }
        }
    })
}

/// Two fields of [`Stamp`], which is a large structure.
#[derive(Message)]
struct CauseOffsets {
    #[prost(uint64, tag = "2")]
    offset: u64,
    #[prost(uint64, optional, tag = "5")]
    first: Option<u64>,
}

/// A field of [`Stamps`], not decoded.
enum Field<'a> {
    Source(&'a [u8]),
    Stamp(&'a [u8]),
    Unknown,
}

impl<'a> Field<'a> {
    /// Takes the first field of `bytes`; `None` if it is malformed.
    #[inline]
    fn take(bytes: &mut &'a [u8]) -> Option<Self> {
        match **bytes {
            // Nearly all are stamps whose length is one byte.
            [key, size @ ..0x80, ..] if key == EMPTY_STAMP[0] => {
                bytes.split_off(..2 + usize::from(size)).map(|field| Self::Stamp(&field[2..]))
            }
            _ => Self::take_any(bytes),
        }
    }

    fn take_any(bytes: &mut &'a [u8]) -> Option<Self> {
        let field = match decode_key(bytes).ok()? {
            (SOURCES_TAG, WireType::LengthDelimited) => Self::Source,
            (STAMPS_TAG, WireType::LengthDelimited) => Self::Stamp,
            (SOURCES_TAG | STAMPS_TAG, _) => return None,
            (tag, kind) => return skip_field(kind, tag, bytes, DecodeContext::default()).ok().map(|()| Self::Unknown),
        };
        let size = usize::try_from(decode_varint(bytes).ok()?).ok()?;
        bytes.split_off(..size).map(field)
    }
}

/// Decodes the stamps of a batch with `record_count` records; `None` when it has none.
///
/// # Errors
/// Malformed protobuf, a number of stamps other than `record_count`, or an unknown source.
pub fn decode_stamps(bytes: &Bytes, record_count: u32) -> Result<Option<Stamps>, DecodeError> {
    let Some(bytes) = &stamps_in(bytes) else { return Ok(None) };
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

/// Capacity to allocate: `record_count`, which is untrusted, capped at what `bytes` can hold.
fn count_within(bytes: &[u8], record_count: u32) -> usize {
    (record_count as usize).min(bytes.len() / 2)
}

/// The stamps of a batch, decoded lazily for callers that need only a few.
#[derive(Clone, Debug)]
pub struct StampIndex {
    bytes: Bytes,
    /// All fields except the stamps, both decoded and raw.
    shared: Stamps,
    shared_bytes: Vec<u8>,
    /// The range of each stamp in `bytes`, including its key and length.
    fields: Vec<Range<u32>>,
}

impl StampIndex {
    /// Indexes the stamps of a batch with `record_count` records; `None` if it has none.
    ///
    /// # Errors
    /// Malformed protobuf, or a number of stamps other than `record_count`.
    pub fn new(bytes: &Bytes, record_count: u32) -> Result<Option<Self>, DecodeError> {
        let Some(bytes) = &stamps_in(bytes) else { return Ok(None) };
        let mut fields = Vec::with_capacity(count_within(bytes, record_count));
        let mut shared_bytes = Vec::new();
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let begin = bytes.len() - rest.len();
            if let Field::Stamp(_) = Field::take(&mut rest).ok_or(MALFORMED)? {
                fields.push(begin as u32..(bytes.len() - rest.len()) as u32);
            } else {
                shared_bytes.extend_from_slice(&bytes[begin..bytes.len() - rest.len()]);
            }
        }
        if fields.len() != record_count as usize {
            return Err(DecodeError::Value { field: "stamp count", value: fields.len() as u64 });
        }
        let shared = Stamps::decode(&shared_bytes[..]).map_err(|_| MALFORMED)?;
        Ok(Some(Self { bytes: bytes.clone(), shared, shared_bytes, fields }))
    }

    /// Decodes the stamp of the record at `index` in the batch and passes it to `read`.
    ///
    /// # Errors
    /// There is no such record, or its stamp is malformed or has an unknown source.
    pub fn read<T>(&self, index: u64, read: impl FnOnce(StampView<'_>) -> T) -> Result<T, DecodeError> {
        let field = self.fields.get(index as usize).ok_or(DecodeError::Value { field: "stamp", value: index })?;
        let mut stamp = Stamp::default();
        if let Some(Field::Stamp(bytes @ [_, ..])) = Field::take(&mut self.bytes_of(field)) {
            stamp.merge(bytes).map_err(|_| MALFORMED)?;
        }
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

    /// Size in bytes of the fields that every part repeats.
    pub(crate) fn shared_size(&self) -> usize {
        self.shared_bytes.len()
    }

    fn bytes_of(&self, field: &Range<u32>) -> &[u8] {
        &self.bytes[field.start as usize..field.end as usize]
    }
}

impl Stamps {
    /// Adds the stamp of the next record. Equal sources are stored once.
    pub fn push(&mut self, source: StampSource, stamp: Stamp) {
        let source = self.add_source(source);
        self.stamps.push(Stamp { source, ..stamp });
    }

    /// Returns the index of `source`, which is added unless it is known.
    pub fn add_source(&mut self, source: StampSource) -> u32 {
        // A batch's records come from few queue groups, so the last source nearly always matches.
        let index = self.sources.iter().rposition(|known| *known == source).unwrap_or_else(|| {
            self.sources.push(source);
            self.sources.len() - 1
        });
        index as u32
    }

    /// As [`decode_job_stamps`].
    #[must_use]
    pub fn jobs(&self) -> Vec<(u64, JobStamp)> {
        (0..).zip(&self.stamps).filter_map(|(index, stamp)| Some((index, stamp.job.clone()?))).collect()
    }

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
            outcome: stamp.outcome(),
            run_us: stamp.run_us,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn job_stamps_match_the_standard_protobuf_encoding() {
        let long = JobStamp { id: vec![7; 200].into(), ..Default::default() };
        let jobs = [None, Some(JobStamp { priority: -3, ..Default::default() }), None, Some(long), None];
        let stamps = jobs.iter().cloned().map(|job| Stamp { job, ..Default::default() }).collect();
        let whole = Stamps { sources: vec![StampSource::default()], stamps };
        let encoded = encode_job_stamps(jobs);
        assert_eq!(encoded, whole.encode_to_vec());

        // A newer version may add a field, and fields may come in any order.
        let mut newer = [&[9 << 3, 1], &encoded[..]].concat();
        assert_eq!(decode_job_stamps(&newer), Ok(whole.jobs()));
        assert!(!may_have_causes(&newer));
        message::encode(SOURCES_TAG, &StampSource { topic: "a.jobs".to_owned(), ..Default::default() }, &mut newer);
        assert!(may_have_causes(&newer));

        assert_eq!(decode_job_stamps(&encoded[..100]), Err(MALFORMED));
        assert!(may_have_causes(&encoded[..100]), "malformed stamps are left to the full decoder to report");
    }
}
