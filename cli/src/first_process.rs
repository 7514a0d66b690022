//! The first process of a container inherits all orphans, and must reap them.

use std::process::{Command, ExitCode};

use rustix::process::{Pid, Signal, WaitOptions, kill_process, wait};
use tokio::signal::unix::{SignalKind, signal};

use crate::Failure;

/// Runs this command again as a child, whose own children are not confused with orphans. Returns its exit code.
pub(crate) fn supervise() -> Result<ExitCode, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(Failure::failed)?;
    runtime.block_on(run()).map_err(|error| Failure::failed(format!("cannot run as the first process: {error}")))
}

async fn run() -> std::io::Result<ExitCode> {
    let mut ended = signal(SignalKind::child())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut command = Command::new(std::env::current_exe()?);
    // Ctrl-C in a terminal reaches both processes.
    let has_terminal = std::fs::File::open("/dev/tty").is_ok();
    let child = Pid::from_child(&command.args(std::env::args_os().skip(1)).spawn()?);
    loop {
        tokio::select! {
            _ = ended.recv() => {}
            _ = interrupt.recv(), if !has_terminal => kill_process(child, Signal::INT)?,
            _ = terminate.recv() => kill_process(child, Signal::TERM)?,
        }
        while let Some((pid, status)) = wait(WaitOptions::NOHANG)? {
            if pid == child {
                let code = status.exit_status().or(status.terminating_signal().map(|number| 128 + number));
                return Ok(ExitCode::from(code.unwrap_or(1) as u8));
            }
        }
    }
}
