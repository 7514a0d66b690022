//! Carries out topic restores while this node is the metadata leader, one at a time. Every step can be repeated.
//!
//! The entries are copied to the topics' new Raft groups, because sweeps, checks and the cache all go by the group in an
//! object's name.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use arqon_archive::{Archive, Encoded, upkeep};
use arqon_proto::wire::{
    self, Extent, PartitionBackup, TopicRestore, TopicRestorePhase, metadata_command::Command,
    topic_restore_command::Change,
};
use arqon_spine_core::{
    error::{Error, ErrorKind, invalid},
    state::PartitionState,
};
use arqon_spine_metadata::MetadataState;
use bytes::Bytes;
use futures_util::{
    future::BoxFuture,
    stream::{self, StreamExt, TryStreamExt},
};
use prost::Message;
use tokio::time::{Instant, sleep};

use super::{Backups, RETRY_DELAY_MAX};
use crate::{
    restore::{RemovedEdge, RestoreError, RestoredTopics, TopicBackup},
    routing::restore_consumer_groups,
};

/// Partitions that are copied at a time.
const CONCURRENT_COUNT: usize = 4;
/// How long a restore searches the backups for its edges, and how long it waits for the leaders of their live topics.
const EDGE_TIMEOUT: Duration = Duration::from_secs(60);
const STATUS_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The restores that have not ended, oldest first.
pub(super) fn running(state: &MetadataState) -> impl Iterator<Item = &Arc<TopicRestore>> {
    state.topic_restores().iter().filter(|restore| restore.phase() == TopicRestorePhase::Running)
}

/// One restore in progress.
struct Run<'a> {
    backups: &'a Backups,
    restore: &'a TopicRestore,
    archive_id: u64,
}

impl Backups {
    pub(super) async fn run_topic_restores(&self) {
        let mut published = self.router.metadata.watch();
        loop {
            let now = published.borrow_and_update().clone();
            let oldest = running(&now.state).next().cloned();
            let Some(restore) = oldest else {
                if published.changed().await.is_err() {
                    return;
                }
                continue;
            };
            let archive_id = now.state.archive().map_or(0, |archive| archive.id);
            let run = Run { backups: self, restore: &restore, archive_id };
            tokio::select! {
                biased;
                _ = published.wait_for(|now| running(&now.state).all(|it| it.request_id != restore.request_id)) => {}
                () = run.finish_or_fail() => {}
            }
            self.lock().iter_mut().for_each(|status| status.restore_problem = None);
            if published.has_changed().is_err() {
                return;
            }
        }
    }

    /// Where the removed edges of `restore` can continue, and the metadata with its topics.
    pub async fn edge_positions(
        &self,
        restore: &TopicRestore,
        backup: &TopicBackup,
        restored: &RestoredTopics,
        timeout: Duration,
    ) -> Result<(Vec<wire::EdgePosition>, MetadataState), Error> {
        let ends: Vec<u64> = restored.partitions.iter().map(|(_, checkpoint)| checkpoint.next_offset).collect();
        let state = self.router.metadata.published().state.with_restored(restore, &ends)?;
        let mut edges = RemovedEdge::all(&state, restore);
        if edges.is_empty() {
            return Ok((Vec::new(), state));
        }
        backup.find_edges(self.node.key.as_ref(), &mut edges, Instant::now() + timeout).await?;
        let mut statuses = restored_statuses(restore, restored)?;
        let mut live: BTreeMap<_, _> =
            edges.iter().flat_map(RemovedEdge::topics).map(|it| (it.id, it.clone())).collect();
        live.retain(|id, _| !statuses.contains_key(id));
        let deadline = Instant::now() + timeout;
        for (id, topic) in live {
            loop {
                let request = wire::StatusRequest { derived: true, ..Default::default() };
                let leaders = self.statuses.ask_leaders(&topic, request).await;
                if leaders.len() == topic.partitions.len() {
                    statuses.insert(id, leaders);
                }
                if statuses.contains_key(&id) || Instant::now() >= deadline {
                    break;
                }
                sleep(STATUS_POLL_INTERVAL).await;
            }
        }
        let positions = edges.iter().filter_map(|edge| edge.position(&state, &statuses)).collect();
        Ok((positions, state))
    }

