//! Requests leases from all partitions round-robin, and turns the responses into jobs.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use arqon_proto::{Feature, RetryLayer, WorkRequestId, limits as wire_limits, wire};
use bytes::Bytes;
use futures_util::{
    StreamExt,
    future::{BoxFuture, FutureExt},
    stream::FuturesUnordered,
};
use tokio::{
    sync::{OwnedSemaphorePermit, mpsc, watch},
    time::{Instant, sleep, sleep_until},
};
use wire::{ErrorCode, WorkReplays, frame::Body};

use super::{
    expiry::Expiries,
    job::{Job, Replay},
    leases::{Grant, QueueName, QueuePartition},
    options::Replays,
    shared::Shared,
    slots::Slots,
};
use crate::{
    error::Error,
    event::{Events, Origin},
    limits,
    transport::{fetch::split_batches, lease_request},
};

/// Long-poll timeout for an empty partition while other partitions have jobs.
const SHORT_WAIT: Duration = Duration::from_millis(50);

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
    failing_since: Option<Instant>,
    /// The name of the next request, reused if the previous one got no response.
    request: WorkRequestId,
}

impl PollState {
    fn new(partition: u32) -> Self {
        let (not_before, request) = (Instant::now(), WorkRequestId::new(rand::random()));
        Self { partition, is_extra: false, hot: false, not_before, failing_since: None, request }
    }
}

struct Polled {
    state: PollState,
    requested: usize,
    permits: OwnedSemaphorePermit,
    response: Result<(wire::Leased, Bytes), Error>,
}

/// The task that sends a worker's lease requests.
pub(super) struct Poller {
    shared: Arc<Shared>,
    queue: Arc<QueueName>,
    topic: Arc<str>,
    group: Arc<str>,
    replays: Replays,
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
    sender: mpsc::UnboundedSender<Result<Vec<Job>, Error>>,
}

impl Poller {
    pub(super) fn new(
        shared: Arc<Shared>,
        description: &wire::TopicDescription,
        replays: Replays,
        slots: Slots,
        sender: mpsc::UnboundedSender<Result<Vec<Job>, Error>>,
    ) -> Self {
        let queue = shared.queue.clone();
        let poller = Self {
            shared,
            topic: queue.topic.as_str().into(),
            group: queue.group.as_str().into(),
            queue,
            replays,
            idle: description.partitions.iter().map(|known| PollState::new(known.partition)).collect(),
            partition_count: description.partitions.len(),
            hot_count: 0,
            in_flight: HashMap::new(),
            polling: BTreeMap::new(),
            extra: HashMap::new(),
            slots,
            polls: FuturesUnordered::new(),
            sender,
        };
        poller.apply_settings(description);
        poller
    }

    fn apply_settings(&self, description: &wire::TopicDescription) {
        self.shared.stores_reports.store(description.format >= Feature::JobReports.format(), Ordering::Relaxed);
        // A prefetched job would count towards a limit, or take a submitter's turn, long before it runs.
        let is_limited = description.queue.as_ref().is_some_and(|queue| {
            let has_rate = queue.rate.is_some() || queue.key_rate.is_some();
            queue.fair || has_rate || queue.concurrency > 0 || queue.key_concurrency > 0
        });
        self.slots.allow_prefetch(!is_limited);
    }

