//! Finds the jobs of a queue that have an open dead letter.

use std::collections::BTreeMap;

use arqon_proto::{DEAD_REASON_HEADER, wire::ErrorCode};
use arqon_sdk::Client;

use super::manifest::Manifest;
use crate::{Error, Progress, ProgressFn};

pub(super) struct OpenLetter {
    pub reason: String,
    /// Its own partition and offset.
    pub location: (u32, u64),
}

/// The open dead letters of the queue that `manifest` is a backup of, by the partition and original offset of their
/// jobs. They outlive the queue, if that is deleted.
pub(super) async fn open(
    client: &Client,
    manifest: &Manifest,
    progress: ProgressFn<'_>,
) -> Result<BTreeMap<(u32, u64), OpenLetter>, Error> {
    match read(client, manifest).await {
        Err(error) if error.code() == Some(ErrorCode::TargetNotFound) => Ok(BTreeMap::new()),
        Err(error) if error.code() == Some(ErrorCode::AuthorizationDenied) => {
            progress(Progress::Warning(format!("cannot read the dead letters of {}: {error}", manifest.topic)));
            Ok(BTreeMap::new())
        }
        found => Ok(found?),
    }
}

async fn read(client: &Client, manifest: &Manifest) -> Result<BTreeMap<(u32, u64), OpenLetter>, arqon_sdk::Error> {
    let mut open = BTreeMap::new();
    let mut letters = client.dead_letters(&manifest.topic).await?.with_payload_references();
    while let Some(mut letter) = letters.next().await? {
        let Some(cause) = letter.cause else { continue };
        if cause.topic_id.is_empty() || hex::encode(&cause.topic_id) == manifest.topic_id {
            let reason = letter.headers.remove(DEAD_REASON_HEADER).unwrap_or_default();
            let job = (cause.partition, cause.first_offset.unwrap_or(cause.offset));
            open.insert(job, OpenLetter { reason, location: (letter.partition, letter.offset) });
        }
    }
    Ok(open)
}
