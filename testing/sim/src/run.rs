//! One run: starts a cluster, runs the workload while injecting faults, heals them and checks the invariants.

mod archive;
mod features;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_proto::wire;
use arqon_queue_checks::{Fact as QueueFact, Kind as QueueKind, Operation, operation_counts};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};

use self::features::Features;
use crate::{
    cluster::{Access, Cluster},
    faults::{Faults, Kind},
    history::{Fact, History, TopicPartition},
    invariants::{self, Observations},
    logs,
    machine::Machine,
    network::{HostState, Network},
    random::Random,
    system::{self, HostId, now_ns},
    trace,
    workload::{
        self, LoadLevel, Stop,
        append::{self, LOG_TOPIC},
        archive::Backups,
        circuit::{self, DERIVED, derives},
        group::{self, Seen},
        leases,
        metadata::{self, SharedTrimHistory, TRIMMED, Topics},
        no_retry,
        queue::{self, JOBS, RESULTS},
        queue_checks,
        quotas::Quotas,
        resend::{self, ResendPool},
        tail,
    },
    world::World,
};

const SECOND_NS: u64 = 1_000_000_000;
/// Timeout for a new cluster to elect leaders and create the topics.
const SETUP_NS: u64 = 30 * SECOND_NS;
/// Writes must resume within this time after all faults are healed.
const RESUME_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for each of the other steps after healing.
const CONVERGE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for nodes to become ready. A replica that cannot be repaired is abandoned after a minute and copied again.
const READY_NS: u64 = 180 * SECOND_NS;
const STOP_NS: u64 = 40 * SECOND_NS;
/// Attempts before a job is dead-lettered: more than worker crashes and lease expiries can use up.
const ATTEMPT_COUNT_MAX: u32 = 1_000;
const WORKER_COUNT: u8 = 2;
/// Maximum lifetime of a worker during the fault phase.
const WORKER_LIFE_NS: u64 = 12 * SECOND_NS;
/// Percentage of runs with a circuit, and with a consumer group. Each costs as much as the log workload.
const CIRCUIT_PERCENT: u64 = 25;
const GROUP_PERCENT: u64 = 25;
/// Percentage of runs with the job options workload, and with the replay workload.
const JOB_OPTIONS_PERCENT: u64 = 25;
const REPLAY_PERCENT: u64 = 15;
/// Maximum number of violations in a report.
const VIOLATION_COUNT_MAX: usize = 20;
/// First client id of the producers that check that writes resume.
const LAST_CLIENT: u64 = 900;

/// The inputs of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Determines everything else.
    pub seed: u64,
    /// Duration of the fault phase.
    pub length: Duration,
    /// Number of brokers; drawn from the seed if absent.
    pub node_count: Option<u8>,
    /// Fault kinds; drawn from the seed if absent.
    pub kinds: Option<Vec<Kind>>,
    /// Makes the disks ignore syncs. A positive control: the checks must then find lost writes.
    pub lying_disks: bool,
    /// Draws no [`Features`], job options or queue settings.
    pub basic: bool,
    /// Always runs the queue checks, with little other load.
    pub queues: bool,
    /// Runs the exclusive queue, with little other load.
    pub rigs: bool,
    /// Runs the compacted topic, with little other load.
    pub compaction: bool,
    /// Runs jobs that hand over, with little other load.
    pub pipelines: bool,
    /// Always change retention, tokens, policies and approvals.
    pub changes_settings: bool,
    /// Gives the cluster an archive in a faulty object store, and a short local retention.
    pub archive: bool,
    /// Probability of each of the object store's faults; drawn from the seed if absent, and then possibly zero.
    pub store_fault_percent: Option<u64>,
    /// As `archive`. The cluster is first destroyed under load and restored.
    pub restore: bool,
    /// Always grows a queue, changes its replication factor and rebalances.
    pub reshape: bool,
}

