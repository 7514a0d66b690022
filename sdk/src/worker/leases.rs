//! A worker's leases: tracks their state and renews them while they are held.

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicU8, Ordering},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::wire::{self, LeaseRef, frame::Body};
use futures_util::future::join_all;
use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until, timeout},
};

use super::{
    exclusive::{ExclusiveLease, Gateway},
    isolation::Isolation,
    job::Replay,
};
use crate::{error::Error, transport::router::Router};

/// Maximum leases that one request settles or renews.
pub(super) const MERGED_COUNT_MAX: usize = 10_000;

/// The topic and group that the leases belong to.
#[derive(Debug)]
pub(crate) struct QueueName {
    pub(crate) topic: String,
    pub(crate) group: String,
}

/// The queue partition and group of a lease.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct QueuePartition {
    pub(crate) partition: u32,
    /// Distinguishes the queue from a later one with the same name.
    pub(crate) queue_id: u64,
    /// The worker's group, or a replay's.
    pub(crate) group: Arc<str>,
}

/// Leases that the server says are lost, by offset and attempt.
#[derive(Debug, Default)]
pub(crate) struct LostLeases(HashSet<(u64, u32)>);

impl LostLeases {
    pub(crate) fn new(leases: &[LeaseRef]) -> Self {
        Self(leases.iter().map(|lease| (lease.offset, lease.attempt)).collect())
    }

    pub(crate) fn contains(&self, lease: LeaseRef) -> bool {
        !self.0.is_empty() && self.0.contains(&(lease.offset, lease.attempt))
    }
}

/// The leases of one response, from grant to settlement.
#[derive(Debug)]
pub(crate) struct Grant {
    pub(crate) queue_partition: QueuePartition,
    /// The replay that the jobs belong to; `None` for live jobs.
    pub(crate) replay: Option<Replay>,
    /// Whether the leader tracks which jobs are unstarted.
    tracks_starts: bool,
    /// Its only job was running when its previous worker died.
    pub(crate) is_suspect: bool,
    /// Set for an exclusive queue, which grants one job at a time.
    pub(super) exclusive: Option<Arc<ExclusiveLease>>,
    isolation: Arc<Isolation>,
    leases: Vec<LeaseState>,
    /// Notified when a lease is lost.
    lost_signal: Notify,
}

/// ```text
///   prefetched -----------------------------------------------> STARTED --passed to application--> DELIVERED
///      '----reported unstarted--> UNSTARTED --reported started--^
/// ```
#[derive(Debug)]
struct LeaseState {
    reference: LeaseRef,
    /// The bits below.
    state: AtomicU8,
}

/// The server said that the lease is lost.
const LOST: u8 = 1;
/// The job is settled or dropped: nothing is to be renewed.
const ENDED: u8 = 2;
/// The job no longer owns its slot; other code releases it.
const FREED: u8 = 4;
/// The job was delivered to the application.
const DELIVERED: u8 = 8;
/// The job was, or is being, reported as unstarted. Its start must be reported before the application gets it.
const UNSTARTED: u8 = 16;
/// The leader counts the job as started.
const STARTED: u8 = 32;

