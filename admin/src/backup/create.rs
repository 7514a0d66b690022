//! Copies a topic into a backup directory.
//!
//! A segment is added to the manifest only once its contents and file name are durable. Running a backup again
//! therefore resumes an interrupted one, or extends a finished one with newer events.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use arqon_proto::{Batch, DecodeError, TopicClass, named_artifacts, records, wire::StepRecord};
use arqon_sdk::Client;
use tokio::task::block_in_place;

use super::artifacts::Downloads;
use super::dead_letters;
use super::existing::{self, Damaged, Verification, sync_dir};
use super::manifest::{Manifest, Partition, partition_dir_name};
use super::segment::{Writer, batches};
use super::steps::{self, StepWriter};
use super::topic::TopicClient;
use crate::settings::TopicSettings;
use crate::{Error, Progress, ProgressFn};

/// What to back up, and where.
#[derive(Clone, Debug)]
pub struct BackupOptions {
    /// The name of the topic.
    pub topic: String,
    /// The backup directory. It is created if missing; an existing backup of the topic is continued.
    pub dir: PathBuf,
    /// The size, in bytes, at which a partition's next file is started.
    pub segment_size: u64,
}

/// The contents of the directory after a backup.
#[derive(Clone, Debug)]
pub struct BackupReport {
    /// The number of events, including those of earlier runs.
    pub events: u64,
    /// The total size of the segments.
    pub bytes: u64,
    /// The number of artifacts.
    pub artifacts: usize,
    /// The number of segments that this run did not touch.
    pub segments_kept: usize,
    /// The number of segments that this run wrote.
    pub segments_written: usize,
    /// The files that were damaged or missing and have been rewritten, relative to the directory.
    pub damaged_files: Vec<String>,
    /// The partitions, as listed in the manifest.
    pub partitions: Vec<Partition>,
}

/// Copies the events that are committed when it starts and are not yet in the directory.
///
/// # Errors
/// The directory holds another backup or cannot be written, or the topic cannot be read.
pub async fn backup(client: &Client, options: &BackupOptions, progress: ProgressFn<'_>) -> Result<BackupReport, Error> {
    let dir = options.dir.as_path();
    let topic = client.describe_topic(&options.topic).await?;
    if topic.compaction.is_some() {
        let problem = "a topic backup cannot hold a compacted topic; use `arqon cluster backup`, which includes it";
        return Err(Error::failed(problem).at(&topic.topic));
    }
    let welcome = client.welcome().await?;
    let _lock = existing::lock(dir)?;
    let mut manifest = existing::open(dir, &topic, &welcome)?;
    manifest.update(&topic, &welcome);
    let settings = TopicSettings::read(client, &topic).await?;
    if settings.schedules.is_some() {
        manifest.set_settings(settings);
    } else if topic.class == TopicClass::Jobs.name() {
        let warning = "a Shield reports neither schedules nor budgets; connect to a node to back them up";
        progress(Progress::Warning(warning.to_owned()));
    }
    let source = TopicClient::new(client, &topic);
    let mut spans = Vec::new();
    for partition in &manifest.partitions {
        let start = source.start(partition.partition).await?;
        let end = source.end(partition.partition).await?;
        spans.push((start, end.max(start)));
    }

    // Verify the whole existing backup before changing anything.
    progress(Progress::Verifying { bytes: manifest.bytes() });
    let mut damaged = Vec::new();
    let mut missing = 0;
    for (partition, &(start, end)) in manifest.partitions.iter().zip(&spans) {
        let mut found = block_in_place(|| {
            Verification::verify_partition(dir, partition, |size| progress(Progress::Advanced(size)))
        });
        found.check(&source, partition, (start, end)).await?;
        missing += end - partition.end_offset().unwrap_or(start);
        missing += found.damaged.iter().map(|damaged| damaged.segment.records()).sum::<u64>();
        damaged.append(&mut found.damaged);
    }
    progress(Progress::PhaseFinished);
    for partition in &manifest.partitions {
        existing::remove_leftovers(dir, partition)?;
    }
    damaged.iter().for_each(|damaged| progress(Progress::RewritingSegment(damaged.problem.clone())));

    // From here on, the manifest identifies this topic and the current state of its partitions.
    manifest.record_topic_identity(&topic);
    for (partition, &span) in (0..).zip(&spans).filter(|_| topic.class == TopicClass::Jobs.name()) {
        manifest.add_cancelled(partition, source.cancelled(partition, span).await?);
        manifest.partitions[partition as usize].ended = Some(source.ended(partition, span.1).await?);
    }
    if topic.class == TopicClass::Jobs.name() {
        record_dead_letters(client, &mut manifest, &spans, progress).await?;
    }
    manifest.store(dir)?;
    progress(Progress::Copying { events: missing });
    let mut run = Run {
        source,
        dir,
        segment_size: options.segment_size,
        manifest,
        written: BTreeSet::new(),
        downloads: Downloads::default(),
        progress,
    };
    for damaged in &damaged {
        run.rewrite_segment(damaged).await?;
    }
    // First, so that even an unfinished backup has the steps of its jobs.
    if run.source.allows_steps() {
        run.save_steps(&spans).await?;
    }
    // The artifacts of earlier runs may be damaged, and a backup that began before version 5 lacks them.
    if topic.class != TopicClass::Events.name() || !run.manifest.artifacts.is_empty() {
        for batch in batches(dir, &run.manifest.segments().cloned().collect::<Vec<_>>()) {
            run.save_references(&batch?).await?;
        }
    }
    for (partition, (_, end)) in (0..).zip(spans) {
        run.extend_partition(partition, end).await?;
    }
    run.manifest.finished = true;
    run.manifest.store(dir)?;
    progress(Progress::PhaseFinished);
    run.downloads.lost.retain(|name| !run.manifest.artifacts.contains(&name.sha256()));
    if let Some(name) = run.downloads.lost.iter().next() {
        let count = run.downloads.lost.len();
        progress(Progress::Warning(format!(
            "the backup lacks {count} artifacts that are deleted or damaged, such as {name}"
        )));
    }
    Ok(BackupReport {
        artifacts: run.manifest.artifacts.len(),
        events: run.manifest.records(),
        bytes: run.manifest.bytes(),
        segments_kept: run.manifest.segments().count() - run.written.len(),
        segments_written: run.written.len(),
        damaged_files: damaged.into_iter().map(|damaged| damaged.segment.file).chain(run.downloads.repaired).collect(),
        partitions: run.manifest.partitions,
    })
}

