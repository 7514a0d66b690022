//! Share consumers as workers: leases jobs to them, and settles the jobs.
//!
//! Heartbeats renew all leases of a member, so one that it has forgotten would never expire. That can happen whenever
//! its session or a leader's term ends, or an acknowledgement fails. The leases from before then are *orphans*: they are
//! acknowledged once their job has a result, and released after a grace period.

use std::{collections::BTreeMap, time::Duration};

use arqon_kafka::{Code, OutgoingBatch, Refusal, RequestHeader, headers, messages::*};
use arqon_proto::{Batch, DecodeError, Term, limits, records, wire};
use arqon_spine_api::WorkerConnection;
use arqon_spine_core::error::{Error, ErrorKind};
use arqon_spine_partition::{HeldLeases, Partition, PollKind, Receipt};
use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, sleep_until};

use super::{client::Client, connection::Reply, random_id};

/// Session epochs.
const OPEN: i32 = 0;
const CLOSE: i32 = -1;
/// Kinds of acknowledgement. A gap is a record that the client did not find.
const GAP: i8 = 0;
const ACCEPT: i8 = 1;
const RELEASE: i8 = 2;
const REJECT: i8 = 3;
const RENEW: i8 = 4;

const LEASE_MS: u32 = limits::LEASE_MS_DEFAULT;
/// The delay after a failed attempt doubles from the first of these to the second, as in the SDKs.
const RETRY_DELAY_MS: u32 = 1_000;
const RETRY_DELAY_MS_MAX: u32 = 60_000;
const ORPHAN_GRACE: Duration = Duration::from_millis(LEASE_MS as u64);
const ORPHAN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const PARTITION_COUNT_MAX: usize = 2 * limits::PARTITION_COUNT_MAX as usize;

/// A topic's id and a partition's number.
type Key = (Uuid, u32);

/// The partitions that a member fetches on one connection.
pub(super) struct ShareSession {
    /// Its group and worker name.
    owner: (String, String),
    partitions: BTreeMap<Key, SessionPartition>,
}

#[derive(Default)]
struct SessionPartition {
    is_fetched: bool,
    /// The term in which the orphans were listed.
    term: Option<Term>,
    /// By offset and attempt, with the end of the grace period.
    orphans: BTreeMap<(u64, u32), Instant>,
    checked_at: Option<Instant>,
}

/// One request of a member.
struct Worker<'a> {
    client: &'a Client,
    group: String,
    name: String,
    /// Taken from the connection until the request ends.
    partitions: Option<BTreeMap<Key, SessionPartition>>,
    responses: BTreeMap<Key, SharedPartition>,
}

type Grant = (wire::Leased, Vec<Batch>, Receipt);

impl Client {
    pub(super) async fn share_fetch(&self, header: &RequestHeader, request: ShareFetchRequest) -> Reply {
        let mut worker = Worker::new(self, request.group.clone(), &request.member, request.epoch);
        worker.acknowledge_all(&request.topics).await;
        let mut response = ShareFetchResponse { lease_ms: LEASE_MS, ..Default::default() };
        let mut receipt = None;
        if let Err(error) = worker.update_session(&request) {
            return Reply::new(header, &ShareFetchResponse { error, ..response });
        }
        if request.epoch != CLOSE && !request.is_renewal && request.record_count_max > 0 {
            let count = self.port.config.jobs_per_fetch.min(request.record_count_max as u32);
            receipt = worker.fetch(count, (request.wait_ms.max(0) as u32).min(limits::POLL_WAIT_MS_MAX)).await;
        }
        response.topics = worker.finish(request.epoch, |partition| partition).await;
        Reply { receipt, ..Reply::new(header, &response) }
    }

    pub(super) async fn share_acknowledge(&self, request: ShareAcknowledgeRequest) -> ShareAcknowledgeResponse {
        let mut worker = Worker::new(self, request.group, &request.member, request.epoch);
        worker.acknowledge_all(&request.topics).await;
        let shorten = |it: SharedPartition| AcknowledgedPartition {
            index: it.index,
            error: it.acknowledge_error,
            leader: it.leader,
        };
        ShareAcknowledgeResponse {
            lease_ms: LEASE_MS,
            topics: worker.finish(request.epoch, shorten).await,
            ..Default::default()
        }
    }
}

