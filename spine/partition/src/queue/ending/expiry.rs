//! Expires jobs that no worker asks for. A grant checks only the jobs that it is about to deliver.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use arqon_spine_core::{error::Error, state::iter_from};
use futures_util::{StreamExt, stream};
use roaring::RoaringTreemap;
use tokio::time::sleep;

use crate::{
    idle::{Idle, NEVER, NOW},
    log::scan::Scanner,
    queue::{
        delivery::{grants::expired, job_batch::JobBatch},
        handle::QueueHandle,
        inspection::ends,
        questions,
    },
    replica::Replica,
};

const INTERVAL: Duration = Duration::from_secs(1);
/// Jobs that are read, and that are expired, in one round.
const ROUND_COUNT_MAX: usize = 16_384;
const READ_SIZE: usize = 256 << 10;
const CONCURRENT_COUNT: usize = 64;

/// Runs for as long as this replica leads.
pub(crate) async fn expire_jobs(replica: Arc<Replica>, queue: QueueHandle) {
    let mut times = ExpiryTimes::default();
    let mut is_failing = false;
    let mut idle = Idle::new(&replica);
    let mut due_ms = NOW;
    loop {
        sleep(INTERVAL).await;
        idle.wait(due_ms).await;
        idle.begin_round();
        let read = times.read_new(&replica).await;
        if let (Err(cause), false) = (&read, is_failing) {
            tracing::warn!(
                partition = replica.name(),
                error = cause.message,
                "cannot read when jobs expire; will retry"
            );
        }
        is_failing = read.is_err();
        let second = replica.services.held_time_ms() / 1_000;
        let is_latest = |job: &u64| replica.machine.lock().state.jobs().retry_of(*job).is_none();
        let due = times.take_due(second).iter().filter(is_latest).collect();
        let queue = &queue;
        let end = if replica.topic.has_questions() { questions::expired } else { expired };
        let expire = |job| async move { queue.end_job(job, end()).await.err().map(|_| job) };
        let attempts =
            stream::iter(ends::open_jobs(&replica, due).await).map(expire).buffer_unordered(CONCURRENT_COUNT);
        // These are running, and expire if their attempt fails.
        let kept: Vec<_> = attempts.collect().await;
        times.by_second.entry(second).or_default().extend(kept.into_iter().flatten());
        due_ms = if matches!(read, Ok(false)) { times.first_ms() } else { NOW };
    }
}

/// When the waiting jobs expire.
#[derive(Default)]
struct ExpiryTimes {
    /// The jobs before this offset have been read.
    next: u64,
    by_second: BTreeMap<u64, RoaringTreemap>,
}

impl ExpiryTimes {
    /// Returns whether there were unread jobs, in which case more may be left.
    async fn read_new(&mut self, replica: &Replica) -> Result<bool, Error> {
        let mut unread = RoaringTreemap::new();
        {
            let state = &replica.machine.lock().state;
            let floor = state.live_queues().map(|(_, queue)| queue.floor()).min().unwrap_or(0);
            self.by_second.retain(|_, jobs| jobs.max() >= Some(floor));
            // Jobs from before format 12 are not in the index. Those with needs may never meet a worker.
            for jobs in state.jobs().lanes().routes().values().chain([state.jobs().expiring()]) {
                unread.extend(iter_from(jobs, self.next.max(floor)).take(ROUND_COUNT_MAX));
            }
        }
        let has_unread = !unread.is_empty();
        let mut unread = unread.iter().take(ROUND_COUNT_MAX).peekable();
        while let Some(first) = unread.peek() {
            // After a failure, the next round continues here.
            let batches = Scanner::new(replica, 1).read_from(*first, READ_SIZE).await?;
            if batches.first().is_none_or(|batch| batch.header.base_offset.0 > *first) {
                return Ok(true);
            }
            for batch in batches.into_iter().map(JobBatch::new) {
                while let Some(job) = unread.next_if(|job| batch.holds(*job)) {
                    self.next = job + 1;
                    if let expires_ms @ 1.. = batch.grant_stamp(job).expires_ms {
                        self.by_second.entry(expires_ms.div_ceil(1_000)).or_default().insert(job);
                    }
                }
            }
        }
        Ok(has_unread)
    }

    fn first_ms(&self) -> u64 {
        let first = self.by_second.iter().find(|(_, jobs)| !jobs.is_empty());
        first.map_or(NEVER, |(second, _)| second.saturating_mul(1_000))
    }

    fn take_due(&mut self, second: u64) -> RoaringTreemap {
        let due: RoaringTreemap =
            self.by_second.range(..=second).flat_map(|(_, jobs)| jobs).take(ROUND_COUNT_MAX).collect();
        self.by_second.range_mut(..=second).for_each(|(_, jobs)| *jobs -= &due);
        due
    }
}
