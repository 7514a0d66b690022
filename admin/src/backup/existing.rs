//! Inspects what an earlier run left in the backup directory, and checks that it matches the topic.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

use arqon_proto::{Batch, wire};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::manifest::{MANIFEST_NAME, Manifest, Partition, Segment, partition_dir_name, qualified_name, segment_name};
use super::segment::verify;
use super::topic::TopicClient;
use crate::Error;

/// Creates the directory, and locks it against other backups until the returned file is closed.
///
/// # Errors
/// It cannot be created or opened, or another backup holds the lock.
pub(super) fn lock(dir: &Path) -> Result<File, Error> {
    let failed = |error: io::Error| Error::failed(error).at(dir.display());
    let missing: Vec<&Path> =
        dir.ancestors().take_while(|path| !path.as_os_str().is_empty() && !path.exists()).collect();
    if !missing.is_empty() {
        fs::create_dir_all(dir).map_err(failed)?;
        missing.into_iter().try_for_each(sync_parent).map_err(failed)?;
    }
    let lock = File::open(dir).map_err(failed)?;
    // On a file system without locks, the backup proceeds unlocked.
    if flock(&lock, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK) {
        return Err(Error::failed("another backup is writing to this directory").at(dir.display()));
    }
    Ok(lock)
}

/// Makes the file names in a directory durable.
pub(super) fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

fn sync_parent(dir: &Path) -> io::Result<()> {
    match dir.parent() {
        Some(parent) if parent.as_os_str().is_empty() => sync_dir(Path::new(".")),
        Some(parent) => sync_dir(parent),
        // The root directory has no parent.
        None => Ok(()),
    }
}

/// The manifest of this topic's backup in `dir`, or a new manifest if there is no backup.
///
/// # Errors
/// The directory holds something else, or a backup that cannot be read or extended.
pub(super) fn open(dir: &Path, topic: &wire::TopicDescription, welcome: &wire::Welcome) -> Result<Manifest, Error> {
    let rejected = |problem: String| {
        Error::invalid_argument(format!("--out {}: {problem}; choose another directory", dir.display()))
    };
    let Some(manifest) = Manifest::read(dir)? else {
        let left = partition_in(dir).map_err(|error| Error::failed(error).at(dir.display()))?;
        return match left {
            Some(name) => Err(rejected(format!("it contains {name} but no {MANIFEST_NAME}"))),
            None => Ok(Manifest::new(topic, welcome)),
        };
    };
    if manifest.is_legacy() {
        let version = manifest.version;
        return Err(rejected(format!("it holds a backup in format version {version}, which cannot be extended")));
    }
    if !manifest.belongs_to(&topic.topic, welcome) {
        let stored = qualified_name(&manifest.topic, &manifest.tenant, &manifest.cluster);
        let requested = qualified_name(&topic.topic, &welcome.tenant, &welcome.cluster);
        return Err(rejected(format!("it holds the backup of {stored}, not of {requested}")));
    }
    if !manifest.id_matches(topic) {
        let name = &topic.topic;
        return Err(rejected(format!("it holds the backup of a topic {name} that was deleted and re-created since")));
    }
    let stored = manifest.partitions.len();
    let now = topic.partitions.len();
    if stored > now {
        let problem = format!("the backup has {stored} partitions and {} has {now}", topic.topic);
        return Err(rejected(format!("{problem}, so this is a different topic with the same name")));
    }
    Ok(manifest)
}

