//! Damaged entries are restored from other replicas, bit for bit, while the group keeps running.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use arqon_proto::{NodeId, Offset, RaftIndex};
use arqon_raft::{MembersStep, OpenError, WantedMembers};
use arqon_storage::{
    Disk, DiskSpace, FaultyDisk, Identity, LogPosition, MemoryDisk, Operation, Options, ReadError, SpaceState, Store,
};
use bytes::Bytes;
use tokio::{net::TcpListener, time::timeout};

use crate::support::{GROUP, Node, TIMEOUT, batch, first_replica, open_node, payloads, propose_to_leader};

/// File position of the first batch in a segment.
const DATA_AT: usize = 12_288;
const PAYLOAD_SIZE: usize = 600;
const COUNT: usize = 60;
const INDEX_STEP: u64 = 4 << 10;
/// Full segments of this size have a saved index, so a log opens without scanning them.
const INDEXED_SIZE: u64 = 96 << 10;

/// Three nodes on in-memory disks that a test can corrupt.
struct Cluster {
    addresses: Vec<(NodeId, String)>,
    disks: Vec<MemoryDisk>,
    /// The fault-injecting wrapper around each node's disk.
    faulty_disks: Mutex<[Option<FaultyDisk>; 3]>,
    nodes: Vec<Option<Node>>,
    segment_size: u64,
}

impl Cluster {
    async fn start() -> Self {
        Self::of(3, 24 << 10).await
    }

    /// Up to three nodes.
    async fn of(node_count: usize, segment_size: u64) -> Self {
        let addresses = (1..=node_count as u64).map(|id| (NodeId(id), String::new())).collect();
        let disks = (0..node_count).map(|_| MemoryDisk::new()).collect();
        let nodes = (0..node_count).map(|_| None).collect();
        let mut cluster = Self { addresses, disks, faulty_disks: Mutex::default(), nodes, segment_size };
        // Bind all listeners first: a replica may need a peer in order to open.
        let all: Vec<usize> = (0..node_count).collect();
        let listeners = cluster.listeners(&all).await;
        for (at, listener) in listeners {
            cluster.nodes[at] = Some(cluster.open(at, listener).await);
        }
        cluster
    }

    async fn listeners(&mut self, which: &[usize]) -> Vec<(usize, TcpListener)> {
        let mut listeners = Vec::new();
        for at in which {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            self.addresses[*at].1 = listener.local_addr().unwrap().to_string();
            listeners.push((*at, listener));
        }
        for node in self.nodes.iter().flatten() {
            node.host.set_peers(self.addresses.clone());
        }
        listeners
    }

    /// The recent-entry cache is tiny, so that reads go to the disk.
    async fn open(&self, at: usize, listener: TcpListener) -> Node {
        self.try_open(at, listener).await.unwrap()
    }

    async fn try_open(&self, at: usize, listener: TcpListener) -> Result<Node, OpenError> {
        let id = at as u64 + 1;
        let identity = Identity { cluster: "test".into(), node: NodeId(id) };
        let options = Options {
            segment_size_first: self.segment_size,
            segment_size_max: self.segment_size,
            index_step: INDEX_STEP,
            recent_size_max: 1 << 10,
            fill_size: 4 << 10,
            scrub_rate_max: 0,
            ..Options::default()
        };
        let disk = FaultyDisk::new(Arc::new(self.disks[at].for_new_process()));
        self.faulty_disks.lock().unwrap()[at] = Some(disk.clone());
        let store = Store::open_on(Arc::new(disk), identity, options).unwrap();
        open_node(id, first_replica(id), &self.addresses, store, listener, None).await
    }

    async fn stop(&mut self, which: &[usize]) {
        for at in which {
            let node = self.nodes[*at].take().unwrap();
            node.host.shutdown().await;
        }
    }

    /// Opens the nodes concurrently, as separate processes would.
    async fn restart(&mut self, which: &[usize]) {
        let listeners = self.listeners(which).await;
        for at in which {
            // A copy has its own lock, as a new process would.
            self.disks[*at] = MemoryDisk::copy_of(&self.disks[*at]);
        }
        let opening = listeners.into_iter().map(async |(at, listener)| (at, self.open(at, listener).await));
        for (at, node) in futures_util::future::join_all(opening).await {
            self.nodes[at] = Some(node);
        }
    }

    fn node(&self, at: usize) -> &Node {
        self.nodes[at].as_ref().unwrap()
    }

    async fn leader(&self) -> usize {
        let ready = self.nodes.iter().enumerate().filter_map(|(at, node)| {
            let mut watch = node.as_ref()?.group.watch();
            Some(Box::pin(async move {
                watch.wait_for(|status| status.ready).await.unwrap();
                at
            }))
        });
        timeout(TIMEOUT, futures_util::future::select_all(ready)).await.expect("a leader").0
    }

