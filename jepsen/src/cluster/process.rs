//! Starts, signals and waits for node processes.

use std::{
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::{Child, Command},
    sync::oneshot,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{Cluster, Error, admin, fail};

/// Timeout for a node to become ready after it starts.
const READY_SECONDS_MAX: u64 = 60;
/// Timeout for a graceful shutdown.
const STOP_SECONDS_MAX: u64 = 30;
/// The signal number of SIGKILL.
pub(super) const SIGKILL: i32 = 9;

/// How a node exited.
#[derive(Clone, Debug)]
pub(crate) struct Exit {
    /// Whether the exit code was 0.
    pub success: bool,
    /// Whether it stopped with an error message, and not by a signal or a panic.
    pub reported_error: bool,
    /// The exit status and the last log line.
    pub description: String,
}

impl Cluster {
    /// Sets the binary that a node uses from its next start.
    ///
    /// # Errors
    /// No such node.
    pub fn set_binary(&mut self, number: u64, arqon: &Path) -> Result<(), Error> {
        let index = self.index(number)?;
        self.nodes[index].arqon = arqon.to_owned();
        Ok(())
    }

    /// A node's configured binary, ignoring one-off overrides.
    ///
    /// # Errors
    /// No such node.
    pub fn binary(&self, number: u64) -> Result<&Path, Error> {
        Ok(&self.nodes[self.index(number)?].arqon)
    }

    /// The executable of a node's running process, according to the kernel.
    #[must_use]
    pub fn runs_from(&self, number: u64) -> Option<PathBuf> {
        std::fs::read_link(format!("/proc/{}/exe", self.pid(number).ok()?.as_raw_nonzero())).ok()
    }

    /// Process ids of the running nodes.
    #[must_use]
    pub fn pids(&self) -> Vec<u32> {
        self.nodes.iter().filter_map(|node| node.child.as_ref().and_then(Child::id)).collect()
    }

    /// Whether a node has a process.
    #[must_use]
    pub fn runs(&self, number: u64) -> bool {
        self.nodes.iter().any(|node| node.number == number && node.child.is_some())
    }

    /// Sends a signal to a node.
    ///
    /// # Errors
    /// The node is not running, or the system call fails.
    pub fn signal(&self, number: u64, signal: Signal) -> Result<(), Error> {
        let pid = self.pid(number)?;
        kill_process(pid, signal).map_err(|error| Error(format!("cannot signal node {number}: {error}")))
    }

    fn pid(&self, number: u64) -> Result<Pid, Error> {
        let child = self.nodes[self.index(number)?].child.as_ref();
        let pid = child.and_then(Child::id).and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
        pid.ok_or_else(|| Error(format!("node {number} is not running")))
    }

    /// Whether the kernel reports a node as stopped by a signal.
    ///
    /// # Errors
    /// The node is not running.
    pub fn is_stopped(&self, number: u64) -> Result<bool, Error> {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.pid(number)?.as_raw_nonzero()));
        Ok(stat.unwrap_or_default().rsplit_once(')').is_some_and(|(_, rest)| rest.trim_start().starts_with('T')))
    }

    /// Sends SIGKILL to a node and waits for it to exit. Returns whether that signal caused the exit.
    ///
    /// # Errors
    /// The node is not running, or the system call fails.
    pub async fn kill(&mut self, number: u64) -> Result<bool, Error> {
        let index = self.index(number)?;
        let Some(mut child) = self.nodes[index].child.take() else {
            return fail(format!("node {number} is not running"));
        };
        child.start_kill().map_err(|error| Error(format!("cannot kill node {number}: {error}")))?;
        let status = child.wait().await.map_err(|error| Error(format!("cannot wait for node {number}: {error}")))?;
        Ok(status.signal() == Some(SIGKILL))
    }

    /// Finds a node that exited unexpectedly, and describes how.
    pub fn unexpected_exit(&mut self) -> Option<(u64, String)> {
        for node in &mut self.nodes {
            if let Some(status) = node.child.as_mut().and_then(|child| child.try_wait().ok().flatten()) {
                node.child = None;
                return Some((node.number, format!("exited unexpectedly ({status}): {}", last_line(&node.log))));
            }
        }
        None
    }

    /// Whether a node's process has exited, for any reason.
    pub fn has_ended(&mut self, number: u64) -> bool {
        let Some(node) = self.nodes.iter_mut().find(|node| node.number == number) else { return true };
        if node.child.as_mut().is_some_and(|child| !matches!(child.try_wait(), Ok(None))) {
            node.child = None;
        }
        node.child.is_none()
    }

    /// Whether a node exited with a startup error, judging by its last log line. A later failure logs more.
    pub fn failed_to_start(&mut self, number: u64) -> bool {
        let has_ended = self.has_ended(number);
        let mut nodes = self.nodes.iter().filter(|node| node.number == number);
        has_ended && nodes.any(|node| last_line(&node.log).starts_with("arqon: "))
    }

    /// Stops a node gracefully with SIGTERM and waits for it. Returns whether it exited successfully.
    ///
    /// # Errors
    /// The node is not running, or does not exit in time.
    pub async fn stop(&mut self, number: u64) -> Result<bool, Error> {
        self.signal(number, Signal::TERM)?;
        let index = self.index(number)?;
        let Some(mut child) = self.nodes[index].child.take() else {
            return fail(format!("node {number} is not running"));
        };
        match timeout(Duration::from_secs(STOP_SECONDS_MAX), child.wait()).await {
            Ok(Ok(status)) => Ok(status.success()),
            Ok(Err(error)) => fail(format!("cannot wait for node {number}: {error}")),
            Err(_) => fail(format!("node {number} did not exit within {STOP_SECONDS_MAX} s of SIGTERM")),
        }
    }

    /// Starts a node without waiting for it to become ready.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn begin(&mut self, number: u64) -> Result<(), Error> {
        let index = self.index(number)?;
        self.launch(index).map(|_| ())
    }

    /// Starts a node once with another binary and extra environment variables, without waiting for it.
    ///
    /// # Errors
    /// The process cannot be started.
    pub(crate) fn begin_with(&mut self, number: u64, binary: &Path, variables: &[(&str, &str)]) -> Result<(), Error> {
        let index = self.index(number)?;
        self.launch_with(index, binary, variables).map(|_| ())
    }

    /// Waits up to `limit` for a node to exit.
    ///
    /// # Errors
    /// The node is not running.
    pub(crate) async fn ends(&mut self, number: u64, limit: Duration) -> Result<Option<Exit>, Error> {
        let index = self.index(number)?;
        let node = &mut self.nodes[index];
        let Some(child) = node.child.as_mut() else { return fail(format!("node {number} is not running")) };
        let Ok(waited) = timeout(limit, child.wait()).await else { return Ok(None) };
        let status = waited.map_err(|error| Error(format!("cannot wait for node {number}: {error}")))?;
        node.child = None;
        let description = format!("ended ({status}): {}", last_line(&node.log));
        let reported_error = status.code() == Some(1) && !description.contains("panicked");
        Ok(Some(Exit { success: status.success(), reported_error, description }))
    }

    /// Waits for a node started with [`Cluster::begin`] to become ready.
    ///
    /// # Errors
    /// It exits or is not ready in time. The error quotes its last log line.
    pub async fn ready(&mut self, number: u64) -> Result<(), Error> {
        let index = self.index(number)?;
        self.wait_admin(index, Instant::now() + Duration::from_secs(READY_SECONDS_MAX)).await
    }

    /// Starts a node and waits until it is ready.
    ///
    /// # Errors
    /// It exits or is not ready in time. The error quotes its last log line.
    pub async fn restart(&mut self, number: u64) -> Result<(), Error> {
        let index = self.index(number)?;
        let line = self.launch(index)?;
        self.wait_ready(index, line).await
    }

    /// Waits up to `limit` for a node started with [`Cluster::begin`] to become ready. If it exits instead, returns the
    /// reason.
    pub async fn startup_error(&mut self, number: u64, limit: Duration) -> Option<String> {
        let index = self.index(number).ok()?;
        // A node that is running but not ready has not failed: it may be waiting for nodes that are down.
        let waited = timeout(limit, self.wait_admin(index, Instant::now() + limit * 2)).await;
        if !self.has_ended(self.nodes[index].number) {
            return None;
        }
        let node = &self.nodes[index];
        Some(waited.ok().and_then(Result::err).map_or_else(|| last_line(&node.log), |error| error.to_string()))
    }

    /// Starts the process. The receiver gets the line that the node prints once it is listening.
    pub(super) fn launch(&mut self, index: usize) -> Result<oneshot::Receiver<String>, Error> {
        let arqon = self.nodes[index].arqon.clone();
        self.launch_with(index, &arqon, &[])
    }

    fn launch_with(
        &mut self,
        index: usize,
        arqon: &Path,
        variables: &[(&str, &str)],
    ) -> Result<oneshot::Receiver<String>, Error> {
        let node = &mut self.nodes[index];
        let log = std::fs::OpenOptions::new().create(true).append(true).open(&node.log);
        let log = log.map_err(|error| Error(format!("cannot open {}: {error}", node.log.display())))?;
        let mut command = match &self.network {
            Some(network) => {
                let [binary, argument] = network.enter(node.number);
                let mut command = Command::new(binary);
                command.arg(argument).arg("--").arg(arqon);
                command
            }
            None => Command::new(arqon),
        };
        if let Some(library) = &self.faketime {
            let clock = node.config.with_extension("clock");
            if !clock.exists() {
                let written = std::fs::write(&clock, "+0");
                written.map_err(|error| Error(format!("cannot write {}: {error}", clock.display())))?;
            }
            command.env("LD_PRELOAD", library).env("FAKETIME_TIMESTAMP_FILE", clock);
            // Reading the file on every clock call would cost more than the node's own work.
            command.env("FAKETIME_CACHE_DURATION", "1").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
            command.env("DONT_FAKE_MONOTONIC", "1");
        }
        command.envs(variables.iter().copied());
        // With this flag the kernel kills the node when this process exits for any reason.
        command.args(["--parent-pid", &std::process::id().to_string(), "node", "--config"]).arg(&node.config);
        // Use a separate process group, so that Ctrl-C reaches only this process, which then stops the nodes.
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(log).process_group(0).kill_on_drop(true);
        let mut child = command.spawn().map_err(|error| Error(format!("cannot start {}: {error}", arqon.display())))?;
        let (ready, line) = oneshot::channel();
        if let Some(stdout) = child.stdout.take() {
            tokio::spawn(async move {
                let mut lines = BufReader::new(stdout).lines();
                if let Ok(Some(line)) = lines.next_line().await {
                    // The receiver is gone if the caller does not wait for the start.
                    let _ = ready.send(line);
                }
                // Discard further output so that the pipe does not fill up.
                while let Ok(Some(_)) = lines.next_line().await {}
            });
        }
        if let Some(pid) = child.id() {
            self.running.set(node.number, pid);
        }
        node.child = Some(child);
        Ok(line)
    }

    pub(super) async fn wait_ready(&mut self, index: usize, line: oneshot::Receiver<String>) -> Result<(), Error> {
        let deadline = Instant::now() + Duration::from_secs(READY_SECONDS_MAX);
        let node = &mut self.nodes[index];
        let number = node.number;
        match timeout_at(deadline, line).await {
            Ok(Ok(_)) => {}
            Ok(Err(_)) => return fail(format!("node {number} exited during startup: {}", last_line(&node.log))),
            Err(_) => {
                return fail(format!(
                    "node {number} is not listening after {READY_SECONDS_MAX} s: {}",
                    last_line(&node.log)
                ));
            }
        }
        self.wait_admin(index, deadline).await
    }

    async fn wait_admin(&mut self, index: usize, deadline: Instant) -> Result<(), Error> {
        let node = &mut self.nodes[index];
        let number = node.number;
        while !admin::is_ready(&node.admin).await {
            if Instant::now() > deadline {
                return fail(format!(
                    "node {number} is not ready after {READY_SECONDS_MAX} s: {}",
                    last_line(&node.log)
                ));
            }
            let ended = node.child.as_mut().and_then(|child| child.try_wait().ok().flatten());
            if let Some(status) = ended {
                return fail(format!("node {number} exited ({status}): {}", last_line(&node.log)));
            }
            sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }
}

/// The last line of a log, which usually explains why the process exited.
pub(crate) fn last_line(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let line = text.lines().rev().find(|line| !line.trim().is_empty()).unwrap_or("its log is empty");
    format!("{line} ({})", log.display())
}
