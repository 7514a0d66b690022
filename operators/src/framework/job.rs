//! Runs a batch of jobs, from lease to ack or nack. A single job is a batch of one.

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use arqon_proto::wire::{self, ErrorCode};
use arqon_sdk::{Error, Event, JobScope, NewEvent, Outcome, Parent, Replay};
use futures_util::{
    FutureExt,
    future::{BoxFuture, join_all},
};
use tokio::{
    sync::{Mutex, watch},
    time::{Instant, sleep},
};

use super::{
    bus::Lease,
    handler::Handler,
    metrics::JobEnd,
    operator::{AttemptError, JobError, finish},
    options::RunOptions,
    tasks::{Stop, stopped},
};

/// Timeout for returning jobs after the drain time has passed.
const RETURN_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs the leased jobs together or, if that fails, one at a time. An error or panic in the operator affects only the job
/// that causes it.
///
/// # Errors
/// The bus permanently rejects this operator, so no later job can succeed either.
pub(crate) async fn run_jobs<O: Handler<L>, L: Lease>(
    operator: Arc<O>,
    options: Arc<RunOptions>,
    leases: Vec<L>,
    mut stop: watch::Receiver<Stop>,
) -> Result<(), Error> {
    let operator = &*operator;
    let alone = &Mutex::new(());
    // A batch never mixes live and replayed jobs.
    let scope = leases.first().and_then(L::replay).map_or(JobScope::Live, Replay::scope);
    // The call goes on for as long as any job waits for it.
    let together = scope.run(operator.handle_together(&leases)).map(Arc::new).boxed().shared();
    let jobs = join_all(leases.iter().enumerate().map(|(index, lease)| {
        let together = together.clone();
        let parent = Parent::new(lease.job());
        let outcome = async move {
            if let Some(results) = &*together.await {
                return Ok(results[index].clone()?);
            }
            let _alone = alone.lock().await;
            let handler = parent.run(async { operator.handle(lease).await });
            catch_panic(lease.job(), lease.current_reporter().scope(scope.run(handler))).await
        };
        run_job(operator, &options, lease, outcome.boxed(), stop.clone())
    }));
    // The last job to give up drops the call, and with it any subprocesses, before that job is requeued.
    drop(together);
    tokio::select! {
        ends = jobs => ends.into_iter().collect(),
        () = stopped(&mut stop, Stop::End).then(|()| sleep(RETURN_TIMEOUT)) => {
            tracing::warn!("cannot return some jobs before shutdown; they are redelivered when their leases expire");
            Ok(())
        }
    }
}

/// Awaits the `outcome` of one job, and acks or nacks it.
async fn run_job<O: Handler<L>, L: Lease>(
    operator: &O,
    options: &RunOptions,
    lease: &L,
    outcome: BoxFuture<'_, Result<NewEvent, AttemptError>>,
    mut stop: watch::Receiver<Stop>,
) -> Result<(), Error> {
    let started = Instant::now();
    options.metrics.started();
    let outcome = tokio::select! {
        biased;
        outcome = outcome => Ok(outcome),
        () = stopped(&mut stop, Stop::End) => Err(JobEnd::Returned),
        () = lease.lost() => Err(JobEnd::Lost),
    };
    let job = lease.job();
    let topic = &*job.topic;
    let partition = job.partition;
    let offset = job.offset;
    let attempt = lease.attempt();
    let (end, fatal) = match outcome {
        Err(JobEnd::Lost) => (JobEnd::Lost, None),
        Err(end) => (after_return(lease.nack(Duration::ZERO, "its operator stopped").await, end), None),
        Ok(Err(AttemptError::Ended(JobError::Retry { delay, reason }))) => {
            tracing::debug!(topic, partition, offset, attempt, reason, "job will be retried");
            (after_return(lease.nack(delay, &reason).await, JobEnd::Retried), None)
        }
        Ok(Err(AttemptError::Postponed { delay, reason })) => {
            tracing::debug!(topic, partition, offset, attempt, reason, "job postponed");
            (after_return(lease.postpone(delay).await, JobEnd::Retried), None)
        }
        Ok(Ok(result)) => {
            let end = if outcome_of(&result).is_success() { JobEnd::Done } else { JobEnd::Failed };
            complete(operator, options, lease, result, end).await
        }
        Ok(Err(AttemptError::Ended(JobError::Failed(message)))) => {
            tracing::debug!(topic, partition, offset, attempt, message, "job failed");
            let result = failure::<L>(operator, lease.job(), &message);
            complete(operator, options, lease, result, JobEnd::Failed).await
        }
    };
    tracing::debug!(topic, partition, offset, attempt, ?end, "job ended");
    options.metrics.ended(end, started.elapsed());
    fatal.map_or(Ok(()), Err)
}

