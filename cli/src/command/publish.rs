//! `arqon publish`: each line of the input becomes an event.

mod input;
mod job_options;
mod join;
mod results;

use std::collections::VecDeque;
use std::future::pending;
use std::path::PathBuf;
use std::pin::pin;

use arqon_proto::wire::ErrorCode;
use arqon_proto::{Compression, JOB_ID_HEADER, TopicClass, check_schema, quantity::parse_size};
use arqon_sdk::{Artifact, Client, Delivery, Durability, Error, NewEvent, Producer, ProducerOptions, Receipt};
use bytes::Bytes;
use serde_json::{Value, json};
use tokio::select;

use self::input::{Format, Input, SizeLimit};
pub(super) use self::job_options::DeliveryOptions;
use self::job_options::JobOptions;
use self::results::PendingResults;
use super::artifact::parse_name;
use crate::connect::Connect;
use crate::signals::StopSignals;
use crate::{Failure, output};

/// The most events that may await a receipt.
const DELIVERIES_MAX: usize = 16_000;
/// The most jobs that may await a result.
const RESULTS_MAX: usize = 10_000;

/// Arguments of `arqon publish`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:\n  echo hello | arqon publish demo.events --key greetings\n  \
    arqon publish demo.jobs --file jobs.jsonl --format jsonl --schema example.job.v1 --json\n  \
    echo ada | arqon publish demo.jobs --job-id order-17 --priority high --wait --timeout 1m\n  \
    arqon publish embed.jobs --file shards.txt --needs gpu --then merge.jobs --join-id run-7\n  \
    echo report | arqon publish demo.jobs --at \"$(date -d 'tomorrow 8:00' -Is)\"\n\n\
    Prints the number of events fsynced on a quorum, or with --json one receipt per line. With --wait,\n\
    prints each job's result on its own line (empty if it has none) and fails if any job failed.\n\n\
    If a policy blocks a line, the command reports it, publishes the other lines and then fails; with\n\
    --wait it fails immediately. Events that are not acknowledged within 30 s, for example during an\n\
    outage, time out, and the error lists their lines.")]
pub struct PublishArgs {
    /// Topic
    topic: String,
    /// Read from FILE instead of standard input
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Publish the entire input, unmodified, as one event
    #[arg(long)]
    whole: bool,
    /// Input format
    #[arg(long, value_enum, default_value = "lines", conflicts_with = "whole")]
    format: Format,
    /// Event key; events with the same key stay in order
    #[arg(long, default_value = "", hide_default_value = true)]
    key: String,
    /// Delete --key from a compacted topic, with a tombstone in each partition that has it; reads no input
    #[arg(long, requires = "key", conflicts_with_all = ["file", "whole", "format"])]
    tombstone: bool,
    /// Versioned schema name, e.g. example.job.v1
    #[arg(long, default_value = "", hide_default_value = true)]
    schema: String,
    /// Header to set on each event; repeatable
    #[arg(long = "header", value_name = "NAME=VALUE")]
    headers: Vec<String>,
    /// Artifact that the jobs need, by the name that `arqon artifact put` printed; repeatable
    #[arg(long = "artifact", value_name = "NAME", value_parser = parse_name)]
    artifacts: Vec<Artifact>,
    /// Compression of the batches: none, lz4 or zstd [default: the topic's]
    #[arg(long, value_name = "CODEC")]
    compression: Option<Compression>,
    /// Largest batch before compression; lower it if a policy takes too long for a batch [default: 1MiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_batch_size, conflicts_with_all = ["then", "tombstone"])]
    batch_size: Option<usize>,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON document per event
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    job_options: JobOptions,
    #[command(flatten)]
    join: join::JoinOptions,
}

fn parse_batch_size(text: &str) -> Result<usize, String> {
    let size_max = ProducerOptions::default().batch_size;
    let size = usize::try_from(parse_size(text)?).ok().filter(|size| (1..=size_max).contains(size));
    size.ok_or_else(|| format!("must be 1 to {size_max} bytes"))
}

