//! The policies of all tenants, and their bindings to topics.
//!
//! Bindings match topic names, so they outlive a topic and also apply to topics created later.

use std::{collections::BTreeMap, sync::Arc};

use arqon_proto::{
    Feature, QUARANTINE_TOPIC, SYSTEM_TENANT, TopicClass, VERDICTS_TOPIC, check_tenant, check_topic, closest, limits,
    wire::{self, PolicyBinding, PolicyState},
};
use arqon_spine_core::{
    bound_policies::BoundPolicies,
    error::{Error, ErrorKind, error, invalid, not_found},
};
use bytes::Bytes;

use super::MetadataState;

/// Retention of the topics that the broker writes policy records to.
const VERDICTS_RETENTION_MS: u64 = 7 * 24 * 3_600_000;
const VERDICTS_RETENTION_SIZE: u64 = 1 << 30;

/// Cloning it copies no module.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Policies {
    by_tenant: BTreeMap<String, Arc<TenantPolicies>>,
}

/// The policies of one tenant, and the topic patterns they are attached to.
#[derive(Clone, Debug, Default, PartialEq)]
struct TenantPolicies {
    policies: BTreeMap<String, Arc<PolicyState>>,
    /// Bindings by pattern: enforcing (`enforcing`) and observe-only (`shadowing`).
    enforcing: BTreeMap<String, PolicyBinding>,
    shadowing: BTreeMap<String, PolicyBinding>,
}

impl TenantPolicies {
    fn bindings(&self) -> impl Iterator<Item = &PolicyBinding> {
        self.enforcing.values().chain(self.shadowing.values())
    }

    fn bindings_mut(&mut self, shadow: bool) -> &mut BTreeMap<String, PolicyBinding> {
        if shadow { &mut self.shadowing } else { &mut self.enforcing }
    }

    /// The policy with the most specific pattern that matches `topic`.
    fn bound(&self, bindings: &BTreeMap<String, PolicyBinding>, topic: &str) -> Option<Arc<PolicyState>> {
        self.policies.get(&closest(bindings.values(), topic)?.policy).cloned()
    }
}

impl Policies {
    pub(super) fn new(policies: Vec<PolicyState>, bindings: Vec<PolicyBinding>) -> Self {
        let mut by_tenant = BTreeMap::<String, TenantPolicies>::new();
        for policy in policies {
            let of_tenant = by_tenant.entry(policy.tenant.clone()).or_default();
            of_tenant.policies.insert(policy.name.clone(), Arc::new(policy));
        }
        for binding in bindings {
            let of_tenant = by_tenant.entry(binding.tenant.clone()).or_default();
            of_tenant.bindings_mut(binding.shadow).insert(binding.pattern.clone(), binding);
        }
        Self { by_tenant: by_tenant.into_iter().map(|(tenant, policies)| (tenant, Arc::new(policies))).collect() }
    }

    pub(super) fn encode(&self) -> (Vec<PolicyState>, Vec<PolicyBinding>) {
        let policies = self.by_tenant.values().flat_map(|of_tenant| of_tenant.policies.values());
        let bindings = self.by_tenant.values().flat_map(|of_tenant| of_tenant.bindings());
        (policies.map(|policy| (**policy).clone()).collect(), bindings.cloned().collect())
    }

    fn size(&self) -> usize {
        let policies = self.by_tenant.values().flat_map(|of_tenant| of_tenant.policies.values());
        policies.map(|policy| policy.module.len()).sum()
    }

    fn change<T>(
        &mut self,
        tenant: &str,
        change: impl FnOnce(&mut TenantPolicies) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut of_tenant = self.by_tenant.get(tenant).map(|known| (**known).clone()).unwrap_or_default();
        let changed = change(&mut of_tenant)?;
        if of_tenant == TenantPolicies::default() {
            self.by_tenant.remove(tenant);
        } else {
            self.by_tenant.insert(tenant.to_owned(), Arc::new(of_tenant));
        }
        Ok(changed)
    }
}

impl MetadataState {
    /// The policies attached to a topic, or `None` if there are none.
    pub fn policies_for(&self, tenant: &str, topic: &str) -> Option<BoundPolicies> {
        let of_tenant = self.policies.by_tenant.get(tenant)?;
        let enforcing = of_tenant.bound(&of_tenant.enforcing, topic);
        let shadowing = of_tenant.bound(&of_tenant.shadowing, topic);
        (enforcing.is_some() || shadowing.is_some()).then_some(BoundPolicies { enforcing, shadowing })
    }

