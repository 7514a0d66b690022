//! `arqon-jepsen found`: reruns the seeds that have found bugs.
//!
//! A seed makes the same choices only while the faults and workloads are unchanged, and real processes and clocks are
//! not deterministic. A valid run therefore shows only that the bug did not recur this time. Every bug also needs a
//! regression test.

use std::{
    fmt::Write,
    path::{Path, PathBuf},
    time::Duration,
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    child::{self, RunSpec},
    ledger::{self, Entry},
};

/// The seeds of the fault tests, one JSON line each.
const LIST: &str = include_str!("../found.jsonl");
/// The seeds of the simulation.
const SIMULATED: &str = include_str!("../../testing/sim/found.jsonl");
/// The failures of `edge`, which has no seeds.
const EDGE: &str = include_str!("../found-edge.jsonl");
/// Marks the part of a cause that is a bug in this harness, not in ArqonBus.
const HARNESS_PREFIX: &str = "test harness: ";
/// Run length for a line without `time`.
const TIME: &str = "60s";
/// Timeout for one simulated seed.
const SIMULATION_TIME: Duration = Duration::from_secs(600);

/// Arguments of `found`.
#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Exit code 1: a run reported an anomaly or ended without a verdict.\n\nExamples:\n  arqon-jepsen found \
 --list\n  arqon-jepsen found --seeds 80112,188 --json"
)]
pub struct FoundArgs {
    /// List the seeds without running them
    #[arg(long)]
    list: bool,
    /// Seeds to run, comma-separated [default: all]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    seeds: Vec<u64>,
    /// Path to arqon [default: next to this binary; built if missing]
    #[arg(long, value_name = "FILE")]
    arqon: Option<PathBuf>,
    /// Path to an earlier release of arqon, for upgrade runs [default: skip those runs]
    #[arg(long, value_name = "FILE")]
    arqon_before: Option<PathBuf>,
    /// Path to the simulation [default: arqon-sim next to this binary; its seeds are skipped if missing]
    #[arg(long, value_name = "FILE")]
    sim: Option<PathBuf>,
    /// Directory in which to keep invalid runs
    #[arg(long, value_name = "DIR", default_value = "jepsen-found")]
    dir: PathBuf,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// The tool that found a bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Finder {
    Runs,
    Simulation,
}

/// A seed that found a bug.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Found {
    by: Finder,
    seed: u64,
    /// If absent, the simulation derives the node count from the seed, as it does the faults.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    nodes: Option<u32>,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    faults: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    workloads: Vec<String>,
    /// How long faults were injected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    time: Option<String>,
    /// The commit that the run upgraded from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    before: Option<String>,
    /// The anomalies, `stall` for a long wait in a valid run, or the violated invariants of the simulation.
    found: Vec<String>,
    /// The cause. Text after [`HARNESS_PREFIX`] describes a bug in this harness.
    what: String,
    /// The commit with the fix; `None` if the bug is in the old version of an upgrade run.
    fixed: Option<String>,
}

/// The result of rerunning a seed.
#[derive(Clone, Debug, Serialize)]
struct Replayed {
    #[serde(flatten)]
    found: Found,
    /// `valid`, `anomalies`, `not counted`, `no verdict`, `skipped`, or `listed`.
    outcome: &'static str,
    /// The anomalies, or the reason for the outcome.
    #[serde(rename = "told")]
    detail: String,
}

impl Replayed {
    fn is_bad(&self) -> bool {
        matches!(self.outcome, "anomalies" | "no verdict")
    }
}

/// Reruns the seeds. Returns the output and whether every run had a verdict and no anomaly.
///
/// # Errors
/// A requested seed is not in the list.
pub async fn found(args: &FoundArgs) -> Result<(String, bool), String> {
    let all = read(LIST)?;
    if let Some(unknown) = args.seeds.iter().find(|seed| all.iter().all(|found| found.seed != **seed)) {
        let known: Vec<String> = all.iter().map(|found| found.seed.to_string()).collect();
        return Err(format!("--seeds {unknown}: not in the list; known seeds: {}", known.join(", ")));
    }
    let own = std::env::current_exe().map_err(|error| format!("cannot find the path of this binary: {error}"))?;
    let mut replayed = Vec::new();
    for found in all.into_iter().filter(|found| args.seeds.is_empty() || args.seeds.contains(&found.seed)) {
        let one = if args.list {
            Replayed { found, outcome: "listed", detail: String::new() }
        } else {
            let one = replay(found, args, &own).await;
            eprintln!("seed {}: {} {}", one.found.seed, one.outcome, one.detail);
            one
        };
        replayed.push(one);
    }
    let is_good = !replayed.iter().any(Replayed::is_bad);
    let shown = match args.json {
        true => serde_json::to_string(&replayed).expect("contains only numbers and strings"),
        false => table(&replayed),
    };
    Ok((shown, is_good))
}

