//! Measures the time and memory of a comparison:
//!
//! ```text
//! cargo run --release -p arqon-compare --example speed -- [jobs] [payload bytes] [fraction changed] [noisy]
//! ```
//!
//! With `noisy`, there are no rules, every job has a baseline, and its time and prices vary in each run.

use std::{error::Error, fmt::Write, time::Instant};

use arqon_compare::{Comparison, Job, Outcome, Rules};

const RULES: &str = "
[[rule]]
schema = '*'
ignore = ['made_at']
tolerance = [{ path = 'items[*].price', absolute = 0.001 }]
";

/// Builds an order of about `size` bytes. A nonzero `change` alters one price in ten.
fn order(number: u64, size: usize, change: u64) -> Outcome {
    let mut payload =
        format!(r#"{{"id":{number},"made_at":{},"customer":{{"name":"n{number}"}},"items":["#, number + change);
    for item in 0.. {
        let price = (number * 7 + item * 13) % 1000 + if item % 10 == 0 { change } else { 0 };
        write!(payload, r#"{{"sku":"article-{item:05}","count":{},"price":{price}.25,"tags":["a","b"]}}"#, item % 5)
            .expect("writing to a String cannot fail");
        if payload.len() + 2 >= size {
            break;
        }
        payload.push(',');
    }
    Outcome { schema: "order.v1".into(), payload: (payload + "]}").into(), ..Default::default() }
}

/// Peak memory usage, as reported by Linux.
fn memory_max() -> String {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    line.map_or_else(|| "unknown".to_owned(), |size| size.trim().to_owned())
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let jobs: u64 = arguments.next().map_or(Ok(100_000), |text| text.parse())?;
    let size: usize = arguments.next().map_or(Ok(2048), |text| text.parse())?;
    let share: f64 = arguments.next().map_or(Ok(0.1), |text| text.parse())?;
    let is_noisy = arguments.next().is_some();
    let job = |number: u64| Job { partition: (number % 8) as u32, offset: number / 8 };
    // The runs are 0 for the old version, 1 for the new one and 2 for the baseline.
    let result = |number: u64, run: u64| {
        let noise = xxhash_rust::xxh3::xxh3_64_with_seed(&number.to_le_bytes(), run) % 100;
        let change = u64::from(run == 1 && (number % 1000) as f64 / 1000.0 < share);
        order(number, size, change + if is_noisy { noise } else { 0 })
    };

    let start = Instant::now();
    let mut comparison = Comparison::new(Rules::parse(if is_noisy { "" } else { RULES }, "rules")?)?;
    for number in 0..jobs {
        comparison.put_new(job(number), &result(number, 1))?;
        if is_noisy || number % 10 == 0 {
            comparison.put_baseline(job(number), &result(number, 2))?;
        }
    }
    let put = start.elapsed();
    // Add the old results in a different order than the new ones.
    for number in (0..jobs).rev() {
        comparison.put_old(job(number), &result(number, 0))?;
    }
    let summary = comparison.finish()?;
    println!(
        "{jobs} jobs of {size} bytes, {} changed: {:.1} s, of which {:.1} s to store the new results; peak memory {}",
        summary.counts.changed,
        start.elapsed().as_secs_f64(),
        put.as_secs_f64(),
        memory_max()
    );
    Ok(())
}
