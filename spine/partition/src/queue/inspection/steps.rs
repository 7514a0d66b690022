//! One hop of the follower in `pipelines.rs`: the latest runs of some jobs, with their first results.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use arqon_proto::{
    Batch, DecodeError, JOB_ID_HEADER, JoinedJobs, StampIndex, TopicClass, job_id_stamp, limits,
    provenance::{JobLink, PARENT_HEADER},
    records,
    wire::{
        FindResultsRequest, FindStepsRequest, FoundStep, FoundSteps, JobStamp, JobState, PipelineStep, StepAddress,
    },
};
use arqon_spine_core::error::{Error, ErrorKind, error, invalid};

use super::{
    describe::{duplicate_of, progress_in, state_of},
    ends,
};
use crate::{
    Replica,
    log::records::{read_batch_containing, read_record},
    pipelines::Ownership,
    queue::composition::step_holds::StepHolds,
};

/// The first run of a job with more retries counts as no longer retained.
const RUN_COUNT_MAX: usize = 256;

/// What the record of one run says.
struct Run {
    /// Where it was read.
    offset: u64,
    id: String,
    event_id: [u8; 16],
    parent_topic: String,
    time_ms: u64,
    stamp: JobStamp,
    member_count: u32,
}

/// A job by the original offsets of two of its runs, with their records if those are retained.
struct Job {
    first_run: u64,
    first: Option<Arc<Run>>,
    latest_run: u64,
    latest: Option<Arc<Run>>,
    has_foreign_members: bool,
}

/// See [`FindStepsRequest`].
pub(crate) async fn find_steps(
    replica: &Replica,
    holds: &StepHolds,
    request: &FindStepsRequest,
) -> Result<FoundSteps, Error> {
    if replica.class != TopicClass::Jobs {
        return Ok(FoundSteps::default());
    }
    let mut search = FindResultsRequest { from: request.search_from, since_ms: u64::MAX, ..Default::default() };
    if request.steps.is_empty() {
        let handover_end = ends::results_of_steps(replica, search).await?.handover_end;
        return Ok(FoundSteps { handover_end, ..Default::default() });
    }
    // A deposed leader may not know a step, or its retry.
    replica.confirm_leader().await?;
    let wanted = request.steps.iter().map(|address| address.offset).collect();
    let mut runs = Runs { replica, wanted, known: BTreeMap::new() };
    let mut steps = Vec::new();
    let mut new_holds = BTreeSet::new();
    // The states are read first, so that a job that is settled by then has its result in the search.
    for address in &request.steps {
        let Some(job) = runs.linked(address).await? else {
            steps.push(FoundStep::default());
            continue;
        };
        let step = describe(replica, &job, address);
        // A hold is set before the search and read after it, so it applies to any result that this search misses.
        if request.hold && !matches!(step.state(), JobState::Done | JobState::Gone) && holds.insert(step.offset) {
            new_holds.insert(step.offset);
        }
        if step.state() != JobState::Scheduled {
            let has_moved = job.latest.as_ref().is_none_or(|run| run.stamp.due_ms > 0 || run.stamp.origin.is_some());
            search.jobs.push(step.offset);
            search.moved_jobs.extend(has_moved.then_some(step.offset));
            search.since_ms = search.since_ms.min(step.time_ms.saturating_sub(limits::CLOCK_SKEW_MS_MAX));
        }
        let parent_topic = job.first.map(|run| run.parent_topic.clone()).unwrap_or_default();
        steps.push(FoundStep { step: Some(step), parent_topic, ..Default::default() });
    }
    // The results partition does not know a moved job by its original offset.
    let is_running = |found: &FoundStep| found.step.as_ref().is_some_and(|step| step.state() == JobState::Running);
    if search.moved_jobs.is_empty() && steps.iter().all(is_running) {
        search.wait_ms = request.wait_ms;
    }
    if !search.jobs.is_empty() {
        add_results(replica, search, &mut steps).await?;
    }
    for found in &mut steps {
        let Some(step) = &found.step else { continue };
        if step.result.is_some() && new_holds.contains(&step.offset) {
            holds.remove(step.offset);
        }
        found.held = holds.contains(step.offset);
    }
    Ok(FoundSteps { steps, ..Default::default() })
}