/// The result of a run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// The seed.
    pub seed: u64,
    /// The features that were drawn or forced.
    #[serde(default)]
    pub features: Vec<String>,
    /// Hash of the event trace. Identical runs have equal hashes.
    pub hash: u64,
    /// Number of trace events.
    pub event_count: u64,
    /// Simulated time in ms.
    pub simulated_ms: u64,
    /// CPU time in ms.
    pub cpu_ms: u64,
    /// Number of injected faults, by kind.
    pub faults: BTreeMap<String, u64>,
    /// Number of acknowledged values.
    pub acked_count: u64,
    /// Number of completed jobs.
    pub completed_count: u64,
    /// Number of attempts at joins within pipelines.
    #[serde(default)]
    pub pipeline_join_count: u64,
    /// Number of acknowledged answers to questions.
    pub answer_count: u64,
    /// Number of changes of partitions and replicas that completed before the faults were healed.
    #[serde(default)]
    pub operations: BTreeMap<Operation, u64>,
    /// Number of pulses of the exclusive queue.
    pub pulse_count: u64,
    /// Number of those that were interrupted or orphaned.
    pub cut_pulse_count: u64,
    /// For each emergency stop that met a pulse, the simulated time until the rig was off.
    #[serde(default)]
    pub stop_delays_ms: Vec<u64>,
    /// Number of events that were only in the archive at the end.
    #[serde(default)]
    pub remote_count: u64,
    /// Number of requests to the object store that were made to fail.
    #[serde(default)]
    pub store_fault_count: u64,
    /// Number of delivered packets.
    pub delivered_count: u64,
    /// Time from healing until the last partition accepted a write, in ms.
    pub resumed_ms: u64,
    /// Violations, as (rule, description). `arqon-jepsen` reads this field.
    #[serde(rename = "broken")]
    pub violation: Vec<(String, String)>,
}

static PANIC_COUNT: AtomicU64 = AtomicU64::new(0);
static FIRST_PANIC: Mutex<String> = Mutex::new(String::new());

fn count_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let text = panic.to_string().replace('\n', " ");
        eprintln!("host {} panicked: {text}", system::host().0);
        if PANIC_COUNT.fetch_add(1, Relaxed) == 0 {
            *FIRST_PANIC.lock() = text;
        }
    }));
}

/// A worker's machine, which is periodically killed while it holds leases.
struct Worker {
    host: HostId,
    life_count: u64,
    dies_ns: u64,
}

impl Worker {
    fn new(host: HostId) -> Self {
        Self { host, life_count: 0, dies_ns: u64::MAX }
    }
}

struct Run {
    features: Features,
    world: World,
    cluster: Cluster,
    faults: Faults,
    history: History,
    clients: HostId,
    workers: Vec<Worker>,
    trim_history: SharedTrimHistory,
    topics: Topics,
    resend_pool: ResendPool,
    /// The values that the consumer group has read, if the run has one.
    seen: Option<Seen>,
    has_circuit: bool,
    queues: Vec<queue_checks::Queue>,
    load: LoadLevel,
    random: Random,
    topic_partitions: Vec<TopicPartition>,
    observations: Observations,
    healed_ns: u64,
    resumed_ms: u64,
    /// The checker of the backups, if the run has an archive.
    backups: Option<Backups>,
    remote_count: u64,
    /// The workload's clients have higher ids.
    first_client: u64,
}

/// Runs a seed. The calling thread then belongs to the simulation, so a process can run only one seed and should exit
/// afterwards.
///
/// # Panics
/// The temporary directory for the key file cannot be created, or the simulator has a bug.
#[must_use]
pub fn run(settings: &Settings) -> Report {
    count_panics();
    let folder = tempfile::tempdir().expect("cannot create a temporary directory");
    let mut random = Random::new(settings.seed);
    system::activate(random.next(), Network::new(random.fork()));
    let drawn = if random.percent(25) { 5 } else { 3 };
    let node_count = settings.node_count.unwrap_or(drawn);
    let mut cluster = Cluster::new(node_count, folder.path(), &mut random).expect("cannot set up the cluster");
    if settings.lying_disks {
        cluster.machines.iter_mut().for_each(Machine::ignore_syncs);
    }
    let capacity = cluster.machines.len();
    let mut faults = Faults::new(usize::from(node_count), capacity, settings.kinds.as_deref(), random.fork());
    trace::event(&format!("seed {}, {} nodes, faults {:?}", settings.seed, node_count, faults.kinds()));
    let features = Features::draw(settings);
    let mut queues = Vec::new();
    let changes_time = faults.kinds().iter().any(|kind| matches!(kind, Kind::ClockOfAll | Kind::BootClock));
    let jobs = if settings.seed.is_multiple_of(2) { QueueKind::Composed } else { QueueKind::Jobs };
    for (kind, percent) in [(jobs, JOB_OPTIONS_PERCENT), (QueueKind::Replay, REPLAY_PERCENT)] {
        if (random.percent(percent) && !changes_time) || settings.queues {
            queues.push(queue_checks::Queue::new(kind, &cluster.access, &mut random));
        }
    }
    for (kind, is_on) in [(QueueKind::Rig, features.rig), (QueueKind::Backlog, features.backlog)] {
        queues.extend(is_on.then(|| queue_checks::Queue::new(kind, &cluster.access, &mut random)));
    }
    if !settings.basic {
        queues.iter_mut().for_each(queue_checks::Queue::draw_mix);
    }
    for (kind, is_on) in [
        (QueueKind::Compaction, settings.compaction),
        (QueueKind::Settings, features.changes_settings),
        (QueueKind::Pipelines, settings.pipelines),
        (QueueKind::Reshape, features.reshape),
    ] {
        queues.extend(is_on.then(|| queue_checks::Queue::new(kind, &cluster.access, &mut random)));
    }
    faults.skew_one_clock_only = !queues.is_empty();
    let mut run = Run {
        features,
        world: World::default(),
        clients: cluster.clients(),
        workers: (0..WORKER_COUNT).map(|number| Worker::new(cluster.worker(number))).collect(),
        cluster,
        faults,
        history: History::default(),
        trim_history: SharedTrimHistory::default(),
        topics: Topics::default(),
        resend_pool: ResendPool::default(),
        seen: random.percent(GROUP_PERCENT).then(Seen::default),
        has_circuit: random.percent(CIRCUIT_PERCENT),
        queues,
        load: LoadLevel::draw(&mut random),
        random,
        topic_partitions: Vec::new(),
        observations: Observations::default(),
        healed_ns: 0,
        resumed_ms: 0,
        backups: None,
        remote_count: 0,
        first_client: 0,
    };
    if settings.queues || settings.rigs || settings.compaction || settings.pipelines || settings.changes_settings {
        (run.has_circuit, run.seen, run.load) = (false, None, LoadLevel::Light);
    }
    run.has_circuit |= features.restore;
    if features.archive {
        run.enable_archive(settings.store_fault_percent);
    }
    trace::event(&format!("features: {}", run.feature_names().join(", ")));
    if run.set_up() && (!features.restore || run.destroy_and_restore(settings)) {
        run.work(settings.length);
        run.read_logs();
    }
    run.report(settings.seed)
}

