//! Lists the jobs of a queue: asks every partition for a page, and merges the pages.

use std::{
    collections::VecDeque,
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

use arqon_proto::{Outcome, limits, wire};
use bytes::Bytes;
use futures_util::{TryStreamExt, future::try_join_all, stream::FuturesUnordered};
use wire::{JobState, JobSummary, PipelineState, frame::Body};

use super::queue::describe_queue;
use crate::{error::Error, transport::router::Router};

/// The states of a job that has not ended.
const OPEN_STATES: [JobState; 5] =
    [JobState::Scheduled, JobState::Waiting, JobState::Running, JobState::Retrying, JobState::Ending];

/// Selects jobs for [`crate::Client::list_jobs`]. A job must match every field that is set. A job that has handed over
/// has the state and outcome of its last step.
///
/// ```
/// use arqon_sdk::JobFilter;
/// let filter = JobFilter { key: Some("run-7".into()), ..Default::default() }.state("failed")?.state("dead")?;
/// # Ok::<(), arqon_sdk::Error>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobFilter {
    /// Any of these states.
    pub states: Vec<JobState>,
    /// Any of these outcomes. Cannot be combined with `states`.
    pub outcomes: Vec<Outcome>,
    /// The id that the job was submitted with.
    pub job_id: Option<String>,
    /// The job's key.
    pub key: Option<Bytes>,
    /// The worker or operator id that holds the job's lease. With `outcomes`: the operator id in its result.
    pub worker: Option<String>,
    /// Submitted at or after this time.
    pub since: Option<SystemTime>,
    /// With `outcomes`: the job's own result was written at or after this time.
    pub ended_since: Option<SystemTime>,
    /// Submitted before this time.
    pub until: Option<SystemTime>,
    /// A CEL expression over the job, as in the filter of a replay.
    pub expression: Option<String>,
    /// Does not follow handovers, so a job that has handed over counts as succeeded.
    pub ignores_handovers: bool,
}

/// One page of a listing.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct JobPage {
    /// Newest first. A page that ran out of time may be short or empty even though more jobs match.
    pub jobs: Vec<JobSummary>,
    /// Continues the listing with the same filter. `None` on the last page.
    pub cursor: Option<String>,
    /// A job on which [`JobFilter::expression`] failed, and why. Such jobs do not match.
    pub filter_error: Option<String>,
    /// How many scanned jobs were left out because the outcome of their last step is unknown.
    pub unknown_count: u64,
}

impl JobFilter {
    /// The names that [`JobFilter::state`] accepts.
    pub const STATE_NAMES: [&str; 11] = [
        "open",
        "scheduled",
        "waiting",
        "running",
        "retrying",
        "done",
        "succeeded",
        "failed",
        "cancelled",
        "expired",
        "dead",
    ];

    /// Adds a state or an outcome by name. `open` stands for every state but `done`.
    ///
    /// # Errors
    /// [`Error::Invalid`] if `name` is not in [`JobFilter::STATE_NAMES`].
    pub fn state(mut self, name: &str) -> Result<Self, Error> {
        match name {
            "open" => self.states.extend(OPEN_STATES),
            "scheduled" => self.states.push(JobState::Scheduled),
            "waiting" => self.states.push(JobState::Waiting),
            "running" => self.states.push(JobState::Running),
            "retrying" => self.states.push(JobState::Retrying),
            "done" => self.states.push(JobState::Done),
            "dead" => self.outcomes.push(Outcome::DeadLettered),
            _ => self.outcomes.push(Outcome::from_name(name).ok_or_else(|| {
                Error::invalid("state", format!("is {name:?}; expected one of {}", Self::STATE_NAMES.join(", ")))
            })?),
        }
        Ok(self)
    }

