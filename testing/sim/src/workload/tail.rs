//! Linearizable reads of a partition's end offset.

use std::time::Duration;

use arqon_sdk::{Client, wire};
use tokio::time::{sleep, timeout};

use super::{Stop, pause};
use crate::{
    cluster::Access,
    history::{Fact, History, TopicPartition},
    random::Random,
    system::now_ns,
};

/// Timeout of one read.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Repeatedly reads a partition's end offset until `stop` is set.
pub async fn watch(
    access: Access,
    history: History,
    stop: Stop,
    client: u64,
    topic_partition: TopicPartition,
    mut random: Random,
) {
    let connection = access.client();
    let mut end = 0;
    while !stop.is_set() {
        read(&connection, &history, client, &topic_partition, &mut end).await;
        pause(&mut random, 100..900).await;
    }
}

/// Retries until one read of the end offset succeeds.
pub async fn read_until_success(access: &Access, history: &History, client: u64, topic_partition: &TopicPartition) {
    let connection = access.client();
    while !read(&connection, history, client, topic_partition, &mut 0).await {
        sleep(RETRY_DELAY).await;
    }
}

/// Reads once, starting at the highest end offset seen so far. Returns whether the read succeeded.
async fn read(
    connection: &Client,
    history: &History,
    client: u64,
    topic_partition: &TopicPartition,
    end: &mut u64,
) -> bool {
    let fetch = wire::Fetch {
        topic: topic_partition.topic.clone(),
        partition: topic_partition.partition,
        offset: *end,
        bytes_max: 1,
        linearizable: true,
        ..Default::default()
    };
    let begun_ns = now_ns();
    let response = timeout(READ_TIMEOUT, connection.fetch_raw(fetch)).await;
    let Ok(Ok(fetched)) = response else { return false };
    history.record(client, topic_partition, 0, Fact::Tail(begun_ns, fetched.committed));
    *end = (*end).max(fetched.committed);
    true
}
