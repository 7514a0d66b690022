//! Runs one case from its source event to its final results.
//!
//! A step's *counterpart* is the recorded step at the same place in the tree. The step takes its id and time, because
//! results often repeat them.

use std::collections::HashMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use arqon_admin::Error;
use arqon_proto::provenance::{CALLS_HEADER, HANDOVER_SCHEMA, REPLAY_REFUSED_HEADER};
use arqon_proto::wire::StepRecord;
use arqon_proto::{JOB_ID_HEADER, TopicClass, is_derived_id};
use arqon_sdk::Event;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesOrdered, StreamExt};
use uuid::Uuid;

use super::call::Handover;
use super::case::{ASSUMED_HEADER, STEP_COUNT_MAX, TRACE_SIZE_MAX, empty_result};
use super::plan::{Operator, Side};
use super::recordings::{self, NewRun, recording_for};
use super::runner::OpenCase;
use super::{Action, NotRun, Queue, Step, Trace, Via};

/// On the result of a replayed follow-up that did not read its replayed members. It may have read the live ones.
pub const MEMBERS_UNREAD_HEADER: &str = "arqonbus-members-unread";
/// How many members of one join run at a time.
const BRANCH_COUNT_MAX: usize = 64;
/// How deeply joins and edges may nest.
const DEPTH_MAX: usize = 64;
/// A chain may have this many handovers, and ten more for each recorded step. A new version may never end its recursion.
const HANDOVER_COUNT_MAX: usize = 1_000;

/// Runs the steps that follow from the source event of `recorded`: on the new version, or after its run on the old one.
pub(super) async fn walk(case: &OpenCase<'_>, recorded: &Trace, new: Option<&Trace>) -> Result<Trace, Error> {
    let source = recorded.steps.first().ok_or_else(|| Error::failed("a case has no jobs"))?;
    let step = Step { result: None, has_run: false, recording: Vec::new(), ..source.clone() };
    if recorded.unjudged.is_some() {
        return Ok(Trace { steps: vec![step], unjudged: recorded.unjudged.clone() });
    }
    let walk = Walk {
        case,
        side: if new.is_some() { Side::Old } else { Side::New },
        new: new.map(NewRun::of),
        recorded: Recorded::new(&recorded.steps),
        step_count: AtomicUsize::new(0),
        size: AtomicUsize::new(0),
    };
    let branch = walk.branch(Box::new(Visit { step, counterpart: Some(0) }), 0).await?;
    Ok(branch.trace)
}

/// The recorded steps, indexed.
struct Recorded<'a> {
    steps: &'a [Step],
    children: HashMap<(usize, Via), usize>,
    by_input: OnceLock<HashMap<u64, Vec<usize>>>,
    has_recordings: bool,
}

impl<'a> Recorded<'a> {
    fn new(steps: &'a [Step]) -> Self {
        let children = steps.iter().enumerate().filter_map(|(index, it)| Some(((it.parent?, it.via.clone()), index)));
        let has_recordings = steps.iter().any(|step| !step.recording.is_empty());
        Self { steps, children: children.collect(), by_input: OnceLock::new(), has_recordings }
    }

    fn child(&self, parent: usize, via: Via) -> Option<usize> {
        self.children.get(&(parent, via)).copied()
    }

    /// The step that follows by `via` from a step with the counterpart `parent`.
    fn visit(&self, parent: Option<usize>, via: Via, mut input: Event) -> Box<Visit> {
        let counterpart = parent.and_then(|parent| self.child(parent, via.clone()));
        let counterpart = counterpart.filter(|index| self.steps[*index].input.topic == input.topic);
        match counterpart.map(|index| &self.steps[index].input) {
            Some(recorded) => {
                copy_identity(recorded, &mut input);
                // An id that the application has chosen is an option of the call, which the new version may drop.
                let is_inherited = |id: &&String| is_derived_id(id) || matches!(via, Via::Edge(_));
                if let Some(id) = recorded.headers.get(JOB_ID_HEADER).filter(is_inherited) {
                    input.headers.entry(JOB_ID_HEADER.to_owned()).or_insert_with(|| id.clone());
                }
            }
            None => {
                input.id = Uuid::now_v7().into_bytes();
                input.time_ms = self.steps[0].input.time_ms;
            }
        }
        let step = Step { via, input, ..Step::default() };
        Box::new(Visit { step, counterpart })
    }

