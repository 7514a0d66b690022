//! The value of `cleanup.policy`.

use super::{FOREVER_MS, catalog::items};
use crate::wire::TopicConfig;

/// With neither item, a topic keeps every record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanupPolicy {
    /// The list has `compact`.
    pub compacts: bool,
    /// The list has `delete`.
    pub deletes: bool,
}

impl CleanupPolicy {
    /// The policy that a topic's native settings amount to.
    #[must_use]
    pub fn of(config: &TopicConfig) -> Self {
        let compacts = config.compaction.is_some();
        Self { compacts, deletes: !compacts || config.retention_ms > 0 || config.retention_bytes > 0 }
    }

    /// Reads a list, and ignores unknown items. `None` is the default.
    #[must_use]
    pub fn parse(list: Option<&str>) -> Self {
        let has = |wanted: &str| items(list.unwrap_or("delete")).any(|item| item == wanted);
        Self { compacts: has("compact"), deletes: has("delete") }
    }

    pub(super) fn describes(self, config: &TopicConfig) -> bool {
        if self.compacts || self.deletes {
            return self == Self::of(config);
        }
        config.compaction.is_none() && config.retention_ms >= FOREVER_MS && config.retention_bytes == 0
    }

    pub(super) fn name(self) -> &'static str {
        match (self.compacts, self.deletes) {
            (true, true) => "compact,delete",
            (true, false) => "compact",
            (false, true) => "delete",
            (false, false) => "",
        }
    }
}
