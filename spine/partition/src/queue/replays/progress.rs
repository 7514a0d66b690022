//! Reports the progress of replays to the cluster metadata. These reports are what completes a replay.

use std::{sync::Arc, time::Duration};

use arqon_proto::{TopicClass, wire};
use tokio::time::{sleep, timeout};

use super::selection::is_retried_before;
use crate::{Replica, replay::Replay};

/// How often replay progress is checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Reports replay progress to the cluster metadata while this replica leads, and frees unused fed jobs.
pub(crate) async fn report(replica: Arc<Replica>) {
    if replica.class != TopicClass::Jobs {
        return;
    }
    let mut replays = replica.replays.subscribe();
    loop {
        let running = replays.borrow_and_update().running.clone();
        replica.fed_jobs.retain(&running);
        if running.is_empty() {
            match replays.changed().await {
                Ok(()) => continue,
                Err(_) => return,
            }
        }
        for state in &running {
            let Some(part) =
                Replay::new(state, replica.partition.0).and_then(|replay| unreported_progress(&replica, &replay))
            else {
                continue;
            };
            let reported = replica.services.report_replay_progress(state.clone(), part).await;
            if let Err(cause) = reported {
                tracing::debug!(
                    partition = replica.name(),
                    error = cause.message,
                    "cannot report the progress of a replay"
                );
                sleep(RETRY_DELAY).await;
            }
        }
        // Check again after either a change or the timeout.
        let _ = timeout(CHECK_INTERVAL, replays.changed()).await;
    }
}

/// The replay's progress, if the metadata needs an update.
fn unreported_progress(replica: &Replica, replay: &Replay) -> Option<wire::ReplayPart> {
    let partition = replica.partition.0;
    let known = replay.state.parts.iter().find(|part| part.partition == partition);
    if known.is_some_and(|known| known.done) {
        return None;
    }
    let log_start = replica.log_start().0;
    let shared = replica.machine.lock();
    let queue = shared.state.queue(&replay.group);
    let (floor, next, jobs) =
        queue.map_or((replay.first, replay.first, 0), |queue| (queue.floor(), queue.next(), queue.job_count()));
    let is_settled = queue.is_none_or(|queue| queue.outstanding_count() == 0);
    let is_at_end = next >= replay.end && queue.is_some_and(|queue| queue.order().held().is_empty());
    let is_at_limit = replay.job_count_max.is_some_and(|limit| jobs >= limit);
    let done = (floor >= replay.end || log_start >= replay.end) || (is_settled && (is_at_end || is_at_limit));
    let cut_short = log_start > floor.max(replay.first) || replay.is_cut_short;
    let has_changed = done || cut_short != replay.is_cut_short;
    let skips = queue.and_then(|queue| queue.skips().cloned());
    has_changed.then_some(wire::ReplayPart { partition, done, jobs, cut_short, skips })
}

/// What this partition knows about a replay, without its workers.
pub(crate) fn outlook(replica: &Replica, spec: &wire::ReplaySpec) -> wire::ReplayOutlook {
    let known = replica.replays.borrow().clone();
    let mut running = known.running.iter().filter_map(|state| Replay::new(state, replica.partition.0));
    let replay = running.find(|replay| replay.spec().name == spec.name);
    let waits_for = replay.as_ref().and_then(|replay| replica.replay_waits.borrow().get(&replay.state.number).cloned());
    let job_count = job_count(replica, spec);
    let state = &replica.machine.lock().state;
    wire::ReplayOutlook {
        job_count,
        skips: replay.and_then(|replay| state.queue(&replay.group)?.skips().cloned()),
        waits_for: waits_for.unwrap_or_default().to_string(),
        needs: state.jobs().lanes().routes().keys().map(ToString::to_string).collect(),
        ..Default::default()
    }
}

/// The jobs in a replay's range here: its offsets without duplicates, withdrawn jobs, retried runs and scheduled jobs
/// that were rewritten.
fn job_count(replica: &Replica, spec: &wire::ReplaySpec) -> u64 {
    let Some(range) = spec.ranges.iter().find(|range| range.partition == replica.partition.0) else {
        return 0;
    };
    let shared = replica.machine.lock();
    let parked_before = |offset: u64| offset.checked_sub(1).map_or(0, |last| shared.state.jobs().parked().rank(last));
    let end = range.end.max(range.first);
    let jobs = shared.state.jobs();
    let retried = jobs.retried(range.first).take_while(|run| spec.may_skip && *run < end);
    let retried = retried.filter(|run| !jobs.is_parked(*run) && is_retried_before(jobs, *run, end));
    end - range.first - (parked_before(end) - parked_before(range.first)) - retried.count() as u64
}
