//! Advances many pipelines together, one step at a time.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use arqon_proto::{
    limits,
    wire::{FindStepsRequest, FoundStep, PipelineStep, StepAddress},
};
use futures_util::{StreamExt, stream};
use tokio::{
    task::yield_now,
    time::{Instant, timeout, timeout_at},
};

use super::trail::{Access, Target, Trail};
use crate::{JobsPartition, StepSource};

/// A partition that takes longer to answer does not hold up the other pipelines.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const CONCURRENT_COUNT: usize = 32;

/// Follows the pipelines of one tenant.
pub struct Follower<'a> {
    source: &'a dyn StepSource,
    tenant: &'a str,
    access: Access<'a>,
    may_hold: Option<&'a (dyn Fn(&str) -> bool + Sync)>,
}

/// The answers of one advance. Pipelines that merge, such as the steps of one chain, are asked about once.
#[derive(Default)]
pub struct Visited(BTreeMap<Target, Arc<FoundStep>>);

impl Visited {
    pub(crate) fn steps(&self) -> impl Iterator<Item = &PipelineStep> {
        self.0.values().filter_map(|found| found.step.as_ref())
    }
}

fn any_link(_from: &str, _to: &str) -> bool {
    true
}

impl<'a> Follower<'a> {
    pub fn new(source: &'a dyn StepSource, tenant: &'a str) -> Self {
        Self { source, tenant, access: &any_link, may_hold: None }
    }

    /// Follows only the links that a client may.
    pub fn with_access(self, access: Access<'a>) -> Self {
        Self { access, ..self }
    }

    /// Holds the successors of an open, unshared step in the queues that `may_hold` accepts. Meant for a single trail.
    pub fn with_holds(self, may_hold: &'a (dyn Fn(&str) -> bool + Sync)) -> Self {
        Self { may_hold: Some(may_hold), ..self }
    }

    /// Of the jobs that had ended before this call, none from the returned offset on has handed over. It reads no log.
    pub async fn handover_end(&self, at: &JobsPartition) -> Option<u64> {
        let answer = self.source.find_steps(self.tenant, at, FindStepsRequest::default());
        Some(timeout(ANSWER_TIMEOUT, answer).await.ok()?.ok()?.handover_end)
    }

    /// Moves each trail from its last step towards the current one. No further hop starts after `budget`.
    pub async fn advance(&self, mut trails: Vec<&mut Trail>, budget: Duration) -> Visited {
        let deadline = Instant::now() + budget;
        let mut visited = Visited::default();
        trails.iter_mut().for_each(|trail| trail.answer = None);
        while !trails.is_empty() {
            let new: BTreeSet<Target> =
                trails.iter().map(|trail| &trail.target).filter(|it| !visited.0.contains_key(*it)).cloned().collect();
            let hold = self.may_hold.is_some_and(|may_hold| {
                trails.iter().all(|trail| trail.may_own_target() && may_hold(&trail.target.at.topic))
            });
            let hop_deadline = Instant::now() + ANSWER_TIMEOUT;
            let questions: Vec<_> =
                questions(new).into_iter().map(|targets| self.ask(targets, hold, hop_deadline)).collect();
            let answers: Vec<_> = stream::iter(questions).buffer_unordered(CONCURRENT_COUNT).collect().await;
            visited.0.extend(answers.into_iter().flatten());
            trails
                .retain_mut(|trail| visited.0.get(&trail.target).is_some_and(|found| trail.visit(found, self.access)));
            if Instant::now() >= deadline {
                break;
            }
            yield_now().await;
        }
        visited
    }

    /// Returns nothing if the partition does not answer.
    async fn ask(&self, targets: Vec<Target>, hold: bool, deadline: Instant) -> Vec<(Target, Arc<FoundStep>)> {
        let steps = targets
            .iter()
            .map(|it| StepAddress { offset: it.offset, job_id: it.job_id.clone(), ..Default::default() })
            .collect();
        let request = FindStepsRequest { steps, search_from: targets[0].search_from, hold, ..Default::default() };
        let answer = timeout_at(deadline, self.source.find_steps(self.tenant, &targets[0].at, request)).await;
        let Ok(Ok(mut found)) = answer else { return Vec::new() };
        found.steps.resize_with(targets.len(), FoundStep::default);
        targets.into_iter().zip(found.steps.into_iter().map(Arc::new)).collect()
    }
}

/// Groups the targets into requests, none of which is empty.
fn questions(targets: BTreeSet<Target>) -> Vec<Vec<Target>> {
    let targets = Vec::from_iter(targets);
    let groups = targets.chunk_by(|one, next| one.at == next.at && one.search_from == next.search_from);
    groups.flat_map(|group| group.chunks(limits::PIPELINE_COUNT_MAX)).map(<[Target]>::to_vec).collect()
}
