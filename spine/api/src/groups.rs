//! Consumer groups and worker groups. Any node accepts a request. It forwards it to the consumer group's coordinator,
//! which is a partition leader, or for a worker group to the leaders of all partitions of the jobs topic.

use std::sync::Arc;

use arqon_proto::{CONSUMER_TOPIC, Feature, SYSTEM_TENANT, Session, TopicClass, check_tenant, limits, wire};
use arqon_spine_cluster::routing::{
    PARTITION_COUNT_MAX, Router, coordinator,
    leader_requests::{AddGroup, ChangeConsumers, DeleteGroup, FindOffset, ListConsumers, SyncConsumer},
    placement,
    statuses::PartitionStatuses,
};
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid, not_found},
    state::layouts::{mark_above, partition_count_at, readable_partition_count},
};
use arqon_spine_metadata::{ExpectedTopic, Topic};
use futures_util::{StreamExt, TryStreamExt, stream};
use wire::{list_offsets::At, reset_consumer_group_request::To};

use super::authorize;

/// Checks the name of a consumer group. Kafka clients may use names that native members cannot.
pub fn check_group_name(name: &str) -> Result<(), Error> {
    let size_max = limits::KAFKA_NAME_SIZE_MAX;
    if (1..=size_max).contains(&name.len()) && !name.contains(char::is_control) {
        return Ok(());
    }
    Err(invalid("group", format_args!("group must have 1 to {size_max} bytes, and no control characters")))
}

/// Serves client requests for consumer groups and worker groups.
pub struct GroupApi {
    pub(super) router: Arc<Router>,
    pub(super) statuses: PartitionStatuses,
}

impl GroupApi {
    /// Forwards a group member's sync request to the coordinator and returns the response.
    ///
    /// # Errors
    /// TARGET_NOT_FOUND and TOPIC_RECREATED; see `Partition::sync_consumer`.
    pub async fn sync_consumer(
        &self,
        session: &Session,
        request: wire::ConsumerSync,
    ) -> Result<wire::ConsumerAssignment, Error> {
        authorize(session, &request)?;
        let consumers = self.consumer_topic()?;
        let tenant = &session.tenant;
        // Check only the topic id: recovery counts are per partition, and offset commits carry them.
        let expected = ExpectedTopic { topic_id: &request.topic_id, partition: u32::MAX, recoveries: 0 };
        self.router.metadata.published().state.check_expected(tenant, &request.topic, expected)?;
        let topic = self.consumable_topic(tenant, &request.topic)?;
        let coordinator = coordinator(&consumers, tenant, &request.group);
        let request = wire::SyncConsumerRequest {
            group: coordinator.group,
            key: Some(key(&topic, &request.group)),
            partition_count: topic.partitions.len() as u32,
            first_ordered_partition: first_ordered_partition(&topic).unwrap_or(0),
            sync: Some(request),
        };
        self.router.call_at_leader::<SyncConsumer>(coordinator, &request).await
    }

    /// The consumer groups of a topic, or the one of that name.
    ///
    /// # Errors
    /// As [`Self::sync_consumer`].
    pub async fn list_consumer_groups(
        &self,
        session: &Session,
        request: wire::ListConsumerGroupsRequest,
    ) -> Result<wire::ListConsumerGroupsResponse, Error> {
        authorize(session, &request)?;
        let tenant = &*session.tenant;
        let consumers = self.consumer_topic()?;
        let topic = self.consumable_topic(tenant, &request.topic)?;
        let coordinator = Some(coordinator(&consumers, tenant, &request.group)).filter(|_| !request.group.is_empty());
        let coordinators = consumers
            .partitions
            .iter()
            .filter(|at| coordinator.is_none_or(|coordinator| coordinator.group == at.group))
            .cloned();
        let coordinators: Vec<wire::PartitionPlacement> = coordinators.collect();
        let calls = coordinators.into_iter().map(|coordinator| {
            let tenant = tenant.to_owned();
            let topic_id = topic.uuid();
            let request = wire::ListConsumersRequest { group: coordinator.group, tenant, topic_id };
            async move { self.router.call_at_leader::<ListConsumers>(&coordinator, &request).await }
        });
        let known: Vec<_> = stream::iter(calls).buffered(PARTITION_COUNT_MAX).try_collect().await?;
        let statuses = self.statuses.leader_statuses(&topic).await;
        let name = |state: &wire::ConsumerGroupState| state.key.as_ref().map_or(String::new(), |key| key.name.clone());
        let known = known.into_iter().flat_map(|known: wire::ConsumerGroups| known.groups);
        let wanted = known.filter(|state| request.group.is_empty() || name(state) == request.group);
        let mut groups: Vec<_> = wanted
            .map(|state| wire::ConsumerGroupStatus {
                name: name(&state),
                partitions: partitions(&topic, &statuses, &state.shares),
                members: state.members,
                empty_since_ms: state.empty_since_ms,
            })
            .collect();
        groups.sort_by(|one, other| one.name.cmp(&other.name));
        let is_silent = |partition: &u32| statuses.iter().all(|status| status.partition != *partition);
        let silent = (0..topic.partitions.len() as u32).filter(is_silent).collect();
        Ok(wire::ListConsumerGroupsResponse { groups, silent })
    }

