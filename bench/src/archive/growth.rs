//! Case `growth`: what one node keeps about its archive, and how long it takes to restart, at two archive sizes.

use std::time::Duration;

use arqon_sdk::{NewEvent, ProducerOptions};
use tokio::time::Instant;

use super::{
    Bench,
    minio::{Minio, of_largest_partition},
    testbed::{SHORT_LOCAL_RETENTION, Testbed, manifest_size},
};
use crate::{
    payload::Payloads,
    report::median,
    scale::{process::drop_page_cache, table::Line, text},
};

const CASE: &str = "growth";
const TOPIC: &str = "bench.growth.events";
/// Payload size in bytes.
const SIZE: usize = 16 << 10;
const FACTOR: u64 = 10;

pub async fn measure(bench: &Bench) -> Result<Vec<Line>, String> {
    let minio = Minio::start(&bench.args.minio, bench.dir.path()).await?;
    let mut testbed = Testbed::start(bench, 1, &(minio.section() + SHORT_LOCAL_RETENTION)).await?;
    testbed.topics.create(TOPIC, 1).await?;
    let payloads = Payloads::new(1, SIZE);
    let mut size = 0;
    let mut lines = Vec::new();
    // In steps, so that the node's disk never holds much of it.
    for step in 1..=FACTOR {
        size += testbed.publish(TOPIC, &payloads, bench.args.size, Duration::MAX).await?.messages * SIZE as u64;
        testbed.wait_for_uploads(size).await?;
        if step != 1 && step != FACTOR {
            continue;
        }
        // Several backups are taken meanwhile.
        testbed.wait_for_trim(TOPIC).await?;
        let line = |figure, value, unit| {
            Line::new(CASE, format!("{} MB, {figure}", (size + 500_000) / 1_000_000), value, unit)
        };
        let objects = minio.list().await?;
        let checkpoint = of_largest_partition(&objects, ".state").pop().ok_or("the store has no checkpoint")?;
        lines.push(line("checkpoint", checkpoint.size as f64, "bytes"));
        lines.push(line("manifest", manifest_size(&minio).await? as f64, "bytes"));
        let mut seconds = Vec::new();
        for _ in 0..bench.args.rounds {
            seconds.push(restart(&mut testbed).await?.as_secs_f64());
        }
        lines.push(line("start to serving", median(&seconds), "s").remark("after SIGTERM; cold page cache"));
    }
    Ok(lines)
}

/// Returns the time from the node's start until it has acknowledged a write.
async fn restart(testbed: &mut Testbed) -> Result<Duration, String> {
    testbed.stop().await?;
    drop_page_cache(testbed.data.path())?;
    let begin = Instant::now();
    testbed.resume().await?;
    let producer = testbed.client.producer(TOPIC, ProducerOptions::default()).await.map_err(text)?;
    producer.publish(NewEvent::new("after the restart")).await.map_err(text)?;
    Ok(begin.elapsed())
}
