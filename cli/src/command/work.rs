//! `arqon work`: runs a command for each job of a queue.

mod batch;
mod execution;
mod idle;
mod job;
mod lines;
mod operator;
mod refusal;
mod result_artifacts;
mod rig;
mod stderr;
mod watchdog;

use std::sync::Arc;
use std::time::Duration;

use arqon_operators::tasks::{Stop, Task, TaskSource, run_tasks};
use arqon_operators::{Backoff, ExitSignals, Presence, reaper};
use arqon_proto::wire::ErrorCode;
use arqon_proto::{check_label, check_schema, limits};
use arqon_replay::lifecycle::VersionName;
use arqon_sdk::{Client, HookGuard, Worker, WorkerOptions};
use futures_util::stream;
use tokio::sync::watch;
use tokio::task::JoinError;
use tokio::time::timeout;

use crate::connect::ConnectControl;
use crate::time::parse_duration;
use crate::{Failure, output};
use idle::IdleTimer;
use job::{JobSettings, OUTPUT_SIZE_MAX, Outcome};
pub(super) use refusal::record_refusal_if_in_job;
pub(super) use result_artifacts::attach_to_result_if_in_job;

/// How long shutdown waits for jobs to be requeued. They are redelivered in any case.
const REQUEUE_TIMEOUT: Duration = Duration::from_millis(1_500);

/// The SDK's limit on the jobs that one worker holds.
const HELD_COUNT_MAX: usize = 10_000;
const LINGER_DEFAULT: Duration = Duration::from_millis(100);

/// Arguments of `arqon work`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Example: arqon work demo.jobs --group upper --exec 'tr a-z A-Z'\n\n\
    The command runs under sh with the job's payload on standard input. If it exits with 0, its standard\n\
    output is published as the job's only result (if the topic has a results topic) and the job is\n\
    acknowledged. Otherwise the job is requeued and retried later. After the topic's maximum number of\n\
    attempts, the job is dead-lettered with each attempt's exit status and last lines of standard error.\n\
    Background processes that the command leaves behind are not waited for, and are terminated if it failed.\n\n\
    These environment variables are set: ARQON_JOB_ID, ARQON_JOB_TOPIC, ARQON_JOB_PARTITION,\n\
    ARQON_JOB_OFFSET, ARQON_JOB_ATTEMPT, ARQON_JOB_KEY, ARQON_JOB_SCHEMA, ARQON_JOB_ARTIFACTS,\n\
    ARQON_JOB_SUBMITTED_ID (from `publish --job-id`), ARQON_JOB_REPLAY (empty for a live job) and\n\
    ARQON_JOB_EFFECTS (0 in a replay or load test without effects, otherwise 1). TRACEPARENT has the job's trace context, if any.\n\
    In a pipeline replay, a join's follow-up also gets ARQON_JOB_REPLAY_FILE, which `arqon job results` needs.\n\n\
    To fail a job without retries, print {\"error\": \"TEXT\"} and exit with 0, or use --retry-on.\n\n\
    Standard error is also stored as the job's log (`arqon job logs`). A line there of the form\n\
    `ARQON_PROGRESS DONE[/TOTAL] [MESSAGE]` reports progress instead (`arqon job show`).\n\n\
    With --batch, the command reads one line per job and prints one line per job, in the same order.\n\
    It gets ARQON_BATCH_SIZE, and of the variables above only ARQON_JOB_TOPIC, ARQON_JOB_REPLAY and\n\
    ARQON_JOB_EFFECTS. If it fails or prints another number of lines, it runs again for each job alone,\n\
    within the same attempt.\n\n\
    The command receives the worker's token only with --pass-token, which `arqon artifact get` and `put`\n\
    require. The result references the artifacts uploaded with `put`, and those whose names the command\n\
    writes to the file named by ARQON_RESULT_ARTIFACTS.\n\n\
    On a shutdown signal, running commands have the --drain time to finish. After that they are\n\
    terminated and their jobs are requeued immediately. A second signal kills them. When a command is\n\
    terminated, including by --timeout or `job cancel`, it and all its child processes receive SIGTERM,\n\
    then SIGKILL 5 s later, or 0.25 s later if the worker has died. A process started with setsid is exempt.\n\n\
    On an exclusive queue, the worker registers as an operator, which requires execute:TYPE. Each command\n\
    reserves one run and --timeout, or the time that the budget has left, and is charged the time that it\n\
    took. If it fails, its job ends with EFFECT_UNKNOWN, and is retried only if its payload has\n\
    \"repeatable\": true. After an emergency stop or a lost lease, or if the worker dies or freezes, the\n\
    command receives SIGTERM, and SIGKILL within 0.5 s. A command that is killed, dies of a signal or\n\
    leaves processes behind may have left the hardware on, so its pulse stays open until --silence\n\
    succeeds or an administrator runs `arqon queue acknowledge`.")]
