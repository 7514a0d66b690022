//! Metadata changes under load: creates, alters and deletes topics, trims logs and moves partitions.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use antidote::{Mutex, MutexGuard};
use arqon_proto::wire;
use arqon_sdk::From;
use tokio::time::sleep;
use tonic::{Code, Status};

use super::{Stop, authorized, call_control, pause};
use crate::{cluster::Access, history::TopicPartition, random::Random};

/// Name prefix of the temporary topics.
pub const PREFIX: &str = "side.";
/// Maximum number of temporary topics at a time.
const TOPIC_COUNT: usize = 4;
/// Partition count that an alteration grows a topic to.
const PARTITION_COUNT_MAX: u32 = 3;
const RETENTION_MS: u64 = 3_600_000;
const LIST_INTERVAL: Duration = Duration::from_millis(300);

/// The kind of change to a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// Create it with these settings.
    Create(Settings),
    /// Set its retention and, optionally, its partition count.
    Alter(u64, Option<u32>),
    /// Delete it. Its name is reused only if all its changes were acknowledged.
    Delete,
}

/// The topic settings that the workload changes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Settings {
    /// Retention by time.
    pub retention_ms: u64,
    /// Partitions.
    pub partition_count: u32,
}

/// One change to a topic. A single client issues all changes in sequence, but an unacknowledged change may take effect
/// after later ones, or never.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The topic.
    pub topic: String,
    /// What is changed.
    pub what: ChangeKind,
    /// Whether it was acknowledged.
    pub is_done: bool,
}

/// One node's topic listing, without leaders.
pub type Listing = BTreeMap<String, wire::TopicDescription>;

/// All changes, in order, and the last listing of each node.
type Recorded = (Vec<Change>, BTreeMap<u64, Listing>);

/// Topic changes and final listings, shared between the clients and the checker.
#[derive(Clone, Default)]
pub struct Topics(Arc<Mutex<Recorded>>);

impl Topics {
    fn lock(&self) -> MutexGuard<'_, Recorded> {
        self.0.lock()
    }

    /// All changes, in order, and the last listing of each node.
    #[must_use]
    pub fn all(&self) -> Recorded {
        self.lock().clone()
    }

    /// Records the start of a change and returns its index.
    fn begin(&self, topic: &str, what: ChangeKind) -> usize {
        let mut all = self.lock();
        all.0.push(Change { topic: topic.to_owned(), what, is_done: false });
        all.0.len() - 1
    }

    /// Whether every change of a topic was acknowledged, so that none may take effect later.
    fn is_settled(&self, topic: &str) -> bool {
        self.lock().0.iter().filter(|change| change.topic == topic).all(|change| change.is_done)
    }

    fn end(&self, index: usize, outcome: &Result<(), Status>) {
        self.lock().0[index].is_done = outcome.is_ok();
    }
}

/// Changes metadata until `stop` is set.
pub async fn churn(
    access: Access,
    stop: Stop,
    topics: Topics,
    topic_partitions: Vec<TopicPartition>,
    node_count: u64,
    mut random: Random,
) {
    let mut existing = Vec::new();
    let mut free = Vec::new();
    let mut number = 0;
    while !stop.is_set() {
        let index = random.range(0..8) as usize;
        let change = random.range(0..6);
        let done = if change <= 1 && existing.len() < TOPIC_COUNT {
            let topic = free.pop().unwrap_or_else(|| {
                number += 1;
                format!("{PREFIX}{number}")
            });
            existing.push(topic.clone());
            create(&access, index, &topics, &topic, &mut random).await
        } else if change == 3 || change == 4 {
            rearrange(&access, index, change == 3, random.pick(&topic_partitions).clone(), node_count, &mut random)
                .await
        } else if existing.is_empty() {
            Ok(())
        } else {
            let at = random.range(0..existing.len() as u64) as usize;
            let topic: String = existing[at].clone();
            if change == 2 {
                alter(&access, index, &topics, &topic, &mut random).await
            } else {
                let done = delete(&access, index, &topics, &topic).await;
                // A topic whose creation was not acknowledged may still appear, and is then left in place.
                let is_gone = done.as_ref().err().is_none_or(|status| status.code() == Code::NotFound);
                if is_gone {
                    existing.swap_remove(at);
                    // Reuse the name only if no pending change to the old topic can hit the new one.
                    free.extend(topics.is_settled(&topic).then_some(topic));
                }
                done
            }
        };
        if let Err(status) = done {
            tracing::debug!("a metadata change failed: {}", status.message());
        }
        pause(&mut random, 500..3_500).await;
    }
}

async fn create(
    access: &Access,
    index: usize,
    topics: &Topics,
    topic: &str,
    random: &mut Random,
) -> Result<(), Status> {
    let settings = Settings { retention_ms: RETENTION_MS, partition_count: random.range(1..3) as u32 };
    let config = wire::TopicConfig {
        name: topic.to_owned(),
        partitions: settings.partition_count,
        retention_ms: settings.retention_ms,
        ..Default::default()
    };
    let change = topics.begin(topic, ChangeKind::Create(settings));
    let request = wire::CreateTopicRequest { config: Some(config) };
    let done = call_control(access, index, async |mut control| control.create_topic(authorized(access, request)).await);
    let done = done.await.map(drop);
    topics.end(change, &done);
    done
}

