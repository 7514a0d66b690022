//! Converts peer messages to and from openraft's RPC types.

use arqon_proto::wire::{self, peer_frame::Body as Message};
use bytes::Bytes;
use openraft::{
    async_runtime::watch::WatchReceiver as _,
    raft::{AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest},
};

use crate::{
    group::Group,
    machine::Raft,
    types::{
        LogId, Snapshot, SnapshotMeta, StoredMembership, TypeConfig, from_wire_log_id, from_wire_membership,
        from_wire_vote, position, wire_log_id, wire_vote,
    },
};

type Response = Result<Message, String>;

fn vote_of(vote: Option<&wire::Vote>) -> Result<crate::types::Vote, String> {
    vote.and_then(from_wire_vote).ok_or_else(|| "vote is malformed".to_owned())
}

/// `withheld` is the commit index that was taken out of `request` (see `apply_delay.rs`).
pub(crate) async fn append(
    group: &Group,
    request: AppendEntriesRequest<TypeConfig>,
    withheld: Option<LogId>,
) -> Response {
    use wire::append_reply::Result as Reply;
    let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
    let response = group.raft().append_entries(request).await.map_err(|error| error.to_string())?;
    if let (Ok(matching), Some(committed)) = (&response, withheld)
        && *matching >= last
    {
        group.log().save_committed(position(&committed));
    }
    let result = match response {
        Ok(Some(matching)) => Reply::Matching(wire_log_id(&matching)),
        Ok(None) => Reply::MatchingNone(true),
        Err(AppendError::Conflict { log_id, .. }) => Reply::Conflict(wire_log_id(&log_id)),
        Err(AppendError::HigherVote(vote)) => Reply::HigherVote(wire_vote(&vote)),
    };
    Ok(Message::AppendReply(wire::AppendReply { result: Some(result) }))
}

pub(crate) async fn vote(raft: &Raft, request: wire::VoteRequest, is_pre_vote: bool) -> Response {
    let mut rpc = VoteRequest::new(vote_of(request.vote.as_ref())?, request.last.map(from_wire_log_id));
    // The protocol does not name the leader that authorised a transfer. Only reads under a lease would need that.
    rpc.leadership_transfer_from = request.leader_transfer.then(|| raft.server_metrics().borrow_watched().vote);
    let response = if is_pre_vote { raft.pre_vote(rpc).await } else { raft.vote(rpc).await };
    let response = response.map_err(|error| error.to_string())?;
    Ok(Message::VoteReply(wire::VoteReply {
        vote: Some(wire_vote(&response.vote)),
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(wire_log_id),
    }))
}

pub(crate) async fn snapshot(raft: &Raft, request: wire::SnapshotRequest, body: Bytes) -> Response {
    let vote = vote_of(request.vote.as_ref())?;
    let membership = from_wire_membership(request.membership.unwrap_or_default()).ok_or("membership is malformed")?;
    let membership_id = request.membership_id.map(from_wire_log_id);
    let meta = SnapshotMeta {
        last_log_id: request.last.map(from_wire_log_id),
        last_membership: StoredMembership::new(membership_id, membership),
    };
    let response =
        raft.install_full_snapshot(vote, Snapshot { meta, snapshot: body }).await.map_err(|error| error.to_string())?;
    Ok(Message::SnapshotReply(wire::SnapshotReply { vote: Some(wire_vote(&response.vote)) }))
}

pub(crate) async fn transfer(raft: &Raft, request: wire::TransferLeader) -> Response {
    let from = vote_of(request.from.as_ref())?;
    let rpc = TransferLeaderRequest::new(from, request.to, request.last.map(from_wire_log_id));
    let accepted = raft.handle_transfer_leader(rpc).await.map_err(|error| error.to_string())?.is_ok();
    Ok(Message::TransferReply(wire::TransferReply { accepted }))
}
