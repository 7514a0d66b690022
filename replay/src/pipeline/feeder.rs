//! Runs jobs on one version of one queue, through a child replay.
//!
//! A partition's leader keeps these jobs only in memory. So each is kept here until it is settled, and sent again
//! whenever the leader reports that it lacks it.

mod backlog;

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use antidote::Mutex;
use arqon_admin::{Connector, Control, Error, ErrorKind};
use arqon_proto::{LARGE_PAYLOAD_HEADER, NEEDS_HEADER, Record, job_stamp_of, limits, wire};
use arqon_sdk::{Client, Consumer, ConsumerOptions, Event, NewEvent, ProducerOptions, Start};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use self::backlog::Backlog;
use super::plan::Operator;
use crate::Replay;

/// How often a leader is asked whether it still has the open jobs, and the delay after an error.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Bounds of the pause while a leader takes no more jobs.
const FULL_PAUSE_MIN: Duration = Duration::from_millis(10);
const FULL_PAUSE_MAX: Duration = Duration::from_secs(1);
/// A node may not know a new topic or replay yet.
const NOT_FOUND_RETRY_COUNT: usize = 20;

/// A child replay.
pub(super) struct Feeder {
    replay: Replay,
    client: Client,
    partitioner: wire::Partitioner,
    partitions: Vec<Partition>,
    /// How many partitions get jobs. The workers of some versions may not see those that were added to a queue in use.
    used_count: usize,
    /// Counts the jobs without a key, which go to the partitions in turn.
    keyless_count: AtomicUsize,
}

struct Partition {
    index: u32,
    backlog: Mutex<Backlog>,
    job_added: Notify,
}

impl Feeder {
    /// Starts a child with the parent's rate. The rest of the result is for [`Self::serve`].
    pub(super) async fn start(
        connect: &dyn Connector,
        client: Client,
        parent: &Replay,
        driver: u64,
        index: usize,
        topic: &str,
        operator: &Operator,
    ) -> Result<(Self, Control, Consumer), Error> {
        let spec = wire::ReplaySpec {
            name: format!("step-{driver:x}-{index}"),
            source: topic.to_owned(),
            operator_type: operator.name.clone(),
            version: operator.version.clone(),
            rate: parent.spec.rate,
            effects: parent.spec.effects,
            parent: parent.spec.name.clone(),
            driver,
            ..Default::default()
        };
        let (control, replay) = retry(|| start_child(connect, &spec)).await?;
        let queue = retry(|| client.describe_topic(topic)).await?;
        let partitioner = queue.partitioner();
        let options = ConsumerOptions { from: Start::Latest, ..Default::default() };
        let results = retry(|| client.consumer(&replay.spec.results, options.clone())).await?.with_payload_references();
        let mut partitions = Vec::new();
        for range in &replay.spec.ranges {
            let backlog =
                Mutex::new(Backlog::new(range.first, results.position().offset(range.partition).unwrap_or(0)));
            partitions.push(Partition { index: range.partition, backlog, job_added: Notify::new() });
        }
        let used_count = partitions.len().min(queue.key_partition_count() as usize);
        let keyless_count = AtomicUsize::new(0);
        Ok((Self { replay, client, partitioner, partitions, used_count, keyless_count }, control, results))
    }

    /// The job's one result, failures included.
    ///
    /// # Errors
    /// `INVALID` if the queue would refuse this job. Any other error concerns all jobs.
    pub(super) async fn run(&self, mut job: Event) -> Result<Event, Error> {
        let key = job.key.clone();
        self.store_large_payload(&mut job).await?;
        check(&job)?;
        let index = match key.is_empty() {
            true => self.keyless_count.fetch_add(1, Relaxed) % self.used_count,
            false => self.partitioner.partition_of(&key, self.used_count as u32) as usize,
        };
        let Event { id, time_ms, schema, headers, payload, .. } = job;
        let job = Event { id, time_ms, schema, key: key.clone(), headers, payload, ..Default::default() };
        let result = self.partitions[index].backlog.lock().push(job.into());
        self.partitions[index].job_added.notify_one();
        let failed = |_| Event { key, ..self.failed_result("the worker acknowledged the job without a result") };
        Ok(result.await.unwrap_or_else(failed))
    }

