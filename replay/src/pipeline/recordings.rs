//! Decides which recorded calls of steps a replayed job may reuse, and runs the job within the caps (ADR 66).
//!
//! The worker runs every safe call that its recording lacks. So leaving a call out makes it run.

use std::collections::{BTreeMap, HashMap, HashSet};

use arqon_admin::Error;
use arqon_proto::wire::{StepAllowance, StepRecord, StepRecording, StepSource, StepState};
use arqon_sdk::Event;
use bytes::Bytes;

use super::plan::{Operator, Side};
use super::runner::OpenCase;
use super::{Plan, Step, Trace};
use crate::steps::{self, has_run};

/// The same as the `parent` of the calls that this one makes.
fn scope_of(call: &StepRecord) -> Bytes {
    [&call.id[..], &call.occurrence.to_le_bytes()].concat().into()
}

/// What the new version has done with the steps of a case. The old version must see the same data, so once a step has
/// run, it reuses only the calls that the new one has.
#[derive(Default)]
pub(super) struct NewRun<'a> {
    /// Whether any step has run.
    has_run: bool,
    /// The scopes of the calls that did not run.
    reused: HashSet<Bytes>,
    /// By the hash of a job's input.
    calls: HashMap<u64, &'a [StepRecord]>,
}

impl<'a> NewRun<'a> {
    pub(super) fn of(trace: &'a Trace) -> Self {
        let mut run = Self::default();
        for step in trace.steps.iter().filter(|step| !step.recording.is_empty()) {
            run.calls.insert(step.input_hash(), &step.recording);
            run.has_run |= step.recording.iter().any(has_run);
            run.reused.extend(step.recording.iter().filter(|call| !has_run(call)).map(scope_of));
        }
        run
    }
}

/// What the job of `step` may reuse of the `recorded` calls. `new` is given on the old side.
pub(super) fn recording_for(
    plan: &Plan,
    step: &Step,
    recorded: &[StepRecord],
    new: Option<&NewRun>,
) -> Vec<StepRecord> {
    let rule = |call: &StepRecord| plan.step_rules.get(&call.name);
    let mut recording = without(recorded, |call| match new {
        None => rule(call).is_some_and(|rule| rule.must_run()),
        Some(new) => new.has_run && !new.reused.contains(&scope_of(call)),
    });
    let side = if new.is_some() { Side::Old } else { Side::New };
    for call in &mut recording {
        if let Some(code) = rule(call).and_then(|rule| rule.recorded_code(side)) {
            code.clone_into(&mut call.code);
        }
    }
    // The same code with the same arguments runs once for both, unless the user knows that it depends on more.
    if let Some(calls) = new.filter(|new| new.has_run).and_then(|new| new.calls.get(&step.input_hash())) {
        let shared = without(calls, |call| rule(call).is_some_and(|rule| rule.options.run == Some(true)));
        replace(&mut recording, shared.iter().filter(|call| has_run(call)));
    }
    recording
}

/// Leaves out the safe calls that `must_run`, and the calls that have made them.
fn without(calls: &[StepRecord], must_run: impl Fn(&StepRecord) -> bool) -> Vec<StepRecord> {
    let by_scope: HashMap<_, _> = calls.iter().map(|call| (scope_of(call), call)).collect();
    let mut left_out = HashSet::new();
    for call in calls.iter().filter(|call| call.replay_safe && must_run(call)) {
        let mut next = Some(call);
        while let Some(call) = next.filter(|call| call.replay_safe && left_out.insert(scope_of(call))) {
            next = by_scope.get(&call.parent).copied();
        }
    }
    calls.iter().filter(|call| !left_out.contains(&scope_of(call))).map(reusable).collect()
}

/// What a worker needs of a call.
fn reusable(call: &StepRecord) -> StepRecord {
    let StepRecord { state, source, name, id, occurrence, parent, after, replay_safe, code, value, is_altered, .. } =
        call.clone();
    StepRecord {
        state,
        source,
        name,
        id,
        occurrence,
        parent,
        after,
        replay_safe,
        code,
        value,
        is_altered,
        ..Default::default()
    }
}

/// Adds `fresh` calls in place of the earlier ones.
fn replace<'a>(calls: &mut Vec<StepRecord>, fresh: impl Iterator<Item = &'a StepRecord> + Clone) {
    let scopes: HashSet<_> = fresh.clone().map(scope_of).collect();
    calls.retain(|call| !scopes.contains(&scope_of(call)));
    calls.extend(fresh.map(reusable));
    calls.sort_by_key(|call| call.occurrence);
}