    /// A step with a result for this input: the counterpart, or else any.
    fn with_input_of(&self, visit: &Visit) -> Option<usize> {
        let fits = |index: &usize| self.steps[*index].result.is_some() && self.steps[*index].has_input_of(&visit.step);
        if let Some(index) = visit.counterpart.filter(fits) {
            return Some(index);
        }
        let by_input = self.by_input.get_or_init(|| {
            let mut by_input = HashMap::<u64, Vec<usize>>::new();
            for (index, step) in self.steps.iter().enumerate() {
                by_input.entry(step.input_hash()).or_default().push(index);
            }
            by_input
        });
        by_input.get(&visit.step.input_hash())?.iter().copied().find(fits)
    }

    /// The calls of the job with this input, or else those of the counterpart.
    fn recording_of(&self, visit: &Visit) -> &'a [StepRecord] {
        let index = self.has_recordings.then(|| self.with_input_of(visit).or(visit.counterpart)).flatten();
        index.map_or(&[], |index| &self.steps[index].recording)
    }

    /// For an input that was not recorded: the counterpart, or else any step of the same queue that has a result.
    fn similar_to(&self, visit: &Visit) -> Option<usize> {
        let fits = |step: &Step| step.result.is_some() && step.input.topic == visit.step.input.topic;
        visit.counterpart.filter(|index| fits(&self.steps[*index])).or_else(|| self.steps.iter().position(fits))
    }

    /// What a step handed over to. `None` if a part of that is missing.
    fn handover(&self, parent: usize) -> Option<Handover> {
        let next = &self.steps[self.child(parent, Via::Handover)?];
        let member = |index: usize| Some(self.steps[self.child(parent, Via::Member(index as u32))?].input.clone());
        let members = match &next.members {
            Some(results) => Some((0..results.len()).map(member).collect::<Option<Vec<_>>>()?),
            None => None,
        };
        Some(Handover { job: next.input.clone(), members })
    }
}

fn copy_identity(from: &Event, to: &mut Event) {
    to.id = from.id;
    to.time_ms = from.time_ms;
    to.partition = from.partition;
    to.offset = from.offset;
}

/// A step that is about to run. It is passed in a box, to keep the stack frames of nested branches small.
struct Visit {
    step: Step,
    counterpart: Option<usize>,
}

/// A step and all that follows from it.
#[derive(Default)]
struct Branch {
    trace: Trace,
    /// The index of the last step in the first step's chain of handovers.
    last: usize,
}

impl Branch {
    fn push(&mut self, step: &Step) {
        let parent = (!self.trace.steps.is_empty()).then_some(self.last);
        self.last = self.trace.steps.len();
        self.trace.steps.push(Step { parent, ..step.clone() });
    }

    /// Adds `child` below the last step. If it is a member, its final result goes to `results`.
    fn attach(&mut self, child: Self, results: &mut Vec<Event>) {
        let first = &child.trace.steps[0];
        if let (Via::Member(_), Some(result)) = (&first.via, &child.trace.steps[child.last].result) {
            results.push(Event { topic: first.input.topic.clone(), ..result.clone() });
        }
        let start = self.trace.steps.len();
        for step in child.trace.steps {
            let parent = step.parent.map_or(self.last, |parent| start + parent);
            self.trace.steps.push(Step { parent: Some(parent), ..step });
        }
        self.trace.unjudged = self.trace.unjudged.take().or(child.trace.unjudged);
    }
}

/// What follows from a step.
#[derive(Default)]
struct Successors {
    /// The members of its join, and then the outputs of edges.
    children: Vec<(Via, Event)>,
    next: Option<Box<Visit>>,
}

/// Why a step has no successors.
enum Stop {
    Unjudged(String),
    Failed(Error),
}

impl Stop {
    /// A job that is invalid would stop every driver again, so it ends only its own case.
    fn of(error: Error, topic: &str) -> Self {
        match error.code() {
            "INVALID" | "DAMAGED" => Self::Unjudged(format!("a job of {topic} cannot be replayed: {error}")),
            _ => Self::Failed(error),
        }
    }
}

struct Walk<'a> {
    case: &'a OpenCase<'a>,
    side: Side,
    new: Option<NewRun<'a>>,
    recorded: Recorded<'a>,
    step_count: AtomicUsize,
    size: AtomicUsize,
}