    /// Resets the offsets of a group that has no members.
    ///
    /// # Errors
    /// Also OFFSET_OUT_OF_RANGE, and VALIDATION_ERROR while the group has members.
    pub async fn reset_consumer_group(
        &self,
        session: &Session,
        request: wire::ResetConsumerGroupRequest,
    ) -> Result<wire::ResetConsumerGroupResponse, Error> {
        authorize(session, &request)?;
        let tenant = &*session.tenant;
        let consumers = self.consumer_topic()?;
        let topic = self.consumable_topic(tenant, &request.topic)?;
        check_group_name(&request.group)?;
        let to = request.to.ok_or_else(|| invalid("to", "the position to reset to is missing"))?;
        let partitions = match (request.partition, to) {
            (Some(partition), _) => vec![partition],
            (None, To::Offset(_)) if topic.partitions.len() > 1 => {
                return Err(invalid("partition", "an offset applies to one partition; specify the partition"));
            }
            (None, _) => (0..topic.partitions.len() as u32).collect(),
        };
        let topic = &topic;
        let found = partitions.into_iter().map(|partition| async move {
            let offset = self.offset_at(topic, partition, to).await?;
            let recoveries = topic.partitions[partition as usize].recoveries;
            let position = Some(wire::ConsumerPosition { offset, recoveries, ..Default::default() });
            Ok::<_, Error>(wire::ConsumerCommit { partition, position, ..Default::default() })
        });
        let resets: Vec<_> = stream::iter(found).buffered(PARTITION_COUNT_MAX).try_collect().await?;
        let set = |reset: &wire::ConsumerCommit| wire::ConsumerPartitionStatus {
            partition: reset.partition,
            committed: reset.position.clone(),
            ..Default::default()
        };
        let partitions = resets.iter().map(set).collect();
        self.change_consumers(&consumers, topic, &request.group, resets, false).await?;
        Ok(wire::ResetConsumerGroupResponse { partitions })
    }

    /// Creates a worker group in all partitions of a jobs topic. Returns the number of partitions that lacked it.
    ///
    /// # Errors
    /// As [`arqon_spine_partition::Partition::add_group`]; TARGET_NOT_FOUND; UPGRADE_UNFINISHED. Safe to retry.
    pub async fn create(
        &self,
        session: &Session,
        request: wire::CreateGroupRequest,
    ) -> Result<wire::CreateGroupResponse, Error> {
        authorize(session, &request)?;
        let wire::CreateGroupRequest { topic: name, group, all_jobs } = request;
        check_tenant("group", &group)?;
        let topic = self.router.current_topic(&session.tenant, &name)?;
        if topic.config.class != TopicClass::Jobs.name() {
            return Err(invalid(
                "topic",
                format!("{name} is not a queue; a consumer group starts with its first member"),
            ));
        }
        self.router.metadata.published().state.require_feature(Feature::NewGroups)?;
        let topic = &topic;
        let group = &group;
        let calls = (0..topic.partitions.len()).map(|partition| async move {
            let placement = &topic.partitions[partition];
            let request = wire::AddGroupRequest { group: placement.group, name: group.clone(), all_jobs, named: true };
            self.router.call_at_leader::<AddGroup>(placement, &request).await
        });
        let are_new: Vec<bool> = stream::iter(calls).buffered(PARTITION_COUNT_MAX).try_collect().await?;
        // The other groups must not skip the jobs that this one finishes in partitions where they never had any.
        self.statuses.spread_groups(topic).await;
        Ok(wire::CreateGroupResponse { partition_count: are_new.into_iter().filter(|is_new| *is_new).count() as u32 })
    }

