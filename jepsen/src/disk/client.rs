//! The client for a [`fuse`](super::fuse) disk server.

use std::{
    path::Path,
    process::Stdio,
    time::{Duration, Instant},
};

use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout, Command},
    time::timeout,
};

use super::fuse::{Counters, DiskCommand, DiskFaults, Lost, Response};
use crate::cluster::Error;

/// Timeout for the server to exit on its own.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the server to exit after SIGKILL. The kernel can delay this while it is busy with the mount.
const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for a response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// A running disk server. It is stopped on drop.
pub struct FuseClient {
    name: String,
    /// Closing this pipe stops the server.
    commands: Option<ChildStdin>,
    answers: Lines<BufReader<ChildStdout>>,
    child: Child,
}

impl FuseClient {
    /// Starts `arqon-jepsen disk STORE MOUNT` and waits until the disk is mounted.
    ///
    /// # Errors
    /// The server does not start or cannot mount the disk. It prints the reason to standard error.
    pub async fn start(binary: &Path, store: &Path, mount: &Path) -> Result<Self, Error> {
        let name = mount.display().to_string();
        let mut command = Command::new(binary);
        command.arg("disk").arg(store).arg(mount).stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let mut child = command.spawn().map_err(|error| Error::new(format!("cannot start disk {name}: {error}")))?;
        let (Some(commands), Some(answers)) = (child.stdin.take(), child.stdout.take()) else {
            return Err(Error::new(format!("disk {name} has no pipes")));
        };
        let mut disk = Self { name, commands: Some(commands), answers: BufReader::new(answers).lines(), child };
        disk.answer().await?;
        Ok(disk)
    }

    async fn answer(&mut self) -> Result<Response, Error> {
        let to_error = |text: String| Error::new(format!("disk {}: {text}", self.name));
        let line = timeout(RESPONSE_TIMEOUT, self.answers.next_line()).await;
        let line = line
            .map_err(|_| to_error("the server did not respond".to_owned()))?
            .map_err(|error| to_error(error.to_string()))?;
        let line = line.ok_or_else(|| to_error("the server exited".to_owned()))?;
        match serde_json::from_str(&line).map_err(|error| to_error(error.to_string()))? {
            Response::Failed(reason) => Err(to_error(reason)),
            answer => Ok(answer),
        }
    }

    async fn order(&mut self, order: DiskCommand) -> Result<Response, Error> {
        let to_error = |error: std::io::Error| Error::new(format!("disk {}: {error}", self.name));
        let mut text = serde_json::to_string(&order).map_err(|error| to_error(error.into()))?;
        text.push('\n');
        let Some(commands) = &mut self.commands else { return self.unexpected(&Response::Ready) };
        commands.write_all(text.as_bytes()).await.map_err(to_error)?;
        self.answer().await
    }

    fn unexpected<T>(&self, answer: &Response) -> Result<T, Error> {
        Err(Error::new(format!("disk {}: unexpected response {answer:?}", self.name)))
    }

    /// See [`DiskCommand::InjectFaults`].
    ///
    /// # Errors
    /// The disk does not respond.
    pub async fn inject_faults(&mut self, faults: DiskFaults) -> Result<(), Error> {
        self.order(DiskCommand::InjectFaults(faults)).await.map(|_| ())
    }

    /// See [`DiskCommand::Count`].
    ///
    /// # Errors
    /// The disk does not respond.
    pub async fn count(&mut self) -> Result<Counters, Error> {
        match self.order(DiskCommand::Count).await? {
            Response::Counted(counters) => Ok(counters),
            other => self.unexpected(&other),
        }
    }

    /// See [`DiskCommand::Off`].
    ///
    /// # Errors
    /// The disk does not respond.
    pub async fn off(&mut self) -> Result<(), Error> {
        self.order(DiskCommand::Off).await.map(|_| ())
    }

    /// See [`DiskCommand::Cut`].
    ///
    /// # Errors
    /// The disk is still in use.
    pub async fn cut(&mut self, seed: Option<u64>) -> Result<Lost, Error> {
        match self.order(DiskCommand::Cut { seed }).await? {
            Response::Lost(lost) => Ok(lost),
            other => self.unexpected(&other),
        }
    }

    /// Waits up to `limit` for the server to exit and be reaped. Returns whether it was.
    fn exits_within(&mut self, limit: Duration) -> bool {
        let end = Instant::now() + limit;
        while matches!(self.child.try_wait(), Ok(None)) {
            if Instant::now() > end {
                return false;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        true
    }
}

impl Drop for FuseClient {
    /// Waits for the server to unmount the disk and exit.
    fn drop(&mut self) {
        drop(self.commands.take());
        if self.exits_within(EXIT_TIMEOUT) {
            return;
        }
        // Releasing the run's claim removes the mount. The server may have just exited.
        let _ = self.child.start_kill();
        if !self.exits_within(KILL_TIMEOUT) {
            eprintln!("warning: the server of disk {} did not exit", self.name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::child::tests::fake_binary;

    #[tokio::test]
    async fn stuck_server_is_killed_and_reaped() {
        let dir = tempfile::tempdir().unwrap();
        let binary = fake_binary(dir.path(), "echo '\"ready\"'; exec sleep 600");
        let disk = FuseClient::start(&binary, &dir.path().join("store"), &dir.path().join("mount")).await.unwrap();
        let process = Path::new("/proc").join(disk.child.id().unwrap().to_string());
        assert!(process.exists());
        drop(disk);
        assert!(!process.exists(), "the process must not remain as a zombie");
    }
}
