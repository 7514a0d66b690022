//! The settings that a node records in the metadata: its zone, and those that all nodes should share.

use std::{
    net::SocketAddr,
    path::{Component, PathBuf},
};

use arqon_proto::{Verifier, wire};
use arqon_spine_core::config::Config;
use arqon_spine_metadata::REQUIRE_APPROVAL;
use bytes::Bytes;
use ring::digest::{SHA256, digest};

/// Enough to notice a mistake, and too short to identify a secret.
const FINGERPRINT_SIZE: usize = 4;

fn flag(key: &str, is_set: bool) -> wire::SharedSetting {
    wire::SharedSetting { key: key.to_owned(), is_set, fingerprint: Bytes::new() }
}

/// An empty value is not set.
fn value(key: &str, value: impl AsRef<[u8]>) -> wire::SharedSetting {
    let hash = digest(&SHA256, &[key.as_bytes(), value.as_ref()].concat());
    let fingerprint = Bytes::copy_from_slice(&hash.as_ref()[..FINGERPRINT_SIZE]);
    wire::SharedSetting { fingerprint, ..flag(key, !value.as_ref().is_empty()) }
}

fn unordered(fingerprints: &[u64]) -> Vec<u8> {
    let mut sorted = fingerprints.to_vec();
    sorted.sort_unstable();
    sorted.into_iter().flat_map(u64::to_le_bytes).collect()
}

/// One spelling of an archive's URL or directory. The directory may not exist yet.
fn location(url: &str) -> String {
    if url.contains("://") {
        return url.trim_end_matches('/').to_owned();
    }
    let mut path = PathBuf::new();
    for part in std::path::absolute(url).unwrap_or_else(|_| url.into()).components() {
        if part == Component::ParentDir {
            path.pop();
        } else {
            path.push(part);
        }
    }
    path.display().to_string()
}

/// Keys and secrets count by their contents, wherever their files are.
pub(super) fn of(
    config: &Config,
    verifier: &Verifier,
    secret: &[u8],
    alternate_secret: Option<&[u8]>,
    kafka: Option<SocketAddr>,
) -> wire::NodeSettings {
    let (keys, issuers) = verifier.fingerprints().split_at(config.auth.keys.len());
    let mut shared = vec![
        flag(REQUIRE_APPROVAL, config.auth.require_approval),
        flag("auth.strict_permissions", config.auth.strict_permissions),
        value("auth.audience", &config.auth.audience),
        value("auth.keys", unordered(keys)),
        value("auth.issuers", unordered(issuers)),
        flag("dev", config.dev),
        value("cluster_secret", secret),
        value("cluster_secret_alternate_file", alternate_secret.unwrap_or_default()),
        flag("archive", config.archive.is_some()),
        flag("kafka", kafka.is_some()),
    ];
    if let Some(archive) = &config.archive {
        // The node has just checked that this file is readable.
        let key = archive.key_file.as_ref().and_then(|file| std::fs::read(file).ok()).unwrap_or_default();
        shared.extend([
            value("archive.url", location(&archive.url)),
            value("archive.endpoint", archive.endpoint.as_deref().unwrap_or_default().trim_end_matches('/')),
            value("archive.key_file", key.trim_ascii()),
            value("archive.kms_key_id", archive.kms_key_id.as_deref().unwrap_or_default()),
            flag("archive.keep_versions", archive.keep_versions),
            value("archive.backup_interval_ms", archive.backup_interval_ms.to_le_bytes()),
            value("archive.backup_retention_ms", archive.backup_retention_ms.to_le_bytes()),
            value("archive.check_interval_ms", archive.check_interval_ms.to_le_bytes()),
        ]);
    }
    let kafka_address = kafka.map(|bound| config.advertised_kafka_address(bound)).unwrap_or_default();
    wire::NodeSettings { node: config.node, zone: config.zone.clone().unwrap_or_default(), shared, kafka_address }
}
