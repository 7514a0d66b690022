//! `arqon-jepsen run`: starts a cluster and workloads, injects faults, and checks the history.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use tokio::{task::JoinSet, time::sleep};

use crate::{
    check::{ANOMALIES, RESUME_SECONDS_MAX, Verdict, check_history},
    child::{self, RunSpec},
    cluster::{Binary, Cluster, Options, find_arqon, find_planted},
    disk::DiskKind,
    fault::{Binaries, Fault, FaultSet, Nemesis, Plan, SCRIPTS, Script, parse_point},
    history::{History, Line, Writer},
    host::{ClaimGuard, Machine, Requirement},
    ledger::{self, Entry, Twin},
    memory,
    report::{self, Origin},
    workload::{self, Setup, Workload},
};

/// Partitions per topic, so that each node leads one.
const PARTITION_COUNT: u32 = 3;
/// The replication factor, even with more nodes.
const REPLICATION: u32 = 3;
/// Spare nodes for membership changes.
const SPARE_COUNT: u32 = 1;
/// Fault-free time before the first fault and after the last.
const QUIET_TIME: Duration = Duration::from_secs(2);
/// Maximum duration of a run.
const TIME_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// Arguments of `run`.
#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  arqon-jepsen run --faults kill,partition-halves --time 60s\n  arqon-jepsen run --faults mix \
 --workload append,queue --seed 7 --json\n  arqon-jepsen run --faults upgrade,roll --arqon-before FILE --time \
 90s\n  arqon-jepsen run --script flipped-bits --ledger ledger.jsonl\n\nThe same workloads first run without \
 faults (the twin), and that run must pass too."
)]
pub struct RunArgs {
    /// How long to inject faults, such as 30s, 5m or 1h
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = parse_time)]
    time: Duration,
    /// Fault names, scorecard row numbers, `mix`, `mix-all`, `ci` or `none`, comma-separated
    #[arg(long, value_name = "LIST", default_value = "mix")]
    faults: String,
    /// Run a fixed sequence of faults, which sets its own workload and rate
    #[arg(long, value_name = "NAME", value_parser = Script::named, conflicts_with_all = ["faults", "workload", "rate", "time"])]
    script: Option<Script>,
    /// Workloads, comma-separated
    #[arg(long, value_name = "LIST", value_enum, value_delimiter = ',', default_value = "append")]
    workload: Vec<workload::Kind>,
    /// Number of nodes: 3 or 5
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = parse_nodes)]
    nodes: u32,
    /// Seed for the choice of faults, victims and timing [default: random]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
    /// Duration of the fault-free twin run, such as 10s
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = parse_time)]
    twin: Duration,
    /// Skip the fault-free twin run
    #[arg(long, conflicts_with = "twin")]
    no_twin: bool,
    /// Record the run in this ledger
    #[arg(long, value_name = "FILE")]
    ledger: Option<PathBuf>,
    /// Operations per second for each workload
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    rate: u32,
    /// Kind of disk for the nodes [default: one that supports the faults]
    #[arg(long, value_name = "KIND", value_enum)]
    disk: Option<DiskKind>,
    /// Directory for the history, logs, report and data; created if missing [default: a new one for each run]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Path to arqon [default: next to this binary; built if missing]
    #[arg(long, value_name = "FILE")]
    arqon: Option<PathBuf>,
    /// Path to an earlier release of arqon, which `upgrade` starts from and rolls back to
    #[arg(long, value_name = "FILE")]
    arqon_before: Option<PathBuf>,
    /// Path to the arqon build with crash points, for `fail-point` [default: arqon-planted next to this binary]
    #[arg(long, value_name = "FILE")]
    planted: Option<PathBuf>,
    /// Crash points for `fail-point`, comma-separated [default: all]
    #[arg(long, value_name = "LIST", value_delimiter = ',', value_parser = parse_point)]
    points: Vec<String>,
    /// Keep the nodes' data even if the run is valid
    #[arg(long)]
    keep: bool,
    /// Print the verdict as one JSON document
    #[arg(long)]
    pub json: bool,
}

