//! Server side of peer connections: dispatches requests to their group and sends the replies.

mod rpc;

use std::{
    collections::{HashMap, VecDeque},
    io,
    net::IpAddr,
    sync::Arc,
    time::Duration,
};

use arqon_proto::{
    Batch, BatchKind, GroupId, NodeId, limits,
    wire::{self, PeerFrame, peer_error::Code, peer_frame::Body as Message},
};
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt, stream};
use openraft::{
    EntryPayload,
    raft::{AppendEntriesRequest, StreamAppendError},
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{Semaphore, mpsc},
    time::timeout,
};

use crate::{
    heartbeat,
    machine::Raft,
    peer::{
        Dialler,
        framed::{Body, FrameReader, FrameWriter},
        tls,
    },
    repair,
    shared::Shared,
    types::{LogId, TypeConfig, from_wire_log_id, from_wire_vote, into_entry, wire_log_id, wire_vote},
};

/// Maximum queued responses.
const RESPONSE_COUNT_MAX: usize = 1024;
/// Maximum concurrent unary requests per connection.
const CONCURRENT_MAX: usize = 512;
/// Maximum unanswered appends of one session passed to openraft.
const SESSION_DEPTH_MAX: usize = 256;

type Responses = mpsc::Sender<(PeerFrame, Body)>;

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
                let (shared, mut stopping) = (shared.clone(), shared.stopping.subscribe());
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
    let (responses, queue) = mpsc::channel(RESPONSE_COUNT_MAX);
    let mut connection = Connection {
        shared,
        dialler,
        responses,
        sessions: HashMap::new(),
        snapshots: HashMap::new(),
        permits: Arc::new(Semaphore::new(CONCURRENT_MAX)),
    };
    tokio::select! {
        result = write_responses(writer, queue) => result,
        result = async {
            while let Some((frame, body)) = reader.next().await? {
                connection.dispatch(frame, body).await?;
            }
            Ok(())
        } => result,
    }
}

async fn write_responses(
    mut writer: FrameWriter<tls::Writer>,
    mut queue: mpsc::Receiver<(PeerFrame, Body)>,
) -> io::Result<()> {
    while let Some((frame, body)) = queue.recv().await {
        writer.push(&frame, &body)?;
        while !writer.is_full()
            && let Ok((frame, body)) = queue.try_recv()
        {
            writer.push(&frame, &body)?;
        }
        writer.flush().await?;
    }
    Ok(())
}

struct Session {
    id: u64,
    /// `None` if the session ended because the disk is full; its remaining appends are rejected.
    requests: Option<mpsc::Sender<(u64, AppendEntriesRequest<TypeConfig>)>>,
}

