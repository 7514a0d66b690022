//! Limits the concurrent evaluations of each tenant, so that one CPU is left for the others.
//!
//! A tenant that is the only one with evaluations may borrow that CPU too, unless its policy has ever exceeded a limit.

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use antidote::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A tenant counts as active for this long after it has asked for a permit.
const ACTIVE_TIME: Duration = Duration::from_secs(10);

pub(crate) struct CpuShares {
    /// The permits of each tenant.
    permit_count: usize,
    spare: Arc<Semaphore>,
    tenants: Mutex<HashMap<String, Tenant>>,
}

struct Tenant {
    permits: Arc<Semaphore>,
    asked_at: Instant,
}

impl Default for CpuShares {
    fn default() -> Self {
        Self::new(std::thread::available_parallelism().map_or(1, usize::from))
    }
}

impl CpuShares {
    fn new(cpu_count: usize) -> Self {
        let permit_count = (cpu_count - 1).max(1);
        Self { permit_count, spare: Arc::new(Semaphore::new(cpu_count - permit_count)), tenants: Mutex::default() }
    }

    /// Waits until `tenant` may start an evaluation.
    pub(crate) async fn acquire(&self, tenant: &str, has_exceeded_limit: bool) -> OwnedSemaphorePermit {
        let (own, is_alone) = self.permits_of(tenant);
        let permit = tokio::select! {
            biased;
            permit = own.acquire_owned() => permit,
            permit = self.spare.clone().acquire_owned(), if is_alone && !has_exceeded_limit => permit,
        };
        permit.expect("the semaphores are never closed")
    }

    /// The tenant's own permits, and whether it is the only active one.
    fn permits_of(&self, tenant: &str) -> (Arc<Semaphore>, bool) {
        let now = Instant::now();
        let mut tenants = self.tenants.lock();
        tenants.retain(|_, known| Arc::strong_count(&known.permits) > 1 || now < known.asked_at + ACTIVE_TIME);
        let new = || Tenant { permits: Arc::new(Semaphore::new(self.permit_count)), asked_at: now };
        let known = tenants.entry(tenant.to_owned()).or_insert_with(new);
        known.asked_at = now;
        (known.permits.clone(), tenants.len() == 1)
    }
}

#[cfg(test)]
mod tests {
    use std::{
        pin::pin,
        task::{Context, Poll, Waker},
    };

    use super::*;

    fn try_acquire(shares: &CpuShares, tenant: &str, has_exceeded_limit: bool) -> Option<OwnedSemaphorePermit> {
        match pin!(shares.acquire(tenant, has_exceeded_limit)).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(permit) => Some(permit),
            Poll::Pending => None,
        }
    }

    #[test]
    fn only_a_lone_tenant_within_its_limits_gets_the_last_cpu() {
        let shares = CpuShares::new(2);
        let _own = try_acquire(&shares, "acme", false).unwrap();
        assert!(try_acquire(&shares, "acme", true).is_none());
        let borrowed = try_acquire(&shares, "acme", false).unwrap();
        assert!(try_acquire(&shares, "acme", false).is_none());
        assert!(try_acquire(&shares, "globex", false).is_some(), "another tenant does not wait for it");
        drop(borrowed);
        assert!(try_acquire(&shares, "acme", false).is_none());
    }
}
