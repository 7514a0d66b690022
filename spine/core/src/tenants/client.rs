//! A client's part in its tenant's quotas: its connection slot, and the throttling of its writes.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use antidote::Mutex;
use arqon_proto::{Header, NodeId, QuotaKind, wire};
use tokio::time::Instant;

use super::{tenant::Tenant, writes::Charge};
use crate::{
    error::{Error, ErrorKind, quota_exceeded},
    peer::usage::NodeUsage,
};

/// With fewer free slots than this, the other nodes are asked before a client is admitted.
const FREE_COUNT_LOW: u64 = 64;
const CONNECT_RETRY_MS: u32 = 500;
/// How long after a refusal's retry delay a client's batches count as retries.
const RETRY_WINDOW: Duration = Duration::from_secs(1);
/// Tombstones free space, so they are accepted up to this share of the stored-bytes quota.
const TOMBSTONE_PERCENT_MAX: u64 = 200;

/// The clients of one tenant, by id. A client that is connected to several nodes counts once.
#[derive(Default)]
pub struct Connections {
    pub(super) limit: Option<u64>,
    own: BTreeSet<u64>,
    elsewhere: BTreeSet<u64>,
    /// The size of the intersection of the two sets.
    shared_count: usize,
    assigned_count: u64,
}

impl Connections {
    pub fn is_empty(&self) -> bool {
        self.own.is_empty()
    }

    pub(super) fn own_ids(&self) -> Vec<u64> {
        self.own.iter().copied().collect()
    }

    pub(super) fn learn(&mut self, peers: &[(NodeId, &NodeUsage)]) {
        self.elsewhere = peers.iter().flat_map(|(_, usage)| &usage.clients).copied().collect();
        self.shared_count = self.own.intersection(&self.elsewhere).count();
    }

    fn count(&self) -> u64 {
        (self.own.len() + self.elsewhere.len() - self.shared_count) as u64
    }

    /// Whether the client already has a slot through another node. A second connection to this node needs its own.
    fn has_slot(&self, id: u64) -> bool {
        self.elsewhere.contains(&id) && !self.own.contains(&id)
    }

    pub fn is_near_limit(&self, id: u64) -> bool {
        self.limit.is_some_and(|limit| self.count() + FREE_COUNT_LOW > limit) && !self.has_slot(id)
    }

    /// Adds a client, and returns the id under which it is counted.
    fn add(&mut self, node: NodeId, mut id: u64) -> u64 {
        while id == 0 || !self.own.insert(id) {
            self.assigned_count += 1;
            id = node.0.rotate_right(16) ^ self.assigned_count;
        }
        self.shared_count += usize::from(self.elsewhere.contains(&id));
        id
    }

    fn remove(&mut self, id: u64) {
        self.own.remove(&id);
        self.shared_count -= usize::from(self.elsewhere.contains(&id));
    }
}

/// The quotas as they apply to one connection.
pub struct ClientQuota {
    tenant: Arc<Tenant>,
    /// The id under which the connection is counted, until it is closed.
    slot: Mutex<Option<u64>>,
    /// The last refusal by a rate, and the end of its retry delay.
    refused: Mutex<Option<(Error, Instant)>>,
    /// See [`Self::waiting_for_rates`].
    waits_for_rates: bool,
}

impl ClientQuota {
    /// For a connection that takes no slot.
    pub fn uncounted(tenant: Arc<Tenant>) -> Self {
        Self { tenant, slot: Mutex::default(), refused: Mutex::default(), waits_for_rates: false }
    }

    pub fn connect(tenant: Arc<Tenant>, node: NodeId, id: u64) -> Result<Self, Error> {
        let mut connections = tenant.connections.lock();
        let used = connections.count();
        if let Some(limit) = connections.limit.filter(|limit| used >= *limit && !connections.has_slot(id)) {
            tenant.count_exceeded(QuotaKind::Connections);
            return Err(quota_exceeded(&tenant.name, QuotaKind::Connections, used, limit).retry_after(CONNECT_RETRY_MS));
        }
        let slot = Mutex::new(Some(connections.add(node, id)));
        drop(connections);
        Ok(Self { tenant, slot, refused: Mutex::default(), waits_for_rates: false })
    }

