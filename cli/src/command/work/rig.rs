//! `arqon work` on an exclusive queue: the worker is a gateway, and each run of its command is a pulse.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use arqon_operators::tasks::Stop;
use arqon_proto::limits;
use arqon_sdk::{Cost, Interruption, Job, Pulse, SilenceHook};
use tokio::sync::watch;

use super::WorkArgs;
use super::execution::{self, Exit, Failed, Streams};
use super::stderr::Stderr;
use super::watchdog::Supervision;

/// Resolves when the command must end: its lease is lost, or its pulse is interrupted.
pub(super) async fn interrupted(job: &Job, pulse: Option<&Pulse>) -> Interruption {
    match pulse {
        Some(pulse) => pulse.signal().interrupted().await,
        None => {
            job.lost().await;
            Interruption::LeaseLost
        }
    }
}

/// Ends the pulse of a command that ran for `time`.
pub(super) fn end_pulse(pulse: Pulse, exit: Exit, time: Duration) {
    match exit {
        Exit::NotStarted => pulse.abandon(),
        Exit::Code(0) => pulse.finish(Cost { time, ..Cost::default() }),
        Exit::Code(code) => pulse.leave_open(format!("the command failed with exit code {code}")),
        Exit::Unclean(reason) => pulse.leave_open(reason),
    }
}

/// The hook that runs `--silence`.
pub(super) fn silence_hook(args: &WorkArgs) -> Option<SilenceHook> {
    let script = Arc::<str>::from(args.silence.as_deref()?);
    let lease = args.lease;
    Some(SilenceHook::new(move || silence(script.clone(), lease)))
}

/// A shutdown does not end the command. The SDK limits its time by dropping this future, which kills it.
async fn silence(script: Arc<str>, lease: Duration) -> Result<(), String> {
    let streams = Streams { input: b"", output_size_max: limits::PAYLOAD_SIZE_MAX, stderr: Stderr::default() };
    let command = execution::shell(&script, true);
    let supervision = Some(Supervision { lease, pulse: None });
    let (_sender, mut stop) = watch::channel(Stop::No);
    match execution::run(command, streams, Duration::MAX, supervision, &mut stop, pending()).await.0 {
        Ok(_) => Ok(()),
        Err(Failed::Command(problem) | Failed::Exit(_, problem) | Failed::Refused(_, problem)) => Err(problem),
        Err(Failed::Stopped | Failed::Lost) => Err("the command was terminated".to_owned()),
    }
}