    /// If it has open jobs: the state of the child replay, or why the queue takes none.
    pub(super) async fn waiting(&self, control: &mut Control) -> Option<Result<Replay, Error>> {
        if !self.partitions.iter().any(|partition| partition.backlog.lock().awaits_results()) {
            return None;
        }
        let last_error = self.partitions.iter().find_map(|partition| partition.backlog.lock().last_error.clone());
        match last_error {
            Some(error) => Some(Err(error)),
            None => Replay::describe(control, &self.replay.spec.name).await.ok().map(Ok),
        }
    }

    /// Feeds the child and reads its results. It retries through outages, and ends only with a permanent error, such as
    /// a removed child. The open jobs then get no result.
    pub(super) async fn serve(&self, connect: &dyn Connector, control: Control, results: Consumer) -> Error {
        let mut feeding = FuturesUnordered::new();
        for partition in &self.partitions {
            feeding.push(self.feed(connect, control.clone(), partition));
        }
        tokio::select! {
            Some(error) = feeding.next() => error,
            error = self.read_results(results) => error,
        }
    }

    async fn read_results(&self, mut results: Consumer) -> Error {
        let id = self.replay.id();
        loop {
            let result = match results.next().await {
                Ok(Some(result)) => result,
                Ok(None) => return arqon_sdk::Error::Closed.into(),
                Err(error) => return error.into(),
            };
            // A result is in the partition with the number of its job's.
            if let Some(partition) = self.partitions.get(result.partition as usize) {
                let job = result.cause.as_deref().filter(|cause| cause.replay_id == id).map(|cause| cause.offset);
                partition.backlog.lock().on_result(job, result);
            }
        }
    }

    /// Feeds one partition, with one request in flight.
    async fn feed(&self, connect: &dyn Connector, mut control: Control, partition: &Partition) -> Error {
        let mut pause = Duration::ZERO;
        loop {
            self.until_due(partition).await;
            // One job is enough to find out whether a full window has space again.
            let (first, jobs) =
                partition.backlog.lock().unsent(if pause.is_zero() { limits::FED_COUNT_MAX } else { 1 });
            let end = first + jobs.len() as u64;
            let name = self.replay.spec.name.clone();
            let number = self.replay.state.number;
            let request = wire::FeedReplayRequest { name, number, partition: partition.index, first, jobs };
            let request = control.request(request);
            let response = control.client().feed_replay(request).await.map(tonic::Response::into_inner);
            let needs_token = response.as_ref().is_err_and(|status| status.code() == tonic::Code::Unauthenticated);
            // A new connection rereads the token file. If that does not help, the lease's renewal ends the run.
            if needs_token && let Ok(renewed) = connect.control().await {
                control = renewed;
            }
            let response = response.map_err(Error::from);
            partition.backlog.lock().last_error = response.as_ref().err().cloned();
            pause = match response {
                Ok(window) => match partition.backlog.lock().on_window(window) {
                    Ok(()) if window.end >= end => Duration::ZERO,
                    Ok(()) => (2 * pause).clamp(FULL_PAUSE_MIN, FULL_PAUSE_MAX),
                    Err(error) => return error,
                },
                Err(error) if needs_token || is_transient(&error) || error.code() == "QUOTA_EXCEEDED" => POLL_INTERVAL,
                Err(error) => return error,
            };
            if !pause.is_zero() {
                sleep(pause).await;
            }
        }
    }

    /// Waits until there are jobs to send, or it is time to ask the leader about the open ones.
    async fn until_due(&self, partition: &Partition) {
        while !partition.backlog.lock().has_unsent() {
            if partition.backlog.lock().is_empty() {
                partition.job_added.notified().await;
            } else if timeout(POLL_INTERVAL, partition.job_added.notified()).await.is_err() {
                // A result is stored before its job is settled. After an error, the next poll tries again.
                if partition.backlog.lock().needs_results_end() {
                    let end = self.client.list_offsets(&self.replay.spec.results, partition.index, Start::Latest).await;
                    end.into_iter().for_each(|end| partition.backlog.lock().on_results_end(end));
                }
                return;
            }
        }
    }

