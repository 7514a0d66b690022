//! The benchmark cases and the client settings that are tried for each.

use super::{publish, server::Sync};

/// Maximum bytes in flight. Caps the window for large messages on both sides.
const IN_FLIGHT_SIZE_MAX: usize = 32 << 20;
/// Windows (messages in flight) that both sides try.
const WINDOWS: [usize; 3] = [500, 4_096, 16_384];
/// ArqonBus batch sizes in bytes. For NATS, the publish method determines batching.
const BATCH_SIZES: [usize; 2] = [256 << 10, 1 << 20];
/// Windows (unacknowledged jobs) for the queue case. The SDK's limit is 10,000.
const QUEUE_WINDOWS: [usize; 3] = [500, 2_000, 10_000];

/// The workload of a case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Publish with many in flight.
    Publish,
    /// The same over WebSocket.
    PublishWebSocket,
    /// Publish one message at a time.
    OneAtATime,
    /// Send at a fixed rate to a waiting consumer.
    Consume,
    /// Read from the start.
    Fetch,
    /// Lease and acknowledge jobs.
    Queue,
}

/// Threshold for the ratio ArqonBus / NATS. Reported only in the JSON output.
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
    /// The NATS sync modes to compare with.
    pub against: &'static [(Sync, Target)],
}

use Sync::{Always, Default as NoFsync};
use Target::{Latency, Times};

/// All cases.
pub const CASES: [Case; 9] = [
    Case {
        name: "publish-r3-128",
        nodes: 3,
        size: 128,
        work: Work::Publish,
        against: &[(NoFsync, Times(10.0)), (Always, Times(20.0))],
    },
    Case {
        name: "publish-r3-1024",
        nodes: 3,
        size: 1_024,
        work: Work::Publish,
        against: &[(NoFsync, Times(5.0)), (Always, Times(10.0))],
    },
    Case {
        name: "publish-r3-16384",
        nodes: 3,
        size: 16_384,
        work: Work::Publish,
        against: &[(NoFsync, Times(2.0)), (Always, Times(4.0))],
    },
    Case {
        name: "one-at-a-time-r3-1024",
        nodes: 3,
        size: 1_024,
        work: Work::OneAtATime,
        against: &[(NoFsync, Latency(1.25, None)), (Always, Latency(0.5, None))],
    },
    Case {
        name: "publish-to-consume-r3-1024",
        nodes: 3,
        size: 1_024,
        work: Work::Consume,
        against: &[(NoFsync, Latency(0.5, Some(0.3)))],
    },
    Case { name: "queue-r3-1024", nodes: 3, size: 1_024, work: Work::Queue, against: &[(NoFsync, Times(4.0))] },
    Case {
        name: "shield-r3-1024",
        nodes: 3,
        size: 1_024,
        work: Work::PublishWebSocket,
        against: &[(NoFsync, Times(2.0))],
    },
    Case {
        name: "publish-r1-1024",
        nodes: 1,
        size: 1_024,
        work: Work::Publish,
        against: &[(NoFsync, Times(3.0)), (Always, Times(50.0))],
    },
    Case { name: "fetch-r1-1024", nodes: 1, size: 1_024, work: Work::Fetch, against: &[(NoFsync, Times(4.0))] },
];

/// Returns the cases whose name contains one of `parts`, or all cases if `parts` is empty.
///
/// # Errors
/// A part matches no case.
pub fn chosen(parts: &[String]) -> Result<Vec<Case>, String> {
    for part in parts {
        if !CASES.iter().any(|case| case.name.contains(part.as_str())) {
            let names: Vec<_> = CASES.iter().map(|case| case.name).collect();
            return Err(format!("--cases {part}: no such case; the cases are {}", names.join(", ")));
        }
    }
    let is_chosen = |case: &Case| parts.is_empty() || parts.iter().any(|part| case.name.contains(part.as_str()));
    Ok(CASES.into_iter().filter(is_chosen).collect())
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
}

impl Setting {
    /// Describes the setting for reports.
    pub fn text(&self) -> String {
        let mut parts = vec![self.method.to_owned()];
        if self.window > 1 {
            parts.push(format!("window {}", self.window));
        }
        if self.batch_size > 0 {
            parts.push(format!("{} KiB batches", self.batch_size >> 10));
        }
        parts.join(", ")
    }
}

impl Case {
    fn windows(&self) -> Vec<usize> {
        let mut windows: Vec<usize> = match self.work {
            Work::Publish | Work::PublishWebSocket | Work::Fetch => {
                WINDOWS.iter().map(|window| (*window).min(IN_FLIGHT_SIZE_MAX / self.size)).collect()
            }
            Work::Queue => QUEUE_WINDOWS.to_vec(),
            Work::OneAtATime | Work::Consume => vec![1],
        };
        windows.dedup();
        windows
    }

    /// Settings to try for the ArqonBus client.
    pub fn arqon_settings(&self) -> Vec<Setting> {
        let with = |batch_sizes: &[usize]| {
            let windows = self.windows();
            let all = windows.iter().flat_map(|window| {
                batch_sizes.iter().map(|size| Setting { method: "sdk", window: *window, batch_size: *size })
            });
            all.collect()
        };
        match self.work {
            Work::Publish | Work::PublishWebSocket => with(&BATCH_SIZES),
            Work::Fetch => {
                BATCH_SIZES.iter().map(|size| Setting { method: "sdk", window: 1, batch_size: size * 4 }).collect()
            }
            _ => with(&[0]),
        }
    }

    /// Settings to try for the NATS client.
    pub fn nats_settings(&self) -> Vec<Setting> {
        let methods: &[&'static str] = match self.work {
            Work::Publish | Work::PublishWebSocket => &publish::METHODS,
            Work::OneAtATime => &["windowed"],
            Work::Consume | Work::Fetch | Work::Queue => &["pull"],
        };
        let windows = self.windows();
        let all = windows
            .iter()
            .flat_map(|window| methods.iter().map(|method| Setting { method, window: *window, batch_size: 0 }));
        all.collect()
    }

    /// Whether the case measures latency rather than throughput.
    pub fn is_latency_case(&self) -> bool {
        matches!(self.work, Work::OneAtATime | Work::Consume)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cases_are_chosen_by_a_part_of_their_name() {
        assert_eq!(chosen(&[]).unwrap().len(), CASES.len());
        let names = |parts: &[&str]| {
            let parts: Vec<_> = parts.iter().map(ToString::to_string).collect();
            chosen(&parts).map(|cases| cases.iter().map(|case| case.name).collect::<Vec<_>>())
        };
        assert_eq!(names(&["queue", "fetch"]).unwrap(), ["queue-r3-1024", "fetch-r1-1024"]);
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
            assert!(nats.iter().all(|window| window * case.size <= IN_FLIGHT_SIZE_MAX), "{}", case.name);
        }
    }
}
