//! Payloads above the size limit, which travel as artifacts: downloads those of jobs and uploads those of results.

use std::sync::{Arc, atomic::Ordering};

use arqon_proto::LARGE_PAYLOAD_HEADER;
use tokio::sync::mpsc;

use super::job::Job;
use crate::{error::Error, event::NewEvent, large_payload, session::Session};

type JobSender = mpsc::UnboundedSender<Result<Vec<Job>, Error>>;

/// Removes the jobs with large payloads from `jobs`. Each goes to `sender` once its payload is downloaded.
pub(super) fn divert(jobs: &mut Vec<Job>, sender: &JobSender) {
    for job in jobs.extract_if(.., |job| job.event.headers.contains_key(LARGE_PAYLOAD_HEADER)) {
        let sender = sender.clone();
        let count = job.shared().download_count.clone();
        count.fetch_add(1, Ordering::SeqCst);
        tokio::spawn(async move {
            let resolved = resolve(job, &sender).await;
            count.fetch_sub(1, Ordering::SeqCst);
            let _is_stopped = sender.send(resolved);
        });
    }
}

/// The job with its payload, or none.
async fn resolve(mut job: Job, sender: &JobSender) -> Result<Vec<Job>, Error> {
    let resolved = tokio::select! {
        resolved = large_payload::resolve_for_job(job.shared().session.router.clone(), job.event.clone()) => resolved,
        // Dropping the job returns it without consuming an attempt.
        () = sender.closed() => return Ok(Vec::new()),
        () = job.lost() => return Ok(Vec::new()),
    };
    match resolved {
        Ok(event) => {
            job.event = event;
            Ok(vec![job])
        }
        Err(error) => {
            tracing::warn!(?job, %error, "cannot read the job's large payload");
            let _expires_instead = job.fail(format!("cannot read the job's large payload: {error}")).await;
            job.shared().denial.error().cloned().map_or(Ok(Vec::new()), Err)
        }
    }
}

/// Moves the payload of `result` into an artifact, if the queue allows large payloads.
pub(super) async fn store(session: &Session, topic: &Arc<str>, result: NewEvent) -> Result<NewEvent, Error> {
    if !session.router.describe_fresh(topic).await?.queue.as_ref().is_some_and(|settings| settings.large_payloads) {
        return large_payload::unpacked(result);
    }
    large_payload::store(session.clone(), topic.clone(), result).await
}
