//! Passes the follow-ups of a pipeline replay from `arqon work` to `arqon job results` in its command.
//!
//! These jobs are in no log, and their headers hold their members' results. A file has them as length-delimited events.

use std::io::{self, Write};

use arqon_proto::{provenance::REPLAY_MEMBERS_HEADER, wire};
use arqon_sdk::{Event, Job};
use bytes::Bytes;
use prost::Message;
use tempfile::NamedTempFile;

use super::JobArgs;
use crate::Failure;

/// Names the file.
pub(in crate::command) const VARIABLE: &str = "ARQON_JOB_REPLAY_FILE";

/// Writes the replayed follow-ups among `jobs`, if there are any.
pub(in crate::command) fn write(jobs: &[Job]) -> io::Result<Option<NamedTempFile>> {
    let mut encoded = Vec::new();
    for job in jobs.iter().filter(|job| job.replay().is_some() && job.event.headers.contains_key(REPLAY_MEMBERS_HEADER))
    {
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
    let mut encoded = Bytes::from(std::fs::read(path).map_err(|error| Failure::failed(error).at(VARIABLE))?);
    let mut found = Vec::new();
    while !encoded.is_empty() {
        let event = wire::Event::decode_length_delimited(&mut encoded);
        found.push(Event::from(event.map_err(|error| Failure::failed(error).at(VARIABLE))?));
    }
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
    Ok(found.pop())
}
