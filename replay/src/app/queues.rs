//! The full list of a version's queues. Its workers start one by one, so those that run do not show it.

use std::collections::BTreeSet;
use std::time::Duration;

use arqon_admin::{Control, Error, ProgressFn};
use arqon_proto::wire::{AppPhase, AppStatus};
use tokio::time::{Instant, sleep};

use super::status::{describe, record, served_queues, version_in};

/// How long a registration may take to reach the node that responds.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// What the administrator says about the queues of a version.
pub(super) struct ExpectedQueues<'a> {
    pub version: &'a str,
    /// Queues besides those that its workers declare.
    pub named: &'a [String],
    /// Queues that may be without a worker.
    pub removed: &'a [String],
}

impl ExpectedQueues<'_> {
    /// The app's status, after a short wait for the expected workers.
    pub(super) async fn wait(
        &self,
        control: &mut Control,
        app: &str,
        progress: ProgressFn<'_>,
    ) -> Result<AppStatus, Error> {
        let deadline = Instant::now() + REGISTRATION_TIMEOUT;
        loop {
            let status = describe(control, app, false, progress).await;
            let is_starting = match &status {
                Ok(status) => self.served(status).is_empty() || !self.missing(status).is_empty(),
                Err(error) => error.code() == "TARGET_NOT_FOUND",
            };
            if !is_starting || Instant::now() >= deadline {
                return status;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// # Errors
    /// An expected queue has no worker. Or a queue is unexpected, and there is no live version to compare with.
    pub(super) fn check(&self, app: &AppStatus) -> Result<(), Error> {
        let missing = self.missing(app).join(", ");
        if !missing.is_empty() {
            return Err(Error::failed(format!(
                "it has no worker on {missing}; start the missing workers, or pass --remove QUEUE to release it without \
                 that task"
            )));
        }
        let unexpected = Vec::from_iter(&self.served(app) - &self.expected(app)).join(", ");
        if unexpected.is_empty() || version_in(app, AppPhase::Live).is_some() {
            return Ok(());
        }
        Err(Error::failed(format!(
            "its workers on {unexpected} do not declare the app's other queues, so it is unknown whether all have \
             started; for the first release, pass --queue QUEUE for each queue that is not a Python task"
        )))
    }

    fn expected(&self, app: &AppStatus) -> BTreeSet<String> {
        let own = app.versions.iter().filter(|it| record(it).version == self.version);
        own.flat_map(|it| &it.declared).chain(self.named).cloned().collect()
    }

    fn served(&self, app: &AppStatus) -> BTreeSet<String> {
        served_queues(app, self.version).into_iter().flatten().map(|queue| queue.topic).collect()
    }

    pub(super) fn missing(&self, app: &AppStatus) -> Vec<String> {
        (&self.expected(app) - &self.served(app)).into_iter().filter(|topic| !self.removed.contains(topic)).collect()
    }
}
