//! Reads the recorded steps of jobs from the control entries that the step index names.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use arqon_proto::{
    limits,
    wire::{self, JobsCommand, StepEntries, StepRecord, StepState},
};
use arqon_spine_core::{
    error::{Error, invalid},
    state::REPLAY_GROUP,
};
use prost::Message;
use tokio::time::Instant;

use super::{describe::describe, job_log::jobs_command_in, listing::SCAN_TIME_MAX};
use crate::Replica;

/// Entries read at a time, in bytes.
const READ_SIZE: usize = 1 << 20;
/// A page ends once its steps have this many bytes.
const PAGE_SIZE_MAX: usize = 1 << 20;

/// Which steps a request asks for.
struct Wanted {
    jobs: Range<u64>,
    /// That of a replay, or empty for the live ones.
    replay_group: String,
    /// Live groups that work on the same jobs beside the wanted one.
    other_groups: BTreeSet<String>,
}

impl Wanted {
    fn has(&self, job: u64, group: &str) -> bool {
        let is_live = !group.starts_with(REPLAY_GROUP) && !self.other_groups.contains(group);
        self.jobs.contains(&job) && if self.replay_group.is_empty() { is_live } else { group == self.replay_group }
    }
}

/// Reads one page. See [`wire::ReadSteps`].
pub(crate) async fn read(replica: &Replica, request: &wire::ReadSteps) -> Result<wire::StepPage, Error> {
    if request.count > limits::STEP_JOB_COUNT_MAX {
        let max = limits::STEP_JOB_COUNT_MAX;
        return Err(invalid("count", format_args!("count is {}, the limit is {max}", request.count)));
    }
    // A worker would repeat the steps that a deposed leader does not know.
    replica.confirm_leader().await?;
    let mut page = wire::StepPage { has_values: !request.omits_values, ..Default::default() };
    let mut first = request.offset;
    // The jobs of load tests and pipeline replays are in no log.
    if request.count == 0 && first < replica.group.readable().borrow().next_offset.0 {
        let job = describe(replica, first).await?;
        first = job.offset;
        page.is_gone = job.state() == wire::JobState::Gone;
        page.job_id = job.job_id;
    }
    if page.is_gone {
        return Ok(page);
    }
    let wanted = {
        let state = &replica.machine.lock().state;
        let is_other = |group: &&str| !request.group.is_empty() && *group != request.group;
        let jobs = first..first.saturating_add(request.count.max(1).into());
        page.next_job = state.step_index().next_job(jobs.end).filter(|_| request.count > 0);
        Wanted {
            jobs,
            replay_group: if request.replay_id.is_empty() {
                String::new()
            } else {
                format!("{REPLAY_GROUP}{}", request.replay_id)
            },
            other_groups: state.live_queues().map(|(group, _)| group).filter(is_other).map(str::to_owned).collect(),
        }
    };
    let located = locate(replica, &wanted).await?;
    fill(replica, &mut page, &wanted, &located, request.cursor).await?;
    Ok(page)
}

/// The entries with wanted steps.
#[derive(Default)]
struct Located {
    entries: BTreeSet<u64>,
    /// By job and group: the count and the entry of the latest checkpoint.
    checkpoints: BTreeMap<(u64, String), (u32, u64)>,
}

impl Located {
    fn add(&mut self, job: &StepEntries) {
        self.entries.extend(&job.entries);
        if job.checkpoint > 0 {
            let latest = self.checkpoints.entry((job.job, job.group.clone())).or_default();
            *latest = (job.checkpoint_count, job.checkpoint).max(*latest);
        }
    }

    fn is_replaced(&self, step: &StepRecord, entry: u64) -> bool {
        step.state() == StepState::Checkpoint
            && self.checkpoints.get(&(step.job, step.group.clone())) != Some(&(step.checkpoint_count, entry))
    }
}

async fn locate(replica: &Replica, wanted: &Wanted) -> Result<Located, Error> {
    let mut located = Located::default();
    let (flushed, trimmed) = {
        let state = &replica.machine.lock().state;
        let index = state.step_index();
        index.recent(wanted.jobs.clone()).filter(|it| wanted.has(it.job, &it.group)).for_each(|it| located.add(it));
        let flushed = BTreeSet::from_iter(index.flushed(&wanted.replay_group, wanted.jobs.clone()));
        (flushed, state.log_start().map_or(0, |start| start.index))
    };
    for entry in flushed {
        for (_, command) in commands_in(replica, entry..entry + 1).await? {
            command.step_index.iter().filter(|it| wanted.has(it.job, &it.group)).for_each(|it| located.add(it));
        }
    }
    located.entries.extend(located.checkpoints.values().map(|(_, entry)| *entry));
    located.entries.retain(|entry| *entry > trimmed);
    Ok(located)
}

