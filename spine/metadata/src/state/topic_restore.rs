//! Restores of deleted topics into the live cluster.
//!
//! ```text
//!   start ──► running ── copied, for each partition ── finish ──► done: all its topics exist
//!                └────────────────── fail ──────────────────────► failed: none does
//! ```
//!
//! A topic keeps its id, because its records refer to that. It gets new Raft groups, so a node that has missed the
//! deletion cannot mix in old data, and more recoveries than it ever had, so old positions and leases are refused.

mod promotions;
#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc};

use arqon_proto::{
    Feature, QUARANTINE_TOPIC, SYSTEM_TENANT, TopicClass, limits,
    wire::{self, TopicRestore, TopicRestorePhase as Phase, schedule_command, topic_restore_command::Change},
};
use arqon_spine_core::error::{Error, ErrorKind, error, invalid};

use super::{MetadataState, Topic, dead_topic};

fn names(restore: &TopicRestore) -> impl Iterator<Item = &str> {
    restore.topics.iter().filter_map(|topic| Some(topic.config.as_ref()?.name.as_str()))
}

fn partition_count(restore: &TopicRestore) -> usize {
    restore.topics.iter().map(|topic| topic.partitions.len()).sum()
}

fn foreign_topic() -> Error {
    invalid("url", "the backup has a topic that this tenant never had here; use a backup of this cluster")
}

impl MetadataState {
    /// The running restores and the latest that have ended, in the order of their starts.
    pub fn topic_restores(&self) -> &[Arc<TopicRestore>] {
        &self.topic_restores
    }

    pub(super) fn running_restores(&self) -> impl Iterator<Item = &Arc<TopicRestore>> {
        self.topic_restores.iter().filter(|restore| restore.phase() == Phase::Running)
    }

    /// The running restore that has the topic with this numeric id.
    pub(super) fn restore_of(&self, topic_id: u64) -> Option<&Arc<TopicRestore>> {
        self.running_restores().find(|restore| restore.topics.iter().any(|topic| topic.topic_id == topic_id))
    }

    /// An upper bound for the recoveries of the deleted partitions, if the cluster's format records one.
    pub fn deleted_recoveries(&self) -> Option<u32> {
        (self.format() >= Feature::TopicRestores.format()).then_some(self.deleted_recoveries)
    }

    /// Records the recoveries of a topic that is about to be deleted.
    pub(super) fn record_recoveries(&mut self, tenant: &str, name: &str) {
        if let Some((known, topic)) = self.deleted_recoveries().zip(self.topic(tenant, name)) {
            self.deleted_recoveries = topic.partitions.iter().map(|at| at.recoveries).fold(known, u32::max);
        }
    }

    /// Refuses a name that a running restore needs.
    pub(super) fn check_not_restoring(&self, tenant: &str, name: &str) -> Result<(), Error> {
        let Some(restore) = self.running_restores().find(|it| it.tenant == tenant && names(it).any(|it| it == name))
        else {
            return Ok(());
        };
        let message = format!(
            "topic {name:?} is being restored; wait for that, or run `arqon topic undelete {} --cancel`",
            restore.topic
        );
        Err(error(ErrorKind::AlreadyExists, message).about(name))
    }

    /// Lets a restored topic and its companions expire by age again.
    pub(crate) fn release_topic_hold(&mut self, topic: &Topic) {
        let mut released = self.companion_names(topic);
        released.push(topic.config.name.clone());
        for name in released {
            if let Some(held) = self.topics.get_mut(&topic.config.tenant).and_then(|all| all.get_mut(&name)) {
                Arc::make_mut(held).restore_hold = false;
            }
        }
    }