/// Records which jobs have an open dead letter. `spans` has the offsets that each partition retains.
async fn record_dead_letters(
    client: &Client,
    manifest: &mut Manifest,
    spans: &[(u64, u64)],
    progress: ProgressFn<'_>,
) -> Result<(), Error> {
    let open = dead_letters::open(client, manifest, progress).await?;
    let mut missing_count = 0;
    for (saved, &(start, end)) in manifest.partitions.iter_mut().zip(spans) {
        let partition = saved.partition;
        let first = if saved.segments.is_empty() { start } else { saved.first_offset() };
        missing_count += open.range((partition, 0)..(partition, first)).count();
        let letters = open.range((partition, first)..(partition, end.max(first)));
        saved.dead_letters = letters.map(|((_, offset), letter)| (*offset, letter.reason.clone())).collect();
    }
    if missing_count > 0 {
        let topic = &manifest.topic;
        progress(Progress::Warning(format!(
            "the backup lacks {missing_count} open dead letters whose jobs {topic} no longer retains; save them with \
             `arqon topic backup {topic}.dead`"
        )));
    }
    Ok(())
}

/// The state of one backup run.
struct Run<'a> {
    source: TopicClient<'a>,
    dir: &'a Path,
    segment_size: u64,
    manifest: Manifest,
    /// The partition and first offset of each segment that this run wrote.
    written: BTreeSet<(u32, u64)>,
    downloads: Downloads,
    progress: ProgressFn<'a>,
}

