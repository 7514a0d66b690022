//! Submits the retries of one phase. The client publishes those of failed jobs, and the broker those of dead letters.

use std::collections::{BTreeMap, BTreeSet};

use arqon_proto::{
    APP_VERSION_HEADER, DELAY_HEADER, DUE_HEADER, EXPIRES_HEADER, Feature, IN_ORDER_HEADER, RERUN_STEPS_HEADER,
    RETRY_OF_HEADER, wire,
};

use super::{DeadLetter, FailedJobs, Phase};
use crate::{
    client::refusals::Retried,
    error::Error,
    event::NewEvent,
    jobs::options::RerunSteps,
    large_payload,
    producer::{Producer, ProducerOptions},
};

const DEAD_REASON_HEADER: &str = "arqonbus-dead-reason";

/// The partition and original offset of a run, and a copy of its job.
type Retry = ((u32, u64), NewEvent);
type Runs = BTreeSet<(u32, u64)>;

/// Whether the retry of a run in `partition` would escape the order or the limits of its key there. It is then submitted to
/// the key's partition, where only its id names the run.
pub(super) fn must_follow_key(key: &[u8], is_ordered: bool, partition: u32, queue: &wire::TopicDescription) -> bool {
    let has_key_limits = queue.queue.as_ref().is_some_and(|it| it.key_concurrency > 0 || it.key_rate.is_some());
    let key_count = queue.key_partition_count();
    (is_ordered || has_key_limits)
        && !key.is_empty()
        && (1..key_count).contains(&queue.first_partition_count)
        && queue.partitioner().partition_of(key, key_count) != partition
}

pub(super) struct Resubmission<'a> {
    selection: &'a FailedJobs,
    phase: &'a Phase,
    producer: Producer,
    queue: wire::TopicDescription,
    retried: &'a mut Retried,
}

impl<'a> Resubmission<'a> {
    pub(super) async fn new(
        selection: &'a FailedJobs,
        phase: &'a Phase,
        retried: &'a mut Retried,
    ) -> Result<Self, Error> {
        let producer = selection.client.producer(phase.topic.as_str(), ProducerOptions::default()).await?;
        let queue = selection.client.describe_topic(&phase.topic).await?;
        Ok(Self { selection, phase, producer, queue, retried })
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

    /// The header's value, unless it is the default. A cluster without steps would pass it on to later retries.
    fn rerun_steps(&self) -> Option<&'static str> {
        let choice = self.selection.rerun_steps;
        (choice != RerunSteps::Safe && self.queue.format >= Feature::RecordedSteps.format()).then(|| choice.name())
    }

    async fn retry_dead_letters(&mut self, letters: &[DeadLetter]) -> Result<(), Error> {
        let FailedJobs { client, live, .. } = self.selection;
        let route = |letter: &DeadLetter| (letter.partition, *live && letter.is_pinned, letter.must_follow_key);
        let chunks = Vec::from_iter(letters.chunk_by(|one, other| route(one) == route(other)));
        for chunk in chunks {
            let (partition, loses_pin, must_follow_key) = route(&chunk[0]);
            let at = (self.phase.topic.as_str(), partition);
            let offsets = Vec::from_iter(chunk.iter().map(|letter| letter.offset));
            if loses_pin || must_follow_key || self.rerun_steps().is_some() {
                let refused = self.publish_copies(partition, chunk).await?;
                let published = chunk.iter().filter(|letter| !refused.contains(&letter.run));
                let offsets = Vec::from_iter(published.map(|letter| letter.offset));
                let mut closed = Retried::default();
                // The broker finds a linked retry by itself, and only closes the dead letter.
                client.handle_dead_letters_in(at, &offsets, !must_follow_key, &mut closed).await?;
                closed.into_count()?;
            } else {
                client.handle_dead_letters_in(at, &offsets, true, self.retried).await?;
            }
        }
        Ok(())
    }

    /// The broker's own retry would keep their pins and partitions, and adds no option. Returns the runs that were refused.
    async fn publish_copies(&mut self, partition: u32, letters: &[DeadLetter]) -> Result<Runs, Error> {
        let mut refused = Runs::new();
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
            refused.extend(self.publish(retries).await?);
        }
        Ok(refused)
    }

    /// Returns the runs that were refused.
    async fn publish(&mut self, retries: Vec<Retry>) -> Result<Runs, Error> {
        let FailedJobs { client, live, timed, .. } = self.selection;
        let topic = &self.phase.topic;
        let mut deliveries = Vec::new();
        for ((partition, offset), mut job) in retries {
            job.headers.retain(|(name, _)| !live || name != APP_VERSION_HEADER);
            let time_headers = [DELAY_HEADER, DUE_HEADER, EXPIRES_HEADER];
            let times: Vec<_> = job.headers.extract_if(.., |(name, _)| time_headers.contains(&name.as_str())).collect();
            let again = large_payload::renew_artifacts(&client.session, topic, job).await?;
            let mut again = again.retry_of((topic, partition, offset));
            again.headers.extend(self.rerun_steps().map(|choice| (RERUN_STEPS_HEADER.to_owned(), choice.to_owned())));
            let is_ordered = again.headers.iter().any(|(name, _)| name == IN_ORDER_HEADER);
            let is_separate = must_follow_key(&again.key, is_ordered, partition, &self.queue);
            if is_separate {
                again.headers.retain(|(name, _)| name != RETRY_OF_HEADER);
            }
            if timed.contains(&(topic.clone(), partition, offset)) {
                again.headers.extend(times);
            }
            deliveries.push((partition, offset, is_separate, self.producer.send(again).await?));
        }
        let mut refused = Runs::new();
        for (partition, offset, is_separate, delivery) in deliveries {
            let mut outcome = delivery.await.map(|receipt| u64::from(!receipt.is_duplicate()));
            if let Err(Error::Server { message, .. }) = &mut outcome {
                refused.insert((partition, offset));
                *message = format!("cannot retry job {topic}/{partition}/{offset}: {message}");
            }
            self.retried.separate_count += u64::from(is_separate && matches!(outcome, Ok(1)));
            self.retried.add(outcome)?;
        }
        Ok(refused)
    }
}
