//! How a queue uses the partitions that it got while in use. See docs/internals/adr/0050-key-order.md.
//!
//! ```text
//!   0 ........ key_partitions ........ ready_partitions ........ partition count
//!     all jobs      jobs without a key or id        no jobs yet
//! ```

use std::sync::Arc;

use arqon_proto::{
    Feature, TopicClass, is_fence_closed,
    wire::{self, SpreadStep},
};
use arqon_spine_core::{
    error::{Error, invalid},
    replay_state::{has_ended, replay_spec},
};

use super::{MetadataState, Topic};
use crate::listed_name;

impl Topic {
    /// The number of partitions that keys and job ids are hashed to.
    pub fn key_partition_count(&self) -> u32 {
        self.growth.map_or(self.partitions.len() as u32, |growth| growth.key_partitions)
    }

    /// The partitions that keys and job ids do not use yet, and that older clients do not see.
    pub fn added_partitions(&self) -> &[wire::PartitionPlacement] {
        self.partitions.get(self.key_partition_count() as usize..).unwrap_or_default()
    }

    /// Whether some added partitions may not get jobs yet.
    pub fn has_unready_partitions(&self) -> bool {
        self.growth.is_some_and(|growth| growth.ready_partitions < self.config.partitions)
    }

    /// Identifies the attempt to spread the keys that is in progress.
    pub fn closed_fence(&self) -> Option<u64> {
        self.growth.map(|growth| growth.edge_fence).filter(|fence| is_fence_closed(*fence))
    }

    /// `None` if keys and job ids use all partitions.
    pub fn growth_description(&self) -> Option<wire::GrowthDescription> {
        let wire::QueueGrowth { key_partitions, ready_partitions, older_workers, .. } =
            self.growth.filter(|_| !self.added_partitions().is_empty())?;
        let spread_partitions = if older_workers { key_partitions } else { ready_partitions };
        Some(wire::GrowthDescription { key_partitions, spread_partitions, older_workers, ..Default::default() })
    }
}

impl MetadataState {
    /// The growth of `topic` after `command`.
    pub fn changed_growth(
        &self,
        topic: &Topic,
        command: &wire::AlterTopicCommand,
    ) -> Result<Option<wire::QueueGrowth>, Error> {
        let is_queue = topic.config.class == TopicClass::Jobs.name();
        let grows = command.partitions.is_some_and(|count| count > topic.config.partitions);
        if command.spread_keys {
            self.require_feature(Feature::QueueGrowth)?;
            if !is_queue {
                return Err(invalid("spread_keys", "only jobs topics keep keys to their earlier partitions"));
            }
            if grows {
                return Err(invalid(
                    "spread_keys",
                    "add the partitions first, and spread the keys in a second request",
                ));
            }
            return with_spread_keys(topic, command.forget_job_ids);
        }
        if command.forget_job_ids {
            return Err(invalid("forget_job_ids", "forget_job_ids only applies together with spread_keys"));
        }
        if !is_queue || !grows || (command.empty && topic.growth.is_none()) {
            return Ok(topic.growth);
        }
        self.check_growth_in_use(&topic.config)?;
        let count = topic.config.partitions;
        let first = wire::QueueGrowth { key_partitions: count, ready_partitions: count, ..Default::default() };
        Ok(topic.growth.or(Some(first)))
    }

    fn check_growth_in_use(&self, queue: &wire::TopicConfig) -> Result<(), Error> {
        let name = &queue.name;
        if self.format() < Feature::QueueGrowth.format() {
            let problem = format!(
                "topic {name:?} already holds jobs; until `arqon cluster finish-upgrade`, partitions can only be added \
                 before the first job is written"
            );
            return Err(invalid("partitions", problem));
        }
        let running = self.replays_of(&queue.tenant).filter(|replay| !has_ended(replay));
        let Some(spec) = running.map(|replay| replay_spec(replay)).find(|spec| spec.source == *name) else {
            return Ok(());
        };
        let problem = format!(
            "cannot add partitions to {name:?} during a replay; wait for it, or run `arqon replay cancel {}`",
            listed_name(spec)
        );
        Err(invalid("partitions", problem))
    }

