//! Recorded steps, with the requests that the SDK sends: an attempt reads its job's steps, and runs only the unfinished ones.

use std::collections::BTreeSet;

use arqon_proto::{Feature, limits};
use arqon_sdk::{Client, frame::Body, wire};
use tokio::time::sleep;
use wire::{StepRecord, StepState};

use super::{GROUP, RETRY_DELAY, Shared, compose::until_answered};
use crate::Fact;

/// The number of the step that is sent under a lease that has ended.
const LATE_NUMBER: u32 = 9;

/// The steps of one attempt of a live job.
pub(super) struct Steps<'a> {
    pub shared: &'a Shared,
    pub connection: &'a Client,
    pub client: u64,
    pub partition: u32,
    pub queue_id: u64,
    pub lease: wire::LeaseRef,
}

impl Steps<'_> {
    /// The numbers of the steps that have finished, or `None` if they cannot be read.
    pub(super) async fn finished(&self) -> Option<BTreeSet<u32>> {
        self.connection.require_steps(&self.shared.jobs).await.ok()?;
        let job = self.connection.job_at(&self.shared.jobs, self.partition, self.lease.offset).ok()?;
        let calls = job.steps(false).await.ok()?.calls;
        Some(calls.iter().filter(|call| call.state() == StepState::Returned).map(|call| call.number).collect())
    }

    /// Runs a step, unless it is among the `finished` ones.
    pub(super) async fn run(&self, number: u32, finished: &BTreeSet<u32>) {
        let wire::LeaseRef { offset, attempt } = self.lease;
        if !finished.contains(&number) {
            self.note(Fact::StepRuns { offset, attempt, number });
            if self.store(attempt, number).await {
                self.note(Fact::StepStored { offset, attempt, number });
            }
        }
    }

    /// Tries to store a step as the owner of an attempt that has ended.
    pub(super) async fn store_late(&self, attempt: u32) {
        if self.store(attempt, LATE_NUMBER).await {
            self.note(Fact::StepStoredLate { offset: self.lease.offset, attempt });
        }
    }

    /// Returns whether the step was acknowledged.
    async fn store(&self, attempt: u32, number: u32) -> bool {
        let state = StepState::Returned.into();
        let request = wire::StoreSteps {
            topic: self.shared.jobs.clone(),
            partition: self.partition,
            group: GROUP.to_owned(),
            queue_id: self.queue_id,
            lease: Some(wire::LeaseRef { attempt, ..self.lease }),
            steps: vec![StepRecord { attempt_id: attempt.into(), number, state, ..Default::default() }],
        };
        self.connection.request(Body::StoreSteps(request.into()), Vec::new()).await.is_ok()
    }

    fn note(&self, fact: Fact) {
        self.shared.note(self.client, self.partition, fact);
    }
}

/// Records the steps of all jobs of a partition.
pub(super) async fn read_all(shared: &Shared, connection: &Client, client: u64, partition: u32) {
    loop {
        match connection.describe_topic(&shared.jobs).await {
            Ok(topic) if topic.format < Feature::RecordedSteps.format() => return,
            Ok(_) => break,
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
    let count = limits::STEP_JOB_COUNT_MAX;
    let mut request = wire::ReadSteps { topic: shared.jobs.clone(), partition, count, ..Default::default() };
    while let Body::StepPage(page) = until_answered(connection, Body::ReadSteps(request.clone().into())).await {
        for step in page.steps {
            shared.note(client, partition, Fact::StepFound { first: step.job, number: step.number });
        }
        (request.offset, request.cursor) = match (page.cursor, page.next_job) {
            (Some(cursor), _) => (request.offset, cursor),
            (None, Some(job)) => (job, 0),
            (None, None) => return,
        };
    }
}
