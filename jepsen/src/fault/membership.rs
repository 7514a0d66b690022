//! Membership changes under load, during which a node is killed and a node, possibly the same, is isolated.
//!
//! The fault's detail starts with the change and the disruptions that took effect while it was in progress, as in
//! `move-kill-cut: ` or `leave-kill: `. It is `move-late` if the move finished first, `lead` for a leadership transfer,
//! which is immediate, and `add` if adding a node was the only possible change.

use std::{fs, time::Duration};

use arqon_proto::wire;
use rand::{RngExt, seq::IndexedRandom};
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use super::{Fault, active::Active, nemesis::Nemesis};
use crate::{cluster::Error, history::Line, workload::RESHAPED_TOPIC};

/// Timeout for a change to finish after the disruption ends.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for a status query, which waits for unreachable nodes.
const STATUS_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a change is disrupted, in milliseconds.
const DISRUPTION_MS: (u64, u64) = (300, 3_000);
/// Probability of a kill and an isolation at once, a combination that has lost data in other systems.
const BOTH_CHANCE: f64 = 0.7;
/// Probability that the victim is involved in the change.
const INVOLVED_CHANCE: f64 = 0.6;

/// A requested membership change.
#[derive(Clone, Debug)]
enum Change {
    /// Moves a partition's replica from one node to another.
    Move { topic: String, partition: u32, from: u64, to: u64 },
    /// Transfers a partition's leadership to a node.
    Lead { topic: String, partition: u32, to: u64 },
    /// Drains and removes a node. It may rejoin later with an empty disk.
    Leave { node: u64 },
}

impl Change {
    fn name(&self) -> &'static str {
        match self {
            Self::Move { .. } => "move",
            Self::Lead { .. } => "lead",
            Self::Leave { .. } => "leave",
        }
    }

    /// The nodes involved.
    fn nodes(&self) -> Vec<u64> {
        match self {
            Self::Move { from, to, .. } => vec![*from, *to],
            Self::Lead { to, .. } => vec![*to],
            Self::Leave { node } => vec![*node],
        }
    }

    /// The node that stays paused until the disruption is in place.
    fn stopped(&self) -> Option<u64> {
        match self {
            Self::Move { to, .. } => Some(*to),
            Self::Lead { .. } | Self::Leave { .. } => None,
        }
    }

    /// Whether `status` shows the change in progress. Always false for a leadership transfer.
    fn is_in_progress(&self, status: &wire::ClusterStatusResponse) -> bool {
        match self {
            Self::Move { topic, partition, .. } => {
                status.moves.iter().any(|change| change.topic == *topic && change.partition == *partition)
            }
            Self::Lead { .. } => false,
            Self::Leave { node } => {
                let leaves = |info: &wire::NodeInfo| info.node == *node && info.leaving;
                status.nodes.iter().any(|other| other.info.as_ref().is_some_and(leaves))
                    && status.moves.iter().any(|change| change.from.contains(node))
            }
        }
    }
}

/// The disruption applied during, or just after, a change.
#[derive(Clone, Debug, Default)]
struct Disruption {
    /// Whether the change was still in progress once the disruption was in place.
    in_time: bool,
    /// The node that the kernel reported as killed by SIGKILL.
    killed: Option<u64>,
    /// The isolated node and the number of packets dropped.
    cut: Option<(u64, u64)>,
}

impl Disruption {
    /// The prefix of the fault's detail.
    fn part(&self, change: &Change) -> String {
        let mut part = change.name().to_owned();
        if matches!(change, Change::Lead { .. }) {
            return part;
        }
        if !self.in_time {
            return part + "-late";
        }
        part.push_str(if self.killed.is_some() { "-kill" } else { "" });
        part.push_str(if self.cut.is_some_and(|(_, packets)| packets > 0) { "-cut" } else { "" });
        part
    }

    fn details(&self) -> String {
        let killed = self.killed.map(|node| format!("node {node} killed by signal 9"));
        let cut = self.cut.map(|(node, packets)| format!("node {node} isolated, {packets} packets dropped"));
        let when = if self.in_time { "during the change" } else { "after the change, or at an unknown stage" };
        let what: Vec<String> = killed.into_iter().chain(cut).collect();
        format!("{} {when}", what.join(" and "))
    }
}

