//! Runs the command for one job of `arqon work`, and captures its output and any failure.
//!
//! The command runs in its own process group, for two reasons. Ctrl-C and service managers signal the whole group of
//! `arqon work`, and running commands must be allowed to finish. And terminating a command must also terminate all its
//! child processes.

use std::convert::Infallible;
use std::io::{self, Write as _};
use std::os::fd::AsFd;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use arqon_operators::tasks::{Stop, stopped};
use rustix::io::Errno;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{ChildStderr, ChildStdout, Command};
use tokio::sync::watch;
use tokio::time::sleep;

use super::process_group::ProcessGroup;
use super::stderr::Stderr;

/// The bytes per read.
const READ_SIZE: usize = 16 << 10;

/// Why a command has no result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Failed {
    /// The command failed. The reason is one line.
    Command(String),
    /// Likewise, with the exit code that the command returned.
    Exit(i32, String),
    /// It was terminated because the worker is shutting down.
    Stopped,
    /// It was terminated because its job was cancelled or its lease was lost.
    Lost,
}

/// A command's standard input, and how its output is handled.
pub(super) struct Streams<'a> {
    pub(super) input: &'a [u8],
    pub(super) output_size_max: usize,
    pub(super) stderr: Stderr,
}

/// How the wait for a command ends.
enum End {
    Exit(io::Result<ExitStatus>),
    TimedOut,
    OutputTooLarge,
    Stopped,
    Lost,
}

/// Runs `command`, and returns its standard output.
/// Background processes that the command leaves behind are not waited for. A command that is being terminated is killed
/// as soon as `overdue` completes. With `orphan_grace_period`, it is also terminated if this process dies.
pub(super) async fn run(
    mut command: Command,
    streams: Streams<'_>,
    limit: Duration,
    orphan_grace_period: Option<Duration>,
    stop: &mut watch::Receiver<Stop>,
    lost: impl Future<Output = ()>,
    overdue: impl Future<Output = ()>,
) -> Result<Vec<u8>, Failed> {
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0).spawn();
    let mut child = child.map_err(|error| Failed::Command(format!("cannot run sh: {error}")))?;
    let group = ProcessGroup::of(&child);
    let watchdog = orphan_grace_period.map(|period| group.watchdog(period)).transpose();
    let _watchdog =
        watchdog.map_err(|error| Failed::Command(format!("cannot start the command's watchdog: {error}")))?;
    let (Some(mut stdin), Some(stdout), Some(stderr)) = (child.stdin.take(), child.stdout.take(), child.stderr.take())
    else {
        return Err(Failed::Command("cannot run sh: it has no pipes".to_owned()));
    };
    let Streams { input, output_size_max, stderr: log } = streams;
    let mut printed = Printed { stdout, stderr, output: Vec::new(), log };
    let feed = async {
        // A command need not read its input.
        let _ = stdin.write_all(input).await;
        drop(stdin);
        std::future::pending::<Infallible>().await
    };
    let end = tokio::select! {
        biased;
        status = child.wait() => End::Exit(status),
        () = printed.read(output_size_max) => End::OutputTooLarge,
        never = feed => match never {},
        () = sleep(limit) => End::TimedOut,
        () = stopped(stop, Stop::End) => End::Stopped,
        () = lost => End::Lost,
    };
    printed.read_rest();
    let output = std::mem::take(&mut printed.output);
    let stderr_tail = std::mem::take(&mut printed.log).finish();
    printed.detach();
    if let End::Exit(_) = end {
        group.release();
    } else {
        let kill_now = async {
            tokio::select! {
                () = stopped(stop, Stop::Kill) => {}
                () = overdue => {}
            }
        };
        group.end(child, kill_now).await;
    }
    let too_large = || {
        let advice = "store large output as an artifact (arqon artifact put), or allow it with `arqon queue set --large-payloads`";
        format!("the command printed more than {output_size_max} bytes, the limit of a payload; {advice}")
    };
    let mut code = None;
    let problem = match end {
        End::Stopped => return Err(Failed::Stopped),
        End::Lost => return Err(Failed::Lost),
        End::TimedOut => format!("the command took longer than {} s", limit.as_secs_f64()),
        End::OutputTooLarge => too_large(),
        End::Exit(_) if output.len() > output_size_max => too_large(),
        End::Exit(Ok(status)) if status.success() => return Ok(output),
        End::Exit(Ok(status)) => {
            code = status.code();
            describe(status)
        }
        End::Exit(Err(error)) => format!("the command: {error}"),
    };
    let problem = if stderr_tail.is_empty() { problem } else { format!("{problem}: {stderr_tail}") };
    Err(match code {
        Some(code) => Failed::Exit(code, problem),
        None => Failed::Command(problem),
    })
}

