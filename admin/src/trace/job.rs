//! Follows a job to its result or its dead letter, and from there to the job that `dead retry` created.

use arqon_proto::wire::{self, frame::Body};
use arqon_proto::{Batch, DecodeError, decode_stamps};
use arqon_sdk::{Client, From};

use super::EventPosition;
use crate::{CLOCK_SKEW_MS, Error};

/// The position and time of a dead letter.
#[derive(Clone, Debug)]
pub struct DeadLetter {
    pub position: EventPosition,
    pub time_ms: u64,
}

/// Finds the dead letter of the job that was published at `job`, if it is still retained.
///
/// # Errors
/// The jobs topic or its dead-letter topic cannot be read.
pub async fn find_dead_letter(client: &Client, job: &EventPosition) -> Result<Option<DeadLetter>, Error> {
    let topic = format!("{}.dead", job.topic);
    let partition_count = client.describe_topic(&topic).await?.partitions.len().max(1) as u32;
    caused_by(client, job, (&topic, job.partition % partition_count), 0, &|_| true).await
}

/// Finds the job that retrying `dead_letter` created. It is in the same partition as the original `job`.
///
/// # Errors
/// The jobs topic or its dead-letter topic cannot be read.
pub async fn find_retry(
    client: &Client,
    dead_letter: &DeadLetter,
    job: &EventPosition,
) -> Result<Option<EventPosition>, Error> {
    // An open dead letter has no retry, which saves a scan of the jobs. A Shield cannot list dead letters.
    let letters = client.dead_letters(&job.topic).await;
    if letters.is_ok_and(|letters| letters.is_open(dead_letter.position.partition, dead_letter.position.offset)) {
        return Ok(None);
    }
    let since_ms = dead_letter.time_ms.saturating_sub(CLOCK_SKEW_MS);
    let retry = caused_by(client, &dead_letter.position, (&job.topic, job.partition), since_ms, &|_| true).await?;
    Ok(retry.map(|job| job.position))
}

/// Selects among the events that have the same cause, by the group, operator or replay that wrote them.
pub type SourceFilter<'a> = &'a (dyn Fn(&wire::StampSource) -> bool + Sync);

/// Finds the first result of the job that was published at `job`, among those written to `topic` after `since_ms`.
///
/// # Errors
/// The jobs topic cannot be described, or `topic` cannot be read.
pub async fn find_result(
    client: &Client,
    job: &EventPosition,
    topic: &str,
    since_ms: u64,
    is_wanted: SourceFilter<'_>,
) -> Result<Option<EventPosition>, Error> {
    let result = caused_by(client, job, (topic, job.partition), since_ms.saturating_sub(CLOCK_SKEW_MS), is_wanted);
    Ok(result.await?.map(|result| result.position))
}

/// The first event of a partition whose cause is `cause`. The leader filters the batches.
async fn caused_by(
    client: &Client,
    cause: &EventPosition,
    (topic, partition): (&str, u32),
    since_ms: u64,
    is_wanted: SourceFilter<'_>,
) -> Result<Option<DeadLetter>, Error> {
    let source = client.describe_topic(&cause.topic).await?;
    let malformed = |error: DecodeError| Error::failed(error).at(format_args!("{topic}/{partition}"));
    let mut offset = client.list_offsets(topic, partition, From::Time(since_ms)).await?;
    let mut end = u64::MAX;
    while offset < end {
        let fetch =
            wire::Fetch { topic: topic.into(), partition, offset, jobs: vec![cause.offset], ..Default::default() };
        let (Body::Fetched(fetched), mut bytes) = client.request(Body::Fetch(fetch), Vec::new()).await? else { break };
        while !bytes.is_empty() {
            let batch = Batch::split_from(&mut bytes).map_err(malformed)?;
            let stamps = decode_stamps(&batch.stamps, batch.header.record_count).map_err(malformed)?;
            let index = stamps.iter().flat_map(|stamps| stamps.iter()).position(|stamp| {
                source.is_named_by(&stamp.source.topic, &stamp.source.topic_id)
                    && (stamp.source.partition, stamp.first.unwrap_or(stamp.offset)) == (cause.partition, cause.offset)
                    && is_wanted(stamp.source)
            });
            if let Some(index) = index {
                let position =
                    EventPosition { topic: topic.into(), partition, offset: batch.header.base_offset.0 + index as u64 };
                return Ok(Some(DeadLetter { position, time_ms: batch.header.time_ms }));
            }
        }
        if fetched.next <= offset {
            break;
        }
        (offset, end) = (fetched.next, end.min(fetched.committed));
    }
    Ok(None)
}
