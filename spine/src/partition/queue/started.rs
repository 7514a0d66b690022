//! Tracks which leased jobs their workers report as not started. This is kept only in the leader's memory: after a
//! leader change, all leased jobs count as started.
//!
//! ```text
//!   granted --reported unstarted--> unstarted --reported begun--> begun        (until the lease ends)
//!      '----------------------reported begun----------------------^
//! ```
//!
//! A begun job never goes back to unstarted. Otherwise a delayed message could make a job that crashes its worker look
//! untouched, and the job would be redelivered forever.

use crate::state::Ranges;

#[derive(Debug, Default)]
pub(super) struct Begun {
    begun: Ranges<()>,
    /// Unstarted jobs, each with the connection that reported it; 0 if no worker has the job.
    unstarted: Ranges<u64>,
}

impl Begun {
    /// Marks these jobs as started, or possibly started.
    pub(super) fn begin(&mut self, first: u64, end: u64) {
        self.forget(first, end);
        self.begun.insert(first, end, &());
    }

    /// Marks these jobs as unstarted, unless they are already marked as started.
    pub(super) fn hold(&mut self, first: u64, end: u64, connection: u64) {
        self.unstarted.remove(first, end);
        let mut next = first;
        for (from, to, ()) in self.begun.within(first, end) {
            self.unstarted.insert(next, from, &connection);
            next = to;
        }
        self.unstarted.insert(next, end, &connection);
    }

    /// Forgets these jobs because their leases have ended.
    pub(super) fn forget(&mut self, first: u64, end: u64) {
        self.begun.remove(first, end);
        self.unstarted.remove(first, end);
    }

    /// Whether the worker has said that it has not started the job.
    pub(super) fn is_unstarted(&self, offset: u64) -> bool {
        self.unstarted.get(offset).is_some()
    }

    /// The ranges of unstarted jobs that were reported over `connection`.
    pub(super) fn prefetched_over(&self, connection: u64) -> impl Iterator<Item = (u64, u64)> {
        self.unstarted.iter().filter(move |(.., by)| **by == connection).map(|(first, end, _)| (first, end))
    }

    /// Splits `first..end` into ranges, each with whether it is unstarted.
    pub(super) fn divide(&self, first: u64, end: u64) -> Vec<(u64, u64, bool)> {
        let (mut out, mut next) = (Vec::new(), first);
        for (from, to, _) in self.unstarted.within(first, end) {
            if next < from {
                out.push((next, from, false));
            }
            out.push((from, to, true));
            next = to;
        }
        if next < end {
            out.push((next, end, false));
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_begun_stays_so_until_its_lease_ends() {
        let mut begun = Begun::default();
        assert_eq!(begun.divide(0, 10), [(0, 10, false)], "whoever tells nothing may have begun");
        begun.hold(2, 8, 1);
        begun.begin(4, 5);
        begun.hold(0, 10, 1);
        assert_eq!(begun.divide(1, 12), [(1, 4, true), (4, 5, false), (5, 10, true), (10, 12, false)]);
        begun.forget(4, 6);
        assert_eq!(begun.divide(0, 10), [(0, 4, true), (4, 6, false), (6, 10, true)]);
        begun.hold(4, 5, 1);
        assert_eq!(begun.divide(4, 6), [(4, 5, true), (5, 6, false)]);
    }
}