fn read(list: &str) -> Result<Vec<Found>, String> {
    let lines = (1..).zip(list.lines()).filter(|(_, line)| !line.trim().is_empty());
    lines
        .map(|(number, line)| {
            serde_json::from_str(line).map_err(|error| format!("jepsen/found.jsonl line {number}: {error}"))
        })
        .collect()
}

async fn replay(found: Found, args: &FoundArgs, own: &Path) -> Replayed {
    let (outcome, detail) = match found.by {
        Finder::Runs => by_run(&found, args, own).await,
        Finder::Simulation => by_simulation(&found, args, own).await,
    };
    Replayed { found, outcome, detail }
}

async fn by_run(found: &Found, args: &FoundArgs, own: &Path) -> (&'static str, String) {
    let before = match (&found.before, &args.arqon_before) {
        (Some(commit), None) => {
            return ("skipped", format!("needs --arqon-before; the original run upgraded from {commit}"));
        }
        (_, before) => before,
    };
    let time = match crate::parse_time(found.time.as_deref().unwrap_or(TIME)) {
        Ok(time) => time,
        Err(error) => return ("no verdict", format!("time {error}")),
    };
    let spec = RunSpec {
        binary: own.to_owned(),
        script: None,
        faults: found.faults.clone(),
        workloads: found.workloads.clone(),
        nodes: found.nodes.unwrap_or(3),
        seed: found.seed,
        time,
        // The timestamp avoids a directory that an earlier rerun kept.
        dir: args.dir.join(format!("run-{}-{}", found.seed, ledger::now())),
        arqon: args.arqon.clone(),
        more: before.iter().flat_map(|file| ["--arqon-before".into(), file.into()]).collect(),
        environment: Vec::new(),
    };
    let entry = child::run(&spec).await;
    if entry.valid {
        // Cleanup is best effort.
        let _ = std::fs::remove_dir_all(&spec.dir);
    }
    outcome(&entry)
}

fn outcome(entry: &Entry) -> (&'static str, String) {
    let reason = entry.not_counted.join("; ");
    if !entry.anomaly_counts.is_empty() {
        let kinds: Vec<String> = entry.anomaly_counts.iter().map(|(kind, count)| format!("{kind} ({count})")).collect();
        return ("anomalies", kinds.join(", "));
    }
    match entry.valid {
        true => ("valid", String::new()),
        false if reason.starts_with("no verdict") => ("no verdict", reason),
        false => ("not counted", reason),
    }
}

async fn by_simulation(found: &Found, args: &FoundArgs, own: &Path) -> (&'static str, String) {
    let binary = args.sim.clone().unwrap_or_else(|| own.with_file_name("arqon-sim"));
    if !binary.is_file() {
        let path = binary.display();
        return ("skipped", format!("{path}: no such file; build it: cargo build --release -p arqon-sim"));
    }
    let mut arguments = vec![format!("--from={}", found.seed), "--seeds=1".to_owned()];
    arguments.extend(found.nodes.map(|nodes| format!("--nodes={nodes}")));
    arguments.extend((!found.faults.is_empty()).then(|| format!("--faults={}", found.faults)));
    match child::simulate(&binary, &arguments, None, SIMULATION_TIME).await {
        Ok(reports) => {
            let broken = reports.iter().flat_map(|report| &report.broken);
            let detail: Vec<String> = broken.map(|(rule, what)| format!("{rule}: {what}")).collect();
            (if detail.is_empty() { "valid" } else { "anomalies" }, detail.join("; "))
        }
        Err(reason) => ("no verdict", reason),
    }
}

/// The fields of an `arqon-sim found` seed that the results page shows.
#[derive(Deserialize)]
struct Simulated {
    seed: u64,
    what: String,
    fixed: String,
}

/// A bug that a part of `edge` found on a commit.
#[derive(Deserialize)]
struct EdgeFailure {
    part: String,
    commit: String,
    what: String,
    fixed: String,
}

fn parse_lines<T: DeserializeOwned>(list: &str) -> Vec<T> {
    list.lines().map(|line| serde_json::from_str(line).expect("a test checks that the list parses")).collect()
}

/// The recorded cause of a run's anomalies, and the commit with the fix.
pub fn cause(run: &Entry) -> Option<(String, Option<String>)> {
    let Some(seed) = run.seed else {
        let mut failures = parse_lines::<EdgeFailure>(EDGE).into_iter();
        let found = failures.find(|found| found.part == run.faults_asked && found.commit == run.commit)?;
        return Some((found.what, Some(found.fixed)));
    };
    let listed = read(LIST).expect("a test checks that the list parses");
    let found = listed.into_iter().find(|found| found.by == Finder::Runs && found.seed == seed)?;
    Some((found.what, found.fixed))
}

