//! Finds the retained events that a topic's new schemas would refuse, with the broker's own check.

use std::collections::BTreeMap;

use arqon_admin::apply::{Plan, Verb};
use arqon_admin::{Connector, counted};
use arqon_proto::{TopicClass, wire};
use arqon_sdk::{Client, ConsumerOptions};
use arqon_spine::{CheckedEvent, TopicSchemas};
use serde::Serialize;

use crate::{Failure, output};

/// Refusals for further reasons are only counted.
const REASON_COUNT_MAX: usize = 20;

#[derive(Default, Serialize)]
pub(super) struct Report {
    topic: String,
    checked: u64,
    refused: u64,
    reasons: Vec<Reason>,
}

/// With the position of the first event that is refused for it.
#[derive(Serialize)]
struct Reason {
    reason: String,
    count: u64,
    partition: u32,
    offset: u64,
}

impl Report {
    pub(super) async fn scan(
        client: &Client,
        topic: &wire::TopicDescription,
        schemas: Vec<wire::Schema>,
    ) -> Result<Self, Failure> {
        let mut report = Self { topic: topic.topic.clone(), ..Self::default() };
        let schemas = TopicSchemas::new(schemas);
        let options = ConsumerOptions { from: arqon_sdk::Start::Earliest, stop_at_end: true, ..Default::default() };
        let mut consumer = client.consumer(&topic.topic, options).await?.with_payload_references();
        while let Some(event) = consumer.next().await? {
            report.checked += 1;
            let checked = CheckedEvent {
                schema: &event.schema,
                payload: &event.payload,
                is_tombstone: topic.class == TopicClass::Events.name() && event.is_tombstone() && !event.key.is_empty(),
                is_large: event.payload_reference().is_some(),
                outcome: (topic.class == TopicClass::Results.name()).then(|| event.outcome()),
            };
            let Some(Err(reason)) = schemas.as_ref().map(|schemas| schemas.check(checked)) else { continue };
            report.refused += 1;
            if let Some(known) = report.reasons.iter_mut().find(|known| known.reason == reason) {
                known.count += 1;
            } else if report.reasons.len() < REASON_COUNT_MAX {
                report.reasons.push(Reason { reason, count: 1, partition: event.partition, offset: event.offset });
            }
        }
        Ok(report)
    }

    fn summary(&self) -> String {
        format!("{} of {} of {} would be refused", self.refused, counted(self.checked, "retained event"), self.topic)
    }

    fn lines(&self) -> impl Iterator<Item = String> {
        let line = |it: &Reason| {
            format!("{}, first at {}/{}: {}", counted(it.count, "event"), it.partition, it.offset, it.reason)
        };
        self.reasons.iter().map(line)
    }

    /// # Errors
    /// Some event would be refused.
    pub(super) fn print(&self, is_json: bool) -> Result<(), Failure> {
        match is_json {
            true => output::json(&serde_json::json!(self))?,
            false => self.lines().try_for_each(output::line)?,
        }
        let summary = format!("{}; nothing was changed", self.summary());
        match self.refused {
            0 if is_json => Ok(()),
            0 => output::line(summary),
            _ => Err(Failure::failed(summary)),
        }
    }
}

/// Warns of the retained events that the schemas of a plan would refuse.
pub(crate) async fn warnings(connector: &dyn Connector, plan: &Plan) -> Vec<String> {
    let last: BTreeMap<_, _> = plan.steps.iter().filter_map(|step| Some((&step.id, step.schemas()?))).collect();
    let mut warnings = Vec::new();
    for (id, schemas) in last {
        if schemas.is_empty() || plan.steps.iter().any(|step| step.id == *id && step.verb == Verb::Create) {
            continue;
        }
        let scan = async {
            let client = connector.client().await?;
            Report::scan(&client, &client.describe_topic(&id.name).await?, schemas.to_vec()).await
        };
        match scan.await {
            Ok(report) => warnings.extend(report.lines().next().map(|first| format!("{}; {first}", report.summary()))),
            Err(cause) => warnings.push(format!("{id}: cannot check its retained events against the schemas: {cause}")),
        }
    }
    warnings
}
