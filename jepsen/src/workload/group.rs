//! A consumer group whose members join, leave, crash and stall, and share no state except through the broker.
//!
//! The members use the wire protocol directly, so that one can keep working in an expired epoch. Its commits must then
//! have no effect.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::wire::{self, frame::Body};
use arqon_queue_checks::ProgressDeadline;
use arqon_sdk::Client;
use bytes::Bytes;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use tokio::{task::JoinSet, time::sleep};

use super::{
    GROUP_TOPIC, Shared, append,
    drain::{drain_all, read_leaders},
    finish, key,
};
use crate::{check::CONVERGE_SECONDS_MAX, history::Line};

/// More members than partitions, so that some are idle until others leave.
const MEMBER_COUNT: u64 = 5;
const GROUP: &str = "jepsen";
const SESSION: Duration = Duration::from_secs(2);
/// Maximum fetch size, in bytes.
const FETCH_SIZE: u32 = 64 << 10;
const PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// What a member does after a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Behavior {
    GoOn,
    /// Disappears without leaving the group, and is replaced by a new member.
    Die,
    Leave,
    /// Stalls until its partitions are reassigned, then keeps reading and commits.
    Stall,
}

impl Behavior {
    fn choose(random: &mut StdRng) -> Self {
        match random.random_range(0..200) {
            0 => Self::Die,
            1 => Self::Leave,
            2..4 => Self::Stall,
            _ => Self::GoOn,
        }
    }
}

/// The members, which run until everything has been read.
pub(super) struct Members {
    tasks: JoinSet<()>,
    state: Arc<GroupState>,
}

/// What the members share.
struct GroupState {
    shared: Arc<Shared>,
    stop: AtomicBool,
    /// Per partition: the highest offset that was committed.
    committed: Vec<Mutex<u64>>,
}

impl GroupState {
    fn committed(&self, partition: u32, offset: u64) {
        let mut known = self.committed[partition as usize].lock();
        *known = offset.max(*known);
    }

    fn offsets(&self) -> impl Iterator<Item = u64> {
        self.committed.iter().map(|known| *known.lock())
    }

    fn has_committed(&self, ends: &[u64]) -> bool {
        self.offsets().zip(ends).all(|(known, end)| known >= *end)
    }
}

/// Starts producers and members.
pub(super) fn start(shared: &Arc<Shared>, tasks: &mut JoinSet<()>) -> Result<Members, arqon_sdk::Error> {
    let partition_count = shared.setup.partition_count;
    let committed = (0..partition_count).map(|_| Mutex::default()).collect();
    let state = Arc::new(GroupState { shared: shared.clone(), stop: AtomicBool::new(false), committed });
    for partition in 0..partition_count {
        append::producers(shared, partition, 1, tasks)?;
    }
    let mut members = JoinSet::new();
    for number in 0..MEMBER_COUNT {
        let random = StdRng::seed_from_u64(shared.setup.seed ^ (number << 40));
        members.spawn(run(state.clone(), shared.setup.client("member")?, random));
    }
    Ok(Members { tasks: members, state })
}

impl Members {
    /// Waits until everything is committed or commits stop advancing, then performs the final read.
    pub(super) async fn finish(mut self, shared: &Arc<Shared>, ends: &[u64]) -> Result<(), super::Error> {
        let mut deadline = ProgressDeadline::new(Duration::from_secs(CONVERGE_SECONDS_MAX));
        let read = read_leaders(shared, GROUP_TOPIC, ends, deadline.at(), false).await?;
        let ends: Vec<u64> = read.iter().map(|partition| partition.end).collect();
        while !self.state.has_committed(&ends) && !deadline.is_expired() {
            sleep(PAUSE).await;
            deadline.observe(self.state.offsets().sum());
        }
        self.state.stop.store(true, Ordering::Release);
        finish(&mut self.tasks).await;
        drain_all(shared, GROUP_TOPIC, &ends).await
    }
}

async fn run(state: Arc<GroupState>, client: Client, mut random: StdRng) {
    while !state.stop.load(Ordering::Acquire) {
        let number = state.shared.history.new_process();
        let id = Bytes::copy_from_slice(&random.random::<[u8; 16]>());
        let member = Member { state: &state, client: &client, number, id, sequence: 0, held: BTreeMap::new() };
        member.live(&mut random).await;
    }
}

/// A partition that a member believes it owns.
struct Part {
    epoch: u64,
    next: u64,
    committed: u64,
    ends: bool,
}

struct Member<'a> {
    state: &'a GroupState,
    client: &'a Client,
    number: u64,
    id: Bytes,
    sequence: u64,
    held: BTreeMap<u32, Part>,
}