    /// Deletes a worker group from all partitions of a jobs topic, or a consumer group. Returns the number of
    /// partitions that had it. See [`arqon_spine_partition::Partition::delete_group`].
    ///
    /// # Errors
    /// As that method; TARGET_NOT_FOUND naming the topic or group; VALIDATION_ERROR. If a partition rejects it, nothing is
    /// deleted, unless a worker joins concurrently. Safe to retry.
    pub async fn delete(
        &self,
        session: &Session,
        request: wire::DeleteGroupRequest,
    ) -> Result<wire::DeleteGroupResponse, Error> {
        authorize(session, &request)?;
        check_group_name(&request.group)?;
        let topic = self.router.current_topic(&session.tenant, &request.topic)?;
        if topic.config.class != TopicClass::Jobs.name() {
            let partition_count = self.delete_consumer_group(&topic, &request.group, request.force).await?;
            return Ok(wire::DeleteGroupResponse { partition_count });
        }
        check_tenant("group", &request.group)?;
        let known_count = self.delete_on_all_partitions(&topic, &request, true).await?;
        if known_count == 0 {
            return Err(not_found("group", &request.group).about("group"));
        }
        self.delete_on_all_partitions(&topic, &request, false).await?;
        Ok(wire::DeleteGroupResponse { partition_count: known_count })
    }

    /// Deletes the group from all partitions, or only checks that it can be. Returns how many partitions have it.
    async fn delete_on_all_partitions(
        &self,
        topic: &Topic,
        request: &wire::DeleteGroupRequest,
        only_check: bool,
    ) -> Result<u32, Error> {
        let calls = (0..topic.partitions.len()).map(|partition| async move {
            let placement = &topic.partitions[partition];
            let name = request.group.clone();
            let force = request.force;
            let request = wire::ForgetGroupRequest { group: placement.group, name, force, only_check };
            self.router.call_at_leader::<DeleteGroup>(placement, &request).await
        });
        let known: Vec<bool> = stream::iter(calls).buffered(PARTITION_COUNT_MAX).try_collect().await?;
        Ok(known.into_iter().filter(|known| *known).count() as u32)
    }

    /// The system topic whose partitions coordinate consumer groups.
    ///
    /// # Errors
    /// OVERLOADED while this node catches up.
    pub fn consumer_topic(&self) -> Result<Arc<Topic>, Error> {
        self.router.require_started()?;
        let published = self.router.metadata.published();
        published.state.topic(SYSTEM_TENANT, CONSUMER_TOPIC).cloned().ok_or_else(|| not_found("topic", CONSUMER_TOPIC))
    }

    /// A topic that consumer groups may read.
    fn consumable_topic(&self, tenant: &str, name: &str) -> Result<Arc<Topic>, Error> {
        let topic = self.router.current_topic(tenant, name)?;
        if topic.config.class == TopicClass::Jobs.name() {
            let message = format!(
                "{name} is a jobs topic and cannot be read by a consumer group; use a worker group, as in `arqon \
             work {name}`"
            );
            return Err(invalid("topic", message));
        }
        Ok(topic)
    }

    /// Deletes a consumer group and returns the number of committed offsets it had.
    ///
    /// # Errors
    /// VALIDATION_ERROR while it has members and `force` is not set; TARGET_NOT_FOUND.
    async fn delete_consumer_group(&self, topic: &Topic, group: &str, force: bool) -> Result<u32, Error> {
        self.change_consumers(&*self.consumer_topic()?, topic, group, Vec::new(), force).await
    }

