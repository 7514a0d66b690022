//! Reads the trials in a pipeline replay's journal for the comparison.

use std::collections::{BTreeMap, HashMap};

use arqon_admin::{Error, counted};
use arqon_compare::{Job, Outcome};
use arqon_proto::wire::ReplayPhase;
use arqon_sdk::{Client, Event};

use super::Plan;
use super::calls::Claim;
use super::digests::JSON_DIGEST_HEADER;
use super::journal::Trials;
use super::trial::{Final, StepProducer, Trial};
use crate::StepUses;
use crate::diff::{Producer, Reference, Tally};
use crate::inputs::{Input, Inputs};

/// By queue and explicit job id: the input of the first step that has it.
type Claims = HashMap<(String, String), u64>;

/// Adds the new runs and the baselines, and then the references.
pub(crate) async fn read_trials(client: &Client, tally: &mut Tally<'_>) -> Result<Trials, Error> {
    let &mut Tally { replay, plan, options, .. } = tally;
    let group = plan.selection.as_ref().and_then(|selection| selection.group.as_ref());
    if options.group.as_ref().is_some_and(|named| Some(named) != group) {
        return Err(Error::invalid_argument(
            "a pipeline replay chooses its original results when it starts; pass --group to `arqon replay start`",
        ));
    }
    let trials = Trials::download(client, replay).await?;
    let compared = add_new_runs(client, &trials, tally).await?;
    if plan.has_baseline {
        tally.put_inputs(Inputs::new(client, &replay.spec.source, Some(&trials)), compared.clone()).await?;
    }
    for job in compared {
        tokio::task::coop::consume_budget().await;
        let trial = trials.get(job)?;
        tally.put_reference(job, &reference_of(client, plan, &trial).await?)?;
    }
    if replay.state.phase() == ReplayPhase::Done {
        // The oldest jobs of a release's sample may have expired before they ran.
        let job_count = if plan.live.is_some() { replay.completion().0 } else { plan.shape.job_count };
        tally.comparison.add_missing(job_count.saturating_sub(trials.jobs().len() as u64));
    }
    Ok(trials)
}

/// Returns the jobs that can be compared.
async fn add_new_runs(client: &Client, trials: &Trials, tally: &mut Tally<'_>) -> Result<Vec<Job>, Error> {
    let mut compared = Vec::new();
    let mut claims = Claims::new();
    let mut unaffected_count = 0;
    // By edge: the jobs whose recorded output it no longer derives.
    let mut edited_counts = BTreeMap::<String, usize>::new();
    for job in trials.jobs() {
        // Reading the local copy never waits.
        tokio::task::coop::consume_budget().await;
        let trial = trials.get(job)?;
        for edge in &trial.edited_edges {
            *edited_counts.entry(edge.clone()).or_default() += 1;
        }
        trial.step_uses.iter().for_each(|uses| tally.found.step_uses.add(uses));
        if let Some(time_ms) = trial.old.as_ref().and(trial.input.as_ref()).map(|input| input.time_ms) {
            let [first, last] = tally.found.times_ms.map(|known| known.unwrap_or(time_ms));
            tally.found.times_ms = [first.min(time_ms), last.max(time_ms)].map(Some);
            tally.found.labelled_count += usize::from(trial.expected_json.is_some());
        }
        if let Some(reason) = trial.reason_without_runs() {
            tally.comparison.put_unjudged(job, reason);
        } else if trial.old.is_none() && trial.expected_json.is_none() {
            tally.comparison.put_unjudged(job, "the case has no expected value");
        } else if trial.ran.is_empty() {
            unaffected_count += 1;
        } else {
            let new = trial.outcome(client, trial.new.as_ref()).await?;
            let conflict = conflict_of(&trial, &mut claims);
            tally.put_new(job, new.map(|new| Outcome { failure: conflict.or(new.failure), ..new }))?;
            tally.put_baseline(job, trial.outcome(client, trial.baseline.as_ref()).await?, tally.replay)?;
            compared.push(job);
        }
    }
    tally.warn(unaffected_count, "reached no task that this replay runs, and did not count");
    for (edge, count) in edited_counts {
        tally.found.warnings.push(format!(
            "edge {edge} no longer derives the recorded output of {}, so differences may come from an edit of the \
             circuit and not from the new version; select jobs from after the edit with --from",
            counted(count, "job")
        ));
    }
    Ok(compared)
}

/// Why the bus would not run one of the trial's new steps.
fn conflict_of(trial: &Trial, claims: &mut Claims) -> Option<String> {
    let mut conflict = None;
    for Claim { topic, job_id, input_hash } in &trial.claims {
        if claims.entry((topic.clone(), job_id.clone())).or_insert(*input_hash) != input_hash {
            conflict = Some(format!(
                "its job in {topic} would not run: an earlier job with other arguments has the job id {job_id:?}"
            ));
        }
    }
    conflict
}

async fn reference_of<'a>(client: &Client, plan: &Plan, trial: &'a Trial) -> Result<Reference<'a>, Error> {
    let producer = |StepProducer { topic, operator_id: id, version }: &'a StepProducer| Producer {
        topic,
        id,
        version,
        is_own: plan.runs_on(topic).is_some_and(|(_, new)| new == version),
    };
    let recorded = trial.old_outcome(client).await?;
    let rerun = trial.outcome(client, trial.live.as_ref()).await?;
    // A set may lack a worker for a task that it names. The source's jobs are not handed over.
    let is_removed =
        |topic: &&String| plan.selection.is_some() && plan.removed.contains(topic) && **topic != plan.shape.source;
    let has_succeeded = rerun.as_ref().or(recorded.as_ref()).is_some_and(|old| old.failure.is_none());
    let mut stale = None;
    if let Some(topic) = trial.stale_at.as_ref().or(trial.not_run.iter().find(is_removed)).filter(|_| has_succeeded) {
        // Any other failure is the new version's own.
        let new = trial.outcome(client, trial.new.as_ref()).await?;
        stale = new.filter(|new| new.failure.is_some() == trial.stale_at.is_some()).map(|new| (topic.as_str(), new));
    }
    Ok(Reference {
        recorded,
        producers: trial.producers.iter().map(producer).collect(),
        rerun,
        has_new_data: trial.step_uses.as_ref().is_some_and(StepUses::has_new_calls),
        ran: &trial.ran,
        not_run: &trial.not_run,
        diverged_at: trial.diverged_at.as_deref(),
        stale,
    })
}

impl Trials {
    pub(crate) fn input(&self, job: Job) -> Result<Input, Error> {
        let trial = self.get(job)?;
        let expected = trial.expected();
        let mut event = Event::from(trial.input.unwrap_or_default());
        event.headers.remove(JSON_DIGEST_HEADER);
        Ok(Input { event, expected, is_imported: trial.old.is_none(), diverged_at: trial.diverged_at })
    }

    pub(crate) fn new_results(&self, job: Job) -> Result<Vec<Event>, Error> {
        Ok(self.get(job)?.new.unwrap_or_default().finals.iter().map(Final::to_event).collect())
    }
}
