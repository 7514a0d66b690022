//! Policy evaluation in the gateway. A Shield with its own token evaluates published batches, and the Spine trusts its
//! verdicts. Without a token, or until the Shield learns of a policy, the Spine evaluates them. This module only
//! offloads work: enforcement does not depend on it.

use std::{collections::HashMap, sync::Arc, time::Duration};

use antidote::{Mutex, RwLock};
use arqon_overseer::Evaluator;
use arqon_proto::{
    Batch, VerdictSums, chain_fingerprint, evaluate_chain, policies_of_topic, policy_fingerprint,
    wire::{self, PolicyBinding, PolicyState, frame::Body},
};
use arqon_sdk::{Client, Credentials};
use tokio::{
    sync::{Notify, watch},
    time::sleep,
};

use crate::server::Shared;

/// Long-poll timeout for policy changes.
const WATCH_MS: u32 = 20_000;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Verdicts within this interval are reported together.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// The policies known to this Shield.
pub(crate) struct Policies {
    evaluator: Arc<Evaluator>,
    by_tenant: RwLock<HashMap<String, Arc<TenantPolicies>>>,
    verdicts: Mutex<HashMap<String, VerdictSums>>,
    reports: Notify,
}

#[derive(Default)]
struct TenantPolicies {
    policies: HashMap<String, Arc<PolicyState>>,
    bindings: Vec<PolicyBinding>,
}

impl Default for Policies {
    fn default() -> Self {
        let by_tenant = RwLock::new(HashMap::new());
        Self { evaluator: Arc::default(), by_tenant, verdicts: Mutex::default(), reports: Notify::new() }
    }
}

fn has_job_id(batch: &Batch) -> bool {
    let mut has_id = false;
    let read = arqon_proto::records::<arqon_proto::DecodeError>(batch, |_, record| {
        has_id |= record.header(arqon_proto::JOB_ID_HEADER).is_some();
        Ok(())
    });
    has_id || read.is_err()
}

impl Policies {
    /// Evaluates a published batch, and records in the request which policies were applied.
    ///
    /// # Errors
    /// POLICY_BLOCKED.
    pub(crate) async fn evaluate(
        &self,
        tenant: &str,
        produce: &mut wire::Produce,
        batch: bytes::Bytes,
    ) -> Result<bytes::Bytes, wire::Error> {
        let Some(policies) = self.policies_for(tenant, &produce.topic) else { return Ok(batch) };
        let Some(whole) = Batch::split_from(&mut batch.clone()).ok() else { return Ok(batch) };
        let fingerprint = chain_fingerprint(&policies);
        let topic = produce.topic.as_str();
        let evaluate = |policy: Arc<PolicyState>, batch: Batch| self.evaluator.evaluate(policy, topic, batch);
        let (verdict, policy) = evaluate_chain(policies, whole, evaluate).await;
        if verdict.is_engine_failure() {
            // The request does not name a policy in `judged_by`, so the Spine evaluates the batch itself.
            return Ok(batch);
        }
        if verdict.blocked.iter().any(|blocked| blocked.quarantined) {
            // Only the Spine can quarantine events.
            return Ok(batch);
        }
        if verdict.batch.as_ref().is_some_and(has_job_id) {
            // The Spine compares the payloads of a job id as they were sent.
            return Ok(batch);
        }
        let refusal = verdict.refusal(&policy);
        let with_position =
            |verdict| wire::Verdicts { topic: produce.topic.clone(), partition: produce.partition, ..verdict };
        self.record_verdicts(tenant, verdict.verdicts.into_iter().map(with_position));
        if let Some(refusal) = refusal {
            return Err(refusal);
        }
        produce.judged_by = fingerprint;
        let Some(changed) = verdict.batch else { return Ok(batch) };
        let mut bytes = bytes::BytesMut::with_capacity(changed.header.batch_size());
        changed.encode_into(&mut bytes);
        Ok(bytes.freeze())
    }

    /// Whether [`Self::evaluate`] would run a policy.
    pub(crate) fn applies_to(&self, tenant: &str, topic: &str) -> bool {
        self.policies_for(tenant, topic).is_some()
    }

    /// `None` if the topic has no policy, or one that this Shield does not have yet.
    fn policies_for(&self, tenant: &str, topic: &str) -> Option<Vec<Arc<PolicyState>>> {
        let tenant_policies = self.by_tenant.read().get(tenant)?.clone();
        let names = policies_of_topic(&tenant_policies.bindings, topic);
        if names.is_empty() {
            return None;
        }
        names.into_iter().map(|name| tenant_policies.policies.get(name).cloned()).collect()
    }

