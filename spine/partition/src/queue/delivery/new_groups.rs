//! Decides whether a worker may start a group. Every group runs every job, so a mistyped or changed name must not add one.
//!
//! | the queue | the new group |
//! |---|---|
//! | has another group with live workers | waits until those stop, or until an administrator creates it |
//! | never had a group in this partition | is created by its first grant |
//! | has one group, which was not created by name | replaces it, and skips the jobs that have ended |
//! | otherwise | is added, and skips the jobs that have ended |
//!
//! A replaced group is deleted, so it is a new group if its workers return.

use std::{collections::BTreeMap, time::Duration};

use arqon_proto::wire;
use arqon_spine_core::{error::Error, state::REPLAY_GROUP};
use tokio::{sync::Mutex, time::Instant};

use crate::{Replica, queue::handle::QueueHandle};

/// How long a refusal is reused, and how long the poll of a refused worker lasts.
pub(crate) const RECHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A group that has not asked for this long is forgotten.
const REFUSAL_LIFETIME: Duration = Duration::from_secs(10);
const REFUSAL_COUNT_MAX: usize = 256;

/// The last refusal of each waiting group, with its time. The lock allows one decision at a time.
#[derive(Default)]
pub(crate) struct NewGroups(Mutex<BTreeMap<String, (Instant, String)>>);

/// Whether `group` may be granted live jobs now. Takes the state lock.
pub(crate) fn has_started(replica: &Replica, group: &str) -> bool {
    let (has_queue, has_had_groups) = {
        let state = &replica.machine.lock().state;
        (state.queue(group).is_some(), state.has_had_groups())
    };
    has_queue || !replica.guards_new_groups() || (!has_had_groups && replica.working_groups.is_first(replica, group))
}

/// Whether the groups of a partition are meant to run side by side: it has several, or one that was created by name.
pub fn has_parallel_groups(partition: &wire::PartitionStatus) -> bool {
    live_queues(partition).count() > 1 || live_queues(partition).any(|queue| queue.named)
}

fn live_queues(partition: &wire::PartitionStatus) -> impl Iterator<Item = &wire::QueueStatus> {
    partition.queues.iter().filter(|queue| !queue.group.starts_with(REPLAY_GROUP))
}

/// What a new group does in this partition.
enum Decision {
    /// This other group has live workers.
    Wait(String),
    Start {
        replaced: Option<String>,
    },
}

impl NewGroups {
    /// Starts `group`, or returns why it has to wait.
    pub(crate) async fn start(
        &self,
        replica: &Replica,
        queue: &QueueHandle,
        group: &str,
    ) -> Result<Option<String>, Error> {
        let mut refusals = self.0.lock().await;
        if has_started(replica, group) {
            return Ok(None);
        }
        refusals.retain(|_, (at, _)| at.elapsed() < REFUSAL_LIFETIME);
        if let Some((_, reason)) = refusals.get(group).filter(|(at, _)| at.elapsed() < RECHECK_INTERVAL) {
            return Ok(Some(reason.clone()));
        }
        let replaced = match decide(replica, group).await {
            Decision::Wait(other) => {
                replica.working_groups.withdraw_first(replica, group);
                let topic = &replica.topic.name;
                let reason = format!(
                    "the group {group} is new, and waits while the group {other} has workers, because each group runs \
                     every job. To share the jobs, use the group {other}; to run each job in both, run `arqon group \
                     create {topic} {group}`"
                );
                if refusals.len() < REFUSAL_COUNT_MAX
                    && refusals.insert(group.to_owned(), (Instant::now(), reason.clone())).is_none()
                {
                    tracing::warn!(partition = replica.name(), reason, "a worker gets no live jobs");
                }
                return Ok(Some(reason));
            }
            Decision::Start { replaced } => replaced,
        };
        if let Some(replaced) = replaced {
            // Forced, because workers of a version that gets no live jobs may still be polling.
            queue.delete_group(&replaced, true, false).await?;
            tracing::info!(partition = replica.name(), group, replaced, "a new worker group replaces an idle one");
        }
        refusals.remove(group);
        let has_had_groups = replica.machine.lock().state.has_had_groups();
        if has_had_groups {
            queue.add_group(group, false, false).await?;
            replica.services.spread_groups(&replica.topic);
        } else {
            replica.working_groups.set_first(replica, group, true);
        }
        Ok(None)
    }
}

async fn decide(replica: &Replica, group: &str) -> Decision {
    let working = &replica.working_groups;
    let is_first = working.is_first(replica, group);
    let is_rival = |other: &String| other != group && !is_first;
    let local_rival = || working.list(replica).into_iter().find(is_rival);
    let topic = &replica.topic;
    let mut leaders = Vec::new();
    if replica.services.partition_count(&topic.tenant, &topic.name).is_some_and(|count| count > 1) {
        if local_rival().is_none() && !is_first {
            // Of two groups that start at once in different partitions, at least one must see the other.
            working.set_first(replica, group, false);
        }
        leaders = replica.services.leader_statuses(&topic.tenant, &topic.name).await;
    }
    let local = replica.status();
    let are_parallel = leaders.iter().chain([&local]).any(has_parallel_groups);
    let has_started_elsewhere = leaders.iter().flat_map(live_queues).any(|queue| queue.group == group);
    let rival = match has_started_elsewhere {
        true if are_parallel => None,
        true => local_rival(),
        false => local_rival().or_else(|| leaders.into_iter().flat_map(|leader| leader.working_groups).find(is_rival)),
    };
    let replaced = live_queues(&local).find(|queue| !are_parallel && queue.group != group);
    rival.map_or_else(|| Decision::Start { replaced: replaced.map(|queue| queue.group.clone()) }, Decision::Wait)
}
