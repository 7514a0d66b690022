//! What the journal keeps of a finished case: its final results and calls, and where the new run left the recorded one.

use std::collections::{BTreeSet, HashMap, HashSet};

use arqon_compare::Job;
use arqon_proto::provenance::{CALLS_HEADER, HANDOVER_HEADER};
use arqon_proto::wire;
use arqon_sdk::Event;

use super::calls::{Claim, Targets, claims};
use super::{Action, Case, Plan, Step, Trace, Via, is_same};
use crate::StepUses;
use crate::calls::MadeCalls;

/// On the result of a live handover: the microseconds spent on submitting the next steps.
const HANDOVER_TIME_HEADER: &str = "arqonbus-handover-us";

/// A finished case. The tags are a stored format.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Trial {
    #[prost(uint32, tag = "1")]
    pub partition: u32,
    #[prost(uint64, tag = "2")]
    pub offset: u64,
    #[prost(message, optional, tag = "3")]
    pub input: Option<wire::Event>,
    /// A JSON object.
    #[prost(string, optional, tag = "4")]
    pub expected_json: Option<String>,
    /// Absent for an imported case.
    #[prost(message, optional, tag = "5")]
    pub old: Option<Run>,
    #[prost(message, optional, tag = "6")]
    pub new: Option<Run>,
    #[prost(message, optional, tag = "7")]
    pub baseline: Option<Run>,
    /// The workers of the recorded steps, in the queues that the plan runs.
    #[prost(message, repeated, tag = "8")]
    pub producers: Vec<StepProducer>,
    /// The queues in which a worker ran a step of the new run.
    #[prost(string, repeated, tag = "9")]
    pub ran: Vec<String>,
    #[prost(string, optional, tag = "10")]
    pub diverged_at: Option<String>,
    /// Why the trial has no runs. A trial that 0.6.0 stored may have it beside its runs, where it means nothing.
    #[prost(string, optional, tag = "11")]
    pub unjudged: Option<String>,
    /// The edges that no longer derive their recorded output.
    #[prost(string, repeated, tag = "13")]
    pub edited_edges: Vec<String>,
    /// The queues whose steps the case has, but which were not run.
    #[prost(string, repeated, tag = "14")]
    pub not_run: Vec<String>,
    #[prost(message, repeated, tag = "15")]
    pub claims: Vec<Claim>,
    /// A fresh run of the live version, if the recorded one cannot stand for it.
    #[prost(message, optional, tag = "16")]
    pub live: Option<Run>,
    /// The queue in which the new run failed, on an input that an old version's recorded step produced.
    #[prost(string, optional, tag = "17")]
    pub stale_at: Option<String>,
    /// A queue that a run has reached, and that the plan lacks.
    #[prost(string, optional, tag = "19")]
    pub unplanned: Option<String>,
    #[prost(message, optional, tag = "20")]
    pub step_uses: Option<StepUses>,
}

/// The end of one run through the pipeline.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Run {
    #[prost(message, repeated, tag = "1")]
    pub finals: Vec<Final>,
    /// The sum over its steps, if all of them are known.
    #[prost(uint64, optional, tag = "2")]
    pub run_us: Option<u64>,
    #[prost(message, optional, tag = "3")]
    pub calls: Option<MadeCalls>,
}

/// A result or an edge's output that no later step reads.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Final {
    /// The last edge on the way to it, if any.
    #[prost(string, tag = "1")]
    pub edge: String,
    #[prost(message, optional, tag = "2")]
    pub event: Option<wire::Event>,
    #[prost(string, optional, tag = "3")]
    pub failure: Option<String>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, prost::Message)]
pub(super) struct StepProducer {
    #[prost(string, tag = "1")]
    pub topic: String,
    #[prost(string, tag = "2")]
    pub operator_id: String,
    #[prost(string, tag = "3")]
    pub version: String,
}

