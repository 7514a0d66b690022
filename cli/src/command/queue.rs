//! `arqon queue`: pauses and resumes job delivery, and sets limits and the budget of hardware.

pub(super) mod budget;
pub(super) mod pulses;
pub(super) mod settings;

use arqon_proto::wire;
use serde_json::json;

use crate::connect::{ConnectControl, Control};
use crate::{Failure, change, output};

/// Subcommands of `arqon queue`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum QueueCommand {
    /// Stop delivering jobs; workers may finish the jobs they have leased
    #[command(
        after_help = "Examples:\n  arqon queue pause demo.jobs\n  arqon queue pause demo.jobs --group render\n\n\
        The queue still accepts new jobs, and their TTLs keep running."
    )]
    Pause(QueueArgs),
    /// Resume delivering jobs
    #[command(
        after_help = "Examples:\n  arqon queue resume demo.jobs\n  arqon queue resume demo.jobs --group render\n\n\
        Without --group, this clears every pause on the topic."
    )]
    Resume(QueueArgs),
    /// Set or show a queue's concurrency and rate limits, fairness and payload size
    #[command(after_help = "Examples:\n  arqon queue set demo.jobs --concurrency 8 --key-rate 10/s --fair\n  \
        arqon queue set demo.jobs --concurrency none\n\n\
        Settings that are not given stay unchanged. Each limit applies to each worker group separately,\n\
        and the jobs of all replays count towards it.")]
    Set(settings::SetArgs),
    /// Show or set what the hardware of an exclusive queue may use
    #[command(
        after_help = "Examples:\n  arqon queue budget nvm.jobs\n  arqon queue budget nvm.jobs --runs 1000 --joules 50 --seconds 2h\n  \
        arqon queue budget nvm.jobs --reset\n\n\
        A job waits while its worst case exceeds the remaining budget, and fails if it exceeds the whole budget."
    )]
    Budget(budget::BudgetArgs),
    /// State that the hardware of an exclusive queue is off, which closes its open pulses
    #[command(after_help = "Example: arqon queue acknowledge nvm.jobs --reason \"unplugged the amplifier\"\n\n\
        A pulse stays open if its gateway died or could not switch the device off. Check the hardware first.")]
    Acknowledge(pulses::AcknowledgeArgs),
}

/// Which queue.
#[derive(Clone, Debug, clap::Args)]
pub struct QueueArgs {
    /// Name of the jobs topic
    topic: String,
    /// Apply only to this worker group [default: all groups, including future ones]
    #[arg(long, value_name = "GROUP", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    group: Option<String>,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Runs the subcommand.
///
/// # Errors
/// The topic is not a jobs topic, or the control plane is unreachable or rejects the request.
pub async fn queue(command: QueueCommand) -> Result<(), Failure> {
    let (args, paused) = match command {
        QueueCommand::Pause(args) => (args, true),
        QueueCommand::Resume(args) => (args, false),
        QueueCommand::Set(args) => return settings::set(args).await,
        QueueCommand::Acknowledge(args) => return pulses::acknowledge(args).await,
        QueueCommand::Budget(args) => return budget::budget(args).await,
    };
    let mut control = args.connect.control().await?;
    let group = args.group.clone().unwrap_or_default();
    let before = match leaders(&mut control, &args.topic).await {
        // Resuming one group fails while all are paused, so that case needs the current status.
        Err(error) if !paused && !group.is_empty() => return Err(error),
        before => before.ok(),
    };
    let request = wire::PauseQueueRequest { topic: args.topic.clone(), group: group.clone(), paused };
    let request = control.request(request);
    control.client().pause_queue(request).await?;

    let (leaders, is_complete) = before.unwrap_or_default();
    let covers = |leader: &wire::PartitionStatus| leader.paused.iter().any(|name| name.is_empty() || *name == group);
    if !paused && !group.is_empty() && leaders.iter().flat_map(|leader| &leader.paused).any(String::is_empty) {
        let topic = &args.topic;
        return Err(Failure::failed(format!(
            "{group} is still paused, because all groups are paused; resume them with `arqon queue resume {topic}`"
        )));
    }
    let changes = |leader: &wire::PartitionStatus| match paused {
        true => !covers(leader),
        false => covers(leader) || (group.is_empty() && !leader.paused.is_empty()),
    };
    let changed = Some(leaders.iter().any(changes)).filter(|changed| *changed || is_complete);
    if !group.is_empty() {
        let is_known = leaders.iter().flat_map(|leader| &leader.queues).any(|queue| queue.group == group);
        if paused && is_complete && !is_known {
            eprintln!(
                "arqon: group {group} has not leased any job yet; `arqon group list {}` shows the groups",
                args.topic
            );
        } else if !paused && changed == Some(false) {
            eprintln!("arqon: group {group} was not paused; `arqon topic describe {}` shows which are", args.topic);
        }
    }
    if args.json {
        return change::json(json!({ "topic": args.topic, "group": args.group, "paused": paused }), changed);
    }
    let scope = args.group.map_or_else(|| "all groups".to_owned(), |group| format!("group {group}"));
    match (changed, paused) {
        (Some(false), true) => change::unchanged(format_args!("{} is already paused for {scope}", args.topic)),
        (Some(false), false) if group.is_empty() => change::unchanged(format_args!("{} is not paused", args.topic)),
        (Some(false), false) => change::unchanged(format_args!("{} is not paused for {scope}", args.topic)),
        (_, true) => output::line(format_args!("paused {} for {scope}", args.topic)),
        (_, false) => output::line(format_args!("resumed {} for {scope}", args.topic)),
    }
}

/// The status of each partition whose leader responds, and whether all of them do.
async fn leaders(control: &mut Control, topic: &str) -> Result<(Vec<wire::PartitionStatus>, bool), Failure> {
    let request = control.request(wire::DescribeTopic { topic: topic.to_owned() });
    let status = control.client().describe_topic(request).await?.into_inner();
    let is_complete = status.description.is_some_and(|topic| topic.partitions.len() == status.leaders.len());
    Ok((status.leaders, is_complete))
}