impl<'a> Worker<'a> {
    fn new(client: &'a Client, group: String, member: &str, epoch: i32) -> Self {
        let owner = (group, client.worker_name(member));
        let session = client.share_session.lock().take_if(|session| session.owner == owner);
        let partitions = if epoch == OPEN { Some(BTreeMap::new()) } else { session.map(|session| session.partitions) };
        Self { client, group: owner.0, name: owner.1, partitions, responses: BTreeMap::new() }
    }

    /// Keeps or closes the session, and returns the responses.
    async fn finish<T>(mut self, epoch: i32, convert: impl Fn(SharedPartition) -> T) -> Vec<ById<T>> {
        match self.partitions.take() {
            Some(partitions) if epoch == CLOSE => {
                for key in partitions.into_keys() {
                    // Leases that cannot be settled here expire.
                    self.settle_orphans(key, &mut SessionPartition::default(), Duration::ZERO).await.ok();
                }
            }
            Some(partitions) => {
                *self.client.share_session.lock() = Some(ShareSession { owner: (self.group, self.name), partitions })
            }
            None => {}
        }
        let mut topics = BTreeMap::<_, Vec<_>>::new();
        for ((id, index), partition) in self.responses {
            topics.entry(id).or_default().push(convert(SharedPartition { index, ..partition }));
        }
        topics.into_iter().map(|(id, partitions)| ById { id, partitions }).collect()
    }

    fn update_session(&mut self, request: &ShareFetchRequest) -> Result<(), Refusal> {
        let partitions = self.partitions.as_mut().ok_or(Code::ShareSessionNotFound)?;
        let added =
            request.topics.iter().flat_map(|topic| topic.partitions.iter().map(|it| ((topic.id, it.index), true)));
        let removed =
            request.forgotten.iter().flat_map(|topic| topic.partitions.iter().map(|it| ((topic.id, *it), false)));
        added.chain(removed).for_each(|(key, is_fetched)| partitions.entry(key).or_default().is_fetched = is_fetched);
        if partitions.len() > PARTITION_COUNT_MAX {
            return Err(Code::InvalidRequest
                .because(format_args!("a share session is limited to {PARTITION_COUNT_MAX} partitions")));
        }
        Ok(())
    }

    fn partition(&self, (id, index): Key) -> Result<Partition, Refusal> {
        let name = self.client.topic_with_id(id).ok_or(Code::UnknownTopicId)?.config.name.clone();
        Ok(self.client.router.local_partition(&*self.client.queue(&name, &self.group)?, index)?)
    }

    async fn acknowledge_all(&mut self, topics: &[ById<SharePartition>]) {
        for topic in topics {
            for SharePartition { index, acknowledgements } in &topic.partitions {
                let key = (topic.id, *index);
                let settled =
                    if acknowledgements.is_empty() { Ok(()) } else { self.acknowledge(key, acknowledgements).await };
                let error = settled.err().unwrap_or_default();
                if !matches!(error.code, Code::None | Code::InvalidRecordState) {
                    self.partitions.iter_mut().filter_map(|all| all.get_mut(&key)).for_each(|state| state.term = None);
                }
                self.responses.entry(key).or_default().acknowledge_error = error;
            }
        }
    }

