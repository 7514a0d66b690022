//! Reads the jobs of a replay, for the ids and inputs in its report.

use arqon_compare::{Job, JobDifference, Outcome};
use arqon_expressions::{Expression, ResultType};
use arqon_proto::JOB_ID_HEADER;
use arqon_proto::wire::{ErrorCode, ReplaySpec};
use arqon_sdk::{Client, Consumer, ConsumerOptions, Event, From};

use super::results::layout_of;
use crate::{Error, expression_input};

/// The most events that are read past to reach the next job. Beyond that, a new consumer starts at the job.
const SKIP_COUNT_MAX: u64 = 200;

/// Says how many jobs in a replay's range are skipped because its filter cannot read their large payloads, if any are.
///
/// # Errors
/// The jobs cannot be read.
pub async fn skipped_large_jobs(client: &Client, spec: &ReplaySpec) -> Result<Option<String>, Error> {
    if spec.filter.is_empty() {
        return Ok(None);
    }
    let filter = Expression::compile(&spec.filter, ResultType::Bool).map_err(Error::failed)?;
    // By event id, because a delayed job is in the log twice.
    let (mut inputs, mut skipped) = (Inputs::new(client, &spec.source), std::collections::HashSet::new());
    for range in &spec.ranges {
        for offset in range.first..range.end {
            if let Some(job) = inputs.read(Job { partition: range.partition, offset }).await?
                && job.payload_reference().is_some()
                && filter.run(&expression_input(job)).is_err_and(|error| error.to_string().contains("large payload"))
            {
                skipped.insert(job.id);
            }
        }
    }
    let count = skipped.len();
    Ok((count > 0).then(|| {
        format!(
            "the replay is incomplete: its filter cannot read the large payloads of {count} jobs, and skips them; \
             filter by key or header instead"
        )
    }))
}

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
        match self.read(job.job).await {
            Ok(Some(event)) => {
                job.id = event.headers.get(JOB_ID_HEADER).cloned();
                let event = event.clone();
                match self.client.resolve_payload(event).await {
                    Ok(event) => job.set_input(&Outcome {
                        layout: layout_of(&event),
                        payload: event.payload,
                        ..Outcome::default()
                    }),
                    Err(error) if error.code() == Some(ErrorCode::TargetNotFound) => {}
                    Err(error) => return Err(error.into()),
                }
            }
            Ok(None) => {}
            Err(error) if error.code() == Some(ErrorCode::OffsetOutOfRange) => self.open = None,
            Err(error) => return Err(error.into()),
        }
        Ok(())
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
