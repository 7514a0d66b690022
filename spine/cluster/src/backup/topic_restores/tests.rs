use std::{collections::BTreeMap, time::Duration};

use arqon_archive::{MemoryStore, extents};
use arqon_proto::{
    Batch, BatchBuilder, CONSUMER_TOPIC, Compression, FORMAT_NEWEST, Offset, RaftIndex, Record, SYSTEM_TENANT, Term,
};
use arqon_spine_core::state::PartitionState;

use super::*;
use crate::{backup::snapshot, restore::TopicSearch};

/// A cluster's metadata and archive, without nodes.
struct Fixture {
    state: MetadataState,
    archive: Archive,
    /// What the next backup has of each partition, by Raft group.
    stored: BTreeMap<u64, PartitionBackup>,
}

impl Fixture {
    fn new() -> Self {
        let archive = Archive::new(Arc::new(MemoryStore::new("memory://a")));
        let mut fixture = Self { state: MetadataState::default(), archive, stored: BTreeMap::new() };
        let nodes = vec![wire::NodeInfo { node: 1, ..Default::default() }];
        fixture.run(Command::FormCluster(wire::FormClusterCommand { nodes }));
        fixture.run(Command::RaiseFormat(wire::RaiseFormatCommand { format: FORMAT_NEWEST }));
        for claimed in [false, true] {
            fixture.run(Command::Archive(wire::ClusterArchive { id: 1, claimed, ..Default::default() }));
        }
        fixture
    }

    fn run(&mut self, command: Command) {
        self.state.apply(wire::MetadataCommand { command: Some(command) }).unwrap();
    }

    fn create(&mut self, name: &str, config: wire::TopicConfig) {
        let config = wire::TopicConfig { tenant: "acme".into(), name: name.into(), retention_ms: 1, ..config };
        self.run(Command::CreateTopic(wire::CreateTopicCommand { config: Some(config), ..Default::default() }));
    }

    fn delete(&mut self, name: &str) {
        let delete = wire::DeleteTopicCommand { tenant: "acme".into(), name: name.into(), ..Default::default() };
        self.run(Command::DeleteTopic(delete));
    }

    fn group(&self, name: &str) -> u64 {
        self.state.topic("acme", name).unwrap().partitions[0].group
    }

    /// Archives one event as one object. With `job`, it is the result of that job of `a.jobs`.
    async fn write(&mut self, name: &str, job: Option<u64>) {
        let mut builder = BatchBuilder::new();
        builder.push(&Record::default()).unwrap();
        let mut entry: Batch = builder.build(Compression::None, None);
        if let Some(job) = job {
            let topic_id = self.state.topic("acme", "a.jobs").unwrap().uuid();
            let source =
                wire::StampSource { topic: "a.jobs".into(), group: "g".into(), topic_id, ..Default::default() };
            entry.set_stamps(arqon_proto::encode_stamps([(source, job, 1)]));
        }
        let group = self.group(name);
        let index = self.stored.entry(group).or_default().index.get_or_insert_default();
        entry.header.term = Term(1);
        entry.header.index = RaftIndex(index.next_index);
        entry.header.base_offset = Offset(index.next_offset);
        let object = Encoded::new(group, &[entry]);
        index.extents = self.archive.append(group, index.extents.clone(), object.as_slice()).await.unwrap();
        index.next_index += 1;
        index.next_offset += 1;
    }

    /// Backup `n` has the time `10 * n`.
    async fn back_up(&self) {
        tokio::time::advance(Duration::from_secs(1)).await;
        let number = self.archive.newest_number().await.unwrap().unwrap_or(0) + 1;
        let backup = snapshot(&self.state, 10 * number);
        let mut manifest = wire::ClusterBackup { number, ..backup.manifest.unwrap() };
        for partition in &mut manifest.partitions {
            let stored = self.stored.get(&partition.group).cloned().unwrap_or_default();
            *partition = PartitionBackup { group: partition.group, name: partition.name.clone(), ..stored };
        }
        self.archive.put_backup(&mut manifest, backup.metadata, None, None).await.unwrap();
    }

    fn search<'a>(&'a self, name: &'a str) -> TopicSearch<'a> {
        TopicSearch { archive: &self.archive, key: None, tenant: "acme", name }
    }

