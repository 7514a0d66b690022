//! A gateway's side of an emergency stop: hears of it, interrupts its pulses, and confirms once they have ended.
//!
//! Every known server is polled at the same time, so a stop gets through as long as one of them works. A stop is
//! latched: it holds until a server says that it was lifted, whatever happens to the server that reported it.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use antidote::Mutex;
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

/// The emergency stop as one process of an operator sees it for one queue.
#[derive(Debug, Default)]
pub(crate) struct Interlock {
    /// Shared with the other queues of the process.
    state: watch::Sender<State>,
    topic: String,
}

#[derive(Debug, Default)]
struct State {
    /// The queues of this gateway, by name.
    rigs: BTreeMap<String, RigState>,
    /// The emergency stops in effect, by id.
    latched: BTreeMap<u64, Latch>,
    /// A server that is cut off goes on reporting these.
    lifted: VecDeque<u64>,
}

#[derive(Debug, Default)]
struct RigState {
    /// Grows when the rig is stopped. A pulse ends when this changes, even if the stop is lifted at once.
    stop_count: u64,
    /// Existing [`Activity`] values.
    activity_count: usize,
}

#[derive(Debug, Default)]
struct Latch {
    token: Bytes,
    stop: wire::OperatorStop,
    /// The stop is not of this gateway's type, so its other rigs continue.
    only_queues: bool,
}

impl Latch {
    fn holds(&self, topic: &str) -> bool {
        !self.only_queues || self.stop.holds(topic)
    }
}

impl State {
    /// Applies a server's response.
    fn update(&mut self, status: wire::StopStatus) {
        for id in status.lifted {
            self.lifted.extend(self.latched.remove(&id).map(|_| id));
        }
        self.lifted.drain(..self.lifted.len().saturating_sub(STOP_COUNT_MAX));
        if let Some(stop) = status.stop.filter(|stop| stop.now && !self.lifted.contains(&stop.id))
            && (self.latched.contains_key(&stop.id) || self.latched.len() < STOP_COUNT_MAX)
        {
            let new = || Latch { token: status.latch, stop: stop.clone(), only_queues: status.only_queues };
            let latch = self.latched.entry(stop.id).or_insert_with(new);
            latch.stop.hold(stop.queues);
            self.rigs.iter_mut().filter(|(topic, _)| latch.holds(topic)).for_each(|(_, rig)| rig.stop_count += 1);
        }
    }

    fn is_stopped(&self, topic: &str) -> bool {
        self.latched.values().any(|latch| latch.holds(topic))
    }

    fn stop_count(&self, topic: &str) -> u64 {
        self.rigs.get(topic).map_or(0, |rig| rig.stop_count)
    }

    /// What a request says: whether it confirms the stop `known`, and the latches.
    fn request(&self, known: u64) -> (bool, Vec<wire::StopLatch>) {
        let latches = self.latched.iter().map(|(id, latch)| wire::StopLatch { id: *id, token: latch.token.clone() });
        let is_silent =
            |latch: &Latch| self.rigs.iter().all(|(topic, rig)| rig.activity_count == 0 || !latch.holds(topic));
        (self.latched.get(&known).is_some_and(is_silent), latches.collect())
    }
}

/// Delays the confirmation of a stop for as long as the hardware may be in use.
#[derive(Debug)]
pub(crate) struct Activity(Arc<Interlock>);

impl Activity {
    pub(crate) fn is_stopped(&self) -> bool {
        self.0.state.borrow().is_stopped(&self.0.topic)
    }
}

impl Drop for Activity {
    fn drop(&mut self) {
        self.0.state.send_modify(|state| state.rigs.entry(self.0.topic.clone()).or_default().activity_count -= 1);
    }
}

impl Interlock {
    /// Begins an activity. Also returns the rig's stop count, or `None` while a stop is in effect.
    pub(crate) fn begin(self: &Arc<Self>) -> (Activity, Option<u64>) {
        let mut stop_count = None;
        self.state.send_modify(|state| {
            state.rigs.entry(self.topic.clone()).or_default().activity_count += 1;
            stop_count = (!state.is_stopped(&self.topic)).then(|| state.stop_count(&self.topic));
        });
        (Activity(self.clone()), stop_count)
    }

    pub(crate) fn has_stopped_since(&self, stop_count: u64) -> bool {
        self.state.borrow().stop_count(&self.topic) != stop_count
    }

    pub(crate) async fn stopped_since(&self, stop_count: u64) {
        self.wait_for(|state| state.stop_count(&self.topic) != stop_count).await;
    }

