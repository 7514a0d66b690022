//! Objects with checksums, and the marker that gives an archive a single writer.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering::Relaxed},
};

use arqon_proto::{
    Batch, Header,
    wire::{ArchiveObject, Extent, ExtentPage},
};
use bytes::{Bytes, BytesMut};
use futures_util::future::join_all;
use prost::Message;

use crate::{Connector, Error, ErrorKind, ObjectStore, PutMode, extents};

const OWNER: &str = "owner";
pub(crate) const PARTITIONS: &str = "partitions";

/// Traffic to and from the store.
#[derive(Debug, Default)]
pub struct Counters {
    /// Bytes written.
    pub uploaded_size: AtomicU64,
    /// Bytes read.
    pub downloaded_size: AtomicU64,
    /// Uploads and downloads that failed.
    pub error_count: AtomicU64,
}

/// One cluster's objects. Clones are cheap.
#[derive(Clone)]
pub struct Archive {
    pub(crate) store: Arc<dyn ObjectStore>,
    /// The archives that it was restored from. They are only read.
    pub(crate) sources: Arc<[Arc<dyn ObjectStore>]>,
    counters: Arc<Counters>,
}

/// Entries that are ready to be uploaded as one object.
pub struct Encoded {
    /// What the object holds.
    pub extent: Extent,
    pub(crate) bytes: Bytes,
}

/// Equal content gets the same name, so a repeated upload is harmless.
pub(crate) fn partition_object(group: u64, index: u64, extension: &str, bytes: &[u8]) -> ArchiveObject {
    let crc = crc32fast::hash(bytes);
    let name = format!("{PARTITIONS}/{group}/{index:020}-{crc:08x}.{extension}");
    ArchiveObject { name, size: bytes.len() as u64, crc }
}

/// The group and index in the name of a partition's object.
pub(crate) fn parse_partition_object(name: &str) -> Option<(u64, u64)> {
    let (group, file) = name.strip_prefix(PARTITIONS)?.strip_prefix('/')?.split_once('/')?;
    Some((group.parse().ok()?, file.split_once('-')?.0.parse().ok()?))
}

impl Encoded {
    /// Encodes consecutive entries of `group`. `None` if there are none.
    #[must_use]
    pub fn new(group: u64, entries: &[Batch]) -> Option<Self> {
        let mut bytes = BytesMut::with_capacity(entries.iter().map(|entry| entry.header.batch_size()).sum());
        for entry in entries {
            // The chain differs between replicas.
            bytes.extend_from_slice(&Header { chain: 0, ..entry.header.clone() }.encode());
            bytes.extend_from_slice(&entry.stamps);
            bytes.extend_from_slice(&entry.records);
        }
        let object = partition_object(group, entries.last()?.header.index.0, "log", &bytes);
        Some(Self { extent: extents::of_entries(entries, object)?, bytes: bytes.freeze() })
    }
}

impl Archive {
    /// The archive in `store`.
    #[must_use]
    pub fn new(store: Arc<dyn ObjectStore>) -> Self {
        Self { store, sources: Arc::new([]), counters: Arc::default() }
    }

    /// The same archive, which looks for objects that it lacks at the URLs `sources`.
    ///
    /// # Errors
    /// One of them cannot be opened.
    pub fn with_sources(&self, connector: &dyn Connector, sources: &[String]) -> Result<Self, Error> {
        Ok(Self { sources: sources.iter().map(|url| connector.open(url)).collect::<Result<_, _>>()?, ..self.clone() })
    }

    /// Where it is.
    #[must_use]
    pub fn url(&self) -> &str {
        self.store.url()
    }

    /// Traffic of this archive and its clones.
    #[must_use]
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Makes `id` the owner, unless there is another.
    ///
    /// # Errors
    /// As [`Self::check_owner`].
    pub async fn claim(&self, id: u64) -> Result<(), Error> {
        // Read first, because some stores ignore the condition of a write.
        match self.check_owner(id).await {
            Err(error) if error.kind == ErrorKind::Missing => {}
            checked => return checked,
        }
        match self.store.put(OWNER, format!("{id:016x}\n").into(), PutMode::Create).await {
            Err(error) if error.kind == ErrorKind::Exists => self.check_owner(id).await,
            put => put,
        }
    }

    /// Checks that `id` may write here.
    ///
    /// # Errors
    /// `Invalid` if the archive has another owner, and `Missing` if it has none; or the store failed.
    pub async fn check_owner(&self, id: u64) -> Result<(), Error> {
        let url = self.url();
        match self.store.get(OWNER).await {
            Ok(owner) if owner.trim_ascii() == format!("{id:016x}").as_bytes() => Ok(()),
            Ok(_) => Err(Error::new(
                ErrorKind::Invalid,
                format_args!(
                    "{url} holds the archive or a backup of another cluster, and is left unchanged; choose an unused \
                     URL, or bring that cluster back with `arqon cluster restore`"
                ),
            )),
            Err(error) if error.kind == ErrorKind::Missing => Err(Error::new(
                ErrorKind::Missing,
                format_args!("{error}: all nodes must have the same archive, and a directory must be shared by them"),
            )),
            Err(error) => Err(error),
        }
    }

    pub(crate) async fn put(&self, object: &ArchiveObject, bytes: Bytes) -> Result<(), Error> {
        let put = self.store.put(&object.name, bytes, PutMode::Overwrite).await;
        self.count(&self.counters.uploaded_size, object, put)
    }

