//! Corrupts files on a minority of nodes, or one record on all nodes.
//!
//! The same minority is used for the whole run. Corrupting a second minority before the first is repaired could lose
//! data on a majority.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::Duration,
};

use rand::{RngExt, rngs::StdRng, seq::IndexedRandom};
use tokio::time::{Instant, sleep};

use super::{Fault, active::Active, nemesis::Nemesis, script::Variant};
use crate::{cluster::Error, history::Line, payload};

/// Timeout for a node to detect the corruption.
const DETECT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Timeout for a node to become ready, or to exit because of the corruption.
const START_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Lowercase fragments of the node's log lines that report corruption.
const CORRUPTION_LOG_FRAGMENTS: [&str; 8] =
    ["damage", "quarantine", "torn", "does not open", "cannot be read", "an older one", "is lost", "cut at"];
/// Offset of the first batch in a segment file, after the header and the two marks.
pub(super) const FIRST_BATCH_OFFSET: u64 = 12_288;
/// Attempts to find a file to which the chosen corruption applies.
const TRY_COUNT_MAX: usize = 5;
/// Maximum characters quoted from a log line.
const LINE_SIZE_MAX: usize = 200;
/// Timeout for a segment to grow large enough that a graceful stop writes a checkpoint, so that the node does not have
/// to reapply the record.
const FILL_TIMEOUT: Duration = Duration::from_secs(60);
/// That size, in bytes.
const FULL_SIZE: usize = 600_000;
/// Upper bound on workload values, used to recognize them in a segment.
const VALUE_MAX: u64 = 1 << 32;

/// A way to corrupt a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Corruption {
    Flip,
    Truncate,
    Delete,
    Zero,
    Restore,
}

/// An earlier copy of a file.
pub(super) struct OldChunk {
    path: PathBuf,
    bytes: Vec<u8>,
}

pub(super) fn corruption_error(path: &Path) -> impl Fn(io::Error) -> Error {
    let path = path.display().to_string();
    move |error| Error::new(format!("cannot corrupt {path}: {error}"))
}

/// The non-empty files of a data directory, sorted by name.
pub(super) fn files(data: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut folders = vec![data.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let path = entry.path();
            let is_temporary = path.extension().is_some_and(|extension| extension == "tmp");
            if path.is_dir() {
                folders.push(path);
            } else if !is_temporary && entry.file_name() != "lock" && entry.metadata().is_ok_and(|data| data.len() > 0)
            {
                found.push(path);
            }
        }
    }
    found.sort();
    found
}

pub(super) fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "seg")
}

fn is_checkpoint(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("checkpoint"))
}

fn is_wanted(path: &Path, variant: Variant) -> bool {
    match variant {
        Variant::Segment => is_segment(path),
        Variant::Checkpoint => is_checkpoint(path),
        _ => true,
    }
}

/// Picks a segment more than half of the time. All other file types are equally likely.
fn choose(files: &[PathBuf], random: &mut StdRng) -> Option<PathBuf> {
    let kind = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if is_segment(path) {
            "segment".to_owned()
        } else {
            name.split(['-', '.']).next_back().unwrap_or("").to_owned()
        }
    };
    let kind = |path: &PathBuf| if is_checkpoint(path) { "checkpoint".to_owned() } else { kind(path) };
    let mut kinds: Vec<String> = files.iter().map(kind).collect();
    kinds.sort();
    kinds.dedup();
    let has_segments = kinds.iter().any(|kind| kind == "segment");
    let wanted = match has_segments && random.random_bool(0.5) {
        true => "segment".to_owned(),
        false => kinds.choose(random).cloned().unwrap_or_default(),
    };
    let of_kind: Vec<&PathBuf> = files.iter().filter(|path| kind(path) == wanted).collect();
    of_kind.choose(random).map(|path| (*path).clone())
}

/// The length without trailing zeroes.
pub(super) fn content_end(bytes: &[u8]) -> usize {
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1)
}

