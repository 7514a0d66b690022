//! What precedes a deletion: the count of the events that it affects, and a last backup.

use std::sync::Arc;

use arqon_proto::{Session, wire};
use arqon_spine_cluster::routing::{PARTITION_COUNT_MAX, leader_requests::CountDeletions, placement};
use arqon_spine_core::{
    error::{Error, ErrorKind},
    peer::{call, requests::BackUpNow},
};
use arqon_spine_metadata::Topic;
use futures_util::{StreamExt, stream};
use tokio::time::{Duration, Instant, timeout_at};

use super::{
    authorize,
    topics::{TopicApi, trim_scope},
};

/// Partitions whose leaders have not responded by then are unknown.
const COUNT_TIMEOUT: Duration = Duration::from_secs(15);
const TOPIC_COUNT_MAX: usize = 16;

impl TopicApi {
    /// Counts the events that a trim would delete, or that are beyond retention limits.
    ///
    /// # Errors
    /// TARGET_NOT_FOUND, or the error with which the trim would be refused.
    pub async fn preview_deletion(
        &self,
        session: &Session,
        request: wire::PreviewDeletionRequest,
    ) -> Result<wire::PreviewDeletionResponse, Error> {
        authorize(session, &request)?;
        let deadline = Instant::now() + COUNT_TIMEOUT;
        self.router.metadata.refresh().await;
        let every = |topic: &Topic| Vec::from_iter(0..topic.partitions.len() as u32);
        let mut counts = Vec::new();
        if request.topic.is_empty() {
            let published = self.router.metadata.published();
            let state = &published.state;
            let selected = state.topics().filter(|topic| state.is_held_by_restore(topic) == request.restored);
            for topic in selected.filter(|topic| topic.config.retention_ms > 0) {
                let limit =
                    wire::CountDeletionsRequest { retention_ms: topic.config.retention_ms, ..Default::default() };
                counts.push(self.count_deletions(topic.clone(), every(topic), limit, deadline));
            }
        } else {
            let topic = self.router.current_topic(&session.tenant, &request.topic)?;
            let scope = request.trim.as_ref().map(|trim| trim_scope(&topic, trim)).transpose()?;
            let trim =
                scope.as_ref().map(|(_, before)| wire::TrimRequest { before: Some(*before), ..Default::default() });
            let partitions = scope.map_or_else(|| every(&topic), |(partitions, _)| partitions);
            let wire::PreviewDeletionRequest { retention_ms, retention_bytes, .. } = request;
            let change = wire::CountDeletionsRequest { group: 0, trim, retention_ms, retention_bytes };
            counts.push(self.count_deletions(topic, partitions, change, deadline));
        }
        let topics = stream::iter(counts).buffered(TOPIC_COUNT_MAX).collect::<Vec<_>>().await;
        Ok(wire::PreviewDeletionResponse { topics: topics.into_iter().collect::<Result<_, _>>()? })
    }

    async fn count_deletions(
        &self,
        topic: Arc<Topic>,
        partitions: Vec<u32>,
        change: wire::CountDeletionsRequest,
        deadline: Instant,
    ) -> Result<wire::TopicDeletion, Error> {
        let count = async |partition| {
            let at = placement(&topic, partition)?;
            let request = wire::CountDeletionsRequest { group: at.group, ..change };
            match timeout_at(deadline, self.router.call_at_leader::<CountDeletions>(at, &request)).await {
                Ok(Err(cause)) if matches!(cause.kind, ErrorKind::Invalid | ErrorKind::OutOfRange { .. }) => Err(cause),
                counted => Ok(counted.ok().and_then(Result::ok)),
            }
        };
        let counts: Vec<_> = partitions.into_iter().map(count).collect();
        let counts = stream::iter(counts).buffered(PARTITION_COUNT_MAX).collect::<Vec<_>>().await;
        let events = counts.into_iter().collect::<Result<Vec<_>, Error>>()?.into_iter().sum();
        Ok(wire::TopicDeletion { tenant: topic.config.tenant.clone(), topic: topic.config.name.clone(), events })
    }

    /// With an archive, waits for a backup that has everything that `topic` and the other topics of its queue have
    /// acknowledged. Returns a warning if there is none.
    pub(super) async fn back_up_before_deletion(&self, topic: &Topic) -> Option<String> {
        let published = self.router.metadata.published();
        let state = &published.state;
        state.archive()?;
        let wire::TopicConfig { tenant, name, .. } = &*topic.config;
        let names = state.topics_of_queue(tenant, name);
        let topics =
            names.iter().filter_map(|name| state.topic(tenant, name)).chain(state.artifacts_topic(tenant, name));
        let groups = Vec::from_iter(topics.flat_map(|topic| &topic.partitions).map(|at| at.group));
        let statuses = async || self.statuses.by_raft_group(groups.iter().copied().collect()).await;
        let before = statuses().await;
        let request = wire::StatusAnswer { partitions: before.values().cloned().collect() };
        let problem = match self.router.metadata.group().leader() {
            _ if before.len() < groups.len() => "a partition has no leader".to_owned(),
            None => "the metadata has no leader".to_owned(),
            Some(leader) => match call::<BackUpNow>(&self.router.host, leader, &request).await {
                Err(cause) => cause.to_string(),
                Ok(())
                    if statuses().await.values().map(|it| it.committed).eq(before.values().map(|it| it.committed)) =>
                {
                    return None;
                }
                Ok(()) => "it was still being written to".to_owned(),
            },
        };
        Some(format!("the last backup of {name} may lack its newest events: {problem}"))
    }
}
