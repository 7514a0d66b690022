//! The on-disk layout of a backup.
//!
//! ```text
//!   DIR/manifest.json                           lists the complete segments; replaced after each one
//!   DIR/partition-0/00000000000000000000.seg    data batches of partition 0 as on the wire, back to back
//!                  /00000000000000120000.seg    those from offset 120000 on
//!   DIR/partition-1/...
//!   DIR/artifacts/SHA256                        an artifact that an event or a step references
//!   DIR/steps/SHA256                            the recorded steps of one partition's jobs
//! ```
//!
//! A `NAME.tmp` file next to any of these is an incomplete write. Batches keep their headers (with the original
//! timestamps and offsets), their provenance stamps and their records. Each batch carries its own checksums
//! (docs/reference/format.md), and the manifest holds a SHA-256 of each segment.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::path::Path;

use arqon_proto::{TopicClass, wire};
use arqon_sdk::OutputFile;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::legacy;
use super::steps::StepFile;
use crate::Error;
use crate::settings::TopicSettings;

pub(super) const MANIFEST_NAME: &str = "manifest.json";
const FORMAT: &str = "arqonbus-topic-backup";
/// The version that is written. It adds [`Partition::ended`], [`Partition::dead_letters`] and [`Partition::steps`].
const VERSION: u32 = 6;
/// The first version that has all settings, and promises that artifacts and joins are restored.
pub(super) const COMPLETE_VERSION_MIN: u32 = 5;
/// A manifest takes about 400 bytes per segment, so this allows for tens of terabytes.
const MANIFEST_SIZE_MAX: u64 = 256 << 20;

/// The contents of `manifest.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Manifest {
    pub format: String,
    pub version: u32,
    /// The producer ID of a restore is derived from this, so that a restore can be rerun.
    pub id: String,
    /// Empty if the backup was only ever taken through a Shield, which does not report the cluster name.
    pub cluster: String,
    pub tenant: String,
    pub topic: String,
    /// In hexadecimal. A re-created topic has a different ID. Absent up to version 3.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub topic_id: String,
    /// Without the topic's name and its number of partitions.
    pub settings: TopicSettings,
    /// For a queue that has grown: how many partitions its keys and job ids are hashed to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_partitions: Option<u32>,
    /// The SHA-256 of each artifact in the backup, in hexadecimal.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub artifacts: BTreeSet<String>,
    /// Whether a run has completed. It stays true, because later runs only add to the backup.
    pub finished: bool,
    pub partitions: Vec<Partition>,
}

/// One partition of a backup. Each segment starts where the previous one ends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Partition {
    pub partition: u32,
    /// The partition's number of unsafe recoveries from a lost quorum, at the start of the last run.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub recoveries: u32,
    pub segments: Vec<Segment>,
    /// The offsets of the jobs that were cancelled at the start of the last run.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub cancelled: BTreeSet<u64>,
    /// For a queue: the original offsets of the jobs that had ended at the start of the last run, as ascending pairs of a
    /// first offset and the one after the last. Absent up to version 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<Vec<(u64, u64)>>,
    /// The original offsets of the jobs that had an open dead letter at the start of the last run, with its reason.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub dead_letters: BTreeMap<u64, String>,
    /// The recorded steps of its jobs, if there are any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub steps: Option<StepFile>,
    /// During a restore: the offsets of the jobs that must not run, because they may have fired.
    #[serde(skip)]
    pub fired: BTreeSet<u64>,
}

/// One file of batches. The times are Unix milliseconds; both are 0 if there are no batches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Segment {
    /// Relative to the backup directory.
    pub file: String,
    /// The offset of the first record.
    pub first_offset: u64,
    /// The offset after the last record.
    pub end_offset: u64,
    pub batches: u64,
    pub bytes: u64,
    pub first_time_ms: u64,
    pub last_time_ms: u64,
    /// In hexadecimal.
    pub sha256: String,
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// The directory of a partition's segments.
pub(super) fn partition_dir_name(partition: u32) -> String {
    format!("partition-{partition}")
}

/// A segment's file name within its partition's directory.
pub(super) fn segment_name(first_offset: u64) -> String {
    format!("{first_offset:020}.seg")
}

/// A segment's path relative to the backup directory.
pub(super) fn segment_file(partition: u32, first_offset: u64) -> String {
    format!("{}/{}", partition_dir_name(partition), segment_name(first_offset))
}

/// Names a topic with its tenant and cluster, for messages.
pub(super) fn qualified_name(topic: &str, tenant: &str, cluster: &str) -> String {
    match cluster {
        "" => format!("topic {topic} of tenant {tenant}"),
        cluster => format!("topic {topic} of tenant {tenant} in cluster {cluster}"),
    }
}

