//! Reads the jobs of a replay, for the ids and inputs in its report.

use arqon_admin::Error;
use arqon_compare::{Class, Job, JobDifference};
use arqon_proto::JOB_ID_HEADER;
use arqon_proto::wire::{self, ErrorCode};
use arqon_sdk::{Client, Event};

use super::pipeline::Trials;
use super::results::payload_of;

/// A fetch also has the following jobs, which are often needed next.
const FETCH_SIZE: u32 = 128 << 10;

/// A job. Only a pipeline replay knows more than its event.
#[derive(Default)]
pub(super) struct Input {
    pub event: Event,
    pub expected: Option<serde_json::Value>,
    /// It has no recorded result.
    pub is_imported: bool,
    pub diverged_at: Option<String>,
}

/// Looks jobs up in ascending order, in their topic or in a pipeline replay's journal.
pub(super) struct Inputs<'a> {
    client: &'a Client,
    pub topic: &'a str,
    trials: Option<&'a Trials>,
    /// The events of the last fetch.
    fetched: Vec<Event>,
}

impl<'a> Inputs<'a> {
    pub(super) fn new(client: &'a Client, topic: &'a str, trials: Option<&'a Trials>) -> Self {
        Self { client, topic, trials, fetched: Vec::new() }
    }

    /// Sets the job's reference and, unless retention has removed the job, its id and input.
    pub(super) async fn fill(&mut self, job: &mut JobDifference) -> Result<(), Error> {
        job.reference = Some(format!("{}/{}", self.topic, job.job));
        if let Some(Input { event, diverged_at, .. }) = self.load(job.job).await? {
            job.id = event.headers.get(JOB_ID_HEADER).cloned();
            job.diverged_at = diverged_at.filter(|_| !matches!(job.kind, Class::Equal | Class::BothFailed));
            if event.payload_reference().is_none() {
                job.set_input(&payload_of(&event));
            }
        }
        Ok(())
    }

    /// The job, unless retention has removed it. A large payload stays a reference if it has been removed, or its
    /// JSON exceeds the limit.
    pub(super) async fn load(&mut self, job: Job) -> Result<Option<Input>, Error> {
        let input = match self.trials {
            Some(trials) => Some(trials.input(job)?),
            None => self.read(job).await?.map(|event| Input { event, ..Input::default() }),
        };
        let Some(mut input) = input else { return Ok(None) };
        if input.event.payload_reference().is_some() {
            match self.client.resolve_payload(input.event.clone()).await {
                Err(error) if error.code() == Some(ErrorCode::TargetNotFound) => {}
                Err(arqon_sdk::Error::Invalid { .. }) => {}
                resolved => input.event = resolved?,
            }
        }
        Ok(Some(input))
    }

    pub(super) async fn read(&mut self, job @ Job { partition, offset }: Job) -> Result<Option<Event>, Error> {
        if self.find(job).is_none() {
            let topic = self.topic.to_owned();
            let fetch = wire::Fetch { topic, partition, offset, bytes_max: FETCH_SIZE, ..Default::default() };
            let batches =
                match self.client.fetch_raw(wire::Fetch { linearizable: true, accepts_gaps: true, ..fetch }).await {
                    Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => return Ok(None),
                    fetched => fetched?.batches,
                };
            let events = batches.iter().map(|it| self.client.decode_batch(self.topic, partition, it, offset..u64::MAX));
            self.fetched = events.collect::<Result<Vec<_>, _>>().map_err(Error::failed)?.concat();
        }
        Ok(self.find(job).cloned())
    }

    fn find(&self, job: Job) -> Option<&Event> {
        let index = self.fetched.binary_search_by_key(&(job.partition, job.offset), |it| (it.partition, it.offset));
        self.fetched.get(index.ok()?)
    }
}
