//! Starts a task for each call of the executor, and ends `arqon work` at `--limit` or `--until-empty`.

use std::sync::Arc;

use arqon_sdk::executor::{Queue, Stage};
use arqon_sdk::{Client, Outcome};
use tokio::task::{JoinError, JoinSet};

use super::WorkArgs;
use super::attempts::{Report, run_call};
use super::idle::IdleTimer;
use crate::{Failure, output};

/// The number of jobs in a call, and the reports of those that it has ended.
type Finished = (u64, Vec<Report>);

pub(super) struct RunLoop {
    args: Arc<WorkArgs>,
    client: Client,
    queue: Queue,
    tasks: JoinSet<Finished>,
    /// The number of jobs in `tasks`.
    running_count: u64,
    /// How many more jobs may be acknowledged or dead-lettered.
    remaining_count: u64,
    idle: IdleTimer,
}

impl RunLoop {
    pub(super) fn new(args: WorkArgs, client: Client, queue: Queue) -> Self {
        let idle = IdleTimer::new(args.linger());
        let remaining_count = args.limit.unwrap_or(u64::MAX);
        Self { args: Arc::new(args), client, queue, tasks: JoinSet::new(), running_count: 0, remaining_count, idle }
    }

    /// Returns when the queue has stopped and no command runs.
    pub(super) async fn run(mut self) -> Result<(), Failure> {
        let mut result = self.start_calls().await;
        self.queue.advance(Stage::Draining);
        while let Some(finished) = self.tasks.join_next().await {
            result = result.and(self.record(finished));
        }
        result
    }

    async fn start_calls(&mut self) -> Result<(), Failure> {
        let partition_count = self.queue.description().partitions.len() as u32;
        while self.remaining_count > 0 {
            // Do not start more jobs than are still needed, so that the limit is exact.
            let count_max = usize::try_from(self.remaining_count - self.running_count).unwrap_or(usize::MAX);
            let may_end = self.args.until_empty && self.tasks.is_empty();
            tokio::select! {
                biased;
                Some(finished) = self.tasks.join_next() => self.record(finished)?,
                call = self.queue.take(count_max), if count_max > 0 => {
                    let Some(call) = call else { break };
                    let args = self.args.clone();
                    let count = call.attempts().len() as u64;
                    self.running_count += count;
                    self.tasks.spawn(async move { (count, run_call(call, &args).await) });
                }
                is_empty = self.idle.wait_empty(&self.client, &self.args, partition_count), if may_end => {
                    match self.queue.approval().refusal() {
                        Some(reason) => return Err(Failure::failed(format!("NOT_APPROVED: {reason}"))),
                        None if is_empty && !self.queue.admission().is_group_waiting() => break,
                        None => self.idle.ended(None),
                    }
                }
            }
        }
        Ok(())
    }

    fn record(&mut self, finished: Result<Finished, JoinError>) -> Result<(), Failure> {
        let (count, reports) = finished.map_err(|error| Failure::failed(format!("a job's task failed: {error}")))?;
        self.running_count -= count;
        for report in reports {
            self.idle.ended(report.retry_in);
            self.remaining_count -= u64::from(report.is_final);
            self.print(&report)?;
            if let Some(denial) = report.denial {
                return Err(Failure::failed(denial));
            }
        }
        Ok(())
    }

    fn print(&self, report: &Report) -> Result<(), Failure> {
        let Report { partition, offset, attempt, is_settled, detail, stored, .. } = report;
        if !self.args.json {
            return output::line(format_args!("{partition}/{offset} attempt {attempt}: {detail}"));
        }
        output::json(&serde_json::json!({
            "topic": self.args.topic, "partition": partition, "offset": offset,
            "attempt": attempt, "settled": is_settled, "detail": detail,
            "outcome": stored.map(Outcome::as_str),
        }))
    }
}
