//! The operator instances, indexed by tenant, operator id and roster.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use arqon_proto::wire;
use tokio::time::Instant;

use super::{DeadInstance, EXPIRY, Observation, OperatorKey};

const WAITS_FOR_SIZE_MAX: usize = 200;

/// Instances that stay listed after they have expired or left. Those silent the longest are forgotten first.
pub(super) const DEAD_COUNT_MAX: usize = 10_000;
/// A running operator registers again well within this time.
const UNLISTED_TIME: Duration = Duration::from_secs(120);

/// The registration and liveness of one operator instance.
pub(super) struct Entry {
    pub registration: wire::OperatorRegistration,
    /// Whether it may take work. Only [`Registry`] changes it, to keep its counts.
    pub live: bool,
    /// It has said that it shuts down.
    pub has_left: bool,
    /// The id of the emergency stop that it has confirmed to this node; 0 for none.
    pub confirmed_stop: u64,
    /// The exclusive queues that it watches stops for.
    pub rig_topics: Vec<String>,
    pub first_seen: Instant,
    pub last_seen: Instant,
    pub last_heartbeat_ms: u64,
    /// As of the last heartbeat.
    pub running_jobs: u32,
    pub waits_for: String,
    /// The different ways in which it has asked this node for jobs, oldest first.
    pub polls: Vec<Poll>,
    /// When each worker that is named like an instance, but matches none, first asked to act for this operator.
    pub unmatched: BTreeMap<String, Instant>,
    roster: Option<String>,
}

/// How a worker asks for jobs.
#[derive(Debug)]
pub(super) struct Poll {
    pub topic: String,
    pub labels: Vec<String>,
    pub replays: wire::WorkReplays,
}

#[derive(Default)]
pub(super) struct Registry {
    /// The instances of a tenant, and those of an operator, are adjacent.
    entries: BTreeMap<OperatorKey, Entry>,
    /// By tenant and name. None is empty.
    rosters: BTreeMap<(String, String), BTreeSet<OperatorKey>>,
    /// By tenant. None is 0.
    live_counts: BTreeMap<String, usize>,
    /// Expired instances that are no longer listed. If only this node was cut off, their heartbeats arrive late, and
    /// nothing tells them to register again.
    unlisted: BTreeMap<OperatorKey, Entry>,
}

impl Registry {
    pub(super) fn get(&self, key: &OperatorKey) -> Option<&Entry> {
        self.entries.get(key)
    }

    pub(super) fn get_mut(&mut self, key: &OperatorKey) -> Option<&mut Entry> {
        self.entries.get_mut(key)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&OperatorKey, &Entry)> {
        self.entries.iter()
    }

    /// The instances of a tenant, by operator id and name.
    pub(super) fn of_tenant(&self, tenant: &str) -> impl Iterator<Item = (&OperatorKey, &Entry)> {
        self.entries.range(OperatorKey::new(tenant, "", "")..).take_while(move |(key, _)| key.tenant == tenant)
    }

    /// All instances of the operator that `key` belongs to.
    pub(super) fn siblings(&self, key: &OperatorKey) -> impl Iterator<Item = (&OperatorKey, &Entry)> {
        let first = OperatorKey::new(&key.tenant, &key.operator_id, "");
        self.entries.range(first..).take_while(move |(known, _)| known.is_sibling(key))
    }

    pub(super) fn siblings_mut(&mut self, key: &OperatorKey) -> impl Iterator<Item = (&OperatorKey, &mut Entry)> {
        let first = OperatorKey::new(&key.tenant, &key.operator_id, "");
        self.entries.range_mut(first..).take_while(move |(known, _)| known.is_sibling(key))
    }

    pub(super) fn roster(&self, tenant: &str, name: &str) -> Option<&BTreeSet<OperatorKey>> {
        self.rosters.get(&(tenant.to_owned(), name.to_owned()))
    }

    pub(super) fn live_count_of(&self, tenant: &str) -> usize {
        self.live_counts.get(tenant).copied().unwrap_or(0)
    }

    pub(super) fn live_count(&self) -> usize {
        self.live_counts.values().sum()
    }

    pub(super) fn register(
        &mut self,
        key: &OperatorKey,
        registration: wire::OperatorRegistration,
        roster: Option<&str>,
        seen: Observation,
    ) {
        self.unlisted.remove(key);
        if let Some(entry) = self.entries.get_mut(key) {
            // Operators periodically send a registration in place of a heartbeat.
            if !entry.live || entry.registration != registration {
                entry.polls.clear();
            }
            if !entry.live {
                entry.running_jobs = 0;
                entry.waits_for.clear();
            }
            entry.registration = registration;
            entry.has_left = false;
            entry.last_seen = seen.at;
            entry.last_heartbeat_ms = seen.time_ms;
        } else {
            // The new instance replaces dead instances of the same operator.
            let dead = self.siblings(key).filter(|(_, entry)| !entry.live);
            let dead: Vec<_> = dead.map(|(key, _)| key.clone()).collect();
            dead.iter().for_each(|key| self.forget(key));
            self.entries.insert(key.clone(), Entry::new(registration, seen));
        }
        self.set_live(key, seen.is_fresh);
        self.set_roster(key, roster);
    }

