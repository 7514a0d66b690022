//! Sends questions about the steps of pipelines to their partitions.

use arqon_proto::wire;
use arqon_spine_core::error::{Error, ErrorKind, error};
use arqon_spine_partition::{JobsPartition, StepSource};
use futures_util::future::BoxFuture;

use super::{Router, leader_requests::FindSteps};

impl StepSource for Router {
    fn find_steps<'a>(
        &'a self,
        tenant: &'a str,
        at: &'a JobsPartition,
        request: wire::FindStepsRequest,
    ) -> BoxFuture<'a, Result<wire::FoundSteps, Error>> {
        Box::pin(async move {
            self.require_started()?;
            let locate = || {
                let topic = self.topic_of(tenant, &at.topic).ok();
                let topic = topic.filter(|topic| at.topic_id.is_empty() || topic.uuid() == at.topic_id)?;
                topic.partitions.get(at.partition as usize).cloned()
            };
            // A task creates the next queue just before it hands over, so this node may not know that yet.
            if locate().is_none() && !self.metadata.refresh().await {
                return Err(error(ErrorKind::Overloaded, "this node's metadata may be out of date"));
            }
            let Some(placement) = locate() else { return Ok(wire::FoundSteps::default()) };
            let request = wire::FindStepsRequest { group: placement.group, ..request };
            self.call_at_leader::<FindSteps>(&placement, &request).await
        })
    }
}