    fn record_verdicts(&self, tenant: &str, verdicts: impl Iterator<Item = wire::Verdicts>) {
        let mut waiting = self.verdicts.lock();
        let sums = waiting.entry(tenant.to_owned()).or_default();
        // The batch's offset is not known here, so verdicts are aggregated.
        verdicts.for_each(|verdict| sums.add(verdict));
        drop(waiting);
        self.reports.notify_one();
    }

    async fn watch_changes(&self, client: &Client) {
        let mut known = 0;
        loop {
            match self.update(client, known).await {
                Ok(version) => known = version,
                Err(error) => {
                    // The Spine evaluates policies in the meantime.
                    tracing::debug!(%error, "cannot fetch policy updates");
                    self.by_tenant.write().clear();
                    known = 0;
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    async fn update(&self, client: &Client, known: u64) -> Result<u64, arqon_sdk::Error> {
        let watch = Body::WatchPolicies(wire::WatchPolicies { known, wait_ms: WATCH_MS });
        let (Body::Policies(update), _) = client.request(watch, Vec::new()).await? else { return Ok(known) };
        if update.version == known {
            return Ok(known);
        }
        let mut by_tenant = HashMap::<String, TenantPolicies>::new();
        for binding in update.bindings.into_iter().filter(|binding| !binding.shadow) {
            by_tenant.entry(binding.tenant.clone()).or_default().bindings.push(binding);
        }
        let mut fetched = Vec::new();
        for listed in update.policies {
            let Some(tenant_policies) = by_tenant.get_mut(&listed.tenant) else { continue };
            if !tenant_policies.bindings.iter().any(|binding| binding.binds(&listed.name)) {
                continue;
            }
            let policy = match self.known(&listed) {
                Some(known) => known,
                None => {
                    let fetch = wire::FetchPolicy { tenant: listed.tenant.clone(), name: listed.name.clone() };
                    let (Body::Policy(policy), _) = client.request(Body::FetchPolicy(fetch), Vec::new()).await? else {
                        continue;
                    };
                    let policy = Arc::new(policy);
                    fetched.push(policy.clone());
                    policy
                }
            };
            tenant_policies.policies.insert(listed.name, policy);
        }
        let by_tenant = by_tenant.into_iter().map(|(tenant, policies)| (tenant, Arc::new(policies))).collect();
        *self.by_tenant.write() = by_tenant;
        let evaluator = self.evaluator.clone();
        tokio::spawn(async move {
            for policy in fetched {
                evaluator.preload(policy).await;
            }
        });
        Ok(update.version)
    }

    fn known(&self, listed: &PolicyState) -> Option<Arc<PolicyState>> {
        let by_tenant = self.by_tenant.read();
        let known = by_tenant.get(&listed.tenant)?.policies.get(&listed.name)?;
        (policy_fingerprint(known) == policy_fingerprint(listed)).then(|| known.clone())
    }

    async fn report(&self, client: &Client) {
        loop {
            self.reports.notified().await;
            sleep(REPORT_INTERVAL).await;
            let waiting = std::mem::take(&mut *self.verdicts.lock());
            for (tenant, sums) in waiting {
                let report = wire::ReportVerdicts { tenant, verdicts: sums.into_verdicts().collect() };
                if let Err(error) = client.request(Body::ReportVerdicts(report), Vec::new()).await {
                    tracing::warn!(%error, "cannot report policy verdicts");
                }
            }
        }
    }
}

/// Watches the Spine for policy changes and reports verdicts to it until `stopping`. Does nothing if the Shield has no
/// token of its own.
pub(crate) async fn run(shared: Arc<Shared>, mut stopping: watch::Receiver<bool>) {
    let Some(file) = &shared.config.spine.token_file else { return };
    let (options, credentials) = shared.tls.trust(shared.config.options("", "policies"), Credentials::token_file(file));
    let client = match Client::lazy_with(options, credentials) {
        Ok(client) => client,
        Err(error) => {
            return tracing::warn!(%error, "cannot create the policy client; the Spine evaluates policies instead");
        }
    };
    tokio::select! {
        () = shared.policies.watch_changes(&client) => {}
        () = shared.policies.report(&client) => {}
        _ = stopping.wait_for(|stopping| *stopping) => {}
    }
}
