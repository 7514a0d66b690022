//! Rejects new records when a retention hold keeps the topic at its size limit, or when the replicas' disks are
//! nearly full.
//!
//! ```text
//!         floor of a retention hold
//!                    v
//!   | first segment kept | later segments: at or over the limit |      -> TOPIC_FULL
//!   | first segment kept | later segments: under the limit      |      -> accepted
//! ```
//!
//! Retention deletes whole segments, and the active segment counts toward the limit. A topic without holds never
//! fills up, because its first segment is deleted in time. Control entries are always accepted, because they advance
//! holds and retention.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
};

use arqon_proto::{Batch, DecodeError, Offset, TopicClass, records};
use arqon_spine_core::error::{Error, ErrorKind, error};
use tokio::sync::Notify;

use super::{Holds, holds::HoldKind};
use crate::Replica;

/// The limits are checked again after this many bytes of new records.
const CHECK_INTERVAL_SIZE: u64 = 1 << 20;
/// Retry delay sent with TOPIC_FULL and STORAGE_FULL, in milliseconds. Nothing changes until a worker settles jobs
/// or space is freed.
const RETRY_AFTER_MS: u32 = 500;
/// Tombstones free space, so they may use this share of the disks' reserve.
const TOMBSTONE_RESERVE_PERCENT: u64 = 25;

pub fn has_only_tombstones(batch: &Batch) -> bool {
    let mut has_value = false;
    let read = records::<DecodeError>(batch, |_, record| {
        has_value |= !record.is_tombstone();
        Ok(())
    });
    read.is_ok() && !has_value
}

/// The ways out of a full disk that delete no live data.
pub(super) fn space_remedy(replica: &Replica) -> String {
    let cleanup = match replica.is_compacted() {
        true => format!(
            "trim other topics, or delete unused keys with tombstones until the others take less than {} bytes",
            replica.pass_size_max()
        ),
        false => "or trim events that you no longer need (`arqon topic trim`)".to_owned(),
    };
    format!("free disk space or enlarge the disk, move partitions to another node (`arqon cluster move`), {cleanup}")
}

/// Checks writes against the topic's size limit and the replicas' free disk space.
pub(crate) struct SizeLimits {
    replica: Arc<Replica>,
    holds: Arc<Holds>,
    /// Result of the last check of the topic's size.
    is_full: AtomicBool,
    /// Bytes offered since that check.
    size_since: AtomicU64,
    checked: Notify,
}

impl SizeLimits {
    pub(crate) fn new(replica: Arc<Replica>, holds: Arc<Holds>) -> Self {
        Self { replica, holds, is_full: AtomicBool::new(false), size_since: AtomicU64::new(0), checked: Notify::new() }
    }

    /// Waits until more data has been written or rejected. Used by the one task that can free space ahead of time.
    pub(crate) async fn wait_for_growth(&self) {
        self.checked.notified().await;
    }

    /// The error to return if `batch` cannot be written now. Cheap except for one call per MiB.
    pub(super) fn write_rejection(&self, batch: &Batch) -> Option<Error> {
        let size = batch.header.batch_size() as u64;
        let since = self.size_since.fetch_add(size, Relaxed) + size;
        let rejection = if since < CHECK_INTERVAL_SIZE && !self.is_full.load(Relaxed) {
            self.disk_rejection()?
        } else {
            self.checked.notify_one();
            self.current_rejection()?
        };
        let frees_space = rejection.kind == ErrorKind::StorageFull
            && self.replica.is_compacted()
            && size <= self.replica.available_size(TOMBSTONE_RESERVE_PERCENT)
            && has_only_tombstones(batch);
        (!frees_space).then_some(rejection)
    }

    /// Inspects the log and returns the error for new writes if it is full.
    pub(crate) fn current_rejection(&self) -> Option<Error> {
        self.size_since.store(0, Relaxed);
        let full = self.topic_size_rejection();
        self.is_full.store(full.is_some(), Relaxed);
        full.or_else(|| self.disk_rejection())
    }

    fn topic_size_rejection(&self) -> Option<Error> {
        let limit = self.replica.settings().retention_bytes;
        if limit == 0 {
            return None;
        }
        let hold = self.holds.lowest_except(&[HoldKind::DeadLetters])?;
        // What size retention would delete if there were no holds.
        let (_, end) = self.replica.group.log().retention_point(0, None, Some(limit), Offset(u64::MAX))?;
        if end <= hold.floor {
            return None;
        }
        let message = format_args!(
            "{} is at its size limit of {limit} bytes, and retention is blocked by {hold}; writes resume when \
             that hold advances; {}",
            self.replica.name(),
            hold.remedy(&self.replica.topic.name)
        );
        Some(error(ErrorKind::TopicFull, message).about(self.replica.topic.name.clone()).retry_after(RETRY_AFTER_MS))
    }

    /// The error for new writes if the disks of the replicas are nearly full.
    pub(crate) fn disk_rejection(&self) -> Option<Error> {
        // System topics stay writable as long as control entries do. Without heartbeats, all operators would lose
        // their leases.
        if self.replica.class == TopicClass::System {
            return None;
        }
        let reason = self.replica.services.storage_rejection(&self.replica.status.borrow().voters);
        let reason = reason.or_else(|| self.replica.compaction_backpressure())?;
        let remedy = space_remedy(&self.replica);
        let message = format_args!("{} is rejecting writes: {reason}; if this lasts, {remedy}", self.replica.name());
        Some(error(ErrorKind::StorageFull, message).retry_after(RETRY_AFTER_MS))
    }
}