    pub(super) async fn run(mut self, mut stopped: watch::Receiver<bool>) {
        let (mut refresh, isolation) = (self.refresh_description(), self.shared.isolation.clone());
        loop {
            let is_isolating = isolation.is_active();
            let due = self.idle.iter().map(|state| state.not_before).min();
            let now = Instant::now();
            let slots_needed = self.slots_needed(now);
            tokio::select! {
                biased;
                _ = stopped.wait_for(|stop| *stop) => break,
                Some(polled) = self.polls.next() => {
                    if !self.polled(polled) {
                        break;
                    }
                }
                permits = self.slots.free().clone().acquire_many_owned(slots_needed),
                    if !is_isolating && due.is_some_and(|due| due <= now) => match permits
                {
                    Ok(permits) => self.poll(permits, now),
                    Err(_) => break,
                },
                () = sleep_until(due.unwrap_or(now)), if due.is_some_and(|due| due > now) => {}
                () = isolation.wait_until(|| false), if is_isolating => {}
                description = &mut refresh => {
                    if let Some(description) = description {
                        self.apply_settings(&description);
                        let added = self.partition_count..description.partitions.len();
                        self.partition_count += added.len();
                        self.idle.extend(added.map(|partition| PollState::new(partition as u32)));
                    }
                    refresh = self.refresh_description();
                }
            }
        }
        for state in self.idle.iter().filter(|state| state.request.is_retry()) {
            lease_request::return_leases(&self.shared.session.router, self.request(state, 0, Duration::ZERO));
        }
        for (&request, &partition) in &self.polling {
            let state = PollState { request: WorkRequestId(request), ..PollState::new(partition) };
            lease_request::abandon(&self.shared.session.router, self.request(&state, 0, Duration::ZERO));
        }
        // Return any jobs that are still granted. Otherwise they would be stuck until their leases expire.
        while let Some(polled) = self.polls.next().await {
            self.deliver(polled.state.partition, polled.permits, polled.response.unwrap_or_default());
        }
    }