/// Adds the steps from the entry `next` on, until the page is full or time is up.
async fn fill(
    replica: &Replica,
    page: &mut wire::StepPage,
    wanted: &Wanted,
    located: &Located,
    mut next: u64,
) -> Result<(), Error> {
    let deadline = Instant::now() + SCAN_TIME_MAX;
    let mut size = 0;
    while let Some(&first) = located.entries.range(next..).next() {
        if size >= PAGE_SIZE_MAX || Instant::now() >= deadline {
            page.cursor = Some(first);
            break;
        }
        let count = located.entries.range(first..).zip(first..).take_while(|(entry, index)| *entry == index).count();
        for (entry, command) in commands_in(replica, first..first + count as u64).await? {
            let is_wanted = |step: &StepRecord| wanted.has(step.job, &step.group) && !located.is_replaced(step, entry);
            for mut step in command.steps.into_iter().filter(is_wanted) {
                if !page.has_values {
                    step = StepRecord { arguments: None, value: None, ..step };
                }
                size += step.encoded_len();
                page.steps.push(step);
            }
            next = entry + 1;
        }
    }
    Ok(())
}

/// The commands of the first one or more of these entries, each with its index.
async fn commands_in(replica: &Replica, entries: Range<u64>) -> Result<Vec<(u64, JobsCommand)>, Error> {
    let read = replica.read_entries(entries, READ_SIZE).await?;
    if read.is_empty() {
        return Err(replica.not_leader());
    }
    read.iter().map(|entry| Ok((entry.header.index.0, jobs_command_in(entry)?))).collect()
}

#[cfg(test)]
#[expect(clippy::disallowed_types, reason = "the test helpers report wire error codes")]
mod tests {
    use arqon_proto::Session;
    use wire::{ErrorCode, LeaseRef};

    use super::*;
    use crate::{
        Partition, StepValues,
        tests::{
            cluster::{Cluster, JOBS, code},
            queue::{nack, put_jobs, take},
        },
    };

    /// Stores steps of these jobs. A lease overrides the job.
    async fn store(jobs: &Partition, lease: Option<LeaseRef>, of_jobs: Range<u64>) -> Result<(), Error> {
        let steps = of_jobs.map(|job| StepRecord { job, group: "g".into(), ..Default::default() });
        let request = wire::StoreSteps { group: "g".into(), lease, ..Default::default() };
        jobs.store_steps(&Session::default(), request, StepValues::new(steps.collect())?).await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn only_the_current_lease_stores_steps() {
        let cluster = Cluster::start(1).await;
        let jobs = cluster.leader(JOBS).await;
        put_jobs(&jobs, 1).await;
        let store_as = |attempt| store(&jobs, Some(LeaseRef { offset: 0, attempt }), 7..8);
        let first = take(&jobs, 1).await;
        store_as(1).await.unwrap();
        jobs.nack(nack(&first, 0)).await.unwrap();
        assert_eq!(code(store_as(1).await), ErrorCode::LeaseLost);
        take(&jobs, 1).await;
        assert_eq!(code(store_as(1).await), ErrorCode::LeaseLost);
        store_as(2).await.unwrap();
        let steps = jobs.read_steps(&wire::ReadSteps::default()).await.unwrap().steps;
        assert_eq!(Vec::from_iter(steps.iter().map(|step| (step.job, step.attempt))), [(0, 1), (0, 2)]);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_read_after_a_flush_touches_only_the_entries_of_its_job() {
        let mut cluster = Cluster::start(1).await;
        let jobs = cluster.leader(JOBS).await;
        put_jobs(&jobs, 1).await;
        // The first group also waits for the format to be recorded.
        take(&jobs, 1).await;
        for of_jobs in [0..1, 1..2, 0..2, 1..3_000, 1..2, 0..1] {
            store(&jobs, None, of_jobs).await.unwrap();
        }
        drop(jobs);
        cluster.restart().await;
        let jobs = cluster.leader(JOBS).await;
        assert_eq!(jobs.read_steps(&wire::ReadSteps::default()).await.unwrap().steps.len(), 3);
        assert_eq!(jobs.replica().machine.lock().state.step_index().flushed("g", 0..1).count(), 1);
        let wanted = Wanted { jobs: 0..1, replay_group: String::new(), other_groups: BTreeSet::new() };
        assert_eq!(locate(jobs.replica(), &wanted).await.unwrap().entries.len(), 3);
    }
}
