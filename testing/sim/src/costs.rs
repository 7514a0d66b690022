//! Counts the requests, log entries and allocations that events, jobs and idle workers cost. Batching depends on timers
//! of a few milliseconds, so only simulated time gives counts that a test can assert.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use arqon_proto::wire;
use arqon_sdk::{Client, Error, NewEvent, ProducerOptions, WorkerOptions};
use futures_util::{StreamExt, TryStreamExt, future::try_join_all, stream};
use serde::{Deserialize, Serialize};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::{
    allocations,
    cluster::{Access, admin_get},
    random::Random,
    scripted::Run,
    system::{self, HostId},
    workload::create_topic,
};

const NODE_COUNT: u8 = 3;
const JOB_COUNT: u32 = 200;
const BATCHED_COUNT: u32 = 10_000;
const BATCHED_PARALLELISM: usize = 2_000;
const PAYLOAD: &[u8] = &[b'x'; 128];
const WARM_UP_COUNT: u32 = 20;
const IDLE_WORKER_COUNT: usize = 40;
const IDLE_SECONDS: u32 = 12;

/// The mean cost of one event, one job, or one idle second.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Cost {
    /// Client requests to all nodes.
    pub requests: f64,
    /// Raft entries, each counted once.
    pub entries: f64,
    /// Allocations of the producer and the worker.
    pub client_allocations: f64,
    /// Allocations of all nodes.
    pub node_allocations: f64,
    /// Simulated time.
    pub ms: f64,
}

/// Returns the cost of each case by its name. The process must exit afterwards.
pub fn run(seed: u64) -> BTreeMap<&'static str, Cost> {
    let folder = tempfile::tempdir().expect("cannot create a temporary directory");
    let run = Run::start(NODE_COUNT, folder.path(), &mut Random::new(seed));
    let access = run.cluster.access.clone();
    run.complete(all_cases(access)).expect("no fault was injected")
}

async fn all_cases(access: Access) -> Result<BTreeMap<&'static str, Cost>, Error> {
    for (name, partitions) in [("narrow.jobs", 1), ("wide.jobs", 8), ("batched.jobs", 1), ("batched.events", 1)] {
        let config = wire::TopicConfig { name: name.into(), partitions, retention_ms: 3_600_000, ..Default::default() };
        create_topic(&access, config).await;
    }
    Ok(BTreeMap::from([
        ("round-trip", round_trips(access.client(), 1, plain_job).await?),
        ("round-trip-with-id", round_trips(access.client(), 1, job_with_id).await?),
        ("round-trip-with-spare-slots", round_trips(access.client(), 4, plain_job).await?),
        ("backlog", backlog(access.client(), "narrow.jobs").await?),
        ("backlog-in-one-of-8-partitions", backlog(access.client(), "wide.jobs").await?),
        ("idle", idle(access.client()).await?),
        ("batched-publish", batched_events(access.client()).await?),
        ("batched-job", batched_jobs(access.client()).await?),
    ]))
}

/// Completes `count` jobs, each while it waits for the next.
async fn work(client: Client, topic: &str, parallelism: usize, count: u32) -> Result<(), Error> {
    let mut worker = client.worker(topic, WorkerOptions { parallelism, ..WorkerOptions::default() }).await?;
    let mut running = JoinSet::new();
    for _ in 0..count {
        let job = worker.next().await?.ok_or(Error::Closed)?;
        running.spawn(async move { job.finish(NewEvent::new("done")).await.map(drop) });
    }
    worker.stop(Duration::from_secs(5)).await;
    running.join_all().await.into_iter().collect()
}

fn plain_job(_number: u32) -> NewEvent {
    NewEvent::new("job")
}

fn job_with_id(number: u32) -> NewEvent {
    NewEvent::new("job").job_id(number.to_string())
}

/// Submits each job once the previous one has its result.
async fn round_trips(client: Client, parallelism: usize, job: fn(u32) -> NewEvent) -> Result<Cost, Error> {
    let producer = client.producer("narrow.jobs", ProducerOptions::default()).await?;
    let call = async |numbers: Range<u32>| {
        for number in numbers {
            producer.submit(job(number)).await?.result().await?;
        }
        Ok(())
    };
    let calls = async {
        call(0..WARM_UP_COUNT).await?;
        measure(JOB_COUNT, call(WARM_UP_COUNT..WARM_UP_COUNT + JOB_COUNT)).await
    };
    Ok(tokio::try_join!(calls, work(client.clone(), "narrow.jobs", parallelism, WARM_UP_COUNT + JOB_COUNT))?.0)
}

