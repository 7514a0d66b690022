//! Job results in the form used for comparison.

use std::collections::{BTreeSet, HashSet};

use arqon_admin::{CLOCK_SKEW_MS, Error};
use arqon_compare::{Comparison, Job, Layout, Outcome};
use arqon_proto::wire::{self, Cause};
use arqon_proto::{ARTIFACTS_HEADER, ArtifactName, DTYPE_HEADER, SHAPE_HEADER};
use arqon_sdk::{Client, ConsumerOptions, Event, From};
use bytes::Bytes;

use super::contents::load;
use super::{Replay, calls};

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
    let id = replay.id();
    let mut replayed = Replayed::default();
    for_each_result(
        client,
        &replay.spec.results,
        from,
        |cause| cause.replay_id == id,
        |_, cause, outcome| {
            let job = Job { partition: cause.partition, offset: cause.offset };
            if cause.replay_id != id || !replayed.jobs.insert(job) {
                return Ok(true);
            }
            replayed.success_count += u64::from(outcome.is_some_and(|outcome| outcome.failure.is_none()));
            insert_name(&mut replayed.operators, &cause.operator_id);
            let replay_created_ms = replay.state.created_ms;
            let outcome = outcome.map(|outcome| Outcome { replay_created_ms, ..outcome.clone() });
            let put = match (side, &outcome) {
                (Side::New, Some(outcome)) => comparison.put_new(job, outcome),
                (Side::New, None) => {
                    comparison.put_unreadable(job);
                    Ok(())
                }
                (Side::Baseline, Some(outcome)) => comparison.put_baseline(job, outcome),
                (Side::Baseline, None) => Ok(()),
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
            let topic = spec.source.clone();
            let partition = range.partition;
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
/// Its outcome is `None` if it is unreadable, and empty unless `is_compared` accepts the cause.
pub(super) async fn for_each_result(
    client: &Client,
    topic: &str,
    from: From,
    is_compared: impl Fn(&Cause) -> bool,
    mut visit: impl FnMut(&Event, &Cause, Option<&Outcome>) -> Result<bool, arqon_compare::Error>,
) -> Result<(), Error> {
    let options = ConsumerOptions { from, stop_at_end: true, ..Default::default() };
    let mut consumer = client.consumer(topic, options).await?.with_payload_references();
    while let Some(event) = consumer.next().await? {
        let Some(cause) = event.cause.as_deref() else { continue };
        let mut outcome = Some(Outcome::default());
        if is_compared(cause) {
            let calls = calls::of_result(client, &event).await?;
            outcome = load(client, &event).await?.map(|loaded| Outcome { calls, ..loaded });
        }
        if !visit(&event, cause, outcome.as_ref()).map_err(Error::failed)? {
            return Ok(());
        }
    }
    Ok(())
}

/// The payload, and the digests of the event's artifacts. An artifact's name includes where and when it was uploaded, so
/// in a text payload it is replaced by what `rename` makes of its index and digest.
pub(super) fn with_artifact_names(event: &Event, rename: fn(usize, &str) -> String) -> (Bytes, String) {
    let mut payload = event.payload.clone();
    let mut digests = Vec::new();
    for name in event.headers.get(ARTIFACTS_HEADER).into_iter().flat_map(|names| names.split_whitespace()) {
        let digest =
            name.parse().map_or_else(|_| name.to_owned(), |name: ArtifactName| format!("sha256:{}", name.sha256()));
        if let Ok(text) = str::from_utf8(&payload)
            && text.contains(name)
        {
            payload = text.replace(name, &rename(digests.len(), &digest)).into();
        }
        digests.push(digest);
    }
    (payload, digests.join(" "))
}

/// The payload, with its dtype and shape if it is an array.
pub(super) fn payload_of(event: &Event) -> Outcome {
    let header = |name: &str| event.headers.get(name).cloned();
    let layout = header(DTYPE_HEADER).zip(header(SHAPE_HEADER)).map(|(dtype, shape)| Layout { dtype, shape });
    Outcome::of_payload(event.payload.clone(), layout)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::contents::outcome_of;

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