    /// The archive at `url`, or the cluster's own if that is empty.
    pub fn restore_source(&self, url: &str) -> Result<Archive, RestoreError> {
        if !url.is_empty() {
            return Ok(Archive::new(self.node.connector.open(url)?));
        }
        let published = self.router.metadata.published();
        if let Some(archive) = published.state.archive() {
            self.node.set_sources(&archive.sources)?;
        }
        Ok(self.node.archive())
    }

    /// Lets a backup from another URL fall back on the archives that its cluster was restored from.
    pub fn add_sources(&self, backup: &mut TopicBackup) -> Result<(), RestoreError> {
        backup.archive = backup.archive.with_sources(&*self.node.connector, &backup.manifest.sources)?;
        Ok(())
    }
}

impl Run<'_> {
    fn finish_or_fail(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Err(cause) = self.finish().await {
                let TopicRestore { tenant, topic, .. } = self.restore;
                tracing::warn!(tenant, topic, error = cause.message, "the topic restore failed");
                // If this fails too, the restore starts over.
                self.submit(Change::Fail(cause.message), Vec::new()).await.ok();
            }
            sleep(RETRY_DELAY_MAX).await;
        })
    }

    async fn finish(&self) -> Result<(), Error> {
        let (backup, restored) = self.retry(|| self.derive()).await?;
        let mut copies = Vec::new();
        for (group, (partition, checkpoint)) in (self.restore.first_group..).zip(&restored.partitions) {
            if self.restore.partitions.iter().all(|copied| copied.group != group) {
                copies.push(self.copy_partition(&backup.archive, group, partition, checkpoint));
            }
        }
        stream::iter(copies).buffer_unordered(CONCURRENT_COUNT).try_collect::<()>().await?;
        self.retry(|| self.restore_groups(&restored.groups)).await?;
        self.retry(|| self.create_topics(&backup, &restored)).await
    }

    /// The edges are checked last, because their live topics may have changed during the copy.
    async fn create_topics(&self, backup: &TopicBackup, restored: &RestoredTopics) -> Result<(), Error> {
        let (edges, _) = self.backups.edge_positions(self.restore, backup, restored, EDGE_TIMEOUT).await?;
        self.submit(Change::Finish(true), edges).await
    }

    /// Repeats a step for as long as the store or the cluster is unavailable.
    async fn retry<T, F: Future<Output = Result<T, Error>>>(&self, step: impl Fn() -> F) -> Result<T, Error> {
        let what = format!("the restore of {}/{} is waiting", self.restore.tenant, self.restore.topic);
        loop {
            let result = step().await;
            let is_outage = |cause: &Error| {
                matches!(
                    cause.kind,
                    ErrorKind::Overloaded
                        | ErrorKind::NotLeader(_)
                        | ErrorKind::UnknownOutcome
                        | ErrorKind::StorageFull
                )
            };
            if result.as_ref().is_err_and(|cause| !is_outage(cause)) {
                return result;
            }
            self.backups.report(&result, |status| &mut status.restore_problem, &what);
            if result.is_ok() {
                return result;
            }
            sleep(RETRY_DELAY_MAX).await;
        }
    }

    async fn submit(&self, change: Change, edges: Vec<wire::EdgePosition>) -> Result<(), Error> {
        let command =
            wire::TopicRestoreCommand { request_id: self.restore.request_id.clone(), change: Some(change), edges };
        self.backups.router.metadata.submit(Command::TopicRestore(command)).await
    }

    async fn derive(&self) -> Result<(TopicBackup, RestoredTopics), Error> {
        let restore = self.restore;
        let archive = self.backups.restore_source(&restore.url)?;
        let manifest = archive.backup(restore.backup_number).await.map_err(RestoreError::from)?;
        let key = self.backups.node.key.as_ref();
        let mut backup = TopicBackup::read(archive, key, manifest, &restore.tenant, &restore.topic).await?;
        if !restore.url.is_empty() {
            self.backups.add_sources(&mut backup)?;
        }
        let ids: Vec<u64> = restore.topics.iter().map(|topic| topic.topic_id).collect();
        backup.topics.retain(|topic| ids.contains(&topic.id));
        if backup.manifest.time_ms != restore.backup_time_ms || backup.topics.iter().map(|topic| topic.id).ne(ids) {
            let problem = "the metadata leader finds another backup at that URL; all nodes must see the same one";
            return Err(invalid("url", problem));
        }
        let has_threads = self.backups.router.metadata.group().log().store_has_threads();
        let restored = backup.derive(self.archive_id, restore.recoveries, restore.time_ms, has_threads).await?;
        Ok((backup, restored))
    }

    async fn copy_partition(
        &self,
        source: &Archive,
        group: u64,
        partition: &PartitionBackup,
        checkpoint: &wire::Checkpoint,
    ) -> Result<(), Error> {
        let leaves = self.retry(|| retained_leaves(source, partition)).await?;
        let mut extents: Vec<Extent> = Vec::new();
        for leaf in &leaves {
            let longer = self.retry(|| self.copy_object(source, group, &extents, leaf)).await?;
            extents = longer;
        }
        let bytes = with_extents(checkpoint, extents)?;
        let index = partition.checkpoint_index;
        let object = self.retry(|| self.put_checkpoint(group, index, bytes.clone())).await?;
        let copied = wire::RestoredPartition { group, checkpoint: Some(object), end: checkpoint.next_offset };
        self.retry(|| self.submit(Change::Copied(copied.clone()), Vec::new())).await
    }

    async fn copy_object(
        &self,
        source: &Archive,
        group: u64,
        extents: &[Extent],
        leaf: &Extent,
    ) -> Result<Vec<Extent>, Error> {
        let node = &self.backups.node;
        // A slow source must not hold a permit that live partitions need.
        let object = read_for(source, group, leaf).await?;
        let _permit = node.upload_permit(leaf.size).await;
        Ok(node.writable(self.archive_id).await?.append(group, extents.to_vec(), object.as_slice()).await?)
    }

    async fn put_checkpoint(&self, group: u64, index: u64, bytes: Bytes) -> Result<wire::ArchiveObject, Error> {
        Ok(self.backups.node.writable(self.archive_id).await?.put_checkpoint(group, index, bytes).await?)
    }

    async fn restore_groups(&self, groups: &[wire::ConsumerGroupState]) -> Result<(), Error> {
        match restore_consumer_groups(&self.backups.router, self.restore, groups.to_vec()).await {
            Err(cause) if cause.kind != ErrorKind::Invalid => Err(Error { kind: ErrorKind::Overloaded, ..cause }),
            restored => restored,
        }
    }
}

