//! Links between hosts.

use std::collections::BTreeMap;

use crate::system::HostId;

/// One direction between two hosts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    /// All packets are dropped.
    pub is_cut: bool,
    /// Percentage of packets that are dropped and retransmitted.
    pub loss_percent: u64,
    /// Minimum and maximum packet delay, in ns.
    pub delay_ns: (u64, u64),
}

impl Link {
    /// A healthy local network.
    pub const HEALTHY: Self = Self { is_cut: false, loss_percent: 0, delay_ns: (60_000, 400_000) };
    const LOOPBACK: Self = Self { is_cut: false, loss_percent: 0, delay_ns: (10_000, 30_000) };
}

/// All links. A link is healthy unless it was changed.
#[derive(Default)]
pub struct Links {
    changed: BTreeMap<(HostId, HostId), Link>,
}

impl Links {
    /// The link from one host to another.
    #[must_use]
    pub fn between(&self, from: HostId, to: HostId) -> Link {
        if from == to { Link::LOOPBACK } else { self.changed.get(&(from, to)).copied().unwrap_or(Link::HEALTHY) }
    }

    /// Changes one direction.
    pub fn change(&mut self, from: HostId, to: HostId, change: impl FnOnce(&mut Link)) {
        let mut link = self.between(from, to);
        change(&mut link);
        self.changed.insert((from, to), link);
    }

    /// Heals all links.
    pub fn heal(&mut self) {
        self.changed.clear();
    }
}
