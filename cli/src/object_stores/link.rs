//! HTTP requests to an S3 service: timeouts on lack of progress, retries, pacing, and downloads that resume.

use std::{convert::Infallible, sync::Arc, time::Duration};

use antidote::Mutex;
use bytes::Bytes;
use futures_util::stream;
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody, HttpService,
    },
};
use reqwest::{
    Method, StatusCode,
    header::{CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG, HeaderMap, IF_MATCH, RANGE, RETRY_AFTER},
};
use tokio::{
    sync::Notify,
    time::{Instant, sleep, timeout},
};

use super::{QUEUED_SIZE_MIN, element, reason};

/// A request fails after this long without a byte sent or received.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Buffers in the kernel and in proxies hide the progress of an upload's last megabytes, so the timeout of large uploads
/// doubles whenever it expires, up to this.
const UPLOAD_STALL_TIMEOUT_MAX: Duration = Duration::from_secs(480);
const CHUNK_SIZE: usize = 32 << 10;
const RETRY_DELAY_MIN: Duration = Duration::from_millis(100);
/// Also limits `Retry-After`: while MinIO starts, which takes about a second, it asks for a minute.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(10);
/// Bounds of the time between two requests while the service throttles.
const GAP_MIN: Duration = Duration::from_millis(2);
const GAP_MAX: Duration = Duration::from_millis(250);

/// How long a request is retried without progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retries {
    /// A node reports the failure, and repeats the whole operation.
    Brief,
    /// A command would have to exit.
    Persistent,
}

#[derive(Debug, Default)]
struct State {
    gap: Duration,
    upload_stall_timeout: Duration,
    /// Until then, a failure probably means a wrong address.
    has_responded: bool,
    has_warned: bool,
    has_delete_markers: bool,
}

/// The connections to one bucket. Clones share them.
#[derive(Clone, Debug)]
pub(super) struct Link {
    client: reqwest::Client,
    retries: Retries,
    state: Arc<Mutex<State>>,
    pacing: Arc<tokio::sync::Mutex<()>>,
}

/// A response, or as much of it as has arrived.
#[derive(Default)]
pub(super) struct Received {
    pub status: StatusCode,
    headers: HeaderMap,
    pub body: Vec<u8>,
}

/// A failure that a retry may overcome.
struct Transient {
    reason: String,
    /// If the service throttles: how long it asks to wait.
    throttled: Option<Duration>,
}

impl Transient {
    fn stalled(limit: Duration) -> Self {
        Self { reason: format!("no progress for {} s", limit.as_secs()), throttled: None }
    }
}

impl From<reqwest::Error> for Transient {
    fn from(error: reqwest::Error) -> Self {
        Self { reason: reason(&error.without_url()), throttled: None }
    }
}

impl Link {
    pub(super) fn new(client: reqwest::Client, retries: Retries) -> Self {
        Self { client, retries, state: Arc::default(), pacing: Arc::default() }
    }

    /// Whether a deletion has shown that the bucket is versioned.
    pub(super) fn has_delete_markers(&self) -> bool {
        self.state.lock().has_delete_markers
    }

    /// Repeats a request until the service itself accepts or refuses it.
    pub(super) async fn send(
        &self,
        method: Method,
        url: &str,
        headers: HeaderMap,
        body: Bytes,
    ) -> Result<Received, String> {
        let mut received = Received::default();
        let mut size_max = 0;
        let mut progressed_at = Instant::now();
        let mut delay = RETRY_DELAY_MIN;
        loop {
            self.pace().await;
            let request = self.client.request(method.clone(), url).headers(headers.clone());
            let Err(Transient { reason, throttled }) = self.attempt(&method, request, &body, &mut received).await
            else {
                let mut state = self.state.lock();
                (state.has_responded, state.gap) = (true, state.gap * 3 / 4);
                state.has_delete_markers |= header(&received.headers, "x-amz-delete-marker") == "true";
                return Ok(received);
            };
            if received.body.len() > size_max {
                (size_max, progressed_at, delay) = (received.body.len(), Instant::now(), RETRY_DELAY_MIN);
            }
            let limit = self.note_failure(throttled.is_some());
            if progressed_at.elapsed() >= limit {
                return Err(reason);
            }
            if self.retries == Retries::Persistent
                && progressed_at.elapsed() >= RETRY_DELAY_MAX
                && !std::mem::replace(&mut self.state.lock().has_warned, true)
            {
                eprintln!("warning: object store: {reason}; retrying for up to {} s", limit.as_secs());
            }
            sleep(delay.mul_f64(rand::random_range(0.5..1.0)).max(throttled.unwrap_or_default())).await;
            delay = (delay * 2).min(RETRY_DELAY_MAX);
        }
    }

