//! The control plane: gRPC with reflection.
//!
//! The generic code of its many methods is slow to compile and is not on the path of an event. As a crate of its own it
//! compiles beside the other ports, optimised for size.

mod service;

use std::{future::ready, io, sync::Arc, time::Duration};

use arqon_proto::{
    limits,
    wire::{self, control_server},
};
use arqon_spine_api::Api;
use arqon_spine_cluster::identity::Identity;
use arqon_spine_core::{
    capacity::gate::{GatedListener, GatedStream},
    config::certificates::Certificates,
};
use futures_util::{Stream, StreamExt, future::BoxFuture};
use tokio::{sync::watch, time::timeout};
use tokio_rustls::server::TlsStream;
use tonic::transport::Server;

use self::service::Control;

/// The slowest request compiles a policy, which takes many times as long in a development build.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(if cfg!(debug_assertions) { 120 } else { 30 });
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum concurrent requests per connection.
const REQUEST_COUNT_MAX: u32 = 64;
/// The largest request feeds one job to a replay.
const REQUEST_SIZE_MAX: usize = limits::RECORD_SIZE_MAX + (16 << 10);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(limits::HANDSHAKE_MS_MAX);

/// Serves until the node stops, with TLS where there are `certificates`. The future is boxed so that it is compiled here.
pub fn serve(
    api: Arc<Api>,
    identity: Arc<Identity>,
    listener: GatedListener,
    certificates: Option<Arc<Certificates>>,
    stopping: watch::Receiver<bool>,
) -> BoxFuture<'static, ()> {
    Box::pin(run(api, identity, listener, certificates, stopping))
}

async fn run(
    api: Arc<Api>,
    identity: Arc<Identity>,
    listener: GatedListener,
    certificates: Option<Arc<Certificates>>,
    mut stopping: watch::Receiver<bool>,
) {
    let stopped = async move {
        stopping.wait_for(|stopping| *stopping).await.ok();
    };
    let incoming = listener.into_stream();
    let control =
        control_server::ControlServer::new(Control { api, identity }).max_decoding_message_size(REQUEST_SIZE_MAX);
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(wire::DESCRIPTORS)
        .build_v1()
        .inspect_err(|error| tracing::error!(%error, "cannot enable gRPC reflection on the control port"))
        .ok();
    let router = Server::builder()
        .timeout(REQUEST_TIMEOUT)
        .max_concurrent_streams(REQUEST_COUNT_MAX)
        .http2_keepalive_interval(Some(KEEPALIVE_INTERVAL))
        .add_service(control)
        .add_optional_service(reflection);
    let served = match certificates {
        Some(certificates) => router.serve_with_incoming_shutdown(secured(incoming, certificates), stopped).await,
        None => router.serve_with_incoming_shutdown(incoming, stopped).await,
    };
    if let Err(error) = served {
        tracing::error!(%error, "the control port has stopped");
    }
}

/// The connections of `incoming` that get past their TLS handshake.
fn secured(
    incoming: impl Stream<Item = io::Result<GatedStream>>,
    certificates: Arc<Certificates>,
) -> impl Stream<Item = io::Result<TlsStream<GatedStream>>> {
    let handshake = move |accepted: io::Result<GatedStream>| {
        let acceptor = certificates.control();
        async move {
            let stream = match accepted {
                Ok(stream) => stream,
                Err(error) => return Some(Err(error)),
            };
            let accepted_tls = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await.ok()?;
            accepted_tls
                .inspect_err(|error| tracing::debug!(%error, "TLS handshake failed on the control port"))
                .ok()
                .map(Ok)
        }
    };
    // The gate bounds the handshakes. A limit here would let silent connections keep new ones from displacing them.
    incoming.map(handshake).buffer_unordered(usize::MAX).filter_map(ready)
}
