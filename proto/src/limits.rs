//! All limits of the wire protocol, the log and the broker. Sizes are in bytes.

/// Nodes of a cluster, including those that were added later. Each is a voter in the metadata group.
pub const NODE_COUNT_MAX: usize = 32;
/// Nodes of a new cluster, and `[[peers]]` in the configuration of a node.
pub const PEER_COUNT_MAX: usize = 31;
/// A zone name, as for a Kubernetes label.
pub const ZONE_SIZE_MAX: usize = 63;
/// Partitions of a cluster, including those of results, dead letters, artifacts and internal topics.
pub const PARTITION_TOTAL_MAX: usize = 20_000;
/// Replica moves of one rebalance.
pub const REBALANCE_MOVE_COUNT_MAX: usize = 10_000;
/// The lowest rate of a rebalance, in bytes per second and node.
pub const REBALANCE_RATE_MIN: u64 = 64 << 10;
/// Restores of single topics that run at a time, or whose outcome is kept.
pub const TOPIC_RESTORE_COUNT_MAX: usize = 16;

/// Payload of one event.
pub const PAYLOAD_SIZE_MAX: usize = 1 << 20;
/// One record with key, schema, headers and payload.
pub const RECORD_SIZE_MAX: usize = PAYLOAD_SIZE_MAX + (128 << 10);
/// Payload of one event, on a topic that has raised its maximum message size.
pub const LARGE_RECORD_PAYLOAD_SIZE_MAX: usize = 3 << 20;
/// One record of such a topic.
pub const LARGE_RECORD_SIZE_MAX: usize = LARGE_RECORD_PAYLOAD_SIZE_MAX + (128 << 10);
/// Kafka's default of `max.message.bytes`. A topic with a higher value takes payloads above 1 MiB.
pub const KAFKA_MESSAGE_SIZE_DEFAULT: u32 = 1_048_588;
/// Partitioning key of one event.
pub const KEY_SIZE_MAX: usize = 4 << 10;
/// Schema name, for example `arqonbus.nvm.job.v1`.
pub const SCHEMA_SIZE_MAX: usize = 256;
/// Headers of one event.
pub const HEADER_COUNT_MAX: usize = 64;
/// Name of one header.
pub const HEADER_NAME_SIZE_MAX: usize = 256;
/// Value of one header.
pub const HEADER_VALUE_SIZE_MAX: usize = 32 << 10;
/// Records of one batch.
pub const BATCH_RECORD_COUNT_MAX: usize = 65_536;
/// One batch as stored: header, stamps and (compressed) records.
pub const BATCH_SIZE_MAX: usize = 4 << 20;
/// The records of one batch after decompression.
pub const BATCH_RECORDS_SIZE_MAX: usize = 8 << 20;
/// Records section after decompression, as a multiple of its stored size.
pub const COMPRESSION_RATIO_MAX: usize = 100;
/// One frame on TCP or one WebSocket message.
pub const FRAME_SIZE_MAX: usize = 16 << 20;
/// The protobuf header of one frame.
pub const FRAME_HEADER_SIZE_MAX: usize = 4 << 20;
/// One Raft snapshot, whether sent whole or in chunks.
pub const SNAPSHOT_SIZE_MAX: usize = 1 << 30;
/// One snapshot chunk in a peer frame.
pub const SNAPSHOT_PART_SIZE: usize = FRAME_SIZE_MAX - FRAME_HEADER_SIZE_MAX;
/// One fetch response, regardless of the requested size (at least one batch is returned).
pub const FETCH_SIZE_MAX: usize = 8 << 20;
/// Longest long-poll, in milliseconds.
pub const POLL_WAIT_MS_MAX: u32 = 30_000;
/// Longest wait of a `Complete` request for the next job.
pub const COMPLETE_WAIT_MS_MAX: u32 = 100;
/// Watches that one `WatchWork` request may add.
pub const WATCH_COUNT_MAX: usize = 256;
/// The request of one watch, in bytes. A worker with a larger one polls instead.
pub const WATCH_SIZE_MAX: usize = 4 << 10;
/// Jobs granted by one work request.
pub const WORK_JOB_COUNT_MAX: u32 = 1_000;
/// Leases outstanding per queue group and partition.
pub const OUTSTANDING_COUNT_MAX: usize = 100_000;
/// Queue groups on one partition.
pub const QUEUE_GROUP_COUNT_MAX: usize = 64;
/// Worker versions with a stage, SLO or load test, per tenant.
pub const OPERATOR_VERSION_COUNT_MAX: usize = 1_000;
/// Sample payloads of one load test.
pub const SAMPLE_COUNT_MAX: usize = 10_000;
/// Sample payloads of one load test, together.
pub const SAMPLES_SIZE_MAX: usize = 768 << 10;
/// Running load tests with sample payloads, per tenant.
pub const SAMPLE_REPLAY_COUNT_MAX: usize = 4;
/// Jobs of one load test.
pub const LOAD_TEST_JOB_COUNT_MAX: u64 = 1_000_000;
/// The plan of one pipeline replay.
pub const REPLAY_PLAN_SIZE_MAX: usize = 256 << 10;
/// The plans of a tenant's pipeline replays together, since one response lists them all.
pub const REPLAY_PLAN_SIZE_TOTAL: usize = 2 << 20;
/// Pairs of a queue and a version that one pipeline replay runs.
pub const REPLAY_CHILD_COUNT_MAX: usize = 400;
/// Jobs that a partition keeps in memory for one queue of a pipeline replay. Further jobs wait in the client.
pub const FED_COUNT_MAX: usize = 4_096;
/// Jobs that a partition keeps in memory for one queue of a pipeline replay, in bytes.
pub const FED_SIZE_MAX: usize = 8 << 20;
/// Jobs that a node keeps in memory for pipeline replays. One tenant may use half of it.
pub const FED_SIZE_TOTAL: usize = 256 << 20;
/// Shortest lease of a job, in milliseconds.
pub const LEASE_MS_MIN: u32 = 1_000;
/// Longest lease of a job, in milliseconds.
pub const LEASE_MS_MAX: u32 = 3_600_000;
/// Default lease duration of a work request, in milliseconds.
pub const LEASE_MS_DEFAULT: u32 = 30_000;
/// Default number of attempts before a job is dead-lettered.
pub const ATTEMPT_COUNT_DEFAULT: u32 = 5;
/// Longest delay of a nack, in milliseconds.
pub const NACK_DELAY_MS_MAX: u32 = 86_400_000;
/// How far in the future a job may be due or expire, in milliseconds.
pub const JOB_DELAY_MS_MAX: u64 = 366 * 24 * 3_600_000;
/// Priorities range from minus this value to this value; the default is 0.
pub const PRIORITY_MAX: i32 = 9;
/// A producer-assigned job id.
pub const JOB_ID_SIZE_MAX: usize = 1 << 10;
/// Job ids from callers that a partition remembers, unless its queue sets more. Further new ids are refused.
pub const JOB_ID_COUNT_MAX: usize = 10_000_000;
/// The highest value of `arqon queue set --job-ids`.
pub const JOB_IDS_SETTING_MAX: usize = 20_000_000;
/// Other job ids that a partition remembers, such as those of circuits and restores. The oldest is evicted first.
pub const RECENT_JOB_ID_COUNT: usize = 200_000;
/// The highest value to which `--job-ids` raises `RECENT_JOB_ID_COUNT`.
pub const RECENT_JOB_ID_COUNT_MAX: usize = 2_000_000;
/// Additional job ids that a partition remembers because the jobs that derived them are still open.
pub const HELD_JOB_ID_COUNT_MAX: usize = 3_000_000;
/// How long a partition keeps a job id for deduplication, in milliseconds, measured by the timestamps of its batches.
pub const JOB_ID_EXPIRY_MS: u64 = 24 * 3_600_000;
/// Scheduled jobs per partition that are not yet due.
pub const SCHEDULED_COUNT_MAX: usize = 2_000_000;
/// Jobs that a queue group holds back because earlier jobs with the same key are unfinished.
pub const HELD_COUNT_MAX: usize = 1_000_000;
/// Jobs that were cancelled or have expired, and whose results are still to be written.
pub const WITHDRAWN_COUNT_MAX: usize = 10_000;
/// A label of a job or worker.
pub const LABEL_SIZE_MAX: usize = 64;
/// Labels that one job needs.
pub const NEEDS_COUNT_MAX: usize = 8;
/// Labels of one worker.
pub const WORKER_LABEL_COUNT_MAX: usize = 64;
/// Schemas that a worker declares for one queue, and JSON Schemas of one topic.
pub const SCHEMA_COUNT_MAX: usize = 64;
/// Total size of a topic's JSON Schemas, without white space.
pub const TOPIC_SCHEMAS_SIZE_MAX: usize = 64 << 10;
/// Total size of the JSON Schemas of all of a tenant's topics.
pub const TENANT_SCHEMAS_SIZE_MAX: usize = 1 << 20;
/// Names that a tenant has ever given to JSON Schemas.
pub const TENANT_SCHEMA_COUNT_MAX: usize = 10_000;
/// Released apps of a tenant.
pub const APP_COUNT_MAX: usize = 100;
/// Queues of one version of an app.
pub const APP_QUEUE_COUNT_MAX: usize = 200;
/// Recorded versions of an app. The oldest retired one is forgotten.
pub const APP_VERSION_COUNT_MAX: usize = 12;
/// Draining versions of an app. Another promotion retires the oldest.
pub const DRAINING_COUNT_MAX: usize = 4;
/// App versions to which the retained jobs of a partition are pinned. The least recently used one loses its pins.
pub const PIN_COUNT_MAX: usize = 256;
/// Different sets of needs among the retained jobs of a partition.
pub const ROUTE_COUNT_MAX: usize = 1_024;
/// Combinations of needs, priority and fairness key among the open jobs of a partition. Further keys share a turn.
pub const LANE_COUNT_MAX: usize = 16_384;
/// Retries among the retained jobs of a partition.
pub const RETRY_COUNT_MAX: usize = 2_000_000;
/// Assumed bound on clock skew between leaders. The search for a result starts this long before the job was written.
pub const CLOCK_SKEW_MS_MAX: u64 = 15_000;
/// Jobs that a queue group skips because their keys are at a limit. Later jobs wait behind them.
pub const THROTTLED_COUNT_MAX: usize = 1_000_000;
/// Longest period of a rate limit, in milliseconds.
pub const RATE_PERIOD_MS_MAX: u32 = 86_400_000;
/// Jobs that one join waits for.
pub const JOINED_COUNT_MAX: usize = 200_000;
/// Waiting joins per partition.
pub const JOIN_COUNT_MAX: usize = 100_000;
/// Schedules of one tenant.
pub const SCHEDULE_COUNT_MAX: usize = 1_000;
/// One schedule with its payload and headers.
pub const SCHEDULE_SIZE_MAX: usize = 64 << 10;
/// Schedules of all tenants combined, since every node keeps them in memory.
pub const SCHEDULE_SIZE_TOTAL: usize = 32 << 20;
/// Missed runs that a schedule makes up.
pub const CATCH_UP_COUNT_MAX: usize = 1_000;
/// The log of one attempt of a job. Of longer output, the middle is left out.
pub const JOB_LOG_SIZE_MAX: usize = 1 << 20;
/// Log output in one request.
pub const JOB_LOG_PART_SIZE_MAX: usize = 64 << 10;
/// The items of a job in one request, in bytes.
pub const ITEM_PART_SIZE_MAX: usize = 256 << 10;
/// The message of a progress report. A longer one is shortened.
pub const PROGRESS_MESSAGE_SIZE_MAX: usize = 1 << 10;
/// The calls of recorded steps that one job may store, over all its attempts.
pub const STEP_COUNT_MAX: usize = 100_000;
/// The arguments and results of a job's recorded steps together. A value above 1 MiB is stored as an artifact, and does
/// not count.
pub const STEP_SIZE_TOTAL: usize = 256 << 20;
/// The name of a step.
pub const STEP_NAME_SIZE_MAX: usize = 128;
/// The steps in one request.
pub const STEP_REQUEST_SIZE_MAX: usize = 2 * RECORD_SIZE_MAX;
/// The jobs whose steps one request reads.
pub const STEP_JOB_COUNT_MAX: u32 = 1_024;
/// Jobs in one page of a listing.
pub const JOB_LIST_COUNT_MAX: u32 = 1_000;
/// Pipelines, or jobs of one pipeline, in one response.
pub const PIPELINE_COUNT_MAX: usize = 250;
/// Dead letters in one request.
pub const DEAD_LETTER_COUNT_MAX: usize = 1_000;
/// Artifacts referenced by one job or result.
pub const ARTIFACT_COUNT_MAX: usize = 100;
/// How long after upload a job or result may reference an artifact, in milliseconds.
pub const ARTIFACT_REFERENCE_MS_MAX: u64 = 24 * 3_600_000;
/// Retention of an unreferenced artifact, in milliseconds. The margin covers clock skew and in-flight jobs.
pub const ARTIFACT_RETENTION_MS_MIN: u64 = ARTIFACT_REFERENCE_MS_MAX + 3_600_000;
/// Members of one consumer group.
pub const CONSUMER_COUNT_MAX: usize = 1_000;
/// Consumer groups coordinated by one partition of the consumer group topic.
pub const CONSUMER_GROUP_COUNT_MAX: usize = 10_000;
/// Committed offsets of all consumer groups coordinated by one partition of the consumer group topic.
pub const CONSUMER_POSITION_COUNT_MAX: usize = 200_000;
/// Client metadata of a consumer group member or an offset commit.
pub const CONSUMER_METADATA_SIZE_MAX: usize = 4 << 10;
/// Shortest session timeout of a consumer group member, in milliseconds.
pub const CONSUMER_SESSION_MS_MIN: u32 = 1_000;
/// Longest session timeout of a consumer group member, in milliseconds.
pub const CONSUMER_SESSION_MS_MAX: u32 = 1_800_000;
/// An empty consumer group expires after this time, in milliseconds.
pub const CONSUMER_GROUP_EXPIRY_MS: u64 = 7 * 24 * 3_600_000;
/// One produce request to the Kafka listener. Its other requests are limited like a frame.
pub const KAFKA_REQUEST_SIZE_MAX: usize = 100 << 20;
/// The decompressed records that one Kafka produce request may write before it waits for a rate quota again.
pub const KAFKA_PRODUCE_SIZE_MAX: usize = 128 << 20;
/// The key of a Kafka record that is not a job or a result.
pub const KAFKA_KEY_SIZE_MAX: usize = 65_535;
/// Names and values of the Kafka settings of one topic.
pub const KAFKA_SETTINGS_SIZE_MAX: usize = 8 << 10;
/// Missing topics of a tenant that Kafka clients have asked for, and that are therefore not created on first use.
pub const RESERVED_TOPIC_COUNT_MAX: usize = 4_096;
/// The name of a Kafka consumer group, or of a static member.
pub const KAFKA_NAME_SIZE_MAX: usize = 1 << 10;
/// A Kafka consumer group with the subscriptions and assignments of all members, or one offset commit.
pub const KAFKA_GROUP_SIZE_MAX: usize = 2 << 20;
/// Kafka consumer groups coordinated by one partition of the consumer group topic, together.
pub const KAFKA_GROUP_SIZE_TOTAL: usize = 32 << 20;
/// Members of the share groups that one node coordinates, per tenant.
pub const KAFKA_SHARE_MEMBER_COUNT_MAX: usize = 10_000;
/// Policies of one tenant.
pub const POLICY_COUNT_MAX: usize = 100;
/// Tenants that have a quota.
pub const QUOTA_COUNT_MAX: usize = 10_000;
/// Topic patterns bound to the policies of one tenant.
pub const POLICY_BINDING_COUNT_MAX: usize = 1_000;
/// The compressed module of one policy. It must fit in a control plane request.
pub const POLICY_SIZE_MAX: usize = 1_000_000;
/// A stored policy module after decompression. The policy engine compiles only modules of up to 4 MiB.
pub const POLICY_MODULE_SIZE_MAX: usize = 8 << 20;
/// Policy modules of all tenants combined, since every node keeps them in memory.
pub const POLICY_SIZE_TOTAL: usize = 32 << 20;
/// Default retention of a topic, in milliseconds.
pub const RETENTION_MS_DEFAULT: u64 = 7 * 24 * 3_600_000;
/// Partitions of one topic.
pub const PARTITION_COUNT_MAX: u32 = 1_000;
/// Topic, group, tenant and worker names.
pub const NAME_SIZE_MAX: usize = 200;
/// Default of the longest time between two compaction passes of a partition that has work, in milliseconds.
pub const COMPACTION_DELAY_MS_DEFAULT: u64 = 24 * 3_600_000;
/// Shortest compaction delay, in milliseconds.
pub const COMPACTION_DELAY_MS_MIN: u64 = 1_000;
/// Default of how long a tombstone stays after its first compaction pass, in milliseconds.
pub const TOMBSTONE_MS_DEFAULT: u64 = 24 * 3_600_000;
/// Memory for the keys of a compaction pass, in bytes. With more keys, it reads the log several times.
pub const COMPACTION_KEYS_SIZE_MAX: usize = 128 << 20;
/// Producer deduplication scopes per partition. The least recently used is evicted.
pub const PRODUCER_COUNT_MAX: usize = 100_000;
/// An idle deduplication scope expires after this time, in milliseconds, measured by the timestamps of batches.
pub const PRODUCER_EXPIRY_MS: u64 = 7 * 24 * 3_600_000;
/// Batches per producer whose offsets are remembered for duplicates.
pub const PRODUCER_BATCH_COUNT: usize = 5;
/// Uncommitted bytes per partition. Beyond this, proposals are rejected (backpressure).
pub const UNCOMMITTED_SIZE_MAX: usize = 64 << 20;
/// Entries of one append sent to a follower, in bytes.
pub const APPEND_SIZE_MAX: usize = 1 << 20;
/// Recent entries kept in memory per group, in bytes.
pub const RECENT_SIZE_MAX: usize = 32 << 20;
/// Recent entries kept in memory by all groups of a node together, in bytes.
pub const RECENT_TOTAL_MAX: usize = 64 << 20;
/// Requests that one client connection may have outstanding.
pub const CONNECTION_REQUEST_COUNT_MAX: usize = 8_192;
/// Pending fetch and work requests across all connections to a node.
pub const REQUESTS_TOTAL_MAX: usize = 16_384;
/// Client connections per node.
pub const CONNECTION_COUNT_MAX: usize = 10_000;
/// Shield connections per node, in addition to client connections.
pub const SHIELD_CONNECTION_COUNT_MAX: usize = 1_000;
/// Clients that share one connection of a Shield.
pub const SHIELD_CLIENT_COUNT_MAX: usize = 100_000;
/// Bytes of pending requests across all connections of a node.
pub const RECEIVED_TOTAL_MAX: usize = 64 << 20;
/// Bytes of unsent responses across all connections of a node.
pub const SENDING_TOTAL_MAX: usize = 64 << 20;
/// Large frames that are partly received, of all connections of a node.
pub const PARTIAL_FRAMES_TOTAL_MAX: usize = 32 << 20;
/// Maximum reconnect backoff between nodes, in milliseconds.
pub const REDIAL_MS_MAX: u64 = 500;
/// Minimum disk reserve of a node. Data that is admitted but not yet written must fit in it.
pub const RESERVE_SIZE_MIN: u64 = 64 << 20;
/// Time to complete a handshake, in milliseconds.
pub const HANDSHAKE_MS_MAX: u64 = 5_000;

