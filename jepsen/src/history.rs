//! Histories: client operations and their outcomes, as JSON lines.
//!
//! ```text
//! {"process":3,"type":"invoke","f":"append","key":"t/0","value":17,"time":100}
//! {"process":3,"type":"ok","f":"append","key":"t/0","value":17,"offset":5,"time":140}
//! {"process":4,"type":"ok","f":"read","key":"t/0","offset":0,"value":[[0,11],[5,17]],"hw":6,"tail":true,"time":190}
//! {"process":"nemesis","type":"invoke","f":"kill","node":2,"leads":["t/0"],"time":200}
//! {"process":"nemesis","type":"info","f":"kill","node":2,"proven":true,"time":205}
//! {"process":"nemesis","type":"info","f":"end","of":"kill","node":2,"time":900}
//! ```
//!
//! `time` is in nanoseconds on one monotonic clock. A process has at most one operation outstanding. `fail` means that
//! the operation definitely had no effect, and `info` that its outcome is unknown. A process is retired after `info`. A
//! timeout is always `info`, even for a read. Values are unique per key. A read value of `null` is a payload that no
//! workload wrote. An append may also name its `producer` and `sequence`, which give the send order when several
//! processes share one pipelined producer.
//!
//! A read starts at `offset` and contains every value from there up to its last one. With `tail`, it contains
//! everything from `offset` up to `hw`, the end of the log. Without `node` that is a linearizable read from the leader;
//! with `node` it is the content of that replica. `final` marks the full read at the end of a run. In a history without
//! `start`, the last `tail` reads from offset 0 are the final reads. `log_start` is the first offset that the
//! responding replica retains.
//!
//! Queues: jobs are appends to `X.jobs/P`. A worker leases a job (`take`, with value, offset, attempt and `lease_ms`),
//! writes its result (`result` to `X.results/P` with the job's value; `duplicate` if a result already exists), and then
//! sends `ack` or `nack`.
//!
//! Consumer groups: the process "workload" records what a member did with a partition in one `epoch`. The value is the
//! member's number. `group-begins` means that it starts at `offset`, `group-reads` that it has read everything before
//! `offset`, and `group-commits` that its commit of `offset` was confirmed. With `group-restarts`, it starts again
//! in the same epoch.
//!
//! Queue guarantees: the process "workload" records in `promise` what a client of a jobs topic did or observed. The
//! facts are defined in `testing/queue-checks/src/fact.rs`.
//!
//! Metadata: `create`, `alter` (value: retention in ms), `move` (of the topic's only partition, `from` one node `to`
//! another) and `delete` use the topic as `key`. `list` is answered by one node with `topics` (pairs of name and
//! retention) and `replicas` (pairs of name and the nodes of its partition).
//!
//! Tokens: `access` has `token` (the token's defect, or `good`) and `verb`. `ok` means accepted and `fail` rejected.
//!
//! The nemesis writes `start` (nodes, keys, seed, workloads), `not-run` (detail: the fault and the reason), periodic
//! `memory` samples (value: a node's anonymous memory in bytes), its faults, and `heal` (nodes: the members at that
//! time). A fault that targets partitions lists them in `keys`. The process "workload" records the expectations for a
//! key: `replicas` (nodes: those that must hold it at the end) and `retention` (value: the minimum retention in ms).

mod model;
mod parse;

pub use model::{
    Access, Ack, Append, Change, ChangeKind, FailedRead, Fault, GroupAction, GroupEvent, History, KeyHistory, Lease,
    Listing, Memory, Nack, Outcome, Read, Take, TopicHistory,
};

use std::{
    fmt,
    fs::File,
    io::{BufWriter, Write},
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
    time::Instant,
};

use antidote::{Mutex, MutexGuard};
use serde::{Deserialize, Deserializer, Serialize, de};

/// The process name of fault injection.
pub const NEMESIS: &str = "nemesis";
/// The process name for workload records that are not client operations.
pub const WORKLOAD: &str = "workload";

/// The author of a line: a client process, the nemesis or the workload.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize)]
#[serde(untagged)]
pub enum Process {
    /// A client.
    Number(u64),
    /// [`NEMESIS`] or [`WORKLOAD`].
    Name(String),
}

