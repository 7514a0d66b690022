//! `arqon replay pause`, `resume`, `cancel` and `delete`.

use arqon_admin::replay::Replay;
use arqon_proto::wire::{self, ReplayChange};

use super::document;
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
    let all = Replay::list(&mut control, &warn).await?;
    let request = control.request(wire::ChangeReplayRequest { name: args.name.clone(), change: change.into() });
    let replay = Replay::from(control.client().change_replay(request).await?.into_inner());
    for baseline in all.iter().filter(|other| other.spec.baseline == args.name) {
        // The baseline may still be waiting for a worker after its replay is done, so it is cancelled before deletion.
        let cancel = (change == ReplayChange::Delete).then_some(ReplayChange::Cancel);
        for change in cancel.into_iter().chain([change]) {
            let name = baseline.spec.name.clone();
            let request = control.request(wire::ChangeReplayRequest { name: name.clone(), change: change.into() });
            // The baseline may already be done.
            if let Err(error) = control.client().change_replay(request).await {
                tracing::debug!(name, error = error.message(), "cannot change the baseline");
            }
        }
    }
    let before = all.iter().find(|before| before.state.number == replay.state.number);
    let is_changed = change == ReplayChange::Delete || before.is_none_or(|before| before.phase() != replay.phase());
    if args.json {
        let mut document = document(&replay);
        document["changed"] = is_changed.into();
        return output::json(&document);
    }
    let (name, end) = (&replay.spec.name, if change == ReplayChange::Delete { "deleted" } else { replay.phase() });
    if is_changed {
        return output::line(format_args!("replay {name} is {end}"));
    }
    output::line(format_args!("replay {name} is already {end}; nothing changed"))
}
