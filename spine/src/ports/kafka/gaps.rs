//! When a gap in an idempotent producer's sequences is reported.
//!
//! If a batch fails, for example because the new leader is not ready yet, the batches that are in flight behind it find a
//! gap. When librdkafka hears of a gap, it starts a new epoch and resends the unacknowledged batches of all partitions,
//! which duplicates those that were stored. So the first response is a retriable error. A client that still has the
//! missing batch sends that first, and only one that does not is told of the gap.
//!
//! The same holds for a producer that the partition does not know, and whose sequence is above 0. It may have been forgotten,
//! or its first batch may have failed, even on another node. It continues with the batch that it resends first.

use std::collections::{BTreeMap, BTreeSet};

use arqon_kafka::Code;
use arqon_proto::ProducerStamp;

/// The state of one connection. Partitions are named by their Raft group.
#[derive(Default)]
pub(super) struct Gaps {
    /// The partitions in which the first batch of a producer has failed.
    failed_starts: BTreeSet<u64>,
    /// The highest sequence that has found a gap since the partition's last other outcome.
    deferred: BTreeMap<u64, u64>,
    /// The last batch that was sent to each partition, if its producer was unknown. The next batch removes it.
    pub unknown: BTreeMap<u64, ProducerStamp>,
}

impl Gaps {
    /// Whether an unknown producer has gone back to its oldest open batch. `previous` was removed from [`Self::unknown`].
    pub(super) fn may_resume(&mut self, group: u64, previous: Option<ProducerStamp>, sent: ProducerStamp) -> bool {
        if sent.base_sequence == 0 {
            return false;
        }
        self.unknown.insert(group, sent);
        previous.is_some_and(|it| (it.id, it.epoch) == (sent.id, sent.epoch) && sent.base_sequence <= it.base_sequence)
    }

    /// The code to send for a batch whose write ended with `code`. It is called in request order.
    pub(super) fn response(&mut self, group: u64, sequence: Option<u64>, mut code: Code) -> Code {
        match code {
            Code::None => _ = self.failed_starts.remove(&group),
            _ if sequence == Some(0) => _ = self.failed_starts.insert(group),
            // Only an exclusive queue reports this, and here the producer has not expired. An expiry is never deferred,
            // because librdkafka survives it only on a batch's first attempt.
            Code::UnknownProducerId if self.failed_starts.contains(&group) => code = Code::OutOfOrderSequenceNumber,
            _ => {}
        }
        match sequence.filter(|_| code == Code::OutOfOrderSequenceNumber) {
            Some(sequence) if self.deferred.get(&group).is_none_or(|highest| sequence > *highest) => {
                self.deferred.insert(group, sequence);
                return Code::NotEnoughReplicas;
            }
            Some(_) => {}
            None => _ = self.deferred.remove(&group),
        }
        code
    }
}

#[cfg(test)]
mod tests {
    use arqon_kafka::Code::{NotEnoughReplicas, NotLeaderOrFollower, OutOfOrderSequenceNumber, UnknownProducerId};

    use super::*;

    #[test]
    fn batches_behind_a_failed_one_are_retried_however_often_it_fails() {
        for (first, gap) in [(0, UnknownProducerId), (7, OutOfOrderSequenceNumber)] {
            let mut gaps = Gaps::default();
            for _ in 0..3 {
                assert_eq!(gaps.response(1, Some(first), NotLeaderOrFollower), NotLeaderOrFollower);
                assert_eq!([1, 2].map(|later| gaps.response(1, Some(first + later), gap)), [NotEnoughReplicas; 2]);
            }
            assert_eq!(gaps.response(1, Some(first + 1), gap), OutOfOrderSequenceNumber);
        }
    }
}
