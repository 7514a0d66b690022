//! A minimal unary gRPC client over HTTP/2. Streaming is not supported.
//!
//! ```text
//!   POST /package.Service/Method     0 | size, 4 bytes | message
//!   200                              0 | size, 4 bytes | message     trailers: grpc-status
//! ```

use std::{
    future::poll_fn,
    pin::Pin,
    time::{Duration, Instant},
};

use axum::{body::HttpBody, http};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;
use reqwest::{
    Response, StatusCode, Url,
    header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, TE},
};

use super::status::Status;
use crate::shim::{
    client::{ReloadingClient, cause},
    compression::decompress,
    delivery::{Delivery, send},
    operator::CallError,
    outages::TransientFailure,
    statuses::{FinalStatus, outage},
};

/// Size of the message prefix: a compression flag and the length.
const PREFIX_SIZE: usize = 5;
const TIMEOUT_HEADER: HeaderName = HeaderName::from_static("grpc-timeout");
const ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
const ACCEPT_ENCODING: HeaderName = HeaderName::from_static("grpc-accept-encoding");
/// Tolerance for a worker whose clock runs fast and that cancels the call just before the local deadline.
const SKEW: Duration = Duration::from_millis(50);

/// The reason a call returned no message.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The service returned an error status.
    Status(Status),
    /// There was no valid gRPC response.
    Call(CallError),
    /// The service rejects the shim's TLS client certificate, and therefore every call.
    Certificate(String),
}

impl From<Failure> for CallError {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Status(status) => status.into_call_error(),
            Failure::Call(error) => error,
            Failure::Certificate(reason) => Self::Rejected(reason),
        }
    }
}

/// A gRPC service.
pub(crate) struct Service {
    pub(crate) client: ReloadingClient,
    pub(crate) url: Url,
    pub(crate) final_statuses: Vec<FinalStatus>,
}

impl Service {
    /// Calls `method`, given as `package.Service/Method`. The response is limited to `size_max` bytes. A
    /// `time_limit` of [`Duration::MAX`] means no deadline.
    pub(crate) async fn call(
        &self,
        method: &str,
        mut headers: HeaderMap,
        message: &[u8],
        time_limit: Duration,
        size_max: usize,
        delivery: Option<&Delivery>,
    ) -> Result<Bytes, Failure> {
        let mut url = self.url.clone();
        url.set_path(method);
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
        headers.insert(TE, HeaderValue::from_static("trailers"));
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity,deflate,gzip"));
        // The header allows eight digits, which is more than a day in milliseconds.
        if time_limit != Duration::MAX
            && let Ok(value) = format!("{}m", time_limit.as_millis()).parse()
        {
            headers.insert(TIMEOUT_HEADER, value);
        }
        let mut body = BytesMut::with_capacity(PREFIX_SIZE + message.len());
        body.put_u8(0);
        body.put_u32(message.len() as u32);
        body.put_slice(message);
        let started = Instant::now();
        let exchange = async {
            let request = self.client.get().post(url).headers(headers);
            let response = send(request, body.freeze(), delivery).await.map_err(|error| match error {
                CallError::Rejected(reason) => Failure::Certificate(reason),
                other => Failure::Call(other),
            })?;
            let answer = read(response, size_max, &self.final_statuses).await;
            let is_answer = answer.is_ok() || matches!(&answer, Err(Failure::Status(status)) if status.is_answer());
            if let Some(delivery) = delivery.filter(|_| is_answer) {
                match &answer {
                    Err(Failure::Status(status)) if status.name == "UNAUTHENTICATED" => delivery.set_unauthenticated(),
                    _ => delivery.set_answered(),
                }
            }
            answer
        };
        let timed_out = || {
            let reason = format!("the worker did not answer within {} ms", time_limit.as_millis());
            Err(Failure::Call(CallError::Transient {
                failure: TransientFailure::OutcomeUnknown,
                reason,
                retry_delay: None,
            }))
        };
        match tokio::time::timeout(time_limit, exchange).await {
            Err(_) => timed_out(),
            // The worker has cancelled the call because of its deadline.
            Ok(Err(Failure::Call(CallError::Lost(_)))) if started.elapsed() + SKEW >= time_limit => timed_out(),
            Ok(response_body) => response_body,
        }
    }

    /// Like `call`, for message types known at compile time.
    pub(crate) async fn call_typed<T: Message + Default>(
        &self,
        method: &str,
        headers: HeaderMap,
        message: &impl Message,
        time_limit: Duration,
        size_max: usize,
    ) -> Result<T, Failure> {
        let response_body = self.call(method, headers, &message.encode_to_vec(), time_limit, size_max, None).await?;
        T::decode(response_body)
            .map_err(|error| failed(format!("the worker's response to {method} cannot be decoded: {error}")))
    }
}

fn failed(reason: String) -> Failure {
    Failure::Call(CallError::Failed(reason))
}

/// Reads the single message of `response`.
async fn read(response: Response, size_max: usize, final_statuses: &[FinalStatus]) -> Result<Bytes, Failure> {
    let (head, mut body) = http::Response::<reqwest::Body>::from(response).into_parts();
    let mut status = Status::read(&head.headers);
    if status.is_none() {
        if let Some(outage) = outage(head.status, &head.headers, final_statuses) {
            return Err(Failure::Call(outage));
        }
        // Web servers return 404 for an unknown path.
        if head.status == StatusCode::NOT_FOUND {
            return Err(Failure::Status(Status::unimplemented()));
        }
        if !head.status.is_success() {
            return Err(failed(format!(
                "the worker answered HTTP {} instead of a gRPC response",
                head.status.as_u16()
            )));
        }
    }
    let mut data = BytesMut::new();
    while let Some(frame) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
        let frame = frame.map_err(|error| Failure::Call(CallError::Lost(cause(&error))))?;
        match frame.into_data() {
            Ok(chunk) if data.len() + chunk.len() > PREFIX_SIZE + size_max => {
                return Err(failed(format!("the worker's response is larger than {size_max} bytes")));
            }
            Ok(chunk) => data.extend_from_slice(&chunk),
            Err(frame) => status = frame.trailers_ref().and_then(Status::read).or(status),
        }
    }
    match status {
        None => {
            return Err(failed(
                "the worker's response has no grpc-status; check that the url points to a gRPC service".to_owned(),
            ));
        }
        Some(status) if !status.is_ok() => return Err(Failure::Status(status)),
        Some(_) => {}
    }
    if data.len() < PREFIX_SIZE {
        return Err(failed("the worker's response has no message".to_owned()));
    }
    let compressed = data.get_u8();
    let size = data.get_u32();
    let encoding = head.headers.get(ENCODING).and_then(|encoding| encoding.to_str().ok());
    match (compressed, encoding) {
        _ if size as usize != data.len() => Err(failed("the worker's response is not exactly one message".to_owned())),
        (0, _) => Ok(data.freeze()),
        (1, Some(encoding)) => decompress(encoding, &data, size_max).map(Bytes::from).map_err(failed),
        _ => Err(failed("the worker's response is compressed, but has no grpc-encoding".to_owned())),
    }
}
