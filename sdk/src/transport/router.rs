//! Routes requests to servers. Caches connections by address and leaders by topic and partition.

mod failover;
mod hedge;
mod metadata;

use std::{
    borrow::Cow,
    collections::HashMap,
    sync::{
        Arc, OnceLock, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::wire::{ErrorCode, frame::Body};
use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use tokio::{
    sync::OnceCell,
    time::{Instant, sleep, timeout, timeout_at},
};

use self::{failover::Nodes, metadata::TopicSlot};
use super::{
    batch_limit::BatchLimit,
    connection::{Answer, Connection},
    framing::Purpose,
    keyring::{Connections, Keyring, Renewal},
    lease_request,
    retry::{Backoff, RetryClass, classify},
    staggered::Staggered,
};
use crate::{
    credentials::Credentials,
    error::{Error, timed_out},
    limits,
    options::{Address, Options},
};

/// Who must answer a request.
#[derive(Clone, Debug)]
pub(crate) enum Target {
    /// Any server.
    Any,
    /// The leader of a partition.
    Leader { topic: String, partition: u32 },
    /// Any node with a replica of the partition.
    Replica { topic: String, partition: u32 },
    /// The replica on one node.
    Node { topic: String, partition: u32, node: u64 },
}

impl Target {
    fn topic(&self) -> Option<&str> {
        match self {
            Self::Any => None,
            Self::Leader { topic, .. } | Self::Replica { topic, .. } | Self::Node { topic, .. } => Some(topic),
        }
    }
}

/// Shared by everything that a client does.
pub(crate) struct Router {
    pub(crate) options: Options,
    pub(crate) batch_limit: Arc<BatchLimit>,
    /// Lets the nodes count this client once for the connections quota.
    client_id: u64,
    /// For a Shield's client: its IP address, which the nodes put in the audit log.
    pub(crate) relayed_address: OnceLock<String>,
    /// False for a Shield's client that does not read the partitions which were added to a queue in use.
    pub(crate) sees_added_partitions: AtomicBool,
    /// See [`crate::Client::keep_payloads_packed`].
    pub(crate) keeps_packed: AtomicBool,
    keyring: Arc<Keyring>,
    /// The router whose connections this one shares.
    parent: Option<Arc<Router>>,
    /// The token refresh task. Started at the first connection if the credentials are renewable.
    renewal: OnceLock<Renewal>,
    seeds: Vec<Address>,
    nodes: Mutex<Nodes>,
    /// For background tasks, which must not keep the client alive.
    this: Weak<Self>,
    connections: Arc<Connections>,
    failures: Mutex<HashMap<Address, Failure>>,
    topics: Mutex<HashMap<String, Arc<TopicSlot>>>,
    /// The most partitions that any server has reported, by topic id. It outlasts the entries of `topics`.
    partition_counts: Mutex<HashMap<bytes::Bytes, usize>>,
    preferred: AtomicUsize,
    tenant: Mutex<Arc<str>>,
    /// When access to an artifact was last denied, and the error.
    artifact_denial: Mutex<Option<(Instant, Error)>>,
    /// When a quota last failed an operation.
    quota_refused_at: Mutex<Option<Instant>>,
    /// The server that has reported the token as revoked, until it gives another answer.
    revoked_at: Mutex<Option<Address>>,
    /// Held by the worker of this client that runs a suspect job; see [`crate::worker`].
    pub(crate) suspect_slot: Arc<tokio::sync::Semaphore>,
}

/// A recent connection failure. The server is not dialed again before `until`.
struct Failure {
    until: Instant,
    backoff: Backoff,
    error: Error,
}

/// A server, and the outcome of connecting to it.
type Dialed<'a> = (&'a Address, Result<Arc<Connection>, Error>);

impl std::fmt::Debug for Router {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Router").field("options", &self.options).finish_non_exhaustive()
    }
}

