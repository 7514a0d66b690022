//! Policy management for tenants: add, remove and list policies, and attach them to topics. Shields
//! download the policies and report their verdicts here.

use std::{sync::Arc, time::Duration};

use arqon_proto::{
    Session, limits, pack_module, unpack_module,
    wire::{self, ListPoliciesResponse, PolicyBinding, PolicyState, metadata_command::Command},
};
use arqon_spine_cluster::{cluster::Health, policies::Policies, routing::Router};
use arqon_spine_core::error::{Error, invalid};
use prost::Message;
use ring::digest::{SHA256, digest};
use tokio::time::{Instant, timeout_at};

use super::{Listing, authorize, listing::has_current_metadata};

/// Serves client requests for policies.
pub struct PolicyApi {
    pub(super) router: Arc<Router>,
    pub(super) health: Arc<Health>,
    pub(super) policies: Arc<Policies>,
}

impl PolicyApi {
    /// Validates and stores a policy. The module may be compressed or uncompressed.
    ///
    /// # Errors
    /// POLICY_BLOCKED: the module is unusable; OVERLOADED: the policy engine failed; VALIDATION_ERROR naming the field;
    /// UPGRADE_UNFINISHED.
    pub async fn add(
        &self,
        session: &Session,
        request: wire::AddPolicyRequest,
    ) -> Result<wire::AddPolicyResponse, Error> {
        authorize(session, &request)?;
        let given = request.policy.ok_or_else(|| invalid("policy", "the policy is missing"))?;
        let too_large =
            || invalid("module", format!("the module exceeds the limit of {} bytes", limits::POLICY_MODULE_SIZE_MAX));
        let module = unpack_module(&given.module).ok_or_else(too_large)?;
        let policy = Arc::new(PolicyState {
            tenant: session.tenant.clone(),
            module: pack_module(&module).ok_or_else(too_large)?,
            module_size: module.len() as u64,
            hash: digest(&SHA256, &module).as_ref().to_vec().into(),
            time_ms: self.health.clock.now_ms(),
            ..given
        });
        self.policies.load(&policy).await?;
        let command = wire::AddPolicyCommand { policy: Some((*policy).clone()) };
        self.change_policies(Command::AddPolicy(command)).await?;
        Ok(wire::AddPolicyResponse { policy: Some(PolicyState { module: bytes::Bytes::new(), ..(*policy).clone() }) })
    }

    /// Removes a policy that is no longer attached to any topic.
    ///
    /// # Errors
    /// Any error from the metadata group.
    pub async fn remove(
        &self,
        session: &Session,
        request: wire::RemovePolicyRequest,
    ) -> Result<ListPoliciesResponse, Error> {
        authorize(session, &request)?;
        let tenant = &*session.tenant;
        let command = wire::RemovePolicyCommand { tenant: tenant.to_owned(), name: request.name };
        self.change_policies(Command::RemovePolicy(command)).await?;
        Ok(self.of_tenant(tenant))
    }

    /// Attaches policies to the topics matching a pattern.
    ///
    /// # Errors
    /// Any error from the metadata group.
    pub async fn bind(
        &self,
        session: &Session,
        request: wire::BindPolicyRequest,
    ) -> Result<ListPoliciesResponse, Error> {
        authorize(session, &request)?;
        let tenant = &*session.tenant;
        let binding = request.binding.unwrap_or_default();
        let binding = PolicyBinding { tenant: tenant.to_owned(), time_ms: self.health.clock.now_ms(), ..binding };
        self.router.metadata.refresh().await;
        let command = self.router.metadata.published().state.bind_command(binding, request.replace)?;
        self.change_policies(Command::BindPolicy(command)).await?;
        Ok(self.of_tenant(tenant))
    }

    /// Detaches a policy from topics.
    ///
    /// # Errors
    /// Any error from the metadata group.
    pub async fn unbind(
        &self,
        session: &Session,
        request: wire::UnbindPolicyRequest,
    ) -> Result<ListPoliciesResponse, Error> {
        authorize(session, &request)?;
        let tenant = &*session.tenant;
        let wire::UnbindPolicyRequest { pattern, shadow, policy } = request;
        let command = self.router.metadata.published().state.unbind_command(tenant, pattern, shadow, policy)?;
        self.change_policies(Command::UnbindPolicy(command)).await?;
        Ok(self.of_tenant(tenant))
    }

    pub async fn list(
        &self,
        session: &Session,
        request: wire::ListPoliciesRequest,
    ) -> Result<Listing<ListPoliciesResponse>, Error> {
        authorize(session, &request)?;
        self.router.require_started()?;
        let is_current = has_current_metadata(&self.router).await;
        Ok(Listing { response: self.of_tenant(&session.tenant), is_current })
    }

    /// One of the caller's policies, with its module.
    pub fn get(&self, session: &Session, request: wire::GetPolicyRequest) -> Result<PolicyState, Error> {
        authorize(session, &request)?;
        self.with_module(&session.tenant, &request.name)
    }

    /// A policy of any tenant with its module, for a Shield.
    pub fn fetch(&self, session: &Session, request: wire::FetchPolicy) -> Result<PolicyState, Error> {
        authorize(session, &request)?;
        self.with_module(&request.tenant, &request.name)
    }

    /// Long poll for Shields: returns all tenants' policies when they differ from the Shield's copy, or on timeout.
    pub async fn watch(&self, session: &Session, request: wire::WatchPolicies) -> Result<wire::Policies, Error> {
        authorize(session, &request)?;
        let wait = Duration::from_millis(request.wait_ms.min(limits::POLL_WAIT_MS_MAX).into());
        let deadline = Instant::now() + wait;
        let mut published = self.router.metadata.watch();
        let mut seen = published.borrow_and_update().clone();
        loop {
            let (policies, bindings) = seen.state.list_policies(None);
            let listed = wire::Policies { version: 0, policies, bindings };
            let hash = digest(&SHA256, &listed.encode_to_vec());
            let version = hash.as_ref().first_chunk().map_or(1, |hash| u64::from_le_bytes(*hash).max(1));
            if version != request.known {
                return Ok(wire::Policies { version, ..listed });
            }
            loop {
                if !matches!(timeout_at(deadline, published.changed()).await, Ok(Ok(()))) {
                    return Ok(wire::Policies { version, ..listed });
                }
                let next = published.borrow_and_update().clone();
                let is_same = next.state.has_same_policies(&seen.state);
                seen = next;
                if !is_same {
                    break;
                }
            }
        }
    }

    /// Logs the verdicts of policies that a Shield has evaluated.
    pub fn report_verdicts(
        &self,
        session: &Session,
        request: wire::ReportVerdicts,
    ) -> Result<wire::VerdictsTaken, Error> {
        authorize(session, &request)?;
        self.policies.verdicts.record_all(&request.tenant, request.verdicts);
        Ok(wire::VerdictsTaken {})
    }

    fn of_tenant(&self, tenant: &str) -> ListPoliciesResponse {
        let (policies, bindings) = self.router.metadata.published().state.list_policies(Some(tenant));
        ListPoliciesResponse { policies, bindings }
    }

    fn with_module(&self, tenant: &str, name: &str) -> Result<PolicyState, Error> {
        Ok((**self.router.metadata.published().state.policy(tenant, name)?).clone())
    }

    async fn change_policies(&self, command: Command) -> Result<(), Error> {
        self.router.metadata.submit(command).await?;
        self.router.metadata.refresh().await;
        Ok(())
    }
}
