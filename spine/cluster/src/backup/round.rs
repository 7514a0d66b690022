//! The steps of one backup, up to its manifest.

use std::collections::BTreeMap;

use arqon_archive::extents;
use arqon_proto::{
    OPERATOR_TOPIC,
    wire::{self, BackupPart, ClusterBackup, PartitionBackup, PartitionPlacement, read_backup_request::Step},
};
use arqon_spine_core::error::{Error, ErrorKind, error};
use arqon_spine_metadata::MetadataState;
use bytes::Bytes;
use futures_util::{
    FutureExt,
    future::BoxFuture,
    stream::{self, StreamExt},
};

use super::topic_restores;
use crate::routing::{Router, leader_requests::ReadBackup};

/// Partitions that are asked at a time.
const CONCURRENT_COUNT: usize = 64;

/// The metadata, and a manifest that lists the partitions. The registry of live operators is left out.
pub fn snapshot(state: &MetadataState, time_ms: u64) -> wire::MetadataBackup {
    let mut partitions = Vec::new();
    let mut last_groups = Vec::new();
    for topic in state.topics().filter(|topic| topic.config.name != OPERATOR_TOPIC) {
        for (number, placement) in topic.partitions.iter().enumerate() {
            let name = format!("{}/{}/{number}", topic.config.tenant, topic.config.name);
            let PartitionPlacement { group, recoveries, .. } = *placement;
            partitions.push(PartitionBackup { group, name, recoveries, time_ms, ..Default::default() });
            last_groups.extend((!topic.config.artifacts_of.is_empty()).then_some(group));
        }
    }
    let wire::ClusterArchive { id: archive_id, sources, .. } = state.archive().cloned().unwrap_or_default();
    // A sweep deletes the objects of unlisted groups below this one, and a running restore's groups are not listed yet.
    let next_group = topic_restores::running(state).map(|it| it.first_group).fold(state.next_group(), u64::min);
    let manifest = ClusterBackup { archive_id, time_ms, next_group, partitions, sources, ..Default::default() };
    wire::MetadataBackup { manifest: Some(manifest), metadata: state.encode_without_secrets(), last_groups }
}

/// Has all partitions upload their part, and returns the manifest and the metadata. With `accepts_stale`, a partition
/// that fails is taken from `previous`. With `is_full`, unchanged checkpoints are uploaded too.
pub(super) async fn run(
    router: &Router,
    previous: &ClusterBackup,
    time_ms: u64,
    accepts_stale: bool,
    is_full: bool,
) -> Result<(ClusterBackup, Bytes), Error> {
    let known: BTreeMap<_, _> = previous.partitions.iter().map(|partition| (partition.group, partition)).collect();
    let before = router.metadata.published();
    let listed = snapshot(&before.state, time_ms).manifest.unwrap_or_default().partitions;
    let mut checkpoints = for_each(&before.state, listed, |placement, partition| {
        let known =
            known.get(&partition.group).copied().filter(|known| !is_full && known.recoveries == partition.recoveries);
        upload_checkpoint(router, placement, partition, known).boxed()
    })
    .await;

    if !router.metadata.refresh().await {
        return Err(error(ErrorKind::Overloaded, "the metadata has no quorum"));
    }
    let moment = router.metadata.published();
    let wire::MetadataBackup { manifest, metadata, last_groups } = snapshot(&moment.state, time_ms);
    let mut manifest = manifest.unwrap_or_default();
    let mut results = BTreeMap::new();
    let mut first = Vec::new();
    let mut last = Vec::new();
    for partition in &manifest.partitions {
        if partition.recoveries > 0 && !checkpoints.contains_key(&partition.group) {
            // Its entries alone do not give its state.
            return Err(error(ErrorKind::Overloaded, format!("{} was restored during the backup", partition.name)));
        }
        // A partition that was created since starts from the empty state.
        match checkpoints.remove(&partition.group).unwrap_or_else(|| Ok(partition.clone())) {
            Ok(begun) if last_groups.contains(&begun.group) => last.push(begun),
            Ok(begun) => first.push(begun),
            Err(cause) if accepts_stale => drop(results.insert(partition.group, Err(cause))),
            Err(cause) => return Err(Error { message: format!("{}: {}", partition.name, cause.message), ..cause }),
        }
    }
    // An artifact is written before the job that names it, so its log must end later.
    for begun in [first, last] {
        results.extend(
            for_each(&moment.state, begun, |at, partition| upload_entries(router, at, partition).boxed()).await,
        );
    }
    for partition in &mut manifest.partitions {
        match results.remove(&partition.group) {
            Some(Ok(complete)) => *partition = complete,
            Some(Err(cause)) if !accepts_stale => {
                return Err(Error { message: format!("{}: {}", partition.name, cause.message), ..cause });
            }
            _ => {
                let nothing = || PartitionBackup { time_ms: 0, ..partition.clone() };
                let earlier = known.get(&partition.group).map_or_else(nothing, |known| (*known).clone());
                *partition = PartitionBackup { stale: true, ..earlier };
            }
        }
    }
    Ok((manifest, metadata))
}

