//! Disk faults and power cuts.

use std::time::Duration;

use rand::{
    RngExt,
    seq::{IndexedRandom, SliceRandom},
};
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use super::{
    Fault,
    active::{Active, Undo},
    nemesis::Nemesis,
    script::Variant,
};
use crate::{
    cluster::Error,
    disk::{Cut, DiskFaults, DiskKind},
    history::Line,
    host::PacketDrop,
};

/// Duration of a power cut, in milliseconds.
const POWER_OFF_MS: (u64, u64) = (50, 1_000);
/// Duration of a disk fault, in milliseconds.
const DISK_FAULT_MS: (u64, u64) = (1_000, 10_000);
/// How long each part of a majority swap takes, in milliseconds.
const SWAP_MS: (u64, u64) = (1_000, 4_000);
/// A node that is appending to its logs makes at least this many writes in this time. A mere candidate does not.
const WRITING_TIME: Duration = Duration::from_millis(200);
const WRITING_COUNT_MIN: u64 = 4;
/// Delays of a slow disk, in milliseconds.
const SLOW_MS: (u32, u32) = (50, 5_000);
/// Time from the start of fsync errors to the power cut, in milliseconds. The longest lets the node restart itself.
const FSYNC_TO_CUT_MS: (u64, u64) = (200, 8_000);
/// How long reads go wrong, and the percentage of them that do.
const BAD_READ_TIME: Duration = Duration::from_secs(4);
const BAD_READ_PERCENT: u8 = 30;
/// Spares the small files, without which a node would not get as far as reading its logs.
const BAD_READ_OFFSET_MIN: u64 = 4_096;

