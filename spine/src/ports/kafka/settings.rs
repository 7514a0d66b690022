//! Kafka's settings as native ones. A setting is honoured or refused, unless it only tunes Kafka's own files or
//! has no effect under the topic's cleanup policy.

use arqon_kafka::{Code, Refusal, messages::DescribedSetting};
use arqon_proto::{
    Compression, TopicClass,
    limits::{self, COMPACTION_DELAY_MS_DEFAULT, RETENTION_MS_DEFAULT, TOMBSTONE_MS_DEFAULT},
    wire::{Compaction, TopicConfig},
};

use crate::config::Kafka;

/// Stands for an unlimited time. The policy `delete` needs a retention limit.
const FOREVER_MS: u64 = 36_500 * 24 * 3_600_000;
/// Where a value comes from.
const SET_ON_TOPIC: i8 = 1;
const DEFAULT: i8 = 5;
/// Types of value.
const BOOLEAN: i8 = 1;
const STRING: i8 = 2;
const LONG: i8 = 5;
const LIST: i8 = 7;

const CLEANUP_POLICY: &str = "cleanup.policy";

/// The settings that can be changed, with their defaults.
pub(super) const MUTABLE: [(&str, &str); 9] = [
    ("retention.ms", "604800000"),
    ("retention.bytes", "-1"),
    ("local.retention.ms", "-2"),
    ("local.retention.bytes", "-2"),
    ("compression.type", "producer"),
    (CLEANUP_POLICY, "delete"),
    ("max.compaction.lag.ms", "86400000"),
    ("min.compaction.lag.ms", "0"),
    ("delete.retention.ms", "86400000"),
];
const _: () = assert!(RETENTION_MS_DEFAULT == 604_800_000);
const _: () = assert!(COMPACTION_DELAY_MS_DEFAULT == 86_400_000 && TOMBSTONE_MS_DEFAULT == 86_400_000);

/// The settings that have one possible value.
const FIXED: [(&str, &str); 3] = [
    ("message.timestamp.type", "CreateTime"),
    ("max.message.bytes", "1048588"),
    ("unclean.leader.election.enable", "false"),
];

/// Likewise for groups.
const FIXED_OF_GROUPS: [(&str, &str); 2] =
    [("share.auto.offset.reset", "earliest"), ("share.record.lock.duration.ms", "30000")];
const _: () = assert!(limits::LEASE_MS_DEFAULT == 30_000);

const FILE_TUNING: [&str; 10] = [
    "segment.bytes",
    "segment.ms",
    "segment.jitter.ms",
    "segment.index.bytes",
    "flush.ms",
    "flush.messages",
    "index.interval.bytes",
    "file.delete.delay.ms",
    "preallocate",
    "min.cleanable.dirty.ratio",
];

