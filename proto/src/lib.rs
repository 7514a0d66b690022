//! The wire and disk formats of ArqonBus, and their limits.
//!
//! ```text
//!   batches/             records and batches: the unit of wire, Raft and disk
//!   transport/           frames, protocol versions and TLS
//!   topics/              names, partitioners and settings
//!   jobs/                job options, leases, outcomes and artifacts
//!   access/              tokens, permissions, policies and quotas
//!   releases/            rules for replays, operator versions and apps
//!   limits.rs            all limits of the protocol, the log and the broker
//!   ids.rs               typed identifiers and positions
//!   error.rs             decoding errors, and the names of wire error codes
//!   quantity.rs          durations and sizes in configuration and on command lines
//!   format.rs            the cluster format that each feature needs
//!   planted.rs           injected bugs and crash points for the fault tests (feature-gated)
//!   wire.rs              generated protobuf and gRPC
//! ```
//!
//! Nothing here does I/O. The fixtures in `proto/fixtures` freeze the byte layouts;
//! `docs/reference/format.md` and `docs/reference/protocol.md` describe them for other languages.

mod access;
mod batches;
mod error;
mod format;
mod ids;
mod jobs;
pub mod limits;
pub mod planted;
#[doc(hidden)]
pub mod platform;
#[cfg(feature = "server")]
pub mod quantity;
mod releases;
#[cfg(feature = "server")]
mod text;
mod topics;
mod transport;
pub mod wire;

#[cfg(feature = "server")]
pub use access::permissions::{Need, Needs};
#[cfg(feature = "server")]
pub use access::policy::{
    BatchVerdict, PolicyError, QUARANTINE_TOPIC, VERDICTS_TOPIC, chain_fingerprint, evaluate_chain, fits, pack_module,
    policies_of_topic, policy_fingerprint, quarantined, unpack_module,
};
#[cfg(feature = "control")]
pub use access::quota::QuotaKind;
#[cfg(feature = "server")]
pub use access::token::{
    AUDIENCE_DEFAULT, AUDIT_TOPIC, CONSUMER_TOPIC, Claims, Issuer, OPERATOR_TOPIC, Permission, SYSTEM_TENANT, Session,
    TOKEN_SIZE_MAX, TokenAlgorithm, TokenError, TokenKey, TokenKeyPair, TokenSigner, Verb, Verifier,
    check_provider_url, usable_keys,
};
#[cfg(feature = "server")]
pub use access::verdicts::VerdictSums;
pub use batches::batch::{BATCH_HEADER_SIZE, Batch, BatchKind, Compression, FORMAT_VERSION, Header, chain_start};
pub use batches::compaction::{TOMBSTONE_EXTENSION, is_tombstone};
pub use batches::encoding::{ARRAY_HEADERS, CONTENT_HEADER, DTYPE_HEADER, SHAPE_HEADER};
pub use batches::headers;
pub use batches::provenance;
pub use batches::record::{
    BatchBuilder, EncodedRecord, EventType, ProducerStamp, Record, RecordCursor, RecordParts, RecordRef,
    check_each_record, check_each_record_within, check_records, records,
};
pub use batches::record_limit::RecordLimit;
pub use batches::stamp::{
    StampIndex, StampView, cause_offsets, decode_job_stamps, decode_stamps, encode_job_stamps, encode_stamps,
    may_have_causes,
};
pub use batches::timestamps::{BatchTimestamps, NO_TIMESTAMP};
pub use error::{DecodeError, POLICY_TIME_FIELD, code_name};
pub use format::{FORMAT_MIN, FORMAT_NEWEST, Feature};
pub use ids::{GroupId, NodeId, Offset, PartitionId, RaftIndex, ReplicaId, Term, partition_of};
pub use jobs::artifact::{
    ARTIFACT_CHUNK_SCHEMA, ARTIFACT_MANIFEST_SCHEMA, ARTIFACT_SEAL_SCHEMA, ARTIFACTS_HEADER, ArtifactName,
    BadArtifactName, PAST_ARTIFACTS_HEADER, artifacts_topic_of, digest_text, named_artifacts,
};
pub use jobs::job::{
    AFTER_HEADER, AFTER_TIMEOUT_HEADER, APP_VERSION_HEADER, BadJobHeader, DEAD_REASON_HEADER, DEAD_SCHEMA,
    DELAY_HEADER, DUE_HEADER, EXPIRES_HEADER, FAIRNESS_KEY_HEADER, IN_ORDER_HEADER, JOB_ID_HEADER, JOB_OPTIONS,
    JobOption, JobOptionSpec, LARGE_PAYLOAD_HEADER, MEMBERS_HEADER, NEEDS_HEADER, PRIORITY_HEADER, RERUN_STEPS_HEADER,
    RESTORED_ENDED_MS, RESTORED_EXPIRED_MS, RESTORED_ID_PREFIX, RETRY_OF_HEADER, SCHEDULE_HEADER, SCHEDULE_TIME_HEADER,
    TTL_HEADER, is_derived_id, is_in_canary_share, is_job_header, is_kept_by_retries, is_sweep_id, job_id_stamp,
    job_stamp, job_stamp_of, key_hash, parse_retry_id, pin_of, previous_sweep_id, retried_run, retry_headers, share_of,
    submitter_of,
};
pub use jobs::join::JoinedJobs;
pub use jobs::labels::{
    LARGE_PAYLOAD_LABEL, SCHEMA_LABEL_PREFIX, check_label, declared_schemas, handles_schema, labels_in,
};
#[cfg(feature = "server")]
pub use jobs::lease::{LEASE_KEY_SIZE, LeaseKey, LeaseRejected, LeasedJob};
pub use jobs::operator;
pub use jobs::outcome::{OUTCOME_HEADER, Outcome, failure_payload, is_error_data, payload_error};
pub use jobs::stop::{ALL_RIGS, check_stop_name};
#[cfg(feature = "server")]
pub use jobs::watches::{Watch, WatchTicket, Watches};
pub use jobs::work_request_id::{RetryLayer, WorkRequestId};
#[cfg(feature = "control")]
pub use releases::lifecycle;
#[cfg(feature = "server")]
pub use text::decode_text;
pub use topics::growth::{is_fence_closed, spread_count_blocker};
#[cfg(feature = "control")]
pub use topics::kafka;
pub use topics::name::{NameError, TopicClass, check_schema, check_tenant, check_topic, results_topic_of};
pub use topics::settings::{UNCONFIRMED_HEADER, changes_settings};
pub use transport::frame::{decode_frame, encode_frame, encode_frame_of, frame_client, frame_size};
pub use transport::frame_buffer::FrameBuffer;
pub use transport::gather::Gather;
pub use transport::plain_text::{PLAIN_TEXT_SCHEME, check_plain_text, is_loopback_host};
#[cfg(feature = "tls")]
pub use transport::tls::{TlsError, TlsIdentity, TlsValidity, tls_client, tls_server};
pub use transport::version::{CLIENT_VERSIONS, PEER_VERSIONS, VersionRange};
