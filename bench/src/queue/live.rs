//! Live jobs at a fixed rate: publish latency, and latency from `send` to the worker.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use arqon_sdk::{Client, Job, WorkerOptions};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};

use super::{GROUP, text};
use crate::{
    load::{Latencies, Measured, Verifier},
    payload::Payloads,
    scale::publish::steady_from,
};

/// Worker parallelism.
const PARALLELISM: usize = 1_024;
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// Latencies of one round.
#[derive(Clone, Copy, Debug)]
pub struct Live {
    pub publish: Measured,
    pub job: Measured,
}

/// Publishes `rate` jobs per second for `time` to a worker of [`GROUP`], which acknowledges each.
///
/// # Errors
/// A job is unacknowledged, missing, corrupt or duplicated.
pub async fn live(
    client: &Client,
    topic: &str,
    payloads: &Arc<Payloads>,
    rate: u32,
    time: Duration,
) -> Result<Live, String> {
    let count = (f64::from(rate) * time.as_secs_f64()) as u64;
    let sent: Arc<Vec<AtomicU64>> = Arc::new((0..count).map(|_| AtomicU64::new(0)).collect());
    let options = WorkerOptions { group: GROUP.to_owned(), parallelism: PARALLELISM, ..WorkerOptions::default() };
    let mut worker = client.worker(topic, options).await.map_err(text)?;
    let begin = Instant::now();
    let publishing = {
        let client = client.clone();
        let topic = topic.to_owned();
        let payloads = payloads.clone();
        let sent = sent.clone();
        let note = move |index: u64, from: Instant| {
            sent[index as usize].store((from - begin).as_nanos() as u64, Ordering::Release);
        };
        tokio::spawn(async move { steady_from(&client, &topic, &payloads, rate, count, note).await })
    };
    let mut received = Verifier::in_any_order(count);
    let mut latencies = Latencies::new();
    let mut acks = JoinSet::new();
    while received.count() < count {
        let jobs = timeout(IDLE_TIMEOUT, worker.next_many(PARALLELISM)).await;
        let jobs = jobs.map_err(|_| format!("timed out after receiving {} of {count} jobs", received.count()))?;
        let jobs = jobs.map_err(text)?.ok_or("the worker stopped before it received all jobs")?;
        let now = begin.elapsed();
        for job in &jobs {
            let index = received.take(payloads, &job.event)?;
            latencies.record(now.saturating_sub(Duration::from_nanos(sent[index as usize].load(Ordering::Acquire))));
        }
        acks.spawn(Job::ack_all(jobs));
        while let Some(failures) = acks.try_join_next() {
            check_acks(&failures.map_err(text)?)?;
        }
    }
    let seconds = begin.elapsed().as_secs_f64();
    while let Some(failures) = acks.join_next().await {
        check_acks(&failures.map_err(text)?)?;
    }
    worker.stop(IDLE_TIMEOUT).await;
    Ok(Live { publish: publishing.await.map_err(text)??, job: latencies.measured(count, seconds) })
}

fn check_acks(failures: &[(Job, arqon_sdk::Error)]) -> Result<(), String> {
    failures.first().map_or(Ok(()), |(job, error)| Err(format!("cannot acknowledge {job:?}: {error}")))
}
