//! The two durability settings in which other systems are measured.

/// When the servers fsync.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sync {
    /// In the background, as NATS and Kafka do by default.
    Default,
    /// Before every acknowledgement.
    Always,
}