    /// A policy of a tenant.
    ///
    /// # Errors
    /// TARGET_NOT_FOUND.
    pub fn policy(&self, tenant: &str, name: &str) -> Result<&Arc<PolicyState>, Error> {
        let known = self.policies.by_tenant.get(tenant).and_then(|of_tenant| of_tenant.policies.get(name));
        known.ok_or_else(|| not_found("policy", name))
    }

    /// The number of policies that a tenant has.
    pub(super) fn policy_count(&self, tenant: &str) -> usize {
        self.policies.by_tenant.get(tenant).map_or(0, |of_tenant| of_tenant.policies.len())
    }

    /// The tenants that have a policy.
    pub(super) fn policy_tenants(&self) -> impl Iterator<Item = &String> {
        self.policies.by_tenant.keys()
    }

    /// Lists the policies (without their modules) and bindings of one tenant, or of all tenants.
    pub fn list_policies(&self, tenant: Option<&str>) -> (Vec<PolicyState>, Vec<PolicyBinding>) {
        let wanted = self.policies.by_tenant.iter().filter(|(name, _)| tenant.is_none_or(|tenant| tenant == **name));
        let mut policies = Vec::new();
        let mut bindings = Vec::new();
        for (_, of_tenant) in wanted {
            let without_module = |policy: &Arc<PolicyState>| PolicyState { module: Bytes::new(), ..(**policy).clone() };
            policies.extend(of_tenant.policies.values().map(without_module));
            bindings.extend(of_tenant.bindings().cloned());
        }
        (policies, bindings)
    }

    pub(super) fn add_policy(&mut self, command: wire::AddPolicyCommand) -> Result<(), Error> {
        self.require_feature(Feature::Policies)?;
        let policy = command.policy.ok_or_else(|| invalid("policy", "the binding is missing"))?;
        check_policy(&policy)?;
        let known = self.policy(&policy.tenant, &policy.name).map_or(0, |known| known.module.len());
        if self.policies.size() - known + policy.module.len() > limits::POLICY_SIZE_TOTAL {
            let message = format!(
                "the total size of all policy modules would exceed the limit of {} bytes; remove unused \
                 policies",
                limits::POLICY_SIZE_TOTAL
            );
            return Err(invalid("module", message));
        }
        let tenant = policy.tenant.clone();
        self.policies.change(&tenant, |of_tenant| {
            let is_new = !of_tenant.policies.contains_key(&policy.name);
            if is_new && of_tenant.policies.len() >= limits::POLICY_COUNT_MAX {
                return Err(invalid(
                    "name",
                    format!(
                        "the tenant has reached the limit of {} policies; remove unused ones",
                        limits::POLICY_COUNT_MAX
                    ),
                ));
            }
            of_tenant.policies.insert(policy.name.clone(), Arc::new(policy));
            Ok(())
        })
    }

    pub(super) fn remove_policy(&mut self, command: &wire::RemovePolicyCommand) -> Result<(), Error> {
        let wire::RemovePolicyCommand { tenant, name } = command;
        self.policy(tenant, name)?;
        self.policies.change(tenant, |of_tenant| {
            if let Some(binding) = of_tenant.bindings().find(|binding| binding.policy == *name) {
                let pattern = &binding.pattern;
                return Err(invalid("name", format!("policy {name:?} is attached to {pattern:?}; unbind it first")));
            }
            of_tenant.policies.remove(name);
            Ok(())
        })
    }

    pub(super) fn bind_policy(&mut self, command: wire::BindPolicyCommand) -> Result<(), Error> {
        self.require_feature(Feature::Policies)?;
        let binding = command.binding.ok_or_else(|| invalid("binding", "the binding is missing"))?;
        check_pattern(&binding.pattern)?;
        self.policy(&binding.tenant, &binding.policy)?;
        let tenant = binding.tenant.clone();
        self.check_uncompacted(&tenant, VERDICTS_TOPIC, "policy", "the policy's verdicts")?;
        self.check_uncompacted(&tenant, QUARANTINE_TOPIC, "policy", "the quarantined events")?;
        self.policies.change(&tenant, |of_tenant| {
            let is_new = !of_tenant.bindings_mut(binding.shadow).contains_key(&binding.pattern);
            if is_new && of_tenant.bindings().count() >= limits::POLICY_BINDING_COUNT_MAX {
                let message = format!(
                    "the tenant has reached the limit of {} bindings; unbind unused ones",
                    limits::POLICY_BINDING_COUNT_MAX
                );
                return Err(invalid("pattern", message));
            }
            of_tenant.bindings_mut(binding.shadow).insert(binding.pattern.clone(), binding);
            Ok(())
        })?;
        [VERDICTS_TOPIC, QUARANTINE_TOPIC].into_iter().try_for_each(|name| self.create_overseer_topic(&tenant, name))
    }

