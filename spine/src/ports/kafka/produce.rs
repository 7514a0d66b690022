//! Produce requests: their batches in order, rate quotas, and the response.

use std::{sync::Arc, time::Duration};

use arqon_kafka::{
    Code, Malformed, ProducePiece, ProduceRequest, ProduceTopics, Refusal, RequestHeader, messages::*, too_large,
};
use arqon_proto::{TopicClass, limits, wire};
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    batches::{Sent, Usage, Write, timed_out},
    client::Client,
    connection::Reply,
    errors::of_produce,
    frames::{CLOSED, End, Frames, IDLE_TIMEOUT, MALFORMED},
    random_id,
};

/// A client pauses for the reported time on top of the delay. A quota's burst makes up for this much.
const THROTTLE_REPORTED_MAX: Duration = Duration::from_secs(1);
/// The longest pause that a client is asked for. It does not learn if the quota is raised meanwhile.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Bounds of a request's timeout, in milliseconds. The lower one exceeds the delay of a quota, and a hold.
const TIMEOUT_MS_MIN: i32 = 5_000;
const TIMEOUT_MS_MAX: i32 = 60_000;
/// How often a request that waits for a quota checks whether other clients need its memory.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The batches of a request, each with its partition.
type Writes = Vec<ByName<(u32, Result<Write, Refusal>)>>;

pub(super) fn no_transactions() -> Refusal {
    Code::TransactionalIdAuthorizationFailed.because("ArqonBus does not support transactions; remove transactional.id")
}

/// Ids are random, so nothing is stored before a producer writes.
pub(super) fn init_producer_id(request: &InitProducerIdRequest) -> InitProducerIdResponse {
    match request.transactional_id {
        Some(_) => InitProducerIdResponse { code: no_transactions().code, ..Default::default() },
        None => InitProducerIdResponse {
            producer_id: random_id() as i64 & i64::MAX,
            producer_epoch: 0,
            ..Default::default()
        },
    }
}

/// With `acks=0` no client waits, and a timeout would lose the requests behind this one.
fn timeout_of(request: &ProduceRequest) -> Duration {
    match request.acks {
        0 => IDLE_TIMEOUT,
        _ => Duration::from_millis(request.timeout_ms.clamp(TIMEOUT_MS_MIN, TIMEOUT_MS_MAX) as u64),
    }
}

impl Client {
    /// Receives the rest of the request, and submits its batches in order. Returns the response, and the time until which a
    /// quota throttles the client.
    pub(super) async fn produce(
        self: &Arc<Self>,
        header: RequestHeader,
        mut request: ProduceRequest,
        frames: &mut Frames,
    ) -> Result<(BoxFuture<'static, Result<Reply, End>>, Option<Instant>), End> {
        let mut usage = Usage::default();
        let writes = self.write_all(&mut request, frames, &mut usage).await?;
        let memory = self.share.received(4 * request.topics.decoded_size()).await;
        let client = self.clone();
        let acks = request.acks;
        let now = Instant::now();
        let deadline = now + timeout_of(&request);
        drop(request);
        frames.finish().await?;
        let delay = usage.throttled_until.map(|until| (until - now).min(THROTTLE_REPORTED_MAX));
        let response = async move {
            let _memory = memory;
            let mut topics = Vec::new();
            for ByName { name, partitions: writes } in writes {
                let mut partitions = Vec::with_capacity(writes.len());
                for (index, write) in writes {
                    let produced = client.finish(index, write, deadline).await;
                    if acks == 0 && produced.code != Code::None {
                        tracing::warn!(client = %client.address, reason = produced.message, "a Kafka write with acks=0 has failed");
                        return Err("closing is the only way to report an error with acks=0");
                    }
                    partitions.push(produced);
                }
                topics.push(ByName { name, partitions });
            }
            let throttle = delay.map_or(Duration::ZERO, |delay| client.quota.pause().clamp(delay, PAUSE_MAX));
            let response = ProduceResponse { topics, throttle_ms: throttle.as_millis() as i32 };
            Ok(if acks == 0 { Reply::default() } else { client.with_memory(Reply::new(&header, &response)).await })
        };
        Ok((Box::pin(response), usage.throttled_until))
    }