/// Runs the job of `step`, and returns its result and its calls. `None` if that version was abandoned.
///
/// A job starts without an allowance for the steps that have a cap, since most jobs need none. If it is refused, it runs
/// again with one for as many calls as were `recorded`, and reuses those that it has made.
pub(super) async fn run(
    case: &OpenCase<'_>,
    step: &Step,
    (side, operator): (Side, &Operator),
    recorded: &[StepRecord],
    mut recording: Vec<StepRecord>,
) -> Result<Option<(Event, Vec<StepRecord>)>, Error> {
    let plan = &case.runner.plan;
    let later_run_count =
        if side == Side::New { u32::from(plan.live.is_some()) + u32::from(plan.has_baseline) } else { 0 };
    let mut allowances: BTreeMap<_, _> = plan.call_caps().map(|(name, _)| (name, 0)).collect();
    let mut fresh = Vec::new();
    loop {
        let allowance = |(name, count): (&&str, &u32)| StepAllowance { name: (*name).to_owned(), count: *count };
        let given = StepRecording { steps: recording, allowances: allowances.iter().map(allowance).collect() };
        let Some(result) = case.run(step, operator, &given).await? else { return Ok(None) };
        let stored = steps::read(&case.runner.client, &step.input.topic, &result).await?;
        let ran = Vec::from_iter(stored.calls.iter().filter(|call| has_run(call)).cloned());
        case.uses.lock().add_run(side, &ran);
        let mut calls = stored.into_recording();
        let mut is_granted = false;
        for (name, allowance) in &mut allowances {
            let count = |calls: &[StepRecord]| calls.iter().filter(|call| call.name == *name).count() as u32;
            let unused = allowance.saturating_sub(count(&ran));
            if calls.iter().any(|call| call.name == *name && call.state() == StepState::Refused) {
                *allowance = case.purse.take(name, count(&calls).max(count(recorded)), later_run_count).await;
                is_granted |= *allowance > 0;
            } else {
                *allowance = unused;
            }
        }
        if !is_granted {
            allowances.into_iter().for_each(|(name, unused)| case.purse.put_back(name, unused));
            let scopes: HashSet<_> = fresh.iter().map(scope_of).collect();
            calls.retain(|call| call.source() != StepSource::Recorded || !scopes.contains(&scope_of(call)));
            case.uses.lock().add_run(side, &Vec::from_iter(calls.iter().filter(|call| !has_run(call)).cloned()));
            fresh.extend(calls);
            return Ok(Some((result, fresh)));
        }
        recording = given.steps;
        // A step that has raised because it made the refused call has no outcome yet.
        calls.retain(|call| has_run(call) && call.state() == StepState::Returned);
        replace(&mut recording, calls.iter());
        fresh.extend(calls);
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::{StepOptions, StepRule};
    use super::*;

    fn call(name: &'static str, id: &'static str, parent: Option<&StepRecord>) -> StepRecord {
        let parent = parent.map(scope_of).unwrap_or_default();
        StepRecord {
            name: name.into(),
            id: id.into(),
            parent,
            replay_safe: true,
            code: "0".into(),
            ..Default::default()
        }
    }

    fn summary(recording: &[StepRecord]) -> String {
        Vec::from_iter(recording.iter().map(|call| format!("{}@{}", str::from_utf8(&call.id).unwrap(), call.code)))
            .join(" ")
    }

    fn rule(run: Option<bool>, code: &str, old_code: &str) -> StepRule {
        StepRule { options: StepOptions { run, max_calls: None }, code: code.into(), old_code: Some(old_code.into()) }
    }

    #[test]
    fn the_new_version_reuses_only_the_steps_that_it_has_not_changed_and_need_not_run() {
        let outer = call("outer", "o", None);
        let recorded = [call("same", "s", None), call("reverted", "r", None), call("inner", "i", Some(&outer)), outer];
        let rules =
            [("same", rule(None, "1", "1")), ("reverted", rule(None, "0", "1")), ("inner", rule(Some(true), "0", "0"))];
        let plan = Plan { step_rules: rules.map(|(name, rule)| (name.to_owned(), rule)).into(), ..Plan::default() };
        assert_eq!(summary(&recording_for(&plan, &Step::default(), &recorded, None)), "s@1");
    }

    #[test]
    fn the_old_version_runs_the_steps_that_the_new_one_has_run_and_shares_their_results() {
        let recorded = [call("ask", "a", None), call("ask", "b", None), call("renamed", "r", None)];
        let reused = StepRecord { source: StepSource::Recorded.into(), ..call("ask", "a", None) };
        let step = Step { recording: vec![reused, call("ask", "c", None)], ..Step::default() };
        let new = Trace { steps: vec![step.clone()], unjudged: None };
        let recording = recording_for(&Plan::default(), &step, &recorded, Some(&NewRun::of(&new)));
        assert_eq!(summary(&recording), "a@0 c@0");
    }
}