impl Grant {
    pub(crate) fn new(
        queue_partition: QueuePartition,
        replay: Option<Replay>,
        leases: &[wire::Lease],
        isolation: Arc<Isolation>,
        gateway: Option<Arc<Gateway>>,
    ) -> Self {
        let held = |lease: &wire::Lease| {
            let reference = LeaseRef { offset: lease.offset, attempt: lease.attempt };
            LeaseState { reference, state: AtomicU8::new(0) }
        };
        let tracks_starts = leases.iter().any(|lease| lease.begun > 0);
        let is_suspect = matches!(leases, [lease] if lease.alone);
        if is_suspect {
            isolation.add_suspect();
        }
        let leases = leases.iter().map(held).collect();
        let has_effects = replay.as_ref().is_none_or(|replay| replay.effects);
        let exclusive = gateway.map(|gateway| Arc::new(ExclusiveLease::new(gateway, has_effects)));
        Self {
            queue_partition,
            replay,
            tracks_starts,
            is_suspect,
            exclusive,
            isolation,
            leases,
            lost_signal: Notify::new(),
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.leases.len()
    }

    pub(crate) fn reference(&self, index: u32) -> LeaseRef {
        self.leases[index as usize].reference
    }

    fn has(&self, index: u32, bit: u8) -> bool {
        self.leases[index as usize].state.load(Ordering::Acquire) & bit != 0
    }

    pub(crate) fn is_lost(&self, index: u32) -> bool {
        self.has(index, LOST) || self.exclusive.as_ref().is_some_and(|lease| lease.has_run_out())
    }

    pub(crate) fn has_ended(&self, index: u32) -> bool {
        self.has(index, ENDED)
    }

    pub(crate) fn end(&self, index: u32) {
        self.end_with(&self.leases[index as usize], ENDED);
    }

    /// Sets `bits`, which include [`ENDED`], and returns the previous state.
    fn end_with(&self, held: &LeaseState, bits: u8) -> u8 {
        let before = held.state.fetch_or(bits, Ordering::SeqCst);
        if before & ENDED == 0 {
            self.isolation.job_ended(self.is_suspect, before & DELIVERED != 0);
            if let Some(lease) = &self.exclusive {
                lease.state().activity = None;
                self.lost_signal.notify_waiters();
            }
        }
        before
    }

    /// Whether the application has one of the jobs and has neither settled nor dropped it.
    fn is_running(&self) -> bool {
        self.leases.iter().any(|held| held.state.load(Ordering::SeqCst) & (DELIVERED | ENDED) == DELIVERED)
    }

    pub(crate) fn is_freed(&self, index: u32) -> bool {
        self.has(index, FREED)
    }

    pub(crate) fn free(&self, index: u32) {
        self.leases[index as usize].state.fetch_or(FREED, Ordering::AcqRel);
    }

    /// Whether the job was delivered to the application.
    pub(crate) fn is_delivered(&self, index: u32) -> bool {
        self.has(index, DELIVERED)
    }

    /// Records that the job is delivered to the application.
    pub(crate) fn mark_delivered(&self, index: u32) {
        self.leases[index as usize].state.fetch_or(DELIVERED, Ordering::AcqRel);
    }

    /// Whether the leader counts the job as started.
    pub(crate) fn is_started(&self, index: u32) -> bool {
        self.has(index, STARTED)
    }

    /// Marks the job as started and returns `true`, unless its start must be reported to the leader first.
    fn may_start(&self, index: u32) -> bool {
        if self.is_suspect {
            // The leader grants it as unstarted.
            self.leases[index as usize].wait();
        }
        let mark_started = |state| (state & (UNSTARTED | STARTED) != UNSTARTED).then_some(state | STARTED);
        let state = &self.leases[index as usize].state;
        state.fetch_update(Ordering::AcqRel, Ordering::Acquire, mark_started).is_ok()
    }

    /// Records that the leader has confirmed the job's start.
    fn mark_started(&self, index: u32) {
        self.leases[index as usize].state.fetch_or(STARTED, Ordering::AcqRel);
    }

    /// The leases to renew, each with whether it is unstarted. An unstarted job is then withheld from the application
    /// until its start is reported. A lost lease is renewed while its job runs, to keep a cancelled job's key locked.
    fn active(&self) -> impl Iterator<Item = (LeaseRef, bool)> {
        let is_active = |held: &&LeaseState| {
            let state = held.state.load(Ordering::Acquire);
            state & (ENDED | FREED) == 0 && state & (LOST | DELIVERED) != LOST
        };
        self.leases.iter().filter(is_active).map(|held| (held.reference, self.tracks_starts && held.wait()))
    }

    /// Prefetched leases that the leader assumes to be started.
    fn unreported(&self) -> impl Iterator<Item = LeaseRef> {
        let reported_bits = DELIVERED | UNSTARTED | STARTED | LOST | ENDED;
        let is_unreported =
            move |held: &&LeaseState| held.state.load(Ordering::Acquire) & reported_bits == 0 && held.wait();
        self.leases.iter().filter(move |held| self.tracks_starts && is_unreported(held)).map(|held| held.reference)
    }

    pub(crate) async fn wait_lost(&self, index: u32) {
        self.wait_lost_or(index, |_, _| false).await;
    }

    /// Like [`Grant::wait_lost`], but also returns once `is_over` holds.
    pub(super) async fn wait_lost_or(&self, index: u32, is_over: fn(&Self, u32) -> bool) {
        loop {
            let notified = self.lost_signal.notified();
            tokio::pin!(notified);
            notified.as_mut().enable();
            if self.is_lost(index) || is_over(self, index) {
                return;
            }
            match self.exclusive.as_ref().and_then(|lease| lease.valid_until()) {
                Some(until) => tokio::select! {
                    biased;
                    () = notified => {}
                    () = sleep_until(until) => {}
                },
                None => notified.await,
            }
        }
    }

    /// Ends the active leases and wakes the waiters in [`Grant::wait_lost`].
    fn end_active(&self) -> Vec<LeaseRef> {
        let is_active = |held: &&LeaseState| self.end_with(held, LOST | ENDED) & (LOST | ENDED | FREED) == 0;
        let ended = self.leases.iter().filter(is_active).map(|held| held.reference).collect();
        self.lost_signal.notify_waiters();
        ended
    }

    fn lose(&self, lost: &LostLeases) {
        for held in self.leases.iter().filter(|held| lost.contains(held.reference)) {
            held.state.fetch_or(LOST, Ordering::AcqRel);
        }
        self.lost_signal.notify_waiters();
    }
}

impl Drop for Grant {
    fn drop(&mut self) {
        // Leases whose jobs were missing from the answer were never ended.
        self.leases.iter().for_each(|held| _ = self.end_with(held, ENDED));
    }
}

impl LeaseState {
    /// Withholds the job until its start is reported. Returns `false` if it may have started already.
    fn wait(&self) -> bool {
        let is_free = |state| (state & (DELIVERED | STARTED) == 0).then_some(state | UNSTARTED);
        self.state.fetch_update(Ordering::AcqRel, Ordering::Acquire, is_free).is_ok()
    }
}

/// The leases of one worker. The lists are bounded by its concurrency limit.
#[derive(Debug, Default)]
pub(crate) struct Leases {
    grants: Mutex<Vec<Weak<Grant>>>,
    /// Grants whose start state has not been reported to the leader yet.
    unreported: Mutex<Vec<Arc<Grant>>>,
    /// Whether the application is waiting for jobs, and so gets new ones immediately.
    pub(crate) is_awaited: AtomicBool,
}

/// The leases of one queue partition to renew or report together.
#[derive(Default)]
struct RenewalBatch {
    leases: Vec<LeaseRef>,
    /// The subset that is unstarted.
    unstarted: Vec<LeaseRef>,
    grants: Vec<Arc<Grant>>,
}

impl Leases {
    pub(crate) fn add(&self, grant: &Arc<Grant>) {
        let mut grants = self.grants.lock();
        if grants.len() == grants.capacity() {
            grants.retain(|grant| grant.strong_count() > 0);
        }
        grants.push(Arc::downgrade(grant));
        drop(grants);
        if grant.tracks_starts {
            self.unreported.lock().push(grant.clone());
        }
    }

