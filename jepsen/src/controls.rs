//! `arqon-jepsen controls`: verifies that the tests catch deliberately planted bugs.
//!
//! A checker that never finds anything may be broken. So `testing/planted/` builds the node with known bugs, and an
//! environment variable enables one of them. The tests that should catch the bug run with successive seeds until one
//! does or time runs out. A bug counts as caught only if the same binary and seed pass with the bug disabled.

mod binary;

use std::{
    fmt::Write,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use arqon_proto::planted::BUG_VARIABLE;
use serde::Serialize;
use tokio::time::timeout;

use crate::{
    child::{self, RunSpec, Simulated},
    edge::policies_anomaly,
    ledger::{self, Entry},
    run::ledger_commit,
};

/// How long one run injects faults.
const RUN_TIME: Duration = Duration::from_secs(40);
/// Give up after this many consecutive runs without a verdict.
const FAILED_COUNT_MAX: u32 = 2;

/// A test that may catch a bug.
#[derive(Clone, Copy, Debug)]
enum Attempt {
    /// Black-box runs with these faults, workloads and extra arguments.
    Runs { faults: &'static str, workloads: &'static [&'static str], more: &'static [&'static str] },
    /// The simulation with these extra arguments. By default each seed chooses its own faults.
    Simulation(&'static [&'static str]),
    /// The `policies` part of `edge`.
    BadPolicies,
}

impl Attempt {
    fn name(&self) -> String {
        match self {
            Self::Runs { faults, workloads, .. } => format!("{} workload with {faults}", workloads.join("+")),
            Self::Simulation(_) => "simulation".to_owned(),
            Self::BadPolicies => "edge with bad policies".to_owned(),
        }
    }
}

/// A planted bug.
#[derive(Clone, Copy, Debug)]
struct Control {
    /// The bug's name in the planted build.
    bug: &'static str,
    /// What the bug does.
    about: &'static str,
    /// The tests that should catch it, in the order they are tried.
    attempts: &'static [Attempt],
}

const fn runs(faults: &'static str, workloads: &'static [&'static str]) -> Attempt {
    Attempt::Runs { faults, workloads, more: &[] }
}

const fn bug(bug: &'static str, about: &'static str, attempts: &'static [Attempt]) -> Control {
    Control { bug, about, attempts }
}

/// The planted bugs and the tests that catch them.
const CONTROLS: &[Control] = &[
    bug(
        "ack-before-flush",
        "writes are acknowledged without fsync",
        &[runs("power-cut-all", &["append"]), Attempt::Simulation(&[])],
    ),
    bug(
        "no-shared-flush",
        "direct writes are acknowledged while in the device's write cache",
        &[Attempt::Runs { faults: "power-cut-all", workloads: &["append"], more: &["--disk", "write-cache"] }],
    ),
    bug(
        "cut-at-damage",
        "recovery mistakes corruption for the end of the log",
        &[
            Attempt::Simulation(&["--faults", "CorruptSwap", "--nodes", "3", "--basic", "--length", "20s"]),
            runs("bit-flip,file-damage", &["append"]),
        ],
    ),
    bug(
        "vote-not-saved",
        "Raft votes are not persisted",
        &[Attempt::Simulation(&[]), runs("power-cut-all,power-cut-one,partition-halves", &["append"])],
    ),
    bug(
        "read-without-checksum",
        "segment reads skip checksum verification",
        &[runs("bit-flip", &["append"]), Attempt::Simulation(&[])],
    ),
    bug(
        "no-directory-sync",
        "directories are never fsynced",
        &[
            Attempt::Runs { faults: "power-cut-all", workloads: &["append", "metadata"], more: &["--disk", "fuse"] },
            Attempt::Simulation(&[]),
        ],
    ),
    bug(
        "sequences-not-in-checkpoint",
        "checkpoints omit producer sequence numbers",
        &[runs("roll,kill", &["producers"]), Attempt::Simulation(&[])],
    ),
    bug(
        "stale-leader-read",
        "linearizable reads skip the quorum check",
        &[runs("partition-halves,partition-one-way,pause-leader", &["append"]), Attempt::Simulation(&[])],
    ),
    bug(
        "unfenced-lease",
        "a former lease owner can still settle the job",
        &[runs("kill,pause-leader", &["queue"]), Attempt::Simulation(&[])],
    ),
    bug(
        "recovered-tail-not-synced",
        "recovered entries are treated as durable without fsync",
        // The window is a few milliseconds, and restarting a real process takes too long.
        &[Attempt::Simulation(&["--faults", "MajoritySwap", "--nodes", "3"])],
    ),
    bug("expiry-ignored", "access tokens never expire", &[runs("none", &["tokens"])]),
    bug(
        "offset-before-output",
        "a circuit commits its offset before writing its output",
        &[runs("kill,power-cut-one,pause-leader", &["circuit"]), Attempt::Simulation(&[])],
    ),
    bug(
        "unfenced-commit",
        "a former partition owner can still commit offsets for its group",
        &[runs("kill,pause-leader", &["group"])],
    ),
    bug("policy-fails-open", "a failing policy allows every event", &[Attempt::BadPolicies]),
    bug(
        "fires-twice",
        "an exclusive queue forgets which jobs have fired",
        &[runs("kill", &["rig"]), Attempt::Simulation(&["--rigs"])],
    ),
    bug(
        "forgets-open-pulse",
        "releasing the rig drops a pulse whose end was not reported",
        &[runs("kill", &["rig"]), Attempt::Simulation(&["--rigs"])],
    ),
    bug(
        "trim-before-upload",
        "local retention deletes segments that are not archived yet",
        &[Attempt::Simulation(&["--archive"])],
    ),
    bug("archive-gap", "a new leader's first upload skips an entry", &[Attempt::Simulation(&["--archive"])]),
    bug(
        "tombstone-dropped-early",
        "a compaction pass drops new tombstones",
        &[Attempt::Simulation(&["--compaction", "--basic"]), runs("kill,pause", &["compaction"])],
    ),
    bug(
        "trim-past-base",
        "a compacted log is trimmed past its surviving records",
        &[Attempt::Simulation(&["--compaction", "--basic"]), runs("kill,pause", &["compaction"])],
    ),
    bug(
        "outdated-settings",
        "a change is acknowledged for nodes that have missed it, and they keep serving",
        &[Attempt::Simulation(&["--settings", "--basic"]), runs("partition-halves", &["append", "settings"])],
    ),
    bug(
        "time-not-held",
        "a node that starts with a wrong clock deletes by it at once",
        &[runs("clock-boot", &["expiry"]), Attempt::Simulation(&["--faults", "BootClock", "--basic"])],
    ),
    bug(
        "unfenced-step",
        "a former lease owner can still store steps",
        &[runs("kill,pause", &["jobs"]), Attempt::Simulation(&[])],
    ),
];

/// Renders the planted bugs, their tests and their last results in `entries` for the results page.
pub fn planted_bug_table(entries: &[Entry]) -> String {
    let mut out = String::from("| planted bug | effect | must be caught by | caught on |\n|---|---|---|---|\n");
    for control in CONTROLS {
        let by: Vec<String> = control.attempts.iter().map(Attempt::name).collect();
        let by = by.join("; or ");
        let caught = match entries.iter().rfind(|entry| entry.planted.as_deref() == Some(control.bug)) {
            Some(entry) if entry.valid => format!("`{}`", entry.commit),
            Some(entry) => format!("**missed** on `{}`", entry.commit),
            None => "not recorded".to_owned(),
        };
        // Writing to a String cannot fail.
        let _ = writeln!(out, "| {} | {} | {by} | {caught} |", control.bug, control.about);
    }
    out
}

/// Arguments of `controls`.
#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  arqon-jepsen controls\n  arqon-jepsen controls --bugs ack-before-flush --no-sim --json"
)]
pub struct ControlsArgs {
    /// Path to the arqon build with planted bugs, never a release [default: arqon-planted next to this binary; built if
    /// missing]
    #[arg(long, value_name = "FILE")]
    planted: Option<PathBuf>,
    /// Path to the simulation with planted bugs [default: arqon-planted-sim next to this binary; built if missing]
    #[arg(long, value_name = "FILE")]
    sim: Option<PathBuf>,
    /// Skip the simulation
    #[arg(long, conflicts_with = "sim")]
    no_sim: bool,
    /// Bugs to test, comma-separated [default: all]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    bugs: Vec<String>,
    /// Time limit per bug, such as 10m
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = crate::parse_time)]
    time_max: Duration,
    /// Seed of the first run; later runs increment it
    #[arg(long, value_name = "N", default_value_t = 1)]
    seed: u64,
    /// Record each result in this ledger
    #[arg(long, value_name = "FILE")]
    ledger: Option<PathBuf>,
    /// Directory for the runs
    #[arg(long, value_name = "DIR", default_value = "jepsen-controls")]
    dir: PathBuf,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// The result for one planted bug.
#[derive(Clone, Debug, Serialize)]
pub struct ControlResult {
    bug: &'static str,
    about: &'static str,
    /// `caught` or `missed`.
    outcome: &'static str,
    /// The test that caught it.
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<String>,
    /// Seconds since the first run started.
    seconds: f64,
    /// Number of runs.
    runs: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    seed: Option<u64>,
    /// The anomalies that revealed the bug, or the errors that prevented the test.
    #[serde(rename = "told")]
    detail: String,
}

/// Tests the planted bugs. Returns the output and whether all were caught.
///
/// # Errors
/// A binary is missing or a bug name is unknown.
pub async fn controls(args: &ControlsArgs) -> Result<(String, bool), String> {
    if let Some(unknown) = args.bugs.iter().find(|name| CONTROLS.iter().all(|control| control.bug != **name)) {
        let names: Vec<&str> = CONTROLS.iter().map(|control| control.bug).collect();
        return Err(format!("--bugs {unknown}: unknown bug; expected one of {}", names.join(", ")));
    }
    let is_asked = |control: &&Control| args.bugs.is_empty() || args.bugs.iter().any(|bug| bug == control.bug);
    let asked: Vec<&Control> = CONTROLS.iter().filter(is_asked).collect();
    let binaries = Binaries::find(args, &asked).await?;
    let recorded = match &args.ledger {
        Some(path) => Some((path, ledger_commit(path, &binaries.node).await?)),
        None => None,
    };
    let mut results = Vec::new();
    for control in asked {
        let caught = catch(control, args, &binaries).await;
        eprintln!("{}: {} {}", caught.bug, caught.outcome, caught.detail);
        if let Some((path, commit)) = &recorded {
            let entry = Entry {
                unix_seconds: ledger::now(),
                commit: commit.clone(),
                planted: Some(control.bug.to_owned()),
                seed: caught.seed,
                valid: caught.outcome == "caught",
                ..Entry::default()
            };
            ledger::append(path, &entry)?;
        }
        results.push(caught);
    }
    let all = results.iter().all(|caught| caught.outcome != "missed");
    let shown = match args.json {
        true => serde_json::to_string(&results).expect("contains only numbers and strings"),
        false => table(&results),
    };
    Ok((shown, all))
}

/// The binaries that the runs use.
struct Binaries {
    /// This binary.
    own: PathBuf,
    /// The node with planted bugs.
    node: PathBuf,
    /// The simulation with planted bugs; `None` if it is skipped.
    simulation: Option<PathBuf>,
}

impl Binaries {
    /// Finds the binaries that `asked` needs, and builds any that are missing.
    async fn find(args: &ControlsArgs, asked: &[&Control]) -> Result<Self, String> {
        let own = std::env::current_exe().map_err(|error| format!("cannot find the path of this binary: {error}"))?;
        let cargo = binary::cargo();
        let node = binary::NODE.find(args.planted.as_deref(), &own, &cargo).await?;
        let mut attempts = asked.iter().flat_map(|control| control.attempts);
        let simulates = attempts.any(|attempt| matches!(attempt, Attempt::Simulation(_)));
        let simulation = match simulates && !args.no_sim {
            true => Some(binary::SIMULATION.find(args.sim.as_deref(), &own, &cargo).await?),
            false => None,
        };
        Ok(Self { own, node, simulation })
    }
}

async fn catch(control: &Control, args: &ControlsArgs, binaries: &Binaries) -> ControlResult {
    let mut result = ControlResult {
        bug: control.bug,
        about: control.about,
        outcome: "missed",
        by: None,
        seconds: 0.0,
        runs: 0,
        seed: None,
        detail: String::new(),
    };
    let begin = Instant::now();
    let mut problems = Vec::new();
    let possible: Vec<&Attempt> = control
        .attempts
        .iter()
        .filter(|attempt| binaries.simulation.is_some() || !matches!(attempt, Attempt::Simulation(_)))
        .collect();
    for (index, attempt) in possible.iter().enumerate() {
        // Split the remaining time evenly between the remaining tests.
        let left = args.time_max.saturating_sub(begin.elapsed()) / (possible.len() - index) as u32;
        let found = match attempt {
            Attempt::Runs { faults, workloads, more } => {
                let spec = RunSpec {
                    binary: binaries.own.clone(),
                    script: None,
                    faults: (*faults).to_owned(),
                    workloads: workloads.iter().map(|name| (*name).to_owned()).collect(),
                    nodes: 3,
                    seed: args.seed,
                    time: RUN_TIME,
                    dir: args.dir.join(control.bug),
                    arqon: Some(binaries.node.clone()),
                    more: more.iter().map(Into::into).collect(),
                    environment: vec![(BUG_VARIABLE.to_owned(), control.bug.to_owned())],
                };
                by_runs(spec, left, &mut result.runs).await
            }
            Attempt::Simulation(more) => match &binaries.simulation {
                Some(binary) => {
                    let planted = Planted { binary, bug: control.bug, more, seed: args.seed };
                    by_simulation(&planted, left, &mut result.runs).await
                }
                None => Ok(None),
            },
            Attempt::BadPolicies => by_bad_policies(&binaries.node, control.bug, &mut result.runs).await,
        };
        result.seconds = begin.elapsed().as_secs_f64();
        match found {
            Ok(Some((by, seed, detail))) => {
                return ControlResult { outcome: "caught", by: Some(by), seed, detail, ..result };
            }
            Ok(None) => {}
            Err(problem) => problems.push(problem),
        }
    }
    ControlResult { detail: problems.join("; "), ..result }
}

/// The test that caught a bug, its seed, and the anomalies.
type Found = Option<(String, Option<u64>, String)>;

/// Runs successive seeds until one catches the bug.
async fn by_runs(spec: RunSpec, limit: Duration, count: &mut u64) -> Result<Found, String> {
    let begin = Instant::now();
    let mut failed = 0;
    let mut problem_seen = None;
    let dir = spec.dir.clone();
    for index in 0.. {
        if begin.elapsed() >= limit {
            break;
        }
        let seed = spec.seed + index;
        let one = RunSpec { seed, dir: dir.join(format!("{}-{seed}", spec.faults.replace(',', "+"))), ..spec.clone() };
        let Ok(entry) = timeout(limit.saturating_sub(begin.elapsed()), child::run(&one)).await else {
            let over = || format!("time ran out during the run with seed {seed}");
            return Err(problem_seen.unwrap_or_else(over));
        };
        *count += 1;
        if !entry.anomaly_counts.is_empty() {
            let without_bug = RunSpec { dir: one.dir.with_extension("without"), environment: Vec::new(), ..one };
            let twin = child::run(&without_bug).await;
            if !twin.valid {
                problem_seen = Some(format!("seed {seed} also fails without the bug, or is inconclusive"));
                continue;
            }
            let kinds: Vec<String> =
                entry.anomaly_counts.iter().map(|(kind, count)| format!("{kind} ({count})")).collect();
            let by = format!("{} workload with {}", spec.workloads.join("+"), spec.faults);
            return Ok(Some((by, Some(seed), kinds.join(", "))));
        }
        match entry.not_counted.iter().find(|reason| reason.starts_with("no verdict")) {
            Some(reason) if failed + 1 >= FAILED_COUNT_MAX => return Err(reason.clone()),
            Some(_) => failed += 1,
            None => failed = 0,
        }
    }
    problem_seen.map_or(Ok(None), Err)
}

/// This test has no randomness, so one run is enough.
async fn by_bad_policies(arqon: &Path, bug: &str, count: &mut u64) -> Result<Found, String> {
    *count += 1;
    let Some(anomaly) = policies_anomaly(arqon, Some(bug)).await? else { return Ok(None) };
    match policies_anomaly(arqon, None).await? {
        Some(other) => Err(format!("the test also fails without the bug: {other}")),
        None => Ok(Some((Attempt::BadPolicies.name(), None, anomaly))),
    }
}

/// The violation recorded when a simulated run produces no report, which may have causes other than the bug.
const NO_REPORT: &str = "run-ends";

/// A simulation with one planted bug.
struct Planted<'a> {
    binary: &'a Path,
    bug: &'a str,
    /// Extra arguments.
    more: &'a [&'a str],
    /// The first seed.
    seed: u64,
}

