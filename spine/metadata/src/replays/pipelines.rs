//! Pipeline replays (ADR 60). The parent has the plan, the journal topic and the lease of its driver, which is a client.
//! A child delivers that driver's jobs to one version on one queue, and is removed when the parent ends or gets
//! another driver.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use arqon_proto::{
    Feature, TopicClass,
    lifecycle::FED_OFFSET_FIRST,
    limits,
    wire::{self, ReplayDriver, ReplayPhase, ReplaySpec, ReplayState},
};
use arqon_spine_core::{
    error::{Error, invalid},
    replay_state::{has_ended, replay_spec as spec},
};
use bytes::Bytes;

use super::{end, key};
use crate::{MetadataState, Topic};

/// Each child has offsets of its own, because the limits of a queue know running jobs only by offset.
const CHILD_OFFSET_COUNT: u64 = 1 << 32;
/// Keeps those offsets exact in JSON.
const CHILD_RANGE_COUNT: u64 = 1 << 20;
/// The size of a plan before [`Feature::ManyReplays`].
const PLAN_SIZE_MAX_OLD: usize = 64 << 10;
/// A renewal that is further in the future was timed by a wrong clock, and must not block other drivers.
const RENEWAL_AHEAD_MS_MAX: u64 = 60_000;

/// Whether `driver` has the lease of a pipeline replay, or may take it. Safety does not depend on these times.
pub fn may_drive(replay: &ReplayState, driver: &ReplayDriver) -> bool {
    let excludes = |other: &ReplayDriver| {
        let first_ms = other.time_ms.saturating_sub(RENEWAL_AHEAD_MS_MAX);
        let end_ms = other.time_ms.saturating_add(ReplayDriver::LEASE_MS);
        other.id != driver.id && (first_ms..end_ms).contains(&driver.time_ms)
    };
    !has_ended(replay) && !replay.driver.as_ref().is_some_and(excludes)
}

fn has_driver(replay: &ReplayState, id: u64) -> bool {
    replay.driver.as_ref().is_some_and(|driver| driver.id == id)
}

fn is_child_of(replay: &ReplayState, parent: &ReplayState) -> bool {
    spec(replay).parent == spec(parent).name && spec(replay).tenant == spec(parent).tenant
}

impl MetadataState {
    /// `replay` has only its time and request id so far.
    pub(super) fn start_pipeline_or_child(
        &mut self,
        mut new: ReplaySpec,
        source: &Topic,
        mut replay: ReplayState,
    ) -> Result<(), Error> {
        self.require_feature(Feature::PipelineReplays)?;
        if new.effects {
            self.require_feature(Feature::TestEffects)?;
        }
        if !new.samples.is_empty() {
            return Err(invalid("samples", "a pipeline replay cannot have samples; use an evaluation set"));
        }
        if new.is_child() {
            replay.phase = self.parent_of_new_child(&new, source)?.phase;
            self.create_replay_topics(&mut new, source, &replay.request_id)?;
            replay.number = self.take_replay_number();
            let first = FED_OFFSET_FIRST + replay.number % CHILD_RANGE_COUNT * CHILD_OFFSET_COUNT;
            let range = |partition| wire::ReplayRange { partition, first, end: first + CHILD_OFFSET_COUNT };
            let ranges = (0..source.config.partitions).map(range).collect();
            // The driver awaits a result for every job.
            new = ReplaySpec { ranges, filter: String::new(), sample: 0, job_count_max: 0, may_skip: false, ..new };
        } else {
            self.check_plan_size(&new)?;
            replay.number = self.create_journal(&mut new, source, &replay.request_id)?;
            new.ranges.clear();
        }
        self.replays.by_name.insert(key(&new), Arc::new(ReplayState { spec: Some(new), ..replay }));
        Ok(())
    }

    /// # Errors
    /// The child may not start.
    fn parent_of_new_child(&self, new: &ReplaySpec, source: &Topic) -> Result<&Arc<ReplayState>, Error> {
        let name = &new.parent;
        let parent = self.replay(&new.tenant, name)?;
        let count = self.replays_of(&new.tenant).filter(|other| is_child_of(other, parent)).count();
        let (field, problem) = if new.is_pipeline() {
            ("pipeline", "a part of a pipeline replay cannot have a plan of its own".to_owned())
        } else if source.config.exclusive {
            ("source", format!("{:?} is exclusive, so a pipeline replay must use its recorded results", new.source))
        } else if new.effects && !spec(parent).effects {
            ("effects", format!("replay {name} allows no effects, so its parts cannot have any"))
        } else if has_ended(parent) {
            ("parent", format!("replay {name} has ended"))
        } else if !has_driver(parent, new.driver) {
            ("driver", format!("this client does not drive replay {name}; another one may have taken over"))
        } else if count >= limits::REPLAY_CHILD_COUNT_MAX {
            (
                "parent",
                format!("replay {name} runs {count} task versions, which is the limit; skip some with --recorded"),
            )
        } else {
            return Ok(parent);
        };
        Err(invalid(field, problem))
    }

