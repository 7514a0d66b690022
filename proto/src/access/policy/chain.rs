//! The evaluation of all policies of a topic, one after another.

use std::{collections::BTreeMap, sync::Arc};

use super::{BatchVerdict, changes::Changes, policy_fingerprint};
use crate::{
    Batch,
    wire::{BlockedRecord, PolicyState, Verdict, Verdicts},
};

/// A fingerprint of these policies in this order.
#[must_use]
pub fn chain_fingerprint(policies: &[Arc<PolicyState>]) -> String {
    policies.iter().map(|policy| policy_fingerprint(policy)).collect::<Vec<_>>().join("\n")
}

/// Evaluates each policy on the batch as the earlier ones have redacted it. Then, in reverse order, each evaluates the
/// events that have changed since it saw them, so that no policy can add what an earlier one forbids. An event gets the
/// strictest of its verdicts, and blocking is stricter than quarantining.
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
    // Each policy that has run once, with the batch as it has left it.
    let mut earlier = Vec::<(Arc<PolicyState>, Batch)>::new();
    let mut policies = policies.into_iter();
    loop {
        let current = combined.batch.clone().unwrap_or_else(|| batch.clone());
        let (name, verdict) = if let Some(policy) = policies.next() {
            let verdict = evaluate(policy.clone(), current.clone()).await;
            earlier.push((policy.clone(), verdict.batch.clone().unwrap_or(current)));
            (policy.name.clone(), verdict)
        } else if let Some((policy, seen)) = earlier.pop() {
            if combined.batch.is_none() || seen.records == current.records {
                continue;
            }
            let verdict = match Changes::between(&seen, &current) {
                Ok(None) => continue,
                Ok(Some((changes, part))) => changes.merge(&current, evaluate(policy.clone(), part).await),
                Err(error) => Err(error),
            };
            let verdict = verdict.unwrap_or_else(|error| {
                let reason = format!("a redacted event cannot be encoded: {error}");
                BatchVerdict::unevaluated(&policy, batch.header.record_count, reason)
            });
            (policy.name.clone(), verdict)
        } else {
            break;
        };
        if verdict.is_deferred || verdict.unevaluated.is_some() {
            return (verdict, name);
        }
        for event in verdict.blocked {
            if blocked.get(&event.record).is_none_or(|(known, _)| known.quarantined && !event.quarantined) {
                blocked.insert(event.record, (event, name.clone()));
            }
        }
        for summary in verdict.verdicts {
            let is_same = |known: &&mut Verdicts| known.policy == summary.policy && known.verdict == summary.verdict;
            match combined.verdicts.iter_mut().find(is_same) {
                Some(known) => {
                    known.fuel += summary.fuel;
                    known.reasons.extend(summary.reasons);
                    known.reasons.sort();
                    known.reasons.dedup();
                }
                None => combined.verdicts.push(summary),
            }
        }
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

#[cfg(test)]
mod tests {
    use std::{
        future::ready,
        pin::pin,
        task::{Context, Poll, Waker},
    };

    use super::*;
    use crate::{BatchBuilder, Compression, DecodeError, Record, records};

    fn batch_of(payloads: &[String]) -> Batch {
        let mut builder = BatchBuilder::new();
        for payload in payloads {
            builder.push(&Record { payload: payload.clone().into(), ..Record::default() }).unwrap();
        }
        builder.build(Compression::None, None)
    }

    fn payloads_of(batch: &Batch) -> Vec<String> {
        let mut payloads = Vec::new();
        records(batch, |_, record| {
            payloads.push(String::from_utf8_lossy(record.payload).into_owned());
            Ok::<_, DecodeError>(())
        })
        .unwrap();
        payloads
    }

    /// The policy `A>B` replaces A by B, and `!A` blocks A.
    fn evaluate(policy: &str, batch: &Batch) -> BatchVerdict {
        let payloads = payloads_of(batch);
        if let Some((from, to)) = policy.split_once('>') {
            let changed: Vec<_> = payloads.iter().map(|payload| payload.replace(from, to)).collect();
            return BatchVerdict { batch: (changed != payloads).then(|| batch_of(&changed)), ..Default::default() };
        }
        let blocked = (0..).zip(&payloads).filter(|(_, payload)| payload.contains(&policy[1..]));
        let blocked = blocked.map(|(record, _)| BlockedRecord { record, ..Default::default() }).collect();
        BatchVerdict { blocked, ..Default::default() }
    }

    fn run(policies: &[&str], payloads: &[&str]) -> (BatchVerdict, String) {
        let policy = |name: &&str| Arc::new(PolicyState { name: (*name).to_owned(), ..Default::default() });
        let payloads: Vec<String> = payloads.iter().map(ToString::to_string).collect();
        let chain = evaluate_chain(policies.iter().map(policy).collect(), batch_of(&payloads), |policy, batch| {
            ready(evaluate(&policy.name, &batch))
        });
        let Poll::Ready(outcome) = pin!(chain).poll(&mut Context::from_waker(Waker::noop())) else {
            panic!("it waits")
        };
        outcome
    }

    #[test]
    fn an_earlier_policy_blocks_what_a_later_one_adds() {
        let (verdict, policy) = run(&["!x", "s>x"], &["a", "b", "as"]);
        let blocked: Vec<_> = verdict.blocked.iter().map(|event| event.record).collect();
        assert_eq!((blocked, policy.as_str()), (vec![2], "!x"));
    }

    #[test]
    fn an_earlier_policy_redacts_what_a_later_one_adds() {
        let (verdict, _) = run(&["!y", "x>*", "s>x"], &["x", "as", "b"]);
        assert!(verdict.blocked.is_empty());
        assert_eq!(payloads_of(&verdict.batch.unwrap()), ["*", "a*", "b"]);
        assert_eq!(run(&["!y", "x>y", "s>x"], &["s"]).0.blocked.len(), 1, "the second redaction is checked too");
    }

    #[test]
    fn an_event_that_no_later_policy_changes_is_redacted_once() {
        let (verdict, _) = run(&["a>aa", "s>t"], &["a", "s"]);
        assert_eq!(payloads_of(&verdict.batch.unwrap()), ["aa", "t"]);
    }
}
