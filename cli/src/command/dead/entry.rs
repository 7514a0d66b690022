//! Reads open dead letters from their topic.

use arqon_proto::wire;
use arqon_sdk::{DeadLetters, Event};

use crate::Failure;
use crate::connect::{ConnectControl, Control};

/// The header that says why a job was dead-lettered.
const REASON_HEADER: &str = "arqonbus-dead-reason";

/// A dead-lettered job.
pub(super) struct DeadLetterEvent(pub(super) Event);

impl DeadLetterEvent {
    pub(super) fn position(&self) -> String {
        format!("{}/{}", self.0.partition, self.0.offset)
    }

    /// Why it was dead-lettered, including the failure of each attempt.
    pub(super) fn reason(&self) -> &str {
        self.0.headers.get(REASON_HEADER).map_or("", String::as_str)
    }

    /// The failure of the last attempt.
    pub(super) fn last_reason(&self) -> &str {
        const ATTEMPT: &str = "; attempt ";
        let reason = self.reason();
        reason.rfind(ATTEMPT).map_or(reason, |at| &reason[at + "; ".len()..])
    }

    /// Where the job was published.
    pub(super) fn job(&self) -> String {
        let Some(cause) = &self.0.cause else { return String::new() };
        format!("{}/{}/{}", cause.topic, cause.partition, cause.first_offset.unwrap_or(cause.offset))
    }
}

/// Lists which dead letters of a jobs topic are open.
pub(super) async fn listed(control: &mut Control, jobs: &str) -> Result<wire::ListDeadLettersResponse, Failure> {
    let request = control.request(wire::ListDeadLettersRequest { topic: jobs.to_owned() });
    Ok(control.client().list_dead_letters(request).await?.into_inner())
}

/// The open dead letters of a jobs topic.
pub(super) async fn open(connect: &ConnectControl, control: &mut Control, jobs: &str) -> Result<DeadLetters, Failure> {
    let listed = listed(control, jobs).await?;
    Ok(DeadLetters::new(connect.client().await?, listed))
}
