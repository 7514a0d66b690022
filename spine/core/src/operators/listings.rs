//! What the registry reports to queues, replays, listings and metrics.

use std::collections::BTreeSet;

use arqon_proto::wire;

use super::{
    BusyOperator, EXPIRY, OperatorKey, Operators,
    registry::{Entry, Poll},
};

impl Operators {
    /// The live processes that run jobs, wait for capacity or have just registered, except those known to work only on
    /// other queues.
    pub fn busy(&self, queue: &wire::TopicConfig) -> Vec<BusyOperator> {
        let entries = self.lock();
        let of_tenant = entries.of_tenant(&queue.tenant).filter(|(_, entry)| entry.live);
        let busy = of_tenant.filter(|(_, entry)| {
            entry.running_jobs > 0 || !entry.waits_for.is_empty() || entry.first_seen.elapsed() < EXPIRY
        });
        let describe = |(_, entry): (_, &Entry)| {
            let poll = entry.polls.iter().rfind(|poll| poll.topic == queue.name);
            let declared = poll.into_iter().flat_map(|poll| arqon_proto::declared_schemas(&poll.labels));
            let declared: Vec<_> = declared.map(str::to_owned).collect();
            let known = &entry.registration;
            (poll.is_some() || entry.polls.is_empty()).then(|| BusyOperator {
                operator_id: known.operator_id.clone(),
                operator_type: known.operator_type.clone(),
                version: known.version.clone(),
                schemas: if declared.is_empty() { known.supported_schemas.clone() } else { declared },
                waits_for: entry.waits_for.clone(),
            })
        };
        busy.filter_map(describe).collect()
    }

    /// The offers of the operators that work on a replay's source.
    pub fn worker_labels(&self, spec: &wire::ReplaySpec) -> Vec<wire::WorkerLabels> {
        let mut out = Vec::new();
        for (_, entry) in self.lock().of_tenant(&spec.tenant) {
            let known = &entry.registration;
            // A process that has been busy since before this node led has not asked it yet.
            let is_unheard = entry.polls.is_empty() && known.is_named(&spec.operator_type);
            let assumed = if entry.running_jobs > 0 { wire::WorkReplays::Also } else { wire::WorkReplays::None };
            let polls = entry.polls.iter().filter(|poll| poll.topic == spec.source);
            let polls = polls.map(|poll| (&poll.labels[..], poll.replays));
            for (labels, replays) in polls.chain(is_unheard.then_some((&[][..], assumed))) {
                let offer = wire::WorkerLabels {
                    operator_type: known.operator_type.clone(),
                    operator_id: known.operator_id.clone(),
                    version: known.version.clone(),
                    labels: labels
                        .iter()
                        .chain(&known.capabilities)
                        .chain([&known.hardware_profile])
                        .cloned()
                        .collect(),
                    live: entry.live,
                    replays: replays.into(),
                };
                if out.last() != Some(&offer) {
                    out.push(offer);
                }
            }
        }
        out
    }

    /// The live processes that a replay is for and that have asked this node for replay jobs of its topic.
    pub fn replay_workers(&self, spec: &wire::ReplaySpec) -> Vec<wire::ReplayWorker> {
        let is_eligible = |(_, entry): &(&OperatorKey, &Entry)| {
            let wire::OperatorRegistration { operator_type, operator_id, version, .. } = &entry.registration;
            let is_for_replays = |poll: &Poll| poll.topic == spec.source && poll.replays != wire::WorkReplays::None;
            let asks = entry.live && entry.polls.iter().any(is_for_replays);
            asks && spec.is_for(operator_type, operator_id, version)
        };
        let worker = |(key, _): (&OperatorKey, _)| wire::ReplayWorker {
            operator_id: key.operator_id.clone(),
            instance: key.instance.clone(),
        };
        self.lock().of_tenant(&spec.tenant).filter(is_eligible).map(worker).collect()
    }

    /// All operators of `tenant`, by id.
    pub fn list(&self, tenant: &str) -> Vec<wire::OperatorStatus> {
        self.list_where(tenant, |_| true)
    }

    /// Those of them whose registration matches.
    pub fn list_where(
        &self,
        tenant: &str,
        is_match: impl Fn(&wire::OperatorRegistration) -> bool,
    ) -> Vec<wire::OperatorStatus> {
        self.lock()
            .of_tenant(tenant)
            .filter(|(_, entry)| is_match(&entry.registration))
            .map(|(_, entry)| wire::OperatorStatus {
                registration: Some(entry.registration.clone()),
                live: entry.live,
                last_heartbeat_ms: entry.last_heartbeat_ms,
                running_jobs: if entry.live { entry.running_jobs } else { 0 },
                waits_for: if entry.live { entry.waits_for.clone() } else { String::new() },
            })
            .collect()
    }

    /// Tenant, type and version of the live operators.
    pub fn live_versions(&self) -> BTreeSet<(String, String, String)> {
        let version = |(key, entry): (&OperatorKey, &Entry)| {
            (key.tenant.clone(), entry.registration.operator_type.clone(), entry.registration.version.clone())
        };
        self.lock().iter().filter(|(_, entry)| entry.live).map(version).collect()
    }

    /// Number of operators that are alive.
    pub fn live_count(&self) -> usize {
        self.lock().live_count()
    }
}
