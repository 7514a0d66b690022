//! Which trace an event belongs to, and the ids of its spans. `traceparent` is defined by W3C Trace Context.
//!
//! | event | trace | parent of its `send` span |
//! |---|---|---|
//! | published with a `traceparent`, or a worker's result | the header's, if its flag says sampled | the header's |
//! | published without one | hash of its position, sampled by ratio | none |
//! | written by the broker: circuit output, dead letter | the header's, or that of its published cause | the cause's `send` |

use std::collections::BTreeMap;

use arqon_proto::{Batch, BatchBuilder, Compression, Header, RecordLimit, RecordRef, StampView, limits, records};
use ring::digest::{Context, SHA256};

const TRACEPARENT: &str = "traceparent";

type SpanId = [u8; 8];

/// Where an event was first stored.
#[derive(Clone, Copy, Debug)]
pub struct Position<'a> {
    pub tenant: &'a str,
    pub topic: &'a str,
    /// Differs between clusters, and between topics that had the same name.
    pub topic_id: &'a [u8],
    pub partition: u32,
    pub offset: u64,
}

impl Position<'_> {
    fn hash<const SIZE: usize>(&self, more: &[&[u8]]) -> [u8; SIZE] {
        let partition = self.partition.to_le_bytes();
        let offset = self.offset.to_le_bytes();
        let own = [self.tenant.as_bytes(), self.topic.as_bytes(), self.topic_id, &partition, &offset];
        let mut hash = Context::new(&SHA256);
        for part in own.iter().chain(more) {
            hash.update(&(part.len() as u16).to_le_bytes());
            hash.update(part);
        }
        let mut id = [0; SIZE];
        id.copy_from_slice(&hash.finish().as_ref()[..SIZE]);
        id
    }

    /// The id of the `send` span of the event that is stored here.
    pub fn send_id(&self) -> SpanId {
        self.hash(&[b"send"])
    }

    /// The id of another span of the job that is stored here. `delivery` is its offset and attempt in the queue.
    pub fn attempt_id(&self, operation: &str, group: &str, delivery: (u64, u32)) -> SpanId {
        self.hash(&[operation.as_bytes(), group.as_bytes(), &delivery.0.to_le_bytes(), &delivery.1.to_le_bytes()])
    }

    /// The trace that starts here, if it is sampled.
    fn new_trace(&self, sample_ratio: f64) -> Option<[u8; 16]> {
        let trace = self.hash(&[]);
        let fraction = f64::from(u128::from_be_bytes(trace) as u32) / (f64::from(u32::MAX) + 1.0);
        (fraction < sample_ratio).then_some(trace)
    }
}

/// A sampled trace, and the span in it that new spans descend from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceContext {
    pub trace: [u8; 16],
    /// `None` for the root span.
    pub parent: Option<SpanId>,
}

impl TraceContext {
    /// The context of an event that a client wrote at `position`. `None` if it is not sampled.
    fn of_published(header: Option<(Self, bool)>, position: Position<'_>, sample_ratio: f64) -> Option<Self> {
        match header {
            Some((context, is_sampled)) => is_sampled.then_some(context),
            None => Some(Self { trace: position.new_trace(sample_ratio)?, parent: None }),
        }
    }

    /// The context of the `send` span of any event. `None` if it is not sampled.
    pub fn of(
        record: &RecordRef<'_>,
        stamp: Option<StampView<'_>>,
        position: Position<'_>,
        sample_ratio: f64,
    ) -> Option<Self> {
        let header = record.header(TRACEPARENT).and_then(parse);
        let Some(StampView { source, offset, first, .. }) = stamp.filter(StampView::has_cause) else {
            return Self::of_published(header, position, sample_ratio);
        };
        let cause = Position {
            tenant: position.tenant,
            topic: &source.topic,
            topic_id: &source.topic_id,
            partition: source.partition,
            offset: first.unwrap_or(offset),
        };
        // Without a header, only an event that was published can have started the trace.
        if header.is_none() && source.hops != 1 {
            return None;
        }
        let context = Self::of_published(header, cause, sample_ratio)?;
        Some(Self { parent: Some(cause.send_id()), ..context })
    }

    /// The context of the `send` span of a worker's result, whose header names the attempt or an operator's span.
    pub fn of_result(record: &RecordRef<'_>) -> Option<Self> {
        let (context, is_sampled) = record.header(TRACEPARENT).and_then(parse)?;
        is_sampled.then_some(context)
    }

    /// The header that lets `record` pass this trace on, unless it has one.
    pub fn missing_header(&self, record: &RecordRef<'_>) -> Option<String> {
        let parent = self.parent.filter(|_| record.header(TRACEPARENT).and_then(parse).is_none())?;
        Some(format_header(self.trace, parent))
    }
}

/// A sampled job, as its queue sees it.
#[derive(Clone, Copy, Debug)]
pub struct JobTrace {
    /// Its parent is the job's `send` span.
    pub context: TraceContext,
    pub event_id: [u8; 16],
    /// The offset at which the job was first stored.
    pub first_offset: u64,
}

