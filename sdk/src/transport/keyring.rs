//! Holds a client's current token and CA, and propagates refreshed ones to its connections.
//!
//! ```text
//!   credentials ── refresh ──► newest ──┬─ dial ────────────► new connections
//!                                       └─ reauthenticate ──► open connections: another Hello
//! ```
//!
//! The last accepted token is kept as a fallback for the newest. A bad token in the file, or a node that does not know
//! the new token's key yet, therefore does not stop the application.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Weak},
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::wire::ErrorCode;
use futures_util::future::join_all;
use tokio::{
    sync::OnceCell,
    task::AbortHandle,
    time::{Instant, sleep},
};

use super::{
    connection::Connection,
    tls::{TlsConnector, connector},
};
use crate::{
    credentials::Credentials,
    error::Error,
    limits,
    options::{Address, Options},
};

/// A client's connections by address. Concurrent attempts to connect share a cell.
pub(crate) type Connections = Mutex<HashMap<Address, Arc<OnceCell<Arc<Connection>>>>>;

/// A client's current token and CA.
pub(crate) struct Keyring {
    credentials: Credentials,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    newest: Option<Arc<str>>,
    /// The last token that a server accepted.
    accepted: Option<Arc<str>>,
    /// When the newest token expires, according to the servers.
    expires_at: Option<Instant>,
    /// When to call the token callback next.
    refresh_at: Option<Instant>,
    ca: Option<Vec<u8>>,
    tls: Option<TlsConnector>,
    /// The last problem that was logged.
    problem: String,
    /// Servers already logged as rejecting a token that others accept.
    rejecting: HashSet<Address>,
}

impl State {
    /// Logs `problem`, unless it was the last one logged.
    fn warn_once(&mut self, problem: &Error) {
        let problem = problem.to_string();
        if self.problem != problem {
            tracing::warn!(problem, "cannot refresh the token or CA; keeping the previous one");
            self.problem = problem;
        }
    }

    fn take(&mut self, token: Arc<str>) {
        (self.newest, self.expires_at, self.refresh_at) = (Some(token), None, None);
    }

    /// Schedules another refresh attempt, at shorter intervals as the current token nears expiry.
    fn schedule_refresh(&mut self) {
        let now = Instant::now();
        let pause = self
            .expires_at
            .map_or(limits::TOKEN_BACKOFF_MAX, |expires_at| expires_at.saturating_duration_since(now) / 4);
        self.refresh_at = Some(now + pause.min(limits::TOKEN_BACKOFF_MAX));
    }
}

impl Keyring {
    /// Uses the CA file if it is usable, else the CA in `options`, and stores the chosen CA in `options`.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the file is unreadable or the CA is invalid.
    pub(crate) fn new(credentials: Credentials, options: &mut Options) -> Result<Self, Error> {
        let usable = |ca: Vec<u8>| Ok::<_, Error>((connector(&ca)?, ca));
        let read = credentials.read_ca().and_then(|ca| ca.map(usable).transpose());
        let used = match (read, options.ca.take()) {
            (Ok(None) | Err(_), Some(given)) => Some(usable(given)?),
            (read, _) => read?,
        };
        let (tls, ca) = used.unzip();
        options.ca = ca;
        credentials.warn_if_public();
        let state = State { ca: options.ca.clone(), tls, ..State::default() };
        Ok(Self { credentials, state: Mutex::new(state) })
    }

    /// Whether the credentials are renewable.
    pub(crate) fn renews(&self) -> bool {
        self.credentials.renews()
    }

    /// The connector for the next TLS connection.
    pub(crate) fn tls(&self) -> Option<TlsConnector> {
        let read = self.credentials.read_ca();
        let mut state = self.state.lock();
        match read {
            Ok(Some(ca)) if state.ca.as_ref() != Some(&ca) => match connector(&ca) {
                Ok(tls) => (state.ca, state.tls) = (Some(ca), Some(tls)),
                Err(error) => state.warn_once(&error),
            },
            Ok(_) => {}
            Err(error) => state.warn_once(&error),
        }
        state.tls.clone()
    }

    /// The token for the next connection.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the source has never supplied a token.
    pub(crate) async fn token(&self) -> Result<Arc<str>, Error> {
        let known = self.state.lock().newest.clone();
        match known {
            Some(token) if !self.credentials.is_file() => Ok(token),
            _ => self.refresh().await,
        }
    }

    /// Refreshes the token, keeping the previous one on failure.
    async fn refresh(&self) -> Result<Arc<str>, Error> {
        let read = self.credentials.read_token().await;
        let mut state = self.state.lock();
        match (read, state.newest.clone()) {
            (Ok(token), known) if known.as_ref() != Some(&token) => {
                state.take(token.clone());
                Ok(token)
            }
            (read, Some(known)) => {
                state.schedule_refresh();
                if let Err(error) = read {
                    state.warn_once(&error);
                }
                Ok(known)
            }
            (read, None) => read,
        }
    }

    /// An alternative token to try after `rejected` was rejected.
    pub(crate) async fn fallback_token(&self, rejected: &Arc<str>) -> Option<Arc<str>> {
        let newest = if self.renews() { self.refresh().await.ok() } else { self.state.lock().newest.clone() };
        let accepted = self.state.lock().accepted.clone();
        [newest, accepted].into_iter().flatten().find(|token| token != rejected)
    }

