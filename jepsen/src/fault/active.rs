//! An active fault.

use tokio::time::Instant;

use super::{Fault, clock::Skew, upgrade::Upgrade};

/// The action that ends or advances a fault.
#[derive(Clone, Debug)]
pub enum Undo {
    /// Start the nodes.
    Start,
    /// SIGCONT.
    Continue {
        /// When the node was paused.
        since: Instant,
    },
    /// Stop dropping packets.
    Packets,
    /// Remove the bandwidth limit.
    Speed,
    /// Stop reordering packets. Holds the number that had arrived out of order before the fault.
    Order(u64),
    /// Stop injecting disk faults, and restart the node if it failed to start.
    Disk,
    /// Run the next step of the upgrade.
    Upgrade(Upgrade),
    /// Apply the next clock change.
    Clock(Skew),
    /// Nothing: the fault is already over.
    Nothing,
}

/// An active fault.
#[derive(Clone, Debug)]
pub struct Active {
    pub fault: Fault,
    /// The node named in the history; 0 if the fault is not about a single node.
    pub label: u64,
    /// Nodes that other faults must leave alone meanwhile.
    pub nodes: Vec<u64>,
    pub until: Instant,
    pub undo: Undo,
}
