//! The command line.

mod app;
mod apply;
mod archive;
mod artifact;
mod audit;
mod circuit;
mod cluster;
mod completions;
mod console;
mod consume;
mod dead;
mod demo;
mod doctor;
mod eval;
mod export;
mod group;
mod health;
mod help;
mod job;
mod log;
mod node;
mod operator;
mod overseer;
mod publish;
mod queue;
mod quota;
mod release_file;
mod replay;
mod reports;
mod schedule;
mod schema;
mod shield;
mod tenant;
mod token;
mod topic;
mod trace;
mod up;
mod work;

use std::process::ExitCode;

use arqon_sdk::JobScope;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

use self::artifact::ArtifactCommand;
use self::circuit::CircuitCommand;
use self::cluster::ClusterCommand;
use self::dead::DeadCommand;
use self::group::GroupCommand;
use self::job::JobCommand;
use self::log::LogCommand;
use self::operator::OperatorCommand;
use self::overseer::OverseerCommand;
use self::queue::QueueCommand;
use self::replay::ReplayCommand;
use self::topic::TopicCommand;
use crate::logging::LogArgs;
use crate::platform::die_with_parent;
use crate::{Failure, logging, output, version};

/// ArqonBus: a replicated event log with job queues. Jobs run at least once, and exactly one result is stored.
#[derive(Debug, Parser)]
#[command(
    name = "arqon",
    version = version::text(),
    propagate_version = true,
    after_help = "Example: arqon demo\n\n\
        Commands connect to the cluster at --server (or ARQON_SERVER, ARQONBUS_URL) and authenticate with\n\
        the token in ARQON_TOKEN (or ARQONBUS_TOKEN). Errors are printed as one line on standard error. Exit\n\
        codes: 1 for a failure, 2 for a usage error."
)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    log: LogArgs,
    /// PID of the parent process; this process exits when the parent does.
    #[arg(long, global = true, hide = true)]
    parent_pid: Option<u32>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a cluster, run jobs while killing processes, and verify the results
    Demo(demo::DemoArgs),
    /// Run a local cluster until Ctrl-C
    Up(up::UpArgs),
    /// Run a broker node
    #[command(after_help = "Example: arqon node --config node.toml\n\n\
            Prints its addresses as one line of JSON when it is ready.")]
    Node(node::NodeArgs),
    /// Run a Shield (WebSocket gateway)
    #[command(after_help = "Example: arqon shield --config shield.toml\n\n\
            Prints its address as one line of JSON when it is ready.")]
    Shield(shield::ShieldArgs),
    /// Run the web console and its JSON API
    Console(console::ConsoleArgs),
    /// List, test, approve and stop workers, or run a shim for an HTTP or gRPC service
    #[command(subcommand)]
    Operator(OperatorCommand),
    /// Inspect the cluster and manage its nodes and replicas
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Create, list, describe, alter, trim, compact, back up, restore and delete topics
    #[command(subcommand)]
    Topic(TopicCommand),
    /// List, describe, create, reset and delete consumer and worker groups
    #[command(subcommand)]
    Group(GroupCommand),
    /// Manage circuits, which derive topics from topics
    #[command(subcommand)]
    Circuit(CircuitCommand),
    /// Manage the policies that check events before they are written
    #[command(subcommand)]
    Overseer(OverseerCommand),
    /// Publish lines as events
    Publish(Box<publish::PublishArgs>),
    /// Print the events of a topic
    Consume(consume::ConsumeArgs),
    /// Upload and download artifacts (files too large for an event)
    #[command(subcommand)]
    Artifact(ArtifactCommand),
    /// Run a command for each job in a queue
    Work(work::WorkArgs),
    /// List, inspect, answer, cancel and retry jobs
    #[command(subcommand)]
    Job(JobCommand),
    /// Pause, resume or limit a queue
    #[command(subcommand)]
    Queue(QueueCommand),
    /// Submit jobs at the times of a cron expression
    #[command(subcommand)]
    Schedule(schedule::ScheduleCommand),
    /// Make a topic accept only events that fit its JSON Schemas
    #[command(subcommand)]
    Schema(schema::SchemaCommand),
    /// List, inspect, retry or drop dead-lettered jobs
    #[command(subcommand)]
    Dead(DeadCommand),
    /// Replay past jobs and compare the results by hand; `arqon app release` does this for you
    #[command(subcommand)]
    Replay(ReplayCommand),
    /// Save jobs as an evaluation set, and run a set through local code
    #[command(subcommand)]
    Eval(eval::EvalCommand),
    /// Release, inspect or undo a version of an app; `arqon app release` is the usual way
    #[command(subcommand)]
    App(app::AppCommand),
    /// Show the lineage of an event: its causes and the events derived from it
    Trace(trace::TraceArgs),
    /// Create signing keys, and issue or revoke access tokens
    Token(token::TokenArgs),
    /// Make the cluster match a directory of files
    Apply(apply::ApplyArgs),
    /// Write the tenant's topics, circuits, policies, quota and approvals as files
    Export(export::ExportArgs),
    /// Set or show the limits of a tenant
    #[command(subcommand)]
    Quota(quota::QuotaCommand),
    /// List tenants and what they use
    #[command(subcommand)]
    Tenant(tenant::TenantCommand),
    /// Show who changed what
    Audit(audit::AuditArgs),
    /// Inspect the object store that keeps history and backups
    #[command(subcommand)]
    Archive(archive::ArchiveCommand),
    /// Check whether a node, Shield or worker is healthy
    Health(health::HealthArgs),
    /// Generate shell completions or man pages
    Completions(completions::CompletionsArgs),
    /// Inspect the logs in a node's data directory
    #[command(subcommand)]
    Log(LogCommand),
    /// Check whether this machine is suitable for running a node
    Doctor(doctor::DoctorArgs),
    /// Run the demo's worker
    #[command(hide = true)]
    GenesisWorker(genesis_worker::Args),
}

