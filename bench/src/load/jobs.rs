//! Submit and await: each job goes to a worker, and its result back to the submitter.

use std::{sync::Arc, time::Duration};

use arqon_sdk::{Client, JobOutcome, NewEvent, Producer, ProducerOptions, Worker, WorkerOptions};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, timeout},
};

use super::{Flow, IDLE_TIMEOUT, Latencies, Measured, Pace};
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
    let workers = vec![client.worker(topic, options).await.map_err(text)?];
    Jobs { workers, with_options: |event, _| event, flow: None }.run(client, topic, payloads, pace, count_max).await
}

/// A variant of [`submit_and_await`].
pub struct Jobs<'a> {
    pub workers: Vec<Worker>,
    /// Sets the options of the job with an index.
    pub with_options: fn(NewEvent, u64) -> NewEvent,
    /// The sustained load that this round is part of.
    pub flow: Option<&'a Arc<Flow>>,
}

impl Jobs<'_> {
    /// As [`submit_and_await`].
    pub async fn run(
        self,
        client: &Client,
        topic: &str,
        payloads: &Payloads,
        pace: Pace,
        count_max: u64,
    ) -> Result<Measured, String> {
        let (stop, stopped) = watch::channel(());
        let mut workers = JoinSet::new();
        for worker in self.workers {
            workers.spawn(echo(worker, stopped.clone()));
        }
        let options = ProducerOptions { linger: pace.linger, ..ProducerOptions::default() };
        let producer = client.producer(topic, options).await.map_err(text)?;
        let mut waiting = FuturesUnordered::new();
        let mut latencies = Latencies::of(self.flow);
        let mut count = 0;
        let begin = Instant::now();
        loop {
            while waiting.len() < pace.window && count < count_max && begin.elapsed() < pace.time {
                let event = (self.with_options)(NewEvent::new(payloads.make(count)), count);
                waiting.push(round_trip(&producer, payloads, event, count));
                count += 1;
            }
            let next = tokio::select! {
                biased;
                next = timeout(IDLE_TIMEOUT, waiting.next()) => next,
                Some(ended) = workers.join_next() => {
                    return Err(ended.map_err(text)?.err().unwrap_or("a worker stopped".into()));
                }
            };
            match next.map_err(|_| format!("no result for {} s", IDLE_TIMEOUT.as_secs()))? {
                Some(latency) => latencies.record(latency?),
                None => break,
            }
        }
        let measured = latencies.measured(count, begin.elapsed().as_secs_f64());
        drop(stop);
        while let Some(ended) = workers.join_next().await {
            ended.map_err(text)??;
        }
        Ok(measured)
    }
}

async fn round_trip(producer: &Producer, payloads: &Payloads, event: NewEvent, index: u64) -> Result<Duration, String> {
    let begin = Instant::now();
    let job = producer.submit(event).await.map_err(|error| format!("submit: {error}"))?;
    match job.result().await.map_err(|error| format!("await {job:?}: {error}"))? {
        JobOutcome::Result(result) if payloads.check(&result.payload) == Some(index) => Ok(begin.elapsed()),
        _ => Err(format!("{job:?} did not get its own payload as the result")),
    }
}

/// Completes each job with its own payload, until the sender of `stopped` is dropped.
async fn echo(mut worker: Worker, mut stopped: watch::Receiver<()>) -> Result<(), String> {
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
            _ = stopped.changed() => break,
        }
    }
    while let Some(finished) = running.next().await {
        finished?;
    }
    worker.stop(IDLE_TIMEOUT).await;
    Ok(())
}
