//! The stage, workers, figures and SLO state of operator versions. The figures come from the results topics, so they
//! survive restarts and are the same on every node.

use std::collections::{BTreeMap, BTreeSet};

use arqon_admin::{Control, Error, Progress, ProgressFn, STALE_WARNING, is_stale};
use arqon_proto::wire;
use arqon_sdk::{Client, From};
use strum::Display;

use super::{
    Figures, VersionName,
    handovers::Handovers,
    list_versions,
    results::{JobResult, Span, keep_newest, spans},
};

/// At most this many results, and about this many bytes, are read in total.
const RESULT_COUNT_MAX: u64 = 200_000;
const READ_SIZE_MAX: u64 = 256 << 20;
/// Results in the first step of reading a partition backwards. Each further step is twice as long.
const FIRST_STEP_COUNT: u64 = 32;

/// The response of [`describe`].
#[derive(Clone, Debug)]
pub struct Description {
    /// By type and version.
    pub versions: Vec<VersionReport>,
    /// Whether only approved workers get live jobs.
    pub require_approval: bool,
    /// Whether the figures lack results of the window, because there are too many or a topic could not be read.
    pub is_partial: bool,
}

/// One operator version.
#[derive(Clone, Debug, Default)]
pub struct VersionReport {
    /// Its record. A version without one is a prototype.
    pub record: wire::OperatorVersion,
    /// Its live, registered processes.
    pub worker_count: u32,
    /// Its live jobs within the window.
    pub figures: Figures,
}

/// How a version's live jobs compare with its SLO. It is displayed as its name in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Display)]
#[strum(serialize_all = "snake_case")]
pub enum SloState {
    /// The version has no SLO.
    #[strum(to_string = "none")]
    NoSlo,
    /// The window has none of its jobs.
    NoJobs,
    /// Both objectives are met.
    Met,
    /// Whether enough jobs succeed depends on pipelines that are open or cannot be followed.
    Unknown,
    /// At least one objective is missed.
    Violated {
        /// Too many jobs failed.
        success: bool,
        /// Too many jobs were slow.
        latency: bool,
    },
}

impl VersionReport {
    /// Compares the version's own step with the SLO, as the metrics do.
    #[must_use]
    pub fn slo_state(&self) -> SloState {
        self.compare(self.figures.failed_count, 0)
    }

    /// Compares the final outcomes with the SLO. Latency is that of the version's own step.
    #[must_use]
    pub fn final_slo_state(&self) -> SloState {
        let outcomes = self.figures.outcomes();
        self.compare(outcomes.failed, outcomes.open + outcomes.unknown)
    }

    fn compare(&self, failed_count: u64, undecided_count: u64) -> SloState {
        let Some(slo) = &self.record.slo else { return SloState::NoSlo };
        let (slow_count, timed_count) = self.figures.slow_jobs(slo.latency_ms);
        let success = !slo.allows_failures(failed_count, self.figures.job_count);
        let latency = slo.latency_ms > 0 && !slo.allows_slow_jobs(slow_count, timed_count);
        match self.figures.job_count {
            0 => SloState::NoJobs,
            _ if success || latency => SloState::Violated { success, latency },
            count if !slo.allows_failures(failed_count + undecided_count, count) => SloState::Unknown,
            _ => SloState::Met,
        }
    }
}

/// The report of a version, created as a prototype if it is new.
fn report<'a>(
    reports: &'a mut BTreeMap<VersionName, VersionReport>,
    operator_type: &str,
    version: &str,
) -> &'a mut VersionReport {
    let name = VersionName { operator_type: operator_type.to_owned(), version: version.to_owned() };
    reports.entry(name).or_insert_with_key(|name| {
        let VersionName { operator_type, version } = name.clone();
        let record = wire::OperatorVersion { operator_type, version, ..Default::default() };
        VersionReport { record, ..Default::default() }
    })
}

