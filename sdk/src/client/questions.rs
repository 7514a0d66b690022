//! Queues of questions: jobs that no worker runs, and whose result is given with [`crate::JobHandle::answer`].

use std::collections::{BTreeMap, BTreeSet};

use arqon_proto::wire::{self, ErrorCode, JobState, JobSummary, frame::Body};

use super::Client;
use crate::{error::Error, event::Event, jobs::listing::JobFilter, topic::TopicOptions};

/// The bytes that are fetched at a time. Answered questions may lie between the open ones.
const FETCH_SIZE: u32 = 128 << 10;

/// One page of [`Client::open_questions`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct OpenQuestions {
    /// Newest first, each with its record. A large payload stays a reference, for [`Client::resolve_payload`].
    pub questions: Vec<(JobSummary, Event)>,
    /// Continues the listing. `None` on the last page.
    pub cursor: Option<String>,
}

impl Client {
    /// Like [`Client::create_topic`], for a queue of questions whose answers must fit this JSON Schema.
    ///
    /// # Errors
    /// As [`Client::create_topic`]; `ALREADY_EXISTS` if the queue exists and is for workers.
    pub async fn create_question_queue(
        &self,
        topic: &str,
        options: TopicOptions,
        answer_schema: &str,
    ) -> Result<wire::TopicDescription, Error> {
        let answer_schema = required(answer_schema)?;
        self.create(&options, wire::TopicConfig { answer_schema, ..options.config(topic) }).await
    }

    /// Replaces the JSON Schema of a queue's answers, also for the questions that are open. Needs `admin` on the queue.
    ///
    /// # Errors
    /// `VALIDATION_ERROR` if the schema cannot be used, or the queue is for workers.
    pub async fn set_answer_schema(&self, topic: &str, answer_schema: &str) -> Result<(), Error> {
        let answer_schema = required(answer_schema)?;
        let request = wire::ConfigureQueue { topic: topic.into(), answer_schema, ..Default::default() };
        self.admin_request(topic, Body::ConfigureQueue(request)).await.map(drop)
    }

    /// Lists up to `limit` questions that await an answer. Needs permission to read the queue.
    ///
    /// # Errors
    /// As [`Client::list_jobs`]; [`Error::Invalid`] if the queue is for workers.
    pub async fn open_questions(&self, topic: &str, limit: u32, cursor: Option<&str>) -> Result<OpenQuestions, Error> {
        if !self.describe_topic(topic).await?.has_questions() {
            return Err(Error::invalid("topic", format!("{topic} is not a queue of questions")));
        }
        let filter = JobFilter { states: vec![JobState::Waiting], ignores_handovers: true, ..Default::default() };
        let page = self.list_jobs(topic, &filter, limit, cursor).await?;
        let location = |job: &JobSummary| (job.partition, job.current_offset);
        let mut records = self.read_records(topic, page.jobs.iter().map(location).collect()).await?;
        let questions = page.jobs.into_iter().filter_map(|job| records.remove(&location(&job)).map(|it| (job, it)));
        Ok(OpenQuestions { questions: questions.collect(), cursor: page.cursor })
    }

    /// The records at these partitions and offsets that are still retained.
    async fn read_records(
        &self,
        topic: &str,
        mut wanted: BTreeSet<(u32, u64)>,
    ) -> Result<BTreeMap<(u32, u64), Event>, Error> {
        let mut records = BTreeMap::new();
        while let Some(&(partition, offset)) = wanted.first() {
            let fetch =
                wire::Fetch { topic: topic.into(), partition, offset, bytes_max: FETCH_SIZE, ..Default::default() };
            let batches = match self.fetch_raw(fetch).await {
                Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => Vec::new(),
                fetched => fetched?.batches,
            };
            for batch in &batches {
                let bad_data = |source| Error::BadData { server: format!("a batch of {topic}/{partition}"), source };
                let events = self.decode_batch(topic, partition, batch, offset..u64::MAX).map_err(bad_data)?;
                let events = events.into_iter().map(|event| ((partition, event.offset), event));
                records.extend(events.filter(|(location, _)| wanted.remove(location)));
            }
            wanted.remove(&(partition, offset));
        }
        Ok(records)
    }
}

fn required(answer_schema: &str) -> Result<String, Error> {
    match answer_schema {
        "" => Err(Error::invalid("answer_schema", "is empty; use {} to accept any JSON")),
        schema => Ok(schema.to_owned()),
    }
}
