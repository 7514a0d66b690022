//! A cluster of real `arqon node` processes that can be killed, paused and restarted individually.
//!
//! `arqon up --prepare` writes the configuration files and the token. The nodes are started here, so they are children
//! of this process and die with it: on drop, or through the kernel's parent-death signal (`--parent-pid`) if this
//! process is killed. The kernel ties that signal to the spawning thread, so nodes must be started from long-lived
//! threads.
//!
//! With a [`Claim`], every node has its own network namespace and address. Without one, all nodes use loopback.

mod admin;
mod binary;
mod certificates;
mod config;
mod control;
mod misconfig;
mod process;
mod shield;

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use rustix::process::Signal;
use serde::Deserialize;
use tokio::{
    process::{Child, Command},
    time::{Instant, timeout},
};

use crate::{
    disk::{Disk, DiskKind},
    host::{Claim, Network, run_tool},
    memory::Running,
};
use config::Placement;

pub(crate) use binary::PROFILE;
pub(crate) use binary::find_planted;
pub use binary::{Binary, find_arqon};
pub(crate) use control::endpoint;
pub(crate) use process::{Exit, last_line};

/// The tenant that `arqon up` creates.
const TENANT: &str = "local";
/// Timeout for writing the configuration files.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for killed nodes to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The same after SIGTERM.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);
/// Attempts to start a cluster, in case another process takes one of its ports.
const START_COUNT_MAX: usize = 3;

/// A one-line error from a cluster or one of its nodes.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Error(String);

impl Error {
    pub(crate) fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }
}

fn fail<T>(text: impl Into<String>) -> Result<T, Error> {
    Err(Error(text.into()))
}

/// The output of `arqon up --json`.
#[derive(Debug, Deserialize)]
struct Prepared {
    token: String,
}

/// Options for starting a cluster.
#[derive(Clone, Debug)]
pub struct Options<'a> {
    /// The node binary.
    pub arqon: PathBuf,
    /// This binary, which serves FUSE disks.
    pub binary: PathBuf,
    /// Directory for configuration, logs and disks; created if missing.
    pub dir: PathBuf,
    /// Number of initial members. Nodes are numbered from 1.
    pub node_count: u32,
    /// Number of extra nodes that are configured but not started, and can be added later.
    pub spare_count: u32,
    /// The kind of disk that every node gets.
    pub disk: DiskKind,
    /// If set, every node gets its own network namespace.
    pub claim: Option<&'a Claim>,
    /// Path to libfaketime, for clock faults.
    pub faketime: Option<PathBuf>,
    /// Whether the nodes use TLS.
    pub tls: bool,
    /// Whether the nodes write without io_uring.
    pub plain_io: bool,
    /// Whether the nodes listen for Kafka clients. On loopback, those need no token.
    pub kafka: bool,
    /// Whether the nodes archive to a shared directory, and delete uploaded segments at once.
    pub archive: bool,
}

impl Options<'_> {
    /// Nodes on loopback with plain directories.
    #[must_use]
    pub fn local(arqon: PathBuf, dir: &Path, node_count: u32) -> Self {
        Self {
            arqon,
            binary: PathBuf::new(),
            dir: dir.to_owned(),
            node_count,
            spare_count: 0,
            disk: DiskKind::Plain,
            claim: None,
            faketime: None,
            tls: false,
            plain_io: false,
            kafka: false,
            archive: false,
        }
    }
}

/// One node.
struct Node {
    number: u64,
    /// The node's binary. A rolling upgrade changes it.
    arqon: PathBuf,
    config: PathBuf,
    log: PathBuf,
    disk: Disk,
    client: String,
    peer: String,
    control: String,
    admin: String,
    kafka: Option<String>,
    child: Option<Child>,
}

/// The nodes, their disks and their network.
pub struct Cluster {
    server: String,
    token: String,
    token_key: PathBuf,
    nodes: Vec<Node>,
    /// Nodes that are not members but can be added.
    spares: Vec<u64>,
    network: Option<Network>,
    faketime: Option<PathBuf>,
    running: Running,
    /// The Shield, which is killed on drop.
    shield: Option<Child>,
    /// The CA certificate for clients, in PEM, if the nodes use TLS.
    ca: Option<Vec<u8>>,
}

