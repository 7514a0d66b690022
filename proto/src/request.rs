//! Work request ids. A retry's id tells the leader that its earlier response was lost, so it revokes those jobs.
//!
//! ```text
//!   bits 63..24  random, the same for every retry
//!        23..16  retries by the worker, after its client gave up
//!         15..8  retries by the client, through a Shield
//!          7..0  retries to a node
//! ```

/// The value of `Work.request`. Of two ids for the same request, the higher is the later.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct RequestName(pub u64);

/// The layer that retries a request. The value is the bit offset of its counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resender {
    /// A client of nodes, which may be a Shield.
    ToNode = 0,
    /// A client of Shields.
    ToShield = 8,
    /// A worker, after its client gave up.
    Worker = 16,
}

const COUNT_BITS: u32 = 24;
const COUNT_MAX: u64 = 0xff;

impl RequestName {
    /// The id of a new request.
    #[must_use]
    pub fn new(random: u64) -> Self {
        Self((random | 1 << COUNT_BITS) >> COUNT_BITS << COUNT_BITS)
    }

    /// The id for a retry of this request. It stays the same once the counter saturates.
    #[must_use]
    pub fn again(self, by: Resender) -> Self {
        let count = self.0 >> by as u32;
        if self.0 == 0 || count & COUNT_MAX == COUNT_MAX { self } else { Self((count + 1) << by as u32) }
    }

    /// An upper bound on the ids that retries by `by` produce.
    #[must_use]
    pub fn last(self, by: Resender) -> Self {
        Self(self.0 | COUNT_MAX << by as u32 | ((1 << by as u32) - 1))
    }

    /// Whether the request was sent before.
    #[must_use]
    pub fn is_again(self) -> bool {
        self.0 & ((1 << COUNT_BITS) - 1) != 0
    }

    /// The part common to all retries of a request; 0 for a request without an id.
    #[must_use]
    pub fn common(self) -> u64 {
        self.0 >> COUNT_BITS
    }
}

impl crate::wire::Work {
    /// A request that only checks whether the token may work for `group`: it names no worker and asks for no jobs.
    /// Any node answers it. Older ones check `subscribe` and then refuse it as invalid.
    #[must_use]
    pub fn permission_check(topic: &str, group: &str) -> Self {
        Self { topic: topic.to_owned(), group: group.to_owned(), ..Self::default() }
    }

    /// Whether it is a [`Self::permission_check`].
    #[must_use]
    pub fn is_permission_check(&self) -> bool {
        self.jobs_max == 0 && self.worker.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_retry_has_a_higher_id() {
        let first = RequestName::new(u64::MAX);
        let to_node = first.again(Resender::ToNode).again(Resender::ToNode);
        let to_shield = first.again(Resender::ToShield);
        let by_worker = to_shield.again(Resender::Worker);
        let names =
            [first, to_node, first.last(Resender::ToNode), to_shield, by_worker, by_worker.last(Resender::Worker)];
        assert!(names.is_sorted_by(|one, next| one.0 < next.0), "{names:x?}");
        assert!(names.iter().all(|name| name.common() == first.common() && name.is_again() == (*name != first)));
        assert_eq!(first.last(Resender::ToNode).again(Resender::ToNode), first.last(Resender::ToNode));
        assert_eq!(RequestName(0).again(Resender::ToNode), RequestName(0), "a request without an id does not get one");
        assert_ne!(RequestName::new(0).common(), 0);
    }
}
