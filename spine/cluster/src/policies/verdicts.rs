//! Publishes policy verdicts to a topic for each tenant, without payloads. Each allowed batch is reported separately;
//! repeated blocks are aggregated into one event with a count.

use std::{collections::HashMap, time::Duration};

use antidote::Mutex;
use arqon_proto::{
    BatchBuilder, Compression, EventType, Record, VERDICTS_TOPIC, VerdictSums,
    wire::{self, Verdicts},
};
use arqon_spine_core::error::{Error, invalid};
use serde_json::json;
use tokio::{sync::Notify, time::sleep};

use crate::routing::{Router, forward::produce_anywhere};

const SCHEMA: &str = "arqonbus.verdict.v1";

/// Verdicts within this interval are written together.
const FLUSH_INTERVAL: Duration = Duration::from_millis(250);

/// Verdicts that are not written yet, by tenant.
#[derive(Default)]
pub struct VerdictLog {
    waiting: Mutex<HashMap<String, VerdictSums>>,
    flush_signal: Notify,
}

impl VerdictLog {
    /// Queues the verdicts for one batch.
    pub fn record_all(&self, tenant: &str, verdicts: Vec<Verdicts>) {
        if verdicts.is_empty() {
            return;
        }
        let mut waiting = self.waiting.lock();
        let of_tenant = waiting.entry(tenant.to_owned()).or_default();
        verdicts.into_iter().for_each(|entry| of_tenant.add(entry));
        drop(waiting);
        self.flush_signal.notify_one();
    }

    fn take(&self) -> HashMap<String, VerdictSums> {
        std::mem::take(&mut *self.waiting.lock())
    }

    /// Writes verdicts as they come, until the node stops.
    pub async fn run(&self, router: &Router) {
        loop {
            self.flush_signal.notified().await;
            sleep(FLUSH_INTERVAL).await;
            for (tenant, verdicts) in self.take() {
                if let Err(error) = write_verdicts(router, &tenant, verdicts).await {
                    tracing::warn!(tenant, cause = error.message, "cannot write policy verdicts");
                }
            }
        }
    }
}

async fn write_verdicts(router: &Router, tenant: &str, verdicts: VerdictSums) -> Result<(), Error> {
    let mut builder = BatchBuilder::new();
    for verdict in verdicts.into_verdicts() {
        let record = record_of(&verdict);
        if !builder.fits(&record) {
            write_to(router, tenant, std::mem::take(&mut builder)).await?;
        }
        builder.push(&record).map_err(|cause| invalid("verdict", cause))?;
    }
    if builder.record_count() > 0 { write_to(router, tenant, builder).await } else { Ok(()) }
}

async fn write_to(router: &Router, tenant: &str, builder: BatchBuilder) -> Result<(), Error> {
    let request = wire::Produce { topic: VERDICTS_TOPIC.to_owned(), ..Default::default() };
    produce_anywhere(router, tenant.to_owned(), request, builder.build(Compression::Lz4, None)).await.map(drop)
}

fn record_of(verdicts: &Verdicts) -> Record {
    let hash = hex::encode(&verdicts.hash);
    let mut document = json!({
        "verdict": verdicts.verdict().as_str_name().trim_start_matches("VERDICT_"),
        "topic": verdicts.topic,
        "partition": verdicts.partition,
        "policy": verdicts.policy,
        "hash": hash,
        "events": verdicts.count,
        "batches": verdicts.batch_count,
        "fuel": verdicts.fuel,
    });
    if !verdicts.reasons.is_empty() {
        document["reasons"] = json!(verdicts.reasons);
    }
    if verdicts.shadow {
        document["shadow"] = json!(true);
    }
    if let Some(offset) = verdicts.first_offset {
        document["offset"] = json!(offset);
    }
    #[expect(clippy::disallowed_methods, reason = "event ids must be unique")]
    let id = uuid::Uuid::now_v7().into_bytes();
    Record {
        id,
        event_type: EventType::Event as u8,
        schema: SCHEMA.to_owned(),
        key: verdicts.topic.clone().into(),
        payload: document.to_string().into(),
        ..Record::default()
    }
}

#[cfg(test)]
mod tests {
    use wire::Verdict;

    use super::*;

    #[test]
    fn the_verdict_of_a_written_batch_includes_its_offset() {
        let verdicts =
            Verdicts { verdict: Verdict::Allow.into(), first_offset: Some(7), batch_count: 1, ..Default::default() };
        let json_of =
            |verdicts: &Verdicts| serde_json::from_slice::<serde_json::Value>(&record_of(verdicts).payload).unwrap();
        assert_eq!((&json_of(&verdicts)["verdict"], &json_of(&verdicts)["offset"]), (&json!("ALLOW"), &json!(7)));
        let blocked = json_of(&Verdicts { verdict: Verdict::Block.into(), first_offset: None, ..verdicts });
        assert_eq!((&blocked["verdict"], blocked.get("offset")), (&json!("BLOCK"), None));
    }
}
