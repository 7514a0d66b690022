//! Disk faults that leave no quorum, so that no write may be acknowledged.
//!
//! ```text
//!   one node      | fsyncs fail ·······| disk healthy, logs still closed | restarts itself | acknowledges again
//!   another node  |       | unavailable ···························································| back
//!   acknowledged  | yes   | no write sent from here on ····································| yes
//! ```
//!
//! The history line of such a fault names no single node. It lists the partitions that must not acknowledge any write
//! sent between that line and the fault's end. Other disk faults affect one node while the rest continue.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use arqon_sdk::NewEvent;
use rand::{RngExt, seq::SliceRandom};
use tokio::time::{Instant, sleep, sleep_until};

use super::{Fault, active::Active, nemesis::Nemesis, script::Variant};
use crate::{
    cluster::Error,
    disk::{DiskFaults, DiskKind},
    history::Line,
};

/// Timeout for the workloads to hit every log on a node whose fsyncs fail.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// After a log closes, the node keeps serving its other logs for 5 s before it restarts. This much of that time is
/// checked.
const CLOSED_TIME: Duration = Duration::from_millis(4_500);
/// How long a disk keeps failing.
const FAILING_TIME: Duration = Duration::from_secs(8);
/// Timeout for a node to restart itself on a healthy disk, and then for the first acknowledgement.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for all nodes to notice low disk space, and for writes to resume once space is available.
const LOW_SPACE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Fragment of the line that a node logs before it restarts itself.
const RESTART_LOG_FRAGMENT: &str = "the node will restart after a delay";
/// Fragment of the problem that a node reports when its disk is nearly full.
const DISK_FULL_FRAGMENT: &str = "new records are rejected";

