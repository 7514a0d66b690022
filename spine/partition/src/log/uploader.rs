//! Uploads committed entries to the archive, on the leader: first the objects, then a control entry that records them.
//!
//! Full objects are uploaded as they fill up, and the rest when a backup asks for it. A leader that fails in between
//! leaves objects that nothing names, which a sweep deletes. Uploads never delay writes: they only read the log.

use std::{
    ops::RangeInclusive,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use arqon_archive::{
    Encoded,
    extents::{self, OBJECT_SIZE},
};
use arqon_proto::{
    RaftIndex,
    planted::{self, Bug},
    wire::{self, ArchiveIndex, archive_command::Command},
};
use arqon_raft::run_blocking;
use arqon_spine_core::{
    archive::not_configured,
    error::{Error, ErrorKind, error},
};
use arqon_storage::{Log, ReadError};
use futures_util::FutureExt;
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};

use super::Holds;
use crate::{Replica, error::overloaded, term::Leading};

/// Objects that one partition uploads at a time.
const OBJECT_COUNT_MAX: u64 = 4;
/// How often a partition that is being written checks whether an object is full.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Older objects are not merged with new entries.
const MERGED_AGE_MS_MAX: u64 = 3_600_000;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long one request waits for an upload. It is shorter than the timeout of requests between nodes.
pub(super) const WAIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Uploads one partition.
pub(crate) struct Uploader {
    replica: Arc<Replica>,
    holds: Arc<Holds>,
    /// The entry through which a backup wants the log uploaded.
    wanted: watch::Sender<Option<u64>>,
    /// Why the last attempt failed, if it did. Sent after every attempt.
    failure: watch::Sender<Option<Error>>,
}

impl Uploader {
    pub(crate) fn new(replica: Arc<Replica>, holds: Arc<Holds>) -> Self {
        Self { replica, holds, wanted: watch::Sender::default(), failure: watch::Sender::default() }
    }

    /// Why uploads fail, if they do.
    pub(crate) fn problem(&self) -> Option<String> {
        self.failure.borrow().as_ref().map(|failure| failure.message.clone())
    }

    /// Waits for some seconds until the entries through `index` are uploaded, and returns whether they are.
    pub(super) async fn upload_through(&self, index: u64) -> Result<bool, Error> {
        let mut attempts = self.failure.subscribe();
        self.wanted.send_modify(|wanted| *wanted = Some(index).max(*wanted));
        let uploaded = async {
            while !self.replica.machine.lock().state.archived().is_some_and(|state| state.has_uploaded(index)) {
                self.replica.require_leader()?;
                attempts.changed().await.map_err(|_| self.replica.not_leader())?;
                attempts.borrow_and_update().clone().map_or(Ok(()), Err)?;
            }
            Ok(true)
        };
        timeout(WAIT_TIMEOUT, uploaded).await.unwrap_or(Ok(false))
    }

