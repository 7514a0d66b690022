//! A partition's steps in a backup of the cluster, on its leader. `backup.rs` in the crate's root has their order.

use std::sync::{Arc, Mutex, PoisonError};

use arqon_archive::extents;
use arqon_proto::{
    FORMAT_ARCHIVE,
    wire::{self, BackupPart, read_backup_request::Step},
};
use bytes::{Bytes, BytesMut};

use super::{Retention, Uploader, WeakSubmitQueue};
use crate::{
    archive::not_configured,
    error::{Error, invalid},
    partition::{Replica, error::overloaded, term::Leading},
};

/// Bytes in one response, unless an entry is larger. It shares a connection with Raft's heartbeats.
const PART_SIZE: usize = 1 << 20;

/// Serves [`wire::ReadBackupRequest`].
pub(crate) struct BackupSteps {
    replica: Arc<Replica>,
    retention: Arc<Retention>,
    uploader: Arc<Uploader>,
    /// The checkpoint that a client is reading in parts, and its index.
    reading: Mutex<Option<(u64, Bytes)>>,
}

impl BackupSteps {
    pub(crate) fn new(replica: Arc<Replica>, retention: Arc<Retention>, uploader: Arc<Uploader>) -> Self {
        Self { replica, retention, uploader, reading: Mutex::default() }
    }

    pub(crate) async fn run(&self, submissions: &WeakSubmitQueue, step: Option<Step>) -> Result<BackupPart, Error> {
        let leading = Leading::now(&self.replica, submissions).ok_or_else(|| self.replica.not_leader())?;
        self.replica.require_format(FORMAT_ARCHIVE)?;
        match step.ok_or_else(|| invalid("step", "the step is missing"))? {
            Step::Checkpoint(part) => self.checkpoint_part(part).await,
            Step::End(_) => {
                self.replica.confirm_leader().await?;
                let index = self.replica.group.readable().borrow().index.unwrap_or_default().0;
                Ok(BackupPart { index, ..Default::default() })
            }
            Step::Entries(range) => self.entries(range).await,
            Step::UploadCheckpoint(upload) => self.upload_checkpoint(&leading, upload.known_index).await,
            Step::UploadThrough(index) => {
                let is_uploaded = self.uploader.upload_through(index).await?;
                let state = &self.replica.machine.lock().state;
                let archived = state.archived().filter(|_| is_uploaded).map(|archived| (*archived.index).clone());
                Ok(BackupPart { archived, log_start: state.log_start(), ..Default::default() })
            }
        }
    }

    async fn checkpoint(&self) -> Result<(u64, Bytes), Error> {
        let checkpoint = self.replica.group.checkpoint().await.ok().flatten();
        let checkpoint = checkpoint.ok_or_else(|| self.replica.not_leader())?;
        Ok((checkpoint.position().index.0, checkpoint.into_bytes()))
    }

    async fn checkpoint_part(&self, part: wire::CheckpointPart) -> Result<BackupPart, Error> {
        let taken = if part.position == 0 { Some(self.checkpoint().await?) } else { None };
        let mut reading = self.reading.lock().unwrap_or_else(PoisonError::into_inner);
        let known = taken.or_else(|| reading.clone().filter(|(index, _)| *index == part.index));
        let (index, bytes) = known.ok_or_else(|| overloaded("the checkpoint was replaced while it was being read"))?;
        let start = usize::try_from(part.position).unwrap_or(usize::MAX).min(bytes.len());
        let end = (start + PART_SIZE).min(bytes.len());
        *reading = (end < bytes.len()).then(|| (index, bytes.clone()));
        Ok(BackupPart { data: bytes.slice(start..end), index, size: bytes.len() as u64, ..Default::default() })
    }

    async fn entries(&self, range: wire::EntryRange) -> Result<BackupPart, Error> {
        let log_start = *self.replica.machine.log_start().borrow();
        let mut data = BytesMut::new();
        if range.first >= extents::first_index(log_start) && range.first <= range.last {
            if self.replica.group.readable().borrow().index.is_none_or(|applied| applied.0 < range.last) {
                return Err(invalid("last", format_args!("entry {} is not committed", range.last)));
            }
            let entries = self.replica.read_entries(range.first..range.last + 1, PART_SIZE).await?;
            entries.iter().for_each(|entry| entry.encode_into(&mut data));
        }
        Ok(BackupPart { data: data.freeze(), log_start, ..Default::default() })
    }

    /// Retention runs first, so that it does not drop entries between this checkpoint and the end of the backup.
    async fn upload_checkpoint(&self, leading: &Leading, known_index: Option<u64>) -> Result<BackupPart, Error> {
        let node = self.replica.services.archive()?.ok_or_else(not_configured)?;
        if let Err(cause) = self.retention.expire_archived(leading).await {
            tracing::debug!(partition = self.replica.name(), error = cause.message, "cannot expire archived entries");
        }
        let archived = self.replica.machine.lock().state.archived().map(|it| (it.index.archive_id, it.changed_index));
        let (archive_id, changed_index) = archived.ok_or_else(|| self.replica.not_leader())?;
        if let Some(index) = known_index.filter(|known| *known >= changed_index) {
            return Ok(BackupPart { index, ..Default::default() });
        }
        let archive = node.writable(archive_id).await?;
        let (index, checkpoint) = self.checkpoint().await?;
        let object = archive.put_checkpoint(self.replica.group.id().0, index, checkpoint).await?;
        Ok(BackupPart { index, object: Some(object), ..Default::default() })
    }
}
