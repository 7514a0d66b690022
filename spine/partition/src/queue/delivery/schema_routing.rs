//! Keeps a job from a worker that declares only other schemas (ADR 56).

use std::{cell::OnceCell, sync::Arc};

use arqon_proto::{declared_schemas, handles_schema};
use arqon_spine_core::schemas::TopicSchemas;

use super::{
    job_batch::JobBatch,
    known_workers::{Declared, KnownWorkers},
};
use crate::{Replica, queue::requests::Labels};

/// The rule for one group and one entry. It looks nothing up until a job and a worker differ.
pub(crate) struct SchemaRouting<'a> {
    replica: &'a Replica,
    group: &'a str,
    workers: &'a KnownWorkers,
    declared: OnceCell<Arc<Declared>>,
    of_topic: OnceCell<Option<Arc<TopicSchemas>>>,
}

impl<'a> SchemaRouting<'a> {
    pub(crate) fn new(replica: &'a Replica, group: &'a str, workers: &'a KnownWorkers) -> Self {
        Self { replica, group, workers, declared: OnceCell::new(), of_topic: OnceCell::new() }
    }

    /// Must be called before [`Self::allows`] is used under the lock of the partition's state.
    pub(crate) fn load(&self) -> &Declared {
        self.declared.get_or_init(|| self.workers.declared(self.replica, self.group))
    }

    fn of_topic(&self) -> Option<&TopicSchemas> {
        self.of_topic.get_or_init(|| self.replica.services.schemas(&self.replica.topic)).as_deref()
    }

    /// The schema that a job which names `schema` is routed by.
    pub(crate) fn resolve<'b>(&'b self, schema: &'b str) -> &'b str {
        if schema.is_empty() { self.of_topic().map_or("", TopicSchemas::default_name) } else { schema }
    }

    /// Whether a worker with these labels may get a job of the resolved `schema`.
    pub(crate) fn allows(&self, labels: &Labels, schema: &str) -> bool {
        handles_schema(&labels.offered, schema)
            || !(self.of_topic().is_some() || self.load().is_incomplete || self.load().names.contains(schema))
    }

    /// Like [`Self::allows`], but reads the job's record only for a worker that declares schemas.
    pub(crate) fn allows_job(&self, labels: &Labels, batch: &JobBatch, offset: u64) -> bool {
        declared_schemas(&labels.offered).next().is_none() || self.allows(labels, self.resolve(batch.schema(offset)))
    }
}

/// The schema of the jobs that name none, for a worker that may choose its handler by it.
pub(crate) fn default_schema(replica: &Replica, labels: &Labels) -> Option<String> {
    declared_schemas(&labels.offered).next()?;
    Some(replica.services.schemas(&replica.topic)?.default_name().to_owned())
}