impl Cluster {
    /// Prepares `node_count` nodes on loopback in `dir`, starts them, and waits until all are ready.
    ///
    /// # Errors
    /// The binary cannot be run, its configuration is unusable, or a node does not start.
    pub async fn start(arqon: PathBuf, dir: &Path, node_count: u32) -> Result<Self, Error> {
        Self::start_on(&Options::local(arqon, dir, node_count)).await
    }

    /// Prepares the nodes, starts the initial members, and waits until they are ready.
    ///
    /// # Errors
    /// The binary cannot be run, its configuration is unusable, a host cannot be set up, or a node does not start.
    pub async fn start_on(options: &Options<'_>) -> Result<Self, Error> {
        let mut last = None;
        for attempt in 0..START_COUNT_MAX {
            let dir = options.dir.join(format!("cluster-{attempt}"));
            let mut cluster = Self::prepare(options, &dir).await?;
            match cluster.start_all().await {
                Ok(()) => return Ok(cluster),
                // Another process took a port after it was chosen, so choose again. This cannot happen in a private
                // namespace.
                Err(error) if error.0.contains("in use") && options.claim.is_none() => last = Some(error),
                Err(error) => return Err(error),
            }
        }
        Err(last.unwrap_or_else(|| Error("no attempt was made to start the cluster".into())))
    }

    async fn prepare(options: &Options<'_>, dir: &Path) -> Result<Self, Error> {
        std::fs::create_dir_all(dir).map_err(|error| Error(format!("cannot create {}: {error}", dir.display())))?;
        let count = options.node_count + options.spare_count;
        let prepared = prepare_files(&options.arqon, dir, count).await?;
        let numbers: Vec<u64> = (1..=u64::from(count)).collect();
        let network = match options.claim {
            Some(claim) => Some(Network::create(claim, &numbers).await?),
            None => None,
        };
        let hosts =
            network.as_ref().map(|network| numbers.iter().map(|node| network.address(*node)).collect::<Vec<_>>());
        let ca = match (options.tls, &hosts) {
            (true, Some(hosts)) => Some(certificates::write(dir, hosts)?),
            (true, None) => Some(certificates::write(dir, &["127.0.0.1".to_owned()])?),
            (false, _) => None,
        };
        let mut nodes = Vec::new();
        for number in &numbers {
            let home = dir.join(format!("node-{number}"));
            let disk = Disk::create(options.disk, &home, &options.binary).await?;
            let placement = Placement {
                members: u64::from(options.node_count),
                hosts: hosts.clone(),
                data: disk.data(),
                tls: options.tls,
                plain_io: options.plain_io,
                kafka: options.kafka,
                archive: options.archive,
            };
            let (config, listen) = config::relocate(dir, *number, &placement)?;
            nodes.push(Node {
                number: *number,
                arqon: options.arqon.clone(),
                config,
                log: dir.join(format!("node-{number}.log")),
                disk,
                client: listen.client,
                peer: listen.peer,
                control: listen.control,
                admin: listen.admin,
                kafka: listen.kafka,
                child: None,
            });
        }
        let members = &nodes[..options.node_count as usize];
        // Loopback needs no scheme, and `arqon` of 0.6.0 would take one for a Shield's.
        let scheme = if network.is_some() { "tcp://" } else { "" };
        let server = members.iter().map(|node| format!("{scheme}{}", node.client)).collect::<Vec<_>>().join(",");
        let spares = numbers[options.node_count as usize..].to_vec();
        let token_key = dir.join("token.pem");
        Ok(Self {
            server,
            token: prepared.token,
            token_key,
            nodes,
            spares,
            network,
            faketime: options.faketime.clone(),
            running: Running::default(),
            shield: None,
            ca,
        })
    }

    async fn start_all(&mut self) -> Result<(), Error> {
        let mut lines = Vec::new();
        for index in 0..self.nodes.len() - self.spares.len() {
            lines.push(self.launch(index)?);
        }
        for (index, line) in lines.into_iter().enumerate() {
            self.wait_ready(index, line).await?;
        }
        Ok(())
    }

    /// Comma-separated client addresses of all nodes. They allow plain text even outside loopback.
    #[must_use]
    pub fn server(&self) -> &str {
        &self.server
    }

    /// Comma-separated addresses of the members' Kafka listeners.
    #[must_use]
    pub fn kafka(&self) -> String {
        self.members().filter_map(|node| node.kafka.as_deref()).collect::<Vec<_>>().join(",")
    }

