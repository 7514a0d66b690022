//! Job options. They are carried in the job's headers, so any client can set them.
//!
//! ```text
//!   arqonbus-delay-ms     deliver no earlier than this long after the job is written
//!   arqonbus-due-ms       deliver no earlier than this time
//!   arqonbus-ttl-ms       expire if not started within this long after the job is written
//!   arqonbus-expires-ms   expire if not started before this time
//!   arqonbus-priority     -9 to 9; higher runs first
//!   arqonbus-job-id       deduplication id: one job per id
//!   arqonbus-in-order     key: run after earlier jobs with the same key
//!   arqonbus-needs        labels that its worker must have, separated by commas
//!   arqonbus-fairness-key jobs with different values take turns
//!   arqonbus-after        deliver once other jobs have ended: see join.rs
//!   arqonbus-after-timeout-ms  deliver after this long even if they have not; default: a year
//!   arqonbus-retry-of     TOPIC/PARTITION/OFFSET of the run that this job retries
//!   arqonbus-rerun-steps  on a retry: which finished steps run again; all, none, or by default safe
//!   arqonbus-app-version  APP@VERSION that gets the job, while that version is live, a canary or draining
//! ```
//!
//! Durations are in milliseconds, times in milliseconds since 1970. The leader converts the options to a [`JobStamp`].

use crate::{
    RecordRef,
    jobs::labels::{LARGE_PAYLOAD_LABEL, canonical, check_label, labels_in},
    limits,
    wire::JobStamp,
};

/// Prefix of these headers and of others that the bus sets.
const PREFIX: &str = "arqonbus-";

/// See the table above.
pub const DELAY_HEADER: &str = "arqonbus-delay-ms";
/// See the table above.
pub const DUE_HEADER: &str = "arqonbus-due-ms";
/// See the table above.
pub const TTL_HEADER: &str = "arqonbus-ttl-ms";
/// See the table above.
pub const EXPIRES_HEADER: &str = "arqonbus-expires-ms";
/// The expiry time with which a topic restore marks a job that must not run. If the job has a [`DEAD_REASON_HEADER`], it is
/// dead-lettered instead of expired.
pub const RESTORED_EXPIRED_MS: u64 = 1;
/// The expiry time with which a topic restore marks a job that had ended. From format 20 on, it is stored as settled.
pub const RESTORED_ENDED_MS: u64 = 2;
/// Says why a job was dead-lettered.
pub const DEAD_REASON_HEADER: &str = "arqonbus-dead-reason";
/// See the table above.
pub const PRIORITY_HEADER: &str = "arqonbus-priority";
/// See the table above.
pub const JOB_ID_HEADER: &str = "arqonbus-job-id";
/// Starts the id that a restore gives a scheduled job, so that it runs once. Handlers do not see it as the job's id.
pub const RESTORED_ID_PREFIX: &str = "arqonbus:restored-";
/// See the table above.
pub const IN_ORDER_HEADER: &str = "arqonbus-in-order";

/// Schema of the result that the bus writes for a job that is dead, cancelled or expired: JSON with `error` and, where
/// the job had one, `job_id`.
pub const DEAD_SCHEMA: &str = "arqonbus.dead.v1";

/// See the table above.
pub const NEEDS_HEADER: &str = "arqonbus-needs";
/// See the table above.
pub const FAIRNESS_KEY_HEADER: &str = "arqonbus-fairness-key";
/// See the table above.
pub const AFTER_HEADER: &str = "arqonbus-after";
/// See the table above.
pub const AFTER_TIMEOUT_HEADER: &str = "arqonbus-after-timeout-ms";
/// See the table above.
pub const RETRY_OF_HEADER: &str = "arqonbus-retry-of";
/// See the table above.
pub const APP_VERSION_HEADER: &str = "arqonbus-app-version";
/// See the table above.
pub const RERUN_STEPS_HEADER: &str = "arqonbus-rerun-steps";
/// On the follow-up of a join: a digest of its members, which a repeated join must match.
pub const MEMBERS_HEADER: &str = "arqonbus-members";
/// Starts the names of the headers that list the jobs of a join.
pub(crate) const AFTER_JOBS_PREFIX: &str = "arqonbus-after-jobs-";
/// The name of the schedule that submitted a job.
pub const SCHEDULE_HEADER: &str = "arqonbus-schedule";
/// The time that matched the schedule's cron expression, in milliseconds since 1970.
pub const SCHEDULE_TIME_HEADER: &str = "arqonbus-schedule-ms";
/// Marks a job or result whose payload is stored as an artifact, and names that artifact. Such a job needs
/// [`LARGE_PAYLOAD_LABEL`].
pub const LARGE_PAYLOAD_HEADER: &str = "arqonbus-large-payload";

