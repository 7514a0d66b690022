//! Joins: follow-up jobs that wait until other jobs have ended (ADR 37).
//!
//! A join is a scheduled job that is due at its timeout, and its headers list the jobs that it waits for. The leader
//! asks their partitions which are still open, and makes the join due when none is. Nothing is counted in replicated
//! state, so no end can be missed or counted twice, and a new leader simply asks again.
//!
//! A member that has handed over ends with its pipeline (ADR 58).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use antidote::{Mutex, MutexGuard};
use arqon_proto::{JoinedJobs, wire::PipelineState};
use futures_util::{StreamExt, stream};
use roaring::RoaringTreemap;
use tokio::time::{Instant, sleep, timeout};

use super::scheduler::Scheduler;
use crate::{Follower, JobsPartition, Replica, Trail, log::records::read_record, pipelines::Ownership};

/// The pause between two rounds of questions grows from the first to the second while no job ends.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The pause is also this many times as long as the round took, so that large joins take little of a node's time.
const PAUSE_FACTOR: u32 = 8;
/// Limits that pause per open job, because a slow round over few jobs has only waited for a leader.
const PAUSE_PER_JOB_US: u64 = 200;
/// A partition that takes longer to answer does not hold up the other joins.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Jobs in one question, which is answered under the lock of their partition's state.
const QUESTION_JOB_COUNT_MAX: usize = 16_384;
const CONCURRENT_COUNT: usize = 32;
/// Joins read from the log in one round.
const LOAD_COUNT_MAX: usize = 256;
/// With this many open jobs in memory, later joins wait for the earlier ones.
const TRACKED_COUNT_MAX: u64 = 20_000_000;
/// Pipelines that are followed at a time. They are divided among the joins, because one may wait for another.
const TRAIL_COUNT_MAX: usize = 2_000;
/// How long one round follows pipelines.
const FOLLOW_TIME: Duration = Duration::from_millis(500);

/// Original offsets. Holds no empty set.
type JobSet = BTreeMap<JobsPartition, RoaringTreemap>;
type Trails = BTreeMap<(JobsPartition, u64), Trail>;

fn subtract(from: &mut JobSet, others: &JobSet) {
    from.retain(|source, jobs| {
        others.get(source).into_iter().for_each(|others| *jobs -= others);
        !jobs.is_empty()
    });
}

/// The joins that the leader has read, by offset.
#[derive(Default)]
pub(crate) struct Joins(Mutex<BTreeMap<u64, Join>>);

#[derive(Default)]
struct Join {
    job_count: usize,
    /// Without those whose pipelines have succeeded.
    members: JobSet,
    /// Jobs that ended early may have been retried since, so all are asked about once more.
    is_rechecked: bool,
    open: JobSet,
    /// Members that have ended themselves, but may have handed over to a step that has not.
    followed: JobSet,
}

impl Join {
    fn new(JoinedJobs { topic, topic_id, jobs }: JoinedJobs) -> Self {
        let mut open = BTreeMap::<u32, RoaringTreemap>::new();
        jobs.iter().for_each(|(partition, offset)| _ = open.entry(*partition).or_default().insert(*offset));
        let open = open.into_iter().map(|(partition, jobs)| {
            (JobsPartition { topic: topic.clone(), topic_id: topic_id.clone(), partition }, jobs)
        });
        let members: BTreeMap<_, _> = open.collect();
        Self { job_count: jobs.len(), open: members.clone(), members, ..Default::default() }
    }

    fn open_count(&self) -> u64 {
        self.open.values().chain(self.followed.values()).map(RoaringTreemap::len).sum()
    }

    fn has_ended(&self) -> bool {
        self.open.is_empty() && self.followed.is_empty()
    }

    fn recheck_once(&mut self) {
        if self.has_ended() && !std::mem::replace(&mut self.is_rechecked, true) {
            self.open = self.members.clone();
        }
    }
}

impl Joins {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Join>> {
        self.0.lock()
    }

    /// How many jobs of the join at `offset` were open at the last check, and how many it has.
    pub(crate) fn counts(&self, offset: u64) -> Option<(u64, usize)> {
        self.lock().get(&offset).map(|join| (join.open_count(), join.job_count))
    }
}

/// Makes joins due for as long as this replica leads.
pub(crate) async fn release_joins(replica: Arc<Replica>, joins: Arc<Joins>, scheduler: Scheduler) {
    let _forgets = ForgetJoins(&joins);
    let mut scheduled = replica.machine.scheduled();
    let mut pause = PAUSE_MIN;
    let mut trails = Trails::new();
    loop {
        scheduled.borrow_and_update();
        let started_at = Instant::now();
        let has_new = load(&replica, &joins).await;
        if replica.machine.lock().state.jobs().joins().is_empty() {
            trails.clear();
            if scheduled.changed().await.is_err() {
                return;
            }
            continue;
        }
        let mut has_progress = ask(&replica, &joins).await || has_new;
        while Box::pin(follow(&replica, &joins, &mut trails)).await {
            has_progress = true;
            if started_at.elapsed() >= FOLLOW_TIME {
                break;
            }
        }
        let ready: Vec<u64> =
            joins.lock().iter().filter(|(_, join)| join.has_ended()).map(|(offset, _)| *offset).collect();
        let took = started_at.elapsed();
        if !ready.is_empty() {
            scheduler.make_due(&ready).await;
        }
        pause = if has_progress || !ready.is_empty() { PAUSE_MIN } else { (pause + pause / 4).min(PAUSE_MAX) };
        let open_count: u64 = joins.lock().values().map(Join::open_count).sum();
        let limit = Duration::from_micros(open_count * PAUSE_PER_JOB_US).min(ANSWER_TIMEOUT);
        sleep(PAUSE_MIN.max((took * PAUSE_FACTOR).min(limit))).await;
        // A new join is looked at without the rest of the pause.
        let _ = timeout(pause - PAUSE_MIN, scheduled.changed()).await;
    }
}

