//! A process that ends a hardware command if its worker dies or freezes.
//!
//! ```text
//!   arqon work ── "12.5\n" (seconds left) ... "done\n" ──► watchdog ── SIGTERM, SIGKILL ──► the command's session
//! ```

use std::convert::Infallible;
use std::io;
use std::process::Stdio;
use std::time::Duration;

use arqon_sdk::PulseSignal;
use tokio::io::AsyncWriteExt;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

use crate::Failure;

/// Lets an emergency stop end a command within a second, even if it ignores SIGTERM.
const GRACE_PERIOD_MAX: Duration = Duration::from_millis(500);

/// Its arguments are the session, the grace period and the first timeout. `groups` lists the session's process groups.
const SCRIPT: &str = r#"
session=$1 left=$3
while left=$(timeout "$left" sh -c 'read -r line && echo "$line"'); do
    [ "$left" = done ] && exit 0
done
groups() {
    cat /proc/[0-9]*/stat | LC_ALL=C sed -nE "s/^.*\) . [0-9]+ ([0-9]+) $session [-0-9 ]{30,}\$/-\1/p" | sort -u
}
kill -TERM $(groups)
sleep "$2"
kill -KILL "-$session" $(groups)
exit 1
"#;

/// The time limits of a command that drives hardware.
#[derive(Clone, Copy)]
pub(super) struct Supervision<'a> {
    pub(super) lease: Duration,
    /// `None` for a silence hook.
    pub(super) pulse: Option<&'a PulseSignal>,
}

impl Supervision<'_> {
    /// The time between SIGTERM and SIGKILL. A fifth of the lease is left when a job is reported lost, and at least half
    /// of that is for SIGKILL to take effect.
    pub(super) fn grace_period(self) -> Duration {
        (self.lease / 10).min(GRACE_PERIOD_MAX)
    }

    /// Resolves when a command that is being terminated must be killed.
    pub(super) async fn overdue(self) {
        if let Some(pulse) = self.pulse {
            pulse.interrupted().await;
        }
        sleep(self.grace_period()).await;
    }

    /// How long the watchdog waits for the next heartbeat, in seconds.
    fn seconds_left(self) -> String {
        // The worker acts first if it can, since a second SIGTERM would interrupt the command's clean-up.
        let deadline = self.pulse.and_then(PulseSignal::lease_deadline).map(|at| at + self.grace_period());
        let left = deadline.map_or(self.lease / 2, |at| at.saturating_duration_since(Instant::now()));
        // Zero would mean no timeout.
        left.as_secs_f64().max(0.001).to_string()
    }
}

/// Ends the session unless it is fed, and at once if it is dropped.
pub(super) struct Watchdog<'a> {
    process: Child,
    supervision: Supervision<'a>,
}

impl<'a> Watchdog<'a> {
    /// Watches the session that `leader` leads.
    pub(super) fn start(leader: &Child, supervision: Supervision<'a>) -> io::Result<Self> {
        let session = leader.id().ok_or(io::ErrorKind::NotFound)?;
        // It may act a grace period later than the worker would, and must still finish within the lease.
        let grace_period = (supervision.lease / 20).min(GRACE_PERIOD_MAX);
        let process = Command::new("sh")
            .args(["-c", SCRIPT, "arqon-watchdog"])
            .args([session.to_string(), grace_period.as_secs_f64().to_string(), supervision.seconds_left()])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()?;
        Ok(Self { process, supervision })
    }

    /// Sends heartbeats until the future is dropped.
    pub(super) async fn feed(&mut self) -> Infallible {
        loop {
            sleep(self.supervision.lease / 10).await;
            self.send(&self.supervision.seconds_left()).await;
        }
    }

    /// Ends the watchdog. Returns whether it has signalled the command.
    pub(super) async fn dismiss(mut self) -> bool {
        self.send("done").await;
        self.process.wait().await.is_ok_and(|status| status.code() == Some(1))
    }

    async fn send(&mut self, line: &str) {
        if let Some(input) = &mut self.process.stdin {
            let _may_have_exited = input.write_all(format!("{line}\n").as_bytes()).await;
        }
    }
}

/// Fails if a program that supervision needs is missing.
pub(super) async fn check_tools() -> Result<(), Failure> {
    if !arqon_proto::platform::is_linux() {
        return Err(Failure::failed("an exclusive queue needs Linux, where all processes of a command can be ended"));
    }
    let script = "for tool in setsid timeout cat sed sort sleep; do command -v $tool >/dev/null || echo $tool; done";
    let output = Command::new("sh").args(["-c", script]).output().await;
    let output = output.map_err(|error| Failure::failed(format!("cannot run sh: {error}")))?;
    match String::from_utf8_lossy(&output.stdout).lines().next() {
        Some(tool) => Err(Failure::failed(format!("an exclusive queue needs the program `{tool}`; add it to PATH"))),
        None => Ok(()),
    }
}