impl Nemesis<'_> {
    /// Cuts the power of `nodes` at once. Either the disk stops first, in the middle of the node's writes, or the
    /// process does.
    pub(super) async fn lose_power(&mut self, nodes: &[u64]) -> Result<(), Error> {
        let disk_first = self.random.random_bool(0.5);
        if disk_first {
            for node in nodes {
                self.cluster.disk(*node)?.off().await?;
            }
        }
        for node in nodes {
            if self.cluster.runs(*node) {
                self.cluster.signal(*node, Signal::KILL)?;
            }
        }
        for node in nodes {
            if self.cluster.runs(*node) {
                self.cluster.kill(*node).await?;
            }
            if !disk_first {
                self.cluster.disk(*node)?.off().await?;
            }
        }
        Ok(())
    }

    pub(super) async fn restore_power(&mut self, nodes: &[u64]) -> Result<Cut, Error> {
        let mut all = Cut { bytes: 0, detail: String::new() };
        for node in nodes {
            let seed = self.random.random();
            let cut = self.cluster.disk(*node)?.restore(seed).await?;
            all.bytes += cut.bytes;
            let comma = if all.detail.is_empty() { "" } else { "; " };
            all.detail.push_str(&format!("{comma}node {node}: {}", cut.detail));
        }
        Ok(all)
    }

    pub(super) async fn power_cut(&mut self, fault: Fault) -> Result<Option<Active>, Error> {
        let nodes = self.cluster.nodes();
        let (label, nodes) = match fault {
            Fault::PowerCutAll => (0, nodes),
            _ => match self.pick(&nodes) {
                Some(node) => (node, vec![node]),
                None => return Ok(None),
            },
        };
        self.begins(fault, label, &nodes).await;
        self.lose_power(&nodes).await?;
        let cut = self.restore_power(&nodes).await?;
        self.record_proof(fault, label, cut.bytes > 0, cut.detail);
        let until = Instant::now() + self.time(POWER_OFF_MS.0, POWER_OFF_MS.1);
        Ok(Some(Active { fault, label, nodes, until, undo: Undo::Start }))
    }

    /// Takes `node` out of the quorum by pausing or isolating it.
    pub(super) async fn exclude(&mut self, node: u64, by_pause: bool) -> Result<(), Error> {
        if by_pause {
            return self.cluster.signal(node, Signal::STOP);
        }
        let others = self.cluster.nodes().into_iter().filter(|other| *other != node);
        let cut = |other| [(node, other), (other, node)].map(|(at, from)| PacketDrop { at, from, percent: 100 });
        let drops: Vec<PacketDrop> = others.flat_map(cut).collect();
        let network =
            self.cluster.network().ok_or_else(|| Error::new("cannot isolate a node without network namespaces"))?;
        network.drop_packets(&drops).await
    }

    /// Undoes [`Nemesis::exclude`]. Returns the number of dropped packets, or 1 if the node was paused.
    pub(super) async fn include(&mut self, node: u64, by_pause: bool) -> Result<u64, Error> {
        if by_pause {
            let is_stopped = self.cluster.is_stopped(node)?;
            self.cluster.signal(node, Signal::CONT)?;
            return Ok(u64::from(is_stopped));
        }
        let network =
            self.cluster.network().ok_or_else(|| Error::new("cannot isolate a node without network namespaces"))?;
        network.drop_nothing().await
    }

    /// A is excluded while B and C acknowledge writes. B loses power and its unsynced writes. Then C is excluded and A
    /// returns. A and B must still have everything that B and C acknowledged. With five nodes, the other two are left
    /// alone.
    pub(super) async fn majority_swap(&mut self) -> Result<Option<Active>, Error> {
        let fault = Fault::MajoritySwap;
        let mut nodes = self.cluster.nodes();
        nodes.shuffle(&mut self.random);
        let &[away, failing_node, last, ..] = nodes.as_slice() else { return Ok(None) };
        let by_pause = match self.variant {
            Variant::Pause => true,
            Variant::CutOff => false,
            _ => self.random.random_bool(0.5),
        };
        self.begins(fault, 0, &[away, failing_node, last]).await;
        self.exclude(away, by_pause).await?;
        let time = self.time(SWAP_MS.0, SWAP_MS.1);
        sleep(time).await;
        self.lose_power(&[failing_node]).await?;
        let mut excluded = self.include(away, by_pause).await?;
        self.exclude(last, by_pause).await?;
        let cut = self.restore_power(&[failing_node]).await?;
        self.history.record(Line { node: Some(failing_node), ..Line::nemesis("restart") });
        self.cluster.begin(failing_node)?;
        let time = self.time(SWAP_MS.0, SWAP_MS.1);
        sleep(time + Duration::from_secs(2)).await;
        excluded += self.include(last, by_pause).await?;
        let how = if by_pause { "pauses" } else { "packets dropped" };
        let detail = format!("{excluded} {how}; {}", cut.detail);
        self.record_proof(fault, 0, cut.bytes > 0 && excluded > 0, detail);
        Ok(Some(Self::over(fault, 0)))
    }

    pub(super) async fn disk_fault(&mut self, fault: Fault) -> Result<Option<Active>, Error> {
        let nodes = match fault {
            // These errors take effect only on a node that is writing.
            Fault::EioWrite | Fault::EioFsync => self.writing_leaders().await?,
            _ => self.cluster.nodes(),
        };
        let Some(node) = self.pick(&nodes) else { return Ok(None) };
        let percent = *[5, 30, 100].choose(&mut self.random).unwrap_or(&100);
        let seed = self.random.random();
        let none = DiskFaults { seed, ..DiskFaults::default() };
        let faults = match fault {
            Fault::DiskFull => DiskFaults { full: true, ..none },
            Fault::EioWrite => DiskFaults { write_errors_percent: percent, ..none },
            Fault::EioFsync => DiskFaults { sync_errors_percent: percent, ..none },
            _ => {
                let longest = self.time(u64::from(SLOW_MS.0) * 2, u64::from(SLOW_MS.1)).as_millis() as u32;
                DiskFaults { delay_ms_min: SLOW_MS.0, delay_ms_max: longest, ..none }
            }
        };
        self.begins(fault, node, &[node]).await;
        self.cluster.disk(node)?.inject_faults(faults).await?;
        let until = Instant::now() + self.time(DISK_FAULT_MS.0, DISK_FAULT_MS.1);
        Ok(Some(Active { fault, label: node, nodes: vec![node], until, undo: Undo::Disk }))
    }

    /// The pages of a failed fsync stay readable until the power cut, so a leader that still relies on them loses data.
    pub(super) async fn fsync_power_cut(&mut self) -> Result<Option<Active>, Error> {
        let fault = Fault::FsyncPowerCut;
        let leaders = self.writing_leaders().await?;
        let Some(leader) = self.pick(&leaders) else { return Ok(None) };
        let nodes = self.cluster.nodes();
        self.begins(fault, 0, &nodes).await;
        // The first fsync always fails, and nearly all later ones succeed.
        let failing = DiskFaults { sync_errors_percent: 1, seed: self.random.random(), ..DiskFaults::default() };
        self.cluster.disk(leader)?.inject_faults(failing).await?;
        sleep(self.time(FSYNC_TO_CUT_MS.0, FSYNC_TO_CUT_MS.1)).await;
        let count = self.cluster.disk(leader)?.count().await?.unwrap_or_default().sync_errors;
        self.lose_power(&nodes).await?;
        self.cluster.disk(leader)?.inject_faults(DiskFaults::default()).await?;
        let cut = self.restore_power(&nodes).await?;
        let detail = format!("{count} fsyncs failed on node {leader}; {}", cut.detail);
        self.record_proof(fault, 0, count > 0 && cut.bytes > 0, detail);
        Ok(Some(Active { fault, label: 0, nodes, until: Instant::now(), undo: Undo::Start }))
    }

    /// Runs a node on a disk whose reads go wrong. A power cut before and after empties the page cache, so that reads
    /// reach the disk and no bad page outlives the fault.
    pub(super) async fn bad_reads(&mut self, fault: Fault) -> Result<Option<Active>, Error> {
        let Some(node) = self.pick(&self.damaged.clone()) else { return Ok(None) };
        let none = DiskFaults {
            bad_read_offset_min: BAD_READ_OFFSET_MIN,
            seed: self.random.random(),
            ..DiskFaults::default()
        };
        let faults = match fault {
            Fault::EioRead => DiskFaults { read_errors_percent: BAD_READ_PERCENT, ..none },
            _ => DiskFaults { rot_percent: BAD_READ_PERCENT, ..none },
        };
        self.begins(fault, node, &[node]).await;
        self.lose_power(&[node]).await?;
        self.restore_power(&[node]).await?;
        self.cluster.disk(node)?.inject_faults(faults).await?;
        self.cluster.begin(node)?;
        let exit = self.cluster.ends(node, BAD_READ_TIME).await?;
        if let Some(crash) = exit.as_ref().filter(|exit| !exit.reported_error) {
            self.not_ready(node, crash.description.clone());
        }
        // The kernel reads ahead and retries, so the disk's counters alone do not show that the node was affected.
        let found = self.cluster.metric(node, "log_damage_found").await.unwrap_or(0.0);
        let counted = self.cluster.disk(node)?.count().await?.unwrap_or_default();
        let count = counted.read_errors + counted.rotten_reads;
        let is_proven = count > 0 && (found > 0.0 || exit.is_some());
        let effect = exit.map_or_else(|| format!("found {found} damaged ranges"), |exit| exit.description);
        self.record_proof(fault, node, is_proven, format!("{count} bad reads; the node {effect}"));
        self.lose_power(&[node]).await?;
        self.cluster.disk(node)?.inject_faults(DiskFaults::default()).await?;
        self.restore_power(&[node]).await?;
        Ok(Some(Active { fault, label: node, nodes: vec![node], until: Instant::now(), undo: Undo::Start }))
    }

    /// The leaders of workload partitions that are writing to disk now, and so are not waiting for a quorum or stuck
    /// with closed logs.
    async fn writing_leaders(&mut self) -> Result<Vec<u64>, Error> {
        let leaders = self.leaders().await;
        let mut before = Vec::new();
        for node in self.cluster.nodes().into_iter().filter(|node| leaders.contains(node)) {
            before.push((node, self.cluster.disk(node)?.count().await?.unwrap_or_default().writes));
        }
        sleep(WRITING_TIME).await;
        let mut writing = Vec::new();
        for (node, count) in before {
            let now = self.cluster.disk(node)?.count().await?.unwrap_or_default().writes;
            writing.extend((now >= count + WRITING_COUNT_MIN).then_some(node));
        }
        Ok(writing)
    }

    /// Ends a disk fault. A node that hit a disk error must restart itself, so this does not restart it.
    pub(super) async fn heal_disk(&mut self, active: &Active) -> Result<(), Error> {
        let node = active.label;
        let disk = self.cluster.disk(node)?;
        let is_fuse = disk.kind() == DiskKind::Fuse;
        let counted = disk.count().await?.unwrap_or_default();
        disk.inject_faults(DiskFaults::default()).await?;
        let (count, what) = match active.fault {
            // A node that notices a full disk in time never gets a write error. ext4 has no counters, and a node's
            // writes fit into the space that it has already allocated.
            Fault::DiskFull if is_fuse => {
                (counted.full_errors + counted.full_looks, "free space checks and writes hit the full disk")
            }
            Fault::DiskFull => (1, "disk filled completely"),
            Fault::EioWrite => (counted.write_errors, "writes failed"),
            Fault::EioFsync => (counted.sync_errors, "fsyncs failed"),
            _ => (counted.delays, "requests were delayed"),
        };
        self.record_proof(active.fault, node, count > 0, format!("{count} {what}"));
        // A process supervisor would restart a node that failed to start.
        if self.cluster.failed_to_start(node) {
            self.restart_nodes(active).await?;
        }
        Ok(())
    }
}
