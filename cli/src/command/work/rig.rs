//! `arqon work` on an exclusive queue: the worker is a gateway, and each run of its command is a pulse.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use arqon_operators::is_repeatable;
use arqon_proto::limits;
use arqon_sdk::executor::Queue;
use arqon_sdk::{Cost, Interruption, Job, Pulse, Refusal, SilenceHook};

use super::WorkArgs;
use super::execution::{self, Exit, Failed, Streams};
use super::stderr::Stderr;
use super::watchdog::Supervision;

/// Asks for permission to run the command for `job`, if the queue is exclusive and the job has effects.
pub(super) async fn fire(job: &Job, queue: &Queue, timeout: Duration) -> Result<Option<Pulse>, Refusal> {
    if !queue.description().exclusive || !job.has_effects() {
        return Ok(None);
    }
    // A time of zero would mean no timeout.
    let worst_case = Cost { time: timeout.max(Duration::from_micros(1)), ..Cost::default() };
    job.fire_within_budget(worst_case, is_repeatable(&job.event)).await.map(Some)
}

/// Why the command of an interrupted pulse has no result.
pub(super) fn failure_of(interruption: Interruption) -> Failed {
    match interruption {
        Interruption::LeaseLost => Failed::Lost,
        interruption => Failed::Command(interruption.to_string()),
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
    match execution::run(command, streams, supervision, pending(), pending()).await.0 {
        Ok(_) => Ok(()),
        Err(Failed::Command(problem) | Failed::Exit(_, problem) | Failed::Refused(_, problem)) => Err(problem),
        Err(Failed::Stopped | Failed::Lost) => Err("the command was terminated".to_owned()),
    }
}
