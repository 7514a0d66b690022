//! Case `features`: throughput with job options, compared with plain jobs.

use std::time::Duration;

use arqon_proto::{DELAY_HEADER, IN_ORDER_HEADER, PRIORITY_HEADER};
use arqon_sdk::{Job, NewEvent, ProducerOptions, Worker, WorkerOptions};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, timeout};

use super::{Bench, GROUP, SIZE, text};
use crate::{
    load::{Verifier, acknowledged},
    payload::Payloads,
    report::median,
    scale::table::{Line, Target},
};

const CASE: &str = "features";
/// Worker parallelism, and the publisher's window.
const WINDOW: usize = 4_096;
/// A prime, so that every tenth or fourth job still covers all keys.
const KEY_COUNT: u64 = 997;
const CROWDED_KEY_COUNT: u64 = 100;
const DELAY_MS: &str = "100";
/// A round fails if no job arrives for this long.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// Of every ten jobs, one is delayed, one ordered by key, one has high priority and one low priority.
fn mixed_options(event: NewEvent, index: u64) -> NewEvent {
    if index % 10 < 4 { with_option(event, index % 10) } else { event }
}

/// The same mix with so few keys that most ordered jobs wait for their predecessor.
fn mixed_options_few_keys(event: NewEvent, index: u64) -> NewEvent {
    mixed_options(event, index).key((index / 10 % CROWDED_KEY_COUNT).to_le_bytes().to_vec())
}

/// Sets one of the four options on every job.
fn with_option(event: NewEvent, index: u64) -> NewEvent {
    match index % 4 {
        0 => event.header(DELAY_HEADER, DELAY_MS),
        1 => event.header(IN_ORDER_HEADER, "key"),
        2 => event.header(PRIORITY_HEADER, "5"),
        _ => event.header(PRIORITY_HEADER, "-5"),
    }
}

pub(super) fn no_options(event: NewEvent, _: u64) -> NewEvent {
    event
}

impl Bench<'_> {
    pub(super) async fn features(&mut self) -> Result<(), String> {
        let mut plain = Vec::new();
        let mut some = Vec::new();
        let mut few = Vec::new();
        let mut all = Vec::new();
        for round in 0..self.args.rounds {
            let is_even = round % 2 == 0;
            if is_even {
                plain.push(self.work_all("plain", round, no_options).await?);
            }
            some.push(self.work_all("some", round, mixed_options).await?);
            few.push(self.work_all("few", round, mixed_options_few_keys).await?);
            all.push(self.work_all("all", round, with_option).await?);
            if !is_even {
                plain.push(self.work_all("plain", round, no_options).await?);
            }
        }
        self.lines.push(Line::new(CASE, "plain jobs", median(&plain), "1/s"));
        let ratio = |speeds: &[f64]| {
            median(&speeds.iter().zip(&plain).map(|(with, without)| with / without).collect::<Vec<_>>())
        };
        let remark = "10% each: 100 ms delay, ordered by key, high priority, low priority";
        self.lines.push(
            Line::new(CASE, "40% with options / plain", ratio(&some), "x").target(Target::AtLeast(0.7)).remark(remark),
        );
        self.lines.push(Line::new(CASE, "40% with options, 100 keys / plain", ratio(&few), "x"));
        self.lines.push(Line::new(CASE, "all with options / plain", ratio(&all), "x").remark("25% each"));
        Ok(())
    }

    async fn work_all(&self, name: &str, round: u32, make: fn(NewEvent, u64) -> NewEvent) -> Result<f64, String> {
        let name = format!("{name}{round}");
        let jobs = self.create_queue(&name).await?;
        let speed = self.drive(&jobs, self.args.count, make).await?;
        self.delete_queue(&name).await?;
        Ok(speed)
    }

    /// Publishes `count` jobs while a worker of group `live` processes them. Returns jobs per second, from the first
    /// send to the last acknowledgement.
    pub(super) async fn drive(
        &self,
        jobs: &str,
        count: u64,
        make: fn(NewEvent, u64) -> NewEvent,
    ) -> Result<f64, String> {
        let payloads = Payloads::new(1, SIZE);
        let begin = Instant::now();
        let publish = async {
            let producer = self.client.producer(jobs, ProducerOptions::default()).await.map_err(text)?;
            let mut sent = FuturesUnordered::new();
            for index in 0..count {
                let event = NewEvent::new(payloads.make(index)).key((index % KEY_COUNT).to_le_bytes().to_vec());
                sent.push(acknowledged(producer.send(make(event, index)).await.map_err(text)?));
                if sent.len() >= WINDOW {
                    sent.next().await.transpose()?;
                }
            }
            while sent.next().await.transpose()?.is_some() {}
            Ok(())
        };
        let work = async {
            let mut worker = self.process_jobs(jobs, &payloads, count).await?;
            let seconds = begin.elapsed().as_secs_f64();
            worker.stop(IDLE_TIMEOUT).await;
            Ok::<_, String>(seconds)
        };
        let ((), seconds) = tokio::try_join!(publish, work)?;
        Ok(count as f64 / seconds)
    }

    /// Leases, verifies and acknowledges `count` jobs in group `live`. Returns the worker, which the caller must stop.
    pub(super) async fn process_jobs(&self, jobs: &str, payloads: &Payloads, count: u64) -> Result<Worker, String> {
        let options = WorkerOptions { group: GROUP.to_owned(), parallelism: WINDOW, ..WorkerOptions::default() };
        let mut worker = self.client.worker(jobs, options).await.map_err(text)?;
        let mut received = Verifier::in_any_order(count);
        let mut acks = FuturesUnordered::new();
        while received.count() < count || !acks.is_empty() {
            tokio::select! {
                taken = timeout(IDLE_TIMEOUT, worker.next_many(WINDOW)), if received.count() < count => {
                    let taken = taken.map_err(|_| format!("{jobs}: timed out after {} jobs", received.count()))?;
                    let taken = taken.map_err(text)?.ok_or("the worker stopped before it received all jobs")?;
                    for job in &taken {
                        received.take(payloads, &job.event)?;
                    }
                    acks.push(Job::ack_all(taken));
                }
                Some(failures) = acks.next() => {
                    if let Some((job, error)) = failures.first() {
                        return Err(format!("cannot acknowledge {job:?}: {error}"));
                    }
                }
            }
        }
        Ok(worker)
    }
}
