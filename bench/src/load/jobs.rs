//! Submit and await: each job goes to a worker, and its result back to the submitter.

use std::time::Duration;

use arqon_sdk::{Client, JobOutcome, NewEvent, Producer, ProducerOptions, Worker, WorkerOptions};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout},
};

use super::{IDLE_TIMEOUT, Latencies, Measured, Pace};
use crate::payload::Payloads;

/// The most jobs that the SDK lets one worker hold.
const PARALLELISM_MAX: usize = 10_000;

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

/// Keeps `pace.window` jobs without a result in the queue `topic`, and measures the time from a job's submission to its
/// result. A worker returns each payload as the result.
///
/// # Errors
/// A job fails, or its result is missing or corrupt.
pub async fn submit_and_await(
    client: &Client,
    topic: &str,
    payloads: &Payloads,
    pace: Pace,
    count_max: u64,
) -> Result<Measured, String> {
    let options = WorkerOptions { parallelism: pace.window.min(PARALLELISM_MAX), ..WorkerOptions::default() };
    let (stop, stopped) = oneshot::channel();
    let mut worker = tokio::spawn(echo(client.worker(topic, options).await.map_err(text)?, stopped));
    let options = ProducerOptions { linger: pace.linger, ..ProducerOptions::default() };
    let producer = client.producer(topic, options).await.map_err(text)?;
    let (mut waiting, mut latencies, mut count) = (FuturesUnordered::new(), Latencies::new(), 0);
    let begin = Instant::now();
    loop {
        while waiting.len() < pace.window && count < count_max && begin.elapsed() < pace.time {
            waiting.push(round_trip(&producer, payloads, count));
            count += 1;
        }
        let next = tokio::select! {
            biased;
            next = timeout(IDLE_TIMEOUT, waiting.next()) => next,
            ended = &mut worker => return Err(ended.map_err(text)?.err().unwrap_or("the worker stopped".into())),
        };
        match next.map_err(|_| format!("no result for {} s", IDLE_TIMEOUT.as_secs()))? {
            Some(latency) => latencies.record(latency?),
            None => break,
        }
    }
    let measured = latencies.measured(count, begin.elapsed().as_secs_f64());
    drop(stop);
    worker.await.map_err(text)?.map(|()| measured)
}

async fn round_trip(producer: &Producer, payloads: &Payloads, index: u64) -> Result<Duration, String> {
    let begin = Instant::now();
    let job = producer.submit(NewEvent::new(payloads.make(index))).await.map_err(|error| format!("submit: {error}"))?;
    match job.result().await.map_err(|error| format!("await {job:?}: {error}"))? {
        JobOutcome::Result(result) if payloads.check(&result.payload) == Some(index) => Ok(begin.elapsed()),
        _ => Err(format!("{job:?} did not get its own payload as the result")),
    }
}

/// Completes each job with its own payload, until the sender of `stopped` is dropped.
async fn echo(mut worker: Worker, mut stopped: oneshot::Receiver<()>) -> Result<(), String> {
    let mut running = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(finished) = running.next() => finished?,
            jobs = worker.next_many(PARALLELISM_MAX) => {
                let jobs = jobs.map_err(|error| format!("lease: {error}"))?.unwrap_or_default();
                running.extend(jobs.into_iter().map(|job| async move {
                    let finished = job.finish(NewEvent::new(job.event.payload.clone())).await;
                    finished.map(drop).map_err(|error| format!("finish {job:?}: {error}"))
                }));
            }
            _ = &mut stopped => break,
        }
    }
    while let Some(finished) = running.next().await {
        finished?;
    }
    worker.stop(IDLE_TIMEOUT).await;
    Ok(())
}