impl Member<'_> {
    async fn live(mut self, random: &mut StdRng) {
        let mut is_joining = true;
        while !self.state.stop.load(Ordering::Acquire) {
            let behavior = if is_joining { Behavior::GoOn } else { Behavior::choose(random) };
            match behavior {
                Behavior::Die => return,
                Behavior::Stall => {
                    sleep(SESSION * 2).await;
                    self.read().await;
                }
                Behavior::GoOn | Behavior::Leave => {}
            }
            match self.sync(is_joining, behavior == Behavior::Leave).await {
                Some(true) => is_joining = false,
                Some(false) => return,
                None => sleep(RETRY_PAUSE).await,
            }
            if !self.read().await {
                sleep(PAUSE).await;
            }
        }
        // Leave explicitly, so that the others need not wait for the session to expire.
        self.sync(false, true).await;
    }

    /// Commits offsets and fetches the assignment. Returns whether the member is still in the group, or `None` without
    /// a response.
    async fn sync(&mut self, joining: bool, leaving: bool) -> Option<bool> {
        self.sequence += 1;
        let due = self.held.iter().filter(|(_, part)| part.next > part.committed);
        let sent: Vec<(u32, u64, u64)> = due.map(|(partition, part)| (*partition, part.epoch, part.next)).collect();
        let commit = |(partition, epoch, offset): &(u32, u64, u64)| wire::ConsumerCommit {
            partition: *partition,
            epoch: *epoch,
            position: Some(wire::ConsumerPosition { offset: *offset, ..Default::default() }),
            ..Default::default()
        };
        let returned = self.held.iter().filter(|(_, part)| part.ends);
        let returned =
            returned.map(|(partition, part)| wire::ConsumerPartition { partition: *partition, epoch: part.epoch });
        let sync = wire::ConsumerSync {
            topic: GROUP_TOPIC.to_owned(),
            group: GROUP.to_owned(),
            member: self.id.clone(),
            session_ms: SESSION.as_millis() as u32,
            joining,
            client: format!("member-{}", self.number),
            sequence: self.sequence,
            commits: sent.iter().map(commit).collect(),
            returned: returned.collect(),
            leaving,
            ..Default::default()
        };
        let Ok((Body::ConsumerAssignment(assignment), _)) =
            self.client.request(Body::ConsumerSync(Box::new(sync)), Vec::new()).await
        else {
            return None;
        };
        if assignment.expired {
            return Some(false);
        }
        for (partition, epoch, offset) in
            sent.into_iter().filter(|(partition, ..)| !assignment.refused.contains(partition))
        {
            self.record("group-commits", partition, epoch, offset);
            self.state.committed(partition, offset);
            if let Some(part) = self.held.get_mut(&partition) {
                part.committed = offset;
            }
        }
        if leaving {
            return Some(false);
        }
        self.take_over(assignment.shares);
        Some(true)
    }

    fn take_over(&mut self, shares: Vec<wire::ConsumerShare>) {
        let is_ours = |partition: &u32, part: &Part| {
            shares.iter().any(|share| share.partition == *partition && share.epoch == part.epoch)
        };
        self.held.retain(|partition, part| is_ours(partition, part));
        for wire::ConsumerShare { partition, epoch, ends, committed, .. } in shares {
            if let Some(part) = self.held.get_mut(&partition) {
                part.ends = ends;
                continue;
            }
            let begin = committed.map_or(0, |committed| committed.offset);
            self.record("group-begins", partition, epoch, begin);
            self.held.insert(partition, Part { epoch, next: begin, committed: begin, ends });
        }
    }

    /// Fetches from each assigned partition. Returns whether any had records.
    async fn read(&mut self) -> bool {
        let mut has_read = Vec::new();
        for (partition, part) in self.held.iter_mut().filter(|(_, part)| !part.ends) {
            let fetch = wire::Fetch {
                topic: GROUP_TOPIC.to_owned(),
                partition: *partition,
                offset: part.next,
                bytes_max: FETCH_SIZE,
                ..Default::default()
            };
            let Ok(fetched) = self.client.fetch_raw(fetch).await else { continue };
            if let Some(last) = fetched.batches.last() {
                part.next = last.header.next_offset().0;
                has_read.push((*partition, part.epoch, part.next));
            }
        }
        for (partition, epoch, offset) in &has_read {
            self.record("group-reads", *partition, *epoch, *offset);
        }
        !has_read.is_empty()
    }

    fn record(&self, f: &str, partition: u32, epoch: u64, offset: u64) {
        let line = Line::group(f, &key(GROUP_TOPIC, partition), self.number, epoch, offset);
        self.state.shared.history.record(line);
    }
}
