//! `arqon up`: runs a local cluster until Ctrl-C.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use arqon_console::{Config, Console, StartError};
use arqon_spine::{IfStale, RestoreSource};
use tokio::time::{Instant, sleep};

use super::cluster::restore;
use crate::connect::console_cluster;
use crate::local_cluster::{Layout, LocalCluster, NODE_COUNT_MAX, ports::CONSOLE_STEP};
use crate::signals::StopSignals;
use crate::{Failure, output};

/// The most unexpected exits that are tolerated within [`RESTARTS_WITHIN`].
const RESTARTS_MAX: usize = 10;
const RESTARTS_WITHIN: Duration = Duration::from_secs(60);
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Arguments of `arqon up`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:\n  arqon up\n  arqon up --nodes 1 --data ./bus --json\n\n\
    Uses the default ports if they are free; an existing cluster in DIR keeps its ports. Without --data,\n\
    all data is deleted on exit. A process that exits unexpectedly is restarted.")]
pub struct UpArgs {
    /// Number of nodes [default: as many as DIR already has, otherwise 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=i64::from(NODE_COUNT_MAX)))]
    nodes: Option<u16>,
    /// Cluster directory, created if missing [default: a temporary directory]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Keep history and continuous backups in this directory or s3://BUCKET/PREFIX; DIR remembers it
    #[arg(long, value_name = "URL")]
    archive: Option<String>,
    /// Start a new cluster from the backup at URL; --archive must be another, unused URL
    #[arg(long, value_name = "URL", requires = "archive", conflicts_with = "prepare")]
    restore_from: Option<String>,
    /// Restore only this tenant [default: all]
    #[arg(long, value_name = "TENANT", requires = "restore_from")]
    restore_tenant: Option<String>,
    /// Restore a backup that has lost objects; their events cannot be read
    #[arg(long, requires = "restore_from")]
    allow_missing: bool,
    /// The key that encrypts the backups' metadata, and decrypts that of --restore-from; DIR remembers its path
    #[arg(long, value_name = "FILE", requires = "archive")]
    key_file: Option<PathBuf>,
    /// Write the configuration files, keys and token to DIR without starting the cluster
    #[arg(long, requires = "data")]
    prepare: bool,
    /// Print one JSON document when the cluster is ready
    #[arg(long)]
    json: bool,
}

/// Runs until SIGINT or SIGTERM.
///
/// # Errors
/// A process fails to start, or processes exit too often.
pub async fn up(args: UpArgs) -> Result<(), Failure> {
    crate::files::restrict_new_files();
    let node_count = args.nodes.or_else(|| Layout::existing_node_count(args.data.as_ref()?)).unwrap_or(3);
    if let (true, Some(data)) = (args.prepare, &args.data) {
        let layout = Layout::open(data, node_count, false)?;
        args.archive.iter().try_for_each(|url| layout.set_archive(url, args.key_file.as_deref()))?;
        if let Err(failure) = layout.extend_reservations() {
            tracing::warn!("{failure}");
        }
        return announce(&layout, &[], None, args.json);
    }
    let temporary;
    let data = match args.data {
        Some(data) => data,
        None => {
            temporary = tempfile::Builder::new().prefix("arqon-").tempdir().map_err(Failure::failed)?;
            temporary.path().to_owned()
        }
    };
    // Declared here, so that its ports stay reserved while the cluster starts and runs.
    let layout;
    if let Some(url) = &args.archive {
        layout = Layout::open(&data, node_count, true)?;
        layout.set_archive(url, args.key_file.as_deref())?;
        match args.restore_from {
            Some(url) => {
                let source = || RestoreSource {
                    tenant: args.restore_tenant.clone(),
                    allows_missing: args.allow_missing,
                    ..RestoreSource::newest(&url, IfStale::Earlier)
                };
                restore_all(&layout, source, args.json).await?;
            }
            None => layout.check_new_archive().await.map_err(|failure| failure.at("--archive"))?,
        }
    }
    let mut signals = StopSignals::listen()?;
    let mut cluster = tokio::select! {
        cluster = LocalCluster::start(&data, node_count, true) => cluster?,
        () = signals.wait() => return Ok(()),
    };
    let console = match start_console(cluster.layout()).await {
        Ok(console) => console,
        Err(failure) => return Err::<(), _>(failure).and(cluster.stop().await),
    };
    if let Some(warning) = crate::version::DEVELOPMENT_WARNING {
        tracing::warn!("{warning}");
    }
    announce(cluster.layout(), &cluster.pids(), Some(&console), args.json)?;
    let result = tokio::select! {
        failure = keep_running(&mut cluster) => Err(failure),
        () = signals.wait() => Ok(()),
    };
    console.shutdown().await;
    result.and(cluster.stop().await)
}

