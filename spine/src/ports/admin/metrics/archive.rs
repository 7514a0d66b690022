//! Metrics of the archive. A node without one has none of them.

use std::fmt;

use arqon_spine_core::panics::catch_panic_sync;

use super::{MetricSources, writer::MetricWriter};

impl MetricWriter<'_> {
    pub(super) fn archive(&mut self, node: &MetricSources) -> fmt::Result {
        if node.backups.is_none() && node.router.metadata.published().state.archive().is_none() {
            return Ok(());
        }
        let open = node.router.replicas.open();
        let led = open.iter().filter(|partition| partition.group().is_ready());
        let statuses: Vec<_> = led.filter_map(|it| catch_panic_sync(|| Ok(it.archive_status())).ok()?).collect();
        let (size, pending_size) = statuses.iter().fold((0, 0), |sum, it| (sum.0 + it.size, sum.1 + it.pending_size));
        self.gauge(
            "archive_bytes",
            "Bytes of retained entries in the archive, of partitions led by this node",
            size as i64,
        )?;
        self.gauge("archive_pending_bytes", "Bytes that this node has yet to upload", pending_size as i64)?;
        let lag_ms = statuses.iter().map(|status| status.lag_ms).max().unwrap_or(0);
        self.gauge(
            "archive_lag_seconds",
            "Age of the oldest entry that this node has yet to upload",
            (lag_ms / 1_000) as i64,
        )?;
        let Some(backups) = &node.backups else { return Ok(()) };
        let age_ms = backups.status().map_or(0, |status| node.health.clock.now_ms().saturating_sub(status.complete_ms));
        let help = "Age of the newest backup of all partitions; 0 unless this node is the metadata leader";
        self.gauge("backup_age_seconds", help, (age_ms / 1_000) as i64)?;
        let check = backups.status().map(|status| status.check);
        let age_ms = check.as_ref().map_or(0, |check| node.health.clock.now_ms().saturating_sub(check.time_ms));
        let help = "Age of the last check of all objects, from 1970 if none is known; 0 unless this node is the metadata leader";
        self.gauge("archive_check_age_seconds", help, (age_ms / 1_000) as i64)?;
        let help = "Missing or damaged objects that could not be repaired; 0 unless this node is the metadata leader";
        self.gauge("archive_lost_objects", help, check.map_or(0, |check| check.lost_count) as i64)?;
        self.counter(
            "archive_repaired_objects",
            "Lost objects that this node uploaded again",
            &backups.node.repaired_count,
        )?;
        let is_failing = backups.status().is_some_and(|status| status.upkeep_problem.is_some());
        let help =
            "1 if old objects are not deleted, or restored ones not copied; 0 unless this node is the metadata leader";
        self.gauge("archive_cleanup_failing", help, i64::from(is_failing))?;
        self.gauge("archive_cache_bytes", "Memory used by downloaded objects", backups.node.cache.size() as i64)?;
        let archive = backups.node.archive();
        let counters = archive.counters();
        self.counter("archive_uploaded_bytes", "Bytes written to the archive", &counters.uploaded_size)?;
        self.counter("archive_downloaded_bytes", "Bytes read from the archive", &counters.downloaded_size)?;
        self.counter("archive_errors", "Uploads and downloads that failed", &counters.error_count)
    }
}
