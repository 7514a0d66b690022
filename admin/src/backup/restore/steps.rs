//! Stores the recorded steps of a backup under the new offsets of their jobs.
//!
//! Retention needs the steps to follow their jobs in the log, so the queue is paused until both are written.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;

use arqon_proto::{
    LARGE_PAYLOAD_HEADER, Record, decode_stamps,
    wire::{self, StepRecord, StepState},
};
use prost::Message;

use super::references::References;
use crate::backup::manifest::{Manifest, Partition};
use crate::backup::{segment::batches, steps::artifacts_of, topic::TopicClient};
use crate::{Control, Error, Progress, ProgressFn};

/// A request takes no more steps than fit in this many bytes, but at least one.
const REQUEST_SIZE: usize = 512 << 10;
/// Paused along with the queue, so that the next run of an interrupted restore can tell that from an administrator's pause.
const MARKER_GROUP: &str = "arqonbus-restore";

/// Which steps of a backup are restored.
#[derive(Default)]
pub(super) struct RestoredSteps {
    /// By partition: the original offset of each job with steps, and its offset in the backup.
    jobs: Vec<HashMap<u64, u64>>,
    pub has_large_values: bool,
    /// The jobs that can still run and lack an artifact, each with that problem.
    pub problems: BTreeMap<(u32, u64), String>,
}

impl RestoredSteps {
    /// With `all_jobs`, the jobs that had ended start from scratch.
    pub(super) fn select(dir: &Path, manifest: &Manifest, all_jobs: bool) -> Result<Self, Error> {
        let mut selected = Self::default();
        for saved in &manifest.partitions {
            let mut jobs = HashMap::new();
            if let Some(file) = &saved.steps {
                let links = Links::read(dir, saved)?;
                for step in file.read(dir)? {
                    let step = step?;
                    let is_open = !saved.has_ended(step.job) || links.retried_by_open_jobs.contains(&step.job);
                    let offset = links.copies.get(&step.job).copied().unwrap_or(step.job);
                    if (is_open || !all_jobs)
                        && (saved.first_offset()..saved.end_offset().unwrap_or(0)).contains(&offset)
                    {
                        jobs.insert(step.job, offset);
                        let may_run = is_open || saved.dead_letters.contains_key(&step.job);
                        selected.inspect(manifest, &step, (saved.partition, offset), may_run);
                    }
                }
            }
            selected.jobs.push(jobs);
        }
        Ok(selected)
    }

