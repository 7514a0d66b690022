//! The calls of a pipeline's run. A step is a call if its result cannot show that it got the right input: it is not run, or
//! it returns nothing.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use arqon_sdk::Event;

use super::{Action, Plan, Step, Trace};
use crate::calls::{MadeCall, MadeCalls, delay_ms_of, explicit_id, is_retry};

/// An explicit job id that only the new version gives a step. The tags are a stored format.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Claim {
    #[prost(string, tag = "1")]
    pub topic: String,
    #[prost(string, tag = "2")]
    pub job_id: String,
    #[prost(fixed64, tag = "3")]
    pub input_hash: u64,
}

/// The queues whose steps are calls, in all runs of one case.
pub(super) struct Targets<'a> {
    pub not_run: BTreeSet<&'a str>,
    without_value: BTreeSet<&'a str>,
    /// The queues that the new run reaches and its version lacks. What follows them was recorded by any earlier version.
    removed: BTreeSet<&'a str>,
    /// By recorded step: whether the new version has called it `replay_safe`.
    is_safe: BTreeMap<&'a str, bool>,
}

fn topic_of(step: &Step) -> &str {
    &step.input.topic
}

impl<'a> Targets<'a> {
    pub(super) fn new(plan: &Plan, old: &'a Trace, new: &'a Trace) -> Self {
        let is_recorded = |step: &&Step| {
            let topic = topic_of(step);
            matches!(plan.steps.get(topic), Some(Action::Recorded { .. })) && plan.removed.iter().all(|it| it != topic)
        };
        let skipped = new.steps.iter().filter(|step| !step.has_run && step.result.is_some());
        let is_removed = |topic: &&str| plan.selection.is_some() && plan.removed.iter().any(|it| it == topic);
        let removed = skipped.clone().filter(|step| step.parent.is_some()).map(topic_of).filter(is_removed).collect();
        let not_run = old.steps.iter().filter(is_recorded).chain(skipped).map(topic_of).collect();
        // The recorded steps decide, if there are any.
        let mut returns_nothing = BTreeMap::new();
        for trace in [new, old] {
            let mut own = BTreeMap::new();
            for step in
                trace.steps.iter().filter(|step| step.result.as_ref().is_some_and(|it| it.job_error().is_none()))
            {
                *own.entry(topic_of(step)).or_insert(true) &= step.returns_nothing();
            }
            returns_nothing.extend(own);
        }
        let without_value = returns_nothing.into_iter().filter_map(|(topic, is_empty)| is_empty.then_some(topic));
        let is_safe = new.steps.iter().flat_map(|step| &step.recording).map(|call| (&*call.name, call.replay_safe));
        Self { not_run, without_value: without_value.collect(), removed, is_safe: is_safe.collect() }
    }

    pub(super) fn calls_of(&self, trace: &Trace) -> MadeCalls {
        let mut made = MadeCalls::default();
        let mut delays_ms = Vec::<u64>::new();
        let mut unknown = HashSet::new();
        for (index, step) in trace.steps.iter().enumerate() {
            let topic = topic_of(step);
            let earlier_delay_ms = step.parent.map_or(0, |parent| delays_ms[parent]);
            delays_ms.push(step.parent.map_or(0, |_| earlier_delay_ms.saturating_add(delay_ms_of(&step.input))));
            let is_lost =
                |parent: usize| unknown.contains(&parent) || self.removed.contains(topic_of(&trace.steps[parent]));
            if step.parent.is_some_and(is_lost) {
                unknown.insert(index);
                continue;
            }
            let Some(result) = &step.result else { continue };
            let is_run = !self.not_run.contains(topic);
            if is_run {
                made.add_side_calls(topic, result);
                made.add_steps(&step.recording, |call| *self.is_safe.get(&*call.name).unwrap_or(&call.replay_safe));
            }
            made.is_result_assumed |= step.has_assumed_result() && !step.returns_nothing();
            let Some(parent) = step.parent.filter(|_| !is_run || self.without_value.contains(topic)) else { continue };
            let caller = &trace.steps[parent];
            let time_ms = caller.result.as_ref().unwrap_or(&caller.input).time_ms;
            made.calls.push(MadeCall {
                event: Some(Event { time_ms, cause: None, ..step.input.clone() }.into()),
                members: step.members.iter().flatten().cloned().map(Into::into).collect(),
                earlier_delay_ms,
                are_options_unknown: is_retry(&step.input),
                ..MadeCall::default()
            });
        }
        made
    }
}

/// A replay runs each step, but the bus would run only the first job with an id.
pub(super) fn claims(old: &Trace, new: &Trace) -> Vec<Claim> {
    let recorded = HashSet::<_>::from_iter(old.steps.iter().map(|step| (topic_of(step), explicit_id(&step.input))));
    let claim = |step: &Step| {
        let id = explicit_id(&step.input).filter(|id| !recorded.contains(&(topic_of(step), Some(id))))?;
        Some(Claim { topic: topic_of(step).to_owned(), job_id: id.to_owned(), input_hash: step.input_hash() })
    };
    new.steps.iter().filter(|step| step.has_run).filter_map(claim).collect()
}
