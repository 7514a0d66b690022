//! `arqon cluster backup`: copies the whole cluster through the control plane, in the order of a continuous backup.

use std::collections::BTreeMap;
use std::path::PathBuf;

use arqon_admin::{Control, format_time};
use arqon_archive::extents::{self, OBJECT_SIZE};
use arqon_archive::{Archive, BackupKey, Connector, Encoded, ErrorKind, upkeep};
use arqon_proto::wire::{self, BackupPart, PartitionBackup, read_backup_request::Step};
use arqon_proto::{Batch, limits};
use bytes::BytesMut;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use indicatif::HumanBytes;
use ring::digest;
use serde_json::json;

use super::CommonArgs;
use crate::object_stores::StoreArgs;
use crate::{Failure, output, progress};

/// Partitions that are copied at a time.
const CONCURRENT_COUNT: usize = 8;

/// Arguments of `arqon cluster backup`.
#[derive(Clone, Debug, clap::Args)]
pub struct BackupArgs {
    /// An unused s3://BUCKET/PREFIX, or a directory on this machine; an unfinished backup there is resumed
    #[arg(long, value_name = "URL")]
    to: String,
    /// Encrypt the cluster's metadata with the key in FILE, which has at least 32 random bytes
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Have the store encrypt all objects with this KMS key (SSE-KMS)
    #[arg(long, value_name = "KEY")]
    kms_key_id: Option<String>,
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    common: CommonArgs,
}

/// Reads the key in the file that `--key-file` names.
pub(crate) fn read_key(key_file: Option<PathBuf>) -> Result<Option<BackupKey>, Failure> {
    let key = arqon_spine::Archive { key_file, ..Default::default() }.key();
    key.map_err(|error| Failure::failed(error.problem).at("--key-file"))
}

/// Writes a backup. It is complete only once its manifest is stored, which comes last.
///
/// # Errors
/// The target is in use, a partition is unavailable, or the control plane or the store failed.
pub async fn backup(args: BackupArgs) -> Result<(), Failure> {
    crate::files::restrict_new_files();
    let mut stores = args.store.stores();
    stores.settings.kms_key_id = args.kms_key_id;
    let key = read_key(args.key_file)?;
    let archive = Archive::new(stores.open(&args.to)?);
    let copier = Copier { control: (*args.common.connect.control().await?).clone(), archive };
    let listed = copier.metadata().await?.manifest.unwrap_or_default();
    let archive_id = rand::random::<u64>().max(1);
    let is_resumed = claim(&copier.archive, &listed.cluster).await?;
    let checkpoints = stream::iter(listed.partitions).map(|partition| copier.copy_checkpoint(partition));
    let checkpoints = checkpoints.buffer_unordered(CONCURRENT_COUNT).map_ok(|partition| (partition.group, partition));
    let mut checkpoints: BTreeMap<_, _> = checkpoints.try_collect().await?;

    let wire::MetadataBackup { manifest, metadata, last_groups } = copier.metadata().await?;
    let mut manifest =
        wire::ClusterBackup { number: 1, archive_id, sources: Vec::new(), ..manifest.unwrap_or_default() };
    let begun =
        manifest.partitions.drain(..).map(|partition| checkpoints.remove(&partition.group).unwrap_or(partition));
    let (last, first): (Vec<_>, Vec<_>) = begun.partition(|partition| last_groups.contains(&partition.group));
    let mut ends = Vec::new();
    for partitions in [first, last] {
        let end = async |partition: PartitionBackup| {
            Ok::<_, Failure>((copier.read(&partition, Step::End(true)).await?.index, partition))
        };
        ends.extend(stream::iter(partitions).map(end).buffered(CONCURRENT_COUNT).try_collect::<Vec<_>>().await?);
    }
    let bar = progress::bar(ends.len() as u64, "partitions");
    let copies = stream::iter(ends).map(|(end, partition)| copier.copy_entries(partition, end));
    manifest.partitions = copies.buffer_unordered(CONCURRENT_COUNT).inspect(|_| bar.inc(1)).try_collect().await?;
    bar.finish_and_clear();
    manifest.time_ms = listed.time_ms;
    copier.archive.put_backup(&mut manifest, metadata, key.as_ref(), None).await?;
    if is_resumed && let Err(error) = upkeep::sweep(&copier.archive, 0, &|| true).await {
        eprintln!("warning: unused objects of the earlier attempt remain: {error}");
    }

    let url = copier.archive.url();
    let count = manifest.partitions.len();
    let size_of = |object: &Option<wire::ArchiveObject>| object.as_ref().map_or(0, |object| object.size);
    let entries = manifest.partitions.iter().flat_map(|it| &it.index).map(|index| extents::size(&index.extents));
    let checkpoints = manifest.partitions.iter().map(|it| size_of(&it.checkpoint));
    let size = entries.chain(checkpoints).sum::<u64>() + size_of(&manifest.metadata);
    if args.common.json {
        let encrypted = manifest.encrypted;
        return output::json(
            &json!({ "url": url, "time_ms": manifest.time_ms, "partitions": count, "bytes": size, "encrypted": encrypted }),
        );
    }
    let partitions = output::counted(count, "partition");
    let time = format_time(manifest.time_ms);
    output::line(format_args!("backed up {partitions} ({}) to {url}, as of {time}", HumanBytes(size)))
}