    /// Checks that `restore` could start and finish now.
    pub fn check_topic_restore(&self, restore: &TopicRestore) -> Result<(), Error> {
        self.require_feature(Feature::TopicRestores)?;
        if !self.archive().is_some_and(|archive| archive.claimed) {
            return Err(invalid(
                "archive",
                "restoring a topic needs an archive; add an [archive] section to all nodes",
            ));
        }
        let mut trial = self.clone();
        trial.topic_restores.retain(|known| known.request_id != restore.request_id);
        names(restore).try_for_each(|name| trial.check_not_restoring(&restore.tenant, name))?;
        if restore.topics.is_empty() || restore.topics.iter().any(|topic| trial.restore_of(topic.topic_id).is_some()) {
            return Err(foreign_topic());
        }
        let count = trial.running_restores().count();
        if count >= limits::TOPIC_RESTORE_COUNT_MAX {
            return Err(invalid("topic", format!("{count} restores are running, which is the limit; wait for one")));
        }
        let restore = trial.reserve_for(restore.clone());
        trial.within_quotas(|trial| trial.create_restored(&restore))
    }

    /// A copy of the state with the topics of `restore`, whose partitions have the `ends`, but without their edges.
    pub fn with_restored(&self, restore: &TopicRestore, ends: &[u64]) -> Result<Self, Error> {
        let mut trial = self.clone();
        let mut restore = restore.clone();
        if restore.phase() != Phase::Running {
            restore = trial.reserve_for(restore);
        }
        let copies = (restore.first_group..).zip(ends);
        restore.partitions =
            copies.map(|(group, &end)| wire::RestoredPartition { group, checkpoint: None, end }).collect();
        trial.create_restored(&restore)?;
        Ok(trial)
    }

    pub(super) fn change_topic_restore(&mut self, command: wire::TopicRestoreCommand) -> Result<(), Error> {
        self.require_feature(Feature::TopicRestores)?;
        let wire::TopicRestoreCommand { request_id, change, edges } = command;
        let change = change.ok_or_else(|| invalid("change", "the change is missing"))?;
        let Some(index) = self.topic_restores.iter().position(|known| known.request_id == request_id) else {
            return match change {
                Change::Start(restore) => self.start_restore(TopicRestore { request_id, ..restore }),
                _ => Err(error(ErrorKind::NotFound, "the restore has ended or has never started")),
            };
        };
        let restore = self.topic_restores[index].clone();
        match (change, restore.phase()) {
            (Change::Start(_), _)
            | (Change::Copied(_) | Change::Finish(_), Phase::Done)
            | (Change::Fail(_), Phase::Failed) => Ok(()),
            (Change::Copied(copied), Phase::Running) => {
                add_copy(Arc::make_mut(&mut self.topic_restores[index]), copied)
            }
            (Change::Finish(_), Phase::Running) => {
                if restore.partitions.len() < partition_count(&restore) {
                    return Err(invalid("finish", "some partitions are not copied yet"));
                }
                let mut next = self.clone();
                next.create_restored(&restore)?;
                let reports = next.restore_edges(&restore, &edges);
                Arc::make_mut(&mut next.topic_restores[index]).edge_reports = reports;
                next.end_restore(index, Phase::Done, String::new());
                *self = next;
                Ok(())
            }
            (Change::Fail(failure), Phase::Running) => {
                // Consumer groups may have positions with its count already.
                self.deleted_recoveries = self.deleted_recoveries.max(restore.recoveries);
                self.end_restore(index, Phase::Failed, failure);
                Ok(())
            }
            (_, Phase::Done) => Err(invalid("topic", format!("topic {:?} is already restored", restore.topic))),
            _ => Err(invalid("topic", format!("the restore of {:?} has ended: {}", restore.topic, restore.failure))),
        }
    }