    async fn change_consumers(
        &self,
        consumers: &Topic,
        topic: &Topic,
        group: &str,
        resets: Vec<wire::ConsumerCommit>,
        force: bool,
    ) -> Result<u32, Error> {
        let coordinator = coordinator(consumers, &topic.config.tenant, group);
        let request = wire::ChangeConsumersRequest {
            group: coordinator.group,
            key: Some(key(topic, group)),
            resets,
            force,
            ..Default::default()
        };
        self.router.call_at_leader::<ChangeConsumers>(coordinator, &request).await
    }

    async fn offset_at(&self, topic: &Topic, partition: u32, to: To) -> Result<u64, Error> {
        let name = format!("{}/{partition}", topic.config.name);
        let placement = placement(topic, partition)?;
        let find = |at| wire::FindOffsetRequest {
            group: placement.group,
            list: Some(wire::ListOffsets { at: Some(at), ..Default::default() }),
        };
        let offset = match to {
            To::Earliest(_) => {
                return self.router.call_at_leader::<FindOffset>(placement, &find(At::Earliest(true))).await;
            }
            To::Latest(_) => return self.router.call_at_leader::<FindOffset>(placement, &find(At::Latest(true))).await,
            To::TimeMs(time_ms) => {
                return self.router.call_at_leader::<FindOffset>(placement, &find(At::TimeMs(time_ms))).await;
            }
            To::Offset(offset) => offset,
        };
        let first = self.router.call_at_leader::<FindOffset>(placement, &find(At::Earliest(true))).await?;
        let end = self.router.call_at_leader::<FindOffset>(placement, &find(At::Latest(true))).await?;
        if (first..=end).contains(&offset) {
            return Ok(offset);
        }
        let message = format!("the offset is out of range: {name} starts at offset {first} and ends at {end}");
        Err(error(ErrorKind::OutOfRange { log_start: first }, message))
    }
}

fn key(topic: &Topic, group: &str) -> wire::ConsumerGroupKey {
    wire::ConsumerGroupKey {
        tenant: topic.config.tenant.clone(),
        topic: topic.config.name.clone(),
        topic_id: topic.uuid(),
        name: group.to_owned(),
    }
}

/// The first partition that waits for older ones, if the topic keeps key order.
fn first_ordered_partition(topic: &Topic) -> Option<u32> {
    topic.config.keep_key_order.then_some(topic.first_partition_count.max(1))
}

/// Every partition of the topic, with the group's state for it.
fn partitions(
    topic: &Topic,
    statuses: &[wire::PartitionStatus],
    shares: &[wire::ConsumerShareState],
) -> Vec<wire::ConsumerPartitionStatus> {
    let count = topic.partitions.len() as u32;
    let share = |partition: u32| shares.iter().find(|share| share.partition == partition);
    let leader = |partition: u32| statuses.iter().find(|status| status.partition == partition);
    let committed = |partition| share(partition).and_then(|share| share.position.as_ref()).map_or(0, |at| at.offset);
    let reached = |partition| leader(partition).map_or(0, |it| partition_count_at(&it.layouts, committed(partition)));
    let readable =
        first_ordered_partition(topic).map_or(count, |first| readable_partition_count(count, first, reached));
    let assigned = shares.iter().filter(|share| !share.owner.is_empty());
    let readable = assigned.map(|share| share.partition + 1).fold(readable, u32::max);
    let status = |partition| {
        let share = share(partition).cloned().unwrap_or_default();
        let leader = leader(partition);
        let mark = leader.filter(|_| readable < count).and_then(|leader| mark_above(&leader.layouts, readable));
        wire::ConsumerPartitionStatus {
            partition,
            owner: share.owner,
            committed: share.position,
            log_start: leader.map_or(0, |leader| leader.log_start),
            end: leader.map_or(0, |leader| leader.committed),
            moves: share.ends,
            waiting: partition >= readable,
            awaited_offset: mark.filter(|mark| *mark > committed(partition)).unwrap_or(0),
        }
    };
    (0..count).map(status).collect()
}
