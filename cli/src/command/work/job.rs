//! Handles one job of `arqon work`, from running the command to settling the job.

use std::slice;
use std::time::{Duration, Instant};

use arqon_operators::tasks::{Stop, complete_through_outages, stopped};
use arqon_operators::{failed_result, is_repeatable};
use arqon_proto::{
    ARTIFACTS_HEADER, is_error_data,
    wire::{self, ErrorCode},
};
use arqon_sdk::{Cost, Error, EventType, Interruption, Job, NewEvent, Pulse, Refusal};
use futures_util::future::join_all;
use tokio::sync::watch;
use tokio::time::sleep;

use super::execution::{self, Failed, Streams};
use super::idle::retry_delay_max;
use super::refusal::Refusals;
use super::result_artifacts::ResultArtifacts;
use super::stderr::Stderr;
use super::watchdog::Supervision;
use super::{REQUEUE_TIMEOUT, WorkArgs, lines, operator, rig};
use crate::command::job::replayed;
use crate::failure;

/// How long a job waits after a quota has refused a request of its command.
const QUOTA_DELAY: Duration = Duration::from_secs(5);
/// The most output that one run of a command may print, which is the size limit of a large payload.
pub(super) const OUTPUT_SIZE_MAX: usize = 1 << 30;
const NOT_REPEATED: &str = "the job is not repeatable, so it ends with EFFECT_UNKNOWN";

/// The settings shared by all jobs of a run.
pub(super) struct JobSettings {
    pub(super) args: WorkArgs,
    /// Empty if jobs have no results.
    pub(super) results_topic: String,
    /// 0 for no limit.
    pub(super) attempts_max: u32,
    pub(super) is_exclusive: bool,
    /// The size limit of one result.
    pub(super) payload_size_max: usize,
}

/// The outcome of one attempt.
pub(super) struct Outcome {
    pub(super) partition: u32,
    pub(super) offset: u64,
    pub(super) attempt: u32,
    pub(super) settled: bool,
    /// Whether the job is finished for good: it is settled, or this was its last attempt.
    pub(super) ended: bool,
    /// The longest delay before the job is retried.
    pub(super) retry_in: Option<Duration>,
    pub(super) detail: String,
    /// The error for a permission that the command lacks. The worker then exits.
    pub(super) denied: Option<String>,
    /// The outcome of the result that this attempt stored.
    pub(super) stored: Option<arqon_sdk::Outcome>,
}

/// How an attempt settled its job.
enum Settled {
    Stored(arqon_sdk::Outcome),
    /// The job already had a result.
    Duplicate,
    WithoutResult,
}

impl Settled {
    fn detail(&self) -> &'static str {
        match self {
            Self::Stored(outcome) if !outcome.is_success() => "failed: the output has an `error`",
            Self::Stored(_) | Self::WithoutResult => "done",
            Self::Duplicate => "the job already had a result; this output was discarded",
        }
    }
}

impl Outcome {
    /// The job went back to its queue without using an attempt.
    fn returned(job: &Job, detail: String, retry_in: Option<Duration>, denied: Option<String>) -> Self {
        let partition = job.event.partition;
        let offset = job.event.offset;
        let attempt = job.attempt;
        Self { partition, offset, attempt, settled: false, ended: false, retry_in, detail, stored: None, denied }
    }
}

/// Runs the command for `job`, and settles the job accordingly.
pub(super) async fn run_job(job: Job, settings: &JobSettings, mut stop: watch::Receiver<Stop>) -> Outcome {
    // A job of a failed batch may have waited for the others.
    if *stop.borrow() != Stop::No || job.is_lost() {
        let _expires_instead = with_shutdown_timeout(&mut stop, job.put_back()).await;
        return Outcome::returned(&job, "not run: the worker stopped or lost the lease".to_owned(), None, None);
    }
    let is_unfit = settings.args.batch.is_some() && lines::as_line(&job.event.payload).is_none();
    let outcome = match fire(&job, settings).await {
        Ok(pulse) => match operator::replay_refusal(&job, &settings.args).or(is_unfit.then_some(lines::NOT_A_LINE)) {
            Some(reason) => Ok(failed_result(&job.event, reason).outcome(arqon_sdk::Outcome::Failed)),
            None => {
                let results = run_command(slice::from_ref(&job), pulse, settings, &mut stop).await;
                results.map(|mut results| results.remove(0))
            }
        },
        Err(Refusal { error, retry_in: None }) => Ok(failed_result(&job.event, &error.to_string())),
        Err(Refusal { error, retry_in: Some(delay) }) => {
            // If this fails, the lease expires instead.
            let _ = with_shutdown_timeout(&mut stop, job.postpone(delay)).await;
            return Outcome::returned(&job, format!("not run: {error}"), Some(delay), None);
        }
    };
    conclude(job, outcome, settings, stop).await
}

