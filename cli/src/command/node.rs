//! `arqon node`.

pub(super) mod id;
mod restart;

use crate::object_stores::Stores;
use std::cell::Cell;
use std::future;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arqon_sdk::warn_if_public;
use arqon_spine::{Config, Extensions, Node, StartError};
use serde_json::json;

use self::restart::Backoff;
use crate::logging::LogArgs;
use crate::otlp::Collector;
use crate::policy_engine::Overseer;
use crate::providers::HttpProviders;
use crate::role::ConfigArgs;
use crate::signals::StopSignals;
use crate::version::{self, VERSION};
use crate::{Failure, logging, output};

/// How long a node waits for its cluster before it logs a warning. It keeps waiting after that.
const NOT_READY_WARNING_DELAY: Duration = Duration::from_secs(30);
const READY_POLL_INTERVAL: Duration = Duration::from_millis(25);

/// Arguments of `arqon node`.
#[derive(Clone, Debug, clap::Args)]
pub struct NodeArgs {
    #[command(flatten)]
    file: ConfigArgs,
    /// Node id, if the file has none: a number, or a pod name such as arqon-0, which is node 1
    #[arg(long, value_name = "ID", env = "ARQON_NODE", value_parser = id::parse)]
    node: Option<u64>,
    /// Availability zone or rack, if the file has none; a list such as a,b,c names those of nodes 1, 2 and 3
    #[arg(long, value_name = "ZONE", env = "ARQON_ZONE")]
    zone: Option<String>,
    /// Validate the configuration and the files that it names, then exit
    #[arg(long)]
    check: bool,
}

impl NodeArgs {
    fn load(&self) -> Result<Config, Failure> {
        let mut config = Config::load_as(&self.file.config, self.node).map_err(|error| self.file.failed(error))?;
        let Some(zones) = self.zone.as_deref() else { return Ok(config) };
        let invalid = |problem: String| Failure::usage(problem).at("--zone or ARQON_ZONE");
        if zones.is_empty() {
            let problem = "is empty; on Kubernetes, give the pod the label in nodes.zoneLabel, or use nodes.zones";
            return Err(invalid(problem.to_owned()));
        }
        let zone = zones.split(',').nth(if zones.contains(',') { config.node as usize - 1 } else { 0 });
        let zone = zone.ok_or_else(|| invalid(format!("{zones:?} lists no zone for node {}", config.node)))?;
        Config::check_zone(zone).map_err(|error| invalid(error.problem))?;
        match config.zone.replace(zone.to_owned()) {
            Some(own) if own != zone => Err(invalid(format!("is {zone}, but the file says {own}; remove one of them"))),
            _ => Ok(config),
        }
    }
}

/// The number of worker threads in the node's configuration.
///
/// # Errors
/// The configuration is invalid.
pub fn threads(args: &NodeArgs) -> Result<Option<usize>, Failure> {
    Ok(args.load()?.threads)
}

/// Runs a node until SIGINT or SIGTERM. After a disk failure it restarts itself; see [`restart`].
///
/// # Errors
/// The configuration is invalid, the node cannot start, or one of its background tasks has died.
pub async fn node(args: NodeArgs, log: LogArgs) -> Result<(), Failure> {
    crate::files::restrict_new_files();
    let mut config = args.load()?;
    let NodeArgs { file: args, check, .. } = args;
    config.program = VERSION.to_owned();
    logging::start(log, &config.log.level, config.log.json);
    if config.cluster_secret.is_some() {
        warn_if_public(&args.config);
    }
    let collector = config.tracing.as_ref().map(Collector::new).transpose().map_err(|error| args.failed(error))?;
    if check {
        config.check_files().map_err(|error| args.failed(error))?;
        if let Some(archive) = &config.archive {
            let opened = arqon_archive::Connector::open(&Stores::for_node(archive.clone()), &archive.url);
            opened.map_err(|error| {
                args.failed(arqon_spine::ConfigError { key: "archive".to_owned(), problem: error.message })
            })?;
        }
        return args.report_valid();
    }
    tracing::info!(version = version::text(), config = config.redacted(), "starting the node");
    for warning in version::DEVELOPMENT_WARNING.into_iter().chain(crate::platform::production_warning()) {
        tracing::warn!("{warning}");
    }
    #[cfg(target_env = "gnu")]
    tokio::spawn(crate::allocator::release_free_memory());
    let mut signals = StopSignals::listen()?;
    let number = config.node;
    let backoff = Backoff::of_this_process();
    let extensions = Extensions {
        policy_engine: Some(Arc::new(Overseer::default())),
        providers: Some(Arc::new(HttpProviders)),
        object_stores: config.archive.clone().map(|archive| Arc::new(Stores::for_node(archive)) as _),
    };
    // Startup may wait for the cluster indefinitely.
    let started = tokio::select! {
        started = Node::start_extended(config, extensions) => started,
        () = signals.wait() => return Ok(()),
    };
    let node = match started {
        Ok(node) => node,
        // The disk may need more time to recover.
        Err(error) if backoff.is_restart() && error.is_disk_error() => {
            let delay = backoff.delay(Duration::ZERO);
            tracing::error!(%error, seconds = delay.as_secs(), "the node will restart after a delay");
            return tokio::select! {
                () = tokio::time::sleep(delay) => restart::exec(delay),
                () = signals.wait() => Ok(()),
            };
        }
        Err(StartError::Config(error)) => return Err(args.failed(error)),
        Err(error) => return Err(Failure::failed(error)),
    };
    if let Some(collector) = collector {
        node.export_spans(Arc::new(collector));
    }
    let addresses = node.addresses();
    let admin = addresses.admin.to_string();
    let ready = async {
        let mut warned = Instant::now();
        while let Some(problem) = node.not_ready() {
            if warned.elapsed() >= NOT_READY_WARNING_DELAY {
                tracing::warn!(problem, "not ready yet");
                warned = Instant::now();
            }
            tokio::time::sleep(READY_POLL_INTERVAL).await;
        }
    };
    let ready_since = Cell::new(None);
    let serve = async {
        ready.await;
        ready_since.set(Some(Instant::now()));
        output::json(&json!({
            "ready": true,
            "node": number,
            "client": addresses.client.to_string(),
            "peer": addresses.peer.to_string(),
            "control": addresses.control.to_string(),
            "admin": admin,
            "kafka": node.kafka_address().map(|address| address.to_string()),
        }))?;
        future::pending::<Result<(), Failure>>().await
    };
    let closed = async {
        let reason = node.closed().await;
        let delay = backoff.delay(ready_since.get().map_or(Duration::ZERO, |since: Instant| since.elapsed()));
        tracing::error!(reason, seconds = delay.as_secs(), "the node will restart after a delay");
        // Its other logs keep working until then.
        tokio::time::sleep(delay).await;
        delay
    };
    let restart_delay = tokio::select! {
        failed = serve => return failed,
        reason = node.failed() => Err(reason),
        delay = closed => Ok(Some(delay)),
        () = signals.wait() => Ok(None),
    };
    let restart_delay = match restart_delay {
        Ok(delay) => delay,
        Err(reason) => {
            tracing::error!(reason, "the node is exiting after a fatal error");
            // Dropping it would wait for storage threads that may never finish.
            std::mem::forget(node);
            return Err(Failure::failed(reason));
        }
    };
    tracing::info!("stopping the node");
    node.shutdown().await;
    restart_delay.map_or(Ok(()), restart::exec)
}
