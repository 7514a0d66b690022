//! Records in a job which handler submitted it.

use std::sync::{Arc, LazyLock};

use arqon_proto::{APP_VERSION_HEADER, RETRY_OF_HEADER, limits::HEADER_COUNT_MAX, provenance::PARENT_HEADER};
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
        app_version: variable("APP_VERSION").filter(|it| !it.is_empty()).map(Arc::from),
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
    app_version: Option<Arc<str>>,
}

impl Parent {
    /// The job that a worker has received.
    #[must_use]
    pub fn new(job: &Event) -> Self {
        Self {
            topic: job.topic.clone(),
            partition: job.partition,
            offset: job.offset,
            id: Uuid::from_bytes(job.id),
            app_version: None,
        }
    }

    /// Applies [`NewEvent::pinned_to`] to its children.
    #[must_use]
    pub fn pinned_to(self, app_version: Option<Arc<str>>) -> Self {
        Self { app_version, ..self }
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
    /// Runs the job on this `APP@VERSION`, for as long as that version is live, a canary or draining.
    #[must_use]
    pub fn pinned_to(mut self, app_version: &str) -> Self {
        self.headers.retain(|(name, _)| name != APP_VERSION_HEADER);
        self.header(APP_VERSION_HEADER, app_version)
    }

    /// Sets the job's parent. A retry keeps that of its first run, and a job with the most headers allowed gets none.
    #[must_use]
    pub fn parent(mut self, Parent { topic, partition, offset, id, app_version }: &Parent) -> Self {
        if self.headers.iter().any(|(name, _)| name == RETRY_OF_HEADER) {
            return self;
        }
        self.headers.retain(|(name, _)| name != PARENT_HEADER);
        if let Some(app_version) = app_version {
            self = self.pinned_to(app_version);
        }
        if self.headers.len() + usize::from(!self.traceparent.is_empty()) >= HEADER_COUNT_MAX {
            return self;
        }
        self.header(PARENT_HEADER, format!("{topic}/{partition}/{offset}/{id}"))
    }
}