/// Settles `job` according to the outcome of its command.
pub(super) async fn conclude(
    job: Job,
    outcome: Result<NewEvent, Failed>,
    settings: &JobSettings,
    mut stop: watch::Receiver<Stop>,
) -> Outcome {
    let partition = job.event.partition;
    let offset = job.event.offset;
    let attempt = job.attempt;
    let returned = |detail, retry_in, denied| Outcome::returned(&job, detail, retry_in, denied);
    let runs_once = settings.is_exclusive && job.has_effects() && !is_repeatable(&job.event);
    if let Err(Failed::Refused(refusal, problem)) = &outcome {
        let (delay, end, denied) = match refusal {
            failure::Refusal::Quota => (QUOTA_DELAY, "postponed without using an attempt", None),
            failure::Refusal::Denied { error, .. } => {
                let denied = format!("{error}, which the command needs for artifacts");
                (Duration::ZERO, "requeued without using an attempt", Some(denied))
            }
        };
        let error = with_shutdown_timeout(&mut stop, job.postpone(delay)).await.err();
        let end = if runs_once { NOT_REPEATED } else { end };
        return returned(format!("{problem}; {}", error.as_deref().unwrap_or(end)), Some(delay), denied);
    }
    let (outcome, final_problem) = match outcome {
        Err(Failed::Exit(code, problem)) if !settings.args.retries_exit_code(code) => {
            (Ok(failed_result(&job.event, &problem).outcome(arqon_sdk::Outcome::Failed)), Some(problem))
        }
        outcome => (outcome, None),
    };
    let retry_delay = settings.args.retry_delay_after(attempt);
    let outcome = match outcome {
        Ok(result) => with_shutdown_timeout(&mut stop, complete(&job, settings, result)).await,
        Err(failed) => Ok(Err(failed)),
    };
    let stored = if let Ok(Ok(Settled::Stored(stored))) = outcome { Some(stored) } else { None };
    let (settled, ended, detail) = match outcome {
        Ok(Ok(settled)) => match final_problem.filter(|_| stored.is_some()) {
            Some(problem) => (true, true, format!("{problem}; not retried")),
            None => (true, true, settled.detail().to_owned()),
        },
        Err(error) => (false, false, error),
        Ok(Err(failed)) => {
            let is_lost = failed == Failed::Lost;
            let (problem, delay) = match failed {
                Failed::Command(problem) | Failed::Exit(_, problem) | Failed::Refused(_, problem) => {
                    (problem, retry_delay)
                }
                Failed::Stopped => ("dropped by its worker, which was stopped".to_owned(), Some(Duration::ZERO)),
                Failed::Lost => {
                    ("stopped: the job was cancelled, or its lease was lost".to_owned(), Some(Duration::ZERO))
                }
            };
            // After the last attempt, the broker dead-letters the job.
            let is_last = settings.attempts_max > 0 && attempt >= settings.attempts_max;
            let end = match (runs_once, is_last) {
                (true, _) => NOT_REPEATED,
                (false, true) => "no attempts left, so the job is dead-lettered",
                (false, false) => "requeued",
            };
            match with_shutdown_timeout(&mut stop, requeue(&job, delay, &problem)).await {
                Ok(()) => (false, is_last || runs_once, format!("{problem}; {end}")),
                Err(_) if is_lost => (false, false, problem),
                Err(error) => (false, false, format!("{problem}; {error}")),
            }
        }
    };
    let retry_in = (!ended).then(|| retry_delay_max(attempt, retry_delay));
    Outcome { partition, offset, attempt, settled, ended, retry_in, detail, stored, denied: None }
}

/// Asks for permission to run the command, if the queue is exclusive and the job has effects.
async fn fire(job: &Job, settings: &JobSettings) -> Result<Option<Pulse>, Refusal> {
    if !settings.is_exclusive || !job.has_effects() {
        return Ok(None);
    }
    let worst_case = Cost { time: settings.args.timeout, ..Cost::default() };
    job.fire_within_budget(worst_case, is_repeatable(&job.event)).await.map(Some)
}