/// A job option. Code that treats options differently matches on this, so that a new one cannot be overlooked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the module's table describes them")]
pub enum JobOption {
    Delay,
    Due,
    Ttl,
    Expires,
    Priority,
    Id,
    InOrder,
    Needs,
    FairnessKey,
    After,
    AfterTimeout,
    RetryOf,
    RerunSteps,
    AppVersion,
}

/// How the other features treat a job option.
#[derive(Debug)]
pub struct JobOptionSpec {
    /// The option.
    pub option: JobOption,
    /// The header that carries it.
    pub header: &'static str,
    /// Whether a schedule may set it, because it means the same for every firing.
    pub in_schedules: bool,
    /// Whether a retry has it too.
    pub in_retries: bool,
    /// The field by which a circuit edge keeps or sets it. `None` if it refers to other jobs: edges drop it, and
    /// submitters do not set it directly.
    pub edge_field: Option<&'static str>,
}

/// The one list of job options. Clients in other languages are tested against its copy, `job-options.json`.
#[rustfmt::skip]
pub const JOB_OPTIONS: &[JobOptionSpec] = &[
    //   option                   header                schedules retries edges
    spec(JobOption::Delay,        DELAY_HEADER,         false,    false,  Some("delay")),
    spec(JobOption::Due,          DUE_HEADER,           false,    false,  Some("delay")),
    spec(JobOption::Ttl,          TTL_HEADER,           true,     true,   Some("ttl")),
    spec(JobOption::Expires,      EXPIRES_HEADER,       false,    false,  Some("ttl")),
    spec(JobOption::Priority,     PRIORITY_HEADER,      true,     true,   Some("priority")),
    spec(JobOption::Id,           JOB_ID_HEADER,        false,    false,  Some("job_id")),
    spec(JobOption::InOrder,      IN_ORDER_HEADER,      false,    true,   Some("order")),
    spec(JobOption::Needs,        NEEDS_HEADER,         true,     true,   Some("needs")),
    spec(JobOption::FairnessKey,  FAIRNESS_KEY_HEADER,  true,     true,   Some("fairness_key")),
    spec(JobOption::After,        AFTER_HEADER,         false,    true,   None),
    spec(JobOption::AfterTimeout, AFTER_TIMEOUT_HEADER, false,    true,   None),
    spec(JobOption::RetryOf,      RETRY_OF_HEADER,      false,    false,  None),
    spec(JobOption::RerunSteps,   RERUN_STEPS_HEADER,   false,    false,  None),
    spec(JobOption::AppVersion,   APP_VERSION_HEADER,   false,    true,   None),
];

const fn spec(
    option: JobOption,
    header: &'static str,
    in_schedules: bool,
    in_retries: bool,
    edge_field: Option<&'static str>,
) -> JobOptionSpec {
    JobOptionSpec { option, header, in_schedules, in_retries, edge_field }
}

impl JobOptionSpec {
    /// The option that a header carries, or is a part of.
    #[must_use]
    pub fn of(header: &str) -> Option<&'static Self> {
        header.strip_prefix(PREFIX)?;
        let header = if header.starts_with(AFTER_JOBS_PREFIX) { AFTER_HEADER } else { header };
        JOB_OPTIONS.iter().find(|spec| spec.header == header)
    }
}