fn describe(replica: &Replica, job: &Job, address: &StepAddress) -> PipelineStep {
    let id_of = |run: &Option<Arc<Run>>| run.as_ref().map(|run| run.id.clone());
    let state = &replica.machine.lock().state;
    let current = state.jobs().current_offset(job.latest_run);
    let groups = progress_in(state, current);
    let job_state = match (state.is_settled(job.latest_run), &job.latest) {
        (false, _) => state_of(state, current, &groups),
        (true, Some(_)) => JobState::Done,
        (true, None) => JobState::Gone,
    };
    PipelineStep {
        topic: replica.topic.name.clone(),
        partition: replica.partition.0,
        offset: job.latest_run,
        first_run: job.first_run,
        job_id: id_of(&job.first).or_else(|| address.job_id.clone()).or_else(|| id_of(&job.latest)).unwrap_or_default(),
        state: job_state.into(),
        attempt: groups.iter().map(|group| group.attempt).max().unwrap_or(0),
        time_ms: job.latest.as_ref().map_or(0, |run| run.time_ms),
        follow_up: job.latest.as_ref().is_some_and(|run| run.stamp.join),
        marked: job.first.as_ref().is_some_and(|run| run.stamp.step),
        unmarked_worker: state.live_queues().any(|(_, queue)| current < queue.unmarked_end()),
        member_count: job.latest.as_ref().map_or(0, |run| run.member_count),
        ..Default::default()
    }
}

async fn add_results(replica: &Replica, search: FindResultsRequest, steps: &mut [FoundStep]) -> Result<(), Error> {
    let found = ends::results_of_steps(replica, search).await?;
    let results: BTreeMap<_, _> = found.links.iter().zip(&found.results).map(|both| (both.0.job, both)).collect();
    for answer in steps {
        let Some(step) = answer.step.as_mut().filter(|step| step.state() != JobState::Scheduled) else { continue };
        if let Some(&(link, result)) = results.get(&step.offset) {
            step.set_state(JobState::Done);
            step.attempt = result.attempt;
            step.result = Some(result.clone());
            answer.link.clone_from(&link.link);
        } else {
            answer.search_from = found.next;
        }
    }
    Ok(())
}

/// The members of the follow-up at `offset`, and the rule for those that belong to it alone.
pub(crate) async fn members_of(replica: &Replica, offset: u64) -> Result<(JoinedJobs, Ownership), Error> {
    let job = Runs { replica, wanted: BTreeSet::new(), known: BTreeMap::new() }.job_at(offset).await?;
    let Some(Job { first, latest: Some(latest), has_foreign_members, .. }) = job else {
        let message = format!("{} retains no job at offset {offset}, so its members are unknown", replica.name());
        return Err(error(ErrorKind::OutOfRange { log_start: replica.log_start().0 }, message));
    };
    let record = read_record(replica, latest.offset).await?;
    let joined = JoinedJobs::from_headers(record.headers.iter().map(|(name, value)| (&**name, &**value)));
    let not_a_join =
        || invalid("members_from", format_args!("the job at offset {offset} is not the follow-up of a join"));
    let ownership = match first.filter(|_| !has_foreign_members) {
        Some(first) => Ownership::Member { parent_topic: first.parent_topic.clone(), join_id: first.id.clone() },
        None => Ownership::Shared,
    };
    Ok((joined.ok().flatten().ok_or_else(not_a_join)?, ownership))
}

/// Reads the records of runs, and each batch only once for all of the `wanted` offsets.
struct Runs<'a> {
    replica: &'a Replica,
    wanted: BTreeSet<u64>,
    known: BTreeMap<u64, Arc<Run>>,
}

