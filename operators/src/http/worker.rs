//! The client for an HTTP worker: posts jobs and reads the responses.

use std::time::Duration;

use arqon_proto::{ARRAY_HEADERS, DTYPE_HEADER, payload_error};
use arqon_sdk::{Event, NewEvent, Replay};
use bytes::{Bytes, BytesMut};
use reqwest::{
    ClientBuilder, Response, StatusCode, Url,
    header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue},
    redirect,
};
use tokio::{net::TcpStream, time::timeout};

use crate::{
    AttemptError, ConfigError, Error, RigKeys,
    config::invalid,
    shim::{
        client::{ReloadingClient, cause, exclusive, failed_send},
        compression::decompress,
        config::ShimConfig,
        delivery::{Delivery, send},
        headers::Headers,
        message::{json_payload, json_result, members},
        operator::{CallError, Worker},
        statuses::{FinalStatus, outage, without_query},
    },
};

/// Maximum redirects followed per request.
const REDIRECT_COUNT_MAX: usize = 5;
/// Maximum bytes read from the body of an error response.
const ERROR_BODY_SIZE_MAX: usize = 64 << 10;
/// nginx answers 400 with one of these titles when the client certificate is missing or invalid.
const NGINX_CERTIFICATE_ERRORS: [&str; 2] =
    ["400 No required SSL certificate was sent", "400 The SSL certificate error"];

/// One HTTP service, as configured.
pub struct HttpWorker {
    client: ReloadingClient,
    url: Url,
    headers: Headers,
    timeout: Duration,
    response_size_max: usize,
    result_field: String,
    final_statuses: Vec<FinalStatus>,
    is_exclusive: bool,
    /// The address and body of the silence hook.
    hook: Option<(Url, Bytes)>,
}

impl Worker for HttpWorker {
    type Config = ShimConfig;
    type Request = HeaderMap;
    const PROTOCOL: &'static str = "HTTP";

    fn new(config: &ShimConfig) -> Result<Self, Error> {
        config.check()?;
        if let Some(FinalStatus::Grpc(name)) =
            config.final_statuses.iter().find(|it| matches!(it, FinalStatus::Grpc(_)))
        {
            let problem = format!("{name:?} is a gRPC status; the HTTP shim takes numbers such as 403");
            return Err(ConfigError::new("final_statuses", problem).into());
        }
        let client = ReloadingClient::new(config, customize)?;
        let headers = Headers::new(config)?;
        headers.fixed()?;
        Ok(Self {
            client,
            url: config.url()?,
            headers,
            timeout: Duration::from_millis(config.timeout_ms),
            response_size_max: config.max_response_bytes,
            result_field: config.result_field().to_owned(),
            final_statuses: config.final_statuses.clone(),
            is_exclusive: false,
            hook: None,
        })
    }

    fn set_exclusive(&mut self) -> Result<(), Error> {
        self.is_exclusive = true;
        self.client.reconfigure(|builder| exclusive(customize(builder)))
    }

    async fn set_hook(&mut self, keys: &RigKeys) -> Result<(), ConfigError> {
        const KEY: &str = "silence_url";
        if keys.silence_method.is_some() {
            return invalid("silence_method", "is for the gRPC shim; use silence_url");
        }
        let Some(text) = &keys.silence_url else { return Ok(()) };
        let url = self.url.join(text).map_err(|error| ConfigError::new(KEY, error.to_string()))?;
        if !url.username().is_empty() || url.password().is_some() {
            return invalid(KEY, "must not contain credentials; use headers.authorization");
        }
        if url.scheme() != self.url.scheme() || !(text.starts_with('/') || text.contains("://")) {
            return invalid(KEY, format!("must start with / or, like url, with {}://", self.url.scheme()));
        }
        if url == self.url && keys.silence_body.is_none() {
            return invalid(KEY, "is the same as url, so it would run a job; change it or set silence_body");
        }
        self.hook = Some((url, keys.silence_body.clone().map_or(Bytes::from_static(b"{}"), Bytes::from)));
        Ok(())
    }

