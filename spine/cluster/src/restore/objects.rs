//! Checks that the store still has the objects of the restored events.

use std::collections::BTreeMap;

use arqon_archive::{Archive, Error, ErrorKind, extents::object_of, upkeep};
use arqon_proto::wire::PartitionBackup;
use futures_util::stream::{self, StreamExt, TryStreamExt};

use super::{CONCURRENT_COUNT, RestoreError, failed};

/// Returns a warning for each partition that has lost objects. Unless `allows_missing`, any loss is an error.
pub(super) async fn check(
    archive: &Archive,
    partitions: &[PartitionBackup],
    allows_missing: bool,
) -> Result<Vec<String>, RestoreError> {
    let checks: Vec<_> = partitions.iter().map(|partition| loss(archive, partition)).collect();
    let losses: Vec<_> = stream::iter(checks).buffered(CONCURRENT_COUNT).try_collect().await?;
    let losses: Vec<_> = losses.into_iter().flatten().collect();
    match losses.first() {
        Some(first) if !allows_missing => Err(failed(format_args!(
            "the backup has lost objects of {} of its partitions; {first}. Put them back, choose another backup, or \
             restore the rest with --allow-missing",
            losses.len()
        ))),
        _ => Ok(losses),
    }
}

async fn loss(archive: &Archive, partition: &PartitionBackup) -> Result<Option<String>, Error> {
    let is_loss = |cause: &Error| matches!(cause.kind, ErrorKind::Missing | ErrorKind::Damaged);
    let extents = match upkeep::retained_extents(archive, partition).await {
        Err(cause) if is_loss(&cause) => {
            return Ok(Some(format!("{} lacks a part of its index: {cause}", partition.name)));
        }
        extents => extents?,
    };
    let listed = archive.partition_objects(partition.group).await?;
    let sizes: BTreeMap<_, _> = listed.into_iter().map(|object| (object.name, object.size)).collect();
    let mut count = 0;
    let mut first = None;
    for extent in &extents {
        let object = object_of(extent);
        if sizes.get(&object.name) == Some(&object.size) {
            continue;
        }
        match archive.confirm(object).await {
            Err(cause) if is_loss(&cause) => {
                count += extent.next_offset - extent.first_offset;
                first.get_or_insert((extent.first_offset, cause));
            }
            confirmed => confirmed?,
        }
    }
    Ok(first.map(|(offset, cause)| {
        format!("{} lacks {count} events, starting at offset {offset}: {cause}", partition.name)
    }))
}
