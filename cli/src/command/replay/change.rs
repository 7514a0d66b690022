//! `arqon replay pause`, `resume`, `cancel` and `delete`.

use arqon_proto::wire::ReplayChange;
use arqon_replay::{Replay, document};

use crate::connect::ConnectControl;
use crate::progress::warn;
use crate::{Failure, output};

/// Arguments of `arqon replay pause`, `resume`, `cancel` and `delete`.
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

/// Applies `change` to a replay and its baseline, and prints the new phase.
///
/// # Errors
/// The replay does not exist, or its current phase does not allow the change.
pub async fn change(args: ChangeArgs, change: ReplayChange) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let (replay, is_changed) = Replay::change(&mut control, &args.name, change, &warn).await?;
    if args.json {
        let mut document = document(&replay);
        document["changed"] = is_changed.into();
        return output::json(&document);
    }
    let name = &replay.spec.name;
    let end = if change == ReplayChange::Delete { "deleted" } else { replay.phase() };
    if is_changed {
        return output::line(format_args!("replay {name} is {end}"));
    }
    output::line(format_args!("replay {name} is already {end}; nothing changed"))
}
