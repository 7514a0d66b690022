//! Stamps for job options and artifact references, parsed and validated from record headers.

use std::{cell::LazyCell, collections::BTreeSet};

use arqon_proto::{
    AFTER_HEADER, ARTIFACTS_HEADER, ArtifactName, BadJobHeader, Batch, BatchTimestamps, DecodeError, JOB_ID_HEADER,
    JoinedJobs, LARGE_PAYLOAD_HEADER, LARGE_PAYLOAD_LABEL, NEEDS_HEADER, Need, Offset, RESTORED_ENDED_MS,
    RETRY_OF_HEADER, RecordLimit, RecordRef, Session, TopicClass, Verb, check_each_record_within, decode_stamps,
    job_stamp, job_stamp_of, labels_in, limits, named_artifacts, parse_retry_id,
    provenance::{HANDOVER_HEADER, HANDOVER_SCHEMA, JobLink},
    records, retried_run, share_of,
    wire::{ArtifactHold, JobStamp, Produce, ScheduleFiring, Stamps},
};
use arqon_spine_core::error::{Error, ErrorKind, bad_batch, error, invalid};
use prost::Message;

use super::job_ids::PayloadKey;
use super::payload_artifacts;
use crate::{
    Replica,
    log::{Author, records::read_batch_containing, stamps::put_stamps},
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
    pub(crate) fn author(&self) -> Author {
        if matches!(self, Self::Client(_)) { Author::Client } else { Author::Broker }
    }
}

/// Why a client's batch is invalid.
enum Invalid {
    Batch(DecodeError),
    Job(BadJobHeader),
    NoKey,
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
            Invalid::NoKey => invalid("key", "the topic is compacted, so every event needs a key"),
        }
    }
}

/// Validates the records of a client's batch. If any job has options, returns them as one stamp per record.
/// `handovers` gets the index and the queue of each handover.
/// Replaces whatever the header says about timestamps.
pub(crate) fn check_batch(
    replica: &Replica,
    batch: &mut Batch,
    request: &Produce,
    submitter: Submitter<'_>,
    handovers: &mut Vec<(usize, String)>,
) -> Result<Option<Vec<Option<JobStamp>>>, Error> {
    let is_jobs_topic = replica.class == TopicClass::Jobs;
    let has_leases = !request.lease_tokens.is_empty();
    // The broker creates such jobs, and dead letters, from existing records.
    let is_rewritten = has_leases && replica.class != TopicClass::Results;
    let times_ms = if is_jobs_topic { replica.services.times_ms() } else { (0, 0) };
    let session = if let Submitter::Client(session) = submitter { session } else { None };
    let checks_ids = is_jobs_topic && !is_rewritten && !request.restores && submitter.author() == Author::Client;
    let payload_key = LazyCell::new(|| PayloadKey::of(replica).filter(|_| checks_ids));
    let restores_ended_jobs = is_jobs_topic && request.restores && replica.guards_new_groups();
    let mut jobs = Vec::new();
    let mut timestamps = BatchTimestamps::EMPTY;
    let check_record = |index: u32, record: &RecordRef<'_>| {
        timestamps.add(record);
        if replica.is_compacted() && !record.has_key() {
            return Err(Invalid::NoKey);
        }
        if replica.class == TopicClass::Results && record.schema == HANDOVER_SCHEMA {
            let topic = record.header(HANDOVER_HEADER).and_then(JobLink::parse).map(|link| link.topic);
            handovers
                .push((index as usize, topic.filter(|topic| may_publish(session, topic)).unwrap_or("").to_owned()));
        }
        if record.headers().next().is_none() && payload_references(replica, record).next().is_none() {
            return Ok(());
        }
        let options = if is_jobs_topic { parse_options(record, times_ms).map_err(Invalid::Job)? } else { None };
        let options = if is_jobs_topic && !is_rewritten { with_step_mark(record, options) } else { options };
        if !is_rewritten && is_of_queue(replica) {
            check_artifacts(replica, record, session).map_err(Invalid::Job)?;
        }
        let Some(mut stamp) = with_holds(replica, record, options) else { return Ok(()) };
        if restores_ended_jobs && stamp.expires_ms == RESTORED_ENDED_MS {
            stamp = JobStamp { ended: true, due_ms: 0, join: false, ..stamp };
        }
        if stamp.join && !is_rewritten {
            check_join(replica, record, session).map_err(Invalid::Job)?;
            stamp.foreign_members =
                record.headers().any(|(name, topic)| name == AFTER_HEADER && !may_publish(session, topic));
        }
        if record.header(LARGE_PAYLOAD_HEADER).is_some() {
            check_large_payload(replica, record, is_rewritten).map_err(Invalid::Job)?;
        }
        if !stamp.id.is_empty() {
            stamp.retry_of = retry_link(replica, record).map_err(Invalid::Job)?;
            payload_key.iter().for_each(|key| key.stamp(record, &mut stamp));
        }
        jobs.resize_with(batch.header.record_count as usize, || None);
        jobs[index as usize] = Some(stamp);
        Ok(())
    };
    check_each_record_within::<Invalid>(batch, record_limit(replica, batch, submitter.author()), check_record)?;
    batch.header.timestamps = timestamps;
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
    if let Some(submitter) = session.filter(|_| !has_leases).and_then(|it| super::submitters::limited_to(replica, it)) {
        jobs.resize_with(batch.header.record_count as usize, || None);
        jobs.iter_mut().for_each(|job| job.get_or_insert_default().submitter = submitter);
    }
    if jobs.is_empty() {
        return Ok(None);
    }
    if let Some(job) = jobs.iter_mut().flatten().find(|job| !job.id.is_empty()) {
        job.id_count_max = replica.settings().queue.job_ids.min(limits::RECENT_JOB_ID_COUNT_MAX as u32);
    }
    check_stamps(replica, jobs.iter().flatten())?;
    Ok(Some(jobs))
}

