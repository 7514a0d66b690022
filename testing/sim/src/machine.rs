//! A simulated broker: the real node on an in-memory disk.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::{NodeId, wire::NodeInfo};
use arqon_spine::{Clock, Config, Extensions, IfStale, Listeners, Node, RestoreSource, restore_into};
use arqon_storage::{Backend, Disk, FaultyDisk, Identity, MemoryDisk, Options, Store};
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use crate::{
    network::HostState, object_store::ObjectStores, policy::BlockAll, random::Random, system::HostId, world::World,
};

/// The store has no threads, so it is stepped at least this often.
const STEP_INTERVAL: Duration = Duration::from_millis(50);
/// Segment size with an archive. Local retention deletes only closed segments.
const ARCHIVED_SEGMENT_SIZE: u64 = 8 << 10;
/// Latency range of one store step on a healthy disk, in ns.
const STEP_NS: (u64, u64) = (80_000, 600_000);

/// State shared between the simulator and the node's task.
#[derive(Default)]
pub struct Shared {
    node: Mutex<Option<Node>>,
    /// The startup error, if any.
    failed: Mutex<Option<String>>,
    stop: Notify,
    has_stopped: AtomicBool,
    /// Maximum extra latency of a store step, in ns.
    slow_ns: AtomicU64,
}

/// One broker, its disk and its fault state.
pub struct Machine {
    /// The node id, which is also the host number.
    pub number: u8,
    config: Config,
    options: Options,
    object_stores: Option<ObjectStores>,
    memory: MemoryDisk,
    disk: FaultyDisk,
    shared: Arc<Shared>,
    random: Random,
    failed_count: u64,
    boot_count: u64,
    /// A shutdown was requested since the last boot.
    is_stopping: bool,
    /// The disk ignores syncs.
    ignores_syncs: bool,
}

impl Machine {
    /// Creates a stopped machine with an empty disk.
    #[must_use]
    pub fn new(number: u8, config: Config, options: Options, random: Random) -> Self {
        let memory = MemoryDisk::new();
        let disk = FaultyDisk::new(Arc::new(memory.clone()));
        let shared = Arc::default();
        let failed_count = 0;
        let boot_count = 0;
        let is_stopping = false;
        let ignores_syncs = false;
        Self {
            number,
            config,
            options,
            object_stores: None,
            memory,
            disk,
            shared,
            random,
            failed_count,
            boot_count,
            is_stopping,
            ignores_syncs,
        }
    }

    /// Makes this disk and its replacements ignore syncs.
    pub fn ignore_syncs(&mut self) {
        self.ignores_syncs = true;
        self.memory.ignore_syncs();
    }

    /// Sets the archive for the next boot.
    pub fn set_archive(&mut self, archive: arqon_spine::Archive, stores: ObjectStores) {
        (self.config.archive, self.object_stores) = (Some(archive), Some(stores));
        self.options.segment_size_first = ARCHIVED_SEGMENT_SIZE;
        self.options.segment_size_max = ARCHIVED_SEGMENT_SIZE;
    }

    /// Sets the node's peers for the next boot.
    pub fn set_peers(&mut self, peers: Vec<arqon_spine::Peer>) {
        self.config.peers = peers;
    }

    /// The node's id and addresses, for adding it to the cluster.
    #[must_use]
    pub fn info(&self) -> NodeInfo {
        let listen = self.config.listen.clone();
        NodeInfo {
            node: u64::from(self.number),
            client_address: listen.client,
            peer_address: listen.peer,
            control_address: listen.control,
            ..NodeInfo::default()
        }
    }

    /// Number of boots so far.
    #[must_use]
    pub fn boot_count(&self) -> u64 {
        self.boot_count
    }

    /// The machine's network host.
    #[must_use]
    pub fn host(&self) -> HostId {
        HostId(self.number)
    }

    /// The underlying disk, without error injection.
    #[must_use]
    pub fn memory(&self) -> &MemoryDisk {
        &self.memory
    }

    /// The error-injecting wrapper of the disk.
    #[must_use]
    pub fn disk(&self) -> &FaultyDisk {
        &self.disk
    }

    /// Adds up to `slow` to each store step.
    pub fn set_slow(&self, slow: Duration) {
        self.shared.slow_ns.store(slow.as_nanos() as u64, Relaxed);
    }

    /// The startup error, if any.
    #[must_use]
    pub fn failed(&self) -> Option<String> {
        self.shared.failed.lock().clone()
    }

    /// Returns why the node is not ready, or `None` if it is.
    #[must_use]
    pub fn not_ready(&self) -> Option<String> {
        let node = self.shared.node.lock();
        node.as_ref().map_or_else(|| Some("it is not started".to_owned()), Node::not_ready)
    }

    /// Starts the broker.
    pub fn boot(&mut self, world: &mut World) {
        self.shared = Arc::default();
        self.boot_count += 1;
        self.is_stopping = false;
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        let config = self.config.clone();
        let options = self.options.clone();
        let object_stores = self.object_stores.clone().map(|stores| Arc::new(stores) as _);
        let extensions = Extensions { object_stores, policy_engine: Some(Arc::new(BlockAll)), ..Extensions::default() };
        let program = run((config, extensions), options, disk, self.shared.clone(), self.random.fork());
        world.boot(self.host(), program);
    }