pub struct WorkArgs {
    /// Jobs topic, e.g. demo.jobs
    topic: String,
    /// Worker group; workers in the same group share the jobs
    #[arg(long, value_name = "NAME")]
    group: String,
    /// Command to run for each job
    #[arg(long, value_name = "CMD")]
    exec: String,
    /// Pass the worker's token and connection settings to the command (ARQON_TOKEN or ARQON_TOKEN_FILE, ARQON_SERVER
    /// and ARQON_CA), giving it the worker's permissions
    #[arg(long)]
    pass_token: bool,
    /// Number of commands to run concurrently
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    parallelism: u16,
    /// Pass up to N jobs to each run of the command, one per line
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=10_000))]
    batch: Option<u16>,
    /// How long the first job of a batch waits for more [default: 100ms]
    #[arg(long, value_name = "TIME", requires = "batch", value_parser = parse_delay)]
    linger: Option<Duration>,
    /// Also take jobs that need this label, e.g. model=llama-3 (repeatable)
    #[arg(long = "label", value_name = "LABEL", value_delimiter = ',', value_parser = parse_label)]
    labels: Vec<String>,
    /// Also take jobs that need this hardware
    #[arg(long, value_name = "PROFILE", value_parser = ["cpu", "gpu", "fpga", "audio", "optical"])]
    hardware_profile: Option<String>,
    /// Stop after N jobs have been acknowledged or dead-lettered
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Stop once the queue has been empty for 2 s, with no jobs leased to other workers or awaiting a retry. Does not
    /// wait for scheduled jobs or a paused queue. Uses the control plane; a Shield has none, so through a Shield it
    /// does not wait for other workers' jobs
    #[arg(long)]
    until_empty: bool,
    /// Lease duration: the time after which a lost worker's job is redelivered
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = parse_duration)]
    lease: Duration,
    /// Maximum run time of the command for each job
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = parse_duration)]
    timeout: Duration,
    /// Grace period for running commands after a shutdown signal [default: the value of --timeout]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    drain: Option<Duration>,
    /// Delay before a failed job is retried [default: 1s, doubling with each attempt up to 1m]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    retry_delay: Option<Duration>,
    /// Double --retry-delay with each attempt up to this limit, with jitter
    #[arg(long, value_name = "TIME", value_parser = parse_delay)]
    retry_delay_max: Option<Duration>,
    /// Retry only these exit codes, e.g. 75,111; any other fails the job with an error result. Timeouts and signals
    /// are always retried [default: all]
    #[arg(long, value_name = "CODES", value_delimiter = ',', value_parser = clap::value_parser!(u8).range(1..))]
    retry_on: Vec<u8>,
    /// Schema name of the results, e.g. example.result.v1
    #[arg(long, value_name = "SCHEMA", default_value = "", hide_default_value = true)]
    result_schema: String,
    /// Calibration to state in each result; `arqon trace --calibration` finds them
    #[arg(long, value_name = "ID", value_parser = parse_provenance)]
    calibration: Option<String>,
    /// Serial number of the instrument, to state in each result
    #[arg(long, value_name = "SERIAL", value_parser = parse_provenance)]
    instrument: Option<String>,
    /// Commit of the command's code, to state in each result
    #[arg(long, value_name = "COMMIT", value_parser = parse_provenance)]
    commit: Option<String>,
    /// On an exclusive queue: the type for `arqon operator stop` [default: the first part of the topic's name]
    #[arg(long, value_name = "TYPE")]
    operator_type: Option<String>,
    /// On an exclusive queue: command that switches the device off, and exits with 0 only if it is off. Runs when a job's
    /// command is interrupted or fails, and when any worker has left a pulse open
    #[arg(long, value_name = "COMMAND", value_parser = parse_command)]
    silence: Option<String>,
    /// Register as this operator version, so that it can be load-tested, approved and stopped
    #[arg(long, value_name = "TYPE@VERSION", conflicts_with = "operator_type")]
    operator: Option<VersionName>,
    /// Release that operator together with this app, whose version it has
    #[arg(long, value_name = "NAME", requires = "operator", value_parser = super::app::parse_name)]
    app: Option<String>,
    /// Accept the jobs of replays and load tests of that version
    #[arg(long, value_name = "WHEN", value_enum, requires = "operator")]
    replays: Option<operator::ReplayMode>,
    /// Promise that the command has no external side effects, and drives no hardware, while ARQON_JOB_EFFECTS is 0.
    /// Without it, such jobs fail
    #[arg(long, requires = "replays")]
    replay_safe: bool,
    /// Treat exit code 0 as success even if the output reports an error, as in {"error": "TEXT"}
    #[arg(long)]
    trust_exit_code: bool,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document per job
    #[arg(long)]
    json: bool,
}

