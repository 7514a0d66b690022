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

/// Arguments of `arqon dead retry`.
#[derive(Clone, Debug, clap::Args)]
pub struct RetryArgs {
    #[command(flatten)]
    pub(super) handle: HandleArgs,
    /// Also retry the jobs of an exclusive queue that may have fired
    #[arg(long)]
    pub(super) refire: bool,
}

/// Retries or drops the selected dead letters.
///
/// # Errors
/// The user did not confirm, the topic is not a jobs topic, or the cluster is unreachable or rejects the request. It is
/// safe to run the command again.
pub async fn handle(args: HandleArgs, retry: bool, refire: bool) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let letters = entry::listed(&mut control, &args.topic).await?;
    let client = args.connect.client().await?;
    let may_fire = retry && client.describe_topic(&args.topic).await?.exclusive;
    let mut positions = Vec::new();
    let mut causes = Vec::new();
    let chosen = args.selection.read(&client, letters, false, |dead_letter| {
        positions.push((dead_letter.0.partition, dead_letter.0.offset));
        causes.extend(may_fire.then_some(dead_letter.0.cause));
        Ok(())
    });
    chosen.await?;
    let mut have_fired = client.may_have_fired(&args.topic, &causes).await?.into_iter();
    let mut selected = BTreeMap::<u32, Vec<u64>>::new();
    let mut count = 0_u64;
    let mut fired = 0;
    for (partition, offset) in positions {
        let has_fired = have_fired.next() == Some(true);
        fired += u64::from(has_fired);
        if refire || !has_fired {
            selected.entry(partition).or_default().push(offset);
            count += 1;
        }
    }
    output::warn_of_fired(fired, refire, "left out");
    let counted = output::counted(count, "dead letter");
    if count > 0 && !args.yes {
        let what = if retry { "Retry" } else { "Drop" };
        confirm::confirm(&format!("{what} {counted} of {}?", args.topic)).map_err(|error| error.at(&counted))?;
    }
    let mut done = 0;
    let mut refusals = Vec::new();
    for (partition, offsets) in selected {
        for offsets in offsets.chunks(DEAD_LETTER_COUNT_MAX) {
            let request = wire::HandleDeadLettersRequest {
                topic: args.topic.clone(),
                partition,
                offsets: offsets.to_vec(),
                retry,
                lists_refusals: true,
            };
            let request = control.request(request);
            let handled = control.client().handle_dead_letters(request).await.map_err(|error| {
                let progress = format!(" (at least {done} of {count} were processed; see `arqon dead list`)");
                Failure::from(error).followed_by(progress)
            })?;
            let handled = handled.into_inner();
            done += u64::from(handled.count);
            refusals.extend(handled.refusals.into_iter().map(|it| arqon_sdk::Error::from(it).to_string()));
        }
    }
    // The error names the first.
    refusals.iter().skip(1).for_each(|refusal| eprintln!("arqon: {}", crate::command::job::escaped(refusal)));
    if args.json {
        let mut document =
            json!({ "topic": args.topic, "action": if retry { "retry" } else { "drop" }, "count": done });
        if may_fire {
            document["may_have_fired"] = fired.into();
        }
        if retry {
            document["refused"] = refusals.len().into();
            document["refusals"] = json!(refusals);
        }
        change::json(document, Some(done > 0))?;
    }
    if let Some(first) = refusals.first() {
        return Err(Failure::failed(format!("{first} ({done} retried, {} refused and still open)", refusals.len())));
    }
    if args.json {
        return Ok(());
    }
    if done == 0 && count > 0 && retry {
        return output::line(format_args!("closed {counted} of {}, whose jobs were already retried", args.topic));
    }
    if done == 0 && fired > 0 {
        return change::unchanged(format_args!("all matching jobs of {} may have fired", args.topic));
    }
    if done == 0 {
        return change::unchanged(format_args!("{} has no open dead letters{}", args.topic, args.selection.suffix()));
    }
    let what = if retry { "retried" } else { "dropped" };
    output::line(format_args!("{what} {done} dead letters of {}{}", args.topic, args.selection.suffix()))
}
