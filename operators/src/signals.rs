//! The signals that end an operator in order, so that its pulse is ended and reported.

use std::{future::poll_fn, io, task::Poll};

use libc::{
    SIGABRT, SIGALRM, SIGHUP, SIGINT, SIGPROF, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGVTALRM, SIGXCPU, SIGXFSZ,
};
use tokio::signal::unix::{Signal, signal};

use crate::platform::{extra_exit_signals, is_ignored};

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
        let named = [SIGHUP, SIGQUIT, SIGABRT, SIGUSR1, SIGUSR2, SIGALRM, SIGXCPU, SIGXFSZ, SIGVTALRM, SIGPROF];
        let mut signals = named
            .into_iter()
            .chain(extra_exit_signals())
            .filter(|number| !is_ignored(*number))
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