impl Runs<'_> {
    /// The job that a link names. If another is at its offset, as after a restore, it is looked up by its id.
    async fn linked(&mut self, address: &StepAddress) -> Result<Option<Job>, Error> {
        let job = self.job_at(address.offset).await?;
        if job.is_some() && !address.event_id.is_empty() {
            let is_named =
                self.run_at(address.offset).await?.is_some_and(|run| run.event_id[..] == address.event_id[..]);
            return Ok(job.filter(|_| is_named));
        }
        let Some(id) = &address.job_id else { return Ok(job) };
        let is_linked = match &job {
            Some(job) if job.first.as_ref().is_some_and(|first| first.id == *id) => true,
            // The result may be retained for longer than the job.
            Some(_) => self.run_at(address.offset).await?.is_none_or(|run| run.id == *id),
            None => false,
        };
        if is_linked {
            return Ok(job);
        }
        let by_id = self.replica.machine.lock().state.jobs().offset_of_id(&job_id_stamp(id));
        match by_id {
            Some(offset) => self.job_at(offset).await,
            None => Ok(None),
        }
    }

    /// The job of which `offset` has a run, a duplicate or a re-appended copy.
    async fn job_at(&mut self, offset: u64) -> Result<Option<Job>, Error> {
        let end = self.replica.group.readable().borrow().next_offset.0;
        if offset >= end {
            return Ok(None);
        }
        let record = self.run_at(offset).await?;
        let latest_run = {
            let state = &self.replica.machine.lock().state;
            let original = |run: Arc<Run>| {
                run.stamp.origin.map(|origin| origin.first).or_else(|| duplicate_of(state.jobs(), offset, &run.stamp))
            };
            state.jobs().latest_run(record.and_then(original).unwrap_or(offset))
        };
        let latest = self.run_at(latest_run).await?;
        let mut job =
            Job { first_run: latest_run, first: latest.clone(), latest_run, latest, has_foreign_members: false };
        for _ in 0..RUN_COUNT_MAX {
            job.has_foreign_members |= job.first.as_ref().is_some_and(|run| run.stamp.foreign_members);
            let earlier = job.first.as_ref().and_then(|run| run.stamp.retry_of).filter(|run| *run < job.first_run);
            let Some(earlier) = earlier else { return Ok(Some(job)) };
            job.first_run = earlier;
            job.first = self.run_at(earlier).await?;
        }
        Ok(Some(Job { first: None, ..job }))
    }

    async fn run_at(&mut self, mut offset: u64) -> Result<Option<Arc<Run>>, Error> {
        let log_start = self.replica.log_start().0;
        if offset < log_start {
            offset = self.replica.machine.lock().state.jobs().current_offset(offset);
        }
        if offset >= log_start && !self.known.contains_key(&offset) {
            self.wanted.insert(offset);
            let batch = read_batch_containing(self.replica, offset).await?;
            self.add(&batch).map_err(|cause| error(ErrorKind::Internal, cause))?;
        }
        Ok(self.known.get(&offset).cloned())
    }

    fn add(&mut self, batch: &Batch) -> Result<(), DecodeError> {
        let stamps = StampIndex::new(&batch.stamps, batch.header.record_count)?;
        records(batch, |index, record| {
            let offset = batch.header.base_offset.0 + u64::from(index);
            if !self.wanted.remove(&offset) {
                return Ok(());
            }
            let stamp = stamps.as_ref().map(|stamps| stamps.read(u64::from(index), |stamp| stamp.job.cloned()));
            let joined = JoinedJobs::from_headers(record.headers()).ok().flatten();
            let run = Run {
                offset,
                id: record.header(JOB_ID_HEADER).unwrap_or("").to_owned(),
                event_id: record.id,
                parent_topic: record
                    .header(PARENT_HEADER)
                    .and_then(JobLink::parse)
                    .map_or("", |it| it.topic)
                    .to_owned(),
                time_ms: batch.header.time_ms,
                stamp: stamp.transpose()?.flatten().unwrap_or_default(),
                member_count: joined.map_or(0, |joined| joined.jobs.len() as u32),
            };
            self.known.insert(offset, Arc::new(run));
            Ok(())
        })
    }
}