// Written by hand because serde buffers a copy of every untagged value, which is slow for long histories.
impl<'de> Deserialize<'de> for Process {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl de::Visitor<'_> for Visitor {
            type Value = Process;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "the number or the name of a process")
            }
            fn visit_u64<E: de::Error>(self, number: u64) -> Result<Process, E> {
                Ok(Process::Number(number))
            }
            fn visit_str<E: de::Error>(self, name: &str) -> Result<Process, E> {
                Ok(Process::Name(name.to_owned()))
            }
        }
        from.deserialize_any(Visitor)
    }
}

/// The state of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// It started.
    Invoke,
    /// It took effect.
    Ok,
    /// It definitely had no effect.
    Fail,
    /// It may or may not have had an effect.
    Info,
}

/// What was written or read.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub enum Value {
    /// The value of an append.
    One(u64),
    /// The offsets and values of a read; `None` for a corrupt payload.
    Many(Vec<(u64, Option<u64>)>),
}

impl<'de> Deserialize<'de> for Value {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Visitor;
        impl<'de> de::Visitor<'de> for Visitor {
            type Value = Value;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "a value or pairs of offset and value")
            }
            fn visit_u64<E: de::Error>(self, value: u64) -> Result<Value, E> {
                Ok(Value::One(value))
            }
            fn visit_seq<A: de::SeqAccess<'de>>(self, mut pairs: A) -> Result<Value, A::Error> {
                let mut values = Vec::new();
                while let Some(pair) = pairs.next_element()? {
                    values.push(pair);
                }
                Ok(Value::Many(values))
            }
        }
        from.deserialize_any(Visitor)
    }
}

/// One line of a history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Line {
    pub process: Process,
    #[serde(rename = "type")]
    pub kind: Kind,
    pub f: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<Value>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub offset: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hw: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tail: Option<bool>,
    #[serde(default, rename = "final", skip_serializing_if = "Option::is_none")]
    pub last: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub producer: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proven: Option<bool>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leads: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<u64>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub workloads: Vec<String>,
    /// For `end`: the fault that ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub of: Option<String>,
    /// For a fault: the evidence that it took effect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// For a job: the attempt number, starting at 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u64>,
    /// For a consumer group: the partition's epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// For a job: the lease duration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease_ms: Option<u64>,
    /// For a result: another result already exists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub duplicate: Option<bool>,
    /// For a read: the first retained offset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_start: Option<u64>,
    /// For `access`: the kind of token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// For `access`: the attempted action.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verb: Option<String>,
    /// For `move`: the source node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<u64>,
    /// For `move`: the target node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<u64>,
    /// For `list`: each topic's name and retention in ms.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topics: Option<Vec<(String, u64)>>,
    /// For `list`: each topic's name and the nodes of its only partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<Vec<(String, Vec<u64>)>>,
    /// For `promise`: the client and the fact.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub promise: Option<Box<arqon_queue_checks::Event>>,
    pub time: u64,
}

impl Line {
    /// A client line. The time is set when it is recorded.
    #[must_use]
    pub fn client(process: u64, kind: Kind, f: &str, key: &str) -> Self {
        Self { key: Some(key.to_owned()), ..Self::empty(Process::Number(process), kind, f) }
    }

    /// An `info` line from the nemesis.
    #[must_use]
    pub fn nemesis(f: &str) -> Self {
        Self::empty(Process::Name(NEMESIS.to_owned()), Kind::Info, f)
    }

    /// The start of a fault. A later nemesis line with the same `f` and `node` says whether it is proven.
    #[must_use]
    pub fn fault(f: &str, node: u64) -> Self {
        Self { kind: Kind::Invoke, node: Some(node), ..Self::nemesis(f) }
    }

    /// The first line: what is tested, and with which seed.
    #[must_use]
    pub fn start(nodes: Vec<u64>, keys: Vec<String>, seed: u64, workloads: Vec<String>) -> Self {
        Self { nodes, keys, seed: Some(seed), workloads, ..Self::nemesis("start") }
    }

    /// The fault `f` on `node` is over.
    #[must_use]
    pub fn ended(f: &str, node: u64) -> Self {
        Self { node: Some(node), of: Some(f.to_owned()), ..Self::nemesis("end") }
    }