/// What a request does to a setting. Only the cleanup policy is a list that can be appended to or subtracted from.
#[derive(Clone, Copy)]
pub(super) enum Change<'a> {
    /// `None` restores the default.
    Set(Option<&'a str>),
    Append(&'a str),
    Subtract(&'a str),
}

/// The value of `cleanup.policy`.
#[derive(Clone, Copy, Default)]
pub(super) struct CleanupPolicy {
    compacts: bool,
    pub deletes: bool,
}

impl CleanupPolicy {
    pub(super) fn of(config: &TopicConfig) -> Self {
        let compacts = config.compaction.is_some();
        Self { compacts, deletes: !compacts || config.retention_ms > 0 || config.retention_bytes > 0 }
    }

    fn change(&mut self, change: Change<'_>) -> Result<(), String> {
        let (list, is_added) = match change {
            Change::Set(list) => {
                *self = Self::default();
                (list.unwrap_or("delete"), true)
            }
            Change::Append(list) => (list, true),
            Change::Subtract(list) => (list, false),
        };
        let problem = || "must be delete, compact or compact,delete".to_owned();
        for item in list.split(',') {
            match item.trim() {
                "compact" => self.compacts = is_added,
                "delete" => self.deletes = is_added,
                _ => return Err(problem()),
            }
        }
        if self.compacts || self.deletes { Ok(()) } else { Err(problem()) }
    }

    fn name(self) -> &'static str {
        match (self.compacts, self.deletes) {
            (true, true) => "compact,delete",
            (true, false) => "compact",
            (false, _) => "delete",
        }
    }
}

/// The compaction settings of a topic, or the defaults.
fn compaction_of(config: &TopicConfig) -> Compaction {
    let default = Compaction { delay_ms: COMPACTION_DELAY_MS_DEFAULT, tombstone_ms: TOMBSTONE_MS_DEFAULT, lag_ms: 0 };
    config.compaction.unwrap_or(default)
}

fn look_up(table: &[(&str, &'static str)], name: &str) -> Option<&'static str> {
    table.iter().find(|(known, _)| *known == name).map(|(_, value)| *value)
}

fn refuse(name: &str, problem: String) -> Refusal {
    Code::InvalidConfig.because(format_args!("{name:.100}: {problem}"))
}

fn require_fixed(table: &[(&str, &'static str)], name: &str, value: Option<&str>) -> Result<(), String> {
    match look_up(table, name) {
        Some(only) if value.is_none_or(|value| value.eq_ignore_ascii_case(only)) => Ok(()),
        Some(only) => Err(format!("ArqonBus supports only the value {only}")),
        None => Err("ArqonBus does not support this setting".to_owned()),
    }
}

pub(super) fn check_group_setting(name: &str, change: Change<'_>) -> Result<(), Refusal> {
    let Change::Set(value) = change else { return Err(refuse(name, "can only be set or deleted".to_owned())) };
    require_fixed(&FIXED_OF_GROUPS, name, value).map_err(|problem| refuse(name, problem))
}

fn quorum(config: &TopicConfig) -> u32 {
    config.replication / 2 + 1
}

/// Applies the changes of one request, and drops the settings that the resulting cleanup policy does not use.
pub(super) fn apply<'a>(
    config: &mut TopicConfig,
    changes: impl IntoIterator<Item = (&'a str, Change<'a>)>,
) -> Result<(), Refusal> {
    let (mut policy, mut compaction) = (CleanupPolicy::of(config), compaction_of(config));
    let mut is_delay_default = compaction.delay_ms == COMPACTION_DELAY_MS_DEFAULT.max(compaction.lag_ms);
    let mut is_retention_known = policy.deletes;
    for (name, change) in changes {
        let changed = match change {
            _ if name == CLEANUP_POLICY => policy.change(change),
            Change::Set(value) => {
                is_retention_known |= name == "retention.ms";
                if name == "max.compaction.lag.ms" {
                    is_delay_default = value.is_none();
                }
                set(config, &mut compaction, name, value.map(str::trim).or(look_up(&MUTABLE, name)))
            }
            _ => Err("can only be set or deleted".to_owned()),
        };
        changed.map_err(|problem| refuse(name, problem))?;
    }
    if is_delay_default {
        compaction.delay_ms = COMPACTION_DELAY_MS_DEFAULT.max(compaction.lag_ms);
    }
    config.compaction = policy.compacts.then_some(compaction);
    if !policy.deletes {
        (config.retention_ms, config.retention_bytes) = (0, 0);
    } else if policy.compacts && !is_retention_known {
        // The default could delete keys that an earlier, dropped value was meant to keep.
        return Err(refuse(CLEANUP_POLICY, "to add delete, set retention.ms in the same request".to_owned()));
    } else if config.retention_ms == 0 && config.retention_bytes == 0 {
        config.retention_ms = FOREVER_MS;
    }
    Ok(())
}

fn set(config: &mut TopicConfig, compaction: &mut Compaction, name: &str, value: Option<&str>) -> Result<(), String> {
    // A native limit of 0 is none.
    let limit = |value: &str, none: i64| match value.parse::<i64>() {
        Ok(number) if number == none || number == i64::MAX && none == -1 => Ok(0),
        Ok(number @ 0..) => Ok(number.max(1) as u64),
        _ => Err(format!("must be {none}, or a number from 0")),
    };
    let count = |value: &str| value.parse::<u32>().ok().filter(|count| *count > 0).ok_or("must be a number from 1");
    let time = |value: &str, min: u64| match value.parse::<u64>() {
        Ok(time_ms) if time_ms >= min => Ok(time_ms.min(FOREVER_MS)),
        _ => Err(format!("must be a number from {min}")),
    };
    match (name, value) {
        ("retention.ms", Some(value)) => config.retention_ms = limit(value, -1)?.min(FOREVER_MS),
        ("retention.bytes", Some(value)) => config.retention_bytes = limit(value, -1)?,
        ("local.retention.ms", Some(value)) => config.local_retention_ms = limit(value, -2)?.min(FOREVER_MS),
        ("local.retention.bytes", Some(value)) => config.local_retention_bytes = limit(value, -2)?,
        ("max.compaction.lag.ms", Some(value)) => {
            compaction.delay_ms = time(value, 1)?.max(limits::COMPACTION_DELAY_MS_MIN);
        }
        ("min.compaction.lag.ms", Some(value)) => compaction.lag_ms = time(value, 0)?,
        // A native 0 is the default.
        ("delete.retention.ms", Some(value)) => compaction.tombstone_ms = time(value, 0)?.max(1),
        ("compression.type", Some("producer")) => config.compression = Compression::None.number(),
        ("compression.type", Some(codec @ ("lz4" | "zstd"))) => {
            config.compression = codec.parse::<Compression>()?.number()
        }
        ("compression.type", _) => return Err("must be producer, lz4 or zstd".to_owned()),
        ("arqonbus.class", Some(class)) => class.clone_into(&mut config.class),
        ("arqonbus.partitioner", Some(value)) => config.set_partitioner(value.parse()?),
        ("arqonbus.attempts.max", _) => config.attempts_max = value.map_or(Ok(limits::ATTEMPT_COUNT_DEFAULT), count)?,
        ("min.insync.replicas", Some(value)) if count(value)? > quorum(config) => {
            return Err(format!("must be at most {}, the majority on which every write is fsynced", quorum(config)));
        }
        _ if name == "min.insync.replicas" || FILE_TUNING.contains(&name) => {}
        _ => require_fixed(&FIXED, name, value)?,
    }
    Ok(())
}

fn read_only((name, value): (&str, impl ToString)) -> DescribedSetting {
    let (name, value) = (name.to_owned(), value.to_string());
    let value_type = match &*value {
        _ if name == CLEANUP_POLICY => LIST,
        "true" | "false" => BOOLEAN,
        number if number.parse::<i64>().is_ok() => LONG,
        _ => STRING,
    };
    DescribedSetting { name, value, value_type, is_read_only: true, source: DEFAULT, ..Default::default() }
}

pub(super) fn of_topic(config: &TopicConfig) -> Vec<DescribedSetting> {
    let limit = |limit: u64, none: &str| if limit == 0 { none.to_owned() } else { limit.to_string() };
    let time = |time_ms: u64| if time_ms < FOREVER_MS { time_ms.to_string() } else { i64::MAX.to_string() };
    let compaction = compaction_of(config);
    let values = [
        limit(if config.retention_ms == FOREVER_MS { 0 } else { config.retention_ms }, "-1"),
        limit(config.retention_bytes, "-1"),
        limit(config.local_retention_ms, "-2"),
        limit(config.local_retention_bytes, "-2"),
        Compression::of_setting(config.compression).name().replace("none", "producer"),
        CleanupPolicy::of(config).name().to_owned(),
        time(compaction.delay_ms),
        time(compaction.lag_ms),
        time(compaction.tombstone_ms),
    ];
    let attempts = (config.class == TopicClass::Jobs.name())
        .then(|| (("arqonbus.attempts.max", ""), config.attempts_max.to_string()));
    let mutable = MUTABLE.into_iter().zip(values).chain(attempts).map(|((name, default), value)| DescribedSetting {
        source: if value == default { DEFAULT } else { SET_ON_TOPIC },
        is_read_only: false,
        ..read_only((name, value))
    });
    let immutable = [
        ("arqonbus.class", &*config.class),
        ("arqonbus.partitioner", config.partitioner().name()),
        ("min.insync.replicas", &quorum(config).to_string()),
    ];
    mutable.chain(immutable.map(read_only)).chain(FIXED.map(read_only)).collect()
}

pub(super) fn of_group() -> Vec<DescribedSetting> {
    FIXED_OF_GROUPS.map(read_only).into()
}

pub(super) fn of_broker(config: &Kafka, replication: u32) -> Vec<DescribedSetting> {
    vec![
        read_only(("auto.create.topics.enable", config.auto_create_topics)),
        read_only(("num.partitions", config.default_partitions)),
        read_only(("default.replication.factor", replication)),
        read_only(("delete.topic.enable", true)),
        read_only(("log.retention.ms", RETENTION_MS_DEFAULT)),
        read_only(("socket.request.max.bytes", limits::KAFKA_REQUEST_SIZE_MAX)),
    ]
}