    async fn write_all(
        self: &Arc<Self>,
        request: &mut ProduceRequest,
        frames: &mut Frames,
        usage: &mut Usage,
    ) -> Result<Writes, End> {
        let has_acks = request.acks != 0;
        let timeout = timeout_of(request);
        let topics = &mut request.topics;
        let mut writes = Writes::new();
        let mut is_first = true;
        // A quota admits a request as a whole. If its client timed out in the middle, it would send the first part again.
        let mut admitted_size = 0;
        while let Some(piece) = self.read_piece(topics, frames).await? {
            let (index, size) = match piece {
                ProducePiece::Batch { partition, size } => (partition, size),
                ProducePiece::Topic(name) => {
                    writes.push(ByName { name, partitions: Vec::new() });
                    continue;
                }
            };
            let ByName { name, partitions } = writes.last_mut().expect("a batch follows its topic");
            let name = name.as_str();
            if usage.converted_size >= admitted_size && self.is_limited(name) {
                Box::pin(self.wait_for_quota(frames, has_acks, timeout)).await?;
                admitted_size = usage.converted_size + limits::KAFKA_PRODUCE_SIZE_MAX;
            }
            if std::mem::take(&mut is_first) {
                // Unless the request needs windows, none of it is written if it is cut off or malformed.
                frames.extend(&mut topics.input).await?;
                if frames.is_complete() {
                    topics.check(size).map_err(|cause| self.malformed(cause))?;
                }
            }
            let records = frames.take(&mut topics.input, size).await?;
            self.port.clients.metrics.received_size.inc_by(size as u64);
            let write = match records {
                _ if request.transactional_id.is_some() => Err(no_transactions()),
                _ if !(-1..=1).contains(&request.acks) => Err(Code::InvalidRequiredAcks.into()),
                Some(records) => self.write(&Sent { name, index, records, has_acks, timeout }, usage).await,
                None => Err(too_large()),
            };
            if write.is_err() {
                self.gaps.lock().has_refusals = true;
            }
            partitions.push((index, write));
            if usage.converted_size > limits::FRAME_SIZE_MAX {
                tokio::task::yield_now().await;
            }
        }
        Ok(writes)
    }

    async fn read_piece(&self, topics: &mut ProduceTopics, frames: &mut Frames) -> Result<Option<ProducePiece>, End> {
        loop {
            let piece = topics.read();
            if piece.is_ok() || !frames.extend(&mut topics.input).await? {
                return piece.map_err(|cause| self.malformed(cause));
            }
        }
    }

    fn malformed(&self, cause: Malformed) -> End {
        tracing::warn!(client = %self.address, %cause, "cannot decode a Kafka request");
        MALFORMED
    }

    /// Whether a quota applies to writes to the topic. None may keep a worker from finishing its job.
    fn is_limited(&self, name: &str) -> bool {
        self.quota.limits_writes()
            && !self.router.topic(&self.session(), name).is_ok_and(|it| it.config.class == TopicClass::Results.name())
    }

    /// Stops reading while the tenant is too far ahead of its rates. A client that has stopped waiting sends the request
    /// again on another connection, so this one must not write it.
    async fn wait_for_quota(&self, frames: &mut Frames, has_acks: bool, timeout: Duration) -> Result<(), End> {
        let holds_memory = frames.holds_memory();
        let memory_needed = async {
            sleep(MEMORY_CHECK_INTERVAL).await;
            while !self.port.clients.budget.is_short() {
                sleep(MEMORY_CHECK_INTERVAL).await;
            }
        };
        let end = tokio::select! {
            biased;
            () = self.quota.wait_for_rates() => return Ok(()),
            () = frames.closed(), if has_acks => return Err(CLOSED),
            () = sleep(timeout) => "a publish quota has held a request beyond its timeout",
            () = memory_needed, if holds_memory => "a publish quota holds a request whose memory other clients need",
        };
        tracing::warn!(client = %self.address, reason = end, "closing a Kafka connection");
        Err(end)
    }

    /// Waits for the outcome of a write. It is called in request order.
    async fn finish(&self, index: u32, write: Result<Write, Refusal>, deadline: Instant) -> ProducedPartition {
        let failed = |Refusal { code, message }| ProducedPartition { index, code, message, ..Default::default() };
        let Write { group, sequence, next, log_start, timed_by, task } = match write {
            Ok(write) => write,
            Err(refusal) => return failed(refusal),
        };
        let outcome = match task {
            Ok(task) => timeout_at(deadline, task).await.ok().and_then(Result::ok),
            Err(cause) => Some(Err(cause)),
        };
        let produced = match outcome {
            Some(Ok(offset)) => {
                if let Some((key, next)) = next {
                    self.gaps.lock().record_acknowledged(key, next);
                }
                let base_offset = offset.map_or(-1, |it| it as i64);
                let append_time_ms = timed_by.and_then(|leader| leader.log_append_time_ms(offset?)).unwrap_or(-1);
                ProducedPartition { index, base_offset, append_time_ms, ..Default::default() }
            }
            Some(Err(cause)) => {
                self.port.clients.metrics.count_error(wire::Error::from(cause.clone()).code());
                self.order.lock().report(group);
                failed(of_produce(cause))
            }
            None => failed(timed_out().into()),
        };
        let code = self.gaps.lock().response(group, sequence, produced.code);
        ProducedPartition { code, log_start, ..produced }
    }
}