/// Publishes until the input ends.
///
/// # Errors
/// A line is rejected or cannot be read; all lines before it are published. With --wait, also a job that failed.
pub async fn publish(args: PublishArgs) -> Result<(), Failure> {
    check_schema(&args.schema).map_err(Failure::usage)?;
    let template = template(&args)?;
    let format = if args.whole { Format::Whole } else { args.format };
    // The topic decides how large a payload may be, but errors in the input are reported first.
    let connected = async {
        let client = args.connect.client().await?;
        Ok::<_, Failure>((client.describe_topic(&args.topic).await?, client))
    };
    let connected = connected.await;
    let limit = connected.as_ref().map(|(topic, _)| SizeLimit::of(topic)).unwrap_or_default();
    if let (Some(_), Some(path)) = (&args.join.then, &args.file) {
        join::check_count(path, format, limit.clone()).await?;
    }
    let mut input =
        if args.tombstone { Input::empty_payload() } else { Input::open(args.file.as_deref(), format, limit).await? };
    let (topic, mut client) = connected?;
    if topic.class == TopicClass::Jobs.name() {
        input.skip_blank_lines();
    }
    if let Some(compression) = args.compression {
        client = client.with_compression(compression);
    }
    let mut signals = StopSignals::listen()?;
    if let Some(flag) = args.job_options.first()
        && topic.class != TopicClass::Jobs.name()
    {
        return Err(Failure::usage(format!("{flag} applies only to jobs, and {} is not a jobs topic", args.topic)));
    }
    if args.job_options.expires_before_due() {
        return Err(Failure::usage("--ttl counts from when a job is written, so it must be longer than the delay"));
    }
    let stopped = || Failure::failed("stopped by a signal");
    for artifact in &args.artifacts {
        select! {
            checked = check_artifact(&client, artifact) => checked?,
            () = signals.wait() => return Err(stopped()),
        }
    }
    if args.job_options.wait {
        select! {
            checked = results::check_readable(&client, args.join.then.as_ref().unwrap_or(&args.topic)) => checked?,
            () = signals.wait() => return Err(stopped()),
        }
    }
    if let Some(follow_up) = args.join.follow_up() {
        let (follow_up, count) = select! {
            submitted = join::submit(&client, &args.topic, &mut input, &template, follow_up) => submitted?,
            () = signals.wait() => return Err(join::incomplete(stopped())),
        };
        return select! {
            reported = join::report(&args, &follow_up, count) => reported,
            () = signals.wait() => Err(stopped().followed_by("; the jobs keep running")),
        };
    }
    if args.tombstone && topic.class == TopicClass::Jobs.name() {
        eprintln!("arqon: warning: {} is a queue, so the tombstone erases nothing; it is an empty job", args.topic);
    } else if args.tombstone {
        return select! {
            published = publish_tombstone(&client, &args, template) => published,
            () = signals.wait() => Err(stopped()),
        };
    }
    let defaults = ProducerOptions::default();
    let options = ProducerOptions { batch_size: args.batch_size.unwrap_or(defaults.batch_size), ..defaults };
    let producer = client.producer(&args.topic, options).await?;
    let results = args.job_options.wait.then(|| PendingResults::new(client, &args.job_options, args.json));
    let mut run = Run {
        producer,
        waiting: VecDeque::new(),
        published: 0,
        published_after_rejection: 0,
        blocked: 0,
        has_job_id: template.headers.iter().any(|(name, _)| name == JOB_ID_HEADER),
        duplicates: 0,
        last_sent: None,
        rejected: Vec::new(),
        json: args.json,
        results,
    };
    let prints_each = args.json || args.job_options.wait;
    let output_closed = async { if prints_each { output::wait_closed().await } else { pending().await } };
    let result = select! {
        result = async {
            match args.job_options.job_id {
                Some(_) => run.publish_single(&mut input, template).await,
                None => run.input(&mut input, &template).await,
            }
        } => result,
        () = signals.wait() => Err(stopped()),
        remaining = output_closed => Err(remaining),
    };
    // Whatever ended the input, wait for the events in flight and report them. A signal interrupts that too.
    let result = select! {
        settled = run.settle() => result.and(settled),
        () = signals.wait() => result.and(Err(stopped())),
    };
    if let Err(failure) = result {
        let partial_summary = run.partial_summary();
        // Without a suffix, this would be treated as a harmless closed pipe and exit with 0.
        let is_silent = partial_summary.is_empty() && output::is_closed(&failure);
        return Err(failure.followed_by(if is_silent { " (0 published)" } else { &partial_summary }));
    }
    if let Some(results) = &mut run.results {
        select! {
            drained = results.drain(0) => drained?,
            () = signals.wait() => return Err(stopped().followed_by("; the jobs keep running")),
        }
        results.check_succeeded()?;
    }
    if run.blocked > 0 {
        let Run { published, blocked, .. } = run;
        return Err(Failure::failed(format!(
            "POLICY_BLOCKED: {blocked} blocked, {published} published to {}",
            args.topic
        )));
    }
    if prints_each {
        return Ok(());
    }
    output::line(format_args!("published {} to {}", run.published - run.duplicates, args.topic))
}

