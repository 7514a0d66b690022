//! This node's access to the cluster's archive: the store, and the limits that all partitions share.

use std::{
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use antidote::Mutex;
use arqon_archive::{
    Archive, BackupKey, Cache, Connector, Error as ArchiveError, ErrorKind as ArchiveErrorKind, Reader,
};
use arqon_proto::wire;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::Instant,
};

use crate::{
    config::{self, ConfigError},
    error::{Error, ErrorKind, error},
};

/// Limit on the bytes of all uploads in progress.
const UPLOAD_SIZE_MAX: u32 = 64 << 20;
/// An upload counts as at least this size, which limits the number of requests.
const UPLOAD_SIZE_MIN: u64 = 1 << 20;
/// How long a check of the archive's owner holds. A directory may be unmounted at any time.
const OWNER_CHECK_LIFETIME: Duration = Duration::from_secs(2);
const RETRY_AFTER_MS: u32 = 500;

/// The archive of a node that has one configured.
pub struct NodeArchive {
    pub config: config::Archive,
    pub key: Option<BackupKey>,
    pub cache: Arc<Cache>,
    /// Lost objects that this node has uploaded again.
    pub repaired_count: AtomicU64,
    pub connector: Arc<dyn Connector>,
    /// The archive, and the URLs of the sources that it was opened with.
    opened: Mutex<(Archive, Vec<String>)>,
    uploads: Semaphore,
    /// The owner's id, and when the store last confirmed it.
    owner: Mutex<Option<(u64, Instant)>>,
}

impl NodeArchive {
    /// Does not contact the store, so that a node starts while the store is down.
    ///
    /// # Errors
    /// The URL, the credentials or the key are unusable.
    pub fn open(config: &config::Archive, connector: Option<Arc<dyn Connector>>) -> Result<Self, ConfigError> {
        let invalid = |problem: String| ConfigError { key: "archive".to_owned(), problem };
        let connector = connector.ok_or_else(|| invalid("this program has no client for object stores".to_owned()))?;
        let store = connector.open(&config.url).map_err(|cause| invalid(cause.message))?;
        Ok(Self {
            config: config.clone(),
            key: config.key()?,
            cache: Arc::new(Cache::new(config.cache_bytes)),
            connector,
            opened: Mutex::new((Archive::new(store), Vec::new())),
            uploads: Semaphore::new(UPLOAD_SIZE_MAX as usize),
            owner: Mutex::default(),
            repaired_count: AtomicU64::new(0),
        })
    }

    /// The archive, which falls back on the sources of the last call of [`Self::set_sources`].
    pub fn archive(&self) -> Archive {
        self.opened.lock().0.clone()
    }

    /// Follows [`wire::ClusterArchive::sources`].
    pub fn set_sources(&self, sources: &[String]) -> Result<(), ArchiveError> {
        let mut opened = self.opened.lock();
        if opened.1 != sources {
            *opened = (opened.0.with_sources(&*self.connector, sources)?, sources.to_vec());
        }
        Ok(())
    }

    pub fn reader(&self, index: Arc<wire::ArchiveIndex>) -> Reader {
        Reader::new(self.archive(), self.cache.clone(), index)
    }

    /// The archive, if it belongs to the cluster whose archive has this id.
    pub async fn writable(&self, id: u64) -> Result<Archive, ArchiveError> {
        let archive = self.archive();
        let checked = *self.owner.lock();
        if checked.is_none_or(|(owner, at)| owner != id || at.elapsed() >= OWNER_CHECK_LIFETIME) {
            archive.check_owner(id).await?;
            *self.owner.lock() = Some((id, Instant::now()));
        }
        Ok(archive)
    }

    /// Waits until an upload of about `size` bytes may begin.
    pub async fn upload_permit(&self, size: u64) -> SemaphorePermit<'_> {
        let size = size.clamp(UPLOAD_SIZE_MIN, UPLOAD_SIZE_MAX.into()) as u32;
        self.uploads.acquire_many(size).await.expect("the semaphore is never closed")
    }
}

/// The error of a node that needs the archive and has none.
pub fn not_configured() -> ArchiveError {
    ArchiveError::new(ArchiveErrorKind::Unavailable, "this node's configuration has no [archive] section")
}

impl From<ArchiveError> for Error {
    fn from(cause: ArchiveError) -> Self {
        match cause.kind {
            ArchiveErrorKind::Missing | ArchiveErrorKind::Damaged => error(ErrorKind::Damaged, cause),
            _ => error(ErrorKind::Overloaded, cause).retry_after(RETRY_AFTER_MS),
        }
    }
}
