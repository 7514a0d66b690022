//! Measures, in simulated time, how long clients wait when a node fails or restarts.
//!
//! Each probe repeats one operation and records the longest. The topics have a partition for each node, so every node
//! leads some.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use arqon_proto::wire;
use arqon_sdk::{Client, ConsumerOptions, Error, From, NewEvent, Producer, ProducerOptions, WorkerOptions};
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::{
    cluster::Access,
    random::Random,
    scripted::{MS, Run},
    system::{self, now_ns},
    trace,
    workload::{
        append::LOG_TOPIC,
        authorized, call_control,
        circuit::{self, DERIVED},
        create_topic,
        queue::{JOBS, RESULTS},
    },
};

const TOPICS: [&str; 4] = [LOG_TOPIC, DERIVED, JOBS, RESULTS];
/// Pause between two operations of a probe.
const PAUSE: Duration = Duration::from_millis(20);

/// What happens to the cluster.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub enum Scenario {
    /// A node hangs.
    Freeze,
    /// A node loses power.
    Power,
    /// A node's process is killed.
    Kill,
    /// A node shuts down.
    Stop,
    /// A node shuts down, starts again and gets its leaderships back.
    Restart,
    /// Packets between nodes take 100 ms each way, and each node in turn stalls for 800 ms.
    Slow,
    /// A node is cut off from the followers of its partitions, but not from the other nodes. Needs five nodes.
    Cut,
    /// Packets from a node to the next one are lost.
    Link,
    /// Packets from the next node to a node are lost.
    LinkBack,
}

/// The result of `arqon-sim failover`.
#[derive(Debug, Serialize, Deserialize)]
pub struct FailoverReport {
    /// The longest operation of each probe, including one that has not ended.
    pub longest_ms: BTreeMap<String, u64>,
    /// By how much the terms of all partitions have risen.
    pub election_count: u64,
}

