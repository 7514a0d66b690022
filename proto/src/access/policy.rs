//! Policies, and the result of evaluating one.

mod bindings;
mod chain;
mod changes;

use bytes::Bytes;

pub use self::{
    bindings::{fits, policies_of_topic},
    chain::{chain_fingerprint, evaluate_chain},
};
use crate::{
    Batch, BatchBuilder, Compression, DecodeError, POLICY_TIME_FIELD, RecordLimit,
    batches::zstandard::{compress, decompress},
    limits::POLICY_MODULE_SIZE_MAX,
    records,
    wire::{self, ErrorCode, PolicyInput, PolicyState, Verdict},
};

/// The topic with a tenant's policy verdicts, as JSON without payloads.
pub const VERDICTS_TOPIC: &str = "overseer.verdicts";
/// The topic that holds events quarantined by a policy.
pub const QUARANTINE_TOPIC: &str = "overseer.quarantine";
/// How long a client is asked to wait after a failure of the policy engine.
const ENGINE_RETRY_MS: u32 = 500;

/// A fingerprint of a policy and everything its verdicts depend on.
#[must_use]
pub fn policy_fingerprint(policy: &PolicyState) -> String {
    let hash = hex::encode(&policy.hash);
    let input = match policy.input() {
        PolicyInput::Event => "event",
        PolicyInput::Payload => "payload",
    };
    format!("{hash} {input} {}", policy.entrypoint)
}

/// Why a policy could not be loaded or evaluated.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PolicyError {
    /// The module is at fault, and would fail the same way on any host.
    #[error("{0}")]
    Module(String),
    /// The policy engine or its host is at fault. This says nothing about the module or the event, and a retry may
    /// succeed.
    #[error("the policy engine failed: {0}")]
    Engine(String),
}

impl From<String> for PolicyError {
    fn from(reason: String) -> Self {
        Self::Module(reason)
    }
}

/// The result of evaluating a policy on a batch.
#[derive(Clone, Debug, Default)]
pub struct BatchVerdict {
    /// Why the batch could not be evaluated. None of it may be written.
    pub unevaluated: Option<String>,
    /// Evaluation was deferred. None of the batch may be written, and it can be retried unchanged.
    pub is_deferred: bool,
    /// It was not evaluated because it has too many events for the time limit.
    pub is_too_slow: bool,
    /// The batch with the payloads that the policy has changed, if it has changed any. Also set beside `blocked`.
    pub batch: Option<Batch>,
    /// The events that may not be written, in order.
    pub blocked: Vec<wire::BlockedRecord>,
    /// The verdicts to report, one entry each, without topic and partition.
    pub verdicts: Vec<wire::Verdicts>,
}

impl BatchVerdict {
    /// The result for a batch of `count` events that cannot be evaluated.
    #[must_use]
    pub fn unevaluated(policy: &PolicyState, count: u32, reason: impl Into<String>) -> Self {
        let reason = reason.into();
        let verdicts = wire::Verdicts {
            policy: policy.name.clone(),
            hash: policy.hash.clone(),
            verdict: Verdict::Block.into(),
            count,
            reasons: vec![reason.clone()],
            ..Default::default()
        };
        Self { unevaluated: Some(reason), verdicts: vec![verdicts], ..Self::default() }
    }

    /// The result for a batch that was not evaluated for a transient reason.
    #[must_use]
    pub fn deferred() -> Self {
        Self { is_deferred: true, ..Self::default() }
    }

    /// A batch that was not evaluated because the policy engine failed. It has no verdict, and the producer retries it.
    #[must_use]
    pub fn engine_failed(reason: impl Into<String>) -> Self {
        Self { unevaluated: Some(reason.into()), ..Self::deferred() }
    }

    /// Whether this comes from [`BatchVerdict::engine_failed`].
    #[must_use]
    pub fn is_engine_failure(&self) -> bool {
        self.is_deferred && self.unevaluated.is_some()
    }

    /// The error for the producer, unless the batch may be written.
    #[must_use]
    pub fn refusal(&self, policy: &str) -> Option<wire::Error> {
        if self.is_deferred {
            let message = match &self.unevaluated {
                Some(reason) => {
                    format!("the policy engine failed to evaluate policy {policy:?}: {reason}; retry later")
                }
                None => format!("the evaluator of policy {policy:?} is overloaded; retry later"),
            };
            let retry_after_ms = if self.is_engine_failure() { ENGINE_RETRY_MS } else { 0 };
            let code = ErrorCode::Overloaded.into();
            return Some(wire::Error { code, message, retry_after_ms, ..Default::default() });
        }
        let message = match (&self.unevaluated, self.blocked.as_slice()) {
            (Some(reason), _) => format!("policy {policy:?} blocks the batch: {reason}"),
            (None, []) => return None,
            (None, [first, rest @ ..]) => {
                let action = if first.quarantined { "quarantines" } else { "blocks" };
                let reasons =
                    if first.reasons.is_empty() { "no reason given".to_owned() } else { first.reasons.join("; ") };
                let rest = if rest.is_empty() { String::new() } else { format!("; and {} more", rest.len()) };
                format!("policy {policy:?} {action} event {} of the batch: {reasons}{rest}", first.record)
            }
        };
        Some(wire::Error {
            code: ErrorCode::PolicyBlocked.into(),
            message,
            field: if self.is_too_slow { POLICY_TIME_FIELD } else { "payload" }.to_owned(),
            blocked: self.blocked.clone(),
            ..Default::default()
        })
    }
}

