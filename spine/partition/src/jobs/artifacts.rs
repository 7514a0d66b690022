//! Artifact retention: tracks the artifacts that jobs and results reference, and how long they must be kept.
//!
//! ```text
//!   jobs, results, dead letters, events: each state tracks its oldest referenced artifact
//!              '--- polled by the leaders of artifact partitions --------.
//!   artifacts  | unused | needed, or uploaded in the last 25 hours       v
//! ```
//!
//! A record may only reference artifacts uploaded in the 24 hours before it is written. A deleted artifact is
//! therefore never needed again, and a stale floor is safe because it can only be too low.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use arqon_proto::{Offset, limits};
use tokio::time::sleep;

use crate::Replica;

/// Interval between polls. Each poll queries every partition of the tenant.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// Poll interval until the floor is first known.
const FIRST_INTERVAL: Duration = Duration::from_secs(5);

/// The retention hold of an artifact topic. It does nothing in other topics.
pub(crate) struct ArtifactRetention {
    replica: Arc<Replica>,
    /// Artifacts below this offset are no longer needed.
    floor: AtomicU64,
}

impl ArtifactRetention {
    pub(crate) fn new(replica: Arc<Replica>) -> Self {
        Self { replica, floor: AtomicU64::new(0) }
    }

    /// Polls for the oldest needed artifact while this replica leads.
    pub(crate) async fn run(self: Arc<Self>) {
        if self.replica.topic.artifacts_of.is_empty() {
            return;
        }
        let mut previous_ms = None;
        loop {
            let horizon_ms = self.replica.horizon_ms();
            if !self.may_release_by(horizon_ms).await {
                previous_ms = None;
                self.replica.services.alarms().sleep_until(horizon_ms).await;
                continue;
            }
            let mut pause = FIRST_INTERVAL;
            if let Some(needed_ms) = self.needed_from_ms().await {
                // One poll can miss a record that moves between two topics, but two polls cannot.
                if let Some(previous_ms) = previous_ms.replace(needed_ms) {
                    self.keep_from(needed_ms.min(previous_ms)).await;
                    pause = POLL_INTERVAL;
                }
            }
            sleep(pause).await;
        }
    }

    /// Whether a held artifact is old enough to be released at `time_ms`. If none is, a poll cannot raise the floor.
    async fn may_release_by(&self, time_ms: u64) -> bool {
        let recent = self.replica.offset_at_time(time_ms.saturating_sub(limits::ARTIFACT_RETENTION_MS_MIN)).await;
        !recent.is_ok_and(|recent| Some(recent) <= self.floor())
    }

    /// Artifacts uploaded before this time are no longer needed. `None` while that is unknown.
    pub(crate) async fn needed_from_ms(&self) -> Option<u64> {
        let referenced_ms = match self.replica.services.artifacts_needed_ms(self.replica.topic.clone()).await {
            Ok(referenced_ms) => referenced_ms.unwrap_or(u64::MAX),
            Err(cause) => {
                tracing::debug!(
                    partition = self.replica.name(),
                    error = cause.message,
                    "cannot determine which artifacts are needed; keeping them"
                );
                return None;
            }
        };
        let now_ms = self.replica.services.held_time_ms();
        let recent_ms = now_ms.saturating_sub(limits::ARTIFACT_RETENTION_MS_MIN);
        self.replica.services.is_clock_trusted().then_some(referenced_ms.min(recent_ms))
    }

    /// Raises the floor to the first artifact uploaded at or after `time_ms`.
    pub(crate) async fn keep_from(&self, time_ms: u64) {
        match self.replica.offset_at_time(time_ms).await {
            Ok(floor) => _ = self.floor.fetch_max(floor.0, Relaxed),
            Err(error) => {
                tracing::warn!(
                    partition = self.replica.name(),
                    error = error.message,
                    "cannot read the log; keeping artifacts"
                )
            }
        }
    }

    /// Offset of the first artifact that may still be needed. `None` if this is not an artifact topic.
    pub(crate) fn floor(&self) -> Option<Offset> {
        let floor = Offset(self.floor.load(Relaxed)).max(self.replica.log_start());
        (!self.replica.topic.artifacts_of.is_empty()).then_some(floor)
    }
}