impl Nemesis<'_> {
    /// Fails one node's fsyncs while another node is unavailable. Partitions that need either node must not acknowledge
    /// writes. The disk either keeps failing or recovers at once ([`Variant::Recovered`]); even then the affected
    /// logs stay closed until the node restarts itself. After that restart, writes must resume while the other node is
    /// still unavailable.
    pub(super) async fn fail_fsync_quorum(&mut self) -> Result<Option<Active>, Error> {
        let fault = Fault::EioFsync;
        let mut nodes = self.cluster.nodes();
        nodes.shuffle(&mut self.random);
        let &[failing_node, away, ..] = nodes.as_slice() else { return Ok(None) };
        let scratch = self.scratch().await.name;
        self.cluster.create_topic(&scratch, 1).await?;
        let shared = self.keys_on(&[failing_node, away]).await;
        let log = self.cluster.log(failing_node)?.to_owned();
        let log_size = fs::metadata(&log).map_or(0, |log| log.len());
        let failing = DiskFaults { sync_errors_percent: 100, seed: self.random.random(), ..DiskFaults::default() };
        let begun = Instant::now();
        self.cluster.disk(failing_node)?.inject_faults(failing).await?;
        let closed = self.closed_keys(failing_node, &shared, begun + CLOSE_TIMEOUT).await;
        let by_pause = !self.plan.may_partition || self.cluster.network().is_none();
        let mut counted = self.cluster.disk(failing_node)?.count().await?.unwrap_or_default();
        if self.variant == Variant::Recovered {
            self.cluster.disk(failing_node)?.inject_faults(DiskFaults::default()).await?;
        }
        self.exclude(away, by_pause).await?;
        let (keys, until) = match self.variant {
            Variant::Recovered => (closed, begun + CLOSED_TIME),
            // Every fsync fails, including those of logs that have not closed yet.
            _ => (shared, Instant::now() + FAILING_TIME),
        };
        let key_count = keys.len();
        let seconds = until.saturating_duration_since(Instant::now()).as_secs_f64();
        self.history.record(Line { keys, nodes: vec![failing_node, away], ..Line::fault(fault.name(), 0) });
        sleep_until(until).await;
        self.history.record(Line::ended(fault.name(), 0));
        if self.variant != Variant::Recovered {
            counted = self.cluster.disk(failing_node)?.count().await?.unwrap_or_default();
            self.cluster.disk(failing_node)?.inject_faults(DiskFaults::default()).await?;
        }
        let is_ready = self.wait_for_recovery(failing_node, Instant::now() + RECOVERY_TIMEOUT).await?;
        let is_back = is_ready && log_contains(&log, log_size, RESTART_LOG_FRAGMENT);
        let written = self.retry_write(&scratch, Instant::now() + RECOVERY_TIMEOUT).await;
        let excluded = self.include(away, by_pause).await?;
        let is_proven =
            counted.sync_errors > 0 && excluded > 0 && key_count > 0 && seconds > 1.0 && is_back && written.is_ok();
        let how = if by_pause { "pauses" } else { "packets dropped" };
        let disk = if self.variant == Variant::Recovered { "its disk healthy again" } else { "its disk failing" };
        let again = match (is_back, &written) {
            (false, _) => "it did not restart itself".to_owned(),
            (true, Ok(())) => "it restarted itself and writes resumed".to_owned(),
            (true, Err(error)) => format!("it restarted itself, but writes did not resume: {error}"),
        };
        let detail = format!(
            "{} fsyncs failed on node {failing_node}; then for {seconds:.1} s, with {disk} and node {away} unavailable \
             ({excluded} {how}), {key_count} partitions had no quorum; {again}",
            counted.sync_errors
        );
        self.record_proof(fault, 0, is_proven, detail);
        Ok(Some(Self::over(fault, 0)))
    }

    /// Makes all disks nearly full. Writes must fail with an error that says so, and must resume without a restart once
    /// space is available.
    pub(super) async fn fill_all_disks(&mut self) -> Result<Option<Active>, Error> {
        let fault = Fault::DiskFull;
        let nodes = self.cluster.nodes();
        // Only a FUSE disk can report low space while still accepting the writes that a node needs to keep running.
        for node in &nodes {
            if self.cluster.disk(*node)?.kind() != DiskKind::Fuse {
                return Ok(None);
            }
        }
        let scratch = self.scratch().await.name;
        self.cluster.create_topic(&scratch, 1).await?;
        let mut logs: Vec<(u64, PathBuf, u64)> = Vec::new();
        for node in &nodes {
            let log = self.cluster.log(*node)?.to_owned();
            let size = fs::metadata(&log).map_or(0, |log| log.len());
            logs.push((*node, log, size));
        }
        for node in &nodes {
            self.cluster.disk(*node)?.inject_faults(DiskFaults { low: true, ..DiskFaults::default() }).await?;
        }
        let is_low = self.all_reject_writes(&nodes, Instant::now() + LOW_SPACE_TIMEOUT).await;
        // Unless all nodes noticed, they are allowed to acknowledge writes.
        let keys = if is_low { self.plan.keys.clone() } else { Vec::new() };
        self.history.record(Line { keys, nodes: nodes.clone(), ..Line::fault(fault.name(), 0) });
        // The client retries for a few seconds before it returns the error.
        let message = self.fill(&scratch, vec![NewEvent::new("must be rejected")]).await;
        self.history.record(Line::ended(fault.name(), 0));
        let mut space_checks = 0;
        for node in &nodes {
            let disk = self.cluster.disk(*node)?;
            space_checks += disk.count().await?.unwrap_or_default().full_looks;
            disk.inject_faults(DiskFaults::default()).await?;
        }
        let written = self.retry_write(&scratch, Instant::now() + LOW_SPACE_TIMEOUT).await;
        let restarted: Vec<String> = logs
            .iter()
            .filter(|(_, log, size)| log_contains(log, *size, RESTART_LOG_FRAGMENT))
            .map(|(node, ..)| node.to_string())
            .collect();
        let message = message.err().map_or_else(|| "success".to_owned(), |error| error.to_string());
        let is_proven = is_low && message.contains("STORAGE_FULL") && written.is_ok() && restarted.is_empty();
        let again = match written {
            Ok(()) => "writes resumed".to_owned(),
            Err(error) => format!("writes did not resume: {error}"),
        };
        let restarts = if restarted.is_empty() { "none".to_owned() } else { format!("nodes {}", restarted.join(", ")) };
        let detail = format!(
            "{space_checks} free space checks saw a nearly full disk; a write returned: {message}; {again}; restarts: \
             {restarts}"
        );
        self.record_proof(fault, 0, is_proven, detail);
        Ok(Some(Self::over(fault, 0)))
    }

    /// The workload partitions that have no quorum without `nodes`.
    async fn keys_on(&self, nodes: &[u64]) -> Vec<String> {
        let mut keys = Vec::new();
        for topic in &self.plan.topics {
            let partitions = self.cluster.partitions(topic, 0).await.unwrap_or_default();
            let needs = |replicas: &[u64]| {
                let left = replicas.iter().filter(|node| !nodes.contains(node)).count();
                left <= replicas.len() / 2
            };
            let shared = partitions.iter().filter(|part| needs(&part.replica_nodes));
            keys.extend(shared.map(|part| format!("{topic}/{}", part.partition)));
        }
        keys
    }

    /// Waits until the cluster reports the logs of all `keys` as closed on `node`, or until `deadline`. Returns those
    /// that are.
    async fn closed_keys(&self, node: u64, keys: &[String], deadline: Instant) -> Vec<String> {
        loop {
            let problems = self.problems_of(node).await;
            let is_closed = |key: &&String| {
                let message = format!("{key} has stopped");
                problems.iter().any(|problem| problem.starts_with(&message))
            };
            let closed: Vec<String> = keys.iter().filter(is_closed).cloned().collect();
            if closed.len() == keys.len() || Instant::now() >= deadline {
                return closed;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// The problems that the cluster status lists for a node.
    async fn problems_of(&self, node: u64) -> Vec<String> {
        let status = self.cluster.status(0).await.unwrap_or_default();
        let is_match =
            |other: &arqon_proto::wire::NodeStatus| other.info.as_ref().is_some_and(|info| info.node == node);
        status.nodes.into_iter().find(is_match).map(|node| node.problems).unwrap_or_default()
    }

    /// Waits until every node reports that it rejects new records. Returns false at `deadline`.
    async fn all_reject_writes(&self, nodes: &[u64], deadline: Instant) -> bool {
        loop {
            let mut count = 0;
            for node in nodes {
                let problems = self.problems_of(*node).await;
                count += usize::from(problems.iter().any(|problem| problem.contains(DISK_FULL_FRAGMENT)));
            }
            if count == nodes.len() || Instant::now() >= deadline {
                return count == nodes.len();
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits for a node to recover on its own. Starts it only if it exited with a startup error.
    async fn wait_for_recovery(&mut self, node: u64, deadline: Instant) -> Result<bool, Error> {
        loop {
            // A process supervisor would do the same.
            if self.cluster.failed_to_start(node) {
                self.cluster.begin(node)?;
            }
            if self.cluster.is_ready(node).await {
                return Ok(true);
            }
            if Instant::now() >= deadline {
                return Ok(false);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Retries a write until it is acknowledged or `deadline` passes.
    async fn retry_write(&self, topic: &str, deadline: Instant) -> Result<(), Error> {
        loop {
            match self.fill(topic, vec![NewEvent::new("again")]).await {
                Err(_) if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                written => return written,
            }
        }
    }
}

/// Whether a log contains `what` after its first `skip` bytes.
fn log_contains(log: &Path, skip: u64, what: &str) -> bool {
    let bytes = fs::read(log).unwrap_or_default();
    String::from_utf8_lossy(bytes.get(skip as usize..).unwrap_or_default()).contains(what)
}