impl Router {
    /// With a `parent`, shares its connections where the servers allow that.
    pub(crate) fn new(
        mut options: Options,
        credentials: Credentials,
        parent: Option<Arc<Self>>,
    ) -> Result<Arc<Self>, Error> {
        let keyring = Arc::new(Keyring::new(credentials, &mut options)?);
        let seeds = options.addresses()?;
        // Start at a random server, so that clients with the same list spread their load.
        let preferred = AtomicUsize::new(rand::random_range(0..seeds.len()));
        Ok(Arc::new_cyclic(|this| Self {
            options,
            batch_limit: Arc::default(),
            client_id: rand::random(),
            relayed_address: OnceLock::new(),
            keeps_packed: AtomicBool::new(false),
            sees_added_partitions: AtomicBool::new(true),
            keyring,
            parent,
            renewal: OnceLock::new(),
            seeds,
            nodes: Mutex::default(),
            this: this.clone(),
            connections: Arc::default(),
            failures: Mutex::default(),
            topics: Mutex::default(),
            partition_counts: Mutex::default(),
            preferred,
            tenant: Mutex::new("".into()),
            artifact_denial: Mutex::default(),
            quota_refused_at: Mutex::default(),
            revoked_at: Mutex::default(),
            suspect_slot: Arc::new(tokio::sync::Semaphore::new(1)),
        }))
    }

    /// The servers that the client was given.
    pub(crate) fn seeds(&self) -> &[Address] {
        &self.seeds
    }

    /// Whether everything goes through Shields.
    pub(crate) fn is_websocket(&self) -> bool {
        self.seeds[0].is_websocket()
    }

    /// The token's tenant, as reported by a server; empty before the first connection.
    pub(crate) fn tenant(&self) -> Arc<str> {
        self.tenant.lock().clone()
    }

    /// Remembers `error` of an artifact operation if it is a missing permission, for the workers of this client.
    #[cfg(feature = "artifacts")]
    pub(crate) fn artifact_failed(&self, error: &Error) {
        if error.is_denied() {
            *self.artifact_denial.lock() = Some((Instant::now(), error.clone()));
        }
    }

    /// The permission that an artifact operation lacked within the last `window`.
    pub(crate) fn artifact_denial(&self, window: Duration) -> Option<Error> {
        self.artifact_denial.lock().as_ref().filter(|(at, _)| at.elapsed() < window).map(|(_, error)| error.clone())
    }

    /// Remembers that a quota has failed an operation, for the workers of this client.
    pub(crate) fn note_quota_refusal(&self) {
        *self.quota_refused_at.lock() = Some(Instant::now());
    }

    /// Whether a quota has failed an operation within the last `window`.
    pub(crate) fn was_refused_by_quota(&self, window: Duration) -> bool {
        self.quota_refused_at.lock().is_some_and(|at| at.elapsed() < window)
    }

    /// Returns the open connection to `address`, or connects. Concurrent callers share one attempt.
    pub(crate) async fn connection(&self, address: &Address) -> Result<Arc<Connection>, Error> {
        self.check_revocation().await?;
        self.shared_connection(address).await
    }

    /// After one server has reported the token as revoked, any other that accepts it has missed that. So the same server
    /// is asked again, which notices a renewed or restored token.
    async fn check_revocation(&self) -> Result<(), Error> {
        let Some(server) = self.revoked_at.lock().clone() else { return Ok(()) };
        match timeout(limits::FALLBACK_CONNECT_TIMEOUT, Box::pin(self.shared_connection(&server))).await {
            Ok(Err(error)) if is_revoked(&error) => return Err(error),
            _ => *self.revoked_at.lock() = None,
        }
        Ok(())
    }

    async fn shared_connection(&self, address: &Address) -> Result<Arc<Connection>, Error> {
        let requested_at = Instant::now();
        loop {
            let cell = {
                let mut connections = self.connections.lock();
                if connections.len() >= limits::ADDRESS_COUNT_MAX {
                    connections.retain(|_, cell| cell.get().is_some_and(|connection| connection.is_alive()));
                }
                connections.entry(address.clone()).or_default().clone()
            };
            let connection = cell.get_or_try_init(|| self.dial(address, requested_at)).await?;
            if connection.is_alive() {
                return Ok(connection.clone());
            }
            let mut connections = self.connections.lock();
            if connections.get(address).is_some_and(|current| Arc::ptr_eq(current, &cell)) {
                connections.remove(address);
            }
        }
    }