struct Connection {
    shared: Arc<Shared>,
    dialler: Dialler,
    responses: Responses,
    /// The running append session of each group.
    sessions: HashMap<u64, Session>,
    /// Partially received snapshots, by group.
    snapshots: HashMap<u64, BytesMut>,
    permits: Arc<Semaphore>,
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

async fn reply(responses: &Responses, request_id: u64, message: Message, body: Body) {
    let frame = PeerFrame { request_id, body: Some(message), ..Default::default() };
    // The connection may have closed, in which case the peer treats the outcome as unknown.
    responses.send((frame, body)).await.ok();
}

impl Connection {
    async fn dispatch(&mut self, frame: PeerFrame, body: Bytes) -> io::Result<()> {
        let (group, replica) = (frame.group, frame.target_replica);
        let (request_id, session) = (frame.request_id, frame.session);
        let message = frame.body.ok_or_else(|| malformed("frame"))?;
        if let Message::Append(append) = &message
            && session != 0
        {
            let request = append_request(append, body)?;
            return self.session_append(group, replica, session, request_id, request).await;
        }
        let body = match &message {
            Message::Snapshot(part) if part.size > 0 => match self.add_snapshot_chunk(group, part, &body)? {
                Some(whole) => whole,
                None => {
                    let next = Message::SnapshotReply(wire::SnapshotReply::default());
                    reply(&self.responses, request_id, next, Body::EMPTY).await;
                    return Ok(());
                }
            },
            _ => body,
        };
        let permit = self.permits.clone().acquire_owned().await.map_err(io::Error::other)?;
        let (shared, responses, node) = (self.shared.clone(), self.responses.clone(), self.dialler.node);
        tokio::spawn(async move {
            let (message, body) = handle(&shared, node, GroupId(group), replica, message, body).await;
            reply(&responses, request_id, message, body).await;
            drop(permit);
        });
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

    async fn session_append(
        &mut self,
        group: u64,
        replica: u64,
        session: u64,
        request_id: u64,
        request: AppendEntriesRequest<TypeConfig>,
    ) -> io::Result<()> {
        if self.sessions.get(&group).is_none_or(|running| running.id != session) {
            let raft = match self.shared.groups.raft(GroupId(group), replica) {
                Ok(raft) => raft,
                Err(error) => {
                    reply(&self.responses, request_id, Message::Error(error), Body::EMPTY).await;
                    return Ok(());
                }
            };
            let (requests, queue) = mpsc::channel(SESSION_DEPTH_MAX);
            tokio::spawn(run_session(raft, queue, self.responses.clone()));
            self.sessions.insert(group, Session { id: session, requests: Some(requests) });
        }
        let Some(running) = self.sessions.get_mut(&group) else { return Ok(()) };
        let full = storage_full(&self.shared, &request);
        if full.is_some() {
            running.requests = None;
        }
        let Some(requests) = &running.requests else {
            let message = full.unwrap_or_else(|| {
                error_message(Code::StorageFull, "an earlier append was rejected because the disk is full")
            });
            reply(&self.responses, request_id, message, Body::EMPTY).await;
            return Ok(());
        };
        if requests.send((request_id, request)).await.is_err() {
            // The session ended with an error that was or will be reported to its leader.
            reply(&self.responses, request_id, error_message(Code::Stopped, "append session has ended"), Body::EMPTY)
                .await;
        }
        Ok(())
    }
}

/// Feeds one leader's appends to openraft in order and answers them in order.
async fn run_session(raft: Raft, queue: mpsc::Receiver<(u64, AppendEntriesRequest<TypeConfig>)>, responses: Responses) {
    let order = Arc::new(std::sync::Mutex::new(VecDeque::new()));
    let ids = order.clone();
    let requests = stream::unfold(queue, move |mut queue| {
        let ids = ids.clone();
        async move {
            let (id, request) = queue.recv().await?;
            ids.lock().unwrap_or_else(std::sync::PoisonError::into_inner).push_back(id);
            Some((request, queue))
        }
    });
    let mut results = std::pin::pin!(raft.stream_append(Box::pin(requests)));
    while let Some(result) = results.next().await {
        let Some(id) = order.lock().unwrap_or_else(std::sync::PoisonError::into_inner).pop_front() else { return };
        let (message, has_failed) = match result {
            Ok(Ok(matching)) => (append_reply(matching), false),
            Ok(Err(error)) => (append_error(error), true),
            Err(fatal) => (error_message(Code::Stopped, fatal.to_string()), true),
        };
        reply(&responses, id, message, Body::EMPTY).await;
        if has_failed {
            return;
        }
    }
}

fn append_reply(matching: Option<LogId>) -> Message {
    let result = match matching {
        Some(id) => wire::append_reply::Result::Matching(wire_log_id(&id)),
        None => wire::append_reply::Result::MatchingNone(true),
    };
    Message::AppendReply(wire::AppendReply { result: Some(result) })
}

fn append_error(error: StreamAppendError<TypeConfig>) -> Message {
    let result = match error {
        StreamAppendError::Conflict(id) => wire::append_reply::Result::Conflict(wire_log_id(&id)),
        StreamAppendError::HigherVote(vote) => wire::append_reply::Result::HigherVote(wire_vote(&vote)),
    };
    Message::AppendReply(wire::AppendReply { result: Some(result) })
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
    let raft = match shared.groups.raft(group, replica) {
        Ok(raft) => raft,
        Err(error) => return (Message::Error(error), Body::EMPTY),
    };
    let answer = match message {
        Message::Append(append) => match append_request(&append, body) {
            Ok(request) => match storage_full(shared, &request) {
                Some(full) => Ok(full),
                None => rpc::append(&raft, request).await,
            },
            Err(error) => Err(error.to_string()),
        },
        Message::Vote(request) => rpc::vote(&raft, request, false).await,
        Message::PreVote(request) => rpc::vote(&raft, request, true).await,
        Message::Snapshot(request) => rpc::snapshot(&raft, request, body).await,
        Message::TransferLeader(request) => rpc::transfer(&raft, request).await,
        _ => Err("message is not a request".into()),
    };
    (answer.unwrap_or_else(|error| error_message(Code::Failed, error)), Body::EMPTY)
}