#[cfg(feature = "control")]
impl crate::wire::EdgeJobOptions {
    /// For each option that an edge can set: its field in a manifest, the header that the edge writes, and its text.
    pub fn fields(&self) -> impl Iterator<Item = (&'static str, &'static JobOptionSpec, &str)> {
        let Self { others: _, order, priority, delay, ttl, id, needs, fairness_key } = self;
        let headers = [
            IN_ORDER_HEADER,
            PRIORITY_HEADER,
            DUE_HEADER,
            EXPIRES_HEADER,
            JOB_ID_HEADER,
            NEEDS_HEADER,
            FAIRNESS_KEY_HEADER,
        ];
        let texts = [order, priority, delay, ttl, id, needs, fairness_key];
        let specs = headers.into_iter().filter_map(JobOptionSpec::of);
        specs.zip(texts).filter_map(|(spec, text)| Some((spec.edge_field?, spec, &**text)))
    }
}

/// An invalid job option header.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("header {header} of a job {problem}")]
pub struct BadJobHeader {
    /// The header name.
    pub header: &'static str,
    /// The problem, phrased to follow the header name.
    pub problem: String,
}

/// Whether a header is an option of this job only, and so does not apply to events derived from it.
#[must_use]
pub fn is_job_header(name: &str) -> bool {
    JobOptionSpec::of(name).is_some()
}

/// Whether the retry of a job has this header of the job.
#[must_use]
pub fn is_kept_by_retries(name: &str) -> bool {
    JobOptionSpec::of(name).is_none_or(|spec| spec.in_retries)
}

/// The headers that make a job the retry of the run that was published at `offset`.
#[must_use]
pub fn retry_headers(topic: &str, partition: u32, offset: u64) -> [(String, String); 2] {
    [
        (RETRY_OF_HEADER.to_owned(), format!("{topic}/{partition}/{offset}")),
        (JOB_ID_HEADER.to_owned(), format!("retry-{partition}-{offset}")),
    ]
}

/// The partition and offset in the id of a retry.
#[must_use]
pub fn parse_retry_id(id: &str) -> Option<(u32, u64)> {
    let (partition, offset) = id.strip_prefix("retry-")?.split_once('-')?;
    partition.parse().ok().zip(offset.parse().ok())
}

/// Whether an SDK or the bus has derived this job id from another job, so that it differs between runs of a pipeline.
#[must_use]
pub fn is_derived_id(id: &str) -> bool {
    let starts_with_hash = |text: &str| text.get(..32).is_some_and(is_hash);
    ["step-", "child-", "join-"].iter().any(|prefix| id.strip_prefix(prefix).is_some_and(starts_with_hash))
        || parse_retry_id(id).is_some()
        || id.starts_with(RESTORED_ID_PREFIX)
}

/// Whether a named sweep or map has derived this job id from the payload: `NAME/DIGEST/N/RUN`.
#[must_use]
pub fn is_sweep_id(id: &str) -> bool {
    let mut parts = id.rsplit('/');
    (0..2).all(|_| parts.next().is_some_and(|number| number.parse::<u64>().is_ok()))
        && parts.next().is_some_and(is_hash)
        && parts.next().is_some()
}

fn is_hash(text: &str) -> bool {
    text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The id of the run before this one, if `id` is that of a retry by a Python sweep of 0.3.0: `NAME/DIGEST/N/RUN`.
#[must_use]
pub fn previous_sweep_id(id: &str) -> Option<String> {
    let (point, run) = id.rsplit_once('/')?;
    let digest = point.rsplit('/').nth(1)?;
    let previous = run.parse::<u64>().ok()?.checked_sub(1)?;
    is_hash(digest).then(|| format!("{point}/{previous}"))
}

/// The partition and offset of the run that a job in `topic` retries. Both [`retry_headers`] must name it, so a client
/// that copies a retry's headers to another job links nothing.
pub fn retried_run<'a>(topic: &str, headers: impl Iterator<Item = (&'a str, &'a str)>) -> Option<(u32, u64)> {
    let mut run = None;
    let mut id = None;
    for (name, value) in headers {
        match name {
            RETRY_OF_HEADER => run = Some(value),
            JOB_ID_HEADER => id = Some(value),
            _ => {}
        }
    }
    let run = run?;
    let (partition, offset) = parse_retry_id(id?)?;
    (run == format!("{topic}/{partition}/{offset}")).then_some((partition, offset))
}

