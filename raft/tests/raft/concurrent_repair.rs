//! A node repairs its logs concurrently, so a log whose peers do not respond does not block the others.

use std::{
    io,
    ops::Range,
    sync::{Arc, Condvar, Mutex, Weak},
    time::Duration,
};

use arqon_proto::{GroupId, NodeId, Offset};
use arqon_raft::{DamageSummary, Group, Host};
use arqon_storage::{BlockFile, Disk, File, Identity, MemoryDisk, Options, ReadError, Store};
use bytes::Bytes;
use tokio::{net::TcpListener, sync::Notify, time::timeout};

use crate::support::{GROUP, Sizes, TIMEOUT, batch, first_replica, open_group, open_node, payloads, propose_to_leader};

/// A second group, whose reads are never blocked.
const OTHER: GroupId = GroupId(8);
const COUNT: usize = 60;
const PAYLOAD_SIZE: usize = 600;
/// The damaged records. Record 0 is in a different segment from the rest.
const DAMAGED: [usize; 8] = [0, 40, 42, 44, 46, 48, 50, 52];

/// Blocks readers while it is shut.
#[derive(Default)]
struct Gate {
    is_shut: Mutex<bool>,
    opened: Condvar,
    /// Notified when a reader of the first segment is blocked.
    asked_for_first: Notify,
}

impl Gate {
    fn pass(&self, is_first: bool) {
        let is_shut = self.is_shut.lock().unwrap();
        if *is_shut && is_first {
            self.asked_for_first.notify_one();
        }
        drop(self.opened.wait_while(is_shut, |is_shut| *is_shut).unwrap());
    }

    /// Shuts the gate until the returned guard is dropped.
    fn shut(&self) -> Shut<'_> {
        *self.is_shut.lock().unwrap() = true;
        Shut(self)
    }
}

struct Shut<'a>(&'a Gate);

impl Drop for Shut<'_> {
    fn drop(&mut self) {
        *self.0.is_shut.lock().unwrap() = false;
        self.0.opened.notify_all();
    }
}

/// Passes everything on to another disk. Reads of the log of [`GROUP`] go through the gate.
struct GatedDisk {
    disk: MemoryDisk,
    gate: Arc<Gate>,
}

impl GatedDisk {
    fn wrap(&self, path: &str, file: Arc<dyn File>) -> Arc<dyn File> {
        if !path.starts_with(&format!("logs/{GROUP}-")) {
            return file;
        }
        let is_first = path.ends_with(&format!("-{:020}.seg", 0));
        Arc::new(GatedFile { file, is_first, gate: Arc::clone(&self.gate) })
    }
}

impl Disk for GatedDisk {
    fn name(&self) -> String {
        self.disk.name()
    }

    fn lock(&self, path: &str) -> io::Result<()> {
        self.disk.lock(path)
    }

    fn unlock(&self) {
        self.disk.unlock();
    }

    fn open(&self, path: &str) -> io::Result<Arc<dyn File>> {
        Ok(self.wrap(path, self.disk.open(path)?))
    }

    fn create(&self, path: &str) -> io::Result<Arc<dyn File>> {
        // Files are created under a temporary name.
        let name = path.strip_suffix(".tmp").unwrap_or(path);
        Ok(self.wrap(name, self.disk.create(path)?))
    }

    fn open_blocks(&self, path: &str) -> io::Result<Arc<dyn BlockFile>> {
        self.disk.open_blocks(path)
    }

    fn flush(&self) -> io::Result<()> {
        self.disk.flush()
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn create_dir(&self, path: &str) -> io::Result<()> {
        self.disk.create_dir(path)
    }

    fn remove_dir(&self, path: &str) -> io::Result<()> {
        self.disk.remove_dir(path)
    }

    fn sync_dir(&self, path: &str) -> io::Result<()> {
        self.disk.sync_dir(path)
    }

    fn list(&self, path: &str) -> io::Result<Vec<String>> {
        self.disk.list(path)
    }
}

struct GatedFile {
    file: Arc<dyn File>,
    is_first: bool,
    gate: Arc<Gate>,
}

impl File for GatedFile {
    fn write_at(&self, pieces: &[Bytes], at: u64) -> io::Result<()> {
        self.file.write_at(pieces, at)
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync()
    }

    fn read_at(&self, buffer: &mut [u8], at: u64) -> io::Result<usize> {
        self.gate.pass(self.is_first);
        self.file.read_at(buffer, at)
    }

    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }

    fn view(&self, at: u64, size: usize, capacity: u64) -> io::Result<Bytes> {
        self.gate.pass(self.is_first);
        self.file.view(at, size, capacity)
    }

    fn users(&self) -> Weak<()> {
        self.file.users()
    }

    fn read_past_cache(&self, at: u64, size: usize) -> io::Result<Option<(u64, Bytes)>> {
        self.gate.pass(self.is_first);
        self.file.read_past_cache(at, size)
    }
}

/// A payload that contains its number.
fn payload(number: usize) -> Vec<u8> {
    format!("payload {number:04} ").bytes().cycle().take(PAYLOAD_SIZE).collect()
}

