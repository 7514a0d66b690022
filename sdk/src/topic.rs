//! Settings of a new topic.

use std::{fmt::Display, time::Duration};

use arqon_proto::{
    Compression,
    wire::{self, ErrorCode},
};

use crate::error::Error;

/// Settings for [`crate::Client::create_topic`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicOptions {
    /// Number of partitions; events are assigned by key. It can be increased later, but not decreased.
    pub partitions: u32,
    /// Replication factor. `None` means 3, or the number of nodes if there are fewer.
    pub replication: Option<u32>,
    /// Retention time. `None` means unlimited and requires [`TopicOptions::retention_size`].
    pub retention: Option<Duration>,
    /// Each partition keeps about this many bytes; without limit when `None`.
    pub retention_size: Option<u64>,
    /// For jobs topics: the number of attempts before a job is dead-lettered. `None` means 5.
    pub attempts_max: Option<u32>,
}

/// Settings for [`crate::Client::create_queue`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueOptions {
    /// One partition, and one job leased at a time over all groups and replays. Jobs of such a queue can
    /// [fire](crate::Job::fire) hardware.
    pub exclusive: bool,
    /// The topic for results, whose name ends in `.results` or `.features`. `None` means `X.results` for `X.jobs`.
    pub results_topic: Option<String>,
}

/// Settings for [`crate::Client::create_compacted_topic`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompactedTopicOptions {
    /// Number of partitions. It cannot change.
    pub partitions: u32,
    /// As [`TopicOptions::replication`].
    pub replication: Option<u32>,
    /// Also deletes the keys that were not written for this long.
    pub retention: Option<Duration>,
    /// Also deletes the oldest keys of a partition that exceeds this many bytes.
    pub retention_size: Option<u64>,
    /// The longest time between compaction passes. `None` means one day.
    pub compaction_delay: Option<Duration>,
    /// Newer events are not compacted.
    pub compaction_lag: Duration,
    /// How long a tombstone stays after its first pass. `None` means one day.
    pub tombstone_retention: Option<Duration>,
}

impl Default for CompactedTopicOptions {
    /// One partition, and each key kept until it is deleted.
    fn default() -> Self {
        Self {
            partitions: 1,
            replication: None,
            retention: None,
            retention_size: None,
            compaction_delay: None,
            compaction_lag: Duration::ZERO,
            tombstone_retention: None,
        }
    }
}

