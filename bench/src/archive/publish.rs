//! Cases `publish-N`: two clusters take turns, one with a default archive and one without.

use std::time::Duration;

use tokio::time::Instant;

use super::{
    Bench,
    minio::Minio,
    testbed::{Testbed, manifest_size},
};
use crate::{
    payload::Payloads,
    report::median,
    scale::table::{Line, Target},
};

/// Payload sizes in bytes.
pub const SIZES: [usize; 3] = [128, 1_024, 16_384];
const NODE_COUNT: u32 = 3;

struct Round {
    /// Acknowledged messages per second.
    rate: f64,
    /// From the last acknowledgement until the uploads had caught up.
    catch_up_seconds: f64,
    /// Messages per second, including that time.
    uploaded_rate: f64,
}

pub async fn measure(bench: &Bench, size: usize) -> Result<Vec<Line>, String> {
    let minio = Minio::start(&bench.args.minio, bench.dir.path()).await?;
    let plain = Testbed::start(bench, NODE_COUNT, "").await?;
    let archived = Testbed::start(bench, NODE_COUNT, &minio.section()).await?;
    manifest_size(&minio).await?;
    let payloads = Payloads::new(1, size);
    let mut pairs = Vec::new();
    // The first pair is a short warm-up.
    for index in 0..=bench.args.rounds {
        let size_max = if index == 0 { bench.args.size / 10 } else { bench.args.size * 2 };
        let round = async |testbed: &Testbed, is_archived: bool| {
            let topic = format!("bench.r{index}.events");
            testbed.topics.create(&topic, 1).await?;
            // Setting up the partition and its archive is not measured.
            testbed.publish(&topic, &payloads, size as u64, Duration::MAX).await?;
            if is_archived {
                testbed.wait_until_archived(&topic).await?;
            }
            let measured = testbed.publish(&topic, &payloads, size_max, bench.args.time).await?;
            let acknowledged_at = Instant::now();
            if is_archived {
                testbed.wait_for_uploads(measured.messages * size as u64).await?;
            }
            let count = measured.messages as f64;
            let catch_up_seconds = acknowledged_at.elapsed().as_secs_f64();
            testbed.topics.delete(&topic).await?;
            // Otherwise the next round would pay for the store's dirty pages.
            let dir = std::fs::File::open(&bench.dir).map_err(|error| error.to_string())?;
            rustix::fs::syncfs(dir).map_err(|error| error.to_string())?;
            let uploaded_rate = count / (measured.seconds + catch_up_seconds);
            Ok::<_, String>(Round { rate: count / measured.seconds, catch_up_seconds, uploaded_rate })
        };
        pairs.push((round(&plain, false).await?, round(&archived, true).await?));
    }
    let values = |figure: fn(&(Round, Round)) -> f64| pairs[1..].iter().map(figure).collect::<Vec<_>>();
    let ratios = values(|(without, with)| with.rate / without.rate);
    let all_ratios: Vec<_> = ratios.iter().map(|ratio| format!("{ratio:.2}")).collect();
    let case = format!("publish-{size}");
    let line = |name, figure, unit| Line::new(&case, name, median(&values(figure)), unit);
    Ok(vec![
        line("without archive", |(without, _)| without.rate, "msg/s"),
        line("with archive", |(_, with)| with.rate, "msg/s"),
        Line::new(&case, "with / without", median(&ratios), "x")
            .target(Target::AtLeast(0.8))
            .remark(format!("rounds: {}", all_ratios.join(" "))),
        line("last acknowledgement to uploaded", |(_, with)| with.catch_up_seconds, "s"),
        line("with, until uploaded / without", |(without, with)| with.uploaded_rate / without.rate, "x"),
    ])
}