/// The hash that represents a job's key, if it has one. Never 0, which marks an unordered job in a stamp.
#[must_use]
pub fn key_hash(key: &[u8]) -> Option<u64> {
    (!key.is_empty()).then(|| xxhash_rust::xxh3::xxh3_64(key).max(1))
}

/// Whether a canary with this `share`, in millionths, gets the job with this [`key_hash`].
#[must_use]
pub fn is_in_canary_share(share: u32, hash: u64) -> bool {
    // The high bits, because the remainder of the same hash selects the partition.
    ((hash >> 32) * 1_000_000) >> 32 < u64::from(share)
}

/// The hash that represents a fairness key. Never 0.
#[must_use]
pub fn share_of(fairness_key: &str) -> u32 {
    (xxhash_rust::xxh3::xxh3_64(fairness_key.as_bytes()) as u32).max(1)
}

/// The hash that represents the subject of a submitter's token. Never 0.
#[must_use]
pub fn submitter_of(subject: &str) -> u64 {
    xxhash_rust::xxh3::xxh3_64(subject.as_bytes()).max(1)
}

/// The hash that represents a version of an app. Never 0.
#[must_use]
pub fn pin_of(app: &str, version: &str) -> u64 {
    xxhash_rust::xxh3::xxh3_64_with_seed(version.as_bytes(), xxhash_rust::xxh3::xxh3_64(app.as_bytes())).max(1)
}

/// The digest that represents a producer-assigned job id.
#[must_use]
pub fn job_id_stamp(id: &str) -> [u8; 16] {
    xxhash_rust::xxh3::xxh3_128(id.as_bytes()).to_le_bytes()
}

/// Parses the options of a job written at `now_ms`. Returns `None` if it has none.
///
/// # Errors
/// The first invalid header.
pub fn job_stamp(record: &RecordRef<'_>, now_ms: u64) -> Result<Option<JobStamp>, BadJobHeader> {
    job_stamp_of(record.key, record.headers(), now_ms)
}

