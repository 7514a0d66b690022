//! Consumer groups (of topics that are not queues): partition assignments and offsets.

use std::time::{SystemTime, UNIX_EPOCH};

use arqon_proto::wire;
use serde_json::{Value, json};

use super::{print_unresponsive, total};
use crate::{Failure, output};

/// The digits of a member's ID that are shown, to distinguish members with the same name.
const ID_SIZE: usize = 8;

fn id(bytes: &[u8]) -> String {
    hex::encode(bytes).chars().take(ID_SIZE).collect()
}

/// The number of events that the group has not committed. `None` if it is unknown where the group starts.
fn lag(at: &wire::ConsumerPartitionStatus) -> Option<u64> {
    let next = at.committed.as_ref().map(|position| position.offset).or(at.waiting.then_some(at.log_start));
    next.map(|next| at.end.saturating_sub(next))
}

fn total_lag(group: &wire::ConsumerGroupStatus) -> u64 {
    group.partitions.iter().filter_map(lag).sum()
}

/// The events of partitions on which the group has no commit. It may start at their end, so these are not in its lag.
fn uncounted_events(group: &wire::ConsumerGroupStatus) -> u64 {
    let without_lag = group.partitions.iter().filter(|at| lag(at).is_none());
    without_lag.map(|at| at.end.saturating_sub(at.log_start)).sum()
}

/// The lag as text: a range if it depends on where the group starts.
fn lag_range(group: &wire::ConsumerGroupStatus, silent: &[u32]) -> String {
    let lag = total_lag(group);
    match uncounted_events(group) {
        uncounted if uncounted > 0 && silent.is_empty() => format!("{lag}..{}", lag + uncounted),
        _ => total(lag, silent),
    }
}

/// The name and ID of the member that a partition is assigned to.
fn owner(group: &wire::ConsumerGroupStatus, at: &wire::ConsumerPartitionStatus) -> Option<String> {
    let member = group.members.iter().find(|member| !at.owner.is_empty() && member.id == at.owner)?;
    Some(format!("{} ({})", member.client, id(&member.id)))
}

/// How long it has had no members, in seconds.
fn empty_s(group: &wire::ConsumerGroupStatus) -> Option<u64> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    group.members.is_empty().then(|| now.saturating_sub(group.empty_since_ms / 1_000))
}

/// The partitions that are withheld from the group to keep key order.
fn waiting(group: &wire::ConsumerGroupStatus) -> Vec<u32> {
    group.partitions.iter().filter(|at| at.waiting).map(|at| at.partition).collect()
}

fn print_waiting(group: &wire::ConsumerGroupStatus) -> Result<(), Failure> {
    let Some(first) = waiting(group).first().copied() else { return Ok(()) };
    let awaited = group.partitions.iter().filter(|at| at.awaited_offset > 0);
    let awaited: Vec<_> =
        awaited.map(|at| format!("offset {} in partition {}", at.awaited_offset, at.partition)).collect();
    let until = match awaited.is_empty() {
        true => "the older partitions report where the change took effect".to_owned(),
        false => format!("the group commits {}", awaited.join(", ")),
    };
    output::line(format_args!("{}: to keep key order, partitions from {first} on wait until {until}", group.name))
}

pub(super) fn list(topic: &str, groups: &wire::ListConsumerGroupsResponse, as_json: bool) -> Result<(), Failure> {
    if as_json {
        let document = |group: &wire::ConsumerGroupStatus| {
            json!({
                "group": group.name,
                "members": group.members.len(),
                "partitions": group.partitions.len(),
                "lag": total_lag(group),
                "lag_max": total_lag(group) + uncounted_events(group),
                "empty_s": empty_s(group),
                "waiting_partitions": waiting(group),
            })
        };
        let all: Vec<Value> = groups.groups.iter().map(document).collect();
        return output::json(&json!({ "topic": topic, "groups": all, "partitions_without_answer": groups.silent }));
    }
    let row = |group: &wire::ConsumerGroupStatus| {
        vec![
            group.name.clone(),
            group.members.len().to_string(),
            group.partitions.len().to_string(),
            lag_range(group, &groups.silent),
        ]
    };
    let rows: Vec<Vec<String>> = groups.groups.iter().map(row).collect();
    output::table(&["GROUP", "MEMBERS", "PARTITIONS", "LAG"], &rows)?;
    groups.groups.iter().try_for_each(print_waiting)?;
    print_unresponsive(&groups.silent)
}

pub(super) fn describe(
    topic: &str,
    group: &wire::ConsumerGroupStatus,
    silent: &[u32],
    as_json: bool,
) -> Result<(), Failure> {
    let committed = |at: &wire::ConsumerPartitionStatus| at.committed.as_ref().map(|position| position.offset);
    if as_json {
        let document = |at: &wire::ConsumerPartitionStatus| {
            json!({
                "partition": at.partition,
                "committed": committed(at),
                "end": at.end,
                "lag": lag(at).filter(|_| !silent.contains(&at.partition)),
                "owner": owner(group, at),
                "moves": at.moves,
                "waiting": at.waiting,
                "awaited_offset": (at.awaited_offset > 0).then_some(at.awaited_offset),
            })
        };
        let members = group
            .members
            .iter()
            .map(|member| json!({ "client": member.client, "id": id(&member.id), "session_ms": member.session_ms }));
        return output::json(&json!({
            "topic": topic,
            "group": group.name,
            "members": members.collect::<Vec<_>>(),
            "partitions": group.partitions.iter().map(document).collect::<Vec<_>>(),
            "partitions_without_answer": silent,
        }));
    }
    let or_none = |number: Option<u64>| number.map_or_else(|| "-".to_owned(), |number| number.to_string());
    let row = |at: &wire::ConsumerPartitionStatus| {
        let owner = owner(group, at).unwrap_or_else(|| if at.waiting { "waiting" } else { "-" }.to_owned());
        let owner = if at.moves { format!("{owner}, being revoked") } else { owner };
        let [end, lag] = match silent.contains(&at.partition) {
            true => [output::UNKNOWN; 2].map(str::to_owned),
            false => [at.end.to_string(), or_none(lag(at))],
        };
        vec![at.partition.to_string(), or_none(committed(at)), end, lag, owner]
    };
    let rows: Vec<Vec<String>> = group.partitions.iter().map(row).collect();
    output::table(&["PARTITION", "COMMITTED", "END", "LAG", "OWNER"], &rows)?;
    let reading = group.partitions.iter().map(|at| &at.owner).collect::<std::collections::BTreeSet<_>>();
    let idle = group.members.iter().filter(|member| !reading.contains(&member.id)).count();
    if idle > 0 {
        output::line(format_args!("{idle} more members have no partition assigned"))?;
    }
    for at in group.partitions.iter().filter(|at| committed(at).is_some_and(|offset| offset < at.log_start)) {
        output::line(format_args!(
            "partition {}: events before offset {} were deleted before the group read them; run `arqon group \
             reset {topic} {} --to earliest --partition {}`",
            at.partition, at.log_start, group.name, at.partition
        ))?;
    }
    print_waiting(group)?;
    print_unresponsive(silent)
}
