//! What a jobs partition knows about whether its queue may use added partitions.
//! See docs/internals/adr/0050-key-order.md.

use std::time::Duration;

use antidote::Mutex;
use arqon_proto::{TopicClass, wire};
use tokio::time::Instant;

use super::{
    Replica,
    queue::{Limits, replayed_count},
};

/// Older workers count as replaced once only current ones have polled for this long.
const OLDER_WORKER_TIMEOUT: Duration = Duration::from_secs(60);

/// When workers that do and do not see added partitions last polled.
#[derive(Default)]
pub(super) struct WorkerPolls(Mutex<LastPolls>);

#[derive(Clone, Copy, Default)]
struct LastPolls {
    older: Option<Instant>,
    current: Option<Instant>,
}

impl WorkerPolls {
    pub(super) fn record(&self, sees_added_partitions: bool, now: Instant) {
        let mut last = self.0.lock();
        if sees_added_partitions {
            last.current = Some(now);
        } else {
            last.older = Some(now);
        }
    }

    /// `None` if unknown. Silence proves nothing: older workers may be busy, or may not have found a new leader yet.
    pub(super) fn has_older_workers(&self, led_for: Duration) -> Option<bool> {
        let LastPolls { older, current } = *self.0.lock();
        if older.is_some_and(|older| current.is_none_or(|current| current < older + OLDER_WORKER_TIMEOUT)) {
            return Some(true);
        }
        (current.is_some() && led_for >= OLDER_WORKER_TIMEOUT).then_some(false)
    }
}

/// Must be read after the write fence of the same status, so that it covers all job ids before it.
pub(super) fn status(replica: &Replica, older_workers: Option<bool>) -> Option<wire::PartitionGrowth> {
    let settings = replica.settings();
    if replica.class != TopicClass::Jobs {
        return None;
    }
    let share = Limits::of(replica).queue.concurrency;
    let now_ms = replica.services.held_time_ms();
    let shared = replica.machine.lock();
    let state = &shared.state;
    let leased_count = state.live_queues().map(|(_, queue)| queue.leases().len()).max().unwrap_or(0);
    let is_within_share = share.is_none_or(|share| leased_count + replayed_count(state) <= share);
    Some(wire::PartitionGrowth {
        limited_for: if is_within_share { settings.partition_count } else { 0 },
        older_workers,
        job_ids_ms: state.jobs().ids().last_expiry_ms().saturating_sub(now_ms),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_workers_count_until_current_ones_have_replaced_them() {
        let polls = WorkerPolls::default();
        let start = Instant::now();
        assert_eq!(polls.has_older_workers(Duration::MAX), None);
        polls.record(false, start);
        assert_eq!(polls.has_older_workers(Duration::MAX), Some(true));
        polls.record(true, start + OLDER_WORKER_TIMEOUT / 2);
        assert_eq!(polls.has_older_workers(Duration::MAX), Some(true));
        polls.record(true, start + OLDER_WORKER_TIMEOUT);
        assert_eq!(polls.has_older_workers(Duration::MAX), Some(false));
        assert_eq!(polls.has_older_workers(Duration::ZERO), None, "a new leader has not heard from all workers");
    }
}
