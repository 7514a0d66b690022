//! `arqon group`: manages worker and consumer groups, and shows their progress.

mod consumers;
mod create;
mod delete;
mod describe;
mod list;
mod reset;

use std::collections::BTreeMap;

use arqon_proto::{TopicClass, wire};
use serde_json::{Value, json};

use self::create::CreateArgs;
use self::delete::DeleteArgs;
use self::describe::DescribeArgs;
use self::list::ListArgs;
use self::reset::ResetArgs;
use crate::connect::ConnectControl;
use crate::{Failure, output};

/// Subcommands of `arqon group`.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum GroupCommand {
    /// List the groups of a topic
    #[command(after_help = "Example: arqon group list demo.jobs")]
    List(ListArgs),
    /// Show a group's progress in each partition
    #[command(after_help = "Example: arqon group describe demo.jobs render")]
    Describe(DescribeArgs),
    /// Add a worker group to a queue, so that each job also runs there
    #[command(after_help = "Example: arqon group create demo.jobs audit\n\n\
        Without this command, the workers of a new group wait while another group has workers.")]
    Create(CreateArgs),
    /// Reset the offsets of a consumer group
    #[command(after_help = "Examples:\n  arqon group reset demo.events billing --to earliest\n  \
        arqon group reset demo.events billing --to 1500 --partition 2\n\n\
        Stop the group's consumers first: running consumers continue from their current offsets.")]
    Reset(ResetArgs),
    /// Delete a group and its offsets, and release its retention hold
    #[command(after_help = "Example: arqon group delete demo.jobs render\n\n\
        Stop the group's workers or consumers first. One that keeps running re-creates the group.")]
    Delete(DeleteArgs),
}

/// A worker group's progress in one partition, as reported by the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Position {
    partition: u32,
    /// Every job below is settled.
    floor: u64,
    next: u64,
    end: u64,
    leased: u64,
    pending: u64,
    /// The bytes of segments that its retention hold keeps.
    held_size: u64,
    /// Jobs that are waiting for an earlier job with the same key.
    held_count: u64,
    is_paused: bool,
}

impl Position {
    /// The number of jobs from the first unsettled one to the end.
    fn lag(&self) -> u64 {
        self.end.saturating_sub(self.floor)
    }

    fn document(&self) -> Value {
        json!({
            "partition": self.partition,
            "floor": self.floor,
            "next": self.next,
            "end": self.end,
            "lag": self.lag(),
            "leased": self.leased,
            "pending": self.pending,
            "held_bytes": self.held_size,
            "held_jobs": self.held_count,
            "paused": self.is_paused,
        })
    }
}

/// Runs the subcommand.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn group(command: GroupCommand) -> Result<(), Failure> {
    match command {
        GroupCommand::List(args) => list::list(args).await,
        GroupCommand::Describe(args) => describe::describe(args).await,
        GroupCommand::Create(args) => create::create(args).await,
        GroupCommand::Reset(args) => reset::reset(args).await,
        GroupCommand::Delete(args) => delete::delete(args).await,
    }
}

/// The groups of a topic.
enum Groups {
    /// Worker groups, and the partitions whose leaders did not respond.
    Workers(BTreeMap<String, Vec<Position>>, Vec<u32>),
    Consumers(wire::ListConsumerGroupsResponse),
}

async fn groups(connect: &ConnectControl, topic: &str) -> Result<Groups, Failure> {
    let mut control = connect.control().await?;
    let request = control.request(wire::DescribeTopic { topic: topic.to_owned() });
    let status = control.client().describe_topic(request).await?.into_inner();
    let description = status.description.unwrap_or_default();
    if description.class != TopicClass::Jobs.name() {
        let request =
            control.request(wire::ListConsumerGroupsRequest { topic: topic.to_owned(), group: String::new() });
        return Ok(Groups::Consumers(control.client().list_consumer_groups(request).await?.into_inner()));
    }
    let is_unresponsive = |partition: &u32| status.leaders.iter().all(|leader| leader.partition != *partition);
    let silent = description.partitions.iter().map(|at| at.partition).filter(is_unresponsive).collect();
    Ok(Groups::Workers(positions(&status.leaders), silent))
}

fn positions(leaders: &[wire::PartitionStatus]) -> BTreeMap<String, Vec<Position>> {
    let mut groups: BTreeMap<String, Vec<Position>> = BTreeMap::new();
    for status in leaders {
        for queue in &status.queues {
            let holder = status.holders.iter().find(|holder| holder.kind == "queue" && holder.name == queue.group);
            groups.entry(queue.group.clone()).or_default().push(Position {
                partition: status.partition,
                floor: queue.floor,
                next: queue.next,
                end: status.committed,
                leased: queue.leased,
                pending: queue.pending,
                held_size: holder.map_or(0, |holder| holder.size),
                held_count: queue.held,
                is_paused: queue.paused,
            });
        }
    }
    groups
}

/// Prints why jobs are withheld from a group's workers.
fn print_waiting(group: &str, positions: &[Position]) -> Result<(), Failure> {
    let paused: Vec<String> = positions.iter().filter(|at| at.is_paused).map(|at| at.partition.to_string()).collect();
    if paused.len() == positions.len() {
        output::line(format_args!("{group} is paused"))?;
    } else if !paused.is_empty() {
        output::line(format_args!("{group} is paused in partitions {}", paused.join(", ")))?;
    }
    match positions.iter().map(|at| at.held_count).sum::<u64>() {
        0 => Ok(()),
        count => output::line(format_args!("{group} has {count} jobs waiting for an earlier job with the same key")),
    }
}

/// A sum over all partitions, which is unknown if some did not respond.
fn total(sum: u64, silent: &[u32]) -> String {
    if silent.is_empty() { sum.to_string() } else { output::UNKNOWN.to_owned() }
}

fn print_unresponsive(silent: &[u32]) -> Result<(), Failure> {
    if silent.is_empty() {
        return Ok(());
    }
    let names: Vec<String> = silent.iter().map(ToString::to_string).collect();
    output::line(format_args!("no leader responded for partitions {}; their state is unknown", names.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_grouped_by_group_name() {
        let status = |partition, group: &str, floor| wire::PartitionStatus {
            partition,
            committed: 10,
            queues: vec![wire::QueueStatus {
                group: group.into(),
                floor,
                next: 7,
                leased: 2,
                pending: 1,
                ..Default::default()
            }],
            holders: vec![wire::RetentionHolder {
                kind: "queue".into(),
                name: group.into(),
                floor,
                records: 10 - floor,
                size: 99,
            }],
            ..Default::default()
        };
        let groups = positions(&[status(0, "a", 4), status(1, "b", 0), status(2, "a", 10)]);
        assert_eq!(groups.keys().collect::<Vec<_>>(), ["a", "b"]);
        let lags: Vec<_> = groups["a"].iter().map(|at| (at.partition, at.lag(), at.held_size)).collect();
        assert_eq!(lags, [(0, 6, 99), (2, 0, 99)]);
    }
}