/// Compresses a policy module. `None` if it exceeds [`POLICY_MODULE_SIZE_MAX`](crate::limits::POLICY_MODULE_SIZE_MAX).
#[must_use]
pub fn pack_module(module: &[u8]) -> Option<Bytes> {
    (module.len() <= POLICY_MODULE_SIZE_MAX).then(|| compress(module).map(Bytes::from))?
}

/// Returns a policy's module, decompressing it if needed. `None` if it is too large or corrupt.
#[must_use]
pub fn unpack_module(packed: &Bytes) -> Option<Bytes> {
    if packed.starts_with(&ZSTANDARD_MAGIC) {
        return decompress(packed, POLICY_MODULE_SIZE_MAX).map(Bytes::from);
    }
    (packed.len() <= POLICY_MODULE_SIZE_MAX).then(|| packed.clone())
}

/// The zstd magic number, which differs from WebAssembly's.
const ZSTANDARD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];

/// Headers of a quarantined event: its destination and the reason.
const QUARANTINE_HEADERS: [&str; 2] = ["arqonbus-quarantine-from", "arqonbus-quarantine-reason"];

/// The quarantined events of a batch, for [`QUARANTINE_TOPIC`], or `None` if there are none. `from` is the partition
/// they were sent to.
#[must_use]
pub fn quarantined(from: &str, batch: &Batch, blocked: &[wire::BlockedRecord]) -> Option<Batch> {
    let mut selected = blocked.iter().filter(|blocked| blocked.quarantined).peekable();
    let mut builder = BatchBuilder::new();
    let read = records(batch, |index, record| {
        if let Some(blocked) = selected.next_if(|blocked| blocked.record == index) {
            let plain = record.to_record();
            let mut marked = plain.clone();
            let values = [from.to_owned(), blocked.reasons.join("; ")];
            marked.headers.extend(QUARANTINE_HEADERS.into_iter().map(str::to_owned).zip(values));
            let limit = RecordLimit::of_stored(&plain.parts());
            builder.push_within(if marked.parts().check_within(limit).is_ok() { &marked } else { &plain }, limit)?;
        }
        Ok::<_, DecodeError>(())
    });
    (read.is_ok() && builder.record_count() > 0).then(|| builder.build(Compression::None, None))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_depends_on_the_settings() {
        let policy = |entrypoint: &str, input: PolicyInput| {
            let hash = vec![0, 255].into();
            policy_fingerprint(&PolicyState {
                hash,
                entrypoint: entrypoint.into(),
                input: input.into(),
                ..Default::default()
            })
        };
        assert_eq!(policy("a/deny", PolicyInput::Payload), "00ff payload a/deny");
        assert_ne!(policy("a/deny", PolicyInput::Event), policy("a/deny", PolicyInput::Payload));
    }

    #[test]
    fn trailing_star_matches_a_prefix() {
        let cases = [
            ("a.jobs", "a.jobs", true),
            ("a.*", "a.jobs", true),
            ("*", "x", true),
            ("a", "a.jobs", false),
            ("a.*", "b.a", false),
        ];
        for (pattern, topic, matches) in cases {
            assert_eq!(fits(pattern, topic), matches, "{pattern} {topic}");
        }
    }

    #[test]
    fn a_refusal_names_the_first_event_and_lists_all() {
        let blocked = |record: u32, quarantined| wire::BlockedRecord {
            record,
            reasons: vec!["6 V".into()],
            quarantined,
            code: 0,
        };
        let verdict = BatchVerdict { blocked: vec![blocked(2, false), blocked(5, true)], ..Default::default() };
        let error = verdict.refusal("pulse").unwrap();
        assert_eq!(error.message, r#"policy "pulse" blocks event 2 of the batch: 6 V; and 1 more"#);
        assert_eq!((error.code(), error.blocked.len()), (ErrorCode::PolicyBlocked, 2));
        let unevaluated =
            BatchVerdict::unevaluated(&PolicyState::default(), 3, "it takes too long").refusal("pulse").unwrap();
        assert!(unevaluated.message.ends_with("blocks the batch: it takes too long") && unevaluated.blocked.is_empty());
        assert!(BatchVerdict::default().refusal("pulse").is_none());
    }
}
