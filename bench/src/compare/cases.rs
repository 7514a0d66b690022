//! The benchmark cases.

use std::time::Duration;

use arqon_sdk::Compression;

use crate::payload::Shape;

/// How far a producer may be ahead of its consumer, in payload bytes.
const LAG_SIZE_MAX: usize = 64 << 20;

/// The workload of a case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Publish while a consumer reads. With several partitions, each message has a different key.
    Publish,
    /// The same at this percentage of the rate of [`PUBLISH`], directly after it and on its servers.
    Load(u64),
    /// Publish one message at a time to each partition.
    OneAtATime,
    /// Submit jobs to this many workers and await their results.
    Jobs(usize),
    /// The same with one worker, on a queue with limits, fairness and labels.
    LimitedJobs,
}

/// One case.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    pub name: &'static str,
    pub work: Work,
    /// Number of nodes, which is also the replication factor.
    pub nodes: usize,
    pub partitions: u32,
    /// Payload size in bytes.
    pub size: usize,
    /// Maximum number of messages or jobs in flight.
    pub window: usize,
    /// If set, payloads are JSON events with this compression instead of random bytes.
    pub json: Option<Compression>,
    /// If set, payloads are JSON jobs of this shape.
    pub shape: Option<Shape>,
    /// Whether the topic validates those jobs.
    pub has_schema: bool,
    pub is_websocket: bool,
    /// Added between any two processes.
    pub round_trip: Option<Duration>,
    /// The case that this one is compared with on the same side.
    pub base: Option<&'static str>,
    pub on_nats: bool,
    pub on_kafka: bool,
}

/// The default case of the control.
pub const PUBLISH: Case = Case {
    name: "publish-r3-1024",
    work: Work::Publish,
    nodes: 3,
    partitions: 1,
    size: 1_024,
    window: 4_096,
    json: None,
    shape: None,
    has_schema: false,
    is_websocket: false,
    round_trip: None,
    base: None,
    on_nats: true,
    on_kafka: true,
};
const SINGLE: Case = Case { name: "one-at-a-time-r3-1024", work: Work::OneAtATime, window: 1, ..PUBLISH };
const KEYED: Case = Case { partitions: 100, window: 8_192, on_nats: false, ..PUBLISH };
const OURS: Case = Case { on_nats: false, on_kafka: false, ..PUBLISH };
const JOBS: Case = Case { name: "jobs-plain", work: Work::Jobs(1), size: 128, window: 1_000, ..OURS };
const JSON: Case = Case { name: "json-plain", json: Some(Compression::None), ..OURS };
const TEXT: Case = Case { name: "schema-text-send-off", shape: Some(Shape::Text), ..OURS };
const NUMBERS: Case = Case { name: "schema-numbers-send-off", shape: Some(Shape::Numbers), ..OURS };
const TEXT_JOBS: Case = Case { name: "schema-text-await-off", work: JOBS.work, window: JOBS.window, ..TEXT };
const NUMBERS_JOBS: Case = Case { name: "schema-numbers-await-off", shape: NUMBERS.shape, ..TEXT_JOBS };
const ROUND_TRIP: Option<Duration> = Some(Duration::from_millis(2));

const HEADLINE: &[Case] = &[
    PUBLISH,
    Case { name: "load-25", work: Work::Load(25), ..PUBLISH },
    Case { name: "load-50", work: Work::Load(50), ..PUBLISH },
    Case { name: "load-75", work: Work::Load(75), ..PUBLISH },
    SINGLE,
    Case { name: "submit-and-await-r3-128", window: 2_000, on_nats: true, ..JOBS },
    Case { name: "keyed-p100-w256", window: 256, ..KEYED },
    Case { name: "keyed-p100-w8192", ..KEYED },
    JSON,
    Case { name: "json-lz4", json: Some(Compression::Lz4), base: Some(JSON.name), ..PUBLISH },
    Case { name: "rtt-2ms-publish", round_trip: ROUND_TRIP, base: Some(PUBLISH.name), ..PUBLISH },
];

