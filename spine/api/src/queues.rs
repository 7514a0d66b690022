//! Topic-wide operations on a jobs topic: pausing and resuming queues, and managing dead letters.
//!
//! The wire field `group` has two meanings here. In `PauseQueueRequest` and `QueuePause` it is the name of a worker
//! group. In placements and in requests to a partition leader it is the id of the partition's Raft group.

use std::sync::Arc;

use arqon_proto::{Session, TopicClass, check_tenant, wire};
use arqon_spine_cluster::routing::{
    PARTITION_COUNT_MAX, Router,
    leader_requests::{DeadLetters, DeadLettersOutcome, PauseQueue},
    placement,
};
use arqon_spine_core::error::{Error, invalid};
use arqon_spine_metadata::{Topic, dead_topic};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::authorize;

/// Serves client requests for queues and dead letters.
pub struct QueueApi {
    pub(super) router: Arc<Router>,
}

impl QueueApi {
    /// Pauses or resumes a queue on all partitions.
    ///
    /// # Errors
    /// TARGET_NOT_FOUND, VALIDATION_ERROR, UPGRADE_UNFINISHED. Some partitions may already have applied the change;
    /// the request is safe to retry.
    pub async fn pause(
        &self,
        session: &Session,
        request: wire::PauseQueueRequest,
    ) -> Result<wire::PauseQueueResponse, Error> {
        authorize(session, &request)?;
        if !request.group.is_empty() {
            check_tenant("group", &request.group).map_err(|cause| invalid("group", cause))?;
        }
        let topic = self.jobs_topic(&session.tenant, &request.topic)?;
        let pause = wire::QueuePause { group: request.group.clone(), paused: request.paused };
        self.pause_partitions(&topic, &pause).await?;
        // Partitions that were added meanwhile may have copied the earlier pauses.
        self.router.metadata.refresh().await;
        let current = self.jobs_topic(&session.tenant, &request.topic)?;
        if current.id == topic.id && current.partitions.len() > topic.partitions.len() {
            self.pause_partitions(&current, &pause).await?;
        }
        Ok(wire::PauseQueueResponse {})
    }

    async fn pause_partitions(&self, topic: &Topic, pause: &wire::QueuePause) -> Result<(), Error> {
        let calls = (0..topic.partitions.len()).map(|partition| async move {
            let placement = &topic.partitions[partition];
            let raft_group = placement.group;
            let request = wire::PauseRequest { group: raft_group, pause: Some(pause.clone()) };
            self.router.call_at_leader::<PauseQueue>(placement, &request).await.map(drop)
        });
        stream::iter(calls).buffered(PARTITION_COUNT_MAX).try_collect::<()>().await
    }

    /// Lists a jobs topic's dead letters and which of them are still unhandled.
    ///
    /// # Errors
    /// TARGET_NOT_FOUND; VALIDATION_ERROR if it is not a jobs topic.
    pub async fn list_dead_letters(
        &self,
        session: &Session,
        request: wire::ListDeadLettersRequest,
    ) -> Result<wire::ListDeadLettersResponse, Error> {
        authorize(session, &request)?;
        let tenant = &session.tenant;
        let jobs = &request.topic;
        self.jobs_topic(tenant, jobs)?;
        let topic = self.router.current_topic(tenant, &dead_topic(jobs))?;
        let topic = &topic;
        let calls = (0..topic.partitions.len() as u32).map(|partition| async move {
            self.call_dead_letters(topic, partition, wire::DeadLettersRequest::default()).await
        });
        let outcomes: Vec<_> = stream::iter(calls).buffered(PARTITION_COUNT_MAX).try_collect().await?;
        let partitions = outcomes.into_iter().filter_map(|outcome| match outcome {
            DeadLettersOutcome::Listed(dead_letters) => Some(dead_letters),
            DeadLettersOutcome::Handled(_) => None,
        });
        Ok(wire::ListDeadLettersResponse { topic: topic.config.name.clone(), partitions: partitions.collect() })
    }

    /// Retries or drops dead letters.
    ///
    /// # Errors
    /// As [`Self::list_dead_letters`]; UPGRADE_UNFINISHED; any error from writing a job.
    pub async fn handle_dead_letters(
        &self,
        session: &Session,
        request: wire::HandleDeadLettersRequest,
    ) -> Result<wire::HandleDeadLettersResponse, Error> {
        authorize(session, &request)?;
        let tenant = &*session.tenant;
        let wire::HandleDeadLettersRequest { topic: jobs, partition, offsets, retry, lists_refusals } = request;
        self.jobs_topic(tenant, &jobs)?;
        if offsets.is_empty() {
            return Err(invalid("offsets", "no dead letters were specified; give at least one offset"));
        }
        let topic = self.router.current_topic(tenant, &dead_topic(&jobs))?;
        // `group` is a placeholder: `call_dead_letters` fills it in.
        let request = wire::DeadLettersRequest { group: 0, offsets, retry, jobs_topic: jobs, lists_refusals };
        match self.call_dead_letters(&topic, partition, request).await? {
            DeadLettersOutcome::Handled(handled) => Ok(handled),
            DeadLettersOutcome::Listed(_) => Ok(wire::HandleDeadLettersResponse::default()),
        }
    }

    fn jobs_topic(&self, tenant: &str, name: &str) -> Result<Arc<Topic>, Error> {
        let topic = self.router.current_topic(tenant, name)?;
        if topic.config.class != TopicClass::Jobs.name() {
            return Err(invalid("topic", format!("topic {name:?} is not a jobs topic")));
        }
        Ok(topic)
    }

    /// Sends `request` to the leader of `partition`, with `group` set to that partition's Raft group.
    async fn call_dead_letters(
        &self,
        topic: &Topic,
        partition: u32,
        request: wire::DeadLettersRequest,
    ) -> Result<DeadLettersOutcome, Error> {
        let placement = placement(topic, partition)?;
        let request = wire::DeadLettersRequest { group: placement.group, ..request };
        self.router.call_at_leader::<DeadLetters>(placement, &request).await
    }
}
