//! Reads the log output and progress reports of a job.

use std::{collections::VecDeque, sync::Arc};

use arqon_proto::wire::{self, frame::Body};

use crate::{error::Error, transport::router::Router};

/// The long-poll time when following a log.
pub(super) const FOLLOW_WAIT_MS: u32 = 10_000;

/// The reports of all attempts of one job, oldest first. Created by [`crate::JobHandle::log`].
///
/// ```no_run
/// # async fn example(job: arqon_sdk::JobHandle) -> Result<(), arqon_sdk::Error> {
/// let mut log = job.log(true).await?;
/// while let Some(report) = log.next().await? {
///     print!("{}", report.log);
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct JobLog {
    router: Arc<Router>,
    request: wire::ReadJobLog,
    reports: VecDeque<wire::JobReport>,
    is_finished: bool,
}

impl JobLog {
    pub(super) fn new(router: Arc<Router>, topic: String, partition: u32, offset: u64, follow: bool) -> Self {
        let wait_ms = if follow { FOLLOW_WAIT_MS } else { 0 };
        let request = wire::ReadJobLog { topic, partition, offset, wait_ms, ..Default::default() };
        Self { router, request, reports: VecDeque::new(), is_finished: false }
    }

    /// Reads the job's attempts in the replay with this [id](crate::Replay::id) instead of the live ones.
    #[must_use]
    pub fn of_replay(self, id: impl Into<String>) -> Self {
        let request = wire::ReadJobLog { replay_id: id.into(), cursor: 0, ..self.request };
        Self { request, reports: VecDeque::new(), is_finished: false, router: self.router }
    }

    /// Returns the next report, which has log output, progress or both. Returns `None` after the last stored report
    /// or, when following, once the job has ended. Cancel-safe.
    ///
    /// # Errors
    /// No permission to read the jobs topic or its results, or a timeout. Safe to call again after a transient error.
    pub async fn next(&mut self) -> Result<Option<wire::JobReport>, Error> {
        while self.reports.is_empty() && !self.is_finished {
            let (Body::JobLog(page), _) = self.router.dispatch(Body::ReadJobLog(self.request.clone()), &[]).await?
            else {
                return Err(Error::unexpected(&self.request.topic));
            };
            self.is_finished = page.ended || (page.at_end && self.request.wait_ms == 0);
            (self.request.cursor, self.reports) = (page.cursor, page.reports.into());
        }
        Ok(self.reports.pop_front())
    }
}
