//! Power loss under load: every acknowledged batch must survive, exactly once and in order.
//!
//! Three nodes accept writes. Power is cut on all of them, or only on the leader, while batches are partly flushed and
//! partly replicated. Unsynced data is lost or torn, depending on the seed. A leader that replicated before its own
//! fsync and then restarts must not reuse those log positions. With small segments, the log rolls every few batches, so
//! power is also cut during rolls.
//!
//! `ARQON_SEED=N cargo test -p arqon-raft --test raft power` replays one seed.

use std::sync::Arc;

use arqon_proto::{NodeId, Offset};
use arqon_raft::{Applied, Group, ProposeError};
use arqon_storage::{Disk, Identity, MemoryDisk, Options, Store};
use bytes::Bytes;
use tokio::{
    net::TcpListener,
    runtime::{Builder, Runtime},
    sync::watch,
    time::timeout,
};

use crate::support::{GROUP, Node, TIMEOUT, batch, first_replica, open_node, payloads, propose_to_leader};

/// A node with its own runtime, so that it can be dropped at any point.
struct Machine {
    runtime: Runtime,
    node: Node,
}

struct Cluster {
    options: Options,
    addresses: Vec<(NodeId, String)>,
    disks: Vec<MemoryDisk>,
    machines: Vec<Option<Machine>>,
}

type Acknowledged = watch::Sender<Vec<(Offset, Bytes)>>;

impl Cluster {
    async fn start(options: Options) -> Self {
        let addresses = (1..=3).map(|id| (NodeId(id), String::new())).collect();
        let disks = (0..3).map(|_| MemoryDisk::new()).collect();
        let mut cluster = Self { options, addresses, disks, machines: vec![None, None, None] };
        for at in 0..3 {
            cluster.power_on(at).await;
        }
        cluster
    }

    async fn power_on(&mut self, at: usize) {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        // Use a new port: tasks of the previous run may still hold the old one.
        let bound = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        bound.set_nonblocking(true).unwrap();
        self.addresses[at].1 = bound.local_addr().unwrap().to_string();
        for machine in self.machines.iter().flatten() {
            machine.node.host.set_peers(self.addresses.clone());
        }
        let disk = self.disks[at].clone();
        let options = self.options.clone();
        let addresses = self.addresses.clone();
        let opening = runtime.spawn(async move {
            let id = at as u64 + 1;
            let identity = Identity { cluster: "test".into(), node: NodeId(id) };
            let store = Store::open_on(Arc::new(disk), identity, options).unwrap();
            let bound = TcpListener::from_std(bound).unwrap();
            open_node(id, first_replica(id), &addresses, store, bound, None).await.unwrap()
        });
        let node = opening.await.unwrap();
        self.machines[at] = Some(Machine { runtime, node });
    }

    fn power_off(&mut self, at: usize, seed: u64) {
        self.disks[at] = self.disks[at].cut(seed);
        let Machine { runtime, node } = self.machines[at].take().unwrap();
        drop(node);
        runtime.shutdown_background();
    }

    /// Number of segments in a replica's log.
    fn segment_count(&self, at: usize) -> usize {
        let names = self.disks[at].list(&format!("logs/{GROUP}-{}", first_replica(at as u64 + 1))).unwrap();
        names.iter().filter(|name| name.ends_with(".seg")).count()
    }

    async fn leader(&self) -> usize {
        let ready = self.machines.iter().enumerate().filter_map(|(at, machine)| {
            let mut watch = machine.as_ref()?.node.group.watch();
            Some(Box::pin(async move {
                watch.wait_for(|status| status.ready).await.unwrap();
                at
            }))
        });
        timeout(TIMEOUT, futures_util::future::select_all(ready)).await.expect("a leader").0
    }

    /// Publishes through the leader until a total of `enough` batches are acknowledged, then continues in the
    /// background until the leader is gone.
    async fn load(&self, round: u64, acknowledged: &Acknowledged, enough: usize) -> usize {
        let mut acks = acknowledged.subscribe();
        let loading = async {
            loop {
                let leader = self.leader().await;
                let group = self.machines[leader].as_ref().unwrap().node.group.clone();
                let publisher = tokio::spawn(publish(group, round, acknowledged.clone()));
                tokio::select! {
                    _ = acks.wait_for(|acks| acks.len() >= enough) => return leader,
                    ended = publisher => ended.unwrap(),
                }
            }
        };
        timeout(TIMEOUT, loading).await.expect("acknowledgements in time")
    }

