//! Compatibility tests: votes, checkpoints and Raft entries written by earlier versions must stay readable.
//!
//! A new format gets new fixture files. `ARQON_WRITE_FIXTURES=1` writes missing files and never changes existing ones.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::PathBuf,
    sync::{Arc, Mutex},
};

use arqon_proto::{Batch, DecodeError, GroupId, NodeId, Offset, RaftIndex, ReplicaId, Term, wire};
use arqon_storage::{CheckpointKind, Identity, Log, LogPosition, MemoryDisk, Options, Store};
use bytes::{Bytes, BytesMut};
use openraft::{
    EntryPayload,
    impls::leader_id_std,
    storage::{RaftLogReader, RaftLogStorage},
};
use prost::Message;
use tokio::sync::watch;

use crate::{
    machine::{Machine, Readable, StateMachine},
    store::{InstalledSlot, LogStore},
    types::{CommittedLeaderId, Entry, LogId, Membership, ReplicaAt, Vote, into_batch, into_entry, wire_membership},
};

/// A state machine whose state is the bytes it was last restored from.
#[derive(Clone, Default)]
struct OpaqueState(Arc<Mutex<Vec<u8>>>);

impl StateMachine for OpaqueState {
    fn apply(&mut self, _batch: &Batch) -> Result<Bytes, DecodeError> {
        Ok(Bytes::new())
    }

    fn checkpoint(&self) -> Bytes {
        self.0.lock().unwrap().clone().into()
    }

    fn restore(&mut self, state: &[u8]) -> Result<(), DecodeError> {
        *self.0.lock().unwrap() = state.to_vec();
        Ok(())
    }

    fn fresh(&self) -> Box<dyn StateMachine> {
        Box::new(Self::default())
    }
}

/// Reads the fixture `name`. `encoded` is what the current version writes for it.
fn fixture(name: &str, encoded: &[u8]) -> Bytes {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("fixtures").join(name);
    if !path.exists() && std::env::var_os("ARQON_WRITE_FIXTURES").is_some() {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, encoded).unwrap();
    }
    fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display())).into()
}

fn open() -> (Store, Log) {
    let identity = Identity { cluster: "test".into(), node: NodeId(1) };
    let store = Store::open_on(Arc::new(MemoryDisk::new()), identity, Options::default()).unwrap();
    let (log, _) = store.open_log(GroupId(1), ReplicaId(1)).unwrap();
    (store, log)
}

/// A joint configuration with one learner.
fn membership() -> Membership {
    let nodes: BTreeMap<u64, ReplicaAt> = (1..=5).map(|replica| (replica, ReplicaAt { node: replica + 10 })).collect();
    Membership::new(vec![BTreeSet::from([1, 2, 3]), BTreeSet::from([2, 3, 4])], nodes).unwrap()
}

#[tokio::test]
async fn vote_format_is_unchanged() {
    let (_store, log) = open();
    let mut store = LogStore::new(log.clone(), InstalledSlot::default(), true, Arc::default());
    let vote = Vote { leader_id: leader_id_std::LeaderId { term: 3, voted_for: 8 }, committed: true };
    store.save_vote(&vote).await.unwrap();
    let bytes = fixture("vote-v1.bin", &log.vote().unwrap());
    assert_eq!(log.vote(), Some(bytes.clone()));
    log.save_vote(Bytes::new()).await.unwrap();
    log.save_vote(bytes).await.unwrap();
    assert_eq!(store.read_vote().await.unwrap(), Some(vote));
}

#[tokio::test]
async fn checkpoint_format_is_unchanged() {
    let state = Bytes::from_static(b"what the state machine said");
    let encoded = wire::Checkpoint {
        version: 1,
        applied: Some(wire::LogId { term: 4, index: 90 }),
        membership_id: Some(wire::LogId { term: 2, index: 40 }),
        membership: Some(wire_membership(&membership())),
        state: state.clone(),
        next_offset: 77,
    };
    let bytes = fixture("checkpoint-v1.bin", &encoded.encode_to_vec());
    let (_store, log) = open();
    let checkpoints = vec![(CheckpointKind::Retention, bytes.clone())];
    log.install(LogPosition::new(4, 90), Offset(77), checkpoints).await.unwrap();
    let opaque = OpaqueState::default();
    let (readable, published) = watch::channel(Readable::default());
    let halt = crate::panic_guard::HaltState::new(log.group());
    let mut machine = Machine::open(Box::new(opaque.clone()), log, InstalledSlot::default(), readable, halt).unwrap();
    assert_eq!(opaque.checkpoint(), state);
    assert_eq!((machine.next_index(), machine.members()), (91, &membership()));
    let expected = Readable { index: Some(RaftIndex(90)), term: Term(4), next_offset: Offset(77), may_serve: true };
    assert_eq!(*published.borrow(), expected);
    assert_eq!(machine.encode_checkpoint().unwrap(), bytes);
}

#[test]
fn raft_entry_format_is_unchanged() {
    let membership = EntryPayload::Membership(membership());
    for (name, payload) in [("entry-v1-blank.bin", EntryPayload::Blank), ("entry-v1-membership.bin", membership)] {
        let log_id = LogId::new(CommittedLeaderId::new(7), 9);
        let mut encoded = BytesMut::new();
        into_batch(Entry { log_id, payload: payload.clone() }).encode_into(&mut encoded);
        let mut bytes = fixture(name, &encoded);
        assert_eq!(bytes, encoded, "{name}");
        let read = into_entry(Batch::split_from(&mut bytes).unwrap()).unwrap();
        assert_eq!((read.log_id, read.payload), (log_id, payload), "{name}");
    }
}
