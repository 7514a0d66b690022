//! `arqon job`: one job, by the place that its receipt named.

mod cancel;
mod show;

use arqon_sdk::{Client, JobHandle};

use self::cancel::CancelArgs;
use self::show::ShowArgs;
use super::trace::Place;
use crate::Failure;

/// What to do with a job.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum JobCommand {
    /// Show how a job is: what it waits for, who works on it, why attempts have failed, and its result
    #[command(after_help = "Example: arqon job show demo.jobs/0/17\n\n\
        The place is the one that `arqon publish --json` prints.")]
    Show(ShowArgs),
    /// End a job: no worker gets it any more, and its result says that it was cancelled
    #[command(after_help = "Example: arqon job cancel demo.jobs/0/17 --reason 'ordered twice'\n\n\
        Fails when the job has ended otherwise.")]
    Cancel(CancelArgs),
}

/// Does what the arguments say.
///
/// # Errors
/// There is no such job, or the cluster cannot be reached or refuses.
pub async fn job(command: JobCommand) -> Result<(), Failure> {
    match command {
        JobCommand::Show(args) => show::show(args).await,
        JobCommand::Cancel(args) => cancel::cancel(args).await,
    }
}

fn handle(client: &Client, place: &Place) -> Result<JobHandle, Failure> {
    Ok(client.job_at(&place.topic, place.partition, place.offset)?)
}
