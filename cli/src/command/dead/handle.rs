//! `arqon dead retry` and `arqon dead drop`.

use std::collections::BTreeMap;

use arqon_proto::{limits::DEAD_LETTER_COUNT_MAX, wire};
use serde_json::json;

use super::{Selection, entry};
use crate::connect::ConnectControl;
use crate::{Failure, change, confirm, output};

/// Arguments of `arqon dead retry` and `arqon dead drop`.
#[derive(Clone, Debug, clap::Args)]
pub struct HandleArgs {
    /// Name of the jobs topic
    topic: String,
    #[command(flatten)]
    selection: Selection,
    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Retries or drops the selected dead letters.
///
/// # Errors
/// The user did not confirm, the topic is not a jobs topic, or the cluster is unreachable or rejects the request. It is
/// safe to run the command again.
pub async fn handle(args: HandleArgs, retry: bool) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let (letters, client) = (entry::listed(&mut control, &args.topic).await?, args.connect.client().await?);
    let (mut selected, mut count): (BTreeMap<u32, Vec<u64>>, u64) = (BTreeMap::new(), 0);
    let chosen = args.selection.read(&client, letters, false, |dead_letter| {
        selected.entry(dead_letter.0.partition).or_default().push(dead_letter.0.offset);
        count += 1;
        Ok(())
    });
    chosen.await?;
    let counted = output::counted(count, "dead letter");
    if count > 0 && !args.yes {
        let what = if retry { "Retry" } else { "Drop" };
        confirm::confirm(&format!("{what} {counted} of {}?", args.topic)).map_err(|error| error.at(&counted))?;
    }
    let mut done = 0;
    for (partition, offsets) in selected {
        for offsets in offsets.chunks(DEAD_LETTER_COUNT_MAX) {
            let request = wire::HandleDeadLettersRequest {
                topic: args.topic.clone(),
                partition,
                offsets: offsets.to_vec(),
                retry,
            };
            let request = control.request(request);
            match control.client().handle_dead_letters(request).await {
                Ok(handled) => done += u64::from(handled.into_inner().count),
                Err(error) => {
                    return Err(Failure::from(error)
                        .followed_by(format!(" ({done} of {count} were processed before this error)")));
                }
            }
        }
    }
    if args.json {
        return change::json(
            json!({ "topic": args.topic, "action": if retry { "retry" } else { "drop" }, "count": done }),
            Some(done > 0),
        );
    }
    if done == 0 && count > 0 && retry {
        return output::line(format_args!("closed {counted} of {}, whose jobs were already retried", args.topic));
    }
    if done == 0 {
        return change::unchanged(format_args!("{} has no open dead letters{}", args.topic, args.selection.suffix()));
    }
    let what = if retry { "retried" } else { "dropped" };
    output::line(format_args!("{what} {done} dead letters of {}{}", args.topic, args.selection.suffix()))
}
