//! `arqon-bench compaction`: one compacted partition on three nodes.
//!
//! | case | measures |
//! |---|---|
//! | `space` | a replica's size after ten updates of every key and a pass |
//! | `pass` | the memory of a pass over ten times as many keys, and its effect on publish latency |

use std::{
    collections::VecDeque,
    path::{Path, PathBuf},
    pin::pin,
    time::Duration,
};

use arqon_jepsen::{Binary, Cluster, find_arqon, parse_time};
use arqon_proto::wire;
use arqon_sdk::{NewEvent, Producer, ProducerOptions};
use futures_util::{StreamExt, stream::FuturesUnordered};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};
use tokio::time::{Instant, interval, sleep};

use crate::{
    load::{Latencies, Measured, STALL_THRESHOLD, acknowledged},
    local::{connect, temporary_directory},
    scale::{
        Table,
        process::{allocated_size, rss_anon_mib},
        table::{Line, Lines, Target},
        text,
    },
};

const TOPIC: &str = "bench.compacted";
const KEY_SIZE: usize = 16;
const VALUE_SIZE: usize = 100;
/// Each case writes this many records for each of `--keys`.
const FACTOR: u32 = 10;
/// Records in flight while a topic is filled.
const WINDOW: usize = 16_384;
/// Between two records of the measured publisher.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(1);
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

/// Arguments of `compaction`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Example:\n  arqon-bench compaction --keys 100000\n\n\
    Needs about 12 GB of free disk space for each million --keys.\n\
    docs/bench/method.md explains the results.")]
pub struct CompactionArgs {
    /// Run only these cases
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', default_value = "space,pass")]
    cases: Vec<Case>,
    /// Keys in the space case; the pass case has ten times as many
    #[arg(long, value_name = "N", default_value_t = 1_000_000, value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    keys: u32,
    /// Time from the pass until sizes are measured; the log is trimmed a minute after the last write
    #[arg(long, value_name = "TIME", default_value = "80s", value_parser = parse_time)]
    settle: Duration,
    /// How long to measure publish latency without a pass
    #[arg(long, value_name = "TIME", default_value = "20s", value_parser = parse_time)]
    time: Duration,
    /// Data directory on the disk to measure; created if missing [default: a temporary one]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Path to the arqon binary [default: next to arqon-bench, or else built with cargo]
    #[arg(long, value_name = "FILE")]
    arqon: Option<PathBuf>,
    /// Print the results as JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Case {
    Space,
    Pass,
}

/// Runs the selected cases, each on a new cluster.
///
/// # Errors
/// A case failed.
pub async fn run(args: CompactionArgs) -> Result<Table, String> {
    let arqon = find_arqon(args.arqon.clone()).await.map_err(text)?;
    let is_release = Binary::identify(&arqon).await.map_err(text)?.is_release && !cfg!(debug_assertions);
    let mut lines = Lines::default();
    for case in &args.cases {
        let dir = temporary_directory(args.dir.as_deref())?;
        let cluster = Cluster::start(arqon.clone(), dir.path(), 3).await.map_err(text)?;
        let measured = match case {
            Case::Space => space(&args, &cluster).await?,
            Case::Pass => pass(&args, &cluster).await?,
        };
        for line in measured {
            lines.push(if is_release { line } else { line.remark("development build") });
        }
    }
    Ok(Table::new(lines.into_lines()))
}