/// Corrupts `path`. Returns a description, or `None` if nothing changed.
fn corrupt(path: &Path, how: Corruption, old: Option<&OldChunk>, random: &mut StdRng) -> io::Result<Option<String>> {
    let bytes = fs::read(path)?;
    let end = content_end(&bytes);
    if end == 0 {
        return Ok(None);
    }
    let file = File::options().read(true).write(true).open(path)?;
    let message = match how {
        Corruption::Flip => {
            let at = random.random_range(0..end);
            let bit = random.random_range(0..8);
            file.write_all_at(&[bytes[at] ^ (1 << bit)], at as u64)?;
            format!("bit {bit} of byte {at} of {end} flipped")
        }
        Corruption::Truncate => {
            let size = random.random_range(0..end);
            file.set_len(size as u64)?;
            format!("truncated from {end} bytes to {size}")
        }
        Corruption::Delete => {
            fs::remove_file(path)?;
            "deleted".to_owned()
        }
        Corruption::Zero => {
            let at = random.random_range(0..end);
            let size = random.random_range(512..=65_536).min(end - at);
            if bytes[at..at + size].iter().all(|byte| *byte == 0) {
                return Ok(None);
            }
            file.write_all_at(&vec![0; size], at as u64)?;
            format!("{size} bytes zeroed at {at} of {end}")
        }
        Corruption::Restore => {
            let Some(old) = old.filter(|old| old.path == path) else { return Ok(None) };
            let changed = |at: usize| (bytes.get(at) != old.bytes.get(at)).then_some(at);
            let from = if is_segment(path) { FIRST_BATCH_OFFSET as usize } else { 0 };
            let Some(at) = (from..old.bytes.len().min(bytes.len())).find_map(changed) else { return Ok(None) };
            let at = at / 4096 * 4096;
            let upto = (at + 4096).min(old.bytes.len());
            file.write_all_at(&old.bytes[at..upto], at as u64)?;
            format!("{} bytes at {at} rolled back to earlier contents", upto - at)
        }
    };
    file.sync_all()?;
    Ok(Some(message))
}

/// Finds the segment and position of `probe` in a data directory.
pub(super) fn find_probe(data: &Path, probe: &[u8]) -> Option<(PathBuf, u64)> {
    files(data).into_iter().filter(|path| is_segment(path)).find_map(|path| {
        let bytes = fs::read(&path).ok()?;
        let at = bytes.windows(probe.len()).position(|window| window == probe)?;
        Some((path, at as u64))
    })
}