    async fn dial(&self, address: &Address, requested_at: Instant) -> Result<Arc<Connection>, Error> {
        if let Some(failure) = self.failures.lock().get(address)
            && if is_revoked(&failure.error) { requested_at } else { Instant::now() } < failure.until
        {
            return Err(failure.error.clone());
        }
        let mut opening = Box::pin(self.open(address));
        let opened = match timeout(limits::SLOW_SERVER_TIME, &mut opening).await {
            Ok(opened) => opened,
            Err(_) => {
                self.set_suspect(address, true);
                opening.await
            }
        };
        match opened {
            Ok(connection) => {
                self.watch(&connection);
                self.failures.lock().remove(address);
                self.batch_limit.set(connection.welcome().batch_limit);
                *self.tenant.lock() = connection.welcome().tenant.as_str().into();
                Ok(Arc::new(connection))
            }
            Err(error) => {
                let mut failures = self.failures.lock();
                if failures.len() >= limits::ADDRESS_COUNT_MAX {
                    failures.clear();
                }
                let failure = failures.entry(address.clone()).or_insert_with(|| Failure {
                    until: Instant::now(),
                    backoff: Backoff::new(&self.options),
                    error: error.clone(),
                });
                failure.until = Instant::now();
                if is_revoked(&error) {
                    // Only the callers that are already waiting share this answer: the token may be restored at any time.
                    *self.revoked_at.lock() = Some(address.clone());
                } else {
                    failure.until += failure.backoff.doubling(&error);
                }
                failure.error = error.clone();
                Err(error)
            }
        }
    }

    /// Opens a connection that the connections quota does not count. See [`Purpose::Brief`].
    pub(crate) async fn brief_connection(&self, address: &Address) -> Result<Connection, Error> {
        let token = self.keyring.token().await?;
        let tls = self.keyring.tls();
        Connection::open(address, &self.options, token, tls.as_ref(), Purpose::Brief).await
    }

