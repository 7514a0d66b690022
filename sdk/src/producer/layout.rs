//! The producer's partition layout, and how it changes when the topic gains partitions.
//!
//! ```text
//!   first layout ──next──► second layout ──next──► newest: accepts events
//!     batches rejected by an old layout ───────────►   sent before all newer events
//! ```
//!
//! Adding partitions can move a key to another partition. To preserve per-key order, the new layout buffers its events
//! until every batch of the old layout is written or rejected. Rejected events are then sent first, in order.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::{DecodeError, records, retried_run, wire};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    accumulator::{Accumulator, OpenBatch, Shared, UnwrittenBatch},
    congestion::Congestion,
    in_flight::{EpochSource, InFlight, Sequencing},
    lane::tick,
    pipeline::{PipelineHandle, SendAt},
};
use crate::{
    error::{Error, timed_out},
    jobs::options::partition_key,
    limits,
    transport::{
        retry::{Backoff, RetryClass, classify},
        router::Router,
    },
};

/// How many of a topic's partitions get which events. The counts differ only for a queue that grew while in use.
#[derive(Clone, Copy)]
pub(super) struct PartitionCounts {
    pub(super) all: u32,
    /// For events with a key or a job id.
    pub(super) keys: u32,
    /// For other events.
    pub(super) spread: u32,
}

impl PartitionCounts {
    pub(super) fn of(topic: &wire::TopicDescription) -> Self {
        let all = (topic.partitions.len() as u32).max(1);
        let keys = topic.key_partition_count().clamp(1, all);
        let spread = topic.growth.as_ref().map_or(all, |growth| growth.spread_partitions).clamp(keys, all);
        Self { all, keys, spread }
    }
}

/// The mapping of events to partitions for one partition count.
pub(super) struct Layout {
    partition_count: u32,
    /// See [`PartitionCounts::keys`].
    pub(super) key_count: u32,
    pub(super) round_robin: RoundRobin,
    /// Counts the jobs that are spread one by one, from a random start.
    spread_count: AtomicU32,
    pub(super) congestion: Congestion,
    /// Batches that are sent and not resolved.
    in_flight: AtomicUsize,
    /// The total number of batches sent.
    sent_count: AtomicU64,
    is_paused: AtomicBool,
    unwritten: Mutex<Vec<UnwrittenBatch>>,
    resolved_signal: Notify,
    /// Wakes the task that watches the partition count.
    changed: Arc<Notify>,
}

impl Layout {
    pub(super) fn new(counts: PartitionCounts, sticky_time: Duration, is_paused: bool, changed: Arc<Notify>) -> Self {
        Self {
            partition_count: counts.all,
            key_count: counts.keys,
            round_robin: RoundRobin::new(counts.spread, sticky_time),
            spread_count: AtomicU32::new(rand::random_range(0..counts.spread)),
            congestion: Congestion::default(),
            in_flight: AtomicUsize::new(0),
            sent_count: AtomicU64::new(0),
            is_paused: AtomicBool::new(is_paused),
            unwritten: Mutex::default(),
            resolved_signal: Notify::new(),
            changed,
        }
    }

