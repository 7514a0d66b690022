//! `arqon queue set`.

use std::path::PathBuf;

use arqon_admin::quantity::{format_rate, parse_concurrency, parse_rate};
use arqon_admin::schemas::read_definition;
use arqon_proto::wire::{QueueSettings, QueueSettingsChange, Rate};
use serde_json::{Value, json};

use crate::connect::Connect;
use crate::{Failure, change, files, output};

/// Arguments of `arqon queue set`.
#[derive(Clone, Debug, clap::Args)]
pub struct SetArgs {
    /// Name of the jobs topic
    topic: String,
    /// Maximum number of jobs that each worker group runs at a time, or `none`
    #[arg(long, value_name = "COUNT", value_parser = parse_concurrency)]
    concurrency: Option<u32>,
    /// Maximum number of jobs that each worker group starts per period, e.g. 10/s, 500/h or 3/10s, or `none`
    #[arg(long, value_parser = parse_rate)]
    rate: Option<Rate>,
    /// Like --concurrency, for the jobs with one key
    #[arg(long, value_name = "COUNT", value_parser = parse_concurrency)]
    key_concurrency: Option<u32>,
    /// Like --rate, for the jobs with one key
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    key_rate: Option<Rate>,
    /// Let submitters take turns, by the subject of their tokens
    #[arg(long, conflicts_with = "no_fair")]
    fair: bool,
    /// Turn --fair off
    #[arg(long)]
    no_fair: bool,
    /// Let clients send payloads and results above 1 MiB, which they store as artifacts
    #[arg(long, conflicts_with = "no_large_payloads")]
    large_payloads: bool,
    /// Turn --large-payloads off
    #[arg(long)]
    no_large_payloads: bool,
    /// Exclusive queues: start no job while a pulse is open, until a silence hook or `arqon queue acknowledge` closes it
    #[arg(long, conflicts_with = "no_require_silence")]
    require_silence: bool,
    /// Turn --require-silence off
    #[arg(long)]
    no_require_silence: bool,
    /// Exclusive queues: refuse a job that has neither a producer sequence nor a job id, because its retry would fire again
    #[arg(long, conflicts_with = "no_require_idempotence")]
    require_idempotence: bool,
    /// Turn --require-idempotence off
    #[arg(long)]
    no_require_idempotence: bool,
    /// Raise the limit of 10000000 job ids that each partition accepts in a day, to 20000000 at most
    #[arg(long, value_name = "N")]
    job_ids: Option<u32>,
    /// Queues of questions: replace the JSON Schema of the answers, also for open questions; - for standard input
    #[arg(long, value_name = "FILE")]
    answer_schema: Option<PathBuf>,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

/// Changes the settings that are given, and prints all of them.
///
/// # Errors
/// The topic is not a jobs topic, or the cluster is unreachable or rejects the request.
pub async fn set(args: SetArgs) -> Result<(), Failure> {
    let SetArgs { topic, concurrency, rate, key_concurrency, key_rate, .. } = args;
    let switch = |on: bool, off: bool| (on || off).then_some(on);
    let fair = switch(args.fair, args.no_fair);
    let large_payloads = switch(args.large_payloads, args.no_large_payloads);
    let require_silence = switch(args.require_silence, args.no_require_silence);
    let require_idempotence = switch(args.require_idempotence, args.no_require_idempotence);
    let request = QueueSettingsChange {
        concurrency,
        rate,
        key_concurrency,
        key_rate,
        fair,
        large_payloads,
        require_silence,
        require_idempotence,
        job_ids: args.job_ids,
    };
    let answer_schema = args.answer_schema.map(|file| files::read_input(&file, read_definition)).transpose()?;
    let client = args.connect.client().await?;
    let before = client.queue_settings(&topic).await?;
    let mut is_schema_changed = false;
    if let Some(schema) = &answer_schema {
        is_schema_changed = client.describe_topic(&topic).await?.answer_schema != *schema;
        client.set_answer_schema(&topic, schema).await?;
    }
    let keeps_settings = request == QueueSettingsChange::default();
    let after = if keeps_settings { before } else { client.configure_queue(&topic, request).await? };
    let is_changed = after != before || is_schema_changed;
    if args.json {
        return change::json(json!({ "topic": topic, "queue": document(&after) }), Some(is_changed));
    }
    let only_shows = keeps_settings && answer_schema.is_none();
    let schema = answer_schema.map(|schema| format!(", answer schema {schema}")).unwrap_or_default();
    let text = format!("{topic}: {}{schema}", text(&after).unwrap_or_else(|| "no limits".to_owned()));
    if is_changed || only_shows { output::line(text) } else { change::unchanged(text) }
}

/// The settings that differ from the default, if any.
pub(in crate::command) fn text(settings: &QueueSettings) -> Option<String> {
    let concurrency = |name: &str, count: u32| (count > 0).then(|| format!("{name} {count}"));
    let rate = |name: &str, rate: Option<Rate>| Some(format!("{name} {}", format_rate(rate?)));
    let parts = [
        concurrency("concurrency", settings.concurrency),
        rate("rate", settings.rate),
        concurrency("key concurrency", settings.key_concurrency),
        rate("key rate", settings.key_rate),
        settings.fair.then(|| "fair".to_owned()),
        settings.large_payloads.then(|| "large payloads".to_owned()),
        settings.require_silence.then(|| "requires silence".to_owned()),
        settings.require_idempotence.then(|| "requires idempotence".to_owned()),
        concurrency("job ids", settings.job_ids),
    ];
    Some(parts.into_iter().flatten().collect::<Vec<_>>().join(", ")).filter(|text| !text.is_empty())
}

/// The settings as JSON. A limit that is not set is null.
pub(in crate::command) fn document(settings: &QueueSettings) -> Value {
    let concurrency = |count: u32| (count > 0).then_some(count);
    let rate = |rate: Rate| json!({ "count": rate.count, "period_ms": rate.period_ms });
    json!({
        "concurrency": concurrency(settings.concurrency),
        "rate": settings.rate.map(rate),
        "key_concurrency": concurrency(settings.key_concurrency),
        "key_rate": settings.key_rate.map(rate),
        "fair": settings.fair,
        "large_payloads": settings.large_payloads,
        "require_silence": settings.require_silence,
        "require_idempotence": settings.require_idempotence,
        "job_ids": concurrency(settings.job_ids),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_printed_as_it_is_written() {
        for written in ["10/s", "500/h", "3/10s", "1/d", "7/100ms"] {
            let settings = QueueSettings { rate: Some(parse_rate(written).unwrap()), ..Default::default() };
            assert_eq!(text(&settings).unwrap(), format!("rate {written}"));
        }
        for invalid in ["10", "0/s", "-1/s", "1/", "1/0s", "1/2d", "1.5/s"] {
            assert!(parse_rate(invalid).is_err(), "{invalid}");
        }
    }
}
