//! Reads that may reach back before the local log, into the archive.
//!
//! A read that starts on the disk can be overtaken by local retention. [`Replica::read_error`] then tells the caller to
//! retry, and the retry goes to the archive.

use std::{io, ops::Range};

use arqon_archive::{Error as ArchiveError, ErrorKind as ArchiveErrorKind, Reader, extents};
use arqon_proto::{Batch, Offset, RaftIndex};
use arqon_spine_core::{archive::not_configured, error::Error};
use arqon_storage::ReadError;
use futures_util::FutureExt;
use tokio::sync::oneshot;

use super::read_ahead::{self, PendingRead};
use crate::Replica;

impl Replica {
    /// Whether `offset` is retained, but only in the archive.
    pub(crate) fn is_remote(&self, offset: Offset) -> bool {
        self.is_archived() && offset < self.group.log().log_start() && offset >= self.log_start()
    }

    /// Whether replicas may have some retained entries only in the archive.
    pub(crate) fn has_remote_entries(&self) -> bool {
        let first_index = extents::first_index(*self.machine.log_start().borrow());
        self.machine.archive_index().is_some_and(|index| extents::first_index(index.local_start) > first_index)
    }

    pub(crate) fn archive_reader(&self) -> Result<Reader, ArchiveError> {
        let archive = self.services.archive()?.ok_or_else(not_configured)?;
        let unknown = || ArchiveError::new(ArchiveErrorKind::Unavailable, "this replica is still catching up");
        Ok(archive.reader(self.machine.archive_index().ok_or_else(unknown)?))
    }

    /// Reads about `size_max` bytes of batches from a remote `offset` on. A read of more than one batch is taken to be
    /// sequential.
    pub(crate) async fn read_remote(&self, offset: Offset, size_max: usize) -> Result<Vec<Batch>, Error> {
        Ok(self.archive_reader()?.read_data(offset.0, size_max, size_max > 1).await?)
    }

    /// Like [`Self::read_remote`], but only from the cache. `None` while the download, which this starts, is running.
    pub(crate) fn try_read_remote(&self, offset: Offset, size_max: usize) -> Option<Result<Vec<Batch>, Error>> {
        tokio::task::unconstrained(self.read_remote(offset, size_max)).now_or_never()
    }

    /// Starts reading from the archive if `offset` is remote.
    pub(crate) fn start_remote_read(&self, offset: Offset, size_max: usize) -> Option<PendingRead> {
        let reader = self.is_remote(offset).then(|| self.archive_reader())?;
        let (sender, reading) = oneshot::channel();
        tokio::spawn(async move {
            let read = async { reader?.read_data(offset.0, size_max, size_max > 1).await }.await;
            // The reader may have lost interest.
            drop(sender.send(read.map_err(|cause| ReadError::Io(io::Error::other(cause)))));
        });
        Some(reading)
    }

    /// About `size_max` bytes of applied entries of any kind.
    pub(crate) async fn read_entries(&self, range: Range<u64>, size_max: usize) -> Result<Vec<Batch>, Error> {
        let log = self.group.log();
        if self.is_archived() && log.purged().is_some_and(|purged| range.start <= purged.index.0) {
            return Ok(self.archive_reader()?.read_entries(range, size_max).await?);
        }
        let reading = read_ahead::read_entries(log, RaftIndex(range.start)..RaftIndex(range.end), size_max);
        reading.await.map_err(|_| self.not_leader())?.map_err(|cause| self.read_error(cause))
    }

    /// The offset of the first retained batch at or after `time_ms`, or the end of the committed records.
    pub(crate) async fn offset_at_time(&self, time_ms: u64) -> Result<Offset, Error> {
        // The base comes second, because a pass may move records from the data entries to it.
        let in_entries = self.entry_offset_at_time(time_ms).await?;
        let Some(view) = self.compacted() else { return Ok(in_entries) };
        let in_base = Box::pin(self.base_offset_at_time(&view, time_ms)).await?;
        Ok(Offset(in_base.unwrap_or(in_entries.0.max(view.end())).max(view.start)))
    }

    async fn entry_offset_at_time(&self, time_ms: u64) -> Result<Offset, Error> {
        let log = self.group.log();
        let readable = *self.group.readable().borrow();
        let Some(through) = readable.index else { return Ok(readable.next_offset) };
        let local = log.offset_at_time(time_ms, through).map_err(|cause| self.read_error(cause))?;
        let log_start = self.log_start();
        if local > log.log_start() || local <= log_start {
            return Ok(local.max(log_start));
        }
        // The index shows without a download whether every remote entry is older.
        let is_older = self.machine.archive_index().is_some_and(|index| {
            let local_index = extents::first_index(index.local_start);
            let last_remote = index.extents.iter().rfind(|extent| extent.first_index < local_index);
            last_remote.is_some_and(|extent| extent.last_time_ms < time_ms)
        });
        if is_older {
            return Ok(local);
        }
        Ok(Offset(self.archive_reader()?.offset_at_time(time_ms).await?).clamp(log_start, local))
    }
}
