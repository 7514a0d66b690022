//! Creates a topic and writes a backup into it.
//!
//! The events are written by one idempotent producer. Its ID is derived from the backup and the topic name, and its
//! sequence numbers start at 0 in each partition. An interrupted restore can therefore be rerun: events already in the
//! topic are recognized by that ID and are not written twice.

mod fired;
mod grown_queue;
mod merge;
mod message_size;
mod references;
mod restored;
mod rewrite;
mod steps;
mod timestamps;
mod writer;

use std::collections::{BTreeSet, HashMap};
use std::path::{Path, PathBuf};

use arqon_proto::{
    DecodeError, Feature, LARGE_PAYLOAD_HEADER, TopicClass, artifacts_topic_of, limits, records, results_topic_of, wire,
};
use arqon_sdk::{Client, Event};
use tokio::task::block_in_place;

use self::references::{References, header};
use self::restored::Restored;
use self::steps::RestoredSteps;
use self::writer::{PartitionWriter, Piece, pieces};
use super::manifest::{COMPLETE_VERSION_MIN, Manifest, Partition};
use super::segment::{batches, verify};
use super::{artifacts, dead_letters, topic::TopicClient};
use crate::settings::{Schedule, TopicSettings};
use crate::{Control, Error, Progress, ProgressFn};

/// The bytes that a log needs in addition to the events of a backup.
const LOG_OVERHEAD: u64 = 1 << 20;
/// The fewest replicas with which a topic survives the loss of a node.
const REPLICATION_SAFE: usize = 3;

/// How to restore a backup.
#[derive(Clone, Debug, Default)]
pub struct RestoreOptions {
    /// The name of the topic to create. By default, the original name.
    pub topic: Option<String>,
    /// The replication factor. By default, that of the original topic.
    pub replication: Option<u32>,
    /// Whether to accept an unfinished backup, and restore each partition up to where the backup stopped.
    pub allow_unfinished: bool,
    /// Whether to accept jobs whose artifacts or joined jobs cannot be restored.
    pub allow_missing: bool,
    /// Whether the jobs of an exclusive queue that may have fired run again. Otherwise they are restored as expired.
    pub refire: bool,
    /// Whether the jobs that had ended run again. Otherwise they are restored as ended, or as dead letters.
    pub all_jobs: bool,
    /// The backups of restored queues whose jobs the follow-ups wait for, each with its new name if it has one.
    pub joined: Vec<(PathBuf, Option<String>)>,
}

/// The outcome of a restore.
#[derive(Clone, Debug)]
pub struct RestoreReport {
    /// The name of the restored topic.
    pub topic: String,
    /// The number of events in the backup.
    pub events: u64,
    /// How many of them this run wrote. An earlier run wrote the others.
    pub events_written: u64,
    /// The number of partitions.
    pub partition_count: usize,
    /// The restored topic's size limit per partition; 0 for none. It is raised if the backup would not fit otherwise.
    pub retention_bytes: u64,
    /// The size limit of the topic that was backed up.
    pub original_retention_bytes: u64,
    /// Whether the topic is an exclusive queue. A backup has neither what it has spent nor which jobs have fired.
    pub is_exclusive: bool,
    /// Whether this run paused the queue. It does before it writes a job to an exclusive queue.
    pub has_paused: bool,
    /// How many of the jobs that this run wrote may have fired before.
    pub may_have_fired: u64,
    /// The schedules that this run created. They are paused.
    pub schedules: Vec<String>,
}

/// A verified backup that is ready to be restored.
#[derive(Debug)]
pub struct Restore {
    dir: PathBuf,
    manifest: Manifest,
    topic: String,
    options: RestoreOptions,
    /// The manifests of [`RestoreOptions::joined`].
    joined: Vec<Manifest>,
}

