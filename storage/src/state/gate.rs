//! Tracks whether a log accepts writes.

use crate::error::Error;

/// Closing and poisoning are permanent. The first reason is kept.
#[derive(Default)]
pub(crate) struct WriteGate {
    is_closed: bool,
    poisoned: Option<String>,
}

impl WriteGate {
    /// # Errors
    /// The log no longer accepts writes.
    pub fn check(&self) -> Result<(), Error> {
        if let Some(reason) = &self.poisoned {
            return Err(Error::Poisoned(reason.clone()));
        }
        if self.is_closed {
            return Err(Error::Closed);
        }
        Ok(())
    }

    pub fn close(&mut self) {
        self.is_closed = true;
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed
    }

    /// Returns false if the log was already poisoned.
    pub fn poison(&mut self, reason: &str) -> bool {
        let is_first = self.poisoned.is_none();
        if is_first {
            self.poisoned = Some(reason.to_owned());
        }
        is_first
    }

    /// The failure that poisoned the log, if any.
    pub fn poisoned(&self) -> Option<&str> {
        self.poisoned.as_deref()
    }
}
