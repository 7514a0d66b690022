//! Creates, alters, moves, deletes and lists topics during the faults, and records every node's final listing.
//!
//! Each name is used by one process and never reused after deletion. A replica can move only if the cluster has more
//! nodes than the replication factor: with five nodes, or with three after a membership change adds one.

use std::{sync::Arc, time::Duration};

use arqon_proto::wire;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use super::{
    Shared,
    control::{CallError, Control, RETENTION_MS},
};
use crate::{
    check::CONVERGE_SECONDS_MAX,
    history::{Kind, Line, Value},
};

/// Processes that change topics.
const PROCESS_COUNT: u64 = 3;
/// The prefix of all topic names.
const PREFIX: &str = "jepsen.meta.";
/// Delay between one process's changes. Each topic adds a Raft group on every node.
const CHANGE_PAUSE: Duration = Duration::from_millis(150);
/// Time between two listings of one node.
const LIST_PAUSE: Duration = Duration::from_millis(300);
/// Maximum live topics per process.
const LIVE_COUNT_MAX: usize = 10;

/// Starts processes that change topics, and one per node that lists them.
pub(super) fn start(shared: &Arc<Shared>, control: &Control, tasks: &mut JoinSet<()>) {
    for index in 0..PROCESS_COUNT {
        tasks.spawn(change(shared.clone(), control.clone(), index));
    }
    for index in 0..shared.setup.nodes.len() {
        tasks.spawn(list(shared.clone(), control.clone(), index));
    }
}

/// One process that changes topics.
struct Changer {
    shared: Arc<Shared>,
    control: Control,
    random: StdRng,
    process: u64,
}

async fn change(shared: Arc<Shared>, control: Control, index: u64) {
    let process = shared.history.new_process();
    let random = StdRng::seed_from_u64(shared.setup.seed ^ (index << 40));
    let mut changer = Changer { shared, control, random, process };
    let mut live: Vec<String> = Vec::new();
    let mut count = 0;
    while !changer.shared.stops() {
        let delete = live.len() >= LIVE_COUNT_MAX || (!live.is_empty() && changer.random.random_bool(0.35));
        if delete {
            let topic = live.swap_remove(changer.random.random_range(0..live.len()));
            changer.delete(&topic).await;
        } else if !live.is_empty() && changer.random.random_bool(0.5) {
            let topic = live[changer.random.random_range(0..live.len())].clone();
            if changer.random.random_bool(0.5) {
                changer.alter(&topic).await;
            } else {
                changer.move_replica(&topic).await;
            }
        } else {
            let topic = format!("{PREFIX}{index}-{count}");
            count += 1;
            if changer.create(&topic).await {
                live.push(topic);
            }
        }
        changer.shared.pause(CHANGE_PAUSE).await;
    }
}

impl Changer {
    fn node(&mut self) -> usize {
        self.random.random_range(0..self.shared.setup.nodes.len())
    }

    async fn create(&mut self, topic: &str) -> bool {
        let node = self.node();
        let healed = self.shared.is_healed();
        let line = self.invoke("create", topic);
        let outcome = self.control.create(node, topic, 1).await;
        let created = self.complete(line, outcome) == Kind::Ok;
        if created {
            for partition in 0..self.shared.setup.partition_count {
                self.shared.acked(partition, 0, healed);
            }
        }
        created
    }

    async fn alter(&mut self, topic: &str) {
        let node = self.node();
        let retention_ms = RETENTION_MS + self.random.random_range(1..1_000_000);
        let line = Line { value: Some(Value::One(retention_ms)), ..self.line("alter", topic) };
        self.shared.history.record(line.clone());
        let outcome = self.control.alter(node, topic, retention_ms).await;
        self.complete(line, outcome);
    }

    /// Moves a replica to a node that has none, if there is such a node.
    async fn move_replica(&mut self, topic: &str) {
        let node = self.node();
        let Some((from, to)) = self.choose_move(node, topic).await else { return };
        let line = Line { from: Some(from), to: Some(to), ..self.line("move", topic) };
        self.shared.history.record(line.clone());
        let outcome = self.control.move_replica(node, topic, from, to).await;
        self.complete(line, outcome);
    }

    /// Chooses the source and target of a move, based on `node`'s view of the topic.
    async fn choose_move(&mut self, node: usize, topic: &str) -> Option<(u64, u64)> {
        let listed = self.control.list(node).await.ok()?;
        let (_, replicas) = replicas(&listed).into_iter().find(|(name, _)| name == topic)?;
        let status = self.control.status().await;
        let staying = status.nodes.into_iter().filter_map(|node| node.info.filter(|info| !info.leaving));
        let away: Vec<u64> = staying.map(|info| info.node).filter(|node| !replicas.contains(node)).collect();
        let from = replicas.choose(&mut self.random).copied()?;
        away.choose(&mut self.random).map(|to| (from, *to))
    }

    async fn delete(&mut self, topic: &str) {
        let node = self.node();
        let line = self.invoke("delete", topic);
        let outcome = self.control.delete(node, topic).await;
        self.complete(line, outcome);
    }

    fn line(&self, f: &str, topic: &str) -> Line {
        Line::client(self.process, Kind::Invoke, f, topic)
    }