impl CompactedTopicOptions {
    /// The compaction settings in their wire form.
    #[doc(hidden)]
    #[must_use]
    pub fn compaction(&self) -> wire::Compaction {
        // On the wire 0 selects a default.
        let stated = |time: Option<Duration>| time.map_or(0, |time| millis(time).max(1));
        wire::Compaction {
            delay_ms: stated(self.compaction_delay),
            tombstone_ms: stated(self.tombstone_retention),
            lag_ms: millis(self.compaction_lag),
        }
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

impl Default for TopicOptions {
    /// One partition, and events kept for 7 days.
    fn default() -> Self {
        Self {
            partitions: 1,
            replication: None,
            retention: Some(Duration::from_secs(7 * 24 * 3_600)),
            retention_size: None,
            attempts_max: None,
        }
    }
}

impl TopicOptions {
    /// On the wire 0 selects a default, so a 0 from the caller is refused here.
    pub(crate) fn check(&self) -> Result<(), Error> {
        let numbers = [
            ("partitions", Some(u128::from(self.partitions)), "1"),
            ("replication", self.replication.map(u128::from), "1"),
            ("attempts_max", self.attempts_max.map(u128::from), "1"),
            ("retention", self.retention.filter(|time| !time.is_zero()).map(|time| time.as_millis()), "1 ms"),
        ];
        match numbers.into_iter().find(|(_, number, _)| *number == Some(0)) {
            Some((field, _, min)) => Err(Error::invalid(field, format!("is 0, the minimum is {min}"))),
            None => Ok(()),
        }
    }

    pub(crate) fn config(&self, name: &str) -> wire::TopicConfig {
        wire::TopicConfig {
            name: name.to_owned(),
            partitions: self.partitions,
            replication: self.replication.unwrap_or(0),
            retention_ms: self.retention.map_or(0, millis),
            retention_bytes: self.retention_size.unwrap_or(0),
            attempts_max: self.attempts_max.unwrap_or(0),
            partitioner: wire::Partitioner::of_new_topic(false).into(),
            ..Default::default()
        }
    }
}

/// Checks that `topic`, which may have existed before, meets the settings that a caller has stated. A zero in `wanted`
/// states nothing, except for the retention if `states_retention`. More partitions, replicas or retention are accepted.
///
/// # Errors
/// `ALREADY_EXISTS`, naming the first setting that is not met.
#[doc(hidden)]
pub fn check_existing_topic(
    wanted: &wire::TopicConfig,
    states_retention: bool,
    topic: &wire::TopicDescription,
) -> Result<(), Error> {
    let time = |time_ms: u64| if time_ms == 0 { "unlimited".to_owned() } else { format!("{time_ms}ms") };
    let covers = |actual: u64, wanted: u64| actual == 0 || (1..=actual).contains(&wanted);
    let unmet = |option: &str, wanted: &dyn Display, actual: &dyn Display| {
        let message = format!(
            "{} exists with {option} {actual}, not {wanted}; omit {option}, or change it with `arqon topic alter`",
            topic.topic
        );
        let field = option.to_owned();
        Err(Error::from(wire::Error { code: ErrorCode::AlreadyExists.into(), message, field, ..Default::default() }))
    };
    if wanted.has_questions() && !topic.has_questions() {
        let message = format!("{} exists, and its jobs are for workers; delete it, or use another name", topic.topic);
        return Err(Error::server(ErrorCode::AlreadyExists, message));
    }
    if states_retention && !covers(topic.retention_ms, wanted.retention_ms) {
        return unmet("retention", &time(wanted.retention_ms), &time(topic.retention_ms));
    }
    if wanted.retention_bytes > 0 && !covers(topic.retention_bytes, wanted.retention_bytes) {
        return unmet("retention_size", &wanted.retention_bytes, &topic.retention_bytes);
    }
    if wanted.attempts_max > 0 && wanted.attempts_max != topic.attempts_max {
        return unmet("attempts_max", &wanted.attempts_max, &topic.attempts_max);
    }
    if !wanted.results_topic.is_empty() && wanted.results_topic != topic.results_topic {
        return unmet("results", &wanted.results_topic, &topic.results_topic);
    }
    if wanted.compression > 0 && wanted.compression != topic.compression {
        let name = |setting: u32| Compression::of_setting(setting).name();
        return unmet("compression", &name(wanted.compression), &name(topic.compression));
    }
    let stated = wanted.compaction.unwrap_or_default();
    let actual = topic.compaction.as_deref().copied().unwrap_or_default();
    if stated.delay_ms > 0 && actual.delay_ms > stated.delay_ms {
        return unmet("compaction_delay", &time(stated.delay_ms), &time(actual.delay_ms));
    }
    let minimums = [
        ("partitions", "", u64::from(wanted.partitions), topic.partitions.len() as u64),
        ("replication", "", u64::from(wanted.replication), u64::from(topic.replication)),
        ("local_retention", "ms", wanted.local_retention_ms, topic.local_retention_ms),
        ("local_retention_size", "", wanted.local_retention_bytes, topic.local_retention_bytes),
        ("compaction_lag", "ms", stated.lag_ms, actual.lag_ms),
        ("tombstone_retention", "ms", stated.tombstone_ms, actual.tombstone_ms),
    ];
    match minimums.into_iter().find(|(_, _, wanted, actual)| actual < wanted) {
        Some((option, unit, wanted, actual)) => unmet(option, &format!("{wanted}{unit}"), &format!("{actual}{unit}")),
        None => Ok(()),
    }
}