impl Trial {
    pub(super) fn new(plan: &Plan, case: &Case, new: &Trace, live: Option<&Trace>, baseline: Option<&Trace>) -> Self {
        let is_planned = |step: &Step| matches!(plan.steps.get(&*step.input.topic), Some(Action::Run { .. }));
        let ran: BTreeSet<_> = new.steps.iter().filter(|step| step.has_run).map(|step| &*step.input.topic).collect();
        let refused = new.steps.iter().find(|step| ran.is_empty() && is_planned(step));
        let refused = refused.map(|step| format!("no task was run: {} is not replay_safe", step.input.topic));
        let mut trial = Self {
            partition: case.job.partition,
            offset: case.job.offset,
            input: case.recorded.steps.first().map(|step| step.input.clone().into()),
            expected_json: case.expected.as_ref().map(ToString::to_string),
            unjudged: case.recorded.unjudged.clone().or_else(|| new.unjudged.clone()).or(refused),
            ..Self::default()
        };
        if trial.unjudged.is_some() {
            return trial;
        }
        let reference = live.unwrap_or(&case.recorded);
        let targets = Targets::new(plan, reference, new);
        trial.not_run = targets.not_run.iter().copied().map(str::to_owned).collect();
        trial.claims = claims(reference, new);
        // Only a new version of an app also replaces the steps that are not run.
        trial.stale_at = failure_on_recorded_input(new).filter(|_| !plan.app.is_empty());
        let new = Tree::new(plan, new);
        trial.ran = ran.into_iter().map(str::to_owned).collect();
        trial.new = Some(new.run(&targets, |step| step.has_run));
        if case.is_imported {
            return trial;
        }
        let old = Tree::new(plan, &case.recorded);
        let baseline = baseline.filter(|trace| trace.unjudged.is_none()).map(|trace| Tree::new(plan, trace));
        let recorded = old.run(&targets, is_planned);
        // Without an old run time, the comparison uses the baseline's.
        let run_us = recorded.run_us.filter(|_| !plan.has_baseline);
        trial.old = Some(Run { run_us, ..recorded });
        trial.baseline = baseline.as_ref().map(|tree| tree.run(&targets, |step| step.has_run));
        let producers: BTreeSet<_> = old.steps.iter().filter(|step| is_planned(step)).map(producer_of).collect();
        trial.producers = Vec::from_iter(producers);
        let old = Tree::new(plan, reference);
        trial.live = live.map(|_| old.run(&targets, |step| step.has_run));
        let noisy: HashSet<_> = baseline.iter().flat_map(|tree| old.divergences(tree)).collect();
        let first = old.divergences(&new).into_iter().min_by_key(|index| noisy.contains(index));
        trial.diverged_at = first.map(|index| old.steps[index].input.topic.to_string());
        trial
    }

    /// Whether the recorded run cannot be the reference. It can if it is a success of the live version, and the new run is
    /// the same. With a baseline that must not matter, or the new run would have two chances to be equal.
    pub(super) fn needs_live_run(&self, plan: &Plan, recorded: &Trace) -> bool {
        let (Some(old), Some(new)) = (&self.old, &self.new) else { return false };
        let is_live_success = old.finals.iter().all(|one| one.failure.is_none())
            && recorded.steps.iter().all(|step| plan.is_old_result(step));
        !(is_live_success && (plan.has_baseline || old.is_same(new)))
    }

    /// Why the case cannot be compared.
    pub(super) fn reason_without_runs(&self) -> Option<&str> {
        self.unjudged.as_deref().filter(|_| self.new.is_none())
    }

    /// The run that the new one is compared with. `None` for an imported case.
    pub(super) fn reference(&self) -> Option<&Run> {
        self.live.as_ref().or(self.old.as_ref())
    }

    pub(super) fn job(&self) -> Job {
        Job { partition: self.partition, offset: self.offset }
    }

    pub(super) fn expected(&self) -> Option<serde_json::Value> {
        serde_json::from_str(self.expected_json.as_ref()?).ok()
    }
}

/// The queue of the first step that failed, if all that failed had their input from a step that was not run.
fn failure_on_recorded_input(Trace { steps, .. }: &Trace) -> Option<String> {
    let is_recorded = |step: &Step| !step.has_run && step.result.is_some();
    let members = steps.iter().filter(|step| matches!(step.via, Via::Member(_)) && is_recorded(step));
    let joins: HashSet<_> = members.map(|step| step.parent).collect();
    let has_recorded_input = |step: &Step| {
        step.parent.is_some_and(|parent| is_recorded(&steps[parent]))
            || (step.members.is_some() && joins.contains(&step.parent))
    };
    let mut failed = steps.iter().filter(|step| step.has_run && step.result.iter().any(|it| it.job_error().is_some()));
    let first = failed.clone().next()?;
    failed.all(has_recorded_input).then(|| first.input.topic.to_string())
}

