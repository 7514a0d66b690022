use std::collections::{BTreeMap, BTreeSet};

use arqon_proto::{Feature, wire};
use arqon_spine_core::error::{Error, ErrorKind};
use wire::metadata_command::Command;

use crate::MetadataState;

const FORMAT: u32 = Feature::ReplicationChanges.format();

struct Cluster(MetadataState);

impl Cluster {
    /// One letter for each node's zone.
    fn new(zones: &str, format: u32) -> Self {
        let mut cluster = Self(MetadataState::default());
        let nodes = (1..=zones.len() as u64).map(|node| wire::NodeInfo { node, ..Default::default() }).collect();
        cluster.run(Command::FormCluster(wire::FormClusterCommand { nodes })).unwrap();
        let settings = |(node, zone): (u64, char)| wire::NodeSettings { node, zone: zone.into(), ..Default::default() };
        let nodes = (1..).zip(zones.chars()).map(settings).collect();
        cluster.run(Command::RecordSettings(wire::RecordSettingsCommand { nodes })).unwrap();
        cluster.run(Command::RaiseFormat(wire::RaiseFormatCommand { format })).unwrap();
        cluster
    }

    fn run(&mut self, command: Command) -> Result<(), Error> {
        self.0.apply(wire::MetadataCommand { command: Some(command) }).map(drop)
    }

    fn create(&mut self, name: &str, change: impl FnOnce(&mut wire::TopicConfig)) {
        let mut config =
            wire::TopicConfig { tenant: "acme".into(), name: name.into(), retention_ms: 1, ..Default::default() };
        change(&mut config);
        let command = wire::CreateTopicCommand { config: Some(config), ..Default::default() };
        self.run(Command::CreateTopic(command)).unwrap();
    }

    fn alter_with(&mut self, name: &str, factor: u32, rest: wire::AlterTopicCommand) -> Result<(), Error> {
        let topic_id = self.0.topic("acme", name).unwrap().id;
        let replication = Some(factor);
        let command =
            wire::AlterTopicCommand { tenant: "acme".into(), name: name.into(), topic_id, replication, ..rest };
        self.run(Command::AlterTopic(command))
    }

    fn alter(&mut self, name: &str, factor: u32) -> Result<(), Error> {
        self.alter_with(name, factor, wire::AlterTopicCommand::default())
    }

    fn factors<const N: usize>(&self, names: [&str; N]) -> [u32; N] {
        names.map(|name| self.0.topic("acme", name).unwrap().config.replication)
    }

    fn placement(&self, name: &str) -> wire::PartitionPlacement {
        self.0.topic("acme", name).unwrap().partitions[0].clone()
    }

    fn shrink(&mut self, group: u64, node: u64) -> Result<(), Error> {
        self.run(Command::ShrinkPartition(wire::ShrinkPartitionCommand { group, node }))
    }

    /// Does what the leaders would, until every partition has its factor. Only the topic "large" has data.
    fn settle(&mut self) {
        let large = self.0.topic("acme", "large").into_iter().flat_map(|topic| &topic.partitions);
        let sizes: BTreeMap<u64, u64> = large.map(|at| (at.group, 1 << 30)).collect();
        loop {
            let before = self.0.clone();
            for at in before.topics().flat_map(|topic| &topic.partitions).filter(|at| !at.target.is_empty()) {
                let target = at.target.iter().map(|at| at.replica).collect();
                self.run(Command::FinishMove(wire::FinishMoveCommand { group: at.group, target })).unwrap();
            }
            for group in before.to_extend().into_iter().take(8) {
                self.run(Command::ExtendPartition(wire::ExtendPartitionCommand { group })).unwrap();
            }
            for at in before.to_shrink().into_iter().take(8) {
                let node = self.0.surplus_node(at, &sizes, |_| true).unwrap();
                self.shrink(at.group, node).unwrap();
            }
            if self.0 == before {
                return;
            }
        }
    }
}

fn nodes(at: &wire::PartitionPlacement) -> BTreeSet<u64> {
    at.replicas.iter().map(|at| at.node).collect()
}

#[test]
fn a_queue_stays_together_and_spread_over_the_zones() {
    let mut cluster = Cluster::new("aabbcc", FORMAT);
    cluster.create("q.jobs", |config| config.partitions = 6);
    for factor in [5, 3, 1, 3] {
        cluster.alter("q.jobs", factor).unwrap();
        cluster.settle();
        for partition in cluster.0.queue_partitions() {
            let expected = nodes(partition.jobs);
            let zones: BTreeSet<u64> = expected.iter().map(|node| node.div_ceil(2)).collect();
            assert_eq!((expected.len() as u32, zones.len() as u32), (factor, factor.min(3)));
            assert!(partition.members().all(|at| nodes(at) == expected), "factor {factor}");
        }
    }
}

