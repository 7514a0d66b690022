//! `arqon group list`.

use serde_json::{Value, json};

use super::{Groups, Position, consumers, groups, print_unresponsive, print_waiting, total};
use crate::connect::ConnectControl;
use crate::{Failure, output};

/// Arguments of `arqon group list`.
#[derive(Clone, Debug, clap::Args)]
pub struct ListArgs {
    /// Name of the topic
    topic: String,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Prints the groups of a topic.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn list(args: ListArgs) -> Result<(), Failure> {
    let (groups, silent) = match groups(&args.connect, &args.topic).await? {
        Groups::Workers(groups, silent) => (groups, silent),
        Groups::Consumers(groups) => return consumers::list(&args.topic, &groups, args.json),
    };
    let sum = |positions: &[Position], of: fn(&Position) -> u64| positions.iter().map(of).sum::<u64>();
    if args.json {
        let document = |(name, at): (&String, &Vec<Position>)| {
            json!({
                "group": name,
                "partitions": at.len(),
                "lag": sum(at, Position::lag),
                "leased": sum(at, |at| at.leased),
                "pending": sum(at, |at| at.pending),
                "held_bytes": sum(at, |at| at.held_size),
                "held_jobs": sum(at, |at| at.held_count),
                "paused": at.iter().all(|at| at.is_paused),
            })
        };
        let all: Vec<Value> = groups.iter().map(document).collect();
        return output::json(&json!({ "topic": args.topic, "groups": all, "partitions_without_answer": silent }));
    }
    let row = |(name, at): (&String, &Vec<Position>)| {
        let sums =
            [sum(at, Position::lag), sum(at, |at| at.leased), sum(at, |at| at.pending), sum(at, |at| at.held_size)];
        let numbers = [at.len() as u64].into_iter().chain(sums).map(|number| total(number, &silent));
        std::iter::once(name.clone()).chain(numbers).collect()
    };
    let rows: Vec<Vec<String>> = groups.iter().map(row).collect();
    output::table(&["GROUP", "PARTITIONS", "LAG", "LEASED", "PENDING", "RETAINED BYTES"], &rows)?;
    groups.iter().try_for_each(|(name, at)| print_waiting(name, at))?;
    print_unresponsive(&silent)
}
