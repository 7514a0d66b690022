//! Reads the results of a queue's replay, and the original ones. Several groups may process the same jobs, each with
//! its own results.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use arqon_admin::{CLOCK_SKEW_MS, Error};
use arqon_compare::{Job, Outcome};
use arqon_proto::wire::{self, Cause, OperatorStatus, ReplayPhase, StepRecord};
use arqon_sdk::{Client, Consumer, ConsumerOptions, Event, From};

use super::{Producer, Reference, Tally};
use crate::inputs::Inputs;
use crate::pipeline::Side;
use crate::steps::has_run;
use crate::{Replay, StepUses, calls, contents, publish_times, steps};

/// Adds the results of the replay and of its `baseline`, and then the original ones.
pub(super) async fn read(
    client: &Client,
    baseline: Option<&Replay>,
    known: &[OperatorStatus],
    tally: &mut Tally<'_>,
) -> Result<(), Error> {
    let replay = tally.replay;
    tally.found.times_ms = publish_times(client, &replay.spec).await?;
    let topic = client.describe_topic(&replay.spec.source).await?;
    let mut originals =
        Originals { client, replay, topic, first_ms: tally.found.times_ms[0], operators: BTreeSet::new() };
    originals.choose(known, tally).await?;
    let mut uses = StepUses::default();
    let put = |job, outcome| tally.put_new(job, outcome);
    let (jobs, operators) = read_replayed(client, replay, (&mut uses, Side::New), put).await?;
    if let Some(baseline) = baseline {
        let put = |job, outcome| tally.put_baseline(job, outcome, baseline);
        read_replayed(client, baseline, (&mut uses, Side::Old), put).await?;
        tally.put_inputs(Inputs::new(client, &replay.spec.source, None), jobs.keys().copied().collect()).await?;
        if !baseline.has_ended() {
            tally.found.warnings.push(format!(
                "the baseline is not done yet, so noise may be reported as a change; it needs workers of {} that \
                 accept replays",
                baseline.operator()
            ));
        }
    }
    // Only the Spine knows which jobs a filter, sample or limit selected, but it reports how many.
    if !replay.selects_all_jobs() && replay.state.phase() == ReplayPhase::Done {
        tally.comparison.add_missing(replay.completion().0.saturating_sub(jobs.len() as u64));
    }
    tally.found.step_uses = uses;
    originals.add(jobs, &operators, tally).await?;
    Ok(())
}

/// The jobs that have a new result.
type Replayed = HashMap<Job, ReplayedJob>;

struct ReplayedJob {
    /// Whether its original result has been found.
    is_found: bool,
    /// As in [`Reference`].
    has_new_data: bool,
}

/// Calls `put` with the first result of each job. Also returns the IDs of the operators that produced the results.
async fn read_replayed(
    client: &Client,
    replay: &Replay,
    (uses, side): (&mut StepUses, Side),
    mut put: impl FnMut(Job, Option<Outcome>) -> Result<(), Error>,
) -> Result<(Replayed, BTreeSet<String>), Error> {
    let id = replay.id();
    let mut jobs = Replayed::new();
    let mut operators = BTreeSet::new();
    let mut results = results_since(client, &replay.spec.results, Some(replay.state.created_ms)).await?;
    while let Some(event) = results.next().await? {
        if let Some(cause) = event.cause.as_deref().filter(|cause| cause.replay_id == id)
            && !jobs.contains_key(&job_of(cause))
        {
            let (outcome, recording) = outcome_of(client, replay, &event).await?;
            uses.add_run(side, &recording);
            jobs.insert(job_of(cause), ReplayedJob { is_found: false, has_new_data: recording.iter().any(has_run) });
            insert_name(&mut operators, &cause.operator_id);
            put(job_of(cause), outcome)?;
        }
    }
    Ok((jobs, operators))
}

/// The original results of a replay's jobs. If a job has several, the first counts.
struct Originals<'a> {
    client: &'a Client,
    replay: &'a Replay,
    topic: wire::TopicDescription,
    /// When the replay's first job was published.
    first_ms: Option<u64>,
    /// The IDs of the operators whose results count, regardless of their group.
    operators: BTreeSet<String>,
}

