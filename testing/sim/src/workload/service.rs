//! Services with a fixed producer id, as if from a configuration file. They restart with the same id, sometimes two
//! share it, and each retries an event until it is acknowledged.
//!
//! Each receipt must belong to its own event, and a retried event must not be stored twice.

use std::time::Duration;

use arqon_sdk::{Client, NewEvent, Options, Producer, ProducerOptions};
use tokio::time::sleep;

use super::{LoadLevel, Stop, pause};
use crate::{
    cluster::Access,
    history::{Fact, History, TopicPartition, encode},
    random::Random,
};

/// Percentage of services that run as two instances.
const TWIN_PERCENT: u64 = 50;
/// Difference between the client ids of two instances.
const TWIN_STEP: u64 = 400;
/// Upper bound on the events that a service publishes before it restarts.
const LIFE_COUNT_MAX: u64 = 25;
/// Percentage of transient errors after which the service restarts instead of retrying.
const GIVE_UP_PERCENT: u64 = 10;
/// Shorter than a leader's pause, so that some outcomes are unknown.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// A batch is resent if its response takes longer than this.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// Runs one or two instances until `stop` is set.
pub async fn serve(
    access: Access,
    history: History,
    stop: Stop,
    (client, topic_partition): (u64, TopicPartition),
    load: LoadLevel,
    mut random: Random,
) {
    let mut id = [0; 16];
    random.fill(&mut id);
    let service = |client, random: Random| Service {
        access: access.clone(),
        history: history.clone(),
        stop: stop.clone(),
        client,
        topic_partition: topic_partition.clone(),
        id,
        next: 1,
        random,
    };
    let has_twin = random.percent(TWIN_PERCENT);
    let first = service(client, random.fork());
    let second = service(client + TWIN_STEP, random.fork());
    if has_twin {
        tokio::join!(first.run(load), second.run(load));
    } else {
        first.run(load).await;
    }
}

struct Service {
    access: Access,
    history: History,
    stop: Stop,
    client: u64,
    topic_partition: TopicPartition,
    id: [u8; 16],
    next: u64,
    random: Random,
}

impl Service {
    async fn run(mut self, load: LoadLevel) {
        let gap_ms = load.gap_ms(&mut self.random);
        while !self.stop.is_set() {
            let options =
                Options { request_timeout: REQUEST_TIMEOUT, attempt_timeout: ATTEMPT_TIMEOUT, ..self.access.options() };
            let settings = ProducerOptions {
                producer_id: Some(self.id),
                partition: Some(self.topic_partition.partition),
                ..ProducerOptions::default()
            };
            let Ok(connection) = Client::lazy(options) else { return };
            let Ok(producer) = connection.producer(&self.topic_partition.topic, settings).await else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            for _ in 0..self.random.range(1..LIFE_COUNT_MAX) {
                if self.stop.is_set() || !self.publish(&producer).await {
                    break;
                }
                pause(&mut self.random, 1..2 * gap_ms).await;
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Publishes one value, retrying until it is acknowledged. Returns false if the service gives up.
    async fn publish(&mut self, producer: &Producer) -> bool {
        let value = self.client << 32 | self.next;
        self.next += 1;
        let event = NewEvent::new(encode(value, self.random.range(16..600) as usize));
        self.history.record(self.client, &self.topic_partition, value, Fact::Sent);
        loop {
            let error = match producer.publish(event.clone()).await {
                Ok(receipt) => {
                    self.history.record(self.client, &self.topic_partition, value, Fact::Acked(receipt.offset));
                    return true;
                }
                Err(error) => error,
            };
            if !error.is_transient() || self.random.percent(GIVE_UP_PERCENT) {
                self.history.record(self.client, &self.topic_partition, value, Fact::Unknown(error.to_string()));
                return false;
            }
        }
    }
}
