//! `arqon eval`: saves jobs as an evaluation set, and runs a set through local code.

mod bus;
mod create;
mod run;
mod workers;

use crate::Failure;
use crate::signals::StopSignals;

/// Subcommands of `arqon eval`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum EvalCommand {
    /// Save a sample of a pipeline's history as an evaluation set
    #[command(after_help = "Examples:\n  arqon eval save evals/search --source chunk.jobs --from 7d --sample 5%\n  \
        arqon eval save evals/sound --circuit sound --limit-jobs 200\n\n\
        The set has the inputs, results and artifacts of every job. Only read permission is needed.")]
    Save(Box<create::SaveArgs>),
    /// Create an evaluation set from a CSV or JSON Lines file of inputs and expected values
    #[command(after_help = "Example: arqon eval import labels.csv evals/spam --source classify.jobs\n\n\
        All columns but the id and the expected values are fields of the input. In JSON Lines, a line can\n\
        also be {\"id\": ..., \"input\": ..., \"expected\": ...}.")]
    Import(create::ImportArgs),
    /// Run an evaluation set through local workers on a temporary bus, and compare the final results
    #[command(after_help = "Example: arqon eval run evals/search --junit eval.xml \\\n    \
        --worker 'python -m arqonbus worker search:app --replays only'\n\n\
        Exits with 0 if the comparison passes, with 3 if it fails, and with 1 if it is inconclusive or the\n\
        set cannot be run. ARQON_SERVER and ARQON_TOKEN are ignored. See docs/guides/evaluation-sets.md.")]
    Run(Box<run::RunArgs>),
}

/// Runs the subcommand.
///
/// # Errors
/// An argument or a file is invalid, the bus rejects a request, or the verdict is not a pass.
pub async fn eval(command: EvalCommand) -> Result<(), Failure> {
    match command {
        EvalCommand::Save(args) => until_stopped(create::save(*args)).await,
        EvalCommand::Import(args) => create::import(args),
        EvalCommand::Run(args) => run::run(*args).await,
    }
}

/// Drops `work` on SIGINT or SIGTERM, which removes its temporary files and processes.
async fn until_stopped<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let mut signals = StopSignals::listen()?;
    tokio::select! {
        result = Box::pin(work) => result,
        () = signals.wait() => Err(Failure::failed("interrupted")),
    }
}
