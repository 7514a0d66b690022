//! Joins: follow-up jobs that wait until other jobs have ended (ADR 37).
//!
//! A join is a scheduled job that is due at its timeout, and its headers list the jobs that it waits for. The leader
//! asks their partitions which are still open, and makes the join due when none is. Nothing is counted in replicated
//! state, so no end can be missed or counted twice, and a new leader simply asks again.
//!
//! A member that has handed over ends with its pipeline (ADR 58).
//! A join that waits for a question is left out of the rounds until that has ended (`question_watch.rs`).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use antidote::{Mutex, MutexGuard};
use arqon_proto::{
    JoinedJobs,
    wire::{PipelineState, PipelineStep},
};
use futures_util::{StreamExt, stream};
use roaring::RoaringTreemap;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};

use super::scheduler::Scheduler;
use crate::{Follower, JobsPartition, JobsWait, Replica, Trail, log::records::read_record, pipelines::Ownership};

/// The pause between two rounds of requests grows from the first to the second while no job ends.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The pause while all joins are suspended. The scheduler may move one to another offset without a notification.
const PAUSE_IDLE: Duration = Duration::from_secs(30);
/// While no more jobs are open, a round waits for their results instead of pausing, so that those wake their join.
const AWAITED_COUNT_MAX: u64 = 256;
/// The pause is also this many times as long as the round took, so that large joins take little of a node's time.
const PAUSE_FACTOR: u32 = 8;
/// Limits that pause per open job, because a slow round over few jobs has only waited for a leader.
const PAUSE_PER_JOB_US: u64 = 200;
/// A partition that takes longer to answer does not hold up the other joins.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Jobs in one request, which is answered under the lock of their partition's state.
const REQUEST_JOB_COUNT_MAX: usize = 16_384;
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
pub(super) type JobSet = BTreeMap<JobsPartition, RoaringTreemap>;
type Trails = BTreeMap<(JobsPartition, u64), Trail>;

pub(super) fn subtract(from: &mut JobSet, others: &JobSet) {
    from.retain(|source, jobs| {
        others.get(source).into_iter().for_each(|others| *jobs -= others);
        !jobs.is_empty()
    });
}

fn union<'a>(sets: impl Iterator<Item = &'a JobSet>) -> JobSet {
    let mut all = JobSet::new();
    for (source, jobs) in sets.flatten() {
        match all.get_mut(source) {
            Some(known) => known.extend(jobs),
            None => _ = all.insert(source.clone(), jobs.clone()),
        }
    }
    all
}

/// The joins that the leader has read, by offset.
#[derive(Default)]
pub(crate) struct Joins {
    by_offset: Mutex<BTreeMap<u64, Join>>,
    /// A join has begun to wait for a question.
    pub(super) suspended: Notify,
    /// A join no longer does.
    resumed: Notify,
}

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
    /// The open members and steps that wait for an answer. While there is one, the join is suspended.
    questions: JobSet,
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

    fn is_suspended(&self) -> bool {
        !self.questions.is_empty()
    }

    fn recheck_once(&mut self) {
        if self.has_ended() && !std::mem::replace(&mut self.is_rechecked, true) {
            self.open = self.members.clone();
        }
    }
}

impl Joins {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Join>> {
        self.by_offset.lock()
    }

    /// How many jobs of the join at `offset` were open at the last check, and how many it has.
    pub(crate) fn counts(&self, offset: u64) -> Option<(u64, usize)> {
        self.lock().get(&offset).map(|join| (join.open_count(), join.job_count))
    }

    /// The open jobs of the joins that are not suspended.
    fn active_count(&self) -> u64 {
        self.lock().values().filter(|join| !join.is_suspended()).map(Join::open_count).sum()
    }

    /// Whether the join at `offset` was waiting for a question at the last check.
    pub(crate) fn awaits_answer(&self, offset: u64) -> bool {
        self.lock().get(&offset).is_some_and(Join::is_suspended)
    }

    /// The offsets of all such joins.
    pub(crate) fn awaiting_answers(&self) -> RoaringTreemap {
        self.lock().iter().filter(|(_, join)| join.is_suspended()).map(|(offset, _)| *offset).collect()
    }

    /// All that the suspended joins wait for.
    pub(super) fn questions(&self) -> JobSet {
        union(self.lock().values().map(|join| &join.questions))
    }

