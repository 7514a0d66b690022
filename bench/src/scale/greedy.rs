//! Cases `greedy` and `cgroup`: node memory at full load with misbehaving clients.
//!
//! | client | behaviour | memory at risk |
//! |---|---|---|
//! | publisher | many 1 KiB messages across all partitions | uncommitted and recent entries |
//! | big publisher | 512 KiB payloads | the same, by size |
//! | producer churn | a new producer id for every batch | producer state |
//! | stalled reader | fetches everything from the start, never reads a response | queued responses |
//! | long poller | thousands of long polls per connection | pending requests |
//! | partial frame | sends most of a 16 MiB frame and stops | frame buffers |

use std::time::Duration;

use arqon_jepsen::Cluster;
use arqon_proto::{BatchBuilder, Compression, ProducerStamp, Record, limits, wire};
use arqon_sdk::{Client, From, NewEvent, ProducerOptions};
use bytes::{Bytes, BytesMut};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};
use wire::frame::Body;

use super::{
    Bench,
    cgroup::Cgroup,
    client,
    process::{is_running, rss_anon_mib},
    publish::{Load, Partitioning, windowed},
    raw_client::RawClient,
    table::{Line, Lines, Target},
    text,
};
use crate::payload::Payloads;

const NODE_COUNT: u32 = 3;
const PARTITION_COUNT: u32 = 100;
const TOPIC: &str = "scale.greedy";
/// An empty topic for the long polls to wait on.
const QUIET_TOPIC: &str = "scale.quiet";
const PUBLISHER_COUNT: usize = 4;
const BIG_PUBLISHER_COUNT: usize = 2;
const BIG_SIZE: usize = 512 << 10;
const CHURN_CLIENT_COUNT: usize = 8;
/// Connections per node for each kind of misbehaving client.
const STALLED_READER_COUNT: usize = 64;
const LONG_POLLER_COUNT: usize = 16;
const PARTIAL_FRAME_COUNT: usize = 48;
/// Write timeout of a misbehaving client.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// Duration of a run with one kind of misbehaving client, and with all kinds.
const SINGLE_SECONDS: u64 = 10;
const ALL_SECONDS: u64 = 30;
const RSS_MIB_MAX: f64 = 512.0;
const CGROUP_SIZE: u64 = 768 << 20;
/// Maximum payload bytes, so that the disk does not fill up.
const PAYLOAD_SIZE_MAX: u64 = 4 << 30;

/// Runs the publishers with each kind of misbehaving client on a new cluster, then with all kinds at once.
pub async fn measure(bench: &Bench<'_>) -> Result<Vec<Line>, String> {
    let mut lines = Lines::default();
    let none = under_load(bench, &[], bench.args.time(SINGLE_SECONDS), None).await?;
    lines.push(none.memory_line("greedy", "node RssAnon, publishers only"));
    for kind in Kind::ALL {
        let single = under_load(bench, &[kind], bench.args.time(SINGLE_SECONDS), None).await?;
        lines.push(single.memory_line("greedy", &format!("node RssAnon, with {}", kind.name())));
    }
    let all = under_load(bench, &Kind::ALL, bench.args.time(ALL_SECONDS), None).await?;
    lines.extend(all.lines("greedy"));
    Ok(lines.into_lines())
}

/// Results of one run.
struct Outcome {
    /// Peak `RssAnon` of the largest node, in MiB.
    largest_mib: f64,
    /// Messages stored per second.
    rate: f64,
    exited_count: usize,
    serves: Result<(), String>,
}

impl Outcome {
    fn memory_line(&self, case: &str, figure: &str) -> Line {
        Line::new(case, figure, self.largest_mib, "MiB").target(Target::AtMost(RSS_MIB_MAX))
    }

    fn lines(self, case: &str) -> Vec<Line> {
        vec![
            self.memory_line(case, "node RssAnon, with all clients"),
            Line::new(case, "messages stored", self.rate, "msg/s")
                .remark("mix of 1 KiB, 512 KiB and single small messages"),
            Line::new(case, "nodes that exited", self.exited_count as f64, "").target(Target::AtMost(0.0)),
            Line::new(case, "still serving (1 = yes)", f64::from(u8::from(self.serves.is_ok())), "")
                .target(Target::AtLeast(1.0))
                .remark(self.serves.err().unwrap_or_default()),
        ]
    }
}

