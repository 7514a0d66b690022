//! `arqon cluster restore`: prepares a new node's data directory from a backup.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use arqon_admin::{format_time, parse_past_time};
use arqon_proto::wire::{ClusterBackup, PartitionBackup};
use arqon_spine::{Config, IfStale, RestoreSource};
use serde_json::{Value, json};

use crate::object_stores::Stores;
use crate::{Failure, output};

const REVOCATIONS: &str = "tokens that were revoked after the backup work again; revoke them again, and repeat later stops \
                           and policy changes too";
const HOLD: &str = "nothing in the restored topics expires by age until you run `arqon cluster release-retention`";
const OTHER_TENANTS: &str = "the revocations of other tenants are not restored; give this cluster its own [auth] keys";
const EXPIRY: &str = "if the old cluster still runs, it deletes this backup's objects after its archive.backup_retention_ms; \
                      raise that, or stop the old cluster, until the new one has copied them";

/// Arguments of `arqon cluster restore`.
#[derive(Clone, Debug, clap::Args)]
pub struct RestoreArgs {
    /// The old cluster's archive, or the target of `arqon cluster backup`; it is only read
    #[arg(long, value_name = "URL")]
    from: String,
    /// Configuration file of the new node; its [archive] section must have an unused URL
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// Id of the new node, if the file has none: a number, or a pod name such as arqon-0, which is node 1
    #[arg(long, value_name = "ID", env = "ARQON_NODE", value_parser = crate::command::node::id::parse)]
    node: Option<u64>,
    /// Restore the last backup before TIME, e.g. 20m or 2031-05-01T12:00:00Z [default: the newest]
    #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
    before: Option<SystemTime>,
    /// What to do if that backup has partitions that were unavailable when it was taken [default: fail]
    #[arg(long, value_name = "CHOICE")]
    if_stale: Option<StaleChoice>,
    /// The key that the backup was encrypted with [default: archive.key_file of the configuration]
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Restore only this tenant, and copy its events to the new archive at once [default: all]
    #[arg(long, value_name = "TENANT")]
    tenant: Option<String>,
    /// Restore a backup that has lost objects; their events cannot be read
    #[arg(long)]
    allow_missing: bool,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum StaleChoice {
    /// Restore the last consistent backup instead
    Earlier,
    /// Restore it; results and derived events may be missing or repeated
    Accept,
}

/// Restores one node.
///
/// # Errors
/// The configuration or the backup is unusable, or the data directory or the new archive is in use.
pub async fn restore(args: RestoreArgs) -> Result<(), Failure> {
    crate::files::restrict_new_files();
    let since_epoch = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    let key = super::backup::read_key(args.key_file)?;
    let before_ms = args.before.map_or(u64::MAX, since_epoch);
    let if_stale = match args.if_stale {
        None => IfStale::Refuse,
        Some(StaleChoice::Earlier) => IfStale::Earlier,
        Some(StaleChoice::Accept) => IfStale::Accept,
    };
    let source = RestoreSource {
        url: args.from,
        before_ms,
        if_stale,
        key,
        tenant: args.tenant,
        allows_missing: args.allow_missing,
    };
    let mut restored = restore_node(&args.config, args.node, source).await?;
    if args.before.is_some() {
        restored.restored.get_or_insert_default().warnings.push(EXPIRY.to_owned());
    }
    if args.json {
        return output::json(&document(&restored));
    }
    show(&restored)?;
    output::line(match restored.restored.unwrap_or_default().nodes.len() {
        1 => "the node is restored; start it",
        _ => "this node is restored; run the same command for every other node, then start them all",
    })
}

pub(crate) async fn restore_node(
    file: &Path,
    node: Option<u64>,
    source: RestoreSource,
) -> Result<ClusterBackup, Failure> {
    let config = Config::load_as(file, node).map_err(|error| Failure::failed(error).at(file.display()))?;
    let stores = Stores::for_command(config.archive.clone().unwrap_or_default());
    arqon_spine::restore(&config, source, &stores).await.map_err(Failure::failed)
}

fn offsets(partition: &PartitionBackup) -> (u64, u64) {
    (partition.log_start.map_or(0, |start| start.offset), partition.index.as_ref().map_or(0, |index| index.next_offset))
}

fn warnings(restored: &ClusterBackup) -> Vec<&str> {
    let others = restored.restored.as_ref().filter(|record| !record.tenant.is_empty()).map(|_| OTHER_TENANTS);
    restored
        .restored
        .iter()
        .flat_map(|record| &record.warnings)
        .map(String::as_str)
        .chain([REVOCATIONS, HOLD])
        .chain(others)
        .collect()
}

pub(crate) fn document(restored: &ClusterBackup) -> Value {
    let record = restored.restored.clone().unwrap_or_default();
    let partition = |partition: &PartitionBackup| {
        let (start, end) = offsets(partition);
        json!({ "partition": partition.name, "start": start, "end": end, "time_ms": partition.time_ms })
    };
    json!({
        "from": restored.sources.first(),
        "backup": { "number": record.backup_number, "time_ms": record.backup_time_ms },
        "nodes": record.nodes,
        "tenant": (!record.tenant.is_empty()).then_some(&record.tenant),
        "partitions": Vec::from_iter(restored.partitions.iter().map(partition)),
        "warnings": warnings(restored),
    })
}

pub(crate) fn show(restored: &ClusterBackup) -> Result<(), Failure> {
    let record = restored.restored.clone().unwrap_or_default();
    let source = restored.sources.first().map_or("", String::as_str);
    output::line(format_args!(
        "restored backup {} of {} from {source}",
        record.backup_number,
        format_time(record.backup_time_ms)
    ))?;
    let row = |partition: &PartitionBackup| {
        let (start, end) = offsets(partition);
        let time = if partition.time_ms == 0 { "nothing".to_owned() } else { format_time(partition.time_ms) };
        vec![partition.name.clone(), start.to_string(), end.to_string(), time]
    };
    output::table(
        &["PARTITION", "START", "END", "RESTORED UP TO"],
        &Vec::from_iter(restored.partitions.iter().map(row)),
    )?;
    warnings(restored).into_iter().try_for_each(|warning| output::line(format_args!("warning: {warning}")))
}