/// One slot works through the jobs of one key.
async fn backlog(client: Client, topic: &str) -> Result<Cost, Error> {
    let producer = client.producer(topic, ProducerOptions::default()).await?;
    try_join_all((0..JOB_COUNT).map(|_| producer.submit(NewEvent::new("job").key("key")))).await?;
    measure(JOB_COUNT, work(client, topic, 1, JOB_COUNT)).await
}

/// Sends events without waiting for each.
async fn batched_events(client: Client) -> Result<Cost, Error> {
    let producer = client.producer("batched.events", ProducerOptions::default()).await?;
    let publishing = async {
        for _ in 0..BATCHED_COUNT {
            drop(producer.send(NewEvent::new(PAYLOAD)).await?);
        }
        producer.flush().await
    };
    measure(BATCHED_COUNT, publishing).await
}

/// Submits jobs in bulk to a worker with many slots, and awaits every result.
async fn batched_jobs(client: Client) -> Result<Cost, Error> {
    let producer = client.producer("batched.jobs", ProducerOptions::default()).await?;
    let call = async |_| producer.submit(NewEvent::new(PAYLOAD)).await?.result().await.map(drop);
    let calls = stream::iter(0..BATCHED_COUNT).map(call).buffer_unordered(BATCHED_PARALLELISM).try_collect::<()>();
    let working = work(client, "batched.jobs", BATCHED_PARALLELISM, BATCHED_COUNT);
    measure(BATCHED_COUNT, async { tokio::try_join!(calls, working).map(drop) }).await
}

/// Many workers of one client wait, and then each takes a job.
async fn idle(client: Client) -> Result<Cost, Error> {
    let workers: JoinSet<_> = (0..IDLE_WORKER_COUNT).map(|_| work(client.clone(), "wide.jobs", 1, 1)).collect();
    sleep(Duration::from_secs(6)).await;
    let waiting = async {
        sleep(Duration::from_secs(IDLE_SECONDS.into())).await;
        Ok(())
    };
    let cost = measure(IDLE_SECONDS, waiting).await?;
    let producer = client.producer("wide.jobs", ProducerOptions::default()).await?;
    try_join_all((0..IDLE_WORKER_COUNT).map(|_| producer.submit(NewEvent::new("job")))).await?;
    workers.join_all().await.into_iter().collect::<Result<(), _>>().map(|()| cost)
}

async fn measure(count: u32, work: impl Future<Output = Result<(), Error>>) -> Result<Cost, Error> {
    let before = counters(NODE_COUNT).await.expect("the nodes serve their metrics");
    let allocated_before = allocated();
    let start = Instant::now();
    work.await?;
    let ms = start.elapsed().as_secs_f64() * 1_000.0;
    let allocated_after = allocated();
    let after = counters(NODE_COUNT).await.expect("the nodes serve their metrics");
    let count = f64::from(count);
    Ok(Cost {
        requests: (after[0] - before[0]) / count,
        entries: (after[1] - before[1]) / f64::from(NODE_COUNT) / count,
        client_allocations: (allocated_after[0] - allocated_before[0]) / count,
        node_allocations: (allocated_after[1] - allocated_before[1]) / count,
        ms: ms / count,
    })
}

/// The allocations of the calling machine, and of all nodes.
fn allocated() -> [f64; 2] {
    let of_nodes: u64 = (1..=NODE_COUNT).map(|node| allocations::count(HostId(node))).sum();
    [allocations::count(system::host()) as f64, of_nodes as f64]
}

/// The requests and the appended entries of all nodes.
pub(crate) async fn counters(node_count: u8) -> std::io::Result<[f64; 2]> {
    let mut text = String::new();
    for node in 1..=node_count {
        text += &admin_get(node, "/metrics").await?;
    }
    let sum = |name: &str| text.lines().filter_map(|line| line.strip_prefix(name)?.parse::<f64>().ok()).sum();
    Ok(["arqon_requests_total ", "arqon_log_appended_entries_total "].map(sum))
}