impl Run {
    /// Advances time until `flag` is set. Returns false on timeout.
    fn wait_for(&mut self, flag: &Arc<AtomicBool>, until_ns: u64) -> bool {
        let world = &mut self.world;
        let cluster = &mut self.cluster;
        let faults = &mut self.faults;
        world.run_until(until_ns, &mut |world, host| {
            faults.crash_if_due(world, cluster, host);
            flag.load(Relaxed)
        });
        flag.load(Relaxed)
    }

    /// Runs `work` on the clients' machine to completion. Returns false on timeout.
    fn run_client(&mut self, until_ns: u64, work: impl Future<Output = ()> + Send + 'static) -> bool {
        let done = Arc::new(AtomicBool::new(false));
        let flag = done.clone();
        self.world.spawn(self.clients, async move {
            work.await;
            flag.store(true, Relaxed);
        });
        self.wait_for(&done, until_ns)
    }

    fn late(&mut self, what: impl Into<String>) {
        self.observations.late.push(what.into());
    }

    fn set_up(&mut self) -> bool {
        // Machines without a running node refuse connections, so that clients need not wait for a timeout.
        for machine in &self.cluster.machines {
            self.world.stop(machine.host(), HostState::Dead);
        }
        self.cluster.boot_all(&mut self.world);
        self.boot_clients();
        let partitions = self.random.range(1..4) as u32;
        let mut topics = vec![LOG_TOPIC, JOBS, RESULTS];
        topics.extend(self.has_circuit.then_some(DERIVED));
        for topic in &topics {
            self.topic_partitions
                .extend((0..partitions).map(|partition| TopicPartition { topic: (*topic).to_owned(), partition }));
        }
        self.topic_partitions.push(TopicPartition { topic: TRIMMED.to_owned(), partition: 0 });
        let access = self.cluster.access.clone();
        let queues = self.queues.clone();
        let in_time = self.run_client(now_ns() + SETUP_NS, async move {
            for (name, partitions) in topics.iter().map(|name| (*name, partitions)).chain([(TRIMMED, 1)]) {
                let config = wire::TopicConfig {
                    name: name.to_owned(),
                    partitions,
                    retention_ms: 24 * 3_600_000,
                    attempts_max: if name == JOBS { ATTEMPT_COUNT_MAX } else { 0 },
                    ..Default::default()
                };
                workload::create_topic(&access, config).await;
            }
            if topics.contains(&DERIVED) {
                circuit::apply(&access).await;
            }
            for queue in queues {
                queue.set_up().await;
            }
        });
        if !in_time {
            let states: Vec<_> = self.cluster.machines.iter().map(|m| (m.failed(), m.not_ready())).collect();
            self.late(format!("timed out creating topics in a new cluster: {states:?}"));
        }
        in_time
    }