/// Parses `250ms`, `30s`, `5m` or `1h`.
///
/// # Errors
/// The text is not a duration, or is zero or longer than a week.
pub fn parse_time(text: &str) -> Result<Duration, String> {
    let time = humantime::parse_duration(text)
        .map_err(|error| format!("{error}; expected a duration such as 250ms, 30s, 5m or 1h"))?;
    match !time.is_zero() && time <= TIME_MAX {
        true => Ok(time),
        false => Err("must be more than 0 and at most a week".to_owned()),
    }
}

/// Formats a duration so that [`parse_time`] can read it.
pub(crate) fn format_duration(time: Duration) -> String {
    humantime::format_duration(time).to_string().replace(' ', "")
}

pub(crate) fn parse_nodes(text: &str) -> Result<u32, String> {
    match text {
        "3" => Ok(3),
        "5" => Ok(5),
        _ => Err("must be 3 or 5".to_owned()),
    }
}

/// The result of a run.
pub struct Run {
    /// What the checkers found.
    pub verdict: Verdict,
    /// The history on disk.
    pub history: PathBuf,
    /// The command that repeats the run's choices.
    pub replay: String,
    /// The fault-free twin; `None` if this run has no faults or the twin was skipped.
    pub twin: Option<Twin>,
}

impl Run {
    /// Where the verdict came from.
    #[must_use]
    pub fn origin(&self) -> Origin<'_> {
        Origin { history: &self.history, replay: Some(&self.replay), twin: self.twin.as_ref() }
    }
}

/// The nodes' data directory. Unless kept, it is deleted on drop, so that an interrupted run leaves nothing behind.
struct Data {
    path: PathBuf,
    keep: bool,
}

impl Drop for Data {
    fn drop(&mut self) {
        if !self.keep {
            // Cleanup is best effort and does not affect the verdict.
            let _ = std::fs::remove_dir_all(&self.path);
        }
    }
}

/// A run's settings, adjusted to what the machine supports.
struct Attempt {
    args: RunArgs,
    seed: u64,
    choice: FaultSet,
    /// Requested faults that this machine cannot inject.
    not_run: Vec<String>,
    twin: Option<Twin>,
    machine: Machine,
    /// The binary that the nodes start with.
    arqon: PathBuf,
    binaries: Option<Binaries>,
    data: PathBuf,
}

/// Executes and checks one run. The nodes' data is kept for inspection if the run fails or is not valid.
///
/// # Errors
/// There is no verdict, because the binary is missing, the cluster failed, or the history is unusable.
pub async fn run(mut args: RunArgs) -> Result<Run, String> {
    if let Some(script) = args.script {
        (args.faults, args.workload, args.rate) = (script.faults(), script.workloads.to_vec(), script.rate);
    }
    let seed = args.seed.unwrap_or_else(|| u64::from(rand::random::<u32>()));
    let replay = replay(&args, seed);
    let machine = Machine::probe(args.arqon_before.is_some(), find_planted(args.planted.as_deref()));
    let (choice, not_run) = possible(&args, &machine)?;
    let dir = run_directory(args.dir.as_deref(), seed)?;
    let history_path = dir.join("history.jsonl");
    report::progress(args.json, &format!("seed {seed}, history {}", history_path.display()));
    report::progress(args.json, &format!("replay: {replay}"));
    let own = std::env::current_exe().map_err(|error| format!("cannot find the path of this binary: {error}"))?;
    let newest = find_arqon(args.arqon.clone()).await.map_err(|error| error.to_string())?;
    let commit = match &args.ledger {
        Some(ledger) => Some(ledger_commit(ledger, &newest).await?),
        None => None,
    };
    let twin = match args.no_twin || choice.faults.is_empty() {
        true => None,
        false => Some(run_twin(&args, seed, &own, &dir).await),
    };
    let mut data = Data { path: dir.join("data"), keep: args.keep };
    std::fs::create_dir_all(&data.path).map_err(|error| format!("cannot create {}: {error}", data.path.display()))?;
    // Declared after `data`, so that the mounts are released before the directory is deleted.
    let guard = match machine.has(Requirement::Network) {
        Ok(()) => Some(ClaimGuard::take(&data.path, &own).map_err(|error| error.to_string())?),
        Err(reason) => {
            report::progress(args.json, &format!("running all nodes on loopback: {reason}"));
            None
        }
    };
    let is_upgrade = choice.faults.contains(&Fault::Upgrade);
    let binaries = match args.arqon_before.as_deref().filter(|_| is_upgrade) {
        Some(before) => Some(upgrade_binaries(before, &newest).await?),
        None => None,
    };
    let arqon = binaries.as_ref().map_or(newest, |binaries| binaries.before.path.clone());
    let history = Arc::new(Writer::create(&history_path).map_err(|error| error.to_string())?);
    let attempt = Attempt { args, seed, choice, not_run, twin, machine, arqon, binaries, data: data.path.clone() };
    let verdict = attempt.make(guard.as_ref(), own, &history, &history_path, &dir, &replay).await;
    data.keep |= !verdict.as_ref().is_ok_and(|verdict| verdict.valid);
    drop(guard);
    let Attempt { args, twin, .. } = attempt;
    let run = Run { verdict: verdict?, history: history_path, replay, twin };
    if let Some((path, commit)) = args.ledger.as_ref().zip(commit) {
        let noted = ledger::append(path, &entry(&run, &args, commit));
        noted.map_err(|error| format!("{error}; the verdict is in {}", dir.join("verdict.json").display()))?;
    }
    Ok(run)
}

