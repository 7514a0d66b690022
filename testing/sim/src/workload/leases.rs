//! Workers that use the wire protocol directly, so that the history has every step: lease, renewal, result and
//! acknowledgement. Some abandon a job, nack it, or respond after their lease has expired.

use std::time::Duration;

use arqon_proto::{Batch, BatchBuilder, Compression, DecodeError, EventType, RecordParts};
use arqon_sdk::{Client, Error, frame::Body, wire};
use bytes::{Bytes, BytesMut};
use tokio::time::sleep;

use super::{
    Stop, pause,
    queue::{JOBS, RESULTS},
};
use crate::{
    cluster::Access,
    history::{Fact, History, Lease, TopicPartition, decode, encode},
    random::Random,
    system::now_ns,
};

/// The same group as the SDK workers, so that both compete for jobs.
const GROUP: &str = "default";
const LEASE_MS: u32 = 2_000;
/// Long-poll timeout of a lease request.
const TAKE_WAIT_MS: u32 = 700;
/// Renewal interval of a long-running job.
const RENEW_INTERVAL: Duration = Duration::from_millis(900);
/// Maximum number of renewals.
const RENEW_COUNT_MAX: u64 = 5;
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// What the worker does with a leased job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Behaviour {
    Complete,
    /// Renew the lease several times, then complete the job.
    Hold,
    /// Never respond.
    Abandon,
    Nack,
    /// Complete the job after its lease has expired.
    Overrun,
}

impl Behaviour {
    fn draw(random: &mut Random) -> Self {
        match random.range(0..100) {
            0..4 => Self::Abandon,
            4..8 => Self::Nack,
            8..11 => Self::Overrun,
            11..23 => Self::Hold,
            _ => Self::Complete,
        }
    }
}

/// A job that this worker holds, or held.
struct Job {
    lease: Lease,
    token: Bytes,
    value: u64,
}

struct Worker {
    connection: Client,
    history: History,
    client: u64,
    topic_partition: TopicPartition,
    random: Random,
}

/// Processes the jobs of one partition, one at a time, until `stop` is set.
pub async fn work(access: Access, history: History, stop: Stop, client: u64, partition: u32, random: Random) {
    let topic_partition = TopicPartition { topic: JOBS.to_owned(), partition };
    let mut worker = Worker { connection: access.client(), history, client, topic_partition, random };
    while !stop.is_set() {
        match worker.take().await {
            Some(job) => worker.finish(&job).await,
            None => sleep(RETRY_DELAY).await,
        }
    }
}

impl Worker {
    fn record(&self, value: u64, fact: Fact) {
        self.history.record(self.client, &self.topic_partition, value, fact);
    }

    /// Returns the earliest expiry, in ns, of a lease that is granted or renewed from now on.
    fn until_ns() -> u64 {
        now_ns() + u64::from(LEASE_MS) * 1_000_000
    }

    async fn take(&mut self) -> Option<Job> {
        let work = wire::Work {
            topic: self.topic_partition.topic.clone(),
            partition: self.topic_partition.partition,
            group: GROUP.to_owned(),
            worker: format!("worker-{}", self.client),
            jobs_max: 1,
            wait_ms: TAKE_WAIT_MS,
            lease_ms: LEASE_MS,
            ..Default::default()
        };
        let until_ns = Self::until_ns();
        let (leased, bytes) = match self.connection.request(Body::Work(work), Vec::new()).await {
            Ok((Body::Leased(leased), bytes)) => (leased, bytes),
            Ok(_) => return None,
            Err(error) => {
                tracing::debug!("cannot lease jobs from partition {}: {error}", self.topic_partition.partition);
                return None;
            }
        };
        let wire::Lease { offset, attempt, token, .. } = leased.leases.into_iter().next()?;
        let Some(value) = value_at(offset, bytes) else {
            self.record(0, Fact::ReadGarbage(offset));
            return None;
        };
        let lease = Lease { offset, attempt };
        self.record(value, Fact::Leased(lease, until_ns));
        Some(Job { lease, token, value })
    }

