//! `arqon log`: reads a node's data directory offline.

mod dump;
mod inspect;
mod verify;

use std::path::PathBuf;

use arqon_proto::BatchKind;
use arqon_storage::{Fault, Inspection, LogCheck, LogInspection};
use serde_json::{Value, json};

use self::dump::DumpArgs;
use self::inspect::InspectArgs;
use crate::Failure;

/// Subcommands of `arqon log`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum LogCommand {
    /// List logs, segments, terms and batches
    #[command(after_help = "Example: arqon log inspect ./bus/node-1 --batches\n\n\
        Lists everything, then fails if acknowledged data is corrupt.")]
    Inspect(InspectArgs),
    /// Verify all checksums and the log's checksum chain, and check for missing segments
    #[command(after_help = "Example: arqon log verify ./bus/node-1\n\n\
        Fails if acknowledged data is corrupt. A torn tail is not corruption: the node truncates it on its\n\
        next start.")]
    Verify(DirArgs),
    /// Print log entries: events, control records and Raft entries
    #[command(after_help = "Example: arqon log dump ./bus/node-1 --group 4 --from 100 --limit 10\n\n\
        Offsets and timestamps are those of the events. Missing or corrupt data is reported after the\n\
        entries of the affected log and fails the command, unless --limit stops it first.")]
    Dump(DumpArgs),
}

/// The data directory and the output format.
#[derive(Clone, Debug, clap::Args)]
pub struct DirArgs {
    /// Data directory of one node; it is not modified
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Runs the subcommand.
///
/// # Errors
/// The directory is not a node's data directory, or acknowledged data in it is corrupt.
pub fn log(command: LogCommand) -> Result<(), Failure> {
    match command {
        LogCommand::Inspect(args) => inspect::inspect(&args),
        LogCommand::Verify(args) => verify::verify(&args),
        LogCommand::Dump(args) => dump::dump(&args),
    }
}

fn open(args: &DirArgs) -> Result<(String, u64, Inspection), Failure> {
    let path = args.dir.display();
    let mut inspection = arqon_storage::inspect(&args.dir).map_err(|error| Failure::failed(error).at(path))?;
    let unknown = Err("taken".to_owned());
    let identity = std::mem::replace(&mut inspection.identity, unknown);
    let path = args.dir.display();
    let (cluster, node) =
        identity.map_err(|reason| Failure::failed(format!("{path}: not a node's data directory: {reason}")))?;
    Ok((cluster, node.0, inspection))
}

/// The corrupt files and entries of `log`, one line each. Any of them makes `arqon log` fail.
fn corruptions(log: &LogInspection, check: &LogCheck) -> Vec<String> {
    let name = log_name(log);
    let files = log.damage.iter().map(|text| format!("{name}: {text}"));
    let faults = check.faults.iter().filter(|fault| fault.is_damage).map(|fault| format!("{name}: {fault}"));
    files.chain(faults).collect()
}

fn log_name(log: &LogInspection) -> String {
    format!("group {} replica {}", log.group, log.replica)
}

/// The result of a command that found `count` corruptions.
fn finish(args: &DirArgs, count: usize) -> Result<(), Failure> {
    match count {
        0 => Ok(()),
        1 => Err(Failure::failed(format!("{}: found 1 corruption", args.dir.display()))),
        count => Err(Failure::failed(format!("{}: found {count} corruptions", args.dir.display()))),
    }
}

fn fault_name(fault: &Fault) -> &'static str {
    if fault.is_damage { "corrupt" } else { "torn tail" }
}

fn fault_document(fault: &Fault) -> Value {
    json!({
        "path": fault.path,
        "byte": fault.at,
        "first_index": fault.first.0,
        "last_index": fault.last.0,
        "reason": fault.reason,
        "damage": fault.is_damage,
    })
}

fn kind_name(kind: BatchKind) -> &'static str {
    match kind {
        BatchKind::Data => "data",
        BatchKind::Control => "control",
        BatchKind::Raft => "raft",
    }
}
