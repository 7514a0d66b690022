//! Job results in the form used for comparison.

use arqon_admin::Error;
use arqon_compare::{Job, Layout, Outcome};
use arqon_proto::wire;
use arqon_proto::{ARTIFACTS_HEADER, ArtifactName, DTYPE_HEADER, SHAPE_HEADER};
use arqon_sdk::{Client, ConsumerOptions, Event, Start};
use bytes::Bytes;

use crate::inputs::Inputs;

/// When the first and the last job of the ranges were published, in Unix milliseconds. Jobs that retention has removed
/// are skipped.
pub(crate) async fn publish_times(client: &Client, spec: &wire::ReplaySpec) -> Result<[Option<u64>; 2], Error> {
    let mut inputs = Inputs::new(client, &spec.source, None);
    let mut times = [Vec::new(), Vec::new()];
    for &wire::ReplayRange { partition, first, end } in spec.ranges.iter().filter(|range| range.first < range.end) {
        for (times, offset) in times.iter_mut().zip([first, end - 1]) {
            times.extend(inputs.read(Job { partition, offset }).await?.map(|job| job.time_ms));
        }
    }
    Ok([times[0].iter().min().copied(), times[1].iter().max().copied()])
}

/// Calls `visit` with each retained job in the ranges. Large payloads stay references.
pub(super) async fn read_jobs(
    client: &Client,
    spec: &wire::ReplaySpec,
    mut visit: impl FnMut(Event),
) -> Result<(), Error> {
    for range in spec.ranges.iter().filter(|range| range.first < range.end) {
        let earliest = client.list_offsets(&spec.source, range.partition, Start::Earliest).await?;
        let from = Start::Offset(range.first.max(earliest));
        let partitions = Some(vec![range.partition]);
        let options = ConsumerOptions { from, partitions, stop_at_end: true, ..Default::default() };
        let mut jobs = client.consumer(&spec.source, options).await?.with_payload_references();
        while let Some(job) = jobs.next().await?.filter(|job| job.offset < range.end) {
            visit(job);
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