/// Runs the load for `time` on a new cluster, with the nodes in `groups` if given.
async fn under_load(
    bench: &Bench<'_>,
    kinds: &[Kind],
    time: Duration,
    groups: Option<&[Cgroup]>,
) -> Result<Outcome, String> {
    bench.note(&format!("greedy: {NODE_COUNT} nodes, {PARTITION_COUNT} partitions, publishers and {kinds:?}"));
    let (cluster, _data) = bench.cluster(NODE_COUNT).await?;
    let pids = cluster.pids();
    for (group, pid) in groups.unwrap_or_default().iter().zip(&pids) {
        group.add(*pid)?;
    }
    cluster.create_topic(TOPIC, PARTITION_COUNT).await.map_err(text)?;
    cluster.create_topic(QUIET_TOPIC, 1).await.map_err(text)?;

    let mut work = JoinSet::new();
    publishers(&mut work, &cluster, bench.args.seed, time).await?;
    if kinds.contains(&Kind::ProducerChurn) {
        for number in 0..CHURN_CLIENT_COUNT {
            work.spawn(churn_producers(client(&cluster).await?, number as u64));
        }
    }
    greedy_clients(&mut work, &cluster, kinds, time);

    let mut peaks = vec![0.0_f64; pids.len()];
    let begin = Instant::now();
    let mut exited_count = 0;
    while begin.elapsed() < time {
        sleep(Duration::from_millis(100)).await;
        exited_count = pids.iter().filter(|pid| !is_running(**pid)).count();
        if exited_count > 0 {
            break;
        }
        for (peak, now) in peaks.iter_mut().zip(rss_anon_mib(&pids)?) {
            *peak = peak.max(now);
        }
    }
    let seconds = begin.elapsed().as_secs_f64();
    work.shutdown().await;
    // Check that the cluster still serves a well-behaved client.
    let (serves, rate) = match exited_count {
        0 => match timeout(Duration::from_secs(30), publish_and_count(&cluster)).await {
            Ok(Ok(count)) => (Ok(()), count as f64 / seconds),
            Ok(Err(error)) => (Err(error), 0.0),
            Err(_) => (Err("no response in 30 s".to_owned()), 0.0),
        },
        _ => (Err("a node exited".to_owned()), 0.0),
    };
    let largest_mib = peaks.into_iter().fold(0.0, f64::max);
    Ok(Outcome { largest_mib, rate, exited_count, serves })
}

/// All kinds of clients at once, each node in a cgroup of 768 MiB.
pub async fn measure_in_cgroup(bench: &Bench<'_>) -> Result<Vec<Line>, String> {
    let name = |node| format!("arqon-bench-{}-{node}", std::process::id());
    let groups: Result<Vec<Cgroup>, String> =
        (1..=NODE_COUNT).map(|node| Cgroup::create(&name(node), CGROUP_SIZE)).collect();
    let groups = match groups {
        Ok(groups) => groups,
        Err(reason) => return Ok(vec![Line::not_measured("cgroup", "nodes inside 768 MiB", reason)]),
    };
    let outcome = under_load(bench, &Kind::ALL, bench.args.time(ALL_SECONDS), Some(&groups)).await?;
    let mut lines = outcome.lines("cgroup");
    let mut kill_count = 0;
    for group in &groups {
        kill_count += group.oom_kill_count()?;
    }
    lines.push(Line::new("cgroup", "OOM kills", kill_count as f64, "").target(Target::AtMost(0.0)));
    let peak = groups.iter().filter_map(Cgroup::peak_mib).fold(0.0, f64::max);
    lines.push(Line::new("cgroup", "peak cgroup memory", peak, "MiB").remark("page cache included"));
    Ok(lines)
}

/// Publishes one message and returns the number of messages in the topic.
async fn publish_and_count(cluster: &Cluster) -> Result<u64, String> {
    let client = client(cluster).await?;
    let producer = client.producer(TOPIC, ProducerOptions::default()).await.map_err(text)?;
    producer.publish(NewEvent::new("one more")).await.map_err(text)?;
    let mut count = 0;
    for partition in 0..PARTITION_COUNT {
        count += client.list_offsets(TOPIC, partition, From::Latest).await.map_err(text)?;
    }
    Ok(count)
}

/// Starts publishers that send at full speed and ignore failures.
async fn publishers(work: &mut JoinSet<()>, cluster: &Cluster, seed: u64, time: Duration) -> Result<(), String> {
    let small = [(1024, 8_192); PUBLISHER_COUNT];
    let big = [(BIG_SIZE, 64); BIG_PUBLISHER_COUNT];
    let share = PAYLOAD_SIZE_MAX / (small.len() + big.len()) as u64;
    for (size, window) in small.into_iter().chain(big) {
        let client = client(cluster).await?;
        work.spawn(async move {
            let payloads = Payloads::new(seed, size);
            let load = Load {
                spread: Partitioning::Keyed,
                window,
                linger: Duration::from_millis(5),
                time,
                count_max: share / size as u64,
            };
            // Rejections are expected under this load.
            let _ = windowed(&client, TOPIC, &payloads, load).await;
        });
    }
    Ok(())
}

