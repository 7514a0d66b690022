//! Which policies apply to a topic, and in which order.

use crate::wire::{BindingMode, PolicyBinding};

/// Whether `pattern` matches a topic name. A trailing `*` makes it a prefix match.
#[must_use]
pub fn fits(pattern: &str, topic: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(start) => topic.starts_with(start),
        None => topic == pattern,
    }
}

/// The names of the policies that apply to a topic, each once, from the widest pattern to the narrowest.
#[must_use]
pub fn policies_of_topic<'a>(bindings: impl IntoIterator<Item = &'a PolicyBinding>, topic: &str) -> Vec<&'a String> {
    let mut matching: Vec<_> = bindings.into_iter().filter(|binding| fits(&binding.pattern, topic)).collect();
    matching.sort_by_key(|binding| (!binding.pattern.ends_with('*'), binding.pattern.len()));
    let first = matching.iter().rposition(|binding| binding.overrides()).unwrap_or(0);
    let mut names = Vec::new();
    for name in matching.into_iter().skip(first).flat_map(PolicyBinding::policies) {
        if !names.contains(&name) {
            names.push(name);
        }
    }
    names
}

impl PolicyBinding {
    /// The names of its policies, in the order of their evaluation.
    pub fn policies(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.policy).chain(&self.later_policies)
    }

    /// Whether it has the policy `name`.
    #[must_use]
    pub fn binds(&self, name: &str) -> bool {
        self.policies().any(|policy| policy == name)
    }

    /// Whether the wider bindings do not apply to its topics.
    #[must_use]
    pub fn overrides(&self) -> bool {
        self.mode() != BindingMode::Add
    }

    /// Whether `other` matches all of its topics and more, and both are enforced or both are not.
    #[must_use]
    pub fn is_narrower_than(&self, other: &Self) -> bool {
        let own = self.pattern.strip_suffix('*').unwrap_or(&self.pattern);
        let is_within = other.pattern.strip_suffix('*').is_some_and(|start| own.starts_with(start));
        is_within && self.pattern != other.pattern && self.shadow == other.shadow
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn binding(pattern: &str, policy: &str, mode: BindingMode) -> PolicyBinding {
        PolicyBinding { pattern: pattern.into(), policy: policy.into(), mode: mode.into(), ..Default::default() }
    }

    #[test]
    fn every_matching_policy_applies_up_to_an_override() {
        let bindings = [
            PolicyBinding { later_policies: vec!["all".into()], ..binding("a.jobs", "one", BindingMode::Add) },
            binding("a.replays.1", "first", BindingMode::Add),
            binding("a.replays.*", "exempt", BindingMode::Override),
            binding("a.stored", "stored", BindingMode::Unspecified),
            binding("a.*", "prefix", BindingMode::Add),
            binding("*", "all", BindingMode::Add),
        ];
        assert_eq!(policies_of_topic(&bindings, "a.jobs"), ["all", "prefix", "one"]);
        assert_eq!(policies_of_topic(&bindings, "a.replays.1"), ["exempt", "first"]);
        assert_eq!(policies_of_topic(&bindings, "a.stored"), ["stored"]);
        assert_eq!(policies_of_topic(&bindings, "b"), ["all"]);
    }

    #[test]
    fn only_a_prefix_is_wider() {
        let is_narrower =
            |one, other| binding(one, "", BindingMode::Add).is_narrower_than(&binding(other, "", BindingMode::Add));
        assert!(is_narrower("a", "a*") && is_narrower("a.*", "*") && is_narrower("a.b", "a.*"));
        assert!(!is_narrower("a*", "a") && !is_narrower("*", "*") && !is_narrower("b", "a*"));
    }
}
