//! The gRPC shim: calls a unary method for each job and publishes the response as the result.
//!
//! ```text
//!   config      gRPC-specific configuration
//!   worker      the shim's client for the service
//!   method      converts JSON to protobuf and back
//!   reflection  fetches descriptors from the service
//!   descriptors loads descriptors, including editions
//!   any         `google.protobuf.Any` of types that are not loaded
//!   silence     the call that switches a device off
//!   status      maps status codes to job outcomes
//!   unary       one unary call over HTTP/2
//! ```

mod any;
mod config;
mod descriptors;
mod method;
mod reflection;
mod silence;
mod status;
#[cfg(test)]
mod tests;
mod unary;
mod wire;
mod worker;

pub use config::{GrpcMethod, GrpcPayload, GrpcShimConfig};
pub(crate) use status::NAMES as STATUS_NAMES;
use worker::GrpcWorker;

use crate::{Error, shim::Shim};

/// The shim in front of a gRPC service.
pub type GrpcShim = Shim<GrpcWorker>;

/// Runs the shim until `shutdown` resolves. Calls [`GrpcShim::bind`], then [`GrpcShim::run`].
///
/// # Errors
/// The errors of those two functions.
pub async fn run_grpc(config: GrpcShimConfig, shutdown: impl Future<Output = ()>) -> Result<(), Error> {
    GrpcShim::bind(config).await?.run(shutdown).await
}