    /// Connects with the newest token, falling back to another one if it is rejected.
    async fn open(&self, address: &Address) -> Result<Connection, Error> {
        let keyring = &self.keyring;
        let tls = keyring.tls();
        let open = async |token: Arc<str>| {
            if let Some(parent) = &self.parent
                && let Some(connection) = parent.attach(address, self, token.clone()).await?
            {
                return Ok(connection);
            }
            let sees_added_partitions = self.sees_added_partitions.load(Ordering::Relaxed);
            let purpose = Purpose::Client { id: self.client_id, sees_added_partitions };
            Connection::open(address, &self.options, token, tls.as_ref(), purpose).await
        };
        let token = keyring.token().await?;
        let mut opened = open(token.clone()).await;
        if opened.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::AuthenticationFailed))
            && let Some(other) = keyring.fallback_token(&token).await
        {
            opened = open(other).await;
        }
        let connection = opened?;
        keyring.accepted(address, &connection.token(), connection.welcome().token_ms);
        if keyring.renews() {
            let attempt_timeout = self.options.attempt_timeout;
            self.renewal
                .get_or_init(|| Renewal::start(keyring.clone(), Arc::downgrade(&self.connections), attempt_timeout));
        }
        Ok(connection)
    }

    /// Attaches `client` with `token` to the shared connection to `address`. `None` if it needs its own connection.
    fn attach<'a>(
        &'a self,
        address: &'a Address,
        client: &'a Self,
        token: Arc<str>,
    ) -> BoxFuture<'a, Result<Option<Connection>, Error>> {
        Box::pin(async move {
            let connection = match self.connection(address).await {
                Ok(connection) if connection.is_dedicated() => return Ok(None),
                Ok(connection) => connection,
                Err(error) if is_rejection(&error) => {
                    self.keyring.log_rejection(address, &error);
                    return Ok(None);
                }
                Err(error) => return Err(error),
            };
            let relayed_address = client.relayed_address.get().cloned().unwrap_or_default();
            let sees_added = client.sees_added_partitions.load(Ordering::Relaxed);
            match Connection::attach(&connection, &client.options, token, client.client_id, relayed_address, sees_added)
                .await
            {
                Err(error) if error.is_denied() => {
                    if !connection.mark_dedicated() {
                        tracing::warn!(server = %address, "the token lacks the shield:cluster permission; each client opens its own connection");
                    }
                    Ok(None)
                }
                attached => attached.map(Some),
            }
        })
    }

    pub(crate) async fn renew_token(&self, token: String) -> Result<(), Error> {
        self.keyring.set_token(token);
        self.keyring.reauthenticate_all(&self.connections, Instant::now() + self.options.attempt_timeout).await
    }

    /// Connects to `address`, the only server that can answer. If it rejects a client that other servers accept, it is
    /// treated as unavailable, because another server may take over.
    async fn connect_to_required(&self, address: &Address) -> Result<Arc<Connection>, Error> {
        let rejected = match self.connection(address).await {
            Err(error) if is_revoked(&error) => return Err(self.keyring.map_rejection(address.to_string(), error)),
            Err(error) if is_rejection(&error) => error,
            other => return other,
        };
        self.any().await?;
        self.keyring.log_rejection(address, &rejected);
        Err(Error::Unreachable { servers: address.to_string(), reason: rejected.to_string() })
    }

    /// A connection to any server: an open one, else the first that is reachable and accepts this client. Suspect servers
    /// come last.
    ///
    /// # Errors
    /// The first rejection, if every reachable server rejects the client. Otherwise [`Error::Unreachable`] naming all.
    pub(crate) async fn any(&self) -> Result<Arc<Connection>, Error> {
        let start = self.preferred.load(Ordering::Relaxed);
        let in_order = || (0..self.seeds.len()).map(move |step| start.wrapping_add(step) % self.seeds.len());
        let open = {
            let connections = self.connections.lock();
            let alive = |cell: &Arc<OnceCell<Arc<Connection>>>| {
                cell.get().filter(|it| it.is_alive() && !self.is_suspect(it.address())).cloned()
            };
            in_order()
                .filter_map(|index| connections.get(&self.seeds[index]))
                .find_map(alive)
                .or_else(|| connections.values().find_map(alive))
        };
        match open.filter(|_| self.revoked_at.lock().is_none()) {
            Some(connection) => Ok(connection),
            None => Box::pin(self.connect_to_any()).await,
        }
    }

    fn connect_staggered<'a>(&'a self, servers: &'a [Address]) -> Staggered<'a, Dialed<'a>> {
        let connect = |server: &'a Address| async move { (server, self.connection(server).await) }.boxed();
        Staggered::new(servers.iter().map(connect).collect())
    }

    async fn connect_to_any(&self) -> Result<Arc<Connection>, Error> {
        let servers = self.servers();
        let mut attempts = self.connect_staggered(&servers);
        let mut reasons = Vec::new();
        let mut rejections = Vec::new();
        let mut over_quota = None;
        while let Some((server, connected)) = attempts.next().await {
            match connected {
                Ok(connection) => {
                    if let Some(index) = self.seeds.iter().position(|seed| seed == server) {
                        self.preferred.store(index, Ordering::Relaxed);
                    }
                    rejections.iter().for_each(|(server, rejected)| self.keyring.log_rejection(server, rejected));
                    return Ok(connection);
                }
                Err(error) if is_revoked(&error) => return Err(self.keyring.map_rejection(server.to_string(), error)),
                Err(error) if is_rejection(&error) => rejections.push((server.clone(), error)),
                Err(Error::Unreachable { servers, reason }) => reasons.push((servers, reason)),
                Err(error @ Error::Invalid { .. }) => return Err(error),
                // The quota is the same on every server, but an earlier attempt may hold its last slot.
                Err(error) if error.is_quota_exceeded() => {
                    attempts.start_no_more();
                    over_quota = Some(error);
                }
                Err(error) => reasons.push((server.to_string(), error.to_string())),
            }
        }
        if let Some(error) = over_quota {
            return Err(error);
        }
        let servers = rejections.iter().map(|(server, _)| server.as_str()).collect::<Vec<_>>().join(", ");
        match rejections.into_iter().next() {
            Some((_, rejected)) => Err(self.keyring.map_rejection(servers, rejected)),
            None => Err(unreachable(reasons)),
        }
    }

    /// Connects to the server that `target` requires.
    pub(crate) async fn connect(&self, target: &Target) -> Result<Arc<Connection>, Error> {
        if self.is_websocket() {
            if let Target::Node { node, .. } = target {
                return Err(Error::invalid(
                    "any_replica_of",
                    format!("{node} needs TCP connections to brokers, not a Shield"),
                ));
            }
            return self.any().await;
        }
        match target {
            Target::Any => self.any().await,
            Target::Leader { topic, partition } => {
                let named = self.topic_slot(topic).leaders.lock().get(partition).cloned();
                let address = match named {
                    Some(address) => address,
                    None => self.partition(topic, *partition).await?.leader_address,
                };
                if address.is_empty() {
                    return Err(Error::Unreachable {
                        servers: format!("the leader of {topic}/{partition}"),
                        reason: "no leader is known; an election is under way, or the partition has no quorum"
                            .to_owned(),
                    });
                }
                self.connect_to_leader(topic, *partition, &Address::Tcp(address)).await
            }
            Target::Replica { topic, partition } => {
                let description = self.partition(topic, *partition).await?;
                let mut replicas: Vec<_> = description.replica_addresses.into_iter().map(Address::Tcp).collect();
                replicas.sort_by_cached_key(|replica| self.is_suspect(replica));
                let mut attempts = self.connect_staggered(&replicas);
                let mut reasons = Vec::new();
                while let Some((replica, connected)) = attempts.next().await {
                    match connected {
                        Ok(connection) => return Ok(connection),
                        Err(error) if is_revoked(&error) => {
                            return Err(self.keyring.map_rejection(replica.to_string(), error));
                        }
                        Err(error) => reasons.push((replica.to_string(), error.to_string())),
                    }
                }
                Err(unreachable(reasons))
            }
            Target::Node { topic, partition, node } => {
                let description = self.partition(topic, *partition).await?;
                let mut replicas = description.replica_nodes.iter().zip(&description.replica_addresses);
                match replicas.find(|(id, _)| *id == node) {
                    Some((_, address)) => self.connect_to_required(&Address::Tcp(address.clone())).await,
                    None => {
                        Err(Error::invalid("any_replica_of", format!("{node} has no replica of {topic}/{partition}")))
                    }
                }
            }
        }
    }

    /// Sends an idempotent request and retries it until the request timeout. `wait_ms` is the long-poll time, which is added
    /// to the timeouts. `what` names the request in errors.
    pub(crate) async fn request(
        &self,
        target: &Target,
        body: &Body,
        payload: &[Bytes],
        wait_ms: u32,
        what: &str,
    ) -> Result<Answer, Error> {
        let wait = Duration::from_millis(u64::from(wait_ms));
        let deadline = Instant::now() + self.options.request_timeout + wait;
        let mut backoff = Backoff::new(&self.options);
        let mut body = Cow::Borrowed(body);
        loop {
            let attempt = async {
                let connection = self.connect(target).await?;
                let attempt_end = Instant::now() + self.options.attempt_timeout + wait;
                match connection.exchange(body.as_ref().clone(), payload, attempt_end.min(deadline)).await? {
                    (Body::Error(error), _) => Err(Error::from(error)),
                    answer => Ok(answer),
                }
            };
            let error = match timeout_at(deadline, attempt).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(error)) => error,
                Err(_) => return Err(timed_out(what, &self.timeout_reason("no response"))),
            };
            match classify(&error) {
                RetryClass::Fatal => {
                    if let (Some(ErrorCode::TopicRecreated), Some(topic)) = (error.code(), target.topic()) {
                        self.forget_topic(topic);
                    }
                    if error.is_quota_exceeded() {
                        self.note_quota_refusal();
                    }
                    return Err(error);
                }
                RetryClass::NotApplied | RetryClass::Unknown => {}
            }
            self.learn(target, &error);
            let pause = backoff.after(&error);
            if Instant::now() + pause >= deadline {
                let reason = self.timeout_reason(&error.to_string());
                return Err(if error.is_quota_exceeded() { error } else { timed_out(what, &reason) });
            }
            tracing::debug!(what, %error, delay_ms = pause.as_millis() as u64, "retrying");
            if let Some(again) = lease_request::for_retry(&body, self.is_websocket()) {
                body = Cow::Owned(again);
            }
            sleep(pause).await;
        }
    }
}

/// Whether a server rejected this client itself, rather than failing temporarily.
fn is_rejection(error: &Error) -> bool {
    matches!(error, Error::Server { .. }) && classify(error) == RetryClass::Fatal
}

fn is_revoked(error: &Error) -> bool {
    error.exact_code() == Some(ErrorCode::TokenRevoked)
}

fn unreachable(reasons: Vec<(String, String)>) -> Error {
    let servers = reasons.iter().map(|(server, _)| server.as_str()).collect::<Vec<_>>().join(", ");
    let same = reasons.windows(2).all(|pair| pair[0].1 == pair[1].1);
    let reason = match reasons.first() {
        None => "no server is known".to_owned(),
        Some((_, reason)) if same => reason.clone(),
        Some(_) => reasons.iter().map(|(server, reason)| format!("{server}: {reason}")).collect::<Vec<_>>().join("; "),
    };
    Error::Unreachable { servers, reason }
}
