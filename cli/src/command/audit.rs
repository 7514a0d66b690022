//! `arqon audit`.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use arqon_proto::wire;
use serde_json::Value;
use tonic::Code;

use crate::connect::ConnectControl;
use crate::signals::StopSignals;
use crate::time::{format_time, millis, parse_past_time};
use crate::{Failure, output};

const FOLLOW_WAIT_MS: u32 = 5_000;
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// A node may store a record twice after a failover. The ids of this many records are kept to print it once.
const SEEN_COUNT_MAX: usize = 100_000;

/// Arguments of `arqon audit`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "Example: arqon audit --since 1h --subject ada\n\n\
    Prints the changes and denied attempts of the token's tenant, oldest first. Needs the role admin or\n\
    the permission admin:audit.")]
pub struct AuditArgs {
    /// Start at a time, such as 2031-05-01T12:00:00Z or 1h (ago) [default: the oldest record]
    #[arg(long, value_name = "TIME", value_parser = parse_past_time)]
    since: Option<SystemTime>,
    /// Keep printing new records until interrupted
    #[arg(long)]
    follow: bool,
    /// Print only the records of this token subject
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    subject: Option<String>,
    /// Print the records of all tenants; needs the permission admin:cluster
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    connect: ConnectControl,
    /// Print one JSON document per record, with all fields
    #[arg(long)]
    json: bool,
}

/// Prints audit records.
///
/// # Errors
/// The control plane is unreachable or rejects the request.
pub async fn audit(args: AuditArgs) -> Result<(), Failure> {
    if !args.follow {
        return print_records(&args).await;
    }
    let mut signals = StopSignals::listen()?;
    tokio::select! {
        printed = print_records(&args) => printed,
        closed = output::wait_closed() => Err(closed),
        () = signals.wait() => Ok(()),
    }
}

async fn print_records(args: &AuditArgs) -> Result<(), Failure> {
    let mut control = args.connect.control().await?;
    let mut read = wire::ReadAuditRequest {
        offset: None,
        since_ms: args.since.and_then(|since| since.duration_since(UNIX_EPOCH).ok()).map_or(0, millis),
        subject: args.subject.clone().unwrap_or_default(),
        all: args.all,
        wait_ms: 0,
    };
    let mut seen = BTreeSet::new();
    let mut is_interrupted = false;
    loop {
        let request = control.request(read.clone());
        let page = match control.client().read_audit(request).await {
            Ok(page) => page.into_inner(),
            // The token file may have a newer token.
            Err(status) if status.code() == Code::Unauthenticated && read.offset.is_some() && !is_interrupted => {
                (control, is_interrupted) = (args.connect.control().await?, true);
                continue;
            }
            Err(status) if args.follow && is_transient(&status) => {
                if !std::mem::replace(&mut is_interrupted, true) {
                    eprintln!("arqon: warning: {}; retrying", Failure::from(status));
                }
                tokio::time::sleep(RETRY_DELAY).await;
                continue;
            }
            Err(status) => return Err(status.into()),
        };
        for text in &page.records {
            let record: Value = serde_json::from_str(text).map_err(Failure::failed)?;
            let is_first = seen.is_empty();
            if seen.insert(record["id"].to_string()) {
                print(&record, args.json, is_first)?;
            }
            if seen.len() > SEEN_COUNT_MAX {
                // Ids sort by time.
                seen.pop_first();
            }
        }
        if !args.follow && page.next >= page.end {
            return if seen.is_empty() && !args.json { output::line("no audit records") } else { Ok(()) };
        }
        (read.offset, read.wait_ms) = (Some(page.next), if args.follow { FOLLOW_WAIT_MS } else { 0 });
        is_interrupted = false;
    }
}

fn is_transient(status: &tonic::Status) -> bool {
    // Only transport errors have a source.
    status.code() == Code::Unavailable || std::error::Error::source(status).is_some()
}

fn print(record: &Value, json: bool, is_first: bool) -> Result<(), Failure> {
    if json {
        return output::json(record);
    }
    let row = |[time, tenant, subject, client, outcome, operation, rest]: [&str; 7]| {
        let line = format!("{time:20}  {tenant:10}  {subject:12}  {client:15}  {outcome:9}  {operation:21}  {rest}");
        // Clients choose these names, so they must not be able to forge lines or control the terminal.
        let escape = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.to_string() };
        output::line(line.chars().map(escape).collect::<String>())
    };
    if is_first {
        row(["TIME", "TENANT", "SUBJECT", "CLIENT", "OUTCOME", "OPERATION", "OBJECT"])?;
    }
    let text = |name: &str| record[name].as_str().filter(|text| !text.is_empty()).unwrap_or("-");
    let details = record["error"].as_str().map_or_else(|| summary(&record["parameters"], true), str::to_owned);
    let time = format_time(record["time_ms"].as_u64().unwrap_or_default());
    let rest = format!("{}  {details}", text("object"));
    row([&time, text("tenant"), text("subject"), text("client"), text("outcome"), text("operation"), rest.trim_end()])
}

/// The parameters as `name=value`. 0 is shown, except in the settings of a new object, where it means the default.
fn summary(parameters: &Value, shows_zero: bool) -> String {
    let field = |(name, value): (&String, &Value)| match value {
        Value::Object(_) => summary(value, !["config", "policy", "binding", "spec"].contains(&name.as_str())),
        value if *value == 0 && !shows_zero => String::new(),
        Value::String(text) if !text.contains(' ') => format!("{name}={text}"),
        value => format!("{name}={value}"),
    };
    let fields = parameters.as_object().into_iter().flatten().map(field);
    fields.filter(|field| !field.is_empty()).collect::<Vec<_>>().join(" ")
}
