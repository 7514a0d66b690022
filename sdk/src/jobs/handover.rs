//! Follows results that refer to another job (ADR 52).

use std::collections::HashSet;

use arqon_proto::{
    provenance::{HANDOVER_HEADER, HANDOVER_SCHEMA, JobLink},
    wire::{ErrorCode, JobState},
};

use super::{
    handle::{JobHandle, JobOutcome, has_ended},
    listing,
};
use crate::{error::Error, event::Event};

impl Event {
    /// The job that this result hands over to, if it is such a reference.
    #[must_use]
    pub fn handover(&self) -> Option<JobLink<'_>> {
        (&*self.schema == HANDOVER_SCHEMA).then(|| JobLink::parse(self.headers.get(HANDOVER_HEADER)?))?
    }
}

/// Whether a result hands over, even if its reference is malformed.
pub(super) fn is_handover(result: &Event) -> bool {
    &*result.schema == HANDOVER_SCHEMA && result.outcome().is_success()
}

impl JobHandle {
    /// Like [`JobHandle::result`], but also returns the last step.
    ///
    /// # Errors
    /// Same as [`JobHandle::follow`], and [`Error::Invalid`] if a handover names no job.
    pub async fn final_result(&self) -> Result<(Self, JobOutcome), Error> {
        self.follow_to_end(self.own_result().await?).await
    }

    pub(super) async fn follow_to_end(&self, own: JobOutcome) -> Result<(Self, JobOutcome), Error> {
        let (step, outcome) = Box::pin(self.follow(own, true)).await?;
        let outcome = outcome.unwrap_or(JobOutcome::Gone);
        if outcome.result().is_some_and(is_handover) {
            return Err(Error::invalid("result", format!("hands over, but has no valid header {HANDOVER_HEADER}")));
        }
        Ok((step, outcome))
    }

    /// Follows this job's `outcome` through any handovers, and returns the last step with its outcome. A step that was
    /// retried counts with its latest run. Unless it `waits`, it stops at a step that has not ended, without an outcome.
    ///
    /// # Errors
    /// As [`JobHandle::own_result`], for each step. [`Error::Invalid`] if the steps form a cycle.
    pub async fn follow(&self, mut outcome: JobOutcome, waits: bool) -> Result<(Self, Option<JobOutcome>), Error> {
        let mut step = self.clone();
        let mut visited = HashSet::new();
        while let Some(link) = outcome.result().and_then(Event::handover) {
            if !visited.insert((link.topic.to_owned(), link.id.to_owned())) {
                return Err(Error::invalid("result", format!("hands over in a cycle, at the job {:?}", link.id)));
            }
            let Some(next) = Box::pin(self.with_retries(|| self.linked(link))).await? else {
                return Ok((step, Some(JobOutcome::Gone)));
            };
            step = next;
            if !waits && !has_ended(&Box::pin(step.with_retries(|| step.describe())).await?) {
                return Ok((step, None));
            }
            outcome = Box::pin(step.own_result()).await?;
        }
        Ok((step, Some(outcome)))
    }

    /// The latest run of the linked job. If another job is at its offset, it is looked up by its id.
    pub(super) async fn linked(
        &self,
        JobLink { topic, partition, offset, id }: JobLink<'_>,
    ) -> Result<Option<Self>, Error> {
        let at = |partition, offset| {
            Self::new(self.router.clone(), self.results.clone(), topic.into(), partition, offset, 0)
        };
        match at(partition, offset).describe().await {
            // The result may be retained for longer than the job.
            Ok(job) if job.job_id == id || job.state() == JobState::Gone => {
                return Ok(Some(at(partition, job.latest_run.unwrap_or(job.offset))));
            }
            Err(error) if !matches!(error.code(), Some(ErrorCode::OffsetOutOfRange | ErrorCode::TopicRecreated)) => {
                return Err(error);
            }
            _ => {}
        }
        self.router.forget_topic(topic);
        let found = listing::find(&self.router, topic, id).await?;
        Ok(found.map(|job| at(job.partition, job.latest_run.unwrap_or(job.offset))))
    }
}
