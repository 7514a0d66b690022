//! The wire and disk formats of ArqonBus, and their limits.
//!
//! ```text
//!   record.rs            one event inside a batch (written by clients)
//!   batch.rs             header | stamps | records (the unit of wire, Raft and disk)
//!   batch_slice.rs       slices a batch for a worker that leases only some of its jobs
//!   stamp.rs             per-record provenance (written by the Spine)
//!   timestamps.rs        the timestamps that Kafka clients see
//!   frame.rs             length | header size | Frame | body (client and peer transport)
//!   frame_buffer.rs      splits a byte stream into frames
//!   gather.rs            buffers outgoing frames
//!   job.rs               job options
//!   join.rs              the jobs that a follow-up job waits for
//!   labels.rs            what jobs need and workers have
//!   outcome.rs           how a job ended, derived from its result
//!   artifact.rs          artifact names, and references to them in jobs
//!   lease.rs             the MAC'd lease token of a job
//!   work_request_id.rs   work request ids, by which a leader recognises retries
//!   token.rs             client access tokens (signed JWTs) and their issuers
//!   permissions.rs       the permissions that each request requires
//!   permission_check.rs  the work request that only checks permissions
//!   policy.rs            selecting a topic's policy, and the result of evaluating it
//!   verdicts.rs          aggregates policy verdicts for reporting
//!   lifecycle.rs         rules derived from the records of operator versions
//!   replay.rs            rules derived from replay and promotion settings
//!   app.rs               look-ups in the record of an app
//!   limits.rs            all limits of the protocol, the log and the broker
//!   ids.rs               typed identifiers and positions
//!   partitioner.rs       the hashes that map a key to a partition
//!   kafka.rs             a topic's settings as Kafka clients see them
//!   name.rs              names of topics, tenants, groups and schemas
//!   error.rs             decoding errors, and the names of wire error codes
//!   tls.rs               TLS settings from PEM bytes
//!   quantity.rs          durations and sizes in configuration and on command lines
//!   quota.rs             the kinds of tenant quota
//!   format.rs            the cluster format that each feature needs
//!   version.rs           protocol version negotiation
//!   planted.rs           injected bugs and crash points for the fault tests (feature-gated)
//!   wire.rs              generated protobuf and gRPC
//!   compression.rs       codec names, and when a batch is compressed
//!   zstandard.rs         zstd, using one of two libraries
//! ```
//!
//! Nothing here does I/O. The fixtures in `proto/fixtures` freeze the byte layouts;
//! `docs/reference/format.md` and `docs/reference/protocol.md` describe them for other languages.

#[cfg(feature = "control")]
mod app;
mod artifact;
mod batch;
mod batch_slice;
mod compaction;
mod compression;
mod cron_steps;
mod embedded_control;
mod error;
mod format;
mod frame;
mod frame_buffer;
mod gather;
mod growth;
pub mod headers;
mod ids;
mod job;
mod join;
#[cfg(feature = "control")]
pub mod kafka;
mod labels;
#[cfg(feature = "server")]
mod lease;
#[cfg(feature = "control")]
pub mod lifecycle;
pub mod limits;
mod name;
pub mod operator;
mod outcome;
mod partitioner;
mod permission_check;
#[cfg(feature = "server")]
mod permissions;
pub mod planted;
#[cfg(feature = "server")]
mod policy;
pub mod provenance;
#[cfg(feature = "server")]
pub mod quantity;
#[cfg(feature = "control")]
mod quota;
mod record;
mod record_limit;
#[cfg(feature = "control")]
mod replay;
mod settings;
mod stamp;
mod stop;
mod timestamps;
#[cfg(feature = "tls")]
mod tls;
#[cfg(feature = "server")]
mod token;
#[cfg(feature = "server")]
mod verdicts;
mod version;
#[cfg(feature = "server")]
mod watches;
pub mod wire;
mod work_request_id;
mod zstandard;