    /// Creates the tenant's topic of verdicts or of quarantined events, unless it exists.
    pub(super) fn create_overseer_topic(&mut self, tenant: &str, name: &str) -> Result<(), Error> {
        if self.topic(tenant, name).is_none() {
            let config = wire::TopicConfig {
                tenant: tenant.to_owned(),
                name: name.to_owned(),
                retention_ms: VERDICTS_RETENTION_MS,
                retention_bytes: VERDICTS_RETENTION_SIZE,
                ..Default::default()
            };
            let config = self.complete(config)?;
            self.place(config, &Bytes::new());
        }
        Ok(())
    }

    pub(super) fn unbind_policy(&mut self, command: &wire::UnbindPolicyCommand) -> Result<(), Error> {
        let wire::UnbindPolicyCommand { tenant, pattern, shadow } = command;
        self.policies.change(tenant, |of_tenant| match of_tenant.bindings_mut(*shadow).remove(pattern) {
            Some(_) => Ok(()),
            None => {
                let missing = not_found("binding", pattern);
                let message = format!("{}; `arqon overseer list` shows the bound patterns", missing.message);
                Err(error(ErrorKind::NotFound, message).about(pattern))
            }
        })
    }

    /// Rejects deleting a topic that the tenant's policies write to: without it, batches would wait forever.
    pub(super) fn check_unused_by_policies(&self, tenant: &str, topic: &str) -> Result<(), Error> {
        let is_bound = self.policies.by_tenant.get(tenant).is_some_and(|own| own.bindings().next().is_some());
        if is_bound && [VERDICTS_TOPIC, QUARANTINE_TOPIC].contains(&topic) {
            let advice = "unbind them first, or drop its old events with `arqon topic trim`";
            return Err(invalid("name", format!("policies write to topic {topic:?}; {advice}")));
        }
        if topic == QUARANTINE_TOPIC && self.topics_of(tenant).any(|topic| topic.schemas.is_some()) {
            let advice = "remove the schemas first, or drop its old events with `arqon topic trim`";
            return Err(invalid(
                "name",
                format!("circuit outputs that a schema refuses go to topic {topic:?}; {advice}"),
            ));
        }
        Ok(())
    }
}

fn check_policy(policy: &PolicyState) -> Result<(), Error> {
    check_tenant("tenant", &policy.tenant)?;
    check_tenant("name", &policy.name)?;
    if policy.tenant == SYSTEM_TENANT {
        return Err(invalid("tenant", "the system tenant cannot have policies"));
    }
    if policy.module.is_empty() {
        return Err(invalid("module", "the module is empty"));
    }
    if policy.module.len() > limits::POLICY_SIZE_MAX {
        return Err(invalid(
            "module",
            format!(
                "the compressed module has {} bytes, the limit is {}",
                policy.module.len(),
                limits::POLICY_SIZE_MAX
            ),
        ));
    }
    if policy.entrypoint.len() > limits::NAME_SIZE_MAX {
        return Err(invalid(
            "entrypoint",
            format!("entrypoint has {} bytes, the limit is {}", policy.entrypoint.len(), limits::NAME_SIZE_MAX),
        ));
    }
    Ok(())
}

fn check_pattern(pattern: &str) -> Result<(), Error> {
    let start = pattern.strip_suffix('*').unwrap_or(pattern);
    // Extend a prefix to a full name so that it can be validated.
    let example = if start.len() < pattern.len() { format!("{start}x") } else { pattern.to_owned() };
    let reject = |problem: &str| {
        let example = "a topic name, or a prefix followed by *, as in nvm.*";
        Err(invalid("pattern", format!("{pattern:?} is not a valid pattern: {problem}; use {example}")))
    };
    if start.contains('*') {
        return reject("* is only allowed at the end");
    }
    if TopicClass::of(&example) == TopicClass::System {
        return reject("policies cannot be attached to system topics");
    }
    match check_topic(&example) {
        Ok(()) => Ok(()),
        Err(problem) => reject(problem.rule),
    }
}

impl MetadataState {
    /// Whether both states have the same policies and bindings.
    pub fn has_same_policies(&self, other: &Self) -> bool {
        let one = &self.policies.by_tenant;
        let other = &other.policies.by_tenant;
        one.len() == other.len()
            && one.iter().zip(other).all(|(one, other)| one.0 == other.0 && Arc::ptr_eq(one.1, other.1))
    }
}

