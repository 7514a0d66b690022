//! Startup, the accept loop and shutdown.

use std::{
    io,
    net::SocketAddr,
    sync::{Arc, atomic::AtomicU64},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use futures_util::future::{BoxFuture, select_all};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    sync::{Semaphore, watch},
    task::{JoinHandle, JoinSet},
    time::{sleep, timeout},
};
use tokio_tungstenite::{
    WebSocketStream, accept_hdr_async_with_config,
    tungstenite::{self, handshake::server, protocol::Role},
};

use crate::{
    Config, ConfigError, admin,
    brokers::Brokers,
    close,
    handshake::{Admitted, accepted, admit, connection_limit_reached, prepare, rejection_response},
    identity::{self, Identity},
    memory::Memory,
    metrics::Metrics,
    policies::{self, Policies},
    process,
    rates::Rates,
    rejections::RejectionQueue,
    session,
    tenants::Tenants,
    tls::Certificates,
    websocket,
};

const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// How long sessions may take to close on shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
const FULL: &[u8] = b"HTTP/1.1 503 Service Unavailable\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";

const PLAIN_HTTP: &[u8] = b"HTTP/1.1 426 Upgrade Required\r\nconnection: close\r\nupgrade: websocket\r\n\
    content-type: text/plain\r\ncontent-length: 42\r\n\r\nthis port serves only WebSocket at /v1/ws\n";

/// A startup failure. The message is one line and names the key or address.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// An address cannot be bound.
    #[error("{key}: cannot listen on {address}: {source}")]
    Listen {
        /// The configuration key.
        key: &'static str,
        /// The address.
        address: SocketAddr,
        /// The cause.
        source: std::io::Error,
    },
}

/// A running Shield. Stop it gracefully with [`Shield::shutdown`]. Dropping it stops it immediately.
#[derive(Debug)]
pub struct Shield {
    address: SocketAddr,
    admin_address: SocketAddr,
    is_secure: bool,
    stop: watch::Sender<bool>,
    tasks: Vec<(&'static str, JoinHandle<()>)>,
}

/// What all sessions share.
pub(crate) struct Shared {
    pub(crate) config: Config,
    pub(crate) metrics: Metrics,
    pub(crate) rates: Rates,
    pub(crate) rejections: RejectionQueue,
    pub(crate) memory: Memory,
    pub(crate) tenants: Arc<Tenants>,
    /// Number of sessions that have seen the shutdown signal.
    pub(crate) stopped: AtomicU64,
    pub(crate) brokers: Brokers,
    pub(crate) tls: Certificates,
    pub(crate) verifier: Identity,
    pub(crate) policies: Policies,
}

impl Shield {
    /// Starts listening. The Spine does not have to be reachable yet.
    ///
    /// # Errors
    /// The configuration is invalid, a key or certificate file is unusable, or an address is in use.
    pub fn start(mut config: Config) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(async move {
            config.check()?;
            let (listen, admin) = config.addresses()?;
            let verifier = config.verifier()?;
            let tls = config.tls.load()?;
            let brokers = Brokers::new(&config, &tls)?;
            let access = admin::open(&config)?;
            let is_secure = tls.is_listening();
            config.limits.connections = process::raise_file_limit(config.limits.connections);
            let bind = async |key, address| {
                TcpListener::bind(address).await.map_err(|source| StartError::Listen { key, address, source })
            };
            let clients = bind("listen", listen).await?;
            let admins = bind("admin", admin).await?;
            let local = |key, address, listener: &TcpListener| {
                listener.local_addr().map_err(|source| StartError::Listen { key, address, source })
            };
            let address = local("listen", listen, &clients)?;
            let admin_address = local("admin", admin, &admins)?;
            let rates = Rates::new(&config.limits);
            let memory = Memory::new(&config.limits);
            let tenants = Tenants::new(config.limits.tenant_connections);
            let policies = Policies::default();
            let metrics = Metrics::new();
            let stopped = AtomicU64::default();
            let rejections = RejectionQueue::new();
            let shared = Shared {
                config,
                metrics,
                rates,
                rejections,
                memory,
                tenants,
                stopped,
                brokers,
                tls,
                verifier,
                policies,
            };
            let shared = Arc::new(shared);
            let (stop, stopping) = watch::channel(false);
            let reloader = shared.clone();
            let until = stopping.clone();
            let tasks = vec![
                (
                    "certificates",
                    tokio::spawn(async move { reloader.tls.watch_changes(&reloader.metrics, until).await }),
                ),
                ("identity", tokio::spawn(identity::run(shared.clone(), stopping.clone()))),
                ("client port", tokio::spawn(accept(shared.clone(), clients, stopping.clone()))),
                ("policies", tokio::spawn(policies::run(shared.clone(), stopping.clone()))),
                ("admin port", tokio::spawn(admin::serve(shared, admins, access, stopping))),
            ];
            tracing::info!(%address, admin = %admin_address, "Shield is listening");
            Ok(Self { address, admin_address, is_secure, stop, tasks })
        })
    }