impl Walk<'_> {
    /// Follows handovers in a loop, and members and edges recursively.
    fn branch(&self, mut visit: Box<Visit>, depth: usize) -> BoxFuture<'_, Result<Branch, Error>> {
        Box::pin(async move {
            let mut branch = Branch::default();
            for handover_count in 0.. {
                let successors = self.step(&mut visit, depth, handover_count).await;
                branch.push(&visit.step);
                let Successors { children, next } = match successors {
                    Ok(successors) => successors,
                    Err(Stop::Failed(error)) => return Err(error),
                    Err(Stop::Unjudged(reason)) => {
                        branch.trace.unjudged = Some(reason);
                        break;
                    }
                };
                let results = self.children(&mut branch, visit.counterpart, children, depth + 1).await?;
                let Some(next) = next.filter(|_| branch.trace.unjudged.is_none()) else { break };
                visit = next;
                if let Some(members) = &mut visit.step.members {
                    *members = results;
                }
            }
            Ok(branch)
        })
    }

    /// Runs the children of the branch's last step, and returns the final results of the members among them.
    async fn children(
        &self,
        branch: &mut Branch,
        counterpart: Option<usize>,
        children: Vec<(Via, Event)>,
        depth: usize,
    ) -> Result<Vec<Event>, Error> {
        let mut results = Vec::new();
        let mut waiting = children.into_iter();
        let mut running = FuturesOrdered::new();
        loop {
            while running.len() < BRANCH_COUNT_MAX
                && branch.trace.unjudged.is_none()
                && let Some((via, input)) = waiting.next()
            {
                running.push_back(self.branch(self.recorded.visit(counterpart, via, input), depth));
            }
            let Some(child) = running.next().await else { return Ok(results) };
            branch.attach(child?, &mut results);
        }
    }

    /// Gives the step its result, and finds its successors.
    fn step<'s>(
        &'s self,
        visit: &'s mut Visit,
        depth: usize,
        handover_count: usize,
    ) -> BoxFuture<'s, Result<Successors, Stop>> {
        Box::pin(async move {
            self.check_limits(depth, handover_count).map_err(Stop::Unjudged)?;
            self.add_result(visit).await?;
            self.case.digests.add_to(&self.case.runner.client, &mut visit.step).await.map_err(Stop::Failed)?;
            let size = visit.step.size();
            self.size.fetch_add(size, Relaxed);
            self.case.charge(size);
            let mut successors = Successors::default();
            if let Some(Handover { job, members }) = self.handover(visit).await? {
                let mut next = self.recorded.visit(visit.counterpart, Via::Handover, job);
                next.step.members = members.is_some().then(Vec::new);
                successors.next = Some(next);
                successors.children.extend((0..).map(Via::Member).zip(members.unwrap_or_default()));
            }
            successors.children.extend(self.edge_outputs(visit));
            Ok(successors)
        })
    }

    fn check_limits(&self, depth: usize, handover_count: usize) -> Result<(), String> {
        if self.step_count.fetch_add(1, Relaxed) >= STEP_COUNT_MAX {
            Err(format!("the pipeline has more than {STEP_COUNT_MAX} jobs"))
        } else if self.size.load(Relaxed) > TRACE_SIZE_MAX {
            Err(format!("the pipeline's jobs have more than {} MiB", TRACE_SIZE_MAX >> 20))
        } else if depth > DEPTH_MAX {
            Err(format!("joins and edges nest more than {DEPTH_MAX} deep"))
        } else if handover_count > HANDOVER_COUNT_MAX + 10 * self.recorded.steps.len() {
            Err(format!("the pipeline did not end after more than {HANDOVER_COUNT_MAX} handovers"))
        } else {
            Ok(())
        }
    }

    async fn add_result(&self, visit: &mut Visit) -> Result<(), Stop> {
        let plan = &self.case.runner.plan;
        let topic = visit.step.input.topic.clone();
        let reason = match (plan.operator_at(&topic, self.side), plan.steps.get(&*topic)) {
            (Some(operator), _) => {
                if self.run(visit, operator).await? {
                    return Ok(());
                }
                &NotRun::NotReplaySafe
            }
            (None, Some(Action::Recorded { reason })) => reason,
            (None, Some(Action::Run { .. })) => &NotRun::NotInVersion,
            (None, None) if self.is_job(visit) => {
                // No worker announces a question that only the new version asks.
                let queue = Box::pin(Queue::describe(&self.case.runner.client, &topic)).await.map_err(Stop::Failed)?;
                if queue.is_none_or(|queue| queue.not_run != Some(NotRun::Question)) {
                    let reason = format!("{topic} is not in the replay's plan; pass --operator {topic}=NAME@VERSION");
                    return Err(Stop::Unjudged(reason));
                }
                &NotRun::Question
            }
            (None, None) => return Ok(()),
        };
        if let Some(index) = self.recorded.with_input_of(visit) {
            visit.counterpart = Some(index);
            visit.step.result = self.recorded.steps[index].result.clone();
            return Ok(());
        }
        if self.recorded.steps.iter().all(|step| step.result.is_none()) {
            return Err(Stop::Unjudged(format!("the job has no recorded results, and {topic} is not run ({reason})")));
        }
        // The rules are not known yet. The comparison decides whether the difference in this call matters.
        visit.counterpart = self.recorded.similar_to(visit);
        let recorded = visit.counterpart.and_then(|index| self.recorded.steps[index].result.clone());
        let result = visit.step.result.insert(recorded.unwrap_or_else(|| empty_result(&visit.step.input)));
        result.headers.insert(ASSUMED_HEADER.to_owned(), "1".to_owned());
        Ok(())
    }

    /// Runs the step on a worker. Returns false if it has no result, because no worker may run it.
    async fn run(&self, visit: &mut Visit, operator: Operator) -> Result<bool, Stop> {
        let topic = &visit.step.input.topic;
        let recorded = self.recorded.recording_of(visit);
        let recording = recording_for(&self.case.runner.plan, &visit.step, recorded, self.new.as_ref());
        let run = Box::pin(recordings::run(self.case, &visit.step, (self.side, &operator), recorded, recording)).await;
        let Some((result, calls)) = run.map_err(|error| Stop::of(error, topic))? else { return Ok(false) };
        visit.step.recording = calls;
        if let Some(reason) = crate::steps::refusal(&visit.step.recording) {
            return Err(Stop::Unjudged(reason));
        }
        let is_unchanged = |index: usize| self.recorded.steps[index].has_input_of(&visit.step);
        if result.headers.contains_key(MEMBERS_UNREAD_HEADER) && !visit.counterpart.is_some_and(is_unchanged) {
            return Err(Stop::Unjudged(format!(
                "the command of {topic} did not read its replayed members; it must run `arqon job results` with write \
                 access to $ARQON_JOB_REPLAY_FILE"
            )));
        }
        // A new version that has declared nothing fails, so that its error is seen.
        if result.headers.get(REPLAY_REFUSED_HEADER).is_some_and(|why| why == "unsafe" || self.side == Side::Old) {
            return Ok(false);
        }
        visit.step.result = Some(result);
        visit.step.has_run = true;
        Ok(true)
    }

    fn is_job(&self, visit: &Visit) -> bool {
        match (&visit.step.via, visit.counterpart) {
            (Via::Handover | Via::Member(_), _) => true,
            (_, Some(index)) => self.recorded.steps[index].result.is_some(),
            (_, None) => TopicClass::of(&visit.step.input.topic) == TopicClass::Jobs,
        }
    }

    async fn handover(&self, visit: &Visit) -> Result<Option<Handover>, Stop> {
        let Some(result) = &visit.step.result else { return Ok(None) };
        if &*result.schema != HANDOVER_SCHEMA || !result.outcome().is_success() {
            return Ok(None);
        }
        let topic = &visit.step.input.topic;
        let handover = if !visit.step.has_run {
            let recorded = visit.counterpart.and_then(|index| self.recorded.handover(index));
            recorded.ok_or_else(|| "its steps were not recorded".to_owned())
        } else if result.payload_reference().is_some() {
            Handover::parse(&self.case.load(result).await.map_err(|error| Stop::of(error, topic))?)
        } else {
            Handover::parse(&result.payload)
        };
        handover.map(Some).map_err(|reason| Stop::Unjudged(format!("cannot follow a handover of {topic}: {reason}")))
    }

    /// What the circuit derives from the step's input, and from its result as if that were in the live results topic.
    fn edge_outputs(&self, visit: &Visit) -> Vec<(Via, Event)> {
        let runner = self.case.runner;
        let input = &visit.step.input;
        // Only a result that no worker has produced lacks a cause.
        if visit.step.has_assumed_result() && visit.step.result.as_ref().is_some_and(|result| result.cause.is_none()) {
            return Vec::new();
        }
        let mut outputs = runner.edges.apply(&input.topic, input);
        if let (Some(result), Some(queue)) = (&visit.step.result, runner.plan.shape.queues.get(&*input.topic)) {
            let mut result = Event { topic: queue.results_topic.as_str().into(), ..result.clone() };
            result.headers.remove(CALLS_HEADER);
            if let Some(recorded) = visit.counterpart.and_then(|index| self.recorded.steps[index].result.as_ref()) {
                copy_identity(recorded, &mut result);
            }
            outputs.extend(runner.edges.apply(&queue.results_topic, &result));
        }
        outputs
    }
}