/// Largest disk reserve. New data is rejected when less than the reserve is free; followers reject it below a quarter.
pub const DISK_RESERVE_SIZE_MAX: u64 = 512 << 20;
/// Disk reserve of a small disk, in percent of its size. New data is rejected when less than the reserve is free.
pub const DISK_RESERVE_PERCENT_MAX: u64 = 5;

/// Nodes that a node records as having connected to it.
pub const DIALLER_COUNT_MAX: usize = 1_024;

/// Total size of the purged segment files that a data directory keeps for reuse.
pub const SEGMENT_POOL_SIZE_MAX: u64 = 512 << 20;

/// Damaged ranges tracked per log.
pub const DAMAGE_COUNT_MAX: usize = 256;

/// Entries replaced in one repair, in bytes.
pub const REPAIR_SIZE_MAX: usize = 256 << 20;

/// Scrubber read rate, in bytes per second.
pub const SCRUB_RATE_MAX: u64 = 4 << 20;

/// Workers send a heartbeat this often, in milliseconds.
pub const OPERATOR_HEARTBEAT_MS: u64 = 5_000;
/// Time without a heartbeat after which a worker expires and loses its leases, in milliseconds.
pub const OPERATOR_EXPIRY_MS: u64 = 15_000;
/// Live worker instances of one tenant. Each task of a worker process is one.
pub const OPERATOR_INSTANCE_COUNT_MAX: usize = 10_000;
/// Worker types of one tenant that are stopped at the same time.
pub const STOPPED_TYPE_COUNT_MAX: usize = 256;
/// Longest accepted access token, in bytes.
pub const TOKEN_SIZE_MAX: usize = 16 << 10;
/// Allowed clock skew: how far in the future a token may have been issued, in seconds.
pub const TOKEN_LEEWAY_SECONDS: u64 = 60;
/// Identity providers.
pub const ISSUER_COUNT_MAX: usize = 100;
/// Keys of one identity provider.
pub const ISSUER_KEY_COUNT_MAX: usize = 32;
/// One response from an identity provider, in bytes.
pub const ISSUER_RESPONSE_SIZE_MAX: usize = 256 << 10;
/// How long an identity provider's keys stay valid after being fetched, in milliseconds.
pub const ISSUER_KEYS_MS_MAX: u64 = 24 * 3_600_000;
/// Entries in the token revocation list, which must fit in one frame.
pub const REVOCATION_COUNT_MAX: usize = 5_000;
/// Revocation entries per tenant.
pub const REVOCATION_COUNT_OF_TENANT: usize = 1_000;
/// The token id or subject in a revocation entry, in bytes.
pub const REVOCATION_NAME_SIZE_MAX: usize = 256;
/// How long a revocation without an expiry is kept at least, in seconds. Later, a full list may reuse its slot.
pub const REVOCATION_SECONDS_MAX: u64 = 366 * 24 * 3_600;

