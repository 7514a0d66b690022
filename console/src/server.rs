//! The accept loop.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::{convert::Infallible, io, net::SocketAddr, pin::pin, sync::Arc, time::Duration};

use arqon_admin_port::{Certificate, Connections, File, Progress};
use axum::{body::Body, http::header, response::Response};
use futures_util::StreamExt;
use hyper::{server::conn::http1, service::Service, service::service_fn};
use hyper_util::{rt::TokioIo, rt::TokioTimer, service::TowerToHyperService};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::config::{Config, StartError};
use crate::guard::Guard;
use crate::nodes::{CLIENT_IDLE_TIME, Nodes};
use crate::routes;
use crate::session::LoginCodes;

pub(crate) const EVENT_STREAM: &str = "text/event-stream";
pub(crate) const CONNECTION_COUNT_MAX: usize = 1_024;
/// Time for the TLS handshake, and for the head of the first request.
const HEAD_TIMEOUT: Duration = Duration::from_secs(20);
/// Time for the head of each later request. A load balancer that reuses a connection just as it is closed answers 502,
/// so this exceeds their idle timeouts: 60 s at AWS and in nginx, 600 s at Google Cloud.
const IDLE_TIMEOUT: Duration = Duration::from_secs(620);
/// After this time a connection takes no more requests, and after as long again it is closed. That frees the slot of a
/// client that has stopped reading. An event stream stays open while the client reads it.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(3_600);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
const HEAD_SIZE_MAX: usize = 128 << 10;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A running console. Dropping it closes its port and its connections.
pub struct Console {
    address: SocketAddr,
    url: String,
    codes: Arc<LoginCodes>,
    stopping: watch::Sender<bool>,
    task: JoinSet<()>,
}

struct Port {
    guard: Guard,
    certificate: Option<Certificate>,
    routes: TowerToHyperService<axum::Router>,
    stopping: watch::Receiver<bool>,
    /// If the latest connection found all slots taken, connections are not kept alive.
    is_full: watch::Sender<bool>,
}

impl Console {
    /// Starts listening. The nodes need not be reachable yet.
    ///
    /// # Errors
    /// The configuration is invalid, or the address is unavailable.
    pub async fn start(config: Config) -> Result<Self, StartError> {
        config.check()?;
        let certificate = config.identity.map(Certificate::open).transpose().map_err(|error| {
            let flag = if error.file == File::Key { "--key-file" } else { "--certificate-file" };
            StartError::Config(format!("{flag} {}", error.problem))
        })?;
        let nodes = Arc::new(Nodes::new(config.cluster)?);
        let failed = |source| StartError::Listen { address: config.listen, source };
        let listener = TcpListener::bind(config.listen).await.map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        let scheme = if certificate.is_some() { "https" } else { "http" };
        let public = config.url.as_ref().map(|url| url.origin() + url.prefix());
        let url = public.unwrap_or_else(|| format!("{scheme}://{address}"));

        let codes = Arc::<LoginCodes>::default();
        let stopping = watch::Sender::new(false);
        let routes = TowerToHyperService::new(routes::router(&nodes, &codes, &stopping));
        let guard = Guard { url: config.url, scheme };
        let is_full = watch::Sender::new(false);
        let port = Port { guard, certificate, routes, stopping: stopping.subscribe(), is_full };
        let mut task = JoinSet::new();
        task.spawn(Arc::new(port).accept(listener, nodes));
        Ok(Self { address, url, codes, stopping, task })
    }

    /// The address that it listens on.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Where users open it, without a trailing slash.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// A link that signs one browser in with `token`. The code is in the fragment, which proxies never see.
    #[must_use]
    pub fn login_link(&self, token: &str) -> String {
        format!("{}/#/login?code={}", self.url, self.codes.issue(token))
    }

    /// Stops accepting connections, ends event streams and waits for jobs, and gives the requests in progress some time to finish.
    pub async fn shutdown(mut self) {
        self.stopping.send_replace(true);
        _ = timeout(SHUTDOWN_TIMEOUT, self.task.join_next()).await;
    }
}

impl Port {
    async fn stopped(&self) {
        _ = self.stopping.clone().wait_for(|is_stopping| *is_stopping).await;
    }