    /// Runs the workload with faults, then heals them and collects the final state.
    fn work(&mut self, length: Duration) {
        let producers = Stop::default();
        let workers = Stop::default();
        self.start_clients(&producers, &workers);
        self.start_metadata_clients(&producers);
        self.inject_faults(length, &producers, &workers);
        self.backups.iter().for_each(|backups| backups.stores.heal());
        self.faults.heal(&mut self.world, &mut self.cluster);
        self.healed_ns = now_ns();
        self.check_resumption();
        producers.set();
        self.queues.iter().for_each(queue_checks::Queue::end);
        self.finish_members();
        self.resend_acked();
        // A write whose client has given up may still be retransmitted. It must not arrive after the final read.
        self.world.run_until(now_ns() + 2 * crate::network::RETRY_NS_MAX, &mut |_, _| false);
        self.drain();
        self.finish_queues();
        workers.set();
        self.finish_archive();
        self.read_finals();
        self.list_topics();
        self.check_readiness();
        self.stop_nodes();
    }

    fn inject_faults(&mut self, length: Duration, producers: &Stop, workers: &Stop) {
        let end_ns = now_ns() + length.as_nanos() as u64;
        self.faults.plan(now_ns(), end_ns);
        if self.features.reshape {
            self.faults.plan_member_changes(length.as_nanos() as u64);
        }
        self.start_archive(producers, end_ns);
        if self.features.quotas != Quotas::default() {
            let program = self.features.quotas.administer(self.cluster.access.clone(), end_ns, self.random.fork());
            self.world.spawn(self.clients, program);
        }
        while now_ns() < end_ns {
            let deaths = self.workers.iter().map(|worker| worker.dies_ns);
            let next_ns = deaths.chain(self.faults.next_ns()).min().unwrap_or(end_ns);
            let until_ns = next_ns.clamp(now_ns(), end_ns);
            let world = &mut self.world;
            let cluster = &mut self.cluster;
            let faults = &mut self.faults;
            world.run_until(until_ns, &mut |world, host| faults.crash_if_due(world, cluster, host));
            faults.act(world, cluster);
            self.replace_workers(workers);
        }
    }

    fn start_clients(&mut self, producers: &Stop, workers: &Stop) {
        let mut client = self.first_client;
        let load = self.load;
        for topic_partition in self.topic_partitions.clone() {
            let access = &self.cluster.access;
            let history = &self.history;
            if is_written(&topic_partition) {
                client += 1;
                let access = access.clone();
                let history = history.clone();
                let owner = (client, topic_partition.clone());
                let random = self.random.fork();
                let program = append::produce(access, history, producers.clone(), owner, load, random);
                self.world.spawn(self.clients, program);
            }
            if topic_partition.topic == LOG_TOPIC || topic_partition.topic == TRIMMED {
                client += 1;
                let access = access.clone();
                let history = history.clone();
                let resend_pool = self.resend_pool.clone();
                let random = self.random.fork();
                let owner = (client, topic_partition.clone());
                let program = resend::resend(access, history, producers.clone(), resend_pool, owner, load, random);
                self.world.spawn(self.clients, program);
            }
            if topic_partition.topic == LOG_TOPIC {
                client += 1;
                let access = access.clone();
                let history = history.clone();
                let program = tail::watch(
                    access,
                    history,
                    producers.clone(),
                    client,
                    topic_partition.clone(),
                    self.random.fork(),
                );
                self.world.spawn(self.clients, program);
                client += 1;
                let access = self.cluster.access.clone();
                let history = self.history.clone();
                let owner = (client, topic_partition.clone());
                let random = self.random.fork();
                self.world
                    .spawn(self.clients, no_retry::produce(access, history, producers.clone(), owner, load, random));
            }
            if topic_partition.topic == JOBS {
                client += 1;
                let access = access.clone();
                let history = history.clone();
                let random = self.random.fork();
                let program = leases::work(access, history, workers.clone(), client, topic_partition.partition, random);
                self.world.spawn(self.clients, program);
            }
            client += 1;
            let program = append::follow(access.clone(), history.clone(), workers.clone(), client, topic_partition);
            self.world.spawn(self.clients, program);
        }
        for queue in &self.queues {
            queue.start(&mut self.world, self.clients);
            let hosts = (WORKER_COUNT..).map(|number| self.cluster.worker(number));
            self.faults.gateways.extend(queue.start_gateways(&mut self.world, hosts));
        }
        self.workers.iter_mut().for_each(|worker| worker.dies_ns = 0);
        self.replace_workers(workers);
    }