    fn start_restore(&mut self, restore: TopicRestore) -> Result<(), Error> {
        if restore.request_id.is_empty() {
            return Err(invalid("request_id", "the request id is missing; send 16 random bytes"));
        }
        self.check_topic_restore(&restore)?;
        let mut surplus = (self.topic_restores.len() - self.running_restores().count())
            .saturating_sub(limits::TOPIC_RESTORE_COUNT_MAX);
        self.topic_restores.retain(|known| {
            let is_evicted = surplus > 0 && known.phase() != Phase::Running;
            surplus -= usize::from(is_evicted);
            !is_evicted
        });
        let restore = self.reserve_for(restore);
        self.topic_restores.push(Arc::new(restore));
        Ok(())
    }

    /// Gives a new restore its Raft groups and its count of recoveries.
    fn reserve_for(&mut self, restore: TopicRestore) -> TopicRestore {
        let first_group = self.next_group;
        self.next_group += partition_count(&restore) as u64;
        let counts = restore.topics.iter().flat_map(|topic| &topic.partitions).map(|at| at.recoveries);
        let recoveries = counts.fold(self.deleted_recoveries, u32::max).saturating_add(1);
        TopicRestore { first_group, recoveries, partitions: Vec::new(), phase: Phase::Running.into(), ..restore }
    }

    fn end_restore(&mut self, index: usize, phase: Phase, failure: String) {
        let restore = Arc::make_mut(&mut self.topic_restores[index]);
        restore.set_phase(phase);
        restore.failure = failure;
        restore.topics = Vec::new();
        restore.partitions = Vec::new();
        restore.promotions = Vec::new();
        restore.apps = Vec::new();
        restore.verdicts = Vec::new();
    }

    /// Creates the topics. An error leaves some of them behind, so this runs on a copy of the state.
    fn create_restored(&mut self, restore: &TopicRestore) -> Result<(), Error> {
        if let Some(name) = names(restore).find(|name| self.topic(&restore.tenant, name).is_some()) {
            let message = format!(
                "topic {name:?} exists, and a restore never overwrites a topic; see `arqon topic undelete {} --dry-run`",
                restore.topic
            );
            return Err(error(ErrorKind::AlreadyExists, message).about(name));
        }
        let total = self.topics().map(|topic| topic.partitions.len()).sum::<usize>() + partition_count(restore);
        if total > limits::PARTITION_TOTAL_MAX {
            let limit = limits::PARTITION_TOTAL_MAX;
            let problem =
                format!("the cluster would have {total} partitions, the limit is {limit}; delete unused topics");
            return Err(invalid("partitions", problem));
        }
        let mut next_group = restore.first_group;
        let mut created = Vec::new();
        for old in &restore.topics {
            created.push(self.insert_restored(restore, old, next_group)?);
            next_group += old.partitions.len() as u64;
        }
        for topic in &created {
            self.check_companions_are_restored(restore, topic)?;
            self.place_queue(topic.clone(), restore.first_group);
        }
        self.set_seeds(restore);
        self.restore_promotions(restore)?;
        restore.topics.iter().for_each(|old| self.record_rewind(restore, old));
        for topic in created.iter().filter(|topic| topic.schemas.is_some()) {
            self.check_schemas(topic, topic.schema_list())?;
            self.check_uncompacted(&restore.tenant, QUARANTINE_TOPIC, "schemas", "the events that a schema refuses")?;
            self.create_overseer_topic(&restore.tenant, QUARANTINE_TOPIC)?;
            self.record_schemas(&restore.tenant, topic.schema_list());
        }
        self.update_reserved_topics(&restore.tenant, &[]);
        restore.topics.iter().flat_map(|old| &old.schedules).try_for_each(|it| self.restore_schedule(restore, it))
    }

    fn check_companions_are_restored(&self, restore: &TopicRestore, topic: &Topic) -> Result<(), Error> {
        let config = &topic.config;
        let is_restored = |companion: &str| names(restore).any(|name| name == companion);
        if config.class == TopicClass::Jobs.name()
            && !(is_restored(&config.results_topic) && is_restored(&dead_topic(&config.name)))
        {
            return Err(invalid("topic", format!("the backup lacks the results or dead letters of {}", config.name)));
        }
        let queue = &config.artifacts_of;
        let mut others = self.topics_of(&config.tenant).filter(|other| other.id != topic.id);
        let Some(other) = others.find(|other| !queue.is_empty() && other.config.artifacts_of == *queue) else {
            return Ok(());
        };
        let name = &other.config.name;
        Err(invalid("topic", format!("{name} now has the artifacts of {queue}; first run `arqon topic delete {name}`")))
    }