#[test]
fn companions_follow_unless_they_are_shared_or_have_more_replicas_of_their_own() {
    let mut cluster = Cluster::new("abcde", FORMAT);
    cluster.create("q.jobs", |_| {});
    cluster.create("files", |config| config.artifacts_of = "q.jobs".into());
    cluster.create("other.jobs", |config| config.results_topic = "q.results".into());
    let names = ["q.jobs", "q.results", "q.jobs.dead", "files"];
    cluster.alter("files", 5).unwrap();
    for (factor, expected) in [(4, [4, 4, 4, 5]), (1, [1, 3, 1, 5]), (1, [1, 3, 1, 5]), (5, [5; 4]), (3, [3; 4])] {
        cluster.alter("q.jobs", factor).unwrap();
        assert_eq!(cluster.factors(names), expected);
    }
    let alone = wire::AlterTopicCommand { without_companions: true, ..Default::default() };
    cluster.alter_with("q.jobs", 5, alone).unwrap();
    assert_eq!(cluster.factors(names), [5, 3, 3, 3]);
}

#[test]
fn a_refused_factor_changes_nothing() {
    let mut cluster = Cluster::new("abcde", FORMAT);
    cluster.create("a", |config| {
        config.replication = 5;
        config.kafka_settings = vec!["min.insync.replicas=3".into()];
    });
    let before = cluster.0.clone();
    for (factor, partitions, expected) in [
        (0, None, "the minimum is 1"),
        (6, None, "which is 5"),
        (4, Some(2), "one after the other"),
        (3, None, "min.insync.replicas=3"),
    ] {
        let rest = wire::AlterTopicCommand { partitions, ..Default::default() };
        let error = cluster.alter_with("a", factor, rest).unwrap_err();
        assert!(error.field == "replication" && error.message.contains(expected), "{}", error.message);
    }
    assert_eq!(cluster.0, before);

    let mut older = Cluster::new("abc", FORMAT - 1);
    older.create("a", |_| {});
    assert_eq!(older.alter("a", 1).unwrap_err().kind, ErrorKind::UpgradeUnfinished);
}

#[test]
fn an_unhealthy_replica_goes_first_and_a_pinned_leader_last() {
    let mut cluster = Cluster::new("aab", FORMAT);
    cluster.create("a", |_| {});
    let group = cluster.placement("a").group;
    cluster.run(Command::PreferLeader(wire::PreferLeaderCommand { group, node: 2, pinned: true })).unwrap();
    cluster.alter("a", 1).unwrap();
    let at = cluster.placement("a");
    assert_eq!(cluster.0.surplus_node(&at, &BTreeMap::new(), |_| true), Some(1));
    assert_eq!(cluster.0.surplus_node(&at, &BTreeMap::new(), |node| node != 3), Some(3));
    assert_eq!(cluster.0.surplus_node(&at, &BTreeMap::new(), |node| node == 3), None);
    cluster.settle();
    let at = cluster.placement("a");
    assert_eq!((nodes(&at), at.pinned), (BTreeSet::from([2]), true));
}

#[test]
fn lowering_the_factor_evens_out_bytes_although_empty_partitions_skew_the_counts() {
    let mut cluster = Cluster::new("abcde", FORMAT);
    cluster.create("q.jobs", |_| {});
    cluster.create("large", |config| {
        config.partitions = 12;
        config.replication = 5;
    });
    cluster.alter("large", 3).unwrap();
    cluster.settle();
    let partitions = &cluster.0.topic("acme", "large").unwrap().partitions;
    let counts = [1, 2, 3, 4, 5].map(|node| partitions.iter().filter(|at| nodes(at).contains(&node)).count());
    assert!(counts.iter().all(|count| (7..=8).contains(count)), "{counts:?}");
}

#[test]
fn a_late_or_repeated_removal_never_goes_below_the_factor() {
    let mut cluster = Cluster::new("abc", FORMAT);
    cluster.create("a", |_| {});
    let group = cluster.placement("a").group;
    assert!(cluster.shrink(group, 1).is_err());
    cluster.alter("a", 2).unwrap();
    assert!(cluster.shrink(group, 9).is_err());
    cluster.shrink(group, 1).unwrap();
    assert!(cluster.shrink(group, 2).is_err());
    cluster.settle();
    assert!(cluster.shrink(group, 2).is_err());
    assert_eq!(nodes(&cluster.placement("a")), BTreeSet::from([2, 3]));
}

#[test]
fn lowering_the_factor_again_cancels_the_copy() {
    let mut cluster = Cluster::new("abcd", FORMAT);
    cluster.create("a", |_| {});
    let before = cluster.placement("a");
    cluster.alter("a", 4).unwrap();
    cluster.run(Command::ExtendPartition(wire::ExtendPartitionCommand { group: before.group })).unwrap();
    cluster.alter("a", 3).unwrap();
    let at = cluster.placement("a");
    assert_eq!((at.target, at.extra.len()), (before.replicas, 1));
}

/// Every version must apply these commands in the same way.
#[test]
fn a_change_in_progress_matches_its_fixture() {
    let mut cluster = Cluster::new("abc", FORMAT);
    cluster.create("q.jobs", |_| {});
    cluster.create("other.jobs", |config| config.results_topic = "q.results".into());
    cluster.alter("q.jobs", 1).unwrap();
    let group = cluster.placement("q.jobs").group;
    cluster.shrink(group, 2).unwrap();
    let bytes = arqon_test_support::state_fixture("metadata-state-v18-replication.bin", &cluster.0.encode());
    assert_eq!(bytes, cluster.0.encode());
    assert_eq!(MetadataState::decode(&bytes).unwrap(), cluster.0);
}
