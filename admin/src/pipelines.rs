//! Lists the pipelines of several queues, each as the job that started it.
//!
//! The broker lists the jobs of one queue, steps included. Each match is followed back to its first job. So a pipeline that
//! has just failed is found by that step, however long ago it started.

use std::collections::{HashSet, VecDeque};

use arqon_proto::provenance::{JobLink, PARENT_HEADER, STEP_OF_HEADER};
use arqon_proto::wire::{self, ErrorCode, JobSummary, PipelineState};
use arqon_sdk::{Client, Event, JobFilter, JobPage};
use futures_util::{FutureExt, StreamExt, stream};
use tokio::time::Instant;
use uuid::Uuid;

use crate::trace::EventPosition;

const CONCURRENT_COUNT: usize = 16;
/// The most handovers that are followed back from one job.
const ANCESTOR_COUNT_MAX: usize = 1_000;

/// The result of [`list`].
#[derive(Debug, Default)]
pub struct Pipelines {
    /// The first job of each, with its queue. Newest first.
    pub jobs: Vec<(String, JobSummary)>,
    /// The listing stopped at its limit or deadline.
    pub is_partial: bool,
    /// The queues that could not be listed.
    pub errors: Vec<(String, arqon_sdk::Error)>,
    /// As in [`JobPage`].
    pub filter_error: Option<String>,
    pub unknown_count: u64,
}

/// How far one queue has been listed.
struct Queue {
    topic: String,
    jobs: VecDeque<JobSummary>,
    cursor: Option<String>,
    has_more: bool,
}

/// The queues of all versions of an app.
pub fn queues_of(app: &wire::AppStatus) -> Vec<String> {
    let mut queues = Vec::from_iter(app.versions.iter().flat_map(|it| &it.queues).map(|it| it.topic.clone()));
    queues.sort();
    queues.dedup();
    queues
}

/// Lists the pipelines that are in one of the filter's states, and have a job in `queues` that matches it. A job that was
/// retried is left out in favour of its retry. A shared step may belong to many pipelines, so it counts as one of its own.
///
/// # Errors
/// The filter is invalid, or a job cannot be followed back because the cluster is unreachable.
pub async fn list(
    client: &Client,
    queues: Vec<String>,
    filter: &JobFilter,
    limit: u32,
    deadline: Option<Instant>,
) -> Result<Pipelines, arqon_sdk::Error> {
    let queue = |topic| Queue { topic, jobs: VecDeque::new(), cursor: None, has_more: true };
    let mut queues = Vec::from_iter(queues.into_iter().map(queue));
    let mut found = Pipelines::default();
    let mut visited = HashSet::new();
    loop {
        found.read_pages(client, &mut queues, filter, limit).await?;
        let is_late = deadline.is_some_and(|deadline| Instant::now() >= deadline);
        let newest = queues.iter_mut().max_by_key(|queue| queue.jobs.front().map(|job| time_ms(job, filter)));
        if let Some((job, queue)) = newest.and_then(|queue| Some((queue.jobs.pop_front()?, queue))) {
            found.jobs.extend(pipeline_of(client, &queue.topic, job, filter, &mut visited).await?);
        }
        found.is_partial = queues.iter().any(|queue| queue.has_more || !queue.jobs.is_empty());
        if !found.is_partial || is_late || found.jobs.len() >= limit as usize {
            found.jobs.sort_by_key(|(_, job)| std::cmp::Reverse(time_ms(job, filter)));
            return Ok(found);
        }
    }
}

impl Pipelines {
    /// Reads the next page of each queue that has run out of jobs.
    async fn read_pages(
        &mut self,
        client: &Client,
        queues: &mut [Queue],
        filter: &JobFilter,
        limit: u32,
    ) -> Result<(), arqon_sdk::Error> {
        let reads = queues.iter_mut().filter(|queue| queue.has_more && queue.jobs.is_empty()).map(|queue| {
            async move { (client.list_jobs(&queue.topic, filter, limit, queue.cursor.as_deref()).await, queue) }.boxed()
        });
        let mut pages = stream::iter(Vec::from_iter(reads)).buffered(CONCURRENT_COUNT);
        while let Some((page, queue)) = pages.next().await {
            let page = match page {
                Ok(page) => page,
                // A retired version may have had a queue that is deleted.
                Err(error) if error.code() == Some(ErrorCode::TargetNotFound) => JobPage::default(),
                Err(error) if is_about_filter(&error) => return Err(error),
                Err(error) => {
                    self.errors.push((queue.topic.clone(), error));
                    JobPage::default()
                }
            };
            queue.jobs.extend(page.jobs.into_iter().filter(|job| job.latest_run.is_none()));
            queue.has_more = page.cursor.is_some();
            queue.cursor = page.cursor;
            self.filter_error = self.filter_error.take().or(page.filter_error);
            self.unknown_count += page.unknown_count;
        }
        Ok(())
    }
}

