//! `arqon job`: inspects or cancels a job, identified by the topic, partition and offset in its receipt.

mod cancel;
mod show;

use arqon_admin::trace::EventPosition;
use arqon_sdk::{Client, JobHandle};

use self::cancel::CancelArgs;
use self::show::ShowArgs;
use crate::Failure;

/// Subcommands of `arqon job`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum JobCommand {
    /// Show a job's state: what it is waiting for, its worker, its failed attempts and its result
    #[command(after_help = "Example: arqon job show demo.jobs/0/17\n\n\
        `arqon publish --json` prints the job's topic, partition and offset.")]
    Show(ShowArgs),
    /// Cancel a job: it is no longer delivered, and its result records the cancellation
    #[command(after_help = "Example: arqon job cancel demo.jobs/0/17 --reason 'ordered twice'\n\n\
        Fails if the job has already finished with another outcome.")]
    Cancel(CancelArgs),
}

/// Runs the subcommand.
///
/// # Errors
/// There is no such job, or the cluster is unreachable or rejects the request.
pub async fn job(command: JobCommand) -> Result<(), Failure> {
    match command {
        JobCommand::Show(args) => show::show(args).await,
        JobCommand::Cancel(args) => cancel::cancel(args).await,
    }
}

fn handle(client: &Client, position: &EventPosition) -> Result<JobHandle, Failure> {
    Ok(client.job_at(&position.topic, position.partition, position.offset)?)
}