/// Renders the bugs of ArqonBus for the results page, with one row each. Those of this harness are left out.
/// Anomalies in `entries` that have no recorded cause come first.
pub fn bug_table(entries: &[Entry]) -> String {
    let mut rows: Vec<Bug> = Vec::new();
    let mut add = |seed: Option<u64>, what: &str, fixed: &str| match rows
        .iter_mut()
        .find(|row| row.what == what && row.fixed == fixed)
    {
        Some(row) => row.seeds.extend(seed),
        None => rows.push(Bug { seeds: Vec::from_iter(seed), what: what.to_owned(), fixed: fixed.to_owned() }),
    };
    for entry in entries.iter().filter(|entry| !entry.anomaly_counts.is_empty() && cause(entry).is_none()) {
        let anomalies: Vec<&str> = entry.anomaly_counts.keys().map(String::as_str).collect();
        add(entry.seed, &format!("{}, cause unknown", anomalies.join(", ")), "open");
    }
    for found in read(LIST).expect("a test checks that the list parses") {
        let (in_product, _) = found.what.split_once(HARNESS_PREFIX).unwrap_or((&found.what, ""));
        if found.by == Finder::Runs && !in_product.is_empty() {
            let fixed = found.fixed.as_deref().unwrap_or("old version only");
            add(Some(found.seed), in_product.trim_end_matches("; "), fixed);
        }
    }
    for found in parse_lines::<EdgeFailure>(EDGE) {
        add(None, &found.what, &found.fixed);
    }
    for found in parse_lines::<Simulated>(SIMULATED) {
        add(Some(found.seed), &found.what, &found.fixed);
    }
    let mut out = String::from("| bug | seeds | fixed in |\n|---|---|---|\n");
    for Bug { seeds, what, fixed } in rows {
        let seeds: Vec<String> = seeds.iter().map(u64::to_string).collect();
        // Writing to a String cannot fail.
        let _ = writeln!(out, "| {what} | {} | {fixed} |", seeds.join(", "));
    }
    out
}

/// A row of the bug table.
struct Bug {
    seeds: Vec<u64>,
    what: String,
    fixed: String,
}

