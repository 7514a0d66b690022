//! Keeps a mirrored topic from deleting records that its source keeps. MirrorMaker only logs a refusal and goes on
//! copying, and it does not copy the defaults of the source's brokers.

use arqon_kafka::messages::{NewTopic, SettingChange};
use arqon_proto::{
    kafka::{CLEANUP_POLICY, Change, CleanupPolicy, MAX_LAG, MIN_LAG, RETENTION_BYTES, RETENTION_MS, Settings},
    limits::RETENTION_MS_DEFAULT,
};

use super::settings::NamedChange;

const UNLIMITED: Option<&str> = Some("-1");
const NEVER: Option<&str> = Some("9223372036854775807");

/// Whether this is the client that syncs settings. MirrorMaker appends the role to any configured client id.
pub(super) fn is_mirror_maker(client_id: &str) -> bool {
    client_id.ends_with("|replication-target-admin")
}

/// A retention as a number that is higher if it keeps more.
fn limit(value: Option<&str>, default: u64) -> u64 {
    value.map_or(default, |value| value.trim().parse().unwrap_or(u64::MAX))
}

fn exceeds_default(retention_ms: Option<&str>) -> bool {
    limit(retention_ms, RETENTION_MS_DEFAULT) > RETENTION_MS_DEFAULT
}

/// Whether a topic that is created on first use would be no safe substitute until its settings are synced.
pub(super) fn needs_reservation(new: &NewTopic) -> bool {
    new.settings.iter().any(|it| match it.name.as_str() {
        CLEANUP_POLICY => CleanupPolicy::parse(it.value.as_deref()) != CleanupPolicy::parse(None),
        RETENTION_MS => exceeds_default(it.value.as_deref()),
        _ => false,
    })
}

/// The value that a setting has after a sync. `None` is the default.
fn synced<'a>(name: &str, current: &'a Settings, changes: &[NamedChange<'a>]) -> Option<&'a str> {
    match changes.iter().rfind(|(changed, _)| *changed == name) {
        Some((_, Change::Set(value))) => *value,
        _ => current.get(name),
    }
}

/// A retention to use instead of the default, unless the sync shows that the source keeps records no longer.
///
/// A sync deletes each default of the source, and sends its value along. It omits the static settings of brokers.
pub(super) fn inherited_retention<'a>(
    current: &Settings,
    changes: &[NamedChange<'_>],
    given: &'a [SettingChange],
) -> Option<NamedChange<'a>> {
    let policy = CleanupPolicy::parse(synced(CLEANUP_POLICY, current, changes));
    if !policy.deletes || synced(RETENTION_MS, current, changes).is_some() {
        return None;
    }
    let find = |name: &str| given.iter().find(|it| it.name == name);
    let is_policy_known = find(CLEANUP_POLICY).is_some() || current.get(CLEANUP_POLICY).is_some();
    let retention = find(RETENTION_MS).filter(|_| is_policy_known).map_or(UNLIMITED, |it| it.value.as_deref());
    exceeds_default(retention).then_some((RETENTION_MS, Change::Set(retention)))
}

/// The changes with which a topic keeps at least the records that a refused sync would have kept.
pub(super) fn protections<'a>(current: &'a Settings, changes: &[NamedChange<'a>]) -> Vec<NamedChange<'a>> {
    let policy = CleanupPolicy::parse(synced(CLEANUP_POLICY, current, changes));
    let mut protections = Vec::new();
    for (name, default) in [(RETENTION_MS, RETENTION_MS_DEFAULT), (RETENTION_BYTES, u64::MAX)] {
        let wanted = if policy.deletes { synced(name, current, changes) } else { UNLIMITED };
        if current.policy().deletes && limit(wanted, default) > limit(current.get(name), default) {
            protections.push((name, Change::Set(wanted)));
        }
    }
    if current.policy().compacts && !policy.compacts && current.get(MIN_LAG) != NEVER {
        protections.extend([(MIN_LAG, Change::Set(NEVER)), (MAX_LAG, Change::Set(NEVER))]);
    }
    protections
}
