//! The client for a gRPC worker: one call per job, plus health checks and reflection.

use std::{collections::BTreeSet, fs, sync::Arc, time::Duration};

use antidote::Mutex;
use arqon_proto::wire::{RunRequest, RunResponse};
use arqon_sdk::{Event, NewEvent, Outcome, Replay};
use bytes::Bytes;
use prost::Message;
use prost_reflect::DescriptorPool;
use reqwest::{ClientBuilder, header::HeaderMap, redirect};
use tokio::time::Instant;

use super::{
    any::{named_types, with_well_known_type},
    config::{GrpcPayload, GrpcShimConfig, MethodName},
    descriptors::decode_set,
    method::Method,
    reflection::{ReflectionFailure, reflect},
    silence::SilenceCall,
    unary::{Failure, Service},
    wire::{HealthRequest, HealthResponse, NOT_SERVING},
};
use crate::{
    AttemptError, ConfigError, Error, JobError, RigKeys,
    config::invalid,
    shim::{
        client::{ReloadingClient, exclusive},
        delivery::Delivery,
        headers::Headers,
        operator::{CallError, Worker},
        statuses::FinalStatus,
    },
};

const HEALTH: &str = "grpc.health.v1.Health/Check";
/// Timeout for calls other than jobs, such as reflection.
pub(crate) const CONTROL_TIMEOUT: Duration = Duration::from_secs(5);
const HEALTH_RESPONSE_SIZE_MAX: usize = 64 << 10;
/// Minimum interval between health checks.
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);
/// Cached descriptors expire after this time, since the worker may have been upgraded.
const DESCRIPTOR_AGE_MAX: Duration = Duration::from_secs(60);
/// The shorter expiry that applies when a job does not match the descriptors.
const MISMATCH_AGE_MAX: Duration = Duration::from_secs(5);
/// Limits both the `Any` types looked up at once and the missing types that are cached.
const TYPE_COUNT_MAX: usize = 32;
/// A type that was just loaded may itself contain an `Any`.
const LOOKUP_ROUND_COUNT_MAX: usize = 4;

/// One gRPC service, as configured.
pub struct GrpcWorker {
    service: Service,
    headers: Headers,
    timeout: Duration,
    response_size_max: usize,
    result_field: String,
    name: MethodName,
    payload: GrpcPayload,
    source: Source,
    cache: Mutex<Cache>,
    hook: Option<SilenceCall>,
}

/// Where the method's descriptor comes from.
enum Source {
    /// Built in, from `operator.proto`.
    BuiltIn,
    File,
    Reflection,
}

/// Cached health and reflection responses, with their times.
#[derive(Default)]
struct Cache {
    health_at: Option<Instant>,
    described_at: Option<Instant>,
    method: Option<Arc<Method>>,
    /// Reflection was denied, and payloads are sent unchecked while there is no `method`.
    is_raw: bool,
}

/// A job encoded for the service.
pub struct GrpcRequest {
    headers: HeaderMap,
    message: Bytes,
    codec: Codec,
}

/// How the response becomes a result.
enum Codec {
    /// The response is a `RunResponse` of `operator.proto`.
    BuiltIn,
    /// The response is the result. Protobuf payloads need no descriptor, so they work where reflection is denied.
    Raw,
    Described(Arc<Method>),
}

fn customize(builder: ClientBuilder) -> ClientBuilder {
    let user_agent = concat!("arqon-grpc-shim/", env!("CARGO_PKG_VERSION"));
    builder.user_agent(user_agent).redirect(redirect::Policy::none()).http2_prior_knowledge()
}

fn is_older(at: Option<Instant>, age: Duration) -> bool {
    at.is_none_or(|at| at.elapsed() >= age)
}

impl GrpcWorker {
    /// Fetches the method's descriptor if the cached one is older than `age`.
    async fn describe(&self, age: Duration) -> Result<(), ReflectionFailure> {
        {
            let mut cache = self.cache.lock();
            if !matches!(self.source, Source::Reflection) || !is_older(cache.described_at, age) {
                return Ok(());
            }
            // Concurrent jobs keep using the cached descriptor.
            cache.described_at = self.can_encode(&cache).then(Instant::now);
        }
        let headers = self.headers.fixed().map_err(|error| ReflectionFailure::Unreachable(error.to_string()))?;
        let pool = reflect(&self.service, &headers, &DescriptorPool::new(), &self.name.service).await?;
        let method = Method::find(&pool, &self.name, self.payload).map_err(ReflectionFailure::Invalid)?;
        let mut cache = self.cache.lock();
        (cache.method, cache.described_at) = (Some(Arc::new(method)), Some(Instant::now()));
        Ok(())
    }

