//! Commands that end with their job's attempt and with their worker.

pub mod process_group;
pub mod reaper;

use std::{ffi::OsStr, future::pending, io, process::ExitStatus};

use tokio::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command};

use process_group::ProcessGroup;
use reaper::Watched;

/// A running command. It is killed, with the processes that it has started, if this is dropped or the worker dies. So it
/// ends when its job times out, is cancelled, loses its lease or is requeued.
///
/// ```
/// use arqon_operators::Subprocess;
///
/// async fn build() -> std::io::Result<bool> {
///     let make = Subprocess::spawn("make", |command| command.arg("-j4"))?;
///     Ok(make.wait().await?.success())
/// }
/// ```
pub struct Subprocess {
    /// Its standard input, if that is piped.
    pub stdin: Option<ChildStdin>,
    /// Its standard output, if that is piped.
    pub stdout: Option<ChildStdout>,
    /// Its standard error, if that is piped.
    pub stderr: Option<ChildStderr>,
    // Killed first, since it may have yet to create its group.
    child: Child,
    group: ProcessGroup,
    _watched: Option<Watched>,
}

impl Subprocess {
    /// Starts `program` in a new process group, so Ctrl-C lets it finish during the drain. `configure` sets its arguments,
    /// environment and standard streams, and must not set its process group.
    ///
    /// # Errors
    /// As [`Command::spawn`], except that a missing program exits with 127, as in a shell.
    pub fn spawn(program: impl AsRef<OsStr>, configure: impl FnOnce(&mut Command) -> &mut Command) -> io::Result<Self> {
        reaper::start();
        let mut command = ProcessGroup::leader(program);
        let mut child = configure(&mut command).kill_on_drop(true).spawn()?;
        Ok(Self {
            stdin: child.stdin.take(),
            stdout: child.stdout.take(),
            stderr: child.stderr.take(),
            group: ProcessGroup::of(&child),
            _watched: child.id().map(Watched::new),
            child,
        })
    }

    /// Closes the command's input and waits for it to exit. If it has failed, this also ends the processes that it has left
    /// behind. Take any piped output first and read it meanwhile, since a full pipe blocks the command.
    ///
    /// # Errors
    /// As [`Child::wait`].
    pub async fn wait(mut self) -> io::Result<ExitStatus> {
        drop(self.stdin.take());
        let status = self.child.wait().await?;
        if status.success() {
            self.group.release();
        } else {
            self.group.end(&mut self.child, pending()).await;
        }
        Ok(status)
    }
}

#[cfg(test)]
mod tests {
    use std::{process::Stdio, time::Duration};

    use tokio::{io::AsyncReadExt, time::timeout};

    use super::*;

    /// The output closes once every process has ended. `timeout` moves to a process group of its own.
    #[tokio::test]
    async fn a_dropped_or_failed_command_leaves_no_process() {
        for is_dropped in [true, false] {
            let script = "timeout 600 sh -c 'echo; exec sleep 600' & read -r _; exit 3";
            let mut process =
                Subprocess::spawn("sh", |sh| sh.args(["-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped()))
                    .unwrap();
            let mut output = process.stdout.take().unwrap();
            output.read_u8().await.unwrap();
            if is_dropped {
                drop(process);
            } else {
                assert_eq!(process.wait().await.unwrap().code(), Some(3));
            }
            timeout(Duration::from_secs(60), output.read_to_end(&mut Vec::new())).await.unwrap().unwrap();
        }
    }
}