/// What a command has printed so far.
struct Printed {
    stdout: ChildStdout,
    stderr: ChildStderr,
    output: Vec<u8>,
    log: Stderr,
}

impl Printed {
    /// Returns only if the output is too large. The command's exit ends the wait, not the closing of its pipes.
    async fn read(&mut self, output_size_max: usize) {
        let (mut out, mut err) = (vec![0; READ_SIZE], vec![0; READ_SIZE]);
        let (mut out_is_open, mut err_is_open) = (true, true);
        while self.output.len() <= output_size_max {
            tokio::select! {
                count = self.stdout.read(&mut out), if out_is_open => {
                    let count = count.unwrap_or(0);
                    out_is_open = count > 0;
                    self.output.extend(&out[..count]);
                }
                count = self.stderr.read(&mut err), if err_is_open => {
                    let count = count.unwrap_or(0);
                    err_is_open = count > 0;
                    self.log.write(&err[..count]);
                }
                else => std::future::pending().await,
            }
        }
    }

    /// Reads what is buffered in the pipes now, but nothing that is written after the command exited.
    fn read_rest(&mut self) {
        self.output.extend(read_now(&self.stdout));
        self.log.write(&read_now(&self.stderr));
    }

    /// Keeps draining the pipes, so that background processes that hold them can go on writing.
    fn detach(self) {
        async fn read_all(mut pipe: impl AsyncRead + Unpin, mut with: impl FnMut(&[u8])) {
            let mut bytes = vec![0; READ_SIZE];
            while let Ok(count @ 1..) = pipe.read(&mut bytes).await {
                with(&bytes[..count]);
            }
        }
        tokio::spawn(read_all(self.stdout, |_| {}));
        tokio::spawn(read_all(self.stderr, |bytes| drop(io::stderr().write_all(bytes))));
    }
}

fn read_now(pipe: &impl AsFd) -> Vec<u8> {
    let size = rustix::io::ioctl_fionread(pipe).unwrap_or(0) as usize;
    let mut bytes = vec![0; size];
    let mut end = 0;
    while end < size {
        match rustix::io::read(pipe, &mut bytes[end..]) {
            Ok(count @ 1..) => end += count,
            Err(Errno::INTR) => {}
            _ => break,
        }
    }
    bytes.truncate(end);
    bytes
}

