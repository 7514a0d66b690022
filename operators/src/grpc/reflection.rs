//! Fetches a service's descriptors through gRPC server reflection.

use std::collections::{HashMap, HashSet};

use prost_reflect::{DescriptorPool, prost_types::FileDescriptorProto};
use reqwest::header::HeaderMap;

use super::{
    descriptors::{decode_file, extend},
    status::NAMES,
    unary::{Failure, Service},
    wire::{ReflectionError, ReflectionRequest, ReflectionResponse},
};
use crate::shim::operator::CallError;

/// Newest first. Both have the same messages.
const REFLECTIONS: [&str; 2] = [
    "grpc.reflection.v1.ServerReflection/ServerReflectionInfo",
    "grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo",
];
/// Maximum size of the descriptors of one file and its imports.
const DESCRIPTORS_SIZE_MAX: usize = 16 << 20;
const FILE_COUNT_MAX: usize = 1_000;

/// The reason a service's descriptors could not be fetched.
#[derive(Debug)]
pub(crate) enum ReflectionFailure {
    /// The service is unreachable.
    Unreachable(String),
    /// The service does not support reflection.
    Unsupported,
    /// The worker rejects the shim's credential, for reflection or for everything.
    Denied(String),
    /// The worker has no such service.
    Missing(String),
    /// The method is missing or not unary, or the descriptors are unusable.
    Invalid(String),
}

pub(crate) fn no_service(name: &str, known: &[String]) -> String {
    if known.is_empty() {
        format!("service {name} not found")
    } else {
        format!("service {name} not found; the available services are {}", known.join(", "))
    }
}

/// Returns `pool` extended with the service or message `name` and its dependencies.
pub(crate) async fn reflect(
    service: &Service,
    headers: &HeaderMap,
    pool: &DescriptorPool,
    name: &str,
) -> Result<DescriptorPool, ReflectionFailure> {
    let by_symbol = ReflectionRequest { file_containing_symbol: Some(name.to_owned()), ..Default::default() };
    let mut supported = None;
    for reflection in REFLECTIONS {
        match call_typed(service, headers, reflection, &by_symbol).await {
            Err(ReflectionFailure::Unsupported) => {}
            response => {
                supported = Some((reflection, response?));
                break;
            }
        }
    }
    let Some((reflection, response)) = supported else { return Err(ReflectionFailure::Unsupported) };
    if response.error.is_some() {
        let list = ReflectionRequest { list_services: Some(String::new()), ..Default::default() };
        let services = call_typed(service, headers, reflection, &list).await?.services.unwrap_or_default().services;
        let names = services.into_iter().map(|service| service.name);
        let known: Vec<_> = names.filter(|name| !name.starts_with("grpc.")).collect();
        return Err(ReflectionFailure::Missing(no_service(name, &known)));
    }
    let mut files = HashMap::new();
    take(response, &mut files)?;
    // Some services include imports in the response. Others need a request per file.
    while let Some(missing) = missing(&files) {
        let by_name = ReflectionRequest { file_by_filename: Some(missing.clone()), ..Default::default() };
        take(call_typed(service, headers, reflection, &by_name).await?, &mut files)?;
        if !files.contains_key(&missing) || files.len() > FILE_COUNT_MAX {
            let reason = format!("server reflection did not return {missing}; set descriptor_file instead");
            return Err(ReflectionFailure::Invalid(reason));
        }
    }
    extend(pool, files.into_values().collect())
        .map_err(|error| ReflectionFailure::Invalid(format!("server reflection returned invalid descriptors: {error}")))
}

async fn call_typed(
    service: &Service,
    headers: &HeaderMap,
    reflection: &str,
    request: &ReflectionRequest,
) -> Result<ReflectionResponse, ReflectionFailure> {
    let time_limit = super::worker::CONTROL_TIMEOUT;
    match service.call_typed(reflection, headers.clone(), request, time_limit, DESCRIPTORS_SIZE_MAX).await {
        Ok(response @ ReflectionResponse { .. }) => {
            match response.error.as_ref().and_then(|error| NAMES.get(usize::try_from(error.code).ok()?)) {
                Some(name @ (&"UNAUTHENTICATED" | &"PERMISSION_DENIED")) => {
                    Err(ReflectionFailure::Denied(format!("the worker answered {name}")))
                }
                _ => Ok(response),
            }
        }
        Err(Failure::Status(status)) if status.name == "UNIMPLEMENTED" => Err(ReflectionFailure::Unsupported),
        // Some services report this as the call status, others in a response message.
        Err(Failure::Status(status)) if status.name == "NOT_FOUND" => {
            Ok(ReflectionResponse { error: Some(ReflectionError::default()), ..Default::default() })
        }
        Err(failure) => match CallError::from(failure) {
            CallError::Failed(reason) => Err(ReflectionFailure::Invalid(reason)),
            CallError::Rejected(reason) => Err(ReflectionFailure::Denied(reason)),
            CallError::Unreachable(reason) | CallError::Lost(reason) | CallError::Transient { reason, .. } => {
                Err(ReflectionFailure::Unreachable(reason))
            }
        },
    }
}

fn take(
    response: ReflectionResponse,
    files: &mut HashMap<String, FileDescriptorProto>,
) -> Result<(), ReflectionFailure> {
    for file in response.files.unwrap_or_default().files {
        let file = decode_file(&file).map_err(|error| {
            ReflectionFailure::Invalid(format!("server reflection returned invalid descriptors: {error}"))
        })?;
        files.insert(file.name().to_owned(), file);
    }
    Ok(())
}

/// Finds an imported file that has not been fetched.
fn missing(files: &HashMap<String, FileDescriptorProto>) -> Option<String> {
    let imported: HashSet<_> = files.values().flat_map(|file| &file.dependency).collect();
    imported.into_iter().find(|name| !files.contains_key(*name)).cloned()
}