    async fn silence(&self) -> Result<(), CallError> {
        let (url, body) = self.hook.clone().ok_or_else(|| CallError::Failed("silence_url is not set".to_owned()))?;
        let headers = self.headers.fixed().map_err(|error| CallError::Failed(error.to_string()))?;
        let request = self.client.get().post(url).headers(headers).header(CONTENT_TYPE, "application/json");
        let response = send(request, body, None).await?;
        let status = response.status();
        let body = read(response, ERROR_BODY_SIZE_MAX).await?;
        let detail = match payload_error(&body) {
            Some(error) => format!(": {error}"),
            None if !status.is_success() || status == StatusCode::ACCEPTED => String::new(),
            None if is_html(&body) => " with an HTML page, which may be a login".to_owned(),
            None => return Ok(()),
        };
        Err(CallError::Failed(format!("silence_url answered {}{detail}", status.as_u16())))
    }

    /// Sends a HEAD request. Any response means the worker is reachable. The status says nothing about the credential,
    /// since gateways return 403 for a method that they do not route.
    async fn probe(&self) -> Result<(), CallError> {
        let headers = self.headers.fixed().map_err(|error| CallError::Unreachable(error.to_string()))?;
        if self.is_exclusive {
            // Many services run their handler whatever the method is.
            return self.connect().await.map_err(|error| CallError::Unreachable(error.to_string()));
        }
        let request = self.client.get().head(self.url.clone()).headers(headers);
        match timeout(self.timeout, request.send()).await.map(|sent| sent.map_err(|error| failed_send(&error))) {
            Ok(Err(error @ (CallError::Unreachable(_) | CallError::Rejected(_)))) => Err(error),
            _ => Ok(()),
        }
    }

    async fn request(&self, job: &Event, attempt: u32, replay: Option<&Replay>) -> Result<HeaderMap, AttemptError> {
        let mut headers = self.headers.of_job(job, attempt, replay)?;
        let content_type = if is_array(job) {
            for name in ARRAY_HEADERS {
                let value = job.headers.get(name).and_then(|value| HeaderValue::from_bytes(value.as_bytes()).ok());
                headers.extend(value.map(|value| (HeaderName::from_static(name), value)));
            }
            "application/octet-stream"
        } else {
            members(job)?;
            "application/json"
        };
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
        Ok(headers)
    }

    fn limit_responses(&mut self, size_max: usize) {
        self.response_size_max = self.response_size_max.min(size_max);
    }

    async fn call(&self, job: &Event, headers: &HeaderMap, delivery: Option<&Delivery>) -> Result<NewEvent, CallError> {
        let limit = if delivery.is_some() { Duration::MAX } else { self.timeout };
        let response = timeout(limit, self.post(job, headers.clone(), delivery)).await.unwrap_or_else(|_| {
            Err(CallError::Failed(format!("the worker did not answer within {} ms", self.timeout.as_millis())))
        })?;
        Ok(json_result(job, &self.result_field, &response)?)
    }
}

impl HttpWorker {
    /// Opens and closes a connection, without a request.
    async fn connect(&self) -> std::io::Result<()> {
        let host = self.url.host_str().unwrap_or_default();
        let port = self.url.port_or_known_default().unwrap_or(0);
        timeout(self.timeout, TcpStream::connect(format!("{host}:{port}"))).await?.map(drop)
    }