    fn check_plan_size(&self, new: &ReplaySpec) -> Result<(), Error> {
        use limits::{REPLAY_PLAN_SIZE_MAX, REPLAY_PLAN_SIZE_TOTAL};
        let size = new.pipeline.len();
        let total = size + self.replays_of(&new.tenant).map(|other| spec(other).pipeline.len()).sum::<usize>();
        let limit =
            if self.format() >= Feature::ManyReplays.format() { REPLAY_PLAN_SIZE_MAX } else { PLAN_SIZE_MAX_OLD };
        let problem = if size > limit {
            format!("the plan has {size} bytes, the limit is {limit}; start at a later task")
        } else if total > REPLAY_PLAN_SIZE_TOTAL {
            format!(
                "the plans of all replays would have {total} bytes, the limit is {REPLAY_PLAN_SIZE_TOTAL}; remove old \
                 ones with `arqon replay delete`"
            )
        } else {
            return Ok(());
        };
        Err(invalid("pipeline", problem))
    }

    /// Creates the journal and the manifests topic. Returns the replay's number, which is part of the journal's name.
    fn create_journal(&mut self, new: &mut ReplaySpec, source: &Topic, request_id: &Bytes) -> Result<u64, Error> {
        let manifests = format!("{}.replays", new.source.strip_suffix(".jobs").unwrap_or(&new.source));
        let mut number = self.next_replay();
        while self.topic(&new.tenant, &format!("{manifests}.{number}")).is_some() {
            number += 1;
        }
        let mut journal = self.complete(wire::TopicConfig {
            tenant: new.tenant.clone(),
            name: format!("{manifests}.{number}"),
            retention_ms: limits::RETENTION_MS_DEFAULT,
            ..Default::default()
        })?;
        journal.replication = self.inherited_replication(&source.config);
        self.check_uncompacted(&new.tenant, &manifests, "source", "the replay's manifests")?;
        if source.config.class == TopicClass::Jobs.name() {
            self.create_replay_topics(new, source, request_id)?;
        } else if self.topic(&new.tenant, &manifests).is_none() {
            let retention_ms = source.config.retention_ms.max(journal.retention_ms);
            self.place(wire::TopicConfig { name: manifests, retention_ms, ..journal.clone() }, request_id);
        }
        new.results.clone_from(&journal.name);
        self.place(journal, request_id);
        self.replays.next = number + 1;
        Ok(number)
    }

    /// Keeps a later topic of the same name, and a journal that a circuit uses.
    pub(super) fn delete_journal(&mut self, replay: &ReplayState) {
        let ReplaySpec { tenant, results, .. } = spec(replay);
        if self.topic(tenant, results).is_some_and(|topic| topic.request_id == replay.request_id) {
            let command =
                wire::DeleteTopicCommand { tenant: tenant.clone(), name: results.clone(), topic_id: 0, group: 0 };
            _ = self.delete_topic(&command);
        }
    }

    pub(crate) fn drive_replay(&mut self, command: wire::DriveReplayCommand) -> Result<(), Error> {
        self.require_feature(Feature::PipelineReplays)?;
        let mut replay = self.expected_replay(&command.tenant, &command.name, command.number)?;
        if !spec(&replay).is_pipeline() {
            return Err(invalid("name", format!("{:?} is not a pipeline replay, so it has no driver", command.name)));
        }
        let driver = command.driver.filter(|driver| driver.id != 0);
        let driver = driver.ok_or_else(|| invalid("driver", "the driver's id is 0; use a random one"))?;
        if !may_drive(&replay, &driver) {
            return Ok(());
        }
        if driver.done || !has_driver(&replay, driver.id) {
            self.remove_children(&replay);
        }
        if driver.done {
            end(&mut replay, ReplayPhase::Done, driver.time_ms);
        }
        replay.driver = Some(driver);
        self.replays.by_name.insert((command.tenant, command.name), Arc::new(replay));
        Ok(())
    }

    /// Makes the children follow a change of their parent's phase.
    pub(super) fn update_children(&mut self, parent: &ReplayState) {
        if has_ended(parent) {
            return self.remove_children(parent);
        }
        for child in self.replays.by_name.values_mut().filter(|replay| is_child_of(replay, parent)) {
            Arc::make_mut(child).phase = parent.phase;
        }
    }

    pub(super) fn remove_children(&mut self, parent: &ReplayState) {
        self.replays.by_name.retain(|_, replay| !is_child_of(replay, parent));
    }
}
