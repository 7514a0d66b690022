//! Hooks supplied by the embedding binary, because the Spine has no WebAssembly runtime or HTTP client of its own.

use std::sync::Arc;

use arqon_proto::{Batch, BatchVerdict, Issuer, PolicyError, wire};
use bytes::Bytes;
use futures_util::future::BoxFuture;

/// Evaluates policies on events. Without an evaluator, a node rejects writes that need a policy check.
pub trait PolicyEngine: Send + Sync + 'static {
    /// Evaluates `policy` on the events of `batch`, destined for `topic`. Called concurrently for many batches; must
    /// return promptly regardless of what the policy does.
    fn evaluate(
        &self,
        policy: Arc<wire::PolicyState>,
        topic: Arc<wire::TopicConfig>,
        batch: Batch,
    ) -> BoxFuture<'static, BatchVerdict>;

    /// Checks that a policy is usable. The error distinguishes a bad module from a failure of the engine.
    fn load(&self, policy: Arc<wire::PolicyState>) -> BoxFuture<'static, Result<(), PolicyError>>;

    /// Prepares a policy that is bound to topics, so that its first batch does not wait.
    fn preload(&self, _policy: Arc<wire::PolicyState>) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
}

/// Fetches signing keys from identity providers.
pub trait Providers: Send + Sync + 'static {
    /// Fetches the JSON Web Key Set of `issuer`. The error is one line.
    fn keys(&self, issuer: Arc<Issuer>) -> BoxFuture<'static, Result<Vec<u8>, String>>;
}

/// Sends spans to an OpenTelemetry collector; see [`Node::export_spans`](arqon_spine::Node::export_spans).
pub trait SpanExporter: Send + Sync + 'static {
    /// Sends an OTLP `ExportTraceServiceRequest` in protobuf, with a timeout, and returns the body of the response.
    fn export(&self, request: Bytes) -> BoxFuture<'static, Result<Bytes, ExportError>>;
}

/// Why spans were not exported, in one line.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ExportError {
    /// The request may be retried.
    Unavailable(String),
    /// The collector asks for no request before this delay has passed.
    Throttled(String, std::time::Duration),
    /// A retry would fail too.
    Rejected(String),
}

/// The hooks available to a node.
#[derive(Clone, Default)]
pub struct Extensions {
    /// Evaluator for topics that have a policy attached.
    pub policy_engine: Option<Arc<dyn PolicyEngine>>,
    /// Fetcher for identity provider keys. Without it, a node uses only the keys that other nodes have fetched.
    pub providers: Option<Arc<dyn Providers>>,
    /// Client for object stores. A node with an `[archive]` section does not start without it.
    pub object_stores: Option<Arc<dyn arqon_archive::Connector>>,
}
