//! Operator registry and liveness tracking.
//!
//! Every node reads `system.control.operators` from its own replica and builds the same registry. Liveness is
//! measured on the node's monotonic clock, from the moment it saw a heartbeat.
//!
//! Several processes can share an operator id, such as replicas with the same configuration, or a restarted process
//! and its killed predecessor. Each is a separate instance with a self-chosen name, which its leases carry as the
//! worker name. Clients that send no instance name count as a single instance, regardless of their worker names.

mod listings;
mod registry;
#[cfg(test)]
mod tests;
mod validation;

use std::time::Duration;

use antidote::{Mutex, MutexGuard};
use arqon_proto::{
    Batch, DecodeError, Session, limits,
    operator::{HEARTBEAT_SCHEMA, REGISTRATION_SCHEMA, ROSTER_HEADER, ROSTER_SCHEMA},
    records, wire,
};
use prost::Message;
use tokio::time::Instant;

use self::registry::{Entry, Poll, Registry};
use crate::error::{Error, ErrorKind, error, not_found};

/// An operator loses its leases after this long without a heartbeat.
pub const EXPIRY: Duration = Duration::from_millis(limits::OPERATOR_EXPIRY_MS);
/// Topics remembered for each process, as sources of jobs and as rigs.
const TOPIC_COUNT_MAX: usize = 256;

/// How long the registration of a new process may take to reach this node.
const REGISTRATION_LAG_MAX: Duration = Duration::from_secs(3);
/// Workers remembered for each instance that they may come to act for.
const UNMATCHED_COUNT_MAX: usize = 1_024;

/// One process of an operator.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OperatorKey {
    pub tenant: String,
    pub operator_id: String,
    /// Empty if the client sends no instance name.
    pub instance: String,
}

impl OperatorKey {
    fn new(tenant: &str, operator_id: &str, instance: &str) -> Self {
        Self { tenant: tenant.to_owned(), operator_id: operator_id.to_owned(), instance: instance.to_owned() }
    }

    fn is_sibling(&self, other: &Self) -> bool {
        (&self.tenant, &self.operator_id) == (&other.tenant, &other.operator_id)
    }
}

/// An instance that takes no more jobs, and whose leases end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadInstance {
    pub key: OperatorKey,
    /// Live instances of the same operator, which keep their leases.
    pub others: Vec<String>,
}

/// A live process that may want a queue's jobs, although it is not asking for any.
pub struct BusyOperator {
    pub operator_id: String,
    pub operator_type: String,
    pub version: String,
    pub schemas: Vec<String>,
    /// What its next job lacks on its machine, such as `gpu`. Usually empty.
    pub waits_for: String,
}

