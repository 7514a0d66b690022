//! `arqon consume`: prints the events of a topic.

mod group;
mod position_file;

use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use arqon_proto::OUTCOME_HEADER;
use arqon_sdk::{Consumer, ConsumerOptions, Event, From, wire::ErrorCode};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Map, Value, json};
use tokio::task::block_in_place;
use tokio::time::{Instant, sleep, sleep_until};

use crate::connect::Connect;
use crate::failure::Missing;
use crate::signals::StopSignals;
use crate::time::{Point, parse_point};
use crate::{Failure, output};
use position_file::PositionFile;

/// How often the position is saved. After a crash, the events of the last interval are printed again.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// An out-of-range offset of at least this value (September 2001) was probably meant as Unix seconds.
const SECONDS_MIN: u64 = 1_000_000_000;
/// With --wait, how often to check whether the topic exists.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `arqon consume`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Examples:\n  arqon consume demo.events --from earliest --limit 10\n  \
    arqon consume demo.events --from 2026-01-31T12:00:00Z --json\n  \
    arqon consume demo.events --position demo.position --stop-at-end\n  \
    arqon consume demo.events --group billing\n\n\
    Without --limit, follows the topic until Ctrl-C and reconnects after outages. Prints one payload per\n\
    line, in base64 if it is not UTF-8. --json prints whole events, with payload or payload_base64.\n\
    A tombstone is printed as (tombstone: KEY), or with --json has the field tombstone.\n\n\
    The third example prints the events published since its previous run. The fourth joins a consumer\n\
    group: its members share the topic's partitions, and the cluster stores their offsets. Delivery is\n\
    at least once: after a crash the last events may be printed twice, but none is skipped.")]
pub struct ConsumeArgs {
    /// Topic
    topic: String,
    /// Where to start: earliest, latest, an offset, a timestamp (2026-01-31T12:00:00Z, 2026-01-31 13:00:00+01:00, Unix
    /// seconds as @1798000000, Unix milliseconds as 1798000000000), or a duration ago (10m) [default: latest; earliest
    /// with --position and --group]
    #[arg(long, value_name = "POSITION", value_parser = parse_from)]
    from: Option<From>,
    /// Resume from the offsets in FILE and save progress to it; if FILE does not exist, start at --from
    #[arg(long, value_name = "FILE")]
    position: Option<PathBuf>,
    /// Join this consumer group and resume from its committed offsets; a new group starts at --from
    #[arg(long, value_name = "GROUP", conflicts_with_all = ["position", "partitions", "stop_at_end"])]
    group: Option<String>,
    /// Read only this partition; repeatable
    #[arg(long = "partition", value_name = "N")]
    partitions: Vec<u32>,
    /// Stop after N events
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Stop at the end offsets the topic had when the command started; not with --group
    #[arg(long)]
    stop_at_end: bool,
    /// Do not load large payloads; print the names of their artifacts (with --json, as payload_artifact)
    #[arg(long)]
    payload_references: bool,
    /// Wait for the servers to become reachable and the topic to exist
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON document per event
    #[arg(long)]
    json: bool,
}

/// Prints events until the limit, the end, or a signal.
///
/// # Errors
/// The topic does not exist or cannot be read.
pub async fn consume(args: ConsumeArgs) -> Result<(), Failure> {
    let mut signals = StopSignals::listen()?;
    if let Some(group) = &args.group {
        return group::consume(&args, group, &mut signals).await;
    }
    let mut position_file = match &args.position {
        Some(path) => Some(PositionFile::open(path, &args.topic)?),
        None => None,
    };
    let mut consumer = tokio::select! {
        consumer = open_with_retry(&args, async |from| open(&args, from, position_file.as_ref()).await) => consumer?,
        () = signals.wait() => return Ok(()),
        left = output::wait_closed() => return Err(left),
    };
    let printed = print_events(&args, &mut consumer, position_file.as_mut(), &mut signals).await;
    let Some(position_file) = &mut position_file else { return printed.map_err(Stopped::failure) };
    match printed {
        // The last event did not reach the reader, so the saved position must not advance past it.
        Err(Stopped::Output(failure)) => Err(failure),
        printed => {
            let stored = position_file.store(consumer.position());
            printed.map_err(|stopped| with_advice(stopped, &args)).and(stored)
        }
    }
}

/// Why printing ended early.
enum Stopped {
    Input(arqon_sdk::Error),
    Output(Failure),
}

