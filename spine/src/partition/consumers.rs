//! The consumer group coordinator, which runs on the leader of each partition of `system.groups`.
//! See docs/internals/adr/0017-consumer-groups.md.
//!
//! ```text
//!   members --ConsumerSync--> live.rs   sessions, polls, pending changes     requests.rs  request API
//!      ^                         |
//!      |                         v  one entry in flight; later changes are batched
//!      '-- assignments -- state/consumers.rs
//! ```
//!
//! Session timers are local to the leader and restart with each term. Only this task changes groups during its term, so
//! the state that it reads between two entries is up to date. Each entry includes the resulting partition assignment.

mod live;
mod requests;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use arqon_proto::{CONSUMER_TOPIC, FORMAT_CIRCUITS, SYSTEM_TENANT, limits, wire};
use arqon_raft::{Applied, ProposeError};
use futures_util::future::{BoxFuture, OptionFuture};
use prost::Message;
use tokio::{
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval, sleep},
};

use self::live::{Live, Waiter};
use super::{Replica, term::Leading};
use crate::state::{GroupKey, QueueOutcome};

pub(super) use requests::Request;

/// Maximum number of requests queued for the task.
const REQUEST_COUNT_MAX: usize = 4_096;
/// Maximum size of the changes batched into one entry, in bytes.
const ENTRY_SIZE_MAX: usize = 1 << 20;
/// Resolution of session and poll timeouts.
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// A tick this late means that the node itself stalled, not the members.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// How often to check for unused groups.
const TIDY_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Coordinates consumer groups while this replica leads.
pub(super) async fn run(replica: Arc<Replica>, leading: Leading) {
    if replica.topic.tenant != SYSTEM_TENANT || replica.topic.name != CONSUMER_TOPIC {
        return;
    }
    let mut readable = replica.group.readable();
    // Not a `wait_for` predicate: that would lock the state under the `readable` lock, the reverse of the usual order.
    let knows_groups = || replica.machine.lock().state.format() >= FORMAT_CIRCUITS;
    while !knows_groups() {
        if readable.changed().await.is_err() {
            return;
        }
    }
    // A leader has applied all entries from earlier terms.
    let mut is_sure = true;
    loop {
        // An entry with an unknown outcome may still be applied.
        if std::mem::take(&mut is_sure) || leading.see_past().await.is_ok() {
            let (sender, requests) = mpsc::channel(REQUEST_COUNT_MAX);
            replica.consumers.send_replace(Some(sender));
            let failure = Lead::new(&replica, &leading).run(requests).await;
            // Clients with pending requests will retry.
            tracing::debug!(partition = replica.name(), %failure, "consumer groups begin anew");
        }
        sleep(RETRY_DELAY).await;
    }
}

/// The in-flight entry and the requests waiting for it.
struct Flight {
    outcome: BoxFuture<'static, Result<Applied, ProposeError>>,
    waiters: Vec<(GroupKey, Vec<Waiter>)>,
}

/// The coordinator's state for all groups. Discarded when an entry fails.
struct Lead<'a> {
    replica: &'a Replica,
    leading: &'a Leading,
    /// Groups that have members or pending changes.
    groups: BTreeMap<GroupKey, Live>,
    /// Groups with changes to write.
    changing: BTreeSet<GroupKey>,
    flight: Option<Flight>,
}

impl<'a> Lead<'a> {
    fn new(replica: &'a Replica, leading: &'a Leading) -> Self {
        let now = Instant::now();
        let shared = replica.machine.lock();
        let known = shared.state.consumers().iter().filter(|(_, group)| group.members().len() > 0);
        let groups = known.map(|(key, group)| (key.clone(), Live::new(group, now))).collect();
        drop(shared);
        Self { replica, leading, groups, changing: BTreeSet::new(), flight: None }
    }

