//! `arqon artifact get`.

use std::path::PathBuf;

use arqon_sdk::{Artifact, Client};

use super::parse_name;
use crate::connect::Connect;
use crate::signals::StopSignals;
use crate::{Failure, output};

/// Arguments of `arqon artifact get`.
#[derive(Clone, Debug, clap::Args)]
pub struct GetArgs {
    /// Artifact name, as printed by `arqon artifact put`
    #[arg(value_parser = parse_name)]
    artifact: Artifact,
    /// Write to FILE instead of standard output
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    #[command(flatten)]
    connect: Connect,
}

/// Downloads one artifact.
///
/// # Errors
/// It is missing or corrupt, the file cannot be written, or the cluster is unreachable or rejects the request.
pub async fn get(args: GetArgs) -> Result<(), Failure> {
    let mut signals = StopSignals::listen()?;
    let client = args.connect.client().await?;
    let get = async {
        match &args.out {
            Some(file) => Ok(client.get_artifact(&args.artifact, file, &|_, _| {}).await?),
            None => to_output(&client, &args.artifact).await,
        }
    };
    tokio::select! {
        got = get => got,
        () = signals.wait() => Err(Failure::failed("stopped by a signal; the download is incomplete")),
    }
}

async fn to_output(client: &Client, artifact: &Artifact) -> Result<(), Failure> {
    let mut reader = client.artifact_reader(artifact).await?;
    while let Some(bytes) = reader.next().await? {
        output::bytes(bytes).await?;
    }
    Ok(())
}
