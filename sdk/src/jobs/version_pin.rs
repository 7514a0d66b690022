//! Keeps the jobs that a handler submits on its app version (ADR 59).

use std::sync::{Arc, LazyLock};

use arqon_proto::{APP_VERSION_HEADER, RETRY_OF_HEADER};

use crate::event::NewEvent;

tokio::task_local! {
    static CURRENT: VersionPin;
}

/// The version for which `arqon work` has started this process, if any.
static OF_PROCESS: LazyLock<VersionPin> =
    LazyLock::new(|| VersionPin::new(&std::env::var("ARQON_JOB_APP_VERSION").unwrap_or_default()));

/// The app version to which all clients pin the jobs that the calling code submits. The default is none.
///
/// The operator framework and `arqon work` set it. With a plain [`crate::Worker`], use [`VersionPin::run`]. A spawned
/// task does not inherit it: spawn `VersionPin::current().run(task)`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VersionPin(Option<Arc<str>>);

impl VersionPin {
    /// Takes `APP@VERSION`, or the empty string for none.
    #[must_use]
    pub fn new(app_version: &str) -> Self {
        Self((!app_version.is_empty()).then(|| app_version.into()))
    }

    /// The pin of the calling task, or else of the process.
    #[must_use]
    pub fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_else(|_| OF_PROCESS.clone())
    }

    /// `APP@VERSION`.
    #[must_use]
    pub fn app_version(&self) -> Option<&str> {
        self.0.as_deref()
    }

    /// Runs `handler`, whose jobs get this pin.
    pub fn run<F: Future>(self, handler: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, handler)
    }

    /// Pins a job, unless it is a retry.
    pub(crate) fn apply(&self, job: NewEvent) -> NewEvent {
        match self.app_version() {
            Some(version) if job.headers.iter().all(|(name, _)| name != RETRY_OF_HEADER) => job.pinned_to(version),
            _ => job,
        }
    }
}

impl NewEvent {
    /// Runs the job on this `APP@VERSION`, for as long as that version is live, a canary or draining.
    #[must_use]
    pub fn pinned_to(mut self, app_version: &str) -> Self {
        self.headers.retain(|(name, _)| name != APP_VERSION_HEADER);
        self.header(APP_VERSION_HEADER, app_version)
    }
}
