//! The background task of a consumer group member: sends heartbeats, receives assignments and commits offsets.
//!
//! ```text
//!   GroupConsumer --Command--> Member --ConsumerSync: a long poll, plus one request for commits--> any server
//!         ^------Assignment------'
//! ```

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use antidote::{Mutex, MutexGuard};
use arqon_proto::wire;
use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep, sleep_until, timeout},
};
use wire::frame::Body;

use crate::{
    error::{Error, timed_out},
    transport::router::{Router, Target},
};

/// Timeout for the final commit and leave request.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Marks a partition without a committed offset.
const NONE: u64 = u64::MAX;

/// A member's processed and committed offsets in one assigned partition.
#[derive(Debug)]
pub(crate) struct Progress {
    pub(crate) partition: u32,
    pub(crate) epoch: u64,
    pub(crate) recoveries: u32,
    /// All events before this offset are processed.
    done: AtomicU64,
    committed: AtomicU64,
}

impl Progress {
    pub(crate) fn new(partition: u32, epoch: u64, recoveries: u32, done: u64, is_committed: bool) -> Self {
        let committed = AtomicU64::new(if is_committed { done } else { NONE });
        Self { partition, epoch, recoveries, done: AtomicU64::new(done), committed }
    }

    pub(crate) fn set(&self, done: u64) {
        self.done.store(done, Relaxed);
    }

    /// Moves past offsets that hold no event, unless the application has set another offset than `from`.
    pub(crate) fn skip(&self, from: u64, to: u64) {
        _ = self.done.compare_exchange(from, to, Relaxed, Relaxed);
    }
}

/// The progress of every partition that is being read.
#[derive(Clone, Debug, Default)]
pub(crate) struct ProgressMap(Arc<Mutex<BTreeMap<u32, Arc<Progress>>>>);

impl ProgressMap {
    pub(crate) fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, Arc<Progress>>> {
        self.0.lock()
    }
}

/// A command from the consumer to its member task. The member leaves the group when all senders are dropped.
pub(crate) enum Command {
    /// Commits all offsets, and replies with the partitions whose commit was rejected.
    Commit(oneshot::Sender<Result<Vec<u32>, Error>>),
    /// Commits a partition's offset and releases the partition.
    Release(Arc<Progress>),
    /// Releases a partition that was never read.
    ReleaseUnread(wire::ConsumerPartition),
}

/// The member's latest assignment, or its fatal error.
#[derive(Clone, Debug, Default)]
pub(crate) struct Assignment {
    pub(crate) shares: Vec<wire::ConsumerShare>,
    pub(crate) failed: Option<Error>,
}

/// An in-flight request, tagged with the member's join count.
type PendingSync = BoxFuture<'static, (u64, Result<wire::ConsumerAssignment, Error>)>;

/// The commits and releases of one request.
#[derive(Default)]
struct CommitBatch {
    progresses: Vec<(Arc<Progress>, u64)>,
    returned: Vec<wire::ConsumerPartition>,
    replies: Vec<oneshot::Sender<Result<Vec<u32>, Error>>>,
}

/// A group member's settings, and the channels between its background task and the consumer.
pub(crate) struct Member {
    pub(crate) router: Arc<Router>,
    pub(crate) topic: Arc<str>,
    pub(crate) topic_id: Bytes,
    pub(crate) group: String,
    pub(crate) name: String,
    pub(crate) session: Duration,
    pub(crate) commit_interval: Option<Duration>,
    pub(crate) progresses: ProgressMap,
    pub(crate) assignment_watch: watch::Sender<Assignment>,
    pub(crate) commands: mpsc::UnboundedReceiver<Command>,
}

/// The state of one group session.
struct State {
    id: Bytes,
    /// How many times the member has joined before.
    join_count: u64,
    is_joining: bool,
    known: u64,
    sequence: u64,
    /// The contents of the next commit request.
    next: CommitBatch,
    is_due: bool,
}

impl State {
    fn new(join_count: u64) -> Self {
        let id = Bytes::copy_from_slice(&rand::random::<[u8; 16]>());
        Self { id, join_count, is_joining: true, known: 0, sequence: 0, next: CommitBatch::default(), is_due: false }
    }
}