impl Nemesis<'_> {
    /// Corrupts a file on a node of the chosen minority, while it is running or stopped. If a running node does not
    /// detect the corruption soon, it is restarted.
    pub(super) async fn damage(&mut self, fault: Fault) -> Result<Option<Active>, Error> {
        let Some(node) = self.pick(&self.damaged.clone()) else { return Ok(None) };
        // Checkpoints are read only at startup.
        let while_down =
            fault == Fault::FileDamage || self.variant == Variant::Checkpoint || self.random.random_bool(0.5);
        self.begins(fault, node, &[node]).await;
        let log_before = fs::metadata(self.cluster.log(node)?).map_or(0, |log| log.len());
        let found_before = self.cluster.metric(node, "log_damage_found").await.unwrap_or(0.0);
        if while_down && self.cluster.runs(node) {
            self.cluster.kill(node).await?;
        }
        let data = self.cluster.data(node)?;
        let Some((path, mut description)) = self.corrupt_some_file(&data, fault)? else {
            if while_down {
                self.cluster.begin(node)?;
            }
            self.record_proof(fault, node, false, "found no file to corrupt".to_owned());
            return Ok(Some(Self::over(fault, node)));
        };
        // A running node never reads its identity file, so anything that it logs has another cause.
        let needs_restart = while_down || path.ends_with("identity");
        let mut evidence =
            if needs_restart { None } else { self.wait_for_detection(node, found_before, log_before, &path).await? };
        if evidence.is_none() {
            if self.cluster.runs(node) {
                self.cluster.kill(node).await?;
            }
            self.history.record(Line { node: Some(node), ..Line::nemesis("restart") });
            self.cluster.begin(node)?;
            if let Some(reason) = self.cluster.startup_error(node, START_TIMEOUT).await {
                description.push_str(&format!("; the node failed to start: {reason}; its disk was wiped"));
                self.replace_disk(node).await?;
                self.record_proof(fault, node, true, description);
                return Ok(Some(Self::over(fault, node)));
            }
            // A restart also rediscovers earlier unrepaired corruption, so the counter proves nothing here.
            evidence = self.wait_for_detection(node, f64::INFINITY, log_before, &path).await?;
        }
        description.push_str(evidence.as_deref().unwrap_or("; not detected yet"));
        self.record_proof(fault, node, evidence.is_some(), description);
        Ok(Some(Self::over(fault, node)))
    }

    /// Corrupts one file under `data`. Returns its path and a description.
    fn corrupt_some_file(&mut self, data: &Path, fault: Fault) -> Result<Option<(PathBuf, String)>, Error> {
        let is_fault = [Corruption::Truncate, Corruption::Delete, Corruption::Zero, Corruption::Restore];
        let all: Vec<PathBuf> = files(data).into_iter().filter(|path| is_wanted(path, self.variant)).collect();
        let mut done = None;
        for _ in 0..TRY_COUNT_MAX {
            let how = if fault == Fault::BitFlip { Some(&Corruption::Flip) } else { is_fault.choose(&mut self.random) };
            let Some(how) = how.copied() else { break };
            let chosen = match (&self.old, how) {
                (Some(old), Corruption::Restore) if old.path.starts_with(data) => Some(old.path.clone()),
                _ => choose(&all, &mut self.random),
            };
            let Some(path) = chosen.filter(|path| path.is_file()) else { continue };
            let message = match corrupt(&path, how, self.old.as_ref(), &mut self.random) {
                // Retention has just deleted the file.
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                result => result.map_err(corruption_error(&path))?,
            };
            let name = path.strip_prefix(data).unwrap_or(&path).display().to_string();
            done = message.map(|message| (path, format!("{name}: {message}")));
            if done.is_some() {
                break;
            }
        }
        // Save a copy for a later rollback.
        let segments: Vec<&PathBuf> = all.iter().filter(|path| is_segment(path)).collect();
        if let Some(path) = segments.choose(&mut self.random)
            && let Ok(bytes) = fs::read(path)
        {
            self.old = Some(OldChunk { path: (*path).clone(), bytes });
        }
        Ok(done)
    }

    /// Waits for a node to detect the corruption of `path`, and returns the evidence.
    async fn wait_for_detection(
        &mut self,
        node: u64,
        found_before: f64,
        log_before: u64,
        path: &Path,
    ) -> Result<Option<String>, Error> {
        let log = self.cluster.log(node)?.to_owned();
        let end = Instant::now() + DETECT_TIMEOUT;
        while Instant::now() < end {
            let found = self.cluster.metric(node, "log_damage_found").await.unwrap_or(0.0);
            // The counter covers log entries, possibly from earlier corruption. A checkpoint needs its own log line.
            if found > found_before && checkpoint_index(path).is_none() {
                return Ok(Some(format!("; {} damaged ranges found", found - found_before)));
            }
            if let Some(line) = find_corruption_line(&log, log_before, path) {
                return Ok(Some(format!("; the node logged: {line}")));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(None)
    }

    /// Wipes the disk of a node that no longer starts, as an administrator would, and starts it.
    async fn replace_disk(&mut self, node: u64) -> Result<(), Error> {
        if self.cluster.runs(node) {
            self.cluster.kill(node).await?;
        }
        let data = self.cluster.data(node)?;
        fs::remove_dir_all(&data).map_err(corruption_error(&data))?;
        self.cluster.begin(node)
    }

    /// Stops all nodes gracefully, flips the same bit of the same record on each, and restarts them.
    pub(super) async fn damage_everywhere(&mut self) -> Result<Option<Active>, Error> {
        let fault = Fault::BadRecordAll;
        let nodes = self.cluster.nodes();
        let datas = nodes.iter().map(|node| self.cluster.data(*node)).collect::<Result<Vec<_>, _>>()?;
        let end = Instant::now() + FILL_TIMEOUT;
        let mut record = None;
        while record.is_none() && Instant::now() < end {
            sleep(POLL_INTERVAL).await;
            record = datas.first().and_then(|data| self.some_record(data));
        }
        let Some(Record { key, bytes }) = record else {
            return Err(Error::new(format!("{fault} needs a segment of {FULL_SIZE} bytes; raise --rate")));
        };
        self.history.record(Line { keys: vec![key], nodes: nodes.clone(), ..Line::fault(fault.name(), 0) });
        // Stop all nodes first: a running node could repair the others from memory.
        for node in &nodes {
            self.cluster.stop(*node).await?;
        }
        let places: Vec<(PathBuf, u64)> = datas.iter().filter_map(|data| find_probe(data, &bytes)).collect();
        let is_everywhere = places.len() == nodes.len();
        if is_everywhere {
            for (path, at) in &places {
                flip(path, at + bytes.len() as u64 / 2).map_err(corruption_error(path))?;
            }
        }
        for node in &nodes {
            self.history.record(Line { node: Some(*node), ..Line::nemesis("restart") });
            self.cluster.begin(*node)?;
        }
        self.settle().await;
        let detail = match places.first().zip(datas.first()).filter(|_| is_everywhere) {
            Some(((path, at), data)) => {
                let name = path.strip_prefix(data).unwrap_or(path).display();
                format!("{name}: byte {at}, and its copies on {} nodes", places.len())
            }
            None => "found no record that is on all nodes".to_owned(),
        };
        self.record_proof(fault, 0, is_everywhere, detail);
        // A second flip could hit the same batch and undo the first.
        self.plan.choice.faults.retain(|other| *other != fault);
        Ok(Some(Self::over(fault, 0)))
    }

    /// Picks a workload record from the second quarter of a segment.
    fn some_record(&mut self, data: &Path) -> Option<Record> {
        let segments = files(data).into_iter().filter(|path| is_segment(path));
        let contents = segments.filter_map(|path| fs::read(path).ok()).map(|bytes| (content_end(&bytes), bytes));
        let full: Vec<(usize, Vec<u8>)> = contents.filter(|(end, _)| *end > FULL_SIZE).collect();
        let (end, bytes) = full.choose(&mut self.random)?;
        let from = self.random.random_range(end / 4..end / 2);
        (from..*end).find_map(|at| {
            let value = u64::from_le_bytes(*bytes[at..].first_chunk()?);
            if !(1..VALUE_MAX).contains(&value) {
                return None;
            }
            let mut records = self.plan.keys.iter().map(|key| (key, payload::encode(key, value)));
            let (key, bytes) = records.find(|(_, record)| bytes[at..].starts_with(record))?;
            // A very short payload might match in two places.
            (bytes.len() > 64).then(|| Record { key: key.clone(), bytes })
        })
    }
}

/// A workload record.
struct Record {
    key: String,
    bytes: Vec<u8>,
}

/// The group in `logs/GROUP-REPLICA/FILE`.
fn group_of(path: &Path) -> Option<u64> {
    path.parent()?.file_name()?.to_str()?.split_once('-')?.0.parse().ok()
}

pub(super) fn flip(path: &Path, at: u64) -> io::Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, at)?;
    file.write_all_at(&[byte[0] ^ 1], at)?;
    file.sync_all()
}

