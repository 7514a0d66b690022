//! Settings of a new topic.

use std::time::Duration;

use arqon_proto::wire;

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