async fn space(args: &CompactionArgs, cluster: &Cluster) -> Result<Vec<Line>, String> {
    let mut writer = Writer::create(cluster, args.keys, 0).await?;
    for _ in 0..FACTOR {
        writer.write_every_key().await?;
    }
    let seconds = compact(cluster, args.keys, args.keys * FACTOR).await?;
    sleep(args.settle).await;
    let status = cluster.topic_status(TOPIC, 0).await.map_err(text)?;
    let leader = status.leaders.first().ok_or("the partition has no leader")?;
    let mut replica_size = 0;
    let mut node_size = 0;
    for node in cluster.nodes() {
        let data = cluster.data(node).map_err(text)?;
        replica_size = allocated_size(&log_directory(&data, leader.raft_group)?)?.max(replica_size);
        node_size = allocated_size(&data)?.max(node_size);
    }
    let live_size = f64::from(args.keys) * (KEY_SIZE + VALUE_SIZE) as f64;
    let line = |figure: &str, value, unit| Line::new("space", figure, value, unit);
    Ok(vec![
        line("live keys and values", live_size / 1e6, "MB"),
        line("pass", seconds, "s"),
        line("log entries / live", leader.size as f64 / live_size, "x").target(Target::AtMost(3.0)),
        line("replica's directory / live", replica_size as f64 / live_size, "x").target(Target::AtMost(3.0)),
        line("node's directory", node_size as f64 / 1e6, "MB").remark("with system topics and spare segment files"),
    ])
}

/// Finds `logs/GROUP-REPLICA` in a data directory.
fn log_directory(data: &Path, group: u64) -> Result<PathBuf, String> {
    let group_of = |path: &Path| path.file_name()?.to_str()?.split_once('-')?.0.parse::<u64>().ok();
    let mut paths = std::fs::read_dir(data.join("logs")).map_err(text)?.flatten().map(|entry| entry.path());
    paths.find(|path| group_of(path) == Some(group)).ok_or_else(|| format!("{} has no log {group}", data.display()))
}

async fn pass(args: &CompactionArgs, cluster: &Cluster) -> Result<Vec<Line>, String> {
    let key_count = args.keys * FACTOR;
    // The lag prevents automatic passes, which would raise the quiet latency and the memory before the measured pass.
    let mut writer = Writer::create(cluster, key_count, 12 * 3_600_000).await?;
    writer.write_every_key().await?;
    writer.write_during(sleep(args.time / 4)).await?;
    let (quiet, ()) = writer.write_during(sleep(args.time)).await?;
    let measured_pass = with_memory_rise(cluster, async {
        let compaction = Some(wire::Compaction::default());
        let change = wire::AlterTopicRequest { topic: TOPIC.to_owned(), compaction, ..Default::default() };
        cluster.alter_topic(change).await.map_err(text)?;
        compact(cluster, key_count, key_count).await
    });
    let (busy, outcome) = writer.write_during(measured_pass).await?;
    let (seconds, rise_mib) = outcome?;
    let line = |figure: &str, value, unit| Line::new("pass", figure, value, unit);
    Ok(vec![
        line(&format!("pass over {key_count} keys"), seconds, "s"),
        line("rise of the leader's memory", rise_mib, "MiB").target(Target::AtMost(256.0)),
        line("publish when quiet, p50", quiet.p50_us / 1e3, "ms"),
        line("publish when quiet, p99", quiet.p99_us / 1e3, "ms"),
        line("publish during the pass, p50", busy.p50_us / 1e3, "ms"),
        line("publish during the pass, p99", busy.p99_us / 1e3, "ms"),
        line("p99 during the pass / quiet", busy.p99_us / quiet.p99_us, "x").target(Target::AtMost(2.0)),
    ])
}

/// Compacts the first `record_count` records, checks that one of each key survives, and returns the time in seconds.
async fn compact(cluster: &Cluster, key_count: u32, record_count: u32) -> Result<f64, String> {
    let begin = Instant::now();
    let mut ticket = 0;
    loop {
        let request = wire::CompactTopicRequest { topic: TOPIC.to_owned(), partition: 0, ticket };
        let response = cluster.compact_topic(request).await.map_err(text)?;
        let status = response.status.unwrap_or_default();
        if status.end >= u64::from(record_count) {
            let is_complete = status.record_count == u64::from(key_count);
            let error = || format!("the pass kept {} records of {key_count} keys", status.record_count);
            return is_complete.then(|| begin.elapsed().as_secs_f64()).ok_or_else(error);
        }
        // A pass ends early if the leader has not applied the new lag yet.
        ticket = if response.done { 0 } else { response.ticket };
        sleep(SAMPLE_INTERVAL).await;
    }
}

