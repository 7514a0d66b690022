//! Reads open dead letters from their topic.

use arqon_proto::wire;
use arqon_sdk::{Client, Event};

use crate::Failure;
use crate::connect::Control;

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

    /// Loads a large payload. A failure is only reported, because it may be why the job was dead-lettered.
    pub(super) async fn load_payload(&mut self, client: &Client) {
        if self.0.payload_reference().is_some() {
            match client.resolve_payload(self.0.clone()).await {
                Ok(loaded) => self.0 = loaded,
                Err(error) => eprintln!("arqon: {error}"),
            }
        }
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