impl Command {
    /// Whether the command is a long-running role. Those set up logging themselves, from their configuration.
    fn is_role(&self) -> bool {
        matches!(
            self,
            Self::Node(_)
                | Self::Shield(_)
                | Self::Console(_)
                | Self::GenesisWorker(_)
                | Self::Operator(OperatorCommand::Http(_))
        )
    }
}

/// Runs the command line of this process.
#[must_use]
pub fn main() -> ExitCode {
    let mut matches = help::grouped(Cli::command()).get_matches();
    let cli = Cli::from_arg_matches_mut(&mut matches).unwrap_or_else(|error| error.format(&mut Cli::command()).exit());
    let is_init = std::process::id() == 1 && matches!(cli.command, Command::Work(_));
    match if is_init { crate::first_process::supervise() } else { run(cli).map(|()| ExitCode::SUCCESS) } {
        Ok(code) => code,
        Err(failure) if output::is_closed(&failure) => ExitCode::SUCCESS,
        Err(failure) => {
            failure.refusal().into_iter().for_each(work::record_refusal_if_in_job);
            eprintln!("arqon: {failure}");
            failure.exit_code()
        }
    }
}

/// For a replayed job without effects: refuses the command unless it only reads, or checks each write itself, as the
/// SDK does.
fn check_replayed_command() -> Result<(), arqon_sdk::Error> {
    let matches = Cli::command().get_matches();
    let path = || std::iter::successors(matches.subcommand(), |(_, inner)| inner.subcommand());
    let has_flag = |flag| path().any(|(_, arguments)| matches!(arguments.try_get_one(flag), Ok(Some(true))));
    match &path().map(|(name, _)| name).collect::<Vec<_>>()[..] {
        ["artifact" | "job" | "log" | "schedule", _]
        | ["apply"]
        | ["circuit", "apply"]
        | ["queue", "set"]
        | ["audit" | "completions" | "consume" | "doctor" | "export" | "health" | "token" | "trace"]
        | [_, "backtest" | "budget" | "check" | "describe" | "diff" | "graph" | "history"]
        | [_, "list" | "revoked" | "show" | "status" | "stop" | "watch"] => Ok(()),
        _ if has_flag("dry_run") => Ok(()),
        ["archive", "verify"] if !has_flag("repair") => Ok(()),
        names => JobScope::require_effects(&format!("run `arqon {}`", names.join(" "))),
    }
}

