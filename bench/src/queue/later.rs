//! Case `later`: throughput when all jobs fall due at once, on ArqonBus and NATS JetStream.

use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use arqon_proto::DUE_HEADER;
use arqon_sdk::{NewEvent, ProducerOptions};
use futures_util::{StreamExt, stream::FuturesUnordered};

use super::{Bench, NODE_COUNT, SIZE, features::IDLE_TIMEOUT, text};
use crate::{
    load::acknowledged,
    nats::{NatsBinary, Servers, run_scheduled},
    payload::Payloads,
    process::blocking,
    report::median,
    scale::table::Line,
    sync::Sync,
};

const CASE: &str = "later";
const WINDOW: usize = 4_096;
/// Time allowed for publishing before the jobs are due.
const LEAD_TIME: Duration = Duration::from_secs(10);

/// Returns a due time about `LEAD_TIME` from now, in whole seconds as JetStream requires.
fn due() -> SystemTime {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default() + LEAD_TIME;
    UNIX_EPOCH + Duration::from_secs(since.as_secs())
}

impl Bench<'_> {
    pub(super) async fn later(&mut self) -> Result<(), String> {
        let count = self.args.count;
        let payloads = Arc::new(Payloads::new(1, SIZE));
        let given = self.args.nats_server.clone();
        let dir = self.dir.join("nats");
        let start =
            move || Servers::start(&NatsBinary::find(given.as_deref())?, &dir, NODE_COUNT as usize, Sync::Default);
        let servers = Arc::new(blocking(start).await?);
        let mut own = Vec::new();
        let mut others = Vec::new();
        let mut ratios = Vec::new();
        for round in 0..self.args.rounds {
            let theirs = || {
                let servers = servers.clone();
                let payloads = payloads.clone();
                let name = format!("later{round}");
                blocking(move || run_scheduled(&servers, &name, &payloads, count, WINDOW as u64, due()))
            };
            let (ours, theirs) = match round % 2 {
                0 => (self.due_at_once(round, &payloads).await?, theirs().await?),
                _ => {
                    let theirs = theirs().await?;
                    (self.due_at_once(round, &payloads).await?, theirs)
                }
            };
            own.push(count as f64 / ours);
            others.push(count as f64 / theirs);
            ratios.push(theirs / ours);
        }
        let line = |figure: &str, value, unit| Line::new(CASE, figure, value, unit);
        self.lines.push(line("due jobs completed", median(&own), "1/s"));
        self.lines.push(line("NATS JetStream", median(&others), "1/s").remark("scheduled messages, no fsync"));
        self.lines.push(line("ratio", median(&ratios), "x"));
        Ok(())
    }

    /// Publishes jobs with the same due time and returns the seconds from then to the last acknowledgement.
    async fn due_at_once(&self, round: u32, payloads: &Payloads) -> Result<f64, String> {
        let name = format!("due{round}");
        let count = self.args.count;
        let due = due();
        let due_ms = due.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis().to_string();
        let jobs = self.create_queue(&name).await?;
        let producer = self.client.producer(&jobs, ProducerOptions::default()).await.map_err(text)?;
        let mut sent = FuturesUnordered::new();
        for index in 0..count {
            let event = NewEvent::new(payloads.make(index)).header(DUE_HEADER, &due_ms);
            sent.push(acknowledged(producer.send(event).await.map_err(text)?));
            if sent.len() >= WINDOW {
                sent.next().await.transpose()?;
            }
        }
        while sent.next().await.transpose()?.is_some() {}
        if SystemTime::now() >= due {
            return Err(format!("publishing {count} jobs ran past their due time; lower --count"));
        }
        let mut worker = self.process_jobs(&jobs, payloads, count).await?;
        let seconds = due.elapsed().map_err(|_| format!("{jobs}: jobs arrived before their due time"))?.as_secs_f64();
        worker.stop(IDLE_TIMEOUT).await;
        self.delete_queue(&name).await?;
        Ok(seconds)
    }
}
