//! `arqon replay pause`, `resume`, `cancel` and `delete`.

use arqon_admin::Deletions;
use arqon_proto::wire::ReplayChange;
use arqon_replay::{Replay, document};
use serde_json::json;

use crate::connect::ConnectControl;
use crate::progress::warn;
use crate::safeguard::{self, Safeguard};
use crate::{Failure, output};

/// Arguments of `arqon replay pause`, `resume` and `cancel`.
#[derive(Clone, Debug, clap::Args)]
pub struct ChangeArgs {
    /// Name of the replay
    name: String,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Arguments of `arqon replay delete`.
#[derive(Clone, Debug, clap::Args)]
pub struct DeleteArgs {
    #[command(flatten)]
    replay: ChangeArgs,
    #[command(flatten)]
    safeguard: Safeguard,
}

/// Deletes a replay and its baseline. A pipeline replay's results are deleted with it.
///
/// # Errors
/// As [`change`], or the user did not confirm.
pub async fn delete(args: DeleteArgs) -> Result<(), Failure> {
    let ChangeArgs { name, connect, json } = &args.replay;
    let mut control = connect.control().await?;
    let mut deletions = Deletions::default();
    for Replay { spec, .. } in Replay::list(&mut control, &|_| {}).await? {
        if spec.is_pipeline() && [&spec.name, &spec.baseline].contains(&name) {
            deletions.add_topic(&mut control, &spec.results).await;
        }
    }
    if args.safeguard.dry_run {
        return safeguard::print_dry_run(&deletions, json.then(|| json!({ "name": name })));
    }
    args.safeguard.check(&deletions)?;
    change_with(args.replay, ReplayChange::Delete, Some(deletions)).await
}

/// Applies `change` to a replay and its baseline, and prints the new phase.
///
/// # Errors
/// The replay does not exist, or its current phase does not allow the change.
pub async fn change(args: ChangeArgs, change: ReplayChange) -> Result<(), Failure> {
    change_with(args, change, None).await
}

async fn change_with(args: ChangeArgs, change: ReplayChange, deletions: Option<Deletions>) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let (replay, is_changed) = Replay::change(&mut control, &args.name, change, &warn).await?;
    if args.json {
        let mut document = document(&replay);
        document["changed"] = is_changed.into();
        if let Some(deletions) = deletions {
            document["deletes"] = deletions.document();
        }
        return output::json(&document);
    }
    let name = &replay.spec.name;
    let end = if change == ReplayChange::Delete { "deleted" } else { replay.phase() };
    if is_changed {
        return output::line(format_args!("replay {name} is {end}"));
    }
    output::line(format_args!("replay {name} is already {end}; nothing changed"))
}
