//! Topics that keep artifacts for the jobs of another topic.

use std::{collections::BTreeSet, sync::Arc};

use arqon_proto::{Feature, TopicClass, limits, wire};
use arqon_spine_core::error::{Error, invalid, not_found};

use super::{MetadataState, Topic, dead_topic, replays::replay_results};

impl MetadataState {
    /// The topic that keeps the artifacts of a jobs topic.
    pub fn artifacts_topic(&self, tenant: &str, jobs: &str) -> Option<&Arc<Topic>> {
        self.topics_of(tenant).find(|topic| topic.config.artifacts_of == jobs)
    }

    /// The names of a jobs topic and of the topics that receive its dead letters and results.
    pub fn topics_of_queue(&self, tenant: &str, jobs: &str) -> [String; 4] {
        let results = self.topic(tenant, jobs).map(|topic| topic.config.results_topic.clone());
        [jobs.to_owned(), results.unwrap_or_default(), dead_topic(jobs), replay_results(jobs)]
    }

    /// The topics that the records of a queue can reach through circuits, including its own.
    pub fn topics_downstream_of(&self, tenant: &str, jobs: &str) -> BTreeSet<String> {
        let revisions = self.circuits_of(tenant).flat_map(|circuit| &circuit.revisions);
        let mut edges: Vec<_> = revisions.flat_map(|revision| &revision.edges).collect();
        let mut reached = BTreeSet::from(self.topics_of_queue(tenant, jobs));
        while let Some(index) = edges.iter().position(|edge| reached.contains(&edge.from)) {
            reached.extend(self.topics_of_queue(tenant, &edges.swap_remove(index).to));
        }
        reached
    }

    /// Fills in the settings that an artifacts topic inherits from its jobs topic.
    pub(super) fn complete_artifacts(&self, config: &mut wire::TopicConfig) -> Result<(), Error> {
        self.require_feature(Feature::Artifacts)?;
        let tenant = &config.tenant;
        let jobs = &config.artifacts_of;
        let reject = |problem: String| Err(invalid("artifacts_of", problem));
        if config.class != TopicClass::Events.name() {
            return reject(format!(
                "topic {:?} has class {}, but an artifacts topic must have class events",
                config.name, config.class
            ));
        }
        let topic = self.topic(tenant, jobs).ok_or_else(|| not_found("topic", jobs))?;
        if topic.config.class != TopicClass::Jobs.name() {
            return reject(format!("topic {jobs:?} is not a jobs topic"));
        }
        if let Some(known) = self.artifacts_topic(tenant, jobs) {
            return reject(format!("the artifacts of {jobs:?} are already stored in {:?}", known.config.name));
        }
        if config.partitions == 0 {
            config.partitions = topic.config.partitions;
        }
        if config.replication == 0 {
            config.replication = self.inherited_replication(&topic.config);
        }
        if config.retention_ms == 0 && config.retention_bytes == 0 {
            // Records that reference an artifact extend its retention.
            config.retention_ms = limits::ARTIFACT_RETENTION_MS_MIN;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use arqon_proto::wire::{CreateTopicCommand, metadata_command::Command};
    use arqon_spine_core::error::ErrorKind;

    use super::*;

    fn run(state: &mut MetadataState, command: Command) -> Result<Option<Arc<Topic>>, Error> {
        state.apply(wire::MetadataCommand { command: Some(command) })
    }

    fn create(state: &mut MetadataState, name: &str, artifacts_of: &str) -> Result<Option<Arc<Topic>>, Error> {
        let retention_ms = if artifacts_of.is_empty() { 1_000 } else { 0 };
        let partitions = if artifacts_of.is_empty() { 3 } else { 0 };
        let tenant = "acme".to_owned();
        let name = name.to_owned();
        let artifacts_of = artifacts_of.to_owned();
        let config = wire::TopicConfig { tenant, name, artifacts_of, retention_ms, partitions, ..Default::default() };
        run(state, Command::CreateTopic(CreateTopicCommand { config: Some(config), ..Default::default() }))
    }

    #[test]
    fn an_artifacts_topic_belongs_to_one_jobs_topic_and_inherits_its_settings() {
        let mut state = MetadataState::default();
        let nodes = (1..=2).map(|node| wire::NodeInfo { node, ..Default::default() }).collect();
        run(&mut state, Command::FormCluster(wire::FormClusterCommand { nodes })).unwrap();
        create(&mut state, "a.jobs", "").unwrap();
        let early = create(&mut state, "a.artifacts", "a.jobs").unwrap_err();
        assert_eq!(early.kind, ErrorKind::UpgradeUnfinished);
        run(&mut state, Command::RaiseFormat(wire::RaiseFormatCommand { format: Feature::Artifacts.format() }))
            .unwrap();
        // A user's topic that happens to have the default name is not an artifacts topic.
        create(&mut state, "a.artifacts", "").unwrap();
        assert!(state.artifacts_topic("acme", "a.jobs").is_none());
        let created = create(&mut state, "a.jobs.artifacts", "a.jobs").unwrap().unwrap();
        assert_eq!((created.config.partitions, created.config.replication, &*created.config.class), (3, 2, "events"));
        assert_eq!(created.config.retention_ms, limits::ARTIFACT_RETENTION_MS_MIN);
        assert_eq!(state.artifacts_topic("acme", "a.jobs"), Some(&created));
        let named: Vec<_> =
            state.topics_of_queue("acme", "a.jobs").iter().filter_map(|name| state.topic("acme", name)).collect();
        assert!(named.iter().map(|topic| &*topic.config.name).eq(["a.jobs", "a.results", "a.jobs.dead"]));
        let before = state.clone();
        for (name, of) in [("b", "a.jobs"), ("b", "a.results"), ("b", "nothing"), ("b.results", "a.jobs")] {
            let error = create(&mut state, name, of).expect_err(of);
            assert!(matches!(error.kind, ErrorKind::Invalid | ErrorKind::NotFound), "{error:?}");
        }
        assert_eq!(state, before);
        assert_eq!(MetadataState::decode(&state.encode()).unwrap(), state);
    }
}
