//! Reads the jobs of a replay, for the ids and inputs in its report.

use arqon_compare::{Job, JobDifference};
use arqon_proto::JOB_ID_HEADER;
use arqon_proto::wire::ErrorCode;
use arqon_sdk::{Client, Consumer, ConsumerOptions, Event, From};

use super::results::payload_of;
use crate::Error;

/// The most events that are read past to reach the next job. Beyond that, a new consumer starts at the job.
const SKIP_COUNT_MAX: u64 = 200;

/// Looks jobs up in ascending order.
pub(super) struct Inputs<'a> {
    client: &'a Client,
    topic: &'a str,
    /// The consumer of a partition, and the last event that it returned: `None` at the end.
    open: Option<(u32, Consumer, Option<Event>)>,
}

impl<'a> Inputs<'a> {
    pub(super) fn new(client: &'a Client, topic: &'a str) -> Self {
        Self { client, topic, open: None }
    }

    /// Sets the job's reference and, unless retention has removed the job, its id and input.
    pub(super) async fn fill(&mut self, job: &mut JobDifference) -> Result<(), Error> {
        job.reference = Some(format!("{}/{}", self.topic, job.job));
        if let Some(event) = self.load(job.job).await? {
            job.id = event.headers.get(JOB_ID_HEADER).cloned();
            if event.payload_reference().is_none() {
                job.set_input(&payload_of(&event));
            }
        }
        Ok(())
    }

    /// The job, unless retention has removed it. A large payload stays a reference only if it has been removed.
    pub(super) async fn load(&mut self, job: Job) -> Result<Option<Event>, Error> {
        let event = match self.read(job).await {
            Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => {
                self.open = None;
                None
            }
            read => read?.cloned(),
        };
        let Some(event) = event else { return Ok(None) };
        match self.client.resolve_payload(event.clone()).await {
            Err(error) if error.code() == Some(ErrorCode::TargetNotFound) => Ok(Some(event)),
            resolved => Ok(Some(resolved?)),
        }
    }

    async fn read(&mut self, Job { partition, offset }: Job) -> Result<Option<&Event>, arqon_sdk::Error> {
        let near = self.open.take().filter(|(open, _, event)| {
            *open == partition && event.as_ref().is_none_or(|event| offset <= event.offset + SKIP_COUNT_MAX)
        });
        let (_, consumer, event) = self.open.insert(match near {
            Some(open) => open,
            None => {
                let earliest = self.client.list_offsets(self.topic, partition, From::Earliest).await?;
                let (from, partitions) = (From::Offset(offset.max(earliest)), Some(vec![partition]));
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
