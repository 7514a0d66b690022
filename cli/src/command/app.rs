//! `arqon app`: releases all queues of an app as one version.

mod checks;
mod promote;
mod release;
mod replay;
mod report;
mod status;

use arqon_proto::{check_tenant, lifecycle::check_version};

use crate::Failure;

/// Subcommands of `arqon app`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum AppCommand {
    /// Release a version: replay recent jobs on it, compare the results, run its canary and promote it
    #[command(after_help = "Examples:\n  arqon app release search@2\n  \
        arqon app release search@2 --accept rank:result.score --junit release.xml\n  \
        arqon app release search@3 --hotfix 'the index has moved'\n\n\
        Start the version's workers first. Running the command again continues the\n\
        release. It exits with 0 if the version is live, with 3 if it has failed, and otherwise with 1.")]
    Release(Box<release::ReleaseArgs>),
    /// List apps and their live versions
    #[command(after_help = "Example: arqon app list --json")]
    List(status::ListArgs),
    /// Show an app's versions and workers, and when the old workers can stop
    #[command(after_help = "Example: arqon app status search")]
    Status(status::StatusArgs),
    /// Run only the replay of a release: replay past jobs of all queues on a version, and wait for them
    #[command(after_help = "Examples:\n  arqon app replay search@2 --from 3d --limit-jobs 1000\n  \
        arqon app replay search@2 --pipeline chunk --recorded notify\n\n\
        `arqon app promote` compares the results. The replays of versions that were released and have since\n\
        been replaced are deleted; their manifests remain.")]
    Replay(replay::ReplayArgs),
    /// Run only the promotion of a release: promote a version on all its queues, if each replay passes
    #[command(after_help = "Examples:\n  arqon app promote search@2\n  \
        arqon app promote search@2 --canary 5%\n  \
        arqon app promote search@2 --if 'rank.jobs:data.changed_rate < 0.01' --without-replay mail.jobs\n\n\
        Each queue is checked by its newest replay on that version. A pipeline replay counts for all the\n\
        queues that it ran, and is checked with the arguments for its source. The replaced version finishes the\n\
        pipelines that it has started.")]
    Promote(Box<promote::PromoteArgs>),
    /// Abort a canary, or return to the previous version
    #[command(after_help = "Example: arqon app undo search@2\n\n\
        The open pipelines of the undone version continue on the live one, and the limits and\n\
        schedules that its tasks declare return to their earlier values.")]
    Undo(promote::UndoArgs),
    /// Delete an app's releases, so that all its versions take live jobs
    #[command(after_help = "Example: arqon app forget search --yes")]
    Forget(promote::ForgetArgs),
}

/// Runs the subcommand.
///
/// # Errors
/// An argument is invalid, a release is blocked, or the cluster is unreachable or rejects the request.
pub async fn app(command: AppCommand) -> Result<(), Failure> {
    match command {
        AppCommand::List(args) => status::list(args).await,
        AppCommand::Status(args) => status::status(args).await,
        AppCommand::Release(args) => release::release(*args).await,
        AppCommand::Replay(args) => replay::replay(args).await,
        AppCommand::Promote(args) => promote::promote(*args).await,
        AppCommand::Undo(args) => promote::undo(args).await,
        AppCommand::Forget(args) => promote::forget(args).await,
    }
}

pub(super) fn parse_name(text: &str) -> Result<String, String> {
    check_tenant("app", text).map(|()| text.to_owned()).map_err(|error| error.to_string())
}

/// Parses `APP@VERSION`.
fn parse_version(text: &str) -> Result<(String, String), String> {
    let (app, version) = text.split_once('@').ok_or("expected APP@VERSION, such as search@2")?;
    check_version(version).map_err(|error| error.to_string())?;
    Ok((parse_name(app)?, version.to_owned()))
}

/// Parses `APP` or `APP@VERSION`.
fn parse_optional_version(text: &str) -> Result<(String, Option<String>), String> {
    if text.contains('@') {
        return parse_version(text).map(|(app, version)| (app, Some(version)));
    }
    Ok((parse_name(text)?, None))
}
