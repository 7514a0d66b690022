//! Reduces a backup to one tenant.

use arqon_proto::{SYSTEM_TENANT, wire};
use arqon_spine_core::replay_state::replay_spec;

use super::{RestoreError, failed};

/// Keeps the partitions of `tenant` and of the system topics.
pub(super) fn filter_partitions(backup: &mut wire::ClusterBackup, tenant: &str) {
    backup.partitions.retain(|partition| {
        partition.name.split_once('/').is_some_and(|(owner, _)| owner == tenant || owner == SYSTEM_TENANT)
    });
}

/// Names every field, so that a new one fails the build until it is handled here.
pub(super) fn filter_metadata(state: &mut wire::MetadataState, tenant: &str) -> Result<(), RestoreError> {
    #[rustfmt::skip]
    let wire::MetadataState {
        topics, circuits, replays, promotions, canaries, policies, policy_bindings, revocations, operator_stops, quotas,
        operator_versions, schema_digests, unsafe_recoveries, apps, reserved_topics, removals, verdicts,
        nodes: _, node_settings: _, lease_keys: _, issuer_keys: _, archive: _, restore_hold: _, format: _,
        rebalance: _, topic_restores: _, deleted_recoveries: _,
        identified_from: _, next_group: _, next_replica: _, next_topic: _, next_circuit: _, next_edge: _, next_replay: _,
    } = state;
    let is_of = |topic: &wire::TopicState, owner: &str| topic.config.as_ref().is_some_and(|it| it.tenant == owner);
    if tenant == SYSTEM_TENANT || !topics.iter().any(|topic| is_of(topic, tenant)) {
        return Err(failed(format_args!("--tenant: the backup has no topics of a tenant named {tenant:?}")));
    }
    topics.retain(|topic| is_of(topic, tenant) || is_of(topic, SYSTEM_TENANT));
    circuits.retain(|it| it.tenant == tenant);
    removals.retain(|it| it.tenant == tenant);
    replays.retain(|it| replay_spec(it).tenant == tenant);
    promotions.retain(|it| it.tenant == tenant);
    apps.retain(|it| it.tenant == tenant);
    verdicts.retain(|it| it.tenant == tenant);
    canaries.retain(|it| it.tenant == tenant);
    policies.retain(|it| it.tenant == tenant);
    policy_bindings.retain(|it| it.tenant == tenant);
    revocations.retain(|it| it.tenant == tenant);
    operator_stops.retain(|it| it.tenant == tenant);
    schema_digests.retain(|it| it.tenant == tenant);
    reserved_topics.retain(|it| it.tenant == tenant);
    quotas.retain(|it| it.tenant == tenant);
    operator_versions.retain(|it| it.tenant == tenant);
    let is_kept = |group: u64| topics.iter().flat_map(|topic| &topic.partitions).any(|at| at.group == group);
    unsafe_recoveries.iter_mut().for_each(|recovery| recovery.groups.retain(|it| is_kept(it.group)));
    Ok(())
}

/// What is kept of a system partition. Its log mixes all tenants, and is left behind.
pub(super) fn filter_system_state(state: wire::PartitionState, tenant: &str) -> wire::PartitionState {
    let wire::PartitionState { mut consumers, layouts, last_time_ms, .. } = state;
    consumers.retain(|group| group.key.as_ref().is_some_and(|key| key.tenant == tenant));
    wire::PartitionState { consumers, layouts, last_time_ms, ..Default::default() }
}