impl Run<'_> {
    /// Replaces a damaged segment with a fresh copy from the topic.
    async fn rewrite_segment(&mut self, damaged: &Damaged) -> Result<(), Error> {
        let partition = damaged.partition;
        let end = damaged.segment.end_offset;
        self.create_partition_dir(partition)?;
        let writer = Writer::create(self.dir, partition, damaged.segment.first_offset)?;
        // Write one file regardless of its size, so that the manifest never has a gap.
        let writer = self.copy(partition, writer, end, u64::MAX).await?;
        if !writer.matches(&damaged.segment) {
            let problem =
                format!("the events before offset {end} differ from those that were backed up ({})", damaged.problem);
            let advice = "this is a different topic with the same name; choose another directory with --out";
            return Err(Error::failed(format!("{problem}; {advice}")).at(self.source.location(partition)));
        }
        self.commit_segment(partition, writer)
    }

    /// Copies one partition from the end of the backup up to offset `end`.
    async fn extend_partition(&mut self, partition: u32, end: u64) -> Result<(), Error> {
        let last = self.manifest.partitions[partition as usize].segments.last().cloned();
        let start = match &last {
            Some(last) => last.end_offset,
            // Retention may have dropped events while other partitions were copied.
            None => self.source.start(partition).await?,
        };
        if start >= end {
            return Ok(());
        }
        self.create_partition_dir(partition)?;
        let writer = match &last {
            Some(last) if last.bytes < self.segment_size => {
                block_in_place(|| Writer::extend(self.dir, partition, last))?
            }
            _ => Writer::create(self.dir, partition, start)?,
        };
        let writer = self.copy(partition, writer, end, self.segment_size).await?;
        self.commit_segment(partition, writer)
    }

    /// Copies up to offset `end`, committing each segment as it fills. Returns the last writer, which is not committed.
    async fn copy(&mut self, partition: u32, mut writer: Writer, end: u64, segment_size: u64) -> Result<Writer, Error> {
        let location = self.source.location(partition);
        while writer.end_offset() < end {
            let offset = writer.end_offset();
            let batches = self.source.fetch(partition, offset, 0).await?;
            if batches.is_empty() {
                return Err(Error::failed(format!("{location} returned no events at offset {offset}, before its end")));
            }
            for batch in batches.iter().take_while(|batch| batch.header.base_offset.0 < end) {
                if writer.bytes() >= segment_size {
                    let next = Writer::create(self.dir, partition, writer.end_offset())?;
                    self.commit_segment(partition, std::mem::replace(&mut writer, next))?;
                }
                self.save_references(batch).await?;
                writer.add(batch).map_err(|error| error.at(&location))?;
                (self.progress)(Progress::Advanced(u64::from(batch.header.record_count)));
            }
        }
        Ok(writer)
    }

    /// Saves the artifacts that a batch references. A batch without stamps has no valid reference.
    async fn save_references(&mut self, batch: &Batch) -> Result<(), Error> {
        if batch.stamps.is_empty() {
            return Ok(());
        }
        let mut names = Vec::new();
        let read = records::<DecodeError>(batch, |_, record| {
            names.extend(named_artifacts(record.headers()).unwrap_or_default());
            Ok(())
        });
        read.map_err(Error::failed)?;
        for name in names {
            self.downloads.save(self.source.client, self.dir, &mut self.manifest, name).await?;
        }
        Ok(())
    }

    /// Refreshes the steps of the jobs that were open at the last run, and adds those of newer jobs.
    async fn save_steps(&mut self, spans: &[(u64, u64)]) -> Result<(), Error> {
        for (partition, &(start, end)) in (0..).zip(spans) {
            let saved = &self.manifest.partitions[partition as usize];
            let first_ended = saved.ended.iter().flatten().next().filter(|(first, _)| *first == 0);
            let first_open_job = first_ended.map_or(0, |(_, end)| *end);
            let first_job = if saved.segments.is_empty() { start } else { saved.first_offset() };
            let mut writer = StepWriter::new(self.dir);
            let mut from = 0;
            if let Some(earlier) = saved.steps.clone() {
                match earlier.verify(self.dir) {
                    Ok(()) => {
                        from = earlier.first_open_job;
                        for step in earlier.read(self.dir)? {
                            let step = step?;
                            if step.job < from.max(start) {
                                self.save_step(&mut writer, &step).await?;
                            }
                        }
                    }
                    Err(_) if start <= first_job => self.downloads.repaired.push(earlier.name()),
                    Err(error) => {
                        let advice = "the queue no longer retains all its jobs; choose another directory with --out";
                        return Err(error.with_advice(advice));
                    }
                }
            }
            let mut request = self.source.steps_from(partition, from, false);
            while let Some(page) = self.source.next_steps(&mut request).await? {
                for step in page.iter().filter(|step| step.job < end) {
                    self.save_step(&mut writer, step).await?;
                }
                request.take_if(|next| next.offset >= end);
            }
            self.manifest.partitions[partition as usize].steps = writer.finish(first_open_job.max(from))?;
        }
        if self.manifest.step_files().next().is_some() {
            block_in_place(|| self.manifest.store(self.dir))?;
        }
        steps::remove_unlisted(self.dir, &self.manifest)
    }

    async fn save_step(&mut self, writer: &mut StepWriter<'_>, step: &StepRecord) -> Result<(), Error> {
        for name in steps::artifacts_of(step) {
            self.downloads.save(self.source.client, self.dir, &mut self.manifest, name).await?;
        }
        writer.add(step)
    }

    /// Makes a segment durable, and only then lists it in the manifest.
    fn commit_segment(&mut self, partition: u32, writer: Writer) -> Result<(), Error> {
        let segment = block_in_place(|| writer.finish())?;
        self.written.insert((partition, segment.first_offset));
        self.manifest.add_segment(partition, segment);
        block_in_place(|| self.manifest.store(self.dir))
    }

    fn create_partition_dir(&self, partition: u32) -> Result<(), Error> {
        let folder = self.dir.join(partition_dir_name(partition));
        let created = fs::create_dir_all(&folder).and_then(|()| sync_dir(self.dir));
        created.map_err(|error| Error::failed(error).at(folder.display()))
    }
}