async fn restore_all(layout: &Layout, source: impl Fn() -> RestoreSource, json: bool) -> Result<(), Failure> {
    let mut restored = Default::default();
    for file in layout.node_files() {
        restored = restore::restore_node(&file, None, source()).await?;
    }
    if json {
        // Standard output has only the document that announces the cluster.
        eprintln!("{}", restore::document(&restored));
        return Ok(());
    }
    restore::show(&restored)
}

/// Starts a console inside this process, which hands it the token for its one-time login link.
async fn start_console(layout: &Layout) -> Result<Console, Failure> {
    let first = layout.addresses().first().and_then(|node| node.client.parse::<SocketAddr>().ok());
    let usual = first.and_then(|address| address.port().checked_add(CONSOLE_STEP)).unwrap_or(0);
    let control: Vec<_> = layout.addresses().iter().map(|node| node.control.as_str()).collect();
    let cluster = console_cluster(Some(layout.servers()), Some(&control.join(",")), None)?;
    let start = |port| Console::start(Config::new((Ipv4Addr::LOCALHOST, port).into(), cluster.clone()));
    match start(usual).await {
        Err(StartError::Listen { .. }) => start(0).await,
        started => started,
    }
    .map_err(Failure::failed)
}

/// Restarts processes that exit, as a service manager would, until that happens too often.
async fn keep_running(cluster: &mut LocalCluster) -> Failure {
    let mut restarts: VecDeque<Instant> = VecDeque::new();
    loop {
        let (index, failure) = cluster.exited().await;
        if restarts.len() == RESTARTS_MAX && restarts.front().is_some_and(|first| first.elapsed() < RESTARTS_WITHIN) {
            return failure;
        }
        while restarts.len() >= RESTARTS_MAX {
            restarts.pop_front();
        }
        restarts.push_back(Instant::now());
        tracing::warn!("{failure}; restarting it");
        sleep(RESTART_DELAY).await;
        if let Err(failure) = cluster.restart(index) {
            return failure;
        }
    }
}

fn announce(layout: &Layout, pids: &[u32], console: Option<&Console>, json: bool) -> Result<(), Failure> {
    let login = console.map(|console| console.login_link(layout.token()));
    if json {
        let mut document = layout.document(pids);
        document["console_url"] = console.map(Console::url).into();
        document["console_login"] = login.into();
        return output::json(&document);
    }
    let console = login.map(|link| format!("  console  {link}  (signs you in once)\n")).unwrap_or_default();
    let admin = layout.addresses().first().map(|node| node.admin.as_str()).unwrap_or_default();
    let kafka = layout.kafka_bootstrap();
    output::line(format_args!(
        "{} in {}\n\n{console}  nodes    {}\n  shield   {}\n  metrics  http://{admin}/metrics\n  kafka    {kafka}\n\n\
         In another terminal:\n\n  export ARQON_SERVER={}\n  export ARQON_TOKEN={}\n  \
         export ARQONBUS_URL=$ARQON_SERVER ARQONBUS_TOKEN=$ARQON_TOKEN\n\n\
         Then, with a Kafka client:\n\n  \
         echo hello | kcat -b {kafka} -X security.protocol=SASL_PLAINTEXT -X sasl.mechanism=PLAIN \\\n    \
         -X sasl.username=token -X sasl.password=\"$ARQON_TOKEN\" -P -t greetings",
        output::counted(layout.addresses().len(), "node"),
        layout.data().display(),
        layout.servers(),
        layout.shield(),
        layout.servers(),
        layout.token()
    ))?;
    if pids.is_empty() { Ok(()) } else { output::line("\nCtrl-C stops the cluster.") }
}
