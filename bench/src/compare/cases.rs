//! The benchmark cases and the client settings that are tried for each.

use crate::{nats::publish, sync::Sync};

/// Maximum bytes in flight. Caps the window for large messages on both sides.
const IN_FLIGHT_SIZE_MAX: usize = 32 << 20;
/// Windows (messages in flight) that both sides try.
const WINDOWS: [usize; 3] = [500, 4_096, 16_384];
/// ArqonBus batch sizes in bytes. For NATS, the publish method determines batching.
const BATCH_SIZES: [usize; 2] = [256 << 10, 1 << 20];
/// Windows (unacknowledged jobs) for the queue case. The SDK's limit is 10,000.
const QUEUE_WINDOWS: [usize; 3] = [500, 2_000, 10_000];

/// The linger in ms and batch size in bytes that the Kafka producer tries, starting with its defaults.
const KAFKA_BATCHING: [(u32, usize); 4] = [(5, 16 << 10), (1, 64 << 10), (5, 256 << 10), (20, 256 << 10)];

/// A system to compare with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Peer {
    /// NATS JetStream.
    Nats,
    /// Apache Kafka.
    Kafka,
}

impl Peer {
    /// Its name in commands, files and JSON fields.
    pub fn name(self) -> &'static str {
        match self {
            Self::Nats => "nats",
            Self::Kafka => "kafka",
        }
    }
}

/// The workload of a case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Publish with many in flight.
    Publish,
    /// The same over WebSocket.
    PublishWebSocket,
    /// Publish with a different key for each message, and this many in flight.
    Keyed(usize),
    /// Publish one message at a time to each partition.
    OneAtATime,
    /// Send at a fixed rate to a waiting consumer.
    Consume,
    /// Read from the start.
    Fetch,
    /// Lease and acknowledge jobs.
    Queue,
    /// Submit jobs to a worker and await their results.
    SubmitAndAwait,
}

/// Threshold for the ratio of ArqonBus to the other system. Reported only in the JSON output.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Target {
    /// Minimum throughput ratio.
    Times(f64),
    /// Maximum p50 ratio and, optionally, maximum p99 ratio.
    Latency(f64, Option<f64>),
}

/// One case.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    /// Name.
    pub name: &'static str,
    /// Number of nodes, which is also the replication factor.
    pub nodes: usize,
    /// Payload size in bytes.
    pub size: usize,
    /// The workload.
    pub work: Work,
    /// Partitions of the topic.
    pub partitions: u32,
    /// The sync modes of NATS to compare with.
    nats: &'static [(Sync, Target)],
    /// The same for Kafka.
    kafka: &'static [(Sync, Target)],
}

use Sync::{Always, Default as NoFsync};
use Target::{Latency, Times};

/// Three nodes, one partition and 1 KiB.
const fn case(name: &'static str, work: Work) -> Case {
    Case { name, nodes: 3, size: 1_024, work, partitions: 1, nats: &[], kafka: &[] }
}

const KAFKA_THROUGHPUT: &[(Sync, Target)] = &[(NoFsync, Times(1.5)), (Always, Times(3.0))];
const KAFKA_LATENCY: &[(Sync, Target)] = &[(NoFsync, Latency(1.0, Some(1.0))), (Always, Latency(1.0, Some(1.0)))];

