//! The settings that a compacted topic may have.

use arqon_proto::{Feature, TopicClass, limits, wire};
use arqon_spine_core::error::{Error, invalid};

use super::MetadataState;

impl MetadataState {
    /// Checks that either retention or compaction bounds a topic, and fills in the defaults of compaction.
    pub(super) fn complete_cleanup(&self, config: &mut wire::TopicConfig) -> Result<(), Error> {
        let Some(compaction) = &mut config.compaction else {
            if config.retention_ms == 0 && config.retention_bytes == 0 {
                return Err(invalid("retention", "a topic needs a retention limit, by time or by size"));
            }
            return Ok(());
        };
        self.require_feature(Feature::Compaction)?;
        if config.class != TopicClass::Events.name() || !config.artifacts_of.is_empty() {
            return Err(invalid("compaction", "only an events topic without artifacts can be compacted"));
        }
        if config.local_retention_ms > 0 || config.local_retention_bytes > 0 {
            return Err(invalid("local_retention", "a compacted topic stays on the disks; omit the local retention"));
        }
        let wire::Compaction { delay_ms, tombstone_ms, lag_ms } = compaction;
        if *delay_ms == 0 {
            *delay_ms = limits::COMPACTION_DELAY_MS_DEFAULT.max(*lag_ms);
        }
        if *tombstone_ms == 0 {
            *tombstone_ms = limits::TOMBSTONE_MS_DEFAULT;
        }
        let min_ms = limits::COMPACTION_DELAY_MS_MIN;
        if *delay_ms < min_ms.max(*lag_ms) {
            let problem = format!(
                "the compaction delay is {delay_ms} ms; it must be at least {min_ms} ms, and at least the \
                 compaction lag of {lag_ms} ms; raise --compaction-delay"
            );
            return Err(invalid("compaction", problem));
        }
        Ok(())
    }
}

/// Refuses the changes that could lose or revive keys.
pub(super) fn check_change(known: &wire::TopicConfig, command: &wire::AlterTopicCommand) -> Result<(), Error> {
    let refuse = |field, problem: &str| Err(invalid(field, format!("topic {:?} {problem}", known.name)));
    if known.compaction.is_none() {
        let problem = "was created without compaction; create a compacted topic, and copy the events with a circuit";
        return command.compaction.map_or(Ok(()), |_| refuse("compaction", problem));
    }
    if command.partitions.is_some_and(|count| count > known.partitions) {
        let problem =
            "is compacted, so its keys cannot move to new partitions; copy it to a larger topic with a circuit";
        return refuse("partitions", problem);
    }
    if command.strict_retention == Some(false) {
        return refuse("strict_retention", "is compacted, and always erases the values that it removes");
    }
    // An older client does not see the compaction, and may only be applying its default retention.
    let adds_limit = known.retention_ms.max(known.retention_bytes) == 0
        && command.retention_ms.max(command.retention_bytes) > Some(0);
    if adds_limit && command.compaction.is_none() {
        let problem = "is compacted, so a retention limit would delete current values; upgrade the client, or send the \
                       compaction settings with the limit";
        return refuse("retention", problem);
    }
    Ok(())
}