    /// Appends payloads and waits until all running replicas have them.
    async fn publish(&self, numbers: std::ops::Range<usize>) {
        let mut last = None;
        for number in numbers {
            let replicas = self.nodes.iter().flatten().map(|node| &node.group);
            let (_, proposal) = propose_to_leader(replicas, batch(payload(number))).await;
            last = Some(timeout(TIMEOUT, proposal).await.expect("the proposal completes").unwrap().position.index);
        }
        for node in self.nodes.iter().flatten() {
            let mut readable = node.group.readable();
            let reached = readable.wait_for(|readable| readable.index >= last);
            timeout(TIMEOUT, reached).await.expect("convergence").unwrap();
            // The committed position is saved with the durable mark, shortly afterwards. Saving the vote waits for it.
            node.group.log().save_vote(node.group.log().vote().unwrap()).await.unwrap();
        }
    }

    async fn set_voters(&self, which: &[usize]) {
        let members = which.iter().map(|at| (first_replica(*at as u64 + 1), NodeId(*at as u64 + 1)));
        let (eligible, reachable) = members.clone().unzip();
        let wanted =
            WantedMembers { replicas: members.collect(), eligible, reachable, may_shrink: true, copy_rate: None };
        let change = async {
            while !matches!(self.node(self.leader().await).group.step_members(&wanted).await, Ok(MembersStep::Done)) {
                tokio::task::yield_now().await;
            }
        };
        timeout(TIMEOUT, change).await.expect("the members change");
    }

    /// The first segment of a replica, which is full.
    fn segment(&self, at: usize) -> String {
        let dir = format!("logs/{GROUP}-{}", 101 + at);
        let names = self.disks[at].list(&dir).unwrap();
        let segments: Vec<_> = names.iter().filter(|name| name.ends_with(".seg")).collect();
        assert!(segments.len() > 2, "{segments:?}");
        format!("{dir}/{}", segments[0])
    }

    /// Flips a bit in the records of the entry with that payload, in whichever segment holds it.
    fn damage_retained(&self, at: usize, number: usize) {
        let dir = format!("logs/{GROUP}-{}", 101 + at);
        let names = self.disks[at].list(&dir).unwrap();
        let segments = names.iter().filter(|name| name.ends_with(".seg"));
        let wanted = payload(number);
        for path in segments.map(|name| format!("{dir}/{name}")) {
            let mut bytes = self.disks[at].bytes(&path).unwrap();
            if let Some(found) = bytes.windows(PAYLOAD_SIZE).position(|bytes| bytes == wanted) {
                bytes[found + 77] ^= 8;
                return self.disks[at].set_bytes(&path, &bytes).unwrap();
            }
        }
        panic!("payload {number} is in no segment of {dir}");
    }

    /// Flips a bit of the header or the records of the entry with that payload.
    fn damage(&self, at: usize, number: usize, header: bool) -> (String, Vec<u8>) {
        let path = self.segment(at);
        let original = self.disks[at].bytes(&path).unwrap();
        let wanted = payload(number);
        let found = original.windows(PAYLOAD_SIZE).position(|bytes| bytes == wanted).unwrap();
        let mut bytes = original.clone();
        bytes[if header { found - 32 - 100 } else { found + 77 }] ^= 8;
        assert_ne!(bytes, original);
        self.disks[at].set_bytes(&path, &bytes).unwrap();
        (path, original)
    }

    /// Zeroes the first segment from inside the records of one entry to inside those of another.
    fn zero(&self, at: usize, from: usize, to: usize) {
        let path = self.segment(at);
        let mut bytes = self.disks[at].bytes(&path).unwrap();
        let position_of = |number| bytes.windows(PAYLOAD_SIZE).position(|bytes| bytes == payload(number)).unwrap();
        let range = position_of(from) + 77..position_of(to) + 77;
        bytes[range].fill(0);
        self.disks[at].set_bytes(&path, &bytes).unwrap();
    }

    /// Publishes across many terms, and enough that a clean shutdown saves a checkpoint.
    async fn publish_in_many_terms(&mut self) -> usize {
        let count = 450;
        let per_term = 15;
        for first in (0..count).step_by(per_term) {
            self.publish(first..first + per_term).await;
            let leader = self.leader().await;
            if self.nodes.len() == 1 {
                self.stop(&[0]).await;
                self.restart(&[0]).await;
                continue;
            }
            let successor = (leader + 1) % self.nodes.len();
            self.node(leader).group.transfer_leader(NodeId(successor as u64 + 1)).await.unwrap();
            let mut watch = self.node(successor).group.watch();
            timeout(TIMEOUT, watch.wait_for(|status| status.ready)).await.expect("the target becomes leader").unwrap();
        }
        count
    }