    async fn find(&self, name: &str) -> Result<TopicBackup, RestoreError> {
        let search = self.search(name);
        let manifest = search.newest(u64::MAX, None, &mut Vec::new()).await?.unwrap();
        search.consistent(manifest).await
    }
}

fn restore_of(backup: &TopicBackup) -> TopicRestore {
    TopicRestore {
        request_id: vec![7_u8; 16].into(),
        tenant: "acme".into(),
        topic: backup.topics[0].config.name.clone(),
        topics: backup.topic_states(),
        ..Default::default()
    }
}

#[tokio::test(start_paused = true)]
async fn the_search_skips_a_recreated_topic_stale_partitions_and_other_tenants() {
    let mut fixture = Fixture::new();
    fixture.create("a.jobs", Default::default());
    fixture.back_up().await;
    fixture.back_up().await;
    let results = fixture.group("a.results");
    fixture.stored.entry(results).or_default().stale = true;
    fixture.back_up().await;
    assert!(fixture.find("a.results").await.err().unwrap().to_string().contains("arqon topic undelete a.jobs"));
    fixture.delete("a.jobs");
    fixture.back_up().await;
    assert_eq!(fixture.find("a.jobs").await.unwrap().manifest.number, 2);

    fixture.create("a.jobs", Default::default());
    fixture.back_up().await;
    let newest = fixture.archive.backup(5).await.unwrap();
    let earlier = fixture.search("a.jobs").earlier_incarnations(&newest).await.unwrap();
    assert!(earlier.len() == 1 && earlier[0].ends_with("--backup 3"), "{earlier:?}");
    let live_group = Some(fixture.group("a.jobs"));
    for (tenant, before_ms, live_group, expected) in [
        ("acme", u64::MAX, None, Some(5)),
        ("acme", u64::MAX, live_group, Some(3)),
        ("acme", 20, None, Some(1)),
        ("other", u64::MAX, None, None),
    ] {
        let search = TopicSearch { tenant, ..fixture.search("a.jobs") };
        let found = search.newest(before_ms, live_group, &mut Vec::new()).await.unwrap();
        assert_eq!(found.map(|manifest| manifest.number), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn kept_companions_are_named_for_deletion_unless_another_queue_uses_them() {
    let mut fixture = Fixture::new();
    fixture.create("a.jobs", Default::default());
    fixture.create("a.artifacts", wire::TopicConfig { artifacts_of: "a.jobs".into(), ..Default::default() });
    fixture.back_up().await;
    fixture.delete("a.jobs");
    let mut backup = fixture.find("a.jobs").await.unwrap();
    assert_eq!(backup.keep_live_artifacts(&fixture.state).len(), 1);
    let restore = restore_of(&backup);
    assert_eq!(backup.conflicts(&fixture.state, &restore).unwrap(), ["a.results", "a.jobs.dead"]);

    fixture.create("a.jobs", Default::default());
    assert_eq!(backup.conflicts(&fixture.state, &restore).unwrap(), ["a.jobs", "a.results", "a.jobs.dead"]);

    fixture.create("b.jobs", wire::TopicConfig { results_topic: "a.results".into(), ..Default::default() });
    let refusal = backup.conflicts(&fixture.state, &restore).unwrap_err().message;
    assert!(refusal.contains("b.jobs") && !refusal.contains("topic delete"), "{refusal}");
}

/// The backup has two jobs, the result of the first, and the result of a third job that it lacks.
#[tokio::test(start_paused = true)]
async fn a_queue_returns_paused_with_its_results_and_groups_under_the_new_count() {
    let mut fixture = Fixture::new();
    fixture.create("a.jobs", Default::default());
    for job in [0, 2] {
        fixture.write("a.jobs", None).await;
        fixture.write("a.results", Some(job)).await;
    }
    let topic_id = fixture.state.topic("acme", "a.results").unwrap().uuid();
    let reader = |tenant: &str| {
        let topic_id = topic_id.clone();
        let key =
            wire::ConsumerGroupKey { tenant: tenant.into(), topic: "a.results".into(), topic_id, name: "r".into() };
        let position = Some(wire::ConsumerPosition { offset: 2, ..Default::default() });
        let shares = vec![wire::ConsumerShareState { position, ..Default::default() }];
        wire::ConsumerGroupState { key: Some(key), shares, ..Default::default() }
    };
    let state = wire::PartitionState { consumers: vec![reader("acme"), reader("other")], ..Default::default() };
    let checkpoint = wire::Checkpoint { state: state.encode_to_vec().into(), ..Default::default() };
    let coordinator = fixture.state.topic(SYSTEM_TENANT, CONSUMER_TOPIC).unwrap().partitions[0].group;
    let object = fixture.archive.put_checkpoint(coordinator, 0, checkpoint.encode_to_vec().into()).await.unwrap();
    fixture.stored.entry(coordinator).or_default().checkpoint = Some(object);
    fixture.back_up().await;

    let backup = fixture.find("a.jobs").await.unwrap();
    let restored = backup.derive(1, 5, 100, false).await.unwrap();
    assert_eq!(restored.partitions, backup.derive(1, 5, 100, false).await.unwrap().partitions);
    let ends = Vec::from_iter(restored.partitions.iter().map(|(it, checkpoint)| (&*it.name, checkpoint.next_offset)));
    assert_eq!(ends, [("acme/a.jobs/0", 2), ("acme/a.results/0", 1), ("acme/a.jobs.dead/0", 0)]);
    let jobs = PartitionState::restore(&restored.partitions[0].1.state).unwrap();
    assert!(jobs.jobs().is_paused("g"));
    assert_eq!([0, 1].map(|job| jobs.is_settled(job)), [true, false]);
    let results = wire::PartitionState::decode(restored.partitions[1].1.state.clone()).unwrap();
    assert_eq!(results.job_scopes[0].recoveries, 5);
    let [group] = &restored.groups[..] else { panic!("{:?}", restored.groups) };
    assert_eq!(group.shares[0].position.as_ref().map(|at| (at.offset, at.recoveries)), Some((1, 5)));
}

/// A backup is taken while the copies belong to no topic yet, and later becomes the oldest one, which decides a sweep.
#[tokio::test(start_paused = true)]
async fn a_sweep_keeps_the_copies_of_a_restore_unless_it_has_failed() {
    // Enough objects to fill a page of the index.
    const EVENT_COUNT: u64 = 70;
    let mut fixture = Fixture::new();
    let archive = fixture.archive.clone();
    fixture.create("a.events", Default::default());
    for _ in 0..EVENT_COUNT {
        fixture.write("a.events", None).await;
    }
    fixture.back_up().await;
    fixture.delete("a.events");
    let backup = fixture.find("a.events").await.unwrap();
    let restore = restore_of(&backup);
    let command = |change| {
        Command::TopicRestore(wire::TopicRestoreCommand {
            request_id: restore.request_id.clone(),
            change: Some(change),
            edges: Vec::new(),
        })
    };
    fixture.run(command(Change::Start(restore.clone())));
    let group = fixture.state.topic_restores()[0].first_group;
    let (partition, checkpoint) = backup.derive(1, 1, 100, false).await.unwrap().partitions.remove(0);
    let mut copied = Vec::new();
    for leaf in retained_leaves(&archive, &partition).await.unwrap() {
        let object = read_for(&archive, group, &leaf).await.unwrap();
        copied = archive.append(group, copied, object.as_slice()).await.unwrap();
    }
    assert_eq!(extents::size(&copied), extents::size(&partition.index.as_ref().unwrap().extents));
    let seed = wire::Checkpoint::decode(with_extents(&checkpoint, copied).unwrap()).unwrap();
    let index = wire::PartitionState::decode(seed.state).unwrap().archive.unwrap().index;

    fixture.back_up().await;
    upkeep::sweep(&archive, 0, &|| true).await.unwrap();
    assert!(backup.check_objects().await.is_err(), "the source is swept");
    let verified = upkeep::verify(&archive, &PartitionBackup { group, index, ..partition }).await.unwrap();
    assert_eq!((verified.object_count, verified.problems), (EVENT_COUNT, Vec::new()));

    fixture.run(command(Change::Fail("cancelled".into())));
    fixture.back_up().await;
    upkeep::sweep(&archive, 0, &|| true).await.unwrap();
    assert!(archive.partition_objects(group).await.unwrap().is_empty());
}
