//! Job results in the form used for comparison.

use std::collections::{BTreeSet, HashSet};

use arqon_compare::{Comparison, Job, Layout, Outcome};
use arqon_proto::wire::{self, Cause};
use arqon_proto::{ARTIFACTS_HEADER, ArtifactName};
use arqon_sdk::{Client, ConsumerOptions, Event, From};

use super::Replay;
use crate::{CLOCK_SKEW_MS, Error};

/// Headers of a result that is a raw array, as the Python SDK sets them.
const DTYPE_HEADER: &str = "arqonbus-dtype";
const SHAPE_HEADER: &str = "arqonbus-shape";

/// The side of a comparison that a replay's results belong to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    New,
    Baseline,
}

/// What a replay has produced.
#[derive(Debug, Default)]
pub(super) struct Replayed {
    /// The jobs that have a result.
    pub jobs: HashSet<Job>,
    pub success_count: u64,
    /// The IDs of the operators that produced the results.
    pub operators: BTreeSet<String>,
}

/// Adds the results of a replay to `comparison`.
pub(super) async fn add_replayed(
    client: &Client,
    replay: &Replay,
    side: Side,
    comparison: &mut Comparison,
) -> Result<Replayed, Error> {
    let from = From::Time(replay.state.created_ms.saturating_sub(CLOCK_SKEW_MS));
    let (id, mut replayed) = (replay.id(), Replayed::default());
    for_each_result(
        client,
        &replay.spec.results,
        from,
        |cause| cause.replay_id == id,
        |event, cause| {
            let job = Job { partition: cause.partition, offset: cause.offset };
            if cause.replay_id != id || !replayed.jobs.insert(job) {
                return Ok(true);
            }
            let outcome = outcome_of(event);
            replayed.success_count += u64::from(outcome.failure.is_none());
            insert_name(&mut replayed.operators, &cause.operator_id);
            let put = match side {
                Side::New => comparison.put_new(job, &outcome),
                Side::Baseline => comparison.put_baseline(job, &outcome),
            };
            put.map(|()| true)
        },
    )
    .await?;
    Ok(replayed)
}

/// Adds a name unless it is empty.
pub(super) fn insert_name(names: &mut BTreeSet<String>, name: &str) {
    if !name.is_empty() && !names.contains(name) {
        names.insert(name.to_owned());
    }
}

/// When the first and the last job of the ranges were published, in Unix milliseconds. Jobs that retention has removed
/// are skipped.
///
/// # Errors
/// The topic cannot be read.
pub async fn publish_times(client: &Client, spec: &wire::ReplaySpec) -> Result<[Option<u64>; 2], Error> {
    let mut times = [None; 2];
    for range in spec.ranges.iter().filter(|range| range.first < range.end) {
        for (time, offset) in times.iter_mut().zip([range.first, range.end - 1]) {
            let (topic, partition) = (spec.source.clone(), range.partition);
            let fetch = wire::Fetch { topic, partition, offset, bytes_max: 1, ..Default::default() };
            let found = match client.fetch_raw(fetch).await {
                Ok(fetched) => fetched.batches.first().map(|batch| batch.header.time_ms),
                Err(error) if error.code() == Some(wire::ErrorCode::OffsetOutOfRange) => continue,
                Err(error) => return Err(error.into()),
            };
            let is_first = offset == range.first;
            let both = (*time).into_iter().chain(found);
            *time = if is_first { both.min() } else { both.max() };
        }
    }
    Ok(times)
}

/// Calls `visit` for each event of a topic that has a cause, up to the topic's current end or until it returns `false`.
/// A large payload is loaded only if `is_compared` accepts the cause.
pub(super) async fn for_each_result(
    client: &Client,
    topic: &str,
    from: From,
    is_compared: impl Fn(&Cause) -> bool,
    mut visit: impl FnMut(&Event, &Cause) -> Result<bool, arqon_compare::Error>,
) -> Result<(), Error> {
    let options = ConsumerOptions { from, stop_at_end: true, ..Default::default() };
    let mut consumer = client.consumer(topic, options).await?.with_payload_references();
    while let Some(mut event) = consumer.next().await? {
        if event.payload_reference().is_some() && event.cause.as_deref().is_some_and(&is_compared) {
            event = client.resolve_payload(event).await?;
        }
        let Some(cause) = event.cause.as_deref() else { continue };
        if !visit(&event, cause).map_err(Error::failed)? {
            return Ok(());
        }
    }
    Ok(())
}

/// Converts a result for comparison. An artifact's name includes where and when it was uploaded, so it is replaced by
/// its digest, also inside a text payload.
pub(super) fn outcome_of(event: &Event) -> Outcome {
    let (mut payload, mut digests) = (event.payload.clone(), Vec::new());
    for name in event.headers.get(ARTIFACTS_HEADER).into_iter().flat_map(|names| names.split_whitespace()) {
        let digest =
            name.parse().map_or_else(|_| name.to_owned(), |name: ArtifactName| format!("sha256:{}", name.sha256()));
        if let Ok(text) = str::from_utf8(&payload)
            && text.contains(name)
        {
            payload = text.replace(name, &digest).into();
        }
        digests.push(digest);
    }
    Outcome {
        schema: event.schema.to_string(),
        payload,
        artifacts: digests.join(" "),
        layout: layout_of(event),
        failure: event.job_error(),
    }
}

/// The dtype and shape of a payload that is a raw array.
pub(super) fn layout_of(event: &Event) -> Option<Layout> {
    let header = |name: &str| event.headers.get(name).cloned();
    header(DTYPE_HEADER).zip(header(SHAPE_HEADER)).map(|(dtype, shape)| Layout { dtype, shape })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn artifacts_are_compared_by_their_contents() {
        let changed_count = |rules: &str, produced: [(u64, &str); 2]| {
            let [old, new] = produced.map(|(time_ms, digit)| {
                let name = format!("artifact:v1:a.artifacts:0:7:{time_ms}:{}", digit.repeat(64));
                let payload = if rules.is_empty() { format!("{{\"model\": \"{name}\"}}") } else { "{}".to_owned() };
                let headers = [(ARTIFACTS_HEADER.to_owned(), name)].into();
                outcome_of(&Event { payload: payload.into(), headers, ..Default::default() })
            });
            let mut comparison = Comparison::new(arqon_compare::Rules::parse(rules, "").unwrap()).unwrap();
            comparison.put_new(Job { partition: 0, offset: 0 }, &new).unwrap();
            comparison.put_old(Job { partition: 0, offset: 0 }, &old).unwrap();
            comparison.finish().unwrap().counts.changed
        };
        assert_eq!(changed_count("", [(1, "a"), (2, "a")]), 0, "the same file, uploaded at another time");
        assert_eq!(changed_count("[[rule]]\nschema = '*'", [(1, "a"), (1, "b")]), 1);
        assert_eq!(changed_count("[[rule]]\nschema = '*'\nignore = ['(artifacts)']", [(1, "a"), (1, "b")]), 0);
    }

    #[test]
    fn a_result_with_an_error_field_counts_as_failed() {
        let failure =
            |payload: &'static str| outcome_of(&Event { payload: payload.into(), ..Default::default() }).failure;
        assert_eq!(failure(r#"{"job_id":1,"error":"no such colour"}"#).as_deref(), Some("no such colour"));
        assert_eq!(failure(r#"{"seed":{"error":"x"}}"#), None);
        assert_eq!(failure(r#"{"error":null}"#), None);
        assert_eq!(failure(r#"{"slope":2,"error":0.02}"#), None);
        assert_eq!(failure("\"error\""), None);
    }
}
