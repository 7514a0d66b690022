//! Retries the failed jobs that match a filter.

use std::collections::{BTreeMap, BTreeSet};

use arqon_proto::{DELAY_HEADER, DUE_HEADER, EXPIRES_HEADER, JOB_ID_HEADER, Outcome, limits, wire};
use wire::ErrorCode;

use super::Client;
use crate::{
    error::Error,
    event::{Event, Events, NewEvent, Origin},
    jobs::listing::JobFilter,
    large_payload,
    producer::{Producer, ProducerOptions},
};

/// The options that applied to the first run only.
const ORIGINAL_ONLY_HEADERS: [&str; 4] = [DELAY_HEADER, DUE_HEADER, EXPIRES_HEADER, JOB_ID_HEADER];
const OUTCOMES: [Outcome; 2] = [Outcome::Failed, Outcome::DeadLettered];
/// Jobs that one selection may have.
const JOB_COUNT_MAX: usize = 10_000_000;
const FETCH_SIZE: u32 = 256 << 10;

/// Failed jobs that are selected for a retry. Created by [`Client::failed_jobs`].
#[derive(Clone, Debug)]
pub struct FailedJobs {
    client: Client,
    topic: String,
    /// By partition: the offsets of the jobs with a failed result.
    failed: BTreeMap<u32, BTreeSet<u64>>,
    /// By partition of the dead-letter topic: the offsets of open dead letters.
    dead_letters: BTreeMap<u32, Vec<u64>>,
    filter_error: Option<String>,
}

impl Client {
    /// Selects the jobs of `topic` that match `filter` and have a failed result or an open dead letter. The filter's
    /// outcomes may narrow that to one of the two. Nothing changes until [`FailedJobs::retry`].
    ///
    /// ```no_run
    /// # async fn example(client: arqon_sdk::Client) -> Result<(), arqon_sdk::Error> {
    /// let failed = client.failed_jobs("demo.jobs", &Default::default()).await?;
    /// println!("{} jobs failed, {} are retried now", failed.count(), failed.retry().await?);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::Invalid`] if the filter has states or other outcomes, or the errors of [`Client::list_jobs`] and, if a job
    /// was dead-lettered, of [`Client::dead_letters`].
    pub async fn failed_jobs(&self, topic: &str, filter: &JobFilter) -> Result<FailedJobs, Error> {
        if !filter.states.is_empty() || filter.outcomes.iter().any(|outcome| !OUTCOMES.contains(outcome)) {
            return Err(Error::invalid("state", "must be failed or dead; other jobs cannot be retried"));
        }
        let outcomes = if filter.outcomes.is_empty() { OUTCOMES.to_vec() } else { filter.outcomes.clone() };
        let filter = JobFilter { outcomes, ..filter.clone() };
        let (mut failed, mut dead) = (BTreeMap::<u32, BTreeSet<u64>>::new(), BTreeSet::new());
        let (mut cursor, mut count, mut filter_error) = (None, 0, None);
        loop {
            let page = self.list_jobs(topic, &filter, limits::JOB_LIST_COUNT_MAX, cursor.as_deref()).await?;
            filter_error = filter_error.or(page.filter_error);
            count += page.jobs.len();
            if count > JOB_COUNT_MAX {
                return Err(Error::invalid("filter", format!("matches more than {JOB_COUNT_MAX} jobs; narrow it")));
            }
            for job in page.jobs {
                match job.result.is_some_and(|result| result.outcome() == wire::Outcome::DeadLettered) {
                    true => dead.insert((job.partition, job.current_offset)),
                    false => failed.entry(job.partition).or_default().insert(job.current_offset),
                };
            }
            cursor = page.cursor;
            if cursor.is_none() {
                break;
            }
        }
        let mut dead_letters = BTreeMap::<u32, Vec<u64>>::new();
        if !dead.is_empty() {
            let (jobs, mut letters) = (self.describe_topic(topic).await?, self.dead_letters(topic).await?);
            while let Some(letter) = letters.next().await? {
                let cause = letter.cause.filter(|cause| jobs.is_named_by(&cause.topic, &cause.topic_id));
                if cause.is_some_and(|cause| dead.contains(&(cause.partition, cause.offset))) {
                    dead_letters.entry(letter.partition).or_default().push(letter.offset);
                }
            }
        }
        Ok(FailedJobs { client: self.clone(), topic: topic.to_owned(), failed, dead_letters, filter_error })
    }
}

