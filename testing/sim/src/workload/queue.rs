//! SDK workers that write one result per job. Their machines may be killed while they hold leases.

use std::time::Duration;

use arqon_sdk::{Error, NewEvent, WorkerOptions};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{Stop, pause};
use crate::{
    cluster::Access,
    history::{Fact, History, Lease, TopicPartition, decode},
    random::Random,
};

/// The topic of jobs.
pub const JOBS: &str = "sim.jobs";
/// The topic of their results.
pub const RESULTS: &str = "sim.results";
const RETRY_DELAY: Duration = Duration::from_millis(200);
const POLL_TIMEOUT: Duration = Duration::from_millis(500);

/// Leases and completes jobs until `stop` is set or the machine is killed. Each result repeats its job's value.
pub async fn work(access: Access, history: History, stop: Stop, client: u64, mut random: Random) {
    let mut running = JoinSet::new();
    while !stop.is_set() {
        let options = WorkerOptions {
            worker: format!("worker-{client}"),
            lease: Duration::from_secs(3),
            wait: Duration::from_secs(1),
            ..WorkerOptions::default()
        };
        let connection = access.client();
        let Ok(mut worker) = connection.worker(JOBS, options).await else {
            sleep(RETRY_DELAY).await;
            continue;
        };
        while !stop.is_set() {
            let job = match timeout(POLL_TIMEOUT, worker.next()).await {
                Ok(Ok(Some(job))) => job,
                Ok(Ok(None)) => break,
                Ok(Err(error)) if error.is_transient() => {
                    sleep(RETRY_DELAY).await;
                    continue;
                }
                Ok(Err(_)) => break,
                Err(_) => continue,
            };
            let topic_partition = TopicPartition { topic: JOBS.to_owned(), partition: job.event.partition };
            let Some(value) = decode(&job.event.payload) else {
                history.record(client, &topic_partition, 0, Fact::ReadGarbage(job.event.offset));
                continue;
            };
            // The lease's expiry is unknown here, because the SDK requests and renews it.
            let lease = Lease { offset: job.event.offset, attempt: job.delivery() };
            history.record(client, &topic_partition, value, Fact::Leased(lease, 0));
            pause(&mut random, 1..40).await;
            let history = history.clone();
            running.spawn(async move {
                match job.complete(RESULTS, NewEvent::new(job.event.payload.clone())).await {
                    Ok(_) => history.record(client, &topic_partition, value, Fact::Completed(job.event.offset)),
                    Err(Error::LeaseLost) => {}
                    Err(error) => tracing::debug!("cannot complete job {}: {error}", job.event.offset),
                }
            });
            // A worker that already waits for its next job gets it with the completion of this one.
            if client.is_multiple_of(2) {
                running.join_next().await;
            }
        }
    }
    running.join_all().await;
}
