//! `arqon archive verify`.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use arqon_admin::format_time;
use arqon_archive::{
    Archive, BackupKey, Connector,
    check::NAMED_COUNT_MAX,
    upkeep::{self, Verified},
};
use arqon_proto::wire::{ArchiveCheck, ClusterBackup, RepairArchiveRequest};
use indicatif::HumanBytes;
use serde_json::json;

use super::status::{check_document, check_summary};
use crate::command::cluster::backup::read_key;
use crate::connect::ConnectControl;
use crate::object_stores::StoreArgs;
use crate::{Failure, output, progress};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Polls that may show no running check, because one response can lack the metadata leader's report.
const IDLE_POLL_COUNT_MAX: u32 = 20;

/// Arguments of `arqon archive verify`.
#[derive(Clone, Debug, clap::Args)]
pub struct VerifyArgs {
    /// An archive, or the target of `arqon cluster backup` [default: the cluster's archive]
    url: Option<String>,
    /// Also check that the key in FILE decrypts the backup
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Also have the cluster check all kept backups, and upload missing or damaged objects again from its disks
    #[arg(long, conflicts_with = "url")]
    repair: bool,
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

pub(super) async fn verify(
    VerifyArgs { url, key_file, repair, mut store, connect, json }: VerifyArgs,
) -> Result<(), Failure> {
    let key = read_key(key_file)?;
    let is_own = url.is_none();
    let mut advice = if is_own {
        ""
    } else {
        "; if a cluster uses this archive, `arqon archive verify --repair` repairs or records losses"
    };
    let url = match url {
        Some(url) => url,
        None => {
            let status = super::fetch_status(&mut connect.control().await?).await?;
            if !status.url.is_empty() && !status.archive.is_some_and(|archive| archive.claimed) {
                let problem = format!("this cluster has no backup in {}; `arqon archive status` says why", status.url);
                return Err(Failure::failed(problem));
            }
            let given = |text: String| Some(text).filter(|text| !text.is_empty());
            (store.endpoint, store.region) =
                (store.endpoint.or(given(status.endpoint)), store.region.or(given(status.region)));
            given(status.url).ok_or_else(|| Failure::failed("the cluster has no archive; give the URL of a backup"))?
        }
    };
    let stores = store.stores();
    let archive = Archive::new(stores.open(&url)?);
    let mut verified = BTreeMap::<u64, Verified>::new();
    let (mut backup, mut problems) = read_newest(&archive, &stores, key.as_ref(), &mut verified).await?;
    let mut check = None;
    let damaged = verified.values().flat_map(|it| it.damaged.iter().cloned());
    let suspects = backup.metadata.iter().map(|it| it.name.clone()).chain(damaged).take(NAMED_COUNT_MAX).collect();
    if repair {
        let check = check.insert(run_check(&connect, suspects).await?);
        verified.retain(|_, it| it.problems.is_empty());
        (backup, problems) = read_newest(&archive, &stores, key.as_ref(), &mut verified).await?;
        problems.retain(|problem| !check.lost.iter().any(|lost| problem.contains(&lost.name)));
        problems.extend(check.lost.iter().map(|lost| lost.problem.clone()));
    } else if is_own && !problems.is_empty() && has_loss(&archive, &backup, &verified).await {
        // Like a read that meets a loss, this starts a check, whose result reaches the status and the alert.
        match run_check(&connect, suspects).await {
            Ok(result) => {
                check = Some(result);
                advice = "; `arqon archive status` lists the objects that the cluster could not repair";
            }
            Err(cause) => eprintln!("warning: `arqon archive status` may not show these problems: {cause}"),
        }
    }
    let (object_count, size) =
        verified.values().fold((0_u64, 0_u64), |sum, it| (sum.0 + it.object_count, sum.1 + it.size));
    if json {
        output::json(&json!({
            "url": archive.url(),
            "backup": { "number": backup.number, "time_ms": backup.time_ms },
            "encrypted": backup.encrypted,
            "objects": object_count,
            "bytes": size,
            "problems": problems,
            "check": check.as_ref().map(check_document),
        }))?;
    } else {
        problems.iter().try_for_each(output::line)?;
        if let Some(check) = &check {
            output::line(format_args!("all kept backups: {}", check_summary(check)))?;
        }
        let time = format_time(backup.time_ms);
        let objects = output::counted(object_count, "intact object");
        output::line(format_args!(
            "backup {} of {time} in {}: {objects}, {}",
            backup.number,
            archive.url(),
            HumanBytes(size)
        ))?;
    }
    match problems.len() {
        0 => Ok(()),
        count => Err(Failure::failed(format!("the backup has {}{advice}", output::counted(count, "problem")))),
    }
}

/// Reads the newest backup, except for the groups that are in `verified` already. Returns it and its problems.
async fn read_newest(
    archive: &Archive,
    stores: &dyn Connector,
    key: Option<&BackupKey>,
    verified: &mut BTreeMap<u64, Verified>,
) -> Result<(ClusterBackup, Vec<String>), Failure> {
    let backup = archive.backup_before(u64::MAX).await?;
    let archive = archive.with_sources(stores, &backup.sources)?;
    let metadata = match key {
        Some(key) => archive.metadata(&backup, Some(key)).await,
        None => archive.get(&backup.metadata.clone().unwrap_or_default()).await,
    };
    let mut problems = Vec::from_iter(metadata.err().map(|error| format!("the metadata: {error}")));
    problems.extend((key.is_some() && !backup.encrypted).then(|| "the metadata is not encrypted".to_owned()));
    let unread = Vec::from_iter(backup.partitions.iter().filter(|it| !verified.contains_key(&it.group)));
    let bar = progress::bar(unread.len() as u64, "partitions");
    for partition in unread {
        let found = upkeep::verify(&archive, partition).await?;
        problems.extend(found.problems.iter().map(|problem| format!("{}: {problem}", partition.name)));
        verified.insert(partition.group, found);
        bar.inc(1);
    }
    bar.finish_and_clear();
    Ok((backup, problems))
}

/// Whether an object is missing or damaged, as opposed to a key that does not decrypt the metadata.
async fn has_loss(archive: &Archive, backup: &ClusterBackup, verified: &BTreeMap<u64, Verified>) -> bool {
    verified.values().any(|it| !it.problems.is_empty())
        || archive.get(&backup.metadata.clone().unwrap_or_default()).await.is_err_and(|error| error.is_loss())
}

/// Has the cluster check and repair its archive, and waits for the result.
async fn run_check(connect: &ConnectControl, suspects: Vec<String>) -> Result<ArchiveCheck, Failure> {
    let mut control = connect.control().await?;
    let request = control.request(RepairArchiveRequest { suspects });
    let started = control.client().repair_archive(request).await?;
    let mut idle_count = 0;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let status = super::fetch_status(&mut control).await?;
        if let Some(check) = status.check.filter(|check| check.time_ms >= started.get_ref().time_ms) {
            return Ok(check);
        }
        idle_count += u32::from(!status.checking);
        if idle_count > IDLE_POLL_COUNT_MAX {
            return Err(Failure::failed("the cluster has not completed the check; `arqon archive status` says why"));
        }
    }
}
