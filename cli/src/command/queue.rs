//! `arqon queue`: lets the workers of a jobs topic wait, and go on.

use arqon_proto::wire;
use serde_json::json;

use crate::connect::{ConnectControl, Control};
use crate::{Failure, output};

/// What to do with a queue.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum QueueCommand {
    /// Hand out no jobs for now; workers may finish what they have
    #[command(
        after_help = "Examples:\n  arqon queue pause demo.jobs\n  arqon queue pause demo.jobs --group render\n\n\
        Jobs are taken as before, and times to live go on."
    )]
    Pause(QueueArgs),
    /// Hand out jobs again
    #[command(
        after_help = "Examples:\n  arqon queue resume demo.jobs\n  arqon queue resume demo.jobs --group render\n\n\
        Without --group this ends each pause of the topic."
    )]
    Resume(QueueArgs),
}

/// Which queue.
#[derive(Clone, Debug, clap::Args)]
pub struct QueueArgs {
    /// Name of the jobs topic
    topic: String,
    /// Only for the workers of this group [default: all, those to come too]
    #[arg(long, value_name = "GROUP", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    group: Option<String>,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Does what the arguments say.
///
/// # Errors
/// The topic holds no jobs, or the control plane cannot be reached or refuses.
pub async fn queue(command: QueueCommand) -> Result<(), Failure> {
    let (args, paused) = match command {
        QueueCommand::Pause(args) => (args, true),
        QueueCommand::Resume(args) => (args, false),
    };
    let mut control = args.connect.control().await?;
    let group = args.group.clone().unwrap_or_default();
    let before = if paused || group.is_empty() { Vec::new() } else { pauses(&mut control, &args.topic).await? };
    let request = control.request(wire::PauseQueueRequest { topic: args.topic.clone(), group, paused });
    control.client().pause_queue(request).await?;
    let resumed = args.group.as_ref().filter(|_| !paused);
    if let Some(group) = resumed.filter(|_| before.iter().any(String::is_empty)) {
        let (topic, all) = (&args.topic, "all groups are paused");
        return Err(Failure::failed(format!("{group} still waits, for {all}: `arqon queue resume {topic}` ends that")));
    }
    if let Some(group) = resumed.filter(|group| !before.contains(group)) {
        eprintln!("arqon: group {group} was not paused; `arqon topic describe {}` shows which are", args.topic);
    }
    if args.json {
        return output::json(&json!({ "topic": args.topic, "group": args.group, "paused": paused }));
    }
    let whose = args.group.map_or_else(|| "all groups".to_owned(), |group| format!("group {group}"));
    let what = if paused { "paused" } else { "resumed" };
    output::line(format_args!("{what} {} for {whose}", args.topic))
}

/// Groups that are paused; an empty name stands for all.
async fn pauses(control: &mut Control, topic: &str) -> Result<Vec<String>, Failure> {
    let request = control.request(wire::DescribeTopic { topic: topic.to_owned() });
    let status = control.client().describe_topic(request).await?.into_inner();
    Ok(status.leaders.into_iter().flat_map(|leader| leader.paused).collect())
}
