//! Triggers that drive a node to a crash point, mostly by operating on a scratch topic.

use std::time::Duration;

use arqon_sdk::{Client, Delivery, NewEvent, Options, ProducerOptions};
use rand::RngExt;
use tokio::time::{Instant, sleep, timeout};

use super::super::{
    damage::{corruption_error, find_probe, flip},
    nemesis::Nemesis,
};
use crate::{
    cluster::Error,
    host::PacketDrop,
    workload::{COMPACTED_TOPIC, RESULTS_TOPIC, SOURCE_TOPIC},
};

/// Partitions of a scratch topic that exists only to create logs.
const LOGS_PARTITION_COUNT: u32 = 3;
/// Payload size of a record, in bytes.
const PAYLOAD_SIZE: usize = 16 << 10;
/// Maximum batch size. Several batches fill a segment.
const BATCH_SIZE: usize = 64 << 10;
/// Enough records to fill several of the victim's segments.
const ROUND_COUNT: usize = 96;
/// Enough records to fill a normal node's first segment and start its second.
const SEGMENT_COUNT: usize = 100;
/// Timeout for a normal node to delete its first segment, and then for it to become leader.
const TRIM_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for every disk to record acknowledged writes as committed.
const MARK_TIME: Duration = Duration::from_millis(500);
/// Time for a deposed leader to reconnect to its successor.
const RECONNECT_TIME: Duration = Duration::from_secs(1);
/// Timeout for the other nodes to elect a leader.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for one client request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// How to drive a node to a crash point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trigger {
    /// The workloads alone.
    Load,
    /// A restart after SIGKILL.
    Start,
    /// Leadership transfers.
    Elections,
    /// Creating and deleting a topic, which creates logs and their first segments.
    Topic,
    /// SIGTERM: a node writes a checkpoint during a graceful stop.
    Stop,
    /// Writing to a topic with minimal retention that the node leads, so that segments are created, filled, deleted and
    /// recycled.
    Retention,
    /// Writing to a topic with minimal retention while the node is down, so that it needs a snapshot.
    Snapshot,
    /// The same while another node is isolated, so that the node has to send it a snapshot.
    LaggingFollower,
    /// Writing to the node while it is an isolated leader, so that it must truncate those entries.
    Truncation,
    /// Corrupting a record that the node needs while it is down.
    Damage,
    /// Making the node the leader of a circuit's source partition.
    Circuit,
    /// Making the node the leader of a compacted partition.
    Compaction,
    /// Making the node the leader of a queue's results.
    Results,
}

impl Trigger {
    /// The scratch topic's retention in bytes (0 is unlimited), if the trigger needs the topic before the node stops.
    fn keeps(self) -> Option<u64> {
        match self {
            Self::Retention | Self::Snapshot | Self::LaggingFollower => Some(1),
            Self::Truncation | Self::Damage => Some(0),
            Self::Load
            | Self::Start
            | Self::Elections
            | Self::Topic
            | Self::Stop
            | Self::Circuit
            | Self::Compaction
            | Self::Results => None,
        }
    }

    /// The topic of the workload that the trigger needs.
    pub(super) fn topic(self) -> Option<&'static str> {
        match self {
            Self::Circuit => Some(SOURCE_TOPIC),
            Self::Compaction => Some(COMPACTED_TOPIC),
            Self::Results => Some(RESULTS_TOPIC),
            _ => None,
        }
    }

    /// Whether the trigger isolates a node.
    pub(super) fn partitions(self) -> bool {
        matches!(self, Self::Truncation | Self::LaggingFollower)
    }
}

/// A topic that no workload uses.
#[derive(Clone, Debug)]
pub(in crate::fault) struct Scratch {
    pub name: String,
    /// A byte string that appears once in this topic and nowhere else.
    probe: Vec<u8>,
}

