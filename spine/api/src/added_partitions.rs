//! Refuses a client that does not see a queue's added partitions, where it would miss jobs or fail to store results.
//!
//! Such clients are Kafka consumers, and native ones without the `sees_added_partitions` fields. See
//! docs/internals/adr/0050-key-order.md.

use std::collections::BTreeSet;

use arqon_proto::{
    Need, Session,
    wire::{self, frame::Body},
};
use arqon_spine_core::error::{Error, ErrorKind, error};

use super::topics::TopicApi;

impl TopicApi {
    /// Refuses a request that reads or lists the jobs of a queue, while its added partitions hold some.
    pub async fn check_partial_reader(&self, session: &Session, request: &Body) -> Result<(), Error> {
        let topic = match request {
            Body::Fetch(it) => &it.topic,
            Body::ListOffsets(it) => &it.topic,
            Body::ListJobs(it) => &it.topic,
            _ => return Ok(()),
        };
        // The operation itself denies the request, and reveals nothing about the queue.
        if !Need::of(request).is_some_and(|need| need.is_met_by(session)) {
            return Ok(());
        }
        self.check_no_hidden_jobs(session, topic).await
    }

    /// Refuses a worker in an added partition. It may not know that the results topic has that partition too.
    pub fn check_partial_worker(&self, session: &Session, poll: &wire::Work) -> Result<(), Error> {
        let queue = self.router.topic(session, &poll.topic)?;
        if queue.growth.is_none() || poll.partition < queue.first_partition_count {
            return Ok(());
        }
        let message = format!(
            "{:?} has added partitions, which this worker does not support; upgrade it and any Shield to 0.6.0 or later",
            poll.topic
        );
        Err(error(ErrorKind::UpgradeUnfinished, message))
    }

    /// Checks that the topic has no added partitions, or that they are empty.
    ///
    /// # Errors
    /// UPGRADE_UNFINISHED; OVERLOADED if a partition that may have jobs does not respond.
    pub async fn check_no_hidden_jobs(&self, session: &Session, name: &str) -> Result<(), Error> {
        let queue = self.router.topic(session, name).ok().filter(|topic| !topic.added_partitions().is_empty());
        let Some(queue) = queue else { return Ok(()) };
        let visible_count = queue.key_partition_count();
        let added = &queue.partitions[visible_count as usize..];
        let open_count = queue.growth.unwrap_or_default().ready_partitions.saturating_sub(visible_count) as usize;
        let groups: BTreeSet<u64> = added.iter().map(|at| at.group).collect();
        let leaders = Box::pin(self.statuses.by_raft_group(groups)).await;
        if added.iter().take(open_count).any(|at| !leaders.contains_key(&at.group)) {
            let message = format!("some partition leaders of {name:?} did not respond; retry later");
            return Err(error(ErrorKind::Overloaded, message));
        }
        if leaders.values().all(|leader| leader.log_start >= leader.log_end) {
            return Ok(());
        }
        let message = format!(
            "this client sees only {visible_count} of the {} partitions of {name:?}, and would miss jobs; upgrade it and \
             any Shield to 0.6.0 or later, or run `arqon topic alter {name} --spread-keys`",
            queue.partitions.len()
        );
        Err(error(ErrorKind::UpgradeUnfinished, message))
    }
}