/// The name of an entry of `dir` that looks like part of a backup, if there is one.
fn partition_in(dir: &Path) -> io::Result<Option<String>> {
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.starts_with("partition-") {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// A segment that is missing or does not match the manifest.
pub(super) struct Damaged {
    pub partition: u32,
    pub segment: Segment,
    /// Starts with the path of the file.
    pub problem: String,
}

/// The result of verifying one partition of an existing backup.
pub(super) struct Verification {
    pub damaged: Vec<Damaged>,
    /// The last batch of the last intact segment.
    last: Option<Batch>,
}

impl Verification {
    /// Verifies every segment. Calls `read` with the number of bytes as they are read.
    pub(super) fn verify_partition(dir: &Path, partition: &Partition, mut read: impl FnMut(u64)) -> Self {
        let mut found = Self { damaged: Vec::new(), last: None };
        for segment in &partition.segments {
            match verify(dir, segment, &mut read) {
                Ok(last) => found.last = last,
                Err(error) => found.damaged.push(Damaged {
                    partition: partition.partition,
                    segment: segment.clone(),
                    problem: error.to_string(),
                }),
            }
        }
        found
    }

    /// Checks that the topic, whose current offsets are `span`, continues where the backup ends and still has the
    /// events of the damaged segments.
    ///
    /// # Errors
    /// A check fails, or the topic cannot be read.
    pub(super) async fn check(
        &self,
        source: &TopicClient<'_>,
        partition: &Partition,
        span: (u64, u64),
    ) -> Result<(), Error> {
        let location = source.location(partition.partition);
        let failed = |problem: String| {
            let advice = "choose another directory with --out";
            Error::failed(format_args!("{problem}; {advice}")).at(&location)
        };
        let Some(backup_end) = partition.end_offset() else { return Ok(()) };
        let (start, end) = span;
        if end < backup_end {
            return Err(failed(format!(
                "the partition ends at offset {end} and the backup at {backup_end}, so the topic was re-created or has \
                 lost events"
            )));
        }
        if start > backup_end {
            return Err(failed(format!(
                "the partition now starts at offset {start}, but the backup ends at {backup_end}; the backup is \
                 unchanged and cannot be continued"
            )));
        }
        if let Some(damaged) = self.damaged.iter().find(|damaged| damaged.segment.first_offset < start) {
            let problem =
                format!("the partition now starts at offset {start}, so a damaged segment cannot be rewritten");
            return Err(failed(format!("{problem}: {}", damaged.problem)));
        }
        let Some(last) = self.last.as_ref().filter(|last| last.header.base_offset.0 >= start) else {
            // There is nothing left to compare.
            return match partition.recoveries == source.recoveries(partition.partition) {
                true => Ok(()),
                false => Err(failed(
                    "the partition was recovered from a lost quorum since the last backup, so offsets may \
                     have been reused"
                        .to_owned(),
                )),
            };
        };
        let offset = last.header.base_offset.0;
        let batches = source.fetch(partition.partition, offset, 1).await?;
        if !batches.first().is_some_and(|batch| is_same(batch, last)) {
            let problem = format!("the event at offset {offset} differs from the backup");
            return Err(failed(format!("{problem}, so this is a different topic with the same name")));
        }
        Ok(())
    }
}

/// Compares two batches, ignoring the chain checksum, which differs between replicas.
fn is_same(one: &Batch, other: &Batch) -> bool {
    let mut other = other.clone();
    other.header.chain = one.header.chain;
    *one == other
}

/// Removes the complete or partial segments that an interrupted run left behind and that the manifest does not list.
///
/// # Errors
/// The directory cannot be read or changed.
pub(super) fn remove_leftovers(dir: &Path, partition: &Partition) -> Result<(), Error> {
    let folder = dir.join(partition_dir_name(partition.partition));
    let failed = |error: io::Error| Error::failed(error).at(folder.display());
    let entries = match fs::read_dir(&folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(failed(error)),
    };
    for entry in entries {
        let entry = entry.map_err(failed)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let segment = name.strip_suffix(".tmp").unwrap_or(&name);
        let offset = segment.strip_suffix(".seg").and_then(|offset| offset.parse::<u64>().ok());
        // Leave files alone that are not named like segments.
        let Some(offset) = offset.filter(|offset| segment_name(*offset) == segment) else { continue };
        let position = partition.segments.binary_search_by_key(&offset, |segment| segment.first_offset);
        if segment != name || position.is_err() {
            fs::remove_file(entry.path()).map_err(failed)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::segment::tests::{batch, segment};
    use super::*;

    fn names(folder: &Path) -> Vec<String> {
        let mut names: Vec<String> =
            fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn verification_finds_damaged_and_missing_segments_and_the_last_intact_batch() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path();
        let segments = [[0, 2], [4, 6], [8, 10], [12, 14]].map(|offsets| segment(dir, &offsets));
        let partition = Partition { partition: 0, segments: segments.to_vec(), ..Partition::default() };
        let found = Verification::verify_partition(dir, &partition, |_| {});
        assert!(found.damaged.is_empty());
        assert_eq!(found.last, Some(batch(14)));

        let path = |at: usize| dir.join(&segments[at].file);
        let mut bytes = fs::read(path(1)).unwrap();
        bytes[130] ^= 4;
        fs::write(path(1), bytes).unwrap();
        fs::remove_file(path(3)).unwrap();
        let mut read = 0;
        let found = Verification::verify_partition(dir, &partition, |size| read += size);
        let damaged: Vec<u64> = found.damaged.iter().map(|damaged| damaged.segment.first_offset).collect();
        assert_eq!(damaged, [4, 12]);
        assert!(found.damaged[0].problem.starts_with(&path(1).display().to_string()), "{}", found.damaged[0].problem);
        assert_eq!(found.last, Some(batch(10)));
        assert_eq!(read, segments[0].bytes + segments[2].bytes);
    }

    #[test]
    fn only_segments_that_are_not_listed_are_removed() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path();
        let listed = segment(dir, &[0, 2]);
        segment(dir, &[4]);
        let partition = Partition { partition: 0, segments: vec![listed], ..Partition::default() };
        let inside = dir.join(partition_dir_name(0));
        for name in ["00000000000000000000.seg.tmp", "00000000000000000009.seg.tmp", "notes", "5.seg"] {
            fs::write(inside.join(name), "x").unwrap();
        }
        remove_leftovers(dir, &partition).unwrap();
        assert_eq!(names(&inside), ["00000000000000000000.seg", "5.seg", "notes"]);
        let empty = Partition { partition: 7, segments: Vec::new(), ..Partition::default() };
        remove_leftovers(dir, &empty).unwrap();
    }

    #[test]
    fn a_directory_is_locked_against_other_backups() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path().join("new/directory");
        let guard = lock(&dir).unwrap();
        assert!(lock(&dir).unwrap_err().to_string().contains("another backup"));
        drop(guard);
        lock(&dir).unwrap();
    }

    #[test]
    fn backup_files_without_a_manifest_are_not_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let topic = wire::TopicDescription {
            topic: "a.events".into(),
            partitions: vec![wire::PartitionDescription::default()],
            ..Default::default()
        };
        let welcome = wire::Welcome { tenant: "acme".into(), ..Default::default() };
        let manifest = open(folder.path(), &topic, &welcome).unwrap();
        assert_eq!((manifest.topic.as_str(), manifest.finished), ("a.events", false));
        segment(folder.path(), &[0]);
        let error = open(folder.path(), &topic, &welcome).unwrap_err().to_string();
        assert!(error.contains("--out") && error.contains("contains partition-0 but no manifest.json"), "{error}");
    }

    #[test]
    fn batch_comparison_ignores_the_chain_checksum() {
        let one = batch(4);
        let mut other = batch(4);
        other.header.chain = 77;
        assert!(is_same(&one, &other));
        other.header.term = arqon_proto::Term(9);
        assert!(!is_same(&one, &other));
    }
}
