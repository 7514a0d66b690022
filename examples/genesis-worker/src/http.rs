//! The HTTP service.
//!
//! A request acquires one of [`REQUESTS_IN_FLIGHT_MAX`] permits before its body is read, and a per-core permit before
//! its picture is fitted. It holds both until the work ends, even if the client disconnects.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, FromRequest, Request, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

use crate::fit::{NotCheckerboard, distill};
use crate::message::{BadField, DistillAnswer, DistillRequest};

/// Largest request body, in bytes.
pub const BODY_SIZE_MAX: usize = 8 << 20;
/// Maximum number of concurrent requests. Further requests get 503.
pub const REQUESTS_IN_FLIGHT_MAX: usize = 32;
/// How long a client may take to send its body.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long open requests may take to finish on shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

struct Capacity {
    slots: Arc<Semaphore>,
    cores: Arc<Semaphore>,
    noise_digits: Option<u8>,
}

/// The routes: `POST /distill` and `GET /healthz`.
///
/// Errors are `{"error": "..."}`, with status 400 for an invalid field, 408 for a slow body, 413 for a body that is too
/// large, 422 for a picture that is not a checkerboard, and 503 if too many requests are in flight. The noise level in
/// responses is rounded to `noise_digits` decimal places.
pub fn router(noise_digits: Option<u8>) -> Router {
    let core_count = std::thread::available_parallelism().map_or(1, usize::from);
    router_with(REQUESTS_IN_FLIGHT_MAX, core_count, noise_digits)
}

fn router_with(slot_count: usize, core_count: usize, noise_digits: Option<u8>) -> Router {
    let slots = Arc::new(Semaphore::new(slot_count));
    let cores = Arc::new(Semaphore::new(core_count));
    let capacity = Arc::new(Capacity { slots, cores, noise_digits });
    Router::new()
        .route("/distill", post(handle_distill))
        .route("/healthz", get(|| async { "ok\n" }))
        .method_not_allowed_fallback(async || {
            ApiError::new(StatusCode::METHOD_NOT_ALLOWED, "use POST /distill or GET /healthz")
        })
        .fallback(async || ApiError::new(StatusCode::NOT_FOUND, "no such path, use POST /distill or GET /healthz"))
        .layer(DefaultBodyLimit::max(BODY_SIZE_MAX))
        .with_state(capacity)
}

/// Serves until `shutdown` resolves, then stops accepting connections and waits for open requests. Requests that take
/// more than ten seconds to finish are dropped.
///
/// # Errors
/// When the listener fails.
pub async fn serve(
    listener: TcpListener,
    noise_digits: Option<u8>,
    shutdown: impl Future<Output = ()> + Send + 'static,
) -> io::Result<()> {
    let (stopping, stopped) = tokio::sync::oneshot::channel();
    let server = axum::serve(listener, router(noise_digits)).with_graceful_shutdown(async move {
        shutdown.await;
        // The receiver is dropped only if the server has already stopped.
        let _ = stopping.send(());
    });
    let drained = async {
        if stopped.await.is_err() {
            std::future::pending::<()>().await;
        }
        tokio::time::sleep(DRAIN_TIMEOUT).await;
    };
    tokio::select! {
        result = server.into_future() => result,
        () = drained => {
            tracing::warn!("dropped the requests that were still open after the drain timeout");
            Ok(())
        }
    }
}

/// An error response.
#[derive(Debug)]
struct ApiError {
    status: StatusCode,
    error: String,
}

impl ApiError {
    fn new(status: StatusCode, error: impl Into<String>) -> Self {
        Self { status, error: error.into() }
    }
}

impl From<BadField> for ApiError {
    fn from(error: BadField) -> Self {
        Self::new(StatusCode::BAD_REQUEST, error.to_string())
    }
}

impl From<NotCheckerboard> for ApiError {
    fn from(error: NotCheckerboard) -> Self {
        Self::new(StatusCode::UNPROCESSABLE_ENTITY, error.to_string())
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        tracing::debug!(status = self.status.as_u16(), error = %self.error, "request rejected");
        let body = Json(serde_json::json!({ "error": self.error }));
        let mut response = (self.status, body).into_response();
        if self.status == StatusCode::SERVICE_UNAVAILABLE {
            let seconds = header::HeaderValue::from_static("1");
            response.headers_mut().insert(header::RETRY_AFTER, seconds);
        }
        response
    }
}

async fn handle_distill(
    State(capacity): State<Arc<Capacity>>,
    request: Request,
) -> Result<Json<DistillAnswer>, ApiError> {
    let slot = capacity
        .slots
        .clone()
        .try_acquire_owned()
        .map_err(|_| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "too many requests in flight, try again"))?;
    let body = tokio::time::timeout(BODY_TIMEOUT, Bytes::from_request(request, &()))
        .await
        .map_err(|_| ApiError::new(StatusCode::REQUEST_TIMEOUT, "body: timed out reading it"))?
        .map_err(|rejection| match rejection.status() {
            StatusCode::PAYLOAD_TOO_LARGE => {
                ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, format!("body: larger than {BODY_SIZE_MAX} bytes"))
            }
            status => ApiError::new(status, format!("body: {}", rejection.body_text())),
        })?;
    let stopped = |_| ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "the fitting task failed");
    let core = capacity.cores.clone().acquire_owned().await;
    let core = core.map_err(|_| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "the worker is stopping"))?;
    let work = move || {
        let answer = distill_body(&body, capacity.noise_digits);
        drop((core, slot));
        answer
    };
    tokio::task::spawn_blocking(work).await.map_err(stopped)?.map(Json)
}

fn distill_body(body: &[u8], noise_digits: Option<u8>) -> Result<DistillAnswer, ApiError> {
    let start = Instant::now();
    let request = DistillRequest::from_json(body)?;
    let picture = request.picture()?;
    let mut seed = distill(&picture)?;
    if let Some(digits) = noise_digits {
        let unit = 10f64.powi(digits.into());
        seed.noise_sigma = (seed.noise_sigma * unit).round() / unit;
    }
    let answer = DistillAnswer::new(request.job_id, seed, &picture);
    tracing::debug!(
        width = picture.width(),
        height = picture.height(),
        cell_px = answer.seed.cell_px,
        error_rms = answer.error_rms,
        elapsed_us = start.elapsed().as_micros() as u64,
        "distilled"
    );
    Ok(answer)
}