impl Restore {
    /// Verifies the options and every segment of the backup in `dir`. This needs no cluster.
    ///
    /// # Errors
    /// The backup is missing, unfinished or damaged, or clients cannot publish to a topic of the requested name.
    pub fn verify(dir: &Path, options: RestoreOptions, progress: ProgressFn<'_>) -> Result<Self, Error> {
        let manifest = Manifest::read_restorable(dir, options.allow_unfinished)?;
        let topic = options.topic.clone().unwrap_or_else(|| manifest.topic.clone());
        let class = restored_class(&manifest, &topic);
        if matches!(class, TopicClass::Results | TopicClass::Dead | TopicClass::System) {
            let class = class.name();
            return Err(Error::invalid_argument(format!(
                "--as: {topic:?} is a {class} topic, which only the broker can write to; choose an events topic"
            )));
        }
        progress(Progress::Verifying { bytes: manifest.bytes() });
        for segment in manifest.segments() {
            block_in_place(|| verify(dir, segment, |size| progress(Progress::Advanced(size))))?;
        }
        manifest.artifacts.iter().try_for_each(|sha256| artifacts::verify(dir, sha256))?;
        manifest.step_files().try_for_each(|file| file.verify(dir))?;
        progress(Progress::PhaseFinished);
        let joined =
            options.joined.iter().map(|(dir, _)| Manifest::read_restorable(dir, true)).collect::<Result<_, _>>()?;
        Ok(Self { dir: dir.to_owned(), manifest, topic, options, joined })
    }

    /// Creates the topic unless it exists, and writes the events that it does not have yet. An exclusive queue is
    /// left paused.
    ///
    /// # Errors
    /// The topic holds other events, or cannot be created or written.
    pub async fn run(
        &self,
        client: &Client,
        control: &mut Control,
        progress: ProgressFn<'_>,
    ) -> Result<RestoreReport, Error> {
        let manifest = &self.manifest;
        let name = self.topic.as_str();
        let mut config = topic_config(manifest, name, self.options.replication);
        let class = config.class.clone();
        let keep_key_order = config.keep_key_order;
        let planned = wire::TopicDescription { topic: name.to_owned(), class, keep_key_order, ..Default::default() };
        let existing = client.describe_topic(name).await.ok();
        config.message_size_max = message_size::choose(&self.dir, manifest, &config, existing.as_ref(), progress)?;
        let exists = existing.is_some();
        let target = existing.unwrap_or(planned);
        if target.compaction.is_some() {
            let problem = "cannot restore into a compacted topic; restore under another name with --as, and copy the \
                           events with a circuit";
            return Err(Error::failed(problem).at(name));
        }
        self.check_key_order(&target, progress)?;
        let steps = match target.class == TopicClass::Jobs.name() && !target.exclusive {
            true => RestoredSteps::select(&self.dir, manifest, self.options.all_jobs)?,
            false => RestoredSteps::default(),
        };
        let mut manifest = manifest.clone();
        if self.options.all_jobs || target.exclusive || config.exclusive {
            // In an exclusive queue, `refire` decides.
            manifest.partitions.iter_mut().for_each(|saved| saved.ended = None);
        } else if target.class == TopicClass::Jobs.name() {
            check_ended_jobs(&manifest)?;
        }
        if self.options.all_jobs || self.options.refire {
            manifest.partitions.iter_mut().for_each(|saved| saved.dead_letters.clear());
        }
        let mut fired = BTreeSet::new();
        // An exclusive queue has one partition.
        if let Some(saved) = manifest.partitions.first_mut().filter(|_| target.exclusive || config.exclusive) {
            fired = block_in_place(|| fired::may_have_fired(&self.dir, saved))?;
            if !self.options.refire {
                saved.fired.clone_from(&fired);
            }
        }
        let manifest = &manifest;
        let mut references = References {
            client,
            dir: &self.dir,
            target: Restored::new(manifest, target),
            joined: self.joined_queues(client).await?,
            artifacts_of: name.to_owned(),
            topic_ids: HashMap::new(),
            uploads: HashMap::new(),
        };
        let has_large_payloads = references.is_queue() && self.check_jobs(&mut references, &steps, progress).await?;
        let append_time = timestamps::defer_append_time(&mut config);
        match exists {
            true => create_topic(control, config).await?,
            false => grown_queue::create(control, &self.dir, manifest, config).await?,
        }
        let topic = client.describe_topic(name).await?;
        check_topic(&topic, manifest)?;
        if !steps.is_empty() && !TopicClient::new(client, &topic).allows_steps() {
            let format = Feature::RecordedSteps.format();
            let problem =
                format!("the backup has steps, which need format {format}; run `arqon cluster finish-upgrade`");
            return Err(Error::failed(problem).at(name));
        }
        grown_queue::warn_of_moved_jobs(&self.dir, manifest, &topic, progress)?;
        if self.options.replication.is_none() {
            warn_of_low_replication(client, &topic, progress).await?;
        }
        let (manifest, replaced_letters) =
            &without_kept_dead_letters(client, manifest.clone(), name, &steps, progress).await?;
        references.target = Restored::new(manifest, topic.clone());
        let mut present = 0;
        for &Partition { partition, .. } in &manifest.partitions {
            if !references.target.read(client, partition, 0).await? {
                let problem = "the topic exists and holds other events; choose another name with --as";
                return Err(Error::failed(problem).at(format_args!("{name}/{partition}")));
            }
            present += references.target.count(partition);
        }

        // The topic is not in use for other events, so it may be changed from here on.
        let events_written = manifest.records() - present;
        let has_paused = topic.exclusive && events_written > 0;
        if has_paused {
            steps::set_paused(control, &topic, "", true).await?;
        }
        if present == 0 {
            let config = TopicSettings::from(topic.clone()).config;
            TopicSettings { config, ..manifest.settings.clone() }.configure(client, control).await?;
        }
        let schedules = if references.is_queue() { self.add_schedules(client).await? } else { Vec::new() };
        if !references.is_queue() && !manifest.artifacts.is_empty() {
            references.artifacts_of = create_artifacts_queue(control, &topic, progress).await?;
        }
        progress(Progress::Copying { events: manifest.records() });
        progress(Progress::Advanced(present));
        // A queue that refuses large payloads can still have some: from an edge, or from before the setting changed.
        let is_refused = has_large_payloads && !client.queue_settings(name).await?.large_payloads;
        let allow = |allowed| wire::QueueSettingsChange { large_payloads: Some(allowed), ..Default::default() };
        if !steps.is_empty() {
            steps::pause(control, &topic).await?;
        }
        if is_refused {
            client.configure_queue(name, allow(true)).await?;
        }
        let written = write(&mut references, &steps, progress).await;
        if is_refused {
            client.configure_queue(name, allow(false)).await?;
        }
        if steps.is_empty() {
            written?;
        } else {
            written
                .map_err(|error| error.with_advice("the queue stays paused until a restore has stored its steps"))?;
            client.drop_dead_letters(name, replaced_letters).await?;
            steps::resume(control, &topic, progress).await?;
        }
        timestamps::enable_append_time(control, &topic, append_time).await?;
        // Last, because the events may be older than the schemas.
        let add = manifest.settings.schema_list();
        if !add.is_empty() && topic.class == manifest.settings.config.class {
            let added = crate::schemas::change(control, name, wire::SchemasChange { add, ..Default::default() }).await;
            added.map_err(|error| error.with_advice("the events are restored, but the topic has no schemas"))?;
        }
        progress(Progress::PhaseFinished);
        Ok(RestoreReport {
            topic: self.topic.clone(),
            events: manifest.records(),
            events_written,
            partition_count: manifest.partitions.len(),
            retention_bytes: topic.retention_bytes,
            original_retention_bytes: manifest.settings.config.retention_bytes,
            is_exclusive: topic.exclusive,
            has_paused,
            may_have_fired: manifest
                .partitions
                .first()
                .map_or(0, |saved| fired.range(saved.first_offset() + present..).count() as u64),
            schedules,
        })
    }

