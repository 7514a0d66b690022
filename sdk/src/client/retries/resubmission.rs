//! Submits the retries of one phase. The client publishes those of failed jobs, and the broker those of dead letters.

use std::collections::BTreeMap;

use arqon_proto::{APP_VERSION_HEADER, DELAY_HEADER, DUE_HEADER, EXPIRES_HEADER, wire};

use super::{DeadLetter, FailedJobs, Phase};
use crate::{
    client::refusals::{RetryKind, Tally},
    error::Error,
    event::NewEvent,
    large_payload,
    producer::{Producer, ProducerOptions},
};

const DEAD_REASON_HEADER: &str = "arqonbus-dead-reason";

/// The partition and original offset of a run, and a copy of its job.
type Retry = ((u32, u64), NewEvent);

pub(super) struct Resubmission<'a> {
    selection: &'a FailedJobs,
    phase: &'a Phase,
    producer: Producer,
    queue: wire::TopicDescription,
    tally: &'a mut Tally,
}

impl<'a> Resubmission<'a> {
    pub(super) async fn new(selection: &'a FailedJobs, phase: &'a Phase, tally: &'a mut Tally) -> Result<Self, Error> {
        let producer = selection.client.producer(phase.topic.as_str(), ProducerOptions::default()).await?;
        let queue = selection.client.describe_topic(&phase.topic).await?;
        Ok(Self { selection, phase, producer, queue, tally })
    }

    /// Ordered dead letters are merged with the failed jobs, so that a key's retries have the order of their runs.
    pub(super) async fn run(mut self) -> Result<(), Error> {
        let phase = self.phase;
        let (mut ordered, mut unordered): (Vec<DeadLetter>, Vec<_>) =
            phase.dead_letters.iter().partition(|letter| letter.is_ordered);
        unordered.sort_by_key(|letter| (letter.partition, letter.is_pinned));
        self.retry_dead_letters(&unordered).await?;

        ordered.sort_by_key(|letter| letter.run);
        let mut remaining = ordered.as_slice();
        for (&partition, offsets) in &phase.failed {
            let mut next = 0;
            while let Some((first, _)) = offsets.range(next..).next() {
                let jobs;
                (jobs, next) = self.selection.read(&phase.topic, partition, *first, offsets).await?;
                let mut pending = Vec::new();
                for (offset, job) in jobs {
                    let run = (partition, offsets[&offset]);
                    let earlier;
                    (earlier, remaining) = remaining.split_at(remaining.partition_point(|letter| letter.run < run));
                    if !earlier.is_empty() {
                        self.publish(std::mem::take(&mut pending)).await?;
                        self.retry_dead_letters(earlier).await?;
                    }
                    pending.push((run, job));
                }
                self.publish(pending).await?;
            }
        }
        self.retry_dead_letters(remaining).await
    }

    async fn retry_dead_letters(&mut self, letters: &[DeadLetter]) -> Result<(), Error> {
        let FailedJobs { client, live, .. } = self.selection;
        let route = |letter: &DeadLetter| (letter.partition, *live && letter.is_pinned);
        let chunks = Vec::from_iter(letters.chunk_by(|one, other| route(one) == route(other)));
        for chunk in chunks {
            let (partition, loses_pin) = route(&chunk[0]);
            if loses_pin {
                self.publish_unpinned(partition, chunk).await?;
            }
            let offsets = BTreeMap::from([(partition, chunk.iter().map(|letter| letter.offset).collect())]);
            self.tally.add(client.handle_dead_letters_at(&self.phase.topic, &offsets, true).await)?;
        }
        Ok(())
    }

    /// The broker's own retry would keep their pins. It then finds them retried, and only closes them.
    async fn publish_unpinned(&mut self, partition: u32, letters: &[DeadLetter]) -> Result<(), Error> {
        let runs: BTreeMap<_, _> = letters.iter().map(|letter| (letter.offset, letter.run)).collect();
        let mut next = 0;
        while let Some((first, _)) = runs.range(next..).next() {
            let records;
            (records, next) = self.selection.read(&self.phase.dead_topic, partition, *first, &runs).await?;
            let mut retries = Vec::new();
            for (offset, mut job) in records {
                job.headers.retain(|(name, _)| name != DEAD_REASON_HEADER);
                retries.push((runs[&offset], job));
            }
            self.publish(retries).await?;
        }
        Ok(())
    }

    async fn publish(&mut self, retries: Vec<Retry>) -> Result<(), Error> {
        let mut by_kind = BTreeMap::<RetryKind, Vec<_>>::new();
        for (run, job) in retries {
            by_kind.entry(RetryKind::of(&job, run.0, &self.queue)).or_default().push((run, job));
        }
        for retries in by_kind.into_values() {
            self.publish_together(retries).await?;
        }
        Ok(())
    }

    async fn publish_together(&mut self, retries: Vec<Retry>) -> Result<(), Error> {
        let FailedJobs { client, live, timed, .. } = self.selection;
        let topic = &self.phase.topic;
        let mut deliveries = Vec::new();
        for ((partition, offset), mut job) in retries {
            job.headers.retain(|(name, _)| !live || name != APP_VERSION_HEADER);
            let time_headers = [DELAY_HEADER, DUE_HEADER, EXPIRES_HEADER];
            let times: Vec<_> = job.headers.extract_if(.., |(name, _)| time_headers.contains(&name.as_str())).collect();
            let again = large_payload::renew_artifacts(&client.session, topic, job).await?;
            let mut again = again.retry_of((topic, partition, offset));
            if timed.contains(&(topic.clone(), partition, offset)) {
                again.headers.extend(times);
            }
            deliveries.push((partition, offset, self.producer.send(again).await?));
        }
        for (partition, offset, delivery) in deliveries {
            let mut outcome = delivery.await.map(|receipt| u64::from(!receipt.is_duplicate()));
            if let Err(Error::Server { code: wire::ErrorCode::PolicyBlocked, message, .. }) = &mut outcome {
                *message = format!("cannot retry job {topic}/{partition}/{offset}: {message}");
            }
            self.tally.add(outcome)?;
        }
        Ok(())
    }
}
