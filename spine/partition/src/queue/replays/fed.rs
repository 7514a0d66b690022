//! The jobs that the driver of a pipeline replay feeds to a child replay.
//!
//! Like samples, they are never written to the log. The leader keeps a window of them in memory, from the floor of the
//! child's queue on. The driver keeps them too, so a window may be dropped at any time.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use arqon_proto::{
    Batch, BatchBuilder, Compression, EventType, LARGE_PAYLOAD_LABEL, Offset, Record, RecordCursor, encode_job_stamps,
    key_hash, labels_in, lifecycle::FED_OFFSET_FIRST, limits, wire,
};
use arqon_spine_core::{
    error::{Error, invalid, not_found},
    tenants::Tenant,
};
use tokio::{sync::watch, time::Instant};

use crate::{
    Replica,
    error::overloaded,
    jobs::job_stamps::needs_of,
    replay::{Replay, replay_number},
};

/// A window is dropped when its driver has been silent for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// The windows of a partition, by replay number. The partition's state is never locked while they are.
#[derive(Clone, Default)]
pub(crate) struct FedJobs(watch::Sender<BTreeMap<u64, Window>>);

/// Consecutive jobs of one child.
pub(crate) struct Window {
    first: u64,
    jobs: VecDeque<FedJob>,
    size: usize,
    /// The labels for large payloads that its jobs have needed.
    payload_labels: BTreeSet<String>,
    fed_at: Instant,
    /// `size` is part of this tenant's and this node's total.
    tenant: Arc<Tenant>,
    node_size: Arc<AtomicUsize>,
}

struct FedJob {
    /// Has only this job.
    batch: Batch,
    key_hash: Option<u64>,
    payload_label: Option<String>,
}

impl FedJob {
    fn new(replica: &Replica, replay: &Replay, offset: u64, job: &wire::Event) -> Result<Self, Error> {
        let bad_id = |_| invalid("jobs", format_args!("an id has {} bytes; expected 16", job.id.len()));
        let mut record = Record {
            id: <[u8; 16]>::try_from(&job.id[..]).map_err(bad_id)?,
            event_type: EventType::Job as u8,
            schema: job.schema.clone(),
            key: job.key.clone(),
            headers: job.headers.clone().into_iter().collect(),
            payload: job.payload.clone(),
            ..Default::default()
        };
        record.headers.sort_unstable();
        let record = record.widened();
        let mut builder = BatchBuilder::new();
        builder.push(&record).map_err(|cause| invalid("jobs", cause))?;
        let mut batch = builder.build(Compression::None, None);
        batch.header.base_offset = Offset(offset);
        batch.header.time_ms = if job.time_ms > 0 { job.time_ms } else { replay.state.created_ms };
        let needs = needs_of(replica, &batch)?;
        let payload_label = labels_in(&needs).find(|label| label.starts_with(LARGE_PAYLOAD_LABEL)).map(str::to_owned);
        if !needs.is_empty() {
            batch.set_stamps(encode_job_stamps([Some(wire::JobStamp { needs, ..Default::default() })]));
        }
        Ok(Self { batch, key_hash: key_hash(&job.key), payload_label })
    }

    fn size(&self) -> usize {
        size_of::<Self>() + self.batch.header.batch_size()
    }
}

impl Window {
    fn new(replica: &Replica, tenant: Arc<Tenant>) -> Self {
        Self {
            first: 0,
            jobs: VecDeque::new(),
            size: 0,
            payload_labels: BTreeSet::new(),
            fed_at: Instant::now(),
            tenant,
            node_size: replica.services.fed_size(),
        }
    }

    fn end(&self) -> u64 {
        self.first + self.jobs.len() as u64
    }

    fn get(&self, offset: u64) -> Option<&FedJob> {
        self.jobs.get(usize::try_from(offset.checked_sub(self.first)?).ok()?)
    }

    fn drop_before(&mut self, floor: u64) {
        let count = floor.clamp(self.first, self.end()) - self.first;
        let size: usize = self.jobs.drain(..count as usize).map(|job| job.size()).sum();
        self.first = self.first.max(floor);
        self.size -= size;
        self.tenant.fed_size.fetch_sub(size, Relaxed);
        self.node_size.fetch_sub(size, Relaxed);
    }

    fn has_space_for(&self, size: usize) -> bool {
        self.jobs.len() < limits::FED_COUNT_MAX
            && self.size + size <= limits::FED_SIZE_MAX
            && self.tenant.fed_size.load(Relaxed) + size <= limits::FED_SIZE_TOTAL / 2
            && self.node_size.load(Relaxed) + size <= limits::FED_SIZE_TOTAL
    }