    /// Inserts one topic, without its seeds and schedules.
    fn insert_restored(
        &mut self,
        restore: &TopicRestore,
        old: &wire::TopicState,
        first_group: u64,
    ) -> Result<Arc<Topic>, Error> {
        let mut topic = Topic::from_wire(old.clone(), self.identified_from).map_err(|_| foreign_topic())?;
        let config = topic.config.clone();
        let is_own = config.tenant == restore.tenant && config.tenant != SYSTEM_TENANT;
        let was_deleted = topic.id < self.next_topic && self.topics().all(|live| live.id != topic.id);
        let is_whole = config.replication > 0 && config.partitions.max(1) as usize == topic.partitions.len();
        if !(is_own && was_deleted && is_whole && topic.is_identified) {
            return Err(foreign_topic());
        }
        for (group, placement) in (first_group..).zip(&mut topic.partitions) {
            *placement = wire::PartitionPlacement {
                group,
                replicas: self.place_replicas(group, config.replication),
                changed: true,
                recoveries: restore.recoveries,
                restores: placement.restores.saturating_add(restore.recoveries - placement.recoveries),
                ..Default::default()
            };
        }
        let topic = Arc::new(Topic { restore_hold: true, schedules: Arc::default(), ..topic });
        self.topics.entry(config.tenant.clone()).or_default().insert(config.name.clone(), topic.clone());
        Ok(topic)
    }

    fn set_seeds(&mut self, restore: &TopicRestore) {
        let copies: BTreeMap<_, _> = restore.partitions.iter().map(|copied| (copied.group, copied)).collect();
        for name in names(restore) {
            let Some(topic) = self.topics.get_mut(&restore.tenant).and_then(|all| all.get_mut(name)) else { continue };
            for placement in &mut Arc::make_mut(topic).partitions {
                let Some(copied) = copies.get(&placement.group) else { continue };
                let voters = placement.replicas.clone();
                placement.seed = Some(wire::PartitionSeed { checkpoint: copied.checkpoint.clone(), voters });
                placement.restored_end = Some(copied.end);
            }
        }
    }

    fn restore_schedule(&mut self, restore: &TopicRestore, schedule: &wire::Schedule) -> Result<(), Error> {
        let wire::Schedule { name, topic, .. } = schedule;
        if self.schedule(&restore.tenant, name).is_some() {
            let message = format!(
                "{topic} had the schedule {name:?}, and another queue now uses that name; first run `arqon schedule \
                 delete {name}`"
            );
            return Err(error(ErrorKind::AlreadyExists, message).about(name.clone()));
        }
        for change in [schedule_command::Change::Set(schedule.clone()), schedule_command::Change::Paused(true)] {
            self.change_schedule(wire::ScheduleCommand {
                tenant: restore.tenant.clone(),
                name: name.clone(),
                time_ms: restore.time_ms,
                topic: topic.clone(),
                change: Some(change),
            })?;
        }
        Ok(())
    }
}

/// The first copy of each partition counts.
fn add_copy(restore: &mut TopicRestore, copied: wire::RestoredPartition) -> Result<(), Error> {
    let groups = restore.first_group..restore.first_group + partition_count(restore) as u64;
    if !groups.contains(&copied.group) || copied.checkpoint.is_none() {
        return Err(invalid("copied", format!("a copy needs a checkpoint, and a group in {groups:?}")));
    }
    if restore.partitions.iter().all(|known| known.group != copied.group) {
        restore.partitions.push(copied);
    }
    Ok(())
}
