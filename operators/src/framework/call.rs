//! Calls an operator for one job or a batch, and stops it by dropping its future.

use std::{panic::AssertUnwindSafe, sync::Arc};

use arqon_sdk::{
    Parent, Steps,
    executor::{Attempt, Call, End, Ended, Interrupt},
};
use futures_util::{FutureExt, future::join_all};

use super::{JobEnd, JobError, JobReporter, Metrics, handler::Handler, metrics::RunningJobs};

tokio::task_local! {
    static ATTEMPT: Attempt;
}

/// The recorded steps and checkpoints of the job that this task runs in [`crate::Operator::run`]. Pass a clone to any task
/// that it spawns.
///
/// # Errors
/// Anywhere else, such as in a batch.
pub fn current_steps() -> Result<Steps, JobError> {
    let steps = ATTEMPT.try_with(|attempt| attempt.job().steps().clone());
    steps.map_err(|_| JobError::failed("steps need one job; they cannot run in a batch or in a spawned task"))
}

/// Runs the jobs of `call` together or, if that fails, one at a time. An error or panic in the operator affects only the
/// job that causes it.
pub(super) async fn run_call(handler: Arc<impl Handler>, metrics: Metrics, call: Call) {
    let running = metrics.start(call.attempts().len());
    if !run_together(&*handler, &running, &call).await {
        let mut singles = call.split();
        while let Some(call) = singles.next_call() {
            run_together(&*handler, &running, &call).await;
        }
    }
}

/// Ends the attempts of `call`. Returns false instead if it is a batch that has failed as a whole.
async fn run_together(handler: &impl Handler, running: &RunningJobs<'_>, call: &Call) -> bool {
    let attempts = call.attempts();
    // This drops the operator's future, and with it any subprocesses, before a job is requeued.
    let handled = tokio::select! {
        biased;
        handled = handle(handler, attempts) => handled,
        interrupt = call.interrupted() => Err(End::Interrupted(interrupt)),
    };
    let ends = match handled {
        Ok(ends) => ends,
        Err(end) if attempts.len() == 1 || matches!(end, End::Interrupted(Interrupt::Lost | Interrupt::Stopped)) => {
            vec![end; attempts.len()]
        }
        Err(end) => {
            let topic = &*attempts[0].job().event.topic;
            tracing::warn!(topic, count = attempts.len(), "a batch failed; running its jobs one at a time");
            tracing::debug!(?end, "the batch's error");
            return false;
        }
    };
    join_all(attempts.iter().zip(ends).map(|(attempt, end)| end_attempt(running, attempt, end))).await;
    true
}

/// Calls the operator in the context of its jobs, and converts a panic into a permanent failure.
#[expect(clippy::result_large_err, reason = "the error is the end of all attempts, and is returned once per call")]
async fn handle(handler: &impl Handler, attempts: &[Attempt]) -> Result<Vec<End>, End> {
    let job = attempts[0].job();
    let handled = job.scope().run(async {
        let handled = async { handler.handle(attempts).await };
        if attempts.len() > 1 {
            return handled.await;
        }
        Parent::new(&job.event)
            .run(JobReporter(Some(job.reporter())).scope(ATTEMPT.scope(attempts[0].clone(), handled)))
            .await
    });
    // The operator is reused after a panic. Where that matters, its own locks are poisoned.
    AssertUnwindSafe(handled).catch_unwind().await.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(String::as_str));
        tracing::error!(?job, "the operator panicked");
        Err(End::Failed(format!("the operator panicked: {}", text.unwrap_or("no message"))))
    })
}

async fn end_attempt(running: &RunningJobs<'_>, attempt: &Attempt, end: End) {
    let is_stopped = matches!(end, End::Interrupted(Interrupt::Stopped));
    let end = match attempt.end(end).await {
        Ended::Stored { .. } if attempt.outcome().is_some_and(|outcome| !outcome.is_success()) => JobEnd::Failed,
        Ended::Stored { .. } | Ended::Duplicate | Ended::Acknowledged => JobEnd::Done,
        Ended::Retried { .. } | Ended::Postponed if !is_stopped => JobEnd::Retried,
        Ended::Retried { .. } | Ended::Postponed | Ended::Unsettled(_) => JobEnd::Returned,
        Ended::Lost => JobEnd::Lost,
    };
    tracing::debug!(job = ?attempt.job(), ?end, "job ended");
    running.ended(end);
}