    async fn wait_for(&self, holds: impl FnMut(&State) -> bool) {
        drop(self.state.subscribe().wait_for(holds).await.expect("the sender is in `self`"));
    }

    /// Polls one server until dropped.
    async fn follow<F>(self: Arc<Self>, mut request: wire::WatchStop, poll: impl Fn(wire::WatchStop) -> F)
    where
        F: Future<Output = Result<wire::StopStatus, Error>>,
    {
        loop {
            (request.silent, request.latches) = self.state.borrow().request(request.known);
            request.topics = self.state.borrow().rigs.keys().cloned().collect();
            // A server keeps a confirmation, so a new activity is no reason to give up on its response.
            let has_news = |state: &State| {
                let (is_silent, latches) = state.request(request.known);
                (is_silent && !request.silent) || latches != request.latches || state.rigs.len() != request.topics.len()
            };
            let polled = tokio::select! {
                biased;
                polled = poll(request.clone()) => polled,
                () = self.wait_for(has_news) => continue,
            };
            match polled {
                Ok(status) => {
                    request.known = status.stop.as_ref().map_or(0, |stop| stop.id);
                    self.state.send_modify(|state| state.update(status));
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
    state: watch::Sender<State>,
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
        let operator_id = operator_id.to_owned();
        let worker = worker.to_owned();
        let mut all = self.0.lock();
        let watched = all.entry((operator_id.clone(), worker.clone())).or_default();
        watched.state.send_modify(|state| _ = state.rigs.entry(queue.topic.clone()).or_default());
        let interlock = Arc::new(Interlock { state: watched.state.clone(), topic: queue.topic.clone() });
        let request = wire::WatchStop { operator_id, worker, wait_ms: WAIT.as_millis() as u32, ..Default::default() };
        for server in router.servers_of(queue) {
            if !watched.servers.contains(&server) {
                watched.servers.push(server.clone());
                let router = router.clone();
                let poll = move |request| poll(router.clone(), server.clone(), request);
                watched.polls.spawn(interlock.clone().follow(request.clone(), poll));
            }
        }
        interlock
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stop_holds_until_a_server_reports_it_lifted() {
        let none = wire::StopStatus::default();
        let stop = Some(wire::OperatorStop { id: 7, now: true, ..Default::default() });
        let stopped = wire::StopStatus { stop, ..none.clone() };
        let mut state = State::default();
        state.rigs.insert("lamp.jobs".into(), RigState::default());
        state.update(stopped.clone());
        state.update(none.clone());
        assert_eq!(state.latched.len(), 1, "a server that has lost the stop does not lift it");
        state.update(wire::StopStatus { lifted: vec![7], ..none });
        state.update(stopped);
        assert_eq!(
            (state.latched.len(), state.stop_count("lamp.jobs")),
            (0, 1),
            "a stale server does not bring it back"
        );
    }

    #[test]
    fn the_stop_of_one_rig_leaves_the_others_running() {
        let state = watch::Sender::new(State::default());
        let open = |topic: &str| Arc::new(Interlock { state: state.clone(), topic: topic.into() });
        let (lamp, _) = open("lamp.jobs").begin();
        let (pump, _) = open("pump.jobs").begin();
        let stop =
            Some(wire::OperatorStop { operator_type: "lamp.jobs".into(), id: 7, now: true, ..Default::default() });
        state.send_modify(|state| state.update(wire::StopStatus { stop, only_queues: true, ..Default::default() }));
        assert!(lamp.0.has_stopped_since(0) && !pump.0.has_stopped_since(0) && !pump.is_stopped());
        assert!(!state.borrow().request(7).0);
        drop(lamp);
        assert!(state.borrow().request(7).0);
    }

    /// A job that a stopped gateway leases and returns must not restart its poll.
    #[tokio::test]
    async fn a_resume_arrives_while_jobs_come_and_go_faster_than_a_round_trip() {
        let pause = async |count| {
            for _ in 0..count {
                tokio::task::yield_now().await;
            }
        };
        let interlock = Arc::new(Interlock::default());
        interlock.state.send_modify(|state| _ = state.latched.insert(7, Latch::default()));
        let follow = interlock.clone().follow(wire::WatchStop { known: 7, ..Default::default() }, |_| async {
            pause(20).await;
            Ok(wire::StopStatus { lifted: vec![7], ..Default::default() })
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
            () = jobs => assert!(interlock.state.borrow().latched.is_empty()),
        }
    }
}