/// Runs the same workloads without faults in a child process.
async fn run_twin(args: &RunArgs, seed: u64, own: &Path, dir: &Path) -> Twin {
    report::progress(args.json, &format!("running the fault-free twin for {}", format_duration(args.twin)));
    let mut more = vec!["--rate".to_owned(), args.rate.to_string()];
    if let Some(disk) = args.disk.and_then(|disk| clap::ValueEnum::to_possible_value(&disk)) {
        more.extend(["--disk".to_owned(), disk.get_name().to_owned()]);
    }
    let spec = RunSpec {
        binary: own.to_owned(),
        script: None,
        faults: "none".to_owned(),
        workloads: args.workload.iter().map(|kind| kind.name().to_owned()).collect(),
        nodes: args.nodes,
        seed,
        time: args.twin,
        dir: dir.join("twin"),
        arqon: args.arqon.clone(),
        more: more.into_iter().map(Into::into).collect(),
        environment: Vec::new(),
    };
    let twin = Twin::from(child::run(&spec).await);
    let message = twin.invalid_reason().unwrap_or_else(|| "the fault-free twin is valid".to_owned());
    report::progress(args.json, &message);
    twin
}

/// The commit under which to record a run of `arqon`. Also validates the ledger, so that a bad one fails before the
/// run.
pub(crate) async fn ledger_commit(path: &Path, arqon: &Path) -> Result<String, String> {
    ledger::read(path)?;
    let binary = Binary::identify(arqon).await.map_err(|error| error.to_string())?;
    Ok(ledger::commit(&binary.version))
}

/// Builds the ledger entry for a run.
fn entry(run: &Run, args: &RunArgs, commit: String) -> Entry {
    let verdict: Entry = serde_json::from_str(&report::json(&run.verdict, &run.origin()))
        .expect("a ledger entry uses the verdict's field names");
    let script = args.script.map(|script| script.name.to_owned());
    Entry { unix_seconds: ledger::now(), commit, faults_asked: args.faults.clone(), script, ..verdict }
}

/// Identifies the two binaries of a rolling upgrade, which must report different versions.
async fn upgrade_binaries(before: &Path, after: &Path) -> Result<Binaries, String> {
    let identify = async |path: &Path| {
        // Canonicalize, to match the path that the kernel reports for a process.
        let path = path.canonicalize().map_err(|error| format!("{}: {error}", path.display()))?;
        Binary::identify(&path).await.map_err(|error| error.to_string())
    };
    let before = identify(before).await?;
    let after = identify(after).await?;
    if before.version == after.version {
        let before_path = before.path.display();
        let after_path = after.path.display();
        return Err(format!(
            "--arqon-before {before_path}: same version as {after_path} ({}); pass an earlier release",
            after.version
        ));
    }
    Ok(Binaries { before, after })
}

