//! Adds the outcome and result of the last step to the rows of jobs that have handed over.

use std::collections::BTreeMap;

use arqon_sdk::{Error, wire::PipelineState};

use super::{CHUNK_SIZE, Log, PartitionHistory, Stored, row::Row};

/// Rows by the offset of their final result. Several pipelines may share a step.
type Waiting = BTreeMap<u64, Vec<Row>>;
/// By the queue and partition of the last step.
pub(super) type Followed = BTreeMap<(String, u32), Waiting>;

impl PartitionHistory {
    /// Like [`Self::next`], with the columns of pipelines.
    pub(super) async fn next_followed(&mut self) -> Result<Option<Vec<Row>>, Error> {
        let client = self.jobs.client.clone();
        if let Some(((queue, partition), mut waiting)) = self.followed.pop_first() {
            let mut rows = Vec::new();
            match add_results(client, &queue, partition, &mut waiting, &mut rows).await {
                Err(error) if error.is_transient() => return Err(error),
                Err(error) => rows.extend(unreadable(waiting, &error.to_string())),
                Ok(()) if waiting.is_empty() => {}
                Ok(()) => _ = self.followed.insert((queue, partition), waiting),
            }
            return Ok(Some(rows));
        }
        let Some(rows) = self.next().await? else { return Ok(None) };
        let (handovers, mut rows): (Vec<Row>, Vec<Row>) = rows.into_iter().partition(|row| row.is_handover);
        let offsets: Vec<u64> = handovers.iter().map(|row| row.offset).collect();
        let pipelines = client.pipelines(&self.jobs.topic.topic, self.jobs.partition, &offsets).await?;
        for (row, mut pipeline) in handovers.into_iter().zip(pipelines) {
            let row = row.with_pipeline(&pipeline);
            let last = pipeline.steps.pop().filter(|_| pipeline.state() == PipelineState::Succeeded);
            match last.and_then(|step| Some(((step.topic, step.partition), step.result?.offset))) {
                Some((source, offset)) => self.followed.entry(source).or_default().entry(offset).or_default().push(row),
                None => rows.push(row),
            }
        }
        Ok(Some(rows))
    }
}

/// Moves rows from `waiting` to `rows`, until their results fill a batch.
async fn add_results(
    client: arqon_sdk::Client,
    queue: &str,
    partition: u32,
    waiting: &mut Waiting,
    rows: &mut Vec<Row>,
) -> Result<(), Error> {
    let queue = client.describe_topic(queue).await?;
    let results = Log { topic: client.describe_topic(&queue.results_topic).await?, client, partition };
    let mut size = 0;
    while size < CHUNK_SIZE {
        let Some(first) = waiting.keys().next().copied() else { break };
        let mut offsets = first..u64::MAX;
        let add = |result: Stored<'_>| {
            while let Some(row) = waiting.get_mut(&result.offset).filter(|_| size < CHUNK_SIZE).and_then(Vec::pop) {
                size += result.record.payload.len();
                rows.push(row.with_final_result(&result));
            }
        };
        results.read(&mut offsets, add).await?;
        if size < CHUNK_SIZE {
            let rest = waiting.split_off(&offsets.start);
            rows.extend(unreadable(std::mem::replace(waiting, rest), "it is no longer retained"));
        }
    }
    waiting.retain(|_, rows| !rows.is_empty());
    Ok(())
}

fn unreadable(waiting: Waiting, reason: &str) -> Vec<Row> {
    waiting.into_values().flatten().map(|row| row.without_final_result(reason)).collect()
}
