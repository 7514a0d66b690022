//! Retry rules (pure functions) and backoff.

use std::time::Duration;

use arqon_proto::wire::ErrorCode;
use rand::RngExt;

use crate::{error::Error, limits, options::Options};

/// What an error means for a request that may be sent again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RetryClass {
    /// Not retriable: return the error to the caller.
    Fatal,
    /// The request had no effect: retry after the backoff.
    NotApplied,
    /// The request may have taken effect: retry only if it is idempotent.
    Unknown,
}

/// Classifies `error`.
///
/// | error | class |
/// |---|---|
/// | no server reached, `NOT_LEADER`, `OVERLOADED`, `RATE_LIMIT_EXCEEDED` | not applied |
/// | `TOPIC_FULL`, `STORAGE_FULL`: space may be freed before the request timeout | not applied |
/// | connection lost, no response in time, `UNKNOWN_OUTCOME` | unknown |
/// | anything else | fatal |
pub(crate) fn classify(error: &Error) -> RetryClass {
    match error {
        Error::Unreachable { .. } => RetryClass::NotApplied,
        Error::Lost { .. } | Error::TimedOut { .. } => RetryClass::Unknown,
        Error::Server { code, .. } => match code {
            ErrorCode::NotLeader
            | ErrorCode::Overloaded
            | ErrorCode::RateLimitExceeded
            | ErrorCode::TopicFull
            | ErrorCode::StorageFull => RetryClass::NotApplied,
            ErrorCode::UnknownOutcome => RetryClass::Unknown,
            _ => RetryClass::Fatal,
        },
        _ => RetryClass::Fatal,
    }
}

/// Wraps `error` as the `UNKNOWN_OUTCOME` of a batch.
pub(crate) fn unknown_outcome(error: &Error) -> Error {
    if error.code() == Some(ErrorCode::UnknownOutcome) {
        return error.clone();
    }
    Error::server(ErrorCode::UnknownOutcome, format!("the batch may or may not be written ({error})"))
}

/// The leader that a `NOT_LEADER` answer names.
pub(crate) fn named_leader(error: &Error) -> Option<&str> {
    match error {
        Error::Server { code: ErrorCode::NotLeader, details, .. } if !details.leader_address.is_empty() => {
            Some(&details.leader_address)
        }
        _ => None,
    }
}

/// Capped exponential backoff with jitter.
#[derive(Debug)]
pub(crate) struct Backoff {
    min: Duration,
    max: Duration,
    failures: u32,
    redirects: u32,
    failovers: u32,
}

impl Backoff {
    pub(crate) fn new(options: &Options) -> Self {
        Self { min: options.backoff_min, max: options.backoff_max, failures: 0, redirects: 0, failovers: 0 }
    }

    pub(crate) fn reset(&mut self) {
        self.failures = 0;
        self.redirects = 0;
        self.failovers = 0;
    }

    /// The pause after `error`: none for the first redirections, never less than the server asks.
    pub(crate) fn after(&mut self, error: &Error) -> Duration {
        if named_leader(error).is_some() && self.redirects < limits::REDIRECT_COUNT_MAX {
            self.redirects += 1;
            return Duration::ZERO;
        }
        let may_be_failover = matches!(error, Error::Lost { .. } | Error::Unreachable { .. })
            || matches!(error.code(), Some(ErrorCode::NotLeader | ErrorCode::UnknownOutcome));
        if !may_be_failover {
            return self.doubling(error);
        }
        // A leadership transfer takes milliseconds and an election a second, so start low and grow slowly.
        let tenths = 1.5_f64.powf(self.failovers.min(40).into()) as u32;
        self.failovers += 1;
        self.jittered((self.min / 10).saturating_mul(tenths), error)
    }

    /// A pause that doubles with each call, whatever the kind of `error`.
    pub(crate) fn doubling(&mut self, error: &Error) -> Duration {
        let factor = 1u32 << self.failures.min(16);
        self.failures += 1;
        self.jittered(self.min.saturating_mul(factor), error)
    }

    fn jittered(&self, pause: Duration, error: &Error) -> Duration {
        let jittered = pause.min(self.max).mul_f64(rand::rng().random_range(0.5..=1.0));
        jittered.max(error.retry_after().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use arqon_proto::wire;

    use super::*;

    #[test]
    fn full_topic_or_disk_is_retried_and_an_invalid_request_is_not() {
        let classified = |code: ErrorCode| classify(&wire::Error { code: code.into(), ..Default::default() }.into());
        for code in [ErrorCode::TopicFull, ErrorCode::StorageFull, ErrorCode::Overloaded] {
            assert_eq!(classified(code), RetryClass::NotApplied, "{code:?}");
        }
        assert_eq!(classified(ErrorCode::ValidationError), RetryClass::Fatal);
        assert_eq!(classified(ErrorCode::UnknownOutcome), RetryClass::Unknown);
    }

    #[test]
    fn backoff_grows_to_its_limit_and_resets_after_success() {
        let mut options = Options::new(["a:1"], "t");
        options.backoff_min = Duration::from_millis(10);
        options.backoff_max = Duration::from_millis(100);
        let mut backoff = Backoff::new(&options);
        let lost = Error::Lost { server: "a:1".into(), reason: "x".into() };
        let pauses: Vec<_> = (0..40).map(|_| backoff.after(&lost)).collect();
        assert!(pauses[0] <= Duration::from_millis(10));
        assert!(pauses.iter().all(|pause| *pause <= Duration::from_millis(100)));
        assert!(pauses[39] >= Duration::from_millis(50));
        backoff.reset();
        assert!(backoff.after(&lost) <= Duration::from_millis(10));
    }

    #[test]
    fn failover_is_retried_sooner_than_backpressure() {
        let mut backoff = Backoff::new(&Options::new(["a:1"], "t"));
        let five_pauses: Duration =
            (0..5).map(|_| backoff.after(&Error::server(ErrorCode::NotLeader, String::new()))).sum();
        assert!(five_pauses <= Duration::from_millis(60), "{five_pauses:?}");
        assert!(backoff.after(&Error::server(ErrorCode::Overloaded, String::new())) >= Duration::from_millis(25));
    }

    #[test]
    fn only_the_first_redirects_skip_the_backoff() {
        let mut backoff = Backoff::new(&Options::new(["a:1"], "t"));
        let error: Error =
            wire::Error { code: ErrorCode::NotLeader.into(), leader_address: "b:1".into(), ..Default::default() }
                .into();
        for _ in 0..limits::REDIRECT_COUNT_MAX {
            assert_eq!(backoff.after(&error), Duration::ZERO);
        }
        assert!(backoff.after(&error) > Duration::ZERO);
    }

    #[test]
    fn backoff_respects_retry_after() {
        let mut backoff = Backoff::new(&Options::new(["a:1"], "t"));
        let error: Error =
            wire::Error { code: ErrorCode::Overloaded.into(), retry_after_ms: 900, ..Default::default() }.into();
        assert!(backoff.after(&error) >= Duration::from_millis(900));
    }
}
