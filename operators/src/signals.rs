//! The signals that end an operator in order, so that its pulse is ended and reported.

use std::{fs, future::poll_fn, io, task::Poll};

use libc::{
    SIGABRT, SIGALRM, SIGHUP, SIGINT, SIGIO, SIGPROF, SIGPWR, SIGQUIT, SIGRTMAX, SIGRTMIN, SIGSTKFLT, SIGTERM, SIGUSR1,
    SIGUSR2, SIGVTALRM, SIGXCPU, SIGXFSZ,
};
use tokio::signal::unix::{Signal, signal};

/// Catches every signal that would terminate the process. A gateway should shut down on each, so that
/// its silence hook runs.
///
/// Faults such as SIGSEGV are left alone, and so is a signal that is already ignored, as by `nohup`. SIGINT and SIGTERM
/// always count, because shells ignore SIGINT for every background job.
#[derive(Debug)]
pub struct ExitSignals(Vec<Signal>);

impl ExitSignals {
    /// Installs the handlers.
    ///
    /// # Errors
    /// The runtime cannot listen for signals.
    pub fn listen() -> io::Result<Self> {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let ignored =
            status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
        let named = [
            SIGHUP, SIGQUIT, SIGABRT, SIGUSR1, SIGUSR2, SIGALRM, SIGSTKFLT, SIGXCPU, SIGXFSZ, SIGVTALRM, SIGPROF,
            SIGIO, SIGPWR,
        ];
        let mut signals = named
            .into_iter()
            .chain(SIGRTMIN()..=SIGRTMAX())
            .filter(|number| (ignored.unwrap_or(0) >> (number - 1)) & 1 == 0)
            // An emulator may reserve some of them.
            .filter_map(|number| signal(number.into()).ok())
            .collect::<Vec<_>>();
        signals.extend([signal(SIGINT.into())?, signal(SIGTERM.into())?]);
        Ok(Self(signals))
    }

    /// Waits for the next signal.
    pub async fn wait(&mut self) {
        poll_fn(|context| {
            self.0.iter_mut().map(|it| it.poll_recv(context)).find(Poll::is_ready).unwrap_or(Poll::Pending)
        })
        .await;
    }
}
