//! Queues with delays, priorities, key ordering, job ids, cancellations and replays, and an exclusive queue. The clients
//! and checks are shared with the fault tests (testing/queue-checks).

use std::{
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use arqon_queue_checks::{Event, Fact, Gateway, Kind, Setup, StopFlag};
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
pub const TIMEOUT: Duration = Duration::from_secs(60);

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
        };
        let out = events.clone();
        let note = move |client, partition, fact: Fact| {
            let text = format!("{fact:?}");
            trace::event_with(&[&text], &[client, u64::from(partition)], || {
                format!("client {client} of {name}.jobs/{partition}: {text}")
            });
            out.lock().unwrap_or_else(PoisonError::into_inner).push(Event { at_ns: now_ns(), client, partition, fact });
        };
        let endpoint = |url| Endpoint::from_shared(url).expect("simulated addresses are valid");
        let setup = Setup {
            kind,
            name: name.to_owned(),
            partitions,
            replication: 0,
            options: access.options(),
            controls: access.controls().into_iter().map(endpoint).collect(),
            bearer: access.bearer(),
            seed: random.next(),
            pace,
            timeout: TIMEOUT,
            note: Arc::new(note),
        };
        Self { setup, stop_flag: StopFlag::default(), events, is_over: Arc::default() }
    }

    /// Creates its topics, retrying until that succeeds.
    pub async fn set_up(self) {
        arqon_queue_checks::set_up(&self.setup).await;
    }

    /// Starts its clients.
    pub fn start(&self, world: &mut World, host: HostId) {
        let Self { setup, stop_flag, is_over, .. } = self.clone();
        world.spawn(host, async move {
            arqon_queue_checks::run(setup, stop_flag).await;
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

    /// Stops the submission of new jobs.
    pub fn end(&self) {
        self.stop_flag.set();
    }

    /// Returns the topic name and the history.
    #[must_use]
    pub fn history(&self) -> (String, Vec<Event>) {
        let events = self.events.lock().unwrap_or_else(PoisonError::into_inner).clone();
        (format!("{}.jobs", self.setup.name), events)
    }
}
