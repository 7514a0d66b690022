//! The hashes that map a key to a partition.

use std::str::FromStr;

use crate::{partition_of, wire::Partitioner};

impl Partitioner {
    /// What a client asks for when it creates a topic. An artifacts topic always uses xxh3.
    #[must_use]
    pub fn of_new_topic(has_artifacts: bool) -> Self {
        if has_artifacts { Self::Xxh3 } else { Self::Murmur2 }
    }

    /// The partition of `key` in a topic with `count` partitions.
    #[must_use]
    pub fn partition_of(self, key: &[u8], count: u32) -> u32 {
        match self {
            Self::Xxh3 => partition_of(key, count),
            Self::Murmur2 => (murmur2(key) & 0x7fff_ffff) % count.max(1),
        }
    }

    /// The name in settings and on command lines.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Xxh3 => "xxh3",
            Self::Murmur2 => "murmur2",
        }
    }
}

impl FromStr for Partitioner {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let named = [Self::Xxh3, Self::Murmur2].into_iter().find(|partitioner| partitioner.name() == name);
        named.ok_or_else(|| format!("unknown partitioner \"{name:.40}\"; use xxh3 or murmur2"))
    }
}

/// The 32-bit `MurmurHash2` with Kafka's seed.
fn murmur2(key: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    const FACTOR: u32 = 0x5bd1_e995;
    let mut hash = SEED ^ key.len() as u32;
    for chunk in key.chunks(4) {
        let word = chunk.iter().rfold(0, |word, byte| (word << 8) | u32::from(*byte));
        hash = if chunk.len() == 4 {
            let word = word.wrapping_mul(FACTOR);
            hash.wrapping_mul(FACTOR) ^ (word ^ (word >> 24)).wrapping_mul(FACTOR)
        } else {
            (hash ^ word).wrapping_mul(FACTOR)
        };
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(FACTOR);
    hash ^ (hash >> 15)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The expected partitions were computed by kafka-python 3.0.13.
    #[test]
    fn murmur2_matches_kafka_clients() {
        let keys = ["", "a", "21", "abc", "four", "foobar", "größe€", "a-little-bit-long-string"];
        assert_eq!(
            keys.map(|key| Partitioner::Murmur2.partition_of(key.as_bytes(), 1_000)),
            [681, 524, 340, 107, 654, 166, 888, 112]
        );
    }
}