    /// Returns for how long the request is worth retrying.
    fn note_failure(&self, is_throttled: bool) -> Duration {
        let mut state = self.state.lock();
        if is_throttled {
            (state.has_responded, state.gap) = (true, (state.gap * 2).clamp(GAP_MIN, GAP_MAX));
        }
        Duration::from_secs(match self.retries {
            Retries::Persistent if state.has_responded => 300,
            Retries::Brief if is_throttled => 15,
            _ => 1,
        })
    }

    async fn pace(&self) {
        let _first_in_queue = self.pacing.lock().await;
        let gap = self.state.lock().gap;
        if gap >= GAP_MIN {
            sleep(gap).await;
        }
    }

    /// Sends the request once. A download continues after the bytes in `received`.
    async fn attempt(
        &self,
        method: &Method,
        mut request: reqwest::RequestBuilder,
        body: &Bytes,
        received: &mut Received,
    ) -> Result<(), Transient> {
        let start = received.body.len();
        if *method == Method::GET
            && start > 0
            && received.headers.contains_key(CONTENT_LENGTH)
            && let Some(tag) = received.headers.get(ETAG)
        {
            request = request.header(RANGE, format!("bytes={start}-")).header(IF_MATCH, tag.clone());
        }
        let response = self.transmit(request, body.clone()).await?;
        let mut new = Received { status: response.status(), headers: response.headers().clone(), body: Vec::new() };
        if start > 0 && matches!(new.status.as_u16(), 206 | 412 | 416) {
            let size = header(&received.headers, CONTENT_LENGTH.as_str()).parse::<u64>().unwrap_or(0);
            if header(&new.headers, CONTENT_RANGE.as_str())
                != format!("bytes {start}-{}/{size}", size.saturating_sub(1))
            {
                *received = Received::default();
                return Err(Transient { reason: "the download cannot be resumed".to_owned(), throttled: None });
            }
        } else if new.status == StatusCode::OK && !new.is_web_page(method) {
            *received = new;
        } else {
            receive(response, &mut new.body).await?;
            new.check(method)?;
            *received = new;
            return Ok(());
        }
        receive(response, &mut received.body).await
    }

    /// Sends `body`, and waits for the headers of the response.
    async fn transmit(
        &self,
        mut request: reqwest::RequestBuilder,
        mut body: Bytes,
    ) -> Result<reqwest::Response, Transient> {
        let progress = Arc::new(Notify::new());
        let started_at = Instant::now();
        let is_large = body.len() >= QUEUED_SIZE_MIN;
        let limit = if is_large { self.state.lock().upload_stall_timeout.max(STALL_TIMEOUT) } else { STALL_TIMEOUT };
        if !body.is_empty() {
            let progress = progress.clone();
            request = request.body(reqwest::Body::wrap_stream(stream::iter(std::iter::from_fn(move || {
                progress.notify_one();
                (!body.is_empty()).then(|| Ok::<_, Infallible>(body.split_to(body.len().min(CHUNK_SIZE))))
            }))));
        }
        let response = tokio::select! {
            biased;
            response = request.send() => Some(response?),
            () = async { while timeout(limit, progress.notified()).await.is_ok() {} } => None,
        };
        if is_large && response.is_none() {
            self.state.lock().upload_stall_timeout = (limit * 2).min(UPLOAD_STALL_TIMEOUT_MAX);
        } else if is_large && started_at.elapsed() < limit / 16 {
            self.state.lock().upload_stall_timeout = limit / 2;
        }
        response.ok_or_else(|| Transient::stalled(limit))
    }
}

