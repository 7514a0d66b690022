//! Finds the results of one jobs topic's live jobs. The search is bounded by time, not by the log.

use std::{collections::BTreeSet, time::Duration};

use arqon_proto::{
    Batch, DecodeError, Outcome, RecordCursor, StampView, decode_stamps, limits, payload_error,
    wire::{self, FindResultsRequest, FoundResults, ResultLink, ResultSummary},
};
use arqon_spine_core::{
    error::{Error, ErrorKind, error},
    state::truncated,
};
use tokio::time::{Instant, timeout};

use super::result_index::ResultIndex;
use crate::log::scan::Scanner;
use crate::{Replica, Trail};

const TIMEOUT_MS_MAX: u32 = 1_000;
const WAIT_MS_MAX: u32 = 100;
const STEP_COUNT_MAX: u64 = 16_384;
/// Bytes read at a time towards the end of the log.
const STEP_SIZE: usize = 256 << 10;
/// Steps in each direction from where a job's result is expected.
const WIDENING_COUNT_MAX: usize = 16;
const ERROR_SIZE_MAX: usize = 256;

/// See [`FindResultsRequest`].
pub(crate) async fn find(
    replica: &Replica,
    index: &ResultIndex,
    request: &FindResultsRequest,
) -> Result<FoundResults, Error> {
    replica.require_leader()?;
    if request.for_steps || request.only_answered {
        // A deposed leader would report a settled job as having no result.
        replica.confirm_leader().await?;
    }
    if request.only_answered {
        let answered = replica.machine.lock().state.answered_jobs(request);
        return Ok(FoundResults { answered: Some(answered.to_message()), ..Default::default() });
    }
    if request.wait_ms > 0 {
        let _ =
            timeout(Duration::from_millis(request.wait_ms.min(WAIT_MS_MAX).into()), await_results(replica, request))
                .await;
    }
    let handover_end = replica.machine.lock().state.handover_end(&request.jobs_topic);
    let deadline = Instant::now() + Duration::from_millis(request.timeout_ms.min(TIMEOUT_MS_MAX).into());
    let start = replica.log_start().0;
    let end = replica.group.readable().borrow().next_offset.0;
    let search = Search { replica, request, deadline, start, end, handover_end };
    if !request.jobs.is_empty() {
        return Ok(FoundResults { of_worker_group: request.worker_group.is_some(), ..search.of_jobs(index).await? });
    }
    let found = search.newest().await?;
    let (_, contested) = search.by_possible_results(&found.results.iter().map(|result| result.job).collect::<Vec<_>>());
    let job_end = replica.machine.lock().state.answered_end(&request.jobs_topic);
    Ok(FoundResults { job_end, handover_end, contested: contested.into_iter().collect(), ..found })
}

async fn await_results(replica: &Replica, request: &FindResultsRequest) {
    let mut applied = replica.group.readable();
    let lacks_one =
        || replica.machine.lock().state.possible_result_counts(&request.jobs_topic, &request.jobs).contains(&0);
    applied.mark_unchanged();
    while lacks_one() && applied.changed().await.is_ok() {}
}

struct Search<'a> {
    replica: &'a Replica,
    request: &'a FindResultsRequest,
    deadline: Instant,
    start: u64,
    end: u64,
    handover_end: u64,
}

