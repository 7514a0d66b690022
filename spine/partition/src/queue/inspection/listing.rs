//! Lists the jobs of a partition, newest first. Open jobs are found in the queue state, and the others by reading the
//! log backwards for a limited time. Only job ids and the names of sweeps have an index.

mod moved;

use std::{collections::BTreeMap, ops::Range, sync::OnceLock, time::Duration};

use arqon_expressions::{Expression, ResultType};
use arqon_proto::{
    Batch, DecodeError, JOB_ID_HEADER, RecordCursor, StampIndex, job_id_stamp, limits, parse_retry_id,
    previous_sweep_id,
    wire::{self, JobStamp, JobState, JobSummary},
};
use arqon_spine_core::{
    error::{Error, ErrorKind, error, invalid},
    state::PartitionState,
};
use roaring::RoaringTreemap;
use tokio::time::{Instant, timeout};

use super::{
    describe::{duplicate_of, progress_in, state_of},
    ends,
};
use crate::{
    Replica,
    circuits::Source,
    depths::undelivered,
    error::overloaded,
    jobs::sweep_index::{SweepIndex, SweepName},
    log::scan::Scanner,
};

/// How long a page scans. The rest of the second that clients are promised is for looking up results.
pub(crate) const SCAN_TIME_MAX: Duration = Duration::from_millis(700);
const LIMIT_DEFAULT: u32 = 100;
/// Results that are fetched at a time at least, since filters on their jobs may drop most.
const RESULT_COUNT_MIN: usize = 256;
/// Jobs that are examined between two looks at the clock, without and with a filter expression.
const STEP_COUNT_MAX: u64 = 16_384;
const FILTERED_STEP_COUNT_MAX: u64 = 512;

/// A validated request for a page of jobs.
pub struct JobQuery<'a> {
    replica: &'a Replica,
    request: &'a wire::ListJobs,
    filter: Option<Expression>,
    filter_error: OnceLock<String>,
    /// Set if the filter selects one sweep.
    sweep: Option<(&'a SweepIndex, SweepName)>,
    source: Source,
    /// Set if only this submitter's jobs may be listed.
    submitter: Option<u64>,
    /// No job from this offset on has a result. Only a listing of ended jobs looks it up.
    answered_end: u64,
}

impl<'a> JobQuery<'a> {
    /// # Errors
    /// VALIDATION_ERROR naming the field.
    pub(crate) fn new(replica: &'a Replica, request: &'a wire::ListJobs) -> Result<Self, Error> {
        if request.limit > limits::JOB_LIST_COUNT_MAX {
            let message =
                format_args!("limit is {}, but a page has at most {}", request.limit, limits::JOB_LIST_COUNT_MAX);
            return Err(invalid("limit", message));
        }
        if !request.states.is_empty() && !request.outcomes.is_empty() {
            return Err(invalid("outcomes", "filter by states or by outcomes, not both"));
        }
        let filter = (!request.filter.is_empty()).then(|| Expression::compile(&request.filter, ResultType::Bool));
        let filter = filter.transpose().map_err(|cause| invalid("filter", format_args!("filter: {cause}")))?;
        Ok(Self {
            replica,
            request,
            filter,
            filter_error: OnceLock::new(),
            sweep: None,
            source: Source::new(replica),
            submitter: None,
            answered_end: 0,
        })
    }

    /// Lets a listing of one sweep skip the jobs of others.
    pub(crate) fn with_index(self, index: &'a SweepIndex) -> Self {
        Self { sweep: SweepName::in_filter(&self.request.filter).map(|name| (index, name)), ..self }
    }

    /// Lists only the jobs of `submitter`, if there is one.
    #[must_use]
    pub fn limited_to(self, submitter: Option<u64>) -> Self {
        Self { submitter, ..self }
    }

    /// The most jobs that the page may have.
    fn limit(&self) -> usize {
        (if self.request.limit == 0 { LIMIT_DEFAULT } else { self.request.limit }) as usize
    }

    /// Finds the jobs of the page, with their results.
    pub async fn page(mut self) -> Result<wire::JobList, Error> {
        if self.request.states().any(|state| state == JobState::Done) {
            self.answered_end = ends::answered_end(self.replica).await;
        }
        let page = match self.request.outcomes.is_empty() {
            true if self.request.job_id.is_empty() && self.request.end.is_some() => self.with_moved_jobs().await?,
            true if self.request.job_id.is_empty() => self.by_state(u64::MAX).await?,
            true => self.by_id().await?,
            false => self.by_outcome().await?,
        };
        Ok(wire::JobList { filter_error: self.filter_error.into_inner().unwrap_or_default(), ..page })
    }