    /// Validates the configuration and the files that it names, without listening or connecting.
    ///
    /// # Errors
    /// The configuration is invalid, or a key, token or certificate file is unusable or has expired.
    pub fn check(config: &Config) -> Result<(), ConfigError> {
        config.check()?;
        config.verifier()?;
        let tls = config.tls.load()?;
        tls.check_validity()?;
        Brokers::new(config, &tls)?;
        admin::open(config)?.warn();
        Ok(())
    }

    /// Where clients connect: `ws://ADDRESS/v1/ws`, or `wss://` if [`Shield::is_secure`].
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Whether client connections use TLS.
    #[must_use]
    pub fn is_secure(&self) -> bool {
        self.is_secure
    }

    /// Address of the metrics and health endpoints.
    #[must_use]
    pub fn admin_address(&self) -> SocketAddr {
        self.admin_address
    }

    /// Waits until a background task has panicked, and says which. The Shield cannot be relied on afterwards. Cancel
    /// safe.
    pub async fn failed(&mut self) -> String {
        first_panic(&mut self.tasks).await
    }

    /// Stops accepting clients, closes every session with code 1001 and waits up to 5 s for them to end.
    pub fn shutdown(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.stop.send_replace(true);
            for (_, task) in &mut self.tasks {
                if timeout(DRAIN_TIMEOUT, &mut *task).await.is_err() {
                    task.abort();
                }
            }
        })
    }
}

