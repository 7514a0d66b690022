//! The `[archive]` section: the object store for history and backups.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use arqon_archive::BackupKey;
use arqon_proto::quantity;
use serde::{Deserialize, Serialize};

use super::{ConfigError, Secret, reject, warn_if_public};

const INTERVAL_MS_MIN: u64 = 100;
/// A few of the largest objects must fit.
const CACHE_SIZE_MIN: u64 = 32 << 20;

/// The object store that keeps old events and continuous backups. All nodes must have the same one.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Archive {
    /// `s3://BUCKET/PREFIX`, or the path of a directory that all nodes share. No other cluster may use it. Required.
    pub url: String,
    /// Address of an S3-compatible service, such as `https://minio:9000`. Default: `AWS_ENDPOINT_URL`, or else AWS.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// Region of the bucket. Default: `AWS_REGION`, or else `us-east-1`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub region: Option<String>,
    /// Addresses the bucket as `BUCKET.HOST` instead of `HOST/BUCKET`. Default: `false`.
    pub virtual_hosted: bool,
    /// Id, alias or ARN of the KMS key with which the store encrypts new objects (SSE-KMS). Default: the bucket's
    /// encryption.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kms_key_id: Option<String>,
    /// Accepts a versioned bucket without checking that a lifecycle rule expires deleted objects. Default: `false`.
    pub keep_versions: bool,
    /// Id of the access key. Default: that in `credentials_file`, or else `AWS_ACCESS_KEY_ID`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub access_key_id: Option<String>,
    /// Its secret. Default: that in `credentials_file`, or else `AWS_SECRET_ACCESS_KEY`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub secret_access_key: Option<Secret>,
    /// Path of a file with the lines `aws_access_key_id = ...` and `aws_secret_access_key = ...`. If it has several
    /// profiles, `AWS_PROFILE` or else `default` is used. Changes apply without a restart. Default: none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials_file: Option<PathBuf>,
    /// Without keys, asks the cloud for the credentials of the instance's or pod's role. Default: `false`.
    pub cloud_credentials: bool,
    /// Path of the CA certificates (PEM) that an `https://` endpoint is verified against. Default: the system's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_file: Option<PathBuf>,
    /// Path of a file with at least 32 random bytes, which encrypt the metadata in backups. A restore needs it, so keep
    /// a copy elsewhere. Default: none, so the metadata is not encrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_file: Option<PathBuf>,
    /// Time from the start of one backup to that of the next, in milliseconds or as a duration such as `"30s"`.
    /// Default: 30 s.
    #[serde(deserialize_with = "quantity::millis")]
    pub backup_interval_ms: u64,
    /// How long a backup can still be restored after a newer one exists. Expired events and deleted topics leave the
    /// store this much later. Default: 1 h.
    #[serde(deserialize_with = "quantity::millis")]
    pub backup_retention_ms: u64,
    /// Pause between two checks that all objects exist and have the right size. Default: 1 h.
    #[serde(deserialize_with = "quantity::millis")]
    pub check_interval_ms: u64,
    /// How long archived events also stay on the nodes' disks, unless their topic has its own setting. Default: 1 day.
    #[serde(deserialize_with = "quantity::millis")]
    pub local_retention_ms: u64,
    /// The same as a size per partition, such as `"10GiB"`; 0 is no limit. Default: 0.
    #[serde(deserialize_with = "quantity::bytes")]
    pub local_retention_bytes: u64,
    /// Memory for downloaded objects. At least 32 MiB. Default: 128 MiB.
    #[serde(deserialize_with = "quantity::bytes")]
    pub cache_bytes: u64,
}

impl Default for Archive {
    fn default() -> Self {
        Self {
            url: String::new(),
            endpoint: None,
            region: None,
            virtual_hosted: false,
            kms_key_id: None,
            keep_versions: false,
            access_key_id: None,
            secret_access_key: None,
            credentials_file: None,
            cloud_credentials: false,
            ca_file: None,
            key_file: None,
            backup_interval_ms: 30_000,
            backup_retention_ms: 3_600_000,
            check_interval_ms: 3_600_000,
            local_retention_ms: 24 * 3_600_000,
            local_retention_bytes: 0,
            cache_bytes: 128 << 20,
        }
    }
}

impl Archive {
    /// Resolves relative paths against `folder`.
    pub(super) fn relative_to(self, folder: &Path) -> Self {
        let resolve = |file: Option<PathBuf>| file.map(|file| folder.join(file));
        let url = if self.url.contains("://") { self.url } else { folder.join(self.url).display().to_string() };
        let credentials_file = resolve(self.credentials_file);
        let ca_file = resolve(self.ca_file);
        Self { url, credentials_file, ca_file, key_file: resolve(self.key_file), ..self }
    }

    pub(super) fn check(&self) -> Result<(), ConfigError> {
        if self.url.is_empty() {
            return reject("archive.url", "is missing; give s3://BUCKET/PREFIX or a directory");
        }
        for (key, url) in [("archive.url", Some(&self.url)), ("archive.endpoint", self.endpoint.as_ref())] {
            // The value is not shown: it may contain a password.
            if url.is_some_and(|url| url.contains("://") && url.contains(['@', '?'])) {
                return reject(key, "must not contain credentials or a query; use archive.credentials_file");
            }
        }
        if self.access_key_id.is_some() != self.secret_access_key.is_some() {
            return reject("archive.access_key_id", "and archive.secret_access_key must be set together");
        }
        if self.access_key_id.is_some() && self.credentials_file.is_some() {
            return reject("archive.credentials_file", "set either this or archive.access_key_id, not both");
        }
        for (key, interval_ms) in [
            ("archive.backup_interval_ms", self.backup_interval_ms),
            ("archive.check_interval_ms", self.check_interval_ms),
        ] {
            if interval_ms < INTERVAL_MS_MIN {
                return reject(key, format!("must be at least {INTERVAL_MS_MIN} ms; write a duration such as \"30s\""));
            }
        }
        if self.backup_retention_ms < self.backup_interval_ms {
            return reject("archive.backup_retention_ms", "must not be shorter than archive.backup_interval_ms");
        }
        if self.cache_bytes < CACHE_SIZE_MIN {
            return reject("archive.cache_bytes", format!("must be at least {} MiB", CACHE_SIZE_MIN >> 20));
        }
        Ok(())
    }

    /// The key in `key_file`.
    ///
    /// # Errors
    /// The file is unreadable or too short.
    pub fn key(&self) -> Result<Option<BackupKey>, ConfigError> {
        let Some(file) = &self.key_file else { return Ok(None) };
        warn_if_public(file);
        match std::fs::read(file).map_err(|error| error.to_string()).and_then(|secret| BackupKey::new(&secret)) {
            Ok(key) => Ok(Some(key)),
            Err(problem) => reject("archive.key_file", format!("{}: {problem}", file.display())),
        }
    }

    pub fn backup_interval(&self) -> Duration {
        Duration::from_millis(self.backup_interval_ms)
    }
}
