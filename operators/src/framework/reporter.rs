//! Progress reports and log output from inside a handler.

use arqon_sdk::Reporter;

tokio::task_local! {
    static CURRENT: JobReporter;
}

/// Reports the progress of a job and writes its log. Never blocks. Clones may be moved to other threads.
///
/// ```
/// use arqon_operators::{JobError, JobReporter, Operator};
/// use arqon_sdk::{Event, NewEvent};
///
/// struct Train;
///
/// impl Operator for Train {
///     async fn run(&self, _job: &Event, _attempt: u32) -> Result<NewEvent, JobError> {
///         let reporter = JobReporter::current();
///         for epoch in 1..=10 {
///             reporter.log(&format!("epoch {epoch}\n"));
///             reporter.progress(epoch, 10, "training");
///         }
///         Ok(NewEvent::new("{}"))
///     }
/// }
/// ```
#[derive(Clone, Debug, Default)]
pub struct JobReporter(pub(super) Option<Reporter>);

impl JobReporter {
    /// The reporter of the job that this task runs in [`crate::Operator::run`] or [`crate::Rig::run`]. Anywhere else,
    /// such as in a spawned task or a unit test, it discards reports.
    #[must_use]
    pub fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or_default()
    }

    /// See [`Reporter::progress`].
    pub fn progress(&self, done: u64, total: u64, message: &str) {
        if let Some(reporter) = &self.0 {
            reporter.progress(done, total, message);
        }
    }

    /// See [`Reporter::log`].
    pub fn log(&self, text: &str) {
        if let Some(reporter) = &self.0 {
            reporter.log(text);
        }
    }

    /// Makes this the current reporter while `handler` runs.
    pub(super) fn scope<F: Future>(self, handler: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, handler)
    }
}
