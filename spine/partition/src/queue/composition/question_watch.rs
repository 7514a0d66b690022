//! Resumes the joins that wait for a question when it ends. It long-polls, so an open question costs no round.

use std::{sync::Arc, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use roaring::RoaringTreemap;
use tokio::time::{Instant, sleep, timeout_at};

use super::joins::{JobSet, Joins, subtract};
use crate::{JobsPartition, JobsWait, Replica};

/// All polls end together after this time, and are replaced by one for each partition. That is also how long a
/// leader that has stopped responding can delay a join.
const PERIOD: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Runs for as long as this replica leads.
pub(crate) async fn watch_questions(replica: Arc<Replica>, joins: Arc<Joins>) {
    loop {
        if joins.questions().is_empty() {
            joins.suspended.notified().await;
        }
        let deadline = Instant::now() + PERIOD;
        let _ = timeout_at(deadline, Box::pin(watch(&replica, &joins, deadline))).await;
    }
}

/// Keeps each question in one poll. A poll is never replaced early, because its partition would go on serving it.
async fn watch(replica: &Replica, joins: &Joins, deadline: Instant) {
    let mut polled = JobSet::new();
    let mut polls = FuturesUnordered::new();
    loop {
        let mut new = joins.questions();
        subtract(&mut new, &polled);
        for (source, jobs) in new {
            *polled.entry(source.clone()).or_default() |= &jobs;
            polls.push(poll(replica, source, jobs, deadline));
        }
        tokio::select! {
            biased;
            Some((source, jobs, ended)) = polls.next() => {
                if !ended.is_empty() {
                    joins.resume(&source, &ended);
                }
                subtract(&mut polled, &JobSet::from([(source, jobs)]));
            }
            () = joins.suspended.notified() => {}
        }
    }
}

/// Waits for one of `jobs` to end. Also returns those that have.
async fn poll(
    replica: &Replica,
    source: JobsPartition,
    jobs: RoaringTreemap,
    deadline: Instant,
) -> (JobsPartition, RoaringTreemap, RoaringTreemap) {
    let JobsPartition { topic, topic_id, partition } = source.clone();
    let settlement_ms = (deadline.saturating_duration_since(Instant::now()) + RETRY_DELAY).as_millis() as u32;
    let wait = JobsWait { settlement_ms, ..Default::default() };
    let open = replica.services.open_jobs(replica.topic.tenant.clone(), topic, topic_id, partition, &jobs, wait).await;
    let ended = open.map(|open| &jobs - open).unwrap_or_default();
    if ended.is_empty() {
        sleep(RETRY_DELAY).await;
    }
    (source, jobs, ended)
}
