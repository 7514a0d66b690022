//! Case `replay`: the effect of a replay on the latency of live jobs.

use std::{sync::Arc, time::Duration};

use arqon_sdk::{NewEvent, Replays};
use tokio::time::{Instant, sleep};

use super::{
    Bench, SIZE,
    features::no_options,
    live::{Live, live},
    workers::{TYPE, Workers},
};
use crate::{
    load::Measured,
    payload::Payloads,
    report::median,
    scale::table::{Line, Target},
};

const CASE: &str = "replay";
const NAME: &str = "again";
/// Number of historical jobs to replay.
const HISTORY_COUNT: u64 = 1_000_000;
/// Starting rate of the capacity search in jobs per second, and the duration of each trial.
const RATE_MIN: u32 = 2_000;
const TRIAL_TIME: Duration = Duration::from_secs(1);
const TRIAL_COUNT: u32 = 3;
/// A p99 above this means that the nodes are overloaded.
const P99_MAX: Duration = Duration::from_millis(100);
/// Timeout for a replay to start.
const START_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Bench<'_> {
    pub(super) async fn replay(&mut self) -> Result<(), String> {
        let jobs = self.create_queue(CASE).await?;
        let payloads = Arc::new(Payloads::new(1, SIZE));
        self.drive(&jobs, HISTORY_COUNT, no_options).await?;
        let capacity = self.capacity(&jobs, &payloads).await?;
        let rate = capacity / 2;
        let remark = format!("highest rate with p99 below {} ms", P99_MAX.as_millis());
        self.lines.push(Line::new(CASE, "capacity", f64::from(capacity), "1/s").remark(remark));

        let workers = Workers::start((self.cluster.server(), self.cluster.token()), &jobs, "2", Replays::Only, |_| {
            NewEvent::new("done")
        })?;
        let mut without = Vec::new();
        let mut with = Vec::new();
        let mut speeds = Vec::new();
        for round in 0..self.args.rounds {
            if round % 2 == 0 {
                without.push(live(&self.client, &jobs, &payloads, rate, self.args.time).await?);
            }
            self.start_replay(&jobs, &workers).await?;
            let begin = Instant::now();
            let done = workers.done();
            with.push(live(&self.client, &jobs, &payloads, rate, self.args.time).await?);
            speeds.push((workers.done() - done) as f64 / begin.elapsed().as_secs_f64());
            self.arqon(&["replay", "cancel", NAME]).await?;
            self.arqon(&["replay", "delete", NAME]).await?;
            if round % 2 == 1 {
                without.push(live(&self.client, &jobs, &payloads, rate, self.args.time).await?);
            }
        }
        workers.stop().await?;
        let remark = format!("alongside {rate} live jobs/s");
        self.lines.push(Line::new(CASE, "jobs replayed", median(&speeds), "1/s").remark(remark));
        for (name, of) in [("publish", (|one| one.publish) as fn(&Live) -> Measured), ("job", |one| one.job)] {
            let all = |rounds: &[Live]| rounds.iter().map(|one| of(one).p99_us / 1e3).collect::<Vec<_>>();
            let without = all(&without);
            let with = all(&with);
            let ratios: Vec<_> = without.iter().zip(&with).map(|(without, with)| with / without).collect();
            self.lines.push(Line::new(CASE, format!("{name} p99 without a replay"), median(&without), "ms"));
            self.lines.push(Line::new(CASE, format!("{name} p99 with a replay"), median(&with), "ms"));
            self.lines
                .push(Line::new(CASE, format!("{name} p99, ratio"), median(&ratios), "x").target(Target::AtMost(1.1)));
        }
        self.delete_queue(CASE).await
    }

    /// Finds the highest rate at which p99 stays within `P99_MAX`, in steps of 25%.
    async fn capacity(&self, jobs: &str, payloads: &Arc<Payloads>) -> Result<u32, String> {
        let mut rate = RATE_MIN;
        loop {
            let mut keeps_up = false;
            // Retry, because another process may have slowed the machine briefly.
            for _ in 0..TRIAL_COUNT {
                let measured = live(&self.client, jobs, payloads, rate, TRIAL_TIME).await?;
                keeps_up |= measured.job.p99_us <= P99_MAX.as_micros() as f64;
                if keeps_up {
                    break;
                }
            }
            if !keeps_up {
                return Ok(rate / 5 * 4);
            }
            rate += rate / 4;
        }
    }

    async fn start_replay(&self, jobs: &str, workers: &Workers) -> Result<(), String> {
        let done = workers.done();
        let operator = format!("{TYPE}@2");
        let to = HISTORY_COUNT.to_string();
        let start = ["replay", "start", "--source", jobs, "--operator", &operator, "--name", NAME, "--to", &to];
        self.arqon(&start).await?;
        let begin = Instant::now();
        while workers.done() == done {
            if begin.elapsed() > START_TIMEOUT {
                return Err("the replay did not start in time".to_owned());
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
