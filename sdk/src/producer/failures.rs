//! The failed events whose errors the caller has not read, which the next flush or close reports.

use std::collections::BTreeMap;

use antidote::Mutex;
use arqon_proto::wire::ErrorCode;

use crate::error::Error;

/// The errors that are kept. Further failures are only counted.
const ERROR_COUNT_MAX: usize = 1_024;

#[derive(Default)]
pub(crate) struct Failures(Mutex<Unread>);

#[derive(Default)]
struct Unread {
    /// The number of the next failed batch.
    next: u64,
    /// The batches below this number have been reported.
    reported: u64,
    event_count: u64,
    /// By batch number: its unread events, and their error.
    errors: BTreeMap<u64, (u32, Error)>,
    /// The error of the last batch that did not fit.
    overflow: Option<Error>,
}

/// Some events that have failed, and one of their errors.
pub(super) struct Failed {
    pub(super) count: u64,
    error: Error,
}

impl Failures {
    /// Counts the events of a failed batch, and returns its number.
    pub(super) fn add(&self, count: u32, error: &Error) -> u64 {
        let mut unread = self.0.lock();
        let number = unread.next;
        unread.next += 1;
        unread.event_count += u64::from(count);
        if unread.errors.len() < ERROR_COUNT_MAX {
            unread.errors.insert(number, (count, error.clone()));
        } else {
            unread.overflow = Some(error.clone());
        }
        number
    }

    /// Forgets one event of the batch `number`, whose sender has its error.
    pub(super) fn mark_read(&self, number: u64) {
        let mut unread = self.0.lock();
        if number < unread.reported {
            return;
        }
        match unread.errors.get_mut(&number) {
            Some((count, _)) if *count > 1 => *count -= 1,
            Some(_) => drop(unread.errors.remove(&number)),
            None => {}
        }
        unread.event_count = unread.event_count.saturating_sub(1);
    }

    /// Returns the unread failures once.
    pub(super) fn take(&self) -> Option<Failed> {
        let mut unread = self.0.lock();
        let next = unread.next;
        let taken = std::mem::replace(&mut *unread, Unread { next, reported: next, ..Default::default() });
        let error = taken.errors.into_values().map(|(_, error)| error).next().or(taken.overflow)?;
        (taken.event_count > 0).then_some(Failed { count: taken.event_count, error })
    }
}

impl Failed {
    /// The error, with the count in its message.
    pub(super) fn into_error(self, topic: &str) -> Error {
        let Error::Server { code, message, field, details } = self.error else { return self.error };
        let fate = if code == ErrorCode::UnknownOutcome { "may not be written" } else { "were refused" };
        let message = format!("{} events that were sent to {topic} {fate}: {message}", self.count);
        Error::Server { code, message, field, details }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_past_the_limit_are_counted_and_reported_once() {
        let failures = Failures::default();
        let numbers = Vec::from_iter((0..ERROR_COUNT_MAX + 2).map(|_| failures.add(1, &Error::Closed)));
        numbers[..=ERROR_COUNT_MAX].iter().for_each(|number| failures.mark_read(*number));
        assert_eq!(failures.take().unwrap().count, 1);
        assert!(failures.take().is_none());

        failures.add(2, &Error::Closed);
        failures.mark_read(numbers[ERROR_COUNT_MAX + 1]);
        assert_eq!(failures.take().unwrap().count, 2);
    }
}