    /// The partition for an event. A retry stays with the run that it repeats. Without a key or a job id, any partition
    /// may be chosen; see [`Shared::spreads_jobs`].
    pub(super) fn partition<'a, H>(&self, key: &'a [u8], headers: impl Fn() -> H, shared: &Shared) -> u32
    where
        H: Iterator<Item = (&'a str, &'a str)>,
    {
        if let Some((partition, _)) = retried_run(&shared.topic, headers())
            && partition < self.partition_count
        {
            return partition;
        }
        match partition_key(key, headers()) {
            [] if shared.spreads_jobs => self.spread_count.fetch_add(1, Ordering::Relaxed) % self.round_robin.count(),
            [] => self.round_robin.partition(),
            key => shared.partitioner.partition_of(key, self.key_count),
        }
    }

    pub(super) fn in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Relaxed)
    }

    pub(super) fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::Acquire)
    }

    pub(super) fn batch_sent(&self) {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        self.sent_count.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn batch_resolved(&self) {
        if self.in_flight.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.resolved_signal.notify_waiters();
        }
    }

    /// Takes back a batch that was rejected because partitions were added.
    pub(super) fn queue_for_repartition(&self, batch: UnwrittenBatch, was_in_flight: bool) {
        self.unwritten.lock().push(batch);
        if was_in_flight {
            self.batch_resolved();
        }
        self.changed.notify_one();
    }

    fn take_unwritten(&self) -> Vec<UnwrittenBatch> {
        std::mem::take(&mut *self.unwritten.lock())
    }

    fn has_unwritten(&self) -> bool {
        !self.unwritten.lock().is_empty()
    }

    /// Waits until no batch is in flight.
    async fn all_resolved(&self) {
        loop {
            let resolved_signal = self.resolved_signal.notified();
            tokio::pin!(resolved_signal);
            resolved_signal.as_mut().enable();
            if self.in_flight.load(Ordering::Acquire) == 0 {
                return;
            }
            resolved_signal.await;
        }
    }
}

/// Round-robin state for events without a key.
pub(super) struct RoundRobin {
    /// See [`PartitionCounts::spread`].
    count: AtomicU32,
    partition: AtomicU32,
    started: Instant,
    /// When the partition last changed, in microseconds after `started`.
    moved_us: AtomicU64,
    /// How long to stick to one partition, so that events sent together are batched together.
    sticky_time: Duration,
}

impl RoundRobin {
    fn new(partition_count: u32, sticky_time: Duration) -> Self {
        let partition = AtomicU32::new(rand::random_range(0..partition_count));
        let count = AtomicU32::new(partition_count);
        Self { count, partition, started: Instant::now(), moved_us: AtomicU64::new(0), sticky_time }
    }

    fn count(&self) -> u32 {
        self.count.load(Ordering::Relaxed)
    }

    fn set_count(&self, count: u32) {
        self.count.store(count, Ordering::Relaxed);
        self.partition.fetch_min(count - 1, Ordering::Relaxed);
    }

    pub(super) fn partition(&self) -> u32 {
        self.partition.load(Ordering::Relaxed)
    }

    /// Records that a batch for `partition` is closed, and moves on if it was full or the sticky time has passed.
    pub(super) fn batch_closed(&self, partition: u32, is_full: bool) {
        let now = self.started.elapsed();
        if !is_full && now < Duration::from_micros(self.moved_us.load(Ordering::Relaxed)) + self.sticky_time {
            return;
        }
        let next = (partition + 1) % self.count();
        if self.partition.compare_exchange(partition, next, Ordering::Relaxed, Ordering::Relaxed).is_ok() {
            self.moved_us.store(now.as_micros() as u64, Ordering::Relaxed);
        }
    }
}

/// The send pipelines of one layout, one per partition.
pub(super) struct Pipelines {
    pub(super) layout: Arc<Layout>,
    handles: Vec<OnceLock<PipelineHandle<Accumulator>>>,
    next: OnceLock<Arc<Pipelines>>,
}

impl Pipelines {
    fn new(layout: Layout) -> Self {
        let handles = (0..layout.partition_count).map(|_| OnceLock::new()).collect();
        Self { layout: Arc::new(layout), handles, next: OnceLock::new() }
    }

    fn open(&self) -> impl Iterator<Item = &PipelineHandle<Accumulator>> {
        self.handles.iter().filter_map(OnceLock::get)
    }
}

/// All pipelines of one producer.
pub(super) struct Layouts {
    router: Arc<Router>,
    pub(super) shared: Arc<Shared>,
    first: Arc<Pipelines>,
    pub(super) changed: Arc<Notify>,
}