const OTHERS: &[Case] = &[
    Case { name: "job-round-trip", window: 1, base: Some(SINGLE.name), ..JOBS },
    JOBS,
    Case { name: "jobs-1000-workers", work: Work::Jobs(1_000), base: Some(JOBS.name), ..JOBS },
    Case { name: "jobs-limited", work: Work::LimitedJobs, base: Some(JOBS.name), ..JOBS },
    Case { name: "json-zstd", json: Some(Compression::Zstd), base: Some(JSON.name), on_kafka: true, ..JSON },
    Case { name: "rtt-2ms-single", round_trip: ROUND_TRIP, ..SINGLE },
    Case { name: "rtt-2ms-one-job", window: 1, round_trip: ROUND_TRIP, base: Some("rtt-2ms-single"), ..JOBS },
    Case { name: "rtt-2ms-jobs", round_trip: ROUND_TRIP, on_nats: true, base: Some(JOBS.name), ..JOBS },
    Case { name: "publish-r3-128", size: 128, window: 16_384, ..PUBLISH },
    Case { name: "publish-r3-16384", size: 16_384, window: 2_048, ..PUBLISH },
    Case { name: "publish-r1-1024", nodes: 1, ..PUBLISH },
    Case { name: "shield-r3-1024", is_websocket: true, on_kafka: false, ..PUBLISH },
    Case { name: "keyed-p100-w4096", window: 4_096, ..KEYED },
    Case { name: "keyed-p1000-w8192", partitions: 1_000, on_kafka: false, ..KEYED },
    Case { name: "single-entries-p100", work: Work::OneAtATime, partitions: 100, window: 100, ..OURS },
    TEXT,
    Case { name: "schema-text-send-on", has_schema: true, base: Some(TEXT.name), ..TEXT },
    NUMBERS,
    Case { name: "schema-numbers-send-on", has_schema: true, base: Some(NUMBERS.name), ..NUMBERS },
    TEXT_JOBS,
    Case { name: "schema-text-await-on", has_schema: true, base: Some(TEXT_JOBS.name), ..TEXT_JOBS },
    NUMBERS_JOBS,
    Case { name: "schema-numbers-await-on", has_schema: true, base: Some(NUMBERS_JOBS.name), ..NUMBERS_JOBS },
];

/// Returns the cases whose name contains one of `parts`, or the headline cases if `parts` is empty.
///
/// # Errors
/// A part matches no case.
pub fn chosen(parts: &[String]) -> Result<Vec<Case>, String> {
    if parts.is_empty() {
        return Ok(HEADLINE.to_vec());
    }
    let all = || HEADLINE.iter().chain(OTHERS).copied();
    if let Some(part) = parts.iter().find(|part| !all().any(|case| case.name.contains(part.as_str()))) {
        let names: Vec<_> = all().map(|case| case.name).collect();
        return Err(format!("--cases {part}: no such case; the cases are {}", names.join(", ")));
    }
    let mut cases: Vec<_> = all().filter(|case| parts.iter().any(|part| case.name.contains(part.as_str()))).collect();
    if cases[0].is_load() {
        cases.insert(0, PUBLISH);
    }
    Ok(cases)
}

impl Case {
    pub fn is_load(&self) -> bool {
        matches!(self.work, Work::Load(_))
    }

    /// Whether `next` can run on this case's servers and topic, which saves filling another one.
    pub fn shares_servers(&self, next: &Self) -> bool {
        let setup = |case: &Self| {
            let payloads = (case.size, case.json.is_some(), case.shape, case.has_schema);
            (case.nodes, case.partitions, payloads, case.is_websocket, case.round_trip)
        };
        setup(self) == setup(next) && !self.is_queue() && !next.is_queue()
    }

    pub fn is_queue(&self) -> bool {
        matches!(self.work, Work::Jobs(_) | Work::LimitedJobs)
    }

    /// Whether the case measures latency rather than throughput.
    pub fn is_latency_case(&self) -> bool {
        self.window == 1 || self.is_load()
    }

    /// How many messages the producer may be ahead of the consumer, if the case has one.
    pub fn lag_max(&self) -> Option<u64> {
        matches!(self.work, Work::Publish | Work::Load(_)).then_some((LAG_SIZE_MAX / self.size) as u64)
    }

    pub fn compression(&self) -> Compression {
        self.json.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cases_are_chosen_by_a_part_of_their_name_and_a_load_needs_the_capacity() {
        let names = |part: &str| chosen(&[part.into()]).map(|all| all.iter().map(|case| case.name).collect::<Vec<_>>());
        assert_eq!(names("jobs-").unwrap(), ["jobs-plain", "jobs-1000-workers", "jobs-limited"]);
        assert_eq!(names("load-50").unwrap(), ["publish-r3-1024", "load-50"]);
        assert!(names("quueue").unwrap_err().starts_with("--cases quueue: no such case; the cases are "));
    }
}
