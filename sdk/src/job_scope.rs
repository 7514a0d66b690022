//! Whether the calling code handles a replayed job, and may therefore not write to the bus.

use std::sync::LazyLock;

use crate::error::Error;

tokio::task_local! {
    static CURRENT: JobScope;
}

/// The job for which `arqon work` has started this process, if any.
static OF_PROCESS: LazyLock<JobScope> = LazyLock::new(|| {
    let is_replay = std::env::var_os("ARQON_JOB_REPLAY").is_some_and(|id| !id.is_empty());
    match std::env::var_os("ARQON_JOB_EFFECTS").is_some_and(|effects| effects == "0") {
        true => JobScope::ReplayWithoutEffects,
        false if is_replay => JobScope::ReplayWithEffects,
        false => JobScope::Live,
    }
});

/// The kind of job that the calling code handles. It applies to all clients.
///
/// The operator framework and `arqon work` set it. With a plain [`crate::Worker`], run the handler in
/// [`crate::Job::scope`]. A spawned task does not inherit it: spawn `JobScope::current().run(task)`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobScope {
    /// A live job, or none.
    Live,
    /// A job of a replay that was started with `--allow-effects`.
    ReplayWithEffects,
    /// A job of another replay, or of a load test. It may store its result, log and artifacts, and stop an operator. Any
    /// other change to the bus fails with [`Error::Invalid`]. Creating a topic that exists, or repeating a current
    /// setting, is no change.
    ReplayWithoutEffects,
}

impl JobScope {
    /// The scope of the calling task, or else of the process.
    #[must_use]
    pub fn current() -> Self {
        CURRENT.try_with(|scope| *scope).unwrap_or_else(|_| *OF_PROCESS)
    }

    /// Runs `handler` in this scope.
    pub fn run<F: Future>(self, handler: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, handler)
    }

    /// Checks that the calling code may have side effects. `action` completes "the job cannot".
    ///
    /// # Errors
    /// [`Error::Invalid`] for the field `replay`.
    pub fn require_effects(action: &str) -> Result<(), Error> {
        if Self::current() != Self::ReplayWithoutEffects {
            return Ok(());
        }
        let remedy = "check has_effects or ARQON_JOB_EFFECTS first, or use `arqon replay start --allow-effects`";
        Err(Error::invalid("replay", format!("allows no effects, so the job cannot {action}; {remedy}")))
    }
}