/// Whether `worker` has the form of the instance names that the SDKs generate: the operator id and 12 random digits.
fn is_named_like_instance(operator_id: &str, worker: &str) -> bool {
    worker.rsplit_once('-').is_some_and(|(start, digits)| {
        start == operator_id && digits.len() == 12 && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}

/// Whether the registration of `worker` may still be on its way. Until then it must not act for another instance of
/// `operator`, whose version its results would carry.
fn may_be_registering(entries: &mut Registry, operator: &OperatorKey, worker: &str) -> bool {
    let siblings = entries.siblings_mut(operator);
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
    pub fn held(&self, operator_id: &str, worker: &str) -> bool {
        let owns_unmatched = self.key.instance.is_empty() || self.others.is_empty();
        let is_own =
            worker == self.key.instance || (owns_unmatched && !self.others.iter().any(|other| other == worker));
        self.key.operator_id == operator_id && is_own
    }
}

/// The operators that this node knows of.
#[derive(Default)]
pub struct Operators {
    entries: Mutex<Registry>,
}

/// Timing of a record in the operator topic.
#[derive(Clone, Copy)]
pub struct Observation {
    /// When it counts as seen, on this node's clock.
    pub at: Instant,
    /// Whether that is recent enough to make an operator live.
    pub is_fresh: bool,
    /// Batch time in ms since 1970.
    pub time_ms: u64,
}

impl Operators {
    fn lock(&self) -> MutexGuard<'_, Registry> {
        self.entries.lock()
    }

    /// Applies one batch of the operator topic. Malformed records are skipped; the leader rejects them, so none
    /// should exist.
    pub fn follow(&self, batch: &Batch, seen: Observation) -> Vec<DeadInstance> {
        let mut left = Vec::new();
        let read = records(batch, |_, record| {
            let Some((tenant, id)) = split_key(record.key) else { return Ok(()) };
            match record.schema {
                REGISTRATION_SCHEMA => {
                    if let Ok(registration) = wire::OperatorRegistration::decode(record.payload) {
                        let key = OperatorKey::new(tenant, id, &registration.instance);
                        self.lock().register(&key, registration, record.header(ROSTER_HEADER), seen);
                    }
                }
                HEARTBEAT_SCHEMA => {
                    if let Ok(heartbeat) = wire::OperatorHeartbeat::decode(record.payload) {
                        let key = OperatorKey::new(tenant, id, &heartbeat.instance);
                        left.extend(self.lock().heartbeat(key, &heartbeat, seen));
                    }
                }
                ROSTER_SCHEMA => self.lock().renew_roster(tenant, id, seen),
                _ => {}
            }
            Ok::<_, DecodeError>(())
        });
        if let Err(error) = read {
            tracing::warn!(%error, offset = batch.header.base_offset.0, "skipped malformed records in the operator topic");
        }
        left
    }

    /// Marks instances whose heartbeat has timed out as dead, and returns them.
    pub fn expire(&self, now: Instant) -> Vec<DeadInstance> {
        self.lock().expire(now)
    }

    /// Extends every heartbeat deadline by `pause`, the time for which this node itself was paused.
    pub fn extend_deadlines(&self, pause: Duration) {
        self.lock().extend_deadlines(pause);
    }

    /// The registration of a live operator that `session` may act as, for its process `worker`.
    ///
    /// # Errors
    /// TARGET_NOT_FOUND naming it when it is not registered or not alive;
    /// AUTHORIZATION_DENIED when the token does not cover its type and version.
    pub fn admit(&self, session: &Session, id: &str, worker: &str) -> Result<wire::OperatorRegistration, Error> {
        let mut entries = self.lock();
        let key = |instance: &str| OperatorKey::new(&session.tenant, id, instance);
        // A worker whose name matches no instance acts for any live instance.
        let any = key("");
        let is_known = entries.get(&key(worker)).is_some() || entries.get(&any).is_some_and(|entry| entry.live);
        let is_missing = !is_known && is_named_like_instance(id, worker);
        if is_missing && (entries.is_unlisted(&key(worker)) || may_be_registering(&mut entries, &any, worker)) {
            return Err(not_found("operator", id));
        }
        let is_candidate = |entry: &&Entry| !is_other_version(session, &entry.registration);
        let others = || entries.siblings(&any).map(|(_, entry)| entry).filter(is_candidate);
        // An app's versions share their operator ids, so a sibling says nothing about this process's version.
        if is_missing && others().any(|it| !it.registration.app.is_empty()) {
            let message = format!("the registration of {worker:?} has not reached this node; retry shortly");
            return Err(error(ErrorKind::Overloaded, message));
        }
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
    pub fn confirm_stop(
        &self,
        session: &Session,
        id: &str,
        worker: &str,
        stop: u64,
        topics: &[String],
    ) -> Result<String, Error> {
        let mut entries = self.lock();
        let operator = OperatorKey::new(&session.tenant, id, "");
        let siblings = entries.siblings_mut(&operator);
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
    pub fn confirmations(&self, stop: &wire::OperatorStop) -> wire::StopStatus {
        let entries = self.lock();
        let mut status = wire::StopStatus::default();
        let lease_max = Duration::from_millis(limits::LEASE_MS_MAX.into());
        let concerned = entries.of_tenant(&stop.tenant).filter(|(_, entry)| {
            let may_run = !entry.has_left && entry.last_seen.elapsed() < lease_max;
            let is_held = || entry.live && entry.rig_topics.iter().any(|queue| stop.holds(queue));
            may_run && (entry.registration.operator_type == stop.operator_type || is_held())
        });
        for (key, entry) in concerned {
            if entry.registration.operator_type == stop.operator_type {
                status.topics.extend_from_slice(&entry.rig_topics);
            }
            let list = if entry.confirmed_stop == stop.id { &mut status.confirmed } else { &mut status.unconfirmed };
            list.push(wire::Gateway { operator_id: key.operator_id.clone(), instance: key.instance.clone() });
        }
        status
    }

    /// Records that an admitted operator asks for jobs.
    pub fn note_worker(&self, tenant: &str, operator: &wire::OperatorRegistration, request: &wire::Work) {
        let key = OperatorKey::new(tenant, &operator.operator_id, &operator.instance);
        let mut entries = self.lock();
        let Some(polls) = entries.get_mut(&key).map(|entry| &mut entry.polls) else { return };
        let topic = &request.topic;
        let labels = &request.labels;
        let replays = request.replays();
        if !polls.iter().any(|poll| poll.topic == *topic && poll.labels == *labels && poll.replays == replays) {
            if polls.len() == TOPIC_COUNT_MAX {
                polls.remove(0);
            }
            polls.push(Poll { topic: topic.clone(), labels: labels.clone(), replays });
        }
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

/// The tenant, and the operator id or roster.
fn split_key(key: &[u8]) -> Option<(&str, &str)> {
    std::str::from_utf8(key).ok()?.split_once('/')
}
