//! Limits the connections of one port, so that they cannot use up the process's open files.
//!
//! When the port is full, a new connection displaces the one that has been idle for longest. Connections that never send
//! anything go first, so a flood of them does not lock real clients out. Authenticated sessions are never displaced.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    io::{self, IoSlice},
    net::SocketAddr,
    pin::{Pin, pin},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use antidote::Mutex;
use futures_util::{Stream, stream, task::AtomicWaker};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    sync::Notify,
    time::{Instant, sleep, timeout_at},
};
use tonic::transport::server::{Connected, TcpConnectInfo};

/// A new connection cannot be displaced for this long.
const NEW_GRACE: Duration = Duration::from_millis(250);
/// Nor can a gRPC connection for this long after it last sent something: it may be waiting for a response.
const ACTIVE_GRACE: Duration = Duration::from_secs(15);
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
/// A failed `accept` is reported for this long, and logged once in this time.
const FAILURE_AGE_MAX: Duration = Duration::from_secs(2);
/// The last 1/N of the permits is reserved for tenants that hold fewer than that many connections.
const TENANT_RESERVE_SHARE: u64 = 8;

/// The connection limit of one port. When it is reached, idle connections are displaced by new ones.
pub struct Gate {
    port: &'static str,
    count_max: AtomicU64,
    state: Mutex<State>,
    freed: Notify,
}

#[derive(Default)]
struct State {
    next_id: u64,
    /// Connections that may be displaced, each with the time from which it may.
    displaceable: BTreeMap<u64, (Instant, Arc<Displacement>)>,
    /// All open connections.
    count: u64,
    session_count: u64,
    tenant_counts: BTreeMap<String, u64>,
    /// The last error of `accept`.
    failure: Option<(Instant, String)>,
}

/// Tells a connection that it has to close.
#[derive(Default)]
struct Displacement {
    is_due: AtomicBool,
    waker: AtomicWaker,
}

/// Counts one connection until it is dropped.
pub struct Permit {
    gate: Arc<Gate>,
    id: u64,
    displacement: Arc<Displacement>,
    /// Set once the connection is an authenticated session.
    tenant: Option<String>,
}

impl Gate {
    pub(crate) fn new(port: &'static str, count_max: u64) -> Arc<Self> {
        Arc::new(Self { port, count_max: count_max.into(), state: Mutex::default(), freed: Notify::new() })
    }

    pub(crate) fn count(&self) -> u64 {
        self.state.lock().count
    }

    pub fn count_max(&self) -> u64 {
        self.count_max.load(Ordering::Relaxed)
    }

    /// Sessions beyond a lowered limit stay open.
    pub(crate) fn set_count_max(&self, count: u64) {
        self.count_max.store(count, Ordering::Relaxed);
    }

    /// Whether sessions hold every permit.
    pub(crate) fn is_full(&self) -> bool {
        self.state.lock().session_count >= self.count_max()
    }

    /// One line if the operating system has just refused to accept a connection.
    pub(crate) fn failure(&self) -> Option<String> {
        let state = self.state.lock();
        let (_, cause) = state.failure.as_ref().filter(|(at, _)| at.elapsed() < FAILURE_AGE_MAX)?;
        Some(format!("the {} port cannot accept connections: {cause}", self.port))
    }

