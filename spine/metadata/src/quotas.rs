//! The quotas of all tenants, and the enforcement of those that limit the metadata itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use antidote::Mutex;
use arqon_proto::{Feature, QuotaKind, SYSTEM_TENANT, TopicClass, check_tenant, limits::QUOTA_COUNT_MAX, wire};
use arqon_spine_core::error::{Error, ErrorKind, invalid, quota_exceeded};

use super::MetadataState;

/// The quotas whose use is counted in the metadata. A circuit also adds a partition, and is named as the cause first.
const COUNTED: [QuotaKind; 3] = [QuotaKind::Circuits, QuotaKind::Policies, QuotaKind::Partitions];

/// By tenant. Each has at least one limit.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Quotas(Arc<BTreeMap<String, wire::Quota>>);

impl Quotas {
    pub(super) fn new(all: Vec<wire::Quota>) -> Self {
        Self(Arc::new(all.into_iter().map(|quota| (quota.tenant.clone(), quota)).collect()))
    }

    pub(super) fn encode(&self) -> Vec<wire::Quota> {
        self.0.values().cloned().collect()
    }
}

impl MetadataState {
    /// The quota of a tenant; `None` if it has no limit.
    pub fn quota(&self, tenant: &str) -> Option<&wire::Quota> {
        self.quotas.0.get(tenant)
    }

    /// All quotas, by tenant.
    pub fn quotas(&self) -> impl Iterator<Item = &wire::Quota> {
        self.quotas.0.values()
    }

    /// The tenants that have a topic, a policy or a quota.
    pub fn tenants(&self) -> BTreeSet<String> {
        let all = self.topics.keys().chain(self.policy_tenants()).chain(self.quotas.0.keys());
        all.filter(|tenant| *tenant != SYSTEM_TENANT).cloned().collect()
    }

    /// The partitions, circuits and policies of a tenant. The other fields are 0.
    pub fn counted_usage(&self, tenant: &str) -> wire::TenantUsage {
        let topics = self.topics_of(tenant).filter(|topic| topic.config.class != TopicClass::System.name());
        wire::TenantUsage {
            tenant: tenant.to_owned(),
            partitions: topics.map(|topic| topic.partitions.len() as u64).sum(),
            circuits: self.circuits_of(tenant).count() as u64,
            policies: self.policy_count(tenant) as u64,
            ..Default::default()
        }
    }

    /// Makes a change, and undoes it if it raises a tenant's use above a quota. Comparing the outcome covers every
    /// command that creates a topic as a side effect, and lets a tenant that is over its quota change and delete things.
    pub(super) fn within_quotas<T>(&mut self, change: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        if !self.quotas().any(has_counted_limit) {
            return change(self);
        }
        let before = self.clone();
        let changed = change(self)?;
        let checked = before.quotas().filter(|quota| has_counted_limit(quota)).try_for_each(|quota| {
            check_growth(quota, &before.counted_usage(&quota.tenant), &self.counted_usage(&quota.tenant))
        });
        checked.map(|()| changed).inspect_err(|_| *self = before)
    }

    pub(super) fn set_quota(&mut self, command: wire::SetQuotaRequest) -> Result<(), Error> {
        self.require_feature(Feature::Quotas)?;
        let changes = command.quota.ok_or_else(|| invalid("quota", "the quota is missing"))?;
        let tenant = &changes.tenant;
        check_tenant("tenant", tenant)?;
        if tenant == SYSTEM_TENANT {
            return Err(invalid("tenant", format!("tenant {tenant:?} is the cluster's own and cannot have a quota")));
        }
        let unlimited = wire::Quota { tenant: tenant.clone(), ..Default::default() };
        let mut quota = self.quota(tenant).unwrap_or(&unlimited).clone();
        for name in &command.unset {
            let kind = QuotaKind::named(name).ok_or_else(|| {
                let names = QuotaKind::ALL.map(QuotaKind::name).join(", ");
                invalid("unset", format!("there is no quota \"{name:.100}\"; use one of {names}"))
            })?;
            if kind.limit(&changes).is_some() {
                return Err(invalid("unset", format!("{name} is both set and removed; do one or the other")));
            }
            *kind.limit_mut(&mut quota) = None;
        }
        for kind in QuotaKind::ALL {
            match kind.limit(&changes) {
                Some(0) if kind.is_rate() => {
                    let problem = "is 0, but a rate must be at least 1; to stop all publishing, set stored_bytes to 0";
                    return Err(invalid(kind.name(), format!("{} {problem}", kind.name())));
                }
                Some(limit) => *kind.limit_mut(&mut quota) = Some(limit),
                None => {}
            }
        }
        let all = Arc::make_mut(&mut self.quotas.0);
        if quota == unlimited {
            all.remove(tenant);
        } else if all.len() < QUOTA_COUNT_MAX || all.contains_key(tenant) {
            all.insert(tenant.clone(), quota);
        } else {
            let problem = format!("{QUOTA_COUNT_MAX} tenants have a quota, which is the limit; remove unused quotas");
            return Err(invalid("tenant", problem));
        }
        Ok(())
    }
}

fn has_counted_limit(quota: &wire::Quota) -> bool {
    COUNTED.iter().any(|kind| kind.limit(quota).is_some())
}

fn check_growth(quota: &wire::Quota, before: &wire::TenantUsage, after: &wire::TenantUsage) -> Result<(), Error> {
    for kind in COUNTED {
        let used = kind.used(before);
        let wanted = kind.used(after);
        if let Some(limit) = kind.limit(quota).filter(|limit| wanted > used.max(*limit)) {
            let used = format_args!("{used} and this would add {}", wanted - used);
            return Err(quota_exceeded(&quota.tenant, kind, used, limit));
        }
    }
    Ok(())
}

/// Counts the commands that quotas refused while this node led the metadata. It is not replicated.
#[derive(Default)]
pub struct Refusals(Mutex<BTreeMap<(Box<str>, QuotaKind), u64>>);

impl Refusals {
    /// Counts `error` if a quota caused it.
    pub(super) fn note(&self, error: &Error) {
        let ErrorKind::QuotaExceeded { quota, tenant } = &error.kind else { return };
        let mut counts = self.0.lock();
        if counts.len() > QUOTA_COUNT_MAX * COUNTED.len() {
            counts.clear();
        }
        *counts.entry((tenant.clone(), *quota)).or_default() += 1;
    }

    pub fn count(&self, tenant: &str, quota: QuotaKind) -> u64 {
        self.0.lock().get(&(tenant.into(), quota)).copied().unwrap_or(0)
    }
}
