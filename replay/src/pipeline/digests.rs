//! Identifies a large payload by the digest of its JSON, so that it does not matter whether its artifact is packed.

use std::collections::HashMap;

use antidote::Mutex;
use arqon_admin::{Error, is_packed, payload_within};
use arqon_proto::ArtifactName;
use arqon_sdk::{Client, Event, LARGE_PAYLOAD_SIZE_MAX};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;

use super::Step;
use crate::calls::sha256;

/// On an event of a trace whose artifact is packed: the SHA-256 of its JSON.
pub(super) const JSON_DIGEST_HEADER: &str = "arqonbus-json-sha256";

/// One for each payload that is in memory to be hashed.
static PERMITS: Semaphore = Semaphore::const_new(2);

/// The SHA-256 of a large payload that is not loaded, in hex.
pub(crate) fn referenced_digest(event: &Event) -> Option<&str> {
    let name = event.payload_reference()?;
    event.headers.get(JSON_DIGEST_HEADER).map(String::as_str).or_else(|| name.rsplit(':').next())
}

/// The values of [`JSON_DIGEST_HEADER`] in one case, by the digest of the artifact.
#[derive(Default)]
pub(super) struct JsonDigests(Mutex<HashMap<[u8; 32], Option<String>>>);

impl JsonDigests {
    /// Sets the header on the events of a step. One whose JSON cannot be read keeps the digest of its artifact.
    pub(super) async fn add_to(&self, client: &Client, step: &mut Step) -> Result<(), Error> {
        let Step { input, members, result, .. } = step;
        let events = [input].into_iter().chain(members.iter_mut().flatten()).chain(result);
        for event in Vec::from_iter(events.filter(|event| event.payload_reference().is_some())) {
            event.headers.remove(JSON_DIGEST_HEADER);
            let Ok(name) = event.payload_reference().unwrap_or_default().parse::<ArtifactName>() else { continue };
            let known = self.0.lock().get(&name.digest).cloned();
            let digest = match known {
                Some(digest) => digest,
                None => Box::pin(json_digest(client, event)).await?,
            };
            self.0.lock().insert(name.digest, digest.clone());
            event.headers.extend(digest.map(|digest| (JSON_DIGEST_HEADER.to_owned(), digest)));
        }
        Ok(())
    }
}

async fn json_digest(client: &Client, event: &Event) -> Result<Option<String>, Error> {
    let _permit = PERMITS.acquire().await.map_err(Error::failed)?;
    let json = match is_packed(client, event).await {
        Ok(true) => payload_within(client, event, LARGE_PAYLOAD_SIZE_MAX).await,
        other => other.map(|_| None),
    };
    match json {
        Ok(Some(json)) => spawn_blocking(move || Some(sha256(&json))).await.map_err(Error::failed),
        Err(error) if error.is_transient() => Err(error.into()),
        Ok(None) | Err(_) => Ok(None),
    }
}