/// Stores the result. The inner error means that the result was rejected, so the attempt has failed.
async fn complete(job: &Job, settings: &JobSettings, result: NewEvent) -> Result<Result<Settled, Failed>, Error> {
    if settings.results_topic.is_empty() {
        return job.ack().await.map(|()| Ok(Settled::WithoutResult));
    }
    let is_trusted =
        (settings.args.trust_exit_code || is_error_data(&result.payload)) && result.stated_outcome().is_none();
    let result = if is_trusted { result.outcome(arqon_sdk::Outcome::Succeeded) } else { result };
    let stated = result.stated_outcome().map(wire::Outcome::from).unwrap_or_default();
    let outcome = arqon_sdk::Outcome::of(stated, &settings.args.result_schema, &result.payload);
    let result =
        result.schema(settings.args.result_schema.clone()).key(job.event.key.clone()).event_type(EventType::JobResult);
    match complete_through_outages(job, &settings.results_topic, result).await {
        Err(error) if is_rejection(&error) => Ok(Err(Failed::Command(format!("the result was rejected: {error}")))),
        completed => completed
            .map(|completed| Ok(if completed.duplicate { Settled::Duplicate } else { Settled::Stored(outcome) })),
    }
}

fn is_rejection(error: &Error) -> bool {
    matches!(error, Error::Invalid { .. })
        || matches!(error.code(), Some(ErrorCode::PolicyBlocked | ErrorCode::ValidationError))
}

async fn requeue(job: &Job, delay: Option<Duration>, problem: &str) -> Result<(), Error> {
    match delay {
        Some(delay) => job.retry(delay, problem).await,
        None => job.fail(problem).await,
    }
}

/// Waits for the broker's response, but only briefly once the worker is shutting down.
async fn with_shutdown_timeout<T>(
    stop: &mut watch::Receiver<Stop>,
    settling: impl Future<Output = Result<T, Error>>,
) -> Result<T, String> {
    let late = async {
        stopped(stop, Stop::End).await;
        sleep(REQUEUE_TIMEOUT).await;
    };
    tokio::select! {
        settled = settling => settled.map_err(|error| error.to_string()),
        () = late => Err("the broker did not respond; the job will be redelivered when its lease expires".to_owned()),
    }
}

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
    jobs: &[Job],
    pulse: Option<Pulse>,
    settings: &JobSettings,
    stop: &mut watch::Receiver<Stop>,
) -> Result<Vec<NewEvent>, Failed> {
    let job = &jobs[0];
    let args = &settings.args;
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
        (&batch_input[..], (settings.payload_size_max + 1).saturating_mul(jobs.len()).min(OUTPUT_SIZE_MAX))
    } else {
        command.envs(job_variables(job));
        (&job.event.payload[..], settings.payload_size_max)
    };
    let streams = Streams { input, output_size_max, stderr: Stderr::new(jobs.iter().map(Job::reporter).collect()) };
    let artifacts = ResultArtifacts::create_for(&mut command);
    let refusals = Refusals::create_for(&mut command, args.pass_token);
    let started = Instant::now();
    let mut interruption = None;
    // A batch goes on while any of its jobs needs it.
    let lost =
        async { interruption = join_all(jobs.iter().map(|job| rig::interrupted(job, pulse.as_ref()))).await.pop() };
    let supervision = pulse.as_ref().map(|pulse| Supervision { lease: args.lease, pulse: Some(pulse.signal()) });
    let (output, exit) = execution::run(command, streams, args.timeout, supervision, stop, lost).await;
    if let Some(pulse) = pulse {
        // A command that the hook has cut short may still exit with 0.
        interruption = interruption.or(pulse.interruption().filter(|_| args.silence.is_some()));
        rig::end_pulse(pulse, exit, started.elapsed());
    }
    match interruption {
        Some(Interruption::LeaseLost) => return Err(Failed::Lost),
        Some(interruption) => return Err(Failed::Command(interruption.to_string())),
        None => {}
    }
    let output = output.map_err(|failed| refusals.explain(failed, &args.topic));
    let payloads = match args.batch {
        Some(_) => lines::split(&output?, jobs.len(), settings.payload_size_max).map_err(Failed::Command)?,
        None => vec![output?],
    };
    let mut result = NewEvent::new("");
    result = args.calibration.iter().fold(result, NewEvent::calibration);
    result = args.instrument.iter().fold(result, NewEvent::instrument);
    result = args.commit.iter().fold(result, NewEvent::commit);
    let result = artifacts.attach_to(result).map_err(Failed::Command)?;
    let results = payloads.into_iter().map(|payload| NewEvent { payload: payload.into(), ..result.clone() }).collect();
    Ok(match follow_ups {
        Some(file) => replayed::mark_unread(&file, jobs, results),
        None => results,
    })
}
