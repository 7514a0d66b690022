//! Restarts the node automatically after a disk failure, as an administrator would.
//!
//! After a failed write or fsync, a log stays closed until the process restarts, because only startup recovery can
//! determine what reached the disk (docs/operating/reliability.md). The process therefore re-executes its own binary,
//! with the same PID, arguments and files but no in-memory state. If the failure persists, the delay between attempts
//! doubles each time.

use std::{env, ffi::OsString, os::unix::process::CommandExt, process::Command, time::Duration};

use crate::Failure;

/// Passes the delay before a restart, in seconds, to the restarted process.
const DELAY_VARIABLE: &str = "ARQON_RESTART_PAUSE";
const DELAY_MIN: Duration = Duration::from_secs(5);
const DELAY_MAX: Duration = Duration::from_secs(300);
/// If a node was ready for this long before its disk failed again, the backoff is reset.
const HEALTHY_TIME: Duration = Duration::from_secs(30);

/// The exponential backoff between restarts.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    /// The delay before this process restarted itself, or `None` if it was started externally.
    waited: Option<Duration>,
}

impl Backoff {
    /// Reads the state from this process's environment.
    #[must_use]
    pub fn of_this_process() -> Self {
        let waited = env::var(DELAY_VARIABLE).ok().and_then(|seconds| seconds.parse().ok());
        Self { waited: waited.map(Duration::from_secs) }
    }

    /// Whether this process restarted itself.
    #[must_use]
    pub fn is_restart(&self) -> bool {
        self.waited.is_some()
    }

    /// The delay before the next restart of a node that was ready for `uptime`.
    #[must_use]
    pub fn delay(&self, uptime: Duration) -> Duration {
        match self.waited {
            Some(waited) if uptime < HEALTHY_TIME => (waited * 2).clamp(DELAY_MIN, DELAY_MAX),
            _ => DELAY_MIN,
        }
    }
}

/// Replaces this process with a new run of the same binary. `waited_for` is the delay that it just waited.
///
/// # Errors
/// `exec` failed. Otherwise this does not return.
pub fn exec(waited_for: Duration) -> Result<(), Failure> {
    let mut arguments = env::args_os();
    let name = arguments.next().unwrap_or_else(|| OsString::from("arqon"));
    let program = crate::platform::running_program();
    let mut command = Command::new(program.map_err(|error| Failure::failed(format!("cannot restart: {error}")))?);
    command.arg0(name).args(arguments).env(DELAY_VARIABLE, waited_for.as_secs().to_string());
    Err(Failure::failed(format!("cannot restart: {}", command.exec())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_until_a_node_stays_healthy() {
        let seconds = Duration::from_secs;
        let delay = |waited, uptime| Backoff { waited }.delay(uptime);
        assert_eq!(delay(None, seconds(1)), seconds(5), "the first time");
        assert_eq!(delay(Some(seconds(5)), seconds(1)), seconds(10));
        assert_eq!(delay(Some(seconds(200)), seconds(1)), seconds(300));
        assert_eq!(delay(Some(seconds(300)), seconds(1)), seconds(300));
        assert_eq!(delay(Some(seconds(300)), seconds(31)), seconds(5));
        assert_eq!(delay(Some(seconds(0)), seconds(1)), seconds(5), "an externally set value is clamped");
    }
}