impl Planted<'_> {
    /// Runs these seeds with or without the bug and returns their reports.
    async fn reports(&self, seeds: &[String], has_bug: bool, time: Duration) -> Result<Vec<Simulated>, String> {
        let arguments: Vec<String> = self.more.iter().map(|text| (*text).to_owned()).chain(seeds.to_vec()).collect();
        child::simulate(self.binary, &arguments, has_bug.then_some((BUG_VARIABLE, self.bug)), time).await
    }
}

async fn by_simulation(planted: &Planted<'_>, limit: Duration, count: &mut u64) -> Result<Found, String> {
    let begin = Instant::now();
    let mut from = planted.seed;
    let mut problem_seen = None;
    while begin.elapsed() < limit {
        let left = Duration::from_secs(limit.saturating_sub(begin.elapsed()).as_secs().max(1));
        let seeds = ["--stop-at-first".to_owned(), format!("--time={}s", left.as_secs()), format!("--from={from}")];
        let reports = planted.reports(&seeds, true, left).await?;
        *count += reports.len() as u64;
        let Some(found) = reports.iter().filter(|report| !report.broken.is_empty()).min_by_key(|report| report.seed)
        else {
            break;
        };
        let seed = found.seed;
        from = seed + 1;
        let Some((rule, what)) = found.broken.iter().find(|(rule, _)| rule != NO_REPORT) else {
            problem_seen = Some(format!("seed {seed} produced no report: {}", found.broken[0].1));
            continue;
        };
        let twin = planted.reports(&[format!("--from={seed}"), "--seeds=1".to_owned()], false, left).await?;
        if twin.iter().any(|report| report.broken.is_empty()) {
            return Ok(Some(("simulation".to_owned(), Some(seed), format!("{rule}: {what}"))));
        }
        problem_seen = Some(format!("seed {seed} also fails without the bug"));
    }
    problem_seen.map_or(Ok(None), Err)
}

