//! Restores a cluster from a backup. It runs offline on each new node, before the node's first start.
//!
//! The first node derives the restored state and stores it as backup 1 of the new cluster's own archive. Every node then
//! creates its replicas from that backup, so all start equal. Their logs are empty: events, including open jobs, are
//! read from the old archive until they have been copied.
//!
//! ```text
//!   source.rs     which backup
//!   cut.rs        where each log ends, so that no event is kept without its cause
//!   partition.rs  a partition's state at that end
//!   jobs.rs       the jobs that were open
//!   metadata.rs   the metadata, for the new nodes
//!   tenant.rs     what a restore of one tenant keeps
//!   topic.rs      one topic, for a live cluster
//!   objects.rs    whether the store has all objects
//!   audit.rs      the audit records of the restore
//! ```

mod audit;
mod cut;
mod jobs;
mod metadata;
mod objects;
mod partition;
mod source;
mod tenant;
mod topic;

use std::{collections::BTreeMap, fmt::Display};

use arqon_archive::{Archive, BackupKey, Connector, ErrorKind, upkeep};
use arqon_proto::{
    FORMAT_NEWEST, GroupId, NodeId, Offset, RaftIndex, ReplicaId, Term,
    wire::{self, ClusterBackup, PartitionBackup},
};
use arqon_raft::Seed;
use arqon_spine_core::{
    clock,
    config::Config,
    error::{self, Error},
};
use arqon_spine_metadata::{MetadataState, replica_on};
use arqon_storage::{Identity, LogPosition, Store};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use prost::Message;
use ring::digest;

pub(crate) use self::topic::{RemovedEdge, RestoredTopics};
use self::{
    cut::{Scope, Tail},
    partition::Restoring,
};
pub use self::{
    source::{IfStale, RestoreSource},
    topic::{TopicBackup, TopicSearch},
};

/// Partitions that are read or written at a time.
const CONCURRENT_COUNT: usize = 16;
/// Where the logs of the metadata and of the operator registry start.
const EMPTY_START: LogPosition = LogPosition { term: Term(1), index: RaftIndex(0) };

/// Why a restore failed, in one line.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct RestoreError {
    message: String,
    /// The store was unavailable, so a retry may succeed.
    is_outage: bool,
}

fn failed(cause: impl Display) -> RestoreError {
    RestoreError { message: cause.to_string(), is_outage: false }
}

impl From<arqon_archive::Error> for RestoreError {
    fn from(cause: arqon_archive::Error) -> Self {
        Self { is_outage: cause.kind == ErrorKind::Unavailable, message: cause.message }
    }
}

impl From<RestoreError> for Error {
    fn from(cause: RestoreError) -> Self {
        if cause.is_outage {
            error::error(error::ErrorKind::Overloaded, cause)
        } else {
            error::invalid("backup", cause)
        }
    }
}

/// Prepares the empty data directory of the node in `config`. Returns the manifest of the restored state.
///
/// # Errors
/// The backup is unusable, the data directory or the new archive is in use, or a store or the disk failed. The source is
/// never changed.
pub async fn restore(
    config: &Config,
    source: RestoreSource,
    stores: &dyn Connector,
) -> Result<ClusterBackup, RestoreError> {
    let identity = Identity { cluster: config.cluster.clone(), node: config.node_id() };
    let store = Store::open(&config.data, identity, config.storage.options()).map_err(failed)?;
    let restored = restore_into(&store, config, source, stores).await;
    store.close().await;
    restored
}

