//! The settings of topics, groups and brokers in Kafka's messages. `arqon_proto::kafka` translates those of topics.

use arqon_kafka::{Code, Refusal, messages::DescribedSetting};
use arqon_proto::{
    kafka::{Change, DEFINITIONS, Definition, Settings, Values},
    limits::{self, RETENTION_MS_DEFAULT},
    wire::TopicConfig,
};
use arqon_spine_core::config::Kafka;
use arqon_spine_metadata::Topic;

/// Where a value comes from.
const SET_ON_TOPIC: i8 = 1;
const DEFAULT: i8 = 5;
/// Types of value.
const BOOLEAN: i8 = 1;
const STRING: i8 = 2;
const INT: i8 = 3;
const LONG: i8 = 5;
const DOUBLE: i8 = 6;
const LIST: i8 = 7;

/// The settings of groups, each with its one possible value.
const OF_GROUPS: [(&str, &str); 2] =
    [("share.auto.offset.reset", "earliest"), ("share.record.lock.duration.ms", "30000")];
const _: () = assert!(limits::LEASE_MS_DEFAULT == 30_000);

/// The name of a setting, and what a request does to it.
pub(super) type NamedChange<'a> = (&'a str, Change<'a>);

pub(super) fn check_group_setting(name: &str, change: Change<'_>) -> Result<(), Refusal> {
    let problem = match (OF_GROUPS.iter().find(|(known, _)| *known == name), change) {
        (None, _) => "ArqonBus does not support this setting".to_owned(),
        (Some((_, only)), Change::Set(value)) if value.is_none_or(|it| it.eq_ignore_ascii_case(only)) => return Ok(()),
        (Some((_, only)), _) => format!("ArqonBus supports only the value {only}"),
    };
    Err(Code::InvalidConfig.because(format_args!("{name:.100}: {problem}")))
}

/// Applies the changes of one request.
pub(super) fn apply(config: &mut TopicConfig, changes: &[NamedChange<'_>]) -> Result<(), Refusal> {
    let mut settings = Settings::of(config);
    let changed = changes.iter().try_for_each(|(name, change)| settings.change(name, *change));
    changed.and_then(|()| settings.write(config)).map_err(|problem| Code::InvalidConfig.because(problem))
}

fn value_type(values: Values) -> i8 {
    match values {
        Values::Boolean => BOOLEAN,
        Values::Int(..) | Values::GzipLevel => INT,
        Values::Long(_) => LONG,
        Values::Ratio => DOUBLE,
        Values::OneOf(_) | Values::Version => STRING,
        Values::Policies | Values::Replicas => LIST,
    }
}

pub(super) fn of_topic(topic: &Topic) -> Vec<DescribedSetting> {
    let settings = Settings::of(&topic.config);
    let describe = |definition: &Definition| {
        let (value, source) = match settings.get(definition.name) {
            Some(value) => (value.to_owned(), SET_ON_TOPIC),
            None => (definition.default_for(&topic.config)?, DEFAULT),
        };
        Some(DescribedSetting {
            name: definition.name.to_owned(),
            value,
            source,
            value_type: value_type(definition.values),
            // MirrorMaker skips read-only settings, and Kafka would refuse the whole topic for one of these.
            is_read_only: definition.is_extension(),
            ..Default::default()
        })
    };
    DEFINITIONS.iter().filter_map(describe).collect()
}

fn read_only((name, value): (&str, impl ToString)) -> DescribedSetting {
    let name = name.to_owned();
    let value = value.to_string();
    let value_type = match &*value {
        "true" | "false" => BOOLEAN,
        number if number.parse::<i64>().is_ok() => LONG,
        _ => STRING,
    };
    DescribedSetting { name, value, value_type, is_read_only: true, source: DEFAULT, ..Default::default() }
}

pub(super) fn of_group() -> Vec<DescribedSetting> {
    OF_GROUPS.map(read_only).into()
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