/// Edges of one circuit.
pub const EDGE_COUNT_MAX: usize = 100;
/// Edges of all circuits of a cluster.
pub const EDGE_TOTAL_MAX: usize = 10_000;
/// Removed edges that the cluster, and each target partition, remembers for `topic undelete`.
pub const REMOVED_EDGE_COUNT_MAX: usize = 1_000;
/// Revisions of a circuit that are kept for rollback.
pub const REVISION_COUNT_MAX: usize = 20;
/// An edge stops after an expression fails on this many consecutive events.
pub const EDGE_FAILURE_COUNT_MAX: u32 = 100;
/// After this many hops (derivations and results), an edge considers an event to be in a cycle.
pub const HOP_COUNT_MAX: u32 = 32;
/// Stored replays per tenant, including finished ones.
pub const REPLAY_COUNT_MAX: usize = 1_000;
/// Running replays of one queue.
pub const RUNNING_REPLAY_COUNT_MAX: usize = 8;
/// The worker version that a replay names.
pub const VERSION_SIZE_MAX: usize = 200;
/// Stored promotions per tenant.
pub const PROMOTION_COUNT_MAX: usize = 200;
/// Stored canaries per app. A tenant's workers without an app share one such limit.
pub const CANARY_COUNT_MAX: usize = 200;
/// Stored release decisions of one app or worker. The oldest is forgotten, unless it is a refusal.
pub const VERDICT_COUNT_MAX: usize = 32;
/// The reason for a release decision, and separately the names of its accepted findings. Longer text is truncated.
pub const VERDICT_TEXT_SIZE_MAX: usize = 2 << 10;
/// The release decisions of a tenant together. Beyond this, the oldest are forgotten; a refusal loses only its reason.
pub const VERDICT_SIZE_TOTAL: usize = 1 << 20;
/// The stored promotion of a canary.
pub const PROMOTION_SIZE_MAX: usize = 16 << 10;
/// A request that changes an app, most of which is stored.
pub const APP_REQUEST_SIZE_MAX: usize = 128 << 10;
/// All strings in the registration of one worker.
pub const REGISTRATION_SIZE_MAX: usize = 16 << 10;
/// The cron expression of a schedule.
pub const CRON_SIZE_MAX: usize = 512;
/// Leases that one ack, nack or renewal may name.
pub const SETTLE_COUNT_MAX: usize = 10_000;
/// Queue groups and replays that may write to one results partition, counted once for each jobs partition.
pub const RESULT_SCOPE_COUNT_MAX: usize = 4_096;
/// Kafka settings of one topic.
pub const KAFKA_SETTING_COUNT_MAX: usize = 100;
/// Assignment strategies that one member of a Kafka consumer group may offer.
pub const KAFKA_PROTOCOL_COUNT_MAX: usize = 32;
/// Topics that one member of a share group subscribes to.
pub const KAFKA_SHARE_TOPIC_COUNT_MAX: usize = 100;

const _: () = assert!(LARGE_RECORD_SIZE_MAX + 4096 <= BATCH_SIZE_MAX);
const _: () = assert!(FETCH_SIZE_MAX + BATCH_SIZE_MAX + FRAME_HEADER_SIZE_MAX <= FRAME_SIZE_MAX);
