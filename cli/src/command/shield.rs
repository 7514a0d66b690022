//! `arqon shield`.

mod copy;

use std::path::{Path, PathBuf};
use std::time::Duration;

use arqon_shield::{Config, Shield, StartError};
use serde_json::json;

use crate::logging::LogArgs;
use crate::role::ConfigArgs;
use crate::signals::StopSignals;
use crate::{Failure, logging, output};

const COPY_INTERVAL: Duration = Duration::from_secs(1);

/// Arguments of `arqon shield`.
#[derive(Clone, Debug, clap::Args)]
pub struct ShieldArgs {
    #[command(flatten)]
    file: ConfigArgs,
    /// Validate the configuration and the files that it names, then exit
    #[arg(long)]
    check: bool,
    /// Instead of running a Shield, copy the configuration and the files that it names to DIR, readable by all users
    /// who can reach DIR
    #[arg(long, value_name = "DIR", conflicts_with = "check")]
    copy_to: Option<PathBuf>,
    /// With --copy-to: keep the copies up to date
    #[arg(long, requires = "copy_to")]
    watch: bool,
}

/// Copies the files every second, until SIGINT or SIGTERM.
async fn keep_copies(config: &Path, target: &Path) -> Result<(), Failure> {
    let mut signals = StopSignals::listen()?;
    loop {
        if let Err(error) = copy::copy(config, target) {
            tracing::warn!(%error, "cannot copy the Shield's files; it keeps the earlier ones");
        }
        if tokio::time::timeout(COPY_INTERVAL, signals.wait()).await.is_ok() {
            return Ok(());
        }
    }
}

/// Runs a Shield until SIGINT or SIGTERM.
///
/// # Errors
/// The configuration is invalid, the Shield cannot start, or one of its background tasks has died.
pub async fn shield(ShieldArgs { file: args, check, copy_to, watch }: ShieldArgs, log: LogArgs) -> Result<(), Failure> {
    logging::start(log, "info", false);
    match copy_to {
        Some(target) if watch => return keep_copies(&args.config, &target).await,
        Some(target) => {
            let failed = |error| args.failed(format!("cannot copy it to {}: {error}", target.display()));
            return copy::copy(&args.config, &target).map_err(failed);
        }
        None => {}
    }
    let config = Config::load(&args.config).map_err(|error| args.failed(error))?;
    if check {
        Shield::check(&config).map_err(|error| args.failed(error))?;
        return args.report_valid();
    }
    let mut signals = StopSignals::listen()?;
    let mut shield = Shield::start(config).await.map_err(|error| match error {
        StartError::Config(error) => args.failed(error),
        error => Failure::failed(error),
    })?;
    let scheme = if shield.is_secure() { "wss" } else { "ws" };
    let url = format!("{scheme}://{}/v1/ws", shield.address());
    output::json(&json!({ "ready": true, "shield": url, "admin": shield.admin_address().to_string() }))?;
    tokio::select! {
        () = signals.wait() => {}
        reason = shield.failed() => {
            tracing::error!(reason, "the Shield is exiting after a fatal error");
            return Err(Failure::failed(reason));
        }
    }
    tracing::info!("stopping the Shield");
    shield.shutdown().await;
    Ok(())
}