impl Originals<'_> {
    /// Selects the group in the options, if any. Otherwise selects the operators of the replay's type or ID and the
    /// first group they worked in, or all groups if none of those operators produced a result.
    async fn choose(&mut self, known: &[OperatorStatus], tally: &mut Tally<'_>) -> Result<(), Error> {
        let spec = &self.replay.spec;
        let named = tally.options.group.as_ref();
        if named.is_none() {
            let known = known.iter().filter_map(|operator| operator.registration.as_ref());
            let same_type = known.filter(|it| it.operator_type == spec.operator_type).map(|it| it.operator_id.clone());
            self.operators = same_type.chain(spec.matches_id.then(|| spec.operator_type.clone())).collect();
        }
        let groups = &mut tally.found.groups;
        let mut results = results_since(self.client, &self.topic.results_topic, self.first_ms).await?;
        while let Some(event) = results.next().await? {
            let Some(cause) = self.cause_of(&event) else { continue };
            let matches = named == Some(&cause.group) || self.operators.contains(&cause.operator_id);
            if matches {
                groups.clear();
            }
            insert_name(groups, &cause.group);
            if matches {
                return Ok(());
            }
        }
        let groups = Vec::from_iter(&*groups);
        if let Some(named) = named {
            let message = format!("--group {named:?} has no results for these jobs; groups that do: {groups:?}");
            return Err(Error::invalid_argument(message));
        }
        if groups.len() > 1 {
            let ambiguous =
                format!("the groups {groups:?} all have results for these jobs; choose the original ones with --group");
            // Differences between the groups would be taken for noise.
            if tally.plan.has_baseline {
                return Err(Error::invalid_argument(ambiguous));
            }
            tally.found.warnings.push(format!("{ambiguous} (by default, the first result of each job is used)"));
        }
        Ok(())
    }

    /// Adds the original results of the jobs that were replayed, or should have been. `replayers` are the IDs of the
    /// operators that replayed them.
    async fn add(&self, mut jobs: Replayed, replayers: &BTreeSet<String>, tally: &mut Tally<'_>) -> Result<(), Error> {
        let Replay { spec, .. } = self.replay;
        let put = |tally: &mut Tally<'_>, job, id: &str, version: &str, recorded, has_new_data| {
            let is_own = version == spec.version && (replayers.contains(id) || self.operators.contains(id));
            let producers = vec![Producer { topic: &spec.source, id, version, is_own }];
            let ran = std::slice::from_ref(&spec.source);
            tally.put_reference(job, &Reference { recorded, has_new_data, producers, ran, ..Reference::default() })
        };
        let selects_all_jobs = self.replay.selects_all_jobs();
        let is_unrestricted = self.replay.is_unrestricted();
        let all_count = spec.ranges.iter().map(|range| range.end - range.first).sum();
        let mut remaining: u64 = if is_unrestricted { all_count } else { jobs.len() as u64 };
        let mut ended = HashSet::new();
        // By the ID and version of the operator that produced their original result.
        let mut missing = BTreeMap::<_, Vec<Job>>::new();
        let mut missing_jobs = HashSet::new();
        let mut results = results_since(self.client, &self.topic.results_topic, self.first_ms).await?;
        while remaining > 0
            && let Some(event) = results.next().await?
        {
            let Some(cause) = self.cause_of(&event) else { continue };
            let Cause { operator_id: id, operator_version: version, .. } = cause;
            let job = job_of(cause);
            let counts = tally.found.groups.contains(&cause.group) || self.operators.contains(id);
            // Such a result says nothing about any version.
            let is_ended = matches!(event.outcome(), arqon_sdk::Outcome::Cancelled | arqon_sdk::Outcome::Expired);
            match jobs.get_mut(&job) {
                Some(ReplayedJob { is_found: is_found @ false, has_new_data }) if counts && !is_ended => {
                    *is_found = true;
                    remaining -= 1;
                    let (outcome, recording) = outcome_of(self.client, self.replay, &event).await?;
                    tally.found.step_uses.add_recorded(&recording);
                    put(tally, job, id, version, outcome, *has_new_data)?;
                }
                None if is_unrestricted && is_ended => _ = ended.insert(job),
                None if selects_all_jobs && counts && missing_jobs.insert(job) => {
                    missing.entry((id.clone(), version.clone())).or_default().push(job);
                }
                _ => {}
            }
        }
        // A job that one group finished may expire for another group much later, so the missing jobs are only known now.
        for ((id, version), jobs) in missing {
            for job in jobs.into_iter().filter(|job| !ended.contains(job)) {
                put(tally, job, &id, &version, Some(Outcome::default()), false)?;
            }
        }
        tally.warn(ended.len(), "had been cancelled or had expired, and did not count");
        Ok(())
    }

    /// `None` unless the event is an original result of a job in the replay's ranges.
    fn cause_of<'e>(&self, event: &'e Event) -> Option<&'e Cause> {
        let cause = event.cause.as_deref()?;
        let mut ranges = self.replay.spec.ranges.iter().filter(|range| range.partition == cause.partition);
        let is_original = cause.replay_id.is_empty()
            && self.topic.is_named_by(&cause.topic, &cause.topic_id)
            && ranges.any(|range| (range.first..range.end).contains(&cause.offset));
        is_original.then_some(cause)
    }
}

/// Reads up to the topic's current end.
async fn results_since(client: &Client, topic: &str, time_ms: Option<u64>) -> Result<Consumer, Error> {
    let from = time_ms.map_or(From::Earliest, |time_ms| From::Time(time_ms.saturating_sub(CLOCK_SKEW_MS)));
    let options = ConsumerOptions { from, stop_at_end: true, ..Default::default() };
    Ok(client.consumer(topic, options).await?.with_payload_references())
}

/// The outcome, or `None` if the result is unreadable, and the job's calls of steps.
async fn outcome_of(
    client: &Client,
    replay: &Replay,
    result: &Event,
) -> Result<(Option<Outcome>, Vec<StepRecord>), Error> {
    // The calls of a dead letter are not compared, so it is not worth a request to find out whether it has any.
    let recording = match calls::has_steps(result) {
        Some(true) => steps::read(client, &replay.spec.source, result).await?.into_recording(),
        _ => Vec::new(),
    };
    let calls = calls::of_result(client, result, &recording).await?;
    Ok((contents::load(client, result).await?.map(|loaded| Outcome { calls, ..loaded }), recording))
}

fn job_of(cause: &Cause) -> Job {
    Job { partition: cause.partition, offset: cause.offset }
}

/// Adds a name unless it is empty.
fn insert_name(names: &mut BTreeSet<String>, name: &str) {
    if !name.is_empty() && !names.contains(name) {
        names.insert(name.to_owned());
    }
}
