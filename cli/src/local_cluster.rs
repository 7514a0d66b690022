//! A local cluster: its directory and its processes.
//!
//! ```text
//!   DIR/cluster.secret  token.pem  token.pub.pem  token      created once, kept
//!       shield.token                                         the Shield's token for the nodes, created at each start
//!       node-1.toml ..  shield.toml                          read by `arqon node`, `arqon shield`
//!       node-1/ ..                                           data directories
//!       logs/node-1.log ..  logs/shield.log                  standard error of each process
//! ```

mod archive;
mod kafka;
pub mod ports;
mod process;

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::task::Poll;
use std::time::Duration;

use arqon_proto::{AUDIENCE_DEFAULT, Claims, TokenAlgorithm, TokenKeyPair, TokenSigner};
use serde_json::{Value, json};
use uuid::Uuid;

use self::ports::{Ports, Reservation};
pub use self::process::{Process, own_program};
use crate::Failure;
use crate::files::{file_failed, write_secret};
use crate::time::unix_seconds;

/// The most nodes in a local cluster.
pub const NODE_COUNT_MAX: u16 = 9;
/// The tenant of the tokens that a local cluster issues.
pub const TENANT: &str = "local";

const READY_TIMEOUT: Duration = Duration::from_secs(60);
const TOKEN_TTL: Duration = Duration::from_secs(30 * 24 * 3_600);
const START_COUNT_MAX: usize = 5;

/// A cluster's directory, with the configuration and keys of all its processes.
#[derive(Debug)]
pub struct Layout {
    data: PathBuf,
    node_count: u16,
    addresses: Vec<NodeAddresses>,
    shield: String,
    token: String,
    signing_key: Vec<u8>,
    is_new: bool,
    reservations: Vec<Reservation>,
}

/// The addresses of one node, as `host:port`.
#[derive(Clone, Debug)]
pub struct NodeAddresses {
    /// The client port.
    pub client: String,
    /// The gRPC control plane.
    pub control: String,
    /// Metrics and health.
    pub admin: String,
    /// The Kafka listener.
    pub kafka: String,
}

impl Layout {
    /// Opens the directory, or initializes a new cluster of `node_count` nodes in it. With `prefer_default`, uses the
    /// default ports if they are free.
    ///
    /// # Errors
    /// The directory holds something else or a cluster of another size, or cannot be written.
    pub fn open(data: &Path, node_count: u16, prefer_default: bool) -> Result<Self, Failure> {
        create_directory(data)?;
        // The paths given to child processes and shown to the user are derived from this one.
        let data = data.canonicalize().map_err(|error| file_failed(data, &error))?;
        let is_new = !data.join("node-1.toml").exists();
        let mut reservations = Vec::new();
        if is_new {
            if has_unrelated_files(&data)? {
                return Err(Failure::failed(format!(
                    "{} is not empty and was not created by `arqon up`; choose another directory",
                    data.display()
                )));
            }
            reservations = ports::find(node_count, prefer_default)?;
            initialize(&data, &reservations)?;
        }
        let mut layout = Self::read(data, node_count, is_new)?;
        layout.reservations.append(&mut reservations);
        Ok(layout)
    }

    /// Keeps other local clusters off this one's ports for about a minute after this process has exited.
    ///
    /// # Errors
    /// A loopback connection failed.
    pub fn extend_reservations(&self) -> Result<(), Failure> {
        let extended = self.reservations.iter().try_for_each(Reservation::linger);
        extended.map_err(|error| Failure::failed(error).at("cannot reserve the cluster's ports"))
    }

    /// The number of nodes of the cluster in `data`, if there is one.
    pub fn existing_node_count(data: &Path) -> Option<u16> {
        (1..=NODE_COUNT_MAX).take_while(|node| data.join(format!("node-{node}.toml")).exists()).last()
    }