    /// Sets the free space of a node's disk, and waits until the node notices.
    async fn set_space(&self, at: usize, space: Option<DiskSpace>, state: SpaceState) {
        self.faulty_disks.lock().unwrap()[at].as_ref().unwrap().set_space(space);
        let log = self.node(at).group.log();
        let noticed = async {
            while log.store_space().state != state {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        timeout(TIMEOUT, noticed).await.expect("the node checks its free space");
    }

    /// Waits until a replica has repaired something and nothing is damaged any more.
    async fn repaired(&self, at: usize) {
        let host = &self.node(at).host;
        let done = async {
            loop {
                let summary = host.damage_summary();
                if summary.iter().any(|one| one.repaired_count > 0 && one.damaged.is_empty()) {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        let repaired = timeout(TIMEOUT, done).await;
        repaired.unwrap_or_else(|_| panic!("not repaired: {:?}", host.damage_summary()));
    }

    fn assert_intact(&self, at: usize, count: usize) {
        let expected: Vec<Bytes> = (0..count).map(|number| payload(number).into()).collect();
        assert!(payloads(&self.node(at).group) == expected, "replica {at} differs");
    }
}

/// A payload that contains its number.
fn payload(number: usize) -> Vec<u8> {
    format!("payload {number:04} ").bytes().cycle().take(PAYLOAD_SIZE).collect()
}

fn data_of(bytes: &[u8]) -> &[u8] {
    &bytes[DATA_AT..]
}

/// Reads the records at `offset` as a consumer would.
fn read(node: &Node, offset: usize) -> Result<Bytes, ReadError> {
    let through = node.group.readable().borrow().index.unwrap();
    let batches = node.group.log().read_data(Offset(offset as u64), through, 1)?;
    Ok(batches[0].records.slice(32..))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_on_a_stopped_replica_is_repaired_after_restart() {
    let mut cluster = Cluster::start().await;
    cluster.publish(0..COUNT).await;
    for (at, header) in [(0, true), (1, false), (2, true)] {
        cluster.stop(&[at]).await;
        let (path, original) = cluster.damage(at, 4, header);
        cluster.restart(&[at]).await;
        if !header {
            // Record checksums are only checked on read.
            assert!(matches!(read(cluster.node(at), 4), Err(ReadError::Damaged { .. }) | Ok(_)));
        }
        cluster.repaired(at).await;
        cluster.assert_intact(at, COUNT);
        let found = cluster.disks[at].bytes(&path).unwrap();
        assert!(data_of(&found) == data_of(&original), "the repaired file differs from the original");
    }
    cluster.publish(COUNT..COUNT + 5).await;
    cluster.stop(&[0, 1, 2]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_found_by_a_reader_fails_the_read_and_is_repaired_online() {
    let mut cluster = Cluster::start().await;
    cluster.publish(0..COUNT).await;
    let leader = cluster.leader().await;
    let (path, original) = cluster.damage(leader, 5, true);
    let error = read(cluster.node(leader), 5).unwrap_err();
    assert!(matches!(error, ReadError::Damaged { first: Offset(5), last: Offset(5), .. }), "{error}");
    // Other reads and writes still work.
    assert_eq!(read(cluster.node(leader), 6).unwrap(), payload(6));
    cluster.publish(COUNT..COUNT + 3).await;
    cluster.repaired(leader).await;
    assert_eq!(read(cluster.node(leader), 5).unwrap(), payload(5));
    assert!(data_of(&cluster.disks[leader].bytes(&path).unwrap()) == data_of(&original));
    cluster.assert_intact(leader, COUNT + 3);
    cluster.stop(&[0, 1, 2]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_segment_is_restored_and_replicas_repair_each_other() {
    let mut cluster = Cluster::start().await;
    cluster.publish(0..COUNT).await;
    cluster.stop(&[0, 1, 2]).await;
    // One replica loses a segment file, another an entry in the same segment. The third has both.
    cluster.damage(1, 3, true);
    let path = cluster.segment(0);
    cluster.disks[0].remove(&path).unwrap();
    cluster.disks[0].sync_dir(&path[..path.rfind('/').unwrap()]).unwrap();
    cluster.restart(&[0, 1, 2]).await;
    for at in [0, 1] {
        cluster.repaired(at).await;
        cluster.assert_intact(at, COUNT);
    }
    // If no single replica has everything, each supplies what it has.
    cluster.stop(&[0, 1, 2]).await;
    for (at, numbers) in [(0, [2, 3]), (1, [3, 4]), (2, [5, 6])] {
        numbers.into_iter().for_each(|number| drop(cluster.damage(at, number, true)));
    }
    cluster.restart(&[0, 1, 2]).await;
    for at in 0..3 {
        cluster.repaired(at).await;
        cluster.assert_intact(at, COUNT);
    }
    cluster.publish(COUNT..COUNT + 3).await;
    cluster.stop(&[0, 1, 2]).await;
}

/// Part of an old segment, including the end of a term, reads as zeroes when the node starts. The replica has applied
/// those entries, so their only reader is openraft, which looks for term boundaries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_opens_despite_zeroed_old_entries() {
    let mut cluster = Cluster::of(3, INDEXED_SIZE).await;
    let count = cluster.publish_in_many_terms().await;
    for (at, from, to) in [(0, 10, 50), (1, 22, 40), (2, 0, 1)] {
        cluster.stop(&[at]).await;
        cluster.zero(at, from, to);
        cluster.restart(&[at]).await;
        // If openraft did not need the range, the first read finds the damage.
        while let Err(error) = read(cluster.node(at), from) {
            assert!(matches!(error, ReadError::Damaged { .. }), "{error}");
            cluster.repaired(at).await;
        }
        cluster.assert_intact(at, count);
    }
    cluster.publish(count..count + 2).await;
    cluster.stop(&[0, 1, 2]).await;
}

/// The same without other replicas: the entries are lost, but everything else can be read and written.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sole_replica_opens_despite_lost_entries() {
    let mut cluster = Cluster::of(1, INDEXED_SIZE).await;
    let count = cluster.publish_in_many_terms().await;
    cluster.publish(count..2 * count).await;
    cluster.stop(&[0]).await;
    cluster.zero(0, 10, 50);
    cluster.restart(&[0]).await;
    cluster.publish(2 * count..2 * count + 3).await;
    for number in 0..2 * count + 3 {
        match read(cluster.node(0), number) {
            Ok(found) => assert!(!(10..=50).contains(&number) && found == payload(number), "{number}"),
            Err(error) => assert!((10..=50).contains(&number), "{number}: {error}"),
        }
    }
    cluster.stop(&[0]).await;
}

/// A record is damaged on every replica, and all nodes restart before a checkpoint covers it. No replica can apply it,
/// but earlier records are served and the replicas take part in their group.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_open_and_stop_applying_before_an_unrepairable_entry() {
    let mut cluster = Cluster::start().await;
    cluster.publish(0..COUNT).await;
    cluster.stop(&[0, 1, 2]).await;
    (0..3).for_each(|at| drop(cluster.damage(at, 4, false)));
    cluster.restart(&[0, 1, 2]).await;
    let leads = cluster.nodes.iter().flatten().map(|node| {
        let mut watch = node.group.watch();
        Box::pin(async move { watch.wait_for(|status| status.is_leader).await.unwrap().ready })
    });
    let is_ready = timeout(TIMEOUT, futures_util::future::select_all(leads)).await.expect("a leader").0;
    assert!(!is_ready, "the leader cannot have applied all committed entries");
    for at in 0..3 {
        assert_eq!(read(cluster.node(at), 3).unwrap(), payload(3));
        assert_eq!(cluster.node(at).group.stopped(), None);
    }
    cluster.stop(&[0, 1, 2]).await;
}

/// A record that is damaged on every replica is lost, and the error gives its offsets. Everything else can be read and
/// written, and no reader gets wrong bytes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn record_damaged_on_every_replica_is_a_clear_error() {
    let mut cluster = Cluster::start().await;
    cluster.publish(0..COUNT).await;
    for at in 0..3 {
        cluster.damage(at, 4, at == 1);
    }
    cluster.publish(COUNT..COUNT + 1).await;
    for at in 0..3 {
        let error = read(cluster.node(at), 4).unwrap_err();
        assert!(matches!(error, ReadError::Damaged { first: Offset(4), last: Offset(4), .. }), "{error}");
    }
    let abandoned = async {
        while !cluster.node(0).host.damage_summary().iter().any(|one| one.problem.is_some()) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, abandoned).await.expect("the failed repair is reported");
    let summary = cluster.node(0).host.damage_summary().remove(0);
    assert_eq!((summary.repaired_count, summary.damaged.len()), (0, 1), "{summary:?}");
    assert!(summary.problem.unwrap().contains("node 2"));
    for at in 0..3 {
        assert!(matches!(read(cluster.node(at), 4), Err(ReadError::Damaged { .. })));
        for number in (0..COUNT).filter(|number| *number != 4) {
            assert_eq!(read(cluster.node(at), number).unwrap(), payload(number));
        }
        assert_eq!(cluster.node(at).group.stopped(), None);
    }
    cluster.publish(COUNT + 1..COUNT + 3).await;
    cluster.stop(&[0, 1, 2]).await;
}

/// A follower was down, and entries it lacks are damaged on the leader. The leader repairs them from the third replica,
/// and the follower catches up.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_repairs_what_a_follower_lacks() {
    let mut cluster = Cluster::start().await;
    cluster.publish(0..1).await;
    let leader = cluster.leader().await;
    let down = (leader + 1) % 3;
    cluster.stop(&[down]).await;
    cluster.publish(1..COUNT).await;
    cluster.damage(leader, 7, false);
    cluster.damage(leader, 9, true);
    // The leader keeps trying to replicate from entry 1, and so finds the damage.
    let host = &cluster.node(leader).host;
    let repaired = async {
        while !host.damage_summary().iter().any(|one| one.repaired_count == 2) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, repaired).await.unwrap_or_else(|_| panic!("{:?}", host.damage_summary()));
    cluster.restart(&[down]).await;
    let mut readable = cluster.node(down).group.readable();
    let last = cluster.node(leader).group.readable().borrow().index;
    let caught_up = readable.wait_for(|readable| readable.index >= last);
    timeout(TIMEOUT, caught_up).await.expect("the follower gets everything").unwrap();
    cluster.assert_intact(down, COUNT);
    cluster.assert_intact(leader, COUNT);
    assert_eq!(cluster.node(leader).group.stopped(), None);
    cluster.stop(&[0, 1, 2]).await;
}

/// A follower was down, and an entry it lacks is damaged on both other replicas. Leadership is transferred in case the
/// other replica can read more, but it does not rotate forever, and writes continue.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_that_cannot_read_what_a_follower_lacks_transfers_leadership() {
    let mut cluster = Cluster::start().await;
    cluster.publish(0..1).await;
    let other = cluster.leader().await;
    let down = (other + 1) % 3;
    let leader = (other + 2) % 3;
    cluster.stop(&[down]).await;
    cluster.publish(1..COUNT).await;
    cluster.damage(other, 7, false);
    cluster.damage(leader, 7, false);
    // The current leader may already have read the entries it sends next. A new leader has to read them from disk.
    cluster.node(other).group.transfer_leader(NodeId(leader as u64 + 1)).await.unwrap();
    let mut watch = cluster.node(leader).group.watch();
    let leads = watch.wait_for(|status| status.ready);
    let term = timeout(TIMEOUT, leads).await.expect("the target becomes leader").unwrap().term;
    // When the follower returns, the leader hits the damage and transfers leadership. The other replica does the same,
    // since the follower cannot be elected. The first one then keeps leadership, whatever further repair attempts
    // yield.
    cluster.restart(&[down]).await;
    let leads_again = watch.wait_for(|status| status.ready && status.term > term);
    let leads_again = timeout(TIMEOUT, leads_again).await.expect("leadership goes to the other replica and comes back");
    let term = leads_again.unwrap().term;
    let summary = || cluster.node(leader).host.damage_summary().remove(0);
    assert!(summary().problem.is_some(), "{:?}", summary());
    let before = summary().failed_count;
    let tried = async {
        while summary().failed_count < before + 2 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, tried).await.expect("the repair is retried");
    let status = cluster.node(leader).group.status();
    assert!(status.ready && status.term == term, "leadership keeps rotating: {term:?}, then {status:?}");
    cluster.stop(&[down]).await;
    cluster.publish(COUNT..COUNT + 3).await;
    for at in [leader, other] {
        assert_eq!(read(cluster.node(at), COUNT + 2).unwrap(), payload(COUNT + 2));
        assert_eq!(cluster.node(at).group.stopped(), None);
    }
    cluster.stop(&[leader, other]).await;
}

/// A leader with a slow disk transfers leadership, as a node does for all groups it leads, while entries are still
/// waiting to be flushed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_a_slow_disk_transfers_leadership() {
    let mut cluster = Cluster::start().await;
    cluster.publish(0..1).await;
    let leader = cluster.leader().await;
    let successor = (leader + 1) % 3;
    let disk = cluster.faulty_disks.lock().unwrap()[leader].clone().unwrap();
    disk.delay(Operation::Sync, 700);
    let group = cluster.node(leader).group.clone();
    let term = group.status().term;
    for number in 1..10 {
        let proposal = group.propose(term, batch(payload(number))).await.unwrap();
        timeout(TIMEOUT, proposal).await.expect("the others commit").unwrap();
    }
    group.transfer_leader(NodeId(successor as u64 + 1)).await.unwrap();
    let mut watch = cluster.node(successor).group.watch();
    let leads = watch.wait_for(|status| status.is_leader);
    timeout(TIMEOUT, leads).await.expect("the target becomes leader").unwrap();
    disk.delay(Operation::Sync, 0);
    let mut watch = group.watch();
    let follows = watch.wait_for(|status| !status.is_leader);
    timeout(TIMEOUT, follows).await.expect("the old leader follows").unwrap();
    cluster.publish(10..12).await;
    cluster.stop(&[0, 1, 2]).await;
}

/// The disks of both followers fill up. They reject data before openraft sees it, so no replica stops. The leader's
/// entries wait, and are committed once there is space again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn followers_with_a_full_disk_refuse_data_until_there_is_space() {
    let mut cluster = Cluster::start().await;
    cluster.publish(0..3).await;
    let leader = cluster.leader().await;
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    let before = followers.map(|at| cluster.node(at).group.log().last());
    for at in followers {
        cluster.set_space(at, Some(DiskSpace { free_size: 0, total_size: 1 << 40 }), SpaceState::Full).await;
    }
    let group = cluster.node(leader).group.clone();
    let mut proposal = group.propose(group.status().term, batch(payload(3))).await.unwrap();
    assert!(
        timeout(Duration::from_millis(700), &mut proposal).await.is_err(),
        "acknowledged although no follower could store it"
    );
    assert_eq!(followers.map(|at| cluster.node(at).group.log().last()), before);
    for at in followers {
        cluster.set_space(at, None, SpaceState::Enough).await;
    }
    timeout(TIMEOUT, proposal).await.expect("committed when there is space").unwrap();
    cluster.publish(4..6).await;
    for at in 0..3 {
        assert_eq!(cluster.node(at).group.stopped(), None);
        cluster.assert_intact(at, 6);
    }
    cluster.stop(&[0, 1, 2]).await;
}

/// An unreadable checkpoint is rebuilt from the log if the log is complete. If its start was purged, the replica is
/// quarantined.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_checkpoint_is_rebuilt_from_the_log_or_quarantines_the_replica() {
    let mut cluster = Cluster::start().await;
    // A clean stop saves the state after a quarter of a megabyte.
    cluster.publish(0..450).await;
    let at = (cluster.leader().await + 1) % 3;
    let dir = format!("logs/{GROUP}-{}", 101 + at);
    let corrupt = |disk: &MemoryDisk| {
        let names = disk.list(&dir).unwrap();
        let checkpoints: Vec<_> = names.iter().filter(|name| name.starts_with("checkpoint")).collect();
        assert!(!checkpoints.is_empty(), "{names:?}");
        for name in checkpoints {
            let path = format!("{dir}/{name}");
            let bytes = disk.bytes(&path).unwrap();
            disk.set_bytes(&path, &bytes[..bytes.len() / 2]).unwrap();
        }
    };
    cluster.stop(&[at]).await;
    corrupt(&cluster.disks[at]);
    cluster.restart(&[at]).await;
    cluster.publish(450..455).await;
    cluster.assert_intact(at, 455);
    // The state machine's result is the number of entries it has applied.
    cluster.node(cluster.leader().await).group.transfer_leader(NodeId(at as u64 + 1)).await.unwrap();
    let mut watch = cluster.node(at).group.watch();
    timeout(TIMEOUT, watch.wait_for(|status| status.ready)).await.expect("the target becomes leader").unwrap();
    let group = cluster.node(at).group.clone();
    let proposal = group.propose(group.status().term, batch(payload(455))).await.unwrap();
    let applied = timeout(TIMEOUT, proposal).await.expect("the proposal completes").unwrap();
    assert_eq!(applied.outcome, vec![(456 % 256) as u8]);

    let through = group.log().last_segment_boundary(RaftIndex(200)).unwrap();
    group.trim(through).await.unwrap();
    timeout(TIMEOUT, group.trimmed(through)).await.expect("trimmed");
    drop(group);
    cluster.stop(&[at]).await;
    corrupt(&cluster.disks[at]);
    cluster.disks[at] = MemoryDisk::copy_of(&cluster.disks[at]);
    let listener = cluster.listeners(&[at]).await.remove(0).1;
    let error = cluster.try_open(at, listener).await.err().expect("it must not open");
    assert!(matches!(&error, OpenError::Quarantined { reason, .. } if reason.contains("checkpoint")), "{error}");
}

/// Trims a replica at the newest segment boundary at or before `index`.
async fn trim(node: &Node, index: u64) -> std::io::Result<()> {
    let through = node.group.log().last_segment_boundary(RaftIndex(index)).unwrap();
    node.group.trim(through).await?;
    timeout(TIMEOUT, node.group.trimmed(through)).await.expect("trimmed");
    Ok(())
}

/// Waits until the node quarantines its replica, and returns the reason.
async fn abandoned(node: &Node) -> String {
    let abandoned = async {
        loop {
            if let Some((_, reason)) = node.host.quarantined().into_iter().find(|(group, _)| *group == GROUP) {
                return reason;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let abandoned = timeout(TIMEOUT, abandoned).await;
    abandoned.unwrap_or_else(|_| panic!("replica was not abandoned: {:?}", node.host.damage_summary()))
}

/// The damage goes unnoticed until a trim reads the entry.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trim_repairs_the_damage_it_finds() {
    let mut cluster = Cluster::start().await;
    cluster.publish(0..COUNT).await;
    cluster.damage(0, 4, false);
    cluster.damage(0, 7, true);
    trim(cluster.node(0), 40).await.unwrap();
    assert!(cluster.node(0).group.log().log_start() > Offset(8));
    for at in [1, 2] {
        trim(cluster.node(at), 40).await.unwrap();
    }
    cluster.publish(COUNT..COUNT + 2).await;
    for at in 0..3 {
        assert_eq!(cluster.node(at).group.stopped(), None);
    }
    cluster.stop(&[0, 1, 2]).await;
}

/// Other replicas have purged the damaged entry. One remaining copy is enough. If both have purged it, the replica can
/// be neither trimmed nor repaired, and is abandoned so that it can be replaced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_that_needs_entries_purged_by_a_quorum_is_abandoned() {
    let mut cluster = Cluster::start().await;
    cluster.publish(0..COUNT).await;
    let leader = cluster.leader().await;
    let [at, second, third] = [(leader + 1) % 3, (leader + 2) % 3, leader];
    trim(cluster.node(second), 40).await.unwrap();
    cluster.damage(at, 4, false);
    trim(cluster.node(at), 20).await.unwrap();
    trim(cluster.node(third), 40).await.unwrap();
    cluster.publish(COUNT..COUNT + 1).await;
    assert_eq!(cluster.node(at).host.quarantined(), []);

    // The entry is lost locally, but nothing needs it, so the replica keeps running.
    let start = cluster.node(at).group.log().log_start().0 as usize;
    cluster.damage_retained(at, start + 1);
    assert!(matches!(read(cluster.node(at), start + 1), Err(ReadError::Damaged { .. })));
    let reported = async {
        while !cluster.node(at).host.damage_summary().iter().any(|one| one.problem.is_some()) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, reported).await.expect("the failed repair is reported");
    assert_eq!(cluster.node(at).host.quarantined(), []);
    let group = cluster.node(at).group.clone();
    assert!(trim(cluster.node(at), 40).await.is_err());
    let reason = abandoned(cluster.node(at)).await;
    assert!(reason.contains("a quorum has purged"), "{reason}");
    let stopped = async {
        while group.stopped().is_none() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(TIMEOUT, stopped).await.expect("the replica stops");
    drop(group);
    // The other two form a quorum.
    cluster.stop(&[at]).await;
    cluster.publish(COUNT + 1..COUNT + 3).await;
    cluster.stop(&[second, third]).await;
}

/// One range is lost, and the other replicas have purged its start. Its end is retained, but cannot be verified alone.
/// Nothing waits for the range, so only a replacement restores the third copy.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_that_lost_a_range_across_the_log_start_of_a_quorum_is_abandoned() {
    let mut cluster = Cluster::start().await;
    cluster.publish(0..COUNT).await;
    let at = (cluster.leader().await + 1) % 3;
    let others = [(at + 1) % 3, (at + 2) % 3];
    let purged = cluster.node(at).group.log().read_data(Offset(5), RaftIndex(COUNT as u64), 1).unwrap().remove(0);
    let through = LogPosition { term: purged.header.term, index: purged.header.index };
    for other in others {
        let group = &cluster.node(other).group;
        group.trim(through).await.unwrap();
        timeout(TIMEOUT, group.trimmed(through)).await.expect("trimmed");
    }
    cluster.zero(at, 3, 8);
    assert!(matches!(read(cluster.node(at), 3), Err(ReadError::Damaged { first: Offset(3), last: Offset(8), .. })));
    let reason = abandoned(cluster.node(at)).await;
    assert!(reason.contains("a quorum has purged"), "{reason}");
    cluster.stop(&[at]).await;
    cluster.publish(COUNT..COUNT + 2).await;
    for other in others {
        assert_eq!(read(cluster.node(other), 7).unwrap(), payload(7));
    }
    cluster.stop(&others).await;
}

/// A leader wrote an entry that no other replica has stored. A later leader overwrote it, and then the original
/// was damaged. It was never committed, and no replica can supply it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_that_needs_a_damaged_overwritten_entry_is_abandoned() {
    let mut cluster = Cluster::start().await;
    cluster.publish(0..COUNT).await;
    let at = cluster.leader().await;
    let others = [(at + 1) % 3, (at + 2) % 3];
    // A leader rejects proposals unless a quorum responds. Followers with a full disk respond, but store nothing.
    for other in others {
        cluster.set_space(other, Some(DiskSpace { free_size: 0, total_size: 1 << 40 }), SpaceState::Full).await;
    }
    let group = cluster.node(at).group.clone();
    let unreplicated = group.propose(group.status().term, batch(payload(COUNT))).await.unwrap();
    // Saving the vote waits for earlier appends.
    group.log().save_vote(group.log().vote().unwrap()).await.unwrap();
    drop((unreplicated, group));
    // If the leader stopped first, a follower could take over and overwrite the entry before the test damages it.
    cluster.stop(&others).await;
    cluster.stop(&[at]).await;
    cluster.damage_retained(at, COUNT);
    cluster.restart(&others).await;
    cluster.publish(COUNT + 1..COUNT + 3).await;
    let listener = cluster.listeners(&[at]).await.remove(0).1;
    cluster.disks[at] = MemoryDisk::copy_of(&cluster.disks[at]);
    let reason = match cluster.try_open(at, listener).await {
        Ok(node) => {
            let reason = abandoned(&node).await;
            node.host.shutdown().await;
            reason
        }
        Err(error) => error.to_string(),
    };
    assert!(reason.contains("a later leader overwrote"), "{reason}");
    cluster.publish(COUNT + 3..COUNT + 4).await;
    cluster.stop(&others).await;
}

/// A replica was down while the others trimmed their logs. An entry that it must re-apply is damaged, and no other
/// replica has it any more.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_that_must_reapply_entries_purged_by_a_quorum_is_abandoned() {
    let mut cluster = Cluster::start().await;
    cluster.publish(0..COUNT).await;
    let at = (cluster.leader().await + 1) % 3;
    cluster.stop(&[at]).await;
    cluster.damage(at, 4, false);
    for other in (0..3).filter(|other| *other != at) {
        trim(cluster.node(other), 40).await.unwrap();
    }
    cluster.disks[at] = MemoryDisk::copy_of(&cluster.disks[at]);
    let listener = cluster.listeners(&[at]).await.remove(0).1;
    let error = cluster.try_open(at, listener).await.err().expect("it must not open");
    let OpenError::Quarantined { reason, .. } = &error else { panic!("{error}") };
    assert!(reason.contains("a quorum has purged"), "{reason}");
    cluster.publish(COUNT..COUNT + 2).await;
    cluster.stop(&[0, 1, 2].into_iter().filter(|other| *other != at).collect::<Vec<_>>()).await;
}

