//! Disk corruption.

use std::collections::BTreeMap;

use arqon_storage::Disk as _;

use super::{Faults, Kind, SECOND_NS, Step};
use crate::{cluster::Cluster, trace, world::World};

impl Faults {
    /// Picks a member whose disk may be corrupted.
    pub(super) fn pick_corruptible(&mut self, cluster: &Cluster) -> Option<usize> {
        let candidates: Vec<usize> = self.corruptible.intersection(&cluster.members).copied().collect();
        (!candidates.is_empty()).then(|| *self.random.pick(&candidates))
    }

    /// Flips a bit in a log file of a corruptible node. Kills the node first in half of the cases.
    pub(super) fn rot(&mut self, world: &mut World, cluster: &mut Cluster) {
        let Some(index) = self.pick_corruptible(cluster) else { return };
        let machine = &mut cluster.machines[index];
        if self.random.percent(50) && world.is_up(machine.host()) {
            machine.kill(world);
            self.pending_crashes[index] = None;
            self.later(SECOND_NS / 10..3 * SECOND_NS, Step::Boot(index));
        }
        let files: Vec<String> = files(machine.memory()).into_iter().filter(|path| path.contains("logs/")).collect();
        if files.is_empty() {
            return;
        }
        let path = self.random.pick(&files);
        let Ok(mut bytes) = machine.memory().bytes(path) else { return };
        if bytes.is_empty() {
            return;
        }
        let at = self.random.range(0..bytes.len() as u64) as usize;
        bytes[at] ^= 1 << self.random.range(0..8);
        trace::event(&format!("node {}: bit flipped in {path} at {at} of {}", index + 1, bytes.len()));
        if machine.memory().rot(path, at as u64, bytes[at]).is_ok() {
            self.corrupted.insert(index);
            self.injected.push(Kind::Rot);
        }
    }

    /// Truncates, zeroes or deletes a log file of a corruptible node while it is down.
    pub(super) fn corrupt_file(&mut self, world: &mut World, cluster: &mut Cluster) {
        let Some(index) = self.pick_corruptible(cluster) else { return };
        let machine = &mut cluster.machines[index];
        if world.is_up(machine.host()) {
            machine.kill(world);
            self.pending_crashes[index] = None;
            self.later(SECOND_NS / 10..3 * SECOND_NS, Step::Boot(index));
        }
        let disk = machine.memory();
        let files: Vec<String> = files(disk).into_iter().filter(|path| path.contains("logs/")).collect();
        let Some(path) = (!files.is_empty()).then(|| self.random.pick(&files)) else { return };
        let Ok(mut bytes) = disk.bytes(path) else { return };
        let from = self.random.range(0..bytes.len() as u64 + 1) as usize;
        let (what, done) = match self.random.range(0..3) {
            0 => {
                bytes.truncate(from);
                ("truncated", disk.set_bytes(path, &bytes))
            }
            1 => {
                bytes[from..].fill(0);
                ("zeroed", disk.set_bytes(path, &bytes))
            }
            _ => {
                let dir = path.rsplit_once('/').map_or(".", |(dir, _)| dir);
                ("removed", disk.remove(path).and_then(|()| disk.sync_dir(dir)))
            }
        };
        trace::event(&format!("node {}: {path} is {what} from byte {from}", index + 1));
        if done.is_ok() {
            self.corrupted.insert(index);
            self.injected.push(Kind::Files);
        }
    }
}

/// Sizes of a zeroed range, in bytes.
const HOLE_SIZES: [u64; 3] = [512, 4 << 10, 30 << 10];
/// File offset of a segment's first batch.
const BATCHES_AT: u64 = 12 << 10;

