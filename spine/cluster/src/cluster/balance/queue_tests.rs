//! Placement and balancing of queues, which must agree with each other.

use arqon_proto::{Feature, wire};
use arqon_spine_metadata::{MetadataState, QueuePartition};
use wire::{metadata_command::Command, rebalance_command::Change};

use super::{CHANGE_COUNT_MAX, plan_changes};

const FORMAT: u32 = Feature::QueuePlacement.format();

struct Cluster(MetadataState);

impl Cluster {
    /// One letter for each node's zone; a dash is no zone.
    fn new(zones: &str, format: u32) -> Self {
        let mut cluster = Self(MetadataState::default());
        let nodes = (1..=zones.len() as u64).map(|node| wire::NodeInfo { node, ..Default::default() }).collect();
        cluster.run(Command::FormCluster(wire::FormClusterCommand { nodes }));
        cluster.set_zones(zones);
        cluster.run(Command::RaiseFormat(wire::RaiseFormatCommand { format }));
        cluster
    }

    fn run(&mut self, command: Command) {
        self.0.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
    }

    fn set_zones(&mut self, zones: &str) {
        let nodes = (1..).zip(zones.chars()).map(|(node, zone)| wire::NodeSettings {
            node,
            zone: zone.to_string().replace('-', ""),
            ..Default::default()
        });
        self.run(Command::RecordSettings(wire::RecordSettingsCommand { nodes: nodes.collect() }));
    }

    fn create(&mut self, name: &str, change: impl FnOnce(&mut wire::TopicConfig)) {
        let mut config =
            wire::TopicConfig { tenant: "acme".into(), name: name.into(), retention_ms: 1, ..Default::default() };
        change(&mut config);
        self.run(Command::CreateTopic(wire::CreateTopicCommand { config: Some(config), ..Default::default() }));
    }

    fn with_queues(mut self, count: usize) -> Self {
        for number in 0..count {
            self.create(&format!("q{number}.jobs"), |_| {});
        }
        self
    }

    fn placement(&self, topic: &str) -> &wire::PartitionPlacement {
        &self.0.topic("acme", topic).unwrap().partitions[0]
    }

    fn pin(&mut self, topic: &str, node: u64) {
        let group = self.placement(topic).group;
        self.run(Command::PreferLeader(wire::PreferLeaderCommand { group, node, pinned: true }));
    }

    /// The preferred leaders of the first queue's jobs, results and dead letters.
    fn first_leaders(&self) -> [u64; 3] {
        ["q0.jobs", "q0.results", "q0.jobs.dead"].map(|topic| self.placement(topic).replicas[0].node)
    }

    /// For each node, how many partitions of the topics with this suffix prefer it. Sorted.
    fn led(&self, suffix: &str) -> Vec<usize> {
        let topics = self.0.topics().filter(|topic| topic.config.name.ends_with(suffix));
        let leaders: Vec<u64> = topics.flat_map(|topic| &topic.partitions).map(|at| at.replicas[0].node).collect();
        let count = |info: &wire::NodeInfo| leaders.iter().filter(|node| **node == info.node).count();
        let mut counts: Vec<usize> = self.0.nodes().iter().map(count).collect();
        counts.sort_unstable();
        counts
    }

    /// Balances until nothing changes, and returns the number of changes. Each round is interrupted after `count_max`.
    fn balance(&mut self, count_max: usize) -> usize {
        let mut change_count = 0;
        loop {
            let changes = plan_changes(&self.0, CHANGE_COUNT_MAX, |_| true);
            if changes.is_empty() {
                return change_count;
            }
            for change in changes.into_iter().take(count_max) {
                assert!(super::is_still_valid(&self.0, change), "{change:?}");
                let command = wire::PreferLeaderCommand { group: change.group, node: change.to, pinned: false };
                self.run(Command::PreferLeader(command));
                change_count += 1;
            }
            assert!(change_count < 1_000, "balancing does not converge");
        }
    }

    fn finish_moves(&mut self) {
        let before = self.0.clone();
        for at in before.topics().flat_map(|topic| &topic.partitions).filter(|at| !at.target.is_empty()) {
            let target = at.target.iter().map(|at| at.replica).collect();
            self.run(Command::FinishMove(wire::FinishMoveCommand { group: at.group, target }));
        }
    }