    /// Commits one more batch, and returns the leader that did.
    async fn commit_marker(&self) -> (&Group, Applied) {
        loop {
            let replicas = self.machines.iter().flatten().map(|machine| &machine.node.group);
            let (group, proposal) = propose_to_leader(replicas, batch(b"last".to_vec())).await;
            match proposal.await {
                // The leader was deposed before the commit.
                Err(ProposeError::NotLeader { .. } | ProposeError::UnknownOutcome(_)) => {}
                applied => return (group, applied.unwrap()),
            }
        }
    }

    /// Every replica has every acknowledged payload at its offset, and all replicas agree.
    async fn check(&self, acknowledged: &Acknowledged, seed: u64) {
        let (group, last) = timeout(TIMEOUT, self.commit_marker()).await.expect("the proposal completes in time");
        let expected = payloads(group);
        for (offset, payload) in acknowledged.borrow().iter() {
            let found = expected.get(offset.0 as usize);
            assert_eq!(found, Some(payload), "seed {seed}: acknowledged at offset {offset}");
        }
        for machine in self.machines.iter().flatten() {
            let mut readable = machine.node.group.readable();
            let reached = readable.wait_for(|readable| readable.index >= Some(last.position.index));
            timeout(TIMEOUT, reached).await.expect("convergence in time").unwrap();
            let found = payloads(&machine.node.group);
            assert!(found[..expected.len()] == expected[..], "seed {seed}: replicas differ");
        }
    }
}

/// Publishes until `group` rejects a batch.
async fn publish(group: Group, round: u64, acknowledged: Acknowledged) {
    let term = group.status().term;
    for n in 0u64.. {
        let payload = [&round.to_le_bytes()[..], &n.to_le_bytes(), &vec![n as u8; (n % 700) as usize]].concat();
        let payload = Bytes::from(payload);
        let Ok(proposal) = group.propose(term, batch(payload.to_vec())).await else { return };
        let acknowledged = acknowledged.clone();
        let completion = async move {
            let Ok(applied) = proposal.await else { return };
            acknowledged.send_modify(|acks| acks.push((applied.base_offset, payload)));
        };
        // Await some proposals, so that the load does not outrun the disk.
        if n.is_multiple_of(16) { completion.await } else { drop(tokio::spawn(completion)) }
    }
}

/// Returns the final segment count of each replica's log.
async fn run(seed: u64, options: Options) -> Vec<usize> {
    eprintln!("replay with: ARQON_SEED={seed} cargo test -p arqon-raft --test raft power");
    let mut cluster = Cluster::start(options).await;
    let acknowledged = Acknowledged::default();
    for round in 0..4 {
        let enough = acknowledged.borrow().len() + 40 + (seed as usize * 7 + round as usize * 13) % 100;
        let leader = cluster.load(round, &acknowledged, enough).await;
        let all = round % 2 == 0;
        let cut: Vec<usize> = (0..3).filter(|at| all || *at == leader).collect();
        for at in &cut {
            cluster.power_off(*at, seed * 100 + round * 10 + *at as u64);
        }
        // Restart immediately: the dangerous case is a leader that returns within its old lease.
        for at in cut {
            cluster.power_on(at).await;
        }
        cluster.check(&acknowledged, seed).await;
    }
    let segment_counts = (0..3).map(|at| cluster.segment_count(at)).collect();
    for at in 0..3 {
        cluster.power_off(at, 0);
    }
    segment_counts
}

fn seeds(default: std::ops::Range<u64>) -> Vec<u64> {
    match std::env::var("ARQON_SEED") {
        Ok(seed) => vec![seed.parse().expect("ARQON_SEED is a number")],
        Err(_) => default.collect(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_batches_survive_power_cuts() {
    for seed in seeds(0..4) {
        run(seed, Options::default()).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_batches_survive_power_cuts_during_segment_rolls() {
    let small =
        Options { segment_size_first: 16 << 10, segment_size_max: 16 << 10, fill_size: 4 << 10, ..Options::default() };
    for seed in seeds(4..8) {
        let segment_counts = run(seed, small.clone()).await;
        // More than 200 batches of about 200 bytes, with 4 KiB of them per segment.
        assert!(segment_counts.iter().all(|count| *count > 5), "seed {seed}: {segment_counts:?}");
    }
}
