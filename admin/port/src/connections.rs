//! The connections of an HTTP port. When it is full, a new connection displaces one that has not sent a request yet, so
//! idle sockets cannot starve probes.

use std::{
    cmp::Reverse,
    collections::BTreeMap,
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    task::{AbortHandle, JoinSet},
    time::{Instant, timeout_at},
};

/// A new connection cannot be displaced for this long, so that a burst of real requests is queued instead.
const NEW_GRACE: Duration = Duration::from_millis(100);
/// There is no grace for this long after a displacement: waiting would let a flood fill the listen backlog.
const FLOOD_TIME: Duration = Duration::from_secs(1);

/// The open connections.
#[derive(Default)]
pub struct Connections {
    tasks: JoinSet<()>,
    /// Those that may not have sent a request yet.
    idle: Vec<Connection>,
    last_displacement: Option<Instant>,
}

struct Connection {
    ip: IpAddr,
    opened: Instant,
    task: AbortHandle,
    progress: Arc<Progress>,
}

/// What a client has sent so far.
#[derive(Default)]
pub struct Progress {
    pub has_bytes: AtomicBool,
    pub has_request: AtomicBool,
}

impl Connection {
    fn is_idle(&self) -> bool {
        !self.progress.has_request.load(Relaxed) && !self.task.is_finished()
    }
}

impl Connections {
    /// Returns once fewer than `count_max` are open.
    pub async fn wait_for_slot(&mut self, count_max: usize) {
        self.idle.retain(Connection::is_idle);
        if self.count() < count_max {
            return;
        }
        while let Some(connection) = self.next_to_displace() {
            let due = connection.opened + NEW_GRACE;
            if due <= Instant::now() || self.last_displacement.is_some_and(|at| at.elapsed() < FLOOD_TIME) {
                connection.task.abort();
                self.last_displacement = Some(Instant::now());
                break;
            }
            if timeout_at(due, self.tasks.join_next()).await.is_ok() {
                return;
            }
        }
        self.tasks.join_next().await;
    }

    /// Of the host with the most idle connections, the oldest that has sent nothing, or else its oldest.
    fn next_to_displace(&self) -> Option<&Connection> {
        let idle = || self.idle.iter().filter(|connection| connection.is_idle());
        let mut counts = BTreeMap::<IpAddr, usize>::new();
        idle().for_each(|connection| *counts.entry(connection.ip).or_default() += 1);
        idle().min_by_key(|connection| {
            (Reverse(counts.get(&connection.ip)), connection.progress.has_bytes.load(Relaxed), connection.opened)
        })
    }

    /// Runs `serve`, which must record the client's progress.
    pub fn spawn<F>(&mut self, ip: IpAddr, serve: impl FnOnce(Arc<Progress>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let progress = Arc::<Progress>::default();
        let task = self.tasks.spawn(serve(progress.clone()));
        self.idle.push(Connection { ip, opened: Instant::now(), task, progress });
    }

    /// How many are open.
    pub fn count(&mut self) -> usize {
        while self.tasks.try_join_next().is_some() {}
        self.tasks.len()
    }

    /// Closes those without a request, and waits for the others.
    pub async fn finish(mut self) {
        self.idle.iter().filter(|connection| connection.is_idle()).for_each(|connection| connection.task.abort());
        while self.tasks.join_next().await.is_some() {}
    }
}