    pub(super) fn update_growth(&mut self, command: &wire::UpdateGrowthCommand) -> Result<(), Error> {
        self.require_feature(Feature::QueueGrowth)?;
        let mut topic = Arc::unwrap_or_clone(self.expected_topic(&command.tenant, &command.name, command.topic_id)?);
        let step = if topic.closed_fence() == Some(command.fence) { command.spread_step() } else { SpreadStep::None };
        let Some(growth) = &mut topic.growth else {
            return Err(invalid("name", format!("topic {:?} got no partitions while in use", command.name)));
        };
        growth.ready_partitions = growth.ready_partitions.max(command.ready_partitions.min(topic.config.partitions));
        growth.older_workers = command.older_workers.unwrap_or(growth.older_workers);
        take_step(growth, step, topic.config.partitions);
        self.topics.entry(command.tenant.clone()).or_default().insert(command.name.clone(), Arc::new(topic));
        Ok(())
    }
}

fn take_step(growth: &mut wire::QueueGrowth, step: SpreadStep, partition_count: u32) {
    // The queue may have grown again meanwhile.
    let may_commit = is_fence_closed(growth.write_fence) && growth.ready_partitions == partition_count;
    match step {
        SpreadStep::None => return,
        SpreadStep::FenceWrites => {}
        SpreadStep::Commit if may_commit => {
            growth.key_partitions = partition_count;
            growth.edge_fence += 1;
        }
        SpreadStep::Commit | SpreadStep::Abort => growth.edge_fence += 1,
    }
    growth.write_fence = growth.edge_fence;
}

/// Starts an attempt to spread the keys, unless one is in progress or has succeeded.
fn with_spread_keys(queue: &Topic, forget_job_ids: bool) -> Result<Option<wire::QueueGrowth>, Error> {
    let Some(growth) = queue.growth else { return Ok(None) };
    let count = queue.config.partitions;
    if queue.has_unready_partitions() {
        let problem = format!(
            "only {} of the {count} partitions of {:?} are ready; retry when all have leaders, and the running jobs fit \
             each partition's share of the concurrency limit",
            growth.ready_partitions, queue.config.name
        );
        return Err(invalid("spread_keys", problem));
    }
    if growth.key_partitions == count || queue.closed_fence().is_some() {
        return Ok(Some(growth));
    }
    Ok(Some(wire::QueueGrowth { edge_fence: growth.edge_fence + 1, awaits_job_ids: !forget_job_ids, ..growth }))
}

#[cfg(test)]
mod tests {
    use arqon_test_support::state_fixture;
    use wire::metadata_command::Command;

    use super::*;

    fn run(state: &mut MetadataState, command: Command) -> Result<(), String> {
        state.apply(wire::MetadataCommand { command: Some(command) }).map(drop).map_err(|cause| cause.message)
    }

    fn with_queue(exclusive: bool) -> MetadataState {
        let mut state = MetadataState::default();
        let nodes = vec![wire::NodeInfo { node: 1, ..Default::default() }];
        run(&mut state, Command::FormCluster(wire::FormClusterCommand { nodes })).unwrap();
        run(&mut state, Command::RaiseFormat(wire::RaiseFormatCommand { format: 18 })).unwrap();
        let config = Some(wire::TopicConfig {
            tenant: "acme".into(),
            name: "a.jobs".into(),
            retention_ms: 1,
            exclusive,
            ..Default::default()
        });
        run(&mut state, Command::CreateTopic(wire::CreateTopicCommand { config, ..Default::default() })).unwrap();
        state
    }

    fn queue(state: &MetadataState) -> &Topic {
        state.topic("acme", "a.jobs").unwrap()
    }

    fn alter(state: &mut MetadataState, change: wire::AlterTopicCommand) -> Result<(), String> {
        let topic_id = queue(state).id;
        run(
            state,
            Command::AlterTopic(wire::AlterTopicCommand {
                tenant: "acme".into(),
                name: "a.jobs".into(),
                topic_id,
                ..change
            }),
        )
    }

    fn grow(count: u32) -> wire::AlterTopicCommand {
        wire::AlterTopicCommand { partitions: Some(count), ..Default::default() }
    }

    fn spread(forget_job_ids: bool) -> wire::AlterTopicCommand {
        wire::AlterTopicCommand { spread_keys: true, forget_job_ids, ..Default::default() }
    }

    /// Returns the partition counts for jobs with and without a key.
    fn update(state: &mut MetadataState, ready_partitions: u32, older_workers: Option<bool>) -> (u32, u32) {
        let topic_id = queue(state).id;
        let command = wire::UpdateGrowthCommand {
            tenant: "acme".into(),
            name: "a.jobs".into(),
            topic_id,
            ready_partitions,
            older_workers,
            ..Default::default()
        };
        run(state, Command::UpdateGrowth(command)).unwrap();
        let described = queue(state).growth_description().unwrap();
        (described.key_partitions, described.spread_partitions)
    }

