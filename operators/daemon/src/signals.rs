//! The signals that end a daemon in order, so that its pulse is ended and reported.

use std::{fs, future::poll_fn, io, task::Poll};

use libc::{
    SIGABRT, SIGALRM, SIGHUP, SIGINT, SIGIO, SIGPROF, SIGPWR, SIGQUIT, SIGRTMAX, SIGRTMIN, SIGSTKFLT, SIGTERM, SIGUSR1,
    SIGUSR2, SIGVTALRM, SIGXCPU, SIGXFSZ,
};
use tokio::signal::unix::signal;

/// Catches every signal that would terminate the process, and resolves at the first.
///
/// Faults such as SIGSEGV are left alone, and so is a signal that is already ignored, as by `nohup`. SIGINT and SIGTERM
/// always count, because shells ignore SIGINT for every background job.
pub(crate) fn termination() -> io::Result<impl Future<Output = ()>> {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    let named = [
        SIGHUP, SIGQUIT, SIGABRT, SIGUSR1, SIGUSR2, SIGALRM, SIGSTKFLT, SIGXCPU, SIGXFSZ, SIGVTALRM, SIGPROF, SIGIO,
        SIGPWR,
    ];
    let mut signals = named
        .into_iter()
        .chain(SIGRTMIN()..=SIGRTMAX())
        .filter(|number| (ignored.unwrap_or(0) >> (number - 1)) & 1 == 0)
        // An emulator may reserve some of them.
        .filter_map(|number| signal(number.into()).ok())
        .collect::<Vec<_>>();
    signals.extend([signal(SIGINT.into())?, signal(SIGTERM.into())?]);
    Ok(poll_fn(move |context| {
        if signals.iter_mut().any(|signal| signal.poll_recv(context).is_ready()) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }))
}
