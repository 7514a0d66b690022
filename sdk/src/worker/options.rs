//! Settings of a worker.

use std::time::Duration;

use arqon_proto::{LARGE_PAYLOAD_LABEL, limits as wire_limits, wire};
use uuid::Uuid;

use crate::{
    error::{Error, invalid_name},
    limits,
};

/// How a [`crate::Worker`] takes jobs.
#[derive(Clone, Debug)]
pub struct WorkerOptions {
    /// The queue group. Every group receives every job; within a group, each job goes to one worker. A new group
    /// skips the jobs that have ended, and waits while another group has workers, until `arqon group create` adds it.
    pub group: String,
    /// Names this worker in leases.
    pub worker: String,
    /// The registered operator (worker service) that this worker belongs to.
    pub operator_id: Option<String>,
    /// Maximum number of jobs held at once, running or prefetched. Above 1, several lease requests may be in flight and
    /// jobs arrive in no particular order.
    pub parallelism: usize,
    /// Lease duration. A job that is neither settled nor renewed within it is redelivered to another worker.
    pub lease: Duration,
    /// Long-poll timeout of a lease request; also how long [`crate::Worker::stop`] may wait for requests in flight.
    pub wait: Duration,
    /// Declares that the application has no external side effects, such as email, payments or hardware, unless
    /// [`crate::Job::has_effects`]. Without it, the jobs of a replay that allows no effects fail without reaching the
    /// application.
    pub replay_safe: bool,
}

/// Whether a worker takes replayed jobs (historical jobs that are processed again). It only gets replays that target
/// its operator's type and version. See also [`WorkerOptions::replay_safe`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Replays {
    /// Live jobs only.
    #[default]
    No,
    /// Replayed jobs too, when no live jobs are available.
    Also,
    /// Replayed jobs only, until the worker's version is promoted; then live jobs too.
    Only,
}

impl Default for WorkerOptions {
    /// Group `default`, a random worker name, no operator, 4 jobs at once, leases of 30 s, waits
    /// of 1 s, not replay-safe.
    fn default() -> Self {
        Self {
            group: "default".to_owned(),
            worker: format!("worker-{}", Uuid::new_v4().simple()),
            operator_id: None,
            parallelism: 4,
            lease: Duration::from_millis(u64::from(wire_limits::LEASE_MS_DEFAULT)),
            wait: Duration::from_secs(1),
            replay_safe: false,
        }
    }
}

impl WorkerOptions {
    /// A request for no jobs that identifies this worker.
    pub(crate) fn request(&self, topic: &str, mut labels: Vec<String>) -> wire::Work {
        labels.extend(cfg!(feature = "artifacts").then(|| LARGE_PAYLOAD_LABEL.to_owned()));
        wire::Work {
            topic: topic.to_owned(),
            group: self.group.clone(),
            worker: self.worker.clone(),
            operator_id: self.operator_id.clone().unwrap_or_default(),
            lease_ms: self.lease.as_millis() as u32,
            labels,
            marks_steps: true,
            sees_added_partitions: true,
            ..Default::default()
        }
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        arqon_proto::check_tenant("group", &self.group).map_err(invalid_name)?;
        arqon_proto::check_tenant("worker", &self.worker).map_err(invalid_name)?;
        if let Some(operator) = &self.operator_id {
            arqon_proto::check_tenant("operator_id", operator).map_err(invalid_name)?;
        }
        if self.parallelism == 0 || self.parallelism > limits::PARALLELISM_MAX {
            return Err(Error::invalid(
                "parallelism",
                format!("must be 1 to {}, not {}", limits::PARALLELISM_MAX, self.parallelism),
            ));
        }
        let min = wire_limits::LEASE_MS_MIN;
        let max = wire_limits::LEASE_MS_MAX;
        if !(u128::from(min)..=u128::from(max)).contains(&self.lease.as_millis()) {
            return Err(Error::invalid(
                "lease",
                format!("must be {min} to {max} ms, not {} ms", self.lease.as_millis()),
            ));
        }
        if self.wait.as_millis() > u128::from(wire_limits::POLL_WAIT_MS_MAX) {
            return Err(Error::invalid(
                "wait",
                format!("is {} ms, the limit is {} ms", self.wait.as_millis(), wire_limits::POLL_WAIT_MS_MAX),
            ));
        }
        Ok(())
    }
}
