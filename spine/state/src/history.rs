//! A job's delivery history: how many deliveries count as attempts, and why those failed.

use std::sync::Arc;

/// Number of most recent failure reasons kept per job.
const REASON_COUNT_MAX: usize = 5;
/// Longest reason, in bytes.
pub const REASON_SIZE_MAX: usize = 1 << 10;
/// Reasons are never truncated below this many bytes, however many jobs are outstanding.
const REASON_SIZE_MIN: usize = 64;
/// Byte budget for the latest reasons of all outstanding jobs of a group. Above it, reasons are truncated further,
/// because one service outage can fail every job in a long queue.
const REASONS_SIZE: usize = 8 << 20;

/// The deliveries of a job that have ended. Jobs that failed together share one.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History(Option<Arc<Deliveries>>);

/// The counts and failure reasons of a job's past deliveries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Deliveries {
    unstarted: u32,
    crashes: u32,
    reasons: Vec<Arc<str>>,
}

/// How one more delivery ended.
#[derive(Clone, Debug)]
pub(crate) enum DeliveryEnd {
    /// No worker had started the job.
    Unstarted,
    /// The attempt failed; the reason is empty if none was given.
    Failed(Arc<str>),
    /// The worker died while the job was running.
    Crashed(Arc<str>),
}

impl DeliveryEnd {
    /// Truncates `reason` to fit the budget of a group with `outstanding_count` jobs.
    pub(crate) fn new(is_unstarted: bool, reason: &str, outstanding_count: usize) -> Self {
        if is_unstarted {
            return Self::Unstarted;
        }
        let size_max = (REASONS_SIZE / outstanding_count.max(1)).clamp(REASON_SIZE_MIN, REASON_SIZE_MAX);
        Self::Failed(truncated(reason, size_max).into())
    }

    /// Turns a failed attempt into a crash if `is_crash`.
    pub(crate) fn crashed_if(self, is_crash: bool) -> Self {
        match self {
            Self::Failed(reason) if is_crash => Self::Crashed(reason),
            other => other,
        }
    }
}

impl History {
    pub(crate) fn new(unstarted: u32, crashes: u32, reasons: Vec<String>) -> Self {
        if unstarted == 0 && crashes == 0 && reasons.is_empty() {
            return Self::default();
        }
        let reasons = reasons.into_iter().map(Arc::from).collect();
        Self(Some(Arc::new(Deliveries { unstarted, crashes, reasons })))
    }

    /// Deliveries that no worker started. They do not count as attempts.
    pub fn unstarted(&self) -> u32 {
        self.0.as_ref().map_or(0, |deliveries| deliveries.unstarted)
    }

    /// How many of the latest attempts, in a row, ended with the death of their worker.
    pub fn crashes(&self) -> u32 {
        self.0.as_ref().map_or(0, |deliveries| deliveries.crashes)
    }

    /// Failure reasons of the latest attempts, in order. Attempts from before the cluster stored reasons have none.
    pub fn reasons(&self) -> &[Arc<str>] {
        self.0.as_ref().map_or(&[], |deliveries| &deliveries.reasons)
    }

    /// Returns the history with one more delivery added.
    pub(crate) fn with(&self, end: &DeliveryEnd) -> Self {
        let reason = match end {
            DeliveryEnd::Failed(reason) if reason.is_empty() => return self.clone(),
            DeliveryEnd::Failed(reason) | DeliveryEnd::Crashed(reason) => Some(reason),
            DeliveryEnd::Unstarted => None,
        };
        let mut deliveries = self.0.as_deref().cloned().unwrap_or_default();
        match reason {
            None => deliveries.unstarted += 1,
            Some(reason) => {
                if deliveries.reasons.len() >= REASON_COUNT_MAX {
                    deliveries.reasons.remove(0);
                }
                deliveries.reasons.push(reason.clone());
                deliveries.crashes =
                    if matches!(end, DeliveryEnd::Crashed(_)) { deliveries.crashes.saturating_add(1) } else { 0 };
            }
        }
        Self(Some(Arc::new(deliveries)))
    }
}

/// The start of `text` that has at most `size_max` bytes.
pub fn truncated(text: &str, size_max: usize) -> &str {
    let end = (0..=size_max.min(text.len())).rev().find(|end| text.is_char_boundary(*end));
    &text[..end.unwrap_or(0)]
}
