//! Finds the results produced by an operator, in one version or in all.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use arqon_proto::{TopicClass, decode_stamps, wire};
use arqon_sdk::{Client, From};

use super::event::{Event, from_batch};
use crate::{Control, Error};

/// Which results to find.
#[derive(Clone, Debug)]
pub struct OperatorQuery {
    /// An operator ID or type, optionally followed by `@VERSION`.
    pub operator: String,
    /// The earliest time, in Unix milliseconds. By default, all retained results are searched.
    pub since_ms: Option<u64>,
    /// The most results to visit.
    pub limit: u32,
}

/// Calls `visit` for each matching result in all results topics, oldest first in each partition, until it breaks or
/// the limit is reached. Returns the number of results visited.
///
/// # Errors
/// The operators or topics cannot be listed, or a topic cannot be read.
pub async fn operator_results(
    client: &Client,
    control: &mut Control,
    query: &OperatorQuery,
    mut visit: impl FnMut(Event) -> ControlFlow<()>,
) -> Result<u32, Error> {
    let operator = query.operator.as_str();
    let (name, version) = operator.rsplit_once('@').map_or((operator, None), |(name, version)| (name, Some(version)));
    let request = control.request(wire::ListOperatorsRequest {});
    let known = control.client().list_operators(request).await?.into_inner().operators;
    let known = known.into_iter().filter_map(|operator| operator.registration);
    // `name` is an operator ID, or a type that stands for all operators of that type.
    let ids: BTreeSet<String> = known
        .filter(|operator| operator.operator_type == name)
        .map(|operator| operator.operator_id)
        .chain([name.to_owned()])
        .collect();
    let matches = |source: &wire::StampSource| {
        ids.contains(&source.operator_id) && version.is_none_or(|version| source.operator_version == version)
    };
    let request = control.request(wire::ListTopicsRequest {});
    let topics = control.client().list_topics(request).await?.into_inner().topics;
    let from = query.since_ms.map_or(From::Earliest, From::Time);
    let mut count = 0;
    for topic in topics.iter().filter(|topic| topic.class == TopicClass::Results.name()) {
        for partition in 0..topic.partitions.len() as u32 {
            let visit_to_limit = |event| {
                if count < query.limit {
                    count += 1;
                    visit(event)?;
                }
                if count < query.limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            };
            if scan(client, (&topic.topic, partition), from, matches, visit_to_limit).await?.is_break() {
                return Ok(count);
            }
        }
    }
    Ok(count)
}

/// Calls `visit` for each event of one partition whose provenance `matches`.
async fn scan(
    client: &Client,
    (topic, partition): (&str, u32),
    from: From,
    matches: impl Fn(&wire::StampSource) -> bool,
    mut visit: impl FnMut(Event) -> ControlFlow<()>,
) -> Result<ControlFlow<()>, Error> {
    let mut offset = client.list_offsets(topic, partition, from).await?;
    loop {
        let fetch = wire::Fetch { topic: topic.to_owned(), partition, offset, ..Default::default() };
        let batches = client.fetch_raw(fetch).await?.batches;
        let Some(next) = batches.last().map(|batch| batch.header.next_offset().0) else {
            return Ok(ControlFlow::Continue(()));
        };
        for batch in &batches {
            let stamps = decode_stamps(&batch.stamps, batch.header.record_count);
            let stamps = stamps.map_err(|cause| Error::failed(format!("{topic}/{partition}: {cause}")))?;
            let stamps = stamps.iter().flat_map(|stamps| stamps.iter());
            let matching =
                (batch.header.base_offset.0..).zip(stamps).filter(|(at, stamp)| *at >= offset && matches(stamp.source));
            for (at, _) in matching {
                let Some(event) = from_batch(client, topic, partition, batch, at).await? else { continue };
                if visit(event).is_break() {
                    return Ok(ControlFlow::Break(()));
                }
            }
        }
        offset = next;
    }
}