impl WorkArgs {
    fn batch_size(&self) -> usize {
        self.batch.map_or(1, usize::from)
    }

    fn linger(&self) -> Duration {
        self.batch.map_or(Duration::ZERO, |_| self.linger.unwrap_or(LINGER_DEFAULT))
    }

    fn retries_exit_code(&self, code: i32) -> bool {
        self.retry_on.is_empty() || self.retry_on.iter().any(|retried| i32::from(*retried) == code)
    }

    /// `None` for the SDK's default backoff.
    fn retry_delay_after(&self, attempt: u32) -> Option<Duration> {
        let first = self.retry_delay.unwrap_or(Duration::from_secs(1));
        self.retry_delay_max.map(|max| Backoff::new(first, max).delay(attempt)).or(self.retry_delay)
    }

    fn check(&self) -> Result<(), Failure> {
        check_schema(&self.result_schema).map_err(Failure::usage)?;
        let count = usize::from(self.parallelism) * self.batch_size();
        if count > HELD_COUNT_MAX {
            return Err(Failure::usage(format!(
                "--batch times --parallelism is {count}, the limit is {HELD_COUNT_MAX}"
            )));
        }
        if self.retry_delay_max.is_some_and(|max| Some(max) < self.retry_delay) {
            return Err(Failure::usage("--retry-delay-max is less than --retry-delay"));
        }
        Ok(())
    }
}

fn parse_command(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() { Err("it is empty") } else { Ok(text.to_owned()) }
}

fn parse_label(text: &str) -> Result<String, String> {
    check_label(text).map(|()| text.to_owned()).map_err(|problem| format!("it {problem}"))
}

fn parse_delay(text: &str) -> Result<Duration, String> {
    let delay = parse_duration(text).map_err(|error| error.to_string())?;
    if delay.as_millis() > u128::from(limits::NACK_DELAY_MS_MAX) {
        return Err("the limit is 24h".to_owned());
    }
    Ok(delay)
}

fn parse_provenance(text: &str) -> Result<String, String> {
    match text.len() {
        1..=limits::NAME_SIZE_MAX => Ok(text.to_owned()),
        size => Err(format!("it has {size} bytes, expected 1 to {}", limits::NAME_SIZE_MAX)),
    }
}