/// Formats the results as a table.
fn table(replayed: &[Replayed]) -> String {
    let mut out =
        String::from("| seed | found by | anomalies | fixed in | cause | rerun |\n|---|---|---|---|---|---|\n");
    for Replayed { found, outcome, detail } in replayed {
        let by = match found.by {
            Finder::Runs => format!("{} on {}", found.faults, found.workloads.join("+")),
            Finder::Simulation => "simulation".to_owned(),
        };
        let fixed = found.fixed.as_deref().unwrap_or("no commit");
        let now = format!("{outcome} {detail}").replace('|', "/").replace('\n', " ");
        let seed = found.seed;
        let kinds = found.found.join(", ");
        let what = &found.what;
        // Writing to a String does not fail.
        let _ = writeln!(out, "| {seed} | {by} | {kinds} | {fixed} | {what} | {} |", now.trim_end());
    }
    out.truncate(out.trim_end().len());
    out
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;
    use crate::{check::ANOMALIES, child::tests::fake_binary, fault::FaultSet, workload};

    fn args(dir: &Path) -> FoundArgs {
        FoundArgs {
            list: false,
            seeds: Vec::new(),
            arqon: None,
            arqon_before: None,
            sim: None,
            dir: dir.join("found"),
            json: false,
        }
    }

    fn line(by: &str, seed: u64, rest: &str) -> Found {
        let text = format!(r#"{{"by":"{by}","seed":{seed},"found":["duplicate"],"what":"x","fixed":null{rest}}}"#);
        read(&text).unwrap().remove(0)
    }

    #[test]
    fn seed_list_is_valid_and_covers_every_failed_run() {
        let all = read(LIST).unwrap();
        for found in &all {
            let seed = found.seed;
            assert_eq!(all.iter().filter(|other| other.seed == seed && other.by == found.by).count(), 1, "{seed}");
            assert!(!found.found.is_empty() && !found.what.is_empty(), "{seed}");
            if found.by == Finder::Runs {
                assert!(!FaultSet::parse(&found.faults).unwrap().faults.is_empty(), "{seed}");
                assert!(found.workloads.iter().all(|name| workload::Kind::from_str(name, false).is_ok()), "{seed}");
                let is_known = |kind: &String| kind == "stall" || ANOMALIES.iter().any(|(name, _)| name == kind);
                assert!(found.found.iter().all(is_known), "{seed}");
                assert!(crate::parse_time(found.time.as_deref().unwrap()).is_ok(), "{seed}");
            }
        }
        let ledger: Vec<Entry> =
            include_str!("../ledger.jsonl").lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        for entry in ledger.iter().filter(|entry| !entry.anomaly_counts.is_empty()) {
            assert!(cause(entry).is_some(), "neither found.jsonl nor found-edge.jsonl has the cause of {entry:?}");
        }
    }

    #[test]
    fn anomalies_without_a_recorded_cause_are_listed_as_open() {
        let anomaly_counts = [("lost-write".to_owned(), 3)].into();
        let run = Entry { seed: Some(1), faults_asked: "kill".into(), anomaly_counts, ..Entry::default() };
        assert!(bug_table(&[run]).contains("| lost-write, cause unknown | 1 | open |"));
        assert!(!bug_table(&[]).contains("cause unknown"));
    }

    #[test]
    fn cause_of_an_edge_failure_applies_only_to_its_commit() {
        let run =
            |commit: &str| Entry { commit: commit.into(), faults_asked: "edge-frames".into(), ..Entry::default() };
        assert!(cause(&run("89bb679edc9d")).is_some());
        assert!(cause(&run("another")).is_none());
    }

    #[test]
    fn a_bug_lists_all_its_seeds_and_those_of_the_harness_are_left_out() {
        let table = bug_table(&[]);
        assert!(table.contains("| 70014, 70028, 70030 |") && !table.contains("70022"), "{table}");
    }

    #[tokio::test]
    async fn seeds_rerun_with_their_original_arguments() {
        let dir = tempfile::tempdir().unwrap();
        let args = args(dir.path());
        let script = r#"
case "$*" in
*"--faults mix --workload append,queue --nodes 5 --seed 1 --time 45s"*) echo '{"valid":true}' ;;
*"--seed 2 "*) echo '{"anomaly_counts":{"duplicate":2}}' ;;
*"--seed 3 "*) echo '{"not_counted":["no loss is proven"]}' ;;
*) echo "error: no root here" >&2; exit 1 ;;
esac"#;
        let own = fake_binary(dir.path(), script);
        let shape = r#","nodes":5,"faults":"mix","workloads":["append","queue"],"time":"45s""#;
        let mut detail = Vec::new();
        for seed in 1..=4 {
            let one = replay(line("runs", seed, shape), &args, &own).await;
            detail.push((one.outcome, one.is_bad()));
        }
        assert_eq!(detail, [("valid", false), ("anomalies", true), ("not counted", false), ("no verdict", true)]);
        let left = std::fs::read_dir(&args.dir).unwrap().count();
        assert_eq!(left, 3, "only the valid run's directory is removed");
    }

    #[tokio::test]
    async fn seeds_that_need_a_missing_binary_are_skipped() {
        let dir = tempfile::tempdir().unwrap();
        let own = fake_binary(dir.path(), "exit 1");
        let upgrade = line("runs", 1, r#","faults":"upgrade","workloads":["append"],"before":"7b07d01""#);
        let one = replay(upgrade, &args(dir.path()), &own).await;
        assert_eq!((one.outcome, one.is_bad()), ("skipped", false));
        assert!(one.detail.contains("7b07d01"), "{}", one.detail);
        let simulated = replay(line("simulation", 188, ""), &args(dir.path()), &own).await;
        assert_eq!(simulated.outcome, "skipped");
        assert!(simulated.detail.contains("arqon-sim"), "{}", simulated.detail);
        assert!(table(&[one, simulated]).contains("| 188 | simulation | duplicate | no commit | x | skipped "));
    }

    #[tokio::test]
    async fn the_simulation_runs_its_seeds() {
        let dir = tempfile::tempdir().unwrap();
        let script = r#"
case "$*" in
"run --json --from=188 --seeds=1 --nodes=3") echo '{"seed":188,"broken":[["order","x"]]}'; exit 1 ;;
"run --json --from=189 --seeds=1") echo '{"seed":189,"broken":[]}' ;;
esac"#;
        let sim = fake_binary(dir.path(), script);
        let args = FoundArgs { sim: Some(sim.clone()), ..args(dir.path()) };
        let bad = replay(line("simulation", 188, r#","nodes":3"#), &args, &sim).await;
        assert_eq!((bad.outcome, bad.detail.as_str()), ("anomalies", "order: x"));
        assert_eq!(replay(line("simulation", 189, ""), &args, &sim).await.outcome, "valid");
    }

    #[tokio::test]
    async fn list_prints_all_seeds_and_rejects_unknown_ones() {
        let dir = tempfile::tempdir().unwrap();
        let listed = FoundArgs { list: true, json: true, ..args(dir.path()) };
        let (shown, is_good) = found(&listed).await.unwrap();
        let shown: Vec<serde_json::Value> = serde_json::from_str(&shown).unwrap();
        assert!(is_good && shown.len() == LIST.lines().count() && shown[0]["outcome"] == "listed");
        let unknown = FoundArgs { seeds: vec![1], ..listed };
        assert!(found(&unknown).await.unwrap_err().starts_with("--seeds 1: not in the list; known seeds: 70009"));
    }
}
