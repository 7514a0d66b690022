//! Derives the state of one topic from a backup, for a live cluster. A queue comes with its companion topics.
//!
//! The result depends only on the backup and the `TopicRestore`, so a new metadata leader can continue a restore.

mod edges;
mod plan;
mod search;

use std::sync::Arc;

use arqon_archive::{Archive, BackupKey};
use arqon_proto::{
    CONSUMER_TOPIC, FORMAT_NEWEST, Feature, SYSTEM_TENANT, TopicClass,
    wire::{self, ClusterBackup, PartitionBackup},
};
use arqon_spine_metadata::{MetadataState, Topic, dead_topic};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use prost::Message;

pub(crate) use self::edges::RemovedEdge;
pub use self::search::TopicSearch;
use super::{
    CONCURRENT_COUNT, RestoreError,
    cut::{self, Scope, Tail},
    failed, objects,
    partition::Restoring,
};

/// A backup, and the topics in it that are restored together.
pub struct TopicBackup {
    pub archive: Archive,
    pub manifest: ClusterBackup,
    metadata: MetadataState,
    /// The requested topic comes first.
    pub topics: Vec<Arc<Topic>>,
}

/// The restored state of the topics. It still names the objects of the backup.
pub struct RestoredTopics {
    /// In the order of the topics and their partitions.
    pub partitions: Vec<(PartitionBackup, wire::Checkpoint)>,
    pub groups: Vec<wire::ConsumerGroupState>,
    pub warnings: Vec<String>,
}

fn is_queue(topic: &Topic) -> bool {
    topic.config.class == TopicClass::Jobs.name()
}

/// Whether `queue` writes its results or dead letters to the topic `name`.
fn writes_to(queue: &Topic, name: &str) -> bool {
    is_queue(queue) && (queue.config.results_topic == name || dead_topic(&queue.config.name) == name)
}

/// `topic`, and for a queue also the queues that share its results, and the companion topics of them all.
fn with_companions(metadata: &MetadataState, topic: &Arc<Topic>) -> Vec<Arc<Topic>> {
    let tenant = &topic.config.tenant;
    let mut topics = vec![topic.clone()];
    if !is_queue(topic) {
        return topics;
    }
    let results = &topic.config.results_topic;
    topics.extend(metadata.topics_of(tenant).filter(|it| it.id != topic.id && writes_to(it, results)).cloned());
    let queues = topics.clone();
    topics.extend(metadata.topic(tenant, results).cloned());
    topics.extend(queues.iter().filter_map(|it| metadata.topic(tenant, &dead_topic(&it.config.name))).cloned());
    topics.extend(queues.iter().filter_map(|it| metadata.artifacts_topic(tenant, &it.config.name)).cloned());
    topics
}

impl TopicBackup {
    /// Reads the metadata of a backup, and selects the topic `name` with its companions.
    pub(crate) async fn read(
        archive: Archive,
        key: Option<&BackupKey>,
        manifest: ClusterBackup,
        tenant: &str,
        name: &str,
    ) -> Result<Self, RestoreError> {
        let metadata = MetadataState::decode(&archive.metadata(&manifest, key).await?).map_err(failed)?;
        let number = manifest.number;
        let format = metadata.format();
        if !(Feature::TopicRestores.format()..=FORMAT_NEWEST).contains(&format) {
            return Err(failed(format_args!(
                "backup {number} has the cluster format {format}, from which this release cannot restore a single \
                 topic; restore it as a new cluster with `arqon cluster restore`"
            )));
        }
        let topic = metadata.topic(tenant, name).filter(|_| tenant != SYSTEM_TENANT);
        let topic = topic.ok_or_else(|| failed(format_args!("backup {number} does not have the topic {name:?}")))?;
        if let Some(queue) = metadata.topics_of(tenant).find(|queue| writes_to(queue, name)) {
            return Err(failed(format_args!(
                "topic {name:?} is restored only together with its queue, by `arqon topic undelete {}`",
                queue.config.name
            )));
        }
        let topics = with_companions(&metadata, topic);
        if let Some(old) = topics.iter().find(|topic| !topic.is_identified) {
            return Err(failed(format_args!(
                "topic {:?} was created before topics had ids, so clients would not notice that its offsets are used \
                 again; restore it in a new cluster with `arqon cluster restore`",
                old.config.name
            )));
        }
        Ok(Self { archive, manifest, metadata, topics })
    }