    /// The nodes that must hold `key` at the end.
    #[must_use]
    pub fn replicas(key: &str, nodes: Vec<u64>) -> Self {
        Self { nodes, ..Self::workload("replicas", key) }
    }

    /// The minimum retention of `key`.
    #[must_use]
    pub fn retention(key: &str, ms: u64) -> Self {
        Self { value: Some(Value::One(ms)), ..Self::workload("retention", key) }
    }

    /// An action of a consumer group member on `key` in one epoch.
    #[must_use]
    pub fn group(f: &str, key: &str, member: u64, epoch: u64, offset: u64) -> Self {
        let epoch = Some(epoch);
        let offset = Some(offset);
        Self { value: Some(Value::One(member)), epoch, offset, ..Self::workload(f, key) }
    }

    /// An action or observation of a client of the queue `key`.
    #[must_use]
    pub fn promise(key: &str, event: arqon_queue_checks::Event) -> Self {
        Self { promise: Some(Box::new(event)), ..Self::workload("promise", key) }
    }

    fn workload(f: &str, key: &str) -> Self {
        Self { key: Some(key.to_owned()), ..Self::empty(Process::Name(WORKLOAD.to_owned()), Kind::Info, f) }
    }

    fn empty(process: Process, kind: Kind, f: &str) -> Self {
        Self {
            process,
            kind,
            f: f.to_owned(),
            key: None,
            value: None,
            offset: None,
            hw: None,
            tail: None,
            last: None,
            node: None,
            producer: None,
            sequence: None,
            error: None,
            proven: None,
            leads: Vec::new(),
            nodes: Vec::new(),
            keys: Vec::new(),
            seed: None,
            workloads: Vec::new(),
            of: None,
            detail: None,
            attempt: None,
            epoch: None,
            lease_ms: None,
            duplicate: None,
            log_start: None,
            token: None,
            verb: None,
            from: None,
            to: None,
            topics: None,
            replicas: None,
            promise: None,
            time: 0,
        }
    }
}

/// The prefix of a timeout error.
const TIMED_OUT: &str = "TIMED_OUT";

/// An error writing, reading or parsing a history.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The file cannot be read or written.
    #[error("history {}: {source}", path.display())]
    Io {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// A line does not parse or violates the rules of the format.
    #[error("history line {line}: {problem}")]
    Malformed {
        /// The line number, starting at 1.
        line: usize,
        /// What is wrong with it.
        problem: String,
    },
}

/// Appends to a history file. The lock keeps the lines in time order.
pub struct Writer {
    path: PathBuf,
    begin: Instant,
    processes: AtomicU64,
    inner: Mutex<WriterInner>,
}

struct WriterInner {
    out: BufWriter<File>,
    error: Option<std::io::Error>,
}

impl Writer {
    /// Starts a new history at `path`, replacing any existing file.
    ///
    /// # Errors
    /// [`Error::Io`].
    pub fn create(path: &Path) -> Result<Self, Error> {
        let out = BufWriter::new(File::create(path).map_err(|source| Error::Io { path: path.to_owned(), source })?);
        Ok(Self {
            path: path.to_owned(),
            begin: Instant::now(),
            processes: AtomicU64::new(0),
            inner: Mutex::new(WriterInner { out, error: None }),
        })
    }

    /// Allocates a unique process number.
    #[must_use]
    pub fn new_process(&self) -> u64 {
        self.processes.fetch_add(1, Ordering::Relaxed)
    }

