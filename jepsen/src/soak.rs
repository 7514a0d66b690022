//! `arqon-jepsen soak`: repeats runs for hours and records each in the ledger.
//!
//! A soak resumes from the ledger's runs of its commit. Each combination of workloads gets a mix of all faults and then
//! the least-covered fault, and the combinations alternate between three and five nodes. Each workload first runs without
//! faults, because no run counts without that twin. Only the history of a valid run is kept; other runs keep their whole
//! directory.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use crate::{
    archive,
    child::{self, RunSpec},
    cluster::{Binary, find_arqon},
    fault::{Fault, FaultSet, Script},
    ledger::{self, Entry},
    scorecard::{Counts, ROWS, has_fault_free_run},
    workload::Kind,
};

/// The workload combinations, used in rotation. Their number is odd, so that two rounds give each both cluster sizes.
const WORKLOADS: [&[Kind]; 17] = [
    &[Kind::Append, Kind::Queue],
    &[Kind::Archive, Kind::Shield],
    &[Kind::Kafka, Kind::Archive],
    &[Kind::Compaction, Kind::Archive],
    &[Kind::Producers, Kind::Shield],
    &[Kind::Append, Kind::Metadata, Kind::Settings],
    &[Kind::Circuit, Kind::Queue],
    &[Kind::Group, Kind::Queue],
    &[Kind::Tokens, Kind::Expiry],
    &[Kind::Append, Kind::Jobs],
    &[Kind::Append, Kind::Reshape],
    &[Kind::Reshape, Kind::Archive],
    &[Kind::Append, Kind::Pipelines],
    &[Kind::Pipelines, Kind::Archive],
    &[Kind::Replay, Kind::Archive],
    &[Kind::Append, Kind::Rig],
    &[Kind::Composed, Kind::Shield],
];
/// Workloads that an earlier release may not support, and that therefore run without upgrades.
const NOT_UPGRADED: [Kind; 7] =
    [Kind::Reshape, Kind::Pipelines, Kind::Settings, Kind::Kafka, Kind::Compaction, Kind::Composed, Kind::Rig];
/// The mix of all faults.
const MIX: &str = "mix-all";
/// Each run of a fault list counts for at least this share of its target, so that one that is never proven, or has no
/// target, does not get all runs.
const RUN_SHARE_MIN: f64 = 0.02;
/// Time limit for a script, including its workload and final read.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(900);
/// The subdirectory that holds the histories of valid runs.
const HISTORIES: &str = "histories";
/// Give up after this many consecutive runs without a verdict.
const FAILED_COUNT_MAX: u32 = 5;

/// Arguments of `soak`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Example:\n  arqon-jepsen soak --hours 8 --ledger ledger.jsonl\n\n\
    Run it again with the same ledger to resume.")]
pub struct SoakArgs {
    /// Total duration in hours; the last run is allowed to finish
    #[arg(long, value_name = "N", value_parser = parse_hours)]
    hours: f64,
    /// The ledger in which to record each run
    #[arg(long, value_name = "FILE", default_value = ledger::DEFAULT_PATH)]
    ledger: PathBuf,
    /// How long each run injects faults, such as 30s or 2m
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = crate::parse_time)]
    time: Duration,
    /// Duration of each fault-free twin run, such as 10s
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = crate::parse_time)]
    twin: Duration,
    /// Scripts to run in rotation instead of random faults, comma-separated
    #[arg(
        long, value_name = "LIST", value_delimiter = ',', value_parser = Script::named,
        conflicts_with_all = ["faults", "workload", "time", "rate"]
    )]
    script: Vec<Script>,
    /// Faults for every run, as for `run` [default: the least-covered fault, alternating with a mix]
    #[arg(long, value_name = "LIST", value_parser = parse_faults)]
    faults: Option<String>,
    /// Workloads for every run, comma-separated [default: all in rotation]
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_enum)]
    workload: Vec<Kind>,
    /// Operations per second for each workload [default: as for `run`]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: Option<u32>,
    /// Number of nodes: 3 or 5 [default: both in rotation; 3 for scripts]
    #[arg(long, value_name = "N", value_parser = crate::run::parse_nodes)]
    nodes: Option<u32>,
    /// Seed of the first run; later runs increment it [default: random]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Directory in which to keep invalid runs; the compressed histories of valid runs go into histories/ under it
    #[arg(long, value_name = "DIR", default_value = "jepsen-runs")]
    dir: PathBuf,
    /// Size limit for the compressed histories in MiB; the oldest are removed first
    #[arg(long, value_name = "MIB", default_value_t = 4_096)]
    histories: u32,
    /// Keep the whole directory of every run
    #[arg(long)]
    keep: bool,
    /// Path to arqon [default: next to this binary; built if missing]
    #[arg(long, value_name = "FILE")]
    arqon: Option<PathBuf>,
    /// Path to an earlier release of arqon, for `upgrade`
    #[arg(long, value_name = "FILE")]
    arqon_before: Option<PathBuf>,
}

