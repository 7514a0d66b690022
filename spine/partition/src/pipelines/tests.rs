use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use arqon_proto::wire::{
    FindStepsRequest, FoundStep, FoundSteps, JobState, PipelineState, PipelineStep, ResultSummary,
};
use arqon_spine_core::error::Error;
use futures_util::future::BoxFuture;

use super::{Follower, Trail};
use crate::{JobsPartition, StepSource, error::overloaded};

const LONG: Duration = Duration::from_secs(600);

/// Each job hands over to `next`, or else runs. Only partition 0 answers.
struct Queue {
    next: fn(u64) -> Option<u64>,
    request_count: AtomicU64,
}

impl Queue {
    /// Returns the number of requests.
    async fn advance(next: fn(u64) -> Option<u64>, trails: Vec<&mut Trail>) -> u64 {
        let queue = Self { next, request_count: AtomicU64::new(0) };
        Follower::new(&queue, "acme").advance(trails, LONG).await;
        queue.request_count.load(Relaxed)
    }
}

impl StepSource for Queue {
    fn find_steps<'a>(
        &'a self,
        _: &'a str,
        at: &'a JobsPartition,
        request: FindStepsRequest,
    ) -> BoxFuture<'a, Result<FoundSteps, Error>> {
        self.request_count.fetch_add(1, Relaxed);
        let steps = request.steps.iter().map(|address| {
            let link = (self.next)(address.offset).map(|next| format!("a.jobs/0/{next}/id"));
            let result = link.as_ref().map(|_| ResultSummary { handover: true, ..Default::default() });
            let step =
                PipelineStep { offset: address.offset, state: JobState::Running.into(), result, ..Default::default() };
            FoundStep { step: Some(step), link: link.unwrap_or_default(), ..Default::default() }
        });
        let found = FoundSteps { steps: steps.collect(), ..Default::default() };
        Box::pin(std::future::ready(if at.partition == 0 { Ok(found) } else { Err(overloaded("no leader")) }))
    }
}

#[tokio::test]
async fn a_long_chain_is_resumed_at_its_last_step() {
    let mut trail = Trail::new("a.jobs", 0, 0);
    let mut paged = trail.clone().with_all_steps(250);
    assert_eq!(Queue::advance(|job| (job < 999).then_some(job + 1), vec![&mut trail, &mut paged]).await, 1_000);
    assert_eq!((paged.describe().steps.len(), paged.describe().incomplete), (250, true));
    assert_eq!(Queue::advance(|job| (job < 1_000).then_some(job + 1), vec![&mut trail]).await, 2);
    let pipeline = trail.describe();
    assert_eq!((pipeline.state(), pipeline.step_count), (PipelineState::Open, 1_001));
    assert_eq!(Vec::from_iter(pipeline.steps.iter().map(|step| step.offset)), [0, 1_000]);
}

#[tokio::test]
async fn pipelines_are_asked_about_in_batches() {
    let mut trails = Vec::from_iter((0..500).map(|job| Trail::new("a.jobs", 0, job)));
    assert_eq!(Queue::advance(|job| (job < 1_000).then_some(job + 500), trails.iter_mut().collect()).await, 6);
}

#[tokio::test]
async fn a_cycle_ends_a_pipeline_and_a_silent_partition_does_not() {
    let mut cycle = Trail::new("a.jobs", 0, 0);
    let mut silent = Trail::new("a.jobs", 1, 0);
    for _ in 0..2 {
        Queue::advance(|job| Some(if job == 20 { 9 } else { job + 1 }), vec![&mut cycle, &mut silent]).await;
        assert!(cycle.has_ended() && cycle.describe().reason.contains("cycle"));
        assert_eq!(silent.state(), None);
    }
}
