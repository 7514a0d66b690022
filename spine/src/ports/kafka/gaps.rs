//! When a gap in an idempotent producer's sequences is reported.
//!
//! If a batch fails, for example because the new leader is not ready yet, the batches that are in flight behind it find a
//! gap. When librdkafka hears of a gap, it starts a new epoch and resends the unacknowledged batches of all partitions,
//! which duplicates those that were stored. So the first response is a retriable error. A client that still has the
//! missing batch sends that first, and only one that does not is told of the gap.
//!
//! The same holds for a producer that the partition does not know, and whose sequence is above 0. It may have been forgotten,
//! or its first batch may have failed, even on another node. It continues with the batch that it resends first.
//! Because a retry can reorder the sends of KafkaJS, none is asked for if no earlier batch can be open.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    time::Duration,
};

use arqon_kafka::Code;
use arqon_proto::ProducerStamp;

/// After this time no client has a batch open at the previous leader. By default, clients refresh their metadata within
/// 5 minutes, and give up on a batch within 5 more.
const LEADER_SETTLED: Duration = Duration::from_secs(600);
/// Kafka's sequences wrap around at this value.
const SEQUENCE_COUNT: u64 = 1 << 31;

/// Identifies a partition across re-creations of its topic.
pub(super) fn partition_key(topic: &str, index: u32) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one((topic, index))
}

/// The state of one connection. Partitions are named by their Raft group.
#[derive(Default)]
pub(super) struct Gaps {
    /// The partitions in which the first batch of a producer has failed.
    failed_starts: BTreeSet<u64>,
    /// The highest sequence that has found a gap since the partition's last other outcome.
    deferred: BTreeMap<u64, u64>,
    /// The last batch that was sent to each partition, if its producer was unknown. The next batch removes it.
    pub unknown: BTreeMap<u64, ProducerStamp>,
    /// For each [`partition_key`] that was written to, the batch that follows the last acknowledged one.
    expected: BTreeMap<u64, Option<ProducerStamp>>,
    /// Whether any batch was refused before it reached its partition.
    pub has_refusals: bool,
}

impl Gaps {
    /// Whether all earlier batches of the producer are settled, given how long this node has led the partition.
    pub(super) fn is_oldest_open(&self, key: u64, sent: ProducerStamp, led_for: Duration) -> bool {
        let position = |it: ProducerStamp| (it.id, it.epoch, it.base_sequence % SEQUENCE_COUNT);
        sent.base_sequence > 0
            && match self.expected.get(&key) {
                Some(expected) => expected.map(position) == Some(position(sent)),
                None => !self.has_refusals && led_for >= LEADER_SETTLED,
            }
    }

    pub(super) fn record_sent(&mut self, key: u64) {
        self.expected.entry(key).or_default();
    }

    pub(super) fn record_acknowledged(&mut self, key: u64, next: ProducerStamp) {
        self.expected.insert(key, Some(next));
    }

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
    fn a_forgotten_producer_needs_no_retry_unless_an_earlier_batch_may_be_open() {
        let at = |base_sequence| ProducerStamp { id: [1; 16], epoch: 0, base_sequence };
        let mut gaps = Gaps::default();
        assert!(!gaps.is_oldest_open(1, at(7), Duration::ZERO));
        assert!(gaps.is_oldest_open(1, at(7), LEADER_SETTLED));
        gaps.record_sent(1);
        assert!(!gaps.is_oldest_open(1, at(8), LEADER_SETTLED));
        gaps.record_acknowledged(1, at(SEQUENCE_COUNT + 8));
        assert!(gaps.is_oldest_open(1, at(8), Duration::ZERO));
        assert!(!gaps.is_oldest_open(1, at(9), LEADER_SETTLED));
        gaps.has_refusals = true;
        assert!(!gaps.is_oldest_open(2, at(7), LEADER_SETTLED));
    }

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
