//! Server side of peer connections: dispatches requests to their group and sends the replies.

mod rpc;

use std::{collections::HashMap, io, net::IpAddr, sync::Arc, time::Duration};

use arqon_proto::{
    Batch, BatchKind, GroupId, NodeId, limits,
    wire::{self, PeerFrame, append_reply::Result::Conflict, peer_error::Code, peer_frame::Body as Message},
};
use bytes::{Bytes, BytesMut};
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use openraft::{EntryPayload, raft::AppendEntriesRequest};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::Semaphore,
    time::timeout,
};

use crate::{
    coalesce::Coalescer,
    divergence,
    group::Group,
    heartbeat,
    peer::{
        Dialler,
        framed::{Body, FrameReader, FrameWriter},
        route, tls,
    },
    repair,
    shared::Shared,
    types::{TypeConfig, from_wire_log_id, from_wire_vote, into_entry},
};

/// Maximum unanswered appends per connection.
const APPEND_COUNT_MAX: usize = 16_384;
/// Maximum other unanswered requests per connection.
const CONCURRENT_MAX: usize = 512;

/// The request id, message and body of a response.
type Response = (u64, Message, Body);

/// Accepts peer connections until the host stops. Each one holds one of `permits`.
pub(crate) async fn run(shared: Arc<Shared>, listener: TcpListener, permits: Arc<Semaphore>) {
    let mut stopping = shared.stopping.subscribe();
    loop {
        let permit = tokio::select! {
            biased;
            Ok(permit) = permits.clone().acquire_owned() => permit,
            _ = stopping.wait_for(|stopping| *stopping) => return,
        };
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            _ = stopping.wait_for(|stopping| *stopping) => return,
        };
        match accepted {
            Ok((stream, from)) => {
                let shared = shared.clone();
                let mut stopping = shared.stopping.subscribe();
                tokio::spawn(async move {
                    let end = tokio::select! {
                        end = serve(shared, stream, from.ip()) => end,
                        _ = stopping.wait_for(|stopping| *stopping) => Ok(()),
                    };
                    if let Err(error) = end {
                        tracing::debug!(%from, %error, "peer connection ended");
                    }
                    drop(permit);
                });
            }
            // For example, out of file descriptors. Wait for connections to close instead of spinning.
            Err(error) => {
                tracing::warn!(%error, "cannot accept a peer connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Serves one connection until it ends.
async fn serve(shared: Arc<Shared>, stream: TcpStream, from: IpAddr) -> io::Result<()> {
    let accepting = async {
        let tls = shared.peers.tls.borrow().clone();
        let (reader, writer) = tls::accept(stream, tls.as_ref()).await?;
        let mut reader = FrameReader::new(reader);
        let mut writer = FrameWriter::new(writer);
        let dialler = shared.peers.secret.accept(&mut reader, &mut writer, shared.node).await?;
        Ok::<_, io::Error>((reader, writer, dialler))
    };
    let handshake_timeout = Duration::from_millis(limits::HANDSHAKE_MS_MAX);
    let timed_out = |_| io::Error::from(io::ErrorKind::TimedOut);
    let accepted = timeout(handshake_timeout, accepting).await.map_err(timed_out)?;
    if let Err(error) = &accepted
        && tls::is_rejection(error)
    {
        tracing::warn!(%from, %error, "peer handshake rejected");
    }
    let (mut reader, writer, dialler) = accepted?;
    tracing::debug!(node = dialler.node.0, version = dialler.version, "peer authenticated");
    shared.peers.record_dialler(dialler.node);
    let (appends, others) = Default::default();
    let mut connection = Connection { shared, dialler, writer, appends, others, snapshots: HashMap::new() };
    let mut coalescer = Coalescer::default();
    loop {
        let has_capacity = connection.appends.len() < APPEND_COUNT_MAX && connection.others.len() < CONCURRENT_MAX;
        tokio::select! {
            biased;
            response = connection.next_response() => {
                connection.push(response)?;
                coalescer.gather().await;
                coalescer.wrote(1 + connection.push_ready()?);
                connection.writer.flush().await?;
            }
            frame = reader.next(), if has_capacity => match frame? {
                Some((PeerFrame { body: Some(Message::Relay(request)), .. }, _)) => {
                    return relay(reader, connection, NodeId(request.node)).await;
                }
                Some((frame, body)) => connection.dispatch(frame, body)?,
                None => return Ok(()),
            },
        }
    }
}

/// Joins the connection to `target`, for as long as this node reaches that node.
async fn relay(reader: FrameReader<tls::Reader>, connection: Connection, target: NodeId) -> io::Result<()> {
    let (peer, address) = connection.shared.peers.direct(target).ok_or(io::ErrorKind::NotConnected)?;
    tokio::select! {
        end = route::relay(reader, connection.writer, &address) => end,
        failure = peer.control.down() => Err(io::Error::other(failure)),
    }
}

struct Connection {
    shared: Arc<Shared>,
    dialler: Dialler,
    writer: FrameWriter<tls::Writer>,
    /// Appends run in the connection's own task. They are first polled in the order in which they arrived, which is
    /// the order in which they reach their group.
    appends: FuturesUnordered<BoxFuture<'static, Response>>,
    /// Every other request has a task, which completes even if the connection ends.
    others: FuturesUnordered<BoxFuture<'static, Response>>,
    /// Partially received snapshots, by group.
    snapshots: HashMap<u64, BytesMut>,
}

fn malformed(what: &'static str) -> io::Error {
    io::Error::other(format!("peer sent a malformed {what}"))
}

fn error_message(code: Code, message: impl Into<String>) -> Message {
    Message::Error(wire::PeerError { code: code.into(), message: message.into() })
}

/// The rejection for an append when the disk is too full. openraft never sees the append, and the leader retries later.
fn storage_full(shared: &Shared, append: &AppendEntriesRequest<TypeConfig>) -> Option<Message> {
    let space = shared.store.space();
    if append.entries.is_empty() || space.accepts_entries(true) {
        return None;
    }
    let has_data = append.entries.iter().any(|entry| match &entry.payload {
        EntryPayload::Normal(batch) => batch.header.kind == BatchKind::Data,
        EntryPayload::Blank | EntryPayload::Membership(_) => false,
    });
    let text = || {
        format!("node {} has only {} bytes of free disk space and rejects further data", shared.node, space.free_size)
    };
    (!space.accepts_entries(has_data)).then(|| error_message(Code::StorageFull, text()))
}

impl Connection {
    /// Waits for any request to be answered.
    async fn next_response(&mut self) -> Response {
        tokio::select! {
            biased;
            Some(response) = self.appends.next() => response,
            Some(response) = self.others.next() => response,
            else => std::future::pending().await,
        }
    }

    fn push(&mut self, (request_id, message, body): Response) -> io::Result<()> {
        self.writer.push(&PeerFrame { request_id, body: Some(message), ..Default::default() }, &body)
    }

    /// Queues the responses that are ready, up to the size of one write, and returns their number.
    fn push_ready(&mut self) -> io::Result<usize> {
        let mut count = 0;
        while !self.writer.is_full()
            && let Some(response) = self.next_response().now_or_never()
        {
            self.push(response)?;
            count += 1;
        }
        Ok(count)
    }

    fn respond(&mut self, request_id: u64, message: Message) {
        self.others.push(std::future::ready((request_id, message, Body::EMPTY)).boxed());
    }

    fn dispatch(&mut self, frame: PeerFrame, body: Bytes) -> io::Result<()> {
        let group = GroupId(frame.group);
        let replica = frame.target_replica;
        let request_id = frame.request_id;
        let message = frame.body.ok_or_else(|| malformed("frame"))?;
        let body = match &message {
            Message::Append(append) => return self.append(group, replica, request_id, frame.session, append, body),
            Message::Snapshot(part) if part.size > 0 => match self.add_snapshot_chunk(group.0, part, &body)? {
                Some(whole) => whole,
                None => {
                    self.respond(request_id, Message::SnapshotReply(wire::SnapshotReply::default()));
                    return Ok(());
                }
            },
            _ => body,
        };
        let shared = self.shared.clone();
        let node = self.dialler.node;
        let task = tokio::spawn(async move { handle(&shared, node, group, replica, message, body).await });
        let response = task.map(move |ended| match ended {
            Ok((message, body)) => (request_id, message, body),
            Err(error) => (request_id, error_message(Code::Failed, error.to_string()), Body::EMPTY),
        });
        self.others.push(response.boxed());
        Ok(())
    }

    /// Passes an append to its group. After one that fails, those already sent behind it do not fit the log, so they
    /// fail too, and the leader ignores their replies.
    fn append(
        &mut self,
        group: GroupId,
        replica: u64,
        request_id: u64,
        session: u64,
        append: &wire::AppendEntries,
        body: Bytes,
    ) -> io::Result<()> {
        let size = body.len();
        let mut request = append_request(append, body)?;
        let group = self.shared.groups.get(group, replica);
        if let Ok(group) = &group
            && group.halted().is_none()
            && let Some(index) = divergence::find(group.log(), &request, append.prev_digest)
        {
            group.halt_diverged(index);
            // A later leader's appends may not show the difference.
            if let Err(error) = self.shared.store.mark_diverged(group.id(), group.replica()) {
                tracing::error!(group = group.id().0, %error, "cannot record that a replica has diverged");
            }
        }
        let halted = group.as_ref().ok().and_then(Group::halted).map(|reason| error_message(Code::Stopped, reason));
        match (group, halted.or_else(|| storage_full(&self.shared, &request))) {
            (Err(error), _) => self.respond(request_id, Message::Error(error)),
            (_, Some(rejection)) => self.respond(request_id, rejection),
            (Ok(group), None) => {
                let withheld = group.apply_delay().withhold(&mut request, size);
                // A heartbeat belongs to no session, and follows the last entry that this replica has acknowledged.
                let heartbeat_host = (session == 0).then(|| self.shared.clone());
                self.appends.push(Box::pin(async move {
                    let mut reply = rpc::append(&group, request, withheld).await;
                    if let Some(shared) = heartbeat_host
                        && let Ok(Message::AppendReply(wire::AppendReply { result: Some(Conflict(lost)) })) = &reply
                    {
                        // The leader never resends that entry, and this replica must not vote without it.
                        let reason = format!("its log has lost the acknowledged entry {}", lost.index);
                        reply = Err(reason.clone());
                        tokio::spawn(repair::abandon_incomplete(shared, group, reason));
                    }
                    (request_id, reply.unwrap_or_else(|error| error_message(Code::Stopped, error)), Body::EMPTY)
                }));
            }
        }
        Ok(())
    }

    /// Adds a snapshot chunk. Returns the whole snapshot after the last chunk.
    fn add_snapshot_chunk(
        &mut self,
        group: u64,
        part: &wire::SnapshotRequest,
        bytes: &[u8],
    ) -> io::Result<Option<Bytes>> {
        if part.offset == 0 {
            self.snapshots.insert(group, BytesMut::new());
        }
        let gathered = self.snapshots.get_mut(&group).ok_or_else(|| malformed("snapshot: first chunk is missing"))?;
        let size = gathered.len() as u64 + bytes.len() as u64;
        if gathered.len() as u64 != part.offset || size > part.size || part.size > limits::SNAPSHOT_SIZE_MAX as u64 {
            return Err(malformed("snapshot: chunk has the wrong offset or size"));
        }
        gathered.extend_from_slice(bytes);
        if size < part.size {
            return Ok(None);
        }
        Ok(self.snapshots.remove(&group).map(BytesMut::freeze))
    }
}

fn append_request(append: &wire::AppendEntries, mut body: Bytes) -> io::Result<AppendEntriesRequest<TypeConfig>> {
    let vote = append.vote.as_ref().and_then(from_wire_vote).ok_or_else(|| malformed("vote"))?;
    let mut entries = Vec::new();
    for _ in 0..append.entry_count {
        let batch = Batch::split_from(&mut body).map_err(io::Error::other)?;
        entries.push(into_entry(batch).map_err(io::Error::other)?);
    }
    if !body.is_empty() {
        return Err(malformed("append: trailing bytes after the entries"));
    }
    Ok(AppendEntriesRequest {
        vote,
        prev_log_id: append.prev.map(from_wire_log_id),
        entries,
        leader_commit: append.leader_commit.map(from_wire_log_id),
    })
}

async fn handle(
    shared: &Shared,
    from: NodeId,
    group: GroupId,
    replica: u64,
    message: Message,
    body: Bytes,
) -> (Message, Body) {
    if let Message::Forward(request) = message {
        return match shared.handle_forward(from, request.kind, body).await {
            Ok(answer) => {
                (Message::ForwardReply(wire::ForwardedReply { ok: true, error: String::new() }), Body::Bytes(answer))
            }
            Err(error) => (Message::ForwardReply(wire::ForwardedReply { ok: false, error }), Body::EMPTY),
        };
    }
    if let Message::Entries(request) = message {
        return repair::serve_entries(shared, group, request).await;
    }
    if let Some(answer) = heartbeat::handle(shared, group, replica, &message) {
        return (answer, Body::EMPTY);
    }
    let group = match shared.groups.get(group, replica) {
        Ok(group) => group,
        Err(error) => return (Message::Error(error), Body::EMPTY),
    };
    let raft = group.raft();
    let answer = match message {
        Message::Vote(request) => rpc::vote(raft, request, false).await,
        Message::PreVote(request) => rpc::vote(raft, request, true).await,
        Message::Snapshot(request) => rpc::snapshot(raft, request, body).await,
        Message::TransferLeader(request) => rpc::transfer(raft, request).await,
        _ => Err("message is not a request".into()),
    };
    (answer.unwrap_or_else(|error| error_message(Code::Failed, error)), Body::EMPTY)
}