/// Like [`restore`], into a store that is open.
///
/// # Errors
/// As [`restore`].
pub async fn restore_into(
    store: &Store,
    config: &Config,
    source: RestoreSource,
    stores: &dyn Connector,
) -> Result<ClusterBackup, RestoreError> {
    let no_archive = || failed("archive: the configuration needs an [archive] section with a new URL for this cluster");
    let settings = config.archive.as_ref().ok_or_else(no_archive)?;
    if !store.logs().map_err(failed)?.is_empty() {
        return Err(failed(format_args!(
            "data: {} is not empty; a restore needs an empty directory",
            config.data.display()
        )));
    }
    let original = Archive::new(stores.open(&source.url)?);
    let own = Archive::new(stores.open(&settings.url)?);
    if own.url() == original.url() {
        return Err(failed(
            "archive.url: is the backup's URL, which a restore never changes; give the new cluster its own",
        ));
    }
    let (backup, warning) = source.choose(&original).await?;
    let key = settings.key().map_err(failed)?;
    let nodes = config.nodes(&config.listen_addresses().map_err(failed)?);
    let id = archive_id(&backup, config, own.url());
    let chosen_number = backup.number;
    if own.newest_number().await?.is_none() {
        let sources = [&[original.url().to_owned()], &backup.sources[..]].concat();
        let original = original.with_sources(stores, &backup.sources)?;
        let old = original.metadata(&backup, source.key.as_ref().or(key.as_ref())).await?;
        let mut old = wire::MetadataState::decode(old).map_err(failed)?;
        if old.format > FORMAT_NEWEST {
            return Err(failed(format_args!(
                "the backup has the cluster format {}, which needs a newer release",
                old.format
            )));
        }
        let only_tenant = source.tenant.as_deref();
        if let Some(only) = only_tenant {
            tenant::filter_metadata(&mut old, only)?;
        }
        let archive = wire::ClusterArchive { id, claimed: true, sources, disabled: false };
        let mut plan =
            Plan::new(&original, backup, old, archive, nodes.clone(), &source, Vec::from_iter(warning)).await?;
        own.claim(id).await?;
        if only_tenant.is_some() {
            // The new nodes then need no access to the source, which has the other tenants' data.
            match upkeep::copy_from_sources(&own.with_sources(stores, &plan.manifest.sources)?, &plan.manifest).await {
                Err(cause)
                    if source.allows_missing && matches!(cause.kind, ErrorKind::Missing | ErrorKind::Damaged) => {}
                copied => {
                    copied?;
                    plan.metadata.archive.get_or_insert_default().sources.clear();
                }
            }
        }
        plan.audit(&own, config.node_id(), clock::now_ms()).await?;
        plan.publish(&own, &config.cluster, key.as_ref()).await?;
    }
    own.check_owner(id).await?;
    let mut restored = first_backup(&own, &nodes, source.tenant.as_deref()).await?;
    // The first node's choice holds for all, although the source may have newer backups by now.
    if let Some(record) = restored.restored.as_mut().filter(|record| record.backup_number != chosen_number) {
        let number = record.backup_number;
        let fixed =
            format!("{} holds a restore of backup {number}; for backup {chosen_number}, use another URL", own.url());
        if record.backup_time_ms >= source.before_ms {
            return Err(failed(format_args!("--before: {fixed}")));
        }
        record.warnings.push(fixed);
    }
    let metadata = MetadataState::decode(&own.metadata(&restored, key.as_ref()).await?).map_err(failed)?;
    install(store, config.node_id(), &own, &restored, &metadata).await?;
    Ok(restored)
}

/// The same on all nodes of one restore.
fn archive_id(backup: &ClusterBackup, config: &Config, url: &str) -> u64 {
    let hash = digest::digest(&digest::SHA256, format!("{} {} {url}", backup.archive_id, config.cluster).as_bytes());
    u64::from_le_bytes(hash.as_ref().first_chunk().copied().unwrap_or_default()).max(1)
}

/// The restored state, unless the cluster has moved on: a replica that has ever run must not start from it again.
async fn first_backup(
    own: &Archive,
    nodes: &[wire::NodeInfo],
    tenant: Option<&str>,
) -> Result<ClusterBackup, RestoreError> {
    let backup = own.backup_before(u64::MAX).await?;
    let Some(restored) = &backup.restored else {
        return Err(failed(format_args!(
            "archive.url: a restored cluster has already run with {}; if it still runs, start this node with its empty \
             data directory and it will join, and otherwise restore to an unused URL",
            own.url()
        )));
    };
    if !nodes.iter().map(|info| info.node).eq(restored.nodes.iter().copied()) {
        let problem = format_args!("peers: {} holds a restore for the nodes {:?}", own.url(), restored.nodes);
        return Err(failed(problem));
    }
    let stored = Some(restored.tenant.as_str()).filter(|name| !name.is_empty());
    if stored != tenant {
        let what = stored.map_or("all tenants".to_owned(), |name| format!("only the tenant {name:?}"));
        return Err(failed(format_args!(
            "--tenant: {} holds a restore of {what}; use the same on all nodes",
            own.url()
        )));
    }
    Ok(backup)
}

/// The restored state of the whole cluster.
struct Plan {
    manifest: ClusterBackup,
    metadata: wire::MetadataState,
    /// In the order of the manifest's partitions.
    checkpoints: Vec<wire::Checkpoint>,
}

