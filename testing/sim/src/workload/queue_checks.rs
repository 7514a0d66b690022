//! Queues with delays, priorities, key ordering, job ids, cancellations and replays, an exclusive queue, and a compacted
//! topic. The clients and checks are shared with the fault tests (testing/queue-checks).

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use antidote::Mutex;
use arqon_queue_checks::{Event, Fact, Gateway, Kind, Mix, Setup, StopFlag};
use tonic::transport::Endpoint;

use crate::{
    cluster::Access,
    random::Random,
    system::{HostId, now_ns},
    trace,
    world::World,
};

/// Mean time between two batches of a client.
const PACE: Duration = Duration::from_millis(700);
/// The same for the exclusive queue, which runs one job at a time.
const RIG_PACE: Duration = Duration::from_secs(2);
/// How long the remaining jobs may go without progress after healing.
const TIMEOUT: Duration = Duration::from_secs(60);
/// For workloads that need every replica. A damaged one is replaced only after a minute.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(180);

/// One jobs topic and its clients.
#[derive(Clone)]
pub struct Queue {
    setup: Setup,
    stop_flag: StopFlag,
    /// The clients' history.
    events: Arc<Mutex<Vec<Event>>>,
    /// Set when the final read is complete.
    pub is_over: Arc<AtomicBool>,
}

impl Queue {
    /// Prepares a queue whose topics do not exist yet.
    ///
    /// # Panics
    /// A simulated address is invalid.
    #[must_use]
    pub fn new(kind: Kind, access: &Access, random: &mut Random) -> Self {
        let events = Arc::<Mutex<Vec<Event>>>::default();
        let (name, partitions, pace) = match kind {
            Kind::Jobs => ("sim.promised", random.range(1..3) as u32, PACE),
            Kind::Composed => ("sim.composed", random.range(1..3) as u32, PACE),
            Kind::Replay => ("sim.replayed", random.range(1..3) as u32, PACE),
            Kind::Rig => ("sim.rig", 1, RIG_PACE),
            Kind::Settings => ("sim.settings", 1, PACE),
            Kind::Pipelines => ("sim.pipelines", random.range(1..3) as u32, PACE),
            Kind::Reshape => ("sim.reshaped", random.range(1..3) as u32, PACE),
            Kind::Backlog => ("sim.backlog", 1, PACE),
            Kind::Compaction => ("sim.compacted", random.range(1..3) as u32, PACE),
        };
        let out = events.clone();
        let note = move |client, partition, fact: Fact| {
            let text = format!("{fact:?}");
            trace::event_with(&[&text], &[client, u64::from(partition)], || {
                format!("client {client} of {name}/{partition}: {text}")
            });
            out.lock().push(Event { at_ns: now_ns(), client, partition, fact });
        };
        let endpoint = |url| Endpoint::from_shared(url).expect("simulated addresses are valid");
        let setup = Setup {
            kind,
            mix: None,
            name: name.to_owned(),
            partitions,
            replication: 0,
            options: access.options(),
            controls: access.controls().into_iter().map(endpoint).collect(),
            bearer: access.bearer(),
            mint: access.mint.clone(),
            seed: random.next(),
            pace,
            timeout: if matches!(kind, Kind::Compaction | Kind::Reshape) { REPAIR_TIMEOUT } else { TIMEOUT },
            note: Arc::new(note),
        };
        Self { setup, stop_flag: StopFlag::default(), events, is_over: Arc::default() }
    }

    /// Draws its job options and settings.
    pub fn draw_mix(&mut self) {
        self.setup.mix = Some(Mix::draw(self.setup.kind, self.setup.seed.rotate_left(32)));
    }

    /// Names the workload, with the options and settings that were drawn.
    #[must_use]
    pub fn description(&self) -> String {
        let mix = self.setup.mix.as_ref().map(|mix| format!("({mix})")).unwrap_or_default();
        format!("{:?}{mix}", self.setup.kind).to_lowercase()
    }

    /// Moves it to a restored cluster, which has everything that was acknowledged before `complete_ns`.
    pub fn restore(&mut self, access: &Access, complete_ns: u64) {
        self.setup.options = access.options();
        (self.setup.note)(0, 0, Fact::Restored { complete_ns });
    }

    /// Creates its topics, retrying until that succeeds.
    pub async fn set_up(self) {
        arqon_queue_checks::set_up(&self.setup).await;
    }

    /// Starts its clients.
    pub fn start(&self, world: &mut World, host: HostId) {
        let Self { setup, stop_flag, is_over, .. } = self.clone();
        let (_, earlier) = self.history();
        world.spawn(host, async move {
            match earlier.last().map(|event| &event.fact) {
                Some(Fact::Restored { .. }) => arqon_queue_checks::run_restored(setup, stop_flag, &earlier).await,
                _ => arqon_queue_checks::run(setup, stop_flag).await,
            }
            is_over.store(true, Relaxed);
        });
    }

    /// Starts its gateways, if it has any, each on one of `hosts`. Returns the hosts in use.
    pub fn start_gateways(&self, world: &mut World, hosts: impl Iterator<Item = HostId>) -> Vec<HostId> {
        let start = |(mut gateway, host): (Gateway, HostId)| {
            world.supervise(host, move || gateway.start());
            host
        };
        Gateway::all(&self.setup).into_iter().zip(hosts).map(start).collect()
    }

    /// How long its clients wait for the cluster after healing.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.setup.timeout
    }

    /// Stops the submission of new jobs.
    pub fn end(&self) {
        self.stop_flag.set();
    }

    /// Returns the topic name and the history.
    #[must_use]
    pub fn history(&self) -> (String, Vec<Event>) {
        let events = self.events.lock().clone();
        (self.setup.topic(), events)
    }
}
