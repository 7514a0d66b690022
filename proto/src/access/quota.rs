//! The kinds of tenant quota, with their names and their fields in the wire messages.

use crate::wire::{Quota, TenantUsage};

/// One of the limits in a [`Quota`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum QuotaKind {
    /// Partitions of all topics.
    Partitions,
    /// Bytes in the logs, counting one replica of each partition.
    StoredBytes,
    /// Events published per second.
    PublishEvents,
    /// Bytes published per second.
    PublishBytes,
    /// Connected clients.
    Connections,
    /// Leased jobs.
    RunningJobs,
    /// Circuits.
    Circuits,
    /// Policies.
    Policies,
}

/// Selects the field for a kind of quota. [`Quota`] and [`TenantUsage`] have the same field names.
macro_rules! field {
    ($kind:expr, $($message:tt)+) => {
        match $kind {
            Self::Partitions => $($message)+.partitions,
            Self::StoredBytes => $($message)+.stored_bytes,
            Self::PublishEvents => $($message)+.publish_events_per_second,
            Self::PublishBytes => $($message)+.publish_bytes_per_second,
            Self::Connections => $($message)+.connections,
            Self::RunningJobs => $($message)+.running_jobs,
            Self::Circuits => $($message)+.circuits,
            Self::Policies => $($message)+.policies,
        }
    };
}

impl QuotaKind {
    /// All kinds, in the order of their declaration.
    pub const ALL: [Self; 8] = [
        Self::Partitions,
        Self::StoredBytes,
        Self::PublishEvents,
        Self::PublishBytes,
        Self::Connections,
        Self::RunningJobs,
        Self::Circuits,
        Self::Policies,
    ];

    /// The name of its field, which errors, metrics and JSON use too.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Partitions => "partitions",
            Self::StoredBytes => "stored_bytes",
            Self::PublishEvents => "publish_events_per_second",
            Self::PublishBytes => "publish_bytes_per_second",
            Self::Connections => "connections",
            Self::RunningJobs => "running_jobs",
            Self::Circuits => "circuits",
            Self::Policies => "policies",
        }
    }

    /// The kind with this [`QuotaKind::name`].
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }

    /// Its flag in `arqon quota set`.
    #[must_use]
    pub fn flag(self) -> String {
        format!("--{}", self.name().trim_end_matches("_per_second").replace('_', "-"))
    }

    /// Whether it limits a rate, which slows clients down instead of refusing them.
    #[must_use]
    pub fn is_rate(self) -> bool {
        matches!(self, Self::PublishEvents | Self::PublishBytes)
    }

    /// Its limit in `quota`; `None` is unlimited.
    #[must_use]
    pub fn limit(self, quota: &Quota) -> Option<u64> {
        field!(self, quota)
    }

    /// Its field in `quota`.
    pub fn limit_mut(self, quota: &mut Quota) -> &mut Option<u64> {
        field!(self, &mut quota)
    }

    /// How much of it is used.
    #[must_use]
    pub fn used(self, usage: &TenantUsage) -> u64 {
        field!(self, usage)
    }

    /// An amount for people to read, such as `12` or `1.50 GiB`.
    #[must_use]
    pub fn show(self, amount: u64) -> String {
        if !matches!(self, Self::StoredBytes | Self::PublishBytes) {
            return amount.to_string();
        }
        let units = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
        match units.into_iter().find(|(_, factor)| amount >= *factor).unwrap_or(("B", 1)) {
            (unit, factor) if amount.is_multiple_of(factor) => format!("{} {unit}", amount / factor),
            (unit, factor) => format!("{:.2} {unit}", amount as f64 / factor as f64),
        }
    }
}
