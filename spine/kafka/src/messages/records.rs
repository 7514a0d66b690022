//! Writing and reading records.

use bytes::Bytes;

use super::{ByName, Empty};
use crate::Code;

messages! {
    decode InitProducerIdRequest {
        transactional_id: Option<String>,
        transaction_timeout_ms: i32,
        producer_id: i64 [3..],
        producer_epoch: i16 [3..],
    }
    encode InitProducerIdResponse { throttle_ms: i32, code: Code, producer_id: i64 = -1, producer_epoch: i16 = -1 }

    encode ProduceResponse { topics: Vec<ByName<ProducedPartition>>, throttle_ms: i32 }
    encode ProducedPartition {
        index: u32,
        code: Code,
        base_offset: i64 = -1,
        append_time_ms: i64 = -1,
        log_start: i64 [5..] = -1,
        record_errors: Empty [8..],
        message: Option<String> [8..],
    }

    decode FetchRequest {
        replica_id: i32,
        wait_ms: i32,
        size_min: i32,
        size_max: i32,
        isolation: i8,
        session_id: i32 [7..],
        session_epoch: i32 [7..],
        topics: Vec<ByName<FetchPartition>>,
        forgotten: Vec<ByName<u32>> [7..],
        rack: Option<String> [11..],
    }
    decode FetchPartition {
        index: u32,
        leader_epoch: i32 [9..] = -1,
        offset: i64,
        last_fetched_epoch: i32 [12..],
        log_start: i64 [5..],
        size_max: i32,
    }
    encode FetchResponse {
        throttle_ms: i32,
        code: Code [7..],
        session_id: i32 [7..],
        topics: Vec<ByName<FetchedPartition>>,
    }
    encode FetchedPartition {
        index: u32,
        code: Code,
        high_watermark: i64 = -1,
        last_stable_offset: i64 = -1,
        log_start: i64 [5..] = -1,
        aborted_transactions: Empty,
        preferred_replica: i32 [11..] = -1,
        records: Bytes,
    }

    decode ListOffsetsRequest { replica_id: i32, isolation: i8 [2..], topics: Vec<ByName<WantedOffset>> }
    decode WantedOffset { index: u32, leader_epoch: i32 [4..] = -1, time_ms: i64 }
    encode ListOffsetsResponse { throttle_ms: i32 [2..], topics: Vec<ByName<ListedOffset>> }
    encode ListedOffset { index: u32, code: Code, time_ms: i64 = -1, offset: i64 = -1, leader_epoch: i32 [4..] = -1 }

    decode OffsetForLeaderEpochRequest { replica_id: i32 [3..], topics: Vec<ByName<WantedEpoch>> }
    decode WantedEpoch { index: u32, leader_epoch: i32, epoch: i32 }
    encode OffsetForLeaderEpochResponse { throttle_ms: i32, topics: Vec<ByName<EpochEnd>> }
    encode EpochEnd { code: Code, index: u32, epoch: i32 = -1, offset: i64 = -1 }
}