    /// Path to the PEM private key that signs the cluster's tokens.
    #[must_use]
    pub fn token_key(&self) -> &Path {
        &self.token_key
    }

    /// The tenant that the token is for.
    #[must_use]
    pub fn tenant(&self) -> &str {
        TENANT
    }

    /// A token with full access to its tenant.
    #[must_use]
    pub fn token(&self) -> &str {
        &self.token
    }

    /// The CA certificate for clients, in PEM; `None` without TLS.
    #[must_use]
    pub fn ca(&self) -> Option<&[u8]> {
        self.ca.as_deref()
    }

    /// Control plane addresses of the members.
    #[must_use]
    pub fn controls(&self) -> Vec<String> {
        self.members().map(|node| node.control.clone()).collect()
    }

    fn members(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| !self.spares.contains(&node.number))
    }

    /// Node numbers of the members.
    #[must_use]
    pub fn nodes(&self) -> Vec<u64> {
        self.members().map(|node| node.number).collect()
    }

    /// Records that a spare node has joined the cluster.
    pub fn joined(&mut self, number: u64) {
        self.spares.retain(|spare| *spare != number);
    }

    /// Records that a node has left the cluster.
    pub fn left(&mut self, number: u64) {
        if !self.spares.contains(&number) {
            self.spares.push(number);
        }
    }

    /// Nodes that can be added.
    #[must_use]
    pub fn spares(&self) -> &[u64] {
        &self.spares
    }

    /// The nodes' process ids, for monitoring.
    pub(crate) fn running(&self) -> Running {
        self.running.clone()
    }

    /// The network, if the nodes have their own namespaces.
    #[must_use]
    pub fn network(&self) -> Option<&Network> {
        self.network.as_ref()
    }

    /// The disk of a node.
    ///
    /// # Errors
    /// No such node.
    pub fn disk(&mut self, number: u64) -> Result<&mut Disk, Error> {
        let index = self.index(number)?;
        Ok(&mut self.nodes[index].disk)
    }

    /// A node's data directory.
    ///
    /// # Errors
    /// No such node.
    pub fn data(&self, number: u64) -> Result<PathBuf, Error> {
        Ok(self.nodes[self.index(number)?].disk.data())
    }

    /// A node's log file.
    ///
    /// # Errors
    /// No such node.
    pub fn log(&self, number: u64) -> Result<&Path, Error> {
        Ok(&self.nodes[self.index(number)?].log)
    }

    /// The file that sets a node's clock; see faketime(1).
    ///
    /// # Errors
    /// No such node.
    pub fn clock(&self, number: u64) -> Result<PathBuf, Error> {
        Ok(self.nodes[self.index(number)?].config.with_extension("clock"))
    }

    /// Kills the nodes and copies their data into the run directory, because the disks are removed when the run ends.
    ///
    /// # Errors
    /// The copy fails.
    pub async fn keep_data(&mut self) -> Result<(), Error> {
        for number in self.nodes.iter().map(|node| node.number).collect::<Vec<_>>() {
            if self.runs(number) {
                self.kill(number).await?;
            }
            let disk = self.disk(number)?;
            let from = disk.data();
            let kind = disk.kind();
            if kind != DiskKind::Plain && from.exists() {
                let to = disk.path().with_file_name("kept");
                run_tool("cp", &["-a", &from.display().to_string(), &to.display().to_string()], "").await?;
            }
        }
        Ok(())
    }

    fn index(&self, number: u64) -> Result<usize, Error> {
        let found = self.nodes.iter().position(|node| node.number == number);
        found.ok_or_else(|| Error(format!("node {number} does not exist")))
    }
}

impl Drop for Cluster {
    /// Kills the nodes and waits for them to exit, so that their directory can be deleted afterwards.
    fn drop(&mut self) {
        // An instrumented node writes its profile only when it exits normally.
        if std::env::var_os("LLVM_PROFILE_FILE").is_some() {
            (1..=self.nodes.len() as u64).for_each(|number| _ = self.signal(number, Signal::TERM));
            self.wait_for_exits(SHUTDOWN_TIMEOUT);
        }
        for child in self.nodes.iter_mut().filter_map(|node| node.child.as_mut()) {
            // The node may have exited already.
            let _ = child.start_kill();
        }
        self.wait_for_exits(EXIT_TIMEOUT);
    }
}

