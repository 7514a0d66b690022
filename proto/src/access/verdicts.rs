//! Aggregates verdicts before they are reported: repeated blocks become one entry with a count.

use std::collections::BTreeMap;

use crate::wire::Verdicts;

/// Maximum per-batch entries. Beyond this, allowed batches are aggregated too.
const ENTRY_COUNT_MAX: usize = 10_000;
/// Different reasons in one entry, and their length in bytes.
const REASON_COUNT_MAX: usize = 10;
const REASON_SIZE_MAX: usize = 300;

/// Aggregation key: location, policy and verdict.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    topic: String,
    partition: u32,
    policy: String,
    hash: Vec<u8>,
    verdict: i32,
    reasons: Vec<String>,
    shadow: bool,
    /// Set for a batch that is reported individually.
    offset: Option<u64>,
}

/// Verdicts of one tenant's policies.
#[derive(Debug, Default)]
pub struct VerdictSums(BTreeMap<Key, Verdicts>);

impl VerdictSums {
    /// Adds the verdicts of one or more batches.
    pub fn add(&mut self, mut verdicts: Verdicts) {
        verdicts.reasons.truncate(REASON_COUNT_MAX);
        for reason in &mut verdicts.reasons {
            reason.truncate(reason.floor_char_boundary(REASON_SIZE_MAX));
        }
        verdicts.batch_count = verdicts.batch_count.max(1);
        verdicts.first_offset = verdicts.first_offset.filter(|_| self.0.len() < ENTRY_COUNT_MAX);
        let key = Key {
            topic: verdicts.topic.clone(),
            partition: verdicts.partition,
            policy: verdicts.policy.clone(),
            hash: verdicts.hash.to_vec(),
            verdict: verdicts.verdict,
            reasons: verdicts.reasons.clone(),
            shadow: verdicts.shadow,
            offset: verdicts.first_offset,
        };
        let known =
            self.0.entry(key).or_insert_with(|| Verdicts { count: 0, fuel: 0, batch_count: 0, ..verdicts.clone() });
        known.count = known.count.saturating_add(verdicts.count);
        known.fuel = known.fuel.saturating_add(verdicts.fuel);
        known.batch_count = known.batch_count.saturating_add(verdicts.batch_count);
    }

    /// All of them, by topic.
    pub fn into_verdicts(self) -> impl Iterator<Item = Verdicts> {
        self.0.into_values()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Verdict;

    #[test]
    fn repeated_blocks_are_aggregated_and_allowed_batches_are_reported_individually() {
        let verdicts = |verdict: Verdict, count, first_offset| Verdicts {
            verdict: verdict.into(),
            count,
            first_offset,
            ..Default::default()
        };
        let mut sums = VerdictSums::default();
        for offset in 0..1_000 {
            sums.add(verdicts(Verdict::Block, 2, None));
            if offset % 500 == 0 {
                sums.add(verdicts(Verdict::Allow, 3, Some(offset)));
            }
        }
        let sums_by_verdict: Vec<_> =
            sums.into_verdicts().map(|verdicts| (verdicts.verdict(), verdicts.count, verdicts.batch_count)).collect();
        assert_eq!(sums_by_verdict, [(Verdict::Allow, 3, 1), (Verdict::Allow, 3, 1), (Verdict::Block, 2_000, 1_000)]);
    }
}
