//! Share groups (KIP-932).

use bytes::Bytes;

use super::{ById, Empty, NOT_REPORTED, Uuid};
use crate::{Encode, Refusal, encode::Encoder};

messages! {
    decode ShareGroupHeartbeatRequest {
        group: String,
        member: String,
        epoch: i32,
        rack: Option<String>,
        topics: Option<Vec<String>>,
    }
    encode ShareGroupHeartbeatResponse {
        throttle_ms: i32,
        error: Refusal,
        member: Option<String>,
        epoch: i32,
        interval_ms: i32,
        assignment: Option<ShareAssignment<ById<u32>>>,
    }
    encode ShareAssignment<T> { topics: Vec<T> }

    // KIP-848. Its response has the layout of the one above.
    decode ConsumerGroupHeartbeatRequest {
        group: String,
        member: String,
        epoch: i32,
        instance: Option<String>,
        rack: Option<String>,
        rebalance_ms: i32,
        topics: Vec<String>,
        pattern: Option<String> [1..],
        assignor: Option<String>,
        owned: Vec<ById<u32>>,
    }

    decode ShareGroupDescribeRequest { groups: Vec<String>, with_operations: bool }
    encode ShareGroupDescribeResponse { throttle_ms: i32, groups: Vec<DescribedShareGroup> }
    encode DescribedShareGroup {
        error: Refusal,
        group: String,
        state: String,
        epoch: i32,
        assignment_epoch: i32,
        assignor: String,
        members: Vec<ShareMember>,
        operations: i32 = NOT_REPORTED,
    }
    encode ShareMember {
        member: String,
        rack: Option<String>,
        epoch: i32,
        client_id: String,
        host: String,
        topics: Vec<String>,
        assignment: ShareAssignment<AssignedTopic>,
    }
    encode AssignedTopic { id: Uuid, name: String, partitions: Vec<u32> }

    decode ShareFetchRequest {
        group: String,
        member: String,
        epoch: i32,
        wait_ms: i32,
        size_min: i32,
        size_max: i32,
        record_count_max: i32,
        batch_size: i32,
        acquire_mode: i8 [2..],
        is_renewal: bool [2..],
        topics: Vec<ById<SharePartition>>,
        forgotten: Vec<ById<u32>>,
    }
    decode SharePartition { index: u32, acknowledgements: Vec<Acknowledgement> }
    decode Acknowledgement { first: i64, last: i64, kinds: Vec<i8> }
    encode ShareFetchResponse {
        throttle_ms: i32,
        error: Refusal,
        lease_ms: u32,
        topics: Vec<ById<SharedPartition>>,
        endpoints: Empty,
    }
    encode SharedPartition {
        index: u32,
        error: Refusal,
        acknowledge_error: Refusal,
        leader: Leader,
        records: Bytes,
        acquired: Vec<Acquired>,
    }
    encode Leader { id: i32 = -1, epoch: i32 = -1 }
    encode Acquired { first: i64, last: i64, delivery_count: i16 }

    decode ShareAcknowledgeRequest {
        group: String,
        member: String,
        epoch: i32,
        is_renewal: bool [2..],
        topics: Vec<ById<SharePartition>>,
    }
    encode ShareAcknowledgeResponse {
        throttle_ms: i32,
        error: Refusal,
        lease_ms: u32 [2..],
        topics: Vec<ById<AcknowledgedPartition>>,
        endpoints: Empty,
    }
    encode AcknowledgedPartition { index: u32, error: Refusal, leader: Leader }
}

/// A nullable structure starts with 1, or is -1.
impl<T: Encode> Encode for Option<ShareAssignment<T>> {
    fn encode(&self, out: &mut Encoder) {
        self.as_ref().map_or(-1_i8, |_| 1).encode(out);
        self.iter().for_each(|assignment| assignment.encode(out));
    }
}
