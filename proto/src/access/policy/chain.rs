//! The evaluation of all policies of a topic, one after another.

use std::{collections::BTreeMap, sync::Arc};

use super::{BatchVerdict, policy_fingerprint};
use crate::{
    Batch,
    wire::{BlockedRecord, PolicyState, Verdict},
};

/// A fingerprint of these policies in this order.
#[must_use]
pub fn chain_fingerprint(policies: &[Arc<PolicyState>]) -> String {
    policies.iter().map(|policy| policy_fingerprint(policy)).collect::<Vec<_>>().join("\n")
}

/// Evaluates each policy on the batch as the earlier ones have redacted it. An event gets the strictest of its
/// verdicts, and blocking is stricter than quarantining.
///
/// Also returns the name of the policy that a refusal should name.
pub async fn evaluate_chain<F: Future<Output = BatchVerdict>>(
    policies: Vec<Arc<PolicyState>>,
    batch: Batch,
    evaluate: impl Fn(Arc<PolicyState>, Batch) -> F,
) -> (BatchVerdict, String) {
    let mut combined = BatchVerdict::default();
    let mut blocked = BTreeMap::<u32, (BlockedRecord, String)>::new();
    let mut redacted_by = String::new();
    for policy in policies {
        let name = policy.name.clone();
        let input = combined.batch.clone().unwrap_or_else(|| batch.clone());
        let verdict = evaluate(policy, input).await;
        if verdict.is_deferred || verdict.unevaluated.is_some() {
            return (verdict, name);
        }
        for event in verdict.blocked {
            if blocked.get(&event.record).is_none_or(|(known, _)| known.quarantined && !event.quarantined) {
                blocked.insert(event.record, (event, name.clone()));
            }
        }
        combined.verdicts.extend(verdict.verdicts);
        if verdict.batch.is_some() {
            combined.batch = verdict.batch;
            redacted_by = name;
        }
    }
    let Some(blocked_by) = blocked.values().next().map(|(_, name)| name.clone()) else {
        return (combined, redacted_by);
    };
    // The remaining events will be resent. A rejected one is reported once, by the policy whose verdict it gets.
    combined.verdicts.retain_mut(|summary| {
        let verdict = summary.verdict();
        let is_reported = |(event, policy): &&(BlockedRecord, String)| {
            *policy == summary.policy && verdict == if event.quarantined { Verdict::Quarantine } else { Verdict::Block }
        };
        summary.count = blocked.values().filter(is_reported).count() as u32;
        summary.count > 0
    });
    combined.blocked = blocked.into_values().map(|(event, _)| event).collect();
    (combined, blocked_by)
}
