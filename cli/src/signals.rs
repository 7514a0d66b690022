//! The signals that stop a process.

use std::{fs, future::poll_fn, task::Poll};

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::Failure;

/// The signals that ask a process to stop.
pub struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl StopSignals {
    /// Installs the handlers. From here on, the signals no longer terminate the process.
    ///
    /// # Errors
    /// The runtime cannot listen for signals.
    pub fn listen() -> Result<Self, Failure> {
        let on = |kind| signal(kind).map_err(|error| Failure::failed(format!("cannot listen for signals: {error}")));
        Ok(Self { interrupt: on(SignalKind::interrupt())?, terminate: on(SignalKind::terminate())? })
    }

    /// Waits for one of them.
    pub async fn wait(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// SIGINT and SIGTERM, and also SIGHUP, SIGQUIT, SIGALRM, SIGUSR1 and SIGUSR2: exiting immediately on those would orphan
/// running commands or a load test, or leave hardware on.
pub struct TerminalSignals {
    usual: StopSignals,
    others: Vec<Signal>,
}

impl TerminalSignals {
    /// Installs the handlers, except for signals that are ignored.
    ///
    /// # Errors
    /// The runtime cannot listen for signals.
    pub fn listen() -> Result<Self, Failure> {
        let on = |kind| if is_ignored(kind) { None } else { signal(kind).ok() };
        let kinds = [
            SignalKind::hangup(),
            SignalKind::quit(),
            SignalKind::alarm(),
            SignalKind::user_defined1(),
            SignalKind::user_defined2(),
        ];
        Ok(Self { others: kinds.into_iter().filter_map(on).collect(), usual: StopSignals::listen()? })
    }

    /// Waits for one of them.
    pub async fn wait(&mut self) {
        let other = poll_fn(|context| {
            self.others.iter_mut().map(|signal| signal.poll_recv(context)).find(Poll::is_ready).unwrap_or(Poll::Pending)
        });
        tokio::select! {
            () = self.usual.wait() => {}
            _ = other => {}
        }
    }
}

/// Whether this process was started with the signal ignored, as by `nohup`.
fn is_ignored(kind: SignalKind) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    ignored.is_none_or(|signals| signals >> (kind.as_raw_value() - 1) & 1 == 1)
}
