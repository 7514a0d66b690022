//! A gateway's side of an emergency stop: hears of it, interrupts its pulses, and confirms once they have ended.
//!
//! Every known server is polled at the same time, so a stop gets through as long as one of them works. A stop is
//! latched: it holds until a server says that it was lifted, whatever happens to the server that reported it.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use arqon_proto::wire::{self, frame::Body};
use bytes::Bytes;
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::{error::Error, options::Address, transport::router::Router};

const WAIT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// Limits the latched stops, and the lifted ones that are remembered.
const STOP_COUNT_MAX: usize = 16;

/// The emergency stop as one process of an operator sees it.
#[derive(Debug, Default)]
pub(crate) struct Interlock(watch::Sender<State>);

#[derive(Debug, Default)]
struct State {
    /// The queues of this gateway.
    topics: BTreeSet<String>,
    /// The tokens of the emergency stops in effect, by id.
    latched: BTreeMap<u64, Bytes>,
    /// A server that is cut off goes on reporting these.
    lifted: VecDeque<u64>,
    /// How many emergency stops were heard of. A pulse ends when this changes, even if the stop is lifted at once.
    stop_count: u64,
    /// Existing [`Activity`] values.
    activity_count: usize,
}

impl State {
    /// Applies the response of a server that last reported the stop `known`.
    fn update(&mut self, known: u64, mut status: wire::StopStatus) {
        if !status.checks_latches && status.stop.as_ref().is_none_or(|stop| stop.id != known) {
            status.lifted.push(known);
        }
        for id in status.lifted {
            self.lifted.extend(self.latched.remove(&id).map(|_| id));
        }
        self.lifted.drain(..self.lifted.len().saturating_sub(STOP_COUNT_MAX));
        if let Some(stop) = status.stop.filter(|stop| stop.now && !self.lifted.contains(&stop.id))
            && !self.latched.contains_key(&stop.id)
            && self.latched.len() < STOP_COUNT_MAX
        {
            self.latched.insert(stop.id, status.latch);
            self.stop_count += 1;
        }
    }

    /// What a request says: whether it confirms a stop, and the latches.
    fn request(&self) -> (bool, Vec<wire::StopLatch>) {
        let latches = self.latched.iter().map(|(id, token)| wire::StopLatch { id: *id, token: token.clone() });
        (!self.latched.is_empty() && self.activity_count == 0, latches.collect())
    }
}

/// Delays the confirmation of a stop for as long as the hardware may be in use.
#[derive(Debug)]
pub(crate) struct Activity(Arc<Interlock>);

impl Activity {
    pub(crate) fn is_stopped(&self) -> bool {
        !self.0.0.borrow().latched.is_empty()
    }
}

impl Drop for Activity {
    fn drop(&mut self) {
        self.0.0.send_modify(|state| state.activity_count -= 1);
    }
}

impl Interlock {
    /// Begins an activity. Also returns the number of stops so far, or `None` while one is in effect.
    pub(crate) fn begin(self: &Arc<Self>) -> (Activity, Option<u64>) {
        let mut stop_count = None;
        self.0.send_modify(|state| {
            state.activity_count += 1;
            stop_count = state.latched.is_empty().then_some(state.stop_count);
        });
        (Activity(self.clone()), stop_count)
    }

    pub(crate) fn has_stopped_since(&self, stop_count: u64) -> bool {
        self.0.borrow().stop_count != stop_count
    }

    pub(crate) async fn stopped_since(&self, stop_count: u64) {
        self.wait_for(|state| state.stop_count != stop_count).await;
    }

    async fn wait_for(&self, holds: impl FnMut(&State) -> bool) {
        drop(self.0.subscribe().wait_for(holds).await.expect("the sender is in `self`"));
    }

