//! The output of `--self-test`.

use std::io::Write;

use crate::Failure;

/// Prints one line per check, and counts the failures.
pub struct SelfTest {
    failure_count: usize,
}

impl SelfTest {
    /// Warns that the device is used without the queue's lock.
    #[must_use]
    pub fn start() -> Self {
        drop(writeln!(std::io::stderr(), "This drives the device, without budgets or stops. Stop its gateway first."));
        Self { failure_count: 0 }
    }

    /// Prints what was found, or what is wrong and what to do. Returns whether the check passed.
    pub fn check(&mut self, name: &str, outcome: Result<String, String>) -> bool {
        let (Ok(text) | Err(text)) = &outcome;
        drop(writeln!(std::io::stdout(), "{:4}  {name}: {text}", if outcome.is_ok() { "ok" } else { "FAIL" }));
        self.failure_count += usize::from(outcome.is_err());
        outcome.is_ok()
    }

    /// # Errors
    /// A check has failed.
    pub fn finish(self) -> Result<(), Failure> {
        match self.failure_count {
            0 => Ok(()),
            count => Err(format!("{count} of the checks failed").into()),
        }
    }
}