    fn grants(&self) -> Vec<Arc<Grant>> {
        self.grants.lock().iter().filter_map(Weak::upgrade).collect()
    }

    /// Whether the application is running a job; with `only_suspects`, a suspect.
    pub(crate) fn is_running(&self, only_suspects: bool) -> bool {
        self.grants().iter().any(|grant| (grant.is_suspect || !only_suspects) && grant.is_running())
    }

    /// Whether a valid lease of that queue partition is held.
    pub(crate) fn has_jobs_of(&self, queue_partition: &QueuePartition) -> bool {
        let is_valid = |held: &LeaseState| held.state.load(Ordering::Acquire) & (LOST | ENDED) == 0;
        self.grants().iter().any(|grant| grant.queue_partition == *queue_partition && grant.leases.iter().any(is_valid))
    }

    /// Marks leases of one queue partition as lost.
    pub(crate) fn lose(&self, queue_partition: &QueuePartition, lost: &LostLeases) {
        self.grants()
            .iter()
            .filter(|grant| grant.queue_partition == *queue_partition)
            .for_each(|grant| grant.lose(lost));
    }

    /// All active leases, by partition and queue.
    fn active(&self) -> HashMap<QueuePartition, RenewalBatch> {
        let mut out: HashMap<_, RenewalBatch> = HashMap::new();
        let grants = self.grants.lock();
        for grant in grants.iter().filter_map(Weak::upgrade) {
            let batch = out.entry(grant.queue_partition.clone()).or_default();
            for (lease, is_unstarted) in grant.active() {
                batch.leases.push(lease);
                batch.unstarted.extend(is_unstarted.then_some(lease));
            }
            batch.grants.push(grant);
        }
        out
    }