    async fn run(mut self, mut requests: mpsc::Receiver<Request>) -> ProposeError {
        let mut ticks = interval(TICK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut last_tick, mut tidy_at) = (Instant::now(), Instant::now() + TIDY_INTERVAL);
        loop {
            self.write_down();
            let was_idle = self.groups.is_empty();
            tokio::select! {
                Some(outcome) = OptionFuture::from(self.flight.as_mut().map(|flight| &mut flight.outcome)) => {
                    let waiters = self.flight.take().map(|flight| flight.waiters).unwrap_or_default();
                    match outcome {
                        Ok(applied) => self.written_down(applied, waiters),
                        Err(failure) => return failure,
                    }
                }
                request = requests.recv() => match request {
                    Some(request) => {
                        self.take(request);
                        while let Ok(more) = requests.try_recv() {
                            self.take(more);
                        }
                    }
                    None => return ProposeError::Stopped("another task took over".into()),
                },
                _ = ticks.tick(), if !self.groups.is_empty() => {
                    let now = Instant::now();
                    let pause = now.saturating_duration_since(last_tick);
                    last_tick = now;
                    self.tick(now, if pause > PAUSE_MIN { pause } else { Duration::ZERO });
                }
                () = tokio::time::sleep_until(tidy_at) => {
                    self.forget_the_old();
                    tidy_at = Instant::now() + TIDY_INTERVAL;
                }
            }
            if was_idle {
                // No ticks ran in the meantime, so this gap is not a stall.
                last_tick = Instant::now();
                ticks.reset();
            }
        }
    }

    /// Proposes the pending changes, unless an entry is in flight.
    fn write_down(&mut self) {
        if self.flight.is_some() || self.changing.is_empty() {
            return;
        }
        let (mut size, mut consumers, mut waiters) = (0, Vec::new(), Vec::new());
        let shared = self.replica.machine.lock();
        while size < ENTRY_SIZE_MAX
            && let Some(key) = self.changing.pop_first()
        {
            let Some(live) = self.groups.get_mut(&key) else { continue };
            let change = live.take_change(&key, shared.state.consumers().get(&key));
            size += change.encoded_len();
            consumers.push(change);
            waiters.push((key, std::mem::take(&mut live.waiters)));
        }
        drop(shared);
        let record = wire::ControlRecord { consumers, ..Default::default() };
        self.flight = Some(Flight { outcome: Box::pin(self.leading.propose(record)), waiters });
    }

    fn written_down(&mut self, applied: Applied, waiters: Vec<(GroupKey, Vec<Waiter>)>) {
        let outcome = QueueOutcome::decode(applied.outcome).expect("the state machine of this process encoded it");
        let mut refused = outcome.refused_commits.into_iter();
        let now = Instant::now();
        let shared = self.replica.machine.lock();
        for (key, waiters) in waiters {
            let live = self.groups.entry(key.clone()).or_default();
            let group = shared.state.consumers().get(&key);
            waiters.into_iter().for_each(|waiter| live.settle(waiter, group, &mut refused, now));
            live.answer_polls(group, now);
            if live.is_idle() {
                self.groups.remove(&key);
            }
        }
    }

    fn tick(&mut self, now: Instant, pause: Duration) {
        let shared = self.replica.machine.lock();
        for (key, live) in &mut self.groups {
            if live.tick(shared.state.consumers().get(key), now, pause) {
                self.changing.insert(key.clone());
            }
        }
    }

    /// Deletes groups that have had no members for a week or whose topic was deleted.
    fn forget_the_old(&mut self) {
        let services = &self.replica.services;
        let now_ms = if services.clock_is_sound() { services.now_ms() } else { 0 };
        let shared = self.replica.machine.lock();
        for (key, group) in shared.state.consumers().iter().filter(|(_, group)| group.members().len() == 0) {
            let is_old = group.empty_since_ms.saturating_add(limits::CONSUMER_GROUP_EXPIRY_MS) < now_ms;
            if is_old || services.is_topic_gone(&key.tenant, &group.topic, &key.topic_id) {
                self.groups.entry(key.clone()).or_default().forget(key, &group.topic);
                self.changing.insert(key.clone());
            }
        }
    }
}
