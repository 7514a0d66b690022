//! Keeps enough disk space free for the next pass, which writes a new base before the old records can be removed.
//!
//! ```text
//!   | base | newer records | other topics |   free for writes   | next base | reserve |
//! ```
//!
//! The next base is at most as large as the records that the pass has yet to read. When less than that is free, the
//! partition refuses values and compacts at once. Other topics wait only if they would take the space of a running pass.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::GroupId;
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};

use crate::Replica;

/// The pause between two updates of a busy partition's need.
const UPDATE_INTERVAL: Duration = Duration::from_millis(25);
/// A pass that has written no part for this long no longer holds up other topics.
const CLAIM_LIFETIME: Duration = Duration::from_secs(10);

/// What a node's compacted partitions share.
#[derive(Default)]
pub struct NodeCompaction {
    /// Held during a pass, so that a node leads one at a time.
    pub(super) running: tokio::sync::Mutex<()>,
    /// The most that the next pass of each local replica writes, in bytes.
    needs: Mutex<BTreeSet<(u64, GroupId)>>,
    /// The sum of the needs of the passes that are running, under any leader.
    claimed_size: AtomicU64,
}

impl NodeCompaction {}

/// One replica's entry in [`NodeCompaction`].
struct Need<'a> {
    replica: &'a Replica,
    claimed_size: u64,
}

impl Need<'_> {
    fn set(&mut self, size: u64, is_running: bool) {
        let node = self.replica.services.compaction();
        let group = self.replica.group.id();
        let mut needs = node.needs.lock();
        needs.remove(&(self.replica.pass_size.swap(size, Relaxed), group));
        needs.extend((size > 0).then_some((size, group)));
        let previous = std::mem::replace(&mut self.claimed_size, if is_running { size } else { 0 });
        node.claimed_size.store(node.claimed_size.load(Relaxed) - previous + self.claimed_size, Relaxed);
    }
}

impl Drop for Need<'_> {
    fn drop(&mut self) {
        self.set(0, false);
    }
}

impl Replica {
    /// Runs on every replica of a compacted partition until `closing` turns true.
    pub(crate) async fn track_space(self: Arc<Self>, mut closing: watch::Receiver<bool>) {
        let mut need = Need { replica: &self, claimed_size: 0 };
        let mut readable = self.group.readable();
        let mut last_written = None;
        let mut written_at = Instant::now();
        let updates = async {
            loop {
                let log_end = readable.borrow_and_update().next_offset.0;
                let written = self.machine.lock().state.pending_parts().last().map(|part| part.next_offset);
                if std::mem::replace(&mut last_written, written) != written {
                    written_at = Instant::now();
                }
                let size = self.compacted().unwrap_or_default().size_from(written.unwrap_or(0), log_end);
                need.set(size, written.is_some() && written_at.elapsed() < CLAIM_LIFETIME);
                sleep(UPDATE_INTERVAL).await;
                if let Ok(Err(_)) = timeout(CLAIM_LIFETIME, readable.changed()).await {
                    return;
                }
            }
        };
        tokio::select! {
            _ = closing.wait_for(|is_closing| *is_closing) => {}
            () = updates => {}
        }
    }

    /// The bytes that can still be written, with `reserve_percent` of the disks' reserve.
    pub(in crate::log) fn available_size(&self, reserve_percent: u64) -> u64 {
        let headroom = self.services.disk_headroom(&self.status.borrow().voters);
        (self.group.log().store_space().reserve_size / 100 * reserve_percent).saturating_add_signed(headroom)
    }

    /// The bytes that a pass may write. It can be the only way to free space, so it may use half of the reserve.
    pub(in crate::log) fn pass_size_max(&self) -> u64 {
        self.available_size(50)
    }

    /// The bytes to keep free for this partition's next pass, and for those that other leaders may run beside it.
    pub(super) fn reserved_size(&self) -> u64 {
        let own = self.pass_size.load(Relaxed);
        let leader_count = self.status.borrow().voters.len();
        // Larger partitions keep their own space free.
        self.services.compaction().needs.lock().iter().rev().take(leader_count).map(|(size, _)| own.min(*size)).sum()
    }

    /// Whether this compacted partition must free space before it takes more values.
    pub(super) fn lacks_space(&self) -> bool {
        self.available_size(0) <= self.reserved_size()
    }

    /// Why new records must wait for compaction, if they must.
    pub(in crate::log) fn compaction_backpressure(&self) -> Option<String> {
        if self.is_compacted() && self.lacks_space() {
            return Some(format!(
                "its next compaction pass needs the remaining disk space (up to {} bytes); writes resume once a pass has \
                 freed some",
                self.reserved_size()
            ));
        }
        let claimed_size = self.services.compaction().claimed_size.load(Relaxed);
        (claimed_size > 0 && self.pass_size_max() < claimed_size)
            .then(|| "a running compaction pass needs the remaining disk space; writes resume when it ends".to_owned())
    }
}