impl Run {
    /// Whether both have the same final results and calls. No rule applies.
    fn is_same(&self, other: &Self) -> bool {
        let events = |run: &Self| {
            let calls = run.calls.iter().flat_map(|made| &made.calls).map(|call| &call.event);
            let events = run.finals.iter().map(|one| &one.event).chain(calls);
            Vec::from_iter(events.flatten().cloned().map(Event::from))
        };
        let (own, other) = (events(self), events(other));
        own.len() == other.len() && own.iter().zip(&other).all(|(one, two)| is_same(one, two))
    }
}

fn cause_of(step: &Step) -> Option<&wire::Cause> {
    step.result.as_ref()?.cause.as_deref()
}

/// The run time without submitting the next steps, which a replayed step does not do. Older results do not record that.
fn run_us_of(step: &Step) -> Option<u64> {
    let headers = &step.result.as_ref()?.headers;
    let submitting_us = match headers.contains_key(HANDOVER_HEADER) {
        true => headers.get(HANDOVER_TIME_HEADER)?.parse().ok()?,
        false => 0,
    };
    cause_of(step)?.run_us?.checked_sub(submitting_us)
}

fn producer_of(step: &Step) -> StepProducer {
    let worker = cause_of(step).map(|cause| (cause.operator_id.clone(), cause.operator_version.clone()));
    let (operator_id, version) = worker.unwrap_or_default();
    StepProducer { topic: step.input.topic.to_string(), operator_id, version }
}

/// A trace with the children of each step, in an order that does not depend on which finished first.
struct Tree<'a> {
    plan: &'a Plan,
    trace: &'a Trace,
    steps: &'a [Step],
    children: Vec<Vec<usize>>,
}

impl<'a> Tree<'a> {
    fn new(plan: &'a Plan, trace: &'a Trace) -> Self {
        let steps = &trace.steps[..];
        let mut order = Vec::from_iter(0..steps.len());
        order.sort_by_key(|index| match &steps[*index].via {
            Via::Member(number) => (0, *number, ""),
            Via::Source | Via::Handover => (1, 0, ""),
            Via::Edge(name) | Via::FailedEdge(name) => (2, 0, name.as_str()),
        });
        let mut children = vec![Vec::new(); steps.len()];
        for index in order {
            if let Some(parent) = steps[index].parent {
                children[parent].push(index);
            }
        }
        Self { plan, trace, steps, children }
    }

    /// Whether a later step continues from this one's output. An edge that reads a job does not read its result.
    fn is_continued(&self, index: usize) -> bool {
        let step = &self.steps[index];
        let edges = &self.plan.shape.edges;
        self.children[index].iter().any(|child| match &self.steps[*child].via {
            Via::Edge(name) => {
                step.result.is_none() || !edges.iter().any(|edge| edge.name == *name && *edge.from == *step.input.topic)
            }
            via => *via == Via::Handover,
        })
    }

    fn run(&self, targets: &Targets<'_>, is_timed: impl Fn(&Step) -> bool) -> Run {
        let fresh = self.steps.iter().filter(|step| step.has_run).filter_map(|step| step.result.as_ref());
        let ended_ms = fresh.map(|result| result.time_ms).max();
        let mut finals = Vec::new();
        let mut open = vec![(0_usize, "", false)];
        while let Some((index, edge, is_member)) = open.pop() {
            let step = &self.steps[index];
            let (edge, is_member) = match &step.via {
                Via::Edge(name) | Via::FailedEdge(name) => (name.as_str(), false),
                Via::Member(_) => (edge, true),
                Via::Source | Via::Handover => (edge, is_member),
            };
            open.extend(self.children[index].iter().rev().map(|child| (*child, edge, is_member)));
            if !is_member && !self.is_continued(index) {
                finals.push(final_of(step, edge, ended_ms));
            }
        }
        let timed = self.steps.iter().filter(|step| is_timed(step));
        Run { finals, run_us: timed.map(run_us_of).sum(), calls: Some(targets.calls_of(self.trace)) }
    }

