//! Checks the jobs or results of a batch before it is submitted.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use arqon_proto::{
    Batch, JOB_ID_HEADER, TopicClass, encode_job_stamps,
    wire::{self, Stamps},
};
use arqon_spine_core::error::{Error, invalid};

use super::{
    job_stamps::{self, Submitter},
    lease_stamps,
};
use crate::{
    Replica,
    log::{Author, stamps::add_stamps},
};

/// Validates the records of a batch, and attaches the stamps of their job options and leases. Returns the stamps if the
/// proposer needs them.
///
/// # Errors
/// VALIDATION_ERROR for an invalid record, job option or lease token.
pub(crate) fn check_and_stamp(
    replica: &Replica,
    batch: &mut Batch,
    request: &wire::Produce,
    submitter: Submitter<'_>,
) -> Result<Option<Arc<Stamps>>, Error> {
    let has_leases = !request.lease_tokens.is_empty();
    let author = submitter.author();
    let mut handovers = Vec::new();
    let jobs = job_stamps::check_batch(replica, batch, request, submitter, &mut handovers)?;
    if replica.topic.exclusive && author == Author::Client && !has_leases {
        check_idempotence(replica, batch, jobs.as_deref().unwrap_or_default())?;
    }
    let outcomes = lease_stamps::outcomes_to_stamp(replica, author, request)?;
    match jobs {
        Some(jobs) if !has_leases && !matches!(replica.class, TopicClass::Results | TopicClass::Dead) => {
            // These stamps have no sources, and nothing else in a client's stamps affects admission.
            add_stamps(batch, encode_job_stamps(jobs))?;
            Ok(None)
        }
        jobs => lease_stamps::stamp(replica, batch, request, outcomes, jobs.unwrap_or_default(), handovers),
    }
}

/// Refuses or counts the jobs for a rig that would be stored, and fired, again if their client retried.
fn check_idempotence(replica: &Replica, batch: &Batch, jobs: &[Option<wire::JobStamp>]) -> Result<(), Error> {
    let identified_count = jobs.iter().flatten().filter(|job| !job.id.is_empty()).count() as u64;
    let count = u64::from(batch.header.record_count) - identified_count;
    if batch.header.producer_id != [0; 16] || count == 0 {
        return Ok(());
    }
    if !replica.settings().queue.require_idempotence {
        replica.non_idempotent_count.fetch_add(count, Relaxed);
        return Ok(());
    }
    let problem = format!(
        "{} drives hardware, and a retry of this job would fire it twice; use an idempotent producer (Kafka: \
         enable.idempotence=true), or give each job an id in the header {JOB_ID_HEADER}",
        replica.topic.name
    );
    Err(invalid("producer_id", problem))
}
