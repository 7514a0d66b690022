//! Proves for a linearizable read that a quorum has answered requests which were sent after the read began.
//!
//! openraft checks this too, but matches replies to requests by their last log id. A commit notification has the same
//! last log id as the append before it, so a delayed reply to that append also counts for the notification, and a
//! deposed leader could serve a stale read. Here each reply counts only for its own request. openraft 0.10.2 corrects
//! its check, and makes this module unnecessary.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicU64, Ordering::SeqCst},
};

use tokio::sync::watch;

/// When a request was sent: in which term, and after how many reads had begun.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Round {
    pub term: u64,
    pub number: u64,
}

/// The rounds of one replica.
#[derive(Default)]
pub(crate) struct ReadRounds {
    number: AtomicU64,
    /// The newest round in which each other replica has accepted this one as its leader.
    accepted: watch::Sender<BTreeMap<u64, Round>>,
}

impl ReadRounds {
    /// Begins a round for a read, and returns its number.
    pub(crate) fn begin(&self) -> u64 {
        self.number.fetch_add(1, SeqCst) + 1
    }

    /// The round of a request in `term`. Call it before the request is sent.
    pub(crate) fn current(&self, term: u64) -> Round {
        Round { term, number: self.number.load(SeqCst) }
    }

    /// Records that `replica` has accepted the leader of a request from `round`.
    pub(crate) fn record(&self, replica: u64, round: Round) {
        self.accepted.send_if_modified(|accepted| {
            let is_newer = accepted.get(&replica).is_none_or(|newest| *newest < round);
            if is_newer {
                accepted.retain(|_, other| other.term >= round.term);
                accepted.insert(replica, round);
            }
            is_newer
        });
    }

    /// Waits until a majority of each set of `voters` has accepted `leader` in `round`, or later in the same term.
    pub(crate) async fn confirmed(&self, round: Round, leader: u64, voters: &[BTreeSet<u64>]) {
        let has_quorum = |accepted: &BTreeMap<u64, Round>| {
            let is_fresh = |newest: &Round| newest.term == round.term && newest.number >= round.number;
            let counts = |voter: &&u64| **voter == leader || accepted.get(voter).is_some_and(is_fresh);
            voters.iter().all(|set| set.iter().filter(counts).count() > set.len() / 2)
        };
        self.accepted.subscribe().wait_for(has_quorum).await.expect("self holds the sender");
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_read_needs_later_requests_of_its_term_in_both_sets_of_voters() {
        let rounds = ReadRounds::default();
        let before = rounds.current(4);
        let read = Round { term: 4, number: rounds.begin() };
        let voters = [BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 4, 5])];
        let is_confirmed = || rounds.confirmed(read, 1, &voters).now_or_never().is_some();
        rounds.record(2, rounds.current(4));
        rounds.record(4, before);
        rounds.record(5, rounds.current(3));
        assert!(!is_confirmed());
        rounds.record(4, rounds.current(4));
        rounds.record(4, before);
        assert!(is_confirmed());
    }
}
