//! Quota metrics. The metadata leader reports use and limits for the whole cluster; every node counts its own refusals.

use std::{fmt, sync::Arc};

use arqon_proto::QuotaKind;
use prometheus_client::{
    collector::Collector,
    encoding::{DescriptorEncoder, NoLabelSet},
    metrics::MetricType,
};

use super::{Quotas, total_usage};

/// Collects the metrics of the tenants that have a quota.
#[derive(Clone)]
pub struct QuotaMetrics(pub Arc<Quotas>);

impl fmt::Debug for QuotaMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("QuotaMetrics")
    }
}

impl Collector for QuotaMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        let metadata = &self.0.metadata;
        let state = &metadata.published().state;
        let is_leader = metadata.group().is_ready();
        let mut used = Vec::new();
        let mut limits = Vec::new();
        let mut exceeded = Vec::new();
        for quota in state.quotas() {
            let tenant = self.0.tenant(&quota.tenant);
            let usage = is_leader.then(|| total_usage(state, &quota.tenant, &tenant.usage_by_node()));
            for kind in QuotaKind::ALL {
                // Tenant names contain nothing that needs escaping.
                let labels = [("tenant", quota.tenant.as_str()), ("quota", kind.name())];
                used.extend(usage.as_ref().map(|usage| (labels, kind.used(usage))));
                let Some(limit) = kind.limit(quota) else { continue };
                limits.extend(is_leader.then_some((labels, limit)));
                let refusals = metadata.admission().quota_refusals.count(&quota.tenant, kind);
                exceeded.push((labels, tenant.exceeded_count(kind) + refusals));
            }
        }
        for (name, help, samples) in [
            ("quota_used", "A tenant's use of its quota; reported by the metadata leader", used),
            ("quota_limit", "The limit of a tenant's quota; reported by the metadata leader", limits),
        ] {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for (labels, value) in samples {
                family.encode_family(&labels)?.encode_gauge(&(value as f64))?;
            }
        }
        let help = "Requests that a quota refused or delayed on this node";
        let mut family = encoder.encode_descriptor("quota_exceeded", help, None, MetricType::Counter)?;
        for (labels, count) in exceeded {
            family.encode_family(&labels)?.encode_counter::<NoLabelSet, _, u64>(&count, None)?;
        }
        Ok(())
    }
}