impl Plan {
    async fn new(
        original: &Archive,
        backup: ClusterBackup,
        old: wire::MetadataState,
        archive: wire::ClusterArchive,
        nodes: Vec<wire::NodeInfo>,
        source: &RestoreSource,
        mut warnings: Vec<String>,
    ) -> Result<Self, RestoreError> {
        let state = MetadataState::decode(&old.encode_to_vec()).map_err(failed)?;
        let reads: Vec<_> = backup.partitions.iter().map(|partition| Tail::read(original, &state, partition)).collect();
        let mut tails: Vec<Tail> = stream::iter(reads).buffered(CONCURRENT_COUNT).try_collect().await?;
        cut::make_consistent(&mut tails, backup.time_ms, Scope::Cluster)?;
        let ends = tails.iter().map(|tail| (tail.backup.group, tail.next_offset())).collect();
        let restoring = Restoring::new(&state, tails, archive.id, clock::now_ms())?;
        let (partitions, checkpoints) = restoring.finish(source.tenant.as_deref(), &mut warnings)?;
        warnings.extend(objects::check(original, &partitions, source.allows_missing).await?);
        let node_ids = nodes.iter().map(|info| info.node).collect();
        let archive_id = archive.id;
        let sources = archive.sources.clone();
        let metadata = metadata::restored(old, archive, nodes, &backup, &ends, &mut warnings);
        let restored = wire::RestoreRecord {
            backup_number: backup.number,
            backup_time_ms: backup.time_ms,
            nodes: node_ids,
            warnings,
            tenant: source.tenant.clone().unwrap_or_default(),
        };
        let manifest = ClusterBackup { number: 1, archive_id, partitions, sources, restored: Some(restored), ..backup };
        Ok(Self { manifest, metadata, checkpoints })
    }

    async fn publish(self, own: &Archive, cluster: &str, key: Option<&BackupKey>) -> Result<(), RestoreError> {
        let Self { mut manifest, metadata, checkpoints } = self;
        let upload = async |(partition, checkpoint): (&mut PartitionBackup, wire::Checkpoint)| {
            let bytes = checkpoint.encode_to_vec().into();
            partition.checkpoint = Some(own.put_checkpoint(partition.group, partition.checkpoint_index, bytes).await?);
            Ok::<_, RestoreError>(())
        };
        let uploads: Vec<_> = manifest.partitions.iter_mut().zip(checkpoints).map(upload).collect();
        stream::iter(uploads).buffer_unordered(CONCURRENT_COUNT).try_collect::<()>().await?;
        cluster.clone_into(&mut manifest.cluster);
        match own.put_backup(&mut manifest, metadata.encode_to_vec().into(), key, None).await {
            // Another node was first, and its state counts.
            Err(cause) if cause.kind == ErrorKind::Exists => Ok(()),
            put => Ok(put?),
        }
    }
}

/// Creates this node's replicas. The metadata comes last, because a node does not start on partitions alone.
async fn install(
    store: &Store,
    node: NodeId,
    own: &Archive,
    restored: &ClusterBackup,
    metadata: &MetadataState,
) -> Result<(), RestoreError> {
    let by_group: BTreeMap<_, _> = restored.partitions.iter().map(|partition| (partition.group, partition)).collect();
    let seed = async |placement: &wire::PartitionPlacement| {
        let Some(replica) = replica_on(placement, node.0) else { return Ok(None) };
        let checkpoint = match by_group.get(&placement.group).and_then(|partition| partition.checkpoint.as_ref()) {
            Some(object) => wire::Checkpoint::decode(own.get(object).await?).map_err(failed)?,
            None => wire::Checkpoint { version: 1, ..Default::default() },
        };
        let position = |at: wire::LogId| LogPosition { term: Term(at.term), index: RaftIndex(at.index) };
        let seed = Seed {
            position: checkpoint.applied.map_or(EMPTY_START, position),
            next_offset: Offset(checkpoint.next_offset),
            voters: placement.replicas.iter().map(|at| (ReplicaId(at.replica), NodeId(at.node))).collect(),
            format: checkpoint.version,
            state: checkpoint.state,
        };
        Ok::<_, RestoreError>(Some((GroupId(placement.group), ReplicaId(replica), seed)))
    };
    let reads: Vec<_> = metadata.topics().flat_map(|topic| &topic.partitions).map(seed).collect();
    let seeds: Vec<_> = stream::iter(reads).buffered(CONCURRENT_COUNT).try_collect().await?;
    let create = async |(group, replica, seed): (GroupId, ReplicaId, Seed)| {
        let (log, _) = store.open_log(group, replica).map_err(failed)?;
        seed.install(&log).await.map_err(failed)
    };
    let creations: Vec<_> = seeds.into_iter().flatten().map(create).collect();
    stream::iter(creations).buffer_unordered(CONCURRENT_COUNT).try_collect::<()>().await?;
    store.set_placed(ReplicaId(metadata.next_replica())).map_err(failed)?;
    let seed = Seed {
        position: EMPTY_START,
        next_offset: Offset(0),
        voters: metadata.nodes().iter().map(|info| (ReplicaId(info.node), NodeId(info.node))).collect(),
        format: metadata.format(),
        state: metadata.encode(),
    };
    create((GroupId::METADATA, ReplicaId(node.0), seed)).await
}
