//! On-disk formats of everything except batches. A *sealed block* is a typed, versioned and checksummed record.
//!
//! ```text
//!   any sealed block, little-endian:
//!     0  4  magic "ARQS"
//!     4  4  type: IDEN MANI VOTE CKPT SEGM MARK
//!     8  4  format version (1)
//!    12  4  size n of the payload
//!    16  n  payload
//!  16+n  4  CRC-32 of bytes 0..16+n
//!
//!   segment file
//!        0  block SEGM          written once, before the file gets its name
//!     4096  block MARK, slot 0  ┐ the durable mark, written alternately
//!     8192  block MARK, slot 1  ┘
//!    12288  batches, each continuing the hash chain; then zeroes
//! ```
//!
//! The header and each slot have their own disk block, so a torn write of one slot cannot affect the others.

use arqon_proto::{DecodeError, GroupId, NodeId, Offset, RaftIndex, ReplicaId, Term};

use crate::position::LogPosition;

/// Where the batches of a segment begin.
pub(crate) const SEGMENT_DATA_AT: u64 = 12_288;
/// Byte positions of the durable mark's two slots.
pub(crate) const MARK_AT: [u64; 2] = [4_096, 8_192];
/// The unit of batch writes, in bytes. Also the space for the segment header and for each mark slot.
pub const BLOCK_SIZE: usize = 4_096;
/// The only format version that this binary reads and writes.
pub(crate) const VERSION: u32 = 1;

/// Bytes of a sealed block before its payload.
pub(crate) const PREFIX_SIZE: usize = 16;
const MAGIC: [u8; 4] = *b"ARQS";
/// Upper bound on the number of entries, records, terms or marks of a log.
pub(crate) const COUNT_MAX: u64 = i64::MAX as u64;

pub(crate) const IDENTITY_FILE: &str = "identity";
/// Stores an id below which every replica assigned to this node has had a log.
pub(crate) const PLACED_FILE: &str = "placed";
/// Stores the operator stops that this node has yet to see committed.
pub(crate) const STOPS_FILE: &str = "stops";
/// Stores the time by which this node deletes data.
pub(crate) const TIME_FILE: &str = "time";
pub(crate) const LOCK_FILE: &str = "lock";
pub(crate) const LOGS_DIR: &str = "logs";
/// Files of purged segments; see [`pool`](crate::pool).
pub(crate) const POOL_DIR: &str = "pool";
pub(crate) const MANIFEST_FILE: &str = "manifest";
pub(crate) const VOTE_FILE: &str = "vote";
/// Marker created after a failed fsync: the page cache cannot be trusted.
pub(crate) const REWRITE_FILE: &str = "rewrite";
/// Marker created when the log turns out to have lost acknowledged entries: it must not be opened again.
pub(crate) const INCOMPLETE_FILE: &str = "incomplete";
/// Empty. A leader has contradicted the log's committed entries, so the log must stay as it is.
pub(crate) const DIVERGED_FILE: &str = "diverged";

/// The type of a sealed block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BlockType {
    Identity,
    Manifest,
    Vote,
    Checkpoint,
    Segment,
    Mark,
    Index,
    Placed,
    Stops,
    Time,
}

impl BlockType {
    const fn tag(self) -> [u8; 4] {
        match self {
            Self::Identity => *b"IDEN",
            Self::Manifest => *b"MANI",
            Self::Vote => *b"VOTE",
            Self::Checkpoint => *b"CKPT",
            Self::Segment => *b"SEGM",
            Self::Mark => *b"MARK",
            Self::Index => *b"INDX",
            Self::Placed => *b"PLAC",
            Self::Stops => *b"STOP",
            Self::Time => *b"TIME",
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::Identity => "identity",
            Self::Manifest => "manifest",
            Self::Vote => "vote",
            Self::Checkpoint => "checkpoint",
            Self::Segment => "segment header",
            Self::Mark => "durable mark",
            Self::Index => "segment index",
            Self::Placed => "placed replicas",
            Self::Stops => "pending stops",
            Self::Time => "held time",
        }
    }
}

