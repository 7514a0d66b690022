//! Every bound of the client, in one place. Sizes in bytes.

use std::time::Duration;

/// Unwritten frames queued on one connection. Above this, senders wait (backpressure).
pub const OUTGOING_SIZE_MAX: usize = 32 << 20;
/// Pending requests per connection.
pub const REQUEST_COUNT_MAX: usize = arqon_proto::limits::CONNECTION_REQUEST_COUNT_MAX / 2;
/// Pending request bytes per client on a shared connection. Servers allow twice as much.
pub const SHARED_SIZE_MAX: usize = 16 << 20;
/// One write to a socket gathers frames up to this size.
pub const WRITE_SIZE_MAX: usize = 1 << 20;
/// Topics in the leader cache. The cache is cleared when it exceeds this.
pub const TOPIC_COUNT_MAX: usize = 1_024;
/// Server addresses whose connections or failures are remembered.
pub const ADDRESS_COUNT_MAX: usize = 1_024;
/// A producer's unacknowledged batches per partition. The Spine remembers the offsets of this many, so a retried batch
/// always learns its offset.
pub const IN_FLIGHT_COUNT_MAX: usize = arqon_proto::limits::PRODUCER_BATCH_COUNT;
/// Unacknowledged pre-encoded batches per partition.
pub const LANE_WINDOW: usize = 128;
/// Batches queued behind a lane's window.
pub const LANE_QUEUE: usize = 128;
/// A producer sends a batch at this size if the window allows. Otherwise the batch grows to the producer's own limit.
pub const BATCH_SIZE: usize = 256 << 10;
/// Buffers of resolved batches that a producer keeps for the next ones, and their size.
pub const POOLED_BUFFER_COUNT_MAX: usize = 8;
/// See [`POOLED_BUFFER_COUNT_MAX`].
pub const POOLED_BUFFER_SIZE_MAX: usize = 2 << 20;
/// In-flight depth per partition up to which batches skip the linger: one is being fsynced while the next is sent.
pub const EAGER_DEPTH: usize = 2;
/// After a batch of this many events or results, the next one is sent early only if none is in flight. Their sender is busy,
/// and gains more from larger batches than from a shorter wait.
pub const BULK_COUNT: usize = 8;
/// In-flight batches per producer above which all further batches linger.
pub const EAGER_COUNT_MAX: usize = 5;
/// In-flight batches per producer from which a batch that is not full may wait beyond its linger.
pub const HOLD_COUNT_MIN: usize = 32;
/// Limit on that wait.
pub const HOLD_TIME_MAX: Duration = Duration::from_secs(1);
/// Connect timeout when asking one of several servers for fresher leader metadata.
pub const FALLBACK_CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// After this long without a response from a server, another one is asked as well.
pub const SLOW_SERVER_TIME: Duration = Duration::from_millis(250);
/// Interval for checking batch timeouts.
pub const TICK_MAX: Duration = Duration::from_millis(250);
/// Longest linger of a producer.
pub const LINGER_MAX: Duration = Duration::from_millis(5);
/// A worker's pending lease requests per partition.
pub const LEASE_REQUEST_COUNT_MAX: usize = 4;
/// Jobs that one worker may hold.
pub const PARALLELISM_MAX: usize = 10_000;
/// Redirections (`NOT_LEADER` naming a leader) that are followed without a pause.
pub const REDIRECT_COUNT_MAX: u32 = 3;
/// Interval at which consumers and producers poll for added partitions when they are not notified.
pub const METADATA_REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// Interval for re-reading a token file and for updating connections that use an older token.
pub const TOKEN_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum backoff before calling a token callback again after it returned no new token.
pub const TOKEN_BACKOFF_MAX: Duration = Duration::from_secs(30);
/// Ids of events that a producer remembers.
pub const RECENT_ID_COUNT: usize = 16_384;
/// How long an event is remembered after its unknown outcome is resolved.
pub const UNKNOWN_OUTCOME_RETENTION: Duration = Duration::from_secs(60);
/// With up to this many awaited jobs in a partition, only their results are fetched. With more, all results are read.
pub const FILTERED_JOB_COUNT_MAX: usize = 500;
/// Assumed bound on clock skew between leaders. The search for a result starts this long before the job was written.
pub const CLOCK_SKEW_MAX: Duration = Duration::from_millis(arqon_proto::limits::CLOCK_SKEW_MS_MAX);
/// How far back a partition is scanned to find a stream's last chunk.
pub const STREAM_SEARCH_SIZE_MAX: usize = 256 << 20;
/// Streams without an end that a reader remembers.
pub const STREAM_COUNT_MAX: usize = 100_000;
/// Unacknowledged bytes per artifact writer.
#[cfg(feature = "artifacts")]
pub const ARTIFACT_BUFFER_SIZE: usize = 8 << 20;
/// The largest payload of a queue with `large_payloads`, in bytes. Such a payload is held in memory whole.
pub const LARGE_PAYLOAD_SIZE_MAX: u64 = 1 << 30;
/// How long a node may take to commit an operator stop and collect its confirmations.
pub(crate) const STOP_WAIT_MS: u32 = 15_000;