impl Nemesis<'_> {
    /// Picks a new scratch topic name and deletes the previous scratch topic.
    pub(in crate::fault) async fn scratch(&mut self) -> Scratch {
        if let Some(before) = self.scratch.take() {
            // A leftover topic is harmless.
            let _ = timeout(REQUEST_TIMEOUT, self.cluster.delete_topic(&before)).await;
        }
        let name = format!("scratch.{:08x}", self.random.random::<u32>());
        let probe = (0..64).map(|_| self.random.random()).collect();
        self.scratch = Some(name.clone());
        Scratch { name, probe }
    }

    /// Sets up a trigger while all nodes are running.
    pub(super) async fn prepare(&self, trigger: Trigger, scratch: &Scratch) -> Result<(), Error> {
        if let Some(kept_size) = trigger.keeps() {
            self.cluster.create_topic_with_retention(&scratch.name, 1, kept_size).await?;
            self.fill(&scratch.name, vec![NewEvent::new(scratch.probe.clone())]).await?;
            sleep(MARK_TIME).await;
        }
        Ok(())
    }

    /// Performs the part of the setup that needs `node` to be down.
    pub(super) async fn prepare_down(&self, trigger: Trigger, node: u64, scratch: &Scratch) -> Result<(), Error> {
        match trigger {
            Trigger::Snapshot => self.advance_log_start(&self.nodes_except(node), scratch).await,
            Trigger::Damage => {
                let Some((path, at)) = find_probe(&self.cluster.data(node)?, &scratch.probe) else {
                    return Err(Error::new(format!("{} has no record on node {node}", scratch.name)));
                };
                flip(&path, at).map_err(corruption_error(&path))
            }
            _ => Ok(()),
        }
    }

    /// Runs the trigger once. It may fail because `node` has crashed, which is the goal.
    pub(super) async fn trigger(&self, trigger: Trigger, node: u64, scratch: &Scratch) -> Result<(), Error> {
        match trigger {
            Trigger::Load | Trigger::Start | Trigger::Stop | Trigger::Snapshot | Trigger::Damage => Ok(()),
            Trigger::Elections => self.change_leaders().await,
            // Alternate between creating and deleting.
            Trigger::Topic => match self.cluster.create_topic(&scratch.name, LOGS_PARTITION_COUNT).await {
                Ok(()) => Ok(()),
                Err(_) => self.cluster.delete_topic(&scratch.name).await,
            },
            Trigger::Retention => {
                self.lead(node, scratch).await?;
                self.fill(&scratch.name, records(ROUND_COUNT)).await
            }
            Trigger::LaggingFollower => self.leave_follower_behind(node, scratch).await,
            Trigger::Truncation => self.write_while_isolated(node, scratch).await,
            Trigger::Circuit | Trigger::Compaction | Trigger::Results => match trigger.topic() {
                Some(topic) if !self.leads(node, topic, 0).await => self.cluster.transfer_leader(topic, 0, node).await,
                _ => Ok(()),
            },
        }
    }

    /// Moves the leadership of every partition to another node.
    async fn change_leaders(&self) -> Result<(), Error> {
        let nodes = self.cluster.nodes();
        for topic in self.plan.topics.clone() {
            for (partition, leader) in self.cluster.leaders(&topic, 0).await? {
                let others: Vec<u64> = nodes.iter().copied().filter(|node| *node != leader).collect();
                // Do not use the seeded generator: the number of calls depends on timing, and would change later
                // faults.
                if let Some(to) = others.get(partition as usize % others.len().max(1)) {
                    self.cluster.transfer_leader(&topic, partition, *to).await?;
                }
            }
        }
        Ok(())
    }

    async fn leads(&self, node: u64, topic: &str, except: u64) -> bool {
        let leaders = self.cluster.leaders(topic, except).await.unwrap_or_default();
        leaders.iter().any(|(_, leader)| *leader == node)
    }

    /// Waits until `node` leads the topic.
    async fn lead(&self, node: u64, scratch: &Scratch) -> Result<(), Error> {
        while !self.leads(node, &scratch.name, 0).await {
            // This fails while there is no leader.
            let _ = self.cluster.transfer_leader(&scratch.name, 0, node).await;
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    fn client(&self) -> Result<Client, Error> {
        let mut options = Options::new([self.cluster.server()], self.cluster.token());
        options.ca = self.cluster.ca().map(<[u8]>::to_vec);
        options.client_name = "arqon-jepsen/scratch".to_owned();
        options.request_timeout = REQUEST_TIMEOUT;
        Client::lazy(options).map_err(to_error)
    }

    /// Writes records to a topic of one partition and waits for the acknowledgements.
    pub(in crate::fault) async fn fill(&self, topic: &str, events: Vec<NewEvent>) -> Result<(), Error> {
        let producer = self.client()?.producer(topic, options()).await.map_err(to_error)?;
        let mut sent = Vec::new();
        for event in events {
            sent.push(producer.send(event).await.map_err(|error| to_error(error.into()))?);
        }
        for delivery in sent {
            delivery.await.map_err(to_error)?;
        }
        Ok(())
    }

    /// Writes to a topic until one of `others` has deleted its first record, and makes that node the leader.
    async fn advance_log_start(&self, others: &[u64], scratch: &Scratch) -> Result<(), Error> {
        self.fill(&scratch.name, records(SEGMENT_COUNT)).await?;
        let end = Instant::now() + TRIM_TIMEOUT;
        while Instant::now() < end {
            for other in others {
                // The leader retains entries for a follower that it is trying to reach, but other followers do not.
                if find_probe(&self.cluster.data(*other)?, &scratch.probe).is_none() {
                    let led = timeout(TRIM_TIMEOUT, self.lead(*other, scratch)).await;
                    return led.unwrap_or_else(|_| Err(Error::new(format!("node {other} did not become leader"))));
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        Err(Error::new(format!("retention did not delete the first record of {}", scratch.name)))
    }

    fn nodes_except(&self, node: u64) -> Vec<u64> {
        self.cluster.nodes().into_iter().filter(|other| *other != node).collect()
    }

    async fn cut_off(&self, node: u64) -> Result<(), Error> {
        let cut = |other| [(node, other), (other, node)].map(|(at, from)| PacketDrop { at, from, percent: 100 });
        let drops: Vec<PacketDrop> = self.nodes_except(node).into_iter().flat_map(cut).collect();
        let Some(network) = self.cluster.network() else {
            return Err(Error::new("cannot isolate a node without network namespaces"));
        };
        network.drop_packets(&drops).await
    }

    /// Makes `node` the leader of a follower that lacks entries which it has deleted.
    async fn leave_follower_behind(&self, node: u64, scratch: &Scratch) -> Result<(), Error> {
        let partitions = self.cluster.partitions(&scratch.name, 0).await?;
        let replicas = partitions.into_iter().flat_map(|partition| partition.replica_nodes);
        let mut others: Vec<u64> = replicas.filter(|other| *other != node).collect();
        // The harness asks the nodes in order, so the last one is missed least.
        others.sort_unstable();
        let [leader, .., follower] = others[..] else { return Err(Error::new("the trigger needs three replicas")) };
        self.lead(leader, scratch).await?;
        self.cut_off(follower).await?;
        self.advance_log_start(&[node], scratch).await?;
        self.heal_network().await;
        sleep(RECONNECT_TIME).await;
        Ok(())
    }

    /// Isolates `node` and writes to it until the others have elected a new leader, then reconnects it.
    async fn write_while_isolated(&self, node: u64, scratch: &Scratch) -> Result<(), Error> {
        self.lead(node, scratch).await?;
        let producer = self.client()?.producer(&scratch.name, options()).await.map_err(to_error)?;
        producer.publish(NewEvent::new("last record before the isolation")).await.map_err(to_error)?;
        self.cut_off(node).await?;
        // These writes are not acknowledged, and the producer retries them elsewhere until it is dropped.
        let mut lost: Vec<Delivery> = Vec::new();
        for event in records(ROUND_COUNT) {
            lost.push(producer.send(event).await.map_err(|error| to_error(error.into()))?);
        }
        let end = Instant::now() + ELECTION_TIMEOUT;
        loop {
            let leaders = self.cluster.leaders(&scratch.name, node).await.unwrap_or_default();
            if leaders.iter().any(|(_, leader)| ![0, node].contains(leader)) || Instant::now() > end {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        self.heal_network().await;
        sleep(RECONNECT_TIME).await;
        Ok(())
    }

    /// Removes any packet filter left by a cancelled trigger.
    pub(super) async fn heal_network(&self) {
        if let Some(network) = self.cluster.network() {
            // On failure, the next network fault resets the rules.
            let _ = network.drop_nothing().await;
        }
    }
}

fn records(count: usize) -> Vec<NewEvent> {
    (0..count).map(|number| NewEvent::new(vec![number as u8; PAYLOAD_SIZE])).collect()
}

fn options() -> ProducerOptions {
    ProducerOptions { partition: Some(0), batch_size: BATCH_SIZE, ..ProducerOptions::default() }
}

fn to_error(error: arqon_sdk::Error) -> Error {
    Error::new(error.to_string())
}