    /// Returns the instance if it was live and has just left.
    pub(super) fn heartbeat(
        &mut self,
        key: OperatorKey,
        heartbeat: &wire::OperatorHeartbeat,
        seen: Observation,
    ) -> Option<DeadInstance> {
        if heartbeat.leaving {
            self.unlisted.remove(&key);
        } else if seen.is_fresh {
            self.relist(&key);
        }
        let entry = self.entries.get_mut(&key)?;
        let was_live = entry.live;
        entry.renew(seen);
        entry.has_left = heartbeat.leaving;
        entry.running_jobs = heartbeat.running_jobs;
        entry.waits_for = heartbeat.waits_for.chars().filter(char::is_ascii_graphic).take(WAITS_FOR_SIZE_MAX).collect();
        self.set_live(&key, seen.is_fresh && !heartbeat.leaving);
        if heartbeat.leaving {
            self.set_roster(&key, None);
        }
        (was_live && heartbeat.leaving).then(|| self.retire(key))
    }

    /// Applies a heartbeat to all instances of a roster.
    pub(super) fn renew_roster(&mut self, tenant: &str, name: &str, seen: Observation) {
        if seen.is_fresh {
            let late =
                self.unlisted.iter().filter(|(key, it)| it.roster.as_deref() == Some(name) && key.tenant == tenant);
            let late: Vec<_> = late.map(|(key, _)| key.clone()).collect();
            late.iter().for_each(|key| self.relist(key));
        }
        let mut changed = Vec::new();
        for key in self.rosters.get(&(tenant.to_owned(), name.to_owned())).into_iter().flatten() {
            let Some(entry) = self.entries.get_mut(key) else { continue };
            entry.renew(seen);
            if entry.live != seen.is_fresh {
                changed.push(key.clone());
            }
        }
        changed.iter().for_each(|key| self.set_live(key, seen.is_fresh));
    }

    pub(super) fn expire(&mut self, now: Instant) -> Vec<DeadInstance> {
        self.unlisted.retain(|_, entry| now.saturating_duration_since(entry.last_seen) < UNLISTED_TIME);
        let silent =
            self.iter().filter(|(_, entry)| entry.live && now.saturating_duration_since(entry.last_seen) >= EXPIRY);
        let silent: Vec<_> = silent.map(|(key, _)| key.clone()).collect();
        silent.iter().for_each(|key| self.set_live(key, false));
        let expired = silent.into_iter().map(|key| self.retire(key)).collect();
        if self.entries.len() > self.live_count() + DEAD_COUNT_MAX {
            let dead = self.iter().filter(|(_, entry)| !entry.live);
            let mut dead: Vec<_> = dead.map(|(key, entry)| (entry.last_seen, key.clone())).collect();
            dead.sort_unstable();
            dead.iter().rev().skip(DEAD_COUNT_MAX).for_each(|(_, key)| self.forget(key));
        }
        expired
    }

    pub(super) fn extend_deadlines(&mut self, pause: Duration) {
        for entry in self.entries.values_mut() {
            entry.last_seen += pause;
        }
    }

    /// A dead instance stays listed only while its operator has no live one.
    fn retire(&mut self, key: OperatorKey) -> DeadInstance {
        let others = self.siblings(&key).filter(|(_, entry)| entry.live);
        let others: Vec<_> = others.map(|(other, _)| other.instance.clone()).collect();
        if !others.is_empty() {
            self.forget(&key);
        }
        DeadInstance { key, others }
    }

    /// Removes a dead instance.
    fn forget(&mut self, key: &OperatorKey) {
        let roster = self.entries.get(key).and_then(|entry| entry.roster.clone());
        self.set_roster(key, None);
        if let Some(entry) = self.entries.remove(key)
            && !entry.has_left
            && self.unlisted.len() < DEAD_COUNT_MAX
        {
            self.unlisted.insert(key.clone(), Entry { roster, ..entry });
        }
    }

    fn relist(&mut self, key: &OperatorKey) {
        let Some(mut entry) = self.unlisted.remove(key) else { return };
        let roster = entry.roster.take();
        self.entries.insert(key.clone(), entry);
        self.set_roster(key, roster.as_deref());
    }

    pub(super) fn is_unlisted(&self, key: &OperatorKey) -> bool {
        self.unlisted.contains_key(key)
    }

    fn set_live(&mut self, key: &OperatorKey, live: bool) {
        let Some(entry) = self.entries.get_mut(key).filter(|entry| entry.live != live) else { return };
        entry.live = live;
        let count = self.live_counts.entry(key.tenant.clone()).or_default();
        *count = if live { *count + 1 } else { *count - 1 };
        if *count == 0 {
            self.live_counts.remove(&key.tenant);
        }
    }

    fn set_roster(&mut self, key: &OperatorKey, name: Option<&str>) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        if let Some(before) = std::mem::replace(&mut entry.roster, name.map(str::to_owned)) {
            let before = (key.tenant.clone(), before);
            if self.rosters.get_mut(&before).is_some_and(|members| members.remove(key) && members.is_empty()) {
                self.rosters.remove(&before);
            }
        }
        if let Some(name) = name {
            self.rosters.entry((key.tenant.clone(), name.to_owned())).or_default().insert(key.clone());
        }
    }
}

impl Entry {
    fn new(registration: wire::OperatorRegistration, seen: Observation) -> Self {
        Self {
            registration,
            live: false,
            has_left: false,
            confirmed_stop: 0,
            rig_topics: Vec::new(),
            first_seen: seen.at,
            last_seen: seen.at,
            last_heartbeat_ms: seen.time_ms,
            running_jobs: 0,
            waits_for: String::new(),
            polls: Vec::new(),
            unmatched: BTreeMap::new(),
            roster: None,
        }
    }

    fn renew(&mut self, seen: Observation) {
        self.last_seen = self.last_seen.max(seen.at);
        self.last_heartbeat_ms = seen.time_ms;
    }
}