    /// A backup does not record where partitions were added, so readers cannot order a key that has moved.
    fn check_key_order(&self, target: &wire::TopicDescription, progress: ProgressFn<'_>) -> Result<(), Error> {
        let count = u32::try_from(self.manifest.partitions.len()).unwrap_or(u32::MAX);
        let is_events = self.manifest.settings.config.class == TopicClass::Events.name();
        let is_checked = count > 1 && (is_events || target.keep_key_order);
        if !is_checked || !self.has_moved_keys(count)? {
            return Ok(());
        }
        let problem = "the backup has events outside their key's partition, as after partitions were added, so readers \
                       of the restored topic can get a key's events out of order";
        if !target.keep_key_order {
            progress(Progress::Warning(problem.to_owned()));
            return Ok(());
        }
        Err(Error::failed(format!(
            "cannot restore with keep_key_order: {problem}; to accept that, first run `arqon topic create {0} \
             --partitions {count} --partitioner {1}` with the retention that you need, or `arqon topic alter {0} \
             --keep-key-order false`",
            self.topic,
            self.manifest.settings.config.partitioner().name()
        )))
    }

    /// Whether an event is not where its key belongs among `count` partitions.
    fn has_moved_keys(&self, count: u32) -> Result<bool, Error> {
        let partitioner = self.manifest.settings.config.partitioner();
        for saved in &self.manifest.partitions {
            for batch in batches(&self.dir, &saved.segments) {
                let mut has_moved = false;
                let read = records::<DecodeError>(&batch?, |_, record| {
                    has_moved |=
                        !record.key.is_empty() && partitioner.partition_of(record.key, count) != saved.partition;
                    Ok(())
                });
                read.map_err(|error| Error::failed(error).at(format_args!("partition {}", saved.partition)))?;
                if has_moved {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    async fn joined_queues(&self, client: &Client) -> Result<Vec<Restored<'_>>, Error> {
        let mut queues = Vec::new();
        for (manifest, (dir, name)) in self.joined.iter().zip(&self.options.joined) {
            let name = name.as_ref().unwrap_or(&manifest.topic);
            let mut queue = Restored::new(manifest, client.describe_topic(name).await?);
            for saved in &manifest.partitions {
                // Other jobs may have been submitted to it since.
                queue.read(client, saved.partition, 0).await?;
                if queue.count(saved.partition) < saved.records() || queue.topic.class != TopicClass::Jobs.name() {
                    let problem = format!("{name} is not a queue to which this whole backup was restored");
                    return Err(Error::failed(problem).at(format_args!("--joined {}", dir.display())));
                }
            }
            queues.push(queue);
        }
        Ok(queues)
    }

    /// Checks the references of all jobs and steps before anything is changed. Returns whether any has a large payload.
    async fn check_jobs(
        &self,
        references: &mut References<'_>,
        steps: &RestoredSteps,
        progress: ProgressFn<'_>,
    ) -> Result<bool, Error> {
        let mut has_large_payloads = steps.has_large_values;
        let mut problems = steps.problems.clone();
        let manifest = references.target.manifest;
        for saved in &manifest.partitions {
            for piece in pieces(&self.dir, saved, true, 0) {
                let (sequence, Piece::Record(job, _)) = piece? else { continue };
                has_large_payloads |= header(&job, LARGE_PAYLOAD_HEADER).is_some();
                if let Some(problem) = references.problem(&job).await? {
                    problems.insert((saved.partition, saved.first_offset() + sequence), problem);
                }
            }
        }
        if let Some(((partition, offset), first)) = problems.first_key_value() {
            let count = problems.len();
            let topic = &self.manifest.topic;
            let problem = format!("cannot restore {count} of the jobs in full: {topic}/{partition}/{offset} {first}");
            let effect = "such jobs lose their attached artifacts, or expire if they lack their payload or joined jobs";
            if self.manifest.version >= COMPLETE_VERSION_MIN && !self.options.allow_missing {
                return Err(Error::failed(format!("{problem}; with --allow-missing, {effect}")));
            }
            progress(Progress::Warning(format!("{problem}; {effect}")));
        }
        Ok(has_large_payloads && !self.manifest.artifacts.is_empty())
    }

    /// Creates the schedules that the queue lacks, and returns their names. They are paused, because the originals may
    /// still be firing, and because a restore cannot continue once the topic has other jobs.
    async fn add_schedules(&self, client: &Client) -> Result<Vec<String>, Error> {
        let mut added = Vec::new();
        for (name, schedule) in self.manifest.settings.schedules.iter().flatten() {
            // Names are unique in a tenant.
            let mut name = name.clone();
            let exists = loop {
                match client.schedule(&name).await.map(|status| status.schedule.unwrap_or_default()) {
                    Ok(other) if other.topic == self.topic => break true,
                    Err(error) if error.code() == Some(wire::ErrorCode::TargetNotFound) => break false,
                    Err(error) if error.code() != Some(wire::ErrorCode::AuthorizationDenied) => {
                        return Err(error.into());
                    }
                    _ => name = format!("{name}.{}", self.topic),
                }
            };
            if !exists {
                Schedule { paused: Some(true), ..schedule.clone() }.set(client, &name, &self.topic).await?;
                added.push(name);
            }
        }
        Ok(added)
    }
}

/// Deleting a queue keeps its dead letters, and a job must not have two. The queue `name` must exist.
///
/// A retry of a kept dead letter would not find its job's steps. Such a job gets a new one, and the old one is returned.
async fn without_kept_dead_letters(
    client: &Client,
    mut manifest: Manifest,
    name: &str,
    steps: &RestoredSteps,
    progress: ProgressFn<'_>,
) -> Result<(Manifest, Vec<Event>), Error> {
    let mut replaced = Vec::new();
    if name == manifest.topic && manifest.partitions.iter().any(|saved| !saved.dead_letters.is_empty()) {
        let kept = dead_letters::open(client, &manifest, progress).await?;
        for Partition { partition, dead_letters, .. } in &mut manifest.partitions {
            dead_letters.retain(|job, _| match kept.get(&(*partition, *job)).map(|letter| letter.location) {
                Some(_) if !steps.has((*partition, *job)) => false,
                Some((partition, offset)) => {
                    replaced.push(Event {
                        topic: format!("{name}.dead").into(),
                        partition,
                        offset,
                        ..Event::default()
                    });
                    true
                }
                None => true,
            });
        }
    }
    Ok((manifest, replaced))
}

/// Writes the partitions in rounds, because a follow-up needs the offsets of its jobs in all of them.
async fn write<'a>(
    references: &mut References<'a>,
    steps: &RestoredSteps,
    progress: ProgressFn<'a>,
) -> Result<(), Error> {
    let mut writers = Vec::new();
    for saved in &references.target.manifest.partitions {
        writers.push(PartitionWriter::open(references, saved, progress).await?);
    }
    let mut has_advanced = true;
    while std::mem::take(&mut has_advanced) {
        for writer in &mut writers {
            has_advanced |= writer.advance(references).await? > 0;
        }
    }
    for writer in writers {
        writer.finish(references).await?;
    }
    steps.write(references).await
}

/// Only a queue can own artifacts, so this creates an empty one, whose artifacts are retained as long as `topic`'s events.
async fn create_artifacts_queue(
    control: &mut Control,
    topic: &wire::TopicDescription,
    progress: ProgressFn<'_>,
) -> Result<String, Error> {
    const CENTURY_MS: u64 = 36_500 * 24 * 3_600_000;
    let queue = format!("{}.jobs", topic.topic);
    let retention_ms = match topic.retention_ms {
        // For an artifacts topic, 0 selects the minimum.
        0 => CENTURY_MS,
        kept_ms => kept_ms.saturating_add(limits::ARTIFACT_RETENTION_MS_MIN),
    };
    let config =
        wire::TopicConfig { partitions: 1, replication: topic.replication, retention_ms, ..Default::default() };
    create_topic(control, wire::TopicConfig { name: queue.clone(), ..config.clone() }).await?;
    let name = artifacts_topic_of(&queue);
    progress(Progress::Warning(format!("artifacts are restored to {name}, which belongs to the queue {queue}")));
    create_topic(control, wire::TopicConfig { name, artifacts_of: queue.clone(), ..config }).await?;
    Ok(queue)
}

/// A size limit that retains the whole backup; 0 for no limit.
fn retention_bytes(manifest: &Manifest) -> u64 {
    let largest = manifest.partitions.iter().map(Partition::bytes).max().unwrap_or_default();
    match manifest.settings.config.retention_bytes {
        // An incremental backup can hold more than the topic ever did at one time.
        kept if kept > 0 && kept <= largest => largest + LOG_OVERHEAD,
        kept => kept,
    }
}

/// Refuses the backup of a queue that does not say which jobs have ended.
fn check_ended_jobs(manifest: &Manifest) -> Result<(), Error> {
    let is_unknown = |saved: &Partition| saved.ended.is_none() && saved.records() > 0;
    if manifest.settings.config.class == TopicClass::Jobs.name() && manifest.partitions.iter().any(is_unknown) {
        return Err(Error::failed(
            "the backup is from 0.6.0 or earlier, and does not record which jobs have ended; update it with `arqon topic \
             backup`, pass --all-jobs to run all its jobs again, or restore it to an events topic with --as",
        ));
    }
    Ok(())
}

/// Checks that the topic, which may have existed before, can hold the backup.
fn check_topic(topic: &wire::TopicDescription, manifest: &Manifest) -> Result<(), Error> {
    let name = &topic.topic;
    let failed = |problem: String| Err(Error::failed(problem).at(name));
    if manifest.settings.config.exclusive && !topic.exclusive && topic.class == TopicClass::Jobs.name() {
        let problem = "the backup is of an exclusive queue, but this queue is not exclusive";
        return failed(format!("{problem}; choose another name with --as"));
    }
    if manifest.settings.config.has_questions() && !topic.has_questions() && topic.class == TopicClass::Jobs.name() {
        let problem = "the backup is of a queue of questions, but the jobs of this queue are for workers";
        return failed(format!("{problem}; choose another name with --as"));
    }
    let actual = topic.partitioner().name();
    let wanted = manifest.settings.config.partitioner().name();
    if actual != wanted && manifest.partitions.len() > 1 {
        let problem = format!("the topic exists with the partitioner {actual}, but the backup has {wanted}");
        return failed(format!("{problem}; choose another name with --as"));
    }
    let actual = topic.partitions.len();
    let wanted = manifest.partitions.len();
    if actual < wanted {
        let alter = format!(
            "if it was restored from this backup, add them with `arqon topic alter {name} --partitions {wanted}`"
        );
        return failed(format!("the topic exists with {actual} partitions, but the backup has {wanted}; {alter}"));
    }
    if actual > wanted {
        let problem = format!("the topic exists with {actual} partitions, but the backup has {wanted}");
        return failed(format!("{problem}; choose another name with --as"));
    }
    let needed = retention_bytes(manifest);
    if (1..needed).contains(&topic.retention_bytes) {
        let problem =
            format!("the topic retains {} bytes per partition, less than the backup needs", topic.retention_bytes);
        return failed(format!(
            "{problem}; raise the limit with `arqon topic alter {name} --retention-bytes {needed}`"
        ));
    }
    Ok(())
}

/// The class of the topic `name` when a restore creates it.
fn restored_class(manifest: &Manifest, name: &str) -> TopicClass {
    match (TopicClass::of(name), manifest.settings.config.class.as_str()) {
        // A name without a class suffix gets the original topic's class, if that class allows such a name.
        (TopicClass::Events, "jobs") => TopicClass::Jobs,
        (TopicClass::Events, "streams") => TopicClass::Streams,
        // The original topic overrode the same suffix.
        (implied, "events") if implied == TopicClass::of(&manifest.topic) => TopicClass::Events,
        (implied, _) => implied,
    }
}

/// The settings of the topic to create for a backup.
fn topic_config(manifest: &Manifest, name: &str, replication: Option<u32>) -> wire::TopicConfig {
    let saved = &manifest.settings.config;
    let class = restored_class(manifest, name);
    let is_jobs = class == TopicClass::Jobs;
    // A results topic with the default name follows the new name of its jobs topic.
    let is_named = saved.results_topic != results_topic_of(&manifest.topic);
    wire::TopicConfig {
        name: name.to_owned(),
        partitions: u32::try_from(manifest.partitions.len()).unwrap_or(u32::MAX),
        retention_bytes: retention_bytes(manifest),
        attempts_max: if is_jobs { saved.attempts_max } else { 0 },
        replication: replication.unwrap_or(saved.replication),
        results_topic: if is_jobs && is_named { saved.results_topic.clone() } else { String::new() },
        exclusive: is_jobs && saved.exclusive,
        answer_schema: if is_jobs { saved.answer_schema.clone() } else { String::new() },
        keep_key_order: !is_jobs && saved.keep_key_order,
        class: class.name().to_owned(),
        // The names of artifacts contain offsets, so a copy of their topic is only a list of events.
        artifacts_of: String::new(),
        ..saved.clone()
    }
}

/// A backup from a smaller cluster must not leave a topic with few replicas unnoticed.
async fn warn_of_low_replication(
    client: &Client,
    topic: &wire::TopicDescription,
    progress: ProgressFn<'_>,
) -> Result<(), Error> {
    let usual = (client.welcome().await?.peer_addresses.len() + 1).min(REPLICATION_SAFE);
    if (topic.replication as usize) < usual {
        progress(Progress::Warning(format!(
            "{} has replication {}, where a new topic gets {usual}; for that, delete it and restore it with --replication \
             {usual}",
            topic.topic, topic.replication
        )));
    }
    Ok(())
}

async fn create_topic(control: &mut Control, config: wire::TopicConfig) -> Result<(), Error> {
    let request = control.request(wire::CreateTopicRequest { config: Some(config) });
    match control.client().create_topic(request).await {
        Ok(_) => Ok(()),
        // An interrupted run of this restore may have created it. Its contents are checked later.
        Err(status) if status.code() == tonic::Code::AlreadyExists => Ok(()),
        Err(status) => Err(status.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = r#"{
        "format": "arqonbus-topic-backup", "version": 1, "id": "x", "topic": "a.jobs", "class": "jobs",
        "retention_ms": 1000, "retention_bytes": 7, "attempts_max": 4,
        "partitions": [{
            "partition": 0, "file": "partition-0.batches", "first_offset": 0, "end_offset": 0, "records": 0,
            "batches": 0, "size": 0, "first_time_ms": 0, "last_time_ms": 0, "sha256": ""
        }]
    }"#;

    fn read(text: &str) -> Result<Manifest, Error> {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("manifest.json"), text).unwrap();
        Manifest::read_restorable(folder.path(), false)
    }

    #[test]
    fn a_restored_topic_has_the_original_settings() {
        let topic = wire::TopicDescription {
            topic: "a.jobs".into(),
            class: "jobs".into(),
            replication: 2,
            retention_ms: 1_000,
            retention_bytes: 7,
            attempts_max: 4,
            results_topic: "all.results".into(),
            partitions: vec![wire::PartitionDescription::default()],
            ..Default::default()
        };
        let saved = Manifest { finished: true, ..Manifest::new(&topic, &wire::Welcome::default()) };
        let saved = read(&serde_json::json!(saved).to_string()).unwrap();
        let config = topic_config(&saved, "b.jobs", None);
        assert_eq!((config.replication, config.results_topic.as_str()), (2, "all.results"));
        assert_eq!((config.retention_ms, config.retention_bytes, config.attempts_max), (1_000, 7, 4));
        assert_eq!(topic_config(&saved, "b.jobs", Some(1)).replication, 1);
        let mut events = saved.clone();
        let mut by_name = saved;
        events.settings.config.class = "events".into();
        assert_eq!(topic_config(&events, "b.events", None).results_topic, "", "only a jobs topic has one");
        assert_eq!(["b.jobs", "b.streams"].map(|name| topic_config(&events, name, None).class), ["events", "streams"]);
        by_name.settings.config.results_topic = "a.results".into();
        assert_eq!(topic_config(&by_name, "b.jobs", None).results_topic, "", "b.jobs gets b.results");
    }

    #[test]
    fn only_a_queue_is_restored_as_exclusive() {
        let topic = wire::TopicDescription { topic: "a.jobs".into(), exclusive: true, ..Default::default() };
        let saved = Manifest::new(&topic, &wire::Welcome::default());
        assert_eq!(["b.jobs", "b.events"].map(|name| topic_config(&saved, name, None).exclusive), [true, false]);
    }

    /// A topic retains 1,000 bytes, but its incremental backup has grown for a year. The restore must not drop any of
    /// it.
    #[test]
    fn a_backup_larger_than_the_original_retention_is_restored_in_full() {
        let old = OLD
            .replace("\"retention_bytes\": 7", "\"retention_bytes\": 1000")
            .replace("\"size\": 0", "\"size\": 5000000");
        let manifest = read(&old).unwrap();
        let config = topic_config(&manifest, "b.events", None);
        assert!(config.retention_bytes > 5_000_000);
        let existing = |retention_bytes, partitions| wire::TopicDescription {
            topic: "b.events".into(),
            retention_bytes,
            partitions: vec![wire::PartitionDescription::default(); partitions],
            ..Default::default()
        };
        check_topic(&existing(config.retention_bytes, 1), &manifest).unwrap();
        check_topic(&existing(0, 1), &manifest).unwrap();
        for (topic, part) in
            [(existing(1_000, 1), "--retention-bytes"), (existing(0, 0), "--partitions 1"), (existing(0, 2), "--as")]
        {
            let rejected = check_topic(&topic, &manifest).unwrap_err().to_string();
            assert!(rejected.contains("b.events") && rejected.contains(part), "{rejected}");
        }
    }

    #[test]
    fn legacy_manifests_are_accepted_and_newer_ones_rejected() {
        let config = topic_config(&read(OLD).unwrap(), "a.jobs", None);
        assert_eq!((config.replication, config.results_topic.as_str(), config.attempts_max), (0, "", 4));
        for (version, part) in
            [(7, "version 7"), (6, "version 6"), (5, "version 5"), (0, "version 0"), (3, "unknown field")]
        {
            let text = OLD.replace("\"version\": 1", &format!("\"version\": {version}"));
            let rejected = read(&text).unwrap_err().to_string();
            assert!(rejected.contains("manifest.json") && rejected.contains(part), "{rejected}");
        }
        let impossible = read(&OLD.replace("\"records\": 0", "\"records\": 7")).unwrap_err().to_string();
        assert!(impossible.contains("partition-0.batches") && impossible.contains("7 records"), "{impossible}");
    }
}