    fn lock(&self) -> MutexGuard<'_, WriterInner> {
        self.inner.lock()
    }

    /// Writes `line` with the current time. A write error is reported by [`Writer::finish`].
    ///
    /// # Panics
    /// If the line records a timeout as `fail`. The outcome of a timeout is unknown.
    pub fn record(&self, mut line: Line) {
        let timed_out = line.error.as_deref().is_some_and(|error| error.starts_with(TIMED_OUT));
        assert!(!(timed_out && line.kind == Kind::Fail), "a timeout must not be recorded as a failure: {line:?}");
        let mut inner = self.lock();
        line.time = self.begin.elapsed().as_nanos() as u64;
        let written = serde_json::to_writer(&mut inner.out, &line)
            .map_err(std::io::Error::from)
            .and_then(|()| inner.out.write_all(b"\n"));
        if let Err(error) = written {
            inner.error.get_or_insert(error);
        }
    }

    /// Flushes the history.
    ///
    /// # Errors
    /// The first write error. The history is then incomplete and must not be checked.
    pub fn finish(&self) -> Result<(), Error> {
        let mut inner = self.lock();
        let result = match inner.error.take() {
            Some(error) => Err(error),
            None => inner.out.flush(),
        };
        result.map_err(|source| Error::Io { path: self.path.clone(), source })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<History, String> {
        History::read(text.as_bytes()).map_err(|error| error.to_string())
    }

    const INVOKE: &str = r#"{"process":3,"type":"invoke","f":"append","key":"t/0","value":17,"time":100}"#;
    const OK: &str = r#"{"process":3,"type":"ok","f":"append","key":"t/0","value":17,"offset":5,"time":140}"#;

    #[test]
    fn documented_example_lines_parse() {
        let read_line = r#"{"process":4,"type":"ok","f":"read","key":"t/0","offset":0,"value":[[0,11],[5,17]],"hw":6,"tail":true,"time":190}"#;
        let history = read(&format!("{INVOKE}\n{OK}\n{read_line}\n")).unwrap();
        let key = &history.keys["t/0"];
        assert_eq!(key.appends[0].outcome, Outcome::Ok { offset: 5, time: 140 });
        assert_eq!(key.reads[0].values.iter().collect::<Vec<_>>(), [(0, Some(11)), (5, Some(17))]);
        // Without a `start` line, the last full read is the final read.
        assert!(key.reads[0].tail && key.reads[0].last);
    }

    #[test]
    fn unfinished_operation_has_an_unknown_outcome() {
        assert_eq!(read(INVOKE).unwrap().keys["t/0"].appends[0].outcome, Outcome::Unknown);
        let info = OK.replace("\"ok\"", "\"info\"");
        assert_eq!(read(&format!("{INVOKE}\n{info}")).unwrap().keys["t/0"].appends[0].outcome, Outcome::Unknown);
    }

    #[test]
    fn format_errors_name_their_line() {
        let again = INVOKE.replace("\"process\":3", "\"process\":9").replace("100", "150");
        for (text, problem) in [
            (format!("{INVOKE}\n{INVOKE}"), "line 2: process 3 has an operation outstanding"),
            (OK.to_owned(), "line 1: process 3 completes an operation that it did not invoke"),
            (format!("{INVOKE}\n{again}"), "line 2: value 17 is appended to t/0 a second time"),
            (format!("{INVOKE}\n{}", OK.replace("140", "90")), "line 2: time 90 is before 100"),
            (
                format!("{INVOKE}\n{}\n{again}", OK.replace("\"ok\"", "\"info\""))
                    .replace("\"process\":9", "\"process\":3"),
                "line 3: process 3 is reused after an info outcome",
            ),
            (format!("{INVOKE}\n{}", OK.replace("\"offset\":5,", "")), "line 2: acknowledged append has no offset"),
            ("{\"process\":1".to_owned(), "line 1: EOF"),
            (INVOKE.replace("append", "frob"), "line 1: f \"frob\" is unknown"),
        ] {
            let error = read(&text).unwrap_err();
            assert!(error.contains(problem), "{error} should contain {problem}");
        }
    }

    #[test]
    fn recorded_history_can_be_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("history.jsonl");
        let writer = Writer::create(&path).unwrap();
        writer.record(Line::start(vec![1, 2], vec!["t/0".into()], 4, vec!["append".into()]));
        let append = Line { value: Some(Value::One(7)), ..Line::client(0, Kind::Invoke, "append", "t/0") };
        writer.record(append.clone());
        writer.record(Line { kind: Kind::Ok, offset: Some(0), ..append });
        writer.record(Line::client(1, Kind::Invoke, "read", "t/0"));
        writer.record(Line {
            value: Some(Value::Many(vec![(0, Some(7)), (1, None)])),
            last: Some(true),
            ..Line::client(1, Kind::Ok, "read", "t/0")
        });
        writer.finish().unwrap();
        let history = History::load(&path).unwrap();
        assert_eq!((history.seed, history.nodes, history.ops), (Some(4), vec![1, 2], 2));
        assert_eq!(history.keys["t/0"].reads[0].values.iter().collect::<Vec<_>>(), [(0, Some(7)), (1, None)]);
        assert!(History::load(&dir.path().join("none")).unwrap_err().to_string().contains("none"));
    }

    #[test]
    fn queue_and_metadata_operations_parse() {
        let text = r#"
{"process":1,"type":"invoke","f":"take","key":"q.jobs/0","time":1}
{"process":1,"type":"ok","f":"take","key":"q.jobs/0","value":7,"offset":3,"attempt":1,"time":2}
{"process":1,"type":"ok","f":"take","key":"q.jobs/0","value":8,"offset":4,"attempt":2,"time":2}
{"process":1,"type":"invoke","f":"result","key":"q.results/0","value":7,"attempt":1,"time":3}
{"process":1,"type":"ok","f":"result","key":"q.results/0","value":7,"offset":9,"time":4}
{"process":1,"type":"invoke","f":"result","key":"q.results/0","value":8,"attempt":2,"time":5}
{"process":1,"type":"ok","f":"result","key":"q.results/0","value":8,"duplicate":true,"time":6}
{"process":1,"type":"invoke","f":"ack","key":"q.jobs/0","offset":3,"attempt":1,"time":7}
{"process":1,"type":"ok","f":"ack","key":"q.jobs/0","offset":3,"attempt":1,"time":8}
{"process":2,"type":"invoke","f":"create","key":"m.1","time":9}
{"process":2,"type":"ok","f":"create","key":"m.1","time":10}
{"process":2,"type":"invoke","f":"alter","key":"m.1","value":5,"time":11}
{"process":2,"type":"info","f":"alter","key":"m.1","value":5,"error":"Unavailable: gone","time":12}
{"process":3,"type":"invoke","f":"list","node":2,"time":13}
{"process":3,"type":"ok","f":"list","node":2,"topics":[["m.1",5]],"final":true,"time":14}
{"process":"workload","type":"info","f":"replicas","key":"q.jobs/0","nodes":[1,3],"time":15}
"#;
        let history = read(text.trim_start()).unwrap();
        let jobs = &history.keys["q.jobs/0"];
        let takes: Vec<_> = jobs.takes.iter().map(|take| (take.value, take.offset, take.attempt)).collect();
        assert_eq!(takes, [(Some(7), 3, 1), (Some(8), 4, 2)]);
        assert_eq!((jobs.acks[0].confirmed, jobs.replicas.as_deref()), (Some(8), Some(&[1, 3][..])));
        let results: Vec<_> = history.keys["q.results/0"].appends.iter().map(|append| append.outcome).collect();
        assert_eq!(results, [Outcome::Ok { offset: 9, time: 4 }, Outcome::Unknown]);
        let changes: Vec<_> = history.topics["m.1"].changes.iter().map(|change| change.kind).collect();
        assert_eq!(changes, [ChangeKind::Create, ChangeKind::Alter(5)]);
        assert_eq!(history.topics["m.1"].changes[1].answered, None);
        assert!(history.listings[0].last && history.listings[0].topics["m.1"] == 5);
        assert_eq!(history.keys.keys().collect::<Vec<_>>(), ["q.jobs/0", "q.results/0"], "topics are not keys");
    }

    #[test]
    fn queue_facts_round_trip() {
        use arqon_queue_checks::{Event, Fact, JobOptions};
        let options = JobOptions { delay_ms: 5, id: Some("x".into()), ..JobOptions::default() };
        let event = Event { at_ns: 0, client: 3, partition: 0, fact: Fact::Publishes { job: 7, options } };
        let line = Line { time: 9, ..Line::promise("q.jobs/2", event.clone()) };
        let history = read(&serde_json::to_string(&line).unwrap()).unwrap();
        assert_eq!(history.queues["q.jobs"], [Event { at_ns: 9, partition: 2, ..event }]);
        assert!(history.keys.is_empty());
    }

    #[test]
    fn leases_moves_and_retention_parse() {
        let text = r#"
{"process":"workload","type":"info","f":"retention","key":"q.jobs/0","value":1800000,"time":0}
{"process":1,"type":"invoke","f":"take","key":"q.jobs/0","lease_ms":2000,"time":1}
{"process":1,"type":"ok","f":"take","key":"q.jobs/0","value":7,"offset":3,"attempt":1,"lease_ms":2000,"time":2}
{"process":1,"type":"ok","f":"take","key":"q.jobs/0","value":8,"offset":4,"attempt":2,"lease_ms":2000,"time":3}
{"process":1,"type":"invoke","f":"nack","key":"q.jobs/0","offset":4,"attempt":2,"time":4}
{"process":1,"type":"info","f":"nack","key":"q.jobs/0","offset":4,"attempt":2,"error":"TIMED_OUT: give back","time":5}
{"process":2,"type":"invoke","f":"move","key":"m.1","from":1,"to":4,"time":6}
{"process":2,"type":"ok","f":"move","key":"m.1","from":1,"to":4,"time":7}
{"process":3,"type":"invoke","f":"list","node":2,"time":8}
{"process":3,"type":"ok","f":"list","node":2,"topics":[["m.1",5]],"replicas":[["m.1",[4,2,3]]],"time":9}
"#;
        let history = read(text.trim_start()).unwrap();
        let jobs = &history.keys["q.jobs/0"];
        assert_eq!(jobs.retention_ms, Some(1_800_000));
        let leases: Vec<_> = jobs.leases.iter().map(|lease| (lease.offset, lease.invoked, lease.lease_ms)).collect();
        assert_eq!(leases, [(3, 1, 2_000), (4, 1, 2_000)], "one request may lease several jobs");
        assert_eq!(jobs.nacks, [Nack { offset: 4, attempt: 2, invoked: 4 }]);
        assert_eq!(history.topics["m.1"].changes[0].kind, ChangeKind::Move { from: 1, to: 4 });
        assert_eq!(history.listings[0].replicas["m.1"].iter().copied().collect::<Vec<_>>(), [2, 3, 4]);
        let nowhere = text.replace(",\"to\":4", "");
        assert!(read(nowhere.trim_start()).unwrap_err().contains("line 7: move has no from or to"));
    }

    #[test]
    fn read_timeout_is_unknown_and_retires_the_process() {
        let text = r#"
{"process":1,"type":"invoke","f":"read","key":"t/0","offset":4,"time":1}
{"process":1,"type":"info","f":"read","key":"t/0","offset":4,"error":"TIMED_OUT: fetch","time":2}
"#;
        let history = read(text.trim_start()).unwrap();
        let of_key = &history.keys["t/0"];
        assert_eq!((of_key.reads.len(), of_key.failed_reads[0].error.as_str()), (0, "TIMED_OUT: fetch"));
        let again = format!("{text}{}", r#"{"process":1,"type":"invoke","f":"read","key":"t/0","time":3}"#);
        assert!(read(again.trim_start()).unwrap_err().contains("line 3: process 1 is reused after an info outcome"));
    }

    #[test]
    #[should_panic(expected = "a timeout must not be recorded as a failure")]
    fn recording_a_timeout_as_a_failure_panics() {
        let dir = tempfile::tempdir().unwrap();
        let writer = Writer::create(&dir.path().join("history.jsonl")).unwrap();
        let read = Line::client(1, Kind::Invoke, "read", "t/0");
        writer.record(read.clone());
        writer.record(Line { kind: Kind::Fail, error: Some("TIMED_OUT: fetch".to_owned()), ..read });
    }

    #[test]
    fn fault_start_proof_and_end_are_linked() {
        let text = r#"
{"process":"nemesis","type":"invoke","f":"kill","node":2,"leads":["t/0"],"time":1}
{"process":"nemesis","type":"info","f":"kill","node":2,"proven":true,"detail":"signal 9","time":2}
{"process":"nemesis","type":"invoke","f":"pause","node":1,"time":3}
{"process":"nemesis","type":"info","f":"end","of":"kill","node":2,"time":4}
"#;
        let history = read(text.trim_start()).unwrap();
        let faults: Vec<_> = history.faults.iter().map(|it| (it.f.as_str(), it.proven, it.open, it.ended)).collect();
        assert_eq!(faults, [("kill", true, false, Some(4)), ("pause", false, true, None)]);
        assert_eq!(history.faults[0].detail.as_deref(), Some("signal 9"));
    }
}