/// Runs `step` for the partitions, and returns the results by group.
async fn for_each<'a>(
    state: &'a MetadataState,
    partitions: Vec<PartitionBackup>,
    step: impl Fn(&'a PartitionPlacement, PartitionBackup) -> BoxFuture<'a, Result<PartitionBackup, Error>>,
) -> BTreeMap<u64, Result<PartitionBackup, Error>> {
    let placements: BTreeMap<_, _> =
        state.topics().flat_map(|topic| &topic.partitions).map(|at| (at.group, at)).collect();
    let mut steps = Vec::new();
    for partition in partitions {
        let group = partition.group;
        steps.push(step(placements[&group], partition).map(move |result| (group, result)).boxed());
    }
    stream::iter(steps).buffer_unordered(CONCURRENT_COUNT).collect().await
}

async fn call(
    router: &Router,
    placement: &PartitionPlacement,
    partition: &PartitionBackup,
    step: Step,
) -> Result<BackupPart, Error> {
    let request = wire::ReadBackupRequest {
        group: placement.group,
        step: Some(step),
        needed_index: Some(extents::needed_index(partition)),
    };
    router.call_at_leader::<ReadBackup>(placement, &request).await
}

async fn upload_checkpoint(
    router: &Router,
    placement: &PartitionPlacement,
    partition: PartitionBackup,
    known: Option<&PartitionBackup>,
) -> Result<PartitionBackup, Error> {
    let known = known.and_then(|known| Some((known.checkpoint_index, known.checkpoint.clone()?)));
    let known_index = known.as_ref().map(|(index, _)| *index);
    let upload = wire::CheckpointUpload { known_index, backup_time_ms: partition.time_ms };
    let part = loop {
        let part = call(router, placement, &partition, Step::UploadCheckpoint(upload)).await?;
        if !part.pending {
            break part;
        }
    };
    let checkpoint = part.object.or(known.map(|(_, object)| object));
    Ok(PartitionBackup { checkpoint, checkpoint_index: part.index, ..partition })
}

/// Waits for as long as the partition's uploads succeed, however far behind they are.
async fn upload_entries(
    router: &Router,
    placement: &PartitionPlacement,
    partition: PartitionBackup,
) -> Result<PartitionBackup, Error> {
    let end = call(router, placement, &partition, Step::End(true)).await?.index;
    loop {
        let BackupPart { archived, log_start, .. } =
            call(router, placement, &partition, Step::UploadThrough(end)).await?;
        if archived.is_none() {
            continue;
        }
        if extents::first_index(log_start) > extents::needed_index(&partition) {
            return Err(error(ErrorKind::Overloaded, "it was trimmed during the backup"));
        }
        return Ok(PartitionBackup { index: archived, log_start, ..partition });
    }
}
