//! Runs the command of `arqon work` for one job or a batch: its environment, its input and its results.

use std::time::Instant;

use arqon_proto::{ARTIFACTS_HEADER, is_error_data, limits};
use arqon_sdk::executor::{Call, Interrupt, Stage};
use arqon_sdk::{Job, NewEvent, Outcome, Pulse};

use super::execution::{self, Failed, Streams};
use super::refusal::Refusals;
use super::result_artifacts::ResultArtifacts;
use super::stderr::Stderr;
use super::watchdog::Supervision;
use super::{WorkArgs, lines, rig};
use crate::command::job::replayed;

/// The most output that one run of a command may print, which is the size limit of a large payload.
const OUTPUT_SIZE_MAX: usize = 1 << 30;

/// The variables that describe a single job.
fn job_variables(job: &Job) -> [(&'static str, String); 9] {
    let event = &job.event;
    [
        ("ARQON_JOB_ID", uuid::Uuid::from_bytes(event.id).to_string()),
        ("ARQON_JOB_SUBMITTED_ID", event.job_id().unwrap_or_default().replace('\0', "")),
        ("ARQON_JOB_PARTITION", event.partition.to_string()),
        ("ARQON_JOB_OFFSET", event.offset.to_string()),
        ("ARQON_JOB_ATTEMPT", job.attempt.to_string()),
        ("ARQON_JOB_KEY", String::from_utf8_lossy(&event.key).replace('\0', "")),
        ("ARQON_JOB_SCHEMA", event.schema.to_string()),
        ("TRACEPARENT", event.traceparent.replace('\0', "")),
        ("ARQON_JOB_ARTIFACTS", event.headers.get(ARTIFACTS_HEADER).map_or("", String::as_str).replace('\0', "")),
    ]
}

/// Runs the command once for `jobs`, of which there is at least one, and only one without `--batch`. Returns a result
/// for each, with its output and the command's artifacts, or why the run failed.
pub(super) async fn run_command(
    call: &Call,
    jobs: &[&Job],
    pulse: Option<Pulse>,
    args: &WorkArgs,
) -> Result<Vec<NewEvent>, Failed> {
    let job = jobs[0];
    let has_large_payloads = call.queue().description().queue.as_ref().is_some_and(|queue| queue.large_payloads);
    let payload_size_max = if has_large_payloads { OUTPUT_SIZE_MAX } else { limits::PAYLOAD_SIZE_MAX };
    let mut command = execution::shell(&args.exec, pulse.is_some());
    command
        .env("ARQON_JOB_TOPIC", &*job.event.topic)
        .env("ARQON_JOB_APP_VERSION", super::operator::app_version(args))
        .env("ARQON_JOB_REPLAY", job.replay().map_or("", |replay| &replay.id))
        .env("ARQON_JOB_EFFECTS", if job.has_effects() { "1" } else { "0" });
    if args.pass_token {
        match args.connect.variables() {
            Ok(variables) => command.envs(variables),
            Err(failure) => {
                pulse.into_iter().for_each(Pulse::abandon);
                return Err(Failed::Command(failure.to_string()));
            }
        };
    }
    let follow_ups =
        replayed::write(jobs).map_err(|error| Failed::Command(format!("cannot write a temporary file: {error}")))?;
    command.envs(follow_ups.as_ref().map(|file| (replayed::VARIABLE, file.path())));
    let mut batch_input = Vec::new();
    let (input, output_size_max) = if args.batch.is_some() {
        command.env("ARQON_BATCH_SIZE", jobs.len().to_string());
        for line in jobs.iter().filter_map(|job| lines::as_line(&job.event.payload)) {
            batch_input.extend_from_slice(&line);
            batch_input.push(b'\n');
        }
        (&batch_input[..], (payload_size_max + 1).saturating_mul(jobs.len()).min(OUTPUT_SIZE_MAX))
    } else {
        command.envs(job_variables(job));
        (&job.event.payload[..], payload_size_max)
    };
    let streams =
        Streams { input, output_size_max, stderr: Stderr::new(jobs.iter().copied().map(Job::reporter).collect()) };
    let artifacts = ResultArtifacts::create_for(&mut command);
    let refusals = Refusals::create_for(&mut command, args.pass_token);
    let started = Instant::now();
    let supervision = pulse.as_ref().map(|pulse| Supervision { lease: args.lease, pulse: Some(pulse.signal()) });
    let interrupted = interrupted(call, pulse.as_ref(), args);
    let killed = call.queue().reached(Stage::Killed);
    let (output, exit) = execution::run(command, streams, supervision, interrupted, killed).await;
    if let Some(pulse) = pulse {
        // A command that the hook has cut short may still exit with 0.
        let interruption = pulse.interruption().filter(|_| args.silence.is_some());
        rig::end_pulse(pulse, exit, started.elapsed());
        if let Some(interruption) = interruption {
            return Err(rig::failure_of(interruption));
        }
    }
    let output = output.map_err(|failed| refusals.explain(failed, &args.topic));
    let payloads = match args.batch {
        Some(_) => lines::split(&output?, jobs.len(), payload_size_max).map_err(Failed::Command)?,
        None => vec![output?],
    };
    let template = artifacts.attach_to(NewEvent::new("")).map_err(Failed::Command)?;
    let result = |payload: Vec<u8>| {
        let result = NewEvent { payload: payload.into(), ..template.clone() };
        if args.trust_exit_code || is_error_data(&result.payload) { result.outcome(Outcome::Succeeded) } else { result }
    };
    let results = payloads.into_iter().map(result).collect();
    Ok(match follow_ups {
        Some(file) => replayed::mark_unread(&file, jobs, results),
        None => results,
    })
}

/// Resolves when the command must be terminated.
async fn interrupted(call: &Call, pulse: Option<&Pulse>, args: &WorkArgs) -> Failed {
    // A pulse has its own timeout, which starts only when the job may fire.
    if let Some(pulse) = pulse {
        return tokio::select! {
            interruption = pulse.signal().interrupted() => rig::failure_of(interruption),
            () = call.queue().reached(Stage::Overdue) => Failed::Stopped,
        };
    }
    match call.interrupted().await {
        Interrupt::TimedOut => {
            Failed::Command(format!("the command took longer than {} s", args.timeout.as_secs_f64()))
        }
        Interrupt::Lost => Failed::Lost,
        Interrupt::Stopped => Failed::Stopped,
    }
}
