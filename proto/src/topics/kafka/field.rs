//! The native fields that Kafka settings translate to.

use super::{CleanupPolicy, FOREVER_MS};
use crate::{Compression, limits, wire::TopicConfig};

const LONG_MAX: u64 = i64::MAX as u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Field {
    RetentionTime,
    RetentionSize,
    LocalTime,
    LocalSize,
    Lag,
    Delay,
    Tombstone,
    Compression,
    MessageSize,
    Attempts,
}

impl Field {
    /// Whether a topic with this policy uses the field.
    pub(super) fn applies(self, policy: CleanupPolicy) -> bool {
        match self {
            Self::RetentionTime | Self::RetentionSize => policy.deletes,
            Self::LocalTime | Self::LocalSize => !policy.compacts,
            Self::Lag | Self::Delay | Self::Tombstone => policy.compacts,
            Self::Compression | Self::MessageSize | Self::Attempts => true,
        }
    }

    /// Maps native values with the same meaning to one of them.
    fn canonical(self, value: u64) -> u64 {
        match self {
            Self::RetentionTime if value >= FOREVER_MS => 0,
            Self::RetentionSize if value >= LONG_MAX => 0,
            Self::LocalTime | Self::Lag | Self::Delay | Self::Tombstone => value.min(FOREVER_MS),
            Self::Attempts if value == 0 => limits::ATTEMPT_COUNT_DEFAULT.into(),
            _ => value.min(LONG_MAX),
        }
    }

    pub(super) fn get(self, config: &TopicConfig) -> u64 {
        let compaction = config.compaction.unwrap_or_default();
        self.canonical(match self {
            Self::RetentionTime => config.retention_ms,
            Self::RetentionSize => config.retention_bytes,
            Self::LocalTime => config.local_retention_ms,
            Self::LocalSize => config.local_retention_bytes,
            Self::Lag => compaction.lag_ms,
            Self::Delay => compaction.delay_ms,
            Self::Tombstone => compaction.tombstone_ms,
            Self::Compression => config.compression.into(),
            Self::MessageSize => config.message_size_max.into(),
            Self::Attempts => config.attempts_max.into(),
        })
    }

    pub(super) fn set(self, config: &mut TopicConfig, value: u64) {
        match self {
            Self::RetentionTime => config.retention_ms = value,
            Self::RetentionSize => config.retention_bytes = value,
            Self::LocalTime => config.local_retention_ms = value,
            Self::LocalSize => config.local_retention_bytes = value,
            Self::Lag => config.compaction.get_or_insert_default().lag_ms = value,
            Self::Delay => config.compaction.get_or_insert_default().delay_ms = value,
            Self::Tombstone => config.compaction.get_or_insert_default().tombstone_ms = value,
            Self::Compression => config.compression = value as u32,
            Self::MessageSize => config.message_size_max = value as u32,
            Self::Attempts => config.attempts_max = value as u32,
        }
    }

    /// The native value for a valid Kafka value, or for the default.
    pub(super) fn parse(self, value: Option<&str>, config: &TopicConfig) -> u64 {
        self.canonical(match (self, value.and_then(|value| value.parse::<i64>().ok())) {
            (Self::Compression, _) => {
                value.and_then(|name| name.parse::<Compression>().ok()).map_or(0, Compression::number).into()
            }
            (Self::RetentionTime, None) => limits::RETENTION_MS_DEFAULT,
            (Self::Delay, None) => limits::COMPACTION_DELAY_MS_DEFAULT.max(Self::Lag.get(config)),
            (Self::Tombstone, None) => limits::TOMBSTONE_MS_DEFAULT,
            (Self::LocalTime | Self::LocalSize, Some(-1)) => LONG_MAX,
            (_, None | Some(..0)) => 0,
            (Self::Lag, Some(number)) => number as u64,
            (Self::Delay, Some(number)) => limits::COMPACTION_DELAY_MS_MIN.max(number as u64),
            // A native 0 means no limit, or the default.
            (_, Some(number)) => number.max(1) as u64,
        })
    }

    pub(super) fn format(self, value: u64) -> String {
        match (self, value) {
            (Self::Compression, _) => Compression::of_setting(value as u32).name().to_owned(),
            (Self::RetentionTime, 0) => "-1".to_owned(),
            (Self::Lag | Self::Delay | Self::Tombstone, FOREVER_MS) => LONG_MAX.to_string(),
            _ => value.to_string(),
        }
    }

    /// The native value as Kafka's. `None` if it is the default.
    pub(super) fn text(self, config: &TopicConfig) -> Option<String> {
        let value = self.get(config);
        (value != self.parse(None, config)).then(|| self.format(value))
    }
}