#[cfg(test)]
mod tests {
    use arqon_proto::wire::metadata_command::Command;

    use super::*;

    fn run(state: &mut MetadataState, command: Command) -> Result<(), Error> {
        state.apply(wire::MetadataCommand { command: Some(command) }).map(drop)
    }

    fn formed() -> MetadataState {
        let mut state = MetadataState::default();
        let nodes = vec![wire::NodeInfo { node: 1, ..Default::default() }];
        run(&mut state, Command::FormCluster(wire::FormClusterCommand { nodes })).unwrap();
        run(&mut state, Command::RaiseFormat(wire::RaiseFormatCommand { format: Feature::Policies.format() })).unwrap();
        state
    }

    fn add(state: &mut MetadataState, name: &str, module: &'static [u8]) -> Result<(), Error> {
        let policy = PolicyState {
            tenant: "acme".into(),
            name: name.into(),
            module: Bytes::from_static(module),
            ..Default::default()
        };
        run(state, Command::AddPolicy(wire::AddPolicyCommand { policy: Some(policy) }))
    }

    fn bind(state: &mut MetadataState, pattern: &str, policy: &str, shadow: bool) -> Result<(), Error> {
        let tenant = "acme".into();
        let pattern = pattern.into();
        let policy = policy.into();
        let binding = Some(PolicyBinding { tenant, pattern, policy, shadow, time_ms: 1 });
        run(state, Command::BindPolicy(wire::BindPolicyCommand { binding }))
    }

    fn enforcing(state: &MetadataState, topic: &str) -> Option<String> {
        state.policies_for("acme", topic)?.enforcing.map(|policy| policy.name.clone())
    }

    #[test]
    fn the_most_specific_pattern_applies() {
        let mut state = formed();
        for name in ["all", "nvm", "one"] {
            add(&mut state, name, b"module").unwrap();
        }
        bind(&mut state, "*", "all", false).unwrap();
        bind(&mut state, "nvm.*", "nvm", false).unwrap();
        bind(&mut state, "nvm.jobs", "one", false).unwrap();
        bind(&mut state, "nvm.jobs*", "all", true).unwrap();
        let names = ["nvm.jobs", "nvm.jobs.dead", "nvm.results", "x"].map(|topic| enforcing(&state, topic).unwrap());
        assert_eq!(names, ["one", "nvm", "nvm", "all"]);
        assert!(state.policies_for("other", "nvm.jobs").is_none());
        assert_eq!(state.policies_for("acme", "nvm.jobs").unwrap().shadowing.unwrap().name, "all");
        assert!(state.topic("acme", VERDICTS_TOPIC).is_some() && state.topic("acme", QUARANTINE_TOPIC).is_some());
        assert_eq!(MetadataState::decode(&state.encode()).unwrap(), state);
        add(&mut state, "one", b"another module").unwrap();
        assert_eq!(state.policies_for("acme", "nvm.jobs").unwrap().enforcing.unwrap().module, "another module");
    }

    #[test]
    fn a_bound_policy_cannot_be_removed_and_invalid_commands_are_rejected() {
        let mut state = formed();
        add(&mut state, "a", b"module").unwrap();
        bind(&mut state, "x", "a", false).unwrap();
        let before = state.clone();
        let remove = |state: &mut MetadataState| {
            let tenant = "acme".into();
            let name = "a".into();
            run(state, Command::RemovePolicy(wire::RemovePolicyCommand { tenant, name }))
        };
        assert!(remove(&mut state).unwrap_err().message.contains("\"x\""));
        assert_eq!(bind(&mut state, "y", "b", false).unwrap_err().kind, ErrorKind::NotFound);
        for pattern in ["", "a*b", "**", "system.x", "a..b"] {
            assert_eq!(bind(&mut state, pattern, "a", false).unwrap_err().field, "pattern", "{pattern:?}");
        }
        assert_eq!(add(&mut state, "b", b"").unwrap_err().field, "module");
        assert_eq!(state, before);
        let unbind = wire::UnbindPolicyCommand { tenant: "acme".into(), pattern: "x".into(), shadow: false };
        run(&mut state, Command::UnbindPolicy(unbind.clone())).unwrap();
        assert_eq!(run(&mut state, Command::UnbindPolicy(unbind)).unwrap_err().kind, ErrorKind::NotFound);
        remove(&mut state).unwrap();
    }
}
