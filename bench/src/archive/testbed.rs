//! A cluster for one case, with or without an archive.

use std::{fs::OpenOptions, io::Write, time::Duration};

use arqon_jepsen::Cluster;
use arqon_sdk::Client;
use tokio::time::{Instant, sleep};

use super::{Bench, minio::Minio};
use crate::{
    load::{self, Measured, Pace, Publish},
    local::connect,
    payload::Payloads,
    scale::text,
    topics::Topics,
};

/// Keys of `[archive]` with which uploaded segments leave the disks at once, and backups are frequent.
pub const SHORT_LOCAL_RETENTION: &str = "local_retention_bytes = 1\nbackup_interval_ms = 1000\n";
/// Uploads have caught up below this. An object of less than 4 MiB waits for the next backup, as do the system topics.
const PENDING_SIZE_MAX: f64 = (5 << 20) as f64;
/// The defaults of `arqon-bench self`.
const WINDOW: usize = 4_096;
const LINGER: Duration = Duration::from_millis(1);
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Repeats `attempt` until it succeeds. After a timeout, returns its last error.
pub async fn wait_for<T>(what: &str, attempt: impl AsyncFn() -> Result<T, String>) -> Result<T, String> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(error) if Instant::now() > deadline => return Err(format!("timed out waiting for {what}: {error}")),
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

pub struct Testbed {
    pub cluster: Cluster,
    pub client: Client,
    pub topics: Topics,
    pub data: tempfile::TempDir,
}

impl Testbed {
    /// Starts `node_count` nodes with `section` added to their configuration.
    pub async fn start(bench: &Bench, node_count: u32, section: &str) -> Result<Self, String> {
        let data = tempfile::tempdir_in(&bench.dir).map_err(text)?;
        let cluster = Cluster::start(bench.arqon.clone(), data.path(), node_count).await.map_err(text)?;
        for node in cluster.nodes() {
            let config = cluster.log(node).map_err(text)?.with_extension("toml");
            let mut file = OpenOptions::new().append(true).open(config).map_err(text)?;
            file.write_all(section.as_bytes()).map_err(text)?;
        }
        let servers = cluster.server().to_owned();
        let token = Some(cluster.token().to_owned());
        let topics = Topics { arqon: bench.arqon.clone(), servers, token };
        let mut testbed = Self { client: connect(&cluster).await?, cluster, topics, data };
        testbed.stop().await?;
        testbed.resume().await?;
        Ok(testbed)
    }

    pub async fn stop(&mut self) -> Result<(), String> {
        for node in self.cluster.nodes() {
            self.cluster.stop(node).await.map_err(text)?;
        }
        Ok(())
    }

    /// Starts the stopped nodes and connects again.
    pub async fn resume(&mut self) -> Result<(), String> {
        for node in self.cluster.nodes() {
            self.cluster.begin(node).map_err(text)?;
        }
        for node in self.cluster.nodes() {
            self.cluster.ready(node).await.map_err(text)?;
        }
        self.client = connect(&self.cluster).await?;
        Ok(())
    }

    /// Publishes at full speed until `size` bytes are written or `time` is up.
    pub async fn publish(
        &self,
        topic: &str,
        payloads: &Payloads,
        size: u64,
        time: Duration,
    ) -> Result<Measured, String> {
        let work = Publish::at(Pace { window: WINDOW, linger: LINGER, time }, payloads, payloads.size());
        load::publish(&self.client, topic, &Publish { count_max: size / payloads.size() as u64, ..work }).await
    }

    /// The sum of a metric over all nodes.
    pub async fn metric(&self, name: &str) -> Result<f64, String> {
        let mut sum = 0.0;
        for node in self.cluster.nodes() {
            sum += self.cluster.metric(node, name).await.ok_or_else(|| format!("node {node} does not respond"))?;
        }
        Ok(sum)
    }

    /// The entry of `topic` in `arqon archive status`.
    async fn status_of(&self, topic: &str) -> Result<serde_json::Value, String> {
        let status = self.topics.archive_status().await?;
        let found = status["topics"].as_array().into_iter().flatten().find(|it| it["topic"] == topic);
        found.cloned().ok_or_else(|| format!("the archive's status does not list {topic}"))
    }

    /// Waits until `topic` has begun to use the archive.
    pub async fn wait_until_archived(&self, topic: &str) -> Result<(), String> {
        let has_begun = async || {
            let status = self.status_of(topic).await?;
            let has_bytes = ["pending_bytes", "archived_bytes"].iter().any(|field| status[field].as_u64() > Some(0));
            has_bytes.then_some(()).ok_or_else(|| format!("{topic} is not archived"))
        };
        wait_for("the archive", has_begun).await
    }

    /// Waits until the uploads of a topic with `size` bytes of payloads have caught up.
    pub async fn wait_for_uploads(&self, size: u64) -> Result<(), String> {
        let has_caught_up = async || {
            let pending = self.metric("arqon_archive_pending_bytes").await?;
            let archived = self.metric("arqon_archive_bytes").await?;
            let is_done = pending < PENDING_SIZE_MAX && archived + PENDING_SIZE_MAX >= size as f64;
            is_done.then_some(()).ok_or_else(|| format!("{archived} bytes are archived and {pending} are pending"))
        };
        wait_for("uploads", has_caught_up).await
    }

    /// Waits until every closed segment of `topic` that can leave the disks has, and returns the number of events that
    /// are only in the archive.
    pub async fn wait_for_trim(&self, topic: &str) -> Result<u64, String> {
        let remote_count = async || {
            let count = self.status_of(topic).await?["remote_events"].as_u64();
            count.filter(|count| *count > 0).ok_or_else(|| "all events are still on the disks".to_owned())
        };
        let settled_count = async || {
            let before = remote_count().await?;
            // Longer than the interval at which a leader applies retention.
            sleep(Duration::from_secs(3)).await;
            (remote_count().await? == before).then_some(before).ok_or_else(|| "it is still trimming".to_owned())
        };
        wait_for("local retention", settled_count).await
    }
}

/// Waits until the store has a manifest, which shows that the cluster uses it, and returns the newest one's size.
pub async fn manifest_size(minio: &Minio) -> Result<u64, String> {
    let newest = async || {
        let newest = minio.list().await?.into_iter().rfind(|object| object.name.contains("/backups/"));
        newest.map(|object| object.size).ok_or_else(|| "the store has none".to_owned())
    };
    wait_for("a backup", newest).await
}
