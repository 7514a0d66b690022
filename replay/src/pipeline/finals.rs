//! One job of a pipeline replay, with its old and new final results side by side.

use std::collections::BTreeMap;

use arqon_admin::Error;
use arqon_compare::Job;
use arqon_sdk::{Client, Event};

use super::{Trials, trial::Trial};
use crate::Replay;

/// What the journal has of one job.
#[derive(Debug, Default)]
pub struct Finals {
    /// The source event.
    pub input: Option<Event>,
    /// The old and the new results, by the name of the last edge before them. It is empty if there is no edge.
    pub by_edge: BTreeMap<String, [Vec<FinalResult>; 2]>,
}

/// A result, or an edge's output, that no later step reads.
#[derive(Debug)]
pub struct FinalResult {
    /// It has no cause.
    pub event: Event,
    /// The error, if the step failed.
    pub failure: Option<String>,
}

impl Finals {
    /// Empty if the job has not been run. This scans the journal.
    ///
    /// # Errors
    /// The journal cannot be read.
    pub async fn read(client: &Client, replay: &Replay, partition: u32, offset: u64) -> Result<Self, Error> {
        let trials = Trials::download(client, replay).await?;
        let job = Job { partition, offset };
        let trial = if trials.jobs().contains(&job) { trials.get(job)? } else { Trial::default() };
        let mut finals = Self { input: trial.input.map(Event::from), ..Self::default() };
        for (side, run) in [trial.old, trial.new].into_iter().enumerate() {
            for last in run.unwrap_or_default().finals {
                let result = FinalResult { event: last.event.unwrap_or_default().into(), failure: last.failure };
                finals.by_edge.entry(last.edge).or_default()[side].push(result);
            }
        }
        Ok(finals)
    }
}
