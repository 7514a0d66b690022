//! `arqon archive verify`.

use std::path::PathBuf;

use arqon_admin::format_time;
use arqon_archive::{Archive, Connector, upkeep};
use indicatif::HumanBytes;
use serde_json::json;

use crate::command::cluster::backup::read_key;
use crate::connect::ConnectControl;
use crate::object_stores::StoreArgs;
use crate::{Failure, output, progress};

/// Arguments of `arqon archive verify`.
#[derive(Clone, Debug, clap::Args)]
pub struct VerifyArgs {
    /// An archive, or the target of `arqon cluster backup` [default: the cluster's archive]
    url: Option<String>,
    /// Also check that the key in FILE decrypts the backup
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    #[command(flatten)]
    store: StoreArgs,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

pub(super) async fn verify(VerifyArgs { url, key_file, mut store, connect, json }: VerifyArgs) -> Result<(), Failure> {
    let key = read_key(key_file)?;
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
    let backup = archive.backup_before(u64::MAX).await?;
    let archive = archive.with_sources(&stores, &backup.sources)?;
    let metadata = match &key {
        Some(key) => archive.metadata(&backup, Some(key)).await,
        None => archive.get(&backup.metadata.clone().unwrap_or_default()).await,
    };
    let mut problems = Vec::from_iter(metadata.err().map(|error| format!("the metadata: {error}")));
    problems.extend((key.is_some() && !backup.encrypted).then(|| "the metadata is not encrypted".to_owned()));
    let (bar, mut object_count, mut size) = (progress::bar(backup.partitions.len() as u64, "partitions"), 0, 0);
    for partition in &backup.partitions {
        let verified = upkeep::verify(&archive, partition).await?;
        problems.extend(verified.problems.iter().map(|problem| format!("{}: {problem}", partition.name)));
        (object_count, size) = (object_count + verified.object_count, size + verified.size);
        bar.inc(1);
    }
    bar.finish_and_clear();
    if json {
        output::json(&json!({
            "url": archive.url(),
            "backup": { "number": backup.number, "time_ms": backup.time_ms },
            "encrypted": backup.encrypted,
            "objects": object_count,
            "bytes": size,
            "problems": problems,
        }))?;
    } else {
        problems.iter().try_for_each(output::line)?;
        let (time, objects) = (format_time(backup.time_ms), output::counted(object_count, "intact object"));
        output::line(format_args!(
            "backup {} of {time} in {}: {objects}, {}",
            backup.number,
            archive.url(),
            HumanBytes(size)
        ))?;
    }
    match problems.len() {
        0 => Ok(()),
        count => Err(Failure::failed(format!("the backup has {}", output::counted(count, "problem")))),
    }
}