async fn receive(mut response: reqwest::Response, body: &mut Vec<u8>) -> Result<(), Transient> {
    while let Some(chunk) =
        timeout(STALL_TIMEOUT, response.chunk()).await.map_err(|_| Transient::stalled(STALL_TIMEOUT))??
    {
        body.extend_from_slice(&chunk);
    }
    // The cache counts an object's size, not its capacity.
    body.shrink_to_fit();
    Ok(())
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

impl Received {
    /// A proxy's login or maintenance page would pass for a damaged object, an empty listing or a stored upload.
    fn is_web_page(&self, method: &Method) -> bool {
        // Some services label their empty response to an upload as HTML.
        (*method != Method::PUT || header(&self.headers, CONTENT_LENGTH.as_str()) != "0")
            && self.status == StatusCode::OK
            && header(&self.headers, CONTENT_TYPE.as_str()).starts_with("text/html")
            && !self.headers.contains_key("x-amz-request-id")
    }

    /// Fails unless this is the service's final response.
    fn check(&self, method: &Method) -> Result<(), Transient> {
        let status = self.status;
        let text = String::from_utf8_lossy(&self.body);
        let code = element(&text, "Code");
        let is_throttled = matches!(status.as_u16(), 429 | 503);
        if is_throttled || matches!(status.as_u16(), 408 | 500 | 502 | 504) || code == Some("RequestTimeout") {
            let wait = Duration::from_secs(header(&self.headers, RETRY_AFTER.as_str()).parse().unwrap_or(0));
            let reason =
                code.map_or_else(|| format!("HTTP {status}"), |_| reason(&std::io::Error::other(text.to_string())));
            return Err(Transient { reason, throttled: is_throttled.then_some(wait.min(RETRY_DELAY_MAX)) });
        }
        if self.is_web_page(method) || (status == StatusCode::NOT_FOUND && code.is_none() && *method != Method::HEAD) {
            let reason = format!("HTTP {status}, but not from an S3 service; check the endpoint and any proxy");
            return Err(Transient { reason, throttled: None });
        }
        Ok(())
    }
}

impl HttpConnector for Link {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[tonic::async_trait]
impl HttpService for Link {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let body = HttpResponseBody::new(body).bytes().await?;
        let received = self.send(head.method, &head.uri.to_string(), head.headers, body).await;
        let received = received.map_err(|reason| HttpError::new_boxed(HttpErrorKind::Unknown, reason.into()))?;
        let mut response = HttpResponse::new(received.body.into());
        *response.status_mut() = received.status;
        *response.headers_mut() = received.headers;
        Ok(response)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_retry_after_does_not_stall_backups() {
        let seconds_waited = |asked: &str| {
            let mut response = Received { status: StatusCode::SERVICE_UNAVAILABLE, ..Received::default() };
            response.headers.insert(RETRY_AFTER, asked.parse().unwrap());
            response.check(&Method::PUT).unwrap_err().throttled.unwrap().as_secs()
        };
        assert_eq!(["1", "60"].map(seconds_waited), [1, 10]);
    }

    #[test]
    fn a_web_page_does_not_acknowledge_an_upload() {
        let is_acknowledged = |size: &str| {
            let mut response = Received::default();
            for (name, value) in [(CONTENT_TYPE, "text/html"), (ETAG, "1"), (CONTENT_LENGTH, size)] {
                response.headers.insert(name, value.parse().unwrap());
            }
            response.check(&Method::PUT).is_ok()
        };
        assert_eq!(["0", "512", ""].map(is_acknowledged), [true, false, false]);
    }
}
