//! Setting, pausing, deleting and listing schedules.

use std::{sync::Arc, time::Duration};

use arqon_proto::{
    ARTIFACTS_HEADER, JobOptionSpec, LARGE_PAYLOAD_HEADER, Need, SCHEDULE_HEADER, SCHEDULE_TIME_HEADER, Session, Verb,
    check_tenant, job_stamp_of,
    quantity::shorten_cron_steps,
    wire::{self, change_schedule::Change, metadata_command::Command, schedule_command},
};
use arqon_spine_cluster::{
    cluster::Health,
    routing::{PARTITION_COUNT_MAX, Router, leader_requests::ScheduleStates},
};
use arqon_spine_core::{
    cron::Cron,
    error::{Error, ErrorKind, error, invalid, not_found},
};
use arqon_spine_metadata::Topic;
use arqon_spine_partition::job_of;
use futures_util::{StreamExt, stream};
use tokio::time::timeout;

use super::authorize;

/// Headers that the Spine sets, or whose artifacts nothing would retain between firings.
const RESERVED_HEADERS: [&str; 4] = [SCHEDULE_HEADER, SCHEDULE_TIME_HEADER, ARTIFACTS_HEADER, LARGE_PAYLOAD_HEADER];
const NEXT_COUNT: usize = 3;
/// How long a listing waits for the leader that knows a schedule's last firing.
const STATE_TIMEOUT: Duration = Duration::from_secs(2);

/// Serves client requests for schedules.
pub struct ScheduleApi {
    pub(super) router: Arc<Router>,
    pub(super) health: Arc<Health>,
}

impl ScheduleApi {
    /// # Errors
    /// AUTHORIZATION_DENIED; TARGET_NOT_FOUND; ALREADY_EXISTS; VALIDATION_ERROR naming the field.
    pub async fn change(&self, session: &Session, request: wire::ChangeSchedule) -> Result<wire::ScheduleList, Error> {
        authorize(session, &request)?;
        let wire::ChangeSchedule { name, change } = request;
        check_tenant("name", &name)?;
        self.router.require_started()?;
        let metadata = &self.router.metadata;
        let time_ms = self.health.clock.now_ms();
        metadata.refresh().await;
        let known = metadata.published().state.schedule(&session.tenant, &name).cloned();
        let topic = known.as_ref().map(|known| known.topic.clone());
        topic.iter().try_for_each(|topic| authorize(session, &Need::Topic(Verb::Admin, topic)))?;
        let change = match change.ok_or_else(|| invalid("change", "set, pause or delete the schedule"))? {
            Change::Set(schedule) => {
                authorize(session, &Need::Topic(Verb::Publish, &schedule.topic))?;
                let schedule = wire::Schedule { name: name.clone(), ..schedule };
                if let Some(other) = topic.as_ref().filter(|topic| **topic != schedule.topic) {
                    let message = format!(
                        "schedule {name:?} belongs to {other}; choose another name, or first run \
                         `arqon schedule delete {name}`"
                    );
                    return Err(error(ErrorKind::AlreadyExists, message).about("name"));
                }
                check(&schedule, known.as_ref(), time_ms)?;
                if let Some(queue) = metadata.published().state.topic(&session.tenant, &schedule.topic) {
                    super::schemas::check_schedule(queue.schemas.as_deref(), &schedule)?;
                }
                schedule_command::Change::Set(schedule)
            }
            _ if topic.is_none() => return Err(not_found("schedule", &name)),
            Change::Paused(paused) => schedule_command::Change::Paused(paused),
            Change::Delete(_) => schedule_command::Change::Delete(true),
        };
        let tenant = session.tenant.clone();
        let topic = topic.unwrap_or_default();
        let command = wire::ScheduleCommand { tenant, name: name.clone(), time_ms, topic, change: Some(change) };
        metadata.submit(Command::Schedule(command)).await?;
        self.router.propagate_metadata().await;
        Ok(self.statuses(session, &name).await)
    }

    /// # Errors
    /// TARGET_NOT_FOUND if the named schedule does not exist, or the token has no permission on its topic.
    pub async fn list(&self, session: &Session, request: wire::ListSchedules) -> Result<wire::ScheduleList, Error> {
        authorize(session, &request)?;
        self.router.require_started()?;
        self.router.metadata.refresh().await;
        let list = self.statuses(session, &request.name).await;
        if list.schedules.is_empty() && !request.name.is_empty() {
            return Err(not_found("schedule", &request.name));
        }
        Ok(list)
    }