/// Claims the target, and returns whether it holds an unfinished backup of this cluster. Attempts cannot damage each
/// other: objects are named after their content, and only one attempt can write the manifest.
async fn claim(archive: &Archive, cluster: &str) -> Result<bool, Failure> {
    let in_use = || {
        let url = archive.url();
        Failure::failed(format!(
            "--to: {url} already holds an archive or another backup; choose an unused URL, or empty it"
        ))
    };
    if archive.newest_number().await?.is_some() {
        return Err(in_use());
    }
    let hash = digest::digest(&digest::SHA256, format!("backup of {cluster}").as_bytes());
    let owner = u64::from_le_bytes(hash.as_ref().first_chunk().copied().unwrap_or_default());
    let claimed = match archive.check_owner(owner).await {
        Err(error) if error.kind == ErrorKind::Missing => archive.claim(owner).await.map(|()| false),
        checked => checked.map(|()| true),
    };
    claimed.map_err(|error| if error.kind == ErrorKind::Invalid { in_use() } else { error.into() })
}

struct Copier {
    control: Control,
    archive: Archive,
}

impl Copier {
    async fn metadata(&self) -> Result<wire::MetadataBackup, Failure> {
        let mut client = self.control.clone().client().clone().max_decoding_message_size(limits::SNAPSHOT_SIZE_MAX);
        let request = self.control.request(wire::BackUpMetadataRequest {});
        Ok(client.back_up_metadata(request).await?.into_inner())
    }

    async fn read(&self, partition: &PartitionBackup, step: Step) -> Result<BackupPart, Failure> {
        let mut client = self.control.clone().client().clone().max_decoding_message_size(limits::FRAME_SIZE_MAX);
        let needed_index = Some(extents::needed_index(partition));
        let request =
            self.control.request(wire::ReadBackupRequest { group: partition.group, step: Some(step), needed_index });
        Ok(client.read_backup(request).await.map_err(|status| Failure::from(status).at(&partition.name))?.into_inner())
    }

    async fn copy_checkpoint(&self, partition: PartitionBackup) -> Result<PartitionBackup, Failure> {
        let mut bytes = BytesMut::new();
        let mut index = 0;
        loop {
            let part = self
                .read(&partition, Step::Checkpoint(wire::CheckpointPart { index, position: bytes.len() as u64 }))
                .await?;
            bytes.extend_from_slice(&part.data);
            index = part.index;
            if bytes.len() as u64 >= part.size {
                let checkpoint = Some(self.archive.put_checkpoint(partition.group, index, bytes.freeze()).await?);
                return Ok(PartitionBackup { checkpoint, checkpoint_index: index, ..partition });
            }
        }
    }

    /// Copies the retained entries through `last`.
    async fn copy_entries(&self, mut partition: PartitionBackup, last: u64) -> Result<PartitionBackup, Failure> {
        let needed_index = extents::needed_index(&partition);
        let mut copied = Vec::new();
        let mut entries = Vec::new();
        let mut size = 0;
        let mut first = 0;
        while first <= last {
            let BackupPart { mut data, log_start, .. } =
                self.read(&partition, Step::Entries(wire::EntryRange { first, last })).await?;
            if extents::first_index(log_start) > first {
                // Retention has passed the copy, so what was copied so far has expired too.
                (copied, entries, size, first) = (Vec::new(), Vec::new(), 0, extents::first_index(log_start));
                partition.log_start = log_start;
                if first > needed_index {
                    let problem = "retention deleted new events before they were copied; raise it, or use an archive";
                    return Err(Failure::failed(problem).at(&partition.name));
                }
                continue;
            }
            size += data.len();
            while !data.is_empty() {
                let entry = Batch::split_from(&mut data).map_err(|error| Failure::failed(error).at(&partition.name))?;
                first = entry.header.index.0 + 1;
                entries.push(entry);
            }
            if size >= OBJECT_SIZE || first > last {
                let object = Vec::from_iter(Encoded::new(partition.group, &std::mem::take(&mut entries)));
                (copied, size) = (self.archive.append(partition.group, copied, &object).await?, 0);
            }
        }
        let next_offset =
            copied.last().map_or(partition.log_start.map_or(0, |start| start.offset), |last| last.next_offset);
        let index = wire::ArchiveIndex { extents: copied, next_index: first, next_offset, ..Default::default() };
        Ok(PartitionBackup { index: Some(index), ..partition })
    }
}