/// Processes jobs until the limit or a signal, then lets running commands finish.
///
/// # Errors
/// The topic does not exist or its jobs cannot be leased.
pub async fn work(args: WorkArgs) -> Result<(), Failure> {
    args.check()?;
    let mut signals = ExitSignals::listen().map_err(Failure::failed)?;
    let parallelism = args.parallelism.into();
    let drain = args.drain.unwrap_or(args.timeout);
    let mut run = tokio::select! {
        run = Run::open(args) => run?,
        () = signals.wait() => return Ok(()),
    };
    let signals = stream::unfold(signals, |mut signals| async {
        signals.wait().await;
        Some((Stop::Kill, signals))
    });
    let result = run_tasks(&mut run, parallelism, drain, signals).await;
    run.client.wait_for_pulses().await;
    if let Some((_, presence)) = run.operator
        && !matches!(timeout(REQUEUE_TIMEOUT, presence.leave()).await, Ok(Ok(())))
    {
        tracing::warn!("cannot deregister; an emergency stop will list this worker as unconfirmed");
    }
    result
}

async fn worker(
    client: &Client,
    args: &WorkArgs,
    operator: Option<&(String, Presence)>,
) -> Result<(Worker, Option<HookGuard>), arqon_sdk::Error> {
    // Do not lease more jobs than the limit can use.
    let limit = args.limit.unwrap_or(u64::MAX).max(1);
    let mut options = WorkerOptions {
        group: args.group.clone(),
        parallelism: (usize::from(args.parallelism) * args.batch_size())
            .min(usize::try_from(limit).unwrap_or(usize::MAX)),
        lease: args.lease,
        // `operator::replay_refusal` decides, and its error names the flag.
        replay_safe: true,
        ..WorkerOptions::default()
    };
    if let Some((operator_id, presence)) = operator {
        (options.operator_id, options.worker) = (Some(operator_id.clone()), presence.instance().to_owned());
    }
    let hook = match rig::silence_hook(args) {
        Some(hook) => Some(client.set_silence_hook(&args.topic, &options, operator::replays(args), hook).await?),
        None => None,
    };
    let mut worker = client.replay_worker(&args.topic, options, operator::replays(args)).await?;
    worker.set_labels(args.labels.iter().chain(&args.hardware_profile).cloned().collect())?;
    worker.isolate_without_timeout();
    Ok((worker, hook))
}

fn is_unregistered(error: &arqon_sdk::Error, operator_id: &str) -> bool {
    matches!(error, arqon_sdk::Error::Server { code: ErrorCode::TargetNotFound, field, .. } if field == operator_id)
}

struct Run {
    settings: Arc<JobSettings>,
    client: Client,
    partition_count: u32,
    /// `None` once leasing has stopped.
    worker: Option<Worker>,
    /// The id and presence of a registered operator.
    operator: Option<(String, Presence)>,
    _hook: Option<HookGuard>,
    /// The number of jobs in running tasks.
    running: u64,
    /// The number of jobs that were acknowledged or dead-lettered.
    ended: u64,
    idle: IdleTimer,
}

impl Run {
    async fn open(args: WorkArgs) -> Result<Self, Failure> {
        let client = args.connect.client().await?;
        let topic = client.describe_topic(&args.topic).await?;
        client.check_worker(&args.topic, &args.group).await?;
        for (flag, value) in [("--operator-type", &args.operator_type), ("--silence", &args.silence)] {
            if value.is_some() && !topic.exclusive {
                return Err(Failure::usage(format!("{flag}: {} is not an exclusive queue", args.topic)));
            }
        }
        reaper::start();
        if topic.exclusive {
            watchdog::check_tools().await?;
        }
        if args.batch.is_some() && topic.exclusive {
            return Err(Failure::usage(format!(
                "--batch: {} is an exclusive queue, which runs one job at a time",
                args.topic
            )));
        }
        if !args.retry_on.is_empty() && topic.results_topic.is_empty() {
            return Err(Failure::usage(format!("--retry-on: {} has no results topic for failed jobs", args.topic)));
        }
        let operator = operator::register(&client, &args, topic.exclusive).await?;
        let (worker, _hook) = worker(&client, &args, operator.as_ref()).await?;

        let partition_count = topic.partitions.len() as u32;
        let attempts_max = topic.attempts_max;
        let is_exclusive = topic.exclusive;
        let has_large_payloads = topic.queue.is_some_and(|queue| queue.large_payloads);
        let payload_size_max = if has_large_payloads { OUTPUT_SIZE_MAX } else { limits::PAYLOAD_SIZE_MAX };
        let settings =
            JobSettings { args, results_topic: topic.results_topic, attempts_max, is_exclusive, payload_size_max };
        let idle = IdleTimer::new(settings.args.linger());
        Ok(Self {
            settings: Arc::new(settings),
            client,
            partition_count,
            worker: Some(worker),
            operator,
            _hook,
            running: 0,
            ended: 0,
            idle,
        })
    }