    /// Starts the clients that change and trim topics.
    fn start_metadata_clients(&mut self, producers: &Stop) {
        let random = self.random.fork();
        let access = self.cluster.access.clone();
        let topic_partitions = self.topic_partitions.clone();
        let node_count = self.cluster.machines.len() as u64;
        let churn = metadata::churn(
            access.clone(),
            producers.clone(),
            self.topics.clone(),
            topic_partitions,
            node_count,
            random,
        );
        self.world.spawn(self.clients, churn);
        let random = self.random.fork();
        self.world.spawn(self.clients, metadata::trim(access, producers.clone(), self.trim_history.clone(), random));
    }

    /// Kills and replaces the workers whose lifetime is over.
    fn replace_workers(&mut self, stop: &Stop) {
        for worker in self.workers.iter_mut().filter(|worker| worker.dies_ns <= now_ns()) {
            trace::event(&format!("worker on host {} is replaced", worker.host.0));
            self.world.stop(worker.host, HostState::Dead);
            worker.life_count += 1;
            worker.dies_ns = now_ns() + self.random.range(SECOND_NS / 2..WORKER_LIFE_NS);
            let client = u64::from(worker.host.0) * 1_000 + worker.life_count;
            let access = self.cluster.access.clone();
            let history = self.history.clone();
            let work = queue::work(access.clone(), history, stop.clone(), client, self.random.fork());
            let random = self.random.fork();
            let follow = self.seen.clone().map(|seen| group::follow(access, seen, stop.clone(), random));
            self.world.boot(worker.host, async {
                if let Some(follow) = follow {
                    tokio::join!(work, follow);
                } else {
                    work.await;
                }
            });
        }
    }

    /// Checks that every partition promptly accepts a write from a new producer.
    fn check_resumption(&mut self) {
        let begin_ns = now_ns();
        let until_ns = begin_ns + CONVERGE_TIMEOUT.as_nanos() as u64;
        let topic_partitions: Vec<TopicPartition> =
            self.topic_partitions.iter().filter(|topic_partition| is_written(topic_partition)).cloned().collect();
        for (number, topic_partition) in (LAST_CLIENT..).zip(topic_partitions) {
            let access = self.cluster.access_now(self.faults.joining());
            let history = self.history.clone();
            let name = format!("{}/{}", topic_partition.topic, topic_partition.partition);
            let in_time =
                self.run_client(until_ns, async move { write_one(&access, &history, number, &topic_partition).await });
            let took_ns = now_ns() - begin_ns;
            if !in_time {
                self.late(format!("{name} still accepts no writes {} s after healing", took_ns / SECOND_NS));
            } else if took_ns > RESUME_TIMEOUT.as_nanos() as u64 {
                self.late(format!("{name} took {} ms after healing to accept a write", took_ns / 1_000_000));
            }
        }
        self.resumed_ms = (now_ns() - begin_ns) / 1_000_000;
        let read: Vec<TopicPartition> = self
            .topic_partitions
            .iter()
            .filter(|topic_partition| topic_partition.topic == LOG_TOPIC)
            .cloned()
            .collect();
        let access = self.cluster.access_now(self.faults.joining());
        let history = self.history.clone();
        let in_time = self.run_client(until_ns, async move {
            for topic_partition in &read {
                tail::read_until_success(&access, &history, LAST_CLIENT, topic_partition).await;
            }
        });
        if !in_time {
            self.late("linearizable reads of the tail timed out");
        }
    }

    /// Waits for the membership change in progress to finish.
    fn finish_members(&mut self) {
        let until_ns = now_ns() + CONVERGE_TIMEOUT.as_nanos() as u64;
        while !self.faults.finish_member_change(&mut self.world, &mut self.cluster) && now_ns() < until_ns {
            self.world.run_until(now_ns() + SECOND_NS / 10, &mut |_, _| false);
        }
        if let Some(change) = self.faults.change_in_progress() {
            self.late(format!("the membership change timed out: {change}"));
        }
    }

    /// Resends batches that were acknowledged long ago.
    fn resend_acked(&mut self) {
        let until_ns = now_ns() + CONVERGE_TIMEOUT.as_nanos() as u64;
        let access = self.cluster.access.clone();
        let history = self.history.clone();
        let resend_pool = self.resend_pool.clone();
        if !self.run_client(until_ns, async move { resend_pool.send_all(&access, &history).await }) {
            self.late("resending old batches timed out");
        }
    }

