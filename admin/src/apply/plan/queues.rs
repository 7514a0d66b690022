//! Plans the settings and schedules of queues.

use std::collections::BTreeSet;

use arqon_proto::{TopicClass, artifacts_topic_of, wire};

use super::Planner;
use crate::Error;
use crate::apply::objects::{Id, Kind, Topic, is};
use crate::apply::step::{Action, Step};
use crate::apply::{pauses, schedule, write};
use crate::settings::Schedule;

impl Planner<'_> {
    pub(super) fn queue(&mut self, name: &str, change: wire::QueueSettingsChange) -> Result<(), Error> {
        let current = self.tenant.objects.topics.get(name).map(|topic| topic.queue).unwrap_or_default();
        let after = wire::QueueSettingsChange {
            concurrency: change.concurrency.or(current.concurrency),
            rate: change.rate.or(current.rate),
            key_concurrency: change.key_concurrency.or(current.key_concurrency),
            key_rate: change.key_rate.or(current.key_rate),
            fair: change.fair.or(current.fair),
            large_payloads: change.large_payloads.or(current.large_payloads),
            require_silence: change.require_silence.or(current.require_silence),
            require_idempotence: change.require_idempotence.or(current.require_idempotence),
            job_ids: change.job_ids.or(current.job_ids),
        };
        let exclusive = self.files.objects.topics.get(name).is_some_and(|topic| topic.config.exclusive);
        let config = wire::TopicConfig { exclusive, ..Default::default() };
        let fields = |queue| write::topic(&Topic { config: config.clone(), queue, ..Topic::default() });
        let request = wire::ConfigureQueue { topic: name.to_owned(), change: Some(change), ..Default::default() };
        let action = Action::ConfigureQueue(request);
        self.push_if_changed(Step::new(Id::new(Kind::Topic, name), action, Some(fields(current)), fields(after)))
    }

    /// Pauses a queue that has never had a job, so that an interrupted `apply` can be repeated.
    pub(super) async fn pauses(&mut self, name: &str) -> Result<(), Error> {
        let (files, tenant) = (self.files, self.tenant);
        let Some(wanted) = files.objects.paused_groups.get(name).filter(|groups| !groups.is_empty()) else {
            return Ok(());
        };
        let mut paused = BTreeSet::new();
        if let Some(current) = tenant.objects.topics.get(name) {
            if self.is_used(&current.config).await? {
                return Ok(());
            }
            paused = pauses::current(self.control, name).await?;
        }
        for group in wanted {
            let before = pauses::fields(&paused);
            paused.insert(group.clone());
            let request = wire::PauseQueueRequest { topic: name.to_owned(), group: group.clone(), paused: true };
            let action = Action::PauseQueue(request);
            self.push_if_changed(Step::new(Id::new(Kind::Topic, name), action, Some(before), pauses::fields(&paused)))?;
        }
        Ok(())
    }

    /// Follows the declared topics, because it creates an artifacts topic for a queue that has none.
    pub(super) fn large_payloads(&mut self) -> Result<(), Error> {
        let wanted = &self.files.objects.topics;
        let tenant = self.tenant;
        for (name, topic) in wanted {
            let large_payloads = topic.queue.large_payloads;
            let step_count = self.plan.steps.len();
            self.queue(name, wire::QueueSettingsChange { large_payloads, ..Default::default() })?;
            let artifacts = artifacts_topic_of(name);
            let mut all = wanted.values().chain(tenant.objects.topics.values());
            let is_missing = all.all(|it| it.config.artifacts_of != *name && it.config.name != artifacts);
            // As a step of its own, the topic is checked against the quota and the token.
            if large_payloads == Some(true) && is_missing && self.plan.steps.len() > step_count {
                self.create(wire::TopicConfig { name: artifacts, artifacts_of: name.clone(), ..Default::default() })?;
                self.plan.steps.swap(step_count, step_count + 1);
            }
        }
        Ok(())
    }

    pub(super) fn schedules(&mut self, deleted: &[Id]) -> Result<(), Error> {
        let fields = |topic: &str, it: &Schedule| [vec![("topic".into(), topic.into())], schedule::fields(it)].concat();
        for (topic, settings) in &self.files.objects.topics {
            for (name, schedule) in settings.schedules.clone().unwrap_or_default() {
                let id = Id::new(Kind::Schedule, &name);
                let current = self.tenant.schedules.iter().find(|current| current.name == name);
                if let Some(Err(denied)) = current.map(|current| self.tenant.check_readable(current)) {
                    return Err(self.files.failure(&id, "", format!("cannot compare it with the cluster: {denied}")));
                }
                let before = current.map(|current| fields(&current.topic, &current.clone().into()));
                let paused = schedule.paused.or(current.map(|current| current.paused));
                // The current schedule has shortened steps too.
                let cron = arqon_proto::quantity::shorten_cron_steps(&schedule.cron).unwrap_or(schedule.cron.clone());
                let after = fields(topic, &Schedule { cron, paused, ..schedule.clone() });
                let from = current.map_or(topic, |current| &current.topic).clone();
                // A schedule moves only between queues that these files manage.
                if !self.files.objects.topics.contains_key(&from) && !deleted.contains(&Id::new(Kind::Topic, &from)) {
                    let problem = format!(
                        "it belongs to {from}, which is not in the files; choose another name, or first run \
                         `arqon schedule delete {name}`"
                    );
                    return Err(self.files.failure(&id, "", problem));
                }
                let action = Action::SetSchedule { name, topic: topic.clone(), from, schedule };
                self.push_if_changed(Step::new(id, action, before, after))?;
            }
        }
        Ok(())
    }

    /// A schedule that is not in the files is pruned with its topic, or if the topic declares its schedules.
    pub(super) fn delete_schedules(&mut self, deleted: &[Id], prune: bool) -> Result<(), Error> {
        let wanted = &self.files.objects.topics;
        let tenant = self.tenant;
        if let Some(denied) = tenant.denied.get(&Kind::Schedule) {
            let is_queue =
                |id: &&Id| id.kind == Kind::Topic && is(&tenant.objects.topics[&id.name].config, TopicClass::Jobs);
            let warning = |id| format!("{id}: any schedules are deleted with it, and cannot be listed: {denied}");
            self.plan.warnings.extend(deleted.iter().filter(is_queue).map(warning));
        }
        for wire::Schedule { name, topic, .. } in tenant.schedules.iter().cloned() {
            if wanted.values().flat_map(|topic| &topic.schedules).any(|declared| declared.contains_key(&name)) {
                continue;
            }
            let id = Id::new(Kind::Schedule, &name);
            let is_managed = wanted.get(&topic).is_some_and(|topic| topic.schedules.is_some());
            if prune && is_managed || deleted.contains(&Id::new(Kind::Topic, &topic)) {
                self.push(Step::deletion(id, Action::DeleteSchedule { name, topic }))?;
            } else if is_managed {
                self.plan.unlisted.push(id);
            }
        }
        Ok(())
    }
}
