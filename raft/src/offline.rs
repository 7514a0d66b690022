//! Offline recovery: reads a stopped replica and, after permanent loss of the quorum, makes it the only member.
//! Also creates the replicas of a restored cluster.
//!
//! ```text
//!   surviving log   ... entry  entry | membership: only this replica | entries added by the caller
//!                                    ^ a term higher than any it has seen
//! ```
//!
//! The log is truncated at the first unreadable entry that must be applied, since no peer is left to repair it.

use std::{collections::BTreeMap, io};

use arqon_proto::{Batch, GroupId, NodeId, Offset, RaftIndex, ReplicaId, Term, limits, wire};
use arqon_storage::{CheckpointKind, Damage, Log, LogPosition, OpenError, ReadError, Store};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use openraft::EntryPayload;
use prost::Message;
use tokio::sync::{oneshot, watch};

use crate::{
    machine::{Machine, StateMachine},
    panic_guard::HaltState,
    store::InstalledSlot,
    types::{
        CommittedLeaderId, Entry, LogId, Membership, ReplicaAt, Vote, from_wire_vote, into_batch, into_entry,
        wire_membership, wire_vote,
    },
};

/// A stopped replica. Its state machine has applied the whole log, committed or not, up to the first unreadable entry.
pub struct OfflineReplica {
    log: Log,
    replica: ReplicaId,
    voters: BTreeMap<ReplicaId, NodeId>,
    damage: Option<Damage>,
}

/// The first state of a group that is restored from a backup.
#[derive(Clone, Debug)]
pub struct Seed {
    /// The position of the state. The log starts after it.
    pub position: LogPosition,
    /// Offset of the next record.
    pub next_offset: Offset,
    /// The group's voters. All of them must get the same seed.
    pub voters: BTreeMap<ReplicaId, NodeId>,
    /// See [`StateMachine::format`].
    pub format: u32,
    /// See [`StateMachine::checkpoint`].
    pub state: Bytes,
}

/// Whether a replica starts from a [`Seed`]. A log that has any state never gets one.
#[derive(Clone, Debug)]
pub enum Seeding {
    /// It may start empty.
    None,
    /// It does not open while its log is empty.
    Required,
    /// An empty log gets this seed, if the replica may be created.
    Ready(Seed),
}

impl Seed {
    /// Gives an empty log this state, as if it had installed a snapshot. Durable on return.
    ///
    /// # Errors
    /// There are no voters, or the disk failed.
    pub async fn install(self, log: &Log) -> io::Result<()> {
        let Self { position, next_offset, voters, format, state } = self;
        let nodes: BTreeMap<_, _> = voters.iter().map(|(id, node)| (id.0, ReplicaAt { node: node.0 })).collect();
        let first_voter = *nodes.keys().next().ok_or_else(|| io::Error::other("a group needs a voter"))?;
        let members = Membership::new(vec![nodes.keys().copied().collect()], nodes).map_err(io::Error::other)?;
        let applied = Some(wire::LogId { term: position.term.0, index: position.index.0 });
        let checkpoint = wire::Checkpoint {
            version: format,
            applied,
            membership_id: applied,
            membership: Some(wire_membership(&members)),
            state,
            next_offset: next_offset.0,
        };
        // No replica may become the leader of the seed's own term.
        log.save_vote(wire_vote(&Vote::new(position.term.0 + 1, first_voter)).encode_to_vec().into()).await?;
        log.install(position, next_offset, vec![(CheckpointKind::Retention, checkpoint.encode_to_vec().into())]).await
    }
}

impl OfflineReplica {
    /// Opens a replica whose log is in `store` and applies the log to `machine`, stopping at the first damaged entry
    /// that would have to be applied.
    ///
    /// # Errors
    /// The log is quarantined or damaged where it cannot be truncated, or the disk failed. Nothing was changed.
    pub fn open(
        store: &Store,
        group: GroupId,
        replica: ReplicaId,
        machine: Box<dyn StateMachine>,
    ) -> Result<Self, OpenError> {
        Self::of(store.open_log(group, replica)?.0, machine)
    }

