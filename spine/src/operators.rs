//! Operator registry and liveness tracking.
//!
//! Every node reads `system.control.operators` from its own replica and builds the same registry. Liveness is
//! measured on the node's monotonic clock, from the moment it saw a heartbeat.
//!
//! Several processes can share an operator id, such as replicas with the same configuration, or a restarted process
//! and its killed predecessor. Each is a separate instance with a self-chosen name, which its leases carry as the
//! worker name. Clients that send no instance name count as a single instance, regardless of their worker names.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::{Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use arqon_proto::{
    Batch, BatchBuilder, Compression, DecodeError, Record, RecordRef, Session, check_tenant, limits, records, wire,
};
use bytes::Bytes;
use prost::Message;
use tokio::time::Instant;

use crate::error::{Error, ErrorKind, bad_batch, error, invalid, not_found};

const REGISTRATION_SCHEMA: &str = "arqonbus.operator.registration.v1";
const HEARTBEAT_SCHEMA: &str = "arqonbus.operator.heartbeat.v1";
/// An operator loses its leases after this long without a heartbeat.
pub(crate) const EXPIRY: Duration = Duration::from_millis(limits::OPERATOR_EXPIRY_MS);
/// Maximum number of operators tracked. Those silent the longest are evicted first.
const OPERATOR_COUNT_MAX: usize = 10_000;
/// Maximum total size of the strings in one registration, in bytes.
const REGISTRATION_SIZE_MAX: usize = 16 << 10;
/// Topics remembered for each process, as sources of jobs and as rigs.
const TOPIC_COUNT_MAX: usize = 256;

/// How long the registration of a new process may take to reach this node.
const REGISTRATION_LAG_MAX: Duration = Duration::from_secs(3);
/// Workers remembered for each instance that they may come to act for.
const UNMATCHED_COUNT_MAX: usize = 1_024;

/// One process of an operator.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct OperatorKey {
    pub tenant: String,
    pub operator_id: String,
    /// Empty if the client sends no instance name.
    pub instance: String,
}

impl OperatorKey {
    fn is_sibling(&self, other: &Self) -> bool {
        (&self.tenant, &self.operator_id) == (&other.tenant, &other.operator_id)
    }
}

/// An instance that takes no more jobs, and whose leases end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DeadInstance {
    pub key: OperatorKey,
    /// Live instances of the same operator, which keep their leases.
    pub others: Vec<String>,
}

/// The registration and liveness of one operator instance.
struct Entry {
    registration: wire::OperatorRegistration,
    // Whether it may take work.
    live: bool,
    // It has said that it shuts down.
    has_left: bool,
    // The id of the emergency stop that it has confirmed to this node; 0 for none.
    confirmed_stop: u64,
    /// The exclusive queues that it watches stops for.
    rig_topics: Vec<String>,
    first_seen: Instant,
    last_seen: Instant,
    last_heartbeat_ms: u64,
    /// As of the last heartbeat.
    running_jobs: u32,
    /// The different ways in which it has asked this node for jobs, oldest first.
    polls: Vec<Poll>,
    /// When each worker that is named like an instance, but matches none, first asked to act for this operator.
    unmatched: BTreeMap<String, Instant>,
}

/// A live process that may want a queue's jobs, although it is not asking for any.
pub struct BusyOperator {
    pub(crate) operator_id: String,
    pub(crate) operator_type: String,
    pub(crate) version: String,
    pub(crate) schemas: Vec<String>,
}

/// How a worker asks for jobs.
#[derive(Debug)]
struct Poll {
    topic: String,
    labels: Vec<String>,
    replays: wire::WorkReplays,
}

