//! Finds the coordinator of a consumer group, and restores the groups of deleted topics.

use std::collections::BTreeMap;

use arqon_proto::{CONSUMER_TOPIC, SYSTEM_TENANT, partition_of, wire};
use arqon_spine_core::{
    error::{Error, starting},
    state::GroupKey,
};
use arqon_spine_metadata::Topic;

use super::{
    Router,
    leader_requests::{ChangeConsumers, ListConsumers},
};

/// The partition that coordinates a group. Groups with the same name share it, whichever topics they read.
pub fn coordinator<'a>(consumers: &'a Topic, tenant: &str, group: &str) -> &'a wire::PartitionPlacement {
    let key = format!("{tenant}/{group}");
    &consumers.partitions[partition_of(key.as_bytes(), consumers.partitions.len() as u32) as usize]
}

/// Replaces the groups of the topics of `restore` with `groups`. A group that has been restored already is left alone,
/// so this is safe to repeat, even after the restore has ended.
///
/// # Errors
/// VALIDATION_ERROR if there are too many groups. Other errors are temporary.
pub(crate) async fn restore_consumer_groups(
    router: &Router,
    restore: &wire::TopicRestore,
    groups: Vec<wire::ConsumerGroupState>,
) -> Result<(), Error> {
    let published = router.metadata.published();
    let consumers = published.state.topic(SYSTEM_TENANT, CONSUMER_TOPIC).ok_or_else(|| starting(router.node))?;
    // A group from after the backup loses its offsets, which may be past the restored end.
    let mut emptied = Vec::new();
    for topic in &restore.topics {
        for at in &consumers.partitions {
            let topic_id = Topic::uuid_of(topic.topic_id, &topic.request_id);
            let request = wire::ListConsumersRequest { group: at.group, tenant: restore.tenant.clone(), topic_id };
            let live = router.call_at_leader::<ListConsumers>(at, &request).await?.groups;
            emptied.extend(live.into_iter().map(|group| wire::ConsumerGroupState { shares: Vec::new(), ..group }));
        }
    }
    let mut by_key = BTreeMap::new();
    for group in emptied.into_iter().chain(groups) {
        if let Some(key) = group.key.as_ref().map(GroupKey::new) {
            by_key.insert(key, group);
        }
    }
    for (key, group) in by_key {
        let at = coordinator(consumers, &key.tenant, &key.name);
        let reset = |share: wire::ConsumerShareState| wire::ConsumerCommit {
            partition: share.partition,
            position: share.position,
            ..Default::default()
        };
        let request = wire::ChangeConsumersRequest {
            group: at.group,
            key: group.key,
            resets: group.shares.into_iter().map(reset).collect(),
            force: true,
            restored_partition_count: Some(group.first_partition_count),
            restored_recoveries: restore.recoveries,
        };
        router.call_at_leader::<ChangeConsumers>(at, &request).await?;
    }
    Ok(())
}