    /// The request for the first page of partition 0, without following handovers.
    pub(crate) fn request(&self, topic: &str, limit: u32) -> Result<wire::ListJobs, Error> {
        if !(1..=limits::JOB_LIST_COUNT_MAX).contains(&limit) {
            return Err(Error::invalid("limit", format!("is {limit}; expected 1 to {}", limits::JOB_LIST_COUNT_MAX)));
        }
        if !self.states.is_empty() && !self.outcomes.is_empty() {
            let reason = "mixes states (open, scheduled, waiting, running, retrying, done) with outcomes \
                          (succeeded, failed, cancelled, expired, dead); list them separately";
            return Err(Error::invalid("state", reason));
        }
        // On the wire, an empty text matches every job.
        let text = |field: &str, value: &Option<String>| match value.as_deref() {
            Some("") => Err(Error::invalid(field, "is empty")),
            value => Ok(value.unwrap_or_default().to_owned()),
        };
        if self.key.as_ref().is_some_and(Bytes::is_empty) {
            return Err(Error::invalid("key", "is empty"));
        }
        let millis = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        Ok(wire::ListJobs {
            topic: topic.to_owned(),
            states: self.states.iter().map(|state| (*state).into()).collect(),
            outcomes: self.outcomes.iter().map(|outcome| wire::Outcome::from(*outcome).into()).collect(),
            job_id: text("job_id", &self.job_id)?,
            key: self.key.clone(),
            worker: text("worker", &self.worker)?,
            since_ms: self.since.map_or(0, millis),
            ended_since_ms: self.ended_since.map_or(0, millis),
            until_ms: self.until.map_or(0, |until| millis(until).max(1)),
            filter: text("expression", &self.expression)?,
            limit,
            ..Default::default()
        })
    }

    /// Like [`Self::request`], with the states and outcomes applied to the last step of each job's pipeline.
    pub(crate) fn pipeline_request(&self, topic: &str, limit: u32) -> Result<wire::ListJobs, Error> {
        let mut final_states = Vec::new();
        if self.states.iter().any(|state| OPEN_STATES.contains(state)) {
            final_states.push(i32::from(PipelineState::Open));
        }
        if self.states.contains(&JobState::Done) {
            // The outcome of a job that was acknowledged without a result is unknown.
            let ended =
                [PipelineState::Succeeded, PipelineState::Failed, PipelineState::Cancelled, PipelineState::Unknown];
            final_states.extend(ended.map(i32::from));
        }
        let final_outcomes = !self.outcomes.is_empty();
        let mut request = self.request(topic, limit)?;
        let states_without_handovers = std::mem::take(&mut request.states);
        Ok(wire::ListJobs { pipelines: true, final_outcomes, final_states, states_without_handovers, ..request })
    }
}

impl JobPage {
    /// The name of a listed job's outcome, or of its state if it has no result. One of [`JobFilter::STATE_NAMES`],
    /// `ending` or `gone`. For a job that is listed with its pipeline, that of the last step, or `unknown`.
    #[must_use]
    pub fn state_name(job: &JobSummary) -> &'static str {
        match &job.pipeline {
            Some(pipeline) if pipeline.state() == PipelineState::Unknown => "unknown",
            Some(pipeline) => pipeline.steps.last().map_or("unknown", Self::step_state_name),
            None => Self::name_of(job.result.as_ref(), job.state()),
        }
    }

    /// The result that has the outcome of [`JobPage::state_name`].
    #[must_use]
    pub fn result(job: &JobSummary) -> Option<&wire::ResultSummary> {
        match &job.pipeline {
            Some(pipeline) => pipeline.steps.last()?.result.as_ref().filter(|result| !result.handover),
            None => job.result.as_ref(),
        }
    }

    /// Like [`JobPage::state_name`], for a step of a pipeline.
    #[must_use]
    pub fn step_state_name(step: &wire::PipelineStep) -> &'static str {
        Self::name_of(step.result.as_ref(), step.state())
    }

    /// Like [`JobPage::state_name`], but `unknown` also for a job that has ended without a final result.
    #[must_use]
    pub fn final_state_name(job: &JobSummary) -> &'static str {
        match (&job.pipeline, &job.result) {
            (None, Some(result)) if result.handover => "unknown",
            (None, None) if !OPEN_STATES.contains(&job.state()) => "unknown",
            _ => Self::state_name(job),
        }
    }

    fn name_of(result: Option<&wire::ResultSummary>, state: JobState) -> &'static str {
        match (result.map(wire::ResultSummary::outcome), state) {
            (Some(wire::Outcome::Succeeded), _) => "succeeded",
            (Some(wire::Outcome::Failed), _) => "failed",
            (Some(wire::Outcome::Cancelled), _) => "cancelled",
            (Some(wire::Outcome::Expired), _) => "expired",
            (Some(wire::Outcome::DeadLettered), _) => "dead",
            (_, JobState::Gone) => "gone",
            (_, JobState::Scheduled) => "scheduled",
            (_, JobState::Waiting) => "waiting",
            (_, JobState::Running) => "running",
            (_, JobState::Retrying) => "retrying",
            (_, JobState::Ending) => "ending",
            (_, JobState::Done) => "done",
        }
    }
}