impl Member {
    /// Runs until the order channel closes, then leaves the group.
    ///
    /// # Errors
    /// The final commit could not be sent.
    pub(crate) async fn run(mut self) -> Result<(), Error> {
        let mut state = State::new(0);
        let mut poll = Some(self.poll(&state));
        let mut commit_batch: Option<(CommitBatch, PendingSync)> = None;
        let interval = self.commit_interval.unwrap_or(Duration::MAX);
        let interval_max = Duration::from_secs(365 * 24 * 3600);
        let mut commit_at = Instant::now() + interval.min(interval_max);
        loop {
            if commit_batch.is_none() && state.is_due && !state.is_joining {
                commit_batch = self.commit_batch(&mut state, false);
            }
            tokio::select! {
                (join_count, answer) = next(poll.as_mut()) => {
                    poll = None;
                    if join_count == state.join_count {
                        self.on_response(&mut state, answer, true).await;
                    }
                    if self.assignment_watch.borrow().failed.is_none() {
                        poll = Some(self.poll(&state));
                    }
                }
                (join_count, answer) = next(commit_batch.as_mut().map(|(_, pending)| pending)) => {
                    let Some((done, _)) = commit_batch.take() else { continue };
                    settle(&mut state, done, &answer, join_count);
                    if join_count == state.join_count {
                        self.on_response(&mut state, answer, false).await;
                    }
                }
                command = self.commands.recv() => match command {
                    Some(command) => self.take(&mut state, command),
                    None => break,
                },
                () = sleep_until(commit_at) => {
                    state.is_due = true;
                    commit_at = Instant::now() + interval.min(interval_max);
                }
            }
        }
        drop(poll);
        let leave = async {
            if let Some((done, pending)) = commit_batch {
                let (join_count, answer) = pending.await;
                settle(&mut state, done, &answer, join_count);
            }
            match self.commit_batch(&mut state, true) {
                Some((_, pending)) => pending.await.1.map(drop),
                None => Ok(()),
            }
        };
        let late = |_| Err(timed_out(&format!("leaving group {}", self.group), "no response"));
        timeout(LEAVE_TIMEOUT, leave).await.unwrap_or_else(late)
    }

    fn take(&self, state: &mut State, command: Command) {
        state.is_due = true;
        match command {
            Command::Commit(reply) => state.next.replies.push(reply),
            Command::Release(progress) => {
                state
                    .next
                    .returned
                    .push(wire::ConsumerPartition { partition: progress.partition, epoch: progress.epoch });
                let done = progress.done.load(Relaxed);
                state.next.progresses.push((progress, done));
            }
            Command::ReleaseUnread(share) => state.next.returned.push(share),
        }
    }

    async fn on_response(&self, state: &mut State, answer: Result<wire::ConsumerAssignment, Error>, is_poll: bool) {
        match answer {
            Ok(assignment) if assignment.expired => {
                tracing::debug!(topic = %self.topic, group = self.group, "session expired; rejoining the group");
                *state = State::new(state.join_count + 1);
                self.assignment_watch.send_modify(|assignment_watch| assignment_watch.shares.clear());
            }
            // Only polls update the assignment, because two responses could arrive out of order.
            Ok(assignment) if is_poll => {
                (state.is_joining, state.known) = (false, assignment.version);
                self.assignment_watch.send_if_modified(|assignment_watch| {
                    let has_changed = assignment_watch.shares != assignment.shares;
                    assignment_watch.shares = assignment.shares;
                    has_changed
                });
            }
            Ok(_) => {}
            Err(error) if error.is_transient() => {
                tracing::debug!(topic = %self.topic, group = self.group, %error, "group request failed; retrying");
                if is_poll {
                    sleep(self.router.options.backoff_max).await;
                }
            }
            Err(error) => {
                _ = self
                    .assignment_watch
                    .send_if_modified(|assignment_watch| assignment_watch.failed.replace(error).is_none())
            }
        }
    }

    fn sync(&self, state: &State) -> wire::ConsumerSync {
        wire::ConsumerSync {
            topic: self.topic.to_string(),
            topic_id: self.topic_id.clone(),
            group: self.group.clone(),
            member: state.id.clone(),
            session_ms: u32::try_from(self.session.as_millis()).unwrap_or(u32::MAX),
            ..Default::default()
        }
    }

    /// Long-polls for an assignment change.
    fn poll(&self, state: &State) -> PendingSync {
        let client = self.name.clone();
        let wait_ms =
            if state.is_joining { 0 } else { u32::try_from(self.session.as_millis() / 3).unwrap_or(u32::MAX) };
        let sync = self.sync(state);
        self.send_sync(
            state,
            wire::ConsumerSync { joining: state.is_joining, client, known: state.known, wait_ms, ..sync },
        )
    }

