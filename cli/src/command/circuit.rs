//! `arqon circuit`: manages circuits (declarative pipelines), and shows their progress and revisions.

mod apply;
mod delete;
mod describe;
mod graph;
mod history;
mod list;
mod pause;
mod resume;
mod rollback;

use self::apply::ApplyArgs;
pub(super) use self::apply::confirm_risks;
use self::delete::DeleteArgs;
use self::describe::DescribeArgs;
use self::graph::GraphArgs;
use self::history::HistoryArgs;
use self::list::ListArgs;
use self::pause::PauseArgs;
use self::resume::ResumeArgs;
use self::rollback::RollbackArgs;
use crate::Failure;
use crate::time::format_time as time;

/// Subcommands of `arqon circuit`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum CircuitCommand {
    /// Create or update circuits from a file
    #[command(
        after_help = "Examples:\n  arqon circuit apply -f audio.yaml --dry-run\n  arqon circuit apply -f audio.yaml\n\n\
        Prints the changes. All circuits are validated before any is changed. A circuit that another client\n\
        modifies concurrently is not overwritten. See docs/guides/circuits.md for the file format."
    )]
    Apply(ApplyArgs),
    /// List the circuits of the token's tenant
    #[command(after_help = "Example: arqon circuit list --json")]
    List(ListArgs),
    /// Show the progress of each edge of a circuit, and what is blocking it
    #[command(after_help = "Example: arqon circuit describe audio\n\n\
        LAG is the number of source events not yet processed. DERIVED and FAILED count events since the\n\
        current partition leaders took over. All three are unknown while a source partition has no reachable\n\
        leader.")]
    Describe(DescribeArgs),
    /// Pause a circuit or edge; events that arrive meanwhile are processed after `resume`
    #[command(after_help = "Examples:\n  arqon circuit pause audio\n  arqon circuit pause audio transcribe")]
    Pause(PauseArgs),
    /// Resume paused or stopped edges
    #[command(
        after_help = "Examples:\n  arqon circuit resume audio\n  arqon circuit resume audio transcribe --from latest"
    )]
    Resume(ResumeArgs),
    /// Delete a circuit, keeping its topics and their events
    #[command(after_help = "Example: arqon circuit delete audio")]
    Delete(DeleteArgs),
    /// Show the revisions of a circuit and the changes in each
    #[command(after_help = "Example: arqon circuit history audio")]
    History(HistoryArgs),
    /// Roll a circuit back to an earlier revision
    #[command(after_help = "Example: arqon circuit rollback audio --to 3")]
    Rollback(RollbackArgs),
    /// Draw the data flow of circuits as a graph
    #[command(after_help = "Examples:\n  arqon circuit graph\n  arqon circuit graph audio --format svg > audio.svg")]
    Graph(GraphArgs),
}

/// Runs the subcommand.
///
/// # Errors
/// A file is invalid, or the control plane is unreachable or rejects the request.
pub async fn circuit(command: CircuitCommand) -> Result<(), Failure> {
    match command {
        CircuitCommand::Apply(args) => apply::apply(args).await,
        CircuitCommand::List(args) => list::list(args).await,
        CircuitCommand::Describe(args) => describe::describe(args).await,
        CircuitCommand::Pause(args) => pause::pause(args).await,
        CircuitCommand::Resume(args) => resume::resume(args).await,
        CircuitCommand::Delete(args) => delete::delete(args).await,
        CircuitCommand::History(args) => history::history(args).await,
        CircuitCommand::Rollback(args) => rollback::rollback(args).await,
        CircuitCommand::Graph(args) => graph::graph(args).await,
    }
}
