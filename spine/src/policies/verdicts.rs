//! Publishes policy verdicts to a topic for each tenant, without payloads. Each allowed batch is reported separately;
//! repeated blocks are aggregated into one event with a count.

use std::{
    collections::HashMap,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use arqon_proto::{
    BatchBuilder, Compression, EventType, Record, VERDICTS_TOPIC, VerdictSums,
    wire::{self, Verdicts},
};
use serde_json::json;
use tokio::{sync::Notify, time::sleep};

use crate::{
    error::{Error, invalid},
    routing::{Router, forward::produce_anywhere},
};

const SCHEMA: &str = "arqonbus.verdict.v1";

/// Verdicts within this interval are written together.
const PAUSE: Duration = Duration::from_millis(250);

/// Verdicts that are not written yet, by tenant.
#[derive(Default)]
pub(crate) struct VerdictLog {
    waiting: Mutex<HashMap<String, VerdictSums>>,
    wakes: Notify,
}

impl VerdictLog {
    /// Queues the verdicts for one batch.
    pub(crate) fn tell(&self, tenant: &str, verdicts: Vec<Verdicts>) {
        if verdicts.is_empty() {
            return;
        }
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        let of_tenant = waiting.entry(tenant.to_owned()).or_default();
        verdicts.into_iter().for_each(|said| of_tenant.add(said));
        drop(waiting);
        self.wakes.notify_one();
    }

    fn take(&self) -> HashMap<String, VerdictSums> {
        std::mem::take(&mut *self.waiting.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Writes verdicts as they come, until the node stops.
    pub(crate) async fn run(&self, router: &Router) {
        loop {
            self.wakes.notified().await;
            sleep(PAUSE).await;
            for (tenant, verdicts) in self.take() {
                if let Err(refused) = write_verdicts(router, &tenant, verdicts).await {
                    tracing::warn!(tenant, cause = refused.message, "verdicts of policies are not written");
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

fn record_of(said: &Verdicts) -> Record {
    let hash: String = said.hash.iter().map(|byte| format!("{byte:02x}")).collect();
    let mut document = json!({
        "verdict": said.verdict().as_str_name().trim_start_matches("VERDICT_"),
        "topic": said.topic,
        "partition": said.partition,
        "policy": said.policy,
        "hash": hash,
        "events": said.count,
        "batches": said.batch_count,
        "fuel": said.fuel,
    });
    if !said.reasons.is_empty() {
        document["reasons"] = json!(said.reasons);
    }
    if said.shadow {
        document["shadow"] = json!(true);
    }
    if let Some(offset) = said.first_offset {
        document["offset"] = json!(offset);
    }
    #[expect(clippy::disallowed_methods, reason = "an id that no other event has")]
    let id = uuid::Uuid::now_v7().into_bytes();
    Record {
        id,
        event_type: EventType::Event as u8,
        schema: SCHEMA.to_owned(),
        key: said.topic.clone().into(),
        payload: document.to_string().into(),
        ..Record::default()
    }
}

#[cfg(test)]
mod tests {
    use wire::Verdict;

    use super::*;

    #[test]
    fn a_batch_that_is_written_is_told_with_its_place() {
        let said =
            Verdicts { verdict: Verdict::Allow.into(), first_offset: Some(7), batch_count: 1, ..Default::default() };
        let told = |said: &Verdicts| serde_json::from_slice::<serde_json::Value>(&record_of(said).payload).unwrap();
        assert_eq!((&told(&said)["verdict"], &told(&said)["offset"]), (&json!("ALLOW"), &json!(7)));
        let blocked = told(&Verdicts { verdict: Verdict::Block.into(), first_offset: None, ..said });
        assert_eq!((&blocked["verdict"], blocked.get("offset")), (&json!("BLOCK"), None));
    }
}