/// How large the records of `batch` may be, whichever protocol they came by.
fn record_limit(replica: &Replica, batch: &Batch, author: Author) -> RecordLimit {
    if batch.header.records_size_plain as usize <= limits::PAYLOAD_SIZE_MAX || replica.class != TopicClass::Events {
        return RecordLimit::DEFAULT;
    }
    let settings = replica.settings();
    // The broker quarantines the records of other topics. A batch that was stored before the limit was lowered must not
    // be reported as refused.
    let is_exempt = author == Author::Broker || replica.machine.lock().state.is_repeated(&batch.header);
    if is_exempt { RecordLimit::LARGEST } else { RecordLimit::stored(settings.message_size_max) }
}

/// A client that may publish to a queue may also describe its jobs, so naming them gains it nothing.
fn may_publish(session: Option<&Session>, topic: &str) -> bool {
    session.is_none_or(|session| session.allows(Verb::Publish, topic))
}

/// Checks the limits that apply to a batch with these stamps.
fn check_stamps<'a>(replica: &Replica, jobs: impl Iterator<Item = &'a JobStamp> + Clone) -> Result<(), Error> {
    check_scheduled_count(replica, jobs.clone())?;
    check_routes_and_joins(replica, jobs)
}

/// Stamps the job options and artifact references of an edge's outputs.
pub(crate) fn stamp_outputs(replica: &Replica, batch: &mut Batch, stamps: &mut Stamps) -> Result<(), Error> {
    let times_ms = (replica.class == TopicClass::Jobs).then(|| replica.services.times_ms());
    let mut timestamps = BatchTimestamps::EMPTY;
    records(batch, |index, record| {
        timestamps.add(&record);
        let options = times_ms.map_or(Ok(None), |times_ms| parse_options(&record, times_ms)).map_err(Invalid::Job)?;
        stamps.stamps[index as usize].job = with_holds(replica, &record, options);
        Ok::<_, Invalid>(())
    })?;
    batch.header.timestamps = timestamps;
    let jobs = stamps.stamps.iter().filter_map(|stamp| stamp.job.as_ref());
    if jobs.clone().next().is_some() {
        check_stamps(replica, jobs)?;
        put_stamps(batch, stamps.encode_to_vec().into())?;
    }
    Ok(())
}

/// The labels that a worker needs for the only job of `batch`, as in its stamp.
pub(crate) fn needs_of(replica: &Replica, batch: &Batch) -> Result<String, Error> {
    let mut needs = String::new();
    records(batch, |_, record| {
        let headers = record.headers().filter(|(name, _)| [NEEDS_HEADER, LARGE_PAYLOAD_HEADER].contains(name));
        let options = job_stamp_of(record.key, headers, 0).map_err(Invalid::Job)?;
        needs = with_holds(replica, &record, options).unwrap_or_default().needs;
        Ok::<_, Invalid>(())
    })?;
    Ok(needs)
}

