//! Stamps for job options and artifact references, parsed and validated from record headers.

use super::Author;
use arqon_proto::{
    AFTER_HEADER, FORMAT_SCHEDULES, JoinedJobs, LARGE_PAYLOAD_HEADER, NEEDS_HEADER, Need, Session, share_of,
    wire::ScheduleFiring,
};
use arqon_proto::{
    ARTIFACTS_HEADER, ArtifactName, BadJobHeader, Batch, DecodeError, FORMAT_ARTIFACTS, FORMAT_JOBS, RecordRef,
    TopicClass, check_each_record, job_stamp, limits, named_artifacts, records,
    wire::{JobStamp, Stamps},
};
use prost::Message;
use std::collections::BTreeSet;

use super::stamps::put_stamps;
use crate::{
    error::{Error, ErrorKind, bad_batch, error, invalid},
    partition::Replica,
};

/// Retry delay sent to clients while too many jobs are scheduled, in milliseconds.
const FULL_RETRY_MS: u32 = 1_000;

/// Who submits a batch.
pub(crate) enum Submitter<'a> {
    /// Without a session, nothing is authorized here and the jobs take no turns.
    Client(Option<&'a Session>),
    Broker,
    /// The broker, with the one job of this firing.
    Schedule(ScheduleFiring),
}

impl Submitter<'_> {
    pub(super) fn author(&self) -> Author {
        if matches!(self, Self::Client(_)) { Author::Client } else { Author::Broker }
    }
}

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
    submitter: Submitter<'_>,
) -> Result<Option<Vec<Option<JobStamp>>>, Error> {
    let is_jobs_topic = replica.class == TopicClass::Jobs;
    // The broker creates such jobs, and dead letters, from existing records.
    let is_rewritten = has_leases && replica.class != TopicClass::Results;
    let times_ms = if is_jobs_topic { replica.services.times_ms() } else { (0, 0) };
    let session = if let Submitter::Client(session) = submitter { session } else { None };
    let mut jobs = Vec::new();
    let check_record = |index: u32, record: &RecordRef<'_>| {
        let options = if is_jobs_topic { parse_options(record, times_ms).map_err(Invalid::Job)? } else { None };
        let artifacts_ms = oldest_artifact_ms(replica, record, is_rewritten).map_err(Invalid::Job)?;
        if options.as_ref().is_some_and(|options| options.join) && !is_rewritten {
            check_join(replica, record, session).map_err(Invalid::Job)?;
        }
        if (options.is_some() || artifacts_ms > 0) && record.header(LARGE_PAYLOAD_HEADER).is_some() {
            check_large_payload(replica, is_rewritten).map_err(Invalid::Job)?;
        }
        if options.is_some() || artifacts_ms > 0 {
            jobs.resize_with(batch.header.record_count as usize, || None);
            jobs[index as usize] = Some(JobStamp { artifacts_ms, ..options.unwrap_or_default() });
        }
        Ok(())
    };
    check_each_record::<Invalid>(batch, check_record)?;
    if let Submitter::Schedule(firing) = submitter {
        jobs = vec![Some(JobStamp { firing: Some(firing.into()), ..jobs.pop().flatten().unwrap_or_default() })];
    }
    if let Some(session) = session.filter(|_| is_jobs_topic && replica.settings().queue.fair) {
        jobs.resize_with(batch.header.record_count as usize, || None);
        let share = share_of(&session.subject);
        let all = jobs.iter_mut().map(Option::get_or_insert_default);
        // Taking turns would reorder the jobs of an ordered key.
        all.filter(|job| job.share == 0 && job.order == 0).for_each(|job| job.share = share);
    }
    if jobs.is_empty() {
        return Ok(None);
    }
    let has_artifacts = jobs.iter().flatten().any(|job| job.artifacts_ms > 0);
    replica.require_format(if has_artifacts { FORMAT_ARTIFACTS } else { FORMAT_JOBS })?;
    check_scheduled_count(replica, jobs.iter().flatten())?;
    check_routes_and_joins(replica, jobs.iter().flatten())?;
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
        check_routes_and_joins(replica, stamps.stamps.iter().filter_map(|stamp| stamp.job.as_ref()))?;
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

/// Checks the format and the limits of the options that came with [`FORMAT_SCHEDULES`].
fn check_routes_and_joins<'a>(replica: &Replica, jobs: impl Iterator<Item = &'a JobStamp>) -> Result<(), Error> {
    let (mut needs, mut has_join, mut has_others) = (BTreeSet::new(), false, false);
    for job in jobs {
        needs.extend((!job.needs.is_empty()).then_some(&*job.needs));
        has_join |= job.join;
        has_others |= job.share != 0 || job.firing.is_some();
    }
    if needs.is_empty() && !has_join && !has_others {
        return Ok(());
    }
    replica.require_format(FORMAT_SCHEDULES)?;
    let shared = replica.machine.lock();
    let (routes, join_count) = (shared.state.jobs().lanes().routes(), shared.state.jobs().joins().len() as usize);
    needs.retain(|needs| !routes.contains_key(*needs));
    if !needs.is_empty() && routes.len() + needs.len() > limits::ROUTE_COUNT_MAX {
        let (name, max) = (replica.name(), limits::ROUTE_COUNT_MAX);
        let message =
            format_args!("the jobs in {name} would have more than {max} different sets of needs; use fewer labels");
        return Err(invalid(NEEDS_HEADER, message));
    }
    if has_join && join_count >= limits::JOIN_COUNT_MAX {
        let message =
            format_args!("{} has reached the limit of {join_count} waiting joins; retry later", replica.name());
        return Err(error(ErrorKind::TopicFull, message).about(replica.topic.name.clone()).retry_after(FULL_RETRY_MS));
    }
    Ok(())
}

/// Checks that a join lists jobs that can be asked about, so that it does not wait in vain.
fn check_join(replica: &Replica, record: &RecordRef<'_>, session: Option<&Session>) -> Result<(), BadJobHeader> {
    let bad = |problem: String| Err(BadJobHeader { header: AFTER_HEADER, problem });
    let JoinedJobs { topic, topic_id, jobs } = JoinedJobs::from_headers(record.headers())?.unwrap_or_default();
    if session.is_some_and(|session| !Need::AnyOfTopic(&topic).is_met_by(session)) {
        return bad(format!("names the topic \"{topic:.200}\", on which the token has no permission"));
    }
    let Some(partition_count) = replica.services.partition_count(&replica.topic.tenant, &topic) else {
        return bad(format!("names the topic \"{topic:.200}\", which does not exist"));
    };
    if topic_id.len() != 16 || jobs.iter().any(|(partition, _)| *partition >= partition_count) {
        return bad(format!("lists jobs without the id of {topic}, or in a partition that it does not have"));
    }
    Ok(())
}

/// A policy would see only the reference to a large payload, so it could be bypassed.
fn check_large_payload(replica: &Replica, is_rewritten: bool) -> Result<(), BadJobHeader> {
    let name = &replica.topic.name;
    let bad = |problem: String| Err(BadJobHeader { header: LARGE_PAYLOAD_HEADER, problem });
    let policies = replica.services.policies(&replica.topic.tenant, name);
    if replica.class != TopicClass::Dead && policies.is_some_and(|policies| policies.enforcing.is_some()) {
        return bad(format!("is refused, because a policy is bound to {name} and cannot read an artifact"));
    }
    if replica.class == TopicClass::Jobs && !is_rewritten && !replica.settings().queue.large_payloads {
        return bad(format!("is refused; allow it with `arqon queue set {name} --large-payloads`"));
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