    /// Returns the key count and both fences.
    fn step(state: &mut MetadataState, fence: u64, step: SpreadStep) -> (u32, u64, u64) {
        let command = wire::UpdateGrowthCommand {
            tenant: "acme".into(),
            name: "a.jobs".into(),
            topic_id: queue(state).id,
            fence,
            spread_step: step.into(),
            ..Default::default()
        };
        run(state, Command::UpdateGrowth(command)).unwrap();
        let growth = queue(state).growth.unwrap();
        (growth.key_partitions, growth.edge_fence, growth.write_fence)
    }

    #[test]
    fn keys_keep_their_partitions_until_they_are_spread() {
        let state = &mut with_queue(false);
        alter(state, grow(2)).unwrap();
        assert_eq!(update(state, 0, None), (1, 1));
        alter(state, grow(4)).unwrap();
        assert_eq!(update(state, 2, None), (1, 2), "a late command opens only the partitions that it has checked");
        assert!(alter(state, spread(false)).unwrap_err().contains("2 of the 4"));
        assert_eq!(update(state, 4, Some(true)), (1, 1));
        assert_eq!(update(state, 2, Some(false)), (1, 4));
        alter(state, spread(false)).unwrap();
        assert_eq!(step(state, 1, SpreadStep::FenceWrites), (1, 1, 1));
        assert_eq!(step(state, 1, SpreadStep::Abort), (1, 2, 2));
        alter(state, spread(false)).unwrap();
        alter(state, spread(false)).unwrap();
        assert_eq!(step(state, 3, SpreadStep::FenceWrites), (1, 3, 3));
        assert_eq!(step(state, 1, SpreadStep::Commit), (1, 3, 3), "a former leader's command is ignored");
        assert_eq!(step(state, 3, SpreadStep::Commit), (4, 4, 4));
        alter(state, spread(false)).unwrap();
        assert_eq!(queue(state).closed_fence(), None);
        assert_eq!((queue(state).key_partition_count(), queue(state).growth_description()), (4, None));
    }

    #[test]
    fn growth_is_refused_with_the_reason() {
        assert!(alter(&mut with_queue(true), grow(2)).unwrap_err().contains("exclusive"));
        let state = &mut with_queue(false);
        let limit = Some(wire::QueueSettingsChange { concurrency: Some(3), ..Default::default() });
        alter(state, wire::AlterTopicCommand { queue: limit, ..Default::default() }).unwrap();
        let before = state.clone();
        for (change, reason) in [
            (grow(4), "concurrency is 3"),
            (wire::AlterTopicCommand { spread_keys: true, ..grow(2) }, "second request"),
            (wire::AlterTopicCommand { forget_job_ids: true, ..grow(2) }, "with spread_keys"),
        ] {
            assert!(alter(state, change).unwrap_err().contains(reason), "{reason}");
        }
        assert_eq!(*state, before);
    }

    #[test]
    fn a_replay_delays_growth_and_its_results_topic_grows_too() {
        let state = &mut with_queue(false);
        let spec = Some(wire::ReplaySpec {
            tenant: "acme".into(),
            name: "trial".into(),
            source: "a.jobs".into(),
            operator_type: "genesis".into(),
            version: "2".into(),
            ranges: vec![wire::ReplayRange { partition: 0, first: 0, end: 1 }],
            ..Default::default()
        });
        run(state, Command::StartReplay(wire::StartReplayCommand { spec, ..Default::default() })).unwrap();
        assert!(alter(state, grow(2)).unwrap_err().contains("replay cancel trial"));
        state.forget_replays_of("acme", "a.jobs");
        alter(state, grow(2)).unwrap();
        for name in ["a.results", "a.jobs.dead", "a.replays.results"] {
            assert_eq!(state.topic("acme", name).unwrap().partitions.len(), 2, "{name}");
        }
    }

    #[test]
    fn the_queue_growth_of_format_18_matches_its_fixture() {
        let state = &mut with_queue(false);
        alter(state, grow(2)).unwrap();
        update(state, 2, None);
        alter(state, spread(false)).unwrap();
        step(state, 1, SpreadStep::FenceWrites);
        step(state, 1, SpreadStep::Commit);
        alter(state, grow(3)).unwrap();
        assert_eq!(update(state, 3, Some(true)), (2, 2));
        let bytes = state_fixture("metadata-state-v18-growth.bin", &state.encode());
        assert_eq!(bytes, state.encode());
        assert_eq!(MetadataState::decode(&bytes).unwrap(), *state);
    }
}
