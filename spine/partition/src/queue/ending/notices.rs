//! Tells workers at once that a job they hold was cancelled.
//!
//! A worker long-polls under its name. Notices live only in this leader's memory: a worker that misses one learns of
//! the cancellation from its next lease renewal.

use std::collections::BTreeMap;

use arqon_proto::wire::LeaseRef;
use tokio::{sync::oneshot, time::Instant};

/// The map is not swept while it is smaller than this.
const SWEEP_COUNT_MIN: usize = 64;

/// One worker of one queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Recipient {
    pub(crate) queue_id: u64,
    pub(crate) group: String,
    pub(crate) worker: String,
}

/// A lease revoked by a cancellation.
pub(crate) struct Notice {
    pub(crate) recipient: Recipient,
    pub(crate) lease: LeaseRef,
    /// By then the worker has renewed its lease, or is gone.
    pub(crate) expires_at: Instant,
}

/// One worker's undelivered cancellation notices and its open polls.
#[derive(Default)]
struct Mailbox {
    undelivered: Vec<(LeaseRef, Instant)>,
    /// Several processes may use the same worker name.
    polls: Vec<oneshot::Sender<Vec<LeaseRef>>>,
}

impl Mailbox {
    fn deliver(&mut self) {
        if self.undelivered.is_empty() {
            return self.polls.retain(|poll| !poll.is_closed());
        }
        let leases: Vec<_> = self.undelivered.iter().map(|(lease, _)| *lease).collect();
        if self.polls.drain(..).filter_map(|poll| poll.send(leases.clone()).ok()).count() > 0 {
            self.undelivered.clear();
        }
    }
}

/// Cancellation notices, by worker.
#[derive(Default)]
pub(crate) struct Notices {
    mailboxes: BTreeMap<Recipient, Mailbox>,
    count_after_sweep: usize,
}

impl Notices {
    pub(crate) fn post(&mut self, notice: Notice, now: Instant) {
        let mailbox = self.mailbox(notice.recipient, now);
        mailbox.undelivered.retain(|(_, expires_at)| *expires_at > now);
        mailbox.undelivered.push((notice.lease, notice.expires_at));
        mailbox.deliver();
    }

    /// Answers `poll` as soon as there is a notice for `recipient`.
    pub(crate) fn poll(&mut self, recipient: Recipient, poll: oneshot::Sender<Vec<LeaseRef>>, now: Instant) {
        let mailbox = self.mailbox(recipient, now);
        mailbox.polls.push(poll);
        mailbox.deliver();
    }

    /// Drops the mailboxes of departed workers whenever the map has doubled, which bounds it at constant amortised
    /// cost.
    fn mailbox(&mut self, recipient: Recipient, now: Instant) -> &mut Mailbox {
        if self.mailboxes.len() >= (2 * self.count_after_sweep).max(SWEEP_COUNT_MIN) {
            self.mailboxes.retain(|_, mailbox| {
                mailbox.polls.iter().any(|poll| !poll.is_closed())
                    || mailbox.undelivered.iter().any(|(_, expires_at)| *expires_at > now)
            });
            self.count_after_sweep = self.mailboxes.len();
        }
        self.mailboxes.entry(recipient).or_default()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn recipient(worker: impl ToString) -> Recipient {
        Recipient { queue_id: 1, group: "g".into(), worker: worker.to_string() }
    }

    #[test]
    fn a_notice_outlasts_an_abandoned_poll_and_departed_workers_are_forgotten() {
        let mut notices = Notices::default();
        let now = Instant::now();
        let lease = LeaseRef { offset: 7, attempt: 1 };
        notices.poll(recipient("a"), oneshot::channel().0, now);
        notices.post(Notice { recipient: recipient("a"), lease, expires_at: now + Duration::from_secs(30) }, now);
        (0..10_000).for_each(|worker| notices.poll(recipient(worker), oneshot::channel().0, now));
        assert!(notices.mailboxes.len() <= SWEEP_COUNT_MIN);

        let (poll, mut answer) = oneshot::channel();
        notices.poll(recipient("a"), poll, now);
        assert_eq!(answer.try_recv().unwrap(), [lease]);
    }
}