/// The outcome that readers of `result` will see.
pub(crate) fn outcome_of(result: &NewEvent) -> Outcome {
    let stated = result.stated_outcome().map_or(wire::Outcome::Unspecified, Into::into);
    Outcome::of(stated, &result.schema, &result.payload)
}

/// The operator's result for a failed job, with the outcome stated.
fn failure<L>(operator: &impl Handler<L>, job: &Event, message: &str) -> NewEvent {
    let result = operator.failure(job, message);
    // A binary payload cannot carry the error text that a failed result needs, so the SDK would refuse it.
    if std::str::from_utf8(&result.payload).is_ok() { result.outcome(Outcome::Failed) } else { result }
}

/// Converts a panic of `outcome`, which handles `job`, into a permanent failure.
pub(super) async fn catch_panic<T, E: From<JobError>>(
    job: &Event,
    outcome: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    // The operator is reused after a panic. Where that matters, its own locks are poisoned.
    AssertUnwindSafe(outcome).catch_unwind().await.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<&str>().copied().or_else(|| panic.downcast_ref::<String>().map(String::as_str));
        tracing::error!(topic = &*job.topic, partition = job.partition, offset = job.offset, "the operator panicked");
        Err(JobError::failed(format!("the operator panicked: {}", text.unwrap_or("no message"))).into())
    })
}

fn after_return(outcome: Result<(), Error>, end: JobEnd) -> JobEnd {
    match outcome {
        Ok(()) => end,
        Err(Error::LeaseLost) => JobEnd::Lost,
        Err(error) => {
            // The lease will expire anyway, and the job is then redelivered.
            tracing::warn!(%error, "cannot return the job to the queue; it is redelivered when its lease expires");
            end
        }
    }
}

/// Publishes `result`, or a failed result if it is rejected, and acknowledges the job.
async fn complete<O: Handler<L>, L: Lease>(
    operator: &O,
    options: &RunOptions,
    lease: &L,
    result: NewEvent,
    end: JobEnd,
) -> (JobEnd, Option<Error>) {
    let finish = |job: &Event, result| finish(result, job, &options.group, &options.result_schema);
    let result = finish(lease.job(), result);
    let rejection = match lease.complete(&options.results_topic, result).await {
        Err(error) if rejects_result(&error) => error,
        settled => return classify_publish(lease, settled, end).await,
    };
    let message = format!("the result was rejected: {rejection}");
    let result = finish(lease.job(), failure::<L>(operator, lease.job(), &message));
    classify_publish(lease, lease.complete(&options.results_topic, result).await, JobEnd::Failed).await
}

async fn classify_publish(lease: &impl Lease, settled: Result<(), Error>, end: JobEnd) -> (JobEnd, Option<Error>) {
    match settled {
        Ok(()) => (end, None),
        Err(Error::LeaseLost) => (JobEnd::Lost, None),
        Err(error) if is_fatal(&error) || error.code() == Some(ErrorCode::TargetNotFound) => {
            (JobEnd::Returned, Some(error))
        }
        Err(error) => {
            tracing::warn!(%error, "cannot publish the result; the job returns to the queue");
            // The bus requests a later retry, for example after a policy engine failure. No attempt is used.
            match error.retry_after() {
                Some(delay) => (after_return(lease.postpone(delay).await, JobEnd::Returned), None),
                None => (JobEnd::Returned, None),
            }
        }
    }
}

/// Whether the error is specific to this result, so that a different one could be published.
fn rejects_result(error: &Error) -> bool {
    matches!(error, Error::Invalid { .. })
        || matches!(error.code(), Some(ErrorCode::ValidationError | ErrorCode::PolicyBlocked))
}

/// Whether the bus permanently rejects this operator.
pub(crate) fn is_fatal(error: &Error) -> bool {
    matches!(error, Error::Closed)
        || matches!(
            error.code(),
            Some(ErrorCode::AuthenticationFailed | ErrorCode::AuthorizationDenied | ErrorCode::UnsupportedVersion)
        )
}
