//! Stamps for job options and artifact references, parsed and validated from record headers.

use arqon_proto::{
    ARTIFACTS_HEADER, ArtifactName, BadJobHeader, Batch, DecodeError, FORMAT_ARTIFACTS, FORMAT_JOBS, RecordRef,
    TopicClass, check_each_record, job_stamp, limits, named_artifacts, records,
    wire::{JobStamp, Stamps},
};
use prost::Message;

use super::stamps::put_stamps;
use crate::{
    error::{Error, ErrorKind, bad_batch, error, invalid},
    partition::Replica,
};

/// Retry delay sent to clients while too many jobs are scheduled, in milliseconds.
const FULL_RETRY_MS: u32 = 1_000;

/// Why a client's batch is invalid.
enum Invalid {
    Batch(DecodeError),
    Job(BadJobHeader),
}

impl From<DecodeError> for Invalid {
    fn from(cause: DecodeError) -> Self {
        Self::Batch(cause)
    }
}

impl From<Invalid> for Error {
    fn from(bad: Invalid) -> Self {
        match bad {
            Invalid::Batch(cause) => bad_batch(&cause),
            Invalid::Job(cause) => invalid(cause.header, &cause),
        }
    }
}

/// Validates the records of a client's batch. If any job has options, returns them as one stamp per record.
/// `has_leases` means that the batch came with lease tokens.
pub(super) fn check_batch(
    replica: &Replica,
    batch: &Batch,
    has_leases: bool,
) -> Result<Option<Vec<Option<JobStamp>>>, Error> {
    let is_jobs_topic = replica.class == TopicClass::Jobs;
    // The broker creates such jobs, and dead letters, from existing records.
    let is_rewritten = has_leases && replica.class != TopicClass::Results;
    let times_ms = if is_jobs_topic { replica.services.times_ms() } else { (0, 0) };
    let mut jobs = Vec::new();
    let check_record = |index: u32, record: &RecordRef<'_>| {
        let options = if is_jobs_topic { parse_options(record, times_ms).map_err(Invalid::Job)? } else { None };
        let artifacts_ms = oldest_artifact_ms(replica, record, is_rewritten).map_err(Invalid::Job)?;
        if options.is_some() || artifacts_ms > 0 {
            jobs.resize_with(batch.header.record_count as usize, || None);
            jobs[index as usize] = Some(JobStamp { artifacts_ms, ..options.unwrap_or_default() });
        }
        Ok(())
    };
    check_each_record::<Invalid>(batch, check_record)?;
    if jobs.is_empty() {
        return Ok(None);
    }
    let has_artifacts = jobs.iter().flatten().any(|job| job.artifacts_ms > 0);
    replica.require_format(if has_artifacts { FORMAT_ARTIFACTS } else { FORMAT_JOBS })?;
    check_scheduled_count(replica, jobs.iter().flatten())?;
    Ok(Some(jobs))
}

/// Stamps the job headers of an edge's outputs.
pub(crate) fn stamp_job_options(replica: &Replica, batch: &mut Batch, stamps: &mut Stamps) -> Result<(), Error> {
    if replica.class != TopicClass::Jobs {
        return Ok(());
    }
    let (times_ms, mut has_options) = (replica.services.times_ms(), false);
    let stamp = |index: u32, record: RecordRef<'_>| {
        if let Some(options) = parse_options(&record, times_ms).map_err(Invalid::Job)? {
            let job = stamps.stamps[index as usize].job.get_or_insert_default();
            *job = JobStamp { artifacts_ms: job.artifacts_ms, ..options };
            has_options = true;
        }
        Ok::<_, Invalid>(())
    };
    records(batch, stamp)?;
    if has_options {
        replica.require_format(FORMAT_JOBS)?;
        check_scheduled_count(replica, stamps.stamps.iter().filter_map(|stamp| stamp.job.as_ref()))?;
        put_stamps(batch, stamps.encode_to_vec().into())?;
    }
    Ok(())
}