    /// The schedule `name`, or all if that is empty.
    async fn statuses(&self, session: &Session, name: &str) -> wire::ScheduleList {
        let is_visible = |topic: &&Arc<Topic>| Need::AnyOfTopic(&topic.config.name).is_met_by(session);
        let published = self.router.metadata.published();
        let topics = published.state.topics_of(&session.tenant).filter(is_visible);
        let calls: Vec<_> = topics.map(|topic| self.statuses_in(session, topic, name)).collect();
        let mut schedules = stream::iter(calls).buffer_unordered(PARTITION_COUNT_MAX).concat().await;
        schedules.sort_by_cached_key(|status| status.schedule.as_ref().map(|schedule| schedule.name.clone()));
        wire::ScheduleList { schedules }
    }

    async fn statuses_in(&self, session: &Session, topic: &Topic, name: &str) -> Vec<wire::ScheduleStatus> {
        let wanted: Vec<_> =
            topic.schedules.iter().filter(|schedule| name.is_empty() || schedule.name == name).collect();
        let Some(placement) = topic.partitions.first().filter(|_| !wanted.is_empty()) else { return Vec::new() };
        let request = wire::ScheduleStatesRequest { group: placement.group };
        let states = timeout(STATE_TIMEOUT, self.router.call_at_leader::<ScheduleStates>(placement, &request)).await;
        let states = states.ok().and_then(Result::ok).map(|answer| answer.states);
        let shows_job = !name.is_empty() && Need::Read(&topic.config.name).is_met_by(session);
        let now_ms = self.health.clock.now_ms();
        let status = |schedule: &wire::Schedule| {
            let cron = Cron::parse(&schedule.cron, &schedule.zone).ok();
            let own = |states: &Vec<wire::ScheduleState>| {
                states.iter().find(|state| state.schedule == schedule.name).cloned()
            };
            let (payload, headers) = Default::default();
            wire::ScheduleStatus {
                next_ms: cron.iter().flat_map(|cron| cron.after(now_ms).take(NEXT_COUNT)).collect(),
                state: states.as_ref().map(|states| own(states).unwrap_or_default()),
                schedule: Some(if shows_job {
                    schedule.clone()
                } else {
                    wire::Schedule { payload, headers, ..schedule.clone() }
                }),
            }
        };
        wanted.into_iter().map(status).collect()
    }
}

/// Checks what the metadata cannot, because it depends on this version's time zones and job options.
pub(crate) fn check(schedule: &wire::Schedule, known: Option<&wire::Schedule>, now_ms: u64) -> Result<(), Error> {
    if Cron::parse(&schedule.cron, &schedule.zone)?.after(now_ms).next().is_none() {
        return Err(invalid("cron", format_args!("cron {:?} never matches", schedule.cron)));
    }
    // Workers set their schedules at every start, so one that is stored with such a step stays valid.
    let is_stored = known.is_some_and(|known| (&known.cron, &known.topic) == (&schedule.cron, &schedule.topic));
    if let Some(same) = shorten_cron_steps(&schedule.cron).filter(|_| !is_stored) {
        let cron = &schedule.cron;
        let problem = format!(
            "cron {cron:?} has a step that is longer than its field, and means {same:?}; list the times instead"
        );
        return Err(invalid("cron", problem));
    }
    wire::ScheduleOverlap::try_from(schedule.overlap).map_err(|_| invalid("overlap", "unknown overlap policy"))?;
    wire::ScheduleCatchUp::try_from(schedule.catch_up).map_err(|_| invalid("catch_up", "unknown catch-up policy"))?;
    let headers = schedule.headers.iter().map(|header| (&*header.name, &*header.value));
    let is_refused =
        |name: &str| RESERVED_HEADERS.contains(&name) || JobOptionSpec::of(name).is_some_and(|spec| !spec.in_schedules);
    if let Some((name, _)) = headers.clone().find(|(name, _)| is_refused(name)) {
        return Err(invalid(
            "headers",
            format_args!("a schedule cannot set the header {name:.100}, which applies to one job only"),
        ));
    }
    job_stamp_of(&[], headers, now_ms).map_err(|cause| invalid(cause.header, &cause))?;
    job_of(schedule, now_ms).check().map_err(|cause| invalid("payload", cause))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_beyond_its_field_is_refused_unless_it_is_stored() {
        let schedule = wire::Schedule { name: "s".into(), cron: "*/90 * * * *".into(), ..Default::default() };
        assert!(check(&schedule, None, 0).unwrap_err().message.contains("*/60 * * * *"));
        check(&schedule, Some(&schedule), 0).unwrap();
    }
}