/// The run that a job retries, if it is in this partition.
fn retry_link(replica: &Replica, record: &RecordRef<'_>) -> Result<Option<u64>, BadJobHeader> {
    // An id without the header links nothing, but is a duplicate if the run has a retry.
    let is_retried = |(_, run): &(u32, u64)| replica.machine.lock().state.jobs().retry_of(*run).is_some();
    let by_id = record.header(JOB_ID_HEADER).and_then(parse_retry_id).filter(is_retried);
    let run = retried_run(&replica.topic.name, record.headers()).or(by_id);
    let run = run.filter(|(partition, _)| *partition == replica.partition.0);
    if run.is_some() && replica.machine.lock().state.jobs().retry_count() >= limits::RETRY_COUNT_MAX {
        let name = replica.name();
        let max = limits::RETRY_COUNT_MAX;
        let problem = format!("is refused, because {name} retains {max} retries; trim it, or shorten its retention");
        return Err(BadJobHeader { header: RETRY_OF_HEADER, problem });
    }
    Ok(run.map(|(_, offset)| offset))
}

/// Parses a job's options, given bounds on the current time, so that it neither becomes due nor expires early.
fn parse_options(record: &RecordRef<'_>, (first_ms, last_ms): (u64, u64)) -> Result<Option<JobStamp>, BadJobHeader> {
    let last = job_stamp(record, last_ms)?;
    if first_ms == last_ms || record.headers().next().is_none() {
        return Ok(last);
    }
    let first = job_stamp(record, first_ms)?.unwrap_or_default();
    let last = last.unwrap_or_default();
    let due_ms = first.due_ms.max(last.due_ms);
    let stamp = JobStamp { due_ms, expires_ms: first.expires_ms.max(last.expires_ms), ..last };
    Ok((stamp != JobStamp::default()).then_some(stamp))
}

fn with_step_mark(record: &RecordRef<'_>, stamp: Option<JobStamp>) -> Option<JobStamp> {
    if JobLink::awaited_by(record).is_none() {
        return stamp;
    }
    Some(JobStamp { step: true, ..stamp.unwrap_or_default() })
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

/// Checks the limits on sets of needs, and on waiting joins.
fn check_routes_and_joins<'a>(replica: &Replica, jobs: impl Iterator<Item = &'a JobStamp>) -> Result<(), Error> {
    let mut needs = BTreeSet::new();
    let mut has_join = false;
    for job in jobs {
        needs.extend((!job.needs.is_empty()).then_some(&*job.needs));
        has_join |= job.join;
    }
    if needs.is_empty() && !has_join {
        return Ok(());
    }
    let shared = replica.machine.lock();
    let routes = shared.state.jobs().lanes().routes();
    let join_count = shared.state.jobs().joins().len() as usize;
    needs.retain(|needs| !routes.contains_key(*needs));
    if !needs.is_empty() && routes.len() + needs.len() > limits::ROUTE_COUNT_MAX {
        let name = replica.name();
        let max = limits::ROUTE_COUNT_MAX;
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
fn check_large_payload(replica: &Replica, record: &RecordRef<'_>, is_rewritten: bool) -> Result<(), BadJobHeader> {
    let name = &replica.topic.name;
    let bad = |problem: String| Err(BadJobHeader { header: LARGE_PAYLOAD_HEADER, problem });
    let policies = replica.services.policies(&replica.topic.tenant, name);
    if replica.class != TopicClass::Dead && policies.is_some_and(|policies| !policies.enforcing.is_empty()) {
        return bad(format!("is refused, because a policy is bound to {name} and cannot read an artifact"));
    }
    // An edge may have brought the first run here, or the setting may have changed since.
    let is_retry = is_rewritten || retried_run(name, record.headers()).is_some();
    if replica.class == TopicClass::Jobs && !is_retry && !replica.settings().queue.large_payloads {
        return bad(format!("is refused; allow it with `arqon queue set {name} --large-payloads`"));
    }
    Ok(())
}

/// Whether the partition has jobs, results or dead letters, whose references are always valid and retained.
fn is_of_queue(replica: &Replica) -> bool {
    matches!(replica.class, TopicClass::Jobs | TopicClass::Results | TopicClass::Dead)
}

/// The artifacts that the payload of a job, result or dead letter names. One that is too old for any result to retain is
/// left out, or jobs that keep naming it would stop the expiry of all later artifacts.
fn payload_references<'a>(
    replica: &'a Replica,
    record: &RecordRef<'a>,
) -> impl Iterator<Item = ArtifactName> + use<'a> {
    let payload = if is_of_queue(replica) { record.payload } else { &[] };
    payload_artifacts::named_in(payload).filter(|name| {
        let retention_ms = replica.settings().retention_ms;
        let age_ms = replica.services.held_time_ms().saturating_sub(name.time_ms);
        let may_exist = retention_ms == 0 || age_ms <= retention_ms.saturating_add(limits::ARTIFACT_RETENTION_MS_MIN);
        may_exist && replica.services.owns_artifacts(&replica.topic, &name.topic).is_some()
    })
}

