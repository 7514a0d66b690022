//! Restores a queue that got partitions while it was in use, so that its keys and job ids stay where they were.

use std::path::Path;

use arqon_proto::{
    DecodeError, IN_ORDER_HEADER, JOB_ID_HEADER, SCHEDULE_HEADER, TopicClass, records, retried_run, wire,
};

use super::create_topic;
use crate::backup::manifest::Manifest;
use crate::backup::segment::batches;
use crate::{Control, Error, Progress, ProgressFn};

const PROBLEM: &str = "the queue got more partitions, and the backup has jobs outside the partition of their key or id, so \
                       they can run out of order, and their ids are not deduplicated";

/// Creates the topic of `config`, which does not exist. A queue grows as the original did.
pub(super) async fn create(
    control: &mut Control,
    dir: &Path,
    manifest: &Manifest,
    config: wire::TopicConfig,
) -> Result<(), Error> {
    let Some(key_count) = manifest.key_partitions.filter(|_| config.class == TopicClass::Jobs.name()) else {
        return create_topic(control, config).await;
    };
    let topic = config.name.clone();
    let count = config.partitions;
    let advice = format!(
        "to let keys and ids move, first run `arqon topic create {topic} --partitions {count}` with the retention that \
         you need"
    );
    if has_moved_jobs(dir, manifest, key_count)? {
        return Err(Error::failed(PROBLEM).with_advice(&advice));
    }
    if key_count >= count {
        return create_topic(control, config).await;
    }
    let created = create_topic(control, wire::TopicConfig { partitions: key_count, ..config }).await;
    created.map_err(|error| error.with_advice(&advice))?;
    let request = control.request(wire::AlterTopicRequest {
        topic,
        partitions: Some(count),
        keep_keys: true,
        ..Default::default()
    });
    control.client().alter_topic(request).await?;
    Ok(())
}

/// Warns if `target` hashes a job of the backup to another partition.
pub(super) fn warn_of_moved_jobs(
    dir: &Path,
    manifest: &Manifest,
    target: &wire::TopicDescription,
    progress: ProgressFn<'_>,
) -> Result<(), Error> {
    if manifest.key_partitions.is_some()
        && target.class == TopicClass::Jobs.name()
        && has_moved_jobs(dir, manifest, target.key_partition_count())?
    {
        progress(Progress::Warning(PROBLEM.to_owned()));
    }
    Ok(())
}

/// Whether a job that is ordered or has an id belongs in another of `count` partitions.
fn has_moved_jobs(dir: &Path, manifest: &Manifest, count: u32) -> Result<bool, Error> {
    let partitioner = manifest.settings.config.partitioner();
    for saved in &manifest.partitions {
        for batch in batches(dir, &saved.segments) {
            let mut has_moved = false;
            let read = records::<DecodeError>(&batch?, |_, job| {
                let id = job.header(JOB_ID_HEADER);
                let key = if job.key.is_empty() { id.unwrap_or_default().as_bytes() } else { job.key };
                // The broker chooses the partition of a scheduled job, and a retry stays with its first run.
                let is_hashed =
                    job.header(SCHEDULE_HEADER).is_none() && retried_run(&manifest.topic, job.headers()).is_none();
                let needs_partition = id.is_some() || job.header(IN_ORDER_HEADER).is_some();
                has_moved |=
                    is_hashed && needs_partition && partitioner.partition_of(key, count.max(1)) != saved.partition;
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