    fn can_encode(&self, cache: &Cache) -> bool {
        cache.method.is_some() || cache.is_raw
    }

    /// As `describe`, but succeeds if jobs can be sent without a new description.
    async fn refresh(&self, age: Duration) -> Result<(), ReflectionFailure> {
        let described = self.describe(age).await;
        let mut cache = self.cache.lock();
        if matches!(described, Err(ReflectionFailure::Denied(_)))
            && self.payload == GrpcPayload::Protobuf
            && !cache.is_raw
        {
            (cache.is_raw, cache.described_at) = (true, Some(Instant::now()));
        }
        match described {
            Err(ReflectionFailure::Unreachable(_) | ReflectionFailure::Unsupported | ReflectionFailure::Denied(_))
                if self.can_encode(&cache) =>
            {
                Ok(())
            }
            described => described,
        }
    }

    /// Returns `method` with every type in `names` that could be loaded, or `None` if there is nothing to look up.
    async fn load_types(&self, method: &Method, names: BTreeSet<String>) -> Option<Arc<Method>> {
        let is_new = |name: &String| {
            !name.is_empty()
                && !method.missing_types.contains(name)
                && method.pool().get_message_by_name(name).is_none()
        };
        let names: Vec<_> = names.into_iter().filter(is_new).take(TYPE_COUNT_MAX).collect();
        if names.is_empty() {
            return None;
        }
        let headers = self.headers.fixed().ok()?;
        let mut pool = method.pool().clone();
        let mut missing = method.missing_types.clone();
        if missing.len() > TYPE_COUNT_MAX {
            missing.clear();
        }
        for name in names {
            let found = match with_well_known_type(&pool, &name) {
                Some(found) => Ok(found),
                None if matches!(self.source, Source::File) => Err(ReflectionFailure::Unsupported),
                None => reflect(&self.service, &headers, &pool, &name).await,
            };
            match found {
                Ok(found) if found.get_message_by_name(&name).is_some() => pool = found,
                // The next job asks again.
                Err(ReflectionFailure::Unreachable(_)) => return None,
                _ => drop(missing.insert(name)),
            }
        }
        let mut extended = Method::find(&pool, &self.name, self.payload).ok()?;
        extended.missing_types = missing;
        Some(self.cache.lock().method.insert(Arc::new(extended)).clone())
    }

    async fn decode(&self, job: &Event, mut method: Arc<Method>, response: Bytes) -> Result<NewEvent, JobError> {
        let mut round_count = 0;
        loop {
            let mut unknown = BTreeSet::new();
            let result = method.decode(job, &self.result_field, response.clone(), &mut unknown);
            round_count += 1;
            if round_count > LOOKUP_ROUND_COUNT_MAX {
                return result;
            }
            match self.load_types(&method, unknown).await {
                Some(extended) => method = extended,
                None => return result,
            }
        }
    }

    /// The error message for a method that could not be resolved.
    fn reason(&self, unknown: ReflectionFailure) -> String {
        match unknown {
            ReflectionFailure::Unreachable(reason) => format!("the worker cannot be reached: {reason}"),
            ReflectionFailure::Missing(reason) | ReflectionFailure::Invalid(reason) => reason,
            ReflectionFailure::Denied(reason) => {
                format!("reflection is denied, so {} needs a valid credential or descriptor_file; {reason}", self.name)
            }
            ReflectionFailure::Unsupported => {
                format!("cannot look up {}: the worker does not support reflection", self.name)
            }
        }
    }

    /// Runs a gRPC health check, if the service supports it. The empty service name means the whole server.
    async fn request_health(&self, time_limit: Duration) -> Result<(), CallError> {
        let headers = self.headers.fixed().map_err(|error| CallError::Unreachable(error.to_string()))?;
        for service in [self.name.service.clone(), String::new()] {
            let request = HealthRequest { service };
            match self.service.call_typed(HEALTH, headers.clone(), &request, time_limit, HEALTH_RESPONSE_SIZE_MAX).await
            {
                Ok(HealthResponse { status: NOT_SERVING }) => {
                    return Err(CallError::Unreachable("its health check reports NOT_SERVING".to_owned()));
                }
                Err(Failure::Status(status)) if status.name == "NOT_FOUND" => {}
                Err(Failure::Status(status)) if status.name == "UNAVAILABLE" => return Err(status.into_call_error()),
                // The worker is reachable, but has no health service or gives no status.
                Ok(_) | Err(Failure::Status(_) | Failure::Call(CallError::Failed(_))) => return Ok(()),
                // A proxy may route only the method itself. If it rejects that too, the first job shows it.
                Err(Failure::Call(CallError::Rejected(_))) => return Ok(()),
                Err(failure) => return Err(failure.into()),
            }
        }
        Ok(())
    }
}

