//! Creates and deletes topics with the `arqon` command, on a local cluster or on the user's own.

use std::{
    path::PathBuf,
    process::{Command, Stdio},
};

use crate::process::blocking;

/// Topics that a killed benchmark leaves behind free their space after this time.
const RETENTION: &str = "1h";

/// A cluster, as the `arqon` command reaches it.
#[derive(Clone)]
pub struct Topics {
    /// The `arqon` binary.
    pub arqon: PathBuf,
    /// Comma-separated client addresses.
    pub servers: String,
    /// The token of a cluster that the benchmark has started. With `None`, the environment says how to connect.
    pub token: Option<String>,
}

impl Topics {
    /// Creates a topic. It is a queue if its name ends in `.jobs`. Blocks the thread.
    ///
    /// # Errors
    /// The command fails.
    pub fn create_blocking(&self, topic: &str, partitions: u32) -> Result<(), String> {
        self.run("create", topic, &["--partitions", &partitions.to_string(), "--retention", RETENTION])
    }

    /// As [`Topics::create_blocking`], on another thread.
    ///
    /// # Errors
    /// The command fails.
    pub async fn create(&self, topic: &str, partitions: u32) -> Result<(), String> {
        let this = self.clone();
        let topic = topic.to_owned();
        blocking(move || this.create_blocking(&topic, partitions)).await
    }

    /// Deletes a topic, and for a queue its results and dead letters. Blocks the thread.
    ///
    /// # Errors
    /// The command fails.
    pub fn delete_blocking(&self, topic: &str) -> Result<(), String> {
        self.run("delete", topic, if topic.ends_with(".jobs") { &["--yes", "--all"] } else { &["--yes"] })
    }

    /// As [`Topics::delete_blocking`], on another thread.
    ///
    /// # Errors
    /// The command fails.
    pub async fn delete(&self, topic: &str) -> Result<(), String> {
        let this = self.clone();
        let topic = topic.to_owned();
        blocking(move || this.delete_blocking(&topic)).await
    }

    /// The output of `arqon archive status --json`.
    ///
    /// # Errors
    /// The command fails, or reports a problem.
    pub async fn archive_status(&self) -> Result<serde_json::Value, String> {
        let this = self.clone();
        let output = blocking(move || this.output(&["archive", "status", "--json"])).await?;
        serde_json::from_slice(&output).map_err(|error| format!("cannot parse the archive's status: {error}"))
    }

    fn run(&self, verb: &str, topic: &str, options: &[&str]) -> Result<(), String> {
        let output = self.output(&[&["topic", verb, topic], options].concat());
        output.map(|_| ()).map_err(|error| format!("cannot {verb} topic {topic}: {error}"))
    }

    /// Runs `arqon` and returns its output. Blocks the thread.
    pub fn output(&self, arguments: &[&str]) -> Result<Vec<u8>, String> {
        let mut command = Command::new(&self.arqon);
        command.args(arguments).args(["--server", &self.servers]).stdin(Stdio::null());
        // Ctrl-C must not interrupt it, or the benchmark would not know which topics exist.
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        if let Some(token) = &self.token {
            command.env("ARQON_TOKEN", token).env_remove("ARQON_TOKEN_FILE");
            command.env_remove("ARQON_CA").env_remove("ARQON_CONTROL");
        }
        let output = command.output().map_err(|error| format!("cannot run {}: {error}", self.arqon.display()))?;
        match output.status.success() {
            true => Ok(output.stdout),
            false => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        }
    }
}