/// As above, but the replica's checkpoint is from a time when the other replicas were no quorum without it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_with_outdated_members_is_abandoned_too() {
    let mut cluster = Cluster::start().await;
    let leader = cluster.leader().await;
    let at = (leader + 1) % 3;
    let third = (leader + 2) % 3;
    cluster.set_voters(&[leader, at]).await;
    let removed = cluster.nodes[third].take();
    cluster.publish(0..2).await;
    cluster.node(at).group.checkpoint().await.unwrap().unwrap();
    cluster.nodes[third] = removed;
    cluster.set_voters(&[0, 1, 2]).await;
    cluster.publish(2..COUNT).await;
    cluster.stop(&[at]).await;
    cluster.damage(at, 4, false);
    for other in [leader, third] {
        trim(cluster.node(other), 40).await.unwrap();
    }
    cluster.disks[at] = MemoryDisk::copy_of(&cluster.disks[at]);
    let listener = cluster.listeners(&[at]).await.remove(0).1;
    let error = cluster.try_open(at, listener).await.err().expect("it must not open");
    assert!(matches!(error, OpenError::Quarantined { .. }), "{error}");
    cluster.stop(&[leader, third]).await;
}

/// A leader has lost its retention checkpoint, and a follower needs it as a snapshot. No replica stops, and the
/// follower gets the snapshot from another leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_without_a_retention_checkpoint_transfers_leadership() {
    let mut cluster = Cluster::start().await;
    cluster.publish(0..1).await;
    cluster.nodes.iter().flatten().for_each(|node| node.group.set_elections_enabled(false));
    let intact = cluster.leader().await;
    let down = (intact + 1) % 3;
    let damaged = (intact + 2) % 3;
    cluster.stop(&[down]).await;
    cluster.publish(1..COUNT).await;
    for at in [intact, damaged] {
        trim(cluster.node(at), 40).await.unwrap();
    }
    // Damage a follower's checkpoint, then make it the leader. The current leader may already hold a copy in memory.
    let dir = format!("logs/{GROUP}-{}", 101 + damaged);
    let names = cluster.disks[damaged].list(&dir).unwrap();
    let checkpoints: Vec<_> = names.iter().filter(|name| name.starts_with("checkpoint")).collect();
    assert!(!checkpoints.is_empty(), "{names:?}");
    for name in checkpoints {
        let path = format!("{dir}/{name}");
        let bytes = cluster.disks[damaged].bytes(&path).unwrap();
        cluster.disks[damaged].set_bytes(&path, &bytes[..bytes.len() / 2]).unwrap();
    }
    let mut status = cluster.node(intact).group.watch();
    let term = status.borrow().term;
    cluster.node(intact).group.transfer_leader(NodeId(damaged as u64 + 1)).await.unwrap();
    timeout(TIMEOUT, status.wait_for(|status| status.term > term)).await.expect("a new term").unwrap();
    cluster.restart(&[down]).await;
    cluster.node(down).group.set_elections_enabled(false);
    let mut readable = cluster.node(down).group.readable();
    let caught_up = readable.wait_for(|readable| readable.index >= Some(RaftIndex(COUNT as u64)));
    timeout(TIMEOUT, caught_up).await.expect("the follower gets the state").unwrap();
    for at in 0..3 {
        assert_eq!(cluster.node(at).group.stopped(), None);
    }
    assert_eq!(cluster.leader().await, intact);
    cluster.publish(COUNT..COUNT + 2).await;
    cluster.stop(&[0, 1, 2]).await;
}

/// Reading past the end of the log returns nothing and records no damage.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reading_past_the_log_end_is_not_damage() {
    let mut cluster = Cluster::start().await;
    cluster.publish(0..3).await;
    for at in 0..3 {
        let log = cluster.node(at).group.log();
        assert!(log.entries(RaftIndex(1_000)..RaftIndex(1_001), 1).unwrap().is_empty());
        assert_eq!(cluster.node(at).host.damage_summary(), []);
    }
    cluster.stop(&[0, 1, 2]).await;
}
