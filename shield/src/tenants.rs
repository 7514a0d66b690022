//! Per-tenant connection limits.

use std::{collections::HashMap, sync::Arc};

use antidote::Mutex;

pub(crate) struct Tenants {
    /// Maximum connections per tenant. `None` is unlimited.
    count_max: Option<usize>,
    counts: Mutex<HashMap<String, usize>>,
}

/// A connection permit, released on drop.
pub(crate) struct ConnectionPermit {
    tenant: String,
    tenants: Arc<Tenants>,
}

impl Tenants {
    pub(crate) fn new(count_max: Option<usize>) -> Arc<Self> {
        Arc::new(Self { count_max, counts: Mutex::default() })
    }

    /// Acquires a connection permit, or returns `None` if `tenant` is at its limit.
    pub(crate) fn enter(self: &Arc<Self>, tenant: &str) -> Option<ConnectionPermit> {
        let mut counts = self.counts.lock();
        let count = counts.get(tenant).copied().unwrap_or_default();
        if self.count_max.is_some_and(|count_max| count >= count_max) {
            return None;
        }
        counts.insert(tenant.to_owned(), count + 1);
        Some(ConnectionPermit { tenant: tenant.to_owned(), tenants: self.clone() })
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut counts = self.tenants.counts.lock();
        if let Some(count) = counts.get_mut(&self.tenant) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.tenant);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_are_limited_per_tenant() {
        let tenants = Tenants::new(Some(2));
        let first = [tenants.enter("a"), tenants.enter("a")];
        assert!(first.iter().all(Option::is_some));
        assert!(tenants.enter("a").is_none());
        assert!(tenants.enter("b").is_some());
        drop(first);
        assert!(tenants.counts.lock().is_empty(), "tenants without connections are removed");
        assert!(tenants.enter("a").is_some());
    }
}
