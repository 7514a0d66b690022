//! Keeps a step from its worker until the job that submitted it has ended (ADR 58).
//!
//! A job's reference and its cancellation compete for its one result. A step that waits for that result is therefore
//! either reachable from its pipeline, or never starts. The check comes after the grant, because the parent usually
//! ends while the grant is committed.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use arqon_proto::{
    Batch, DecodeError, limits,
    provenance::JobLink,
    records,
    wire::{self, FindStepsRequest, FoundStep, JobState, Outcome, StepAddress},
};
use arqon_spine_core::error::{Error, ErrorKind, error};
use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout_at};

use crate::{
    JobsPartition, Replica,
    queue::{
        delivery::{job_batch::GrantStamp, withholding::Unsent},
        leases::receipts::GrantedLeases,
    },
};

/// Limits the checks of one grant, as does a third of its lease.
const CHECK_TIME_MAX: Duration = Duration::from_secs(2);
/// A grant waits for open parents until its steps are this old, and only briefly if it has other jobs to deliver.
const WAIT_MS_MAX: u64 = 1_000;
const BRIEF_WAIT: Duration = Duration::from_millis(20);
/// How long one check waits for the results of running parents, which are usually on their way.
const RESULT_WAIT_MS: u32 = 10;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Parent {
    at: JobsPartition,
    offset: u64,
    event_id: [u8; 16],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    Deliver,
    Wait,
    Cancel,
}

struct Step {
    parent: Parent,
    stamp: GrantStamp,
    time_ms: u64,
    decision: Decision,
}

/// The steps that may not be delivered, by current offset.
type Steps = BTreeMap<u64, Step>;

/// Removes from a grant the steps that may not start, without using up an attempt.
///
/// # Errors
/// None of the grant may be delivered.
pub(crate) async fn filter(unsent: &mut Unsent<'_>) -> Result<(), Error> {
    let Unsent { replica, queue, granted, .. } = *unsent;
    let started_at = Instant::now();
    let deadline = started_at + CHECK_TIME_MAX.min(Duration::from_millis(u64::from(unsent.lease_ms() / 3)));
    let mut steps = steps_in(granted, unsent.batches).map_err(|cause| error(ErrorKind::Internal, cause))?;
    let age_ms = loop {
        check_parents(replica, &mut steps, deadline).await;
        let newest_ms = steps.values().filter(|step| step.decision == Decision::Wait).map(|step| step.time_ms).max();
        let age_ms = newest_ms.map_or(u64::MAX, |time_ms| replica.services.now_ms().saturating_sub(time_ms));
        let delays_others = steps.len() < unsent.leases.len() && started_at.elapsed() >= BRIEF_WAIT;
        if age_ms >= WAIT_MS_MAX || delays_others || Instant::now() >= deadline {
            break age_ms;
        }
        sleep((started_at.elapsed() / 4).max(Duration::from_millis(1))).await;
    };
    // A step returns to the queue for up to a quarter of its age.
    unsent.withhold(|offset| steps.contains_key(&offset), age_ms / 4).await?;
    let mut cancellations = Vec::new();
    for (offset, step) in steps.iter().filter(|(_, step)| step.decision == Decision::Cancel) {
        let reason = "the job that handed over was cancelled".to_owned();
        let end = wire::JobEnd { kind: wire::JobEndKind::Cancelled.into(), reason };
        cancellations.push(queue.end_job(step.stamp.first.unwrap_or(*offset), end));
    }
    // A step whose cancellation fails is checked again at its next grant.
    let _ = timeout_at(deadline, join_all(cancellations)).await;
    Ok(())
}

fn steps_in(granted: &GrantedLeases, batches: &[Batch]) -> Result<Steps, DecodeError> {
    let mut steps = Steps::new();
    for batch in batches {
        records::<DecodeError>(batch, |index, record| {
            let offset = batch.header.base_offset.0 + u64::from(index);
            if let Ok(position) = granted.steps.binary_search_by_key(&offset, |(offset, _)| *offset)
                && let Some((link, event_id)) = JobLink::awaited_by(&record)
            {
                let at =
                    JobsPartition { topic: link.topic.to_owned(), partition: link.partition, ..Default::default() };
                let parent = Parent { at, offset: link.offset, event_id };
                let stamp = granted.steps[position].1;
                steps.insert(offset, Step { parent, stamp, time_ms: batch.header.time_ms, decision: Decision::Wait });
            }
            Ok(())
        })?;
    }
    Ok(steps)
}

