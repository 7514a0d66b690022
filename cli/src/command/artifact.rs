//! `arqon artifact`: uploads and downloads files too large for an event.

mod get;
mod put;

use arqon_sdk::Artifact;

use self::get::GetArgs;
use self::put::PutArgs;
use crate::Failure;

/// Subcommands of `arqon artifact`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum ArtifactCommand {
    /// Upload a file for a topic's jobs or results, and print its artifact name
    #[command(after_help = "Examples:\n  name=$(arqon artifact put demo.jobs sound.wav)\n  \
        echo 'find the bells' | arqon publish demo.jobs --artifact \"$name\"\n  \
        tar c folder | arqon artifact put demo.jobs -\n\n\
        An artifact is kept for one day, and after that for as long as a job or result references it. A file\n\
        that is already stored is not uploaded again.")]
    Put(PutArgs),
    /// Download an artifact
    #[command(
        after_help = "Examples:\n  arqon artifact get \"$name\" --out sound.wav\n  arqon artifact get \"$name\" | tar x\n\n\
        Fails if the content does not match what was uploaded. In that case the --out file is left\n\
        unchanged, and output already written to a pipe is incomplete."
    )]
    Get(GetArgs),
}

/// Runs the subcommand.
///
/// # Errors
/// The file cannot be read or written, the artifact is missing or corrupt, or the cluster is unreachable or rejects the
/// request.
pub async fn artifact(command: ArtifactCommand) -> Result<(), Failure> {
    match command {
        ArtifactCommand::Put(args) => put::put(args).await,
        ArtifactCommand::Get(args) => get::get(args).await,
    }
}

/// Parses an artifact name.
pub(super) fn parse_name(text: &str) -> Result<Artifact, String> {
    text.trim().parse().map_err(|problem| format!("it {problem}"))
}