    /// Waits until every acknowledged or leased job has a result, and the circuit and consumer group have caught up.
    fn drain(&mut self) {
        let until_ns = now_ns() + CONVERGE_TIMEOUT.as_nanos() as u64;
        let access = self.cluster.access.clone();
        let history = self.history.clone();
        let topic_partitions = self.topic_partitions.clone();
        let in_time = self.run_client(until_ns, async move {
            // Wait for the producers' requests in flight first.
            while has_unanswered_values(&history) {
                sleep(Duration::from_millis(100)).await;
            }
            loop {
                let results: BTreeSet<u64> = values(&access, &topic_partitions, RESULTS).await.into_iter().collect();
                let is_over = history.lock().iter().all(|event| {
                    // A job whose submission had an unknown outcome must not be completed after the final read.
                    let is_stored = matches!(event.fact, Fact::Acked(_) | Fact::Leased(..));
                    let is_job = event.topic_partition.topic == JOBS && is_stored;
                    !is_job || results.contains(&event.value)
                });
                if is_over {
                    return;
                }
                sleep(Duration::from_secs(1)).await;
            }
        });
        if !in_time {
            self.late("the queue did not drain in time");
        }
        let until_ns = now_ns() + CONVERGE_TIMEOUT.as_nanos() as u64;
        if self.seen.is_none() && !self.has_circuit {
            return;
        }
        let access = self.cluster.access.clone();
        let topic_partitions = self.topic_partitions.clone();
        let seen = self.seen.clone();
        let has_circuit = self.has_circuit;
        let in_time = self.run_client(until_ns, async move {
            let mut log = Vec::new();
            for topic_partition in topic_partitions.iter().filter(|topic_partition| topic_partition.topic == LOG_TOPIC)
            {
                log.extend(until_read(&access, topic_partition, None).await.unwrap_or_default());
            }
            let wanted = log.iter().filter(|(offset, _)| has_circuit && derives(*offset)).count();
            while values(&access, &topic_partitions, DERIVED).await.len() < wanted {
                sleep(Duration::from_secs(1)).await;
            }
            let is_read = |value| seen.as_ref().is_none_or(|seen| seen.lock().contains(&value));
            while !log.iter().all(|(_, value)| value.is_none_or(is_read)) {
                sleep(Duration::from_secs(1)).await;
            }
        });
        if !in_time {
            self.late("the circuit or the consumer group did not catch up in time");
        }
    }

    /// Waits for the clients of the queue checks to finish.
    fn finish_queues(&mut self) {
        // Allow for their own timeout, plus the requests that were in flight when submission stopped.
        let timeout = self.queues.iter().map(queue_checks::Queue::timeout).max().unwrap_or_default();
        let until_ns = now_ns() + 2 * timeout.as_nanos() as u64;
        for queue in self.queues.clone() {
            if !self.wait_for(&queue.is_over, until_ns) {
                self.late(format!("the clients of {} did not finish in time", queue.history().0));
            }
        }
    }

    /// Reads every partition to its end, from its leader and from each node.
    fn read_finals(&mut self) {
        let until_ns = now_ns() + READY_NS;
        let found: Arc<Mutex<Observations>> = Arc::default();
        let access = self.cluster.access.clone();
        let topic_partitions = self.topic_partitions.clone();
        let nodes: Vec<u64> = self.cluster.members.iter().map(|index| *index as u64 + 1).collect();
        let out = found.clone();
        let in_time = self.run_client(until_ns, async move {
            // Quarantined replicas are replaced one after the other, so the first one read may be the last one
            // repaired.
            let repaired_at = Instant::now() + Duration::from_nanos(READY_NS * 3 / 4);
            for topic_partition in &topic_partitions {
                let records = until_read(&access, topic_partition, None).await.unwrap_or_default();
                out.lock().finals.insert(topic_partition.clone(), records.clone());
                for node in nodes.iter().copied() {
                    let Some(replica) = caught_up(
                        &access,
                        topic_partition,
                        node,
                        records.last().map(|(offset, _)| *offset),
                        repaired_at,
                    )
                    .await
                    else {
                        continue;
                    };
                    let mut observations = out.lock();
                    observations.replicas.insert((topic_partition.clone(), node), replica);
                }
            }
        });
        let mut found = std::mem::take(&mut *found.lock());
        if !in_time {
            let read: Vec<_> = found
                .replicas
                .keys()
                .map(|(topic_partition, node)| (&topic_partition.topic, topic_partition.partition, node))
                .collect();
            self.late(format!("timed out reading the replicas; read only {read:?}"));
        }
        self.observations.finals = std::mem::take(&mut found.finals);
        self.observations.replicas = std::mem::take(&mut found.replicas);
    }