    /// Starts to restore the last consistent backup at `url`. [`Self::has_stopped`] and [`Self::failed`] report the
    /// outcome.
    pub fn restore(&mut self, url: &str, world: &mut World) {
        self.shared = Arc::default();
        let store = self.open_store();
        let stores = self.object_stores.clone();
        let config = self.config.clone();
        let shared = self.shared.clone();
        let random = self.random.fork();
        let source = RestoreSource::newest(url, IfStale::Earlier);
        world.boot(self.host(), async move {
            let restored = async {
                let store = store.map_err(|error| error.to_string())?;
                let stores = stores.ok_or("no archive")?;
                tokio::spawn(step(store.clone(), shared.clone(), random));
                restore_into(&store, &config, source, &stores).await.map_err(|error| error.to_string())?;
                store.close().await;
                Ok(())
            };
            let failed = restored.await.err();
            *shared.failed.lock() = failed;
            shared.has_stopped.store(true, Relaxed);
        });
    }

    /// Kills the broker. Unsynced writes survive, still unsynced.
    pub fn kill(&mut self, world: &mut World) {
        self.replace_disk(self.memory.kill());
        world.stop(self.host(), HostState::Dead);
        drop(self.shared.node.lock().take());
    }

    /// Cuts the power. Unsynced writes are lost, torn or intact.
    pub fn cut_power(&mut self, world: &mut World) {
        let seed = self.random.next();
        self.replace_disk(self.memory.cut(seed));
        world.stop(self.host(), HostState::Off);
        drop(self.shared.node.lock().take());
    }

    /// Kills the broker and replaces its disk with an empty one.
    pub fn wipe(&mut self, world: &mut World) {
        self.kill(world);
        self.replace_disk(MemoryDisk::new());
        if self.ignores_syncs {
            self.memory.ignore_syncs();
        }
    }

    fn replace_disk(&mut self, memory: MemoryDisk) {
        self.disk = FaultyDisk::new(Arc::new(memory.clone()));
        self.memory = memory;
        self.failed_count = self.memory.refused_count();
    }

    /// Whether an injected error or a full disk failed an operation since the last call.
    pub fn take_has_failed(&mut self) -> bool {
        let count = self.disk.failed_count() + self.memory.refused_count();
        std::mem::replace(&mut self.failed_count, count) != count
    }

    /// Requests a clean shutdown.
    pub fn request_stop(&mut self, world: &mut World) {
        self.is_stopping = true;
        self.shared.stop.notify_one();
        world.wake(self.host());
    }

    /// Whether a shutdown was requested.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    /// Whether the shutdown has completed.
    #[must_use]
    pub fn has_stopped(&self) -> bool {
        self.shared.has_stopped.load(Relaxed)
    }

    /// Opens the store of a stopped machine.
    ///
    /// # Errors
    /// The store cannot be opened.
    pub fn open_store(&mut self) -> Result<Store, arqon_storage::OpenError> {
        self.replace_disk(self.memory.kill());
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        Store::open_on(disk, identity(&self.config), self.options.clone())
    }
}

fn identity(config: &Config) -> Identity {
    Identity { cluster: config.cluster.clone(), node: NodeId(config.node) }
}

/// Storage options without threads and with small segments, so that a short run rolls and drops segments.
#[must_use]
pub fn small_options(random: &mut Random) -> Options {
    let segment_size_first = *random.pick(&[16 << 10, 64 << 10, 256 << 10]);
    Options {
        backend: Backend::Plain,
        thread_count: 0,
        segment_size_first,
        segment_size_max: segment_size_first * 2,
        fill_size: 4 << 10,
        // A segment with few index points has no saved index and is scanned in full when it is opened.
        index_step: *random.pick(&[512, 4 << 10]),
        ..Options::default()
    }
}

async fn run(
    (config, extensions): (Config, Extensions),
    options: Options,
    disk: Arc<dyn Disk>,
    shared: Arc<Shared>,
    random: Random,
) {
    let fail = |error: &dyn std::fmt::Display| {
        tracing::warn!("the node failed to start: {error}");
        *shared.failed.lock() = Some(error.to_string());
    };
    let store = match Store::open_on(disk, identity(&config), options) {
        Ok(store) => store,
        Err(error) => return fail(&error),
    };
    let stepping = tokio::spawn(step(store.clone(), shared.clone(), random));
    let addresses = match config.listen_addresses() {
        Ok(addresses) => addresses,
        Err(error) => return fail(&error),
    };
    let started = match Listeners::bind(&addresses) {
        Ok(listeners) => Node::start_with_store(config, listeners, Clock::default(), store, extensions).await,
        Err(error) => Err(error),
    };
    match started {
        Ok(node) => *shared.node.lock() = Some(node),
        Err(error) => return fail(&error),
    }
    shared.stop.notified().await;
    let node = shared.node.lock().take();
    if let Some(node) = node {
        node.shutdown().await;
    }
    stepping.abort();
    shared.has_stopped.store(true, Relaxed);
}

/// Does the work of the store's threads, with simulated latency.
async fn step(store: Store, shared: Arc<Shared>, mut random: Random) {
    loop {
        // The timeout covers steps that are triggered by time alone.
        drop(timeout(STEP_INTERVAL, store.step_announced()).await);
        loop {
            let slow_ns = shared.slow_ns.load(Relaxed);
            let extra_ns = if slow_ns > 0 { random.range(slow_ns / 2..slow_ns) } else { 0 };
            // Runtime timers have 1 ms resolution, so most steps take 1 ms and the rest take no time.
            let pause_ns = random.range(STEP_NS.0..STEP_NS.1) + extra_ns;
            if pause_ns > STEP_NS.1 / 3 {
                sleep(Duration::from_nanos(pause_ns)).await;
            }
            if !store.step() {
                break;
            }
        }
    }
}