    /// For a connection that calls [`Self::wait_for_rates`] before each request. No rate refuses its batches.
    pub fn waiting_for_rates(mut self) -> Self {
        self.waits_for_rates = true;
        self
    }

    pub fn limits_writes(&self) -> bool {
        self.tenant.writes.is_limited()
    }

    /// How long it takes until the rates admit a request, if no other client writes.
    pub fn pause(&self) -> Duration {
        self.tenant.writes.pause()
    }

    /// Waits until the rates admit a request.
    pub async fn wait_for_rates(&self) {
        self.tenant.writes.wait_for_rates().await;
    }

    /// Frees the connection slot. Delayed acknowledgements may keep this value alive for longer.
    pub fn disconnect(&self) {
        if let Some(id) = self.slot.lock().take() {
            self.tenant.connections.lock().remove(id);
        }
    }

    /// Admits a batch. `may_be_job_output` returns whether a running job might need this write to succeed, and
    /// `only_deletes` whether it has only tombstones for a compacted topic.
    ///
    /// # Errors
    /// QUOTA_EXCEEDED for stored bytes or a rate.
    pub fn admit(
        &self,
        header: &Header,
        may_be_job_output: impl FnOnce() -> bool,
        only_deletes: impl FnOnce() -> bool,
    ) -> Result<Charge, Error> {
        let tenant = &self.tenant;
        if !tenant.writes.is_limited() {
            return tenant.charge(header, false);
        }
        if let Err(refusal) = tenant.check_stored()
            && !(may_be_job_output() && tenant.runs_jobs())
            && (tenant.stores_at_least(TOMBSTONE_PERCENT_MAX) || !only_deletes())
        {
            tenant.count_exceeded(QuotaKind::StoredBytes);
            return Err(refusal);
        }
        if self.waits_for_rates {
            return Ok(tenant.overdraw(header));
        }
        let mut refused = self.refused.lock();
        let now = Instant::now();
        let is_retry = match &*refused {
            // Batches that were sent behind a refused one must not overtake it.
            Some((refusal, until)) if now < *until => {
                return Err(refusal.clone().retry_after((*until - now).as_millis() as u32 + 1));
            }
            Some((_, until)) => now < *until + RETRY_WINDOW,
            None => false,
        };
        tenant.charge(header, is_retry).inspect_err(|refusal| {
            *refused = Some((refusal.clone(), now + Duration::from_millis(refusal.retry_after_ms.into())));
        })
    }

    /// Refunds the charge for a batch that was not submitted.
    pub fn refund(&self, charge: Charge) {
        self.tenant.refund(charge);
    }

    /// Waits until the outcome of a batch may be sent. A batch without a charge is exempt from the quotas.
    pub async fn settle(&self, charge: Option<Charge>, outcome: &mut Result<wire::Produced, Error>) {
        // A batch that a policy has blocked was evaluated, and may be quarantined.
        let is_written = match outcome {
            Ok(_) => true,
            Err(cause) => matches!(cause.kind, ErrorKind::Blocked(_) | ErrorKind::UnknownOutcome),
        };
        if let Some(charge) = charge {
            self.tenant.settle(charge, is_written).await;
        }
        outcome.iter_mut().for_each(|produced| produced.batch_limit = self.batch_limit());
    }

    pub fn batch_limit(&self) -> Option<wire::BatchLimit> {
        self.tenant.writes.batch_limit()
    }
}

impl Drop for ClientQuota {
    fn drop(&mut self) {
        self.disconnect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_counts_once_across_nodes_but_cannot_share_its_slot_on_one() {
        let tenant = Arc::new(Tenant::default());
        tenant.set_quota(Some(&wire::Quota { connections: Some(2), ..Default::default() }));
        tenant.learn(
            NodeId(1),
            vec![(NodeId(2), NodeUsage { clients: vec![7], ..Default::default() })],
            Instant::now(),
        );
        let connect = |id| ClientQuota::connect(tenant.clone(), NodeId(1), id);
        let without_id = connect(0).unwrap();
        assert!(connect(8).err().unwrap().message.contains("it uses 2, the limit is 2"));
        let _known = connect(7).unwrap();
        assert!(connect(7).is_err());
        drop(without_id);
        connect(8).unwrap();
    }
}