impl Cluster {
    fn wait_for_exits(&mut self, timeout: Duration) {
        let deadline = Instant::now() + timeout;
        for child in self.nodes.iter_mut().filter_map(|node| node.child.as_mut()) {
            while matches!(child.try_wait(), Ok(None)) && Instant::now() < deadline {
                std::thread::sleep(Duration::from_millis(1));
            }
        }
    }
}

/// Runs `arqon up --prepare` to write the configuration for `node_count` nodes.
async fn prepare_files(arqon: &Path, dir: &Path, node_count: u32) -> Result<Prepared, Error> {
    let mut command = Command::new(arqon);
    command.arg("up").args(["--nodes", &node_count.to_string(), "--prepare", "--json", "--data"]).arg(dir);
    command.kill_on_drop(true);
    let run = timeout(PREPARE_TIMEOUT, command.output()).await;
    let Ok(run) = run else {
        return fail(format!("{} up --prepare timed out; it should write its files and exit", arqon.display()));
    };
    let output = run.map_err(|error| Error(format!("cannot run {}: {error}", arqon.display())))?;
    if !output.status.success() {
        let reason = String::from_utf8_lossy(&output.stderr);
        let reason = reason.lines().find(|line| !line.trim().is_empty()).unwrap_or("no error output");
        return fail(format!("{} up --prepare failed ({}): {reason}", arqon.display(), output.status));
    }
    serde_json::from_slice(&output.stdout)
        .map_err(|error| Error(format!("cannot parse the output of {} up --prepare --json: {error}", arqon.display())))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::child::tests::fake_binary;

    async fn error_of(script: &str) -> String {
        let dir = tempfile::tempdir().unwrap();
        let binary = fake_binary(dir.path(), script);
        Cluster::start(binary, dir.path(), 1).await.err().unwrap().to_string()
    }

    #[tokio::test]
    async fn binary_without_prepare_is_reported() {
        let error = error_of("echo \"error: unexpected argument '--prepare'\" >&2; exit 2").await;
        assert!(error.contains("up --prepare failed") && error.contains("unexpected argument"), "{error}");
        let error = error_of("echo '{\"server\":\"127.0.0.1:1\",\"token\":\"t\"}'").await;
        assert!(error.contains("node-1.toml") && error.contains("should have written it"), "{error}");
    }

    #[tokio::test]
    async fn startup_failure_quotes_the_last_log_line() {
        let script = r#"
if [ "$1" = up ]; then
  printf 'node = 1\n[listen]\nclient = "127.0.0.1:1"\npeer = "127.0.0.1:1"\ncontrol = "127.0.0.1:1"\nadmin = "127.0.0.1:1"\n' > "$7/node-1.toml"
  echo '{"server":"127.0.0.1:1","token":"t"}'
else
  echo "data: the directory belongs to another cluster" >&2; exit 1
fi"#;
        let error = error_of(script).await;
        assert!(error.contains("node 1 exited during startup: data: the directory belongs"), "{error}");
    }

    #[tokio::test]
    async fn dropping_the_cluster_kills_its_nodes() {
        let dir = tempfile::tempdir().unwrap();
        let admin = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let script = format!(
            r#"
if [ "$1" = up ]; then
  printf 'node = 1\n[listen]\nclient = "127.0.0.1:1"\npeer = "127.0.0.1:1"\ncontrol = "127.0.0.1:1"\nadmin = "{}"\n' > "$7/node-1.toml"
  echo '{{"server":"127.0.0.1:1","token":"t"}}'
else
  echo '{{}}'; exec sleep 600
fi"#,
            admin.local_addr().unwrap()
        );
        let ready = tokio::spawn(async move {
            let (mut stream, _) = admin.accept().await.unwrap();
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            stream.shutdown().await.unwrap();
            // Closing with the request unread would reset the connection and lose the response, so wait for the client
            // to close.
            let _ = stream.read_to_end(&mut Vec::new()).await;
        });
        let cluster = Cluster::start(fake_binary(dir.path(), &script), dir.path(), 1).await.unwrap();
        ready.await.unwrap();
        let pid = cluster.pids()[0];
        assert!(Path::new(&format!("/proc/{pid}")).exists());
        drop(cluster);
        assert!(!Path::new(&format!("/proc/{pid}")).exists(), "node {pid} outlives its cluster");
    }
}
