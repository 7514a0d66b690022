//! Streams: audio, frames or traces, stored as numbered chunks in a topic.
//!
//! ```text
//!   type          header arqonbus-stream-number    meaning
//!   stream_start                                   a writer starts; with arqonbus-stream-resumed, it resumes
//!   stream_chunk  chunk number, from 0             content
//!   stream_end    count of numbers assigned        with arqonbus-stream-error, the writer aborted
//! ```
//!
//! Every event has the stream id as its key and carries the stream's schema and headers, so a reader can start
//! anywhere. The producer id is derived from the stream id. A new writer therefore fences the previous one with its
//! first event, and a resuming writer finds the last chunk without decoding other streams' events.

mod newest;
mod reader;
mod resume;
mod writer;

pub use reader::{StreamItem, StreamReader, StreamReaderOptions};
pub use writer::{StreamOptions, StreamWriter};

use arqon_proto::{TopicClass, job_id_stamp, limits, wire};

use crate::error::Error;

const NUMBER_HEADER: &str = "arqonbus-stream-number";
const RESUMED_HEADER: &str = "arqonbus-stream-resumed";
const ERROR_HEADER: &str = "arqonbus-stream-error";
/// The prefix of reserved header names.
const PREFIX: &str = "arqonbus-stream-";

/// # Errors
/// [`Error::Invalid`] if the id is empty or too long, or the topic is not a streams topic.
fn check(topic: &wire::TopicDescription, id: &str) -> Result<(), Error> {
    if id.is_empty() || id.len() > limits::KEY_SIZE_MAX {
        return Err(Error::invalid(
            "stream",
            format!("id has {} bytes, it must have 1 to {}", id.len(), limits::KEY_SIZE_MAX),
        ));
    }
    check_topic(topic)
}

fn check_topic(topic: &wire::TopicDescription) -> Result<(), Error> {
    if topic.class == TopicClass::Streams.name() {
        return Ok(());
    }
    let reason =
        format!("{:?} has class {}; streams need a streams topic, such as lab.streams", topic.topic, topic.class);
    Err(Error::invalid("topic", reason))
}

/// The producer id that every writer of the stream uses.
fn producer_id(id: &str) -> [u8; 16] {
    job_id_stamp(id)
}

/// The partitions that may hold a stream, current mapping first. A stream stays in its partition when others are added.
fn candidate_partitions(topic: &wire::TopicDescription, id: &str) -> Vec<u32> {
    let count = (topic.partitions.len() as u32).max(1);
    let first = match topic.first_partition_count {
        0 => count,
        first => first.min(count),
    };
    let mut candidate_partitions = Vec::new();
    for partition in (first..=count).rev().map(|count| topic.partitioner().partition_of(id.as_bytes(), count)) {
        if !candidate_partitions.contains(&partition) {
            candidate_partitions.push(partition);
        }
    }
    candidate_partitions
}
