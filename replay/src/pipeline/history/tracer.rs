//! Follows a source event through all that it has caused: results, retries, handovers, joins and edges.

use std::collections::{HashSet, VecDeque};
use std::time::{Duration, Instant};

use arqon_admin::{CLOCK_SKEW_MS, Error};
use arqon_proto::provenance::{HANDOVER_SCHEMA, JobLink, PARENT_HEADER, STEP_OF_HEADER};
use arqon_proto::wire::{JobState, ListJobs, frame::Body};
use arqon_proto::{AFTER_HEADER, DELAY_HEADER, DUE_HEADER, JOB_ID_HEADER, JoinedJobs, RETRY_OF_HEADER};
use arqon_sdk::{Client, Event, Outcome};
use uuid::Uuid;

use super::logs::Logs;
use crate::pipeline::case::{STEP_COUNT_MAX, TRACE_SIZE_MAX, empty_result, memory_size};
use crate::pipeline::{Edge, Edges, Shape, Step, Trace, Via};

/// How far a job's ancestors are searched for one in its own queue.
const ANCESTOR_COUNT_MAX: usize = 64;
/// The least time between two scans for events that were missing.
const CATCH_UP_INTERVAL: Duration = Duration::from_secs(1);

/// Why a trace is incomplete. Reasons name no job, so that a verdict can count them.
enum Gap {
    /// An event is missing, and may still be written.
    Missing(String),
    /// The job was cancelled, has expired or is a duplicate, so it says nothing about any version.
    NotRun(String),
    Unusable(String),
    Failed(Error),
}

impl From<Error> for Gap {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// A trace while it grows.
#[derive(Default)]
struct Tree {
    steps: Vec<Step>,
    /// The events that will become steps, each with its parent.
    queued: VecDeque<(Option<usize>, Via, Event)>,
    size: usize,
}

impl Tree {
    fn push(&mut self, parent: Option<usize>, via: Via, event: Event) -> Result<(), Gap> {
        self.count(&event)?;
        self.queued.push_back((parent, via, event));
        Ok(())
    }

    fn count(&mut self, event: &Event) -> Result<(), Gap> {
        self.size += memory_size(event);
        let fits = self.size <= TRACE_SIZE_MAX && self.steps.len() + self.queued.len() < STEP_COUNT_MAX;
        if fits { Ok(()) } else { Err(too_large()) }
    }
}

fn too_large() -> Gap {
    Gap::Unusable(format!("the recorded pipeline exceeds {STEP_COUNT_MAX} jobs or {} MiB", TRACE_SIZE_MAX >> 20))
}

fn not_retained(queue: &str) -> Gap {
    Gap::Missing(format!("a job of {queue} is no longer retained"))
}

fn has_run(result: &Event) -> bool {
    !matches!(result.outcome(), Outcome::Cancelled | Outcome::Expired)
}

/// Builds recorded traces.
pub(super) struct Tracer {
    pub logs: Logs,
    shape: Shape,
    edges: Edges,
    /// Preferred where several groups have results.
    group: Option<String>,
    /// The jobs are the sample of a release. They are far apart, and only finished pipelines count.
    pub is_sample: bool,
    /// Queues before the source that the token may not read.
    denied: HashSet<String>,
    caught_up_at: Option<Instant>,
}

impl Tracer {
    pub(super) fn new(client: Client, shape: Shape, group: Option<String>, is_sample: bool) -> Result<Self, Error> {
        let edges = Edges::compile(&shape)?;
        let logs = Logs::new(client, is_sample);
        Ok(Self { logs, shape, edges, group, is_sample, denied: HashSet::new(), caught_up_at: None })
    }

    /// `None` if `source` is a job that did not run, or in a sample one whose pipeline is incomplete.
    pub(super) async fn trace(&mut self, source: &Event) -> Result<Option<Trace>, Error> {
        let mut tree = Tree::default();
        let mut grown = Box::pin(self.grow(&mut tree, source)).await;
        if matches!(grown, Err(Gap::Missing(_))) && self.caught_up_at.is_none_or(|at| at.elapsed() >= CATCH_UP_INTERVAL)
        {
            Box::pin(self.logs.catch_up()).await?;
            self.caught_up_at = Some(Instant::now());
            tree = Tree::default();
            grown = Box::pin(self.grow(&mut tree, source)).await;
        }
        let mut steps = tree.steps;
        let unjudged = match grown {
            Ok(()) => None,
            Err(Gap::Failed(error)) => return Err(error),
            Err(Gap::Missing(_) | Gap::NotRun(_)) if self.is_sample => return Ok(None),
            Err(Gap::NotRun(_)) if steps.is_empty() => return Ok(None),
            Err(Gap::Missing(reason) | Gap::NotRun(reason) | Gap::Unusable(reason)) => Some(reason),
        };
        if steps.is_empty() {
            steps.push(Step { input: source.clone(), ..Step::default() });
        }
        Ok(Some(Trace { steps, unjudged }))
    }

