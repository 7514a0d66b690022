//! Lets a busy follower apply its entries in batches.
//!
//! Each append carries the commit index of the one before, so a follower would apply entry by entry, at the cost of two
//! task switches each. Nothing waits for a partition follower to apply entries, unless a client reads from it. So the
//! follower withholds most commit indexes from openraft. This is safe, because any later one covers them. The log
//! still records each one: recovery can skip and repair a damaged entry only if it is known to be committed.

use std::time::Duration;

use antidote::Mutex;
use openraft::raft::AppendEntriesRequest;
use tokio::time::Instant;

use crate::types::{LogId, TypeConfig};

/// A commit index is used once this many entries or bytes have arrived since the last one, or after the delay.
const ENTRY_COUNT_MAX: usize = 64;
const SIZE_MAX: usize = 256 << 10;
/// After a read from this replica, every commit index is used for this long. Longer than any long poll.
const READ_TIME: Duration = Duration::from_millis(2 * arqon_proto::limits::POLL_WAIT_MS_MAX as u64);

/// The commit indexes that one replica has withheld.
pub(crate) struct ApplyDelay {
    delay_max: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// When the first of them arrived.
    since: Option<Instant>,
    entry_count: usize,
    size: usize,
    read_at: Option<Instant>,
}

impl ApplyDelay {
    pub(crate) fn new(delay_max: Duration) -> Self {
        Self { delay_max, state: Mutex::default() }
    }

    /// Suspends the delay, because a client reads from this replica.
    pub(crate) fn note_read(&self) {
        self.state.lock().read_at = Some(Instant::now());
    }

    /// Takes the commit index out of an append of `size` bytes, if it can wait. It is before the append's last entry.
    pub(crate) fn withhold(&self, append: &mut AppendEntriesRequest<TypeConfig>, size: usize) -> Option<LogId> {
        // The leader sends another commit index only if it has yet to commit one of these entries.
        let is_followed = append.entries.last().is_some_and(|last| Some(last.log_id) > append.leader_commit);
        let now = Instant::now();
        let mut state = self.state.lock();
        state.entry_count += append.entries.len();
        state.size += size;
        let is_due = now - *state.since.get_or_insert(now) >= self.delay_max
            || state.entry_count >= ENTRY_COUNT_MAX
            || state.size >= SIZE_MAX
            || state.read_at.is_some_and(|at| now - at < READ_TIME);
        if is_followed && !is_due {
            return append.leader_commit.take();
        }
        *state = State { read_at: state.read_at, ..State::default() };
        None
    }
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;

    use super::*;
    use crate::types::{CommittedLeaderId, Entry, Vote};

    const LONG: Duration = Duration::from_secs(3_600);

    /// Whether the commit index of an append with the entries after `prev`, through `last`, is used.
    fn is_used(delay: &ApplyDelay, prev: u64, last: u64, commit: u64, size: usize) -> bool {
        let id = |index| LogId::new(CommittedLeaderId::new(1), index);
        let mut append = AppendEntriesRequest {
            vote: Vote::new(1, 1),
            prev_log_id: Some(id(prev)),
            entries: (prev + 1..=last).map(|index| Entry { log_id: id(index), payload: EntryPayload::Blank }).collect(),
            leader_commit: Some(id(commit)),
        };
        let withheld = delay.withhold(&mut append, size);
        assert_eq!(withheld.xor(append.leader_commit), Some(id(commit)));
        withheld.is_none()
    }

    #[test]
    fn commit_indexes_are_used_at_the_limits() {
        let delay = ApplyDelay::new(LONG);
        let used: Vec<u64> = (0..130).filter(|prev| is_used(&delay, *prev, prev + 1, *prev, 10)).collect();
        assert_eq!(used, [63, 127]);
        assert!(is_used(&delay, 130, 131, 130, SIZE_MAX));
        assert!(is_used(&ApplyDelay::new(Duration::ZERO), 0, 1, 0, 10));
    }

    #[test]
    fn the_last_commit_index_is_always_used() {
        let delay = ApplyDelay::new(LONG);
        assert!(!is_used(&delay, 0, 1, 0, 10));
        assert!(is_used(&delay, 1, 1, 1, 0), "a commit notification");
        assert!(is_used(&delay, 1, 3, 3, 10), "the last append of a follower that catches up");
    }

    #[test]
    fn a_reader_gets_every_commit() {
        let delay = ApplyDelay::new(LONG);
        delay.note_read();
        assert!((0..3).all(|prev| is_used(&delay, prev, prev + 1, prev, 10)));
    }
}
