//! The history of client requests and responses, in order.

use std::sync::Arc;

use antidote::{Mutex, MutexGuard};

use crate::{system::now_ns, trace};

/// A partition of a topic.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopicPartition {
    /// Name of the topic.
    pub topic: String,
    /// Number of the partition.
    pub partition: u32,
}

/// One delivery of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lease {
    /// The job's offset.
    pub offset: u64,
    /// Delivery number, from 1, whether or not work on it started.
    pub attempt: u32,
}

/// A client's action or observation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fact {
    /// A producer starts sending a value.
    Sent,
    /// The value was acknowledged at this offset.
    Acked(u64),
    /// The value may or may not have been written.
    Unknown(String),
    /// The value was definitely not written, and the producer does not retry it.
    Rejected(String),
    /// A reader received the value at this offset.
    Read(u64),
    /// A reader received bytes at this offset that no producer sent.
    ReadGarbage(u64),
    /// A linearizable read of the log's end. Fields: start time in ns, and end offset.
    Tail(u64, u64),
    /// A worker leased a job until at least this time in ns; 0 if unknown.
    Leased(Lease, u64),
    /// A lease was renewed until at least this time in ns.
    Renewed(Lease, u64),
    /// A worker starts to ack or nack a job. The lease may end at any time from now on.
    Settling(Lease),
    /// A worker's acknowledgement was confirmed.
    Settled(Lease),
    /// A worker learned that the job at this offset has its result stored.
    Completed(u64),
    /// A reader failed with an error that must never occur.
    ReaderFailed(String),
}

impl Fact {
    /// The lease that the fact concerns, if any.
    #[must_use]
    pub fn lease(&self) -> Option<Lease> {
        match self {
            Self::Leased(lease, _) | Self::Renewed(lease, _) | Self::Settling(lease) | Self::Settled(lease) => {
                Some(*lease)
            }
            _ => None,
        }
    }

    /// Returns the variant number, numeric fields and text for the trace hash.
    fn parts(&self) -> ([u64; 4], &str) {
        let of_lease = |kind, lease: &Lease, until_ns| [kind, lease.offset, u64::from(lease.attempt), until_ns];
        match self {
            Self::Sent => ([0; 4], ""),
            Self::Acked(offset) => ([1, *offset, 0, 0], ""),
            Self::Unknown(reason) => ([2, 0, 0, 0], reason),
            Self::Rejected(reason) => ([3, 0, 0, 0], reason),
            Self::Read(offset) => ([4, *offset, 0, 0], ""),
            Self::ReadGarbage(offset) => ([5, *offset, 0, 0], ""),
            Self::Tail(begun_ns, end) => ([6, *begun_ns, *end, 0], ""),
            Self::Leased(lease, until_ns) => (of_lease(7, lease, *until_ns), ""),
            Self::Renewed(lease, until_ns) => (of_lease(8, lease, *until_ns), ""),
            Self::Settling(lease) => (of_lease(9, lease, 0), ""),
            Self::Settled(lease) => (of_lease(10, lease, 0), ""),
            Self::Completed(offset) => ([11, *offset, 0, 0], ""),
            Self::ReaderFailed(reason) => ([12, 0, 0, 0], reason),
        }
    }
}

/// One entry of the history.
#[derive(Clone, Debug)]
pub struct Event {
    /// Simulated time in ns.
    pub at_ns: u64,
    /// Client id.
    pub client: u64,
    /// The topic and partition.
    pub topic_partition: TopicPartition,
    /// The value, unique within its topic; 0 if there is none.
    pub value: u64,
    /// What happened.
    pub fact: Fact,
}

/// The history, shared by all clients of a run.
#[derive(Clone, Default)]
pub struct History(Arc<Mutex<Vec<Event>>>);

impl History {
    /// Appends an event.
    pub fn record(&self, client: u64, topic_partition: &TopicPartition, value: u64, fact: Fact) {
        let ([kind, first, second, third], words) = fact.parts();
        let numbers = [client, u64::from(topic_partition.partition), value, kind, first, second, third];
        trace::event_with(&[&topic_partition.topic, words], &numbers, || {
            format!("client {client} {}/{} {value}: {fact:?}", topic_partition.topic, topic_partition.partition)
        });
        self.lock().push(Event { at_ns: now_ns(), client, topic_partition: topic_partition.clone(), value, fact });
    }

    /// Locks and returns all events so far.
    pub fn lock(&self) -> MutexGuard<'_, Vec<Event>> {
        self.0.lock()
    }
}

/// The 16-byte pattern that a payload repeats: the value followed by a hash of it.
fn unit(value: u64) -> [u8; 16] {
    let mixed = value.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    (u128::from(mixed) << 64 | u128::from(value)).to_le_bytes()
}

/// Encodes `value` as a payload of `size` bytes, at least 16.
#[must_use]
pub fn encode(value: u64, size: usize) -> Vec<u8> {
    let unit = unit(value);
    let size = size.max(unit.len());
    let mut out = unit.repeat(size.div_ceil(unit.len()));
    out.truncate(size);
    out
}

/// Decodes a payload's value, or returns `None` if any byte is corrupt.
#[must_use]
pub fn decode(payload: &[u8]) -> Option<u64> {
    let value = u64::from_le_bytes(payload.get(..8)?.try_into().ok()?);
    let unit = unit(value);
    let is_intact = payload.chunks(unit.len()).all(|part| *part == unit[..part.len()]);
    (is_intact && payload.len() >= unit.len()).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_round_trip_and_corruption_is_detected() {
        for (value, size) in [(7, 0), (7, 16), (u64::MAX, 17), (1 << 40, 600)] {
            let payload = encode(value, size);
            assert_eq!((payload.len(), decode(&payload)), (size.max(16), Some(value)));
            for at in 0..payload.len() {
                let mut changed = payload.clone();
                changed[at] ^= 4;
                assert_eq!(decode(&changed), None, "byte {at} of {size}");
            }
            assert_eq!(decode(&payload[..15]), None, "truncated payload of {size}");
        }
    }
}
