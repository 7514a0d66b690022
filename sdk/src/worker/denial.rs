//! Handles a missing permission that a worker discovers while it holds jobs. The jobs are not at fault, so they are
//! returned without consuming an attempt, and the worker stops.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use arqon_proto::{artifacts_topic_of, wire};

use crate::{error::Error, transport::router::Router};

/// A job that fails within this time after access to its queue's artifacts was denied is taken to fail for that reason.
const ARTIFACT_WINDOW: Duration = Duration::from_secs(60);

/// Records the permission error that stops a worker.
pub(crate) struct Denial {
    router: Arc<Router>,
    /// The queue's artifacts topic, and the names that it would be created with.
    artifact_topics: [String; 3],
    error: OnceLock<Error>,
}

impl Denial {
    pub(super) fn new(router: Arc<Router>, jobs: &wire::TopicDescription) -> Self {
        let wire::TopicDescription { topic, artifacts_topic, .. } = jobs;
        let artifact_topics = [artifacts_topic.clone(), artifacts_topic_of(topic), format!("{topic}.artifacts")];
        Self { router, artifact_topics, error: OnceLock::new() }
    }

    /// The error that ends the worker.
    pub(super) fn error(&self) -> Option<&Error> {
        self.error.get()
    }

    /// Ends the worker with `error`, unless it has ended.
    pub(crate) fn set(&self, error: Error) -> Error {
        self.error.get_or_init(|| error).clone()
    }

    /// Called when a job fails: the missing permission that explains it, if there is one. The worker ends then.
    pub(crate) fn explains_failure(&self) -> Option<Error> {
        let is_ours = |error: &Error| matches!(error, Error::Server { field, .. } if !field.is_empty() && self.artifact_topics.contains(field));
        let of_artifacts = || self.router.artifact_denial(ARTIFACT_WINDOW).filter(is_ours);
        self.error().cloned().or_else(of_artifacts).map(|error| self.set(error))
    }
}