    /// Looks up the topic's partitions and settings after a delay; `None` if the lookup fails.
    fn refresh_description(&self) -> BoxFuture<'static, Option<Arc<wire::TopicDescription>>> {
        let (router, topic) = (self.shared.session.router.clone(), self.topic.clone());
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
        if state.hot {
            // Fair share: the free slots divided by the number of busy partitions.
            let more = self.slots.free().available_permits() / self.hot_count.max(1);
            let more = more.min(self.share().saturating_sub(permits.num_permits()));
            if let Ok(more) = self.slots.free().clone().try_acquire_many_owned(more as u32) {
                permits.merge(more);
            }
        }
        let requested = permits.num_permits();
        *self.in_flight.entry(state.partition).or_default() += 1;
        self.polling.insert(state.request.0, state.partition);
        let wait = if self.hot_count > 0 && (self.partition_count > 1 || self.slots.wanted() > 1) {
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
            Polled { state, requested, permits, response }
        };
        self.polls.push(poll.boxed());
    }

    fn request(&self, state: &PollState, jobs_max: usize, wait: Duration) -> wire::Work {
        wire::Work {
            partition: state.partition,
            jobs_max: jobs_max as u32,
            wait_ms: wait.as_millis() as u32,
            replays: match self.replays {
                Replays::No => WorkReplays::None,
                Replays::Also => WorkReplays::Also,
                Replays::Only => WorkReplays::Only,
            }
            .into(),
            request: state.request.0,
            isolates: !self.shared.isolation.is_suspended(),
            reports_isolated_starts: true,
            ..self.shared.request()
        }
    }

    /// Handles a response. Returns `false` after a fatal error.
    fn polled(&mut self, polled: Polled) -> bool {
        let Polled { mut state, requested, permits, response } = polled;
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
        state.failing_since = None;
        if self.replays != Replays::Only {
            self.shared.approval.update(&self.queue.topic, state.partition, &response.0.not_approved);
        }
        state.request = WorkRequestId::new(rand::random());
        // The server prefers to stop at a batch boundary, so it may grant fewer jobs than requested.
        let granted_count = response.0.leases.len();
        state.hot = granted_count > 0 && granted_count >= requested.div_ceil(2);
        self.deliver(state.partition, permits, response);
        if state.is_extra && !state.hot {
            self.drop_extra(state.partition);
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
        let since = *state.failing_since.get_or_insert_with(Instant::now);
        // A newly registered operator may not have reached every node, and a starting node knows no operators yet.
        let unregistered = matches!(&error, Error::Server { code: ErrorCode::TargetNotFound, field, .. }
            if self.shared.options.operator_id.as_ref() == Some(field));
        let request_timeout = self.shared.session.router.options.request_timeout;
        let can_continue = error.is_transient() || (unregistered && since.elapsed() < request_timeout);
        if !can_continue || error.is_transient() {
            tracing::debug!(topic = self.queue.topic, partition = state.partition, %error, "lease request failed");
            // If the worker was dropped, its stop signal arrives next.
            let _ = self.sender.send(Err(error));
        }
        state.not_before = Instant::now() + ERROR_BACKOFF;
        self.idle.push_back(state);
        can_continue
    }

    /// Turns leases into jobs, each taking one permit from `permits`.
    fn deliver(&self, partition: u32, mut permits: OwnedSemaphorePermit, response: (wire::Leased, Bytes)) {
        let (wire::Leased { leases: mut granted, queue_id, replay, other_groups, default_schema, .. }, payload) =
            response;
        // The groups of an exclusive queue share its jobs.
        if self.shared.gateway.is_none() {
            self.shared.second_group.report(&other_groups);
        }
        if granted.is_empty() {
            return;
        }
        granted.truncate(permits.num_permits());
        granted.sort_unstable_by_key(|lease| lease.offset);
        let group = replay.as_ref().map_or_else(|| self.group.clone(), |replay| replay.group.as_str().into());
        let queue_partition = QueuePartition { partition, queue_id, group };
        let jobs = self.jobs(queue_partition, replay.map(Replay::new), granted, payload);
        if let Some(taken) = jobs.as_ref().ok().and_then(|jobs| permits.split(jobs.len())) {
            // Each job releases its own permit.
            taken.forget();
        }
        let jobs = jobs.map(|mut jobs| {
            for job in jobs.iter_mut().filter(|job| job.event.schema.is_empty() && !default_schema.is_empty()) {
                job.event.schema = default_schema.as_str().into();
            }
            super::large_payloads::divert(&mut jobs, &self.sender);
            jobs
        });
        // After a stop the receiver is closed, so the jobs are dropped here and thereby returned.
        let _ = self.sender.send(jobs);
        if !self.shared.leases.is_awaited.load(Ordering::SeqCst) {
            // The application is busy. Report these jobs as unstarted, so that a crash costs them no attempt.
            let shared = self.shared.clone();
            tokio::spawn(async move { shared.report_starts(&VecDeque::new(), 0).await });
        }
    }

    /// The jobs of `granted`, which is sorted by offset, with their events from `payload`.
    fn jobs(
        &self,
        queue_partition: QueuePartition,
        replay: Option<Replay>,
        granted: Vec<wire::Lease>,
        payload: Bytes,
    ) -> Result<Vec<Job>, Error> {
        let partition = queue_partition.partition;
        let what = format!("a lease request for {}/{partition}", self.queue.topic);
        let bad_data = |source| Error::BadData { server: format!("the response to {what}"), source };
        let is_live = replay.is_none();
        let grant = Arc::new(Grant::new(
            queue_partition,
            replay,
            &granted,
            self.shared.isolation.clone(),
            self.shared.gateway.clone(),
        ));
        let origin = Origin { topic: self.topic.clone(), tenant: self.shared.session.router.tenant(), partition };
        let mut events = Vec::with_capacity(granted.len());
        let is_granted = |offset| granted.binary_search_by_key(&offset, |lease| lease.offset).is_ok();
        for batch in split_batches(payload, &what)? {
            let mut of_batch = Events::new(origin.clone(), &batch).map_err(bad_data)?;
            let mut expiries = Expiries::new(&batch);
            while let Some(event) = of_batch.next(is_granted).map_err(bad_data)? {
                let expires_at = expiries.of(&event).map_err(bad_data)?.filter(|_| is_live);
                events.push((event, expires_at));
            }
        }
        let mut jobs = Vec::with_capacity(events.len());
        let mut leases = granted.into_iter().enumerate();
        for (event, expires_at) in events {
            let Some((index, lease)) = leases.find(|(_, lease)| lease.offset == event.offset) else { break };
            jobs.push(Job::new(event, lease, grant.clone(), index as u32, self.shared.clone(), expires_at));
        }
        if jobs.len() < grant.count() {
            // Nothing can be done without their events, so let the leases expire.
            let missing = grant.count() - jobs.len();
            tracing::warn!(
                topic = self.queue.topic,
                partition,
                missing,
                "the response lacks the events of some leased jobs"
            );
        }
        self.shared.leases.add(&grant);
        // The receiver is gone only while the runtime shuts down.
        let _ = self.shared.watched.send(grant.queue_partition.clone());
        Ok(jobs)
    }
}