impl Worker for GrpcWorker {
    type Config = GrpcShimConfig;
    type Request = GrpcRequest;
    const PROTOCOL: &'static str = "gRPC";

    fn new(config: &GrpcShimConfig) -> Result<Self, Error> {
        config.check()?;
        let client = ReloadingClient::new(config, customize)?;
        let headers = Headers::new(config)?;
        headers.fixed()?;
        let name = config.method()?;
        let payload = config.call.payload.unwrap_or_default();
        let mut cache = Cache::default();
        let source = match (&config.call.method, &config.call.descriptor_file) {
            (None, _) => Source::BuiltIn,
            (Some(_), None) => Source::Reflection,
            (Some(_), Some(file)) => {
                let to_error =
                    |error: String| ConfigError::new("descriptor_file", format!("{}: {error}", file.display()));
                let set = fs::read(file).map_err(|error| to_error(error.to_string()))?;
                let pool = decode_set(&set).map_err(|error| {
                    to_error(format!("{error}; generate it with protoc --include_imports --descriptor_set_out"))
                })?;
                cache.method = Some(Arc::new(Method::find(&pool, &name, payload).map_err(to_error)?));
                Source::File
            }
        };
        Ok(Self {
            service: Service { client, url: config.url()?, final_statuses: config.final_statuses.clone() },
            headers,
            timeout: Duration::from_millis(config.timeout_ms),
            response_size_max: config.max_response_bytes,
            result_field: config.result_field().to_owned(),
            name,
            payload,
            source,
            cache: Mutex::new(cache),
            hook: None,
        })
    }

    fn set_exclusive(&mut self) -> Result<(), Error> {
        self.service.client.reconfigure(|builder| exclusive(customize(builder)))
    }

    async fn set_hook(&mut self, keys: &RigKeys) -> Result<(), ConfigError> {
        const KEY: &str = "silence_method";
        if keys.silence_url.is_some() {
            return invalid("silence_url", "is for the HTTP shim; use silence_method");
        }
        let Some(text) = &keys.silence_method else { return Ok(()) };
        let name = MethodName::parse(KEY, text)?;
        if name == self.name && keys.silence_body.is_none() {
            return invalid(KEY, "is the same as method, so it would run a job; change it or set silence_body");
        }
        let from_file = self.cache.lock().method.clone().filter(|_| matches!(self.source, Source::File));
        let hook = SilenceCall::new(name, keys.silence_body.clone(), from_file.map(|method| method.pool().clone()));
        self.hook.insert(hook).check(&self.service, &self.headers.fixed()?).await
    }

    async fn silence(&self) -> Result<(), CallError> {
        let hook = self.hook.as_ref().ok_or_else(|| CallError::Failed("silence_method is not set".to_owned()))?;
        let headers = self.headers.fixed().map_err(|error| CallError::Failed(error.to_string()))?;
        hook.call(&self.service, &headers).await
    }

    async fn check(&self) -> Result<(), Error> {
        let to_error = |reason| Err(ConfigError::new("method", reason).into());
        match self.source {
            Source::File => Ok(()),
            Source::Reflection => match self.refresh(Duration::ZERO).await {
                // The credential may be renewed; `probe` reports it until then.
                Ok(()) | Err(ReflectionFailure::Denied(_)) => Ok(()),
                Err(ReflectionFailure::Unreachable(reason)) => {
                    tracing::warn!(reason, "the worker is unreachable; leasing starts when it responds");
                    Ok(())
                }
                Err(ReflectionFailure::Unsupported) => to_error(format!(
                    "{}; enable it or set descriptor_file",
                    self.reason(ReflectionFailure::Unsupported)
                )),
                Err(ReflectionFailure::Missing(reason) | ReflectionFailure::Invalid(reason)) => to_error(reason),
            },
            // Without reflection, a mismatch shows up on the first job.
            Source::BuiltIn => {
                let headers = self.headers.fixed()?;
                match reflect(&self.service, &headers, &DescriptorPool::new(), &self.name.service).await {
                    Err(ReflectionFailure::Missing(reason)) => {
                        to_error(format!("not set, and the default is unavailable: {reason}"))
                    }
                    _ => Ok(()),
                }
            }
        }
    }

