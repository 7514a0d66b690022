//! Token revocation, and the feed of keys and revocations for Shields.

use std::{sync::Arc, time::Duration};

use arqon_proto::{Session, limits::REVOCATION_SECONDS_MAX, wire};
use arqon_spine_cluster::{cluster::Health, identity::Identity, routing::Router};
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid},
    peer::{call_all, requests::HasSeenToken},
};
use wire::metadata_command::Command;

use super::{Listing, authorize, listing::has_current_metadata};

/// Timeout for asking other nodes whether they have seen a token.
const SEEN_TIMEOUT: Duration = Duration::from_secs(2);
/// The end of the year 9999 in seconds since 1970, which every client can convert to a date.
const UNTIL_MAX: u64 = 253_402_300_799;

/// The result of revoking tokens.
pub struct Revoked {
    pub revocation: wire::Revocation,
    /// Whether some node has lately accepted a token that the revocation names. If not, it probably has a typo.
    pub is_seen: bool,
}

/// Serves client requests for token revocations and the identity feed.
pub struct TokenApi {
    pub(super) router: Arc<Router>,
    pub(super) health: Arc<Health>,
    pub(super) identity: Arc<Identity>,
}

impl TokenApi {
    /// # Errors
    /// AUTHORIZATION_DENIED, or an error from the metadata group: OVERLOADED if the revocation list is full.
    /// VALIDATION_ERROR, after the revocation is stored, if it names no tenant and matches tokens only of other tenants.
    pub async fn revoke(&self, session: &Session, request: wire::RevokeTokensRequest) -> Result<Revoked, Error> {
        authorize(session, &request)?;
        // If the time is in doubt, the later one revokes more.
        let now = self.health.clock.now_ms() / 1_000;
        let may_mean_another_tenant = request.tenant.is_empty() && session.administers_cluster();
        let revocation = wire::Revocation {
            tenant: tenant_of(session, request.tenant)?,
            id: request.id,
            subject: request.subject,
            before: if request.before == 0 { now } else { request.before },
            until: if request.until == 0 { now + REVOCATION_SECONDS_MAX } else { request.until.min(UNTIL_MAX) },
            revoked_by: session.subject.chars().take(100).collect(),
            // Entries that have expired by this time are dropped.
            time_ms: self.health.clock.held_time_ms(),
            open_ended: request.until == 0,
        };
        let command = wire::RevokeTokensCommand { revocation: Some(revocation.clone()) };
        self.router.metadata.submit(Command::RevokeTokens(command)).await?;
        tracing::info!(
            tenant = revocation.tenant,
            id = revocation.id,
            subject = revocation.subject,
            by = revocation.revoked_by,
            "tokens revoked"
        );
        let is_seen = self.has_seen_token(&revocation).await;
        let in_any_tenant = wire::Revocation { tenant: String::new(), ..revocation.clone() };
        if !is_seen && may_mean_another_tenant && self.has_seen_token(&in_any_tenant).await {
            let message = format!(
                "the revocation applies to your own tenant {:?}, but such a token was used only in another tenant, \
                 where it stays valid; repeat the command with --tenant",
                revocation.tenant
            );
            return Err(invalid("tenant", message));
        }
        Ok(Revoked { revocation, is_seen })
    }

    /// # Errors
    /// AUTHORIZATION_DENIED, or TARGET_NOT_FOUND.
    pub async fn restore(
        &self,
        session: &Session,
        request: wire::RestoreTokensRequest,
    ) -> Result<wire::RestoreTokensResponse, Error> {
        authorize(session, &request)?;
        let wire::RestoreTokensRequest { tenant, id, subject } = request;
        let tenant = tenant_of(session, tenant)?;
        let command = wire::RestoreTokensCommand { tenant, id, subject, time_ms: self.health.clock.held_time_ms() };
        self.router.metadata.submit(Command::RestoreTokens(command)).await?;
        Ok(wire::RestoreTokensResponse {})
    }

    /// Lists a tenant's unexpired revocations, oldest first.
    ///
    /// # Errors
    /// AUTHORIZATION_DENIED; OVERLOADED while this node catches up.
    pub async fn list_revocations(
        &self,
        session: &Session,
        request: wire::ListRevocationsRequest,
    ) -> Result<Listing<wire::ListRevocationsResponse>, Error> {
        authorize(session, &request)?;
        let tenant = tenant_of(session, request.tenant)?;
        self.router.require_started()?;
        self.router.metadata.refresh().await;
        let now = self.health.clock.held_time_ms() / 1_000;
        let published = self.router.metadata.published();
        let all = published.state.revocations().iter();
        let revocations =
            all.filter(|known| known.tenant == tenant && (known.open_ended || known.until > now)).cloned().collect();
        let is_current = has_current_metadata(&self.router).await;
        Ok(Listing { response: wire::ListRevocationsResponse { revocations }, is_current })
    }

    /// Long poll for Shields: returns the keys and revocations when they differ from the Shield's copy, or on timeout.
    ///
    /// # Errors
    /// OVERLOADED while this node catches up, because its revocation list may be incomplete.
    pub async fn watch_identity(
        &self,
        session: &Session,
        request: wire::WatchIdentity,
    ) -> Result<wire::Identity, Error> {
        authorize(session, &request)?;
        self.router.require_started()?;
        Ok(self.identity.watch_identity(request).await)
    }

    async fn has_seen_token(&self, revocation: &wire::Revocation) -> bool {
        if self.identity.has_seen(revocation) {
            return true;
        }
        let responses =
            call_all::<HasSeenToken>(SEEN_TIMEOUT, &self.router.host, self.router.others(), revocation).await;
        responses.into_iter().any(|(_, has_seen)| has_seen)
    }
}

/// The tenant that a request applies to. Tenant administrators manage their own tenant, cluster administrators any.
///
/// # Errors
/// AUTHORIZATION_DENIED.
fn tenant_of(session: &Session, tenant: String) -> Result<String, Error> {
    let tenant = if tenant.is_empty() { session.tenant.clone() } else { tenant };
    if session.administers_cluster() || session.admin && tenant == session.tenant {
        return Ok(tenant);
    }
    let message = "revoking tokens requires the admin role in their tenant, or the permission admin:cluster";
    Err(error(ErrorKind::Denied, message))
}
