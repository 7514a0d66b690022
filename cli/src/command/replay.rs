//! `arqon replay`: replays past jobs on another version of their operator and compares the results.

mod canary;
mod change;
mod compare;
mod diff;
mod list;
mod promote;
mod run;
mod score;
mod start;
mod status;

use arqon_proto::wire;

pub(crate) use self::canary::{CanaryArgs, parse_percent};
use self::change::ChangeArgs;
use self::diff::DiffArgs;
pub(crate) use self::diff::{EXIT_CODE_DIFFERENCES, exit_for};
use self::list::ListArgs;
use self::promote::PromoteArgs;
pub(crate) use self::promote::VerdictArgs;
use self::run::RunArgs;
pub(crate) use self::score::ScoreArgs;
use self::start::StartArgs;
pub(crate) use self::start::parse_sample;
use self::status::StatusArgs;
use crate::Failure;

/// Subcommands of `arqon replay`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum ReplayCommand {
    /// Replay past jobs on one version of a worker
    #[command(after_help = "Examples:\n  arqon replay start --source genesis.jobs --operator genesis@2 --from 3d\n  \
        arqon replay start --source genesis.jobs --operator genesis@2 --sample 5% --baseline --wait\n  \
        arqon replay start --source chunk.jobs --pipeline --operator chunk@2\n  \
        arqon replay start --circuit sound --operator bowlnet@2 --dry-run\n\n\
        The jobs go to workers of that version that have replays enabled in their configuration. The live\n\
        queue is not affected. Results are written to a separate topic; compare them with `arqon replay\n\
        diff`.\n\n\
        A pipeline replay advances only while a client waits for it, so the command always waits. After an\n\
        interruption, continue it with `arqon replay status NAME --wait`.")]
    Start(Box<StartArgs>),
    /// Show the progress of a replay
    #[command(after_help = "Example: arqon replay status genesis-2-1")]
    Status(StatusArgs),
    /// List replays and promoted versions
    #[command(after_help = "Example: arqon replay list --json")]
    List(ListArgs),
    /// Pause a replay
    #[command(after_help = "Example: arqon replay pause genesis-2-1")]
    Pause(ChangeArgs),
    /// Resume a paused replay
    #[command(after_help = "Example: arqon replay resume genesis-2-1")]
    Resume(ChangeArgs),
    /// Cancel a replay, keeping its results so far
    #[command(after_help = "Example: arqon replay cancel genesis-2-1")]
    Cancel(ChangeArgs),
    /// Delete a finished or cancelled replay
    #[command(after_help = "Example: arqon replay delete genesis-2-1")]
    Delete(change::DeleteArgs),
    /// Compare the results of a replay with the original results
    #[command(after_help = "Examples:\n  arqon replay diff genesis-2-1 --rules compare.toml\n  \
        arqon replay diff genesis-2-1 --html > diff.html\n  \
        arqon replay diff genesis-2-1 --json-lines > jobs.jsonl\n\n\
        Exits with 0 if the comparison passes, with 3 if it fails (results differ), and with 1 if it is\n\
        inconclusive. See docs/guides/replay-compare.md for the rules file.")]
    Diff(DiffArgs),
    /// Promote the new version if the comparison passes
    #[command(after_help = "Examples:\n  arqon replay promote genesis-2-1 --retire 1\n  \
        arqon replay promote genesis-2-1 --retire 1 --if 'data.newly_failing == 0 && data.changed_rate < 0.01' --min-jobs 1000\n  \
        arqon replay promote genesis-2-1 --canary 5%\n  \
        arqon replay promote genesis-2-1 --undo\n\n\
        The comparison must pass, unless --accept names each of its findings or --if limits them; a refusal\n\
        shows what to pass. Retired versions receive no new jobs but may finish those they have leased.\n\
        For the workers of an app, use `arqon app release`.")]
    Promote(Box<PromoteArgs>),
    /// Repeat a replay from its manifest
    #[command(
        after_help = "Examples:\n  arqon replay run manifest.json\n  arqon replay run genesis.replays/0/3 --wait\n\n\
        `arqon replay diff --manifest` prints a manifest, and `arqon replay diff --record` publishes it to\n\
        the topic X.replays."
    )]
    Run(RunArgs),
}

/// Runs the subcommand.
///
/// # Errors
/// An argument is invalid, or the cluster is unreachable or rejects the request.
pub async fn replay(command: ReplayCommand) -> Result<(), Failure> {
    use wire::ReplayChange::{Cancel, Pause, Resume};
    match command {
        ReplayCommand::Start(args) => start::start(*args).await,
        ReplayCommand::Status(args) => status::status(args).await,
        ReplayCommand::List(args) => list::list(args).await,
        ReplayCommand::Pause(args) => change::change(args, Pause).await,
        ReplayCommand::Resume(args) => change::change(args, Resume).await,
        ReplayCommand::Cancel(args) => change::change(args, Cancel).await,
        ReplayCommand::Delete(args) => change::delete(args).await,
        ReplayCommand::Diff(args) => diff::diff(args).await,
        ReplayCommand::Promote(args) => promote::promote(*args).await,
        ReplayCommand::Run(args) => run::run(args).await,
    }
}