    /// A job that becomes due moves to the end of the log, past a search in progress, so that search is repeated.
    async fn by_id(&self) -> Result<wire::JobList, Error> {
        let id = job_id_stamp(&self.request.job_id);
        let locate = || {
            let state = &self.replica.machine.lock().state;
            let offset = state.jobs().current_offset(state.jobs().offset_of_id(&id)?);
            Some((offset, state.jobs().is_scheduled(offset)))
        };
        let mut readable = self.replica.group.readable();
        loop {
            let location = locate();
            // The state machine sees an offset shortly before it becomes readable.
            let caught_up = readable.wait_for(|it| location.is_none_or(|(offset, _)| offset < it.next_offset.0));
            if !matches!(timeout(SCAN_TIME_MAX, caught_up).await, Ok(Ok(_))) {
                return Err(overloaded("the job is not readable yet"));
            }
            let page = self.by_state(u64::MAX).await?;
            if !page.jobs.is_empty() || locate() == location {
                return Ok(page);
            }
        }
    }

    /// Lists only offsets before `end`.
    async fn by_state(&self, end: u64) -> Result<wire::JobList, Error> {
        let deadline = Instant::now() + SCAN_TIME_MAX;
        let mut page =
            wire::JobList { cursor: Some(self.request.cursor.unwrap_or(end).min(end)), ..Default::default() };
        while let Some(before) = page.cursor.filter(|_| page.jobs.len() < self.limit() && Instant::now() < deadline) {
            let more = self.with_results(self.by_offset(before, deadline).await?).await;
            page.jobs.extend(more.jobs);
            page.cursor = page.jobs.get(self.limit()).map(|surplus| surplus.current_offset + 1).or(more.cursor);
        }
        page.jobs.truncate(self.limit());
        Ok(page)
    }

    /// A job with a result has ended, whatever other groups are doing with it.
    async fn with_results(&self, mut page: wire::JobList) -> wire::JobList {
        let mut results =
            ends::known_results(self.replica, page.jobs.iter().map(|job| job.current_offset).collect()).await;
        for job in page.jobs.iter_mut().filter(|_| self.request.worker.is_empty()) {
            if let Some(result) = results.remove(&job.current_offset) {
                (job.state, job.attempt, job.result) = (JobState::Done.into(), result.attempt, Some(result));
            }
        }
        page.jobs.retain(|job| self.wants(job.state()));
        page
    }

    fn wants(&self, state: JobState) -> bool {
        self.request.states.is_empty() || self.request.states().any(|wanted| wanted == state)
    }

    /// The cursor is an offset of the results partition.
    async fn by_outcome(&self) -> Result<wire::JobList, Error> {
        let request = self.request;
        let deadline = Instant::now() + SCAN_TIME_MAX;
        let mut page = wire::JobList { cursor: Some(request.cursor.unwrap_or(u64::MAX)), ..Default::default() };
        while let Some(before) = page.cursor
            && let Some(left) = deadline.checked_duration_since(Instant::now())
        {
            let search = wire::FindResultsRequest {
                outcomes: request.outcomes.clone(),
                with_handovers: request.final_outcomes,
                operator_id: request.worker.clone(),
                before,
                since_ms: request.since_ms.max(request.ended_since_ms),
                limit: self.limit().max(RESULT_COUNT_MIN) as u32,
                timeout_ms: left.as_millis() as u32,
                ..Default::default()
            };
            let found = ends::newest_results(self.replica, search).await?;
            page.cursor = found.before;
            page.jobs.extend(self.of_results(found.results).await?);
            if let Some(surplus) = page.jobs.get(self.limit()) {
                page.cursor = surplus.result.as_ref().map(|result| result.offset + 1);
            }
            if page.jobs.len() >= self.limit() {
                page.jobs.truncate(self.limit());
                break;
            }
        }
        Ok(page)
    }

    /// The page by offset, without results.
    async fn by_offset(&self, before: u64, deadline: Instant) -> Result<wire::JobList, Error> {
        let Range { start, mut end } = self.offsets(before).await?;
        let open = self.open_offsets(&(start..end));
        let step_count_max = if self.filter.is_some() { FILTERED_STEP_COUNT_MAX } else { STEP_COUNT_MAX };
        let mut scanner = Scanner::new(self.replica, step_count_max);
        let mut jobs = Vec::<JobSummary>::new();
        loop {
            if let Some(open) = &open {
                let last = end.checked_sub(1).and_then(|last| open.select(open.rank(last).checked_sub(1)?));
                end = last.map_or(start, |last| last + 1);
            }
            if end <= start || Instant::now() >= deadline {
                return Ok(wire::JobList { jobs, cursor: (end > start).then_some(end), ..Default::default() });
            }
            let candidates = match self.sweep {
                Some((index, name)) => index.narrow(self.replica, name, start..end).await?,
                None => start..end,
            };
            end = candidates.end;
            if candidates.is_empty() {
                continue;
            }
            let (from, batches) = scanner.read_before(candidates.start, end).await?;
            let is_wanted =
                |offset| (from..end).contains(&offset) && open.as_ref().is_none_or(|open| open.contains(offset));
            for batch in batches.iter().rev() {
                for job in self.matches_in(batch, is_wanted)?.into_iter().rev() {
                    // A job that was cancelled after it became due is known by both of its offsets.
                    if job.state() == JobState::Done && jobs.iter().any(|later| later.offset == job.offset) {
                        continue;
                    }
                    if jobs.len() == self.limit() {
                        return Ok(wire::JobList { jobs, cursor: Some(job.current_offset + 1), ..Default::default() });
                    }
                    jobs.push(job);
                }
            }
            end = from;
        }
    }

