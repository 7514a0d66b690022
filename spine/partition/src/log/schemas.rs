//! Checks a batch against its topic's JSON Schemas.
//!
//! A refusal has the form of a policy's, so that producers of every release resend the batch's other events.

use std::sync::Arc;

use arqon_proto::{Batch, TopicClass};
use arqon_raft::run_blocking;
use arqon_spine_core::{
    error::{Error, ErrorKind, bad_batch, error},
    schemas::TopicSchemas,
};

use super::Author;
use crate::{
    Replica,
    error::overloaded,
    metrics::{PartitionMetrics, add},
};

/// Up to this many checks cost less than a change of thread.
const INLINE_CHECK_COUNT_MAX: usize = 128 << 10;

/// The check of one batch.
pub(super) struct SchemaCheck {
    schemas: Arc<TopicSchemas>,
    /// For results: the outcomes that the worker has stated.
    outcomes: Vec<i32>,
    class: TopicClass,
    /// No client learns that an edge's output is refused, so it is kept.
    quarantines: bool,
    has_threads: bool,
    metrics: Arc<PartitionMetrics>,
}

impl SchemaCheck {
    /// `None` if the topic has no schemas.
    pub(super) fn new(replica: &Replica, author: Author, outcomes: &[i32]) -> Option<Self> {
        Some(Self {
            schemas: replica.services.schemas(&replica.topic)?,
            outcomes: outcomes.to_vec(),
            class: replica.class,
            quarantines: author == Author::Edge,
            has_threads: replica.group.log().store_has_threads(),
            metrics: replica.metrics.clone(),
        })
    }

    /// # Errors
    /// POLICY_BLOCKED with the events that do not fit.
    pub(super) async fn run(self, batch: Batch) -> Result<(), Error> {
        let Self { schemas, outcomes, class, quarantines, has_threads, metrics } = self;
        let check_count = schemas.check_count(batch.header.records_size_plain as usize);
        let needs_thread = has_threads && check_count.is_none_or(|count| count > INLINE_CHECK_COUNT_MAX);
        let _permit = if needs_thread { schemas.threads.acquire().await.ok() } else { None };
        let schemas = schemas.clone();
        let checked = run_blocking(needs_thread, move || schemas.refused(&batch, class, &outcomes)).await;
        let checked = checked.map_err(|cause| overloaded(format_args!("cannot check the topic's schemas: {cause}")))?;
        let mut refused = checked.map_err(|cause| bad_batch(&cause))?;
        let [first, others @ ..] = &refused[..] else { return Ok(()) };
        add(&metrics.schema_refusal_count, refused.len());
        let others = if others.is_empty() { String::new() } else { format!("; and {} more", others.len()) };
        let message = format!("event {} of the batch does not fit {}{others}", first.record, first.reasons.concat());
        refused.iter_mut().for_each(|record| record.quarantined = quarantines);
        Err(error(ErrorKind::Blocked(refused), message).about("payload"))
    }
}
