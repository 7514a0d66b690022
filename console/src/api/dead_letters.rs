//! The open dead letters of a queue.

use std::collections::BTreeMap;
use std::ops::Range;

use arqon_proto::limits::DEAD_LETTER_COUNT_MAX;
use arqon_proto::{Need, Verb, wire};
use arqon_sdk::DeadLetters;
use serde_json::{Value, json};

use super::documents::{self, int64};
use super::selection::partial;
use crate::call::{Call, control};
use crate::error::Error;

const PAGE_COUNT: usize = 50;
const REASON_HEADER: &str = "arqonbus-dead-reason";

async fn listed(call: &Call) -> Result<wire::ListDeadLettersResponse, Error> {
    control!(call, list_dead_letters, wire::ListDeadLettersRequest { topic: call.text("topic") }).await
}

/// Parses `PARTITION/OFFSET`.
fn parse_position(field: &str, text: &str) -> Result<(u32, u64), Error> {
    let position = text.split_once('/').and_then(|(partition, offset)| partition.parse().ok().zip(offset.parse().ok()));
    position.ok_or_else(|| Error::invalid(field, format_args!("{text:.100?} is not PARTITION/OFFSET")))
}

pub(super) async fn list(call: Call) -> Result<Value, Error> {
    let mut listed = listed(&call).await?;
    let count = DeadLetters::new(call.client().clone(), listed.clone()).count();
    let until = Vec::from_iter(listed.partitions.iter().map(|at| format!("{}/{}", at.partition, at.end)));
    if let Some((partition, offset)) = call.get("cursor").map(|text| parse_position("cursor", text)).transpose()? {
        listed.partitions.retain(|at| at.partition >= partition);
        for at in listed.partitions.iter_mut().filter(|at| at.partition == partition) {
            at.log_start = offset.max(at.log_start).min(at.end);
        }
    }
    let mut letters = DeadLetters::new(call.client().clone(), listed).with_payload_references();
    let mut rows = Vec::new();
    let mut cursor = None;
    while let Some(letter) = letters.next().await? {
        if rows.len() == PAGE_COUNT {
            cursor = Some(format!("{}/{}", letter.partition, letter.offset));
            break;
        }
        let job = |cause: &wire::Cause| {
            format!("{}/{}/{}", cause.topic, cause.partition, cause.first_offset.unwrap_or(cause.offset))
        };
        rows.push(json!({
            "event": documents::summary(&letter, documents::PREVIEW_SIZE),
            "job": letter.cause.as_deref().map(job),
            "reason": letter.headers.get(REASON_HEADER).map_or("", String::as_str),
        }));
    }
    let exclusive = call.client().describe_topic(call.required("topic")?).await?.exclusive;
    Ok(json!({ "count": int64(count), "exclusive": exclusive, "dead_letters": rows, "cursor": cursor, "until": until }))
}

/// The ranges of open dead letters before `end`.
fn open_ranges(letters: &wire::DeadLetters, end: u64) -> Vec<Range<u64>> {
    let mut start = letters.log_start;
    let end = end.min(letters.end);
    let mut open = Vec::new();
    for handled in &letters.handled {
        open.push(start..handled.first.min(end));
        start = start.max(handled.first + u64::from(handled.count));
    }
    open.push(start..end);
    open
}

/// Refuses to retry jobs that may have fired, unless the request has `refire`.
async fn check_fired(
    call: &Call,
    listed: wire::ListDeadLettersResponse,
    selected: &BTreeMap<u32, Vec<Range<u64>>>,
) -> Result<(), Error> {
    let mut letters = DeadLetters::new(call.client().clone(), listed).with_payload_references();
    let mut causes = Vec::new();
    while let Some(letter) = letters.next().await? {
        if selected.get(&letter.partition).into_iter().flatten().any(|range| range.contains(&letter.offset)) {
            causes.push(letter.cause);
        }
    }
    let fired = call.client().may_have_fired(call.required("topic")?, &causes).await?;
    let count = fired.into_iter().filter(|fired| *fired).count();
    let problem = format!("{count} of {} dead-lettered jobs may have fired", causes.len());
    match (count, call.flag("refire")?) {
        (0, _) => {}
        (_, true) => call.warnings.add(format_args!("{problem}, and will fire again")),
        (_, false) => return Err(Error::invalid("refire", format_args!("is required, because {problem}"))),
    }
    Ok(())
}

pub(super) async fn change(call: Call) -> Result<Value, Error> {
    let topic = call.required("topic")?;
    let retry = super::action(&call, &[("retry", true), ("drop", false)])?;
    call.require(Need::Topic(Verb::Admin, topic)).await?;
    if call.get("positions").is_some() == call.get("until").is_some() {
        return Err(Error::invalid("positions", "give either positions, or the `until` of a listing to select all"));
    }
    let mut selected = BTreeMap::<u32, Vec<Range<u64>>>::new();
    for text in call.all("positions") {
        let (partition, offset) = parse_position("positions", text)?;
        selected.entry(partition).or_default().push(offset..offset.saturating_add(1));
    }
    let listed = listed(&call).await?;
    for text in call.all("until") {
        let (partition, end) = parse_position("until", text)?;
        let letters = listed.partitions.iter().find(|at| at.partition == partition);
        selected.extend(letters.map(|letters| (partition, open_ranges(letters, end))));
    }
    if retry && call.client().describe_topic(topic).await?.exclusive {
        check_fired(&call, listed, &selected).await?;
    }
    let mut changed = 0;
    let mut refusals = Vec::new();
    for (partition, ranges) in selected {
        let mut rest = ranges.into_iter().flatten().peekable();
        while rest.peek().is_some() {
            let offsets = rest.by_ref().take(DEAD_LETTER_COUNT_MAX).collect();
            let request = wire::HandleDeadLettersRequest {
                topic: topic.to_owned(),
                partition,
                offsets,
                retry,
                lists_refusals: true,
            };
            let handled = control!(call, handle_dead_letters, request).await;
            let handled = handled.map_err(|error| partial(error, changed))?;
            changed += u64::from(handled.count);
            refusals.extend(handled.refusals);
        }
    }
    if let Some(first) = refusals.first() {
        let message = format!("{} ({} refused in all)", first.message, refusals.len());
        return Err(partial(tonic::Status::invalid_argument(message), changed));
    }
    Ok(json!({ "changed": changed }))
}