    async fn acknowledge(&self, key: Key, all: &[Acknowledgement]) -> Result<(), Refusal> {
        let partition = self.partition(key)?;
        let held = partition.held_leases(&self.group, &self.name)?;
        let mut is_any_lost = false;
        let mut by_kind = BTreeMap::<_, Vec<_>>::new();
        let mut end = -1;
        for &Acknowledgement { first, last, ref kinds } in all {
            let count = last.abs_diff(first).saturating_add(1) as usize;
            let has_kinds = [1, count].contains(&kinds.len()) && kinds.iter().all(|kind| (GAP..=RENEW).contains(kind));
            if first <= end || last < first || !has_kinds {
                return Err(Code::InvalidRequest.because("the acknowledgements overlap, or have invalid types"));
            }
            end = last;
            let from = |offset: u64| held.leases.partition_point(|(held, _)| *held < offset);
            let leases = &held.leases[from(first as u64)..from(last as u64 + 1)];
            is_any_lost |= leases.len() < count;
            for (offset, lease) in leases {
                let kind = kinds[(offset - first as u64) as usize % kinds.len()];
                if kind == REJECT {
                    held.store_failure(*offset, lease).await?;
                }
                by_kind.entry(kind).or_default().push(wire::LeaseRef { offset: *offset, attempt: lease.attempt });
            }
        }
        for (kind, leases) in by_kind {
            is_any_lost |= !self.settle(&partition, &held, kind, leases).await?.lost.is_empty();
        }
        if is_any_lost {
            return Err(Code::InvalidRecordState.because("the lease has expired, or the job was cancelled"));
        }
        Ok(())
    }

    async fn settle(
        &self,
        at: &Partition,
        held: &HeldLeases<'_>,
        kind: i8,
        leases: Vec<wire::LeaseRef>,
    ) -> Result<wire::Settled, Error> {
        let jobs = &self.client.api.jobs;
        let credentials = &self.client.credentials;
        let topic = at.topic().name.clone();
        let partition = at.partition().0;
        let group = self.group.clone();
        let queue_id = held.queue_id;
        match kind {
            ACCEPT | REJECT => jobs.ack(credentials, wire::Ack { topic, partition, group, leases, queue_id }).await,
            RENEW => {
                let request = wire::Renew { topic, partition, group, leases, queue_id, ..Default::default() };
                jobs.renew(credentials, &WorkerConnection::open(), request).await
            }
            _ => {
                let settled = held
                    .leases
                    .iter()
                    .filter(|(offset, _)| leases.binary_search_by_key(offset, |it| it.offset).is_ok());
                let attempt = settled.map(|(_, lease)| lease.started()).min().unwrap_or(1);
                let delay_ms = RETRY_DELAY_MS_MAX.min(RETRY_DELAY_MS << attempt.saturating_sub(1).min(16));
                let reason = format!(
                    "the share consumer {} the job",
                    if kind == RELEASE { "released" } else { "did not acknowledge" }
                );
                jobs.nack(
                    credentials,
                    wire::Nack { topic, partition, group, leases, queue_id, reason, delay_ms, unstarted: false },
                )
                .await
            }
        }
    }

    async fn settle_orphans(
        &self,
        key: Key,
        state: &mut SessionPartition,
        grace: Duration,
    ) -> Result<Partition, Refusal> {
        let partition = self.partition(key)?;
        let now = Instant::now();
        let term = Some(partition.require_leader()?);
        let is_due = !state.orphans.is_empty() && state.checked_at.is_none_or(|at| at + ORPHAN_CHECK_INTERVAL <= now);
        if state.term == term && !is_due {
            return Ok(partition);
        }
        let held = partition.held_leases(&self.group, &self.name)?;
        let deadline = |lease| state.orphans.get(&lease).copied().or((state.term != term).then(|| now + grace));
        let leases = held.leases.iter().map(|(offset, lease)| (*offset, lease.attempt));
        state.orphans = leases.filter_map(|lease| Some((lease, deadline(lease)?))).collect();
        (state.term, state.checked_at) = (term, Some(now));
        let mut by_kind = BTreeMap::<_, Vec<_>>::new();
        for (&(offset, attempt), deadline) in &state.orphans {
            let kind = if held.has_result(offset).await? { ACCEPT } else { GAP };
            if kind == ACCEPT || *deadline <= now {
                by_kind.entry(kind).or_default().push(wire::LeaseRef { offset, attempt });
            }
        }
        for (kind, leases) in by_kind {
            self.settle(&partition, &held, kind, leases).await?;
        }
        Ok(partition)
    }

