//! The policy engine of simulated nodes. The real one needs threads.

use std::{future::ready, sync::Arc};

use arqon_proto::{Batch, BatchVerdict, PolicyError, wire};
use arqon_spine::PolicyEngine;
use futures_util::future::BoxFuture;

/// Accepts every module, and blocks every event.
pub struct BlockAll;

impl PolicyEngine for BlockAll {
    fn evaluate(
        &self,
        policy: Arc<wire::PolicyState>,
        _: Arc<wire::TopicConfig>,
        batch: Batch,
    ) -> BoxFuture<'static, BatchVerdict> {
        Box::pin(ready(BatchVerdict::unevaluated(
            &policy,
            batch.header.record_count,
            "the simulation blocks all events",
        )))
    }

    fn load(&self, _: Arc<wire::PolicyState>) -> BoxFuture<'static, Result<(), PolicyError>> {
        Box::pin(ready(Ok(())))
    }
}
