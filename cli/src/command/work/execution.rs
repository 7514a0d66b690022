//! Runs the command for one job of `arqon work`, and captures its output and any failure.
//!
//! The command runs in its own process group, for two reasons. Ctrl-C and service managers signal the whole group of
//! `arqon work`, and running commands must be allowed to finish. And terminating a command must also terminate all its
//! child processes. A command that drives hardware is *supervised*: it also has a watchdog.

use std::convert::Infallible;
use std::io::{self, Write as _};
use std::ops::RangeInclusive;
use std::os::fd::AsFd;
use std::process::{ExitStatus, Stdio};

use arqon_operators::process_group::ProcessGroup;
use arqon_operators::reaper::Watched;
use futures_util::future::{OptionFuture, join};
use rustix::io::Errno;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStderr, ChildStdout, Command};
use tokio::time::timeout;

use super::stderr::Stderr;
use super::watchdog::{Supervision, Watchdog};
use crate::failure::Refusal;

/// The bytes per read.
const READ_SIZE: usize = 16 << 10;
/// The exit codes with which a shell reports that its child died of a signal.
const SIGNAL_CODES: RangeInclusive<i32> = 129..=192;
const LEFT_BEHIND: &str = "the command left processes behind";

/// Why a command has no result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Failed {
    /// The command failed. The reason is one line.
    Command(String),
    /// Likewise, with the exit code that the command returned.
    Exit(i32, String),
    /// Likewise, after the bus had refused one of its requests.
    Refused(Refusal, String),
    /// It was terminated because the worker is shutting down.
    Stopped,
    /// It was terminated because its job was cancelled or its lease was lost.
    Lost,
}

/// How the processes of a supervised command have ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Exit {
    NotStarted,
    /// All of them have exited by themselves.
    Code(i32),
    /// They may not have cleaned up, for this reason.
    Unclean(&'static str),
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
    OutputTooLarge,
    Interrupted(Failed),
}

/// The command that runs `script`, without the worker's credentials.
pub(super) fn shell(script: &str, is_supervised: bool) -> Command {
    let mut command = if is_supervised { Command::new("setsid") } else { ProcessGroup::leader("sh") };
    if is_supervised {
        // It waits for an empty line, which is sent once its watchdog runs.
        command.args(["sh", "-c", &format!("read -r _ || exit; {script}")]);
    } else {
        command.args(["-c", script]);
    }
    command.env_remove("ARQON_TOKEN").env_remove("ARQONBUS_TOKEN").env_remove("ARQON_TOKEN_FILE");
    command
}

/// Runs a `command` from [`shell`], and returns its standard output. Background processes that it leaves behind keep
/// running, unless it fails or has a `supervision`. It is terminated when `interrupted` gives a reason, and `killed` cuts
/// its grace period short.
pub(super) async fn run(
    mut command: Command,
    streams: Streams<'_>,
    supervision: Option<Supervision<'_>>,
    interrupted: impl Future<Output = Failed>,
    killed: impl Future<Output = ()>,
) -> (Result<Vec<u8>, Failed>, Exit) {
    let started =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().and_then(|child| {
            Ok((supervision.map(|supervision| Watchdog::start(&child, supervision)).transpose()?, child))
        });
    let (watchdog, child) = match started {
        Ok(started) => started,
        Err(error) => return (Err(Failed::Command(format!("cannot run sh: {error}"))), Exit::NotStarted),
    };
    let _watched = child.id().filter(|_| watchdog.is_none()).map(Watched::new);
    let ended = wait(child, streams, supervision, interrupted, killed);
    let Some(mut watchdog) = watchdog else { return ended.await };
    let (output, exit) = tokio::select! {
        biased;
        ended = ended => ended,
        never = watchdog.feed() => match never {},
    };
    let exit = if watchdog.dismiss().await { Exit::Unclean("the worker froze while the command ran") } else { exit };
    match (output, exit) {
        (Ok(_), Exit::Unclean(reason)) => (Err(Failed::Command(reason.to_owned())), exit),
        // `--retry-on` must not turn an unknown effect into a plain failure.
        (Err(Failed::Exit(_, problem)), Exit::Unclean(_)) => (Err(Failed::Command(problem)), exit),
        ended => ended,
    }
}

async fn wait(
    mut child: Child,
    streams: Streams<'_>,
    supervision: Option<Supervision<'_>>,
    interrupted: impl Future<Output = Failed>,
    killed: impl Future<Output = ()>,
) -> (Result<Vec<u8>, Failed>, Exit) {
    let group = ProcessGroup::of(&child);
    let (Some(mut stdin), Some(stdout), Some(stderr)) = (child.stdin.take(), child.stdout.take(), child.stderr.take())
    else {
        return (Err(Failed::Command("cannot run sh: it has no pipes".to_owned())), Exit::NotStarted);
    };
    let Streams { input, output_size_max, stderr: log } = streams;
    let mut printed = Printed { stdout, stderr, output: Vec::new(), log };
    let mut is_started = supervision.is_none();
    let feed = async {
        is_started = is_started || stdin.write_all(b"\n").await.is_ok();
        // A command need not read its input.
        let _ = stdin.write_all(input).await;
        drop(stdin);
        std::future::pending::<Infallible>().await
    };
    let end = tokio::select! {
        biased;
        status = child.wait() => End::Exit(status),
        failed = interrupted => End::Interrupted(failed),
        never = feed => match never {},
        () = printed.read(output_size_max) => End::OutputTooLarge,
    };
    printed.read_rest();
    let output = std::mem::take(&mut printed.output);
    let stderr_tail = std::mem::take(&mut printed.log).finish();
    let pipes_closed = printed.detach();
    let mut exit = end_processes(child, group, matches!(end, End::Exit(_)), supervision, killed).await;
    if !is_started {
        exit = Exit::NotStarted;
    }
    // This finds a process that has left the session.
    if let (Exit::Code(_), Some(supervision)) = (exit, supervision)
        && timeout(supervision.grace_period(), pipes_closed).await.is_err()
    {
        exit = Exit::Unclean(LEFT_BEHIND);
    }
    (result(end, output, &stderr_tail, output_size_max), exit)
}