/// Parses the index from a checkpoint's file name: `checkpoint-KIND-INDEX-TERM`.
fn checkpoint_index(path: &Path) -> Option<u64> {
    let name = path.file_name()?.to_string_lossy();
    name.strip_prefix("checkpoint-")?.split('-').nth(1)?.parse().ok()
}

/// The first log line after `skip` bytes that reports corruption of `path`. A corrupt checkpoint is logged at every
/// start, so such a line counts only for the checkpoint with the same group and index.
fn find_corruption_line(log: &Path, skip: u64, path: &Path) -> Option<String> {
    let bytes = fs::read(log).ok()?;
    let text = String::from_utf8_lossy(bytes.get(skip as usize..)?);
    let reports_corruption = |line: &&str| {
        if !["WARN", "ERROR"].iter().any(|level| line.contains(level)) {
            return false;
        }
        let has = |name: &str, value: u64| line.split_whitespace().any(|word| word == format!("{name}={value}"));
        let is_of_checkpoint = line.contains("checkpoint") && line.contains("does not open");
        if let (Some(index), Some(group)) = (checkpoint_index(path), group_of(path)) {
            return is_of_checkpoint && has("index", index) && has("group", group);
        }
        if is_of_checkpoint {
            return false;
        }
        if let Some(group) = group_of(path)
            && !has("group", group)
            && !line.contains(&format!("of group {group} "))
        {
            return false;
        }
        // Ignore torn tails left by a kill, and earlier corruption of other files.
        let names_file = path.file_name().is_some_and(|name| line.contains(&*name.to_string_lossy()));
        if is_segment(path) && !names_file && !line.contains("quarantined") {
            return false;
        }
        let line = line.to_lowercase();
        CORRUPTION_LOG_FRAGMENTS.iter().any(|find_corruption_line| line.contains(find_corruption_line))
    };
    text.lines().find(reports_corruption).map(|line| line.chars().take(LINE_SIZE_MAX).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    #[test]
    fn each_corruption_changes_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("1.seg");
        let before: Vec<u8> = (0..40_000u32).map(|n| (n % 251) as u8 + 1).collect();
        let mut old = before.clone();
        old[20_000..].fill(0);
        let old = OldChunk { path: path.clone(), bytes: old };
        for how in [Corruption::Flip, Corruption::Truncate, Corruption::Zero, Corruption::Restore, Corruption::Delete] {
            fs::write(&path, &before).unwrap();
            let mut random = StdRng::seed_from_u64(5);
            assert!(corrupt(&path, how, Some(&old), &mut random).unwrap().is_some(), "{how:?}");
            let after = fs::read(&path).unwrap_or_default();
            assert_ne!(after, before, "{how:?}");
            if how == Corruption::Flip {
                let bits: u32 = after.iter().zip(&before).map(|(a, b)| (a ^ b).count_ones()).sum();
                assert_eq!(bits, 1);
            }
        }
    }

    #[test]
    fn zeroed_lock_and_temporary_files_are_not_corrupted() {
        let dir = tempfile::tempdir().unwrap();
        for (name, bytes) in [("a.seg", vec![0; 10]), ("lock", vec![1]), ("vote.tmp", vec![1])] {
            fs::write(dir.path().join(name), bytes).unwrap();
        }
        assert_eq!(files(dir.path()), [dir.path().join("a.seg")]);
        let mut random = StdRng::seed_from_u64(1);
        assert_eq!(corrupt(&dir.path().join("a.seg"), Corruption::Flip, None, &mut random).unwrap(), None);
    }

    #[test]
    fn corruption_report_must_be_new_and_match_the_file() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("log");
        fs::write(&log, "WARN damage of old\nINFO no damage\nERROR replica does not open: the vote is bad\n").unwrap();
        let vote = Path::new("vote");
        assert_eq!(find_corruption_line(&log, 0, vote).as_deref(), Some("WARN damage of old"));
        assert_eq!(
            find_corruption_line(&log, 14, vote).as_deref(),
            Some("ERROR replica does not open: the vote is bad")
        );
        assert_eq!(find_corruption_line(&log, 70, vote), None);
        let retention = "WARN the checkpoint of the retention point does not open error=bad group=12 index=34";
        for checkpoint in ["WARN checkpoint does not open, an older one error=bad group=12 index=34", retention] {
            fs::write(&log, checkpoint).unwrap();
            let message = |path: &str| find_corruption_line(&log, 0, Path::new(path));
            assert_eq!(message("logs/12-5/checkpoint-newest-0034-0002").as_deref(), Some(checkpoint));
            assert_eq!(message("logs/12-5/checkpoint-newest-0035-0002"), None, "another checkpoint");
            assert_eq!(message("logs/11-5/checkpoint-newest-0034-0002"), None, "another group");
            assert_eq!(message("logs/12-5/0034-0002.seg"), None, "another file");
        }
        fs::write(&log, "WARN other damage group=12 index=34").unwrap();
        assert_eq!(
            find_corruption_line(&log, 0, Path::new("logs/12-5/checkpoint-newest-0034-0002")),
            None,
            "the line is about log entries"
        );
    }
}