    fn invoke(&self, f: &str, topic: &str) -> Line {
        let line = self.line(f, topic);
        self.shared.history.record(line.clone());
        line
    }

    fn complete(&mut self, line: Line, outcome: Result<(), CallError>) -> Kind {
        let (kind, error) = match outcome {
            Ok(()) => (Kind::Ok, None),
            Err(failure) => (failure.kind(), Some(failure.error)),
        };
        self.shared.history.record(Line { kind, error, ..line });
        if kind == Kind::Info {
            self.process = self.shared.history.new_process();
        }
        kind
    }
}

/// Repeatedly lists the topics on one node.
async fn list(shared: Arc<Shared>, control: Control, index: usize) {
    let node = Some(shared.setup.nodes[index]);
    let mut process = shared.history.new_process();
    while !shared.stops() {
        let line = Line { key: None, node, ..Line::client(process, Kind::Invoke, "list", "") };
        shared.history.record(line.clone());
        let listed = completion(line, control.list(index).await);
        if listed.kind == Kind::Info {
            process = shared.history.new_process();
        }
        shared.history.record(listed);
        shared.pause(LIST_PAUSE).await;
    }
}

/// The completion line of a listing.
fn completion(line: Line, listed: Result<Vec<wire::TopicDescription>, CallError>) -> Line {
    match listed {
        Ok(listed) => {
            let topics = Some(retentions(&listed));
            let replicas = Some(replicas(&listed));
            Line { kind: Kind::Ok, topics, replicas, ..line }
        }
        Err(failure) => Line { kind: failure.kind(), error: Some(failure.error), ..line },
    }
}

fn ours(listed: &[wire::TopicDescription]) -> impl Iterator<Item = &wire::TopicDescription> {
    listed.iter().filter(|topic| topic.topic.starts_with(PREFIX))
}

/// Each topic's name and retention in ms.
fn retentions(listed: &[wire::TopicDescription]) -> Vec<(String, u64)> {
    let mut topics: Vec<_> = ours(listed).map(|topic| (topic.topic.clone(), topic.retention_ms)).collect();
    topics.sort();
    topics
}

/// Each topic's name and the sorted nodes of its only partition.
fn replicas(listed: &[wire::TopicDescription]) -> Vec<(String, Vec<u64>)> {
    let of = |topic: &wire::TopicDescription| {
        let mut nodes = topic.partitions.first().map(|part| part.replica_nodes.clone()).unwrap_or_default();
        nodes.sort_unstable();
        (topic.topic.clone(), nodes)
    };
    let mut topics: Vec<_> = ours(listed).map(of).collect();
    topics.sort();
    topics
}

/// Waits until all nodes list the same topics and no move is in progress, then records the listings as final. On
/// timeout, records whatever each node lists.
pub(super) async fn finish(shared: &Arc<Shared>) {
    let control = Control::new(&shared.setup);
    let deadline = Instant::now() + Duration::from_secs(CONVERGE_SECONDS_MAX);
    loop {
        let status = control.status().await;
        let is_idle = !status.moves.iter().any(|change| change.topic.starts_with(PREFIX));
        // Skip nodes that have left the cluster.
        let members: Vec<u64> = status.nodes.iter().filter_map(|node| Some(node.info.as_ref()?.node)).collect();
        let mut lists = Vec::new();
        for (index, node) in shared.setup.nodes.iter().enumerate().filter(|(_, node)| members.contains(node)) {
            let line = Line {
                key: None,
                node: Some(*node),
                last: Some(true),
                ..Line::client(shared.history.new_process(), Kind::Invoke, "list", "")
            };
            lists.push((line.clone(), completion(line, control.list(index).await)));
        }
        let same = |(_, one): &(Line, Line)| {
            let first = lists.first().map(|(_, first)| (&first.topics, &first.replicas));
            one.kind == Kind::Ok && first == Some((&one.topics, &one.replicas))
        };
        let is_settled = is_idle && !lists.is_empty() && lists.iter().all(same);
        if is_settled || Instant::now() >= deadline {
            for (begun, ended) in lists {
                shared.history.record(begun);
                shared.history.record(ended);
            }
            return;
        }
        sleep(LIST_PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_has_sorted_retention_and_replicas_of_workload_topics() {
        let topic = |name: &str, replica_nodes: Vec<u64>| wire::TopicDescription {
            topic: name.into(),
            retention_ms: 5,
            partitions: vec![wire::PartitionDescription { replica_nodes, ..Default::default() }],
            ..Default::default()
        };
        let listed = [topic("jepsen.meta.1-0", vec![3, 1]), topic("other", vec![1]), topic("jepsen.meta.0-2", vec![2])];
        let line = completion(Line::client(1, Kind::Invoke, "list", ""), Ok(listed.to_vec()));
        assert_eq!(line.kind, Kind::Ok);
        assert_eq!(line.topics, Some(vec![("jepsen.meta.0-2".into(), 5), ("jepsen.meta.1-0".into(), 5)]));
        assert_eq!(
            line.replicas,
            Some(vec![("jepsen.meta.0-2".into(), vec![2]), ("jepsen.meta.1-0".into(), vec![1, 3])])
        );
    }
}