    /// Runs while this replica leads.
    pub(crate) async fn run(self: Arc<Self>, leading: Leading) {
        let mut settings = self.replica.settings.subscribe();
        let mut wanted = self.wanted.subscribe();
        let mut readable = self.replica.group.readable();
        let mut skips_entry = planted::has(Bug::ArchiveGap);
        loop {
            settings.borrow_and_update();
            readable.borrow_and_update();
            let through = *wanted.borrow_and_update();
            let result = self.step(&leading, through, &mut skips_entry).await;
            if let (Err(cause), None) = (&result, self.problem()) {
                tracing::warn!(partition = self.replica.name(), error = cause.message, "cannot upload; will retry");
            }
            self.failure.send_replace(result.clone().err());
            match result {
                Ok(true) => continue,
                Ok(false) => {}
                Err(_) => {
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            }
            let has_grown = async {
                readable.changed().await.ok();
                sleep(CHECK_INTERVAL).await;
            };
            tokio::select! {
                _ = settings.changed() => {}
                _ = wanted.changed() => {}
                () = has_grown, if self.replica.is_archived() => {}
            }
        }
    }

    /// Does what is due, and returns whether anything was.
    async fn step(&self, leading: &Leading, wanted: Option<u64>, skips_entry: &mut bool) -> Result<bool, Error> {
        let revision = self.replica.revision();
        let replica = &self.replica;
        let archive_id = self.replica.settings().archive_id;
        let state = {
            let shared = replica.machine.lock();
            let is_wanted =
                |state: &arqon_spine_core::state::Archived| wanted.is_some_and(|index| !state.has_uploaded(index));
            shared.state.archived().map(|state| (state.index.clone(), state.pending_size, is_wanted(state)))
        };
        let mut log_start = replica.machine.log_start();
        let first_retained = extents::first_index(*log_start.borrow());
        let command = match state {
            None if archive_id == 0 => return Ok(false),
            None => Command::Begin(wire::ArchiveBegin {
                archive_id,
                size: replica.group.log().size_from(replica.log_start()),
            }),
            Some((index, ..)) if index.archive_id != archive_id => {
                self.require_local_work(&index)?;
                Command::End(true)
            }
            // Retention has overtaken the uploads. The index begins again at the log start, which frees the disks.
            Some((index, ..)) if first_retained > index.next_index => Command::End(true),
            Some((_, pending_size, false)) if pending_size < OBJECT_SIZE as u64 => return Ok(false),
            Some((index, pending_size, is_wanted)) => {
                let skipped_count = u64::from(index.next_index > 0 && std::mem::take(skips_entry));
                let overtaken = log_start.wait_for(|start| extents::first_index(*start) > index.next_index).map(drop);
                tokio::select! {
                    biased;
                    uploaded = self.upload(&index, pending_size, is_wanted, skipped_count) => Command::Append(uploaded?),
                    () = overtaken => return Ok(true),
                }
            }
        };
        let ends_index = matches!(command, Command::End(_));
        let record = wire::ControlRecord {
            archive: Some(wire::ArchiveCommand { command: Some(command) }),
            ..Default::default()
        };
        if ends_index {
            leading.submissions().delete(leading.term(), Some(revision), record).await?;
        } else {
            leading.propose(record).await.map_err(|cause| replica.propose_error(&cause, true))?;
        }
        Ok(true)
    }

    /// Leaving the archive drops what only it has, so no open job or current value may be among that.
    fn require_local_work(&self, index: &ArchiveIndex) -> Result<(), Error> {
        if self.replica.is_compacted() && self.replica.has_remote_entries() {
            let name = self.replica.name();
            return Err(overloaded(format_args!(
                "{name} needs the archive until its first compaction pass after the restore"
            )));
        }
        match self
            .holds
            .lowest_blocking_expiry()
            .filter(|hold| index.local_start.is_some_and(|at| hold.floor.0 < at.offset))
        {
            Some(hold) => Err(overloaded(format_args!("{} still needs the archive for {hold}", self.replica.name()))),
            None => Ok(()),
        }
    }

    /// Uploads the next objects, and returns the extents that replace the end of `index`.
    async fn upload(
        &self,
        index: &ArchiveIndex,
        pending_size: u64,
        includes_rest: bool,
        skipped_count: u64,
    ) -> Result<wire::ExtentPage, Error> {
        let replica = &self.replica;
        let group = self.replica.group.id().0;
        let node = replica.services.archive()?.ok_or_else(not_configured)?;
        let count =
            if includes_rest { OBJECT_COUNT_MAX } else { pending_size / OBJECT_SIZE as u64 }.min(OBJECT_COUNT_MAX);
        let _permit = node.upload_permit(pending_size.min(count * OBJECT_SIZE as u64)).await;
        let archive = node.writable(index.archive_id).await?;
        let merged = extents::first_to_merge(&index.extents, pending_size, extents::first_index(index.local_start));
        // Merging would keep old events in the store until the new ones expire.
        let merged =
            merged.filter(|extent| extent.last_time_ms.saturating_add(MERGED_AGE_MS_MAX) > replica.services.now_ms());
        let first = merged.map_or(index.next_index, |extent| extent.first_index) + skipped_count;
        let log = replica.group.log().clone();
        let last = replica.group.readable().borrow().index.unwrap_or_default().0;
        let encoded = run_blocking(log.store_has_threads(), move || encode(&log, first..=last, count)).await;
        let objects =
            encoded.map_err(|cause| error(ErrorKind::Internal, cause))?.map_err(|cause| replica.read_error(cause))?;
        if objects.is_empty() {
            return Err(overloaded(format_args!("{} has not applied the entries to upload yet", replica.name())));
        }
        let mut extents = archive.append(group, index.extents.clone(), &objects).await?;
        extents.drain(..extents.iter().zip(&index.extents).take_while(|(new, old)| new == old).count());
        Ok(wire::ExtentPage { extents })
    }
}

impl Replica {
    /// Uploads a lost object again. Returns false unless a copy of its entries gives the same name, size and checksum.
    pub(crate) async fn upload_again(&self, extent: &wire::Extent) -> Result<bool, Error> {
        let log = self.group.log().clone();
        let range = extent.first_index..=extent.last_index;
        let is_local = log.purged().is_none_or(|purged| purged.index.0 < extent.first_index);
        let Some(index) = self.machine.archive_index() else { return Ok(false) };
        let node = self.services.archive()?.ok_or_else(not_configured)?;
        let _permit = node.upload_permit(extent.size).await;
        let objects = if is_local {
            let encoded = run_blocking(log.store_has_threads(), move || encode(&log, range, 1)).await;
            encoded.map_err(|cause| error(ErrorKind::Internal, cause))?.map_err(|cause| self.read_error(cause))?
        } else {
            // The cache may have it. A small object of an older backup is also a part of the one that it was merged into.
            match self.archive_reader()?.read_entries(extent.first_index..extent.last_index + 1, usize::MAX).await {
                Err(cause) if cause.is_loss() => return Ok(false),
                entries => Vec::from_iter(Encoded::new(log.group().0, &entries?)),
            }
        };
        let Some(same) = objects.first().filter(|it| it.extent.object == extent.object) else { return Ok(false) };
        node.writable(index.archive_id).await?.replace(same).await?;
        node.repaired_count.fetch_add(1, Relaxed);
        tracing::warn!(
            partition = self.name(),
            object = extents::object_of(extent).name,
            "uploaded a lost object again"
        );
        Ok(true)
    }
}

/// Encodes the first entries of `range` as up to `count` objects.
fn encode(log: &Log, range: RangeInclusive<u64>, count: u64) -> Result<Vec<Encoded>, ReadError> {
    let mut next = *range.start();
    let end = *range.end() + 1;
    let mut objects = Vec::new();
    for _ in 0..count {
        let mut entries = Vec::new();
        let mut size = 0;
        while next < end && size < OBJECT_SIZE {
            let more = log.entries(RaftIndex(next)..RaftIndex(end), OBJECT_SIZE - size)?;
            if more.is_empty() {
                break;
            }
            next += more.len() as u64;
            size += more.iter().map(|entry| entry.header.batch_size()).sum::<usize>();
            entries.extend(more);
        }
        objects.extend(Encoded::new(log.group().0, &entries));
    }
    Ok(objects)
}
