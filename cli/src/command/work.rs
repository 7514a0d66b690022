//! `arqon work`: runs a command for each job of a queue.

mod attempts;
mod execution;
mod idle;
mod job;
mod lines;
mod operator;
mod refusal;
mod result_artifacts;
mod rig;
mod run_loop;
mod stderr;
mod watchdog;

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use arqon_operators::{ExitSignals, reaper};
use arqon_proto::{check_label, check_schema, limits, wire};
use arqon_replay::lifecycle::VersionName;
use arqon_sdk::executor::{Backoff, Executor, Queue, QueueSettings, Stage};
use arqon_sdk::{CALIBRATION_HEADER, COMMIT_HEADER, Client, INSTRUMENT_HEADER, WorkerOptions};

use crate::Failure;
use crate::connect::ConnectControl;
use crate::time::parse_duration;
pub(super) use refusal::record_refusal_if_in_job;
pub(super) use result_artifacts::attach_to_result_if_in_job;
use run_loop::RunLoop;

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
    terminated and their jobs are requeued immediately. That uses no attempt, unless the queue is\n\
    exclusive or allows only one. A second signal kills them. When a command is\n\
    terminated, including by --timeout or `job cancel`, it and all its child processes receive SIGTERM,\n\
    then SIGKILL 5 s later, or 0.25 s later if the worker has died. A process started with setsid is exempt.\n\n\
    On an exclusive queue, the worker registers its type, which requires execute:TYPE. Each command reserves\n\
    one run and its --timeout from the queue's budget, or the remaining time if that is less. It is then\n\
    charged the time that it took.\n\n\
    If such a command fails, its job ends with EFFECT_UNKNOWN, and is retried only if its payload has\n\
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
    /// On an exclusive queue: the worker type for `arqon operator stop` [default: the first part of the topic's name]
    #[arg(long, value_name = "TYPE")]
    operator_type: Option<String>,
    /// On an exclusive queue: command that switches the device off, and exits with 0 only if it is off. Runs when a job's
    /// command is interrupted or fails, and when any worker has left a pulse open
    #[arg(long, value_name = "COMMAND", value_parser = parse_command)]
    silence: Option<String>,
    /// Register as this worker type and version, so that it can be load-tested, approved and stopped
    #[arg(long, value_name = "TYPE@VERSION", conflicts_with = "operator_type")]
    operator: Option<VersionName>,
    /// Release the worker as part of this app; the version in --operator is then the app's version
    #[arg(long, value_name = "NAME", requires = "operator", value_parser = super::app::parse_name)]
    app: Option<String>,
    /// Accept the jobs of replays and load tests of the version in --operator [default: also with --replay-safe,
    /// otherwise no]
    #[arg(long, value_name = "WHEN", value_enum, requires = "operator")]
    replays: Option<operator::ReplayMode>,
    /// Promise that the command has no external side effects, and drives no hardware, while ARQON_JOB_EFFECTS is 0.
    /// Without it, such jobs fail
    #[arg(long, requires = "operator")]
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

    fn queue_settings(&self) -> QueueSettings {
        // Do not lease more jobs than the limit can use.
        let limit = self.limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX)).max(1);
        let batch_size = self.batch_size().min(limit);
        let worker = WorkerOptions {
            group: self.group.clone(),
            parallelism: usize::from(self.parallelism).min(limit.div_ceil(batch_size)),
            lease: self.lease,
            // `operator::replay_refusal` decides, and its error names the flag.
            replay_safe: true,
            ..WorkerOptions::default()
        };
        let mut settings = QueueSettings::new(&self.topic, worker);
        settings.replays = operator::replays(self);
        settings.labels = self.labels.iter().chain(&self.hardware_profile).cloned().collect();
        settings.batch_size = batch_size;
        settings.linger = self.linger();
        settings.drain = self.drain.unwrap_or(self.timeout);
        settings.silence = rig::silence_hook(self);
        settings.handler.timeout = Some(self.timeout);
        settings.handler.result_schema.clone_from(&self.result_schema);
        let first_delay = self.retry_delay.unwrap_or(Duration::from_secs(1));
        settings.handler.backoff = self.retry_delay_max.map(|max| Backoff::new(first_delay, max));
        let provenance = [
            (CALIBRATION_HEADER, &self.calibration),
            (INSTRUMENT_HEADER, &self.instrument),
            (COMMIT_HEADER, &self.commit),
        ];
        settings.provenance = provenance.into_iter().filter_map(|(name, value)| Some((name, value.clone()?))).collect();
        settings
    }

    /// `None` if the queue's backoff applies.
    fn fixed_retry_delay(&self) -> Option<Duration> {
        self.retry_delay.filter(|_| self.retry_delay_max.is_none())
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

    fn check_queue(&self, queue: &wire::TopicDescription) -> Result<(), Failure> {
        let topic = &self.topic;
        for (flag, value) in [("--operator-type", &self.operator_type), ("--silence", &self.silence)] {
            if value.is_some() && !queue.exclusive {
                return Err(Failure::usage(format!("{flag}: {topic} is not an exclusive queue")));
            }
        }
        if self.batch.is_some() && queue.exclusive {
            return Err(Failure::usage(format!(
                "--batch: {topic} is an exclusive queue, which runs one job at a time"
            )));
        }
        if !self.retry_on.is_empty() && queue.results_topic.is_empty() {
            return Err(Failure::usage(format!("--retry-on: {topic} has no results topic for failed jobs")));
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
    let (client, executor, queue) = tokio::select! {
        opened = open(&args) => opened?,
        () = signals.wait() => return Ok(()),
    };
    let work = async {
        let worked = RunLoop::new(args, client, queue).run().await;
        worked.and(executor.finish().await.map_err(Failure::from))
    };
    tokio::select! {
        worked = work => worked,
        never = stop_on_signals(&mut signals, &executor) => match never {},
    }
}

async fn open(args: &WorkArgs) -> Result<(Client, Executor, Queue), Failure> {
    let client = args.connect.client().await?;
    let topic = client.describe_topic(&args.topic).await?;
    args.check_queue(&topic)?;
    reaper::start();
    if topic.exclusive {
        watchdog::check_tools().await?;
    }
    let executor = Executor::new(&client);
    let settings = args.queue_settings();
    let queue = match operator::registration(args, topic.exclusive)? {
        Some(registration) => executor.serve_as(registration, settings).await?,
        None => {
            settings.check(&client).await?;
            executor.serve(settings, None).await?
        }
    };
    Ok((client, executor, queue))
}

/// The first signal begins the drain, and the second kills the commands.
async fn stop_on_signals(signals: &mut ExitSignals, executor: &Executor) -> Infallible {
    signals.wait().await;
    executor.stop();
    signals.wait().await;
    executor.advance(Stage::Killed);
    pending().await
}