/// Like [`job_stamp`], for a job that is not yet encoded as a record.
///
/// # Errors
/// The first invalid header.
pub fn job_stamp_of<'a>(
    key: &[u8],
    headers: impl Iterator<Item = (&'a str, &'a str)>,
    now_ms: u64,
) -> Result<Option<JobStamp>, BadJobHeader> {
    let mut stamp = JobStamp::default();
    let mut needs = Vec::new();
    let mut join_timeout_ms = None;
    for (name, value) in headers.filter(|(name, _)| name.starts_with(PREFIX)) {
        needs.extend((name == LARGE_PAYLOAD_HEADER).then_some(LARGE_PAYLOAD_LABEL));
        let Some(&JobOptionSpec { option, header, .. }) = JOB_OPTIONS.iter().find(|spec| spec.header == name) else {
            continue;
        };
        let bad = |problem: String| BadJobHeader { header, problem };
        let ms = || {
            let ms =
                value.parse::<u64>().map_err(|_| bad(format!("is {value:?}; expected a number of milliseconds")))?;
            let from_now = if matches!(header, DUE_HEADER | EXPIRES_HEADER) { ms.saturating_sub(now_ms) } else { ms };
            let max = limits::JOB_DELAY_MS_MAX;
            if from_now > max {
                return Err(bad(format!("is more than a year ahead: {from_now} ms, the limit is {max} ms")));
            }
            Ok(ms)
        };
        match option {
            JobOption::Delay => stamp.due_ms = stamp.due_ms.max(now_ms + ms()?),
            JobOption::Due => stamp.due_ms = stamp.due_ms.max(ms()?),
            JobOption::Ttl => stamp.expires_ms = earlier(stamp.expires_ms, now_ms + ms()?),
            JobOption::Expires => stamp.expires_ms = earlier(stamp.expires_ms, ms()?.max(1)),
            JobOption::Priority => {
                let range = -limits::PRIORITY_MAX..=limits::PRIORITY_MAX;
                let priority = value.parse::<i32>().ok().filter(|priority| range.contains(priority));
                stamp.priority = priority.ok_or_else(|| {
                    let max = limits::PRIORITY_MAX;
                    bad(format!("is {value:?}; expected a number from -{max} to {max}"))
                })?;
            }
            JobOption::Id => {
                if value.is_empty() || value.len() > limits::JOB_ID_SIZE_MAX {
                    return Err(bad(format!("has {} bytes; expected 1 to {}", value.len(), limits::JOB_ID_SIZE_MAX)));
                }
                stamp.id = job_id_stamp(value).to_vec().into();
            }
            JobOption::Needs => {
                needs.extend(labels_in(value));
                if needs.len() > limits::NEEDS_COUNT_MAX {
                    return Err(bad(format!("has {} labels, the limit is {}", needs.len(), limits::NEEDS_COUNT_MAX)));
                }
                labels_in(value).try_for_each(check_label).map_err(bad)?;
            }
            JobOption::FairnessKey if value.is_empty() => return Err(bad("is empty".to_owned())),
            JobOption::FairnessKey => stamp.share = share_of(value),
            JobOption::After => stamp.join = true,
            JobOption::AfterTimeout => join_timeout_ms = Some(ms()?),
            // Only the leader can check the link.
            JobOption::RetryOf | JobOption::RerunSteps => {}
            JobOption::AppVersion => {
                let parts = value.split_once('@').filter(|(app, version)| !app.is_empty() && !version.is_empty());
                let (app, version) = parts.ok_or_else(|| bad(format!("is {value:?}; expected APP@VERSION")))?;
                stamp.pin = pin_of(app, version);
            }
            JobOption::InOrder => {
                if value != "key" {
                    return Err(bad(format!("is {value:?}; the only supported value is \"key\"")));
                }
                let no_key = || bad("requests ordering by key, but the job has no key".to_owned());
                stamp.order = key_hash(key).ok_or_else(no_key)?;
            }
        }
    }
    if stamp.join {
        if stamp.due_ms > 0 {
            return Err(BadJobHeader { header: AFTER_HEADER, problem: "cannot be combined with a delay".to_owned() });
        }
        stamp.due_ms = now_ms + join_timeout_ms.unwrap_or(limits::JOB_DELAY_MS_MAX);
    } else if join_timeout_ms.is_some() {
        return Err(BadJobHeader { header: AFTER_TIMEOUT_HEADER, problem: format!("needs the header {AFTER_HEADER}") });
    }
    if !needs.is_empty() {
        stamp.needs = canonical(needs.into_iter());
    }
    if stamp.order > 0 {
        // Taking turns would reorder the jobs of one key.
        stamp.share = 0;
    }
    if stamp.due_ms <= now_ms {
        stamp.due_ms = 0;
    }
    Ok((stamp != JobStamp::default()).then_some(stamp))
}