#[derive(Clone, Default)]
struct Probes(Arc<Mutex<BTreeMap<&'static str, Probe>>>);

struct Probe {
    /// When the current operation began.
    since: Instant,
    longest: Duration,
}

impl Probes {
    /// Ends an operation of the probe `name`, and waits until the next is due.
    async fn lap(&self, name: &'static str) {
        self.with(|probes| {
            let longest = probes.get(name).map_or(Duration::ZERO, Probe::longest);
            probes.insert(name, Probe { since: Instant::now() + PAUSE, longest });
        });
        sleep(PAUSE).await;
    }

    fn with<T>(&self, visit: impl FnOnce(&mut BTreeMap<&'static str, Probe>) -> T) -> T {
        visit(&mut self.0.lock().expect("nothing panics while holding the probes"))
    }
}

impl Probe {
    fn longest(&self) -> Duration {
        self.longest.max(self.since.elapsed())
    }
}

/// Runs `scenario` on the node that the seed selects. The process must exit afterwards.
pub fn run(scenario: Scenario, node_count: u8, seed: u64) -> FailoverReport {
    let mut random = Random::new(seed);
    let folder = tempfile::tempdir().expect("cannot create a temporary directory");
    let run = Run::start(node_count, folder.path(), &mut random);
    let victim = (seed % u64::from(node_count)) as usize;
    // A partition's replicas are on consecutive nodes, starting with its preferred leader.
    let survivor = (victim + if matches!(scenario, Scenario::Cut) { 3 } else { 1 }) % usize::from(node_count);
    let access = run.cluster.access.clone();
    let probes = Probes::default();
    run.complete(set_up(access.clone(), node_count.into()));
    run.advance(1_000);
    run.world.spawn(run.cluster.clients(), probe_all(scenario, access.clone(), probes.clone()));
    run.advance(random.range(300..550));
    let terms_before = run.complete(term_sum(access.clone(), survivor));
    probes.with(|probes| probes.values_mut().for_each(|probe| probe.longest = Duration::ZERO));
    trace::event(&format!("{scenario:?} of node {}", victim + 1));
    run.inject(scenario, victim);
    let longest_ms = probes.with(|probes| {
        probes.iter().map(|(name, probe)| ((*name).to_owned(), probe.longest().as_millis() as u64)).collect()
    });
    FailoverReport { longest_ms, election_count: run.complete(term_sum(access, survivor)) - terms_before }
}

impl Run {
    /// Injects the fault, and runs until clients should have recovered.
    fn inject(&mut self, scenario: Scenario, victim: usize) {
        let machine = &mut self.cluster.machines[victim];
        match scenario {
            Scenario::Freeze => self.world.pause(machine.host(), u64::MAX),
            Scenario::Power => machine.cut_power(&mut self.world),
            Scenario::Kill => machine.kill(&mut self.world),
            Scenario::Stop | Scenario::Restart => self.stop(victim),
            Scenario::Slow => {
                let hosts = self.cluster.hosts();
                for (from, to) in hosts.iter().flat_map(|from| hosts.iter().map(|to| (*from, *to))) {
                    system::with_network(|network| {
                        network.links.change(from, to, |link| link.delay_ns = (100 * MS, 110 * MS))
                    });
                }
                for host in hosts {
                    self.advance(2_000);
                    self.world.pause(host, now_ns() + 800 * MS);
                }
            }
            Scenario::Link | Scenario::LinkBack => {
                let hosts = self.cluster.hosts();
                let mut ends = [hosts[victim], hosts[(victim + 1) % hosts.len()]];
                ends.rotate_left(usize::from(matches!(scenario, Scenario::LinkBack)));
                system::with_network(|network| network.links.change(ends[0], ends[1], |link| link.is_cut = true));
            }
            Scenario::Cut => {
                let hosts = self.cluster.hosts();
                for follower in [1, 2].map(|step| hosts[(victim + step) % hosts.len()]) {
                    for (from, to) in [(hosts[victim], follower), (follower, hosts[victim])] {
                        system::with_network(|network| network.links.change(from, to, |link| link.is_cut = true));
                    }
                }
            }
        }
        self.advance(match scenario {
            Scenario::Freeze | Scenario::Power | Scenario::Slow => 3_000,
            Scenario::Cut => 4_000,
            Scenario::Link | Scenario::LinkBack => 12_000,
            Scenario::Kill => 1_200,
            Scenario::Stop | Scenario::Restart => 500,
        });
        if matches!(scenario, Scenario::Restart) {
            self.cluster.boot_all(&mut self.world);
            self.advance(8_000);
        }
    }
}

async fn set_up(access: Access, partitions: u32) {
    for name in TOPICS {
        create_topic(
            &access,
            wire::TopicConfig { name: name.to_owned(), partitions, retention_ms: 3_600_000, ..Default::default() },
        )
        .await;
    }
    circuit::apply(&access).await;
}

/// The sum of the terms of all partitions, according to the node at `index`.
async fn term_sum(access: Access, index: usize) -> u64 {
    let mut sum = 0;
    for topic in TOPICS {
        let request = authorized(&access, wire::DescribeTopic { topic: topic.to_owned() });
        let status = call_control(&access, index, async |mut control| control.describe_topic(request).await).await;
        let status = status.expect("cannot describe a topic").into_inner();
        assert_eq!(Some(status.leaders.len()), status.description.map(|it| it.partitions.len()), "leaders of {topic}");
        sum += status.leaders.iter().map(|partition| partition.term).sum::<u64>();
    }
    sum
}

/// After an error all probes stop, and so report a long operation.
async fn probe_all(scenario: Scenario, access: Access, probes: Probes) {
    let error = match scenario {
        // Circuits and results need connections between the leaders of two partitions.
        Scenario::Cut => {
            tokio::try_join!(probe_events(access.client(), &probes), probe_leases(access.client(), &probes)).err()
        }
        _ => tokio::try_join!(
            probe_circuit(access.client(), &probes),
            probe_jobs(access.client(), &probes),
            work(access.client())
        )
        .err(),
    };
    eprintln!("a probe has failed: {error:?}");
}

/// One producer for each partition.
async fn producers(client: &Client, topic: &str) -> Result<Vec<Producer>, Error> {
    let mut producers = Vec::new();
    for partition in client.describe_topic(topic).await?.partitions {
        let options = ProducerOptions { partition: Some(partition.partition), ..Default::default() };
        producers.push(client.producer(topic, options).await?);
    }
    Ok(producers)
}

/// Publishes to every partition, and reads the events.
async fn probe_events(client: Client, probes: &Probes) -> Result<(), Error> {
    let producers = producers(&client, LOG_TOPIC).await?;
    let mut consumer =
        client.consumer(LOG_TOPIC, ConsumerOptions { from: From::Earliest, ..Default::default() }).await?;
    loop {
        probes.lap("event").await;
        for _ in try_join_all(producers.iter().map(|producer| producer.publish(NewEvent::new("event")))).await? {
            consumer.next().await?;
        }
    }
}

/// Publishes a job to every partition, and leases and acknowledges them.
async fn probe_leases(client: Client, probes: &Probes) -> Result<(), Error> {
    let producers = producers(&client, JOBS).await?;
    let mut worker = client.worker(JOBS, WorkerOptions::default()).await?;
    loop {
        probes.lap("lease").await;
        for _ in try_join_all(producers.iter().map(|producer| producer.publish(NewEvent::new("job")))).await? {
            worker.next().await?.ok_or(Error::Closed)?.ack().await?;
        }
    }
}

/// Publishes to every partition, and reads what the circuit derives from that.
async fn probe_circuit(client: Client, probes: &Probes) -> Result<(), Error> {
    let producers = producers(&client, LOG_TOPIC).await?;
    let mut consumer = client.consumer(DERIVED, ConsumerOptions { from: From::Earliest, ..Default::default() }).await?;
    loop {
        probes.lap("circuit").await;
        for receipt in try_join_all(producers.iter().map(|producer| producer.publish(NewEvent::new("event")))).await? {
            if circuit::derives(receipt.offset) {
                consumer.next().await?;
            }
        }
    }
}

/// Submits a job to every partition, and awaits the results.
async fn probe_jobs(client: Client, probes: &Probes) -> Result<(), Error> {
    let producers = producers(&client, JOBS).await?;
    loop {
        probes.lap("job").await;
        try_join_all(
            producers.iter().map(|producer| async move { producer.submit(NewEvent::new("job")).await?.result().await }),
        )
        .await?;
    }
}

async fn work(client: Client) -> Result<(), Error> {
    let mut worker = client.worker(JOBS, WorkerOptions::default()).await?;
    while let Some(job) = worker.next().await? {
        tokio::spawn(async move { job.complete(RESULTS, NewEvent::new("result")).await.is_ok() });
    }
    Ok(())
}
