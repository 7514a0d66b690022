//! Runs this binary, or the simulation, in a child process so that a failing run cannot take down its caller.

use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    process::Stdio,
    time::{Duration, Instant},
};

use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use tokio::{
    io::AsyncReadExt,
    process::{Child, Command},
    time::timeout,
};

use crate::{
    cluster::last_line,
    ledger::{self, Entry},
};

/// Time that a run may take in addition to its fault phase.
const RUN_GRACE_PERIOD: Duration = Duration::from_secs(420);
/// Time for a run to clean up after it is asked to stop.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(60);
/// Time for the last simulated run to finish after the overall time limit.
const SIMULATION_GRACE_PERIOD: Duration = Duration::from_secs(120);

/// The parameters of a child run.
#[derive(Clone, Debug)]
pub(crate) struct RunSpec {
    /// The executable with the `run` subcommand, normally this one.
    pub(crate) binary: PathBuf,
    /// A script replaces `faults` and `workloads`, and has its own length.
    pub(crate) script: Option<&'static str>,
    pub(crate) faults: String,
    pub(crate) workloads: Vec<String>,
    pub(crate) nodes: u32,
    pub(crate) seed: u64,
    /// How long to inject faults. For a script, the time limit.
    pub(crate) time: Duration,
    /// The run directory.
    pub(crate) dir: PathBuf,
    pub(crate) arqon: Option<PathBuf>,
    /// Extra arguments for `run`.
    pub(crate) more: Vec<OsString>,
    /// Environment variables, which the nodes inherit.
    pub(crate) environment: Vec<(String, String)>,
}

/// Executes a run without a twin and returns its ledger entry. A run without a verdict is inconclusive, and the entry
/// gives the reason.
pub(crate) async fn run(spec: &RunSpec) -> Entry {
    let verdict = match attempt(spec).await {
        Ok(verdict) => verdict,
        Err(reason) => Entry {
            seed: Some(spec.seed),
            nodes: spec.nodes as usize,
            workloads: spec.workloads.clone(),
            not_counted: vec![format!("no verdict: {reason}")],
            ..Entry::default()
        },
    };
    let script = spec.script.map(str::to_owned);
    Entry { unix_seconds: ledger::now(), faults_asked: spec.faults.clone(), script, ..verdict }
}

/// A running child. On drop it is sent SIGTERM and given time to clean up.
struct RunningChild(Child);

