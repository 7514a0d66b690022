//! The HTTP shim: posts each job to an HTTP service and publishes the response as the result.

#[cfg(test)]
pub(crate) mod tests;
mod worker;

use worker::HttpWorker;

use crate::{
    Error,
    shim::{Shim, config::ShimConfig},
};

/// Configuration of the HTTP shim. It has only the keys common to all shims.
pub type HttpShimConfig = ShimConfig;

/// The shim in front of an HTTP service.
pub type HttpShim = Shim<HttpWorker>;

/// Runs the shim until `shutdown` resolves. Calls [`HttpShim::bind`], then [`HttpShim::run`].
///
/// # Errors
/// The errors of those two functions.
pub async fn run_http(config: HttpShimConfig, shutdown: impl Future<Output = ()>) -> Result<(), Error> {
    HttpShim::bind(config).await?.run(shutdown).await
}