/// The earlier of two times, where 0 means unset.
fn earlier(one: u64, other: u64) -> u64 {
    if one == 0 { other } else { one.min(other) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{BatchBuilder, Compression, DecodeError, Record, records};

    const NOW: u64 = 1_000_000;

    fn stamp_of(key: &str, headers: &[(&str, &str)]) -> Result<Option<JobStamp>, BadJobHeader> {
        let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let mut builder = BatchBuilder::new();
        builder.push(&Record { key: key.to_owned().into(), headers, ..Default::default() }).unwrap();
        let mut stamp = Ok(None);
        records(&builder.build(Compression::None, None), |_, record| {
            stamp = job_stamp(&record, NOW);
            Ok::<_, DecodeError>(())
        })
        .unwrap();
        stamp
    }

    #[test]
    fn headers_are_parsed_into_job_options() {
        assert_eq!(stamp_of("k", &[("lang", "en"), ("arqonbus-dead-reason", "x")]), Ok(None));
        assert_eq!(stamp_of("k", &[(DELAY_HEADER, "0"), (PRIORITY_HEADER, "0")]), Ok(None));
        let all = [
            (DELAY_HEADER, "5000"),
            (DUE_HEADER, "1002000"),
            (TTL_HEADER, "9000"),
            (EXPIRES_HEADER, "1007000"),
            (PRIORITY_HEADER, "-3"),
            (JOB_ID_HEADER, "order-17"),
            (IN_ORDER_HEADER, "key"),
        ];
        let stamp = stamp_of("k", &all).unwrap().unwrap();
        assert_eq!((stamp.due_ms, stamp.expires_ms, stamp.priority), (NOW + 5_000, NOW + 7_000, -3));
        assert_eq!(stamp.id.as_ref(), job_id_stamp("order-17"));
        assert_ne!(stamp.order, 0);
        assert_eq!(stamp_of("k", &[(DUE_HEADER, "7")]), Ok(None), "a due time in the past has no effect");
        assert_eq!(
            stamp_of("k", &[(EXPIRES_HEADER, "0")]).unwrap().unwrap().expires_ms,
            1,
            "an expiry time in the past is kept"
        );
    }

    #[test]
    fn invalid_options_are_rejected_by_header_name() {
        let long = "x".repeat(limits::JOB_ID_SIZE_MAX + 1);
        for (header, value) in [
            (DELAY_HEADER, "5s"),
            (DELAY_HEADER, "-1"),
            (DUE_HEADER, "99999999999999"),
            (PRIORITY_HEADER, "10"),
            (PRIORITY_HEADER, "high"),
            (JOB_ID_HEADER, ""),
            (JOB_ID_HEADER, &long),
            (IN_ORDER_HEADER, "yes"),
            (APP_VERSION_HEADER, "search"),
        ] {
            let error = stamp_of("k", &[(header, value)]).unwrap_err();
            assert_eq!(error.header, header);
            assert!(error.to_string().starts_with(&format!("header {header} of a job ")), "{error}");
        }
        assert_eq!(stamp_of("", &[(IN_ORDER_HEADER, "key")]).unwrap_err().header, IN_ORDER_HEADER);
    }

    #[cfg(feature = "control")]
    #[test]
    fn edges_have_a_field_for_each_option() {
        let fields: Vec<_> = crate::wire::EdgeJobOptions::default().fields().map(|(name, ..)| name).collect();
        assert!(JOB_OPTIONS.iter().filter_map(|spec| spec.edge_field).all(|name| fields.contains(&name)));
    }

    #[test]
    fn the_list_for_other_languages_is_current() {
        let entry = |JobOptionSpec { header, in_schedules, edge_field, .. }: &JobOptionSpec| {
            let direct = edge_field.is_some();
            format!(r#"  {{"header": "{header}", "direct": {direct}, "in_schedules": {in_schedules}}}"#)
        };
        let expected = format!("[\n{}\n]\n", JOB_OPTIONS.iter().map(entry).collect::<Vec<_>>().join(",\n"));
        assert!(include_str!("../../job-options.json") == expected, "job-options.json should be:\n{expected}");
    }

    #[test]
    fn derived_ids_are_told_from_those_of_callers() {
        let hash = "0123456789abcdef0123456789abcdef";
        for id in [format!("step-{hash}"), format!("child-{hash}"), format!("join-{hash}-0/3"), "retry-0-17".to_owned()]
        {
            assert!(is_derived_id(&id), "{id}");
        }
        for id in ["step-1", "child-of-7", "retry-payment-7", "retry-7", hash] {
            assert!(!is_derived_id(id), "{id}");
        }
        assert!(is_sweep_id(&format!("a/b/{hash}/1/0")) && !is_sweep_id(&format!("a/{hash}/1")));
    }

    #[test]
    fn a_copied_retry_header_links_nothing() {
        let run = |topic, id| retried_run(topic, [(RETRY_OF_HEADER, "a.jobs/1/7"), (JOB_ID_HEADER, id)].into_iter());
        assert_eq!(run("a.jobs", "retry-1-7"), Some((1, 7)));
        assert_eq!([run("b.jobs", "retry-1-7"), run("a.jobs", "retry-1-9"), run("a.jobs", "mine")], [None; 3]);
    }
}
