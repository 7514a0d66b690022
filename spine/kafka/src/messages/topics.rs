//! Topic administration.

use super::{ByName, Empty, Uuid};
use crate::{Code, Refusal};

messages! {
    decode CreateTopicsRequest { topics: Vec<NewTopic>, timeout_ms: i32, validate_only: bool }
    decode NewTopic {
        name: String,
        partition_count: i32 = -1,
        replication: i16 = -1,
        assignments: Vec<PartitionBrokers>,
        settings: Vec<Setting>,
    }
    decode PartitionBrokers { index: u32, brokers: Vec<i32> }
    decode Setting { name: String, value: Option<String> }
    encode CreateTopicsResponse { throttle_ms: i32, topics: Vec<CreatedTopic> }
    encode CreatedTopic {
        name: String,
        id: Uuid [7..],
        error: Refusal,
        partition_count: i32 [5..] = -1,
        replication: i16 [5..] = -1,
        settings: Vec<CreatedSetting> [5..],
    }
    encode CreatedSetting { name: String, value: String, is_read_only: bool, source: i8, is_sensitive: bool }

    decode DeleteTopicsRequest { names: Vec<String>, timeout_ms: i32 }
    encode DeleteTopicsResponse { throttle_ms: i32, topics: Vec<DeletedTopic> }
    encode DeletedTopic { name: String, code: Code, message: Option<String> [5..] }

    decode CreatePartitionsRequest { topics: Vec<NewPartitions>, timeout_ms: i32, validate_only: bool }
    decode NewPartitions { name: String, count: i32, assignments: Vec<Brokers> }
    decode Brokers { ids: Vec<i32> }
    encode CreatePartitionsResponse { throttle_ms: i32, topics: Vec<GrownTopic> }
    encode GrownTopic { name: String, error: Refusal }

    decode DeleteRecordsRequest { topics: Vec<ByName<TrimPartition>>, timeout_ms: i32 }
    decode TrimPartition { index: u32, offset: i64 }
    encode DeleteRecordsResponse { throttle_ms: i32, topics: Vec<ByName<TrimmedPartition>> }
    encode TrimmedPartition { index: u32, log_start: i64, code: Code }

    decode DescribeConfigsRequest { resources: Vec<Resource<String>>, with_synonyms: bool, with_docs: bool [3..] }
    decode Resource<S> { kind: i8, name: String, settings: Vec<S> }
    encode DescribeConfigsResponse { throttle_ms: i32, resources: Vec<DescribedResource> }
    encode DescribedResource { error: Refusal, kind: i8, name: String, settings: Vec<DescribedSetting> }
    encode DescribedSetting {
        name: String,
        value: String,
        is_read_only: bool,
        source: i8,
        is_sensitive: bool,
        synonyms: Empty,
        value_type: i8 [3..],
        docs: Option<String> [3..],
    }

    decode AlterConfigsRequest<S> { resources: Vec<Resource<S>>, validate_only: bool }
    decode SettingChange { name: String, operation: i8, value: Option<String> }
    encode AlterConfigsResponse { throttle_ms: i32, resources: Vec<AlteredResource> }
    encode AlteredResource { error: Refusal, kind: i8, name: String }
}
