//! `arqon replay list`.

use arqon_proto::wire;
use arqon_replay::{Replay, canary_document, canary_text, document, promotion_document, retired_operators};
use serde_json::json;

use crate::connect::ConnectControl;
use crate::progress::warn;
use crate::{Failure, output};

/// Arguments of `arqon replay list`.
#[derive(Clone, Debug, clap::Args)]
pub struct ListArgs {
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Prints the replays and promotions of the token's tenant.
///
/// # Errors
/// The control plane is unreachable.
pub async fn list(args: ListArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let mut replays = Replay::list(&mut control, &warn).await?;
    let request = control.request(wire::ListPromotionsRequest::default());
    let wire::ListPromotionsResponse { promotions, canaries, .. } =
        control.client().list_promotions(request).await?.into_inner();
    if args.json {
        // The listing has neither progress nor workers. A replay that was deleted in the meantime is shown as listed.
        for replay in replays.iter_mut().filter(|replay| !replay.has_ended()) {
            if let Ok(described) = Replay::describe(&mut control, &replay.spec.name).await {
                *replay = described;
            }
        }
        return output::json(&json!({
            "replays": replays.iter().map(document).collect::<Vec<_>>(),
            "promotions": promotions.iter().map(promotion_document).collect::<Vec<_>>(),
            "canaries": canaries.iter().map(canary_document).collect::<Vec<_>>(),
        }));
    }
    for replay in &replays {
        let name = &replay.spec.name;
        let phase = replay.phase();
        output::line(format_args!("{name:<24} {phase:<10} {} on {}", replay.spec.source, replay.operator()))?;
    }
    for promotion in &promotions {
        output::line(promotion_text(promotion))?;
    }
    for canary in canaries.iter().filter(|canary| canary.is_running() || canary.is_aborted()) {
        output::line(canary_text(canary))?;
    }
    if replays.is_empty() && canaries.is_empty() && promotions.is_empty() {
        eprintln!("arqon: there are no replays; start one with `arqon replay start`");
    }
    Ok(())
}

pub(super) fn promotion_text(promotion: &wire::Promotion) -> String {
    let wire::Promotion { topic, operator_type, version, retires, .. } = promotion;
    let others = retired_operators(promotion);
    let others = if others.is_empty() { String::new() } else { format!(" ({})", others.join(", ")) };
    format!("{operator_type}@{version} is promoted on {topic}; retired version {}{others}", retires.join(", "))
}
