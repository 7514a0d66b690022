//! Enforces `auth.require_approval`: only approved workers get live jobs, get replays with effects, and fire rigs.
//!
//! A worker is approved if its token has exactly `execute:TYPE@VERSION`, it acts as that version, and the version is
//! approved for production. An unapproved worker gets empty responses rather than errors, so that it waits for its approval.
//!
//! Approval is required if this node's configuration says so, or the recorded settings of any node.

use std::time::Duration;

use arqon_proto::{Session, wire};
use arqon_spine_core::error::{Error, ErrorKind, error, starting};
use arqon_spine_metadata::{MetadataGroup, MetadataState};
use arqon_spine_partition::{Operator, Partition, PollKind, WorkReply};
use tokio::time::{Instant, timeout};

use super::access::LoggedSubjects;

/// The longest poll of an unapproved worker, so that it soon learns why it waits.
const UNAPPROVED_WAIT_MS: u32 = 1_000;

/// How long a poll waits for a node that has just started to learn whether approval is required.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Decides which workers are approved.
pub(crate) struct Approvals {
    metadata: MetadataGroup,
    is_configured: bool,
    logged: LoggedSubjects,
}

impl Approvals {
    pub(super) fn new(metadata: MetadataGroup, is_configured: bool) -> Self {
        Self { metadata, is_configured, logged: LoggedSubjects::default() }
    }

    pub(super) fn is_required(&self) -> bool {
        self.is_configured || self.metadata.published().state.requires_approval()
    }

    /// As [`Self::is_required`], but OVERLOADED if another node may have required it while this one was down.
    fn is_enforced(&self) -> Result<bool, Error> {
        match (self.metadata.is_starting(), self.is_required()) {
            (true, false) => Err(starting(self.metadata.node())),
            (_, is_required) => Ok(is_required),
        }
    }

    /// Checks that a worker that acts as this version may have effects. The type is empty if it is unknown.
    ///
    /// # Errors
    /// NOT_APPROVED with the reason and the remedy.
    pub(super) fn check_worker(&self, session: &Session, operator_type: &str, version: &str) -> Result<(), Error> {
        if !self.is_enforced()? {
            return Ok(());
        }
        let message = if operator_type.is_empty() {
            "the cluster requires approval, and this worker is not a registered operator; give it a token that names \
             exactly one version, as in execute:TYPE@VERSION"
                .to_owned()
        } else if !session.names_version(operator_type, version) {
            format!(
                "the cluster requires approval; give this worker a token with exactly execute:{operator_type}@{version}, \
                 since wildcards, execute:{operator_type} and the admin role do not count"
            )
        } else {
            return self.check_version(&session.tenant, operator_type, version);
        };
        Err(error(ErrorKind::NotApproved, message))
    }

    /// Checks that a version is approved for production, if the cluster requires that.
    ///
    /// # Errors
    /// NOT_APPROVED with the remedy.
    pub(super) fn check_version(&self, tenant: &str, operator_type: &str, version: &str) -> Result<(), Error> {
        if !self.is_enforced()? || self.metadata.published().state.is_approved(tenant, operator_type, version) {
            return Ok(());
        }
        let name = format!("{operator_type}@{version}");
        let message =
            format!("{name} is not approved for production; run `arqon operator approve {name} --stage production`");
        Err(error(ErrorKind::NotApproved, message))
    }

    /// Serves a poll for jobs. The poll restarts whenever the requirement or the version's approval changes, and a
    /// grant that overlaps the change is revoked without using an attempt.
    pub(super) async fn lease(
        &self,
        session: &Session,
        partition: &Partition,
        request: wire::Work,
        operator: Option<Operator>,
        kind: PollKind,
    ) -> WorkReply {
        let started = Instant::now();
        if self.metadata.is_starting() {
            timeout(CATCH_UP_TIMEOUT, self.metadata.caught_up()).await.ok();
        }
        let (operator_type, version) = operator.as_ref().map_or(("", ""), |it| (&*it.operator_type, &*it.version));
        // `None` while no approval is required.
        let is_approved = |state: &MetadataState| {
            (self.is_configured || state.requires_approval())
                .then(|| state.is_approved(&session.tenant, operator_type, version))
        };
        let mut metadata = self.metadata.watch();
        loop {
            // Read before the check, so that a change between the two restarts the poll.
            let was_approved = is_approved(&metadata.borrow_and_update().state);
            let refusal = match self.check_worker(session, operator_type, version) {
                Err(cause) if cause.kind != ErrorKind::NotApproved => return Err(cause),
                checked => checked.err().map(|refusal| refusal.message),
            };
            let mut wait_ms = request.wait_ms.saturating_sub(started.elapsed().as_millis() as u32);
            if let Some(reason) = &refusal {
                wait_ms = wait_ms.min(UNAPPROVED_WAIT_MS);
                if self.logged.first_use(session).is_some() {
                    let Session { tenant, subject, .. } = session;
                    tracing::warn!(tenant, subject, topic = request.topic, reason, "a worker gets no live jobs");
                }
            }
            let poll = wire::Work { wait_ms, ..request.clone() };
            let polling = operator.clone().or_else(|| refusal.is_some().then(Operator::default));
            let polling = polling.map(|operator| Operator { is_approved: refusal.is_none(), ..operator });
            let changed = async { metadata.wait_for(|now| is_approved(&now.state) != was_approved).await.is_ok() };
            tokio::select! {
                biased;
                true = changed => {}
                reply = partition.poll_jobs(poll, polling, kind) => {
                    let (mut leased, batches, receipt) = reply?;
                    if let Some(operator) = &operator {
                        partition.report_live_jobs(&request, operator, &mut leased);
                    }
                    return Ok((wire::Leased { not_approved: refusal.unwrap_or_default(), ..leased }, batches, receipt));
                }
            }
        }
    }
}
