//! The accept loop. A connection serves one request.

use std::{
    convert::Infallible,
    io,
    net::IpAddr,
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use axum::{
    Router,
    http::Request,
    response::{IntoResponse, Response},
};
use hyper::{
    body::Incoming,
    server::conn::http1,
    service::{Service, service_fn},
};
use hyper_util::{rt::TokioIo, service::TowerToHyperService};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    time::sleep,
};

use crate::{
    access::{Access, Caller},
    connections::{Connections, Progress},
};

/// Time for the TLS handshake and the request head.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Additional time for the response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
const BUFFER_SIZE_MAX: usize = 32 << 10;
/// The first byte of a TLS connection: the record type of a handshake.
const TLS_HANDSHAKE: u8 = 0x16;

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

struct Port {
    access: Access,
    routes: TowerToHyperService<Router>,
}

/// Serves `routes` on at most `count_max` connections until `stop` resolves, then finishes the requests in progress.
pub async fn serve(
    listener: TcpListener,
    access: Access,
    routes: Router,
    count_max: usize,
    stop: impl Future<Output = ()>,
) {
    access.warn();
    let port = Arc::new(Port { access, routes: TowerToHyperService::new(routes) });
    let mut connections = Connections::default();
    let mut stop = pin!(stop);
    loop {
        let next = async {
            let accepted = listener.accept().await?;
            connections.wait_for_slot(count_max).await;
            Ok::<_, io::Error>(accepted)
        };
        let accepted = tokio::select! {
            accepted = next => accepted,
            () = &mut stop => break,
        };
        match accepted {
            Ok((stream, from)) => {
                connections.spawn(from.ip(), |progress| port.clone().serve_in_time(stream, from.ip(), progress))
            }
            Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
            // For example, out of file descriptors.
            Err(error) => {
                tracing::warn!(%error, port = "admin", "cannot accept a connection");
                sleep(ACCEPT_RETRY_DELAY).await;
            }
        }
    }
    drop(listener);
    connections.finish().await;
}

impl Port {
    async fn serve_in_time(self: Arc<Self>, stream: TcpStream, ip: IpAddr, progress: Arc<Progress>) {
        let timed_out = async {
            sleep(REQUEST_TIMEOUT).await;
            if progress.has_request.load(Relaxed) {
                sleep(RESPONSE_TIMEOUT).await;
            }
        };
        tokio::select! {
            served = self.serve(stream, ip, progress.clone()) => {
                served.unwrap_or_else(|error| tracing::debug!(%ip, %error, "an admin connection failed"));
            }
            () = timed_out => {}
        }
    }

    async fn serve(self: Arc<Self>, stream: TcpStream, ip: IpAddr, progress: Arc<Progress>) -> io::Result<()> {
        stream.set_nodelay(true)?;
        stream.readable().await?;
        progress.has_bytes.store(true, Relaxed);
        let mut first = [0];
        let (stream, is_encrypted): (Box<dyn Stream>, _) = match &self.access.certificate {
            Some(certificate) if stream.peek(&mut first).await? == 1 && first == [TLS_HANDSHAKE] => {
                (Box::new(certificate.acceptor().accept(stream).await?), true)
            }
            _ => (Box::new(stream), false),
        };
        let service = service_fn(move |request| {
            progress.has_request.store(true, Relaxed);
            self.clone().respond(Caller { ip, is_encrypted }, request)
        });
        let mut http = http1::Builder::new();
        http.keep_alive(false).header_read_timeout(None).max_buf_size(BUFFER_SIZE_MAX);
        http.serve_connection(TokioIo::new(stream), service).await.map_err(io::Error::other)
    }

    async fn respond(self: Arc<Self>, caller: Caller, request: Request<Incoming>) -> Result<Response, Infallible> {
        let success = match request.uri().path() {
            "/healthz" => "ok\n",
            "/readyz" => "ready\n",
            _ => {
                return match self.access.refusal(caller, request.headers()) {
                    Some(refusal) => Ok(refusal),
                    None => self.routes.call(request).await,
                };
            }
        };
        let shows_details = self.access.shows_details(caller, request.headers());
        let response = self.routes.call(request).await?;
        Ok(match response.status() {
            status if shows_details || status.is_client_error() => response,
            status if status.is_success() => (status, success).into_response(),
            status => {
                (status, "not ready; run `arqon health --config FILE` on its host for the reason\n").into_response()
            }
        })
    }
}
