//! Shared test support: a small state machine, batches, and an in-process node.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use arqon_proto::{
    Batch, BatchBuilder, BatchKind, Compression, DecodeError, GroupId, NodeId, Offset, Record, ReplicaId,
};
use arqon_raft::{
    Group, GroupSpec, Host, HostOptions, OpenError, PeerTls, Proposal, ProposeError, Seeding, StateMachine,
};
use arqon_storage::Store;
use bytes::Bytes;
use futures_util::future::select_all;
use tokio::{net::TcpListener, time::timeout};

pub const GROUP: GroupId = GroupId(7);
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// Remembers the sizes of the records that it applied, in order.
#[derive(Clone, Default)]
pub struct Sizes(pub Arc<Mutex<Vec<u8>>>);

/// A record of this size makes the checkpoint larger than a peer frame.
#[allow(dead_code, reason = "only one test uses a large state")]
pub const LARGE: u8 = 255;

/// A control entry that only a newer version knows.
pub const NEWER: &[u8] = b"newer";

impl StateMachine for Sizes {
    fn apply(&mut self, batch: &Batch) -> Result<Bytes, DecodeError> {
        if batch.header.kind == BatchKind::Control && batch.records == NEWER {
            return Err(DecodeError::Unknown { what: "entry" });
        }
        let mut sizes = self.0.lock().unwrap();
        sizes.push(batch.header.records_size as u8);
        Ok(Bytes::from(vec![sizes.len() as u8]))
    }

    fn checkpoint(&self) -> Bytes {
        let mut state = self.0.lock().unwrap().clone();
        if state.contains(&LARGE) {
            // `resize` would take a second in a development build.
            state.append(&mut vec![0; 40 << 20]);
        }
        state.into()
    }

    fn restore(&mut self, state: &[u8]) -> Result<(), DecodeError> {
        // No record is empty.
        *self.0.lock().unwrap() = state.iter().copied().take_while(|size| *size > 0).collect();
        Ok(())
    }

    fn fresh(&self) -> Box<dyn StateMachine> {
        Box::new(Self::default())
    }
}

pub struct Node {
    pub host: Host,
    pub group: Group,
    #[expect(dead_code, reason = "not every test looks at the applied state")]
    pub applied: Sizes,
}

/// The id of a group's initial replica on node `id`.
pub fn first_replica(id: u64) -> ReplicaId {
    ReplicaId(100 + id)
}

/// Starts node `id` with a replica of the one group; `addresses` are those of all nodes.
pub async fn open_node(
    id: u64,
    replica: ReplicaId,
    addresses: &[(NodeId, String)],
    store: Store,
    peer_listener: TcpListener,
    tls: Option<PeerTls>,
) -> Result<Node, OpenError> {
    let options = HostOptions {
        node: NodeId(id),
        cluster: "test".into(),
        secret: vec![1; 32],
        alternate_secret: None,
        tls,
        peer_listener,
    };
    let host = Host::start(options, store);
    host.set_peers(addresses.to_vec());
    let applied = Sizes::default();
    match open_group(&host, GROUP, id, replica, addresses, applied.clone()).await {
        Ok(group) => Ok(Node { host, group, applied }),
        Err(error) => {
            host.shutdown().await;
            Err(error)
        }
    }
}

/// Opens a replica on node `id`. The group's leader adds replicas other than the initial ones.
pub async fn open_group(
    host: &Host,
    group: GroupId,
    id: u64,
    replica: ReplicaId,
    addresses: &[(NodeId, String)],
    machine: Sizes,
) -> Result<Group, OpenError> {
    let is_initial = replica == first_replica(id);
    let all = addresses.iter().map(|(node, _)| (first_replica(node.0), *node));
    let spec = GroupSpec {
        group,
        replica,
        initial: if is_initial { all.collect() } else { Vec::new() },
        nodes: addresses.iter().map(|(node, _)| *node).collect(),
        may_create: true,
        seed: Seeding::None,
        first: is_initial && id == 1,
        followers_act: false,
        owner: "test".to_owned(),
    };
    host.open(spec, Box::new(machine)).await
}

/// A batch of one record.
pub fn batch(payload: Vec<u8>) -> Batch {
    let mut builder = BatchBuilder::new();
    builder.push(&Record { payload: payload.into(), ..Default::default() }).unwrap();
    builder.build(Compression::None, None)
}

/// Proposes `batch` to the leader among `replicas`. A busy machine can stall a leader past its lease at any time, so this
/// follows the leader, as a client does.
pub async fn propose_to_leader<'a>(
    replicas: impl IntoIterator<Item = &'a Group>,
    batch: Batch,
) -> (&'a Group, Proposal) {
    let replicas: Vec<_> = replicas.into_iter().collect();
    let proposing = async {
        loop {
            let ready = replicas.iter().map(|&group| {
                Box::pin(async move {
                    group.watch().wait_for(|status| status.ready).await.unwrap();
                    group
                })
            });
            let (leader, ..) = select_all(ready).await;
            match leader.propose(leader.status().term, batch.clone()).await {
                // Nothing was appended.
                Err(ProposeError::NotLeader { .. }) => {}
                proposal => return (leader, proposal.unwrap()),
            }
        }
    };
    timeout(TIMEOUT, proposing).await.expect("a leader")
}

/// All payloads readable on a replica, in offset order.
pub fn payloads(group: &Group) -> Vec<Bytes> {
    let through = group.readable().borrow().index.unwrap();
    let mut next = group.log().log_start();
    let mut out = Vec::new();
    loop {
        let batches = group.log().read_data(next, through, 1 << 20).unwrap();
        let Some(last) = batches.last() else { return out };
        assert_eq!(batches[0].header.base_offset, next, "no gap between reads");
        next = last.header.next_offset();
        assert_eq!(next, Offset(last.header.base_offset.0 + 1));
        out.extend(batches.iter().map(|batch| batch.records.slice(32..)));
    }
}