impl Stopped {
    fn failure(self) -> Failure {
        match self {
            Self::Input(error) if error.to_string().contains("the large payload of") => {
                Failure::failed(format!("{error}; to read on without it, use --payload-references"))
            }
            Self::Input(error) => error.into(),
            Self::Output(failure) => failure,
        }
    }
}

/// Calls `open` with the start position, if one is known. With --wait, retries until the servers and the topic are
/// available.
async fn open_with_retry<T>(
    args: &ConsumeArgs,
    open: impl AsyncFn(Option<From>) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut from = args.from;
    let mut reported = None;
    loop {
        let opened = open(from).await;
        let missing = opened.as_ref().err().and_then(Failure::missing).filter(|_| args.wait);
        let (Some(missing), Err(failure)) = (missing, &opened) else { return opened };
        if reported.replace(missing) != Some(missing) {
            eprintln!("arqon: waiting: {failure}");
        }
        if missing == Missing::Target && matches!(from, None | Some(From::Latest)) {
            // The topic does not exist yet, so all its events will be newer than this command.
            from = Some(From::Earliest);
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn open(
    args: &ConsumeArgs,
    from: Option<From>,
    position_file: Option<&PositionFile>,
) -> Result<Consumer, Failure> {
    let client = args.connect.client().await?;
    let from = from.unwrap_or(if position_file.is_some() { From::Earliest } else { From::Latest });
    let options = ConsumerOptions {
        from,
        partitions: (!args.partitions.is_empty()).then(|| args.partitions.clone()),
        stop_at_end: args.stop_at_end,
        ..ConsumerOptions::default()
    };
    let opened = match position_file.and_then(PositionFile::position) {
        Some(position) => client.consumer_from(position, options).await,
        None => client.consumer(&args.topic, options).await,
    };
    let consumer = opened.map_err(|error| with_advice(Stopped::Input(error), args))?;
    // Only a JSON document can show that a payload is missing.
    let consumer = if args.json { consumer.with_references_if_denied() } else { consumer };
    Ok(if args.payload_references { consumer.with_payload_references() } else { consumer })
}

/// Adds advice to an error, in particular when the position file would make every later run fail too.
fn with_advice(stopped: Stopped, args: &ConsumeArgs) -> Failure {
    match (stopped, &args.position) {
        (Stopped::Input(error), Some(path))
            if matches!(error.code(), Some(ErrorCode::TopicRecreated | ErrorCode::OffsetOutOfRange)) =>
        {
            let path = path.display();
            Failure::failed(format!("{error}; remove {path} to start over with the retained events"))
        }
        (Stopped::Input(error), None) if error.code() == Some(ErrorCode::OffsetOutOfRange) => match args.from {
            // Probably the output of `date +%s`.
            Some(From::Offset(number)) if number >= SECONDS_MIN => {
                Failure::failed(format!("{error}; for Unix seconds, write @{number}"))
            }
            _ => error.into(),
        },
        (stopped, _) => stopped.failure(),
    }
}

async fn print_events(
    args: &ConsumeArgs,
    consumer: &mut Consumer,
    mut position_file: Option<&mut PositionFile>,
    signals: &mut StopSignals,
) -> Result<(), Stopped> {
    let mut left = args.limit.unwrap_or(u64::MAX);
    let mut store_at = Instant::now() + SAVE_INTERVAL;
    let mut output_closed = pin!(output::wait_closed());
    while left > 0 {
        let event = tokio::select! {
            biased;
            () = signals.wait() => break,
            left = &mut output_closed => return Err(Stopped::Output(left)),
            () = sleep_until(store_at), if position_file.is_some() => {
                if let Some(position_file) = &mut position_file {
                    block_in_place(|| position_file.store(consumer.position())).map_err(Stopped::Output)?;
                }
                store_at = Instant::now() + SAVE_INTERVAL;
                continue;
            }
            event = consumer.next() => event.map_err(Stopped::Input)?,
        };
        let Some(event) = event else { break };
        print(args, &event)?;
        left -= 1;
    }
    Ok(())
}

fn print(args: &ConsumeArgs, event: &Event) -> Result<(), Stopped> {
    let printed = match args.json {
        true => output::json(&event_document(event)),
        false if event.is_tombstone() => output::line(format_args!("(tombstone: {})", printable(&event.key).1)),
        false => output::line(printable_payload(event).1),
    };
    printed.map_err(Stopped::Output)
}

/// Parses `--from`.
pub(super) fn parse_from(text: &str) -> Result<From, String> {
    match text {
        "earliest" => return Ok(From::Earliest),
        "latest" => return Ok(From::Latest),
        _ => {}
    }
    match parse_point(text) {
        Ok(Point::Offset(offset)) => Ok(From::Offset(offset)),
        Ok(Point::Time(time_ms)) => Ok(From::Time(time_ms)),
        Err(problem) => Err(format!("{problem}, or earliest or latest")),
    }
}

/// The JSON field name and the text for a payload, which is base64-encoded unless it is UTF-8.
pub(super) fn printable(payload: &[u8]) -> (&'static str, String) {
    match std::str::from_utf8(payload) {
        Ok(text) => ("payload", text.to_owned()),
        Err(_) => ("payload_base64", BASE64_STANDARD.encode(payload)),
    }
}

/// Like [`printable`]. A large payload that was not loaded is shown as the name of its artifact.
pub(super) fn printable_payload(event: &Event) -> (&'static str, String) {
    event.payload_reference().map_or_else(|| printable(&event.payload), |name| ("payload_artifact", name.to_owned()))
}

/// Prints a job's result, or an empty line if it has none, so that the output lines up with the jobs.
pub(super) fn print_result(result: Option<&Event>) -> Result<(), Failure> {
    let text = result.map_or_else(String::new, |result| printable(&result.payload).1);
    output::line(text.strip_suffix('\n').unwrap_or(&text))
}

/// An event as `--json` shows it. Fields that are empty are left out.
pub(super) fn event_document(event: &Event) -> Value {
    let mut document = Map::new();
    let mut put = |name: &str, value: Value| {
        let empty = matches!(&value, Value::String(text) if text.is_empty());
        if !empty {
            document.insert(name.to_owned(), value);
        }
    };
    put("topic", json!(&*event.topic));
    put("partition", json!(event.partition));
    put("offset", json!(event.offset));
    put("time_ms", json!(event.time_ms));
    put("id", json!(uuid::Uuid::from_bytes(event.id).to_string()));
    put("type", json!(event.r#type.as_str_name().trim_start_matches("EVENT_TYPE_").to_lowercase()));
    put("schema", json!(&*event.schema));
    let (name, key) = printable(&event.key);
    put(if name == "payload" { "key" } else { "key_base64" }, json!(key));
    put("tenant", json!(&*event.tenant_id));
    put("traceparent", json!(event.traceparent));
    if arqon_admin::stored_headers(event).next().is_some() {
        put("headers", arqon_admin::stored_headers(event).collect());
    }
    if event.is_tombstone() {
        put("tombstone", json!(true));
    }
    if event.is_result() || (event.cause.is_none() && event.headers.contains_key(OUTCOME_HEADER)) {
        put("outcome", json!(event.outcome().as_str()));
    }
    if let Some(cause) = &event.cause {
        put(
            "cause",
            json!({
                "topic": cause.topic,
                "partition": cause.partition,
                "offset": cause.offset,
                "operator_id": cause.operator_id,
                "operator_version": cause.operator_version,
                "group": cause.group,
                "attempt": cause.attempt,
                "circuit": cause.circuit,
                "edge": cause.edge,
                "circuit_revision": cause.circuit_revision,
                "first_offset": cause.first_offset,
            }),
        );
    }
    let (name, payload) = printable_payload(event);
    document.insert(name.to_owned(), json!(payload));
    Value::Object(document)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_are_words_offsets_or_times() {
        assert_eq!(parse_from("earliest"), Ok(From::Earliest));
        assert_eq!(parse_from("latest"), Ok(From::Latest));
        assert_eq!(parse_from("17"), Ok(From::Offset(17)));
        assert_eq!(parse_from("1700000000000"), Ok(From::Time(1_700_000_000_000)));
        assert_eq!(parse_from("2023-11-14T22:13:20Z"), Ok(From::Time(1_700_000_000_000)));
        assert_eq!(parse_from("2023-11-14 23:13:20+01:00"), Ok(From::Time(1_700_000_000_000)));
        for invalid in ["-1", "yesterday", ""] {
            assert!(parse_from(invalid).unwrap_err().contains("earliest"), "{invalid}");
        }
    }

    #[test]
    fn a_binary_payload_is_printed_as_base64() {
        let event = Event { payload: vec![0xff, 0].into(), offset: 3, ..Event::default() };
        let document = event_document(&event);
        assert_eq!(document["payload_base64"], "/wA=");
        assert_eq!(document["offset"], 3);
        assert!(document.get("payload").is_none() && document.get("schema").is_none());
    }
}
