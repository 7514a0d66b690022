//! Compares the topics of a backup with the live cluster: what prevents their restore, and what does not come back.

use std::{collections::BTreeSet, sync::Arc};

use arqon_proto::{
    Feature,
    wire::{self, metadata_command::Command},
};
use arqon_spine_core::error::{Error, invalid};
use arqon_spine_metadata::{MetadataState, Topic, continues};

use super::{TopicBackup, is_queue, writes_to};
use crate::restore::metadata::recheck_added_partitions;

impl TopicBackup {
    fn tenant(&self) -> &str {
        &self.topics[0].config.tenant
    }

    /// Leaves out the queue's artifacts if they were not deleted, and returns a warning about them.
    pub fn keep_live_artifacts(&mut self, live: &MetadataState) -> Vec<String> {
        let is_live = |topic: &mut Arc<Topic>| {
            let known = live.topic(&topic.config.tenant, &topic.config.name);
            !topic.config.artifacts_of.is_empty() && known.is_some_and(|known| known.uuid() == topic.uuid())
        };
        let warning = |topic: Arc<Topic>| {
            format!("{} stays as it is, without the artifacts that have expired since the backup", topic.config.name)
        };
        self.topics.extract_if(1.., is_live).map(warning).collect()
    }

    /// The topics for a `TopicRestore`, without their former replicas.
    pub fn topic_states(&self) -> Vec<wire::TopicState> {
        let mut topics: Vec<_> = self.topics.iter().map(|topic| topic.to_wire()).collect();
        topics.iter_mut().for_each(recheck_added_partitions);
        for placement in topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
            let wire::PartitionPlacement { group, recoveries, restores, .. } = *placement;
            *placement = wire::PartitionPlacement { group, recoveries, restores, ..Default::default() };
        }
        topics
    }

    /// Adds the queue's promotions to `restore`.
    pub fn add_promotions(&self, live: &MetadataState, restore: &mut wire::TopicRestore) {
        live.plan_promotions(&self.metadata, restore);
    }

    /// Refuses a queue whose results topic another live queue uses, because a restore would remove that queue's results.
    pub fn check_unshared(&self, live: &MetadataState) -> Result<(), Error> {
        let wire::TopicConfig { tenant, name, results_topic, .. } = &*self.topics[0].config;
        let other = live.topics_of(tenant).find(|queue| queue.config.name != *name && writes_to(queue, results_topic));
        let Some(other) = other else { return Ok(()) };
        let problem = format!(
            "queue {name:?} shares {results_topic:?} with the live queue {:?}, and cannot be restored without it; `arqon \
             cluster restore` brings both back in a new cluster",
            other.config.name
        );
        Err(invalid("topic", problem))
    }

    /// The live topics that must be deleted first, in that order. Fails if the restore would be refused even then, so that
    /// they are not deleted in vain.
    pub fn conflicts(&self, live: &MetadataState, restore: &wire::TopicRestore) -> Result<Vec<String>, Error> {
        self.check_unshared(live)?;
        let mut after = live.clone();
        let mut names = Vec::new();
        for topic in &self.topics {
            let wire::TopicConfig { tenant, name, artifacts_of, .. } = &*topic.config;
            let artifacts = live.artifacts_topic(tenant, artifacts_of).filter(|_| !artifacts_of.is_empty());
            for known in live.topic(tenant, name).into_iter().chain(artifacts.filter(|it| it.config.name != *name)) {
                let name = known.config.name.clone();
                let delete =
                    wire::DeleteTopicCommand { tenant: tenant.clone(), name: name.clone(), ..Default::default() };
                after.apply(wire::MetadataCommand { command: Some(Command::DeleteTopic(delete)) }).map_err(
                    |cause| invalid("topic", format!("the restore has to replace {name:?}, but {}", cause.message)),
                )?;
                names.push(name);
            }
        }
        after.check_topic_restore(restore)?;
        Ok(names)
    }

    /// What the administrator has to do after the restore.
    pub fn warnings(&self, live: &MetadataState) -> Vec<String> {
        let mut warnings = Vec::new();
        for queue in self.topics.iter().filter(|topic| is_queue(topic)) {
            let name = &queue.config.name;
            if live.format() < Feature::RestoredPromotions.format() {
                warnings.extend(self.lost_promotions(name));
            }
            // An exclusive queue has a warning of its own.
            if queue.config.has_questions() {
                warnings.push(format!("the questions of {name} that were answered after the backup are open again"));
            } else if !queue.config.exclusive {
                warnings.push(format!(
                    "{name} returns paused, because its open jobs may have run after the backup; cancel those that must \
                     not run again, then run `arqon queue resume {name}`"
                ));
            }
            for wire::Schedule { name, .. } in queue.schedules.iter().filter(|schedule| !schedule.paused) {
                warnings.push(format!("the schedule {name} returns paused; run `arqon schedule resume {name}`"));
            }
            warnings.push(format!(
                "new jobs of {name} reuse the offsets of those submitted after the backup; cancel any follow-ups of \
                 the lost jobs in other queues"
            ));
        }
        let topic = &self.topics[0];
        warnings.push(format!(
            "{} returns with the settings and the partition count ({}) of the backup; repeat any later `arqon topic \
             alter`, and restart its clients",
            topic.config.name,
            topic.partitions.len()
        ));
        let is_used =
            |edge: &wire::CircuitEdge| self.topics.iter().any(|it| [edge.from_topic, edge.to_topic].contains(&it.id));
        let is_known = |id| live.removals_of(self.tenant()).flat_map(|it| &it.edges).any(|edge| continues(edge, id));
        for circuit in self.metadata.circuits_of(self.tenant()) {
            for edge in circuit.edges.iter().filter(|edge| is_used(edge) && !is_known(edge.edge_id)) {
                warnings.push(format!(
                    "edge {}/{} of the backup does not return: a later edge has replaced it, or the cluster no longer \
                     remembers it; choose a later backup, or apply it again, which may skip or repeat events",
                    circuit.name, edge.name
                ));
            }
        }
        warnings.push(format!(
            "no event expires by age until you run `arqon topic alter {} --release-retention`",
            self.topics[0].config.name
        ));
        warnings
    }

    fn lost_promotions(&self, queue: &str) -> Option<String> {
        let own = self.metadata.promotions().filter(|(tenant, it)| *tenant == self.tenant() && it.topic == queue);
        let names: BTreeSet<&str> =
            own.map(|(_, it)| if it.app.is_empty() { it.operator_type.as_str() } else { it.app.as_str() }).collect();
        (!names.is_empty()).then(|| {
            format!(
                "the promotions of {} are not restored before `arqon cluster finish-upgrade`, so any version may get \
                 jobs of {queue}; promote again before you resume it",
                Vec::from_iter(names).join(", ")
            )
        })
    }
}
