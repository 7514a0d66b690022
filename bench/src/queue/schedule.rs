//! Case `schedule`: memory, restart time and lateness with a million scheduled jobs.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use arqon_proto::DUE_HEADER;
use arqon_sdk::{Job, NewEvent, ProducerOptions, WorkerOptions};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};

use super::{Bench, GROUP, text};
use crate::{
    load::{Latencies, acknowledged},
    local::connect,
    scale::{
        process::rss_anon_mib,
        table::{Line, Target},
    },
};

const CASE: &str = "schedule";
const WINDOW: usize = 4_096;
const DAY_MS: u64 = 24 * 3_600_000;
/// Number of jobs whose lateness is measured, and the period over which they fall due.
const WATCHED_COUNT: u64 = 10_000;
const WATCHED_MS: u64 = 10_000;
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

fn now_ms() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64() * 1e3
}

impl Bench<'_> {
    pub(super) async fn schedule(&mut self) -> Result<(), String> {
        let count = self.args.scheduled;
        // Both topics hold the same number of jobs, so the difference is the cost of the schedule.
        let first = now_ms() as u64 + DAY_MS;
        let mut memory = Vec::new();
        let mut slowest = 0.0_f64;
        for name in ["now", "later"] {
            let jobs = self.create_queue(name).await?;
            let due = |index: u64| (name == "later").then_some(first + index * 29 * DAY_MS / count);
            self.publish_due(&jobs, count, due).await?;
            self.force_scan(&jobs).await?;
            slowest = self.restart_all().await?;
            self.force_scan(&jobs).await?;
            memory.push(rss_anon_mib(&self.cluster.pids())?.into_iter().fold(0.0, f64::max));
        }
        let each = (memory[1] - memory[0]) * f64::from(1 << 20) / count as f64;
        let remark =
            format!("largest node after a restart: {:.0} MiB without scheduled jobs, {:.0} with", memory[0], memory[1]);
        self.lines.push(
            Line::new(CASE, "memory per scheduled job", each, "bytes").target(Target::AtMost(64.0)).remark(remark),
        );
        let remark = format!("{count} scheduled jobs; slowest node, until ready");
        self.lines.push(Line::new(CASE, "restart", slowest, "s").target(Target::AtMost(10.0)).remark(remark));
        self.measure_lateness("later.jobs").await
    }

    /// Publishes small jobs with the due times that `due` returns.
    async fn publish_due(&self, jobs: &str, count: u64, due: impl Fn(u64) -> Option<u64>) -> Result<(), String> {
        let producer = self.client.producer(jobs, ProducerOptions::default()).await.map_err(text)?;
        let mut sent = FuturesUnordered::new();
        for index in 0..count {
            let event = NewEvent::new(index.to_le_bytes().to_vec());
            let event = due(index).into_iter().fold(event, |event, due| event.header(DUE_HEADER, due.to_string()));
            sent.push(acknowledged(producer.send(event).await.map_err(text)?));
            if sent.len() >= WINDOW {
                sent.next().await.transpose()?;
            }
        }
        while sent.next().await.transpose()?.is_some() {}
        Ok(())
    }

    /// Leases one job and releases it, which forces the queue to scan the topic.
    async fn force_scan(&self, jobs: &str) -> Result<(), String> {
        let options = WorkerOptions { group: GROUP.to_owned(), parallelism: 1, ..WorkerOptions::default() };
        let mut worker = self.client.worker(jobs, options).await.map_err(text)?;
        if let Ok(job) = timeout(Duration::from_secs(5), worker.next()).await
            && let Some(job) = job.map_err(text)?
        {
            job.put_back().await.map_err(text)?;
        }
        worker.stop(IDLE_TIMEOUT).await;
        Ok(())
    }

    /// Kills and restarts each node in turn. Returns the longest time to readiness, in seconds.
    async fn restart_all(&mut self) -> Result<f64, String> {
        let mut slowest = 0.0_f64;
        for node in self.cluster.nodes() {
            self.cluster.kill(node).await.map_err(text)?;
            let begin = Instant::now();
            self.cluster.restart(node).await.map_err(text)?;
            slowest = slowest.max(begin.elapsed().as_secs_f64());
        }
        self.client = connect(&self.cluster).await?;
        Ok(slowest)
    }

    /// Measures how late due jobs reach a worker while the other jobs remain scheduled.
    async fn measure_lateness(&mut self, jobs: &str) -> Result<(), String> {
        let first = now_ms() as u64 + WATCHED_MS / 2;
        let due = |index| first + index * WATCHED_MS / WATCHED_COUNT;
        self.publish_due(jobs, WATCHED_COUNT, |index| Some(due(index))).await?;
        let options = WorkerOptions { group: GROUP.to_owned(), parallelism: WINDOW, ..WorkerOptions::default() };
        let mut worker = self.client.worker(jobs, options).await.map_err(text)?;
        let mut latencies = Latencies::new();
        let mut count = 0;
        let mut acks = JoinSet::new();
        while count < WATCHED_COUNT {
            let taken = timeout(IDLE_TIMEOUT, worker.next_many(WINDOW)).await;
            let taken = taken.map_err(|_| format!("timed out after receiving {count} of {WATCHED_COUNT} due jobs"))?;
            let taken = taken.map_err(text)?.ok_or("the worker stopped before it received all jobs")?;
            let now = now_ms();
            for job in &taken {
                let index = job.event.payload.first_chunk().map(|index| u64::from_le_bytes(*index));
                let late = now - due(index.ok_or("a job's payload is truncated")?) as f64;
                if late < 0.0 {
                    return Err(format!("{job:?} arrived {} ms early", -late));
                }
                latencies.record(Duration::from_secs_f64(late / 1e3));
            }
            count += taken.len() as u64;
            acks.spawn(Job::ack_all(taken));
        }
        while let Some(failures) = acks.join_next().await {
            if let Some((job, error)) = failures.map_err(text)?.first() {
                return Err(format!("cannot acknowledge {job:?}: {error}"));
            }
        }
        worker.stop(IDLE_TIMEOUT).await;
        let measured = latencies.measured(count, 0.0);
        let remark = format!("{WATCHED_COUNT} jobs in {} s", WATCHED_MS / 1_000);
        self.lines.push(Line::new(CASE, "lateness, median", measured.p50_us / 1e3, "ms").remark(remark));
        self.lines.push(Line::new(CASE, "lateness, p99", measured.p99_us / 1e3, "ms").target(Target::AtMost(50.0)));
        Ok(())
    }
}
