//! The result of evaluating a policy on an event.

use arqon_proto::planted::{self, Bug};

const REASON_COUNT_MAX: usize = 16;
const REASON_SIZE_MAX: usize = 1_000;

/// What happens to the event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The event is written unchanged.
    Allow,
    /// It is written with this payload.
    Redact(Vec<u8>),
    /// It is not written.
    Block,
    /// The event is set aside for review.
    Quarantine,
}

/// A verdict, with its reasons and cost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Evaluation {
    /// What happens to the event.
    pub verdict: Verdict,
    /// The reasons given by the policy, or a description of its failure.
    pub reasons: Vec<String>,
    /// Fuel consumed, roughly in instructions.
    pub fuel: u64,
}

impl Evaluation {
    pub(crate) fn new(verdict: Verdict, reasons: Vec<String>) -> Self {
        let mut reasons = reasons;
        reasons.truncate(REASON_COUNT_MAX);
        for reason in &mut reasons {
            reason.truncate(reason.floor_char_boundary(REASON_SIZE_MAX));
        }
        Self { verdict, reasons, fuel: 0 }
    }

    /// Blocks the event. Used whenever the policy does not explicitly allow it.
    pub(crate) fn block(reason: impl Into<String>) -> Self {
        let verdict = if planted::has(Bug::PolicyFailsOpen) { Verdict::Allow } else { Verdict::Block };
        Self::new(verdict, vec![reason.into()])
    }
}
