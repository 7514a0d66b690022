//! Records and batches: the unit of the wire, of Raft and of the disk.
//!
//! ```text
//!   batch.rs             header | stamps | records (the unit of wire, Raft and disk)
//!   batch_slice.rs       slices a batch for a worker that leases only some of its jobs
//!   compaction.rs        the records of compacted topics: keys and tombstones
//!   compression.rs       codec names, and when a batch is compressed
//!   embedded_control.rs  queue commands in a data entry, so that a job and its grant take one commit (ADR 57)
//!   encoding.rs          the headers that say how to read a payload
//!   headers.rs           the limits on headers and keys, and how Kafka's headers are stored
//!   provenance.rs        headers in which an operator states where a job or result comes from
//!   record.rs            one event inside a batch (written by clients)
//!   record_limit.rs      how large a new record may be, given its topic's `message_size_max`
//!   stamp.rs             per-record provenance (written by the Spine)
//!   timestamps.rs        the timestamps that Kafka clients see
//!   zstandard.rs         zstd, using one of two libraries
//! ```

pub(crate) mod batch;
pub(crate) mod batch_slice;
pub(crate) mod compaction;
pub(crate) mod compression;
pub(crate) mod embedded_control;
pub(crate) mod encoding;
pub mod headers;
pub mod provenance;
pub(crate) mod record;
pub(crate) mod record_limit;
pub(crate) mod stamp;
pub(crate) mod timestamps;
pub(crate) mod zstandard;