/// Adds the artifacts that a record references to its stamp. An invalid reference holds nothing.
fn with_holds(replica: &Replica, record: &RecordRef<'_>, stamp: Option<JobStamp>) -> Option<JobStamp> {
    let mut names = named_artifacts(record.headers()).unwrap_or_default();
    names.extend(payload_references(replica, record));
    let Some(artifacts_ms) = names.iter().map(|name| name.time_ms.max(1)).min() else { return stamp };
    let mut stamp = JobStamp { artifacts_ms, ..stamp.unwrap_or_default() };
    let payload = record.header(LARGE_PAYLOAD_HEADER).and_then(|name| name.parse::<ArtifactName>().ok());
    for name in names {
        let Some(is_own) = replica.services.owns_artifacts(&replica.topic, &name.topic) else { continue };
        let is_payload = payload.as_ref() == Some(&name);
        if is_payload && !is_own {
            let label = format!("{LARGE_PAYLOAD_LABEL}:{}", name.topic);
            let needs = labels_in(&stamp.needs).map(|need| if need == LARGE_PAYLOAD_LABEL { &label } else { need });
            stamp.needs = needs.collect::<Vec<_>>().join(",");
        }
        let until_derived = !is_payload && !is_of_queue(replica);
        match stamp.holds.iter_mut().find(|hold| hold.topic == name.topic && hold.until_derived == until_derived) {
            Some(hold) => hold.time_ms = hold.time_ms.min(name.time_ms),
            None => stamp.holds.push(ArtifactHold { topic: name.topic, time_ms: name.time_ms, until_derived }),
        }
    }
    (is_of_queue(replica) || !stamp.holds.is_empty()).then_some(stamp)
}

/// Checks the artifacts that a value of a recorded step references, and returns what must be retained for it.
pub(super) fn holds_of_value(
    replica: &Replica,
    value: &RecordRef<'_>,
    session: &Session,
) -> Result<Vec<ArtifactHold>, Error> {
    check_artifacts(replica, value, Some(session)).map_err(Invalid::Job)?;
    if value.header(LARGE_PAYLOAD_HEADER).is_some() {
        check_large_payload(replica, value, false).map_err(Invalid::Job)?;
    }
    Ok(with_holds(replica, value, None).unwrap_or_default().holds)
}

fn check_artifacts(replica: &Replica, record: &RecordRef<'_>, session: Option<&Session>) -> Result<(), BadJobHeader> {
    named_artifacts(record.headers())?.iter().try_for_each(|name| check_artifact(replica, name, session))
}

fn check_artifact(replica: &Replica, name: &ArtifactName, session: Option<&Session>) -> Result<(), BadJobHeader> {
    let bad = |problem: String| Err(BadJobHeader { header: ARTIFACTS_HEADER, problem });
    let ArtifactName { topic, .. } = name;
    match replica.services.owns_artifacts(&replica.topic, topic) {
        // A worker would read it on behalf of the submitter.
        Some(false) if session.is_some_and(|session| !Need::Read(topic).is_met_by(session)) => {
            return bad(format!("references {name} of another queue, which needs the permission read:{topic}"));
        }
        Some(_) => {}
        None => {
            return bad(format!(
                "references {name}, but {topic:?} is not the artifact topic of {:?}",
                replica.topic.name
            ));
        }
    }
    let age_ms = replica.services.times_ms().0.saturating_sub(name.time_ms);
    if age_ms > limits::ARTIFACT_REFERENCE_MS_MAX {
        let hours = age_ms / 3_600_000;
        let hours_max = limits::ARTIFACT_REFERENCE_MS_MAX / 3_600_000;
        return bad(format!(
            "references {name}, which was uploaded {hours} hours ago and may have been deleted; upload it again \
             and reference it within {hours_max} hours"
        ));
    }
    Ok(())
}

/// Reads the options of the job at `offset`. A job that has none, or is no longer retained, gets the defaults.
pub(crate) async fn read_job_stamp(replica: &Replica, offset: u64) -> Result<JobStamp, Error> {
    let batch = match read_batch_containing(replica, offset).await {
        Ok(batch) => batch,
        Err(cause) if replica.is_remote(Offset(offset)) => return Err(cause),
        Err(_) => return Ok(JobStamp::default()),
    };
    let stamps = decode_stamps(&batch.stamps, batch.header.record_count).ok().flatten().unwrap_or_default();
    Ok(stamps.at(offset - batch.header.base_offset.0).and_then(|stamp| stamp.job.cloned()).unwrap_or_default())
}