async fn alter(access: &Access, index: usize, topics: &Topics, topic: &str, random: &mut Random) -> Result<(), Status> {
    let retention_ms = random.range(60_000..7_200_000);
    let partitions = random.percent(30).then_some(PARTITION_COUNT_MAX);
    let change = topics.begin(topic, ChangeKind::Alter(retention_ms, partitions));
    let request = wire::AlterTopicRequest {
        topic: topic.to_owned(),
        retention_ms: Some(retention_ms),
        partitions,
        // The count need not be a multiple of the old one.
        keep_key_order: Some(false),
        ..Default::default()
    };
    let done = call_control(access, index, async |mut control| control.alter_topic(authorized(access, request)).await);
    let done = done.await.map(drop);
    topics.end(change, &done);
    done
}

async fn delete(access: &Access, index: usize, topics: &Topics, topic: &str) -> Result<(), Status> {
    let change = topics.begin(topic, ChangeKind::Delete);
    let request = wire::DeleteTopicRequest { topic: topic.to_owned() };
    let done = call_control(access, index, async |mut control| control.delete_topic(authorized(access, request)).await);
    let done = done.await.map(drop);
    topics.end(change, &done);
    done
}

/// Transfers a partition's leadership or moves one of its replicas.
async fn rearrange(
    access: &Access,
    index: usize,
    transfers: bool,
    topic_partition: TopicPartition,
    node_count: u64,
    random: &mut Random,
) -> Result<(), Status> {
    let TopicPartition { topic, partition } = topic_partition;
    let to = random.range(1..node_count + 1);
    if transfers {
        let request = wire::TransferLeaderRequest { topic, partition, to, ..Default::default() };
        let done =
            call_control(access, index, async |mut control| control.transfer_leader(authorized(access, request)).await);
        return done.await.map(drop);
    }
    // Most moves are rejected, because the random nodes do not match the replica placement.
    let from = random.range(1..node_count + 1);
    let request = wire::MovePartitionRequest { topic, partition, from, to, ..Default::default() };
    let done =
        call_control(access, index, async |mut control| control.move_partition(authorized(access, request)).await);
    done.await.map(drop)
}

/// Clears the leaders, on which nodes may briefly disagree.
fn without_leaders(mut topic: wire::TopicDescription) -> wire::TopicDescription {
    for partition in &mut topic.partitions {
        (partition.leader_node, partition.leader_address) = (0, String::new());
    }
    topic
}

/// Polls the topic listings of the nodes at `indices` until all agree.
pub async fn list_all(access: &Access, indices: &[usize], topics: &Topics) {
    loop {
        let mut all_responded = true;
        for index in indices {
            let request = authorized(access, wire::ListTopicsRequest {});
            let node = *index as u64 + 1;
            match call_control(access, *index, async |mut control| control.list_topics(request).await).await {
                Ok(response) => {
                    let described = response.into_inner().topics.into_iter();
                    let listing = described.map(|described| (described.topic.clone(), without_leaders(described)));
                    topics.lock().1.insert(node, listing.collect());
                }
                Err(status) => {
                    tracing::debug!("cannot list the topics of node {node}: {}", status.message());
                    all_responded = false;
                }
            }
        }
        let is_equal = {
            let all = topics.lock();
            let mut listings = all.1.values();
            let first = listings.next();
            listings.all(|listing| Some(listing) == first)
        };
        if all_responded && is_equal {
            return;
        }
        sleep(LIST_INTERVAL).await;
    }
}

/// The topic whose log is trimmed.
pub const TRIMMED: &str = "sim.trimmed";

/// Trim requests and observed log starts of the trimmed partition.
#[derive(Clone, Debug, Default)]
pub struct TrimHistory {
    /// Observed log start offsets, in order.
    pub starts: Vec<u64>,
    /// The highest requested trim offset. Records from this offset on must survive.
    pub requested_before: u64,
}

/// Shared between the trimming client and the checker.
pub type SharedTrimHistory = Arc<Mutex<TrimHistory>>;

/// Periodically trims a partition and records its log start.
pub async fn trim(access: Access, stop: Stop, trim_history: SharedTrimHistory, mut random: Random) {
    let change = |change: &dyn Fn(&mut TrimHistory)| change(&mut trim_history.lock());
    while !stop.is_set() {
        pause(&mut random, 200..2_500).await;
        let client = access.client();
        if let Ok(start) = client.list_offsets(TRIMMED, 0, From::Earliest).await {
            change(&|trim_history| trim_history.starts.push(start));
        }
        let Ok(end) = client.list_offsets(TRIMMED, 0, From::Latest).await else { continue };
        let offset = random.range(0..end + 1);
        // Record it first, because the request may take effect without a response.
        change(&|trim_history| trim_history.requested_before = trim_history.requested_before.max(offset));
        let before = wire::trim_topic_request::Before::BeforeOffset(offset);
        let request = wire::TrimTopicRequest { topic: TRIMMED.to_owned(), partition: Some(0), before: Some(before) };
        let index = random.range(0..8) as usize;
        let done =
            call_control(&access, index, async |mut control| control.trim_topic(authorized(&access, request)).await);
        if let Err(status) = done.await {
            tracing::debug!("cannot trim {TRIMMED}: {}", status.message());
        }
    }
}