    fn read(data: PathBuf, node_count: u16, is_new: bool) -> Result<Self, Failure> {
        let mut addresses = Vec::new();
        while let path = data.join(format!("node-{}.toml", addresses.len() + 1))
            && path.exists()
        {
            let config = arqon_spine::Config::load(&path).map_err(|error| Failure::failed(error).at(path.display()))?;
            let listen = config.listen;
            let kafka = config.kafka.map(|kafka| kafka.listen).unwrap_or_default();
            addresses.push(NodeAddresses {
                client: listen.client,
                control: listen.control,
                admin: listen.admin,
                kafka,
            });
        }
        if addresses.len() != usize::from(node_count) {
            let found = addresses.len();
            return Err(Failure::failed(format!(
                "{} holds a cluster of {}: use --nodes {found}",
                data.display(),
                crate::output::counted(found, "node")
            )));
        }
        let path = data.join("shield.toml");
        let shield: toml::Table =
            read_text(&path)?.parse().map_err(|error| Failure::failed(error).at(path.display()))?;
        let shield = shield.get("listen").and_then(toml::Value::as_str).unwrap_or_default();
        let shield = format!("ws://{shield}/v1/ws");
        let signing_key = read_text(&data.join("token.pem"))?.into_bytes();
        let reservations = addresses.iter().filter_map(|node| Reservation::of(&node.client)).collect();
        let mut layout =
            Self { data, node_count, addresses, shield, token: String::new(), signing_key, is_new, reservations };
        layout.add_kafka()?;
        layout.token = layout.mint("admin", "admin", &["admin:cluster"])?;
        write_secret(&layout.data.join("token"), layout.token.as_bytes())?;
        let shield = layout.mint("shield", "", &["shield:cluster"])?;
        write_secret(&layout.data.join("shield.token"), shield.as_bytes())?;
        Ok(layout)
    }

    /// Issues a token signed with this cluster's key.
    ///
    /// # Errors
    /// The cluster's key cannot sign.
    pub fn mint(&self, subject: &str, role: &str, permissions: &[&str]) -> Result<String, Failure> {
        let signer = TokenSigner::from_pem(TokenAlgorithm::EdDSA, None, &self.signing_key);
        let signer = signer.map_err(|error| Failure::failed(error).at(self.data.join("token.pem").display()))?;
        let now = unix_seconds();
        let claims = Claims {
            sub: subject.to_owned(),
            tenant_id: TENANT.to_owned(),
            aud: AUDIENCE_DEFAULT.to_owned(),
            exp: now + TOKEN_TTL.as_secs(),
            iat: now,
            role: role.to_owned(),
            permissions: permissions.iter().map(ToString::to_string).collect(),
        };
        signer.mint_with_id(&claims, &Uuid::now_v7().to_string()).map_err(Failure::failed)
    }

    /// The absolute path of the directory.
    #[must_use]
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// The nodes' client addresses as comma-separated `host:port`, in node order.
    #[must_use]
    pub fn servers(&self) -> String {
        self.addresses.iter().map(|node| node.client.as_str()).collect::<Vec<_>>().join(",")
    }

    /// The nodes' addresses, in node order.
    #[must_use]
    pub fn addresses(&self) -> &[NodeAddresses] {
        &self.addresses
    }

    /// The Shield's address, `ws://host:port/v1/ws`.
    #[must_use]
    pub fn shield(&self) -> &str {
        &self.shield
    }

    /// A token with the role admin.
    #[must_use]
    pub fn token(&self) -> &str {
        &self.token
    }

    /// The document that `arqon up --json` prints; `pids` are the nodes and then the Shield.
    #[must_use]
    pub fn document(&self, pids: &[u32]) -> Value {
        let console = self.addresses.first().map(|node| format!("http://{}", node.admin));
        json!({
            "server": self.servers(),
            "shield": self.shield,
            "kafka": self.kafka(),
            "kafka_bootstrap": self.kafka_bootstrap(),
            "console": console,
            "token": self.token,
            "data": self.data.display().to_string(),
            "pids": pids,
        })
    }

    /// Starts this binary in the given role, configured by `name.toml`.
    fn spawn(&self, role: &str, name: &str) -> Result<Process, Failure> {
        let config = self.data.join(format!("{name}.toml"));
        Process::spawn(name, &[role.as_ref(), "--config".as_ref(), config.as_os_str()], &self.log(name))
    }

    /// Where the process `name` logs.
    #[must_use]
    pub fn log(&self, name: &str) -> PathBuf {
        self.data.join("logs").join(format!("{name}.log"))
    }

    /// Removes the node files of a cluster that has never run, so that it can be initialized with other ports.
    fn discard(&self) -> Result<(), Failure> {
        for node in 1..=self.node_count {
            for path in [self.data.join(format!("node-{node}.toml")), self.log(&format!("node-{node}"))] {
                remove(fs::remove_file(&path), &path)?;
            }
            let path = self.data.join(format!("node-{node}"));
            remove(fs::remove_dir_all(&path), &path)?;
        }
        Ok(())
    }
}

fn remove(result: std::io::Result<()>, path: &Path) -> Result<(), Failure> {
    match result {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(file_failed(path, &error)),
        _ => Ok(()),
    }
}

/// The running processes of a cluster. Dropping it kills them all.
#[derive(Debug)]
pub struct LocalCluster {
    layout: Layout,
    // `None` for a node that was killed and not restarted.
    nodes: Vec<Option<Process>>,
    shield: Process,
    _lock: File,
}

