//! Loads a result's large payload and artifacts, so that they are compared by content.

use arqon_compare::{CONTENT_SIZE_MAX, Outcome, is_known_format};
use arqon_proto::ArtifactName;
use arqon_proto::wire::ErrorCode;
use arqon_sdk::{Client, Error, Event};

use super::results::{payload_of, with_artifact_names};

/// Converts a result for comparison. `None` if its large payload or an artifact is deleted or damaged, or
/// its JSON exceeds the limit of a large payload.
pub(super) async fn load(client: &Client, event: &Event) -> Result<Option<Outcome>, Error> {
    if event.payload_reference().is_none() && event.artifacts().is_empty() {
        return Ok(Some(outcome_of(event)));
    }
    match Box::pin(download(client, event)).await {
        Err(error) if matches!(error.code(), Some(ErrorCode::TargetNotFound | ErrorCode::Damaged)) => Ok(None),
        Err(Error::Invalid { .. }) => Ok(None),
        loaded => loaded.map(Some),
    }
}

/// Converts a result without loading anything.
pub(super) fn outcome_of(event: &Event) -> Outcome {
    Outcome {
        schema: event.schema.to_string(),
        failure: event.job_error(),
        appended_ms: event.time_ms,
        run_us: event.cause.as_ref().and_then(|cause| cause.run_us),
        ..payload_of(event)
    }
}

async fn download(client: &Client, event: &Event) -> Result<Outcome, Error> {
    let mut event = client.resolve_payload(event.clone()).await?;
    // The artifact itself is compared, so its name in the payload need only say which one it is.
    let (payload, artifacts) = with_artifact_names(&event, |index, _| format!("artifact:{index}"));
    event.payload = payload;
    let mut contents = Vec::new();
    let mut size_left = CONTENT_SIZE_MAX;
    for name in event.artifacts() {
        let content = match content(client, &name, size_left).await {
            Err(error) if error.code() == Some(ErrorCode::AuthorizationDenied) => {
                by_digest("the token may not read it")
            }
            content => content?,
        };
        size_left = size_left.saturating_sub(content.payload.len() as u64);
        contents.push(Outcome { artifacts: format!("sha256:{}", name.sha256()), ..content });
    }
    Ok(Outcome { artifacts, contents, ..outcome_of(&event) })
}

async fn content(client: &Client, name: &ArtifactName, size_max: u64) -> Result<Outcome, Error> {
    let mut reader = client.artifact_reader(name).await?;
    let mut bytes = Vec::new();
    if reader.size() > size_max {
        return Ok(by_digest(&format!("only {} MiB per result are compared by content", CONTENT_SIZE_MAX >> 20)));
    }
    while let Some(chunk) = reader.next().await? {
        if bytes.is_empty() && !is_known_format(&chunk) {
            return Ok(by_digest("binary"));
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(Outcome::of_payload(bytes.into(), None))
}

fn by_digest(reason: &str) -> Outcome {
    Outcome { failure: Some(reason.to_owned()), ..Outcome::default() }
}