/// Wraps `payload` with magic, version, size and CRC.
pub(crate) fn seal(what: BlockType, payload: &[u8]) -> Vec<u8> {
    let size = u32::try_from(payload.len()).expect("callers bound their payloads far below 4 GiB");
    let mut out = Vec::with_capacity(PREFIX_SIZE + payload.len() + 4);
    out.extend_from_slice(&MAGIC);
    out.extend_from_slice(&what.tag());
    out.extend_from_slice(&VERSION.to_le_bytes());
    out.extend_from_slice(&size.to_le_bytes());
    out.extend_from_slice(payload);
    let crc = crc32fast::hash(&out);
    out.extend_from_slice(&crc.to_le_bytes());
    out
}

/// The payload of a sealed block at the front of `bytes`.
pub(crate) fn unseal(what: BlockType, bytes: &[u8]) -> Result<&[u8], DecodeError> {
    let name = what.name();
    let truncated = |need| DecodeError::Truncated { what: name, need, have: bytes.len() };
    let prefix = bytes.first_chunk::<PREFIX_SIZE>().ok_or_else(|| truncated(PREFIX_SIZE))?;
    if prefix[..4] != MAGIC || prefix[4..8] != what.tag() {
        return Err(DecodeError::Magic { what: name });
    }
    let number = |at: usize| u32::from_le_bytes([prefix[at], prefix[at + 1], prefix[at + 2], prefix[at + 3]]);
    let end = PREFIX_SIZE + number(12) as usize;
    let crc = bytes.get(end..end + 4).ok_or_else(|| truncated(end + 4))?;
    // Check the CRC first, so that corruption is not mistaken for a newer version.
    if crc32fast::hash(&bytes[..end]).to_le_bytes() != crc {
        return Err(DecodeError::Crc { what: name });
    }
    if number(8) != VERSION {
        return Err(DecodeError::Version { what: name, version: number(8) });
    }
    Ok(&bytes[PREFIX_SIZE..end])
}

/// Whether the prefix claims an unknown format version. Only the CRC of the whole block can confirm the claim.
pub(crate) fn claims_newer(prefix: &[u8; PREFIX_SIZE]) -> bool {
    prefix[8..12] != VERSION.to_le_bytes()
}

#[derive(Default)]
struct Writer(Vec<u8>);

impl Writer {
    fn number(mut self, value: u64) -> Self {
        self.0.extend_from_slice(&value.to_le_bytes());
        self
    }

    fn position(self, position: Option<LogPosition>) -> Self {
        let is_present = u64::from(position.is_some());
        let at = position.unwrap_or_default();
        self.number(is_present).number(at.term.0).number(at.index.0)
    }
}

struct Reader<'a> {
    what: &'static str,
    size: usize,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn new(what: BlockType, payload: &'a [u8]) -> Self {
        Self { what: what.name(), size: payload.len(), rest: payload }
    }

    fn number(&mut self) -> Result<u64, DecodeError> {
        let Some((first, rest)) = self.rest.split_first_chunk::<8>() else {
            return Err(DecodeError::Truncated { what: self.what, need: self.size + 8, have: self.size });
        };
        self.rest = rest;
        Ok(u64::from_le_bytes(*first))
    }

    /// Reads a counter, bounded so that incrementing it cannot overflow.
    fn count(&mut self) -> Result<u64, DecodeError> {
        let value = self.number()?;
        if value > COUNT_MAX { Err(DecodeError::Value { field: self.what, value }) } else { Ok(value) }
    }

    fn position(&mut self) -> Result<Option<LogPosition>, DecodeError> {
        let is_present = self.number()?;
        let term = self.count()?;
        let index = self.count()?;
        Ok((is_present != 0).then_some(LogPosition { term: Term(term), index: RaftIndex(index) }))
    }

    fn end(self) -> Result<(), DecodeError> {
        if self.rest.is_empty() {
            return Ok(());
        }
        Err(DecodeError::Value { field: "size of a sealed block", value: self.size as u64 })
    }
}

/// Encodes the cluster and node that own the directory.
pub(crate) fn encode_identity(cluster: &str, node: NodeId) -> Vec<u8> {
    let mut payload = Writer::default().number(node.0).0;
    payload.extend_from_slice(cluster.as_bytes());
    seal(BlockType::Identity, &payload)
}

pub(crate) fn decode_identity(bytes: &[u8]) -> Result<(String, NodeId), DecodeError> {
    let mut reader = Reader::new(BlockType::Identity, unseal(BlockType::Identity, bytes)?);
    let node = NodeId(reader.number()?);
    let cluster = std::str::from_utf8(reader.rest).map_err(|_| DecodeError::Text { field: "cluster" })?;
    Ok((cluster.to_owned(), node))
}

