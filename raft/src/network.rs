//! Implements openraft's network traits on the peer transport.

use std::{
    future::Future,
    io,
    sync::{Arc, atomic::AtomicU64, atomic::Ordering::Relaxed},
    time::Duration,
};

use arqon_proto::{
    NodeId, limits, planted,
    wire::{self, PeerFrame, append_reply, peer_frame::Body as Message},
};
use arqon_storage::Log;
use bytes::Bytes;
use futures_util::{
    Stream, StreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use openraft::{
    RPCTypes,
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable},
    network::{RPCOption, RaftNetworkFactory, v2::RaftNetworkV2},
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
        TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};

use tokio::time::{Instant, sleep};

use crate::{
    commit_delay::CommitDelay,
    copy_limit::CopyLimit,
    divergence,
    liveness::Liveness,
    peer::{Failure, framed::Body, pipeline::Pipeline, table::Peer},
    repair,
    shared::Shared,
    types::{
        ReplicaAt, Snapshot, TypeConfig, Vote, from_wire_log_id, from_wire_vote, into_batch, position, wire_log_id,
        wire_membership, wire_vote,
    },
};

type Rpc<T> = Result<T, RPCError<TypeConfig>>;

/// Maximum in-flight appends per group and follower.
const PIPELINE_DEPTH: usize = 32;
/// Append timeout. It fails the session and the connection.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);
/// Retry delay for a vote request whose target is not open yet, since the replicas of a new group open at about the
/// same time. openraft cancels the retries when the election ends.
const VOTE_RETRY_DELAY: Duration = Duration::from_millis(20);
/// Timeout of votes and heartbeats.
const CONTROL_TIMEOUT: Duration = Duration::from_secs(1);

static NEXT_SESSION: AtomicU64 = AtomicU64::new(1);

/// Creates clients for one group's replicas.
pub(crate) struct Network {
    shared: Arc<Shared>,
    log: Log,
    liveness: Arc<Liveness>,
    /// Maximum delay before followers are notified of a commit.
    commit_delay_max: Duration,
    pub copy_limit: Arc<CopyLimit>,
}

impl Network {
    pub(crate) fn new(shared: Arc<Shared>, log: Log, liveness: Arc<Liveness>, commit_delay_max: Duration) -> Self {
        Self { shared, log, liveness, commit_delay_max, copy_limit: Arc::default() }
    }