/// Runs `work`, and also returns how far the leader's anonymous memory rose meanwhile, in MiB.
async fn with_memory_rise<T>(
    cluster: &Cluster,
    work: impl Future<Output = Result<T, String>>,
) -> Result<(T, f64), String> {
    let leaders = cluster.leaders(TOPIC, 0).await.map_err(text)?;
    let leader = cluster.nodes().into_iter().zip(cluster.pids()).find(|(node, _)| leaders.contains(&(0, *node)));
    let (_, pid) = leader.ok_or("the partition has no leader")?;
    let before_mib = rss_anon_mib(&[pid])?[0];
    let mut work = pin!(work);
    let mut samples = interval(SAMPLE_INTERVAL);
    let mut peak_mib = before_mib;
    let output = loop {
        tokio::select! {
            output = &mut work => break output?,
            _ = samples.tick() => peak_mib = peak_mib.max(rss_anon_mib(&[pid])?[0]),
        }
    };
    if cluster.leaders(TOPIC, 0).await.map_err(text)? != leaders {
        return Err("the leader changed during the pass".to_owned());
    }
    Ok((output, peak_mib - before_mib))
}

struct Writer {
    producer: Producer,
    key_count: u32,
    random: StdRng,
}

impl Writer {
    /// Creates the topic and its producer.
    async fn create(cluster: &Cluster, key_count: u32, lag_ms: u64) -> Result<Self, String> {
        let compaction = Some(wire::Compaction { lag_ms, ..Default::default() });
        let config = wire::TopicConfig { name: TOPIC.to_owned(), partitions: 1, compaction, ..Default::default() };
        cluster.create_topic_as(config).await.map_err(text)?;
        let producer = connect(cluster).await?.producer(TOPIC, ProducerOptions::default()).await.map_err(text)?;
        Ok(Self { producer, key_count, random: StdRng::seed_from_u64(1) })
    }

    fn event(&mut self, key: u32) -> NewEvent {
        let mut value = vec![0_u8; VALUE_SIZE];
        self.random.fill(&mut value[..]);
        // An odd factor keeps the keys distinct.
        NewEvent::new(value).key(format!("{:0KEY_SIZE$x}", u64::from(key).wrapping_mul(0x9e37_79b9_7f4a_7c15)))
    }

    /// Writes at full speed, in random order.
    async fn write_every_key(&mut self) -> Result<(), String> {
        let mut keys: Vec<u32> = (0..self.key_count).collect();
        keys.shuffle(&mut self.random);
        let mut in_flight = VecDeque::new();
        for key in keys {
            let event = self.event(key);
            in_flight.push_back(self.producer.send(event).await.map_err(text)?);
            if in_flight.len() > WINDOW
                && let Some(delivery) = in_flight.pop_front()
            {
                acknowledged(delivery).await?;
            }
        }
        for delivery in in_flight {
            acknowledged(delivery).await?;
        }
        Ok(())
    }

    /// Updates random keys at a fixed rate until `work` ends, and measures acknowledgement latency.
    async fn write_during<T>(&mut self, work: impl Future<Output = T>) -> Result<(Measured, T), String> {
        let mut work = pin!(work);
        let mut ticks = interval(PUBLISH_INTERVAL);
        let begin = Instant::now();
        let mut in_flight = FuturesUnordered::new();
        let mut latencies = Latencies::new();
        let mut count = 0;
        let output = loop {
            tokio::select! {
                output = &mut work => break output,
                due = ticks.tick() => {
                    let from = if due.elapsed() > STALL_THRESHOLD { due } else { Instant::now() };
                    let key = self.random.random_range(0..self.key_count);
                    let event = self.event(key);
                    let delivery = self.producer.send(event).await.map_err(text)?;
                    in_flight.push(async move { acknowledged(delivery).await.map(|()| from.elapsed()) });
                    count += 1;
                }
                Some(latency) = in_flight.next() => latencies.record(latency?),
            }
        };
        while let Some(latency) = in_flight.next().await {
            latencies.record(latency?);
        }
        Ok((latencies.measured(count, begin.elapsed().as_secs_f64()), output))
    }
}