/// Writes the records of a group, and waits until both replicas have them.
async fn publish(replicas: [&Group; 2]) {
    let mut last = None;
    for number in 0..COUNT {
        let (_, proposal) = propose_to_leader(replicas, batch(payload(number))).await;
        last = Some(timeout(TIMEOUT, proposal).await.expect("the proposal completes").unwrap().position.index);
    }
    for group in replicas {
        let mut readable = group.readable();
        let reached = readable.wait_for(|readable| readable.index >= last);
        timeout(TIMEOUT, reached).await.expect("convergence").unwrap();
        // The committed position is saved with the durable mark, shortly afterwards. Saving the vote waits for it.
        group.log().save_vote(group.log().vote().unwrap()).await.unwrap();
    }
}

/// Flips a bit of a record on a replica's disk, then reads it so that the log lists it as damaged.
fn damage(disk: &MemoryDisk, group: &Group, number: usize) {
    let dir = format!("logs/{}-{}", group.id(), group.replica());
    let names = disk.list(&dir).unwrap();
    let wanted = payload(number);
    let found = names.iter().filter(|name| name.ends_with(".seg")).any(|name| {
        let path = format!("{dir}/{name}");
        let mut bytes = disk.bytes(&path).unwrap();
        let found = bytes.windows(PAYLOAD_SIZE).position(|bytes| bytes == wanted);
        if let Some(at) = found {
            bytes[at + 77] ^= 8;
            disk.set_bytes(&path, &bytes).unwrap();
        }
        found.is_some()
    });
    assert!(found, "payload {number} is in no segment of {dir}");
    let through = group.readable().borrow().index.unwrap();
    let read = group.log().read_data(Offset(number as u64), through, 1);
    assert!(matches!(read, Err(ReadError::Damaged { .. })), "{read:?}");
}

fn summary(host: &Host, group: GroupId) -> DamageSummary {
    host.damage_summary().into_iter().find(|one| one.group == group).expect("the log is or was damaged")
}

/// Waits until a log has repaired `count` ranges and has no damage.
async fn repaired(host: &Host, group: GroupId, count: u64) {
    let done = async {
        loop {
            // A log is not listed between its first repair and the count of it.
            let is_done = |it: &DamageSummary| it.group == group && it.repaired_count == count && it.damaged.is_empty();
            if host.damage_summary().iter().any(is_done) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let repaired = timeout(TIMEOUT, done).await;
    repaired.unwrap_or_else(|_| panic!("not repaired: {:?}", host.damage_summary()));
}

/// A node has a damaged log whose only peer hangs on reads of its copy. Each range is requested in turn and times out
/// slowly. Meanwhile damage is found in another log, which the same peer can supply at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unresponsive_peer_does_not_block_the_repair_of_another_log() {
    let options = Options {
        segment_size_first: 24 << 10,
        segment_size_max: 24 << 10,
        index_step: 4 << 10,
        recent_size_max: 1 << 10,
        fill_size: 4 << 10,
        scrub_rate_max: 0,
        ..Options::default()
    };
    let ids: Range<u64> = 1..3;
    let mut addresses = Vec::new();
    let mut listeners = Vec::new();
    for id in ids.clone() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        addresses.push((NodeId(id), listener.local_addr().unwrap().to_string()));
        listeners.push(listener);
    }
    let own = MemoryDisk::new();
    let gate = Arc::<Gate>::default();
    let disks: [Arc<dyn Disk>; 2] =
        [Arc::new(own.for_new_process()), Arc::new(GatedDisk { disk: MemoryDisk::new(), gate: Arc::clone(&gate) })];
    let mut nodes = Vec::new();
    let mut others = Vec::new();
    for ((id, listener), disk) in ids.zip(listeners).zip(disks) {
        let identity = Identity { cluster: "test".into(), node: NodeId(id) };
        let store = Store::open_on(disk, identity, options.clone()).unwrap();
        let node = open_node(id, first_replica(id), &addresses, store, listener, None).await.unwrap();
        let other = open_group(&node.host, OTHER, id, first_replica(id), &addresses, Sizes::default()).await;
        nodes.push(node);
        others.push(other.unwrap());
    }
    publish([&nodes[0].group, &nodes[1].group]).await;
    publish([&others[0], &others[1]]).await;

    let host = &nodes[0].host;
    let shut = gate.shut();
    // Damage record 0 last. An attempt that starts with it covers all ranges, and outlasts the test's timeout.
    for number in DAMAGED.into_iter().rev() {
        damage(&own, &nodes[0].group, number);
    }
    timeout(2 * TIMEOUT, gate.asked_for_first.notified()).await.expect("the peer receives a repair request");
    damage(&own, &others[0], 4);
    repaired(host, OTHER, 1).await;
    let waiting = summary(host, GROUP);
    assert_eq!((waiting.repaired_count, waiting.damaged.len()), (0, DAMAGED.len()), "{waiting:?}");
    drop(shut);
    repaired(host, GROUP, DAMAGED.len() as u64).await;
    let expected: Vec<Bytes> = (0..COUNT).map(|number| payload(number).into()).collect();
    for group in [&nodes[0].group, &others[0]] {
        assert_eq!(payloads(group), expected);
    }
    drop(others);
    for node in nodes {
        let crate::support::Node { host, group, .. } = node;
        drop(group);
        host.shutdown().await;
    }
}