    /// The next connection. Pauses after an error, since `accept` fails at once for as long as no descriptor is free.
    /// Cancel safe.
    pub async fn accept(&self, listener: &TcpListener) -> (TcpStream, SocketAddr) {
        loop {
            match listener.accept().await {
                Ok(accepted) => return accepted,
                // The client gave up while it was in the backlog.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    if self.failure().is_none() {
                        tracing::warn!(%error, port = self.port, "cannot accept a connection");
                    }
                    self.state.lock().failure = Some((Instant::now(), error.to_string()));
                    sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    /// A permit for a new connection, as soon as one is free or can be freed. `None` if sessions hold all of them.
    pub async fn enter(self: &Arc<Self>) -> Option<Permit> {
        loop {
            let mut freed = pin!(self.freed.notified());
            freed.as_mut().enable();
            let retry_at = {
                let mut state = self.state.lock();
                let now = Instant::now();
                let count_max = self.count_max();
                if state.count < count_max {
                    let id = state.next_id;
                    let displacement = Arc::<Displacement>::default();
                    (state.next_id, state.count) = (id + 1, state.count + 1);
                    state.displaceable.insert(id, (now + NEW_GRACE, displacement.clone()));
                    return Some(Permit { gate: self.clone(), id, displacement, tenant: None });
                }
                if state.session_count >= count_max {
                    return None;
                }
                state.displace(now)
            };
            let _ = timeout_at(retry_at, freed).await;
        }
    }

    /// The next connection of a gRPC port.
    async fn next(self: &Arc<Self>, listener: &TcpListener) -> GatedStream {
        loop {
            let (stream, _) = self.accept(listener).await;
            if let Some(permit) = self.enter().await {
                // Only latency depends on it.
                let _ = stream.set_nodelay(true);
                return GatedStream { stream, permit };
            }
        }
    }
}

impl State {
    /// Displaces the most idle connection if its grace period is over. Returns when to look again.
    fn displace(&mut self, now: Instant) -> Instant {
        match self.displaceable.iter().map(|(id, (from, _))| (*from, *id)).min() {
            Some((from, _)) if from > now => return from,
            Some((_, id)) => {
                if let Some((_, displacement)) = self.displaceable.remove(&id) {
                    displacement.is_due.store(true, Ordering::Release);
                    displacement.waker.wake();
                }
            }
            None => {}
        }
        now + NEW_GRACE
    }
}

impl Permit {
    fn poll_displaced(&self, context: &Context<'_>) -> Poll<()> {
        self.displacement.waker.register(context.waker());
        if self.displacement.is_due.load(Ordering::Acquire) { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Resolves when the connection has to make room for another.
    pub async fn displaced(&self) {
        poll_fn(|context| self.poll_displaced(context)).await;
    }

    /// Makes the connection a session of `tenant`. With `is_rationed`, returns false if that would take a permit that is
    /// reserved for other tenants.
    pub fn authenticate(&mut self, tenant: &str, is_rationed: bool) -> bool {
        let mut state = self.gate.state.lock();
        let count_max = self.gate.count_max();
        let reserve = count_max / TENANT_RESERVE_SHARE;
        let own_count = state.tenant_counts.get(tenant).copied().unwrap_or(0);
        if is_rationed && state.session_count >= count_max - reserve && own_count >= reserve / 2 {
            return false;
        }
        state.displaceable.remove(&self.id);
        state.session_count += 1;
        state.tenant_counts.insert(tenant.to_owned(), own_count + 1);
        self.tenant = Some(tenant.to_owned());
        true
    }

    fn note_activity(&self) {
        if let Some((from, _)) = self.gate.state.lock().displaceable.get_mut(&self.id) {
            *from = Instant::now() + ACTIVE_GRACE;
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.gate.state.lock();
        state.count -= 1;
        state.displaceable.remove(&self.id);
        if let Some(tenant) = self.tenant.take() {
            state.session_count -= 1;
            if let Some(count) = state.tenant_counts.remove(&tenant).filter(|count| *count > 1) {
                state.tenant_counts.insert(tenant, count - 1);
            }
        }
        drop(state);
        self.gate.freed.notify_waiters();
    }
}

/// A listener for tonic whose connections pass a [`Gate`].
pub struct GatedListener {
    pub gate: Arc<Gate>,
    pub listener: TcpListener,
}

impl GatedListener {
    pub fn into_stream(self) -> impl Stream<Item = io::Result<GatedStream>> {
        stream::unfold(self, |this| async { Some((Ok(this.gate.next(&this.listener).await), this)) })
    }
}

/// A connection whose reads fail once it is displaced.
pub struct GatedStream {
    stream: TcpStream,
    permit: Permit,
}

impl Connected for GatedStream {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        self.stream.connect_info()
    }
}

impl AsyncRead for GatedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.permit.poll_displaced(context).is_ready() {
            return Poll::Ready(Err(io::ErrorKind::ConnectionAborted.into()));
        }
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;
        self.permit.note_activity();
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for GatedStream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn idle_connections_are_displaced_but_sessions_are_not() {
        let gate = Gate::new("client", 3);
        let mut session = gate.enter().await.unwrap();
        assert!(session.authenticate("acme", false));
        let active = gate.enter().await.unwrap();
        active.note_activity();
        let silent = gate.enter().await.unwrap();
        let (entered, ()) = tokio::join!(gate.enter(), async move { silent.displaced().await });
        assert!(entered.is_some());
        assert!(session.displaced().now_or_never().is_none() && active.displaced().now_or_never().is_none());
        assert_eq!(gate.count(), 3);
    }

    #[tokio::test]
    async fn one_tenant_cannot_take_every_connection() {
        let gate = Gate::new("client", 32);
        let mut sessions = Vec::new();
        for (tenant, expected) in [("greedy", 28), ("other", 30), ("third", 32)] {
            while let Some(mut permit) = gate.enter().await
                && permit.authenticate(tenant, true)
            {
                sessions.push(permit);
            }
            assert_eq!(sessions.len(), expected, "{tenant}");
        }
        assert!(gate.is_full());
        drop(sessions);
        assert!(!gate.is_full() && gate.state.lock().tenant_counts.is_empty());
    }
}
