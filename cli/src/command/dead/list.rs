//! `arqon dead list`.

use serde_json::json;

use super::{Selection, entry};
use crate::command::consume::event_document;
use crate::connect::ConnectControl;
use crate::time::format_time;
use crate::{Failure, output};

/// The most characters of a reason in the table.
const REASON_SIZE: usize = 100;

/// Arguments of `arqon dead list`.
#[derive(Clone, Debug, clap::Args)]
pub struct ListArgs {
    /// Name of the jobs topic
    topic: String,
    #[command(flatten)]
    selection: Selection,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document per dead letter
    #[arg(long)]
    json: bool,
}

/// Prints open dead letters.
///
/// # Errors
/// The topic is not a jobs topic, or the cluster is unreachable or rejects the request.
pub async fn list(args: ListArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let letters = entry::listed(&mut control, &args.topic).await?;
    let client = args.connect.client().await?;
    let mut rows = Vec::new();
    let listed = args.selection.read(&client, letters, args.json, |dead_letter| {
        if args.json {
            let mut document = event_document(&dead_letter.0);
            document["job"] = json!(dead_letter.job());
            return output::json(&document);
        }
        let reason: String = dead_letter.last_reason().chars().take(REASON_SIZE).collect();
        rows.push(vec![dead_letter.position(), format_time(dead_letter.0.time_ms), dead_letter.job(), reason]);
        Ok(())
    });
    listed.await?;
    match rows.len() {
        _ if args.json => Ok(()),
        0 => output::line(format_args!("{} has no open dead letters{}", args.topic, args.selection.suffix())),
        _ => output::table(&["DEAD LETTER", "SINCE", "JOB", "LAST REASON"], &rows),
    }
}
