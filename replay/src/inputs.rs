//! Reads the jobs of a replay, for the ids and inputs in its report.

use arqon_admin::Error;
use arqon_compare::{Class, Job, JobDifference};
use arqon_proto::JOB_ID_HEADER;
use arqon_proto::wire::ErrorCode;
use arqon_sdk::{Client, Consumer, ConsumerOptions, Event, From};

use super::pipeline::Trials;
use super::results::payload_of;

/// The most events that are read past to reach the next job. Beyond that, a new consumer starts at the job.
const SKIP_COUNT_MAX: u64 = 200;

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
    /// The consumer of a partition, and the last event that it returned: `None` at the end.
    open: Option<(u32, Consumer, Option<Event>)>,
}

impl<'a> Inputs<'a> {
    pub(super) fn new(client: &'a Client, topic: &'a str, trials: Option<&'a Trials>) -> Self {
        Self { client, topic, trials, open: None }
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

    /// The job, unless retention has removed it. A large payload stays a reference only if it has been removed.
    pub(super) async fn load(&mut self, job: Job) -> Result<Option<Input>, Error> {
        let mut input = match self.trials {
            Some(trials) => trials.input(job)?,
            None => match self.read(job).await.map(|event| event.cloned()) {
                Ok(Some(event)) => Input { event, ..Input::default() },
                Err(error) if error.code() != Some(ErrorCode::OffsetOutOfRange) => return Err(error.into()),
                Ok(None) => return Ok(None),
                Err(_) => {
                    self.open = None;
                    return Ok(None);
                }
            },
        };
        if input.event.payload_reference().is_some() {
            match self.client.resolve_payload(input.event.clone()).await {
                Err(error) if error.code() == Some(ErrorCode::TargetNotFound) => {}
                resolved => input.event = resolved?,
            }
        }
        Ok(Some(input))
    }

    async fn read(&mut self, Job { partition, offset }: Job) -> Result<Option<&Event>, arqon_sdk::Error> {
        let near = self.open.take().filter(|(open, _, event)| {
            *open == partition && event.as_ref().is_none_or(|event| offset <= event.offset + SKIP_COUNT_MAX)
        });
        let (_, consumer, event) = self.open.insert(match near {
            Some(open) => open,
            None => {
                let earliest = self.client.list_offsets(self.topic, partition, From::Earliest).await?;
                let from = From::Offset(offset.max(earliest));
                let partitions = Some(vec![partition]);
                let options =
                    ConsumerOptions { from, partitions, stop_at_end: true, bytes_max: 128 << 10, ..Default::default() };
                let mut consumer = self.client.consumer(self.topic, options).await?.with_payload_references();
                let event = consumer.next().await?;
                (partition, consumer, event)
            }
        });
        while event.as_ref().is_some_and(|event| event.offset < offset) {
            *event = consumer.next().await?;
        }
        Ok(event.as_ref().filter(|event| event.offset == offset))
    }
}