    async fn probe(&self) -> Result<(), CallError> {
        self.request_health(CONTROL_TIMEOUT).await?;
        self.refresh(MISMATCH_AGE_MAX).await.map_err(|unknown| match unknown {
            ReflectionFailure::Denied(_) => CallError::Rejected(self.reason(unknown)),
            _ => CallError::Unreachable(self.reason(unknown)),
        })
    }

    async fn check_health(&self) -> Result<(), String> {
        let is_due = {
            let mut cache = self.cache.lock();
            let is_due = is_older(cache.health_at, HEALTH_INTERVAL);
            if is_due {
                cache.health_at = Some(Instant::now());
            }
            is_due
        };
        if is_due
            // A healthy worker may be slow to respond when all its threads are running jobs.
            && let Err(CallError::Unreachable(reason)) = self.request_health(HEALTH_INTERVAL).await
        {
            return Err(format!("the worker is unavailable: {reason}"));
        }
        self.refresh(DESCRIPTOR_AGE_MAX).await.map_err(|unknown| self.reason(unknown))
    }

    async fn request(&self, job: &Event, attempt: u32, replay: Option<&Replay>) -> Result<GrpcRequest, AttemptError> {
        let headers = self.headers.of_job(job, attempt, replay)?;
        let known = match &self.source {
            Source::BuiltIn => {
                let request = RunRequest {
                    payload: job.payload.clone(),
                    schema: job.schema.to_string(),
                    headers: job.headers.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect(),
                    attempt,
                    replay: replay.map(|replay| replay.id.clone()).unwrap_or_default(),
                    topic: job.topic.to_string(),
                    partition: job.partition,
                    offset: job.offset,
                    key: job.key.clone(),
                };
                return Ok(GrpcRequest { headers, message: request.encode_to_vec().into(), codec: Codec::BuiltIn });
            }
            Source::File | Source::Reflection => self.cache.lock().method.clone(),
        };
        if known.is_none() && self.cache.lock().is_raw {
            return Ok(GrpcRequest { headers, message: job.payload.clone(), codec: Codec::Raw });
        }
        let unknown = || {
            AttemptError::postponed(HEALTH_INTERVAL, format!("the descriptor of {} has not been loaded yet", self.name))
        };
        let mut method = known.ok_or_else(unknown)?;
        let mut message = method.encode(job);
        // The service's schema may have changed since it was cached.
        if message.is_err()
            && matches!(self.source, Source::Reflection)
            && self.describe(MISMATCH_AGE_MAX).await.is_ok()
        {
            method = self.cache.lock().method.clone().ok_or_else(unknown)?;
            message = method.encode(job);
        }
        if message.is_err()
            && let Ok(json) = serde_json::from_slice(&job.payload)
        {
            let mut names = BTreeSet::new();
            named_types(&json, &mut names);
            if let Some(extended) = self.load_types(&method, names).await {
                message = extended.encode(job);
                method = extended;
            }
        }
        Ok(GrpcRequest { headers, message: message?, codec: Codec::Described(method) })
    }

    fn limit_responses(&mut self, size_max: usize) {
        self.response_size_max = self.response_size_max.min(size_max);
    }

    async fn call(
        &self,
        job: &Event,
        request: &GrpcRequest,
        delivery: Option<&Delivery>,
    ) -> Result<NewEvent, CallError> {
        let GrpcRequest { headers, message, codec } = request;
        let path = self.name.to_string();
        // Without a hook, only the response can confirm a pulse, and a service sends none after its deadline.
        let limit = if delivery.is_some() && self.hook.is_none() { Duration::MAX } else { self.timeout };
        let response =
            self.service.call(&path, headers.clone(), message, limit, self.response_size_max, delivery).await;
        let is_final = |name: &str| self.service.final_statuses.contains(&FinalStatus::Grpc(name.to_owned()));
        let response = match response {
            Err(Failure::Status(status)) if is_final(status.name) => return Err(CallError::Failed(status.reason())),
            response => response?,
        };
        match codec {
            Codec::BuiltIn => {
                let result = RunResponse::decode(response).map_err(|error| {
                    CallError::Failed(format!("the worker's response is not a valid RunResponse: {error}"))
                })?;
                let mut headers: Vec<_> = result.headers.into_iter().collect();
                headers.sort();
                Ok(NewEvent { headers, ..NewEvent::new(result.payload).schema(result.schema) })
            }
            Codec::Raw => Ok(NewEvent::new(response).outcome(Outcome::Succeeded)),
            Codec::Described(method) => Ok(self.decode(job, method.clone(), response).await?),
        }
    }
}
