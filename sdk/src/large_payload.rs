//! Payloads above the size limit, which travel as artifacts on queues that have opted in.
//!
//! The stored event has an empty payload. `arqonbus-large-payload` names the artifact, and `arqonbus-artifacts` lists
//! it so that it is retained with the event. The artifact may be [packed](crate::packed), and is then read as JSON.

use std::sync::{Arc, atomic::Ordering};

use crate::{
    error::Error,
    event::{Event, NewEvent},
    packed::PACKED_HEADER,
    transport::router::Router,
};

#[cfg(feature = "artifacts")]
pub(crate) use self::with_artifacts::{renew_artifacts, resolve_packed, store};
#[cfg(not(feature = "artifacts"))]
pub(crate) use self::without_artifacts::{renew_artifacts, resolve_packed, store};

/// The inverse of [`store`]. Other events are returned unchanged.
pub(crate) async fn resolve(router: Arc<Router>, event: Event) -> Result<Event, Error> {
    resolve_packed(router, event).await.and_then(with_json)
}

/// Like [`resolve`], for a job or a result that the application awaits. See [`crate::Client::keep_payloads_packed`].
pub(crate) async fn resolve_for_job(router: Arc<Router>, event: Event) -> Result<Event, Error> {
    let keeps_packed = router.keeps_packed.load(Ordering::Relaxed);
    resolve_packed(router, event).await.and_then(|event| if keeps_packed { Ok(event) } else { with_json(event) })
}

fn with_json(mut event: Event) -> Result<Event, Error> {
    if let Some(packed) = event.packed_payload() {
        event.payload = packed.json()?.into();
        event.headers.remove(PACKED_HEADER);
    }
    Ok(event)
}

/// The event with JSON instead of a packed payload.
pub(crate) fn unpacked(mut event: NewEvent) -> Result<NewEvent, Error> {
    if let Some(packed) = event.packed_payload() {
        event.payload = packed.json()?.into();
        event.headers.retain(|(name, _)| name != PACKED_HEADER);
    }
    Ok(event)
}

#[cfg(feature = "artifacts")]
mod with_artifacts {
    use std::sync::Arc;

    use arqon_proto::{ARTIFACTS_HEADER, LARGE_PAYLOAD_HEADER, named_artifacts};
    use ring::digest::{SHA256, digest};

    use crate::{
        artifacts::{Artifact, ArtifactReader, ArtifactWriter, REUSE_AGE_MS_MAX, now_ms, topic::ArtifactTopic},
        error::Error,
        event::{Event, NewEvent, check_large_size},
        large_payload::unpacked,
        packed::{PACKED_HEADER, Packed},
        session::Session,
        transport::router::Router,
    };

    /// Moves the payload of a job for `topic` to an artifact. Equal content is uploaded once.
    pub(crate) async fn store(session: Session, topic: Arc<str>, mut job: NewEvent) -> Result<NewEvent, Error> {
        check_large_size(job.payload.len() as u64)?;
        let artifacts = ArtifactTopic::open(&session, &topic).await?;
        if !artifacts.takes_packed {
            job = unpacked(job)?;
        }
        if job.packed_payload().is_none() && Packed::has_magic(&job.payload) {
            job.payload = Packed::new(job.payload, Vec::new(), |_, _| Ok::<_, Error>(()))?.encoded().clone();
        }
        job.headers.retain(|(name, _)| name != PACKED_HEADER);
        let payload = std::mem::take(&mut job.payload);
        let mut sha256 = [0; 32];
        sha256.copy_from_slice(digest(&SHA256, &payload).as_ref());
        let artifact = match artifacts.find_sealed(&sha256, REUSE_AGE_MS_MAX).await? {
            Some(known) => known,
            None => ArtifactWriter::open(artifacts).await?.write_whole(payload, sha256).await?,
        };
        Ok(job.header(LARGE_PAYLOAD_HEADER, artifact.to_string()).artifact(&artifact))
    }

