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

use arqon_spine_core::state::Ranges;

/// Which of a group's leased jobs are started and which are only prefetched.
#[derive(Debug, Default)]
pub(crate) struct StartedJobs {
    started: Ranges<()>,
    /// Unstarted jobs, each with the connection that reported it; 0 if no worker has reported it.
    unstarted: Ranges<u64>,
}

impl StartedJobs {
    /// Marks these jobs as started, or possibly started.
    pub(crate) fn mark_started(&mut self, first: u64, end: u64) {
        self.forget(first, end);
        self.started.insert(first, end, &());
    }

    /// Marks these jobs as unstarted, unless they are already marked as started.
    pub(crate) fn mark_unstarted(&mut self, first: u64, end: u64, connection: u64) {
        self.unstarted.remove(first, end);
        let mut next = first;
        for (from, to, ()) in self.started.within(first, end) {
            self.unstarted.insert(next, from, &connection);
            next = to;
        }
        self.unstarted.insert(next, end, &connection);
    }

    /// Forgets these jobs because their leases have ended.
    pub(crate) fn forget(&mut self, first: u64, end: u64) {
        self.started.remove(first, end);
        self.unstarted.remove(first, end);
    }

    /// Whether the worker has said that it has not started the job.
    pub(crate) fn is_unstarted(&self, offset: u64) -> bool {
        self.unstarted.get(offset).is_some()
    }

    /// The ranges of unstarted jobs that were reported over `connection`.
    pub(crate) fn prefetched_on_connection(&self, connection: u64) -> impl Iterator<Item = (u64, u64)> {
        self.unstarted.iter().filter(move |(.., by)| **by == connection).map(|(first, end, _)| (first, end))
    }

    /// Splits `first..end` into ranges, each with whether it is unstarted.
    pub(crate) fn split(&self, first: u64, end: u64) -> Vec<(u64, u64, bool)> {
        let mut out = Vec::new();
        let mut next = first;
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
    fn a_started_job_stays_started_until_its_lease_ends() {
        let mut started = StartedJobs::default();
        assert_eq!(started.split(0, 10), [(0, 10, false)], "a job without a report counts as started");
        started.mark_unstarted(2, 8, 1);
        started.mark_started(4, 5);
        started.mark_unstarted(0, 10, 1);
        assert_eq!(started.split(1, 12), [(1, 4, true), (4, 5, false), (5, 10, true), (10, 12, false)]);
        started.forget(4, 6);
        assert_eq!(started.split(0, 10), [(0, 4, true), (4, 6, false), (6, 10, true)]);
        started.mark_unstarted(4, 5, 1);
        assert_eq!(started.split(4, 6), [(4, 5, true), (5, 6, false)]);
    }
}
