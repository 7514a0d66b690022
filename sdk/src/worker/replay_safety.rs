//! Keeps replayed jobs away from a worker that has not declared itself free of side effects.

use arqon_proto::{Outcome, provenance::REPLAY_REFUSED_HEADER};

use super::job::Job;
use crate::event::NewEvent;

const REFUSAL: &str = "replay_safe is not declared for this worker, so the job was not run; declare it if the worker \
                       has no external side effects, or use `arqon replay start --allow-effects`";

/// Removes the jobs that the application must not get from `jobs`, and gives each a failed result.
pub(super) fn refuse_unsafe(jobs: &mut Vec<Job>) {
    for job in jobs.extract_if(.., |job| !job.has_effects() && !job.shared().options.replay_safe) {
        tokio::spawn(refuse(job));
    }
}

async fn refuse(job: Job) {
    let result = NewEvent::new(REFUSAL).outcome(Outcome::Failed).header(REPLAY_REFUSED_HEADER, "undeclared");
    if let Err(error) = job.complete(&job.shared().results_topic, result).await {
        tracing::warn!(?job, %error, "cannot store the refusal of a replayed job");
        // Dropping the job would return it without using an attempt, and it would come back forever.
        let _expires_instead = job.fail(REFUSAL).await;
    }
}
