//! The workloads whose clients and checker are shared with the simulation. Their facts are recorded in the history.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use arqon_queue_checks::{Event, Fact, StopFlag};
use tokio::{task::JoinSet, time::timeout};

use super::{Error, Kind, Shared, finish, gateways::Gateways, key};
use crate::{check::CONVERGE_SECONDS_MAX, cluster::endpoint, history::Line};

/// Mean interval between a client's batches. A backlog would delay the end of the run.
const PACE: Duration = Duration::from_millis(300);
/// The same for the exclusive queue, which runs one job at a time.
const RIG_PACE: Duration = Duration::from_secs(2);
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);

/// All clients of one topic.
pub(super) struct Clients {
    tasks: JoinSet<()>,
    stop_flag: StopFlag,
    gateways: Gateways,
}

/// Creates the topics and starts the clients.
pub(super) async fn start(
    shared: &Arc<Shared>,
    kind: Kind,
    shared_kind: arqon_queue_checks::Kind,
) -> Result<Clients, Error> {
    let given = &shared.setup;
    let topic = given.topics(kind).into_iter().next().unwrap_or_default();
    let endpoints = given.controls.iter().map(|address| endpoint(address, given.ca.as_deref()));
    let note = {
        let shared = shared.clone();
        let topic = topic.clone();
        // A job that was sent before the heal does not show that writes have resumed.
        let first_after_heal = AtomicU64::new(u64::MAX);
        move |client, partition, fact: Fact| {
            match fact {
                Fact::Publishes { job, .. } if shared.is_healed() => _ = first_after_heal.fetch_min(job, Relaxed),
                Fact::Published { job, offset, .. } => {
                    shared.acked(partition, offset, job >= first_after_heal.load(Relaxed))
                }
                _ => {}
            }
            let event = Event { at_ns: 0, client, partition, fact };
            shared.history.record(Line::promise(&key(&topic, partition), event));
        }
    };
    let setup = arqon_queue_checks::Setup {
        kind: shared_kind,
        mix: None,
        name: topic.trim_end_matches(".jobs").to_owned(),
        partitions: given.partition_count,
        replication: given.replication,
        options: given.options("promises", &given.token),
        controls: endpoints.collect::<Result<_, _>>().map_err(|error| Error(error.to_string()))?,
        bearer: format!("Bearer {}", given.token),
        mint: Arc::new(super::tokens::minter(shared)?),
        seed: given.seed,
        pace: if kind == Kind::Rig { RIG_PACE } else { PACE },
        timeout: Duration::from_secs(CONVERGE_SECONDS_MAX),
        note: Arc::new(note),
    };
    let set_up = timeout(SETUP_TIMEOUT, arqon_queue_checks::set_up(&setup)).await;
    set_up.map_err(|_| Error(format!("timed out creating topic {topic}")))?;
    let gateways = Gateways::start(&setup);
    let mut tasks = JoinSet::new();
    let stop_flag = StopFlag::default();
    tasks.spawn(arqon_queue_checks::run(setup, stop_flag.clone()));
    Ok(Clients { tasks, stop_flag, gateways })
}

impl Clients {
    /// Waits until every job has finished and been read back.
    pub(super) async fn finish(mut self) {
        self.stop_flag.set();
        finish(&mut self.tasks).await;
        self.gateways.finish().await;
    }
}