fn replay(args: &RunArgs, seed: u64) -> String {
    let mut text = format!("cargo run --release -p arqon-jepsen -- run --seed {seed} --nodes {}", args.nodes);
    if let Some(script) = args.script {
        text.push_str(&format!(" --script {}", script.name));
    } else {
        let workloads = args.workload.iter().map(|kind| kind.name()).collect::<Vec<_>>().join(",");
        let time = format_duration(args.time);
        let faults = &args.faults;
        let rate = args.rate;
        text.push_str(&format!(" --time {time} --faults {faults} --workload {workloads} --rate {rate}"));
    }
    if let Some(disk) = args.disk.and_then(|disk| clap::ValueEnum::to_possible_value(&disk)) {
        text.push_str(&format!(" --disk {}", disk.get_name()));
    }
    let files = [("arqon", &args.arqon), ("arqon-before", &args.arqon_before), ("planted", &args.planted)];
    for (name, path) in files.into_iter().filter_map(|(name, path)| Some((name, path.as_ref()?))) {
        text.push_str(&format!(" --{name} {}", path.display()));
    }
    if !args.points.is_empty() {
        text.push_str(&format!(" --points {}", args.points.join(",")));
    }
    text
}

/// Returns the requested faults that this machine supports, and a message for each of the others.
fn possible(args: &RunArgs, machine: &Machine) -> Result<(FaultSet, Vec<String>), String> {
    let mut choice = FaultSet::parse(&args.faults).map_err(|reason| format!("--faults: {reason}"))?;
    let wanted = choice.faults.len();
    let mut missing = Vec::new();
    choice.faults.retain(|fault| {
        match fault.possible(machine).and_then(|()| fault.suits(&args.workload, wanted == 1)) {
            Ok(()) => true,
            Err(reason) => {
                missing.push(format!("row {} not run, {fault}: {reason}", fault.row()));
                false
            }
        }
    });
    for line in &missing {
        report::progress(args.json, line);
    }
    match missing.first() {
        Some(line) if missing.len() == wanted => Err(line.clone()),
        _ => Ok((choice, missing)),
    }
}

impl Attempt {
    /// Executes the run. The nodes are stopped when this returns or is dropped.
    async fn make(
        &self,
        guard: Option<&ClaimGuard>,
        own: PathBuf,
        history: &Arc<Writer>,
        history_path: &Path,
        dir: &Path,
        replay: &str,
    ) -> Result<Verdict, String> {
        let has_clock = self.choice.faults.iter().any(|fault| fault.needs().contains(&Requirement::Clock));
        let changes = self.choice.faults.iter().any(|fault| matches!(fault, Fault::Membership | Fault::Join));
        let disk = match self.args.disk {
            Some(disk) => disk,
            None => self.choice.disk(&self.machine, self.seed)?,
        };
        let options = Options {
            arqon: self.arqon.clone(),
            binary: own,
            dir: self.data.clone(),
            node_count: self.args.nodes,
            spare_count: if changes { SPARE_COUNT } else { 0 },
            disk,
            claim: guard.map(ClaimGuard::claim),
            tls: self.choice.faults.contains(&Fault::ForeignCa),
            plain_io: false,
            kafka: self.args.workload.contains(&workload::Kind::Kafka),
            archive: self.args.workload.contains(&workload::Kind::Archive),
            faketime: self.machine.faketime().filter(|_| has_clock).map(Path::to_owned),
        };
        let mut cluster = Cluster::start_on(&options).await.map_err(|error| error.to_string())?;
        let made = self.work(&mut cluster, history).await;
        // The report includes the logs but not the data.
        for number in cluster.nodes().into_iter().chain(cluster.spares().to_vec()) {
            if let Ok(log) = cluster.log(number) {
                // A spare that never started has no log.
                let _ = std::fs::copy(log, dir.join(format!("node-{number}.log")));
            }
        }
        let inconclusive_reasons = made?;
        history.finish().map_err(|error| error.to_string())?;
        report::progress(self.args.json, "checking the history");
        let loaded = History::load(history_path).map_err(|error| error.to_string())?;
        let mut verdict = check_history(&loaded);
        self.apply_requirements(&mut verdict);
        for reason in inconclusive_reasons {
            verdict.mark_inconclusive(reason);
        }
        let origin = Origin { history: history_path, replay: Some(replay), twin: self.twin.as_ref() };
        report::write(dir, &loaded, &verdict, &origin)?;
        if !verdict.valid || self.args.keep {
            cluster.keep_data().await.map_err(|error| error.to_string())?;
        }
        Ok(verdict)
    }

