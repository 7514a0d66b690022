//! Payloads above the size limit, which travel as artifacts: downloads those of jobs and uploads those of results.

use arqon_proto::{ARTIFACTS_HEADER, LARGE_PAYLOAD_HEADER};
use bytes::{Bytes, BytesMut};
use tokio::sync::mpsc;

use super::{job::Job, shared::Shared};
use crate::{
    artifacts::{Artifact, ArtifactReader, ArtifactWriter, topic::ArtifactTopic},
    error::Error,
    event::{Event, NewEvent},
};

/// The largest payload that a worker loads into memory.
const SIZE_MAX: u64 = 1 << 30;

type JobSender = mpsc::UnboundedSender<Result<Vec<Job>, Error>>;

/// Removes the jobs with large payloads from `jobs`. Each goes to `sender` once its payload is downloaded.
pub(super) fn divert(jobs: &mut Vec<Job>, sender: &JobSender) {
    for job in jobs.extract_if(.., |job| job.event.headers.contains_key(LARGE_PAYLOAD_HEADER)) {
        tokio::spawn(resolve(job, sender.clone()));
    }
}

async fn resolve(mut job: Job, sender: JobSender) {
    let name = job.event.headers.remove(LARGE_PAYLOAD_HEADER).unwrap_or_default();
    let downloaded = tokio::select! {
        downloaded = download(job.shared(), &name) => downloaded,
        // Dropping the job returns it without consuming an attempt.
        () = sender.closed() => return,
        () = job.lost() => return,
    };
    match downloaded {
        Ok(payload) => {
            job.event.payload = payload;
            detach(&mut job.event, &name);
            let _is_stopped = sender.send(Ok(vec![job]));
        }
        Err(error) => {
            tracing::warn!(?job, %error, "cannot read the job's large payload");
            let _expires_instead = job.fail(format!("cannot read the job's large payload: {error}")).await;
            if let Some(denied) = job.shared().denial.error() {
                let _is_stopped = sender.send(Err(denied.clone()));
            }
        }
    }
}

async fn download(shared: &Shared, name: &str) -> Result<Bytes, Error> {
    let mut reader = ArtifactReader::open(shared.session.router.clone(), &name.parse::<Artifact>()?).await?;
    if reader.size() > SIZE_MAX {
        return Err(Error::invalid("payload", format!("has {} bytes, the limit is {SIZE_MAX}", reader.size())));
    }
    let mut payload = BytesMut::with_capacity(reader.size() as usize);
    while let Some(chunk) = reader.next().await? {
        payload.extend_from_slice(&chunk);
        if payload.len() as u64 > reader.size() {
            return Err(Error::invalid("payload", "is larger than its artifact's manifest states"));
        }
    }
    Ok(payload.freeze())
}

/// Leaves only the artifacts that the submitter attached.
fn detach(event: &mut Event, name: &str) {
    let names = event.headers.remove(ARTIFACTS_HEADER).unwrap_or_default();
    let others: Vec<_> = names.split_whitespace().filter(|other| *other != name).collect();
    if !others.is_empty() {
        event.headers.insert(ARTIFACTS_HEADER.to_owned(), others.join(" "));
    }
}

/// Moves the payload of `result` into an artifact, if the queue allows large payloads.
pub(super) async fn store(shared: &Shared, mut result: NewEvent) -> Result<NewEvent, Error> {
    let Shared { session, queue, .. } = shared;
    let settings = session.router.describe_topic(&queue.topic).await?.queue;
    if !settings.is_some_and(|settings| settings.large_payloads) {
        return Ok(result);
    }
    let payload = std::mem::take(&mut result.payload);
    let mut writer = ArtifactWriter::open(ArtifactTopic::open(session, &queue.topic).await?).await?;
    writer.write(&payload).await?;
    let artifact = writer.finish().await?;
    Ok(result.artifact(&artifact).header(LARGE_PAYLOAD_HEADER, artifact.to_string()))
}