/// Stamps the artifact references of jobs that a circuit derived from events. The events may be older than the
/// artifact retention period.
pub(crate) fn stamp_artifacts(replica: &Replica, batch: &mut Batch, stamps: &mut Stamps) -> Result<(), Error> {
    if replica.class != TopicClass::Jobs || replica.machine.lock().state.format() < FORMAT_ARTIFACTS {
        return Ok(());
    }
    let mut has_artifacts = false;
    let result = records::<DecodeError>(batch, |index, record| {
        // An invalid artifact reference retains nothing, and the job is still created.
        let artifacts_ms = oldest_artifact_ms(replica, &record, true).unwrap_or(0);
        if artifacts_ms > 0 {
            has_artifacts = true;
            stamps.stamps[index as usize].job = Some(JobStamp { artifacts_ms, ..Default::default() });
        }
        Ok(())
    });
    result.map_err(|cause| bad_batch(&cause))?;
    if has_artifacts {
        put_stamps(batch, stamps.encode_to_vec().into())?;
    }
    Ok(())
}

/// Parses a job's options, given bounds on the current time, so that it neither becomes due nor expires early.
fn parse_options(record: &RecordRef<'_>, (first_ms, last_ms): (u64, u64)) -> Result<Option<JobStamp>, BadJobHeader> {
    let last = job_stamp(record, last_ms)?;
    if first_ms == last_ms || record.headers().next().is_none() {
        return Ok(last);
    }
    let (first, last) = (job_stamp(record, first_ms)?.unwrap_or_default(), last.unwrap_or_default());
    let due_ms = first.due_ms.max(last.due_ms);
    let stamp = JobStamp { due_ms, expires_ms: first.expires_ms.max(last.expires_ms), ..last };
    Ok((stamp != JobStamp::default()).then_some(stamp))
}

fn check_scheduled_count<'a>(replica: &Replica, mut jobs: impl Iterator<Item = &'a JobStamp>) -> Result<(), Error> {
    let is_scheduled = jobs.any(|job| job.due_ms > 0);
    if is_scheduled && replica.machine.lock().state.jobs().scheduled_count() >= limits::SCHEDULED_COUNT_MAX {
        let message = format_args!(
            "{} has reached the limit of {} scheduled jobs; retry when some have become due",
            replica.name(),
            limits::SCHEDULED_COUNT_MAX
        );
        return Err(error(ErrorKind::TopicFull, message).about(replica.topic.name.clone()).retry_after(FULL_RETRY_MS));
    }
    Ok(())
}

/// Upload time of the oldest artifact that a record references, or 0 if it has none. `is_rewritten`: the broker is
/// rewriting the record and has retained its artifacts in the meantime.
fn oldest_artifact_ms(replica: &Replica, record: &RecordRef<'_>, is_rewritten: bool) -> Result<u64, BadJobHeader> {
    if !matches!(replica.class, TopicClass::Jobs | TopicClass::Results | TopicClass::Dead) {
        return Ok(0);
    }
    let names = named_artifacts(record.headers())?;
    if !is_rewritten {
        names.iter().try_for_each(|name| check_artifact(replica, name))?;
    }
    Ok(names.iter().map(|name| name.time_ms.max(1)).min().unwrap_or(0))
}

fn check_artifact(replica: &Replica, name: &ArtifactName) -> Result<(), BadJobHeader> {
    let bad = |problem: String| Err(BadJobHeader { header: ARTIFACTS_HEADER, problem });
    if !replica.services.keeps_artifacts(&replica.topic.tenant, &name.topic, &replica.topic.name) {
        return bad(format!(
            "references {name}, but {:?} is not the artifact topic of {:?}",
            name.topic, replica.topic.name
        ));
    }
    let age_ms = replica.services.now_ms().saturating_sub(name.time_ms);
    if age_ms > limits::ARTIFACT_REFERENCE_MS_MAX {
        let (hours, hours_max) = (age_ms / 3_600_000, limits::ARTIFACT_REFERENCE_MS_MAX / 3_600_000);
        return bad(format!(
            "references {name}, which was uploaded {hours} hours ago and may have been deleted; upload it again \
             and reference it within {hours_max} hours"
        ));
    }
    Ok(())
}
