//! Reading the audit log. No other request of a client can name its topic.

use std::sync::Arc;

use arqon_proto::{AUDIT_TOPIC, SYSTEM_TENANT, Session, wire};
use arqon_spine_cluster::{
    audit::{AuditLog, read::FetchAudit},
    routing::{Router, placement},
};
use arqon_spine_core::error::Error;

use super::authorize;

/// Serves client requests for audit records.
pub struct AuditApi {
    pub(super) router: Arc<Router>,
    pub log: Arc<AuditLog>,
}

impl AuditApi {
    /// # Errors
    /// AUTHORIZATION_DENIED; NOT_LEADER if the topic has no leader.
    pub async fn read(
        &self,
        session: &Session,
        request: wire::ReadAuditRequest,
    ) -> Result<wire::ReadAuditResponse, Error> {
        authorize(session, &request)?;
        self.router.require_started()?;
        let topic = self.router.topic_of(SYSTEM_TENANT, AUDIT_TOPIC)?;
        let placement = placement(&topic, 0)?;
        let fetch =
            wire::FetchAuditRequest { group: placement.group, tenant: session.tenant.clone(), read: Some(request) };
        self.router.call_at_leader::<FetchAudit>(placement, &fetch).await
    }
}