    async fn accept(self: Arc<Self>, listener: TcpListener, nodes: Arc<Nodes>) {
        let mut connections = Connections::default();
        let accepting = async {
            loop {
                match listener.accept().await {
                    Ok((stream, from)) => self.admit(&mut connections, stream, from).await,
                    // For example, out of file descriptors.
                    Err(error) => {
                        tracing::warn!(%error, port = "console", "cannot accept a connection");
                        sleep(ACCEPT_RETRY_DELAY).await;
                    }
                }
            }
        };
        let sweeping = async {
            loop {
                sleep(CLIENT_IDLE_TIME / 2).await;
                nodes.close_idle_clients();
            }
        };
        tokio::select! {
            () = accepting => {}
            () = sweeping => {}
            () = self.stopped() => {}
        }
        drop(listener);
        connections.finish().await;
    }

    async fn admit(self: &Arc<Self>, connections: &mut Connections, stream: TcpStream, from: SocketAddr) {
        let is_full = connections.count() >= CONNECTION_COUNT_MAX;
        self.is_full.send_if_modified(|known| std::mem::replace(known, is_full) != is_full);
        connections.wait_for_slot(CONNECTION_COUNT_MAX).await;
        let port = self.clone();
        connections.spawn(from.ip(), |progress| async move {
            if let Err(error) = port.serve(stream, progress).await {
                tracing::debug!(%error, "a console connection failed");
            }
        });
    }

    async fn serve(self: Arc<Self>, stream: TcpStream, progress: Arc<Progress>) -> io::Result<()> {
        tokio::select! {
            biased;
            readable = timeout(HEAD_TIMEOUT, stream.readable()) => readable??,
            // A browser keeps spare connections, which must not delay the stop.
            () = self.stopped() => return Ok(()),
        }
        progress.has_bytes.store(true, Relaxed);
        stream.set_nodelay(true)?;
        let local_ip = stream.local_addr()?.ip().to_canonical();
        let stream: Box<dyn Stream> = match &self.certificate {
            Some(certificate) => Box::new(timeout(HEAD_TIMEOUT, certificate.acceptor().accept(stream)).await??),
            None => Box::new(stream),
        };
        let requested = Arc::new(Notify::new());
        let port = self.clone();
        let on_request = requested.clone();
        let has_streamed = Arc::new(AtomicBool::new(false));
        let on_stream = has_streamed.clone();
        let service = service_fn(move |request: hyper::Request<hyper::body::Incoming>| {
            progress.has_request.store(true, Relaxed);
            on_request.notify_one();
            let port = port.clone();
            let on_stream = on_stream.clone();
            async move {
                let request = request.map(Body::new);
                let is_shared = port.guard.is_shared(&request);
                let response = match port.guard.admit(request, local_ip) {
                    Ok(request) => port.routes.call(request).await?,
                    Err(response) => *response,
                };
                Ok::<_, Infallible>(Guard::protect(note_streaming(response, on_stream), is_shared))
            }
        });
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).max_buf_size(HEAD_SIZE_MAX);
        let mut connection = pin!(http.serve_connection(TokioIo::new(stream), service));
        let slot_needed = async {
            timeout(HEAD_TIMEOUT, requested.notified()).await?;
            _ = self.is_full.subscribe().wait_for(|is_full| *is_full).await;
            io::Result::Ok(())
        };
        tokio::select! {
            served = &mut connection => return served.map_err(io::Error::other),
            needed = slot_needed => {
                needed?;
                connection.as_mut().graceful_shutdown();
            }
            _ = timeout(CONNECTION_AGE_MAX, self.stopped()) => connection.as_mut().graceful_shutdown(),
        }
        loop {
            match timeout(CONNECTION_AGE_MAX, &mut connection).await {
                Err(_) if has_streamed.swap(false, Relaxed) => {}
                served => return served?.map_err(io::Error::other),
            }
        }
    }
}

/// Sets `has_streamed` whenever the connection takes a part of an event stream.
fn note_streaming(response: Response, has_streamed: Arc<AtomicBool>) -> Response {
    if response.headers().get(header::CONTENT_TYPE).is_none_or(|kind| kind != EVENT_STREAM) {
        return response;
    }
    response.map(|body| Body::from_stream(body.into_data_stream().inspect(move |_| has_streamed.store(true, Relaxed))))
}
