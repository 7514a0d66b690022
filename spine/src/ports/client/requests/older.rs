//! The checks that clients up to 0.4.0 need on a queue that has grown. See docs/internals/adr/0050-key-order.md.

use arqon_proto::{
    Need,
    wire::{self, frame::Body},
};
use arqon_spine_api::authorize;
use arqon_spine_core::error::Error;

use super::Shared;

impl Shared {
    /// Makes the client refresh a results topic, if that is due.
    pub(super) fn check_older_cache(&self, request: &Body) -> Result<(), Error> {
        let Some(cache) = &self.older_cache else { return Ok(()) };
        let topic = match request {
            Body::Produce(it) if !it.lease_tokens.is_empty() => &it.topic,
            Body::Fetch(it) if !it.any_replica => &it.topic,
            _ => return Ok(()),
        };
        let session = self.credentials.session();
        let is_allowed = Need::of(request).is_some_and(|need| need.is_met_by(&session));
        if is_allowed { cache.check_refreshed(&session, topic) } else { Ok(()) }
    }

    /// Refuses or adjusts a request, or returns its response.
    pub(super) async fn check_older_request(&self, request: &mut Body) -> Result<Option<Body>, Error> {
        let session = self.credentials.session();
        if let Some(cache) = &self.older_cache {
            match request {
                Body::Ack(ack) if authorize(&session, &*ack).is_ok() => cache.record_ack(&session, ack),
                Body::Nack(nack) if authorize(&session, &*nack).is_ok() => cache.check_nack(&session, nack).await?,
                _ => {}
            }
        }
        let Some(reader) = &self.older_reader else { return Ok(None) };
        self.port.api.topics.check_older_scan(&session, reader, request).await
    }

    /// Fails if the worker that has sent the admitted `poll` has to stop.
    pub(super) async fn check_older_poll(&self, poll: Option<&wire::Work>) -> Result<(), Error> {
        let (Some(poll), Some(reader)) = (poll, &self.older_reader) else { return Ok(()) };
        let session = self.credentials.session();
        if let Ok(queue) = self.port.router.topic(&session, &poll.topic) {
            reader.check_poll(&queue, poll)?;
        }
        let Some(cache) = &self.older_cache else { return Ok(()) };
        cache.check_poll(&session, poll).await
    }

    pub(super) fn record_older_response(&self, response: &Body) {
        if let Some(reader) = &self.older_reader {
            reader.record_response(response);
        }
        if let (Some(cache), Body::TopicDescription(description)) = (&self.older_cache, response) {
            cache.record_description(&self.credentials.session(), description);
        }
    }
}
