//! `arqon artifact put`.

use std::path::{Path, PathBuf};

use arqon_sdk::{Artifact, Client};
use serde_json::json;
use tokio::io::AsyncReadExt;

use crate::command::work::attach_to_result_if_in_job;
use crate::connect::Connect;
use crate::signals::StopSignals;
use crate::{Failure, output};

/// The bytes per read.
const READ_SIZE: usize = 256 << 10;

/// Arguments of `arqon artifact put`.
#[derive(Clone, Debug, clap::Args)]
pub struct PutArgs {
    /// Topic of the jobs that will reference the artifact
    topic: String,
    /// File to upload, or - for standard input
    file: PathBuf,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Uploads one artifact.
///
/// # Errors
/// The content cannot be read, or the cluster is unreachable or rejects the request. No artifact is created then.
pub async fn put(args: PutArgs) -> Result<(), Failure> {
    let mut signals = StopSignals::listen()?;
    let client = args.connect.client().await?;
    let put = async {
        match args.file == Path::new("-") {
            true => from_input(&client, &args.topic).await,
            false => Ok(client.put_artifact(&args.topic, &args.file, &|_| {}).await?),
        }
    };
    let artifact = tokio::select! {
        artifact = put => artifact?,
        () = signals.wait() => return Err(Failure::failed("stopped by a signal; no artifact was created")),
    };
    attach_to_result_if_in_job(&artifact)?;
    if args.json {
        let name = artifact.to_string();
        let digest = artifact.sha256();
        return output::json(&json!({ "artifact": name, "sha256": digest, "time_ms": artifact.time_ms }));
    }
    output::line(artifact)
}

async fn from_input(client: &Client, topic: &str) -> Result<Artifact, Failure> {
    let mut writer = client.artifact_writer(topic).await?;
    let mut input = tokio::io::stdin();
    let mut bytes = vec![0; READ_SIZE];
    loop {
        let size = input.read(&mut bytes).await;
        match size.map_err(|error| Failure::failed(error).at("standard input"))? {
            0 => return Ok(writer.finish().await?),
            size => writer.write(&bytes[..size]).await?,
        }
    }
}
