//! Maps requests to handlers.

use std::sync::Arc;

use axum::extract::{RawPathParams, Request, rejection::RawPathParamsRejection};
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodFilter, get, on};
use axum::{Json, Router};
use bytes::Bytes;
use serde_json::{Map, Value};
use tokio::sync::watch;

use crate::api::{self, Reply};
use crate::call::{Call, Parameters, Warnings};
use crate::error::Error;
use crate::guard::Site;
use crate::nodes::Nodes;
use crate::openapi::{Operation, openapi, operations};
use crate::session::{self, LoginCodes};
use crate::{assets, body};

pub(crate) const API_PREFIX: &str = "/api/v1";

struct Route {
    operation: Operation,
    nodes: Arc<Nodes>,
    codes: Arc<LoginCodes>,
    stopping: watch::Receiver<bool>,
}

pub(crate) fn router(nodes: &Arc<Nodes>, codes: &Arc<LoginCodes>, stopping: &watch::Sender<bool>) -> Router {
    let mut router = assets::router();
    for operation in operations() {
        let method = operation.method.to_uppercase().parse::<Method>().ok().and_then(|it| it.try_into().ok());
        let method: MethodFilter = method.expect("only methods have an operationId");
        let path = format!("{API_PREFIX}{}", operation.path);
        let route =
            Arc::new(Route { operation, nodes: nodes.clone(), codes: codes.clone(), stopping: stopping.subscribe() });
        router =
            router.route(&path, on(method, move |path, request| async move { route.respond(path, request).await }));
    }
    let nodes = nodes.clone();
    let readiness = move || async move {
        // A node that rejects this token is reachable.
        match nodes.authenticate("").await {
            Err(error) if error.status != StatusCode::UNAUTHORIZED => (error.status, "not ready: no node responds\n"),
            _ => (StatusCode::OK, "ready\n"),
        }
    };
    let unknown = |status, what| {
        let message = format!("there is no such {what}; {API_PREFIX}/openapi.json describes the API");
        move || async move { Error::new(status, "NO_SUCH_OPERATION", message) }
    };
    router
        .route(&format!("{API_PREFIX}/openapi.json"), get(async || Json(openapi())))
        .route("/healthz", get(async || "ok\n"))
        .route("/readyz", get(readiness))
        .method_not_allowed_fallback(unknown(StatusCode::METHOD_NOT_ALLOWED, "method for this path"))
        .fallback(unknown(StatusCode::NOT_FOUND, "path"))
}

impl Route {
    async fn respond(
        &self,
        path: Result<RawPathParams, RawPathParamsRejection>,
        request: Request,
    ) -> Result<Response, Error> {
        let (head, body) = request.into_parts();
        let site = head.extensions.get::<Site>().expect("the guard admitted the request");
        let mut parameters = Parameters::default();
        let path = path.map_err(|error| Error::invalid("path", error))?;
        path.iter().for_each(|(name, value)| parameters.push(name, value));
        for (name, value) in url::form_urlencoded::parse(head.uri.query().unwrap_or_default().as_bytes()) {
            parameters.add(&name, value.into(), &self.operation.query)?;
        }
        let token = match self.operation.id {
            "signIn" => {
                self.read_members(&head.headers, body, &mut parameters).await?;
                return session::sign_in(&self.nodes, &self.codes, site, &parameters).await;
            }
            "signOut" => return Ok(session::sign_out(site)),
            _ => session::token(site, &head.headers)?,
        };
        let control = self.nodes.authenticate(token).await?;
        let connection = self.nodes.connection(token)?;
        let nodes = self.nodes.clone();
        let warnings = Warnings::default();
        let token = token.to_owned();
        let mut call = Call {
            parameters,
            headers: head.headers.clone(),
            body: Bytes::new(),
            token,
            control,
            connection,
            nodes,
            warnings: warnings.clone(),
            stopping: self.stopping.clone(),
        };
        match self.operation.id {
            "submitJob" | "publishEvent" => call.body = body::read(&head.headers, body, Some(&call)).await?,
            "answerQuestion" => call.body = body::read(&head.headers, body, None).await?,
            _ => self.read_members(&head.headers, body, &mut call.parameters).await?,
        }
        Ok(match api::dispatch(self.operation.id, call).await? {
            Reply::Json(status, mut document) => {
                document["warnings"] = warnings.take().into();
                (status, Json(document)).into_response()
            }
            Reply::Download(response) => response,
        })
    }

    /// Adds the members of a JSON body to `parameters`.
    async fn read_members(
        &self,
        headers: &HeaderMap,
        body: axum::body::Body,
        parameters: &mut Parameters,
    ) -> Result<(), Error> {
        let body = body::read(headers, body, None).await?;
        let Some(known) = self.operation.members.as_ref().filter(|_| !body.is_empty()) else { return Ok(()) };
        let text = arqon_proto::decode_text(&body).map_err(|problem| Error::invalid("body", problem))?;
        let members: Map<String, Value> = serde_json::from_str(&text)
            .map_err(|error| Error::invalid("body", format_args!("expected a JSON object: {error}")))?;
        members.into_iter().try_for_each(|(name, value)| parameters.add(&name, value, known))
    }
}