impl Segment {
    /// The number of records. Offsets have no gaps.
    pub(super) fn records(&self) -> u64 {
        self.end_offset - self.first_offset
    }
}

impl Partition {
    /// Whether the job that was published at `first` is known to have ended.
    pub(super) fn has_ended(&self, first: u64) -> bool {
        let ranges = self.ended.as_deref().unwrap_or_default();
        ranges.get(ranges.partition_point(|(_, end)| *end <= first)).is_some_and(|(start, _)| *start <= first)
    }

    pub(super) fn records(&self) -> u64 {
        self.segments.iter().map(Segment::records).sum()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.bytes).sum()
    }

    /// The offset of the first record; 0 if there is none.
    pub(super) fn first_offset(&self) -> u64 {
        self.segments.first().map_or(0, |segment| segment.first_offset)
    }

    /// The offset after the last record, or `None` if there are no segments yet.
    pub(super) fn end_offset(&self) -> Option<u64> {
        self.segments.last().map(|segment| segment.end_offset)
    }
}

impl Manifest {
    /// The manifest of an empty backup.
    pub(super) fn new(topic: &wire::TopicDescription, welcome: &wire::Welcome) -> Self {
        let mut manifest = Self {
            format: FORMAT.to_owned(),
            version: VERSION,
            id: Uuid::new_v4().to_string(),
            cluster: String::new(),
            tenant: welcome.tenant.clone(),
            topic: topic.topic.clone(),
            topic_id: String::new(),
            settings: TopicSettings::default(),
            key_partitions: None,
            artifacts: BTreeSet::new(),
            finished: false,
            partitions: Vec::new(),
        };
        manifest.update(topic, welcome);
        manifest
    }

    /// Copies the topic's current settings, adds its new partitions, and converts the manifest to the current version.
    pub(super) fn update(&mut self, topic: &wire::TopicDescription, welcome: &wire::Welcome) {
        self.version = VERSION;
        if self.cluster.is_empty() {
            self.cluster.clone_from(&welcome.cluster);
        }
        // A description has neither of these, so a run through a Shield keeps those of earlier runs.
        let budget = self.settings.budget;
        let schedules = self.settings.schedules.take();
        self.set_settings(TopicSettings { budget, schedules, ..topic.clone().into() });
        let is_queue = topic.class == TopicClass::Jobs.name();
        let has_grown =
            topic.growth.is_some() || (1..topic.partitions.len() as u32).contains(&topic.first_partition_count);
        self.key_partitions = (is_queue && has_grown).then(|| topic.key_partition_count());
        let known = self.partitions.len();
        let added = (0..).take(topic.partitions.len()).skip(known);
        self.partitions.extend(added.map(|partition| Partition { partition, ..Partition::default() }));
    }

    pub(super) fn set_settings(&mut self, mut settings: TopicSettings) {
        (settings.config.name, settings.config.partitions) = (String::new(), 0);
        settings.strict_retention = None;
        settings.keeps_unworked |= settings.config.class != TopicClass::Jobs.name();
        settings.schedules.take_if(|schedules| schedules.is_empty());
        self.settings = settings;
    }

    /// Records the topic's ID and its recovery counts. See [`Manifest::id_matches`].
    pub(super) fn record_topic_identity(&mut self, topic: &wire::TopicDescription) {
        self.topic_id = hex::encode(&topic.topic_id);
        for (partition, now) in self.partitions.iter_mut().zip(&topic.partitions) {
            partition.recoveries = now.recoveries;
        }
    }

    /// Adds the offsets of cancelled jobs. Those from earlier runs are kept, since the topic may no longer list them.
    pub(super) fn add_cancelled(&mut self, partition: u32, offsets: Vec<u64>) {
        self.partitions[partition as usize].cancelled.extend(offsets);
    }

    /// Whether `topic` can be the one that was backed up. A manifest without an ID matches any.
    pub(super) fn id_matches(&self, topic: &wire::TopicDescription) -> bool {
        self.topic_id.is_empty() || self.topic_id == hex::encode(&topic.topic_id)
    }

    /// Whether the topic name, tenant and cluster match. An unknown cluster name matches any.
    pub(super) fn belongs_to(&self, topic: &str, welcome: &wire::Welcome) -> bool {
        let is_known = !self.cluster.is_empty() && !welcome.cluster.is_empty();
        self.topic == topic && self.tenant == welcome.tenant && (!is_known || self.cluster == welcome.cluster)
    }

    /// Whether it is in a legacy format, with one file per partition.
    pub(super) fn is_legacy(&self) -> bool {
        self.version <= legacy::ONE_FILE_VERSION_MAX
    }

    pub(super) fn segments(&self) -> impl Iterator<Item = &Segment> {
        self.partitions.iter().flat_map(|partition| &partition.segments)
    }

