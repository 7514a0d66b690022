/** All limits of this library. Sizes are in bytes. */

/** The broker's limits for one event (proto/src/limits.rs). */
export const PAYLOAD_SIZE_MAX = 1 << 20;
export const LARGE_RECORD_PAYLOAD_SIZE_MAX = 3 << 20;
export const KAFKA_MESSAGE_SIZE_DEFAULT = 1_048_588;
export const KEY_SIZE_MAX = 4 << 10;
export const SCHEMA_SIZE_MAX = 256;
export const HEADER_COUNT_MAX = 64;
export const HEADER_NAME_SIZE_MAX = 256;
export const HEADER_VALUE_SIZE_MAX = 32 << 10;
/** Records of one batch after decompression. */
export const BATCH_RECORDS_SIZE_MAX = 8 << 20;

/** A batch is sent at this size, or with one event that is larger. */
export const BATCH_SIZE = 256 << 10;
export const BATCH_EVENT_COUNT_MAX = 10_000;
/** Unacknowledged batches per partition. The broker remembers the offsets of this many, for retries. */
export const IN_FLIGHT_COUNT_MAX = 5;
/** Unacknowledged events of all topics. */
export const UNWRITTEN_SIZE_MAX = 32 << 20;
/** No further batch is sent while the socket's send buffer holds this much. */
export const BUFFERED_SIZE_MAX = 1 << 20;
export const BUFFERED_POLL_MS = 20;

/** Unacknowledged bytes of one stream or upload, above which its writer waits. */
export const WRITER_BUFFER_SIZE = 4 << 20;
/** Below the payload limit, so that responses keep arriving on a slow link. */
export const ARTIFACT_CHUNK_SIZE = 256 << 10;
/** Streams without an end that a reader remembers. */
export const STREAM_COUNT_MAX = 100_000;

/** Flow-control credit: the response bytes that a Shield may send ahead. */
export const CREDIT_SIZE = 8 << 20;
/** The credit that unread subscriptions may hold. The rest is enough for any batch. */
export const CREDIT_HELD_SIZE_MAX = 4 << 20;
/** Fetch size per partition. */
export const FETCH_SIZE = 256 << 10;
export const FETCH_WAIT_MS = 20_000;

/** How long `close` waits for pending events. */
export const CLOSE_MS_MAX = 10_000;
export const HANDSHAKE_MS_MAX = 10_000;
/** A connection without pending requests is pinged after this much silence. */
export const IDLE_PING_MS = 15_000;
/** A connection is closed if nothing arrives for this long after a ping, even if its Shield responds to probes. */
export const SILENCE_MS_MAX = 30_000;
/** A job's event stream is reopened after this much silence. The console sends comments on an idle one. */
export const EVENTS_SILENCE_MS_MAX = 45_000;
/** Browser timers overflow after 24 days. */
export const TIMER_MS_MAX = 24 * 3_600_000;

/** Assumed bound on clock skew between leaders. */
export const CLOCK_SKEW_MS_MAX = 15_000;
/** With up to this many awaited jobs in a partition, only their results are fetched. */
export const FILTERED_JOB_COUNT_MAX = 500;
