//! Three nodes in one process: real logs, real sockets, real openraft.

mod members;
mod snapshots;

use std::{net::Ipv4Addr, path::Path, sync::Arc, time::Duration};

use arqon_proto::{Batch, BatchKind, NodeId, Offset, RaftIndex, ReplicaId, TlsIdentity, tls_client, tls_server};
use arqon_raft::{Applied, Group, MembersStep, OpenError, PeerTls, ProposeError, WantedMembers};
use arqon_storage::{Identity, LogPosition, Options, Store};
use bytes::{Bytes, BytesMut};
use tokio::{
    net::{TcpListener, ToSocketAddrs},
    time::timeout,
};

use crate::support::{Node, TIMEOUT, first_replica, open_node, propose_to_leader};

fn batch(payload: usize) -> Batch {
    crate::support::batch(vec![7; payload])
}

fn payloads(group: &Group) -> Vec<usize> {
    crate::support::payloads(group).iter().map(Bytes::len).collect()
}

/// A replica's retained entries through `last`, as bytes. Chain values are zeroed, since they differ between replicas.
fn retained(node: &Node, last: RaftIndex) -> Vec<Bytes> {
    let log = node.group.log();
    let mut next = log.purged().map_or(RaftIndex(0), |purged| purged.index.next());
    let mut entries = Vec::new();
    while next <= last {
        let batches = log.entries(next..last.next(), 1 << 20).unwrap();
        assert!(!batches.is_empty(), "entry {next} is missing");
        next = RaftIndex(next.0 + batches.len() as u64);
        for mut batch in batches {
            batch.header.chain = 0;
            let mut bytes = BytesMut::new();
            batch.encode_into(&mut bytes);
            entries.push(bytes.freeze());
        }
    }
    entries
}

struct Cluster {
    dir: tempfile::TempDir,
    options: Options,
    addresses: Vec<(NodeId, String)>,
    /// The replica id that each node is started with.
    replicas: Vec<ReplicaId>,
    tls: Option<PeerTls>,
    nodes: Vec<Option<Node>>,
}

async fn listener(address: impl ToSocketAddrs) -> TcpListener {
    TcpListener::bind(address).await.unwrap()
}

impl Cluster {
    async fn start(count: u64) -> Self {
        Self::start_with(Options::default(), count).await
    }

    async fn start_with(options: Options, count: u64) -> Self {
        Self::start_on(arqon_test_support::own_loopback(), options, count, None).await
    }

    async fn start_on(host: Ipv4Addr, options: Options, count: u64, tls: Option<PeerTls>) -> Self {
        let mut listeners = Vec::new();
        let mut addresses = Vec::new();
        for id in 1..=count {
            let bound = listener((host, 0)).await;
            addresses.push((NodeId(id), bound.local_addr().unwrap().to_string()));
            listeners.push(bound);
        }
        let dir = tempfile::tempdir().unwrap();
        let replicas = (1..=count).map(first_replica).collect();
        let mut cluster = Self { dir, options, addresses, replicas, tls, nodes: Vec::new() };
        for (id, bound) in (1..).zip(listeners) {
            let node = cluster.open(id, bound).await.unwrap();
            cluster.nodes.push(Some(node));
        }
        cluster
    }

    fn replica(&self, id: u64) -> ReplicaId {
        self.replicas[id as usize - 1]
    }

    fn data(&self, id: u64) -> std::path::PathBuf {
        self.dir.path().join(format!("node-{id}"))
    }

    async fn open(&self, id: u64, peer_listener: TcpListener) -> Result<Node, OpenError> {
        let identity = Identity { cluster: "test".into(), node: NodeId(id) };
        let store = Store::open(&self.data(id), identity, self.options.clone()).unwrap();
        open_node(id, self.replica(id), &self.addresses, store, peer_listener, self.tls.clone()).await
    }

    async fn stop(&mut self, id: u64) {
        let node = self.nodes[id as usize - 1].take().unwrap();
        node.host.shutdown().await;
    }

    async fn restart(&mut self, id: u64) {
        let bound = listener(&self.addresses[id as usize - 1].1).await;
        let node = self.open(id, bound).await.unwrap();
        self.nodes[id as usize - 1] = Some(node);
    }

    fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().flatten()
    }

    fn node(&self, id: u64) -> &Node {
        self.nodes[id as usize - 1].as_ref().unwrap()
    }

    /// Waits for a leader that may accept writes.
    async fn leader(&self) -> (u64, &Node) {
        let ready = self.running().map(|node| {
            let mut watch = node.group.watch();
            Box::pin(async move {
                watch.wait_for(|status| status.ready).await.unwrap();
                node
            })
        });
        let (node, _, _) = timeout(TIMEOUT, futures_util::future::select_all(ready)).await.expect("a leader");
        let id =
            self.nodes.iter().position(|at| at.as_ref().is_some_and(|at| at.group.replica() == node.group.replica()));
        (id.unwrap() as u64 + 1, node)
    }

    async fn publish(&self, payload: usize) -> Applied {
        let (_, proposal) = propose_to_leader(self.running().map(|node| &node.group), batch(payload)).await;
        timeout(TIMEOUT, proposal).await.expect("the proposal completes in time").unwrap()
    }

    /// Members on `nodes`, of which those on `voters` may vote.
    fn wanted(&self, nodes: &[u64], voters: &[u64]) -> WantedMembers {
        WantedMembers {
            replicas: nodes.iter().map(|node| (self.replica(*node), NodeId(*node))).collect(),
            eligible: voters.iter().map(|node| self.replica(*node)).collect(),
            reachable: (1..=3).map(NodeId).collect(),
            may_shrink: true,
            copy_rate: None,
        }
    }

    /// Takes membership steps until the change is done or has to wait for a learner.
    async fn step_members(&self, wanted: &WantedMembers) -> MembersStep {
        loop {
            let (_, leader) = self.leader().await;
            match leader.group.step_members(wanted).await {
                Ok(MembersStep::Changed | MembersStep::LeadershipTransferred) | Err(_) => {}
                Ok(step) => return step,
            }
        }
    }

    /// Waits until the wanted learners have caught up.
    async fn wait_for_learners(&self, wanted: &WantedMembers) {
        let wait_for_learners = async {
            loop {
                match self.step_members(wanted).await {
                    MembersStep::CatchingUp { behind: 0 } => return,
                    MembersStep::CatchingUp { .. } => tokio::task::yield_now().await,
                    step => panic!("{step:?}"),
                }
            }
        };
        timeout(TIMEOUT, wait_for_learners).await.expect("the learner copies the log");
    }

    /// Asserts that all replicas start at `start` and have the same bytes from there through entry `last`.
    fn assert_same(&self, start: Offset, last: RaftIndex) {
        let logs: Vec<_> = self.running().map(|node| (node.group.log(), retained(node, last))).collect();
        for (log, entries) in &logs {
            assert_eq!((log.log_start(), log.purged()), (start, logs[0].0.purged()));
            assert!(*entries == logs[0].1, "replicas {} and {} differ", log.replica(), logs[0].0.replica());
        }
    }

    /// Trims all logs through `through`, as retention does.
    async fn trim(&self, through: LogPosition) {
        self.converge(through.index).await;
        for node in self.running() {
            node.group.trim(through).await.unwrap();
            timeout(TIMEOUT, node.group.trimmed(through)).await.expect("trimmed in time");
        }
    }

    /// Waits until every running node has applied through `index`.
    async fn converge(&self, index: RaftIndex) {
        for node in self.running() {
            let mut readable = node.group.readable();
            let reached = readable.wait_for(|readable| readable.index >= Some(index));
            timeout(TIMEOUT, reached).await.expect("convergence in time").unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_batches_reach_every_replica_in_order() {
    let mut cluster = Cluster::start(3).await;
    let mut last = None;
    for payload in 1..=50 {
        let applied = cluster.publish(payload).await;
        assert_eq!(applied.base_offset, Offset(payload as u64 - 1));
        last = Some(applied.position.index);
    }
    cluster.converge(last.unwrap()).await;
    let expected: Vec<usize> = (1..=50).collect();
    for node in cluster.running() {
        assert_eq!(payloads(&node.group), expected);
    }
    for id in 1..=3 {
        cluster.stop(id).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_group_keeps_its_leader() {
    let mut cluster = Cluster::start(3).await;
    let (_, leader) = cluster.leader().await;
    let term = leader.group.status().term;
    // A quorum was enough for the election, so the third replica may not know the leader yet.
    for node in cluster.running() {
        let mut watch = node.group.watch();
        let heard = watch.wait_for(|status| status.term == term && status.leader.is_some());
        timeout(TIMEOUT, heard).await.expect("every replica learns the leader").unwrap();
    }
    // Longer than the election timeout and the interval of openraft's own heartbeats.
    let changes = cluster.running().map(|node| {
        let mut watch = node.group.watch();
        Box::pin(async move { watch.wait_for(|status| status.term != term).await.map(|status| status.clone()).ok() })
    });
    let changed = timeout(Duration::from_secs(5), futures_util::future::select_all(changes)).await;
    assert!(changed.is_err(), "{:?}", changed.map(|(status, _, _)| status));
    for id in 1..=3 {
        cluster.stop(id).await;
    }
}

/// openraft sends no heartbeats while it appends. If the group then left the coalesced heartbeats, its followers would
/// elect another leader as soon as the writes pause.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn busy_group_stays_in_the_coalesced_heartbeats() {
    let mut cluster = Cluster::start(3).await;
    let (_, leader) = cluster.leader().await;
    // Longer than a group stays in them without a sign of life from openraft, plus the silence that is allowed below.
    let checked_from = tokio::time::Instant::now() + Duration::from_secs(8);
    let mut pace = tokio::time::interval(Duration::from_millis(20));
    // By default, a tick returns the time at which it was due, which falls ever further behind on a slow machine.
    pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let writes = async {
        // Only coalesced heartbeats end the silence.
        while pace.tick().await < checked_from || leader.group.leader_silence() > Duration::from_secs(1) {
            cluster.publish(1).await;
        }
    };
    timeout(TIMEOUT, writes).await.expect("a coalesced heartbeat during the writes");
    for id in 1..=3 {
        cluster.stop(id).await;
    }
}

/// openraft rejects proposals if no quorum has responded for a second, which is the case after a second of idleness.
/// The proposal must then trigger a heartbeat itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn first_proposal_after_an_idle_period_is_accepted() {
    let mut cluster = Cluster::start(3).await;
    cluster.publish(1).await;
    let term = cluster.leader().await.1.group.status().term;
    for number in 1..=4 {
        tokio::time::sleep(Duration::from_millis(1_300)).await;
        let group = &cluster.leader().await.1.group;
        group.propose(term, batch(number)).await.unwrap().await.unwrap();
    }
    for id in 1..=3 {
        cluster.stop(id).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_leader_is_replaced_and_catches_up_after_restart() {
    let mut cluster = Cluster::start(3).await;
    cluster.publish(1).await;
    let (first, _) = cluster.leader().await;
    cluster.stop(first).await;
    for payload in 2..=20 {
        cluster.publish(payload).await;
    }
    let (second, _) = cluster.leader().await;
    assert_ne!(first, second);
    cluster.restart(first).await;
    let last = cluster.publish(21).await;
    cluster.converge(last.position.index).await;
    assert_eq!(payloads(&cluster.node(first).group), (1..=21).collect::<Vec<_>>());
    for id in 1..=3 {
        cluster.stop(id).await;
    }
}

/// After a power cut, a flipped bit looks like a torn tail. A leadership transfer to that follower could never succeed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_that_has_lost_acknowledged_entries_is_quarantined() {
    let restart = async |cluster: &mut Cluster, id| {
        cluster.restart(id).await;
        cluster.node(id).group.set_elections_enabled(false);
    };
    for missed_count in [0, 3] {
        let mut cluster = Cluster::start(3).await;
        let kept = cluster.publish(1).await;
        cluster.converge(kept.position.index).await;
        // A new term would hide the loss.
        cluster.running().for_each(|node| node.group.set_elections_enabled(false));
        let follower = cluster.leader().await.0 % 3 + 1;
        let other = follower % 3 + 1;
        let data = cluster.data(follower);
        let copy = cluster.dir.path().join("copy");
        cluster.stop(follower).await;
        #[expect(clippy::disallowed_methods, reason = "this test does not run in the simulation")]
        let copied = std::process::Command::new("cp").arg("-r").args([&data, &copy]).status();
        assert!(copied.unwrap().success());
        restart(&mut cluster, follower).await;
        let caught_up = cluster.publish(2).await;
        cluster.converge(caught_up.position.index).await;
        // Without the other follower, a commit proves that this one has acknowledged the entry.
        cluster.stop(other).await;
        let lost = cluster.publish(3).await;
        restart(&mut cluster, other).await;
        cluster.converge(lost.position.index).await;

        cluster.stop(follower).await;
        std::fs::remove_dir_all(&data).unwrap();
        std::fs::rename(&copy, &data).unwrap();
        for _ in 0..missed_count {
            cluster.publish(4).await;
        }
        restart(&mut cluster, follower).await;
        let Node { host, group, .. } = cluster.node(follower);
        let mut status = group.watch();
        timeout(TIMEOUT, status.wait_for(|status| status.stopped.is_some())).await.unwrap().ok();
        assert!(host.quarantined()[0].1.contains("lost the acknowledged entry"));
        cluster.publish(5).await;

        cluster.stop(follower).await;
        let reopened = cluster.open(follower, listener("127.0.0.1:0").await).await;
        assert!(matches!(reopened, Err(OpenError::Quarantined { .. })), "it would vote again after a restart");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_cluster_restart_loses_nothing() {
    let mut cluster = Cluster::start(3).await;
    for payload in 1..=10 {
        cluster.publish(payload).await;
    }
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    for id in 1..=3 {
        cluster.restart(id).await;
    }
    let last = cluster.publish(11).await;
    assert_eq!(last.base_offset, Offset(10));
    cluster.converge(last.position.index).await;
    for id in 1..=3 {
        assert_eq!(payloads(&cluster.node(id).group), (1..=11).collect::<Vec<_>>());
        cluster.stop(id).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposals_keep_the_order_in_which_they_were_submitted() {
    let cluster = Cluster::start(3).await;
    let (_, leader) = cluster.leader().await;
    let term = leader.group.status().term;
    let mut proposals = Vec::new();
    for payload in 1..=200 {
        proposals.push(leader.group.propose(term, batch(payload)).await.unwrap());
    }
    for (offset, proposal) in proposals.into_iter().enumerate() {
        assert_eq!(timeout(TIMEOUT, proposal).await.unwrap().unwrap().base_offset, Offset(offset as u64));
    }
    assert_eq!(payloads(&leader.group), (1..=200).collect::<Vec<_>>());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn proposals_on_a_follower_or_in_a_stale_term_are_rejected_unwritten() {
    let cluster = Cluster::start(3).await;
    // The broker proposes only in terms in which it has led. A follower that is still appending entries of the term
    // takes the proposal, and reports the rejection only as its outcome.
    cluster.converge(cluster.publish(1).await.position.index).await;
    let (leader_id, leader, status) = loop {
        let (id, leader) = cluster.leader().await;
        let status = leader.group.status();
        // Leadership may have moved since, but no other replica leads in the term of this status.
        if status.is_leader {
            break (id, leader, status);
        }
    };
    let follower = cluster.node(leader_id % 3 + 1);
    let rejection = follower.group.propose(status.term, batch(2)).await;
    assert!(matches!(rejection, Err(ProposeError::NotLeader { .. })));
    let past = arqon_proto::Term(status.term.0 - 1);
    let rejection = leader.group.propose(past, batch(3)).await;
    assert!(matches!(rejection, Err(ProposeError::NotLeader { .. })));
    let applied = cluster.publish(4).await;
    assert_eq!(applied.base_offset, Offset(1), "the rejected batches were not written");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_transfers_to_the_target() {
    let cluster = Cluster::start(3).await;
    cluster.publish(1).await;
    let (from, leader) = cluster.leader().await;
    let to = from % 3 + 1;
    leader.group.transfer_leader(NodeId(to)).await.unwrap();
    let mut watch = cluster.node(to).group.watch();
    timeout(TIMEOUT, watch.wait_for(|status| status.ready)).await.expect("the target becomes leader in time").unwrap();
    cluster.publish(2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn read_index_needs_a_quorum_and_covers_acknowledged_writes() {
    let mut cluster = Cluster::start(3).await;
    let applied = cluster.publish(1).await;
    let (id, leader) = cluster.leader().await;
    leader.group.confirm_leader().await.unwrap();
    assert!(leader.group.readable().borrow().index >= Some(applied.position.index));
    let follower = cluster.node(id % 3 + 1);
    assert!(matches!(follower.group.confirm_leader().await, Err(ProposeError::NotLeader { .. })));
    // Without a quorum it must not confirm its leadership.
    let group = leader.group.clone();
    for other in (1..=3).filter(|other| *other != id) {
        cluster.stop(other).await;
    }
    assert!(timeout(TIMEOUT, group.confirm_leader()).await.unwrap_or(Err(ProposeError::Overloaded)).is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forwarded_requests_reach_the_handler() {
    let cluster = Cluster::start(2).await;
    let handler: arqon_raft::ForwardHandler = Arc::new(|from, kind, body| {
        Box::pin(async move {
            if kind == "fail" {
                return Err("no".to_owned());
            }
            Ok(Bytes::from(format!("{from} {kind} {}", body.len())))
        })
    });
    cluster.node(2).host.on_forward(handler);
    let answer = async |kind: &str| cluster.node(1).host.forward(NodeId(2), kind, Bytes::from_static(b"abc")).await;
    assert_eq!(answer("echo").await.unwrap(), "1 echo 3");
    assert_eq!(answer("fail").await.unwrap_err().to_string(), "no");
    assert!(cluster.node(1).host.peer_reachable(NodeId(2)));
}

/// A CA certificate, and a certificate and key that it signed for `host`.
fn certificates(host: Ipv4Addr) -> (String, String, String) {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(Vec::new()).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let ca = params.self_signed(&key).unwrap();
    let issuer = rcgen::Issuer::new(params, key);
    let node_key = rcgen::KeyPair::generate().unwrap();
    let node = rcgen::CertificateParams::new(vec![host.to_string()]).unwrap();
    let node = node.signed_by(&node_key, &issuer).unwrap();
    (ca.pem(), node.pem(), node_key.serialize_pem())
}

fn peer_tls(client_of: &(String, String, String), server_of: &(String, String, String)) -> PeerTls {
    let client = TlsIdentity { certificate: client_of.1.as_bytes(), key: client_of.2.as_bytes() };
    let server = TlsIdentity { certificate: server_of.1.as_bytes(), key: server_of.2.as_bytes() };
    let ca = server_of.0.as_bytes();
    PeerTls { server: tls_server(server, Some(ca)).unwrap(), client: tls_client(ca, Some(client)).unwrap() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peers_with_certificates_of_the_cluster_replicate_over_tls() {
    let host = arqon_test_support::own_loopback();
    let ours = certificates(host);
    let cluster = Cluster::start_on(host, Options::default(), 3, Some(peer_tls(&ours, &ours))).await;
    let last = cluster.publish(1).await;
    cluster.converge(last.position.index).await;
    for node in cluster.running() {
        assert_eq!(payloads(&node.group), [1]);
    }
}

/// The secret may leak, so a node without a certificate from the cluster's CA is rejected even if it has the secret.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_with_a_certificate_from_another_ca_is_rejected() {
    let host = arqon_test_support::own_loopback();
    let ours = certificates(host);
    let theirs = certificates(host);
    let mut cluster = Cluster::start_on(host, Options::default(), 3, Some(peer_tls(&ours, &ours))).await;
    cluster.publish(1).await;
    cluster.stop(3).await;
    cluster.tls = Some(peer_tls(&theirs, &ours));
    cluster.restart(3).await;
    cluster.publish(2).await;
    // Node 3 accepts connections, so it still follows, but its own connections are rejected.
    let untrusted = cluster.node(3);
    assert!(untrusted.host.forward(NodeId(1), "any", Bytes::new()).await.is_err());
    assert!(!untrusted.host.peer_reachable(NodeId(1)) && !untrusted.host.peer_reachable(NodeId(2)));
}

fn damage_vote(dir: &Path) {
    let mut found = 0;
    let mut dirs = vec![dir.to_owned()];
    while let Some(dir) = dirs.pop() {
        for entry in std::fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                dirs.push(path);
            } else if path.file_name().unwrap().to_str().unwrap().contains("vote") {
                let mut bytes = std::fs::read(&path).unwrap();
                bytes.iter_mut().for_each(|byte| *byte ^= 0x55);
                std::fs::write(&path, bytes).unwrap();
                found += 1;
            }
        }
    }
    assert!(found > 0, "there is a vote to damage");
}

/// A replica that lost its vote could vote twice in a term. It must not take part at all, and the others must continue
/// without it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_with_a_lost_vote_is_quarantined_and_the_group_continues() {
    let mut cluster = Cluster::start(3).await;
    cluster.publish(1).await;
    cluster.stop(3).await;
    damage_vote(&cluster.data(3));
    let bound = listener(&cluster.addresses[2].1).await;
    let error = cluster.open(3, bound).await.err().expect("it must not open");
    assert!(matches!(error, OpenError::Quarantined { .. }), "{error}");
    cluster.publish(2).await;
    let last = cluster.publish(3).await;
    cluster.converge(last.position.index).await;
}

/// A node loses its disk and rejoins empty, with a new replica id, after the others have trimmed their logs. It
/// receives the retained entries, which span several segments, and keeps them across a restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_empty_learner_gets_everything_that_is_retained() {
    let small = Options { segment_size_first: 64 << 10, segment_size_max: 64 << 10, ..Options::default() };
    let mut cluster = Cluster::start_with(small, 3).await;
    cluster.publish(1).await;
    let (leader, _) = cluster.leader().await;
    let lost = leader % 3 + 1;
    let others: Vec<u64> = (1..=3).filter(|node| *node != lost).collect();
    cluster.stop(lost).await;
    std::fs::remove_dir_all(cluster.data(lost)).unwrap();
    assert_eq!(cluster.step_members(&cluster.wanted(&others, &others)).await, MembersStep::Done);
    let mut middle = None;
    for payload in 2..=200 {
        let applied = cluster.publish(1_000 + payload).await;
        if payload == 90 {
            middle = Some(applied.position);
        }
    }
    cluster.trim(middle.unwrap()).await;

    cluster.replicas[lost as usize - 1] = ReplicaId(200 + lost);
    cluster.restart(lost).await;
    cluster.wait_for_learners(&cluster.wanted(&[1, 2, 3], &others)).await;
    let last = cluster.publish(1_201).await;
    cluster.converge(last.position.index).await;
    cluster.assert_same(Offset(90), last.position.index);
    for id in 1..=3 {
        cluster.stop(id).await;
    }
    for id in 1..=3 {
        cluster.restart(id).await;
    }
    let last = cluster.publish(1_202).await;
    cluster.converge(last.position.index).await;
    cluster.assert_same(Offset(90), last.position.index);
    let expected: Vec<usize> = (1_091..=1_202).collect();
    for id in 1..=3 {
        assert_eq!(payloads(&cluster.node(id).group), expected, "node {id}");
        cluster.stop(id).await;
    }
}

// A leader running a newer version writes an entry that this version does not know. Skipping it would leave a replica
// that reports the entry as applied but has diverged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entry_from_a_newer_version_stops_the_replica_and_is_never_skipped() {
    let mut cluster = Cluster::start(1).await;
    let before = cluster.publish(10).await.position.index;
    let (_, leader) = cluster.leader().await;
    let newer = Batch::internal(BatchKind::Control, Bytes::from_static(crate::support::NEWER));
    let proposal = leader.group.propose(leader.group.status().term, newer).await.unwrap();
    assert!(timeout(TIMEOUT, proposal).await.expect("the proposal completes in time").is_err());
    let expected_message = format!("entry 1-{} cannot be applied: entry was written by a newer version", before.0 + 1);
    let node = cluster.node(1);
    let mut watch = node.group.watch();
    let stopped = watch.wait_for(|status| status.stopped.is_some());
    let reason = timeout(TIMEOUT, stopped).await.expect("a stop in time").unwrap().stopped.clone().unwrap();
    assert!(reason.contains(&expected_message), "{reason}");
    assert_eq!(node.group.readable().borrow().index, Some(before));
    cluster.stop(1).await;
    let bound = listener(&cluster.addresses[0].1).await;
    let rejection = cluster.open(1, bound).await.err().expect("the entry also prevents a restart").to_string();
    assert!(rejection.contains(&expected_message), "{rejection}");
}

#[test]
fn control_entries_take_no_offsets() {
    let control = Batch::internal(BatchKind::Control, Bytes::from_static(b"x"));
    assert_eq!(control.header.record_count, 0);
    assert_eq!(control.header.next_offset(), control.header.base_offset);
}

/// A node whose loss would not be noticed yet must not vote: if it were lost and came back empty, it would vote twice.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ineligible_replica_stays_a_learner_after_catching_up() {
    let mut cluster = Cluster::start(3).await;
    cluster.publish(1).await;
    let (first, _) = cluster.leader().await;
    let learner = first % 3 + 1;
    let others: Vec<u64> = (1..=3).filter(|node| *node != learner).collect();
    assert_eq!(cluster.step_members(&cluster.wanted(&others, &others)).await, MembersStep::Done);
    let not_yet = cluster.wanted(&[1, 2, 3], &others);
    cluster.wait_for_learners(&not_yet).await;
    let last = cluster.publish(2).await;
    cluster.converge(last.position.index).await;
    let replica = cluster.replica(learner);
    assert!(!cluster.leader().await.1.group.voters().contains_key(&replica));
    // It is still a learner.
    cluster.wait_for_learners(&not_yet).await;
    let now = cluster.wanted(&[1, 2, 3], &[1, 2, 3]);
    let done = async || while cluster.step_members(&now).await != MembersStep::Done {};
    timeout(TIMEOUT, done()).await.expect("it becomes a voter once eligible");
    assert!(cluster.leader().await.1.group.voters().contains_key(&replica));
    for id in 1..=3 {
        cluster.stop(id).await;
    }
}