/// All cases.
pub const CASES: [Case; 15] = [
    Case { size: 128, nats: &[(NoFsync, Times(10.0)), (Always, Times(20.0))], ..case("publish-r3-128", Work::Publish) },
    Case {
        nats: &[(NoFsync, Times(5.0)), (Always, Times(10.0))],
        kafka: KAFKA_THROUGHPUT,
        ..case("publish-r3-1024", Work::Publish)
    },
    Case {
        size: 16_384,
        nats: &[(NoFsync, Times(2.0)), (Always, Times(4.0))],
        ..case("publish-r3-16384", Work::Publish)
    },
    Case {
        nats: &[(NoFsync, Latency(1.25, None)), (Always, Latency(0.5, None))],
        kafka: KAFKA_LATENCY,
        ..case("one-at-a-time-r3-1024", Work::OneAtATime)
    },
    Case {
        nats: &[(NoFsync, Latency(0.5, Some(0.3)))],
        kafka: KAFKA_LATENCY,
        ..case("publish-to-consume-r3-1024", Work::Consume)
    },
    Case { nats: &[(NoFsync, Times(4.0))], ..case("queue-r3-1024", Work::Queue) },
    Case {
        size: 128,
        nats: &[(NoFsync, Times(1.0)), (Always, Times(1.0))],
        ..case("submit-and-await-r3-128", Work::SubmitAndAwait)
    },
    Case { nats: &[(NoFsync, Times(2.0))], ..case("shield-r3-1024", Work::PublishWebSocket) },
    Case { partitions: 100, kafka: KAFKA_THROUGHPUT, ..case("keyed-p100-w256", Work::Keyed(256)) },
    Case { partitions: 100, kafka: KAFKA_THROUGHPUT, ..case("keyed-p100-w4096", Work::Keyed(4_096)) },
    Case { partitions: 100, kafka: KAFKA_THROUGHPUT, ..case("keyed-p100-w8192", Work::Keyed(8_192)) },
    Case { partitions: 100, ..case("single-entries-p100", Work::OneAtATime) },
    Case { partitions: 1_000, ..case("keyed-p1000-w8192", Work::Keyed(8_192)) },
    Case { nodes: 1, nats: &[(NoFsync, Times(3.0)), (Always, Times(50.0))], ..case("publish-r1-1024", Work::Publish) },
    Case { nodes: 1, nats: &[(NoFsync, Times(4.0))], ..case("fetch-r1-1024", Work::Fetch) },
];

/// Of the cases that run on `peer`, if given, returns those whose name contains one of `parts`, or all if `parts` is
/// empty.
///
/// # Errors
/// A part matches no case.
pub fn chosen(parts: &[String], peer: Option<Peer>) -> Result<Vec<Case>, String> {
    let all = || CASES.into_iter().filter(|case| peer.is_none_or(|peer| !case.against(peer).is_empty()));
    for part in parts {
        if !all().any(|case| case.name.contains(part.as_str())) {
            let names: Vec<_> = all().map(|case| case.name).collect();
            return Err(format!("--cases {part}: no such case; the cases are {}", names.join(", ")));
        }
    }
    let is_chosen = |case: &Case| parts.is_empty() || parts.iter().any(|part| case.name.contains(part.as_str()));
    Ok(all().filter(is_chosen).collect())
}

/// A client configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Setting {
    /// Publish or read method.
    pub method: &'static str,
    /// Maximum messages in flight; for reads, messages per request.
    pub window: usize,
    /// Batch size in bytes, or 0 if not applicable.
    pub batch_size: usize,
    /// The producer's linger, if it is tuned.
    pub linger_ms: Option<u32>,
}

impl Setting {
    /// A setting without a tuned linger.
    pub fn new(method: &'static str, window: usize, batch_size: usize) -> Self {
        Self { method, window, batch_size, linger_ms: None }
    }

    /// Describes the setting for reports.
    pub fn text(&self) -> String {
        let mut parts = vec![self.method.to_owned()];
        if self.window > 1 {
            parts.push(format!("window {}", self.window));
        }
        if self.batch_size > 0 {
            parts.push(format!("{} KiB batches", self.batch_size >> 10));
        }
        parts.extend(self.linger_ms.map(|linger| format!("linger {linger} ms")));
        parts.join(", ")
    }
}

