//! A topic's settings as Kafka clients see them. See docs/internals/adr/0053-kafka.md.
//!
//! `TopicConfig::kafka_settings` stores them as they were set. The native fields stay authoritative: a stored value is
//! reported only while it translates to the native one, so no native change has to update it.

mod catalog;
mod cleanup_policy;
mod field;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use catalog::{DEFINITIONS, Definition, Values};
pub use cleanup_policy::CleanupPolicy;

use crate::{TopicClass, limits, wire::TopicConfig};
use catalog::{Effect, items};
use field::Field;

/// The name of the cleanup policy.
pub const CLEANUP_POLICY: &str = "cleanup.policy";
/// The name of the retention by time.
pub const RETENTION_MS: &str = "retention.ms";
/// The name of the retention by size.
pub const RETENTION_BYTES: &str = "retention.bytes";
/// The name of the minimum age at which a record is compacted.
pub const MIN_LAG: &str = "min.compaction.lag.ms";
/// The name of the maximum age at which a record is compacted.
pub const MAX_LAG: &str = "max.compaction.lag.ms";
const TIMESTAMP_AFTER: &str = "message.timestamp.after.max.ms";
const TIMESTAMP_BEFORE: &str = "message.timestamp.before.max.ms";
const TIMESTAMP_DIFFERENCE: &str = "message.timestamp.difference.max.ms";
const TIMESTAMP_TYPE: &str = "message.timestamp.type";
const MIN_IN_SYNC: &str = "min.insync.replicas";
const DECOMPRESSED_SIZE: &str = "max.decompressed.message.bytes";

/// As in Kafka 4. A record that is far ahead would match every look-up for an earlier time.
const TIMESTAMP_AFTER_MS_DEFAULT: i64 = 3_600_000;

/// Stands for an unlimited time. A topic without compaction needs a retention limit.
const FOREVER_MS: u64 = 36_500 * 24 * 3_600_000;