    pub(super) fn step_files(&self) -> impl Iterator<Item = &StepFile> {
        self.partitions.iter().flat_map(|partition| &partition.steps)
    }

    pub(super) fn bytes(&self) -> u64 {
        self.partitions.iter().map(Partition::bytes).sum()
    }

    pub(super) fn records(&self) -> u64 {
        self.segments().map(Segment::records).sum()
    }

    /// Adds a segment, replacing the one with the same first offset if there is one.
    pub(super) fn add_segment(&mut self, partition: u32, segment: Segment) {
        let segments = &mut self.partitions[partition as usize].segments;
        match segments.binary_search_by_key(&segment.first_offset, |other| other.first_offset) {
            Ok(at) => segments[at] = segment,
            Err(at) => segments.insert(at, segment),
        }
    }

    /// Atomically and durably replaces the manifest in `dir`.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub(super) fn store(&self, dir: &Path) -> Result<(), Error> {
        let path = dir.join(MANIFEST_NAME);
        let text = format!("{:#}", serde_json::json!(self));
        let stored = OutputFile::create_exclusive(&path).and_then(|file| file.commit_with(text.as_bytes()));
        stored.map_err(|error| Error::failed(error).at(path.display()))
    }

    /// The manifest in `dir`, if there is one.
    ///
    /// # Errors
    /// It cannot be read, its version is unsupported, or its segments are not contiguous.
    pub(super) fn read(dir: &Path) -> Result<Option<Self>, Error> {
        let path = dir.join(MANIFEST_NAME);
        let failed = |problem: String| Error::failed(problem).at(path.display());
        let mut text = String::new();
        let read = File::open(&path).and_then(|file| file.take(MANIFEST_SIZE_MAX).read_to_string(&mut text));
        match read {
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(failed(error.to_string())),
        }
        // Read the version first, because another version may have different fields.
        #[derive(Deserialize)]
        struct Version {
            format: String,
            version: u32,
        }
        let Version { format, version } =
            serde_json::from_str(&text).map_err(|error| failed(format!("not a backup manifest: {error}")))?;
        let parsed = match version {
            COMPLETE_VERSION_MIN..=VERSION if format == FORMAT => {
                serde_json::from_str::<Self>(&text).map_err(|error| format!("invalid for version {version}: {error}"))
            }
            legacy::VERSION_MIN..COMPLETE_VERSION_MIN if format == FORMAT => legacy::parse(&text, version),
            _ => Err(format!("format {format:?} version {version} is not supported by this version of ArqonBus")),
        };
        let checked = parsed.and_then(|manifest| manifest.check().map(|()| manifest));
        checked.map(Some).map_err(failed)
    }

    /// The manifest of a backup that can be restored. With `allow_unfinished`, an unfinished backup is accepted too.
    ///
    /// # Errors
    /// As [`Manifest::read`], or the backup was not finished.
    pub(super) fn read_restorable(dir: &Path, allow_unfinished: bool) -> Result<Self, Error> {
        let problem = match Self::read(dir)? {
            Some(manifest) if manifest.finished || allow_unfinished => return Ok(manifest),
            Some(manifest) => format!(
                "the backup of {} was not finished: run the backup again to resume it, or restore what it has \
                 with --unfinished",
                manifest.topic
            ),
            None => "file not found: the directory is not a backup, or the backup was not finished".to_owned(),
        };
        Err(Error::failed(problem).at(dir.join(MANIFEST_NAME).display()))
    }

    /// Checks that partitions and segments are correctly named, ordered and contiguous.
    fn check(&self) -> Result<(), String> {
        let in_order = self.partitions.iter().zip(0..).all(|(partition, number)| partition.partition == number);
        if self.partitions.is_empty() || !in_order {
            return Err("its partitions are not numbered from 0".to_owned());
        }
        let mut names = self.artifacts.iter().chain(self.step_files().map(|file| &file.sha256));
        if let Some(name) = names.find(|name| !name.bytes().all(|byte| byte.is_ascii_hexdigit())) {
            return Err(format!("file {name:?} should be named by its SHA-256"));
        }
        for Partition { partition, segments, .. } in &self.partitions {
            let mut end: Option<u64> = None;
            for segment in segments {
                let file = &segment.file;
                let first = segment.first_offset;
                let name =
                    if self.is_legacy() { legacy::file_name(*partition) } else { segment_file(*partition, first) };
                if *file != name {
                    return Err(format!("segment {file:?} should be named {name}"));
                }
                if segment.end_offset < first || (segment.end_offset == first && !self.is_legacy()) {
                    return Err(format!("{file} has the invalid end offset {}", segment.end_offset));
                }
                if let Some(end) = end.filter(|end| *end != first) {
                    return Err(format!("{file} starts at offset {first}, but the previous segment ends at {end}"));
                }
                end = Some(segment.end_offset);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segment(first_offset: u64, end_offset: u64) -> Segment {
        Segment {
            file: segment_file(0, first_offset),
            first_offset,
            end_offset,
            batches: 1,
            bytes: 200,
            first_time_ms: 1,
            last_time_ms: 2,
            sha256: "00".into(),
        }
    }

    fn welcome(cluster: &str, tenant: &str) -> wire::Welcome {
        wire::Welcome { cluster: cluster.into(), tenant: tenant.into(), ..Default::default() }
    }

    fn topic(partitions: usize) -> wire::TopicDescription {
        let partitions = vec![wire::PartitionDescription::default(); partitions];
        wire::TopicDescription { topic: "a.events".into(), partitions, ..Default::default() }
    }

    fn manifest(segments: Vec<Segment>) -> Manifest {
        let mut manifest = Manifest::new(&topic(1), &welcome("east", "acme"));
        manifest.partitions[0].segments = segments;
        manifest
    }

    #[test]
    fn a_manifest_round_trips() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(Manifest::read(folder.path()).unwrap(), None);
        let mut stored = manifest(vec![segment(5, 9)]);
        stored.add_segment(0, segment(9, 12));
        stored.add_segment(0, segment(9, 14));
        stored.update(&topic(2), &welcome("east", "acme"));
        stored.store(folder.path()).unwrap();
        let read = Manifest::read(folder.path()).unwrap().unwrap();
        assert_eq!(read, stored);
        assert_eq!((read.records(), read.partitions[0].end_offset()), (9, Some(14)));
        assert_eq!((read.partitions.len(), read.partitions[1].end_offset()), (2, None));

        let error = Manifest::read_restorable(folder.path(), false).unwrap_err().to_string();
        assert!(error.contains("a.events was not finished"), "{error}");
        Manifest { finished: true, ..stored }.store(folder.path()).unwrap();
        Manifest::read_restorable(folder.path(), false).unwrap();
    }

    #[test]
    fn an_invalid_segment_list_is_rejected_with_the_file_name() {
        let folder = tempfile::tempdir().unwrap();
        let elsewhere = Segment { file: "../../etc/passwd".into(), ..segment(0, 4) };
        for (segments, part) in [
            (vec![segment(0, 4), segment(5, 6)], "partition-0/00000000000000000005.seg starts at offset 5"),
            (vec![segment(0, 4), segment(3, 6)], "partition-0/00000000000000000003.seg starts at offset 3"),
            (vec![segment(4, 4)], "partition-0/00000000000000000004.seg has the invalid end offset 4"),
            (vec![elsewhere], "should be named partition-0/00000000000000000000.seg"),
        ] {
            manifest(segments).store(folder.path()).unwrap();
            let error = Manifest::read(folder.path()).unwrap_err().to_string();
            assert!(error.contains("manifest.json") && error.contains(part), "{error}");
        }
    }

    #[test]
    fn a_topic_is_matched_by_id_once_the_manifest_has_one() {
        let folder = tempfile::tempdir().unwrap();
        let with_id = |id: &'static [u8]| wire::TopicDescription { topic_id: id.into(), ..topic(1) };
        let by_name = manifest(Vec::new());
        assert!(by_name.id_matches(&with_id(b"first")));
        by_name.store(folder.path()).unwrap();
        let mut known = Manifest::read(folder.path()).unwrap().unwrap();
        known.record_topic_identity(&with_id(b"first"));
        known.store(folder.path()).unwrap();
        let known = Manifest::read(folder.path()).unwrap().unwrap();
        assert!(known.id_matches(&with_id(b"first")) && !known.id_matches(&with_id(b"other")));
    }

    #[test]
    fn a_backup_belongs_to_one_topic_tenant_and_cluster() {
        let ours = manifest(Vec::new());
        assert!(ours.belongs_to("a.events", &welcome("east", "acme")));
        assert!(ours.belongs_to("a.events", &welcome("", "acme")), "a Shield does not report its cluster");
        assert!(!ours.belongs_to("b.events", &welcome("east", "acme")));
        assert!(!ours.belongs_to("a.events", &welcome("east", "other")));
        assert!(!ours.belongs_to("a.events", &welcome("west", "acme")));
        let mut by_shield = Manifest::new(&topic(1), &welcome("", "acme"));
        assert!(by_shield.belongs_to("a.events", &welcome("west", "acme")));
        by_shield.update(&topic(1), &welcome("west", "acme"));
        assert!(!by_shield.belongs_to("a.events", &welcome("east", "acme")), "the cluster name is recorded once known");
    }
}
