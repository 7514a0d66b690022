//! The maximum message size of a restored topic. A backup can have larger events than its topic's setting: that may have
//! been lowered, and Kafka producers have it applied after compression.

use std::path::Path;

use arqon_proto::{DecodeError, RecordLimit, TopicClass, limits, records, wire};

use crate::backup::{manifest::Manifest, segment::batches};
use crate::{Error, Progress, ProgressFn};

/// The setting to create the topic with.
///
/// # Errors
/// The backup has an event that the topic cannot take, because it exists with a lower limit or is not an events topic.
pub(super) fn choose(
    dir: &Path,
    manifest: &Manifest,
    planned: &wire::TopicConfig,
    existing: Option<&wire::TopicDescription>,
    progress: ProgressFn<'_>,
) -> Result<u32, Error> {
    let name = &planned.name;
    let is_events = existing.map_or(&planned.class, |topic| &topic.class).as_str() == TopicClass::Events.name();
    let setting = match existing {
        Some(topic) => topic.message_size_max,
        None if is_events || planned.class == manifest.settings.config.class => planned.message_size_max,
        None => 0,
    };
    let needed = needed_setting(dir, manifest, setting)?;
    if needed == setting {
        return Ok(setting);
    }
    let problem = format!("the backup has events that need a maximum message size of {needed} bytes");
    if !is_events {
        return Err(Error::failed(format!("{problem}; restore to an events topic with --as")).at(name));
    }
    let alter = format!("arqon topic alter {name} --max-message-size");
    if existing.is_some() {
        return Err(Error::failed(format!("{problem}; run `{alter} {needed}`")).at(name));
    }
    progress(Progress::Warning(format!("{problem}, which {name} gets; to lower it again, run `{alter} {setting}`")));
    Ok(needed)
}

/// Raises `setting` until it allows every event of the backup.
fn needed_setting(dir: &Path, manifest: &Manifest, mut setting: u32) -> Result<u32, Error> {
    for saved in &manifest.partitions {
        for batch in batches(dir, &saved.segments) {
            let batch = batch?;
            if batch.header.records_size_plain as usize <= RecordLimit::of(setting).payload_size() {
                continue;
            }
            let read = records::<DecodeError>(&batch, |_, record| {
                if record.payload.len() > RecordLimit::of(setting).payload_size() {
                    setting = record.payload.len() as u32;
                }
                if RecordLimit::of_stored(&record.to_record().parts()) > RecordLimit::stored(setting) {
                    setting = limits::KAFKA_MESSAGE_SIZE_DEFAULT + 1;
                }
                Ok(())
            });
            read.map_err(|error| Error::failed(error).at(format_args!("partition {}", saved.partition)))?;
        }
    }
    Ok(setting)
}