/// A log's start and newest segment. Replaced atomically, by rename.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Manifest {
    pub group: GroupId,
    pub replica: ReplicaId,
    /// Random per placement.
    pub incarnation: u64,
    /// Raised when the log restarts empty; segments of a lower one are stale.
    pub generation: u64,
    /// Last entry dropped from the front.
    pub purged: Option<LogPosition>,
    /// Chain value that the entry after `purged` carries.
    pub start_chain: u64,
    /// Offset that the first data record after `purged` takes.
    pub start_offset: Offset,
    /// Base index of the newest segment that must exist.
    pub tail: Option<RaftIndex>,
}

impl Manifest {
    pub fn encode(&self) -> Vec<u8> {
        let payload = Writer::default()
            .number(self.group.0)
            .number(self.replica.0)
            .number(self.incarnation)
            .number(self.generation)
            .position(self.purged)
            .number(self.start_chain)
            .number(self.start_offset.0)
            .number(u64::from(self.tail.is_some()))
            .number(self.tail.unwrap_or_default().0);
        seal(BlockType::Manifest, &payload.0)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(BlockType::Manifest, unseal(BlockType::Manifest, bytes)?);
        let group = GroupId(reader.number()?);
        let replica = ReplicaId(reader.number()?);
        let incarnation = reader.number()?;
        let generation = reader.count()?;
        let purged = reader.position()?;
        let start_chain = reader.number()?;
        let start_offset = Offset(reader.count()?);
        let is_present = reader.number()?;
        let base = reader.count()?;
        let tail = (is_present != 0).then_some(RaftIndex(base));
        reader.end()?;
        Ok(Self { group, replica, incarnation, generation, purged, start_chain, start_offset, tail })
    }
}

/// The header of a segment file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub group: GroupId,
    pub replica: ReplicaId,
    pub incarnation: u64,
    pub generation: u64,
    pub base_index: RaftIndex,
    pub base_offset: Offset,
    /// Chain value that its first entry carries.
    pub chain: u64,
    /// Term of the entry before its first one.
    pub term_before: Term,
    /// Newest batch time before its first entry, ms since 1970.
    pub time_before_ms: u64,
    /// Maximum file size, and the size of its memory mapping.
    pub capacity: u64,
}

impl SegmentHeader {
    pub fn encode(&self) -> Vec<u8> {
        let payload = Writer::default()
            .number(self.group.0)
            .number(self.replica.0)
            .number(self.incarnation)
            .number(self.generation)
            .number(self.base_index.0)
            .number(self.base_offset.0)
            .number(self.chain)
            .number(self.term_before.0)
            .number(self.time_before_ms)
            .number(self.capacity);
        seal(BlockType::Segment, &payload.0)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(BlockType::Segment, unseal(BlockType::Segment, bytes)?);
        let header = Self {
            group: GroupId(reader.number()?),
            replica: ReplicaId(reader.number()?),
            incarnation: reader.number()?,
            generation: reader.count()?,
            base_index: RaftIndex(reader.count()?),
            base_offset: Offset(reader.count()?),
            chain: reader.number()?,
            term_before: Term(reader.count()?),
            time_before_ms: reader.number()?,
            capacity: reader.number()?,
        };
        reader.end()?;
        // The capacity is used as the size of a memory mapping.
        if header.capacity < SEGMENT_DATA_AT || header.capacity > 1 << 40 {
            return Err(DecodeError::Value { field: "segment capacity", value: header.capacity });
        }
        Ok(header)
    }

    /// File names sort by base offset, and therefore by index.
    pub fn file_name(&self) -> String {
        format!("{:020}-{:020}.seg", self.base_offset.0, self.base_index.0)
    }
}

/// Base offset and base index of a segment's file name, as [`SegmentHeader::file_name`] makes it.
pub(crate) fn parse_file_name(name: &str) -> Option<(Offset, RaftIndex)> {
    let (offset, index) = name.strip_suffix(".seg")?.split_once('-')?;
    Some((Offset(offset.parse().ok()?), RaftIndex(index.parse().ok()?)))
}

