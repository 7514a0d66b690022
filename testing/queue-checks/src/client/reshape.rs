//! Plain, ordered, delayed and repeated jobs on a queue that grows, changes its replication factor and is rebalanced.
//!
//! Unlike in the other workloads, the SDK chooses the partitions. All facts are therefore recorded for partition 0.

mod administrator;

use std::{
    ops::Range,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, SystemTime},
};

use arqon_sdk::{Client, Job, JobHandle, NewEvent, ProducerOptions, WorkerOptions};
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use self::administrator::{Administrator, PARTITION_COUNT};
use super::{GROUP, RETRY_DELAY, SUBMITTER_COUNT, Setup, Shared, StopFlag, final_read, finish};
use crate::{Fact, JobOptions, payload};

const WORKER_COUNT: u32 = 2;
const KEY_COUNT: u32 = 5;
/// The share of ordered jobs that are delayed. It is small and the delays are short, because a queue with a scheduled job
/// refuses to spread its keys.
const DELAYED_SHARE: f64 = 0.15;
const DELAY_MS: Range<u64> = 100..1_000;
/// Jobs that a submitter has in flight.
const BURST_COUNT_MAX: usize = 4;
/// A submitter that awaits more jobs slows down, because a queue with a backlog refuses to spread its keys.
const OPEN_COUNT_MAX: usize = 6;
const POLL_INTERVAL: Duration = Duration::from_millis(400);

pub(super) async fn run(shared: Arc<Shared>, mut random: StdRng) {
    shared.note(0, 0, Fact::Reshapes);
    let mut fork = || StdRng::seed_from_u64(random.random());
    let reshaped = StopFlag::default();
    let mut submitters = JoinSet::new();
    let mut workers = JoinSet::new();
    for _ in 0..SUBMITTER_COUNT {
        let Some(connection) = shared.connect() else { return };
        submitters.spawn(submit(shared.clone(), connection, reshaped.clone(), fork()));
    }
    for _ in 0..WORKER_COUNT {
        workers.spawn(work(shared.clone(), fork()));
    }
    let mut administrators = JoinSet::new();
    administrators.spawn(Administrator::new(shared.clone(), fork()).grow());
    administrators.spawn(Administrator::new(shared.clone(), fork()).change_replication());
    administrators.spawn(Administrator::new(shared.clone(), fork()).rebalance());
    finish(&mut administrators).await;
    // Some jobs follow even the last operation.
    sleep(3 * shared.setup.pace).await;
    reshaped.set();
    finish(&mut submitters).await;
    Administrator::new(shared.clone(), fork()).settle().await;
    read_all(&shared).await;
    shared.over.set();
    finish(&mut workers).await;
}

/// The final read of all partitions that the queue has by now.
async fn read_all(shared: &Arc<Shared>) {
    let outer = shared.clone();
    let note = Arc::new(move |client: u64, _: u32, fact: Fact| outer.note(client, 0, fact));
    let setup = Setup { partitions: PARTITION_COUNT, note, ..shared.setup.clone() };
    final_read::close(&Arc::new(Shared::new(setup, StopFlag::default()))).await;
}

fn draw_job(job: u64, random: &mut StdRng) -> (NewEvent, JobOptions) {
    let event = NewEvent::new(payload::of_job(job));
    match random.random_range(0..3) {
        0 => {
            let key = format!("key-{}", random.random_range(0..KEY_COUNT));
            let mut event = event.key(key.clone()).in_order();
            let mut options = JobOptions { key: Some(key), ..JobOptions::default() };
            if random.random_bool(DELAYED_SHARE) {
                options.delay_ms = random.random_range(DELAY_MS);
                // A delay would count from the leader's clock, which may be an hour ahead.
                event = event.due(SystemTime::now() + Duration::from_millis(options.delay_ms));
            }
            (event, options)
        }
        1 => {
            // The range grows slowly, so ids from before each operation are repeated after it.
            // They are derived ids, because the payloads differ.
            let id = format!("child-{:032x}", random.random_range(0..=job / 6));
            (event.job_id(&id), JobOptions { id: Some(id), ..JobOptions::default() })
        }
        _ => (event, JobOptions::default()),
    }
}

