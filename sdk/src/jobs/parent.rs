//! Records in a job which handler submitted it.

use std::sync::{Arc, LazyLock};

use arqon_proto::{RETRY_OF_HEADER, limits::HEADER_COUNT_MAX, provenance::PARENT_HEADER};
use uuid::Uuid;

use crate::event::{Event, NewEvent};

tokio::task_local! {
    static CURRENT: Parent;
}

/// The job for which `arqon work` has started this process, if any.
static OF_PROCESS: LazyLock<Option<Parent>> = LazyLock::new(|| {
    let variable = |name| std::env::var(format!("ARQON_JOB_{name}")).ok();
    Some(Parent {
        topic: variable("TOPIC")?.into(),
        partition: variable("PARTITION")?.parse().ok()?,
        offset: variable("OFFSET")?.parse().ok()?,
        id: variable("ID")?.parse().ok()?,
    })
});

/// A job whose handler submits other jobs. `arqon trace` and the console show those below it.
///
/// The operator framework and `arqon work` set it, except for a batch. With a plain [`crate::Worker`], use
/// [`Parent::run`] or [`NewEvent::parent`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Parent {
    topic: Arc<str>,
    partition: u32,
    offset: u64,
    id: Uuid,
}

impl Parent {
    /// The job that a worker has received.
    #[must_use]
    pub fn new(job: &Event) -> Self {
        Self { topic: job.topic.clone(), partition: job.partition, offset: job.offset, id: Uuid::from_bytes(job.id) }
    }

    /// The job that the calling task handles, or else the process. A spawned task does not inherit it.
    #[must_use]
    pub fn current() -> Option<Self> {
        CURRENT.try_with(Self::clone).ok().or_else(|| OF_PROCESS.clone())
    }

    /// Runs `handler`, whose jobs get this parent.
    pub fn run<F: Future>(self, handler: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, handler)
    }
}

impl NewEvent {
    /// Sets the job's parent. A retry keeps that of its first run, and a job with the most headers allowed gets none.
    #[must_use]
    pub fn parent(mut self, Parent { topic, partition, offset, id }: &Parent) -> Self {
        if self.headers.iter().any(|(name, _)| name == RETRY_OF_HEADER) {
            return self;
        }
        self.headers.retain(|(name, _)| name != PARENT_HEADER);
        if self.headers.len() + usize::from(!self.traceparent.is_empty()) >= HEADER_COUNT_MAX {
            return self;
        }
        self.header(PARENT_HEADER, format!("{topic}/{partition}/{offset}/{id}"))
    }
}