    /// Polls one server until dropped.
    async fn follow<F>(self: Arc<Self>, mut request: wire::WatchStop, poll: impl Fn(wire::WatchStop) -> F)
    where
        F: Future<Output = Result<wire::StopStatus, Error>>,
    {
        loop {
            (request.silent, request.latches) = self.0.borrow().request();
            request.topics = self.0.borrow().topics.iter().cloned().collect();
            // A server keeps a confirmation, so a new activity is no reason to give up on its response.
            let has_news = |state: &State| {
                let (is_silent, latches) = state.request();
                (is_silent && !request.silent) || latches != request.latches
            };
            let polled = tokio::select! {
                biased;
                polled = poll(request.clone()) => polled,
                () = self.wait_for(has_news) => continue,
            };
            match polled {
                Ok(status) => {
                    let known = std::mem::replace(&mut request.known, status.stop.as_ref().map_or(0, |stop| stop.id));
                    self.0.send_modify(|state| state.update(known, status));
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot watch for an emergency stop; retrying");
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }
}

async fn poll(router: Arc<Router>, server: Address, request: wire::WatchStop) -> Result<wire::StopStatus, Error> {
    let deadline = Instant::now() + WAIT + router.options.attempt_timeout;
    match router.connection(&server).await?.exchange(Body::WatchStop(request.into()), &[], deadline).await? {
        (Body::StopStatus(status), _) => Ok(*status),
        (Body::Error(error), _) => Err(error.into()),
        _ => Err(Error::unexpected(server.as_str())),
    }
}

/// The interlocks of one client, by operator id and worker name. They last as long as the client, because a gateway
/// must also confirm a stop while it takes no jobs.
#[derive(Default)]
pub(crate) struct Interlocks(Mutex<BTreeMap<(String, String), Watched>>);

#[derive(Default)]
struct Watched {
    interlock: Arc<Interlock>,
    servers: Vec<Address>,
    polls: JoinSet<()>,
}

impl Interlocks {
    /// The interlock of a worker of `queue`. Starts to poll the servers that it does not poll yet.
    pub(crate) fn open(
        &self,
        router: &Arc<Router>,
        queue: &wire::TopicDescription,
        operator_id: &str,
        worker: &str,
    ) -> Arc<Interlock> {
        let (operator_id, worker) = (operator_id.to_owned(), worker.to_owned());
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let watched = all.entry((operator_id.clone(), worker.clone())).or_default();
        watched.interlock.0.send_modify(|state| _ = state.topics.insert(queue.topic.clone()));
        let request = wire::WatchStop { operator_id, worker, wait_ms: WAIT.as_millis() as u32, ..Default::default() };
        for server in router.servers_of(queue) {
            if !watched.servers.contains(&server) {
                watched.servers.push(server.clone());
                let router = router.clone();
                let poll = move |request| poll(router.clone(), server.clone(), request);
                watched.polls.spawn(watched.interlock.clone().follow(request.clone(), poll));
            }
        }
        watched.interlock.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_holds_until_a_server_reports_it_lifted() {
        let none = wire::StopStatus { checks_latches: true, ..Default::default() };
        let stop = Some(wire::OperatorStop { id: 7, now: true, ..Default::default() });
        let (stopped, mut state) = (wire::StopStatus { stop, ..none.clone() }, State::default());
        state.update(0, stopped.clone());
        state.update(7, none.clone());
        assert_eq!(state.latched.len(), 1, "a server that has lost the stop does not lift it");
        state.update(0, wire::StopStatus { lifted: vec![7], ..none });
        state.update(7, stopped);
        assert_eq!((state.latched.len(), state.stop_count), (0, 1), "a stale server does not bring it back");
    }

    /// Regression: each job that a stopped gateway leased and returned restarted its poll, so it never heard of a resume.
    #[tokio::test]
    async fn a_resume_arrives_while_jobs_come_and_go_faster_than_a_round_trip() {
        let pause = async |count| {
            for _ in 0..count {
                tokio::task::yield_now().await;
            }
        };
        let interlock = Arc::new(Interlock::default());
        interlock.0.send_modify(|state| _ = state.latched.insert(7, Bytes::new()));
        let follow = interlock.clone().follow(wire::WatchStop::default(), |_| async {
            pause(20).await;
            Ok(wire::StopStatus { lifted: vec![7], checks_latches: true, ..Default::default() })
        });
        let jobs = async {
            for _ in 0..100 {
                let activity = interlock.begin();
                pause(2).await;
                drop(activity);
                pause(2).await;
            }
        };
        tokio::select! {
            () = follow => unreachable!(),
            () = jobs => assert!(interlock.0.borrow().latched.is_empty()),
        }
    }
}
