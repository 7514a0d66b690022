//! Tracks how far the request of a pulse has got, and withholds it if the pulse is interrupted while connecting.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use antidote::Mutex;
use arqon_sdk::PulseSignal;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use reqwest::{Body, RequestBuilder, Response};

use super::{client::failed_send, operator::CallError};

/// How far a request has got.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// The service has not received it and never will, or has turned it away for its credential.
    NotSent,
    /// The service may be working on it.
    Sent,
    /// The service has finished or refused it.
    Answered,
}

/// The progress of one request. Clones share it.
#[derive(Clone)]
pub struct Delivery {
    /// `None` while connecting.
    stage: Arc<Mutex<Option<Stage>>>,
    signal: PulseSignal,
}

impl Delivery {
    pub(super) fn new(signal: PulseSignal) -> Self {
        Self { stage: Arc::default(), signal }
    }

    /// Withholds the request unless it is already being sent, and returns its stage.
    pub(super) fn withhold(&self) -> Stage {
        *self.stage.lock().get_or_insert(Stage::NotSent)
    }

    /// Records a response that shows that the service no longer works on the request.
    pub(crate) fn set_answered(&self) {
        *self.stage.lock() = Some(Stage::Answered);
    }

    /// Records that authentication has failed, so the request never reached its handler.
    pub(crate) fn set_unauthenticated(&self) {
        *self.stage.lock() = Some(Stage::NotSent);
    }

    fn start_sending(&self) -> Result<(), String> {
        let next = if self.signal.interruption().is_some() { Stage::NotSent } else { Stage::Sent };
        match *self.stage.lock().get_or_insert(next) {
            Stage::NotSent => Err("the pulse was interrupted while connecting".to_owned()),
            Stage::Sent | Stage::Answered => Ok(()),
        }
    }
}

/// Sends `request`. With a `delivery`, its body cannot be copied, so the client cannot send it twice.
pub(crate) async fn send(
    request: RequestBuilder,
    body: Bytes,
    delivery: Option<&Delivery>,
) -> Result<Response, CallError> {
    let Some(delivery) = delivery else { return request.body(body).send().await.map_err(|error| failed_send(&error)) };
    // An empty body is never polled.
    if body.is_empty() {
        delivery.start_sending().map_err(CallError::Unreachable)?;
    }
    let body = Body::wrap(GatedBody { bytes: body, delivery: delivery.clone() });
    let response = request.body(body).send().await.map_err(|error| failed_send(&error));
    *delivery.stage.lock() = Some(match response.as_ref().map(|response| response.status().as_u16()) {
        // Proxies use these two for timeouts.
        Ok(408 | 499) => Stage::Sent,
        // The request "has not been applied" (RFC 9110, 15.5.2).
        Ok(401) => Stage::NotSent,
        Ok(307 | 308 | 400..500) => Stage::Answered,
        Ok(_) => Stage::Sent,
        Err(CallError::Lost(_)) => return response,
        // There was no connection, or its TLS handshake failed.
        Err(_) => Stage::NotSent,
    });
    response
}

/// hyper polls a body before it flushes an HTTP/1 head, and a gRPC method does not run without its message.
struct GatedBody {
    bytes: Bytes,
    delivery: Delivery,
}

impl http_body::Body for GatedBody {
    type Data = Bytes;
    type Error = String;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, String>>> {
        let bytes = std::mem::take(&mut self.bytes);
        Poll::Ready((!bytes.is_empty()).then(|| self.delivery.start_sending().map(|()| Frame::data(bytes))))
    }

    fn is_end_stream(&self) -> bool {
        self.bytes.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.bytes.len() as u64)
    }
}