impl Nemesis<'_> {
    pub(super) async fn change_members(&mut self) -> Result<Option<Active>, Error> {
        let fault = Fault::Membership;
        let nodes = self.cluster.nodes();
        self.begins(fault, 0, &nodes).await;
        let mut details = Vec::new();
        for spare in self.cluster.spares().to_vec() {
            self.add(spare).await?;
            details.push(format!("node {spare} added"));
        }
        let Some((change, what)) = self.decide().await? else {
            let is_added = !details.is_empty();
            let details = if is_added { details.join("; ") } else { "no change was possible".to_owned() };
            self.record_proof(fault, 0, is_added, format!("add: {details}"));
            return Ok(Some(Self::over(fault, 0)));
        };
        details.push(what);
        let disruption = self.disrupt(&change).await?;
        details.push(disruption.details());
        let is_done = self.wait_done(&change).await;
        details.push(if is_done { "done".to_owned() } else { self.describe_stuck_change().await });
        if let Change::Leave { node } = change {
            if is_done { self.remove(node).await? } else { self.keep(node).await }
        }
        self.record_proof(fault, 0, is_done, format!("{}: {}", disruption.part(&change), details.join("; ")));
        Ok(Some(Self::over(fault, 0)))
    }

    /// Adds a spare node, and kills or isolates a member before the spare starts, so that it cannot catch up earlier.
    /// The spare then leaves again.
    pub(super) async fn join(&mut self) -> Result<Option<Active>, Error> {
        let fault = Fault::Join;
        let Some(spare) = self.cluster.spares().first().copied() else { return Ok(None) };
        let Some(victim) = self.pick(&self.cluster.nodes()) else { return Ok(None) };
        let is_cut = self.random.random_bool(0.5) && self.plan.may_partition;
        self.begins(fault, victim, &[victim]).await;
        self.register(spare).await?;
        let mut disruption = Disruption { in_time: true, ..Disruption::default() };
        if is_cut {
            self.exclude(victim, false).await?;
        } else {
            disruption.killed = self.cluster.kill(victim).await?.then_some(victim);
        }
        self.cluster.begin(spare)?;
        sleep(self.time(DISRUPTION_MS.0, DISRUPTION_MS.1)).await;
        if is_cut {
            disruption.cut = Some((victim, self.include(victim, false).await?));
        } else {
            self.history.record(Line { node: Some(victim), ..Line::nemesis("restart") });
            self.cluster.begin(victim)?;
        }
        let took_effect = disruption.killed.is_some() || disruption.cut.is_some_and(|(_, packets)| packets > 0);
        let is_ready = self.settle().await;
        self.record_proof(
            fault,
            victim,
            took_effect && is_ready,
            format!("node {spare} added; {}", disruption.details()),
        );
        let is_draining = is_ready && self.cluster.drain_node(spare, false).await.is_ok();
        if is_draining && self.wait_done(&Change::Leave { node: spare }).await {
            self.remove(spare).await?;
        } else {
            self.keep(spare).await;
        }
        Ok(Some(Self::over(fault, victim)))
    }

    /// Starts a spare node and adds it to the cluster.
    async fn add(&mut self, node: u64) -> Result<(), Error> {
        self.cluster.begin(node)?;
        self.register(node).await?;
        self.cluster.ready(node).await
    }

    /// Adds a spare node to the cluster's list of nodes.
    async fn register(&mut self, node: u64) -> Result<(), Error> {
        let end = Instant::now() + CHANGE_TIMEOUT;
        while let Err(error) = self.cluster.add_node(node).await {
            if Instant::now() > end {
                return Err(error);
            }
            sleep(POLL_INTERVAL).await;
        }
        self.cluster.joined(node);
        Ok(())
    }

    /// Chooses a change and requests it; `None` if no change is possible.
    async fn decide(&mut self) -> Result<Option<(Change, String)>, Error> {
        let Some(topic) = self.plan.topics.choose(&mut self.random).cloned() else { return Ok(None) };
        let partitions = self.cluster.partitions(&topic, 0).await.unwrap_or_default();
        let Some(chosen) = partitions.choose(&mut self.random) else { return Ok(None) };
        let partition = chosen.partition;
        let nodes = self.cluster.nodes();
        let away: Vec<u64> = nodes.iter().copied().filter(|node| !chosen.replica_nodes.contains(node)).collect();
        let from = chosen.replica_nodes.choose(&mut self.random).copied();
        match (self.random.random_range(0..5), from, away.choose(&mut self.random)) {
            (0, ..) => {
                let others: Vec<u64> =
                    chosen.replica_nodes.iter().copied().filter(|node| *node != chosen.leader_node).collect();
                let Some(to) = others.choose(&mut self.random).copied() else { return Ok(None) };
                let asked = self.cluster.transfer_leader(&topic, partition, to).await;
                let what = format!("leadership of {topic}/{partition} to node {to}{}", error_suffix(&asked));
                Ok(Some((Change::Lead { topic, partition, to }, what)))
            }
            (1 | 2, ..) if nodes.len() > 3 => {
                let Some(node) = nodes.choose(&mut self.random).copied() else { return Ok(None) };
                let asked = self.cluster.drain_node(node, false).await;
                Ok(Some((Change::Leave { node }, format!("draining node {node}{}", error_suffix(&asked)))))
            }
            (_, Some(from), Some(to)) => {
                let to = *to;
                // Pause the target, so that the move cannot finish before the disruption is in place.
                self.cluster.signal(to, Signal::STOP)?;
                let asked = self.cluster.move_partition(&topic, partition, from, to).await;
                let what = format!("{topic}/{partition} from node {from} to node {to}{}", error_suffix(&asked));
                Ok(Some((Change::Move { topic, partition, from, to }, what)))
            }
            _ => Ok(None),
        }
    }

    /// Kills a node, isolates one, or both, and then undoes that.
    async fn disrupt(&mut self, change: &Change) -> Result<Disruption, Error> {
        let may_cut = self.plan.may_partition && self.cluster.network().is_some();
        let are_both = self.random.random_bool(BOTH_CHANCE);
        let is_kill = are_both || !may_cut || self.random.random_bool(0.5);
        let is_cut = may_cut && (are_both || !is_kill);
        let killed = self.victim(change);
        let cut = self.victim(change);
        let killed = killed.filter(|_| is_kill);
        let cut = cut.filter(|_| is_cut);
        let mut disruption = Disruption::default();
        if let Some(node) = killed
            && self.cluster.runs(node)
        {
            disruption.killed = self.cluster.kill(node).await?.then_some(node);
        }
        if let Some(node) = cut {
            self.exclude(node, false).await?;
        }
        // An isolated node has stale state and a paused one does not respond, so query neither.
        let silent: Vec<u64> = cut.into_iter().chain(change.stopped()).collect();
        let status = self.cluster.status_within(&silent, STATUS_TIMEOUT).await.unwrap_or_default();
        disruption.in_time = change.is_in_progress(&status);
        if let Some(node) = change.stopped().filter(|node| self.cluster.runs(*node)) {
            self.cluster.signal(node, Signal::CONT)?;
        }
        let time = self.time(DISRUPTION_MS.0, DISRUPTION_MS.1);
        sleep(time).await;
        if let Some(node) = cut {
            disruption.cut = Some((node, self.include(node, false).await?));
        }
        if let Some(node) = killed {
            self.history.record(Line { node: Some(node), ..Line::nemesis("restart") });
            self.cluster.begin(node)?;
        }
        Ok(disruption)
    }

    /// Picks a victim, preferring the nodes involved in the change.
    fn victim(&mut self, change: &Change) -> Option<u64> {
        let is_involved = self.random.random_bool(INVOLVED_CHANCE);
        let nodes = if is_involved { change.nodes() } else { self.cluster.nodes() };
        nodes.choose(&mut self.random).copied()
    }

    async fn wait_done(&self, change: &Change) -> bool {
        let end = Instant::now() + CHANGE_TIMEOUT;
        while Instant::now() < end {
            if self.is_done(change).await {
                return true;
            }
            if self.plan.topics.iter().any(|topic| topic == RESHAPED_TOPIC) {
                // The moves and higher replication factor of that workload can block a change for a while, or undo it.
                let _ = match change {
                    Change::Move { topic, partition, from, to } => {
                        self.cluster.move_partition(topic, *partition, *from, *to).await
                    }
                    Change::Lead { topic, partition, to } => self.cluster.transfer_leader(topic, *partition, *to).await,
                    Change::Leave { node } => self.cluster.drain_node(*node, false).await,
                };
            }
            sleep(POLL_INTERVAL).await;
        }
        false
    }

    /// Describes the cluster's state when a change times out.
    async fn describe_stuck_change(&self) -> String {
        let status = self.cluster.status(0).await.unwrap_or_default();
        let nodes = status.nodes.iter().map(|node| {
            let info = node.info.clone().unwrap_or_default();
            let number = info.node;
            let leaving = if info.leaving { " leaving" } else { "" };
            let voter = if node.voter { " voter" } else { "" };
            format!("node {number}{leaving}{voter}, {} replicas, problems {:?}", node.replica_count, node.problems)
        });
        let moves = status.moves.iter().map(|change| {
            let topic = &change.topic;
            let partition = change.partition;
            format!(
                "move of {topic}/{partition} from {:?} to {:?}: {:?}, {} behind",
                change.from, change.to, change.phase, change.behind
            )
        });
        let seconds = CHANGE_TIMEOUT.as_secs();
        format!("not done after {seconds} s: {}", nodes.chain(moves).collect::<Vec<_>>().join(", "))
    }

    async fn is_done(&self, change: &Change) -> bool {
        match change {
            Change::Move { topic, partition, from, to } => {
                let partitions = self.cluster.partitions(topic, 0).await.unwrap_or_default();
                let has = |part: &wire::PartitionDescription| {
                    part.partition == *partition
                        && part.replica_nodes.contains(to)
                        && !part.replica_nodes.contains(from)
                };
                partitions.iter().any(has)
            }
            Change::Lead { topic, partition, to } => {
                let leaders = self.cluster.leaders(topic, 0).await.unwrap_or_default();
                leaders.contains(&(*partition, *to))
            }
            Change::Leave { node } => {
                let Ok(status) = self.cluster.status(*node).await else { return false };
                let is_empty = |other: &wire::NodeStatus| {
                    let is_match = other.info.as_ref().is_some_and(|info| info.node == *node && info.leaving);
                    // The node remains a voter in the metadata group until it is removed.
                    is_match && other.reachable && other.replica_count == 0
                };
                status.nodes.iter().any(is_empty)
            }
        }
    }

    /// Removes a drained node and wipes its disk, so that it can rejoin as a new node.
    async fn remove(&mut self, node: u64) -> Result<(), Error> {
        let end = Instant::now() + CHANGE_TIMEOUT;
        while let Err(error) = self.cluster.remove_node(node).await {
            if Instant::now() > end {
                return Err(error);
            }
            sleep(POLL_INTERVAL).await;
        }
        if self.cluster.runs(node) {
            self.cluster.stop(node).await?;
        }
        let data = self.cluster.data(node)?;
        fs::remove_dir_all(&data).map_err(|error| Error::new(format!("cannot wipe {}: {error}", data.display())))?;
        self.cluster.left(node);
        // Its corrupted replicas are gone, so another member can take its place in the minority.
        if let Some(index) = self.damaged.iter().position(|damaged| *damaged == node) {
            self.damaged.remove(index);
            let others: Vec<u64> = self.cluster.nodes().into_iter().filter(|it| !self.damaged.contains(it)).collect();
            self.damaged.extend(others.choose(&mut self.random));
        }
        Ok(())
    }

    /// Cancels a drain that did not finish.
    async fn keep(&mut self, node: u64) {
        // If this fails too, the final read of all replicas shows any problem.
        let _ = self.cluster.drain_node(node, true).await;
    }
}