impl LocalCluster {
    /// Starts the nodes and the Shield, and waits until all are ready. If another process took one of a new cluster's
    /// ports in the meantime, the cluster is initialized again with other ports.
    ///
    /// # Errors
    /// A process failed to start. The error includes its last log line.
    pub async fn start(data: &Path, node_count: u16, prefer_default: bool) -> Result<Self, Failure> {
        let lock = lock(data)?;
        let mut attempt = 1;
        loop {
            let mut layout = Layout::open(data, node_count, prefer_default)?;
            layout.avoid_kafka_conflicts()?;
            let is_new = layout.is_new;
            match spawn_all(&layout).await {
                Err(failure) if is_new && attempt < START_COUNT_MAX && failure.to_string().contains("in use") => {
                    layout.discard()?;
                    attempt += 1;
                }
                spawned => {
                    let (nodes, shield) = spawned?;
                    return Ok(Self { layout, nodes: nodes.into_iter().map(Some).collect(), shield, _lock: lock });
                }
            }
        }
    }

    /// The cluster's directory and addresses.
    #[must_use]
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Process ids of the nodes, then the Shield.
    #[must_use]
    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().flatten().chain([&self.shield]).filter_map(Process::pid).collect()
    }

    /// Kills node `node` (from 1) with SIGKILL, if it runs.
    ///
    /// # Errors
    /// There is no such node, or the signal cannot be sent.
    pub async fn kill_node(&mut self, node: u64) -> Result<(), Failure> {
        match self.node(node)?.take() {
            Some(mut process) => process.kill().await,
            None => Ok(()),
        }
    }

    /// Restarts a killed node. [`Self::node_ready`] waits for it.
    ///
    /// # Errors
    /// There is no such node, or it cannot be started.
    pub fn restart_node(&mut self, node: u64) -> Result<(), Failure> {
        let process = spawn_node(&self.layout, node)?;
        *self.node(node)? = Some(process);
        Ok(())
    }

    /// Waits until a restarted node is ready.
    ///
    /// # Errors
    /// It failed to start. The error includes its last log line.
    pub async fn node_ready(&mut self, node: u64) -> Result<(), Failure> {
        match self.node(node)? {
            Some(process) => process.ready(READY_TIMEOUT).await.map(drop),
            None => Err(Failure::failed(format!("node {node} is not running"))),
        }
    }

    fn node(&mut self, node: u64) -> Result<&mut Option<Process>, Failure> {
        let index = usize::try_from(node).ok().and_then(|node| node.checked_sub(1));
        let found = index.and_then(|index| self.nodes.get_mut(index));
        found.ok_or_else(|| Failure::failed(format!("there is no node {node}")))
    }

    /// Waits until a process exits unexpectedly, and returns its index (the nodes from 0, then the Shield) and how it
    /// exited. Cancel-safe.
    pub async fn exited(&mut self) -> (usize, Failure) {
        let shield = self.nodes.len();
        let mut all: Vec<_> = (self.nodes.iter_mut().enumerate())
            .filter_map(|(index, process)| Some((index, process.as_mut()?)))
            .chain([(shield, &mut self.shield)])
            .map(|(index, process)| Box::pin(async move { (index, process.exited().await) }))
            .collect();
        std::future::poll_fn(|context| {
            let exited = all.iter_mut().map(|exited| exited.as_mut().poll(context));
            exited.into_iter().find(Poll::is_ready).unwrap_or(Poll::Pending)
        })
        .await
    }

    /// Restarts the process that [`Self::exited`] returned. Does not wait until it is ready: that needs a quorum, and
    /// other nodes may have exited too.
    ///
    /// # Errors
    /// It cannot be started.
    pub fn restart(&mut self, index: usize) -> Result<(), Failure> {
        if index < self.nodes.len() {
            return self.restart_node(index as u64 + 1);
        }
        self.shield = spawn_shield(&self.layout)?;
        Ok(())
    }

    /// Stops the Shield and then the nodes one at a time, so that each can transfer its leaderships.
    ///
    /// # Errors
    /// The first process that did not stop cleanly; all are stopped nevertheless.
    pub async fn stop(mut self) -> Result<(), Failure> {
        let mut result = self.shield.stop().await;
        for node in self.nodes.iter_mut().flatten() {
            result = result.and(node.stop().await);
        }
        result
    }
}

/// Locks the directory for this process, until the returned file is closed.
///
/// # Errors
/// Another process holds the lock, or the directory cannot be created.
fn lock(data: &Path) -> Result<File, Failure> {
    create_directory(data)?;
    let directory = File::open(data).map_err(|error| file_failed(data, &error))?;
    match directory.try_lock() {
        Err(TryLockError::WouldBlock) => {
            let running = "a cluster is already running in this directory; stop that `arqon up` first, or choose another \
             directory";
            Err(Failure::failed(running).at(data.display()))
        }
        // Some network file systems do not support locks.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(directory),
    }
}

