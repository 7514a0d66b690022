//! Setting quotas, and listing tenants with their use.

use std::sync::Arc;

use arqon_proto::{Need, Session, check_tenant, wire};
use arqon_spine_cluster::{quotas::Quotas, routing::Router};
use arqon_spine_core::{error::Error, peer::usage::UsageRequest};
use wire::metadata_command::Command;

use super::{Listing, authorize, listing::has_current_metadata};

/// Serves client requests for quotas.
pub struct QuotaApi {
    pub(super) router: Arc<Router>,
    pub(super) quotas: Arc<Quotas>,
}

impl QuotaApi {
    /// Changes the limits that the request names, and returns the tenant's whole quota.
    ///
    /// # Errors
    /// AUTHORIZATION_DENIED without `admin:cluster`; VALIDATION_ERROR naming the field.
    pub async fn set(&self, session: &Session, mut request: wire::SetQuotaRequest) -> Result<wire::Quota, Error> {
        authorize(session, &request)?;
        self.router.require_started()?;
        let metadata = &self.router.metadata;
        metadata.refresh().await;
        let quota = request.quota.get_or_insert_default();
        if quota.tenant.is_empty() {
            quota.tenant.clone_from(&session.tenant);
        }
        let tenant = quota.tenant.clone();
        metadata.submit(Command::SetQuota(request)).await?;
        self.router.metadata.refresh().await;
        let stored = metadata.published().state.quota(&tenant).cloned();
        Ok(stored.unwrap_or(wire::Quota { tenant, ..Default::default() }))
    }

    /// Returns the quota and the use of one tenant, or of all.
    ///
    /// # Errors
    /// AUTHORIZATION_DENIED: other tenants need `admin:cluster`, the token's own `read:quotas` or `admin:quotas`.
    pub async fn list_tenants(
        &self,
        session: &Session,
        request: wire::ListTenantsRequest,
    ) -> Result<Listing<wire::ListTenantsResponse>, Error> {
        authorize(session, &request)?;
        let wire::ListTenantsRequest { tenant, all } = request;
        let tenant = if tenant.is_empty() { session.tenant.clone() } else { tenant };
        let is_own = !all && tenant == session.tenant && !session.administers_cluster();
        authorize(session, &if is_own { Need::Inspect("quotas") } else { Need::Cluster })?;
        check_tenant("tenant", &tenant)?;
        self.router.require_started()?;
        let is_current = has_current_metadata(&self.router).await;
        Ok(Listing { response: self.quotas.list(&UsageRequest { all, tenant }).await, is_current })
    }
}
