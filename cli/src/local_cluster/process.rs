//! Runs an `arqon` role as a child process.
//!
//! Each child has its own process group, so Ctrl-C reaches only the parent, which stops its children in order. The
//! child also asks the kernel to kill it when its parent dies, so it is never orphaned. Spawn children from a thread
//! that outlives them: the kernel watches the spawning thread, not its process.

use std::ffi::OsStr;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::OnceLock;
use std::time::Duration;

use rustix::process::{Pid, Signal};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

use crate::Failure;

/// Longest ready line, in bytes.
const READY_LINE_SIZE_MAX: u64 = 64 << 10;
/// How much of a log's end is shown when its child fails, in bytes.
const LOG_TAIL_SIZE: u64 = 4 << 10;
/// How long a child may take to stop after SIGTERM. On a slow disk or a busy machine, transferring leadership and
/// flushing take long, and killing the child would skip both.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// One child. Dropping it kills it.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    stdout: Option<BufReader<ChildStdout>>,
    log: PathBuf,
}

impl Process {
    /// Starts this binary with `args`. Its standard error is appended to `log`.
    ///
    /// # Errors
    /// The log cannot be opened, or the process cannot be started.
    pub fn spawn(name: &str, args: &[impl AsRef<OsStr>], log: &Path) -> Result<Self, Failure> {
        let failed = |error: io::Error| Failure::failed(format!("cannot start {name}: {error}"));
        let stderr = open_log(log).map_err(failed)?;
        let program = own_program().map_err(failed)?;
        let mut child = Command::new(program)
            .arg("--parent-pid")
            .arg(std::process::id().to_string())
            .args(args)
            .env_remove("ARQON_NODE")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(stderr)
            .process_group(0)
            .kill_on_drop(true)
            .spawn()
            .map_err(failed)?;
        let stdout = child.stdout.take().map(BufReader::new);
        Ok(Self { name: name.to_owned(), child, stdout, log: log.to_owned() })
    }

    /// Waits for the line of JSON that the child prints when it is ready.
    ///
    /// # Errors
    /// The child exited or was not ready within `limit`. The error includes its last log line.
    pub async fn ready(&mut self, limit: Duration) -> Result<Value, Failure> {
        let mut text = String::new();
        let read = async {
            let Some(stdout) = self.stdout.as_mut() else { return Ok(0) };
            stdout.take(READY_LINE_SIZE_MAX).read_line(&mut text).await
        };
        match timeout(limit, read).await {
            Err(_) => Err(self.failure(&format!("was not ready within {} s", limit.as_secs()))),
            Ok(Err(error)) => Err(self.failure(&error.to_string())),
            Ok(Ok(_)) => serde_json::from_str(&text).map_err(|_| self.failure("did not start")),
        }
    }

    /// The process id.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.child.id()
    }

    /// Sends a signal, unless the child has already exited.
    ///
    /// # Errors
    /// The system call fails.
    pub fn signal(&self, signal: Signal) -> Result<(), Failure> {
        let pid = self.child.id().and_then(|pid| i32::try_from(pid).ok()).and_then(Pid::from_raw);
        let Some(pid) = pid else { return Ok(()) };
        rustix::process::kill_process(pid, signal)
            .map_err(|error| Failure::failed(format!("cannot signal {}: {error}", self.name)))
    }

    /// Kills with SIGKILL and waits until the process is gone.
    ///
    /// # Errors
    /// The system call fails.
    pub async fn kill(&mut self) -> Result<(), Failure> {
        self.child.kill().await.map_err(|error| Failure::failed(format!("cannot kill {}: {error}", self.name)))
    }

    /// Stops with SIGTERM, or SIGKILL when that takes too long.
    ///
    /// # Errors
    /// It had to be killed, or exited with an error.
    pub async fn stop(&mut self) -> Result<(), Failure> {
        if matches!(self.child.try_wait(), Ok(Some(status)) if status.signal() == Some(Signal::KILL.as_raw())) {
            // It was killed from outside, and had not been restarted yet.
            return Ok(());
        }
        self.signal(Signal::TERM)?;
        match timeout(STOP_TIMEOUT, self.child.wait()).await {
            // A child that has only just started has no signal handler yet, and is terminated by the signal.
            Ok(Ok(status)) if status.success() || status.signal() == Some(Signal::TERM.as_raw()) => Ok(()),
            Ok(Ok(status)) => Err(self.failure(&format!("exited with {status}"))),
            Ok(Err(error)) => Err(self.failure(&error.to_string())),
            Err(_) => {
                self.kill().await?;
                Err(self.failure(&format!("did not stop within {} s", STOP_TIMEOUT.as_secs())))
            }
        }
    }

    /// Waits until the process exits, and describes how.
    pub async fn exited(&mut self) -> Failure {
        match self.child.wait().await {
            // It was killed by a signal, so its log does not show why.
            Ok(status) if status.code().is_none() => Failure::failed(format!("{} exited with {status}", self.name)),
            Ok(status) => self.failure(&format!("exited with {status}")),
            Err(error) => self.failure(&error.to_string()),
        }
    }

    fn failure(&self, problem: &str) -> Failure {
        let tail = log_tail(&self.log);
        let last = tail.lines().rev().map(str::trim).find(|line| !line.is_empty());
        let log = self.log.display();
        match last {
            Some(last) => {
                let last = last.strip_prefix("arqon: ").unwrap_or(last);
                Failure::failed(format!("{} {problem}: {last} (log: {log})", self.name))
            }
            None => Failure::failed(format!("{} {problem} (log: {log})", self.name)),
        }
    }
}

/// The path of this binary. It is remembered, because the kernel reports another once an upgrade has replaced the file.
pub fn own_program() -> io::Result<&'static Path> {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    let path = std::env::current_exe()?;
    Ok(PATH.get_or_init(|| path))
}

fn open_log(path: &Path) -> io::Result<File> {
    if let Some(folder) = path.parent() {
        std::fs::create_dir_all(folder)?;
    }
    OpenOptions::new().create(true).append(true).open(path)
}

fn log_tail(path: &Path) -> String {
    let read = || {
        let mut file = File::open(path)?;
        let size = file.metadata()?.len();
        file.seek(SeekFrom::Start(size.saturating_sub(LOG_TAIL_SIZE)))?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        Ok::<_, io::Error>(bytes)
    };
    read().map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
}