/// Asks about the parents of the waiting steps, and removes the steps that may start.
async fn check_parents(replica: &Replica, steps: &mut Steps, deadline: Instant) {
    let parents: BTreeSet<Parent> =
        steps.values().filter(|step| step.decision == Decision::Wait).map(|step| step.parent.clone()).collect();
    let parents = Vec::from_iter(parents);
    let mut questions = Vec::new();
    for group in parents.chunk_by(|one, next| one.at == next.at) {
        questions.extend(group.chunks(limits::PIPELINE_COUNT_MAX).map(|page| ask(replica, page.to_vec(), deadline)));
    }
    let answers: BTreeMap<_, _> = join_all(questions).await.into_iter().flatten().collect();
    steps.retain(|_, step| {
        step.decision = answers.get(&step.parent).map_or(step.decision, |found| decide(found, step.stamp.order > 0));
        step.decision != Decision::Deliver
    });
}

/// The answers that the partition of these parents gives in time.
async fn ask(replica: &Replica, mut parents: Vec<Parent>, deadline: Instant) -> Vec<(Parent, FoundStep)> {
    let address = |parent: &Parent| StepAddress {
        offset: parent.offset,
        event_id: Bytes::copy_from_slice(&parent.event_id),
        ..Default::default()
    };
    let mut answers = Vec::new();
    let mut search_from = 0;
    while let Some(at) = parents.first().map(|parent| parent.at.clone()) {
        let request = FindStepsRequest {
            steps: parents.iter().map(address).collect(),
            search_from,
            wait_ms: RESULT_WAIT_MS,
            ..Default::default()
        };
        let answer = timeout_at(deadline, replica.services.find_steps(&replica.topic.tenant, &at, request)).await;
        let Ok(Ok(mut found)) = answer else { break };
        found.steps.resize_with(parents.len(), FoundStep::default);
        for (parent, found) in std::mem::take(&mut parents).into_iter().zip(found.steps) {
            if let Some(next) = found.search_from {
                search_from = next;
                parents.push(parent);
            } else {
                answers.push((parent, found));
            }
        }
    }
    answers
}

fn decide(found: &FoundStep, is_ordered: bool) -> Decision {
    let Some(parent) = &found.step else { return Decision::Deliver };
    match (&parent.result, parent.state()) {
        (Some(result), _) if result.outcome() == Outcome::Cancelled => Decision::Cancel,
        _ if found.held => Decision::Wait,
        (Some(_), _) | (None, JobState::Done | JobState::Gone) => Decision::Deliver,
        // The parent's retry may be queued behind this step, with the same key.
        (None, JobState::Waiting) if is_ordered && parent.offset != parent.first_run => Decision::Deliver,
        (None, _) => Decision::Wait,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_waits_unless_its_parent_has_ended_or_is_queued_behind_it() {
        for (outcome, state, held, is_ordered, expected) in [
            (None, JobState::Running, false, true, Decision::Wait),
            (None, JobState::Ending, false, false, Decision::Wait),
            (None, JobState::Waiting, false, false, Decision::Wait),
            (None, JobState::Waiting, false, true, Decision::Deliver),
            (None, JobState::Done, false, false, Decision::Deliver),
            (Some(Outcome::Failed), JobState::Done, false, false, Decision::Deliver),
            (Some(Outcome::Succeeded), JobState::Done, true, false, Decision::Wait),
            (Some(Outcome::Cancelled), JobState::Done, true, false, Decision::Cancel),
        ] {
            let result = outcome.map(|it: Outcome| wire::ResultSummary { outcome: it.into(), ..Default::default() });
            let retry = wire::PipelineStep { offset: 2, result, state: state.into(), ..Default::default() };
            let found = FoundStep { step: Some(retry), held, ..Default::default() };
            assert_eq!(decide(&found, is_ordered), expected, "{found:?}");
        }
    }
}
