//! The full list of a version's queues. Its workers start one by one, so those that run do not show it.

use std::collections::BTreeSet;
use std::time::Duration;

use arqon_admin::{Control, Error, ProgressFn};
use arqon_proto::wire::{AppPhase, AppStatus};
use tokio::time::{Instant, sleep};

use super::status::{describe, record, require_known, served_queues, version_in};
use crate::candidate::Candidate;
use crate::{Obstacle, PromoteError, PromoteOptions};

/// How long a registration may take to reach the node that responds.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(200);

impl PromoteOptions {
    /// The app's status, after a short wait for the workers that the version is expected to have.
    pub(super) async fn wait_for_workers(
        &self,
        control: &mut Control,
        app: &str,
        version: &str,
        progress: ProgressFn<'_>,
    ) -> Result<AppStatus, Error> {
        let deadline = Instant::now() + REGISTRATION_TIMEOUT;
        loop {
            let status = describe(control, app, false, progress).await;
            let is_starting = match &status {
                Ok(status) => served_queues(status, version).is_err() || !self.unserved(status, version).is_empty(),
                Err(error) => error.code() == "TARGET_NOT_FOUND",
            };
            if !is_starting || Instant::now() >= deadline {
                return status;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// The queues that the version's workers declare, and those that the caller names.
    fn expected(&self, app: &AppStatus, version: &str) -> BTreeSet<String> {
        let own = app.versions.iter().filter(|it| record(it).version == version);
        own.flat_map(|it| &it.declared).chain(&self.queues).cloned().collect()
    }

    /// The expected queues that have no worker, and are not removed.
    pub(super) fn unserved(&self, app: &AppStatus, version: &str) -> Vec<String> {
        let served = served_queues(app, version).unwrap_or_default();
        let expected = self.expected(app, version).into_iter().filter(|topic| !self.remove.contains(topic));
        expected.filter(|topic| served.iter().all(|queue| queue.topic != *topic)).collect()
    }
}

impl Candidate {
    /// Checks that each expected queue of an app has a worker, and that the options name no other queue.
    pub(crate) fn check_queues(&self, options: &PromoteOptions) -> Result<(), PromoteError> {
        if !self.is_app() {
            return Ok(());
        }
        let queues = served_queues(&self.app, &self.version)?;
        let missing = options.unserved(&self.app, &self.version);
        if !missing.is_empty() {
            let message = format!("it has no worker on {}; start the missing workers", missing.join(", "));
            return Err(PromoteError::new(message, Obstacle::MissingWorkers(missing)));
        }
        let expected = options.expected(&self.app, &self.version);
        let undeclared = Vec::from_iter(queues.iter().map(|it| it.topic.clone()).filter(|it| !expected.contains(it)));
        if !undeclared.is_empty() && version_in(&self.app, AppPhase::Live).is_none() {
            let message = format!(
                "its workers on {} do not declare the app's other queues, so it is unknown whether all have started; \
                 a first release must name each queue that is not a Python task",
                undeclared.join(", ")
            );
            return Err(PromoteError::new(message, Obstacle::UndeclaredQueues(undeclared)));
        }
        let is_source = |topic: &String| self.compared.iter().any(|diff| diff.replay.spec.source == *topic);
        let named = options.queue_checks.keys().filter(|topic| !is_source(topic)).chain(&options.without_replay);
        Ok(require_known(&queues, &Vec::from_iter(named.cloned()))?)
    }
}