    async fn store_large_payload(&self, job: &mut Event) -> Result<(), Error> {
        if job.payload.len() <= limits::PAYLOAD_SIZE_MAX {
            return Ok(());
        }
        let producer = retry(|| self.client.producer(&self.replay.spec.source, ProducerOptions::default())).await?;
        let payload = std::mem::take(&mut job.payload);
        let stored = retry(|| producer.with_payload_stored(NewEvent::new(payload.clone()))).await?;
        job.payload = stored.payload;
        job.headers.remove(LARGE_PAYLOAD_HEADER);
        for (name, value) in stored.headers {
            // The job may list other artifacts.
            job.headers.entry(name).and_modify(|list| *list = format!("{list} {value}")).or_insert(value);
        }
        Ok(())
    }

    fn failed_result(&self, error: &str) -> Event {
        let cause = wire::Cause {
            topic: self.replay.spec.source.clone(),
            replay_id: self.replay.id(),
            outcome: wire::Outcome::Failed.into(),
            ..Default::default()
        };
        Event {
            topic: self.replay.spec.results.as_str().into(),
            r#type: wire::EventType::JobResult,
            payload: serde_json::json!({ "error": error }).to_string().into(),
            cause: Some(Box::new(cause)),
            ..Default::default()
        }
    }
}

/// The Spine's checks. A job that it refused would block all later ones.
fn check(job: &Event) -> Result<(), Error> {
    let record = Record {
        event_type: arqon_proto::EventType::Job as u8,
        schema: job.schema.to_string(),
        key: job.key.clone(),
        headers: job.headers.clone().into_iter().collect(),
        payload: job.payload.clone(),
        ..Default::default()
    };
    record.widened().check().map_err(Error::invalid_argument)?;
    let headers = [LARGE_PAYLOAD_HEADER, NEEDS_HEADER].map(|name| Some((name, job.headers.get(name)?.as_str())));
    job_stamp_of(&job.key, headers.into_iter().flatten(), 0).map(drop).map_err(Error::invalid_argument)
}

async fn start_child(connect: &dyn Connector, spec: &wire::ReplaySpec) -> Result<(Control, Replay), Error> {
    let mut control = connect.control().await?;
    let request = control.request(wire::StartReplayRequest { spec: Some(spec.clone()), ..Default::default() });
    let response = control.client().start_replay(request).await;
    let replay = match response {
        // The response to an earlier attempt was lost.
        Err(status) if status.code() == tonic::Code::AlreadyExists => {
            Replay::describe(&mut control, &spec.name).await?
        }
        response => Replay::from(response?.into_inner()),
    };
    if replay.spec.parent != spec.parent || replay.spec.source != spec.source || replay.spec.version != spec.version {
        return Err(Error::failed(format!("another replay is named {}; wait for this replay again", spec.name)));
    }
    Ok((control, replay))
}

/// Whether it is the error of an outage.
pub(super) fn is_transient(error: &Error) -> bool {
    match error.code() {
        "NOT_LEADER" | "OVERLOADED" | "RATE_LIMIT_EXCEEDED" | "UNKNOWN_OUTCOME" => true,
        "UNREACHABLE" | "CONNECTION_LOST" | "TIMED_OUT" => true,
        // A gRPC transport error has no code of its own.
        code => code == "COMMAND_FAILED" && error.kind() == ErrorKind::Cluster,
    }
}

/// Repeats `attempt` until it succeeds or fails permanently.
async fn retry<T, E: Into<Error>, F: Future<Output = Result<T, E>>>(attempt: impl Fn() -> F) -> Result<T, Error> {
    let mut not_found_count = 0;
    loop {
        let error: Error = match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) => error.into(),
        };
        if error.code() == "TARGET_NOT_FOUND" && not_found_count < NOT_FOUND_RETRY_COUNT {
            not_found_count += 1;
        } else if !is_transient(&error) {
            return Err(error);
        }
        sleep(POLL_INTERVAL).await;
    }
}
