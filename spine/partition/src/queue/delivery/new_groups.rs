//! Decides whether a worker may start a group. Every group runs every job, so a mistyped or changed name must not add one.
//!
//! | the queue | the new group |
//! |---|---|
//! | has another group with live workers | waits until those stop, or until an administrator creates it |
//! | never had a group in this partition | is created by its first grant |
//! | otherwise | is created now, without the jobs that have ended |

use std::{collections::BTreeMap, time::Duration};

use arqon_spine_core::error::Error;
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
        if let Some(other) = find_rival(replica, group).await {
            let topic = &replica.topic.name;
            let reason = format!(
                "the group {group} is new, and waits while the group {other} has workers, because each group runs \
                 every job. To share the jobs, use the group {other}; to run each job in both, run `arqon group create \
                 {topic} {group}`"
            );
            if refusals.len() < REFUSAL_COUNT_MAX
                && refusals.insert(group.to_owned(), (Instant::now(), reason.clone())).is_none()
            {
                tracing::warn!(partition = replica.name(), reason, "a worker gets no live jobs");
            }
            return Ok(Some(reason));
        }
        refusals.remove(group);
        let has_had_groups = replica.machine.lock().state.has_had_groups();
        if has_had_groups {
            queue.add_group(group, false).await?;
            replica.services.spread_groups(&replica.topic);
        } else {
            replica.working_groups.set_first(replica, group, true);
        }
        Ok(None)
    }
}

/// Another group that has live workers, unless `group` is not new to the queue.
async fn find_rival(replica: &Replica, group: &str) -> Option<String> {
    let working = &replica.working_groups;
    if working.is_first(replica, group) {
        return None;
    }
    let is_other = |other: &String| other != group;
    let local = working.list(replica).into_iter().find(is_other);
    let topic = &replica.topic;
    if replica.services.partition_count(&topic.tenant, &topic.name).is_none_or(|count| count == 1) {
        return local;
    }
    if local.is_none() {
        // Of two groups that start at once in different partitions, at least one must see the other.
        working.set_first(replica, group, false);
    }
    let leaders = replica.services.leader_statuses(&topic.tenant, &topic.name).await;
    if leaders.iter().any(|leader| leader.queues.iter().any(|queue| queue.group == group)) {
        return None;
    }
    let rival = local.or_else(|| leaders.into_iter().flat_map(|leader| leader.working_groups).find(is_other));
    if rival.is_some() {
        working.withdraw_first(replica, group);
    }
    rival
}