    /// Leases up to `count` jobs from one partition of the session.
    async fn fetch(&mut self, count: u32, wait_ms: u32) -> Option<Receipt> {
        let deadline = Instant::now() + Duration::from_millis(wait_ms.into());
        let mut states = self.partitions.take()?;
        let mut sources = Vec::new();
        let mut errors = Vec::new();
        for (key, state) in &mut states {
            match self.settle_orphans(*key, state, ORPHAN_GRACE).await {
                _ if !state.is_fetched => {}
                Ok(partition) => sources.push((*key, partition)),
                Err(error) => errors.push((*key, error)),
            }
        }
        let first = random_id() as usize % sources.len().max(1);
        sources.rotate_left(first);
        // Asking all partitions at once would have each grant a job, and all but one take it back.
        let mut granted = None;
        for source in sources.chunks(1) {
            if granted.is_none() {
                granted = self.lease_any(source, count, 0, &mut errors).await;
            }
        }
        if granted.is_none() && errors.is_empty() {
            granted = self.lease_any(&sources, count, wait_ms, &mut errors).await;
        }
        if granted.is_none() && errors.is_empty() {
            sleep_until(deadline).await;
        }
        self.partitions = Some(states);
        for (key, mut error) in errors {
            // Java would throw these without their message. A heartbeat reports an unsuitable topic with its reason.
            if matches!(error.code, Code::RequestTimedOut | Code::InvalidRequest) {
                error.code = Code::NotLeaderOrFollower;
            }
            self.responses.entry(key).or_default().error = error;
        }
        let (key, (leased, batches, receipt)) = granted?;
        let response = self.responses.entry(key).or_default();
        if let Err(cause) = deliver(&leased.leases, &batches, response) {
            response.error = Code::CorruptMessage.because(cause);
            return None;
        }
        Some(receipt)
    }

    /// The first grant. Dropping the other requests returns any jobs that they were granted, without using an attempt.
    async fn lease_any(
        &self,
        sources: &[(Key, Partition)],
        jobs_max: u32,
        wait_ms: u32,
        errors: &mut Vec<(Key, Refusal)>,
    ) -> Option<(Key, Grant)> {
        let jobs = &self.client.api.jobs;
        let session = &self.client.session();
        let mut polls = FuturesUnordered::new();
        for (key, source) in sources {
            let topic = source.topic().name.clone();
            let group = self.group.clone();
            let worker = self.name.clone();
            let mut request =
                wire::Work { topic, partition: key.1, group, worker, jobs_max, wait_ms, ..Default::default() };
            let poll = async move {
                let (partition, operator) = jobs.admit_worker(session, &mut request)?;
                jobs.lease(session, &partition, request, operator, PollKind::Lease).await
            };
            polls.push(async move { (*key, poll.await) });
        }
        loop {
            match polls.next().await? {
                (key, Ok(grant)) if !grant.0.leases.is_empty() => return Some((key, grant)),
                (_, Ok(_) | Err(Error { kind: ErrorKind::QuotaExceeded { .. } | ErrorKind::OperatorStopped, .. })) => {}
                (key, Err(cause)) => errors.push((key, cause.into())),
            }
        }
    }
}

/// Adds each leased job as a batch of its own, because their offsets may be far apart.
fn deliver(leases: &[wire::Lease], batches: &[Batch], response: &mut SharedPartition) -> Result<(), DecodeError> {
    let leases = leases.iter().map(|it| (it.offset, it)).collect::<BTreeMap<_, _>>();
    let mut jobs = BTreeMap::new();
    for batch in batches {
        records::<DecodeError>(batch, |index, record| {
            if let Some(lease) = leases.get(&(batch.header.base_offset.0 + u64::from(index))) {
                let mut out = OutgoingBatch::default();
                let token = headers::encode_lease(&lease.token);
                out.log_append_time_ms = batch.header.log_append_time_ms();
                out.push(lease.offset, batch.header.time_ms, &record, &[(headers::LEASE, &token)], 0);
                jobs.insert(lease.offset, out.finish(-1));
            }
            Ok(())
        })?;
    }
    response.records = Vec::from_iter(jobs.into_values()).concat().into();
    response.acquired.extend(leases.into_values().map(|lease| {
        let offset = lease.offset as i64;
        Acquired { first: offset, last: offset, delivery_count: lease.begun.try_into().unwrap_or(i16::MAX) }
    }));
    Ok(())
}
