//! The consumer group coordinator, which runs on the leader of each partition of `system.groups`.
//! See docs/internals/adr/0017-consumer-groups.md.
//!
//! ```text
//!   members --ConsumerSync--> coordinator.rs --> live_group.rs   sessions, polls, pending changes
//!      ^                         |
//!      |                         v  one entry in flight; later changes are batched
//!      '-- assignments -- spine/state/src/consumers.rs
//! ```
//!
//! Session timers are local to the leader and restart with each term. Only this task changes groups that have native
//! members, so the state that it reads between two entries is up to date. `kafka.rs` has a second task for Kafka's groups.
//! Each entry includes the resulting partition assignment.

mod coordinator;
mod inbox;
pub(super) mod kafka;
mod live_group;

use std::sync::Arc;

use arqon_proto::{CONSUMER_TOPIC, SYSTEM_TENANT, check_tenant, limits, wire};
use arqon_spine_core::{
    error::{Error, invalid},
    state::MemberId,
};

use self::{
    coordinator::{Coordinator, Request},
    inbox::Inbox,
    kafka::KafkaGroups,
    live_group::Reply,
};
use super::{Replica, term::Leading};

/// Maximum size of the changes batched into one entry, in bytes.
const ENTRY_SIZE_MAX: usize = 1 << 20;

/// Validates consumer group requests and passes them to the coordinator of the current term.
pub(super) struct ConsumerGroups {
    replica: Arc<Replica>,
    inbox: Inbox<Request>,
    pub(super) kafka: KafkaGroups,
}

impl ConsumerGroups {
    pub(super) fn new(replica: Arc<Replica>) -> Self {
        Self { inbox: Inbox::default(), kafka: KafkaGroups::new(replica.clone()), replica }
    }

    /// Coordinates consumer groups while this replica leads.
    pub(super) async fn run(self: Arc<Self>, leading: Leading) {
        let replica = &self.replica;
        if replica.topic.tenant != SYSTEM_TENANT || replica.topic.name != CONSUMER_TOPIC {
            return;
        }
        let coordinate = |requests| Coordinator::new(replica, &leading).run(requests);
        tokio::join!(self.inbox.serve(replica, &leading, coordinate), self.kafka.run(&leading));
    }

    /// Handles a member's heartbeat and returns its assignment: immediately if that has changed, else after a long
    /// poll.
    ///
    /// # Errors
    /// NOT_LEADER: the outcome is unknown and the request is safe to retry; VALIDATION_ERROR naming the invalid field
    /// or the limit; OVERLOADED.
    pub(super) async fn sync(&self, request: &wire::SyncConsumerRequest) -> Result<wire::ConsumerAssignment, Error> {
        check(request)?;
        self.call(|reply| Request::Sync { request: Box::new(request.clone()), reply }).await
    }

    /// Resets or restores a group's offsets, or deletes the group. Returns the number of offsets affected.
    ///
    /// # Errors
    /// NOT_LEADER; TARGET_NOT_FOUND; VALIDATION_ERROR while the group has members.
    pub(super) async fn change(&self, request: &wire::ChangeConsumersRequest) -> Result<u32, Error> {
        self.call(|reply| Request::Change { request: request.clone(), reply }).await
    }

    /// The groups of a topic.
    ///
    /// # Errors
    /// NOT_LEADER.
    pub(super) async fn list(&self, request: &wire::ListConsumersRequest) -> Result<wire::ConsumerGroups, Error> {
        self.replica.confirm_leader().await?;
        let shared = self.replica.machine.lock();
        Ok(wire::ConsumerGroups { groups: shared.state.consumers().of_topic(&request.tenant, &request.topic_id) })
    }

    async fn call<T>(&self, request: impl FnOnce(Reply<T>) -> Request) -> Result<T, Error> {
        self.inbox.call(&self.replica, request).await.unwrap_or_else(|| Err(self.replica.not_leader()))
    }
}

fn check(request: &wire::SyncConsumerRequest) -> Result<(), Error> {
    let (Some(key), Some(sync)) = (&request.key, &request.sync) else {
        return Err(invalid("group", "the request has no group"));
    };
    check_tenant("group", &key.name).map_err(|cause| invalid("group", cause))?;
    if MemberId::new(&sync.member).is_none() {
        return Err(invalid("member", "a member id must be 16 bytes"));
    }
    if sync.client.len() > limits::NAME_SIZE_MAX {
        return Err(invalid(
            "client",
            format_args!("client has {} bytes, the limit is {}", sync.client.len(), limits::NAME_SIZE_MAX),
        ));
    }
    if !sync.protocol.is_empty() {
        return Err(invalid("protocol", "client-side assignment protocols are not supported; leave protocol empty"));
    }
    let positions = sync.commits.iter().filter_map(|commit| commit.position.as_ref());
    let mut metadata = positions.map(|position| &position.metadata).chain([&sync.metadata]);
    if let Some(large) = metadata.find(|metadata| metadata.len() > limits::CONSUMER_METADATA_SIZE_MAX) {
        let message =
            format!("metadata has {} bytes, the limit is {}", large.len(), limits::CONSUMER_METADATA_SIZE_MAX);
        return Err(invalid("metadata", message));
    }
    let partitions = sync.commits.iter().map(|commit| commit.partition);
    let mut partitions = partitions.chain(sync.returned.iter().map(|returned| returned.partition));
    if partitions.any(|partition| partition >= request.partition_count) {
        return Err(invalid(
            "partition",
            format_args!(
                "partition is out of range: the topic has {} partitions, numbered from 0",
                request.partition_count
            ),
        ));
    }
    Ok(())
}
