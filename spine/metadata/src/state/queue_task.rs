//! The app that owns a queue, and the settings that the code of its task has set.
//!
//! A worker compares these with its own code, so that it removes what the code has dropped, and nothing that an
//! administrator has set.

use std::sync::Arc;

use arqon_proto::{
    Feature, TopicClass, check_tenant,
    wire::{QueueTask, ScheduleCommand, schedule_command::Change},
};
use arqon_spine_core::error::{Error, invalid};
use prost::Message;

use super::{MetadataState, Topic};

/// The encoded size of a queue's record.
const TASK_SIZE_MAX: usize = 2_048;

impl MetadataState {
    /// The record of `topic` after `change`. The first app keeps the queue, and the first user decides whether it is reserved.
    pub(super) fn changed_task(&self, topic: &Topic, change: Option<&QueueTask>) -> Result<Option<QueueTask>, Error> {
        let Some(change) = change.cloned() else { return Ok(topic.task.clone()) };
        self.require_feature(Feature::QueueTasks)?;
        if topic.config.class != TopicClass::Jobs.name() {
            return Err(invalid("topic", format!("topic {:?} is not a jobs topic", topic.config.name)));
        }
        if let Some(app) = &change.app {
            check_tenant("app", app)?;
        }
        let known = topic.task.clone().unwrap_or_default();
        let task = QueueTask {
            app: known.app.or(change.app),
            settings: change.settings.or(known.settings),
            cron: change.cron.or(known.cron),
            is_reserved: known.is_reserved.or(change.is_reserved),
        };
        let size = task.encoded_len();
        if size > TASK_SIZE_MAX {
            return Err(invalid(
                "task",
                format!("the task's settings have {size} bytes, the limit is {TASK_SIZE_MAX}"),
            ));
        }
        Ok(Some(task))
    }

    /// The names of the queues that `app` has claimed.
    pub fn claimed_queues(&self, tenant: &str, app: &str) -> Vec<String> {
        let claimed = self.topics_of(tenant).filter(|topic| topic.task.as_ref().is_some_and(|task| task.app() == app));
        claimed.map(|topic| topic.config.name.clone()).collect()
    }

    /// Lets another app claim the queue.
    pub(crate) fn release_claim(&mut self, tenant: &str, queue: &str) {
        let topic = self.topics.get_mut(tenant).and_then(|topics| topics.get_mut(queue));
        if let Some(task) = topic.and_then(|topic| Arc::make_mut(topic).task.as_mut()) {
            task.app = None;
            task.is_reserved = task.is_reserved.and(Some(false));
        }
    }

    /// Ends the claim of a task that its app no longer has, and the schedule `name` if the task's code has set it.
    pub(crate) fn remove_task(&mut self, tenant: &str, queue: &str, name: &str) -> Result<(), Error> {
        let Some(task) = self.topic(tenant, queue).and_then(|topic| topic.task.clone()) else { return Ok(()) };
        self.release_claim(tenant, queue);
        if !self.schedule(tenant, name).is_some_and(|it| it.topic == queue && it.cron == task.cron()) {
            return Ok(());
        }
        self.change_schedule(ScheduleCommand {
            tenant: tenant.to_owned(),
            name: name.to_owned(),
            topic: queue.to_owned(),
            change: Some(Change::Delete(true)),
            ..Default::default()
        })
    }
}
