//! Classic groups and their offsets.

use bytes::Bytes;

use super::{ByName, NOT_REPORTED};
use crate::Code;

messages! {
    decode JoinGroupRequest {
        group: String,
        session_ms: i32,
        rebalance_ms: i32 [1..] = -1,
        member: String,
        instance: Option<String> [5..],
        protocol_type: String,
        protocols: Vec<Protocol>,
        reason: Option<String> [8..],
    }
    decode Protocol { name: String, metadata: Bytes }
    encode JoinGroupResponse {
        throttle_ms: i32 [2..],
        code: Code,
        generation: i32 = -1,
        protocol_type: Option<String> [7..],
        protocol: String,
        leader: String,
        skip_assignment: bool [9..],
        member: String,
        members: Vec<JoinedMember>,
    }
    encode JoinedMember { member: String, instance: Option<String> [5..], metadata: Bytes }

    decode SyncGroupRequest {
        group: String,
        generation: i32,
        member: String,
        instance: Option<String> [3..],
        protocol_type: Option<String> [5..],
        protocol: Option<String> [5..],
        assignments: Vec<MemberAssignment>,
    }
    decode MemberAssignment { member: String, assignment: Bytes }
    encode SyncGroupResponse {
        throttle_ms: i32 [1..],
        code: Code,
        protocol_type: Option<String> [5..],
        protocol: Option<String> [5..],
        assignment: Bytes,
    }

    decode HeartbeatRequest { group: String, generation: i32, member: String, instance: Option<String> [3..] }
    encode HeartbeatResponse { throttle_ms: i32 [1..], code: Code }

    decode LeaveGroupRequest { group: String, member: String [0..=2], members: Vec<LeavingMember> [3..] }
    decode LeavingMember { member: String, instance: Option<String>, reason: Option<String> [5..] }
    encode LeaveGroupResponse { throttle_ms: i32 [1..], code: Code, members: Vec<LeftMember> [3..] }
    encode LeftMember { member: String, instance: Option<String>, code: Code }

    decode OffsetCommitRequest {
        group: String,
        generation: i32,
        member: String,
        instance: Option<String> [7..],
        retention_ms: i64 [0..=4],
        topics: Vec<ByName<NewOffset>>,
    }
    decode NewOffset { index: u32, offset: i64, leader_epoch: i32 [6..] = -1, metadata: Option<String> }
    encode OffsetCommitResponse { throttle_ms: i32 [3..], topics: Vec<ByName<PartitionCode>> }
    encode PartitionCode { index: u32, code: Code }

    decode OffsetFetchRequest {
        group: String [0..=7],
        topics: Option<Vec<ByName<u32>>> [0..=7],
        groups: Vec<WantedOffsets> [8..],
        require_stable: bool [7..],
    }
    decode WantedOffsets {
        group: String,
        member: Option<String> [9..],
        member_epoch: i32 [9..],
        topics: Option<Vec<ByName<u32>>>,
    }
    encode OffsetFetchResponse {
        throttle_ms: i32 [3..],
        topics: Vec<ByName<CommittedOffset>> [0..=7],
        code: Code [2..=7],
        groups: Vec<GroupOffsets> [8..],
    }
    encode GroupOffsets { group: String, topics: Vec<ByName<CommittedOffset>>, code: Code }
    encode CommittedOffset { index: u32, offset: i64 = -1, leader_epoch: i32 [5..] = -1, metadata: String, code: Code }

    decode OffsetDeleteRequest { group: String, topics: Vec<ByName<u32>> }
    encode OffsetDeleteResponse { code: Code, throttle_ms: i32, topics: Vec<ByName<PartitionCode>> }

    decode DescribeGroupsRequest { groups: Vec<String>, with_operations: bool [3..] }
    encode DescribeGroupsResponse { throttle_ms: i32 [1..], groups: Vec<DescribedGroup> }
    encode DescribedGroup {
        code: Code,
        group: String,
        state: String,
        protocol_type: String,
        protocol: String,
        members: Vec<DescribedMember>,
        operations: i32 [3..] = NOT_REPORTED,
    }
    encode DescribedMember {
        member: String,
        instance: Option<String> [4..],
        client_id: String,
        host: String,
        metadata: Bytes,
        assignment: Bytes,
    }

    decode ListGroupsRequest { states: Vec<String> [4..], kinds: Vec<String> [5..] }
    encode ListGroupsResponse { throttle_ms: i32 [1..], code: Code, groups: Vec<ListedGroup> }
    encode ListedGroup { group: String, protocol_type: String, state: String [4..], kind: String [5..] }

    decode DeleteGroupsRequest { groups: Vec<String> }
    encode DeleteGroupsResponse { throttle_ms: i32, groups: Vec<DeletedGroup> }
    encode DeletedGroup { group: String, code: Code }
}