    /// Skips a large object that an interrupted attempt has stored already.
    async fn put_unless_stored(&self, object: &ArchiveObject, bytes: Bytes) -> Result<(), Error> {
        if bytes.len() >= extents::OBJECT_SIZE && check_size(&*self.store, object).await.is_ok() {
            return Ok(());
        }
        self.put(object, bytes).await
    }

    /// Checks that an object exists with the right size, here or in a source, without downloading it.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn confirm(&self, object: &ArchiveObject) -> Result<(), Error> {
        let mut found = check_size(&*self.store, object).await;
        for source in self.sources.iter() {
            if found.as_ref().is_err_and(|error| error.kind == ErrorKind::Missing) {
                found = check_size(&**source, object).await;
            }
        }
        found
    }

    /// Checks that deleted objects leave the store.
    ///
    /// # Errors
    /// As [`ObjectStore::check_deletions`].
    pub async fn check_deletions(&self) -> Result<(), Error> {
        self.store.check_deletions().await
    }

    /// Reads an object and checks it.
    ///
    /// # Errors
    /// It is missing or damaged, or the store failed.
    pub async fn get(&self, object: &ArchiveObject) -> Result<Bytes, Error> {
        let mut found = get_checked(&*self.store, object).await;
        for source in self.sources.iter() {
            if found.as_ref().is_err_and(|error| error.kind == ErrorKind::Missing) {
                found = get_checked(&**source, object).await;
            }
        }
        self.count(&self.counters.downloaded_size, object, found)
    }

    fn count<T>(&self, total: &AtomicU64, object: &ArchiveObject, result: Result<T, Error>) -> Result<T, Error> {
        let (counter, amount) = if result.is_ok() { (total, object.size) } else { (&self.counters.error_count, 1) };
        counter.fetch_add(amount, Relaxed);
        result
    }

    /// Lists the objects of `group`, without those that only a source has.
    ///
    /// # Errors
    /// The store failed.
    pub async fn partition_objects(&self, group: u64) -> Result<Vec<crate::Listed>, Error> {
        self.store.list(&format!("{PARTITIONS}/{group}")).await
    }

    /// Uploads the checkpoint of `group` after the entry `index`.
    ///
    /// # Errors
    /// The store failed.
    pub async fn put_checkpoint(&self, group: u64, index: u64, checkpoint: Bytes) -> Result<ArchiveObject, Error> {
        let object = partition_object(group, index, "state", &checkpoint);
        self.put(&object, checkpoint).await.map(|()| object)
    }

    /// Uploads `objects`, and returns `extents` extended by them, with pages where the list has grown long.
    ///
    /// # Errors
    /// The store failed.
    pub async fn append(
        &self,
        group: u64,
        mut extents: Vec<Extent>,
        objects: &[Encoded],
    ) -> Result<Vec<Extent>, Error> {
        let mut uploads = Vec::new();
        for Encoded { extent, bytes } in objects {
            uploads.push((extents::object_of(extent).clone(), bytes.clone()));
            extents::push(&mut extents, extent.clone());
            while let Some(children) = extents::take_full_page(&mut extents) {
                let page = ExtentPage { extents: children };
                let bytes = Bytes::from(page.encode_to_vec());
                let object = partition_object(group, extent.last_index, "page", &bytes);
                extents.extend(extents::of_page(&page.extents, object.clone()));
                uploads.push((object, bytes));
            }
        }
        // The others finish if one fails, so that a retry can skip them.
        let uploaded =
            join_all(uploads.iter().map(|(object, bytes)| self.put_unless_stored(object, bytes.clone()))).await;
        uploaded.into_iter().collect::<Result<(), _>>()?;
        Ok(extents)
    }

    /// The entries of an extent of level 0.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn entries(&self, extent: &Extent) -> Result<Vec<Batch>, Error> {
        let object = extents::object_of(extent);
        let mut bytes = self.get(object).await?;
        let mut entries = Vec::new();
        for index in extent.first_index..=extent.last_index {
            let entry = Batch::split_from(&mut bytes).map_err(|cause| self.damaged(&object.name, cause))?;
            if entry.header.index.0 != index {
                return Err(self.damaged(&object.name, format_args!("it lacks entry {index}")));
            }
            entries.push(entry);
        }
        Ok(entries)
    }

    /// The extents that an extent above level 0 consists of.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub async fn page(&self, extent: &Extent) -> Result<Vec<Extent>, Error> {
        let object = extents::object_of(extent);
        let page = ExtentPage::decode(self.get(object).await?).map_err(|cause| self.damaged(&object.name, cause))?;
        Ok(page.extents)
    }

    pub(crate) fn damaged(&self, name: &str, reason: impl std::fmt::Display) -> Error {
        Error::of_object(ErrorKind::Damaged, self.url(), name, format_args!("is damaged: {reason}"))
    }
}

async fn check_size(store: &dyn ObjectStore, object: &ArchiveObject) -> Result<(), Error> {
    let size = store.size(&object.name).await?;
    if size != object.size {
        let problem = format!("is damaged: it has {size} bytes instead of {}", object.size);
        return Err(Error::of_object(ErrorKind::Damaged, store.url(), &object.name, problem));
    }
    Ok(())
}

async fn get_checked(store: &dyn ObjectStore, object: &ArchiveObject) -> Result<Bytes, Error> {
    let bytes = store.get(&object.name).await?;
    if bytes.len() as u64 != object.size || crc32fast::hash(&bytes) != object.crc {
        let problem = "is damaged: it does not match its checksum";
        return Err(Error::of_object(ErrorKind::Damaged, store.url(), &object.name, problem));
    }
    Ok(bytes)
}
