//! Case `cold-read`: a consumer reads events that are only in the store.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use arqon_sdk::{Client, ConsumerOptions, From};
use tokio::time::{Instant, sleep};

use super::{
    Bench,
    minio::{Minio, of_largest_partition},
    testbed::{SHORT_LOCAL_RETENTION, Testbed, manifest_size},
};
use crate::{
    load::Verifier,
    payload::Payloads,
    report::median,
    scale::{
        process::rss_anon_mib,
        publish::steady,
        reader::{CatchUpReader, RATE},
        table::{Line, Target},
        text,
    },
};

const CASE: &str = "cold-read";
const COLD_TOPIC: &str = "bench.cold.events";
const LIVE_TOPIC: &str = "bench.live.events";
const NODE_COUNT: u32 = 3;
/// Payload size in bytes.
const SIZE: usize = 1_024;
const MEMORY_INTERVAL: Duration = Duration::from_millis(20);

struct Round {
    /// MB/s.
    raw_rate: f64,
    read_rate: f64,
    /// Bytes that the nodes downloaded per byte read. Much less than 1 means that the read was not cold.
    downloaded_share: f64,
    quiet_p99_ms: f64,
    busy_p99_ms: f64,
    /// MB/s of the reader while `busy_p99_ms` was measured.
    busy_read_rate: f64,
}

pub async fn measure(bench: &Bench) -> Result<Vec<Line>, String> {
    let minio = Minio::start(&bench.args.minio, bench.dir.path()).await?;
    let mut testbed = Testbed::start(bench, NODE_COUNT, &(minio.section() + SHORT_LOCAL_RETENTION)).await?;
    manifest_size(&minio).await?;
    testbed.topics.create(COLD_TOPIC, 1).await?;
    testbed.topics.create(LIVE_TOPIC, 1).await?;
    let payloads = Payloads::new(1, SIZE);
    let size = bench.args.size * 4;
    testbed.publish(COLD_TOPIC, &payloads, size, Duration::MAX).await?;
    testbed.wait_for_uploads(size).await?;
    let count = testbed.wait_for_trim(COLD_TOPIC).await?;
    // Frees the memory that publishing used.
    testbed.stop().await?;
    testbed.resume().await?;
    steady(&testbed.client, LIVE_TOPIC, &payloads, RATE, bench.args.time / 4).await?;

    let pids = testbed.cluster.pids();
    let largest_mib = || rss_anon_mib(&pids).map(|all| all.into_iter().fold(0.0, f64::max));
    let before_mib = largest_mib()?;
    let mut peak_mib = before_mib;
    let watch_memory = async {
        while let Ok(mib) = largest_mib() {
            peak_mib = peak_mib.max(mib);
            sleep(MEMORY_INTERVAL).await;
        }
    };
    let rounds = tokio::select! {
        rounds = run_rounds(bench, &testbed, &minio, &payloads, count) => rounds?,
        () = watch_memory => return Err("a node exited during the cold read".to_owned()),
    };
    let of = |figure: fn(&Round) -> f64| median(&rounds.iter().map(figure).collect::<Vec<_>>());
    let cold_mb = count * SIZE as u64 / 1_000_000;
    let share = of(|it| it.downloaded_share);
    Ok(vec![
        Line::new(CASE, "raw download", of(|it| it.raw_rate), "MB/s").remark("curl, 8 objects at a time"),
        Line::new(CASE, "consumer", of(|it| it.read_rate), "MB/s")
            .remark(format!("{cold_mb} MB of payloads; the nodes downloaded {share:.2} times that")),
        Line::new(CASE, "consumer / raw download", of(|it| it.read_rate / it.raw_rate), "x")
            .target(Target::AtLeast(0.5)),
        Line::new(CASE, "live publish p99, quiet", of(|it| it.quiet_p99_ms), "ms").remark(format!("{RATE} msg/s")),
        Line::new(CASE, "live publish p99, during the read", of(|it| it.busy_p99_ms), "ms")
            .remark(format!("a low-priority consumer read {:.0} MB/s", of(|it| it.busy_read_rate))),
        Line::new(CASE, "p99 during the read / quiet", of(|it| it.busy_p99_ms / it.quiet_p99_ms), "x")
            .target(Target::AtMost(2.0)),
        Line::new(CASE, "node memory before", before_mib, "MiB").remark("anonymous RSS of the largest node"),
        Line::new(CASE, "node memory, peak", peak_mib, "MiB"),
    ])
}

/// Measures with the first `count` events of the cold topic.
async fn run_rounds(
    bench: &Bench,
    testbed: &Testbed,
    minio: &Minio,
    payloads: &Payloads,
    count: u64,
) -> Result<Vec<Round>, String> {
    let size = count * SIZE as u64;
    let listed = minio.list().await?;
    let mut objects = Vec::new();
    let mut raw_size = 0;
    for object in of_largest_partition(&listed, ".log") {
        if raw_size < size {
            objects.push(object);
            raw_size += object.size;
        }
    }
    let downloaded = async || testbed.metric("arqon_archive_downloaded_bytes").await;
    let live = async || steady(&testbed.client, LIVE_TOPIC, payloads, RATE, bench.args.time).await;
    let mut rounds = Vec::new();
    for _ in 0..bench.args.rounds {
        let quiet_p99_ms = live().await?.p99_us / 1e3;
        let raw_rate = raw_size as f64 / 1e6 / minio.download(&objects).await?.as_secs_f64();
        let downloaded_before = downloaded().await?;
        let read_rate = size as f64 / 1e6 / read(&testbed.client, payloads, count).await?.as_secs_f64();
        let downloaded_share = (downloaded().await? - downloaded_before) / size as f64;

        let read_size = Arc::new(AtomicU64::new(0));
        let begin = Instant::now();
        let reader = CatchUpReader::start(&testbed.cluster, COLD_TOPIC, count, Arc::clone(&read_size))?;
        let busy_p99_ms = live().await?.p99_us / 1e3;
        let busy_read_rate = read_size.load(Ordering::Relaxed) as f64 / 1e6 / begin.elapsed().as_secs_f64();
        reader.stop()?;
        rounds.push(Round { raw_rate, read_rate, downloaded_share, quiet_p99_ms, busy_p99_ms, busy_read_rate });
    }
    Ok(rounds)
}

/// Reads and verifies the first `count` events, and returns the time taken.
async fn read(client: &Client, payloads: &Payloads, count: u64) -> Result<Duration, String> {
    let mut received = Verifier::new(count);
    let begin = Instant::now();
    let options = ConsumerOptions { from: From::Earliest, stop_at_end: true, ..ConsumerOptions::default() };
    let mut consumer = client.consumer(COLD_TOPIC, options).await.map_err(text)?;
    while received.count() < count {
        let event = consumer.next().await.map_err(text)?;
        received
            .take(payloads, &event.ok_or_else(|| format!("only {} of {count} events were read", received.count()))?)?;
    }
    Ok(begin.elapsed())
}