/// Publishes forever, with a new producer id for each batch.
async fn churn_producers(client: Client, number: u64) {
    let record = Record { id: [7; 16], payload: Bytes::from_static(b"new here"), ..Record::default() };
    for count in 0_u64.. {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&number.to_le_bytes());
        id[8..].copy_from_slice(&count.to_le_bytes());
        let mut builder = BatchBuilder::new();
        if builder.push(&record).is_err() {
            return;
        }
        let stamp = ProducerStamp { id, epoch: 1, base_sequence: 0 };
        let batch = builder.build(Compression::None, Some(stamp));
        let mut bytes = BytesMut::from(&batch.header.encode()[..]);
        bytes.extend_from_slice(&batch.records);
        let partition = (count % u64::from(PARTITION_COUNT)) as u32;
        let produce = wire::Produce { topic: TOPIC.to_owned(), partition, ..wire::Produce::default() };
        // Wait only until the batch is submitted, not for its outcome.
        match client.submit(produce, bytes.freeze()).await {
            Ok(submitted) => drop(tokio::spawn(submitted.outcome())),
            Err(_) => sleep(Duration::from_millis(50)).await,
        }
    }
}

/// Starts clients that follow the protocol but hog resources. Each runs until it is aborted.
fn greedy_clients(work: &mut JoinSet<()>, cluster: &Cluster, kinds: &[Kind], time: Duration) {
    for server in cluster.server().split(',') {
        for kind in kinds.iter().copied() {
            for number in 0..kind.connection_count() {
                let server = server.to_owned();
                let token = cluster.token().to_owned();
                work.spawn(async move {
                    let until = Instant::now() + time;
                    while Instant::now() < until {
                        // Reconnect if the server closes the connection.
                        if let Err(_error) = kind.run_connection(&server, &token, number as u32).await {
                            sleep(Duration::from_millis(200)).await;
                        }
                    }
                });
            }
        }
    }
}

/// The kinds of misbehaving client; see the module documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    ProducerChurn,
    StalledReader,
    LongPoller,
    PartialFrame,
}

impl Kind {
    const ALL: [Self; 4] = [Self::ProducerChurn, Self::StalledReader, Self::LongPoller, Self::PartialFrame];

    fn name(self) -> &'static str {
        match self {
            Self::ProducerChurn => "producer churn",
            Self::StalledReader => "stalled readers",
            Self::LongPoller => "long pollers",
            Self::PartialFrame => "partial frames",
        }
    }

    /// Raw connections per node.
    fn connection_count(self) -> usize {
        match self {
            // These publish through the SDK instead.
            Self::ProducerChurn => 0,
            Self::StalledReader => STALLED_READER_COUNT,
            Self::LongPoller => LONG_POLLER_COUNT,
            Self::PartialFrame => PARTIAL_FRAME_COUNT,
        }
    }

    async fn run_connection(self, server: &str, token: &str, number: u32) -> Result<(), String> {
        let mut connection = RawClient::connect(server, token).await?;
        let fetch = |topic: &str, partition: u32, wait_ms: u32| {
            Body::Fetch(wire::Fetch {
                topic: topic.to_owned(),
                partition,
                wait_ms,
                any_replica: true,
                ..wire::Fetch::default()
            })
        };
        let mut bytes = BytesMut::new();
        match self {
            Self::ProducerChurn => {}
            Self::StalledReader => {
                for partition in 0..PARTITION_COUNT {
                    let body = fetch(TOPIC, (partition + number) % PARTITION_COUNT, 0);
                    bytes.extend_from_slice(&connection.request(body, 0)?);
                }
            }
            Self::LongPoller => {
                for _ in 0..limits::CONNECTION_REQUEST_COUNT_MAX {
                    let body = fetch(QUIET_TOPIC, 0, limits::POLL_WAIT_MS_MAX);
                    bytes.extend_from_slice(&connection.request(body, 0)?);
                }
            }
            Self::PartialFrame => {
                let produce = wire::Produce { topic: TOPIC.to_owned(), ..wire::Produce::default() };
                let body_size = limits::FRAME_SIZE_MAX - 4096;
                bytes.extend_from_slice(&connection.request(Body::Produce(produce), body_size)?);
                bytes.resize(body_size, 0x5a);
            }
        }
        connection.write(&bytes, WRITE_TIMEOUT).await;
        drop(bytes);
        connection.closed().await;
        Ok(())
    }
}