/// Frees the joins' memory when the term ends.
struct ForgetJoins<'a>(&'a Joins);

impl Drop for ForgetJoins<'_> {
    fn drop(&mut self) {
        self.0.lock().clear();
    }
}

/// Drops the joins that no longer wait, and reads new ones. Returns whether it read any.
async fn load(replica: &Replica, joins: &Joins) -> bool {
    let waiting = replica.machine.lock().state.jobs().joins().clone();
    let (new, mut tracked_count) = {
        let mut joins = joins.lock();
        joins.retain(|offset, _| waiting.contains(*offset));
        let new: Vec<u64> = waiting.iter().filter(|offset| !joins.contains_key(offset)).take(LOAD_COUNT_MAX).collect();
        (new, joins.values().map(Join::open_count).sum::<u64>())
    };
    let mut has_new = false;
    for offset in new {
        if tracked_count >= TRACKED_COUNT_MAX {
            break;
        }
        // A record that cannot be read now is tried again in the next round.
        let Ok(record) = read_record(replica, offset).await else { continue };
        let headers = record.headers.iter().map(|(name, value)| (&**name, &**value));
        let join = JoinedJobs::from_headers(headers).ok().flatten().map(Join::new).unwrap_or_default();
        tracked_count += join.open_count();
        has_new = joins.lock().insert(offset, join).is_none();
    }
    has_new
}

/// Asks which of the joins' jobs have ended, and removes those. Returns whether there were any.
async fn ask(replica: &Replica, joins: &Joins) -> bool {
    let mut open = JobSet::new();
    for (source, jobs) in joins.lock().values().flat_map(|join| &join.open) {
        *open.entry(source.clone()).or_default() |= jobs;
    }
    let questions = open.into_iter().map(|(source, jobs)| ended_among(replica, source, jobs));
    let answers: Vec<_> = stream::iter(questions).buffer_unordered(CONCURRENT_COUNT).collect().await;
    let mut ended = JobSet::new();
    let mut handed_over = JobSet::new();
    for (source, mut jobs, handover_end) in answers.into_iter().flatten() {
        ended.insert(source.clone(), jobs.clone());
        jobs.remove_range(handover_end..);
        handed_over.extend((!jobs.is_empty()).then_some((source, jobs)));
    }
    for join in joins.lock().values_mut() {
        let is_partial = join.open != join.members;
        for (source, jobs) in &join.open {
            if let Some(own) = handed_over.get(source).map(|all| all & jobs).filter(|own| !own.is_empty()) {
                *join.followed.entry(source.clone()).or_default() |= own;
            }
        }
        subtract(&mut join.open, &ended);
        if is_partial {
            join.recheck_once();
        }
    }
    !ended.is_empty()
}

/// Those of `jobs` that their partition reports as ended, if any, and the offset before which they may have handed over.
async fn ended_among(
    replica: &Replica,
    source: JobsPartition,
    mut jobs: RoaringTreemap,
) -> Option<(JobsPartition, RoaringTreemap, u64)> {
    let mut ended = RoaringTreemap::new();
    while !jobs.is_empty() {
        let asked: RoaringTreemap = jobs.iter().take(QUESTION_JOB_COUNT_MAX).collect();
        jobs -= &asked;
        let JobsPartition { topic, topic_id, partition } = source.clone();
        let answer = replica.services.open_jobs(replica.topic.tenant.clone(), topic, topic_id, partition, &asked);
        let Ok(Ok(open)) = timeout(ANSWER_TIMEOUT, answer).await else { break };
        ended |= asked - open;
    }
    if ended.is_empty() {
        return None;
    }
    let handover_end = Follower::new(&*replica.services, &replica.topic.tenant).handover_end(&source).await?;
    Some((source, ended, handover_end))
}

/// Follows the first pipelines of each join, and removes those that have ended. Returns whether there were any.
async fn follow(replica: &Replica, joins: &Joins, trails: &mut Trails) -> bool {
    select_trails(joins, trails);
    if trails.is_empty() {
        return false;
    }
    Follower::new(&*replica.services, &replica.topic.tenant).advance(trails.values_mut().collect(), FOLLOW_TIME).await;
    let mut ended = JobSet::new();
    let mut succeeded = JobSet::new();
    for ((source, job), trail) in trails.iter().filter(|(_, trail)| trail.has_ended()) {
        ended.entry(source.clone()).or_default().insert(*job);
        if trail.state() == Some(PipelineState::Succeeded) {
            succeeded.entry(source.clone()).or_default().insert(*job);
        }
    }
    trails.retain(|_, trail| !trail.has_ended());
    for join in joins.lock().values_mut().filter(|join| !join.followed.is_empty()) {
        subtract(&mut join.followed, &ended);
        subtract(&mut join.members, &succeeded);
        join.recheck_once();
    }
    !ended.is_empty()
}

/// A join needs all of its pipelines to end, so the later ones can wait for their turn.
fn select_trails(joins: &Joins, trails: &mut Trails) {
    let joins = joins.lock();
    let following = Vec::from_iter(joins.values().filter(|join| !join.followed.is_empty()));
    let mut earlier = std::mem::take(trails);
    for join in &following {
        let jobs = join.followed.iter().flat_map(|(source, jobs)| jobs.iter().map(move |job| (source.clone(), job)));
        for job in jobs.take(TRAIL_COUNT_MAX.div_ceil(following.len())) {
            trails.entry(job).or_insert_with_key(|job| {
                earlier.remove(job).unwrap_or_else(|| Trail::at(job.0.clone(), job.1, Ownership::Root))
            });
        }
    }
}
