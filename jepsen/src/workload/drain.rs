//! The final read: reads every replica of every partition to its end.

use std::{collections::BTreeMap, ops::RangeInclusive, sync::Arc, time::Duration};

use arqon_sdk::{Client, ConsumerOptions, Error, From, wire::ErrorCode};
use tokio::{
    task::{JoinError, JoinSet},
    time::{Instant, sleep, timeout_at},
};

use super::{
    Shared, error_text, key,
    read::{POLL_COUNT_MAX, RETRY_PAUSE, kind_of},
};
use crate::{
    check::{CONVERGE_SECONDS_MAX, damaged_offsets},
    history::{Kind, Line, Value, Writer},
};

/// How long the final read waits for a corrupt range to be repaired before skipping it.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for looking up the replicas of the partitions.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads every replica of every partition to its end, and records that as the final read. `ends` holds the offset after
/// each partition's highest acknowledged one. A replica that does not get there in time has no final line with `tail`,
/// which the checkers report.
///
/// # Errors
/// The SDK rejects the options.
pub(super) async fn drain_all(shared: &Arc<Shared>, topic: &str, ends: &[u64]) -> Result<(), super::Error> {
    let deadline = Instant::now() + Duration::from_secs(CONVERGE_SECONDS_MAX);
    let extents = read_leaders(shared, topic, ends, deadline, true).await?;
    let replicas = replicas(shared, topic).await?;
    let mut drains = JoinSet::new();
    for (partition, extent) in (0..).zip(&extents) {
        // If the replicas are unknown, expect the partition on every node.
        let nodes = replicas.get(&partition).unwrap_or(&shared.setup.nodes);
        shared.history.record(Line::replicas(&key(topic, partition), nodes.clone()));
        for node in nodes {
            let client = shared.setup.client("drain")?;
            // Do not wait again for ranges that were not repaired in time on the leader.
            let skipped = extent.skipped.clone();
            let reader = Drain { skipped, ..Drain::new(shared, topic, partition, Some(*node), extent.end) };
            drains.spawn(drain(reader, client, deadline));
        }
    }
    while let Some(drained) = drains.join_next().await {
        drained.unwrap_or_else(panic_on);
    }
    Ok(())
}

/// The result of reading a partition from its leader.
#[derive(Clone, Debug)]
pub(super) struct Extent {
    /// The offset after the last record.
    pub(super) end: u64,
    /// Number of records.
    pub(super) count: u64,
    /// Offset ranges that were not repaired.
    skipped: Vec<RangeInclusive<u64>>,
}

/// Reads every partition from its leader and returns where each ends. Appends with an unknown outcome may follow the
/// last acknowledged one. `last` records the reads as final.
///
/// # Errors
/// The SDK rejects the options.
pub(super) async fn read_leaders(
    shared: &Arc<Shared>,
    topic: &str,
    ends: &[u64],
    deadline: Instant,
    last: bool,
) -> Result<Vec<Extent>, super::Error> {
    let mut drains = JoinSet::new();
    for (partition, end) in (0..).zip(ends) {
        let client = shared.setup.client("drain")?;
        let reader = Drain { last, ..Drain::new(shared, topic, partition, None, *end) };
        drains.spawn(drain(reader, client, deadline));
    }
    let mut extents: Vec<Extent> = ends.iter().map(|end| Extent { end: *end, count: 0, skipped: Vec::new() }).collect();
    while let Some(drained) = drains.join_next().await {
        let (partition, extent) = drained.unwrap_or_else(panic_on);
        let known = &mut extents[partition as usize];
        *known = Extent { end: known.end.max(extent.end), ..extent };
    }
    Ok(extents)
}