/// Terminates the command unless it `has_exited`, and whatever a failed or supervised one has left behind.
async fn end_processes(
    mut child: Child,
    group: ProcessGroup,
    has_exited: bool,
    supervision: Option<Supervision<'_>>,
    killed: impl Future<Output = ()>,
) -> Exit {
    let kill_now = async {
        tokio::select! {
            () = killed => {}
            Some(()) = OptionFuture::from(supervision.map(Supervision::overdue)) => {}
        }
    };
    if !has_exited {
        if group.end(&mut child, kill_now).await {
            return Exit::Unclean("the command had to be killed");
        }
    } else if let Some(supervision) = supervision
        && timeout(supervision.grace_period(), group.exited(&mut child)).await.is_err()
    {
        group.end(&mut child, kill_now).await;
        return Exit::Unclean(LEFT_BEHIND);
    } else if supervision.is_none() && !child.wait().await.is_ok_and(|status| status.success()) {
        group.end(&mut child, kill_now).await;
    } else {
        group.release();
    }
    let code = child.wait().await.ok().and_then(|status| status.code());
    code.filter(|code| !SIGNAL_CODES.contains(code)).map_or(Exit::Unclean("the command died of a signal"), Exit::Code)
}

fn result(end: End, output: Vec<u8>, stderr_tail: &str, output_size_max: usize) -> Result<Vec<u8>, Failed> {
    let too_large = || {
        let advice = "store large output as an artifact (arqon artifact put), or allow it with `arqon queue set --large-payloads`";
        format!("the command printed more than {output_size_max} bytes, the limit of a payload; {advice}")
    };
    let mut code = None;
    let problem = match end {
        End::Interrupted(Failed::Command(problem)) => problem,
        End::Interrupted(failed) => return Err(failed),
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
        let mut out = vec![0; READ_SIZE];
        let mut err = vec![0; READ_SIZE];
        let mut out_is_open = true;
        let mut err_is_open = true;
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

    /// Keeps draining the pipes, so that background processes that hold them can go on writing. The returned future
    /// resolves when they are closed.
    fn detach(self) -> impl Future<Output: Send> {
        async fn read_all(mut pipe: impl AsyncRead + Unpin, mut with: impl FnMut(&[u8])) {
            let mut bytes = vec![0; READ_SIZE];
            while let Ok(count @ 1..) = pipe.read(&mut bytes).await {
                with(&bytes[..count]);
            }
        }
        join(
            tokio::spawn(read_all(self.stdout, |_| {})),
            tokio::spawn(read_all(self.stderr, |bytes| drop(io::stderr().write_all(bytes)))),
        )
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
    use std::future::{pending, ready};
    use std::path::Path;
    use std::time::Duration;

    use rustix::process::{Pid, Signal, kill_process, test_kill_process};
    use tokio::time::sleep;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    async fn sh_until(
        script: &str,
        interrupted: impl Future<Output = Failed>,
        killed: impl Future<Output = ()>,
    ) -> Result<String, Failed> {
        let streams = Streams { input: b"job", output_size_max: 1 << 20, stderr: Stderr::default() };
        let (output, _) = run(shell(script, false), streams, None, interrupted, killed).await;
        output.map(|output| String::from_utf8(output).unwrap())
    }

    async fn sh(script: &str) -> Result<String, Failed> {
        sh_until(script, pending(), pending()).await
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

    /// `timeout` moves to a process group of its own.
    #[tokio::test]
    async fn a_failed_command_leaves_no_process_to_run_beside_its_retry() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("pid");
        let child = format!("timeout 3600 sh -c 'echo $$ > {}; exec sleep 3600'", file.display());
        let failed = problem(&format!("{child} & until [ -s {} ]; do sleep 0.01; done; exit 3", file.display())).await;
        assert_eq!(failed, "the command failed with exit code 3");
        assert!(!runs(pid_in(&file).unwrap()));
    }

    #[tokio::test]
    async fn a_timeout_terminates_the_command_and_its_children_gracefully() {
        let folder = tempfile::tempdir().unwrap();
        let [child, cleaned] = ["child", "cleaned"].map(|name| folder.path().join(name));
        let clean = format!("trap 'sleep 0.1; touch {}; exit' TERM", cleaned.display());
        // The shell exits immediately; its child needs time to clean up.
        let script = format!("sh -c \"{clean}; echo \\$\\$ > {}; while :; do sleep 0.01; done\"; :", child.display());
        let interrupted = async {
            eventually(|| pid_in(&child).is_some()).await;
            Failed::Command("timed out".to_owned())
        };
        let ended = sh_until(&script, interrupted, pending()).await;
        assert!(matches!(ended, Err(Failed::Command(problem)) if problem.starts_with("timed out")));
        assert!(cleaned.exists() && !runs(pid_in(&child).unwrap()), "the child has exited before the job is requeued");
    }

    #[tokio::test]
    async fn a_second_stop_kills_commands_that_ignore_sigterm() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("pid");
        let script = format!("trap '' TERM; sleep 3600 & echo $! > {}; wait", file.display());
        let stopping = async {
            eventually(|| pid_in(&file).is_some()).await;
            Failed::Stopped
        };
        assert_eq!(sh_until(&script, stopping, ready(())).await, Err(Failed::Stopped));
        eventually(|| !runs(pid_in(&file).unwrap())).await;
    }
}