    fn set_running(&mut self, count: u64) {
        self.running = count;
        self.operator.iter().for_each(|(_, presence)| presence.set_running_jobs(count as u32));
    }
}

impl TaskSource<Vec<Outcome>, Failure> for Run {
    async fn next(&mut self, stop: watch::Receiver<Stop>) -> Result<Option<Task<Vec<Outcome>>>, Failure> {
        let settings = self.settings.clone();
        let args = &self.settings.args;
        let remaining = args.limit.unwrap_or(u64::MAX) - self.ended;
        let Some(worker) = self.worker.as_mut().filter(|_| remaining > 0) else { return Ok(None) };
        // Do not start more jobs than are still needed, so that the limit is exact.
        let count_max = (remaining - self.running).min(args.batch_size() as u64) as usize;
        let may_end = args.until_empty && self.running == 0;
        let jobs = loop {
            tokio::select! {
                jobs = worker.next_batch(count_max, args.linger()), if count_max > 0 => match jobs {
                    // Heartbeats cannot be stored during an outage. They register the operator again when it ends.
                    Err(error) if self.operator.as_ref().is_some_and(|(id, _)| is_unregistered(&error, id)) => {
                        tracing::warn!(%error, "cannot lease jobs; retrying");
                        match self::worker(&self.client, args, self.operator.as_ref()).await {
                            Ok(reopened) => (*worker, self._hook) = reopened,
                            Err(error) if error.is_transient() => {}
                            Err(error) => return Err(error.into()),
                        }
                    }
                    jobs => break jobs?,
                },
                is_empty = self.idle.wait_empty(&self.client, args, self.partition_count), if may_end => {
                    match worker.approval().refusal() {
                        Some(reason) => return Err(Failure::failed(format!("NOT_APPROVED: {reason}"))),
                        None if is_empty && !worker.admission().is_group_waiting() => break None,
                        None => self.idle.ended(None),
                    }
                }
                else => std::future::pending().await,
            }
        };
        let Some(jobs) = jobs else { return Ok(None) };
        self.set_running(self.running + jobs.len() as u64);
        Ok(Some(Box::pin(async move { batch::run_jobs(jobs, &settings, stop).await })))
    }

    fn ended(&mut self, outcomes: Result<Vec<Outcome>, JoinError>) -> Result<(), Failure> {
        let outcomes = outcomes.map_err(|error| Failure::failed(format!("a job's task failed: {error}")))?;
        self.set_running(self.running - outcomes.len() as u64);
        for outcome in outcomes {
            self.idle.ended(outcome.retry_in);
            self.ended += u64::from(report(&self.settings.args, outcome)?);
        }
        Ok(())
    }

    fn close(&mut self) -> Task<()> {
        let worker = self.worker.take();
        Box::pin(async {
            if let Some(mut worker) = worker {
                worker.stop(REQUEUE_TIMEOUT).await;
            }
        })
    }
}

/// Prints the outcome of an attempt. Returns whether the job is finished for good.
fn report(args: &WorkArgs, outcome: Outcome) -> Result<bool, Failure> {
    let Outcome { partition, offset, attempt, settled, ended, detail, stored, denied, .. } = outcome;
    if args.json {
        output::json(&serde_json::json!({
            "topic": args.topic, "partition": partition, "offset": offset,
            "attempt": attempt, "settled": settled, "detail": detail,
            "outcome": stored.map(arqon_sdk::Outcome::as_str),
        }))?;
    } else {
        output::line(format_args!("{partition}/{offset} attempt {attempt}: {detail}"))?;
    }
    denied.map_or(Ok(ended), |denied| Err(Failure::failed(denied)))
}
