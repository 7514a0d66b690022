//! An administrator who keeps changing the tenant's quotas, so that all workloads run into them.

use arqon_proto::wire;
use tonic::Status;

use super::{Control, authorized, call_control, pause};
use crate::{cluster::Access, random::Random, system::now_ns, trace};

/// A limit that no run reaches.
const AMPLE: u64 = 1 << 30;
/// This limit stays after healing, so that leaked slots stall the queues.
const LAST_RUNNING_COUNT: u64 = 12;

/// The quotas of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quotas {
    /// Events per second.
    pub publish_rate: bool,
    /// Leased jobs.
    pub running_jobs: bool,
    /// The size of all partitions.
    pub stored_bytes: bool,
}

impl Quotas {
    /// Sets tight quotas until `end_ns`, and then loose ones. It never returns, because a request that timed out may
    /// still take effect.
    pub async fn administer(self, access: Access, end_ns: u64, mut random: Random) {
        loop {
            let index = random.next() as usize;
            let is_tight = now_ns() < end_ns;
            let limits = match is_tight {
                true => [[15, 50, 200], [2, 5, 12], [0, 20_000, AMPLE]].map(|limits| *random.pick(&limits)),
                false => [AMPLE, LAST_RUNNING_COUNT, AMPLE],
            };
            let is_set =
                call_control(&access, index, async |control| self.set(&access, control, limits).await).await.is_ok();
            let left_ms = if is_tight { end_ns.saturating_sub(now_ns()) / 1_000_000 } else { u64::MAX };
            pause(&mut random, 50..if is_set { left_ms.clamp(100, 8_000) } else { 100 }).await;
        }
    }

    async fn set(
        self,
        access: &Access,
        mut control: Control,
        [rate, running, free_size]: [u64; 3],
    ) -> Result<(), Status> {
        let listed = control.list_tenants(authorized(access, wire::ListTenantsRequest::default())).await?.into_inner();
        let used_size: u64 =
            listed.tenants.iter().flat_map(|tenant| &tenant.usage).map(|usage| usage.stored_bytes).sum();
        let quota = wire::Quota {
            publish_events_per_second: self.publish_rate.then_some(rate),
            running_jobs: self.running_jobs.then_some(running),
            stored_bytes: self.stored_bytes.then_some(used_size + free_size),
            ..Default::default()
        };
        let request = wire::SetQuotaRequest { quota: Some(quota), unset: Vec::new() };
        let quota = control.set_quota(authorized(access, request)).await?.into_inner();
        trace::event(&format!("{quota:?}"));
        Ok(())
    }
}