impl JobTrace {
    /// The header that makes a worker's spans children of the span `parent`.
    pub fn header(&self, parent: SpanId) -> String {
        format_header(self.context.trace, parent)
    }
}

fn format_header(trace: [u8; 16], parent: SpanId) -> String {
    format!("00-{:032x}-{:016x}-01", u128::from_be_bytes(trace), u64::from_be_bytes(parent))
}

/// The context in a valid `traceparent`, and its sampled flag.
fn parse(header: &str) -> Option<(TraceContext, bool)> {
    let mut fields = header.split('-');
    let mut hex = |size: usize| {
        let is_hex = |field: &&str| field.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
        u128::from_str_radix(fields.next().filter(|field| field.len() == size).filter(is_hex)?, 16).ok()
    };
    let version = hex(2)?;
    let trace = hex(32)?;
    let parent = hex(16)? as u64;
    let flags = hex(2)?;
    // Later versions may add fields.
    let is_valid = version != 0xff && trace != 0 && parent != 0 && (version > 0 || fields.next().is_none());
    is_valid.then(|| (TraceContext { trace: trace.to_be_bytes(), parent: Some(parent.to_be_bytes()) }, flags & 1 == 1))
}

/// A copy of `batch` in which the records with these indexes have these `traceparent` headers. `None` if there are none,
/// or if a record or the batch would exceed a limit.
pub fn with_traceparents(batch: &Batch, mut headers: BTreeMap<u32, String>) -> Option<Batch> {
    if headers.is_empty() {
        return None;
    }
    let mut builder = BatchBuilder::new();
    let copied = records(batch, |index, record| {
        let mut record = record.to_record();
        let limit = RecordLimit::of_stored(&record.parts());
        if let Some(value) = headers.remove(&index) {
            record.headers.retain(|(name, _)| name != TRACEPARENT);
            record.headers.push((TRACEPARENT.to_owned(), value));
        }
        builder.push_within(&record, limit)
    });
    copied.ok()?;
    let is_plain = batch.header.compression == Compression::None;
    let built = builder.build(if is_plain { Compression::None } else { Compression::Lz4 }, None);
    let Header { compression, records_size, records_size_plain, records_crc, .. } = built.header;
    let header = Header { compression, records_size, records_size_plain, records_crc, ..batch.header.clone() };
    let fits = header.batch_size() <= limits::BATCH_SIZE_MAX;
    fits.then(|| Batch { header, stamps: batch.stamps.clone(), records: built.records })
}

#[cfg(test)]
mod tests {
    use arqon_proto::{DecodeError, Record};
    use bytes::BytesMut;

    use super::*;

    const HEADER: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    #[test]
    fn only_valid_headers_are_continued() {
        let (context, is_sampled) = parse(HEADER).unwrap();
        assert_eq!((format_header(context.trace, context.parent.unwrap()), is_sampled), (HEADER.to_owned(), true));
        assert_eq!(parse(&HEADER.replace("-01", "-02")), Some((context, false)));
        assert_eq!(parse(&format!("01{}-more", &HEADER[2..])), Some((context, true)));
        for invalid in [
            String::new(),
            format!("{HEADER}-more"),
            format!("ff{}", &HEADER[2..]),
            HEADER.to_uppercase(),
            HEADER.replace("-0a", "-+a"),
            HEADER.replace("b7ad6b7169203331", "0000000000000000"),
            HEADER.replace("0af7651916cd43dd8448eb211c80319c", &"0".repeat(32)),
        ] {
            assert_eq!(parse(&invalid), None, "{invalid}");
        }
    }

    #[test]
    fn new_traces_are_sampled_by_ratio() {
        let at = |offset| Position { tenant: "acme", topic: "a.jobs", topic_id: &[], partition: 0, offset };
        let count = |ratio| (0..2_000).filter_map(|offset| at(offset).new_trace(ratio)).count();
        assert_eq!((count(0.0), count(1.0)), (0, 2_000));
        assert!((150..250).contains(&count(0.1)), "{}", count(0.1));
    }

    #[test]
    fn setting_a_header_keeps_the_rest_of_a_batch() {
        let record = Record { payload: vec![7; 500].into(), ..Record::default() };
        let full = Record { headers: vec![("a".into(), "b".into()); limits::HEADER_COUNT_MAX], ..record.clone() };
        let mut builder = BatchBuilder::new();
        [&record, &full].into_iter().try_for_each(|record| builder.push(record)).unwrap();
        let batch = builder.build(Compression::Lz4, None);
        assert_eq!(with_traceparents(&batch, [(1, HEADER.to_owned())].into()), None);

        let mut encoded = BytesMut::new();
        with_traceparents(&batch, [(0, HEADER.to_owned())].into()).unwrap().encode_into(&mut encoded);
        let mut read = Vec::new();
        records(&Batch::split_from(&mut encoded.freeze()).unwrap(), |_, record| {
            read.push(record.to_record());
            Ok::<_, DecodeError>(())
        })
        .unwrap();
        assert_eq!(read, [Record { headers: vec![(TRACEPARENT.into(), HEADER.into())], ..record }, full]);
    }
}