    /// As [`Self::open`], for an open log on which Raft has stopped.
    ///
    /// # Errors
    /// As there.
    pub fn of(log: Log, machine: Box<dyn StateMachine>) -> Result<Self, OpenError> {
        let group = log.group();
        let replica = log.replica();
        let io = |source| OpenError::Io { what: format!("replica {replica} of group {group}"), source };
        let (readable, _) = watch::channel(crate::machine::Readable::default());
        let mut machine =
            Machine::open(machine, log.clone(), InstalledSlot::default(), readable, HaltState::new(group))
                .map_err(io)?;
        let end = log.last().map_or(0, |last| last.index.0 + 1);
        let mut damage = None;
        loop {
            let next = machine.next_index();
            if next >= end {
                break;
            }
            let batches = match log.entries(RaftIndex(next)..RaftIndex(end), limits::APPEND_SIZE_MAX) {
                Ok(batches) => batches,
                Err(error) => {
                    let covers = |damage: &Damage| (damage.first.0..=damage.last.0).contains(&next);
                    damage =
                        log.damaged().into_iter().find(covers).filter(|_| matches!(error, ReadError::Damaged { .. }));
                    match &damage {
                        None => return Err(io(io::Error::other(error))),
                        // The damage starts before the log start or checkpoint; truncating inside it is impossible.
                        Some(damage) if damage.first.0 < next => {
                            let reason =
                                format!("{} is damaged around entry {next}: {}", damage.location, damage.reason);
                            return Err(OpenError::Quarantined { group, replica, reason });
                        }
                        Some(_) => break,
                    }
                }
            };
            if batches.is_empty() {
                return Err(io(io::Error::other(format!("log has a hole at index {next}"))));
            }
            for batch in batches {
                let entry = into_entry(batch).map_err(|reason| io(io::Error::other(reason)))?;
                machine.apply_entry(&entry).map_err(io)?;
            }
        }
        let members = machine.members();
        let node = |id: u64| Some((ReplicaId(id), NodeId(members.get_node(&id)?.node)));
        let voters = members.voter_ids().filter_map(node).collect();
        Ok(Self { log, replica, voters, damage })
    }

    /// The first unreadable range that would have to be applied. Entries after it are ignored.
    #[must_use]
    pub fn damage(&self) -> Option<&Damage> {
        self.damage.as_ref()
    }

    /// The replicas that vote, by the newest membership in the log.
    #[must_use]
    pub fn voters(&self) -> &BTreeMap<ReplicaId, NodeId> {
        &self.voters
    }

    /// Its Raft id.
    #[must_use]
    pub fn replica(&self) -> ReplicaId {
        self.replica
    }

    /// Offset after the last record that is kept and known to be committed.
    ///
    /// # Errors
    /// The log cannot be read there.
    pub fn committed_offset(&self) -> io::Result<Offset> {
        let Some(committed) = self.log.committed().filter(|at| Some(*at) > self.log.purged()) else {
            return Ok(self.log.log_start());
        };
        if let Some(damage) = self.damage.as_ref().filter(|damage| committed.index >= damage.first) {
            return Ok(damage.first_offset);
        }
        let found = self.log.entries(committed.index..committed.index.next(), 1).map_err(io::Error::other)?;
        Ok(found.first().map_or(self.log.log_start(), |batch| batch.header.next_offset()))
    }

    /// The first retained offset, and the offset after the last retained record, committed or not.
    #[must_use]
    pub fn offsets(&self) -> (Offset, Offset) {
        let end = self.damage.as_ref().map_or(self.log_end(), |damage| damage.first_offset);
        (self.log.log_start(), end)
    }

    /// Offset after the last record in the log, whether it is kept or not.
    #[must_use]
    pub fn log_end(&self) -> Offset {
        self.log.next_offset()
    }

    /// Makes this replica, on `node`, the only member, then appends `entries`. Entries that other replicas have beyond
    /// the end of this log are lost, as are local entries from [`OfflineReplica::damage`] on. Durable on return.
    ///
    /// # Errors
    /// The disk failed.
    pub fn become_only_member(&self, node: NodeId, entries: Vec<Batch>) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let vote = self.log.vote().and_then(|bytes| from_wire_vote(&wire::Vote::decode(bytes).ok()?));
            let last_term = self.log.last().map_or(0, |last| last.term.0);
            let term = vote.map_or(0, |vote| vote.leader_id.term).max(last_term) + 1;
            let id = self.replica.0;
            self.log.save_vote(wire_vote(&Vote::new_committed(term, id)).encode_to_vec().into()).await?;
            if let Some(damage) = &self.damage {
                self.log.truncate_from(damage.first).await?;
            }
            let index = self.log.last().map_or(0, |last| last.index.0 + 1);
            let nodes = BTreeMap::from([(id, ReplicaAt { node: node.0 })]);
            let members = Membership::new(vec![[id].into()], nodes).map_err(io::Error::other)?;
            let log_id = LogId::new(CommittedLeaderId::new(term), index);
            let mut batches = vec![into_batch(Entry { log_id, payload: EntryPayload::Membership(members) })];
            for (at, mut batch) in (index + 1..).zip(entries) {
                (batch.header.term, batch.header.index) = (Term(term), RaftIndex(at));
                batches.push(batch);
            }
            let (done, flushed) = oneshot::channel();
            // The receiver is awaited below.
            let on_flushed = Box::new(move |result| drop(done.send(result)));
            self.log.append(batches, on_flushed).map_err(io::Error::other)?;
            flushed.await.unwrap_or_else(|_| Err(io::Error::other("the log was closed")))
        })
    }
}
