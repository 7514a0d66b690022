//! Producers that assign their own sequence numbers and resend batches long after they were acknowledged, like a client
//! whose response was lost. In between, nodes may have restarted and trimmed the log.
//!
//! A batch must be stored once, however often it is sent.

use std::{sync::Arc, time::Duration};

use antidote::Mutex;
use arqon_proto::{BatchBuilder, Compression, EventType, ProducerStamp, RecordParts};
use arqon_sdk::{Client, Error, wire};
use bytes::{Bytes, BytesMut};
use tokio::time::{sleep, timeout};

use super::{LoadLevel, Stop, pause};
use crate::{
    cluster::Access,
    history::{Fact, History, TopicPartition, encode},
    random::Random,
};

/// Maximum records per batch.
const RECORD_COUNT_MAX: u64 = 3;
/// Percentage of new batches that are followed by resending an old one.
const RESEND_PERCENT: u64 = 30;
/// Maximum batches that a producer keeps for resending. Beyond that, a random one is evicted.
const KEPT_COUNT_MAX: usize = 32;
/// Percentage of batches after which the client switches to a new producer id. The old id is then known only from the
/// partition's state.
const NEW_PRODUCER_PERCENT: u64 = 30;
/// How long the SDK may retry a request.
const TIMEOUT: Duration = Duration::from_secs(8);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// A batch that was acknowledged.
#[derive(Clone)]
struct AckedBatch {
    topic_partition: TopicPartition,
    client: u64,
    batch: Bytes,
    values: Vec<u64>,
    base_offset: u64,
}

/// All batches that may be sent again.
#[derive(Clone, Default)]
pub struct ResendPool(Arc<Mutex<Vec<AckedBatch>>>);

impl ResendPool {
    fn all(&self) -> Vec<AckedBatch> {
        self.0.lock().clone()
    }

    fn keep(&self, kept: AckedBatch, random: &mut Random) {
        let mut all = self.0.lock();
        let own = (0..all.len()).filter(|at| all[*at].client == kept.client).collect::<Vec<_>>();
        if own.len() >= KEPT_COUNT_MAX {
            all.remove(*random.pick(&own));
        }
        all.push(kept);
    }

    fn any_of(&self, client: u64, random: &mut Random) -> Option<AckedBatch> {
        let own: Vec<AckedBatch> = self.all().into_iter().filter(|kept| kept.client == client).collect();
        (!own.is_empty()).then(|| random.pick(&own).clone())
    }

    /// Resends every batch, retrying until each has a definite response.
    pub async fn send_all(&self, access: &Access, history: &History) {
        let connection = access.client();
        for kept in self.all() {
            while resend_acked(&connection, history, &kept).await.is_err_and(|error| is_retryable(&error)) {
                sleep(RETRY_DELAY).await;
            }
        }
    }
}

/// Sends batches to one partition until `stop` is set.
pub async fn resend(
    access: Access,
    history: History,
    stop: Stop,
    resend_pool: ResendPool,
    (client, topic_partition): (u64, TopicPartition),
    load: LoadLevel,
    mut random: Random,
) {
    let connections = [access.client(), access.client()];
    let mut id = [0; 16];
    random.fill(&mut id);
    let mut epoch = 0;
    let mut base_sequence = 0;
    let mut next = 1;
    let gap_ms = load.gap_ms(&mut random);
    while !stop.is_set() {
        let count = random.range(1..RECORD_COUNT_MAX + 1);
        let values: Vec<u64> = (next..next + count).map(|number| client << 32 | number).collect();
        next += count;
        values.iter().for_each(|value| history.record(client, &topic_partition, *value, Fact::Sent));
        let batch = build(&values, ProducerStamp { id, epoch, base_sequence }, &mut random);
        base_sequence += count;
        match submit(random.pick(&connections), &topic_partition, &batch).await {
            Ok(base_offset) => {
                record_acked(&history, client, &topic_partition, &values, base_offset);
                let kept = AckedBatch { topic_partition: topic_partition.clone(), client, batch, values, base_offset };
                resend_pool.keep(kept, &mut random);
                if random.percent(NEW_PRODUCER_PERCENT) {
                    random.fill(&mut id);
                    (epoch, base_sequence) = (0, 0);
                }
            }
            Err(error) => {
                let unknown =
                    |value: &u64| history.record(client, &topic_partition, *value, Fact::Unknown(error.to_string()));
                values.iter().for_each(unknown);
                // The next epoch fences requests of this one that are still in flight.
                (epoch, base_sequence) = (epoch + 1, 0);
            }
        }
        if random.percent(RESEND_PERCENT)
            && let Some(kept) = resend_pool.any_of(client, &mut random)
        {
            // Any rejection is fine. The checker detects a batch that is stored twice.
            drop(resend_acked(random.pick(&connections), &history, &kept).await);
        }
        pause(&mut random, 1..2 * gap_ms).await;
    }
}

fn build(values: &[u64], stamp: ProducerStamp, random: &mut Random) -> Bytes {
    let mut builder = BatchBuilder::new();
    for value in values {
        let payload = encode(*value, random.range(16..300) as usize);
        let mut id = [0; 16];
        random.fill(&mut id);
        let record = RecordParts {
            id,
            event_type: EventType::Event as u8,
            schema: "",
            key: &[],
            headers: &[],
            extension: &[],
            payload: &payload,
        };
        // A few small records always fit in the batch.
        let _fits = builder.append(&record);
    }
    let mut out = BytesMut::new();
    builder.build(Compression::None, Some(stamp)).encode_into(&mut out);
    out.freeze()
}

fn record_acked(history: &History, client: u64, topic_partition: &TopicPartition, values: &[u64], base_offset: u64) {
    for (value, offset) in values.iter().zip(base_offset..) {
        history.record(client, topic_partition, *value, Fact::Acked(offset));
    }
}

/// Resends an acknowledged batch. A response with a different offset is recorded in the history.
async fn resend_acked(connection: &Client, history: &History, kept: &AckedBatch) -> Result<(), Error> {
    let base_offset = submit(connection, &kept.topic_partition, &kept.batch).await?;
    if base_offset != kept.base_offset {
        record_acked(history, kept.client, &kept.topic_partition, &kept.values, base_offset);
    }
    Ok(())
}

/// Returns the batch's base offset, including for a duplicate whose offset the broker knows.
async fn submit(connection: &Client, topic_partition: &TopicPartition, batch: &Bytes) -> Result<u64, Error> {
    let produce = wire::Produce {
        topic: topic_partition.topic.clone(),
        partition: topic_partition.partition,
        ..Default::default()
    };
    let tried = async { connection.submit(produce, batch.clone()).await?.outcome().await };
    match timeout(TIMEOUT, tried).await {
        Ok(Ok(produced)) => Ok(produced.base_offset),
        Ok(Err(Error::Server { code: wire::ErrorCode::Duplicate, details, message, field })) => {
            let known = details.duplicates.first().and_then(|known| known.offset);
            known.ok_or(Error::Server { code: wire::ErrorCode::Duplicate, details, message, field })
        }
        Ok(Err(error)) => Err(error),
        Err(_) => Err(Error::TimedOut { what: "produce".to_owned(), reason: "given up".to_owned() }),
    }
}

/// Whether a retry can determine the outcome. It cannot for a trimmed batch, for which the leader returns an error on
/// `producer_epoch`.
fn is_retryable(error: &Error) -> bool {
    let is_undeterminable = matches!(error, Error::Server { field, .. } if field == "producer_epoch");
    error.is_transient() && !is_undeterminable || matches!(error, Error::TimedOut { .. } | Error::Lost { .. })
}
