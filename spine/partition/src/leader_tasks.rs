//! The loops that a partition's leader runs during its term.

use std::{
    panic::{AssertUnwindSafe, resume_unwind},
    sync::Arc,
};

use arqon_proto::TopicClass;
use futures_util::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};

use super::{
    Replica,
    circuits::Circuits,
    consumers::ConsumerGroups,
    jobs::job_ids::release_job_ids,
    log::{Compactor, Holds, PolicyGate, Retention, SizeLimits, Uploader, Writer},
    metadata_sync::MetadataSync,
    queue::{
        DeadLetterMover, Joins, QueueHandle, ScheduleRunner, Scheduler, end_stranded_jobs, expire_jobs, questions,
        release_joins, replay_progress, watch_questions,
    },
    term::Leading,
};

/// The parts that the loops use.
pub(super) struct LeaderTasks {
    pub replica: Arc<Replica>,
    pub holds: Arc<Holds>,
    pub size_limits: Arc<SizeLimits>,
    pub retention: Arc<Retention>,
    pub uploader: Arc<Uploader>,
    pub compactor: Arc<Compactor>,
    pub policies: Arc<PolicyGate>,
    pub consumer_groups: Arc<ConsumerGroups>,
    pub circuits: Circuits,
    pub queue: QueueHandle,
    pub joins: Arc<Joins>,
    pub dead_letter_lock: Arc<tokio::sync::Mutex<()>>,
}

impl LeaderTasks {
    /// Runs all loops until it is dropped. Each has its own waker, so a busy one does not poll the others.
    pub(super) fn run(&self, leading: &Leading) -> BoxFuture<'static, ()> {
        let mut tasks = FuturesUnordered::new();
        for (activity, task) in self.list(leading) {
            let replica = self.replica.clone();
            let named = async move {
                if let Err(payload) = AssertUnwindSafe(task).catch_unwind().await {
                    replica.group.halt(activity, &*payload);
                    // Ends the other loops too.
                    resume_unwind(payload);
                }
            };
            tasks.push(named.boxed());
        }
        Box::pin(async move { while tasks.next().await.is_some() {} })
    }

    /// Each name completes the phrase "panic while ...".
    fn list(&self, leading: &Leading) -> Vec<(&'static str, BoxFuture<'static, ()>)> {
        let replica = &self.replica;
        let mut tasks = vec![
            ("recording metadata changes", MetadataSync::new(replica.clone(), leading.clone()).run().boxed()),
            ("finding unused artifacts", self.holds.artifacts.clone().run().boxed()),
            ("uploading to the archive", self.uploader.clone().run(leading.clone()).boxed()),
            ("expiring events", self.retention.clone().expire_batches(leading.clone()).boxed()),
            ("running circuits", self.circuits.clone().run(leading.clone()).boxed()),
            ("coordinating consumer groups", self.consumer_groups.clone().run(leading.clone()).boxed()),
        ];
        if replica.is_compacted() {
            tasks.push(("compacting", self.compactor.clone().run(leading.clone()).boxed()));
        }
        if replica.class == TopicClass::Results {
            tasks.push(("finding open pipelines", self.holds.pipelines.clone().run().boxed()));
        }
        if replica.class == TopicClass::Dead {
            let mover = DeadLetterMover {
                replica: replica.clone(),
                leading: leading.clone(),
                retention: self.retention.clone(),
                handling: self.dead_letter_lock.clone(),
            };
            tasks.push(("moving open dead letters", mover.run().boxed()));
        }
        if replica.class == TopicClass::Jobs {
            let scheduler = || Scheduler::new(replica.clone(), leading.clone(), self.size_limits.clone());
            let writer = Writer::new(replica.clone(), leading.submissions().clone(), self.policies.clone());
            let schedules = ScheduleRunner {
                replica: replica.clone(),
                leading: leading.clone(),
                writer,
                queue: self.queue.clone(),
                trails: Default::default(),
            };
            tasks.extend([
                ("releasing delayed jobs", scheduler().run().boxed()),
                ("releasing joins", release_joins(replica.clone(), self.joins.clone(), scheduler()).boxed()),
                ("watching questions", watch_questions(replica.clone(), self.joins.clone()).boxed()),
                (
                    "settling answered questions",
                    questions::settle_answered(replica.clone(), self.queue.clone()).boxed(),
                ),
                ("firing schedules", schedules.run().boxed()),
                ("expiring jobs", expire_jobs(replica.clone(), self.queue.clone()).boxed()),
                ("forgetting job ids", release_job_ids(replica.clone(), leading.clone()).boxed()),
                ("ending stranded jobs", end_stranded_jobs(replica.clone(), self.queue.clone()).boxed()),
                ("reporting the progress of replays", replay_progress::report(replica.clone()).boxed()),
            ]);
        }
        tasks
    }
}
