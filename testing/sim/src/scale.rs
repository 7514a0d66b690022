//! Counts what an idle cluster and a metadata change cost, to show how both grow with the number of nodes.

use serde::Serialize;

use crate::{
    costs::counters,
    random::Random,
    scripted::{MS, Run, STEP_TIMEOUT_NS},
    system::{now_ns, with_network},
    workload::create_topic,
};

/// Both measurements take this long, so that they contain the same periodic traffic.
const WINDOW_MS: u64 = 5_000;
const TOPIC_COUNT: u32 = 10;

/// Sums over all nodes.
#[derive(Clone, Copy, Debug, Serialize)]
struct Load {
    packets: f64,
    /// TCP payload.
    bytes: f64,
    /// Appended Raft entries, counted on each replica.
    entries: f64,
}

impl From<[f64; 3]> for Load {
    fn from(counts: [f64; 3]) -> Self {
        let [packets, bytes, entries] = counts.map(f64::round);
        Self { packets, bytes, entries }
    }
}

/// The costs at one cluster size.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct ScaleReport {
    nodes: u8,
    idle_per_second: Load,
    idle_per_second_and_node: Load,
    /// Creating a topic with one partition, beyond the idle load.
    per_topic: Load,
    /// Simulated time, which includes the network and disks but no CPU time.
    ms_per_topic: f64,
}

/// Measures a new cluster. The process must exit afterwards.
pub fn run(nodes: u8, seed: u64) -> ScaleReport {
    let folder = tempfile::tempdir().expect("cannot create a temporary directory");
    let run = Run::start(nodes, folder.path(), &mut Random::new(seed));
    while run.cluster.members.iter().any(|index| run.cluster.machines[*index].not_ready().is_some()) {
        assert!(now_ns() < STEP_TIMEOUT_NS, "the cluster does not become ready");
        run.advance(100);
    }
    // The first change also creates the audit topic.
    create(run, "first".to_owned());
    run.advance(WINDOW_MS);
    let (idle, _) = measure(run, nodes, 0);
    let (busy, busy_ns) = measure(run, nodes, TOPIC_COUNT);
    let per_second = idle.map(|count| count * 1_000.0 / WINDOW_MS as f64);
    ScaleReport {
        nodes,
        idle_per_second: per_second.into(),
        idle_per_second_and_node: per_second.map(|count| count / f64::from(nodes)).into(),
        per_topic: difference(busy, idle).map(|count| count / f64::from(TOPIC_COUNT)).into(),
        ms_per_topic: (busy_ns / MS) as f64 / f64::from(TOPIC_COUNT),
    }
}

fn create(run: &mut Run, name: String) {
    let access = run.cluster.access.clone();
    let config = arqon_proto::wire::TopicConfig { name, partitions: 1, retention_ms: 3_600_000, ..Default::default() };
    run.complete(async move { create_topic(&access, config).await });
}

/// Returns the packets, bytes and entries of one window, and how long it took to create the topics at its start.
fn measure(run: &mut Run, nodes: u8, topic_count: u32) -> ([f64; 3], u64) {
    let entries = |run: &mut Run| run.complete(counters(nodes)).expect("the nodes serve their metrics")[1];
    let traffic = || with_network(|network| [network.delivered_count as f64, network.delivered_size as f64]);
    // Reading the metrics is traffic too, so it stays outside the window.
    let first_entries = entries(run);
    let [first_packets, first_bytes] = traffic();
    let begin_ns = now_ns();
    for number in 0..topic_count {
        create(run, format!("topic-{number}"));
    }
    let busy_ns = now_ns() - begin_ns;
    run.advance(WINDOW_MS.checked_sub(busy_ns / MS).expect("the topics are created within the window"));
    let [packets, bytes] = traffic();
    (difference([packets, bytes, entries(run)], [first_packets, first_bytes, first_entries]), busy_ns)
}

fn difference(left: [f64; 3], right: [f64; 3]) -> [f64; 3] {
    std::array::from_fn(|index| left[index] - right[index])
}
