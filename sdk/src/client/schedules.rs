//! Schedules: jobs that the cluster submits at the times of a cron expression.

use arqon_proto::wire::{self, ScheduleStatus, change_schedule::Change, frame::Body};

use super::Client;
use crate::{
    error::{Error, invalid_name},
    event::NewEvent,
    jobs::queue::describe_queue,
};

/// A schedule for [`Client::set_schedule`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Schedule {
    /// The jobs topic.
    pub topic: String,
    /// Five fields, six with seconds first, or a nickname such as `@daily`.
    pub cron: String,
    /// An IANA time zone such as `Europe/Berlin`. `None` means UTC.
    pub zone: Option<String>,
    /// What a firing does while the previous job has not ended. By default it is skipped.
    pub overlap: wire::ScheduleOverlap,
    /// Which missed firings are made up. By default the latest.
    pub catch_up: wire::ScheduleCatchUp,
    /// The payload, schema and headers of each job, 64 KiB at most. It may have a priority, a time to live, needs and a
    /// fairness key, but no key and no other job option.
    pub job: NewEvent,
}

/// Schedules are managed on the nodes, not through a Shield. Changes require the `admin` permission on the topic.
impl Client {
    /// Creates or replaces the schedule `name`. A paused schedule stays paused. Also requires permission to publish to
    /// the topic.
    ///
    /// ```no_run
    /// # async fn example(client: arqon_sdk::Client) -> Result<(), arqon_sdk::Error> {
    /// use arqon_sdk::Schedule;
    /// let nightly = Schedule { topic: "eval.jobs".into(), cron: "30 2 * * *".into(), ..Default::default() };
    /// println!("next at {:?}", client.set_schedule("nightly", nightly).await?.next_ms);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::Invalid`] or `VALIDATION_ERROR` naming the field, `ALREADY_EXISTS` if another queue has a schedule
    /// of that name, `AUTHORIZATION_DENIED`, or a timeout.
    pub async fn set_schedule(&self, name: &str, schedule: Schedule) -> Result<ScheduleStatus, Error> {
        let Schedule { topic, cron, zone, overlap, catch_up, job } = schedule;
        if !job.key.is_empty() {
            return Err(Error::invalid("key", "cannot be set for the jobs of a schedule"));
        }
        describe_queue(self.router(), &topic).await?;
        let schedule = wire::Schedule {
            topic,
            cron,
            zone: zone.unwrap_or_default(),
            overlap: overlap.into(),
            catch_up: catch_up.into(),
            payload: job.payload,
            schema: job.schema,
            headers: job.headers.into_iter().map(|(name, value)| wire::JobHeader { name, value }).collect(),
            ..Default::default()
        };
        only(self.change_schedule(name, Change::Set(schedule)).await?)
    }

    /// Lists the schedules of the topics on which the token has a permission, by name and without payloads and headers.
    ///
    /// # Errors
    /// `AUTHORIZATION_DENIED` through a Shield, `VALIDATION_ERROR` from a node that has no schedules yet, or a timeout.
    pub async fn schedules(&self) -> Result<Vec<ScheduleStatus>, Error> {
        self.schedule_request(Body::ListSchedules(wire::ListSchedules::default())).await
    }

    /// Returns one schedule, with its payload and headers if the token may read its topic.
    ///
    /// # Errors
    /// `TARGET_NOT_FOUND`, or as [`Client::schedules`].
    pub async fn schedule(&self, name: &str) -> Result<ScheduleStatus, Error> {
        arqon_proto::check_tenant("name", name).map_err(invalid_name)?;
        only(self.schedule_request(Body::ListSchedules(wire::ListSchedules { name: name.to_owned() })).await?)
    }

    /// Pauses a schedule. The firings that it misses are never made up.
    ///
    /// # Errors
    /// Same as [`Client::schedule`].
    pub async fn pause_schedule(&self, name: &str) -> Result<ScheduleStatus, Error> {
        only(self.change_schedule(name, Change::Paused(true)).await?)
    }

    /// Resumes a paused schedule.
    ///
    /// # Errors
    /// Same as [`Client::schedule`].
    pub async fn resume_schedule(&self, name: &str) -> Result<ScheduleStatus, Error> {
        only(self.change_schedule(name, Change::Paused(false)).await?)
    }

    /// Deletes a schedule. The jobs that it has submitted still run.
    ///
    /// # Errors
    /// Same as [`Client::schedule`].
    pub async fn delete_schedule(&self, name: &str) -> Result<(), Error> {
        self.change_schedule(name, Change::Delete(true)).await.map(drop)
    }

    async fn change_schedule(&self, name: &str, change: Change) -> Result<Vec<ScheduleStatus>, Error> {
        arqon_proto::check_tenant("name", name).map_err(invalid_name)?;
        let request = wire::ChangeSchedule { name: name.to_owned(), change: Some(change) };
        self.schedule_request(Body::ChangeSchedule(request.into())).await
    }

    async fn schedule_request(&self, request: Body) -> Result<Vec<ScheduleStatus>, Error> {
        match self.router().dispatch(request, &[]).await? {
            (Body::ScheduleList(list), _) => Ok(list.schedules),
            _ => Err(Error::unexpected("the node")),
        }
    }
}

fn only(mut schedules: Vec<ScheduleStatus>) -> Result<ScheduleStatus, Error> {
    schedules.pop().ok_or_else(|| Error::server(wire::ErrorCode::TargetNotFound, "the schedule has just been deleted"))
}