/// Whether `worker` has the form of the instance names that the SDKs generate: the operator id and 12 random digits.
fn is_named_like_instance(operator_id: &str, worker: &str) -> bool {
    worker.rsplit_once('-').is_some_and(|(start, digits)| {
        start == operator_id && digits.len() == 12 && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}

/// Whether the registration of `worker` may still be on its way. Until then it must not act for another instance of
/// `operator`, whose version its results would carry.
fn may_be_registering(entries: &mut HashMap<OperatorKey, Entry>, operator: &OperatorKey, worker: &str) -> bool {
    let siblings = entries.iter_mut().filter(|(known, _)| known.is_sibling(operator));
    let first_asked = siblings.map(|(_, entry)| {
        if entry.unmatched.len() == UNMATCHED_COUNT_MAX && !entry.unmatched.contains_key(worker) {
            let oldest = entry.unmatched.values().min().copied();
            entry.unmatched.retain(|_, asked| Some(*asked) != oldest);
        }
        *entry.unmatched.entry(worker.to_owned()).or_insert_with(Instant::now)
    });
    first_asked.min().is_none_or(|asked| asked.elapsed() < REGISTRATION_LAG_MAX)
}

impl DeadInstance {
    /// Whether this instance owned the leases that `worker` holds for `operator_id`. Leases of workers whose name
    /// matches no instance end with the last instance.
    pub(crate) fn held(&self, operator_id: &str, worker: &str) -> bool {
        let owns_unmatched = self.key.instance.is_empty() || self.others.is_empty();
        let is_own =
            worker == self.key.instance || (owns_unmatched && !self.others.iter().any(|other| other == worker));
        self.key.operator_id == operator_id && is_own
    }
}

/// The operators that this node knows of.
#[derive(Default)]
pub(crate) struct Operators {
    entries: Mutex<HashMap<OperatorKey, Entry>>,
}

/// Timing of a record in the operator topic.
#[derive(Clone, Copy)]
pub(crate) struct Observation {
    /// When it counts as seen, on this node's clock.
    pub at: Instant,
    /// Whether that is recent enough to make an operator live.
    pub is_fresh: bool,
    /// Batch time in ms since 1970.
    pub time_ms: u64,
}

impl Operators {
    fn lock(&self) -> MutexGuard<'_, HashMap<OperatorKey, Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies one batch of the operator topic. Malformed records are skipped; the leader rejects them, so none
    /// should exist.
    pub(crate) fn follow(&self, batch: &Batch, seen: Observation) -> Vec<DeadInstance> {
        let mut left = Vec::new();
        let read = records(batch, |_, record| {
            let Some((tenant, operator_id)) = split_key(record.key) else { return Ok(()) };
            match record.schema {
                REGISTRATION_SCHEMA => {
                    if let Ok(registration) = wire::OperatorRegistration::decode(record.payload) {
                        let instance = registration.instance.clone();
                        self.register(OperatorKey { tenant, operator_id, instance }, registration, seen);
                    }
                }
                HEARTBEAT_SCHEMA => {
                    if let Ok(heartbeat) = wire::OperatorHeartbeat::decode(record.payload) {
                        let key = OperatorKey { tenant, operator_id, instance: heartbeat.instance };
                        left.extend(self.heartbeat(&key, (heartbeat.leaving, heartbeat.running_jobs), seen));
                    }
                }
                _ => {}
            }
            Ok::<_, DecodeError>(())
        });
        if let Err(error) = read {
            tracing::warn!(%error, offset = batch.header.base_offset.0, "skipped malformed records in the operator topic");
        }
        left
    }

    fn register(&self, key: OperatorKey, registration: wire::OperatorRegistration, seen: Observation) {
        let mut entries = self.lock();
        if !entries.contains_key(&key) {
            // The new instance replaces dead instances of the same operator.
            entries.retain(|known, entry| entry.live || !known.is_sibling(&key));
        }
        if entries.len() >= OPERATOR_COUNT_MAX && !entries.contains_key(&key) {
            let oldest = entries.iter().min_by_key(|(_, entry)| entry.last_seen).map(|(key, _)| key.clone());
            oldest.and_then(|oldest| entries.remove(&oldest));
        }
        let confirmation =
            entries.get_mut(&key).map(|known| (known.confirmed_stop, std::mem::take(&mut known.rig_topics)));
        let (confirmed_stop, rig_topics) = confirmation.unwrap_or_default();
        let same = entries.get_mut(&key).filter(|known| known.live && known.registration == registration);
        let polls = same.map(|known| std::mem::take(&mut known.polls)).unwrap_or_default();
        let entry = Entry {
            registration,
            live: seen.is_fresh,
            has_left: false,
            confirmed_stop,
            rig_topics,
            first_seen: entries.get(&key).map_or(seen.at, |known| known.first_seen),
            last_seen: seen.at,
            last_heartbeat_ms: seen.time_ms,
            // Operators periodically send a registration in place of a heartbeat.
            running_jobs: entries.get(&key).filter(|known| known.live).map_or(0, |known| known.running_jobs),
            polls,
            unmatched: entries.get_mut(&key).map(|known| std::mem::take(&mut known.unmatched)).unwrap_or_default(),
        };
        entries.insert(key, entry);
    }

    // Returns the instance if it was live and has just left.
    fn heartbeat(
        &self,
        key: &OperatorKey,
        (leaving, running_jobs): (bool, u32),
        seen: Observation,
    ) -> Option<DeadInstance> {
        let mut entries = self.lock();
        let entry = entries.get_mut(key)?;
        let was_live = entry.live;
        (entry.live, entry.has_left) = (seen.is_fresh && !leaving, leaving);
        entry.last_seen = entry.last_seen.max(seen.at);
        entry.last_heartbeat_ms = seen.time_ms;
        entry.running_jobs = running_jobs;
        (was_live && leaving).then(|| retire(&mut entries, key.clone()))
    }

    /// Marks instances whose heartbeat has timed out as dead, and returns them.
    pub(crate) fn expire(&self, now: Instant) -> Vec<DeadInstance> {
        let mut entries = self.lock();
        let silent = entries
            .iter_mut()
            .filter(|(_, entry)| entry.live && now.saturating_duration_since(entry.last_seen) >= EXPIRY);
        let expired: Vec<_> = silent
            .map(|(key, entry)| {
                entry.live = false;
                key.clone()
            })
            .collect();
        expired.into_iter().map(|key| retire(&mut entries, key)).collect()
    }

    /// Extends every heartbeat deadline by `pause`, the time for which this node itself was paused.
    pub(crate) fn extend_deadlines(&self, pause: Duration) {
        for entry in self.lock().values_mut() {
            entry.last_seen += pause;
        }
    }

    /// The registration of a live operator that `session` may act as, for its process `worker`.
    ///
    /// # Errors
    /// TARGET_NOT_FOUND naming it when it is not registered or not alive;
    /// AUTHORIZATION_DENIED when the token does not cover its type and version.
    pub(crate) fn admit(&self, session: &Session, id: &str, worker: &str) -> Result<wire::OperatorRegistration, Error> {
        let mut entries = self.lock();
        let key = |instance: &str| OperatorKey {
            tenant: session.tenant.clone(),
            operator_id: id.to_owned(),
            instance: instance.to_owned(),
        };
        // A worker whose name matches no instance acts for any live instance.
        let any = key("");
        let is_known = entries.contains_key(&key(worker)) || entries.get(&any).is_some_and(|entry| entry.live);
        if !is_known && is_named_like_instance(id, worker) && may_be_registering(&mut entries, &any, worker) {
            return Err(not_found("operator", id));
        }
        let is_candidate = |entry: &&Entry| !is_other_version(session, &entry.registration);
        let others =
            || entries.iter().filter(|(known, _)| known.is_sibling(&any)).map(|(_, entry)| entry).filter(is_candidate);
        let entry = entries
            .get(&key(worker))
            .or_else(|| entries.get(&any).filter(|entry| entry.live).filter(is_candidate))
            .or_else(|| others().max_by_key(|entry| (entry.live, entry.last_seen)))
            .ok_or_else(|| not_found("operator", id))?;
        if !entry.live {
            let message = format!("operator {id:?} has expired: it sent no heartbeat for {} s", EXPIRY.as_secs());
            return Err(error(ErrorKind::NotFound, message).about(id));
        }
        may_execute(session, &entry.registration)?;
        Ok(entry.registration.clone())
    }

    /// Records which stop the process `worker` of an operator has confirmed, if `stop` is not 0, and returns its type. The
    /// operator need not be live: a gateway whose heartbeats fail must still hear of a stop.
    ///
    /// # Errors
    /// As [`Self::admit`].
    pub(crate) fn confirm_stop(
        &self,
        session: &Session,
        id: &str,
        worker: &str,
        stop: u64,
        topics: &[String],
    ) -> Result<String, Error> {
        let mut entries = self.lock();
        let siblings = entries.iter_mut().filter(|(key, _)| key.tenant == session.tenant && key.operator_id == id);
        let siblings = siblings.filter(|(_, entry)| !is_other_version(session, &entry.registration));
        let best =
            siblings.max_by_key(|(key, entry)| (key.instance == worker, key.instance.is_empty(), entry.last_seen));
        let (key, entry) = best.ok_or_else(|| not_found("operator", id))?;
        may_execute(session, &entry.registration)?;
        if key.instance == worker || key.instance.is_empty() {
            if stop != 0 {
                entry.confirmed_stop = stop;
            }
            entry.rig_topics = topics
                .iter()
                .filter(|topic| arqon_proto::check_topic(topic).is_ok())
                .take(TOPIC_COUNT_MAX)
                .cloned()
                .collect();
        }
        Ok(entry.registration.operator_type.clone())
    }

    /// The processes that `stop` concerns, by whether they have confirmed it to this node. One that has expired without
    /// leaving may only be cut off, so it counts for as long as the longest lease.
    pub(crate) fn confirmations(&self, stop: &wire::OperatorStop) -> wire::StopStatus {
        let (entries, mut status) = (self.lock(), wire::StopStatus::default());
        let lease_max = Duration::from_millis(limits::LEASE_MS_MAX.into());
        let concerned = entries.iter().filter(|(key, entry)| {
            let may_run = !entry.has_left && entry.last_seen.elapsed() < lease_max;
            let is_held = || entry.live && entry.rig_topics.iter().any(|queue| stop.holds(queue));
            key.tenant == stop.tenant
                && may_run
                && (entry.registration.operator_type == stop.operator_type || is_held())
        });
        for (key, entry) in concerned.collect::<BTreeMap<_, _>>() {
            if entry.registration.operator_type == stop.operator_type {
                status.topics.extend_from_slice(&entry.rig_topics);
            }
            let list = if entry.confirmed_stop == stop.id { &mut status.confirmed } else { &mut status.unconfirmed };
            list.push(wire::Gateway { operator_id: key.operator_id.clone(), instance: key.instance.clone() });
        }
        status
    }

    /// Records that an admitted operator asks for jobs.
    pub(crate) fn note_worker(&self, tenant: &str, operator: &wire::OperatorRegistration, request: &wire::Work) {
        let (operator_id, instance) = (operator.operator_id.clone(), operator.instance.clone());
        let key = OperatorKey { tenant: tenant.to_owned(), operator_id, instance };
        let mut entries = self.lock();
        let Some(polls) = entries.get_mut(&key).map(|entry| &mut entry.polls) else { return };
        let (topic, labels, replays) = (&request.topic, &request.labels, request.replays());
        if !polls.iter().any(|poll| poll.topic == *topic && poll.labels == *labels && poll.replays == replays) {
            if polls.len() == TOPIC_COUNT_MAX {
                polls.remove(0);
            }
            polls.push(Poll { topic: topic.clone(), labels: labels.clone(), replays });
        }
    }

    /// The live processes that run jobs or have just registered, except those known to work only on other queues.
    pub(crate) fn busy(&self, queue: &wire::TopicConfig) -> Vec<BusyOperator> {
        let entries = self.lock();
        let of_tenant = entries.iter().filter(|(key, entry)| key.tenant == queue.tenant && entry.live);
        let busy = of_tenant.filter(|(_, entry)| entry.running_jobs > 0 || entry.first_seen.elapsed() < EXPIRY);
        let describe = |(_, entry): (_, &Entry)| {
            let poll = entry.polls.iter().rfind(|poll| poll.topic == queue.name);
            let declared = poll.into_iter().flat_map(|poll| arqon_proto::declared_schemas(&poll.labels));
            let declared: Vec<_> = declared.map(str::to_owned).collect();
            let known = &entry.registration;
            (poll.is_some() || entry.polls.is_empty()).then(|| BusyOperator {
                operator_id: known.operator_id.clone(),
                operator_type: known.operator_type.clone(),
                version: known.version.clone(),
                schemas: if declared.is_empty() { known.supported_schemas.clone() } else { declared },
            })
        };
        busy.filter_map(describe).collect()
    }

    /// The offers of the operators that work on a replay's source.
    pub(crate) fn worker_labels(&self, spec: &wire::ReplaySpec) -> Vec<wire::WorkerLabels> {
        let mut out = Vec::new();
        for (_, entry) in self.lock().iter().filter(|(key, _)| key.tenant == spec.tenant) {
            let known = &entry.registration;
            // A process that has been busy since before this node led has not asked it yet.
            let is_unheard = entry.polls.is_empty() && known.is_named(&spec.operator_type);
            let assumed = if entry.running_jobs > 0 { wire::WorkReplays::Also } else { wire::WorkReplays::None };
            let polls = entry.polls.iter().filter(|poll| poll.topic == spec.source);
            let polls = polls.map(|poll| (&poll.labels[..], poll.replays));
            for (labels, replays) in polls.chain(is_unheard.then_some((&[][..], assumed))) {
                let offer = wire::WorkerLabels {
                    operator_type: known.operator_type.clone(),
                    operator_id: known.operator_id.clone(),
                    version: known.version.clone(),
                    labels: labels
                        .iter()
                        .chain(&known.capabilities)
                        .chain([&known.hardware_profile])
                        .cloned()
                        .collect(),
                    live: entry.live,
                    replays: replays.into(),
                };
                if out.last() != Some(&offer) {
                    out.push(offer);
                }
            }
        }
        out
    }

    /// The live processes that a replay is for and that have asked this node for replay jobs of its topic.
    pub(crate) fn replay_workers(&self, spec: &wire::ReplaySpec) -> Vec<wire::ReplayWorker> {
        let is_eligible = |(key, entry): &(&OperatorKey, &Entry)| {
            let wire::OperatorRegistration { operator_type, operator_id, version, .. } = &entry.registration;
            let is_for_replays = |poll: &Poll| poll.topic == spec.source && poll.replays != wire::WorkReplays::None;
            let asks = key.tenant == spec.tenant && entry.live && entry.polls.iter().any(is_for_replays);
            asks && spec.is_for(operator_type, operator_id, version)
        };
        let worker = |(key, _): (&OperatorKey, _)| wire::ReplayWorker {
            operator_id: key.operator_id.clone(),
            instance: key.instance.clone(),
        };
        self.lock().iter().filter(is_eligible).map(worker).collect()
    }

    /// All operators of `tenant`, by id.
    pub(crate) fn list(&self, tenant: &str) -> Vec<wire::OperatorStatus> {
        let entries = self.lock();
        let mut out: Vec<_> = entries
            .iter()
            .filter(|(key, _)| key.tenant == tenant)
            .map(|(_, entry)| wire::OperatorStatus {
                registration: Some(entry.registration.clone()),
                live: entry.live,
                last_heartbeat_ms: entry.last_heartbeat_ms,
                running_jobs: if entry.live { entry.running_jobs } else { 0 },
            })
            .collect();
        drop(entries);
        let id = |status: &wire::OperatorStatus| {
            status.registration.as_ref().map(|known| (known.operator_id.clone(), known.instance.clone()))
        };
        out.sort_by_key(id);
        out
    }

    /// Tenant, type and version of the live operators.
    pub(crate) fn live_versions(&self) -> BTreeSet<(String, String, String)> {
        let version = |(key, entry): (&OperatorKey, &Entry)| {
            (key.tenant.clone(), entry.registration.operator_type.clone(), entry.registration.version.clone())
        };
        self.lock().iter().filter(|(_, entry)| entry.live).map(version).collect()
    }

    /// Number of operators that are alive.
    pub(crate) fn live_count(&self) -> usize {
        self.lock().values().filter(|entry| entry.live).count()
    }

    /// Validates a client's batch for the operator topic and sets each record's key to `tenant/operator_id`. The
    /// payload has no tenant, and a client-supplied key cannot be trusted.
    ///
    /// # Errors
    /// VALIDATION_ERROR naming the field, AUTHORIZATION_DENIED naming the type, or
    /// TARGET_NOT_FOUND for a heartbeat from an unregistered operator.
    pub(crate) fn rewrite(&self, session: &Session, batch: &Batch) -> Result<Batch, Error> {
        if batch.header.record_count as usize > limits::BATCH_RECORD_COUNT_MAX || batch.header.record_count == 0 {
            return Err(invalid("record count", "the batch is empty or has too many records"));
        }
        let mut builder = BatchBuilder::new();
        // Instances registered earlier in this very batch.
        let mut registered = BTreeSet::new();
        let visited = records(batch, |_, record| {
            let id = self.check(session, &record, &mut registered)?;
            let key = Bytes::from(format!("{}/{id}", session.tenant));
            let record = Record { key, ..record.to_record() };
            builder.push(&record).map_err(Rejection::from)
        });
        visited.map_err(|rejection: Rejection| rejection.0)?;
        // Drop the producer sequence: duplicate registrations and heartbeats are harmless, and producer ids
        // of different tenants must not collide.
        Ok(builder.build(Compression::None, None))
    }

    fn check(
        &self,
        session: &Session,
        record: &RecordRef<'_>,
        registered: &mut BTreeSet<OperatorKey>,
    ) -> Result<String, Rejection> {
        match record.schema {
            REGISTRATION_SCHEMA => {
                let registration = wire::OperatorRegistration::decode(record.payload)
                    .map_err(|_| invalid("payload", "the payload is not an OperatorRegistration"))?;
                check_registration(&registration, record.payload.len())?;
                may_execute(session, &registration)?;
                let wire::OperatorRegistration { operator_id, instance, .. } = registration;
                let key = OperatorKey { tenant: session.tenant.clone(), operator_id: operator_id.clone(), instance };
                // Replacing the registration of another version's process would take its jobs away.
                if let Some(entry) = self.lock().get(&key).filter(|entry| entry.live && !key.instance.is_empty())
                    && is_other_version(session, &entry.registration)
                {
                    may_execute(session, &entry.registration)?;
                }
                registered.insert(key);
                Ok(operator_id)
            }
            HEARTBEAT_SCHEMA => {
                let heartbeat = wire::OperatorHeartbeat::decode(record.payload)
                    .map_err(|_| invalid("payload", "the payload is not an OperatorHeartbeat"))?;
                let wire::OperatorHeartbeat { operator_id, instance, .. } = heartbeat;
                let key = OperatorKey { tenant: session.tenant.clone(), operator_id: operator_id.clone(), instance };
                if !registered.contains(&key) {
                    let entries = self.lock();
                    let entry = entries.get(&key).ok_or_else(|| not_found("operator", &operator_id))?;
                    may_execute(session, &entry.registration)?;
                }
                Ok(operator_id)
            }
            other => Err(Rejection(invalid(
                "schema",
                format!(
                    "schema {other:?} is not allowed in the operator topic; use {REGISTRATION_SCHEMA} or \
                 {HEARTBEAT_SCHEMA}"
                ),
            ))),
        }
    }
}

struct Rejection(Error);

impl From<Error> for Rejection {
    fn from(error: Error) -> Self {
        Self(error)
    }
}

impl From<DecodeError> for Rejection {
    fn from(error: DecodeError) -> Self {
        Self(bad_batch(&error))
    }
}

/// Whether `registration` is of the token's type, but of a version that the token does not cover. Versions often share an
/// operator id, and a worker whose own registration has not arrived yet must retry rather than be denied.
fn is_other_version(session: &Session, registration: &wire::OperatorRegistration) -> bool {
    let wire::OperatorRegistration { operator_type, version, .. } = registration;
    session.has_versions_of(operator_type) && !session.executes(operator_type, version)
}

fn may_execute(session: &Session, registration: &wire::OperatorRegistration) -> Result<(), Error> {
    let wire::OperatorRegistration { operator_type, version, .. } = registration;
    if session.executes(operator_type, version) {
        return Ok(());
    }
    let message = format!("the token does not allow execute:{operator_type} or execute:{operator_type}@{version}");
    Err(error(ErrorKind::Denied, message).about(operator_type))
}

fn check_registration(registration: &wire::OperatorRegistration, size: usize) -> Result<(), Error> {
    check_tenant("operator_id", &registration.operator_id)?;
    check_tenant("operator_type", &registration.operator_type)?;
    if !registration.instance.is_empty() {
        check_tenant("instance", &registration.instance)?;
    }
    if registration.version.is_empty() || registration.version.len() > limits::NAME_SIZE_MAX {
        return Err(invalid("version", "the version is empty or too long"));
    }
    if size > REGISTRATION_SIZE_MAX {
        return Err(invalid(
            "payload",
            format!("the registration has {size} bytes, the limit is {REGISTRATION_SIZE_MAX}"),
        ));
    }
    Ok(())
}

/// Marks the instance as dead. It stays listed only while the operator has no live instance.
fn retire(entries: &mut HashMap<OperatorKey, Entry>, key: OperatorKey) -> DeadInstance {
    let others = entries.iter().filter(|(other, entry)| entry.live && other.is_sibling(&key));
    let others: Vec<_> = others.map(|(other, _)| other.instance.clone()).collect();
    if !others.is_empty() {
        entries.remove(&key);
    }
    DeadInstance { key, others }
}

/// Tenant and operator id.
fn split_key(key: &[u8]) -> Option<(String, String)> {
    let (tenant, id) = std::str::from_utf8(key).ok()?.split_once('/')?;
    Some((tenant.to_owned(), id.to_owned()))
}

#[cfg(test)]
mod tests {
    use arqon_proto::Permission;

    use super::*;

    fn session(tenant: &str, permission: &str) -> Session {
        Session {
            tenant: tenant.into(),
            subject: "ada".into(),
            expires_at: u64::MAX,
            admin: false,
            permissions: Permission::parse(permission).into_iter().collect(),
            ..Session::default()
        }
    }

    fn batch(schema: &str, payload: Vec<u8>) -> Batch {
        let mut builder = BatchBuilder::new();
        // A key that claims another tenant.
        let record =
            Record { schema: schema.into(), key: "other/g1".into(), payload: payload.into(), ..Default::default() };
        builder.push(&record).unwrap();
        builder.build(Compression::None, None)
    }

    fn key(instance: &str) -> OperatorKey {
        OperatorKey { tenant: "acme".into(), operator_id: "g1".into(), instance: instance.into() }
    }

    fn registration(operator_type: &str) -> Batch {
        registration_of(operator_type, "")
    }

    fn registration_of(operator_type: &str, instance: &str) -> Batch {
        let message = wire::OperatorRegistration {
            instance: instance.into(),
            operator_id: "g1".into(),
            operator_type: operator_type.into(),
            version: "1".into(),
            ..Default::default()
        };
        batch(REGISTRATION_SCHEMA, message.encode_to_vec())
    }

    fn heartbeat(leaving: bool) -> Batch {
        heartbeat_of(leaving, "")
    }

    fn heartbeat_of(leaving: bool, instance: &str) -> Batch {
        let instance = instance.to_owned();
        let message = wire::OperatorHeartbeat { operator_id: "g1".into(), running_jobs: 0, leaving, instance };
        batch(HEARTBEAT_SCHEMA, message.encode_to_vec())
    }

    fn seen(at: Instant) -> Observation {
        Observation { at, is_fresh: true, time_ms: 1 }
    }

    #[test]
    fn an_operator_is_live_while_it_sends_heartbeats_and_its_expiry_is_reported() {
        let (operators, start) = (Operators::default(), Instant::now());
        let ada = session("acme", "execute:genesis");
        let admitted = |id: &str| operators.admit(&ada, id, "w").map_err(|error| error.kind);
        assert_eq!(admitted("g1"), Err(ErrorKind::NotFound));
        operators.follow(&operators.rewrite(&ada, &registration("genesis")).unwrap(), seen(start));
        assert_eq!(admitted("g1").unwrap().version, "1");
        operators.follow(&operators.rewrite(&ada, &heartbeat(false)).unwrap(), seen(start + EXPIRY / 2));
        assert!(operators.expire(start + EXPIRY).is_empty());
        let dead = DeadInstance { key: key(""), others: Vec::new() };
        assert_eq!(operators.expire(start + EXPIRY * 2), std::slice::from_ref(&dead));
        assert!(operators.expire(start + EXPIRY * 2).is_empty(), "an expiry is reported once");
        let expired = operators.admit(&ada, "g1", "w").unwrap_err();
        assert!(expired.kind == ErrorKind::NotFound && expired.message.contains("g1"));
        operators.follow(&operators.rewrite(&ada, &heartbeat(false)).unwrap(), seen(start + EXPIRY * 3));
        assert!(admitted("g1").is_ok(), "a heartbeat brings it back");
        let left = operators.follow(&operators.rewrite(&ada, &heartbeat(true)).unwrap(), seen(start + EXPIRY * 3));
        assert_eq!(left, [dead]);
        assert!(admitted("g1").is_err());
    }

    #[test]
    fn instances_of_one_operator_expire_independently() {
        let (operators, start) = (Operators::default(), Instant::now());
        let ada = session("acme", "execute:genesis");
        let publish = |batch: Batch, at| operators.follow(&operators.rewrite(&ada, &batch).unwrap(), seen(at));
        for instance in ["one", "two", ""] {
            assert!(publish(registration_of("genesis", instance), start).is_empty());
        }
        let left = publish(heartbeat_of(true, "one"), start);
        assert_eq!((left[0].key.clone(), left[0].others.len()), (key("one"), 2));
        assert_eq!(operators.list("acme").len(), 2, "an instance that has left is not listed while others are live");
        // An instance is killed and restarted before it expires.
        publish(heartbeat_of(false, ""), start + EXPIRY / 2);
        publish(registration_of("genesis", "two-again"), start + EXPIRY / 2);
        let expired = operators.expire(start + EXPIRY);
        assert_eq!(expired.iter().map(|dead| &dead.key).collect::<Vec<_>>(), [&key("two")]);
        assert!(expired[0].others.contains(&"two-again".to_owned()) && expired[0].others.contains(&String::new()));
        assert!(operators.admit(&ada, "g1", "two-again").is_ok());
        assert_eq!(operators.expire(start + EXPIRY * 2).len(), 2);
        assert!(operators.admit(&ada, "g1", "two-again").unwrap_err().message.contains("expired"));
        let unknown = operators.rewrite(&ada, &heartbeat_of(false, "two")).unwrap_err();
        assert_eq!(unknown.kind, ErrorKind::NotFound, "the instance must register again");
    }

    #[test]
    fn a_process_whose_registration_is_late_does_not_act_as_another_version() {
        let (operators, ada) = (Operators::default(), session("acme", "execute:genesis"));
        let first = operators.rewrite(&ada, &registration_of("genesis", "g1-00000000000a")).unwrap();
        operators.follow(&first, seen(Instant::now()));
        assert_eq!(operators.admit(&ada, "g1", "g1-00000000000b").unwrap_err().kind, ErrorKind::NotFound);
        assert!(operators.admit(&ada, "g1", "named-by-hand").is_ok());
        // A name of that form may also have been chosen by hand, for example after a container.
        let backdate = |asked: &mut Instant| *asked -= REGISTRATION_LAG_MAX;
        operators.lock().values_mut().flat_map(|entry| entry.unmatched.values_mut()).for_each(backdate);
        operators.follow(&first, seen(Instant::now()));
        assert!(operators.admit(&ada, "g1", "g1-00000000000b").is_ok());
    }

    #[test]
    fn a_token_for_one_version_cannot_act_as_another_that_shares_its_operator_id() {
        let operators = Operators::default();
        let (old, new) = (session("acme", "execute:genesis@1"), session("acme", "execute:genesis@2"));
        let first = registration_of("genesis", "one");
        operators.follow(&operators.rewrite(&old, &first).unwrap(), seen(Instant::now()));
        assert_eq!(operators.admit(&old, "g1", "one").unwrap().version, "1");
        assert_eq!(operators.confirm_stop(&old, "g1", "one", 7, &[]).unwrap(), "genesis");
        assert_eq!(operators.admit(&new, "g1", "one").unwrap_err().kind, ErrorKind::Denied);
        // Its own registration may still be on its way to this node, so it must get an error that it retries.
        assert_eq!(operators.admit(&new, "g1", "two").unwrap_err().kind, ErrorKind::NotFound);
        assert_eq!(operators.confirm_stop(&new, "g1", "one", 7, &[]).unwrap_err().kind, ErrorKind::NotFound);
        let known = operators.list("acme").remove(0).registration.unwrap();
        let replacement = wire::OperatorRegistration { version: "2".into(), ..known }.encode_to_vec();
        for batch in [first, heartbeat_of(true, "one"), batch(REGISTRATION_SCHEMA, replacement)] {
            assert_eq!(operators.rewrite(&new, &batch).unwrap_err().kind, ErrorKind::Denied);
        }
    }

    #[test]
    fn tenant_and_type_come_from_the_token_alone() {
        let operators = Operators::default();
        let ada = session("acme", "execute:genesis");
        operators.follow(&operators.rewrite(&ada, &registration("genesis")).unwrap(), seen(Instant::now()));
        assert_eq!((operators.list("acme").len(), operators.list("other").len()), (1, 0));
        let denied = operators.rewrite(&ada, &registration("nvm")).unwrap_err();
        assert_eq!((denied.kind, denied.field.as_str()), (ErrorKind::Denied, "nvm"));
        let eve = session("other", "execute:*");
        assert_eq!(operators.rewrite(&eve, &heartbeat(true)).unwrap_err().kind, ErrorKind::NotFound);
        assert_eq!(operators.admit(&eve, "g1", "w").unwrap_err().kind, ErrorKind::NotFound);
        let bob = session("acme", "execute:nvm");
        assert_eq!(operators.admit(&bob, "g1", "w").unwrap_err().kind, ErrorKind::Denied);
        assert_eq!(operators.rewrite(&bob, &heartbeat(true)).unwrap_err().kind, ErrorKind::Denied);
    }

    #[test]
    fn invalid_registrations_are_rejected() {
        let operators = Operators::default();
        let ada = session("acme", "execute:*");
        let nameless =
            wire::OperatorRegistration { operator_type: "nvm".into(), version: "1".into(), ..Default::default() };
        for (batch, field) in [
            (batch("arqonbus.nvm.job.v1", vec![]), "schema"),
            (batch(REGISTRATION_SCHEMA, vec![0xff]), "payload"),
            (batch(REGISTRATION_SCHEMA, nameless.encode_to_vec()), "operator_id"),
            (batch(REGISTRATION_SCHEMA, vec![]), "operator_id"),
        ] {
            assert_eq!(operators.rewrite(&ada, &batch).unwrap_err().field, field);
        }
    }

    #[test]
    fn an_old_registration_does_not_make_an_operator_live() {
        let operators = Operators::default();
        let ada = session("acme", "execute:genesis");
        let old = Observation { is_fresh: false, ..seen(Instant::now()) };
        operators.follow(&operators.rewrite(&ada, &registration("genesis")).unwrap(), old);
        assert!(operators.admit(&ada, "g1", "w").unwrap_err().message.contains("expired"));
        assert!(operators.expire(Instant::now()).is_empty());
    }

    #[test]
    fn a_pause_of_the_node_does_not_expire_operators() {
        let (operators, start) = (Operators::default(), Instant::now());
        let ada = session("acme", "execute:genesis");
        operators.follow(&operators.rewrite(&ada, &registration("genesis")).unwrap(), seen(start));
        operators.extend_deadlines(EXPIRY * 4);
        assert!(operators.expire(start + EXPIRY * 4).is_empty());
        assert_eq!(operators.expire(start + EXPIRY * 5).len(), 1);
    }
}
