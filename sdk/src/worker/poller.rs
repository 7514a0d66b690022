//! Requests leases from all partitions round-robin.
//!
//! A poll holds at least one slot, and gets a job soonest. So an empty partition is long-polled while it has had jobs
//! recently and the others have slots left. Otherwise it is watched, which holds none (ADR 57).

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    sync::Arc,
    time::Duration,
};

use arqon_proto::{
    RetryLayer, WorkRequestId, limits as wire_limits,
    wire::{self, ErrorCode, frame::Body},
};
use bytes::Bytes;
use futures_util::{
    StreamExt,
    future::{BoxFuture, FutureExt, OptionFuture, join, ready},
    stream::FuturesUnordered,
};
use tokio::{
    sync::{OwnedSemaphorePermit, mpsc, watch},
    time::{Instant, sleep, sleep_until},
};

use super::{
    job::Job,
    leases::QueueName,
    options::Replays,
    shared::Shared,
    slots::Slots,
    turns::{Demand, Gate},
};
use crate::{error::Error, limits, transport::lease_request};

/// Long-poll timeout for an empty partition while other partitions have jobs.
const SHORT_WAIT: Duration = Duration::from_millis(50);

/// A partition that has had no job for this long is watched.
const IDLE_TIME: Duration = Duration::from_secs(3);
/// Limits the backoff while watches keep ending without work, because the server refuses them.
const WATCH_BACKOFF_MAX: Duration = Duration::from_millis(250);

/// How often a worker that waits for its turn checks whether a partition still has a job.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Limits that check for a partition which must be polled anyway, because its last watch has failed or it has had none.
const RECHECK_TIMEOUT: Duration = Duration::from_millis(100);
/// How often such a worker polls an empty partition that cannot be watched.
const UNWATCHED_INTERVAL: Duration = Duration::from_millis(100);

/// Backoff after a failed request to a partition.
const ERROR_BACKOFF: Duration = Duration::from_millis(500);

/// A partition waiting to be polled.
struct PollState {
    partition: u32,
    /// An additional concurrent request, kept while it returns all the jobs it asks for.
    is_extra: bool,
    /// Whether the last response granted at least half of the requested jobs.
    hot: bool,
    not_before: Instant,
    unregistered_since: Option<Instant>,
    /// The name of the next request, reused if the previous one got no response.
    request: WorkRequestId,
    /// False if the last empty response ruled out a watch.
    can_watch: bool,
    /// When the partition last had a job.
    active_at: Instant,
    /// The pause after the next interrupted watch. The first gets none, since the leader may just have moved.
    watch_backoff: Duration,
    /// Whether a watch has reported a job since the last poll.
    is_ready: bool,
    /// That of the last response, for the first watch after it. Each later one would be interrupted for the same change.
    live_jobs: wire::LiveJobs,
}

impl PollState {
    fn new(partition: u32) -> Self {
        let not_before = Instant::now();
        let request = WorkRequestId::new(rand::random());
        Self {
            partition,
            is_extra: false,
            hot: false,
            not_before,
            unregistered_since: None,
            request,
            can_watch: true,
            active_at: not_before,
            watch_backoff: Duration::ZERO,
            is_ready: false,
            live_jobs: wire::LiveJobs::Unspecified,
        }
    }
}

struct Polled {
    state: PollState,
    requested: usize,
    sent_at: Instant,
    /// Whether it did not wait, because other partitions may need its slots.
    is_probe: bool,
    permits: OwnedSemaphorePermit,
    response: Result<(wire::Leased, Bytes), Error>,
}

/// The task that sends a worker's lease requests.
pub(super) struct Poller {
    shared: Arc<Shared>,
    queue: Arc<QueueName>,
    idle: VecDeque<PollState>,
    partition_count: usize,
    /// The number of hot partitions; see [`PollState::hot`].
    hot_count: usize,
    /// The number of in-flight requests, by partition.
    in_flight: HashMap<u32, usize>,
    /// The partition of each of those requests, by its name.
    polling: BTreeMap<u64, u32>,
    /// The number of additional concurrent requests, by partition.
    extra: HashMap<u32, usize>,
    slots: Slots,
    polls: FuturesUnordered<BoxFuture<'static, Polled>>,
    watches: FuturesUnordered<BoxFuture<'static, PollState>>,
    sender: mpsc::UnboundedSender<Result<Vec<Job>, Error>>,
    /// Whether the client's heartbeat registers the operator again when it has expired.
    has_heartbeat: bool,
    /// Set if it polls only in turns.
    gate: Option<Gate>,
}

