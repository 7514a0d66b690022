//! `arqon shield`.

use arqon_shield::{Config, Shield};
use serde_json::json;

use crate::logging::LogArgs;
use crate::role::ConfigArgs;
use crate::signals::StopSignals;
use crate::{Failure, logging, output};

/// Runs a Shield until SIGINT or SIGTERM.
///
/// # Errors
/// The configuration is invalid, the Shield cannot start, or one of its background tasks has died.
pub async fn shield(args: ConfigArgs, log: LogArgs) -> Result<(), Failure> {
    let config = Config::load(&args.config).map_err(|error| args.failed(error))?;
    logging::start(log, "info", false);
    let mut signals = StopSignals::listen()?;
    let mut shield = Shield::start(config).await.map_err(Failure::failed)?;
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
