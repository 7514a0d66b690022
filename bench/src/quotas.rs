//! `arqon-bench quotas`: how well a publish rate quota protects one tenant from another.
//!
//! One tenant, the victim, publishes at a fixed rate, and its acknowledgement latency is measured in three cases:
//!
//! | case | the other tenant |
//! |---|---|
//! | `quiet` | is idle |
//! | `no-quota` | offers ten times `--quota` events per second, and has no quota |
//! | `quota` | offers the same, and has the quota |

use std::{collections::VecDeque, path::PathBuf, time::Duration};

use arqon_jepsen::{Cluster, parse_time};
use arqon_sdk::{Client, Delivery, From, NewEvent, Options, Producer, ProducerOptions};
use futures_util::FutureExt;
use tokio::{
    process::Command,
    time::{Instant, interval, sleep},
};

use crate::{
    load::Measured,
    local::{connect, temporary_directory},
    payload::Payloads,
    release,
    report::median,
    scale::{
        publish::steady,
        table::{Line, Lines, Table, Target},
    },
    shield::token_of,
};

const CASES: [&str; 3] = ["quiet", "no-quota", "quota"];
const SIZE: usize = 1_024;
const FLOOD_FACTOR: u64 = 10;
const PARTITION_COUNT: u32 = 3;
const FLOODER: &str = "flooder";
/// The flood runs for this long before the victim is measured, which uses up the quota's burst.
const LEAD_TIME: Duration = Duration::from_secs(2);
const TICK: Duration = Duration::from_millis(1);

/// Arguments of `quotas`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Example:\n  arqon-bench quotas --quota 5000 --rounds 9")]
pub struct QuotasArgs {
    /// The flooding tenant's quota, in events of 1 KiB per second
    #[arg(long, value_name = "N", default_value_t = 5_000, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    quota: u32,
    /// The victim's events per second
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: u32,
    /// Number of rounds; each has all cases, in rotating order, and medians are reported
    #[arg(long, value_name = "N", default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..=99))]
    rounds: u32,
    /// How long the victim is measured in each case of a round
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_time)]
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

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

struct Bench<'a> {
    args: &'a QuotasArgs,
    arqon: PathBuf,
    cluster: Cluster,
    victim: Client,
    flooder_token: String,
    payloads: Payloads,
}

/// Runs all rounds on three nodes.
///
/// # Errors
/// An event of either tenant was not acknowledged.
pub async fn run(args: QuotasArgs) -> Result<Table, String> {
    let arqon = release::find_arqon(args.arqon.clone()).await?;
    let temporary = temporary_directory(args.dir.as_deref())?;
    let cluster = Cluster::start(arqon.clone(), &temporary.path().join("arqon"), 3).await.map_err(text)?;
    cluster.create_topic("victim", PARTITION_COUNT).await.map_err(text)?;
    let victim = connect(&cluster).await?;
    let flooder_token = token_of(&cluster, FLOODER)?;
    let bench = Bench { args: &args, arqon, cluster, victim, flooder_token, payloads: Payloads::new(1, SIZE) };
    // Warm up.
    bench.victim().await?;
    let mut rounds = CASES.map(|_| Vec::new());
    for round in 0..args.rounds as usize {
        for index in (0..CASES.len()).map(|step| (round + step) % CASES.len()) {
            rounds[index].push(match CASES[index] {
                "quiet" => (bench.victim().await?, 0.0),
                case => bench.flooded(case == "quota").await?,
            });
        }
    }
    let mut lines = Lines::default();
    let of = |rounds: &[(Measured, f64)], figure: fn(&(Measured, f64)) -> f64| {
        median(&rounds.iter().map(figure).collect::<Vec<_>>())
    };
    let quiet_p99 = of(&rounds[0], |round| round.0.p99_us);
    for (case, rounds) in CASES.into_iter().zip(&rounds) {
        let p99 = of(rounds, |round| round.0.p99_us);
        lines.push(Line::new(case, "victim p50", of(rounds, |round| round.0.p50_us), "us"));
        lines.push(Line::new(case, "victim p99", p99, "us"));
        if case != "quiet" {
            let ratio = Line::new(case, "victim p99 relative to quiet", p99 / quiet_p99, "x");
            lines.push(if case == "quota" { ratio.target(Target::AtMost(2.0)) } else { ratio });
            let offered = format!("of {} offered", u64::from(args.quota) * FLOOD_FACTOR);
            lines.push(Line::new(case, "flood stored", of(rounds, |round| round.1), "1/s").remark(offered));
        }
    }
    Ok(Table::new(lines.into_lines()))
}