    /// Applies the requirements that the history does not show: every supported fault of `ci` must be proven, and the
    /// twin must be valid.
    fn apply_requirements(&self, verdict: &mut Verdict) {
        if self.choice.requires_each {
            verdict.must_prove(self.choice.faults.iter().map(|fault| fault.name()));
        }
        if let Some(invalid_reason) = self.twin.as_ref().and_then(Twin::invalid_reason) {
            verdict.mark_inconclusive(invalid_reason);
        }
    }

    /// Runs the workloads and the faults. Returns the workloads' reasons why the run is inconclusive.
    async fn work(&self, cluster: &mut Cluster, history: &Arc<Writer>) -> Result<Vec<String>, String> {
        let quiet = self.args.json;
        let shield = match self.args.workload.contains(&workload::Kind::Shield) {
            true => cluster.start_shield().await.map_err(|error| error.to_string())?,
            false => String::new(),
        };
        let setup = Setup {
            shield,
            server: cluster.server().to_owned(),
            kafka: cluster.kafka(),
            controls: cluster.controls(),
            ca: cluster.ca().map(<[u8]>::to_vec),
            token: cluster.token().to_owned(),
            token_key: cluster.token_key().to_owned(),
            tenant: cluster.tenant().to_owned(),
            nodes: cluster.nodes(),
            replication: REPLICATION,
            partition_count: PARTITION_COUNT,
            rate: self.args.rate,
            seed: self.seed,
        };
        let kinds = &self.args.workload;
        let keys: Vec<String> = kinds.iter().flat_map(|kind| setup.keys(*kind)).collect();
        let names = kinds.iter().map(|kind| kind.name().to_owned()).collect();
        history.record(Line::start(setup.nodes.clone(), keys.clone(), self.seed, names));
        for reason in &self.not_run {
            history.record(Line { detail: Some(reason.clone()), ..Line::nemesis("not-run") });
        }
        let mut watch = JoinSet::new();
        watch.spawn(memory::watch(cluster.running(), history.clone()));
        let mut workloads = Vec::new();
        for kind in kinds {
            let started = Workload::start(*kind, setup.clone(), history.clone()).await;
            workloads.push(started.map_err(|error| error.to_string())?);
        }
        sleep(QUIET_TIME).await;
        let what = match self.args.script {
            Some(script) => format!("script {}", script.name),
            None => format!("faults for {}", format_duration(self.args.time)),
        };
        report::progress(quiet, &format!("{} nodes are running; {what}", self.args.nodes));
        let plan = Plan {
            seed: self.seed,
            choice: self.choice.clone(),
            time: self.args.time,
            replication: REPLICATION,
            topics: kinds.iter().flat_map(|kind| setup.topics(*kind)).collect(),
            keys,
            may_partition: self.machine.has(Requirement::Filter).is_ok(),
            binaries: self.binaries.clone(),
            script: self.args.script,
            planted: self.machine.planted().map(Path::to_owned),
            points: self.args.points.clone(),
            quiet,
        };
        Nemesis::new(cluster, history.clone(), plan).run().await.map_err(|error| error.to_string())?;
        report::progress(quiet, "all nodes are running; waiting for writes to resume");
        // Wait slightly longer than the checker allows, so that it can report late writes.
        let limit = Duration::from_secs(RESUME_SECONDS_MAX + 2);
        for workload in &workloads {
            workload.resume(limit).await;
        }
        sleep(QUIET_TIME).await;
        let mut inconclusive_reasons = Vec::new();
        for workload in &workloads {
            inconclusive_reasons.extend(workload.inconclusive_reason().await);
        }
        // Its rebalances move the replicas that the other workloads are about to read.
        if let Some(index) = kinds.iter().position(|kind| *kind == workload::Kind::Reshape) {
            workloads.remove(index).finish().await.map_err(|error| error.to_string())?;
        }
        report::progress(quiet, "reading every replica to its end");
        let mut ends = JoinSet::new();
        for workload in workloads {
            ends.spawn(workload.finish());
        }
        while let Some(ended) = ends.join_next().await {
            match ended {
                Ok(finished) => finished.map_err(|error| error.to_string())?,
                Err(error) => return Err(format!("a workload ended early: {error}")),
            }
        }
        Ok(inconclusive_reasons)
    }
}