impl Layouts {
    pub(super) fn new(router: Arc<Router>, shared: Arc<Shared>, counts: PartitionCounts) -> Self {
        let changed: Arc<Notify> = Arc::default();
        let layout = Layout::new(counts, shared.options.linger, false, changed.clone());
        let layouts = Self { router, shared, first: Arc::new(Pipelines::new(layout)), changed };
        if layouts.shared.options.producer_id.is_some() && layouts.shared.options.producer_epoch > 0 {
            // Fencing order between producers is fixed now, not when each partition gets its first event.
            let partitions = match layouts.shared.options.partition {
                Some(partition) => partition..partition + 1,
                None => 0..counts.all,
            };
            partitions.for_each(|partition| layouts.pipeline(&layouts.first, partition).add(|_| ((), SendAt::Now)));
        }
        layouts
    }

    fn all(&self) -> impl Iterator<Item = &Arc<Pipelines>> {
        std::iter::successors(Some(&self.first), |pipelines| pipelines.next.get())
    }

    pub(super) fn newest(&self) -> &Arc<Pipelines> {
        let mut pipelines = &self.first;
        while let Some(next) = pipelines.next.get() {
            pipelines = next;
        }
        pipelines
    }

    /// Every pipeline that has been opened.
    pub(super) fn open(&self) -> impl Iterator<Item = &PipelineHandle<Accumulator>> {
        self.all().flat_map(|pipelines| pipelines.open())
    }