impl Case {
    /// The sync modes of `peer` to compare with; none if the case does not run on it.
    pub fn against(&self, peer: Peer) -> &'static [(Sync, Target)] {
        match peer {
            Peer::Nats => self.nats,
            Peer::Kafka => self.kafka,
        }
    }

    /// The same case with another workload.
    pub fn with_work(&self, work: Work) -> Self {
        Self { work, ..*self }
    }

    fn windows(&self) -> Vec<usize> {
        let mut windows: Vec<usize> = match self.work {
            Work::Publish | Work::PublishWebSocket | Work::Fetch => {
                WINDOWS.iter().map(|window| (*window).min(IN_FLIGHT_SIZE_MAX / self.size)).collect()
            }
            Work::Keyed(window) => vec![window],
            Work::Queue | Work::SubmitAndAwait => QUEUE_WINDOWS.to_vec(),
            Work::OneAtATime | Work::Consume => vec![1],
        };
        windows.dedup();
        windows
    }

    /// Settings to try for the ArqonBus client.
    pub fn arqon_settings(&self) -> Vec<Setting> {
        let with = |batch_sizes: &[usize]| {
            let windows = self.windows();
            let all =
                windows.iter().flat_map(|window| batch_sizes.iter().map(|size| Setting::new("sdk", *window, *size)));
            all.collect()
        };
        match self.work {
            Work::Publish | Work::PublishWebSocket => with(&BATCH_SIZES),
            Work::Fetch => BATCH_SIZES.iter().map(|size| Setting::new("sdk", 1, size * 4)).collect(),
            Work::Keyed(window) => {
                [1, 5].map(|linger| Setting { linger_ms: Some(linger), ..Setting::new("sdk", window, 0) }).to_vec()
            }
            _ => with(&[0]),
        }
    }

    /// Settings to try for the NATS client.
    pub fn nats_settings(&self) -> Vec<Setting> {
        let methods: &[&'static str] = match self.work {
            Work::Publish | Work::PublishWebSocket => &publish::METHODS,
            Work::OneAtATime | Work::Keyed(_) => &["windowed"],
            Work::Consume | Work::Fetch | Work::Queue | Work::SubmitAndAwait => &["pull"],
        };
        let windows = self.windows();
        let all = windows.iter().flat_map(|window| methods.iter().map(|method| Setting::new(method, *window, 0)));
        all.collect()
    }

    /// Settings to try for the Kafka producer.
    pub fn kafka_settings(&self) -> Vec<Setting> {
        let batching: &[_] = match self.work {
            Work::OneAtATime => &[(0, 16 << 10)],
            Work::Consume => &[(0, 16 << 10), (1, 64 << 10)],
            _ => &KAFKA_BATCHING,
        };
        let with = |window| {
            let setting = move |(linger, size): &(u32, usize)| Setting {
                linger_ms: Some(*linger),
                ..Setting::new("Java client", window, *size)
            };
            batching.iter().map(setting)
        };
        self.windows().into_iter().flat_map(with).collect()
    }

    /// Whether the case measures latency rather than throughput.
    pub fn is_latency_case(&self) -> bool {
        self.partitions == 1 && matches!(self.work, Work::OneAtATime | Work::Consume)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cases_are_chosen_by_a_part_of_their_name() {
        assert_eq!(chosen(&[], None).unwrap().len(), CASES.len());
        let names = |parts: &[&str]| {
            let parts: Vec<_> = parts.iter().map(ToString::to_string).collect();
            chosen(&parts, Some(Peer::Nats)).map(|cases| cases.iter().map(|case| case.name).collect::<Vec<_>>())
        };
        assert_eq!(names(&["queue", "fetch"]).unwrap(), ["queue-r3-1024", "fetch-r1-1024"]);
        assert!(names(&["keyed"]).is_err(), "NATS has no keyed cases");
        assert!(
            names(&["quueue"]).unwrap_err().starts_with("--cases quueue: no such case; the cases are publish-r3-128, ")
        );
    }

    #[test]
    fn both_sides_try_the_same_windows_within_the_byte_limit() {
        for case in CASES {
            let windows = |settings: &[Setting]| {
                let mut windows: Vec<usize> = settings.iter().map(|setting| setting.window).collect();
                windows.sort_unstable();
                windows.dedup();
                windows
            };
            let (own, nats) = (windows(&case.arqon_settings()), windows(&case.nats_settings()));
            assert!(case.work == Work::Fetch || own == nats, "{}: {own:?} {nats:?}", case.name);
            assert_eq!(windows(&case.kafka_settings()), nats, "{}", case.name);
            assert!(nats.iter().all(|window| window * case.size <= IN_FLIGHT_SIZE_MAX), "{}", case.name);
        }
    }
}