fn parse_hours(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(hours) if hours > 0.0 && hours <= 1_000.0 => Ok(hours),
        _ => Err("must be a number of hours, more than 0 and at most 1000".to_owned()),
    }
}

fn parse_faults(text: &str) -> Result<String, String> {
    FaultSet::parse(text).map(|_| text.to_owned())
}

/// The totals of a soak.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SoakSummary {
    /// Number of runs.
    pub runs: u64,
    /// Number of runs with anomalies.
    pub invalid: u64,
}

/// Executes runs until the time is up.
///
/// # Errors
/// The ledger is unusable, or several consecutive runs end without a verdict.
pub async fn soak(args: &SoakArgs) -> Result<SoakSummary, String> {
    let binary = std::env::current_exe().map_err(|error| format!("cannot find the path of this binary: {error}"))?;
    let arqon = find_arqon(args.arqon.clone()).await.map_err(|error| error.to_string())?;
    let version = Binary::identify(&arqon).await.map_err(|error| error.to_string())?.version;
    let soak = Soak::new(args, binary, ledger::commit(&version))?;
    let end = Instant::now() + Duration::from_secs_f64(args.hours * 3_600.0);
    soak.run(|_| Instant::now() < end).await
}

/// The faults and workloads of one run.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Plan {
    script: Option<Script>,
    faults: String,
    workloads: Vec<String>,
    nodes: u32,
    /// Whether the run gets the earlier release, if there is one.
    upgrades: bool,
}

struct Soak<'a> {
    args: &'a SoakArgs,
    binary: PathBuf,
    commit: String,
    /// The runs of this commit.
    entries: Vec<Entry>,
    /// Fault lists that this machine cannot inject.
    impossible: BTreeSet<String>,
    seed: u64,
    count: u64,
    /// The position in the rotation.
    turn: usize,
}

impl<'a> Soak<'a> {
    fn new(args: &'a SoakArgs, binary: PathBuf, commit: String) -> Result<Self, String> {
        let mut entries = ledger::read(&args.ledger)?;
        let seed = args.seed.unwrap_or_else(|| u64::from(rand::random::<u32>()));
        let count = entries.len() as u64;
        entries.retain(|entry| entry.commit == commit && entry.planted.is_none());
        let turn = entries.iter().filter(|entry| ends_turn(entry, args)).count();
        // Known in advance, so do not waste a run on it.
        let impossible = args.arqon_before.is_none().then(|| "upgrade".to_owned()).into_iter().collect();
        Ok(Self { args, binary, commit, entries, impossible, seed, count, turn })
    }

    /// Executes runs while `keep_going`, called before each, returns true.
    async fn run(mut self, keep_going: impl Fn(SoakSummary) -> bool) -> Result<SoakSummary, String> {
        let mut summary = SoakSummary::default();
        let mut failed = 0;
        while keep_going(summary) {
            let plan = self.plan();
            let entry = self.one(&plan).await?;
            summary.runs += 1;
            summary.invalid += u64::from(!entry.anomaly_counts.is_empty());
            let has_no_verdict = entry.not_counted.iter().any(|reason| reason.starts_with("no verdict"));
            failed = if has_no_verdict { failed + 1 } else { 0 };
            if entry.not_counted.iter().any(|reason| reason.contains(" not run")) {
                self.impossible.insert(plan.faults);
            }
            if failed >= FAILED_COUNT_MAX {
                return Err(format!(
                    "{failed} consecutive runs gave no verdict; the last: {}",
                    entry.not_counted.join("; ")
                ));
            }
            self.turn += usize::from(ends_turn(&entry, self.args));
            self.entries.push(entry);
            self.count += 1;
        }
        Ok(summary)
    }

