//! Passes the follow-ups of a pipeline replay from `arqon work` to `arqon job results` in its command.
//!
//! These jobs are in no log, and their headers hold their members' results. A file has them as length-delimited events.
//! A reader appends a receipt: an event with only the position of the follow-up that it read.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

use arqon_proto::{provenance::REPLAY_MEMBERS_HEADER, wire};
use arqon_replay::pipeline::MEMBERS_UNREAD_HEADER;
use arqon_sdk::{Event, Job, NewEvent};
use bytes::Bytes;
use prost::Message;
use tempfile::NamedTempFile;

use super::JobArgs;
use crate::Failure;

/// Names the file.
pub(in crate::command) const VARIABLE: &str = "ARQON_JOB_REPLAY_FILE";

fn is_follow_up(job: &Job) -> bool {
    job.replay().is_some() && job.event.headers.contains_key(REPLAY_MEMBERS_HEADER)
}

fn receipt_of(follow_up: &Event) -> wire::Event {
    wire::Event { partition: follow_up.partition, offset: follow_up.offset, ..Default::default() }
}

fn read(path: &Path) -> io::Result<Vec<wire::Event>> {
    let mut encoded = Bytes::from(fs::read(path)?);
    let mut events = Vec::new();
    while !encoded.is_empty() {
        events.push(wire::Event::decode_length_delimited(&mut encoded)?);
    }
    Ok(events)
}

/// Marks the result of each follow-up that has no receipt in `file`, as when its command ran in a container.
pub(in crate::command) fn mark_unread(file: &NamedTempFile, jobs: &[&Job], results: Vec<NewEvent>) -> Vec<NewEvent> {
    let events = read(file.path()).unwrap_or_default();
    let is_unread = |job: &Job| is_follow_up(job) && !events.contains(&receipt_of(&job.event));
    let results = jobs.iter().copied().zip(results);
    results
        .map(|(job, result)| if is_unread(job) { result.header(MEMBERS_UNREAD_HEADER, "1") } else { result })
        .collect()
}

/// Writes the replayed follow-ups among `jobs`, if there are any.
pub(in crate::command) fn write(jobs: &[&Job]) -> io::Result<Option<NamedTempFile>> {
    let mut encoded = Vec::new();
    for job in jobs.iter().filter(|job| is_follow_up(job)) {
        let event = Event { payload: Bytes::new(), ..Event::clone(&job.event) };
        encoded.extend(wire::Event::from(event).encode_length_delimited_to_vec());
    }
    if encoded.is_empty() {
        return Ok(None);
    }
    let mut file = NamedTempFile::new()?;
    file.write_all(&encoded)?;
    Ok(Some(file))
}

/// The follow-up that `job` names. `None` unless this process runs for a replayed follow-up.
pub(super) fn find(job: &JobArgs) -> Result<Option<Event>, Failure> {
    let Some(path) = std::env::var_os(VARIABLE) else { return Ok(None) };
    let failed = |error: io::Error| Failure::failed(error).at(VARIABLE);
    let mut found: Vec<_> = read(path.as_ref()).map_err(failed)?.into_iter().map(Event::from).collect();
    found.retain(|event| match job.id.as_deref() {
        Some(id) => *job.job == *event.topic && event.job_id() == Some(id),
        None => job.job == format!("{}/{}/{}", event.topic, event.partition, event.offset),
    });
    if found.len() != 1 {
        // It may be the live run of this follow-up, whose results would hide a change in the members.
        return Err(Failure::failed(
            "in a pipeline replay, a follow-up can read only its own members; name it as \
             $ARQON_JOB_TOPIC/$ARQON_JOB_PARTITION/$ARQON_JOB_OFFSET",
        ));
    }
    let receipt = receipt_of(&found[0]).encode_length_delimited_to_vec();
    File::options().append(true).open(path).and_then(|mut file| file.write_all(&receipt)).map_err(failed)?;
    Ok(found.pop())
}
