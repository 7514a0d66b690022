//! Runs the system tools that set up hosts, such as `ip`, `nft`, `tc` and `mount`.

use std::{
    io::Write,
    os::unix::process::CommandExt,
    path::PathBuf,
    process::{Command as Sync, Output, Stdio},
    time::{Duration, Instant},
};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    process::{Child, Command},
    time::timeout,
};

use crate::cluster::Error;

/// Timeout for one command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// Time for a cancelled command to exit on its own, and again after it is killed.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Directories to search in addition to `PATH`.
const SYSTEM_FOLDERS: [&str; 3] = ["/usr/sbin", "/sbin", "/usr/local/sbin"];

/// Finds `program` in `PATH` or the system directories.
#[must_use]
pub fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain(SYSTEM_FOLDERS.map(PathBuf::from));
    folders.map(|folder| folder.join(program)).find(|file| file.is_file())
}

fn path_of(program: &str) -> PathBuf {
    find(program).unwrap_or_else(|| program.into())
}

/// Puts `command` out of reach of the signals that this process handles and that are sent to its group.
pub(super) fn detach(command: &mut Sync) {
    // With `posix_spawn`, a signal that arrives before the child has left the group stays pending and kills it. Setting
    // the GID makes the standard library fork instead, so the child keeps this process's handlers until `exec`.
    command.process_group(0).gid(rustix::process::getegid().as_raw());
}

fn check_output(program: &str, args: &[&str], output: Output) -> Result<String, Error> {
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    let reason = stderr.lines().find(|line| !line.trim().is_empty()).unwrap_or("no error output");
    Err(Error::new(format!("{program} {} failed ({}): {reason}", args.join(" "), output.status)))
}

/// A running command. Dropping it waits for it to exit, so that it cannot create anything after cleanup has run.
struct Tool(Child);

impl Tool {
    fn exits_within(&mut self, limit: Duration) -> bool {
        let end = Instant::now() + limit;
        while matches!(self.0.try_wait(), Ok(None)) {
            if Instant::now() > end {
                return false;
            }
            std::thread::sleep(Duration::from_millis(1));
        }
        true
    }
}

impl Drop for Tool {
    fn drop(&mut self) {
        if !self.exits_within(EXIT_TIMEOUT) {
            // It may have just exited.
            let _ = self.0.start_kill();
            self.exits_within(EXIT_TIMEOUT);
        }
    }
}

async fn all_of(pipe: Option<impl AsyncRead + Unpin>) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(mut pipe) = pipe {
        pipe.read_to_end(&mut bytes).await?;
    }
    Ok(bytes)
}

/// Runs `program` with `input` on its standard input, and returns its standard output.
///
/// # Errors
/// It is missing, fails or times out. The error quotes the first line of its standard error.
pub async fn run(program: &str, args: &[&str], input: &str) -> Result<String, Error> {
    let to_error = |error: std::io::Error| Error::new(format!("cannot run {program}: {error}"));
    let mut command = Command::new(path_of(program));
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    // Use a separate process group, so that Ctrl-C reaches only this process, which then cleans up.
    command.process_group(0);
    let mut tool = Tool(command.spawn().map_err(to_error)?);
    let child = &mut tool.0;
    let stdin = child.stdin.take();
    let stdout = child.stdout.take();
    let stderr = child.stderr.take();
    let feed = async move {
        if let Some(mut stdin) = stdin {
            // A command that reads no input may have exited already. Its exit status reports any failure.
            let _ = stdin.write_all(input.as_bytes()).await;
        }
    };
    let run = async {
        let ((), stdout, stderr, status) = tokio::join!(feed, all_of(stdout), all_of(stderr), child.wait());
        Ok::<_, std::io::Error>(Output { status: status?, stdout: stdout?, stderr: stderr? })
    };
    match timeout(COMMAND_TIMEOUT, run).await {
        Ok(output) => check_output(program, args, output.map_err(to_error)?),
        Err(_) => {
            let seconds = COMMAND_TIMEOUT.as_secs();
            Err(Error::new(format!("{program} {} did not finish within {seconds} s", args.join(" "))))
        }
    }
}

/// A blocking version of [`run`] for cleanup, where async code cannot run.
///
/// # Errors
/// As for [`run`], but there is no timeout.
pub fn run_blocking(program: &str, args: &[&str], input: &str) -> Result<String, Error> {
    let to_error = |error: std::io::Error| Error::new(format!("cannot run {program}: {error}"));
    let mut command = Sync::new(path_of(program));
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    // A second Ctrl-C must not interrupt the cleanup after the first.
    detach(&mut command);
    let mut child = command.spawn().map_err(to_error)?;
    if let Some(mut stdin) = child.stdin.take() {
        // As in `run`, the exit status reports any failure.
        let _ = stdin.write_all(input.as_bytes());
    }
    check_output(program, args, child.wait_with_output().map_err(to_error)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn cancelled_command_finishes_before_drop_returns() {
        let dir = tempfile::tempdir().unwrap();
        let begun = dir.path().join("begun");
        let made = dir.path().join("made");
        let script = format!("touch {}; sleep 0.3; touch {}", begun.display(), made.display());
        let args = ["-c", &script];
        {
            let mut tool = std::pin::pin!(run("sh", &args, ""));
            // If the command has already finished, there is nothing to cancel.
            while !begun.exists() && timeout(Duration::from_millis(10), tool.as_mut()).await.is_err() {}
        }
        assert!(made.exists(), "the command must finish before the drop returns");
    }

    #[tokio::test]
    async fn ctrl_c_does_not_kill_a_cleanup_command_as_it_starts() {
        const IS_CHILD: &str = "ARQON_TEST_OWN_GROUP";
        if std::env::var_os(IS_CHILD).is_none() {
            // The signals must not reach the other tests.
            let mut child = Sync::new(std::env::current_exe().unwrap());
            let output = child.arg("ctrl_c_does_not_kill").env(IS_CHILD, "1").process_group(0).output().unwrap();
            let report = String::from_utf8_lossy(&output.stdout);
            assert!(report.contains("1 passed"), "{report}");
            return;
        }
        let _handler = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::interrupt()).unwrap();
        let commands = std::thread::spawn(|| (0..100).find_map(|_| run_blocking("true", &[], "").err()));
        while !commands.is_finished() {
            rustix::process::kill_current_process_group(rustix::process::Signal::INT).unwrap();
            std::thread::sleep(Duration::from_millis(1));
        }
        assert_eq!(commands.join().unwrap().map(|error| error.to_string()), None);
    }

    #[tokio::test]
    async fn errors_quote_stderr_or_name_the_missing_command() {
        assert_eq!(run("cat", &[], "all of it").await.unwrap(), "all of it");
        assert_eq!(run_blocking("cat", &[], "all of it").unwrap(), "all of it");
        let error = run("sh", &["-c", "echo first >&2; echo second >&2; exit 3"], "").await.unwrap_err().to_string();
        assert!(error.contains("exit status: 3") && error.ends_with("first"), "{error}");
        assert!(run("no-such-program", &[], "").await.unwrap_err().to_string().contains("no-such-program"));
    }
}
