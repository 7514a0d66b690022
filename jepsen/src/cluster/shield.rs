//! A real `arqon shield` process in front of the nodes. It listens on loopback, and reaches the nodes as clients do.

use std::{fs, os::unix::process::ExitStatusExt, path::PathBuf, process::Stdio, time::Duration};

use tokio::{
    process::Command,
    time::{Instant, sleep},
};
use toml::{Table, Value};

use super::{Cluster, Error, admin, certificates, fail, last_line, misconfig::write, process::SIGKILL};

/// Timeout for the Shield to become ready after its first start.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Cluster {
    /// Points the Shield of `arqon up --prepare` at the members, starts it and waits until it is ready. Returns its URL.
    pub(crate) async fn start_shield(&mut self) -> Result<String, Error> {
        let path = self.shield_log().with_extension("toml");
        let to_error = |text: &str| Error(format!("{}: {text}", path.display()));
        let text = fs::read_to_string(&path).map_err(|error| to_error(&error.to_string()))?;
        let mut config: Table = toml::from_str(&text).map_err(|error| to_error(error.message()))?;
        config.insert(
            "servers".to_owned(),
            Value::Array(self.members().map(|node| node.client.as_str().into()).collect()),
        );
        // The nodes may be outside loopback without TLS.
        config.insert("dev".to_owned(), Value::Boolean(true));
        if self.ca.is_some() {
            certificates::trust(&mut config);
        }
        write(&path, &config)?;
        let [Some(listen), Some(health)] = ["listen", "admin"].map(|key| config.get(key).and_then(Value::as_str))
        else {
            return Err(to_error("has no listen or admin address"));
        };
        self.launch_shield()?;
        let deadline = Instant::now() + READY_TIMEOUT;
        while !admin::is_ready(health).await {
            if Instant::now() > deadline {
                return fail(format!("the Shield is not ready: {}", last_line(&self.shield_log())));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(format!("ws://{listen}"))
    }

    /// Starts the Shield with the first node's binary, without waiting for it.
    pub(crate) fn launch_shield(&mut self) -> Result<(), Error> {
        let to_error = |error: std::io::Error| Error(format!("cannot start the Shield: {error}"));
        let log = fs::OpenOptions::new().create(true).append(true).open(self.shield_log()).map_err(to_error)?;
        let mut command = Command::new(&self.nodes[0].arqon);
        command.args(["--parent-pid", &std::process::id().to_string(), "shield", "--config"]);
        command.arg(self.shield_log().with_extension("toml"));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).process_group(0).kill_on_drop(true);
        self.shield = Some(command.spawn().map_err(to_error)?);
        Ok(())
    }

    /// Sends SIGKILL to the Shield and waits for it to exit. Fails if it had already exited.
    pub(crate) async fn kill_shield(&mut self) -> Result<(), Error> {
        if let Some(mut child) = self.shield.take()
            && child.start_kill().is_ok()
            && child.wait().await.is_ok_and(|status| status.signal() == Some(SIGKILL))
        {
            return Ok(());
        }
        fail(format!("the Shield exited unexpectedly: {}", last_line(&self.shield_log())))
    }

    fn shield_log(&self) -> PathBuf {
        self.token_key.with_file_name("shield.log")
    }
}