/// The current replicas of each partition, which membership changes may have moved.
async fn replicas(shared: &Shared, topic: &str) -> Result<BTreeMap<u32, Vec<u64>>, super::Error> {
    let client = shared.setup.client("drain")?;
    let deadline = Instant::now() + DESCRIBE_TIMEOUT;
    loop {
        match client.describe_topic(topic).await {
            Ok(description) => {
                let of = |part: arqon_sdk::wire::PartitionDescription| (part.partition, part.replica_nodes);
                return Ok(description.partitions.into_iter().map(of).collect());
            }
            Err(_) if Instant::now() < deadline => sleep(RETRY_PAUSE).await,
            Err(_) => return Ok(BTreeMap::new()),
        }
    }
}

fn panic_on<T>(error: JoinError) -> T {
    std::panic::resume_unwind(error.into_panic())
}

/// Reads one partition to its end, from one node or from the leader.
struct Drain {
    topic: String,
    key: String,
    history: Arc<Writer>,
    partition: u32,
    node: Option<u64>,
    process: u64,
    /// Whether it is part of the final read.
    last: bool,
    /// The offset to reach.
    end: u64,
    next: u64,
    /// Records read.
    count: u64,
    /// Offset ranges that were not repaired, here or on the leader.
    skipped: Vec<RangeInclusive<u64>>,
}

impl Drain {
    fn new(shared: &Shared, topic: &str, partition: u32, node: Option<u64>, end: u64) -> Self {
        let history = shared.history.clone();
        let process = history.new_process();
        let key = key(topic, partition);
        let topic = topic.to_owned();
        Self { topic, key, history, partition, node, process, last: true, end, next: 0, count: 0, skipped: Vec::new() }
    }

    fn line(&self, kind: Kind) -> Line {
        let last = self.last.then_some(true);
        Line { node: self.node, last, ..Line::client(self.process, kind, "read", &self.key) }
    }

    /// Records a non-transient error. It counts even if a later attempt succeeds.
    fn record_error(&mut self, error: &Error) {
        let kind = kind_of(error);
        self.history.record(Line { offset: Some(self.next), ..self.line(Kind::Invoke) });
        self.history.record(Line { error: Some(error_text(error)), ..self.line(kind) });
        if kind == Kind::Info {
            self.process = self.history.new_process();
        }
    }

    /// Whether `next..=last` already went unrepaired elsewhere, so that no repair can be expected.
    fn is_known(&self, last: u64) -> bool {
        self.skipped.iter().any(|range| range.contains(&self.next) && range.contains(&last))
    }

    /// Skips past `last`, which is permanently corrupt.
    fn skip(&mut self, last: u64) {
        self.skipped.push(self.next..=last);
        self.next = last + 1;
    }

    /// Reads from `next` to the current end.
    async fn read(&mut self, client: &Client) -> Result<(), Error> {
        let options = ConsumerOptions {
            from: if self.next == 0 { From::Earliest } else { From::Offset(self.next) },
            partitions: Some(vec![self.partition]),
            any_replica_of: self.node,
            stop_at_end: true,
            ..ConsumerOptions::default()
        };
        let mut consumer = client.consumer(&self.topic, options).await?;
        loop {
            let mut values = Vec::new();
            let mut result = Ok(false);
            while values.len() < POLL_COUNT_MAX {
                match consumer.next().await {
                    Ok(Some(event)) => values.push((event.offset, super::value(&self.key, &event))),
                    Ok(None) => {
                        result = Ok(true);
                        break;
                    }
                    Err(error) => {
                        result = Err(error);
                        break;
                    }
                }
            }
            if let Some((last, _)) = values.last() {
                let begin = self.next;
                self.next = last + 1;
                self.count += values.len() as u64;
                self.history.record(Line { offset: Some(begin), ..self.line(Kind::Invoke) });
                let value = Some(Value::Many(values));
                self.history.record(Line { offset: Some(begin), value, ..self.line(Kind::Ok) });
            }
            if result? {
                return Ok(());
            }
        }
    }
}

