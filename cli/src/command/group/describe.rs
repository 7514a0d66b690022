//! `arqon group describe`.

use serde_json::{Value, json};

use super::{Groups, Position, consumers, groups, print_unresponsive, print_waiting};
use crate::connect::ConnectControl;
use crate::{Failure, output};

/// Arguments of `arqon group describe`.
#[derive(Clone, Debug, clap::Args)]
pub struct DescribeArgs {
    /// Name of the topic
    topic: String,
    /// Name of the group
    group: String,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Prints a group's progress in each partition.
///
/// # Errors
/// There is no such group, or the control plane is unreachable or rejects the request.
pub async fn describe(args: DescribeArgs) -> Result<(), Failure> {
    let unknown = |known: Vec<String>| {
        let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
        Failure::failed(format!("{} has no group {:?}; its groups: {known}", args.topic, args.group))
    };
    let (mut groups, silent) = match groups(&args.connect, &args.topic).await? {
        Groups::Workers(groups, silent) => (groups, silent),
        Groups::Consumers(known) => {
            let group = known.groups.iter().find(|group| group.name == args.group);
            let group = group.ok_or_else(|| unknown(known.groups.iter().map(|group| group.name.clone()).collect()))?;
            return consumers::describe(&args.topic, group, &known.silent, args.json);
        }
    };
    let positions = match groups.remove(&args.group) {
        Some(positions) => positions,
        None if silent.is_empty() => return Err(unknown(groups.into_keys().collect())),
        None => {
            let topic = &args.topic;
            let group = &args.group;
            let problem = format!("cannot determine whether {topic} has a group {group:?}");
            return Err(Failure::failed(format!("{problem}: no leader responded for partitions {silent:?}")));
        }
    };
    if args.json {
        let at: Vec<Value> = positions.iter().map(Position::document).collect();
        return output::json(&json!({
            "topic": args.topic,
            "group": args.group,
            "partitions": at,
            "partitions_without_answer": silent,
        }));
    }
    let row = |at: &Position| {
        let numbers = [at.partition.into(), at.floor, at.next, at.end, at.lag(), at.leased, at.pending, at.held_size];
        numbers.iter().map(u64::to_string).collect()
    };
    let unknown_row =
        |partition: &u32| [partition.to_string()].into_iter().chain([output::UNKNOWN; 7].map(str::to_owned)).collect();
    let rows: Vec<Vec<String>> = positions.iter().map(row).chain(silent.iter().map(unknown_row)).collect();
    output::table(&["PARTITION", "SETTLED TO", "NEXT", "END", "LAG", "LEASED", "PENDING", "RETAINED BYTES"], &rows)?;
    print_waiting(&args.group, &positions)?;
    print_unresponsive(&silent)
}