    /// Checks that the groups of each queue partition have the same preferred leader and the same nodes.
    #[track_caller]
    fn assert_together(&self) {
        let nodes = |at: &wire::PartitionPlacement| {
            let mut nodes: Vec<u64> = at.replicas.iter().map(|at| at.node).collect();
            nodes[1..].sort_unstable();
            nodes
        };
        assert!(!self.0.queue_partitions().is_empty());
        for partition in self.0.queue_partitions() {
            for member in partition.members() {
                assert_eq!(nodes(member), nodes(partition.jobs), "group {}", member.group);
            }
        }
    }
}

#[test]
fn new_queues_and_tasks_are_placed_evenly_and_need_no_balancing() {
    let five = vec![2, 2, 2, 3, 3];
    for (zones, expected) in [("---", vec![4; 3]), ("-----", five.clone()), ("aabbc", five), ("aabbcc", vec![2; 6])] {
        for has_artifacts in [false, true] {
            let mut cluster = Cluster::new(zones, FORMAT);
            for number in 0..12 {
                let jobs = format!("q{number}.jobs");
                cluster.create(&jobs, |_| {});
                if has_artifacts {
                    cluster.create(&format!("q{number}.artifacts"), |config| config.artifacts_of = jobs);
                }
                // The operator topic was placed before the nodes had zones, which can skew the other topics.
                let members = cluster.0.queue_partitions().into_iter().flat_map(QueuePartition::members);
                let of_queues: Vec<u64> = members.map(|at| at.group).collect();
                let is_checked = |group: u64| zones.contains('-') || of_queues.contains(&group);
                assert_eq!(plan_changes(&cluster.0, CHANGE_COUNT_MAX, is_checked), [], "{zones}");
            }
            cluster.assert_together();
            assert_eq!(cluster.led(".jobs"), expected, "{zones}");
            assert!(!has_artifacts || cluster.led(".artifacts") == expected, "{zones}");
            assert!(cluster.0.zone_moves(|_| true).is_empty(), "{zones}");
        }
    }
}

#[test]
fn added_partitions_are_placed_together_and_spread_over_the_nodes() {
    let mut cluster = Cluster::new("-----", FORMAT).with_queues(3);
    let before = cluster.placement("q0.jobs").clone();
    let alter = wire::AlterTopicCommand {
        tenant: "acme".into(),
        name: "q0.jobs".into(),
        topic_id: cluster.0.topic("acme", "q0.jobs").unwrap().id,
        partitions: Some(5),
        empty: true,
        ..Default::default()
    };
    cluster.run(Command::AlterTopic(alter));
    cluster.assert_together();
    assert_eq!(cluster.led("q0.jobs"), [1; 5]);
    assert_eq!(cluster.placement("q0.jobs"), &before);
}

#[test]
fn an_existing_results_topic_is_joined_by_its_first_queue_only() {
    let mut cluster = Cluster::new("-----", FORMAT);
    cluster.create("all.results", |_| {});
    let before = cluster.placement("all.results").clone();
    for number in (0..10).rev() {
        cluster.create(&format!("q{number}.jobs"), |config| config.results_topic = "all.results".into());
    }
    assert_eq!(cluster.placement("all.results"), &before);
    assert_eq!(cluster.placement("q9.jobs").replicas[0].node, before.replicas[0].node);
    cluster.assert_together();
    assert_eq!(cluster.led(".jobs"), [2; 5]);
    assert_eq!(cluster.balance(usize::MAX), 0);
}

#[test]
fn queues_of_an_earlier_release_are_balanced_once_the_upgrade_is_finished() {
    for count_max in [1, 2, usize::MAX] {
        let mut cluster = Cluster::new("---", FORMAT - 1).with_queues(12);
        assert_eq!(cluster.balance(count_max), 0);
        assert_eq!(cluster.led(".jobs"), [0, 0, 12], "old logs replay as before");
        cluster.run(Command::RaiseFormat(wire::RaiseFormatCommand { format: FORMAT }));
        assert_eq!(cluster.balance(count_max), 24, "two of each queue's three groups change, once");
        cluster.assert_together();
        assert_eq!(cluster.led(".jobs"), [4; 3]);
    }
}

#[test]
fn jobs_and_results_on_different_nodes_are_led_by_a_node_that_has_both() {
    let mut cluster = Cluster::new("-----", FORMAT - 1).with_queues(10);
    cluster.create("apart.jobs", |config| config.replication = 1);
    cluster.run(Command::RaiseFormat(wire::RaiseFormatCommand { format: FORMAT }));
    cluster.balance(usize::MAX);
    for partition in cluster.0.queue_partitions() {
        let is_together = partition.jobs.replicas[0].node == partition.results.unwrap().replicas[0].node;
        assert_eq!(is_together, partition.jobs.replicas.len() == 3);
    }
    assert_eq!(cluster.led(".jobs"), [2, 2, 2, 2, 3]);
}

