//! Misconfigured nodes and replaced disks. Administrators act on a node's reported status, so it must be accurate.
//!
//! | fault | action | expected result |
//! |---|---|---|
//! | `wrong-node` | start a copy of a running node with an empty disk | it is rejected; the node keeps its data |
//! | `foreign-ca` | give a node certificates from an untrusted CA | it reports that it is not ready, and why |
//! | `refill` | wipe a node's disk, and kill another node once it is ready | every partition still has a leader |
//!
//! Any other result is recorded as `said-wrong`.

use std::{fs, time::Duration};

use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep};

use super::{Fault, active::Active, nemesis::Nemesis};
use crate::{cluster::Error, history::Line};

/// Timeout for a node to detect its misconfiguration.
const DETECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for all partitions to elect leaders after a node is killed.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Fragment of the node's error for a duplicate node number.
const DUPLICATE_NODE_FRAGMENT: &str = "is already used by the node at";
/// Fragment of the node's status when its CA did not sign its peers' certificates.
const UNTRUSTED_CA_FRAGMENT: &str = "see tls.ca_file";

impl Nemesis<'_> {
    pub(super) async fn wrong_node(&mut self) -> Result<Option<Active>, Error> {
        let fault = Fault::WrongNode;
        let Some(node) = self.pick(&self.cluster.nodes()) else { return Ok(None) };
        self.begins(fault, node, &[]).await;
        let exit = self.cluster.start_copy(node, DETECT_TIMEOUT).await?;
        let is_rejected =
            exit.as_ref().is_some_and(|exit| !exit.success && exit.description.contains(DUPLICATE_NODE_FRAGMENT));
        let description = exit.map_or_else(|| "it was accepted, or never exited".to_owned(), |exit| exit.description);
        let detail = format!("a second node {node}: {description}");
        if !is_rejected {
            self.record_wrong_status(node, detail.clone());
        }
        self.record_proof(fault, node, is_rejected, detail);
        Ok(Some(Self::over(fault, node)))
    }

    pub(super) async fn foreign_ca(&mut self) -> Result<Option<Active>, Error> {
        let fault = Fault::ForeignCa;
        let Some(node) = self.pick(&self.cluster.nodes()) else { return Ok(None) };
        self.begins(fault, node, &[node]).await;
        self.cluster.stop(node).await?;
        self.cluster.set_foreign(node, true)?;
        self.cluster.begin(node)?;
        let end = Instant::now() + DETECT_TIMEOUT;
        let mut status_text;
        loop {
            status_text = self.cluster.readiness(node).await.unwrap_or_default();
            let is_ready = status_text.split_whitespace().nth(1) == Some("200");
            if is_ready || status_text.contains(UNTRUSTED_CA_FRAGMENT) || Instant::now() >= end {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        // The body's first line is the reason, and the node's other problems follow it.
        let status_text = status_text.lines().skip_while(|line| !line.is_empty()).nth(1).unwrap_or("nothing");
        let is_reported = status_text.contains(UNTRUSTED_CA_FRAGMENT);
        let detail = format!("node {node} with certificates from an untrusted CA reports: {status_text}");
        if !is_reported {
            self.record_wrong_status(node, detail.clone());
        }
        self.cluster.set_foreign(node, false)?;
        if self.cluster.runs(node) {
            self.cluster.stop(node).await?;
        }
        self.history.record(Line { node: Some(node), ..Line::nemesis("restart") });
        self.cluster.begin(node)?;
        self.record_proof(fault, node, is_reported, detail);
        Ok(Some(Self::over(fault, node)))
    }

    pub(super) async fn refill(&mut self) -> Result<Option<Active>, Error> {
        let fault = Fault::Refill;
        // Wipe a node of the minority that gets corrupted, so that the others still have all data.
        let mut others = self.cluster.nodes();
        // A node that has left the cluster is not refilled.
        let exists = |node: &u64| others.contains(node) && self.cluster.runs(*node);
        let Some(node) = self.damaged.choose(&mut self.random).copied().filter(exists) else { return Ok(None) };
        others.retain(|other| *other != node);
        let (Some(next), true) = (others.choose(&mut self.random).copied(), self.plan.binaries.is_none()) else {
            return Ok(None);
        };
        self.begins(fault, node, &[node]).await;
        self.cluster.stop(node).await?;
        let data = self.cluster.data(node)?;
        fs::remove_dir_all(&data).map_err(|error| Error::new(format!("cannot wipe {}: {error}", data.display())))?;
        self.history.record(Line { node: Some(node), ..Line::nemesis("restart") });
        let begun = Instant::now();
        self.cluster.begin(node)?;
        self.cluster.ready(node).await?;
        let seconds = begun.elapsed().as_secs_f64();
        let is_killed = self.cluster.runs(next) && self.cluster.kill(next).await?;
        let leaderless = self.leaderless(next, Instant::now() + ELECTION_TIMEOUT).await;
        let detail = format!(
            "node {node} was ready {seconds:.1} s after starting with an empty disk; then node {next} was killed; \
             partitions left without a leader: {leaderless:?}"
        );
        if !leaderless.is_empty() {
            self.record_wrong_status(node, detail.clone());
        }
        self.history.record(Line { node: Some(next), ..Line::nemesis("restart") });
        self.cluster.begin(next)?;
        self.record_proof(fault, node, is_killed && leaderless.is_empty(), detail);
        Ok(Some(Self::over(fault, node)))
    }

    /// Waits until every workload partition has a leader other than `gone`. Returns those that have none at `deadline`.
    async fn leaderless(&self, gone: u64, deadline: Instant) -> Vec<String> {
        loop {
            let mut left = Vec::new();
            for topic in &self.plan.topics {
                match self.cluster.leaders(topic, gone).await {
                    Ok(leaders) => {
                        let without = leaders.iter().filter(|(_, leader)| [0, gone].contains(leader));
                        left.extend(without.map(|(partition, _)| format!("{topic}/{partition}")));
                    }
                    Err(_) => left.push(topic.clone()),
                }
            }
            if left.is_empty() || Instant::now() >= deadline {
                return left;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn record_wrong_status(&self, node: u64, description: String) {
        self.history.record(Line { node: Some(node), error: Some(description), ..Line::nemesis("said-wrong") });
    }
}