    /// Takes the jobs that continue the window, within the limits. Those before `delivered_end` were charged before.
    fn extend(&mut self, jobs: Vec<FedJob>, delivered_end: u64) -> Result<(), Error> {
        let end = Offset(self.end());
        for mut job in jobs.into_iter().skip_while(|job| job.batch.header.base_offset != end) {
            let size = job.size();
            let is_new = self.end() >= delivered_end;
            if !self.has_space_for(size) || (is_new && !self.tenant.try_charge_spare(&job.batch.header)?) {
                break;
            }
            if self.payload_labels.len() < limits::ROUTE_COUNT_MAX {
                self.payload_labels.extend(job.payload_label.take());
            }
            self.jobs.push_back(job);
            self.size += size;
            self.tenant.fed_size.fetch_add(size, Relaxed);
            self.node_size.fetch_add(size, Relaxed);
        }
        Ok(())
    }
}

impl Drop for Window {
    fn drop(&mut self) {
        self.drop_before(self.end());
    }
}

/// The child that a request is for, if this replica leads.
fn child_of(replica: &Replica, request: &wire::FeedReplayRequest) -> Result<Replay, Error> {
    replica.require_leader_with_quorum()?;
    let known = replica.replays.borrow().clone();
    if request.number >= known.next_number {
        return Err(overloaded(format_args!("{} does not know the replay yet; retry shortly", replica.name())));
    }
    let state = known.running.iter().find(|state| state.number == request.number);
    let replay = state.and_then(|state| Replay::new(state, replica.partition.0));
    let replay = replay.filter(|replay| replay.spec().is_child() && replay.spec().name == request.name);
    replay.ok_or_else(|| not_found("replay", &request.name))
}

impl FedJobs {
    /// Takes the jobs that continue the child's window and fit in it, and ignores the others.
    ///
    /// # Errors
    /// NOT_LEADER; TARGET_NOT_FOUND for a removed child; VALIDATION_ERROR; QUOTA_EXCEEDED for stored bytes.
    pub(crate) fn feed(
        &self,
        replica: &Replica,
        request: &wire::FeedReplayRequest,
    ) -> Result<wire::FeedReplayResponse, Error> {
        let replay = child_of(replica, request)?;
        let jobs = (request.first..replay.end).zip(&request.jobs).take(limits::FED_COUNT_MAX);
        let jobs =
            jobs.map(|(offset, job)| FedJob::new(replica, &replay, offset, job)).collect::<Result<Vec<_>, _>>()?;
        let position = replica.machine.lock().state.queue(&replay.group).map(|queue| (queue.floor(), queue.next()));
        let (floor, delivered_end) = position.unwrap_or((replay.first, replay.first));
        let tenant = replica.services.quotas(&replica.topic.tenant);
        let mut response = Ok(wire::FeedReplayResponse::default());
        self.0.send_if_modified(|windows| {
            let window = windows.entry(request.number).or_insert_with(|| Window::new(replica, tenant));
            window.fed_at = Instant::now();
            window.drop_before(floor);
            let end_before = window.end();
            let extended = window.extend(jobs, delivered_end);
            response = extended.map(|()| wire::FeedReplayResponse { floor: window.first, end: window.end() });
            window.end() > end_before
        });
        // The window may have been added just after the term or the child was cleaned up.
        child_of(replica, request)
            .inspect_err(|_| self.0.send_modify(|windows| drop(windows.remove(&request.number))))?;
        response
    }

    /// Reports new jobs.
    pub(crate) fn subscribe(&self) -> watch::Receiver<BTreeMap<u64, Window>> {
        self.0.subscribe()
    }

    /// Drops all windows but those of the `running` replays whose driver is still there.
    pub(crate) fn retain(&self, running: &[Arc<wire::ReplayState>]) {
        self.0.send_if_modified(|windows| {
            windows.retain(|number, window| {
                window.fed_at.elapsed() < IDLE_TIMEOUT && running.iter().any(|replay| replay.number == *number)
            });
            false
        });
    }

    /// The end of a child's window; 0 if it has none.
    pub(crate) fn end(&self, number: u64) -> u64 {
        self.0.borrow().get(&number).map_or(0, Window::end)
    }

    pub(crate) fn batch(&self, number: u64, offset: u64) -> Option<Batch> {
        Some(self.0.borrow().get(&number)?.get(offset)?.batch.clone())
    }

    pub(crate) fn record(&self, number: u64, offset: u64) -> Option<Record> {
        let mut records = RecordCursor::new(&self.batch(number, offset)?).ok()?;
        Some(records.read().ok()??.0.to_record())
    }

    /// Whether an open job of `group` must be fed again.
    pub(crate) fn is_missing(&self, group: &str, offset: u64) -> bool {
        offset >= FED_OFFSET_FIRST && replay_number(group).is_some_and(|number| offset >= self.end(number))
    }

    /// The hash of the key of any child's job.
    pub(crate) fn key_hash(&self, offset: u64) -> Option<u64> {
        self.0.borrow().values().find_map(|window| window.get(offset))?.key_hash
    }

    pub(crate) fn payload_labels(&self) -> BTreeSet<String> {
        self.0.borrow().values().flat_map(|window| &window.payload_labels).cloned().collect()
    }
}