/// Formats the results as a table.
fn table(results: &[ControlResult]) -> String {
    let mut out =
        String::from("| planted bug | effect | outcome | caught by | after | detail |\n|---|---|---|---|---|---|\n");
    for caught in results {
        let after = format!("{:.0} s, {} runs", caught.seconds, caught.runs);
        let seed = caught.seed.map_or(String::new(), |seed| format!(", seed {seed}"));
        // Writing to a String cannot fail.
        let _ = writeln!(
            out,
            "| {} | {} | {} | {}{seed} | {after} | {} |",
            caught.bug,
            caught.about,
            caught.outcome,
            caught.by.as_deref().unwrap_or_default(),
            caught.detail.replace('|', "/").replace('\n', " ")
        );
    }
    out.truncate(out.trim_end().len());
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::child::tests::fake_binary;

    fn args(dir: &Path) -> ControlsArgs {
        ControlsArgs {
            planted: Some(dir.join("program")),
            sim: None,
            no_sim: true,
            ledger: None,
            bugs: Vec::new(),
            time_max: Duration::from_secs(20),
            seed: 1,
            dir: dir.join("runs"),
            json: false,
        }
    }

    fn binaries(own: &Path) -> Binaries {
        Binaries { own: own.to_owned(), node: own.to_owned(), simulation: None }
    }

    fn control(bug: &str) -> &'static Control {
        CONTROLS.iter().find(|control| control.bug == bug).unwrap()
    }

    #[tokio::test]
    async fn seeds_are_tried_until_one_shows_an_anomaly() {
        let dir = tempfile::tempdir().unwrap();
        let script = r#"
while [ "$1" != --seed ]; do shift; done
if [ "$ARQON_PLANTED" = ack-before-flush ]; then
  if [ "$2" = 3 ]; then bad='"lost-write":4'; fi
elif [ "$2" != 3 ]; then
  exit 1
fi
echo "{\"valid\":true,\"seed\":$2,\"anomaly_counts\":{$bad}}""#;
        let own = fake_binary(dir.path(), script);
        let caught = catch(control("ack-before-flush"), &args(dir.path()), &binaries(&own)).await;
        assert_eq!((caught.outcome, caught.runs, caught.seed), ("caught", 3, Some(3)));
        assert_eq!(caught.detail, "lost-write (4)");
        let row = table(&[caught]);
        assert!(row.contains("| append workload with power-cut-all, seed 3 |"), "{row}");
    }

    #[tokio::test]
    async fn undetected_bug_is_missed_and_run_errors_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        let blind = fake_binary(dir.path(), r#"echo '{"valid":true}'"#);
        let short = ControlsArgs { time_max: Duration::from_millis(300), ..args(dir.path()) };
        assert_eq!(catch(control("unfenced-lease"), &short, &binaries(&blind)).await.outcome, "missed");
        let other = tempfile::tempdir().unwrap();
        let broken = fake_binary(other.path(), "echo 'error: row 1 not run' >&2; exit 1");
        let caught = catch(control("ack-before-flush"), &args(other.path()), &binaries(&broken)).await;
        assert_eq!((caught.outcome, caught.runs), ("missed", 2));
        assert!(caught.detail.contains("row 1 not run"), "{}", caught.detail);
    }

    #[tokio::test]
    async fn bug_is_not_caught_if_the_run_also_fails_without_it() {
        let dir = tempfile::tempdir().unwrap();
        let own = fake_binary(dir.path(), r#"echo '{"valid":false,"anomaly_counts":{"lost-write":4}}'"#);
        let short = ControlsArgs { time_max: Duration::from_millis(300), ..args(dir.path()) };
        let caught = catch(control("unfenced-lease"), &short, &binaries(&own)).await;
        assert_eq!(caught.outcome, "missed");
        assert!(caught.detail.contains("also fails without the bug"), "{}", caught.detail);
    }

    #[tokio::test]
    async fn simulation_can_catch_a_bug() {
        let dir = tempfile::tempdir().unwrap();
        // Seed 9 always fails, 10 produces no report, and 11 fails because of the bug.
        let sim = fake_binary(
            dir.path(),
            r#"
case "$*" in
*--seeds=1*) case "$*" in *--from=9*) broken='["order","x"]' ;; esac; seed=0 ;;
*--from=10*) seed=10 broken='["run-ends","x"]' ;;
*--from=11*) seed=11 broken='["replicas-agree","they do not"]' ;;
*) seed=9 broken='["order","x"]' ;;
esac
echo "{\"seed\":$seed,\"broken\":[$broken]}"
[ -z "$broken" ]"#,
        );
        let binaries = Binaries { simulation: Some(sim.clone()), ..binaries(&sim) };
        let caught = catch(control("vote-not-saved"), &args(dir.path()), &binaries).await;
        assert_eq!((caught.outcome, caught.by.as_deref()), ("caught", Some("simulation")));
        assert_eq!((caught.seed, caught.runs, caught.detail.as_str()), (Some(11), 3, "replicas-agree: they do not"));
    }

    #[tokio::test]
    async fn unknown_bug_name_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        fake_binary(dir.path(), "exit 0");
        let args = ControlsArgs { bugs: vec!["typo".into()], ..args(dir.path()) };
        assert!(
            controls(&args).await.unwrap_err().contains("--bugs typo: unknown bug; expected one of ack-before-flush")
        );
    }
}
