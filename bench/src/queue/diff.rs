//! Case `diff`: time and memory of `arqon replay diff`.

use std::{process::Stdio, time::Duration};

use arqon_sdk::{Event, NewEvent, Replays};
use tokio::time::{Instant, sleep};

use super::{
    Bench, SIZE, text,
    workers::{TYPE, Workers},
};
use crate::{
    load::{self, Publish},
    payload::Payloads,
    scale::table::{Line, Target},
};

const CASE: &str = "diff";
const NAME: &str = "compared";
/// Timeout for completing all jobs.
const WORK_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Exit code for results that differ.
const DIFFERS: i32 = 3;
/// Numbers in a result.
const NUMBER_COUNT: u8 = 64;

/// Builds a JSON result. One result in a hundred contains `mark`, which differs between versions.
fn result(job: &Event, mark: &str) -> NewEvent {
    let byte = |index: u8| job.payload.get(usize::from(index) + 8).copied().unwrap_or(index);
    let numbers: Vec<_> = (0..NUMBER_COUNT).map(|index| format!("{:.6}", f64::from(byte(index)).sqrt())).collect();
    let mark = if job.offset.is_multiple_of(100) { mark } else { "" };
    NewEvent::new(format!("{{\"offset\":{},\"mark\":\"{mark}\",\"numbers\":[{}]}}", job.offset, numbers.join(",")))
}

impl Bench<'_> {
    pub(super) async fn diff(&mut self) -> Result<(), String> {
        let jobs = self.create_queue(CASE).await?;
        let count = self.args.count;
        let payloads = Payloads::new(1, SIZE);
        let time = WORK_TIMEOUT;
        let work = Publish {
            payloads: &payloads,
            options: Default::default(),
            window: 4_096,
            time,
            count_max: count,
            flow: None,
        };
        load::publish(&self.client, &jobs, &work).await?;
        let nodes = (self.cluster.server(), self.cluster.token());
        let old = Workers::start(nodes, &jobs, "1", Replays::No, |job| result(job, "old"))?;
        self.wait_results("diff.results", count).await?;
        old.stop().await?;
        let new = Workers::start(nodes, &jobs, "2", Replays::Only, |job| result(job, "new"))?;
        let operator = format!("{TYPE}@2");
        self.arqon(&["replay", "start", "--source", &jobs, "--operator", &operator, "--name", NAME]).await?;
        let status = || self.arqon(&["replay", "status", NAME, "--json"]);
        let begin = Instant::now();
        while serde_json::from_str::<serde_json::Value>(&status().await?).map_err(text)?["phase"] != "done" {
            if begin.elapsed() > WORK_TIMEOUT {
                return Err("the replay did not finish in time".to_owned());
            }
            sleep(POLL_INTERVAL).await;
        }
        new.stop().await?;
        let begin = Instant::now();
        let mut child =
            self.command(&["replay", "diff", NAME, "--json"]).stdout(Stdio::null()).spawn().map_err(text)?;
        let mut peak = 0.0_f64;
        let status = loop {
            let pid = child.id().ok_or("arqon replay diff has already exited")?;
            tokio::select! {
                status = child.wait() => break status.map_err(text)?,
                () = sleep(POLL_INTERVAL) => peak = peak.max(crate::scale::process::rss_anon_mib(&[pid]).map_or(0.0, |all| all[0])),
            }
        };
        let seconds = begin.elapsed().as_secs_f64();
        if status.code() != Some(DIFFERS) {
            return Err(format!(
                "arqon replay diff ended with {status}, expected exit code {DIFFERS} (results differ)"
            ));
        }
        let remark = format!("{count} jobs, results of about 650 bytes");
        self.lines.push(Line::new(CASE, "time", seconds, "s").target(Target::AtMost(30.0)).remark(remark));
        self.lines.push(Line::new(CASE, "memory", peak, "MiB").target(Target::AtMost(512.0)));
        self.delete_queue(CASE).await
    }

    async fn wait_results(&self, topic: &str, count: u64) -> Result<(), String> {
        let begin = Instant::now();
        while self.client.list_offsets(topic, 0, arqon_sdk::From::Latest).await.map_err(text)? < count {
            if begin.elapsed() > WORK_TIMEOUT {
                return Err(format!("{topic} is still missing events after {} s", WORK_TIMEOUT.as_secs()));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}