fn is_about_filter(error: &arqon_sdk::Error) -> bool {
    matches!(error, arqon_sdk::Error::Invalid { .. }) || error.code() == Some(ErrorCode::ValidationError)
}

/// When it ended in a listing by outcome, and otherwise when it was submitted.
fn time_ms(job: &JobSummary, filter: &JobFilter) -> u64 {
    JobPage::result(job).filter(|_| !filter.outcomes.is_empty()).map_or(job.time_ms, |result| result.time_ms)
}

/// The first job of the pipeline of `job`, unless that is among the `visited` or is in none of the filter's states.
async fn pipeline_of(
    client: &Client,
    topic: &str,
    job: JobSummary,
    filter: &JobFilter,
    visited: &mut HashSet<(String, u32, u64)>,
) -> Result<Option<(String, JobSummary)>, arqon_sdk::Error> {
    let position = EventPosition { topic: topic.to_owned(), partition: job.partition, offset: job.current_offset };
    let first = match read(client, &position).await? {
        Some(step) => first_job(client, &step).await?,
        None => None,
    };
    if first.as_ref().is_some_and(|(_, first)| !is_in_state(first, filter)) {
        return Ok(None);
    }
    let (topic, job) = first.unwrap_or((position.topic, job));
    Ok(visited.insert((topic.clone(), job.partition, job.offset)).then_some((topic, job)))
}

fn is_in_state(job: &JobSummary, filter: &JobFilter) -> bool {
    let state = job.pipeline.as_ref().and_then(|it| it.steps.last()).map_or(job.state(), wire::PipelineStep::state);
    let outcome = JobPage::result(job).map(wire::ResultSummary::outcome);
    (filter.states.is_empty() || filter.states.contains(&state))
        && (filter.outcomes.is_empty() || filter.outcomes.iter().any(|it| outcome == Some((*it).into())))
}

/// The job whose handovers have led to `step`, with its queue and its pipeline. `None` if `step` is no step, or the
/// pipeline's state is unknown. The search ends at a job that is no longer retained, or that the token may not read.
///
/// # Errors
/// The cluster is unreachable.
pub async fn first_job(client: &Client, step: &Event) -> Result<Option<(String, JobSummary)>, arqon_sdk::Error> {
    let mut first = None;
    for _ in 0..ANCESTOR_COUNT_MAX {
        let Some(parent) = parent_of(client, first.as_ref().unwrap_or(step)).await? else { break };
        first = Some(parent);
    }
    let Some(first) = first else { return Ok(None) };
    let handle = client.job_at(&first.topic, first.partition, first.offset)?;
    let (job, mut pipeline) = tokio::try_join!(handle.describe(), handle.pipeline())?;
    if pipeline.state() == PipelineState::Unknown {
        return Ok(None);
    }
    let own = pipeline.steps.first().cloned().unwrap_or_default();
    pipeline.steps.drain(..pipeline.steps.len().saturating_sub(1));
    let summary = JobSummary {
        partition: job.partition,
        offset: job.latest_run.unwrap_or(job.offset),
        current_offset: first.offset,
        retry_of: job.retry_of,
        job_id: job.job_id,
        key: first.key,
        time_ms: first.time_ms,
        state: own.state,
        attempt: own.attempt,
        result: own.result,
        pipeline: Some(pipeline),
        ..JobSummary::default()
    };
    Ok(Some((job.topic, summary)))
}

/// The job that has handed over to `step`. An edge copies the headers of its source event, so its output has none.
async fn parent_of(client: &Client, step: &Event) -> Result<Option<Event>, arqon_sdk::Error> {
    let link = step.headers.get(PARENT_HEADER).and_then(|link| JobLink::parse(link));
    let link = link.filter(|link| step.headers.get(STEP_OF_HEADER).is_some_and(|id| id == link.id));
    let Some(link) = link.filter(|_| step.cause.as_ref().is_none_or(|cause| cause.circuit.is_empty())) else {
        return Ok(None);
    };
    let position = EventPosition { topic: link.topic.to_owned(), partition: link.partition, offset: link.offset };
    Ok(read(client, &position).await?.filter(|parent| Uuid::parse_str(link.id) == Ok(Uuid::from_bytes(parent.id))))
}

/// `None` if the job is not retained, or the token may not read it.
async fn read(client: &Client, position: &EventPosition) -> Result<Option<Event>, arqon_sdk::Error> {
    let &EventPosition { ref topic, partition, offset } = position;
    let fetch = wire::Fetch { topic: topic.clone(), partition, offset, bytes_max: 1, ..Default::default() };
    let batches = match client.fetch_raw(fetch).await {
        Err(error) if error.code().is_some() && !error.is_transient() => return Ok(None),
        fetched => fetched?.batches,
    };
    let Some(batch) = batches.first() else { return Ok(None) };
    let events = client.decode_batch(topic, partition, batch, offset..offset + 1);
    Ok(events.map_err(|source| arqon_sdk::Error::BadData { server: topic.clone(), source })?.pop())
}
