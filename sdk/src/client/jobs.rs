//! Listing and finding jobs.

use std::collections::{BTreeMap, BTreeSet};

use super::Client;
use crate::{
    error::Error,
    event::Event,
    jobs::step_list::StepList,
    jobs::{
        handle::JobHandle,
        listing::{self, JobFilter, JobPage},
    },
    large_payload,
};

impl Client {
    /// Lists up to `limit` (1 to 1,000) jobs of `topic`, newest first: by the time they ended if the filter has
    /// outcomes, and otherwise by the time they were submitted or became due. A job that has handed over comes with its
    /// `pipeline`, unless the filter is [`JobFilter::ignores_handovers`].
    ///
    /// A page scans for about one second at most. Pass its cursor to get the next page, until there is no cursor. If a
    /// partition runs out of time, its later pages may have jobs that are newer than some already returned.
    ///
    /// ```no_run
    /// # async fn example(client: arqon_sdk::Client) -> Result<(), arqon_sdk::Error> {
    /// let running = arqon_sdk::JobFilter::default().state("running")?;
    /// for job in client.list_jobs("demo.jobs", &running, 100, None).await?.jobs {
    ///     println!("{}/{} runs on {}", job.partition, job.offset, job.worker);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Error::Invalid`] or `VALIDATION_ERROR` naming the field, missing permission, or a timeout.
    pub async fn list_jobs(
        &self,
        topic: &str,
        filter: &JobFilter,
        limit: u32,
        cursor: Option<&str>,
    ) -> Result<JobPage, Error> {
        match filter.ignores_handovers {
            true => listing::list(self.router(), filter.request(topic, limit)?, cursor).await,
            false => self.list_pipelines(topic, filter, limit, cursor).await,
        }
    }

    /// Finds the latest run of the job with this id. A recent id is found at once. For an older or unknown id, all
    /// retained jobs may be scanned.
    ///
    /// # Errors
    /// Same as [`Client::list_jobs`].
    pub async fn job_by_id(&self, topic: &str, job_id: &str) -> Result<Option<JobHandle>, Error> {
        let found = listing::find(self.router(), topic, job_id).await?;
        Ok(found.map(|job| self.session.job(topic.into(), job.partition, job.latest_run.unwrap_or(job.offset), 0)))
    }

    /// Downloads the payload of a job or result that was sent as an artifact because of its size. Other events are
    /// returned unchanged. Needed only after [`crate::Consumer::with_payload_references`].
    ///
    /// # Errors
    /// No permission to read the artifacts topic, `TARGET_NOT_FOUND` if the artifact was deleted, or a timeout.
    pub async fn resolve_payload(&self, event: Event) -> Result<Event, Error> {
        large_payload::resolve(self.router().clone(), event).await
    }

    /// Like [`Client::resolve_payload`], but see [`Event::packed_payload`].
    ///
    /// # Errors
    /// As [`Client::resolve_payload`].
    #[doc(hidden)]
    pub async fn resolve_packed_payload(&self, event: Event) -> Result<Event, Error> {
        large_payload::resolve_packed(self.router().clone(), event).await
    }

    /// From now on, leased jobs and awaited results may have an [`Event::packed_payload`] instead of its JSON.
    #[doc(hidden)]
    pub fn keep_payloads_packed(&self) {
        self.router().keeps_packed.store(true, std::sync::atomic::Ordering::Relaxed);
    }

    /// Like [`JobHandle::list_steps`] for many jobs of a partition, by their original offsets. It reads up to 1,024 jobs
    /// per request, and leaves out those without steps.
    ///
    /// # Errors
    /// No permission to read the queue or its results, or a timeout.
    pub async fn list_steps(
        &self,
        (topic, partition): (&str, u32),
        jobs: &BTreeSet<u64>,
        with_values: bool,
    ) -> Result<BTreeMap<u64, StepList>, Error> {
        self.job_at(topic, partition, 0)?.list_steps_of(jobs, with_values).await
    }
}
