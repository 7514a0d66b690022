//! The admin port: read-only metrics and health checks over HTTP. It never exposes payloads.

mod backlog;
mod metrics;

pub(crate) use metrics::MetricSources;

use std::sync::{Arc, OnceLock};

use arqon_admin_port::Access;
use arqon_spine_cluster::{
    cluster::{Reports, stop_blocker},
    routing::halted::halted_partitions,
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

/// `ok`, followed by one line for each partition that has stopped.
async fn healthy(State(admin_state): State<Arc<AdminState>>) -> String {
    let halted = admin_state.admin.get().into_iter().flat_map(|admin| halted_partitions(&admin.reports.router));
    std::iter::once("ok\n".to_owned()).chain(halted.map(|halted| format!("{halted}\n"))).collect()
}

async fn ready(State(admin_state): State<Arc<AdminState>>) -> Response {
    let Some(admin) = admin_state.admin.get() else { return admin_state.starting_response() };
    respond(&admin.reports, admin.reports.readiness.not_ready(), "ready")
}

/// The failure or else `success`, followed by one line for each other problem of this node.
fn respond(reports: &Reports, failure: Option<String>, success: &str) -> Response {
    let code = if failure.is_some() { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
    let first = failure.unwrap_or_else(|| success.to_owned());
    let problems = reports.problems().into_iter().flat_map(|(_, lines)| lines).filter(|line| *line != first);
    (code, std::iter::once(first.clone()).chain(problems).map(|line| line + "\n").collect::<String>()).into_response()
}

async fn may_stop(State(admin_state): State<Arc<AdminState>>) -> Response {
    let Some(admin) = admin_state.admin.get() else { return admin_state.starting_response() };
    respond(&admin.reports, stop_blocker(&admin.reports).await, "this node may be stopped")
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