/// Describes the versions of `operator_type`, or of all types if it is empty, that have a record, a registration or a result
/// since `since_ms`. The figures cover the jobs of `queue`, or of all queues.
///
/// # Errors
/// The cluster is unreachable or rejects a request, or `queue` is not a jobs topic.
pub async fn describe(
    client: &Client,
    control: &mut Control,
    operator_type: &str,
    queue: Option<&str>,
    since_ms: u64,
    progress: ProgressFn<'_>,
) -> Result<Description, Error> {
    let listed = list_versions(control, operator_type).await?;
    let mut reports = BTreeMap::new();
    for record in listed.versions {
        report(&mut reports, &record.operator_type, &record.version).record.clone_from(&record);
    }
    let is_wanted = |other: &str| operator_type.is_empty() || other == operator_type;
    let request = control.request(wire::ListOperatorsRequest {});
    let operators = control.client().list_operators(request).await?;
    if is_stale(&operators) {
        progress(Progress::Warning(STALE_WARNING.to_owned()));
    }
    for wire::OperatorStatus { registration, live, .. } in operators.into_inner().operators {
        if let Some(known) = registration.filter(|known| is_wanted(&known.operator_type)) {
            report(&mut reports, &known.operator_type, &known.version).worker_count += u32::from(live);
        }
    }
    let mut handovers = Handovers::default();
    let mut count = |result: &JobResult<'_>| {
        if let Some((of_type, version)) = result.operator.split_once('@').filter(|(of_type, _)| is_wanted(of_type)) {
            report(&mut reports, of_type, version).figures.add(result);
            handovers.add(result);
        }
    };
    let queues = results_topics(client, control, queue).await?;
    let mut is_partial =
        read_window(client, queues.values().cloned().collect(), since_ms, &mut count, progress).await?;
    // The listing silently omits the queues on which the token has no permission.
    let tested = reports.values().filter_map(|report| report.record.load_test.as_ref()).map(|test| &*test.topic);
    let mut hidden: BTreeSet<_> = tested.filter(|topic| queue.is_none() && !queues.contains_key(*topic)).collect();
    if queues.is_empty() && hidden.is_empty() && !reports.is_empty() {
        hidden.insert("any queue");
    }
    for queue in hidden {
        is_partial = true;
        progress(Progress::Warning(format!(
            "the figures lack the jobs of {queue}: it is missing, or the token may not read it"
        )));
    }
    for handover in handovers.follow(client, progress).await {
        let (of_type, version) = handover.operator.split_once('@').unwrap_or_default();
        report(&mut reports, of_type, version).figures.followed.push(handover.state);
    }
    Ok(Description { versions: reports.into_values().collect(), require_approval: listed.require_approval, is_partial })
}

/// The results topic of each queue.
async fn results_topics(
    client: &Client,
    control: &mut Control,
    queue: Option<&str>,
) -> Result<BTreeMap<String, String>, Error> {
    let Some(queue) = queue else {
        let request = control.request(wire::ListTopicsRequest {});
        let topics = control.client().list_topics(request).await?.into_inner().topics;
        return Ok(topics
            .into_iter()
            .map(|topic| (topic.topic, topic.results_topic))
            .filter(|(_, name)| !name.is_empty())
            .collect());
    };
    match client.describe_topic(queue).await?.results_topic {
        name if name.is_empty() => Err(Error::invalid_argument(format!("--topic: {queue} is not a jobs topic"))),
        name => Ok(BTreeMap::from([(queue.to_owned(), name)])),
    }
}

/// Visits the newest results since `since_ms`. Returns whether some were left out, after a warning that says why.
async fn read_window(
    client: &Client,
    topics: BTreeSet<String>,
    since_ms: u64,
    visit: &mut impl FnMut(&JobResult<'_>),
    progress: ProgressFn<'_>,
) -> Result<bool, Error> {
    let mut all = Vec::new();
    let mut is_unreadable = false;
    for topic in topics {
        match spans(client, &topic, From::Time(since_ms)).await {
            Ok(found) => all.extend(found.into_iter().filter(|span| span.record_count() > 0)),
            Err(error) => {
                is_unreadable = true;
                progress(Progress::Warning(format!("the figures lack the results in {topic}: {error}")));
            }
        }
    }
    let mut is_cut = keep_newest(&mut all, RESULT_COUNT_MAX);
    for span in &all {
        is_cut |= !read_backwards(client, span, READ_SIZE_MAX / all.len() as u64, visit).await?;
    }
    if is_cut {
        progress(Progress::Warning(format!(
            "the figures cover only the newest results, at most {RESULT_COUNT_MAX} or {} MiB; shorten --since, or \
             pass --topic",
            READ_SIZE_MAX >> 20
        )));
    }
    Ok(is_cut || is_unreadable)
}

/// Reads a span in steps from its end, so that the size limit drops the oldest results. Returns whether it was read in full.
async fn read_backwards(
    client: &Client,
    span: &Span,
    mut size_left: u64,
    visit: &mut impl FnMut(&JobResult<'_>),
) -> Result<bool, Error> {
    let mut end = span.offsets.end;
    let mut step = FIRST_STEP_COUNT;
    while end > span.offsets.start && size_left > 0 {
        let start = end.saturating_sub(step).max(span.offsets.start);
        let size = Span { offsets: start..end, ..span.clone() }.read(client, size_left, visit).await?;
        (end, step, size_left) = (start, step * 2, size_left.saturating_sub(size));
    }
    Ok(size_left > 0)
}
