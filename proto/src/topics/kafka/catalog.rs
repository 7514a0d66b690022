//! Every topic setting of Apache Kafka up to 4.4, and those of ArqonBus.

use std::collections::BTreeSet;

use super::{
    CLEANUP_POLICY, DECOMPRESSED_SIZE, MAX_LAG, MIN_IN_SYNC, MIN_LAG, RETENTION_BYTES, RETENTION_MS, TIMESTAMP_AFTER,
    TIMESTAMP_BEFORE, TIMESTAMP_DIFFERENCE, TIMESTAMP_TYPE, field::Field,
};
use crate::limits;
use Values::{Boolean, GzipLevel, Int, Long, OneOf, Policies, Ratio, Replicas, Version};

/// A setting that a topic can have.
#[derive(Debug)]
pub struct Definition {
    /// Its name in Kafka.
    pub name: &'static str,
    /// What it can be set to.
    pub values: Values,
    pub(super) default: Option<&'static str>,
    pub(super) effect: Effect,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Effect {
    /// It is only stored.
    None,
    Native(Field),
    Class,
    Partitioner,
    TimestampLimit,
    /// It is honoured, but by no single field.
    Other,
}

/// The valid values of a setting.
#[derive(Clone, Copy, Debug)]
pub enum Values {
    /// `true` or `false`.
    Boolean,
    /// An integer with this minimum and maximum.
    Int(i64, i64),
    /// A 64-bit integer with this minimum.
    Long(i64),
    /// 1 to 9, or -1.
    GzipLevel,
    /// A number from 0 to 1.
    Ratio,
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// A Kafka version, such as `2.8-IV1`.
    Version,
    /// A list of cleanup policies.
    Policies,
    /// A list of `PARTITION:BROKER`, or `*`.
    Replicas,
}

const INT_MAX: i64 = i32::MAX as i64;
const UNLIMITED: Option<&str> = Some("9223372036854775807");
const FALSE: Option<&str> = Some("false");
const CODECS: &[&str] = &["producer", "uncompressed", "gzip", "snappy", "lz4", "zstd"];
const CLASSES: &[&str] = &["events", "jobs", "streams", "results", "dead"];
const _: () = assert!(limits::RETENTION_MS_DEFAULT == 604_800_000 && limits::TOMBSTONE_MS_DEFAULT == 86_400_000);

const fn honoured(name: &'static str, values: Values, default: Option<&'static str>, effect: Effect) -> Definition {
    Definition { name, values, default, effect }
}

const fn native(name: &'static str, values: Values, default: Option<&'static str>, field: Field) -> Definition {
    Definition { name, values, default, effect: Effect::Native(field) }
}

const fn stored(name: &'static str, values: Values, default: Option<&'static str>) -> Definition {
    Definition { name, values, default, effect: Effect::None }
}

/// All settings. The minimum lag precedes the maximum lag, whose default depends on it.
pub const DEFINITIONS: &[Definition] = &[
    honoured(CLEANUP_POLICY, Policies, Some("delete"), Effect::Other),
    native(RETENTION_MS, Long(-1), Some("604800000"), Field::RetentionTime),
    native(RETENTION_BYTES, Long(i64::MIN), Some("-1"), Field::RetentionSize),
    native("local.retention.ms", Long(-2), Some("-2"), Field::LocalTime),
    native("local.retention.bytes", Long(-2), Some("-2"), Field::LocalSize),
    native(MIN_LAG, Long(0), Some("0"), Field::Lag),
    native(MAX_LAG, Long(1), None, Field::Delay),
    native("delete.retention.ms", Long(0), Some("86400000"), Field::Tombstone),
    native("compression.type", OneOf(CODECS), Some("producer"), Field::Compression),
    native("max.message.bytes", Int(0, INT_MAX), Some("1048588"), Field::MessageSize),
    honoured(TIMESTAMP_TYPE, OneOf(&["CreateTime", "LogAppendTime"]), Some("CreateTime"), Effect::Other),
    honoured(TIMESTAMP_BEFORE, Long(0), None, Effect::TimestampLimit),
    honoured(TIMESTAMP_AFTER, Long(0), None, Effect::TimestampLimit),
    native("arqonbus.attempts.max", Int(1, u32::MAX as i64), None, Field::Attempts),
    honoured("arqonbus.class", OneOf(CLASSES), None, Effect::Class),
    honoured("arqonbus.partitioner", OneOf(&["murmur2", "xxh3"]), None, Effect::Partitioner),
    // ArqonBus is at least as strict as any accepted value.
    stored(MIN_IN_SYNC, Int(1, INT_MAX), None),
    stored(DECOMPRESSED_SIZE, Int(1, INT_MAX - 8), Some("2147483639")),
    stored("unclean.leader.election.enable", Boolean, FALSE),
    stored("flush.messages", Long(1), UNLIMITED),
    stored("flush.ms", Long(0), UNLIMITED),
    // Kafka 4 raised this minimum to 1 MiB, but topics of older clusters must be accepted too.
    stored("segment.bytes", Int(14, INT_MAX), Some("1073741824")),
    stored("segment.ms", Long(1), Some("604800000")),
    stored("segment.jitter.ms", Long(0), Some("0")),
    stored("segment.index.bytes", Int(4, INT_MAX), Some("10485760")),
    stored("internal.segment.bytes", Int(i32::MIN as i64, INT_MAX), None),
    stored("index.interval.bytes", Int(0, INT_MAX), Some("4096")),
    stored("file.delete.delay.ms", Long(0), Some("60000")),
    stored("preallocate", Boolean, FALSE),
    stored("min.cleanable.dirty.ratio", Ratio, Some("0.5")),
    stored("compression.gzip.level", GzipLevel, Some("-1")),
    stored("compression.lz4.level", Int(1, 17), Some("9")),
    stored("compression.zstd.level", Int(-131_072, 22), Some("3")),
    stored("leader.replication.throttled.replicas", Replicas, Some("")),
    stored("follower.replication.throttled.replicas", Replicas, Some("")),
    stored("remote.storage.enable", Boolean, FALSE),
    stored("remote.log.copy.disable", Boolean, FALSE),
    stored("remote.log.delete.on.disable", Boolean, FALSE),
    stored("remote.copy.lag.ms", Long(-1), Some("0")),
    stored("remote.copy.lag.bytes", Long(-1), Some("-1")),
    stored("errors.deadletterqueue.group.enable", Boolean, FALSE),
    // Kafka 4 removed these.
    honoured(TIMESTAMP_DIFFERENCE, Long(0), None, Effect::TimestampLimit),
    stored("message.format.version", Version, None),
    stored("message.downconversion.enable", Boolean, None),
];

impl Definition {
    pub(super) fn find(name: &str) -> Option<&'static Self> {
        DEFINITIONS.iter().find(|it| it.name == name)
    }

