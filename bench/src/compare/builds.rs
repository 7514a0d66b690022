//! `arqon-bench builds` compares two ArqonBus binaries, and `arqon-bench backends` two I/O backends, case by case.

use std::path::PathBuf;
use std::time::Duration;

use arqon_jepsen::parse_time;
use serde::Serialize;

use super::{
    Build, LoadArgs, Plan, Report,
    cases::{self, Case},
    measure::SideRound,
    report::{Comparison, Figures, figures_header, figures_line},
    testbed::{Outcome, Testbed},
};
use crate::{local::temporary_directory, release};

/// A regression up to this fraction counts as noise. Used only for `met` in the JSON output.
const TOLERANCE: f64 = 0.05;

/// Arguments of `builds`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Example:\n  git worktree add ../before REV\n  \
    cargo build --release -p arqon-cli --manifest-path ../before/Cargo.toml --target-dir ../before/target\n  \
    arqon-bench builds --before ../before/target/release/arqon\n\n\
    Both clusters stay up and alternate in every round. Both use the client settings that suit the baseline best.")]
pub struct BuildsArgs {
    /// The baseline arqon binary
    #[arg(long, value_name = "FILE")]
    before: PathBuf,
    /// The arqon binary to compare [default: next to arqon-bench, or else built with cargo]
    #[arg(long, value_name = "FILE")]
    after: Option<PathBuf>,
    #[command(flatten)]
    run: PairArgs,
}

/// Arguments of `backends`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Example:\n  arqon-bench backends --cases publish-r3-1024,keyed-p100\n\n\
    The ratios are plain / default. The default is io_uring where the kernel allows it (see `arqon doctor`).\n\
    In the JSON output, the default is `before` and the plain backend `after`.")]
pub struct BackendsArgs {
    /// Path to the arqon binary [default: next to arqon-bench, or else built with cargo]
    #[arg(long, value_name = "FILE")]
    arqon: Option<PathBuf>,
    #[command(flatten)]
    run: PairArgs,
}

/// Options shared by `builds` and `backends`.
#[derive(Clone, Debug, clap::Args)]
struct PairArgs {
    /// Run only the cases whose name contains one of these strings
    #[arg(long, value_name = "PART,...", value_delimiter = ',')]
    cases: Vec<String>,
    /// Total time per case and system, split across the rounds
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_time)]
    time: Duration,
    /// Rounds per case; medians are reported
    #[arg(long, value_name = "N", default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..=99))]
    rounds: u32,
    #[command(flatten)]
    load: LoadArgs,
    /// Print the results as JSON
    #[arg(long)]
    json: bool,
}

/// Results of one case for both binaries.
#[derive(Clone, Debug, Serialize)]
struct Pair {
    name: &'static str,
    before: Figures,
    after: Figures,
    targets: Vec<Comparison>,
}

impl Pair {
    fn new(case: &Case, before: Outcome, after: Outcome) -> Self {
        let ratio = |figure: fn(&SideRound) -> f64| ratio(&before.rounds, &after.rounds, figure);
        let at_least = |what, ratio: f64| Comparison {
            what,
            ratio,
            target: format!("at least {}x", 1.0 - TOLERANCE),
            met: ratio >= 1.0 - TOLERANCE,
        };
        let at_most = |what, ratio: f64| Comparison {
            what,
            ratio,
            target: format!("at most {}x", 1.0 + TOLERANCE),
            met: ratio <= 1.0 + TOLERANCE,
        };
        let mut targets = match case.is_latency_case() {
            true => vec![
                at_most("p50", ratio(|round| round.measured.p50_us)),
                at_most("p99", ratio(|round| round.measured.p99_us)),
            ],
            false => {
                vec![at_least("throughput", ratio(|round| round.measured.messages as f64 / round.measured.seconds))]
            }
        };
        let cpu = ratio(|round| round.server_seconds / round.measured.messages.max(1) as f64);
        targets.push(at_most("server CPU", cpu));
        Self { name: case.name, before: before.figures, after: after.figures, targets }
    }
}

/// Returns the median of the per-round ratios, after / before. The speed of a shared machine can change severalfold
/// during a run, so paired rounds compare better than two medians.
fn ratio(before: &[SideRound], after: &[SideRound], figure: fn(&SideRound) -> f64) -> f64 {
    let mut ratios: Vec<f64> = before.iter().zip(after).map(|(before, after)| figure(after) / figure(before)).collect();
    ratios.sort_by(f64::total_cmp);
    let upper = ratios.len() / 2;
    match ratios.len() % 2 {
        0 => f64::midpoint(ratios[upper - 1], ratios[upper]),
        _ => ratios[upper],
    }
}

/// Compares two binaries and returns the report.
///
/// # Errors
/// A case failed. A run that fails verification reports no figures.
pub async fn builds(args: BuildsArgs) -> Result<String, String> {
    let chosen = cases::chosen(&args.run.cases, None)?;
    if !args.before.is_file() {
        return Err(format!("--before {}: no such file", args.before.display()));
    }
    release::check(&args.before).await?;
    let after = release::find_arqon(args.after).await?;
    run(&args.run, &chosen, [Build::new("before", args.before), Build::new("after", after)]).await
}