    /// Records that `server` accepted `token`, which is valid for `lifetime_ms`.
    pub(crate) fn accepted(&self, server: &Address, token: &Arc<str>, lifetime_ms: u64) {
        let mut state = self.state.lock();
        state.rejecting.remove(server);
        state.accepted = Some(token.clone());
        if state.newest.as_ref() != Some(token) {
            return;
        }
        if !std::mem::take(&mut state.problem).is_empty() {
            tracing::info!("the newest token is in use");
        }
        let now = Instant::now();
        let lifetime = Duration::from_millis(lifetime_ms);
        let earlier =
            |known: Option<Instant>, reported: Instant| Some(known.map_or(reported, |known| known.min(reported)));
        state.expires_at = earlier(state.expires_at, now + lifetime);
        state.refresh_at = earlier(state.refresh_at, now + lifetime * 2 / 3);
    }

    /// Logs once that `server` rejects a client that others accept. Rejecting a token for its times does not mean that
    /// the server has different keys.
    pub(crate) fn log_rejection(&self, server: &Address, error: &Error) {
        if matches!(error.exact_code(), Some(ErrorCode::TokenExpired | ErrorCode::TokenNotYetValid)) {
            return;
        }
        let mut state = self.state.lock();
        if state.rejecting.len() >= limits::ADDRESS_COUNT_MAX {
            state.rejecting.clear();
        }
        if state.rejecting.insert(server.clone()) {
            tracing::warn!(%server, %error, "skipping a server that rejects a token that others accept; check that it has the same token keys");
        }
    }

    /// Maps a revocation, or a rejection by all servers. A client that was accepted before treats it as an outage if
    /// waiting can help: its credentials are renewable, or the servers' clocks are behind the token.
    pub(crate) fn map_rejection(&self, servers: String, error: Error) -> Error {
        let remedy = match error.exact_code() {
            Some(ErrorCode::TokenNotYetValid) => "their clocks to reach it",
            _ if self.renews() && error.code() == Some(ErrorCode::AuthenticationFailed) => "a new one",
            _ => return error,
        };
        let mut state = self.state.lock();
        if state.accepted.is_none() {
            return error;
        }
        if state.problem != error.to_string() {
            state.problem = error.to_string();
            tracing::warn!(%error, "all servers reject the token; waiting for {remedy}");
        }
        Error::Unreachable { servers, reason: error.to_string() }
    }

    /// Makes `token` the current token.
    pub(crate) fn set_token(&self, token: String) {
        self.state.lock().take(token.into());
    }

    /// Re-authenticates `connection` if it does not use the newest token.
    ///
    /// # Errors
    /// The server rejects the token. The connection keeps its previous one.
    pub(crate) async fn reauthenticate(&self, connection: &Connection, deadline: Instant) -> Result<(), Error> {
        let Some(newest) = self.state.lock().newest.clone().filter(|newest| connection.needs_token(newest)) else {
            return Ok(());
        };
        let lifetime_ms = connection.reauthenticate(newest.clone(), deadline).await?;
        self.accepted(connection.address(), &newest, lifetime_ms);
        Ok(())
    }

    /// Re-authenticates all open connections with the newest token.
    ///
    /// # Errors
    /// The first rejection, if no server accepts the token.
    pub(crate) async fn reauthenticate_all(&self, connections: &Connections, deadline: Instant) -> Result<(), Error> {
        let open: Vec<Arc<Connection>> = {
            let connections = connections.lock();
            connections.values().filter_map(|cell| cell.get().cloned()).collect()
        };
        let results = join_all(open.iter().map(|connection| self.reauthenticate(connection, deadline))).await;
        let is_accepted = results.iter().any(Result::is_ok);
        for (connection, results) in open.iter().zip(results) {
            match results {
                Err(error) if error.is_transient() => {} // It is reopened with the newest token.
                Err(error) if is_accepted && error.exact_code() != Some(ErrorCode::TokenRevoked) => {
                    self.log_rejection(connection.address(), &error);
                }
                results => results?,
            }
        }
        Ok(())
    }

    fn is_due(&self) -> bool {
        self.credentials.is_file() || self.state.lock().refresh_at.is_some_and(|at| at <= Instant::now())
    }
}

/// The token refresh task. Dropping this stops it.
pub(crate) struct Renewal(AbortHandle);

impl Renewal {
    /// Starts the task. `timeout` is the timeout for re-authenticating connections.
    pub(crate) fn start(keyring: Arc<Keyring>, connections: Weak<Connections>, timeout: Duration) -> Self {
        let renewal = async move {
            loop {
                sleep(limits::TOKEN_INTERVAL).await;
                if keyring.is_due() {
                    // `refresh` logs its errors.
                    let _ = keyring.refresh().await;
                }
                let Some(connections) = connections.upgrade() else { break };
                if let Err(error) = keyring.reauthenticate_all(&connections, Instant::now() + timeout).await {
                    let mut state = keyring.state.lock();
                    state.warn_once(&error);
                    if state.refresh_at.is_none() {
                        state.schedule_refresh();
                    }
                }
            }
        };
        Self(tokio::spawn(renewal).abort_handle())
    }
}

impl Drop for Renewal {
    fn drop(&mut self) {
        self.0.abort();
    }
}