/// One page of one partition.
pub(crate) async fn partition_page(router: &Arc<Router>, request: wire::ListJobs) -> Result<wire::JobList, Error> {
    match router.dispatch(Body::ListJobs(request.into()), &[]).await? {
        (Body::JobList(page), _) => Ok(page),
        _ => Err(Error::unexpected("the leader of a jobs partition")),
    }
}

/// One page of all partitions.
pub(crate) async fn list(
    router: &Arc<Router>,
    request: wire::ListJobs,
    cursor: Option<&str>,
) -> Result<JobPage, Error> {
    let by_result = !request.outcomes.is_empty();
    let partition_count = describe_queue(router, &request.topic).await?.partitions.len() as u32;
    let positions = match cursor {
        None => (0..partition_count).map(|partition| (partition, None, 0)).collect(),
        Some(cursor) => parse_cursor(cursor, by_result, partition_count)
            .ok_or_else(|| Error::invalid("cursor", "is not from a listing of this topic with this filter"))?,
    };
    let pages = positions.into_iter().map(|(partition, cursor, end)| {
        let request = wire::ListJobs { partition, cursor, end: Some(end), ..request.clone() };
        async move { Ok::<_, Error>((partition, partition_page(router, request).await?)) }
    });
    Ok(merge(try_join_all(pages).await?, by_result, request.limit as usize))
}

/// Visits all jobs that match `request`, in any order. Returns the first error of its filter, and
/// [`JobPage::unknown_count`].
pub(crate) async fn for_each(
    router: &Arc<Router>,
    request: wire::ListJobs,
    mut visit: impl FnMut(JobSummary) -> Result<(), Error>,
) -> Result<(Option<String>, u64), Error> {
    let mut unknown_count = 0;
    let mut filter_error = None;
    for partition in 0..describe_queue(router, &request.topic).await?.partitions.len() as u32 {
        let mut cursor = Some(u64::MAX);
        let mut end = 0;
        while cursor.is_some() {
            let page =
                partition_page(router, wire::ListJobs { partition, cursor, end: Some(end), ..request.clone() }).await?;
            filter_error = filter_error.or(Some(page.filter_error).filter(|error| !error.is_empty()));
            page.jobs.into_iter().try_for_each(&mut visit)?;
            cursor = page.cursor;
            end = page.end;
            unknown_count += u64::from(page.unknown_count);
        }
    }
    Ok((filter_error, unknown_count))
}

/// The newest job with this id in the first partition that finds one.
pub(crate) async fn find(router: &Arc<Router>, topic: &str, job_id: &str) -> Result<Option<JobSummary>, Error> {
    let request = JobFilter { job_id: Some(job_id.to_owned()), ..Default::default() }.request(topic, 1)?;
    let partition_count = describe_queue(router, topic).await?.partitions.len();
    let search = |mut request: wire::ListJobs| async move {
        loop {
            let mut page = partition_page(router, request.clone()).await?;
            if let Some(job) = page.jobs.pop() {
                return Ok::<_, Error>(Some(job));
            }
            request.cursor = page.cursor;
            if request.cursor.is_none() {
                // A job that became due during the search has moved to the first page.
                return Ok(partition_page(router, request).await?.jobs.pop());
            }
        }
    };
    let requests = (0..partition_count as u32).map(|partition| wire::ListJobs { partition, ..request.clone() });
    let mut searches: FuturesUnordered<_> = requests.map(search).collect();
    while let Some(found) = searches.try_next().await? {
        if found.is_some() {
            return Ok(found);
        }
    }
    Ok(None)
}