fn run_directory(given: Option<&Path>, seed: u64) -> Result<PathBuf, String> {
    let fresh = || std::env::temp_dir().join(format!("arqon-jepsen-{seed}-{}", std::process::id()));
    let dir = given.map_or_else(fresh, Path::to_owned);
    if dir.join("data").exists() {
        return Err(format!(
            "--dir {}: contains data from an earlier run; remove it or choose another directory",
            dir.display()
        ));
    }
    std::fs::create_dir_all(&dir).map_err(|error| format!("cannot create {}: {error}", dir.display()))?;
    // An absolute path can be pasted into commands run from other directories.
    std::path::absolute(&dir).map_err(|error| format!("{}: {error}", dir.display()))
}

/// Lists the workloads, faults, scripts and anomalies, and marks the faults that this machine does not support.
#[must_use]
pub fn list(previous: bool, planted: Option<&Path>) -> String {
    let machine = Machine::probe(previous, find_planted(planted));
    let mut lines = vec!["workloads:".to_owned()];
    lines.extend(workload::Kind::ALL.iter().map(|kind| format!("     {:18} {}", kind.name(), kind.purpose())));
    lines.push("faults (scorecard row, name):".to_owned());
    for fault in Fault::ALL {
        let row = if fault.row() == 0 { "  ".to_owned() } else { format!("{:2}", fault.row()) };
        let not = fault.possible(&machine).err().map_or_else(String::new, |reason| format!(" [NOT HERE: {reason}]"));
        lines.push(format!("  {row} {:18} {}{not}", fault.name(), fault.about()));
    }
    lines.push("  20 mix                compatible faults up to clock-strobe, several at a time".to_owned());
    lines.push("  20 mix-all            the same with all compatible faults".to_owned());
    lines.push("scripts (fixed sequences of faults, for --script):".to_owned());
    lines.extend(SCRIPTS.iter().map(|script| format!("     {:18} {}", script.name, script.about)));
    lines.push("anomalies (checked in every run):".to_owned());
    lines.extend(ANOMALIES.iter().map(|(name, meaning)| format!("     {name:20} {meaning}")));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_need_a_unit_and_round_trip() {
        assert_eq!(parse_time("30s"), Ok(Duration::from_secs(30)));
        assert_eq!(parse_time("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(parse_time("1m30s"), Ok(Duration::from_secs(90)));
        for wrong in ["", "30", "s", "-1s", "0s", "1e99h", "8days"] {
            assert!(parse_time(wrong).is_err(), "{wrong}");
        }
        for time in [Duration::from_millis(500), Duration::from_secs(90)] {
            assert_eq!(parse_time(&format_duration(time)), Ok(time));
        }
    }

    #[test]
    fn directory_with_data_from_an_earlier_run_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(run_directory(Some(dir.path()), 1).unwrap(), dir.path());
        std::fs::create_dir(dir.path().join("data")).unwrap();
        assert!(run_directory(Some(dir.path()), 1).unwrap_err().contains("earlier run"));
    }
}