impl Poller {
    pub(super) fn new(
        shared: Arc<Shared>,
        description: &wire::TopicDescription,
        slots: Slots,
        sender: mpsc::UnboundedSender<Result<Vec<Job>, Error>>,
        has_heartbeat: bool,
        gate: Option<Gate>,
    ) -> Self {
        let queue = shared.queue.clone();
        let poller = Self {
            shared,
            queue,
            idle: description.partitions.iter().map(|known| PollState::new(known.partition)).collect(),
            partition_count: description.partitions.len(),
            hot_count: 0,
            in_flight: HashMap::new(),
            polling: BTreeMap::new(),
            extra: HashMap::new(),
            slots,
            polls: FuturesUnordered::new(),
            watches: FuturesUnordered::new(),
            sender,
            has_heartbeat,
            gate,
        };
        poller.apply_settings(description);
        poller
    }

    fn apply_settings(&self, description: &wire::TopicDescription) {
        // A prefetched job would count towards a limit, or take a submitter's turn, long before it runs.
        let is_limited = description.queue.as_ref().is_some_and(|queue| {
            let has_rate = queue.rate.is_some() || queue.key_rate.is_some();
            queue.fair || has_rate || queue.concurrency > 0 || queue.key_concurrency > 0
        });
        self.slots.allow_prefetch(!is_limited && self.gate.is_none());
    }

    pub(super) async fn run(mut self, mut stopped: watch::Receiver<bool>) {
        let mut refresh = self.refresh_description();
        let isolation = self.shared.isolation.clone();
        // While all partitions are watched, a change of the topic ends the watches.
        let mut is_description_current = false;
        loop {
            let is_isolating = isolation.is_active();
            let due = self.idle.iter().map(|state| state.not_before).min();
            let now = Instant::now();
            let slots_needed = self.slots_needed(now);
            let has_demand = !is_isolating && due.is_some_and(|due| due <= now);
            let may_poll = if let Some(gate) = &mut self.gate {
                let is_confirmed = self.idle.iter().any(|state| state.is_ready || !state.can_watch);
                let demand = Demand { exists: has_demand, is_confirmed };
                self.polls.is_empty() && gate.update(demand, self.slots.free().available_permits() > 0)
            } else {
                self.shared.next_jobs.set_waiting(self.partition_count, self.idle.iter().map(|state| state.partition));
                has_demand
            };
            let awaits_turn = self.gate.is_some() && !may_poll && self.polls.is_empty();
            tokio::select! {
                biased;
                _ = stopped.wait_for(|stop| *stop) => break,
                Some(polled) = self.polls.next() => {
                    if !self.polled(polled) {
                        break;
                    }
                }
                Some(state) = self.watches.next() => {
                    is_description_current = false;
                    self.idle.push_back(state);
                }
                _ = OptionFuture::from(self.gate.as_mut().map(Gate::open)), if awaits_turn => {}
                () = sleep_until(due.unwrap_or(now) + RECHECK_INTERVAL), if awaits_turn && has_demand => self.recheck(),
                permits = self.slots.free().clone().acquire_many_owned(slots_needed), if may_poll => match permits {
                    Ok(permits) => self.poll(permits, now),
                    Err(_) => break,
                },
                () = sleep_until(due.unwrap_or(now)), if due.is_some_and(|due| due > now) => {}
                () = isolation.wait_until(|| false), if is_isolating => {}
                description = &mut refresh, if !is_description_current => {
                    if let Some(description) = description {
                        self.apply_settings(&description);
                        let added = self.partition_count..description.partitions.len();
                        self.partition_count += added.len();
                        self.idle.extend(added.map(|partition| PollState::new(partition as u32)));
                        is_description_current = self.watches.len() == self.partition_count;
                    }
                    refresh = self.refresh_description();
                }
            }
        }
        self.stop().await;
    }

    async fn stop(mut self) {
        self.gate = None;
        self.shared.next_jobs.close();
        self.shared.watches_cancelled.send_replace(());
        for state in self.idle.iter().filter(|state| state.request.is_retry()) {
            lease_request::return_leases(&self.shared.session.router, self.request(state, 0, Duration::ZERO));
        }
        for (&request, &partition) in &self.polling {
            let state = PollState { request: WorkRequestId(request), ..PollState::new(partition) };
            lease_request::abandon(&self.shared.session.router, self.request(&state, 0, Duration::ZERO));
        }
        // Return any jobs that are still granted. Otherwise they would be stuck until their leases expire.
        let polls = self.polls.for_each(|Polled { state, requested, permits, response, .. }| {
            permits.forget();
            self.shared.deliver(state.partition, requested, response.unwrap_or_default());
            ready(())
        });
        join(polls, self.watches.count()).await;
    }