    async fn download(router: Arc<Router>, name: &str) -> Result<Vec<u8>, Error> {
        let mut reader = ArtifactReader::open(router, &name.parse::<Artifact>()?).await?;
        check_large_size(reader.size())?;
        let mut payload = Vec::with_capacity(reader.size() as usize);
        while let Some(chunk) = reader.next().await? {
            check_large_size((payload.len() + chunk.len()) as u64)?;
            payload.extend_from_slice(&chunk);
        }
        Ok(payload)
    }

    /// Like [`super::resolve`], but a packed payload stays packed.
    pub(crate) async fn resolve_packed(router: Arc<Router>, mut event: Event) -> Result<Event, Error> {
        let Some(name) = event.headers.remove(LARGE_PAYLOAD_HEADER) else { return Ok(event) };
        let payload = download(router, &name).await.map_err(|mut error| {
            if let Error::Server { message: text, .. } | Error::Invalid { reason: text, .. } = &mut error {
                *text += &format!(" (the large payload of {}/{}/{})", event.topic, event.partition, event.offset);
            }
            error
        })?;
        let listed = event.headers.remove(ARTIFACTS_HEADER).unwrap_or_default();
        let mut attached: Vec<_> = listed.split_whitespace().collect();
        if let Some(index) = attached.iter().rposition(|other| *other == name) {
            attached.remove(index);
        }
        if !attached.is_empty() {
            event.headers.insert(ARTIFACTS_HEADER.to_owned(), attached.join(" "));
        }
        let payload = bytes::Bytes::from(payload);
        if Packed::has_magic(&payload) {
            Packed::decode(payload.clone())?;
            event.headers.insert(PACKED_HEADER.to_owned(), "true".to_owned());
        }
        Ok(Event { payload, ..event })
    }

    /// Copies the artifacts of an earlier job that are too old to attach to a new one.
    pub(crate) async fn renew_artifacts(session: &Session, topic: &str, mut job: NewEvent) -> Result<NewEvent, Error> {
        let attached = named_artifacts(job.headers.iter().map(|(name, value)| (&**name, &**value))).unwrap_or_default();
        for old in attached.iter().filter(|old| now_ms().saturating_sub(old.time_ms) > REUSE_AGE_MS_MAX) {
            let artifacts = ArtifactTopic::open(session, topic).await?;
            let new = match artifacts.find_sealed(&old.digest, REUSE_AGE_MS_MAX).await? {
                Some(known) => known,
                None => {
                    let mut reader = ArtifactReader::open(session.router.clone(), old).await?;
                    let mut writer = ArtifactWriter::open(artifacts).await?;
                    while let Some(chunk) = reader.next().await? {
                        writer.write(&chunk).await?;
                    }
                    writer.finish().await?
                }
            };
            for (name, value) in &mut job.headers {
                if name == ARTIFACTS_HEADER || name == LARGE_PAYLOAD_HEADER {
                    *value = value.replace(&old.to_string(), &new.to_string());
                }
            }
        }
        Ok(job)
    }
}

#[cfg(not(feature = "artifacts"))]
mod without_artifacts {
    use std::sync::Arc;

    use crate::{
        error::Error,
        event::{Event, NewEvent},
        session::Session,
        transport::router::Router,
    };

    fn unsupported() -> Error {
        Error::invalid("payload", "is large, which needs the `artifacts` feature of arqon-sdk")
    }

    pub(crate) async fn store(_: Session, _: Arc<str>, _: NewEvent) -> Result<NewEvent, Error> {
        Err(unsupported())
    }

    pub(crate) async fn resolve_packed(_: Arc<Router>, event: Event) -> Result<Event, Error> {
        if event.headers.contains_key(arqon_proto::LARGE_PAYLOAD_HEADER) { Err(unsupported()) } else { Ok(event) }
    }

    /// The Spine rejects the job if an artifact is too old.
    pub(crate) async fn renew_artifacts(_: &Session, _: &str, job: NewEvent) -> Result<NewEvent, Error> {
        Ok(job)
    }
}