fn describe(status: ExitStatus) -> String {
    match status.code() {
        Some(code) => format!("the command failed with exit code {code}"),
        None => format!("the command failed: {status}"),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rustix::process::{Pid, Signal, kill_process, test_kill_process};
    use tokio::time::timeout;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    async fn sh_until(script: &str, limit: Duration, stop: &watch::Sender<Stop>) -> Result<String, Failed> {
        let mut command = Command::new("sh");
        command.arg("-c").arg(script);
        let streams = Streams { input: b"job", output_size_max: 1 << 20, stderr: Stderr::default() };
        let output =
            run(command, streams, limit, None, &mut stop.subscribe(), std::future::pending(), std::future::pending())
                .await;
        output.map(|output| String::from_utf8(output).unwrap())
    }

    async fn sh(script: &str) -> Result<String, Failed> {
        sh_until(script, TIMEOUT, &watch::Sender::new(Stop::No)).await
    }

    async fn problem(script: &str) -> String {
        match sh(script).await {
            Err(Failed::Command(problem) | Failed::Exit(_, problem)) => problem,
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn stdout_is_the_result_and_stderr_is_the_failure_reason() {
        assert_eq!(sh("tr a-z A-Z").await.unwrap(), "JOB");
        assert_eq!(sh("exit 0").await.unwrap(), "");
        let failed = problem("echo out; echo no such colour >&2; echo ' giving up ' >&2; exit 3").await;
        assert_eq!(failed, "the command failed with exit code 3: no such colour | giving up");
        assert!(problem("kill -9 $$").await.contains("SIGKILL"));
        let long = problem("head -c 100000 /dev/zero | tr '\\0' x >&2; exit 1").await;
        assert!(long.ends_with("xxx") && long.len() < 1_000, "{} bytes", long.len());
        assert!(problem("cat /dev/zero").await.contains("printed more than 1048576 bytes"));
    }

    fn pid_in(file: &Path) -> Option<Pid> {
        Pid::from_raw(std::fs::read_to_string(file).ok()?.trim().parse().ok()?)
    }

    /// Whether a process is running. A zombie that has not been reaped yet is not.
    fn runs(pid: Pid) -> bool {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero()));
        stat.is_ok_and(|stat| !stat.contains(") Z "))
    }

    async fn eventually(condition: impl Fn() -> bool) {
        let held = async {
            while !condition() {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(TIMEOUT, held).await.expect("the condition becomes true");
    }

    /// Waiting for the first background process would take an hour, and the output of the second never ends.
    #[tokio::test]
    async fn background_processes_are_not_waited_for() {
        let shown = sh("sleep 3600 & echo $!").await.unwrap();
        let agent = Pid::from_raw(shown.trim().parse().unwrap()).unwrap();
        test_kill_process(agent).expect("the background process keeps running");
        kill_process(agent, Signal::KILL).unwrap();
        let shown = sh("echo $$; (while echo more; do sleep 0.001; done) & exit 0").await.unwrap();
        let group = Pid::from_raw(shown.lines().next().unwrap().parse().unwrap()).unwrap();
        rustix::process::kill_process_group(group, Signal::KILL).unwrap();
    }

    #[tokio::test]
    async fn a_timeout_terminates_the_command_and_its_children_gracefully() {
        let folder = tempfile::tempdir().unwrap();
        let [child, cleaned] = ["child", "cleaned"].map(|name| folder.path().join(name));
        let clean = format!("trap 'sleep 0.1; touch {}; exit' TERM", cleaned.display());
        // The shell exits immediately; its child needs time to clean up.
        let script = format!("sh -c \"{clean}; echo \\$\\$ > {}; while :; do sleep 0.01; done\"; :", child.display());
        let timed_out = sh_until(&script, Duration::from_secs(2), &watch::Sender::new(Stop::No)).await;
        assert_eq!(timed_out, Err(Failed::Command("the command took longer than 2 s".to_owned())));
        assert!(cleaned.exists() && !runs(pid_in(&child).unwrap()), "the child has exited before the job is requeued");
    }

    #[tokio::test]
    async fn a_second_stop_kills_commands_that_ignore_sigterm() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("pid");
        let script = format!("trap '' TERM; sleep 3600 & echo $! > {}; wait", file.display());
        let stop = watch::Sender::new(Stop::No);
        let stopping = async {
            eventually(|| pid_in(&file).is_some()).await;
            stop.send_replace(Stop::End);
            stop.send_replace(Stop::Kill);
        };
        let (ended, ()) = tokio::join!(sh_until(&script, TIMEOUT, &stop), stopping);
        assert_eq!(ended, Err(Failed::Stopped));
        eventually(|| !runs(pid_in(&file).unwrap())).await;
    }
}