    fn inspect(&mut self, manifest: &Manifest, step: &StepRecord, job: (u32, u64), may_run: bool) {
        let mut values = step.arguments.iter().chain(&step.value);
        self.has_large_values |= values.any(|value| value.headers.contains_key(LARGE_PAYLOAD_HEADER));
        if let Some(name) =
            artifacts_of(step).iter().find(|name| may_run && !manifest.artifacts.contains(&name.sha256()))
        {
            self.problems.insert(job, format!("has a step that references {name}, which is not in the backup"));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.jobs.iter().all(HashMap::is_empty)
    }

    /// Whether the job with this partition and original offset has any.
    pub(super) fn has(&self, (partition, job): (u32, u64)) -> bool {
        self.jobs.get(partition as usize).is_some_and(|jobs| jobs.contains_key(&job))
    }

    /// Stores those that the queue lacks. All jobs must be written.
    pub(super) async fn write(&self, references: &mut References<'_>) -> Result<(), Error> {
        let description = references.target.topic.clone();
        let topic = TopicClient::new(references.client, &description);
        for (saved, jobs) in references.target.manifest.partitions.iter().zip(&self.jobs) {
            let Some(file) = saved.steps.as_ref().filter(|_| !jobs.is_empty()) else { continue };
            let partition = saved.partition;
            let start = topic.start(partition).await?;
            let stored = stored_steps(&topic, partition).await?;
            let mut request = Vec::new();
            let mut size = 0;
            for step in file.read(references.dir)? {
                let mut step = step?;
                let offset = jobs.get(&step.job).and_then(|offset| references.target.offset((partition, *offset)));
                let Some(offset) = offset.filter(|offset| *offset >= start) else { continue };
                step.job = offset;
                if stored.get(&identity(&step)) >= Some(&step.checkpoint_count) {
                    continue;
                }
                link_value(references, &mut step.arguments).await?;
                step.is_altered |= !link_value(references, &mut step.value).await?;
                if !request.is_empty() && size + step.encoded_len() > REQUEST_SIZE {
                    topic.store_steps(partition, std::mem::take(&mut request)).await?;
                    size = 0;
                }
                size += step.encoded_len();
                request.push(step);
            }
            if !request.is_empty() {
                topic.store_steps(partition, request).await?;
            }
        }
        Ok(())
    }
}

/// How the jobs of a partition refer to each other, by their original offsets.
#[derive(Default)]
struct Links {
    /// Where the backup has a scheduled job whose first record it lacks.
    copies: HashMap<u64, u64>,
    /// The runs whose steps an open job may reuse.
    retried_by_open_jobs: BTreeSet<u64>,
}

impl Links {
    fn read(dir: &Path, saved: &Partition) -> Result<Self, Error> {
        let mut links = Self::default();
        let mut retries = Vec::new();
        for batch in batches(dir, &saved.segments) {
            let batch = batch?;
            let stamps = decode_stamps(&batch.stamps, batch.header.record_count).map_err(Error::failed)?;
            for (offset, stamp) in (batch.header.base_offset.0..).zip(stamps.iter().flat_map(wire::Stamps::iter)) {
                let Some(job) = stamp.job else { continue };
                if let Some(origin) = job.origin.filter(|origin| origin.offset < saved.first_offset()) {
                    links.copies.insert(origin.first, offset);
                }
                retries.extend(job.retry_of.map(|run| (job.origin.map_or(offset, |origin| origin.first), run)));
            }
        }
        for (retry, run) in retries.into_iter().rev() {
            if !saved.has_ended(retry) || links.retried_by_open_jobs.contains(&retry) {
                links.retried_by_open_jobs.insert(run);
            }
        }
        Ok(links)
    }
}

/// The same for two copies of a record, and for all checkpoints of a job in one group.
type Identity = (u64, String, u64, u32, i32);

fn identity(step: &StepRecord) -> Identity {
    match step.state() {
        StepState::Checkpoint => (step.job, step.group.clone(), 0, 0, step.state),
        _ => (step.job, String::new(), step.attempt_id, step.number, step.state),
    }
}

/// What an earlier run has stored, each with its count of checkpoints.
async fn stored_steps(topic: &TopicClient<'_>, partition: u32) -> Result<HashMap<Identity, u32>, Error> {
    let mut stored = HashMap::new();
    let mut request = topic.steps_from(partition, 0, true);
    while let Some(page) = topic.next_steps(&mut request).await? {
        stored.extend(page.iter().map(|step| (identity(step), step.checkpoint_count)));
    }
    Ok(stored)
}

/// Points a value at restored artifacts. If the backup lacks its payload, removes it and returns false.
async fn link_value(references: &mut References<'_>, value: &mut Option<Box<wire::Event>>) -> Result<bool, Error> {
    let Some(event) = value.take() else { return Ok(true) };
    let is_large = event.headers.contains_key(LARGE_PAYLOAD_HEADER);
    let mut record =
        Record { payload: event.payload, headers: event.headers.into_iter().collect(), ..Default::default() };
    references.link_artifacts(&mut record).await?;
    let event =
        wire::Event { payload: record.payload, headers: record.headers.into_iter().collect(), ..Default::default() };
    *value = (!is_large || event.headers.contains_key(LARGE_PAYLOAD_HEADER)).then(|| event.into());
    Ok(value.is_some())
}

/// The paused groups of each partition. An empty name stands for all groups.
async fn paused_groups(control: &mut Control, topic: &wire::TopicDescription) -> Result<Vec<Vec<String>>, Error> {
    let request = control.request(wire::DescribeTopic { topic: topic.topic.clone() });
    let leaders = control.client().describe_topic(request).await?.into_inner().leaders;
    if leaders.len() < topic.partitions.len() {
        return Err(Error::failed("a partition's leader does not respond; run the restore again").at(&topic.topic));
    }
    Ok(leaders.into_iter().map(|leader| leader.paused).collect())
}

/// Pauses the queue, unless it is paused already.
pub(super) async fn pause(control: &mut Control, topic: &wire::TopicDescription) -> Result<(), Error> {
    if !paused_groups(control, topic).await?.iter().all(|groups| groups.iter().any(String::is_empty)) {
        set_paused(control, topic, MARKER_GROUP, true).await?;
        set_paused(control, topic, "", true).await?;
    }
    Ok(())
}

/// Undoes [`pause`], also that of an earlier run.
pub(super) async fn resume(
    control: &mut Control,
    topic: &wire::TopicDescription,
    progress: ProgressFn<'_>,
) -> Result<(), Error> {
    let mut groups = BTreeSet::from_iter(paused_groups(control, topic).await?.concat());
    if !groups.remove(MARKER_GROUP) {
        return Ok(());
    }
    let Some(group) = groups.iter().find(|group| !group.is_empty()) else {
        return set_paused(control, topic, "", false).await;
    };
    let name = &topic.topic;
    progress(Progress::Warning(format!(
        "{name} stays paused, because `arqon queue resume {name}` also resumes its paused group {group}"
    )));
    set_paused(control, topic, MARKER_GROUP, false).await
}

/// An empty `group` stands for all.
pub(super) async fn set_paused(
    control: &mut Control,
    topic: &wire::TopicDescription,
    group: &str,
    paused: bool,
) -> Result<(), Error> {
    let request =
        control.request(wire::PauseQueueRequest { topic: topic.topic.clone(), group: group.to_owned(), paused });
    control.client().pause_queue(request).await?;
    Ok(())
}