    fn client(&self, target: u64, at: ReplicaAt, sends_heartbeats: bool) -> Client {
        let peer = self.shared.peers.get(NodeId(at.node));
        let shared = self.shared.clone();
        let liveness = self.liveness.clone();
        let commit_delay_max = self.commit_delay_max;
        let acknowledged_end = AtomicU64::new(0);
        Client {
            shared,
            log: self.log.clone(),
            target,
            peer,
            liveness,
            sends_heartbeats,
            commit_delay_max,
            copy_limit: self.copy_limit.clone(),
            acknowledged_end,
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = Client;

    async fn new_client(&mut self, target: u64, node: &ReplicaAt) -> Client {
        self.client(target, *node, false)
    }

    /// Uses the control connection, so heartbeats are not queued behind bulk data or part of an append session.
    async fn new_heartbeat_client(&mut self, target: u64, node: &ReplicaAt) -> Client {
        self.client(target, *node, true)
    }
}

/// Client for one replica of one group.
pub(crate) struct Client {
    shared: Arc<Shared>,
    log: Log,
    target: u64,
    peer: Arc<Peer>,
    liveness: Arc<Liveness>,
    sends_heartbeats: bool,
    commit_delay_max: Duration,
    copy_limit: Arc<CopyLimit>,
    /// The follower has acknowledged the entries before this index. A client lasts for at most one term.
    acknowledged_end: AtomicU64,
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Reason(String);

impl Client {
    fn frame(&self, message: Message, session: u64) -> PeerFrame {
        let group = self.log.group().0;
        PeerFrame { request_id: 0, group, target_replica: self.target, session, body: Some(message) }
    }

    fn rpc_error(&self, failure: &Failure, what: RPCTypes, rpc_timeout: Duration) -> RPCError<TypeConfig> {
        match failure {
            Failure::TimedOut => RPCError::Timeout(Timeout {
                action: what,
                id: self.shared.node.0,
                target: self.target,
                timeout: rpc_timeout,
            }),
            // Back off: the node is down or the replica is not open (yet).
            Failure::Unreachable(_) | Failure::Refused { .. } => {
                RPCError::Unreachable(Unreachable::new(&Reason(failure.to_string())))
            }
            Failure::Protocol(_) => RPCError::Network(NetworkError::new(&Reason(failure.to_string()))),
        }
    }

    async fn control(&self, message: Message, what: RPCTypes) -> Rpc<Message> {
        self.call(message).await.map_err(|failure| self.rpc_error(&failure, what, CONTROL_TIMEOUT))
    }

    async fn call(&self, message: Message) -> Result<Message, Failure> {
        let answer = self.peer.control.call(self.frame(message, 0), Body::EMPTY, CONTROL_TIMEOUT).await;
        if matches!(answer, Err(Failure::TimedOut)) {
            self.peer.control.reset();
        }
        answer.map(|(message, _)| message)
    }

    /// Sends a snapshot, in chunks if it exceeds a frame, and returns the reply to the last chunk. `rpc_timeout` is the
    /// timeout per chunk.
    async fn send_snapshot(
        &self,
        mut request: wire::SnapshotRequest,
        mut state: Bytes,
        rpc_timeout: Duration,
    ) -> Result<(Message, Bytes), Failure> {
        let mut part_size_max = limits::SNAPSHOT_PART_SIZE;
        // The fault tests' snapshots would fit into one frame.
        if planted::crashes_at("snapshot-part-sent") {
            part_size_max = part_size_max.min(state.len().div_ceil(2));
        }
        if state.len() > part_size_max {
            request.size = state.len() as u64;
        }
        loop {
            let part = state.split_to(state.len().min(part_size_max));
            let part_size = part.len() as u64;
            let frame = self.frame(Message::Snapshot(request.clone()), 0);
            let answer = self.peer.bulk.call(frame, Body::Bytes(part), rpc_timeout).await?;
            if state.is_empty() || !matches!(&answer.0, Message::SnapshotReply(_)) {
                return Ok(answer);
            }
            planted::crash_point("snapshot-part-sent");
            request.offset += part_size;
        }
    }

    async fn request_vote(&self, rpc: &VoteRequest<TypeConfig>, is_pre_vote: bool) -> Rpc<VoteResponse<TypeConfig>> {
        let request = wire::VoteRequest {
            vote: Some(wire_vote(&rpc.vote)),
            last: rpc.last_log_id.as_ref().map(wire_log_id),
            leader_transfer: rpc.leadership_transfer_from.is_some(),
        };
        let message = if is_pre_vote { Message::PreVote(request) } else { Message::Vote(request) };
        let deadline = Instant::now() + CONTROL_TIMEOUT;
        let mut answer = self.call(message.clone()).await;
        while let Err(Failure::Refused { code: wire::peer_error::Code::NoReplica, .. }) = &answer
            && Instant::now() < deadline
        {
            sleep(VOTE_RETRY_DELAY).await;
            answer = self.call(message.clone()).await;
        }
        let Message::VoteReply(reply) =
            answer.map_err(|failure| self.rpc_error(&failure, RPCTypes::Vote, CONTROL_TIMEOUT))?
        else {
            return Err(unexpected("an unexpected message instead of a vote reply"));
        };
        let vote = reply.vote.as_ref().and_then(from_wire_vote).ok_or_else(|| unexpected("a malformed vote"))?;
        Ok(VoteResponse::new(vote, reply.last.map(from_wire_log_id), reply.granted))
    }

    async fn heartbeat(
        &self,
        mut input: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
    ) -> Rpc<AppendResult<TypeConfig>> {
        let rpc = input.next().await.ok_or_else(|| unexpected("a stream without a heartbeat"))?;
        self.liveness.record_openraft_heartbeat();
        let (message, _) = append_frame(rpc, None);
        append_result(self.control(message, RPCTypes::AppendEntries).await?)
    }

    /// Detects a follower that has lost acknowledged entries, and sends it a heartbeat, from which it learns that.
    /// openraft would repeat the append forever, and sends no heartbeats to a follower that replies to appends.
    fn check_progress(&self, vote: Vote, result: &AppendResult<TypeConfig>) -> Rpc<()> {
        if result.is_ok() {
            self.liveness.record_openraft_heartbeat();
        }
        match result {
            Ok(Some(matching)) => _ = self.acknowledged_end.fetch_max(matching.index() + 1, Relaxed),
            Err(AppendError::Conflict { log_id: lost, .. }) if lost.index() < self.acknowledged_end.load(Relaxed) => {
                let heartbeat =
                    AppendEntriesRequest { vote, prev_log_id: Some(*lost), entries: Vec::new(), leader_commit: None };
                let peer = self.peer.clone();
                let frame = self.frame(append_frame(heartbeat, None).0, 0);
                tokio::spawn(async move { peer.control.call(frame, Body::EMPTY, CONTROL_TIMEOUT).await.is_ok() });
                let reason = Reason(format!("the follower has lost the acknowledged entry {}", lost.index()));
                return Err(RPCError::Unreachable(Unreachable::new(&reason)));
            }
            _ => {}
        }
        Ok(())
    }
}

fn unexpected(what: &'static str) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::new(&io::Error::other(Failure::Protocol(what))))
}

fn append_frame(rpc: AppendEntriesRequest<TypeConfig>, prev_digest: Option<u64>) -> (Message, Body) {
    let append = wire::AppendEntries {
        vote: Some(wire_vote(&rpc.vote)),
        prev: rpc.prev_log_id.as_ref().map(wire_log_id),
        leader_commit: rpc.leader_commit.as_ref().map(wire_log_id),
        entry_count: rpc.entries.len() as u32,
        prev_digest,
    };
    (Message::Append(append), Body::Batches(rpc.entries.into_iter().map(into_batch).collect()))
}

fn append_result(message: Message) -> Rpc<AppendResult<TypeConfig>> {
    let Message::AppendReply(reply) = message else {
        return Err(unexpected("an unexpected message instead of an append reply"));
    };
    match reply.result {
        Some(append_reply::Result::Matching(id)) => Ok(Ok(Some(from_wire_log_id(id)))),
        Some(append_reply::Result::MatchingNone(_)) => Ok(Ok(None)),
        Some(append_reply::Result::Conflict(id)) => {
            Ok(Err(AppendError::Conflict { log_id: from_wire_log_id(id), hint: None }))
        }
        Some(append_reply::Result::HigherVote(vote)) => {
            let vote = from_wire_vote(&vote).ok_or_else(|| unexpected("a malformed vote"))?;
            Ok(Err(AppendError::HigherVote(vote)))
        }
        None => Err(unexpected("an empty append reply")),
    }
}

impl RaftNetworkV2<TypeConfig> for Client {
    type SnapshotData = Bytes;

    /// openraft itself uses [`Self::stream_append`] only.
    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Rpc<AppendResult<TypeConfig>> {
        let mut results = self.stream_append(stream::iter([rpc]), option).await?;
        results.next().await.unwrap_or_else(|| Err(unexpected("no reply to an append")))
    }

    /// Pipelines appends. They are sent in order on one connection, the follower processes a session in order, and
    /// the first failure ends the session.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Rpc<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
    {
        let this = &*self;
        if self.sends_heartbeats {
            let answer: BoxStream<'s, _> = Box::pin(stream::once(this.heartbeat(input)));
            return Box::pin(std::future::ready(Ok(answer)));
        }
        let session = NEXT_SESSION.fetch_add(1, Relaxed);
        // openraft searches for the end of a new learner's log with full appends, which would use up a limited rate.
        // Such a session sends a single entry instead, and openraft continues from the reply.
        let is_probe = this.copy_limit.applies_to(this.target) && this.acknowledged_end.load(Relaxed) == 0;
        let input = input.take(if is_probe { 1 } else { usize::MAX });
        let sent = CommitDelay::new(input, this.commit_delay_max).then(move |mut rpc| async move {
            let vote = rpc.vote;
            if is_probe {
                rpc.entries.truncate(1);
            } else if this.copy_limit.applies_to(this.target) {
                this.copy_limit.wait(&this.shared.copy_budget, vote.leader_id.term, this.target, &rpc.entries).await;
            }
            let unverified = rpc.prev_log_id.filter(|_| this.acknowledged_end.load(Relaxed) == 0);
            let prev_digest = unverified.and_then(|prev| divergence::digest(&this.log, position(&prev)));
            let (message, body) = append_frame(rpc, prev_digest);
            (vote, this.peer.bulk.submit(this.frame(message, session), body).await)
        });
        let responses = Pipeline::new(Box::pin(sent), PIPELINE_DEPTH, APPEND_TIMEOUT)
            .map(move |(vote, answer)| match answer {
                Ok((message, _)) => {
                    append_result(message).and_then(|result| this.check_progress(vote, &result).map(|()| result))
                }
                Err(failure) => {
                    if matches!(failure, Failure::TimedOut) {
                        this.peer.bulk.reset();
                    }
                    Err(this.rpc_error(&failure, RPCTypes::AppendEntries, APPEND_TIMEOUT))
                }
            })
            .scan(false, |has_failed, result| {
                let item = (!*has_failed).then_some(result);
                *has_failed = matches!(&item, Some(Err(_) | Ok(Err(_))));
                std::future::ready(item)
            });
        let responses: BoxStream<'s, _> = Box::pin(responses);
        Box::pin(std::future::ready(Ok(responses)))
    }

    async fn vote(&mut self, rpc: VoteRequest<TypeConfig>, _option: RPCOption) -> Rpc<VoteResponse<TypeConfig>> {
        self.request_vote(&rpc, false).await
    }

    async fn pre_vote(&mut self, rpc: VoteRequest<TypeConfig>, _option: RPCOption) -> Rpc<VoteResponse<TypeConfig>> {
        self.request_vote(&rpc, true).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        if snapshot.snapshot.is_empty() {
            // Only another leader can help this follower.
            repair::resign(&self.shared, self.log.group()).await;
            let reason = Reason("the retention checkpoint is lost on this node".to_owned());
            return Err(RPCError::Unreachable(Unreachable::new(&reason)).into());
        }
        let membership = &snapshot.meta.last_membership;
        let request = wire::SnapshotRequest {
            vote: Some(wire_vote(&vote)),
            last: snapshot.meta.last_log_id.as_ref().map(wire_log_id),
            membership_id: membership.log_id().as_ref().map(wire_log_id),
            membership: Some(wire_membership(membership.membership())),
            ..Default::default()
        };
        let rpc_timeout = option.hard_ttl();
        let answer = tokio::select! {
            answer = self.send_snapshot(request, snapshot.snapshot, rpc_timeout) => answer,
            closed = cancel => return Err(StreamingError::Closed(closed)),
        };
        let reply = match answer {
            Ok((Message::SnapshotReply(reply), _)) => reply,
            Ok(_) => return Err(unexpected("an unexpected message instead of a snapshot reply").into()),
            Err(failure) => return Err(self.rpc_error(&failure, RPCTypes::InstallSnapshot, rpc_timeout).into()),
        };
        let vote = reply.vote.as_ref().and_then(from_wire_vote);
        Ok(SnapshotResponse::new(vote.ok_or_else(|| StreamingError::from(unexpected("a malformed vote")))?))
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Rpc<TransferLeaderResponse<TypeConfig>> {
        let request = wire::TransferLeader {
            from: Some(wire_vote(req.from_leader())),
            to: *req.to_node_id(),
            last: req.last_log_id().map(wire_log_id),
        };
        // A rejection can be ignored: the leader keeps or loses its lease as usual.
        match self.control(Message::TransferLeader(request), RPCTypes::TransferLeader).await? {
            Message::TransferReply(_) => Ok(Ok(())),
            _ => Err(unexpected("an unexpected message instead of a transfer reply")),
        }
    }
}
