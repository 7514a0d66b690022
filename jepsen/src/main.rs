//! The `arqon-jepsen` command line. The library has the overview.

use std::{
    io::Write,
    path::{Path, PathBuf},
    process::ExitCode,
};

use arqon_jepsen::{
    ControlsArgs, EdgeArgs, FoundArgs, Origin, RunArgs, ScorecardArgs, SoakArgs, Verdict, check_history, clean,
    controls, edge, found, json, list, load_history, reap, run, scorecard, serve_disk, soak, text, write_report,
};
use clap::{Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};

/// Fault tests of ArqonBus on real processes.
///
/// Exit codes: 0 if the run is valid; 1 if it has an anomaly, is inconclusive or has no verdict; 2 for a usage error.
#[derive(Parser)]
#[command(name = "arqon-jepsen", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a cluster under load, inject faults, heal them and check the history
    Run(RunArgs),
    /// List workloads, faults, scripts and anomalies, marking faults that this machine does not support
    List {
        /// Path to an earlier release of arqon, as for `run`
        #[arg(long, value_name = "FILE")]
        arqon_before: Option<PathBuf>,
        /// Path to the arqon build with crash points, as for `run`
        #[arg(long, value_name = "FILE")]
        planted: Option<PathBuf>,
    },
    /// Remove the namespaces, mounts and loop devices left by killed runs
    Clean,
    /// Clean up when standard input ends
    #[command(hide = true)]
    Reap {
        /// The run's claim file
        claim: PathBuf,
    },
    /// Serve a disk until standard input ends
    #[command(hide = true)]
    Disk {
        /// The backing directory
        store: PathBuf,
        /// The mount point
        mount: PathBuf,
    },
    /// Check a stored history for anomalies
    #[command(after_help = "Examples:\n  arqon-jepsen check history.jsonl --json\n  \
        arqon-jepsen check jepsen-runs/histories/run-3-70003.jsonl.zst")]
    Check {
        /// The history as JSON lines; zstd-compressed if the name ends in .zst
        history: PathBuf,
        /// Print the verdict as one JSON document
        #[arg(long)]
        json: bool,
        /// Write plots, a timeline and an HTML page next to the history
        #[arg(long)]
        report: bool,
    },
    /// Repeat runs for hours and record each in a ledger
    Soak(SoakArgs),
    /// Print a ledger's results as a Markdown page
    Scorecard(ScorecardArgs),
    /// Verify that the tests catch deliberately planted bugs
    Controls(ControlsArgs),
    /// Rerun the seeds that have found bugs
    Found(FoundArgs),
    /// Test the Shield (WebSocket gateway) with malformed frames, invalid tokens and failing policies
    Edge(EdgeArgs),
}

fn main() -> ExitCode {
    match Arguments::parse().command {
        Command::Check { history, json, report } => check(&history, json, report),
        Command::Scorecard(args) => match scorecard(&args) {
            Ok(table) => {
                print_text(table.trim_end());
                ExitCode::SUCCESS
            }
            Err(error) => failed(&error),
        },
        Command::Soak(args) => match until_stopped(soak(&args)) {
            Ok(summary) => {
                print_text(&format!("{} runs, {} with anomalies", summary.runs, summary.invalid));
                if summary.invalid == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
            }
            Err(error) => failed(&error),
        },
        Command::Controls(args) => print_outcome(until_stopped(controls(&args))),
        Command::Found(args) => print_outcome(until_stopped(found(&args))),
        Command::Edge(args) => match until_stopped(edge(args)) {
            Ok(output) => {
                print_text(&output);
                ExitCode::SUCCESS
            }
            Err(error) => failed(&error),
        },
        Command::Run(args) => {
            let as_json = args.json;
            match until_stopped(run(args)) {
                Ok(run) => show(&run.verdict, &run.origin(), as_json),
                Err(error) => failed(&error),
            }
        }
        Command::List { arqon_before, planted } => {
            print_text(&list(arqon_before.is_some(), planted.as_deref()));
            ExitCode::SUCCESS
        }
        Command::Clean => match clean() {
            Ok(runs) => {
                print_text(&format!("cleaned up after {} runs", runs.len()));
                ExitCode::SUCCESS
            }
            Err(error) => failed(&error),
        },
        Command::Reap { claim } => reap(&claim).map_or_else(|error| failed(&error), |()| ExitCode::SUCCESS),
        Command::Disk { store, mount } => match serve_disk(&store, &mount) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => failed(&format!("disk {}: {error}", mount.display())),
        },
    }
}

/// Checks a stored history from any source.
fn check(history: &Path, as_json: bool, report: bool) -> ExitCode {
    let loaded = match load_history(history) {
        Ok(loaded) => loaded,
        Err(error) => return failed(&error.to_string()),
    };
    let verdict = check_history(&loaded);
    if report {
        let dir = history.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
        match write_report(dir, &loaded, &verdict, &Origin::of(history)) {
            Ok(page) => eprintln!("report: {}", page.display()),
            Err(error) => return failed(&error),
        }
    }
    show(&verdict, &Origin::of(history), as_json)
}

/// Runs `what` until it finishes or a signal arrives. Dropping it cleans up its nodes, hosts and child runs.
fn until_stopped<T>(what: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    let runtime = tokio::runtime::Runtime::new().map_err(|error| format!("cannot start the async runtime: {error}"))?;
    runtime.block_on(async {
        tokio::select! {
            // Install the signal handlers before any work starts.
            biased;
            stopped = stop_signal() => Err(stopped),
            ended = what => ended,
        }
    })
}

async fn stop_signal() -> String {
    let (Ok(mut terminate), Ok(mut interrupt)) = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        return "cannot listen for signals".to_owned();
    };
    tokio::select! {
        _ = terminate.recv() => "stopped by SIGTERM".to_owned(),
        _ = interrupt.recv() => "stopped by Ctrl-C".to_owned(),
    }
}

fn show(verdict: &Verdict, origin: &Origin<'_>, as_json: bool) -> ExitCode {
    let shown = if as_json { json(verdict, origin) } else { text(verdict, origin) };
    print_text(&shown);
    if verdict.valid { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Prints the output and converts the success flag to an exit code.
fn print_outcome(output: Result<(String, bool), String>) -> ExitCode {
    match output {
        Ok((shown, is_good)) => {
            print_text(&shown);
            if is_good { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => failed(&error),
    }
}

/// Prints text, ignoring a closed pipe such as from `head`.
fn print_text(text: &str) {
    drop(writeln!(std::io::stdout(), "{text}"));
}

fn failed(error: &str) -> ExitCode {
    eprintln!("error: {error}");
    ExitCode::FAILURE
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn command_line_definition_is_valid() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn conflicting_run_flags_are_rejected() {
        let parse =
            |arguments: &[&str]| Arguments::try_parse_from(["arqon-jepsen", "run"].iter().chain(arguments)).is_ok();
        assert!(parse(&["--twin", "20s"]) && parse(&["--no-twin"]) && parse(&["--script", "flipped-bits"]));
        assert!(!parse(&["--no-twin", "--twin", "20s"]), "the flags contradict each other");
        assert!(!parse(&["--script", "flipped-bits", "--time", "20s"]), "a script has its own length");
    }
}
