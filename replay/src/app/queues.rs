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

impl PromoteOptions {
    pub(super) fn expected<'a>(&'a self, version: &'a str) -> ExpectedQueues<'a> {
        ExpectedQueues { version, named: &self.queues, removed: &self.remove }
    }
}

impl Candidate {
    /// Checks that each expected queue of an app has a worker, and that the options name no other queue.
    pub(crate) fn check_queues(&self, options: &PromoteOptions) -> Result<(), PromoteError> {
        if !self.is_app() {
            return Ok(());
        }
        let queues = served_queues(&self.app, &self.version)?;
        let expected = options.expected(&self.version);
        let missing = expected.missing(&self.app);
        if !missing.is_empty() {
            let message = format!("it has no worker on {}; start the missing workers", missing.join(", "));
            return Err(PromoteError::new(message, Obstacle::MissingWorkers(missing)));
        }
        let undeclared = Vec::from_iter(&expected.served(&self.app) - &expected.expected(&self.app));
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