impl Faults {
    /// Zeroes old entries of a corruptible node. A running node is first shut down cleanly, so that it saves the state
    /// that lets it skip old entries at startup.
    pub(super) fn begin_hole(&mut self, world: &mut World, cluster: &mut Cluster) {
        let Some(index) = self.pick_corruptible(cluster) else { return };
        if world.is_up(cluster.machines[index].host()) {
            self.hole_target = Some(index);
            self.restart(index, world, cluster);
        } else {
            self.hole(index, cluster);
        }
    }

    /// Zeroes the entries if this machine was shut down for that purpose.
    pub(super) fn hole_if_pending(&mut self, index: usize, cluster: &Cluster) {
        if self.hole_target.take_if(|hole_target| *hole_target == index).is_some() {
            self.hole(index, cluster);
        }
    }

    /// Zeroes a range among a segment's batches and leaves the rest intact.
    fn hole(&mut self, index: usize, cluster: &Cluster) {
        let disk = cluster.machines[index].memory();
        // Most logs are nearly empty, so pick a larger segment, which has more old entries.
        let mut segments: Vec<(u64, String)> = files(disk)
            .into_iter()
            .filter(|path| path.contains("logs/") && path.ends_with(".seg"))
            .map(|path| (disk.bytes(&path).map_or(0, |bytes| used_end(&bytes)), path))
            .collect();
        segments.sort();
        let larger = &segments[segments.len() * 2 / 3..];
        let Some((end, path)) = (!larger.is_empty()).then(|| self.random.pick(larger)) else { return };
        let (end, Ok(mut bytes)) = (*end, disk.bytes(path)) else { return };
        if end <= BATCHES_AT {
            return;
        }
        let from = self.random.range(BATCHES_AT..end);
        let to = end.min(from + self.random.pick(&HOLE_SIZES));
        bytes[from as usize..to as usize].fill(0);
        trace::event(&format!("node {}: {path} is zeroed from {from} to {to} of {end}", index + 1));
        if disk.set_bytes(path, &bytes).is_ok() {
            self.corrupted.insert(index);
            self.injected.push(Kind::Hole);
        }
    }
}

/// Zeroes the entries in the newest segment of each partition on a node that is down. Returns whether any bytes changed.
///
/// The metadata log stays intact: without it, the node would open no partition until the isolation ends.
pub(super) fn zero_newest_entries(index: usize, cluster: &Cluster) -> bool {
    let disk = cluster.machines[index].memory();
    let mut segments = files(disk);
    segments.retain(|path| path.contains("logs/") && !path.contains("logs/0-") && path.ends_with(".seg"));
    segments.sort();
    let newest_by_log: BTreeMap<&str, &String> =
        segments.iter().filter_map(|path| Some((path.rsplit_once('/')?.0, path))).collect();
    let mut has_changed = false;
    for path in newest_by_log.into_values() {
        let Ok(mut bytes) = disk.bytes(path) else { continue };
        let end = used_end(&bytes);
        if end > BATCHES_AT {
            bytes[BATCHES_AT as usize..].fill(0);
            trace::event(&format!("node {}: {path} is zeroed from {BATCHES_AT} to its end at {end}", index + 1));
            has_changed |= disk.set_bytes(path, &bytes).is_ok();
        }
    }
    has_changed
}

/// Returns the position after the last non-zero byte.
fn used_end(bytes: &[u8]) -> u64 {
    bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1)
}

/// All files of a disk.
fn files(disk: &arqon_storage::MemoryDisk) -> Vec<String> {
    let mut out = Vec::new();
    let mut dirs = vec![String::from(".")];
    while let Some(dir) = dirs.pop() {
        for name in disk.list(&dir).unwrap_or_default() {
            let path = if dir == "." { name } else { format!("{dir}/{name}") };
            if disk.list(&path).is_ok() { dirs.push(path) } else { out.push(path) }
        }
    }
    out
}

pub(super) fn used_size(index: usize, cluster: &Cluster) -> u64 {
    let disk = cluster.machines[index].memory();
    files(disk).iter().map(|path| disk.bytes(path).map_or(0, |bytes| bytes.len() as u64)).sum()
}
