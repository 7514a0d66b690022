//! The settings of topics, groups and brokers in Kafka's messages. `arqon_proto::kafka` translates those of topics.

use arqon_kafka::{Code, Refusal, messages::DescribedSetting};
use arqon_proto::{
    Feature,
    kafka::{Change, DEFINITIONS, Definition, MAX_LAG, MIN_LAG, Settings, Values},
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

/// Settings without effect, for which 0.4.0 accepted any value.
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

/// Applies the changes of one request, in a cluster of this `format`.
pub(super) fn apply(config: &mut TopicConfig, changes: &[NamedChange<'_>], format: u32) -> Result<(), Refusal> {
    let mut settings = Settings::of(config);
    let changed = changes.iter().try_for_each(|(name, change)| change_leniently(&mut settings, name, *change));
    changed.and_then(|()| settings.write(config)).map_err(|problem| Code::InvalidConfig.because(problem))?;
    if format >= Feature::KafkaSettings.format() {
        return Ok(());
    }
    // Only the native fields can be stored yet.
    config.kafka_settings.clear();
    if config.message_size_max == limits::KAFKA_MESSAGE_SIZE_DEFAULT {
        config.message_size_max = 0;
    }
    let kept = Settings::of(config);
    for definition in DEFINITIONS {
        let name = definition.name;
        let Some(value) = settings.get(name) else { continue };
        let is_kept = kept.get(name).or(definition.default_for(config).as_deref()) == Some(value);
        if !is_kept && !may_be_dropped(name, value) {
            return Err(Code::InvalidConfig.because(format_args!(
                "{name}: \"{value:.100}\" cannot be stored during an upgrade; run `arqon cluster finish-upgrade`"
            )));
        }
    }
    Ok(())
}

/// Also accepts the invalid values that 0.4.0 did. They are not stored as given, because Kafka would refuse a mirrored topic.
fn change_leniently(settings: &mut Settings, name: &str, change: Change<'_>) -> Result<(), String> {
    let Err(problem) = settings.change(name, change) else { return Ok(()) };
    let Change::Set(Some(value)) = change else { return Err(problem) };
    let is_above_long = value.trim().parse::<u64>().is_ok_and(|number| number > i64::MAX as u64);
    let valid = match name {
        "message.timestamp.type" if value.trim().eq_ignore_ascii_case("CreateTime") => "CreateTime",
        MIN_LAG | MAX_LAG | "delete.retention.ms" if is_above_long => "9223372036854775807",
        _ if FILE_TUNING.contains(&name) => {
            tracing::warn!(?problem, "ignoring an invalid value of a Kafka topic setting that has no effect");
            return Ok(());
        }
        _ => return Err(problem),
    };
    settings.change(name, Change::Set(Some(valid)))
}

/// Whether 0.4.0 accepted the setting although it might not read back, or it only lifts a limit that does not exist yet.
fn may_be_dropped(name: &str, value: &str) -> bool {
    match name {
        "cleanup.policy" => !value.is_empty(),
        "max.compaction.lag.ms" | "delete.retention.ms" => true,
        _ if FILE_TUNING.contains(&name) => true,
        _ if name.starts_with("message.timestamp.") => value.parse() == Ok(i64::MAX),
        _ => ["retention.", "local.retention.", "min.", "arqonbus."].iter().any(|prefix| name.starts_with(prefix)),
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unfinished_upgrade_accepts_only_settings_that_need_not_be_stored() {
        let before = TopicConfig { retention_ms: 1, ..Default::default() };
        let set = |name: &str, value: &str| {
            let mut config = before.clone();
            apply(&mut config, &[(name, Change::Set(Some(value)))], 17).map(|()| config)
        };
        for (name, value) in
            [("flush.ms", "1"), ("max.message.bytes", "1048588"), ("message.timestamp.type", "CreateTime")]
        {
            assert_eq!(set(name, value).unwrap(), before);
        }
        for (name, value) in [("cleanup.policy", ""), ("compression.type", "gzip"), ("remote.storage.enable", "true")] {
            assert!(set(name, value).is_err(), "{name}");
        }
        assert!(set("message.timestamp.type", "LogAppendTime").is_err());
        assert!(set("message.timestamp.after.max.ms", "1").is_err());
    }

    #[test]
    fn values_that_0_4_0_accepted_are_accepted_during_and_after_an_upgrade() {
        let cases: [&[(&str, &str)]; 5] = [
            &FILE_TUNING.map(|name| (name, "-1")),
            &[("message.timestamp.type", "createtime")],
            &[(MIN_LAG, "9000"), (MAX_LAG, "2000")],
            &[("cleanup.policy", "compact"), (MIN_LAG, "500"), (MAX_LAG, "100")],
            &[("cleanup.policy", "compact"), (MAX_LAG, "18446744073709551615")],
        ];
        for case in cases {
            let changes: Vec<_> = case.iter().map(|&(name, value)| (name, Change::Set(Some(value)))).collect();
            for format in [17, 18] {
                let mut config = TopicConfig { retention_ms: 1, ..Default::default() };
                assert!(apply(&mut config, &changes, format).is_ok(), "{case:?} in format {format}");
            }
        }
    }
}
