//! `max.message.bytes`, which limits a batch as the producer sent it, after compression.

use arqon_kafka::{Code, Refusal};
use arqon_proto::{RecordLimit, wire::TopicConfig};

/// Checks the size of a Kafka batch, and returns the limit of its records.
pub(super) fn check(topic: &TopicConfig, size: usize) -> Result<RecordLimit, Refusal> {
    let limit = topic.message_size_max;
    if limit > 0 && size > limit as usize {
        let problem = format!("the batch has {size} bytes, and max.message.bytes of {} is {limit}", topic.name);
        return Err(Code::MessageTooLarge.because(problem));
    }
    Ok(RecordLimit::stored(limit))
}