/// The durable mark: everything below `next_index` was flushed when it was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    /// Sequence number within the log. The mark with the highest one is current.
    pub sequence: u64,
    /// Index after the last flushed entry.
    pub next_index: u64,
    /// Chain value that the entry at `next_index` carries.
    pub chain: u64,
    /// If the segment was cut, the end of its valid batches. Later bytes are ignored.
    pub sealed_at: Option<u64>,
    /// Newest committed position known.
    pub committed: Option<LogPosition>,
}

impl Mark {
    pub fn encode(&self) -> Vec<u8> {
        let payload = Writer::default()
            .number(self.sequence)
            .number(self.next_index)
            .number(self.chain)
            .number(self.sealed_at.unwrap_or(0))
            .position(self.committed);
        seal(BlockType::Mark, &payload.0)
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(BlockType::Mark, unseal(BlockType::Mark, bytes)?);
        let sequence = reader.count()?;
        let next_index = reader.count()?;
        let chain = reader.number()?;
        let sealed_at = Some(reader.number()?).filter(|at| *at != 0);
        // No version writes such a value, and accepting it would make the log's end differ between opens.
        if let Some(value) = sealed_at.filter(|at| *at < SEGMENT_DATA_AT) {
            return Err(DecodeError::Value { field: "end of a segment's batches", value });
        }
        let committed = reader.position()?;
        reader.end()?;
        Ok(Self { sequence, next_index, chain, sealed_at, committed })
    }
}

/// Directory of one log below [`LOGS_DIR`].
pub(crate) fn log_dir(group: GroupId, replica: ReplicaId) -> String {
    format!("{LOGS_DIR}/{}-{}", group.0, replica.0)
}

/// Group and replica of a directory name made by [`log_dir`].
pub(crate) fn parse_log_dir(name: &str) -> Option<(GroupId, ReplicaId)> {
    let (group, replica) = name.split_once('-')?;
    Some((GroupId(group.parse().ok()?), ReplicaId(replica.parse().ok()?)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn manifest() -> Manifest {
        Manifest {
            group: GroupId(7),
            replica: ReplicaId(3),
            incarnation: 99,
            generation: 2,
            purged: Some(LogPosition::new(4, 17)),
            start_chain: 5,
            start_offset: Offset(120),
            tail: Some(RaftIndex(18)),
        }
    }

    #[test]
    fn blocks_read_back_as_written() {
        let manifest = manifest();
        assert_eq!(Manifest::decode(&manifest.encode()), Ok(manifest));
        let mark = Mark { sequence: 3, next_index: 9, chain: 1, sealed_at: Some(20_000), committed: None };
        assert_eq!(Mark::decode(&mark.encode()), Ok(mark));
        assert_eq!(decode_identity(&encode_identity("alpha", NodeId(2))), Ok(("alpha".to_owned(), NodeId(2))));
    }

    #[test]
    fn any_flipped_bit_is_rejected() {
        let intact = manifest().encode();
        for bit in 0..intact.len() * 8 {
            let mut bytes = intact.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(Manifest::decode(&bytes).is_err(), "bit {bit}");
        }
        for size in 0..intact.len() {
            assert!(Manifest::decode(&intact[..size]).is_err(), "size {size}");
        }
    }

    #[test]
    fn out_of_range_counters_are_rejected() {
        let at_the_limit = Manifest { purged: Some(LogPosition::new(4, COUNT_MAX)), ..manifest() };
        assert!(Manifest::decode(&at_the_limit.encode()).is_ok());
        let above = Manifest { purged: Some(LogPosition::new(4, COUNT_MAX + 1)), ..manifest() };
        assert!(matches!(Manifest::decode(&above.encode()), Err(DecodeError::Value { .. })));
        let mark = Mark { sequence: u64::MAX, next_index: 9, chain: 1, sealed_at: None, committed: None };
        assert!(matches!(Mark::decode(&mark.encode()), Err(DecodeError::Value { .. })));
    }

    #[test]
    fn newer_version_is_distinguished_from_damage() {
        let mut bytes = manifest().encode();
        bytes[8] = 2;
        let end = bytes.len() - 4;
        let crc = crc32fast::hash(&bytes[..end]);
        bytes[end..].copy_from_slice(&crc.to_le_bytes());
        assert!(matches!(Manifest::decode(&bytes), Err(DecodeError::Version { version: 2, .. })));
    }
}
