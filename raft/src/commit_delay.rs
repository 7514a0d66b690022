//! Delays commit notifications so that they can piggyback on the next append.
//!
//! When there are no entries to send, openraft notifies a follower of each commit with an empty append. At low rates
//! that costs an extra frame, wake-up and reply per entry. Nothing waits for a partition follower to apply entries, so
//! the empty append is held briefly, and the next entries carry the commit index instead.

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{Stream, StreamExt, stream::Fuse};
use openraft::raft::AppendEntriesRequest;
use tokio::time::{Instant, Sleep, sleep_until};

use crate::types::{LogId, TypeConfig};

type Append = AppendEntriesRequest<TypeConfig>;

/// The appends of one session, minus commit-only appends that new entries supersede within `delay_max`.
///
/// Dropped appends get no reply: the reply to a later append covers all earlier ones.
pub(crate) struct CommitDelay<S> {
    appends: Fuse<S>,
    delay_max: Duration,
    /// Last entry sent.
    sent: Option<LogId>,
    held: Option<Append>,
    /// When the held append is sent.
    send_at: Instant,
    /// Fires at or before `send_at`.
    timer: Pin<Box<Sleep>>,
}

impl<S: Stream<Item = Append> + Unpin> CommitDelay<S> {
    pub fn new(appends: S, delay_max: Duration) -> Self {
        let send_at = Instant::now();
        Self {
            appends: appends.fuse(),
            delay_max,
            sent: None,
            held: None,
            timer: Box::pin(sleep_until(send_at)),
            send_at,
        }
    }

    /// Whether an append only carries the commit index. The first append of a session never counts, because it also
    /// probes the follower's log position.
    fn is_commit(&self, append: &Append) -> bool {
        let may_wait = !self.delay_max.is_zero() && self.sent.is_some();
        may_wait && append.entries.is_empty() && append.prev_log_id == self.sent
    }

    /// The timer is reset when it fires, not when an append is held, so a busy group does not reset it for every entry.
    fn poll_timer(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.timer.as_mut().poll(cx).is_ready() {
            if Instant::now() >= self.send_at {
                return Poll::Ready(());
            }
            self.timer.as_mut().reset(self.send_at);
        }
        Poll::Pending
    }
}

impl<S: Stream<Item = Append> + Unpin> Stream for CommitDelay<S> {
    type Item = Append;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Append>> {
        loop {
            match self.appends.poll_next_unpin(cx) {
                Poll::Ready(Some(append)) if self.is_commit(&append) => {
                    if self.held.is_none() {
                        self.send_at = Instant::now() + self.delay_max;
                    }
                    self.held = Some(append);
                }
                Poll::Ready(Some(append)) => {
                    self.held = None;
                    self.sent = append.entries.last().map(|entry| entry.log_id).or(self.sent);
                    return Poll::Ready(Some(append));
                }
                // The session is ending: send the held append first.
                Poll::Ready(None) => return Poll::Ready(self.held.take()),
                Poll::Pending => break,
            }
        }
        if self.held.is_some() && self.poll_timer(cx).is_ready() {
            return Poll::Ready(self.held.take());
        }
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{CommittedLeaderId, Entry, Vote};
    use openraft::EntryPayload;
    use tokio::sync::mpsc;

    const SHORT: Duration = Duration::from_millis(20);
    const LONG: Duration = Duration::from_secs(3_600);

    fn id(index: u64) -> LogId {
        LogId::new(CommittedLeaderId::new(1), index)
    }

    fn append(prev: u64, last: u64, commit: u64) -> Append {
        let entry = |index| Entry { log_id: id(index), payload: EntryPayload::Blank };
        Append {
            vote: Vote::new(1, 1),
            prev_log_id: Some(id(prev)),
            entries: (prev + 1..=last).map(entry).collect(),
            leader_commit: Some(id(commit)),
        }
    }

    /// The last index and the commit index of a sent append.
    fn indexes(append: &Append) -> (u64, u64) {
        let last = append.entries.last().map(|entry| entry.log_id).or(append.prev_log_id);
        (last.unwrap().index, append.leader_commit.unwrap().index)
    }

    fn session(
        delay_max: Duration,
    ) -> (mpsc::UnboundedSender<Append>, CommitDelay<impl Stream<Item = Append> + Unpin>) {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let appends = futures_util::stream::poll_fn(move |cx| receiver.poll_recv(cx));
        (sender, CommitDelay::new(appends, delay_max))
    }

    #[tokio::test(start_paused = true)]
    async fn pending_commit_piggybacks_on_the_next_entries() {
        let (leader, follower) = session(LONG);
        let begin = Instant::now();
        leader.send(append(0, 1, 0)).unwrap();
        leader.send(append(1, 1, 1)).unwrap();
        leader.send(append(1, 3, 1)).unwrap();
        drop(leader);
        let sent: Vec<_> = follower.map(|append| indexes(&append)).collect().await;
        assert_eq!(sent, [(1, 0), (3, 1)]);
        assert_eq!(begin.elapsed(), Duration::ZERO);
    }

    #[tokio::test(start_paused = true)]
    async fn newest_commit_is_sent_alone_after_the_delay() {
        let (leader, mut follower) = session(SHORT);
        leader.send(append(0, 3, 0)).unwrap();
        assert_eq!(indexes(&follower.next().await.unwrap()), (3, 0));
        let begin = Instant::now();
        leader.send(append(3, 3, 1)).unwrap();
        leader.send(append(3, 3, 3)).unwrap();
        assert_eq!(indexes(&follower.next().await.unwrap()), (3, 3));
        assert_eq!(begin.elapsed(), SHORT);
        // Repeat, now that the timer has fired once.
        leader.send(append(3, 4, 3)).unwrap();
        leader.send(append(4, 4, 4)).unwrap();
        assert_eq!(indexes(&follower.next().await.unwrap()), (4, 3));
        assert_eq!(indexes(&follower.next().await.unwrap()), (4, 4));
        assert_eq!(begin.elapsed(), SHORT * 2);
    }

    #[tokio::test(start_paused = true)]
    async fn log_probe_and_session_end_are_not_delayed() {
        let (leader, mut follower) = session(LONG);
        let begin = Instant::now();
        leader.send(append(5, 5, 4)).unwrap();
        assert_eq!(indexes(&follower.next().await.unwrap()), (5, 4));
        leader.send(append(5, 6, 4)).unwrap();
        leader.send(append(6, 6, 6)).unwrap();
        drop(leader);
        let sent: Vec<_> = follower.map(|append| indexes(&append)).collect().await;
        assert_eq!(sent, [(6, 4), (6, 6)]);
        assert_eq!(begin.elapsed(), Duration::ZERO);
    }
}