    /// Sends the pending commits and releases.
    fn commit_batch(&self, state: &mut State, leaving: bool) -> Option<(CommitBatch, PendingSync)> {
        state.is_due = false;
        let mut commit_batch = std::mem::take(&mut state.next);
        let assignment_watch = self.assignment_watch.borrow().clone();
        let is_ours = |progress: &Progress| {
            assignment_watch
                .shares
                .iter()
                .any(|share| share.partition == progress.partition && share.epoch == progress.epoch)
        };
        // An entry may have been added just as its partition was lost.
        self.progresses.lock().retain(|_, progress| is_ours(progress));
        commit_batch
            .progresses
            .extend(self.progresses.lock().values().map(|progress| (progress.clone(), progress.done.load(Relaxed))));
        commit_batch.progresses.retain(|(progress, done)| progress.committed.load(Relaxed) != *done);
        if commit_batch.progresses.is_empty() && commit_batch.returned.is_empty() && !leaving {
            commit_batch.replies.into_iter().for_each(|reply| drop(reply.send(Ok(Vec::new()))));
            return None;
        }
        state.sequence += 1;
        let commit = |(progress, offset): &(Arc<Progress>, u64)| wire::ConsumerCommit {
            partition: progress.partition,
            epoch: progress.epoch,
            position: Some(wire::ConsumerPosition {
                offset: *offset,
                recoveries: progress.recoveries,
                metadata: Bytes::new(),
            }),
            ..Default::default()
        };
        let commits = commit_batch.progresses.iter().map(commit).collect();
        let sequence = state.sequence;
        let returned = commit_batch.returned.clone();
        let sync = self.sync(state);
        let pending = self.send_sync(state, wire::ConsumerSync { sequence, commits, returned, leaving, ..sync });
        Some((commit_batch, pending))
    }

    fn send_sync(&self, state: &State, sync: wire::ConsumerSync) -> PendingSync {
        let router = self.router.clone();
        let join_count = state.join_count;
        let what = format!("group {} of {}", self.group, self.topic);
        async move {
            let wait_ms = sync.wait_ms;
            let answer =
                match router.request(&Target::Any, &Body::ConsumerSync(Box::new(sync)), &[], wait_ms, &what).await {
                    Ok((Body::ConsumerAssignment(assignment), _)) => Ok(assignment),
                    Ok(_) => Err(Error::unexpected(&what)),
                    Err(error) => Err(error),
                };
            (join_count, answer)
        }
        .boxed()
    }
}

/// Notifies the commit waiters, and keeps whatever must be resent.
fn settle(
    state: &mut State,
    commit_batch: CommitBatch,
    answer: &Result<wire::ConsumerAssignment, Error>,
    join_count: u64,
) {
    match answer {
        Ok(assignment) => {
            let is_refused =
                |progress: &Progress| assignment.expired || assignment.refused.contains(&progress.partition);
            let (refused, taken): (Vec<_>, Vec<_>) =
                commit_batch.progresses.into_iter().partition(|(progress, _)| is_refused(progress));
            taken.iter().for_each(|(progress, done)| progress.committed.store(*done, Relaxed));
            // After a lost response, the retry finds released partitions reassigned. The commit still succeeded.
            let is_returned = |progress: &Progress| {
                commit_batch.returned.iter().any(|returned| returned.partition == progress.partition)
            };
            let refused = refused.iter().filter(|(progress, _)| !is_returned(progress));
            let refused: Vec<u32> = refused.map(|(progress, _)| progress.partition).collect();
            commit_batch.replies.into_iter().for_each(|reply| drop(reply.send(Ok(refused.clone()))));
        }
        Err(error) => {
            commit_batch.replies.into_iter().for_each(|reply| drop(reply.send(Err(error.clone()))));
            if error.is_transient() && join_count == state.join_count && !commit_batch.returned.is_empty() {
                let is_returned = |progress: &Progress| {
                    commit_batch.returned.iter().any(|returned| returned.partition == progress.partition)
                };
                state
                    .next
                    .progresses
                    .extend(commit_batch.progresses.into_iter().filter(|(progress, _)| is_returned(progress)));
                state.next.returned.extend(commit_batch.returned);
                state.is_due = true;
            }
        }
    }
}

async fn next(pending: Option<&mut PendingSync>) -> (u64, Result<wire::ConsumerAssignment, Error>) {
    match pending {
        Some(pending) => pending.await,
        None => std::future::pending().await,
    }
}