fn spawn_node(layout: &Layout, node: u64) -> Result<Process, Failure> {
    layout.spawn("node", &format!("node-{node}"))
}

fn spawn_shield(layout: &Layout) -> Result<Process, Failure> {
    layout.spawn("shield", "shield")
}

async fn spawn_all(layout: &Layout) -> Result<(Vec<Process>, Process), Failure> {
    let mut nodes = Vec::new();
    for node in 1..=u64::from(layout.node_count) {
        nodes.push(spawn_node(layout, node)?);
    }
    // A node is only ready once a quorum has elected a leader, so start all before waiting for any.
    for node in &mut nodes {
        node.ready(READY_TIMEOUT).await?;
    }
    let mut shield = spawn_shield(layout)?;
    shield.ready(READY_TIMEOUT).await?;
    Ok((nodes, shield))
}

// Whether the directory has unrelated files. Leftovers of an earlier attempt to initialize it do not count.
fn has_unrelated_files(data: &Path) -> Result<bool, Failure> {
    const OWN: [&str; 7] =
        ["cluster.secret", "token.pem", "token.pub.pem", "token", "shield.token", "shield.toml", "logs"];
    let entries = fs::read_dir(data).map_err(|error| file_failed(data, &error))?;
    for entry in entries {
        let name = entry.map_err(|error| file_failed(data, &error))?.file_name();
        if !OWN.iter().any(|own| name == *own) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn initialize(data: &Path, reservations: &[Reservation]) -> Result<(), Failure> {
    let nodes: Vec<Ports> = reservations.iter().map(|reservation| reservation.ports).collect();
    let pair = TokenKeyPair::generate().map_err(Failure::failed)?;
    write_secret(&data.join("cluster.secret"), random_hex().as_bytes())?;
    write_secret(&data.join("token.pem"), pair.private_key_pem.as_bytes())?;
    write(&data.join("token.pub.pem"), pair.public_key_pem.as_bytes())?;
    write(&data.join("shield.toml"), shield_config(&nodes).as_bytes())?;
    // Write node-1.toml last: it marks the directory as initialized.
    for (index, ports) in nodes.iter().enumerate().rev() {
        let text = node_config(index + 1, *ports, &nodes);
        write(&data.join(format!("node-{}.toml", index + 1)), text.as_bytes())?;
    }
    Ok(())
}

const AUTH: &str = "[auth]\n[[auth.keys]]\nalgorithm = \"EdDSA\"\npublic_key_file = \"token.pub.pem\"\n";

fn node_config(node: usize, own: Ports, all: &[Ports]) -> String {
    let bootstrap = if all.len() == 1 { "bootstrap = true\n" } else { "" };
    let mut text = format!(
        "node = {node}\ncluster = \"local\"\ndata = \"node-{node}\"\ncluster_secret_file = \"cluster.secret\"\n{bootstrap}\n\
         [listen]\nclient = \"{}\"\npeer = \"{}\"\ncontrol = \"{}\"\nadmin = \"{}\"\n\n{AUTH}",
        own.client(),
        own.peer(),
        own.control(),
        own.admin()
    );
    for (index, ports) in all.iter().enumerate() {
        text.push_str(&format!(
            "\n[[peers]]\nnode = {}\nclient = \"{}\"\npeer = \"{}\"\ncontrol = \"{}\"\n",
            index + 1,
            ports.client(),
            ports.peer(),
            ports.control()
        ));
    }
    text
}

fn shield_config(all: &[Ports]) -> String {
    let servers: Vec<String> = all.iter().map(|ports| ports.client()).collect();
    let (listen, admin) = all.first().map(|ports| (ports.shield(), ports.shield_admin())).unwrap_or_default();
    let spine = "[spine]\ntoken_file = \"shield.token\"\n";
    format!("listen = \"{listen}\"\nadmin = \"{admin}\"\nservers = {servers:?}\n\n{AUTH}\n{spine}")
}

/// 32 random bytes in hexadecimal.
fn random_hex() -> String {
    format!("{}{}", uuid::Uuid::new_v4().simple(), uuid::Uuid::new_v4().simple())
}

fn create_directory(path: &Path) -> Result<(), Failure> {
    let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
    created.map_err(|error| file_failed(path, &error))
}

fn read_text(path: &Path) -> Result<String, Failure> {
    fs::read_to_string(path).map_err(|error| file_failed(path, &error))
}

fn write(path: &Path, bytes: &[u8]) -> Result<(), Failure> {
    fs::write(path, bytes).map_err(|error| file_failed(path, &error))
}