    /// Returns the joins that wait for one of these jobs to the rounds.
    pub(super) fn resume(&self, source: &JobsPartition, ended: &RoaringTreemap) {
        for join in self.lock().values_mut() {
            if join.questions.get(source).is_some_and(|own| !own.is_disjoint(ended)) {
                join.questions.clear();
            }
        }
        self.resumed.notify_one();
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
        let awaits_results = (has_new || pause == PAUSE_MIN) && joins.active_count() <= AWAITED_COUNT_MAX;
        let results_ms = if awaits_results { PAUSE_MIN.as_millis() as u32 } else { 0 };
        let mut has_progress = ask(&replica, &joins, JobsWait { results_ms, ..Default::default() }).await || has_new;
        while Box::pin(follow(&replica, &joins, &mut trails)).await {
            has_progress = true;
            if started_at.elapsed() >= FOLLOW_TIME {
                break;
            }
        }
        suspend(&replica, &joins, &trails);
        let ready: Vec<u64> =
            joins.lock().iter().filter(|(_, join)| join.has_ended()).map(|(offset, _)| *offset).collect();
        let took = started_at.elapsed();
        if !ready.is_empty() {
            scheduler.make_due(&ready).await;
        }
        pause = if has_progress || !ready.is_empty() { PAUSE_MIN } else { (pause + pause / 4).min(PAUSE_MAX) };
        if awaits_results && pause == PAUSE_MIN && joins.lock().len() as u64 <= AWAITED_COUNT_MAX {
            continue;
        }
        let open_count: u64 = joins.lock().values().map(Join::open_count).sum();
        let waiting_count = replica.machine.lock().state.jobs().joins().len();
        let is_idle = joins.awaiting_answers().len() == waiting_count;
        let limit = Duration::from_micros(open_count * PAUSE_PER_JOB_US).min(ANSWER_TIMEOUT);
        sleep(PAUSE_MIN.max((took * PAUSE_FACTOR).min(limit))).await;
        // A new join is looked at without the rest of the pause.
        tokio::select! {
            biased;
            Ok(()) = scheduled.changed() => {}
            () = joins.resumed.notified() => {}
            () = sleep(if is_idle { PAUSE_IDLE } else { pause - PAUSE_MIN }) => {}
        }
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
async fn ask(replica: &Replica, joins: &Joins, wait: JobsWait) -> bool {
    let open = union(joins.lock().values().filter(|join| !join.is_suspended()).map(|join| &join.open));
    let requests = open.into_iter().map(|(source, jobs)| ended_among(replica, source, jobs, wait));
    let answers: Vec<_> = stream::iter(requests).buffer_unordered(CONCURRENT_COUNT).collect().await;
    let mut ended = JobSet::new();
    let mut handed_over = JobSet::new();
    for (source, mut jobs, handover_end) in answers.into_iter().flatten() {
        ended.insert(source.clone(), jobs.clone());
        jobs.remove_range(handover_end..);
        handed_over.extend((!jobs.is_empty()).then_some((source, jobs)));
    }
    for join in joins.lock().values_mut().filter(|join| !join.is_suspended()) {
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
    wait: JobsWait,
) -> Option<(JobsPartition, RoaringTreemap, u64)> {
    let mut ended = RoaringTreemap::new();
    while !jobs.is_empty() {
        let asked: RoaringTreemap = jobs.iter().take(REQUEST_JOB_COUNT_MAX).collect();
        jobs -= &asked;
        let JobsPartition { topic, topic_id, partition } = source.clone();
        let answer = replica.services.open_jobs(replica.topic.tenant.clone(), topic, topic_id, partition, &asked, wait);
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

/// Suspends the joins that have an open question among their members, or as the last step of a member.
fn suspend(replica: &Replica, joins: &Joins, trails: &Trails) {
    let has_questions = |source: &JobsPartition| replica.services.has_questions(&replica.topic.tenant, &source.topic);
    let mut by_member = BTreeMap::<&JobsPartition, BTreeMap<u64, &PipelineStep>>::new();
    for ((source, member), trail) in trails.iter().filter(|(_, trail)| trail.state() == Some(PipelineState::Open)) {
        by_member.entry(source).or_default().extend(trail.last().filter(|it| it.awaits_answer).map(|it| (*member, it)));
    }
    by_member.retain(|_, steps| !steps.is_empty());
    for join in joins.lock().values_mut().filter(|join| !join.is_suspended()) {
        let asked = join.open.iter().filter(|(source, _)| has_questions(source));
        join.questions = asked.map(|(source, jobs)| (source.clone(), jobs.clone())).collect();
        for (source, members) in &join.followed {
            let Some(steps) = by_member.get(source) else { continue };
            for step in members.iter().filter_map(|member| steps.get(&member)) {
                let at = JobsPartition { topic: step.topic.clone(), partition: step.partition, ..Default::default() };
                join.questions.entry(at).or_default().insert(step.offset);
            }
        }
        if join.is_suspended() {
            joins.suspended.notify_one();
        }
    }
}

/// A join needs all of its pipelines to end, so the later ones can wait for their turn.
fn select_trails(joins: &Joins, trails: &mut Trails) {
    let joins = joins.lock();
    let following = Vec::from_iter(joins.values().filter(|join| !join.followed.is_empty() && !join.is_suspended()));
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
