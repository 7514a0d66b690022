//! Finds the jobs of a backup that may have fired.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use arqon_proto::{RESTORED_EXPIRED_MS, decode_stamps};

use crate::Error;
use crate::backup::{manifest::Partition, segment::batches};

/// The offsets of all jobs that a restore would run, except those that are not due yet. Even a job that was still waiting
/// may have fired since the backup.
pub(super) fn may_have_fired(dir: &Path, saved: &Partition) -> Result<BTreeSet<u64>, Error> {
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    let mut fired = BTreeSet::new();
    for batch in batches(dir, &saved.segments) {
        let batch = batch?;
        let stamps =
            decode_stamps(&batch.stamps, batch.header.record_count).map_err(Error::failed)?.unwrap_or_default();
        for index in 0..u64::from(batch.header.record_count) {
            let job = stamps.at(index).and_then(|stamp| stamp.job.cloned()).unwrap_or_default();
            let is_copy = job.origin.is_some_and(|origin| origin.offset >= saved.first_offset());
            if !is_copy && job.expires_ms != RESTORED_EXPIRED_MS && (job.join || job.due_ms <= now_ms) {
                fired.insert(batch.header.base_offset.0 + index);
            }
        }
    }
    Ok(&fired - &saved.cancelled)
}