    async fn grow(&mut self, tree: &mut Tree, source: &Event) -> Result<(), Gap> {
        tree.push(None, Via::Source, source.clone())?;
        while let Some((parent, via, first)) = tree.queued.pop_front() {
            let index = tree.steps.len();
            let step = |input: &Event, result| Step { parent, via, input: input.clone(), result, ..Step::default() };
            if !self.logs.log(&first.topic).await?.is_queue() {
                tree.steps.push(step(&first, None));
                Box::pin(self.queue_outputs(tree, index, &first, &first)).await?;
                continue;
            }
            let is_call =
                parent.is_some() && self.shape.queues.get(&*first.topic).is_some_and(|it| it.not_run.is_some());
            let (run, result) = match Box::pin(self.last_run(&first, parent.is_some())).await {
                // The call was made, even if it is not due yet or was cancelled.
                Err(Gap::Missing(_) | Gap::NotRun(_)) if is_call && !first.headers.contains_key(AFTER_HEADER) => {
                    tree.steps.push(step(&first, Some(empty_result(&first))));
                    continue;
                }
                found => found?,
            };
            tree.steps.push(step(&run, Some(result.clone())));
            tree.count(&result)?;
            let members = Box::pin(self.member_results(tree, &run, &result)).await?;
            tree.steps[index].members = members;
            Box::pin(self.queue_handover(tree, index, &result)).await?;
            Box::pin(self.queue_outputs(tree, index, &run, &first)).await?;
            Box::pin(self.queue_outputs(tree, index, &result, &result)).await?;
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    async fn job_at(&mut self, queue: &str, partition: u32, offset: u64) -> Result<Event, Gap> {
        Ok(self.logs.at(queue, partition, offset).await?.ok_or_else(|| not_retained(queue))?.event)
    }

    /// The latest run of a job that was not cancelled, and its result. A duplicate that `is_step` stands for the job
    /// that has its id.
    async fn last_run(&mut self, job: &Event, is_step: bool) -> Result<(Event, Event), Gap> {
        let queue = &*job.topic;
        let mut runs = self.logs.log(queue).await?.runs_of(job);
        let mut may_be_duplicate = job.headers.contains_key(JOB_ID_HEADER);
        while let Some(offset) = runs.pop() {
            let mut run = self.job_at(queue, job.partition, offset).await?;
            // Edges pass over a retry, but a replay runs it in place of the first run.
            run.headers.remove(RETRY_OF_HEADER);
            match self.result_of(&run).await? {
                Some(result) if has_run(&result) => return Ok((run, result)),
                Some(_) => {}
                None if may_be_duplicate && offset == job.offset => {
                    may_be_duplicate = false;
                    let original = Box::pin(self.original_of(job)).await?;
                    runs.extend(original.filter(|original| is_step || *original == offset));
                }
                None => {
                    let remedy = "--from and --to can leave out jobs that are too old or still open";
                    return Err(Gap::Missing(format!("a job of {queue} has no recorded result ({remedy})")));
                }
            }
        }
        Err(Gap::NotRun(format!("a job of {queue} was cancelled, has expired or was a duplicate")))
    }

    /// The offset of the job that counts for this one's id. `None` for a duplicate whose id the broker has forgotten.
    async fn original_of(&mut self, job: &Event) -> Result<Option<u64>, Error> {
        let known = self.logs.client.job_at(&job.topic, job.partition, job.offset)?.describe().await?;
        let may_have_moved =
            [DELAY_HEADER, DUE_HEADER, AFTER_HEADER].iter().any(|name| job.headers.contains_key(*name));
        if known.offset != job.offset || known.state() != JobState::Done || may_have_moved {
            return Ok(Some(known.offset));
        }
        // A listing passes over a duplicate of any age.
        let cursor = Some(job.offset + 1);
        let request = ListJobs { topic: known.topic, partition: job.partition, limit: 1, cursor, ..Default::default() };
        Ok(match self.logs.client.request(Body::ListJobs(request.into()), Vec::new()).await?.0 {
            Body::JobList(list) if list.jobs.iter().any(|listed| listed.current_offset < job.offset) => None,
            _ => Some(job.offset),
        })
    }

    async fn result_of(&mut self, run: &Event) -> Result<Option<Event>, Gap> {
        let topic = self.logs.log(&run.topic).await?.description.results_topic.clone();
        if topic.is_empty() {
            return Ok(None);
        }
        let mut results = self.logs.caused_by(&topic, run).await?;
        if !results.iter().any(has_run) {
            return Ok(results.pop());
        }
        let log = self.logs.log(&topic).await?;
        match self.group.as_ref().filter(|group| log.groups.contains(*group)) {
            Some(group) => results.retain(|result| result.cause.as_ref().is_some_and(|cause| cause.group == *group)),
            None => results.retain(has_run),
        }
        if results.len() > 1 {
            return Err(Gap::Unusable(format!("several groups have results in {topic} (choose one with --group)")));
        }
        Ok(results.pop())
    }

    /// The job that a result hands over to, if it does.
    async fn next_step(&mut self, result: &Event) -> Result<Option<Event>, Gap> {
        if &*result.schema != HANDOVER_SCHEMA || !result.outcome().is_success() {
            return Ok(None);
        }
        let link =
            result.handover().ok_or_else(|| Gap::Unusable(format!("a handover in {} names no job", result.topic)))?;
        let job = self.job_at(link.topic, link.partition, link.offset).await?;
        // The submitter of a duplicate gets the position of the latest retry, which has an id of its own.
        let is_linked = job.job_id() == Some(link.id) || self.first_id_of(&job).await?.as_deref() == Some(link.id);
        if is_linked { Ok(Some(job)) } else { Err(not_retained(link.topic)) }
    }

    /// The job id of the first run of a retry.
    async fn first_id_of(&mut self, run: &Event) -> Result<Option<String>, Error> {
        let mut offset = run.offset;
        while let Some(stored) = self.logs.at(&run.topic, run.partition, offset).await? {
            let Some(earlier) = stored.retry_of else { return Ok(stored.event.job_id().map(str::to_owned)) };
            offset = earlier;
        }
        Ok(None)
    }

    /// The queue and positions of the members, if `job` is a follow-up.
    async fn members_of(&mut self, job: &Event) -> Result<Option<JoinedJobs>, Gap> {
        let Some(joined) = job.joined_jobs().map_err(|error| Gap::Unusable(error.to_string()))? else {
            return Ok(None);
        };
        if !joined.jobs.is_empty() && self.logs.log(&joined.topic).await?.description.topic_id != joined.topic_id {
            return Err(not_retained(&joined.topic));
        }
        Ok(Some(joined))
    }

    async fn queue_handover(&mut self, tree: &mut Tree, parent: usize, result: &Event) -> Result<(), Gap> {
        let Some(next) = self.next_step(result).await? else { return Ok(()) };
        if next.headers.contains_key(AFTER_HEADER) {
            // The retry of a follow-up may have other members than its first run.
            let (run, _) = self.last_run(&next, true).await?;
            let joined = self.members_of(&run).await?.unwrap_or_default();
            for (index, (partition, offset)) in joined.jobs.into_iter().enumerate() {
                let member = self.job_at(&joined.topic, partition, offset).await?;
                tree.push(Some(parent), Via::Member(index as u32), member)?;
            }
        }
        tree.push(Some(parent), Via::Handover, next)
    }

    /// The final results of the members from which a follow-up has computed `result`.
    async fn member_results(
        &mut self,
        tree: &mut Tree,
        job: &Event,
        result: &Event,
    ) -> Result<Option<Vec<Event>>, Gap> {
        let Some(joined) = self.members_of(job).await? else { return Ok(None) };
        let mut results = Vec::new();
        for (partition, offset) in joined.jobs {
            let member = self.job_at(&joined.topic, partition, offset).await?;
            let topic = member.topic.clone();
            let last = self.final_result(member).await?;
            if last.time_ms > result.time_ms.saturating_add(CLOCK_SKEW_MS) {
                return Err(Gap::Unusable(format!("a member in {topic} ended after its follow-up")));
            }
            tree.count(&last)?;
            results.push(Event { topic, ..last });
        }
        Ok(Some(results))
    }

    async fn final_result(&mut self, mut job: Event) -> Result<Event, Gap> {
        for _ in 0..STEP_COUNT_MAX {
            tokio::task::coop::consume_budget().await;
            let (_, result) = self.last_run(&job, true).await?;
            let Some(next) = self.next_step(&result).await? else { return Ok(result) };
            job = next;
        }
        Err(too_large())
    }

    /// Queues what the circuit has derived from `event`, or else from `first`, the first run of the same job.
    async fn queue_outputs(&mut self, tree: &mut Tree, parent: usize, event: &Event, first: &Event) -> Result<(), Gap> {
        for edge in self.edges_from(&event.topic) {
            if let Some(output) = self.output_in(&edge.to, &edge, [event, first]).await? {
                tree.push(Some(parent), Via::Edge(edge.name), output)?;
                continue;
            }
            let Some((via, predicted)) = self.predict(&edge, event) else { continue };
            let failed_topic = self.edges.failed_topic.clone();
            // Compaction removes most outputs. Without its position, one can only be the end of its branch.
            if edge.is_compacted && matches!(via, Via::Edge(_)) && self.edges_from(&edge.to).is_empty() {
                tree.push(Some(parent), via, predicted)?;
            } else if let Some(output) = self.output_in(&failed_topic, &edge, [event, first]).await? {
                tree.push(Some(parent), Via::FailedEdge(edge.name), output)?;
            } else {
                let causes = "the edge is newer, edited, paused or behind, or the output is no longer retained";
                return Err(Gap::Missing(format!("edge {} has no recorded output ({causes})", edge.name)));
            }
        }
        Ok(())
    }

    fn edges_from(&self, topic: &str) -> Vec<Edge> {
        self.shape.edges.iter().filter(|edge| edge.from == topic && edge.operator.is_empty()).cloned().collect()
    }

    /// What the edge derives from `event` today.
    fn predict(&self, edge: &Edge, event: &Event) -> Option<(Via, Event)> {
        let mut outputs = self.edges.apply(&edge.from, event).into_iter();
        outputs.find(|(via, _)| matches!(via, Via::Edge(name) | Via::FailedEdge(name) if *name == edge.name))
    }

    async fn output_in(&mut self, topic: &str, edge: &Edge, sources: [&Event; 2]) -> Result<Option<Event>, Error> {
        for source in sources {
            let mut outputs = self.logs.caused_by(topic, source).await?;
            outputs.retain(|output| {
                output
                    .cause
                    .as_ref()
                    .is_some_and(|cause| cause.circuit == self.shape.circuit && cause.edge == edge.name)
            });
            // An edge that was re-created or rewound derives an event again.
            if let Some(newest) = outputs.into_iter().max_by_key(|it| (it.time_ms, it.partition, it.offset)) {
                return Ok(Some(newest));
            }
        }
        Ok(None)
    }

    /// Whether handovers lead from another job of the same queue to this one. That job's case then covers it.
    pub(super) async fn is_covered_step(&mut self, job: &Event) -> Result<bool, Error> {
        Ok(self.logs.log(&job.topic).await?.is_queue() && self.ancestor(job, |it| *it == *job.topic).await?.is_some())
    }

    /// The nearest retained job in one of the wanted queues from which handovers lead to `job`.
    pub(super) async fn ancestor(
        &mut self,
        job: &Event,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Option<Event>, Error> {
        let mut step = job.clone();
        for _ in 0..ANCESTOR_COUNT_MAX {
            // An edge copies the header from its source event.
            let link =
                step.headers.get(PARENT_HEADER).filter(|_| step.cause.is_none()).and_then(|link| JobLink::parse(link));
            let Some(link) = link.filter(|link| !self.denied.contains(link.topic)) else { break };
            match self.handing_over(&step, link).await {
                Ok(Some(parent)) if is_wanted(&parent.topic) => return Ok(Some(parent)),
                Ok(Some(parent)) => step = parent,
                Err(Gap::Failed(error)) if error.code() == "AUTHORIZATION_DENIED" => {
                    self.denied.insert(link.topic.to_owned());
                }
                Err(Gap::Failed(error)) => return Err(error),
                Ok(None) | Err(_) => break,
            }
        }
        Ok(None)
    }

    /// The parent of `step`, unless it has only submitted it. A replay follows no such child.
    async fn handing_over(&mut self, step: &Event, link: JobLink<'_>) -> Result<Option<Event>, Gap> {
        let Some(stored) = self.logs.at(link.topic, link.partition, link.offset).await? else { return Ok(None) };
        if Uuid::parse_str(link.id).ok() != Some(Uuid::from_bytes(stored.event.id)) {
            return Ok(None);
        }
        let parent = Event { offset: stored.rewritten_from.unwrap_or(link.offset), ..stored.event };
        if step.headers.get(STEP_OF_HEADER).is_some_and(|id| id == link.id) {
            return Ok(Some(parent));
        }
        // Shared steps, and steps in older records, have no mark.
        let Some(result) = self.result_of(&parent).await? else { return Ok(None) };
        let Some(next) = self.next_step(&result).await? else { return Ok(None) };
        let joined = self.members_of(&next).await?.unwrap_or_default();
        let is_member = joined.topic == *step.topic && joined.jobs.contains(&(step.partition, step.offset));
        Ok((is_member || next.id == step.id).then_some(parent))
    }
}