    /// Whether only ArqonBus has this setting.
    #[must_use]
    pub fn is_extension(&self) -> bool {
        self.name.starts_with("arqonbus.")
    }
}

pub(super) fn items(list: &str) -> impl Iterator<Item = &str> {
    let has_items = !list.trim().is_empty();
    list.split(',').map(str::trim).filter(move |_| has_items)
}

/// The list without spaces and repeated items, if all items are valid.
fn list_of(list: &str, is_valid: impl Fn(&str) -> bool) -> Option<String> {
    let mut seen = BTreeSet::new();
    items(list).all(is_valid).then(|| items(list).filter(|item| seen.insert(*item)).collect::<Vec<_>>().join(","))
}

impl Values {
    pub(super) fn is_list(self) -> bool {
        matches!(self, Policies | Replicas)
    }

    /// The value as it reads back, or what it should have been.
    pub(super) fn parse(self, value: &str) -> Result<String, String> {
        if value.len() > limits::KAFKA_SETTINGS_SIZE_MAX {
            return Err(format!("within {} bytes", limits::KAFKA_SETTINGS_SIZE_MAX));
        }
        let value = value.trim();
        let verbatim = |is_valid: bool| is_valid.then(|| value.to_owned());
        let integer = |min: i64, max: i64| {
            value.parse::<i64>().ok().filter(|it| (min..=max).contains(it)).map(|it| it.to_string())
        };
        let is_replica = |item: &str| {
            item.split_once(':').is_some_and(|(index, broker)| index.parse::<u32>().and(broker.parse::<u32>()).is_ok())
        };
        let is_version = || {
            value.starts_with(|c: char| c.is_ascii_digit())
                && value.chars().all(|c| c.is_ascii_digit() || ".-IV".contains(c))
        };
        let parsed = match self {
            Boolean => Some(value.to_ascii_lowercase()).filter(|it| it.parse::<bool>().is_ok()),
            Int(min, max) => integer(min, max),
            Long(min) => integer(min, i64::MAX),
            GzipLevel => integer(1, 9).or_else(|| integer(-1, -1)),
            Ratio => verbatim(value.parse::<f64>().is_ok_and(|ratio| (0.0..=1.0).contains(&ratio))),
            OneOf(words) => verbatim(words.contains(&value)),
            Version => verbatim(is_version()),
            Policies => list_of(value, |item| matches!(item, "compact" | "delete")),
            Replicas => verbatim(value == "*").or_else(|| list_of(value, is_replica)),
        };
        parsed.ok_or_else(|| self.rule())
    }

    fn rule(self) -> String {
        match self {
            Boolean => "true or false".to_owned(),
            Int(min, max) => format!("an integer from {min} to {max}"),
            Long(i64::MIN) => "a 64-bit integer".to_owned(),
            Long(min) => format!("a 64-bit integer of at least {min}"),
            GzipLevel => "an integer from 1 to 9, or -1".to_owned(),
            Ratio => "a number from 0 to 1".to_owned(),
            OneOf(words) => format!("one of {}", words.join(", ")),
            Version => "a Kafka version, such as 2.8-IV1".to_owned(),
            Policies => "delete, compact, both or empty".to_owned(),
            Replicas => "a list of PARTITION:BROKER, or *".to_owned(),
        }
    }
}