    /// The jobs of `results` that match, in the same order and with their results.
    async fn of_results(&self, results: Vec<wire::ResultSummary>) -> Result<Vec<JobSummary>, Error> {
        let log_start = self.replica.log_start().0;
        let mut wanted: RoaringTreemap =
            results.iter().map(|result| result.job).filter(|job| *job >= log_start).collect();
        let scanner = Scanner::new(self.replica, 1);
        let mut found = BTreeMap::new();
        while let Some(first) = wanted.min() {
            let Some(batch) = scanner.read_from(first, 1).await?.into_iter().next() else { break };
            let jobs = self.matches_in(&batch, |offset| wanted.contains(offset))?;
            found.extend(jobs.into_iter().map(|job| (job.current_offset, job)));
            wanted.remove_range(..batch.header.next_offset().0.max(first + 1));
        }
        let with_result = |result: wire::ResultSummary| {
            let job = found.remove(&result.job)?;
            Some(JobSummary { state: JobState::Done.into(), attempt: result.attempt, result: Some(result), ..job })
        };
        Ok(results.into_iter().filter_map(with_result).collect())
    }

    /// The offsets that can match the request's times, id and cursor.
    async fn offsets(&self, before: u64) -> Result<Range<u64>, Error> {
        let replica = self.replica;
        let request = self.request;
        let readable = *replica.group.readable().borrow();
        let start = replica.log_start().0.max(if request.since_ms > 0 {
            replica.offset_at_time(request.since_ms).await?.0
        } else {
            0
        });
        let until = if request.until_ms > 0 { replica.offset_at_time(request.until_ms).await?.0 } else { u64::MAX };
        let end = readable.next_offset.0.min(until).min(before);
        let jobs = replica.machine.lock();
        let jobs = jobs.state.jobs();
        let first = (!request.job_id.is_empty()).then(|| jobs.offset_of_id(&job_id_stamp(&request.job_id))).flatten();
        Ok(match first.map(|first| jobs.current_offset(first)) {
            // The job may have been delayed, and its later offset is no longer known.
            Some(offset) if jobs.is_parked(offset) && !jobs.is_scheduled(offset) && !jobs.is_cancelled(offset) => {
                start.max(offset)..end
            }
            Some(offset) => start.max(offset)..end.min(offset + 1),
            None => start..end,
        })
    }

    /// A superset of the jobs in the requested states, or `None` if those include finished jobs.
    fn open_offsets(&self, offsets: &Range<u64>) -> Option<RoaringTreemap> {
        let has = |state| self.request.states().any(|wanted| wanted == state);
        let wants_leases = !self.request.worker.is_empty();
        if !wants_leases && (self.request.states.is_empty() || has(JobState::Done)) {
            return None;
        }
        let state = &self.replica.machine.lock().state;
        let mut open: RoaringTreemap = state.jobs().withdrawn().keys().collect();
        for (_, queue) in state.live_queues() {
            open.extend(queue.leases().each().map(|(offset, _)| offset).chain(queue.pending().keys().copied()));
        }
        if has(JobState::Scheduled) && !wants_leases {
            open |= state.jobs().scheduled();
        }
        if has(JobState::Waiting) && !wants_leases && !offsets.is_empty() {
            let queues: Vec<_> = state.live_queues().map(|(_, queue)| Some(queue)).collect();
            for queue in if queues.is_empty() { vec![None] } else { queues } {
                open |= undelivered(state.jobs(), queue, offsets);
            }
        }
        Some(open)
    }

    /// The matching jobs among the wanted offsets of a batch, in order.
    fn matches_in(&self, batch: &Batch, is_wanted: impl Fn(u64) -> bool) -> Result<Vec<JobSummary>, Error> {
        self.try_matches_in(batch, is_wanted).map_err(|cause| error(ErrorKind::Internal, cause))
    }

