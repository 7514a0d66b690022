//! Stores and reads the steps of a leased job. Requests are repeated through outages for as long as the lease is held.

use std::{sync::Arc, time::Duration};

use arqon_proto::{
    limits::PAYLOAD_SIZE_MAX,
    wire::{self, ErrorCode, StepRecord, frame::Body},
};
use tokio::time::sleep;

use crate::{
    error::Error,
    event::{Event, NewEvent},
    large_payload,
    session::Session,
    worker::{large_payloads, leases::Grant},
};

/// The pause before a request is sent again.
const RESEND_DELAY: Duration = Duration::from_millis(250);

/// A leased job, without its slot and its payload.
pub(in crate::worker) struct Lease {
    pub session: Session,
    pub grant: Arc<Grant>,
    pub index: u32,
    pub job: Event,
}

impl Lease {
    pub(super) fn has_effects(&self) -> bool {
        self.grant.replay.as_ref().is_none_or(|replay| replay.effects)
    }

    pub(super) fn require(&self) -> Result<(), Error> {
        if self.grant.has_ended(self.index) || self.grant.is_lost(self.index) { Err(Error::LeaseLost) } else { Ok(()) }
    }

    pub(super) async fn with_retries<T, F>(&self, request: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        loop {
            match request().await {
                Err(error) if error.code() == Some(ErrorCode::LeaseLost) => return Err(Error::LeaseLost),
                Err(error) if error.is_transient() || error.retry_after().is_some() => {
                    tracing::warn!(topic = &*self.job.topic, %error, "cannot reach the steps of a job; retrying");
                    sleep(error.retry_after().unwrap_or(RESEND_DELAY)).await;
                    self.require()?;
                }
                outcome => return outcome,
            }
        }
    }

    /// Returns once the record is fsynced on a quorum.
    pub(super) async fn store(&self, record: StepRecord) -> Result<(), Error> {
        let queue = &self.grant.queue_partition;
        let request = Box::new(wire::StoreSteps {
            topic: self.job.topic.to_string(),
            partition: queue.partition,
            group: queue.group.to_string(),
            queue_id: queue.queue_id,
            lease: Some(self.grant.reference(self.index)),
            steps: vec![record],
        });
        match self.with_retries(|| self.session.router.dispatch(Body::StoreSteps(request.clone()), &[])).await? {
            (Body::StepsStored(_), _) => Ok(()),
            _ => Err(Error::unexpected(&request.topic)),
        }
    }

    /// A value as a record holds it. Like a result, a large one becomes an artifact.
    pub(super) async fn stored_value(&self, mut value: NewEvent) -> Result<Box<wire::Event>, Error> {
        if value.payload.len() > PAYLOAD_SIZE_MAX {
            let store = || Box::pin(large_payloads::store(&self.session, &self.job.topic, value.clone()));
            value = self.with_retries(store).await?;
        }
        value.checked(|_| ())?;
        let NewEvent { payload, headers, .. } = value;
        Ok(Box::new(wire::Event { payload, headers: headers.into_iter().collect(), ..Default::default() }))
    }

    /// The value of a record, with its large payload.
    pub(super) async fn load_value(&self, record: &StepRecord) -> Result<Option<Event>, Error> {
        let Some(value) = record.value.clone() else { return Ok(None) };
        let value = Event::from(*value);
        let resolve = || Box::pin(large_payload::resolve(self.session.router.clone(), value.clone()));
        self.with_retries(resolve).await.map(Some)
    }
}