fn run(cli: Cli) -> Result<(), Failure> {
    if JobScope::current() == JobScope::ReplayWithoutEffects {
        check_replayed_command()?;
    }
    if let Some(parent) = cli.parent_pid {
        die_with_parent(parent)?;
    }
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    if let Command::Node(args) = &cli.command {
        let threads = node::threads(args)?;
        if let Some(threads) = threads {
            runtime.worker_threads(threads);
        }
        #[cfg(target_env = "gnu")]
        crate::allocator::limit_arenas(threads.unwrap_or(std::thread::available_parallelism().map_or(1, usize::from)));
    }
    let runtime = runtime.enable_all().build();
    let runtime = runtime.map_err(|error| Failure::failed(format!("cannot start the async runtime: {error}")))?;
    // Run on the main thread, because child processes are killed when the thread that spawned them exits.
    let result = runtime.block_on(dispatch(cli.command, cli.log));
    // A read of standard input cannot be cancelled, and must not delay the exit.
    runtime.shutdown_background();
    result
}

async fn dispatch(command: Command, log: LogArgs) -> Result<(), Failure> {
    if !command.is_role() {
        logging::start(log, "warn", false);
    }
    match command {
        Command::Demo(args) => demo::demo(args).await,
        Command::Up(args) => up::up(args).await,
        Command::Node(args) => node::node(args, log).await,
        Command::Shield(args) => shield::shield(args, log).await,
        Command::Console(args) => console::console(args, log).await,
        Command::Operator(command) => operator::operator(command, log).await,
        Command::Cluster(command) => cluster::cluster(command).await,
        Command::Topic(command) => topic::topic(command).await,
        Command::Group(command) => group::group(command).await,
        Command::Circuit(command) => circuit::circuit(command).await,
        Command::Overseer(command) => overseer::overseer(command).await,
        Command::Publish(args) => publish::publish(*args).await,
        Command::Consume(args) => consume::consume(args).await,
        Command::Artifact(command) => artifact::artifact(command).await,
        Command::Work(args) => work::work(args).await,
        Command::Job(command) => job::job(command).await,
        Command::Queue(command) => queue::queue(command).await,
        Command::Schedule(command) => schedule::schedule(command).await,
        Command::Schema(command) => schema::schema(command).await,
        Command::Dead(command) => dead::dead(command).await,
        Command::Replay(command) => replay::replay(command).await,
        Command::Eval(command) => eval::eval(command).await,
        Command::App(command) => app::app(command).await,
        Command::Trace(args) => trace::trace(args).await,
        Command::Token(args) => token::token(args).await,
        Command::Apply(args) => apply::apply(args).await,
        Command::Export(args) => export::export(args).await,
        Command::Quota(command) => quota::quota(command).await,
        Command::Tenant(command) => tenant::tenant(command).await,
        Command::Archive(command) => archive::archive(command).await,
        Command::Audit(args) => audit::audit(args).await,
        Command::Health(args) => health::health(args).await,
        Command::Completions(args) => completions::completions(&args),
        Command::Log(command) => log::log(command),
        Command::Doctor(args) => doctor::doctor(args).await,
        Command::GenesisWorker(args) => {
            logging::start(log, "info", false);
            genesis_worker::run(args).await.map_err(Failure::failed)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(command: &clap::Command, path: &str) {
        let path = format!("{path} {}", command.get_name());
        if command.is_hide_set() || command.get_name() == "help" {
            return;
        }
        if command.has_subcommands() {
            return command.get_subcommands().for_each(|sub| check(sub, &path));
        }
        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        assert!(help.contains("Example"), "{path} has no example");
        assert!(help.contains("arqon "), "{path} has no example");
    }

    #[test]
    fn every_command_has_an_example() {
        let command = Cli::command();
        command.clone().debug_assert();
        command.get_subcommands().for_each(|sub| check(sub, "arqon"));
    }
}