fn error_suffix(asked: &Result<(), Error>) -> String {
    asked.as_ref().err().map_or_else(String::new, |error| format!(" (refused: {error})"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(moved: &[u64], leaving: Option<u64>) -> wire::ClusterStatusResponse {
        let change = wire::MoveStatus { topic: "t".into(), partition: 2, from: moved.to_vec(), ..Default::default() };
        let node = |node| {
            let info = wire::NodeInfo { node, leaving: leaving == Some(node), ..Default::default() };
            wire::NodeStatus { info: Some(info), ..Default::default() }
        };
        let moves = if moved.is_empty() { Vec::new() } else { vec![change] };
        wire::ClusterStatusResponse { moves, nodes: (1..=4).map(node).collect(), ..Default::default() }
    }

    #[test]
    fn change_is_in_progress_until_its_replicas_have_moved() {
        let moved = |partition| Change::Move { topic: "t".into(), partition, from: 1, to: 4 };
        assert!(moved(2).is_in_progress(&status(&[1], None)));
        assert!(!moved(1).is_in_progress(&status(&[1], None)), "a different partition");
        assert!(!moved(2).is_in_progress(&status(&[], None)));
        let leave = Change::Leave { node: 3 };
        assert!(leave.is_in_progress(&status(&[3], Some(3))));
        assert!(!leave.is_in_progress(&status(&[1], Some(3))), "its own replicas have moved");
        assert!(!leave.is_in_progress(&status(&[3], None)), "the node is not leaving");
    }

    #[test]
    fn detail_lists_only_disruptions_that_took_effect_during_the_change() {
        let change = Change::Leave { node: 3 };
        let disruption = Disruption { in_time: true, killed: Some(1), cut: Some((2, 40)) };
        assert_eq!(disruption.part(&change), "leave-kill-cut");
        assert_eq!(
            disruption.details(),
            "node 1 killed by signal 9 and node 2 isolated, 40 packets dropped during the change"
        );
        assert_eq!(
            Disruption { cut: Some((2, 0)), ..disruption.clone() }.part(&change),
            "leave-kill",
            "no packet was dropped"
        );
        assert_eq!(Disruption { in_time: false, ..disruption }.part(&change), "leave-late");
        let lead = Change::Lead { topic: "t".into(), partition: 0, to: 1 };
        assert_eq!(Disruption::default().part(&lead), "lead", "a leadership transfer is immediate");
    }
}
