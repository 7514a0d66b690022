//! `arqon operator http` and `arqon operator grpc`.

use std::{net::SocketAddr, time::Duration};

use arqon_operators::{ExitSignals, GrpcShim, GrpcShimConfig, HttpShim, HttpShimConfig, Metrics, ShimConfig};
use arqon_sdk::warn_if_public;
use serde_json::json;
use tokio::time::timeout;

use crate::logging::LogArgs;
use crate::role::ConfigArgs;
use crate::{Failure, logging, output};

/// A shim that is not ready after this time prints why, so that a script waiting for its first line can continue.
const NOT_READY_DELAY: Duration = Duration::from_secs(3);

/// Runs the HTTP shim until a signal stops it.
///
/// # Errors
/// The configuration is invalid, or the cluster rejects the operator.
pub async fn http(args: ConfigArgs, log: LogArgs) -> Result<(), Failure> {
    let (config, extra) = HttpShimConfig::load_with_extra(&args.config).map_err(|error| args.failed(error))?;
    let (signals, operator) = start(&config, &args, log)?;
    let shim = HttpShim::bind_with_extra(config, extra).await.map_err(|error| start_failure(&args, error))?;
    let report = report_readiness(operator, shim.admin_address(), shim.metrics());
    let mut reported = Ok(());
    shim.run(async { reported = wait_for_stop(signals, report).await }).await.map_err(Failure::failed)?;
    reported
}

/// Runs the gRPC shim until a signal stops it.
///
/// # Errors
/// As [`http`], or the service does not have the configured method.
pub async fn grpc(args: ConfigArgs, log: LogArgs) -> Result<(), Failure> {
    let (config, extra) = GrpcShimConfig::load_with_extra(&args.config).map_err(|error| args.failed(error))?;
    let (signals, operator) = start(&config, &args, log)?;
    let shim = GrpcShim::bind_with_extra(config, extra).await.map_err(|error| start_failure(&args, error))?;
    let report = report_readiness(operator, shim.admin_address(), shim.metrics());
    let mut reported = Ok(());
    shim.run(async { reported = wait_for_stop(signals, report).await }).await.map_err(Failure::failed)?;
    reported
}

/// Sets up logging and signals for a shim, and returns the operator's ID.
fn start(config: &ShimConfig, args: &ConfigArgs, log: LogArgs) -> Result<(ExitSignals, String), Failure> {
    logging::start(log, "info", false);
    if config.token.is_some() {
        warn_if_public(&args.config);
    }
    Ok((ExitSignals::listen().map_err(Failure::failed)?, config.operator_id.clone()))
}

fn start_failure(args: &ConfigArgs, error: arqon_operators::Error) -> Failure {
    match error {
        arqon_operators::Error::Config(error) => args.failed(error),
        error => Failure::failed(error),
    }
}

/// Waits for a signal, or for `report` to fail. Either way the shim then shuts down in order, since a pulse may have begun.
async fn wait_for_stop(
    mut signals: ExitSignals,
    report: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    tokio::select! {
        () = signals.wait() => Ok(()),
        Err(failure) = report => Err(failure),
    }
}

/// Prints `"ready":true` once the shim takes jobs.
async fn report_readiness(operator: String, admin: Option<SocketAddr>, metrics: Metrics) -> Result<(), Failure> {
    let admin = admin.map(|address| address.to_string());
    let ready = json!({ "ready": true, "operator": operator, "admin": admin });
    let _is_ready = timeout(NOT_READY_DELAY, metrics.wait_ready()).await;
    let Some(reason) = metrics.not_ready() else { return output::json(&ready) };
    output::json(&json!({ "ready": false, "operator": operator, "admin": admin, "reason": reason }))?;
    metrics.wait_ready().await;
    // A script may have read the first line and closed the pipe, which is no reason to stop.
    let _is_printed = output::json(&ready);
    Ok(())
}