/// Takes the newest `limit` jobs. A partition that ran out of time does not hold back the jobs of the others.
fn merge(pages: Vec<(u32, wire::JobList)>, by_result: bool, limit: usize) -> JobPage {
    // A job's time, and the cursor of a page that starts with it.
    let position = |job: &JobSummary| match job.result.as_ref().filter(|_| by_result) {
        Some(result) => (result.time_ms, result.offset + 1),
        None => (job.time_ms, job.current_offset + 1),
    };
    let filter_error = pages.iter().map(|(_, page)| &page.filter_error).find(|error| !error.is_empty()).cloned();
    let unknown_count: u64 = pages.iter().map(|(_, page)| u64::from(page.unknown_count)).sum();
    let mut pages: Vec<_> = pages
        .into_iter()
        .map(|(partition, mut page)| (partition, VecDeque::from(std::mem::take(&mut page.jobs)), page))
        .collect();
    let newest = || {
        let rests = pages.iter_mut().map(|(_, rest, _)| rest);
        rests.max_by_key(|rest| rest.front().map(|job| position(job).0))?.pop_front()
    };
    let jobs = std::iter::from_fn(newest).take(limit).collect();
    let parts = pages.iter().filter_map(|(partition, rest, page)| {
        let listed_at = page.positions.len().checked_sub(rest.len()).and_then(|index| page.positions.get(index));
        let cursor = rest.front().map(|job| listed_at.map_or(position(job).1, |offset| offset + 1)).or(page.cursor)?;
        let end = if page.end > 0 { format!("-{:x}", page.end) } else { String::new() };
        Some(format!("{partition:x}-{cursor:x}{end}"))
    });
    let parts = parts.collect::<Vec<_>>().join(".");
    let cursor = (!parts.is_empty()).then(|| format!("{}{parts}", cursor_prefix(by_result)));
    JobPage { jobs, cursor, filter_error, unknown_count }
}

/// Positions are offsets of the results topic in a listing by outcome, and of the jobs topic otherwise.
fn cursor_prefix(by_result: bool) -> char {
    if by_result { 'r' } else { 'j' }
}

/// The partitions that are not finished, each with its position and its end when the listing began.
fn parse_cursor(cursor: &str, by_result: bool, partition_count: u32) -> Option<Vec<(u32, Option<u64>, u64)>> {
    let position = |part: &str| {
        let (partition, offset) = part.split_once('-')?;
        let partition = u32::from_str_radix(partition, 16).ok().filter(|partition| *partition < partition_count)?;
        let (offset, end) = offset.split_once('-').unwrap_or((offset, "0"));
        Some((partition, Some(u64::from_str_radix(offset, 16).ok()?), u64::from_str_radix(end, 16).ok()?))
    };
    let positions: Vec<_> =
        cursor.strip_prefix(cursor_prefix(by_result))?.split('.').map(position).collect::<Option<_>>()?;
    positions.is_sorted_by(|one, next| one.0 < next.0).then_some(positions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_merge_by_time_and_each_partition_resumes_at_its_first_job_left() {
        let page = |jobs: &[(u64, u64)], cursor| {
            let job = |&(current_offset, time_ms)| JobSummary { current_offset, time_ms, ..Default::default() };
            wire::JobList { jobs: jobs.iter().map(job).collect(), cursor, ..Default::default() }
        };
        let pages = vec![
            (0, page(&[(9, 90), (8, 50), (7, 40)], Some(7))),
            (1, page(&[(3, 80)], None)),
            (2, page(&[], Some(500))),
            (3, page(&[(0, 10)], None)),
        ];
        let merged = merge(pages, false, 3);
        assert_eq!(merged.jobs.iter().map(|job| job.time_ms).collect::<Vec<_>>(), [90, 80, 50]);
        let cursor = merged.cursor.unwrap();
        assert_eq!(parse_cursor(&cursor, false, 4).unwrap(), [(0, Some(8), 0), (2, Some(500), 0), (3, Some(1), 0)]);
        assert_eq!((parse_cursor(&cursor, true, 4), parse_cursor(&cursor, false, 3)), (None, None));
    }
}
