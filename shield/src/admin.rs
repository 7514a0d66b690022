//! The admin port: metrics and health over HTTP. It shows no payloads and takes no commands.

use std::{sync::Arc, time::Duration};

use arqon_admin_port::{Access, File, Identity, Settings};
use axum::{
    Router,
    extract::State,
    http::{StatusCode, header::CONTENT_TYPE},
    response::{IntoResponse, Response},
    routing::get,
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    time::timeout,
};

use crate::{Config, ConfigError, server::Shared};

const OPEN_METRICS: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const CONNECTION_COUNT_MAX: usize = 32;

/// Reads the token and certificate of the admin port.
pub(crate) fn open(config: &Config) -> Result<Access, ConfigError> {
    let identity = config.tls.certificate_file.clone().zip(config.tls.key_file.clone());
    let settings = Settings {
        address: config.addresses()?.1,
        token_file: config.admin_token_file.clone(),
        identity: identity.map(|(certificate_file, key_file)| Identity { certificate_file, key_file }),
        tls: config.admin_tls,
        dev: config.dev,
    };
    Access::open(settings).map_err(|error| {
        let key = match error.file {
            File::Token => "admin_token_file",
            File::Certificate => "tls.certificate_file",
            File::Key => "tls.key_file",
        };
        ConfigError { key: key.to_owned(), problem: error.problem }
    })
}

/// Serves until the Shield stops.
pub(crate) async fn serve(
    shared: Arc<Shared>,
    listener: TcpListener,
    access: Access,
    mut stopping: watch::Receiver<bool>,
) {
    let router = Router::new()
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(ready))
        .route("/metrics", get(metrics))
        .with_state(shared);
    let stopped = async move {
        stopping.wait_for(|stopping| *stopping).await.ok();
    };
    arqon_admin_port::serve(listener, access, router, CONNECTION_COUNT_MAX, stopped).await;
}

/// Ready while at least one broker accepts connections, once the Shield can verify its clients' tokens.
async fn ready(State(shared): State<Arc<Shared>>) -> (StatusCode, &'static str) {
    if !reaches_any(&shared.config.servers).await {
        return (StatusCode::SERVICE_UNAVAILABLE, "no broker is reachable\n");
    }
    if !shared.verifier.has_keys() {
        let problem = "no node has sent the authentication settings; check spine.token_file and the Shield's log\n";
        return (StatusCode::SERVICE_UNAVAILABLE, problem);
    }
    (StatusCode::OK, "ready\n")
}

async fn reaches_any(servers: &[String]) -> bool {
    for server in servers {
        if matches!(timeout(CONNECT_TIMEOUT, TcpStream::connect(server)).await, Ok(Ok(_))) {
            return true;
        }
    }
    false
}

async fn metrics(State(shared): State<Arc<Shared>>) -> Response {
    match shared.metrics.text() {
        Ok(text) => ([(CONTENT_TYPE, OPEN_METRICS)], text).into_response(),
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}
