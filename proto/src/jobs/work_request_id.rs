//! Work request ids. A retry's id tells the leader that the response to an earlier attempt was lost. The leader then
//! revokes the leases that it granted in that response.
//!
//! ```text
//!   bits 63..24  random, the same for every retry
//!        23..16  retries by the worker, after its client gave up
//!         15..8  retries by the client, through a Shield
//!          7..0  retries to a node
//! ```

/// The value of `Work.request`. Of two ids for the same request, the higher is the later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct WorkRequestId(pub u64);

/// The layer that retries a request. The value is the bit offset of its counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryLayer {
    /// A client of nodes, which may be a Shield.
    ToNode = 0,
    /// A client of Shields.
    ToShield = 8,
    /// A worker, after its client gave up.
    Worker = 16,
}

const COUNT_BITS: u32 = 24;
const COUNT_MAX: u64 = 0xff;

impl WorkRequestId {
    /// The id of a new request.
    #[must_use]
    pub fn new(random: u64) -> Self {
        Self((random | 1 << COUNT_BITS) >> COUNT_BITS << COUNT_BITS)
    }

    /// The id for a retry of this request. It stays the same once the counter saturates.
    #[must_use]
    pub fn next_retry(self, by: RetryLayer) -> Self {
        let count = self.0 >> by as u32;
        if self.0 == 0 || count & COUNT_MAX == COUNT_MAX { self } else { Self((count + 1) << by as u32) }
    }

    /// An upper bound on the ids that retries by `by` produce.
    #[must_use]
    pub fn max_retry_id(self, by: RetryLayer) -> Self {
        Self(self.0 | COUNT_MAX << by as u32 | ((1 << by as u32) - 1))
    }

    /// Whether the request was sent before.
    #[must_use]
    pub fn is_retry(self) -> bool {
        self.0 & ((1 << COUNT_BITS) - 1) != 0
    }

    /// The part common to all retries of a request; 0 for a request without an id.
    #[must_use]
    pub fn base_id(self) -> u64 {
        self.0 >> COUNT_BITS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_retry_has_a_higher_id() {
        let first = WorkRequestId::new(u64::MAX);
        let to_node = first.next_retry(RetryLayer::ToNode).next_retry(RetryLayer::ToNode);
        let to_shield = first.next_retry(RetryLayer::ToShield);
        let by_worker = to_shield.next_retry(RetryLayer::Worker);
        let ids = [
            first,
            to_node,
            first.max_retry_id(RetryLayer::ToNode),
            to_shield,
            by_worker,
            by_worker.max_retry_id(RetryLayer::Worker),
        ];
        assert!(ids.is_sorted_by(|one, next| one.0 < next.0), "{ids:x?}");
        assert!(ids.iter().all(|id| id.base_id() == first.base_id() && id.is_retry() == (*id != first)));
        assert_eq!(
            first.max_retry_id(RetryLayer::ToNode).next_retry(RetryLayer::ToNode),
            first.max_retry_id(RetryLayer::ToNode)
        );
        assert_eq!(
            WorkRequestId(0).next_retry(RetryLayer::ToNode),
            WorkRequestId(0),
            "a request without an id does not get one"
        );
        assert_ne!(WorkRequestId::new(0).base_id(), 0);
    }
}