#[test]
fn a_queue_follows_a_pin_of_its_jobs_or_results_and_every_pin_is_kept() {
    for (first, second, expected) in [("q0.jobs", "q0.results", [2, 3, 2]), ("q0.results", "q0.jobs", [3, 2, 3])] {
        let mut cluster = Cluster::new("---", FORMAT).with_queues(6);
        assert_eq!(cluster.first_leaders(), [1; 3]);
        cluster.pin(first, 2);
        cluster.balance(usize::MAX);
        assert_eq!(cluster.first_leaders(), [2; 3]);
        cluster.pin(second, 3);
        cluster.balance(usize::MAX);
        assert_eq!(cluster.first_leaders(), expected);
        assert_eq!(cluster.led(".jobs"), [2; 3]);
    }
    let mut cluster = Cluster::new("---", FORMAT).with_queues(1);
    cluster.pin("q0.jobs.dead", 2);
    assert_eq!(cluster.balance(usize::MAX), 0);
}

#[test]
fn a_queue_is_changed_as_a_whole_and_only_if_all_its_groups_are_eligible() {
    let mut cluster = Cluster::new("---", FORMAT).with_queues(1);
    cluster.pin("q0.jobs", 2);
    assert_eq!(plan_changes(&cluster.0, 0, |_| true), []);
    assert_eq!(plan_changes(&cluster.0, 1, |_| true).len(), 2);
    let lagging = cluster.placement("q0.results").group;
    assert_eq!(plan_changes(&cluster.0, CHANGE_COUNT_MAX, |group| group != lagging), []);
}

#[test]
fn queues_stay_together_when_a_node_is_drained_and_removed() {
    for zones in ["------", "aabbcc"] {
        let mut cluster = Cluster::new(zones, FORMAT).with_queues(15);
        cluster.run(Command::DrainNode(wire::DrainNodeCommand { node: 2, cancel: false }));
        cluster.finish_moves();
        cluster.run(Command::RemoveNode(wire::RemoveNodeCommand { node: 2 }));
        cluster.assert_together();
        cluster.balance(usize::MAX);
        cluster.assert_together();
        assert_eq!(cluster.led(".jobs"), [3; 5], "{zones}");
    }
}

#[test]
fn queues_stay_together_when_replicas_move_to_other_zones() {
    let mut cluster = Cluster::new("------", FORMAT).with_queues(12);
    cluster.set_zones("aabbcc");
    while let Some(change) = cluster.0.zone_moves(|_| true).pop() {
        cluster.run(Command::MovePartition(change));
        cluster.finish_moves();
    }
    cluster.assert_together();
}

#[test]
fn queues_stay_together_when_lost_replicas_are_added_again() {
    let mut cluster = Cluster::new("------", FORMAT).with_queues(12);
    cluster.run(Command::UnsafeRecovery(wire::UnsafeRecoveryCommand { lost: vec![2], ..Default::default() }));
    cluster.finish_moves();
    while let Some(group) = cluster.0.to_extend().first().copied() {
        cluster.run(Command::ExtendPartition(wire::ExtendPartitionCommand { group }));
        cluster.finish_moves();
    }
    cluster.assert_together();
}

#[test]
fn after_a_rebalance_other_topics_make_up_for_queues_that_do_not_divide_evenly() {
    for count_max in [1, usize::MAX] {
        let mut cluster = Cluster::new("-----", Feature::Rebalance.format()).with_queues(4);
        cluster.create("events", |config| config.partitions = 12);
        let moves = vec![wire::RebalanceMove { groups: vec![1], ..Default::default() }];
        let plan = wire::Rebalance { moves, bytes_per_second: u64::MAX, ..Default::default() };
        for change in [Change::Start(plan), Change::Skip(0)] {
            cluster.run(Command::Rebalance(wire::RebalanceCommand { number: 1, change: Some(change) }));
        }
        cluster.balance(count_max);
        cluster.assert_together();
        assert_eq!(cluster.led(".jobs"), [0, 1, 1, 1, 1]);
        assert_eq!(cluster.led(""), [6; 5]);
    }
}
