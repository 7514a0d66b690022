//! The admin port: read-only metrics and health checks over HTTP. It never exposes payloads.

mod backlog;
mod metrics;

pub(crate) use metrics::MetricSources;

use std::sync::{Arc, OnceLock};

use arqon_admin_port::Access;
use arqon_spine_cluster::{
    cluster::{Reports, stop_blocker},
    routing::{Router, halted::halted_partitions},
};
use axum::{
    extract::State,
    http::{StatusCode, Uri, header::CONTENT_TYPE},
    response::{IntoResponse, Response},
    routing::get,
};
use tokio::{net::TcpListener, sync::watch};

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// What the admin port reads once the node is running.
struct Admin {
    reports: Arc<Reports>,
    exporter: metrics::Exporter,
}

/// State behind the admin port: startup progress at first, then the running node.
pub(crate) struct AdminState {
    progress: watch::Receiver<String>,
    admin: OnceLock<Admin>,
}

impl AdminState {
    /// Creates the state for a starting node. The sender takes a one-line description of what startup is waiting for.
    pub(crate) fn new() -> (Arc<Self>, watch::Sender<String>) {
        let (sender, progress) = watch::channel("the node is starting".to_owned());
        (Arc::new(Self { progress, admin: OnceLock::new() }), sender)
    }

    /// Switches from reporting startup progress to reporting on the running node.
    pub(crate) fn open(&self, reports: Arc<Reports>, sources: MetricSources) {
        self.admin.get_or_init(|| Admin { exporter: metrics::Exporter::new(sources), reports });
    }

    fn starting_response(&self) -> Response {
        (StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", *self.progress.borrow())).into_response()
    }
}

/// Serves until the node stops.
pub(crate) async fn serve(
    admin_state: Arc<AdminState>,
    listener: TcpListener,
    access: Access,
    connection_count_max: usize,
    mut stopping: watch::Receiver<bool>,
) {
    let router = axum::Router::new()
        .route("/healthz", get(healthy))
        .route("/readyz", get(ready))
        .route("/may-stop", get(may_stop))
        .route("/metrics", get(show_metrics))
        .route("/backlog", get(show_backlog))
        .with_state(admin_state);
    let stopped = async move {
        stopping.wait_for(|stopping| *stopping).await.ok();
    };
    arqon_admin_port::serve(listener, access, router, connection_count_max, stopped).await;
}

/// `status`, followed by one line for each partition that a panic has stopped.
fn with_halted(status: &str, router: &Router) -> String {
    let halted = halted_partitions(router).into_iter().map(|halted| format!("{halted}\n"));
    std::iter::once(format!("{status}\n")).chain(halted).collect()
}

async fn healthy(State(admin_state): State<Arc<AdminState>>) -> String {
    admin_state.admin.get().map_or_else(|| "ok\n".to_owned(), |admin| with_halted("ok", &admin.reports.router))
}

async fn ready(State(admin_state): State<Arc<AdminState>>) -> Response {
    let Some(admin) = admin_state.admin.get() else { return admin_state.starting_response() };
    match admin.reports.readiness.not_ready() {
        None => (StatusCode::OK, with_halted("ready", &admin.reports.router)).into_response(),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response(),
    }
}

async fn may_stop(State(admin_state): State<Arc<AdminState>>) -> Response {
    let Some(admin) = admin_state.admin.get() else { return admin_state.starting_response() };
    match stop_blocker(&admin.reports).await {
        None => (StatusCode::OK, "this node may be stopped\n".to_owned()).into_response(),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response(),
    }
}

async fn show_metrics(State(admin_state): State<Arc<AdminState>>) -> Response {
    let Some(admin) = admin_state.admin.get() else { return admin_state.starting_response() };
    match admin.exporter.render().await {
        Ok(out) => ([(CONTENT_TYPE, OPEN_METRICS)], out).into_response(),
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

async fn show_backlog(State(admin_state): State<Arc<AdminState>>, uri: Uri) -> Response {
    let Some(admin) = admin_state.admin.get() else { return admin_state.starting_response() };
    backlog::respond(admin.exporter.statuses(), uri.query().unwrap_or_default()).await
}
