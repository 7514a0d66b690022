//! Sectors that become unreadable under a running node, and stay so.

use std::{fs, os::unix::fs::MetadataExt, path::Path, time::Duration};

use rand::{RngExt, rngs::StdRng};
use tokio::time::{Instant, sleep};

use super::{
    Fault,
    active::Active,
    damage::{FIRST_BATCH_OFFSET, content_end, files, is_segment},
    nemesis::Nemesis,
};
use crate::{
    cluster::Error,
    disk::{DiskFaults, Sector},
};

/// The scrubber begins a round every minute.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// One of the sectors that the segment's entries fill. `None` if there is none, or the file cannot be read.
fn choose_sector(segment: &Path, random: &mut StdRng) -> Option<Sector> {
    let inode = fs::metadata(segment).ok()?.ino();
    let filled = FIRST_BATCH_OFFSET / Sector::SIZE..content_end(&fs::read(segment).ok()?) as u64 / Sector::SIZE;
    (!filled.is_empty()).then(|| Sector { inode, index: random.random_range(filled) })
}

impl Nemesis<'_> {
    /// Makes one sector of each segment unreadable, and waits for the node to repair its logs without a restart.
    pub(super) async fn bad_sectors(&mut self) -> Result<Option<Active>, Error> {
        let fault = Fault::BadSector;
        let Some(node) = self.pick(&self.damaged.clone()) else { return Ok(None) };
        let Some(before) = self.cluster.metric(node, "log_damage_repaired").await else { return Ok(None) };
        let segments = files(&self.cluster.data(node)?).into_iter().filter(|path| is_segment(path));
        let sectors: Vec<_> =
            segments.filter_map(|path| Some((choose_sector(&path, &mut self.random)?, path))).collect();
        if sectors.is_empty() {
            return Ok(None);
        }
        self.begins(fault, node, &[node]).await;
        for (sector, path) in &sectors {
            let faults = DiskFaults { bad_sector: Some(*sector), ..DiskFaults::default() };
            self.cluster.disk(node)?.inject_faults(faults).await?;
            // Retention may have removed the file.
            drop(fs::File::open(path));
        }
        let end = Instant::now() + REPAIR_TIMEOUT;
        let mut repaired = 0.0;
        while repaired < sectors.len() as f64 && Instant::now() < end {
            sleep(POLL_INTERVAL).await;
            repaired = self.cluster.metric(node, "log_damage_repaired").await.map_or(repaired, |count| count - before);
        }
        let failed = self.cluster.disk(node)?.count().await?.unwrap_or_default().read_errors;
        let detail = format!("{} bad sectors, {failed} failed reads, {repaired} ranges repaired", sectors.len());
        self.record_proof(fault, node, failed > 0 && repaired > 0.0, detail);
        Ok(Some(Self::over(fault, node)))
    }
}