/// Reads until it reaches the end or the deadline. Returns the partition and how far it got.
async fn drain(mut drain: Drain, client: Client, deadline: Instant) -> (u32, Extent) {
    let mut failed = None;
    // The end of the latest corrupt range, and when it was first hit.
    let mut damage: Option<(u64, Instant)> = None;
    loop {
        match timeout_at(deadline, drain.read(&client)).await {
            Ok(Ok(())) if drain.next >= drain.end => break,
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                let text = error_text(&error);
                if error.code() == Some(ErrorCode::Damaged)
                    && let Some((_, last)) = damaged_offsets(&text)
                {
                    let since = damage.filter(|(met, _)| *met == last).map_or_else(Instant::now, |(_, since)| since);
                    damage = Some((last, since));
                    if drain.is_known(last) || since.elapsed() > REPAIR_TIMEOUT {
                        // No replica has the range, so check the rest of the log without it.
                        drain.record_error(&error);
                        drain.skip(last);
                        damage = None;
                        continue;
                    }
                } else if !error.is_transient() {
                    drain.record_error(&error);
                }
                failed = Some(text);
            }
            Err(_) => {}
        }
        if Instant::now() >= deadline {
            break;
        }
        sleep(RETRY_PAUSE).await;
    }
    let reached = drain.next >= drain.end;
    drain.history.record(Line { offset: Some(drain.next), ..drain.line(Kind::Invoke) });
    let final_reads = if reached {
        let value = Some(Value::Many(Vec::new()));
        Line { offset: Some(drain.next), value, hw: Some(drain.next), tail: Some(true), ..drain.line(Kind::Ok) }
    } else {
        // The deadline has passed.
        let error = failed.unwrap_or_else(|| format!("stuck at offset {} of {}", drain.next, drain.end));
        Line { error: Some(error), ..drain.line(Kind::Info) }
    };
    drain.history.record(final_reads);
    (drain.partition, Extent { end: drain.next, count: drain.count, skipped: drain.skipped })
}

#[cfg(test)]
mod tests {
    use super::*;
    use arqon_sdk::wire;

    fn at_4_of_20(history: Arc<Writer>) -> Drain {
        Drain {
            topic: "t".to_owned(),
            key: key("t", 0),
            process: history.new_process(),
            history,
            partition: 0,
            node: Some(2),
            last: true,
            end: 20,
            next: 4,
            count: 0,
            skipped: vec![4..=9],
        }
    }

    #[test]
    fn unknown_outcome_switches_to_a_new_process() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("history.jsonl");
        let history = Arc::new(Writer::create(&path).unwrap());
        let mut drain = at_4_of_20(history.clone());
        let first = drain.process;
        let damaged = wire::Error { code: ErrorCode::Damaged.into(), ..Default::default() };
        drain.record_error(&damaged.into());
        assert_eq!(drain.process, first);
        drain.record_error(&Error::TimedOut { what: "fetch".into(), reason: "no answer".into() });
        assert_ne!(drain.process, first);
        drain.record_error(&Error::Closed);
        history.finish().unwrap();
        // Loading validates the history format.
        let loaded = crate::history::History::load(&path).unwrap();
        let errors: Vec<&str> = loaded.keys["t/0"].failed_reads.iter().map(|read| read.error.as_str()).collect();
        assert_eq!((errors.len(), errors[1]), (3, "TIMED_OUT: fetch timed out: no answer"));
    }

    #[test]
    fn only_ranges_unrepaired_on_the_leader_are_skipped_at_once() {
        let dir = tempfile::tempdir().unwrap();
        let history = Arc::new(Writer::create(&dir.path().join("history.jsonl")).unwrap());
        let mut drain = at_4_of_20(history);
        assert!(drain.is_known(9) && drain.is_known(6));
        assert!(!drain.is_known(10), "extends past the leader's corrupt range");
        drain.skip(9);
        assert_eq!(drain.next, 10);
        assert!(!drain.is_known(12), "another range, which may be repaired");
    }
}