/// Compares the default backend with the plain one and returns the report.
///
/// # Errors
/// As [`builds`].
pub async fn backends(args: BackendsArgs) -> Result<String, String> {
    let chosen = cases::chosen(&args.run.cases, None)?;
    let arqon = release::find_arqon(args.arqon).await?;
    let plain = Build { name: "plain", arqon: arqon.clone(), plain_io: true };
    run(&args.run, &chosen, [Build::new("default", arqon), plain]).await
}

async fn run(args: &PairArgs, chosen: &[Case], programs: [Build; 2]) -> Result<String, String> {
    let temporary = temporary_directory(args.load.dir.as_deref())?;
    let load = args.load.of(Plan::new(args.time, args.rounds));
    let mut report = Report::new(&load);
    let mut pairs = Vec::new();
    for nodes in [3, 1] {
        let cases_for_size: Vec<&Case> = chosen.iter().filter(|case| case.nodes == nodes).collect();
        if cases_for_size.is_empty() {
            continue;
        }
        let dir = temporary.path().join(format!("nodes-{nodes}"));
        let testbed = Testbed::start(load, &programs, None, &dir, &cases_for_size).await?;
        for case in cases_for_size {
            let sides = testbed.sides(case);
            let failed = |error| format!("{}: {error}", case.name);
            let outcomes = testbed.case(case, &sides, true, &mut report).await.map_err(failed)?;
            let mut outcomes = outcomes.into_iter();
            let (Some(before), Some(after)) = (outcomes.next(), outcomes.next()) else {
                unreachable!("there is one outcome per binary");
            };
            pairs.push(Pair::new(case, before, after));
        }
        drop(testbed);
        // Free the disk space for the next cluster. Leftovers are removed with the temporary directory.
        let _ = std::fs::remove_dir_all(&dir);
    }
    Ok(if args.json { json(&pairs, &report) } else { table(&pairs, &programs, &report) })
}

fn json(pairs: &[Pair], report: &Report) -> String {
    #[derive(Serialize)]
    struct Document<'a> {
        cases: &'a [Pair],
        rounds: u32,
        round_s: f64,
        linger_ms: f64,
        idle_cpu: f64,
        kernel: &'a str,
        cpus: usize,
        date: &'a str,
    }
    let Report { rounds, round_s, linger_ms, idle_cpu, cpus, .. } = *report;
    let (kernel, date) = (report.kernel.as_str(), report.date.as_str());
    let document = Document { cases: pairs, rounds, round_s, linger_ms, idle_cpu, kernel, cpus, date };
    serde_json::to_string(&document).expect("a report always serializes")
}

fn table(pairs: &[Pair], [before, after]: &[Build; 2], report: &Report) -> String {
    let mut lines = vec![figures_header()];
    for pair in pairs {
        lines.push(figures_line(pair.name, before.name, &pair.before));
        lines.push(figures_line(pair.name, after.name, &pair.after));
        lines.extend(pair.targets.iter().map(ToString::to_string));
    }
    lines.push(report.footer());
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::{
        super::{cases::CASES, report::tests::side_round},
        *,
    };

    #[test]
    fn a_regression_beyond_the_tolerance_is_flagged() {
        let outcome = |case: &Case, rounds: &[(u64, f64)]| {
            let rounds: Vec<_> = rounds.iter().map(|(messages, p50)| side_round(*messages, *p50)).collect();
            Outcome { figures: Figures::new(case, "d", "c".into(), &rounds), rounds }
        };
        let throughput = CASES.iter().find(|case| !case.is_latency_case()).unwrap();
        let latency = CASES.iter().find(|case| case.is_latency_case()).unwrap();
        let is_met = |pair: &Pair| pair.targets[0].met;
        for (messages, met) in [(960, true), (940, false)] {
            let pair =
                Pair::new(throughput, outcome(throughput, &[(1_000, 10.0)]), outcome(throughput, &[(messages, 10.0)]));
            assert_eq!(is_met(&pair), met, "{messages}");
        }
        for (p50, met) in [(104.0, true), (106.0, false)] {
            let pair = Pair::new(latency, outcome(latency, &[(10, 100.0)]), outcome(latency, &[(10, p50)]));
            assert_eq!(is_met(&pair), met, "{p50}");
        }
        // The machine slows down threefold, but within each round both binaries are about equally fast.
        let before = outcome(throughput, &[(900, 1.0), (300, 1.0), (310, 1.0)]);
        let pair = Pair::new(throughput, before, outcome(throughput, &[(890, 1.0), (300, 1.0), (250, 1.0)]));
        assert!((pair.targets[0].ratio - 890.0 / 900.0).abs() < 1e-9, "{}", pair.targets[0].ratio);
    }
}
