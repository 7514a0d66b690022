//! Case `reader`: the effect of a catch-up consumer on publish latency.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

use arqon_jepsen::Cluster;
use arqon_sdk::{Client, ConsumerOptions, From, Options};
use tokio::{sync::oneshot, time::Instant};

use super::{
    Bench, client,
    process::drop_page_cache,
    publish::{Load, Partitioning, steady, windowed},
    table::{Line, Target},
    text,
};
use crate::{cpu, load::Measured, payload::Payloads, report::median};

const CASE: &str = "reader";
const TOPIC: &str = "scale.reader";
const NODE_COUNT: u32 = 3;
const PARTITION_COUNT: u32 = 10;
/// Payload size in bytes.
const SIZE: usize = 1024;
/// Messages per second of the measured publisher.
pub const RATE: u32 = 5_000;
/// Payload bytes written in advance: many times what the nodes cache.
const OLD_SIZE: u64 = 3 << 30;
const ROUND_COUNT: usize = 5;
/// The reader's `nice` value.
const READER_NICENESS: i32 = 19;

pub(super) async fn measure(bench: &Bench<'_>) -> Result<Vec<Line>, String> {
    bench.note(&format!("{CASE}: {NODE_COUNT} nodes, {PARTITION_COUNT} partitions, {RATE} msg/s"));
    let (cluster, data) = bench.cluster(NODE_COUNT).await?;
    cluster.create_topic(TOPIC, PARTITION_COUNT).await.map_err(text)?;
    let publisher = client(&cluster).await?;
    let old_size = if bench.args.quick { OLD_SIZE / 6 } else { OLD_SIZE };
    let load = Load {
        spread: Partitioning::Unkeyed,
        window: 4_096,
        linger: Duration::from_millis(1),
        time: Duration::from_secs(300),
        count_max: old_size / SIZE as u64,
    };
    let payloads = Payloads::new(bench.args.seed, SIZE);
    windowed(&publisher, TOPIC, &payloads, load).await?.require_all_acked()?;

    let mut alone = Vec::new();
    let mut with_reader = Vec::new();
    let mut read_rates = Vec::new();
    let mut read_cpu = Vec::new();
    for _ in 0..if bench.args.quick { 1 } else { ROUND_COUNT } {
        let time = bench.args.time(5);
        alone.push(steady(&publisher, TOPIC, &payloads, RATE, time).await?);
        let dir = data.path().to_owned();
        tokio::task::spawn_blocking(move || drop_page_cache(&dir)).await.map_err(text)??;
        let pids = cluster.pids();
        let used = cpu::seconds(&pids)?;
        let size = Arc::new(AtomicU64::new(0));
        let reading = CatchUpReader::start(&cluster, TOPIC, u64::MAX, Arc::clone(&size))?;
        let begin = Instant::now();
        let measured = steady(&publisher, TOPIC, &payloads, RATE, time).await?;
        read_rates.push(size.load(Ordering::Relaxed) as f64 / 1e6 / begin.elapsed().as_secs_f64());
        reading.stop()?;
        read_cpu.push((cpu::seconds(&pids)? - used) / begin.elapsed().as_secs_f64());
        with_reader.push(measured);
    }
    let of = |rounds: &[Measured], figure: fn(&Measured) -> f64| median(&rounds.iter().map(figure).collect::<Vec<_>>());
    let p99_alone = of(&alone, |one| one.p99_us);
    let p99_with_reader = of(&with_reader, |one| one.p99_us);
    Ok(vec![
        Line::new(CASE, "publish alone, p50", of(&alone, |one| one.p50_us) / 1e3, "ms"),
        Line::new(CASE, "publish alone, p99", p99_alone / 1e3, "ms"),
        Line::new(CASE, "publish with reader, p50", of(&with_reader, |one| one.p50_us) / 1e3, "ms"),
        Line::new(CASE, "publish with reader, p99", p99_with_reader / 1e3, "ms"),
        Line::new(CASE, "catch-up read rate", median(&read_rates), "MB/s")
            .remark("repeated reads from the start, cold page cache"),
        Line::new(CASE, "node CPU with reader", median(&read_cpu), "cores"),
        Line::new(CASE, "p99 with reader / alone", p99_with_reader / p99_alone.max(1.0), "x")
            .target(Target::AtMost(2.0)),
    ])
}

/// A reader on a low-priority thread. It stands in for another machine: only the nodes' work is under test.
pub struct CatchUpReader {
    stop: oneshot::Sender<()>,
    thread: JoinHandle<Result<(), String>>,
}

impl CatchUpReader {
    /// Reads the first `count_max` events of `topic` again and again, and adds their payload bytes to `size`.
    pub fn start(cluster: &Cluster, topic: &'static str, count_max: u64, size: Arc<AtomicU64>) -> Result<Self, String> {
        let options = Options::new(cluster.server().split(','), cluster.token());
        let (stop, stopped) = oneshot::channel();
        let read = move || {
            rustix::process::setpriority_process(None, READER_NICENESS).map_err(text)?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(text)?;
            runtime.block_on(async move {
                tokio::select! {
                    ended = read_old(options, topic, count_max, size) => ended,
                    _ = stopped => Ok(()),
                }
            })
        };
        let thread = thread::Builder::new().name("reader".to_owned()).spawn(read).map_err(text)?;
        Ok(Self { stop, thread })
    }

    pub fn stop(self) -> Result<(), String> {
        // The reader may have failed already.
        let _ended = self.stop.send(());
        self.thread.join().map_err(|_| "the reader panicked".to_owned())?
    }
}

/// Reads the topic from the start at full speed, in an endless loop.
async fn read_old(options: Options, topic: &str, count_max: u64, size: Arc<AtomicU64>) -> Result<(), String> {
    let client = Client::connect(options).await.map_err(text)?;
    loop {
        let options = ConsumerOptions { from: From::Earliest, stop_at_end: true, ..ConsumerOptions::default() };
        let mut consumer = client.consumer(topic, options).await.map_err(text)?;
        for _ in 0..count_max {
            let Some(event) = consumer.next().await.map_err(text)? else { break };
            size.fetch_add(event.payload.len() as u64, Ordering::Relaxed);
        }
    }
}
