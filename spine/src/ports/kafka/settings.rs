//! Kafka's settings as native ones. A setting is honoured or refused, unless it only tunes Kafka's own files.

use arqon_kafka::{Code, Refusal, messages::DescribedSetting};
use arqon_proto::{
    Compression, TopicClass,
    limits::{self, RETENTION_MS_DEFAULT},
    wire::TopicConfig,
};

use crate::config::Kafka;

/// Stands for unlimited retention, because a topic needs a limit.
const FOREVER_MS: u64 = 36_500 * 24 * 3_600_000;
/// Where a value comes from.
const SET_ON_TOPIC: i8 = 1;
const DEFAULT: i8 = 5;
/// Types of value.
const BOOLEAN: i8 = 1;
const STRING: i8 = 2;
const LONG: i8 = 5;

/// The settings that can be changed, with their defaults.
pub(super) const MUTABLE: [(&str, &str); 5] = [
    ("retention.ms", "604800000"),
    ("retention.bytes", "-1"),
    ("local.retention.ms", "-2"),
    ("local.retention.bytes", "-2"),
    ("compression.type", "producer"),
];
const _: () = assert!(RETENTION_MS_DEFAULT == 604_800_000);

/// The settings that have one possible value.
const FIXED: [(&str, &str); 4] = [
    ("cleanup.policy", "delete"),
    ("message.timestamp.type", "CreateTime"),
    ("max.message.bytes", "1048588"),
    ("unclean.leader.election.enable", "false"),
];

/// Likewise for groups.
const FIXED_OF_GROUPS: [(&str, &str); 2] =
    [("share.auto.offset.reset", "earliest"), ("share.record.lock.duration.ms", "30000")];
const _: () = assert!(limits::LEASE_MS_DEFAULT == 30_000);

const FILE_TUNING: [&str; 9] = [
    "segment.bytes",
    "segment.ms",
    "segment.jitter.ms",
    "segment.index.bytes",
    "flush.ms",
    "flush.messages",
    "index.interval.bytes",
    "file.delete.delay.ms",
    "preallocate",
];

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

pub(super) fn check_group_setting(name: &str, value: Option<&str>) -> Result<(), Refusal> {
    require_fixed(&FIXED_OF_GROUPS, name, value).map_err(|problem| refuse(name, problem))
}

fn quorum(config: &TopicConfig) -> u32 {
    config.replication / 2 + 1
}

/// Applies settings in order. One without a value gets its default.
pub(super) fn apply<'a>(
    config: &mut TopicConfig,
    settings: impl IntoIterator<Item = (&'a str, Option<&'a str>)>,
) -> Result<(), Refusal> {
    for (name, value) in settings {
        set(config, name, value.map(str::trim).or(look_up(&MUTABLE, name))).map_err(|problem| refuse(name, problem))?;
    }
    if config.retention_ms == 0 && config.retention_bytes == 0 {
        config.retention_ms = FOREVER_MS;
    }
    Ok(())
}

fn set(config: &mut TopicConfig, name: &str, value: Option<&str>) -> Result<(), String> {
    // A native limit of 0 is none.
    let limit = |value: &str, none: i64| match value.parse::<i64>() {
        Ok(number) if number == none || number == i64::MAX && none == -1 => Ok(0),
        Ok(number @ 0..) => Ok(number.max(1) as u64),
        _ => Err(format!("must be {none}, or a number from 0")),
    };
    let count = |value: &str| value.parse::<u32>().ok().filter(|count| *count > 0).ok_or("must be a number from 1");
    match (name, value) {
        ("retention.ms", Some(value)) => config.retention_ms = limit(value, -1)?.min(FOREVER_MS),
        ("retention.bytes", Some(value)) => config.retention_bytes = limit(value, -1)?,
        ("local.retention.ms", Some(value)) => config.local_retention_ms = limit(value, -2)?.min(FOREVER_MS),
        ("local.retention.bytes", Some(value)) => config.local_retention_bytes = limit(value, -2)?,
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
        "true" | "false" => BOOLEAN,
        number if number.parse::<i64>().is_ok() => LONG,
        _ => STRING,
    };
    DescribedSetting { name, value, value_type, is_read_only: true, source: DEFAULT, ..Default::default() }
}

pub(super) fn of_topic(config: &TopicConfig) -> Vec<DescribedSetting> {
    let limit = |limit: u64, none: &str| if limit == 0 { none.to_owned() } else { limit.to_string() };
    let values = [
        limit(if config.retention_ms == FOREVER_MS { 0 } else { config.retention_ms }, "-1"),
        limit(config.retention_bytes, "-1"),
        limit(config.local_retention_ms, "-2"),
        limit(config.local_retention_bytes, "-2"),
        Compression::of_setting(config.compression).name().replace("none", "producer"),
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
