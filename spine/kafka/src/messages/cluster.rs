//! Connecting, and finding brokers and leaders.

use bytes::Bytes;

use super::{ByName, NOT_REPORTED, Uuid};
use crate::{Code, Refusal};

messages! {
    decode ApiVersionsRequest { software: String [3..], software_version: String [3..] }
    encode ApiVersionsResponse { code: Code, apis: Vec<ApiVersion>, throttle_ms: i32 [1..] }
    encode ApiVersion { key: i16, min: i16, max: i16 }

    decode SaslHandshakeRequest { mechanism: String }
    encode SaslHandshakeResponse { code: Code, mechanisms: Vec<String> }

    decode SaslAuthenticateRequest { message: Bytes }
    encode SaslAuthenticateResponse { error: Refusal, challenge: Bytes, lifetime_ms: i64 [1..] }

    decode MetadataRequest {
        topics: Option<Vec<WantedTopic>>,
        allow_creation: bool [4..] = true,
        with_cluster_operations: bool [8..=10],
        with_topic_operations: bool [8..],
    }
    decode WantedTopic { id: Uuid [10..], name: Option<String> }
    encode MetadataResponse {
        throttle_ms: i32 [3..],
        brokers: Vec<Broker>,
        cluster_id: String [2..],
        controller: i32 [1..],
        topics: Vec<TopicMetadata>,
        operations: i32 [8..=10] = NOT_REPORTED,
    }
    encode Broker { id: i32 = -1, host: String, port: i32 = -1, rack: Option<String> [1..] }
    encode TopicMetadata {
        code: Code,
        name: String,
        id: Uuid [10..],
        is_internal: bool [1..],
        partitions: Vec<PartitionMetadata>,
        operations: i32 [8..] = NOT_REPORTED,
    }
    encode PartitionMetadata {
        code: Code,
        index: u32,
        leader: i32,
        leader_epoch: i32 [7..],
        replicas: Vec<i32>,
        in_sync: Vec<i32>,
        offline: Vec<i32> [5..],
    }

    decode DescribeClusterRequest { with_operations: bool, endpoint_type: i8 [1..] }
    encode DescribeClusterResponse {
        throttle_ms: i32,
        error: Refusal,
        endpoint_type: i8 [1..] = 1,
        cluster_id: String,
        controller: i32,
        brokers: Vec<ClusterBroker>,
        operations: i32 = NOT_REPORTED,
    }
    encode ClusterBroker { id: i32, host: String, port: i32, rack: Option<String> }

    decode FindCoordinatorRequest { key: String [0..=3], key_type: i8 [1..], keys: Vec<String> [4..] }
    encode FindCoordinatorResponse {
        throttle_ms: i32 [1..],
        code: Code [0..=3],
        message: Option<String> [1..=3],
        id: i32 [0..=3],
        host: String [0..=3],
        port: i32 [0..=3],
        coordinators: Vec<Coordinator> [4..],
    }
    encode Coordinator { key: String, id: i32, host: String, port: i32, error: Refusal }

    decode DescribeLogDirsRequest { topics: Option<Vec<ByName<u32>>> }
    encode DescribeLogDirsResponse { throttle_ms: i32, code: Code [3..], dirs: Vec<LogDir> }
    encode LogDir {
        code: Code,
        path: String,
        topics: Vec<ByName<ReplicaSize>>,
        total_size: i64 [4..] = -1,
        usable_size: i64 [4..] = -1,
    }
    encode ReplicaSize { index: u32, size: i64, offset_lag: i64, is_future: bool }
}