    pub(super) fn pipeline<'a>(&self, pipelines: &'a Pipelines, partition: u32) -> &'a PipelineHandle<Accumulator> {
        let Self { router, shared, first, .. } = self;
        pipelines.handles[partition as usize].get_or_init(|| {
            let options = &shared.options;
            let is_first = std::ptr::eq(pipelines, &**first);
            let epoch_source = match options.producer_id {
                // A random id has no earlier writers, except this producer's previous layouts.
                None if is_first => EpochSource::Local,
                _ => EpochSource::Broker { stops_when_fenced: options.producer_epoch > 0 },
            };
            let sequencing = Sequencing {
                id: shared.producer_id,
                epoch: options.producer_epoch,
                epoch_source,
                stops_on_failure: shared.stops_on_failure,
            };
            let accumulator = Accumulator::new(shared.clone(), pipelines.layout.clone(), partition);
            PipelineHandle::open(accumulator, tick(router), |sink| {
                InFlight::new(router.clone(), &shared.topic, partition, options.in_flight_max, Some(sequencing), sink)
            })
        })
    }

    /// Checks for added partitions, periodically and when a batch is rejected for that reason. Exits once the
    /// producers are dropped and nothing is left to write.
    pub(super) async fn watch_partitions(self: Arc<Self>) {
        let mut seen_count = 0;
        loop {
            let is_abandoned = self.shared.is_abandoned.load(Ordering::Relaxed);
            if is_abandoned && self.is_idle() {
                return;
            }
            let pause = if is_abandoned { limits::TICK_MAX } else { limits::METADATA_REFRESH_INTERVAL };
            let was_notified = timeout(pause, self.changed.notified()).await.is_ok();
            let newest = self.newest().clone();
            if newest.layout.has_unwritten() {
                match self.wait_for_growth(newest.layout.key_count).await {
                    Ok(counts) => self.grow(&newest, counts).await,
                    Err(error) => newest.layout.take_unwritten().into_iter().for_each(|batch| batch.fail(&error)),
                }
            } else if !was_notified {
                let sent_count = newest.layout.sent_count.load(Ordering::Relaxed);
                let was_used = std::mem::replace(&mut seen_count, sent_count) != sent_count;
                if was_used && let Ok(counts) = self.partition_counts().await {
                    self.update(&newest, counts).await;
                }
            }
            // These batches still had an unknown outcome when the others were repartitioned.
            let late = self.all().filter(|pipelines| pipelines.next.get().is_some());
            let late: Vec<_> = late.flat_map(|pipelines| pipelines.layout.take_unwritten()).collect();
            if !late.is_empty() {
                self.push_front(self.newest(), late);
            }
        }
    }

    /// Applies the counts of a periodic lookup.
    async fn update(&self, newest: &Arc<Pipelines>, counts: PartitionCounts) {
        let known = &newest.layout;
        // Other jobs go to added partitions only after the next lookup, when the workers have made theirs too.
        let spread = counts.spread.min(known.partition_count.max(counts.keys));
        if counts.all > known.partition_count || counts.keys > known.key_count {
            self.grow(newest, PartitionCounts { spread, ..counts }).await;
        } else {
            known.round_robin.set_count(spread.max(known.key_count));
        }
    }

    fn is_idle(&self) -> bool {
        let is_idle =
            |pipelines: &Arc<Pipelines>| pipelines.layout.in_flight() == 0 && !pipelines.layout.has_unwritten();
        self.all().all(is_idle) && self.open().all(PipelineHandle::is_empty)
    }

    async fn partition_counts(&self) -> Result<PartitionCounts, Error> {
        let topic = self.router.refresh_topic(&self.shared.topic).await?;
        self.shared.topic_compression.store(topic.compression, Ordering::Relaxed);
        self.shared.message_size_max.store(topic.message_size_max, Ordering::Relaxed);
        Ok(PartitionCounts::of(&topic))
    }

    /// Waits until a server reports more than `known` partitions for keys.
    async fn wait_for_growth(&self, known: u32) -> Result<PartitionCounts, Error> {
        let deadline = Instant::now() + self.shared.request_timeout;
        let what = format!("describe {}", self.shared.topic);
        let mut backoff = Backoff::new(&self.router.options);
        loop {
            let error = match timeout_at(deadline, self.partition_counts()).await {
                Ok(Ok(counts)) if counts.keys > known => return Ok(counts),
                Ok(Ok(_)) => timed_out(&what, "not all nodes know the new partitions yet"),
                Ok(Err(error)) if classify(&error) == RetryClass::Fatal => return Err(error),
                Ok(Err(error)) => error,
                Err(_) => return Err(timed_out(&what, "no response")),
            };
            let pause = backoff.after(&error);
            if Instant::now() + pause >= deadline {
                return Err(error);
            }
            sleep(pause).await;
        }
    }

    /// Switches to a layout with more partitions.
    async fn grow(&self, old: &Arc<Pipelines>, counts: PartitionCounts) {
        let topic = &self.shared.topic;
        tracing::info!(%topic, from = old.layout.partition_count, to = counts.all, for_keys = counts.keys, "partitions were added to the topic");
        let layout = Layout::new(counts, self.shared.options.linger, true, self.changed.clone());
        let new = Arc::new(Pipelines::new(layout));
        // Link the new layout first: a sender that finds the old one closed looks for it.
        let _only_this_task_adds_layouts = old.next.set(new.clone());
        let pipelines = (0..old.layout.partition_count).map(|partition| self.pipeline(old, partition));
        let unsent: Vec<_> = pipelines
            .flat_map(|pipeline| pipeline.add(|accumulator| (accumulator.supersede(), SendAt::Later)))
            .collect();
        // Batches whose outcome is still unknown after the timeout do not block the others.
        let wait_max = self.shared.request_timeout + limits::TICK_MAX;
        let _timed_out = timeout(wait_max, old.layout.all_resolved()).await;
        let mut batches = old.layout.take_unwritten();
        batches.extend(unsent);
        self.push_front(&new, batches);
        new.layout.is_paused.store(false, Ordering::Release);
        new.open().for_each(|pipeline| pipeline.add(|_| ((), SendAt::Now)));
    }

    /// Repartitions the events of `batches` and queues them ahead of all others.
    fn push_front(&self, pipelines: &Arc<Pipelines>, batches: Vec<UnwrittenBatch>) {
        let layout = &pipelines.layout;
        let mut by_partition: BTreeMap<u32, Vec<OpenBatch>> = BTreeMap::new();
        for UnwrittenBatch { batch, resolver } in batches {
            let mut event_refs = Vec::new();
            let moved = records(&batch, |_, record| {
                let partition = layout.partition(record.key, || record.headers(), &self.shared);
                let open = by_partition.entry(partition).or_default();
                let record = record.to_record();
                let soft_size = self.shared.options.batch_size.min(limits::BATCH_SIZE);
                let last = open.last_mut().filter(|last| last.size() < soft_size);
                let delivery = last.and_then(|last| last.append(&record.parts(), Some(record.id)));
                let delivery = delivery.or_else(|| {
                    open.push(OpenBatch::new(&self.shared, layout, partition));
                    open.last_mut()?.append(&record.parts(), Some(record.id))
                });
                event_refs.extend(delivery.map(|delivery| delivery.event_ref()));
                Ok::<_, DecodeError>(())
            });
            match moved {
                Ok(()) => resolver.outcome.move_to(event_refs),
                Err(source) => {
                    let server = "this client".to_owned();
                    UnwrittenBatch { batch, resolver }.fail(&Error::BadData { server, source });
                }
            }
            layout.round_robin.batch_closed(layout.round_robin.partition(), true);
        }
        for (partition, batches) in by_partition {
            self.pipeline(pipelines, partition).add(|accumulator| (accumulator.push_front(batches), SendAt::Now));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use arqon_proto::{JOB_ID_HEADER, RETRY_OF_HEADER};

    use super::*;

    #[test]
    fn only_plain_jobs_and_retries_use_the_added_partitions_of_a_queue() {
        let mut shared = Shared::new("a.jobs", Duration::ZERO, Default::default(), false);
        shared.spreads_jobs = true;
        let layout = Layout::new(PartitionCounts { all: 6, keys: 2, spread: 4 }, Duration::ZERO, false, Arc::default());
        let place =
            |key: &str, headers: &[(&str, &str)]| layout.partition(key.as_bytes(), || headers.iter().copied(), &shared);
        let used =
            |place: &dyn Fn(&str) -> u32| BTreeSet::from_iter((0..100).map(|number| place(&format!("{number}"))));
        assert_eq!(used(&|key| place(key, &[])), BTreeSet::from([0, 1]));
        assert_eq!(used(&|id| place("", &[(JOB_ID_HEADER, id)])), BTreeSet::from([0, 1]));
        assert_eq!(used(&|_| place("", &[])), BTreeSet::from([0, 1, 2, 3]));
        assert_eq!(place("", &[(JOB_ID_HEADER, "retry-5-7"), (RETRY_OF_HEADER, "a.jobs/5/7")]), 5);

        layout.round_robin.set_count(2);
        assert_eq!(used(&|_| place("", &[])), BTreeSet::from([0, 1]));
        assert!(layout.round_robin.partition() < 2);
    }

    #[test]
    fn round_robin_advances_after_a_linger_or_a_full_batch() {
        let hour = RoundRobin::new(3, Duration::from_secs(3_600));
        let first = hour.partition();
        hour.batch_closed(first, false);
        assert_eq!(hour.partition(), first, "events sent together stay in one partition");
        hour.batch_closed(first, true);
        assert_eq!(hour.partition(), (first + 1) % 3);
        hour.batch_closed(first, true);
        assert_eq!(hour.partition(), (first + 1) % 3, "only the current partition advances it");

        let none = RoundRobin::new(3, Duration::ZERO);
        let partitions: Vec<_> = (0..3)
            .map(|_| {
                let partition = none.partition();
                none.batch_closed(partition, false);
                partition
            })
            .collect();
        assert!((0..3).all(|partition| partitions.contains(&partition)), "{partitions:?}");
    }
}