/// What a request does to a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change<'a> {
    /// `None` restores the default.
    Set(Option<&'a str>),
    /// Adds items to a list.
    Append(&'a str),
    /// Removes items from a list.
    Subtract(&'a str),
}

/// A topic's rules for the timestamps of Kafka records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timestamps {
    /// Whether the append time replaces the producer's timestamp.
    pub is_append_time: bool,
    /// How far a timestamp may be in the past.
    pub before_ms_max: i64,
    /// How far it may be in the future.
    pub after_ms_max: i64,
}

impl TopicConfig {
    fn stored_kafka_setting(&self, name: &str) -> Option<&str> {
        self.kafka_settings.iter().find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='))
    }

    /// The `message.timestamp.*` settings. Does not allocate.
    #[must_use]
    pub fn kafka_timestamps(&self) -> Timestamps {
        let limit = |name: &str| self.stored_kafka_setting(name)?.parse::<i64>().ok().filter(|limit| *limit >= 0);
        let difference = limit(TIMESTAMP_DIFFERENCE);
        Timestamps {
            is_append_time: self.stored_kafka_setting(TIMESTAMP_TYPE) == Some("LogAppendTime"),
            before_ms_max: limit(TIMESTAMP_BEFORE).or(difference).unwrap_or(i64::MAX),
            after_ms_max: limit(TIMESTAMP_AFTER).or(difference).unwrap_or(TIMESTAMP_AFTER_MS_DEFAULT),
        }
    }
}

fn quorum(config: &TopicConfig) -> u32 {
    config.replication / 2 + 1
}

/// The settings that are set on a topic. All others have their default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings(BTreeMap<&'static str, String>);

impl Settings {
    /// The stored settings that are still true, and the native settings that differ from their default.
    #[must_use]
    pub fn of(config: &TopicConfig) -> Self {
        let stored = |it: &Definition| Some((it.name, it.values.parse(config.stored_kafka_setting(it.name)?).ok()?));
        let mut settings = Self(DEFINITIONS.iter().filter_map(stored).collect());
        if !settings.policy().describes(config) {
            let policy = CleanupPolicy::of(config);
            settings.put(CLEANUP_POLICY, policy.compacts.then(|| policy.name().to_owned()));
            if !policy.deletes {
                // No Kafka client chose a retention, so adding `delete` must not activate one.
                settings.put(RETENTION_MS, Some("-1".to_owned()));
                settings.put(RETENTION_BYTES, None);
            }
        }
        let policy = settings.policy();
        for Definition { name, effect, .. } in DEFINITIONS {
            let stored = settings.get(name);
            match *effect {
                Effect::Native(field) if field.applies(policy) && field.parse(stored, config) != field.get(config) => {
                    settings.put(name, field.text(config));
                }
                Effect::Class if stored != Some(config.class.as_str()) => settings.put(name, None),
                Effect::Partitioner if stored != Some(config.partitioner().name()) => settings.put(name, None),
                _ => {}
            }
        }
        settings
    }

    /// The value of a setting, if it is set.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Names and values, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, &str)> {
        self.0.iter().map(|(name, value)| (*name, value.as_str()))
    }

    /// The form of `TopicConfig::kafka_settings`.
    #[must_use]
    pub fn to_stored(&self) -> Vec<String> {
        self.iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    /// The value of `cleanup.policy`.
    #[must_use]
    pub fn policy(&self) -> CleanupPolicy {
        CleanupPolicy::parse(self.get(CLEANUP_POLICY))
    }

    /// Whether a setting that is set changes how the topic behaves.
    #[must_use]
    pub fn has_effect(&self, name: &str) -> bool {
        match Definition::find(name).map_or(Effect::None, |it| it.effect) {
            Effect::None => false,
            Effect::Native(Field::Compression) => matches!(self.get(name), Some("producer" | "lz4" | "zstd")),
            Effect::Native(field) => field.applies(self.policy()),
            Effect::TimestampLimit => self.get(TIMESTAMP_TYPE) != Some("LogAppendTime"),
            Effect::Other | Effect::Class | Effect::Partitioner => true,
        }
    }

    fn put(&mut self, name: &'static str, value: Option<String>) {
        match value {
            Some(value) => self.0.insert(name, value),
            None => self.0.remove(name),
        };
    }

    /// Applies one change. Any name can be deleted, because MirrorMaker deletes every default of its source.
    ///
    /// # Errors
    /// The name is unknown, or the value invalid.
    pub fn change(&mut self, name: &str, change: Change<'_>) -> Result<(), String> {
        if change == Change::Set(None) {
            self.0.remove(name);
            return Ok(());
        }
        let unknown = || format!("{name:.100}: Apache Kafka has no such topic setting; correct or remove it");
        let definition = Definition::find(name).ok_or_else(unknown)?;
        let current = self.get(name).or(definition.default).unwrap_or_default();
        let value = match change {
            Change::Set(value) => value.unwrap_or_default().to_owned(),
            _ if !definition.values.is_list() => return Err(format!("{name}: is not a list; set or delete it")),
            Change::Append(list) => items(current).chain(items(list)).collect::<Vec<_>>().join(","),
            Change::Subtract(list) => {
                let removed: std::collections::BTreeSet<_> = items(list).collect();
                items(current).filter(|item| !removed.contains(item)).collect::<Vec<_>>().join(",")
            }
        };
        let parsed =
            definition.values.parse(&value).map_err(|rule| format!("{name}: \"{value:.100}\" is not {rule}"))?;
        self.0.insert(definition.name, parsed);
        Ok(())
    }

    /// Checks the valid values that conflict, or whose promise this topic could not keep.
    ///
    /// # Errors
    /// The first such setting.
    pub fn check(&self, config: &TopicConfig) -> Result<(), String> {
        let number = |name: &str| self.get(name)?.parse::<u64>().ok();
        // As in Kafka, no more than the replication factor counts.
        let is_above_quorum = |count: &u64| (*count).min(config.replication.into()) > u64::from(quorum(config));
        if let Some(count) = number(MIN_IN_SYNC).filter(is_above_quorum) {
            let quorum = quorum(config);
            return Err(format!(
                "{MIN_IN_SYNC}: {count} is more than the majority on which every write is fsynced; use at most {quorum}"
            ));
        }
        let size_max = limits::LARGE_RECORD_SIZE_MAX as u64;
        if let Some(size) = number(DECOMPRESSED_SIZE).filter(|size| *size < size_max) {
            return Err(format!(
                "{DECOMPRESSED_SIZE}: {size} would not be enforced; use at least {size_max}, or max.message.bytes"
            ));
        }
        // Only the lags that take effect can conflict.
        match number(MIN_LAG).zip(number(MAX_LAG)).filter(|_| self.policy().compacts) {
            Some((min, max)) if min.min(FOREVER_MS) > max.max(limits::COMPACTION_DELAY_MS_MIN) => {
                Err(format!("{MAX_LAG}: {max} is below {MIN_LAG}, {min}; raise it"))
            }
            _ => Ok(()),
        }
    }

    /// Stores the settings in `config`, and updates its native fields.
    ///
    /// # Errors
    /// As [`Self::check`].
    pub fn write(&self, config: &mut TopicConfig) -> Result<(), String> {
        self.check(config)?;
        let policy = self.policy();
        config.compaction = policy.compacts.then(|| config.compaction.unwrap_or_default());
        for Definition { name, effect, .. } in DEFINITIONS {
            match (*effect, self.get(name)) {
                (Effect::Native(field), value) if field.applies(policy) => {
                    let wanted = field.parse(value, config);
                    if wanted != field.get(config) {
                        field.set(config, wanted);
                    }
                }
                (Effect::Class, Some(class)) => class.clone_into(&mut config.class),
                (Effect::Partitioner, Some(name)) => config.set_partitioner(name.parse()?),
                _ => {}
            }
        }
        if !policy.deletes {
            config.retention_ms = 0;
            config.retention_bytes = 0;
        }
        if config.retention_ms == 0 && config.retention_bytes == 0 && (policy.deletes || !policy.compacts) {
            config.retention_ms = FOREVER_MS;
        }
        config.kafka_settings = self.to_stored();
        Ok(())
    }
}

impl Definition {
    /// The value to report while the setting is not set. `None` if it is then not listed.
    #[must_use]
    pub fn default_for(&self, config: &TopicConfig) -> Option<String> {
        match self.effect {
            Effect::Class => Some(config.class.clone()),
            Effect::Partitioner => Some(config.partitioner().name().to_owned()),
            Effect::Native(Field::Attempts) if config.class != TopicClass::Jobs.name() => None,
            Effect::Native(field @ (Field::Attempts | Field::Delay)) => Some(field.format(field.parse(None, config))),
            _ if self.name == MIN_IN_SYNC => Some(quorum(config).to_string()),
            _ if self.name == TIMESTAMP_BEFORE => Some(config.kafka_timestamps().before_ms_max.to_string()),
            _ if self.name == TIMESTAMP_AFTER => Some(config.kafka_timestamps().after_ms_max.to_string()),
            _ => self.default.map(str::to_owned),
        }
    }
}

/// The stored settings that add something to the native ones, as names and values.
#[must_use]
pub fn beyond_native(config: &TopicConfig) -> Vec<(String, String)> {
    let all = Settings::of(config);
    let mut reduced = config.clone();
    for index in (0..config.kafka_settings.len()).rev() {
        let entry = reduced.kafka_settings.remove(index);
        if Settings::of(&reduced) != all {
            reduced.kafka_settings.insert(index, entry);
        }
    }
    let pairs = reduced.kafka_settings.iter().filter_map(|entry| entry.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}
