//! Keeps a client that does not see a queue's added partitions from taking the others for the whole queue.
//!
//! Producers, waiters and workers of 0.4.0 read the jobs topic too, but only to look up jobs that they know. Those
//! requests are recognized by their shape, and still served. See docs/internals/adr/0050-key-order.md.

use std::{collections::BTreeSet, sync::Arc};

use arqon_proto::{
    Need, Session, parse_retry_id,
    wire::{self, frame::Body, list_offsets::At},
};

use super::topics::TopicApi;
use crate::{
    error::{Error, ErrorKind, error},
    metadata::Topic,
    partition::SweepName,
};

/// The topic, if the request may be a part of reading all of it.
fn scanned_topic(request: &Body) -> Option<&str> {
    let (topic, is_scan) = match request {
        // Consumers and backups name the topic's id. A look-up does not, or asks for a single batch.
        Body::Fetch(it) => (&it.topic, it.wait_ms > 0 || (!it.topic_id.is_empty() && it.bytes_max != 1)),
        Body::ListOffsets(it) => (&it.topic, !matches!(it.at, Some(At::Latest(_)))),
        // A join lists from the offset of one of its jobs.
        Body::ListJobs(it) => (&it.topic, it.cursor.is_none_or(|at| at == u64::MAX) && !selects_hashed_jobs(it)),
        _ => return None,
    };
    is_scan.then_some(topic.as_str())
}

/// Whether only jobs match that are placed by their key or id, as those of a sweep are. A retry follows its run.
fn selects_hashed_jobs(request: &wire::ListJobs) -> bool {
    (!request.job_id.is_empty() && parse_retry_id(&request.job_id).is_none())
        || request.key.as_ref().is_some_and(|key| !key.is_empty())
        || SweepName::in_filter(&request.filter).is_some()
}

impl TopicApi {
    /// The topic, if it is a queue with partitions that older clients do not see.
    pub(crate) fn grown_queue(&self, session: &Session, name: &str) -> Option<Arc<Topic>> {
        self.router.topic(session, name).ok().filter(|topic| !topic.added_partitions().is_empty())
    }

    /// The queue, if this request of an older client needs [`Self::check_older_scan`].
    pub(crate) fn scanned_queue(&self, session: &Session, request: &Body) -> Option<Arc<Topic>> {
        let queue = self.grown_queue(session, scanned_topic(request)?)?;
        // The operation itself denies the request, and reveals nothing about the queue.
        Need::of(request)?.is_met_by(session).then_some(queue)
    }

    /// Refuses a scan that would miss jobs. A fetch that may be a look-up is limited to one batch instead.
    pub(crate) async fn check_older_scan(
        &self,
        session: &Session,
        queue: &Topic,
        request: &mut Body,
    ) -> Result<(), Error> {
        let Err(refusal) = self.check_no_hidden_jobs(session, queue).await else { return Ok(()) };
        let Body::Fetch(fetch) = request else { return Err(refusal) };
        // A worker reads the first run of a retry with a consumer, and a producer an existing follow-up.
        let partition = self.router.partition(session, &fetch.topic, fetch.partition)?;
        if fetch.offset >= partition.log_start().0 && !partition.is_retried_or_parked(fetch.offset) {
            return Err(refusal);
        }
        fetch.bytes_max = 1;
        Ok(())
    }

    /// Checks that the added partitions of `queue` are empty.
    pub(crate) async fn check_no_hidden_jobs(&self, session: &Session, queue: &Topic) -> Result<(), Error> {
        let name = &queue.config.name;
        let ready_count = queue.growth.unwrap_or_default().ready_partitions;
        let open_count = ready_count.saturating_sub(queue.key_partition_count()) as usize;
        let groups: BTreeSet<u64> = queue.added_partitions().iter().map(|at| at.group).collect();
        let leaders = self.statuses.by_raft_group(groups).await;
        if leaders.values().any(|leader| leader.log_start < leader.log_end) {
            let message = format!(
                "this client sees only {} of the {} partitions of {name:?}, and would miss jobs; upgrade it and any \
                 Shield, or run `arqon topic alter {name} --spread-keys`",
                queue.key_partition_count(),
                queue.partitions.len()
            );
            // After UPGRADE_UNFINISHED, a sweep continues by job ids. A named map must not, because it outlasts them,
            // and it lists all jobs only if it may not read them.
            let may_read = Need::Read(name).is_met_by(session);
            return Err(error(if may_read { ErrorKind::UpgradeUnfinished } else { ErrorKind::Invalid }, message));
        }
        if queue.added_partitions().iter().take(open_count).any(|at| !leaders.contains_key(&at.group)) {
            let message = format!("some partition leaders of {name:?} did not respond; retry later");
            return Err(error(ErrorKind::Overloaded, message));
        }
        Ok(())
    }
}
