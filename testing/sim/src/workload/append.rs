//! Idempotent producers, and readers that tail them.

use std::time::Duration;

use arqon_sdk::{ConsumerOptions, Error, From, NewEvent, ProducerOptions};
use tokio::time::sleep;

use super::{LoadLevel, Stop, pause, service};
use crate::{
    cluster::Access,
    history::{Fact, History, TopicPartition, decode, encode},
    invariants::Records,
    random::Random,
};

/// The topic that readers and circuits consume.
pub const LOG_TOPIC: &str = "sim.log";
/// Percentage of producers that are services with a fixed producer id.
const SERVICE_PERCENT: u64 = 40;
/// Added to a reader's client id when it restarts from the log start.
const READER_STEP: u64 = 10_000;
/// Delay before a failed client restarts.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Sends values to one partition until `stop` is set.
pub async fn produce(
    access: Access,
    history: History,
    stop: Stop,
    (client, topic_partition): (u64, TopicPartition),
    load: LoadLevel,
    mut random: Random,
) {
    if random.percent(SERVICE_PERCENT) {
        return service::serve(access, history, stop, (client, topic_partition), load, random).await;
    }
    let mut next = 1;
    let gap_ms = load.gap_ms(&mut random);
    // Some producers send enough data that a node saves its state on a clean shutdown.
    let size_max = *random.pick(&[600, 600, 600, 6_000]);
    while !stop.is_set() {
        let options = ProducerOptions { partition: Some(topic_partition.partition), ..ProducerOptions::default() };
        let connection = access.client();
        let Ok(producer) = connection.producer(&topic_partition.topic, options).await else {
            sleep(RETRY_DELAY).await;
            continue;
        };
        while !stop.is_set() {
            let value = client << 32 | next;
            next += 1;
            let size = random.range(16..size_max) as usize;
            history.record(client, &topic_partition, value, Fact::Sent);
            match producer.send(NewEvent::new(encode(value, size))).await {
                Ok(delivery) => {
                    let history = history.clone();
                    let topic_partition = topic_partition.clone();
                    tokio::spawn(async move {
                        let fact = match delivery.await {
                            Ok(receipt) => Fact::Acked(receipt.offset),
                            Err(error) => Fact::Unknown(error.to_string()),
                        };
                        history.record(client, &topic_partition, value, fact);
                    });
                }
                Err(failure) => {
                    history.record(client, &topic_partition, value, Fact::Unknown(failure.error.to_string()));
                    break;
                }
            }
            pause(&mut random, 1..2 * gap_ms).await;
        }
        // The next producer continues with new values.
        drop(producer.flush().await);
        sleep(RETRY_DELAY).await;
    }
}

/// Reads one partition from the start until `stop` is set.
pub async fn follow(access: Access, history: History, stop: Stop, mut client: u64, topic_partition: TopicPartition) {
    let mut from = From::Earliest;
    while !stop.is_set() {
        let options = ConsumerOptions {
            from,
            partitions: Some(vec![topic_partition.partition]),
            wait: Duration::from_secs(1),
            ..ConsumerOptions::default()
        };
        let connection = access.client();
        if let Ok(mut consumer) = connection.consumer(&topic_partition.topic, options).await {
            loop {
                match consumer.next().await {
                    Ok(Some(event)) => {
                        record_read(&history, client, &topic_partition, event.offset, &event.payload);
                        from = From::Offset(event.offset + 1);
                    }
                    Ok(None) => break,
                    Err(error) if error.code() == Some(arqon_sdk::wire::ErrorCode::OffsetOutOfRange) => {
                        // The offset was trimmed before it was read. Continue as a new reader from the log start.
                        client += READER_STEP;
                        from = From::Earliest;
                        break;
                    }
                    Err(error) => {
                        if matches!(error, Error::Gap { .. } | Error::BadData { .. }) {
                            history.record(client, &topic_partition, 0, Fact::ReaderFailed(error.to_string()));
                        }
                        break;
                    }
                }
                if stop.is_set() {
                    return;
                }
            }
        }
        sleep(RETRY_DELAY).await;
    }
}

pub(crate) fn record_read(
    history: &History,
    client: u64,
    topic_partition: &TopicPartition,
    offset: u64,
    payload: &[u8],
) {
    match decode(payload) {
        Some(value) => history.record(client, topic_partition, value, Fact::Read(offset)),
        None => history.record(client, topic_partition, 0, Fact::ReadGarbage(offset)),
    }
}

/// Reads a partition from its start to its current end, from the leader or from one replica.
///
/// # Errors
/// The read fails.
pub async fn read_all(
    access: &Access,
    topic_partition: &TopicPartition,
    replica_on: Option<u64>,
) -> Result<Records, Error> {
    let options = ConsumerOptions {
        partitions: Some(vec![topic_partition.partition]),
        any_replica_of: replica_on,
        stop_at_end: true,
        ..ConsumerOptions::default()
    };
    let connection = access.client();
    let mut consumer = connection.consumer(&topic_partition.topic, options).await?;
    let mut out = Vec::new();
    while let Some(event) = consumer.next().await? {
        out.push((event.offset, decode(&event.payload)));
    }
    Ok(out)
}
