//! Stop conditions and shutdown timing of `arqon work`.

use std::fs;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

use crate::Failure;
use crate::signals::StopSignals;

/// The stage of a shutdown, as seen by running commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd)]
pub(super) enum Stop {
    /// They may run to completion.
    No,
    /// They receive SIGTERM.
    End,
    /// They receive SIGKILL.
    Kill,
}

/// Waits until the shutdown has reached at least the stage `least`.
pub(super) async fn stopped(stop: &mut watch::Receiver<Stop>, least: Stop) {
    // If the sender is gone, the process is about to exit anyway.
    let _ = stop.wait_for(|stop| *stop >= least).await;
}

/// SIGINT and SIGTERM, and also the terminal's SIGHUP and SIGQUIT: exiting immediately on those would orphan the
/// running commands.
pub(super) struct Signals {
    usual: StopSignals,
    hangup: Option<Signal>,
    quit: Option<Signal>,
}

impl Signals {
    pub(super) fn listen() -> Result<Self, Failure> {
        let on = |kind| if is_ignored(kind) { None } else { signal(kind).ok() };
        Ok(Self { hangup: on(SignalKind::hangup()), quit: on(SignalKind::quit()), usual: StopSignals::listen()? })
    }

    pub(super) async fn wait(&mut self) {
        tokio::select! {
            () = self.usual.wait() => {}
            () = next(&mut self.hangup) => {}
            () = next(&mut self.quit) => {}
        }
    }
}

async fn next(signal: &mut Option<Signal>) {
    match signal {
        Some(signal) => _ = signal.recv().await,
        None => std::future::pending().await,
    }
}

/// Whether this process was started with the signal ignored, as by `nohup`.
fn is_ignored(kind: SignalKind) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    ignored.is_none_or(|signals| signals >> (kind.as_raw_value() - 1) & 1 == 1)
}
