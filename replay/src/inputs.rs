//! Reads the jobs of a replay, for the ids and inputs in its report.

use std::collections::HashSet;

use arqon_admin::Error;
use arqon_compare::{Class, Comparison, Job, JobDifference, Jobs, ReasonKind, Summary};
use arqon_proto::JOB_ID_HEADER;
use arqon_proto::wire::ErrorCode;
use arqon_sdk::{Client, Consumer, ConsumerOptions, Event, From};

use super::Scoring;
use super::pipeline::Findings;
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

/// The jobs that belong to no group, because retention has removed their inputs.
#[derive(Default)]
pub(super) struct ExpiredInputs(HashSet<Job>);

impl ExpiredInputs {
    /// Makes the verdict inconclusive if noise could hide a regression in a group of these jobs.
    pub(super) fn add_reason(&self, summary: &mut Summary, jobs: &mut Jobs) -> Result<(), Error> {
        if self.0.is_empty() || summary.verdict.paths.is_empty() {
            return Ok(());
        }
        let classes = jobs.classes().map_err(Error::failed)?;
        let compared =
            classes.iter().filter(|(_, it)| matches!(it, Class::Equal | Class::Changed | Class::NewlyFailing));
        let count = compared.filter(|(job, _)| self.0.contains(job)).count();
        if count > 0 {
            let reason = format!(
                "retention has removed the inputs of {count} of the jobs, so their groups were not tested; replay newer \
                 jobs, and compare them within an hour"
            );
            summary.verdict.add(ReasonKind::UntestedGroups, reason);
        }
        Ok(())
    }
}

/// Looks jobs up in ascending order, in their topic or in a pipeline replay's journal.
pub(super) struct Inputs<'a> {
    client: &'a Client,
    pub topic: &'a str,
    pub pipeline: Option<&'a Findings>,
    /// The consumer of a partition, and the last event that it returned: `None` at the end.
    open: Option<(u32, Consumer, Option<Event>)>,
}

impl<'a> Inputs<'a> {
    pub(super) fn new(client: &'a Client, topic: &'a str, pipeline: Option<&'a Findings>) -> Self {
        Self { client, topic, pipeline, open: None }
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

    /// Gives `comparison` the inputs by whose fields it groups `jobs`.
    pub(super) async fn add_to(
        mut self,
        comparison: &mut Comparison,
        mut jobs: Vec<Job>,
        scoring: Option<&Scoring>,
    ) -> Result<ExpiredInputs, Error> {
        jobs.sort_unstable();
        let mut expired = HashSet::new();
        for job in jobs {
            let Some(input) = self.load(job).await?.filter(|input| input.event.payload_reference().is_none()) else {
                expired.insert(job);
                continue;
            };
            let named = scoring.and_then(|scoring| scoring.group(&input, format!("{}/{job}", self.topic)));
            let named = named.as_ref().map(|(field, value)| (*field, value.as_str()));
            comparison.put_input(job, &payload_of(&input.event), named);
        }
        Ok(ExpiredInputs(expired))
    }

    /// The job, unless retention has removed it. A large payload stays a reference only if it has been removed.
    pub(super) async fn load(&mut self, job: Job) -> Result<Option<Input>, Error> {
        let mut input = match self.pipeline {
            Some(pipeline) => pipeline.input(job)?,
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
