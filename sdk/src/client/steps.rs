//! Recorded steps, for workers at their start and for the tools that replay jobs.

use arqon_proto::{Feature, LARGE_PAYLOAD_HEADER, provenance::REPLAY_RECORDING_HEADER, wire};
use prost::Message;

use super::Client;
use crate::{
    error::Error,
    event::{Event, NewEvent},
    jobs::{replayed_members, step_list::can_have_steps, steps::JobSteps},
    large_payload,
};

impl Client {
    /// Whether the cluster's format has steps.
    ///
    /// # Errors
    /// The topic cannot be described.
    pub async fn stores_steps(&self, topic: &str) -> Result<bool, Error> {
        can_have_steps(self.router(), topic).await
    }

    /// Checks that the cluster can store steps, so that a worker need not find out with its first job.
    ///
    /// # Errors
    /// [`Error::Invalid`] if its upgrade is not finished, or it is unreachable.
    pub async fn require_steps(&self, topic: &str) -> Result<(), Error> {
        if self.stores_steps(topic).await? {
            return Ok(());
        }
        let format = Feature::RecordedSteps.format();
        Err(Error::invalid("step", format!("needs format {format}; run `arqon cluster finish-upgrade` first")))
    }

    /// The steps of the live or replayed run that a result has as its [`cause`](Event::cause), with their values.
    ///
    /// # Errors
    /// No permission to read the job's queue, or a timeout.
    pub async fn steps_of(&self, cause: &wire::Cause) -> Result<JobSteps, Error> {
        let wire::Cause { topic, partition, group, replay_id, .. } = cause.clone();
        let offset = cause.first_offset.unwrap_or(cause.offset);
        let request = wire::ReadSteps { topic, partition, offset, group, replay_id, ..Default::default() };
        let steps = JobSteps::read(self.router(), request).await?;
        if !steps.has_values {
            let message = format!("the token does not allow read:{}, which the values of steps need", cause.topic);
            return Err(Error::server(wire::ErrorCode::AuthorizationDenied, message));
        }
        Ok(steps)
    }

    /// Gives a job of a pipeline replay the steps that it may reuse. A large recording becomes an artifact of its queue.
    ///
    /// # Errors
    /// The artifact cannot be stored.
    #[doc(hidden)]
    pub async fn with_recording(&self, mut job: Event, recording: &wire::StepRecording) -> Result<Event, Error> {
        let encoded = recording.encode_to_vec();
        let header = match replayed_members::inline(&encoded) {
            Some(header) => Some(header),
            None => {
                let stored = large_payload::store(self.session.clone(), job.topic.clone(), NewEvent::new(encoded));
                let mut headers = Box::pin(stored).await?.headers.into_iter();
                headers.find(|(name, _)| name == LARGE_PAYLOAD_HEADER).map(|(_, artifact)| artifact)
            }
        };
        job.headers.remove(REPLAY_RECORDING_HEADER);
        job.headers.extend(header.filter(|it| !it.is_empty()).map(|it| (REPLAY_RECORDING_HEADER.to_owned(), it)));
        Ok(job)
    }
}
