//! Schedules. Each belongs to a jobs topic and is deleted with it, but its name is unique in the tenant.

use std::sync::Arc;

use arqon_proto::{
    Feature, TopicClass, check_tenant, limits,
    wire::{Schedule, ScheduleCommand, schedule_command::Change},
};
use arqon_spine_core::error::{Error, ErrorKind, error, invalid, not_found};
use prost::Message;

use super::{MetadataState, Topic};

impl MetadataState {
    /// The schedule `name` of `tenant`.
    pub fn schedule(&self, tenant: &str, name: &str) -> Option<&Schedule> {
        self.schedules_of(tenant).find(|schedule| schedule.name == name)
    }

    fn schedules_of(&self, tenant: &str) -> impl Iterator<Item = &Schedule> {
        self.topics_of(tenant).flat_map(|topic| topic.schedules.iter())
    }

    pub(crate) fn change_schedule(&mut self, command: ScheduleCommand) -> Result<(), Error> {
        self.require_feature(Feature::Schedules)?;
        let ScheduleCommand { tenant, name, time_ms, topic, change } = command;
        let known = self.schedule(&tenant, &name).cloned();
        let known_topic = known.as_ref().map(|known| known.topic.clone());
        let target = if let Some(Change::Set(set)) = &change { &set.topic } else { &topic };
        // The caller was authorized for these two topics only.
        if known_topic.as_ref().is_some_and(|known| *known != topic && known != target) {
            let message = format_args!("schedule {name:?} was changed in the meantime; try again");
            return Err(error(ErrorKind::AlreadyExists, message).about(name.clone()));
        }
        let changed = match (change, known) {
            (Some(Change::Set(set)), known) => {
                let is_same_timing =
                    |known: &&Schedule| (&known.cron, &known.zone, &known.topic) == (&set.cron, &set.zone, &set.topic);
                let since_ms = known.as_ref().filter(is_same_timing).map_or(time_ms, |known| known.since_ms);
                let paused = known.is_some_and(|known| known.paused);
                let schedule = Schedule { name: name.clone(), since_ms, paused, ..set };
                self.check_schedule(&tenant, &schedule)?;
                Some(schedule)
            }
            (Some(Change::Paused(paused)), Some(known)) => {
                let since_ms = if known.paused && !paused { time_ms } else { known.since_ms };
                Some(Schedule { paused, since_ms, ..known })
            }
            (Some(Change::Delete(_)), _) => None,
            (Some(Change::Paused(_)), None) => return Err(not_found("schedule", &name)),
            (None, _) => return Err(invalid("change", "the change is missing")),
        };
        if let Some(topic) = known_topic {
            self.edit_schedules(&tenant, &topic, |schedules| schedules.retain(|schedule| schedule.name != name));
        }
        if let Some(schedule) = changed {
            self.edit_schedules(&tenant, &schedule.topic.clone(), |schedules| {
                schedules.insert(schedules.partition_point(|other| other.name < name), schedule);
            });
        }
        Ok(())
    }

    fn check_schedule(&self, tenant: &str, schedule: &Schedule) -> Result<(), Error> {
        check_tenant("name", &schedule.name)?;
        let topic = self.topic(tenant, &schedule.topic).ok_or_else(|| not_found("topic", &schedule.topic))?;
        if topic.config.class != TopicClass::Jobs.name() {
            return Err(invalid("topic", format!("topic {:?} is not a jobs topic", schedule.topic)));
        }
        let size = schedule.encoded_len();
        let size_max = limits::SCHEDULE_SIZE_MAX;
        if size > size_max {
            let problem = format!("the schedule is {size} bytes with its payload, the limit is {size_max}");
            return Err(invalid("payload", problem));
        }
        let known_size = self.schedule(tenant, &schedule.name).map(Message::encoded_len);
        if known_size.is_none() && self.schedules_of(tenant).count() >= limits::SCHEDULE_COUNT_MAX {
            let problem = format!("the tenant has reached the limit of {} schedules", limits::SCHEDULE_COUNT_MAX);
            return Err(invalid("name", problem));
        }
        let total: usize = self.topics().flat_map(|topic| topic.schedules.iter()).map(Message::encoded_len).sum();
        if total - known_size.unwrap_or(0) + size > limits::SCHEDULE_SIZE_TOTAL {
            let problem = format!("the cluster's schedules would exceed {} bytes", limits::SCHEDULE_SIZE_TOTAL);
            return Err(invalid("payload", problem));
        }
        Ok(())
    }

    fn edit_schedules(&mut self, tenant: &str, topic: &str, edit: impl FnOnce(&mut Vec<Schedule>)) {
        let topic: Option<&mut Arc<Topic>> = self.topics.get_mut(tenant).and_then(|topics| topics.get_mut(topic));
        if let Some(topic) = topic {
            edit(Arc::make_mut(&mut Arc::make_mut(topic).schedules));
        }
    }
}
