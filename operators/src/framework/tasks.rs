//! The worker loop of operators, shims and `arqon work`: one task for each batch of jobs, and a staged shutdown.

use std::{pin::pin, time::Duration};

use arqon_sdk::{Completed, Error, Job, NewEvent, wire::ErrorCode};
use futures_util::{Stream, StreamExt, future::BoxFuture};
use tokio::{
    sync::watch,
    task::{JoinError, JoinSet},
    time::sleep,
};
use uuid::Uuid;

/// The pause before a result is sent again.
const RESEND_DELAY: Duration = Duration::from_millis(250);

/// The stage of a shutdown, as seen by running jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
pub enum Stop {
    /// They may run to completion.
    No,
    /// They must end, and may clean up.
    End,
    /// They must end at once.
    Kill,
}

/// Waits until the shutdown has reached at least the stage `least`, or the loop is gone.
pub async fn stopped(stop: &mut watch::Receiver<Stop>, least: Stop) {
    let _ = stop.wait_for(|stop| *stop >= least).await;
}

/// Like [`Job::complete`], but waits for the bus for as long as the job is leased, so that finished work is not repeated.
///
/// # Errors
/// As [`Job::complete`].
pub async fn complete_through_outages(
    job: &Job,
    results_topic: &str,
    mut result: NewEvent,
) -> Result<Completed, Error> {
    // The id tells an earlier try that was stored from another worker's result.
    result.id.get_or_insert_with(|| Uuid::now_v7().into_bytes());
    loop {
        match job.complete(results_topic, result.clone()).await {
            Err(error) if is_outage(&error) && !job.is_lost() => {
                tracing::warn!(%error, "cannot publish the result; retrying");
            }
            completed => return completed,
        }
        sleep(RESEND_DELAY).await;
    }
}

fn is_outage(error: &Error) -> bool {
    error.is_transient() && !matches!(error.code(), Some(ErrorCode::Overloaded | ErrorCode::RateLimitExceeded))
}

/// Runs and settles one batch. It must end within a bounded time after [`Stop::End`].
pub type Task<T> = BoxFuture<'static, T>;

/// Supplies the tasks of a worker. An error ends the worker.
pub trait TaskSource<T, E> {
    /// Leases the next batch; `None` ends the worker. Cancelled and called again whenever a task ends.
    fn next(&mut self, stop: watch::Receiver<Stop>) -> impl Future<Output = Result<Option<Task<T>>, E>>;

    /// Receives the output of a task.
    ///
    /// # Errors
    /// No later job can succeed.
    fn ended(&mut self, output: Result<T, JoinError>) -> Result<(), E>;

    /// Stops leasing. The returned task runs during the drain.
    fn close(&mut self) -> Task<()>;
}

/// Runs up to `parallelism` tasks at a time, until `source` ends or `signals` yields. Running tasks then have the `drain`
/// time to finish, unless `signals` yields [`Stop::Kill`] meanwhile.
///
/// # Errors
/// The first error of `source`.
pub async fn run_tasks<T: Send + 'static, E>(
    source: &mut impl TaskSource<T, E>,
    parallelism: usize,
    drain: Duration,
    signals: impl Stream<Item = Stop>,
) -> Result<(), E> {
    let mut tasks = JoinSet::new();
    let stop = watch::Sender::new(Stop::No);
    let mut signals = pin!(signals.fuse());
    let mut result = Ok(());
    while result.is_ok() {
        tokio::select! {
            biased;
            Some(_) = signals.next() => break,
            Some(output) = tasks.join_next() => result = source.ended(output),
            task = source.next(stop.subscribe()), if tasks.len() < parallelism => match task {
                Ok(Some(task)) => drop(tasks.spawn(task)),
                Ok(None) => break,
                Err(error) => result = Err(error),
            },
        }
    }
    let mut closing = source.close();
    let mut is_closed = false;
    let mut drain = pin!(sleep(drain));
    while !is_closed || !tasks.is_empty() {
        let is_draining = *stop.borrow() == Stop::No;
        tokio::select! {
            Some(output) = tasks.join_next() => result = result.and(source.ended(output)),
            () = &mut closing, if !is_closed => is_closed = true,
            () = &mut drain, if is_draining => stop.send_modify(|stop| *stop = Stop::End),
            Some(Stop::Kill) = signals.next() => {
                is_closed = true;
                stop.send_replace(Stop::Kill);
            }
        }
    }
    result
}
