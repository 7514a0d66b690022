//! The policies of all tenants, and their bindings to topics.
//!
//! Bindings match topic names, so they outlive a topic and also apply to topics created later.

use std::{collections::BTreeMap, sync::Arc};

use arqon_proto::{
    Feature, QUARANTINE_TOPIC, SYSTEM_TENANT, TopicClass, VERDICTS_TOPIC, check_tenant, check_topic, limits,
    policies_of_topic,
    wire::{self, BindingMode, PolicyBinding, PolicyState},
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

    /// The policies that apply to `topic`, in order.
    fn bound(&self, bindings: &BTreeMap<String, PolicyBinding>, topic: &str) -> Vec<Arc<PolicyState>> {
        let names = policies_of_topic(bindings.values(), topic);
        names.into_iter().filter_map(|name| self.policies.get(name).cloned()).collect()
    }

    /// The bindings whose policies `binding` switches off if it is an override.
    fn wider<'a>(&'a self, binding: &'a PolicyBinding) -> impl Iterator<Item = &'a PolicyBinding> {
        let wider = self.bindings().filter(move |other| binding.is_narrower_than(other));
        wider.filter(move |other| other.policies().any(|name| !binding.binds(name)))
    }

    /// The unconfirmed bindings that would switch off a policy of `new`, although they switch off none so far.
    fn accidental_overrides<'a>(&'a self, new: &'a PolicyBinding) -> impl Iterator<Item = &'a PolicyBinding> {
        self.bindings().filter(move |stored| {
            stored.mode() == BindingMode::Unspecified
                && stored.is_narrower_than(new)
                && new.policies().any(|name| !stored.binds(name))
                && self.wider(stored).next().is_none()
        })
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
        (!enforcing.is_empty() || !shadowing.is_empty()).then_some(BoundPolicies { enforcing, shadowing })
    }

    /// One line for each binding of a tenant that is an override only because an earlier version stored it.
    pub fn unconfirmed_overrides(&self, tenant: Option<&str>) -> Vec<String> {
        let mut lines = Vec::new();
        // No binding can be confirmed before that.
        if self.format() < Feature::StackedPolicies.format() {
            return lines;
        }
        let wanted = self.policies.by_tenant.iter().filter(|(name, _)| tenant.is_none_or(|tenant| tenant == **name));
        for (tenant, of_tenant) in wanted {
            for binding in of_tenant.bindings().filter(|binding| binding.mode() == BindingMode::Unspecified) {
                let PolicyBinding { policy, pattern, .. } = binding;
                let wider: Vec<_> = of_tenant.wider(binding).map(|wider| format!("'{}'", wider.pattern)).collect();
                let (problem, result) = match wider.is_empty() {
                    true => ("is unconfirmed since the upgrade".to_owned(), "let wider policies apply too"),
                    false => (format!("overrides the policies on {}", wider.join(", ")), "apply them too"),
                };
                let shadow = if binding.shadow { " --shadow" } else { "" };
                lines.push(format!(
                    "in tenant {tenant}, the binding of {policy} to '{pattern}' {problem}; run `arqon overseer bind \
                     {policy} '{pattern}'{shadow}` to {result}, or add --override to confirm it as an exemption"
                ));
            }
        }
        lines
    }

    /// The command for a request to bind policies.
    ///
    /// # Errors
    /// UPGRADE_UNFINISHED if the cluster's format would switch off a policy that the request keeps.
    pub fn bind_command(&self, binding: PolicyBinding, replace: bool) -> Result<wire::BindPolicyCommand, Error> {
        let Err(unfinished) = self.require_feature(Feature::StackedPolicies) else {
            let mode = if binding.mode() == BindingMode::Override { BindingMode::Override } else { BindingMode::Add };
            let binding = Some(PolicyBinding { mode: mode.into(), ..binding });
            return Ok(wire::BindPolicyCommand { binding, append: !replace });
        };
        let of_tenant = self.policies.by_tenant.get(&binding.tenant).cloned().unwrap_or_default();
        let switches_off = match of_tenant.enforcing.get(&binding.pattern) {
            _ if binding.shadow => false,
            Some(stored) => !replace && stored.policy != binding.policy,
            None if binding.mode() == BindingMode::Override => false,
            None => of_tenant.wider(&binding).chain(of_tenant.accidental_overrides(&binding)).next().is_some(),
        };
        if switches_off || !binding.later_policies.is_empty() {
            let message = format!("a topic cannot have several policies yet: {}", unfinished.message);
            return Err(error(ErrorKind::UpgradeUnfinished, message));
        }
        Ok(wire::BindPolicyCommand { binding: Some(PolicyBinding { mode: 0, ..binding }), append: false })
    }

    /// The command for a request to unbind one policy of a pattern, or all if `policy` is empty.
    ///
    /// # Errors
    /// UPGRADE_UNFINISHED if it names a policy that older nodes would not check.
    pub fn unbind_command(
        &self,
        tenant: &str,
        pattern: String,
        shadow: bool,
        policy: String,
    ) -> Result<wire::UnbindPolicyCommand, Error> {
        if !policy.is_empty() {
            self.require_feature(Feature::StackedPolicies)?;
        }
        Ok(wire::UnbindPolicyCommand { tenant: tenant.to_owned(), pattern, shadow, policy })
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
            if let Some(binding) = of_tenant.bindings().find(|binding| binding.binds(name)) {
                let pattern = &binding.pattern;
                return Err(invalid("name", format!("policy {name:?} is attached to {pattern:?}; unbind it first")));
            }
            of_tenant.policies.remove(name);
            Ok(())
        })
    }

    pub(super) fn bind_policy(&mut self, command: wire::BindPolicyCommand) -> Result<(), Error> {
        self.require_feature(Feature::Policies)?;
        let mut binding = command.binding.ok_or_else(|| invalid("binding", "the binding is missing"))?;
        let is_stacked = self.format() >= Feature::StackedPolicies.format();
        if !is_stacked {
            binding = PolicyBinding { mode: 0, later_policies: Vec::new(), ..binding };
        }
        check_pattern(&binding.pattern)?;
        binding.policies().try_for_each(|name| self.policy(&binding.tenant, name).map(drop))?;
        let append = command.append && is_stacked;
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
            // No administrator has exempted these patterns from anything, so the new policy applies to them.
            let accidental: Vec<_> = of_tenant.accidental_overrides(&binding).filter(|_| is_stacked).cloned().collect();
            let bindings = of_tenant.bindings_mut(binding.shadow);
            for narrower in accidental {
                bindings.insert(narrower.pattern.clone(), PolicyBinding { mode: BindingMode::Add.into(), ..narrower });
            }
            let stored = bindings.remove(&binding.pattern).filter(|_| append);
            bindings.insert(binding.pattern.clone(), appended(stored, &binding));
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
        let wire::UnbindPolicyCommand { tenant, pattern, shadow, policy } = command;
        self.policies.change(tenant, |of_tenant| {
            let bindings = of_tenant.bindings_mut(*shadow);
            let Some(stored) = bindings.remove(pattern).filter(|stored| policy.is_empty() || stored.binds(policy))
            else {
                let missing = not_found("binding", pattern);
                let message = format!("{}; `arqon overseer list` shows the bound patterns", missing.message);
                return Err(error(ErrorKind::NotFound, message).about(pattern));
            };
            let mut kept = stored.policies().filter(|name| !policy.is_empty() && *name != policy).cloned();
            if let Some(first) = kept.next() {
                // A binding does not record which of its policies made it an override, so removing any ends that.
                let mode = BindingMode::Add.into();
                let binding = PolicyBinding { policy: first, later_policies: kept.collect(), mode, ..stored.clone() };
                bindings.insert(pattern.clone(), binding);
            }
            Ok(())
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

/// The `stored` binding with the policies of `new` after its own, each once.
fn appended(stored: Option<PolicyBinding>, new: &PolicyBinding) -> PolicyBinding {
    let mut binding = stored.unwrap_or_else(|| PolicyBinding { later_policies: Vec::new(), ..new.clone() });
    // Another policy for an exempt pattern does not end the exemption.
    if new.overrides() || binding.binds(&new.policy) {
        binding.mode = new.mode;
    }
    for name in new.policies() {
        if !binding.binds(name) {
            binding.later_policies.push(name.clone());
        }
    }
    PolicyBinding { time_ms: new.time_ms, ..binding }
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

    fn request(state: &mut MetadataState, binding: PolicyBinding) -> Result<(), Error> {
        let command = state.bind_command(PolicyBinding { tenant: "acme".into(), ..binding }, false)?;
        run(state, Command::BindPolicy(command))
    }

    fn bind(state: &mut MetadataState, pattern: &str, policy: &str, shadow: bool) -> Result<(), Error> {
        request(state, PolicyBinding { pattern: pattern.into(), policy: policy.into(), shadow, ..Default::default() })
    }

    fn bind_override(state: &mut MetadataState, pattern: &str, policy: &str) {
        let mode = BindingMode::Override.into();
        request(state, PolicyBinding { pattern: pattern.into(), policy: policy.into(), mode, ..Default::default() })
            .unwrap();
    }

    fn enforcing(state: &MetadataState, topic: &str) -> String {
        let policies = state.policies_for("acme", topic).unwrap().enforcing;
        policies.iter().map(|policy| policy.name.as_str()).collect::<Vec<_>>().join(" ")
    }

    fn with_policies() -> MetadataState {
        let mut state = formed();
        for name in ["all", "nvm", "one"] {
            add(&mut state, name, b"module").unwrap();
        }
        state
    }

    fn finish_upgrade(state: &mut MetadataState) {
        let format = Feature::StackedPolicies.format();
        run(state, Command::RaiseFormat(wire::RaiseFormatCommand { format })).unwrap();
    }

    #[test]
    fn every_matching_policy_applies() {
        let mut state = with_policies();
        finish_upgrade(&mut state);
        bind(&mut state, "nvm.jobs", "one", false).unwrap();
        bind(&mut state, "*", "all", false).unwrap();
        bind(&mut state, "nvm.*", "nvm", false).unwrap();
        bind(&mut state, "nvm.jobs*", "all", true).unwrap();
        bind_override(&mut state, "nvm.artifacts", "one");
        let names = ["nvm.jobs", "nvm.results", "nvm.artifacts", "x"].map(|topic| enforcing(&state, topic));
        assert_eq!(names, ["all nvm one", "all nvm", "one", "all"]);
        assert!(state.policies_for("other", "nvm.jobs").is_none() && state.unconfirmed_overrides(None).is_empty());
        assert_eq!(state.policies_for("acme", "nvm.jobs").unwrap().shadowing[0].name, "all");
        assert!(state.topic("acme", VERDICTS_TOPIC).is_some() && state.topic("acme", QUARANTINE_TOPIC).is_some());
        assert_eq!(MetadataState::decode(&state.encode()).unwrap(), state);
        add(&mut state, "one", b"another module").unwrap();
        assert_eq!(state.policies_for("acme", "nvm.jobs").unwrap().enforcing[2].module, "another module");
    }

    #[test]
    fn a_pattern_keeps_its_policies_until_each_is_unbound() {
        let mut state = with_policies();
        finish_upgrade(&mut state);
        bind(&mut state, "*", "all", false).unwrap();
        bind_override(&mut state, "x", "one");
        bind(&mut state, "x", "nvm", false).unwrap();
        assert_eq!(enforcing(&state, "x"), "one nvm");
        let unbind = wire::UnbindPolicyCommand {
            tenant: "acme".into(),
            pattern: "x".into(),
            shadow: false,
            policy: "one".into(),
        };
        run(&mut state, Command::UnbindPolicy(unbind.clone())).unwrap();
        assert_eq!(run(&mut state, Command::UnbindPolicy(unbind)).unwrap_err().kind, ErrorKind::NotFound);
        assert_eq!(enforcing(&state, "x"), "all nvm", "the exemption has ended");
    }

    #[test]
    fn a_binding_from_before_the_upgrade_overrides_and_is_reported_until_it_is_confirmed() {
        let mut state = with_policies();
        bind(&mut state, "*", "all", false).unwrap();
        for pattern in ["*", "x"] {
            assert_eq!(bind(&mut state, pattern, "one", false).unwrap_err().kind, ErrorKind::UpgradeUnfinished);
        }
        bind_override(&mut state, "x", "one");
        bind_override(&mut state, "y", "one");
        finish_upgrade(&mut state);
        assert_eq!(enforcing(&state, "x"), "one");
        assert_eq!(
            (state.unconfirmed_overrides(Some("acme")).len(), state.unconfirmed_overrides(Some("b")).len()),
            (3, 0)
        );
        bind(&mut state, "*", "all", false).unwrap();
        assert_eq!(enforcing(&state, "x"), "one");
        bind(&mut state, "x", "one", false).unwrap();
        bind_override(&mut state, "y", "one");
        assert_eq!([enforcing(&state, "x"), enforcing(&state, "y")], ["all one", "one"]);
        assert!(state.unconfirmed_overrides(None).is_empty());
    }

    #[test]
    fn a_stored_binding_that_hides_nothing_is_reported_and_does_not_hide_a_later_policy() {
        let mut state = with_policies();
        bind(&mut state, "nvm.*", "nvm", false).unwrap();
        bind_override(&mut state, "nvm.artifacts", "one");
        bind(&mut state, "x", "one", true).unwrap();
        assert_eq!(bind(&mut state, "*", "all", false).unwrap_err().kind, ErrorKind::UpgradeUnfinished);
        finish_upgrade(&mut state);
        assert_eq!(state.unconfirmed_overrides(None).len(), 3);
        bind(&mut state, "*", "all", false).unwrap();
        assert_eq!([enforcing(&state, "nvm.jobs"), enforcing(&state, "nvm.artifacts")], ["all nvm", "one"]);
        let lines = state.unconfirmed_overrides(None);
        assert_eq!(lines.len(), 2);
        assert!(lines[0].contains("'nvm.artifacts' overrides the policies on '*', 'nvm.*'"), "{lines:?}");
        assert!(lines[1].contains("bind one 'x' --shadow`"), "{lines:?}");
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
        let unbind = wire::UnbindPolicyCommand { tenant: "acme".into(), pattern: "x".into(), ..Default::default() };
        run(&mut state, Command::UnbindPolicy(unbind.clone())).unwrap();
        assert_eq!(run(&mut state, Command::UnbindPolicy(unbind)).unwrap_err().kind, ErrorKind::NotFound);
        remove(&mut state).unwrap();
    }
}