/// Removes tasks from the list as they end. Some have nothing to do in a given configuration and end at once.
async fn first_panic(tasks: &mut Vec<(&'static str, JoinHandle<()>)>) -> String {
    while !tasks.is_empty() {
        let (ended, index, _) = select_all(tasks.iter_mut().map(|(_, task)| task)).await;
        let (name, _) = tasks.remove(index);
        if let Err(error) = ended {
            return format!("background task {name:?} died: {error}");
        }
    }
    "all background tasks have ended".to_owned()
}

impl Drop for Shield {
    fn drop(&mut self) {
        for (_, task) in &self.tasks {
            task.abort();
        }
    }
}

async fn accept(shared: Arc<Shared>, listener: TcpListener, mut stopping: watch::Receiver<bool>) {
    let permits = Arc::new(Semaphore::new(shared.config.limits.connections));
    let mut sessions = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            Some(_) = sessions.join_next() => continue,
            _ = stopping.wait_for(|stopping| *stopping) => break,
        };
        let stream = match accepted {
            Ok((stream, _)) => stream,
            // For example, out of file descriptors. Wait for connections to close instead of spinning.
            Err(error) => {
                tracing::warn!(%error, "cannot accept a client");
                sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        let Ok(permit) = permits.clone().try_acquire_owned() else {
            shared.metrics.refused_handshake("full");
            // Best-effort write that does not block. Skipped with TLS, where the client could not read plain text.
            if !shared.tls.is_listening() {
                let _ = stream.try_write(FULL);
            }
            continue;
        };
        let shared = shared.clone();
        let stopping = stopping.clone();
        sessions.spawn(async move {
            shared.metrics.connections.inc();
            connection(&shared, stream, stopping).await;
            shared.metrics.connections.dec();
            drop(permit);
        });
    }
    drop(listener);
    let drained = async { while sessions.join_next().await.is_some() {} };
    if timeout(DRAIN_TIMEOUT, drained).await.is_err() {
        tracing::warn!(count = sessions.len(), "timed out waiting for sessions to close");
    }
}

/// The handshake stage that failed.
enum Failed {
    Tls(io::Error),
    WebSocket(tungstenite::Error),
}

async fn connection(shared: &Arc<Shared>, stream: TcpStream, mut stopping: watch::Receiver<bool>) {
    let limits = &shared.config.limits;
    let Ok(client) = stream.set_nodelay(true).and_then(|()| stream.peer_addr()) else { return };
    let client = client.ip();
    let config = websocket::settings(limits.message_size);
    let mut admitted = None;
    let on_request = |request: &server::Request, response: server::Response| {
        let admission = admit(&shared.config.auth, &shared.verifier, request, now_seconds());
        match admission.and_then(|client| match shared.tenants.enter(&client.session.tenant) {
            Some(permit) => Ok((client, permit)),
            None => Err(connection_limit_reached(request)),
        }) {
            Ok(client) => admitted = Some(Ok(client)),
            Err(rejection) => {
                shared.metrics.refused_handshake(rejection.reason);
                tracing::warn!(%client, reason = rejection.text, "client rejected");
                match rejection.browser {
                    Some(browser) => admitted = Some(Err(browser.frame(&rejection.text))),
                    None => return Err(rejection_response(rejection)),
                }
            }
        }
        Ok(accepted(response))
    };
    let handshake = async {
        let (mut stream, incoming) = shared.memory.count(shared.tls.accept(stream).await.map_err(Failed::Tls)?);
        // Borrow the stream, so that a plain HTTP client can still be sent an error.
        let mut buffered = BufReader::new(&mut stream);
        prepare(&shared.verifier, buffered.fill_buf().await.map_err(|error| Failed::WebSocket(error.into()))?).await;
        match accept_hdr_async_with_config(buffered, on_request, Some(config)).await.map(drop) {
            Ok(()) => Ok((WebSocketStream::from_raw_socket(stream, Role::Server, Some(config)).await, incoming)),
            Err(error) => {
                if matches!(error, tungstenite::Error::Protocol(_)) {
                    shared.metrics.refused_handshake("http");
                    let _ = stream.write_all(PLAIN_HTTP).await;
                }
                Err(Failed::WebSocket(error))
            }
        }
    };
    let socket = tokio::select! {
        socket = timeout(limits.handshake(), handshake) => socket,
        _ = stopping.wait_for(|stopping| *stopping) => return,
    };
    match (socket, admitted) {
        (Ok(Ok((socket, incoming))), Some(Ok((Admitted { token, session }, _permit)))) => {
            session::run(shared, socket, client, incoming, token, session, stopping).await;
        }
        (Ok(Ok((socket, _))), Some(Err(reason))) => {
            let _ = timeout(limits.write(), close::send_close(socket, reason)).await;
        }
        (Err(_), _) => shared.metrics.refused_handshake("slow"),
        (Ok(Err(Failed::Tls(error))), _) => {
            match error.kind() {
                io::ErrorKind::InvalidData => tracing::warn!(%client, %error, "TLS handshake failed"),
                // A probe that only checks whether the port is open.
                _ => tracing::debug!(%client, %error, "TLS handshake failed"),
            }
            shared.metrics.refused_handshake("tls");
        }
        // Rejections were already counted where they were decided.
        (Ok(Err(Failed::WebSocket(error))), _) => tracing::debug!(%error, "WebSocket handshake failed"),
        (Ok(Ok(_)), None) => {}
    }
}

/// Seconds since 1970.
pub(crate) fn now_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_panicked_tasks_are_reported() {
        let mut tasks = vec![
            ("identity", tokio::spawn(async {})),
            ("client port", tokio::spawn(std::future::pending())),
            ("policies", tokio::spawn(async { panic!("a bug") })),
        ];
        let reason = first_panic(&mut tasks).await;
        assert!(reason.starts_with("background task \"policies\" died") && reason.contains("a bug"), "{reason}");
    }
}
