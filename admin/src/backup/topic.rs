//! Requests to the topic being backed up or restored. They carry its ID, so that a topic re-created under the same name
//! is not mistaken for it.

use std::collections::BTreeSet;

use arqon_proto::{Batch, Feature, TopicClass, limits, wire};
use arqon_sdk::Client;
use wire::{JobState, frame::Body, list_offsets::At};

use crate::Error;

/// A client bound to one topic. Every request fails with TOPIC_RECREATED once another topic has its name.
pub(super) struct TopicClient<'a> {
    pub client: &'a Client,
    pub topic: &'a wire::TopicDescription,
}

impl<'a> TopicClient<'a> {
    pub(super) fn new(client: &'a Client, topic: &'a wire::TopicDescription) -> Self {
        Self { client, topic }
    }

    /// `TOPIC/PARTITION`, for messages.
    pub(super) fn location(&self, partition: u32) -> String {
        format!("{}/{partition}", self.topic.topic)
    }

    /// The partition's number of unsafe recoveries from a lost quorum. Each may have caused offsets to be reused.
    pub(super) fn recoveries(&self, partition: u32) -> u32 {
        self.topic.partitions.get(partition as usize).map_or(0, |at| at.recoveries)
    }

    /// The first retained offset.
    pub(super) async fn start(&self, partition: u32) -> Result<u64, Error> {
        self.offset(partition, At::Earliest(true)).await
    }

    /// The offset after the last event.
    pub(super) async fn end(&self, partition: u32) -> Result<u64, Error> {
        self.offset(partition, At::Latest(true)).await
    }

    async fn offset(&self, partition: u32, at: At) -> Result<u64, Error> {
        let list = wire::ListOffsets {
            topic: self.topic.topic.clone(),
            partition,
            at: Some(at),
            any_replica: false,
            topic_id: self.topic.topic_id.clone(),
            recoveries: self.recoveries(partition),
        };
        match self.client.request(Body::ListOffsets(list), Vec::new()).await? {
            (Body::OffsetsListed(listed), _) => Ok(listed.offset),
            _ => Err(Error::failed("unexpected response to ListOffsets").at(self.location(partition))),
        }
    }

    /// The offsets from `start` to `end` of cancelled jobs.
    pub(super) async fn cancelled(&self, partition: u32, (start, end): (u64, u64)) -> Result<Vec<u64>, Error> {
        let mut all = Vec::new();
        let mut offset = start;
        while offset < end {
            let topic = self.topic.topic.clone();
            let topic_id = self.topic.topic_id.clone();
            let recoveries = self.recoveries(partition);
            let request = wire::DescribeJob {
                topic,
                partition,
                offset,
                topic_id,
                recoveries,
                list_cancelled: true,
                ..Default::default()
            };
            let (Body::JobDescription(job), _) = self.client.request(Body::DescribeJob(request), Vec::new()).await?
            else {
                return Err(Error::failed("unexpected response to DescribeJob").at(self.location(partition)));
            };
            let page = job.cancelled_jobs.unwrap_or_default();
            offset = page.offsets.last().map_or(end, |last| last + 1);
            all.extend(page.offsets.into_iter().filter(|offset| *offset < end));
        }
        Ok(all)
    }

    /// The ranges of offsets before `end` at which no open job was published.
    pub(super) async fn ended(&self, partition: u32, end: u64) -> Result<Vec<(u64, u64)>, Error> {
        let states = [JobState::Scheduled, JobState::Waiting, JobState::Running, JobState::Retrying];
        let mut open = BTreeSet::new();
        let mut cursor = Some(end);
        while cursor.is_some_and(|before| before > 0) {
            let request = wire::ListJobs {
                topic: self.topic.topic.clone(),
                partition,
                states: states.map(i32::from).to_vec(),
                limit: limits::JOB_LIST_COUNT_MAX,
                cursor,
                end: Some(end),
                ..Default::default()
            };
            let (Body::JobList(page), _) = self.client.request(Body::ListJobs(Box::new(request)), Vec::new()).await?
            else {
                return Err(Error::failed("unexpected response to ListJobs").at(self.location(partition)));
            };
            open.extend(page.jobs.iter().map(|job| job.offset));
            cursor = page.cursor;
        }
        let mut ended = Vec::new();
        let mut next = 0;
        for offset in open.into_iter().chain([end]) {
            ended.extend((next < offset).then_some((next, offset)));
            next = offset + 1;
        }
        Ok(ended)
    }

    /// The request for the steps of all jobs from `offset` on. See [`Self::next_steps`].
    pub(super) fn steps_from(&self, partition: u32, offset: u64, omits_values: bool) -> Option<wire::ReadSteps> {
        let topic = self.topic.topic.clone();
        let count = limits::STEP_JOB_COUNT_MAX;
        Some(wire::ReadSteps { topic, partition, offset, count, omits_values, ..Default::default() })
    }

    /// Reads one page of steps, and replaces `request` with that for the next page, if there is one.
    pub(super) async fn next_steps(
        &self,
        request: &mut Option<wire::ReadSteps>,
    ) -> Result<Option<Vec<wire::StepRecord>>, Error> {
        let Some(sent) = request.take() else { return Ok(None) };
        let (Body::StepPage(page), _) = self.client.request(Body::ReadSteps(sent.clone().into()), Vec::new()).await?
        else {
            return Err(Error::failed("unexpected response to ReadSteps").at(self.location(sent.partition)));
        };
        *request = match page.cursor {
            Some(cursor) => Some(wire::ReadSteps { cursor, ..sent }),
            None => page.next_job.map(|offset| wire::ReadSteps { offset, cursor: 0, ..sent }),
        };
        Ok(Some(page.steps))
    }

    /// Stores steps without a lease.
    pub(super) async fn store_steps(&self, partition: u32, steps: Vec<wire::StepRecord>) -> Result<(), Error> {
        let request = wire::StoreSteps { topic: self.topic.topic.clone(), partition, steps, ..Default::default() };
        self.client.request(Body::StoreSteps(request.into()), Vec::new()).await?;
        Ok(())
    }

    /// Whether the topic is a queue whose jobs can record steps.
    pub(super) fn allows_steps(&self) -> bool {
        let topic = self.topic;
        topic.class == TopicClass::Jobs.name() && !topic.exclusive && topic.format >= Feature::RecordedSteps.format()
    }

    /// Cancels the job at `offset`, unless it has already finished.
    pub(super) async fn cancel(&self, partition: u32, offset: u64, reason: &str) -> Result<(), Error> {
        let topic = self.topic.topic.clone();
        let topic_id = self.topic.topic_id.clone();
        let reason = reason.to_owned();
        let recoveries = self.recoveries(partition);
        let request = wire::CancelJob { topic, partition, offset, reason, topic_id, recoveries };
        self.client.request(Body::CancelJob(request), Vec::new()).await?;
        Ok(())
    }

    /// Fetches batches, starting with the one that contains `offset`: up to `bytes_max` bytes, but at least one batch.
    /// 0 selects the server's limit.
    pub(super) async fn fetch(&self, partition: u32, offset: u64, bytes_max: u32) -> Result<Vec<Batch>, Error> {
        let fetch = wire::Fetch {
            topic: self.topic.topic.clone(),
            partition,
            offset,
            bytes_max,
            topic_id: self.topic.topic_id.clone(),
            recoveries: self.recoveries(partition),
            ..Default::default()
        };
        Ok(self.client.fetch_raw(fetch).await?.batches)
    }
}
