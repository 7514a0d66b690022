//! The silence hook of the gRPC shim: a call of `silence_method`.

use std::{collections::BTreeSet, time::Duration};

use arqon_proto::payload_error;
use arqon_sdk::Event;
use bytes::Bytes;
use prost_reflect::DescriptorPool;
use reqwest::header::HeaderMap;
use tokio::sync::OnceCell;

use super::{
    config::{GrpcPayload, MethodName},
    method::Method,
    reflection::{ReflectionFailure, reflect},
    unary::Service,
};
use crate::{ConfigError, config::invalid, shim::operator::CallError};

const RESPONSE_SIZE_MAX: usize = 64 << 10;
const NO_DESCRIPTOR: &str = "cannot be encoded without reflection or descriptor_file";

pub(super) struct SilenceCall {
    name: MethodName,
    /// As a job, to be encoded like one. An empty message needs no descriptor.
    body: Option<Event>,
    /// The contents of `descriptor_file`.
    pool: Option<DescriptorPool>,
    method: OnceCell<Method>,
}

impl SilenceCall {
    pub(super) fn new(name: MethodName, body: Option<String>, pool: Option<DescriptorPool>) -> Self {
        let body = body.map(|body| Event { payload: body.into(), ..Event::default() });
        Self { name, body, pool, method: OnceCell::new() }
    }

    async fn describe(&self, service: &Service, headers: &HeaderMap) -> Result<&Method, ReflectionFailure> {
        let find = || async {
            let pool = match &self.pool {
                Some(pool) => pool.clone(),
                None => reflect(service, headers, &DescriptorPool::new(), &self.name.service).await?,
            };
            Method::find(&pool, &self.name, GrpcPayload::Json).map_err(ReflectionFailure::Invalid)
        };
        self.method.get_or_try_init(find).await
    }

    /// Checks the method and the body, as far as the service can describe them now.
    pub(super) async fn check(&self, service: &Service, headers: &HeaderMap) -> Result<(), ConfigError> {
        match (self.describe(service, headers).await, &self.body) {
            (Ok(method), Some(body)) => encode(method, body).map(drop),
            (Err(ReflectionFailure::Missing(reason) | ReflectionFailure::Invalid(reason)), _) => {
                invalid("silence_method", reason)
            }
            (Err(ReflectionFailure::Unsupported), Some(_)) => invalid("silence_body", NO_DESCRIPTOR),
            _ => Ok(()),
        }
    }

    /// Succeeds on `OK`, unless the response is known to have an `error`. The SDK limits the time.
    pub(super) async fn call(&self, service: &Service, headers: &HeaderMap) -> Result<(), CallError> {
        let message = match &self.body {
            Some(body) => match self.describe(service, headers).await {
                Ok(method) => encode(method, body),
                Err(ReflectionFailure::Unreachable(reason)) => return Err(CallError::Unreachable(reason)),
                Err(_) => invalid("silence_body", NO_DESCRIPTOR),
            },
            None => Ok(Bytes::new()),
        };
        let path = self.name.to_string();
        let message = message.map_err(|error| CallError::Failed(error.to_string()))?;
        let response = service.call(&path, headers.clone(), &message, Duration::MAX, RESPONSE_SIZE_MAX, None).await?;
        if !response.is_empty()
            && let Ok(method) = self.describe(service, headers).await
            && let Some(error) = payload_error(method.response_json(response, &mut BTreeSet::new())?.as_bytes())
        {
            return Err(CallError::Failed(format!("{path} answered: {error}")));
        }
        Ok(())
    }
}

fn encode(method: &Method, body: &Event) -> Result<Bytes, ConfigError> {
    let problem = |error: String| ConfigError::new("silence_body", error.trim_start_matches("the job's payload "));
    method.encode(body).map_err(|error| problem(error.to_string()))
}