    async fn finish(&mut self, job: &Job) {
        pause(&mut self.random, 1..40).await;
        match Behaviour::draw(&mut self.random) {
            Behaviour::Abandon => return,
            Behaviour::Nack => {
                self.record(job.value, Fact::Settling(job.lease));
                let nack = wire::Nack {
                    topic: self.topic_partition.topic.clone(),
                    partition: self.topic_partition.partition,
                    group: GROUP.to_owned(),
                    leases: vec![reference(job.lease)],
                    delay_ms: self.random.range(0..500) as u32,
                    ..Default::default()
                };
                // If the nack is lost, the lease expires anyway.
                drop(self.connection.request(Body::Nack(nack), Vec::new()).await);
                return;
            }
            Behaviour::Overrun => sleep(Duration::from_millis(u64::from(LEASE_MS) + 500)).await,
            Behaviour::Hold => self.hold(job).await,
            Behaviour::Complete => {}
        }
        if self.result(job).await {
            self.acknowledge(job).await;
        }
    }

    async fn hold(&mut self, job: &Job) {
        for _ in 0..self.random.range(1..RENEW_COUNT_MAX + 1) {
            sleep(RENEW_INTERVAL).await;
            let renew = wire::Renew {
                topic: self.topic_partition.topic.clone(),
                partition: self.topic_partition.partition,
                group: GROUP.to_owned(),
                leases: vec![reference(job.lease)],
                ..Default::default()
            };
            let until_ns = Self::until_ns();
            if is_settled(&self.connection.request(Body::Renew(renew), Vec::new()).await) {
                self.record(job.value, Fact::Renewed(job.lease, until_ns));
            }
        }
    }

    /// Writes the job's result, and returns whether a result is now stored.
    async fn result(&mut self, job: &Job) -> bool {
        let mut id = [0; 16];
        self.random.fill(&mut id);
        let payload = encode(job.value, 40);
        let mut builder = BatchBuilder::new();
        // A small record always fits in the batch.
        let _fits = builder.append(&RecordParts {
            id,
            event_type: EventType::JobResult as u8,
            schema: "",
            key: &[],
            headers: &[],
            extension: &[],
            payload: &payload,
        });
        let mut batch = BytesMut::new();
        builder.build(Compression::None, None).encode_into(&mut batch);
        let produce = wire::Produce {
            topic: RESULTS.to_owned(),
            partition: self.topic_partition.partition,
            lease_tokens: vec![job.token.clone()],
            ..Default::default()
        };
        match self.connection.request(Body::Produce(produce), vec![batch.freeze()]).await {
            Ok((Body::Produced(_), _)) | Err(Error::Server { code: wire::ErrorCode::Duplicate, .. }) => {
                self.record(job.value, Fact::Completed(job.lease.offset));
                true
            }
            // The next attempt writes the result.
            _ => false,
        }
    }

    async fn acknowledge(&self, job: &Job) {
        self.record(job.value, Fact::Settling(job.lease));
        let ack = wire::Ack {
            topic: self.topic_partition.topic.clone(),
            partition: self.topic_partition.partition,
            group: GROUP.to_owned(),
            leases: vec![reference(job.lease)],
            ..Default::default()
        };
        if is_settled(&self.connection.request(Body::Ack(ack), Vec::new()).await) {
            self.record(job.value, Fact::Settled(job.lease));
        }
    }
}

fn reference(lease: Lease) -> wire::LeaseRef {
    wire::LeaseRef { offset: lease.offset, attempt: lease.attempt }
}

/// Whether a request on one lease is known to have succeeded. If the first response was lost, the retry may report the
/// settled lease as lost, and the outcome is unknown.
fn is_settled(response: &Result<(Body, Bytes), Error>) -> bool {
    matches!(response, Ok((Body::Settled(settled), _)) if settled.lost.is_empty())
}

/// The value of the record at `offset` of the batches in `bytes`.
fn value_at(offset: u64, mut bytes: Bytes) -> Option<u64> {
    let mut value = None;
    while !bytes.is_empty() {
        let batch = Batch::split_from(&mut bytes).ok()?;
        let read = arqon_proto::records::<DecodeError>(&batch, |index, record| {
            if batch.header.base_offset.0 + u64::from(index) == offset {
                value = decode(record.payload);
            }
            Ok(())
        });
        read.ok()?;
    }
    value
}