    /// Plans the next run. If its workloads have no fault-free twin yet, the twin runs instead.
    fn plan(&self) -> Plan {
        let script = match self.args.script.as_slice() {
            [] => None,
            scripts => Some(scripts[self.turn % scripts.len()]),
        };
        let pair = self.turn / 2;
        let kinds = match script {
            Some(script) => script.workloads,
            None if self.args.workload.is_empty() => WORKLOADS[pair % WORKLOADS.len()],
            None => self.args.workload.as_slice(),
        };
        let nodes = self.args.nodes.unwrap_or(if script.is_some() || pair.is_multiple_of(2) { 3 } else { 5 });
        let workloads: Vec<String> = kinds.iter().map(|kind| kind.name().to_owned()).collect();
        let upgrades = self.args.faults.is_some() || suits(Fault::Upgrade, kinds, nodes);
        if !has_fault_free_run(&self.entries, &self.commit, nodes as usize, &workloads) {
            return Plan { script: None, faults: "none".to_owned(), workloads, nodes, upgrades };
        }
        let faults = script.map_or_else(|| self.faults(kinds, nodes), |script| script.faults());
        Plan { script, faults, workloads, nodes, upgrades }
    }

    /// The fault list for the next run.
    fn faults(&self, workloads: &[Kind], nodes: u32) -> String {
        if let Some(faults) = &self.args.faults {
            return faults.clone();
        }
        if self.turn.is_multiple_of(2) && !self.impossible.contains(MIX) {
            return MIX.to_owned();
        }
        let rows = ROWS.iter().filter_map(|row| match row.counts {
            Counts::Kinds(kinds) => Some((row.share(&row.tally(&self.entries)), kinds.join(","))),
            Counts::Points(_) | Counts::Handovers | Counts::Mixed | Counts::Edge(_) => None,
        });
        let others = Fault::ALL.iter().filter(|fault| fault.row() == 0).map(|fault| (0.0_f64, fault.name().to_owned()));
        let is_possible = |list: &str| {
            !self.impossible.contains(list)
                && FaultSet::parse(list).is_ok_and(|set| set.faults.iter().all(|fault| suits(*fault, workloads, nodes)))
        };
        let possible = rows.chain(others).filter(|(_, list)| is_possible(list.as_str())).map(|(share, list)| {
            let run_count = self.entries.iter().filter(|entry| entry.faults_asked == list).count();
            (share.max(run_count as f64 * RUN_SHARE_MIN), list)
        });
        let least = possible.min_by(|one, other| one.0.total_cmp(&other.0));
        least.map_or(MIX.to_owned(), |(_, faults)| faults)
    }

    async fn one(&self, plan: &Plan) -> Result<Entry, String> {
        let seed = self.seed.wrapping_add(self.count);
        let name = format!("run-{}-{seed}", self.count);
        let before = self
            .args
            .arqon_before
            .as_ref()
            .filter(|_| plan.upgrades)
            .map(|file| ["--arqon-before".into(), file.into()]);
        let rate = self.args.rate.map(|rate| ["--rate".into(), rate.to_string().into()]);
        let time = match plan.script {
            Some(_) => SCRIPT_TIMEOUT,
            None if plan.faults == "none" => self.args.twin,
            None => self.args.time,
        };
        let spec = RunSpec {
            binary: self.binary.clone(),
            script: plan.script.map(|script| script.name),
            faults: plan.faults.clone(),
            workloads: plan.workloads.clone(),
            nodes: plan.nodes,
            seed,
            time,
            dir: self.args.dir.join(&name),
            arqon: self.args.arqon.clone(),
            more: before.into_iter().chain(rate).flatten().collect(),
            environment: Vec::new(),
        };
        let entry = Entry { commit: self.commit.clone(), ..child::run(&spec).await };
        ledger::append(&self.args.ledger, &entry)?;
        eprintln!("{}", line(&entry, seed));
        if entry.valid && !self.args.keep {
            self.archive_run(&spec.dir, &name);
        }
        Ok(entry)
    }

    /// Archives a valid run's history and deletes its directory. Keeps the directory if archiving fails.
    fn archive_run(&self, dir: &Path, name: &str) {
        let size_max = u64::from(self.args.histories) << 20;
        match archive::store(&dir.join("history.jsonl"), &self.args.dir.join(HISTORIES), name, size_max) {
            // Cleanup is best effort.
            Ok(_) => _ = std::fs::remove_dir_all(dir),
            Err(error) => eprintln!("keeping {}: {error}", dir.display()),
        }
    }
}

/// Whether the rotation advances after this run. A valid twin is followed by the run that needed it.
fn ends_turn(entry: &Entry, args: &SoakArgs) -> bool {
    !entry.valid || entry.faults_asked != "none" || args.faults.as_deref() == Some("none")
}