/// What the leaders of the restored partitions will report, by topic id, as far as edges depend on it.
fn restored_statuses(
    restore: &TopicRestore,
    restored: &RestoredTopics,
) -> Result<BTreeMap<u64, Vec<wire::PartitionStatus>>, Error> {
    let mut statuses = BTreeMap::<u64, Vec<_>>::new();
    let ids = restore.topics.iter().flat_map(|topic| std::iter::repeat_n(topic.topic_id, topic.partitions.len()));
    for (id, (partition, checkpoint)) in ids.zip(&restored.partitions) {
        let state = PartitionState::restore(&checkpoint.state).map_err(|cause| invalid("backup", cause))?;
        statuses.entry(id).or_default().push(wire::PartitionStatus {
            log_start: partition.log_start.map_or(0, |start| start.offset),
            compaction: state.compacted().map(|view| wire::CompactionStatus { end: view.end(), ..Default::default() }),
            derived: state.derived().encode().0,
            ..Default::default()
        });
    }
    Ok(statuses)
}

async fn retained_leaves(source: &Archive, partition: &PartitionBackup) -> Result<Vec<Extent>, Error> {
    let mut extents = upkeep::retained_extents(source, partition).await?;
    extents.retain(|extent| extent.level == 0);
    Ok(extents)
}

/// The entries of `leaf`, as an object of `group`.
async fn read_for(source: &Archive, group: u64, leaf: &Extent) -> Result<Option<Encoded>, Error> {
    let mut object = Encoded::new(group, &source.entries(leaf).await?);
    object.iter_mut().for_each(|object| object.extent.last_time_ms = leaf.last_time_ms);
    Ok(object)
}

/// The encoded checkpoint, with `extents` in place of those of the backup.
fn with_extents(checkpoint: &wire::Checkpoint, extents: Vec<Extent>) -> Result<Bytes, Error> {
    let mut state = wire::PartitionState::decode(checkpoint.state.clone()).map_err(|cause| invalid("backup", cause))?;
    state.archive.get_or_insert_default().index.get_or_insert_default().extents = extents;
    Ok(wire::Checkpoint { state: state.encode_to_vec().into(), ..checkpoint.clone() }.encode_to_vec().into())
}