    /// Looks up the topic's partitions and settings after a delay; `None` if the lookup fails.
    fn refresh_description(&self) -> BoxFuture<'static, Option<Arc<wire::TopicDescription>>> {
        let router = self.shared.session.router.clone();
        let topic = self.shared.topic.clone();
        async move {
            sleep(limits::METADATA_REFRESH_INTERVAL).await;
            router.refresh_topic(&topic).await.ok()
        }
        .boxed()
    }

    /// Maximum jobs per request, chosen so that the concurrent requests together cover all slots.
    fn share(&self) -> usize {
        self.slots.wanted().div_ceil(limits::LEASE_REQUEST_COUNT_MAX).min(wire_limits::WORK_JOB_COUNT_MAX as usize)
    }

    /// How many slots must be free before the next request is sent. A partition's first request needs only one; an
    /// additional request waits for more.
    fn slots_needed(&self, now: Instant) -> u32 {
        let next = self.idle.iter().find(|state| state.not_before <= now);
        let is_more = next.is_some_and(|state| state.hot && self.in_flight.contains_key(&state.partition));
        if is_more { self.share().div_ceil(2) as u32 } else { 1 }
    }

    fn poll(&mut self, mut permits: OwnedSemaphorePermit, now: Instant) {
        self.slots.shed(&mut permits);
        if permits.num_permits() == 0 {
            return;
        }
        let Some(index) = self.idle.iter().position(|state| state.not_before <= now) else { return };
        let Some(state) = self.idle.remove(index) else { return };
        if state.hot || self.gate.is_some() {
            // Fair share: the free slots divided by the number of busy partitions.
            let more = self.slots.free().available_permits() / self.hot_count.max(1);
            let share = self.gate.as_ref().map_or_else(|| self.share(), Gate::job_count);
            let more = more.min(share.saturating_sub(permits.num_permits()));
            if let Ok(more) = self.slots.free().clone().try_acquire_many_owned(more as u32) {
                permits.merge(more);
            }
        }
        let requested = permits.num_permits();
        *self.in_flight.entry(state.partition).or_default() += 1;
        self.polling.insert(state.request.0, state.partition);
        let is_probe = state.can_watch && self.slots.free().available_permits() + 1 < self.partition_count;
        let wait = if is_probe || self.gate.is_some() {
            Duration::ZERO
        } else if self.hot_count > 0 && (self.partition_count > 1 || self.slots.wanted() > 1) {
            SHORT_WAIT
        } else if self.shared.options.parallelism >= self.partition_count {
            self.shared.options.wait
        } else {
            // A slot tied up in one partition's long poll is unavailable to the others.
            (self.shared.options.wait * self.shared.options.parallelism as u32 / self.partition_count as u32)
                .clamp(SHORT_WAIT.min(self.shared.options.wait), SHORT_WAIT * 4)
        };
        let body = Body::Work(self.request(&state, requested, wait));
        let router = self.shared.session.router.clone();
        let poll = async move {
            let response = match router.dispatch(body, &[]).await {
                Ok((Body::Leased(leased), payload)) => Ok((leased, payload)),
                Ok(_) => Err(Error::unexpected("the leader")),
                Err(error) => Err(error),
            };
            Polled { state, requested, sent_at: now, is_probe, permits, response }
        };
        self.polls.push(poll.boxed());
    }

    fn request(&self, state: &PollState, jobs_max: usize, wait: Duration) -> wire::Work {
        wire::Work { request: state.request.0, ..self.shared.poll(state.partition, jobs_max, wait) }
    }

    /// Sets a partition aside until it has a job for this worker.
    fn watch(&mut self, mut state: PollState, limit: Option<Duration>) {
        // Before the labels are read, so that no change is missed.
        let mut cancelled = self.shared.watches_cancelled.subscribe();
        let mut work = self.request(&state, 1, Duration::ZERO);
        work.set_known_live_jobs(std::mem::take(&mut state.live_jobs));
        let router = self.shared.session.router.clone();
        let partition_count = self.partition_count as u32;
        let watch = async move {
            let started = Instant::now();
            let ended = async {
                tokio::select! {
                    _ = cancelled.changed() => {}
                    Some(()) = OptionFuture::from(limit.map(sleep)) => {}
                }
            };
            let is_ready = router.watch_work(work, partition_count, ended).await;
            let now = Instant::now();
            state.is_ready = is_ready;
            state.not_before = now;
            if is_ready {
                state.active_at = now;
            }
            if is_ready || now >= started + WATCH_BACKOFF_MAX {
                state.watch_backoff = Duration::ZERO;
            } else {
                state.not_before = now + state.watch_backoff;
                state.watch_backoff = WATCH_BACKOFF_MAX.min(state.watch_backoff * 4 + Duration::from_millis(4));
            }
            state
        };
        self.watches.push(watch.boxed());
    }

    /// Another worker may have taken the job. A watch also tells the leader that this worker is still there.
    fn recheck(&mut self) {
        let now = Instant::now();
        while let Some(index) = self.idle.iter().position(|state| state.not_before + RECHECK_INTERVAL <= now) {
            let Some(state) = self.idle.remove(index) else { return };
            let limit = (!state.is_ready || state.request.is_retry()).then_some(RECHECK_TIMEOUT);
            self.watch(state, limit);
        }
    }

    /// Handles a response. Returns `false` after a fatal error.
    fn polled(&mut self, polled: Polled) -> bool {
        let Polled { mut state, requested, sent_at, is_probe, permits, response } = polled;
        self.polling.remove(&state.request.0);
        if let Some(count) = self.in_flight.get_mut(&state.partition) {
            *count -= 1;
            if *count == 0 {
                self.in_flight.remove(&state.partition);
            }
        }
        self.hot_count -= usize::from(state.hot && !state.is_extra);
        state.hot = false;
        let response = match response {
            Ok(response) => response,
            Err(error) => return self.on_error(state, error),
        };
        state.unregistered_since = None;
        if self.shared.replays != Replays::Only {
            self.shared.approval.update(&self.queue.topic, state.partition, &response.0.not_approved);
        }
        state.request = WorkRequestId::new(rand::random());
        state.live_jobs = response.0.live_jobs();
        // The server prefers to stop at a batch boundary, so it may grant fewer jobs than requested.
        let granted_count = response.0.leases.len();
        state.hot = granted_count > 0 && granted_count >= requested.div_ceil(2);
        if granted_count > 0 {
            state.active_at = Instant::now();
            self.shared.next_jobs.record_wait(Some(sent_at.elapsed()));
        } else {
            state.can_watch = response.0.can_watch;
        }
        permits.forget();
        self.shared.deliver(state.partition, requested, response);
        if let Some(gate) = &mut self.gate {
            gate.leased(granted_count);
            state.hot = false;
            state.is_ready = false;
            if state.can_watch {
                self.watch(state, None);
            } else {
                let pause = if granted_count == 0 { UNWATCHED_INTERVAL } else { Duration::ZERO };
                self.idle.push_back(PollState { not_before: Instant::now() + pause, ..state });
            }
            return true;
        }
        if state.is_extra && !state.hot {
            self.drop_extra(state.partition);
            return true;
        }
        if granted_count == 0 && state.can_watch && (is_probe || state.active_at.elapsed() >= IDLE_TIME) {
            self.watch(state, None);
            return true;
        }
        let extra = self.extra.entry(state.partition).or_default();
        if state.hot && *extra < limits::LEASE_REQUEST_COUNT_MAX - 1 {
            *extra += 1;
            self.idle.push_back(PollState { is_extra: true, hot: true, ..PollState::new(state.partition) });
        }
        self.hot_count += usize::from(state.hot && !state.is_extra);
        self.idle.push_back(state);
        true
    }

    fn drop_extra(&mut self, partition: u32) {
        self.extra.entry(partition).and_modify(|count| *count -= 1);
    }

    fn on_error(&mut self, mut state: PollState, error: Error) -> bool {
        state.request = state.request.next_retry(RetryLayer::Worker);
        if state.is_extra {
            // The primary request will hit the same error and report it. This one may have leased jobs.
            lease_request::return_leases(&self.shared.session.router, self.request(&state, 0, Duration::ZERO));
            self.drop_extra(state.partition);
            return true;
        }
        // A newly registered operator may not have reached every node, and a starting node knows no operators yet.
        let unregistered = matches!(&error, Error::Server { code: ErrorCode::TargetNotFound, field, .. }
            if self.shared.options.operator_id.as_ref() == Some(field));
        let request_timeout = self.shared.session.router.options.request_timeout;
        // An outage expires the operator, and must not use up its time to register again.
        state.unregistered_since = unregistered.then(|| state.unregistered_since.unwrap_or_else(Instant::now));
        let may_register = |since: Instant| self.has_heartbeat || since.elapsed() < request_timeout;
        let can_continue = error.is_transient() || state.unregistered_since.is_some_and(may_register);
        if !can_continue || error.is_transient() {
            tracing::debug!(topic = self.queue.topic, partition = state.partition, %error, "lease request failed");
            // If the worker was dropped, its stop signal arrives next.
            let _ = self.sender.send(Err(error));
        }
        state.not_before = Instant::now() + ERROR_BACKOFF;
        self.idle.push_back(state);
        can_continue
    }
}
