//! Reads manifests of versions 1 to 4, in which a few settings are top-level fields. Versions 1 and 2 have one file per
//! partition, and can be restored but not extended.

use serde::Deserialize;
use serde_json::{Value, json};

use super::manifest::{Manifest, Partition, Segment};
use crate::settings::TopicSettings;

pub(super) const VERSION_MIN: u32 = 1;
pub(super) const ONE_FILE_VERSION_MAX: u32 = 2;
const TOP_LEVEL_SETTINGS: [&str; 7] =
    ["class", "retention_ms", "retention_bytes", "attempts_max", "replication", "results_topic", "exclusive"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PartitionFile {
    partition: u32,
    file: String,
    first_offset: u64,
    end_offset: u64,
    records: u64,
    batches: u64,
    size: u64,
    first_time_ms: u64,
    last_time_ms: u64,
    sha256: String,
}

/// The file of a partition.
pub(super) fn file_name(partition: u32) -> String {
    format!("partition-{partition}.batches")
}

/// Parses a manifest of version 1 to 4 into the current form.
pub(super) fn parse(text: &str, version: u32) -> Result<Manifest, String> {
    let invalid = |error: serde_json::Error| error.to_string();
    let mut fields = Value::Object(serde_json::from_str(text).map_err(invalid)?);
    if version <= ONE_FILE_VERSION_MAX {
        let files: Vec<PartitionFile> = serde_json::from_value(fields["partitions"].take()).map_err(invalid)?;
        let partitions: Result<Vec<_>, _> = files.into_iter().map(PartitionFile::into_partition).collect();
        fields["partitions"] = json!(partitions?);
        (fields["cluster"], fields["tenant"], fields["finished"]) = (json!(""), json!(""), json!(true));
    }
    nest_settings(&mut fields);
    serde_json::from_value(fields).map_err(invalid)
}

fn nest_settings(fields: &mut Value) {
    fields["settings"] = json!(TopicSettings { keeps_unworked: true, ..Default::default() });
    for name in TOP_LEVEL_SETTINGS {
        if let Some(value) = fields.as_object_mut().and_then(|fields| fields.remove(name)) {
            fields["settings"]["config"][name] = value;
        }
    }
}

impl PartitionFile {
    fn into_partition(self) -> Result<Partition, String> {
        if self.end_offset.checked_sub(self.first_offset) != Some(self.records) {
            let Self { file, records, first_offset, end_offset, .. } = self;
            return Err(format!("{file:?} cannot have {records} records from offset {first_offset} to {end_offset}"));
        }
        let segment = Segment {
            file: self.file,
            first_offset: self.first_offset,
            end_offset: self.end_offset,
            batches: self.batches,
            bytes: self.size,
            first_time_ms: self.first_time_ms,
            last_time_ms: self.last_time_ms,
            sha256: self.sha256,
        };
        Ok(Partition { partition: self.partition, segments: vec![segment], ..Partition::default() })
    }
}
