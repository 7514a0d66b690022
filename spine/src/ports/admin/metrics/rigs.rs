//! Pulses, budgets and stops. Every replica reports them, so that they stay visible without a quorum.

use std::{collections::BTreeMap, fmt};

use arqon_proto::wire::RigState;

use super::{MetricSources, writer::MetricWriter};

/// The labels of an exclusive queue, and its state.
type Rig<'a> = (&'a [(&'static str, String)], &'a RigState);

impl MetricWriter<'_> {
    pub(super) fn rigs(&mut self, rigs: &[Rig<'_>]) -> fmt::Result {
        let rigs = || rigs.iter().map(|(labels, rig)| (labels.to_vec(), *rig));
        let open = rigs().map(|(labels, rig)| (labels, rig.open.iter().map(|it| 1 + it.merged as i64).sum::<i64>()));
        self.gauges("rig_open_pulses", "Pulses of an exclusive queue without evidence that the hardware is off", open)?;
        let failed = rigs().map(|(labels, rig)| (labels, i64::from(!rig.silence_error.is_empty())));
        let help = "1 while an exclusive queue starts no job because a silence hook has failed";
        self.gauges("rig_silence_failed", help, failed)?;

        let mut amounts = Vec::new();
        let mut limits = Vec::new();
        for (labels, rig) in rigs() {
            let spent = rig.spent.unwrap_or_default();
            let budget = rig.budget.unwrap_or_default();
            for (unit, scale, amount, limit) in [
                ("runs", 1.0, spent.runs, budget.runs),
                ("joules", 1e6, spent.microjoules, budget.microjoules),
                ("seconds", 1e6, spent.microseconds, budget.microseconds),
            ] {
                let sample = |value: u64| ((labels.clone(), [("unit", unit)]), value as f64 / scale);
                amounts.push(sample(amount));
                limits.extend(limit.map(sample));
            }
        }
        let help = "Runs, joules or seconds that an exclusive queue has spent since its budget was reset";
        self.gauges("rig_budget_spent", help, amounts)?;
        self.gauges("rig_budget_limit", "The budget of an exclusive queue; no value if it is unlimited", limits)
    }

    pub(super) fn non_idempotent_jobs(&mut self, node: &MetricSources) -> fmt::Result {
        let published = node.router.metadata.published();
        let mut counts = BTreeMap::new();
        for partition in node.router.replicas.open().iter().filter(|partition| partition.topic().exclusive) {
            let config = partition.topic();
            let topic = published.state.topic(&config.tenant, &config.name);
            let is_required = topic.is_some_and(|topic| topic.queue.require_idempotence);
            let labels = [("tenant", config.tenant.clone()), ("topic", config.name.clone())];
            counts.insert(labels, if is_required { 0 } else { partition.non_idempotent_count() });
        }
        let help = "Jobs without a producer sequence or job id that an exclusive queue has accepted on this node; 0 once it refuses them";
        self.gauges("rig_non_idempotent_jobs", help, counts)
    }

    pub(super) fn stops(&mut self, node: &MetricSources) -> fmt::Result {
        let help = "Emergency stops that this node acts on but could not commit yet";
        self.gauge("operator_stops_uncommitted", help, node.stops.uncommitted_count() as i64)?;
        let published = node.router.metadata.published();
        let stops = published.state.operator_stops().map(|stop| {
            let kind = if stop.now { "emergency" } else { "graceful" };
            ([("tenant", &*stop.tenant), ("operator_type", &*stop.operator_type), ("kind", kind)], 1_u64)
        });
        self.gauges(
            "operator_stopped",
            "1 for each stop, by worker type, exclusive queue or `*`; `kind` is graceful or emergency",
            stops,
        )
    }
}