/// Whether a soak may choose this fault for these workloads and this many nodes.
fn suits(fault: Fault, workloads: &[Kind], nodes: u32) -> bool {
    let skips_damage = |kind: &Kind| matches!(kind, Kind::Append | Kind::Producers | Kind::Metadata | Kind::Shield);
    match fault {
        Fault::Upgrade => !workloads.iter().any(|kind| NOT_UPGRADED.contains(kind)),
        // The record must be on every node and in no archive, and no consumer may have to process it.
        Fault::BadRecordAll => nodes == 3 && workloads.iter().all(skips_damage),
        _ => fault.suits(workloads, true).is_ok(),
    }
}

/// A one-line summary of a run.
fn line(entry: &Entry, seed: u64) -> String {
    let proven: u64 = entry.faults.iter().map(|fault| fault.proven).sum();
    let outcome = match (entry.valid, entry.anomaly_counts.is_empty()) {
        (true, _) => "valid".to_owned(),
        (false, false) => format!("ANOMALIES {:?}", entry.anomaly_counts),
        (false, true) => format!("not counted: {}", entry.not_counted.join("; ")),
    };
    format!(
        "seed {seed} {} on {}, {} nodes: {proven} faults proven, {} writes acknowledged, {} stalls, {outcome}",
        entry.script.as_ref().unwrap_or(&entry.faults_asked),
        entry.workloads.join("+"),
        entry.nodes,
        entry.acked,
        entry.stalls.len()
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::child::tests::fake_binary;

    /// A fake `run` that writes a history and prints a valid verdict with one proven fault from the requested list.
    const VALID: &str = r#"
all=$*
while [ "$1" != --dir ]; do shift; done; dir=$2
echo '{"process":"nemesis","type":"info","f":"start","nodes":[1],"keys":["t/0"],"seed":7,"time":0}' > "$dir/history.jsonl"
set -- $all
while [ "$1" != --faults ]; do shift; done; faults=$2
while [ "$1" != --workload ]; do shift; done; workloads=$(echo "$2" | sed 's/,/","/g')
if [ "$faults" = none ]; then list=; else list="{\"kind\":\"${faults%%,*}\",\"injected\":1,\"proven\":1}"; fi
echo "{\"valid\":true,\"nodes\":3,\"workloads\":[\"$workloads\"],\"acked\":5,\"seconds\":1.0,\"faults\":[$list]}""#;

    fn args(dir: &std::path::Path) -> SoakArgs {
        SoakArgs {
            hours: 1.0,
            ledger: dir.join("ledger.jsonl"),
            time: Duration::from_secs(1),
            twin: Duration::from_secs(1),
            script: Vec::new(),
            histories: 1,
            faults: None,
            workload: Vec::new(),
            rate: None,
            nodes: Some(3),
            seed: Some(100),
            dir: dir.join("runs"),
            keep: false,
            arqon: None,
            arqon_before: None,
        }
    }

    /// The sorted file names in a directory.
    fn names(dir: &Path) -> Vec<String> {
        let entries = std::fs::read_dir(dir).unwrap();
        let mut names: Vec<String> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[tokio::test]
    async fn soak_runs_twins_first_and_resumes_from_the_ledger() {
        let dir = tempfile::tempdir().unwrap();
        let args = args(dir.path());
        let binary = fake_binary(dir.path(), VALID);
        // Limit by run count, because the number of runs in a given time depends on the machine.
        let soak = Soak::new(&args, binary.clone(), "c".into()).unwrap();
        let first = soak.run(|summary| summary.runs < 3).await.unwrap();
        assert_eq!(first, SoakSummary { runs: 3, invalid: 0 });
        let recorded = ledger::read(&args.ledger).unwrap();
        let are_fault_free: Vec<bool> = recorded.iter().map(|entry| entry.faults_asked == "none").collect();
        assert_eq!(are_fault_free, [true, false, false], "each workload's fault-free twin runs first: {recorded:?}");
        assert!(!recorded[1].faults.is_empty(), "{recorded:?}");
        let left = names(&args.dir);
        assert_eq!(left, ["histories"], "valid runs leave nothing else");
        let kept = names(&args.dir.join("histories"));
        assert_eq!(kept, ["run-0-100.jsonl.zst", "run-1-101.jsonl.zst", "run-2-102.jsonl.zst"]);
        assert_eq!(archive::load(&args.dir.join("histories").join(&kept[1])).unwrap().seed, Some(7));
        let soak = Soak::new(&args, binary, "c".into()).unwrap();
        assert_eq!(soak.run(|summary| summary.runs < 1).await.unwrap().runs, 1);
        let recorded = ledger::read(&args.ledger).unwrap();
        assert_eq!(recorded.len(), 4);
        assert_eq!(recorded[3].workloads, ["archive", "shield"], "the rotation continues");
        let resumed = Soak::new(&args, "unused".into(), "c".into()).unwrap();
        assert_eq!(resumed.plan().faults, MIX, "a twin in the ledger is not repeated");
    }

    #[test]
    fn rotation_runs_every_workload_on_three_and_five_nodes() {
        let dir = tempfile::tempdir().unwrap();
        let args = SoakArgs { nodes: None, ..args(dir.path()) };
        let mut soak = Soak::new(&args, "unused".into(), "c".into()).unwrap();
        let mut seen = BTreeSet::new();
        for turn in 0..4 * WORKLOADS.len() {
            soak.turn = turn;
            let Plan { workloads, nodes, .. } = soak.plan();
            seen.extend(workloads.into_iter().map(|name| (name, nodes)));
        }
        assert_eq!(seen.len(), 2 * Kind::ALL.len(), "{seen:?}");
    }

    #[test]
    fn soak_alternates_between_a_mix_and_the_least_covered_row() {
        let dir = tempfile::tempdir().unwrap();
        let args = args(dir.path());
        let mut soak = Soak::new(&args, "unused".into(), "c".into()).unwrap();
        assert_eq!(soak.faults(&[Kind::Append], 3), MIX);
        soak.turn = 1;
        let first = soak.faults(&[Kind::Append], 3);
        assert_eq!(first, "power-cut-all,power-cut-one");
        soak.impossible.insert(first);
        assert_eq!(soak.faults(&[Kind::Append], 3), "majority-swap", "unsupported faults are skipped");
        assert!(soak.impossible.contains("upgrade"), "no earlier release was given");
        let with = SoakArgs { arqon_before: Some("before".into()), ..args.clone() };
        assert!(!Soak::new(&with, "unused".into(), "c".into()).unwrap().impossible.contains("upgrade"));
    }

    #[test]
    fn scripts_rotate_after_the_twin_of_their_workloads() {
        let dir = tempfile::tempdir().unwrap();
        let script = |name: &str| Script::named(name).unwrap();
        let script = vec![script("power-cut-of-all"), script("flipped-bits")];
        let args = SoakArgs { script, ..args(dir.path()) };
        let mut soak = Soak::new(&args, "unused".into(), "c".into()).unwrap();
        let first = soak.plan();
        assert_eq!((first.script, first.faults.as_str()), (None, "none"));
        assert_eq!(first.workloads, ["append", "queue"]);
        let twin = Entry { commit: "c".into(), nodes: 3, workloads: first.workloads, valid: true, ..Entry::default() };
        soak.entries.push(twin);
        for (turn, name, faults) in [(1, "flipped-bits", "bit-flip,roll"), (2, "power-cut-of-all", "power-cut-all")] {
            soak.turn = turn;
            let plan = soak.plan();
            assert_eq!((plan.script.map(|script| script.name), plan.faults.as_str()), (Some(name), faults));
        }
    }

    #[tokio::test]
    async fn run_directory_is_kept_if_archiving_fails() {
        let dir = tempfile::tempdir().unwrap();
        let args = SoakArgs { faults: Some("none".into()), ..args(dir.path()) };
        std::fs::create_dir_all(&args.dir).unwrap();
        std::fs::write(args.dir.join(HISTORIES), "no directory").unwrap();
        let binary = fake_binary(dir.path(), VALID);
        let soak = Soak::new(&args, binary, "c".into()).unwrap();
        soak.run(|summary| summary.runs < 1).await.unwrap();
        assert!(args.dir.join("run-0-100/history.jsonl").is_file());
    }

    #[tokio::test]
    async fn soak_stops_after_repeated_runs_without_a_verdict() {
        let dir = tempfile::tempdir().unwrap();
        let args = args(dir.path());
        let binary = fake_binary(dir.path(), "echo 'error: no arqon' >&2; exit 1");
        let error = Soak::new(&args, binary, "c".into()).unwrap().run(|_| true).await.unwrap_err();
        assert!(error.contains("gave no verdict") && error.contains("no arqon"), "{error}");
    }
}
