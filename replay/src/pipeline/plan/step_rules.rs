//! What a plan says about the recorded steps inside tasks (ADR 66).

use std::collections::BTreeMap;

use arqon_admin::Error;
use arqon_proto::wire::{OperatorRegistration, OperatorStatus, StepDeclaration};
use serde::{Deserialize, Serialize};

use super::{Plan, Side};
use crate::safety::running;

/// The user's choices for one step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StepOptions {
    /// Whether it runs although a call is recorded. By default, if its code has changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run: Option<bool>,
    /// How often it may run, on all versions together.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_calls: Option<u32>,
}

/// One step of the new version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StepRule {
    pub options: StepOptions,
    /// The digest of its code. Empty if unknown.
    pub code: String,
    /// That of the old version: `None` if unknown, and empty if it lacks the step.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub old_code: Option<String>,
}

impl StepRule {
    /// Whether a recording may hide what the new version does, whichever version has made it.
    pub(crate) fn must_run(&self) -> bool {
        let is_changed = !self.code.is_empty() && self.old_code.as_ref().is_some_and(|old| *old != self.code);
        self.options.run.unwrap_or(is_changed)
    }

    /// The code for which every recorded call stands on this side, whichever version has made it.
    pub(crate) fn recorded_code(&self, side: Side) -> Option<&str> {
        let code = if side == Side::New { &self.code } else { self.old_code.as_ref()? };
        let stands = self.options.run == Some(false) || self.old_code.as_ref() == Some(&self.code);
        (stands && !code.is_empty()).then_some(code)
    }
}

/// By name. `None` where workers disagree.
type Declared<'a> = BTreeMap<&'a str, Option<&'a StepDeclaration>>;

impl Plan {
    /// Sets the rules, from the user's `options` and from what the running workers declare.
    ///
    /// # Errors
    /// The options name a step that the new version lacks, or would run one that is not `replay_safe`.
    pub(crate) fn set_step_rules(
        &mut self,
        options: &BTreeMap<String, StepOptions>,
        operators: &[OperatorStatus],
    ) -> Result<(), Error> {
        let [new, old] = [Side::New, Side::Old].map(|side| self.declared(side, operators));
        let new = new.unwrap_or_default();
        for (name, options) in options {
            let problem = match new.get(name.as_str()) {
                // Only the workers of Python apps declare their steps.
                None if !new.is_empty() => {
                    format!("the new version has no such step, only {}", Vec::from_iter(new.into_keys()).join(", "))
                }
                Some(Some(step)) if !step.replay_safe && options.run == Some(true) => {
                    "the step is not replay_safe, so a replay cannot run it".to_owned()
                }
                _ => continue,
            };
            return Err(Error::invalid_argument(format!("step.{name} in the release file: {problem}")));
        }
        let rule = |(name, step): (&str, Option<&StepDeclaration>)| {
            let old_code = old.as_ref().and_then(|old| match old.get(name) {
                Some(step) => step.map(|step| step.code.clone()),
                None => Some(String::new()),
            });
            let code = step.map(|step| step.code.clone()).unwrap_or_default();
            (name.to_owned(), StepRule { code, old_code, ..StepRule::default() })
        };
        self.step_rules = new.into_iter().map(rule).collect();
        for (name, options) in options {
            self.step_rules.entry(name.clone()).or_default().options = *options;
        }
        Ok(())
    }

    /// `None` if no worker of this side is running.
    fn declared<'a>(&self, side: Side, operators: &'a [OperatorStatus]) -> Option<Declared<'a>> {
        let versions = Vec::from_iter(self.steps.keys().filter_map(|topic| self.operator_at(topic, side)));
        let is_planned = |worker: &&OperatorRegistration| {
            versions.iter().any(|it| worker.version == it.version && worker.is_named(&it.name))
        };
        let planned = Vec::from_iter(running(operators).filter(is_planned));
        planned.first()?;
        // Any task of a process may carry its declarations.
        let is_with = |one: &OperatorRegistration, other: &OperatorRegistration| {
            (&one.host, one.pid, &one.app, &one.version) == (&other.host, other.pid, &other.app, &other.version)
        };
        let workers = running(operators).filter(|worker| planned.iter().any(|it| is_with(it, worker)));
        let mut declared = Declared::new();
        for step in workers.flat_map(|worker| &worker.steps) {
            let known = declared.entry(&step.name).or_insert(Some(step));
            *known = known.filter(|known| *known == step);
        }
        Some(declared)
    }

    /// Each step that has a cap, with that cap.
    pub(crate) fn call_caps(&self) -> impl Iterator<Item = (&str, u32)> {
        self.step_rules.iter().filter_map(|(name, rule)| Some((name.as_str(), rule.options.max_calls?)))
    }
}