async fn publish_tombstone(client: &Client, args: &PublishArgs, tombstone: NewEvent) -> Result<(), Failure> {
    let (receipts, warning) = arqon_admin::tombstone::publish(client, &args.topic, tombstone).await?;
    if let Some(warning) = warning {
        eprintln!("arqon: warning: {warning}");
    }
    if args.json {
        return receipts.iter().try_for_each(|receipt| output::json(&receipt_document(1, receipt)));
    }
    output::line(format_args!("published {} to {}", receipts.len(), args.topic))
}

/// Checks that an artifact exists. A job with a missing artifact would fail on every attempt.
async fn check_artifact(client: &Client, artifact: &Artifact) -> Result<(), Failure> {
    match client.artifact_reader(artifact).await {
        Err(error) if matches!(error.code(), Some(ErrorCode::TargetNotFound | ErrorCode::Damaged)) => {
            Err(Failure::from(error).at("--artifact"))
        }
        // Workers may be allowed to read an artifact that this client may not.
        _ => Ok(()),
    }
}

fn template(args: &PublishArgs) -> Result<NewEvent, Failure> {
    let key = args.key.clone();
    let event = if args.tombstone { NewEvent::tombstone(key) } else { NewEvent::default().key(key) };
    let event = event.schema(args.schema.clone());
    args.job_options.apply(args.artifacts.iter().fold(with_headers(event, &args.headers)?, NewEvent::artifact))
}

/// Adds the values of `--header` to `event`.
pub(super) fn with_headers(mut event: NewEvent, headers: &[String]) -> Result<NewEvent, Failure> {
    for header in headers {
        let (name, value) =
            header.split_once('=').ok_or_else(|| Failure::usage(format!("--header {header:?} must be NAME=VALUE")))?;
        event = event.header(name, value);
    }
    Ok(event)
}

struct Run {
    producer: Producer,
    waiting: VecDeque<(u64, Delivery)>,
    published: u64,
    /// Of the published lines, those after the first rejected line.
    published_after_rejection: u64,
    /// The rejected lines, as ordered ranges.
    rejected: Vec<(u64, u64)>,
    /// Lines that a policy blocked. Each has been reported.
    blocked: u64,
    has_job_id: bool,
    /// Of the published lines, those whose job id the queue already had.
    duplicates: u64,
    /// The last line that was sent, while the input has not ended.
    last_sent: Option<u64>,
    json: bool,
    /// With --wait.
    results: Option<PendingResults>,
}

impl Run {
    async fn input(&mut self, input: &mut Input, template: &NewEvent) -> Result<(), Failure> {
        while let Some(payload) = self.read(input).await? {
            self.send(input.number(), NewEvent { payload, ..template.clone() }).await?;
        }
        self.last_sent = None;
        Ok(())
    }

    /// Publishes the input as a single event.
    async fn publish_single(&mut self, input: &mut Input, template: NewEvent) -> Result<(), Failure> {
        let Some(payload) = input.next().await? else { return Ok(()) };
        if input.next().await?.is_some() {
            let problem = "--job-id identifies one job, but the input has more than one line; nothing was published";
            return Err(Failure::usage(format!("{problem} (use --whole to publish the input as one event)")));
        }
        self.send(1, NewEvent { payload, ..template }).await
    }

    async fn send(&mut self, number: u64, event: NewEvent) -> Result<(), Failure> {
        let sent = self.producer.send(event).await.map_err(|rejected| self.reject(number, rejected.error))?;
        self.waiting.push_back((number, sent));
        self.last_sent = Some(number);
        self.drain(DELIVERIES_MAX).await?;
        match &mut self.results {
            Some(results) => results.drain(RESULTS_MAX).await,
            None => Ok(()),
        }
    }

    /// Reads the next payload. Meanwhile reports the outcome of earlier events, however slowly the input arrives.
    async fn read(&mut self, input: &mut Input) -> Result<Option<Bytes>, Failure> {
        let mut payload = pin!(input.next());
        loop {
            select! {
                payload = &mut payload => return payload,
                outcome = oldest(&mut self.waiting) => self.report(outcome)?,
                ended = next_result(&mut self.results) => {
                    if let Some(results) = &mut self.results {
                        results.report(ended)?;
                    }
                }
            }
        }
    }

