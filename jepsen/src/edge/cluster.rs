//! The cluster under test: one node and one Shield on loopback, stopped when this process exits.

use std::{
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use arqon_proto::{AUDIENCE_DEFAULT, Claims, TokenAlgorithm, TokenSigner, planted::BUG_VARIABLE, wire};
use arqon_sdk::{Client, Options};
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
    time::timeout,
};
use wire::frame::Body;

use super::text;

const START_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct EdgeCluster {
    pub(super) addresses: Addresses,
    /// Signs valid tokens.
    pub(super) signer: TokenSigner,
    arqon: PathBuf,
    process: Child,
    _data: Data,
}

/// The output of `arqon up --json`.
#[derive(Debug, Deserialize)]
pub(super) struct Addresses {
    pub(super) server: String,
    pub(super) shield: String,
    pub(super) token: String,
    data: PathBuf,
    /// Process ids of the node and the Shield.
    pids: Vec<u32>,
}

struct Data(PathBuf);

impl Drop for Data {
    fn drop(&mut self) {
        // Cleanup is best effort; this is a temporary directory.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

impl EdgeCluster {
    /// `bug` names a planted bug to enable in `arqon`.
    pub(super) async fn start(arqon: &Path, bug: Option<&str>) -> Result<Self, String> {
        let data = Data(std::env::temp_dir().join(format!("arqon-edge-{:08x}", rand::random::<u32>())));
        let mut command = Command::new(arqon);
        command.envs(bug.map(|bug| (BUG_VARIABLE, bug)));
        command.args(["up", "--nodes", "1", "--json", "--data"]).arg(&data.0);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
        let mut process = command.spawn().map_err(|error| format!("cannot run arqon up: {error}"))?;
        let mut lines = BufReader::new(process.stdout.take().ok_or("arqon up has no output")?).lines();
        let line =
            timeout(START_TIMEOUT, lines.next_line()).await.map_err(|_| "arqon up did not become ready in time")?;
        let line = line.map_err(text)?.ok_or("arqon up exited during startup")?;
        let addresses = serde_json::from_str(&line).map_err(|error| format!("arqon up --json: {error} in {line}"))?;
        let key = std::fs::read(data.0.join("token.pem")).map_err(text)?;
        let signer = TokenSigner::from_pem(TokenAlgorithm::EdDSA, None, &key).map_err(text)?;
        Ok(Self { addresses, signer, arqon: arqon.to_owned(), process, _data: data })
    }

    pub(super) fn client(&self) -> Result<Client, String> {
        Client::lazy(Options::new([self.addresses.shield.as_str()], self.addresses.token.as_str())).map_err(text)
    }

    /// Creates a topic with one partition.
    pub(super) async fn create_topic(&self, name: &str) -> Result<(), String> {
        let node = Client::lazy(Options::new([self.addresses.server.as_str()], self.addresses.token.as_str()));
        let config =
            wire::TopicConfig { name: name.to_owned(), partitions: 1, retention_ms: 3_600_000, ..Default::default() };
        let create = Body::CreateTopic(wire::CreateTopic { config: Some(config) });
        node.map_err(text)?.request(create, Vec::new()).await.map(drop).map_err(text)
    }

    /// Revokes the token with this id through the CLI.
    pub(super) async fn revoke(&self, id: &str) -> Result<(), String> {
        let mut command = Command::new(&self.arqon);
        // The inherited environment may refer to another cluster.
        command.args(["token", "revoke", "--id", id]).env_clear();
        command.env("ARQON_SERVER", &self.addresses.server).env("ARQON_TOKEN", &self.addresses.token);
        let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await.map_err(text)?;
        match output.status.success() {
            true => Ok(()),
            false => Err(format!("arqon token revoke: {}", String::from_utf8_lossy(&output.stderr).trim())),
        }
    }

    /// The Shield's process id and its proc(5) status.
    fn shield_process(&self) -> Result<(u32, String), String> {
        let pid = *self.addresses.pids.last().ok_or("arqon up reported no process ids")?;
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let parent = self.process.id().map(|up| format!("PPid:\t{up}"));
        // If the Shield exited, `arqon up` has replaced it and this id is stale.
        match parent.is_some_and(|parent| status.lines().any(|line| line == parent)) {
            true => Ok((pid, status)),
            false => Err("the Shield exited unexpectedly".to_owned()),
        }
    }

    /// The Shield's current and peak resident memory, in MiB.
    pub(super) fn shield_memory(&self) -> Result<(u64, u64), String> {
        let (_, status) = self.shield_process()?;
        let mib = |name| {
            let line = status.lines().find_map(|line| line.strip_prefix(name))?;
            Some(line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? / 1024)
        };
        mib("VmRSS:").zip(mib("VmHWM:")).ok_or_else(|| "cannot read the Shield's memory use from /proc".to_owned())
    }

    /// Kills the Shield. `arqon up` restarts it.
    pub(super) fn kill_shield(&self) -> Result<(), String> {
        let (pid, _) = self.shield_process()?;
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).ok_or("the Shield has no process id")?;
        kill_process(pid, Signal::KILL).map_err(text)
    }

    /// The control plane URL.
    pub(super) fn control(&self) -> Result<String, String> {
        let config = std::fs::read_to_string(self.addresses.data.join("node-1.toml")).map_err(text)?;
        let config: toml::Table = config.parse().map_err(text)?;
        let address = config.get("listen").and_then(|listen| listen.get("control")?.as_str());
        address.map(|address| format!("http://{address}")).ok_or_else(|| "the node has no control plane".to_owned())
    }

    /// The Shield's `host:port`.
    pub(super) fn shield(&self) -> &str {
        self.addresses.shield.trim_start_matches("ws://").split('/').next().unwrap_or_default()
    }

    /// The claims of a token with full access to its tenant.
    pub(super) fn claims(&self, now: u64) -> Claims {
        Claims {
            sub: "edge".to_owned(),
            tenant_id: "local".to_owned(),
            aud: AUDIENCE_DEFAULT.to_owned(),
            exp: now + 3_600,
            iat: now,
            role: "admin".to_owned(),
            permissions: Vec::new(),
        }
    }
}
