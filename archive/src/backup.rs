//! The manifests of backups, and the cluster's metadata in them.
//!
//! A manifest is a `ClusterBackup` followed by its CRC-32. It is written last, and only if its number is free. A writer
//! reads the newest number before it starts, so a higher number is always a later backup.

use arqon_proto::wire::{ArchiveObject, ClusterBackup};
use bytes::{BufMut, Bytes};
use prost::Message;
use ring::{aead, hmac};

use crate::{Archive, Error, ErrorKind, PutMode};

/// The version of manifests and of the layout of objects.
pub const BACKUP_VERSION: u32 = 1;
pub(crate) const BACKUPS: &str = "backups";
pub(crate) const METADATA: &str = "metadata";
const KEY_SIZE_MIN: usize = 32;

/// A backup in a listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ListedBackup {
    /// Counts from 1.
    pub number: u64,
    /// When its manifest was written, by the store's clock.
    pub modified_ms: u64,
}

/// Encrypts and authenticates the metadata in backups.
#[derive(Clone)]
pub struct BackupKey {
    cipher: aead::LessSafeKey,
    digest: hmac::Key,
}

impl BackupKey {
    /// Derives the key from random text, such as the output of `openssl rand -hex 32`.
    ///
    /// # Errors
    /// The text is too short.
    pub fn new(secret: &[u8]) -> Result<Self, String> {
        let secret = secret.strip_prefix(b"\xef\xbb\xbf").unwrap_or(secret).trim_ascii();
        if secret.len() < KEY_SIZE_MIN {
            let size = secret.len();
            return Err(format!(
                "the key has {size} bytes, and needs {KEY_SIZE_MIN}; make one with `openssl rand -hex 32`"
            ));
        }
        let derive = |purpose: &str| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), purpose.as_bytes());
        let cipher = aead::UnboundKey::new(&aead::CHACHA20_POLY1305, derive("arqonbus backup cipher").as_ref());
        Ok(Self {
            cipher: aead::LessSafeKey::new(cipher.map_err(|error| error.to_string())?),
            digest: hmac::Key::new(hmac::HMAC_SHA256, derive("arqonbus backup digest").as_ref()),
        })
    }

    /// The nonce is taken from the keyed digest, so it repeats only for the same plaintext.
    fn seal(&self, digest: &[u8], plain: &[u8]) -> Option<Bytes> {
        let nonce = *digest.first_chunk::<{ aead::NONCE_LEN }>()?;
        let mut sealed = plain.to_vec();
        self.cipher
            .seal_in_place_append_tag(aead::Nonce::assume_unique_for_key(nonce), aead::Aad::empty(), &mut sealed)
            .ok()?;
        Some([&nonce[..], &sealed].concat().into())
    }

    fn open(&self, stored: &[u8]) -> Option<Bytes> {
        let (nonce, sealed) = stored.split_first_chunk::<{ aead::NONCE_LEN }>()?;
        let nonce = aead::Nonce::assume_unique_for_key(*nonce);
        let mut sealed = sealed.to_vec();
        Some(Bytes::copy_from_slice(self.cipher.open_in_place(nonce, aead::Aad::empty(), &mut sealed).ok()?))
    }
}

pub(crate) fn manifest_number(name: &str) -> Option<u64> {
    name.rsplit('/').next()?.parse().ok()
}

pub(crate) fn manifest_name(number: u64) -> String {
    format!("{BACKUPS}/{number:020}")
}

impl Archive {
    /// All backups, oldest first. This takes a request for every thousand.
    ///
    /// # Errors
    /// The store failed.
    pub async fn backups(&self) -> Result<Vec<ListedBackup>, Error> {
        let listed = self.store.list(BACKUPS).await?.into_iter().filter_map(|object| {
            Some(ListedBackup { number: manifest_number(&object.name)?, modified_ms: object.modified_ms })
        });
        let mut backups: Vec<_> = listed.collect();
        backups.sort_unstable();
        Ok(backups)
    }

    /// The manifest of a backup.
    ///
    /// # Errors
    /// It is missing, damaged or of a newer version, or the store failed.
    pub async fn backup(&self, number: u64) -> Result<ClusterBackup, Error> {
        let name = manifest_name(number);
        let bytes = self.store.get(&name).await?;
        let intact = bytes.split_last_chunk::<4>().filter(|(body, crc)| crc32fast::hash(body).to_le_bytes() == **crc);
        let (body, _) = intact.ok_or_else(|| self.damaged(&name, "it does not match its checksum"))?;
        let backup = ClusterBackup::decode(body).map_err(|cause| self.damaged(&name, cause))?;
        if backup.version > BACKUP_VERSION {
            let problem = format_args!("has version {}, which needs a newer release", backup.version);
            return Err(Error::of_object(ErrorKind::Invalid, self.url(), &name, problem));
        }
        Ok(backup)
    }

    /// Completes a backup: uploads `metadata` unless `previous` has the same, and then the manifest.
    ///
    /// # Errors
    /// `Exists` if another writer has taken the number; or the store failed.
    pub async fn put_backup(
        &self,
        backup: &mut ClusterBackup,
        metadata: Bytes,
        key: Option<&BackupKey>,
        previous: Option<&ClusterBackup>,
    ) -> Result<(), Error> {
        let no_key = hmac::Key::new(hmac::HMAC_SHA256, &[]);
        let digest = hmac::sign(key.map_or(&no_key, |key| &key.digest), &metadata);
        (backup.version, backup.encrypted) = (BACKUP_VERSION, key.is_some());
        backup.metadata_digest = Bytes::copy_from_slice(digest.as_ref());
        let same = previous.filter(|previous| previous.metadata_digest == backup.metadata_digest);
        backup.metadata = same.and_then(|previous| previous.metadata.clone());
        if backup.metadata.is_none() {
            let stored = key.map_or(Some(metadata.clone()), |key| key.seal(digest.as_ref(), &metadata));
            let stored = stored.ok_or_else(|| Error::new(ErrorKind::Invalid, "the metadata cannot be encrypted"))?;
            let crc = crc32fast::hash(&stored);
            let name = format!("{METADATA}/{:020}-{crc:08x}", backup.number);
            self.put(backup.metadata.insert(ArchiveObject { name, size: stored.len() as u64, crc }), stored).await?;
        }
        let mut bytes = backup.encode_to_vec();
        bytes.put_u32_le(crc32fast::hash(&bytes));
        self.store.put(&manifest_name(backup.number), bytes.into(), PutMode::Create).await?;
        self.note_newest(backup.number).await;
        Ok(())
    }

    /// The encoded `MetadataState` of a backup.
    ///
    /// # Errors
    /// `Invalid` if the key is missing or wrong; otherwise as [`Self::get`].
    pub async fn metadata(&self, backup: &ClusterBackup, key: Option<&BackupKey>) -> Result<Bytes, Error> {
        let stored = self.get(&backup.metadata.clone().unwrap_or_default()).await?;
        let invalid = |problem| Error::new(ErrorKind::Invalid, format_args!("the backup in {} {problem}", self.url()));
        match key {
            _ if !backup.encrypted => Ok(stored),
            Some(key) => key.open(&stored).ok_or_else(|| invalid("is encrypted with another key")),
            None => Err(invalid("is encrypted; give its key file")),
        }
    }

    pub(crate) async fn delete_backup(&self, number: u64) -> Result<(), Error> {
        self.store.delete(&manifest_name(number)).await
    }
}
