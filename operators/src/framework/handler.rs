//! What the run loop calls for each job: an [`Operator`], a batch operator or a rig.

use std::time::Duration;

use arqon_sdk::{Event, NewEvent};
use tokio::time::timeout;

use super::{AttemptError, JobError, Operator, bus::Lease, failed_result};

/// The methods are as in [`Operator`].
pub(crate) trait Handler<L>: Send + Sync + 'static {
    fn handle(&self, lease: &L) -> impl Future<Output = Result<NewEvent, AttemptError>> + Send;

    /// The outcome of each job, or `None` to handle them one at a time.
    fn handle_together(&self, _leases: &[L]) -> impl Future<Output = Option<Vec<Result<NewEvent, JobError>>>> + Send {
        async { None }
    }

    fn when_ready(&self) -> impl Future<Output = ()> + Send;

    fn failure(&self, job: &Event, message: &str) -> NewEvent {
        failed_result(job, message)
    }
}

impl<O: Operator, L: Lease> Handler<L> for O {
    fn handle(&self, lease: &L) -> impl Future<Output = Result<NewEvent, AttemptError>> + Send {
        within(self.job_timeout(), self.dispatch(lease.job(), lease.attempt(), lease.replay()))
    }

    fn when_ready(&self) -> impl Future<Output = ()> + Send {
        self.ready()
    }

    fn failure(&self, job: &Event, message: &str) -> NewEvent {
        self.failed(job, message)
    }
}

/// Drops `work` and fails if it takes longer than `limit`.
pub(super) async fn within<T, E: From<JobError>>(
    limit: Option<Duration>,
    work: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let Some(limit) = limit else { return work.await };
    timeout(limit, work).await.unwrap_or_else(|_| {
        Err(JobError::failed(format!("the operator did not end within {} s", limit.as_secs_f64())).into())
    })
}