    fn try_matches_in(&self, batch: &Batch, is_wanted: impl Fn(u64) -> bool) -> Result<Vec<JobSummary>, DecodeError> {
        let request = self.request;
        let header = &batch.header;
        let is_in_time =
            header.time_ms >= request.since_ms && (request.until_ms == 0 || header.time_ms < request.until_ms);
        if !is_in_time || ((request.unlinked_retries || !request.job_id.is_empty()) && batch.stamps.is_empty()) {
            return Ok(Vec::new());
        }
        let stamps = StampIndex::new(&batch.stamps, header.record_count)?;
        let mut records = RecordCursor::new(batch)?;
        let mut jobs = Vec::new();
        for (index, offset) in (header.base_offset.0..header.next_offset().0).enumerate() {
            if !is_wanted(offset) {
                records.skip()?;
                continue;
            }
            let Some((record, section)) = records.read()? else { break };
            let job_id = record.header(JOB_ID_HEADER).unwrap_or_default();
            let key = record.key;
            if (!request.job_id.is_empty() && request.job_id != job_id)
                || (request.unlinked_retries && parse_retry_id(job_id).is_none() && previous_sweep_id(job_id).is_none())
                || request.key.as_ref().is_some_and(|wanted| wanted != key)
            {
                continue;
            }
            let passes = |filter: &Expression| {
                let event = self.source.event(offset, header.time_ms, 0, record.clone(), section);
                // A job on which the filter fails does not match, as in a replay.
                filter.run(&event.input).and_then(|value| value.to_bool()).unwrap_or_else(|cause| {
                    self.filter_error
                        .get_or_init(|| format!("{}/{}/{offset}: {cause}", request.topic, request.partition));
                    false
                })
            };
            if !self.filter.as_ref().is_none_or(passes) {
                continue;
            }
            let stamp = stamps
                .as_ref()
                .map(|stamps| stamps.read(index as u64, |stamp| (stamp.job.cloned(), stamp.source.edge_id)));
            let (stamp, edge_id) = stamp.transpose()?.unwrap_or_default();
            let stamp = stamp.unwrap_or_default();
            if self.submitter.is_some_and(|submitter| submitter != stamp.submitter) {
                continue;
            }
            if request.unlinked_retries && (stamp.retry_of.is_some() || edge_id != 0) {
                continue;
            }
            if let Some(job) = self.summary(&self.replica.machine.lock().state, offset, &stamp) {
                let job_id = job_id.to_owned();
                let key = key.to_vec().into();
                jobs.push(JobSummary { job_id, key, time_ms: header.time_ms, ..job });
            }
        }
        Ok(jobs)
    }

    /// What the state knows about the record at `offset`, if it is a job and matches the states and worker.
    fn summary(&self, state: &PartitionState, offset: u64, stamp: &JobStamp) -> Option<JobSummary> {
        let request = self.request;
        let by_result = !self.request.outcomes.is_empty();
        if !by_result && !is_job(state, offset, stamp) {
            return None;
        }
        let groups = progress_in(state, offset);
        let job_state = state_of(state, offset, &groups);
        let is_workers = |(_, queue): (_, &arqon_spine_core::state::Queue)| {
            let owner = queue.leases().get(offset).map(|lease| &lease.owner);
            owner.is_some_and(|owner| owner.worker == request.worker || owner.operator_id == request.worker)
        };
        let may_have_result = offset < self.answered_end && job_state != JobState::Scheduled;
        let first = stamp.origin.map_or(offset, |origin| origin.first);
        let is_match = (self.wants(job_state) || (may_have_result && self.wants(JobState::Done)))
            && (request.worker.is_empty() || by_result || state.live_queues().any(is_workers));
        let group = groups.into_iter().find(|group| group.state() == job_state).unwrap_or_default();
        is_match.then(|| JobSummary {
            partition: self.replica.partition.0,
            offset: first,
            latest_run: Some(state.jobs().latest_run(first)).filter(|run| *run != first),
            retry_of: stamp.retry_of,
            follow_up: stamp.join,
            current_offset: offset,
            state: job_state.into(),
            attempt: group.attempt,
            worker: group.worker,
            progress: group.progress,
            ..Default::default()
        })
    }
}

/// Whether the record at `offset` represents a job, rather than a duplicate or the earlier copy of a delayed job.
fn is_job(state: &PartitionState, offset: u64, stamp: &JobStamp) -> bool {
    let jobs = state.jobs();
    let is_duplicate = || duplicate_of(jobs, offset, stamp).is_some();
    !jobs.is_parked(offset)
        || jobs.is_scheduled(offset)
        || jobs.is_cancelled(offset)
        || jobs.withdrawn().contains_key(&offset)
        || state.live_queues().any(|(_, queue)| queue.is_outstanding(offset))
        // It has expired.
        || (stamp.due_ms == 0 && stamp.expires_ms > 0 && !is_duplicate())
        // A restore has ended it.
        || (stamp.due_ms == 0
            && stamp.origin.is_none()
            && stamp.firing.is_none()
            && (stamp.id.is_empty() || jobs.offset_of_id(&stamp.id) == Some(offset)))
}