impl Search<'_> {
    fn is_late(&self) -> bool {
        Instant::now() >= self.deadline
    }

    /// The newest results that have one of the outcomes.
    async fn newest(&self) -> Result<FoundResults, Error> {
        let request = self.request;
        let limit = request.limit.clamp(1, limits::JOB_LIST_COUNT_MAX) as usize;
        let mut scanner = Scanner::new(self.replica, STEP_COUNT_MAX);
        let mut end = self.end.min(request.before);
        let is_outcome = |outcome| request.outcomes().any(|wanted| wanted == outcome);
        let mut results = Vec::new();
        while end > self.start {
            let (from, batches) = scanner.read_before(self.start, end).await?;
            for batch in batches.iter().rev() {
                if batch.header.time_ms < request.since_ms {
                    return Ok(FoundResults { results, ..Default::default() });
                }
                let may_match = |offset, stamp: &StampView<'_>| {
                    (from..end).contains(&offset)
                        && (stamp.outcome == wire::Outcome::Unspecified
                            || is_outcome(stamp.outcome)
                            || (request.with_handovers && stamp.offset < self.handover_end))
                        && (request.operator_id.is_empty() || request.operator_id == stamp.source.operator_id)
                };
                let found = self.results_in(batch, may_match)?;
                let is_match = |result: &ResultSummary| {
                    is_outcome(result.outcome()) || (request.with_handovers && result.handover)
                };
                for result in found.into_iter().rev().map(|(result, _)| result).filter(is_match) {
                    let before = Some(result.offset);
                    results.push(result);
                    if results.len() == limit {
                        return Ok(FoundResults { results, before, ..Default::default() });
                    }
                }
            }
            end = from;
            if self.is_late() {
                break;
            }
        }
        Ok(FoundResults { results, before: (end > self.start).then_some(end), ..Default::default() })
    }

    /// The jobs for which one group may have a result, and those for which several may.
    fn by_possible_results(&self, jobs: &[u64]) -> (BTreeSet<u64>, BTreeSet<u64>) {
        let counts = self.replica.machine.lock().state.possible_result_counts(&self.request.jobs_topic, jobs);
        let with = |wanted| {
            jobs.iter().zip(&counts).filter(|(_, count)| 2.min(**count) == wanted).map(|(job, _)| *job).collect()
        };
        (with(1), with(2))
    }

    /// The first result of each job. Bisection finds most; the others need a scan from the time of the oldest job.
    async fn of_jobs(&self, index: &ResultIndex) -> Result<FoundResults, Error> {
        let (mut missing, mut contested) = self.by_possible_results(&self.request.jobs);
        let mut found = FoundResults::default();
        // The state and bisection go by the offset of the delivery, which is unknown for these.
        for job in &self.request.moved_jobs {
            missing.remove(job);
            contested.insert(*job);
        }
        while let Some(job) = missing.last().copied().filter(|_| !self.is_late()) {
            self.search_near(job, &mut missing, &mut found).await?;
            if missing.contains(&job) {
                break;
            }
        }
        missing.extend(contested);
        if missing.is_empty() {
            return Ok(found);
        }
        let mut next = self.replica.offset_at_time(self.request.since_ms).await?.0.max(self.request.from);
        let jobs: Vec<u64> = missing.iter().copied().collect();
        while !missing.is_empty() && found.next.is_none() {
            next = index.skip(next, self.end, &jobs);
            if next >= self.end {
                break;
            }
            let batches = Scanner::new(self.replica, 1).read_from(next, STEP_SIZE).await?;
            next = batches.last().map_or(self.end, |last| last.header.next_offset().0);
            self.collect(&index.filter(batches, &jobs), &mut missing, &mut found)?;
            found.next = self.is_late().then_some(next);
        }
        Ok(found)
    }

    /// Results are written nearly in job order, so a job's is probably around the position that bisection gives.
    async fn search_near(&self, job: u64, missing: &mut BTreeSet<u64>, found: &mut FoundResults) -> Result<(), Error> {
        let mut scanner = Scanner::new(self.replica, STEP_COUNT_MAX);
        let middle = self.bisect(&scanner, job).await?;
        // One hop of a pipeline must cost less than running a step, or a follower never catches up.
        if middle < self.end {
            self.collect(&scanner.read_from(middle, 1).await?, missing, found)?;
            if missing.is_empty() {
                return Ok(());
            }
        }
        let mut low = middle;
        let mut high = middle;
        for _ in 0..WIDENING_COUNT_MAX {
            if high < self.end {
                let later = scanner.read_from(high, STEP_SIZE).await?;
                high = later.last().map_or(self.end, |last| last.header.next_offset().0);
                self.collect(&later, missing, found)?;
            }
            if low > self.start {
                let earlier;
                (low, earlier) = scanner.read_before(self.start, low).await?;
                self.collect(&earlier, missing, found)?;
            }
            if !missing.contains(&job) || self.is_late() {
                break;
            }
        }
        Ok(())
    }

    fn collect(&self, batches: &[Batch], missing: &mut BTreeSet<u64>, found: &mut FoundResults) -> Result<(), Error> {
        for batch in batches {
            let results = self.results_in(batch, |_, stamp| missing.contains(&self.job_of(stamp)))?;
            for (result, link) in results.into_iter().filter(|(_, link)| missing.remove(&link.job)) {
                found.results.push(result);
                found.links.extend(self.request.for_steps.then_some(link));
            }
        }
        Ok(())
    }

    /// The offset of a batch at which the results pass `job`.
    async fn bisect(&self, scanner: &Scanner<'_>, job: u64) -> Result<u64, Error> {
        let mut low = self.start;
        let mut high = self.end;
        while low < high {
            let Some(batch) = scanner.read_from(low.midpoint(high), 1).await?.into_iter().next() else { break };
            let stamps = decode_stamps(&batch.stamps, batch.header.record_count).map_err(internal)?.unwrap_or_default();
            // A batch of other results says nothing. Recent jobs are asked for most, so look further on.
            if stamps.iter().any(|stamp| self.is_own(&stamp) && stamp.offset >= job) {
                high = batch.header.base_offset.0.max(low);
            } else {
                low = batch.header.next_offset().0;
            }
        }
        Ok(low.min(self.end))
    }

    /// The offset by which the request names a result's job.
    fn job_of(&self, stamp: &StampView<'_>) -> u64 {
        stamp.first.filter(|_| self.request.for_steps).unwrap_or(stamp.offset)
    }

    fn is_own(&self, stamp: &StampView<'_>) -> bool {
        let source = stamp.source;
        let request = self.request;
        // A restore keeps no result without its job.
        (&source.topic, &source.topic_id) == (&request.jobs_topic, &request.topic_id)
            && (request.recoveries.saturating_sub(request.restores)..=request.recoveries).contains(&source.recoveries)
            && source.replay_id.is_empty()
            && source.edge_id == 0
            && request.worker_group.as_ref().is_none_or(|group| *group == source.group)
    }

    /// The topic's results in a batch whose offset and stamp are wanted, in order.
    fn results_in(
        &self,
        batch: &Batch,
        is_wanted: impl Fn(u64, &StampView<'_>) -> bool,
    ) -> Result<Vec<(ResultSummary, ResultLink)>, Error> {
        let stamps = decode_stamps(&batch.stamps, batch.header.record_count).map_err(internal)?.unwrap_or_default();
        let all = (batch.header.base_offset.0..).zip(stamps.iter());
        let wanted: Vec<_> = all.filter(|(offset, stamp)| self.is_own(stamp) && is_wanted(*offset, stamp)).collect();
        if wanted.is_empty() {
            return Ok(Vec::new());
        }
        let mut records = RecordCursor::new(batch).map_err(internal)?;
        let mut next = batch.header.base_offset.0;
        let mut results = Vec::new();
        for (offset, stamp) in wanted {
            (next..offset).try_for_each(|_| records.skip()).map_err(internal)?;
            next = offset + 1;
            let Some((record, _)) = records.read().map_err(internal)? else { break };
            let outcome = Outcome::of(stamp.outcome, record.schema, record.payload);
            let error = (!outcome.is_success()).then(|| payload_error(record.payload)).flatten().unwrap_or_default();
            let link = Trail::link_in(stamp.source, &record).filter(|_| outcome.is_success());
            let result = ResultSummary {
                job: stamp.offset,
                offset,
                outcome: wire::Outcome::from(outcome).into(),
                time_ms: batch.header.time_ms,
                attempt: stamp.attempt,
                operator_id: stamp.source.operator_id.clone(),
                operator_version: stamp.source.operator_version.clone(),
                error: abridged(error),
                run_us: stamps.stamps[(offset - batch.header.base_offset.0) as usize].run_us,
                handover: link.is_some(),
                id: self.request.worker_group.as_ref().map(|_| record.id.to_vec().into()).unwrap_or_default(),
            };
            results.push((result, ResultLink { job: self.job_of(&stamp), link: link.unwrap_or_default() }));
        }
        Ok(results)
    }
}

/// Shortens an error in the middle, because the last line of a traceback names the cause.
fn abridged(error: String) -> String {
    if error.len() <= ERROR_SIZE_MAX {
        return error;
    }
    let start = format!("{} … ", truncated(&error, ERROR_SIZE_MAX / 3));
    let end = error.ceil_char_boundary(error.len() - (ERROR_SIZE_MAX - start.len()));
    start + &error[end..]
}

fn internal(cause: DecodeError) -> Error {
    error(ErrorKind::Internal, cause)
}
