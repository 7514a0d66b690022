//! Continues a workload on a cluster that was restored from a backup. Settings are not set again: they must survive.

use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed};

use rand::rngs::StdRng;
use tokio::time::sleep;

use super::{GROUP, Kind, RETRY_DELAY, Shared, admin, compose, rig_admin};
use crate::{Event, Fact};

/// Recovers what the clients of the lost cluster knew.
pub(super) fn recall(shared: &mut Shared, earlier: &[Event]) {
    let mut leased = BTreeMap::new();
    let mut id_count = 0;
    for Event { client, partition, fact, .. } in earlier {
        shared.next_client.fetch_max(client + 1, Relaxed);
        match fact {
            Fact::Publishes { job, options } => {
                shared.next_job.fetch_max(job + 1, Relaxed);
                id_count += u64::from(options.id.is_some());
            }
            Fact::Takes { job, offset, .. } => _ = leased.insert((partition, offset), *job),
            Fact::Settles { offset, alone: true, .. } => {
                let job = leased.get(&(partition, offset)).copied().flatten();
                shared.acked_without_result.lock().insert((*partition, *offset, job));
            }
            Fact::Replays { .. } if *partition == 0 => shared.earlier_replay_count += 1,
            Fact::Budgets { limit } => shared.first_budget = *limit,
            _ => {}
        }
    }
    // One more replay may have started without a response.
    shared.earlier_replay_count += 1;
    // Some job ids are submitted to both clusters.
    shared.next_id.store(id_count / 2, Relaxed);
}

/// Resumes what the restore or the earlier clients have paused.
pub(super) async fn resume(shared: &Shared, random: &mut StdRng) {
    let (Some(connection), client) = (shared.connect(), shared.new_client()) else { return };
    while shared.setup.kind == Kind::Rig && !rig_admin::resume(shared, &connection, client).await {
        sleep(RETRY_DELAY).await;
    }
    for group in ["", GROUP] {
        while !admin::set(shared, random, client, group, false).await {
            sleep(RETRY_DELAY).await;
        }
    }
    if matches!(shared.setup.kind, Kind::Composed | Kind::Pipelines) {
        compose::resume_schedule(shared, &connection).await;
    }
}
