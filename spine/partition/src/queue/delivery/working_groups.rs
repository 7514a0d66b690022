//! Which groups have live workers, as far as a partition's leader knows.
//!
//! The first group of a partition enters its state with its first job. Until then only its requests show that it exists.

use std::{collections::BTreeMap, time::Duration};

use antidote::{Mutex, MutexGuard};
use arqon_proto::{Term, limits};
use tokio::time::Instant;

use crate::{Replica, queue::requests::REPOLL_TIME};

/// How long the workers of other groups may take to find a new leader after the first worker has.
const ARRIVAL_TIME: Duration = Duration::from_secs(5);
/// Beyond this many groups, those that are no longer asking are forgotten.
const GROUP_COUNT_MAX: usize = 2 * limits::QUEUE_GROUP_COUNT_MAX;

/// The requests for live jobs in the current term.
#[derive(Default)]
pub(crate) struct WorkingGroups(Mutex<Requests>);

#[derive(Default)]
struct Requests {
    term: Option<Term>,
    first_asked_at: Option<Instant>,
    by_group: BTreeMap<String, Polls>,
    /// The group that the next grant may create.
    first_group: Option<FirstGroup>,
}

struct FirstGroup {
    name: String,
    /// False while the other partitions are being asked.
    is_confirmed: bool,
}

#[derive(Default)]
struct Polls {
    open_count: usize,
    last_ended_at: Option<Instant>,
}

impl Polls {
    fn are_recent(&self) -> bool {
        self.open_count > 0 || self.last_ended_at.is_some_and(|at| at.elapsed() < REPOLL_TIME)
    }
}

/// Counts as a live worker of its group until shortly after it is dropped.
pub(crate) struct OpenPoll<'a> {
    groups: &'a WorkingGroups,
    group: String,
    term: Option<Term>,
}

impl Drop for OpenPoll<'_> {
    fn drop(&mut self) {
        let mut requests = self.groups.0.lock();
        if requests.term == self.term
            && let Some(polls) = requests.by_group.get_mut(&self.group)
        {
            polls.open_count = polls.open_count.saturating_sub(1);
            polls.last_ended_at = Some(Instant::now());
        }
    }
}

impl WorkingGroups {
    fn lock(&self, replica: &Replica) -> MutexGuard<'_, Requests> {
        let term = Some(replica.status.borrow().term);
        let mut requests = self.0.lock();
        if requests.term < term {
            *requests = Requests { term, ..Requests::default() };
        }
        requests
    }

    /// Records a request for live jobs. `has_queue` says whether its group is in the partition's state.
    pub(crate) fn open_poll(&self, replica: &Replica, group: &str, has_queue: bool) -> OpenPoll<'_> {
        let mut requests = self.lock(replica);
        requests.first_asked_at.get_or_insert_with(Instant::now);
        let was_working = requests.by_group.get(group).is_some_and(Polls::are_recent);
        requests.first_group.take_if(|first| first.name == group && (has_queue || !was_working));
        if let Some(polls) = requests.by_group.get_mut(group) {
            polls.open_count += 1;
        } else {
            if requests.by_group.len() >= GROUP_COUNT_MAX {
                requests.by_group.retain(|_, polls| polls.are_recent());
            }
            requests.by_group.insert(group.to_owned(), Polls { open_count: 1, last_ended_at: None });
        }
        OpenPoll { groups: self, group: group.to_owned(), term: requests.term }
    }

    /// Records that this leader has created `group`, which therefore has no workers that are yet to arrive.
    pub(crate) fn record_creation(&self, replica: &Replica, group: &str) {
        let mut requests = self.lock(replica);
        requests.first_group.take_if(|first| first.name == group);
        requests.by_group.entry(group.to_owned()).or_default();
    }

    pub(crate) fn is_first(&self, replica: &Replica, group: &str) -> bool {
        self.lock(replica).first_group.as_ref().is_some_and(|first| first.is_confirmed && first.name == group)
    }

    /// Makes `group` the first one. Until that is confirmed, it only counts as working.
    pub(crate) fn set_first(&self, replica: &Replica, group: &str, is_confirmed: bool) {
        self.lock(replica).first_group = Some(FirstGroup { name: group.to_owned(), is_confirmed });
    }

    pub(crate) fn withdraw_first(&self, replica: &Replica, group: &str) {
        self.lock(replica).first_group.take_if(|first| first.name == group);
    }

    /// The groups that hold leases or ask for jobs, or whose workers may not have found this leader yet. Groups that wait
    /// to be created are left out. Takes the state lock.
    pub(crate) fn list(&self, replica: &Replica) -> Vec<String> {
        let mut has_leases = BTreeMap::new();
        for (group, queue) in replica.machine.lock().state.live_queues() {
            has_leases.insert(group.to_owned(), queue.leases().iter().next().is_some());
        }
        let requests = self.lock(replica);
        if let Some(first) = &requests.first_group {
            has_leases.entry(first.name.clone()).or_default();
        }
        let is_new_leader = requests.first_asked_at.is_some_and(|at| at.elapsed() < ARRIVAL_TIME);
        let is_asking = |group: &String| requests.by_group.get(group).map_or(is_new_leader, Polls::are_recent);
        has_leases.retain(|group, has_leases| *has_leases || is_asking(group));
        has_leases.into_keys().collect()
    }
}