    async fn post(&self, job: &Event, headers: HeaderMap, delivery: Option<&Delivery>) -> Result<BytesMut, CallError> {
        let body = if is_array(job) { &job.payload } else { json_payload(job) };
        let request = self.client.get().post(self.url.clone()).headers(headers);
        let response = send(request, body.clone(), delivery).await?;
        let status = response.status();
        // A 307 may lead to a login page on the worker's own origin, which has no POST method or is served as HTML.
        let moved_to =
            (response.url().path() != self.url.path()).then(|| without_query(response.url().path()).to_owned());
        let login_page =
            |path| CallError::Rejected(format!("the worker redirected to {path}, which does not accept jobs"));
        let may_be_login = ![307, 308].iter().any(|status| self.final_statuses.contains(&FinalStatus::Http(*status)));
        let moved_to = moved_to.filter(|_| may_be_login);
        if !status.is_success() {
            let outage = outage(status, response.headers(), &self.final_statuses);
            if let Some(later @ CallError::Transient { .. }) = outage {
                return Err(later);
            }
            // The body only adds to the message; the job has not succeeded in any case.
            let body = read(response, ERROR_BODY_SIZE_MAX).await.unwrap_or_default();
            let detail = payload_error(&body).map(|text| format!(": {text}")).unwrap_or_default();
            let is_final = self.final_statuses.contains(&FinalStatus::Http(status.as_u16()));
            return Err(match (outage, moved_to) {
                (Some(rejected), _) => CallError::Rejected(format!("{}{detail}", rejected.reason())),
                (None, Some(path)) if !is_final && status == StatusCode::METHOD_NOT_ALLOWED => login_page(path),
                _ if !is_final && is_certificate_error(status, &body) => {
                    CallError::Rejected("the worker answered 400 for the shim's TLS client certificate".to_owned())
                }
                _ => CallError::Failed(format!("the worker answered {}{detail}", status.as_u16())),
            });
        }
        let body = read(response, self.response_size_max).await?;
        if let Some(path) = moved_to.filter(|_| is_html(&body)) {
            return Err(login_page(path));
        }
        if let Some(delivery) = delivery {
            if status == StatusCode::ACCEPTED {
                return Err(CallError::Failed("the worker answered 202, so it may still be working".to_owned()));
            }
            delivery.set_answered();
        }
        let may_be_empty = matches!(status, StatusCode::ACCEPTED | StatusCode::NO_CONTENT);
        Ok(if may_be_empty && body.is_empty() { BytesMut::from("null") } else { body })
    }
}

fn is_html(body: &[u8]) -> bool {
    body.trim_ascii_start().starts_with(b"<")
}

fn is_array(job: &Event) -> bool {
    job.headers.contains_key(DTYPE_HEADER) && members(job).is_err()
}

fn is_certificate_error(status: StatusCode, body: &[u8]) -> bool {
    let page = String::from_utf8_lossy(body);
    status == StatusCode::BAD_REQUEST
        && NGINX_CERTIFICATE_ERRORS.iter().any(|title| page.contains(&format!("<title>{title}</title>")))
}

fn customize(builder: ClientBuilder) -> ClientBuilder {
    let user_agent = concat!("arqon-http-shim/", env!("CARGO_PKG_VERSION"));
    builder.user_agent(user_agent).redirect(redirect::Policy::custom(follow)).http1_only()
}

/// Follows only redirects that keep the body and stay on the worker's origin, so jobs and credentials do not leak.
fn follow(attempt: redirect::Attempt<'_>) -> redirect::Action {
    let keeps_job = matches!(attempt.status(), StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT);
    let previous = attempt.previous();
    let is_same = previous.first().is_some_and(|first| first.origin() == attempt.url().origin());
    if keeps_job && is_same && previous.len() <= REDIRECT_COUNT_MAX { attempt.follow() } else { attempt.stop() }
}

/// The body of `response`, which must not be larger than `size_max`.
async fn read(mut response: Response, size_max: usize) -> Result<BytesMut, CallError> {
    let too_large = || CallError::Failed(format!("the worker's response is larger than {size_max} bytes"));
    if response.content_length().is_some_and(|size| size > size_max as u64) {
        return Err(too_large());
    }
    let mut body = BytesMut::new();
    while let Some(chunk) = response.chunk().await.map_err(|error| CallError::Lost(cause(&error)))? {
        if body.len() + chunk.len() > size_max {
            return Err(too_large());
        }
        body.extend_from_slice(&chunk);
    }
    match response.headers().get(CONTENT_ENCODING).and_then(|encoding| encoding.to_str().ok()) {
        // Some servers put a character set in this header. A body that is not JSON fails later.
        Some(encoding)
            if !body.is_empty() && ["gzip", "x-gzip", "deflate"].iter().any(|it| encoding.eq_ignore_ascii_case(it)) =>
        {
            decompress(encoding, &body, size_max).map(|plain| plain[..].into()).map_err(CallError::Failed)
        }
        _ => Ok(body),
    }
}