/// Submits jobs through one producer that outlives all operations, and awaits their results.
async fn submit(shared: Arc<Shared>, connection: Client, reshaped: StopFlag, mut random: StdRng) {
    let client = shared.new_client();
    let producer = loop {
        match connection.producer(&shared.jobs, ProducerOptions::default()).await {
            Ok(producer) => break producer,
            Err(_) if reshaped.is_set() => return,
            Err(_) => sleep(RETRY_DELAY).await,
        }
    };
    let mut waiters = JoinSet::new();
    while !reshaped.is_set() {
        while let Some(ended) = waiters.try_join_next() {
            ended.expect("a waiter has panicked");
        }
        let (burst_count_max, pace) = match waiters.len() > OPEN_COUNT_MAX {
            true => (1, shared.setup.pace.saturating_mul(4)),
            false => (BURST_COUNT_MAX, shared.setup.pace),
        };
        let mut deliveries = Vec::new();
        for _ in 0..random.random_range(1..=burst_count_max) {
            let job = shared.next_job.fetch_add(1, Relaxed);
            let (event, options) = draw_job(job, &mut random);
            shared.note(client, 0, Fact::Publishes { job, options });
            match producer.send(event).await {
                Ok(delivery) => deliveries.push((job, delivery)),
                Err(refused) => tracing::info!("job {job} of {} is not sent: {}", shared.jobs, refused.error),
            }
        }
        for (job, delivery) in deliveries {
            match delivery.await {
                Ok(receipt) => {
                    shared.note(client, 0, Fact::Published { job, offset: receipt.offset, known: None });
                    waiters.spawn(await_result(shared.clone(), client, job, connection.job(&receipt)));
                }
                Err(error) => tracing::info!("job {job} of {} may have failed: {error}", shared.jobs),
            }
        }
        sleep(pace.mul_f64(random.random_range(0.0..2.0))).await;
    }
    // The checker reports the jobs that are still awaited.
    let _ = timeout(shared.setup.timeout, finish(&mut waiters)).await;
}

async fn await_result(shared: Arc<Shared>, client: u64, job: u64, handle: JobHandle) {
    let fact = match handle.result().await {
        Ok(outcome) => Fact::Awaited { job, result_of: outcome.result().and_then(|it| payload::job_of(&it.payload)) },
        Err(error) => Fact::ReadFailed { error: format!("awaiting job {job} with {handle:?}: {error}") },
    };
    shared.note(client, 0, fact);
}

/// Runs one worker, which must find the added partitions without a restart.
async fn work(shared: Arc<Shared>, mut random: StdRng) {
    let Some(connection) = shared.connect() else { return };
    let client = shared.new_client();
    let lease = Duration::from_secs(3);
    let options = WorkerOptions { group: GROUP.to_owned(), lease, parallelism: 4, ..Default::default() };
    let mut running = JoinSet::new();
    while !shared.over.is_set() {
        sleep(RETRY_DELAY).await;
        let Ok(mut worker) = connection.worker(&shared.jobs, options.clone()).await else { continue };
        while !shared.over.is_set() {
            let Ok(next) = timeout(POLL_INTERVAL, worker.next()).await else { continue };
            let Ok(Some(job)) = next else {
                shared.note(client, 0, Fact::ReadFailed { error: format!("a worker ended: {:?}", next.err()) });
                break;
            };
            running.spawn(run_job(shared.clone(), client, job, StdRng::seed_from_u64(random.random())));
        }
    }
    finish(&mut running).await;
}

/// Runs one attempt. Some fail, so that keys have unfinished jobs when they move.
async fn run_job(shared: Arc<Shared>, client: u64, leased: Job, mut random: StdRng) {
    let job = payload::job_of(&leased.event.payload).unwrap_or_default();
    shared.note(client, 0, Fact::JobStarts { job, in_partition: leased.event.partition });
    sleep(Duration::from_millis(random.random_range(1..300))).await;
    if random.random_bool(0.8) {
        shared.note(client, 0, Fact::JobEnds { job });
        if leased.finish(NewEvent::new(payload::of_job(job))).await.is_ok() {
            return;
        }
    }
    // If the nack is lost, the lease expires anyway.
    let _ = leased.nack(2 * shared.setup.pace).await;
}