    /// Waits until at most `remaining` receipts are outstanding.
    async fn drain(&mut self, remaining: usize) -> Result<(), Failure> {
        while self.waiting.len() > remaining {
            let outcome = oldest(&mut self.waiting).await;
            self.report(outcome)?;
        }
        Ok(())
    }

    /// Waits for all receipts, including those after a rejected line.
    async fn settle(&mut self) -> Result<(), Failure> {
        let mut result = Ok(());
        while !self.waiting.is_empty() {
            let outcome = oldest(&mut self.waiting).await;
            result = result.and(self.report(outcome));
        }
        result
    }

    /// Reports the outcome of the oldest event in flight.
    fn report(&mut self, outcome: Result<Receipt, Error>) -> Result<(), Failure> {
        let Some((number, _)) = self.waiting.pop_front() else { return Ok(()) };
        let receipt = match outcome {
            // A blocked line does not affect the others. With --wait it is fatal, because results would no longer line
            // up with their jobs.
            Err(error) if error.code() == Some(ErrorCode::PolicyBlocked) && self.results.is_none() => {
                self.blocked += 1;
                eprintln!("line {number}: {error}");
                return Ok(());
            }
            outcome => outcome.map_err(|error| self.reject(number, error))?,
        };
        self.published += 1;
        if self.has_job_id && receipt.is_duplicate() {
            self.duplicates += 1;
            if !self.json {
                let Receipt { topic, partition, offset, .. } = &receipt;
                eprintln!(
                    "arqon: line {number}: job {topic}/{partition}/{offset} already has this id; no new job was queued"
                );
            }
        }
        self.published_after_rejection += u64::from(self.rejected.first().is_some_and(|(first, _)| *first < number));
        match &mut self.results {
            Some(results) => results.add(number, receipt),
            None if self.json => return output::json(&receipt_document(number, &receipt)),
            None => {}
        }
        Ok(())
    }

    fn reject(&mut self, number: u64, error: Error) -> Failure {
        match self.rejected.last_mut() {
            Some((_, last)) if *last + 1 == number => *last = number,
            _ => self.rejected.push((number, number)),
        }
        Failure::from(error).at(format_args!("line {number}"))
    }

    /// A suffix for an error that says which lines were published.
    fn partial_summary(&self) -> String {
        let mut parts = Vec::new();
        if self.published > self.published_after_rejection {
            parts.push(format!("{} published before", self.published - self.published_after_rejection));
        }
        if self.published_after_rejection > 0 {
            parts.push(format!("{} published after it", self.published_after_rejection));
        }
        if self.rejected.iter().map(|(first, last)| last - first + 1).sum::<u64>() > 1 {
            let range =
                |(first, last): &(u64, u64)| if first == last { first.to_string() } else { format!("{first}-{last}") };
            let lines: Vec<String> = self.rejected.iter().map(range).collect();
            parts.push(format!("no receipt for lines {}", lines.join(", ")));
        }
        if !self.waiting.is_empty() {
            parts.push(format!("{} may or may not be published", self.waiting.len()));
        }
        if let Some(last) = self.last_sent.filter(|_| self.published_after_rejection > 0) {
            parts.push(format!("nothing sent after line {last}"));
        }
        if parts.is_empty() { String::new() } else { format!(" ({})", parts.join(", ")) }
    }
}

/// Waits for the outcome of the oldest event in flight, or forever if there is none. Cancel-safe.
async fn oldest(waiting: &mut VecDeque<(u64, Delivery)>) -> Result<Receipt, Error> {
    match waiting.front_mut() {
        Some((_, delivery)) => delivery.await,
        None => pending().await,
    }
}

async fn next_result(results: &mut Option<PendingResults>) -> results::Finished {
    match results {
        Some(results) => results.next().await,
        None => pending().await,
    }
}

/// The name of a durability level in JSON output.
pub(crate) fn durability_name(durability: Durability) -> &'static str {
    match durability {
        Durability::MajorityFsync => "majority-fsync",
        Durability::LeaderReceived => "leader-received",
    }
}

fn receipt_document(line: u64, receipt: &Receipt) -> Value {
    json!({
        "line": line,
        "topic": &*receipt.topic,
        "partition": receipt.partition,
        "offset": receipt.offset,
        "time_ms": receipt.time_ms,
        "durability": durability_name(receipt.durability),
        "was_there": receipt.is_duplicate(),
    })
}