impl Bench<'_> {
    async fn arqon(&self, token: &str, line: &str) -> Result<(), String> {
        let mut command = Command::new(&self.arqon);
        command.args(line.split(' ')).env("ARQON_SERVER", self.cluster.server()).env("ARQON_TOKEN", token);
        let output = command.output().await.map_err(text)?;
        let printed = String::from_utf8_lossy(&output.stderr);
        if output.status.success() { Ok(()) } else { Err(format!("arqon {line}: {printed}")) }
    }

    async fn set_quota(&self, limit: &str) -> Result<(), String> {
        self.arqon(self.cluster.token(), &format!("quota set --tenant {FLOODER} --publish-events {limit}")).await
    }

    async fn victim(&self) -> Result<Measured, String> {
        steady(&self.victim, "victim", &self.payloads, self.args.rate, self.args.time).await
    }

    /// Measures the victim during a flood. Also returns the flood's stored events per second.
    async fn flooded(&self, has_quota: bool) -> Result<(Measured, f64), String> {
        self.arqon(&self.flooder_token, &format!("topic create flood --partitions {PARTITION_COUNT}")).await?;
        if has_quota {
            self.set_quota(&self.args.quota.to_string()).await?;
        }
        let client = Client::connect(Options::new([self.cluster.server()], &self.flooder_token)).await.map_err(text)?;
        let producer = client.producer("flood", ProducerOptions::default()).await.map_err(text)?;
        let stored = async || {
            let mut count = 0;
            for partition in 0..PARTITION_COUNT {
                count += client.list_offsets("flood", partition, From::Latest).await.map_err(text)?;
            }
            Ok::<_, String>(count)
        };
        let measure = async {
            sleep(LEAD_TIME).await;
            let before = stored().await?;
            let started = Instant::now();
            let measured = self.victim().await?;
            Ok((measured, (stored().await? - before) as f64 / started.elapsed().as_secs_f64()))
        };
        let measured = tokio::select! {
            biased;
            measured = measure => measured,
            error = self.flood(&producer) => Err(format!("the flood failed: {error}")),
        };
        // Drain the producer's buffer and free the disk, so that the next case is not affected.
        self.set_quota("none").await?;
        producer.flush().await.map_err(text)?;
        self.arqon(&self.flooder_token, "topic delete flood --yes").await?;
        sleep(LEAD_TIME).await;
        measured
    }

    /// Offers events on schedule, as far as the producer's buffer takes them, until one fails.
    async fn flood(&self, producer: &Producer) -> String {
        let rate = (u64::from(self.args.quota) * FLOOD_FACTOR) as f64;
        let started = Instant::now();
        let mut ticks = interval(TICK);
        let mut pending = VecDeque::<Delivery>::new();
        for index in 0.. {
            while index as f64 > started.elapsed().as_secs_f64() * rate {
                ticks.tick().await;
            }
            match producer.send(NewEvent::new(self.payloads.make(index))).await {
                Ok(delivery) => pending.push_back(delivery),
                Err(error) => return text(error),
            }
            while let Some(outcome) = pending.front_mut().and_then(FutureExt::now_or_never) {
                if let Err(error) = outcome {
                    return text(error);
                }
                pending.pop_front();
            }
            // The victim's sender runs in the same task.
            if index % 16 == 0 {
                tokio::task::yield_now().await;
            }
        }
        "it ran out of sequence numbers".to_owned()
    }
}
