//! A partition's steps in a backup of the cluster, on its leader. `backup.rs` in the crate's root has their order.

use std::sync::Arc;

use antidote::Mutex;
use arqon_archive::extents;
use arqon_proto::wire::{self, BackupPart, read_backup_request::Step};
use arqon_spine_core::{
    archive::not_configured,
    error::{Error, invalid},
    state::PartitionState,
};
use bytes::{Bytes, BytesMut};
use futures_util::future::{BoxFuture, FutureExt};
use tokio::time::timeout;

use super::{Retention, Uploader, WeakSubmitQueue, uploader::WAIT_TIMEOUT};
use crate::{Replica, error::overloaded, term::Leading};

/// Bytes in one response, unless an entry is larger. It shares a connection with Raft's heartbeats.
const PART_SIZE: usize = 1 << 20;

type Upload = BoxFuture<'static, Result<BackupPart, Error>>;

/// Serves [`wire::ReadBackupRequest`].
pub(crate) struct BackupSteps {
    replica: Arc<Replica>,
    retention: Arc<Retention>,
    uploader: Arc<Uploader>,
    /// The checkpoint that a client is reading in parts, and its index.
    reading: Mutex<Option<(u64, Bytes)>>,
    /// The upload of a checkpoint that has outlasted a request, and that request.
    uploading: Mutex<Option<(wire::CheckpointUpload, Upload)>>,
}

impl BackupSteps {
    pub(crate) fn new(replica: Arc<Replica>, retention: Arc<Retention>, uploader: Arc<Uploader>) -> Self {
        Self { replica, retention, uploader, reading: Mutex::default(), uploading: Mutex::default() }
    }

    pub(crate) async fn run(
        &self,
        submissions: &WeakSubmitQueue,
        request: &wire::ReadBackupRequest,
    ) -> Result<BackupPart, Error> {
        let leading = Leading::now(&self.replica, submissions).ok_or_else(|| self.replica.not_leader())?;
        if self.replica.is_compacted() && request.needed_index.is_none() {
            return Err(invalid("needed_index", "the topic is compacted; back it up with arqon 0.6.0 or later"));
        }
        match request.step.ok_or_else(|| invalid("step", "the step is missing"))? {
            Step::Checkpoint(part) => self.checkpoint_part(part).await,
            Step::End(_) => {
                self.replica.confirm_leader().await?;
                let index = self.replica.group.readable().borrow().index.unwrap_or_default().0;
                Ok(BackupPart { index, ..Default::default() })
            }
            Step::Entries(range) => {
                let part = self.entries(range).await?;
                if range.first < extents::first_index(part.log_start) {
                    check_base(&self.replica.machine.lock().state, request)?;
                }
                Ok(part)
            }
            Step::UploadCheckpoint(upload) => self.upload_checkpoint(&leading, upload).await,
            Step::UploadThrough(index) => {
                let is_uploaded = self.uploader.upload_through(index).await?;
                let state = &self.replica.machine.lock().state;
                // The index may have begun again since.
                let archived = state.archived().filter(|archived| is_uploaded && archived.has_uploaded(index));
                let archived = archived.map(|archived| (*archived.index).clone());
                self.retention.hold_for_backup(|held| held.filter(|_| archived.is_none()));
                check_base(state, request)?;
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
        if part.position == 0 {
            self.retention.holds.begin_backup();
        }
        let taken = if part.position == 0 { Some(self.checkpoint().await?) } else { None };
        let mut reading = self.reading.lock();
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
        let mut next = extents::first_index(log_start);
        if range.first >= extents::first_index(log_start) && range.first <= range.last {
            if self.replica.group.readable().borrow().index.is_none_or(|applied| applied.0 < range.last) {
                return Err(invalid("last", format_args!("entry {} is not committed", range.last)));
            }
            let entries = self.replica.read_entries(range.first..range.last + 1, PART_SIZE).await?;
            entries.iter().for_each(|entry| entry.encode_into(&mut data));
            next = range.first + entries.len() as u64;
        }
        self.retention.holds.continue_backup(next > range.last);
        Ok(BackupPart { data: data.freeze(), log_start, ..Default::default() })
    }

    /// Retention runs first, so that it does not drop entries between this checkpoint and the end of the backup.
    async fn start_upload(&self, leading: &Leading, known_index: Option<u64>) -> Result<Upload, Error> {
        self.replica.services.archive()?.ok_or_else(not_configured)?;
        self.retention.hold_for_backup(|_| None);
        if let Err(cause) = self.retention.expire_archived(leading.submissions(), leading.term()).await {
            tracing::debug!(partition = self.replica.name(), error = cause.message, "cannot expire archived entries");
        }
        let archived = self.replica.machine.lock().state.archived().map(|it| (it.index.archive_id, it.changed_index));
        let (archive_id, changed_index) = archived.ok_or_else(|| self.replica.not_leader())?;
        self.retention.hold_for_backup(|_| Some(changed_index));
        if let Some(index) = known_index.filter(|known| *known >= changed_index) {
            return Ok(std::future::ready(Ok(BackupPart { index, ..Default::default() })).boxed());
        }
        let (index, checkpoint) = self.checkpoint().await?;
        let replica = self.replica.clone();
        Ok(Box::pin(async move {
            let node = replica.services.archive()?.ok_or_else(not_configured)?;
            let group = replica.group.id().0;
            let object = node.writable(archive_id).await?.put_checkpoint(group, index, checkpoint).await?;
            Ok::<_, Error>(BackupPart { index, object: Some(object), ..Default::default() })
        }))
    }

    /// On a slow link an upload takes longer than a request may, so the same backup's next request continues it.
    async fn upload_checkpoint(&self, leading: &Leading, request: wire::CheckpointUpload) -> Result<BackupPart, Error> {
        let earlier = self.uploading.lock().take();
        let mut upload = match earlier.filter(|(earlier, _)| *earlier == request) {
            Some((_, upload)) => upload,
            None => self.start_upload(leading, request.known_index).await?,
        };
        if request.backup_time_ms == 0 {
            return upload.await;
        }
        if let Ok(uploaded) = timeout(WAIT_TIMEOUT, &mut upload).await {
            return uploaded;
        }
        *self.uploading.lock() = Some((request, upload));
        self.retention.hold_for_backup(|held| held);
        Ok(BackupPart { pending: true, ..Default::default() })
    }
}

/// A restore uses the base in the backup's checkpoint. The hold that keeps it is lost when the leader changes.
fn check_base(state: &PartitionState, request: &wire::ReadBackupRequest) -> Result<(), Error> {
    if state.compacted().is_some_and(|view| view.trimmed_for >= request.needed_index().max(1)) {
        return Err(overloaded("it was compacted and trimmed during the backup; repeat the backup"));
    }
    Ok(())
}