    /// The manifest's entries for the topics, in their order.
    fn partitions(&self) -> Result<Vec<PartitionBackup>, RestoreError> {
        let mut partitions = Vec::new();
        for topic in &self.topics {
            for placement in &topic.partitions {
                let found = self.manifest.partitions.iter().find(|it| it.group == placement.group);
                let absent = || failed(format_args!("the backup lacks a partition of {:?}", topic.config.name));
                partitions.push(found.cloned().ok_or_else(absent)?);
            }
        }
        Ok(partitions)
    }

    /// Checks that the store has the objects of the topics.
    pub async fn check_objects(&self) -> Result<(), RestoreError> {
        let partitions = self.partitions()?;
        if let Some(loss) = objects::check(&self.archive, &partitions, true).await?.first() {
            return Err(failed(format_args!(
                "backup {} has lost objects: {loss}. Put them back, or choose another backup",
                self.manifest.number
            )));
        }
        Ok(())
    }

    /// Derives the state in which the topics return, with `recoveries` as their new count.
    pub async fn derive(
        &self,
        archive_id: u64,
        recoveries: u32,
        now_ms: u64,
        has_threads: bool,
    ) -> Result<RestoredTopics, RestoreError> {
        let listed = self.partitions()?;
        let reads: Vec<_> = listed.iter().map(|it| Tail::read(&self.archive, &self.metadata, it)).collect();
        let mut tails: Vec<Tail> = stream::iter(reads).buffered(CONCURRENT_COUNT).try_collect().await?;
        let mut warnings = Vec::new();
        let mut groups = self.consumer_groups(&mut warnings).await?;
        let metadata = self.metadata.clone();
        let backup_ms = self.manifest.time_ms;
        let derive = move || -> Result<RestoredTopics, RestoreError> {
            cut::make_consistent(&mut tails, backup_ms, Scope::Topics)?;
            let mut restoring = Restoring::new(&metadata, tails, archive_id, now_ms)?;
            restoring.live_recoveries = Some(recoveries);
            groups.iter_mut().for_each(|group| restoring.carry_over_group(group));
            let (partitions, checkpoints) = restoring.finish(None, &mut warnings)?;
            let mut partitions: Vec<_> = partitions.into_iter().zip(checkpoints).collect();
            partitions.sort_by_cached_key(|(partition, _)| listed.iter().position(|it| it.group == partition.group));
            Ok(RestoredTopics { partitions, groups, warnings })
        };
        arqon_raft::run_blocking(has_threads, derive).await.map_err(failed)?
    }

    /// The consumer groups of the topics. Only checkpoints count, because a later position may be beyond the cut.
    async fn consumer_groups(&self, warnings: &mut Vec<String>) -> Result<Vec<wire::ConsumerGroupState>, RestoreError> {
        let prefix = format!("{SYSTEM_TENANT}/{CONSUMER_TOPIC}/");
        let mut groups = Vec::new();
        let mut is_stale = false;
        for partition in &self.manifest.partitions {
            if !partition.name.starts_with(&prefix) {
                continue;
            }
            is_stale |= partition.stale;
            let Some(object) = &partition.checkpoint else { continue };
            let checkpoint = wire::Checkpoint::decode(self.archive.get(object).await?).map_err(failed)?;
            groups.extend(wire::PartitionState::decode(checkpoint.state).map_err(failed)?.consumers);
        }
        if is_stale {
            let warning = "a group coordinator was unavailable during this backup, so consumer groups may be missing \
                           or have older positions; check them with `arqon group list`";
            warnings.push(warning.to_owned());
        }
        let is_own = |key: &wire::ConsumerGroupKey| {
            self.topics.iter().any(|topic| topic.config.tenant == key.tenant && topic.uuid() == key.topic_id)
        };
        groups.retain(|group| group.key.as_ref().is_some_and(is_own));
        Ok(groups)
    }
}