impl Drop for RunningChild {
    fn drop(&mut self) {
        let pid = self.0.id().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
        let Some(pid) = pid.filter(|_| matches!(self.0.try_wait(), Ok(None))) else { return };
        // It may have just exited.
        let _ = kill_process(pid, Signal::TERM);
        let end = Instant::now() + CLEANUP_TIMEOUT;
        // If it does not exit in time it is killed, and its reaper cleans up.
        while matches!(self.0.try_wait(), Ok(None)) && Instant::now() < end {
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

async fn attempt(spec: &RunSpec) -> Result<Entry, String> {
    std::fs::create_dir_all(&spec.dir).map_err(|error| format!("cannot create {}: {error}", spec.dir.display()))?;
    let errors = spec.dir.join("run.err");
    let file = std::fs::File::create(&errors).map_err(|error| format!("{}: {error}", errors.display()))?;
    let mut command = Command::new(&spec.binary);
    command.arg("run").arg("--json");
    match spec.script {
        Some(script) => command.args(["--script", script]),
        None => command.args(["--faults", &spec.faults, "--workload", &spec.workloads.join(",")]),
    };
    command.args(["--nodes", &spec.nodes.to_string(), "--seed", &spec.seed.to_string()]);
    if spec.script.is_none() {
        command.args(["--time", &crate::run::format_duration(spec.time)]);
    }
    command.arg("--no-twin").arg("--dir").arg(&spec.dir);
    if let Some(arqon) = &spec.arqon {
        command.arg("--arqon").arg(arqon);
    }
    command.args(&spec.more).envs(spec.environment.iter().map(|(name, value)| (name, value)));
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(file).kill_on_drop(true);
    let limit = spec.time + RUN_GRACE_PERIOD;
    let to_error = |error: std::io::Error| format!("cannot run {}: {error}", spec.binary.display());
    let mut child = RunningChild(command.spawn().map_err(to_error)?);
    let stdout = child.0.stdout.take();
    let run = async {
        let mut text = Vec::new();
        if let Some(mut stdout) = stdout {
            stdout.read_to_end(&mut text).await?;
        }
        Ok::<_, std::io::Error>((text, child.0.wait().await?))
    };
    let (text, status) = match timeout(limit, run).await {
        Ok(ended) => ended.map_err(to_error)?,
        Err(_) => return Err(format!("the run did not finish within {} s", limit.as_secs())),
    };
    serde_json::from_slice(&text).map_err(|_| format!("{}; the run exited with {status}", last_line(&errors)))
}

/// The fields used from the report of a simulated run.
#[derive(Debug, Deserialize)]
pub(crate) struct Simulated {
    pub(crate) seed: u64,
    /// Violated invariants, each with a description.
    pub(crate) broken: Vec<(String, String)>,
}

/// Runs the simulation `binary` for `time` plus a grace period, and returns its reports.
///
/// # Errors
/// It cannot be started, times out, or prints no report.
pub(crate) async fn simulate(
    binary: &Path,
    arguments: &[String],
    environment: Option<(&str, &str)>,
    time: Duration,
) -> Result<Vec<Simulated>, String> {
    let mut command = Command::new(binary);
    command.args(["run", "--json"]).args(arguments).envs(environment);
    command.stdin(Stdio::null()).kill_on_drop(true);
    let time_limit = time + SIMULATION_GRACE_PERIOD;
    let output = match timeout(time_limit, command.output()).await {
        Ok(Ok(output)) => output,
        Ok(Err(error)) => return Err(format!("cannot run {}: {error}", binary.display())),
        Err(_) => return Err(format!("the simulation did not finish within {} s", time_limit.as_secs())),
    };
    let text = String::from_utf8_lossy(&output.stdout);
    let reports: Result<Vec<Simulated>, _> = text.lines().map(serde_json::from_str).collect();
    match reports {
        Ok(reports) if !reports.is_empty() => Ok(reports),
        _ => Err(format!("the simulation failed: {}", String::from_utf8_lossy(&output.stderr).trim())),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Installs a fake binary that runs the shell `script`.
    pub(crate) fn fake_binary(dir: &Path, script: &str) -> PathBuf {
        let text = dir.join("script");
        let path = dir.join("program");
        std::fs::write(&text, format!("#!/bin/sh\n{script}\n")).unwrap();
        // Copy it in another process: a file that this process has open for writing cannot be executed.
        let installed = std::process::Command::new("install").args(["-m", "755"]).arg(&text).arg(&path).status();
        assert!(installed.unwrap().success());
        path
    }

    pub(crate) fn spec(binary: PathBuf, dir: &Path) -> RunSpec {
        RunSpec {
            binary,
            script: None,
            faults: "kill".into(),
            workloads: vec!["append".into()],
            nodes: 3,
            seed: 7,
            time: Duration::from_secs(1),
            dir: dir.join("run"),
            arqon: None,
            more: Vec::new(),
            environment: vec![("ARQON_PLANTED".into(), "bug".into())],
        }
    }

    #[tokio::test]
    async fn child_gets_its_arguments_and_its_verdict_is_parsed() {
        let dir = tempfile::tempdir().unwrap();
        let script = r#"echo "$* $ARQON_PLANTED" >&2; echo '{"valid":true,"seed":7,"acked":5,"faults":[]}'; exit 0"#;
        let spec = spec(fake_binary(dir.path(), script), dir.path());
        let entry = run(&spec).await;
        assert!(entry.valid && entry.acked == 5 && entry.faults_asked == "kill", "{entry:?}");
        let asked = std::fs::read_to_string(spec.dir.join("run.err")).unwrap();
        assert!(
            asked.starts_with("run --json --faults kill --workload append --nodes 3 --seed 7 --time 1s --no-twin"),
            "{asked}"
        );
        assert!(asked.trim_end().ends_with(" bug"), "{asked}");
    }

    #[tokio::test]
    async fn script_run_passes_only_the_script_name() {
        let dir = tempfile::tempdir().unwrap();
        let binary = fake_binary(dir.path(), r#"echo "$*" >&2; echo '{"valid":true}'"#);
        let spec = RunSpec { script: Some("flipped-bits"), ..spec(binary, dir.path()) };
        let entry = run(&spec).await;
        assert_eq!((entry.script.as_deref(), entry.faults_asked.as_str()), (Some("flipped-bits"), "kill"));
        let asked = std::fs::read_to_string(spec.dir.join("run.err")).unwrap();
        assert!(asked.starts_with("run --json --script flipped-bits --nodes 3 --seed 7 --no-twin --dir "), "{asked}");
    }

    /// A parent is stopped while it waits for a child run. If the child were killed at once, it would leak its
    /// namespaces and disks.
    #[tokio::test]
    async fn cancelled_run_cleans_up_before_drop_returns() {
        let dir = tempfile::tempdir().unwrap();
        let begun = dir.path().join("begun");
        let script = format!(
            "trap 'sleep 0.3; echo done >&2; exit 1' TERM; touch {}; while :; do sleep 0.05; done",
            begun.display()
        );
        let spec = spec(fake_binary(dir.path(), &script), dir.path());
        {
            let mut child = std::pin::pin!(run(&spec));
            while !begun.exists() {
                assert!(
                    timeout(Duration::from_millis(10), child.as_mut()).await.is_err(),
                    "the run must not exit on its own"
                );
            }
        }
        assert_eq!(std::fs::read_to_string(spec.dir.join("run.err")).unwrap(), "done\n");
    }

    #[tokio::test]
    async fn run_without_a_verdict_is_inconclusive_with_a_reason() {
        let dir = tempfile::tempdir().unwrap();
        let spec = spec(fake_binary(dir.path(), "echo 'error: no root here' >&2; exit 1"), dir.path());
        let entry = run(&spec).await;
        assert!(!entry.valid && entry.not_counted[0].starts_with("no verdict: error: no root here"), "{entry:?}");
    }
}