impl FailedJobs {
    /// The number of selected jobs. It includes jobs with a failed result that were retried before.
    #[must_use]
    pub fn count(&self) -> u64 {
        let failed = self.failed.values().map(BTreeSet::len);
        failed.chain(self.dead_letters.values().map(Vec::len)).sum::<usize>() as u64
    }

    /// See [`crate::JobPage::filter_error`].
    #[must_use]
    pub fn filter_error(&self) -> Option<&str> {
        self.filter_error.as_deref()
    }

    /// Submits each job again as a new job with the same payload, key and headers, but without its delay, expiry time
    /// and id. Returns the number of new jobs.
    ///
    /// A dead letter is retried only once. A job with a failed result gets the id `retry-PARTITION-OFFSET`, so it is not
    /// retried again while the queue remembers that id (see [`NewEvent::job_id`]).
    ///
    /// # Errors
    /// No permission to read and publish to the topic, the errors of [`Client::retry_dead_letters`], or a timeout. Safe to
    /// call again.
    pub async fn retry(&self) -> Result<u64, Error> {
        let mut count = self.client.handle_dead_letters_at(&self.topic, &self.dead_letters, true).await?;
        let producer = self.client.producer(&self.topic, ProducerOptions::default()).await?;
        for (partition, offsets) in &self.failed {
            let mut next = 0;
            while let Some(first) = offsets.range(next..).next() {
                let jobs;
                (jobs, next) = self.read(*partition, *first, offsets).await?;
                count += self.resubmit(&producer, jobs).await?;
            }
        }
        Ok(count)
    }

    /// The wanted jobs in one fetch from `offset`, and the offset at which to continue.
    async fn read(&self, partition: u32, offset: u64, wanted: &BTreeSet<u64>) -> Result<(Vec<Event>, u64), Error> {
        let topic = self.topic.clone();
        let fetch = wire::Fetch { topic, partition, offset, bytes_max: FETCH_SIZE, ..Default::default() };
        let batches = match self.client.fetch_raw(fetch).await {
            // Retention has deleted these jobs since they were selected.
            Err(Error::Server { code: ErrorCode::OffsetOutOfRange, details, .. }) if details.log_start > offset => {
                return Ok((Vec::new(), details.log_start));
            }
            fetched => fetched?.batches,
        };
        let bad = |source| Error::BadData { server: self.topic.clone(), source };
        let origin = Origin { topic: self.topic.as_str().into(), tenant: self.client.router().tenant(), partition };
        let mut jobs = Vec::new();
        for batch in &batches {
            let mut events = Events::new(origin.clone(), batch).map_err(bad)?;
            while let Some(job) = events.next(|at| at >= offset && wanted.contains(&at)).map_err(bad)? {
                jobs.push(job);
            }
        }
        let last = batches.last().ok_or_else(|| Error::unexpected(&self.topic))?;
        Ok((jobs, last.header.next_offset().0))
    }

    async fn resubmit(&self, producer: &Producer, jobs: Vec<Event>) -> Result<u64, Error> {
        let mut deliveries = Vec::new();
        for job in jobs {
            let Event { schema, key, payload, r#type: event_type, traceparent, .. } = job;
            let headers = job.headers.into_iter().filter(|(name, _)| !ORIGINAL_ONLY_HEADERS.contains(&&**name));
            let (schema, headers) = (schema.to_string(), headers.collect());
            let again = NewEvent { id: None, schema, key, payload, headers, event_type, traceparent };
            let again = large_payload::renew_artifacts(&self.client.session, &self.topic, again).await?;
            deliveries.push(producer.send(again.job_id(format!("retry-{}-{}", job.partition, job.offset))).await?);
        }
        let mut count = 0;
        for delivery in deliveries {
            count += u64::from(!delivery.await?.is_duplicate());
        }
        Ok(count)
    }
}
