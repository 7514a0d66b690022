//! A schedule as an item of `schedules` in the manifest of its topic.

use arqon_proto::wire::{ScheduleCatchUp as CatchUp, ScheduleOverlap as Overlap};
use arqon_proto::{JOB_OPTIONS, JobOptionSpec};
use base64::prelude::{BASE64_STANDARD, Engine};

use super::document::{Document, one_of};
use super::read::{boolean, duration_ms, text};
use super::write::{Fields, duration, non_empty, present};
use crate::Error;
use crate::settings::Schedule;

const OVERLAPS: [(&str, Overlap); 3] = [("skip", Overlap::Skip), ("wait", Overlap::Wait), ("allow", Overlap::Allow)];
const CATCH_UPS: [(&str, CatchUp); 3] = [("latest", CatchUp::Latest), ("all", CatchUp::All), ("none", CatchUp::None)];

/// The job options that a schedule can set, under the keys that they have on an edge.
fn options() -> impl Iterator<Item = (&'static str, &'static JobOptionSpec)> {
    JOB_OPTIONS.iter().filter(|spec| spec.in_schedules).filter_map(|spec| Some((spec.edge_field?, spec)))
}

fn is_duration(option: &JobOptionSpec) -> bool {
    option.header.ends_with("-ms")
}

fn header_value(option: &JobOptionSpec, value: &str) -> Result<String, String> {
    if is_duration(option) { duration_ms(value).map(|ms| ms.to_string()) } else { text(value.trim()) }
}

pub fn keys() -> Vec<&'static str> {
    let own =
        ["name", "cron", "zone", "overlap", "catch_up", "paused", "schema", "payload", "payload_base64", "headers"];
    own.into_iter().chain(options().map(|(key, _)| key)).collect()
}

pub fn read(document: &Document) -> Result<Schedule, Error> {
    let mut headers = document.pairs("headers");
    for (key, option) in options() {
        if let Some(value) = document.optional(key, |value| header_value(option, value))?
            && headers.insert(option.header.to_owned(), value).is_some()
        {
            return Err(document.failure(key, format!("{key} is also set by the header {}; remove one", option.header)));
        }
    }
    let binary = document.optional("payload_base64", |text| {
        BASE64_STANDARD.decode(String::from_iter(text.split_whitespace())).map_err(|_| "expected Base64".to_owned())
    })?;
    if binary.is_some() && document.has("payload") {
        return Err(document.failure("payload", "payload and payload_base64 are both set; remove one"));
    }
    Ok(Schedule {
        cron: document.required("cron", |_| Ok(document.verbatim("cron")))?,
        zone: document.optional("zone", text)?.unwrap_or_default(),
        overlap: document.optional("overlap", |text| one_of(text, &OVERLAPS))?.unwrap_or_default(),
        catch_up: document.optional("catch_up", |text| one_of(text, &CATCH_UPS))?.unwrap_or_default(),
        payload: binary.unwrap_or_else(|| document.verbatim("payload").into()).into(),
        schema: document.optional("schema", text)?.unwrap_or_default(),
        headers,
        paused: document.optional("paused", boolean)?,
    })
}

pub fn fields(schedule: &Schedule) -> Fields {
    let Schedule { cron, zone, overlap, catch_up, payload, schema, mut headers, paused } = schedule.clone();
    let policy = |name: &str| name.rsplit('_').next().map(str::to_lowercase);
    let text = str::from_utf8(&payload).ok().filter(|text| !text.contains(|c: char| c.is_control() && c != '\n'));
    let mut fields = present([
        ("cron", Some(cron)),
        ("zone", non_empty(&zone)),
        ("overlap", policy(overlap.as_str_name())),
        ("catch_up", policy(catch_up.as_str_name())),
        ("paused", (paused == Some(true)).then(|| true.to_string())),
        ("schema", non_empty(&schema)),
        ("payload", text.and_then(non_empty)),
        ("payload_base64", text.is_none().then(|| BASE64_STANDARD.encode(&payload))),
    ]);
    for (key, option) in options() {
        let Some(stored) = headers.get(option.header) else { continue };
        let value = if is_duration(option) { stored.parse().ok().map(duration) } else { non_empty(stored) };
        // A value that would not read back exactly stays a header.
        if let Some(value) = value.filter(|value| header_value(option, value).as_ref() == Ok(stored)) {
            fields.push((key.to_owned(), value));
            headers.remove(option.header);
        }
    }
    fields.extend(headers.into_iter().map(|(name, value)| (format!("headers.{name}"), value)));
    fields
}
