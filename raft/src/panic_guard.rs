//! Confines a panic to the replica in which it happened. A replica whose history differs halts in the same way.
//!
//! A halted replica applies nothing, writes no checkpoint and takes no part in its group until the process restarts.
//! Its log is untouched, so the restart applies the same entries again and none is ever skipped.

use std::{
    any::Any,
    fmt::Display,
    io,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
};

use arqon_proto::{GroupId, RaftIndex};
use tokio::sync::watch;

/// The reason while the panic that poisoned the state's lock has not been reported yet.
const POISONED: &str = "panic while the state was locked";

/// How the reason begins if the replica has halted because of `divergence.rs`.
pub const DIVERGED: &str = "its history has diverged";

/// The payload of [`unwind_poisoned`].
struct Poisoned;

/// Aborts a caller that found a replica's state poisoned by an earlier panic. Does not run the panic hook, which has
/// reported the original panic.
pub fn unwind_poisoned() -> ! {
    resume_unwind(Box::new(Poisoned))
}

/// The message of a caught panic.
#[must_use]
pub fn panic_message(payload: &(dyn Any + Send)) -> &str {
    if payload.is::<Poisoned>() {
        return "the state is poisoned by an earlier panic";
    }
    let text = payload.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("no message")
}

pub(crate) fn diverged_reason() -> String {
    format!(
        "{DIVERGED}: a leader has contradicted its committed entries, so the others may have lost acknowledged events"
    )
}

/// Why a replica has halted, if it has. Clones share the reason.
#[derive(Clone, Debug)]
pub(crate) struct HaltState {
    group: GroupId,
    reason: watch::Sender<Option<String>>,
}

impl HaltState {
    pub(crate) fn new(group: GroupId) -> Self {
        Self { group, reason: watch::Sender::default() }
    }

    /// One line. It omits the panic's message, which may quote a tenant's data.
    pub(crate) fn reason(&self) -> Option<String> {
        self.reason.borrow().clone()
    }

    /// Waits until the replica halts.
    pub(crate) async fn halted(&self) {
        // `self` holds a sender, so the channel stays open.
        let _ = self.reason.subscribe().wait_for(Option::is_some).await;
    }

    /// Halts the replica after a panic during `activity`, such as "applying entry 2-7". The first cause is kept.
    pub(crate) fn set(&self, activity: impl Display, payload: &(dyn Any + Send)) {
        let reason = if payload.is::<Poisoned>() { POISONED.to_owned() } else { format!("panic while {activity}") };
        let is_recorded = self.reason.send_if_modified(|known| {
            let should_replace = known.as_ref().is_none_or(|known| known == POISONED && reason != POISONED);
            if should_replace {
                *known = Some(reason.clone());
            }
            should_replace
        });
        if is_recorded {
            tracing::error!(group = self.group.0, panic = panic_message(payload), "replica stopped: {reason}");
        }
    }

    /// Halts the replica because its committed entries differ from the leader's, at `index` or before.
    pub(crate) fn set_diverged(&self, index: RaftIndex) {
        let reason = diverged_reason();
        if self.reason.send_if_modified(|known| known.is_none() && known.replace(reason.clone()).is_none()) {
            tracing::error!(group = self.group.0, index = index.0, "replica stopped: {reason}");
        }
    }

    /// Runs `work` on the replica's state.
    ///
    /// # Errors
    /// `work` panicked, or the replica had halted before and `work` did not run.
    pub(crate) fn guard<T>(&self, activity: impl Display, work: impl FnOnce() -> T) -> io::Result<T> {
        if self.reason.borrow().is_none() {
            // Unwind safety: this check keeps every later caller away from the broken state.
            match catch_unwind(AssertUnwindSafe(work)) {
                Ok(value) => return Ok(value),
                Err(payload) => self.set(activity, &*payload),
            }
        }
        Err(io::Error::other(self.reason().unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_runs_after_a_panic() {
        let halt = HaltState::new(GroupId(1));
        assert_eq!(halt.guard("adding", || 1 + 1).unwrap(), 2);
        let error = halt.guard("applying entry 1-2", || -> () { panic!("secret") }).unwrap_err();
        assert_eq!(error.to_string(), "panic while applying entry 1-2");
        let mut has_run = false;
        assert!(halt.guard("writing a checkpoint", || has_run = true).is_err());
        assert!(!has_run);
    }

    #[test]
    fn the_original_panic_is_reported_rather_than_its_consequences() {
        let halt = HaltState::new(GroupId(1));
        halt.set("running retention", &Poisoned);
        halt.set("applying entry 1-2", &"bug");
        halt.set("running the queue leader", &Poisoned);
        halt.set("running circuits", &"another bug");
        assert_eq!(halt.reason().unwrap(), "panic while applying entry 1-2");
    }
}