    /// Renews all active leases once.
    ///
    /// # Errors
    /// The first renewal that fails.
    pub(crate) async fn renew_now(&self, router: &Arc<Router>, queue: &QueueName) -> Result<(), Error> {
        for (key, batch) in self.active() {
            renew_batch(router, queue, key, batch, false).await?;
        }
        Ok(())
    }

    /// Ends every active lease and returns them, grouped by queue partition.
    pub(crate) fn end_all(&self) -> Vec<(QueuePartition, Vec<LeaseRef>)> {
        let grants = std::mem::take(&mut *self.grants.lock());
        let ended =
            grants.iter().filter_map(Weak::upgrade).map(|grant| (grant.queue_partition.clone(), grant.end_active()));
        ended.filter(|(_, leases)| !leases.is_empty()).collect()
    }

    /// Reports `starting` as started and the other held jobs as unstarted, and waits for the leaders to confirm. After
    /// that, a crash of this process consumes an attempt only of the started jobs.
    ///
    /// # Errors
    /// A start could not be reported. The job must not be passed to the application yet.
    pub(crate) async fn report_starts(
        &self,
        router: &Arc<Router>,
        queue: &QueueName,
        starting: impl Iterator<Item = (&Arc<Grant>, u32)>,
    ) -> Result<(), Error> {
        let mut starts: HashMap<QueuePartition, Vec<(Arc<Grant>, u32)>> = HashMap::new();
        for (grant, index) in starting.filter(|(grant, index)| !grant.may_start(*index)) {
            starts.entry(grant.queue_partition.clone()).or_default().push((grant.clone(), index));
        }
        let mut batch: HashMap<_, RenewalBatch> = HashMap::new();
        let unreported = std::mem::take(&mut *self.unreported.lock());
        for grant in unreported {
            let held: Vec<_> = grant.unreported().collect();
            if !held.is_empty() {
                let batch = batch.entry(grant.queue_partition.clone()).or_default();
                batch.leases.extend(&held);
                batch.unstarted.extend(held);
                batch.grants.push(grant);
            }
        }
        for (key, starts) in &starts {
            let batch = batch.entry(key.clone()).or_default();
            batch.leases.extend(starts.iter().map(|(grant, index)| grant.reference(*index)));
            batch.grants.extend(starts.iter().map(|(grant, _)| grant.clone()));
        }
        if batch.is_empty() {
            return Ok(());
        }
        let reports = batch
            .into_iter()
            .map(|(key, batch)| async move { (key.clone(), renew_batch(router, queue, key, batch, true).await) });
        for (key, reported) in join_all(reports).await {
            let starts = starts.remove(&key).unwrap_or_default();
            match reported {
                Ok(()) => starts.iter().for_each(|(grant, index)| grant.mark_started(*index)),
                Err(error) if !starts.is_empty() => return Err(error),
                // The leader keeps counting them as started.
                Err(error) => {
                    tracing::debug!(topic = queue.topic, %error, "cannot report prefetched jobs as unstarted")
                }
            }
        }
        Ok(())
    }
}

/// Renews active leases after each `pause`, until the worker and its jobs are dropped.
pub(crate) async fn renew(
    router: Arc<Router>,
    queue: Arc<QueueName>,
    leases: Weak<Leases>,
    lease_time: Duration,
    pause: Duration,
) {
    loop {
        sleep(pause).await;
        let Some(held) = leases.upgrade().map(|leases| leases.active()) else { return };
        let renewals = held.into_iter().filter(|(_, batch)| !batch.leases.is_empty()).map(|(key, batch)| {
            let router = &router;
            let queue = &queue;
            async move {
                let topic = &queue.topic;
                let partition = key.partition;
                match timeout(lease_time, renew_batch(router, queue, key, batch, false)).await {
                    Ok(Ok(())) => {}
                    Ok(Err(error)) => {
                        tracing::warn!(topic, partition, %error, "leases could not be renewed");
                    }
                    Err(_) => tracing::warn!(topic, partition, "leases could not be renewed in time"),
                }
            }
        });
        join_all(renewals).await;
    }
}

/// Renews leases with their leader and records which of them are lost.
async fn renew_batch(
    router: &Arc<Router>,
    queue: &QueueName,
    key: QueuePartition,
    batch: RenewalBatch,
    only_tells: bool,
) -> Result<(), Error> {
    let QueuePartition { partition, queue_id, group } = key;
    let sent = Instant::now();
    let unstarted: HashSet<_> = batch.unstarted.iter().map(|lease| (lease.offset, lease.attempt)).collect();
    // A late renewal interrupts a pulse. One that reports a job as unstarted is not repeated, or it could undo the start.
    let exclusive = batch.grants.iter().find_map(|grant| grant.exclusive.as_ref());
    let gateway = exclusive.filter(|_| !only_tells && unstarted.is_empty()).map(|lease| &lease.gateway);
    for leases in batch.leases.chunks(MERGED_COUNT_MAX) {
        let is_unstarted = |lease: &&LeaseRef| unstarted.contains(&(lease.offset, lease.attempt));
        let renew = wire::Renew {
            topic: queue.topic.clone(),
            partition,
            group: group.to_string(),
            leases: leases.to_vec(),
            unstarted: leases.iter().filter(is_unstarted).copied().collect(),
            queue_id,
            only_tells,
            ..Default::default()
        };
        let response = match gateway {
            Some(gateway) => router.renew_hedged(renew, &gateway.servers, gateway.lease / 20).await,
            None => router.dispatch(Body::Renew(renew), &[]).await,
        };
        match response? {
            (Body::Settled(settled), _) if settled.lost.is_empty() => {}
            (Body::Settled(settled), _) => {
                let lost = LostLeases::new(&settled.lost);
                batch.grants.iter().for_each(|grant| grant.lose(&lost));
            }
            _ => return Err(Error::unexpected("the leader")),
        }
    }
    // The leader may have released the rig of a lease that it reports as lost.
    let renewed = batch
        .grants
        .iter()
        .filter(|grant| !only_tells && !grant.has(0, LOST))
        .filter_map(|grant| grant.exclusive.as_ref());
    renewed.for_each(|lease| lease.renewed(sent));
    Ok(())
}