    /// Polls every node's topic listing until all agree.
    fn list_topics(&mut self) {
        let until_ns = now_ns() + CONVERGE_TIMEOUT.as_nanos() as u64;
        let members: Vec<usize> = self.cluster.members.iter().copied().collect();
        self.observations.nodes = members.iter().map(|index| *index as u64 + 1).collect();
        let access = self.cluster.access.clone();
        let topics = self.topics.clone();
        // A timeout here is reported by `metadata-agrees`.
        self.run_client(until_ns, async move { metadata::list_all(&access, &members, &topics).await });
    }

    /// Checks that every node becomes ready with all its replicas. No other check notices a replica that fails to open,
    /// because the rest of its group keeps serving.
    fn check_readiness(&mut self) {
        let until_ns = now_ns() + READY_NS;
        let members: Vec<usize> = self.cluster.members.iter().copied().collect();
        let problems = |cluster: &Cluster| -> Vec<String> {
            let of = |index: &usize| {
                Some(format!("node {} is not ready: {}", index + 1, cluster.machines[*index].not_ready()?))
            };
            members.iter().filter_map(of).collect()
        };
        while now_ns() < until_ns && !problems(&self.cluster).is_empty() {
            self.world.run_until(now_ns() + SECOND_NS, &mut |_, _| false);
        }
        self.observations.late.extend(problems(&self.cluster));
    }

    fn stop_nodes(&mut self) {
        let members: Vec<usize> = self.cluster.members.iter().copied().collect();
        for index in &members {
            self.cluster.machines[*index].request_stop(&mut self.world);
        }
        let until_ns = now_ns() + STOP_NS;
        while now_ns() < until_ns && !members.iter().all(|index| self.cluster.machines[*index].has_stopped()) {
            self.world.run_until(now_ns() + SECOND_NS / 10, &mut |_, _| false);
        }
        for index in members {
            if !self.cluster.machines[index].has_stopped() {
                self.late(format!("node {} did not stop in time", index + 1));
            }
            self.cluster.machines[index].kill(&mut self.world);
        }
    }

    fn read_logs(&mut self) {
        let wants_values =
            self.topic_partitions.iter().any(|topic_partition| !self.observations.finals.contains_key(topic_partition));
        let (logs, errors) = logs::read(&mut self.cluster, wants_values);
        self.observations.logs = logs;
        self.observations.late.extend(errors);
    }

    fn report(mut self, seed: u64) -> Report {
        self.observations.history = self.history.lock().clone();
        (self.observations.changes, self.observations.listings) = self.topics.all();
        self.observations.queues = self.queues.iter().map(queue_checks::Queue::history).collect();
        self.observations.backup_problems.extend(self.backups.iter().flat_map(Backups::problems));
        self.observations.node_count = self.cluster.members.len();
        self.observations.seen_by_group = self.seen.as_ref().map(|seen| seen.lock().clone());
        let trim_history = self.trim_history.lock().clone();
        self.observations.trims.insert(TopicPartition { topic: TRIMMED.to_owned(), partition: 0 }, trim_history);
        self.observations.corrupted = self.faults.corrupted.iter().map(|index| *index as u64 + 1).collect();
        let mut violation: Vec<(String, String)> =
            invariants::check_all(&self.observations).into_iter().map(|(name, what)| (name.to_owned(), what)).collect();
        if PANIC_COUNT.load(Relaxed) > 0 {
            let text = FIRST_PANIC.lock().clone();
            violation.insert(0, ("no-panic".to_owned(), text));
        }
        violation.truncate(VIOLATION_COUNT_MAX);
        for (name, what) in &violation {
            trace::event(&format!("violation: {name}: {what}"));
        }
        let mut faults = BTreeMap::new();
        for kind in &self.faults.injected {
            *faults.entry(format!("{kind:?}")).or_default() += 1;
        }
        let count = |is_it: fn(&Fact) -> bool| {
            self.observations.history.iter().filter(|event| is_it(&event.fact)).count() as u64
        };
        let queues = self.observations.queues.iter().map(|(_, events)| events);
        let pulses = queues.clone().flatten().filter(|event| event.fact == QueueFact::PulseStarts);
        let joins = queues
            .clone()
            .flatten()
            .filter(|event| matches!(&event.fact, QueueFact::StepStarts { members, .. } if !members.is_empty()));
        let answers = queues.clone().flatten().filter(|event| matches!(event.fact, QueueFact::Answered { .. }));
        let (hash, event_count) = trace::summary();
        Report {
            seed,
            features: self.feature_names(),
            hash,
            event_count,
            simulated_ms: now_ns() / 1_000_000,
            cpu_ms: cpu_ms(),
            faults,
            acked_count: count(|fact| matches!(fact, Fact::Acked(_))),
            completed_count: count(|fact| matches!(fact, Fact::Completed(_))),
            pipeline_join_count: joins.count() as u64,
            answer_count: answers.count() as u64,
            operations: queues.clone().flat_map(|events| operation_counts(events, self.healed_ns)).collect(),
            pulse_count: pulses.count() as u64,
            stop_delays_ms: queues.clone().flat_map(|events| arqon_queue_checks::stop_delays_ms(events)).collect(),
            cut_pulse_count: queues.map(|events| arqon_queue_checks::cut_pulse_count(events)).sum(),
            remote_count: self.remote_count,
            store_fault_count: self.backups.as_ref().map_or(0, |backups| backups.stores.failed_count()),
            delivered_count: system::with_network(|network| network.delivered_count),
            resumed_ms: self.resumed_ms,
            violation,
        }
    }
}