    /// The steps that have the same input in `other`, and another output. Earlier steps come first.
    fn divergences(&self, other: &Tree<'_>) -> Vec<usize> {
        let mut found = Vec::new();
        let mut open = vec![(0_usize, 0_usize)];
        while let Some((index, counterpart)) = open.pop() {
            let by_via: HashMap<_, _> =
                other.children[counterpart].iter().map(|it| (&other.steps[*it].via, *it)).collect();
            let children = &self.children[index];
            let pairs: Vec<_> =
                children.iter().filter_map(|it| Some((*it, *by_via.get(&self.steps[*it].via)?))).collect();
            let is_same_call = |(one, two): &(usize, usize)| {
                let [one, two] = [&self.steps[*one], &other.steps[*two]];
                // The members' results are no part of the call.
                match one.members {
                    Some(_) => one.input.topic == two.input.topic && is_same(&one.input, &two.input),
                    None => one.has_input_of(two),
                }
            };
            let results = self.steps[index].result.as_ref().zip(other.steps[counterpart].result.as_ref());
            let is_same_output = pairs.len() == children.len().max(by_via.len())
                && pairs.iter().all(is_same_call)
                && (self.is_continued(index) || results.is_none_or(|(one, two)| is_same(one, two)));
            if !is_same_output && self.steps[index].has_input_of(&other.steps[counterpart]) {
                found.push(index);
            }
            open.extend(pairs.into_iter().rev());
        }
        found
    }
}

/// `ended_ms` is when the last replayed step ended. An edge's output or a recorded result has no such time of its own.
fn final_of(step: &Step, edge: &str, ended_ms: Option<u64>) -> Final {
    let mut event = step.result.as_ref().unwrap_or(&step.input).clone();
    let failure = match step.via {
        Via::FailedEdge(_) => Some(event.job_error().unwrap_or_else(|| format!("the edge {edge} failed"))),
        _ => step.result.as_ref().and_then(|result| result.job_error()),
    };
    event.time_ms = ended_ms.filter(|_| !step.has_run).unwrap_or(event.time_ms);
    event.cause = None;
    event.headers.remove(CALLS_HEADER);
    Final { edge: edge.to_owned(), event: Some(event.into()), failure }
}

#[cfg(test)]
mod tests {
    use super::{super::Edge, *};

    fn step(parent: Option<usize>, via: Via, topic: &str, input: &str, result: &str) -> Step {
        let event = |text: &str| Event { topic: topic.into(), payload: text.to_owned().into(), ..Default::default() };
        Step { parent, via, input: event(input), result: Some(event(result)), has_run: true, ..Step::default() }
    }

    fn trial(plan: &Plan, old: Vec<Step>, new: Vec<Step>, baseline: Option<Vec<Step>>) -> Trial {
        let trace = |steps| Trace { steps, unjudged: None };
        let case =
            Case { job: Job { partition: 0, offset: 0 }, recorded: trace(old), is_imported: false, expected: None };
        Trial::new(plan, &case, &trace(new), None, baseline.map(trace).as_ref())
    }

    fn join([handover, chunk, vector, answer]: [&str; 4]) -> Vec<Step> {
        vec![
            step(None, Via::Source, "chunk", "0", handover),
            step(Some(0), Via::Handover, "rank", "0", answer),
            step(Some(0), Via::Member(0), "embed", chunk, vector),
        ]
    }

    #[test]
    fn a_job_diverges_at_the_first_step_whose_change_is_not_noise() {
        for (new, baseline, expected) in [
            (["2", "1", "1", "1"], None, None),
            (["2", "2", "2", "2"], None, Some("chunk")),
            (["2", "1", "2", "2"], None, Some("embed")),
            (["2", "1", "1", "2"], None, Some("rank")),
            (["2", "1", "2", "2"], Some(["3", "1", "3", "1"]), Some("rank")),
        ] {
            let trial = trial(&Plan::default(), join(["1"; 4]), join(new), baseline.map(join));
            assert_eq!(trial.diverged_at.as_deref(), expected, "{new:?}");
            assert_eq!(trial.new.unwrap().finals.len(), 1);
        }
    }

    #[test]
    fn a_result_is_final_if_an_edge_reads_only_its_job() {
        let steps = vec![
            step(None, Via::Source, "a.jobs", "0", "1"),
            step(Some(0), Via::Edge("copy".into()), "b.jobs", "0", "2"),
        ];
        for (from, count) in [("a.jobs", 2), ("a.results", 1)] {
            let mut plan = Plan::default();
            plan.shape.edges.push(Edge { name: "copy".into(), from: from.into(), ..Default::default() });
            assert_eq!(trial(&plan, steps.clone(), steps.clone(), None).new.unwrap().finals.len(), count);
        }
    }
}