pub use artifact::{
    ARTIFACT_CHUNK_SCHEMA, ARTIFACT_MANIFEST_SCHEMA, ARTIFACT_SEAL_SCHEMA, ARTIFACTS_HEADER, ArtifactName,
    BadArtifactName, PAST_ARTIFACTS_HEADER, artifacts_topic_of, digest_text, named_artifacts,
};
pub use batch::{BATCH_HEADER_SIZE, Batch, BatchKind, Compression, FORMAT_VERSION, Header, chain_start};
pub use compaction::{TOMBSTONE_EXTENSION, is_tombstone};
pub use cron_steps::cron_step_warning;
pub use error::{DecodeError, code_name};
pub use format::{FORMAT_NEWEST, Feature, aliases::*};
pub use frame::{decode_frame, encode_frame, encode_frame_of, frame_client, frame_size};
pub use frame_buffer::FrameBuffer;
pub use gather::Gather;
pub use growth::{is_fence_closed, spread_count_blocker};
pub use ids::{GroupId, NodeId, Offset, PartitionId, RaftIndex, ReplicaId, Term, partition_of};
pub use job::{
    AFTER_HEADER, AFTER_TIMEOUT_HEADER, APP_VERSION_HEADER, BadJobHeader, DEAD_SCHEMA, DELAY_HEADER, DUE_HEADER,
    EXPIRES_HEADER, FAIRNESS_KEY_HEADER, IN_ORDER_HEADER, JOB_ID_HEADER, JOB_OPTIONS, JobOption, JobOptionSpec,
    LARGE_PAYLOAD_HEADER, NEEDS_HEADER, PRIORITY_HEADER, RESTORED_ID_PREFIX, RETRY_OF_HEADER, SCHEDULE_HEADER,
    SCHEDULE_TIME_HEADER, TTL_HEADER, is_in_canary_share, is_job_header, is_kept_by_retries, job_id_stamp, job_stamp,
    job_stamp_of, key_hash, parse_retry_id, pin_of, previous_sweep_id, retried_run, retry_headers, share_of,
};
pub use join::JoinedJobs;
pub use labels::{LARGE_PAYLOAD_LABEL, SCHEMA_LABEL_PREFIX, check_label, declared_schemas, handles_schema, labels_in};
#[cfg(feature = "server")]
pub use lease::{LEASE_KEY_SIZE, LeaseKey, LeaseRejected};
pub use name::{NameError, TopicClass, check_schema, check_tenant, check_topic, results_topic_of};
pub use outcome::{OUTCOME_HEADER, Outcome, failure_payload, payload_error};
#[cfg(feature = "server")]
pub use permissions::{Need, Needs};
#[cfg(feature = "server")]
pub use policy::{
    BatchVerdict, PolicyError, QUARANTINE_TOPIC, VERDICTS_TOPIC, closest, fits, pack_module, policy_fingerprint,
    quarantined, unpack_module,
};
#[cfg(feature = "control")]
pub use quota::QuotaKind;
pub use record::{
    BatchBuilder, EncodedRecord, EventType, ProducerStamp, Record, RecordCursor, RecordParts, RecordRef,
    check_each_record, check_each_record_within, check_records, records,
};
pub use record_limit::RecordLimit;
pub use settings::{UNCONFIRMED_HEADER, changes_settings};
pub use stamp::{
    StampIndex, StampView, cause_offsets, decode_job_stamps, decode_stamps, encode_job_stamps, encode_stamps,
    may_have_causes,
};
pub use stop::{ALL_RIGS, check_stop_name};
pub use timestamps::{BatchTimestamps, NO_TIMESTAMP};
#[cfg(feature = "tls")]
pub use tls::{TlsError, TlsIdentity, TlsValidity, tls_client, tls_server};
#[cfg(feature = "server")]
pub use token::{
    AUDIENCE_DEFAULT, AUDIT_TOPIC, CONSUMER_TOPIC, Claims, Issuer, OPERATOR_TOPIC, Permission, SYSTEM_TENANT, Session,
    TOKEN_SIZE_MAX, TokenAlgorithm, TokenError, TokenKey, TokenKeyPair, TokenSigner, Verb, Verifier,
    check_provider_url, usable_keys,
};
#[cfg(feature = "server")]
pub use verdicts::VerdictSums;
pub use version::{CLIENT_VERSIONS, PEER_VERSIONS, VersionRange};
#[cfg(feature = "server")]
pub use watches::{Watch, WatchTicket, Watches};
pub use work_request_id::{RetryLayer, WorkRequestId};