/// Whether producers write to this partition, as opposed to workers or the circuit.
fn is_written(topic_partition: &TopicPartition) -> bool {
    topic_partition.topic != RESULTS && topic_partition.topic != DERIVED
}

/// Returns the values that a topic's leaders currently serve.
async fn values(access: &Access, topic_partitions: &[TopicPartition], topic: &str) -> Vec<u64> {
    let mut out = Vec::new();
    for topic_partition in topic_partitions.iter().filter(|topic_partition| topic_partition.topic == topic) {
        let records = append::read_all(access, topic_partition, None).await.unwrap_or_default();
        out.extend(records.into_iter().filter_map(|(_, value)| value));
    }
    out
}

/// Whether a producer still awaits an outcome. Such a value may yet be written after the end that a reader saw.
fn has_unanswered_values(history: &History) -> bool {
    let mut unanswered = BTreeSet::new();
    for event in history.lock().iter() {
        match event.fact {
            Fact::Sent => drop(unanswered.insert(event.value)),
            Fact::Acked(_) | Fact::Unknown(_) | Fact::Rejected(_) => drop(unanswered.remove(&event.value)),
            _ => {}
        }
    }
    !unanswered.is_empty()
}

/// Writes one value, retrying with new values until one is acknowledged.
async fn write_one(access: &Access, history: &History, client: u64, topic_partition: &TopicPartition) {
    let options = arqon_sdk::ProducerOptions { partition: Some(topic_partition.partition), ..Default::default() };
    for number in 1.. {
        let connection = access.client();
        let value = client << 32 | number;
        if let Ok(producer) = connection.producer(&topic_partition.topic, options.clone()).await {
            history.record(client, topic_partition, value, Fact::Sent);
            let payload = crate::history::encode(value, 100);
            match producer.publish(arqon_sdk::NewEvent::new(payload)).await {
                Ok(receipt) => return history.record(client, topic_partition, value, Fact::Acked(receipt.offset)),
                Err(error) => history.record(client, topic_partition, value, Fact::Unknown(error.to_string())),
            }
        }
        sleep(Duration::from_millis(100)).await;
    }
}

async fn until_read(
    access: &Access,
    topic_partition: &TopicPartition,
    node: Option<u64>,
) -> Option<invariants::Records> {
    loop {
        match append::read_all(access, topic_partition, node).await {
            Ok(records) => return Some(records),
            // The node has no replica of this partition.
            Err(arqon_sdk::Error::Invalid { field, .. }) if field == "any_replica_of" => return None,
            Err(error) => tracing::info!(
                "cannot read {}/{} on {node:?}: {error}",
                topic_partition.topic,
                topic_partition.partition
            ),
        }
        sleep(Duration::from_millis(300)).await;
    }
}

/// Reads a replica until it has caught up with offset `last` or the deadline passes. Returns `None` if the node has no
/// replica.
async fn caught_up(
    access: &Access,
    topic_partition: &TopicPartition,
    node: u64,
    last: Option<u64>,
    repaired_at: Instant,
) -> Option<invariants::Records> {
    let deadline = repaired_at.max(Instant::now() + CONVERGE_TIMEOUT / 4);
    let mut records = Some(Vec::new());
    let reading = async {
        loop {
            records = until_read(access, topic_partition, Some(node)).await;
            if records.as_ref().is_none_or(|records| records.last().map(|(offset, _)| *offset) >= last) {
                return;
            }
            sleep(Duration::from_millis(300)).await;
        }
    };
    // A lagging replica is reported by `replicas-agree`.
    drop(timeout_at(deadline, reading).await);
    records
}

fn cpu_ms() -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `time` is a valid, writable timespec.
    unsafe { libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &raw mut time) };
    time.tv_sec as u64 * 1_000 + time.tv_nsec as u64 / 1_000_000
}
